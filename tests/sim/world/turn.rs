//! The simulated [`Host`] of a replica. The order of a turn is the server's: see [`Replica::turn`].

use std::cell::Cell;
use std::time::Duration;

use kvorum_core::state::store::search::Indexing;
use kvorum_core::state::store::tier::Tier;
use kvorum_core::{Instant, Now};
use kvorum_protocol::{NodeId, cluster_version};
use kvorum_replica::budget::{Volume, Volumes};
use kvorum_replica::{Host, LogJob, Origin, Replica};
use kvorum_storage::{Group, SnapshotDone};

use super::requests::OPERATOR;
use super::time::{MICROSECOND, MILLISECOND, Time};
use super::{
    Checked, Input, Observation, Place, Process, ProcessEvent, Test, Violation, World, place_of,
};

/// How long it takes to apply a slice of the committed entries.
const SLICE: Time = 2 * MILLISECOND;

/// How long a slice of the store's maintenance takes, such as counting the keys of each slot.
const MAINTENANCE_SLICE: Time = 100 * MICROSECOND;

/// The limit of consecutive turns that make no progress and leave a timer expired.
const BUSY_TURNS_MAX: u32 = 4;

impl<T: Test> World<T> {
    pub(super) fn turn(&mut self, place: Place) -> Checked {
        let (now, machine) = (self.clock(place), &mut self.machines[place]);
        if machine.turn_at != self.now {
            return Ok(());
        }
        machine.turn_at = Time::MAX;
        if machine.paused_until > self.now {
            self.turn_by(place, self.now);
            return Ok(());
        }
        let Some(process) = machine.process.take() else { return Ok(()) };
        let is_idle = process.inbox.is_empty() && machine.requests.arrived.is_empty();
        let applied = process.replica.node.applied();
        let mut turn = SimulatedHost { world: self, place, process, group: None };
        turn.observe_clock(&now)?;
        Replica::turn(&mut turn, now, is_idle)?;
        turn.check_and_schedule(&now, turn.process.replica.node.applied() > applied)?;
        let SimulatedHost { process, group, .. } = turn;
        self.machines[place].process = Some(process);
        group.map_or(Ok(()), |group| self.write_log(place, group))?;
        if self.machines[place].is_up() {
            self.schedule_value_work(place, 0.0);
            self.follow_removals(place);
        }
        T::after_turn(self, place);
        Ok(())
    }
}

struct SimulatedHost<'w, T: Test> {
    world: &'w mut World<T>,
    place: Place,
    process: Box<Process>,
    /// The records to write after the turn, when a disk error can end the process.
    group: Option<Group>,
}

impl<T: Test> Host for SimulatedHost<'_, T> {
    type Credentials = ();
    type Error = Violation;

    fn replica(&mut self) -> &mut Replica {
        &mut self.process.replica
    }

    fn poll_log(&mut self) -> Checked<bool> {
        let Process { replica, log, .. } = &mut *self.process;
        let Some(status) = log.take_progress() else { return Ok(false) };
        if let Some(tail) = replica.on_log_status(&status, || Duration::from_nanos(log.sync_time)) {
            T::observe(self.world, self.place, Observation::Durable(&tail))?;
        }
        Ok(true)
    }

    fn write_log(&mut self, job: LogJob) {
        match job {
            LogJob::Append(group) => return assert!(self.group.replace(group).is_none()),
            LogJob::Reserve(batch_bytes) => self.process.log.make_space(batch_bytes),
            LogJob::Budget(budget) => self.process.log.set_budget(budget),
            LogJob::Sync(upto) => self.process.log.request_sync(upto),
            LogJob::Commit(index) => return self.process.log.set_commit(index),
            LogJob::Flag(flag) => {
                let duration = self.world.draw_sync_time(self.place);
                self.world.schedule_for(self.place, duration, ProcessEvent::StoreFlag(flag));
            }
            LogJob::Release(index) => {
                self.world.note_node(self.place, || format!("drops its log up to {index}"));
                self.process.log.release(index);
            }
        }
        self.world.schedule_for(self.place, 0, ProcessEvent::MaintainLog);
    }

    fn volumes(&mut self) -> Option<Volumes> {
        let data = Volume::exclusive(self.world.machines[self.place].disk_bytes?);
        Some(Volumes { data, values: None })
    }

    fn receive(&mut self, now: &Now) -> Checked {
        for input in std::mem::take(&mut self.process.inbox) {
            self.take_input(now, input)?;
            self.observe_clock(now)?;
        }
        self.receive_conditions();
        let found = self.replica().node.take_disagreement();
        let machine = &self.world.machines[self.place];
        machine.ensure(found.is_none(), "no node detects a divergence", format_args!("{found:?}"))
    }

    fn serve(&mut self, now: &mut Now, _: Option<usize>) -> Checked {
        T::serve(self.world, self.place, &mut self.process.replica, now)
    }

    fn send(&mut self, _: &Now) -> Checked {
        let (world, place, replica) = (&mut *self.world, self.place, &mut self.process.replica);
        T::on_output(world, place, &replica.node, &mut replica.out)?;
        let first = world.places(world.machines[place].group).start;
        for (to, message) in &replica.out.messages {
            world.send(place, first + place_of(*to), message)?;
        }
        let reads = replica.out.fetches.drain(..).map(ProcessEvent::ReadLog);
        for read in
            reads.chain(replica.out.snapshot_fetches.drain(..).map(ProcessEvent::ReadSnapshot))
        {
            let delay = world.chance.between(100, 10_000) * MICROSECOND;
            world.schedule_for(place, delay, read);
        }
        Ok(())
    }

    fn reply(&mut self, _: &Now) -> Checked {
        for reply in std::mem::take(&mut self.replica().out.replies) {
            match Origin::of(reply.to) {
                OPERATOR => self.world.check_operator_reply(self.place, &reply)?,
                _ => T::reply(self.world, self.place, &mut self.process.replica, &reply)?,
            }
        }
        Ok(())
    }

    fn notify(&mut self, now: &Now) -> Checked {
        T::notify(self.world, &mut self.process.replica, now);
        Ok(())
    }

    fn end_turn(&mut self, now: &Now) -> Checked {
        let Process { replica, snapshots: thread, .. } = &mut *self.process;
        let was_idle = thread.jobs.is_empty();
        thread.jobs.extend(replica.snapshots.take_jobs());
        if was_idle && !thread.jobs.is_empty() {
            self.world.schedule_snapshot_work(self.place, 100 * MICROSECOND);
        }
        self.reply(now)
    }

    fn has_ready(&self) -> bool {
        !self.world.machines[self.place].requests.arrived.is_empty()
    }

    /// Returns a clock that advances with each reading.
    fn clock(&mut self, now: &Now) -> impl Fn() -> Instant + 'static {
        let step = Duration::from_nanos(self.world.chance.between(MICROSECOND, MILLISECOND));
        let time = Cell::new(now.monotonic);
        move || time.replace(time.get().after(step))
    }

    /// Treats some entries as long, so that the watchdog sends a keepalive while they are applied.
    fn run_commands<R>(&mut self, section: impl FnOnce(&mut Replica) -> R) -> R {
        let Replica { node, out, .. } = self.replica();
        let committed = node.raft().log().committed_end().index;
        if node.applied() < committed
            && committed.0.is_multiple_of(4)
            && let Some(keepalive) = node.raft().keepalive()
        {
            let is_recipient = |id: &NodeId| *id != node.config().id && keepalive.is_for(*id);
            let recipients = node.members().members().iter().map(|it| it.id).filter(is_recipient);
            out.messages.extend(recipients.map(|id| (id, keepalive.message.clone())));
        }
        section(self.replica())
    }
}

impl<T: Test> SimulatedHost<'_, T> {
    fn observe_clock(&mut self, now: &Now) -> Checked {
        T::observe(self.world, self.place, Observation::Clock(&self.process.replica.node, now))
    }

    /// Copies the conditions of the reachable peers. Their transport is not a part of the core.
    fn receive_conditions(&mut self) {
        let (world, own) = (&mut *self.world, &mut self.process.replica.node);
        for peer in world.peers(self.place) {
            let conditions = match world.network.connection(self.place, peer) {
                Some(_) if !world.network.can_connect(self.place, peer) => continue,
                Some(_) => {
                    world.node(peer).map(|node| node.replicated().report_of(node.config().id))
                }
                None => None,
            };
            own.cluster().set_report(world.machines[peer].id, conditions);
        }
    }

    fn take_input(&mut self, now: &Now, input: Input) -> Checked {
        let (world, place, node) = (&mut *self.world, self.place, &mut self.process.replica.node);
        match input {
            Input::Message(from, message) => {
                let received = node.receive(now, from, message);
                let what = format_args!("from n{from}: {received:?}");
                world.machines[place].ensure(
                    received.is_ok(),
                    "peers follow the protocol",
                    what,
                )?;
            }
            Input::Connected(peer) => {
                let (id, held) = (world.machines[peer].id, world.machines[peer].held_version);
                world.note_node(place, || format!("is connected to n{id}"));
                node.cluster().set_version_of(id, held.unwrap_or(cluster_version::NEWEST));
                node.member_connected(now, id);
            }
            Input::Lost(member) => {
                world.note_node(place, || format!("finds that n{member} is down"));
                node.member_lost(now, member);
            }
            Input::Fetched(member, from, batches) => {
                node.storage().fetched(now, member, from, batches)
            }
            Input::SnapshotFetched(member, part) => {
                node.storage().snapshot_fetched(now, member, part)
            }
            Input::Snapshot(done) => self.take_snapshot_result(now, done)?,
            Input::StepReply(id, result) => node.step_replied(now, id, result),
            Input::Transfer(to) => {
                let begun = node.cluster().transfer(now, to);
                world.note_node(place, || format!("transfers leadership to {to:?}: {begun:?}"));
            }
        }
        Ok(())
    }

    fn take_snapshot_result(&mut self, now: &Now, done: SnapshotDone) -> Checked {
        let replica = &mut self.process.replica;
        let committed = replica.node.status().committed;
        let arrived = match &done {
            SnapshotDone::Arrived(_, head) if head.end.index > committed => Some(head.end),
            _ => None,
        };
        replica.on_snapshot_done(now, done);
        let Some(end) = arrived.filter(|end| end.index == replica.node.applied()) else {
            return Ok(());
        };
        self.world.note_node(self.place, || format!("installs snapshot {}", end.index));
        T::observe(self.world, self.place, Observation::Installed(&end))
    }

    /// Checks the invariants that hold between turns, and schedules the next turn.
    fn check_and_schedule(&mut self, now: &Now, has_applied: bool) -> Checked {
        let Process { replica, busy_turns, .. } = &mut *self.process;
        let (world, node) = (&mut *self.world, &replica.node);
        let (machine, status) = (&world.machines[self.place], node.status());
        let what = format_args!("{status:?}");
        replica.check_invariants().or_else(|rule| machine.ensure(false, rule, what))?;
        let has_progress = has_applied || node.replicated().is_midway();
        let is_maintaining = node.store().needs_maintenance()
            || Indexing::of(node.store()).has_work()
            || Tier::of(node.store()).is_some_and(Tier::has_work);
        let is_busy = !has_progress && !is_maintaining && replica.has_expired_timer(now);
        *busy_turns = if is_busy { *busy_turns + 1 } else { 0 };
        machine.ensure(*busy_turns < BUSY_TURNS_MAX, "a turn handles its expired timers", what)?;
        if let Some(at) = machine.clock.time_of(replica.deadline()) {
            let duration = if has_progress && status.applied < status.committed {
                SLICE
            } else if is_maintaining {
                MAINTENANCE_SLICE
            } else {
                MICROSECOND
            };
            world.turn_by(self.place, at.max(world.now + duration));
        }
        if replica.snapshots.has_work() {
            world.turn_by(self.place, world.now + world.setup.snapshots.pause);
        }
        Ok(())
    }
}
