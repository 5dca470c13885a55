//! The configuration that a seed selects: the cluster, its clients and the enabled faults.
//!
//! A seed first selects *which* faults occur and then their intensity ("swarm testing", Groce et
//! al., 2012). This finds more bugs than enabling every fault in every run, because the restarts
//! that expose some bugs hide others.

use std::time::Duration;

use kvorum_protocol::cluster_version::NEWEST;
use kvorum_protocol::{MemberList, Role};
use kvorum_replica::snapshots::{SnapshotSizes, Trigger};
use kvorum_storage::GROUP_BYTES_MAX;

use super::GROUP;
use super::sessions::SessionOptions;
use crate::world::chance::Chance;
use crate::world::network::NetworkOptions;
use crate::world::snapshots::{NEVER_BYTES, SnapshotOptions};
use crate::world::time::{MICROSECOND, MILLISECOND, SECOND, Time};
use crate::world::{DiskOptions, Place, Setup, id_of, member};

#[derive(Clone, Debug)]
pub struct Options {
    pub voters: u16,
    pub learners: u16,
    /// The number of machines that are not initial members.
    pub spares: u16,
    /// Whether a majority of the voters holds the cluster version.
    pub holds_version: bool,
    /// Whether disks are full or stalled for long, after the other faults.
    pub has_sick_disks: bool,
    pub heartbeat: Duration,
    pub election_timeout: Duration,
    pub quorum_timeout: Duration,
    pub read_lease: Option<Duration>,
    /// How long faults last; then everything is healed.
    pub fault_duration: Time,
    pub snapshots: SnapshotOptions,
    pub clients: ClientOptions,
    pub sessions: SessionOptions,
    pub network: NetworkOptions,
    pub disk: DiskOptions,
    pub faults: Faults,
}

#[derive(Clone, Debug)]
pub struct ClientOptions {
    pub count: u32,
    /// Keys whose operations must be linearizable.
    pub keys: u32,
    /// Whether there is a second set of keys, for operations with any W or R.
    pub relaxed: bool,
    /// The number of keys for commands, which may expire.
    pub expiring_keys: u32,
    /// The share of operations on those keys.
    pub commands: f64,
    /// The share of writes that concern the lock.
    pub locks: f64,
    /// How many requests a client sends before it waits.
    pub depth: usize,
    /// How long every second value is at least, so that logs fill up.
    pub large_bytes: usize,
    /// Mean time between two requests of a client.
    pub think: Time,
    /// How long a client waits for an answer before it gives up.
    pub patience: Time,
    /// Of 100 operations, how many are reads.
    pub reads_percent: u64,
    /// The share of reads that go to a random node instead of the known leader.
    pub roaming_reads: f64,
    /// The share of writes that do so.
    pub roaming_writes: f64,
}

/// Mean times between faults of each class; `None` where the class does not exist.
#[derive(Clone, Debug, Default)]
pub struct Faults {
    pub crash: Option<Crashes>,
    pub pause: Option<Time>,
    pub partition: Option<Time>,
    /// One link holds everything back for a while.
    pub clog: Option<Time>,
    /// A connection breaks and is made anew.
    pub reset: Option<Time>,
    pub wall_jump: Option<Time>,
    /// How far monotonic clocks run apart, in thousandths.
    pub drift: u64,
    /// An operation of a disk fails.
    pub disk_error: Option<Time>,
    pub full_disk: Option<Time>,
    pub transfer: Option<Time>,
    /// A node that is down finds a damaged sector when it comes back.
    pub damage: Option<Time>,
    /// An operator changes the members.
    pub members: Option<Time>,
}

#[derive(Clone, Debug)]
pub struct Crashes {
    pub every: Time,
    /// How long a node stays down, in the mean.
    pub down: Time,
    /// How often it is the power that fails, not the process.
    pub power_share: f64,
    /// How often all nodes go at once.
    pub all_share: f64,
}

impl Options {
    pub fn draw(chance: &mut Chance) -> Options {
        let voters = chance.weighted(&[(2, 1), (1, 2), (8, 3), (1, 4), (5, 5)]);
        let learners = chance.weighted(&[(4, 0), (2, 1), (1, 2)]);
        let (heartbeat, election) = chance.one_of(&[(20, 100), (50, 300), (50, 300), (100, 1000)]);
        let quorum_timeout = Duration::from_millis(chance.one_of(&[300, 1000, 2000, 5000]));
        let fault_duration = chance.between(30, 60) * SECOND;
        let segment_bytes = chance.one_of(&[32 << 10, 64 << 10, 256 << 10]);
        let group_bytes_max = chance.one_of(&[200, 4 << 10, GROUP_BYTES_MAX]);
        let mut options = Options {
            spares: 0,
            holds_version: false,
            has_sick_disks: false,
            read_lease: None,
            voters,
            learners,
            heartbeat: Duration::from_millis(heartbeat),
            election_timeout: Duration::from_millis(election),
            quorum_timeout,
            fault_duration,
            snapshots: SnapshotOptions::draw(chance),
            clients: ClientOptions::draw(chance),
            sessions: SessionOptions::draw(chance),
            network: NetworkOptions::draw(chance),
            disk: DiskOptions::draw(chance, segment_bytes, group_bytes_max),
            faults: Faults::draw(chance),
        };
        if options.faults.members.is_some() {
            options.spares = chance.one_of(&[1, 2, 3]);
        } else {
            options.holds_version = chance.one_of(&[false, true]);
        }
        options
    }

    pub fn setup(&self) -> Setup {
        let role = |place| if place < self.voters { Role::Voter } else { Role::Learner };
        let members = (0..self.members()).map(|it| member(GROUP, id_of(it.into()), role(it)));
        let members = match self.machines() {
            1 => MemberList::lone(id_of(0), "g1:1"),
            _ => MemberList::new(members.collect()),
        };
        Setup {
            groups: vec![members.expect("the addresses are valid")],
            spares: self.spares.into(),
            network: self.network.clone(),
            disk: self.disk.clone(),
            snapshots: self.snapshots.clone(),
            sessions: self.sessions.bounds,
            retry_interval: 50 * MILLISECOND,
            events_max: 3_000_000,
        }
    }

    /// Returns the cluster version that a machine holds. Every leader has met one of a majority, so
    /// the hold applies from the first election on.
    pub fn held_version(&self, place: Place) -> Option<u16> {
        (self.holds_version && place <= usize::from(self.voters / 2)).then_some(NEWEST - 1)
    }

    /// Returns the number of initial members.
    pub fn members(&self) -> u16 {
        self.voters + self.learners
    }

    pub fn machines(&self) -> u16 {
        self.members() + self.spares
    }

    /// Returns the highest possible number of voters.
    pub fn voters_max(&self) -> u16 {
        if self.faults.members.is_some() { self.machines() } else { self.voters }
    }
}

impl ClientOptions {
    fn draw(chance: &mut Chance) -> ClientOptions {
        let count = u32::try_from(chance.between(1, 8)).expect("it is small");
        ClientOptions {
            count,
            keys: chance.one_of(&[1, 1, 2, 3, 5, 8]),
            relaxed: chance.happens(0.5),
            expiring_keys: chance.one_of(&[1, 2, 4]),
            commands: chance.one_of(&[0.0, 0.3, 0.8]),
            locks: chance.one_of(&[0.0, 0.0, 0.1, 0.5]),
            depth: chance.one_of(&[1, 1, 2, 4, 8]),
            large_bytes: chance.one_of(&[0, 0, 3000]),
            // The total rate is independent of the count, which limits the size of histories.
            think: u64::from(count) * chance.magnitude(8, 60) * MILLISECOND,
            patience: chance.between(200, 6000) * MILLISECOND,
            reads_percent: chance.one_of(&[20, 50, 50, 80]),
            roaming_reads: chance.one_of(&[0.3, 0.9]),
            roaming_writes: chance.one_of(&[0.05, 0.4]),
        }
    }
}

impl SnapshotOptions {
    fn draw(chance: &mut Chance) -> SnapshotOptions {
        // Some slices are so small that much changes before the walk is over.
        let (slice_buckets, slice_sessions, pause) = chance.one_of(&[
            (4, 1, 50 * MICROSECOND),
            (30, 1, MILLISECOND),
            (4096, 1, 5 * MILLISECOND),
            (4096, 256, 50 * MICROSECOND),
        ]);
        let log_bytes_min = chance.one_of(&[20 << 10, 60 << 10, 200 << 10, 600 << 10]);
        let takes_some = chance.happens(0.8);
        SnapshotOptions {
            trigger: Trigger {
                log_percent: 0,
                log_bytes_min: if takes_some { log_bytes_min } else { NEVER_BYTES },
            },
            sizes: SnapshotSizes {
                slice_buckets,
                slice_sessions,
                slice_bytes: 64 << 10,
                chunk_bytes: chance.one_of(&[1, 1 << 10, 256 << 10]),
                // This decides whether an older snapshot, and the log for lagging members, is kept.
                older_bytes_max: chance.one_of(&[0, 200 << 10, 1 << 30]),
            },
            pause,
            part_bytes: chance.one_of(&[4 << 10, 16 << 10, 256 << 10]),
            every: if takes_some { chance.one_of(&[None, Some(5 * SECOND)]) } else { None },
        }
    }
}

impl NetworkOptions {
    fn draw(chance: &mut Chance) -> NetworkOptions {
        let slow = chance.happens(0.5);
        let delay = if slow { chance.between(1, 100) * MILLISECOND } else { 100 * MICROSECOND };
        let reorders = chance.happens(0.5);
        let strays = if reorders && chance.happens(0.5) { chance.fraction(0.0, 0.05) } else { 0.0 };
        NetworkOptions {
            has_slow_links: false,
            delay,
            reorders,
            strays,
            lingers: false,
            loss: if chance.happens(0.5) { chance.fraction(0.0, 0.3) } else { 0.0 },
            flips: if chance.happens(0.3) { chance.fraction(0.0, 0.02) } else { 0.0 },
            duplication: if chance.happens(0.5) { chance.fraction(0.0, 0.5) } else { 0.0 },
        }
    }
}

impl DiskOptions {
    fn draw(chance: &mut Chance, segment_bytes: u64, group_bytes_max: usize) -> DiskOptions {
        let stalls = chance.happens(0.5);
        DiskOptions {
            sync: chance.between(100, 20_000) * MICROSECOND,
            slow_share: if stalls { chance.fraction(0.0, 0.05) } else { 0.0 },
            slow_sync: chance.between(100, 3000) * MILLISECOND,
            segment_bytes,
            batch_bytes_max: 8 << 10,
            group_bytes_max,
        }
    }
}

impl Faults {
    fn draw(chance: &mut Chance) -> Faults {
        // Each order of magnitude as likely as the others.
        let class = |chance: &mut Chance| {
            chance.happens(0.5).then(|| chance.magnitude(200 * MILLISECOND, 15 * SECOND))
        };
        Faults {
            crash: class(chance).map(|every| Crashes {
                every,
                down: chance.one_of(&[20, 200, 1000, 4000]) * MILLISECOND,
                power_share: chance.one_of(&[0.0, 0.5, 1.0]),
                all_share: chance.one_of(&[0.0, 0.1, 0.3]),
            }),
            pause: class(chance),
            partition: class(chance),
            clog: class(chance),
            reset: class(chance),
            wall_jump: class(chance),
            drift: if chance.happens(0.5) { chance.between(1, 200) } else { 0 },
            disk_error: class(chance),
            full_disk: class(chance),
            transfer: class(chance),
            damage: class(chance),
            members: class(chance),
        }
    }
}
