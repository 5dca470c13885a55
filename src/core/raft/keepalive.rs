//! The core's part in surviving a long command: the message that proves the node alive meanwhile,
//! and the timeouts afterwards.

use kvorum_crash::inject_bug;
use kvorum_protocol::NodeId;
use kvorum_protocol::peer::Message;

use crate::raft::Raft;

/// A message that may be sent any number of times while the node executes commands: a leader's
/// heartbeat, or a follower's acknowledgement.
///
/// The message is true when it is made, and Raft tolerates delayed and duplicated messages. So
/// repeating it affects only liveness: followers start no election, and the leader's check-quorum
/// passes.
#[derive(Clone, Debug)]
pub struct Keepalive {
    /// The only recipient; `None` for all members.
    to: Option<NodeId>,
    /// The message to repeat.
    pub message: Message,
}

impl Keepalive {
    /// Whether `member` is a recipient.
    #[must_use]
    pub fn is_for(&self, member: NodeId) -> bool {
        self.to.is_none_or(|to| to == member)
    }
}

impl Raft {
    /// Returns the current keepalive; `None` without a leader, or before the term is durable.
    ///
    /// A leader should [`decide`](crate::Node::decide) first. Its heartbeat then carries the commit
    /// index of the entries that it is about to apply, so the followers apply them at the same
    /// time.
    #[must_use]
    pub fn keepalive(&self) -> Option<Keepalive> {
        if self.local.election.vote_lsn() > self.local.log.durable_lsn() {
            return None;
        }
        let term = self.local.election.term();
        if let Some(leading) = &self.leading {
            let commits = leading.members.iter().map(|member| self.local.commit_for(member.id));
            let (commit, round) =
                (commits.fold(self.local.log.committed(), Ord::min), leading.rounds.last);
            inject_bug!(self.local, KeepaliveCommitsEarly, commit = self.local.log.end().index);
            let message = Message::Heartbeat { term, commit, round };
            return Some(Keepalive { to: None, message });
        }
        let following = &self.following;
        let (round, matched, durable) =
            (following.confirmed_round(&self.local), following.matched, following.acked_durable);
        let message = Message::Ack { term, round, matched, durable };
        Some(Keepalive { to: Some(self.local.election.leader()?), message })
    }
}
