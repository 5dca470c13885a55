//! Decides when to defragment the store.
//!
//! The allocator can return a page to the kernel only if no item is left on it. Removing keys, or
//! rewriting them with another size, leaves many pages nearly empty. New writes of the same size
//! would fill them, so a pass waits until the writes have subsided, unless the waste endangers the
//! memory limit.

use std::time::Duration;

use kvorum_core::{Instant, Node};
use kvorum_protocol::LogIndex;
use kvorum_state::store::tier::Tier;

use crate::allocator::release_free_memory;
use crate::stats::process::resident_bytes;

/// The time from an entry to the next check.
const CHECK_DELAY: Duration = Duration::from_secs(4);

/// The time between two checks of a busy node.
const BUSY_INTERVAL: Duration = Duration::from_millis(50);

/// The node counts as busy if it applies more entries within [`CHECK_DELAY`].
const QUIET_ENTRIES_MAX: u64 = 4000;

/// A pass must be able to free this much, and an eighth of the data.
const WASTE_BYTES_MIN: u64 = 16 << 20;

/// A busy node tolerates this overhead, which includes the program, and an eighth of its limit.
const BUSY_OVERHEAD_BYTES: u64 = 32 << 20;

/// Compares the resident memory with the size of the data after writes.
pub struct Defragmenter {
    /// `NEVER` while no entry has been applied since the last check.
    check_at: Instant,
    busy_check_at: Instant,
    /// The applied index at the last check.
    applied: LogIndex,
    /// The overhead that the last pass could not free. `None` until it is measured.
    unfreed_bytes: Option<u64>,
}

impl Defragmenter {
    pub fn new() -> Defragmenter {
        Defragmenter {
            check_at: Instant::NEVER,
            busy_check_at: Instant::default(),
            applied: LogIndex(0),
            unfreed_bytes: Some(0),
        }
    }

    /// Returns the time of the next check.
    pub fn deadline(&self) -> Instant {
        self.check_at
    }

    /// Starts a pass if a check is due and finds enough waste. The `search_bytes` are in use.
    #[inline]
    pub fn check(&mut self, now: Instant, node: &mut Node, search_bytes: usize) {
        let entries = node.applied().0.saturating_sub(self.applied.0);
        if self.check_at == Instant::NEVER && entries > 0 {
            self.check_at = now.after(CHECK_DELAY);
        }
        if now >= self.check_at {
            self.applied = node.applied();
            let is_done =
                self.examine(node, search_bytes, entries <= QUIET_ENTRIES_MAX) && entries == 0;
            self.check_at = if is_done { Instant::NEVER } else { now.after(CHECK_DELAY) };
        } else if entries > 0 && now >= self.busy_check_at && node.config().memory_max.is_some() {
            self.busy_check_at = now.after(BUSY_INTERVAL);
            self.examine(node, search_bytes, false);
        }
    }

    /// Returns whether no pass is running or needed.
    #[inline(never)]
    fn examine(&mut self, node: &mut Node, search_bytes: usize, is_quiet: bool) -> bool {
        if node.store().needs_maintenance() || node.store().maintenance.is_defragmenting() {
            return false;
        }
        let resident = Tier::of(node.store()).map(Tier::resident_bytes);
        let state_bytes = || node.state().bytes() + node.store().key_index_bytes();
        let data_bytes = resident.unwrap_or_else(state_bytes) as u64;
        let log_bytes = node.raft().log().memory_bytes().max(node.state().history.bytes());
        let caches = (log_bytes + search_bytes) as u64;
        let overhead = || resident_bytes().unwrap_or(0).saturating_sub(data_bytes + caches);
        let limit = node.config().memory_max.filter(|_| resident.is_none());
        let tolerated = match is_quiet {
            true => 0,
            false => BUSY_OVERHEAD_BYTES + limit.map_or(data_bytes, |it| it.max(data_bytes) / 8),
        };
        let mut overhead_bytes = overhead();
        // A busy process keeps free pages for half a minute, and they are no waste.
        let is_suspect = overhead_bytes > tolerated && self.has_grown(data_bytes, overhead_bytes);
        if !is_quiet && (is_suspect || self.unfreed_bytes.is_none()) {
            release_free_memory();
            overhead_bytes = overhead();
        }
        let starts = self.is_worth_a_pass(data_bytes, overhead_bytes, tolerated);
        if starts {
            node.host().defragment();
        }
        !starts
    }

    /// Whether the overhead has grown enough since the last pass.
    fn has_grown(&self, data_bytes: u64, overhead_bytes: u64) -> bool {
        let growth = overhead_bytes.saturating_sub(self.unfreed_bytes.unwrap_or(overhead_bytes));
        growth > WASTE_BYTES_MIN.max(data_bytes / 8)
    }

    /// Whether to start a pass. If so, the next call measures its result.
    fn is_worth_a_pass(&mut self, data_bytes: u64, overhead_bytes: u64, tolerated: u64) -> bool {
        let is_worth_it = overhead_bytes > tolerated && self.has_grown(data_bytes, overhead_bytes);
        let unfreed_bytes = self.unfreed_bytes.map_or(overhead_bytes, |it| it.min(overhead_bytes));
        self.unfreed_bytes = (!is_worth_it).then_some(unfreed_bytes);
        is_worth_it
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pass_is_not_repeated_for_overhead_that_it_could_not_free() {
        let mut defragmenter = Defragmenter::new();
        let overheads_mib = [10, 200, 150, 150, 160, 20, 60, 20];
        let passes = overheads_mib.map(|mib| defragmenter.is_worth_a_pass(200 << 20, mib << 20, 0));
        assert_eq!(passes, [false, true, false, false, false, false, true, false]);
    }
}
