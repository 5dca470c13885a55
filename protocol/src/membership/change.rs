//! Single-server membership changes. Changing one voter at a time makes every majority of the old
//! list overlap every majority of the new one, so two leaders cannot be elected while nodes
//! disagree on the list (Raft thesis, section 4.1).

use std::fmt;

use super::{Member, MemberList, MembershipError, Role};
use crate::types::NodeId;

/// A membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds a node, always as a learner: as a voter it would delay commits until it caught up.
    Add(Member),
    /// Removes a member. Its id is never reused.
    Remove(NodeId),
    /// A learner becomes a voter.
    Promote(NodeId),
    /// A voter becomes a learner.
    Demote(NodeId),
}

impl Change {
    /// Parses the [`Display`](fmt::Display) format. The verb is case-insensitive.
    ///
    /// # Errors
    /// An unknown verb, or an invalid member or id.
    pub fn parse(words: &str) -> Result<Change, MembershipError> {
        let (verb, whom) = words.split_once(' ').ok_or(MembershipError::Change)?;
        let id = || match whom.parse() {
            Ok(id @ 1..) => Ok(NodeId(id)),
            _ => Err(MembershipError::Id),
        };
        let is = |name: &str| verb.eq_ignore_ascii_case(name);
        if is("add") {
            Member::parse(whom, Role::Learner).map(Change::Add)
        } else if is("remove") {
            id().map(Change::Remove)
        } else if is("promote") {
            id().map(Change::Promote)
        } else if is("demote") {
            id().map(Change::Demote)
        } else {
            Err(MembershipError::Change)
        }
    }

    /// Returns the affected member's id.
    #[must_use]
    pub fn id(&self) -> NodeId {
        match self {
            Change::Add(member) => member.id,
            Change::Remove(id) | Change::Promote(id) | Change::Demote(id) => *id,
        }
    }
}

/// The words that people type: `add 4=...`, `remove 4`.
impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Change::Add(member) => write!(f, "add {member}"),
            Change::Remove(id) => write!(f, "remove {id}"),
            Change::Promote(id) => write!(f, "promote {id}"),
            Change::Demote(id) => write!(f, "demote {id}"),
        }
    }
}

/// Why a membership change is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// The id to be added is a member's.
    #[error("member {0} exists already")]
    Exists(NodeId),
    /// The id to be added was once a member's.
    #[error("node {0} was a member before, and an id is never used again: choose a new one")]
    Retired(NodeId),
    /// An address of the node to be added is this member's.
    #[error("{address} is an address of member {by}")]
    Taken {
        /// The address.
        address: String,
        /// The member that uses it.
        by: NodeId,
    },
    /// The sole member has no peer address.
    #[error(
        "member {0} is a single node without a peer address, so no node can join it; restart it \
         with --listen and --peer-listen, then try again"
    )]
    Unreachable(NodeId),
    /// No member has this id.
    #[error("there is no member {0}")]
    Unknown(NodeId),
    /// The member to be promoted is a voter.
    #[error("member {0} is a voter already")]
    IsVoter(NodeId),
    /// The member to be demoted is a learner.
    #[error("member {0} is a learner already")]
    IsLearner(NodeId),
    /// The change would leave no voter.
    #[error("member {0} is the only voter: promote another one first")]
    LastVoter(NodeId),
    /// The list would break another rule.
    #[error("{0}")]
    List(MembershipError),
}

impl MemberList {
    /// Returns the list after `change`.
    ///
    /// # Errors
    /// The change is invalid for this list.
    pub fn changed(&self, change: &Change) -> Result<MemberList, ChangeError> {
        let mut retired = self.retired.clone();
        let mut members = self.members.clone();
        match change {
            Change::Add(member) => {
                self.check_new(member)?;
                members.push(Member { role: Role::Learner, ..member.clone() });
            }
            Change::Remove(id) => {
                self.check_loses(*id)?;
                members.retain(|member| member.id != *id);
                retired.insert(*id);
            }
            Change::Promote(id) => {
                if self.known(*id)?.role == Role::Voter {
                    return Err(ChangeError::IsVoter(*id));
                }
                set_role(&mut members, *id, Role::Voter);
            }
            Change::Demote(id) => {
                self.check_loses(*id)?;
                if self.known(*id)?.role == Role::Learner {
                    return Err(ChangeError::IsLearner(*id));
                }
                set_role(&mut members, *id, Role::Learner);
            }
        }
        let list = MemberList::new(members).map_err(ChangeError::List)?;
        Ok(MemberList { retired, ..list })
    }

    /// Returns the list with new addresses for one member.
    ///
    /// # Panics
    /// If an address is invalid, or the peer address belongs to another member.
    #[must_use]
    pub fn moved(&self, id: NodeId, client: &str, peer: &str) -> MemberList {
        let mut members = self.members.clone();
        for member in members.iter_mut().filter(|member| member.id == id) {
            member.client = client.to_owned();
            member.peer = peer.to_owned();
        }
        let list = MemberList::new(members).expect("the added addresses are unique");
        MemberList { retired: self.retired.clone(), ..list }
    }

    /// Returns the list with new client and peer addresses for some members. All change at once,
    /// since members may have swapped addresses. Returns `None` if an address is invalid or
    /// duplicated.
    #[must_use]
    pub fn with_places(&self, places: &[(NodeId, &str, &str)]) -> Option<MemberList> {
        let mut members = self.members.clone();
        for (id, client, peer) in places {
            let member = members.iter_mut().find(|member| member.id == *id)?;
            member.client = (*client).to_owned();
            member.peer = (*peer).to_owned();
        }
        let is_taken = |(at, member): (usize, &Member)| {
            let client = &member.client;
            members[..at].iter().any(|other| other.client == *client)
                || members.iter().any(|other| other.peer == *client)
        };
        if members.iter().enumerate().any(is_taken) {
            return None;
        }
        let list = MemberList::new(members).ok()?;
        Some(MemberList { retired: self.retired.clone(), ..list })
    }

    fn known(&self, id: NodeId) -> Result<&Member, ChangeError> {
        self.get(id).ok_or(ChangeError::Unknown(id))
    }

    fn check_new(&self, new: &Member) -> Result<(), ChangeError> {
        if self.get(new.id).is_some() {
            return Err(ChangeError::Exists(new.id));
        }
        if self.is_retired(new.id) {
            return Err(ChangeError::Retired(new.id));
        }
        if let Some(alone) = self.members.iter().find(|member| member.peer.is_empty()) {
            return Err(ChangeError::Unreachable(alone.id));
        }
        for member in &self.members {
            let taken = [&new.client, &new.peer].into_iter();
            let mut taken = taken.filter(|new| [&member.client, &member.peer].contains(new));
            if let Some(address) = taken.next() {
                return Err(ChangeError::Taken { address: address.clone(), by: member.id });
            }
        }
        Ok(())
    }

    /// Checks that a voter remains without this member.
    fn check_loses(&self, id: NodeId) -> Result<(), ChangeError> {
        self.known(id)?;
        match self.voters().all(|voter| voter.id == id) {
            true => Err(ChangeError::LastVoter(id)),
            false => Ok(()),
        }
    }
}

fn set_role(members: &mut [Member], id: NodeId, role: Role) {
    for member in members.iter_mut().filter(|member| member.id == id) {
        member.role = role;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::VOTERS_MAX;

    fn member(text: &str) -> Member {
        Member::parse(text, Role::Voter).unwrap()
    }

    fn three() -> MemberList {
        let texts = ["1=a:1/a:2", "2=b:1/b:2", "3=c:1/c:2"];
        MemberList::new(texts.map(member).into()).unwrap()
    }

    #[test]
    fn a_node_joins_as_a_learner_and_its_removal_is_permanent() {
        let add = Change::Add(member("4=d:1/d:2"));
        let four = three().changed(&add).unwrap();
        assert_eq!(four.get(NodeId(4)).unwrap().role, Role::Learner);
        let promoted = four.changed(&Change::Promote(NodeId(4))).unwrap();
        assert_eq!(promoted.voters().count(), 4);
        let demoted = promoted.changed(&Change::Demote(NodeId(1))).unwrap();
        assert_eq!(demoted.get(NodeId(1)).unwrap().role, Role::Learner);
        let without = promoted.changed(&Change::Remove(NodeId(4))).unwrap();
        assert_eq!(without.members(), three().members());
        assert_eq!(without.changed(&add), Err(ChangeError::Retired(NodeId(4))));
        let mut bytes = Vec::new();
        without.encode(&mut bytes);
        assert_eq!(MemberList::decode(&bytes), Ok(without.clone()));
        assert_ne!(without.fingerprint(), three().fingerprint());
        for length in 0..bytes.len() {
            assert!(MemberList::decode(&bytes[..length]).is_err(), "length {length}");
        }
    }

    #[test]
    fn members_may_change_addresses_but_not_share_one() {
        let [one, two] = [NodeId(1), NodeId(2)];
        let swapped = three().with_places(&[(one, "b:1", "b:2"), (two, "a:1", "a:2")]).unwrap();
        assert_eq!(swapped.get(one).unwrap().to_string(), "1=b:1/b:2");
        assert_eq!(swapped.get(two).unwrap().to_string(), "2=a:1/a:2");
        for (client, peer) in [("d:1", "b:2"), ("b:1", "d:2"), ("b:2", "d:2"), ("d:1", "d")] {
            assert_eq!(three().with_places(&[(one, client, peer)]), None, "{client} {peer}");
        }
        let without = three().changed(&Change::Remove(NodeId(3))).unwrap();
        assert!(without.with_places(&[(one, "d:1", "d:2")]).unwrap().is_retired(NodeId(3)));
    }

    #[test]
    fn a_change_parses_from_its_display() {
        for words in ["add 4=d:1/d:2", "remove 4", "promote 65535", "demote 1"] {
            let change = Change::parse(words).unwrap();
            assert_eq!(change.to_string(), words);
            assert_eq!(Change::parse(&words.replace("mote", "MOTE")), Ok(change));
        }
        for words in ["", "add", "remove ", "remove 0", "remove  4", "add 4=d:1", "leave 4"] {
            assert!(Change::parse(words).is_err(), "{words}");
        }
    }

    #[test]
    fn invalid_changes_are_rejected() {
        let three = three();
        let unknown = Err(ChangeError::Unknown(NodeId(9)));
        for change in [Change::Remove(NodeId(9)), Change::Promote(NodeId(9))] {
            assert_eq!(three.changed(&change), unknown, "{change}");
        }
        let error = |change| three.changed(&change).unwrap_err().to_string();
        assert_eq!(error(Change::Promote(NodeId(1))), "member 1 is a voter already");
        assert_eq!(error(Change::Add(member("3=d:1/d:2"))), "member 3 exists already");
        assert_eq!(error(Change::Add(member("4=b:1/d:2"))), "b:1 is an address of member 2");
        assert_eq!(error(Change::Add(member("4=d:1/c:2"))), "c:2 is an address of member 3");
        assert!(error(Change::Add(member("4=d:1/"))).contains("needs a peer address"));
        let lone = MemberList::lone(NodeId(1), "a:1").unwrap();
        assert_eq!(
            lone.changed(&Change::Remove(NodeId(1))),
            Err(ChangeError::LastVoter(NodeId(1)))
        );
        assert_eq!(
            lone.changed(&Change::Add(member("2=b:1/b:2"))),
            Err(ChangeError::Unreachable(NodeId(1)))
        );
    }

    #[test]
    fn the_number_of_voters_is_limited() {
        let voters = |count: u8| {
            let members = (1..=count).map(|id| member(&format!("{id}=a:{id}/b:{id}")));
            MemberList::new(members.collect()).unwrap()
        };
        let full = voters(VOTERS_MAX);
        let with_learner = full.changed(&Change::Add(member("99=c:1/c:2"))).unwrap();
        let promoted = with_learner.changed(&Change::Promote(NodeId(99)));
        let count = usize::from(VOTERS_MAX) + 1;
        assert_eq!(promoted, Err(ChangeError::List(MembershipError::Voters(count))));
    }
}
