//! Reads and encodes the events of a watch, in slices.

use bytes::Bytes;
use foldhash::HashMap;
use kvorum_etcd::{Change, Error, View};

use super::Watch;
use crate::frontends::etcd::wire::{Encoding, List};

pub const EVENTS: List = List { tag: 11, name: "events" };

/// A slice ends after the event with which it reaches this size. Clients in Python and Node accept
/// messages of up to 4 MiB, and the largest event has 3 MiB.
const SLICE_BYTES_SOFT: usize = 512 << 10;

/// The most changes that a slice looks at.
const SLICE_CHANGES_MAX: usize = 4096;

/// The cache is emptied when it exceeds this size.
const CACHE_BYTES_MAX: usize = 8 << 20;

/// The memory of a cached event besides its bytes.
const CACHE_ENTRY_BYTES: usize = 96;

/// A revision, and the position of a change in it.
pub type Position = (i64, u32);

/// Recently encoded events, which all watchers of a change share.
#[derive(Default)]
pub struct EventCache {
    /// By position, encoding and `prev_kv`.
    events: HashMap<(Position, Encoding, bool), Bytes>,
    bytes: usize,
}

impl EventCache {
    fn get(
        &mut self,
        key: (Position, Encoding, bool),
        view: View<'_>,
        change: &Change<'_>,
    ) -> &Bytes {
        if self.bytes > CACHE_BYTES_MAX {
            self.events.clear();
            self.bytes = 0;
        }
        self.events.entry(key).or_insert_with(|| {
            let ((_, encoding, prev_kv), mut bytes) = (key, Vec::new());
            EVENTS.encode(encoding, &view.event(change, prev_kv), &mut bytes);
            self.bytes += bytes.capacity() + CACHE_ENTRY_BYTES;
            bytes.into()
        })
    }
}

/// Consecutive events of a watch.
#[derive(Default)]
pub struct Slice {
    /// The encoded events.
    pub events: Vec<Bytes>,
    /// Their total length.
    pub bytes: usize,
    /// The position of the first change after the slice.
    pub end: Position,
    /// The number of changes that were looked at.
    pub visited: usize,
}

impl Watch {
    /// Reads the events from `start` on, up to the revision `last`. The slice ends within a
    /// revision only if it has no event of an earlier one.
    ///
    /// # Errors
    /// The revision of `start` is compacted, and not retained.
    pub(super) fn read(
        &self,
        view: View<'_>,
        start: Position,
        last: i64,
        encoding: Encoding,
        cache: &mut EventCache,
    ) -> Result<Slice, Error> {
        let range = self.watcher.range();
        let mut slice = Slice { end: start, ..Slice::default() };
        while slice.end.0 <= last {
            let (revision, before) = (slice.end.0, (slice.events.len(), slice.bytes));
            for change in view.changes(revision, slice.end.1)? {
                if slice.visited >= SLICE_CHANGES_MAX || slice.bytes >= SLICE_BYTES_SOFT {
                    if revision > start.0 {
                        slice.events.truncate(before.0);
                        slice.bytes = before.1;
                        slice.end = (revision, 0);
                    }
                    return Ok(slice);
                }
                let is_wanted = if change.is_deletion() { self.deletes } else { self.puts };
                if is_wanted && range.contains(change.key) {
                    let event = cache.get((slice.end, encoding, self.prev_kv), view, &change);
                    slice.bytes += event.len();
                    slice.events.push(event.clone());
                }
                slice.visited += 1;
                slice.end.1 += 1;
            }
            slice.end = (revision + 1, 0);
        }
        Ok(slice)
    }
}
