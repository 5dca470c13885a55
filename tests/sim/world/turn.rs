//! One event loop iteration of a process, in the order of `src/server/reactor/mod.rs`: log events, peer
//! messages, timers and requests, then all of the core's output.

use kvorum::core::{
    Answer, Fetch, Node, Now, Options, Output, ReadContext, ReadOutcome, Record, Refusal, ReplyTo,
    SnapshotFetch, WriteOutcome,
};
use kvorum::crash::injected_bugs::Bug;
use kvorum_protocol::peer::{Message, SnapshotChunk};
use kvorum_protocol::{
    Command, LogIndex, Lsn, MemberList, NodeId, Op, Quorum, Read, cluster_version,
};

use crate::cluster::clients::{Op as Asked, OpNumber, Wish, key_bytes};
use crate::cluster::etcd;
use crate::cluster::invariants::{Checked, ensure};
use crate::cluster::members::OPERATOR;
use crate::cluster::told::Told;
use crate::cluster::users;
use crate::register::Action;
use crate::world::machine::{Input, Process, place_of};
use crate::world::network::Place;
use crate::world::queue::{MICROSECOND, MILLISECOND, Time};
use crate::world::trace::words;
use crate::world::wire;
use crate::world::{Event, World};

/// How often a request that the core could not take is tried again without news from the log.
const BACKLOG_RETRY: Time = 50 * MILLISECOND;

/// How late an answer may be: the core looks every 10 ms, and turns take their time.
const ANSWER_SLACK: Time = 60 * MILLISECOND;

/// How long it takes to apply a slice of what is decided.
const SLICE: Time = 2 * MILLISECOND;

/// How often in a row a process may want its next turn at once: one may have a reason.
const HURRIES_MAX: u32 = 4;

/// Messages on one link at once. What a core may have under way to one member is bounded, whatever
/// the network does; this is far above it, and far below what an endless repetition makes.
const IN_FLIGHT_MAX: usize = 4_000;

impl World {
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
        let applied = process.core.applied();
        let checked = self.run_turn(place, &mut process);
        let deadline = process.core.deadline();
        let beside = process.log.growth_ends(&process.core).min(process.snapshots.deadline());
        let machine = &mut self.machines[place];
        machine.process = Some(process);
        checked?;
        if self.leave_removed(place) {
            return Ok(());
        }
        let machine = &mut self.machines[place];
        let local = machine.clock.now(self.now).monotonic;
        let process = machine.process.as_mut().expect("it was put back");
        let has_applied = process.core.applied() > applied || process.core.is_midway();
        process.hurries = if deadline > local || has_applied { 0 } else { process.hurries + 1 };
        ensure(process.hurries < HURRIES_MAX, "timers that have run out are done with", || {
            let status = process.core.status();
            format!("n{} wants to be called again at once: {deadline:?}, {status:?}", place + 1)
        })?;
        let has_sliced = has_applied && process.core.applied() < process.core.status().committed;
        if let Some(at) = machine.clock.time_of(deadline.min(beside)) {
            let takes = if has_sliced { SLICE } else { MICROSECOND };
            self.turn_by(place, at.max(self.now + takes));
        }
        self.submit(place)
    }

    fn run_turn(&mut self, place: Place, process: &mut Process) -> Checked {
        let clock = self.machines[place].clock;
        let now = clock.now(self.now);
        self.checks.clocks.is_read(place, self.now, clock.wall_offset_ms);
        let news = process.log_thread.status();
        if process.told != Some(news) {
            process.told = Some(news);
            if let Some(tail) = process.log.on_status(&news, &mut process.core) {
                self.checks.remembers(place, &tail)?;
            }
            process.snapshots.note_log(news.appended_bytes, news.log_bytes);
        }
        let is_idle = process.inbox.is_empty() && process.requests.is_empty();
        for input in std::mem::take(&mut process.inbox) {
            self.note_leader_time(process, &now);
            self.take_in(place, process, &now, input)?;
        }
        self.note_leader_time(process, &now);
        let disagreement = process.core.take_disagreement();
        ensure(disagreement.is_none(), "nobody is found to have another state", || {
            format!("n{}: {disagreement:?}", place + 1)
        })?;
        process.core.tick(&now);
        let mut said = Said::default();
        self.speak(process, &mut said);
        self.serve_requests(place, process, &now, &mut said);
        self.serve_etcd(process, &now, &mut said.etcd);
        self.serve_users(process, &now);
        if !process.core.is_alone() {
            self.speak(process, &mut said);
        }
        if process.log.seal(&now, &mut process.core, &mut process.out) {
            said.take(&mut process.out, &self.members);
        }
        self.deliver(place, process, said)?;
        if let Some(batch_bytes) = process.core.take_wanted_capacity() {
            process.log_thread.make_space(batch_bytes);
            self.tend_soon(place);
        }
        self.tell_watchers(process, &now);
        self.step_snapshots(place, process, &now, is_idle)?;
        if !process.backlog.is_empty() {
            self.turn_by(place, self.now + BACKLOG_RETRY);
        }
        Ok(())
    }

    fn speak(&self, process: &mut Process, said: &mut Said) {
        process.core.decide();
        // Some entries count as long: the watchdog sends a keepalive while they are applied.
        let (applied, committed) = (process.core.applied(), process.core.status().committed);
        if applied < committed
            && committed.0.is_multiple_of(4)
            && let Some(keepalive) = process.core.keepalive()
        {
            let members = process.core.members().members().iter().map(|member| member.id);
            let others = members.filter(|id| *id != process.core.config().id);
            let recipients = others.filter(|id| keepalive.is_for(*id));
            said.messages.extend(recipients.map(|id| (id, keepalive.message.clone())));
        }
        loop {
            let has_more = process.core.poll(&mut process.out);
            process.last_writes.extend(process.out.forwarded.iter().copied());
            said.take(&mut process.out, &self.members);
            if !has_more {
                return;
            }
        }
    }

    /// A leader goes by this time when it is asked what a read may see.
    fn note_leader_time(&mut self, process: &Process, now: &Now) {
        if process.core.leads() {
            self.leader_times.note(self.now, process.core.log_time_now(now));
        }
    }

    fn take_in(&mut self, place: Place, process: &mut Process, now: &Now, input: Input) -> Checked {
        let core = &mut process.core;
        let version = core.cluster_version();
        let is_held = self.options.held_version(0).is_none_or(|held| version <= held);
        ensure(is_held, "a held cluster version does not rise", || {
            format!("n{} is at cluster version {version}", place + 1)
        })?;
        match input {
            Input::Message(from, message) => {
                let received = core.receive(now, from, message);
                ensure(received.is_ok(), "nobody sends what nobody may send", || {
                    format!("n{} refuses a message of n{from}: {received:?}", place + 1)
                })?;
            }
            Input::Joined(member) => {
                let held = self.options.held_version(place_of(member));
                core.met(member, held.unwrap_or(cluster_version::NEWEST));
                core.member_connected(now, member);
            }
            Input::Lost(member) => {
                self.note_node(place, || format!("finds that n{member} is gone"));
                core.member_lost(now, member);
            }
            Input::Fetched(member, from, batches) => core.fetched(now, member, from, batches),
            Input::Change(change) => self.change_members(place, core, now, &change),
            Input::SnapshotFetched(member, part) => core.snapshot_fetched(now, member, part),
            Input::Snapshot(done) => self.hear_of_snapshot(place, process, now, done)?,
            Input::Transfer(to) => {
                let begun = core.transfer(now, to);
                self.note_node(place, || format!("shall hand over to {to:?}: {begun:?}"));
            }
        }
        Ok(())
    }

    // What the core says

    /// Does what the core has said. All of it may be done in any order; the observer wants to see
    /// what is written before what is said of it.
    fn deliver(&mut self, place: Place, process: &mut Process, mut said: Said) -> Checked {
        for (lsn, record) in said.records.iter().chain(process.core.records()) {
            // What the core has not handed out is seen once, too.
            if *lsn > self.checks.sealed(place).lsn {
                self.note_node(place, || format!("makes {lsn}: {}", words_of_record(record)));
                self.checks.seals(place, *lsn, record)?;
            }
        }
        let (status, core) = (process.core.status(), &process.core);
        self.checks.goes_by(place, core.members_index(), core.members())?;
        self.checks.shows(place, &status)?;
        if self.bug != Some(Bug::DeleteSkipped) && !core.is_loading() && !core.is_midway() {
            self.checks.hashes(place, status.applied, process.core.state().hash())?;
        }
        for member in process.core.progress() {
            self.checks.counts(place, status.term, &member)?;
        }
        process.log.push(&mut said.records);
        for (to, message) in said.messages {
            self.send(place, place_of(to), message)?;
        }
        for fetch in said.fetches {
            let at = self.now + self.chance.between(100, 10_000) * MICROSECOND;
            let life = self.machines[place].life;
            self.queue.schedule(at, Event::ReadBack { place, life, fetch });
        }
        for fetch in said.snapshot_fetches {
            let at = self.now + self.chance.between(100, 10_000) * MICROSECOND;
            let life = self.machines[place].life;
            self.queue.schedule(at, Event::ReadSnapshot { place, life, fetch });
        }
        for (from, chunk) in said.snapshot_parts {
            process.snapshots.store_chunk(from, chunk);
        }
        for (number, told) in said.late_answers {
            let is_due = process.waiting.remove(&number).is_some();
            ensure(is_due, "every request gets one answer", || {
                format!("n{} answers request {number} unasked: {told:?}", place + 1)
            })?;
            self.answer(place, &process.core, number, told)?;
        }
        for (tag, reply) in said.etcd {
            self.check_etcd_reply(&process.core, tag, reply)?;
        }
        let mut at_once = said.answers.into_iter();
        at_once.try_for_each(|(number, told)| self.answer(place, &process.core, number, told))
    }

    fn send(&mut self, from: Place, to: Place, message: Message) -> Checked {
        self.checks.sends(from, to, &message)?;
        let Some(connection) = self.network.connection(from, to) else {
            self.note_node(from, || format!("-> n{} {} (no connection)", to + 1, words(&message)));
            return Ok(());
        };
        let arrivals = self.network.send(&mut self.chance, self.now, from, to);
        let now = self.now;
        self.note_node(from, || {
            let fate = match arrivals.as_slice() {
                [] => "lost".to_owned(),
                [at] => format!("{} us", (at - now) / MICROSECOND),
                all => format!("{} times", all.len()),
            };
            format!("-> n{} {} ({fate})", to + 1, words(&message))
        });
        let in_flight = self.network.in_flight(from, to);
        ensure(in_flight <= IN_FLIGHT_MAX, "queues are bounded", || {
            format!("{in_flight} messages from n{} to n{}", from + 1, to + 1)
        })?;
        let whole = wire::encode(&message);
        for at in arrivals {
            let was_changed = self.network.changes(&mut self.chance);
            let frame = match was_changed {
                true => wire::flip_bits(&mut self.chance, &whole),
                false => whole.clone(),
            };
            self.queue.schedule(at, Event::Deliver { from, to, connection, frame, was_changed });
        }
        Ok(())
    }

    // Requests

    fn serve_requests(&mut self, place: Place, process: &mut Process, now: &Now, said: &mut Said) {
        for (op, give_up_at) in std::mem::take(&mut process.backlog) {
            if give_up_at <= self.now {
                said.answers.push((op, Told::Refused(Refusal::Busy)));
            } else {
                self.serve(place, process, now, op, Some(give_up_at), said);
            }
        }
        while let Some(op) = process.requests.pop_front() {
            self.serve(place, process, now, op, None, said);
        }
    }

    fn serve(
        &mut self,
        place: Place,
        process: &mut Process,
        now: &Now,
        number: OpNumber,
        give_up_at: Option<Time>,
        said: &mut Said,
    ) {
        self.clients.op_mut(number).members_version = process.core.members_version();
        let op = self.clients.op(number).clone();
        let to = ReplyTo { forwards: self.forwards(&op), ..ReplyTo::new(op.connection, number) };
        let options = Options { quorum: op.quorum, timeout: None };
        let timeout = self.options.quorum_timeout;
        let deadline = self.machines[place].clock.time_of(now.monotonic.after(timeout));
        let deadline = deadline.expect("timeouts are short");
        let outcome = match &op.wish {
            Wish::Key(call) if call.action == Action::Get => {
                read(process, now, &op, to, &Read::Get(&key_bytes(call)))
            }
            Wish::Commands(commands) if commands.only_reads => {
                read(process, now, &op, to, &commands.read(&commands.encode()))
            }
            Wish::Commands(commands) => {
                let session = self.clients.course(&op).map(|course| course.name);
                let bytes = commands.encode();
                write(process, now, to, &Command { session, op: commands.op(&bytes) }, &options)
            }
            Wish::Key(call) => {
                let (key, value) = (key_bytes(call), self.clients.value_bytes(call));
                let change = match &value {
                    Some(value) => Op::Set { key: &key, value },
                    None => Op::Delete { key: &key },
                };
                let session = self.clients.course(&op).map(|course| course.name);
                write(process, now, to, &Command { session, op: change }, &options)
            }
            Wish::Session(window) => {
                let open = Command::new(Op::OpenSession { window: *window });
                write(process, now, to, &open, &options)
            }
        };
        if to.forwards && !matches!(outcome, Served::Later) {
            self.forwarding.accept(op.connection, number);
        }
        match outcome {
            Served::Now(told) => said.answers.push((number, told)),
            Served::Waits => {
                process.waiting.insert(number, deadline + ANSWER_SLACK);
            }
            Served::Later => process.backlog.push_back((number, give_up_at.unwrap_or(deadline))),
        }
    }

    /// An answer leaves a node: what it says is checked before anybody hears it.
    fn answer(&mut self, place: Place, core: &Node, number: OpNumber, told: Told) -> Checked {
        let voters: Vec<NodeId> = core.members().voters().map(|voter| voter.id).collect();
        let op = self.clients.op_mut(number);
        let is_read = op.is_read() && !matches!(told, Told::Refused(_));
        if !is_read || op.members_version == core.members_version() {
            op.voters.clone_from(&voters);
        }
        let op = self.clients.op(number);
        let mut write = self.clients.write(op, voters.len());
        if self.forwards(op) && matches!(op.quorum, None | Some(Quorum::Majority)) {
            // The majority is that of the leader's voters, which this node may not know yet.
            write.iter_mut().for_each(|write| write.copies = 0);
        }
        let course = self.clients.course(op);
        let effects = self.checks.ledger().effects();
        if is_read && op.is_strict() {
            self.checks.has_applied(place, op.decided)?;
        }
        if !matches!(told, Told::Refused(_)) {
            self.answers_commands(place, number, &told, core.applied())?;
        }
        match (&told, course) {
            (Told::Written(_) | Told::Deleted(..) | Told::Reply(..), Some(course)) => {
                effects.is_told(course.name, &told)?;
            }
            (Told::Refused(Refusal::SessionExpired), Some(course)) => {
                effects.is_over(course.name)?;
            }
            (Told::Refused(Refusal::SequenceTooOld), Some(course)) => {
                ensure(course.is_over, "a window holds what its client may send", || {
                    format!("n{} has forgotten {:?}", place + 1, course.name)
                })?;
            }
            _ => {}
        }
        match (&told, &write) {
            (
                Told::Written(version) | Told::Deleted(version, _) | Told::Reply(version, _),
                Some(write),
            ) => {
                self.checks.acknowledges(place, write, *version)?;
            }
            (Told::Value(version, value), _) => {
                if let Some(call) = op.call() {
                    self.checks.reads(place, &key_bytes(call), *version, value.as_bytes())?;
                }
            }
            // A write of a session may be in the log nevertheless, by another sending. A forwarded
            // one may have been in a log that was truncated.
            (Told::Refused(refusal), Some(write))
                if course.is_none() && !self.forwards(op) && is_not_applied(*refusal) =>
            {
                self.checks.promises.refuses(write)?;
            }
            _ => {}
        }
        self.tally.answers += 1;
        self.forwarding.reply(number, &told);
        self.note_node(place, || format!("answers request {number}: {told:?}"));
        let at = self.now + self.clients.delay(&mut self.chance);
        self.queue.schedule(at, Event::Answer(number, told));
        Ok(())
    }

    /// Every request is answered in time, unless its node dies.
    pub fn look_for_overdue(&mut self) -> Checked {
        for (place, machine) in self.machines.iter().enumerate() {
            let Some(process) = &machine.process else { continue };
            // A process that was paused needs a moment.
            let grace = machine.paused_until + ANSWER_SLACK;
            let overdue = process.waiting.iter().find(|(_, at)| self.now > **at.max(&&grace));
            ensure(overdue.is_none(), "every request gets one answer", || {
                format!("n{} owes an answer to request, since: {overdue:?}", place + 1)
            })?;
        }
        Ok(())
    }
}

fn read(process: &mut Process, now: &Now, op: &Asked, to: ReplyTo, read: &Read<'_>) -> Served {
    let after = process.last_writes.get(&op.connection).copied().unwrap_or(LogIndex(0));
    let options = Options { quorum: op.quorum, timeout: None };
    let asker = ReadContext { to, after, hash: None, options };
    match process.core.read(now, &asker, read, &mut process.scratch) {
        Ok(ReadOutcome::Ready(response, _)) => Served::Now(Told::from(&response)),
        Ok(ReadOutcome::Waiting { .. }) => Served::Waits,
        Ok(ReadOutcome::Later) => Served::Later,
        Err(refusal) => Served::Now(Told::Refused(refusal)),
    }
}

fn write(
    process: &mut Process,
    now: &Now,
    to: ReplyTo,
    command: &Command<'_>,
    options: &Options,
) -> Served {
    match process.core.write(now, to, command, options) {
        WriteOutcome::Waiting(index) => {
            process.last_writes.insert(to.connection, index);
            Served::Waits
        }
        WriteOutcome::Forwarded => Served::Waits,
        WriteOutcome::Later => Served::Later,
        WriteOutcome::Refused(refusal) => Served::Now(Told::Refused(refusal)),
    }
}

enum Served {
    Now(Told),
    Waits,
    Later,
}

/// Whether the contract promises, for a write, that this means "not in the log, and never will be".
pub fn is_not_applied(refusal: Refusal) -> bool {
    !matches!(refusal, Refusal::QuorumTimeout | Refusal::LeaderChanged)
}

pub fn words_of_record(record: &Record) -> String {
    match record {
        Record::Batch(batch) => {
            let header = batch.header();
            format!("BATCH {}..{} term={}", header.first_index, header.last_index(), header.term)
        }
        Record::TermVote { term, voted_for } => format!("TERM {term} vote={voted_for:?}"),
        Record::Truncate { end } => format!("TRUNCATE to {}", end.index),
        Record::Install { end } => format!("INSTALL up to {}", end.index),
    }
}

/// What a core says in a turn.
#[derive(Default)]
struct Said {
    records: Vec<(Lsn, Record)>,
    messages: Vec<(NodeId, Message)>,
    fetches: Vec<Fetch>,
    snapshot_fetches: Vec<SnapshotFetch>,
    snapshot_parts: Vec<(NodeId, SnapshotChunk)>,
    /// To requests that have waited.
    late_answers: Vec<(OpNumber, Told)>,
    /// To requests of this turn.
    answers: Vec<(OpNumber, Told)>,
    etcd: Vec<(u32, etcd::Reply)>,
}

impl Said {
    /// Takes over all of an output.
    fn take(&mut self, out: &mut Output, members: &MemberList) {
        self.records.append(&mut out.records);
        self.messages.append(&mut out.messages);
        self.fetches.append(&mut out.fetches);
        self.snapshot_fetches.append(&mut out.snapshot_fetches);
        self.snapshot_parts.append(&mut out.snapshot_parts);
        for reply in out.replies.extract_if(.., |it| etcd::CONNECTIONS.contains(&it.to.connection))
        {
            let contents = match reply.answer {
                Answer::Refused(_) => None,
                Answer::Reply { version, start, end } => {
                    Some((version, out.values.bytes[start..end].to_vec()))
                }
                Answer::Number(0) => Some(Default::default()),
                other => unreachable!("no etcd request gets {other:?}"),
            };
            self.etcd.push((reply.to.tag, contents));
        }
        let unchecked = [OPERATOR, users::CONNECTION];
        let of_clients = out.replies.iter().filter(|it| !unchecked.contains(&it.to.connection));
        let answers = of_clients.map(|reply| {
            let told = match &reply.answer {
                Answer::Refused(refusal) => Told::Refused(*refusal),
                answer => Told::from(&out.response(answer, members)),
            };
            (reply.to.tag, told)
        });
        self.late_answers.extend(answers);
        out.clear();
    }
}
