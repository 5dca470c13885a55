//! The configuration that a seed selects. It enables only some faults.

use kvorum_core::SessionBounds;
use kvorum_protocol::{MemberList, Role};
use kvorum_replica::snapshots::{SnapshotSizes, Trigger};
use kvorum_storage::GROUP_BYTES_MAX;

use super::{CRASH_POINT_SEEDS, DISASTER_SEEDS, REBUILD_SEEDS};
use crate::world::chance::Chance;
use crate::world::network::NetworkOptions;
use crate::world::snapshots::{NEVER_BYTES, SnapshotOptions};
use crate::world::time::{MICROSECOND, MILLISECOND, SECOND, Time};
use crate::world::{DiskOptions, Setup, id_of, member};

#[derive(Clone, Debug)]
pub struct Options {
    pub scenario: Scenario,
    /// The number of nodes of each group, starting with the root.
    pub sizes: Vec<u16>,
    pub piece_bytes: usize,
    /// The group that has a memory limit, and that limit.
    pub memory_max: Option<(u32, u64)>,
    pub clients: usize,
    /// The mean time between two operations of a client.
    pub think: Time,
    /// The number of elements that a bulk write adds to a large collection.
    pub bulk: u64,
    /// The mean duration of a message, and of a sync.
    pub delay: Time,
    pub sync: Time,
    /// The mean time between two snapshots of a node.
    pub snapshots: Option<Time>,
    pub faults: Faults,
}

#[derive(Clone, Copy, Debug)]
pub enum Scenario {
    /// Plans moves for this long, and cancels some of them.
    Random {
        duration: Time,
        cancels: f64,
    },
    /// Repeats a move with a crash at its first step entry, then at its second, and so on.
    CrashPoints {
        moment: Moment,
        cancels: bool,
    },
    /// A group is down for long, while the others move slots.
    Outage,
    Disaster(Disaster),
    /// Groups lose their majority. All processes crash after this many steps of the first rebuild.
    Rebuild(u64),
}

/// An event that needs the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disaster {
    /// A group restarts on empty disks.
    EmptyVolume,
    /// A group of another store runs at the addresses of a group.
    ReusedAddress,
    /// A group restarts on an old copy of its disks.
    OldCopy,
    /// A group is restored from an old backup, while the others keep running.
    OldBackup,
    /// A group stops, is abandoned, and then returns.
    LostGroup,
    /// All groups stop, and are restored from their disks.
    WholeStoreRestored,
}

impl Disaster {
    const ALL: [Disaster; 6] = [
        Disaster::EmptyVolume,
        Disaster::ReusedAddress,
        Disaster::OldCopy,
        Disaster::OldBackup,
        Disaster::LostGroup,
        Disaster::WholeStoreRestored,
    ];
}

/// The moment at which a leader crashes, relative to a step entry in its log.
#[derive(Clone, Copy, Debug)]
pub enum Moment {
    Appended,
    Committed,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Faults {
    /// The mean time between two crashes, pauses, partitions or leadership transfers.
    pub every: Option<Time>,
    /// The probability of a crash at each step entry.
    pub crash_at_step: f64,
    /// The probabilities that a request or its reply is lost, and that it is delayed for long.
    pub loss: f64,
    pub strays: f64,
    /// The probability that a step is sent a second time.
    pub duplication: f64,
    /// The largest error of a wall clock.
    pub skew_ms: u64,
}

impl Options {
    /// Returns the options of a store without clients or faults.
    pub fn calm(sizes: Vec<u16>) -> Options {
        Options {
            scenario: Scenario::Random { duration: 0, cancels: 0.0 },
            sizes,
            piece_bytes: 512,
            memory_max: None,
            clients: 0,
            think: 100 * MILLISECOND,
            bulk: 1,
            delay: 200 * MICROSECOND,
            sync: MILLISECOND,
            snapshots: None,
            faults: Faults::default(),
        }
    }

    pub fn setup(&self) -> Setup {
        let groups = (1..).zip(&self.sizes).map(|(group, size)| {
            let members = (0..usize::from(*size)).map(|it| member(group, id_of(it), Role::Voter));
            MemberList::new(members.collect()).expect("the addresses are valid")
        });
        Setup {
            groups: groups.collect(),
            spares: 0,
            network: NetworkOptions { delay: self.delay, lingers: true, ..Default::default() },
            disk: DiskOptions {
                sync: self.sync,
                slow_share: 0.0,
                slow_sync: 0,
                segment_bytes: 128 << 10,
                batch_bytes_max: 32 << 10,
                group_bytes_max: GROUP_BYTES_MAX,
            },
            snapshots: SnapshotOptions {
                trigger: Trigger { log_percent: 0, log_bytes_min: NEVER_BYTES },
                sizes: SNAPSHOT_SIZES,
                pause: 5 * MILLISECOND,
                part_bytes: 16 << 10,
                every: self.snapshots,
            },
            sessions: SessionBounds::default(),
            retry_interval: 5 * MILLISECOND,
            events_max: 40_000 * u64::from(self.sizes.iter().sum::<u16>()),
        }
    }

    pub fn draw(seed: u64, chance: &mut Chance) -> Options {
        if CRASH_POINT_SEEDS.contains(&seed) {
            let moment = if seed & 2 == 0 { Moment::Appended } else { Moment::Committed };
            return Options {
                scenario: Scenario::CrashPoints { moment, cancels: seed & 4 != 0 },
                clients: 2,
                snapshots: Some(10 * SECOND),
                ..Options::calm(vec![if seed & 1 == 0 { 1 } else { 3 }; 3])
            };
        }
        if DISASTER_SEEDS.contains(&seed) {
            let disaster = Disaster::ALL.get((seed % 8) as usize).copied();
            let faults = Faults { duplication: chance.one_of(&[0.0, 0.3]), ..Faults::default() };
            return Options {
                scenario: disaster.map_or(Scenario::Outage, Scenario::Disaster),
                clients: if disaster.is_some() { 0 } else { 3 },
                piece_bytes: if disaster.is_some() { 100 } else { 1000 },
                faults,
                ..Options::calm((0..3).map(|_| chance.one_of(&[1, 3])).collect())
            };
        }
        if REBUILD_SEEDS.contains(&seed) {
            return Options {
                scenario: Scenario::Rebuild(seed % 16),
                piece_bytes: 100,
                faults: Faults { duplication: chance.one_of(&[0.0, 0.3]), ..Faults::default() },
                ..Options::calm((0..3).map(|_| chance.one_of(&[3, 3, 5])).collect())
            };
        }
        let duration = chance.between(2, 4) * SECOND;
        let limit = (chance.one_of(&[1, 2, 3]), chance.between(200, 400) << 10);
        Options {
            scenario: Scenario::Random { duration, cancels: chance.one_of(&[0.0, 0.3]) },
            sizes: (0..3).map(|_| chance.one_of(&[1, 3])).collect(),
            piece_bytes: chance.one_of(&[200, 1000, 8000]),
            memory_max: chance.happens(0.15).then_some(limit),
            clients: chance.one_of(&[3, 8]),
            think: chance.one_of(&[20, 60]) * MILLISECOND,
            bulk: chance.one_of(&[1, 10, 60]),
            delay: chance.one_of(&[200, 2000]) * MICROSECOND,
            sync: chance.one_of(&[200, 3000]) * MICROSECOND,
            snapshots: chance.one_of(&[None, Some(SECOND), Some(4 * SECOND)]),
            faults: Faults {
                every: chance.one_of(&[None, Some(400 * MILLISECOND), Some(2 * SECOND)]),
                crash_at_step: chance.one_of(&[0.0, 0.0, 0.01]),
                loss: chance.one_of(&[0.0, 0.01, 0.05]),
                strays: chance.one_of(&[0.0, 0.01, 0.05]),
                duplication: chance.one_of(&[0.0, 0.1, 0.5]),
                skew_ms: chance.one_of(&[0, 100, 100, 300]),
            },
        }
    }
}

/// A walk takes many turns, and the log is dropped even if a member still needs it.
const SNAPSHOT_SIZES: SnapshotSizes = SnapshotSizes {
    slice_buckets: 256,
    slice_sessions: 1,
    slice_bytes: 4 << 10,
    chunk_bytes: 4 << 10,
    older_bytes_max: 0,
};
