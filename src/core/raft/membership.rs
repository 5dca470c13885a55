//! Tracks the member list in effect: the last one in the log, committed or not (Raft thesis,
//! section 4.1). A node that waited for the commit would count quorums by an outdated list.
//! Truncating an entry reverts its list.

use kvorum_crash::inject_bug;
use kvorum_protocol::{Batch, LogIndex, MemberList, NodeId, Op};

/// The current member list, and the earlier ones that a truncation could restore.
#[derive(Clone, Debug)]
pub struct Membership {
    own: NodeId,
    /// Sorted by entry index. The first is the last committed list, or the bootstrap list (index
    /// 0). Later ones may be truncated.
    lists: Vec<(LogIndex, MemberList)>,
    is_alone: bool,
    /// Counts the changes.
    version: u64,
    /// The injected bug, if any.
    #[cfg(feature = "seeded-bugs")]
    pub bug: Option<kvorum_crash::injected_bugs::Bug>,
}

impl Membership {
    /// Creates the membership of node `own` from the lists in its log. `lists` must not be empty.
    pub fn new(own: NodeId, lists: Vec<(LogIndex, MemberList)>) -> Membership {
        let mut membership = Membership {
            own,
            lists,
            is_alone: false,
            version: 0,
            #[cfg(feature = "seeded-bugs")]
            bug: None,
        };
        membership.note_change();
        membership
    }

    fn note_change(&mut self) {
        self.version += 1;
        let members = self.list().members();
        self.is_alone = members.len() == 1 && members[0].id == self.own;
    }

    /// The list in force.
    #[inline]
    pub fn list(&self) -> &MemberList {
        &self.in_force().1
    }

    /// The index of its entry.
    pub fn index(&self) -> LogIndex {
        self.in_force().0
    }

    fn in_force(&self) -> &(LogIndex, MemberList) {
        inject_bug!(self, ListInForceAtCommit, return &self.lists[0]);
        self.lists.last().expect("there is always one")
    }

    /// Returns the last committed list and its entry's index, which is 0 for the bootstrap list.
    pub fn committed(&self) -> (LogIndex, &MemberList) {
        let (index, list) = &self.lists[0];
        (*index, list)
    }

    /// Whether this node is a voter in the current list, or in one that a truncation could restore.
    pub fn may_be_voter(&self) -> bool {
        let is_voter = |list: &MemberList| list.voters().any(|voter| voter.id == self.own);
        self.lists.iter().any(|(_, list)| is_voter(list))
    }

    /// Whether the list in force is committed.
    pub fn is_settled(&self) -> bool {
        self.lists.len() == 1
    }

    /// Whether there is no other member.
    #[inline]
    pub fn is_alone(&self) -> bool {
        self.is_alone
    }

    /// Returns a counter that changes with every update.
    #[inline]
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Records the list appended at `index`, which takes effect immediately.
    pub fn append(&mut self, index: LogIndex, list: MemberList) {
        assert!(index > self.lists[self.lists.len() - 1].0, "lists come in the order of the log");
        self.lists.push((index, list));
        self.note_change();
    }

    /// Drops the lists after `end`. Returns whether there were any.
    pub fn truncate(&mut self, end: LogIndex) -> bool {
        inject_bug!(self, TruncatedListStays, return false);
        let kept = self.lists.partition_point(|(index, _)| *index <= end).max(1);
        let is_shorter = kept < self.lists.len();
        if is_shorter {
            self.lists.truncate(kept);
            self.note_change();
        }
        is_shorter
    }

    /// Marks the lists up to `committed` as committed. If any was newly committed, returns the
    /// previous committed list and its index.
    pub fn commit(&mut self, committed: LogIndex) -> Option<(LogIndex, MemberList)> {
        let count = self.lists.partition_point(|(index, _)| *index <= committed);
        if count <= 1 {
            return None;
        }
        let previous = self.lists.drain(..count - 1).next();
        self.note_change();
        previous
    }

    /// Replaces all lists with that of a snapshot.
    pub fn replace(&mut self, index: LogIndex, list: MemberList) {
        self.lists = vec![(index, list)];
        self.note_change();
    }

    /// Whether the removal of this node is committed.
    #[must_use]
    pub fn is_removed(&self) -> bool {
        self.committed().1.is_retired(self.own)
    }
}

/// Returns the member list in `batch`, if any. A list is always the only entry of its batch.
///
/// # Errors
/// The list cannot be decoded.
pub fn list_in(batch: &Batch) -> Result<Option<MemberList>, &'static str> {
    if batch.header().count != 1 {
        return Ok(None);
    }
    match batch.entries().next().map(|(_, command)| command.op) {
        Some(Op::Membership(bytes)) => {
            MemberList::decode(bytes).map(Some).map_err(|_| "it contains a malformed member list")
        }
        _ => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::{Change, Member, Role};

    use super::*;

    fn member(id: u16) -> Member {
        Member::parse(&format!("{id}=a:{id}/b:{id}"), Role::Learner).unwrap()
    }

    fn lists() -> [MemberList; 3] {
        let one = MemberList::new(vec![Member { role: Role::Voter, ..member(1) }]).unwrap();
        let two = one.changed(&Change::Add(member(2))).unwrap();
        let three = two.changed(&Change::Promote(NodeId(2))).unwrap();
        [one, two, three]
    }

    #[test]
    fn the_last_list_in_the_log_is_in_force() {
        let [one, two, three] = lists();
        let mut membership = Membership::new(NodeId(1), vec![(LogIndex(1), one.clone())]);
        assert!(membership.is_alone() && membership.is_settled());
        membership.append(LogIndex(5), two.clone());
        assert_eq!((membership.index(), membership.list()), (LogIndex(5), &two));
        assert_eq!(membership.committed(), (LogIndex(1), &one));
        assert!(!membership.is_alone() && !membership.is_settled());
        membership.append(LogIndex(9), three.clone());
        assert_eq!(membership.list(), &three);
        assert!(membership.truncate(LogIndex(8)));
        assert!(!membership.truncate(LogIndex(5)));
        assert_eq!(membership.list(), &two);
        assert_eq!(membership.commit(LogIndex(4)), None);
        assert_eq!(membership.commit(LogIndex(5)), Some((LogIndex(1), one)));
        assert_eq!(membership.committed(), (LogIndex(5), &two));
        assert!(!membership.truncate(LogIndex(5)));
        membership.replace(LogIndex(20), three.clone());
        assert_eq!((membership.index(), membership.list()), (LogIndex(20), &three));
    }

    #[test]
    fn a_node_is_not_alone_in_a_list_of_one_other_member() {
        let [one, ..] = lists();
        assert!(!Membership::new(NodeId(2), vec![(LogIndex(1), one)]).is_alone());
    }
}
