//! Writes metrics in Prometheus's text format 0.0.4.

use std::fmt::{Display, Write as _};

use super::histogram::{BOUNDS_US, Histogram};

/// A metric type.
#[derive(Clone, Copy)]
pub enum Kind {
    /// Increases monotonically until the process exits.
    Counter,
    Gauge,
    Histogram,
}

/// Writes the samples of one metric.
pub struct Samples<'a> {
    pub name: &'static str,
    out: &'a mut String,
}

fn line(out: &mut String, text: std::fmt::Arguments<'_>) {
    writeln!(out, "{text}").expect("writing to a String cannot fail");
}

impl<'a> Samples<'a> {
    /// Writes the description of a metric.
    pub fn begin(out: &'a mut String, name: &'static str, kind: Kind, help: &str) -> Samples<'a> {
        let kind = match kind {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Histogram => "histogram",
        };
        line(out, format_args!("# HELP {name} {help}"));
        line(out, format_args!("# TYPE {name} {kind}"));
        Samples { name, out }
    }

    /// Writes an unlabeled sample.
    pub fn one(&mut self, value: impl Display) {
        line(self.out, format_args!("{} {value}", self.name));
    }

    /// Writes a sample with labels that are already formatted.
    pub fn with_labels(&mut self, labels: impl Display, value: impl Display) {
        line(self.out, format_args!("{}{{{labels}}} {value}", self.name));
    }

    /// Writes a labeled sample. Label values are constants or numbers, so they are not escaped.
    pub fn labeled(&mut self, name: &str, label: impl Display, value: impl Display) {
        self.with_labels(format_args!("{name}=\"{label}\""), value);
    }

    /// Writes a histogram. `labels` is empty or ends with a comma.
    pub fn histogram(&mut self, labels: &str, histogram: &Histogram) {
        let (name, mut count) = (self.name, 0);
        for (at, added) in histogram.counts.iter().enumerate() {
            count += added;
            let bound = BOUNDS_US.get(at).map_or("+Inf".into(), |us| seconds(*us).to_string());
            line(self.out, format_args!("{name}_bucket{{{labels}le=\"{bound}\"}} {count}"));
        }
        let labels = match labels.trim_end_matches(',') {
            "" => String::new(),
            labels => format!("{{{labels}}}"),
        };
        line(self.out, format_args!("{name}_sum{labels} {}", seconds(histogram.sum_us)));
        line(self.out, format_args!("{name}_count{labels} {count}"));
    }
}

/// Converts to seconds, Prometheus's base unit.
pub fn seconds(micros: u64) -> f64 {
    micros as f64 / 1e6
}
