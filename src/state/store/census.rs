//! The state of each slot, and the counts of its keys. There is no index from slots to keys.
//!
//! When a cluster that holds data becomes sharded, maintenance counts its table bucket by bucket. A
//! write updates the counts only in the buckets that are already counted.

use kvorum_protocol::limits::{DATABASES, LEASES};
use kvorum_protocol::shards::{SLOTS, Totals};

use super::databases::key_bytes_of;
use super::slots::{SlotState, slot_of};
use super::{Item, KeyHash, bucket_of};

/// The counts of some items of one database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Count {
    pub(super) items: usize,
    pub(super) deadlines: usize,
    pub(super) bytes: u64,
}

impl Count {
    #[inline(always)]
    pub(super) fn of(item: &Item) -> Count {
        Count::with_size(item, item.size())
    }

    /// Like `of`, given the [size](Item::size) of the value.
    #[inline(always)]
    pub(super) fn with_size(item: &Item, size: u64) -> Count {
        let deadlines = usize::from(item.deadline().is_some());
        Count { items: 1, deadlines, bytes: key_bytes_of(item) + size }
    }

    fn add(&mut self, other: Count) {
        self.items += other.items;
        self.deadlines += other.deadlines;
        self.bytes += other.bytes;
    }

    fn subtract(&mut self, other: Count) {
        self.items -= other.items;
        self.deadlines -= other.deadlines;
        self.bytes -= other.bytes;
    }
}

/// The counts of one database.
#[derive(Default)]
struct Database {
    /// By slot; empty until the database has an item.
    slots: Box<[Count]>,
    /// The sum over the slots that the group does not own.
    hidden: Count,
    /// The sum over the foreign ones among these.
    leftovers: Count,
}

impl Database {
    /// Applies `change` to the count of a slot and to the sums that include it.
    #[inline]
    fn update(&mut self, slot: u16, state: SlotState, change: impl Fn(&mut Count)) {
        if self.slots.is_empty() {
            self.slots = vec![Count::default(); SLOTS.into()].into();
        }
        change(&mut self.slots[usize::from(slot)]);
        self.update_sums(state, change);
    }

    #[inline]
    fn update_sums(&mut self, state: SlotState, change: impl Fn(&mut Count)) {
        if !state.is_owned() {
            change(&mut self.hidden);
        }
        if state == SlotState::Foreign {
            change(&mut self.leftovers);
        }
    }
}

/// The states and the counts of all slots. Flushed items do not count.
#[derive(Default)]
pub(super) struct Census {
    states: Box<[SlotState]>,
    /// By store index. Only the clients' databases and that of the leases have slots.
    databases: [Database; LEASES as usize + 1],
    /// The number of buckets that are counted.
    pub(super) counted: usize,
}

impl Census {
    #[inline]
    pub(super) fn state(&self, slot: u16) -> SlotState {
        self.states[usize::from(slot)]
    }

    pub(super) fn set_states(&mut self, states: Box<[SlotState]>) {
        for database in &mut self.databases {
            let slots = std::mem::take(database).slots;
            for (count, state) in slots.iter().zip(&states).filter(|(count, _)| count.items > 0) {
                database.update_sums(*state, |sum| sum.add(*count));
            }
            database.slots = slots;
        }
        self.states = states;
    }

    #[inline]
    fn update(&mut self, item: &Item, change: impl Fn(&mut Count)) {
        if let Some(slot) = slot_of(item.database(), item.key()) {
            let state = self.state(slot);
            self.databases[usize::from(item.database())].update(slot, state, change);
        }
    }

    /// Counts an item, wherever it is in the table.
    pub(super) fn add(&mut self, item: &Item) {
        self.update(item, |count| count.add(Count::of(item)));
    }

    /// Accounts for an inserted item.
    #[inline(never)]
    pub(super) fn insert(&mut self, hash: KeyHash, item: &Item) {
        if bucket_of(hash) < self.counted {
            self.add(item);
        }
    }

    /// Accounts for a removed item.
    #[inline(never)]
    pub(super) fn remove(&mut self, hash: KeyHash, item: &Item) {
        if bucket_of(hash) < self.counted {
            self.update(item, |count| count.subtract(Count::of(item)));
        }
    }

    /// Accounts for a change of an item, whose count was `before`.
    #[inline(never)]
    pub(super) fn replace(&mut self, hash: KeyHash, item: &Item, before: Count) {
        let after = Count::of(item);
        if before != after && bucket_of(hash) < self.counted {
            self.update(item, |count| {
                count.add(after);
                count.subtract(before);
            });
        }
    }

    /// Accounts for the removal of all items of a database.
    pub(super) fn flush(&mut self, database: u8) {
        if let Some(database) = self.databases.get_mut(usize::from(database)) {
            *database = Database::default();
        }
    }

    /// Returns the count of a database's hidden keys.
    #[inline]
    pub(super) fn hidden(&self, database: u8) -> Count {
        let database = self.databases[..DATABASES.into()].get(usize::from(database));
        database.map(|database| database.hidden).unwrap_or_default()
    }

    /// Returns the number of keys and leases in foreign slots.
    #[inline]
    pub(super) fn leftovers(&self) -> u64 {
        self.databases.iter().map(|database| database.leftovers.items as u64).sum()
    }

    pub(super) fn totals(&self, slots: impl Iterator<Item = u16>) -> Totals {
        let used = self.databases[..DATABASES.into()].iter().filter(|it| !it.slots.is_empty());
        let (used, mut totals) = (used.collect::<Vec<_>>(), Totals::default());
        for slot in slots.map(usize::from) {
            for count in used.iter().map(|database| database.slots[slot]) {
                totals.keys += count.items as u64;
                totals.bytes += count.bytes;
            }
            // The size of a lease depends on the outages of its group.
            let leases = self.databases[usize::from(LEASES)].slots.get(slot);
            totals.leases += leases.map_or(0, |count| count.items as u64);
        }
        totals
    }
}
