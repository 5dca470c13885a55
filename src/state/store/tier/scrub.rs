//! Reads all cold values slowly, in order to find damage while the other members can repair it.
//!
//! A full snapshot checks every value. With incremental ones, a value that no client reads would
//! next be checked when another member needs it.

use kvorum_values::{Extent, ValueFiles};

use crate::store::{BUCKETS, Item, Table};

/// A step reads about this much. A value counts with at least a block.
const STEP_BYTES: usize = 4 << 20;
const READ_BYTES_MIN: usize = 4 << 10;

/// A step visits at most this many items.
const STEP_ITEMS: usize = 16 << 10;

/// The position of a pass: first in the table, and then among the pages.
#[derive(Debug, Default)]
pub struct Scrub {
    bucket: usize,
    passed: usize,
    page: (u32, usize),
}

impl Scrub {
    /// Starts to read the next values. Returns false at the end of the pass.
    pub(super) fn step(&mut self, table: &Table, files: &ValueFiles) -> bool {
        let (mut extents, mut bytes, mut visited) = (Vec::<Extent>::new(), 0, 0);
        while self.bucket < BUCKETS && bytes < STEP_BYTES && visited < STEP_ITEMS {
            let mut items = table.buckets[self.bucket].iter().skip(self.passed);
            while bytes < STEP_BYTES && visited < STEP_ITEMS {
                let Some(extent) = items.next().map(Item::extent) else {
                    self.bucket += 1;
                    self.passed = 0;
                    break;
                };
                self.passed += 1;
                visited += 1;
                bytes += extent.as_ref().map_or(0, |it| it.value_len().max(READ_BYTES_MIN));
                extents.extend(extent);
            }
        }
        if self.bucket == BUCKETS && extents.is_empty() {
            extents = files.next_pages(&mut self.page, STEP_BYTES);
        }
        let continues = self.bucket < BUCKETS || !extents.is_empty();
        if !extents.is_empty() {
            files.verify(extents);
        }
        continues
    }
}
