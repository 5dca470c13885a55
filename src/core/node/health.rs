//! Finds the causes of [conditions](crate::conditions) in the state machine and the value files.

use std::time::Duration;

use crate::conditions::Condition;
use crate::duties::eviction::limits::exceeds_in_memory;
use crate::refusal::Refusal;
use crate::replicated::ReplicatedState;
use crate::replicated::limits::admission::disk_refusal;
use crate::replicated::limits::{self, Gauge, Refused, Resource};
use crate::shards::{Shards, is_joining};
use kvorum_state::store::Size;
use kvorum_state::store::search::Indexing;
use kvorum_state::store::tier::Tier;

/// A limit counts as reached for this long after a refused write, unless there is space again.
const REFUSAL_PERIOD: Duration = Duration::from_secs(30);

/// Search indexes are large above this percentage of a memory limit that refuses writes.
const INDEXES_PERCENT_WHEN_FULL: u64 = 10;

/// They are always large above this percentage. A cache refuses no write, but evicts documents for
/// its indexes. The copies of a cache's vectors take up to half of its memory.
const INDEXES_PERCENT_MAX: u64 = 66;

/// The progress of the value files at the last check.
#[derive(Default)]
pub(super) struct Probe {
    value_progress: [Option<u64>; 2],
}

impl Probe {
    /// Sets the causes for Raft's next check.
    #[inline(never)]
    pub(super) fn run(&mut self, replicated: &mut ReplicatedState, shards: &mut Shards) {
        if replicated.raft.health().conditions().has(Condition::Outdated) {
            shards.confirm_outdated(replicated);
        }
        if replicated.raft.has_applied_first_commit() {
            shards.note_caught_up();
        }
        limits::update(replicated);
        for resource in Resource::ALL {
            let is_full = is_full(replicated, resource);
            replicated.raft.health_mut().set_cause(resource.condition(), is_full);
        }
        let tier = Tier::of(&replicated.state.store);
        let progress = tier.map(Tier::pending_progress).unwrap_or_default();
        let before = std::mem::replace(&mut self.value_progress, progress);
        let is_stalled = progress.iter().zip(&before).any(|(now, was)| now.is_some() && now == was);
        let has_failed = tier.is_some_and(|tier| tier.files().has_failed());
        let suspension = shards.suspension(replicated);
        let is_joining = suspension.is_some_and(is_joining);
        // A member that lags or is cut off may only be older than its own group.
        let is_current = || {
            replicated
                .raft
                .state_age()
                .is_some_and(|age| age < 2 * replicated.config.election_timeout)
        };
        let is_paused = Indexing::of(&replicated.state.store).statuses().any(|it| it.is_paused);
        let has_outdated_limits = replicated.state.store.limited_size != Size::Memory
            && replicated.state.metadata.rules().limits_count_memory
            && exceeds_in_memory(replicated, &replicated.state.store.target_limits);
        let causes = [
            (Condition::ValueDiskFull, has_failed),
            (Condition::ValueDiskStalled, is_stalled),
            (Condition::Outdated, suspension.is_some() && !is_joining && is_current()),
            (Condition::NotFormed, is_joining || shards.awaits_machines()),
            (Condition::IndexesLarge, has_large_indexes(replicated)),
            (Condition::IndexPaused, is_paused),
            (Condition::LimitsOutdated, has_outdated_limits),
        ];
        replicated.track_index_builds();
        let is_midway = replicated.is_midway();
        let health = replicated.raft.health_mut();
        causes.into_iter().for_each(|(condition, holds)| health.set_cause(condition, holds));
        if is_midway {
            health.excuse_lag();
        }
    }
}

/// Whether the data has reached a limit, and eviction does not help.
fn is_full(replicated: &ReplicatedState, resource: Resource) -> bool {
    if resource == Resource::Floor
        && replicated.gauges().own().any(|it| it.resource == resource && it.is_exhausted())
    {
        return true;
    }
    let Some(gauge) = replicated.gauges().get(resource) else { return false };
    // That has its own condition, and deleting keys would not help.
    if gauge.has_no_space() && disk_refusal(replicated) == Refusal::NoInodes {
        return false;
    }
    // With large values, the data never quite reaches the limit. That of the disks also varies.
    let is_refusing = replicated.refused.is_some_and(|Refused { at, gauge: then }| {
        then.resource == resource
            && replicated.raft.now().since(at) < REFUSAL_PERIOD
            && gauge.used >= then.used
            && gauge.max.saturating_sub(then.max) <= then.max / 64
    });
    is_refusing || replicated.gauges().refuses(gauge)
}

/// Whether the search indexes take a large part of a memory limit.
fn has_large_indexes(replicated: &ReplicatedState) -> bool {
    let used = Indexing::of(&replicated.state.store).bytes();
    replicated.gauges().own().filter(|it| it.resource != Resource::Disk).any(|gauge| {
        let percent = Gauge { used, ..gauge }.percent();
        used > 0
            && (percent > INDEXES_PERCENT_MAX
                || percent > INDEXES_PERCENT_WHEN_FULL && is_full(replicated, gauge.resource))
    })
}
