//! The condition and expiry options of commands that write a value.

use kvorum_protocol::resp::Arguments;
use kvorum_protocol::types::LogTimeMs;

use crate::command_error::CommandError;
use crate::keyspace::Found;
use crate::spec::{Argument, Kind, argument, optional, token, word};
use crate::words::{Unit, deadline, is};

/// Describes a choice of expiry options, for COMMAND DOCS.
pub(crate) const fn lifetime(alternatives: &'static [Argument]) -> Argument {
    optional(argument("expiration", Kind::OneOf(alternatives)))
}

pub(crate) const EX: Argument = token("EX", "seconds", Kind::Integer);
pub(crate) const PX: Argument = token("PX", "milliseconds", Kind::Integer);
pub(crate) const EXAT: Argument = token("EXAT", "unix-time-seconds", Kind::Integer);
pub(crate) const PXAT: Argument = token("PXAT", "unix-time-milliseconds", Kind::Integer);
pub(crate) const KEEPTTL: Argument = word("keepttl", "KEEPTTL");

pub(crate) const NX_OR_XX: Argument =
    optional(argument("condition", Kind::OneOf(&[word("nx", "NX"), word("xx", "XX")])));

/// The conditions that compare a value or its digest.
pub(crate) const IFEQ: Argument = token("IFEQ", "comparison-value", Kind::String);
pub(crate) const IFNE: Argument = token("IFNE", "comparison-value", Kind::String);
pub(crate) const IFDEQ: Argument = token("IFDEQ", "comparison-digest", Kind::String);
pub(crate) const IFDNE: Argument = token("IFDNE", "comparison-digest", Kind::String);

/// The precondition of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Condition<'a> {
    Always,
    Absent,
    Exists,
    Equals(&'a [u8]),
    Differs(&'a [u8]),
    DigestEquals(u64),
    DigestDiffers(u64),
}

impl<'a> Condition<'a> {
    /// Parses a comparison option and its operand. Returns `None` if `name` is not one.
    pub(crate) fn comparison(
        name: &[u8],
        words: &mut impl Iterator<Item = &'a [u8]>,
    ) -> Result<Option<Condition<'a>>, CommandError<'a>> {
        let make: fn(&'a [u8]) -> Result<Condition<'a>, CommandError<'a>> = match name {
            name if is(name, "IFEQ") => |word| Ok(Condition::Equals(word)),
            name if is(name, "IFNE") => |word| Ok(Condition::Differs(word)),
            name if is(name, "IFDEQ") => |word| digest_in(word).map(Condition::DigestEquals),
            name if is(name, "IFDNE") => |word| digest_in(word).map(Condition::DigestDiffers),
            _ => return Ok(None),
        };
        make(words.next().ok_or(CommandError::Syntax)?).map(Some)
    }

    pub(crate) fn holds(self, found: Option<&Found<'_>>) -> Result<bool, CommandError<'static>> {
        let value = || found.map(Found::string).transpose();
        Ok(match self {
            Condition::Always => true,
            Condition::Absent => found.is_none(),
            Condition::Exists => found.is_some(),
            Condition::Equals(other) => value()? == Some(other),
            // As in Redis: an absent key differs from every value.
            Condition::Differs(other) => value()? != Some(other),
            Condition::DigestEquals(other) => value()?.map(digest) == Some(other),
            Condition::DigestDiffers(other) => value()?.map(digest) != Some(other),
        })
    }
}

/// Returns the 64-bit XXH3 hash that `DIGEST` reports.
pub(crate) fn digest(value: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(value)
}

fn digest_in(word: &[u8]) -> Result<u64, CommandError<'static>> {
    let is_digest = word.len() == 16 && word.iter().all(u8::is_ascii_hexdigit);
    let digits = std::str::from_utf8(word).ok().filter(|_| is_digest);
    let digest = digits.and_then(|digits| u64::from_str_radix(digits, 16).ok());
    digest.ok_or(CommandError::Words("ERR a digest has exactly 16 hexadecimal characters"))
}

/// The effect of a write on a key's expiry time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lifetime<'a> {
    /// No expiry option was given.
    Unspecified,
    /// Keeps the expiry time (`KEEPTTL`).
    Kept,
    /// Removes the expiry time (`PERSIST`).
    Endless,
    /// Sets the expiry time from this unit and number.
    Until(Unit, &'a [u8]),
}

impl<'a> Lifetime<'a> {
    /// Returns whether a new expiry time was given.
    pub(crate) fn is_given(self) -> bool {
        matches!(self, Lifetime::Until(..))
    }

    /// Returns the key's expiry time after the write, given the previous one.
    pub(crate) fn deadline(
        self,
        command: &'static str,
        now: LogTimeMs,
        before: Option<LogTimeMs>,
    ) -> Result<Option<LogTimeMs>, CommandError<'a>> {
        match self {
            Lifetime::Unspecified | Lifetime::Endless => Ok(None),
            Lifetime::Kept => Ok(before),
            Lifetime::Until(unit, number) => deadline(command, unit, number, now).map(Some),
        }
    }
}

/// The options after the value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Options<'a> {
    pub(crate) condition: Condition<'a>,
    pub(crate) lifetime: Lifetime<'a>,
    /// `GET`: reply with the previous value.
    pub(crate) gets: bool,
}

/// The options that a command accepts besides `EX`, `PX`, `EXAT` and `PXAT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Known {
    /// All but `PERSIST`.
    Set,
    /// `PERSIST`.
    Getex,
    /// `KEEPTTL`.
    Cas,
    /// `KEEPTTL`, `NX` and `XX`.
    Msetex,
}

impl<'a> Options<'a> {
    /// Parses the arguments from `first` on. An expiry option may be repeated, and the last one
    /// wins, as in Redis.
    pub(crate) fn read(
        args: Arguments<'a>,
        first: usize,
        known: Known,
    ) -> Result<Options<'a>, CommandError<'a>> {
        let mut options =
            Options { condition: Condition::Always, lifetime: Lifetime::Unspecified, gets: false };
        let mut words = args.from(first);
        while let Some(word) = words.next() {
            if let Some(lifetime) = lifetime_in(word, known) {
                let lifetime = match lifetime {
                    Lifetime::Until(unit, _) => {
                        Lifetime::Until(unit, words.next().ok_or(CommandError::Syntax)?)
                    }
                    other => other,
                };
                options.take_lifetime(lifetime)?;
            } else if !matches!(known, Known::Set | Known::Msetex) {
                return Err(CommandError::Syntax);
            } else if is(word, "NX") {
                options.take_condition(Condition::Absent)?;
            } else if is(word, "XX") {
                options.take_condition(Condition::Exists)?;
            } else if known != Known::Set {
                return Err(CommandError::Syntax);
            } else if is(word, "GET") {
                options.gets = true;
            } else {
                let condition = Condition::comparison(word, &mut words)?;
                options.take_condition(condition.ok_or(CommandError::Syntax)?)?;
            }
        }
        Ok(options)
    }

    fn take_condition(&mut self, condition: Condition<'a>) -> Result<(), CommandError<'a>> {
        if self.condition != Condition::Always && self.condition != condition {
            return Err(CommandError::Syntax);
        }
        self.condition = condition;
        Ok(())
    }

    fn take_lifetime(&mut self, lifetime: Lifetime<'a>) -> Result<(), CommandError<'a>> {
        let is_same_kind = match (self.lifetime, lifetime) {
            (Lifetime::Unspecified, _) => true,
            (Lifetime::Until(one, _), Lifetime::Until(other, _)) => one == other,
            (one, other) => one == other,
        };
        if !is_same_kind {
            return Err(CommandError::Syntax);
        }
        self.lifetime = lifetime;
        Ok(())
    }
}

/// Parses the name of an expiry option. The caller reads its number.
fn lifetime_in<'a>(word: &[u8], known: Known) -> Option<Lifetime<'a>> {
    if is(word, "KEEPTTL") && known != Known::Getex {
        return Some(Lifetime::Kept);
    }
    if is(word, "PERSIST") && known == Known::Getex {
        return Some(Lifetime::Endless);
    }
    Unit::of_option(word).map(|unit| Lifetime::Until(unit, &[]))
}
