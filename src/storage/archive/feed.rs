//! The messages between a node and its archiver.

use std::sync::Arc;

use kvorum_core::LogEnd;
use kvorum_protocol::{LogIndex, Term};

use super::error::ArchiveError;
use super::point::Checkpoint;
use super::retention::Mark;

/// The state of the node's log at one moment.
#[derive(Clone, Debug, Default)]
pub struct Order {
    /// Entries up to here may be compacted.
    pub floor: LogIndex,
    /// The last committed batch.
    pub committed: LogEnd,
    /// The last synced entry. If it is committed, no election can lose it.
    pub durable: LogIndex,
    /// The first index of each term from `floor` to `committed`.
    pub terms: Vec<(LogIndex, Term)>,
    /// The state hash after `committed`, if that is the last applied batch.
    pub state_hash: Option<u64>,
    /// The index of the node's newest snapshot, or 0.
    pub snapshot: LogIndex,
    /// The node's part in an archive that its group shares.
    pub role: Role,
    /// Whether the node stops after this order.
    pub is_final: bool,
    /// The monotonic clock in milliseconds. It times all pauses.
    pub now_ms: u64,
    /// The time in milliseconds since 1970, which may be wrong.
    pub wall_ms: u64,
}

/// A member's part in an archive that its group shares.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// It keeps the log that the archive lacks, so that it can continue after an election.
    #[default]
    Follower,
    /// It has lost its leadership, and has no successor yet. It writes the rest of its log.
    FormerLeader,
    /// It writes, and has committed an entry of its own term.
    Leader,
}

impl Order {
    /// Returns the last entry that can be archived, or 0. A cluster's first entry has no log time,
    /// which a segment needs, so it waits for the second.
    #[must_use]
    pub fn last(&self) -> LogIndex {
        Some(self.committed.index.min(self.durable)).filter(|last| last.0 > 1).unwrap_or_default()
    }

    pub(super) fn checkpoint(&self) -> Option<Checkpoint> {
        Some(Checkpoint { index: self.committed.index, state_hash: self.state_hash? })
    }

    /// Whether this time has passed since `start`.
    pub(super) fn has_passed(&self, ms: u64, start: Option<u64>) -> bool {
        start.is_none_or(|start| self.now_ms.saturating_sub(start) >= ms)
    }

    /// Whether the node's log conflicts with an archive that ends at `end`. A node that runs
    /// without fsync, or on a disk that was rolled back, can lose committed entries and reuse
    /// their indexes.
    pub(super) fn has_diverged_from(&self, end: &LogEnd) -> bool {
        let own = &self.committed;
        // Log time can go back, so a later time counts only if the node lacks the entry.
        let is_later = own.term > end.term || self.durable < end.index && own.time > end.time;
        own.index == end.index && own != end || own.index < end.index && is_later
    }
}

/// The state of the archive.
#[derive(Clone, Debug, Default)]
pub struct Progress {
    /// The archiver needs no entry up to here any more.
    pub copied: LogIndex,
    /// The last batch that can be restored. It lags `copied` until a new run has its base.
    pub restorable: LogEnd,
    /// The next base needs a snapshot after this index, which is that of the node's newest one.
    pub wants_snapshot_after: Option<LogIndex>,
    /// The error of the last attempt to copy the log or a base.
    pub failure: Option<Arc<str>>,
    /// The error of the last attempt to delete the expired files.
    pub retention_failure: Option<Arc<str>>,
    /// Failed attempts since the process started.
    pub failures: u64,
    /// Gaps since the archiver was created. A server adds the earlier ones.
    pub gaps: u64,
    /// The size of this node's files, or of the objects of the group that it leads.
    pub bytes: u64,
    /// The monotonic time at which a follower has seen `restorable` in the bucket.
    pub seen_at_ms: Option<u64>,
    /// The ID of the group's timeline in a bucket, which the node should remember.
    pub timeline: Option<u64>,
    /// The ages of the archive's files, which the node should remember.
    pub marks: Arc<[Mark]>,
}

/// The directory that is at the archive's path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Located {
    /// The one from before, possibly from before a restart.
    Same,
    /// The node's first one, which was present from the start.
    First,
    /// One that replaces another, or that has appeared late.
    Other,
}

/// The archiver's connection to its node.
pub trait Feed {
    /// Checks the archive's disk before each write.
    ///
    /// # Errors
    /// The disk is absent.
    fn locate(&mut self) -> Result<Located, ArchiveError> {
        Ok(Located::Same)
    }

    /// Checks that the archive may grow by `bytes`.
    ///
    /// # Errors
    /// It shares the data's disk, and the data needs the space.
    fn claim_space(&mut self, _bytes: u64) -> Result<(), ArchiveError> {
        Ok(())
    }

    /// Returns the newest order.
    fn order(&mut self) -> Order;

    /// Receives the progress after each change.
    fn report(&mut self, progress: &Progress);
}
