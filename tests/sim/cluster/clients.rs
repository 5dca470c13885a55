//! Simulated clients, which send a few concurrent requests, time out, and record a history.
//!
//! There are three kinds of keys. Operations on the first use at least the default quorums and must
//! be linearizable. Operations on the second set their own W and R, and are checked against the
//! guarantees for those values. Keys of the third kind expire ([`crate::cluster::commands`]).

use std::collections::BTreeMap;
use std::rc::Rc;

use kvorum_core::Refusal;
use kvorum_protocol::{LogIndex, NodeId, Quorum};

use super::commands::Commands;
use super::frontend::Outcome;
use super::invariants::Write;
use super::locks::{self, Hold};
use super::options::{ClientOptions, Options};
use super::sessions::{ClientSession, SessionWrite, WriteNumber};
use super::{Event, World};
use crate::history::OperationId;
use crate::linearizable::STEPS_MAX;
use crate::register::{Action, Call, Failure, StoreHistory, check_store};
use crate::world::chance::Chance;
use crate::world::requests::{OpNumber, is_not_applied};
use crate::world::time::{MICROSECOND, Time};
use crate::world::{Checked, Place, ensure, place_of, trace};

/// The operation of a request.
#[derive(Clone, Debug)]
pub enum Operation {
    /// A read or write of one key.
    Key(Call),
    /// Commands on expiring keys.
    Commands(Rc<Commands>),
    /// Opens a session with this window.
    Session(u32),
}

impl Operation {
    fn is_read(&self) -> bool {
        match self {
            Operation::Key(call) => call.action == Action::Get,
            Operation::Commands(commands) => commands.only_reads,
            Operation::Session(_) => false,
        }
    }
}

/// One request. A session write takes one for each attempt.
#[derive(Clone, Debug)]
pub struct Op {
    pub client: u32,
    pub operation: Operation,
    /// W or R, if the client sets it.
    pub quorum: Option<Quorum>,
    /// Its place in the history of linearizable operations, if it belongs there.
    history: Option<OperationId>,
    /// The write of a session that it sends.
    session_write: Option<WriteNumber>,
    place: Place,
    /// The connection that carries it: of one client, to one process.
    pub connection: u64,
    is_done: bool,
    /// Whether it is a write that may be answered without an entry, or has been.
    pub is_dry: bool,
    /// Whether it is a read that a grant has made local.
    pub is_local: bool,
    pub called_at: Time,
    /// The number of elections before its call.
    pub elections: usize,
    /// The commit index at its call.
    pub committed: LogIndex,
    /// How many writes of its key were acknowledged when it was called.
    acknowledged: usize,
    /// The membership version of its node at its admission.
    pub members_version: u64,
    /// The voters when it was answered; none if they have changed while a read waited.
    pub voters: Vec<NodeId>,
}

impl Op {
    /// Returns the operation on a single key, if it is one.
    pub fn call(&self) -> Option<&Call> {
        match &self.operation {
            Operation::Key(call) => Some(call),
            Operation::Commands(_) | Operation::Session(_) => None,
        }
    }

    pub fn is_read(&self) -> bool {
        self.operation.is_read()
    }

    /// Whether it has to be linearizable.
    pub fn is_strict(&self) -> bool {
        let is_local = self.quorum == Some(Quorum::Count(1));
        self.history.is_some() || matches!(self.operation, Operation::Commands(_)) && !is_local
    }
}

pub fn key_bytes(call: &Call) -> Vec<u8> {
    format!("k{}", call.key).into_bytes()
}

pub struct Client {
    place: Place,
    pub in_flight: usize,
    pub hold: Hold,
    pub session: Option<ClientSession>,
}

/// An acknowledged write on a key of the second kind.
struct Kept {
    version: LogIndex,
    op: OpNumber,
    /// W.
    copies: usize,
    /// The voters among which W was counted.
    voters: Vec<NodeId>,
}

impl Kept {
    /// Whether a read that asks `r` of these voters, or more, asks one that held the write.
    fn is_met_by(&self, r: usize, voters: &[NodeId]) -> bool {
        let gone = self.voters.iter().filter(|id| !voters.contains(id)).count();
        r >= 2 && self.copies + r > voters.len() + gone
    }
}

/// The result of a read with R = k, and the last write that it had to see.
struct Seen {
    read: OpNumber,
    outcome: Option<LogIndex>,
    must_see: (LogIndex, OpNumber),
}

pub struct Clients {
    options: ClientOptions,
    pub clients: Vec<Client>,
    ops: Vec<Op>,
    /// The writes of sessions.
    pub session_writes: Vec<SessionWrite>,
    pub history: StoreHistory,
    /// By key.
    relaxed: Vec<Vec<Kept>>,
    seen: Vec<Seen>,
    /// The last version of each expiring key that any client has received.
    pub versions: BTreeMap<String, u64>,
    /// How many values were set.
    values: u64,
    /// Whether the clients have stopped starting operations.
    pub are_quiet: bool,
    /// How many of the last operations are not answered.
    pub final_open: usize,
    final_from: OpNumber,
}

impl Clients {
    pub fn new(options: &Options, chance: &mut Chance) -> Clients {
        let nodes = usize::from(options.machines());
        let count = options.clients.count;
        let clients = (0..count).map(|seed| {
            let place = chance.below(nodes);
            let has_session = chance.happens(options.sessions.share);
            let session =
                has_session.then(|| ClientSession::new(options.sessions.window, nodes, seed));
            Client { place, in_flight: 0, hold: Hold::default(), session }
        });
        let clients = clients.collect();
        Clients {
            options: options.clients.clone(),
            clients,
            ops: Vec::new(),
            session_writes: Vec::new(),
            history: StoreHistory::default(),
            relaxed: (0..options.clients.keys).map(|_| Vec::new()).collect(),
            seen: Vec::new(),
            versions: BTreeMap::new(),
            values: 0,
            are_quiet: false,
            final_open: 0,
            final_from: OpNumber::MAX,
        }
    }

    pub fn op(&self, number: OpNumber) -> &Op {
        &self.ops[number as usize]
    }

    pub fn op_mut(&mut self, number: OpNumber) -> &mut Op {
        &mut self.ops[number as usize]
    }

    /// The write of a session that a request sends.
    pub fn session_write(&self, op: &Op) -> Option<&SessionWrite> {
        op.session_write.map(|number| &self.session_writes[number])
    }

    /// Adds a call to the history, if it must be linearizable.
    pub fn note_call(&mut self, client: u32, call: &Call) -> Option<OperationId> {
        let is_strict = call.key < self.options.keys;
        is_strict.then(|| self.history.call(client, call.clone()))
    }

    /// Returns the encoded value of a `SET`.
    pub fn value_bytes(&self, call: &Call) -> Option<Vec<u8>> {
        let Action::Set(value) = call.action else { return None };
        let digits = if value % 2 == 0 { self.options.large_bytes } else { 0 };
        Some(format!("{value:0digits$}").into_bytes())
    }

    /// Returns the write of a request in a cluster with this many voters.
    pub fn write(&self, op: &Op, voters: usize) -> Option<Write> {
        let (key, value) = match &op.operation {
            _ if op.is_read() => return None,
            Operation::Key(call) => (key_bytes(call), self.value_bytes(call)),
            Operation::Commands(commands) => commands.as_write(),
            Operation::Session(_) => return None,
        };
        let copies = op.quorum.map_or(0, |quorum| size(quorum, voters));
        let at_least = match op.quorum.is_none() || op.session_write.is_some() {
            true => size(Quorum::Majority, voters),
            false => 0,
        };
        let copies = copies.max(at_least);
        Some(Write { key, value, copies })
    }

    /// Returns a value that has not been used.
    pub fn new_value(&mut self) -> u64 {
        self.values += 1;
        self.values
    }

    /// Whether any client waits for an answer.
    pub fn wait(&self) -> bool {
        self.clients.iter().any(|client| client.in_flight > 0)
    }

    /// Records the version of an expiring key, or the state of the lock, from a reply.
    fn learn(&mut self, op: &Op, outcome: &Outcome) {
        let (
            Operation::Commands(commands),
            Outcome::Value(LogIndex(version), _) | Outcome::Reply(LogIndex(version @ 1..), _),
        ) = (&op.operation, outcome)
        else {
            return;
        };
        if commands.database == locks::DATABASE {
            let Outcome::Reply(_, reply) = outcome else { unreachable!("they are written out") };
            return self.clients[op.client as usize].hold.learn(commands, reply);
        }
        self.versions.insert(commands.key().to_owned(), *version);
    }

    /// The acknowledged writes on a key, if it is of the second kind.
    fn kept(&self, key: u32) -> &[Kept] {
        let at = key.checked_sub(self.options.keys);
        at.map_or(&[], |at| &self.relaxed[at as usize])
    }

    /// The last write that a read on a key of the second kind had to see: acknowledged before it
    /// was called, and held by one of those that it has asked.
    fn must_see(&self, read: &Op) -> Option<(LogIndex, OpNumber)> {
        let key = read.call().expect("a read").key;
        let r = size(read.quorum.unwrap_or(Quorum::Majority), read.voters.len());
        let writes = self.kept(key)[..read.acknowledged].iter();
        let met = writes.filter(|write| write.is_met_by(r, &read.voters));
        met.map(|write| (write.version, write.op)).max()
    }
}

/// Returns the size of a quorum, which may exceed the number of voters.
fn size(quorum: Quorum, voters: usize) -> usize {
    match quorum {
        Quorum::Count(count) => usize::from(count),
        Quorum::Majority | Quorum::All => quorum.size(voters).unwrap_or_default(),
    }
}

impl World {
    pub fn start_clients(&mut self) {
        for client in 0..self.options.clients.count {
            let delay = self.chance.wait(self.options.clients.think);
            self.after(delay, Event::Client(client));
        }
    }

    /// Starts an operation, unless the client has too many in flight.
    pub fn start_operation(&mut self, client: u32) {
        if self.test.clients.are_quiet {
            return;
        }
        let delay = self.chance.wait(self.options.clients.think);
        self.after(delay, Event::Client(client));
        let ClientOptions { keys, relaxed, depth, reads_percent, .. } = self.options.clients;
        if self.test.clients.clients[client as usize].in_flight >= depth {
            return;
        }
        let is_read = self.chance.between(1, 100) <= reads_percent;
        if !is_read && self.chance.happens(self.options.clients.locks) {
            if let Some(commands) = self.some_lock_commands(client) {
                self.send_commands(client, commands);
            }
            return;
        }
        if self.chance.happens(self.options.clients.commands) {
            let commands = self.some_commands(is_read);
            return self.send_commands(client, commands);
        }
        let is_relaxed = relaxed && self.chance.happens(0.5);
        let key = u32::try_from(self.chance.below(keys as usize)).expect("keys are few");
        let key = key + if is_relaxed { keys } else { 0 };
        let action = match is_read {
            true => Action::Get,
            // Not on the second kind: an absent key has no version.
            false if !is_relaxed && self.chance.happens(0.1) => Action::Delete,
            false => Action::Set(self.test.clients.new_value()),
        };
        let quorum = if is_relaxed { self.any_quorum() } else { self.strict_quorum(is_read) };
        let call = Call { key, action };
        if !is_read && self.has_session(client) {
            return self.begin_write(client, Operation::Key(call), quorum);
        }
        self.call(client, call, quorum);
    }

    /// A client sends commands, in its session if it has one and they write.
    fn send_commands(&mut self, client: u32, commands: Commands) {
        let only_reads = commands.only_reads;
        let operation = Operation::Commands(Rc::new(commands));
        let is_local = only_reads && self.chance.happens(0.25);
        let quorum = if is_local { Some(Quorum::Count(1)) } else { self.strict_quorum(only_reads) };
        if !only_reads && self.has_session(client) {
            return self.begin_write(client, operation, quorum);
        }
        self.test.clients.clients[client as usize].in_flight += 1;
        self.send_request(client, operation, quorum, None, None, None);
    }

    /// Draws a quorum. With membership changes, it may exceed the number of voters.
    fn any_quorum(&mut self) -> Option<Quorum> {
        let count = self.chance.between(1, u64::from(self.options.voters_max()));
        Some(Quorum::Count(u8::try_from(count).expect("voters are few")))
    }

    /// Draws a quorum that keeps operations linearizable. R = 1 never does, even with one voter,
    /// because a learner also answers it at once. With membership changes no fixed R does, because
    /// the node may count former voters.
    fn strict_quorum(&mut self, is_read: bool) -> Option<Quorum> {
        let voters = u64::from(self.options.voters_max());
        if is_read && (voters == 1 || self.options.faults.members.is_some()) {
            return self.chance.one_of(&[None, Some(Quorum::Majority)]);
        }
        let count = self.chance.between(voters / 2 + 1, voters);
        let count = Quorum::Count(u8::try_from(count).expect("voters are few"));
        let count = if !is_read && self.chance.happens(0.3) { Quorum::All } else { count };
        self.chance.weighted(&[(12, None), (2, Some(Quorum::Majority)), (1, Some(count))])
    }

    fn call(&mut self, client: u32, call: Call, quorum: Option<Quorum>) {
        let history = self.test.clients.note_call(client, &call);
        self.test.clients.clients[client as usize].in_flight += 1;
        self.send_request(client, Operation::Key(call), quorum, history, None, None);
    }

    /// The first client turns to a node, and reads or writes the first key.
    pub fn probe(&mut self, place: Place, is_read: bool) {
        self.test.clients.clients[0].place = place;
        let action = if is_read { Action::Get } else { Action::Set(self.test.clients.new_value()) };
        self.call(0, Call { key: 0, action }, None);
    }

    /// Asks for a session with this window.
    pub fn open_session(&mut self, client: u32, window: u32) {
        self.test.clients.clients[client as usize].in_flight += 1;
        let quorum = self.any_quorum();
        self.send_request(client, Operation::Session(window), quorum, None, None, None);
    }

    /// Sends a session write to a node. Without a node, sends a duplicate whose reply is ignored.
    pub fn send_write(&mut self, number: WriteNumber, to: Option<Place>) {
        let session_write = &self.test.clients.session_writes[number];
        let (client, operation) = (session_write.client, session_write.operation.clone());
        let (quorum, history) = (session_write.quorum, session_write.history);
        let op = self.send_request(client, operation, quorum, history, Some(number), to);
        self.test.clients.ops[op as usize].is_done = to.is_none();
    }

    fn send_request(
        &mut self,
        client: u32,
        operation: Operation,
        quorum: Option<Quorum>,
        history: Option<OperationId>,
        session_write: Option<WriteNumber>,
        to: Option<Place>,
    ) -> OpNumber {
        let number = OpNumber::try_from(self.test.clients.ops.len()).expect("runs are short");
        let read = match &operation {
            Operation::Key(call) if call.action == Action::Get => Some(call),
            _ => None,
        };
        let options = &self.options.clients;
        let roaming =
            if operation.is_read() { options.roaming_reads } else { options.roaming_writes };
        let roams = self.chance.happens(roaming) && !self.test.clients.are_quiet;
        let leader = self.test.clients.clients[client as usize].place;
        let place = if roams { self.chance.below(self.machines.len()) } else { leader };
        let place = to.unwrap_or(place);
        let acknowledged = read.map_or(0, |read| self.test.clients.kept(read.key).len());
        let who = trace::Client(client);
        let name =
            session_write.map(|session_write| self.test.clients.session_writes[session_write].name);
        self.trace.line(self.now, who, || {
            let what = match &operation {
                Operation::Key(call) => call.to_string(),
                Operation::Commands(commands) => commands.to_string(),
                Operation::Session(window) => format!("OPEN_SESSION {window}"),
            };
            let name = name.map_or(String::new(), |name| {
                format!(" session={} sequence={}", name.session, name.sequence)
            });
            format!("asks n{} {what}{name} quorum={quorum:?} (request {number})", place + 1)
        });
        let life = self.machines[place].life;
        let connection = u64::from(client) << 40 | (place as u64) << 32 | u64::from(life);
        self.test.clients.ops.push(Op {
            client,
            operation,
            quorum,
            history,
            session_write,
            place,
            connection,
            is_done: false,
            is_dry: false,
            is_local: false,
            called_at: self.now,
            elections: self.test.checks.elections(),
            committed: self.test.checks.ledger().end(),
            acknowledged,
            members_version: 0,
            voters: Vec::new(),
        });
        self.transmit(Event::Request(number, life));
        if !self.test.clients.are_quiet {
            self.after(self.options.clients.patience, Event::Broken(number));
        }
        number
    }

    /// Queues a request at its process, unless that has ended.
    pub fn request(&mut self, number: OpNumber, life: u32) {
        let place = self.test.clients.op(number).place;
        if self.is_alive((place, life)) {
            self.machines[place].requests.arrived.push(number);
            self.wake(place);
        } else {
            self.transmit(Event::Broken(number));
        }
    }

    /// Schedules an event after the latency between a client and a node.
    pub fn transmit(&mut self, event: Event) {
        let latency = 50 * MICROSECOND + self.chance.wait(300 * MICROSECOND);
        self.after(latency, event);
    }

    // Replies

    pub fn receive_reply(&mut self, number: OpNumber, outcome: &Outcome) {
        let is_final = number >= self.test.clients.final_from;
        let Some(op) = self.finish_op(number) else { return };
        if let Outcome::Refused(refusal) = outcome {
            let somewhere = self.chance.below(self.machines.len());
            self.test.clients.clients[op.client as usize].place = match refusal {
                Refusal::NotLeader { leader } => place_of(*leader),
                _ => somewhere,
            };
            let is_void = op.is_read() || is_not_applied(*refusal);
            match (op.session_write, op.history) {
                (None, Some(id)) if is_void => self.test.clients.history.not_applied(id),
                _ => {}
            }
            return self.update_session(&op, Some(outcome));
        }
        self.update_session(&op, Some(outcome));
        self.test.clients.learn(&op, outcome);
        let Some(call) = op.call() else { return };
        // The retries of earlier session writes are not among the final requests.
        self.test.clients.final_open -= usize::from(is_final && op.session_write.is_none());
        if let Some(id) = op.history {
            self.test.clients.history.returned(id, outcome.answer());
            return;
        }
        let version = match outcome {
            Outcome::Written(version) | Outcome::Value(version, _) => Some(*version),
            _ => None,
        };
        match (call.action, version) {
            (Action::Get, outcome) => {
                let must_see = self.test.clients.must_see(&op);
                let seen = must_see.map(|must_see| Seen { read: number, outcome, must_see });
                self.test.clients.seen.extend(seen);
            }
            (Action::Set(_), Some(version)) => {
                let write = self.test.clients.write(&op, op.voters.len());
                let copies = write.expect("a set is one").copies;
                let key = call.key - self.options.clients.keys;
                let kept = Kept { version, op: number, copies, voters: op.voters.clone() };
                self.test.clients.relaxed[key as usize].push(kept);
            }
            _ => {}
        }
    }

    /// Passes the result of a request to its session.
    fn update_session(&mut self, op: &Op, outcome: Option<&Outcome>) {
        match (&op.operation, op.session_write) {
            (Operation::Session(_), _) => self.session_opened(op.client, outcome),
            (_, Some(session_write)) => self.on_attempt_reply(session_write, outcome),
            (_, None) => {}
        }
    }

    pub fn broken(&mut self, number: OpNumber) {
        let Some(op) = self.finish_op(number) else { return };
        let somewhere = self.chance.below(self.machines.len());
        self.test.clients.clients[op.client as usize].place = somewhere;
        self.update_session(&op, None);
    }

    /// The operation, unless its client has finished with it before.
    fn finish_op(&mut self, number: OpNumber) -> Option<Op> {
        let op = &mut self.test.clients.ops[number as usize];
        if std::mem::replace(&mut op.is_done, true) {
            return None;
        }
        if op.session_write.is_none() {
            self.test.clients.clients[op.client as usize].in_flight -= 1;
        }
        Some(op.clone())
    }

    // At the end

    /// Lets every client write and read once more.
    pub fn send_final_requests(&mut self, leader: Place) {
        self.test.clients.final_open = 0;
        self.test.clients.final_from =
            OpNumber::try_from(self.test.clients.ops.len()).expect("short");
        for client in 0..self.options.clients.count {
            self.test.clients.clients[client as usize].place = leader;
            let key = client % self.options.clients.keys;
            let value = self.test.clients.new_value();
            for action in [Action::Set(value), Action::Get] {
                self.call(client, Call { key, action }, None);
                self.test.clients.final_open += 1;
            }
        }
    }

    /// Checks linearizability, and the guarantees of smaller quorums.
    pub fn check_clients(&mut self) -> Checked {
        match check_store(&self.test.clients.history, STEPS_MAX / 4) {
            Ok(_) => {}
            Err(Failure::OutOfSteps(..)) => self.tally.undecided += 1,
            Err(failure) => ensure(false, "linearizability", || failure.to_string())?,
        }
        for Seen { read, outcome, must_see: (version, write) } in &self.test.clients.seen {
            let write = self.test.clients.op(*write);
            let write = self.test.clients.write(write, write.voters.len());
            let write = write.expect("it was a write");
            let is_excused =
                self.test.checks.promises.may_be_lost(*version, &write, self.test.checks.ledger());
            let has_seen = outcome.is_some_and(|outcome| outcome >= *version);
            ensure(has_seen || is_excused, "with W + R > N a read sees every write", || {
                format!("request {read} returned {outcome:?} after {write:?} had version {version}")
            })?;
        }
        Ok(())
    }
}
