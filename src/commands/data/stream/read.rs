//! `XREAD` and `XREADGROUP`. The handlers never wait: without entries they reply with a null, as
//! Redis does in a transaction.

use std::collections::BTreeMap;

use kvorum_collections::Kind;
use kvorum_collections::stream::{Entry, Group, Pending, Progress, Stream, StreamId};
use kvorum_protocol::resp::{Arguments, Reply};

use super::groups::{Attempt, Counts, update_for_consumer};
use super::{
    check_fit, check_name, collect, count_or_all, find, find_group, id, put_entries, put_entry,
    put_id,
};
use crate::command_error::Checked;
use crate::command_error::CommandError::{self, Words};
use crate::data::budget::SEARCH_VISITS;
use crate::data::collection::{charge, put_element};
use crate::keyspace::{Keyspace, KeyspaceMut};
use crate::spec::Answered;
use crate::spec::traits::{Blocking, Keys};
use crate::words::{integer, is};

/// The parsed arguments of `XREAD` or `XREADGROUP`. The ids are parsed later, because Redis checks
/// each one after its key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Read<'a> {
    args: Arguments<'a>,
    /// The position of the first key. The ids follow the keys.
    pub(crate) keys_at: usize,
    /// The number of keys.
    pub(crate) streams: usize,
    /// The most entries per stream.
    pub(crate) count: usize,
    /// The argument of `BLOCK`, of which 0 waits indefinitely.
    pub(crate) block_ms: Option<u64>,
    /// The group and the consumer of `XREADGROUP`.
    pub(crate) group: Option<(&'a [u8], &'a [u8])>,
    /// `NOACK`: the entries do not become pending.
    skips_pending: bool,
}

/// Where `XREAD` starts in one stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Start {
    /// After an id.
    After(StreamId),
    /// `$`: after the last id.
    End,
    /// `+`: at the last entry, and with no other.
    Last,
}

impl Start {
    pub(crate) fn parse(word: &[u8]) -> Checked<Start> {
        match word {
            b"$" => Ok(Start::End),
            b"+" => Ok(Start::Last),
            b">" => Err(Words(
                "ERR The > ID can be specified only when calling XREADGROUP using the GROUP \
                 <group> <consumer> option.",
            )),
            _ => id::exact(word).map(Start::After),
        }
    }

    /// Returns the id after which to read a stream as it is now.
    pub(crate) fn resolve(self, stream: Option<&Stream>) -> StreamId {
        let end = stream.map_or(StreamId::MIN, |stream| stream.metadata().last_id);
        match self {
            Start::After(id) => id,
            Start::End => end,
            Start::Last => stream.and_then(|stream| stream.last()?.id.previous()).unwrap_or(end),
        }
    }
}

/// Returns the position of the first key, if the options lead to `STREAMS`. Permissions depend on
/// it, so it skips the arguments of options exactly as [`Read::parse`] does.
pub(super) fn first_key(args: Arguments<'_>) -> Option<usize> {
    let mut at = 1;
    while at < args.len() {
        at += match args.get(at) {
            word if is(word, "STREAMS") => return Some(at + 1),
            word if is(word, "GROUP") => 3,
            word if is(word, "COUNT") || is(word, "BLOCK") => 2,
            word if is(word, "NOACK") => 1,
            _ => return None,
        };
    }
    None
}

impl<'a> Read<'a> {
    pub(crate) fn parse(args: Arguments<'a>, is_xreadgroup: bool) -> Checked<Read<'a>> {
        let (mut count, mut block_ms, mut group, mut skips_pending) = (0, None, None, false);
        let mut words = args.from(1);
        let following = loop {
            let word = words.next().ok_or(CommandError::Syntax)?;
            let following = words.len();
            let mut next = || words.next().ok_or(CommandError::Syntax);
            if is(word, "STREAMS") && following > 0 {
                break following;
            } else if is(word, "COUNT") {
                count = integer(next()?)?;
            } else if is(word, "BLOCK") {
                block_ms = Some(timeout(next()?)?);
            } else if is(word, "GROUP") {
                group = Some((next()?, next()?));
            } else if is(word, "NOACK") {
                skips_pending = true;
            } else {
                return Err(CommandError::Syntax);
            }
            if !is_xreadgroup && (group.is_some() || skips_pending) {
                return Err(Words(if skips_pending {
                    "ERR The NOACK option is only supported by XREADGROUP. You called XREAD \
                     instead."
                } else {
                    "ERR The GROUP option is only supported by XREADGROUP. You called XREAD \
                     instead."
                }));
            }
        };
        if !following.is_multiple_of(2) {
            return Err(Words(if is_xreadgroup {
                "ERR Unbalanced 'xreadgroup' list of streams: for each stream key an ID or '>' \
                 must be specified."
            } else {
                "ERR Unbalanced 'xread' list of streams: for each stream key an ID, '+', or '$' \
                 must be specified."
            }));
        }
        if is_xreadgroup && group.is_none() {
            return Err(Words("ERR Missing GROUP option for XREADGROUP"));
        }
        let (keys_at, streams, count) =
            (args.len() - following, following / 2, count_or_all(count));
        Ok(Read { args, keys_at, streams, count, block_ms, group, skips_pending })
    }

    /// Returns each key with its id as it was given. Keys can repeat.
    pub(crate) fn sources(&self) -> impl ExactSizeIterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        self.args.from(self.keys_at).zip(self.args.from(self.keys_at + self.streams))
    }

    /// Returns the stream and the group of `XREADGROUP` for one key, and the id after which it
    /// reads the consumer's history. Without that id it reads new entries.
    pub(crate) fn open<'k>(
        &self,
        keys: &'k dyn Keyspace,
        (key, id): (&'a [u8], &[u8]),
    ) -> Result<(&'k Stream, Group<'k>, Option<StreamId>), CommandError<'a>> {
        let (group, consumer) = self.group.unwrap_or_default();
        let context = " in XREADGROUP with GROUP option";
        let (stream, group) = find_group(keys, key, group)?.ok_or(CommandError::NoKeyOrGroup {
            key,
            group,
            context,
        })?;
        let history = match id {
            b">" => None,
            b"$" | b"+" => return Err(CommandError::MeaninglessId(id[0].into())),
            // Redis takes the greatest id for `>`.
            _ => Some(id::exact(id)?).filter(|&id| id != StreamId::MAX),
        };
        check_name(consumer)?;
        Ok((stream, group, history))
    }
}

/// Parses the argument of `BLOCK`.
fn timeout(word: &[u8]) -> Checked<u64> {
    /// Like Redis, this leaves space to add the present time within 63 bits.
    const MILLISECONDS_MAX: i64 = 9_223_368_000_000_000_000;
    match integer(word).map_err(|_| CommandError::Timeout)? {
        ..0 => Err(Words("ERR timeout is negative")),
        MILLISECONDS_MAX.. => Err(Words("ERR timeout is out of range")),
        milliseconds => Ok(milliseconds.cast_unsigned()),
    }
}

/// Starts a reply with entries from this many streams.
fn begin_reply(reply: &mut Reply<'_>, streams: usize) {
    if streams == 0 { reply.null_array() } else { reply.paired_map(streams) }
}

pub(super) fn xread(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let read = Read::parse(args, false)?;
    charge(reply, read.streams * SEARCH_VISITS, 0)?;
    let mut ready = Vec::new();
    for (key, id) in read.sources() {
        let stream = find(keys, key)?;
        let after = Start::parse(id)?.resolve(stream);
        ready.extend(stream.filter(|it| it.has_entry_after(after)).map(|it| (key, it, after)));
    }
    begin_reply(reply, ready.len());
    ready.into_iter().try_for_each(|(key, stream, after)| {
        put_element(reply, key)?;
        let entries = collect(reply, stream.entries(id::after(after)).take(read.count))?;
        put_entries(reply, &entries)
    })
}

/// What `XREADGROUP` changes for one key.
struct Delivery<'a> {
    key: &'a [u8],
    attempt: Attempt<'a>,
    /// The group's progress after new entries. It is `None` for history, or without entries.
    progress: Option<Progress>,
    /// The ids of the entries in the reply.
    ids: Vec<StreamId>,
}

impl Delivery<'_> {
    fn changes_stream(&self) -> bool {
        !self.ids.is_empty() || self.attempt.is_due()
    }

    /// Returns whether the consumer is new.
    fn apply(&self, stream: &mut Stream, read: &Read<'_>, now_ms: u64) -> bool {
        let adds_pending = self.progress.is_some() && !read.skips_pending;
        let (consumer, is_new) = self.attempt.apply(stream, adds_pending);
        if let Some(progress) = self.progress {
            stream.put_group(read.group.unwrap_or_default().0, progress);
        }
        for &id in self.ids.iter().filter(|_| adds_pending || self.progress.is_none()) {
            let old = if adds_pending { None } else { stream.pending_entry(consumer.group, id) };
            let deliveries = old.map_or(1, |old| old.deliveries.saturating_add(1));
            stream.put_pending(Pending { id, consumer, delivered_at: now_ms, deliveries });
        }
        is_new
    }
}

pub(super) fn xreadgroup<'a>(
    args: Arguments<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    let (read, now_ms) = (Read::parse(args, true)?, keys.time().0);
    for delivery in plan(&read, keys, reply)?.iter().filter(|it| it.changes_stream()) {
        update_for_consumer(keys, delivery.key, |stream| delivery.apply(stream, &read, now_ms));
    }
    Ok(())
}

/// The entries of one key in the reply. In a history, the entry of an id may have been removed.
type Listed<'k> = Vec<(StreamId, Option<Entry<'k>>)>;

/// Writes the reply of `XREADGROUP`, and returns the changes to make.
fn plan<'a>(
    read: &Read<'a>,
    keys: &dyn Keyspace,
    reply: &mut Reply<'_>,
) -> Result<Vec<Delivery<'a>>, CommandError<'a>> {
    let ((group_name, consumer), now_ms) = (read.group.unwrap_or_default(), keys.time().0);
    let (mut deliveries, mut listings, mut total) = (Vec::<Delivery<'a>>::new(), Vec::new(), 0);
    // A key that repeats sees its earlier deliveries, which are made on a copy of the stream. This
    // map has the position of each key's latest delivery, and the copy as it was before that.
    let mut earlier = BTreeMap::<_, (usize, Option<Box<Stream>>)>::new();
    for (key, id) in read.sources() {
        let (stream, group, history) = read.open(keys, (key, id))?;
        let copy = earlier.remove(key).map(|(at, copy)| {
            let mut copy = copy.unwrap_or_else(|| Box::new(stream.clone()));
            if deliveries[at].changes_stream() {
                deliveries[at].apply(&mut copy, read, now_ms);
            }
            copy
        });
        let groups = copy.as_deref().unwrap_or(stream);
        let attempt = Attempt::new(groups, group.key, consumer, now_ms)?;
        let mut progress = None;
        let listed: Listed<'_> = if let Some(after) = history {
            let consumer = groups.consumer(group.key, consumer);
            let pending = consumer.map(|it| groups.pending_of(it.key, id::after(after)));
            let ids = pending.into_iter().flatten().take(read.count).map(|pending| pending.id);
            collect(reply, ids.map(|id| (id, stream.entry(id))))?
        } else {
            let before =
                copy.as_ref().and_then(|it| it.group(group_name)).unwrap_or(group).progress;
            let entries = stream.entries(id::after(before.last_id)).take(read.count);
            let listed = collect(reply, entries.map(|entry| (entry.id, Some(entry))))?;
            if !listed.is_empty() {
                let counts = Counts::of(stream);
                progress = Some(listed.iter().fold(before, |it, &(id, _)| counts.advance(it, id)));
            }
            listed
        };
        total += listed.len();
        check_fit(reply, total)?;
        charge(reply, (1 + listed.len()) * SEARCH_VISITS, 0)?;
        if read.streams > 1 {
            earlier.insert(key, (deliveries.len(), copy));
        }
        let ids = listed.iter().filter_map(|(_, entry)| Some(entry.as_ref()?.id)).collect();
        deliveries.push(Delivery { key, attempt, progress, ids });
        if history.is_some() || !listed.is_empty() {
            listings.push((key, listed));
        }
    }
    begin_reply(reply, listings.len());
    for (key, listed) in listings {
        put_element(reply, key)?;
        reply.array(listed.len());
        for (id, entry) in listed {
            let Some(entry) = entry else {
                reply.array(2);
                put_id(reply, id)?;
                reply.null_array();
                continue;
            };
            put_entry(reply, entry)?;
        }
    }
    Ok(deliveries)
}

/// Parses either command. It waits only with `BLOCK`, and not if it reads a consumer's history.
///
/// The server does the waiting.
pub(super) fn wait_for_entries(args: Arguments<'_>) -> Checked<Blocking<'_>> {
    let read = Read::parse(args, is(args.get(0), "XREADGROUP"))?;
    let mut waits = read.block_ms.is_some();
    for (_, id) in read.sources() {
        match read.group {
            Some(_) => waits &= id == b">",
            None => _ = Start::parse(id)?,
        }
    }
    let keys = Keys { args: args.rest(read.keys_at), count: if waits { read.streams } else { 0 } };
    let timeout_ms = read.block_ms.filter(|ms| *ms > 0);
    Ok(Blocking { timeout_ms, kind: Kind::Stream, consumer: read.group, keys })
}

impl Blocking<'_> {
    /// Returns, for each key of `XREAD`, the id after which it reads the stream that `find`
    /// returns.
    ///
    /// # Panics
    /// For another command.
    pub fn positions<'s>(&self, find: impl Fn(&[u8]) -> Option<&'s Stream>) -> Vec<StreamId> {
        let starts = self.keys.args.from(self.keys.count).map(Start::parse);
        let resolve =
            |(key, start): (_, Checked<Start>)| start.expect("validated").resolve(find(key));
        self.keys().zip(starts).map(resolve).collect()
    }
}
