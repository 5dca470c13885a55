//! `XGROUP`, which creates and removes consumer groups and consumers.

use kvorum_collections::stream::{
    Activity, ConsumerKey, Group, GroupKey, Metadata, Progress, Stream, StreamId,
};
use kvorum_protocol::resp::{Arguments, Reply};

use super::{ALL, check_name, find, id, notify, update};
use crate::command_error::Checked;
use crate::command_error::CommandError::{self, Words};
use crate::data::budget::SEARCH_VISITS;
use crate::data::collection::charge;
use crate::keyspace::{Keyspace, KeyspaceMut};
use crate::spec::Answered;
use crate::words::{integer, is};

/// An attempt that changes nothing else refreshes a consumer's seen time only after this long.
/// Otherwise every poll of an idle stream would give the key a new version, which aborts the
/// transactions that watch it and invalidates client-side caches.
const SEEN_REFRESH_MS: u64 = 1000;

const NEEDS_KEY: CommandError<'static> = Words(
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to \
     use the MKSTREAM option to create an empty stream automatically.",
);

/// A consumer's attempt to read or claim entries. It creates the consumer if necessary.
#[derive(Clone, Copy)]
pub(super) struct Attempt<'a> {
    group: GroupKey,
    name: &'a [u8],
    /// `None` for a new consumer.
    before: Option<Activity>,
    now_ms: u64,
}

impl<'a> Attempt<'a> {
    pub(super) fn new(
        stream: &Stream,
        group: GroupKey,
        name: &'a [u8],
        now_ms: u64,
    ) -> Checked<Self> {
        check_name(name)?;
        let before = stream.consumer(group, name).map(|consumer| consumer.activity);
        Ok(Attempt { group, name, before, now_ms })
    }

    /// Returns whether the attempt must be recorded even if it changes nothing else.
    pub(super) fn is_due(self) -> bool {
        self.before.is_none_or(|it| self.now_ms.saturating_sub(it.seen_at) >= SEEN_REFRESH_MS)
    }

    /// Records the attempt in a stream, and returns the consumer and whether it is new.
    /// `is_active` is true if the consumer gets pending entries.
    pub(super) fn apply(self, stream: &mut Stream, is_active: bool) -> (ConsumerKey, bool) {
        let Attempt { group, name, before, now_ms } = self;
        let active_at = is_active.then_some(now_ms).or(before.and_then(|it| it.active_at));
        let activity = Activity { seen_at: now_ms, active_at };
        (stream.put_consumer(group, name, activity), before.is_none())
    }
}

/// Changes a stream for a consumer. `change` returns whether it has created the consumer.
pub(super) fn update_for_consumer(
    keys: &mut dyn KeyspaceMut,
    key: &[u8],
    change: impl FnOnce(&mut Stream) -> bool,
) {
    if update(keys, key, change) {
        notify(keys, "xgroup-createconsumer", key);
    }
}

/// Returns the stream and the group that a subcommand names.
fn named_group<'k, 'a>(
    args: Arguments<'a>,
    keys: &'k dyn Keyspace,
) -> Result<(&'k Stream, Group<'k>), CommandError<'a>> {
    let (key, group) = (args.get(2), args.get(3));
    let stream = find(keys, key)?.ok_or(NEEDS_KEY)?;
    Ok((stream, stream.group(group).ok_or(CommandError::NoGroup { key, group })?))
}

/// The options of `CREATE` and `SETID`.
#[derive(Default)]
struct Options {
    /// `MKSTREAM`
    creates_stream: bool,
    entries_read: Option<u64>,
}

impl Options {
    fn parse(args: Arguments<'_>, is_create: bool) -> Result<Options, CommandError<'_>> {
        let (mut options, mut words) = (Options::default(), args.from(5));
        while let Some(word) = words.next() {
            if is_create && is(word, "MKSTREAM") {
                options.creates_stream = true;
                continue;
            }
            let count = words.next().filter(|_| is(word, "ENTRIESREAD"));
            options.entries_read = match integer(count.ok_or(misuse(args))?)? {
                ..-1 => return Err(Words("ERR value for ENTRIESREAD must be positive or -1")),
                count => count.try_into().ok(),
            };
        }
        Ok(options)
    }

    /// Returns the progress of a group that starts after `id`, or at the end for `None`.
    fn progress(&self, stream: Option<&Stream>, id: Option<StreamId>) -> Progress {
        let metadata = stream.map(Stream::metadata).unwrap_or_default();
        let entries_read = self.entries_read.map(|count| count.min(metadata.entries_added));
        Progress { last_id: id.unwrap_or(metadata.last_id), entries_read }
    }
}

fn misuse(args: Arguments<'_>) -> CommandError<'_> {
    CommandError::SubcommandArity { subcommand: args.get(1), command: "XGROUP" }
}

pub(super) fn create<'a>(
    args: Arguments<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    let (key, name, options) = (args.get(2), args.get(3), Options::parse(args, true)?);
    let stream = find(keys, key)?;
    if stream.is_none() && !options.creates_stream {
        return Err(NEEDS_KEY);
    }
    if args.len() > 8 {
        return Err(misuse(args));
    }
    let id = (args.get(4) != b"$").then(|| id::exact(args.get(4))).transpose()?;
    if stream.is_some_and(|stream| stream.group(name).is_some()) {
        return Err(Words("BUSYGROUP Consumer Group name already exists"));
    }
    check_name(name)?;
    let progress = options.progress(stream, id);
    update(keys, key, |stream| stream.put_group(name, progress));
    notify(keys, "xgroup-create", key);
    reply.simple("OK");
    Ok(())
}

pub(super) fn set_id<'a>(
    args: Arguments<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    let (key, options) = (args.get(2), Options::parse(args, false)?);
    let (stream, _) = named_group(args, keys)?;
    if args.len() > 7 {
        return Err(misuse(args));
    }
    let id = (args.get(4) != b"$").then(|| id::or_extreme(args.get(4), 0)).transpose()?;
    let progress = options.progress(Some(stream), id);
    update(keys, key, |stream| stream.put_group(args.get(3), progress));
    notify(keys, "xgroup-setid", key);
    reply.simple("OK");
    Ok(())
}

pub(super) fn destroy(
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Checked {
    let (key, name) = (args.get(2), args.get(3));
    let stream = find(keys, key)?.ok_or(NEEDS_KEY)?;
    let group = stream.group(name).map(|group| group.key);
    reply.unsigned(group.is_some().into());
    if let Some(group) = group {
        let searches = stream.consumers(group).len() * SEARCH_VISITS;
        charge(reply, searches + stream.pending(group, ALL).len(), 0)?;
        update(keys, key, |stream| stream.remove_group(name));
        notify(keys, "xgroup-destroy", key);
    }
    Ok(())
}

pub(super) fn create_consumer<'a>(
    args: Arguments<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    let (stream, group) = named_group(args, keys)?;
    let attempt = Attempt::new(stream, group.key, args.get(4), keys.time().0)?;
    reply.unsigned(attempt.before.is_none().into());
    if attempt.before.is_none() {
        update_for_consumer(keys, args.get(2), |stream| attempt.apply(stream, false).1);
    }
    Ok(())
}

pub(super) fn delete_consumer<'a>(
    args: Arguments<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    let (key, name) = (args.get(2), args.get(4));
    let (stream, Group { key: group, .. }) = named_group(args, keys)?;
    let pending = stream.consumer(group, name).map(|it| stream.pending_of(it.key, ALL).len());
    reply.unsigned(pending.unwrap_or(0) as u64);
    if let Some(pending) = pending {
        charge(reply, pending * SEARCH_VISITS, 0)?;
        update(keys, key, |stream| stream.remove_consumer(group, name));
        notify(keys, "xgroup-delconsumer", key);
    }
    Ok(())
}

/// The inputs of the number of entries that a group has read, and of its lag.
///
/// Both follow from the count of entries added. A deleted entry inside the stream can make them
/// unknown until the group has read past it.
#[derive(Clone, Copy)]
pub(super) struct Counts {
    metadata: Metadata,
    len: u64,
    /// The id of the first entry, or `0-0`.
    first_id: StreamId,
}

impl Counts {
    pub(super) fn of(stream: &Stream) -> Counts {
        let first_id = stream.first().map_or(StreamId::MIN, |entry| entry.id);
        Counts { metadata: stream.metadata(), len: stream.len() as u64, first_id }
    }

    /// Returns a group's progress after the delivery of its next entry.
    pub(super) fn advance(self, progress: Progress, id: StreamId) -> Progress {
        let entries_read = match self.exact_entries_read(progress) {
            Some(read) => Some(read.saturating_add(1)),
            None => self.entries_up_to(id),
        };
        Progress { last_id: id, entries_read }
    }

    /// Returns the number of entries that a group has yet to read, if it is known.
    pub(super) fn lag(self, progress: Progress) -> Option<u64> {
        let Metadata { max_deleted_id, entries_added, .. } = self.metadata;
        if self.len == 0 || progress.last_id.max(max_deleted_id) < self.first_id {
            return Some(self.len);
        }
        let read = self.exact_entries_read(progress).or(self.entries_up_to(progress.last_id))?;
        Some(entries_added.saturating_sub(read))
    }

    /// Returns a group's own count, unless entries ahead of the group have been removed.
    fn exact_entries_read(self, Progress { last_id, entries_read }: Progress) -> Option<u64> {
        let max_deleted_id = self.metadata.max_deleted_id;
        let has_gap = max_deleted_id != StreamId::MIN && max_deleted_id >= last_id;
        entries_read.filter(|_| last_id >= self.first_id && !has_gap)
    }

    /// Returns the number of entries that were added up to an id, if the stream's ends reveal it.
    fn entries_up_to(self, id: StreamId) -> Option<u64> {
        let Metadata { last_id, max_deleted_id, entries_added } = self.metadata;
        let is_before_gap = id != StreamId::MIN && id < max_deleted_id;
        if id == last_id {
            return Some(entries_added);
        }
        if is_before_gap || max_deleted_id >= self.first_id || id > self.first_id {
            return None;
        }
        Some(entries_added - self.len + u64::from(id == self.first_id))
    }
}
