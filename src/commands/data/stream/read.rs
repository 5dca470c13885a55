//! `XREAD`, and the arguments that it shares with `XREADGROUP`. The handlers never wait: without
//! entries they reply with a null, as Redis does in a transaction.

use kvorum_collections::Kind;
use kvorum_collections::stream::{Group, Stream, StreamId};
use kvorum_protocol::cluster_version::{NEWEST, RELEASE_0_1_5, Rules, STREAMS};
use kvorum_protocol::resp::{Arguments, Reply};

use super::allowance::Allowance;
use super::{check_name, collect, count_or_all, find, find_group, id, put_entries};
use crate::command_error::Checked;
use crate::command_error::CommandError::{self, Words};
use crate::data::budget::SEARCH_VISITS;
use crate::data::collection::{charge, put_element};
use crate::data::list::ranks;
use crate::keyspace::Keyspace;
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
    pub(super) skips_pending: bool,
    /// `CLAIM`: pending entries that have been idle for this long precede the new ones.
    pub(super) idle_min_ms: Option<u64>,
    pub(super) allowance: Allowance,
}

/// The options of cluster version 11. Each has one argument.
const NEWER_OPTIONS: [&str; 3] = ["CLAIM", "MAXCOUNT", "MAXSIZE"];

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

/// Returns the position of the first key, if the options lead to `STREAMS`, and the cluster version
/// that they need. Permissions depend on it, so it skips the arguments of options exactly as
/// [`Read::parse`] does.
fn skip_options(args: Arguments<'_>) -> (Option<usize>, u16) {
    let (mut at, mut version) = (1, STREAMS);
    while at < args.len() {
        at += match args.get(at) {
            word if is(word, "STREAMS") => return (Some(at + 1), version),
            word if is(word, "GROUP") => 3,
            word if is(word, "COUNT") || is(word, "BLOCK") => 2,
            word if is(word, "NOACK") => 1,
            word if NEWER_OPTIONS.iter().any(|name| is(word, name)) => {
                version = RELEASE_0_1_5;
                2
            }
            _ => break,
        };
    }
    (None, version)
}

pub(super) fn first_key(args: Arguments<'_>) -> Option<usize> {
    skip_options(args).0
}

pub(super) fn options_version(args: Arguments<'_>) -> u16 {
    skip_options(args).1
}

impl<'a> Read<'a> {
    pub(crate) fn parse(
        args: Arguments<'a>,
        is_xreadgroup: bool,
        cluster_version: u16,
    ) -> Checked<Read<'a>> {
        let (mut idle_min_ms, mut allowance) = (None, Allowance::UNLIMITED);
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
            } else if !Rules::of(cluster_version).has_redis_8_10_options {
                return Err(CommandError::Syntax);
            } else if is(word, "CLAIM") {
                idle_min_ms = Some(idle_min(next()?, is_xreadgroup)?);
            } else if is(word, "MAXCOUNT") {
                allowance.entries = positive(next()?, "ERR MAXCOUNT must be a positive integer")?;
            } else if is(word, "MAXSIZE") {
                allowance.bytes = positive(next()?, "ERR MAXSIZE must be a positive integer")?;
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
        if usize::try_from(count).is_ok_and(|count| count > allowance.entries) {
            return Err(Words("ERR MAXCOUNT must be greater than or equal to COUNT"));
        }
        let (keys_at, streams) = (args.len() - following, following / 2);
        let count = count_or_all(count).min(allowance.entries);
        Ok(Read {
            args,
            keys_at,
            streams,
            count,
            block_ms,
            group,
            skips_pending,
            idle_min_ms,
            allowance,
        })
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
        key: &'a [u8],
        id: &[u8],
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

/// Parses the argument of `CLAIM`.
fn idle_min(word: &[u8], is_xreadgroup: bool) -> Checked<u64> {
    let error = match integer(word) {
        _ if !is_xreadgroup => {
            "ERR The CLAIM option is only supported by XREADGROUP. You called XREAD instead."
        }
        Ok(milliseconds @ 0..) => return Ok(milliseconds.cast_unsigned()),
        Ok(_) => "ERR min-idle-time must be a positive integer",
        Err(_) => "ERR min-idle-time is not an integer or out of range",
    };
    Err(Words(error))
}

fn positive(word: &[u8], error: &'static str) -> Checked<usize> {
    integer(word).and_then(|_| ranks::count(word, 1, error))
}

/// Starts a reply with entries from this many streams.
pub(super) fn begin_reply(reply: &mut Reply<'_>, streams: usize) {
    if streams == 0 { reply.null_array() } else { reply.paired_map(streams) }
}

pub(super) fn xread(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let read = Read::parse(args, false, reply.cluster_version)?;
    charge(reply, read.streams * SEARCH_VISITS, 0)?;
    let (mut ready, mut allowance) = (Vec::new(), read.allowance);
    let is_limited = allowance != Allowance::UNLIMITED;
    // A reply that reaches its own limit fails, so counting stops there.
    allowance.bytes = allowance.bytes.min(reply.capacity_left().saturating_add(1));
    for (key, id) in read.sources() {
        let stream = find(keys, key)?;
        let after = Start::parse(id)?.resolve(stream);
        let Some(stream) = stream.filter(|it| it.has_entry_after(after)) else { continue };
        let mut count = read.count;
        if is_limited {
            let entries = stream.entries(id::after(after)).take(count);
            count = entries.take_while(|it| allowance.take(it.id, Some(*it))).count();
        }
        ready.extend((count > 0).then_some((key, stream, after, count)));
    }
    begin_reply(reply, ready.len());
    ready.into_iter().try_for_each(|(key, stream, after, count)| {
        put_element(reply, key)?;
        let entries = collect(reply, stream.entries(id::after(after)).take(count))?;
        put_entries(reply, &entries)
    })
}

/// Parses either command. It waits only with `BLOCK`, and not if it reads a consumer's history.
///
/// The server does the waiting.
pub(super) fn wait_for_entries(args: Arguments<'_>) -> Checked<Blocking<'_>> {
    let read = Read::parse(args, is(args.get(0), "XREADGROUP"), NEWEST)?;
    let mut waits = read.block_ms.is_some();
    for (_, id) in read.sources() {
        match read.group {
            Some(_) => waits &= id == b">",
            None => _ = Start::parse(id)?,
        }
    }
    let keys = Keys { args: args.rest(read.keys_at), count: if waits { read.streams } else { 0 } };
    let timeout_ms = read.block_ms.filter(|ms| *ms > 0);
    let wait = Blocking::new(Kind::Stream, keys, timeout_ms);
    Ok(Blocking { consumer: read.group, idle_min_ms: read.idle_min_ms, ..wait })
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
