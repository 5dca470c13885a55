//! Hash slots, and sets of them.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use crc::{CRC_16_XMODEM, Crc};

use crate::types::LogIndex;

/// The number of Redis Cluster's hash slots.
pub const SLOTS: u16 = 16_384;

/// The number of bytes that one step of the CRC covers.
const CHUNK_BYTES: usize = 8;

/// The CRC-16 of a chunk of zeros with one other byte, by its position and value. For `{`, each
/// position also has its own bit above the CRC, which saves a search for the tag.
static TERMS: [[u32; 256]; CHUNK_BYTES] = {
    let (crc, mut terms) = (Crc::<u16>::new(&CRC_16_XMODEM), [[0; 256]; CHUNK_BYTES]);
    let mut index = 0_u16;
    while (index as usize) < 256 * CHUNK_BYTES {
        let ([at, byte], mut chunk) = (index.to_be_bytes(), [0; CHUNK_BYTES]);
        chunk[at as usize] = byte;
        let brace = ((byte == b'{') as u32) << (16 + at);
        terms[at as usize][byte as usize] = crc.checksum(&chunk) as u32 | brace;
        index += 1;
    }
    terms
};

/// The lowest id of a lease that belongs to a slot. Any other lease has a log index as its id.
const SLOT_LEASES: u64 = 1 << 48;

/// Returns the hash slot of a key. If the key has a non-empty `{tag}`, only the first is hashed.
#[must_use]
pub fn hash_slot(key: &[u8]) -> u16 {
    let (crc, has_brace) = crc16(key);
    (if has_brace { crc_of_tag(key).unwrap_or(crc) } else { crc }) % SLOTS
}

#[inline(never)]
fn crc_of_tag(key: &[u8]) -> Option<u16> {
    let rest = &key[memchr::memchr(b'{', key)? + 1..];
    Some(&rest[..memchr::memchr(b'}', rest)?]).filter(|tag| !tag.is_empty()).map(|tag| crc16(tag).0)
}

/// Returns the CRC-16 of some bytes, and whether one of them is `{`.
#[inline(always)]
fn crc16(bytes: &[u8]) -> (u16, bool) {
    let sum = |part: &[u8], terms: &[[u32; 256]]| {
        part.iter().zip(terms).fold(0, |sum, (byte, terms)| sum ^ terms[usize::from(*byte)])
    };
    // Leading zeros do not change this CRC, so the first chunk may be short.
    let (head, chunks) = bytes.as_rchunks::<CHUNK_BYTES>();
    let mut crc = sum(head, &TERMS[CHUNK_BYTES - head.len()..]);
    let mut braces = crc;
    for chunk in chunks {
        let own = sum(chunk, &TERMS);
        braces |= own;
        crc = own ^ sum(&crc.to_be_bytes()[2..], &TERMS);
    }
    ((crc & 0xffff) as u16, braces > 0xffff)
}

/// Returns the id of the lease that the entry at `index` grants in a slot. Within a slot, ids grow
/// with the index.
#[must_use]
pub fn lease_id(index: LogIndex, slot: u16) -> LogIndex {
    LogIndex(SLOT_LEASES + index.0 * u64::from(SLOTS) + u64::from(slot))
}

/// Returns the slot of a lease. A lease without one stays in the root, and so do its keys.
#[must_use]
pub fn slot_of_lease(id: LogIndex) -> Option<u16> {
    u16::try_from(id.0.checked_sub(SLOT_LEASES)? % u64::from(SLOTS)).ok()
}

/// A set of slots. Its text form is a list of slots and ranges, such as `0-99,512`.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct SlotSet {
    /// The first slot of each range, and the slot after its last, in ascending order.
    #[prost(uint32, repeated, tag = 1)]
    bounds: Vec<u32>,
}

impl SlotSet {
    /// Returns the set of all slots.
    #[must_use]
    pub fn all() -> SlotSet {
        SlotSet { bounds: vec![0, SLOTS.into()] }
    }

    /// Whether a decoded set is well-formed. Other sets have arbitrary members, but are harmless.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        self.bounds.len().is_multiple_of(2)
            && self.bounds.is_sorted_by(|one, next| one < next)
            && self.bounds.last().is_none_or(|end| *end <= SLOTS.into())
    }

    /// Whether the set has a slot.
    #[must_use]
    pub fn contains(&self, slot: u16) -> bool {
        self.bounds.partition_point(|bound| *bound <= slot.into()) % 2 == 1
    }

    /// Returns the ranges in ascending order.
    pub fn ranges(&self) -> impl Iterator<Item = RangeInclusive<u16>> {
        let slot = |bound: u32| u16::try_from(bound).ok().filter(|slot| *slot < SLOTS);
        let mut end = 0;
        self.bounds.as_chunks::<2>().0.iter().map_while(move |pair| {
            let is_next = std::mem::replace(&mut end, pair[1]) <= pair[0] && pair[0] < pair[1];
            is_next.then(|| Some(slot(pair[0])?..=slot(pair[1] - 1)?))?
        })
    }

    /// Returns the slots in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u16> {
        self.ranges().flatten()
    }

    /// Returns the number of slots.
    #[must_use]
    pub fn len(&self) -> usize {
        self.ranges().map(|range| range.len()).sum()
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ranges().next().is_none()
    }
}

/// Ignores numbers that are not slots.
impl FromIterator<u16> for SlotSet {
    fn from_iter<I: IntoIterator<Item = u16>>(slots: I) -> SlotSet {
        let mut members = vec![false; usize::from(SLOTS) + 1];
        slots.into_iter().filter(|it| *it < SLOTS).for_each(|it| members[usize::from(it)] = true);
        let mut bounds = Vec::new();
        for (slot, is_member) in (0..).zip(members) {
            if is_member == bounds.len().is_multiple_of(2) {
                bounds.push(slot);
            }
        }
        SlotSet { bounds }
    }
}

impl fmt::Display for SlotSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, range) in self.ranges().enumerate() {
            write!(f, "{}{}", if at == 0 { "" } else { "," }, range.start())?;
            if range.len() > 1 {
                write!(f, "-{}", range.end())?;
            }
        }
        Ok(())
    }
}

impl FromStr for SlotSet {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<SlotSet, &'static str> {
        let slot = |word: &str| word.trim().parse().ok().filter(|slot| *slot < SLOTS);
        let range = |part: &str| {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            Some(slot(first)?..=slot(last)?).filter(|range| !range.is_empty())
        };
        let ranges: Option<Vec<_>> = text.split(',').map(range).collect();
        let ranges = ranges.ok_or("expected slots from 0 to 16383, such as 0-99,512")?;
        Ok(ranges.into_iter().flatten().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_have_the_slots_of_redis_cluster() {
        assert_eq!(hash_slot(b"123456789"), 0x31c3);
        assert_eq!(hash_slot(b"{user1000}.following"), hash_slot(b"user1000"));
        assert_ne!(hash_slot(b"foo{}{bar}"), hash_slot(b"bar"));
        let crc = Crc::<u16>::new(&CRC_16_XMODEM);
        let bytes: Vec<u8> = (0..=255).chain(*b"{{{{{{{{{{{{{{{{{a{").collect();
        for key in (1..40).flat_map(|length| bytes.windows(length)).chain([&[][..]]) {
            assert_eq!(crc16(key), (crc.checksum(key), key.contains(&b'{')), "{key:?}");
        }
    }

    #[test]
    fn sets_are_parsed_and_printed() {
        let set: SlotSet = "16383, 5-9,0,7-12".parse().unwrap();
        assert_eq!((set.to_string().as_str(), set.len()), ("0,5-12,16383", 10));
        assert!(set.is_valid() && set.contains(12) && !set.contains(13));
        for invalid in ["", "9-5", "16384", "1-", "a"] {
            assert!(invalid.parse::<SlotSet>().is_err(), "{invalid}");
        }
    }

    #[test]
    fn a_malformed_set_has_each_slot_at_most_once() {
        for bounds in [vec![0, 0], vec![0, 9, 0, 9], vec![0, 16_385], vec![3]] {
            let set = SlotSet { bounds };
            assert!(!set.is_valid() && set.len() <= 9);
        }
    }

    #[test]
    fn a_lease_id_names_its_slot() {
        let last = LogIndex(SLOT_LEASES - 1);
        assert_eq!(slot_of_lease(last), None);
        assert_eq!(slot_of_lease(lease_id(last, 77)), Some(77));
        assert!(i64::try_from(lease_id(last, SLOTS - 1).0).is_ok());
    }
}
