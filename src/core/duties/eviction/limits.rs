//! Chooses the `--database-limits` that the leader writes to the log next.
//!
//! A lower limit takes effect in steps, each a little below the size of its database. An entry that
//! found a cache far above its limit would evict the whole excess at once, on every node. A queue
//! would be beyond the reserve with which its workers drain it. The next step waits for the
//! database to shrink, so a cache's writers go on meanwhile.
//!
//! Release 0.1.4 counted a smaller size than the memory. Its limits keep that meaning until all
//! databases fit into them, so that an upgrade evicts no key.

use kvorum_commands::{DatabaseLimit, DatabaseLimits};
use kvorum_protocol::cluster_version::{RELEASE_0_1_4, RELEASE_0_1_5};
use kvorum_state::database_limits::database_limits_record;
use kvorum_state::store::Size;

use crate::replicated::ReplicatedState;

/// A step lowers a limit to this fraction below the size of its database.
const STEP_PART: u64 = 32;

/// Returns the next record and its cluster version, if the log does not have it yet.
#[inline]
pub(super) fn next_record(replicated: &ReplicatedState) -> Option<(String, u16)> {
    let own = replicated.raft.membership().is_alone().then_some(&replicated.config.database_limits);
    let target = own.or(replicated.limits.databases.agreed.as_ref())?;
    let store = &replicated.state.store;
    let is_current = *target == store.limits
        && *target == store.target_limits
        && (store.limited_size == Size::Memory
            || !replicated.state.metadata.rules().limits_count_memory
            || exceeds_in_memory(replicated, target));
    if is_current { None } else { step_towards(replicated, target) }
}

/// Whether a database would be over its limit if that counted memory.
pub(crate) fn exceeds_in_memory(replicated: &ReplicatedState, limits: &DatabaseLimits) -> bool {
    limits.iter().any(|(number, limit)| {
        limit
            .bytes_max
            .is_some_and(|max| replicated.state.database_size(number, Size::Memory) > max)
    })
}

#[cold]
fn step_towards(replicated: &ReplicatedState, target: &DatabaseLimits) -> Option<(String, u16)> {
    let store = &replicated.state.store;
    if !replicated.versions().supports(RELEASE_0_1_5) {
        // That record has only the step. A database without a policy has no reserve to keep.
        let former = |(number, it): (u8, DatabaseLimit)| {
            let it = if it.evicts() { next_limit(replicated, number, it, Size::Data) } else { it };
            (number, DatabaseLimit { policy: it.policy.of_release_0_1_4(), ..it })
        };
        let for_now = DatabaseLimits::from_iter(target.iter().map(former));
        let is_due = for_now != store.limits && replicated.versions().supports(RELEASE_0_1_4);
        return is_due.then(|| (for_now.to_string(), RELEASE_0_1_4));
    }
    let is_outdated = store.limited_size != Size::Memory && exceeds_in_memory(replicated, target);
    let size = if is_outdated { Size::Data } else { Size::Memory };
    let for_now =
        target.iter().map(|(number, it)| (number, next_limit(replicated, number, it, size)));
    let for_now = DatabaseLimits::from_iter(for_now);
    let is_logged =
        for_now == store.limits && *target == store.target_limits && size == store.limited_size;
    (!is_logged).then(|| (database_limits_record(target, size, &for_now), RELEASE_0_1_5))
}

/// Returns the limit that a database gets next, on the way to `target`.
fn next_limit(
    replicated: &ReplicatedState,
    number: u8,
    target: DatabaseLimit,
    size: Size,
) -> DatabaseLimit {
    let store = &replicated.state.store;
    let current = store.limits.get(number).filter(|_| store.limited_size == size);
    let current = current.and_then(|it| it.bytes_max).unwrap_or(u64::MAX);
    let used = replicated.state.database_size(number, size);
    let step = used - used / STEP_PART;
    let next = |max: u64| match step {
        _ if step <= max || current <= max => max,
        // Smaller steps would leave no turn to the evictions.
        _ if step > current - current / (2 * STEP_PART) => current,
        _ => step,
    };
    DatabaseLimit { bytes_max: target.bytes_max.map(next), ..target }
}
