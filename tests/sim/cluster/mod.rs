//! The test of an unsharded cluster, with all faults and all invariants of Raft.
//!
//! - [`options`]: the configuration of a seed; [`nemesis`]: faults and membership changes.
//! - [`invariants`]: safety checks; [`ending`]: liveness checks after all faults heal;
//!   [`sickness`]: liveness checks while disks are full or stalled.
//! - [`clients`]: reads and writes, which [`frontend`] passes to the nodes; [`commands`]: expiry,
//!   counters and transactions; [`locks`]: leases and locks; [`sessions`]: retries; [`forwarding`].
//! - [`watchers`]: watches; [`etcd`]: the etcd keyspace; [`users`]: revocations; [`blocking`]:
//!   blocked commands; [`consul`]: Consul's writes; [`read_lease`]; [`pinned_reads`].

mod blocking;
mod clients;
mod commands;
mod consul;
mod ending;
mod etcd;
mod forwarding;
mod frontend;
mod invariants;
mod locks;
mod nemesis;
mod options;
mod pinned_reads;
mod read_lease;
mod sessions;
mod sickness;
mod users;
mod watchers;

use kvorum_core::{Node, NodeConfig, Now, Output, Record, Reply};
use kvorum_crash::injected_bugs::Bug;
use kvorum_protocol::Lsn;
use kvorum_replica::{Origin, Replica};

use crate::world::chance::Chance;
use crate::world::requests::{ClientReply, OpNumber};
use crate::world::time::SECOND;
use crate::world::trace::words_of_record;
use crate::world::{Checked, Observation, Place, Test};
use blocking::Consumer;
use clients::Clients;
use commands::LeaderTimes;
use etcd::Etcd;
use forwarding::Forwarding;
use frontend::{Frontend, Outcome};
use invariants::Invariants;
use nemesis::{Fault, PROMOTION_LAG_MAX, wrong_clock_ms};
use options::Options;
use read_lease::LeaseEvent;
use sessions::WriteNumber;
use users::Users;
use watchers::Watchers;

pub use blocking::BLOCKING_SEEDS;
pub use consul::CONSUL_SEEDS;
pub use etcd::ETCD_SEEDS;
pub use pinned_reads::PINNED_SEEDS;
pub use read_lease::LEASE_SEEDS;
pub use sickness::SICK_SEEDS;
pub use users::USER_SEEDS;

/// The only group.
const GROUP: u32 = 1;

type World = crate::world::World<Cluster>;

pub struct Cluster {
    /// Indexed by place.
    frontends: Vec<Frontend>,
    clients: Clients,
    forwarding: Forwarding,
    watchers: Watchers,
    etcd: Etcd,
    users: Users,
    consul: Option<rand::rngs::SmallRng>,
    pinned_reads: Option<Chance>,
    consumers: Vec<Consumer>,
    checks: Invariants,
    leader_times: LeaderTimes,
    /// The number of the latest partition.
    partitions: u32,
}

pub enum Event {
    Fault(Fault),
    /// The partition with this number ends.
    Mend(u32),
    /// A client may send a request.
    Client(u32),
    /// A request reaches the process of this life.
    Request(OpNumber, u32),
    /// A reply reaches its client.
    Answer(OpNumber, Outcome),
    /// A request times out, or its connection breaks.
    Broken(OpNumber),
    /// A client resends a write of its session.
    Resend(WriteNumber),
    /// The network delivers a late duplicate of such a write.
    Duplicate(WriteNumber),
    /// A watcher reads its events.
    Watch(usize),
    Etcd,
    Users,
    /// A new consumer appears.
    Consumer,
    Blocking(Place, blocking::Request),
    Lease(LeaseEvent),
    CheckDeadlines,
}

impl Test for Cluster {
    type Options = Options;
    type Event = Event;

    fn create(seed: u64, bug: Option<Bug>) -> World {
        let mut chance = Chance::new(seed);
        let mut options = Options::draw(&mut chance);
        if seed & SICK_SEEDS != 0 {
            options.prepare_sickness(&mut chance);
        }
        if seed & LEASE_SEEDS != 0 {
            options.prepare_read_lease(&mut chance);
        }
        if seed & PINNED_SEEDS != 0 {
            options.prepare_pinned_reads();
        }
        let (nodes, setup) = (usize::from(options.machines()), options.setup());
        let cluster = Cluster {
            frontends: (0..nodes).map(|_| Frontend::default()).collect(),
            clients: Clients::new(&options, &mut chance),
            forwarding: Forwarding::new(seed),
            watchers: Watchers::new(seed),
            etcd: Etcd::new(seed),
            consul: consul::random_numbers(seed),
            pinned_reads: pinned_reads::random_numbers(seed),
            users: Users::new(seed, options.holds_version),
            consumers: Vec::new(),
            checks: Invariants::new(nodes, &options),
            leader_times: LeaderTimes::default(),
            partitions: 0,
        };
        let mut world = World::new(cluster, options, setup, chance, bug);
        if seed & BLOCKING_SEEDS != 0 {
            world.after(0, Event::Consumer);
        }
        if seed & LEASE_SEEDS != 0 {
            world.after(2 * SECOND, Event::Lease(LeaseEvent::Fault));
        }
        world
    }

    fn run(world: &mut World) -> Checked {
        world.places(GROUP).for_each(|place| world.boot(place));
        world.start_clients();
        world.start_watchers();
        world.start_faults();
        for event in [Event::Etcd, Event::Users, Event::CheckDeadlines] {
            world.after(0, event);
        }
        world.run_for(world.options.fault_duration)?;
        if world.options.has_sick_disks {
            world.check_sickness()?;
        }
        world.heal();
        world.check_liveness()?;
        world.tally.elections = world.test.checks.elections() as u64;
        world.test.checks.finish()?;
        world.check_states()?;
        world.check_clients()?;
        world.check_forwarding()?;
        world.check_watchers()?;
        world.check_etcd()?;
        world.check_consumers()?;
        world.check_users()
    }

    fn handle(world: &mut World, event: Event) -> Checked {
        match event {
            Event::Fault(fault) => world.inject_fault(fault),
            Event::Mend(number) if number < world.test.partitions => {}
            Event::Mend(_) => {
                world.note("net", || "the partition ends".to_owned());
                world.network.mend();
            }
            Event::Client(client) => world.start_operation(client),
            Event::Request(op, life) => world.request(op, life),
            Event::Answer(op, outcome) => world.receive_reply(op, &outcome),
            Event::Broken(op) => world.broken(op),
            Event::Resend(write) => world.send_attempt(write),
            Event::Duplicate(write) => world.send_write(write, None),
            Event::Watch(watcher) => world.watch(watcher)?,
            Event::Etcd => world.use_etcd()?,
            Event::Users => world.use_users(),
            Event::Consumer => world.add_consumer(),
            Event::Blocking(place, request) => world.receive_blocking(place, request),
            Event::Lease(event) => world.handle_lease_event(&event)?,
            Event::CheckDeadlines => world.check_deadlines()?,
        }
        Ok(())
    }

    fn observe(world: &mut World, place: Place, observation: Observation<'_>) -> Checked {
        let Cluster { checks, leader_times, .. } = &mut world.test;
        match observation {
            Observation::Recovered(log, end) => {
                checks.recovers(place, log.clone(), end.as_ref())?
            }
            Observation::Repaired => checks.repairs(place),
            Observation::Clock(node, now) => {
                checks.clocks.is_read(place, world.now, world.machines[place].clock.wall_offset_ms);
                if node.leads() {
                    leader_times.note(world.now, node.replicated().log_time_now(now));
                    world.check_read_lease(place, node, now)?;
                }
                world.check_grants(place, node, now)?;
            }
            Observation::Sent(to, message) => checks.sends(place, to, message)?,
            Observation::Synced(records) => checks.syncs(place, records),
            Observation::Durable(tail) => checks.reports_tail(place, tail)?,
            Observation::Fetched(fetch, batches) => checks.reads_back(place, fetch, batches)?,
            Observation::Snapshot(head, state) => checks.is_state_at(place, head, state)?,
            Observation::Installed(end) => checks.installs(place, end)?,
        }
        Ok(())
    }

    fn describe(world: &World) -> String {
        let lines = world.machines.iter().map(|machine| match machine.node() {
            Some(node) => format!("\n  {machine}: {:?}", node.status()),
            None => format!("\n  {machine} is down; permanently: {}", machine.is_out),
        });
        lines.collect()
    }

    fn configure(world: &mut World, place: Place, base: NodeConfig) -> NodeConfig {
        NodeConfig {
            bootstraps_with_majority: world.has_lost_a_first_voter(),
            quorum_timeout: world.options.quorum_timeout,
            heartbeat: world.options.heartbeat,
            election_timeout: world.options.election_timeout,
            read_lease: world.read_lease_of(place),
            promotion_lag_max: PROMOTION_LAG_MAX,
            history_bytes: world.test.watchers.history_bytes,
            etcd_retention: world.test.etcd.retention,
            // A slice applies one entry, a few, or all.
            slice_steps: world.chance.one_of(&[1, 100, 250_000]),
            ..base
        }
    }

    fn on_exit(world: &mut World, place: Place, unanswered: Vec<OpNumber>) {
        world.test.frontends[place] = Frontend::default();
        world.drop_consumers(place);
        unanswered.into_iter().for_each(|op| world.transmit(Event::Broken(op)));
    }

    fn serve(world: &mut World, place: Place, replica: &mut Replica, now: &Now) -> Checked {
        world.serve_blocking(place, replica, now)?;
        let node = &mut replica.node;
        world.serve_clients(place, node, now)?;
        world.serve_etcd(place, node, now)?;
        world.serve_users(place, node, now);
        world.serve_consul(node, now);
        world.serve_pinned_reads(place, node, now);
        for change in std::mem::take(&mut world.test.frontends[place].changes) {
            world.change_members(place, node, now, &change);
        }
        Ok(())
    }

    fn on_output(world: &mut World, place: Place, node: &Node, out: &mut Output) -> Checked {
        world.test.frontends[place].last_writes.extend(out.forwarded.iter().copied());
        world.check_node(place, node, &out.records)
    }

    fn reply(world: &mut World, place: Place, replica: &mut Replica, reply: &Reply) -> Checked {
        let (Replica { node, out, .. }, Reply { to, answer }) = (&*replica, reply);
        match Origin::of(*to) {
            Origin::Client(_) => {
                world.complete_request(place, to.tag)?;
                world.answer(place, node, to.tag, Outcome::of_answer(answer, out, node))
            }
            etcd::WRITER | etcd::READER => {
                world.check_etcd_reply(node, to.tag, etcd::reply_of(answer, out))
            }
            Origin::Service(service) if pinned_reads::SERVICES.contains(&service) => {
                let outcome = Outcome::of_answer(answer, out, node);
                world.check_pinned_reply(place, (service, to.tag), &outcome)
            }
            Origin::Waiters => world.reply_to_waiter(replica, reply),
            users::CONNECTION | blocking::PRODUCER => Ok(()),
            origin => unreachable!("{origin:?} sends no requests"),
        }
    }

    fn notify(world: &mut World, replica: &mut Replica, now: &Now) {
        world.test.watchers.notify(replica, now);
    }
}

impl World {
    /// Configures a machine and its clocks, and schedules its first start.
    fn boot(&mut self, place: Place) {
        let (machine, faults) = (&mut self.machines[place], &self.options.faults);
        machine.held_version = self.options.held_version(place);
        machine.clock.pace = self.chance.between(1000 - faults.drift, 1000 + faults.drift);
        if faults.wall_jump.is_some() && self.chance.happens(0.5) {
            machine.clock.wall_offset_ms = wrong_clock_ms(&mut self.chance);
        }
        let delay = self.chance.between(0, SECOND / 10);
        self.start_after(place, delay);
    }

    /// Checks a node's status and its new records, including those that it has not yet emitted.
    fn check_node(&mut self, place: Place, node: &Node, emitted: &[(Lsn, Record)]) -> Checked {
        for (lsn, record) in emitted.iter().chain(node.raft().records()) {
            if *lsn > self.test.checks.sealed(place).lsn {
                self.note_node(place, || format!("appends {lsn}: {}", words_of_record(record)));
                self.test.checks.seals(place, *lsn, record)?;
            }
        }
        let (checks, status, version) =
            (&mut self.test.checks, node.status(), node.cluster_version());
        let is_held = self.options.held_version(0).is_none_or(|held| version <= held);
        self.machines[place].ensure(is_held, "a held cluster version does not rise", version)?;
        checks.uses_members(place, node.raft().membership().index(), node.members())?;
        checks.shows(place, &status)?;
        // The nodes must detect this bug themselves.
        if self.bug != Some(Bug::DeleteSkipped)
            && !node.replicated().is_loading()
            && !node.replicated().is_midway()
        {
            checks.hashes(place, status.applied, node.state().hash())?;
        }
        node.raft().progress().try_for_each(|member| checks.counts(place, status.term, &member))
    }
}
