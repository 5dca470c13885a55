//! Reads canonical text in place. Malformed text gives arbitrary values, but never a panic.

use std::borrow::Cow;
use std::collections::BTreeMap;

use kvorum_protocol::limits::JSON_DEPTH_MAX;

use crate::number::Number;
use crate::{Result, Work};

/// The end of a container is searched in blocks of this length, with a bit for each byte.
const BLOCK_BYTES: usize = 64;

/// The canonical text of one value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Json<'a>(&'a [u8]);

/// The type of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "these are the types of JSON")]
pub enum Type {
    Null,
    Boolean,
    Number,
    String,
    Array,
    Object,
}

impl<'a> Json<'a> {
    /// The value `null`.
    pub const NULL: Json<'static> = Json(b"null");

    /// Wraps text that is canonical, or has passed [`Json::is_bounded`].
    #[inline]
    pub fn new(text: &'a [u8]) -> Json<'a> {
        Json(text)
    }

    /// Whether untrusted text is one value within the limit of levels, which bounds all recursion.
    /// This is much faster than parsing it.
    pub fn is_bounded(text: &[u8]) -> bool {
        let (mut at, mut depth) = (0, 0_usize);
        while let Some(byte) = text.get(at).filter(|_| depth <= JSON_DEPTH_MAX) {
            match byte {
                b'"' => at = string_end(text, at) - 1,
                b'[' | b'{' => depth += 1,
                b']' | b'}' => depth = depth.wrapping_sub(1),
                _ => {}
            }
            at += 1;
        }
        depth == 0 && at > 0 && value_len(text) == text.len()
    }

    /// Returns the text.
    #[inline]
    pub fn text(self) -> &'a [u8] {
        self.0
    }

    /// Returns the type.
    #[inline]
    pub fn kind(self) -> Type {
        match self.0 {
            [b'{', .., b'}'] => Type::Object,
            [b'[', .., b']'] => Type::Array,
            [b'"', .., b'"'] => Type::String,
            [b't' | b'f', ..] => Type::Boolean,
            [b'-' | b'0'..=b'9', ..] => Type::Number,
            _ => Type::Null,
        }
    }

    /// Returns the name that `JSON.TYPE` reports.
    pub fn type_name(self) -> &'static str {
        match self.kind() {
            Type::Null => "null",
            Type::Boolean => "boolean",
            Type::Number if matches!(self.number(), Some(Number::Integer(_))) => "integer",
            Type::Number => "number",
            Type::String => "string",
            Type::Array => "array",
            Type::Object => "object",
        }
    }

    /// Whether it is an array or an object.
    #[inline]
    pub fn is_container(self) -> bool {
        matches!(self.kind(), Type::Array | Type::Object)
    }

    /// Returns the text between the brackets or the quotes.
    #[inline]
    pub fn inner(self) -> &'a [u8] {
        if let [_, inner @ .., _] = self.0 { inner } else { &self.0[..0] }
    }

    /// Returns the value if it is a number.
    pub fn number(self) -> Option<Number> {
        Number::parse((self.kind() == Type::Number).then_some(self.0)?)
    }

    /// Returns the unescaped bytes if it is a string.
    pub fn string(self) -> Option<Cow<'a, [u8]>> {
        let mut rest = (self.kind() == Type::String).then(|| self.inner())?;
        if !rest.contains(&b'\\') {
            return Some(rest.into());
        }
        let mut out = Vec::with_capacity(rest.len());
        while !rest.is_empty() {
            let (byte, len) = match *rest {
                [b'\\', b'u', _, _, high, low, ..] => {
                    (hexadecimal(&[high, low]).unwrap_or(0).to_le_bytes()[0], 6)
                }
                [b'\\', letter, ..] => (unescaped(letter).unwrap_or(letter), 2),
                _ => (rest[0], 1),
            };
            out.push(byte);
            rest = &rest[len..];
        }
        Some(out.into())
    }

    /// Returns the members of an object, or the elements of an array with empty names.
    #[inline]
    pub fn members(self) -> impl Iterator<Item = (Json<'a>, Json<'a>)> + Clone {
        members_in(
            if self.is_container() { self.inner() } else { &[] },
            self.kind() == Type::Object,
        )
    }

    /// Returns the values in an array or an object.
    #[inline]
    pub fn children(self) -> impl Iterator<Item = Json<'a>> + Clone {
        self.members().map(|(_, value)| value)
    }

    /// Compares two values, whose members may have different orders. `1` is not `1.0`.
    ///
    /// # Errors
    /// The work is used up.
    pub fn equals(self, other: Json<'_>, work: &mut Work) -> Result<bool> {
        if (self.0.len(), self.kind()) != (other.0.len(), other.kind()) {
            return Ok(false);
        }
        work.spend(2 * self.0.len())?;
        if self.0 == other.0 || !self.is_container() {
            return Ok(self.0 == other.0);
        }
        let (named, mut elements) = (other.by_name(work)?, other.children());
        for (name, value) in self.members() {
            let partner =
                if name.0.is_empty() { elements.next() } else { named.get(&name).copied() };
            if !partner.map_or(Ok(false), |partner| value.equals(partner, work))? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Indexes the members of an object.
    pub(crate) fn by_name(self, work: &mut Work) -> Result<BTreeMap<Json<'a>, Json<'a>>> {
        const INSERTION_BYTES: usize = 128;
        let members = self.members().take_while(|_| self.kind() == Type::Object);
        members.map(|member| work.spend(INSERTION_BYTES).map(|()| member)).collect()
    }
}

/// Returns the members in the text between two brackets, or in a part of that.
#[inline]
pub(crate) fn members_in(
    mut list: &[u8],
    has_names: bool,
) -> impl Iterator<Item = (Json<'_>, Json<'_>)> + Clone {
    std::iter::from_fn(move || {
        list.first()?;
        let name = if has_names { take(&mut list) } else { Json(&list[..0]) };
        Some((name, take(&mut list)))
    })
}

/// Removes a value and the separator after it.
#[inline(always)]
fn take<'a>(rest: &mut &'a [u8]) -> Json<'a> {
    let (value, after) = rest.split_at(value_len(rest));
    *rest = after.strip_prefix(b",").or(after.strip_prefix(b":")).unwrap_or(&after[after.len()..]);
    Json(value)
}

/// Returns the length of the value at the start of a text.
#[inline(always)]
pub(crate) fn value_len(text: &[u8]) -> usize {
    match text.first() {
        Some(b'"') => string_end(text, 0),
        Some(b'[' | b'{') => container_len(text),
        _ => text.iter().position(|byte| matches!(byte, b',' | b'"')).unwrap_or(text.len()),
    }
}

fn container_len(text: &[u8]) -> usize {
    let (mut at, mut depth) = (1, 1_usize);
    let mut is_last = |bracket| {
        depth = if matches!(bracket, b'[' | b'{') { depth + 1 } else { depth - 1 };
        depth == 0
    };
    while at < text.len() {
        let end = text.len().min(at + BLOCK_BYTES);
        if let Some((mut brackets, ends_in_string)) = text[at..].first_chunk().and_then(scan) {
            while brackets != 0 {
                let place = at + brackets.trailing_zeros() as usize;
                if is_last(text[place]) {
                    return place + 1;
                }
                brackets &= brackets - 1;
            }
            at = if ends_in_string { string_end(text, end - 1) } else { end };
        }
        while at < end {
            match text[at] {
                b'"' => at = string_end(text, at),
                byte if is_bracket(byte) && is_last(byte) => return at + 1,
                _ => at += 1,
            }
        }
    }
    at
}

#[inline(always)]
fn is_bracket(byte: u8) -> bool {
    (byte | 0x20 == b'{') | (byte | 0x20 == b'}')
}

/// Scans a block that starts outside a string, unless it has escapes. Returns a bit for each
/// bracket outside the strings, and whether it ends in one. The compiler vectorizes the
/// comparisons.
#[inline(always)]
fn scan(block: &[u8; BLOCK_BYTES]) -> Option<(u64, bool)> {
    if block.iter().fold(false, |any, byte| any | (*byte == b'\\') | (*byte < 0x20)) {
        return None;
    }
    let quotes = bits(block, |byte| byte == b'"');
    // Each bit becomes the parity of the quotes up to it.
    let strings = (0..6).fold(quotes, |parity, step| parity ^ parity << (1 << step));
    Some((bits(block, is_bracket) & !strings, strings >> 63 == 1))
}

/// Returns a bit for each byte that passes a test.
#[inline(always)]
fn bits(block: &[u8; BLOCK_BYTES], test: impl Fn(u8) -> bool) -> u64 {
    /// Moves the lowest bit of each byte into the highest byte of a product.
    const GATHER: u64 = 0x0102_0408_1020_4080;
    let flags = block.map(|byte| u8::from(test(byte)));
    let words = flags.as_chunks().0.iter().map(|word| u64::from_le_bytes(*word));
    words.rfold(0, |bits, word| bits << 8 | word.wrapping_mul(GATHER) >> 56)
}

/// Returns the offset after the string whose opening quote is at `at`.
#[inline(always)]
pub(crate) fn string_end(text: &[u8], mut at: usize) -> usize {
    loop {
        at = plain_end(text, at + 1);
        match text.get(at) {
            Some(b'"') => return at + 1,
            Some(_) => at += 1,
            None => return text.len(),
        }
    }
}

/// Returns the offset of the first quote, backslash or control character from `at` on, or else one
/// that is not within the text. It tests eight bytes at once; most strings are too short for more.
#[inline(always)]
pub(crate) fn plain_end(text: &[u8], mut at: usize) -> usize {
    const ONES: u64 = u64::MAX / 255;
    while let Some(word) = text.get(at..).and_then(<[u8]>::first_chunk) {
        let word = u64::from_le_bytes(*word);
        // Flipping this bit makes the quote the byte after the control characters.
        let low = (word ^ (2 * ONES)).wrapping_sub(0x21 * ONES);
        let backslash = (word ^ (u64::from(b'\\') * ONES)).wrapping_sub(ONES);
        match (low | backslash) & !word & (0x80 * ONES) {
            0 => at += 8,
            found => return at + found.trailing_zeros() as usize / 8,
        }
    }
    while text.get(at).is_some_and(|byte| !matches!(byte, b'"' | b'\\' | ..0x20)) {
        at += 1;
    }
    at
}

/// Each letter that can follow a backslash in canonical text, with its byte.
pub(crate) const ESCAPES: [(u8, u8); 7] = [
    (b'"', b'"'),
    (b'\\', b'\\'),
    (b'n', b'\n'),
    (b'r', b'\r'),
    (b't', b'\t'),
    (b'b', 8),
    (b'f', 12),
];

pub(crate) fn unescaped(letter: u8) -> Option<u8> {
    ESCAPES.iter().find(|escape| escape.0 == letter).map(|escape| escape.1)
}

pub(crate) fn hexadecimal(digits: &[u8]) -> Option<u32> {
    digits.iter().try_fold(0, |sum, digit| Some(sum << 4 | char::from(*digit).to_digit(16)?))
}
