//! The starts, turns and crashes of nodes, and their disks. A turn has the order of
//! `src/server/reactor/mod.rs`.

use std::time::Duration;

use kvorum::core::shards::Trust;
use kvorum::core::{
    Fetch, Node, NodeConfig, Now, Output, Record, Recovery, ReplyTo, SessionBounds, SnapshotFetch,
    StepRequest,
};
use kvorum::snapshot::{self, SnapshotInfo};
use kvorum::storage::{GROUP_BYTES_MAX, LogQueue, SnapshotDone, Snapshots, SnapshotsConfig};
use kvorum::wal::{self, Fetcher, Identity, WalConfig};
use kvorum_protocol::peer::{Message, SnapshotChunk};
use kvorum_protocol::shards::Group;
use kvorum_protocol::{ClusterId, LogIndex, Lsn, NodeId, cluster_version};

use super::options::{SNAPSHOT_SIZES, SNAPSHOT_TRIGGER};
use super::requests::Response;
use super::world::{Event, Life, World};
use crate::cluster::clients::OpNumber;
use crate::cluster::invariants::{Checked, Violation, ensure};
use crate::cluster::members::OPERATOR;
use crate::memory_disk::Loss;
use crate::world::log::{LogThread, Next};
use crate::world::machine::{Input, Process, place_of};
use crate::world::network::Place;
use crate::world::queue::{MICROSECOND, MILLISECOND, Time};
use crate::world::snapshots::{CLUSTER, SnapshotThread};
use crate::world::wire;

const ELECTION_TIMEOUT: Duration = Duration::from_millis(300);

/// The interval at which requests are retried that the core has deferred.
const RETRY: Time = 5 * MILLISECOND;

const SOUND_DISK: &str = "the disk never fails";

/// The output of one turn.
#[derive(Default)]
struct Effects {
    records: Vec<(Lsn, Record)>,
    messages: Vec<(NodeId, Message)>,
    fetches: Vec<Fetch>,
    snapshot_fetches: Vec<SnapshotFetch>,
    snapshot_parts: Vec<(NodeId, SnapshotChunk)>,
    steps: Vec<StepRequest>,
    responses: Vec<(OpNumber, Response)>,
}

impl Effects {
    fn take(&mut self, out: &mut Output, node: &Node) {
        self.records.append(&mut out.records);
        self.messages.append(&mut out.messages);
        self.fetches.append(&mut out.fetches);
        self.snapshot_fetches.append(&mut out.snapshot_fetches);
        self.snapshot_parts.append(&mut out.snapshot_parts);
        self.steps.append(&mut out.steps);
        let replies = out.replies.iter().filter(|reply| reply.to.connection != OPERATOR);
        let responses = replies.map(|it| (it.to.tag, Response::of_answer(&it.answer, out, node)));
        self.responses.extend(responses);
        out.clear();
    }

    fn poll(&mut self, process: &mut Process) {
        let mut has_more = true;
        while has_more {
            has_more = process.core.poll(&mut process.out);
            self.take(&mut process.out, &process.core);
        }
    }
}

impl World {
    /// Reads a disk, and returns its state, its log writer and its snapshots.
    pub fn recover(&mut self, place: Place) -> (Recovery, wal::Writer, Vec<SnapshotInfo>) {
        let (id, disk) = (self.machines[place].id, self.machines[place].disk.handle());
        let (secret, bounds) = (self.chance.seed(), SessionBounds::default());
        snapshot::remove_temporary_files(&*disk).expect(SOUND_DISK);
        let kept = snapshot::list(&*disk).expect(SOUND_DISK);
        let mut recovery = kept.first().map_or_else(
            || Recovery::new(secret),
            |newest| {
                let loaded = snapshot::load(&*disk, newest, Some(CLUSTER), 1, secret, bounds);
                let (head, state) = loaded.expect(SOUND_DISK);
                Recovery::from_snapshot(head, state)
            },
        );
        recovery = recovery.of(id);
        recovery.bug = self.bug;
        let config = WalConfig {
            segment_bytes_min: 64 << 10,
            segment_bytes_max: 128 << 10,
            batch_bytes_max: 32 << 10,
            reserve_bytes: 4 << 10,
            prepare_in_background: false,
            snapshot_index: kept.first().map_or(LogIndex(0), |newest| newest.index),
            ..WalConfig::new(Identity { cluster: CLUSTER, node: id, incarnation: 1 })
        };
        let (writer, _) = wal::open(disk, config, &mut recovery).expect(SOUND_DISK);
        (recovery, writer, kept)
    }

    /// Starts a process from the contents of its disk.
    pub fn start(&mut self, place: Place) {
        let (recovery, writer, kept) = self.recover(place);
        let (group, machine) = (self.groups[place], &self.machines[place]);
        let (id, disk, now) = (machine.id, machine.disk.handle(), machine.clock.now(self.now));
        let log_thread = LogThread::new(writer, self.epoch);
        let mut core = Node::new(self.config(place), recovery, log_thread.status().room_bytes);
        self.bug.into_iter().for_each(|bug| core.seed_bug(bug));
        if self.has_verifiers() {
            core.set_asking(true);
            self.after(2 * MILLISECOND, Event::Verify(self.life(place)));
        }
        let description = self.description(group);
        core.describe_group(ClusterId(description.cluster), description.members);
        let (trigger, sizes) = (SNAPSHOT_TRIGGER, SNAPSHOT_SIZES);
        let snapshots =
            Snapshots::new(SnapshotsConfig { trigger, sizes, kept, log_bytes: 0 }, &now);
        let (log, fetcher) = (LogQueue::new(&core, GROUP_BYTES_MAX), Fetcher::new(disk.clone()));
        let thread = SnapshotThread::new(disk, SessionBounds::default(), 16 << 10);
        let process = Process::new(core, log, log_thread, fetcher, snapshots, thread);
        self.machines[place].process = Some(Box::new(process));
        self.note(place, || "starts".to_owned());
        for peer in self.running_peers(place) {
            self.give(self.life(peer), Input::Joined(id));
            self.give(self.life(place), Input::Joined(self.machines[peer].id));
        }
        self.turn_by(place, self.now);
        self.maintain_log(self.life(place));
        self.schedule_snapshot(self.life(place));
    }

    /// Whether the nodes check each other. In a large store, that would be most of the events.
    fn has_verifiers(&self) -> bool {
        self.options.sizes.len() <= 3
    }

    /// Does what `server/shards/verifier.rs` does.
    pub fn verify(&mut self, life: Life) {
        let (own, mut answers) = (self.groups[life.0], Vec::new());
        for group in self.numbers().filter(|group| *group != own) {
            let Group { cluster, members, .. } = self.description(group);
            for (place, member) in self.places(group).zip(members) {
                let record = |node: &Node| node.store().record().cloned();
                answers.push((group, cluster, member.client, self.node(place).map(record)));
            }
        }
        let Some(Process { core, .. }) = self.process(life) else { return };
        for (group, cluster, address, answer) in answers {
            let trust = answer.map_or(Trust::Down, |record| {
                let trust =
                    core.witness(group, &address, record.as_ref().map(|it| (cluster, &it.map)));
                if let Some(record) = record.filter(|_| trust == Trust::Member) {
                    core.witness_users(LogIndex(record.users_version));
                }
                trust
            });
            core.set_trust(group, &address, trust);
        }
        core.set_asking(false);
        self.after(500 * MILLISECOND, Event::Verify(life));
    }

    fn config(&mut self, place: Place) -> NodeConfig {
        let group = self.groups[place];
        let memory_max = self.options.memory_max.filter(|(limited, _)| *limited == group);
        NodeConfig {
            quorum_timeout: Duration::from_secs(1),
            election_timeout: ELECTION_TIMEOUT,
            // This network loses messages without closing a connection.
            resend_timeout: ELECTION_TIMEOUT,
            memory_max: memory_max.map(|(_, bytes)| bytes),
            log_cache_bytes: 16 << 10,
            history_bytes: 16 << 10,
            checkpoint_entries: 16,
            slice_steps: self.chance.one_of(&[100, 250_000]),
            piece_bytes: self.options.piece_bytes,
            seed: self.chance.seed(),
            ..NodeConfig::new(self.machines[place].id, self.members(group))
        }
    }

    fn running_peers(&self, place: Place) -> Vec<Place> {
        let peers = self.places(self.groups[place]).filter(|peer| *peer != place);
        peers.filter(|peer| self.machines[*peer].is_up()).collect()
    }

    /// Cuts the power of a machine, and restarts it after `down`.
    pub fn crash(&mut self, place: Place, down: Time) {
        let (loss, seed) = (self.chance.one_of(&Loss::EACH), self.chance.seed());
        let machine = &mut self.machines[place];
        let Some(process) = machine.process.take() else { return };
        machine.disk.stop();
        machine.disk = machine.disk.after_power_cut(loss, seed);
        (machine.life, machine.paused_until, machine.turn_at) = (machine.life + 1, 0, Time::MAX);
        let id = machine.id;
        self.tally.crashes += 1;
        self.note(place, || format!("crashes, and loses {loss:?} of its unsynced writes"));
        let deferred = process.backlog.iter().map(|(number, _)| number);
        for number in process.waiting.keys().chain(&process.requests).chain(deferred) {
            self.break_request(*number);
        }
        for peer in self.running_peers(place) {
            let delay = self.latency();
            self.after(delay, Event::Input(self.life(peer), Input::Lost(id)));
        }
        self.after(down, Event::Start(place));
    }

    /// Returns a process, unless it has crashed.
    pub fn process(&mut self, (place, life): Life) -> Option<&mut Process> {
        let machine = &mut self.machines[place];
        machine.process.as_deref_mut().filter(|_| machine.life == life)
    }

    pub fn give(&mut self, life: Life, input: Input) {
        if let Some(process) = self.process(life) {
            process.inbox.push(input);
            self.turn_by(life.0, self.now);
        }
    }

    // The turn

    pub fn turn(&mut self, place: Place) -> Checked {
        let machine = &mut self.machines[place];
        if machine.turn_at != self.now {
            return Ok(());
        }
        machine.turn_at = Time::MAX;
        if machine.paused_until > self.now {
            self.turn_by(place, self.now);
            return Ok(());
        }
        let Some(mut process) = machine.process.take() else { return Ok(()) };
        let now = machine.clock.now(self.now);
        let effects = self.run_core(place, &mut process, &now)?;
        let crashes = self.observe(place, &process.core, &effects.records)?;
        if !crashes || self.chance.happens(0.5) {
            self.deliver(place, &mut process, effects)?;
        }
        self.step_snapshots(place, &mut process, &now);
        if let Some(batch_bytes) = process.core.take_wanted_capacity() {
            process.log_thread.make_space(batch_bytes);
            self.after(0, Event::Maintain(self.life(place)));
        }
        if let Some(group) = process.log.next_group(process.core.status().committed) {
            process.log_thread.write(group).expect(SOUND_DISK);
            self.begin_sync(self.life(place));
        }
        if !process.backlog.is_empty() {
            self.turn_by(place, self.now + RETRY);
        }
        let deadline = process.core.deadline().min(process.log.growth_ends(&process.core));
        let deadline = deadline.min(process.snapshots.deadline());
        if let Some(at) = self.machines[place].clock.time_of(deadline) {
            self.turn_by(place, at.max(self.now + 100 * MICROSECOND));
        }
        self.machines[place].process = Some(process);
        if crashes {
            let down = self.chance.one_of(&[1, 100]) * MILLISECOND;
            self.crash(place, down);
        }
        Ok(())
    }

    fn run_core(&mut self, place: Place, process: &mut Process, now: &Now) -> Checked<Effects> {
        let status = process.log_thread.status();
        if process.told.replace(status) != Some(status) {
            process.log.on_status(&status, &mut process.core);
            process.snapshots.note_log(status.appended_bytes, status.log_bytes);
        }
        for input in std::mem::take(&mut process.inbox) {
            take_input(process, now, input)?;
        }
        for (id, result) in self.requests.take_step_results(self.life(place)) {
            process.core.step_replied(now, id, result);
        }
        if process.core.wants_secret() {
            process.core.propose_secret(format!("{:032}", self.chance.seed()));
        }
        process.core.tick(now);
        let mut effects = Effects::default();
        effects.poll(process);
        effects.responses.extend(self.serve_requests(process, now));
        if !process.core.is_alone() {
            effects.poll(process);
        }
        if process.log.seal(now, &mut process.core, &mut process.out) {
            effects.take(&mut process.out, &process.core);
        }
        Ok(effects)
    }

    /// Shows a node to the observer. Returns whether the node crashes in this turn.
    fn observe(&mut self, place: Place, node: &Node, records: &[(Lsn, Record)]) -> Checked<bool> {
        let Some(observer) = &mut self.observer else { return Ok(false) };
        let (group, before) = (self.groups[place], observer.steps);
        observer.add_batches(group, records.iter().chain(node.records()));
        let name = format_args!("g{group}");
        observer.check_node(group, node, &mut |what| self.trace.line(self.now, name, what))?;
        let steps = observer.steps;
        let is_reached = self.crash_point.take_if(|(moment, count)| steps.at(*moment) >= *count);
        let is_at_risk = steps != before && !self.is_healed;
        let probability = self.options.faults.crash_at_step;
        Ok(is_reached.is_some() || is_at_risk && self.chance.happens(probability))
    }

    fn deliver(&mut self, place: Place, process: &mut Process, mut effects: Effects) -> Checked {
        let (life, first) = (self.life(place), self.places(self.groups[place]).start);
        process.log.push(&mut effects.records);
        for (to, message) in effects.messages {
            let (to, from) = (first + place_of(to), self.machines[place].id);
            if !self.is_isolated(place) && !self.is_isolated(to) {
                let delay = self.peer_latency(place, to);
                self.after(delay, Event::Frame(self.life(to), from, wire::encode(&message)));
            }
        }
        for fetch in effects.fetches {
            // A snapshot may have replaced these entries, or this snapshot.
            let batches = process.fetcher.fetch(&fetch).unwrap_or_default();
            let input = Input::Fetched(fetch.member, fetch.from, batches);
            self.after(MILLISECOND, Event::Input(life, input));
        }
        for fetch in effects.snapshot_fetches {
            let part = process.snapshot_thread.reader.read(fetch.index, fetch.offset).ok();
            self.after(MILLISECOND, Event::Input(life, Input::SnapshotFetched(fetch.member, part)));
        }
        for (from, chunk) in effects.snapshot_parts {
            process.snapshots.store_chunk(from, chunk);
        }
        for step in effects.steps {
            self.send_step(place, step);
        }
        for (number, response) in effects.responses {
            process.waiting.remove(&number);
            self.respond(place, number, response)?;
        }
        Ok(())
    }

    // The log

    fn begin_sync(&mut self, life: Life) {
        let duration = 20 * MICROSECOND + self.chance.wait(self.options.sync);
        self.after(duration, Event::Synced(life));
    }

    pub fn finish_sync(&mut self, life: Life) {
        let Some(process) = self.process(life) else { return };
        process.log_thread.synced().expect(SOUND_DISK);
        self.maintain_log(life);
    }

    pub fn maintain_log(&mut self, life: Life) {
        let now = self.now;
        let Some(process) = self.process(life) else { return };
        let next = process.log_thread.maintain(now).expect(SOUND_DISK);
        let has_news = process.told != Some(process.log_thread.status());
        match next {
            Next::Sync => self.begin_sync(life),
            Next::Rest(Some(at)) if process.tend_at.is_none_or(|it| it <= now || at < it) => {
                let at = *process.tend_at.insert(at.max(now + MILLISECOND));
                self.queue.schedule(at, Event::Maintain(life));
            }
            Next::Rest(_) => {}
        }
        if has_news {
            self.turn_by(life.0, now);
        }
    }

    // Snapshots

    fn schedule_snapshot(&mut self, life: Life) {
        if let Some(mean) = self.options.snapshots {
            let delay = self.chance.wait(mean);
            self.after(delay, Event::SnapshotDue(life));
        }
    }

    pub fn demand_snapshot(&mut self, life: Life) {
        let Some(process) = self.process(life) else { return };
        process.snapshots.demand(ReplyTo::new(OPERATOR, 0));
        self.turn_by(life.0, self.now);
        self.schedule_snapshot(life);
    }

    fn step_snapshots(&mut self, place: Place, process: &mut Process, now: &Now) {
        let Process { snapshots, snapshot_thread: thread, core, out, .. } = process;
        if let Some(index) = snapshots.step(now, || now.monotonic, true, core, &mut out.replies) {
            process.log_thread.release(index);
            self.after(0, Event::Maintain(self.life(place)));
        }
        if snapshots.has_work() {
            self.turn_by(place, self.now + 5 * MILLISECOND);
        }
        let was_idle = thread.jobs.is_empty();
        thread.jobs.extend(snapshots.take_jobs());
        if was_idle && !thread.jobs.is_empty() {
            self.after(MILLISECOND, Event::SnapshotWork(self.life(place)));
        }
    }

    /// Executes the pending jobs. Each finished snapshot is loaded, and must have the right state.
    pub fn work_on_snapshots(&mut self, life: Life) -> Checked {
        let Some(process) = self.process(life) else { return Ok(()) };
        let (thread, mut results) = (&mut process.snapshot_thread, Vec::new());
        for job in thread.jobs.drain(..) {
            thread.work.handle(job, &mut |done| results.push(done));
        }
        let broken = |what: String| Violation { rule: "a snapshot can be loaded", what };
        for done in results {
            match &done {
                SnapshotDone::Written(info) => {
                    self.note(life.0, || format!("has written snapshot {}", info.index));
                    let (disk, bounds) = (&self.machines[life.0].disk, SessionBounds::default());
                    let loaded = snapshot::load(disk, info, Some(CLUSTER), 1, 7, bounds);
                    let (_, state) = loaded.map_err(|error| broken(error.to_string()))?;
                    if let Some(observer) = &self.observer {
                        observer.check_hash(self.groups[life.0], info.index, &state)?;
                    }
                }
                SnapshotDone::Failed { error, .. }
                | SnapshotDone::Lost { error, .. }
                | SnapshotDone::Loaded(_, Err(error)) => return Err(broken(error.to_string())),
                SnapshotDone::Loaded(index, Ok(_)) => {
                    self.note(life.0, || format!("installs snapshot {index}"));
                }
                SnapshotDone::Took | SnapshotDone::Kept { .. } | SnapshotDone::Arrived(..) => {}
            }
            self.give(life, Input::Snapshot(done));
        }
        Ok(())
    }
}

fn take_input(process: &mut Process, now: &Now, input: Input) -> Checked {
    let core = &mut process.core;
    match input {
        Input::Message(from, message) => {
            let received = core.receive(now, from, message);
            ensure(received.is_ok(), "peers follow the protocol", || format!("{received:?}"))?;
        }
        Input::Joined(member) => {
            core.met(member, cluster_version::NEWEST);
            core.member_connected(now, member);
        }
        Input::Lost(member) => core.member_lost(now, member),
        Input::Fetched(member, from, batches) => core.fetched(now, member, from, batches),
        Input::SnapshotFetched(member, part) => core.snapshot_fetched(now, member, part),
        Input::Snapshot(done) => {
            process.snapshots.take_done(now, done, core, &mut process.out.replies);
        }
        Input::Transfer(to) => drop(core.transfer(now, to)),
        Input::Change(_) => unreachable!("the members of a group never change"),
    }
    Ok(())
}
