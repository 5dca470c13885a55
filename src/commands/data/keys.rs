//! Generic key commands, independent of the value's type.

use kvorum_protocol::command::Op;
use kvorum_protocol::limits::{KEYS_PER_READ_MAX, KEYS_PER_REQUEST_MAX, Limits};
use kvorum_protocol::notices::Class;
use kvorum_protocol::request::Read;
use kvorum_protocol::resp::{Arguments, Reply, Shape};
use kvorum_protocol::types::LogTimeMs;

use super::requests::{key, keys, logged_keys, read, write};
use crate::admin::consul_database::check_unreserved;
use crate::command_error::{Checked, CommandError};
use crate::effects::Action;
use crate::keyspace::{Attributes, DataLimit, Keyspace, KeyspaceMut, OwnedValue, peek};
use crate::spec::flag::Flag;
use crate::spec::key_spec::{KeySpec, KeyUse};
use crate::spec::{
    ABOUT, About, CommandSpec, FastPath, Handler, KEY, Kind, StateHandler, argument, many,
    optional, row, token,
};
use crate::words::{database, is};

pub(crate) const READ: About = About {
    flags: &[Flag::ReadOnly, Flag::Fast],
    categories: &["@keyspace", "@read", "@fast"],
    group: "generic",
    ..ABOUT
};

const DELETE: About = About {
    flags: &[Flag::Write],
    categories: &["@keyspace", "@write", "@slow"],
    keys: &[KeySpec::range(1, -1, 1, KeyUse::Remove)],
    group: "generic",
    complexity: "O(N) where N is the number of keys",
    arguments: &[many(KEY)],
    ..ABOUT
};

pub(crate) const ROWS: &[CommandSpec] = &[
    row("del", -2, Handler::FastPath(FAST_DELETE, StateHandler::Write(delete)), DELETE)
        .summary("Deletes keys atomically."),
    row("unlink", -2, Handler::FastPath(FAST_DELETE, StateHandler::Write(delete)), DELETE)
        .summary("Deletes keys atomically, like DEL.")
        .flags(&[Flag::Write, Flag::Fast])
        .categories(&["@keyspace", "@write", "@fast"])
        .since("4.0.0"),
    row(
        "exists",
        -2,
        Handler::FastPath(
            FastPath { fits: is_read, request: exists_request },
            StateHandler::Read(exists),
        ),
        READ,
    )
    .summary("Counts how many of the keys exist.")
    .key_specs(&[KeySpec::range(1, -1, 1, KeyUse::Inspect)])
    .needs_values(|_| false)
    .complexity("O(N) where N is the number of keys")
    .arguments(&[many(KEY)]),
    row("type", 2, Handler::Read(kind), READ)
        .summary("Returns the type of a key's value, or 'none' for an absent key.")
        .key_specs(&[KeySpec::one(1, KeyUse::Inspect)])
        .needs_values(|_| false)
        .arguments(&[KEY]),
    row("touch", -2, Handler::Read(touch), READ)
        .summary("Counts a use of the keys, and returns how many of them exist.")
        .key_specs(&[KeySpec::range(1, -1, 1, KeyUse::Inspect)])
        .needs_values(|_| false)
        .since("3.2.1")
        .complexity("O(N) where N is the number of keys")
        .arguments(&[many(KEY)]),
    row("copy", -3, Handler::Write(copy), DELETE)
        .summary("Copies a value and its TTL to another key.")
        .flags(&[Flag::Write, Flag::DenyOom])
        .key_specs(&[KeySpec::one(1, KeyUse::Read), KeySpec::one(2, KeyUse::Overwrite)])
        .since("6.2.0")
        .complexity("O(N) where N is the length of the value")
        .arguments(&[
            argument("source", Kind::Key),
            argument("destination", Kind::Key),
            optional(token("DB", "destination-db", Kind::Integer)),
            optional(token("REPLACE", "replace", Kind::PureToken)),
        ]),
    row("rename", 3, Handler::Write(rename), RENAME)
        .summary("Renames a key, and overwrites the destination."),
    row("renamenx", 3, Handler::Write(renamenx), RENAME)
        .summary("Renames a key if the destination does not exist.")
        .flags(&[Flag::Write, Flag::Fast])
        .categories(&["@keyspace", "@write", "@fast"])
        .key_specs(&[KeySpec::one(1, KeyUse::ReadDelete), KeySpec::one(2, KeyUse::Create)]),
];

const RENAME: About = About {
    keys: &[KeySpec::one(1, KeyUse::ReadDelete), KeySpec::one(2, KeyUse::Overwrite)],
    complexity: "O(N) where N is the length of the value",
    arguments: &[argument("key", Kind::Key), argument("newkey", Kind::Key)],
    ..DELETE
};

/// The fast path of DEL: one log entry that cluster version 1 supports.
const FAST_DELETE: FastPath =
    FastPath { fits: |count| count <= KEYS_PER_REQUEST_MAX, request: delete_request };

fn is_read(count: usize) -> bool {
    count <= KEYS_PER_READ_MAX
}

/// Deletes a key and emits its keyspace notification. Returns false if it does not exist.
pub fn delete_one(keys: &mut dyn KeyspaceMut, key: &[u8]) -> bool {
    let existed = keys.remove(key);
    if existed {
        keys.notify(Class::Generic, "del", key);
    }
    existed
}

fn delete(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let deleted = reply.slice.take(args.len() - 1).filter(|at| delete_one(keys, args.get(at + 1)));
    let deleted = reply.slice.sum(deleted.count());
    reply.unsigned(deleted);
    Ok(())
}

fn exists(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    reply.unsigned(args.from(1).filter(|key| peek(keys, key).is_some()).count() as u64);
    Ok(())
}

/// Counts the uses even after `CLIENT NO-TOUCH`.
fn touch(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let was_muted = keys.mute_usage(false);
    reply.unsigned(args.from(1).filter(|key| keys.find(key).is_some()).count() as u64);
    keys.mute_usage(was_muted);
    Ok(())
}

fn kind(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    reply.simple(peek(keys, args.get(1)).map_or("none", |found| found.value.type_name()));
    Ok(())
}

/// Returns a copy of a key's value, with the expiry time and the attributes for another name.
/// A large value is shared.
pub(crate) fn copied(
    key: &[u8],
    keys: &dyn Keyspace,
) -> Option<(OwnedValue, Option<LogTimeMs>, Attributes)> {
    let (found, attributes) = keys.find_with_attributes(key)?;
    let value = keys.share(key).map_or_else(|| found.value.get().to_owned(), OwnedValue::Shared);
    // The other name may have had another value with the same token.
    Some((value, found.deadline, Attributes { token: None, has_winner: false, ..attributes }))
}

/// Fails if the limit of another database leaves no space for the value of a key.
pub(super) fn check_headroom(keys: &dyn KeyspaceMut, key: &[u8], there: u8) -> Checked {
    let bytes = || keys.find(key).map_or(0, |found| key.len() + found.value.size()) as u64;
    match keys.database_headroom(there).is_some_and(|headroom| bytes() >= headroom) {
        true => Err(CommandError::Words(DataLimit::Database.error())),
        false => Ok(()),
    }
}

/// `COPY source destination [DB database] [REPLACE]`.
fn copy(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let (source, destination, here) = (args.get(1), args.get(2), keys.database());
    let (mut there, mut replaces) = (here, false);
    let mut words = args.from(3);
    while let Some(word) = words.next() {
        if is(word, "REPLACE") {
            replaces = true;
        } else if is(word, "DB") {
            there = database(words.next().ok_or(CommandError::Syntax)?)?;
        } else {
            return Err(CommandError::Syntax);
        }
    }
    if here == there && source == destination {
        return Err(CommandError::Words("ERR source and destination objects are the same"));
    }
    if here != there {
        check_unreserved(keys, &[there])?;
    }
    let is_free = keys.of(there).find(destination).is_none();
    let copied = copied(source, keys).filter(|_| is_free || replaces);
    if copied.is_some() && here != there {
        check_headroom(keys, source, there)?;
    }
    let is_copied = copied.is_some();
    if let Some((value, deadline, attributes)) = copied {
        keys.select(there);
        value.store(keys, destination, deadline, attributes);
        notify_overwrite(keys, is_free, destination);
        keys.notify(Class::Generic, "copy_to", destination);
        keys.select(here);
    }
    reply.unsigned(u64::from(is_copied));
    Ok(())
}

/// Redis deletes the destination before replacing it, so an overwrite also emits `new`.
fn notify_overwrite(keys: &mut dyn KeyspaceMut, was_free: bool, key: &[u8]) {
    if !was_free {
        keys.notify(Class::New, "new", key);
    }
}

fn rename(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    rename_key(args, keys)?;
    reply.simple("OK");
    Ok(())
}

fn renamenx(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let is_free = keys.find(args.get(2)).is_none();
    if is_free || keys.find(args.get(1)).is_none() {
        rename_key(args, keys)?;
    }
    reply.unsigned(u64::from(is_free));
    Ok(())
}

fn rename_key(args: Arguments<'_>, keys: &mut dyn KeyspaceMut) -> Checked {
    let (key, name) = (args.get(1), args.get(2));
    let (value, deadline, attributes) =
        copied(key, keys).ok_or(CommandError::Words("ERR no such key"))?;
    if key != name {
        let is_free = keys.find(name).is_none();
        keys.remove(key);
        value.store(keys, name, deadline, attributes);
        keys.inherit_usage(name);
        notify_overwrite(keys, is_free, name);
        keys.notify(Class::Generic, "rename_from", key);
        keys.notify(Class::Generic, "rename_to", name);
    }
    Ok(())
}

fn delete_request<'a>(
    args: Arguments<'a>,
    limits: &Limits,
    scratch: &'a mut Vec<u8>,
) -> Result<Action<'a>, CommandError<'a>> {
    let op = match args.len() {
        2 => Op::Delete { key: key(args, limits)? },
        _ => Op::DeleteMany(logged_keys(args, limits, scratch)?),
    };
    write(op, Shape::Deleted)
}

fn exists_request<'a>(
    args: Arguments<'a>,
    limits: &Limits,
    scratch: &'a mut Vec<u8>,
) -> Result<Action<'a>, CommandError<'a>> {
    read(Read::Exists(keys(args, limits, scratch)?), Shape::Number)
}
