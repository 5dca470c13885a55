//! The leader's upkeep of the etcd history: automatic compaction, and the entries that purge what
//! a compaction has made unreadable.
//!
//! At most one such entry is in flight. Each decision follows from the applied state alone, so a
//! new leader continues where the last one stopped.

use std::time::Duration;

use kvorum_etcd::Write;
use kvorum_etcd::messages::{CompactionRequest, PurgeRequest};
use kvorum_protocol::LogIndex;

use crate::replicated::ReplicatedState;
use crate::replicated::limits::Gauge;
use crate::time::Instant;

/// The history outlives its retention by at most this fraction of it.
const RETENTION_PART: u32 = 10;

/// The shortest time between two compactions by age.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The memory is under pressure when less than this fraction of the limit is free.
const PRESSURE_PART: u64 = 4;

/// The cost of purging one value, in script steps.
const PURGE_STEPS: u64 = 250;

/// Delay before retrying an entry for which the log had no capacity.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// The leader's progress in compacting the etcd history.
#[derive(Debug, Default)]
pub(crate) struct Compactor {
    /// This leader's last entry.
    last_entry: LogIndex,
    /// The next compaction by age.
    aged_at: Instant,
    /// No entry is attempted before this time.
    retry_at: Instant,
}

impl Compactor {
    /// Forgets the entry of an earlier leadership, which may have been truncated.
    pub(crate) fn begin_leadership(&mut self) {
        self.last_entry = LogIndex(0);
    }

    /// Returns when the leader must next tick for the etcd history.
    #[inline]
    pub(crate) fn deadline(&self, replicated: &ReplicatedState) -> Instant {
        if !replicated.has_etcd_data() || !replicated.may_remove(self.last_entry) {
            return Instant::NEVER;
        }
        if next_purge(replicated).is_some() || revision_for_pressure(replicated).is_some() {
            return self.retry_at;
        }
        let aged_at = self.aged_at.max(self.retry_at);
        retention(replicated).map_or(Instant::NEVER, |_| aged_at)
    }

    /// Appends the next purge or compaction, if one is due.
    #[inline]
    pub(crate) fn compact_etcd(&mut self, replicated: &mut ReplicatedState) {
        if self.deadline(replicated) <= replicated.raft.now() {
            self.push_compaction(replicated);
        }
    }

    #[cold]
    fn push_compaction(&mut self, replicated: &mut ReplicatedState) {
        let write = if let Some(purge) = next_purge(replicated) {
            Write::Purge(purge)
        } else if let Some(revision) =
            revision_for_pressure(replicated).max(self.revision_for_age(replicated))
        {
            Write::Compact(CompactionRequest { revision, physical: false })
        } else {
            return;
        };
        match replicated.push_own(&write.command(&mut Vec::new())) {
            Some(index) => self.last_entry = index,
            None => self.retry_at = replicated.raft.now().after(RETRY_PAUSE),
        }
    }

    /// Returns the revision that was current one retention ago, and schedules the next search.
    fn revision_for_age(&mut self, replicated: &ReplicatedState) -> Option<i64> {
        let retention = retention(replicated)?;
        self.aged_at = replicated.raft.now().after((retention / RETENTION_PART).max(INTERVAL_MIN));
        let time_ms =
            replicated.state.read_time.0.checked_sub(retention.as_millis().try_into().ok()?)?;
        replicated.state.etcd().revision_at(time_ms)
    }
}

fn next_purge(replicated: &ReplicatedState) -> Option<PurgeRequest> {
    let (etcd, count) =
        (&replicated.state.store.etcd, replicated.config.slice_steps.div_ceil(PURGE_STEPS));
    let advances =
        !etcd.needs_purge() && etcd.retains_only_last_revision() && replicated.gauges().is_full();
    (etcd.needs_purge() || advances).then_some(PurgeRequest { count, advances })
}

/// Returns the age at which the history is compacted, if there is one.
fn retention(replicated: &ReplicatedState) -> Option<Duration> {
    replicated.config.etcd_retention.filter(|retention| *retention != Duration::MAX)
}

/// Returns the middle of the history if that is too large, or if memory is scarce and the
/// history holds enough of it to matter. A cache that always fills the memory thus leaves
/// watchers some history.
fn revision_for_pressure(replicated: &ReplicatedState) -> Option<i64> {
    replicated.config.etcd_retention?;
    let etcd = replicated.state.etcd();
    let (stats, compacted, revision) = (etcd.stats(), etcd.compacted(), etcd.revision());
    let history_bytes = stats.bytes - stats.live_bytes;
    let relieves = |gauge: Gauge| {
        let history_bytes_min = if replicated.gauges().refuses(gauge) { 0 } else { gauge.margin() };
        gauge.used > gauge.max - gauge.max / PRESSURE_PART && history_bytes > history_bytes_min
    };
    let is_too_large =
        retention(replicated).is_none() && history_bytes > replicated.config.etcd_history_bytes_max;
    let helps = is_too_large || replicated.gauges().checked().any(relieves);
    (helps && compacted < revision).then(|| revision - (revision - compacted) / 2)
}
