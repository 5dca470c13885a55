//! Computes the [budget](kvorum_storage::budget) of the disk, and passes its shares to the core,
//! the snapshots, the value files and the log.

use std::time::Duration;

use kvorum_core::state::store::Size;
use kvorum_core::{Instant, Node};
use kvorum_state::store::tier::Tier;
use kvorum_storage::budget::{Budget, Usage, Volumes, rounded};
use kvorum_storage::wal::LogBudget;
use kvorum_storage::{Snapshots, session_bytes};

/// The shortest time between two updates. The members of a machine see each other's growth with
/// this delay.
const INTERVAL_MIN: Duration = Duration::from_millis(20);

/// The longest one. An idle node must free its disk too.
const INTERVAL_MAX: Duration = Duration::from_secs(1);

/// The current budget of a replica.
#[derive(Debug, Default)]
pub struct DiskBudget {
    /// From the log's last status.
    pub(crate) open_segment_bytes: u64,
    budget: Option<Budget>,
    log: Option<LogBudget>,
    due_at: Instant,
    deadline: Option<Instant>,
}

impl DiskBudget {
    /// Returns the budget, once the disk is measured.
    #[must_use]
    pub fn get(&self) -> Option<Budget> {
        self.budget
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
        let volumes = volumes.filter(|_| !node.machine().is_loading())?;
        let store = node.store();
        let usage = Usage {
            data: store.databases.data_bytes(),
            floor: Tier::of(store).map(|_| store.databases.size(Size::Floor)),
            keys: None,
            sessions: session_bytes(node),
            open_segments: self.open_segment_bytes,
            evicts: node.config().evicts_any(),
        };
        let for_full = Budget::of(volumes, usage);
        let keys = snapshots.keys_bytes_max(node, usage.data > for_full.data_max / 4 * 3);
        let budget = keys.map_or(for_full, |_| Budget::of(volumes, Usage { keys, ..usage }));
        let budget = self.budget.insert(budget);
        if let Some(tier) = Tier::of(store) {
            let quota = budget.values.saturating_sub(snapshots.retired_bytes(node));
            tier.files().set_quota(quota.try_into().unwrap_or(usize::MAX));
        }
        let log = snapshots.set_budget(now, node, budget, self.open_segment_bytes / 2);
        let limit = budget.data_max.min(snapshots.data_bytes_max(node));
        node.machine_mut().set_disk_limit(Some(rounded(limit)));
        (self.log.replace(log) != Some(log)).then_some(log)
    }
}
