//! The commands that execute the requests of Memcached's clients.
//!
//! An item is a string with [`Attributes`](crate::keyspace::Attributes). A command replies with
//! `OK`, with one of the statuses below, or with an array of items in which a miss is a null.
//! The token after `OK` is the index of the entry.

mod item;
mod options;

use kvorum_protocol::LogTimeMs;
use kvorum_protocol::cluster_version::{RELEASE_0_1_3, RELEASE_0_1_4, Rules};
use kvorum_protocol::limits::VALUE_BYTES_MAX;
use kvorum_protocol::notices::Class;
use kvorum_protocol::resp::{Arguments, Reply};

use super::databases::FLUSH;
use super::keys::delete_one;
use super::string::VALUE;
use crate::Part;
use crate::command_error::{Checked, CommandError};
use crate::data::shrinking::shortens_key;
use crate::glob;
use crate::keyspace::{Keyspace, KeyspaceMut};
use crate::spec::flag::Flag;
use crate::spec::key_spec::{KeySpec, KeyUse};
use crate::spec::traits::Growth;
use crate::spec::{
    ABOUT, About, Argument, CommandSpec, Handler, KEY, Kind, argument, many, optional, row, token,
    word,
};
use crate::words::{integer, is, number};
use item::REPLY_OVERHEAD_BYTES;
pub use item::{Item, Stored, Winner};
pub use options::{Expiry, Mode, Options, Step};

/// The command has succeeded.
pub const OK: &str = "OK";
/// The condition of the [`Mode`] does not hold.
pub const NOT_STORED: &str = "NOT_STORED";
/// The item has another token.
pub const EXISTS: &str = "EXISTS";
/// The item does not exist.
pub const NOT_FOUND: &str = "NOT_FOUND";
/// The value is not a counter.
pub const NOT_A_NUMBER: &str = "NOT_A_NUMBER";

const WRITE: About = About {
    flags: &[Flag::Write, Flag::NoScript, Flag::Fast],
    categories: &["@write", "@string", "@fast"],
    keys: &[KeySpec::one(1, KeyUse::ReadUpdate)],
    group: "string",
    cluster_version: RELEASE_0_1_3,
    ..ABOUT
};
const GROW: About =
    About { flags: &[Flag::Write, Flag::DenyOom, Flag::NoScript, Flag::Fast], ..WRITE };

const EXPIRY: Argument = optional(token("EXPIRY", "expiry", Kind::Integer));
const CREATE: Argument = optional(token("CREATE", "new-expiry", Kind::Integer));
const CAS: Argument = optional(token("CAS", "token", Kind::Integer));
const TTL: Argument = optional(word("ttl", "TTL"));
const INVALIDATE: Argument = optional(word("invalidate", "INVALIDATE"));

const GETADD: &[Argument] = &[
    KEY,
    EXPIRY,
    TTL,
    optional(token("RECACHE", "threshold", Kind::Integer)),
    optional(word("claim", "CLAIM")),
    optional(word("novalue", "NOVALUE")),
    CREATE,
];
const GETEX: &[Argument] = GETADD.split_at(GETADD.len() - 1).0;
const SET: &[Argument] = &[
    KEY,
    VALUE,
    EXPIRY,
    optional(token("FLAGS", "flags", Kind::Integer)),
    CAS,
    INVALIDATE,
    optional(word("add", "ADD")),
    optional(word("replace", "REPLACE")),
    optional(word("append", "APPEND")),
    optional(word("prepend", "PREPEND")),
    optional(token("MAXLEN", "bytes", Kind::Integer)),
];
const DELETE: &[Argument] = &[KEY, CAS, INVALIDATE, EXPIRY];
const INCREMENT: &[Argument] = &[
    KEY,
    optional(token("BY", "delta", Kind::Integer)),
    optional(word("decr", "DECR")),
    CAS,
    CREATE,
    optional(token("INITIAL", "value", Kind::Integer)),
    EXPIRY,
    TTL,
];

pub(crate) const ROWS: &[CommandSpec] = &[
    row("mcget", -2, Handler::Read(get), WRITE)
        .summary("Returns Memcached items: key, value, flags, cas token, TTL and meta flags.")
        .flags(&[Flag::ReadOnly, Flag::NoScript, Flag::Fast])
        .categories(&["@read", "@string", "@fast"])
        .key_specs(&[KeySpec::range(1, -1, 1, KeyUse::Read)])
        .arguments(&[many(KEY)]),
    row("mcgat", -3, Handler::Write(get_and_touch), WRITE)
        .summary("Returns Memcached items and changes their TTLs.")
        .key_specs(&[KeySpec::range(2, -1, 1, KeyUse::ReadUpdate)])
        .arguments(&[argument("expiry", Kind::Integer), many(KEY)]),
    row("mcgetex", -2, Handler::Write(|args, keys, reply| fetch(args, GETEX, keys, reply)), WRITE)
        .summary("Returns a Memcached item, changes its TTL, or selects a client to compute it.")
        .needs_part(|args, _| match Options::parse(args, 2, GETEX) {
            Ok(options) if options.omits_value => Part::Reported,
            _ => Part::Head,
        })
        .arguments(GETEX),
    row("mcgetadd", -2, Handler::Write(|args, keys, reply| fetch(args, GETADD, keys, reply)), GROW)
        .summary("Like MCGETEX, but can create an empty item.")
        .arguments(GETADD),
    row("mcset", -3, Handler::Write(set), GROW)
        .summary("Stores a Memcached item.")
        .growth(Growth::Unless(|args, keys| {
            let replaces = |it: Options| !matches!(it.mode, Mode::Append | Mode::Prepend);
            Options::parse(args, 3, SET).is_ok_and(replaces) && shortens_key::<2>(args, keys)
        }))
        .key_specs(&[KeySpec::one(1, KeyUse::Update)])
        .needs_values(|args| {
            Options::parse(args, 3, SET)
                .is_ok_and(|it| matches!(it.mode, Mode::Append | Mode::Prepend))
        })
        .arguments(SET),
    row("mcdel", -2, Handler::Write(delete), WRITE)
        .summary("Deletes a Memcached item, or marks it as stale.")
        .categories(&["@keyspace", "@write", "@fast"])
        .key_specs(&[KeySpec::one(1, KeyUse::Remove)])
        .needs_values(|args| Options::parse(args, 2, DELETE).is_ok_and(|it| it.invalidates))
        .needs_part(|_, _| Part::Reported)
        .arguments(DELETE),
    row("mcincr", -2, Handler::Write(increment), GROW)
        .summary("Changes an unsigned Memcached counter.")
        .arguments(INCREMENT),
    row("mcflush", -1, Handler::Write(flush), FLUSH)
        .summary("Removes all or the matching keys of the database, now or later.")
        .options_version(|args| patterns_at(args).map_or(RELEASE_0_1_3, |_| RELEASE_0_1_4))
        .flags(&[Flag::Write, Flag::NoScript])
        .cluster_version(RELEASE_0_1_3)
        .arguments(&[EXPIRY, optional(many(token("MATCH", "pattern", Kind::Pattern)))]),
];

fn get(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    reply.array(args.len() - 1);
    for key in args.from(1) {
        let found = Stored::find(keys, key);
        check_capacity(found, reply)?;
        put(found, reply);
    }
    Ok(())
}

/// Checks that items fit in the reply. A write does so before it changes anything.
fn check_capacity<'a>(items: impl IntoIterator<Item = Stored<'a>>, reply: &Reply<'_>) -> Checked {
    let size = |it: Stored<'_>| it.item.key.len() + it.item.value.len() + REPLY_OVERHEAD_BYTES;
    let fits = items.into_iter().map(size).sum::<usize>() <= reply.capacity_left();
    fits.then_some(()).ok_or(CommandError::ReplyTooLarge)
}

fn put(found: Option<Stored<'_>>, reply: &mut Reply<'_>) {
    match found {
        Some(Stored { item, .. }) => item.put(reply),
        None => reply.null(),
    }
}

/// The part of an item that a command has changed.
#[derive(Clone, Copy)]
enum Change {
    /// The value, with the name of its keyspace event.
    Value(&'static str),
    Metadata,
}

/// Writes an item, or deletes it if its expiry time has passed.
#[inline]
fn write(keys: &mut dyn KeyspaceMut, Stored { item, deadline }: Stored<'_>, change: Change) {
    let attributes = item.attributes(keys.version());
    if deadline.is_some_and(|deadline| deadline <= keys.time()) {
        delete_one(keys, item.key);
    } else if let Change::Value(event) = change {
        keys.set_with_attributes(item.key, item.value, deadline, attributes);
        keys.notify(Class::String, event, item.key);
    } else {
        let before = keys.find(item.key).and_then(|found| found.deadline);
        keys.set_metadata(item.key, deadline, attributes);
        if deadline != before {
            keys.notify(Class::Generic, deadline.map_or("persist", |_| "expire"), item.key);
        }
    }
}

fn get_and_touch(
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Checked {
    let options = Options::expiring(Expiry(integer(args.get(1))?));
    let missing = |key| Stored::new(key, b"", keys.version());
    check_capacity(args.from(2).map(|key| Stored::find(keys, key).unwrap_or(missing(key))), reply)?;
    reply.array(args.len() - 2);
    args.from(2).for_each(|key| fetch_one(keys, key, &options, reply));
    Ok(())
}

fn fetch(
    args: Arguments<'_>,
    known: &[Argument],
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Checked {
    let options = Options::parse(args, 2, known)?;
    if !options.omits_value {
        check_capacity(Stored::find(keys, args.get(1)), reply)?;
    }
    reply.array(1);
    fetch_one(keys, args.get(1), &options, reply);
    Ok(())
}

fn fetch_one(keys: &mut dyn KeyspaceMut, key: &[u8], options: &Options, reply: &mut Reply<'_>) {
    let is_new = options.creates() && keys.find(key).is_none();
    let new = is_new.then(|| Stored::new(key, b"", keys.version()));
    let Some(mut stored) = new.or_else(|| Stored::find_with(keys, key, !options.omits_value))
    else {
        return reply.null();
    };
    let has_changed = stored.advance(options, keys.time(), is_new);
    put(Some(stored), reply);
    let stored = stored.with(key, b"");
    if is_new || has_changed {
        write(keys, stored, if is_new { Change::Value("set") } else { Change::Metadata });
    }
}

fn set(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let options = Options::parse(args, 3, SET)?;
    let mut new = Stored::new(args.get(1), args.get(2), keys.version());
    new.item.flags = options.flags;
    new.deadline = options.expiry().and_then(|expiry| expiry.deadline(keys.time()));
    let stored = match options.mode {
        Mode::Append | Mode::Prepend => concatenate(keys, new, &options),
        _ => admit(keys, &mut new, &options).map(|()| write(keys, new, Change::Value("set"))),
    };
    reply.simple(stored.err().unwrap_or(OK));
    Ok(())
}

/// Checks the condition for storing an item. A value with an outdated token may be stored as stale.
#[inline]
fn admit(keys: &dyn Keyspace, new: &mut Stored<'_>, options: &Options) -> Result<(), &'static str> {
    let key = new.item.key;
    match (options.mode, options.token) {
        (Mode::Add, _) => keys.find(key).map_or(Ok(()), |_| Err(NOT_STORED)),
        (Mode::Replace, None) => Stored::find_with(keys, key, false).map(drop).ok_or(NOT_STORED),
        (_, None) => Ok(()),
        (_, Some(token)) => match Stored::find_with(keys, key, false).ok_or(NOT_FOUND)? {
            old if old.item.token == token => Ok(()),
            old if options.invalidates && (1..old.item.token).contains(&token) => {
                new.item.is_stale = true;
                new.item.winner = old.item.winner;
                new.deadline = old.deadline;
                Ok(())
            }
            _ => Err(EXISTS),
        },
    }
}

fn check_token(old: &Stored<'_>, options: &Options) -> Result<(), &'static str> {
    options.token.is_none_or(|token| token == old.item.token).then_some(()).ok_or(EXISTS)
}

fn concatenate(
    keys: &mut dyn KeyspaceMut,
    Stored { item, .. }: Stored<'_>,
    options: &Options,
) -> Result<(), &'static str> {
    let old = Stored::find(keys, item.key).ok_or(NOT_STORED)?;
    check_token(&old, options)?;
    let length = old.item.value.len() + item.value.len();
    if length > VALUE_BYTES_MAX || options.length_max.is_some_and(|max| length as u64 > max) {
        return Err(NOT_STORED);
    }
    let value = match options.mode {
        Mode::Append => [old.item.value, item.value].concat(),
        _ => [item.value, old.item.value].concat(),
    };
    let (item, deadline) = (Item { value: &value, flags: old.item.flags, ..item }, old.deadline);
    write(keys, Stored { item, deadline }, Change::Value("append"));
    Ok(())
}

fn delete(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let (key, options) = (args.get(1), Options::parse(args, 2, DELETE)?);
    let old = Stored::find_with(keys, key, false).map(|old| old.with(key, b"")).ok_or(NOT_FOUND);
    let deleted = old.and_then(|mut stored| {
        check_token(&stored, &options)?;
        if options.invalidates {
            stored.advance(&options, keys.time(), false);
            let (token, winner) = (keys.version().0, Winner::None);
            stored.item = Item { token, is_stale: true, winner, ..stored.item };
            write(keys, stored, Change::Metadata);
        } else {
            delete_one(keys, key);
        }
        Ok(())
    });
    reply.simple(deleted.err().unwrap_or(OK));
    Ok(())
}

fn increment(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let (key, options) = (args.get(1), Options::parse(args, 2, INCREMENT)?);
    let old = Stored::find(keys, key);
    let counter = match &old {
        Some(old) => count(old, &options),
        None if keys.find(key).is_some() => Err(NOT_A_NUMBER),
        None => options.creates().then_some(options.initial).ok_or(NOT_FOUND),
    };
    let Ok(counter) = counter.map_err(|status| reply.simple(status)) else { return Ok(()) };
    let mut digits = itoa::Buffer::new();
    let mut new = Stored::new(key, digits.format(counter).as_bytes(), keys.version());
    if let Some(old) = old {
        new = old.with(key, new.item.value);
        new.item.token = keys.version().0;
    }
    new.advance(&options, keys.time(), old.is_none());
    write(keys, new, Change::Value("incrby"));
    reply.array(1);
    new.item.put(reply);
    Ok(())
}

/// Returns the next value of a counter, which is the first word of the old value.
fn count(old: &Stored<'_>, options: &Options) -> Result<u64, &'static str> {
    // As in memcached, an empty value is `NOT_A_NUMBER` with any token.
    if !old.item.value.is_empty() {
        check_token(old, options)?;
    }
    // A C program may store a string with its terminator.
    let is_end = |byte: &u8| *byte == 0 || byte.is_ascii_whitespace();
    let word = old.item.value.trim_ascii_start().split(is_end).next();
    let (counter, delta) = (word.and_then(number).ok_or(NOT_A_NUMBER)?, options.delta.unwrap_or(1));
    Ok(if options.decrements { counter.saturating_sub(delta) } else { counter.wrapping_add(delta) })
}

/// Returns the position of the first pattern of an `MCFLUSH`.
fn patterns_at(args: Arguments<'_>) -> Option<usize> {
    let at = if args.len() > 1 && is(args.get(1), "EXPIRY") { 4 } else { 2 };
    (args.len() > at && is(args.get(at - 1), "MATCH")).then_some(at)
}

/// Deletes the matching keys, or lets them expire by `time`.
fn flush_matching(patterns: Arguments<'_>, time: Option<LogTimeMs>, keys: &mut dyn KeyspaceMut) {
    let mut names: Vec<Box<[u8]>> = Vec::new();
    let mut is_match = |key: &[u8]| patterns.from(0).any(|pattern| glob::matches(pattern, key));
    keys.each_matching(&mut is_match, &mut |key| names.push(key.into()));
    names.sort_unstable();
    for key in names {
        if time.is_none() {
            delete_one(keys, &key);
        } else if keys.find(&key).is_some_and(|it| it.deadline.is_none() || it.deadline > time) {
            keys.set_deadline(&key, time);
        }
    }
}

fn flush(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let at = patterns_at(args).filter(|_| Rules::of(keys.cluster_version()).isolates_applications);
    let expiry = match at {
        None => Options::parse(args, 1, &[EXPIRY])?.expiry(),
        Some(at) => (at > 2).then(|| integer(args.get(2)).map(Expiry)).transpose()?,
    };
    let now = keys.time();
    let time = expiry.and_then(|expiry| expiry.deadline(now)).filter(|time| *time > now);
    if let Some(at) = at {
        flush_matching(args.rest(at), time, keys);
    } else {
        keys.schedule_flush(time);
        if time.is_none() {
            keys.flush(keys.database());
        }
    }
    reply.simple(OK);
    Ok(())
}
