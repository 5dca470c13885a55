//! Keeps the store within `--resident-max` by moving values to the [value files](kvorum_values).
//!
//! Residency is local to a node, and no command can observe it: [`Item::value`] reads an absent
//! value itself. All the rest only saves memory or time. `sweep` spills values, `fetches` loads
//! them before a command needs them, `compaction` empties sparse segments, and `evacuation`
//! defragments the heap.
//!
//! The store tries to stay below its *target*. If writes outrun the disk, the excess grows, and
//! these measures apply in turn:
//!
//! | excess | measure |
//! |---|---|
//! | [`STEP_BYTES`] | the leader holds back new writes |
//! | twice that | the node stops applying entries |
//! | three times | the node unloads unchanged values, which needs no write |
//! | four times | an entry that is being applied waits for the disk |

mod compaction;
mod evacuation;
mod fetches;
mod sweep;

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use kvorum_commands::keyspace::COLD_VALUE_BYTES_MIN;
use kvorum_values::{Completed, Location, ValueFiles};

use super::{Item, KeyHash, Store, Table, bucket_of};
use compaction::Compaction;
use evacuation::Evacuation;
pub use fetches::{Demand, Fetches, Waiter, fetch};
use sweep::{Heat, Sweep};

/// The unit in which the resident memory may exceed its target.
pub const STEP_BYTES: usize = 8 << 20;

/// The excess that a node accepts while its disk is full, in order to reach a deletion in its log.
/// It covers the entries that can be in flight when the disk fills up.
const OVERFLOW_BYTES: usize = 12 * STEP_BYTES;

/// The number of items that a pass over the table visits at a time.
const SLICE_ITEMS: usize = 4096;

/// The settings of tiering, which outlast a store.
#[derive(Clone)]
pub struct Tiering {
    /// The value files.
    pub files: Arc<ValueFiles>,
    /// The memory for keys and values.
    pub resident_max: usize,
    /// For tests: values of any size are spilled in every turn, however hot they are.
    pub spills_everything: bool,
}

impl Tiering {
    /// Whether an item can be cold.
    #[inline]
    pub(super) fn may_spill(&self, item: &Item) -> bool {
        item.value_len() >= if self.spills_everything { 1 } else { COLD_VALUE_BYTES_MIN }
            && item.can_be_cold()
    }

    /// Returns the memory that an item saves while it is absent, or 0 if it cannot be cold.
    #[inline]
    pub(super) fn spillable_bytes(&self, item: &Item) -> isize {
        if self.may_spill(item) { item.saved_bytes() } else { 0 }
    }

    /// Whether a snapshot's loader must spill more of its items, even if the disk is full.
    pub(super) fn must_spill(&self, item_bytes: usize) -> bool {
        let resident_bytes = item_bytes.saturating_add_signed(-self.files.accounted().0);
        resident_bytes.saturating_sub(self.resident_max) > OVERFLOW_BYTES
            && resident_bytes > self.files.host().emergency_bytes()
    }
}

/// The reason why the store should not grow now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pressure {
    /// Spilling, compaction or a snapshot lags behind the writes.
    Lag,
    /// The value files cannot be written.
    DiskFull,
}

/// The state of tiering for one store.
pub struct Tier {
    /// The settings. The limit may change at any time.
    pub settings: Tiering,
    /// Replaces `resident_max` as the limit of the [floor](Self::floor_bytes), for a member that
    /// can get more memory from its machine.
    pub floor_max: Option<usize>,
    /// The reads in progress.
    pub fetches: RefCell<Fetches>,
    /// The pressure at the last call of [`maintain`].
    pub pressure: Option<Pressure>,
    /// The number of times that commands have used a value that can be cold.
    pub uses: Cell<u64>,
    /// The sum of `Tiering::spillable_bytes` of all items.
    pub(super) spillable_bytes: isize,
    heat: Heat,
    sweep: Sweep,
    compaction: Compaction,
    evacuation: Evacuation,
    /// The resident bytes after the last call of [`maintain`].
    former_bytes: usize,
}

impl Tier {
    /// Creates the state for an empty store.
    #[must_use]
    pub fn new(settings: Tiering) -> Box<Tier> {
        let (fetches, uses, sweep, compaction) = Default::default();
        Box::new(Tier {
            heat: Heat::new(settings.resident_max),
            settings,
            fetches,
            floor_max: None,
            pressure: None,
            evacuation: Evacuation::default(),
            former_bytes: 0,
            spillable_bytes: 0,
            uses,
            sweep,
            compaction,
        })
    }

    /// Returns the memory of the keys, the indexes and the values that are not absent.
    #[inline]
    #[must_use]
    pub fn resident_bytes(&self, store: &Store) -> usize {
        let (saved, loaded) = self.settings.files.accounted();
        (store.bytes() - store.stray_bytes()).saturating_add_signed(loaded - saved)
            + self.heat.bytes()
    }

    /// Returns the part of the resident bytes that cannot be spilled.
    #[inline]
    #[must_use]
    pub fn floor_bytes(&self, store: &Store) -> usize {
        (store.bytes() - store.stray_bytes()).saturating_add_signed(-self.spillable_bytes)
            + self.heat.bytes()
    }

    /// Returns the limit of the floor.
    #[inline]
    #[must_use]
    pub fn floor_limit(&self) -> usize {
        self.floor_max.unwrap_or(self.settings.resident_max)
    }

    /// Counts an item that enters the store (`sign` 1), or leaves it (-1).
    #[inline(never)]
    pub(super) fn count(&mut self, sign: isize, item: &Item) {
        self.spillable_bytes += sign * self.settings.spillable_bytes(item);
    }

    /// Prefetches into the CPU cache what a read needs besides its item.
    #[inline(never)]
    pub fn prefetch(&self, table: &Table, hash: KeyHash) {
        kvorum_collections::prefetch(self.heat.of(hash).as_ptr().cast_const());
        if let Some(item) = table.buckets[bucket_of(hash)].find(hash, |_| true)
            && let Some(loaded) = item.loaded()
        {
            loaded.prefetch_bytes(item.value_len());
        }
    }

    /// Returns the resident bytes above the target. Some values may always stay, or each write
    /// would start a pass over all keys.
    #[inline]
    fn excess(&self, store: &Store) -> usize {
        let floor = self.floor_bytes(store);
        let target = self.settings.resident_max.max(floor + STEP_BYTES.min(floor / 4));
        self.resident_bytes(store)
            .saturating_sub(target.saturating_add(self.fetches.borrow().pinned_bytes))
    }

    /// Whether the background work lags by more than this many steps.
    #[inline]
    fn lags(&self, store: &Store, steps: usize) -> bool {
        self.excess(store) > steps * STEP_BYTES
            || store.stray_bytes() > (2 + steps) * STEP_BYTES
            || self.compaction.lags(&self.settings.files, steps)
    }

    /// Whether the next entry must wait for the background work.
    #[inline]
    #[must_use]
    pub fn holds_entries(&self, store: &Store) -> bool {
        self.lags(store, 2)
    }

    /// Whether a write may still make a cold value resident while the disk is full.
    #[must_use]
    pub fn has_reserve(&self, store: &Store) -> bool {
        self.excess(store) < 4 * STEP_BYTES
    }

    /// Whether the entries in the log may still grow the data while the disk is full.
    #[must_use]
    pub fn can_overflow(&self, store: &Store) -> bool {
        self.excess(store) < OVERFLOW_BYTES
    }

    /// Returns counters of the completed reads and writes, each only while more are pending. A
    /// counter that keeps its value shows a stalled disk.
    #[must_use]
    pub fn pending_progress(&self) -> [Option<u64>; 2] {
        let (files, is_reading) = (&self.settings.files, self.fetches.borrow().is_reading());
        let totals = files.statistics();
        [is_reading.then_some(totals.reads), files.is_writing().then_some(totals.written_bytes)]
    }

    /// Whether [`maintain`] has work that waits for no job.
    #[must_use]
    pub fn has_work(&self, store: &Store) -> bool {
        self.can_shrink(store)
            || self.compaction.can_continue(&self.settings.files)
            || self.fetches.borrow().has_work()
            || self.evacuation.is_running()
    }

    fn can_shrink(&self, store: &Store) -> bool {
        let (files, excess) = (&self.settings.files, self.excess(store));
        let unpinned = || {
            files.accounted().1.unsigned_abs().saturating_sub(self.fetches.borrow().pinned_bytes)
        };
        match files.has_capacity() {
            true => excess > 0,
            false => {
                excess > if files.has_failed() { 0 } else { 3 * STEP_BYTES }
                    && unpinned() > STEP_BYTES / 2
            }
        }
    }

    /// Takes over the statistics and the waiters from the tier of a replaced store.
    pub fn inherit(&self, former: &Store) {
        let Some(former) = &former.tier else { return };
        self.uses.set(former.uses.get());
        self.fetches.borrow_mut().adopt_waiters(&former.fetches.borrow());
    }

    #[inline(never)]
    pub(crate) fn note_read(&self, hash: KeyHash, item: &Item) {
        if !item.is_absent() && item.value_len() >= COLD_VALUE_BYTES_MIN {
            self.uses.update(|uses| uses + 1);
            self.heat.raise(hash);
        }
    }
}

/// Does one turn's work: loads the fetched values, spills others, and compacts the files. `in_use`
/// returns the keys that pending reads will need.
pub fn maintain(store: &mut Store, in_use: impl FnOnce(&Store) -> Vec<KeyHash>) {
    let Some(mut tier) = store.tier.take() else { return };
    tier.fetches.get_mut().begin_turn();
    for completed in tier.settings.files.begin_turn() {
        match completed {
            Completed::Fetched(hash, location, value) => {
                find(&mut store.table, hash, location).inspect(|item| item.install(&value));
                tier.fetches.get_mut().complete(&tier.settings.files, location);
            }
            Completed::Moved(records) => tier.compaction.complete(&mut store.table, records),
        }
    }
    tier.compaction.advance(&store.table, &tier.settings);
    let allocated = tier.resident_bytes(store).saturating_sub(tier.former_bytes);
    let target = tier.settings.resident_max.max(tier.former_bytes);
    tier.evacuation.advance(&mut store.table, tier.settings.files.host(), allocated, target);
    if tier.can_shrink(store) || tier.settings.spills_everything {
        // Those reads may wait for entries, which wait for memory.
        let mut in_use = if tier.excess(store) > STEP_BYTES { Vec::new() } else { in_use(store) };
        in_use.extend(tier.fetches.get_mut().pinned());
        tier.spill(store, in_use);
    }
    tier.former_bytes = tier.resident_bytes(store);

    tier.pressure = match tier.lags(store, 1) {
        true if tier.settings.files.has_failed() => Some(Pressure::DiskFull),
        true => Some(Pressure::Lag),
        false => None,
    };
    store.tier = Some(tier);
}

/// Does all pending work, and waits for the disk. For a replay of the log, which has no turns.
pub fn catch_up(store: &mut Store) {
    while let Some(tier) = &store.tier {
        let has_capacity = tier.settings.files.await_capacity(false);
        store.do_maintenance();
        maintain(store, |_| Vec::new());
        let tier = store.tier.as_ref().expect("maintenance keeps it");
        let (files, compaction) = (&tier.settings.files, &tier.compaction);
        // A node that has filled its disk must start again, so that keys can be deleted.
        let must_wait = match has_capacity {
            true => compaction.lags(files, 1),
            false if compaction.is_running() => true,
            false => {
                !tier.can_overflow(store)
                    && tier.resident_bytes(store) > files.host().emergency_bytes()
            }
        };
        if !must_wait && (!has_capacity || tier.excess(store) == 0) {
            break;
        }
        if must_wait && !tier.has_work(store) && !store.needs_maintenance() {
            files.help();
        }
    }
}

/// Loads values in parallel, and waits for them. For a replay of the log.
pub fn load_now(tier: &Tier, demand: Demand<'_, '_>) {
    let (mut items, mut bytes) = (Vec::new(), 0);
    demand(&mut |item| {
        if item.is_absent() && bytes < 2 * STEP_BYTES {
            bytes += item.value_len();
            items.push(item);
        }
    });
    let extents = items.iter().filter_map(|item| item.extent().cloned());
    tier.settings.files.read_in_parallel(extents, |position, value| items[position].install(value));
}

/// Spills values in the middle of an entry that stores very much. It ignores the pins, because a
/// pinned value may be the one that has grown.
#[inline]
pub(super) fn prevent_overflow(store: &mut Store) {
    if store.tier.as_ref().is_some_and(|tier| tier.excess(store) > 4 * STEP_BYTES)
        && let Some(mut tier) = store.tier.take()
    {
        store.settle();
        while tier.excess(store) > 3 * STEP_BYTES && !tier.settings.files.has_failed() {
            match tier.settings.files.has_capacity() {
                true => tier.spill(store, Vec::new()),
                false => _ = tier.settings.files.write_block(),
            }
        }
        store.tier = Some(tier);
    }
}

/// Returns the item that refers to a location, unless it has changed since a job began.
fn find(table: &mut Table, hash: u64, location: Location) -> Option<&mut Item> {
    let hash = KeyHash(hash);
    table.buckets[bucket_of(hash)]
        .find_mut(hash, |item| item.extent().is_some_and(|it| it.location() == location))
}
