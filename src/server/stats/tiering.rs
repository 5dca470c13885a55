//! The statistics of `--resident-max`, for `INFO`, the metrics and the status page.

use kvorum_core::Node;
use kvorum_core::limits::Resource;
use kvorum_state::store::tier::{Pressure, Tier, TierStatus};

use super::histogram::{Histogram, SharedHistogram};

/// The tier's status, with the figures that only the server has.
#[derive(Clone, Copy, Debug)]
pub struct TieringStats {
    pub tier: TierStatus,
    pub state: &'static str,
    pub read_times: Histogram,
}

impl TieringStats {
    pub fn new(node: &Node, read_times: &SharedHistogram) -> Option<TieringStats> {
        let tier = Tier::of(node.store())?.status();
        Some(TieringStats { tier, state: state(node), read_times: read_times.get() })
    }

    /// Returns the fraction of the uses that needed no read from the disk, since `earlier` or since
    /// the start.
    pub fn hit_rate(&self, earlier: Option<&TieringStats>) -> f64 {
        let reads =
            self.tier.files.reads.saturating_sub(earlier.map_or(0, |it| it.tier.files.reads));
        let uses = self.tier.uses.saturating_sub(earlier.map_or(0, |it| it.tier.uses));
        (1.0 - reads as f64 / uses.max(1) as f64).max(0.0)
    }

    /// Returns the fields of `INFO tiering`.
    pub fn fields(&self) -> Vec<(&'static str, String)> {
        let quantile = |part| format!("{:.0}", self.read_times.quantile_us(part).unwrap_or(0.0));
        vec![
            ("tiering_state", self.state.to_owned()),
            ("resident_max", self.tier.resident_max.to_string()),
            ("resident_bytes", self.tier.resident_bytes.to_string()),
            ("resident_floor_bytes", self.tier.floor_bytes.to_string()),
            ("resident_hit_rate", format!("{:.4}", self.hit_rate(None))),
            ("cold_bytes", self.tier.cold_bytes.to_string()),
            ("value_file_bytes", self.tier.files.file_bytes.to_string()),
            ("value_file_live_bytes", self.tier.files.live_bytes.to_string()),
            ("value_file_written_bytes", self.tier.files.written_bytes.to_string()),
            ("value_uses", self.tier.uses.to_string()),
            ("cold_reads", self.tier.files.reads.to_string()),
            ("cold_blocking_reads", self.tier.files.blocking_reads.to_string()),
            ("cold_read_p50_usec", quantile(0.5)),
            ("cold_read_p99_usec", quantile(0.99)),
        ]
    }
}

/// Returns the value of `tiering_state`.
pub fn state(node: &Node) -> &'static str {
    let gauges = node.replicated().gauges();
    let is_full = |resource| gauges.get(resource).is_some_and(|gauge| gauges.refuses(gauge));
    match node.replicated().tier_pressure() {
        _ if is_full(Resource::Floor) => "memory_full",
        None => "ok",
        Some(Pressure::Lag) => "throttled",
        Some(Pressure::DiskFull) => "disk_full",
    }
}
