//! Array commands. No command takes time for the unused indexes of a range, unless it returns them.

mod aggregate;
mod grep;
mod read;
mod rows;

use std::ops::RangeInclusive;

use kvorum_collections::{ARRAY_INDEX_MAX, Array, ArrayMut, Kind};
use kvorum_protocol::resp::{Arguments, Reply, Version, parse_integer};

pub(crate) use self::rows::ROWS;
use super::budget::SEARCH_VISITS;
use super::collection::{array, charge, check_elements, update};
use super::list::ranks::End;
use crate::command_error::Checked;
use crate::command_error::CommandError::{Words, WrongArity};
use crate::keyspace::KeyspaceMut;

const INVALID_INDEX: &str = "ERR invalid array index";

/// Parses a number as Redis does here: as a natural number, or else like C's `strtoull`.
fn unsigned(word: &[u8]) -> Option<u64> {
    if let Some(number) = parse_integer(word) {
        return number.try_into().ok();
    }
    let word = str::from_utf8(word.split(|byte| *byte == 0).next()?).ok()?;
    let word = word.trim_start_matches([' ', '\t', '\n', '\x0b', '\x0c', '\r']);
    match word.strip_prefix('-').filter(|digits| !digits.starts_with('+')) {
        Some(digits) => digits.parse().ok().map(u64::wrapping_neg),
        None => word.parse().ok(),
    }
}

fn index(word: &[u8]) -> Checked<u64> {
    unsigned(word).filter(|index| *index <= ARRAY_INDEX_MAX).ok_or(Words(INVALID_INDEX))
}

/// Returns the indexes between two bounds, and the end at which the first bound is.
fn between(first: u64, last: u64) -> (RangeInclusive<u64>, End) {
    if first <= last { (first..=last, End::Front) } else { (last..=first, End::Back) }
}

/// Parses the bounds that follow the key.
fn bounds(args: Arguments<'_>) -> Checked<(RangeInclusive<u64>, End)> {
    Ok(between(index(args.get(2))?, index(args.get(3))?))
}

/// Appends an index. One that exceeds the integers of RESP is a big number, or a string in RESP2.
fn put_index(reply: &mut Reply<'_>, index: u64) {
    match (i64::try_from(index), reply.version) {
        (Ok(index), _) => reply.signed(index),
        (Err(_), Version::Resp2) => reply.bulk(index.to_string().as_bytes()),
        (Err(_), Version::Resp3) => reply.out.extend(format!("({index}\r\n").bytes()),
    }
}

fn change<R>(
    keys: &mut dyn KeyspaceMut,
    key: &[u8],
    event: &'static str,
    change: impl FnOnce(&mut ArrayMut<'_>) -> R,
) -> R {
    update(keys, key, Kind::Array, event, |collection| change(&mut collection.array_mut()))
}

/// Stores values, and returns the number of indexes that were unused.
fn set_all<'v>(array: &mut ArrayMut<'_>, values: impl Iterator<Item = (u64, &'v [u8])>) -> u64 {
    values.map(|(index, value)| u64::from(array.set(index, value))).sum()
}

/// Returns `count` indexes from `first` on, if they are all valid.
fn consecutive(first: u64, count: usize) -> Option<RangeInclusive<u64>> {
    Some(first..=first.checked_add(count as u64)? - 1)
}

fn arset(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let indexes = consecutive(index(args.get(2))?, args.len() - 3);
    let values = indexes.ok_or(Words("ERR array index overflow"))?.zip(args.from(3));
    array(keys, args.get(1))?;
    check_elements(keys, args.from(3))?;
    reply.unsigned(change(keys, args.get(1), "arset", |array| set_all(array, values)));
    Ok(())
}

fn armset(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    if !args.len().is_multiple_of(2) {
        return Err(WrongArity("armset"));
    }
    let values = args.pairs_from(2).map(|(at, value)| Ok((index(at)?, value)));
    let values = values.collect::<Checked<Vec<_>>>()?.into_iter();
    array(keys, args.get(1))?;
    check_elements(keys, args.from(3))?;
    reply.unsigned(change(keys, args.get(1), "armset", |array| set_all(array, values)));
    Ok(())
}

fn arinsert(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let indexes = consecutive(array(keys, args.get(1))?.cursor(), args.len() - 2);
    let indexes = indexes.ok_or(Words("ERR insert index overflow"))?;
    check_elements(keys, args.from(2))?;
    let last = *indexes.end();
    change(keys, args.get(1), "arinsert", |array| {
        set_all(array, indexes.zip(args.from(2)));
        array.seek(last + 1);
    });
    put_index(reply, last);
    Ok(())
}

fn arring(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let size = parse_integer(args.get(2)).ok_or(Words("ERR invalid size"))?;
    let size = u64::try_from(size).ok().filter(|size| *size > 0);
    let size = size.ok_or(Words("ERR size must be positive"))?;
    let ring = array(keys, args.get(1))?;
    check_elements(keys, args.from(3))?;
    let kept = resize(ring, size, reply)?;
    let last = change(keys, args.get(1), "arring", |ring| {
        if let Some(kept) = kept {
            ring.remove(0..=ARRAY_INDEX_MAX);
            let count = set_all(ring, (0..).zip(kept.iter().rev().map(Vec::as_slice)));
            ring.seek(count);
        }
        let mut cursor = ring.view().cursor();
        for value in args.from(3) {
            ring.set(cursor % size, value);
            cursor = cursor % size + 1;
        }
        ring.seek(cursor);
        cursor - 1
    });
    put_index(reply, last);
    Ok(())
}

/// Returns the values to keep if a ring shrinks, or grows after it has wrapped around: those from
/// the newest back to the first gap.
fn resize(ring: Array<'_>, size: u64, reply: &mut Reply<'_>) -> Checked<Option<Vec<Vec<u8>>>> {
    let (end, cursor) = (ring.end(), ring.cursor());
    if size == end || size > end && !(1..end).contains(&cursor) {
        return Ok(None);
    }
    charge(reply, ring.count(), 0)?;
    let newest = cursor.checked_sub(1).map_or(end - 1, |newest| newest % end);
    let values = ring.range(newest + 1..=end - 1).chain(ring.range(0..=newest));
    let indexes = (newest + 1..end).chain(0..=newest);
    let mut kept = Vec::new();
    for ((index, value), expected) in values.rev().zip(indexes.rev()) {
        if index != expected || kept.len() as u64 == size {
            break;
        }
        charge(reply, SEARCH_VISITS, value.len())?;
        kept.push(value.to_vec());
    }
    Ok(Some(kept))
}

fn arseek(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let cursor = unsigned(args.get(2)).ok_or(Words(INVALID_INDEX))?;
    let exists = array(keys, args.get(1))?.count() > 0;
    if exists {
        change(keys, args.get(1), "arseek", |array| array.seek(cursor));
    }
    reply.unsigned(exists.into());
    Ok(())
}

fn ardel(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let ranges = args.from(2).map(|word| index(word).map(|index| index..=index));
    remove(keys, args.get(1), "ardel", ranges.collect::<Checked<_>>()?, reply)
}

fn ardelrange(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    if !args.len().is_multiple_of(2) {
        return Err(WrongArity("ardelrange"));
    }
    let ranges = args.pairs_from(2).map(|(one, other)| Ok(between(index(one)?, index(other)?).0));
    remove(keys, args.get(1), "ardelrange", ranges.collect::<Checked<_>>()?, reply)
}

fn remove(
    keys: &mut dyn KeyspaceMut,
    key: &[u8],
    event: &'static str,
    ranges: Vec<RangeInclusive<u64>>,
    reply: &mut Reply<'_>,
) -> Checked {
    let array = array(keys, key)?;
    let counts = ranges.iter().map(|range| array.range(range.clone()).len());
    // Ranges may overlap.
    let mut removed = counts.fold(0, usize::saturating_add).min(array.count());
    if removed > 0 {
        charge(reply, removed, 0)?;
        removed = change(keys, key, event, |it| ranges.into_iter().map(|at| it.remove(at)).sum());
    }
    reply.unsigned(removed as u64);
    Ok(())
}
