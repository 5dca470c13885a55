//! Passes the clients' requests to a node, and checks its replies.

use std::collections::BTreeMap;

use kvorum::core::{Node, Now, Options, ReadContext, Refusal, ReplyTo, WriteOutcome};
use kvorum_protocol::{Change, Command, LogIndex, NodeId, Op, Quorum, Read, Response};

use super::clients::{Wish, key_bytes};
use super::{Event, World, blocking};
use crate::register::{self, Action};
use crate::world::requests::{ClientReply, OpNumber, Served, is_not_applied};
use crate::world::time::{MILLISECOND, Time};
use crate::world::{Checked, Place, ensure};

/// How late a reply may be. The core checks its timeouts every 10 ms, and turns take time.
const REPLY_SLACK: Time = 60 * MILLISECOND;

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
}

/// What a client hears.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Told {
    Written(LogIndex),
    /// And whether the key was there.
    Deleted(LogIndex, bool),
    Value(LogIndex, String),
    NotFound,
    /// What commands have answered, and the entry that they were.
    Reply(LogIndex, String),
    Refused(Refusal),
}

impl ClientReply for Told {
    fn of_refusal(refusal: Refusal) -> Told {
        Told::Refused(refusal)
    }

    fn of_response(response: Response<'_>) -> Told {
        match response {
            Response::Written { version } => Told::Written(version),
            Response::Deleted { version, count } => Told::Deleted(version, count > 0),
            Response::Value { version, value } => {
                Told::Value(version, String::from_utf8_lossy(value).into_owned())
            }
            Response::NotFound => Told::NotFound,
            Response::Reply { version, reply } => {
                Told::Reply(version, String::from_utf8_lossy(reply).into_owned())
            }
            other => panic!("nobody asked for {other:?}"),
        }
    }
}

impl Told {
    /// The same for the history of a register.
    ///
    /// # Panics
    /// For what answers no question about one key.
    pub fn answer(&self) -> register::Answer {
        match self {
            Told::Written(version) => register::Answer::Written { version: Some(version.0) },
            Told::Deleted(version, existed) => {
                register::Answer::Deleted { existed: *existed, version: Some(version.0) }
            }
            Told::Value(version, value) => {
                let value = value.parse().expect("values are numbers");
                register::Answer::Value { value, version: Some(version.0) }
            }
            Told::NotFound => register::Answer::NotFound,
            Told::Reply(..) => unreachable!("no command was sent"),
            Told::Refused(refusal) => unreachable!("{refusal:?} is no answer"),
        }
    }
}

impl World {
    pub fn serve_clients(&mut self, place: Place, node: &mut Node, now: &Now) -> Checked {
        let serve =
            |world: &mut World, node: &mut Node, number| world.serve(place, node, now, number);
        let mut replies = self.serve_requests(place, node, serve).into_iter();
        replies.try_for_each(|(number, reply)| self.answer(place, node, number, reply))
    }

    fn serve(
        &mut self,
        place: Place,
        node: &mut Node,
        now: &Now,
        number: OpNumber,
    ) -> Served<Told> {
        self.test.clients.op_mut(number).members_version = node.members_version();
        let op = self.test.clients.op(number);
        let to = ReplyTo { forwards: self.forwards(op), ..ReplyTo::new(op.connection, number) };
        let options = Options { quorum: op.quorum, timeout: None };
        let session = self.test.clients.course(op).map(|course| course.name);
        let last_write = self.test.frontends[place].last_writes.entry(op.connection).or_default();
        let context = ReadContext { to, after: *last_write, hash: None, options };
        let read = |node: &mut Node, read: Read<'_>| {
            Served::of_read(node.read(now, &context, &read, &mut Vec::new()))
        };
        let mut write = |node: &mut Node, op: Op<'_>| {
            let outcome = node.write(now, to, &Command { session, op }, &options);
            if let WriteOutcome::Waiting(index) = outcome {
                *last_write = index;
            }
            Served::of_write(outcome)
        };
        let served = match &op.wish {
            Wish::Key(call) => match (&key_bytes(call), &self.test.clients.value_bytes(call)) {
                (key, _) if call.action == Action::Get => read(node, Read::Get(key)),
                (key, Some(value)) => write(node, Op::Set { key, value }),
                (key, None) => write(node, Op::Delete { key }),
            },
            Wish::Commands(it) if it.only_reads => read(node, it.read(&it.encode())),
            Wish::Commands(it) => write(node, it.op(&it.encode())),
            Wish::Session(window) => write(node, Op::OpenSession { window: *window }),
        };
        if to.forwards && !matches!(served, Served::Later) {
            self.test.forwarding.accept(to.connection, number);
        }
        served
    }

    /// An answer leaves a node: what it says is checked before anybody hears it.
    pub fn answer(&mut self, place: Place, core: &Node, number: OpNumber, told: Told) -> Checked {
        let voters: Vec<NodeId> = core.members().voters().map(|voter| voter.id).collect();
        let op = self.test.clients.op_mut(number);
        let is_read = op.is_read() && !matches!(told, Told::Refused(_));
        if !is_read || op.members_version == core.members_version() {
            op.voters.clone_from(&voters);
        }
        let op = self.test.clients.op(number);
        let mut write = self.test.clients.write(op, voters.len());
        if self.forwards(op) && matches!(op.quorum, None | Some(Quorum::Majority)) {
            // The majority is that of the leader's voters, which this node may not know yet.
            write.iter_mut().for_each(|write| write.copies = 0);
        }
        let course = self.test.clients.course(op);
        let effects = self.test.checks.ledger().effects();
        if is_read && op.is_strict() {
            self.test.checks.has_applied(place, op.decided)?;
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
                self.test.checks.acknowledges(place, write, *version)?;
            }
            (Told::Value(version, value), _) => {
                if let Some(call) = op.call() {
                    self.test.checks.reads(place, &key_bytes(call), *version, value.as_bytes())?;
                }
            }
            // A write of a session may be in the log nevertheless, by another sending. A forwarded
            // one may have been in a log that was truncated.
            (Told::Refused(refusal), Some(write))
                if course.is_none() && !self.forwards(op) && is_not_applied(*refusal) =>
            {
                self.test.checks.promises.refuses(write)?;
            }
            _ => {}
        }
        self.tally.answers += 1;
        self.test.forwarding.reply(number, &told);
        self.note_node(place, || format!("answers request {number}: {told:?}"));
        self.transmit(Event::Answer(number, told));
        Ok(())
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
