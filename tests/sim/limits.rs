//! The budget of small, unequal disks. A client fills the store while nodes crash, and then deletes
//! most keys, which must bring every member back.

use std::collections::BTreeMap;
use std::ops::Range;

use kvorum_core::{Evict, Node, NodeConfig, Now, Output, Refusal, Reply, SessionBounds};
use kvorum_crash::injected_bugs::Bug;
use kvorum_protocol::{Command, MemberList, Op, Response, Role};
use kvorum_replica::snapshots::{SnapshotSizes, Trigger};
use kvorum_replica::{Origin, Replica};

use crate::memory_disk::Loss;
use crate::world::chance::Chance;
use crate::world::network::NetworkOptions;
use crate::world::requests::{ClientReply, OpNumber, Served, is_not_applied};
use crate::world::snapshots::{NEVER_BYTES, SnapshotOptions};
use crate::world::time::{MICROSECOND, MILLISECOND, SECOND};
use crate::world::{Checked, Death, DiskOptions, Observation, Place, Setup, Test, id_of, member};

pub const SEEDS: Range<u64> = 1 << 31..(1 << 31) + (1 << 28);

const GROUP: u32 = 1;
const VALUE_BYTES: usize = 30_000;

/// The writes that the client sends at once.
const DEPTH: usize = 8;

type World = crate::world::World<Limits>;

/// The byte of which a value consists, or `None` for an absent key.
type Value = Option<u8>;

type Outcome = Result<(), Refusal>;

#[test]
fn deleting_keys_ends_every_full_state() {
    crate::run(
        SEEDS.start..SEEDS.start + if kvorum_test_support::is_exhaustive() { 40 } else { 4 },
        |_| {},
    );
}

#[derive(Debug)]
pub struct Options {
    disk_bytes: [u64; 3],
    evict: Evict,
    /// The probability of a crash before each round of writes.
    crashes: f64,
}

#[derive(Default)]
pub struct Limits {
    writes: Vec<(usize, Value)>,
    outcomes: BTreeMap<OpNumber, Outcome>,
    /// The values that each key may have.
    model: Vec<Vec<Value>>,
}

impl ClientReply for Outcome {
    fn of_response(_: Response<'_>) -> Outcome {
        Ok(())
    }

    fn of_refusal(refusal: Refusal) -> Outcome {
        Err(refusal)
    }
}

impl Test for Limits {
    type Options = Options;
    type Event = ();

    fn create(seed: u64, bug: Option<Bug>) -> World {
        let mut chance = Chance::new(seed);
        let options = Options {
            disk_bytes: [(); 3].map(|()| chance.one_of(&[10, 10, 16, 30, 30]) << 20),
            evict: chance.one_of(&[Evict::None, Evict::None, Evict::Lru]),
            crashes: chance.one_of(&[0.0, 0.02]),
        };
        let members = (0..3).map(|place| member(GROUP, id_of(place), Role::Voter));
        let setup = Setup {
            groups: vec![MemberList::new(members.collect()).unwrap()],
            spares: 0,
            network: NetworkOptions { delay: 100 * MICROSECOND, ..NetworkOptions::default() },
            disk: DiskOptions {
                sync: MILLISECOND,
                slow_share: 0.0,
                slow_sync: 0,
                segment_bytes: 1 << 20,
                batch_bytes_max: (DEPTH + 1) * VALUE_BYTES,
                group_bytes_max: 1 << 20,
            },
            snapshots: SnapshotOptions {
                // Only the budget causes snapshots.
                trigger: Trigger { log_percent: 0, log_bytes_min: NEVER_BYTES },
                sizes: SnapshotSizes::default(),
                pause: chance.one_of(&[50 * MICROSECOND, 10 * MILLISECOND]),
                part_bytes: 256 << 10,
                every: None,
            },
            sessions: SessionBounds::default(),
            retry_interval: 5 * MILLISECOND,
            events_max: 3_000_000,
        };
        World::new(Limits::default(), options, setup, chance, bug)
    }

    fn run(world: &mut World) -> Checked {
        for place in world.places(GROUP) {
            world.machines[place].disk_bytes = Some(world.options.disk_bytes[place]);
            world.start(place)?;
        }
        for _ in 0..2 {
            world.fill()?;
            world.delete_most()?;
            world.check_recovery()?;
        }
        Ok(())
    }

    fn handle(_: &mut World, (): ()) -> Checked {
        Ok(())
    }

    fn observe(_: &mut World, _: Place, _: Observation<'_>) -> Checked {
        Ok(())
    }

    fn describe(world: &World) -> String {
        let describe = |node: &Node| {
            let report = node.replicated().report_of(node.config().id);
            let conditions = Vec::from_iter(report.conditions.iter());
            format!("\n  {:?} {conditions:?} {:?}", node.status(), report.capacity)
        };
        world.nodes().map(describe).collect()
    }

    fn configure(world: &mut World, _: Place, base: NodeConfig) -> NodeConfig {
        NodeConfig { evict: world.options.evict, ..base }
    }

    fn on_exit(_: &mut World, _: Place, unanswered: Vec<OpNumber>) {
        assert!(unanswered.is_empty(), "nodes crash between the rounds");
    }

    fn serve(world: &mut World, place: Place, replica: &mut Replica, now: &Now) -> Checked {
        let outcomes = world.serve_requests(place, &mut replica.node, |world, node, number| {
            let (key, byte) = world.test.writes[usize::try_from(number).unwrap()];
            let (key, value) = (&key.to_le_bytes(), &[byte.unwrap_or(0); VALUE_BYTES]);
            let op = if byte.is_some() { Op::Set { key, value } } else { Op::Delete { key } };
            let to = Origin::Client(1).reply_to(number);
            Served::of_write(node.write(now, to, &Command::new(op), &Default::default()))
        });
        world.test.outcomes.extend(outcomes);
        Ok(())
    }

    fn on_output(_: &mut World, _: Place, _: &Node, _: &mut Output) -> Checked {
        Ok(())
    }

    fn reply(world: &mut World, place: Place, replica: &mut Replica, reply: &Reply) -> Checked {
        let outcome = Outcome::of_answer(&reply.answer, &replica.out, &replica.node);
        world.test.outcomes.insert(reply.to.tag, outcome);
        world.complete_request(place, reply.to.tag)
    }
}

impl World {
    fn wait_until(&mut self, rule: &'static str, holds: impl Fn(&World) -> bool) -> Checked {
        let deadline = self.now + 30 * SECOND;
        while !holds(self) {
            self.require(self.now < deadline, rule)?;
            self.run_for(10 * MILLISECOND)?;
        }
        Ok(())
    }

    /// Writes a value to different keys, updates the model, and returns the first refusal.
    fn write_round(&mut self, keys: &[usize], value: Value) -> Checked<Outcome> {
        self.wait_until("a leader is elected", |world| world.nodes().any(Node::is_ready))?;
        let (leader, first) =
            (self.leader(GROUP).unwrap(), OpNumber::try_from(self.test.writes.len()).unwrap());
        self.test.writes.extend(keys.iter().map(|key| (*key, value)));
        self.machines[leader].requests.arrived.extend((first..).take(keys.len()));
        self.wake(leader);
        self.wait_until("each write gets a reply", |it| it.test.outcomes.len() == keys.len())?;
        let outcomes = std::mem::take(&mut self.test.outcomes);
        for (key, outcome) in keys.iter().zip(outcomes.values()) {
            match outcome {
                Ok(()) => self.test.model[*key] = vec![value],
                Err(refusal) if is_not_applied(*refusal) => {}
                Err(_) => self.test.model[*key].push(value),
            }
        }
        Ok(outcomes.into_values().collect())
    }

    /// Like `write_round`, but retries after a change of the leader.
    fn write_surely(&mut self, keys: &[usize], value: Value, rule: &'static str) -> Checked {
        let deadline = self.now + 10 * SECOND;
        while self.write_round(keys, value)?.is_err() {
            self.require(self.now < deadline, rule)?;
        }
        Ok(())
    }

    /// Writes more than the largest disk holds, or until the leader refuses that.
    fn fill(&mut self) -> Checked {
        for round in 0..150 {
            if self.chance.happens(self.options.crashes) {
                let death = self.chance.one_of(&[Death::Process, Death::Power(Loss::Torn)]);
                let (place, down) = (self.chance.below(3), self.chance.between(0, 2 * SECOND));
                if self.nodes().count() == 3 {
                    self.kill(place, death, down);
                }
            }
            let end = self.test.model.len();
            let first = if self.chance.happens(0.3) { self.chance.below(end + 1) } else { end };
            self.test.model.resize(end.max(first + DEPTH), vec![None]);
            let is_calm = self.options.crashes == 0.0;
            match self.write_round(&Vec::from_iter(first..first + DEPTH), Some(round))? {
                Err(Refusal::DiskFull) if self.options.evict == Evict::None => {}
                Err(Refusal::DiskFull) => self.require(!is_calm, "a cache never stops")?,
                Err(Refusal::QuorumTimeout) => {
                    self.require(!is_calm, "the leader admits only what a majority can hold")?;
                }
                _ => {}
            }
        }
        let mut sizes = self.options.disk_bytes;
        sizes.sort_unstable();
        let held = self.nodes().map(|node| node.store().databases.data_bytes()).max();
        let large = self.machines.iter().filter(|it| it.disk_bytes >= Some(sizes[1]));
        let mut processes = large.filter_map(|it| it.process.as_ref());
        let has_failed = processes.any(|it| it.replica.snapshots.counts().failed > 0);
        self.require(
            held < Some(sizes[1] / 2) && !has_failed,
            "a majority keeps the space for a snapshot",
        )
    }

    fn delete_most(&mut self) -> Checked {
        let keys = (0..self.test.model.len()).filter(|key| self.test.model[*key] != [None]);
        let keys = Vec::from_iter(keys.enumerate().filter(|it| it.0 % 10 > 0).map(|it| it.1));
        keys.chunks(8 * DEPTH).try_for_each(|it| self.write_surely(it, None, "deletions work"))
    }

    fn check_recovery(&mut self) -> Checked {
        self.write_surely(&[0], Some(0), "deleting keys brings writes back")?;
        let index = self.nodes().map(Node::applied).max().unwrap();
        self.wait_until("a stopped member resumes", |world| {
            let is_healthy = |node: &&Node| node.raft().health().conditions().is_empty();
            let is_current =
                |node: &&Node| node.applied() >= index && node.replicated().is_readable();
            world.nodes().filter(is_healthy).filter(is_current).count() == 3
        })?;
        let is_right = |node: &Node| {
            self.test.model.iter().enumerate().all(|(key, values)| {
                let value = node.state().get(&key.to_le_bytes()).map(|(_, value)| value[0]);
                values.contains(&value) || value.is_none() && self.options.evict != Evict::None
            })
        };
        self.require(self.nodes().all(is_right), "each member has the acknowledged writes")
    }
}
