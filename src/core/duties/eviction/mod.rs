//! Eviction at the leader (`--evict` and `--database-limits`).
//!
//! The leader chooses keys and names them in a log entry, so all nodes remove the same ones. A key
//! that was written after it was chosen stays. The members [share](sharing) the use of the
//! keys, so that LRU and LFU see the reads of all nodes.

mod limits;
mod sharing;
mod victims;

use std::cmp::Reverse;
use std::time::Duration;

use kvorum_commands::Record;
use kvorum_protocol::command::{Reason, Removal};
use kvorum_protocol::{Command, LogIndex, Op};
use kvorum_state::store::Measures;

use crate::config::Evict;
use crate::replicated::ReplicatedState;
use crate::replicated::limits::{Gauge, full_log};
use crate::time::Instant;

/// An idle node with more keys than this wakes at that interval. Renewing them takes a millisecond.
const RENEWED_AT_ONCE_MAX: usize = 1 << 17;
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);

/// The progress of eviction on this node.
#[derive(Debug, Default)]
pub struct Evictor {
    /// This leader's last eviction entry.
    last_entry: LogIndex,
    /// The applied index at the last search for keys.
    searched_at: LogIndex,
    /// Whether the search for victims in this tick had to wait for a key index.
    awaits_key_index: bool,
    pub(crate) sharing: sharing::Sharing,
}

impl Evictor {
    /// Forgets the entries of an earlier leadership, which may have been truncated.
    pub(crate) fn begin_leadership(&mut self, replicated: &mut ReplicatedState) {
        self.last_entry = LogIndex(0);
        replicated.limits.databases = Default::default();
    }

    /// Changes the eviction policy.
    pub(crate) fn set_eviction(&mut self, replicated: &mut ReplicatedState, policy: Evict) {
        if std::mem::replace(&mut replicated.config.evict, policy) != policy {
            replicated.exhausted_until = None;
            self.track_usage(replicated);
        }
    }

    /// Returns an exceeded limit, if this node may append an eviction now.
    #[inline]
    fn exceeded_limit(&self, replicated: &ReplicatedState) -> Option<Gauge> {
        if !replicated.gauges().has_policy() || !replicated.may_remove(self.last_entry) {
            return None;
        }
        let (gauges, pending) = (replicated.gauges(), replicated.gauges().unapplied_bytes());
        let mut lasting = gauges.checked().map(|it| gauges.without_reclaimable(it, u64::MAX));
        lasting.find(|it| it.projected(pending) > it.max && !it.has_no_space())
    }

    /// Returns whether the next tick has keys to evict, so that it is due at once.
    pub(crate) fn is_due(&self, replicated: &ReplicatedState) -> bool {
        let has_work = self.exceeded_limit(replicated).is_some()
            && replicated.exhausted_until.is_none()
            || (overfull_databases(replicated).next().is_some()
                || limits::next_record(replicated).is_some())
                && replicated.may_remove(self.last_entry);
        has_work && self.searched_at != replicated.raft.log().applied()
    }

    /// Returns when an idle node must next renew marks, so that no turn renews all of them.
    #[inline]
    pub(crate) fn deadline(replicated: &ReplicatedState) -> Instant {
        match replicated.state.store.len() > RENEWED_AT_ONCE_MAX {
            true => replicated.raft.now().after(RENEWAL_INTERVAL),
            false => Instant::NEVER,
        }
    }

    /// Whether this node is the leader, and an eviction or the maintenance is about to free memory.
    pub(crate) fn is_running(&self, replicated: &ReplicatedState) -> bool {
        replicated.raft.is_leader()
            && (self.last_entry > replicated.raft.log().applied()
                || self.awaits_key_index
                || replicated.state.store.eviction().is_reclaiming())
    }

    /// Does the work of one tick: a leader evicts keys, and every member reports its reads.
    pub(crate) fn evict(&mut self, replicated: &mut ReplicatedState) {
        self.track_usage(replicated);
        self.awaits_key_index = false;
        if replicated.exhausted_until.is_some() && !is_over_limit(replicated) {
            replicated.exhausted_until = None;
        }
        replicated.limits.databases.settle(replicated.raft.log().applied());
        if let Some(text) = limits::next_record(replicated) {
            return self.publish_limits(replicated, &text);
        }
        let exceeded = self.exceeded_limit(replicated);
        if !replicated.state.store.limits.is_empty() && replicated.may_remove(self.last_entry) {
            for (number, gauge) in Vec::from_iter(overfull_databases(replicated)) {
                self.evict_from_database(replicated, number, gauge);
            }
        }
        exceeded.into_iter().for_each(|gauge| self.evict_from_store(replicated, gauge));
    }

    /// Writes new `--database-limits` to the log.
    fn publish_limits(&mut self, replicated: &mut ReplicatedState, limits: &str) {
        if replicated.may_remove(self.last_entry) {
            self.searched_at = replicated.raft.log().applied();
            self.push(replicated, Op::Call(Record::DatabaseLimits.call(limits, &mut Vec::new())));
        }
    }

    /// Tries to append an entry. Returns false if the log will have no space for a retry either.
    fn push(&mut self, replicated: &mut ReplicatedState, op: Op<'_>) -> bool {
        let command = Command::new(op);
        let index = replicated.push_own(&command);
        self.last_entry = index.unwrap_or(self.last_entry);
        index.is_some() || !full_log::is_lasting(replicated, &command)
    }

    /// Brings a database below its own limit.
    fn evict_from_database(&mut self, replicated: &mut ReplicatedState, number: u8, gauge: Gauge) {
        self.searched_at = replicated.raft.log().applied();
        let policy = replicated.gauges().database(number).limit.policy;
        let ReplicatedState { state, raft, .. } = replicated;
        let own = 1 << state.metadata.db_index(number);
        let Some(all) = victims::candidates(&state.store, own, policy, || raft.random()) else {
            return;
        };
        // Pending writes do not count, because some store nothing, such as messages.
        let chosen = victims::take(all, gauge, 0, |item| state.store.limited_size.of(item));
        let mut list = Vec::new();
        let removal = Removal::encode(Reason::Evicted, chosen.into_iter(), &mut list);
        let is_evicting =
            removal.iter().next().is_some() && self.push(replicated, Op::Remove(removal));
        replicated.limits.databases.exhausted_until[usize::from(number)] =
            (!is_evicting).then(|| replicated.raft.now().after(replicated.config.heartbeat));
    }

    /// Brings the data below a limit that all databases share.
    fn evict_from_store(&mut self, replicated: &mut ReplicatedState, gauge: Gauge) {
        let is_early =
            replicated.exhausted_until.is_some_and(|until| replicated.raft.now() < until);
        if is_early || replicated.state.store.eviction().is_reclaiming() {
            return;
        }
        self.searched_at = replicated.raft.log().applied();
        let mut list = Vec::new();
        let Some(removal) = Self::choose_victims(replicated, gauge, &mut list) else {
            self.awaits_key_index = true;
            return;
        };
        let is_evicting =
            removal.iter().next().is_some() && self.push(replicated, Op::Remove(removal));
        let is_exhausted = !is_evicting && is_over_limit(replicated);
        replicated.exhausted_until =
            is_exhausted.then(|| replicated.raft.now().after(replicated.config.heartbeat));
    }

    /// Encodes the victims for a shared limit. The databases with a policy of their own go first,
    /// and the largest of them. Returns `None` if the search must be repeated.
    fn choose_victims<'a>(
        replicated: &mut ReplicatedState,
        gauge: Gauge,
        list: &'a mut Vec<u8>,
    ) -> Option<Removal<'a>> {
        let (state, pending) = (&replicated.state, replicated.gauges().unapplied_bytes());
        let take = |all| {
            victims::take(all, gauge, pending, |it| gauge.resource.bytes_of(&state.store, it))
        };
        let (store, mut chosen) = (&state.store, Vec::new());
        let mut caches = Vec::from_iter(store.limits.iter());
        caches.sort_by_key(|it| Reverse(replicated.gauges().database(it.0).bytes));
        let caches =
            caches.iter().map(|(number, it)| (1 << state.metadata.db_index(*number), it.policy));
        let others = (replicated.gauges().unlisted_databases(), replicated.config.evict);
        for (databases, policy) in caches.chain([others]).filter(|it| it.1 != Evict::None) {
            chosen =
                take(victims::candidates(store, databases, policy, || replicated.raft.random())?);
            if !chosen.is_empty() {
                break;
            }
        }
        Some(Removal::encode(Reason::Evicted, chosen.into_iter(), list))
    }

    /// Keeps the store's usage tracking in line with the time and the settings, also after a
    /// snapshot has replaced the store, and shares the use of the keys.
    fn track_usage(&mut self, replicated: &mut ReplicatedState) {
        // An entry that is applied late must not make its keys look new.
        let ReplicatedState { state, raft, config, .. } = replicated;
        let second = state.read_time.0 / 1000;
        if second != state.store.usage.second()
            && raft.state_age().is_some_and(|age| age <= config.election_timeout)
        {
            state.store.usage.advance(&state.store.table, second);
        }
        let mut measures = Measures::default();
        measures.add(replicated.gauges().unlisted_databases(), replicated.config.evict);
        let state = &mut replicated.state;
        for (number, limit) in state.store.limits.iter() {
            measures.add(1 << state.metadata.db_index(number), limit.policy);
        }
        let has_peers = replicated.raft.voters() != [replicated.config.id];
        state.store.usage.configure(measures, has_peers);
        if has_peers && state.store.usage.decides_eviction() {
            self.sharing.tick(replicated);
        }
    }
}

/// Returns the databases that must be searched for victims now.
#[inline]
fn overfull_databases(replicated: &ReplicatedState) -> impl Iterator<Item = (u8, Gauge)> {
    let (accounts, now) = (&replicated.limits.databases, replicated.raft.now());
    replicated.gauges().of_databases().filter_map(move |(number, limit, gauge)| {
        let is_due = limit.evicts()
            && gauge.used > gauge.max
            && accounts.exhausted_until[usize::from(number)].is_none_or(|until| now >= until);
        is_due.then_some((number, gauge))
    })
}

fn is_over_limit(replicated: &ReplicatedState) -> bool {
    let gauges = replicated.gauges();
    gauges.checked().any(|it| gauges.without_reclaimable(it, u64::MAX).used > it.max)
}
