//! List commands.

pub(crate) mod batch;
pub(crate) mod ranks;
mod rows;

use kvorum_collections::{Kind, List};
use kvorum_protocol::notices::Class;
use kvorum_protocol::resp::{Arguments, Reply};

use self::ranks::{End, limit};
pub(crate) use self::rows::{DESTINATION, FROM, MOVE, POP, ROWS, SIDES, SOURCE, TO};
use super::collection::{charge, check_elements, list, put_element, update};
use super::listing::{Form, Listing};
use crate::command_error::{Checked, CommandError};
use crate::keyspace::{Keyspace, KeyspaceMut};
use crate::spec::Answered;
use crate::words::{integer, is};

/// The options that name the ends of a list.
pub(crate) const ENDS: [&str; 2] = ["LEFT", "RIGHT"];

/// `LPUSH` and `RPUSH`.
fn push(
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
    end: End,
) -> Checked {
    list(keys, args.get(1))?;
    check_elements(keys, args.from(2))?;
    reply.unsigned(add(keys, args.get(1), end, args.from(2)) as u64);
    Ok(())
}

/// `LPUSHX` and `RPUSHX`.
fn push_existing(
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
    end: End,
) -> Checked {
    if list(keys, args.get(1))?.is_empty() {
        reply.unsigned(0);
        return Ok(());
    }
    push(args, keys, reply, end)
}

/// Adds elements at one end, and returns the new length.
fn add<'e>(
    keys: &mut dyn KeyspaceMut,
    key: &[u8],
    end: End,
    elements: impl Iterator<Item = &'e [u8]>,
) -> usize {
    update(keys, key, Kind::List, end.pick("lpush", "rpush"), |collection| {
        let mut list = collection.list_mut();
        let mut len = list.view().len();
        for element in elements {
            list.insert(end.pick(0, len), element);
            len += 1;
        }
        len
    })
}

/// Removes up to `count` elements from one end.
fn remove(keys: &mut dyn KeyspaceMut, key: &[u8], end: End, count: usize) {
    update(keys, key, Kind::List, end.pick("lpop", "rpop"), |collection| {
        let len = collection.as_ref().len();
        collection.list_mut().remove_range(end.window(0..len, 0, count));
    });
}

/// `LPOP` and `RPOP`.
fn pop(
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
    end: End,
) -> Checked {
    let count = match args.len() {
        2 => None,
        3 => Some(ranks::pop_count(args.get(2))?),
        _ => return Err(CommandError::WrongArity(end.pick("lpop", "rpop"))),
    };
    if !pop_from(keys, args.get(1), end, count, reply)? {
        if count.is_some() { reply.null_array() } else { reply.null() }
    }
    Ok(())
}

/// Pops one element and appends it to the reply, or an array of up to `count` elements. Returns
/// false, and appends nothing, if the key is absent.
pub(crate) fn pop_from(
    keys: &mut dyn KeyspaceMut,
    key: &[u8],
    end: End,
    count: Option<usize>,
    reply: &mut Reply<'_>,
) -> Checked<bool> {
    let list = list(keys, key)?;
    if list.is_empty() {
        return Ok(false);
    }
    let ranks = end.window(0..list.len(), 0, count.unwrap_or(1));
    let popped = ranks.len();
    if count.is_some() {
        reply.array(popped);
        end.walk(list.range(ranks)).try_for_each(|element| put_element(reply, element))?;
    } else {
        put_element(reply, list.nth(ranks.start))?;
    }
    if popped > 0 {
        remove(keys, key, end, popped);
    }
    Ok(true)
}

/// Parses the two ends of `LMOVE` or `BLMOVE`.
pub(crate) fn ends_of_move(args: Arguments<'_>) -> Checked<[End; 2]> {
    Ok([End::parse(args.get(3), ENDS)?, End::parse(args.get(4), ENDS)?])
}

/// Moves an element from the list in the first argument to the list in the second.
pub(crate) fn move_element<'a>(
    args: Arguments<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
    [from, to]: [End; 2],
) -> Answered<'a> {
    let (source, destination) = (args.get(1), args.get(2));
    let elements = list(keys, source)?;
    let Some(last) = elements.len().checked_sub(1) else {
        reply.null();
        return Ok(());
    };
    list(keys, destination)?;
    let element = elements.nth(from.pick(0, last)).to_vec();
    put_element(reply, &element)?;
    // Pushing first keeps a rotated list of one element, and its TTL, from being removed.
    add(keys, destination, to, std::iter::once(&element[..]));
    remove(keys, source, from, 1);
    Ok(())
}

fn llen(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    reply.unsigned(list(keys, args.get(1))?.len() as u64);
    Ok(())
}

fn lrange(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let (start, stop) = (integer(args.get(2))?, integer(args.get(3))?);
    let list = list(keys, args.get(1))?;
    let ranks = ranks::between(start, stop, list.len());
    Listing { ranks, from: End::Front, form: Form::Names }.put(reply, list.into())
}

fn lindex(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let list = list(keys, args.get(1))?;
    // Redis does not parse the index if the key is absent.
    let index = if list.is_empty() { 0 } else { integer(args.get(2))? };
    match ranks::existing(index, list.len()) {
        Some(rank) => put_element(reply, list.nth(rank))?,
        None => reply.null(),
    }
    Ok(())
}

fn lset(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let (key, element) = (args.get(1), args.get(3));
    let len = list(keys, key)?.len();
    if len == 0 {
        return Err(CommandError::Words("ERR no such key"));
    }
    let rank = ranks::existing(integer(args.get(2))?, len);
    let rank = rank.ok_or(CommandError::Words("ERR index out of range"))?;
    check_elements(keys, args.from(3))?;
    update(keys, key, Kind::List, "lset", |list| list.list_mut().replace(rank, element));
    reply.simple("OK");
    Ok(())
}

/// Whether an `LSET` replaces its element by a shorter one.
fn lset_shortens(args: Arguments<'_>, keys: &dyn Keyspace) -> bool {
    let (Ok(list), Ok(index)) = (list(keys, args.get(1)), integer(args.get(2))) else {
        return false;
    };
    ranks::existing(index, list.len()).is_some_and(|rank| list.nth(rank).len() > args.get(3).len())
}

/// A search for the elements that equal `element`.
struct Search<'a> {
    element: &'a [u8],
    from: End,
    /// The number of matches to skip.
    skipped: usize,
    matches_max: usize,
    compared_max: usize,
}

impl<'a> Search<'a> {
    /// Returns a search for the first match.
    fn of(element: &'a [u8]) -> Search<'a> {
        Search { element, from: End::Front, skipped: 0, matches_max: 1, compared_max: usize::MAX }
    }

    /// Returns the ranks of the matches in the order found. A script is charged only for the
    /// elements that were compared.
    fn run(mut self, list: List<'_>, reply: &mut Reply<'_>) -> Checked<Vec<usize>> {
        let ranks = self.from.window(0..list.len(), 0, self.compared_max);
        let mut matches = Vec::new();
        for (rank, element) in self.from.walk(ranks.clone()).zip(self.from.walk(list.range(ranks)))
        {
            charge(reply, 1, element.len().min(self.element.len()))?;
            if element != self.element {
                continue;
            }
            match self.skipped.checked_sub(1) {
                Some(skipped) => self.skipped = skipped,
                None => matches.push(rank),
            }
            if matches.len() == self.matches_max {
                break;
            }
        }
        Ok(matches)
    }
}

fn linsert(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let (key, side) = (args.get(1), End::parse(args.get(2), ["BEFORE", "AFTER"])?);
    let list = list(keys, key)?;
    let len = list.len();
    let Some(&pivot) = Search::of(args.get(3)).run(list, reply)?.first() else {
        reply.signed(if len == 0 { 0 } else { -1 });
        return Ok(());
    };
    check_elements(keys, args.from(4))?;
    let rank = side.pick(pivot, pivot + 1);
    update(keys, key, Kind::List, "linsert", |list| list.list_mut().insert(rank, args.get(4)));
    reply.unsigned(len as u64 + 1);
    Ok(())
}

fn lrem(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let (key, count) = (args.get(1), integer(args.get(2))?);
    let from = if count < 0 { End::Back } else { End::Front };
    let matches_max = limit(ranks::magnitude(count));
    let search = Search { from, matches_max, ..Search::of(args.get(3)) };
    let mut matches = search.run(list(keys, key)?, reply)?;
    if !matches.is_empty() {
        matches.sort_unstable();
        update(keys, key, Kind::List, "lrem", |list| {
            // Removing from the back keeps the other ranks valid.
            for run in matches.chunk_by(|rank, next| rank + 1 == *next).rev() {
                list.list_mut().remove_range(run[0]..run[0] + run.len());
            }
        });
    }
    reply.unsigned(matches.len() as u64);
    Ok(())
}

fn ltrim(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let (key, start, stop) = (args.get(1), integer(args.get(2))?, integer(args.get(3))?);
    let len = list(keys, key)?.len();
    let kept = ranks::between(start, stop, len);
    if kept.len() < len {
        charge(reply, len - kept.len(), 0)?;
        update(keys, key, Kind::List, "ltrim", |list| {
            list.list_mut().remove_range(kept.end..len);
            list.list_mut().remove_range(0..kept.start);
        });
    } else if len > 0 {
        // Redis emits the event even if nothing is removed.
        keys.notify(Class::List, "ltrim", key);
    }
    reply.simple("OK");
    Ok(())
}

fn lpos(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let (mut search, mut has_count) = (Search::of(args.get(2)), false);
    let mut options = args.from(3);
    while let Some(option) = options.next() {
        let value = options.next().ok_or(CommandError::Syntax)?;
        if is(option, "RANK") {
            (search.from, search.skipped) = match_rank(value)?;
        } else if is(option, "COUNT") {
            search.matches_max = limit(ranks::count(value, 0, "ERR COUNT can't be negative")?);
            has_count = true;
        } else if is(option, "MAXLEN") {
            search.compared_max = limit(ranks::count(value, 0, "ERR MAXLEN can't be negative")?);
        } else {
            return Err(CommandError::Syntax);
        }
    }
    let matches = search.run(list(keys, args.get(1))?, reply)?;
    if has_count {
        reply.array(matches.len());
    } else if matches.is_empty() {
        reply.null();
    }
    for rank in matches {
        if reply.capacity_left() == 0 {
            return Err(CommandError::ReplyTooLarge);
        }
        reply.unsigned(rank as u64);
    }
    Ok(())
}

/// Parses the `RANK` of `LPOS` into the end to search from and the number of matches to skip.
fn match_rank(word: &[u8]) -> Checked<(End, usize)> {
    match integer(word)? {
        0 => Err(CommandError::Words(
            "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... \
             or use negative to start from the end of the list",
        )),
        i64::MIN => Err(CommandError::Words(
            "ERR value is out of range, value must between -9223372036854775807 and \
             9223372036854775807",
        )),
        rank => Ok((if rank < 0 { End::Back } else { End::Front }, ranks::magnitude(rank) - 1)),
    }
}
