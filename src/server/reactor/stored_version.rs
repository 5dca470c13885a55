//! Records the cluster version and the history ID of the node's data in files of their own.

use std::fmt::Display;
use std::sync::Arc;
use std::thread::JoinHandle;

use kvorum_protocol::cluster_version::{OLDEST, first_release};

use kvorum_core::Node;
use kvorum_state::metadata::RESTORED;
use kvorum_storage::disk::Disk;
use kvorum_storage::{history_id, last_stop, origin, wal};

use crate::threads;

/// Tracks the cluster version of the data directory.
pub struct StoredVersion {
    disk: Arc<dyn Disk>,
    version: u16,
    history_id: u64,
    /// The threads that write the files.
    writers: Vec<JoinHandle<()>>,
}

impl StoredVersion {
    /// Starts at the version of an empty directory.
    pub fn new(disk: Arc<dyn Disk>) -> StoredVersion {
        StoredVersion { disk, version: OLDEST, history_id: RESTORED, writers: Vec::new() }
    }

    /// Logs a new version, and guards the directory against older releases.
    #[inline]
    pub fn follow(&mut self, node: &Node) {
        if node.replicated().versions().stored() > self.version {
            self.version = node.replicated().versions().stored();
            self.on_raise(node.config().held_version);
        }
        if node.state().metadata.history_id > self.history_id {
            self.on_history_id(node);
        }
    }

    #[cold]
    fn on_history_id(&mut self, node: &Node) {
        let (id, index) = (node.state().metadata.history_id, node.applied());
        self.history_id = id;
        self.write("the history ID is not stored", move |disk| history_id::keep(disk, id, index));
    }

    #[cold]
    fn on_raise(&mut self, held: Option<u16>) {
        let version = self.version;
        let release = first_release(version).unwrap_or_default();
        let state = format!("cluster version {version}: the data needs release {release} or later");
        match held {
            None => log::info!("{state}"),
            Some(held) if held < version => {
                log::warn!("{state}; --hold-cluster-version {held} cannot lower the version");
            }
            Some(held) => log::info!("{state}; --hold-cluster-version {held} is set"),
        }
        let loss = "older releases are not locked out of the data";
        self.write(loss, move |disk| wal::guard(disk, version));
    }

    /// Outdates the copies of the directory, and records the end of a sole voter's closed log.
    pub fn note_stop(&self, node: &Node) {
        // A copy that could not store its dirty flag must be recognized again.
        if !origin::is_copy(&*self.disk) {
            _ = origin::renew(&*self.disk);
        }
        if node.leads()
            && node.raft().voters().len() == 1
            && let Err(error) = last_stop::keep(&*self.disk, node.raft().log().committed())
        {
            log::debug!("cannot write {}: {error}", self.disk.path(last_stop::NAME).display());
        }
    }

    /// Starts to write a file. `loss` describes the consequence of a failure.
    fn write<E: Display>(
        &mut self,
        loss: &'static str,
        write: impl FnOnce(&dyn Disk) -> Result<(), E> + Send + 'static,
    ) {
        let disk = Arc::clone(&self.disk);
        let warn = move |error: &dyn Display| log::warn!("{loss} until the next start: {error}");
        let write = move || write(&*disk).unwrap_or_else(|error| warn(&error));
        self.writers.extend(threads::spawn("kvorum-guard", write).inspect_err(|it| warn(it)));
    }

    /// Waits until the files are written. A destructor must not wait, because the shutdown time
    /// limit no longer applies when it runs.
    pub fn finish(&mut self) {
        self.writers.drain(..).for_each(|writer| _ = writer.join());
    }
}
