//! Keeps an old copy of a cluster's only voter, and a removed majority, from serving.
//!
//! Other voters need a peer's vote, and so pass that peer's check for [lost data](super::known).
//! The only voter would elect itself before any connection, and its new term would then hide its
//! old log. So it first gives the other members a moment to reject it. So does any voter that
//! restarts, because its group may have been [rebuilt](kvorum_core::rebuild) without it and without
//! the peers that would elect it.

use std::time::Duration;

use kvorum_core::{Instant, Node, Now, RaftRole};
use kvorum_protocol::NodeId;
use kvorum_protocol::peer::{Introduction, Rejection};
use kvorum_protocol::shards::ROOT;

use super::link::End;
use super::peers::Peers;
use super::route::Route;

/// The longest wait for the other members. A learner that is down must not block the writes.
const ANSWER_MAX: Duration = Duration::from_secs(2);

/// The time within which members that were added after the copy was made redial this node.
const REDIAL_MAX: Duration = Duration::from_millis(800);

impl Peers {
    /// Delays the first election, except in a new cluster of several voters.
    pub fn delay_election(&mut self, now: Instant, node: &mut Node) {
        // The root checks the other groups of a store, and a new node has no earlier copy.
        let is_root = node.store().slots.record().is_none_or(|it| it.map.own == ROOT);
        let delay = match self.routes.is_empty() {
            false => Some(ANSWER_MAX),
            true => (is_root && node.raft().term().0 > 0).then_some(REDIAL_MAX),
        };
        let waits = node.raft().election().is_lone_voter() || node.raft().term().0 > 0;
        if let Some(delay) = delay.filter(|_| waits) {
            node.cluster().set_election_delay(*self.election_at.insert(now.after(delay)), true);
        }
    }

    /// Whether the only voter's first election is still delayed, or waits for its durable vote.
    pub fn awaits_election(&self, node: &Node) -> bool {
        let election = node.raft().election();
        election.is_lone_voter()
            && (self.election_at.is_some() || election.role() == RaftRole::Candidate)
            || node.raft().leadership().awaits_end_of_promise()
    }

    /// Ends the delay once each member has accepted this node, or a dial has failed.
    #[inline]
    pub(super) fn end_election_delay(&mut self, now: &Now, node: &mut Node) {
        let Some(deadline) = self.election_at else { return };
        let has_answered = |route: &Route| route.is_open() || route.last_error.is_some();
        let have_answered = !self.routes.is_empty() && self.routes.values().all(has_answered);
        if have_answered || now.monotonic >= deadline {
            self.election_at = None;
            node.cluster().set_election_delay(deadline, false);
        }
    }

    /// Rejects a leader whose log contradicts this node's, if it is the only voter. It has then
    /// started on an old copy while no member could be reached.
    #[cold]
    pub(super) fn reject_if_lone(&mut self, leader: NodeId, now: &Now, node: &mut Node) {
        if node.raft().voters() == [leader] {
            self.known.reject_process(leader, node.raft().log().committed_end().term);
            self.known_file.submit(&self.known);
            self.disconnect(leader, || End::Forked, now, node);
        }
    }

    /// Stops this node if a peer has a committed member list that its own log lacks. Nothing is
    /// committed without the only voter, so its log is then an old copy. The peer cannot detect
    /// that if it has demoted this node since.
    pub(super) fn check_own_log(&self, theirs: &Introduction, node: &Node) -> Result<(), End> {
        let raft = node.raft();
        // The log of a joining node passes through old lists, which the roster ignores.
        let is_lone = raft.election().is_lone_voter() && self.roster.is_voter();
        if is_lone && theirs.members_index > raft.membership().index().max(raft.log().lost_until())
        {
            let refusal = Rejection::amnesia(theirs.from, self.id);
            return Err(End::Refused { refusal, is_authentic: true });
        }
        Ok(())
    }
}
