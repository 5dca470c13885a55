//! The two bytes in which an item records its use.
//!
//! | bits | meaning |
//! |---|---|
//! | `1`, 2 bits of a phase, 5 bits of a minute, 8 bits of a count | the LFU count in that minute |
//! | `01`, 14 bits of a second | the time of the last use, within the last two hours |
//! | `00`, 14 bits of a period of 1,024 seconds | the time of an earlier use |
//! | all 0 | no use is known |
//!
//! The times are the low bits of log time, so a mark means the same on all nodes. They wrap, so
//! every mark must be encoded again within [`RENEWAL_SECONDS`] of being due. In the last quarter of
//! its range, a time counts as the present: the clock may have been set back a little.
//!
//! The minutes of a key begin at one of four phases. If all counts fell together, as they do in
//! Redis, a new working set would get few hits until that moment.

use kvorum_commands::keyspace::KeyUsage;

/// The time in which all marks are renewed.
pub(super) const RENEWAL_SECONDS: u64 = 512;

const HAS_COUNT: u16 = 1 << 15;
const PHASE_SHIFT: u32 = 13;
const HAS_SECOND: u16 = 1 << 14;
const PHASES: u64 = 4;
const MINUTES: u64 = 1 << 5;
const TIMES: u64 = 1 << 14;

const EXACT_SECONDS_MAX: u64 = 2 * 60 * 60;
const PERIOD_SECONDS: u64 = 1024;
const IDLE_SECONDS_MAX: u64 = 140 * 24 * 60 * 60;

// A mark waits for a whole pass, and then for a step that is almost as long.
const _: () = assert!(2 * RENEWAL_SECONDS / 60 < MINUTES * 3 / 4);
const _: () = assert!(EXACT_SECONDS_MAX + 2 * RENEWAL_SECONDS < TIMES * 3 / 4);
const _: () = assert!((IDLE_SECONDS_MAX + 2 * RENEWAL_SECONDS) / PERIOD_SECONDS < TIMES * 3 / 4);

/// The encoded use of a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(transparent)]
pub(in crate::store) struct Mark(pub(super) u16);

fn low_bits(time: u64, range: u64) -> u16 {
    u16::try_from(time % range).expect("the range has at most 14 bits")
}

fn age(then: u16, now: u64, range: u64) -> u64 {
    Some(now.wrapping_sub(then.into()) % range).filter(|age| *age < range * 3 / 4).unwrap_or(0)
}

fn minute(second: u64, phase: u64) -> u64 {
    (second + phase % PHASES * 60 / PHASES) / 60
}

/// Lowers a count by one for each minute, as Redis does by default.
pub(super) fn decayed(count: u8, minutes: u64) -> u8 {
    count.saturating_sub(minutes.try_into().unwrap_or(u8::MAX))
}

impl Mark {
    pub(in crate::store) const UNKNOWN: Mark = Mark(0);

    /// Encodes a count as of the second `now`. The low bits of `phase` must be the same in all
    /// marks of a key.
    #[inline]
    pub(super) fn of_count(count: u8, now: u64, phase: u64) -> Mark {
        let minute = low_bits(minute(now, phase), MINUTES);
        Mark(HAS_COUNT | low_bits(phase, PHASES) << PHASE_SHIFT | minute << 8 | u16::from(count))
    }

    /// Encodes the idle seconds as of the second `now`.
    #[inline]
    pub(super) fn of_idle_time(idle: u64, now: u64) -> Mark {
        if idle <= EXACT_SECONDS_MAX {
            return Mark(HAS_SECOND | low_bits(now.wrapping_sub(idle), TIMES));
        }
        let then = now.saturating_sub(idle.min(IDLE_SECONDS_MAX));
        Mark(low_bits(then.div_ceil(PERIOD_SECONDS), TIMES).max(1))
    }

    /// Returns the minute of a count's key at a second.
    fn minute_at(self, second: u64) -> u64 {
        minute(second, (self.0 >> PHASE_SHIFT).into())
    }

    /// Returns the use as of the second `now`, if it is known.
    #[inline]
    pub(super) fn decode(self, now: u64) -> Option<KeyUsage> {
        let [count, minute] = self.0.to_le_bytes();
        Some(match self.0 {
            0 => return None,
            HAS_COUNT.. => KeyUsage::Frequency(decayed(
                count,
                age(minute.into(), self.minute_at(now), MINUTES),
            )),
            HAS_SECOND.. => KeyUsage::IdleSeconds(age(self.0, now, TIMES)),
            period => {
                let periods = age(period, now / PERIOD_SECONDS, TIMES);
                KeyUsage::IdleSeconds(periods * PERIOD_SECONDS + now % PERIOD_SECONDS)
            }
        })
    }

    /// Returns the mark for the second `now`, given the second in which it was last valid.
    #[inline]
    pub(super) fn renewed(self, before: u64, now: u64) -> Mark {
        match self.decode(before) {
            None => self,
            Some(KeyUsage::IdleSeconds(idle)) => {
                Mark::of_idle_time(idle + now.saturating_sub(before), now)
            }
            Some(KeyUsage::Frequency(count)) => {
                let minutes = self.minute_at(now).saturating_sub(self.minute_at(before));
                Mark::of_count(decayed(count, minutes), now, (self.0 >> PHASE_SHIFT).into())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_renewed_mark_follows_the_time(
            start in 1_700_000_000u64..1_900_000_000,
            steps in proptest::collection::vec(0..RENEWAL_SECONDS, 0..40),
            phase: u64,
            pause in 0..2 * IDLE_SECONDS_MAX,
        ) {
            let mut marks = [Mark::of_idle_time(0, start), Mark::of_count(255, start, phase)];
            let mut now = start;
            for step in steps.into_iter().chain([pause]) {
                marks = marks.map(|it| it.renewed(now, now + step));
                now += step;
                for later in [now, now + 2 * RENEWAL_SECONDS] {
                    let minutes = minute(later, phase) - minute(start, phase);
                    let count = KeyUsage::Frequency(decayed(255, minutes));
                    prop_assert_eq!(marks[1].decode(later), Some(count));
                    let decoded = marks[0].decode(later);
                    let Some(KeyUsage::IdleSeconds(idle)) = decoded else { panic!() };
                    let is_exact = now - start <= EXACT_SECONDS_MAX;
                    let error = if is_exact { 0 } else { 2 * PERIOD_SECONDS };
                    prop_assert!(idle <= later - start);
                    prop_assert!(idle + error >= (later - start).min(IDLE_SECONDS_MAX));
                }
            }
        }
    }

    #[test]
    fn a_mark_from_a_clock_that_was_ahead_counts_as_new() {
        let (now, ahead) = (1_800_000_000, 1_800_000_400);
        assert_eq!(Mark::of_idle_time(0, ahead).decode(now), Some(KeyUsage::IdleSeconds(0)));
        assert_eq!(Mark::of_count(9, ahead, 3).decode(now), Some(KeyUsage::Frequency(9)));
    }

    #[test]
    fn the_counts_of_different_keys_fall_at_different_times() {
        let marks = [0, 1, 2, 3].map(|phase| Mark::of_count(9, 1_800_000_000, phase));
        let counts = [9, 9, 8, 8].map(|count| Some(KeyUsage::Frequency(count)));
        assert_eq!(marks.map(|it| it.decode(1_800_000_030)), counts);
    }
}
