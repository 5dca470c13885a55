//! Keeps the expired fields of hashes during an [import](crate::import).
//!
//! Commands assume that a hash has no expired field, so fields are removed on time even during the
//! hold. The hash as it was before is kept under another name, as a key that has already expired.
//! This copy is thus invisible, is part of snapshots, is flushed and swapped with its database, and
//! is removed when the hold ends. An import transaction puts it back before a command names the
//! hash. A large copy shares its memory with the hash.

use kvorum_collections::CollectionRef;
use kvorum_commands::{HELD_HASH_SUFFIX, IMPORT_RECORD};
use kvorum_protocol::LogTimeMs;
use kvorum_protocol::limits::{DATABASES, KEY_BYTES_MAX, SETTINGS};

use crate::import::is_holding;
use crate::keyspace::KeyspaceWriter;
use crate::store::Item;

/// The expiry time of a held copy.
const LONG_AGO: LogTimeMs = LogTimeMs(1);

/// The field in which a held copy keeps the expiry time of its key.
const DEADLINE_FIELD: &[u8] = HELD_HASH_SUFFIX;

impl KeyspaceWriter<'_> {
    /// Keeps a copy of a hash whose expired fields are about to be removed, unless there is one.
    pub(crate) fn hold_hash(&mut self, db_index: u8, key: &[u8]) {
        if !is_holding(self.store, self.store.time()) {
            return;
        }
        let name = [key, HELD_HASH_SUFFIX].concat();
        if name.len() > KEY_BYTES_MAX || self.store.item(db_index, &name).is_some() {
            // Without the copy the import could write wrong values, so it must stop.
            self.store.remove(SETTINGS, IMPORT_RECORD);
            return;
        }
        self.store.clock.suspend_expiry();
        let is_held = self.store.item(db_index, &name).is_some();
        self.store.clock.resume_expiry();
        let Some(item) = self.store.item(db_index, key).filter(|_| !is_held) else { return };
        let Some(mut copy) = item.collection().map(|hash| hash.to_owned()) else { return };
        let deadline = item.deadline().map(|deadline| deadline.0.to_le_bytes());
        copy.hash_mut().insert(DEADLINE_FIELD, deadline.as_ref().map_or(&[], |it| it), None);
        let (written, hash) = (item.version(), self.store.table.hash_in(db_index, &name));
        let held = (db_index, &*name);
        self.store.put_collection(hash, self.version, held, Some(LONG_AGO), copy.as_ref());
        if self.metadata.rules().prunes_imports {
            // `IMPORT PRUNE` needs the version of the last write.
            self.store.clock.suspend_expiry();
            self.store
                .update_fields(self.version, db_index, &name, |fields| fields.created = written);
            self.store.clock.resume_expiry();
        }
    }

    /// Replaces `key` with its held copy. Below cluster version 9, it does so in each database.
    pub(crate) fn restore_held_hashes(&mut self, key: &[u8]) {
        if self.store.deadlines.first().is_none_or(|first| first > LONG_AGO) {
            return;
        }
        let name = [key, HELD_HASH_SUFFIX].concat();
        let selected = self.db_index()..self.db_index() + 1;
        let databases = if self.metadata.rules().prunes_imports { selected } else { 0..DATABASES };
        for db_index in databases {
            let item =
                self.store.databases.has_items(db_index).then(|| self.store.item(db_index, &name));
            let item = item.flatten().filter(|item| item.deadline() == Some(LONG_AGO));
            let Some(copy) = item.and_then(Item::collection).and_then(CollectionRef::hash) else {
                continue;
            };
            let Some(field) = copy.get(DEADLINE_FIELD).filter(|_| copy.len() > 1) else { continue };
            let deadline = field.value.try_into().ok().map(u64::from_le_bytes).map(LogTimeMs);
            let mut copy = CollectionRef::from(copy).to_owned();
            self.store.remove(db_index, &name);
            copy.hash_mut().remove(DEADLINE_FIELD);
            let hash = self.store.table.hash_in(db_index, key);
            self.store.put_collection(hash, self.version, (db_index, key), deadline, copy.as_ref());
            self.has_written = true;
        }
    }
}
