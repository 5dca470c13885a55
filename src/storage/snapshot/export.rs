//! Converts the keys of a snapshot to JSON lines, for the server and for `kvorum export --from`.
//!
//! ```text
//! {"key":"greeting","value":"hello"}
//! {"key":"picture","value_base64":"iVBORw0KGgo="}
//! {"key":"session","value":"Ada","database":3,"expires_at_ms":1800000000000}
//! ```
//!
//! Bytes that are not UTF-8 are written in base64 (RFC 4648, with padding). `database` is left out
//! for database 0, and `expires_at_ms` for a key without a TTL.

use std::collections::HashMap;
use std::io::{self, Write};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use kvorum_commands::ExportOptions;
use kvorum_core::state::metadata::StateMetadata;
use kvorum_core::state::store::EncodedItem;
use kvorum_core::state::store::leases::id_of;
use kvorum_protocol::limits::LEASES;
use kvorum_protocol::{LogIndex, LogTimeMs};

use super::{Chunk, Reader, SnapshotError};
use crate::disk::Disk;

/// One line of an export.
#[derive(Clone, Copy, Debug, Default)]
pub struct Line<'a> {
    /// The number that clients select.
    pub database: u8,
    /// The key.
    pub key: &'a [u8],
    /// The value.
    pub value: &'a [u8],
    /// When the key expires.
    pub expires_at: Option<LogTimeMs>,
}

impl Line<'_> {
    /// Writes the line, including its line break.
    ///
    /// # Errors
    /// Those of `out`.
    pub fn write(&self, out: &mut impl Write) -> io::Result<()> {
        out.write_all(b"{")?;
        write_field("key", self.key, out)?;
        out.write_all(b",")?;
        write_field("value", self.value, out)?;
        if self.database != 0 {
            write!(out, ",\"database\":{}", self.database)?;
        }
        if let Some(LogTimeMs(ms)) = self.expires_at {
            write!(out, ",\"expires_at_ms\":{ms}")?;
        }
        out.write_all(b"}\n")
    }
}

fn write_field(name: &str, bytes: &[u8], out: &mut impl Write) -> io::Result<()> {
    match str::from_utf8(bytes) {
        Ok(text) => {
            write!(out, "\"{name}\":")?;
            serde_json::to_writer(out, text).map_err(io::Error::from)
        }
        Err(_) => write!(out, "\"{name}_base64\":\"{}\"", BASE64_STANDARD.encode(bytes)),
    }
}

/// An export in progress. It holds one chunk of the snapshot in memory.
pub struct Export<'a> {
    reader: Reader<'a>,
    metadata: StateMetadata,
    options: ExportOptions,
    /// Keys that have expired by this time are left out.
    time: LogTimeMs,
    /// When each lease expires. Empty unless leased keys are exported.
    leases: HashMap<LogIndex, LogTimeMs>,
}

impl<'a> Export<'a> {
    /// Opens a snapshot. The export leaves out keys that have expired by the snapshot's log time,
    /// or by `now` if that is later.
    ///
    /// # Errors
    /// The file cannot be read or is damaged.
    pub fn open(
        disk: &'a dyn Disk,
        name: &'a str,
        options: ExportOptions,
        now: Option<LogTimeMs>,
    ) -> Result<Export<'a>, SnapshotError> {
        let reader = Reader::open(disk, name, None)?;
        let mut leases = HashMap::new();
        if options.includes_leased {
            // A lease can come after its keys in the file.
            let mut first_pass = Reader::open(disk, name, None)?;
            while let Some(chunk) = first_pass.next_chunk()? {
                let items = items(&chunk).filter(|item| item.fields.database == LEASES);
                leases.extend(items.filter_map(|item| id_of(item.key).zip(item.fields.deadline)));
            }
        }
        let (metadata, time) = (reader.head().metadata, reader.head().end.time);
        Ok(Export { reader, metadata, options, time: time.max(now.unwrap_or_default()), leases })
    }

    /// Appends the lines of the next chunk, which may be none. Returns false after the last chunk.
    ///
    /// # Errors
    /// The file cannot be read or is damaged.
    pub fn append_next(&mut self, out: &mut Vec<u8>) -> Result<bool, SnapshotError> {
        let Some(chunk) = self.reader.next_chunk()? else { return Ok(false) };
        for EncodedItem { fields, key, value, .. } in items(&chunk) {
            // Users, scripts and leases are in databases that have no number.
            let Some(database) = self.metadata.database_at(fields.database) else { continue };
            let lease_expiry = match fields.lease.map(|id| self.leases.get(&id)) {
                Some(None) => continue,
                lease => lease.flatten().copied(),
            };
            let expires_at = fields.deadline.into_iter().chain(lease_expiry).min();
            if expires_at.is_none_or(|at| at > self.time) {
                let expires_at = expires_at.filter(|_| !self.options.omits_expiry);
                Line { database, key, value, expires_at }
                    .write(out)
                    .expect("writing to a Vec cannot fail");
            }
        }
        Ok(true)
    }
}

/// Returns the items of a chunk.
pub(super) fn items<'a>(chunk: &Chunk<'a>) -> impl Iterator<Item = EncodedItem<'a>> + use<'a> {
    let mut rest = match chunk {
        Chunk::Items { body, .. } => *body,
        Chunk::Sessions { .. } => &[],
    };
    std::iter::from_fn(move || {
        // The reader has checked the items, so only the end of the body fails to decode.
        let item;
        (item, rest) = EncodedItem::decode(rest).ok()?;
        Some(item)
    })
}
