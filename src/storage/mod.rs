//! What a node does with its disk, step by step, and without a thread, a socket or a clock of its
//! own. The server takes these steps on its threads (`net`); the simulator of the tests takes the
//! same ones in virtual time, on disks that fail.
//!
//! - [`LogQueue`]: when the core is asked for its records, and how they are grouped;
//!   [`GroupWriter`]: what becomes of a group on the disk; [`Pacing`]: how many writers a leader
//!   puts into one; [`Backoff`]: how often it waits for them in vain.
//! - [`Snapshots`]: when the state is written as a whole, and what may go then; [`SnapshotWork`]:
//!   what is done on the disk for that.
//! - [`hash_secret`]: what orders the keys, on the disk.

mod backoff;
mod group_writer;
pub mod hash_secret;
mod log_queue;
mod pacing;
mod snapshot_jobs;
mod snapshots;

pub use backoff::Backoff;
pub use group_writer::{GroupWriter, LogNews};
pub use log_queue::{GROUP_BYTES_MAX, Group, LogQueue, LogTail};
pub use pacing::Pacing;
pub use snapshot_jobs::{SnapshotDone, SnapshotJob, SnapshotWork};
pub use snapshots::{
    SnapshotCounts, SnapshotSizes, Snapshots, SnapshotsConfig, Trigger, log_bytes_min,
};
