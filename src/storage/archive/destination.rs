//! The interface through which the archiver writes to a directory or a bucket.

use kvorum_core::LogEnd;
use kvorum_protocol::Batch;

use super::error::ArchiveError;
use super::feed::{Order, Progress};
use super::inventory::Base;
use super::local::Local;
use super::point::Checkpoint;
use super::retention::Retention;

/// The writer checks this often that its files still exist, even without writes.
pub(super) const CHECK_MS: u64 = 20_000;

/// The place of an archive. Its *run* is the newest unbroken sequence of batches.
pub(super) trait Destination: Send {
    /// Reads the state of the archive if that is due, and deletes the expired files.
    /// All other methods but `close` require its success.
    fn prepare(
        &mut self,
        order: &Order,
        local: &mut Local,
        retention: &mut Retention,
    ) -> Result<Permits, ArchiveError>;

    /// Forgets the state of the archive, which is unknown after an error.
    fn close(&mut self);

    /// Whether `prepare` can follow `close` while a base is being copied.
    fn reopens_during_copy(&self) -> bool;

    /// Returns the position that the next batch must follow; `None` in an empty archive.
    fn end(&self) -> Option<LogEnd>;

    /// Updates the last restorable batch, the size, and the fields that only a bucket has.
    fn describe(&self, progress: &mut Progress);

    /// Starts a new run after `start`.
    fn restart(&mut self, start: LogEnd);

    /// Durably appends batches that follow [`end`](Destination::end), at least one.
    fn append(
        &mut self,
        batches: &[Batch],
        checkpoint: Option<Checkpoint>,
    ) -> Result<(), ArchiveError>;

    /// Returns the newest base of the run.
    fn anchor(&self) -> Option<Anchor>;

    /// Whether a snapshot that ends at `end` would be a newer base for the run.
    fn is_newer_base(&self, end: &LogEnd) -> bool;

    /// Starts to copy a base.
    fn create_base(&mut self, base: &Base) -> Result<Box<dyn BaseCopy>, ArchiveError>;

    /// Records a base whose copy has finished.
    fn add_base(&mut self, base: Base);
}

/// The work that the node may do now.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Permits {
    pub log: bool,
    pub bases: bool,
    /// Whether a run that has a base must wait for its next one.
    pub defers_base: bool,
    /// Whether `prepare` has more work without a new order.
    pub has_more: bool,
    /// Whether an empty archive has lost or replaces earlier history.
    pub is_late: bool,
    /// Whether history has been lost since the last answer.
    pub has_new_gap: bool,
    /// Whether an operation has failed that the log does not need.
    pub has_failed: bool,
}

/// The newest base of the run, and the work of restoring from it.
pub(super) struct Anchor {
    pub end: LogEnd,
    pub base_bytes: u64,
    /// The size of the segments after the base.
    pub log_bytes: u64,
}

/// A base that is being copied. Dropping it removes the partial copy.
pub(super) trait BaseCopy {
    /// Appends bytes. Calls `between` before each retry.
    fn write(&mut self, bytes: &[u8], between: &mut dyn FnMut()) -> Result<(), ArchiveError>;

    /// Makes the base durable and visible.
    fn finish(self: Box<Self>) -> Result<(), ArchiveError>;
}
