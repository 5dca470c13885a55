//! Eviction at the leader (`--evict`).
//!
//! The leader chooses keys and names them in a log entry, so all nodes remove the same ones. A key
//! that was written after it was chosen stays. Followers report their reads to the leader, so that
//! LRU and LFU see the reads of all nodes.

use std::cmp::Reverse;

use kvorum_protocol::cluster_version::{COMMANDS, Rules};
use kvorum_protocol::command::{Reason, Removal, Removed};
use kvorum_protocol::limits::REPORTED_READS_MAX;
use kvorum_protocol::peer::Message;
use kvorum_protocol::{Command, LogIndex, Op};
use kvorum_state::store::{Item, Measure, Store};

use crate::config::Evict;
use crate::machine::Machine;
use crate::machine::limits::Gauge;
use crate::time::Instant;

/// The most keys that one entry evicts, and the most when writers are about to wait for it.
const VICTIMS_MAX: usize = 1024;
const URGENT_VICTIMS_MAX: usize = 8192;

/// Soft limit on the bytes of key names in one entry.
const VICTIM_KEY_BYTES_SOFT: usize = 256 << 10;

/// LRU and LFU compare this many keys at a time, and evict at most one in `SAMPLE_PART` of them.
const SAMPLE_KEYS: usize = 64;
const SAMPLE_PART: usize = 8;

/// Eviction frees this fraction of the limit beyond the excess.
const FREED_PART: u64 = 64;

/// The progress of eviction on this node.
#[derive(Debug, Default)]
pub struct Evictor {
    /// This leader's last eviction entry.
    last_entry: LogIndex,
    /// The applied index at the last search for keys.
    searched_at: LogIndex,
    /// When a follower next reports its reads, however few they are.
    report_at: Instant,
    /// The memory for which key usage is tracked without `--memory-max`.
    tracked_bytes: u64,
}

impl Evictor {
    /// Forgets the entry of an earlier leadership, which may have been truncated.
    pub(crate) fn begin_leadership(&mut self) {
        self.last_entry = LogIndex(0);
    }

    /// Changes the eviction policy.
    pub(crate) fn set_eviction(&mut self, machine: &mut Machine, policy: Evict) {
        if std::mem::replace(&mut machine.config.evict, policy) != policy {
            machine.exhausted_until = None;
            machine.state.store.usage.track(None, false);
            self.track_usage(machine);
        }
    }

    /// Returns an exceeded limit, if this node may append an eviction now.
    #[inline]
    fn exceeded_limit(&self, machine: &Machine) -> Option<Gauge> {
        if machine.config.evict == Evict::None || !machine.may_remove(self.last_entry) {
            return None;
        }
        let (gauges, pending) = (machine.gauges(), machine.gauges().pending_bytes());
        gauges.checked().find(|it| it.projected(pending) > it.max && !it.has_no_space())
    }

    /// Returns whether the next tick has keys to evict, so that it is due at once.
    pub(crate) fn is_due(&self, machine: &Machine) -> bool {
        self.exceeded_limit(machine).is_some()
            && machine.exhausted_until.is_none()
            && self.searched_at != machine.raft.log().applied()
    }

    /// Does the work of one tick: a leader evicts keys, and a follower reports its reads.
    pub(crate) fn evict(&mut self, machine: &mut Machine) {
        self.track_usage(machine);
        if machine.exhausted_until.is_some() && !is_over_limit(machine) {
            machine.exhausted_until = None;
        }
        let Some(gauge) = self.exceeded_limit(machine) else { return };
        let is_early = machine.exhausted_until.is_some_and(|until| machine.raft.now() < until);
        if is_early || machine.state.store.eviction().is_reclaiming() {
            return;
        }
        self.searched_at = machine.raft.log().applied();
        let mut list = Vec::new();
        let removal = choose_victims(machine, gauge, &mut list);
        let may_evict =
            removal.iter().next().is_some() && machine.need_version(|| COMMANDS).is_ok();
        let is_exhausted = !may_evict && is_over_limit(machine);
        machine.exhausted_until =
            is_exhausted.then(|| machine.raft.now().after(machine.config.heartbeat));
        if may_evict && let Some(index) = machine.push_own(&Command::new(Op::Remove(removal))) {
            self.last_entry = index;
        }
    }

    /// Keeps the store's usage tracking in line with the settings, also after a snapshot has
    /// replaced the store, and sends the collected reads to a leader that understands them.
    fn track_usage(&mut self, machine: &mut Machine) {
        let measure = match machine.config.evict {
            Evict::Lru => Measure::Recency,
            Evict::Lfu => Measure::Frequency,
            Evict::None | Evict::Ttl => return,
        };
        let leader = machine.raft.leader().filter(|leader| {
            *leader != machine.config.id
                && machine.raft.version_of(*leader).is_some_and(|it| Rules::of(it).shares_key_usage)
        });
        let max = machine.config.memory_share().or_else(|| self.estimate_memory(machine));
        let tracking = max.map(|max| (measure, max));
        machine.state.store.usage.track(tracking, leader.is_some());
        machine.state.store.usage.set_time(machine.state.read_time);
        let count_min =
            if machine.raft.now() >= self.report_at { 1 } else { REPORTED_READS_MAX / 2 };
        if let Some(leader) = leader
            && let Some(hashes) = machine.state.store.usage.take_reads(count_min)
        {
            self.report_at = machine.raft.now().after(machine.config.heartbeat);
            machine.raft.send(
                leader,
                Message::KeysRead { term: machine.raft.term(), hashes: hashes.into() },
            );
        }
    }

    /// Returns the memory that the keys can reach under the other limits. It only grows, and in
    /// large steps, because a change resets the tracked usage.
    fn estimate_memory(&mut self, machine: &Machine) -> Option<u64> {
        let max = machine.gauges().checked().map(|it| it.max).min().unwrap_or(0);
        if max / 4 > self.tracked_bytes {
            self.tracked_bytes = max;
        }
        Some(self.tracked_bytes).filter(|bytes| *bytes > 0)
    }
}

fn is_over_limit(machine: &Machine) -> bool {
    machine.gauges().checked().any(|it| it.used > it.max)
}

/// Returns the idlest evictable items of consecutive samples, starting at a random position.
fn idle_items(store: &Store, random: u64) -> impl Iterator<Item = &Item> {
    let mut items = store.table.sample(random).filter(|item| store.eviction().is_evictable(item));
    let mut is_first = true;
    let samples = std::iter::from_fn(move || {
        let mut sample: Vec<&Item> = items.by_ref().take(SAMPLE_KEYS).collect();
        // A short last sample may hold only hot keys.
        if !std::mem::take(&mut is_first) && sample.len() < SAMPLE_KEYS {
            return None;
        }
        sample
            .sort_by_cached_key(|item| (Reverse(store.eviction().idleness(item)), item.version()));
        sample.truncate(sample.len().div_ceil(SAMPLE_PART));
        Some(sample)
    });
    samples.flatten()
}

/// Encodes the keys that bring a gauge below its limit, as far as one entry holds them.
fn choose_victims<'a>(machine: &mut Machine, gauge: Gauge, list: &'a mut Vec<u8>) -> Removal<'a> {
    let max = gauge.max;
    let excess = gauge.projected(machine.gauges().pending_bytes()) - max;
    let victims_max = if excess > gauge.margin() / 2 { URGENT_VICTIMS_MAX } else { VICTIMS_MAX };
    let store = &machine.state.store;
    let candidates: Box<dyn Iterator<Item = &Item>> = match machine.config.evict {
        Evict::Ttl => {
            Box::new(store.expiry().ending().filter(|item| store.eviction().is_evictable(item)))
        }
        _ => Box::new(idle_items(store, machine.raft.random())),
    };
    let (mut bytes, mut key_bytes) = (0, 0);
    let victims = candidates.take(victims_max).take_while(|item| {
        let is_needed = bytes < excess + max / FREED_PART && key_bytes < VICTIM_KEY_BYTES_SOFT;
        bytes += gauge.resource.bytes_of(item);
        key_bytes += item.key().len();
        is_needed
    });
    let removed = victims.map(|item| {
        let (database, version) = (item.database(), item.version());
        Removed { database, version, key: item.key() }
    });
    Removal::encode(Reason::Evicted, removed, list)
}
