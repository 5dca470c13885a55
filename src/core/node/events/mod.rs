//! The events through which the shell changes a [`Node`], grouped by their source.
//!
//! The shell gets no mutable access to Raft or the state, so these handles, the requests and the
//! peers' messages are all the inputs of the core.

mod clients;
mod cluster;
mod host;
mod settings;
mod storage;

use super::Node;

pub use clients::ClientEvents;
pub use cluster::ClusterEvents;
pub use host::HostEvents;
pub use settings::SettingEvents;
pub use storage::StorageEvents;

impl Node {
    /// Returns the handle for searches, listings, histories and timing.
    #[inline]
    pub fn clients(&mut self) -> ClientEvents<'_> {
        ClientEvents(self)
    }

    /// Returns the handle for the state of other members, and for leadership transfers.
    #[inline]
    pub fn cluster(&mut self) -> ClusterEvents<'_> {
        ClusterEvents(self)
    }

    /// Returns the handle for the machine's resources, conditions and clocks.
    #[inline]
    pub fn host(&mut self) -> HostEvents<'_> {
        HostEvents(self)
    }

    /// Returns the handle for changes of settings.
    #[inline]
    pub fn settings(&mut self) -> SettingEvents<'_> {
        SettingEvents(self)
    }

    /// Returns the handle for the log and the snapshots.
    #[inline]
    pub fn storage(&mut self) -> StorageEvents<'_> {
        StorageEvents(self)
    }

    /// Switches a bug on.
    #[cfg(feature = "seeded-bugs")]
    pub fn seed_bug(&mut self, bug: kvorum_crash::injected_bugs::Bug) {
        self.replicated.seed_bug(bug);
    }

    /// Corrupts the state by deleting a key without a log entry.
    #[cfg(feature = "seeded-bugs")]
    pub fn lose_key(&mut self, key: &[u8]) {
        self.replicated.state.store.delete(key);
    }
}
