//! The limits of single databases (`--database-limits`).
//!
//! The leader writes the setting of a majority to the log, and all checks use that copy. So the
//! nodes agree on the limits while they apply an entry (`state/apply/limits.rs`). A full database
//! delays or refuses only its own writes. The leader appends a follower's writes in order, so each
//! follower delays those of a full cache itself, before it forwards them.

use std::collections::VecDeque;

use kvorum_commands::{DatabaseLimit, DatabaseLimits, DatabaseUse, MemoryNeed, has_database};
use kvorum_protocol::cluster_version::NEWEST;
use kvorum_protocol::limits::DATABASES;
use kvorum_protocol::{Command, LogIndex, Op};

use super::admission::Sender;
use super::{Gauge, Gauges, Resource};
use crate::config::Evict;
use crate::delays::Delay;
use crate::refusal::{Refusal, Verdict};
use crate::replicated::ReplicatedState;
use crate::time::Instant;

/// A forwarded write waits at the leader only beyond this many margins above a limit.
const FORWARDED_MARGINS: u64 = 3;

/// The leader's accounts of the limited databases.
#[derive(Default)]
pub(crate) struct Accounts {
    /// The setting of most voters.
    pub(crate) agreed: Option<DatabaseLimits>,
    /// The entries that are not applied yet, each with a database and its size.
    pending: VecDeque<(LogIndex, u8, u64)>,
    pending_bytes: [u64; DATABASES as usize],
    /// Set while a database is over its limit and has no key to evict: when to search again.
    pub(crate) exhausted_until: [Option<Instant>; DATABASES as usize],
}

impl Accounts {
    /// Counts an entry for each limited database that it writes.
    pub(crate) fn add(&mut self, limits: &DatabaseLimits, index: LogIndex, command: &Command<'_>) {
        for (database, _) in limits.iter().filter(|it| has_database(&command.op, it.0)) {
            let bytes = bytes_in(command, database);
            self.pending.push_back((index, database, bytes));
            self.pending_bytes[usize::from(database)] += bytes;
        }
    }

    /// Drops the applied entries.
    #[inline]
    pub(crate) fn settle(&mut self, applied: LogIndex) {
        while let Some(&(index, database, bytes)) = self.pending.front()
            && index <= applied
        {
            self.pending.pop_front();
            self.pending_bytes[usize::from(database)] -= bytes;
        }
    }
}

/// Returns the size of the part of a write that has selected one of its databases.
fn bytes_in(command: &Command<'_>, database: u8) -> u64 {
    let Op::Transaction(all) = command.op else { return command.encoded_len() as u64 };
    let calls = all.calls(true).filter(|call| call.database() == database);
    calls.flat_map(|call| call.iter()).map(|word| word.len() as u64).sum()
}

impl Gauges<'_> {
    /// Returns the databases that `--evict` applies to, as one bit for each store index. It spares
    /// those in this node's own list, even before that takes effect, and that of Consul's keys.
    pub(crate) fn unlisted_databases(self) -> u32 {
        let ReplicatedState { state, config, .. } = self.0;
        let listed = state.store.limits.iter().chain(config.database_limits.iter());
        let spared = listed.map(|it| it.0).chain(self.consul_database());
        spared.fold((1 << DATABASES) - 1, |all, it| all & !(1 << state.metadata.db_index(it)))
    }

    fn consul_database(self) -> Option<u8> {
        self.0.state.store.consul_database?.reserved()
    }

    /// Returns the size and the settings of a database.
    #[must_use]
    pub fn database(self, number: u8) -> DatabaseUse {
        let ReplicatedState { state, config, .. } = self.0;
        let policy =
            if self.consul_database() == Some(number) { Evict::None } else { config.evict };
        let default = DatabaseLimit { bytes_max: None, policy };
        let limit = state.store.target_limits.get(number).unwrap_or(default);
        let evicted = state.store.usage.evicted[usize::from(state.metadata.db_index(number))];
        DatabaseUse { number, bytes: self.database_bytes(number), limit, evicted }
    }

    /// Returns the databases that have keys or settings.
    pub fn databases(self) -> impl Iterator<Item = DatabaseUse> {
        let all = (0..DATABASES).map(move |number| self.database(number));
        all.filter(move |it| it.bytes > 0 || self.0.state.store.limits.get(it.number).is_some())
    }

    #[inline]
    fn database_bytes(self, number: u8) -> u64 {
        self.0.state.database_size(number, self.0.state.store.limited_size)
    }

    /// Estimates the percentage of a database that its policy can evict.
    #[must_use]
    pub fn evictable_percent(self, number: u8) -> u64 {
        let state = &self.0.state;
        match self.database(number).limit.policy {
            Evict::None => 0,
            policy if policy.is_volatile() => {
                let database = state.store.database(state.metadata.db_index(number));
                let (keys, volatile) = database.count_with_expired();
                (100 * volatile / keys.max(1)) as u64
            }
            _ => 100,
        }
    }

    /// Returns the gauge of each database that has a size limit.
    #[inline]
    pub fn of_databases(self) -> impl Iterator<Item = (u8, DatabaseLimit, Gauge)> {
        self.0.state.store.limits.iter().filter_map(move |(number, limit)| {
            let (used, max) = (self.database_bytes(number), limit.bytes_max?);
            Some((number, limit, Gauge { resource: Resource::Memory, used, max }))
        })
    }

    /// Returns the size of the databases whose own policy can evict any key.
    #[inline]
    #[must_use]
    pub fn cache_bytes(self) -> u64 {
        let caches = self.0.state.store.limits.iter().filter(|it| it.1.policy.evicts_any());
        caches.map(|(number, _)| self.database_bytes(number)).sum()
    }
}

/// Checks a write against the limits of its databases, at the leader.
#[inline(never)]
pub(super) fn check(
    replicated: &mut ReplicatedState,
    sender: Sender,
    command: &Command<'_>,
) -> Verdict {
    replicated.limits.databases.settle(replicated.raft.log().applied());
    let (accounts, op) = (&replicated.limits.databases, &command.op);
    for (number, limit, mut gauge) in replicated.gauges().of_databases() {
        if !has_database(op, number) {
            continue;
        }
        let (pending, bytes) =
            (accounts.pending_bytes[usize::from(number)], bytes_in(command, number));
        let is_exhausted = accounts.exhausted_until[usize::from(number)].is_some();
        let can_evict = limit.evicts() && !(is_exhausted && gauge.used > gauge.max);
        // A value that can never fit would only empty the cache.
        let can_evict = can_evict && bytes <= gauge.max;
        if can_evict && sender == Sender::Queue {
            gauge.max = gauge.max.saturating_add(FORWARDED_MARGINS * gauge.margin());
        }
        if gauge.fits(can_evict, pending, || bytes) {
            continue;
        }
        match need_in(replicated, op, number) {
            MemoryNeed::Always | MemoryNeed::Script if can_evict => {
                return Err(Delay::DatabaseLimit.into());
            }
            MemoryNeed::Always => {
                // The pending writes may only replace values.
                Delay::DatabaseLimit.wait_if(gauge.fits(false, 0, || bytes))?;
                return Err(Refusal::DatabaseLimit.into());
            }
            _ => {}
        }
    }
    Ok(())
}

/// Whether a follower's write waits for evictions from one of its databases. Its connection has
/// sent `pending_bytes` since it last had no write in flight.
#[inline(never)]
pub(crate) fn awaits_eviction(
    replicated: &ReplicatedState,
    op: &Op<'_>,
    pending_bytes: u64,
) -> bool {
    let gauges = replicated.gauges();
    gauges.of_databases().any(|(number, _, gauge)| {
        has_database(op, number)
            && !gauge.fits(true, pending_bytes, || 0)
            && gauges.evictable_percent(number) > 0
            && need_in(replicated, op, number) >= MemoryNeed::Script
    })
}

fn need_in(replicated: &ReplicatedState, op: &Op<'_>, database: u8) -> MemoryNeed {
    MemoryNeed::in_database(op, database, NEWEST, &replicated.state.view(0))
}
