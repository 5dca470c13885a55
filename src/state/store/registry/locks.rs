//! The records of locks. Other commands delete a key without its record, so a record counts only
//! while the key that it was written for exists.

use kvorum_protocol::LogIndex;
use siphasher::sip::SipHasher13;

use super::{Kind, Lock, Record};
use crate::store::{Item, Store};

impl Lock {
    /// Returns the name of a key's record. It starts with a hash, so that the neighbours of a lock
    /// are a random sample of all locks.
    pub(crate) fn name(db_index: u32, key: &str) -> String {
        let hash = SipHasher13::new().hash(key.as_bytes()) >> 32;
        format!("{}{hash:x} {db_index} {key}", Lock::PREFIX)
    }

    /// Whether an item with its name is the key that was acquired, and not a later one.
    pub(super) fn belongs_to(&self, item: &Item) -> bool {
        self.created == item.created().0 && item.is_string()
    }

    /// Returns its key, unless that has been deleted.
    pub(crate) fn item<'s>(&self, store: &'s Store) -> Option<&'s Item> {
        let item = store.item(self.db_index.try_into().ok()?, self.key.as_bytes());
        item.filter(|item| self.belongs_to(item))
    }

    pub(crate) fn is_delayed(&self, store: &Store) -> bool {
        self.delayed_until_ms > store.time().0
    }
}

/// Returns the keys at a store index that have a holder or a lock delay.
pub(crate) fn locked_keys(store: &Store, db_index: u8) -> impl Iterator<Item = &[u8]> {
    let locks = store.registry.all::<Lock>().filter(move |it| it.db_index == u32::from(db_index));
    locks
        .filter(|it| it.is_delayed(store) || !it.session.is_empty() && it.item(store).is_some())
        .map(|it| it.record.key.as_bytes())
}

/// Exchanges the records of a key whose items are [exchanged](Store::exchange).
pub(crate) fn exchange_locks(store: &mut Store, version: LogIndex, places: [u8; 2], key: &[u8]) {
    let Ok(key) = str::from_utf8(key) else { return };
    let [one, other] = places.map(|db_index| store.deregister(&Lock::name(db_index.into(), key)));
    for (db_index, record) in places.into_iter().zip([other, one]) {
        if let Some(Record::Lock(lock)) = record {
            store.register(version, Lock { db_index: db_index.into(), ..lock }.into());
        }
    }
}
