//! Finds the causes of [conditions](crate::conditions) in the state machine and the value files.

use std::time::Duration;

use kvorum_state::store::tier::Pressure;

use crate::conditions::Condition;
use crate::machine::Machine;
use crate::shards::{Shards, is_joining};

/// The memory counts as full for this long after a refused write, unless the data shrinks.
const REFUSAL_PERIOD: Duration = Duration::from_secs(30);

/// The progress of the value files at the last check.
#[derive(Default)]
pub(super) struct Probe {
    value_progress: [Option<u64>; 2],
}

impl Probe {
    /// Sets the causes for Raft's next check.
    #[inline(never)]
    pub(super) fn run(&mut self, machine: &mut Machine, shards: &mut Shards) {
        if machine.raft.health().conditions().has(Condition::Outdated) {
            shards.confirm_outdated(machine);
        }
        let tier = machine.state.store.tier.as_ref();
        let progress = tier.map(|tier| tier.pending_progress()).unwrap_or_default();
        let before = std::mem::replace(&mut self.value_progress, progress);
        let is_stalled = progress.iter().zip(&before).any(|(now, was)| now.is_some() && now == was);
        let has_failed = tier.is_some_and(|tier| tier.settings.files.has_failed());
        let suspension = shards.suspension(machine);
        let is_joining = suspension.is_some_and(is_joining);
        // A member that lags or is cut off may only be older than its own group.
        let is_current = || {
            machine.raft.state_age().is_some_and(|age| age < 2 * machine.config.election_timeout)
        };
        // With large values, the data never quite reaches the limit.
        let is_refusing = machine.refused.is_some_and(|(at, bytes)| {
            machine.raft.now().since(at) < REFUSAL_PERIOD && machine.state.bytes() >= bytes
        });
        let causes = [
            (Condition::ValueDiskFull, has_failed),
            (Condition::ValueDiskStalled, is_stalled),
            (Condition::MemoryFull, machine.is_out_of_memory() || is_refusing),
            (Condition::FloorFull, machine.tier_pressure() == Some(Pressure::MemoryFull)),
            (Condition::Outdated, suspension.is_some() && !is_joining && is_current()),
            (Condition::NotFormed, is_joining || shards.awaits_machines()),
        ];
        let is_midway = machine.is_midway();
        let health = machine.raft.health_mut();
        causes.into_iter().for_each(|(condition, holds)| health.set_cause(condition, holds));
        if is_midway {
            health.excuse_lag();
        }
    }
}
