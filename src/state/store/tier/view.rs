//! The figures of a store's tier, and the decisions that follow from them.

use std::error::Error;
use std::sync::Arc;

use kvorum_values::{Damage, Statistics, ValueFiles};

use super::{OVERFLOW_BYTES, Pressure, STEP_BYTES, TierState, Tiering};
use crate::store::{KeyHash, Store, bucket_of};

/// A view of a store that has `--resident-max`.
#[derive(Clone, Copy)]
pub struct Tier<'a> {
    pub(super) store: &'a Store,
    pub(super) state: &'a TierState,
}

/// The current sizes, and the totals since the start.
#[derive(Clone, Copy, Debug)]
pub struct TierStatus {
    /// `--resident-max`, or the part of it that a machine's member has now.
    pub resident_max: usize,
    /// See [`Tier::resident_bytes`].
    pub resident_bytes: usize,
    /// See [`Tier::floor_bytes`].
    pub floor_bytes: usize,
    /// The memory that the values which are only on the disk would take.
    pub cold_bytes: usize,
    /// The uses of values that are large enough to be cold.
    pub uses: u64,
    /// The statistics of the value files.
    pub files: Statistics,
}

impl<'a> Tier<'a> {
    /// Returns a store's tier, if tiering is [enabled](super::enable).
    #[inline]
    #[must_use]
    pub fn of(store: &'a Store) -> Option<Tier<'a>> {
        Some(store.tier.as_ref()?.view(store))
    }

    /// Whether any value of a store can be cold.
    #[inline]
    #[must_use]
    pub fn is_enabled(store: &Store) -> bool {
        store.tier.is_some()
    }

    /// Returns the settings, for a store that replaces this one.
    #[must_use]
    pub fn settings(self) -> Tiering {
        self.state.settings.clone()
    }

    /// Returns the value files, whose I/O the host drives.
    #[inline]
    #[must_use]
    pub fn files(self) -> &'a Arc<ValueFiles> {
        &self.state.settings.files
    }

    /// Starts to fetch through io_uring. The host must [submit the reads](Self::submit_reads)
    /// before it sleeps.
    ///
    /// # Errors
    /// The kernel does not provide io_uring.
    pub fn open_ring(self) -> Result<(), impl Error + use<>> {
        self.files().open_ring()
    }

    /// Submits the reads that are queued for io_uring.
    #[inline]
    pub fn submit_reads(self) {
        self.files().flush();
    }

    /// Returns the first damage that a read has found.
    #[inline]
    #[must_use]
    pub fn damage(self) -> Option<&'a Damage> {
        self.files().damage()
    }

    /// Returns the pressure at the last call of [`maintain`](super::maintain).
    #[inline]
    #[must_use]
    pub fn pressure(self) -> Option<Pressure> {
        self.state.pressure
    }

    /// Returns the figures for a report.
    #[must_use]
    pub fn status(self) -> TierStatus {
        let ((saved, loaded), files) = (self.accounted(), self.files().statistics());
        TierStatus {
            resident_max: self.state.settings.resident_max,
            resident_bytes: self.resident_bytes(),
            floor_bytes: self.floor_bytes(),
            cold_bytes: usize::try_from(saved - loaded).unwrap_or(0),
            // The store counts a use only if the value has arrived before the command.
            uses: self.state.uses.get() + files.blocking_reads,
            files,
        }
    }

    /// Returns the memory that records and pages save, and that their loaded copies take.
    #[inline]
    fn accounted(self) -> (isize, isize) {
        let (saved, loaded) = self.files().accounted();
        (saved + self.state.totals.paged_bytes, loaded)
    }

    /// Returns the memory of the keys, the indexes and the values that are not absent.
    #[inline]
    #[must_use]
    pub fn resident_bytes(self) -> usize {
        let (saved, loaded) = self.accounted();
        (self.store.bytes() - self.store.stray_bytes()).saturating_add_signed(loaded - saved)
            + self.store.key_index_bytes()
            + self.state.heat.bytes()
    }

    /// Returns the part of the resident bytes that cannot be spilled.
    #[inline]
    #[must_use]
    pub fn floor_bytes(self) -> usize {
        (self.store.bytes() - self.store.stray_bytes())
            .saturating_add_signed(-self.state.totals.spillable_bytes)
            + self.state.heat.bytes()
    }

    /// Whether the data would take more than half of the memory.
    #[must_use]
    pub fn is_filling(self) -> bool {
        let settings = &self.state.settings;
        self.store.bytes() > settings.resident_max / 2 || settings.spills_everything
    }

    /// Returns the limit of the floor.
    #[inline]
    #[must_use]
    pub fn floor_limit(self) -> usize {
        self.state.floor_max.unwrap_or(self.state.settings.resident_max)
    }

    /// Prefetches into the CPU cache what a read needs besides its item.
    #[inline(never)]
    pub fn prefetch(self, hash: KeyHash) {
        kvorum_collections::prefetch(self.state.heat.of(hash).as_ptr().cast_const());
        if let Some(item) = self.store.table.buckets[bucket_of(hash)].find(hash, |_| true)
            && let Some(loaded) = item.loaded()
        {
            loaded.prefetch_bytes(item.value_len());
        }
    }

    /// Returns the resident bytes above the target. Some values may always stay, or each write
    /// would start a pass over all keys.
    #[inline]
    pub(super) fn excess(self) -> usize {
        let floor = self.floor_bytes();
        let target = self.state.settings.resident_max.max(floor + STEP_BYTES.min(floor / 4));
        self.resident_bytes()
            .saturating_sub(target.saturating_add(self.state.fetches.borrow().pinned_bytes))
    }

    /// Whether the background work lags by more than this many steps.
    #[inline]
    pub(super) fn lags(self, steps: usize) -> bool {
        self.excess() > steps * STEP_BYTES
            || self.store.stray_bytes() > (2 + steps) * STEP_BYTES
            || self.state.compaction.lags(self.files(), steps)
    }

    /// Whether the next entry must wait for the background work.
    #[inline]
    #[must_use]
    pub fn holds_entries(self) -> bool {
        self.lags(2)
    }

    /// Whether a write may still make a cold value resident while the disk is full.
    #[must_use]
    pub fn has_reserve(self) -> bool {
        self.excess() < 4 * STEP_BYTES
    }

    /// Whether the entries in the log may still grow the data while the disk is full.
    #[must_use]
    pub fn can_overflow(self) -> bool {
        self.excess() < OVERFLOW_BYTES
    }

    /// Returns counters of the completed reads and writes, each only while more are pending. A
    /// counter that keeps its value shows a stalled disk.
    #[must_use]
    pub fn pending_progress(self) -> [Option<u64>; 2] {
        let (files, is_reading) = (self.files(), self.state.fetches.borrow().is_reading());
        let [reads, writes] = files.progress();
        [is_reading.then_some(reads), files.is_writing().then_some(writes)]
    }

    /// Whether [`maintain`](super::maintain) has work that waits for no job.
    #[must_use]
    pub fn has_work(self) -> bool {
        self.can_shrink()
            || self.state.compaction.can_continue(self.files())
            || self.state.fetches.borrow().has_work()
            || self.state.backlogs.is_trimming() && self.files().has_capacity()
            || self.state.evacuation.is_running()
    }

    /// Whether a sweep is needed, and would free memory. The node does not sleep while this holds,
    /// so it must be false if only the disk can help.
    pub(super) fn can_shrink(self) -> bool {
        let (files, excess) = (self.files(), self.excess());
        if files.has_capacity() {
            return excess > 0;
        }
        // Without a write, a sweep can only unload values that the files already have. Those were
        // fetched for clients, so they stay while a busy disk is likely to catch up.
        let tolerated_bytes = if files.has_failed() { 0 } else { 3 * STEP_BYTES };
        let (_, loaded_bytes) = files.accounted();
        let pinned_bytes = self.state.fetches.borrow().pinned_bytes;
        let unloadable_bytes = loaded_bytes.unsigned_abs().saturating_sub(pinned_bytes);
        // A few values are not worth a pass over all keys.
        excess > tolerated_bytes && unloadable_bytes > STEP_BYTES / 2
    }
}
