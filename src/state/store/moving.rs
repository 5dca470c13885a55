//! The store's part in a move: at the source's leader, visiting the items of the slots and tracking
//! their changes; at the target, storing them.

use std::collections::BTreeSet;

use kvorum_collections::{Collection, CollectionRef, Invalid, Kind, Large};
use kvorum_commands::{lists_deleted_libraries, load_command};
use kvorum_protocol::LogIndex;
use kvorum_protocol::limits::LEASES;
use kvorum_protocol::shards::{SlotSet, slot_of_lease};

use super::leases::{Leases, OUTAGES};
use super::slots::slot_of;
use super::{BUCKETS, Fields, Item, KeyHash, Store, Table, bucket_of};

/// The most memory for the names of changed keys. Beyond it, a move or an export starts again.
pub(super) const CHANGED_BYTES_MAX: usize = 256 << 20;

/// The memory of a tracked name besides its bytes.
pub(super) const NAME_BYTES: usize = 48;

/// The store index of an item's database, followed by its key.
pub type Name = Box<[u8]>;

/// Returns the name of an item.
pub fn name_of(database: u8, key: &[u8]) -> Name {
    [&[database], key].concat().into()
}

/// The items of a move that have changed since the source's leader visited them. It is not part of
/// the replicated state.
pub struct Tracker {
    slots: SlotSet,
    /// The number of buckets that are visited.
    visited: usize,
    changed: BTreeSet<Name>,
    changed_bytes: usize,
}

impl Tracker {
    /// Whether the move copies an item: a key or a lease of its slots, a script or a function.
    fn covers(&self, database: u8, key: &[u8]) -> bool {
        match slot_of(database, key) {
            Some(slot) => self.slots.contains(slot),
            None => load_command(database, key).is_some() || lists_deleted_libraries(database, key),
        }
    }

    fn note(&mut self, database: u8, key: &[u8]) {
        if self.changed.insert(name_of(database, key)) {
            self.changed_bytes += NAME_BYTES + key.len();
        }
    }

    /// Returns the share of the table that is visited, from 0 to 100.
    pub fn percent(&self) -> u32 {
        u32::try_from(100 * self.visited / BUCKETS).expect("at most 100")
    }

    /// Whether the whole table is visited.
    pub fn has_visited_all(&self) -> bool {
        self.visited == BUCKETS
    }

    /// Returns the number of changed items.
    pub fn changed(&self) -> usize {
        self.changed.len()
    }
}

/// Holds the [`Tracker`] while this node leads the source of a move.
#[derive(Default)]
pub struct Tracking {
    pub(super) tracker: Option<Box<Tracker>>,
}

impl Tracking {
    /// Starts to track the items of some slots. The table must be [settled](Table::is_settled).
    pub fn begin(&mut self, table: &Table, slots: SlotSet) {
        assert!(table.is_settled(), "a rehash is in progress");
        let (changed, changed_bytes) = (BTreeSet::new(), 0);
        self.tracker = Some(Box::new(Tracker { slots, visited: 0, changed, changed_bytes }));
    }

    /// Stops tracking.
    pub fn end(&mut self) {
        self.tracker = None;
    }

    /// Returns the tracker. A flush, a rehash and too many changes end the tracking.
    #[inline]
    pub fn tracker(&self) -> Option<&Tracker> {
        self.tracker.as_deref()
    }

    /// Takes the names of the changed items.
    pub fn take_changed(&mut self) -> BTreeSet<Name> {
        let Some(tracker) = &mut self.tracker else { return BTreeSet::new() };
        tracker.changed_bytes = 0;
        std::mem::take(&mut tracker.changed)
    }

    /// Notes that an item is about to change.
    pub(super) fn track(&mut self, leases: &Leases, hash: KeyHash, database: u8, key: &[u8]) {
        let Some(tracker) = &mut self.tracker else { return };
        if (database, key) == (LEASES, OUTAGES) {
            // An outage extends the leases without changing their items.
            for id in &leases.ids {
                if slot_of_lease(*id).is_some_and(|slot| tracker.slots.contains(slot)) {
                    tracker.note(LEASES, &id.0.to_be_bytes());
                }
            }
        } else if bucket_of(hash) < tracker.visited && tracker.covers(database, key) {
            tracker.note(database, key);
        }
        self.tracker.take_if(|tracker| tracker.changed_bytes > CHANGED_BYTES_MAX);
    }

    /// Tracks the changes in one more bucket.
    pub fn mark_visited(&mut self) {
        self.tracker.iter_mut().for_each(|tracker| tracker.visited += 1);
    }
}

/// The items that a move copies or deletes, which include expired ones.
#[derive(Clone, Copy)]
pub struct StoredItems<'a> {
    pub(super) store: &'a Store,
}

impl<'a> StoredItems<'a> {
    /// Returns the tracked items in the next bucket that is not visited, and the number
    /// of all its items. The caller then [marks it as visited](Tracking::mark_visited).
    pub fn unvisited(self) -> Option<(impl Iterator<Item = &'a Item>, usize)> {
        let tracker = self.store.tracking.tracker.as_ref()?;
        let (items, count) = self.in_bucket(tracker.visited)?;
        Some((items.filter(|item| tracker.covers(item.database(), item.key())), count))
    }

    /// Returns the items in one bucket, and their number.
    pub fn in_bucket(self, number: usize) -> Option<(impl Iterator<Item = &'a Item>, usize)> {
        let bucket = self.store.table.buckets.get(number)?;
        bucket.iter().for_each(Item::prefetch_key);
        Some((
            bucket.iter().filter(move |item| !self.store.databases.is_flushed(item)),
            bucket.len(),
        ))
    }

    /// Returns the item of a key. The store must be settled.
    pub fn get(self, database: u8, key: &[u8]) -> Option<&'a Item> {
        let hash = self.store.table.hash_in(database, key);
        let found = self.store.table.find(hash, database, key);
        found.filter(|item| !self.store.databases.is_flushed(item))
    }
}

/// Stores the items that arrive at the target of a move, with the fields that they had.
pub(crate) struct Receiver<'a> {
    pub store: &'a mut Store,
    /// The index of the entry that carries the items.
    pub version: LogIndex,
}

impl Receiver<'_> {
    /// Stores a string, a lease or a packed collection with the given fields.
    pub fn put(&mut self, fields: &Fields, key: &[u8], value: &[u8]) {
        let hash = self.store.table.hash_in(fields.database, key);
        self.store.take(hash, fields.database, key);
        self.store.insert(hash, Item::new(self.version, fields, key, value));
    }

    /// Overwrites a part of a string and keeps its fields. Returns false if it has no such part.
    pub fn put_part(&mut self, database: u8, key: &[u8], at: usize, bytes: &[u8]) -> bool {
        let hash = self.store.table.hash_in(database, key);
        let Some(mut item) = self.store.take(hash, database, key) else { return false };
        let fields = item.fields();
        let fits = item.is_string() && at + bytes.len() <= item.value().len();
        if fits {
            item.patch(at, bytes);
            item.set_fields(self.version, &fields);
        }
        self.store.insert(hash, item);
        fits
    }

    /// Applies `change` to a large collection, and stores it with the given fields. It starts empty
    /// unless `continues` is set and the key holds a large collection of this kind.
    ///
    /// # Errors
    /// The error of `change`. The key is then absent.
    pub fn put_large(
        &mut self,
        (fields, key): (&Fields, &[u8]),
        (kind, continues): (Kind, bool),
        change: impl FnOnce(&mut Large) -> Result<(), Invalid>,
    ) -> Result<(), Invalid> {
        let hash = self.store.table.hash_in(fields.database, key);
        let before = self.store.take(hash, fields.database, key);
        let former = before.as_ref().and_then(Item::large);
        let mut large = match former.filter(|large| continues && large.kind() == kind) {
            Some(large) => {
                self.store.discarded.withdraw_last();
                large.clone()
            }
            None => Large::new(kind),
        };
        drop(before);
        change(&mut large)?;
        let collection = Collection::Large(large);
        let collection: CollectionRef<'_> = collection.as_ref();
        if !collection.is_empty() {
            self.store.insert(hash, Item::of_collection(self.version, fields, key, collection));
        }
        Ok(())
    }
}
