//! Keeps the store within `--resident-max` by moving values to the [value files](kvorum_values).
//!
//! Residency is local to a node, and no command can observe it: [`Item::value`] reads an absent
//! value itself. All the rest only saves memory or time. `sweep` spills values, and `backlogs`
//! parts of them. `fetches` loads them before a command needs them. `compaction` empties sparse
//! segments, `scrub` looks for damage, and `evacuation` defragments the heap. Other crates use the
//! functions of this module, and the view [`Tier`].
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

mod backlogs;
mod compaction;
mod evacuation;
mod fetches;
mod scrub;
mod sweep;
mod view;

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use kvorum_commands::keyspace::{COLD_COLLECTION_BYTES_MAX, COLD_VALUE_BYTES_MIN};
use kvorum_protocol::LogTimeMs;
use kvorum_protocol::cluster_version::Rules;
use kvorum_values::{Completed, Location, ValueFiles};

use super::{Item, KeyHash, Store, Table, Wanted, bucket_of};
use backlogs::Backlogs;
pub(super) use backlogs::page_out_rest;
use compaction::Compaction;
use evacuation::Evacuation;
use fetches::Fetches;
pub use fetches::{Demand, PAGES_AHEAD, Waiter, fetch};
pub use scrub::Scrub;
use sweep::{Heat, Sweep};
pub use view::{Tier, TierStatus};

/// The unit in which the resident memory may exceed its target.
pub const STEP_BYTES: usize = 8 << 20;

/// The excess that a node accepts while its disk is full, in order to reach a deletion in its log.
/// It covers the entries that can be in flight when the disk fills up.
const OVERFLOW_BYTES: usize = 12 * STEP_BYTES;

/// The number of items that a pass over the table visits at a time.
const SLICE_ITEMS: usize = 4096;

/// The number of hashes with expired fields that are fetched together.
const EXPIRED_HASHES_AT_ONCE: usize = 128;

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
    /// Whether an item can be cold as a whole.
    #[inline]
    pub(super) fn may_spill(&self, item: &Item) -> bool {
        let size = item.size();
        size >= if self.spills_everything { 1 } else { COLD_VALUE_BYTES_MIN as u64 }
            && item.can_be_cold()
            && (item.resident_large().is_none()
                || size <= COLD_COLLECTION_BYTES_MAX && self.backlog_of(item).is_none())
    }

    /// Whether a snapshot's loader must spill more of its items, even if the disk is full.
    pub(super) fn must_spill(&self, item_bytes: usize) -> bool {
        let resident_bytes = item_bytes.saturating_add_signed(-self.files.accounted().0);
        resident_bytes.saturating_sub(self.resident_max) > OVERFLOW_BYTES
            && resident_bytes > self.files.host().emergency_bytes()
    }
}

/// Sums over all items.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    /// The memory that they would save if all that can be absent were.
    spillable_bytes: isize,
    /// The memory that their pages save. A page counts for each item that shares it, as it does in
    /// [`Item::bytes`].
    paged_bytes: isize,
}

impl Totals {
    /// Counts an item that enters the store (`sign` 1), or leaves it (-1).
    #[inline]
    pub(super) fn count(&mut self, settings: &Tiering, sign: isize, item: &Item) {
        if let Some(backlog) = settings.backlog_of(item) {
            self.spillable_bytes += sign * backlog.saved_bytes(backlog.total()).cast_signed();
            self.paged_bytes += sign * backlog.saved_bytes(backlog.paged()).cast_signed();
        } else if settings.may_spill(item) {
            self.spillable_bytes += sign * item.saved_bytes();
        }
    }

    pub(super) fn take_in(&mut self, other: Totals) {
        self.spillable_bytes += other.spillable_bytes;
        self.paged_bytes += other.paged_bytes;
    }

    pub(super) fn paged_bytes(&self) -> usize {
        self.paged_bytes.unsigned_abs()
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
pub(crate) struct TierState {
    /// The settings. The limit may change at any time.
    pub(super) settings: Tiering,
    /// Replaces `resident_max` as the limit of the [floor](Tier::floor_bytes), for a member that
    /// can get more memory from its machine.
    floor_max: Option<usize>,
    /// The reads in progress.
    fetches: RefCell<Fetches>,
    /// The pressure at the last call of [`maintain`].
    pressure: Option<Pressure>,
    /// The number of times that commands have used a value that can be cold.
    uses: Cell<u64>,
    pub(super) totals: Totals,
    backlogs: Backlogs,
    heat: Heat,
    sweep: Sweep,
    compaction: Compaction,
    evacuation: Evacuation,
    /// The resident bytes after the last call of [`maintain`].
    former_bytes: usize,
}

impl TierState {
    fn new(settings: Tiering) -> Box<TierState> {
        let (fetches, uses, sweep, compaction) = Default::default();
        Box::new(TierState {
            heat: Heat::new(settings.resident_max),
            settings,
            fetches,
            floor_max: None,
            pressure: None,
            evacuation: Evacuation::default(),
            former_bytes: 0,
            totals: Totals::default(),
            backlogs: Backlogs::default(),
            uses,
            sweep,
            compaction,
        })
    }

    #[inline]
    fn view<'a>(&'a self, store: &'a Store) -> Tier<'a> {
        Tier { store, state: self }
    }

    /// See [`Totals::count`].
    #[inline(never)]
    pub(super) fn count(&mut self, sign: isize, item: &Item) {
        self.totals.count(&self.settings, sign, item);
    }

    #[inline(never)]
    pub(crate) fn note_read(&self, hash: KeyHash, item: &Item) {
        if self.settings.backlog_of(item).is_some() {
            self.backlogs.note_use(hash);
        }
        if !item.is_absent() && item.size() >= COLD_VALUE_BYTES_MIN as u64 {
            self.uses.update(|uses| uses + 1);
            self.heat.raise(hash);
        }
    }
}

/// Lets an empty store have cold values, if there are settings for that.
pub fn enable(store: &mut Store, settings: Option<Tiering>) {
    store.tier = settings.map(TierState::new);
}

/// Lets the value files use the format of a cluster version.
pub fn set_format(store: &Store, rules: Rules) {
    if let Some(tier) = Tier::of(store).filter(|_| rules.binds_cold_records) {
        tier.files().bind_records();
    }
}

/// Takes over the statistics and the waiters of a replaced store.
pub fn inherit(store: &mut Store, former: &Store) {
    let (Some(tier), Some(former)) = (&mut store.tier, &former.tier) else { return };
    tier.uses.set(former.uses.get());
    tier.fetches.get_mut().adopt_waiters(&former.fetches.borrow());
}

/// Sets the limits of a member that shares the memory of its machine.
pub fn set_limits(store: &mut Store, resident_max: usize, floor_max: usize) {
    if let Some(tier) = &mut store.tier {
        tier.settings.resident_max = resident_max;
        tier.floor_max = Some(floor_max);
    }
}

/// Does one turn's work: loads the fetched values, spills others, and compacts the files. `in_use`
/// returns the keys that pending reads will need.
pub fn maintain(store: &mut Store, in_use: impl FnOnce(&Store) -> Vec<KeyHash>) {
    let Some(mut tier) = store.tier.take() else { return };
    tier.fetches.get_mut().begin_turn();
    tier.heat.begin_turn();
    for completed in tier.settings.files.begin_turn() {
        match completed {
            Completed::Fetched(hash, location, value) => {
                find(&mut store.table, hash, location).inspect(|item| _ = item.install(&value));
                tier.fetches.get_mut().complete(&tier.settings.files, location, value);
            }
            Completed::Moved(records) => tier.compaction.complete(&mut store.table, records),
        }
    }
    tier.fetches.get_mut().check_invariants();
    tier.maintain_backlogs(store);
    tier.compaction.advance(&store.table, &tier.settings);
    let allocated = tier.view(store).resident_bytes().saturating_sub(tier.former_bytes);
    let target = tier.settings.resident_max.max(tier.former_bytes);
    tier.evacuation.advance(&mut store.table, tier.settings.files.host(), allocated, target);
    if tier.view(store).can_shrink() || tier.settings.spills_everything {
        // Those reads may wait for entries, which wait for memory.
        let mut in_use =
            if tier.view(store).excess() > STEP_BYTES { Vec::new() } else { in_use(store) };
        in_use.extend(tier.fetches.get_mut().pinned());
        tier.spill(store, in_use);
    }
    tier.former_bytes = tier.view(store).resident_bytes();

    tier.pressure = match tier.view(store).lags(1) {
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
        if let Some(damage) = files.damage() {
            files.host().abort(damage);
        }
        // A node that has filled its disk must start again, so that keys can be deleted.
        let must_wait = match has_capacity {
            true => compaction.lags(files, 1),
            false if compaction.is_running() => true,
            false => {
                !tier.view(store).can_overflow()
                    && tier.view(store).resident_bytes() > files.host().emergency_bytes()
            }
        };
        if !must_wait && (!has_capacity || tier.view(store).excess() == 0) {
            break;
        }
        if must_wait && !tier.view(store).has_work() && !store.needs_maintenance() {
            files.help();
        }
    }
}

/// Spills values in the middle of an entry that stores very much. It ignores the pins, because a
/// pinned value may be the one that has grown.
#[inline]
pub(super) fn prevent_overflow(store: &mut Store) {
    if store.tier.as_ref().is_some_and(|tier| tier.view(store).excess() > 4 * STEP_BYTES)
        && let Some(mut tier) = store.tier.take()
    {
        store.settle();
        tier.maintain_backlogs(store);
        while tier.view(store).excess() > 3 * STEP_BYTES && !tier.settings.files.has_failed() {
            match tier.settings.files.has_capacity() {
                true => tier.spill(store, Vec::new()),
                false => _ = tier.settings.files.write_block(),
            }
        }
        store.tier = Some(tier);
    }
}

/// Calls `each` for the first hashes that have fields to remove by `time`.
pub fn expired_hashes<'s>(store: &'s Store, time: LogTimeMs, each: &mut dyn FnMut(Wanted<'s>)) {
    let due = store.field_expiry.due(time).take(EXPIRED_HASHES_AT_ONCE);
    due.filter_map(|(database, key)| store.item(database, key)).map(Wanted::Value).for_each(each);
}

/// Loads the next of those hashes in parallel, if more are due than were fetched for the entry.
pub(super) fn load_expired_hashes(store: &Store) {
    let Some(tier) = Tier::of(store) else { return };
    let next = store.field_expiry.due(store.time()).next();
    if next.and_then(|(database, key)| store.item(database, key)).is_some_and(Item::is_absent) {
        tier.load_now(&|each| expired_hashes(store, store.time(), each));
    }
}

/// Starts the next step of a scrub. Returns false at its end.
pub fn scrub(store: &Store, scrub: &mut Scrub) -> bool {
    Tier::of(store).is_some_and(|tier| scrub.step(&store.table, tier.files()))
}

/// Returns the item that refers to a location, unless it has changed since a job began.
fn find(table: &mut Table, hash: u64, location: Location) -> Option<&mut Item> {
    let hash = KeyHash(hash);
    table.buckets[bucket_of(hash)]
        .find_mut(hash, |item| item.record().is_some_and(|it| it.location() == location))
}
