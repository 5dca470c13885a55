//! Lets a follower commit its clients' writes, which saves them a round trip.
//!
//! Where the leader and one voter are a majority, an entry of the current term is committed once
//! both have synced it. So the leader *announces* its own synced index to a follower whose clients
//! wait, and that follower commits what it has synced of these entries.
//!
//! The leader announces only under a committed member list. A later list does not endanger those
//! entries: a candidate that uses the later list has its entry, and so has all earlier ones.
//!
//! Its client can then have a reply before the leader has committed the entry. So a read that the
//! leader confirms must also wait until one of these holds:
//!
//! - the entries that were announced at its arrival are committed;
//! - each follower that may have committed them has acknowledged a later round. That
//!   acknowledgement has its durable index, so the leader has committed all that the follower has.
//!   Reads thus go on while the followers' disks stall.
//!
//! The second rule needs a follower never to report less than it has committed. `following.rs`
//! ensures that after a restart and after a repair.

use kvorum_crash::inject_bug;
use kvorum_protocol::NodeId;
use kvorum_protocol::peer::Message;

use crate::raft::confirming::Condition;
use crate::raft::following::Following;
use crate::raft::leading::Leading;
use crate::raft::local::Local;
use crate::raft::progress::Progress;
use crate::raft::quorum::majority;

/// The ID of the [`Message::DurableReply`] that is an announcement. No query has it.
pub(crate) const ANNOUNCEMENT_ID: u64 = u64::MAX;

impl Progress {
    /// Whether this member and the leader are a majority.
    fn completes_majority(&self, local: &Local) -> bool {
        inject_bug!(local, FollowerCountsAmongFive, return self.is_voter);
        self.is_voter && majority(local.election.voters().len()) <= local.own_votes() + 1
    }

    /// Whether its clients wait for entries that it could commit after an announcement.
    pub(super) fn awaits_announcement(&self, local: &Local) -> bool {
        self.awaited > self.announced.max(local.log.committed())
            && self.completes_majority(local)
            && local.membership.is_settled()
    }
}

impl Leading {
    /// Sends the durable index to the members that wait for it.
    pub(super) fn announce_durable(&mut self, local: &mut Local) {
        let (term, synced) = (local.election.term(), local.log.synced());
        for member in &mut self.members {
            let last = self.holders.limit(local, synced, Some(member.id));
            if last > member.announced.max(local.log.committed())
                && member.awaits_announcement(local)
                && local.log.terms().term_at(last) == Some(term)
            {
                member.announced = last;
                self.announced = self.announced.max(last);
                let id = ANNOUNCEMENT_ID;
                local.send(member.id, Message::DurableReply { term, id, last, last_term: term });
            }
        }
    }

    /// Whether a message of this term from `id` is as good as a confirmed round.
    pub(super) fn is_majority_with(&self, local: &Local, id: NodeId) -> bool {
        self.members.iter().any(|member| member.id == id && member.completes_majority(local))
    }

    /// Whether this leader has committed all that any follower had committed when a read arrived.
    pub(super) fn knows_commits(&self, local: &Local, condition: Condition) -> bool {
        let committed = local.log.committed();
        let has_reported = |it: &Progress| it.announced <= committed || it.round >= condition.round;
        // A member that is being removed has no progress any more.
        condition.announced <= committed
            || local.membership.is_settled() && self.members.iter().all(has_reported)
    }
}

impl Following {
    /// Commits the announced entries that are durable here.
    pub(super) fn commit_announced(&self, local: &mut Local) {
        let held = self.announced.min(self.matched).min(local.log.synced());
        inject_bug!(local, FollowerCountsInOldTerm, held = self.announced.min(local.log.synced()));
        if held <= local.log.committed() {
            return;
        }
        let is_current = local.log.terms().term_at(held) == Some(local.election.term());
        inject_bug!(local, FollowerCountsInOldTerm, is_current = true);
        // As on the leader, only an entry of the current term is committed by counting its copies.
        if is_current {
            local.log.commit(held);
            local.settle_members();
        }
    }
}
