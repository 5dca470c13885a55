//! Converts the keys of a snapshot to JSON lines, for the server and for `kvorum export --from`.
//!
//! ```text
//! {"key":"greeting","value":"hello"}
//! {"key":"picture","value_base64":"iVBORw0KGgo="}
//! {"key":"session","value":"Ada","database":3,"expires_at_ms":1800000000000}
//! {"key":"page","value":"<p>","flags":16,"stale":true,"database":15}
//! {"key":"user","hash":[["name","Ada"],["code","17",1800000000000]]}
//! {"key":"tags","set":["red",{"base64":"/w=="}]}
//! {"key":"scores","zset":[["ada",1.5],["bob","inf"]]}
//! {"key":"ring","array":[[0,"c"],[1,"b"],{"cursor":1}]}
//! {"key":"jobs","offset":0,"total":3,"list":["a","b"]}
//! {"key":"jobs","offset":2,"total":3,"list":["c"]}
//! {"key":"log","offset":0,"total":2,"stream":[{"last_id":"5-0",...},{"id":"5-0",...}]}
//! ```
//!
//! Bytes that are not UTF-8 are written in base64 (RFC 4648, with padding). `database` is left out
//! for database 0, and `expires_at_ms` for a key without a TTL. A scheduled flush counts as a TTL
//! of each key in its database. `flags` and Memcached's `stale` appear only if they are set.
//!
//! A large collection has one line per piece, whose `offset` counts the elements on the earlier
//! lines. Other keys can come between these lines, but not another large collection. A collection
//! has no `value`, so a program that expects only strings rejects its lines. `total` counts the
//! elements on all lines. It is written only on request, because released imports reject it.

use std::collections::{HashMap, VecDeque};
use std::io::{self, Write};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use kvorum_collections::stream::{ConsumerKey, GroupKey, Metadata, Part};
use kvorum_collections::{CollectionRef, Element, Field, Kind, Piece};
use kvorum_commands::ExportOptions;
use kvorum_core::state::metadata::StateMetadata;
use kvorum_core::state::store::{EncodedItem, Form};
use kvorum_protocol::shards::{SlotSet, hash_slot};
use kvorum_protocol::{LogIndex, LogTimeMs};

use super::backup::record_in;
use super::{Chunk, Extras, Reader, SnapshotError, Survey};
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
    /// The flags of a Memcached or Consul client.
    pub flags: u64,
    /// Whether a Memcached client has to compute the value again.
    pub is_stale: bool,
}

impl Line<'_> {
    /// Appends the line, including its line break.
    pub fn append_to(&self, out: &mut Vec<u8>) {
        self.write(out).expect("writing to a Vec cannot fail");
    }

    fn write(&self, out: &mut impl Write) -> io::Result<()> {
        out.write_all(b"{")?;
        write_field("key", self.key, out)?;
        out.write_all(b",")?;
        write_field("value", self.value, out)?;
        if self.flags != 0 {
            write!(out, ",\"flags\":{}", exact(self.flags))?;
        }
        if self.is_stale {
            out.write_all(b",\"stale\":true")?;
        }
        self.write_end(out)
    }

    /// Like `write`, with the array that `write_elements` writes in place of the value.
    fn write_collection<W: Write>(
        &self,
        kind: Kind,
        progress: Option<Progress>,
        out: &mut W,
        write_elements: impl FnOnce(&mut W) -> io::Result<()>,
    ) -> io::Result<()> {
        out.write_all(b"{")?;
        write_field("key", self.key, out)?;
        if let Some(Progress { offset, total }) = progress {
            write!(out, ",\"offset\":{offset}")?;
            if let Some(total) = total {
                write!(out, ",\"total\":{total}")?;
            }
        }
        write!(out, ",\"{}\":", kind.short_name())?;
        write_elements(out)?;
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

fn write_array<T, W: Write>(
    items: impl IntoIterator<Item = T>,
    out: &mut W,
    mut write_item: impl FnMut(T, &mut W) -> io::Result<()>,
) -> io::Result<()> {
    out.write_all(b"[")?;
    for (at, item) in items.into_iter().enumerate() {
        if at > 0 {
            out.write_all(b",")?;
        }
        write_item(item, out)?;
    }
    out.write_all(b"]")
}

/// Formats a number, as a string if programs that read numbers as doubles would round it.
fn exact(number: u64) -> String {
    if number < 1 << 53 { number.to_string() } else { format!("\"{number}\"") }
}

fn write_element(element: Element<'_>, out: &mut impl Write) -> io::Result<()> {
    match element {
        Element::Member(bytes) | Element::Item(bytes) => return write_bytes(bytes, out),
        Element::Cursor(cursor) => return write!(out, "{{\"cursor\":{}}}", exact(cursor)),
        Element::Indexed(index, value) => {
            write!(out, "[{},", exact(index))?;
            write_bytes(value, out)?;
        }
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

/// How much of a large collection is exported.
#[derive(Clone, Copy, Default)]
struct Progress {
    /// The number of elements on the earlier lines.
    offset: usize,
    /// The number of elements on all lines, if it was requested.
    total: Option<usize>,
}

/// An export in progress. It holds one chunk of the snapshot in memory.
pub struct Export<'a> {
    reader: Reader<'a>,
    metadata: StateMetadata,
    options: ExportOptions,
    /// Keys that have expired by this time are left out.
    time: LogTimeMs,
    /// The slots of a group in a sharded store. Its other keys belong to a move.
    slots: Option<SlotSet>,
    /// When each lease expires. Empty unless leased keys are exported.
    leases: HashMap<LogIndex, LogTimeMs>,
    /// The times of scheduled flushes, by store index.
    flushes: HashMap<u8, LogTimeMs>,
    /// The totals of the remaining large collections. Empty unless they were requested.
    totals: VecDeque<usize>,
    /// The current large collection.
    progress: Progress,
    names: Names,
    /// The data that is not on the lines.
    pub extras: Extras,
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
        Export::new(Reader::open(disk, name, None)?, options, now)
    }

    /// Like [`open`](Export::open), for a newly opened snapshot.
    ///
    /// # Errors
    /// The file cannot be read or is damaged.
    pub fn new(
        reader: Reader<'a>,
        options: ExportOptions,
        now: Option<LogTimeMs>,
    ) -> Result<Export<'a>, SnapshotError> {
        let (metadata, time) = (reader.head().metadata, reader.head().end.time);
        let time = time.max(now.unwrap_or_default());
        let (mut survey, mut totals, mut slots) = (Survey::default(), VecDeque::new(), None);
        // A lease or a record can come after the keys, and no piece states a total.
        let mut first_pass = reader.reopen()?;
        while let Some(chunk) = first_pass.next_chunk()? {
            for item in items(&chunk) {
                survey.add(&item);
                if let Some(record) = record_in(&item) {
                    slots = Some(record.map.slots_of(record.map.own));
                }
                if let Some(piece) = options.includes_totals.then(|| item.piece()).flatten() {
                    let earlier = if item.is_key() { None } else { totals.pop_back() };
                    totals.push_back(earlier.unwrap_or(0) + count(piece, time, options));
                }
            }
        }
        let extras = survey.extras(time);
        let leases = if options.includes_leased { survey.leases } else { HashMap::new() };
        Ok(Export {
            reader,
            metadata,
            options,
            time,
            slots,
            leases,
            flushes: survey.flushes,
            totals,
            progress: Progress::default(),
            names: Names::default(),
            extras,
        })
    }

    /// Appends the lines of the next chunk, which may be none. Returns false after the last chunk.
    ///
    /// # Errors
    /// The file cannot be read or is damaged.
    pub fn append_next(&mut self, out: &mut Vec<u8>) -> Result<bool, SnapshotError> {
        let Some(chunk) = self.reader.next_chunk()? else { return Ok(false) };
        for item in items(&chunk) {
            let EncodedItem { fields, key, value, .. } = item;
            if matches!(fields.form, Form::Large(_)) {
                self.progress = Progress { offset: 0, total: self.totals.pop_front() };
            }
            // Users, scripts and leases are in databases that have no number.
            let Some(database) = self.metadata.database_at(fields.database) else { continue };
            if self.slots.as_ref().is_some_and(|slots| !slots.contains(hash_slot(key))) {
                continue;
            }
            let lease_expiry = match fields.lease.map(|id| self.leases.get(&id)) {
                Some(None) => continue,
                lease => lease.flatten().copied(),
            };
            let flush = self.flushes.get(&fields.database).copied();
            let expires_at = fields.deadline.into_iter().chain(lease_expiry).chain(flush).min();
            if expires_at.is_some_and(|at| at <= self.time) {
                continue;
            }
            let expires_at = expires_at.filter(|_| !self.options.omits_expiry);
            let (flags, is_stale) = (fields.attributes.unpack().flags, item.is_stale());
            let line = Line { database, key, value, expires_at, flags, is_stale };
            let Some(kind) = fields.form.kind() else {
                line.append_to(out);
                continue;
            };
            let exported = |element| exported(element, self.time, self.options);
            let piece = item.piece();
            let parts: Vec<_> = piece.into_iter().flat_map(exported_parts).collect();
            let elements: Vec<_> = match piece {
                Some(piece) => piece.elements().filter_map(exported).collect(),
                None => {
                    CollectionRef::Packed(kind, value).elements().filter_map(exported).collect()
                }
            };
            let (progress, count) = (piece.map(|_| self.progress), parts.len() + elements.len());
            if count == 0 {
                continue;
            }
            self.progress.offset += piece.map_or(0, |_| count);
            let written = line.write_collection(kind, progress, out, |out| match kind {
                Kind::Stream => {
                    write_array(parts, out, |part, out| self.names.write_part(part, out))
                }
                _ => write_array(elements, out, write_element),
            });
            written.expect("writing to a Vec cannot fail");
        }
        Ok(true)
    }
}

/// Returns the number of elements that are exported from a piece.
fn count(piece: Piece<'_>, time: LogTimeMs, options: ExportOptions) -> usize {
    let elements = piece.elements().filter_map(|element| exported(element, time, options));
    elements.count() + exported_parts(piece).count()
}

/// Returns the parts of a stream that are data, and not the marker of an index.
fn exported_parts(piece: Piece<'_>) -> impl Iterator<Item = Part<'_>> {
    piece.stream_parts().filter(|part| !matches!(part, Part::DeliveryOrder))
}

/// Returns an element as it is exported, or `None` for a field that has expired by `time`.
fn exported(element: Element<'_>, time: LogTimeMs, options: ExportOptions) -> Option<Element<'_>> {
    let Element::Field(field) = element else { return Some(element) };
    let deadline = field.deadline.filter(|_| !options.omits_expiry);
    let is_live = field.deadline.is_none_or(|at| at > time.0);
    is_live.then_some(Element::Field(Field { deadline, ..field }))
}

/// Returns the items of a chunk.
pub fn items<'a>(chunk: &Chunk<'a>) -> impl Iterator<Item = EncodedItem<'a>> + use<'a> {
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

/// The names of the current stream's groups and consumers. Later parts refer to them by key.
#[derive(Default)]
struct Names {
    groups: HashMap<GroupKey, Vec<u8>>,
    consumers: HashMap<ConsumerKey, Vec<u8>>,
}

impl Names {
    /// Writes the next part of a stream as a JSON object.
    fn write_part<W: Write>(&mut self, part: Part<'_>, out: &mut W) -> io::Result<()> {
        match part {
            Part::Metadata(Metadata { last_id, max_deleted_id, entries_added }) => {
                *self = Names::default();
                write!(out, r#"{{"last_id":"{last_id}","entries_added":{entries_added}"#)?;
                write!(out, r#","max_deleted_id":"{max_deleted_id}""#)?;
            }
            Part::Entry(entry) => {
                write!(out, r#"{{"id":"{}","fields":"#, entry.id)?;
                write_array(entry.fields(), out, |(name, value), out| {
                    write_array([name, &value], out, write_bytes)
                })?;
            }
            Part::Group(group) => {
                self.groups.insert(group.key, group.name.to_vec());
                self.write_group(group.key, out)?;
                write!(out, r#","last_delivered_id":"{}""#, group.progress.last_id)?;
                if let Some(count) = group.progress.entries_read {
                    write!(out, r#","entries_read":{count}"#)?;
                }
            }
            Part::Consumer(consumer) => {
                self.consumers.insert(consumer.key, consumer.name.to_vec());
                self.write_consumer(consumer.key, out)?;
                write!(out, r#","seen_at_ms":{}"#, consumer.activity.seen_at)?;
                if let Some(ms) = consumer.activity.active_at {
                    write!(out, r#","active_at_ms":{ms}"#)?;
                }
            }
            Part::Pending(pending) if pending.is_released() => {
                self.write_group(pending.consumer.group, out)?;
                write!(out, r#","pending":"{}","deliveries":{}"#, pending.id, pending.deliveries)?;
            }
            Part::Pending(pending) => {
                self.write_consumer(pending.consumer, out)?;
                write!(out, r#","pending":"{}""#, pending.id)?;
                write!(out, r#","delivered_at_ms":{}"#, pending.delivered_at)?;
                write!(out, r#","deliveries":{}"#, pending.deliveries)?;
            }
            Part::DeliveryOrder => return Ok(()),
            Part::Idempotence(idempotence) => {
                let [duration, size] = idempotence.settings();
                write!(out, r#"{{"idmp_duration":{duration},"idmp_maxsize":{size}"#)?;
            }
            Part::IdempotentId(id) => {
                out.write_all(br#"{"producer":"#)?;
                write_bytes(id.producer, out)?;
                out.write_all(br#","idempotent_id":"#)?;
                write_bytes(id.name, out)?;
                write!(out, r#","entry":"{}""#, id.entry)?;
            }
        }
        out.write_all(b"}")
    }

    /// Begins an object with the name of a group.
    fn write_group(&self, key: GroupKey, out: &mut impl Write) -> io::Result<()> {
        out.write_all(br#"{"group":"#)?;
        write_bytes(self.groups.get(&key).map_or(&[], Vec::as_slice), out)
    }

    /// Begins an object with the names of a consumer and its group.
    fn write_consumer(&self, key: ConsumerKey, out: &mut impl Write) -> io::Result<()> {
        self.write_group(key.group, out)?;
        out.write_all(br#","consumer":"#)?;
        write_bytes(self.consumers.get(&key).map_or(&[], Vec::as_slice), out)
    }
}
