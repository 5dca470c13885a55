//! Reacts when the node's data begins to need a higher cluster version.

use std::sync::Arc;
use std::thread;

use kvorum_protocol::cluster_version::{OLDEST, features_above, first_release};

use crate::core::Node;
use crate::disk::Disk;
use crate::wal;

/// Tracks the cluster version of the data directory.
pub struct StoredVersion {
    disk: Arc<dyn Disk>,
    version: u16,
}

impl StoredVersion {
    /// Starts at the version of an empty directory.
    pub fn new(disk: Arc<dyn Disk>) -> StoredVersion {
        StoredVersion { disk, version: OLDEST }
    }

    /// Logs a new version, and guards the directory against older releases.
    #[inline]
    pub fn follow(&mut self, node: &Node) {
        if node.stored_version() > self.version {
            self.version = node.stored_version();
            self.on_raise(node.config().held_version);
        }
    }

    #[cold]
    fn on_raise(&self, held: Option<u16>) {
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
        let warn = |error| {
            log::warn!(
                "cannot mark the data directory against older releases: {error}; the next start \
                 tries again"
            );
        };
        let guard = move || wal::guard(&*disk, version).unwrap_or_else(warn);
        if let Err(error) = thread::Builder::new().name("kvorum-guard".into()).spawn(guard) {
            warn(error);
        }
    }
}
