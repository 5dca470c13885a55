//! Slows down the writers of a search index while they outpace a search on any member.
//!
//! Each node throttles its own clients. The leader could not throttle those of a follower, whose
//! forwarded writes stay in order: one that waits would also delay lease renewals.
//!
//! Light writers share an allowance, and do not wait. A connection that finds too little of it
//! shares a second one equally with the other such connections.

use std::collections::BTreeMap;
use std::time::Duration;

use kvorum_core::Instant;
use kvorum_protocol::Op;
use kvorum_state::store::search::{IndexSet, Indexing};

use super::{ClientState, Turn};

/// The rate of each allowance. An index reads text about ten times as fast.
const BYTES_PER_SECOND: u32 = 256 << 10;

/// An unused allowance accumulates for this long, which is longer than a write waits for its retry.
const BURST: Duration = Duration::from_millis(250);

/// The longest delay of a write. It is below the default timeouts of client libraries.
const DELAY_MAX: Duration = Duration::from_secs(2);

/// The throttle of one node.
#[derive(Debug, Default)]
pub struct IndexThrottle {
    /// The indexes whose writers it throttles.
    pub(super) indexes: IndexSet,
    /// When the light writers' allowance is complete again.
    refilled_at: Instant,
    /// The heavy writers, by connection.
    writers: BTreeMap<u64, Writer>,
    /// The number of writes that it has delayed.
    pub delayed_total: u64,
}

#[derive(Debug)]
struct Writer {
    /// The time up to which it has used its share.
    used_until: Instant,
    is_waiting: bool,
}

impl IndexThrottle {
    /// Whether the writers of any index are throttled.
    #[inline]
    pub fn is_on(&self) -> bool {
        !self.indexes.is_empty()
    }

    /// Sets the indexes whose writers are throttled. Call it in every turn while there are any.
    pub fn update(&mut self, now: Instant, indexes: IndexSet) {
        self.indexes = indexes;
        let is_heavy = |it: &Writer| it.is_waiting || now.since(it.used_until) < BURST;
        self.writers.retain(|_, writer| !indexes.is_empty() && is_heavy(writer));
    }

    /// Releases the share of a connection that has closed.
    pub fn forget(&mut self, connection: u64) {
        self.writers.remove(&connection);
    }

    /// Returns whether a write may pass now, and if so counts it.
    fn admit(&mut self, now: Instant, connection: u64, bytes: usize, delay_max: Duration) -> bool {
        let cost = Duration::from_secs(bytes as u64) / BYTES_PER_SECOND;
        let is_light = !self.writers.contains_key(&connection);
        let refilled_at = self.refilled_at.max(now).after(cost);
        if is_light && refilled_at.since(now) <= BURST {
            self.refilled_at = refilled_at;
            return true;
        }
        let count = u32::try_from(self.writers.len() + usize::from(is_light)).unwrap_or(u32::MAX);
        let writer =
            self.writers.entry(connection).or_insert(Writer { used_until: now, is_waiting: false });
        let due_at = writer.used_until.after(cost.saturating_mul(count).min(delay_max));
        let is_due = due_at <= now;
        if is_due {
            writer.used_until = due_at;
        } else if !writer.is_waiting {
            self.delayed_total += 1;
        }
        writer.is_waiting = !is_due;
        is_due
    }
}

impl ClientState {
    /// Whether a write must be retried later, because it changes documents of a throttled index.
    #[cold]
    pub(super) fn awaits_throttle(
        &self,
        turn: &mut Turn<'_>,
        op: &Op<'_>,
        timeout: Option<Duration>,
    ) -> bool {
        // A write that waits for its admission has passed the throttle already.
        if self.admission_deadline.is_some() {
            return false;
        }
        let throttle = &mut turn.server.index_throttle;
        let bytes = Indexing::of(turn.node.store()).bytes_to_read(op, throttle.indexes);
        let delay_max = timeout.map_or(DELAY_MAX, |it| DELAY_MAX.min(it / 2));
        bytes > 0 && !throttle.admit(turn.now.monotonic, self.id, bytes, delay_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RATE: usize = BYTES_PER_SECOND as usize;

    /// Runs for ten seconds in turns of 50 ms. In each, every connection offers a number of writes
    /// of some size. Returns how many writes of each connection have passed.
    fn simulate(offers: &[(usize, usize)]) -> Vec<usize> {
        let (mut throttle, mut passed) = (IndexThrottle::default(), vec![0; offers.len()]);
        for now in (0..=200).map(|turn| Instant(turn * 50_000_000)) {
            throttle.update(now, IndexSet(1));
            for (id, &(count, bytes)) in offers.iter().enumerate() {
                let passes = |_: &usize| throttle.admit(now, id as u64, bytes, DELAY_MAX);
                passed[id] += (0..count).take_while(passes).count();
            }
        }
        passed
    }

    #[test]
    fn heavy_writers_share_the_rate_and_do_not_delay_a_light_one() {
        let passed = simulate(&[(usize::MAX, 100), (usize::MAX, 10_000), (5, 500)]);
        for bytes in [100 * passed[0], 10_000 * passed[1]] {
            assert!((4 * RATE..6 * RATE).contains(&bytes), "{passed:?}");
        }
        // The heavy writers take the whole first allowance in the first turn.
        assert_eq!(passed[2], 5 * 200);
    }

    #[test]
    fn many_light_writers_get_at_most_both_allowances() {
        let passed = simulate(&[(1, 1000); 200]);
        assert!(1000 * passed.iter().sum::<usize>() < 21 * RATE, "{passed:?}");
        assert!(passed.iter().all(|count| *count >= 10), "{passed:?}");
    }

    #[test]
    fn a_large_write_waits_for_a_limited_time() {
        assert_eq!(simulate(&[(usize::MAX, 100 * RATE)]), [5]);
    }
}
