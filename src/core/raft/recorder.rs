//! Records [cluster events](super::event) until the shell takes them.
//!
//! Only changes are recorded. A node that is cut off repeats its pre-vote forever, but reports the
//! first one and the loss of its quorum, and then nothing until it has a leader again.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use kvorum_protocol::{LogIndex, MemberList, NodeId, Role, Term};

use crate::raft::Raft;
use crate::raft::event::{ClusterEvent, EventKind, EventReason};
use crate::raft::quorum::majority;
use crate::raft::role::{Election, RaftRole};
use crate::time::Instant;

/// Maximum number of events that wait for the shell. Beyond it the oldest are dropped.
const QUEUED_MAX: usize = 256;

/// The queue of events, and the state that is needed to report each change once.
#[derive(Debug, Default)]
pub(crate) struct EventRecorder {
    queue: VecDeque<ClusterEvent>,
    /// `Some` from the first pre-vote until this node has a leader.
    campaign: Option<Campaign>,
    /// The loss of the quorum has been reported, and its return has not.
    lacks_quorum: bool,
    /// Whether the connection is open, for each member that has ever been connected.
    connections: BTreeMap<NodeId, bool>,
    /// The members that stopped responding while this node was the leader.
    silent: Vec<NodeId>,
}

/// A node's attempts to become the leader.
#[derive(Debug)]
struct Campaign {
    /// The cause of the latest pre-vote.
    reason: EventReason,
    /// The members that have sent a message since `since`.
    responders: Vec<NodeId>,
    since: Instant,
}

impl EventRecorder {
    /// Queues an event.
    pub(crate) fn record(&mut self, term: Term, kind: EventKind, reason: EventReason) {
        if self.queue.len() == QUEUED_MAX {
            self.queue.pop_front();
        }
        self.queue.push_back(ClusterEvent { term, kind, reason });
    }

    // Elections and the quorum

    /// Reports that a candidate abandons its election, or a follower its leader. Must be called
    /// before `election` changes.
    pub(crate) fn on_role_ending(&mut self, election: &Election, reason: EventReason) {
        let kind = match (election.role(), election.leader()) {
            (RaftRole::Candidate, _) => EventKind::ElectionLost,
            (RaftRole::Follower | RaftRole::Learner, Some(leader)) => EventKind::LeaderLost(leader),
            _ => return,
        };
        self.record(election.term(), kind, reason);
    }

    /// Reports a pre-vote. The quorum counts as lost if no majority has responded to the earlier
    /// pre-votes for `timeout`.
    pub(crate) fn on_pre_vote(
        &mut self,
        election: &Election,
        reason: EventReason,
        now: Instant,
        timeout: Duration,
    ) {
        let Some(campaign) = &mut self.campaign else {
            self.campaign = Some(Campaign { reason, responders: Vec::new(), since: now });
            return self.record(election.term(), EventKind::PreVoteStarted, reason);
        };
        campaign.reason = reason;
        if now.since(campaign.since) < timeout {
            return;
        }
        let others = campaign.responders.drain(..).filter(|id| election.voters().contains(id));
        let (reachable, voters) =
            (others.count() + usize::from(election.is_voter()), election.voters().len());
        campaign.since = now;
        if reachable < majority(voters) {
            self.on_no_quorum(election.term(), EventReason::NoQuorum { reachable, voters });
        }
    }

    /// Returns the cause of the latest pre-vote.
    pub(crate) fn pre_vote_reason(&self) -> EventReason {
        self.campaign.as_ref().map_or(EventReason::ElectionTimeout, |campaign| campaign.reason)
    }

    /// Reports that this node cannot reach a majority.
    pub(crate) fn on_no_quorum(&mut self, term: Term, reason: EventReason) {
        if !std::mem::replace(&mut self.lacks_quorum, true) {
            self.record(term, EventKind::QuorumLost, reason);
        }
    }

    /// Reports that this node, `id`, has won an election.
    pub(crate) fn on_elected(&mut self, term: Term, id: NodeId, reason: EventReason) {
        self.record(term, EventKind::ElectionWon, reason);
        self.end_campaign(term, id);
    }

    /// Reports that this node has started to follow `leader`.
    pub(crate) fn on_leader(&mut self, term: Term, leader: NodeId) {
        self.record(term, EventKind::LeaderChanged(leader), EventReason::MessageReceived);
        self.end_campaign(term, leader);
        // Followers send each other no messages, so only the connection counts from now on.
        while let Some(&member) = self.silent.first() {
            self.end_silence(term, member, EventReason::Connected);
        }
    }

    fn end_campaign(&mut self, term: Term, leader: NodeId) {
        self.campaign = None;
        if std::mem::take(&mut self.lacks_quorum) {
            self.record(term, EventKind::QuorumRestored, EventReason::LeaderIs(leader));
        }
    }

    // Reachability

    /// Reports a message from `member`.
    #[inline]
    pub(crate) fn on_message(&mut self, term: Term, member: NodeId) {
        if let Some(campaign) = &mut self.campaign
            && !campaign.responders.contains(&member)
        {
            campaign.responders.push(member);
        }
        if self.silent.contains(&member) {
            self.end_silence(term, member, EventReason::MessageReceived);
        }
    }

    /// Reports that `member` has not responded to this leader for an election timeout.
    pub(crate) fn on_silence(&mut self, term: Term, member: NodeId) {
        if !self.silent.contains(&member) {
            self.update(term, member, EventReason::NoResponse, |this| this.silent.push(member));
        }
    }

    #[cold]
    fn end_silence(&mut self, term: Term, member: NodeId, reason: EventReason) {
        self.update(term, member, reason, |this| this.silent.retain(|id| *id != member));
    }

    /// Reports a new connection to `member`.
    pub(crate) fn on_connected(&mut self, term: Term, member: NodeId) {
        self.update(term, member, EventReason::Connected, |this| {
            this.connections.insert(member, true);
        });
    }

    /// Reports that there is no connection to `member`. A member that was never connected is
    /// probably still starting, so that is no event.
    pub(crate) fn on_disconnected(&mut self, term: Term, member: NodeId) {
        self.update(term, member, EventReason::ConnectionClosed, |this| {
            this.connections.entry(member).and_modify(|is_open| *is_open = false);
        });
    }

    /// Applies `change`, and records an event if it makes `member` unreachable or reachable.
    fn update(
        &mut self,
        term: Term,
        member: NodeId,
        reason: EventReason,
        change: impl FnOnce(&mut EventRecorder),
    ) {
        let was_unreachable = self.is_unreachable(member);
        change(self);
        match (was_unreachable, self.is_unreachable(member)) {
            (false, true) => self.record(term, EventKind::MemberUnreachable(member), reason),
            (true, false) => self.record(term, EventKind::MemberReachable(member), reason),
            _ => {}
        }
    }

    fn is_unreachable(&self, member: NodeId) -> bool {
        self.connections.get(&member) == Some(&false) || self.silent.contains(&member)
    }

    // Membership

    /// Reports the differences between the previous and the new committed member list, each given
    /// with the index of its entry.
    pub(crate) fn on_members(
        &mut self,
        term: Term,
        (old_index, old): (LogIndex, &MemberList),
        (index, new): (LogIndex, &MemberList),
    ) {
        // The list at index 0 is from the configuration. On a joining node it is newer than `new`.
        if old_index == LogIndex(0) {
            return;
        }
        let changed = new.members().iter().filter_map(|member| {
            let id = member.id;
            match (old.get(id), member.role) {
                (None, role) => Some(EventKind::MemberAdded(id, role)),
                (Some(before), _) if before == member => None,
                (Some(before), role) if before.role == role => Some(EventKind::MemberMoved(id)),
                (Some(_), Role::Voter) => Some(EventKind::MemberPromoted(id)),
                (Some(_), Role::Learner) => Some(EventKind::MemberDemoted(id)),
            }
        });
        let removed = old.members().iter().filter(|member| new.get(member.id).is_none());
        for kind in changed.chain(removed.map(|member| EventKind::MemberRemoved(member.id))) {
            self.record(term, kind, EventReason::Committed(index));
        }
        self.silent.retain(|id| new.get(*id).is_some());
    }
}

impl Raft {
    /// Takes the oldest event that the shell has not seen yet.
    #[inline]
    pub fn take_event(&mut self) -> Option<ClusterEvent> {
        self.local.events.queue.pop_front()
    }

    /// Whether `member` is this node, or is connected to it and has not stopped responding. Only a
    /// leader expects responses from the other members.
    #[must_use]
    pub fn is_reachable(&self, member: NodeId) -> bool {
        let events = &self.local.events;
        member == self.local.config.id
            || events.connections.contains_key(&member) && !events.is_unreachable(member)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_events_are_kept() {
        let mut recorder = EventRecorder::default();
        for term in 1..=1000 {
            recorder.record(Term(term), EventKind::ElectionStarted, EventReason::ElectionTimeout);
        }
        assert_eq!(recorder.queue.len(), QUEUED_MAX);
        assert_eq!(recorder.queue.back().map(|event| event.term), Some(Term(1000)));
    }
}
