//! Tracks the guaranteed capacity of the local log.
//!
//! A record beyond that capacity may need a new segment, which cannot be created on a full disk. It
//! would then block all later records, including terms and votes.

/// Log space that a record needs in addition to its body: the header and padding to a disk block.
pub const RECORD_OVERHEAD_BYTES: u64 = 2 * 4096;

/// The state of the next log segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum NextSegment {
    /// It exists and counts as capacity.
    Ready,
    /// It is being created, which may still fail.
    Coming,
    /// It could not be created, or not large enough for a batch, most likely because the disk is
    /// full. Creation is retried.
    Lacking,
}

/// The log capacity left for batches that are not sealed yet.
#[derive(Clone, Copy, Debug)]
pub struct LogCapacity {
    bytes: u64,
    next: NextSegment,
    wanted_bytes: Option<usize>,
}

impl LogCapacity {
    /// Starts with `bytes` of capacity, and the next segment still pending.
    pub fn new(bytes: u64) -> LogCapacity {
        LogCapacity { bytes, next: NextSegment::Coming, wanted_bytes: None }
    }

    /// Sets the capacity to the `bytes` that the log reports, minus the `unseen_bytes` still queued
    /// for it.
    pub fn set(&mut self, bytes: u64, unseen_bytes: u64, next: NextSegment) {
        self.bytes = bytes.saturating_sub(unseen_bytes);
        self.next = next;
    }

    /// Whether a batch of `batch_bytes` is guaranteed to fit.
    #[inline]
    pub fn holds(&self, batch_bytes: usize) -> bool {
        batch_bytes as u64 + RECORD_OVERHEAD_BYTES <= self.bytes
    }

    /// Whether two batches are guaranteed to fit.
    pub fn holds_both(&self, one_bytes: usize, other_bytes: usize) -> bool {
        (one_bytes + other_bytes) as u64 + 2 * RECORD_OVERHEAD_BYTES <= self.bytes
    }

    /// Like [`holds`](LogCapacity::holds), but records the size of a batch that does not fit. The
    /// batch may be larger than the next segment, and would otherwise wait forever.
    #[inline]
    pub fn request(&mut self, batch_bytes: usize) -> bool {
        let holds = self.holds(batch_bytes);
        if !holds && self.next == NextSegment::Ready {
            self.wanted_bytes = self.wanted_bytes.max(Some(batch_bytes));
        }
        holds
    }

    /// Takes the size of the largest batch that did not fit since the last call.
    pub fn take_wanted(&mut self) -> Option<usize> {
        self.wanted_bytes.take()
    }

    /// Subtracts a sealed batch from the capacity.
    pub fn use_up(&mut self, batch_bytes: usize) {
        let bytes = batch_bytes as u64 + RECORD_OVERHEAD_BYTES;
        self.bytes = self.bytes.saturating_sub(bytes);
    }

    /// Returns the capacity.
    #[inline]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the capacity, if no further one can be expected.
    #[inline]
    pub fn last_bytes(&self) -> Option<u64> {
        self.is_last().then_some(self.bytes)
    }

    /// Whether no further capacity can be expected.
    #[inline]
    pub fn is_last(&self) -> bool {
        self.next == NextSegment::Lacking
    }
}
