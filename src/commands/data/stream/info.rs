//! `XINFO`, with the fields of Redis 7.2. Some clients reject a field that they do not know, so
//! only a stream that uses idempotent IDs has the fields for those.

use kvorum_collections::stream::{Consumer, Group, Stream, StreamId};
use kvorum_protocol::resp::{Arguments, Reply};

use super::groups::Counts;
use super::{
    ALL, NO_SUCH_KEY, collect, count_or_all, find, put_entries, put_entry, put_id, put_number,
};
use crate::command_error::{Checked, CommandError};
use crate::data::budget::SEARCH_VISITS;
use crate::data::collection::{charge, put_element};
use crate::keyspace::Keyspace;
use crate::spec::Answered;
use crate::words::{integer, is};

/// The number of entries, and of pending entries, that `FULL` lists without `COUNT`.
const COUNT_DEFAULT: usize = 10;

fn number_field(reply: &mut Reply<'_>, name: &str, number: u64) -> Checked {
    put_element(reply, name.as_bytes())?;
    put_number(reply, number);
    Ok(())
}

fn count_field(reply: &mut Reply<'_>, name: &str, count: usize) -> Checked {
    number_field(reply, name, count as u64)
}

fn id_field(reply: &mut Reply<'_>, name: &str, id: StreamId) -> Checked {
    put_element(reply, name.as_bytes())?;
    put_id(reply, id)
}

/// Appends a time or a duration that is -1 for "never".
fn time_field(reply: &mut Reply<'_>, name: &str, time: Option<u64>) -> Checked {
    put_element(reply, name.as_bytes())?;
    match time {
        Some(time) => put_number(reply, time),
        None => reply.signed(-1),
    }
    Ok(())
}

/// Appends the name of a field whose value is an array of `len` elements.
fn array_field(reply: &mut Reply<'_>, name: &str, len: usize) -> Checked {
    put_element(reply, name.as_bytes())?;
    reply.array(len);
    Ok(())
}

/// Starts the map of a group or consumer, whose first field is its name.
fn begin_named(reply: &mut Reply<'_>, fields: usize, name: &[u8]) -> Checked {
    charge(reply, SEARCH_VISITS, 0)?;
    reply.map(fields);
    put_element(reply, b"name")?;
    put_element(reply, name)
}

fn progress_fields(reply: &mut Reply<'_>, stream: &Stream, group: Group<'_>) -> Checked {
    id_field(reply, "last-delivered-id", group.progress.last_id)?;
    let lag = Counts::of(stream).lag(group.progress);
    for (name, count) in [("entries-read", group.progress.entries_read), ("lag", lag)] {
        put_element(reply, name.as_bytes())?;
        match count {
            Some(count) => put_number(reply, count),
            None => reply.null(),
        }
    }
    Ok(())
}

fn idempotence_fields(reply: &mut Reply<'_>, stream: &Stream, now_ms: u64) -> Checked {
    let Some(idempotence) = stream.idempotence() else { return Ok(()) };
    let (mut producers, mut ids) = (0, 0);
    for (_, live) in stream.producers(idempotence.first_live(now_ms)) {
        charge(reply, 3 * SEARCH_VISITS, 0)?;
        producers += usize::from(live.len() > 0);
        ids += live.len();
    }
    number_field(reply, "idmp-duration", idempotence.duration_s)?;
    number_field(reply, "idmp-maxsize", idempotence.ids_max)?;
    count_field(reply, "pids-tracked", producers)?;
    count_field(reply, "iids-tracked", ids)?;
    number_field(reply, "iids-added", idempotence.added)?;
    number_field(reply, "iids-duplicates", idempotence.duplicates)
}

pub(super) fn stream<'a>(
    args: Arguments<'a>,
    keys: &dyn Keyspace,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    let stream = find(keys, args.get(2))?.ok_or(NO_SUCH_KEY)?;
    let full_count = match args.len() {
        3 => None,
        4 if is(args.get(3), "FULL") => Some(COUNT_DEFAULT),
        6 if is(args.get(3), "FULL") && is(args.get(4), "COUNT") => match integer(args.get(5))? {
            ..0 => Some(COUNT_DEFAULT),
            count => Some(count_or_all(count)),
        },
        _ => {
            return Err(CommandError::SubcommandArity {
                subcommand: args.get(1),
                command: "XINFO",
            });
        }
    };
    let (metadata, first) = (stream.metadata(), stream.first());
    reply.map(9 + usize::from(full_count.is_none()) + stream.idempotence().map_or(0, |_| 6));
    count_field(reply, "length", stream.len())?;
    count_field(reply, "radix-tree-keys", stream.block_count())?;
    // The shape of the real tree differs between the nodes of a cluster.
    count_field(reply, "radix-tree-nodes", stream.block_count() + 1)?;
    id_field(reply, "last-generated-id", metadata.last_id)?;
    id_field(reply, "max-deleted-entry-id", metadata.max_deleted_id)?;
    number_field(reply, "entries-added", metadata.entries_added)?;
    id_field(reply, "recorded-first-entry-id", first.map_or(StreamId::MIN, |entry| entry.id))?;
    idempotence_fields(reply, stream, keys.time().0)?;
    if let Some(count) = full_count {
        put_element(reply, b"entries")?;
        let entries = collect(reply, stream.entries(ALL).take(count))?;
        put_entries(reply, &entries)?;
        array_field(reply, "groups", stream.groups().len())?;
        return stream.groups().try_for_each(|group| put_full_group(reply, stream, group, count));
    }
    count_field(reply, "groups", stream.groups().len())?;
    for (name, entry) in [("first-entry", first), ("last-entry", stream.last())] {
        put_element(reply, name.as_bytes())?;
        match entry {
            Some(entry) => put_entry(reply, entry)?,
            None => reply.null(),
        }
    }
    Ok(())
}

fn put_full_group(
    reply: &mut Reply<'_>,
    stream: &Stream,
    group: Group<'_>,
    count: usize,
) -> Checked {
    let (pending, mut consumers) = (stream.pending(group.key, ALL), stream.consumers(group.key));
    begin_named(reply, 7, group.name)?;
    progress_fields(reply, stream, group)?;
    count_field(reply, "pel-count", pending.len())?;
    array_field(reply, "pending", pending.len().min(count))?;
    for pending in pending.take(count) {
        charge(reply, 2 * SEARCH_VISITS, 0)?;
        reply.array(4);
        put_id(reply, pending.id)?;
        put_element(reply, stream.consumer_name(pending.consumer))?;
        put_number(reply, pending.delivered_at);
        put_number(reply, pending.deliveries);
    }
    array_field(reply, "consumers", consumers.len())?;
    consumers.try_for_each(|consumer| put_full_consumer(reply, stream, consumer, count))
}

fn put_full_consumer(
    reply: &mut Reply<'_>,
    stream: &Stream,
    consumer: Consumer<'_>,
    count: usize,
) -> Checked {
    let pending = stream.pending_of(consumer.key, ALL);
    begin_named(reply, 5, consumer.name)?;
    number_field(reply, "seen-time", consumer.activity.seen_at)?;
    time_field(reply, "active-time", consumer.activity.active_at)?;
    count_field(reply, "pel-count", pending.len())?;
    array_field(reply, "pending", pending.len().min(count))?;
    for pending in pending.take(count) {
        reply.array(3);
        put_id(reply, pending.id)?;
        put_number(reply, pending.delivered_at);
        put_number(reply, pending.deliveries);
    }
    Ok(())
}

pub(super) fn groups(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let stream = find(keys, args.get(2))?.ok_or(NO_SUCH_KEY)?;
    reply.array(stream.groups().len());
    stream.groups().try_for_each(|group| {
        begin_named(reply, 6, group.name)?;
        count_field(reply, "consumers", stream.consumers(group.key).len())?;
        count_field(reply, "pending", stream.pending(group.key, ALL).len())?;
        progress_fields(reply, stream, group)
    })
}

pub(super) fn consumers<'a>(
    args: Arguments<'a>,
    keys: &dyn Keyspace,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    let (key, group) = (args.get(2), args.get(3));
    let stream = find(keys, key)?.ok_or(NO_SUCH_KEY)?;
    let group = stream.group(group).ok_or(CommandError::NoGroup { key, group })?;
    let since = |time| keys.time().0.saturating_sub(time);
    let mut consumers = stream.consumers(group.key);
    reply.array(consumers.len());
    consumers.try_for_each(|Consumer { key, name, activity }| {
        begin_named(reply, 4, name)?;
        count_field(reply, "pending", stream.pending_of(key, ALL).len())?;
        number_field(reply, "idle", since(activity.seen_at))?;
        time_field(reply, "inactive", activity.active_at.map(since))
    })
}
