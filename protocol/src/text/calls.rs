//! The text verbs that map to commands of the table (`crate::resp`). They suit interactive use:
//! times are in seconds, and `NOT_FOUND` replaces Redis's numeric codes.

use super::LineError;
use super::escape::read_word;
use super::reply::Shape;
use super::verbs::too_large;
use crate::command::{self, Check, Command, Expected, Op, TransactionBuilder, check_value};
use crate::limits::{Limits, PAGE_KEYS_MAX};
use crate::request::{Read, Request, Watch};
use crate::types::LogIndex;

/// A parsed line with one of these verbs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call<'a> {
    /// `SETEX key seconds value`
    SetFor {
        /// The key.
        key: &'a [u8],
        /// The TTL, in milliseconds.
        ms: u64,
        /// The value.
        value: &'a [u8],
    },
    /// `EXPIRE key seconds`
    Expire {
        /// The key.
        key: &'a [u8],
        /// The new TTL, in milliseconds.
        ms: u64,
    },
    /// `PERSIST key`
    Persist(&'a [u8]),
    /// `TTL key`
    Ttl(&'a [u8]),
    /// `INCR key [by]`
    Increment {
        /// The key.
        key: &'a [u8],
        /// The increment, unparsed.
        by: &'a [u8],
    },
    /// `VERSION key`
    Version(&'a [u8]),
    /// `CAS key version value`
    CompareAndSet {
        /// The key.
        key: &'a [u8],
        /// The version that it must have, as it was written; 0: it must be absent.
        version: &'a [u8],
        /// The value.
        value: &'a [u8],
    },
    /// `LIST prefix [limit=N] [after=key]`
    List {
        /// The key prefix, still escaped.
        prefix: &'a [u8],
        /// The most keys.
        limit: usize,
        /// The key to resume after, still escaped.
        after: Option<&'a [u8]>,
    },
    /// `WATCH [prefix [from=version] [types=all]]`
    Watch {
        /// The key prefix, still escaped.
        prefix: &'a [u8],
        /// Reports changes after this entry.
        from: Option<LogIndex>,
        /// Also reports the changes of collections.
        with_collections: bool,
    },
}

/// The syntax of a verb.
struct Form {
    verb: &'static str,
    usage: &'static str,
    /// The maximum number of arguments.
    words_max: usize,
    /// Whether the last argument is a value, which takes the rest of the line, including spaces.
    has_value: bool,
}

const fn form(verb: &'static str, usage: &'static str, words_max: usize, has_value: bool) -> Form {
    Form { verb, usage, words_max, has_value }
}

const FORMS: [Form; 9] = [
    form("SETEX", "SETEX key seconds value", 3, true),
    form("EXPIRE", "EXPIRE key seconds", 2, false),
    form("PERSIST", "PERSIST key", 1, false),
    form("TTL", "TTL key", 1, false),
    form("INCR", "INCR key [by]", 2, false),
    form("VERSION", "VERSION key", 1, false),
    form("CAS", "CAS key version value", 3, true),
    form("LIST", "LIST prefix [limit=N] [after=key], with \\x20 for a space", 3, false),
    form("WATCH", "WATCH [prefix [from=version] [types=all]]", 3, false),
];

impl Form {
    fn of(verb: &[u8]) -> Option<&'static Form> {
        FORMS.iter().find(|form| verb.eq_ignore_ascii_case(form.verb.as_bytes()))
    }
}

impl<'a> Call<'a> {
    /// Parses the text after a verb. Returns `None` for an unknown verb.
    pub(super) fn parse(
        verb: &[u8],
        arguments: Option<&'a [u8]>,
        limits: &Limits,
    ) -> Option<Result<Call<'a>, LineError<'a>>> {
        let form = Form::of(verb)?;
        let (mut words, mut count) = ([&[][..]; 3], 0);
        for word in arguments.into_iter().flat_map(|all| all.splitn(form.words_max, |b| *b == b' '))
        {
            words[count] = word;
            count += 1;
        }
        let words = &words[..count];
        if !form.has_value && words.last().is_some_and(|last| last.contains(&b' ')) {
            return Some(Err(LineError::Usage(form.usage)));
        }
        Call::from_words(verb, words, limits)
    }

    /// Parses a verb with its arguments. Returns `None` for an unknown verb.
    #[must_use]
    pub fn from_words(
        verb: &[u8],
        words: &[&'a [u8]],
        limits: &Limits,
    ) -> Option<Result<Call<'a>, LineError<'a>>> {
        let form = Form::of(verb)?;
        let usage = LineError::Usage(form.usage);
        Some(Call::of(form, words).ok_or(usage).and_then(|call| call.check(limits).map(|()| call)))
    }

    fn of(form: &Form, words: &[&'a [u8]]) -> Option<Call<'a>> {
        match form.verb {
            "LIST" => return list(words),
            "WATCH" => return watch(words),
            _ => {}
        }
        let but_value = &words[..words.len() - usize::from(form.has_value && !words.is_empty())];
        if but_value.iter().any(|word| word.is_empty()) {
            return None;
        }
        Some(match (form.verb, words) {
            ("SETEX", &[key, seconds, value]) => {
                Call::SetFor { key, ms: milliseconds(seconds)?, value }
            }
            ("EXPIRE", &[key, seconds]) => Call::Expire { key, ms: milliseconds(seconds)? },
            ("PERSIST", &[key]) => Call::Persist(key),
            ("TTL", &[key]) => Call::Ttl(key),
            ("INCR", &[key]) => Call::Increment { key, by: b"1" },
            ("INCR", &[key, by]) => Call::Increment { key, by },
            ("VERSION", &[key]) => Call::Version(key),
            ("CAS", &[key, version, value]) => Call::CompareAndSet { key, version, value },
            _ => return None,
        })
    }

    fn check(&self, limits: &Limits) -> Result<(), LineError<'a>> {
        let (key, value): (&[u8], &[u8]) = match *self {
            Call::SetFor { key, value, .. } | Call::CompareAndSet { key, value, .. } => {
                (key, value)
            }
            Call::Expire { key, .. } | Call::Increment { key, .. } => (key, &[]),
            Call::Persist(key) | Call::Ttl(key) | Call::Version(key) => (key, &[]),
            // An overlong prefix simply matches no key.
            Call::List { .. } => (&[], &[]),
            Call::Watch { prefix, .. } => (prefix, &[]),
        };
        command::check_key(key, limits).and(check_value(value, limits)).map_err(too_large)
    }

    /// Returns the reply format.
    #[must_use]
    pub fn shape(&self) -> Shape {
        match self {
            Call::SetFor { .. } | Call::Watch { .. } => Shape::Done,
            Call::Expire { .. } | Call::Persist(_) => Shape::Found,
            Call::Ttl(_) => Shape::Ttl,
            Call::Increment { .. } => Shape::Value,
            Call::Version(_) => Shape::Version,
            Call::CompareAndSet { .. } => Shape::Compared,
            Call::List { .. } => Shape::Keys,
        }
    }

    /// The request, whose command is put together in `scratch`.
    pub fn request<'s>(&self, scratch: &'s mut Vec<u8>) -> Request<'s> {
        scratch.clear();
        match *self {
            Call::SetFor { key, ms, value } => {
                write(&[b"SET", key, value, b"PX", ms.to_string().as_bytes()], scratch)
            }
            Call::Expire { key, ms } => {
                write(&[b"PEXPIRE", key, ms.to_string().as_bytes()], scratch)
            }
            Call::Persist(key) => persist(key, scratch),
            Call::Ttl(key) => read(&[b"PTTL", key], scratch),
            Call::Increment { key, by } => write(&[b"INCRBY", key, by], scratch),
            Call::Version(key) => read(&[b"VERSION", key], scratch),
            Call::CompareAndSet { key, version, value } => {
                write(&[b"CAS", key, version, value], scratch)
            }
            Call::List { prefix, limit, after } => {
                let bytes = |word| {
                    let mut bytes = Vec::new();
                    read_word(word, &mut bytes).expect("the word was validated when it was parsed");
                    bytes
                };
                let (prefix, after) = (bytes(prefix), after.map(bytes));
                let limit = limit.min(PAGE_KEYS_MAX).to_string();
                let mut words = vec![b"LIST", &prefix[..], b"LIMIT", limit.as_bytes()];
                words.extend(after.iter().flat_map(|after| [&b"AFTER"[..], after]));
                read(&words, scratch)
            }
            Call::Watch { prefix, from, .. } => {
                read_word(prefix, scratch).expect("the word was validated when it was parsed");
                Request::Watch(Watch { database: 0, prefix: scratch, is_whole_key: false, from })
            }
        }
    }
}

fn call<'s>(words: &[&[u8]], scratch: &'s mut Vec<u8>) -> command::Call<'s> {
    command::Call::encode(0, words.iter().copied(), scratch);
    command::Call::written(scratch)
}

fn write<'s>(words: &[&[u8]], scratch: &'s mut Vec<u8>) -> Request<'s> {
    Request::Write(Command::new(Op::Call(call(words, scratch))))
}

fn read<'s>(words: &[&[u8]], scratch: &'s mut Vec<u8>) -> Request<'s> {
    Request::Read(Read::Call(call(words, scratch)))
}

/// Adds an existence check, because PERSIST returns 0 both for a missing key and for one without a
/// TTL.
fn persist<'s>(key: &[u8], scratch: &'s mut Vec<u8>) -> Request<'s> {
    let mut transaction = TransactionBuilder::default();
    transaction.check(&Check { database: 0, key, expected: Expected::Exists(true) });
    transaction.call(0, [b"PERSIST", key].into_iter());
    transaction.encode(scratch);
    let transaction = command::Transaction::decode(scratch).expect("just written");
    Request::Write(Command::new(Op::Transaction(transaction)))
}

/// The first word is the prefix, even if empty. Without words, the prefix is empty.
fn list<'a>(words: &[&'a [u8]]) -> Option<Call<'a>> {
    let (prefix, options) = match words {
        [prefix, options @ ..] => (*prefix, options),
        [] => (&[][..], &[][..]),
    };
    let (mut limit, mut after) = (None, None);
    for option in options {
        let is_first = match (option.strip_prefix(b"limit="), option.strip_prefix(b"after=")) {
            (Some(count), _) => {
                let is_plain = count.iter().all(u8::is_ascii_digit);
                let count = str::from_utf8(count).ok().filter(|_| is_plain)?.parse().ok()?;
                limit.replace(count).is_none() && count > 0
            }
            (_, Some(key)) => {
                after.replace(key).is_none() && read_word(key, &mut Vec::new()).is_some()
            }
            (None, None) => false,
        };
        if !is_first {
            return None;
        }
    }
    read_word(prefix, &mut Vec::new())?;
    Some(Call::List { prefix, limit: limit.unwrap_or(PAGE_KEYS_MAX), after })
}

/// The prefix may be empty: no arguments, or only a space before `from`.
fn watch<'a>(words: &[&'a [u8]]) -> Option<Call<'a>> {
    let (words, with_collections) = match words {
        [rest @ .., b"types=all"] if !rest.is_empty() => (rest, true),
        _ => (words, false),
    };
    let (prefix, from) = match *words {
        [] => (&[][..], None),
        [prefix] => (prefix, None),
        [prefix, from] => (prefix, Some(from.strip_prefix(b"from=")?)),
        _ => return None,
    };
    read_word(prefix, &mut Vec::new())?;
    let from = from.map(|from| str::from_utf8(from).ok()?.parse().ok().map(LogIndex));
    match from {
        Some(None) => None,
        from => Some(Call::Watch { prefix, from: from.flatten(), with_collections }),
    }
}

/// Parses decimal seconds with an optional fraction. Rounds up to a millisecond, so that a key
/// never expires early.
fn milliseconds(seconds: &[u8]) -> Option<u64> {
    let seconds = str::from_utf8(seconds).ok()?;
    let (whole, fraction) = seconds.split_once('.').unwrap_or((seconds, "0"));
    let are_digits = |word: &str| !word.is_empty() && word.bytes().all(|b| b.is_ascii_digit());
    if !are_digits(whole) || !are_digits(fraction) {
        return None;
    }
    let (ms, below) = fraction.split_at(fraction.len().min(3));
    let ms = format!("{ms:0<3}").parse::<u64>().expect("three digits");
    let rest = u64::from(below.bytes().any(|digit| digit != b'0'));
    let ms = whole.parse::<u64>().ok()?.checked_mul(1000)?.checked_add(ms + rest)?;
    // Commands take signed 64-bit integers.
    i64::try_from(ms).is_ok().then_some(ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seconds_may_have_a_fraction() {
        for (seconds, ms) in [
            ("5", Some(5000)),
            ("0", Some(0)),
            ("0.5", Some(500)),
            ("12.345", Some(12_345)),
            ("1.05", Some(1050)),
            ("0.0001", Some(1)),
            ("1.0000", Some(1000)),
            ("9223372036854775", Some(9_223_372_036_854_775_000)),
            ("9223372036854776", None),
            ("99999999999999999999", None),
            ("", None),
            (".5", None),
            ("5.", None),
            ("-1", None),
            ("+1", None),
            ("1e3", None),
            ("1.2.3", None),
        ] {
            assert_eq!(milliseconds(seconds.as_bytes()), ms, "{seconds:?}");
        }
    }
}
