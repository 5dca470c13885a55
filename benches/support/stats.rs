//! Summary statistics over several runs.

use std::fmt;

pub use kvorum_bench::median;

/// The ratios of adjacent runs. The machine's speed drifts from second to second, and a ratio of
/// two medians would compare runs that are far apart.
#[derive(Clone, Copy, Debug)]
pub struct Ratio {
    /// Their median.
    pub median: f64,
    /// Their interquartile range.
    quartiles: [f64; 2],
}

impl Ratio {
    /// Compares one figure of two alternating series of runs.
    pub fn of<T>(above: &[T], below: &[T], figure: impl Fn(&T) -> f64) -> Ratio {
        let pairs = above.iter().zip(below);
        let mut ratios: Vec<_> =
            pairs.map(|(above, below)| figure(above) / figure(below)).collect();
        ratios.sort_by(f64::total_cmp);
        let quarter = ratios.len() / 4;
        let quartiles = [ratios[quarter], ratios[ratios.len() - 1 - quarter]];
        Ratio { median: median(ratios), quartiles }
    }
}

impl fmt::Display for Ratio {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Ratio { median, quartiles: [low, high] } = self;
        f.pad(&format!("{median:.2} ({low:.2} to {high:.2})"))
    }
}
