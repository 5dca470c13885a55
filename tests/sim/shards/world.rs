//! The machines of all groups, and the event loop.

use std::ops::Range;
use std::time::Instant;

use bytes::Bytes;
use kvorum::core::Node;
use kvorum::crash::injected_bugs::Bug;
use kvorum_protocol::shards::{Group, GroupMember};
use kvorum_protocol::{Member, MemberList, NodeId, Role};

use super::clients::Client;
use super::observer::Observer;
use super::options::{Moment, Options, Scenario};
use super::requests::{Requests, Response, Sender};
use super::workload::Workload;
use crate::cluster::clients::OpNumber;
use crate::cluster::invariants::{Checked, ensure};
use crate::world::Tally;
use crate::world::chance::Chance;
use crate::world::clock::Clock;
use crate::world::machine::{Input, Machine, id_of};
use crate::world::network::Place;
use crate::world::queue::{MICROSECOND, MILLISECOND, Queue, SECOND, Time};
use crate::world::trace::Trace;
use crate::world::wire;

/// The longest wait for anything that must happen in a store without faults.
const PATIENCE: Time = 60 * SECOND;

/// Far more events for each machine than any run has. More indicate a busy loop.
const EVENTS_MAX: u64 = 40_000;

/// One run of a machine's process: its place, and [`Machine::life`].
pub type Life = (Place, u32);

pub enum Event {
    Start(Place),
    Turn(Place),
    Synced(Life),
    Maintain(Life),
    SnapshotWork(Life),
    SnapshotDue(Life),
    Input(Life, Input),
    Frame(Life, NodeId, Bytes),
    Request(Place, OpNumber),
    Response(Sender, Response),
    /// A client sends its operation, or begins a new one.
    Client(usize),
    Fault,
    /// A node checks which server responds at the addresses of the other groups.
    Verify(Life),
    /// Only advances the time.
    Timer,
}

pub struct World {
    pub options: Options,
    pub chance: Chance,
    pub bug: Option<Bug>,
    pub trace: Trace,
    pub tally: Tally,
    pub now: Time,
    /// The origin of the log writers' time.
    pub epoch: Instant,
    pub queue: Queue<Event>,
    pub machines: Vec<Machine>,
    /// The group of each machine.
    pub groups: Vec<u32>,
    /// Each machine is cut off from all others until this time.
    pub isolated_until: Vec<Time>,
    pub requests: Requests,
    pub clients: Vec<Client>,
    pub workload: Workload,
    /// `None` in stores that are too large for a second copy of each state, or that lose writes.
    pub observer: Option<Observer>,
    /// The leader crashes when the [count of step entries](Observer::steps) reaches this number.
    pub crash_point: Option<(Moment, u64)>,
    /// No fault is injected any more, and no client begins an operation.
    pub is_healed: bool,
}

impl World {
    pub fn new(seed: u64, bug: Option<Bug>, trace: Trace) -> World {
        let mut chance = Chance::new(seed);
        let options = Options::draw(seed, &mut chance);
        let loses_writes = matches!(options.scenario, Scenario::Disaster(_));
        let observer = (!loses_writes).then(|| Observer::new(options.sizes.len(), bug));
        World { observer, bug, trace, ..World::unobserved(options, chance) }
    }

    pub fn unobserved(options: Options, chance: Chance) -> World {
        let (mut machines, mut groups) = (Vec::new(), Vec::new());
        for (group, size) in (1..).zip(&options.sizes) {
            let clock = Clock { pace: 1000, wall_offset_ms: 0 };
            machines.extend((0..usize::from(*size)).map(|member| Machine::new(member, clock)));
            groups.resize(machines.len(), group);
        }
        let mut queue = Queue::new();
        (0..machines.len()).for_each(|place| queue.schedule(0, Event::Start(place)));
        World {
            requests: Requests::new(options.sizes.len()),
            isolated_until: vec![0; machines.len()],
            clients: Vec::new(),
            workload: Workload::default(),
            observer: None,
            crash_point: None,
            is_healed: true,
            bug: None,
            trace: Trace::default(),
            tally: Tally::default(),
            now: 0,
            epoch: Instant::now(),
            options,
            chance,
            queue,
            machines,
            groups,
        }
    }

    // The event loop

    /// Runs until a condition holds, which is checked every millisecond.
    pub fn run_until(&mut self, rule: &'static str, holds: impl Fn(&World) -> bool) -> Checked {
        let end = self.now + PATIENCE;
        while !holds(self) {
            ensure(self.now < end, rule, || self.describe())?;
            self.run_for(MILLISECOND)?;
        }
        Ok(())
    }

    pub fn run_for(&mut self, duration: Time) -> Checked {
        self.after(duration, Event::Timer);
        loop {
            let (at, event) = self.queue.pop().expect("the timer is in the queue");
            self.now = at;
            if matches!(event, Event::Timer) {
                return Ok(());
            }
            self.tally.events += 1;
            let is_bounded = self.tally.events <= EVENTS_MAX * self.machines.len() as u64;
            ensure(is_bounded, "no node is in a busy loop", || self.describe())?;
            self.handle(event)?;
        }
    }

    fn handle(&mut self, event: Event) -> Checked {
        match event {
            Event::Start(place) if self.machines[place].is_out || self.node(place).is_some() => {}
            Event::Start(place) => self.start(place),
            Event::Verify(life) => self.verify(life),
            Event::Turn(place) => self.turn(place)?,
            Event::Synced(life) => self.finish_sync(life),
            Event::Maintain(life) => self.maintain_log(life),
            Event::SnapshotWork(life) => self.work_on_snapshots(life)?,
            Event::SnapshotDue(life) => self.demand_snapshot(life),
            Event::Input(life, input) => self.give(life, input),
            Event::Frame(life, from, frame) => {
                let message = wire::decode(&frame).expect("a frame of the core decodes");
                self.give(life, Input::Message(from, message));
            }
            Event::Request(place, number) => self.receive_request(place, number),
            Event::Response(sender, response) => self.receive_response(sender, response),
            Event::Client(client) => self.send_operation(client),
            Event::Fault => self.inject_fault(),
            Event::Timer => unreachable!("`run_for` takes its own timer"),
        }
        Ok(())
    }

    pub fn after(&mut self, delay: Time, event: Event) {
        self.queue.schedule(self.now + delay, event);
    }

    /// Returns the duration of one message.
    pub fn latency(&mut self) -> Time {
        50 * MICROSECOND + self.chance.wait(self.options.delay)
    }

    /// Schedules a turn of a process, unless an earlier one is scheduled.
    pub fn turn_by(&mut self, place: Place, at: Time) {
        let machine = &mut self.machines[place];
        let at = at.max(machine.paused_until);
        if at < machine.turn_at {
            machine.turn_at = at;
            self.queue.schedule(at, Event::Turn(place));
        }
    }

    // The groups

    pub fn numbers(&self) -> Range<u32> {
        1..self.groups.last().expect("there is a root") + 1
    }

    pub fn places(&self, group: u32) -> Range<Place> {
        let end_of = |group| self.groups.partition_point(|it| *it <= group);
        end_of(group - 1)..end_of(group)
    }

    pub fn life(&self, place: Place) -> Life {
        (place, self.machines[place].life)
    }

    pub fn node(&self, place: Place) -> Option<&Node> {
        self.machines[place].process.as_ref().map(|process| &process.core)
    }

    /// Returns the nodes that are running.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        (0..self.machines.len()).filter_map(|place| self.node(place))
    }

    /// Returns the place of a group's leader with the highest term.
    pub fn leader(&self, group: u32) -> Option<Place> {
        let term = |place| Some(self.node(place).filter(|node| node.leads())?.status().term);
        let leaders = self.places(group).filter_map(|place| Some((term(place)?, place)));
        leaders.max().map(|(_, place)| place)
    }

    pub fn members(&self, group: u32) -> MemberList {
        let member = |id: NodeId| {
            let (client, peer) = (format!("g{group}:{id}"), format!("g{group}:{}", 1000 + id.0));
            Member { id, role: Role::Voter, client, peer }
        };
        let members = (0..self.places(group).len()).map(id_of).map(member);
        MemberList::new(members.collect()).expect("the addresses are valid")
    }

    /// Returns a group as the shell describes it.
    pub fn description(&self, number: u32) -> Group {
        let list = self.members(number);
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

    // Diagnosis

    pub fn note(&mut self, place: Place, what: impl FnOnce() -> String) {
        let name = format_args!("g{}n{}", self.groups[place], self.machines[place].id);
        self.trace.line(self.now, name, what);
    }

    /// Describes the moves and the clients, to explain why a store makes no progress.
    fn describe(&self) -> String {
        let groups = self.numbers().take(3).map(|group| {
            let Some(node) = self.leader(group).and_then(|place| self.node(place)) else {
                return format!("group {group} has no leader\n");
            };
            let (status, progress) = (node.status(), node.shard_status().progress);
            format!("group {group}: {status:?}, {progress:?}, {:?}\n", node.store().record())
        });
        let clients = self.clients.iter().map(|client| format!("{client:.200}\n"));
        groups.chain(clients).collect()
    }
}
