//! The commands that set and read the TTLs of hash fields, and `HGETDEL`, which shares their form.
//!
//! The state machine removes expired fields before a command runs, so no command sees one.

use std::ops::Range;

use kvorum_collections::{Field, Kind as CollectionKind};
use kvorum_protocol::cluster_version::{COLLECTIONS, RELEASE_0_1_3};
use kvorum_protocol::notices::Class;
use kvorum_protocol::resp::{Arguments, Reply};
use kvorum_protocol::types::LogTimeMs;

use super::options::{HGETEX, HSETEX, Options, condition_and_fields, deadline, only_fields};
use super::{FIELD, FIELDS_AND_VALUES, PER_FIELD, READ, SET, put_value};
use crate::command_error::{Checked, CommandError};
use crate::data::collection::{charge, check_fields, hash, update};
use crate::data::string::options::{EX, EXAT, KEEPTTL, NX_OR_XX, PX, PXAT, lifetime};
use crate::keyspace::{Keyspace, KeyspaceMut};
use crate::spec::flag::Flag;
use crate::spec::key_spec::{KeySpec, KeyUse};
use crate::spec::traits::Growth;
use crate::spec::{
    About, Answered, Argument, CommandSpec, Handler, KEY, Kind, argument, many, optional, row,
    token, word,
};
use crate::words::{Unit, is};

const NUMFIELDS: Argument = argument("numfields", Kind::Integer);

const FIELDS: Argument = token("FIELDS", "fields", Kind::Block(&[NUMFIELDS, many(FIELD)]));

const CONDITION: Argument = optional(argument(
    "condition",
    Kind::OneOf(&[word("nx", "NX"), word("xx", "XX"), word("gt", "GT"), word("lt", "LT")]),
));

const REPORT: About =
    About { since: "7.4.0", complexity: PER_FIELD, arguments: &[KEY, FIELDS], ..READ };

const UPDATE: About =
    About { flags: &[Flag::Write, Flag::Fast], since: "7.4.0", arguments: &[KEY, FIELDS], ..SET };

const KEY_CONDITION: Argument = Argument { name: "key-condition", ..NX_OR_XX };
const FIELD_CONDITION: Argument =
    optional(argument("condition", Kind::OneOf(&[word("fnx", "FNX"), word("fxx", "FXX")])));
const SET_LIFETIME: Argument = lifetime(&[EX, PX, EXAT, PXAT, KEEPTTL]);
const SET_FIELDS: Argument =
    token("FIELDS", "fields", Kind::Block(&[NUMFIELDS, FIELDS_AND_VALUES]));

pub(crate) const ROWS: &[CommandSpec] = &[
    row("hexpire", -6, Handler::Write(hexpire), UPDATE)
        .summary("Sets the TTL of hash fields in seconds.")
        .arguments(&[KEY, argument("seconds", Kind::Integer), CONDITION, FIELDS]),
    row("hpexpire", -6, Handler::Write(hpexpire), UPDATE)
        .summary("Sets the TTL of hash fields in milliseconds.")
        .arguments(&[KEY, argument("milliseconds", Kind::Integer), CONDITION, FIELDS]),
    row("hexpireat", -6, Handler::Write(hexpireat), UPDATE)
        .summary("Sets the expiry time of hash fields as a Unix time in seconds.")
        .arguments(&[KEY, argument("unix-time-seconds", Kind::Integer), CONDITION, FIELDS]),
    row("hpexpireat", -6, Handler::Write(hpexpireat), UPDATE)
        .summary("Sets the expiry time of hash fields as a Unix time in milliseconds.")
        .arguments(&[KEY, argument("unix-time-milliseconds", Kind::Integer), CONDITION, FIELDS]),
    row("hpersist", -5, Handler::Write(hpersist), UPDATE)
        .growth(Growth::Never)
        .summary("Removes the TTL of hash fields."),
    row("httl", -5, Handler::Read(httl), REPORT)
        .summary("Returns the TTL of hash fields in seconds."),
    row("hpttl", -5, Handler::Read(hpttl), REPORT)
        .summary("Returns the TTL of hash fields in milliseconds."),
    row("hexpiretime", -5, Handler::Read(hexpiretime), REPORT)
        .summary("Returns the expiry time of hash fields as a Unix time in seconds."),
    row("hpexpiretime", -5, Handler::Read(hpexpiretime), REPORT)
        .summary("Returns the expiry time of hash fields as a Unix time in milliseconds."),
    row("hgetex", -5, Handler::Write(hgetex), UPDATE)
        .summary("Returns the values of hash fields, and optionally sets or removes their TTL.")
        .key_specs(&[KeySpec::one(1, KeyUse::ReadUpdate)])
        .since("8.0.0")
        .arguments(&[KEY, lifetime(&[EX, PX, EXAT, PXAT, word("persist", "PERSIST")]), FIELDS]),
    row("hgetdel", -5, Handler::Write(hgetdel), UPDATE)
        .summary("Removes fields from a hash and returns their values.")
        .key_specs(&[KeySpec::one(1, KeyUse::ReadDelete)])
        .since("8.0.0"),
    row("hsetex", -6, Handler::Write(hsetex), SET)
        .summary("Sets fields of a hash, optionally with a TTL or a condition.")
        .since("8.0.0")
        .arguments(&[KEY, KEY_CONDITION, FIELD_CONDITION, SET_LIFETIME, SET_FIELDS])
        .options_version(|args| {
            let mut options = args.from(2).take_while(|word| !is(word, "FIELDS"));
            let is_new = options.any(|word| is(word, "NX") || is(word, "XX"));
            if is_new { RELEASE_0_1_3 } else { COLLECTIONS }
        }),
];

/// The reply for a field that does not exist.
const NO_FIELD: i64 = -2;

/// The reply for a field without a TTL.
const NO_TTL: i64 = -1;

/// The most bytes that a reply needs for one field, in addition to its value.
const FRAMING_BYTES_MAX: usize = 16;

/// What a command does to a field.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Change {
    Remove,
    SetDeadline(Option<u64>),
}

impl Change {
    /// Sets an expiry time, or removes the field if that time has passed.
    fn expire_at(deadline: u64, now: LogTimeMs) -> Change {
        if deadline > now.0 { Change::SetDeadline(Some(deadline)) } else { Change::Remove }
    }

    fn event(self) -> &'static str {
        match self {
            Change::Remove => "hdel",
            Change::SetDeadline(Some(_)) => "hexpire",
            Change::SetDeadline(None) => "hpersist",
        }
    }
}

/// What a command replies for each field.
#[derive(Clone, Copy)]
enum Answer {
    /// The value before the change.
    Value,
    /// One number if the field was changed, and another if it was left alone.
    Status { changed: i64, unchanged: i64 },
}

impl Answer {
    /// Appends the reply for one field. The caller has checked that it fits.
    fn put(self, reply: &mut Reply<'_>, field: Option<Field<'_>>, is_changed: bool) {
        match (self, field) {
            (Answer::Value, Some(field)) => reply.bulk(field.value),
            (Answer::Value, None) => reply.null(),
            (Answer::Status { .. }, None) => reply.signed(NO_FIELD),
            (Answer::Status { changed, .. }, _) if is_changed => reply.signed(changed),
            (Answer::Status { unchanged, .. }, _) => reply.signed(unchanged),
        }
    }
}

/// Applies `change` to the fields at these positions whose expiry time passes `applies`, and
/// replies for each. A field that is named twice sees its first change.
fn change_fields(
    args: Arguments<'_>,
    fields: Range<usize>,
    (change, answer): (Change, Answer),
    applies: impl Fn(Option<u64>) -> bool,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Checked {
    let names = fields.map(|at| args.get(at));
    let before = hash(keys, args.get(1))?;
    let (mut changes_any, mut value_bytes) = (false, 0_usize);
    for field in names.clone().filter_map(|name| before.get(name)) {
        changes_any |= applies(field.deadline);
        value_bytes = value_bytes.saturating_add(field.value.len());
    }
    reply.array(names.len());
    let reply_bytes = value_bytes.saturating_add(names.len() * FRAMING_BYTES_MAX);
    if matches!(answer, Answer::Value) && reply_bytes > reply.capacity_left() {
        return Err(CommandError::ReplyTooLarge);
    }
    if !changes_any {
        names.for_each(|name| answer.put(reply, before.get(name), false));
        return Ok(());
    }
    // A new expiry time rewrites the field with its value.
    charge(reply, 0, value_bytes)?;
    update(keys, args.get(1), CollectionKind::Hash, change.event(), |collection| {
        let mut hash = collection.hash_mut();
        for name in names {
            let field = hash.view().get(name);
            let changed = field.filter(|field| applies(field.deadline));
            answer.put(reply, field, changed.is_some());
            match (changed, change) {
                (Some(_), Change::Remove) => {
                    hash.remove(name);
                }
                (Some(field), Change::SetDeadline(deadline)) if field.deadline != deadline => {
                    let value = field.value.to_vec();
                    hash.insert(name, &value, deadline);
                }
                _ => {}
            }
        }
    });
    Ok(())
}

fn hexpire<'a>(
    args: Arguments<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    expire("hexpire", Unit::Seconds, args, keys, reply)
}

fn hpexpire<'a>(
    args: Arguments<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    expire("hpexpire", Unit::Milliseconds, args, keys, reply)
}

fn hexpireat<'a>(
    args: Arguments<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    expire("hexpireat", Unit::UnixSeconds, args, keys, reply)
}

fn hpexpireat<'a>(
    args: Arguments<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    expire("hpexpireat", Unit::UnixMilliseconds, args, keys, reply)
}

fn expire<'a>(
    command: &'static str,
    unit: Unit,
    args: Arguments<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    hash(keys, args.get(1))?;
    let deadline = deadline(command, unit, args.get(2), keys.time())?;
    let (condition, fields) = condition_and_fields(args)?;
    let change = Change::expire_at(deadline, keys.expiry_time());
    let changed = if change == Change::Remove { 2 } else { 1 };
    let action = (change, Answer::Status { changed, unchanged: 0 });
    change_fields(args, fields, action, |before| condition.holds(before, deadline), keys, reply)
}

fn hpersist(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    hash(keys, args.get(1))?;
    let action = (Change::SetDeadline(None), Answer::Status { changed: 1, unchanged: NO_TTL });
    change_fields(args, only_fields(args)?, action, |before| before.is_some(), keys, reply)
}

fn httl(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    report(args, keys, reply, |deadline, now| deadline.saturating_sub(now).div_ceil(1000))
}

fn hpttl(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    report(args, keys, reply, u64::saturating_sub)
}

fn hexpiretime(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    report(args, keys, reply, |deadline, _| deadline.div_ceil(1000))
}

fn hpexpiretime(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    report(args, keys, reply, |deadline, _| deadline)
}

/// Replies with the `number` of each field's expiry time and the log time.
fn report(
    args: Arguments<'_>,
    keys: &dyn Keyspace,
    reply: &mut Reply<'_>,
    number: fn(u64, u64) -> u64,
) -> Checked {
    let hash = hash(keys, args.get(1))?;
    let fields = only_fields(args)?;
    reply.array(fields.len());
    for at in fields {
        match hash.get(args.get(at)).map(|field| field.deadline) {
            None => reply.signed(NO_FIELD),
            Some(None) => reply.signed(NO_TTL),
            Some(Some(deadline)) => reply.unsigned(number(deadline, keys.time().0)),
        }
    }
    Ok(())
}

fn hgetex<'a>(
    args: Arguments<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    let hash = hash(keys, args.get(1))?;
    let Options { mut fields, deadline, has_flag, .. } = HGETEX.parse(args, keys)?;
    let change = match deadline {
        Some(deadline) => Change::expire_at(deadline, keys.expiry_time()),
        None if has_flag => Change::SetDeadline(None),
        None => {
            reply.array(fields.len());
            return fields.try_for_each(|at| put_value(reply, hash.get(args.get(at))));
        }
    };
    let applies = |before: Option<u64>| deadline.is_some() || before.is_some();
    change_fields(args, fields, (change, Answer::Value), applies, keys, reply)
}

fn hgetdel(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    hash(keys, args.get(1))?;
    change_fields(args, only_fields(args)?, (Change::Remove, Answer::Value), |_| true, keys, reply)
}

fn hsetex<'a>(
    args: Arguments<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    let Options { fields, deadline, has_flag: keeps_ttl, must_exist, key_must_exist } =
        HSETEX.parse(args, keys)?;
    let key = args.get(1);
    let before = hash(keys, key)?;
    let pairs = fields.step_by(2).map(|at| (args.get(at), args.get(at + 1)));
    check_fields(keys, pairs.clone())?;
    let exists = |(name, _)| before.get(name).is_some();
    let holds = key_must_exist.is_none_or(|must| must != before.is_empty())
        && must_exist.is_none_or(|must| pairs.clone().all(|pair| exists(pair) == must));
    reply.unsigned(u64::from(holds));
    if !holds {
        return Ok(());
    }
    if deadline.is_some_and(|deadline| deadline <= keys.expiry_time().0) {
        if pairs.clone().any(exists) {
            keys.notify(Class::Hash, "hset", key);
            update(keys, key, CollectionKind::Hash, "hdel", |collection| {
                for (name, _) in pairs {
                    collection.hash_mut().remove(name);
                }
            });
        }
        return Ok(());
    }
    update(keys, key, CollectionKind::Hash, "hset", |collection| {
        let mut hash = collection.hash_mut();
        for (name, value) in pairs {
            let kept = || hash.view().get(name)?.deadline;
            let deadline = if keeps_ttl { kept() } else { deadline };
            hash.insert(name, value, deadline);
        }
    });
    if deadline.is_some() {
        keys.notify(Class::Hash, "hexpire", key);
    }
    Ok(())
}
