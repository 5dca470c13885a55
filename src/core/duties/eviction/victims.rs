//! Chooses the keys of an eviction: the best fifth of each random sample.
//!
//! Redis evicts one of five sampled keys too. A more exact choice gains almost no hits, and loses
//! many on a loop that is a little larger than the cache. For the same reason, chance decides
//! between keys of equal rank.

use std::cmp::Reverse;

use kvorum_protocol::command::Removed;
use kvorum_protocol::limits::DATABASES;
use kvorum_state::store::{Item, Store};
use rand::rngs::SmallRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::config::Evict;
use crate::replicated::limits::Gauge;

/// The most keys that one entry evicts, and the most when writers are about to wait for it.
const VICTIMS_MAX: usize = 1024;
const URGENT_VICTIMS_MAX: usize = 8192;

/// Soft limit on the bytes of key names in one entry.
const VICTIM_KEY_BYTES_SOFT: usize = 256 << 10;

/// A sample has this many keys, of which at most one in `SAMPLE_PART` is evicted. Under LFU, most
/// keys have one of the lowest counts, and only a larger sample separates those as well as Redis's
/// pool of candidates does.
const SAMPLE_KEYS: usize = 40;
const LFU_SAMPLE_KEYS: usize = 320;
const SAMPLE_PART: usize = 5;

/// Rare keys are found in an index. Neighbors in it are used alike, so one pass takes about this
/// many keys, at even distances over the whole index.
const PASS_KEYS: usize = 4096;

/// Keys with a TTL are rare if they are less than this fraction of the table.
const VOLATILE_PART_MIN: usize = 16;

/// Passing a key in an index is this many times faster than testing an item of the table.
const INDEX_SPEEDUP: usize = 4;

/// Eviction frees this fraction of the limit beyond the excess.
const FREED_PART: u64 = 64;

/// Evictable items, in the order in which they are evicted.
type Candidates<'s> = Box<dyn Iterator<Item = &'s Item> + 's>;

/// Returns the candidates of `databases`, which has one bit for each store index. Returns `None`
/// while a key index is being built.
pub(super) fn candidates(
    store: &Store,
    databases: u32,
    policy: Evict,
    random: impl FnOnce() -> u64,
) -> Option<Candidates<'_>> {
    let is_own = move |item: &&Item| databases >> item.database() & 1 == 1;
    let count = |db_index: &u8| {
        let (keys, expiring) = store.database(*db_index).count_with_expired();
        if policy.is_volatile() { expiring } else { keys }
    };
    let own = (0..DATABASES).filter(|it| databases >> it & 1 == 1 && count(it) > 0);
    let Some(largest) = own.max_by_key(count) else { return Some(Box::new(std::iter::empty())) };
    let (random, keys) = (random(), store.database(largest).count_with_expired().0);
    // The table has to be searched for `PASS_KEYS * store.len() / keys` items.
    let uses_names = store.eviction().is_sparse(databases)
        && keys * keys / (PASS_KEYS * INDEX_SPEEDUP) < store.len();
    let deadlines = store.deadlines.count();
    let deadlines_max = if uses_names { keys + 1 } else { store.len() / VOLATILE_PART_MIN };
    Some(if policy.is_volatile() && deadlines < deadlines_max {
        let items = in_passes(deadlines, random, |at, stride| store.expiry().sample(at, stride));
        best_of_samples(store, policy, random, items.filter(is_own))
    } else if uses_names {
        let pass = move |at, stride| store.eviction().in_key_order(largest, at, stride);
        _ = pass(0, 1)?;
        let items =
            in_passes(keys, random, move |at, stride| pass(at, stride).into_iter().flatten());
        best_of_samples(store, policy, random, items)
    } else {
        best_of_samples(store, policy, random, store.table.sample(random).filter(is_own))
    })
}

/// Returns the items of an index of `len` entries in random order. `pass` returns those from a
/// position on, at a stride.
fn in_passes<'s, I: Iterator<Item = &'s Item>>(
    len: usize,
    random: u64,
    pass: impl Fn(usize, usize) -> I,
) -> impl Iterator<Item = &'s Item> {
    let (stride, mut rng) = (len.div_ceil(PASS_KEYS).max(1), SmallRng::seed_from_u64(random));
    let first = rng.random_range(0..stride);
    (first..first + stride).flat_map(move |at| {
        let mut items = Vec::from_iter(pass(at % stride, stride));
        items.shuffle(&mut rng);
        items
    })
}

fn is_candidate(store: &Store, policy: Evict, item: &Item) -> bool {
    (!policy.is_volatile() || item.deadline().is_some()) && store.eviction().is_evictable(item)
}

/// Returns the best victims of consecutive samples of `items`.
fn best_of_samples<'s>(
    store: &'s Store,
    policy: Evict,
    random: u64,
    items: impl Iterator<Item = &'s Item> + 's,
) -> Candidates<'s> {
    let mut items = items.filter(move |item| is_candidate(store, policy, item));
    let is_lfu = matches!(policy, Evict::Lfu | Evict::VolatileLfu);
    let sample_keys = if is_lfu { LFU_SAMPLE_KEYS } else { SAMPLE_KEYS };
    let (mut is_first, mut rng) = (true, SmallRng::seed_from_u64(random));
    let samples = std::iter::from_fn(move || {
        let mut sample: Vec<&Item> = items.by_ref().take(sample_keys).collect();
        // A short last sample may hold only hot keys.
        if !std::mem::take(&mut is_first) && sample.len() < sample_keys {
            return None;
        }
        match policy {
            Evict::Random | Evict::VolatileRandom => {}
            Evict::Ttl => sample.sort_by_key(|item| item.deadline()),
            _ => sample.sort_by_cached_key(|item| Reverse(store.eviction().rank(item))),
        }
        sample.truncate(sample.len().div_ceil(SAMPLE_PART));
        // A small eviction takes only the first ones, and must not be more exact than a large one.
        sample.shuffle(&mut rng);
        Some(sample)
    });
    Box::new(samples.flatten())
}

/// Returns the first candidates that bring a gauge below its limit, as far as one entry holds
/// them. `bytes_of` returns how much an item frees.
pub(super) fn take(
    candidates: Candidates<'_>,
    gauge: Gauge,
    pending_bytes: u64,
    bytes_of: impl Fn(&Item) -> u64,
) -> Vec<Removed<'_>> {
    let excess = gauge.projected(pending_bytes) - gauge.max;
    let victims_max = if excess > gauge.margin() / 2 { URGENT_VICTIMS_MAX } else { VICTIMS_MAX };
    let (goal, mut bytes, mut key_bytes) = (excess + gauge.max / FREED_PART, 0, 0);
    let victims = candidates.take(victims_max).take_while(|item| {
        let is_needed = bytes < goal && key_bytes < VICTIM_KEY_BYTES_SOFT;
        bytes += bytes_of(item);
        key_bytes += item.key().len();
        is_needed
    });
    victims
        .map(|it| Removed { database: it.database(), version: it.version(), key: it.key() })
        .collect()
}
