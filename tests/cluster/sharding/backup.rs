//! Backup, restore, export and import of a sharded store.
