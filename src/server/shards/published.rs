//! A copy of the map for the console's threads.

use std::sync::{Arc, Mutex, PoisonError};

use kvorum_protocol::shards::Map;

/// The latest map, with only the verified members, because the console sends them passwords.
/// The lock is held only to copy or replace a pointer.
#[derive(Clone, Debug, Default)]
pub struct PublishedMap(Arc<Mutex<Option<Arc<Map>>>>);

impl PublishedMap {
    /// Returns the map, or `None` if the cluster is not sharded.
    pub fn get(&self) -> Option<Arc<Map>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn set(&self, map: Map) {
        let map = Some(Arc::new(map));
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = map;
    }
}
