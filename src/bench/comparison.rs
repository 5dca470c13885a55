//! The comparison of two sides, as text and as JSON.

use std::fmt;

use serde_json::{Value, json};

use super::Args;
use super::distance::Distance;
use super::report::{Figures, data, load, thousands};

/// The names of the sides.
pub(crate) const NAMES: [&str; 2] = ["A", "B"];

/// One side's results in one round.
#[derive(Debug)]
pub(crate) struct SideResult {
    pub(crate) figures: Figures,
    /// The full JSON report, as for a standalone run.
    pub(crate) report: Value,
}

/// The results of all rounds, and their summary.
#[derive(Debug)]
pub(crate) struct Comparison {
    sides: [Args; 2],
    rounds: Vec<[SideResult; 2]>,
    medians: [Figures; 2],
    /// The per-round ratios A / B of throughput.
    rates: Spread,
    /// The per-round ratios A / B of server CPU time.
    cpu: Option<Spread>,
    distances: [Option<Distance>; 2],
}

impl Comparison {
    /// Summarizes the rounds.
    ///
    /// # Panics
    /// If `rounds` is empty.
    pub(crate) fn new(sides: [Args; 2], rounds: Vec<[SideResult; 2]>) -> Comparison {
        let figures = |[a, b]: &[SideResult; 2]| [a.figures, b.figures];
        let figures: Vec<[Figures; 2]> = rounds.iter().map(figures).collect();
        let medians = [0, 1].map(|at| medians(figures.iter().map(|round| &round[at])));
        let rates = figures.iter().map(|[a, b]| a.per_second / b.per_second).collect();
        let cpu = figures.iter().map(|[a, b]| Some(a.cpu_us? / b.cpu_us?));
        let cpu = cpu.collect::<Option<_>>().map(Spread::of);
        Comparison { sides, rounds, medians, rates: Spread::of(rates), cpu, distances: [None; 2] }
    }

    pub(crate) fn with_distances(self, distances: [Option<Distance>; 2]) -> Comparison {
        Comparison { distances, ..self }
    }

    /// One JSON object.
    pub(crate) fn to_json(&self) -> Value {
        let side = |at: usize| {
            let (args, medians) = (&self.sides[at], &self.medians[at]);
            json!({
                "servers": args.servers,
                "protocol": args.protocol.name(),
                "requests_per_s": medians.per_second,
                "p50_us": medians.p50_us,
                "p99_us": medians.p99_us,
                "server_cpu_us_per_request": medians.cpu_us,
                "distance": self.distances[at].map(Distance::to_json),
            })
        };
        let round = |[a, b]: &[SideResult; 2]| json!({ "a": a.report, "b": b.report });
        json!({
            "a": side(0),
            "b": side(1),
            "ratio": {
                "requests_per_s": self.rates.to_json(),
                "server_cpu_us_per_request": self.cpu.map(Spread::to_json),
            },
            "rounds": self.rounds.iter().map(round).collect::<Vec<_>>(),
        })
    }
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, side) in NAMES.iter().zip(&self.sides) {
            writeln!(f, "{name}: {}, {}", side.servers.join(", "), load(side))?;
        }
        writeln!(f, "{}", data(&self.sides[0]))?;
        let [rate, p50, p99, cpu] = ["per s", "p50 us", "p99 us", "server CPU us"];
        writeln!(f, "{:<4}{rate:>12}{p50:>10}{p99:>10}{cpu:>15} per request", "")?;
        for (name, medians) in NAMES.iter().zip(&self.medians) {
            let Figures { per_second, p50_us, p99_us, cpu_us } = medians;
            let cpu = cpu_us.map_or("unknown".to_owned(), |us| format!("{us:.3}"));
            let per_second = thousands(*per_second);
            writeln!(f, "{name:<4}{per_second:>12}{p50_us:>10.1}{p99_us:>10.1}{cpu:>15}")?;
        }
        writeln!(f, "A / B over {} rounds, median (min to max):", self.rounds.len())?;
        writeln!(f, "rate        {}", self.rates)?;
        self.cpu.map_or(Ok(()), |cpu| writeln!(f, "server CPU  {cpu}"))?;
        let mut distances = NAMES.iter().zip(self.distances);
        distances.try_for_each(|(name, it)| it.map_or(Ok(()), |it| writeln!(f, "{name}: {it}")))
    }
}

/// Returns the median of each metric separately.
fn medians<'a>(rounds: impl Iterator<Item = &'a Figures> + Clone) -> Figures {
    let median = |figure: fn(&Figures) -> f64| Spread::of(rounds.clone().map(figure).collect());
    let cpu: Option<Vec<f64>> = rounds.clone().map(|figures| figures.cpu_us).collect();
    Figures {
        per_second: median(|figures| figures.per_second).median,
        p50_us: median(|figures| figures.p50_us).median,
        p99_us: median(|figures| figures.p99_us).median,
        cpu_us: cpu.map(|cpu| Spread::of(cpu).median),
    }
}

/// Returns the median, which for an even count is the mean of the two middle values.
///
/// # Panics
/// If `figures` is empty.
pub fn median(figures: impl IntoIterator<Item = f64>) -> f64 {
    let mut figures: Vec<f64> = figures.into_iter().collect();
    figures.sort_by(f64::total_cmp);
    let middle = figures.len() / 2;
    if figures.len() % 2 == 1 {
        figures[middle]
    } else {
        (figures[middle - 1] + figures[middle]) / 2.0
    }
}

/// The median, minimum and maximum of some values.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Spread {
    median: f64,
    least: f64,
    most: f64,
}

impl Spread {
    /// # Panics
    /// Without any figure.
    fn of(figures: Vec<f64>) -> Spread {
        let least = figures.iter().copied().fold(f64::INFINITY, f64::min);
        let most = figures.iter().copied().fold(f64::NEG_INFINITY, f64::max);
        Spread { median: median(figures), least, most }
    }

    fn to_json(self) -> Value {
        json!({ "median": self.median, "least": self.least, "most": self.most })
    }
}

impl fmt::Display for Spread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.2} ({:.2} to {:.2})", self.median, self.least, self.most)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_is_in_the_middle() {
        let of = |figures: &[f64]| Spread::of(figures.to_vec());
        assert_eq!(of(&[3.0]), Spread { median: 3.0, least: 3.0, most: 3.0 });
        assert_eq!(of(&[3.0, 1.0, 9.0]), Spread { median: 3.0, least: 1.0, most: 9.0 });
        assert_eq!(of(&[4.0, 1.0, 9.0, 2.0]), Spread { median: 3.0, least: 1.0, most: 9.0 });
    }

    #[test]
    fn ratios_are_those_of_the_same_round() {
        #[derive(clap::Parser)]
        struct Command {
            #[command(flatten)]
            args: Args,
        }
        let turn = |per_second, cpu_us| SideResult {
            figures: Figures { per_second, p50_us: 1.0, p99_us: 2.0, cpu_us },
            report: Value::Null,
        };
        let compare = |cpu_us| {
            let rounds = vec![
                [turn(10.0, Some(1.0)), turn(5.0, Some(4.0))],
                [turn(90.0, Some(3.0)), turn(30.0, cpu_us)],
                [turn(20.0, Some(2.0)), turn(20.0, Some(2.0))],
            ];
            let args = <Command as clap::Parser>::parse_from(["bench", "--beside=a:1"]).args;
            Comparison::new(args.sides(), rounds)
        };
        let known = compare(Some(6.0));
        assert_eq!(known.rates, Spread { median: 2.0, least: 1.0, most: 3.0 });
        assert_eq!(known.cpu, Some(Spread { median: 0.5, least: 0.25, most: 1.0 }));
        assert_eq!(
            known.medians.map(|it| (it.per_second, it.cpu_us)),
            [(20.0, Some(2.0)), (20.0, Some(4.0))]
        );
        assert!(known.to_string().contains("rate        2.00 (1.00 to 3.00)"), "{known}");
        let unknown = compare(None);
        assert_eq!((unknown.cpu, unknown.medians[1].cpu_us), (None, None));
        assert!(unknown.to_string().contains("unknown"), "{unknown}");
    }
}
