//! Packed collections. The crate documentation specifies the format.

use std::cmp::Ordering;
use std::ops::Range;

use kvorum_json::Json;

use crate::bloom::Bloom;
use crate::element::{decode_scored, is_same, name_in};
use crate::keys::order;
use crate::tree::{Found, Position, Records, clamp, concat_into, resize_at, total_len};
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
#[inline]
fn split(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    bytes.get(HEADER_BYTES..)?.split_at_checked(len(bytes))
}

/// The inverse of [`split`].
pub(crate) fn join(lengths: &[u8], inline: &[u8], flag: bool) -> Vec<u8> {
    let mut bytes = [&[0; HEADER_BYTES], lengths, inline].concat();
    set_header(&mut bytes, lengths.len(), flag);
    bytes
}

#[inline]
pub(crate) fn records(bytes: &[u8]) -> Records<'_> {
    split(bytes).map(|(lengths, inline)| Records::new(lengths, inline)).unwrap_or_default()
}

/// Looks up a name in a hash, set or sorted set.
pub(crate) fn find<'a>(kind: Kind, bytes: &'a [u8], name: &[u8]) -> Found<'a> {
    find_in(kind, records(bytes), flag(bytes), name)
}

/// Like [`find`], for the records and the [`flag`] of a collection.
#[inline(always)]
pub(crate) fn find_in<'a>(kind: Kind, records: Records<'a>, flag: bool, name: &[u8]) -> Found<'a> {
    match kind {
        Kind::Hash => records.scan_for(|record| is_same(name_in(Kind::Hash, record), name)),
        Kind::SortedSet => records.scan_for(|record| {
            let start = record.len().saturating_sub(name.len());
            is_same(&record[start..], name) && name_in(Kind::SortedSet, record).len() == name.len()
        }),
        _ if !flag => records.scan_for(|record| is_same(record, name)),
        _ if integer(name).is_some() => records.bisect(|record| compare_integers(record, name)),
        _ => Found::default(),
    }
}

/// Orders integers in canonical decimal form without parsing them.
#[inline(always)]
fn compare_integers(one: &[u8], other: &[u8]) -> Ordering {
    let magnitudes = one.len().cmp(&other.len()).then_with(|| {
        let mut digits = one.iter().zip(other);
        digits
            .find(|(its, others)| its != others)
            .map_or(Ordering::Equal, |(its, others)| its.cmp(others))
    });
    match (one, other) {
        ([b'-', ..], [b'-', ..]) => magnitudes.reverse(),
        ([b'-', ..], _) => Ordering::Less,
        (_, [b'-', ..]) => Ordering::Greater,
        _ => magnitudes,
    }
}

/// Returns whether a packed collection of `len` elements may contain `element`.
#[inline]
pub(crate) fn fits(len: usize, element: Element<'_>) -> bool {
    let len_max = if matches!(element, Element::Field(_)) { FIELDS_MAX } else { LEN_MAX };
    len <= len_max && element.name().len().max(element.value().len()) <= BYTES_MAX
}

/// Returns whether a set of `len` integers may be packed.
fn fits_integers(len: usize) -> bool {
    len <= INTEGERS_MAX
}

/// Parses an `i64` in canonical decimal form.
pub(crate) fn integer(member: &[u8]) -> Option<i64> {
    let digits = member.strip_prefix(b"-").unwrap_or(member);
    // 19 digits cannot overflow a `u64`.
    if !matches!(digits, [b'1'..=b'9', ..]) || digits.len() > 19 {
        return (member == b"0").then_some(0);
    }
    let magnitude = digits.iter().try_fold(0_u64, |sum, &digit| {
        Some(sum.wrapping_mul(10).wrapping_add(char::from(digit).to_digit(10)?.into()))
    })?;
    match digits.len() < member.len() {
        true => 0_i64.checked_sub_unsigned(magnitude),
        false => magnitude.try_into().ok(),
    }
}

/// Adds an element with a new name to a hash, set or sorted set. Returns false, and changes
/// nothing, if it does not fit.
#[inline(always)]
pub(crate) fn add(bytes: &mut Vec<u8>, element: Element<'_>) -> bool {
    let Some((at, flag)) = place(records(bytes), flag(bytes), element) else { return false };
    insert(bytes, at, element);
    set_flag(bytes, flag);
    true
}

/// Returns the position of a new element and the resulting [`flag`], if the element fits.
#[inline(always)]
pub(crate) fn place(
    records: Records<'_>,
    flag: bool,
    element: Element<'_>,
) -> Option<(Position, bool)> {
    let (len, name) = (records.len(), element.name());
    let is_numeric = element.kind() == Kind::Set && (len == 0 || flag) && integer(name).is_some();
    if !(is_numeric && fits_integers(len + 1) || fits(len + 1, element)) {
        return None;
    }
    let at = match element.score() {
        Some(score) => sorted_position(records, |record| {
            let (member, other) = decode_scored(record);
            order(other, score).then_with(|| member.cmp(name))
        }),
        None if is_numeric => sorted_position(records, |record| compare_integers(record, name)),
        None => records.seek(len),
    };
    Some((at, element.field().map_or(is_numeric, |field| flag || field.deadline.is_some())))
}

/// Returns the position of a new key. It tries the end first, because keys often ascend.
#[inline(always)]
fn sorted_position(records: Records<'_>, compare: impl Fn(&[u8]) -> Ordering) -> Position {
    match records.clone().next_back().is_none_or(|last| compare(last).is_lt()) {
        true => records.seek(records.len()),
        false => records.bisect(compare).0,
    }
}

/// Inserts an element that [`fits`].
#[inline(always)]
pub(crate) fn insert(bytes: &mut Vec<u8>, at: Position, element: Element<'_>) {
    let (len, flag) = header(bytes);
    let head = element.head();
    let parts = [head.bytes(), element.name(), element.value()];
    let (length_at, offset) = (HEADER_BYTES + at.index, HEADER_BYTES + len + at.offset);
    let (added, end) = (total_len(&parts), bytes.len().max(HEADER_BYTES));
    bytes.resize(end + added + 1, 0);
    bytes.copy_within(offset..end, offset + added + 1);
    bytes.copy_within(length_at..offset, length_at + 1);
    bytes[length_at] = added.to_le_bytes()[0];
    concat_into(&mut bytes[offset + 1..], &parts);
    set_header(bytes, len + 1, flag);
}

/// Replaces an element with one that [`fits`].
#[inline(always)]
pub(crate) fn replace(bytes: &mut Vec<u8>, at: Position, element: Element<'_>) {
    let head = element.head();
    let parts = [head.bytes(), element.name(), element.value()];
    let (offset, new) = (HEADER_BYTES + len(bytes) + at.offset, total_len(&parts));
    let old: usize =
        std::mem::replace(&mut bytes[HEADER_BYTES + at.index], new.to_le_bytes()[0]).into();
    if old != new {
        resize_at(bytes, offset, old, new);
    }
    concat_into(&mut bytes[offset..], &parts);
}

pub(crate) fn remove(bytes: &mut Vec<u8>, ranks: Range<usize>) {
    let (len, flag) = header(bytes);
    let ranks = clamp(ranks, len);
    if ranks.is_empty() {
        return;
    }
    let offset = |rank| HEADER_BYTES + len + records(bytes).seek(rank).offset;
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
    match kind {
        Kind::Json => return Json::is_bounded(bytes).then_some(()).ok_or(Invalid::RECORD),
        Kind::Bloom => return Bloom(bytes).check(),
        _ => {}
    }
    let (len, flag) = header(bytes);
    if len == 0 {
        return Err(Invalid::EMPTY);
    }
    if kind == Kind::Stream {
        return Err(Invalid::LIMIT);
    }
    let (lengths, inline) = split(bytes).ok_or(Invalid::LENGTH)?;
    let total: usize = lengths.iter().copied().map(usize::from).sum();
    // That length byte would announce a spilled record.
    if total != inline.len() || lengths.contains(&u8::MAX) {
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
        previous = order;
        previous_index = element.index();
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
