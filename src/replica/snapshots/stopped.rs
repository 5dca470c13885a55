//! Resumes the members that have stopped for lack of disk space.
//!
//! Such a member cannot reach a deletion, because the writes before it do not fit. So the leader
//! sends it a snapshot instead, once the data is within the member's limit.

use std::collections::BTreeMap;
use std::time::Duration;

use kvorum_core::{Instant, Node};
use kvorum_protocol::NodeId;
use kvorum_storage::snapshot::SnapshotInfo;

/// The time between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A member gets a snapshot after this long without progress. The pause before another one doubles
/// up to the maximum, because its limit may not show the cause, as with a quota.
const STALL_TIME: Duration = Duration::from_secs(3);
const PAUSE_MAX: Duration = Duration::from_secs(120);

/// The leader's list of stopped members.
#[derive(Default)]
pub(super) struct StoppedMembers {
    members: BTreeMap<NodeId, Attempts>,
    check_at: Instant,
}

/// The snapshots that a member has been sent since the data has fitted.
#[derive(Default)]
struct Attempts {
    pause: Duration,
    next_at: Instant,
}

impl StoppedMembers {
    /// Sends the `newest` snapshot to the members that it helps. Returns whether a member needs a
    /// newer one.
    pub fn resume(&mut self, now: Instant, node: &mut Node, newest: Option<&SnapshotInfo>) -> bool {
        if now < self.check_at {
            return false;
        }
        self.check_at = now.after(CHECK_INTERVAL);
        let (mut before, mut needs_newer) = (std::mem::take(&mut self.members), false);
        for member in Vec::from_iter(node.raft().progress()) {
            let is_recent = |at: Option<Instant>| at.is_some_and(|at| now.since(at) < STALL_TIME);
            let is_stuck = member.matched < node.applied()
                && is_recent(member.heard_at)
                && !is_recent(member.acked_at);
            let (report, attempts) =
                (node.replicated().report_of(member.id), before.remove(&member.id));
            if !report.conditions.lack_space() {
                // It has ignored the last snapshot, and Raft's next attempt may be a minute away.
                if attempts.is_some() && is_stuck && member.matched < node.raft().log().floor() {
                    node.storage().send_snapshot(member.id);
                }
                continue;
            }
            let limit = report.capacity.disk.unwrap_or(0);
            let fits = super::estimated_bytes(node) <= limit;
            let mut attempts = attempts.filter(|_| fits).unwrap_or_default();
            if fits && is_stuck && now >= attempts.next_at {
                if newest.is_some_and(|it| it.index > member.matched && it.bytes <= limit) {
                    node.storage().send_snapshot(member.id);
                    attempts.pause = (2 * attempts.pause).clamp(STALL_TIME, PAUSE_MAX);
                    attempts.next_at = now.after(attempts.pause);
                } else {
                    needs_newer = true;
                }
            }
            self.members.insert(member.id, attempts);
        }
        needs_newer
    }
}
