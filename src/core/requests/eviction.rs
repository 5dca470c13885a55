//! Eviction at the leader (`--evict`).
//!
//! The leader chooses keys and names them in a log entry, so all nodes remove the same ones. A key
//! that was written after it was chosen stays. Followers report their reads to the leader, so that
//! LRU and LFU see the reads of all nodes.

use std::cmp::Reverse;

use kvorum_protocol::cluster_version::{COMMANDS, HARDENED};
use kvorum_protocol::command::{Reason, Removal, Removed};
use kvorum_protocol::limits::REPORTED_READS_MAX;
use kvorum_protocol::peer::Message;
use kvorum_protocol::{Command, LogIndex, Op};
use kvorum_state::store::{Item, Measure, Store};

use crate::node::Node;
use crate::requests::memory::margin;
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

/// The eviction policy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Evict {
    /// No eviction: writes are refused.
    #[default]
    None,
    /// The keys that expire first. Keys without a TTL stay.
    Ttl,
    /// The least recently used keys.
    Lru,
    /// The least frequently used keys.
    Lfu,
}

/// The progress of eviction on this node.
#[derive(Debug, Default)]
pub struct Evictor {
    /// This leader's last eviction entry.
    last_entry: LogIndex,
    /// The applied index at the last search for keys.
    searched_at: LogIndex,
    /// Set while the memory is over the limit and no key may be evicted: when to search again.
    exhausted_until: Option<Instant>,
    /// When a follower next reports its reads, however few they are.
    report_at: Instant,
}

impl Evictor {
    /// Forgets the entry of an earlier leadership, which may have been truncated.
    pub(crate) fn begin_leadership(&mut self) {
        self.last_entry = LogIndex(0);
    }
}

/// Returns the idlest evictable items of consecutive samples, starting at a random position.
fn idle_items(store: &Store, random: u64) -> impl Iterator<Item = &Item> {
    let mut items = store.some(random).filter(|item| store.is_evictable(item));
    let mut is_first = true;
    let samples = std::iter::from_fn(move || {
        let mut sample: Vec<&Item> = items.by_ref().take(SAMPLE_KEYS).collect();
        // A short last sample may hold only hot keys.
        if !std::mem::take(&mut is_first) && sample.len() < SAMPLE_KEYS {
            return None;
        }
        sample.sort_by_cached_key(|item| (Reverse(store.idleness(item)), item.version()));
        sample.truncate(sample.len().div_ceil(SAMPLE_PART));
        Some(sample)
    });
    samples.flatten()
}

impl Node {
    /// Changes the eviction policy.
    pub fn set_eviction(&mut self, policy: Evict) {
        if std::mem::replace(&mut self.config.evict, policy) != policy {
            self.evictor.exhausted_until = None;
            self.state.store.track_usage(None, false);
            self.track_usage();
        }
    }

    /// Returns whether eviction is expected to free memory for further writes.
    pub(crate) fn can_evict(&self) -> bool {
        let is_full = || self.config.memory_max.is_some_and(|max| self.state.bytes() as u64 > max);
        self.config.evict != Evict::None && !(self.evictor.exhausted_until.is_some() && is_full())
    }

    /// Returns the memory limit if it is exceeded and this node may append an eviction now.
    fn exceeded_limit(&self) -> Option<u64> {
        let max = self.config.memory_max.filter(|_| self.config.evict != Evict::None)?;
        (self.may_remove(self.evictor.last_entry) && self.projected_memory() > max).then_some(max)
    }

    /// Returns whether the next tick has keys to evict, so that it is due at once.
    pub(crate) fn is_eviction_due(&self) -> bool {
        self.exceeded_limit().is_some()
            && self.evictor.exhausted_until.is_none()
            && self.evictor.searched_at != self.raft.log().applied()
    }

    /// Does the work of one tick: a leader evicts keys, and a follower reports its reads.
    pub(crate) fn evict(&mut self) {
        self.track_usage();
        if self.evictor.exhausted_until.is_some() && self.can_evict() {
            self.evictor.exhausted_until = None;
        }
        let Some(max) = self.exceeded_limit() else { return };
        let is_early = self.evictor.exhausted_until.is_some_and(|until| self.raft.now() < until);
        if is_early || self.state.store.is_reclaiming() {
            return;
        }
        self.evictor.searched_at = self.raft.log().applied();
        let mut list = Vec::new();
        let removal = self.choose_victims(max, &mut list);
        let may_evict = removal.iter().next().is_some() && self.need_version(|| COMMANDS).is_ok();
        let is_exhausted = !may_evict && self.state.bytes() as u64 > max;
        self.evictor.exhausted_until =
            is_exhausted.then(|| self.raft.now().after(self.config.heartbeat));
        if may_evict && let Some(index) = self.push_own(&Command::new(Op::Remove(removal))) {
            self.evictor.last_entry = index;
        }
    }

    /// Encodes the keys that bring the memory below `max`, as far as one entry holds them.
    fn choose_victims<'a>(&mut self, max: u64, list: &'a mut Vec<u8>) -> Removal<'a> {
        let excess = self.projected_memory() - max;
        let victims_max = if excess > margin(max) / 2 { URGENT_VICTIMS_MAX } else { VICTIMS_MAX };
        let store = &self.state.store;
        let candidates: Box<dyn Iterator<Item = &Item>> = match self.config.evict {
            Evict::Ttl => Box::new(store.ending().filter(|item| store.is_evictable(item))),
            _ => Box::new(idle_items(store, self.raft.random())),
        };
        let (mut bytes, mut key_bytes) = (0, 0);
        let victims = candidates.take(victims_max).take_while(|item| {
            let is_needed = bytes < excess + max / FREED_PART && key_bytes < VICTIM_KEY_BYTES_SOFT;
            bytes += item.bytes() as u64;
            key_bytes += item.key().len();
            is_needed
        });
        let removed = victims.map(|item| {
            let (database, version) = (item.database(), item.version());
            Removed { database, version, key: item.key() }
        });
        Removal::encode(Reason::Evicted, removed, list)
    }

    /// Keeps the store's usage tracking in line with the settings, also after a snapshot has
    /// replaced the store, and sends the collected reads to a leader that understands them.
    fn track_usage(&mut self) {
        let measure = match self.config.evict {
            Evict::Lru => Measure::Recency,
            Evict::Lfu => Measure::Frequency,
            Evict::None | Evict::Ttl => return,
        };
        let leader = self.raft.leader().filter(|leader| {
            *leader != self.config.id && self.raft.version_of(*leader) >= Some(HARDENED)
        });
        let tracking = self.config.memory_max.map(|max| (measure, max));
        self.state.store.track_usage(tracking, leader.is_some());
        self.state.store.set_usage_time(self.state.read_time);
        let count_min =
            if self.raft.now() >= self.evictor.report_at { 1 } else { REPORTED_READS_MAX / 2 };
        if let Some(leader) = leader
            && let Some(hashes) = self.state.store.take_reads(count_min)
        {
            self.evictor.report_at = self.raft.now().after(self.config.heartbeat);
            self.raft
                .send(leader, Message::KeysRead { term: self.raft.term(), hashes: hashes.into() });
        }
    }
}
