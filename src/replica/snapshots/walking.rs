//! Copies the state into the chunks of a snapshot, one slice at a time.

use kvorum_core::{Instant, Node};
use kvorum_protocol::LogIndex;
use kvorum_storage::SnapshotJob;

use super::SnapshotSizes;

/// A walk of the state.
pub(super) struct Walking {
    /// The snapshot's log index.
    pub index: LogIndex,
    /// Bytes not yet submitted.
    body: Vec<u8>,
    part: Part,
    /// Under load, the next slice waits until this time.
    pub slice_at: Instant,
}

/// The part being walked, with the count of its records not yet submitted.
#[derive(Clone, Copy)]
enum Part {
    /// The sessions, and their number.
    Sessions(u32),
    /// The table, and the number of its items.
    Table(u32),
    /// The walk is complete.
    Nothing,
}

impl Walking {
    pub fn new(index: LogIndex, sizes: &SnapshotSizes, now: Instant) -> Walking {
        Walking { index, body: sizes.body(), part: Part::Sessions(0), slice_at: now }
    }

    pub fn is_complete(&self) -> bool {
        matches!(self.part, Part::Nothing)
    }

    /// Copies the next slice, or `factor` slices of the table. Returns a write job when a chunk is
    /// full or a part ends.
    pub fn slice(
        &mut self,
        sizes: &SnapshotSizes,
        factor: usize,
        node: &mut Node,
    ) -> Option<SnapshotJob> {
        let body = &mut self.body;
        match self.part {
            Part::Sessions(before) => {
                let slice = node.storage().snapshot_walk().next_sessions(
                    sizes.slice_sessions,
                    sizes.slice_bytes,
                    body,
                );
                let count = before + slice.sessions;
                if body.len() < sizes.chunk_bytes && !slice.is_last {
                    self.part = Part::Sessions(count);
                    return None;
                }
                self.part = if slice.is_last { Part::Table(0) } else { Part::Sessions(0) };
                Some(SnapshotJob::Sessions(count, std::mem::replace(body, sizes.body())))
            }
            Part::Table(before) => {
                let slice = node.storage().snapshot_walk().next_items(
                    sizes.slice_buckets * factor,
                    sizes.slice_bytes * factor,
                    body,
                );
                let count = before + slice.items;
                if body.len() < sizes.chunk_bytes && !slice.is_last {
                    self.part = Part::Table(count);
                    return None;
                }
                self.part = if slice.is_last { Part::Nothing } else { Part::Table(0) };
                Some(SnapshotJob::Items(count, std::mem::replace(body, sizes.body())))
            }
            Part::Nothing => None,
        }
    }
}

impl SnapshotSizes {
    /// Allocates a chunk buffer.
    fn body(&self) -> Vec<u8> {
        Vec::with_capacity(self.chunk_bytes + self.slice_bytes)
    }
}
