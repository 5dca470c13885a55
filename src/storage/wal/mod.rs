//! The write-ahead log: records in segment files, with one `fdatasync` per group of records.
//! `FORMAT.md` in this directory specifies the format and its rationale.
//!
//! # Usage
//! [`open`] recovers the log and returns a [`Writer`] that appends to it. In each iteration, call
//! [`Writer::stage_all`], then [`Writer::write`] once, [`Writer::sync`] if the records must be
//! durable, and [`Writer::maintain`] for maintenance (the next segment, marks). Call
//! [`Writer::close`] at shutdown. A [`Fetcher`] can read durable records concurrently.
//!
//! # Guarantees
//! - After any crash, recovery returns every record that [`Writer::sync`] reported, intact and in
//!   order, or it fails and names the damaged location. Of the unsynced records, it returns an
//!   unmodified and possibly empty prefix.
//! - A write or sync error is fatal ([`WalError::is_fatal`]). A full disk is not, and
//!   [`Writer::room`] reports it before any data is lost.
//!
//! # Caveats
//! Corruption of the last synced group can look like a torn write until another record follows it.
//! Recovery then keeps its bytes in a file. To close this gap, [`Writer::maintain`] appends a
//! *mark* record after one idle second, as do [`Writer::close`] and recovery. A mark follows only
//! synced records, so with `--fsync never` the gap can stay open for long.

mod dump;
mod error;
mod fetch;
mod guard;
mod identity;
mod layout;
mod reader;
mod record;
mod recovery;
mod repair;
mod salvage;
mod scan;
mod sealed;
mod spare;
mod state;
mod tail;
mod writer;
mod zeros;

pub use dump::{Summary, Tail, catalog_names, dump, outline, print_batch, verify};
pub use error::{Fault, RecordDefect, WalError};
pub use fetch::Fetcher;
pub use guard::guard;
pub(crate) use identity::with_checksum;
pub use identity::{IDENTITY_NAME, Identity};
pub use layout::footprint;
pub use layout::segment_name;
pub use reader::read_identity;
pub use record::RecordView;
pub use recovery::{Cut, Recovered, RecoverySink, open};
pub use repair::{Repair, diagnose, last_entry};
pub(crate) use salvage::agrees_with;
pub use salvage::{Remainder, Salvaged, continues_from, owner, read_committed, salvage};
pub use state::{Discontinuity, LogState};
pub use writer::{SyncJob, Writer};

use kvorum_protocol::ClusterId;
use kvorum_protocol::limits::{BATCH_BYTES_MAX, BATCH_BYTES_SOFT, LOG_BYTES_BETWEEN_SNAPSHOTS_MAX};

use crate::disk::BLOCK_BYTES;

/// Whether a name is that of a segment, including one that is being prepared.
pub(crate) fn is_segment_file(name: &str) -> bool {
    name == spare::SPARE_TMP_NAME
        || matches!(layout::FileName::parse(name), layout::FileName::Segment(_))
}

/// Lowers the limits of [`WalConfig`] to suit the disk. The default takes the least space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogBudget {
    /// See [`WalConfig::segment_bytes_max`].
    pub segment_bytes_max: u64,
    /// See [`WalConfig::recycle_bytes_max`].
    pub recycle_bytes_max: u64,
    /// How new segments treat the file `reserve`.
    pub reserve: ReserveUse,
    /// Whether segments that are longer than new ones are replaced: the spare at once, and the
    /// active one when a snapshot covers it. That withdraws capacity, so it is set only while the
    /// core accepts no batches, and the first budget after that must clear it.
    pub replaces_oversized: bool,
}

/// The rules by which new segments get space on a full disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReserveUse {
    /// The space that they leave for the reserve, even while the file does not hold it.
    pub kept_bytes: u64,
    /// Whether they may shrink the reserve to that size.
    pub may_shrink: bool,
}

/// Settings of the log.
#[derive(Clone, Debug)]
pub struct WalConfig {
    /// The identity to write into an empty directory. For an existing directory, only the node ID
    /// is compared, and the stored identity is used.
    pub identity: Identity,
    /// Refuse a directory of any other cluster.
    pub cluster: Option<ClusterId>,
    /// The last index covered by a snapshot, or 0. The log may omit entries up to this index.
    pub snapshot_index: kvorum_protocol::LogIndex,
    /// Length of the first segment, in bytes; each next one is twice as long.
    pub segment_bytes_min: u64,
    /// Length from which segments stop growing, in bytes.
    pub segment_bytes_max: u64,
    /// The size of the largest batch that every segment can hold. A larger one waits for a longer
    /// segment.
    pub batch_bytes_max: usize,
    /// Bytes reserved for term and vote records when batches are rejected for lack of space.
    pub reserve_bytes: u64,
    /// The maximum total size of released segments kept for recycling, in bytes.
    pub recycle_bytes_max: u64,
    /// Prepare segments on a background thread. Otherwise [`Writer::maintain`] prepares them.
    pub prepare_in_background: bool,
    /// While groups average at least this size, new segments are allocated but not zero-filled: the
    /// zeros would cost more than the metadata updates that they avoid.
    pub large_group_bytes: u64,
}

impl WalConfig {
    /// The defaults: segments of 4 to 64 MiB, prepared in the background.
    #[must_use]
    pub fn new(identity: Identity) -> WalConfig {
        WalConfig {
            identity,
            cluster: None,
            snapshot_index: kvorum_protocol::LogIndex(0),
            segment_bytes_min: 4 << 20,
            segment_bytes_max: 64 << 20,
            batch_bytes_max: BATCH_BYTES_SOFT + kvorum_protocol::limits::VALUE_BYTES_ORDINARY,
            reserve_bytes: 256 << 10,
            recycle_bytes_max: LOG_BYTES_BETWEEN_SNAPSHOTS_MAX,
            prepare_in_background: true,
            large_group_bytes: 64 << 10,
        }
    }

    /// Length of the segment with this number, in bytes.
    fn segment_bytes(&self, sequence: u64) -> u64 {
        let doublings = u32::try_from(sequence.saturating_sub(1)).unwrap_or(u32::MAX).min(20);
        let grown = (self.segment_bytes_min << doublings).min(self.segment_bytes_max);
        let needed =
            layout::SEGMENT_HEADER_BYTES as u64 + self.largest_batch() + self.reserve_bytes;
        grown.max(needed).next_multiple_of(BLOCK_BYTES as u64)
    }

    /// Returns whether a segment of size `bytes`, filled up to `offset`, soon needs a successor: it
    /// is half full, or the largest batch may not fit.
    fn needs_next(&self, bytes: u64, offset: u64) -> bool {
        bytes - offset < (bytes / 2).max(self.largest_batch() + self.reserve_bytes)
    }

    /// Returns the segment space that the largest batch uses.
    fn largest_batch(&self) -> u64 {
        footprint(self.batch_bytes_max.min(BATCH_BYTES_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_segment_is_needed_before_a_large_batch_would_wait_for_it() {
        let identity = Identity::random(kvorum_protocol::NodeId(1), None);
        let config = WalConfig { batch_bytes_max: 20 << 20, ..WalConfig::new(identity) };
        let needs_next = |used: u64| config.needs_next(64 << 20, used << 20);
        assert!(!needs_next(0) && !needs_next(31) && needs_next(33));
        let config = WalConfig { batch_bytes_max: 50 << 20, ..config.clone() };
        let needs_next = |used: u64| config.needs_next(64 << 20, used << 20);
        assert!(!needs_next(13) && needs_next(15));
    }
}
