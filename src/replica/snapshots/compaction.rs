//! Drops older snapshots, and the log that the remaining ones cover.

use std::time::Duration;

use kvorum_core::{Instant, Node, Now};
use kvorum_protocol::LogIndex;
use kvorum_protocol::limits::LOG_BYTES_BETWEEN_SNAPSHOTS_MIN;
use kvorum_storage::SnapshotJob;
use kvorum_storage::snapshot::SnapshotInfo;

use super::Snapshots;

/// Interval of the check whether members have caught up enough to compact the log.
const COMPACTION_INTERVAL: Duration = Duration::from_secs(1);

/// The log is kept for the archive up to this multiple of its growth between snapshots. With the
/// default settings and a small data set, that is about a fifth of the free disk space.
const ARCHIVE_LOG_FACTOR: u64 = 3;

/// The lower bound of that limit, for a node that takes snapshots very often.
const ARCHIVE_LOG_BYTES_MIN: u64 = LOG_BYTES_BETWEEN_SNAPSHOTS_MIN;

/// The progress of log compaction.
#[derive(Default)]
pub(super) struct Compaction {
    /// The time of the next attempt.
    pub at: Instant,
    /// The log is released up to this index.
    released: LogIndex,
    /// The last release that the writer had applied when it reported the length of the log.
    pub confirmed: LogIndex,
    /// The archive still needs the entries after this index.
    pub archived: Option<LogIndex>,
}

impl Compaction {
    /// Returns when to compact the log that the `oldest` snapshot covers.
    pub fn deadline(&self, oldest: LogIndex) -> Instant {
        if self.released < oldest { self.at } else { Instant::NEVER }
    }
}

impl Snapshots {
    /// Keeps the entries after `archived` for the archive, while the log is within its limit.
    pub fn note_archived(&mut self, archived: Option<LogIndex>) {
        self.compaction.archived = archived;
    }

    /// Takes the last release that the writer has applied.
    pub fn note_released(&mut self, index: LogIndex) {
        self.compaction.confirmed = index;
    }

    /// Registers a durable snapshot. Keeps one older snapshot if it is small, as a fallback in case
    /// the newest is damaged. Incremental ones would share their damage.
    pub(super) fn add(&mut self, snapshot: SnapshotInfo, node: &Node) {
        self.kept.retain(|kept| kept.name() != snapshot.name());
        self.kept.insert(0, snapshot);
        self.kept.sort_by_key(|kept| std::cmp::Reverse(kept.index));
        let log_bytes = self.log_bytes_max(node);
        let keeps = |older: &SnapshotInfo| {
            !self.kept.iter().any(SnapshotInfo::is_incremental)
                && older.index >= node.raft().log().floor()
                && older.bytes + log_bytes <= self.sizes.older_bytes_max
                && !self.space.is_freeing()
                && !self.space.is_exceeded_by(self.file_bytes() + 2 * log_bytes)
        };
        self.keep_newest(if self.kept.get(1).is_some_and(keeps) { 2 } else { 1 });
    }

    pub(super) fn keep_newest(&mut self, count: usize) {
        self.jobs.extend(self.kept.drain(count.min(self.kept.len())..).map(SnapshotJob::Remove));
    }

    pub(super) fn compact(&mut self, now: &Now, node: &mut Node) -> Option<LogIndex> {
        let oldest = self.kept.last()?.index;
        if oldest <= self.compaction.released || now.monotonic < self.compaction.at {
            return None;
        }
        self.compaction.at = now.monotonic.after(COMPACTION_INTERVAL);
        // Bound the log: a member with a full disk is reachable but makes no progress.
        let fits = !self.space.is_exceeded_by(self.file_bytes());
        let has_space = fits
            && self.log_bytes <= self.sizes.older_bytes_max.max(2 * self.full_log_bytes_max(node));
        let limit = if fits { oldest.min(self.archive_limit(node)) } else { oldest };
        // With frequent snapshots, each restart of a member would otherwise cost a full one.
        let is_short = self.log_bytes <= self.full_log_bytes_max(node) / 2;
        let limit = match self.incremental.tier(node).filter(|_| fits && is_short) {
            Some(_) => limit.min(reached_by_members(node)),
            None => limit,
        };
        let limit = self.catch_up.claimed().map_or(limit, |claimed| limit.min(claimed));
        let upto = node.storage().compact(limit, has_space);
        if upto <= self.compaction.released {
            return None;
        }
        self.compaction.released = upto;
        Some(upto)
    }

    /// Returns the last entry that may be compacted as far as the archive is concerned. A failed
    /// snapshot usually means that the disk is full, so the archive then loses its claim.
    pub(super) fn archive_limit(&self, node: &Node) -> LogIndex {
        let bytes_max = self.full_log_bytes_max(node).saturating_mul(ARCHIVE_LOG_FACTOR);
        let has_space = !self.has_failed && self.log_bytes <= bytes_max.max(ARCHIVE_LOG_BYTES_MIN);
        self.compaction.archived.filter(|_| has_space).unwrap_or(LogIndex(u64::MAX))
    }
}

/// Returns the last entry that all members have, reachable or not, except those that need a
/// snapshot.
fn reached_by_members(node: &Node) -> LogIndex {
    let reached = node.raft().progress().map(|member| member.matched);
    reached.filter(|it| *it >= node.raft().log().floor()).min().unwrap_or(LogIndex(u64::MAX))
}
