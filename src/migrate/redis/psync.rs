//! The replica's side of `PSYNC`, and the snapshot that starts a full synchronization.

use std::fmt::Display;
use std::io::{self, Read as _};

use kvorum_client::Value;

use super::Error;
use super::connection::{Connection, read_line};
use super::indexes::Indexes;
use super::topology::Shard;
use crate::Notify;
use crate::groups::Groups;
use crate::target::{self, Target};
use kvorum_formats::{Input, Record, SEARCH_INDEXES};

/// The length of a replication id, and of the mark that ends a diskless transfer.
const ID_BYTES: usize = 40;

/// Valkey sends the RDB format of the version that a replica announces, and fails if that format
/// lacks the type of a key.
const VALKEY_VERSION: &str = "9.2.0";

/// A point in a replication stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Offset {
    /// The replication id, which changes with the primary.
    pub(super) id: String,
    /// The number of bytes in the stream before this point.
    pub(super) bytes: u64,
    /// The selected database. The source does not repeat `SELECT` when a replica resumes.
    pub(super) database: u32,
}

/// The source's reply to `PSYNC`.
pub(super) enum Sync {
    /// The stream continues from this point.
    Partial(Offset),
    /// A snapshot follows, and then the stream from this point.
    Full(Offset),
    /// The source does not accept this replica.
    Forbidden(Error),
}

/// Attaches as a replica that has everything up to `resume`.
pub(super) fn attach(connection: &mut Connection, resume: Option<&Offset>) -> Result<Sync, Error> {
    connection.try_call(&["REPLCONF", "capa", "eof", "capa", "psync2"])?;
    connection.try_call(&["REPLCONF", "version", VALKEY_VERSION])?;
    let next = resume.map_or("-1".into(), |resume| resume.bytes.saturating_add(1).to_string());
    let reply = match connection.call(&["PSYNC", resume.map_or("?", |it| &it.id), &next])? {
        Value::Status(reply) => reply,
        Value::Error(text) => {
            let error = connection.refusal("PSYNC", &text);
            return if error.is_transient { Err(error) } else { Ok(Sync::Forbidden(error)) };
        }
        _ => String::new(),
    };
    let is_id = |id: &str| id.len() == ID_BYTES && id.bytes().all(|it| it.is_ascii_alphanumeric());
    let sync = match (&reply.split(' ').collect::<Vec<_>>()[..], resume) {
        (["CONTINUE"], Some(resume)) => Some(Sync::Partial(resume.clone())),
        (&["CONTINUE", id], Some(resume)) if is_id(id) => {
            Some(Sync::Partial(Offset { id: id.into(), ..resume.clone() }))
        }
        (&["FULLRESYNC", id, bytes], _) if is_id(id) => {
            let bytes = bytes.parse::<i64>().ok().and_then(|bytes| bytes.try_into().ok());
            bytes.map(|bytes| Sync::Full(Offset { id: id.into(), bytes, database: 0 }))
        }
        _ => None,
    };
    sync.ok_or_else(|| connection.unexpected("PSYNC"))
}

/// A snapshot whose transfer has begun.
pub(super) struct Snapshot {
    end: End,
}

enum End {
    /// The offset of the input after a snapshot that the source has saved to disk.
    At(u64),
    /// The bytes that follow a diskless snapshot.
    Mark(String),
}

/// The properties of a snapshot.
#[derive(Default)]
pub(super) struct Loaded {
    /// The database that the stream after it has selected.
    pub(super) database: u32,
    /// The value of [`SEARCH_INDEXES`], if it has indexes.
    index_strings: Option<Vec<u8>>,
}

impl Loaded {
    /// Returns the present search indexes of the source, if the snapshot has any.
    pub(super) fn indexes(
        &self,
        connect: impl FnOnce() -> Result<Connection, Error>,
        groups: &Groups,
        notify: Notify<'_>,
        skips: &dyn Fn(&dyn Display) -> bool,
    ) -> Result<Indexes, Error> {
        let Some(strings) = &self.index_strings else { return Ok(Indexes::default()) };
        let candidates = strings.split(|byte| *byte == 0).filter(|it| !it.is_empty());
        let (node, candidates) = (&mut connect()?, Vec::from_iter(candidates.map(Vec::from)));
        let indexes = Indexes::to_import(node, &candidates, groups, skips)?;
        indexes.check_hidden(node, !strings.is_empty(), notify, skips)?;
        if indexes.is_empty() {
            notify("none of the snapshot's search indexes is copied");
        }
        Ok(indexes)
    }
}

impl Snapshot {
    /// Waits until the source starts to send its snapshot.
    pub(super) fn begin(input: &mut Input<'_>, shard: &Shard) -> Result<Snapshot, Error> {
        let line = read_line(input).map_err(|error| interrupted(shard, &error))?;
        let end = match (line.strip_prefix("$EOF:"), line.strip_prefix('$').map(str::parse)) {
            (Some(mark), _) if mark.len() == ID_BYTES => End::Mark(mark.into()),
            (_, Some(Ok(bytes))) => End::At(input.offset().saturating_add(bytes)),
            _ => return Err(Error::transient(format!("{shard} sent no snapshot: {line}"))),
        };
        Ok(Snapshot { end })
    }

    /// Writes the keys of the shard to the target, and calls `copied` for each.
    pub(super) fn load(
        self,
        input: &mut Input<'_>,
        shard: &Shard,
        target: &mut Target,
        copied: &mut dyn FnMut(),
        skips: &dyn Fn(&dyn Display) -> bool,
    ) -> Result<Loaded, Error> {
        self.load_with(input, shard, target, copied, skips, &mut |_| true)
    }

    /// Like [`load`](Snapshot::load), but writes a function library only if `loads` returns true
    /// for its code.
    pub(super) fn load_with(
        self,
        input: &mut Input<'_>,
        shard: &Shard,
        target: &mut Target,
        copied: &mut dyn FnMut(),
        skips: &dyn Fn(&dyn Display) -> bool,
        loads: &mut dyn FnMut(&[u8]) -> bool,
    ) -> Result<Loaded, Error> {
        let mut loaded = Loaded::default();
        target::load(input, target, &mut |record| match record {
            Record::Aux { name, value } if name == b"repl-stream-db" => {
                loaded.database = String::from_utf8_lossy(value).parse().unwrap_or(0);
                true
            }
            Record::Aux { name, value } if name == SEARCH_INDEXES && shard.has_functions => {
                loaded.index_strings = Some(value.clone());
                true
            }
            Record::Function { code, .. } => shard.has_functions && loads(code),
            Record::Key(key) => shard.slots.has_key(&key.name).then(&mut *copied).is_some(),
            Record::Unsupported(error) => !skips(error),
            Record::Aux { .. } => true,
        })?;
        let is_complete = match self.end {
            End::At(offset) => input.offset() == offset,
            End::Mark(mark) => {
                let mut found = [0; ID_BYTES];
                input.read_exact(&mut found).map_err(|error| interrupted(shard, &error))?;
                found == mark.as_bytes()
            }
        };
        match is_complete {
            true => Ok(loaded),
            false => Err(Error::fatal(format!("the snapshot of {shard} has an invalid end"))),
        }
    }
}

fn interrupted(shard: &Shard, error: &io::Error) -> Error {
    Error::transient(format!("the connection to {shard} failed during the copy: {error}"))
}
