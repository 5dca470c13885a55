//! The page with the Prometheus metrics that [`table`] defines.

mod search;
mod shards;
mod table;
mod tiering;

use super::history::History;
use super::pages::View;
use crate::stats::process::{ProcessUse, descriptors};
use crate::stats::prometheus::{Kind, Samples, seconds};

/// One metric.
struct Metric {
    name: &'static str,
    kind: Kind,
    help: &'static str,
    /// Prints its samples, or none if the value is currently unknown.
    print: fn(&Source<'_>, &mut Samples<'_>),
}

/// The data from which metrics are computed.
struct Source<'a> {
    view: &'a View,
    history: &'a History,
    process: ProcessUse,
    /// See [`descriptors`].
    descriptors: (u64, u64),
}

/// Formats all metrics.
pub fn print(view: &View, history: &History) -> String {
    let (process, descriptors) = (ProcessUse::read(), descriptors());
    let source = Source { view, history, process, descriptors };
    let mut out = String::with_capacity(32 << 10);
    for metric in table::METRICS.iter().flat_map(|part| part.iter()) {
        (metric.print)(
            &source,
            &mut Samples::begin(&mut out, metric.name, metric.kind, metric.help),
        );
    }
    out
}
