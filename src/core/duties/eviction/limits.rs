//! Chooses the `--database-limits` that the leader writes to the log next.
//!
//! A lower limit takes effect in steps, each a little below the size of its database. An entry that
//! found a cache far above its limit would evict the whole excess at once, on every node. A queue
//! would be beyond the reserve with which its workers drain it. The next step waits for the
//! database to shrink, so a cache's writers go on meanwhile.
//!
//! A stored record of release 0.1.4 counts a smaller size than the memory. A node does not start if
//! its replacement would evict keys. The leader checks that again, because the limits of most
//! voters need not be its own, and the data may have grown since.

use kvorum_commands::{DatabaseLimit, DatabaseLimits};
use kvorum_state::database_limits::database_limits_record;
use kvorum_state::store::Size;

use crate::replicated::ReplicatedState;

/// A step lowers a limit to this fraction below the size of its database.
const STEP_PART: u64 = 32;

/// Returns the next record, if the log does not have it yet.
#[inline]
pub(super) fn next_record(replicated: &ReplicatedState) -> Option<String> {
    let own = replicated.raft.membership().is_alone().then_some(&replicated.config.database_limits);
    let target = own.or(replicated.limits.databases.agreed.as_ref())?;
    let store = &replicated.state.store;
    let is_current = *target == store.limits
        && *target == store.target_limits
        && store.limited_size == Size::Memory;
    if is_current { None } else { step_towards(replicated, target) }
}

#[cold]
fn step_towards(replicated: &ReplicatedState, target: &DatabaseLimits) -> Option<String> {
    if replicated.state.outgrows_as_memory(target) {
        return None;
    }
    let store = &replicated.state.store;
    let for_now = target.iter().map(|(number, it)| (number, next_limit(replicated, number, it)));
    let for_now = DatabaseLimits::from_iter(for_now);
    let is_logged = for_now == store.limits
        && *target == store.target_limits
        && store.limited_size == Size::Memory;
    (!is_logged).then(|| database_limits_record(target, &for_now))
}

/// Returns the limit that a database gets next, on the way to `target`.
fn next_limit(replicated: &ReplicatedState, number: u8, target: DatabaseLimit) -> DatabaseLimit {
    let current = replicated.state.store.limits.get(number);
    let current = current.and_then(|it| it.bytes_max).unwrap_or(u64::MAX);
    let used = replicated.state.database_size(number, Size::Memory);
    let step = used - used / STEP_PART;
    let next = |max: u64| match step {
        _ if step <= max || current <= max => max,
        // Smaller steps would leave no turn to the evictions.
        _ if step > current - current / (2 * STEP_PART) => current,
        _ => step,
    };
    DatabaseLimit { bytes_max: target.bytes_max.map(next), ..target }
}
