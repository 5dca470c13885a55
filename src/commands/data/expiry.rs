//! Key expiry commands: `EXPIRE`, `TTL`, `PERSIST` and their variants.

use kvorum_protocol::notices::Class;
use kvorum_protocol::resp::{Arguments, Reply};
use kvorum_protocol::types::LogTimeMs;

use super::keys::delete_one;
use crate::Part;
use crate::command_error::{Checked, CommandError};
use crate::keyspace::{Found, Keyspace, KeyspaceMut, peek};
use crate::spec::flag::Flag;
use crate::spec::key_spec::{KeySpec, KeyUse};
use crate::spec::traits::Growth;
use crate::spec::{
    ABOUT, About, Answered, Argument, CommandSpec, Handler, KEY, Kind, argument, optional, row,
    token,
};
use crate::words::{Unit, integer, is};

const WRITE: About = About {
    flags: &[Flag::Write, Flag::Fast],
    categories: &["@keyspace", "@write", "@fast"],
    keys: &[KeySpec::one(1, KeyUse::Update)],
    group: "generic",
    arguments: &[KEY],
    part: |_, _| Part::Reported,
    ..ABOUT
};

const READ: About = About {
    flags: &[Flag::ReadOnly, Flag::Fast],
    categories: &["@keyspace", "@read", "@fast"],
    keys: &[KeySpec::one(1, KeyUse::Read)],
    needs_values: Some(|_| false),
    ..WRITE
};

const CONDITION: Argument = optional(argument(
    "condition",
    Kind::OneOf(&[
        token("NX", "nx", Kind::PureToken),
        token("XX", "xx", Kind::PureToken),
        token("GT", "gt", Kind::PureToken),
        token("LT", "lt", Kind::PureToken),
    ]),
));

/// A TTL of zero or less deletes the key.
const UNLESS_EXPIRED: Growth =
    Growth::Unless(|args, _| integer(args.get(2)).is_ok_and(|it| it <= 0));

pub(crate) const ROWS: &[CommandSpec] = &[
    row("expire", -3, Handler::Write(expire), WRITE)
        .growth(UNLESS_EXPIRED)
        .summary("Sets a key's TTL in seconds.")
        .arguments(&[KEY, argument("seconds", Kind::Integer), CONDITION]),
    row("pexpire", -3, Handler::Write(pexpire), WRITE)
        .growth(UNLESS_EXPIRED)
        .summary("Sets a key's TTL in milliseconds.")
        .since("2.6.0")
        .arguments(&[KEY, argument("milliseconds", Kind::Integer), CONDITION]),
    row("expireat", -3, Handler::Write(expireat), WRITE)
        .summary("Sets a key's expiry time as a Unix time in seconds.")
        .since("1.2.0")
        .arguments(&[KEY, argument("unix-time-seconds", Kind::Integer), CONDITION]),
    row("pexpireat", -3, Handler::Write(pexpireat), WRITE)
        .summary("Sets a key's expiry time as a Unix time in milliseconds.")
        .since("2.6.0")
        .arguments(&[KEY, argument("unix-time-milliseconds", Kind::Integer), CONDITION]),
    row("persist", 2, Handler::Write(persist), WRITE)
        .growth(Growth::Never)
        .summary("Removes a key's TTL.")
        .since("2.2.0"),
    row("ttl", 2, Handler::Read(ttl), READ)
        .summary("Returns a key's TTL in seconds: -1 if it has none, -2 if the key is absent."),
    row("pttl", 2, Handler::Read(pttl), READ)
        .summary("Returns a key's TTL in milliseconds.")
        .since("2.6.0"),
    row("expiretime", 2, Handler::Read(expiretime), READ)
        .summary("Returns a key's expiry time as a Unix time in seconds.")
        .since("7.0.0"),
    row("pexpiretime", 2, Handler::Read(pexpiretime), READ)
        .summary("Returns a key's expiry time as a Unix time in milliseconds.")
        .since("7.0.0"),
];

fn expire<'a>(
    args: Arguments<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    end("expire", Unit::Seconds, args, keys, reply)
}

fn pexpire<'a>(
    args: Arguments<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    end("pexpire", Unit::Milliseconds, args, keys, reply)
}

fn expireat<'a>(
    args: Arguments<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    end("expireat", Unit::UnixSeconds, args, keys, reply)
}

fn pexpireat<'a>(
    args: Arguments<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    end("pexpireat", Unit::UnixMilliseconds, args, keys, reply)
}

/// The conditions of EXPIRE and its variants.
#[derive(Clone, Copy, Debug, Default)]
struct Conditions {
    /// Only if the key has no expiry time.
    nx: bool,
    /// Only if the key has an expiry time.
    xx: bool,
    /// Only if the new time is later.
    gt: bool,
    /// Only if the new time is earlier.
    lt: bool,
}

impl Conditions {
    fn read<'a>(words: impl Iterator<Item = &'a [u8]>) -> Result<Conditions, CommandError<'a>> {
        let mut conditions = Conditions::default();
        for word in words {
            let flag = match word {
                word if is(word, "NX") => &mut conditions.nx,
                word if is(word, "XX") => &mut conditions.xx,
                word if is(word, "GT") => &mut conditions.gt,
                word if is(word, "LT") => &mut conditions.lt,
                word => return Err(CommandError::UnsupportedOption(word)),
            };
            *flag = true;
        }
        let Conditions { nx, xx, gt, lt } = conditions;
        if nx && (xx || gt || lt) {
            return Err(CommandError::Words(
                "ERR NX and XX, GT or LT options at the same time are not compatible",
            ));
        }
        if gt && lt {
            return Err(CommandError::Words(
                "ERR GT and LT options at the same time are not compatible",
            ));
        }
        Ok(conditions)
    }

    /// A key without an expiry time counts as having an infinite TTL.
    fn hold(self, before: Option<LogTimeMs>, deadline: i64) -> bool {
        let before = before.map(|before| i64::try_from(before.0).unwrap_or(i64::MAX));
        !(self.nx && before.is_some()
            || self.xx && before.is_none()
            || self.gt && before.is_none_or(|before| deadline <= before)
            || self.lt && before.is_some_and(|before| deadline >= before))
    }
}

fn end<'a>(
    name: &'static str,
    unit: Unit,
    args: Arguments<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    let conditions = Conditions::read(args.from(3))?;
    let number = integer(args.get(2))?;
    let deadline = unit.deadline(number, keys.time()).ok_or(CommandError::ExpireTime(name))?;
    let key = args.get(1);
    let Some(Found { deadline: before, .. }) = keys.find(key) else {
        reply.unsigned(0);
        return Ok(());
    };
    if !conditions.hold(before, deadline) {
        reply.unsigned(0);
        return Ok(());
    }
    match u64::try_from(deadline) {
        Ok(deadline) if deadline > keys.expiry_time().0 => {
            keys.set_deadline(key, Some(LogTimeMs(deadline)));
            keys.notify(Class::Generic, "expire", key);
        }
        // The expiry time has passed, so delete the key now.
        _ => {
            delete_one(keys, key);
        }
    }
    reply.unsigned(1);
    Ok(())
}

fn persist(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let has_deadline = keys.find(args.get(1)).is_some_and(|found| found.deadline.is_some());
    if has_deadline {
        keys.set_deadline(args.get(1), None);
        keys.notify(Class::Generic, "persist", args.get(1));
    }
    reply.unsigned(u64::from(has_deadline));
    Ok(())
}

fn ttl(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    // Rounded, as Redis does.
    report(args, keys, reply, |deadline, now| (deadline.saturating_sub(now) + 500) / 1000)
}

fn pttl(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    report(args, keys, reply, |deadline, now| deadline.saturating_sub(now))
}

fn expiretime(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    report(args, keys, reply, |deadline, _| (deadline + 500) / 1000)
}

fn pexpiretime(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    report(args, keys, reply, |deadline, _| deadline)
}

fn report(
    args: Arguments<'_>,
    keys: &dyn Keyspace,
    reply: &mut Reply<'_>,
    number: impl FnOnce(u64, u64) -> u64,
) -> Checked {
    match peek(keys, args.get(1)).map(|found| found.deadline) {
        None => reply.signed(-2),
        Some(None) => reply.signed(-1),
        Some(Some(deadline)) => reply.unsigned(number(deadline.0, keys.time().0)),
    }
    Ok(())
}
