//! Chooses the keys of an eviction.

use kvorum_protocol::command::Removed;
use kvorum_protocol::hash::mix;
use kvorum_protocol::limits::DATABASES;
use kvorum_state::store::{Item, Store};

use crate::config::Evict;
use crate::replicated::limits::Gauge;

/// The most keys that one entry evicts, and the most when writers are about to wait for it.
const VICTIMS_MAX: usize = 1024;
const URGENT_VICTIMS_MAX: usize = 8192;

/// Soft limit on the bytes of key names in one entry.
const VICTIM_KEY_BYTES_SOFT: usize = 256 << 10;

/// A sample has this many keys, of which at most one in `SAMPLE_PART` is evicted.
const SAMPLE_KEYS: usize = 64;
const SAMPLE_PART: usize = 8;

/// Keys with similar names are used alike, so a sample in key order is larger, and skips keys.
const ORDERED_SAMPLE_KEYS: usize = 4096;
const STRIDE_MAX: usize = 32;

/// Keys with a TTL are found in the table if they are at least this fraction of it.
const VOLATILE_PART_MIN: usize = 16;

/// The most expiry times of other databases that a search passes.
const SKIPPED_DEADLINES_MAX: usize = 1 << 13;

/// Eviction frees this fraction of the limit beyond the excess.
const FREED_PART: u64 = 64;

/// Evictable items, in the order in which they are evicted.
type Candidates<'s> = Box<dyn Iterator<Item = &'s Item> + 's>;

/// The key at which the next sample of each sparse database starts, by store index.
#[derive(Debug, Default)]
pub(super) struct Cursors([Vec<u8>; DATABASES as usize]);

impl Cursors {
    /// Returns the candidates of `databases`, which has one bit for each store index. Returns
    /// `None` while a key index is being built.
    pub(super) fn candidates<'s>(
        &mut self,
        store: &'s Store,
        databases: u32,
        policy: Evict,
        random: impl FnOnce() -> u64,
    ) -> Option<Candidates<'s>> {
        let is_own = move |item: &&Item| databases >> item.database() & 1 == 1;
        let count = |db_index: &u8| {
            let (keys, expiring) = store.database(*db_index).count_with_expired();
            if policy.is_volatile() { expiring } else { keys }
        };
        let total: usize =
            (0..DATABASES).filter(|it| databases >> it & 1 == 1).map(|it| count(&it)).sum();
        let is_sparse = store.eviction().is_sparse(databases);
        // A sample of the table would pass too many keys without a TTL.
        let is_rare = policy.is_volatile() && !is_sparse && total < store.len() / VOLATILE_PART_MIN;
        if policy == Evict::Ttl || is_rare {
            let mut skipped = 0;
            let items = store.expiry().ending().take_while(move |item| {
                skipped += usize::from(!is_own(item));
                skipped <= SKIPPED_DEADLINES_MAX
            });
            let items = items.filter(move |it| is_own(it) && is_candidate(store, policy, it));
            let mut items = items.peekable();
            if policy != Evict::Ttl {
                let sample = Vec::from_iter(items.take(ORDERED_SAMPLE_KEYS));
                if sample.len() >= total.min(ORDERED_SAMPLE_KEYS).div_ceil(2) {
                    let sample = sample.into_iter();
                    return Some(best_of_samples(store, policy, ORDERED_SAMPLE_KEYS, sample));
                }
            } else if items.peek().is_some() {
                return Some(Box::new(items));
            }
        }
        let all = (0..DATABASES).filter(|it| databases >> it & 1 == 1 && count(it) > 0);
        let Some(largest) = all.max_by_key(count) else {
            return Some(Box::new(std::iter::empty()));
        };
        if !is_sparse {
            let items = store.table.sample(random()).filter(is_own);
            return Some(best_of_samples(store, policy, SAMPLE_KEYS, items));
        }
        let cursor = &mut self.0[usize::from(largest)];
        let stride = (count(&largest) / ORDERED_SAMPLE_KEYS).clamp(1, STRIDE_MAX);
        let items = store.eviction().in_key_order(largest, cursor, stride)?;
        let items = items.filter(|item| is_candidate(store, policy, item));
        let sample = Vec::from_iter(items.take(ORDERED_SAMPLE_KEYS));
        *cursor = sample.last().map(|item| item.key().to_vec()).unwrap_or_default();
        Some(best_of_samples(store, policy, ORDERED_SAMPLE_KEYS, sample.into_iter()))
    }
}

fn is_candidate(store: &Store, policy: Evict, item: &Item) -> bool {
    (!policy.is_volatile() || item.deadline().is_some()) && store.eviction().is_evictable(item)
}

/// Returns the best victims of consecutive samples of `items`.
fn best_of_samples<'s>(
    store: &'s Store,
    policy: Evict,
    sample_keys: usize,
    items: impl Iterator<Item = &'s Item> + 's,
) -> Candidates<'s> {
    let mut items = items.filter(move |item| is_candidate(store, policy, item));
    let rank = move |item: &Item| match policy {
        Evict::Ttl => item.deadline().map_or(0, |deadline| deadline.0),
        Evict::Lrm | Evict::VolatileLrm => item.version().0,
        Evict::Random | Evict::VolatileRandom => mix(item.version().0, 0x9e37_79b9_7f4a_7c15),
        _ => u64::from(u8::MAX - store.eviction().idleness(item)),
    };
    let mut is_first = true;
    let samples = std::iter::from_fn(move || {
        let mut sample: Vec<&Item> = items.by_ref().take(sample_keys).collect();
        // A short last sample may hold only hot keys.
        if !std::mem::take(&mut is_first) && sample.len() < sample_keys {
            return None;
        }
        sample.sort_by_cached_key(|item| (rank(item), item.version()));
        sample.truncate(sample.len().div_ceil(SAMPLE_PART));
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
