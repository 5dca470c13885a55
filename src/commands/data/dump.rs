//! `DUMP` and `RESTORE`, which move a value between servers in Redis's format.

use kvorum_collections::{self as collections, Collection, check_packed};
use kvorum_json::Document;
use kvorum_protocol::Class;
use kvorum_protocol::cluster_version::{RELEASE_0_1_4, STREAMS};
use kvorum_protocol::limits::{COMBINED_ELEMENTS_MAX, RESTORED_BYTES_MAX};
use kvorum_protocol::resp::{Arguments, Reply};
use kvorum_protocol::types::LogTimeMs;

use super::budget::SEARCH_VISITS;
use super::collection::{charge, put_element};
use super::keys::{READ, delete_one};
use crate::command_error::{Checked, CommandError};
use crate::keyspace::{Attributes, Keyspace, KeyspaceMut, OwnedValue, Value};
use crate::rdb::{self, Budget};
use crate::spec::flag::Flag;
use crate::spec::key_spec::{KeySpec, KeyUse};
use crate::spec::{About, CommandSpec, Handler, KEY, Kind, argument, optional, row, token, word};
use crate::words::{Unit, integer, is};

/// The work of checksumming and converting one byte, in bytes that could be copied in that time.
const BYTE_WORK: usize = 4;

const DUMP: About = About {
    flags: &[Flag::ReadOnly],
    categories: &["@keyspace", "@read", "@slow"],
    keys: &[KeySpec::one(1, KeyUse::Read)],
    since: "2.6.0",
    complexity: "O(N) where N is the size of the value",
    arguments: &[KEY],
    cluster_version: STREAMS,
    ..READ
};

pub(crate) const ROWS: &[CommandSpec] = &[
    row("dump", 2, Handler::Read(dump), DUMP)
        .summary("Serializes a key's value in Redis's format, for RESTORE."),
    row("restore", -4, Handler::Write(restore), DUMP)
        .summary("Creates a key from a value that DUMP serialized.")
        .flags(&[Flag::Write, Flag::DenyOom])
        .categories(&["@keyspace", "@write", "@slow", "@dangerous"])
        .key_specs(&[KeySpec::one(1, KeyUse::Overwrite)])
        .complexity("O(N log N) where N is the size of the value")
        .arguments(&[
            KEY,
            argument("ttl", Kind::Integer),
            argument("serialized-value", Kind::String),
            optional(word("replace", "REPLACE")),
            optional(word("absttl", "ABSTTL")),
            optional(token("IDLETIME", "seconds", Kind::Integer)),
            optional(token("FREQ", "frequency", Kind::Integer)),
        ]),
    row("convert", 3, Handler::Write(convert), DUMP)
        .summary("Turns a string into a JSON document or a Bloom filter.")
        .flags(&[Flag::Write, Flag::DenyOom])
        .categories(&["@keyspace", "@write", "@slow"])
        .key_specs(&[KeySpec::one(1, KeyUse::Update)])
        .cluster_version(RELEASE_0_1_4)
        .arguments(&[
            KEY,
            argument("type", Kind::OneOf(&[word("json", "JSON"), word("bloom", "BLOOM")])),
        ]),
];

fn dump(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let Some(found) = keys.find(args.get(1)) else {
        reply.null();
        return Ok(());
    };
    let elements = match found.value.get() {
        Value::String(_) => 1,
        Value::Collection(collection) => collection.len(),
    };
    charge(reply, elements, found.value.size().saturating_mul(BYTE_WORK))?;
    let payload = rdb::encode(found.value.get(), reply.capacity_left());
    put_element(reply, &payload.map_err(|_| CommandError::ReplyTooLarge)?)
}

/// The options of `RESTORE`.
struct Options {
    replaces: bool,
    ttl_unit: Unit,
}

impl Options {
    /// `IDLETIME` and `FREQ` are checked but have no effect: the use of a key is not part of the
    /// replicated state.
    fn parse<'a>(mut words: impl Iterator<Item = &'a [u8]>) -> Checked<Options> {
        let mut options = Options { replaces: false, ttl_unit: Unit::Milliseconds };
        let (mut has_idle_time, mut has_frequency) = (false, false);
        while let Some(option) = words.next() {
            let mut number = || integer(words.next().ok_or(CommandError::Syntax)?);
            if is(option, "REPLACE") {
                options.replaces = true;
            } else if is(option, "ABSTTL") {
                options.ttl_unit = Unit::UnixMilliseconds;
            } else if is(option, "IDLETIME") && !has_frequency {
                has_idle_time = true;
                if number()? < 0 {
                    return Err(CommandError::Words("ERR Invalid IDLETIME value, must be >= 0"));
                }
            } else if is(option, "FREQ") && !has_idle_time {
                has_frequency = true;
                if u8::try_from(number()?).is_err() {
                    let text = "ERR Invalid FREQ value, must be >= 0 and <= 255";
                    return Err(CommandError::Words(text));
                }
            } else {
                return Err(CommandError::Syntax);
            }
        }
        Ok(options)
    }
}

/// Returns the expiry time for a TTL argument, where 0 means none.
fn deadline(ttl: &[u8], unit: Unit, now: LogTimeMs) -> Checked<Option<LogTimeMs>> {
    match integer(ttl)? {
        ..0 => Err(CommandError::Words("ERR Invalid TTL value, must be >= 0")),
        0 => Ok(None),
        _ => crate::words::deadline("restore", unit, ttl, now).map(Some),
    }
}

/// Decodes a payload, and charges a script for the work even if the payload is invalid.
fn decode(payload: &[u8], reply: &mut Reply<'_>) -> Checked<OwnedValue> {
    charge(reply, 0, payload.len() * BYTE_WORK)?;
    let mut budget = Budget::new(COMBINED_ELEMENTS_MAX, RESTORED_BYTES_MAX);
    let value = rdb::decode(payload, &mut budget, reply.cluster_version);
    charge(reply, budget.elements * SEARCH_VISITS, budget.inflated_bytes * BYTE_WORK)?;
    Ok(value?)
}

/// Removes the hash fields that have expired. Returns `None` if no field is left.
fn without_expired_fields(mut value: OwnedValue, now: LogTimeMs) -> Option<OwnedValue> {
    if let OwnedValue::Collection(collection) = &mut value
        && collection.as_ref().first_deadline().is_some()
    {
        collection.hash_mut().remove_expired(now.0);
        if collection.as_ref().is_empty() {
            return None;
        }
    }
    Some(value)
}

fn restore(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let (key, now, options) = (args.get(1), keys.time(), Options::parse(args.from(4))?);
    let is_free = keys.find(key).is_none();
    if !is_free && !options.replaces {
        return Err(CommandError::Words("BUSYKEY Target key name already exists."));
    }
    let deadline = deadline(args.get(2), options.ttl_unit, now)?;
    match without_expired_fields(decode(args.get(3), reply)?, keys.expiry_time()) {
        Some(value) if deadline.is_none_or(|deadline| deadline > keys.expiry_time()) => {
            value.store(keys, key, deadline, Attributes::default());
            if !is_free {
                // Redis deletes the key before it creates it again.
                keys.notify(Class::New, "new", key);
            }
            keys.notify(Class::Generic, "restore", key);
        }
        _ => _ = delete_one(keys, key),
    }
    reply.simple("OK");
    Ok(())
}

/// An import builds a value that exceeds one request with `APPEND`, and then calls this.
fn convert(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let mut kinds = collections::Kind::ALL.into_iter().filter(|kind| kind.is_opaque());
    let kind = kinds.find(|kind| is(args.get(2), kind.short_name())).ok_or(CommandError::Syntax)?;
    let found = keys.find(args.get(1)).ok_or(CommandError::Words("ERR no such key"))?;
    let (string, deadline) = (found.string()?, found.deadline);
    charge(reply, 0, string.len() * 2 * BYTE_WORK)?;
    let bytes = match kind {
        collections::Kind::Json => Document::parse(string).map_err(rdb::Error::from)?.text,
        _ => check_packed(kind, string).map(|()| string.to_vec()).map_err(rdb::Error::from)?,
    };
    keys.put(args.get(1), Collection::Packed(kind, bytes), deadline);
    keys.notify(Class::Generic, "restore", args.get(1));
    reply.simple("OK");
    Ok(())
}
