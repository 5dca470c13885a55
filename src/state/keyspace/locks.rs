//! Locks: a key that belongs to its holder's lease, with a queue of waiting leases.
//!
//! Waiters are served in log order. The entry that removes the key, by any command, gives it to the
//! first waiter after all its other work, so no other client can come between.
//!
//! From cluster version 4 on, the key and the holder's lease exist together or not at all:
//!
//! - a write to the key leaves it attached (`Store::fields`), so it is removed with the lease;
//! - removing the key revokes the lease, so the holder's next renewal fails;
//! - `SWAPDB` leaves a lock under its database number.

use std::collections::BTreeSet;

use kvorum_protocol::{Class, LogIndex, LogTimeMs, What};

use crate::keyspace::KeyspaceWriter;
use crate::leases::terms;
use crate::store::leases::{Lock, Terms, id_of};
use crate::store::registry;

impl KeyspaceWriter<'_> {
    /// Gives a lock to a new lease, or queues the lease. Returns whether it holds the lock.
    pub(super) fn request_lock(&mut self, id: LogIndex, key: &[u8], value: &[u8]) -> bool {
        let lock = Lock { db_index: self.db_index(), key, value };
        self.revoke_stale_holder(lock.db_index, key);
        self.has_written = true;
        let is_free = self.store.item(lock.db_index, key).is_none()
            && self.store.leases.next_waiting(lock.db_index, key).is_none();
        if is_free {
            self.acquire(id, lock);
        } else {
            self.amend(id, |terms| Terms { lock: Some(lock), ..terms }.encode());
        }
        is_free
    }

    /// Gives the locks whose key this entry has removed to their first waiters.
    pub fn hand_over(&mut self) {
        while self.store.leases.has_vacated() {
            for name in self.store.leases.take_vacated() {
                let (db_index, key) = (name[0], &name[1..]);
                // The source of a move hands its locks over, and sends the result.
                if !self.store.slots.shows(key) {
                    continue;
                }
                self.revoke_stale_holder(db_index, key);
                if self.store.item(db_index, key).is_none()
                    && let Some(id) = self.store.leases.next_waiting(db_index, key)
                {
                    let lock = self.store.lease(id).and_then(|item| terms(item).lock);
                    let value = lock.expect("a waiter names its lock").value.to_vec();
                    self.acquire(id, Lock { db_index, key, value: &value });
                }
            }
        }
    }

    /// Revokes the lease that holds a lock if the key it created no longer exists.
    fn revoke_stale_holder(&mut self, db_index: u8, key: &[u8]) {
        let Some(id) = self.store.leases.holder(db_index, key) else { return };
        let token = self.store.lease(id).map(|lease| terms(lease).token);
        let item = self.store.item(db_index, key).filter(|item| item.lease() == Some(id));
        if item.map(|item| item.created()) != token {
            self.end_lease(id, false);
        }
    }

    /// Makes a lease the holder of a free lock, and creates the key.
    fn acquire(&mut self, id: LogIndex, Lock { db_index, key, value }: Lock<'_>) {
        let token = self.version;
        let lock =
            (self.metadata.rules().protects_locks).then_some(Lock { db_index, key, value: b"" });
        self.amend(id, |terms| Terms { token, lock, ..terms }.encode());
        self.store.put(self.version, db_index, key, None, value);
        if self.store.take_lapse() {
            self.note_at(db_index, What::Expired(key));
        }
        self.store.attach(self.version, db_index, key, id);
        self.note_at(db_index, What::Set { key, value });
        self.notify_at(db_index, Class::New, "new", key);
        self.notify_at(db_index, Class::String, "set", key);
    }

    /// Exchanges the locks of two places that `SWAPDB` exchanges, so that each lock stays under its
    /// database number. A key with the name of a lock in the other database stays too.
    pub(crate) fn keep_locks(&mut self, places: [u8; 2]) {
        if !self.metadata.rules().protects_locks || places[0] == places[1] {
            return;
        }
        let locks = places.into_iter().flat_map(|db_index| self.store.leases.locks_at(db_index));
        let (mut keys, ids): (BTreeSet<Box<[u8]>>, Vec<LogIndex>) =
            locks.map(|(key, id)| (key.into(), id)).unzip();
        keys.extend(
            places.into_iter().flat_map(|it| registry::locked_keys(self.store, it)).map(Box::from),
        );
        let other = |db_index| if db_index == places[0] { places[1] } else { places[0] };
        for id in ids {
            self.amend(id, |terms| {
                let lock = terms.lock.map(|lock| Lock { db_index: other(lock.db_index), ..lock });
                Terms { lock, ..terms }.encode()
            });
        }
        for key in keys {
            self.has_written = true;
            self.store.exchange(self.version, places, &key);
            registry::exchange_locks(self.store, self.version, places, &key);
        }
    }

    /// Writes the name of its lock into each holder's lease when cluster version 4 begins. Older
    /// versions identify the lock only as the leased key that the token's entry created.
    pub fn upgrade_locks(&mut self) {
        let leases = self.store.expiry().due_leases(LogTimeMs(u64::MAX));
        let holders = leases.filter(|lease| terms(lease).is_holder());
        let locks = holders.filter_map(|lease| {
            let (id, token) = (id_of(lease.key())?, terms(lease).token);
            let is_lock = |(db_index, key): &(u8, Box<[u8]>)| {
                self.store.item(*db_index, key).is_some_and(|item| item.created() == token)
            };
            Some((id, self.store.leased_keys().of(id).into_iter().find(is_lock)?))
        });
        for (id, (db_index, key)) in locks.collect::<Vec<_>>() {
            let lock = Some(Lock { db_index, key: &key, value: b"" });
            self.amend(id, |terms| Terms { lock, ..terms }.encode());
        }
    }
}
