//! Converts JSON to canonical text in one pass.

use kvorum_protocol::limits::{JSON_DEPTH_MAX, VALUE_BYTES_MAX};

use crate::number::Number;
use crate::value::{ESCAPES, Json, hexadecimal, plain_end, unescaped};
use crate::{Error, Result};

/// Up to this many names are compared in pairs, and more are sorted.
const PAIRED_NAMES_MAX: usize = 24;

/// A decimal with up to this many digits is the shortest one for its float.
const EXACT_DIGITS: usize = 15;

/// A parsed value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Document {
    /// Its canonical text.
    pub text: Vec<u8>,
    /// The number of its levels of arrays and objects, including those of overwritten members.
    pub depth: usize,
}

impl Document {
    /// Parses untrusted text. A repeated name keeps its first position and its last value.
    ///
    /// # Errors
    /// It is not one JSON value in UTF-8, or exceeds a limit.
    pub fn parse(input: &[u8]) -> Result<Document> {
        let out = Vec::with_capacity(input.len());
        let mut parser = Parser { input, at: 0, out, names: Vec::new(), depth: 0 };
        if let Err(error) = str::from_utf8(input) {
            parser.at = error.valid_up_to();
            return Err(parser.error("invalid UTF-8"));
        }
        parser.value(0)?;
        match parser.peek() {
            Some(_) => Err(parser.error("trailing characters")),
            None => Ok(Document { text: parser.out, depth: parser.depth }),
        }
    }

    /// Borrows the value.
    #[inline]
    pub fn json(&self) -> Json<'_> {
        Json::new(&self.text)
    }
}

/// Appends a string with its quotes.
pub fn put_string(bytes: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    bytes.iter().for_each(|byte| put_escaped(*byte, out));
    out.push(b'"');
}

#[inline]
fn put_escaped(byte: u8, out: &mut Vec<u8>) {
    if !matches!(byte, b'"' | b'\\' | ..0x20) {
        return out.push(byte);
    }
    let digit = b"0123456789abcdef"[usize::from(byte & 15)];
    match ESCAPES.iter().find(|escape| escape.1 == byte) {
        Some((letter, _)) => out.extend([b'\\', *letter]),
        None => out.extend([b'\\', b'u', b'0', b'0', b'0' + (byte >> 4), digit]),
    }
}

/// The place of a name in the output, and a hash that saves most comparisons.
#[derive(Clone, Copy)]
struct Name {
    hash: u32,
    start: u32,
    end: u32,
}

struct Parser<'a> {
    input: &'a [u8],
    at: usize,
    out: Vec<u8>,
    /// The names of the open objects.
    names: Vec<Name>,
    depth: usize,
}

impl Parser<'_> {
    #[cold]
    fn error(&self, what: &'static str) -> Error {
        let what = if self.at < self.input.len() { what } else { "EOF while parsing a value" };
        let mut lines = self.input[..self.input.len().min(self.at + 1)].rsplit(|it| *it == b'\n');
        let column = lines.next().map_or(0, <[u8]>::len);
        Error::Syntax(what, 1 + lines.count(), column)
    }

    /// Skips whitespace, and returns the next byte.
    #[inline(always)]
    fn peek(&mut self) -> Option<u8> {
        loop {
            match *self.input.get(self.at)? {
                b' ' | b'\n' | b'\r' | b'\t' => self.at += 1,
                byte => return Some(byte),
            }
        }
    }

    /// Copies the next byte if it is this one, and returns whether it is.
    #[inline(always)]
    fn copies(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == Some(byte);
        if is_next {
            self.out.push(byte);
            self.at += 1;
        }
        is_next
    }

    #[inline(always)]
    fn value(&mut self, depth: usize) -> Result {
        match self.peek() {
            Some(b'"') => self.string()?,
            Some(b'-' | b'0'..=b'9') => self.number()?,
            Some(b'[') => self.container(*b"[]", depth + 1)?,
            Some(b'{') => self.container(*b"{}", depth + 1)?,
            _ => {
                let mut words = [&b"true"[..], b"false", b"null"].into_iter();
                let word = words.find(|word| self.input[self.at..].starts_with(word));
                let word = word.ok_or_else(|| self.error("expected value"))?;
                self.out.extend_from_slice(word);
                self.at += word.len();
            }
        }
        if self.out.len() > VALUE_BYTES_MAX { Err(Error::TooLarge) } else { Ok(()) }
    }

    fn container(&mut self, [open, close]: [u8; 2], depth: usize) -> Result {
        if depth > JSON_DEPTH_MAX {
            return Err(Error::TooDeep);
        }
        self.depth = self.depth.max(depth);
        let (first, is_object) = (self.names.len(), open == b'{');
        self.copies(open);
        let mut has_more = self.peek() != Some(close);
        while has_more {
            if is_object {
                self.name()?;
            }
            self.value(depth)?;
            has_more = self.copies(b',');
        }
        let names = &self.names[first..];
        let is_repeated = |at: usize| names[..at].iter().any(|it| it.hash == names[at].hash);
        if names.len() > PAIRED_NAMES_MAX || (1..names.len()).any(is_repeated) {
            remove_repeated(names, &mut self.out);
        }
        self.names.truncate(first);
        let expected = if is_object { "expected `,` or `}`" } else { "expected `,` or `]`" };
        if self.copies(close) { Ok(()) } else { Err(self.error(expected)) }
    }

    #[inline(always)]
    fn name(&mut self) -> Result {
        if self.peek() != Some(b'"') {
            return Err(self.error("key must be a string"));
        }
        let start = self.out.len();
        self.string()?;
        let mix = |hash: u32, byte: &u8| hash.rotate_left(5) ^ u32::from(*byte);
        let hash = self.out[start..].iter().fold(0, mix);
        let narrow = |at| u32::try_from(at).map_err(|_| Error::TooLarge);
        self.names.push(Name { hash, start: narrow(start)?, end: narrow(self.out.len())? });
        if self.copies(b':') { Ok(()) } else { Err(self.error("expected `:`")) }
    }

    #[inline(always)]
    fn string(&mut self) -> Result {
        let mut start = self.at;
        self.at += 1;
        loop {
            self.at = plain_end(self.input, self.at);
            let is_end = self.input.get(self.at) == Some(&b'"');
            self.at += usize::from(is_end);
            self.out.extend_from_slice(&self.input[start..self.at]);
            if is_end {
                return Ok(());
            }
            self.escape()?;
            start = self.at;
        }
    }

    fn escape(&mut self) -> Result {
        let rest = &self.input[self.at..];
        let unit = |at: usize| hexadecimal(rest.get(at..at + 6)?.strip_prefix(b"\\u")?);
        let (code, len) = match (rest, unit(0), unit(6)) {
            (_, Some(high @ 0xd800..0xdc00), Some(low @ 0xdc00..0xe000)) => {
                (Some(0x10000 + ((high & 0x3ff) << 10) + (low & 0x3ff)), 12)
            }
            (_, Some(code), _) => (Some(code), 6),
            ([b'\\', b'/', ..], ..) => (Some(b'/'.into()), 2),
            ([b'\\', letter, ..], ..) => (unescaped(*letter).map(u32::from), 2),
            _ => return Err(self.error("control character in a string")),
        };
        let character =
            code.and_then(char::from_u32).ok_or_else(|| self.error("invalid escape"))?;
        character.encode_utf8(&mut [0; 4]).bytes().for_each(|it| put_escaped(it, &mut self.out));
        self.at += len;
        Ok(())
    }

    /// Skips one of these bytes, and returns whether it has.
    #[inline(always)]
    fn skips<const N: usize>(&mut self, bytes: [u8; N]) -> bool {
        let is_next = bytes.iter().any(|byte| self.input.get(self.at) == Some(byte));
        self.at += usize::from(is_next);
        is_next
    }

    #[inline(always)]
    fn digits(&mut self) -> Result<usize> {
        let count = self.input[self.at..].iter().take_while(|it| it.is_ascii_digit()).count();
        self.at += count;
        if count > 0 { Ok(count) } else { Err(self.error("invalid number")) }
    }

    fn number(&mut self) -> Result {
        let start = self.at;
        let sign = usize::from(self.skips(*b"-"));
        let whole = if self.skips(*b"0") { 1 } else { self.digits()? };
        let decimals = if self.skips(*b".") { self.digits()? } else { 0 };
        let has_exponent = self.skips(*b"eE");
        if has_exponent {
            self.skips(*b"+-");
            self.digits()?;
        }
        let text = &self.input[start..self.at];
        let is_canonical = !has_exponent
            && whole + decimals <= EXACT_DIGITS
            && text != b"-0"
            && (decimals <= 1 || !text.ends_with(b"0") && !text[sign..].starts_with(b"0.00000"));
        if is_canonical {
            self.out.extend_from_slice(text);
        } else if let Some(number) = Number::parse(text) {
            number.put(&mut self.out);
        } else {
            self.at -= 1;
            return Err(self.error("number out of range"));
        }
        Ok(())
    }
}

/// Rewrites the members at the end of `out` if any of their names is repeated.
fn remove_repeated(names: &[Name], out: &mut Vec<u8>) {
    let start = |at: usize| names.get(at).map_or(out.len() + 1, |name| name.start as usize);
    let name = |at: &usize| (names[*at].hash, &out[start(*at)..names[*at].end as usize]);
    let mut order = Vec::from_iter(0..names.len());
    order.sort_by_key(name);
    let groups = order.chunk_by(|one, other| name(one) == name(other));
    if groups.clone().count() == names.len() {
        return;
    }
    let mut kept = Vec::from_iter(groups.map(|group| (group[0], group[group.len() - 1])));
    kept.sort_unstable();
    let members = Vec::from_iter(kept.iter().map(|(_, at)| &out[start(*at)..start(at + 1) - 1]));
    let (members, first) = (members.join(&b','), start(0));
    out.truncate(first);
    out.extend(members);
}
