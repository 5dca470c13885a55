//! Intersection, union and difference of sets.
//!
//! Copies of a set share their memory, so the stored data does not bound the work of these
//! commands. Each step therefore announces its work to a [`Budget`] first.

use kvorum_collections::{Builder, Collection, Element, Kind, Lookup, Set};
use kvorum_protocol::resp::{Arguments, Reply, parse_integer};

use super::{natural, put_members};
use crate::command_error::{Checked, CommandError};
use crate::data::budget::Budget;
use crate::data::collection::{set, store};
use crate::keyspace::{Keyspace, KeyspaceMut};
use crate::words::is;

/// The largest set of integers that Redis returns in numeric order.
const SORTED_INTEGERS_MAX: usize = 512;

/// The distinct members of a result.
type Members<'k> = Vec<&'k [u8]>;

pub(super) fn sinter(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let members = intersection(keys, args.rest(1), reply)?;
    put_result(reply, members)
}

pub(super) fn sinterstore(
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Checked {
    let set = to_set(intersection(keys, args.rest(2), reply)?, reply)?;
    reply.unsigned(store(keys, args.get(1), set, "sinterstore") as u64);
    Ok(())
}

pub(super) fn sunion(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let members = union(keys, args.rest(1), reply)?;
    put_result(reply, members)
}

pub(super) fn sunionstore(
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Checked {
    let set = to_set(union(keys, args.rest(2), reply)?, reply)?;
    reply.unsigned(store(keys, args.get(1), set, "sunionstore") as u64);
    Ok(())
}

pub(super) fn sdiff(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let members = difference(keys, args.rest(1), reply)?;
    put_result(reply, members)
}

pub(super) fn sdiffstore(
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Checked {
    let set = to_set(difference(keys, args.rest(2), reply)?, reply)?;
    reply.unsigned(store(keys, args.get(1), set, "sdiffstore") as u64);
    Ok(())
}

/// Parses `numkeys key [key ...] [LIMIT limit]`, and returns the number of keys and the limit.
/// `APPROX` allows an estimate, so it has no effect on the exact count.
fn counted_keys(args: Arguments<'_>, accepts_approx: bool) -> Checked<(usize, usize)> {
    const NO_KEYS: &str = "ERR numkeys should be greater than 0";
    let count = natural(args.get(1), NO_KEYS)?;
    if count == 0 {
        return Err(CommandError::Words(NO_KEYS));
    } else if count > args.len() - 2 {
        return Err(CommandError::Words("ERR Number of keys can't be greater than number of args"));
    }
    let (mut limit, mut words) = (0, args.from(2 + count));
    while let Some(option) = words.next() {
        if accepts_approx && is(option, "APPROX") {
            continue;
        }
        let value = words.next().filter(|_| is(option, "LIMIT")).ok_or(CommandError::Syntax)?;
        limit = natural(value, "ERR LIMIT can't be negative")?;
    }
    Ok((count, if limit == 0 { usize::MAX } else { limit }))
}

pub(super) fn sintercard(
    args: Arguments<'_>,
    keys: &dyn Keyspace,
    reply: &mut Reply<'_>,
) -> Checked {
    let (count, limit) = counted_keys(args, false)?;
    let sets = distinct_sets(keys, args.from(2).take(count))?;
    let common = intersect(sets, limit, reply)?;
    reply.unsigned(common.len() as u64);
    Ok(())
}

pub(super) fn sunioncard(
    args: Arguments<'_>,
    keys: &dyn Keyspace,
    reply: &mut Reply<'_>,
) -> Checked {
    let (count, limit) = counted_keys(args, true)?;
    let sets = distinct_sets(keys, args.from(2).take(count))?;
    let largest = sets.iter().map(|set| set.len()).max().unwrap_or(0);
    let is_known = largest >= limit || largest == total_len(&sets);
    let len = if is_known { largest } else { merge(&sets, reply)?.len() };
    reply.unsigned(len.min(limit) as u64);
    Ok(())
}

pub(super) fn sdiffcard(
    args: Arguments<'_>,
    keys: &dyn Keyspace,
    reply: &mut Reply<'_>,
) -> Checked {
    let (count, limit) = counted_keys(args, false)?;
    let (first, others) = (set(keys, args.get(2))?, args.from(3).take(count - 1));
    let members = subtract(first, distinct_sets(keys, others)?, limit, reply)?;
    reply.unsigned(members.len() as u64);
    Ok(())
}

/// Returns the set of each distinct key.
fn distinct_sets<'k, 'a>(
    keys: &'k dyn Keyspace,
    names: impl Iterator<Item = &'a [u8]>,
) -> Checked<Vec<Set<'k>>> {
    let mut names: Vec<_> = names.collect();
    names.sort_unstable();
    names.dedup();
    names.into_iter().map(|name| set(keys, name)).collect()
}

/// Returns the first `limit` members of `set` that are in all of `others` or, if `is_in` is false,
/// in none of them.
fn filter<'k>(
    set: Set<'k>,
    others: &[Set<'_>],
    is_in: bool,
    limit: usize,
    reply: &mut Reply<'_>,
) -> Checked<Members<'k>> {
    let (mut budget, mut members) = (Budget::default(), Vec::new());
    let lookups = others.len().max(1);
    // The first `limit` members are always visited.
    budget.spend(reply, set.len().min(limit).saturating_mul(lookups), 0)?;
    let others = Lookup::each(others.iter().map(|&other| other.into()), set.len().min(limit));
    'members: for (rank, member) in set.iter().enumerate() {
        if rank >= limit {
            budget.spend(reply, lookups, 0)?;
        }
        for other in &others {
            budget.spend(reply, 0, member.len())?;
            if other.get(member).is_some() != is_in {
                continue 'members;
            }
        }
        members.push(member);
        if members.len() == limit {
            break;
        }
    }
    Ok(members)
}

fn intersect<'k>(
    mut sets: Vec<Set<'k>>,
    limit: usize,
    reply: &mut Reply<'_>,
) -> Checked<Members<'k>> {
    // The sort is stable, so that the order of the result does not depend on the sort algorithm.
    sets.sort_by_key(|set| set.len());
    let Some((smallest, others)) = sets.split_first() else { return Ok(Vec::new()) };
    filter(*smallest, others, true, limit, reply)
}

fn intersection<'k>(
    keys: &'k dyn Keyspace,
    names: Arguments<'_>,
    reply: &mut Reply<'_>,
) -> Checked<Members<'k>> {
    intersect(distinct_sets(keys, names.from(0))?, usize::MAX, reply)
}

fn total_len(sets: &[Set<'_>]) -> usize {
    sets.iter().map(|set| set.len()).fold(0, usize::saturating_add)
}

/// Returns the members of each set in turn, and announces one search for each of them.
fn collect<'k>(sets: &[Set<'k>], reply: &mut Reply<'_>) -> Checked<Vec<&'k [u8]>> {
    let mut budget = Budget::default();
    budget.spend(reply, total_len(sets), 0)?;
    let mut members = Vec::with_capacity(total_len(sets));
    sets.iter().for_each(|set| members.extend(set.iter()));
    budget.spend(reply, 0, total_bytes(&members))?;
    Ok(members)
}

fn total_bytes(members: &[&[u8]]) -> usize {
    members.iter().map(|member| member.len()).fold(0, usize::saturating_add)
}

/// Returns the members of all sets in byte order.
fn merge<'k>(sets: &[Set<'k>], reply: &mut Reply<'_>) -> Checked<Members<'k>> {
    let mut members = collect(sets, reply)?;
    members.sort_unstable();
    members.dedup();
    Ok(members)
}

fn union<'k>(
    keys: &'k dyn Keyspace,
    names: Arguments<'_>,
    reply: &mut Reply<'_>,
) -> Checked<Members<'k>> {
    merge(&distinct_sets(keys, names.from(0))?, reply)
}

fn difference<'k>(
    keys: &'k dyn Keyspace,
    names: Arguments<'_>,
    reply: &mut Reply<'_>,
) -> Checked<Members<'k>> {
    subtract(set(keys, names.get(0))?, distinct_sets(keys, names.from(1))?, usize::MAX, reply)
}

/// Returns the first `limit` members of `first` that are in none of `others`.
fn subtract<'k>(
    first: Set<'k>,
    mut others: Vec<Set<'k>>,
    limit: usize,
    reply: &mut Reply<'_>,
) -> Checked<Members<'k>> {
    others.retain(|other| !other.is_empty());
    let total = total_len(&others).saturating_add(first.len());
    if first.len().saturating_mul(others.len()) <= total {
        return filter(first, &others, false, limit, reply);
    }
    // One lookup in the union of many small sets is cheaper than a lookup in each of them.
    let (excluded, mut members) = (merge(&others, reply)?, collect(&[first], reply)?);
    members.retain(|member| excluded.binary_search(member).is_err());
    members.truncate(limit);
    Ok(members)
}

/// Sorts the members numerically if they are few and all integers.
fn sort_integers(members: &mut Members<'_>) {
    let is_integer = |member: &&[u8]| parse_integer(member).is_some();
    if members.len() <= SORTED_INTEGERS_MAX && members.iter().all(is_integer) {
        members.sort_by_cached_key(|member| parse_integer(member));
    }
}

fn put_result(reply: &mut Reply<'_>, mut members: Members<'_>) -> Checked {
    sort_integers(&mut members);
    put_members(reply, members.into_iter())
}

fn to_set(mut members: Members<'_>, reply: &mut Reply<'_>) -> Checked<Collection> {
    Budget::default().spend(reply, members.len(), total_bytes(&members))?;
    // Such a set is stored in numeric order, and appending is cheaper than inserting.
    sort_integers(&mut members);
    let mut set = Builder::new(Kind::Set);
    for member in members {
        set.insert(Element::Member(member));
    }
    Ok(set.finish())
}
