//! Consumers that wait in `BLPOP` at any node, and producers that push at any node. No element may
//! be lost or delivered twice, and no consumer may keep waiting for a list that has an element.
//!
//! Each consumer waits for a list of its own, which identifies its pops in the log. That list gets
//! at most one push, so that no later push hides a lost wake-up. Some consumers also compete for a
//! shared list.
//!
//! They run only for seeds with the bit [`BLOCKING_SEEDS`].

use std::collections::{BTreeMap, VecDeque};

use kvorum_core::{Now, Options, Reply, ReplyTo, WriteOutcome};
use kvorum_protocol::command::Call;
use kvorum_protocol::{Command, LogIndex, Op};
use kvorum_replica::blocking::{BlockRequest, BlockResult, End};
use kvorum_replica::{Origin, Replica};

use super::commands::{encode_line, is_gone};
use super::frontend::Outcome;
use super::invariants::Ledger;
use super::{Event, GROUP, World};
use crate::world::requests::{ClientReply, is_not_applied};
use crate::world::time::{MILLISECOND, Time};
use crate::world::{Checked, Place, ensure};

pub const BLOCKING_SEEDS: u64 = 1 << 34;

/// The connection of all pushes. Their replies are dropped.
pub const PRODUCER: Origin = Origin::Service(4);

/// The database of the lists, which the model of the keys ignores.
pub const DATABASE: u8 = 3;

const SHARED: &str = "shared";

/// The mean time between two new consumers.
const PACE: Time = 100 * MILLISECOND;

/// A request at a node, and the number of the consumer that it concerns.
#[derive(Clone, Copy)]
pub enum Request {
    Pop(u32),
    Push(u32),
    Disconnect(u32),
}

#[derive(Debug)]
pub struct Consumer {
    place: Place,
    /// Whether it also waits for the shared list.
    competes: bool,
    /// In seconds. 0 waits forever.
    timeout: f64,
    state: State,
}

#[derive(Debug, PartialEq, Eq)]
enum State {
    /// It has not blocked, or its wait has ended without an element.
    Unserved,
    Blocked,
    /// The reply with its element.
    Served(String),
    /// Its node has crashed, or has reported that the outcome is unknown.
    Unknown,
}

/// The result of all committed pushes and pops.
#[derive(Default)]
struct Model {
    lists: BTreeMap<String, VecDeque<String>>,
    /// The replies of the pops that have taken an element, by the consumer's own list.
    popped: BTreeMap<String, Vec<String>>,
}

impl Model {
    fn of(ledger: &Ledger) -> Model {
        let (mut model, bulk) = (Model::default(), |it: &str| format!("${}\r\n{it}\r\n", it.len()));
        for (_, line) in ledger.calls_in(DATABASE) {
            match line.split(' ').collect::<Vec<_>>()[..] {
                ["RPUSH", key, element] => {
                    model.lists.entry(key.into()).or_default().push_back(element.into())
                }
                ["BLPOP", ref keys @ .., _] => {
                    let reply = keys.iter().find_map(|key| {
                        let element = model.lists.get_mut(*key)?.pop_front()?;
                        Some(format!("*2\r\n{}{}", bulk(key), bulk(&element)))
                    });
                    model.popped.entry(keys[0].into()).or_default().extend(reply);
                }
                _ => unreachable!("no client sends {line}"),
            }
        }
        model
    }

    fn has_element(&self, key: &str) -> bool {
        self.lists.get(key).is_some_and(|list| !list.is_empty())
    }
}

fn own_list(number: u32) -> String {
    format!("q{number}")
}

impl World {
    /// Adds a consumer, and schedules its pop, a push, and sometimes its disconnection.
    pub fn add_consumer(&mut self) {
        if self.test.clients.are_quiet {
            return;
        }
        let number = u32::try_from(self.test.consumers.len()).expect("runs are short");
        let [place, producer] = [(); 2].map(|()| self.chance.below(self.machines.len()));
        let (competes, timeout) = (self.chance.happens(0.5), self.chance.one_of(&[0.0, 0.02, 1.0]));
        self.test.consumers.push(Consumer { place, competes, timeout, state: State::Unserved });
        for (probability, mean, event) in [
            (1.0, PACE, Event::Consumer),
            (1.0, PACE, Event::Blocking(place, Request::Pop(number))),
            (0.8, 3 * PACE, Event::Blocking(producer, Request::Push(number))),
            (0.2, 3 * PACE, Event::Blocking(place, Request::Disconnect(number))),
        ] {
            if self.chance.happens(probability) {
                let delay = self.chance.wait(mean);
                self.after(delay, event);
            }
        }
    }

    pub fn receive_blocking(&mut self, place: Place, request: Request) {
        if self.machines[place].is_up() {
            self.test.frontends[place].blocking.push(request);
            self.wake(place);
        }
    }

    /// Answers the waits that have ended, and passes the requests of this turn to the replica.
    pub fn serve_blocking(&mut self, place: Place, replica: &mut Replica, now: &Now) -> Checked {
        for (blocked, _) in replica.waiters.take_ended() {
            self.unblock(blocked.tag, State::Unserved)?;
        }
        for request in std::mem::take(&mut self.test.frontends[place].blocking) {
            match request {
                Request::Pop(number) => self.pop(number, replica, now),
                Request::Push(number) => self.push(number, replica, now),
                Request::Disconnect(number) => replica.waiters.end(number.into(), &End::Closed),
            }
        }
        // Tickets affect only the fairness among nodes.
        replica.waiters.forget_changed_tickets();
        Ok(())
    }

    fn pop(&mut self, number: u32, replica: &mut Replica, now: &Now) {
        let consumer = &mut self.test.consumers[number as usize];
        let shared = if consumer.competes { SHARED } else { "" };
        let line = format!("BLPOP {} {shared} {}", own_list(number), consumer.timeout);
        let (bytes, forwards) = (encode_line(DATABASE, &line), self.chance.happens(0.7));
        let request = BlockRequest {
            to: ReplyTo { forwards, ..ReplyTo::new(number.into(), number) },
            call: Call::written(&bytes),
            session: None,
            credentials: (),
            options: Options::default(),
            read_quorum: None,
            after: LogIndex(0),
            is_timed: false,
        };
        let (place, admission) =
            (consumer.place, replica.waiters.block(now, &mut replica.node, request));
        if admission == BlockResult::Waiting {
            consumer.state = State::Blocked;
        }
        self.note_node(place, || format!("{line}, forwards={forwards}: {admission:?}"));
    }

    fn push(&mut self, number: u32, replica: &mut Replica, now: &Now) {
        let is_shared = self.test.consumers[number as usize].competes && self.chance.happens(0.7);
        let key = if is_shared { SHARED.to_owned() } else { own_list(number) };
        let bytes = encode_line(DATABASE, &format!("RPUSH {key} {number}"));
        let command = Command::new(Op::Call(Call::written(&bytes)));
        let to = ReplyTo { forwards: true, ..PRODUCER.reply_to(number) };
        let outcome = replica.node.write(now, to, &command, &Options::default());
        self.note("push", || format!("RPUSH {key} {number}: {outcome:?}"));
        if let WriteOutcome::Waiting(_) | WriteOutcome::Forwarded = outcome {
            replica.waiters.follow_pushes(now, &mut replica.node, &command, 0);
        }
    }

    /// Passes a reply of the core to the waiters, and on to the consumer if it is final.
    pub fn reply_to_waiter(&mut self, replica: &mut Replica, reply: &Reply) -> Checked {
        let Replica { node, out, waiters, .. } = replica;
        let response = out.response(&reply.answer, node.members());
        let Some(blocked) = waiters.on_reply(reply, &response, node) else { return Ok(()) };
        let state = match Outcome::of_answer(&reply.answer, out, node) {
            Outcome::Refused(refusal) if is_not_applied(refusal) => State::Unserved,
            Outcome::Refused(_) => State::Unknown,
            outcome if is_gone(&outcome) => State::Unknown,
            Outcome::Reply(_, reply) => State::Served(reply),
            other => unreachable!("no pop returns {other:?}"),
        };
        self.unblock(blocked.tag, state)
    }

    fn unblock(&mut self, number: u32, state: State) -> Checked {
        self.tally.answers += 1;
        self.note("pop", || format!("q{number}: {state:?}"));
        let before = std::mem::replace(&mut self.test.consumers[number as usize].state, state);
        ensure(before == State::Blocked, "every request gets one reply", || own_list(number))
    }

    /// Breaks the connections of the consumers at a process that has ended.
    pub fn drop_consumers(&mut self, place: Place) {
        let is_lost = |it: &&mut Consumer| it.place == place && it.state == State::Blocked;
        self.test.consumers.iter_mut().filter(is_lost).for_each(|it| it.state = State::Unknown);
    }

    /// Compares the consumers and the members' lists with the committed entries, at the end.
    pub fn check_consumers(&self) -> Checked {
        let (checks, mut model) = (&self.test.checks, Model::of(self.test.checks.ledger()));
        for (key, consumer) in (0..).map(own_list).zip(&self.test.consumers) {
            let popped = model.popped.remove(&key).unwrap_or_default();
            let what = || format!("{key}: {consumer:?} has popped {popped:?}");
            ensure(popped.len() <= 1, "a consumer pops at most one element", what)?;
            match &consumer.state {
                State::Served(reply) => {
                    ensure(popped.contains(reply), "an element is delivered once", what)?
                }
                State::Unserved => ensure(popped.is_empty(), "no element is lost", what)?,
                State::Blocked if checks.is_member(consumer.place) => {
                    ensure(popped.is_empty(), "no element is lost", what)?;
                    let is_ready =
                        model.has_element(&key) || consumer.competes && model.has_element(SHARED);
                    ensure(!is_ready, "no wake-up is lost", what)?;
                    ensure(consumer.timeout == 0.0, "a wait ends at its timeout", what)?;
                }
                State::Blocked | State::Unknown => {}
            }
        }
        let members = self.places(GROUP).filter(|place| checks.is_member(*place));
        for node in members.filter_map(|place| self.node(place)) {
            for (key, expected) in &model.lists {
                let item = node.store().item(DATABASE, key.as_bytes());
                let list = item.and_then(|item| item.collection()?.list()).unwrap_or_default();
                let is_equal = list.range(0..list.len()).eq(expected.iter().map(String::as_bytes));
                ensure(is_equal, "a list keeps its remaining elements", || key.clone())?;
            }
        }
        Ok(())
    }
}
