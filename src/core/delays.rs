//! The table of the reasons for which a write waits before it enters the log.
//!
//! The row of a [`Delay`] provides the error after a timeout, the label of its counter, the
//! console's warning and the manual's text.

use std::time::Duration;

use crate::time::Instant;

/// A delay counts as current for this long, and as lasting once it has recurred for as long.
const RECENT: Duration = Duration::from_secs(1);

/// The writes that a delay affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// All writes.
    All,
    /// The writes to one database.
    Database,
    /// The writes to some slots.
    Slots,
    /// The writes of indexed documents, whose replies wait.
    Documents,
}

/// The description of a delay.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    /// The name in errors, in `INFO` and in metrics.
    pub name: &'static str,
    /// The affected writes.
    pub scope: Scope,
    /// The cause, as a clause.
    pub cause: &'static str,
    /// The remedy, as an imperative clause.
    pub remedy: &'static str,
    /// The error of a write that has waited until its timeout.
    pub(crate) not_applied: &'static str,
    /// The error of a forwarded write that the leader still holds at its timeout.
    pub(crate) in_doubt: &'static str,
}

/// Defines [`Delay`] from its rows.
macro_rules! delays {
    ($($delay:ident, $name:literal, $scope:ident, $cause:literal, $remedy:literal;)+) => {
        /// A reason for which a write waits. Members exchange the discriminant, so a new one goes
        /// last.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Delay {
            $(#[doc = $cause] $delay,)+
        }

        impl Delay {
            /// All delays, in the order of their discriminants.
            pub const ALL: [Delay; [$($name),+].len()] = [$(Delay::$delay),+];

            /// Returns its row of the table.
            #[must_use]
            pub const fn row(self) -> Row {
                match self {
                    $(Delay::$delay => Row {
                        name: $name,
                        scope: Scope::$scope,
                        cause: $cause,
                        remedy: $remedy,
                        not_applied: concat!(
                            "the write timed out (", $name, "), not applied: ", $cause, "; ",
                            $remedy
                        ),
                        in_doubt: concat!(
                            "the write timed out at the leader (", $name, "), and may still be \
                             applied: ", $cause, "; ", $remedy
                        ),
                    },)+
                }
            }
        }
    };
}

delays! {
    LogDisk, "log_disk", All,
        "the log's disk is slower than the writes",
        "write less, or use a faster disk for --data";
    Replication, "replication", All,
        "the followers acknowledge entries more slowly than they arrive",
        "check the followers' disks and links with `kvorum status --wide`";
    LaggingVoter, "lagging_voter", All,
        "a voter is catching up",
        "wait, or check its disk and its link with `kvorum status --wide`";
    Applying, "applying", All,
        "earlier writes are still being executed",
        "find slow commands with SLOWLOG GET";
    Snapshot, "snapshot", All,
        "the log may not grow until a snapshot is written or sent",
        "enlarge the disk, or delete keys";
    ValueFiles, "value_files", All,
        "cold values move to the disk more slowly than new ones arrive",
        "raise --resident-max, or use a faster or larger disk";
    Eviction, "eviction", All,
        "keys are evicted more slowly than new ones arrive",
        "write less, or raise the limit that `kvorum status` shows";
    DatabaseLimit, "database_limit", Database,
        "the database is at its limit, and waits for evictions or earlier writes",
        "write less to it, or raise --database-limits";
    Indexing, "indexing", Documents,
        "documents arrive faster than the search indexes read them",
        "write fewer documents, or index fewer fields";
    LeaderChange, "leader_change", All,
        "the leader is changing",
        "try again";
    UserChange, "user_change", All,
        "a change of the users is not applied yet",
        "try again";
    Forwarding, "forwarding", All,
        "too many writes of this node wait for the leader",
        "see the leader's delays in INFO, or check the link to it";
    SlotMove, "slot_move", Slots,
        "the slot is moving to another group",
        "try again, or see `kvorum shard list`";
    Forming, "forming", All,
        "the group has not confirmed its place in the store",
        "start all machines or groups, and see `kvorum shard list`";
    ClientPause, "client_pause", All,
        "CLIENT PAUSE is in effect",
        "wait for its end, or send CLIENT UNPAUSE to any node";
    Freeing, "freeing", All,
        "the memory is full until deleted keys are freed, or a snapshot has saved old values",
        "try again, raise the limit that `kvorum status` shows, or use a faster disk for --data";
}

/// The delays of a node's writes since its start.
#[derive(Clone, Copy, Debug, Default)]
pub struct Delays {
    counts: [u64; Delay::ALL.len()],
    /// The first and the last time of the latest series of each delay.
    series: [Option<[Instant; 2]>; Delay::ALL.len()],
}

impl Delays {
    #[cold]
    pub(crate) fn note(&mut self, delay: Delay, now: Instant) {
        let first = self.series_of(delay, now).map_or(now, |[first, _]| first);
        self.series[delay as usize] = Some([first, now]);
        self.counts[delay as usize] += 1;
    }

    fn series_of(&self, delay: Delay, now: Instant) -> Option<[Instant; 2]> {
        self.series[delay as usize].filter(|[_, last]| now.since(*last) < RECENT)
    }

    /// Returns how often writes were delayed for a reason. Each retry of a write counts.
    #[must_use]
    pub fn count(&self, delay: Delay) -> u64 {
        self.counts[delay as usize]
    }

    /// Whether a write was delayed for a reason recently.
    #[must_use]
    pub fn is_recent(&self, delay: Delay, now: Instant) -> bool {
        self.series_of(delay, now).is_some()
    }

    /// Returns the latest delay, if it is recent.
    #[must_use]
    pub fn current(&self, now: Instant) -> Option<Delay> {
        let all = Delay::ALL.into_iter().filter_map(|it| Some((self.series_of(it, now)?[1], it)));
        all.max_by_key(|(last, _)| *last).map(|(_, delay)| delay)
    }

    /// Returns the delays that keep recurring.
    pub fn lasting(&self, now: Instant) -> impl Iterator<Item = Delay> {
        let lasts = |[first, last]: [Instant; 2]| last.since(first) >= RECENT;
        Delay::ALL.into_iter().filter(move |it| self.series_of(*it, now).is_some_and(lasts))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recurring_delay_lasts() {
        let (mut delays, at) = (Delays::default(), |ms: u64| Instant(ms * 1_000_000));
        for ms in [0, 600, 1200] {
            delays.note(Delay::Snapshot, at(ms));
        }
        for ms in [0, 1300] {
            delays.note(Delay::Eviction, at(ms));
        }
        assert_eq!(Vec::from_iter(delays.lasting(at(1300))), [Delay::Snapshot]);
        assert_eq!([1300, 2300].map(|ms| delays.current(at(ms))), [Some(Delay::Eviction), None]);
        assert_eq!((delays.lasting(at(2200)).count(), delays.count(Delay::Snapshot)), (0, 3));
    }
}
