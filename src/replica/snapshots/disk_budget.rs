//! Estimates the size of snapshots, and applies the decisions of [`Space`](super::space::Space) to
//! the snapshots and the log.

use kvorum_core::conditions::Condition;
use kvorum_core::state::store::Size;
use kvorum_core::state::store::tier::Tier;
use kvorum_core::{Instant, Node};
use kvorum_storage::SnapshotJob;
use kvorum_storage::snapshot::SnapshotInfo;
use kvorum_storage::wal::{LogBudget, ReserveUse};

use super::space::Figures;
use super::{Snapshots, catch_up};
use crate::budget::{Budget, Usage, scale};

/// A snapshot's head and end take less than this, and the headers and the padding of its chunks
/// less than this fraction of it.
const FRAME_BYTES: u64 = 64 << 10;
const FRAME_PART: u64 = 128;

/// The size of the entry that deletes a key with a fairly long name.
const DELETION_BYTES_MAX: u64 = 96;

impl Snapshots {
    pub(super) fn file_bytes(&self) -> u64 {
        self.log_bytes + self.kept.iter().map(SnapshotInfo::file_bytes).sum::<u64>()
    }

    fn newest_bytes(&self) -> u64 {
        self.kept.first().map_or(0, SnapshotInfo::file_bytes)
    }

    pub(super) fn log_allowance(&self) -> u64 {
        self.space.allowance(self.newest_bytes())
    }

    /// Whether the log exceeds its allowance although it is released up to the newest snapshot,
    /// because a segment is dropped only as a whole. It could then take the next snapshot's space
    /// before half of the allowance is uncovered.
    pub(super) fn is_log_overgrown(&self) -> bool {
        // The allowance plus a segment is at least the length of both open segments, which no
        // snapshot frees. The minimum of uncovered bytes limits the snapshots for small writes.
        self.space.segment_bytes().is_some_and(|segment| {
            self.log_bytes > self.log_allowance().saturating_add(segment)
                && self.uncovered_bytes() > segment / 2
                && self.compaction.confirmed >= self.newest()
        })
    }

    #[cfg(feature = "seeded-bugs")]
    pub(crate) fn seed_bug(&mut self, bug: kvorum_crash::injected_bugs::Bug) {
        self.space.bug = Some(bug);
    }

    pub(super) fn resize_reserve(&mut self, now: Instant) {
        let bytes = self.space.next_reserve(now, self.newest_bytes());
        self.jobs.extend(bytes.map(SnapshotJob::Reserve));
    }

    /// Returns the sizes from which the budget follows, given those of the log's open segments.
    pub(crate) fn usage(&self, node: &Node, [active, next]: [u64; 2]) -> Usage {
        let databases = &node.store().databases;
        // The limit depends on the floor, so a member that lacks data expects the leader's.
        let leader = node.leader().map(|id| node.replicated().report_of(id).capacity);
        let floor = databases.size(Size::Floor).max(leader.map_or(0, |it| it.floor_size));
        let status = self.incremental.possible_tier(node).map(Tier::status);
        Usage {
            data: databases.data_bytes().max(floor),
            floor: Tier::of(node.store()).map(|_| floor),
            keys: status.map(|it| it.resident_max.max(it.floor_bytes) as u64),
            prefers_incremental: self.incremental.is_preferred(node),
            was_incremental: self.incremental.was_incremental(),
            sessions: session_bytes(node),
            open_segments: active + next,
            segment_surplus: active.saturating_sub(next),
            evicts: node.config().evicts_any(),
        }
    }

    /// Whether the log or a snapshot has found the disk full.
    pub(crate) fn lacks_space(&self) -> bool {
        self.space.is_short()
    }

    /// Maintains the value files of incremental snapshots.
    pub(crate) fn scrub(&mut self, now: Instant, node: &Node) {
        self.incremental.scrub(now, node);
    }

    /// Returns the size of the value files that only the newest snapshot keeps.
    #[must_use]
    pub fn retired_bytes(&self, node: &Node) -> u64 {
        self.incremental.retired_bytes(node)
    }

    /// Returns an upper estimate for the file of the next snapshot.
    pub(super) fn next_file_bytes(&self, node: &Node) -> u64 {
        let resident = self.incremental.tier(node).map_or(u64::MAX, |tier| {
            (tier.resident_bytes() + tier.files().unwritten_bytes()) as u64
        });
        framed(node.store().databases.data_bytes().min(resident) + session_bytes(node))
    }

    /// Whether a snapshot would now release the whole log, and the kept ones do not already.
    pub(super) fn can_release_log(&self, node: &Node) -> bool {
        node.applied() == node.raft().log().end().index
            && (node.applied() > self.newest() || self.kept.len() > 1)
    }

    /// Takes the budget of the disk, and the lengths of the open segments. Returns the log's part.
    pub fn set_budget(
        &mut self,
        now: Instant,
        node: &mut Node,
        budget: &Budget,
        [active, next]: [u64; 2],
    ) -> LogBudget {
        self.incremental.is_budgeted = budget.is_incremental;
        let (share, store) = (budget.history, node.store());
        let deletions =
            store.databases.size(Size::Floor).min(store.len() as u64 * DELETION_BYTES_MAX);
        let is_over_limit =
            store.databases.data_bytes() > budget.data_max.min(self.data_bytes_max(node));
        let (snapshot, files) = (estimated_bytes(node), self.file_bytes());
        let (is_log_full, has_archive) =
            (node.raft().log().capacity().is_last(), self.compaction.archived.is_some());
        let (values, value_files) = Tier::of(node.store()).map_or((u64::MAX, 0), |it| {
            (it.files().quota() as u64, it.files().statistics().file_bytes as u64)
        });
        let newest_full = self.kept.first().map_or(0, |newest| newest.bytes);
        self.undo
            .update(node, if self.is_taking() { 0 } else { newest_full.saturating_sub(snapshot) });
        self.borrows = self.catch_up.claimed().is_some() || self.borrows && files > share;
        // The budget has space for a full snapshot from a leader, which a leader does not need.
        let spare = snapshot.saturating_sub(self.next_file_bytes(node) + self.retired_bytes(node));
        // Oversized segments lower the limit, and a member that has stopped at it would never fill
        // them. Replacing them withdraws capacity, which a leader or a staged record may still
        // need. If the member resumes before the core receives the lower capacity, the writer
        // creates a segment in the freed space.
        let replaces_oversized = node.raft().health().conditions().has(Condition::DiskTooSmall)
            && !node.leads()
            && node.raft().log().staged_bytes() == 0;
        let figures = Figures {
            share: share + if self.borrows { spare / 2 } else { 0 },
            full_files: files.max(self.log_bytes + newest_full),
            is_incremental: self.incremental.tier(node).is_some(),
            segment: (active + next) / 2,
            snapshot,
            deletions,
            files,
            retired: self.retired_bytes(node),
            values,
            value_files,
            is_log_full,
            has_archive,
            can_free_segment: replaces_oversized && active > next && self.can_release_log(node),
        };
        self.space.update(now, figures);
        self.update_claims(now, node, newest_full);
        if self.space.is_exceeded_by(files) {
            self.keep_newest(1);
            self.compaction.at = now;
        }
        if !self.is_taking() {
            self.is_wanted |= self.stopped.resume(now, node, self.kept.first());
            self.resize_reserve(now);
        }
        let reserve = match node.raft().log().capacity().last_bytes() {
            // Not even a flush would fit, as after an earlier release has filled the disk.
            Some(..FRAME_BYTES) if is_over_limit => {
                ReserveUse { kept_bytes: 2 * FRAME_BYTES, may_shrink: true }
            }
            _ => self.space.reserve_use(now, is_over_limit),
        };
        LogBudget {
            segment_bytes_max: if is_log_full { 0 } else { budget.segment },
            recycle_bytes_max: self.space.recycled_bytes_max(),
            reserve,
            replaces_oversized,
        }
    }

    fn update_claims(&mut self, now: Instant, node: &Node, snapshot: u64) {
        let (appended, log) = (self.appended_bytes, self.log_bytes);
        let (allowance, covered, last) = (self.log_allowance(), self.newest(), node.applied());
        let figures = catch_up::Figures { appended, log, allowance, snapshot, covered, last };
        let members = node.raft().progress().filter(|member| {
            member.spares >= node.raft().log().floor()
                && !self.space.is_short()
                && !node.replicated().report_of(member.id).conditions.lack_space()
        });
        self.catch_up.update(now, figures, members);
    }

    /// Returns the size to which the data must shrink, while its snapshot does not fit.
    #[must_use]
    pub fn data_bytes_max(&self, node: &Node) -> u64 {
        let Some(bytes) = self.space.snapshot_bytes_max() else { return u64::MAX };
        let bytes = scale(bytes, estimated_bytes(node), self.next_file_bytes(node));
        // Eviction lets the data exceed its limit a little.
        (bytes - bytes / 32).saturating_sub(FRAME_BYTES + session_bytes(node))
    }

    /// Whether the log must not grow now, because it would take the space of a snapshot, or outrun
    /// a member that catches up.
    #[inline]
    #[must_use]
    pub fn pauses_log(&self, now: Instant) -> bool {
        if self.catch_up.pauses_log(self.appended_bytes) {
            return true;
        }
        if !self.is_taking() {
            return (self.is_delayed || self.space.awaits_space(now))
                && (self.uncovered_bytes() > self.log_allowance() / 2 || self.is_log_overgrown());
        }
        let growth = self.appended_bytes - self.begun_at_bytes;
        let left = self.log_allowance().saturating_sub(self.uncovered_bytes() - growth);
        growth > self.space.growth_max(left, self.written_bytes, self.expected_bytes)
            || self.log_bytes > self.log_allowance()
    }
}

/// Returns the size of the sessions and their replies.
fn session_bytes(node: &Node) -> u64 {
    (node.state().bytes() - node.store().bytes()) as u64
}

/// Returns an upper estimate for the size of a full snapshot.
pub(super) fn estimated_bytes(node: &Node) -> u64 {
    framed(node.store().databases.data_bytes() + session_bytes(node))
}

fn framed(bytes: u64) -> u64 {
    bytes + bytes / FRAME_PART + FRAME_BYTES
}
