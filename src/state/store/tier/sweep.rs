//! Chooses the values to spill, with a variant of the CLOCK algorithm.
//!
//! A hand moves through the table, and spills each value that was read less than twice since it
//! came into memory. The other values are *hot*. They cool down slowly unless they take most of the
//! memory, so a scan or an import displaces none that is still in use. After the table, the hand
//! visits the loaded pages.

use std::cell::Cell;
use std::sync::Arc;

use kvorum_values::LoadedPage;

use super::backlogs::{self, Reach};
use super::{SLICE_ITEMS, STEP_BYTES, TierState};
use crate::store::{BUCKETS, Item, KeyHash, Store};

/// The counts of reads from which a value is hot, and at which counting stops.
const HOT: u8 = 2;
const HEAT_MAX: u8 = 8;

/// There is one counter for this much memory.
const BYTES_PER_COUNTER: usize = 256;

/// Hot values cool down while they exceed this multiple of the bytes that a sweep frees.
const HOT_FACTOR_MAX: usize = 3;

/// Beyond this multiple, cooling is too slow, and the next pass also spills some hot values.
const HOT_FACTOR_FORCED: usize = 16;

/// One in this many passes always cools, or values that are no longer read could stay forever.
const COOLING_INTERVAL: u64 = 8;

/// A slice ends once it has freed this much.
pub(super) const SLICE_BYTES: usize = 512 << 10;

/// A page stays until this much has been loaded after it, because it may be read ahead. The target
/// always leaves that much above the floor.
const NEW_PAGE_BYTES: usize = STEP_BYTES / 2;

/// Counts the reads of resident values. Keys share counters, so a value may look hotter than it is.
pub(super) struct Heat {
    /// The length is a power of two.
    counters: Box<[Cell<u8>]>,
    /// A command may look up its key several times.
    last: Cell<Option<KeyHash>>,
}

impl Heat {
    pub fn new(resident_max: usize) -> Heat {
        let len = (resident_max / BYTES_PER_COUNTER).clamp(1 << 10, 1 << 27).next_power_of_two();
        Heat { counters: vec![Cell::new(0); len].into(), last: Cell::new(None) }
    }

    pub fn bytes(&self) -> usize {
        self.counters.len()
    }

    pub fn begin_turn(&self) {
        self.last.set(None);
    }

    #[inline]
    pub fn raise(&self, hash: KeyHash) {
        if self.last.replace(Some(hash)) != Some(hash) {
            self.of(hash).update(|count| HEAT_MAX.min(count + 1));
        }
    }

    #[inline]
    #[expect(clippy::cast_possible_truncation, reason = "only the low bits are used")]
    pub fn of(&self, hash: KeyHash) -> &Cell<u8> {
        &self.counters[hash.0 as usize & (self.counters.len() - 1)]
    }
}

/// The hand, and the totals of its current pass.
#[derive(Default)]
pub(super) struct Sweep {
    bucket: usize,
    /// The number of the bucket's items that it has passed.
    passed: usize,
    /// The next rank, if the next item is a backlog.
    rank: usize,
    /// The number of pages to visit, after the table.
    pages_left: Option<usize>,
    completed_passes: u64,
    is_cooling: bool,
    /// This much is freed regardless of heat.
    forced_bytes: usize,
    freed_bytes: usize,
    hot_bytes: usize,
}

impl Sweep {
    fn is_forced(&self) -> bool {
        self.freed_bytes < self.forced_bytes
    }
}

impl TierState {
    /// Moves the hand through the loaded pages, until the pass has freed `freed_end` bytes. Returns
    /// whether it has visited all.
    fn unload_pages(&mut self, freed_end: usize) -> bool {
        let TierState { settings, sweep, fetches, .. } = self;
        let (mut pages, pinned) = (settings.files.loaded_pages(), fetches.get_mut().pinned_pages());
        let new_bytes = NEW_PAGE_BYTES.min(settings.resident_max / 8) as u64;
        for _ in 0..SLICE_ITEMS.min(*sweep.pages_left.get_or_insert(pages.steps())) {
            if sweep.freed_bytes >= freed_end {
                break;
            }
            sweep.pages_left = sweep.pages_left.map(|left| left - 1);
            pages.step(|LoadedPage { page, bytes, age_bytes, is_used }| {
                // The newest page never ages, so a huge one would keep the memory above its limit.
                let is_new = *age_bytes < new_bytes && *bytes <= NEW_PAGE_BYTES;
                let is_hot =
                    (*is_used && !sweep.is_forced() || is_new) && !settings.spills_everything;
                let is_pinned = pinned.contains(&Arc::as_ptr(page));
                sweep.hot_bytes += if is_hot { *bytes } else { 0 };
                sweep.freed_bytes += if is_hot || is_pinned { 0 } else { *bytes };
                is_hot || is_pinned
            });
        }
        sweep.pages_left == Some(0)
    }

    /// Moves the hand by one slice. It spares the keys `in_use`.
    pub(super) fn spill(&mut self, store: &mut Store, mut in_use: Vec<KeyHash>) {
        if !store.table.is_settled() {
            return;
        }
        let TierState { settings, heat, sweep, totals, .. } = self;
        let has_capacity = settings.files.has_capacity();
        in_use.sort_unstable();
        let (mut visited, freed_end) = (0, sweep.freed_bytes + SLICE_BYTES);
        while visited < SLICE_ITEMS && sweep.bucket < BUCKETS {
            let bucket = &mut store.table.buckets[sweep.bucket];
            if !bucket.is_empty() {
                bucket.iter().skip(sweep.passed).take(SLICE_ITEMS).for_each(Item::prefetch_key);
            }
            for item in bucket.iter_mut().skip(sweep.passed) {
                if sweep.freed_bytes >= freed_end || visited >= 2 * SLICE_ITEMS {
                    return;
                }
                if let Some(before) = settings.backlog_of(item).map(backlogs::resident_bytes) {
                    let count = heat.of(store.table.hasher.hash_of(item));
                    let reach = match count.get() {
                        _ if sweep.is_forced() || settings.spills_everything => Reach::All,
                        HOT.. => Reach::Middle,
                        _ => Reach::Most,
                    };
                    totals.count(settings, -1, item);
                    item.large_mut().into_iter().for_each(|large| large.release_pages());
                    let has_ended = settings.page_out_slice(item, &mut sweep.rank, reach);
                    totals.count(settings, 1, item);
                    let after = settings.backlog_of(item).map_or(0, backlogs::resident_bytes);
                    sweep.freed_bytes += before - after;
                    if !has_ended && has_capacity {
                        return;
                    }
                    count.update(|count| count.saturating_sub(sweep.is_cooling.into()));
                    sweep.hot_bytes += after;
                }
                sweep.passed += 1;
                sweep.rank = 0;
                visited += 1;
                if item.is_absent() || !settings.may_spill(item) {
                    continue;
                }
                let (hash, bytes) = (store.table.hasher.hash_of(item), item.bytes());
                let count = heat.of(hash);
                if count.get() >= HOT && !sweep.is_forced() && !settings.spills_everything {
                    count.update(|count| count - u8::from(sweep.is_cooling));
                    sweep.hot_bytes += bytes;
                } else if (item.is_cold() || has_capacity) && in_use.binary_search(&hash).is_err() {
                    count.set(0);
                    item.spill(&settings.files);
                    // A long value loses its spare capacity.
                    store.item_bytes = store.item_bytes + item.bytes() - bytes;
                    sweep.freed_bytes += bytes;
                }
            }
            sweep.bucket += 1;
            sweep.passed = 0;
        }
        if sweep.bucket == BUCKETS && self.unload_pages(freed_end) {
            let sweep = &mut self.sweep;
            let is_too_hot = sweep.hot_bytes > HOT_FACTOR_FORCED * sweep.freed_bytes;
            *sweep = Sweep {
                forced_bytes: if is_too_hot { sweep.hot_bytes / (HOT_FACTOR_MAX + 1) } else { 0 },

                completed_passes: sweep.completed_passes + 1,
                is_cooling: sweep.hot_bytes > HOT_FACTOR_MAX * sweep.freed_bytes
                    || sweep.completed_passes.is_multiple_of(COOLING_INTERVAL),

                ..Sweep::default()
            };
        }
    }
}
