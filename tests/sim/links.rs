//! Links that pass every heartbeat, and yet carry too little: they drop large messages, or are
//! slow. Writes must go on, and a member must make progress or report that it does not.

use std::ops::Range;

use kvorum_core::conditions::Condition;
use kvorum_core::{Answer, Node, NodeConfig, Now, Output, Reply, ReplyTo, SessionBounds};
use kvorum_crash::injected_bugs::Bug;
use kvorum_protocol::{Command, LogIndex, MemberList, Op, Role};
use kvorum_replica::snapshots::{SnapshotSizes, Trigger};
use kvorum_replica::{Origin, Replica};

use crate::world::chance::Chance;
use crate::world::network::NetworkOptions;
use crate::world::requests::OpNumber;
use crate::world::snapshots::{NEVER_BYTES, SnapshotOptions};
use crate::world::time::{MICROSECOND, MILLISECOND, SECOND, Time};
use crate::world::{Checked, Death, DiskOptions, Observation, Place, Setup, Test, id_of, member};

pub const SEEDS: Range<u64> = 2_450_000_000..2_500_000_000;

const GROUP: u32 = 1;
const KEYS: u32 = 340;
const DISK_BYTES: u64 = 30 << 20;
const FRAME_BYTES_MAX: usize = 1500;
const SMALL: usize = 10;
const LARGE: usize = 30_000;

/// The time between two writes. Large ones thus have 1.2 MB a second.
const INTERVAL: Time = 25 * MILLISECOND;

type World = crate::world::World<Links>;

#[derive(Debug)]
pub struct Options {
    voters: usize,
    /// Whether the member on the slow link is an additional learner.
    has_learner: bool,
    /// Whether the leader's memory holds all entries that this member misses. Otherwise the member
    /// needs a snapshot.
    has_cache: bool,
    /// The speed of a slow link, in bytes a second.
    rate: u64,
}

#[derive(Default)]
pub struct Links {
    /// The node and the size of the next write.
    next: Option<(Place, usize)>,
    /// The number of the next write. It selects the key, and starts the value.
    count: OpNumber,
    /// The index and the number of each acknowledged write.
    acknowledged: Vec<(LogIndex, OpNumber)>,
}

impl Test for Links {
    type Options = Options;
    type Event = ();

    fn create(seed: u64, bug: Option<Bug>) -> World {
        let mut chance = Chance::new(seed);
        let (voters, rate) = (chance.one_of(&[3, 3, 5]), chance.between(1_400_000, 3_000_000));
        let has_learner = seed % 2 == 1;
        let role = |place| if place < voters { Role::Voter } else { Role::Learner };
        let members = (0..voters + usize::from(has_learner))
            .map(|place| member(GROUP, id_of(place), role(place)));
        let (delay, has_slow_links) = (100 * MICROSECOND, true);
        let setup = Setup {
            groups: vec![MemberList::new(members.collect()).unwrap()],
            spares: 0,
            network: NetworkOptions { delay, has_slow_links, ..NetworkOptions::default() },
            disk: DiskOptions {
                sync: MILLISECOND,
                slow_share: 0.0,
                slow_sync: 0,
                segment_bytes: 1 << 20,
                batch_bytes_max: 4 * LARGE,
                group_bytes_max: 1 << 20,
            },
            snapshots: SnapshotOptions {
                // Only the budget causes snapshots.
                trigger: Trigger { log_percent: 0, log_bytes_min: NEVER_BYTES },
                sizes: SnapshotSizes::default(),
                pause: MILLISECOND,
                part_bytes: 256 << 10,
                every: None,
            },
            sessions: SessionBounds::default(),
            retry_interval: 5 * MILLISECOND,
            events_max: 3_000_000,
        };
        let options = Options { voters, has_learner, has_cache: seed % 4 < 2, rate };
        World::new(Links::default(), options, setup, chance, bug)
    }

    fn run(world: &mut World) -> Checked {
        for place in world.places(GROUP) {
            world.machines[place].disk_bytes = Some(DISK_BYTES);
            world.start(place)?;
        }
        world.check_writes(LARGE, "the group starts")?;
        for _ in 0..3 {
            match world.chance.below(3) {
                0 => world.drop_large_messages_of_the_leader()?,
                1 => world.drop_large_messages_to_a_follower()?,
                _ => world.drop_large_messages_of_a_follower()?,
            }
            world.heal_links()?;
        }
        world.return_on_a_slow_link()?;
        world.heal_links()
    }

    fn handle(_: &mut World, (): ()) -> Checked {
        Ok(())
    }

    fn observe(_: &mut World, _: Place, _: Observation<'_>) -> Checked {
        Ok(())
    }

    fn describe(world: &World) -> String {
        let conditions = |node: &Node| Vec::from_iter(node.raft().health().conditions().iter());
        world.nodes().map(|it| format!("\n  {:?} {:?}", it.status(), conditions(it))).collect()
    }

    fn configure(world: &mut World, _: Place, base: NodeConfig) -> NodeConfig {
        if world.options.has_cache { base } else { NodeConfig { log_cache_bytes: 1 << 20, ..base } }
    }

    fn on_exit(_: &mut World, _: Place, _: Vec<OpNumber>) {}

    fn serve(world: &mut World, place: Place, replica: &mut Replica, now: &Now) -> Checked {
        let Some((_, bytes)) = world.test.next.take_if(|it| it.0 == place) else { return Ok(()) };
        let number = world.test.count;
        let mut value = number.to_le_bytes().to_vec();
        value.resize(bytes, 0);
        world.test.count += 1;
        let to = ReplyTo { forwards: true, ..Origin::Client(1).reply_to(number) };
        let key = key_of(number);
        let command = Command::new(Op::Set { key: &key, value: &value });
        replica.node.write_as(now, to, &command, &Default::default(), None);
        crate::world::requests::note_delays(&replica.node);
        Ok(())
    }

    fn on_output(_: &mut World, _: Place, _: &Node, _: &mut Output) -> Checked {
        Ok(())
    }

    fn reply(world: &mut World, _: Place, _: &mut Replica, reply: &Reply) -> Checked {
        if let Answer::Written { version } = reply.answer {
            world.test.acknowledged.push((version, reply.to.tag));
        }
        Ok(())
    }
}

fn key_of(number: OpNumber) -> [u8; 4] {
    (number % KEYS).to_le_bytes()
}

impl World {
    fn write_at(&mut self, place: Option<Place>, bytes: usize) -> Checked {
        self.test.next = place.map(|place| (place, bytes));
        place.into_iter().for_each(|place| self.wake(place));
        self.run_for(INTERVAL)
    }

    /// Writes at the leader until a condition holds, for at most a minute.
    fn write_until(
        &mut self,
        bytes: usize,
        rule: &'static str,
        holds: impl Fn(&World) -> bool,
    ) -> Checked {
        let deadline = self.now + 60 * SECOND;
        while !holds(self) {
            self.require(self.now < deadline, rule)?;
            self.write_at(self.leader(GROUP), bytes)?;
        }
        Ok(())
    }

    fn check_writes(&mut self, bytes: usize, rule: &'static str) -> Checked {
        let first = self.test.count;
        self.write_until(bytes, rule, |world| {
            world.test.acknowledged.last().is_some_and(|it| it.1 >= first)
        })
    }

    fn has(&self, place: Place, condition: Condition) -> bool {
        self.node(place).is_some_and(|node| node.raft().health().conditions().has(condition))
    }

    fn leader_and_follower(&mut self) -> (Place, Place) {
        let (leader, voters) = (self.leader(GROUP).expect("writes work"), self.options.voters);
        (leader, (leader + 1 + self.chance.below(voters - 1)) % voters)
    }

    fn drop_large_messages_of_the_leader(&mut self) -> Checked {
        let (leader, spared) = self.leader_and_follower();
        // One follower of four does not make a majority with the leader.
        let spared = (self.options.voters == 5 && self.chance.happens(0.5)).then_some(spared);
        for to in self.places(GROUP).filter(|it| Some(*it) != spared) {
            self.network.limit_frames(leader, to, Some(FRAME_BYTES_MAX));
        }
        self.write_at(Some(leader), LARGE)?;
        let rule = "a leader that commits nothing reports that";
        self.write_until(SMALL, rule, |world| world.has(leader, Condition::CommitStalled))?;
        self.check_writes(LARGE, "another leader takes over")
    }

    fn drop_large_messages_to_a_follower(&mut self) -> Checked {
        let (leader, follower) = self.leader_and_follower();
        self.network.limit_frames(leader, follower, Some(FRAME_BYTES_MAX));
        let rule = "a follower that gets no entries reports that";
        self.write_until(LARGE, rule, |world| world.has(follower, Condition::Behind))?;
        self.require(self.leader(GROUP) == Some(leader), "a leader that commits stays")
    }

    fn drop_large_messages_of_a_follower(&mut self) -> Checked {
        let (leader, follower) = self.leader_and_follower();
        self.network.limit_frames(follower, leader, Some(FRAME_BYTES_MAX));
        self.write_at(Some(follower), LARGE)?;
        let rule = "a follower whose writes do not arrive reports that";
        self.write_until(SMALL, rule, |world| world.has(follower, Condition::ForwardingStalled))
    }

    fn return_on_a_slow_link(&mut self) -> Checked {
        let (_, follower) = self.leader_and_follower();
        let follower = if self.options.has_learner { self.options.voters } else { follower };
        let downtime = 3 * u64::from(KEYS) * INTERVAL;
        self.kill(follower, Death::Process, downtime);
        for from in self.places(GROUP) {
            self.network.limit_rate(from, follower, self.options.rate);
        }
        self.write_until(LARGE, "it restarts", |world| world.node(follower).is_some())?;
        let has_caught_up = |world: &World| {
            let last = world.test.acknowledged[world.test.acknowledged.len() - 10].0;
            world
                .node(follower)
                .is_some_and(|it| it.applied() >= last && it.replicated().is_readable())
        };
        // A member that reads from the leader's memory needs no pacing of the writers, so it gains
        // only what its link has beyond the writes.
        if self.options.has_cache {
            let write_rate = LARGE as u64 * SECOND / INTERVAL;
            let end = self.now + downtime * write_rate / (self.options.rate - write_rate);
            while self.now < end && !has_caught_up(self) {
                self.write_at(self.leader(GROUP), LARGE)?;
            }
        }
        self.write_until(LARGE, "a member whose link carries the writes catches up", has_caught_up)
    }

    fn heal_links(&mut self) -> Checked {
        for from in self.places(GROUP) {
            self.places(GROUP).for_each(|to| self.network.limit_frames(from, to, None));
        }
        self.check_writes(LARGE, "writes work")?;
        let last = self.test.acknowledged.iter().map(|it| it.0).max();
        self.write_until(LARGE, "all members recover", |world| {
            let is_healthy = |node: &Node| node.raft().health().conditions().is_empty();
            world.nodes().all(|it| {
                is_healthy(it) && Some(it.applied()) >= last && it.replicated().is_readable()
            })
        })?;
        let has = |node: &Node, &(version, number): &(LogIndex, OpNumber)| {
            let stored = node.state().get(&key_of(number));
            Some(version) > last
                || stored.is_some_and(|(at, value)| {
                    at > version || at == version && value.starts_with(&number.to_le_bytes())
                })
        };
        let has_all = |node: &Node| self.test.acknowledged.iter().all(|it| has(node, it));
        self.require(self.nodes().all(has_all), "each member has the acknowledged writes")
    }
}

mod long {
    use super::*;

    #[test]
    fn writes_go_on_and_members_catch_up_or_report() {
        let count = if kvorum_test_support::is_exhaustive() { 60 } else { 4 };
        crate::run(SEEDS.start..SEEDS.start + count, |_| {});
        assert!(crate::world::requests::has_waited_for(kvorum_core::delays::Delay::Snapshot));
    }
}
