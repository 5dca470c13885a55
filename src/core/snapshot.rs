//! The snapshot header: the snapshot's position in the log, and everything besides keys and
//! sessions that a node needs to continue from there.
//!
//! ```text
//!  0           8          16         24        28      32          40           48     56     64
//! +-----------+----------+----------+---------+-------+-----------+------------+------+-------+
//! | end.index | end.term | end.time | end.crc | terms | hash_seed | state_hash | keys | list  |
//! |    u64    |   u64    |   u64    |   u32   |  u32  |    u64    |    u64     | u64  | index |
//! +-----------+----------+----------+---------+-------+-----------+------------+------+-------+
//! then, per term: first index u64, term u64; then the member list, to the end
//! ```
//!
//! All numbers are little-endian. `terms` is the number of terms.

use kvorum_protocol::{DecodeError, LogIndex, LogTimeMs, MemberList, Term};
use kvorum_state::metadata::StateMetadata;
use kvorum_state::store::{Tombstones, VERSION_END};

use crate::raft::{LogEnd, TermCrcs, Terms};

const FIXED_BYTES: usize = 64;
const TERM_BYTES: usize = 16;

/// The state of a node at one log index, without its keys and sessions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotHead {
    /// The last batch that the snapshot covers. Its index is the snapshot index.
    pub end: LogEnd,
    /// The member list at the snapshot index.
    pub members: MemberList,
    /// The index of the member list's entry; 0 if it has none, as after a restore.
    pub members_index: LogIndex,
    /// The first entry of each term up to the snapshot index, as `Terms` holds them.
    pub terms: Vec<(LogIndex, Term)>,
    /// The seed that ordered the keys in files of older releases. Now always 0.
    pub hash_seed: u64,
    /// The state hash at the snapshot index, which is equal on all nodes.
    pub state_hash: u64,
    /// The number of keys, including expired ones not yet removed.
    pub keys: u64,
    /// The state's metadata. It is stored before the header, and only from cluster version 2 on.
    pub metadata: StateMetadata,
    /// The recently removed keys. They follow the metadata, from cluster version 12 on.
    pub tombstones: Tombstones,
    /// The checksums that identify `terms`. They follow the tombstones.
    pub term_crcs: TermCrcs,
}

impl SnapshotHead {
    /// Returns the terms of the log that continues after the snapshot.
    pub(crate) fn log_terms(&self) -> Terms {
        let terms = Terms::from_firsts(self.terms.clone(), self.end.index);
        terms.expect("a snapshot's head is checked").with_crcs(self.term_crcs.clone())
    }

    /// Appends the head in the layout above.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let terms = u32::try_from(self.terms.len()).expect("fewer than entries of one node's life");
        for number in [self.end.index.0, self.end.term.0, self.end.time.0] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        out.extend_from_slice(&self.end.crc.to_le_bytes());
        out.extend_from_slice(&terms.to_le_bytes());
        for number in [self.hash_seed, self.state_hash, self.keys, self.members_index.0] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        for (first, term) in &self.terms {
            out.extend_from_slice(&first.0.to_le_bytes());
            out.extend_from_slice(&term.0.to_le_bytes());
        }
        self.members.encode(out);
    }

    /// Reads a head that fills `bytes` exactly.
    ///
    /// # Errors
    /// Anything that no node could have written.
    pub fn decode(bytes: &[u8]) -> Result<SnapshotHead, DecodeError> {
        let (fixed, rest) =
            bytes.split_first_chunk::<FIXED_BYTES>().ok_or(DecodeError::Truncated)?;
        let end = LogEnd {
            index: LogIndex(u64_at(fixed, 0)),
            term: Term(u64_at(fixed, 8)),
            time: LogTimeMs(u64_at(fixed, 16)),
            crc: u32_at(fixed, 24),
        };
        let terms = usize::try_from(u32_at(fixed, 28)).unwrap_or(usize::MAX);
        let terms_bytes = terms.checked_mul(TERM_BYTES).ok_or(DecodeError::Truncated)?;
        let (terms, members) = rest.split_at_checked(terms_bytes).ok_or(DecodeError::Truncated)?;
        let terms = terms.as_chunks::<TERM_BYTES>().0.iter();
        let head = SnapshotHead {
            end,
            members: MemberList::decode(members)?,
            terms: terms.map(|pair| (LogIndex(u64_at(pair, 0)), Term(u64_at(pair, 8)))).collect(),
            hash_seed: u64_at(fixed, 32),
            state_hash: u64_at(fixed, 40),
            keys: u64_at(fixed, 48),
            members_index: LogIndex(u64_at(fixed, 56)),
            metadata: StateMetadata::default(),
            tombstones: Tombstones::default(),
            term_crcs: TermCrcs::new(),
        };
        if head.members_index > end.index {
            return Err(DecodeError::Invalid("index of the member list"));
        }
        if end.index >= VERSION_END {
            return Err(DecodeError::Invalid("index of the cut"));
        }
        let terms = Terms::from_firsts(head.terms.clone(), end.index);
        if terms.and_then(|terms| terms.term_at(end.index)) != Some(end.term) {
            return Err(DecodeError::Invalid("terms of the log"));
        }
        Ok(head)
    }
}

/// Reads a little-endian `u32` at offset `at` of a header whose length has been checked.
///
/// # Panics
/// When `bytes` is too short.
pub fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(*bytes[at..].first_chunk().expect("within the fixed fields"))
}

/// Reads a little-endian `u64` at offset `at`.
///
/// # Panics
/// When `bytes` is too short.
pub fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(*bytes[at..].first_chunk().expect("within the fixed fields"))
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::NodeId;
    use proptest::prelude::*;

    use super::*;

    fn head() -> SnapshotHead {
        SnapshotHead {
            end: LogEnd { index: LogIndex(9), term: Term(4), crc: 7, time: LogTimeMs(1000) },
            members: MemberList::lone(NodeId(3), "a:1").unwrap(),
            members_index: LogIndex(1),
            terms: vec![(LogIndex(1), Term(1)), (LogIndex(8), Term(4))],
            hash_seed: 11,
            state_hash: 12,
            keys: 2,
            metadata: StateMetadata::default(),
            tombstones: Tombstones::default(),
            term_crcs: TermCrcs::new(),
        }
    }

    fn encoded(head: &SnapshotHead) -> Vec<u8> {
        let mut bytes = Vec::new();
        head.encode(&mut bytes);
        bytes
    }

    #[test]
    fn a_head_round_trips_and_its_prefixes_are_rejected() {
        let bytes = encoded(&head());
        assert_eq!(SnapshotHead::decode(&bytes), Ok(head()));
        for length in 0..bytes.len() {
            assert!(SnapshotHead::decode(&bytes[..length]).is_err(), "length {length}");
        }
        assert!(SnapshotHead::decode(&[&bytes[..], &[0]].concat()).is_err());
    }

    #[test]
    fn the_head_of_an_empty_log_is_valid() {
        let (end, members_index) = (LogEnd::default(), LogIndex(0));
        let empty = SnapshotHead { end, members_index, terms: Vec::new(), keys: 0, ..head() };
        assert_eq!(SnapshotHead::decode(&encoded(&empty)), Ok(empty));
    }

    #[test]
    fn contradictions_are_refused() {
        let refused = |change: &dyn Fn(&mut SnapshotHead)| {
            let mut wrong = head();
            change(&mut wrong);
            assert!(SnapshotHead::decode(&encoded(&wrong)).is_err(), "{wrong:?}");
        };
        refused(&|head| head.end.index = VERSION_END);
        refused(&|head| head.end.index = LogIndex(7));
        refused(&|head| head.end.term = Term(3));
        refused(&|head| head.terms[0].0 = LogIndex(2));
        refused(&|head| head.terms[1].1 = Term(1));
        refused(&|head| head.terms[1].0 = LogIndex(1));
        refused(&|head| head.terms.clear());
    }

    proptest! {
        #[test]
        fn whatever_is_read_is_written_the_same(
            at in 0usize..200,
            byte in any::<u8>(),
            noise in proptest::collection::vec(any::<u8>(), 0..200),
        ) {
            let mut bytes = encoded(&head());
            let at = at % bytes.len();
            bytes[at] = byte;
            for bytes in [bytes, noise] {
                if let Ok(head) = SnapshotHead::decode(&bytes) {
                    prop_assert_eq!(encoded(&head), bytes);
                }
            }
        }
    }
}
