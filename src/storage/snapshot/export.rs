//! Converts the keys of a snapshot to JSON lines, for the server and for `kvorum export --from`.
//!
//! ```text
//! {"key":"greeting","value":"hello"}
//! {"key":"picture","value_base64":"iVBORw0KGgo="}
//! {"key":"session","value":"Ada","database":3,"expires_at_ms":1800000000000}
//! {"key":"user","hash":[["name","Ada"],["code","17",1800000000000]]}
//! {"key":"tags","set":["red",{"base64":"/w=="}]}
//! {"key":"scores","zset":[["ada",1.5],["bob","inf"]]}
//! {"key":"jobs","offset":0,"list":["a","b"]}
//! {"key":"jobs","offset":2,"list":["c"]}
//! ```
//!
//! Bytes that are not UTF-8 are written in base64 (RFC 4648, with padding). `database` is left out
//! for database 0, and `expires_at_ms` for a key without a TTL.
//!
//! A large collection has one line per piece, whose `offset` counts the elements on the earlier
//! lines. Other keys can come between these lines, but not another large collection. A collection
//! has no `value`, so a program that expects only strings rejects its lines.

use std::collections::HashMap;
use std::io::{self, Write};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use kvorum_collections::{CollectionRef, Element, Field, Kind};
use kvorum_commands::ExportOptions;
use kvorum_core::state::metadata::StateMetadata;
use kvorum_core::state::store::leases::id_of;
use kvorum_core::state::store::{EncodedItem, Form};
use kvorum_protocol::limits::LEASES;
use kvorum_protocol::{LogIndex, LogTimeMs};

use super::{Chunk, Reader, SnapshotError};
use crate::disk::Disk;

/// The line of a string in an export.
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
        self.write_end(out)
    }

    /// Like `write`, with elements in place of the value.
    fn write_collection(
        &self,
        kind: Kind,
        offset: Option<usize>,
        elements: &[Element<'_>],
        out: &mut impl Write,
    ) -> io::Result<()> {
        out.write_all(b"{")?;
        write_field("key", self.key, out)?;
        if let Some(offset) = offset {
            write!(out, ",\"offset\":{offset}")?;
        }
        write!(out, ",\"{}\":[", kind.name())?;
        for (at, &element) in elements.iter().enumerate() {
            if at > 0 {
                out.write_all(b",")?;
            }
            write_element(element, out)?;
        }
        out.write_all(b"]")?;
        self.write_end(out)
    }

    fn write_end(&self, out: &mut impl Write) -> io::Result<()> {
        if self.database != 0 {
            write!(out, ",\"database\":{}", self.database)?;
        }
        if let Some(LogTimeMs(ms)) = self.expires_at {
            write!(out, ",\"expires_at_ms\":{ms}")?;
        }
        out.write_all(b"}\n")
    }
}

fn write_element(element: Element<'_>, out: &mut impl Write) -> io::Result<()> {
    match element {
        Element::Member(bytes) | Element::Item(bytes) => return write_bytes(bytes, out),
        Element::Field(Field { name, value, deadline }) => {
            out.write_all(b"[")?;
            write_bytes(name, out)?;
            out.write_all(b",")?;
            write_bytes(value, out)?;
            if let Some(ms) = deadline {
                write!(out, ",{ms}")?;
            }
        }
        Element::Scored(member, score) => {
            out.write_all(b"[")?;
            write_bytes(member, out)?;
            // JSON has no infinite numbers.
            if score.is_finite() {
                write!(out, ",{score:?}")?;
            } else {
                write!(out, ",\"{score}\"")?;
            }
        }
    }
    out.write_all(b"]")
}

fn write_bytes(bytes: &[u8], out: &mut impl Write) -> io::Result<()> {
    match str::from_utf8(bytes) {
        Ok(text) => serde_json::to_writer(out, text).map_err(io::Error::from),
        Err(_) => write!(out, "{{\"base64\":\"{}\"}}", BASE64_STANDARD.encode(bytes)),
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
    /// The number of elements exported so far from the current large collection.
    offset: usize,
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
        let time = time.max(now.unwrap_or_default());
        Ok(Export { reader, metadata, options, time, leases, offset: 0 })
    }

    /// Appends the lines of the next chunk, which may be none. Returns false after the last chunk.
    ///
    /// # Errors
    /// The file cannot be read or is damaged.
    pub fn append_next(&mut self, out: &mut Vec<u8>) -> Result<bool, SnapshotError> {
        let Some(chunk) = self.reader.next_chunk()? else { return Ok(false) };
        for item in items(&chunk) {
            let EncodedItem { fields, key, value, .. } = item;
            // Users, scripts and leases are in databases that have no number.
            let Some(database) = self.metadata.database_at(fields.database) else { continue };
            let lease_expiry = match fields.lease.map(|id| self.leases.get(&id)) {
                Some(None) => continue,
                lease => lease.flatten().copied(),
            };
            let expires_at = fields.deadline.into_iter().chain(lease_expiry).min();
            if expires_at.is_some_and(|at| at <= self.time) {
                continue;
            }
            let expires_at = expires_at.filter(|_| !self.options.omits_expiry);
            let line = Line { database, key, value, expires_at };
            let (kind, offset) = match fields.form {
                Form::String => {
                    line.write(out).expect("writing to a Vec cannot fail");
                    continue;
                }
                Form::Packed(kind) => (kind, None),
                Form::Large(kind) => (kind, Some(0)),
                Form::Continuation(kind) => (kind, Some(self.offset)),
            };
            let exported = |element| exported(element, self.time, self.options);
            let elements: Vec<_> = match item.piece() {
                Some(piece) => piece.elements().filter_map(exported).collect(),
                None => {
                    CollectionRef::Packed(kind, value).elements().filter_map(exported).collect()
                }
            };
            if let Some(offset) = offset {
                self.offset = offset + elements.len();
            }
            if !elements.is_empty() {
                line.write_collection(kind, offset, &elements, out)
                    .expect("writing to a Vec cannot fail");
            }
        }
        Ok(true)
    }
}

/// Returns an element as it is exported, or `None` for a field that has expired by `time`.
fn exported(element: Element<'_>, time: LogTimeMs, options: ExportOptions) -> Option<Element<'_>> {
    let Element::Field(field) = element else { return Some(element) };
    let deadline = field.deadline.filter(|_| !options.omits_expiry);
    let is_live = field.deadline.is_none_or(|at| at > time.0);
    is_live.then_some(Element::Field(Field { deadline, ..field }))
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
