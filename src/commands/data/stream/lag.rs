//! The number of entries that a group has read, and its lag.
//!
//! Both follow from the count of entries added. A deleted entry inside the stream can make them
//! unknown until the group has read past it.

use kvorum_collections::stream::{Metadata, Progress, Stream, StreamId};

/// What the counts need to know of a stream.
#[derive(Clone, Copy)]
pub(super) struct Counts {
    metadata: Metadata,
    len: u64,
    /// The id of the first entry, or `0-0`.
    first_id: StreamId,
}

impl Counts {
    pub(super) fn of(stream: &Stream) -> Counts {
        let first_id = stream.first().map_or(StreamId::MIN, |entry| entry.id);
        Counts { metadata: stream.metadata(), len: stream.len() as u64, first_id }
    }

    /// Returns a group's progress after the delivery of its next entry.
    pub(super) fn advance(self, progress: Progress, id: StreamId) -> Progress {
        let entries_read = match self.exact_entries_read(progress) {
            Some(read) => Some(read.saturating_add(1)),
            None => self.entries_up_to(id),
        };
        Progress { last_id: id, entries_read }
    }

    /// Returns the number of entries that a group has yet to read, if it is known.
    pub(super) fn lag(self, progress: Progress) -> Option<u64> {
        let Metadata { max_deleted_id, entries_added, .. } = self.metadata;
        if self.len == 0 || progress.last_id.max(max_deleted_id) < self.first_id {
            return Some(self.len);
        }
        let read = self.exact_entries_read(progress).or(self.entries_up_to(progress.last_id))?;
        Some(entries_added.saturating_sub(read))
    }

    /// Returns a group's own count, unless entries ahead of the group have been removed.
    fn exact_entries_read(self, Progress { last_id, entries_read }: Progress) -> Option<u64> {
        let max_deleted_id = self.metadata.max_deleted_id;
        let has_gap = max_deleted_id != StreamId::MIN && max_deleted_id >= last_id;
        entries_read.filter(|_| last_id >= self.first_id && !has_gap)
    }

    /// Returns the number of entries that were added up to an id, if the stream's ends reveal it.
    fn entries_up_to(self, id: StreamId) -> Option<u64> {
        let Metadata { last_id, max_deleted_id, entries_added } = self.metadata;
        let is_before_gap = id != StreamId::MIN && id < max_deleted_id;
        if id == last_id {
            return Some(entries_added);
        }
        if is_before_gap || max_deleted_id >= self.first_id || id > self.first_id {
            return None;
        }
        Some(entries_added - self.len + u64::from(id == self.first_id))
    }
}
