//! Entry ids, and numbers as text.

use std::fmt;
use std::ops::Deref;

/// The id of a stream entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId {
    /// The first part, which is usually a time in Unix milliseconds.
    pub ms: u64,
    /// The sequence number within that millisecond.
    pub seq: u64,
}

impl StreamId {
    /// `0-0`, which no entry has.
    pub const MIN: Self = Self { ms: 0, seq: 0 };
    /// The greatest id.
    pub const MAX: Self = Self { ms: u64::MAX, seq: u64::MAX };

    /// Returns the next greater id.
    pub fn next(self) -> Option<Self> {
        self.to_number().checked_add(1).map(Self::from_number)
    }

    /// Returns the next smaller id.
    pub fn previous(self) -> Option<Self> {
        self.to_number().checked_sub(1).map(Self::from_number)
    }

    /// Returns both parts as big-endian numbers, which sort like the id.
    pub fn to_bytes(self) -> [u8; 16] {
        self.to_number().to_be_bytes()
    }

    /// The inverse of [`Self::to_bytes`].
    pub fn from_bytes(bytes: [u8; 16]) -> Self {
        Self::from_number(u128::from_be_bytes(bytes))
    }

    /// Returns `ms-seq` without allocating.
    pub fn text(self) -> Text<'static> {
        let mut digits = Digits::default();
        digits.prepend_number(self.seq);
        digits.prepend(b'-');
        digits.prepend_number(self.ms);
        Text(Repr::Digits(digits))
    }

    fn to_number(self) -> u128 {
        u128::from(self.ms) << 64 | u128::from(self.seq)
    }

    #[expect(clippy::cast_possible_truncation, reason = "it takes the lower half")]
    fn from_number(number: u128) -> Self {
        Self { ms: (number >> 64) as u64, seq: number as u64 }
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ms, self.seq)
    }
}

/// Bytes that are borrowed from a stream, or formatted from a number that it stores in binary.
#[derive(Clone, Copy, Debug)]
pub struct Text<'a>(Repr<'a>);

#[derive(Clone, Copy, Debug)]
enum Repr<'a> {
    Borrowed(&'a [u8]),
    Digits(Digits),
}

impl<'a> Text<'a> {
    pub(super) fn borrowed(bytes: &'a [u8]) -> Self {
        Self(Repr::Borrowed(bytes))
    }

    pub(super) fn integer(magnitude: u64, is_negative: bool) -> Self {
        let mut digits = Digits::default();
        digits.prepend_number(magnitude);
        if is_negative {
            digits.prepend(b'-');
        }
        Self(Repr::Digits(digits))
    }
}

impl Deref for Text<'_> {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match &self.0 {
            Repr::Borrowed(bytes) => bytes,
            Repr::Digits(digits) => &digits.bytes[digits.start..],
        }
    }
}

/// The length of [`StreamId::MAX`] as text.
const DIGITS_MAX: usize = 41;

/// A buffer that is filled from its end.
#[derive(Clone, Copy, Debug)]
struct Digits {
    bytes: [u8; DIGITS_MAX],
    start: usize,
}

impl Default for Digits {
    fn default() -> Self {
        Self { bytes: [0; DIGITS_MAX], start: DIGITS_MAX }
    }
}

impl Digits {
    fn prepend(&mut self, byte: u8) {
        self.start -= 1;
        self.bytes[self.start] = byte;
    }

    fn prepend_number(&mut self, number: u64) {
        let mut buffer = itoa::Buffer::new();
        let digits = buffer.format(number).as_bytes();
        self.start -= digits.len();
        self.bytes[self.start..][..digits.len()].copy_from_slice(digits);
    }
}
