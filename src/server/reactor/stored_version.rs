//! Reacts when the node's data begins to need a higher cluster version.

use std::fmt::Display;
use std::sync::Arc;
use std::thread::JoinHandle;

use kvorum_protocol::cluster_version::{OLDEST, features_above, first_release};

use kvorum_core::Node;
use kvorum_storage::disk::Disk;
use kvorum_storage::wal;

use crate::threads;

/// Tracks the cluster version of the data directory.
pub struct StoredVersion {
    disk: Arc<dyn Disk>,
    version: u16,
    /// The thread that writes the guard file.
    writer: Option<JoinHandle<()>>,
}

impl StoredVersion {
    /// Starts at the version of an empty directory.
    pub fn new(disk: Arc<dyn Disk>) -> StoredVersion {
        StoredVersion { disk, version: OLDEST, writer: None }
    }

    /// Logs a new version, and guards the directory against older releases.
    #[inline]
    pub fn follow(&mut self, node: &Node) {
        if node.machine().versions().stored() > self.version {
            self.version = node.machine().versions().stored();
            self.on_raise(node.config().held_version);
        }
    }

    #[cold]
    fn on_raise(&mut self, held: Option<u16>) {
        let (disk, version) = (Arc::clone(&self.disk), self.version);
        let release = first_release(version).unwrap_or_default();
        let state = format!("cluster version {version}: the data needs release {release} or later");
        match held {
            None => log::info!("{state}"),
            Some(held) if held < version => {
                log::warn!("{state}; --hold-cluster-version {held} cannot lower the version");
            }
            Some(held) => log::info!(
                "{state}; --hold-cluster-version {held} disables {}",
                features_above(held)
            ),
        }
        let warn = |error: &dyn Display| {
            log::warn!(
                "older releases are not locked out of the data until the next start: {error}"
            );
        };
        let guard = move || wal::guard(&*disk, version).unwrap_or_else(|error| warn(&error));
        let spawned = threads::spawn("kvorum-guard", guard);
        self.writer = spawned.inspect_err(|error| warn(error)).ok();
    }

    /// Waits until the guard file is written. A destructor must not wait, because the shutdown time
    /// limit no longer applies when it runs.
    pub fn finish(&mut self) {
        _ = self.writer.take().map(JoinHandle::join);
    }
}
