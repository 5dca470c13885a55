//! The MEMBERS reply: one node's view of the members, their addresses and the leader.
//!
//! ```text
//! id=2 leader=1 member=1=a:6381/a:7381 learner=4=d:6381/d:7381 index=9 cluster=0123456789abcdef
//! ```
//!
//! The line consists of `name=value` pairs separated by one space. `id` is the replying node, and
//! `leader` is omitted if unknown. Each voter has a `member` pair and each learner a `learner`
//! pair, in command-line syntax. `index` is the list's log index; a higher index means a newer
//! list. `cluster` is the cluster id in 16 hexadecimal digits, and `incarnations` distinguishes
//! clusters with the same id: see [`cluster_mark`](crate::cluster_mark). Readers ignore unknown
//! names, so new ones can be added.

use std::fmt;

use crate::error::DecodeError;
use crate::membership::{Member, MemberList, Role};
use crate::types::{ClusterId, LogIndex, NodeId};

/// A parsed MEMBERS reply. Displays in the same format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MembersLine {
    /// The node that answers.
    pub id: NodeId,
    /// The leader, if known.
    pub leader: Option<NodeId>,
    /// All members, including this node.
    pub members: MemberList,
    /// The log index of the member list; `None` from an old server.
    pub index: Option<LogIndex>,
    /// The cluster id; `None` from an old server.
    pub cluster: Option<ClusterId>,
}

impl MembersLine {
    /// Parses a line without its line ending.
    ///
    /// # Errors
    /// [`DecodeError::Invalid`] for a malformed or repeated pair, a missing `id`, or an invalid
    /// [`MemberList`].
    pub fn parse(line: &str) -> Result<MembersLine, DecodeError> {
        let (mut id, mut leader, mut members) = (None, None, Vec::new());
        let (mut index, mut cluster) = (None, None);
        for pair in line.split(' ') {
            let (name, value) = pair.split_once('=').ok_or(DecodeError::Invalid("pair"))?;
            let twice = match name {
                "id" => id.replace(node_id(value)?).is_some(),
                "leader" => leader.replace(node_id(value)?).is_some(),
                "index" => {
                    let number = value.parse().map_err(|_| DecodeError::Invalid("index"))?;
                    index.replace(LogIndex(number)).is_some()
                }
                "cluster" => {
                    let number = u64::from_str_radix(value, 16);
                    let number = number.map_err(|_| DecodeError::Invalid("cluster"))?;
                    cluster.replace(ClusterId(number)).is_some()
                }
                "member" => {
                    members.push(member(value, Role::Voter)?);
                    false
                }
                "learner" => {
                    members.push(member(value, Role::Learner)?);
                    false
                }
                _ => false,
            };
            if twice {
                return Err(DecodeError::Invalid("pair that comes twice"));
            }
        }
        let id = id.ok_or(DecodeError::Invalid("line without an id"))?;
        let members =
            MemberList::new(members).map_err(|_| DecodeError::Invalid("list of members"))?;
        Ok(MembersLine { id, leader, members, index, cluster })
    }
}

fn node_id(text: &str) -> Result<NodeId, DecodeError> {
    match text.parse() {
        Ok(id @ 1..) => Ok(NodeId(id)),
        _ => Err(DecodeError::Invalid("node id")),
    }
}

fn member(text: &str, role: Role) -> Result<Member, DecodeError> {
    Member::parse(text, role).map_err(|_| DecodeError::Invalid("member"))
}

impl fmt::Display for MembersLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "id={}", self.id)?;
        if let Some(leader) = self.leader {
            write!(f, " leader={leader}")?;
        }
        for member in self.members.members() {
            let name = match member.role {
                Role::Voter => "member",
                Role::Learner => "learner",
            };
            write!(f, " {name}={member}")?;
        }
        if let Some(index) = self.index {
            write!(f, " index={index}")?;
        }
        match self.cluster {
            Some(cluster) => write!(f, " cluster={:016x}", cluster.0),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_parses_from_its_display() {
        for line in [
            "id=1 leader=1 member=1=127.0.0.1:6379/",
            "id=1 member=1=[::1]:6379/",
            "id=2 leader=1 member=1=a:1/a:2 member=2=b:1/b:2 learner=4=d:1/d:2",
            "id=1 member=1=a:1/ index=7 cluster=00000000000000ff",
        ] {
            assert_eq!(MembersLine::parse(line).unwrap().to_string(), line);
        }
    }

    #[test]
    fn pairs_may_come_in_any_order_and_unknown_ones_are_ignored() {
        let line = "learner=4=d:1/d:2 zone=a= member=1=a:1/a:2 id=4 new=";
        let line = MembersLine::parse(line).unwrap();
        assert_eq!(line.to_string(), "id=4 member=1=a:1/a:2 learner=4=d:1/d:2");
    }

    #[test]
    fn invalid_lines_are_rejected() {
        for (line, what) in [
            ("", "pair"),
            ("id=1 member", "pair"),
            ("id=1  member=1=a:1/", "pair"),
            ("member=1=a:1/", "line without an id"),
            ("id=1 id=1 member=1=a:1/", "pair that comes twice"),
            ("id=1 leader=2 leader=2 member=1=a:1/", "pair that comes twice"),
            ("id=1 member=1=a:1/ index=x", "index"),
            ("id=1 member=1=a:1/ cluster=g", "cluster"),
            ("id=0 member=1=a:1/", "node id"),
            ("id=1 leader=none member=1=a:1/", "node id"),
            ("id=1 member=1=a/", "member"),
            ("id=1 member=1=a:1", "member"),
            ("id=1 leader=1", "list of members"),
            ("id=1 learner=1=a:1/a:2", "list of members"),
            ("id=1 member=1=a:1/a:2 learner=1=b:1/b:2", "list of members"),
        ] {
            assert_eq!(MembersLine::parse(line), Err(DecodeError::Invalid(what)), "{line}");
        }
    }
}
