//! The peers to connect to: the members in the log or, until the log has caught up, those from the
//! join reply.

use kvorum_protocol::{LogIndex, Member, MemberList, NodeId, Role};

use kvorum_core::Node;

/// The member lists that matter for connections.
#[derive(Debug)]
pub struct Roster {
    own: NodeId,
    /// The current member list.
    list: MemberList,
    /// The last committed list. It differs from `list` during a membership change.
    committed: MemberList,
    committed_index: LogIndex,
    /// The index of the list that a joining node received; 0 for other nodes.
    join_index: LogIndex,
    /// The membership version at the last check.
    version: u64,
}

/// How the members have changed.
#[derive(Debug, Default)]
pub struct Changes {
    /// Whether the current list has changed.
    pub list_changed: bool,
    /// All current peers, new or not.
    pub here: Vec<Member>,
    /// Peers that were removed.
    pub gone: Vec<NodeId>,
    /// Learners that have become voters.
    pub promoted: Vec<NodeId>,
}

impl Roster {
    /// Creates the initial roster of node `own`. A joining node passes the list that it received
    /// from the cluster, and its log index.
    pub fn new(own: NodeId, list: MemberList, join_index: LogIndex) -> Roster {
        Roster {
            own,
            committed: list.clone(),
            committed_index: LogIndex(0),
            list,
            join_index,
            version: 0,
        }
    }

    /// Adopts the core's member list, and returns the changes if its version is new.
    pub fn follow(&mut self, node: &Node) -> Option<Changes> {
        if node.raft().membership().version() == self.version {
            return None;
        }
        self.version = node.raft().membership().version();
        // While the log catches up, it lists members that were removed long ago.
        if node.raft().membership().index() < self.join_index {
            return None;
        }
        let before: Vec<NodeId> = self.others().map(|member| member.id).collect();
        let list = node.members().clone();
        let is_voter =
            |list: &MemberList, id| list.get(id).is_some_and(|member| member.role == Role::Voter);
        let promoted = list.voters().map(|member| member.id);
        let promoted = promoted.filter(|id| !is_voter(&self.list, *id)).collect();
        let list_changed = self.list != list;
        self.list = list;
        let (committed_index, committed) = node.raft().membership().committed();
        if committed_index >= self.join_index {
            self.committed_index = committed_index;
            self.committed = committed.clone();
        }
        let here: Vec<Member> = self.others().cloned().collect();
        let is_here = |id: &NodeId| here.iter().any(|member| member.id == *id);
        let gone = before.into_iter().filter(|id| !is_here(id)).collect();
        Some(Changes { list_changed, here, gone, promoted })
    }

    /// Returns all other members of the current and the committed list, since either list may
    /// prevail.
    pub fn others(&self) -> impl Iterator<Item = &Member> {
        let leaving = self.committed.members().iter();
        let leaving = leaving.filter(|member| self.list.get(member.id).is_none());
        let all = self.list.members().iter().chain(leaving);
        all.filter(|member| member.id != self.own)
    }

    /// Returns the current list.
    pub fn list(&self) -> &MemberList {
        &self.list
    }

    /// Returns the last committed list and its index, for the handshake. The index is 0 while
    /// unknown.
    pub fn committed(&self) -> (LogIndex, &MemberList) {
        (self.committed_index, &self.committed)
    }

    /// Whether a node was removed, and that is committed.
    pub fn is_removed(&self, id: NodeId) -> bool {
        self.committed.is_retired(id)
    }

    /// Whether this node is a voter. A learner has no votes or acknowledgements to lose.
    pub fn is_voter(&self) -> bool {
        self.list.get(self.own).is_some_and(|own| own.role == Role::Voter)
    }
}

/// Formats all voters and learners for a log message.
pub fn list_members(members: &MemberList) -> String {
    let words: Vec<String> = members.members().iter().map(Member::to_string).collect();
    words.join(", ")
}
