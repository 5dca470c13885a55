//! Computes the [`Budget`] of the disk, and passes its shares to the core, the snapshots, the value
//! files and the log.

use std::time::Duration;

use kvorum_core::conditions::Condition;
use kvorum_core::{Instant, Node};
use kvorum_state::store::tier::Tier;
use kvorum_storage::wal::LogBudget;

use crate::budget::{Budget, Volumes, rounded};
use crate::snapshots::Snapshots;

/// The shortest time between two updates. The members of a machine see each other's growth with
/// this delay.
const INTERVAL_MIN: Duration = Duration::from_millis(20);

/// The longest one. An idle node must free its disk too.
const INTERVAL_MAX: Duration = Duration::from_secs(1);

/// The current budget of a replica.
#[derive(Debug, Default)]
pub struct DiskBudget {
    /// From the log's last status.
    pub(crate) open_segment_bytes: [u64; 2],
    budget: Option<Budget>,
    /// The last budget sent to the log.
    pub(crate) log: Option<LogBudget>,
    evicts_readers: bool,
    due_at: Instant,
    deadline: Option<Instant>,
}

impl DiskBudget {
    /// Returns the budget, once the disk is measured.
    #[must_use]
    pub fn get(&self) -> Option<Budget> {
        self.budget
    }

    /// Returns whether the host must now close the replaced snapshots that clients still read.
    #[inline]
    pub fn take_reader_eviction(&mut self) -> bool {
        std::mem::take(&mut self.evicts_readers)
    }

    #[inline]
    pub(crate) fn is_due(&self, now: Instant) -> bool {
        now >= self.due_at
    }

    #[inline]
    pub(crate) fn deadline(&self) -> Instant {
        self.deadline.unwrap_or(Instant::NEVER)
    }

    /// Divides the volumes. Returns the budget of the log if it has changed.
    #[inline(never)]
    pub(crate) fn update(
        &mut self,
        now: Instant,
        volumes: Option<Volumes>,
        node: &mut Node,
        snapshots: &mut Snapshots,
    ) -> Option<LogBudget> {
        self.due_at = now.after(INTERVAL_MIN);
        let interval = if snapshots.pauses_log(now) { INTERVAL_MIN } else { INTERVAL_MAX };
        self.deadline = volumes.map(|_| now.after(interval));
        // The state is empty while a snapshot is loaded.
        let Some(volumes) = volumes.filter(|_| !node.replicated().is_loading()) else {
            // A stopped member may resume before the next budget, and then needs long segments.
            let log = self.log.as_mut()?;
            return std::mem::take(&mut log.replaces_oversized).then_some(*log);
        };
        let usage = snapshots.usage(node, self.open_segment_bytes);
        let budget = self.budget.insert(Budget::of(volumes, usage));
        self.evicts_readers =
            snapshots.lacks_space() || budget.evicts_readers && snapshots.pauses_log(now);
        node.host().set_cause(Condition::NoInodes, volumes.lack_inodes());
        if let Some(tier) = Tier::of(node.store()) {
            let quota = budget.values.saturating_sub(snapshots.retired_bytes(node));
            tier.files().set_quota(quota.try_into().unwrap_or(usize::MAX));
        }
        let log = snapshots.set_budget(now, node, budget, self.open_segment_bytes);
        snapshots.scrub(now, node);
        // A snapshot that does not fit beside a reader's says nothing about the data.
        let fitting = if volumes.data.held > 0 { u64::MAX } else { snapshots.data_bytes_max(node) };
        let limit = budget.data_max.min(fitting);
        node.host().set_disk_limit(Some(rounded(limit)));
        (self.log.replace(log) != Some(log)).then_some(log)
    }
}
