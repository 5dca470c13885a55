//! Elements, their encoding as records, and their summaries.
//!
//! The decoders accept any bytes. Untrusted records are validated by encoding the result again.

use std::cmp::Ordering;
use std::ops::{Add, AddAssign, SubAssign};

use kvorum_protocol::limits::RECORD_BYTES_MAX;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::{ELEMENT_BYTES_MAX, Invalid, Kind};

/// The largest magnitude of a score that is encoded as an integer.
const INTEGER_SCORE_MAX: u64 = 1 << 53;

/// The first byte of a score that is encoded as an `f64`.
const FLOAT_SCORE: u8 = 1;

/// A field of a hash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Field<'a> {
    /// The name, which is unique in its hash.
    pub name: &'a [u8],
    /// The value.
    pub value: &'a [u8],
    /// The expiry time, in milliseconds of log time.
    pub deadline: Option<u64>,
}

impl<'a> Field<'a> {
    #[inline]
    pub(crate) fn decode(mut record: &'a [u8]) -> Self {
        let tag = take_varint(&mut record).unwrap_or_default();
        let deadline = if tag & 1 == 1 { take_u64(&mut record) } else { None };
        let name_len = usize::try_from(tag >> 1).unwrap_or(usize::MAX);
        let (name, value) = record.split_at(name_len.min(record.len()));
        Self { name, value, deadline }
    }
}

/// Returns the member and the score in a record of a sorted set.
#[inline]
pub(crate) fn decode_scored(mut record: &[u8]) -> (&[u8], f64) {
    let tag = take_varint(&mut record).unwrap_or_default();
    let score = if tag == u64::from(FLOAT_SCORE) {
        f64::from_bits(take_u64(&mut record).unwrap_or_default())
    } else if tag & 2 == 0 {
        (tag >> 2) as f64
    } else {
        -((tag >> 2) as f64)
    };
    (record, score)
}

/// Returns the name in a valid record of a hash, set or sorted set, without decoding a score.
#[inline(always)]
pub(crate) fn name_in(kind: Kind, mut record: &[u8]) -> &[u8] {
    match (kind, record) {
        // A short name without a deadline.
        (Kind::Hash, [tag, rest @ ..]) if tag & 0x81 == 0 => {
            rest.get(..usize::from(tag >> 1)).unwrap_or(rest)
        }
        (Kind::Hash, _) => Field::decode(record).name,
        (Kind::SortedSet, [FLOAT_SCORE, rest @ ..]) => rest.get(size_of::<f64>()..).unwrap_or(rest),
        (Kind::SortedSet, _) => {
            while record.split_off_first().is_some_and(|&byte| byte >= 0x80) {}
            record
        }
        _ => record,
    }
}

/// Compares names for equality. It starts at their ends, where similar names usually differ, and
/// calls `memcmp` only for long ones.
#[inline(always)]
pub(crate) fn is_same(one: &[u8], other: &[u8]) -> bool {
    one.len() == other.len()
        && match one.len() {
            ..8 => (0..one.len()).rev().all(|at| one[at] == other[at]),
            len => {
                one.last_chunk::<8>() == other.last_chunk()
                    && one.first_chunk::<8>() == other.first_chunk()
                    && (len <= 16 || one == other)
            }
        }
}

/// Orders names that are probably equal.
#[inline(always)]
pub(crate) fn compare_names(one: &[u8], other: &[u8]) -> Ordering {
    if is_same(one, other) { Ordering::Equal } else { one.cmp(other) }
}

/// An element of a collection other than a stream.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Element<'a> {
    /// A field of a hash.
    Field(Field<'a>),
    /// A member of a set.
    Member(&'a [u8]),
    /// A member of a sorted set, with its score.
    Scored(&'a [u8], f64),
    /// An element of a list.
    Item(&'a [u8]),
    /// An index of an array, and its value.
    Indexed(u64, &'a [u8]),
    /// The cursor of an array, unless it is 0. It follows the values.
    Cursor(u64),
}

impl<'a> Element<'a> {
    #[inline(always)]
    pub(crate) fn decode(kind: Kind, record: &'a [u8]) -> Self {
        match kind {
            Kind::Hash => Self::Field(Field::decode(record)),
            Kind::Set => Self::Member(record),
            Kind::SortedSet => {
                let (member, score) = decode_scored(record);
                Self::Scored(member, score)
            }
            Kind::List | Kind::Stream | Kind::Json | Kind::Bloom => Self::Item(record),
            Kind::Array => decode_indexed(record),
        }
    }

    /// Decodes an untrusted record.
    pub(crate) fn check(kind: Kind, record: &'a [u8]) -> Result<Self, Invalid> {
        let element = Self::decode(kind, record);
        let (name, value) = (element.name(), element.value());
        let head = &record[..record.len() - name.len() - value.len()];
        let is_invalid =
            element.score().is_some_and(f64::is_nan) || matches!(element, Self::Cursor(0));
        if head != element.head().bytes() || is_invalid {
            return Err(Invalid::RECORD);
        }
        if name.len().max(value.len()) > ELEMENT_BYTES_MAX
            || name.len() + value.len() > RECORD_BYTES_MAX
        {
            return Err(Invalid::LIMIT);
        }
        Ok(element)
    }

    /// Returns the type of the collections that have such elements.
    #[inline(always)]
    pub(crate) fn kind(self) -> Kind {
        match self {
            Self::Field(_) => Kind::Hash,
            Self::Member(_) => Kind::Set,
            Self::Scored(..) => Kind::SortedSet,
            Self::Item(_) => Kind::List,
            Self::Indexed(..) | Self::Cursor(_) => Kind::Array,
        }
    }

    /// Returns the start of the record, which the name and the value follow.
    #[inline(always)]
    pub(crate) fn head(self) -> Head {
        match self {
            Self::Field(Field { name, deadline, .. }) => {
                let head = Head::varint((name.len() as u64) << 1 | u64::from(deadline.is_some()));
                deadline.map_or(head, |deadline| head.with_u64(deadline))
            }
            Self::Scored(_, score) => {
                #[expect(clippy::cast_possible_truncation, reason = "checked by converting back")]
                let integer = score as i64;
                let magnitude = integer.unsigned_abs();
                if magnitude <= INTEGER_SCORE_MAX && (integer as f64).to_bits() == score.to_bits() {
                    Head::varint(magnitude << 2 | u64::from(integer < 0) << 1)
                } else {
                    Head::varint(FLOAT_SCORE.into()).with_u64(score.to_bits())
                }
            }
            Self::Member(_) | Self::Item(_) => Head::default(),
            Self::Indexed(index, _) => Head::default().with_u64(index.swap_bytes()),
            Self::Cursor(cursor) => Head::default().with_u64(CURSOR).with_u64(cursor),
        }
    }

    /// Returns the field name, the member, the list element or the value in an array.
    #[inline]
    pub fn name(self) -> &'a [u8] {
        match self {
            Self::Field(Field { name, .. })
            | Self::Member(name)
            | Self::Scored(name, _)
            | Self::Item(name)
            | Self::Indexed(_, name) => name,
            Self::Cursor(_) => &[],
        }
    }

    /// Returns the value of a field. Other elements have an empty value.
    #[inline]
    pub fn value(self) -> &'a [u8] {
        self.field().map_or(&[], |field| field.value)
    }

    #[inline]
    pub(crate) fn field(self) -> Option<Field<'a>> {
        if let Self::Field(field) = self { Some(field) } else { None }
    }

    /// Returns the score of a member of a sorted set.
    #[inline]
    pub fn score(self) -> Option<f64> {
        if let Self::Scored(_, score) = self { Some(score) } else { None }
    }

    /// Returns the number by which the records of an array are ordered.
    pub(crate) fn index(self) -> Option<u64> {
        match self {
            Self::Indexed(index, _) => Some(index),
            Self::Cursor(_) => Some(CURSOR),
            _ => None,
        }
    }

    /// Returns the deadline of a field or the bits of a score.
    #[inline(always)]
    pub(crate) fn number(self) -> Option<u64> {
        self.field().map_or(self.score().map(f64::to_bits), |field| field.deadline)
    }

    #[inline(always)]
    pub(crate) fn summary(self) -> Summary {
        let (value, number) = (self.value(), self.number().or(self.index()));
        let name = if let Self::Cursor(at) = self { &at.to_le_bytes()[..] } else { self.name() };
        let mut digest = number.map_or(0, |number| xxh3_64(&number.to_le_bytes()));
        if self.field().is_some() {
            digest = chain(value, digest);
        }
        let payload = name.len() + value.len() + number.map_or(0, |_| size_of::<u64>());
        Summary {
            len: 1,
            bytes: payload as u64 + Summary::ELEMENT_OVERHEAD,
            digest: chain(name, digest),
        }
    }
}

/// Returns the next hash in the chain of a [`Summary::digest`].
#[inline(never)]
fn chain(bytes: &[u8], previous: u64) -> u64 {
    xxh3_64_with_seed(bytes, previous)
}

/// Totals over elements. They do not depend on the order, so the summaries of a collection's pieces
/// add up to the summary of the collection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The number of elements.
    pub len: u64,
    /// The bytes of names and values, 8 per score, deadline or index, and 8 more per element.
    pub bytes: u64,
    /// The wrapping sum of one term per element. A term is a chain of 64-bit XXH3 hashes, each the
    /// seed of the next, starting from 0: of the score, deadline or index if there is one
    /// (8 bytes), of the value if the element is a field, and of the name. A cursor counts as
    /// 8 bytes at the index 2^64 - 1.
    pub digest: u64,
}

impl Summary {
    pub(crate) const ELEMENT_OVERHEAD: u64 = 8;
}

impl AddAssign for Summary {
    fn add_assign(&mut self, other: Self) {
        self.len = self.len.wrapping_add(other.len);
        self.bytes = self.bytes.wrapping_add(other.bytes);
        self.digest = self.digest.wrapping_add(other.digest);
    }
}

impl SubAssign for Summary {
    fn sub_assign(&mut self, other: Self) {
        self.len = self.len.wrapping_sub(other.len);
        self.bytes = self.bytes.wrapping_sub(other.bytes);
        self.digest = self.digest.wrapping_sub(other.digest);
    }
}

impl Add for Summary {
    type Output = Self;

    fn add(mut self, other: Self) -> Self {
        self += other;
        self
    }
}

/// The numbers at the start of a record, encoded on the stack.
#[derive(Clone, Copy, Default)]
pub(crate) struct Head {
    bytes: [u8; 18],
    len: usize,
}

impl Head {
    #[inline]
    pub(crate) fn varint(mut number: u64) -> Self {
        let mut head = Self::default();
        loop {
            head.bytes[head.len] = (number & 0x7f) as u8 | u8::from(number > 0x7f) << 7;
            head.len += 1;
            number >>= 7;
            if number == 0 {
                return head;
            }
        }
    }

    fn with_u64(mut self, number: u64) -> Self {
        self.bytes[self.len..][..8].copy_from_slice(&number.to_le_bytes());
        self.len += 8;
        self
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

/// Returns the length of the concatenation of `parts`.
#[inline(always)]
pub(crate) fn total_len(parts: &[&[u8]]) -> usize {
    parts.iter().map(|part| part.len()).sum()
}

/// Removes a varint of minimal length from the front of `bytes`.
#[inline]
pub(crate) fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let first = *bytes.split_off_first()?;
    if first < 0x80 {
        return Some(first.into());
    }
    let mut number = u64::from(first & 0x7f);
    for shift in (7..64).step_by(7) {
        let byte = *bytes.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return (byte != 0 && (shift < 63 || byte == 1)).then_some(number);
        }
    }
    None
}

/// Removes a varint length and that many bytes from the front of `bytes`.
#[inline]
pub(crate) fn take_sized<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(take_varint(bytes)?).ok()?;
    bytes.split_off(..length)
}

fn take_u64(bytes: &mut &[u8]) -> Option<u64> {
    let (number, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(u64::from_le_bytes(*number))
}

/// The index under which an array's cursor is stored.
pub(crate) const CURSOR: u64 = u64::MAX;

/// Decodes a record of an array.
fn decode_indexed(record: &[u8]) -> Element<'_> {
    let Some((index, rest)) = record.split_first_chunk() else { return Element::Indexed(0, &[]) };
    match u64::from_be_bytes(*index) {
        CURSOR => Element::Cursor(rest.try_into().map_or(0, u64::from_le_bytes)),
        index => Element::Indexed(index, rest),
    }
}

/// The operations in a [`Queue`].
pub(crate) const PUT: u8 = 0;
pub(crate) const REMOVE: u8 = 1;

/// Encoded changes to elements, in the order in which they apply.
#[derive(Default)]
pub(crate) struct Queue(pub Vec<u8>);

impl Queue {
    /// Adds a change that stores the concatenation of `parts`.
    pub(crate) fn put(&mut self, parts: &[&[u8]]) {
        self.push(PUT, parts);
    }

    /// Adds a change that removes the element named by the concatenation of `parts`.
    pub(crate) fn remove(&mut self, parts: &[&[u8]]) {
        self.push(REMOVE, parts);
    }

    fn push(&mut self, operation: u8, parts: &[&[u8]]) {
        self.0.push(operation);
        self.0.extend_from_slice(Head::varint(total_len(parts) as u64).bytes());
        parts.iter().for_each(|part| self.0.extend_from_slice(part));
    }
}
