//! The statistics of `--resident-max`, for `INFO`, the metrics and the status page.

use kvorum_core::Node;
use kvorum_core::limits::Resource;
use kvorum_state::store::tier::Pressure;
use kvorum_values::Statistics;

use super::histogram::{Histogram, SharedHistogram};

/// The current sizes, and the totals since the start.
#[derive(Clone, Copy, Debug)]
pub struct TieringStats {
    /// `--resident-max`, or the part of it that a machine's member has now.
    pub resident_max: usize,
    pub resident_bytes: usize,
    /// The part of the resident bytes that cannot be spilled.
    pub floor_bytes: usize,
    /// The memory that the values which are only on the disk would take.
    pub cold_bytes: usize,
    pub state: &'static str,
    /// The uses of values that are large enough to be cold.
    pub uses: u64,
    pub files: Statistics,
    pub read_times: Histogram,
}

impl TieringStats {
    pub fn new(node: &Node, read_times: &SharedHistogram) -> Option<TieringStats> {
        let store = node.store();
        let tier = store.tier.as_ref()?;
        let (saved, loaded) = tier.settings.files.accounted();
        let files = tier.settings.files.statistics();
        Some(TieringStats {
            resident_max: tier.settings.resident_max,
            resident_bytes: tier.resident_bytes(store),
            floor_bytes: tier.floor_bytes(store),
            cold_bytes: usize::try_from(saved - loaded).unwrap_or(0),
            state: state(node),
            // The store counts a use only if the value has arrived before the command.
            uses: tier.uses.get() + files.blocking_reads,
            files,
            read_times: read_times.get(),
        })
    }

    /// Returns the fraction of the uses that needed no read from the disk, since `earlier` or since
    /// the start.
    pub fn hit_rate(&self, earlier: Option<&TieringStats>) -> f64 {
        let reads = self.files.reads.saturating_sub(earlier.map_or(0, |it| it.files.reads));
        let uses = self.uses.saturating_sub(earlier.map_or(0, |it| it.uses));
        (1.0 - reads as f64 / uses.max(1) as f64).max(0.0)
    }

    /// Returns the fields of `INFO tiering`.
    pub fn fields(&self) -> Vec<(&'static str, String)> {
        let quantile = |part| format!("{:.0}", self.read_times.quantile_us(part).unwrap_or(0.0));
        vec![
            ("tiering_state", self.state.to_owned()),
            ("resident_max", self.resident_max.to_string()),
            ("resident_bytes", self.resident_bytes.to_string()),
            ("resident_floor_bytes", self.floor_bytes.to_string()),
            ("resident_hit_rate", format!("{:.4}", self.hit_rate(None))),
            ("cold_bytes", self.cold_bytes.to_string()),
            ("value_file_bytes", self.files.file_bytes.to_string()),
            ("value_file_live_bytes", self.files.live_bytes.to_string()),
            ("value_file_written_bytes", self.files.written_bytes.to_string()),
            ("value_uses", self.uses.to_string()),
            ("cold_reads", self.files.reads.to_string()),
            ("cold_blocking_reads", self.files.blocking_reads.to_string()),
            ("cold_read_p50_usec", quantile(0.5)),
            ("cold_read_p99_usec", quantile(0.99)),
        ]
    }
}

/// Returns the value of `tiering_state`.
pub fn state(node: &Node) -> &'static str {
    let gauges = node.machine().gauges();
    let is_full = |resource| gauges.get(resource).is_some_and(|gauge| gauges.refuses(gauge));
    match node.machine().tier_pressure() {
        _ if is_full(Resource::Floor) => "memory_full",
        None => "ok",
        Some(Pressure::Lag) => "throttled",
        Some(Pressure::DiskFull) => "disk_full",
    }
}
