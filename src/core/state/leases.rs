//! Leases: keys that end together unless somebody renews the lease; and locks, which are keys that
//! somebody waits for.
//!
//! A lease is an item of a database that no client can choose, so snapshots, the state hash and the
//! memory have it as they have keys ([`store::leases`] says what it holds). A key names its lease
//! itself, and whatever changes the key leaves that out: so a key belongs to the lease under which
//! it was written last, and no list of a lease can be out of date. What is looked up by lease
//! follows from the items.
//!
//! # When a lease ends
//! Only an entry of the log ends a lease. The leader names those that are due, as it does with
//! keys; whether one is due, each node judges by the log time of that entry, so a renewal that came
//! between is never lost. Until then the keys are there for everybody.
//!
//! Time without a leader does not count: from the first entry of a term on every lease has at least
//! its whole time to live. That entry only notes its log time, however many leases there are. One
//! that is named although that has given it more time gets its new deadline then.
//!
//! # Who waits
//! The lease of who waits for a key says so, and leases have their order from the log: first come,
//! first served. The entry that removes the key, in whatever way, gives it to the next in line when
//! all else of the entry is done. So nobody can come between, and a key that somebody waits for is
//! always there, if only until its own deadline is noticed.
//!
//! [`store::leases`]: crate::core::state::store::leases

use kvorum_protocol::keyspace::{LEASES, Lease, Leases};
use kvorum_protocol::{Class, LogIndex, LogTimeMs, What};

use crate::core::state::door::Door;
use crate::core::state::store::leases::{Terms, Wait, id_of};
use crate::core::state::store::{Item, Store};

/// Where the log time at which the term began stands among the leases.
const RESTART: &[u8] = b"";

/// What the item of a lease says.
fn terms(item: &Item) -> Terms<'_> {
    Terms::decode(item.value()).expect("it was checked when it was read, or made here")
}

/// When a lease with this item ends, unless it is renewed.
fn end(store: &Store, item: &Item) -> LogTimeMs {
    let restarted = store.item(LEASES, RESTART).map_or(0, |restart| {
        let time = restart.value().try_into().expect("it was checked when it was read");
        u64::from_le_bytes(time).saturating_add(terms(item).ttl_ms)
    });
    item.deadline().unwrap_or_default().max(LogTimeMs(restarted))
}

/// A lease as a client sees it at a log time.
pub fn look(store: &Store, id: LogIndex, time: LogTimeMs) -> Option<Lease<'_>> {
    let item = store.lease(id)?;
    let Terms { ttl_ms, token, wait } = terms(item);
    Some(Lease {
        ttl_ms,
        token,
        left_ms: end(store, item).0.saturating_sub(time.0),
        keys: store.lease_keys(id).len(),
        waits_for: wait.map(|wait| wait.key),
    })
}

impl Door<'_> {
    /// A term has begun, or the leader was not there for a while: nobody could renew a lease.
    pub fn restart_leases(&mut self) {
        if self.store.has_leases() {
            let time = self.store.time().0.to_le_bytes();
            self.store.put(self.version, LEASES, RESTART, None, &time);
        }
    }

    /// Ends a lease that the leader has named by its key, if it is due. Answers how many keys went
    /// with it.
    pub fn end_due_lease(&mut self, key: &[u8]) -> usize {
        let Some(id) = id_of(key) else { return 0 };
        let Some(item) = self.store.lease(id) else { return 0 };
        let end = end(self.store, item);
        if end <= self.store.time() {
            return self.end_lease(id, true);
        }
        if item.deadline() < Some(end) {
            let value = item.value().to_vec();
            self.put_lease(id, end, &value);
        }
        0
    }

    /// Removes a lease with its keys, and tells of each what has become of it.
    fn end_lease(&mut self, id: LogIndex, is_due: bool) -> usize {
        self.store.remove(LEASES, &id.0.to_be_bytes());
        let keys = self.store.lease_keys(id);
        for (place, key) in &keys {
            self.store.remove(*place, key);
            let has_ended = self.store.take_lapse() || is_due;
            if has_ended {
                self.note_at(*place, What::Expired(key));
            } else {
                self.note_at(*place, What::Deleted(key));
                self.notify_at(*place, Class::Generic, "del", key);
            }
        }
        keys.len()
    }

    fn put_lease(&mut self, id: LogIndex, end: LogTimeMs, value: &[u8]) {
        self.store.put(self.version, LEASES, &id.0.to_be_bytes(), Some(end), value);
    }

    /// Gives keys that the entry has removed to those who wait for them.
    pub fn hand_over(&mut self) {
        while self.store.has_vacated() {
            for name in self.store.take_vacated() {
                let (place, key) = (name[0], &name[1..]);
                if self.store.item(place, key).is_none()
                    && let Some(id) = self.store.next_waiting(place, key)
                {
                    self.give(id);
                }
            }
        }
    }

    /// Gives a lease the key that it waits for.
    fn give(&mut self, id: LogIndex) {
        let item = self.store.lease(id).expect("only leases wait");
        let end = item.deadline().unwrap_or_default();
        let terms = terms(item);
        let Wait { place, key, value } = terms.wait.expect("it stands in a queue");
        let (key, value) = (key.to_vec(), value.to_vec());
        let terms = Terms { token: self.version, wait: None, ..terms }.encode();
        self.put_lease(id, end, &terms);
        self.make(place, &key, &value, id);
    }

    /// Makes a key that belongs to a lease.
    fn make(&mut self, place: u8, key: &[u8], value: &[u8], lease: LogIndex) {
        self.store.put(self.version, place, key, None, value);
        if self.store.take_lapse() {
            self.note_at(place, What::Expired(key));
        }
        self.store.attach(self.version, place, key, lease);
        self.note_at(place, What::Set { key, value });
        self.notify_at(place, Class::New, "new", key);
        self.notify_at(place, Class::String, "set", key);
    }
}

impl Leases for Door<'_> {
    fn grant(&mut self, ttl_ms: u64) -> Option<LogIndex> {
        let id = self.version;
        if self.store.lease(id).is_some() {
            return None;
        }
        let end = LogTimeMs(self.store.time().0.saturating_add(ttl_ms));
        let terms = Terms { ttl_ms, token: LogIndex(0), wait: None };
        self.put_lease(id, end, &terms.encode());
        Some(id)
    }

    fn renew(&mut self, id: LogIndex) -> Option<u64> {
        let item = self.store.lease(id)?;
        let (ttl_ms, value) = (terms(item).ttl_ms, item.value().to_vec());
        let end = LogTimeMs(self.store.time().0.saturating_add(ttl_ms));
        self.put_lease(id, end, &value);
        Some(ttl_ms)
    }

    fn revoke(&mut self, id: LogIndex) -> bool {
        let exists = self.store.lease(id).is_some();
        if exists {
            self.end_lease(id, false);
        }
        exists
    }

    fn has_room(&self, id: LogIndex, keys: usize) -> bool {
        self.store.lease_has_room(id, keys)
    }

    fn attach(&mut self, id: LogIndex, key: &[u8]) -> bool {
        let place = self.place();
        // What this entry has written it has told already.
        let is_told =
            self.store.item(place, key).is_some_and(|item| item.version() == self.version);
        self.has_written = true;
        let exists = self.store.attach(self.version, place, key, id);
        self.note_lapse(key);
        if exists && !is_told {
            self.note_item(key, true);
        }
        exists
    }

    fn take(&mut self, id: LogIndex, key: &[u8], value: &[u8]) -> bool {
        let place = self.place();
        let is_free =
            self.store.item(place, key).is_none() && self.store.next_waiting(place, key).is_none();
        self.has_written = true;
        let item = self.store.lease(id).expect("it was just granted");
        let (end, terms) = (item.deadline().unwrap_or_default(), terms(item));
        let terms = match is_free {
            true => Terms { token: self.version, ..terms },
            false => Terms { wait: Some(Wait { place, key, value }), ..terms },
        };
        let terms = terms.encode();
        self.put_lease(id, end, &terms);
        if is_free {
            self.make(place, key, value, id);
        }
        is_free
    }
}
