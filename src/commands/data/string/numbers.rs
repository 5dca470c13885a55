//! Counter commands: `INCR`, `DECR` and their variants.

use kvorum_protocol::notices::Class;
use kvorum_protocol::resp::{Arguments, Reply};

use super::COUNTER;
use super::extended::Extended;
use crate::command_error::{Checked, CommandError};
use crate::keyspace::KeyspaceMut;
use crate::spec::traits::ScriptWork;
use crate::spec::{Answered, CommandSpec, Handler, KEY, Kind, argument, row};
use crate::words::integer;

pub(crate) const ROWS: &[CommandSpec] = &[
    row("incr", 2, Handler::Write(incr), COUNTER)
        .summary("Increments an integer by one. An absent key counts as 0."),
    row("decr", 2, Handler::Write(decr), COUNTER)
        .summary("Decrements an integer by one. An absent key counts as 0."),
    row("incrby", 3, Handler::Write(incrby), COUNTER)
        .summary("Adds to a number; an absent key counts as 0.")
        .arguments(&[KEY, argument("increment", Kind::Integer)]),
    row("decrby", 3, Handler::Write(decrby), COUNTER)
        .summary("Subtracts from a number; an absent key counts as 0.")
        .arguments(&[KEY, argument("decrement", Kind::Integer)]),
    row("incrbyfloat", 3, Handler::Write(incrbyfloat), COUNTER)
        .summary("Adds to a number that may have a fraction; an absent key counts as 0.")
        .script_work(ScriptWork::Float)
        .since("2.6.0")
        .arguments(&[KEY, argument("increment", Kind::Double)]),
];

pub(crate) const OVERFLOW: CommandError<'static> =
    CommandError::Words("ERR increment or decrement would overflow");

pub(crate) const NOT_A_FLOAT: CommandError<'static> =
    CommandError::Words("ERR value is not a valid float");

pub(crate) const NOT_FINITE: CommandError<'static> =
    CommandError::Words("ERR increment would produce NaN or Infinity");

fn incr(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    add(args.get(1), 1, keys, reply)
}

fn decr(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    add(args.get(1), -1, keys, reply)
}

fn incrby(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    add(args.get(1), integer(args.get(2))?, keys, reply)
}

fn decrby(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let less = integer(args.get(2))?.checked_neg();
    add(args.get(1), less.ok_or(CommandError::Words("ERR decrement would overflow"))?, keys, reply)
}

fn add<'a>(
    key: &[u8],
    more: i64,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    let found = keys.find(key);
    let before = found.as_ref().map_or(Ok(0), |found| integer(found.string()?))?;
    let sum = before.checked_add(more);
    let sum = sum.ok_or(OVERFLOW)?;
    let deadline = found.and_then(|found| found.deadline);
    keys.set(key, itoa::Buffer::new().format(sum).as_bytes(), deadline);
    keys.notify(Class::String, "incrby", key);
    reply.signed(sum);
    Ok(())
}

fn incrbyfloat(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let read = |word| Extended::read(word).ok_or(NOT_A_FLOAT);
    let key = args.get(1);
    let found = keys.find(key);
    let before = found.map_or(Ok(Extended::ZERO), |found| read(found.string()?))?;
    let sum = before.plus(read(args.get(2))?);
    let sum = sum.ok_or(NOT_FINITE)?.print();
    let deadline = found.and_then(|found| found.deadline);
    keys.set(key, sum.as_bytes(), deadline);
    keys.notify(Class::String, "incrbyfloat", key);
    reply.bulk(sum.as_bytes());
    Ok(())
}
