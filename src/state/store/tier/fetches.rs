//! Loads values before a command needs them.
//!
//! A [`Waiter`] states its [`Demand`] before each attempt. While it waits, all its values are
//! *pinned*, so that the first is not spilled before the last has arrived.

use std::cell::Ref;
use std::collections::{BTreeMap, BTreeSet};

use kvorum_protocol::limits::REPLY_BYTES_MAX;
use kvorum_values::{Extent, Location, ValueFiles};

use super::{STEP_BYTES, Tier};
use crate::store::{Item, KeyHash, Store};

/// A client does not start to fetch while others have pinned this much, unless it needs little.
const PINNED_BYTES_SOFT: usize = 2 * STEP_BYTES;
const SMALL_DEMAND_BYTES: usize = 16 << 10;

/// The most concurrent reads of one waiter, so that other waiters are not starved.
const READS_PER_WAITER: usize = 32;

/// No value is fetched ahead while this many bytes are being read. A read counts with at least a
/// page.
const AHEAD_BYTES_MAX: usize = 2 << 20;
const READ_BYTES_MIN: usize = 4 << 10;

/// A waiter that has not returned within this many turns after its values is gone.
const UNCLAIMED_TURNS_MAX: u32 = 32;

/// A party that waits for values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Waiter {
    /// The next entry to apply.
    Entry,
    /// The next request of a connection.
    Connection(u64),
    /// The next piece of a slot move.
    Move,
}

/// The values of a waiter.
#[derive(Default)]
struct Pins {
    keys: Vec<KeyHash>,
    bytes: usize,
    /// The absent values whose reads have not started, and the number of reads in progress.
    unread: Vec<(KeyHash, Extent)>,
    reading: usize,
    unclaimed_turns: u32,
}

/// The reads in progress, and their waiters.
#[derive(Default)]
pub(super) struct Fetches {
    /// The counted size and the waiters of each read.
    reads: BTreeMap<Location, (usize, Vec<Waiter>)>,
    read_bytes: usize,
    pins: BTreeMap<Waiter, Pins>,
    pub(super) pinned_bytes: usize,
    /// The waiters whose values have arrived in this turn.
    ready: Vec<Waiter>,
    /// The waiters that have yet to pin their values.
    queued: BTreeSet<Waiter>,
}

impl Fetches {
    /// Checks the totals, and that a read in progress will wake each waiter that lacks values.
    pub(super) fn check_invariants(&self) {
        let (reads, pins) = (self.reads.values(), self.pins.values());
        assert_eq!(self.read_bytes, reads.clone().map(|(bytes, _)| bytes).sum::<usize>());
        assert_eq!(self.pinned_bytes, pins.clone().map(|pins| pins.bytes).sum::<usize>());
        assert!(pins.clone().all(|pins| pins.reading > 0 || pins.unread.is_empty()));
        let awaited: usize = pins.map(|pins| pins.reading).sum();
        assert_eq!(awaited, reads.map(|(_, waiters)| waiters.len()).sum::<usize>());
    }

    pub(super) fn pinned(&self) -> impl Iterator<Item = KeyHash> {
        self.pins.values().flat_map(|pins| pins.keys.iter().copied())
    }

    /// Releases the pins of the waiters that are done or gone.
    pub(super) fn begin_turn(&mut self) {
        self.ready.clear();
        self.pins.retain(|_, pins| {
            pins.unclaimed_turns += u32::from(pins.reading == 0);
            pins.unclaimed_turns <= UNCLAIMED_TURNS_MAX
        });
        self.pinned_bytes = self.pins.values().map(|pins| pins.bytes).sum();
        if self.pinned_bytes < PINNED_BYTES_SOFT {
            self.ready.extend(std::mem::take(&mut self.queued));
        }
    }

    /// Lets the waiters of a replaced store try again.
    pub(super) fn adopt_waiters(&mut self, former: &Fetches) {
        self.queued.extend(former.pins.keys().chain(&former.queued));
    }

    pub(super) fn is_reading(&self) -> bool {
        !self.reads.is_empty()
    }

    /// Whether the next turn can let a queued waiter start.
    pub(super) fn has_work(&self) -> bool {
        !self.queued.is_empty() && self.reads.is_empty()
    }

    pub(super) fn complete(&mut self, files: &ValueFiles, location: Location) {
        let (bytes, waiters) = self.reads.remove(&location).unwrap_or_default();
        self.read_bytes -= bytes;
        for waiter in waiters {
            let pins = self.pins.get_mut(&waiter).expect("pins outlast their reads");
            if let Some((hash, extent)) = pins.unread.pop() {
                self.read(files, hash, extent).push(waiter);
            } else {
                pins.reading -= 1;
                self.ready.extend((pins.reading == 0).then_some(waiter));
            }
        }
    }

    /// Starts a read unless it is in progress, and returns its waiters.
    fn read(&mut self, files: &ValueFiles, hash: KeyHash, extent: Extent) -> &mut Vec<Waiter> {
        let (_, waiters) = self.reads.entry(extent.location()).or_insert_with(|| {
            let bytes = extent.value_len().max(READ_BYTES_MIN);
            self.read_bytes += bytes;
            files.fetch(hash.0, extent);
            (bytes, Vec::new())
        });
        waiters
    }

    fn pin(
        &mut self,
        store: &Store,
        files: &ValueFiles,
        waiter: Waiter,
        demand: Demand<'_, '_>,
    ) -> bool {
        let mut pins = Pins::default();
        demand(&mut |item| {
            // No reply can hold more. A script reads any further values itself.
            if pins.bytes <= 2 * REPLY_BYTES_MAX && item.value_len() > 0 {
                let hash = store.table.hash_of(item);
                pins.keys.push(hash);
                pins.bytes += item.bytes();
                pins.unread.extend(item.absent_extent().map(|it| (hash, it.clone())));
            }
        });
        if pins.unread.is_empty() {
            return true;
        }
        let former = self.pins.remove(&waiter).inspect(|former| self.pinned_bytes -= former.bytes);
        let may_start = former.is_some_and(|it| it.unclaimed_turns < UNCLAIMED_TURNS_MAX)
            || waiter == Waiter::Entry
            || pins.bytes <= SMALL_DEMAND_BYTES
            || self.pinned_bytes < PINNED_BYTES_SOFT;
        if !may_start {
            self.queued.insert(waiter);
            return false;
        }
        pins.reading = pins.unread.len().min(READS_PER_WAITER);
        for (hash, extent) in pins.unread.drain(..pins.reading) {
            self.read(files, hash, extent).push(waiter);
        }
        self.pinned_bytes += pins.bytes;
        self.pins.insert(waiter, pins);
        false
    }
}

/// Passes the items whose values are needed to its argument. It may be called twice.
pub type Demand<'a, 's> = &'a dyn Fn(&mut dyn FnMut(&'s Item));

/// Returns whether the values are in memory. If not, fetches them, and then lists the waiter as
/// [ready](Tier::ready_waiters).
#[inline]
pub fn fetch(store: &Store, waiter: Waiter, demand: Demand<'_, '_>) -> bool {
    let Some(tier) = &store.tier else { return true };
    let (mut fetches, mut is_present) = (tier.fetches.borrow_mut(), true);
    let reading = fetches.pins.get(&waiter).map(|pins| pins.reading);
    if reading.is_some_and(|count| count > 0) {
        return false;
    }
    demand(&mut |item| is_present &= !item.is_absent());
    is_present = is_present || fetches.pin(store, &tier.settings.files, waiter, demand);
    if is_present
        && reading.is_some()
        && let Some(pins) = fetches.pins.get_mut(&waiter)
    {
        pins.unclaimed_turns = UNCLAIMED_TURNS_MAX;
    }
    is_present
}

impl<'a> Tier<'a> {
    /// Returns the waiters that can try again in this turn.
    #[must_use]
    pub fn ready_waiters(self) -> Ref<'a, [Waiter]> {
        Ref::map(self.state.fetches.borrow(), |fetches| fetches.ready.as_slice())
    }

    /// Loads values in parallel, and waits for them. For a replay of the log.
    pub fn load_now(self, demand: Demand<'_, '_>) {
        let (mut items, mut bytes) = (Vec::new(), 0);
        demand(&mut |item| {
            if item.is_absent() && bytes < 2 * STEP_BYTES {
                bytes += item.value_len();
                items.push(item);
            }
        });
        let extents = items.iter().filter_map(|item| item.extent().cloned());
        self.files().read_in_parallel(extents, |position, value| items[position].install(value));
    }

    /// Starts to load a value that will be needed soon. Returns false if too many reads are in
    /// progress.
    #[inline]
    #[must_use]
    pub fn fetch_ahead(self, item: &Item) -> bool {
        let Some(extent) = item.absent_extent() else { return true };
        let has_capacity = self.can_fetch_ahead();
        if has_capacity {
            let hash = self.store.table.hash_of(item);
            self.state.fetches.borrow_mut().read(self.files(), hash, extent.clone());
        }
        has_capacity
    }

    /// Whether the reads in progress leave capacity for values that are not needed yet.
    #[must_use]
    pub fn can_fetch_ahead(self) -> bool {
        self.state.fetches.borrow().read_bytes < AHEAD_BYTES_MAX
    }
}
