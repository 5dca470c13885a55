//! Replaces a leader that commits nothing although its followers respond.
//!
//! Heartbeats are small, so they pass a network that drops large packets, and check-quorum passes
//! with them. Only a commit proves that a leader works.
//!
//! A transfer cannot end such a stall, because its target would first need the whole log. So the
//! leader steps down, and abstains from the next election, which its longer log would win. Its
//! uncommitted entries may be truncated, as after a crash.

use kvorum_crash::inject_bug;
use kvorum_protocol::LogIndex;
use kvorum_protocol::peer::Message;

use crate::conditions::Condition;
use crate::raft::event::EventReason;
use crate::raft::leading::Leading;
use crate::raft::local::Local;
use crate::raft::progress::Progress;
use crate::time::Instant;

/// A large message gets one more request timeout for each this many bytes.
pub(crate) const BYTES_PER_TIMEOUT: usize = 16 << 20;

/// The other voters have this many election timeouts to elect one of them.
const ABSTENTION_TIMEOUTS: u32 = 6;

/// The leader's last progress.
#[derive(Debug, Default)]
pub(super) struct Stall {
    committed: LogIndex,
    /// The time of the last check that has found progress, or no entry to commit.
    moved_at: Instant,
    /// The followers may still be applying a long entry until then.
    pub excused_until: Instant,
}

impl Stall {
    pub fn new(now: Instant) -> Stall {
        Stall { moved_at: now, ..Stall::default() }
    }
}

impl Leading {
    /// Returns whether the leader has entries to commit, and has made no progress since the last
    /// check.
    pub(super) fn check_stall(&mut self, local: &Local) -> bool {
        let (now, committed, stall) = (local.now, local.log.committed(), &mut self.stall);
        let first = local.log.batches_from(committed.next()).next();
        // The commit may wait for a voter that catches up.
        let catches_up = |it: &Progress| {
            it.is_voter && it.durable <= committed && it.acked_at > Some(stall.moved_at)
        };
        let has_moved = self.members.iter().any(catches_up)
            | (std::mem::replace(&mut stall.committed, committed) != committed);
        let is_waiting =
            !has_moved && !local.election.is_lone_voter() && now >= stall.excused_until;
        let Some(first) = first.filter(|_| is_waiting) else {
            stall.moved_at = now;
            return false;
        };
        let timeouts = first.bytes().len() as f64 / BYTES_PER_TIMEOUT as f64;
        now.since(stall.moved_at) >= local.config.request_timeout.mul_f64(timeouts)
    }

    /// Fails if the leader must step down. It stays unless the other voters have a majority that
    /// stores entries: no successor could serve reads then, which this leader still does.
    pub(super) fn end_stall(&self, local: &mut Local) -> Result<(), EventReason> {
        inject_bug!(local, StalledLeaderStays, return Ok(()));
        if !local.health.has_outlasted_reports(Condition::CommitStalled, &local.config) {
            return Ok(());
        }
        let stores_entries = |member: &&Progress| {
            use Condition::{DiskTooSmall, LogDiskFull, LogDiskStalled, ReplicationPaused};
            let mut conditions = local.health.conditions_of(member.id).iter();
            !conditions.any(|it| {
                matches!(it, LogDiskFull | LogDiskStalled | DiskTooSmall | ReplicationPaused)
            })
        };
        let working = Vec::from_iter(self.live_voters(local).filter(stores_entries));
        let best = working.iter().max_by_key(|member| member.matched).map(|member| member.id);
        let Some(best) = best.filter(|_| local.could_elect(&working)) else {
            return Ok(());
        };
        // While a grant is valid, the successor must wait for the end of the promises.
        if self.holders.is_empty() {
            local.send(best, Message::TimeoutNow { term: local.election.term() });
        }
        let abstention = local.config.election_timeout * ABSTENTION_TIMEOUTS;
        local.abstains_until =
            local.now.after(abstention + local.config.read_lease.unwrap_or_default());
        local.health.begin_probation(local.now);
        Err(EventReason::Unfit(Condition::CommitStalled))
    }
}
