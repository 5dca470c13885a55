//! Writes a key's value, deadline or lease. An item is updated in place if its layout stays the
//! same.

use kvorum_protocol::limits::LEASES;
use kvorum_protocol::{LogIndex, LogTimeMs};

use super::hasher::KeyHash;
use super::{Fields, Form, Item, Store};

impl Store {
    /// Stores a value in any database, with or without a deadline.
    pub fn put(
        &mut self,
        version: LogIndex,
        database: u8,
        key: &[u8],
        deadline: Option<LogTimeMs>,
        value: &[u8],
    ) {
        self.put_hashed(
            self.table.hash_in(database, key),
            version,
            (database, key),
            deadline,
            value,
        );
    }

    /// As [`put`](Store::put), with the hash that was computed for the prefetch.
    #[inline]
    pub fn put_hashed(
        &mut self,
        hash: KeyHash,
        version: LogIndex,
        (database, key): (u8, &[u8]),
        deadline: Option<LogTimeMs>,
        value: &[u8],
    ) {
        if database == 0 && deadline.is_none() {
            // The common case, in which the value can usually be overwritten in place.
            return self.set_hashed(hash, version, key, value);
        }
        self.note_use(hash);
        if self.watches_changes() {
            self.before_change(hash, database, key);
        }
        if self.replace(hash, version, (database, key), deadline, value) {
            return;
        }
        let before = self.take_out(hash, database, key);
        let fields = self.fields(version, database, before.as_ref(), deadline);
        self.insert(hash, Item::new(version, &fields, key, value));
    }

    /// Replaces the value and the deadline of a key. Returns false, changing nothing, if the key
    /// is absent or no string, has a lease, or gains or loses a deadline.
    fn replace(
        &mut self,
        hash: KeyHash,
        version: LogIndex,
        (database, key): (u8, &[u8]),
        deadline: Option<LogTimeMs>,
        value: &[u8],
    ) -> bool {
        if database == LEASES {
            // Lease items also need their indexes updated.
            return false;
        }
        let Some(item) = self.table.find_mut(hash, database, key) else {
            return false;
        };
        let (flushed, former) = (self.databases[database].flushed, item.deadline());
        let exists =
            item.version() >= flushed && former.is_none_or(|deadline| deadline > self.clock.time);
        if !exists
            || !item.is_string()
            || item.lease().is_some()
            || former.is_some() != deadline.is_some()
        {
            return false;
        }
        let created = if self.keeps_creation { item.created() } else { version };
        let term = item.term();
        let fields = Fields { created, deadline, lease: None, database, form: Form::String };
        if item.value().len() != value.len() || !item.patch(version, &fields, 0, value) {
            self.databases[database].resize(item, value);
            if let Some(sharding) = &mut self.slots.sharding {
                sharding.census.resize(hash, item, item.value().len() as u64, value.len() as u64);
            }
            self.item_bytes -= item.bytes();
            *item = Item::new(version, &fields, key, value);
            self.item_bytes += item.bytes();
        }
        let sum = &mut self.databases[database].digest;
        sum.subtract(term);
        sum.add(item.term());
        if former != deadline {
            former.into_iter().for_each(|former| self.deadlines.remove(former, hash));
            deadline.into_iter().for_each(|deadline| self.deadlines.insert(deadline, hash));
        }
        true
    }

    /// Returns the fields of a string that replaces `before`. Writing a key detaches it from its
    /// lease, unless it is that lease's lock.
    pub(super) fn fields(
        &self,
        version: LogIndex,
        database: u8,
        before: Option<&Item>,
        deadline: Option<LogTimeMs>,
    ) -> Fields {
        let created = before.filter(|_| self.keeps_creation).map_or(version, Item::created);
        let lease = before.and_then(|before| self.leases.holder_of(before));
        Fields { created, deadline, lease, database, form: Form::String }
    }

    /// Sets or clears a key's deadline, and returns whether the key exists.
    pub fn set_deadline(
        &mut self,
        version: LogIndex,
        database: u8,
        key: &[u8],
        deadline: Option<LogTimeMs>,
    ) -> bool {
        self.update_fields(version, database, key, |fields| fields.deadline = deadline)
    }

    /// Attaches a key to a lease until its next write, and returns whether the key exists.
    pub fn attach(&mut self, version: LogIndex, database: u8, key: &[u8], lease: LogIndex) -> bool {
        self.update_fields(version, database, key, |fields| fields.lease = Some(lease))
    }

    /// Changes the fields of a key, and returns whether the key exists.
    pub(crate) fn update_fields(
        &mut self,
        version: LogIndex,
        database: u8,
        key: &[u8],
        change: impl FnOnce(&mut Fields),
    ) -> bool {
        let hash = self.table.hash_in(database, key);
        let Some(before) = self.take(hash, database, key) else { return false };
        let mut fields = self.fields(version, database, Some(&before), before.deadline());
        change(&mut fields);
        self.insert(hash, before.with_fields(version, &fields));
        true
    }

    /// Overwrites a string from offset `at`, extending it with zeros as needed. An absent key
    /// counts as an empty value. The deadline is kept. Returns whether the value is new or longer
    /// than before.
    pub fn patch(
        &mut self,
        version: LogIndex,
        database: u8,
        key: &[u8],
        at: usize,
        bytes: &[u8],
    ) -> bool {
        let hash = self.table.hash_in(database, key);
        self.note_use(hash);
        let before = self.take(hash, database, key);
        let deadline = before.as_ref().and_then(Item::deadline);
        let fields = self.fields(version, database, before.as_ref(), deadline);
        if let Some(mut item) = before {
            let grows = at + bytes.len() > item.value().len();
            if !item.patch(version, &fields, at, bytes) {
                item = longer(&item, version, &fields, at, bytes);
            }
            self.insert(hash, item);
            return grows;
        }
        let value = [&vec![0; at], bytes];
        self.insert(hash, Item::of_parts(version, &fields, key, value));
        true
    }
}

/// Returns a copy of `before` with `bytes` written at offset `at`.
pub(super) fn longer(
    before: &Item,
    version: LogIndex,
    fields: &Fields,
    at: usize,
    bytes: &[u8],
) -> Item {
    if before.value().len() == at {
        return Item::of_parts(version, fields, before.key(), [before.value(), bytes]);
    }
    let mut value = before.value().to_vec();
    value.resize(value.len().max(at + bytes.len()), 0);
    value[at..at + bytes.len()].copy_from_slice(bytes);
    Item::new(version, fields, before.key(), &value)
}
