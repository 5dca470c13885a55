//! `XACK` and `XPENDING`.

use kvorum_collections::stream::{GroupKey, Stream};
use kvorum_protocol::resp::{Arguments, Reply};

use super::{ALL, collect, expect_group, find_group, id, put_id, put_number, update};
use crate::command_error::{Checked, CommandError};
use crate::data::budget::SEARCH_VISITS;
use crate::data::collection::{charge, put_element};
use crate::keyspace::{Keyspace, KeyspaceMut};
use crate::spec::Answered;
use crate::words::{integer, is};

pub(super) fn xack(
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Checked {
    let (key, mut acknowledged) = (args.get(1), 0);
    if let Some((stream, group)) = find_group(keys, key, args.get(2))? {
        let (group, ids) = (group.key, id::all_exact(args.from(3))?);
        charge(reply, ids.len() * SEARCH_VISITS, 0)?;
        if ids.iter().any(|&id| stream.pending_entry(group, id).is_some()) {
            acknowledged = update(keys, key, |stream| {
                ids.iter().filter(|&&id| stream.remove_pending(group, id)).count()
            });
        }
    }
    reply.unsigned(acknowledged as u64);
    Ok(())
}

pub(super) fn xpending<'a>(
    args: Arguments<'a>,
    keys: &dyn Keyspace,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    let (key, group) = (args.get(1), args.get(2));
    if args.len() == 3 {
        let (stream, group) = expect_group(keys, key, group)?;
        return put_summary(reply, stream, group.key);
    }
    if !(6..=9).contains(&args.len()) {
        return Err(CommandError::Syntax);
    }
    let (idle_min, range) = match is(args.get(3), "IDLE") {
        true => (u64::try_from(integer(args.get(4))?).unwrap_or(0), args.rest(5)),
        false => (0, args.rest(3)),
    };
    if range.len() < 3 {
        return Err(CommandError::Syntax);
    }
    let count = usize::try_from(integer(range.get(2))?).unwrap_or(0);
    let ids = id::range(range.get(0), range.get(1))?;
    let (stream, group) = expect_group(keys, key, group)?;
    let candidates: Box<dyn Iterator<Item = _>> = match range.from(3).next() {
        None => Box::new(stream.pending(group.key, ids)),
        Some(name) => {
            let consumer = stream.consumer(group.key, name);
            Box::new(consumer.map(|it| stream.pending_of(it.key, ids)).into_iter().flatten())
        }
    };
    let (now_ms, mut visited) = (keys.time().0, 0);
    let idle = candidates.inspect(|_| visited += 1).filter_map(|pending| {
        let idle = now_ms.saturating_sub(pending.delivered_at);
        (pending.is_released() || idle >= idle_min).then_some((pending, idle))
    });
    let listed = collect(reply, idle.take(count))?;
    charge(reply, visited * SEARCH_VISITS, 0)?;
    reply.array(listed.len());
    for (pending, idle) in listed {
        reply.array(4);
        put_id(reply, pending.id)?;
        put_element(reply, stream.consumer_name(pending.consumer))?;
        match pending.is_released() {
            true => reply.signed(-1),
            false => put_number(reply, idle),
        }
        put_number(reply, pending.deliveries);
    }
    Ok(())
}

/// Appends the number of pending entries, the first and last id, and the number per consumer.
fn put_summary(reply: &mut Reply<'_>, stream: &Stream, group: GroupKey) -> Checked {
    let mut pending = stream.pending(group, ALL);
    reply.array(4);
    reply.unsigned(pending.len() as u64);
    let Some((first, last)) = pending.clone().next().zip(pending.next_back()) else {
        reply.null();
        reply.null();
        reply.null_array();
        return Ok(());
    };
    put_id(reply, first.id)?;
    put_id(reply, last.id)?;
    let consumers = stream.consumers(group);
    charge(reply, consumers.len() * SEARCH_VISITS, 0)?;
    let counts = consumers.map(|it| (it.name, stream.pending_of(it.key, ALL).len()));
    let counts: Vec<_> = counts.filter(|&(_, count)| count > 0).collect();
    reply.array(counts.len());
    counts.into_iter().try_for_each(|(name, count)| {
        reply.array(2);
        put_element(reply, name)?;
        put_element(reply, count.to_string().as_bytes())
    })
}
