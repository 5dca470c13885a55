//! The metrics of `--resident-max`.

use super::table::{counter, gauge, histogram};
use super::{Metric, Source};
use crate::stats::tiering::TieringStats;

impl Source<'_> {
    fn tiering(&self) -> impl Iterator<Item = &TieringStats> {
        self.view.status().into_iter().flat_map(|status| &status.report.tiering)
    }
}

pub const TIERING: [Metric; 10] = [
    gauge(
        "kvorum_resident_max_bytes",
        "The --resident-max of this node, or its share of the machine's. Like all resident, cold \
         and value metrics, absent without that setting.",
        |source, out| source.tiering().for_each(|it| out.one(it.tier.resident_max)),
    ),
    gauge("kvorum_resident_bytes", "Keys and values in memory.", |source, out| {
        source.tiering().for_each(|it| out.one(it.tier.resident_bytes));
    }),
    gauge(
        "kvorum_resident_floor_bytes",
        "Resident bytes that cannot move to the disk.",
        |source, out| source.tiering().for_each(|it| out.one(it.tier.floor_bytes)),
    ),
    gauge(
        "kvorum_resident_state",
        "Always 1. The label is ok, throttled (by a slow disk), disk_full or memory_full.",
        |source, out| source.tiering().for_each(|it| out.labeled("state", it.state, 1)),
    ),
    gauge(
        "kvorum_cold_bytes",
        "Memory saved by the values that are only on the disk.",
        |source, out| source.tiering().for_each(|it| out.one(it.tier.cold_bytes)),
    ),
    histogram("kvorum_cold_read_duration_seconds", "Time to read a cold value.", |source, out| {
        source.tiering().for_each(|it| out.histogram("", &it.read_times));
    }),
    counter(
        "kvorum_cold_blocking_reads_total",
        "Cold reads that have delayed all clients, such as those of undeclared keys in scripts.",
        |source, out| source.tiering().for_each(|it| out.one(it.tier.files.blocking_reads)),
    ),
    counter(
        "kvorum_value_uses_total",
        "Uses of values that are large enough to be cold. All but the cold reads are hits.",
        |source, out| source.tiering().for_each(|it| out.one(it.tier.uses)),
    ),
    gauge("kvorum_value_file_bytes", "Size of the value files.", |source, out| {
        source.tiering().for_each(|it| out.one(it.tier.files.file_bytes));
    }),
    counter(
        "kvorum_value_file_written_bytes_total",
        "Bytes written to the value files.",
        |source, out| source.tiering().for_each(|it| out.one(it.tier.files.written_bytes)),
    ),
];
