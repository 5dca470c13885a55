//! Copies the contents of a snapshot under a new head, for a restore.

use std::sync::Arc;

use kvorum_core::SnapshotHead;
use kvorum_core::etcd::Restore;
use kvorum_core::state::digest;
use kvorum_core::state::sessions::Session;
use kvorum_core::state::store::EncodedItem;
use kvorum_protocol::ClusterId;
use kvorum_protocol::limits::ETCD;

use super::SnapshotInfo;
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
/// # Errors
/// `from` is damaged or an I/O operation failed. No copy remains.
pub fn copy(
    mut from: Reader<'_>,
    disk: Arc<dyn Disk>,
    cluster: ClusterId,
    change: impl FnOnce(&mut SnapshotHead),
    mut progress: impl FnMut(u64),
) -> Result<SnapshotInfo, SnapshotError> {
    let mut head = from.head().clone();
    change(&mut head);
    let mut to = SnapshotWriter::create(Arc::clone(&disk), cluster, &head)?;
    let (mut etcd, mut etcd_head) = (Restore::default(), None);
    while let Some(chunk) = from.next_chunk()? {
        for item in items(&chunk).filter(|item| item.fields.database == ETCD) {
            etcd.read(item.key, item.value);
            if is_etcd_head(&item) {
                etcd_head = Some((item.term(), item.version, item.fields));
            }
        }
        copy_chunk(&chunk, &mut to)?;
        progress(from.offset());
    }
    let margin = head.end.index.0.saturating_sub(from.head().end.index.0);
    let Some(((old_term, version, fields), value)) = etcd_head.zip(etcd.head(margin)) else {
        return to.finish();
    };

    // The first chunk holds the state hash, which the new revision changes: copy once more.
    drop(to);
    let advanced = EncodedItem { version, fields, key: Restore::HEAD, value: &value };
    let (mut sum, sessions) = from.sums();
    sum.subtract(old_term);
    sum.add(advanced.term());
    head.state_hash = head.metadata.hash(digest::state(sum, sessions));
    let (mut from, mut to) = (from.reopen()?, SnapshotWriter::create(disk, cluster, &head)?);
    while let Some(chunk) = from.next_chunk()? {
        match chunk {
            Chunk::Items { count, .. } if items(&chunk).any(|item| is_etcd_head(&item)) => {
                let mut body = Vec::new();
                for item in items(&chunk) {
                    if is_etcd_head(&item) { advanced } else { item }.encode(&mut body);
                }
                copy_chunk(&Chunk::Items { count, body: &body }, &mut to)?;
            }
            _ => copy_chunk(&chunk, &mut to)?,
        }
        progress(from.offset());
    }
    to.finish()
}

fn is_etcd_head(item: &EncodedItem<'_>) -> bool {
    item.fields.database == ETCD && item.key == Restore::HEAD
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
            (start, count) = (rest, 0);
        }
    }
    Ok(())
}
