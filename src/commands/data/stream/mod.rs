//! Streams: the steps that their commands share.
//!
//! Ids, idle times and delivery times come from log time. A command that writes first plans its
//! changes and writes its reply, and only then changes the stream, so a failure changes nothing.

mod allowance;
mod claim;
mod delete;
mod deliver;
mod entries;
mod groups;
mod id;
mod idempotence;
mod info;
mod parts;
mod pending;
pub(crate) mod read;
mod release;
mod rows;
mod trim;

use kvorum_collections::Kind;
use kvorum_collections::stream::{Entry, Group, NAME_BYTES_MAX, Stream, StreamId};
use kvorum_protocol::resp::Reply;
use kvorum_protocol::{Class, DecodeError};
pub(crate) use rows::ROWS;

use super::collection;
use super::collection::put_element;
use crate::command_error::{Checked, CommandError};
use crate::keyspace::{Keyspace, KeyspaceMut};

const NO_SUCH_KEY: CommandError<'static> = CommandError::Words("ERR no such key");

/// All ids.
const ALL: std::ops::RangeInclusive<StreamId> = StreamId::MIN..=StreamId::MAX;

/// Returns the stream at `key`, or `None` if the key is absent.
fn find<'k>(keys: &'k dyn Keyspace, key: &[u8]) -> Checked<Option<&'k Stream>> {
    let found = collection::find(keys, key)?;
    found.map(|found| found.stream().ok_or(CommandError::WrongType)).transpose()
}

/// Returns a stream with one of its groups, or `None` if either is absent.
fn find_group<'k>(
    keys: &'k dyn Keyspace,
    key: &[u8],
    name: &[u8],
) -> Checked<Option<(&'k Stream, Group<'k>)>> {
    Ok(find(keys, key)?.and_then(|stream| Some((stream, stream.group(name)?))))
}

/// Like [`find_group`], for a command that needs the group.
fn expect_group<'k, 'a>(
    keys: &'k dyn Keyspace,
    key: &'a [u8],
    group: &'a [u8],
) -> Result<(&'k Stream, Group<'k>), CommandError<'a>> {
    find_group(keys, key, group)?.ok_or(CommandError::NoKeyOrGroup { key, group, context: "" })
}

/// Changes the stream at `key`, which is created if it is absent, and returns the result of
/// `change`. The key gets a new version.
fn update<R>(keys: &mut dyn KeyspaceMut, key: &[u8], change: impl FnOnce(&mut Stream) -> R) -> R {
    collection::change(keys, key, Kind::Stream, |collection| change(collection.stream_mut()))
}

fn notify(keys: &mut dyn KeyspaceMut, event: &'static str, key: &[u8]) {
    keys.notify(Class::Stream, event, key);
}

/// Rejects the name of a new group or consumer if it is too long to be stored.
fn check_name(name: &[u8]) -> Checked {
    let error = DecodeError::TooLarge { what: "group or consumer name", limit: NAME_BYTES_MAX };
    if name.len() <= NAME_BYTES_MAX { Ok(()) } else { Err(CommandError::OverLimit(error)) }
}

/// Converts a count of which 0 and less mean "all".
fn count_or_all(count: i64) -> usize {
    usize::try_from(count).ok().filter(|&count| count > 0).unwrap_or(usize::MAX)
}

fn put_id(reply: &mut Reply<'_>, id: StreamId) -> Checked {
    put_element(reply, &id.text())
}

/// Appends a count or a time. RESP integers are signed, so it is capped.
fn put_number(reply: &mut Reply<'_>, number: u64) {
    reply.unsigned(number.min(i64::MAX.cast_unsigned()));
}

/// Appends an entry as its id and the array of its names and values.
fn put_entry(reply: &mut Reply<'_>, entry: Entry<'_>) -> Checked {
    reply.array(2);
    put_id_and_fields(reply, entry)
}

#[inline]
fn put_id_and_fields(reply: &mut Reply<'_>, entry: Entry<'_>) -> Checked {
    put_id(reply, entry.id)?;
    reply.array(2 * entry.field_count());
    entry.fields().try_for_each(|(name, value)| {
        put_element(reply, name)?;
        put_element(reply, &value)
    })
}

/// Appends an array of entries.
fn put_entries(reply: &mut Reply<'_>, entries: &[Entry<'_>]) -> Checked {
    reply.array(entries.len());
    entries.iter().try_for_each(|&entry| put_entry(reply, entry))
}

/// Fails if this many items, each of which has an id, cannot fit into the reply.
fn check_fit(reply: &Reply<'_>, items: usize) -> Checked {
    const SMALLEST_ITEM: &str = "*2\r\n$3\r\n0-1\r\n*-1\r\n";
    let fits = items * SMALLEST_ITEM.len() <= reply.capacity_left();
    if fits { Ok(()) } else { Err(CommandError::ReplyTooLarge) }
}

/// Collects the items of a reply. Fails as soon as they cannot fit, so that neither memory nor time
/// is spent on the rest.
fn collect<T>(reply: &mut Reply<'_>, items: impl Iterator<Item = T>) -> Checked<Vec<T>> {
    let mut collected = Vec::new();
    for item in items {
        collected.push(item);
        check_fit(reply, collected.len())?;
        collection::charge(reply, 1, 0)?;
    }
    Ok(collected)
}
