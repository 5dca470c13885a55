//! The slots of a group in a sharded store: the state of each, and the size of its keys.
//!
//! All of it derives from the items and from the group's [`Record`], which is itself an item.
//!
//! Keys of slots that the group does not own stay in the table while they arrive or wait to be
//! deleted. They are *hidden*: no command counts or lists them. Hidden keys and those of fenced
//! slots are *frozen*: they are neither evicted nor removed when they expire.

use kvorum_protocol::limits::{DATABASES, LEASES, SETTINGS};
use kvorum_protocol::shards::{
    Claim, Message as _, Phase, RECORD_KEY, Record, SLOTS, SlotSet, Totals, hash_slot,
    slot_of_lease,
};
use kvorum_protocol::{LogIndex, LogTimeMs};

use super::census::Census;
use super::leases::id_of;
use super::{BUCKETS, Bucket, Databases, Item, Store, Table};
use crate::store::extension::{Extension, HeldCopy, encode_extended};

/// The most frozen items that one call of [`Store::skip_frozen`] passes in each index.
const SKIPPED_MAX: usize = 4096;

/// The state of a slot in one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SlotState {
    /// The group owns it.
    Served,
    /// The group owns it, and writes wait for the outcome of a move.
    Fenced,
    /// Another group owns it. Any keys of it are leftovers.
    Foreign,
    /// Another group owns it, and is copying its keys to this one or may still need them from here.
    Arriving,
    /// Its keys have arrived, and requests wait for the outcome of the move.
    Awaited,
}

impl SlotState {
    /// Whether its keys are visible.
    #[inline]
    #[must_use]
    pub fn is_owned(self) -> bool {
        matches!(self, SlotState::Served | SlotState::Fenced)
    }
}

/// The part of a store that only a group of a sharded store has.
pub(super) struct Sharding {
    record: Record,
    extension: Extension,
    /// The version of the record's item.
    version: LogIndex,
    pub(super) census: Census,
}

/// Returns the slot of a key or a lease. The items of other databases belong to the group.
#[inline]
pub fn slot_of(database: u8, key: &[u8]) -> Option<u16> {
    match database {
        ..DATABASES => Some(hash_slot(key)),
        LEASES => id_of(key).and_then(slot_of_lease),
        _ => None,
    }
}

/// The parts of a record that decide the states of the slots. Most steps leave them unchanged.
#[derive(PartialEq)]
struct Ownership<'r> {
    copies: &'r [HeldCopy],
    arriving: Option<(&'r SlotSet, SlotState)>,
    owned: Vec<&'r Claim>,
    fenced: Option<&'r SlotSet>,
}

fn hidden_state(is_awaited: bool) -> SlotState {
    if is_awaited { SlotState::Awaited } else { SlotState::Arriving }
}

impl<'r> Ownership<'r> {
    fn of(record: &'r Record, extension: &'r Extension) -> Ownership<'r> {
        let Record { map, arrival, departure, .. } = record;
        let fenced = departure.as_ref().filter(|it| it.phase() == Phase::Fenced);
        Ownership {
            copies: &extension.copies,
            arriving: arrival.as_ref().map(|it| (&it.slots, hidden_state(it.is_ready))),
            owned: map.claims.iter().filter(|claim| claim.group == map.own).collect(),
            fenced: fenced.map(|it| &it.order.slots),
        }
    }

    fn states(&self) -> Box<[SlotState]> {
        let mut states = vec![SlotState::Foreign; SLOTS.into()];
        let mut set = |slots: &mut dyn Iterator<Item = u16>, state| {
            slots.for_each(|slot| states[usize::from(slot)] = state);
        };
        self.copies.iter().for_each(|it| set(&mut it.slots.iter(), hidden_state(it.is_arrival)));
        self.arriving.inspect(|(slots, state)| set(&mut slots.iter(), *state));
        set(&mut self.owned.iter().flat_map(|claim| claim.slots()), SlotState::Served);
        self.fenced.inspect(|slots| set(&mut slots.iter(), SlotState::Fenced));
        states.into()
    }
}

/// The state of each slot. Outside a sharded store, every slot is served.
#[derive(Default)]
pub struct Slots {
    pub(super) sharding: Option<Box<Sharding>>,
    generation: u64,
}

impl Slots {
    /// Whether the cluster is a group of a sharded store.
    #[inline]
    #[must_use]
    pub fn is_sharded(&self) -> bool {
        self.sharding.is_some()
    }

    /// Returns the group's record, if it is part of a sharded store.
    #[inline]
    #[must_use]
    pub fn record(&self) -> Option<&Record> {
        self.sharding.as_ref().map(|sharding| &sharding.record)
    }

    /// Returns the additions to the record, which are empty if there is none.
    #[inline]
    #[must_use]
    pub fn extension(&self) -> &Extension {
        static EMPTY: Extension = Extension {
            departures: Vec::new(),
            copies: Vec::new(),
            gains: 0,
            secret_version: 0,
            former_secrets: Vec::new(),
            is_rotation_due: false,
            upgraded: Vec::new(),
            confirmed_secret_version: 0,
            is_rebuilt: false,
            has_relay: false,
        };
        self.sharding.as_ref().map_or(&EMPTY, |sharding| &sharding.extension)
    }

    /// Returns the index of the entry that last changed the record.
    #[inline]
    pub fn record_version(&self) -> LogIndex {
        self.sharding.as_ref().map_or(LogIndex(0), |sharding| sharding.version)
    }

    /// Returns a number that changes when requests that wait for a slot may proceed.
    #[inline]
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns the state of a slot.
    #[inline]
    #[must_use]
    pub fn state(&self, slot: u16) -> SlotState {
        self.sharding.as_ref().map_or(SlotState::Served, |it| it.census.state(slot))
    }

    /// Whether one of some slots waits for the outcome of a move to this group.
    pub(crate) fn awaits_any(&self, slots: &SlotSet) -> bool {
        slots.iter().any(|slot| self.state(slot) == SlotState::Awaited)
    }

    #[inline]
    fn state_of(&self, database: u8, key: &[u8]) -> SlotState {
        let Some(sharding) = &self.sharding else { return SlotState::Served };
        slot_of(database, key).map_or(SlotState::Served, |slot| sharding.census.state(slot))
    }

    /// Whether the group owns the slot of a client's key.
    #[inline]
    #[must_use]
    pub fn shows(&self, key: &[u8]) -> bool {
        !self.is_hidden(0, key)
    }

    /// Whether an item is not hidden.
    #[inline]
    pub(super) fn is_visible(&self, item: &Item) -> bool {
        !self.is_sharded() || !self.is_hidden(item.database(), item.key())
    }

    /// Whether an item is in a slot that the group does not own.
    #[inline]
    pub(crate) fn is_hidden(&self, database: u8, key: &[u8]) -> bool {
        !self.state_of(database, key).is_owned()
    }

    /// Whether only the steps of a move may change an item.
    #[inline]
    pub(crate) fn is_frozen(&self, database: u8, key: &[u8]) -> bool {
        self.state_of(database, key) != SlotState::Served
    }

    /// Whether an item is a leftover of a move.
    pub fn is_leftover(&self, database: u8, key: &[u8]) -> bool {
        self.state_of(database, key) == SlotState::Foreign
    }

    /// Returns the number of leftover keys and leases.
    #[inline]
    #[must_use]
    pub fn leftovers(&self) -> u64 {
        self.sharding.as_ref().map_or(0, |sharding| sharding.census.leftovers())
    }

    /// Whether maintenance has yet to count the keys of each slot.
    #[inline]
    pub fn is_counting(&self) -> bool {
        self.sharding.as_ref().is_some_and(|sharding| sharding.census.counted < BUCKETS)
    }

    /// Returns the size of some slots, as far as they are counted.
    #[must_use]
    pub fn totals(&self, slots: impl Iterator<Item = u16>) -> Totals {
        self.sharding.as_ref().map(|sharding| sharding.census.totals(slots)).unwrap_or_default()
    }

    /// Counts the items of the next bucket, and returns their number.
    pub(super) fn count_next_bucket(&mut self, table: &Table, databases: &Databases) -> usize {
        let Some(sharding) = &mut self.sharding else { return 0 };
        let bucket = &table.buckets[sharding.census.counted];
        bucket.iter().for_each(Item::prefetch_key);
        let items = bucket.iter().filter(|item| !databases.is_flushed(item));
        items.for_each(|item| sharding.census.add(item));
        sharding.census.counted += 1;
        if sharding.census.counted == BUCKETS {
            let former = table.former_buckets().flat_map(Bucket::iter);
            former
                .filter(|item| !databases.is_flushed(item))
                .for_each(|item| sharding.census.add(item));
        }
        bucket.len()
    }

    /// Finishes the count at once.
    pub(super) fn complete_census(&mut self, table: &Table, databases: &Databases) {
        while self.is_counting() {
            self.count_next_bucket(table, databases);
        }
    }
}

impl Store {
    /// Changes the [generation](Slots::generation).
    pub fn advance_slots_generation(&mut self) {
        // Start from the applied index, so that a store from a later snapshot has a new number.
        self.slots.generation = self.slots.generation.max(self.clock.applied.0 << 8) + 1;
    }

    /// Stores the record, for the entry at `version`.
    pub(crate) fn put_record(&mut self, version: LogIndex, record: Record, extension: Extension) {
        self.put(version, SETTINGS, RECORD_KEY, None, &encode_extended(&record, &extension));
        self.adopt_record(version, record, extension);
    }

    /// Detaches the group from its store, if it has one: see [`Record::restored`].
    pub fn detach(&mut self, version: LogIndex) {
        if let Some(record) = self.slots.record() {
            self.put_record(
                version,
                record.clone().restored(),
                self.slots.extension().restored(record),
            );
        }
    }

    /// Derives the slots from loaded items. Returns false if the record is invalid.
    #[must_use]
    pub fn load_record(&mut self) -> bool {
        let Some(item) = self.item(SETTINGS, RECORD_KEY) else { return true };
        let version = item.version();
        let record = Record::decode(item.value()).ok().filter(|record| record.map.is_valid());
        let decoded = record.zip(Extension::decode(item.value()).ok());
        decoded.map(|(record, extension)| self.adopt_record(version, record, extension)).is_some()
    }

    fn adopt_record(&mut self, version: LogIndex, record: Record, extension: Extension) {
        let ownership = Ownership::of(&record, &extension);
        let has_changed = self
            .slots
            .record()
            .is_none_or(|before| Ownership::of(before, self.slots.extension()) != ownership);
        let states = has_changed.then(|| ownership.states());
        let changes_owner = |(slot, state): (u16, &SlotState)| {
            state.is_owned() != self.slots.state(slot).is_owned()
        };
        if states.as_ref().is_some_and(|states| (0..).zip(states).any(changes_owner)) {
            (0..DATABASES).for_each(|database| self.note_replaced(database));
            self.note_new_owners();
        }
        let census =
            self.slots.sharding.take().map_or_else(Census::default, |before| before.census);
        let sharding = Sharding { record, extension, version, census };
        let sharding = self.slots.sharding.insert(Box::new(sharding));
        let Some(states) = states else { return };
        // Entries depend on the counts of frozen slots, so these must be complete on every node.
        let needs_counts = states.iter().any(|state| *state != SlotState::Served);
        sharding.census.set_states(states);
        if needs_counts || !self.table.is_settled() {
            self.slots.complete_census(&self.table, &self.databases);
        }
        self.advance_slots_generation();
        self.deadlines.rewind();
        self.leases.ends.rewind();
        self.unpark_hashes();
    }

    /// Lets the removal of expired keys and leases start after the frozen ones that have expired at
    /// `time`. Otherwise it would visit them again and again while a move is stalled.
    #[inline]
    pub fn skip_frozen(&mut self, time: LogTimeMs) {
        if !self.slots.is_sharded() {
            return;
        }
        let [key, lease] = [&self.deadlines, &self.leases.ends].map(|index| {
            let is_frozen = |(_, hash): &(LogTimeMs, _)| {
                let mut items =
                    self.table.items_with(*hash).filter(|item| self.table.hash_of(item) == *hash);
                items.any(|item| self.slots.is_frozen(item.database(), item.key()))
            };
            index.unskipped(time).take(SKIPPED_MAX).take_while(is_frozen).last()
        });
        key.into_iter().for_each(|last| self.deadlines.skip_through(last));
        lease.into_iter().for_each(|last| self.leases.ends.skip_through(last));
    }
}
