//! Detects voters that have lost data. Records each voter's data directory (incarnation), and the
//! highest term and durable index that it has reported. A voter that returns with another
//! directory, or with less, may have lost votes and entries that the cluster relies on, so it is
//! rejected. `protocol/src/peer/PEER.md`, "Amnesia", explains why this never rejects a healthy
//! voter.
//!
//! [`known_file`](super::known_file) persists the table, except for the durable indexes, which
//! change with every sync.

use std::collections::BTreeMap;

use kvorum_protocol::peer::{Introduction, Rejection};
use kvorum_protocol::{LogIndex, MemberList, NodeId, Role, Term};

const FIRST_LINE: &str = "kvorum peers 2";

/// The id of a node, and the incarnation of its data directory.
pub type DirectoryId = (NodeId, u64);

/// The table of known voters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Known {
    voters: BTreeMap<NodeId, Voter>,
    /// Learners as last seen, in memory only. They are not checked until they become voters.
    learners: BTreeMap<NodeId, Voter>,
    /// Incarnations of former voters, by which older clients recognize the cluster. In memory only.
    former: BTreeMap<NodeId, u64>,
}

/// The record of one voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Voter {
    /// The incarnation of its data directory.
    incarnation: u64,
    /// The highest durable term that it has reported.
    term: Term,
    /// The highest reported durable index, and the term of that report. In that term its log must
    /// not be shorter. In memory only.
    durable: (Term, LogIndex),
    /// The boot id last admitted by this process. A running process loses nothing, but its reports
    /// on two connections may arrive out of order.
    boot: Option<u64>,
    /// The boot id of a process whose log has contradicted this node's.
    forked: Option<u64>,
}

impl Voter {
    /// Creates a record with only the incarnation.
    fn new(incarnation: u64) -> Voter {
        Voter {
            incarnation,
            term: Term(0),
            durable: (Term(0), LogIndex(0)),
            boot: None,
            forked: None,
        }
    }
}

impl Known {
    /// Checks whether node `own` may admit the authenticated peer `theirs`.
    ///
    /// # Errors
    /// The peer may have lost votes or acknowledged entries.
    pub fn authorize(
        &self,
        own: NodeId,
        theirs: &Introduction,
        members: &MemberList,
    ) -> Result<(), Rejection> {
        let Some(voter) = self.voters.get(&theirs.from) else { return Ok(()) };
        let is_same = voter.incarnation == theirs.incarnation;
        let remembers_all =
            theirs.term >= voter.term && (theirs.term, theirs.durable) >= voter.durable;
        let is_fresh =
            (voter.boot == Some(theirs.boot) || remembers_all) && voter.forked != Some(theirs.boot);
        // Learners are exempt.
        if is_same && is_fresh || !is_voter(members, theirs.from) {
            return Ok(());
        }
        Err(Rejection::amnesia(own, theirs.from))
    }

    /// Records what the peer `theirs`, admitted by node `own`, reports about itself and the others.
    /// Returns whether the table must be persisted.
    pub fn learn(&mut self, own: NodeId, theirs: &Introduction, members: &MemberList) -> bool {
        let before = self.text();
        for (id, incarnation) in &theirs.known {
            if *id != own && is_voter(members, *id) {
                self.voters.entry(*id).or_insert(Voter::new(*incarnation));
            }
        }
        let met = Voter::new(theirs.incarnation);
        let voter = match is_voter(members, theirs.from) {
            true => self.voters.entry(theirs.from).or_insert(met),
            false => {
                self.learners.insert(theirs.from, met);
                self.learners.get_mut(&theirs.from).expect("inserted above")
            }
        };
        voter.term = voter.term.max(theirs.term);
        voter.boot = Some(theirs.boot);
        self.text() != before
    }

    /// Records a promotion to voter, which fixes the member's incarnation. Its learner record is
    /// kept only if it is connected (`is_connected`), since it may be outdated otherwise. Returns
    /// whether the table must be persisted.
    pub fn promote(&mut self, member: NodeId, is_connected: bool) -> bool {
        let before = self.text();
        self.voters.remove(&member);
        if let Some(learner) = self.learners.remove(&member).filter(|_| is_connected) {
            self.voters.insert(member, learner);
        }
        self.text() != before
    }

    /// Rejects the running process of a voter from now on. Its reports no longer count against the
    /// voter's real data, which has reached `term`.
    pub fn reject_process(&mut self, member: NodeId, term: Term) {
        if let Some(voter) = self.voters.get_mut(&member).filter(|it| it.boot.is_some()) {
            let term = term.min(voter.term);
            *voter = Voter { term, forked: voter.boot, ..Voter::new(voter.incarnation) };
        }
    }

    /// Removes a member. Returns whether the table must be persisted.
    pub fn forget(&mut self, member: NodeId) -> bool {
        self.learners.remove(&member);
        let Some(voter) = self.voters.remove(&member) else { return false };
        self.former.insert(member, voter.incarnation);
        true
    }

    /// Records that `term` is durable at `member`. Returns whether the table must be persisted.
    pub fn learn_term(&mut self, member: NodeId, term: Term) -> bool {
        match self.voters.get_mut(&member) {
            Some(voter) if voter.term < term => {
                voter.term = term;
                true
            }
            _ => false,
        }
    }

    /// Records that the log of `member` is durable up to `durable` in `term`.
    pub fn learn_durable(&mut self, member: NodeId, term: Term, durable: LogIndex) {
        let voter = self.voters.get_mut(&member);
        if let Some(voter) = voter.or_else(|| self.learners.get_mut(&member)) {
            voter.durable = voter.durable.max((term, durable));
        }
    }

    /// Whether the table has the incarnation and term of `theirs`.
    pub fn holds(&self, theirs: &Introduction) -> bool {
        let voter = self.voters.get(&theirs.from);
        voter.is_some_and(|voter| {
            voter.incarnation == theirs.incarnation && voter.term >= theirs.term
        })
    }

    /// Whether a peer's data directory differs from the one known for its id.
    pub fn is_another(&self, theirs: &Introduction) -> bool {
        let voter = self.voters.get(&theirs.from);
        voter.is_some_and(|voter| voter.incarnation != theirs.incarnation)
    }

    /// Whether a peer knows another data directory for one of the voters in this table.
    pub fn contradicts(&self, theirs: &Introduction) -> bool {
        let differs = |&(id, incarnation): &DirectoryId| {
            self.voters.get(&id).is_some_and(|voter| voter.incarnation != incarnation)
        };
        theirs.known.iter().any(differs)
    }

    /// The incarnations, for an introduction.
    pub fn incarnations(&self) -> Vec<(NodeId, u64)> {
        self.voters.iter().map(|(id, voter)| (*id, voter.incarnation)).collect()
    }

    /// Returns the incarnations of current and former voters, which identify the cluster.
    pub fn all_incarnations(&self) -> BTreeMap<NodeId, u64> {
        self.former.clone().into_iter().chain(self.incarnations()).collect()
    }

    /// Returns the table with a line for the node that stores it.
    pub fn with_owner(&self, (id, incarnation): DirectoryId) -> Known {
        let mut owned = self.clone();
        owned.voters.insert(id, Voter::new(incarnation));
        owned
    }

    /// Removes the owner's line. Returns `None` if that names another data directory.
    pub fn without_owner(mut self, (id, incarnation): DirectoryId) -> Option<Known> {
        self.voters.remove(&id).is_none_or(|it| it.incarnation == incarnation).then_some(self)
    }

    /// Encodes the table as readable text, with its version number and a checksum.
    pub fn encode(&self, version: u64) -> String {
        let text = format!("{FIRST_LINE} version {version}\n{}", self.text());
        let crc = crc32fast::hash(text.as_bytes());
        format!("{text}crc {crc:08x}\n")
    }

    fn text(&self) -> String {
        let line = |(id, voter): (&NodeId, &Voter)| {
            format!("node {id} incarnation {:016x} term {}\n", voter.incarnation, voter.term)
        };
        self.voters.iter().map(line).collect()
    }

    /// Parses the table and its version number. Returns `None` unless the bytes are exactly the
    /// output of [`encode`](Known::encode).
    pub fn decode(bytes: &[u8]) -> Option<(u64, Known)> {
        let text = std::str::from_utf8(bytes).ok()?;
        let (_, version) = text.lines().next()?.rsplit_once(' ')?;
        let version = version.parse().ok()?;
        let mut known = Known::default();
        for line in text.lines().skip(1).take_while(|line| line.starts_with("node ")) {
            let words: Vec<&str> = line.split(' ').collect();
            let ["node", id, "incarnation", incarnation, "term", term] = words[..] else {
                return None;
            };
            let incarnation = u64::from_str_radix(incarnation, 16).ok()?;
            let voter = Voter { term: Term(term.parse().ok()?), ..Voter::new(incarnation) };
            known.voters.insert(NodeId(id.parse().ok()?), voter);
        }
        // The encoding is canonical, so comparing with it checks every byte and the checksum.
        (known.encode(version) == text).then_some((version, known))
    }
}

#[cfg(test)]
impl Known {
    /// Creates a table from each voter's id, incarnation and durable term.
    pub fn of(voters: impl IntoIterator<Item = (NodeId, u64, Term)>) -> Known {
        let entry = |(id, incarnation, term)| (id, Voter { term, ..Voter::new(incarnation) });
        Known { voters: voters.into_iter().map(entry).collect(), ..Known::default() }
    }
}

fn is_voter(members: &MemberList, id: NodeId) -> bool {
    members.get(id).is_some_and(|member| member.role == Role::Voter)
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::peer::{Lane, Reason, VERSION};
    use kvorum_protocol::{Change, ClusterId, Member};

    use super::*;

    const OWN: NodeId = NodeId(1);

    fn members() -> MemberList {
        let member = |id, role| Member::parse(&format!("{id}=a:{id}/b:{id}"), role).unwrap();
        let voters = (1..=3).map(|id| member(id, Role::Voter));
        MemberList::new(voters.chain([member(9, Role::Learner)]).collect()).unwrap()
    }

    fn introduction(from: u16, incarnation: u64, term: u64, boot: u64) -> Introduction {
        Introduction {
            version: VERSION,
            cluster_version: 2,
            http_port: 0,
            from: NodeId(from),
            to: OWN,
            lane: Lane::Control,
            cluster: ClusterId(1),
            incarnation,
            boot,
            epoch: 1,
            members: members().fingerprint(),
            members_index: LogIndex(1),
            address: format!("b:{from}"),
            term: Term(term),
            durable: LogIndex(0),
            has_secret: false,
            nonce: [0; 16],
            known: Vec::new(),
        }
    }

    /// Whether a voter or learner is accepted; if so, its state is recorded.
    fn lets_in(known: &mut Known, theirs: &Introduction) -> bool {
        match known.authorize(OWN, theirs, &members()) {
            Ok(()) => {
                known.learn(OWN, theirs, &members());
                true
            }
            Err(refusal) => {
                assert_eq!(refusal.reason, Reason::Amnesia);
                false
            }
        }
    }

    #[test]
    fn a_voter_with_another_directory_is_rejected() {
        let mut known = Known::default();
        assert!(lets_in(&mut known, &introduction(2, 100, 5, 1)));
        assert!(lets_in(&mut known, &introduction(2, 100, 5, 2)));
        assert!(!lets_in(&mut known, &introduction(2, 101, 5, 3)));
        assert!(!lets_in(&mut known, &introduction(2, 101, 50, 2)));
    }

    #[test]
    fn a_voter_with_an_older_state_is_rejected() {
        let mut known = Known::default();
        assert!(lets_in(&mut known, &introduction(2, 100, 5, 1)));
        assert!(known.learn_term(NodeId(2), Term(6)));
        assert!(!known.learn_term(NodeId(2), Term(4)));
        assert!(!lets_in(&mut known, &introduction(2, 100, 5, 2)));
        // The messages of one process were only reordered.
        assert!(lets_in(&mut known, &introduction(2, 100, 5, 1)));
        assert!(!lets_in(&mut known, &introduction(2, 100, 5, 2)));
        assert!(lets_in(&mut known, &introduction(2, 100, 6, 2)));
        assert!(!known.learn_term(NodeId(3), Term(6)));
    }

    #[test]
    fn a_voter_that_has_lost_acknowledged_entries_is_rejected() {
        let mut known = Known::default();
        let at = |term, durable, boot| Introduction {
            durable: LogIndex(durable),
            ..introduction(2, 100, term, boot)
        };
        assert!(lets_in(&mut known, &at(5, 10, 1)));
        // An introduction acknowledges nothing: another leader may truncate those entries.
        assert!(lets_in(&mut known, &at(5, 8, 2)));
        known.learn_durable(NodeId(2), Term(5), LogIndex(9));
        known.learn_durable(NodeId(2), Term(5), LogIndex(7));
        known.learn_durable(NodeId(2), Term(4), LogIndex(99));
        assert!(!lets_in(&mut known, &at(5, 8, 3)));
        // The messages of one process were only reordered.
        assert!(lets_in(&mut known, &at(5, 8, 2)));
        assert!(lets_in(&mut known, &at(5, 9, 3)));
        // The leader of a later term has truncated uncommitted entries.
        assert!(lets_in(&mut known, &at(6, 3, 4)));
        known.learn_durable(NodeId(3), Term(5), LogIndex(9));
        assert_eq!(known.incarnations(), [(NodeId(2), 100)]);
    }

    #[test]
    fn reports_of_other_members_apply_until_the_voter_connects() {
        let mut known = Known::default();
        let of_others = vec![(OWN, 1), (NodeId(3), 300), (NodeId(8), 800), (NodeId(9), 900)];
        let gossip = Introduction { known: of_others, ..introduction(2, 100, 5, 1) };
        assert!(known.learn(OWN, &gossip, &members()));
        assert!(!known.learn(OWN, &gossip, &members()));
        assert_eq!(known.incarnations(), [(NodeId(2), 100), (NodeId(3), 300)]);
        assert!(!lets_in(&mut known, &introduction(3, 301, 0, 1)));
        let later = Introduction { known: vec![(NodeId(3), 301)], ..gossip };
        assert!(!known.learn(OWN, &later, &members()));
    }

    #[test]
    fn the_table_records_the_state_that_a_voter_reports() {
        let known = Known::of([(NodeId(2), 100, Term(5))]);
        assert!(known.holds(&introduction(2, 100, 5, 1)));
        assert!(known.holds(&introduction(2, 100, 4, 1)));
        assert!(!known.holds(&introduction(2, 100, 6, 1)));
        assert!(!known.holds(&introduction(2, 101, 5, 1)));
        assert!(!known.holds(&introduction(3, 100, 5, 1)));
    }

    #[test]
    fn a_learner_is_accepted_with_any_state() {
        let mut known = Known::default();
        assert!(lets_in(&mut known, &introduction(9, 900, 5, 1)));
        assert!(lets_in(&mut known, &introduction(9, 901, 0, 2)));
    }

    #[test]
    fn a_promoted_learner_must_keep_its_data_directory() {
        let nine = NodeId(9);
        let voters = members().changed(&Change::Promote(nine)).unwrap();
        let mut known = Known::default();
        assert!(lets_in(&mut known, &introduction(9, 900, 5, 1)));
        assert!(lets_in(&mut known, &introduction(9, 901, 0, 2)));
        let mut connected = known.clone();
        assert!(connected.promote(nine, true));
        assert_eq!(connected.incarnations(), [(nine, 901)]);
        assert!(connected.authorize(OWN, &introduction(9, 901, 0, 3), &voters).is_ok());
        assert!(connected.authorize(OWN, &introduction(9, 902, 0, 3), &voters).is_err());
        // A disconnected learner may have changed its directory before its promotion.
        assert!(!known.promote(nine, false));
        assert!(known.authorize(OWN, &introduction(9, 902, 0, 3), &voters).is_ok());
        assert!(connected.forget(nine));
        assert!(connected.incarnations().is_empty());
        assert_eq!(connected.all_incarnations(), BTreeMap::from([(nine, 901)]), "for clients");
    }

    #[test]
    fn the_table_round_trips_and_corruption_is_detected() {
        let mut known = Known::default();
        assert_eq!(Known::decode(known.encode(0).as_bytes()), Some((0, known.clone())));
        known = Known::of([(NodeId(2), 7, Term(3)), (NodeId(3), 8, Term(4))]);
        let text = known.encode(12);
        assert_eq!(Known::decode(text.as_bytes()), Some((12, known)));
        for bit in 0..text.len() * 8 {
            let mut bytes = text.clone().into_bytes();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Known::decode(&bytes), None, "bit {bit}");
        }
        for length in 0..text.len() {
            assert_eq!(Known::decode(&text.as_bytes()[..length]), None);
        }
    }
}
