//! Connects the clients and the observer of a sharded store to the simulated machines, and injects
//! the faults of machines and clocks. [`super::requests`] injects the faults of requests.

use std::time::Duration;

use kvorum_core::shards::Trust;
use kvorum_core::{Node, NodeConfig, Now, Output, Record, Reply};
use kvorum_crash::injected_bugs::Bug;
use kvorum_protocol::shards::{Group, GroupMember};
use kvorum_protocol::{ClusterId, LogIndex, Lsn};
use kvorum_replica::Replica;

use super::clients::Client;
use super::observer::Observer;
use super::options::{Moment, Options, Scenario};
use super::requests::{Requests, Response, Sender};
use super::subscribers::Subscribers;
use super::workload::Workload;
use crate::memory_disk::Loss;
use crate::world::chance::Chance;
use crate::world::requests::{ClientReply, OpNumber};
use crate::world::time::{MILLISECOND, SECOND, Time};
use crate::world::{Checked, Death, Input, Life, Observation, Place, Test};

/// The longest wait for anything that must happen in a store without faults.
const PATIENCE: Time = 60 * SECOND;

pub type World = crate::world::World<Store>;

pub struct Store {
    pub requests: Requests,
    pub clients: Vec<Client>,
    pub workload: Workload,
    /// `None` in stores that are too large for a second copy of each state, or that lose writes.
    pub observer: Option<Observer>,
    /// The leader crashes when the [count of step entries](Observer::steps) reaches this number.
    pub crash_point: Option<(Moment, u64)>,
    /// No fault is injected any more, and no client begins an operation.
    pub is_healed: bool,
    /// `None` if every group accepts all messages.
    pub subscribers: Option<Subscribers>,
    /// Set if the process crashes at the end of the current turn.
    crash: Option<Crash>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Crash {
    BeforeSending,
    AfterSending,
}

pub enum Event {
    Request(Place, OpNumber),
    Response(Sender, Response),
    /// A client sends its operation, or begins a new one.
    Client(usize),
    Fault,
    /// A node checks which server responds at the addresses of the other groups.
    Verify(Life),
}

impl Store {
    pub fn unobserved(options: Options, chance: Chance, bug: Option<Bug>) -> World {
        let store = Store {
            requests: Requests::new(options.sizes.len()),
            clients: Vec::new(),
            workload: Workload::default(),
            observer: None,
            crash_point: None,
            is_healed: true,
            subscribers: None,
            crash: None,
        };
        let setup = options.setup();
        let mut world = World::new(store, options, setup, chance, bug);
        (0..world.machines.len()).for_each(|place| world.start_after(place, 0));
        world
    }
}

impl Test for Store {
    type Options = Options;
    type Event = Event;

    fn create(seed: u64, bug: Option<Bug>) -> World {
        let mut chance = Chance::new(seed);
        let mut world = Store::unobserved(Options::draw(seed, &mut chance), chance, bug);
        let loses_writes =
            matches!(world.options.scenario, Scenario::Disaster(_) | Scenario::Rebuild(_));
        world.test.observer = (!loses_writes).then(|| Observer::new(world.groups().len(), bug));
        world
    }

    fn run(world: &mut World) -> Checked {
        world.run_scenario()
    }

    fn handle(world: &mut World, event: Event) -> Checked {
        match event {
            Event::Request(place, number) => world.receive_request(place, number),
            Event::Response(sender, response) => world.receive_response(sender, response),
            Event::Client(client) => world.send_operation(client),
            Event::Fault => world.inject_fault(),
            Event::Verify(life) if world.is_alive(life) => world.verify(life),
            Event::Verify(_) => {}
        }
        Ok(())
    }

    fn observe(world: &mut World, place: Place, observation: Observation<'_>) -> Checked {
        match (observation, &world.test.observer) {
            (Observation::Snapshot(head, state), Some(observer)) => {
                observer.check_hash(world.machines[place].group, head.end.index, state)
            }
            _ => Ok(()),
        }
    }

    fn describe(world: &World) -> String {
        let groups = world.groups().take(3).map(|group| {
            let Some(node) = world.leader(group).and_then(|place| world.node(place)) else {
                return format!("group {group} has no leader\n");
            };
            let (status, progress) = (node.status(), node.shard_status().progress);
            format!("group {group}: {status:?}, {progress:?}, {:?}\n", node.store().slots.record())
        });
        let clients = world.test.clients.iter().map(|client| format!("{client:.200}\n"));
        groups.chain(clients).collect()
    }

    fn configure(world: &mut World, place: Place, base: NodeConfig) -> NodeConfig {
        let group = world.machines[place].group;
        let memory_max = world.options.memory_max.filter(|(limited, _)| *limited == group);
        NodeConfig {
            quorum_timeout: Duration::from_secs(1),
            memory_max: memory_max.map(|(_, bytes)| bytes),
            log_cache_bytes: 16 << 10,
            history_bytes: 16 << 10,
            slice_steps: world.chance.one_of(&[100, 250_000]),
            piece_bytes: world.options.piece_bytes,
            ..base
        }
    }

    fn on_start(world: &mut World, place: Place, node: &mut Node) {
        // In a large store, verification would cause most of the events.
        if world.groups().len() <= 3 {
            node.set_asking(true);
            world.after(2 * MILLISECOND, Event::Verify(world.life(place)));
        }
        let Group { cluster, members, .. } = world.description(world.machines[place].group);
        node.describe_group(ClusterId(cluster), members);
    }

    fn on_exit(world: &mut World, _: Place, unanswered: Vec<OpNumber>) {
        unanswered.into_iter().for_each(|number| world.break_request(number));
    }

    fn serve(world: &mut World, place: Place, replica: &mut Replica, now: &Now) -> Checked {
        let node = &mut replica.node;
        if let Some(subscribers) = &world.test.subscribers {
            let has_none = !subscribers.groups.contains(&world.machines[place].group);
            node.answers().note_audience(now.monotonic, has_none.then_some(now.monotonic));
        }
        if node.wants_secret() {
            node.propose_secret(format!("{:032}", world.chance.seed()));
        }
        let responses = world.serve_requests(place, node, |it, node, op| it.serve(node, now, op));
        responses.into_iter().try_for_each(|(op, response)| world.respond(place, op, response))
    }

    fn on_output(world: &mut World, place: Place, node: &Node, out: &mut Output) -> Checked {
        world.check_node(place, node, &out.records)?;
        if world.test.crash == Some(Crash::BeforeSending) {
            out.clear();
        }
        out.steps.drain(..).for_each(|step| world.send_step(place, step));
        Ok(())
    }

    fn reply(world: &mut World, place: Place, replica: &mut Replica, reply: &Reply) -> Checked {
        let response = Response::of_answer(&reply.answer, &replica.out, &replica.node);
        world.complete_request(place, reply.to.tag)?;
        world.respond(place, reply.to.tag, response)
    }

    fn after_turn(world: &mut World, place: Place) {
        if world.test.crash.take().is_some() {
            let down = world.chance.one_of(&[1, 100]) * MILLISECOND;
            world.crash(place, down);
        }
    }
}

impl World {
    /// Runs until a condition holds, which is checked every millisecond.
    pub fn run_until(&mut self, rule: &'static str, holds: impl Fn(&World) -> bool) -> Checked {
        let end = self.now + PATIENCE;
        while !holds(self) {
            self.require(self.now < end, rule)?;
            self.run_for(MILLISECOND)?;
        }
        Ok(())
    }

    /// Returns a group as the shell describes it.
    pub fn description(&self, number: u32) -> Group {
        let list = self.first_members(number);
        let members = list.members().iter().map(|member| GroupMember {
            id: member.id.0.into(),
            client: member.client.clone(),
            cluster: None,
            is_voter: true,
            is_reachable: true,
        });
        let (cluster, members) = (list.cluster_id().0, members.collect());
        Group { number, cluster, members, ..Group::default() }
    }

    /// Does what `server/shards/verifier/` does.
    fn verify(&mut self, life: Life) {
        let (own, mut answers) = (self.machines[life.0].group, Vec::new());
        for group in self.groups().filter(|group| *group != own) {
            let Group { cluster, members, .. } = self.description(group);
            for (place, member) in self.places(group).zip(members) {
                let record = |node: &Node| node.store().slots.record().cloned();
                answers.push((group, cluster, member.client, self.node(place).map(record)));
            }
        }
        let core = &mut self.process(life.0).replica.node;
        for (group, cluster, address, answer) in answers {
            let trust = answer.map_or(Trust::Down, |record| {
                let trust = core.answers().witness(
                    group,
                    &address,
                    record.as_ref().map(|it| (cluster, &it.map)),
                );
                if let Some(record) = record.filter(|_| trust == Trust::Member) {
                    core.answers().witness_users(LogIndex(record.users_version));
                }
                trust
            });
            core.set_trust(group, &address, trust);
        }
        core.set_asking(false);
        self.after(500 * MILLISECOND, Event::Verify(life));
    }

    /// Shows a node to the observer, and decides whether it crashes in this turn.
    fn check_node(&mut self, place: Place, node: &Node, records: &[(Lsn, Record)]) -> Checked {
        let Some(observer) = &mut self.test.observer else { return Ok(()) };
        let (group, before) = (self.machines[place].group, observer.steps);
        observer.add_batches(group, records.iter().chain(node.raft().records()));
        let name = format_args!("g{group}");
        observer.check_node(group, node, &mut |what| self.trace.line(self.now, name, what))?;
        let steps = observer.steps;
        let is_reached =
            self.test.crash_point.take_if(|(moment, count)| steps.at(*moment) >= *count);
        let is_at_risk = steps != before && !self.test.is_healed;
        let probability = self.options.faults.crash_at_step;
        if is_reached.is_some() || is_at_risk && self.chance.happens(probability) {
            let crash = self.chance.one_of(&[Crash::BeforeSending, Crash::AfterSending]);
            self.test.crash.get_or_insert(crash);
        }
        Ok(())
    }

    // Faults

    /// Cuts the power of a machine, and restarts it after `down`. Its peers notice at once.
    pub fn crash(&mut self, place: Place, down: Time) {
        if self.machines[place].is_up() {
            let loss = self.chance.one_of(&Loss::EACH);
            self.kill(place, Death::Power(loss), down);
            self.refuse_peers(place);
        }
    }

    pub fn begin_faults(&mut self) {
        self.test.is_healed = false;
        (0..self.machines.len()).for_each(|place| self.skew_clock(place));
        self.schedule_fault();
    }

    /// Ends all faults. Machines that are down, paused or isolated soon return by themselves.
    pub fn heal(&mut self) {
        self.test.is_healed = true;
        self.machines.iter_mut().for_each(|machine| machine.clock.wall_offset_ms = 0);
    }

    fn schedule_fault(&mut self) {
        if let Some(mean) = self.options.faults.every {
            let delay = self.chance.wait(mean);
            self.after(delay, Event::Fault);
        }
    }

    pub fn inject_fault(&mut self) {
        if self.test.is_healed {
            return;
        }
        self.schedule_fault();
        self.tally.faults += 1;
        let any = self.chance.below(self.machines.len());
        let group = self.machines[any].group;
        let place = self.leader(group).filter(|_| self.chance.happens(0.6)).unwrap_or(any);
        let duration = self.chance.magnitude(5, 2000) * MILLISECOND;
        match self.chance.below(8) {
            0..3 => self.crash(place, duration),
            3 => self.places(group).for_each(|place| self.crash(place, duration)),
            4 => {
                self.note_node(place, || format!("pauses for {duration} ns"));
                self.machines[place].paused_until = self.now + duration;
            }
            5 => {
                self.note_node(place, || format!("is isolated for {duration} ns"));
                self.network.isolated_until[place] = self.now + duration;
            }
            6 => self.give(place, Input::Transfer(None)),
            _ => self.skew_clock(place),
        }
    }

    fn skew_clock(&mut self, place: Place) {
        let skew_ms = self.options.faults.skew_ms;
        let offset = self.chance.between(0, 2 * skew_ms).cast_signed() - skew_ms.cast_signed();
        self.machines[place].clock.wall_offset_ms = offset;
        self.note_node(place, || format!("has a clock error of {offset} ms"));
    }

    pub fn is_isolated(&self, place: Place) -> bool {
        self.network.isolated_until[place] > self.now
    }
}
