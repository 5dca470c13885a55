//! The meta protocol. A request's echo is its key and its flags, which select the reply's flags.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kvorum_commands::memcached::{Expiry, Item, Mode, Options, Step};

use crate::line::{BAD_FORMAT, Line, Stop, checked_key, number, put, put_failure, put_number};
use crate::outcome::{Failure, RequestResult};
use crate::request::{Action, Form, Keys, Verb, first_word};
use crate::statistics::Statistics;

/// The most words after the key.
const WORDS_MAX: usize = 17;
/// The longest `O` flag, with its letter.
const OPAQUE_BYTES_MAX: usize = 32;
const BAD_TOKEN: Failure<'_> = Failure::Invalid("bad token in command line format");

/// The flags of a request. Each command accepts all of them, and ignores those of the others.
#[derive(Default)]
struct Flags {
    /// One bit for each letter that is present.
    letters: u128,
    mode: Option<u8>,
    opaque_bytes: usize,
    options: Options,
}

impl Flags {
    /// Parses the flags, and decodes a base64 `key` into `decoded`.
    fn parse(
        words: Keys<'_>,
        key: &[u8],
        decoded: &mut Vec<u8>,
    ) -> Result<Flags, Failure<'static>> {
        let mut flags = Flags::default();
        for (&letter, token) in words.filter_map(<[u8]>::split_first) {
            if letter >= 0x7f || flags.has(letter) {
                return Err(Failure::Invalid("duplicate flag"));
            }
            flags.letters |= 1 << letter;
            let (options, expiry) =
                (&mut flags.options, || number(token).map(Expiry).ok_or(BAD_TOKEN));
            let unsigned = |error| number::<u64>(token).ok_or(Failure::Invalid(error));
            match letter {
                b'T' => options.push(Step::Expire(expiry()?)),
                b'N' => options.push(Step::Create(expiry()?)),
                b'R' => options.push(Step::Recache(expiry()?)),
                b't' => options.push(Step::Report),
                b'F' => options.flags = number::<u32>(token).ok_or(BAD_FORMAT)?.into(),
                b'C' => options.token = Some(number(token).ok_or(BAD_TOKEN)?),
                b'D' => options.delta = Some(unsigned("invalid numeric delta value")?),
                b'J' => options.initial = unsigned("invalid numeric initial value")?,
                b'M' if token.len() == 1 => flags.mode = Some(token[0]),
                b'M' => return Err(Failure::Invalid("incorrect length for M token")),
                b'O' => flags.opaque_bytes = 1 + token.len(),
                b'b' => decode_key(key, decoded).ok_or(Failure::Invalid("error decoding key"))?,
                b'c' | b'f' | b'h' | b'k' | b'l' | b'q' | b's' | b'u' | b'v' | b'I' | b'L'
                | b'P' => {}
                _ => return Err(Failure::Invalid("invalid flag")),
            }
        }
        Ok(flags)
    }

    fn has(&self, letter: u8) -> bool {
        self.letters >> letter & 1 == 1
    }

    /// Returns the operation of a command, with only the options that apply to it.
    fn select(&self, command: u8) -> Result<(Verb, Options), Failure<'static>> {
        let Options { flags, token, delta, initial, steps, .. } = self.options;
        let (none, invalidates) = (Options::default(), self.has(b'I'));
        let expiring = self.options.expiry().map_or(none, Options::expiring);
        Ok(match command {
            b'g' => {
                let omits_value = !self.has(b'v') && !self.has(b's');
                (Verb::Fetch, Options { steps, claims: true, omits_value, ..none })
            }
            b's' => {
                let mode = match self.mode {
                    None | Some(b'S') => Mode::Set,
                    Some(b'E') => Mode::Add,
                    Some(b'R') => Mode::Replace,
                    Some(b'A') => Mode::Append,
                    Some(b'P') => Mode::Prepend,
                    _ => return Err(Failure::Invalid("invalid mode for ms M token")),
                };
                (Verb::Set, Options { mode, flags, token, invalidates, ..expiring })
            }
            b'd' => (Verb::Delete, Options { token, invalidates, ..expiring }),
            _ => {
                let decrements = match self.mode {
                    None | Some(b'I' | b'+') => false,
                    Some(b'D' | b'-') => true,
                    _ => return Err(Failure::Invalid("invalid mode for ma M token")),
                };
                let token = token.filter(|token| *token != 0);
                let mut options = Options { token, delta, initial, decrements, ..none };
                let steps = steps.into_iter().flatten();
                steps.filter(|it| !matches!(it, Step::Recache(_))).for_each(|it| options.push(it));
                (Verb::Count, options)
            }
        })
    }
}

fn decode_key(key: &[u8], decoded: &mut Vec<u8>) -> Option<()> {
    decoded.clear();
    STANDARD.decode_vec(key, decoded).ok()
}

/// Decodes the command with the second letter `command`. `decoded` receives a base64 key.
pub(crate) fn decode<'a>(
    line: &mut Line<'a>,
    command: u8,
    rest: &'a [u8],
    decoded: &'a mut Vec<u8>,
) -> Result<Action<'a>, Stop> {
    if command == b'n' {
        line.style.form = Form::Word("MN");
        return Ok(Action::Reply(RequestResult::Done(0)));
    }
    line.style.form = Form::Meta(command);
    line.echo = rest;
    let mut words = Keys::Words(rest);
    if command == b'e' {
        let mut key = checked_key(words.next().ok_or(BAD_FORMAT)?)?;
        if words.next() == Some(b"b") {
            decode_key(key, decoded).ok_or(BAD_FORMAT)?;
            key = decoded;
        }
        return Ok(Action::on(Verb::Get, Keys::One(key), Options::default()));
    }
    let key = checked_key(words.next().ok_or(Failure::UnknownCommand)?)?;
    if rest.len() - key.len() > 2 * WORDS_MAX && words.count() > WORDS_MAX {
        let error =
            if command == b'g' { "options flags are too long" } else { "options flags too long" };
        return Err(Failure::Invalid(error).into());
    }
    let size =
        (command == b's').then(|| line.announce(words.next().unwrap_or_default())).transpose()?;
    let flags = Flags::parse(words, key, decoded).map_err(|failure| match command {
        b'g' | b's' => failure,
        _ => Failure::Invalid("invalid or duplicate flag"),
    })?;
    let (verb, options) = flags.select(command)?;
    if flags.opaque_bytes > OPAQUE_BYTES_MAX {
        return Err(Failure::Invalid("opaque token too long").into());
    }
    line.style.is_quiet = flags.has(b'q');
    let key = if flags.has(b'b') { decoded } else { key };
    match size {
        Some(size) => line.store(key, size, options),
        None => Ok(Action::on(verb, Keys::One(key), options)),
    }
}

/// Returns the key and the flags of an echo. The size in `ms` is no flag, and so has no effect.
fn split(echo: &[u8]) -> (&[u8], impl Iterator<Item = &[u8]> + Clone) {
    let (key, flags) = first_word(echo).unwrap_or_default();
    (key, flags.split(|byte| *byte == b' ').filter(|flag| !flag.is_empty()))
}

/// Appends the flags that any reply repeats, and calls `other` for each remaining letter.
fn put_flags(out: &mut Vec<u8>, echo: &[u8], mut other: impl FnMut(&mut Vec<u8>, u8)) {
    let (key, flags) = split(echo);
    for flag in flags.clone() {
        match flag[0] {
            b'O' => put(out, [b" ", flag]),
            b'k' if flags.clone().any(|flag| flag[0] == b'b') => put(out, [b" k", key, b" b"]),
            b'k' => put(out, [b" k", key]),
            letter => other(out, letter),
        }
    }
}

pub(crate) fn encode_item(
    out: &mut Vec<u8>,
    command: u8,
    echo: &[u8],
    item: &Item<'_>,
    statistics: &Statistics,
) {
    let (key, mut flags) = split(echo);
    let idle = || statistics.idle_seconds(item);
    if command == b'e' {
        put(out, [b"ME ", key]);
        put_number(out, b" exp=", item.ttl);
        put_number(out, b" la=", idle().unwrap_or(0));
        put_number(out, b" cas=", item.token);
        put(out, [b" fetch=", if idle().is_some() { b"yes" } else { b"no" }]);
        put_number(out, b" cls=1 size=", item.key.len() + item.value.len());
        return put(out, [b"\r\n"]);
    }
    let (has_value, mut is_read) = (flags.any(|flag| flag[0] == b'v'), command == b'g');
    match has_value {
        true => put_number(out, b"VA ", item.value.len()),
        false => put(out, [b"HD"]),
    }
    put_flags(out, echo, |out, letter| match (letter, command) {
        (b'c', _) => put_number(out, b" c", item.token),
        (b't', _) => put_number(out, b" t", item.ttl),
        (b'f', b'g') => put_number(out, b" f", item.lower_flags()),
        (b's', b'g') => put_number(out, b" s", item.value.len()),
        (b'h', b'g') => put_number(out, b" h", u8::from(idle().is_some())),
        (b'l', b'g') => put_number(out, b" l", idle().unwrap_or(0)),
        (b'u', _) => is_read = false,
        _ => {}
    });
    if command == b'g' {
        item.marks().bytes().for_each(|mark| put(out, [&[b' ', mark]]));
    }
    put(out, [b"\r\n"]);
    if has_value {
        put(out, [item.value, b"\r\n"]);
    }
    if is_read {
        statistics.note_read(item);
    }
}

pub(crate) fn encode_outcome(
    out: &mut Vec<u8>,
    command: u8,
    is_quiet: bool,
    echo: &[u8],
    outcome: RequestResult<'_>,
) {
    let (code, token) = match outcome {
        RequestResult::Failed(failure) => return put_failure(out, failure),
        RequestResult::Found(0) if command == b'e' => return put(out, [b"EN\r\n"]),
        RequestResult::Found(0) if !is_quiet => (b"EN", 0),
        RequestResult::Done(token) if !is_quiet => (b"HD", token),
        RequestResult::Found(_) | RequestResult::Done(_) => return,
        RequestResult::NotStored => (b"NS", 0),
        RequestResult::Exists => (b"EX", 0),
        RequestResult::NotFound => (b"NF", 0),
    };
    put(out, [code]);
    put_flags(out, echo, |out, letter| {
        if (letter, command) == (b'c', b's') {
            put_number(out, b" c", token);
        }
    });
    put(out, [b"\r\n"]);
}
