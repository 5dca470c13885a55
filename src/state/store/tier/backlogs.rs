//! Moves the runs of long lists and streams into pages.
//!
//! The sweep does that for any backlog that it meets. One that takes much of the memory does not
//! wait for it: it would displace other values, and a snapshot would keep its resident part in
//! memory until the whole backlog is written.

use std::cell::RefCell;

use kvorum_collections::{Backlog, PAGE_BYTES, Run};
use kvorum_commands::keyspace::COLD_COLLECTION_BYTES_MAX;
use kvorum_values::{Owner, PageRecord};

use super::sweep::SLICE_BYTES;
use super::{SLICE_ITEMS, TierState, Tiering};
use crate::store::{Item, KeyHash, Store, bucket_of};

/// The size of a page with `spills_everything`.
const TEST_PAGE_BYTES: usize = 200;

/// A backlog that is in use keeps this much at each end.
const END_BYTES: u64 = 128 << 10;

/// A shorter run is not worth a page, unless nothing else can be freed.
const RUN_BYTES_MIN: usize = 4 << 10;

/// A backlog is trimmed once its resident records take this fraction of the limit.
const TRIMMED_PART: usize = 16;

/// The runs that a pass moves.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reach {
    /// The long runs between the ends.
    Middle,
    /// All but very short ones.
    Most,
    All,
}

/// The backlogs that commands have used.
#[derive(Default)]
pub(super) struct Backlogs {
    /// Those of this turn.
    used: RefCell<Vec<KeyHash>>,
    /// The one that is being trimmed, and the next rank.
    trimmed: Option<(KeyHash, usize)>,
}

impl Backlogs {
    pub fn note_use(&self, hash: KeyHash) {
        let mut used = self.used.borrow_mut();
        if used.last() != Some(&hash) {
            used.push(hash);
        }
    }

    pub fn is_trimming(&self) -> bool {
        self.trimmed.is_some()
    }
}

impl Tiering {
    /// Returns the records of a list or a stream that goes to the disk in pages, not as a whole.
    #[inline]
    pub(in crate::store) fn backlog_of<'a>(&self, item: &'a Item) -> Option<Backlog<'a>> {
        let large = item.resident_large()?;
        let whole_max =
            if self.spills_everything { TEST_PAGE_BYTES as u64 } else { COLD_COLLECTION_BYTES_MAX };
        large
            .backlog()
            .filter(|_| large.has_pages() || large.size() > whole_max && item.can_be_cold())
    }

    fn page_bytes(&self) -> usize {
        if self.spills_everything { TEST_PAGE_BYTES } else { PAGE_BYTES }
    }

    fn page_out(&self, item: &mut Item, run: Run) {
        let large = item.large_mut().expect("it is a backlog");
        large.page_out(run.ranks, |bytes, contents| {
            let owner = Owner::of_page(contents);
            PageRecord::new(self.files.append(bytes, owner), owner)
        });
    }

    /// Moves a slice of a backlog into pages, from `rank` on. Returns whether it has reached the
    /// end.
    pub(super) fn page_out_slice(&self, item: &mut Item, rank: &mut usize, reach: Reach) -> bool {
        let Some(backlog) = self.backlog_of(item) else { return true };
        let (total, paged) = (backlog.total(), backlog.paged());
        let (kept, bytes_min) = match reach {
            _ if total.len == paged.len => return true,
            Reach::Middle => (END_BYTES * total.len / total.bytes, PAGE_BYTES / 2),
            Reach::Most => (0, RUN_BYTES_MIN),
            Reach::All => (0, 1),
        };
        let kept = usize::try_from(kept).expect("a record has several bytes");
        let (end, mut work) = (backlog.records().saturating_sub(kept), 0);
        *rank = kept.max(*rank);
        while *rank < end && work < SLICE_BYTES && self.files.has_capacity() {
            let run = self.backlog_of(item).expect("it was one").run(*rank, end, self.page_bytes());
            *rank = run.ranks.end;
            work = work + SLICE_BYTES / SLICE_ITEMS + run.resident_bytes;
            if run.resident_bytes >= bytes_min {
                self.page_out(item, run);
            }
        }
        *rank >= end
    }
}

/// Moves the records after the last page into pages, for a backlog that is being loaded. A short
/// rest waits for the next piece.
pub(in crate::store) fn page_out_rest(settings: &Tiering, item: &mut Item) {
    let Some(backlog) = settings.backlog_of(item) else { return };
    let mut rank = backlog.end_of_pages();
    while let Some(backlog) = settings.backlog_of(item)
        && let run = backlog.run(rank, usize::MAX, settings.page_bytes())
        && run.resident_bytes >= settings.page_bytes() / 2
    {
        rank = run.ranks.end;
        settings.page_out(item, run);
    }
}

/// Returns the memory that a backlog's resident records could save.
pub(super) fn resident_bytes(backlog: Backlog<'_>) -> usize {
    backlog.saved_bytes(backlog.total()) - backlog.saved_bytes(backlog.paged())
}

impl TierState {
    /// Releases the pages that this turn has read, and trims a slice of a backlog.
    pub(super) fn maintain_backlogs(&mut self, store: &mut Store) {
        let limit = self.settings.resident_max;
        let has_pressure = self.view(store).is_filling();
        let TierState { settings, backlogs, totals, .. } = self;
        for hash in backlogs.used.get_mut().drain(..) {
            let Some(item) = find_backlog(store, hash) else { continue };
            item.large_mut().into_iter().for_each(|large| large.release_pages());
            let bytes = settings.backlog_of(item).map_or(0, resident_bytes);
            if has_pressure && bytes > (limit / TRIMMED_PART).max(2 * SLICE_BYTES) {
                backlogs.trimmed.get_or_insert((hash, 0));
            }
        }
        backlogs.trimmed.take_if(|(hash, rank)| {
            find_backlog(store, *hash).is_none_or(|item| {
                totals.count(settings, -1, item);
                let has_ended = settings.page_out_slice(item, rank, Reach::Middle);
                totals.count(settings, 1, item);
                has_ended
            })
        });
    }
}

fn find_backlog(store: &mut Store, hash: KeyHash) -> Option<&mut Item> {
    let hasher = store.table.hasher;
    let is_it = |item: &Item| item.resident_large().is_some() && hasher.hash_of(item) == hash;
    store.table.buckets[bucket_of(hash)].find_mut(hash, is_it)
}
