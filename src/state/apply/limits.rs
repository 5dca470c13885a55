//! Enforces the leader's limits while an entry is applied.
//!
//! The leader cannot predict how much a command such as COPY or EVAL will store. So it records its
//! limits in each batch, and every node compares them with the same two sizes before it runs a
//! command. Plain SETs are not compared: the leader has counted their size, and may have
//! acknowledged them already.

use std::collections::BTreeSet;

use kvorum_commands::MemoryNeed;
use kvorum_commands::keyspace::Keyspace;
use kvorum_protocol::Op;
use kvorum_protocol::batch::WhenFull;
use kvorum_protocol::command::{Reason, Removed};

use super::{Entry, Parts, remove};
use crate::keyspace::KeyspaceReader;
use crate::store::{Fullness, Item, Size};

/// Eviction here passes over all keys, so it frees this fraction of the limit at once.
const EVICTED_PART: u64 = 8;

/// Returns the excess over a limit of the floor from which only deletions are accepted. The
/// outcome of log entries depends on it.
#[must_use]
pub fn floor_reserve(limit: u64) -> u64 {
    (8 << 20) + limit / 128
}

/// Returns whether a command or transaction is refused because the memory is full. Otherwise the
/// store records how full it is, for the commands of a script or a transaction.
#[inline(always)]
pub(super) fn refuses_for_memory(parts: &mut Parts<'_>, entry: &Entry<'_>) -> bool {
    !parts.slice.is_midway() && has_reached_limit(parts, entry) && {
        let need = need_of(parts, entry);
        refuses_at_limit(parts, entry, need)
    }
}

/// Returns whether the memory is too full for an entry to add anything.
pub(super) fn refuses_growth(parts: &mut Parts<'_>, entry: &Entry<'_>) -> bool {
    has_reached_limit(parts, entry) && refuses_at_limit(parts, entry, MemoryNeed::Always)
}

#[inline(always)]
fn has_reached_limit(parts: &mut Parts<'_>, entry: &Entry<'_>) -> bool {
    parts.store.fullness = Fullness::default();
    let Some((_, limit)) = entry.memory_limit.get() else { return false };
    let rules = parts.metadata.rules();
    let floor = entry.memory_limit.floor().filter(|_| rules.checks_floor_on_apply);
    floor.is_some_and(|floor| has_reached_floor(parts, entry, floor, limit))
        || rules.checks_memory_on_apply && parts.store.databases.data_bytes() >= limit
}

#[inline(never)]
fn has_reached_floor(parts: &mut Parts<'_>, entry: &Entry<'_>, floor: u64, limit: u64) -> bool {
    let (databases, fullness) = (&parts.store.databases, &mut parts.store.fullness);
    // Failing in the middle of a transaction is the last resort, for one that stores many times
    // its own size. It would otherwise exhaust the memory of all members at each start.
    let allowance = 3 * floor_reserve(floor) + 2 * entry.command.encoded_len() as u64;
    fullness.floor_end = Some(floor.saturating_add(allowance));
    fullness.data_end = limit.max(databases.data_bytes()) + limit / 16 + allowance;
    databases.size(Size::Floor) >= floor
}

#[cold]
fn need_of(parts: &Parts<'_>, entry: &Entry<'_>) -> MemoryNeed {
    let Parts { store, metadata, scripts, .. } = parts;
    let keys = KeyspaceReader::new(store, metadata, scripts, 0, store.time(), None);
    let keys = metadata.rules().accepts_shorter_values.then_some(&keys as &dyn Keyspace);
    MemoryNeed::of(&entry.command.op, metadata.version, keys)
}

#[cold]
fn refuses_at_limit(parts: &mut Parts<'_>, entry: &Entry<'_>, need: MemoryNeed) -> bool {
    let (when_full, data) = entry.memory_limit.get().expect("the limit is reached");
    let floor = parts.store.fullness.floor_end.and(entry.memory_limit.floor()).unwrap_or(u64::MAX);
    let limits =
        [(Size::Data, data, MemoryNeed::Script), (Size::Floor, floor, MemoryNeed::Reserve)];
    for (size, limit, need_min) in limits {
        let may_evict = need >= need_min && when_full != WhenFull::Refuse;
        if may_evict && parts.store.databases.size(size) >= limit {
            evict(parts, entry, when_full, size, limit - limit / EVICTED_PART);
        }
    }
    let (databases, fullness) = (&parts.store.databases, &mut parts.store.fullness);
    fullness.is_full = limits.iter().any(|(size, limit, _)| databases.size(*size) >= *limit);
    let is_exhausted = databases.size(Size::Floor).saturating_sub(floor) >= floor_reserve(floor);
    match need {
        MemoryNeed::None => {
            fullness.floor_end = None;
            false
        }
        // The script runs, but its writes are dropped if they grow the floor.
        MemoryNeed::Script if is_exhausted && matches!(entry.command.op, Op::Call(_)) => {
            fullness.floor_end = Some(0);
            false
        }
        MemoryNeed::Reserve | MemoryNeed::Script => is_exhausted,
        MemoryNeed::Always => fullness.is_full,
    }
}

/// Evicts keys down to `target` bytes, because commands that are already in the log have outgrown
/// the leader's eviction. Reads are not in the log, so the least recently written keys go first, or
/// those that expire first. Keys that the entry names stay.
fn evict(parts: &mut Parts<'_>, entry: &Entry<'_>, when_full: WhenFull, size: Size, target: u64) {
    let named: BTreeSet<&[u8]> = match entry.command.op {
        Op::Call(call) => call.iter().collect(),
        Op::Transaction(all) => all.calls(true).flat_map(|call| call.iter()).collect(),
        _ => BTreeSet::new(),
    };
    let rank = |item: &Item| match when_full {
        _ if named.contains(item.key()) => None,
        WhenFull::EvictVolatile => item.deadline().map(|deadline| deadline.0),
        WhenFull::EvictAny | WhenFull::Refuse => Some(item.version().0),
    };
    let goal_bytes = parts.store.databases.size(size) - target + 1;
    let victims = parts.store.eviction().lowest_ranked(size, goal_bytes, rank);
    let owned = |item: &Item| (item.database(), item.version(), item.key().to_vec());
    for (database, version, key) in victims.into_iter().map(owned).collect::<Vec<_>>() {
        remove(parts, entry.index, Reason::Evicted, &Removed { database, version, key: &key });
    }
}
