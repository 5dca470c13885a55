//! Measurements of the machine on which this node runs.

use crate::conditions::Condition;
use crate::node::Node;
use crate::replicated::limits::{self, HostLimits};
use crate::time::Now;

/// See [`Node::host`].
pub struct HostEvents<'a>(pub(super) &'a mut Node);

impl HostEvents<'_> {
    /// Sets the size of the data for which this member's disks have space.
    pub fn set_disk_limit(self, bytes: Option<u64>) {
        if std::mem::replace(&mut self.0.replicated.limits.own_disk, bytes) != bytes {
            limits::update(&mut self.0.replicated);
        }
    }

    /// Sets the limits that this member reports for its machine.
    pub fn set_host_limits(self, host: HostLimits) {
        self.0.replicated.limits.host = host;
    }

    /// Starts to move the items closer together in memory, in the following ticks.
    pub fn defragment(self) {
        self.0.replicated.state.store.maintenance.start_defragmentation();
    }

    /// Reports whether the cause of a condition is present.
    pub fn set_cause(self, condition: Condition, is_present: bool) {
        self.0.replicated.raft.health_mut().set_cause(condition, is_present);
    }

    /// Checks the read lease, if this node has the setting, against clocks that were read after the
    /// requests of this turn.
    pub fn check_read_lease(self, now: &Now) {
        if let Some(lease) = self.0.replicated.raft.read_lease() {
            lease.check(now);
        }
    }
}
