//! The leader's upkeep of the etcd history: automatic compaction, and the entries that purge what
//! a compaction has made unreadable.
//!
//! At most one such entry is in flight. Each decision follows from the applied state alone, so a
//! new leader continues where the last one stopped.

use std::time::Duration;

use kvorum_etcd::Write;
use kvorum_etcd::messages::{CompactionRequest, PurgeRequest};
use kvorum_protocol::LogIndex;

use crate::node::Node;
use crate::requests::memory::margin;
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
}

impl Node {
    /// Returns when the leader must next tick for the etcd history.
    #[inline]
    pub(crate) fn compaction_deadline(&self) -> Instant {
        if !self.has_etcd_data() || !self.may_remove(self.compactor.last_entry) {
            return Instant::NEVER;
        }
        if self.next_purge().is_some() || self.revision_for_pressure().is_some() {
            return self.compactor.retry_at;
        }
        let aged_at = self.compactor.aged_at.max(self.compactor.retry_at);
        self.retention().map_or(Instant::NEVER, |_| aged_at)
    }

    /// Appends the next purge or compaction, if one is due.
    #[inline]
    pub(crate) fn compact_etcd(&mut self) {
        if self.compaction_deadline() <= self.raft.now() {
            self.push_compaction();
        }
    }

    #[cold]
    fn push_compaction(&mut self) {
        let write = if let Some(purge) = self.next_purge() {
            Write::Purge(purge)
        } else if let Some(revision) = self.revision_for_pressure().max(self.revision_for_age()) {
            Write::Compact(CompactionRequest { revision, physical: false })
        } else {
            return;
        };
        match self.push_own(&write.command(&mut Vec::new())) {
            Some(index) => self.compactor.last_entry = index,
            None => self.compactor.retry_at = self.raft.now().after(RETRY_PAUSE),
        }
    }

    fn next_purge(&self) -> Option<PurgeRequest> {
        let (etcd, count) = (&self.state.store.etcd, self.config.slice_steps.div_ceil(PURGE_STEPS));
        let advances =
            !etcd.needs_purge() && etcd.retains_only_last_revision() && self.is_out_of_memory();
        (etcd.needs_purge() || advances).then_some(PurgeRequest { count, advances })
    }

    /// Returns the age at which the history is compacted, if there is one.
    fn retention(&self) -> Option<Duration> {
        self.config.etcd_retention.filter(|retention| *retention != Duration::MAX)
    }

    /// Returns the revision that was current one retention ago, and schedules the next search.
    fn revision_for_age(&mut self) -> Option<i64> {
        let retention = self.retention()?;
        self.compactor.aged_at =
            self.raft.now().after((retention / RETENTION_PART).max(INTERVAL_MIN));
        let time_ms = self.state.read_time.0.checked_sub(retention.as_millis().try_into().ok()?)?;
        self.state.etcd().revision_at(time_ms)
    }

    /// Returns the middle of the history if that is too large, or if memory is scarce and the
    /// history holds enough of it to matter. A cache that always fills the memory thus leaves
    /// watchers some history.
    fn revision_for_pressure(&self) -> Option<i64> {
        self.config.etcd_retention?;
        let etcd = self.state.etcd();
        let (stats, compacted, revision) = (etcd.stats(), etcd.compacted(), etcd.revision());
        let history_bytes = stats.bytes - stats.live_bytes;
        let relieves = |max: u64| {
            let history_bytes_min = if self.is_out_of_memory() { 0 } else { margin(max) };
            self.state.bytes() as u64 > max - max / PRESSURE_PART
                && history_bytes > history_bytes_min
        };
        let is_too_large =
            self.retention().is_none() && history_bytes > self.config.etcd_history_bytes_max;
        let helps = is_too_large || self.config.memory_max.is_some_and(relieves);
        (helps && compacted < revision).then(|| revision - (revision - compacted) / 2)
    }
}
