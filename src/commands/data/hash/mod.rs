//! Hash commands.

pub(crate) mod expiry;
mod options;

use kvorum_collections::{Field, Kind as CollectionKind};
use kvorum_protocol::cluster_version::COLLECTIONS;
use kvorum_protocol::resp::{Arguments, Reply};

use super::collection::{charge, check_fields, hash, put_element, update};
use super::listing::{Form, put_all};
use super::string::VALUE;
use super::string::extended::Extended;
use super::string::numbers::{NOT_A_FLOAT, NOT_FINITE, OVERFLOW};
use crate::command_error::{Checked, CommandError};
use crate::data::shrinking::{pairs, shortens};
use crate::keyspace::{Keyspace, KeyspaceMut};
use crate::spec::flag::Flag;
use crate::spec::key_spec::{KeySpec, KeyUse};
use crate::spec::traits::Growth;
use crate::spec::{ABOUT, About, Argument, CommandSpec, Handler, KEY, Kind, argument, many, row};
use crate::words::integer;

const FIELD: Argument = argument("field", Kind::Element);

const FIELDS_AND_VALUES: Argument = many(argument("data", Kind::Block(&[FIELD, VALUE])));

const PER_FIELD: &str = "O(N) where N is the number of given fields";

const READ: About = About {
    flags: &[Flag::ReadOnly, Flag::Fast],
    categories: &["@read", "@hash", "@fast"],
    keys: &[KeySpec::one(1, KeyUse::Read)],
    since: "2.0.0",
    group: "hash",
    arguments: &[KEY, FIELD],
    cluster_version: COLLECTIONS,
    ..ABOUT
};

const INSPECT: About = About { keys: &[KeySpec::one(1, KeyUse::Inspect)], ..READ };

pub(super) const READ_ALL: About = About {
    flags: &[Flag::ReadOnly],
    categories: &["@read", "@hash", "@slow"],
    complexity: "O(N) where N is the size of the hash",
    arguments: &[KEY],
    ..READ
};

const WRITE: About = About {
    flags: &[Flag::Write, Flag::DenyOom, Flag::Fast],
    categories: &["@write", "@hash", "@fast"],
    keys: &[KeySpec::one(1, KeyUse::Update)],
    ..READ
};

const SET: About = About { complexity: PER_FIELD, arguments: &[KEY, FIELDS_AND_VALUES], ..WRITE };

const UNLESS_SHORTER: Growth = Growth::Unless(|args, keys| {
    hash(keys, args.get(1))
        .is_ok_and(|hash| shortens(pairs(args, 2), |name| Some(hash.get(name)?.value.len())))
});

const COUNTER: About = About { keys: &[KeySpec::one(1, KeyUse::ReadUpdate)], ..WRITE };

pub(crate) const ROWS: &[CommandSpec] = &[
    row("hset", -4, Handler::Write(hset), SET)
        .growth(UNLESS_SHORTER)
        .summary("Sets fields of a hash and returns the number of new fields."),
    row("hmset", -4, Handler::Write(hmset), SET)
        .growth(UNLESS_SHORTER)
        .summary("Sets fields of a hash. HSET supersedes it."),
    row("hsetnx", 4, Handler::Write(hsetnx), WRITE)
        .summary("Sets a field of a hash unless the field exists.")
        .key_specs(&[KeySpec::one(1, KeyUse::Insert)])
        .arguments(&[KEY, FIELD, VALUE]),
    row("hget", 3, Handler::Read(hget), READ).summary("Returns the value of a hash field."),
    row("hmget", -3, Handler::Read(hmget), READ)
        .summary("Returns the values of several hash fields.")
        .complexity(PER_FIELD)
        .arguments(&[KEY, many(FIELD)]),
    row(
        "hgetall",
        2,
        Handler::Read(|args, keys, reply| list_all(args, keys, reply, Form::Map)),
        READ_ALL,
    )
    .summary("Returns all fields of a hash with their values."),
    row(
        "hkeys",
        2,
        Handler::Read(|args, keys, reply| list_all(args, keys, reply, Form::Names)),
        READ_ALL,
    )
    .summary("Returns all field names of a hash."),
    row(
        "hvals",
        2,
        Handler::Read(|args, keys, reply| list_all(args, keys, reply, Form::Values)),
        READ_ALL,
    )
    .summary("Returns all values of a hash."),
    row("hdel", -3, Handler::Write(hdel), SET)
        .summary("Removes fields from a hash and returns how many existed.")
        .flags(&[Flag::Write, Flag::Fast])
        .key_specs(&[KeySpec::one(1, KeyUse::Delete)])
        .arguments(&[KEY, many(FIELD)]),
    row("hexists", 3, Handler::Read(hexists), INSPECT)
        .summary("Returns whether a hash has a field."),
    row("hlen", 2, Handler::Read(hlen), INSPECT)
        .summary("Returns the number of fields in a hash.")
        .arguments(&[KEY]),
    row("hstrlen", 3, Handler::Read(hstrlen), INSPECT)
        .summary("Returns the length of a hash field's value in bytes.")
        .since("3.2.0"),
    row("hincrby", 4, Handler::Write(hincrby), COUNTER)
        .summary("Adds an integer to a hash field; an absent field counts as 0.")
        .arguments(&[KEY, FIELD, argument("increment", Kind::Integer)]),
    row("hincrbyfloat", 4, Handler::Write(hincrbyfloat), COUNTER)
        .summary("Adds a floating-point number to a hash field; an absent field counts as 0.")
        .since("2.6.0")
        .arguments(&[KEY, FIELD, argument("increment", Kind::Double)]),
];

fn hset(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    reply.unsigned(set_fields("hset", args, keys)?);
    Ok(())
}

fn hmset(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    set_fields("hmset", args, keys)?;
    reply.simple("OK");
    Ok(())
}

/// Sets the fields that follow the key and clears their TTLs. Returns the number of new fields.
fn set_fields(
    command: &'static str,
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
) -> Checked<u64> {
    if !args.len().is_multiple_of(2) {
        return Err(CommandError::WrongArity(command));
    }
    hash(keys, args.get(1))?;
    check_fields(keys, args.pairs_from(2))?;
    Ok(update(keys, args.get(1), CollectionKind::Hash, "hset", |collection| {
        let mut hash = collection.hash_mut();
        args.pairs_from(2).map(|(name, value)| u64::from(hash.insert(name, value, None))).sum()
    }))
}

/// Stores one field in a key that is absent or a hash.
fn set_field(
    keys: &mut dyn KeyspaceMut,
    key: &[u8],
    event: &'static str,
    field: Field<'_>,
) -> Checked {
    check_fields(keys, [(field.name, field.value)].into_iter())?;
    update(keys, key, CollectionKind::Hash, event, |collection| {
        collection.hash_mut().insert(field.name, field.value, field.deadline);
    });
    Ok(())
}

/// Returns the field that the first two arguments name.
fn named_field<'k>(args: Arguments<'_>, keys: &'k dyn Keyspace) -> Checked<Option<Field<'k>>> {
    Ok(hash(keys, args.get(1))?.get(args.get(2)))
}

fn hsetnx(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let is_new = named_field(args, keys)?.is_none();
    if is_new {
        let field = Field { name: args.get(2), value: args.get(3), deadline: None };
        set_field(keys, args.get(1), "hset", field)?;
    }
    reply.unsigned(u64::from(is_new));
    Ok(())
}

/// Appends the value of a field, or null.
fn put_value(reply: &mut Reply<'_>, field: Option<Field<'_>>) -> Checked {
    match field {
        Some(field) => put_element(reply, field.value)?,
        None => reply.null(),
    }
    Ok(())
}

fn hget(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    put_value(reply, named_field(args, keys)?)
}

fn hmget(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let hash = hash(keys, args.get(1))?;
    reply.array(args.len() - 2);
    args.from(2).try_for_each(|name| put_value(reply, hash.get(name)))
}

/// `HGETALL`, `HKEYS` and `HVALS`.
fn list_all(
    args: Arguments<'_>,
    keys: &dyn Keyspace,
    reply: &mut Reply<'_>,
    form: Form,
) -> Checked {
    put_all(reply, hash(keys, args.get(1))?, form)
}

fn hdel(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let hash = hash(keys, args.get(1))?;
    let first = args.from(2).position(|name| hash.get(name).is_some());
    reply.unsigned(first.map_or(0, |first| {
        update(keys, args.get(1), CollectionKind::Hash, "hdel", |collection| {
            let mut hash = collection.hash_mut();
            args.from(2 + first).map(|name| u64::from(hash.remove(name))).sum()
        })
    }));
    Ok(())
}

fn hexists(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    reply.unsigned(u64::from(named_field(args, keys)?.is_some()));
    Ok(())
}

fn hlen(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    reply.unsigned(hash(keys, args.get(1))?.len() as u64);
    Ok(())
}

fn hstrlen(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    reply.unsigned(named_field(args, keys)?.map_or(0, |field| field.value.len() as u64));
    Ok(())
}

/// Returns the value and the expiry time of a counter field. An absent field counts as 0.
fn counter<'k>(args: Arguments<'_>, keys: &'k dyn Keyspace) -> Checked<(&'k [u8], Option<u64>)> {
    Ok(named_field(args, keys)?.map_or((b"0", None), |field| (field.value, field.deadline)))
}

fn hincrby(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let increment = integer(args.get(3))?;
    let (before, deadline) = counter(args, keys)?;
    let before =
        integer(before).map_err(|_| CommandError::Words("ERR hash value is not an integer"))?;
    let sum = before.checked_add(increment).ok_or(OVERFLOW)?;
    let mut digits = itoa::Buffer::new();
    let field = Field { name: args.get(2), value: digits.format(sum).as_bytes(), deadline };
    set_field(keys, args.get(1), "hincrby", field)?;
    reply.signed(sum);
    Ok(())
}

fn hincrbyfloat(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    charge(reply, 0, Extended::work(args.get(3)))?;
    let increment = Extended::read(args.get(3)).ok_or(NOT_A_FLOAT)?;
    if !increment.is_finite() {
        return Err(CommandError::Words("ERR value is NaN or Infinity"));
    }
    let (before, deadline) = counter(args, keys)?;
    charge(reply, 0, Extended::work(before))?;
    let before =
        Extended::read(before).ok_or(CommandError::Words("ERR hash value is not a float"))?;
    let sum = before.plus(increment).ok_or(NOT_FINITE)?.print();
    put_element(reply, sum.as_bytes())?;
    let field = Field { name: args.get(2), value: sum.as_bytes(), deadline };
    set_field(keys, args.get(1), "hincrbyfloat", field)
}
