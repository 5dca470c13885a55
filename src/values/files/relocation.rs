//! Chooses the sparse segments, and moves their live values to the newest one.

use std::sync::Weak;
use std::sync::atomic::Ordering::Relaxed;

use super::{Completed, SEGMENT_PART, ValueFiles};
use crate::queue::lock;
use crate::segment::{Extent, read_all};

/// The quota is at least this many blocks.
const QUOTA_BLOCKS_MIN: usize = 8;

impl ValueFiles {
    /// Sets the size within which compaction keeps the files.
    pub fn set_quota(&self, bytes: usize) {
        self.0.quota_bytes.store(bytes, Relaxed);
    }

    /// Returns that size. Compaction could not keep up with one that is close to the live values.
    #[must_use]
    pub fn quota(&self) -> usize {
        let live_bytes = self.counters().live_bytes.load(Relaxed);
        let least = live_bytes / 4 * 7 + QUOTA_BLOCKS_MIN * self.0.sizes.block_bytes;
        self.0.quota_bytes.load(Relaxed).max(least)
    }

    /// Marks segments as sparse, once less than half of all bytes is live or the space is scarce.
    /// Returns whether they are worth a pass over the keys. They are not if only a snapshot keeps
    /// the garbage from being deleted.
    ///
    /// A pass frees its segments only at its end, so it takes the sparsest ones whose values fit
    /// beside them. On a full disk, these values wait in up to `memory_bytes` of blocks.
    ///
    /// Linked segments stay until a later snapshot has ended. To keep the same peak, passes then
    /// start at two thirds, and move only a quarter of the values unless they lag.
    #[must_use]
    pub fn mark_sparse(&self, memory_bytes: usize) -> bool {
        let (total, quota, has_failed) = (self.statistics(), self.quota(), self.has_failed());
        let is_scarce = has_failed || total.file_bytes > quota / 4 * 3;
        let has_unlinkable = self.0.shared.has_unlinkable.swap(false, Relaxed);
        let has_links = self.0.shared.has_links.load(Relaxed);
        let live_sixths = if has_links { 4 } else { 3 };
        let is_routine = !is_scarce && !has_unlinkable;
        if is_routine
            && total.file_bytes * live_sixths / 6
                <= total.live_bytes + self.0.sizes.segment_bytes_min
        {
            return false;
        }
        let mut space = match has_failed {
            true => memory_bytes.saturating_sub(self.unwritten_bytes()),
            false => (quota.saturating_sub(total.file_bytes) / 2).max(quota / 16),
        };
        if is_routine && has_links {
            space = space.min(total.file_bytes - total.live_bytes / 4 * 5);
        }
        let (mut tail, mut garbage_bytes) = (lock(&self.0.tail), 0);
        let segments = tail.segments.iter().filter_map(Weak::upgrade);
        let mut segments = Vec::from_iter(
            segments.map(|it| (it.live_bytes.load(Relaxed), it.len.load(Relaxed).max(1), it)),
        );
        segments.sort_by_key(|(live_bytes, len, _)| live_bytes * 100 / len);
        for (live_bytes, len, segment) in segments {
            let live_min = if is_scarce { len / 4 * 3 } else { len * live_sixths / 6 };
            let is_sparse = (live_bytes < live_min || segment.is_unlinkable.load(Relaxed))
                && (live_bytes <= space || garbage_bytes == 0 && !has_failed);
            segment.is_sparse.store(is_sparse, Relaxed);
            if is_sparse && live_bytes > 0 {
                space = space.saturating_sub(live_bytes);
                garbage_bytes += len.saturating_sub(live_bytes).max(1);
            }
        }
        if tail.open.as_ref().is_some_and(|(segment, _)| segment.is_sparse.load(Relaxed)) {
            self.0.end_block(&mut tail);
            tail.open = None;
        }
        garbage_bytes > if is_routine { total.live_bytes / SEGMENT_PART } else { 0 }
    }

    /// Starts to copy values to the newest segment, in their order.
    pub fn relocate(&self, tagged: Vec<(u64, Extent)>) {
        self.0.submit(move |files| {
            let mut values = vec![Vec::new(); tagged.len()];
            let extents: Vec<_> = tagged.iter().map(|(_, extent)| extent).collect();
            read_all(&extents, |position, value| values[position] = value.to_vec())?;
            let moved = tagged.iter().zip(values).map(|((tag, extent), value)| {
                (*tag, extent.location(), files.append(&value, extent.owner))
            });
            Ok(Completed::Moved(moved.collect()))
        });
    }

    /// Starts to move about `bytes_soft` of pages out of the sparse segments. Returns false if
    /// these have no further pages.
    #[must_use]
    pub fn relocate_pages(&self, bytes_soft: usize) -> bool {
        let (mut pages, mut bytes) = (Vec::new(), 0);
        for segment in self.segments().iter().filter(|it| it.is_sparse.load(Relaxed)) {
            while bytes < bytes_soft
                && let Some(page) = lock(&segment.pages).pop()
            {
                pages.extend(page.upgrade().map(|page| (page.extent(), page)).inspect(
                    |(it, _)| {
                        bytes += it.value_len();
                    },
                ));
            }
        }
        let has_pages = !pages.is_empty();
        if has_pages {
            // Their order on the disk is the order in which consumers read them.
            self.0.submit(move |files| {
                let (extents, mut values) =
                    (Vec::from_iter(pages.iter().map(|it| &it.0)), Vec::new());
                read_all(&extents, |position, value| values.push((position, value.to_vec())))?;
                for (at, value) in values {
                    let (extent, page) = &pages[at];
                    page.relocate(files.append(&value, extent.owner));
                }
                Ok(Completed::Moved(Vec::new()))
            });
        }
        has_pages
    }
}
