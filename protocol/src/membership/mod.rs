//! The members of a cluster: the payload of the MEMBERSHIP command, and a member's command-line
//! syntax.
//!
//! ```text
//! payload   u8 format, u16 count, then per member in ascending order of id       (little-endian)
//!
//!  0      2       3            4          5
//! +------+-------+------------+----------+--------+------+
//! |  id  | role  | client_len | peer_len | client | peer |
//! | u16  | u8    |    u8      |    u8    |        |      |
//! +------+-------+------------+----------+--------+------+
//! role: 1 voter, 2 learner
//!
//! format 1: nothing follows. Format 2: the retired ids follow the members
//!           u16 floor (retires all non-members up to this id), u16 count, count times u16 id
//! ```
//!
//! The encoding is canonical, so nodes that agree on the members agree on the bytes. Format 1 is
//! used until a member is removed.

mod change;

use std::fmt;

use sha2::{Digest, Sha256};

use crate::error::DecodeError;
use crate::limits::{ADDRESS_BYTES_MAX, MEMBERS_MAX, RETIRED_IDS_MAX, VOTERS_MAX};
use crate::types::{ClusterId, NodeId};

pub use change::{Change, ChangeError};

const FORMAT: u8 = 1;
const FORMAT_WITH_RETIRED: u8 = 2;
const LIST_HEADER_BYTES: usize = 3;
const MEMBER_HEADER_BYTES: usize = 5;
const ROLE_VOTER: u8 = 1;
const ROLE_LEARNER: u8 = 2;

/// A member's role in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    /// Votes in elections, and its durable copies count for commit.
    Voter,
    /// Holds a replica and answers reads; it never votes and is never counted.
    Learner,
}

/// One member of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The node id.
    pub id: NodeId,
    /// Voter or learner.
    pub role: Role,
    /// `host:port` for clients.
    pub client: String,
    /// `host:port` for peers; empty for a node that is alone.
    pub peer: String,
}

impl Member {
    /// Parses the `ID=CLIENT/PEER` of `--member` and `--learner`, such as
    /// `1=127.0.0.1:6381/127.0.0.1:7381`. The peer address may be empty.
    ///
    /// # Errors
    /// Invalid syntax, an id outside 1 to 65535, or an address that is not `host:port`.
    pub fn parse(text: &str, role: Role) -> Result<Member, MembershipError> {
        let (id, addresses) = text.split_once('=').ok_or(MembershipError::Shape)?;
        let (client, peer) = addresses.split_once('/').ok_or(MembershipError::Shape)?;
        let id = id.parse().map(NodeId).map_err(|_| MembershipError::Id)?;
        let member = Member { id, role, client: client.to_owned(), peer: peer.to_owned() };
        member.check()?;
        Ok(member)
    }

    fn check(&self) -> Result<(), MembershipError> {
        if self.id == NodeId(0) {
            return Err(MembershipError::Id);
        }
        if !is_address(&self.client) || !(self.peer.is_empty() || is_address(&self.peer)) {
            return Err(MembershipError::Address(self.id));
        }
        Ok(())
    }
}

/// Prints what [`Member::parse`] reads.
impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}/{}", self.id, self.client, self.peer)
    }
}

/// Checks for `host:port` in printable ASCII, without spaces or the slash that separates two
/// addresses. Does not resolve the host.
pub(crate) fn is_address(text: &str) -> bool {
    let (host, port) = text.rsplit_once(':').unwrap_or_default();
    text.len() <= ADDRESS_BYTES_MAX
        && text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'/')
        && !host.is_empty()
        && port.bytes().all(|byte| byte.is_ascii_digit())
        && port.parse::<u16>().is_ok()
}

/// Why a member or member list is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    /// Not of the form `ID=CLIENT/PEER`.
    #[error("expected ID=CLIENT/PEER, such as 1=127.0.0.1:6381/127.0.0.1:7381")]
    Shape,
    /// Not of the form `add ID=CLIENT/PEER`, `remove ID`, `promote ID` or `demote ID`.
    #[error("expected add ID=CLIENT/PEER, remove ID, promote ID or demote ID")]
    Change,
    /// An id that is not a number from 1 to 65535.
    #[error("the id of a member is a number from 1 to 65535")]
    Id,
    /// A client or peer address of this member that is not `host:port`.
    #[error(
        "the addresses of member {0} must be host:port, in at most {ADDRESS_BYTES_MAX} printable \
         ASCII characters"
    )]
    Address(NodeId),
    /// This id appears twice.
    #[error("member {0} is named twice")]
    DuplicateId(NodeId),
    /// Another member has the same peer address as this one.
    #[error("member {0} has the peer address of another member")]
    DuplicatePeer(NodeId),
    /// This member has no peer address, and it is not alone.
    #[error("member {0} needs a peer address, because the cluster has several members")]
    NoPeer(NodeId),
    /// No voter, or more than [`VOTERS_MAX`].
    #[error("a cluster has 1 to {VOTERS_MAX} voters, not {0}")]
    Voters(usize),
    /// More than [`MEMBERS_MAX`] members.
    #[error("a cluster has at most {MEMBERS_MAX} members, not {0}")]
    Members(usize),
}

/// The members of a cluster, in ascending order of their ids: at least one voter, every id and
/// every peer address once, and peer addresses wherever there is more than one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberList {
    members: Vec<Member>,
    retired: Retired,
}

impl MemberList {
    /// Creates a cluster of one voter, which serves clients at `client`.
    ///
    /// # Errors
    /// The id or address is invalid.
    pub fn lone(id: NodeId, client: &str) -> Result<MemberList, MembershipError> {
        let (client, peer) = (client.to_owned(), String::new());
        MemberList::new(vec![Member { id, role: Role::Voter, client, peer }])
    }

    /// Creates a list from members in any order.
    ///
    /// # Errors
    /// The members violate an invariant of the type.
    pub fn new(mut members: Vec<Member>) -> Result<MemberList, MembershipError> {
        if members.len() > MEMBERS_MAX {
            return Err(MembershipError::Members(members.len()));
        }
        members.sort_by_key(|member| member.id.0);
        for member in &members {
            member.check()?;
        }
        if let Some(twice) = members.windows(2).find(|pair| pair[0].id == pair[1].id) {
            return Err(MembershipError::DuplicateId(twice[0].id));
        }
        let voters = members.iter().filter(|member| member.role == Role::Voter).count();
        if !(1..=usize::from(VOTERS_MAX)).contains(&voters) {
            return Err(MembershipError::Voters(voters));
        }
        if members.len() > 1 {
            check_peers(&members)?;
        }
        Ok(MemberList { members, retired: Retired::default() })
    }

    /// Reads a list that fills `bytes` exactly.
    ///
    /// # Errors
    /// Anything that [`encode`](MemberList::encode) could not have written.
    pub fn decode(bytes: &[u8]) -> Result<MemberList, DecodeError> {
        let (&[format, low, high], mut rest) =
            bytes.split_first_chunk::<LIST_HEADER_BYTES>().ok_or(DecodeError::Truncated)?;
        if format != FORMAT && format != FORMAT_WITH_RETIRED {
            return Err(DecodeError::Invalid("member list format"));
        }
        let count = usize::from(u16::from_le_bytes([low, high]));
        if count > MEMBERS_MAX {
            return Err(DecodeError::TooLarge { what: "member list", limit: MEMBERS_MAX });
        }
        let mut members: Vec<Member> = Vec::with_capacity(count);
        for _ in 0..count {
            let member;
            (member, rest) = decode_member(rest)?;
            if members.last().is_some_and(|last| last.id >= member.id) {
                return Err(DecodeError::Invalid("member order"));
            }
            members.push(member);
        }
        let retired = match (format, rest) {
            (FORMAT_WITH_RETIRED, rest) => Retired::decode(rest)?,
            (_, []) => Retired::default(),
            _ => return Err(DecodeError::TrailingBytes),
        };
        let list = MemberList::new(members).map_err(|_| DecodeError::Invalid("member list"))?;
        Ok(MemberList { retired, ..list })
    }

    /// Appends the list in the layout above.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let count = u16::try_from(self.members.len()).expect("bounded by MEMBERS_MAX");
        out.push(if self.retired.is_empty() { FORMAT } else { FORMAT_WITH_RETIRED });
        out.extend_from_slice(&count.to_le_bytes());
        for member in &self.members {
            let role = match member.role {
                Role::Voter => ROLE_VOTER,
                Role::Learner => ROLE_LEARNER,
            };
            out.extend_from_slice(&member.id.0.to_le_bytes());
            out.push(role);
            for address in [&member.client, &member.peer] {
                out.push(u8::try_from(address.len()).expect("bounded by ADDRESS_BYTES_MAX"));
            }
            out.extend_from_slice(member.client.as_bytes());
            out.extend_from_slice(member.peer.as_bytes());
        }
        if !self.retired.is_empty() {
            self.retired.encode(out);
        }
    }

    /// Returns a digest of the list, which peers compare in the handshake.
    #[must_use]
    pub fn fingerprint(&self) -> u64 {
        self.digest(b"kvorum member list\n")
    }

    /// Returns the id of a cluster bootstrapped from this list. Identically configured nodes derive
    /// the same id without communicating.
    #[must_use]
    pub fn cluster_id(&self) -> ClusterId {
        ClusterId(self.digest(b"kvorum cluster\n"))
    }

    /// The first 8 bytes of SHA-256, little-endian.
    fn digest(&self, label: &[u8]) -> u64 {
        let mut encoded = label.to_vec();
        self.encode(&mut encoded);
        let digest = Sha256::digest(&encoded);
        let head = digest.first_chunk().expect("SHA-256 has 32 bytes");
        u64::from_le_bytes(*head)
    }

    /// All members, in ascending order of their ids.
    #[must_use]
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// The member with this id.
    #[must_use]
    pub fn get(&self, id: NodeId) -> Option<&Member> {
        self.members
            .binary_search_by_key(&id.0, |member| member.id.0)
            .ok()
            .map(|i| &self.members[i])
    }

    /// Returns whether this id belongs to a removed member, or is treated as such.
    #[must_use]
    pub fn is_retired(&self, id: NodeId) -> bool {
        self.retired.contains(id) && self.get(id).is_none()
    }

    /// Returns the list in which `survivor` is a voter and the `lost` ids are retired, or `None` if
    /// `survivor` would not be a member. This is not a safe membership change.
    #[must_use]
    pub fn rebuilt(&self, survivor: NodeId, lost: &[NodeId]) -> Option<MemberList> {
        let MemberList { mut members, mut retired } = self.clone();
        members.retain(|member| !lost.contains(&member.id));
        members.iter_mut().find(|member| member.id == survivor)?.role = Role::Voter;
        lost.iter().for_each(|id| retired.insert(*id));
        Some(MemberList { retired, ..MemberList::new(members).ok()? })
    }

    /// The members that vote, in ascending order of their ids.
    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.role == Role::Voter)
    }

    /// The members that only follow, in ascending order of their ids.
    pub fn learners(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.role == Role::Learner)
    }
}

fn check_peers(members: &[Member]) -> Result<(), MembershipError> {
    let mut by_peer: Vec<&Member> = members.iter().collect();
    by_peer.sort_by_key(|member| &member.peer);
    if let Some(alone) = by_peer.iter().find(|member| member.peer.is_empty()) {
        return Err(MembershipError::NoPeer(alone.id));
    }
    match by_peer.windows(2).find(|pair| pair[0].peer == pair[1].peer) {
        Some(twice) => Err(MembershipError::DuplicatePeer(twice[1].id)),
        None => Ok(()),
    }
}

fn decode_member(bytes: &[u8]) -> Result<(Member, &[u8]), DecodeError> {
    let (&[low, high, role, client_len, peer_len], rest) =
        bytes.split_first_chunk::<MEMBER_HEADER_BYTES>().ok_or(DecodeError::Truncated)?;
    let role = match role {
        ROLE_VOTER => Role::Voter,
        ROLE_LEARNER => Role::Learner,
        _ => return Err(DecodeError::Invalid("member role")),
    };
    let (client, rest) = take_address(rest, client_len)?;
    let (peer, rest) = take_address(rest, peer_len)?;
    let id = NodeId(u16::from_le_bytes([low, high]));
    Ok((Member { id, role, client, peer }, rest))
}

fn take_address(bytes: &[u8], length: u8) -> Result<(String, &[u8]), DecodeError> {
    let (address, rest) =
        bytes.split_at_checked(usize::from(length)).ok_or(DecodeError::Truncated)?;
    let address =
        std::str::from_utf8(address).map_err(|_| DecodeError::Invalid("member address"))?;
    Ok((address.to_owned(), rest))
}

/// Ids of former members.
///
/// A removed voter that rejoined with an empty directory under its old id could vote twice in one
/// term. The set is bounded: only the highest ids are stored individually, and all lower ids count
/// as used. Operators who assign increasing ids are unaffected.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Retired {
    /// All ids up to this one are retired, except those of current members.
    floor: u16,
    /// Further retired ids, ascending and above the floor.
    ids: Vec<u16>,
}

impl Retired {
    /// Returns whether no member has been removed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Retired::default()
    }

    /// Whether a node that is no member must not get this id.
    #[must_use]
    pub fn contains(&self, id: NodeId) -> bool {
        id.0 <= self.floor || self.ids.binary_search(&id.0).is_ok()
    }

    /// Retires an id.
    fn insert(&mut self, id: NodeId) {
        if id.0 <= self.floor {
            return;
        }
        if let Err(position) = self.ids.binary_search(&id.0) {
            self.ids.insert(position, id.0);
        }
        if self.ids.len() > RETIRED_IDS_MAX {
            self.floor = self.ids.remove(0);
        }
    }

    /// Appends the floor, a count and the ids.
    fn encode(&self, out: &mut Vec<u8>) {
        let count = u16::try_from(self.ids.len()).expect("bounded by RETIRED_IDS_MAX");
        for number in [self.floor, count].iter().chain(&self.ids) {
            out.extend_from_slice(&number.to_le_bytes());
        }
    }

    /// Decodes a non-empty set that fills `bytes` exactly.
    fn decode(bytes: &[u8]) -> Result<Retired, DecodeError> {
        let (head, rest) = bytes.split_first_chunk::<4>().ok_or(DecodeError::Truncated)?;
        let floor = u16::from_le_bytes([head[0], head[1]]);
        let count = usize::from(u16::from_le_bytes([head[2], head[3]]));
        if count > RETIRED_IDS_MAX {
            return Err(DecodeError::TooLarge { what: "retired ids", limit: RETIRED_IDS_MAX });
        }
        if rest.len() != 2 * count {
            let is_short = rest.len() < 2 * count;
            return Err(if is_short { DecodeError::Truncated } else { DecodeError::TrailingBytes });
        }
        let ids: Vec<u16> = rest.as_chunks().0.iter().map(|id| u16::from_le_bytes(*id)).collect();
        let is_ascending = ids.windows(2).all(|pair| pair[0] < pair[1]);
        let is_above = ids.first().is_none_or(|first| *first > floor);
        let retired = Retired { floor, ids };
        if !is_ascending || !is_above || retired.is_empty() {
            return Err(DecodeError::Invalid("retired ids"));
        }
        Ok(retired)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voter(text: &str) -> Member {
        Member::parse(text, Role::Voter).unwrap()
    }

    fn three() -> MemberList {
        let learner = Member::parse("9=[::1]:6389/node-9.lan:7389", Role::Learner).unwrap();
        MemberList::new(vec![learner, voter("2=b:2/b:3"), voter("1=a:2/a:3")]).unwrap()
    }

    #[test]
    fn a_list_is_sorted_and_round_trips() {
        let list = three();
        assert_eq!(list.members().iter().map(|m| m.id.0).collect::<Vec<_>>(), [1, 2, 9]);
        assert_eq!(list.voters().count(), 2);
        assert_eq!(list.learners().next().unwrap().to_string(), "9=[::1]:6389/node-9.lan:7389");
        assert_eq!(list.get(NodeId(2)).unwrap().client, "b:2");
        assert_eq!(list.get(NodeId(3)), None);
        let mut bytes = Vec::new();
        list.encode(&mut bytes);
        assert_eq!(MemberList::decode(&bytes), Ok(list));
        for length in 0..bytes.len() {
            assert!(MemberList::decode(&bytes[..length]).is_err(), "length {length}");
        }
        bytes.push(0);
        assert_eq!(MemberList::decode(&bytes), Err(DecodeError::TrailingBytes));
    }

    #[test]
    fn a_member_parses_from_its_display() {
        for text in ["1=127.0.0.1:6381/127.0.0.1:7381", "65535=host:0/", "7=[::1]:1/[::2]:65535"] {
            assert_eq!(voter(text).to_string(), text);
        }
    }

    #[test]
    fn invalid_members_are_rejected() {
        for (text, error) in [
            ("", MembershipError::Shape),
            ("1", MembershipError::Shape),
            ("1=a:1", MembershipError::Shape),
            ("0=a:1/b:1", MembershipError::Id),
            ("65536=a:1/b:1", MembershipError::Id),
            ("x=a:1/b:1", MembershipError::Id),
            ("1=/b:1", MembershipError::Address(NodeId(1))),
            ("1=a/b:1", MembershipError::Address(NodeId(1))),
            ("1=a:1/b:65536", MembershipError::Address(NodeId(1))),
            ("1=a:+1/b:1", MembershipError::Address(NodeId(1))),
            ("1=a b:1/b:1", MembershipError::Address(NodeId(1))),
            ("1=a:1/b:1/c:1", MembershipError::Address(NodeId(1))),
            ("1=\u{e4}:1/b:1", MembershipError::Address(NodeId(1))),
        ] {
            assert_eq!(Member::parse(text, Role::Voter), Err(error), "{text}");
        }
        let long = format!("1={}:1/", "a".repeat(ADDRESS_BYTES_MAX - 1));
        assert_eq!(Member::parse(&long, Role::Voter), Err(MembershipError::Address(NodeId(1))));
    }

    #[test]
    fn invalid_lists_are_rejected() {
        let list = |texts: &[&str]| MemberList::new(texts.iter().map(|t| voter(t)).collect());
        assert_eq!(list(&[]), Err(MembershipError::Voters(0)));
        assert!(list(&["1=a:1/"]).is_ok());
        let twice = list(&["1=a:1/a:2", "1=b:1/b:2"]);
        assert_eq!(twice, Err(MembershipError::DuplicateId(NodeId(1))));
        assert_eq!(list(&["1=a:1/a:2", "2=b:1/"]), Err(MembershipError::NoPeer(NodeId(2))));
        let peer = list(&["1=a:1/a:2", "2=b:1/a:2"]);
        assert_eq!(peer, Err(MembershipError::DuplicatePeer(NodeId(2))));
        let learner = Member::parse("1=a:1/a:2", Role::Learner).unwrap();
        assert_eq!(MemberList::new(vec![learner]), Err(MembershipError::Voters(0)));
        let many: Vec<_> = (1..=64).map(|i| voter(&format!("{i}=a:{i}/b:{i}"))).collect();
        assert!(MemberList::new(many[..63].to_vec()).is_ok());
        assert_eq!(MemberList::new(many), Err(MembershipError::Voters(64)));
    }

    fn decoded(retired: &Retired) -> Result<Retired, DecodeError> {
        let mut bytes = Vec::new();
        retired.encode(&mut bytes);
        Retired::decode(&bytes)
    }

    #[test]
    fn an_id_is_never_forgotten_and_the_memory_is_bounded() {
        let mut retired = Retired::default();
        for id in (1..=2000).rev().step_by(3).chain([1999, 5]) {
            retired.insert(NodeId(id));
            assert_eq!(decoded(&retired), Ok(retired.clone()));
        }
        assert_eq!(retired.ids.len(), RETIRED_IDS_MAX);
        assert!((1..=2000).rev().step_by(3).all(|id| retired.contains(NodeId(id))));
        assert!(retired.contains(NodeId(4)), "low ids that were never used count as used");
        assert!(!retired.contains(NodeId(1998)));
        assert!(!retired.contains(NodeId(2001)));
    }

    #[test]
    fn invalid_id_sets_are_rejected() {
        let words = |words: &[u16]| -> Vec<u8> {
            words.iter().flat_map(|word| word.to_le_bytes()).collect()
        };
        let invalid = Err(DecodeError::Invalid("retired ids"));
        assert_eq!(Retired::decode(&words(&[0, 0])), invalid, "no member was removed");
        assert_eq!(Retired::decode(&words(&[0, 2, 5, 5])), invalid);
        assert_eq!(Retired::decode(&words(&[5, 1, 5])), invalid);
        assert_eq!(Retired::decode(&words(&[0, 0, 7])), Err(DecodeError::TrailingBytes));
        assert_eq!(Retired::decode(&words(&[0, 2, 7])), Err(DecodeError::Truncated));
        assert!(Retired::decode(&words(&[0, 60_000])).is_err());
    }
}
