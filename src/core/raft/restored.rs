//! The first version of a restored cluster.
//!
//! A backup does not show which versions its store, or an earlier restore of it, has issued since.
//! So the first leader skips as many as any of them can have issued by now.

use kvorum_protocol::LogTimeMs;

use crate::raft::Raft;
use crate::raft::local::Local;
use crate::raft::log::LogEnd;

/// Half of all versions. The other half is left for writes.
const VERSION_MAX: u64 = 1 << 47;

/// No store is assumed to average more writes.
const VERSIONS_PER_MS: u64 = 1000;

/// The skip is rounded up so that it depends only on the time, modulo this number. Backups of one
/// store that are less than its 11 days apart then mostly lead to the same version.
const ROUNDING: u64 = 1_000_000_000_000;

/// Returns the version with which a cluster continues at `now`, if it was restored with `version`
/// from the state at `then`.
fn first_version(version: u64, then: LogTimeMs, now: LogTimeMs) -> u64 {
    let room = VERSION_MAX.saturating_sub(version);
    let age_ms = now.0.saturating_sub(then.0).min(room / 4);
    let least = version.saturating_add(age_ms * VERSIONS_PER_MS);
    let by_clock = now.0 % ROUNDING * VERSIONS_PER_MS % ROUNDING;
    let rounded = least.saturating_add((by_clock + ROUNDING - least % ROUNDING) % ROUNDING);
    // A very old backup or a wrong clock must leave versions for writes and for further restores.
    rounded.min(version + room / 2 + age_ms)
}

impl Local {
    /// Returns the end of the restored snapshot, if only gaps follow it. They keep its log time.
    fn restored_end(&self) -> Option<LogEnd> {
        self.restored.filter(|it| it.time == self.log.end().time)
    }

    /// On a candidate that has won, appends the gaps that an earlier leader has not. They form few
    /// groups, and so take under 2 MiB, far less than the log's capacity would count for them.
    pub(super) fn skip_issued_versions(&mut self) {
        let Some(end) = self.restored_end() else { return };
        let first = first_version(end.index.0, end.time, self.time_of_clocks());
        while let missing @ 1.. = first.saturating_sub(self.log.end().index.0) {
            let gap = self.log.skip(self.election.term(), missing.try_into().unwrap_or(u32::MAX));
            self.keep_record(gap);
        }
    }
}

impl Raft {
    /// Returns the number of versions after a restored snapshot, if the log has no entry since.
    #[must_use]
    pub fn skipped_since_restore(&self) -> Option<u64> {
        self.local.restored_end().map(|it| self.local.log.end().index.0 - it.index.0)
    }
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
        assert!(first(7, 0, u64::MAX) < VERSION_MAX);
        assert_eq!(first(2 * VERSION_MAX, 0, DAY_MS), 2 * VERSION_MAX);
    }

    #[test]
    fn a_backup_from_the_future_also_leads_to_higher_versions() {
        assert!(first(7, 365 * DAY_MS, 0) < first(7, 365 * DAY_MS, 1));
    }
}
