//! Voters with empty disks: those of a new cluster, and a majority whose volumes are missing. They
//! elect a leader only together with all other voters, and no crash keeps them from doing so.
//!
//! The simulated peers do not check each other's data directories, so only Raft protects the data.

use std::ops::Range;

use kvorum_core::{Node, NodeConfig, Now, Output, Reply, SessionBounds};
use kvorum_crash::injected_bugs::Bug;
use kvorum_protocol::{Command, MemberList, Op, Role, Term};
use kvorum_replica::snapshots::{SnapshotSizes, Trigger};
use kvorum_replica::{Origin, Replica};

use crate::memory_disk::{Loss, MemoryDisk};
use crate::world::chance::Chance;
use crate::world::network::NetworkOptions;
use crate::world::requests::OpNumber;
use crate::world::snapshots::{NEVER_BYTES, SnapshotOptions};
use crate::world::time::{MICROSECOND, MILLISECOND, SECOND, Time};
use crate::world::{Checked, Death, DiskOptions, Observation, Place, Setup, Test, id_of, member};

pub const SEEDS: Range<u64> = 2_420_000_000..2_450_000_000;

const GROUP: u32 = 1;
const KEY: &[u8] = b"key";

type World = crate::world::World<Formation>;

#[derive(Debug)]
pub struct Options {
    voters: usize,
    /// Whether node 1 has `--bootstrap-majority` until the cluster has formed.
    has_flag: bool,
}

#[derive(Default)]
pub struct Formation {
    /// Whether a voter is down whose answer an election needs.
    lacks_voter: bool,
    /// Whether the next ready leader writes the key.
    wants_write: bool,
    is_written: bool,
}

impl Test for Formation {
    type Options = Options;
    type Event = ();

    fn create(seed: u64, bug: Option<Bug>) -> World {
        let mut chance = Chance::new(seed);
        let voters = chance.one_of(&[3, 3, 4, 5, 5]);
        // The learner never starts.
        let role = |place| if place < voters { Role::Voter } else { Role::Learner };
        let members = (0..=voters).map(|place| member(GROUP, id_of(place), role(place)));
        let share = chance.one_of(&[0.0, 0.02]);
        let setup = Setup {
            groups: vec![MemberList::new(members.collect()).unwrap()],
            spares: 0,
            network: NetworkOptions {
                delay: chance.one_of(&[100, 1000]) * MICROSECOND,
                reorders: share > 0.0,
                loss: share,
                duplication: share,
                ..NetworkOptions::default()
            },
            disk: DiskOptions {
                sync: chance.one_of(&[2, 10, 30]) * MILLISECOND,
                slow_share: 0.05,
                slow_sync: 200 * MILLISECOND,
                segment_bytes: 64 << 10,
                batch_bytes_max: 4 << 10,
                group_bytes_max: 8 << 10,
            },
            snapshots: SnapshotOptions {
                trigger: Trigger { log_percent: 0, log_bytes_min: NEVER_BYTES },
                sizes: SnapshotSizes::default(),
                pause: MILLISECOND,
                part_bytes: 256 << 10,
                every: None,
            },
            sessions: SessionBounds::default(),
            retry_interval: 5 * MILLISECOND,
            events_max: 1_000_000,
        };
        let options = Options { voters, has_flag: chance.happens(0.2) };
        World::new(Formation::default(), options, setup, chance, bug)
    }

    fn run(world: &mut World) -> Checked {
        let voters = world.options.voters;
        let majority = voters / 2 + 1 + world.chance.below(voters - voters / 2 - 1);
        (0..majority).try_for_each(|place| world.start(place))?;
        if world.options.has_flag {
            world.run_until("the flag lets a majority form", |it| it.leader(GROUP).is_some())?;
        } else {
            world.wait_for_voters(0..majority)?;
        }
        (majority..voters).try_for_each(|place| world.start(place))?;
        world.crash_in_the_first_election()?;
        world.test.wants_write = true;
        world.run_until("a new cluster forms despite crashes", World::has_key_everywhere)?;
        world.test.is_written = true;
        world.lose_volumes(majority)?;
        world.run_until("the cluster returns with its data", World::has_key_everywhere)
    }

    fn handle(_: &mut World, (): ()) -> Checked {
        Ok(())
    }

    fn observe(_: &mut World, _: Place, _: Observation<'_>) -> Checked {
        Ok(())
    }

    fn describe(world: &World) -> String {
        world
            .nodes()
            .map(|it| format!("\n  {:?} {:?}", it.status(), it.raft().formation()))
            .collect()
    }

    fn configure(world: &mut World, place: Place, base: NodeConfig) -> NodeConfig {
        let has_flag = world.options.has_flag && place == 0 && !world.test.is_written;
        NodeConfig { bootstraps_with_majority: has_flag, ..base }
    }

    fn on_exit(_: &mut World, _: Place, _: Vec<OpNumber>) {}

    fn serve(world: &mut World, _: Place, replica: &mut Replica, now: &Now) -> Checked {
        if replica.node.leads() && std::mem::take(&mut world.test.wants_write) {
            let write = Command::new(Op::Set { key: KEY, value: b"v" });
            let to = Origin::Client(1).reply_to(0);
            replica.node.write_as(now, to, &write, &Default::default(), None);
        }
        Ok(())
    }

    fn on_output(world: &mut World, place: Place, node: &Node, _: &mut Output) -> Checked {
        let is_early = node.leads() && world.test.lacks_voter;
        world.machines[place].ensure(!is_early, "empty voters wait for all others", "it leads")
    }

    fn reply(_: &mut World, _: Place, _: &mut Replica, _: &Reply) -> Checked {
        Ok(())
    }
}

impl World {
    fn has_key_everywhere(&mut self) -> bool {
        let count = self.nodes().filter(|node| node.state().get(KEY).is_some()).count();
        self.test.wants_write = count == 0 && !self.test.is_written;
        count == self.options.voters && self.leader(GROUP).is_some()
    }

    fn run_until(&mut self, rule: &'static str, holds: impl Fn(&mut World) -> bool) -> Checked {
        let deadline = self.now + 60 * SECOND;
        while !holds(self) {
            self.require(self.now < deadline, rule)?;
            self.run_for(MILLISECOND)?;
        }
        Ok(())
    }

    fn crash(&mut self, place: Place, down: Time) {
        let death = self.chance.one_of(&[
            Death::Process,
            Death::Power(Loss::All),
            Death::Power(Loss::Torn),
        ]);
        if self.machines[place].is_up() {
            self.kill(place, death, down);
        }
    }

    /// Restarts the first voters, which are empty, while the others are down.
    fn wait_for_voters(&mut self, empty: Range<Place>) -> Checked {
        self.test.lacks_voter = true;
        for _ in 0..4 {
            let (pause, down) =
                (self.chance.between(1, 2 * SECOND), self.chance.between(1, SECOND));
            self.run_for(pause)?;
            let place = self.chance.below(empty.end);
            self.crash(place, down);
        }
        let missing = Vec::from_iter((empty.end..self.options.voters).map(id_of));
        self.run_until("a waiting voter names the missing ones", |world| {
            let awaited = |place| Some(world.node(place)?.raft().formation()?.awaited);
            empty.clone().any(|place| awaited(place).as_ref() == Some(&missing))
        })?;
        self.test.lacks_voter = false;
        Ok(())
    }

    /// Crashes some voters soon after each of the first terms has begun.
    fn crash_in_the_first_election(&mut self) -> Checked {
        for term in (1..=self.chance.between(0, 3)).map(Term) {
            let has_data = |node: &Node| node.raft().has_data();
            self.run_until("all voters start an election", |world| {
                world.nodes().any(|node| node.raft().term() >= term || has_data(node))
            })?;
            let pause = self.chance.magnitude(MICROSECOND, 100 * MILLISECOND);
            self.run_for(pause)?;
            for place in 0..self.options.voters {
                let down = self.chance.magnitude(MILLISECOND, SECOND);
                if self.chance.happens(0.6) {
                    self.crash(place, down);
                }
            }
        }
        Ok(())
    }

    /// Stops the voters from this place on, and keeps them down.
    fn stop_from(&mut self, first: Place) {
        for place in first..self.options.voters {
            self.machines[place].is_out = true;
            self.crash(place, MILLISECOND);
        }
    }

    fn start_all(&mut self, places: Range<Place>) -> Checked {
        places.into_iter().try_for_each(|place| {
            self.machines[place].is_out = false;
            self.start(place)
        })
    }

    /// Starts the first voters on empty disks, and then returns their volumes.
    fn lose_volumes(&mut self, count: usize) -> Checked {
        self.stop_from(0);
        let take =
            |place: Place| std::mem::replace(&mut self.machines[place].disk, MemoryDisk::new());
        let volumes = Vec::from_iter((0..count).map(take));
        self.start_all(0..count)?;
        if self.chance.happens(0.5) {
            // A voter with data refuses the pre-votes, which gives the empty ones its term. It is
            // stopped before its own election.
            self.start_all(count..count + 1)?;
            self.machines[count].stalled_until = Time::MAX / 2;
            self.run_for(2 * SECOND)?;
            self.stop_from(count);
            self.machines[count].stalled_until = 0;
        }
        self.wait_for_voters(0..count)?;
        self.stop_from(0);
        for (place, volume) in volumes.into_iter().enumerate() {
            self.machines[place].disk = volume;
        }
        self.start_all(0..self.options.voters)
    }
}

#[test]
fn empty_voters_form_a_cluster_only_together() {
    let count = if kvorum_test_support::is_exhaustive() { 2000 } else { 60 };
    crate::run(SEEDS.start..SEEDS.start + count, |_| {});
}
