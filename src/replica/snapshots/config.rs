//! The settings of snapshots.

use kvorum_protocol::limits::{
    LOG_BYTES_BETWEEN_SNAPSHOTS_MIN, LOG_BYTES_BETWEEN_SNAPSHOTS_ROOMY, OLDER_SNAPSHOT_BYTES_MAX,
};
use kvorum_storage::snapshot::SnapshotInfo;

use super::IncrementalConfig;

/// When to take a snapshot.
#[derive(Clone, Copy, Debug)]
pub struct Trigger {
    /// Log growth, in percent of the data set's size.
    pub log_percent: u64,
    /// Minimum log growth.
    pub log_bytes_min: u64,
}

/// Returns the `log_bytes_min` for a disk with `free_bytes` of free space.
#[must_use]
pub fn log_bytes_min(free_bytes: u64) -> u64 {
    let share = free_bytes / 16;
    share.clamp(LOG_BYTES_BETWEEN_SNAPSHOTS_MIN, LOG_BYTES_BETWEEN_SNAPSHOTS_ROOMY)
}

/// Slice, chunk and retention sizes. The default is for servers.
#[derive(Clone, Copy, Debug)]
pub struct SnapshotSizes {
    /// Session table slots scanned per slice.
    pub slice_sessions: usize,
    /// Cells of the key table's buckets scanned per slice.
    pub slice_buckets: usize,
    /// Approximate bytes copied per slice: tens of microseconds, which keeps request latency low.
    pub slice_bytes: usize,
    /// Bytes per disk write.
    pub chunk_bytes: usize,
    /// An older snapshot is kept only if it and the log after it fit in this size.
    pub older_bytes_max: u64,
}

impl Default for SnapshotSizes {
    fn default() -> SnapshotSizes {
        SnapshotSizes {
            slice_sessions: 256,
            slice_buckets: 512,
            slice_bytes: 128 << 10,
            chunk_bytes: 256 << 10,
            older_bytes_max: OLDER_SNAPSHOT_BYTES_MAX,
        }
    }
}

/// Snapshot settings, and the state found at startup.
pub struct SnapshotsConfig {
    /// When snapshots are taken.
    pub trigger: Trigger,
    /// Slice, chunk and retention sizes.
    pub sizes: SnapshotSizes,
    /// Whether they refer to the cold values.
    pub incremental: IncrementalConfig,
    /// Existing snapshots, newest first.
    pub kept: Vec<SnapshotInfo>,
    /// Bytes of log after the newest snapshot.
    pub log_bytes: u64,
}
