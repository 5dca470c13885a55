//! String commands.

pub(crate) mod bitfield;
mod bitop;
pub(crate) mod bits;
pub(crate) mod conditions;
pub(crate) mod extended;
pub(crate) mod increx;
pub(crate) mod lcs;
pub(crate) mod msetex;
pub(crate) mod numbers;
pub(crate) mod options;

use kvorum_protocol::command::{Command, Op};
use kvorum_protocol::limits::{KEYS_PER_READ_MAX, KEYS_PER_REQUEST_MAX, Limits, VALUE_BYTES_MAX};
use kvorum_protocol::notices::Class;
use kvorum_protocol::request::{Read, Request};
use kvorum_protocol::resp::{Arguments, Reply, Shape};
use kvorum_protocol::types::LogTimeMs;

use super::keys::delete_one;
use super::requests::{key, keys, logged_pairs, read, write};
use super::string::options::{
    EX, EXAT, IFDEQ, IFDNE, IFEQ, IFNE, KEEPTTL, Known, Lifetime, Options, PX, PXAT, lifetime,
};
use crate::command_error::{Checked, CommandError};
use crate::data::shrinking::{pairs, shortens_key, shortens_keys};
use crate::effects::Action;
use crate::keyspace::{Keyspace, KeyspaceMut, find_string};
use crate::spec::flag::Flag;
use crate::spec::key_spec::{KeySpec, KeyUse};
use crate::spec::traits::{Growth, ScriptWork};
use crate::spec::{
    ABOUT, About, Answered, Argument, CommandSpec, FastPath, Handler, KEY, Kind, StateHandler,
    argument, many, optional, row, word,
};
use crate::words::{Unit, deadline, integer, is};

pub(crate) const READ: About = About {
    flags: &[Flag::ReadOnly, Flag::Fast],
    categories: &["@read", "@string", "@fast"],
    keys: &[KeySpec::one(1, KeyUse::Read)],
    group: "string",
    arguments: &[KEY],
    ..ABOUT
};

pub(crate) const WRITE: About = About {
    flags: &[Flag::Write, Flag::DenyOom],
    categories: &["@write", "@string", "@slow"],
    keys: &[KeySpec::one(1, KeyUse::ReadUpdate)],
    group: "string",
    arguments: &[KEY],
    ..ABOUT
};

pub(crate) const COUNTER: About = About {
    flags: &[Flag::Write, Flag::DenyOom, Flag::Fast],
    categories: &["@write", "@string", "@fast"],
    ..WRITE
};

pub(crate) const VALUE: Argument = argument("value", Kind::String);

pub(crate) const ROWS: &[CommandSpec] = &[
    row(
        "get",
        2,
        Handler::FastPath(
            FastPath { fits: |_| true, request: get_request },
            StateHandler::Read(get),
        ),
        READ,
    )
    .summary("Returns the value of a key."),
    row(
        "set",
        -3,
        Handler::FastPath(
            FastPath { fits: |count| count == 3, request: set_request },
            StateHandler::Write(set),
        ),
        WRITE,
    )
    .summary("Stores a value under a key.")
    .script_work(ScriptWork::DigestCondition)
    .key_specs(&[KeySpec::one(1, KeyUse::ReadUpdate).variable(key_use_of_set)])
    .growth(Growth::Unless(shortens_key::<2>))
    .needs_values(|args| {
        args.from(3)
            .any(|word| ["GET", "IFEQ", "IFNE", "IFDEQ", "IFDNE"].iter().any(|it| is(word, it)))
    })
    .arguments(&[
        KEY,
        VALUE,
        optional(argument(
            "condition",
            Kind::OneOf(&[word("nx", "NX"), word("xx", "XX"), IFEQ, IFNE, IFDEQ, IFDNE]),
        )),
        optional(word("get", "GET")),
        lifetime(&[EX, PX, EXAT, PXAT, KEEPTTL]),
    ]),
    row("setnx", 3, Handler::Write(setnx), COUNTER)
        .summary("Stores a value if the key is absent.")
        .key_specs(&[KeySpec::one(1, KeyUse::Create)])
        .arguments(&[KEY, VALUE]),
    row("setex", 4, Handler::Write(setex), WRITE)
        .summary("Stores a value with a TTL in seconds.")
        .growth(Growth::Unless(shortens_key::<3>))
        .key_specs(&[KeySpec::one(1, KeyUse::Overwrite)])
        .since("2.0.0")
        .arguments(&[KEY, argument("seconds", Kind::Integer), VALUE]),
    row("psetex", 4, Handler::Write(psetex), WRITE)
        .summary("Stores a value with a TTL in milliseconds.")
        .growth(Growth::Unless(shortens_key::<3>))
        .key_specs(&[KeySpec::one(1, KeyUse::Overwrite)])
        .since("2.6.0")
        .arguments(&[KEY, argument("milliseconds", Kind::Integer), VALUE]),
    row("getset", 3, Handler::Write(getset), COUNTER)
        .summary("Stores a value and returns the former one.")
        .growth(Growth::Unless(shortens_key::<2>))
        .arguments(&[KEY, VALUE]),
    row("getdel", 2, Handler::Write(getdel), COUNTER)
        .summary("Removes a key and returns its value.")
        .flags(&[Flag::Write, Flag::Fast])
        .key_specs(&[KeySpec::one(1, KeyUse::ReadDelete)])
        .since("6.2.0"),
    row("getex", -2, Handler::Write(getex), COUNTER)
        .summary("Returns a value and changes its key's TTL.")
        .flags(&[Flag::Write, Flag::Fast])
        .since("6.2.0")
        .arguments(&[KEY, lifetime(&[EX, PX, EXAT, PXAT, word("persist", "PERSIST")])]),
    row(
        "mget",
        -2,
        Handler::FastPath(
            FastPath { fits: |count| count <= KEYS_PER_READ_MAX, request: mget_request },
            StateHandler::Read(mget),
        ),
        READ,
    )
    .summary("Returns the values of several keys atomically.")
    .key_specs(&[KeySpec::range(1, -1, 1, KeyUse::Read)])
    .complexity("O(N) where N is the number of keys")
    .arguments(&[many(KEY)]),
    row(
        "mset",
        -3,
        Handler::FastPath(
            FastPath { fits: |count| count <= 2 * KEYS_PER_REQUEST_MAX, request: mset_request },
            StateHandler::Write(mset),
        ),
        MSET,
    )
    .summary("Stores several values atomically.")
    .growth(Growth::Unless(|args, keys| shortens_keys(keys, pairs(args, 1)))),
    row("msetnx", -3, Handler::Write(msetnx), MSET)
        .summary("Stores several values if none of the keys exists.")
        .key_specs(&[KeySpec::range(1, -1, 2, KeyUse::Create)]),
    row(
        "strlen",
        2,
        Handler::FastPath(
            FastPath { fits: |_| true, request: strlen_request },
            StateHandler::Read(strlen),
        ),
        READ,
    )
    .summary("Returns the length of a value in bytes.")
    .key_specs(&[KeySpec::one(1, KeyUse::Inspect)])
    .needs_values(|_| false)
    .since("2.2.0"),
    row("append", 3, Handler::Write(append), COUNTER)
        .summary("Appends to a string, and creates it if the key is absent.")
        .key_specs(&[KeySpec::one(1, KeyUse::Insert)])
        .since("2.0.0")
        .arguments(&[KEY, VALUE]),
    row("getrange", 4, Handler::Read(getrange), PART).summary("Returns a part of a value."),
    row("substr", 4, Handler::Read(getrange), PART)
        .summary("Returns a part of a value, like GETRANGE.")
        .since("1.0.0"),
    row("setrange", 4, Handler::Write(setrange), WRITE)
        .summary("Overwrites a part of a string, and extends it if necessary.")
        .key_specs(&[KeySpec::one(1, KeyUse::Update)])
        .since("2.2.0")
        .arguments(&[KEY, argument("offset", Kind::Integer), VALUE]),
];

/// `SET` reads its key only with the option `GET`.
fn key_use_of_set(args: Arguments<'_>) -> KeyUse {
    let returns_value = args.from(1).skip(2).any(|word| is(word, "GET"));
    if returns_value { KeyUse::ReadUpdate } else { KeyUse::Overwrite }
}

const PAIRS: Argument = many(argument("data", Kind::Block(&[KEY, VALUE])));

const MSET: About = About {
    keys: &[KeySpec::range(1, -1, 2, KeyUse::Overwrite)],
    since: "1.0.1",
    complexity: "O(N) where N is the number of keys",
    arguments: &[PAIRS],
    ..WRITE
};

const PART: About = About {
    flags: &[Flag::ReadOnly],
    categories: &["@read", "@string", "@slow"],
    since: "2.4.0",
    complexity: "O(N) where N is the length of the returned string",
    arguments: &[KEY, argument("start", Kind::Integer), argument("end", Kind::Integer)],
    ..READ
};

fn get_request<'a>(
    args: Arguments<'a>,
    limits: &Limits,
    _: &'a mut Vec<u8>,
) -> Result<Action<'a>, CommandError<'a>> {
    read(Read::Get(key(args, limits)?), Shape::Value)
}

/// Appends the value of a key, or null.
fn put_value(value: Option<&[u8]>, reply: &mut Reply<'_>) {
    match value {
        Some(value) => reply.bulk(value),
        None => reply.null(),
    }
}

fn get(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    put_value(find_string(keys, args.get(1))?, reply);
    Ok(())
}

fn set_request<'a>(
    args: Arguments<'a>,
    limits: &Limits,
    _: &'a mut Vec<u8>,
) -> Result<Action<'a>, CommandError<'a>> {
    let set = Command::new(Op::Set { key: args.get(1), value: args.get(2) });
    set.check(limits).map_err(CommandError::OverLimit)?;
    Ok(Action::Request { request: Request::Write(set), shape: Shape::Done })
}

/// Stores a value and emits its keyspace notification.
pub(crate) fn store(
    keys: &mut dyn KeyspaceMut,
    key: &[u8],
    value: &[u8],
    deadline: Option<LogTimeMs>,
) {
    keys.set(key, value, deadline);
    keys.notify(Class::String, "set", key);
}

fn set<'a>(args: Arguments<'a>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Answered<'a> {
    let options = Options::read(args, 3, Known::Set)?;
    let (key, value) = (args.get(1), args.get(2));
    // A plain SET needs no lookup.
    let found = if args.len() > 3 { keys.find(key) } else { None };
    let before = found.and_then(|found| found.deadline);
    let deadline = options.lifetime.deadline("set", keys.time(), before)?;
    let holds = options.condition.holds(found.as_ref())?;
    if options.gets {
        put_value(found.map(|found| found.string()).transpose()?, reply);
    } else if holds {
        reply.simple("OK");
    } else {
        reply.null();
    }
    if holds {
        store(keys, key, value, deadline);
        if options.lifetime.is_given() {
            keys.notify(Class::Generic, "expire", key);
        }
    }
    Ok(())
}

fn setnx(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let is_absent = keys.find(args.get(1)).is_none();
    if is_absent {
        store(keys, args.get(1), args.get(2), None);
    }
    reply.unsigned(u64::from(is_absent));
    Ok(())
}

fn setex(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    set_for("setex", Unit::Seconds, args, keys, reply)
}

fn psetex(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    set_for("psetex", Unit::Milliseconds, args, keys, reply)
}

fn set_for(
    name: &'static str,
    unit: Unit,
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Checked {
    let deadline = deadline(name, unit, args.get(2), keys.time())?;
    store(keys, args.get(1), args.get(3), Some(deadline));
    keys.notify(Class::Generic, "expire", args.get(1));
    reply.simple("OK");
    Ok(())
}

fn getset(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    put_value(find_string(keys, args.get(1))?, reply);
    store(keys, args.get(1), args.get(2), None);
    Ok(())
}

fn getdel(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    put_value(find_string(keys, args.get(1))?, reply);
    delete_one(keys, args.get(1));
    Ok(())
}

fn getex<'a>(
    args: Arguments<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    let (key, lifetime) = (args.get(1), Options::read(args, 2, Known::Getex)?.lifetime);
    let Some(found) = keys.find(key) else {
        reply.null();
        return Ok(());
    };
    let value = found.string()?;
    let deadline = lifetime.deadline("getex", keys.time(), None)?;
    let had_deadline = found.deadline.is_some();
    reply.bulk(value);
    match deadline {
        // The expiry time has passed, so delete the key now.
        Some(deadline) if deadline <= keys.expiry_time() => {
            delete_one(keys, key);
        }
        Some(_) => {
            keys.set_deadline(key, deadline);
            keys.notify(Class::Generic, "expire", key);
        }
        None if had_deadline && lifetime != Lifetime::Unspecified => {
            keys.set_deadline(key, None);
            keys.notify(Class::Generic, "persist", key);
        }
        None => {}
    }
    Ok(())
}

fn mget_request<'a>(
    args: Arguments<'a>,
    limits: &Limits,
    scratch: &'a mut Vec<u8>,
) -> Result<Action<'a>, CommandError<'a>> {
    read(Read::GetMany(keys(args, limits, scratch)?), Shape::Values)
}

fn mget(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    reply.array(args.len() - 1);
    args.from(1).for_each(|key| put_value(find_string(keys, key).unwrap_or(None), reply));
    Ok(())
}

fn mset_request<'a>(
    args: Arguments<'a>,
    limits: &Limits,
    scratch: &'a mut Vec<u8>,
) -> Result<Action<'a>, CommandError<'a>> {
    check_pairs("mset", args)?;
    write(Op::SetMany(logged_pairs(args, limits, scratch)?), Shape::Done)
}

fn check_pairs(name: &'static str, args: Arguments<'_>) -> Result<(), CommandError<'static>> {
    if args.len().is_multiple_of(2) { Err(CommandError::WrongArity(name)) } else { Ok(()) }
}

fn mset(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    check_pairs("mset", args)?;
    reply.slice.take(args.len() / 2).for_each(|pair| store_pair(keys, args, pair));
    reply.simple("OK");
    Ok(())
}

fn store_pair(keys: &mut dyn KeyspaceMut, args: Arguments<'_>, pair: usize) {
    store(keys, args.get(2 * pair + 1), args.get(2 * pair + 2), None);
}

fn msetnx(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    check_pairs("msetnx", args)?;
    // The first half of the steps checks the keys, and the second half stores them.
    let pairs = args.len() / 2;
    let steps = reply.slice.take(2 * pairs);
    let mut looked_for = steps.start..steps.end.min(pairs);
    let are_absent = looked_for.all(|pair| keys.find(args.get(2 * pair + 1)).is_none());
    if are_absent {
        (steps.start.max(pairs)..steps.end).for_each(|step| store_pair(keys, args, step - pairs));
    } else {
        reply.slice.finish();
    }
    reply.unsigned(u64::from(are_absent));
    Ok(())
}

fn strlen_request<'a>(
    args: Arguments<'a>,
    limits: &Limits,
    _: &'a mut Vec<u8>,
) -> Result<Action<'a>, CommandError<'a>> {
    read(Read::Length(key(args, limits)?), Shape::Number)
}

fn strlen(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let len = keys.find(args.get(1)).map_or(Some(0), |found| found.value.string_len());
    reply.unsigned(len.ok_or(CommandError::WrongType)? as u64);
    Ok(())
}

/// Returns the string at `key`. An absent key counts as empty.
fn value<'k>(key: &[u8], keys: &'k dyn Keyspace) -> Result<&'k [u8], CommandError<'static>> {
    find_string(keys, key).map(Option::unwrap_or_default)
}

/// Rejects a length over the maximum value size.
pub(crate) fn check_length(length: Option<usize>) -> Result<usize, CommandError<'static>> {
    length
        .filter(|length| *length <= VALUE_BYTES_MAX)
        .ok_or(CommandError::Words("ERR string exceeds maximum allowed size (proto-max-bulk-len)"))
}

fn append(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let (key, more) = (args.get(1), args.get(2));
    let before = value(key, keys)?.len();
    let after = check_length(before.checked_add(more.len()))?;
    keys.patch(key, before, more);
    keys.notify(Class::String, "append", key);
    reply.unsigned(after as u64);
    Ok(())
}

fn getrange(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let (start, end) = (integer(args.get(2))?, integer(args.get(3))?);
    reply.bulk(part(value(args.get(1), keys)?, start, end));
    Ok(())
}

/// Returns the bytes from `start` to `end`, inclusive. Negative offsets count from the end.
pub(crate) fn part(value: &[u8], start: i64, end: i64) -> &[u8] {
    let length = i64::try_from(value.len()).expect("bounded by VALUE_BYTES_MAX");
    if start < 0 && end < 0 && start > end {
        return &[];
    }
    let from_end = |at: i64| if at < 0 { (length + at.max(-length)).max(0) } else { at };
    let (start, end) = (from_end(start), from_end(end).min(length - 1));
    match (usize::try_from(start), usize::try_from(end)) {
        (Ok(start), Ok(end)) if start <= end => &value[start..=end],
        _ => &[],
    }
}

fn setrange(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let (key, bytes) = (args.get(1), args.get(3));
    let at = usize::try_from(integer(args.get(2))?)
        .map_err(|_| CommandError::Words("ERR offset is out of range"))?;
    let before = value(key, keys)?.len();
    if bytes.is_empty() {
        reply.unsigned(before as u64);
        return Ok(());
    }
    let end = check_length(at.checked_add(bytes.len()))?;
    keys.patch(key, at, bytes);
    keys.notify(Class::String, "setrange", key);
    reply.unsigned(before.max(end) as u64);
    Ok(())
}
