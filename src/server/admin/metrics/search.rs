//! The metrics of the search indexes.

use kvorum_commands::IndexFacts;

use super::table::{counter, gauge};
use super::{Metric, Source};

impl Source<'_> {
    fn indexes(&self) -> impl Iterator<Item = &IndexFacts> {
        self.view.status().into_iter().flat_map(|status| &status.report.indexes)
    }
}

pub const SEARCH: [Metric; 6] = [
    gauge("kvorum_search_indexes", "Search indexes on this node.", |source, out| {
        source.view.status().into_iter().for_each(|it| out.one(it.report.indexes.len()));
    }),
    gauge("kvorum_search_documents", "Documents in the index in the label.", |source, out| {
        source.indexes().for_each(|it| out.labeled("index", &it.label, it.documents));
    }),
    gauge("kvorum_search_memory_bytes", "Estimated memory of an index.", |source, out| {
        source.indexes().for_each(|it| out.labeled("index", &it.label, it.bytes));
    }),
    gauge(
        "kvorum_search_build_ratio",
        "Progress of an index's build, from 0 to 1. Its searches wait until 1.",
        |source, out| source.indexes().for_each(|it| out.labeled("index", &it.label, it.built)),
    ),
    gauge(
        "kvorum_search_pending_keys",
        "Changed keys that an index has yet to read.",
        |source, out| source.indexes().for_each(|it| out.labeled("index", &it.label, it.pending)),
    ),
    counter(
        "kvorum_search_indexing_failures_total",
        "Times that an index has left out a document since its build began. FT.INFO has the cause.",
        |source, out| source.indexes().for_each(|it| out.labeled("index", &it.label, it.failures)),
    ),
];
