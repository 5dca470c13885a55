//! Changes of this node's own settings.

use std::time::Duration;

use kvorum_commands::DatabaseLimits;
use kvorum_protocol::Notices;
use kvorum_state::store::tier;

use crate::config::{Evict, MemoryPool};
use crate::node::Node;
use crate::time::Instant;

/// See [`Node::settings`].
pub struct SettingEvents<'a>(pub(super) &'a mut Node);

impl SettingEvents<'_> {
    /// Sets the memory limit; see [`memory_max`](crate::NodeConfig::memory_max).
    pub fn set_memory_max(self, bytes: Option<u64>) {
        self.0.replicated.config.memory_max = bytes;
        self.0.replicated.state.history.set_bytes_max(self.0.replicated.config.history_bytes_max());
    }

    /// Sets the `--database-limits` of a majority, if there is one. A leader logs them.
    pub fn set_agreed_limits(self, limits: Option<DatabaseLimits>) {
        self.0.replicated.limits.databases.agreed = limits;
    }

    /// Sets this node's own `--database-limits`.
    pub fn set_database_limits(self, limits: DatabaseLimits) {
        self.0.replicated.config.database_limits = limits;
    }

    /// Sets a shared memory limit, and the part of it that this node may use now.
    pub fn set_memory_pool(self, pool: Option<MemoryPool>, bytes: Option<u64>) {
        self.0.replicated.config.memory_pool = pool;
        self.set_memory_max(bytes);
    }

    /// Changes the limits of tiering; see [`tier::set_limits`].
    pub fn set_tier_limits(self, resident_max: usize, floor_max: usize) {
        tier::set_limits(&mut self.0.replicated.state.store, resident_max, floor_max);
    }

    /// Changes the eviction policy.
    pub fn set_eviction(self, policy: Evict) {
        self.0.evictor.set_eviction(&mut self.0.replicated, policy);
    }

    /// Sets this node's own `notify-keyspace-events`, unless the cluster has the setting.
    pub fn set_notices(self, default: Notices) {
        self.0.replicated.set_notices(default);
    }

    /// Enables sampling of the apply time of writes with `clock`.
    /// [`Output::timed`](crate::Output::timed) receives the results.
    pub fn time_writes(self, clock: fn() -> Instant) {
        self.0.replicated.time_writes(clock);
    }

    /// Sets the duration from which a timed request is reported with its arguments.
    pub fn set_slow_threshold(self, slow_from: Option<Duration>) {
        self.0.replicated.set_slow_threshold(slow_from);
    }
}
