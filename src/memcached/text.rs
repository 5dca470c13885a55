//! The text protocol.

use kvorum_commands::memcached::{Expiry, Item, Mode, Options};
use kvorum_protocol::limits::MEMCACHED_KEY_BYTES_MAX;

use crate::line::{BAD_FORMAT, Line, Stop, checked_key, number, put, put_failure, put_number};
use crate::outcome::{Failure, RequestResult, VERSION};
use crate::request::{Action, Form, Keys, Verb, credentials, first_word};

/// One more than the arguments of the longest command, `cas`.
const WORDS_MAX: usize = 7;
const DELETE_USAGE: &str = "bad command line format.  Usage: delete <key> [noreply]";
const DONE: RequestResult<'_> = RequestResult::Done(0);

/// Decodes the command `name`, whose arguments are `rest`.
#[inline(always)]
pub(crate) fn decode<'a>(
    line: &mut Line<'a>,
    name: &[u8],
    rest: &'a [u8],
) -> Result<Action<'a>, Stop> {
    match name {
        b"get" | b"gets" | b"gat" | b"gats" => retrieval(line, name, rest),
        _ => command(line, name, rest),
    }
}

#[inline]
fn retrieval<'a>(line: &mut Line<'a>, name: &[u8], rest: &'a [u8]) -> Result<Action<'a>, Stop> {
    line.style.form = Form::Values { has_tokens: name.ends_with(b"s") };
    let (first, others) = first_word(rest).ok_or(Failure::UnknownCommand)?;
    let (verb, keys, options) = match name {
        b"get" | b"gets" if others.is_empty() => (Verb::Get, Keys::One(first), Options::default()),
        b"get" | b"gets" => (Verb::Get, Keys::Words(rest), Options::default()),
        _ => (Verb::GetAndTouch, Keys::Words(others), expiring(first)?),
    };
    if rest.len() > MEMCACHED_KEY_BYTES_MAX {
        { keys }.try_for_each(|key| checked_key(key).map(drop))?;
    }
    Ok(match verb {
        Verb::GetAndTouch if first_word(others).is_none() => Action::Reply(RequestResult::Found(0)),
        _ => Action::on(verb, keys, options),
    })
}

fn expiring(word: &[u8]) -> Result<Options, Failure<'static>> {
    Ok(Options::expiring(Expiry(number(word).ok_or(Failure::Invalid("invalid exptime argument"))?)))
}

#[inline(always)]
fn command<'a>(line: &mut Line<'a>, name: &[u8], rest: &'a [u8]) -> Result<Action<'a>, Stop> {
    let mut words = [&[][..]; WORDS_MAX];
    let count = words.iter_mut().zip(Keys::Words(rest)).map(|(slot, word)| *slot = word).count();
    let has_noreply = words[..count].last().is_some_and(|last| last == b"noreply");
    let mut reply_with = |form, is_quiet| {
        line.style.form = form;
        line.style.is_quiet = is_quiet;
    };
    let key = || checked_key(words[0]).map(Keys::One);
    Ok(match (name, count) {
        (b"set" | b"add" | b"replace" | b"append" | b"prepend", 4 | 5) | (b"cas", 5 | 6) => {
            reply_with(Form::Word("STORED"), has_noreply);
            return storage(line, name, &words);
        }
        (b"incr" | b"decr", 2 | 3) => {
            reply_with(Form::Counter, has_noreply);
            let (key, delta, decrements) = (key()?, number(words[1]), name == b"decr");
            delta.ok_or(Failure::Invalid("invalid numeric delta argument"))?;
            Action::on(Verb::Count, key, Options { delta, decrements, ..Options::default() })
        }
        (b"touch", 2 | 3) => {
            reply_with(Form::Word("TOUCHED"), has_noreply);
            Action::on(Verb::Fetch, key()?, Options { omits_value: true, ..expiring(words[1])? })
        }
        (b"delete", 1..=3) => {
            reply_with(Form::Word("DELETED"), has_noreply && count > 1);
            // Old clients send a delay, which must be 0.
            let ([] | [b"0" | b"noreply"] | [b"0", b"noreply"]) = words[1..count] else {
                return Err(Failure::Invalid(DELETE_USAGE).into());
            };
            Action::on(Verb::Delete, key()?, Options::default())
        }
        (b"flush_all", 0..=2) => {
            reply_with(Form::Word("OK"), has_noreply);
            let options = (count > has_noreply.into()).then(|| expiring(words[0])).transpose()?;
            Action::on(Verb::Flush, Keys::Words(b""), options.unwrap_or_default())
        }
        (b"verbosity", 1 | 2) => {
            reply_with(Form::Word("OK"), has_noreply);
            number::<u64>(words[0]).map(|_| Action::Reply(DONE)).ok_or(BAD_FORMAT)?
        }
        (b"stats", _) => {
            reply_with(Form::Word(if words[0] == b"reset" { "RESET" } else { "END" }), false);
            Action::Stats(Keys::Words(rest))
        }
        (b"version", _) => {
            reply_with(Form::Word("VERSION "), false);
            line.echo = VERSION.as_bytes();
            Action::Reply(DONE)
        }
        (b"quit", _) => {
            line.style.is_quiet = true;
            Action::Close(DONE)
        }
        _ => return Err(Failure::UnknownCommand.into()),
    })
}

#[inline(always)]
fn storage<'a>(
    line: &mut Line<'a>,
    name: &[u8],
    [key, flags, expiry, size, token, ..]: &[&'a [u8]; WORDS_MAX],
) -> Result<Action<'a>, Stop> {
    let mut options = Options::expiring(Expiry(number(expiry).ok_or(BAD_FORMAT)?));
    let flags: u64 = number(flags).ok_or(BAD_FORMAT)?;
    match name {
        b"add" => options.mode = Mode::Add,
        b"replace" => options.mode = Mode::Replace,
        b"append" => options.mode = Mode::Append,
        b"prepend" => options.mode = Mode::Prepend,
        b"cas" => options.token = Some(number(token).ok_or(BAD_FORMAT)?),
        _ => {}
    }
    let (key, size) = (checked_key(key)?, line.announce(size)?);
    // memcached accepts wider flags, so their data block must not be read as commands.
    options.flags = u32::try_from(flags).map_err(|_| BAD_FORMAT)?.into();
    line.store(key, size, options)
}

/// Decodes the only command of an unauthenticated client: a `set` whose value is `user password`.
pub(crate) fn decode_login<'a>(
    line: &mut Line<'a>,
    name: &[u8],
    rest: &[u8],
) -> Result<Action<'a>, Stop> {
    line.style.form = Form::Word("STORED");
    let size = Keys::Words(rest).nth(3).filter(|_| name == b"set");
    let size = size.and_then(|size| line.announce(size).ok()).ok_or(Failure::Unauthenticated)?;
    let (user, password) = credentials(line.block(size, "bad command line termination")?)
        .ok_or(Failure::Invalid("bad authentication token format"))?;
    Ok(Action::LogIn(user, password))
}

#[inline]
pub(crate) fn encode_item(out: &mut Vec<u8>, form: Form, item: &Item<'_>) {
    match form {
        Form::Values { has_tokens } => {
            put(out, [b"VALUE ", item.key]);
            put_number(out, b" ", item.lower_flags());
            put_number(out, b" ", item.value.len());
            if has_tokens {
                put_number(out, b" ", item.token);
            }
            put(out, [b"\r\n", item.value, b"\r\n"]);
        }
        Form::Counter => put(out, [item.value, b"\r\n"]),
        _ => {}
    }
}

#[inline]
pub(crate) fn encode_outcome(
    out: &mut Vec<u8>,
    form: Form,
    echo: &[u8],
    outcome: RequestResult<'_>,
) {
    match (outcome, form) {
        (RequestResult::Failed(failure), _) => put_failure(out, failure),
        (_, Form::Values { .. }) => put(out, [b"END\r\n"]),
        (RequestResult::NotFound | RequestResult::Found(0), _) => put(out, [b"NOT_FOUND\r\n"]),
        (RequestResult::NotStored, _) => put(out, [b"NOT_STORED\r\n"]),
        (RequestResult::Exists, _) => put(out, [b"EXISTS\r\n"]),
        (_, Form::Word("STORED")) => put(out, [b"STORED\r\n"]),
        (_, Form::Word(word)) => put(out, [word.as_bytes(), echo, b"\r\n"]),
        _ => {}
    }
}
