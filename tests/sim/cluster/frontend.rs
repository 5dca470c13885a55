//! Passes the clients' requests to a node, and checks its replies.

use std::cell::Cell;
use std::collections::BTreeMap;

use kvorum_core::state::store::tier::Waiter;
use kvorum_core::{
    DryRunOutcome, FollowerRead, Node, Now, Options, ReadContext, ReadPath, ReadScope, Refusal,
    ReplyTo, Run, WriteOutcome,
};
use kvorum_protocol::{Change, Command, LogIndex, NodeId, Op, Quorum, Read, Request, Response};

use super::clients::{Operation, key_bytes};
use super::{Event, World, blocking, pinned_reads};
use crate::register::{self, Action};
use crate::world::requests::{ClientReply, OpNumber, Served, is_not_applied};
use crate::world::time::{MILLISECOND, Time};
use crate::world::{Checked, Place, ensure};

/// How late a reply may be. The core checks its timeouts every 10 ms, and turns take time.
const REPLY_SLACK: Time = 60 * MILLISECOND;

/// How far a member's time may lag, if the frame with the leader's time is late.
const TIME_SLACK_MS: u64 = 20;

/// The connections of one process.
#[derive(Default)]
pub struct Frontend {
    /// The last write of each connection.
    pub last_writes: BTreeMap<u64, LogIndex>,
    /// The membership changes that have arrived.
    pub changes: Vec<Change>,
    /// The number of etcd requests that have arrived.
    pub etcd_requests: usize,
    /// The number of requests of the administrator and the user that have arrived.
    pub user_requests: usize,
    pub blocking: Vec<blocking::Request>,
    /// By service.
    pub attempts: BTreeMap<u16, pinned_reads::Attempt>,
}

/// The reply that a client receives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Written(LogIndex),
    /// The version, and whether the key existed.
    Deleted(LogIndex, bool),
    Value(LogIndex, String),
    NotFound,
    /// The entry and the reply of commands.
    Reply(LogIndex, String),
    Refused(Refusal),
}

impl ClientReply for Outcome {
    fn of_refusal(refusal: Refusal) -> Outcome {
        Outcome::Refused(refusal)
    }

    fn of_response(response: Response<'_>) -> Outcome {
        match response {
            Response::Written { version } => Outcome::Written(version),
            Response::Deleted { version, count } => Outcome::Deleted(version, count > 0),
            Response::Value { version, value } => {
                Outcome::Value(version, String::from_utf8_lossy(value).into_owned())
            }
            Response::NotFound => Outcome::NotFound,
            Response::Reply { version, reply } => {
                Outcome::Reply(version, String::from_utf8_lossy(reply).into_owned())
            }
            other => panic!("no request returns {other:?}"),
        }
    }
}

impl Outcome {
    /// Converts the reply for the history of a register.
    ///
    /// # Panics
    /// If the reply does not concern a single key.
    pub fn answer(&self) -> register::Answer {
        match self {
            Outcome::Written(version) => register::Answer::Written { version: Some(version.0) },
            // A deletion that finds nothing may have no entry.
            Outcome::Deleted(version, existed) => register::Answer::Deleted {
                existed: *existed,
                version: existed.then_some(version.0),
            },
            Outcome::Value(version, value) => {
                let value = value.parse().expect("values are numbers");
                register::Answer::Value { value, version: Some(version.0) }
            }
            Outcome::NotFound => register::Answer::NotFound,
            Outcome::Reply(..) => unreachable!("no command was sent"),
            Outcome::Refused(refusal) => unreachable!("{refusal:?} is not a reply"),
        }
    }
}

impl World {
    pub fn serve_clients(&mut self, place: Place, node: &mut Node, now: &Now) -> Checked {
        let mut run = None;
        let serve = |world: &mut World, node: &mut Node, number| {
            world.serve(place, node, now, number, &mut run)
        };
        for (number, reply) in self.serve_requests(place, node, serve) {
            let is_whole = !node.replicated().is_midway() || matches!(reply, Outcome::Refused(_));
            self.machines[place].ensure(is_whole, "no read sees a partly applied entry", number)?;
            self.answer(place, node, number, reply)?;
        }
        Ok(())
    }

    fn serve(
        &mut self,
        place: Place,
        node: &mut Node,
        now: &Now,
        number: OpNumber,
        next_run: &mut Option<(u64, Run)>,
    ) -> Served<Outcome> {
        self.test.clients.op_mut(number).members_version = node.raft().membership().version();
        let op = self.test.clients.op(number);
        // As in the server, a connection's next plain commands continue the run of its write.
        let is_plain = matches!(op.operation, Operation::Key(_)) && op.quorum.is_none();
        let connection = op.connection;
        let run = next_run.take().filter(|it| is_plain && it.0 == connection).map(|it| it.1);
        let next_run = Cell::from_mut(next_run);
        // As in the server, only a lone write gets a dry run, and its connection then pauses.
        let waiting = self.machines[place].requests.waiting.keys();
        let mut pending = waiting
            .map(|number| self.test.clients.op(*number))
            .filter(|it| it.connection == op.connection)
            .peekable();
        let is_alone = pending.peek().is_none();
        if pending.any(|it| it.is_dry) {
            return Served::Later;
        }
        let to = ReplyTo { forwards: self.forwards(op), ..ReplyTo::new(op.connection, number) };
        let options = Options { quorum: op.quorum, timeout: None };
        let session = self.test.clients.session_write(op).map(|session_write| session_write.name);
        let last_write = self.test.frontends[place].last_writes.entry(op.connection).or_default();
        let context = ReadContext { to, after: *last_write, hash: None, options };
        let mut is_local = false;
        let mut read = |node: &mut Node, read: Read<'_>| {
            if !node.state().fetch(Waiter::Connection(number.into()), &Request::Read(read)) {
                return Served::Later;
            }
            if let Some(run) = run
                && node.shortcuts().read_in_run(&run, (to, None), &read, None).is_some()
            {
                next_run.set(Some((connection, run)));
                return Served::Waiting;
            }
            let (scope, after) = (ReadScope::Of(&read), context.after);
            let is_first = is_alone && !node.has_forwarded_writes(connection);
            is_local = node.uses_grant_for(options.quorum)
                && node.shortcuts().path_of(now, &FollowerRead { scope, after, is_first })
                    == ReadPath::Local;
            let quorum = if is_local { Some(Quorum::Count(1)) } else { options.quorum };
            let context = ReadContext { options: Options { quorum, ..options }, ..context };
            Served::of_read(node.read(now, &context, &read, &mut Vec::new()))
        };
        let mut is_dry = false;
        let mut write = |node: &mut Node, op: Op<'_>| {
            let (command, mut scratch) = (Command { session, op }, Vec::new());
            if is_alone {
                is_dry = true;
                match node.shortcuts().dry_run(now, &context, (&command, None), &mut scratch) {
                    DryRunOutcome::Ready(reply) => return Served::Now(Outcome::of_response(reply)),
                    DryRunOutcome::Waiting => return Served::Waiting,
                    DryRunOutcome::NeedsEntry => is_dry = false,
                }
            }
            if let Some(mut run) = run
                && let Some(index) = node.shortcuts().write_in_run(&mut run, (to, None), &command)
            {
                *last_write = index;
                next_run.set(Some((connection, run)));
                return Served::Waiting;
            }
            let outcome = node.write(now, to, &command, &options);
            if let WriteOutcome::Waiting(index) = outcome {
                *last_write = index;
                let run =
                    is_plain.then(|| node.shortcuts().begin_run(now, index, [None; 2])).flatten();
                next_run.set(run.map(|run| (connection, run)));
            }
            Served::of_write(outcome)
        };
        let served = match &op.operation {
            Operation::Key(call) => {
                match (&key_bytes(call), &self.test.clients.value_bytes(call)) {
                    (key, _) if call.action == Action::Get => read(node, Read::Get(key)),
                    (key, Some(value)) => write(node, Op::Set { key, value }),
                    (key, None) => write(node, Op::Delete { key }),
                }
            }
            Operation::Commands(it) if it.only_reads => read(node, it.read(&it.encode())),
            Operation::Commands(it) => write(node, it.op(&it.encode())),
            Operation::Session(window) => write(node, Op::OpenSession { window: *window }),
        };
        if to.forwards && !matches!(served, Served::Later) {
            self.test.forwarding.accept(to.connection, number);
        }
        self.test.clients.op_mut(number).is_dry = is_dry;
        self.test.clients.op_mut(number).is_local = is_local;
        served
    }

    /// Checks a reply, and sends it.
    pub fn answer(
        &mut self,
        place: Place,
        core: &Node,
        number: OpNumber,
        outcome: Outcome,
    ) -> Checked {
        let voters: Vec<NodeId> = core.members().voters().map(|voter| voter.id).collect();
        let is_dry = self.is_reply_of_dry_run(number, &outcome);
        let op = self.test.clients.op_mut(number);
        op.is_dry = is_dry;
        let is_read = op.is_read() && !matches!(outcome, Outcome::Refused(_));
        if !is_read || op.members_version == core.raft().membership().version() {
            op.voters.clone_from(&voters);
        }
        let op = self.test.clients.op(number);
        let mut write = self.test.clients.write(op, voters.len()).filter(|_| !is_dry);
        if self.forwards(op) && matches!(op.quorum, None | Some(Quorum::Majority)) {
            // The majority is that of the leader's voters, which this node may not know yet.
            write.iter_mut().for_each(|write| write.copies = 0);
        }
        let session_write = self.test.clients.session_write(op);
        let effects = self.test.checks.ledger().effects();
        // A local read need not see the entries of other keys. Its result is compared below.
        if is_read && op.is_strict() && !op.is_local {
            self.test.checks.has_applied(place, op.committed)?;
        }
        if is_dry && !self.options.holds_version {
            let (seen, due) = (core.state().read_time, self.read_time(op));
            let what = format_args!("request {number} has run at {seen:?}, and began at {due:?}");
            let is_current = seen.0 + TIME_SLACK_MS >= due.0;
            self.machines[place].ensure(is_current, "a dry run sees the leader's time", what)?;
        }
        if !is_dry && !matches!(outcome, Outcome::Refused(_)) {
            self.answers_commands(place, number, &outcome, core.applied())?;
        }
        match (&outcome, session_write) {
            (
                Outcome::Written(_) | Outcome::Deleted(..) | Outcome::Reply(..),
                Some(session_write),
            ) => {
                effects.check_reply(session_write.name, &outcome)?;
            }
            (Outcome::Refused(Refusal::SessionExpired), Some(session_write)) => {
                effects.is_over(session_write.name)?;
            }
            (Outcome::Refused(Refusal::SequenceTooOld), Some(session_write)) => {
                ensure(session_write.is_over, "a window covers its client's retries", || {
                    format!("n{} has forgotten {:?}", place + 1, session_write.name)
                })?;
            }
            _ => {}
        }
        match (&outcome, &write) {
            (
                Outcome::Written(version)
                | Outcome::Deleted(version, _)
                | Outcome::Reply(version, _),
                Some(write),
            ) => {
                self.test.checks.acknowledges(place, write, *version)?;
            }
            (Outcome::Value(version, value), _) => {
                if let Some(call) = op.call() {
                    self.test.checks.reads(place, &key_bytes(call), *version, value.as_bytes())?;
                }
            }
            // Another attempt of a session write may be in the log. A forwarded write may have been
            // in a log that was truncated.
            (Outcome::Refused(refusal), Some(write))
                if session_write.is_none() && !self.forwards(op) && is_not_applied(*refusal) =>
            {
                self.test.checks.promises.refuses(write)?;
            }
            _ => {}
        }
        self.tally.answers += 1;
        self.test.forwarding.reply(number, &outcome);
        self.note_node(place, || format!("answers request {number}: {outcome:?}"));
        self.transmit(Event::Answer(number, outcome));
        Ok(())
    }

    /// Whether a write was taken for a dry run, and would change nothing and give this reply in a
    /// state since its call. Any other reply must come from an entry.
    fn is_reply_of_dry_run(&self, number: OpNumber, outcome: &Outcome) -> bool {
        let op = self.test.clients.op(number);
        let (Outcome::Deleted(index, false) | Outcome::Reply(index, _)) = *outcome else {
            return false;
        };
        let (ledger, from) = (self.test.checks.ledger(), (op.committed, self.read_time(op)));
        let reply = match outcome {
            Outcome::Reply(_, reply) => reply,
            _ => ":0\r\n",
        };
        let expected = || match &op.operation {
            Operation::Commands(commands) => ledger.effects().dry_run(commands, index, from),
            Operation::Key(call) => {
                let key = String::from_utf8(key_bytes(call)).unwrap();
                ledger.effects().keys().dry_run(&["DEL", &key], index, from)
            }
            Operation::Session(_) => None,
        };
        op.is_dry
            && (op.committed..=ledger.end()).contains(&index)
            && expected().is_some_and(|expected| expected == reply)
    }

    /// Checks that every request is answered in time, unless its process ends.
    pub fn check_deadlines(&mut self) -> Checked {
        self.after(100 * MILLISECOND, Event::CheckDeadlines);
        for machine in &self.machines {
            for (number, deadline) in &machine.requests.waiting {
                let is_in_time = self.now <= machine.paused_until.max(*deadline) + REPLY_SLACK;
                let what = format_args!("request {number} has expired at {deadline}");
                machine.ensure(is_in_time, "every request gets one reply", what)?;
            }
        }
        Ok(())
    }
}
