//! Provides the checks with which `EXEC` guards the keys that were missing at their `WATCH`.

use kvorum_commands::{MissingKey, WatchToken, missing_stamp};
use kvorum_protocol::LogIndex;

use crate::State;

impl State {
    /// Tracks a key at this node for as long as the returned token exists. It must be called before
    /// the `WATCH` executes.
    #[must_use]
    pub fn track_key(&self, database: u8, key: &[u8]) -> WatchToken {
        self.store.watched_keys.borrow_mut().track(self.metadata.db_index(database), key)
    }

    /// Returns the version that an `EXEC` from this node must expect of a missing key.
    #[must_use]
    pub fn stamp_of_missing(&self, missing: &MissingKey<'_>) -> LogIndex {
        let &MissingKey { database, key, token, since } = missing;
        let db_index = self.metadata.db_index(database);
        let appeared = self.store.watched_keys.borrow().appeared(db_index, key, token);
        if appeared.is_none_or(|appeared| appeared > since) {
            // Older cluster versions fail this check too, because no key has such a version.
            return missing_stamp(since);
        }
        if !self.metadata.rules().watch_detects_passing_keys {
            return LogIndex(0);
        }
        missing_stamp(LogIndex(self.store.applied().0 - u64::from(self.slice.is_midway())))
    }
}
