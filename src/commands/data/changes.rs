//! `CHANGES`: the changed keys, which `kvorum export --follow` sends to a Redis.
//!
//! The replicated state has only the export's *position*. While one is recorded, every node keeps a
//! journal of the names of changed keys, so any leader can continue the export. A read returns the
//! present state of these keys. Sending a key twice is therefore harmless, and scripts, random
//! commands and relative TTLs need no translation.
//!
//! A *round* takes names from the journal, and returns their keys in one or more pages. The reads
//! of a *session* must reach one node in sequence. That node sends a large collection as its
//! difference from the state in which the session last received it.

use kvorum_collections::Kind as CollectionKind;
use kvorum_protocol::cluster_version::RELEASE_0_1_3;
use kvorum_protocol::limits::SETTINGS;
use kvorum_protocol::resp::{Arguments, Reply};
use kvorum_protocol::types::{LogIndex, LogTimeMs};

use crate::command_error::Checked;
use crate::command_error::CommandError::{self, Syntax, Words};
use crate::keyspace::{ChangesRequest, Keyspace, KeyspaceMut, RoundEnd, Target, within};
use crate::spec::flag::Flag;
use crate::spec::traits::{Growth, Reach};
use crate::spec::{ABOUT, About, CommandSpec, Handler, Kind, argument, help, optional, row};
use crate::words::{database, integer};

/// The key of the position in the [`SETTINGS`] database. The item starts with its expiry time,
/// because the expiry of an item in that database would need an entry of its own.
pub const EXPORT_RECORD: &[u8] = b"export";

/// How long after its last `CHANGES KEEP` a position stays recorded.
pub const EXPORT_HOLD_MS: u64 = 15 * 60 * 1000;

const POSITION_BYTES_MAX: usize = 512;

const FAMILY: About = About {
    flags: &[Flag::ReadOnly, Flag::Admin, Flag::NoScript],
    categories: &["@admin", "@slow", "@dangerous"],
    since: "8.4.0",
    group: "server",
    complexity: "O(1)",
    cluster_version: RELEASE_0_1_3,
    ..ABOUT
};

pub(crate) const ROWS: &[CommandSpec] = &[row("changes", -2, Handler::Subcommand, FAMILY)
    .summary("Commands with which kvorum export makes a Redis follow.")
    .flags(&[])
    .categories(&["@slow"])
    .complexity("Depends on the subcommand.")
    .parent_of(SUBCOMMANDS)];

const SUBCOMMANDS: &[CommandSpec] = &[
    row("changes|keep", 5, Handler::Write(keep), FAMILY)
        .growth(Growth::Never)
        .summary("Changes the position of the export, and keeps the changes after a log index.")
        .flags(&[Flag::Write, Flag::Admin, Flag::NoScript, Flag::NoMulti])
        .categories(&["@write", "@admin", "@slow", "@dangerous"])
        .complexity("O(N) where N is the number of changes that are dropped")
        .arguments(&[
            argument("expected", Kind::String),
            argument("new", Kind::String),
            argument("index", Kind::Integer),
        ]),
    row("changes|position", 2, Handler::Read(position), FAMILY)
        .summary("Returns the position of the export that can be resumed."),
    row("changes|read", -5, Handler::Read(read), FAMILY)
        .summary("Returns the next keys that have changed after a log index.")
        .reach(Reach::Also(Target::AllKeys))
        .flags(&[Flag::ReadOnly, Flag::Admin, Flag::NoScript, Flag::NoMulti, Flag::AllKeys])
        .complexity("O(N) where N is the size of the reply")
        .arguments(&[
            argument("session", Kind::Integer),
            argument("sequence", Kind::Integer),
            argument("index", Kind::Integer),
            optional(argument(
                "scan",
                Kind::Block(&[
                    argument("database", Kind::Integer),
                    argument("cursor", Kind::Integer),
                ]),
            )),
        ]),
    row("changes|help", 2, Handler::Answer(|_, reply| help(SUBCOMMANDS, reply)), FAMILY)
        .summary("Lists the subcommands.")
        .flags(&[Flag::Loading, Flag::Stale])
        .categories(&["@slow"]),
];

/// The meaning of a [`Change`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    /// Any key of the database may have changed. It may be that of the functions. The reader drops
    /// its copies of the database's collections.
    Replaced,
    /// The key does not exist, or belongs to a lease.
    Absent,
    /// The bytes are the string.
    String,
    /// Like `String`, for one with Memcached or Consul flags. The record omits them.
    FlaggedString,
    /// The bytes are the packed collection.
    Packed(CollectionKind),
    /// The following chunks apply to an empty collection, and not to the reader's copy.
    Begin(CollectionKind),
    /// The bytes are a chunk of [`Changes`](kvorum_collections::Changes).
    Chunk,
    /// The chunks are complete.
    End,
    /// The reader drops its copy of the collection, which has not changed.
    Forget,
}

/// One record in the reply to `CHANGES READ`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change<'a> {
    /// Its meaning.
    pub content: Content,
    /// The database of the key.
    pub database: u8,
    /// The key.
    pub key: &'a [u8],
    /// The expiry time of the key.
    pub expires_at: Option<u64>,
    /// The value or the chunk.
    pub bytes: &'a [u8],
}

impl<'a> Change<'a> {
    /// Returns a record without an expiry time and bytes.
    #[must_use]
    pub fn new(content: Content, database: u8, key: &'a [u8]) -> Change<'a> {
        Change { content, database, key, expires_at: None, bytes: &[] }
    }

    /// Appends a byte each for the content, the kind and the database, the expiry time or 0, and
    /// the key and the bytes after their lengths. Numbers have 64 bits, and are little-endian.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let [content, kind] = match self.content {
            Content::Replaced => [0, 0],
            Content::Absent => [1, 0],
            Content::String => [2, 0],
            Content::Packed(kind) => [3, kind as u8],
            Content::Begin(kind) => [4, kind as u8],
            Content::Chunk => [5, 0],
            Content::End => [6, 0],
            Content::Forget => [7, 0],
            Content::FlaggedString => [8, 0],
        };
        out.extend([content, kind, self.database]);
        out.extend(self.expires_at.unwrap_or(0).to_le_bytes());
        for bytes in [self.key, self.bytes] {
            out.extend((bytes.len() as u64).to_le_bytes());
            out.extend_from_slice(bytes);
        }
    }

    /// Removes a record from the front of `input`. Returns `None` if it is malformed.
    pub fn decode(input: &mut &'a [u8]) -> Option<Change<'a>> {
        let number =
            |input: &mut &[u8]| Some(u64::from_le_bytes(input.split_off(..8)?.try_into().ok()?));
        let sized = |input: &mut &'a [u8]| {
            let length = usize::try_from(number(input)?).ok()?;
            input.split_off(..length)
        };
        let [content, kind, database] = input.split_off(..3)?.try_into().ok()?;
        let content = match content {
            0 => Content::Replaced,
            1 => Content::Absent,
            2 => Content::String,
            3 => Content::Packed(CollectionKind::from_code(kind)?),
            4 => Content::Begin(CollectionKind::from_code(kind).filter(|it| !it.is_opaque())?),
            5 => Content::Chunk,
            6 => Content::End,
            7 => Content::Forget,
            8 => Content::FlaggedString,
            _ => return None,
        };
        let expires_at = Some(number(input)?).filter(|at| *at > 0);
        Some(Change { content, database, expires_at, key: sized(input)?, bytes: sized(input)? })
    }
}

/// Returns the expiry time and the position in the item at [`EXPORT_RECORD`].
#[must_use]
pub fn parse_export_record(item: &[u8]) -> Option<(LogTimeMs, &[u8])> {
    let (deadline, position) = item.split_first_chunk()?;
    Some((LogTimeMs(u64::from_le_bytes(*deadline)), position))
}

/// Returns the recorded position, which is empty if there is none.
fn recorded(keys: &dyn Keyspace) -> Vec<u8> {
    let settings = keys.of(SETTINGS);
    let item = settings.find(EXPORT_RECORD).and_then(|found| found.value.as_string());
    let record = item.and_then(parse_export_record).filter(|(deadline, _)| *deadline > keys.time());
    record.map(|(_, position)| position.to_vec()).unwrap_or_default()
}

fn unsigned(word: &[u8]) -> Result<u64, CommandError<'static>> {
    u64::try_from(integer(word)?).map_err(|_| Words("ERR value is out of range, must be positive"))
}

/// `CHANGES KEEP expected new index`. An empty position stands for none. Returns the index of its
/// own entry, from which on every node has the changes.
fn keep(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let (new, index) = (args.get(3), LogIndex(unsigned(args.get(4))?));
    if new.len() > POSITION_BYTES_MAX {
        return Err(Words("ERR a position must have at most 512 bytes"));
    }
    if recorded(keys) != args.get(2) {
        return Err(Words("ERR the recorded position is not the expected one"));
    }
    let deadline = keys.time().0.saturating_add(EXPORT_HOLD_MS).to_le_bytes();
    within(keys, SETTINGS, |settings| match new {
        [] => _ = settings.remove(EXPORT_RECORD),
        _ => settings.set(EXPORT_RECORD, &[&deadline, new].concat(), None),
    });
    keys.keep_changes(index.min(keys.version()));
    reply.unsigned(keys.version().0);
    Ok(())
}

fn position(_: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    reply.bulk(&recorded(keys));
    Ok(())
}

/// `CHANGES READ session sequence index [database cursor]`. Returns the encoded [`Change`]s, and
/// after the last page of a round the fields of [`RoundEnd`].
fn read(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let scan = match args.len() {
        5 => None,
        7 => Some((database(args.get(5))?, unsigned(args.get(6))?)),
        _ => return Err(Syntax),
    };
    let (session, sequence) = (unsigned(args.get(2))?, unsigned(args.get(3))?);
    let request =
        ChangesRequest { session, sequence, after: LogIndex(unsigned(args.get(4))?), scan };
    let mut page = Vec::new();
    let end = keys.read_changes(&request, &mut page).map_err(|refusal| Words(refusal.text()))?;
    let end = end.into_iter().flat_map(|RoundEnd { through, is_current, cursor }| {
        [through.0, is_current.into()].into_iter().chain(cursor)
    });
    reply.array(1 + end.clone().count());
    reply.bulk(&page);
    end.for_each(|number| reply.unsigned(number));
    Ok(())
}
