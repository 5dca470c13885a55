//! Cluster events: the elections and the changes of leader, quorum and membership that an operator
//! reads about in the log. No behaviour of the core depends on them.

use std::fmt;

use kvorum_protocol::{LogIndex, NodeId, Role, Term};

use crate::conditions::Condition;

/// An event in the cluster, as one node observed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterEvent {
    /// The node's term at the time.
    pub term: Term,
    /// The event.
    pub kind: EventKind,
    /// Its cause.
    pub reason: EventReason,
}

/// The kind of a [`ClusterEvent`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    /// This node started its first pre-vote since it last had a leader.
    PreVoteStarted,
    /// This node became a candidate in a new term.
    ElectionStarted,
    /// This node became the leader.
    ElectionWon,
    /// This node's candidacy failed or timed out.
    ElectionLost,
    /// This node started to follow a leader.
    LeaderChanged(NodeId),
    /// This node stopped following a leader.
    LeaderLost(NodeId),
    /// This node is no longer the leader.
    SteppedDown,
    /// This leader started a leadership transfer to a voter.
    TransferStarted(NodeId),
    /// This leader aborted the transfer to a voter.
    TransferAborted(NodeId),
    /// This node cannot reach a majority of the voters.
    QuorumLost,
    /// This node has a leader again after it lost the quorum.
    QuorumRestored,
    /// A member became unreachable.
    MemberUnreachable(NodeId),
    /// An unreachable member returned.
    MemberReachable(NodeId),
    /// A member was added with this role.
    MemberAdded(NodeId, Role),
    /// A learner became a voter.
    MemberPromoted(NodeId),
    /// A voter became a learner.
    MemberDemoted(NodeId),
    /// A member's addresses changed.
    MemberMoved(NodeId),
    /// A member was removed.
    MemberRemoved(NodeId),
    /// This leader's log ends at this index, and later entries may have been committed.
    WritesMayBeLost(LogIndex),
    /// This node is no longer uncertain.
    Recovered,
}

/// The cause of a [`ClusterEvent`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventReason {
    /// The election timer expired.
    ElectionTimeout,
    /// The leader's process is dead.
    LeaderDisconnected,
    /// This node's previous candidacy failed.
    PreviousElectionFailed,
    /// This node needs no votes but its own.
    OnlyVoter,
    /// A majority voted for this node.
    Votes {
        /// The number of votes.
        granted: usize,
        /// The number of voters.
        voters: usize,
    },
    /// Rejections and dead voters made a majority impossible.
    VoteRejected,
    /// A member sent a message of a higher term.
    HigherTerm(NodeId, Term),
    /// This member is the leader.
    LeaderIs(NodeId),
    /// This leader transferred leadership.
    TransferFrom(NodeId),
    /// The target of this node's transfer started its election.
    TransferTo(NodeId),
    /// The target of a transfer did not take over within an election timeout.
    TransferTimeout,
    /// An operator or a shutdown requested the transfer.
    Requested,
    /// This leader has a condition that makes it unfit.
    Unfit(Condition),
    /// This node was demoted or removed.
    NotVoter,
    /// Less than a majority of the voters responded within an election timeout.
    NoQuorum {
        /// The number of voters that responded, including this node.
        reachable: usize,
        /// The number of voters.
        voters: usize,
    },
    /// The connection to the member broke.
    ConnectionClosed,
    /// The connection to the member is open.
    Connected,
    /// The member did not respond to this leader within an election timeout.
    NoResponse,
    /// The member sent a message.
    MessageReceived,
    /// The member list at this index was committed.
    Committed(LogIndex),
    /// This node installed a snapshot from the leader.
    SnapshotInstalled,
    /// Too many voters may have lost their unsynced entries.
    PowerFailure,
    /// This node has synced the leader's log.
    LogSynced,
}

impl ClusterEvent {
    /// Whether the event indicates a fault, and not only a planned change or a recovery.
    #[must_use]
    pub fn is_warning(&self) -> bool {
        use EventKind::{
            LeaderLost, MemberUnreachable, QuorumLost, TransferAborted, WritesMayBeLost,
        };
        use EventReason::{ElectionTimeout, LeaderDisconnected};
        matches!(
            (self.kind, self.reason),
            (QuorumLost | MemberUnreachable(_) | TransferAborted(_) | WritesMayBeLost(_), _)
                | (LeaderLost(_), ElectionTimeout | LeaderDisconnected)
        )
    }
}

impl EventKind {
    /// Returns the stable name for structured logs.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            EventKind::PreVoteStarted => "pre_vote_started",
            EventKind::ElectionStarted => "election_started",
            EventKind::ElectionWon => "election_won",
            EventKind::ElectionLost => "election_lost",
            EventKind::LeaderChanged(_) => "leader_changed",
            EventKind::LeaderLost(_) => "leader_lost",
            EventKind::SteppedDown => "stepped_down",
            EventKind::TransferStarted(_) => "transfer_started",
            EventKind::TransferAborted(_) => "transfer_aborted",
            EventKind::QuorumLost => "quorum_lost",
            EventKind::QuorumRestored => "quorum_restored",
            EventKind::MemberUnreachable(_) => "member_unreachable",
            EventKind::MemberReachable(_) => "member_reachable",
            EventKind::MemberAdded(..) => "member_added",
            EventKind::MemberPromoted(_) => "member_promoted",
            EventKind::MemberDemoted(_) => "member_demoted",
            EventKind::MemberMoved(_) => "member_moved",
            EventKind::MemberRemoved(_) => "member_removed",
            EventKind::WritesMayBeLost(_) => "writes_may_be_lost",
            EventKind::Recovered => "recovered",
        }
    }
}

impl fmt::Display for ClusterEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "term {}: {}: {}", self.term, self.kind, self.reason)
    }
}

impl fmt::Display for EventKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            EventKind::PreVoteStarted => f.write_str("started a pre-vote"),
            EventKind::ElectionStarted => f.write_str("started an election as a candidate"),
            EventKind::ElectionWon => f.write_str("won the election and became the leader"),
            EventKind::ElectionLost => f.write_str("lost the election"),
            EventKind::LeaderChanged(id) => write!(f, "node {id} is the leader"),
            EventKind::LeaderLost(id) => write!(f, "lost the leader, node {id}"),
            EventKind::SteppedDown => f.write_str("stepped down as the leader"),
            EventKind::TransferStarted(id) => write!(f, "transferring leadership to node {id}"),
            EventKind::TransferAborted(id) => write!(f, "aborted the transfer to node {id}"),
            EventKind::QuorumLost => f.write_str("no quorum"),
            EventKind::QuorumRestored => f.write_str("quorum restored"),
            EventKind::MemberUnreachable(id) => write!(f, "node {id} is unreachable"),
            EventKind::MemberReachable(id) => write!(f, "node {id} is reachable again"),
            EventKind::MemberAdded(id, Role::Voter) => write!(f, "node {id} added as a voter"),
            EventKind::MemberAdded(id, Role::Learner) => write!(f, "node {id} added as a learner"),
            EventKind::MemberPromoted(id) => write!(f, "node {id} promoted to voter"),
            EventKind::MemberDemoted(id) => write!(f, "node {id} demoted to learner"),
            EventKind::MemberMoved(id) => write!(f, "node {id} has new addresses"),
            EventKind::MemberRemoved(id) => write!(f, "node {id} removed"),
            EventKind::WritesMayBeLost(last) => {
                write!(f, "acknowledged writes after index {last} may be lost")
            }
            EventKind::Recovered => f.write_str("this node is no longer uncertain"),
        }
    }
}

impl fmt::Display for EventReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            EventReason::ElectionTimeout => f.write_str("election timeout"),
            EventReason::LeaderDisconnected => f.write_str("the leader's connection closed"),
            EventReason::PreviousElectionFailed => f.write_str("the previous election failed"),
            EventReason::OnlyVoter => f.write_str("this node is the only voter"),
            EventReason::Votes { granted, voters } => write!(f, "{granted} of {voters} votes"),
            EventReason::VoteRejected => f.write_str("too many voters rejected this node"),
            EventReason::HigherTerm(id, term) => write!(f, "higher term {term} from node {id}"),
            EventReason::LeaderIs(id) => write!(f, "node {id} is the leader"),
            EventReason::TransferFrom(id) => write!(f, "leadership transfer from node {id}"),
            EventReason::TransferTo(id) => write!(f, "leadership transfer to node {id}"),
            EventReason::TransferTimeout => f.write_str("no takeover within the election timeout"),
            EventReason::Requested => f.write_str("requested by a client or by shutdown"),
            EventReason::Unfit(condition) => f.write_str(condition.row().problem),
            EventReason::NotVoter => f.write_str("this node is no longer a voter"),
            EventReason::NoQuorum { reachable, voters } => {
                write!(f, "only {reachable} of {voters} voters reachable")
            }
            EventReason::ConnectionClosed => f.write_str("connection closed"),
            EventReason::Connected => f.write_str("connected"),
            EventReason::NoResponse => f.write_str("no response within the election timeout"),
            EventReason::MessageReceived => f.write_str("message received"),
            EventReason::Committed(index) => write!(f, "membership committed at index {index}"),
            EventReason::SnapshotInstalled => f.write_str("snapshot installed"),
            EventReason::PowerFailure => f.write_str(
                "a majority may have lost power before its sync (see --fsync), or runs on copies",
            ),
            EventReason::LogSynced => f.write_str("it has synced the leader's log"),
        }
    }
}
