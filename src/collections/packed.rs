//! Packed collections. The crate documentation specifies the format.

use std::ops::Range;

use crate::tree::{Records, clamp, total_len};
use crate::{Element, Field, Invalid, Kind};

const HEADER_BYTES: usize = 2;

/// Maximum number of elements, except in a hash or a set of integers.
const LEN_MAX: usize = 128;

/// Maximum number of fields in a hash, up to which Redis keeps their insertion order.
const FIELDS_MAX: usize = 512;

/// Maximum number of members in a set of integers.
const INTEGERS_MAX: usize = 512;

/// Maximum size of a name or value.
const BYTES_MAX: usize = 64;

/// Returns the number of elements and the flag.
fn header(bytes: &[u8]) -> (usize, bool) {
    let header = bytes.first_chunk().map_or(0, |header| u16::from_le_bytes(*header));
    (usize::from(header >> 1), header & 1 == 1)
}

fn set_header(bytes: &mut Vec<u8>, len: usize, flag: bool) {
    if len == 0 {
        bytes.clear();
    } else {
        let header = (len << 1 | usize::from(flag)).to_le_bytes();
        bytes[..HEADER_BYTES].copy_from_slice(&header[..HEADER_BYTES]);
    }
}

pub(crate) fn len(bytes: &[u8]) -> usize {
    header(bytes).0
}

/// Returns whether a hash has a deadline, or whether a set is in numeric order.
pub(crate) fn flag(bytes: &[u8]) -> bool {
    header(bytes).1
}

pub(crate) fn set_flag(bytes: &mut Vec<u8>, flag: bool) {
    set_header(bytes, len(bytes), flag);
}

/// Returns the lengths and the records.
fn split(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    bytes.get(HEADER_BYTES..)?.split_at_checked(len(bytes))
}

pub(crate) fn records(bytes: &[u8]) -> Records<'_> {
    split(bytes).map(|(lengths, inline)| Records::new(lengths, inline)).unwrap_or_default()
}

/// Returns the element with this name and its rank.
pub(crate) fn find<'a>(kind: Kind, bytes: &'a [u8], name: &[u8]) -> Option<(usize, Element<'a>)> {
    let elements = records(bytes).map(|record| Element::decode(kind, record));
    elements.enumerate().find(|(_, element)| element.name() == name)
}

/// Returns whether a packed collection of `len` elements may contain `element`.
pub(crate) fn fits(len: usize, element: Element<'_>) -> bool {
    let len_max = if matches!(element, Element::Field(_)) { FIELDS_MAX } else { LEN_MAX };
    len <= len_max && element.name().len().max(element.value().len()) <= BYTES_MAX
}

/// Returns whether a set of `len` integers may be packed.
pub(crate) fn fits_integers(len: usize) -> bool {
    len <= INTEGERS_MAX
}

/// Parses an `i64` in canonical decimal form.
pub(crate) fn integer(member: &[u8]) -> Option<i64> {
    match member {
        b"0" | [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..] => {
            str::from_utf8(member).ok()?.parse().ok()
        }
        _ => None,
    }
}

/// Inserts an element that [`fits`].
pub(crate) fn insert(bytes: &mut Vec<u8>, rank: usize, element: Element<'_>) {
    let (len, flag) = header(bytes);
    let rank = rank.min(len);
    let head = element.head();
    let parts = [head.bytes(), element.name(), element.value()];
    let mut offset = HEADER_BYTES + len + records(bytes).offsets(rank).0;
    let (added, end) = (total_len(&parts), bytes.len().max(HEADER_BYTES));
    bytes.reserve(end + added + 1 - bytes.len());
    bytes.resize(end + added, 0);
    bytes.copy_within(offset..end, offset + added);
    for part in parts {
        bytes[offset..][..part.len()].copy_from_slice(part);
        offset += part.len();
    }
    bytes.insert(HEADER_BYTES + rank, added.to_le_bytes()[0]);
    set_header(bytes, len + 1, flag);
}

pub(crate) fn remove(bytes: &mut Vec<u8>, ranks: Range<usize>) {
    let (len, flag) = header(bytes);
    let ranks = clamp(ranks, len);
    if ranks.is_empty() {
        return;
    }
    let offset = |rank| HEADER_BYTES + len + records(bytes).offsets(rank).0;
    let removed = offset(ranks.start)..offset(ranks.end);
    bytes.drain(removed);
    bytes.drain(HEADER_BYTES + ranks.start..HEADER_BYTES + ranks.end);
    set_header(bytes, len - ranks.len(), flag);
}

/// Returns the deadlines in a hash, regardless of its flag.
pub(crate) fn deadlines(bytes: &[u8]) -> impl Iterator<Item = u64> {
    records(bytes).filter_map(|record| Field::decode(record).deadline)
}

/// Validates the untrusted bytes of a packed collection.
///
/// # Errors
///
/// Fails if the collection is empty or violates any rule of the format.
pub fn check_packed(kind: Kind, bytes: &[u8]) -> Result<(), Invalid> {
    let (len, flag) = header(bytes);
    if len == 0 {
        return Err(Invalid::EMPTY);
    }
    if kind == Kind::Stream {
        return Err(Invalid::LIMIT);
    }
    let (lengths, inline) = split(bytes).ok_or(Invalid::LENGTH)?;
    let total: usize = lengths.iter().copied().map(usize::from).sum();
    if total != inline.len() || records(bytes).count() != len {
        return Err(Invalid::LENGTH);
    }
    if kind == Kind::Set && flag {
        return check_integers(bytes);
    }
    let mut names = Vec::with_capacity(len);
    let (mut previous, mut previous_index) = (None, None);
    for record in records(bytes) {
        let element = Element::check(kind, record)?;
        if !fits(len, element) {
            return Err(Invalid::LIMIT);
        }
        let order = element.score().map(|score| (score, element.name()));
        if order < previous || kind == Kind::Array && element.index() <= previous_index {
            return Err(Invalid::ORDER);
        }
        names.push(element.name());
        (previous, previous_index) = (order, element.index());
    }
    if flag != (kind == Kind::Hash && deadlines(bytes).next().is_some()) {
        return Err(Invalid::FLAG);
    }
    if !matches!(kind, Kind::List | Kind::Array) {
        names.sort_unstable();
        if names.windows(2).any(|pair| pair[0] == pair[1]) {
            return Err(Invalid::DUPLICATE);
        }
    }
    Ok(())
}

fn check_integers(bytes: &[u8]) -> Result<(), Invalid> {
    if !fits_integers(len(bytes)) {
        return Err(Invalid::LIMIT);
    }
    let mut previous = None;
    for record in records(bytes) {
        let number = Some(integer(record).ok_or(Invalid::FLAG)?);
        if number <= previous {
            return Err(Invalid::ORDER);
        }
        previous = number;
    }
    Ok(())
}
