//! Copies the contents of a snapshot under a new head, for a restore.

use std::sync::Arc;

use kvorum_core::SnapshotHead;
use kvorum_core::etcd::Restore;
use kvorum_core::shards::{Extension, encode_extended};
use kvorum_core::state::digest;
use kvorum_core::state::sessions::Session;
use kvorum_core::state::store::EncodedItem;
use kvorum_protocol::ClusterId;
use kvorum_protocol::limits::ETCD;
use kvorum_protocol::shards::{Map, Message as _, RECORD_KEY};

use super::backup::record_in;
use super::error::SnapshotError;
use super::export::items;
use super::reader::{Chunk, Reader};
use super::writer::SnapshotWriter;
use crate::disk::Disk;

/// The number of bytes passed to the writer per call.
const PORTION_BYTES: usize = 1 << 20;

/// Copies a newly opened snapshot to `disk` as a snapshot of `cluster`. `change` edits the head;
/// the revision of the etcd keyspace advances by as much as the index does. `progress` receives the
/// number of bytes read. All of `from` is verified before the copy gets its final name.
///
/// A group of a sharded store [leaves](kvorum_protocol::shards::Record::restored) that store, and
/// its new map is returned.
///
/// # Errors
/// `from` is damaged or an I/O operation failed. No copy remains.
pub fn copy(
    mut from: Reader<'_>,
    disk: Arc<dyn Disk>,
    cluster: ClusterId,
    change: impl FnOnce(&mut SnapshotHead),
    mut progress: impl FnMut(u64),
) -> Result<Option<Map>, SnapshotError> {
    let mut head = from.head().clone();
    change(&mut head);
    let mut to = SnapshotWriter::create(Arc::clone(&disk), cluster, &head)?;
    let (mut etcd, mut etcd_head, mut record) = (Restore::default(), None, None);
    while let Some(chunk) = from.next_chunk()? {
        for item in items(&chunk) {
            let EncodedItem { version, fields, .. } = item;
            let named = |key| (item.term(), EncodedItem { version, fields, key, value: &[] });
            if item.fields.database == ETCD {
                etcd.read(item.key, item.value);
                if item.key == Restore::HEAD {
                    etcd_head = Some(named(Restore::HEAD));
                }
            } else if let Some(found) = record_in(&item) {
                let extension = Extension::decode(item.value).unwrap_or_default().restored(&found);
                record = Some((named(RECORD_KEY), found.restored(), extension));
            }
        }
        copy_chunk(&chunk, &mut to)?;
        progress(from.offset());
    }
    let margin = head.end.index.0.saturating_sub(from.head().end.index.0);
    let new_record =
        record.as_ref().map(|(old, record, more)| (*old, encode_extended(record, more)));
    let changes: Vec<_> = etcd_head.zip(etcd.head(margin)).into_iter().chain(new_record).collect();
    if changes.is_empty() {
        return to.finish().map(|_| None);
    }

    // The first chunk holds the state hash, which the new values change: copy once more.
    drop(to);
    let ((mut sum, sessions), mut replacements) = (from.sums(), Vec::new());
    for ((old_term, item), value) in &changes {
        let item = EncodedItem { value, ..*item };
        sum.subtract(*old_term);
        sum.add(item.term());
        replacements.push(item);
    }
    head.state_hash = head.metadata.hash(digest::state(sum, sessions));
    let replacement = |item: &EncodedItem<'_>| {
        let name = (item.fields.database, item.key);
        replacements.iter().find(|new| (new.fields.database, new.key) == name).copied()
    };
    let (mut from, mut to) = (from.reopen()?, SnapshotWriter::create(disk, cluster, &head)?);
    while let Some(chunk) = from.next_chunk()? {
        match chunk {
            Chunk::Items { count, .. } if items(&chunk).any(|it| replacement(&it).is_some()) => {
                let mut body = Vec::new();
                items(&chunk).for_each(|item| replacement(&item).unwrap_or(item).encode(&mut body));
                copy_chunk(&Chunk::Items { count, body: &body }, &mut to)?;
            }
            _ => copy_chunk(&chunk, &mut to)?,
        }
        progress(from.offset());
    }
    to.finish()?;
    Ok(record.map(|(_, record, _)| record.map))
}

fn copy_chunk(chunk: &Chunk<'_>, to: &mut SnapshotWriter) -> Result<(), SnapshotError> {
    match *chunk {
        Chunk::Sessions { body, .. } => {
            let skip_element =
                |body| (1, Session::decode(body).expect("the sessions were checked").2);
            portions(body, skip_element, |count, bytes| to.sessions(count, bytes))
        }
        Chunk::Items { body, .. } => {
            let skip_element = |body| {
                let (item, rest) = EncodedItem::decode(body).expect("the items were checked");
                (item.is_key().into(), rest)
            };
            portions(body, skip_element, |count, bytes| to.items(count, bytes))
        }
    }
}

/// Splits a body at element boundaries. `skip_element` returns what the first element counts,
/// and the bytes after it.
fn portions<'a>(
    body: &'a [u8],
    skip_element: impl Fn(&'a [u8]) -> (u32, &'a [u8]),
    mut write: impl FnMut(u32, &'a [u8]) -> Result<(), SnapshotError>,
) -> Result<(), SnapshotError> {
    let (mut start, mut rest, mut count) = (body, body, 0);
    while !rest.is_empty() {
        let counted;
        (counted, rest) = skip_element(rest);
        count += counted;
        let bytes = &start[..start.len() - rest.len()];
        if bytes.len() >= PORTION_BYTES || rest.is_empty() {
            write(count, bytes)?;
            start = rest;
            count = 0;
        }
    }
    Ok(())
}
