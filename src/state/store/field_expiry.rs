//! The index of hashes that have fields with a TTL.
//!
//! Expired fields are removed before the first entry whose log time has reached their deadline is
//! applied. Commands therefore never see one, and all nodes remove them at the same index.
//! A [scheduled flush](super::scheduled_flush) is indexed and executed in the same way.

use std::collections::BTreeSet;

use kvorum_protocol::limits::SETTINGS;
use kvorum_protocol::{LogIndex, LogTimeMs};

use super::{Item, Name, Store, name_of, tier};

/// The memory of an entry without its key.
const ENTRY_BYTES: usize = 64;

/// The earliest field deadline of a hash, the store index of its database, and its key. The order
/// is the same on all nodes.
type Entry = (LogTimeMs, u8, Box<[u8]>);

/// Has an entry for every visible hash with a field TTL. It may also have one for a hash that has
/// expired or was flushed.
#[derive(Debug, Default)]
pub struct FieldExpiry {
    entries: BTreeSet<Entry>,
    bytes: usize,
    /// The hidden hashes whose entries were due. They keep their fields until they become visible.
    parked: BTreeSet<Name>,
    /// The last log entry before which fields were removed. Their hashes have its version.
    pub(super) last_entry: LogIndex,
}

/// Returns the time of an item's entry.
#[inline]
fn due_time(item: &Item) -> Option<u64> {
    match item.database() {
        SETTINGS => item.encoded().scheduled_flush().map(|(_, time)| time.0),
        _ => item.first_deadline(),
    }
}

fn entry_of(item: &Item, deadline: u64) -> Entry {
    (LogTimeMs(deadline), item.database(), item.key().into())
}

impl FieldExpiry {
    pub(super) fn insert(&mut self, item: &Item) {
        if due_time(item).is_some_and(|it| self.entries.insert(entry_of(item, it))) {
            self.bytes += ENTRY_BYTES + item.key().len();
        }
    }

    pub(super) fn remove(&mut self, item: &Item) {
        self.remove_at(item, due_time(item));
    }

    /// Moves the entry of a hash whose earliest deadline was `former`.
    pub(super) fn replace(&mut self, item: &Item, former: Option<u64>) {
        self.remove_at(item, former);
        self.insert(item);
    }

    fn remove_at(&mut self, item: &Item, deadline: Option<u64>) {
        if deadline.is_some_and(|it| self.entries.remove(&entry_of(item, it))) {
            self.bytes -= ENTRY_BYTES + item.key().len();
        }
    }

    pub(super) fn merge(&mut self, other: FieldExpiry) {
        self.entries.extend(other.entries);
        self.bytes += other.bytes;
    }

    #[inline]
    pub(super) fn first(&self) -> Option<LogTimeMs> {
        self.entries.first().map(|entry| entry.0)
    }

    #[inline]
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the store indexes and the keys of the hashes that are due by `time`, in order.
    pub(super) fn due(&self, time: LogTimeMs) -> impl Iterator<Item = (u8, &[u8])> {
        let due = self.entries.iter().take_while(move |entry| entry.0 <= time);
        due.map(|(_, database, key)| (*database, &**key))
    }

    /// Whether a hash field has expired by `time` and is not removed yet, or a flush is due.
    #[inline]
    #[must_use]
    pub fn has_expired(&self, time: LogTimeMs) -> bool {
        self.bytes > 0 && self.first().is_some_and(|first| first <= time)
    }
}

impl Store {
    /// Takes the next hash with fields that have expired at the state's log time: the store index
    /// of its database, and its key. The caller must remove these fields. A key in [`SETTINGS`] is
    /// the record of a flush that is due.
    pub fn take_hash_with_expired_fields(&mut self) -> Option<(u8, Box<[u8]>)> {
        while self.field_expiry.has_expired(self.clock.time) {
            tier::load_expired_hashes(self);
            let (_, database, key) = self.field_expiry.entries.pop_first()?;
            self.field_expiry.bytes -= ENTRY_BYTES + key.len();
            if database == SETTINGS {
                return Some((database, key));
            }
            if self.slots.is_hidden(database, &key) {
                self.field_expiry.parked.insert(name_of(database, &key));
            } else if self.item(database, &key).is_some() {
                self.field_expiry.last_entry = self.clock.applied;
                return Some((database, key));
            }
        }
        None
    }

    /// Puts the parked hashes back into the index, because their slots may have arrived.
    pub(super) fn unpark_hashes(&mut self) {
        let mut index = std::mem::take(&mut self.field_expiry);
        for name in std::mem::take(&mut index.parked) {
            match self.item(name[0], &name[1..]) {
                Some(item) if self.slots.is_visible(item) => index.insert(item),
                Some(_) => _ = index.parked.insert(name),
                None => {}
            }
        }
        self.field_expiry = index;
    }
}
