//! The table of the conditions that a member can have.
//!
//! A condition is a lasting problem of one member. Its row decides what the member may still do,
//! and every report takes its text from there. [`Health`](crate::Health) tracks the conditions of
//! a node and of its peers.

use std::fmt;

/// While most voters refuse connections, no other node serves either, so a member keeps its
/// clients. It does so only for this many quorum timeouts, because a firewall can refuse too.
pub const OUTAGE_TIMEOUTS: u32 = 12;

/// A lasting problem of a member. The discriminant is its bit in the peer protocol, so a new
/// condition goes last. [`Condition::row`] describes each one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs)]
pub enum Condition {
    LogDiskFull,
    LogDiskStalled,
    ValueDiskFull,
    ValueDiskStalled,
    ArchiveFailing,
    ArchiveStalled,
    IndexesLarge,
    MemoryFull,
    FloorFull,
    IndexPaused,
    DiskLimit,
    DiskTooSmall,
    SecretDiffers,
    SettingsDiffer,
    NoLeader,
    NoData,
    Behind,
    Outdated,
    NotFormed,
    Leaving,
    CommitStalled,
    ReplicationPaused,
    ForwardingStalled,
    AwaitingVoters,
    NoInodes,
    ArchiveGrowing,
}

/// The requests for keys that a member serves. Each level includes the ones before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Serves {
    /// None.
    Nothing,
    /// Reads that accept stale data.
    LocalReads,
    /// Linearizable reads.
    Reads,
    /// Writes that do not grow the data.
    Deletions,
    /// All.
    Everything,
}

/// The consequences of a condition.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    /// The name in STATUS, in metrics and in the log.
    pub name: &'static str,
    /// The problem, as a clause.
    pub problem: &'static str,
    /// The remedy, as an imperative clause.
    pub remedy: &'static str,
    /// Whether the member stays the leader although a healthy majority exists without it, and
    /// whether it counts towards a majority in plans. Raft counts only acknowledgements.
    pub is_fit: bool,
    /// The requests that the member certainly still serves.
    pub serves: Serves,
}

impl Condition {
    /// All conditions, in the order of their bits. Members exchange the bits, so append new ones.
    pub const ALL: [Condition; 26] = [
        Condition::LogDiskFull,
        Condition::LogDiskStalled,
        Condition::ValueDiskFull,
        Condition::ValueDiskStalled,
        Condition::ArchiveFailing,
        Condition::ArchiveStalled,
        Condition::IndexesLarge,
        Condition::MemoryFull,
        Condition::FloorFull,
        Condition::IndexPaused,
        Condition::DiskLimit,
        Condition::DiskTooSmall,
        Condition::SecretDiffers,
        Condition::SettingsDiffer,
        Condition::NoLeader,
        Condition::NoData,
        Condition::Behind,
        Condition::Outdated,
        Condition::NotFormed,
        Condition::Leaving,
        Condition::CommitStalled,
        Condition::ReplicationPaused,
        Condition::ForwardingStalled,
        Condition::AwaitingVoters,
        Condition::NoInodes,
        Condition::ArchiveGrowing,
    ];

    /// Returns the condition's bit. Release 0.1.5 uses the one after `NoInodes` for a condition of
    /// its own.
    const fn bit(self) -> u64 {
        let position = self as u32;
        if position <= Condition::NoInodes as u32 { 1 << position } else { 2 << position }
    }

    /// Returns the condition's row of the table.
    #[must_use]
    pub const fn row(self) -> Row {
        match self {
            Condition::LogDiskFull => Row {
                name: "log_disk_full",
                problem: "the disk of the log is full",
                remedy: "free space on the disk of --data, enlarge it, or delete keys",
                is_fit: false,
                serves: Serves::Reads,
            },
            Condition::LogDiskStalled => Row {
                name: "log_disk_stalled",
                problem: "the disk of the log has stalled",
                remedy: "check the disk of --data with dmesg and iostat -x",
                is_fit: false,
                serves: Serves::Reads,
            },
            Condition::ValueDiskFull => Row {
                name: "value_disk_full",
                problem: "the value files cannot be written",
                remedy: "free space on their disk, or raise --resident-max",
                is_fit: false,
                serves: Serves::Deletions,
            },
            Condition::ValueDiskStalled => Row {
                name: "value_disk_stalled",
                problem: "the disk of the value files has stalled",
                remedy: "check that disk with dmesg and iostat -x",
                is_fit: false,
                serves: Serves::Reads,
            },
            Condition::ArchiveFailing => Row {
                name: "archive_failing",
                problem: "archiving fails, so new writes cannot be restored from the archive",
                remedy: "see the cause in `kvorum status`; check the bucket of --archive-dir, or \
                         that its disk is mounted and has free space",
                is_fit: true,
                serves: Serves::Everything,
            },
            Condition::ArchiveStalled => Row {
                name: "archive_stalled",
                problem: "the archive lags by over a minute",
                remedy: "check that the disk or bucket of --archive-dir responds and keeps up, and \
                         that all members have the same bucket",
                is_fit: true,
                serves: Serves::Everything,
            },
            Condition::ArchiveGrowing => Row {
                name: "archive_growing",
                problem: "archiving continues, but the expired objects cannot be deleted",
                remedy: "allow s3:DeleteObject, or raise --archive-retention to the period of \
                         the lock",
                is_fit: true,
                serves: Serves::Everything,
            },
            Condition::IndexesLarge => Row {
                name: "indexes_large",
                problem: "search indexes take a large part of a memory limit",
                remedy: "drop an index that INFO search shows as large, or raise the limit; \
                         eviction deletes documents, not indexes",
                is_fit: true,
                serves: Serves::Everything,
            },
            // Only a leader enforces its memory limits. Another leader would let the data outgrow
            // this member's memory.
            Condition::MemoryFull => Row {
                name: "memory_full",
                problem: "the data has reached --memory-max",
                remedy: "delete keys, raise the limit on all nodes, or enable --evict if the data \
                         is a cache",
                is_fit: true,
                serves: Serves::Deletions,
            },
            Condition::FloorFull => Row {
                name: "floor_full",
                problem: "the data that must stay in memory exceeds --resident-max",
                remedy: "delete keys or scripts, raise the limit, or enable --evict if the data is \
                         a cache",
                is_fit: true,
                serves: Serves::Deletions,
            },
            // Each node searches its own indexes, so a search does not depend on the leader's.
            Condition::IndexPaused => Row {
                name: "index_paused",
                problem: "a search index has paused for lack of memory, so its searches fail on \
                          this node",
                remedy: "drop an index that INFO search shows as large or paused, delete keys, or \
                         raise this node's memory limit",
                is_fit: true,
                serves: Serves::Deletions,
            },
            Condition::DiskLimit => Row {
                name: "disk_limit",
                problem: "the disks are full, except for the space that the next snapshot needs",
                remedy: "start any voter that is down; otherwise free space on the disks, delete \
                         keys, or enable --evict if the data is a cache",
                is_fit: true,
                serves: Serves::Deletions,
            },
            Condition::DiskTooSmall => Row {
                name: "disk_too_small",
                problem: "the disk has too little space for the data, so replication has stopped",
                remedy: "free space on this node's disk, enlarge it, or delete keys",
                is_fit: false,
                serves: Serves::Reads,
            },
            Condition::SecretDiffers => Row {
                name: "secret_differs",
                problem: "the cluster secret differs from that of the other voters",
                remedy: "give all nodes the same --cluster-secret-file",
                is_fit: false,
                serves: Serves::LocalReads,
            },
            Condition::SettingsDiffer => Row {
                name: "settings_differ",
                problem: "--memcached-database or --consul-database differs from that of the \
                          other nodes, so that port refuses keys",
                remedy: "use the same value on all nodes",
                is_fit: true,
                serves: Serves::Everything,
            },
            Condition::NoLeader => Row {
                name: "no_leader",
                problem: "no leader is reachable",
                remedy: "start a majority of the voters, and check the network between their peer \
                         ports",
                is_fit: false,
                serves: Serves::LocalReads,
            },
            Condition::NoData => Row {
                name: "no_data",
                problem: "the node has not received the cluster's data yet",
                remedy: "wait until it has caught up; if its log is empty, check --data",
                is_fit: false,
                serves: Serves::Nothing,
            },
            Condition::Behind => Row {
                name: "behind",
                problem: "the node does not apply committed entries within --quorum-timeout-ms",
                remedy: "wait until it has caught up, or check its disks and its network",
                is_fit: false,
                serves: Serves::LocalReads,
            },
            // These two concern a whole group, which no other member would lead better.
            Condition::Outdated => Row {
                name: "outdated",
                problem: "the store has gone on without this group's data",
                remedy: "see `kvorum shard list`",
                is_fit: true,
                serves: Serves::Nothing,
            },
            Condition::NotFormed => Row {
                name: "not_formed",
                problem: "the store has not formed yet",
                remedy: "start all machines or groups, and see `kvorum machine list`",
                is_fit: true,
                serves: Serves::Nothing,
            },
            Condition::Leaving => Row {
                name: "leaving",
                problem: "the cluster has removed the node",
                remedy: "use the other nodes",
                is_fit: false,
                serves: Serves::Nothing,
            },
            Condition::CommitStalled => Row {
                name: "commit_stalled",
                problem: "the leader has entries, and has committed none within \
                          --quorum-timeout-ms",
                remedy: "check the other voters' conditions, the speed of the network, and that \
                         large packets reach their peer ports (MTU)",
                is_fit: false,
                serves: Serves::Reads,
            },
            // The members of a group often pause together, and another leader would not help.
            Condition::ReplicationPaused => Row {
                name: "replication_paused",
                problem: "the node has stored none of the leader's entries within \
                          --quorum-timeout-ms",
                remedy: "check that its disks respond and have free space",
                is_fit: true,
                serves: Serves::Reads,
            },
            Condition::ForwardingStalled => Row {
                name: "forwarding_stalled",
                problem: "the node's writes do not reach the leader",
                remedy: "check that large packets reach the leader's peer port (MTU)",
                is_fit: false,
                serves: Serves::LocalReads,
            },
            Condition::AwaitingVoters => Row {
                name: "awaiting_voters",
                problem: "a missing voter may have writes that a power failure or a copy has lost",
                remedy: "start that voter, or remove it for good with `kvorum shard rebuild`",
                is_fit: false,
                serves: Serves::LocalReads,
            },
            // The disk limit is 0 meanwhile, which has its own consequences.
            Condition::NoInodes => Row {
                name: "no_inodes",
                problem: "the file system has no inodes left",
                remedy: "delete the files of other programs; see df -i",
                is_fit: true,
                serves: Serves::Deletions,
            },
        }
    }
}

impl fmt::Display for Condition {
    /// Prints the problem and the remedy.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.row().problem, self.row().remedy)
    }
}

/// A set of conditions. Unknown bits, which a later release may send, are ignored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Conditions(pub u64);

impl Conditions {
    /// Parses names that are separated by commas, as in STATUS.
    #[must_use]
    pub fn parse(names: &str) -> Conditions {
        let mut set = Conditions::default();
        for condition in Condition::ALL {
            set.set(condition, names.split(',').any(|name| name == condition.row().name));
        }
        set
    }

    /// Whether the set has a condition.
    #[inline]
    #[must_use]
    pub fn has(self, condition: Condition) -> bool {
        self.0 & condition.bit() != 0
    }

    /// Adds or removes a condition.
    pub fn set(&mut self, condition: Condition, holds: bool) {
        let bit = condition.bit();
        self.0 = if holds { self.0 | bit } else { self.0 & !bit };
    }

    /// Whether the set has no condition.
    #[inline]
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Yields the conditions.
    pub fn iter(self) -> impl Iterator<Item = Condition> {
        Condition::ALL.into_iter().filter(move |it| self.has(*it))
    }

    /// Whether a member with these conditions [is fit](Row::is_fit).
    #[must_use]
    pub fn is_fit(self) -> bool {
        self.iter().all(|it| it.row().is_fit)
    }

    /// Whether a member with these conditions lacks disk space.
    #[must_use]
    pub fn lack_space(self) -> bool {
        use Condition::{DiskTooSmall, LogDiskFull, ValueDiskFull};
        self.has(LogDiskFull) || self.has(ValueDiskFull) || self.has(DiskTooSmall)
    }

    /// Returns the first condition under which a member serves no key.
    #[must_use]
    pub fn blocker(self) -> Option<Condition> {
        self.iter().find(|it| it.row().serves == Serves::Nothing)
    }

    /// Returns the requests that a member with these conditions serves.
    #[must_use]
    pub fn serves(self) -> Serves {
        self.iter().map(|it| it.row().serves).min().unwrap_or(Serves::Everything)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_condition_has_its_own_bit_and_name() {
        // The peer protocol fixes this order.
        let names = "log_disk_full log_disk_stalled value_disk_full value_disk_stalled \
            archive_failing archive_stalled indexes_large memory_full floor_full index_paused \
            disk_limit disk_too_small secret_differs settings_differ no_leader no_data behind \
            outdated not_formed leaving commit_stalled replication_paused forwarding_stalled \
            awaiting_voters no_inodes unused archive_growing";
        let names = names.split(' ').enumerate().filter(|(_, name)| *name != "unused");
        assert_eq!(names.clone().count(), Condition::ALL.len());
        for ((bit, name), condition) in names.zip(Condition::ALL) {
            let set = Conditions::parse(&format!("of_a_later_release,{name}"));
            assert_eq!((set.0, Vec::from_iter(set.iter())), (1 << bit, vec![condition]));
        }
    }

    #[test]
    fn the_worst_condition_decides() {
        let set = Conditions::parse("memory_full,archive_failing");
        assert_eq!((set.is_fit(), set.serves()), (true, Serves::Deletions));
        let set = Conditions::parse("memory_full,behind");
        assert_eq!((set.is_fit(), set.serves()), (false, Serves::LocalReads));
        assert!(Conditions(1 << 63).is_fit());
    }
}
