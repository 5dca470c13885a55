//! Tracks the most frequently used keys, for `HOTKEYS`.
//!
//! About one request in [`REQUESTS_PER_SAMPLE`] is sampled, and the Space-Saving algorithm
//! (Metwally et al., 2005) keeps the most frequent keys. A new key replaces the least frequent one
//! and inherits its count as an error bound. Reports subtract that bound, so a cold key never
//! appears hot. Counts decay: they are halved periodically, together with the time window that they
//! cover.

use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The mean number of requests per sample.
pub const REQUESTS_PER_SAMPLE: u64 = 512;

const KEYS_MAX: usize = 128;

/// Longer keys are truncated to this prefix, and identified by it and their length.
const KEY_BYTES_MAX: usize = 128;

/// How often counts are halved.
const HALF_LIFE: Duration = Duration::from_secs(10);

/// The number of halvings after which every count is zero.
const HALVES_MAX: u128 = 32;

/// Counts keys.
#[derive(Clone, Debug, Default)]
pub struct HotKeys {
    /// Parallel to `keys`, for a fast linear search.
    hashes: Vec<u64>,
    counts: Vec<Count>,
    keys: Vec<(u8, Vec<u8>)>,
    /// The decayed length of the time window before the last halving.
    before: Duration,
    /// The time of the last halving, since the process started.
    halved_at: Duration,
}

#[derive(Clone, Copy, Debug)]
struct Count {
    /// An upper bound on the key's samples.
    most: u32,
    /// The part of `most` that may belong to replaced keys.
    others: u32,
}

/// A frequently used key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HotKey<'a> {
    /// The number of its database.
    pub database: u8,
    /// The key, or the beginning of a long one.
    pub key: &'a [u8],
    /// The estimated requests per second.
    pub requests_a_second: u64,
}

impl HotKeys {
    /// Records a sampled key. `now` is the time since the process started.
    pub fn note(&mut self, now: Duration, database: u8, key: &[u8]) {
        self.halve(now);
        let kept = &key[..key.len().min(KEY_BYTES_MAX)];
        let hash = xxh3_64_with_seed(kept, (key.len() as u64) << 8 | u64::from(database));
        if let Some(at) = self.hashes.iter().position(|known| *known == hash) {
            self.counts[at].most = self.counts[at].most.saturating_add(1);
        } else if self.hashes.len() < KEYS_MAX {
            self.hashes.push(hash);
            self.counts.push(Count { most: 1, others: 0 });
            self.keys.push((database, kept.to_vec()));
        } else {
            let least =
                (0..KEYS_MAX).min_by_key(|at| self.counts[*at].most).expect("there are some");
            let others = self.counts[least].most;
            self.hashes[least] = hash;
            self.counts[least] = Count { most: others.saturating_add(1), others };
            // Reuse the replaced key's buffer.
            let (its_database, its_key) = &mut self.keys[least];
            *its_database = database;
            its_key.clear();
            its_key.extend_from_slice(kept);
        }
    }

    fn halve(&mut self, now: Duration) {
        let since = now.saturating_sub(self.halved_at);
        if since < HALF_LIFE {
            return;
        }
        let halves = (since.as_nanos() / HALF_LIFE.as_nanos()).min(HALVES_MAX);
        for _ in 0..halves {
            self.before = (self.before + HALF_LIFE) / 2;
            for count in &mut self.counts {
                *count = Count { most: count.most / 2, others: count.others / 2 };
            }
        }
        self.halved_at = now;
    }

    /// Resets all counts.
    pub fn clear(&mut self, now: Duration) {
        *self = HotKeys { halved_at: now, ..HotKeys::default() };
    }

    /// Returns the most used keys, hottest first. Omits keys that were sampled only once.
    #[must_use]
    pub fn hottest(&self, now: Duration) -> Vec<HotKey<'_>> {
        let window = self.before + now.saturating_sub(self.halved_at);
        let found = self.counts.iter().zip(&self.keys);
        let mut hottest: Vec<_> = found
            .map(|(count, key)| (count.most - count.others, key))
            .filter(|(count, _)| *count > 1)
            .collect();
        hottest.sort_by(|(one, _), (other, _)| other.cmp(one));
        let hottest = hottest.into_iter().map(|(count, (database, key))| HotKey {
            database: *database,
            key,
            requests_a_second: u64::from(count) * REQUESTS_PER_SAMPLE * 1000
                / u64::try_from(window.as_millis()).unwrap_or(u64::MAX).max(1000),
        });
        hottest.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn hot_keys_stand_out_and_a_crowd_of_others_does_not() {
        let mut hot = HotKeys::default();
        // For five seconds a thousand samples each: a tenth of them of one key, a twentieth of
        // another, and the rest of keys that come once.
        for n in 0..5000_u32 {
            let now = SECOND * (n / 1000);
            match n % 20 {
                0 | 1 => hot.note(now, 0, b"hot"),
                2 => hot.note(now, 3, b"warm"),
                _ => hot.note(now, 0, &n.to_le_bytes()),
            }
        }
        let hottest = hot.hottest(5 * SECOND);
        let seen: Vec<_> = hottest.iter().map(|hot| (hot.database, hot.key)).collect();
        assert_eq!(seen, [(0, &b"hot"[..]), (3, b"warm")]);
        let expected = 100 * REQUESTS_PER_SAMPLE;
        assert!((expected * 9 / 10..=expected).contains(&hottest[0].requests_a_second));
        assert!(hot.keys.len() == KEYS_MAX);
    }

    #[test]
    fn old_samples_are_dropped() {
        let mut hot = HotKeys::default();
        (0..1000).for_each(|_| hot.note(SECOND, 0, b"once"));
        let then = hot.hottest(2 * SECOND)[0].requests_a_second;
        (0..60).for_each(|n| (0..100).for_each(|_| hot.note(n * SECOND, 0, b"now")));
        let hottest = hot.hottest(60 * SECOND);
        assert_eq!(hottest[0].key, b"now");
        let rate = hottest[0].requests_a_second;
        assert!((90..=110).contains(&(rate / REQUESTS_PER_SAMPLE)), "{rate}");
        assert!(hottest.get(1).is_none_or(|once| once.requests_a_second < then / 50));
        hot.note(10_000 * SECOND, 0, b"later");
        assert!(hot.hottest(10_000 * SECOND).is_empty());
        hot.clear(SECOND);
        assert!(hot.hottest(SECOND).is_empty());
    }

    #[test]
    fn long_keys_are_kept_in_part() {
        let mut hot = HotKeys::default();
        let long = [b'x'; 1000];
        (0..4).for_each(|n| hot.note(SECOND, 0, &long[..999 + n % 2]));
        let lengths: Vec<_> = hot.hottest(SECOND).iter().map(|hot| hot.key.len()).collect();
        assert_eq!(lengths, [KEY_BYTES_MAX; 2]);
    }
}
