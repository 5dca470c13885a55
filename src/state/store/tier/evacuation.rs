//! Defragments the heap under load, so that the process stays near the limit.
//!
//! Spilled values leave holes in all pages of their size class, which keys and values of other
//! sizes cannot use. A pass moves all items out of one in [`PARTS`] regions of the address space,
//! into the holes of the others. The pages of those regions are then free.

use kvorum_values::Host;

use super::{SLICE_ITEMS, STEP_BYTES};
use crate::store::item::Vacated;
use crate::store::{BUCKETS, Item, Table};

const PARTS: usize = 16;
const REGION_BYTES: usize = 2 << 20;

/// The memory that a busy process needs besides the store.
const BASE_BYTES: usize = 8 * STEP_BYTES;

/// The process is measured whenever this much has been allocated. Each turn counts as a little.
const CHECK_BYTES: usize = 2 << 20;
const TURN_BYTES: usize = 1 << 10;

/// The items that a turn visits while the pass lags, which takes a few milliseconds.
const URGENT_ITEMS: usize = 64 * SLICE_ITEMS;

/// Copying this much takes as long as visiting an item.
const VISIT_BYTES: usize = 128;

#[derive(Default)]
pub(super) struct Evacuation {
    /// The next bucket, during a pass.
    bucket: Option<usize>,
    /// The bucket that the pass should have reached.
    due: usize,
    part: usize,
    vacated: Vacated,
    unchecked_bytes: usize,
    /// The size of the process before the last pass.
    bytes_before: usize,
    /// A size that a pass has not reduced, because the store is not its cause.
    futile_bytes: usize,
}

impl Evacuation {
    pub fn is_running(&self) -> bool {
        self.bucket.is_some()
    }

    /// Does one turn's work. The store has grown by `allocated` bytes, and should have `target`.
    pub fn advance(&mut self, table: &mut Table, host: &dyn Host, allocated: usize, target: usize) {
        // A pass ends before the store has allocated half of what it frees.
        let margin = (target / PARTS / 2).max(CHECK_BYTES);
        match self.bucket {
            None => {
                self.unchecked_bytes += allocated + TURN_BYTES;
                if self.unchecked_bytes >= CHECK_BYTES {
                    self.unchecked_bytes = 0;
                    self.bytes_before = host.process_bytes(false);
                    self.futile_bytes = self.futile_bytes.min(self.bytes_before);
                    let allowed = self.futile_bytes.max(target.saturating_add(BASE_BYTES));
                    self.bucket = (self.bytes_before > allowed.saturating_add(margin)).then_some(0);
                }
            }
            Some(BUCKETS) if self.vacated.free(4 * SLICE_ITEMS) => {
                self.vacated = Vacated::default();
                let bytes = host.process_bytes(true);
                self.futile_bytes = if bytes + margin / 4 > self.bytes_before { bytes } else { 0 };
                self.bucket = None;
                self.due = 0;
                self.part = (self.part + 1) % PARTS;
            }
            Some(mut number) => {
                self.due = self.due.max(number) + allocated * BUCKETS / margin;
                let (part, mut work) = (self.part, 0);
                while number < BUCKETS
                    && work < if number < self.due { URGENT_ITEMS } else { SLICE_ITEMS }
                {
                    table.buckets[number].iter().for_each(Item::prefetch_key);
                    for item in table.buckets[number].iter_mut() {
                        work += 1 + self.vacated.add(item, |at| at / REGION_BYTES % PARTS == part)
                            / VISIT_BYTES;
                    }
                    number += 1;
                }
                self.bucket = Some(number);
            }
        }
    }
}
