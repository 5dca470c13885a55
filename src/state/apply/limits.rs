//! Enforces the leader's limits while an entry is applied.
//!
//! The leader cannot predict how much a command such as COPY or EVAL will store. So it records its
//! limits in each batch, and every node compares them with the same two sizes before it runs a
//! command.

use std::collections::BTreeSet;

use kvorum_commands::keyspace::{DataLimit, Keyspace};
use kvorum_commands::{EvictionPolicy, MemoryNeed, has_database};
use kvorum_protocol::batch::{MemoryLimit, WhenFull};
use kvorum_protocol::command::{Reason, Removed};
use kvorum_protocol::limits::DATABASES;
use kvorum_protocol::{Op, SessionSequence};

use super::{Entry, Parts, remove};
use crate::State;
use crate::database_limits::database_end;
use crate::keyspace::KeyspaceReader;
use crate::store::{Fullness, Item, Size, Store};

/// Eviction here passes over all keys, so it frees this fraction of the limit at once.
const EVICTED_PART: u64 = 8;

/// An entry leaves an excess of this much and half a database's limit to the leader, which evicts
/// in steps. `SWAPDB` can cause that.
const EVICTED_BYTES_MAX: u64 = 64 << 20;

/// The policy of each store index.
type Policies = [EvictionPolicy; DATABASES as usize];

/// Returns the excess over a limit of the floor from which only deletions are accepted. The
/// outcome of log entries depends on it.
#[must_use]
pub fn floor_reserve(limit: u64) -> u64 {
    (8 << 20) + limit / 128
}

/// Whether an entry with this limit may evict keys, if the data grows by `growth` bytes first.
#[must_use]
pub fn may_evict(State { store, metadata, .. }: &State, limit: MemoryLimit, growth: u64) -> bool {
    let reaches = |bytes: u64, end| bytes.saturating_add(growth) >= end;
    let caches = store.limits.iter().filter(|(_, it)| it.policy != EvictionPolicy::None);
    let mut caches = caches.peekable();
    let has_caches = caches.peek().is_some();
    let at_store_limit = limit.get().is_some_and(|(when_full, data)| {
        (when_full != WhenFull::Refuse || has_caches)
            && (reaches(store.databases.size(Size::Data), data)
                || limit.floor().is_some_and(|it| reaches(store.databases.size(Size::Floor), it)))
    });
    at_store_limit
        || caches.any(|(number, own)| {
            let bytes = store.databases[metadata.db_index(number)].size(store.limited_size);
            database_end(own).is_some_and(|end| reaches(bytes, end))
        })
}

/// Returns whether a command or transaction is refused because the memory is full. Otherwise the
/// store records how full it is, for the commands of a script or a transaction.
#[inline(always)]
pub(super) fn refuses_for_memory(parts: &mut Parts<'_>, entry: &Entry<'_>) -> bool {
    if parts.slice.is_midway() {
        return false;
    }
    let is_refused = has_reached_limit(parts, entry) && {
        let need = need_of(parts, entry);
        refuses_at_limit(parts, entry, need)
    };
    is_refused || !parts.store.limits.is_empty() && refuses_in_databases(parts, entry)
}

/// Like [`refuses_for_memory`], for a plain `SET` or `MSET`.
#[inline(always)]
pub(super) fn refuses_set(parts: &mut Parts<'_>, entry: &Entry<'_>) -> bool {
    (has_reached_limit(parts, entry) || !parts.store.limits.is_empty())
        && parts.metadata.rules().checks_sets_on_apply
        && entry.command.session != Some(SessionSequence::ACKNOWLEDGED)
        && !is_cache(parts, entry)
        && refuses_for_memory(parts, entry)
}

/// Whether the policy of database 0 can evict a key. A plain `SET` then always runs: the leader has
/// counted its size, and knows better which keys are in use than an eviction here.
#[inline(never)]
fn is_cache(parts: &Parts<'_>, entry: &Entry<'_>) -> bool {
    let has_ttls =
        |number| parts.store.database(parts.metadata.db_index(number)).count_with_expired().1 > 0;
    match (parts.store.limits.get(0), entry.memory_limit.get()) {
        (Some(limit), _) => limit.policy.evicts_any() || limit.evicts() && has_ttls(0),
        (None, Some((WhenFull::EvictAny, _))) => true,
        (None, Some((WhenFull::EvictVolatile, _))) => (0..DATABASES)
            .filter(|it| parts.store.limits.get(*it).is_none())
            .any(|it| parts.store.reserved_database() != Some(it) && has_ttls(it)),
        (None, _) => false,
    }
}

/// Like [`refuses_for_memory`], for the limits of the databases that an entry has selected.
#[inline(never)]
fn refuses_in_databases(parts: &mut Parts<'_>, entry: &Entry<'_>) -> bool {
    let (op, size) = (&entry.command.op, parts.store.limited_size);
    let excess = |parts: &Parts<'_>, (number, limit)| {
        let bytes = parts.store.databases[parts.metadata.db_index(number)].size(size);
        (bytes >= database_end(limit)?).then_some(bytes.saturating_sub(limit.bytes_max?))
    };
    let full = parts.store.limits.iter().filter(|it| excess(parts, *it).is_some());
    for database @ (number, limit) in Vec::from_iter(full.filter(|it| has_database(op, it.0))) {
        let Parts { store, metadata, scripts, .. } = &*parts;
        let keys = KeyspaceReader::new(store, metadata, scripts, 0, store.time(), None);
        let need = MemoryNeed::in_database(op, number, metadata.version, &keys);
        if need < MemoryNeed::Script {
            continue;
        }
        let mut policies = Policies::default();
        policies[usize::from(metadata.db_index(number))] = limit.policy;
        let goal = excess(parts, database).unwrap_or(0) + 1;
        if size != Size::Memory || goal < limit.bytes_max.unwrap_or(0) / 2 + EVICTED_BYTES_MAX {
            evict(parts, entry, policies, size, goal);
        }
        if excess(parts, database).is_some() {
            parts.store.fullness.reached = Some(DataLimit::Database);
            if need == MemoryNeed::Always {
                return true;
            }
        }
    }
    false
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
        || rules.checks_memory_on_apply && has_reached(parts.store, Size::Data, limit)
}

/// Whether the data has reached a limit. Also sweeps flushed keys, which do not count towards it.
#[inline(always)]
fn has_reached(store: &mut Store, size: Size, limit: u64) -> bool {
    let bytes = store.databases.size(size);
    bytes + store.databases.flushed.size(size) >= limit && {
        store.sweep_below(size, limit);
        bytes >= limit
    }
}

#[inline(never)]
fn has_reached_floor(parts: &mut Parts<'_>, entry: &Entry<'_>, floor: u64, limit: u64) -> bool {
    let (databases, fullness) = (&parts.store.databases, &mut parts.store.fullness);
    // Failing in the middle of a transaction is the last resort, for one that stores many times
    // its own size. It would otherwise exhaust the memory of all members at each start.
    let allowance = 3 * floor_reserve(floor) + 2 * entry.command.encoded_len() as u64;
    fullness.floor_end = Some(floor.saturating_add(allowance));
    fullness.data_end = limit.max(databases.data_bytes()) + limit / 16 + allowance;
    has_reached(parts.store, Size::Floor, floor)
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
    let (mut own, mut shared) = (Policies::default(), Policies::default());
    shared.fill(match when_full {
        WhenFull::Refuse => EvictionPolicy::None,
        WhenFull::EvictVolatile => EvictionPolicy::Ttl,
        WhenFull::EvictAny => EvictionPolicy::Lru,
    });
    if let Some(number) = parts.store.reserved_database() {
        shared[usize::from(parts.metadata.db_index(number))] = EvictionPolicy::None;
    }
    for (number, limit) in parts.store.limits.iter() {
        let at = usize::from(parts.metadata.db_index(number));
        // If other files have filled the disk, even an empty store would take no write.
        own[at] = if data > 0 { limit.policy } else { EvictionPolicy::None };
        shared[at] = EvictionPolicy::None;
    }
    for (size, limit, _) in limits.into_iter().filter(|(.., need_min)| need >= *need_min) {
        for policies in [own, shared] {
            if let Some(excess) = parts.store.databases.size(size).checked_sub(limit) {
                evict(parts, entry, policies, size, excess + limit / EVICTED_PART + 1);
            }
        }
    }
    let (databases, fullness) = (&parts.store.databases, &mut parts.store.fullness);
    let is_exhausted = databases.size(Size::Floor).saturating_sub(floor) >= floor_reserve(floor);
    let is_disk = entry.memory_limit.is_for_disk() && parts.metadata.rules().names_reached_limit;
    let reached = limits.iter().find(|(size, limit, _)| databases.size(*size) >= *limit);
    fullness.reached = reached.map(|(size, ..)| match size {
        _ if is_exhausted => DataLimit::Floor,
        Size::Data if is_disk => DataLimit::Disk,
        Size::Data | Size::Memory => DataLimit::Memory,
        Size::Floor => DataLimit::Floor,
    });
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
        MemoryNeed::Always => fullness.reached.is_some(),
    }
}

/// Evicts keys that hold `goal` bytes, because commands that are already in the log have outgrown
/// the leader's eviction. Reads are not in the log, so the least recently written keys go first, or
/// those that expire first. Keys that the entry names stay.
fn evict(parts: &mut Parts<'_>, entry: &Entry<'_>, policies: Policies, size: Size, goal: u64) {
    let has_candidates = |(db_index, policy): (u8, EvictionPolicy)| {
        let (keys, expiring) = parts.store.database(db_index).count_with_expired();
        policy != EvictionPolicy::None && 0 < if policy.is_volatile() { expiring } else { keys }
    };
    if !(0..).zip(policies).any(has_candidates) {
        return;
    }
    let named: BTreeSet<&[u8]> = match entry.command.op {
        Op::Call(call) => call.iter().collect(),
        Op::Transaction(all) => all.calls(true).flat_map(|call| call.iter()).collect(),
        _ => BTreeSet::new(),
    };
    let rank = |item: &Item| match policies[usize::from(item.database())] {
        EvictionPolicy::None => None,
        _ if named.contains(item.key()) => None,
        EvictionPolicy::Ttl => item.deadline().map(|deadline| deadline.0),
        policy => (policy.evicts_any() || item.deadline().is_some()).then(|| item.version().0),
    };
    let victims = parts.store.eviction().lowest_ranked(size, goal, rank);
    let owned = |item: &Item| (item.database(), item.version(), item.key().to_vec());
    for (database, version, key) in victims.into_iter().map(owned).collect::<Vec<_>>() {
        remove(parts, entry.index, Reason::Evicted, &Removed { database, version, key: &key });
    }
}
