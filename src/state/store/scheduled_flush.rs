//! The times at which databases will be flushed.
//!
//! Each is a record in [`SETTINGS`]. It names a store index, so it stays with its keys through
//! `SWAPDB`, as their TTLs do. The record has an entry in [`FieldExpiry`](super::FieldExpiry),
//! which entries, reads and the leader's timer already check.

use kvorum_protocol::limits::{DATABASES, SETTINGS};
use kvorum_protocol::{LogIndex, LogTimeMs};

use super::{EncodedItem, Item, Store};

/// The key of a record, before the byte of the store index. The value is the time, as a `u64`.
const PREFIX: &[u8] = b"flush:";

impl EncodedItem<'_> {
    /// Returns a store index and the time of its flush, if the item is such a record.
    #[must_use]
    pub fn scheduled_flush(&self) -> Option<(u8, LogTimeMs)> {
        match (self.fields.database, self.key.strip_prefix(PREFIX)?) {
            (SETTINGS, &[db_index]) if db_index < DATABASES => {
                Some((db_index, LogTimeMs(u64::from_le_bytes(self.value.try_into().ok()?))))
            }
            _ => None,
        }
    }
}

fn key_of(db_index: u8) -> Vec<u8> {
    [PREFIX, &[db_index]].concat()
}

impl Store {
    /// Whether the database at a store index has a scheduled flush.
    pub(crate) fn has_scheduled_flush(&self, db_index: u8) -> bool {
        self.item(SETTINGS, &key_of(db_index)).is_some()
    }

    /// Sets or cancels the time at which the database at a store index is flushed.
    pub(crate) fn schedule_flush(
        &mut self,
        version: LogIndex,
        db_index: u8,
        at: Option<LogTimeMs>,
    ) {
        let key = key_of(db_index);
        if let Some(former) = self.remove(SETTINGS, &key) {
            self.field_expiry.remove(&former);
        }
        if let Some(LogTimeMs(ms)) = at {
            let fields = self.fields(version, SETTINGS, None, None);
            let record = Item::new(version, &fields, &key, &ms.to_le_bytes());
            self.field_expiry.insert(&record);
            self.insert(self.table.hash_of(&record), record);
        }
    }
}
