//! The memory limit while an entry is applied.
//!
//! The leader cannot know how much a command such as COPY or EVAL will store. So it records its
//! limit in each batch, and every node compares that with [`data_bytes`] before it runs a
//! command. Plain SETs are not compared: the leader has counted their size, and may have
//! acknowledged them already.
//!
//! [`data_bytes`]: crate::store::Databases::data_bytes

use std::collections::BTreeSet;

use kvorum_commands::MemoryNeed;
use kvorum_protocol::Op;
use kvorum_protocol::batch::WhenFull;
use kvorum_protocol::command::{Reason, Removed};

use super::{Entry, Parts, remove};
use crate::store::Item;

/// Eviction here passes over all keys, so it frees this fraction of the limit at once.
const FREED_PART: u64 = 8;

/// Returns whether a command or transaction is refused because the memory is full. Otherwise the
/// store records whether it is full, for scripts.
#[inline]
pub(super) fn refuses(parts: &mut Parts<'_>, entry: &Entry<'_>) -> bool {
    if parts.slice.is_midway() {
        return false;
    }
    parts.store.is_full = false;
    reached_limit(parts, entry).is_some_and(|limit| {
        let need = MemoryNeed::of(&entry.command.op, parts.metadata.version);
        refuses_at_limit(parts, entry, need, limit)
    })
}

/// Returns whether the memory is too full for an entry to add anything.
pub(super) fn refuses_growth(parts: &mut Parts<'_>, entry: &Entry<'_>) -> bool {
    reached_limit(parts, entry)
        .is_some_and(|limit| refuses_at_limit(parts, entry, MemoryNeed::Always, limit))
}

#[inline]
fn reached_limit(parts: &Parts<'_>, entry: &Entry<'_>) -> Option<(WhenFull, u64)> {
    let is_reached = |limit| {
        parts.metadata.rules().checks_memory_on_apply && parts.store.databases.data_bytes() >= limit
    };
    entry.memory_limit.get().filter(|(_, limit)| is_reached(*limit))
}

#[cold]
fn refuses_at_limit(
    parts: &mut Parts<'_>,
    entry: &Entry<'_>,
    need: MemoryNeed,
    (when_full, limit): (WhenFull, u64),
) -> bool {
    if need > MemoryNeed::None && when_full != WhenFull::Refuse {
        evict(parts, entry, when_full, limit - limit / FREED_PART);
    }
    parts.store.is_full = parts.store.databases.data_bytes() >= limit;
    parts.store.is_full && need == MemoryNeed::Always
}

/// Evicts keys down to `target_bytes`, because commands that are already in the log have outgrown
/// the leader's eviction. Reads are not in the log, so the least recently written keys go first, or
/// those that expire first. Keys that the entry names stay.
fn evict(parts: &mut Parts<'_>, entry: &Entry<'_>, when_full: WhenFull, target_bytes: u64) {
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
    let victims = parts
        .store
        .eviction()
        .lowest_ranked(parts.store.databases.data_bytes() - target_bytes + 1, rank);
    let owned = |item: &Item| (item.database(), item.version(), item.key().to_vec());
    for (database, version, key) in victims.into_iter().map(owned).collect::<Vec<_>>() {
        remove(parts, entry.index, Reason::Evicted, &Removed { database, version, key: &key });
    }
}
