//! How much the node's own log is certain to take.
//!
//! What is given to the log beyond its room may have to wait for a segment that can not be made,
//! on a full disk, and every later record waits behind it: terms and votes, too.

/// Room that a record takes in the log beyond its body: its header, and the rest of a disk block.
pub const RECORD_OVERHEAD_BYTES: u64 = 2 * 4096;

/// The segment of the log behind the one that is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum NextSegment {
    /// It is there, and counts as room.
    Ready,
    /// It is being made, and nobody knows yet whether it can be.
    Coming,
    /// It could not be made, or not as long as a batch needs it; most likely for want of space.
    /// That is tried again.
    Lacking,
}

/// Room in the log, for what is not sealed yet.
#[derive(Clone, Copy, Debug)]
pub struct Room {
    bytes: u64,
    next: NextSegment,
    wanted_bytes: Option<usize>,
}

impl Room {
    /// These bytes are certain; what comes next is not known yet.
    pub fn new(bytes: u64) -> Room {
        Room { bytes, next: NextSegment::Coming, wanted_bytes: None }
    }

    /// The log takes `bytes` behind what it has seen; `unseen_bytes` are still on their way to it.
    pub fn set(&mut self, bytes: u64, unseen_bytes: u64, next: NextSegment) {
        (self.bytes, self.next) = (bytes.saturating_sub(unseen_bytes), next);
    }

    /// Whether a batch of `batch_bytes` is certain to find its place.
    #[inline]
    pub fn holds(&self, batch_bytes: usize) -> bool {
        batch_bytes as u64 + RECORD_OVERHEAD_BYTES <= self.bytes
    }

    /// Whether two batches are.
    pub fn holds_both(&self, one_bytes: usize, other_bytes: usize) -> bool {
        (one_bytes + other_bytes) as u64 + 2 * RECORD_OVERHEAD_BYTES <= self.bytes
    }

    /// As [`holds`](Room::holds), for a batch that waits otherwise. The log hears of that: the
    /// batch may be too large for its next segment, and would never find more room.
    #[inline]
    pub fn ask(&mut self, batch_bytes: usize) -> bool {
        let holds = self.holds(batch_bytes);
        if !holds && self.next == NextSegment::Ready {
            self.wanted_bytes = self.wanted_bytes.max(Some(batch_bytes));
        }
        holds
    }

    /// The largest batch that has asked in vain since the last call.
    pub fn take_wanted(&mut self) -> Option<usize> {
        self.wanted_bytes.take()
    }

    /// A batch is on its way to the log.
    pub fn use_up(&mut self, batch_bytes: usize) {
        let bytes = batch_bytes as u64 + RECORD_OVERHEAD_BYTES;
        self.bytes = self.bytes.saturating_sub(bytes);
    }

    /// Whether more room may not come.
    #[inline]
    pub fn is_last(&self) -> bool {
        self.next == NextSegment::Lacking
    }
}
