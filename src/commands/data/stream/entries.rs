//! The commands that add entries, read them by range, and set the metadata.

use kvorum_collections::ElementLimits;
use kvorum_collections::stream::{Metadata, Stream, StreamId, entry_bytes};
use kvorum_protocol::DecodeError;
use kvorum_protocol::cluster_version::{NEWEST, RELEASE_0_1_5, STREAMS};
use kvorum_protocol::resp::{Arguments, Reply};

use super::id::{self, NewId};
use super::idempotence::count_duplicate;
use super::trim::Options;
use super::{NO_SUCH_KEY, collect, find, notify, put_entries, put_id, update};
use crate::command_error::Checked;
use crate::command_error::CommandError::{self, Words};
use crate::keyspace::{Keyspace, KeyspaceMut};
use crate::words::{integer, is};

pub(super) fn xadd(
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Checked {
    let (options, id_at) = Options::parse(args, true, reply.cluster_version)?;
    let new_id = (id_at < args.len()).then(|| NewId::parse(args.get(id_at))).transpose()?;
    if let Some((idempotent, id)) = options.idempotent.zip(new_id) {
        idempotent.check_id(id)?;
    }
    let trim = options.trim()?;
    let words = args.len().saturating_sub(id_at + 1);
    let Some(new_id) = new_id.filter(|_| words > 0 && words.is_multiple_of(2)) else {
        return Err(CommandError::WrongArity("xadd"));
    };
    if new_id == NewId::Exact(StreamId::MIN) {
        return Err(Words("ERR The ID specified in XADD must be greater than 0-0"));
    }
    let (key, now_ms) = (args.get(1), keys.time().0);
    let stream = find(keys, key)?;
    let named = options.idempotent.map(|it| (it, it.name(args.rest(id_at + 1))));
    if let Some((idempotent, name)) = &named
        && let Some(id) = stream.and_then(|it| idempotent.repeated(it, name, new_id, now_ms))
    {
        put_id(reply, id)?;
        update(keys, key, count_duplicate);
        return Ok(());
    }
    let last_id = match stream {
        Some(stream) => stream.metadata().last_id,
        None if options.needs_stream => {
            reply.null();
            return Ok(());
        }
        None => StreamId::MIN,
    };
    if last_id == StreamId::MAX {
        return Err(Words(
            "ERR The stream has exhausted the last possible ID, unable to add more items",
        ));
    }
    let id = new_id.after(last_id, now_ms).ok_or(Words(
        "ERR The ID specified in XADD is equal or smaller than the target stream top item",
    ))?;
    let fields = (id_at + 1..args.len()).step_by(2).map(|at| (args.get(at), args.get(at + 1)));
    let limit = ElementLimits::of(keys.cluster_version()).record;
    if entry_bytes(fields.clone()) > limit {
        let error = DecodeError::TooLarge { what: "stream entry", limit };
        return Err(CommandError::OverLimit(error));
    }
    put_id(reply, id)?;
    let append = |stream: &mut Stream| {
        stream.append(id, fields.clone()).expect("the id and the size were checked");
    };
    // The plan depends on the new entry. If it can fail, it is made on a copy before any change.
    let mut plan = None;
    if let Some((trim, stream)) = trim.filter(|trim| trim.looks_at_groups()).zip(stream) {
        let mut copy = stream.clone();
        append(&mut copy);
        plan = Some(trim.plan(&copy, reply)?);
    }
    let trimmed = update(keys, key, |stream| {
        append(stream);
        stream.remove_expired_ids(now_ms);
        if let Some((idempotent, name)) = &named {
            idempotent.record(stream, name, id);
        }
        // This fails only for a script without steps, whose writes are all discarded.
        let plan = plan.map(Ok).or_else(|| Some(trim?.plan(stream, reply))).transpose();
        plan.map(|plan| plan.map_or(0, |plan| plan.apply(stream)))
    })?;
    notify(keys, "xadd", key);
    if trimmed > 0 {
        notify(keys, "xtrim", key);
    }
    Ok(())
}

/// Returns the cluster version that the options of an `XADD` need.
pub(super) fn xadd_version(args: Arguments<'_>) -> u16 {
    match Options::parse(args, true, NEWEST) {
        Ok((options, _)) if options.idempotent.is_some() => RELEASE_0_1_5,
        _ => STREAMS,
    }
}

pub(super) fn xlen(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    reply.unsigned(find(keys, args.get(1))?.map_or(0, Stream::len) as u64);
    Ok(())
}

/// `XRANGE` and `XREVRANGE`.
pub(super) fn range(
    args: Arguments<'_>,
    keys: &dyn Keyspace,
    reply: &mut Reply<'_>,
    is_reversed: bool,
) -> Checked {
    let (first, last) = if is_reversed { (3, 2) } else { (2, 3) };
    let ids = id::range(args.get(first), args.get(last))?;
    let mut count = usize::MAX;
    let mut options = args.from(4);
    while let Some(option) = options.next() {
        let number = options.next().filter(|_| is(option, "COUNT")).ok_or(CommandError::Syntax)?;
        count = usize::try_from(integer(number)?).unwrap_or(0);
    }
    let entries = match find(keys, args.get(1))? {
        None => Vec::new(),
        Some(_) if count == 0 => {
            reply.null_array();
            return Ok(());
        }
        Some(stream) if is_reversed => collect(reply, stream.entries_rev(ids).take(count))?,
        Some(stream) => collect(reply, stream.entries(ids).take(count))?,
    };
    put_entries(reply, &entries)
}

pub(super) fn xsetid(
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Checked {
    let (key, last_id) = (args.get(1), id::exact(args.get(2))?);
    let (mut entries_added, mut max_deleted_id) = (None, StreamId::MIN);
    let mut options = args.from(3);
    while let Some(option) = options.next() {
        match options.next() {
            Some(count) if is(option, "ENTRIESADDED") => {
                let count = u64::try_from(integer(count)?).ok();
                entries_added = Some(count.ok_or(Words("ERR entries_added must be positive"))?);
            }
            Some(id) if is(option, "MAXDELETEDID") => max_deleted_id = id::exact(id)?,
            _ => return Err(CommandError::Syntax),
        }
        if last_id < max_deleted_id {
            return Err(Words(
                "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
            ));
        }
    }
    let stream = find(keys, key)?.ok_or(NO_SUCH_KEY)?;
    let old = stream.metadata();
    let entries_added = entries_added.unwrap_or(old.entries_added);
    if last_id < old.max_deleted_id {
        return Err(Words(
            "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id",
        ));
    }
    if stream.has_entry_after(last_id) {
        return Err(Words(
            "ERR The ID specified in XSETID is smaller than the target stream top item",
        ));
    }
    if entries_added < stream.len() as u64 {
        return Err(Words(
            "ERR The entries_added specified in XSETID is smaller than the target stream length",
        ));
    }
    if max_deleted_id == StreamId::MIN {
        max_deleted_id = old.max_deleted_id;
    }
    let metadata = Metadata { last_id, max_deleted_id, entries_added };
    update(keys, key, |stream| stream.set_metadata(metadata)).expect("the metadata was checked");
    notify(keys, "xsetid", key);
    reply.simple("OK");
    Ok(())
}
