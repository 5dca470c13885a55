//! The first version of a restored cluster.
//!
//! A backup does not show which versions its store, or an earlier restore of it, has issued since.
//! So the first leader skips as many as any of them can have issued by its clock.

use kvorum_protocol::LogTimeMs;

use crate::store::VERSION_END;

/// No store is assumed to average more writes.
const VERSIONS_PER_MS: u64 = 1000;

/// The skip is rounded up so that it depends only on the time, modulo this number. Backups of one
/// store that are less than its 11 days apart then mostly lead to the same version.
const ROUNDING: u64 = 1_000_000_000_000;

/// Returns the version with which a cluster continues at `now`, if it was restored with `version`
/// from the state at `then`.
#[must_use]
pub fn first_version(version: u64, then: LogTimeMs, now: LogTimeMs) -> u64 {
    let room = (VERSION_END.0 / 2).saturating_sub(version);
    let age_ms = now.0.saturating_sub(then.0).min(room / 4);
    let least = version.saturating_add(age_ms * VERSIONS_PER_MS);
    let by_clock = now.0 % ROUNDING * VERSIONS_PER_MS % ROUNDING;
    let rounded = least.saturating_add((by_clock + ROUNDING - least % ROUNDING) % ROUNDING);
    // A very old backup or a wrong clock must leave versions for writes and for further restores.
    rounded.min(version + room / 2 + age_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: u64 = 1_800_100_000_000;
    const DAY_MS: u64 = 86_400_000;

    fn first(version: u64, then: u64, now: u64) -> u64 {
        first_version(version, LogTimeMs(START + then), LogTimeMs(START.saturating_add(now)))
    }

    #[test]
    fn a_later_restore_starts_above_all_that_an_earlier_one_can_have_issued() {
        for age in [0, 1, DAY_MS, 11 * DAY_MS, 700 * DAY_MS] {
            for later in [1, 1000, 30 * DAY_MS] {
                let issued = first(ROUNDING + 7, 0, age) + later * VERSIONS_PER_MS;
                assert_eq!(first(ROUNDING + 7, 0, age + later), issued);
            }
        }
    }

    #[test]
    fn backups_of_one_store_lead_to_the_same_version() {
        let (monday, tuesday) = ((ROUNDING + 7, 0), (ROUNDING + 5_000_000, DAY_MS));
        let now = 3 * DAY_MS;
        assert_eq!(first(monday.0, monday.1, now), first(tuesday.0, tuesday.1, now));
    }

    #[test]
    fn no_age_uses_up_the_versions() {
        assert!(first(7, 0, 4000 * DAY_MS) < first(7, 0, 4000 * DAY_MS + 1));
        assert!(first(7, 0, u64::MAX) < VERSION_END.0 / 2);
        assert_eq!(first(VERSION_END.0, 0, DAY_MS), VERSION_END.0);
        assert!(first(7, DAY_MS, 0) >= 7);
    }
}
