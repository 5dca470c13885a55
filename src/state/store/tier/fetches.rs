//! Loads values before a command needs them.
//!
//! A [`Waiter`] states its [`Demand`] before each attempt. While it waits, all its values are
//! *pinned*, so that the first is not spilled before the last has arrived.

use std::cell::Ref;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kvorum_collections::PAGE_BYTES;
use kvorum_protocol::limits::REPLY_BYTES_MAX;
use kvorum_values::{Extent, Location, PageRecord, ValueFiles};

use super::{STEP_BYTES, Tier};
use crate::store::{KeyHash, Store, Wanted};

/// A client does not start to fetch while others have pinned this much, unless it needs little.
const PINNED_BYTES_SOFT: usize = 2 * STEP_BYTES;
const SMALL_DEMAND_BYTES: usize = 16 << 10;

/// The most concurrent reads of one waiter, so that other waiters are not starved.
const READS_PER_WAITER: usize = 32;

/// No value is fetched ahead while this many bytes are being read. A read counts with at least a
/// page.
const AHEAD_BYTES_MAX: usize = 2 << 20;
const READ_BYTES_MIN: usize = 4 << 10;

/// The pages that are fetched beyond those that a consumer needs.
pub const PAGES_AHEAD: usize = 16;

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
    /// The search index at this position.
    Index(usize),
    /// The next documents of a dropped index.
    Deletion,
    /// The searches of a connection.
    Search(u64),
}

/// The destination of a fetched value.
enum Target {
    Item(KeyHash),
    Page(Arc<PageRecord>),
}

/// A read in progress.
#[derive(Default)]
struct Read {
    /// Its counted size.
    bytes: usize,
    waiters: Vec<Waiter>,
    /// Copies of a collection that were loaded from a snapshot have several pages for one record.
    pages: Vec<Arc<PageRecord>>,
}

/// The values of a waiter.
#[derive(Default)]
struct Pins {
    keys: Vec<KeyHash>,
    pages: Vec<Arc<PageRecord>>,
    bytes: usize,
    /// The absent values whose reads have not started, and the number of reads in progress.
    unread: Vec<(Target, Extent)>,
    reading: usize,
    unclaimed_turns: u32,
}

/// The reads in progress, and their waiters.
#[derive(Default)]
pub(super) struct Fetches {
    reads: BTreeMap<Location, Read>,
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
        assert_eq!(self.read_bytes, reads.clone().map(|read| read.bytes).sum::<usize>());
        assert_eq!(self.pinned_bytes, pins.clone().map(|pins| pins.bytes).sum::<usize>());
        assert!(pins.clone().all(|pins| pins.reading > 0 || pins.unread.is_empty()));
        let awaited: usize = pins.map(|pins| pins.reading).sum();
        assert_eq!(awaited, reads.map(|read| read.waiters.len()).sum::<usize>());
    }

    pub(super) fn pinned(&self) -> impl Iterator<Item = KeyHash> {
        self.pins.values().flat_map(|pins| pins.keys.iter().copied())
    }

    pub(super) fn pinned_pages(&self) -> BTreeSet<*const PageRecord> {
        self.pins.values().flat_map(|pins| &pins.pages).map(Arc::as_ptr).collect()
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

    pub(super) fn complete(&mut self, files: &ValueFiles, location: Location, value: Vec<u8>) {
        let Read { bytes, waiters, pages } = self.reads.remove(&location).unwrap_or_default();
        let values = std::iter::repeat_n(value, pages.len());
        pages.iter().zip(values).for_each(|(page, value)| page.install(value));
        self.read_bytes -= bytes;
        for waiter in waiters {
            let pins = self.pins.get_mut(&waiter).expect("pins outlast their reads");
            if let Some((target, extent)) = pins.unread.pop() {
                self.read(files, target, extent).push(waiter);
            } else {
                pins.reading -= 1;
                self.ready.extend((pins.reading == 0).then_some(waiter));
            }
        }
    }

    /// Starts a read unless it is in progress, and returns its waiters.
    fn read(&mut self, files: &ValueFiles, target: Target, extent: Extent) -> &mut Vec<Waiter> {
        let read = self.reads.entry(extent.location()).or_insert_with(|| {
            let bytes = extent.value_len().max(READ_BYTES_MIN);
            self.read_bytes += bytes;
            files.fetch(if let Target::Item(hash) = target { hash.0 } else { 0 }, extent);
            Read { bytes, ..Read::default() }
        });
        if let Target::Page(page) = target
            && !read.pages.iter().any(|other| Arc::ptr_eq(other, &page))
        {
            read.pages.push(page);
        }
        &mut read.waiters
    }

    /// Starts to load something that no waiter needs yet. Returns false if too many reads are in
    /// progress.
    fn read_ahead(&mut self, store: &Store, files: &ValueFiles, wanted: Wanted<'_>) -> bool {
        let (target, extent) = match wanted {
            Wanted::Value(item) => match item.absent_extent() {
                Some(extent) => (Target::Item(store.table.hash_of(item)), extent),
                None => return true,
            },
            Wanted::Page(page) if page.is_absent() => {
                (Target::Page(Arc::clone(&page)), page.extent())
            }
            Wanted::Ahead { page, backlog, rank, is_reversed } if page.starts_read_ahead() => {
                let limit = store.tier.as_ref().map_or(0, |it| it.settings.resident_max);
                let count = PAGES_AHEAD.min(limit / 16 / PAGE_BYTES);
                let mut pages = backlog.pages_beyond(rank, count, is_reversed);
                _ = pages.all(|page| self.read_ahead(store, files, Wanted::page(page)));
                return true;
            }
            Wanted::Page(_) | Wanted::Ahead { .. } => return true,
        };
        let has_capacity = self.read_bytes < AHEAD_BYTES_MAX;
        if has_capacity {
            self.read(files, target, extent);
        }
        has_capacity
    }

    fn pin(
        &mut self,
        store: &Store,
        files: &ValueFiles,
        waiter: Waiter,
        demand: Demand<'_, '_>,
    ) -> bool {
        let mut pins = Pins::default();
        demand(&mut |wanted| match wanted {
            // No reply can hold more. A script reads any further values itself.
            _ if pins.bytes > 2 * REPLY_BYTES_MAX => {}
            Wanted::Value(item) if item.spillable_len() == item.size() || item.is_cold() => {
                let hash = store.table.hash_of(item);
                pins.keys.push(hash);
                pins.bytes += item.bytes();
                pins.unread.extend(item.absent_extent().map(|it| (Target::Item(hash), it)));
            }
            Wanted::Page(page) => {
                pins.bytes += page.extent().value_len();
                let absent =
                    page.is_absent().then(|| (Target::Page(Arc::clone(&page)), page.extent()));
                pins.unread.extend(absent);
                pins.pages.push(page);
            }
            Wanted::Value(_) | Wanted::Ahead { .. } => {}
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
        for (target, extent) in pins.unread.drain(..pins.reading) {
            self.read(files, target, extent).push(waiter);
        }
        self.pinned_bytes += pins.bytes;
        self.pins.insert(waiter, pins);
        false
    }
}

/// Passes the values that are needed to its argument. It may be called twice.
pub type Demand<'a, 's> = &'a dyn Fn(&mut dyn FnMut(Wanted<'s>));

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
    let (files, mut ahead) = (&*tier.settings.files, Vec::new());
    demand(&mut |wanted| match wanted {
        Wanted::Ahead { .. } => ahead.push(wanted),
        _ => is_present &= wanted.absent_bytes() == 0,
    });
    is_present = is_present || fetches.pin(store, files, waiter, demand);
    ahead.into_iter().for_each(|wanted| _ = fetches.read_ahead(store, files, wanted));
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

    /// Loads values in parallel, and waits for them.
    pub fn load_now(self, demand: Demand<'_, '_>) {
        let (mut absent, mut bytes) = (Vec::new(), 0);
        demand(&mut |wanted| {
            // A page serves many commands, so its first one can read it.
            if let Wanted::Value(item) = wanted
                && item.is_absent()
                && bytes < 2 * STEP_BYTES
            {
                bytes += wanted.absent_bytes();
                absent.push(item);
            }
        });
        let extents = absent.iter().filter_map(|item| item.extent());
        self.files().read_in_parallel(extents, |at, value| _ = absent[at].install(value));
    }

    /// Starts to load something that will be needed soon. Returns false if too many reads are in
    /// progress.
    #[inline]
    #[must_use]
    pub fn fetch_ahead(self, wanted: Wanted<'_>) -> bool {
        !wanted.is_cold()
            || self.state.fetches.borrow_mut().read_ahead(self.store, self.files(), wanted)
    }

    /// Whether the reads in progress leave capacity for values that are not needed yet.
    #[must_use]
    pub fn can_fetch_ahead(self) -> bool {
        self.state.fetches.borrow().read_bytes < AHEAD_BYTES_MAX
    }
}
