//! A node's storage: the write-ahead log ([`wal`]) and the [`snapshot`] files, on the file system
//! interface of [`disk`].
//!
//! Internal crate, no stable API.
//!
//! The other modules schedule that work, as steps without threads, sockets or clocks. The server
//! runs the steps on its threads; the simulator runs them in virtual time, on failing disks.
//!
//! - [`LogQueue`]: takes records from the core, and groups them.
//! - [`GroupWriter`]: writes and syncs a group.
//! - [`GroupCommit`]: group commit, with [`Backoff`] when waiting for writers does not pay.
//! - [`SnapshotWork`]: the disk I/O for snapshots.
//! - [`reserve`]: keeps the space to get out of a full disk.
//! - [`archive`]: copies snapshots and the log for point-in-time recovery, and restores from them.
//! - [`dirty_flag`]: records that unsynced entries may have been confirmed.
//! - [`hash_secret`]: persists the secret that determines the key order.
//! - [`origin`]: recognizes a copy of a data directory.
//! - [`history_id`]: recognizes a snapshot of another cluster with the same cluster ID.
//! - [`last_stop`]: recognizes an old log of a sole voter.

pub mod archive;
pub mod dirty_flag;
pub mod disk;
mod group_commit;
mod group_writer;
pub mod hash_secret;
pub mod history_id;
pub mod last_stop;
mod log_queue;
mod on_demand;
pub mod origin;
pub mod replacement;
pub mod reserve;
pub mod snapshot;
mod snapshot_jobs;
pub mod wal;

pub use group_commit::{Backoff, GroupCommit};
pub use group_writer::{Fsync, Group, GroupWriter, LogStatus};
pub use log_queue::{GROUP_BYTES_MAX, LogQueue, LogTail};
pub use on_demand::{OnDemand, ThreadOptions};
pub use reserve::RESERVE_NAME;
pub use snapshot_jobs::{SnapshotDone, SnapshotJob, SnapshotWork};

/// Whether a file in the data directory has no fixed name, and is neither a segment nor a snapshot.
#[must_use]
pub fn is_auxiliary(name: &str) -> bool {
    disk::is_reserved_inode(name) || name.starts_with(disk::CUT_PREFIX)
}

/// Whether a file in the data directory is one that the node deletes or reuses by itself.
#[must_use]
pub fn is_budgeted(name: &str) -> bool {
    name == RESERVE_NAME || wal::is_segment_file(name) || snapshot::is_snapshot_file(name)
}
