//! Decides when to defragment the store.
//!
//! The allocator can return a page to the kernel only if no item is left on it. Removing keys, or
//! rewriting them with another size, leaves many pages nearly empty. New writes would fill them, so
//! a pass starts only when the writes have subsided.

use std::time::Duration;

use kvorum_core::{Instant, Node};
use kvorum_protocol::LogIndex;
use kvorum_state::store::tier::Tier;

use crate::stats::process::resident_bytes;

/// The time from an entry to the next check.
const CHECK_DELAY: Duration = Duration::from_secs(4);

/// The node counts as busy if it applies more entries between two checks.
const QUIET_ENTRIES_MAX: u64 = 4000;

/// A pass must be able to free this much, and an eighth of the data.
const WASTE_BYTES_MIN: u64 = 16 << 20;

/// Compares the resident memory with the size of the data after writes.
pub struct Defragmenter {
    /// `NEVER` while no entry has been applied since the last check.
    check_at: Instant,
    /// The applied index at the last check.
    applied: LogIndex,
    /// The overhead that the last pass could not free. `None` until it is measured.
    unfreed_bytes: Option<u64>,
}

impl Defragmenter {
    pub fn new() -> Defragmenter {
        Defragmenter { check_at: Instant::NEVER, applied: LogIndex(0), unfreed_bytes: Some(0) }
    }

    /// Returns the time of the next check.
    pub fn deadline(&self) -> Instant {
        self.check_at
    }

    /// Starts a pass if a check is due and finds enough waste.
    pub fn check(&mut self, now: Instant, node: &mut Node) {
        let entries = node.applied().0.saturating_sub(self.applied.0);
        if self.check_at == Instant::NEVER && entries > 0 {
            self.check_at = now.after(CHECK_DELAY);
        }
        if now < self.check_at {
            return;
        }
        (self.applied, self.check_at) = (node.applied(), now.after(CHECK_DELAY));
        if entries > QUIET_ENTRIES_MAX || node.store().needs_maintenance() {
            return;
        }
        let resident = Tier::of(node.store()).map(Tier::resident_bytes);
        let data_bytes = resident.unwrap_or_else(|| node.state().bytes()) as u64;
        let caches = node.raft().log().memory_bytes().max(node.state().history.bytes()) as u64;
        let overhead_bytes = resident_bytes().unwrap_or(0).saturating_sub(data_bytes + caches);
        if self.is_worth_a_pass(data_bytes, overhead_bytes) {
            node.machine_mut().defragment();
        } else if entries == 0 {
            self.check_at = Instant::NEVER;
        }
    }

    /// Whether the overhead has grown enough since the last pass. If so, the next call measures
    /// the result of the new pass.
    fn is_worth_a_pass(&mut self, data_bytes: u64, overhead_bytes: u64) -> bool {
        let unfreed_bytes = self.unfreed_bytes.map_or(overhead_bytes, |it| it.min(overhead_bytes));
        let is_worth_it = overhead_bytes - unfreed_bytes > WASTE_BYTES_MIN.max(data_bytes / 8);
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
        let passes = overheads_mib.map(|mib| defragmenter.is_worth_a_pass(200 << 20, mib << 20));
        assert_eq!(passes, [false, true, false, false, false, false, true, false]);
    }
}
