//! The commands that return values of an array, or its size.

use std::ops::RangeInclusive;

use kvorum_collections::{ARRAY_INDEX_MAX, Array};
use kvorum_protocol::resp::{Arguments, Reply, parse_integer};

use super::{bounds, index, put_index};
use crate::command_error::Checked;
use crate::command_error::CommandError::{ReplyTooLarge, Syntax, Words, WrongArity};
use crate::data::collection::{array, charge, put_element};
use crate::data::list::ranks::End;
use crate::keyspace::Keyspace;
use crate::score;
use crate::words::{integer, is};

/// The most indexes in a range of `ARGETRANGE`, as in Redis.
const RANGE_LEN_MAX: u64 = 1_000_000;

pub(super) fn arcount(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    reply.unsigned(array(keys, args.get(1))?.count() as u64);
    Ok(())
}

pub(super) fn arlen(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    put_index(reply, array(keys, args.get(1))?.end());
    Ok(())
}

pub(super) fn arnext(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    match array(keys, args.get(1))?.cursor() {
        cursor @ ..=ARRAY_INDEX_MAX => put_index(reply, cursor),
        _ => reply.null(),
    }
    Ok(())
}

fn put_value(reply: &mut Reply<'_>, value: Option<&[u8]>) -> Checked {
    match value {
        Some(value) => return put_element(reply, value),
        None if reply.capacity_left() == 0 => return Err(ReplyTooLarge),
        None => reply.null(),
    }
    Ok(())
}

/// Appends the value at each index of a range, or null if it has none.
fn put_range(
    reply: &mut Reply<'_>,
    array: Array<'_>,
    indexes: RangeInclusive<u64>,
    from: End,
) -> Checked {
    let mut values = from.walk(array.range(indexes.clone())).peekable();
    from.walk(indexes).try_for_each(|index| {
        put_value(reply, values.next_if(|(at, _)| *at == index).map(|(_, value)| value))
    })
}

pub(super) fn arget(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    put_value(reply, array(keys, args.get(1))?.get(index(args.get(2))?))
}

pub(super) fn armget(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let array = array(keys, args.get(1))?;
    let indexes = args.from(2).map(index).collect::<Checked<Vec<_>>>()?;
    reply.array(indexes.len());
    indexes.into_iter().try_for_each(|index| put_value(reply, array.get(index)))
}

pub(super) fn argetrange(
    args: Arguments<'_>,
    keys: &dyn Keyspace,
    reply: &mut Reply<'_>,
) -> Checked {
    let (indexes, from) = bounds(args)?;
    let array = array(keys, args.get(1))?;
    if indexes.end() - indexes.start() >= RANGE_LEN_MAX {
        return Err(Words("ERR range exceeds maximum of 1000000 items"));
    }
    let (len, _) = indexes.size_hint();
    charge(reply, len, 0)?;
    reply.array(len);
    put_range(reply, array, indexes, from)
}

pub(super) fn arlastitems(
    args: Arguments<'_>,
    keys: &dyn Keyspace,
    reply: &mut Reply<'_>,
) -> Checked {
    let count = parse_integer(args.get(2)).ok_or(Words("ERR invalid COUNT"))?;
    let Ok(count @ 1..) = usize::try_from(count) else {
        reply.array(0);
        return Ok(());
    };
    let from = match args.len() {
        3 => End::Front,
        4 if is(args.get(3), "REV") => End::Back,
        4 => return Err(Syntax),
        _ => return Err(WrongArity("arlastitems")),
    };
    let array = array(keys, args.get(1))?;
    let count = count.min(array.count());
    charge(reply, count, 0)?;
    reply.array(count);
    // The indexes before the cursor come last, after the rest from the end of the array.
    let newer = array.cursor().min(count as u64);
    let parts = [(array.end(), count as u64 - newer), (array.cursor(), newer)];
    from.walk(parts.into_iter().filter(|(_, len)| *len > 0))
        .try_for_each(|(end, len)| put_range(reply, array, end - len..=end - 1, from))
}

/// Parses the argument of `LIMIT`.
pub(super) fn limit(word: &[u8]) -> Checked<usize> {
    let limit = usize::try_from(integer(word)?).ok();
    limit.filter(|limit| *limit > 0).ok_or(Words("ERR LIMIT must be positive"))
}

pub(super) fn put_pair(reply: &mut Reply<'_>, (index, value): (u64, &[u8])) -> Checked {
    reply.array(2);
    put_index(reply, index);
    put_element(reply, value)
}

pub(super) fn arscan(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let (indexes, from) = bounds(args)?;
    let limit = match args.len() {
        4 => usize::MAX,
        6 if is(args.get(4), "LIMIT") => limit(args.get(5))?,
        6 => return Err(Syntax),
        _ => return Err(WrongArity("arscan")),
    };
    let values = array(keys, args.get(1))?.range(indexes);
    reply.array(values.len().min(limit));
    from.walk(values).take(limit).try_for_each(|pair| put_pair(reply, pair))
}

/// `ARINFO`. The fields that describe the memory layout of Redis are constant.
pub(super) fn arinfo(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let is_full = args.len() == 3 && is(args.get(2), "FULL");
    if args.len() > 2 && !is_full {
        return Err(Syntax);
    }
    let array = array(keys, args.get(1))?;
    if array.count() == 0 {
        return Err(Words("ERR no such key"));
    }
    let numbers = [
        ("count", array.count() as u64),
        ("len", array.end()),
        ("next-insert-index", if array.cursor() > ARRAY_INDEX_MAX { 0 } else { array.cursor() }),
        ("slices", 0),
        ("directory-size", 0),
        ("super-dir-entries", 0),
        ("slice-size", 4096),
        ("dense-slices", 0),
        ("sparse-slices", 0),
    ];
    let averages = ["avg-dense-size", "avg-dense-fill", "avg-sparse-size"];
    let (numbers, averages) =
        if is_full { (&numbers[..], &averages[..]) } else { (&numbers[..7], &[][..]) };
    reply.map(numbers.len() + averages.len());
    for (name, number) in numbers {
        reply.bulk(name.as_bytes());
        put_index(reply, *number);
    }
    for name in averages {
        reply.bulk(name.as_bytes());
        score::put(reply, 0.0);
    }
    Ok(())
}
