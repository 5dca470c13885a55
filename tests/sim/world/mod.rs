//! The simulated machines, disks and network of a store, and the event loop. An unsharded cluster
//! is a store of one group.
//!
//! Each process runs the server's [`Replica`] and storage code. A [`Test`] adds clients, faults and
//! invariants. All randomness comes from one seed, so a seed always gives the same run.

pub mod chance;
mod damage;
pub mod image;
mod life;
mod log;
mod machine;
pub mod network;
pub mod requests;
pub mod snapshots;
pub mod time;
pub mod trace;
mod turn;
mod values;

use std::fmt::Debug;
use std::ops::Range;
use std::time::Instant;

use kvorum_core::state::State;
use kvorum_core::{
    DirtyFlag, Fetch, LogEnd, Node, NodeConfig, Now, Output, Record, Reply, SessionBounds,
    SnapshotFetch, SnapshotHead,
};
use kvorum_crash::injected_bugs::Bug;
use kvorum_protocol::peer::Message;
use kvorum_protocol::{Batch, Lsn, MemberList};
use kvorum_replica::Replica;
use kvorum_storage::LogTail;
use kvorum_storage::wal::SyncJob;

use crate::memory_disk::Moment;
use chance::Chance;
use image::LogImage;
use network::{Network, NetworkOptions, Packet};
use requests::OpNumber;
use snapshots::SnapshotOptions;
use time::{MICROSECOND, Queue, Time};
use trace::Trace;

pub use life::Death;
pub use log::DiskOptions;
pub use machine::{Input, Machine, Place, Process, id_of, member, place_of};
pub use values::COLD_SEEDS;

/// The longest time from an event to the turn that handles it.
const TURN_DELAY_MAX: Time = 100 * MICROSECOND;

/// The clients, faults and invariants that run in a [`World`].
pub trait Test: Sized {
    /// The configuration that a seed selects.
    type Options: Debug;
    type Event;

    /// Creates the world of a seed.
    fn create(seed: u64, bug: Option<Bug>) -> World<Self>;

    /// Runs the test to its end.
    fn run(world: &mut World<Self>) -> Checked;

    fn handle(world: &mut World<Self>, event: Self::Event) -> Checked;

    fn observe(world: &mut World<Self>, place: Place, observation: Observation<'_>) -> Checked;

    /// Describes the nodes and clients, to explain why they make no progress.
    fn describe(world: &World<Self>) -> String;

    /// Completes the configuration of a process that starts.
    fn configure(world: &mut World<Self>, place: Place, base: NodeConfig) -> NodeConfig;

    fn on_start(_: &mut World<Self>, _: Place, _: &mut Node) {}

    /// Breaks the connections of a process that has ended.
    fn on_exit(world: &mut World<Self>, place: Place, unanswered: Vec<OpNumber>);

    /// Passes the requests of a turn to the replica.
    fn serve(world: &mut World<Self>, place: Place, replica: &mut Replica, now: &Now) -> Checked;

    /// Inspects the core's output before it is sent.
    fn on_output(world: &mut World<Self>, place: Place, node: &Node, out: &mut Output) -> Checked;

    /// Checks a reply of the core, and sends it to its client.
    fn reply(
        world: &mut World<Self>,
        place: Place,
        replica: &mut Replica,
        reply: &Reply,
    ) -> Checked;

    /// Sends the watch events of a turn.
    fn notify(_: &mut World<Self>, _: &mut Replica, _: &Now) {}

    fn after_turn(_: &mut World<Self>, _: Place) {}
}

/// An event at one machine that a [`Test`] can check.
pub enum Observation<'a> {
    /// A process starts from this log, and from the snapshot with this end.
    Recovered(&'a LogImage, Option<LogEnd>),
    /// The log was truncated at a damaged block.
    Repaired,
    /// The node is about to use its clocks.
    Clock(&'a Node, &'a Now),
    Sent(Place, &'a Message),
    Synced(&'a [(Lsn, Record)]),
    /// The process reports its durable log tail to the peers.
    Durable(&'a LogTail),
    Fetched(&'a Fetch, &'a [Batch]),
    /// A snapshot was loaded from the disk.
    Snapshot(&'a SnapshotHead, &'a State),
    /// A leader's snapshot has replaced the log.
    Installed(&'a LogEnd),
}

/// A broken invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub rule: &'static str,
    pub what: String,
}

pub type Checked<T = ()> = Result<T, Violation>;

/// Returns a violation of `rule`, described by `what`, unless the condition `holds`.
pub fn ensure(holds: bool, rule: &'static str, what: impl FnOnce() -> String) -> Checked {
    if holds { Ok(()) } else { Err(Violation { rule, what: what() }) }
}

/// The configuration of the machines.
pub struct Setup {
    /// The initial members of each group, starting with group 1.
    pub groups: Vec<MemberList>,
    /// The number of machines in each group that are not initial members.
    pub spares: usize,
    pub network: NetworkOptions,
    pub disk: DiskOptions,
    pub snapshots: SnapshotOptions,
    pub sessions: SessionBounds,
    /// The retry interval of requests that the core defers.
    pub retry_interval: Time,
    /// More events than this indicate a busy loop.
    pub events_max: u64,
}

/// One run of a machine's process: its place, and [`Machine::life`].
pub type Life = (Place, u32);

enum Event<E> {
    Start(Place),
    Turn(Place),
    Connect(Place, Place),
    /// An event that is dropped if its process has ended.
    Process(Life, ProcessEvent),
    /// A full disk has space again.
    FreeSpace(Place),
    Test(E),
}

enum ProcessEvent {
    Packet(Packet),
    /// This peer's machine refuses a connection, unless the peer has restarted.
    Refused(Place),
    Input(Box<Input>),
    Synced,
    /// A background sync ends. It covers the writes before this moment.
    SyncedInBackground(SyncJob, Moment),
    StoreFlag(DirtyFlag),
    MaintainLog,
    ReadLog(Fetch),
    ReadSnapshot(SnapshotFetch),
    SnapshotWork,
    SnapshotRequest,
    ValueWork,
    /// The shutdown that a damaged value has caused is complete.
    DamagedValue,
}

pub struct World<T: Test> {
    pub test: T,
    pub options: T::Options,
    pub setup: Setup,
    /// The bug that is injected into all nodes.
    pub bug: Option<Bug>,
    /// Whether processes may spill their values.
    pub has_cold_values: bool,
    pub chance: Chance,
    pub now: Time,
    /// The origin of virtual time, for code that takes an [`Instant`]. It differs in every run, so
    /// that a use of the real clock changes the trace.
    epoch: Instant,
    queue: Queue<Event<T::Event>>,
    /// Ordered by group.
    pub machines: Vec<Machine>,
    pub network: Network,
    pub trace: Trace,
    pub tally: Tally,
}

/// The statistics of a run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    pub events: u64,
    pub crashes: u64,
    /// Logs that were truncated at a damaged block.
    pub repairs: u64,
    pub faults: u64,
    /// Replies that were checked.
    pub answers: u64,
    pub watch_events: u64,
    pub elections: u64,
    /// Changes of the owner of a slot that has keys.
    pub handovers: u64,
    /// Histories of one key that were too long to check.
    pub undecided: u64,
    pub time: Time,
}

impl<T: Test> World<T> {
    /// Creates a world in which no process has started.
    pub fn new(
        test: T,
        options: T::Options,
        setup: Setup,
        chance: Chance,
        bug: Option<Bug>,
    ) -> Self {
        let mut machines = Vec::new();
        for (group, members) in (1..).zip(&setup.groups) {
            let ids = (0..members.members().len() + setup.spares).map(id_of);
            machines.extend(ids.map(|id| Machine::new(group, id, members.get(id).is_none())));
        }
        World {
            has_cold_values: false,
            now: 0,
            epoch: Instant::now(),
            queue: Queue::new(),
            network: Network::new(machines.len(), setup.network.clone()),
            trace: Trace::default(),
            tally: Tally::default(),
            test,
            options,
            setup,
            bug,
            chance,
            machines,
        }
    }

    // The event loop

    pub fn run_for(&mut self, duration: Time) -> Checked {
        let end = self.now + duration;
        while let Some((at, event)) = self.queue.pop_until(end) {
            assert!(at >= self.now, "time never goes back");
            self.now = at;
            self.tally.events += 1;
            self.require(self.tally.events <= self.setup.events_max, "no node is in a busy loop")?;
            self.handle(event)?;
        }
        self.now = end;
        Ok(())
    }

    fn handle(&mut self, event: Event<T::Event>) -> Checked {
        match event {
            Event::Start(place) => self.start(place)?,
            Event::Turn(place) => self.turn(place)?,
            Event::Connect(one, other) => self.connect(one, other),
            Event::Process(life, _) if !self.is_alive(life) => {}
            Event::Process((place, _), event) => match event {
                ProcessEvent::Packet(packet) => self.receive_packet(place, &packet)?,
                ProcessEvent::Refused(peer) if self.machines[peer].is_up() => {}
                ProcessEvent::Refused(peer) => {
                    self.give(place, Input::Lost(self.machines[peer].id))
                }
                ProcessEvent::Input(input) => self.give(place, *input),
                ProcessEvent::Synced => self.finish_sync(place)?,
                ProcessEvent::SyncedInBackground(job, began) => {
                    self.finish_background_sync(place, &job, began)?
                }
                ProcessEvent::StoreFlag(flag) => self.store_flag(place, flag)?,
                ProcessEvent::MaintainLog => self.maintain_log(place)?,
                ProcessEvent::ReadLog(fetch) => self.read_log(place, &fetch)?,
                ProcessEvent::ReadSnapshot(fetch) => self.read_snapshot(place, &fetch),
                ProcessEvent::SnapshotWork => self.work_on_snapshots(place)?,
                ProcessEvent::SnapshotRequest => self.request_snapshot(place),
                ProcessEvent::ValueWork => self.work_on_values(place),
                ProcessEvent::DamagedValue => self.restart_after_damage(place),
            },
            Event::FreeSpace(place) => self.free_space(place),
            Event::Test(event) => T::handle(self, event)?,
        }
        Ok(())
    }

    pub fn after(&mut self, delay: Time, event: T::Event) {
        self.queue.push(self.now + delay, Event::Test(event));
    }

    fn schedule_for(&mut self, place: Place, delay: Time, event: ProcessEvent) {
        self.queue.push(self.now + delay, Event::Process(self.life(place), event));
    }

    /// Queues an input for the next turn of a process, unless the machine is down.
    pub fn give(&mut self, place: Place, input: Input) {
        if let Some(process) = &mut self.machines[place].process {
            process.inbox.push(input);
            self.wake(place);
        }
    }

    /// Schedules a turn after a short delay, during which more input can arrive.
    pub fn wake(&mut self, place: Place) {
        let delay = self.chance.between(1, TURN_DELAY_MAX);
        self.turn_by(place, self.now + delay);
    }

    /// Schedules a turn, unless an earlier one is scheduled.
    fn turn_by(&mut self, place: Place, at: Time) {
        let machine = &mut self.machines[place];
        let at = at.max(machine.paused_until);
        if at < machine.turn_at {
            machine.turn_at = at;
            self.queue.push(at, Event::Turn(place));
        }
    }

    // Groups and machines

    pub fn groups(&self) -> Range<u32> {
        1..self.machines.last().expect("there is a machine").group + 1
    }

    pub fn first_members(&self, group: u32) -> &MemberList {
        &self.setup.groups[group as usize - 1]
    }

    pub fn places(&self, group: u32) -> Range<Place> {
        let end_of = |group| self.machines.partition_point(|it| it.group <= group);
        end_of(group - 1)..end_of(group)
    }

    /// Returns the other machines of a machine's group.
    fn peers(&self, place: Place) -> impl Iterator<Item = Place> + use<T> {
        self.places(self.machines[place].group).filter(move |peer| *peer != place)
    }

    pub fn life(&self, place: Place) -> Life {
        (place, self.machines[place].life)
    }

    pub fn is_alive(&self, (place, life): Life) -> bool {
        self.machines[place].life == life && self.machines[place].is_up()
    }

    pub fn clock(&self, place: Place) -> Now {
        self.machines[place].clock.now(self.now)
    }

    /// Returns the process of a machine that is up, outside of its turn.
    pub fn process(&mut self, place: Place) -> &mut Process {
        self.machines[place].process.as_mut().expect("the process is running")
    }

    pub fn node(&self, place: Place) -> Option<&Node> {
        self.machines[place].node()
    }

    /// Returns the nodes that are running.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.machines.iter().filter_map(Machine::node)
    }

    /// Returns the place of a group's leader with the highest term.
    pub fn leader(&self, group: u32) -> Option<Place> {
        let term = |place| Some(self.node(place).filter(|node| node.leads())?.status().term);
        let leaders = self.places(group).filter_map(|place| Some((term(place)?, place)));
        leaders.max().map(|(_, place)| place)
    }

    // Diagnosis

    /// Like [`ensure`], with a description of all nodes.
    pub fn require(&self, holds: bool, rule: &'static str) -> Checked {
        ensure(holds, rule, || T::describe(self))
    }

    pub fn note_node(&mut self, place: Place, what: impl FnOnce() -> String) {
        self.trace.line(self.now, &self.machines[place], what);
    }

    pub fn note(&mut self, source: &str, what: impl FnOnce() -> String) {
        self.trace.line(self.now, source, what);
    }
}
