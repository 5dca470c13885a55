//! The commands that delete entries by id: `XDEL`, `XDELEX` and `XACKDEL`.

use std::collections::BTreeSet;

use kvorum_collections::stream::{GroupKey, Stream, StreamId};
use kvorum_protocol::resp::{Arguments, Reply};

use super::{find, id, notify, update};
use crate::command_error::Checked;
use crate::command_error::CommandError::{self, Words};
use crate::data::budget::{Budget, SEARCH_VISITS};
use crate::data::collection::charge;
use crate::keyspace::KeyspaceMut;
use crate::words::{integer, is};

/// The work of finding an entry and rewriting its block, in bytes.
const BLOCK_WORK: usize = 8 << 10;

/// What the removal of an entry does about the groups that still need it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum References {
    /// `KEEPREF`: its id stays pending.
    #[default]
    Keep,
    /// `DELREF`: its id is no longer pending in any group.
    Delete,
    /// `ACKED`: it is removed only if no group [needs](is_needed) it.
    Acked,
}

impl References {
    pub(super) fn parse(word: &[u8]) -> Option<References> {
        let all = [("KEEPREF", Self::Keep), ("DELREF", Self::Delete), ("ACKED", Self::Acked)];
        all.into_iter().find_map(|(name, references)| is(word, name).then_some(references))
    }
}

/// Returns whether a group has not read an id yet, or has it pending. `acknowledged` is a group in
/// which it is about to be acknowledged.
pub(super) fn is_needed(stream: &Stream, id: StreamId, acknowledged: Option<GroupKey>) -> bool {
    stream.groups().any(|group| {
        group.progress.last_id < id
            || (Some(group.key) != acknowledged && stream.pending_entry(group.key, id).is_some())
    })
}

/// Removes ids from the pending entries of all groups.
pub(super) fn remove_references(stream: &mut Stream, ids: &[StreamId]) {
    for group in stream.groups().map(|group| group.key).collect::<Vec<_>>() {
        ids.iter().for_each(|&id| _ = stream.remove_pending(group, id));
    }
}

pub(super) fn xdel(
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Checked {
    let (key, mut deleted) = (args.get(1), 0);
    if let Some(stream) = find(keys, key)? {
        let ids = id::all_exact(args.from(2))?;
        charge(reply, ids.len() * SEARCH_VISITS, ids.len() * BLOCK_WORK)?;
        if ids.iter().any(|&id| stream.entry(id).is_some()) {
            deleted = update(keys, key, |it| ids.iter().filter(|&&id| it.delete(id)).count());
            notify(keys, "xdel", key);
        }
    }
    reply.unsigned(deleted as u64);
    Ok(())
}

/// The reply of `XDELEX` and `XACKDEL` for one id.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Deletion {
    NotFound = -1,
    Deleted = 1,
    StillNeeded = 2,
}

/// Parses `[KEEPREF|DELREF|ACKED] IDS numids id [id ...]`, in either order.
fn parse(args: Arguments<'_>) -> Checked<(References, impl ExactSizeIterator<Item = &[u8]>)> {
    let (mut references, mut ids, mut at) = (None, None, 0);
    while at < args.len() {
        let word = args.get(at);
        at += 1;
        if let (None, new @ Some(_)) = (references, References::parse(word)) {
            references = new;
        } else if is(word, "IDS") && at < args.len() {
            let count = integer(args.get(at)).ok().and_then(|count| usize::try_from(count).ok());
            let count = count
                .filter(|&count| count > 0)
                .ok_or(Words("ERR Number of IDs must be a positive integer"))?;
            if count >= args.len() - at {
                return Err(Words("ERR The `numids` parameter must match the number of arguments"));
            }
            ids = Some(args.from(at + 1).take(count));
            at += 1 + count;
        } else {
            return Err(CommandError::Syntax);
        }
    }
    Ok((references.unwrap_or_default(), ids.ok_or(Words("ERR IDS option is required"))?))
}

/// `XDELEX`, or `XACKDEL` with the name of its group.
pub(super) fn delete(
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
    group_name: Option<&[u8]>,
) -> Checked {
    let key = args.get(1);
    let stream = find(keys, key)?;
    let (references, ids) = parse(args.rest(2 + usize::from(group_name.is_some())))?;
    reply.array(ids.len());
    let group = group_name.and_then(|name| Some(stream?.group(name)?.key));
    let Some(stream) = stream.filter(|_| group.is_some() == group_name.is_some()) else {
        ids.for_each(|_| reply.signed(Deletion::NotFound as i64));
        return Ok(());
    };
    let ids = id::all_exact(ids)?;
    let lookups = if references == References::Keep { 1 } else { 1 + stream.groups().len() };
    Budget::default().spend(reply, ids.len().saturating_mul(lookups), 0)?;
    charge(reply, 0, ids.len() * BLOCK_WORK)?;

    // `handled` lose their references. An id that repeats finds the result of its first mention.
    let (mut handled, mut deleted) = (BTreeSet::new(), Vec::new());
    for id in ids {
        let is_pending = |group| stream.pending_entry(group, id).is_some();
        let exists = stream.entry(id).is_some();
        let is_first = group.is_none_or(is_pending) && handled.insert(id);
        let outcome = match group {
            Some(_) if !is_first => Deletion::NotFound,
            _ if references == References::Acked && is_needed(stream, id, group) => {
                Deletion::StillNeeded
            }
            None if !is_first || !exists => Deletion::NotFound,
            _ => Deletion::Deleted,
        };
        deleted.extend((outcome == Deletion::Deleted && exists).then_some(id));
        reply.signed(outcome as i64);
    }
    let is_pending_anywhere =
        |&id: &StreamId| stream.groups().any(|it| stream.pending_entry(it.key, id).is_some());
    let mut handled = Vec::from_iter(handled);
    match (references, group) {
        (References::Delete, None) => handled.retain(is_pending_anywhere),
        (_, None) => handled.clear(),
        (_, Some(_)) => {}
    }
    if handled.is_empty() && deleted.is_empty() {
        return Ok(());
    }
    update(keys, key, |stream| {
        if references == References::Delete {
            remove_references(stream, &handled);
        } else if let Some(group) = group {
            handled.iter().for_each(|&id| _ = stream.remove_pending(group, id));
        }
        deleted.iter().for_each(|&id| _ = stream.delete(id));
    });
    if !deleted.is_empty() {
        notify(keys, "xdel", key);
    }
    Ok(())
}
