//! The client side of sessions. A client numbers its writes and retries each with the same number,
//! on any node, until it has the outcome. All attempts form one operation, from the first send to
//! the last reply.
//!
//! The client library's own code assigns the numbers, selects the node, times the retries, and
//! decides whether an abandoned write may have been applied.

use std::time::{Duration, Instant};

use kvorum::client::route::{
    End, Heard, Kind, NodeIndex, Numbered, RetryState, Router, Sequences, Step, Verdict,
};
use kvorum_core::{Refusal, SessionBounds};
use kvorum_protocol::{LogIndex, Quorum, SessionSequence};

use super::clients::Operation;
use super::frontend::Outcome;
use super::{Event, World};
use crate::history::OperationId;
use crate::world::chance::Chance;
use crate::world::requests::is_not_applied;
use crate::world::time::{SECOND, Time};
use crate::world::{Place, place_of};

pub type WriteNumber = usize;

/// The time limit of a call, as a multiple of the timeout of one attempt.
const CALL_PATIENCE: u32 = 8;

/// The probability that the network delivers a late duplicate of an attempt.
const DUPLICATES: f64 = 0.05;

/// The mean delay of such a duplicate.
const DUPLICATE_DELAY: Time = SECOND;

/// The probability that a client abandons a write instead of retrying it.
const ABANDONS: f64 = 0.03;

#[derive(Clone, Debug)]
pub struct SessionOptions {
    /// The share of clients with a session.
    pub share: f64,
    pub window: u32,
    pub bounds: SessionBounds,
}

impl SessionOptions {
    pub fn draw(chance: &mut Chance) -> SessionOptions {
        let default = SessionBounds::default();
        SessionOptions {
            share: chance.one_of(&[0.0, 0.5, 1.0]),
            window: chance.one_of(&[1, 2, 8, 8]),
            bounds: SessionBounds {
                sessions: chance.weighted(&[(6, default.sessions), (1, 2), (1, 4)]),
                slots: chance.weighted(&[(6, default.slots), (1, 12)]),
                idle_ms: chance.weighted(&[(3, default.idle_ms), (1, 500), (1, 5000)]),
            },
        }
    }
}

/// A client's session and routing state.
#[derive(Debug)]
pub struct ClientSession {
    window: u32,
    is_opening: bool,
    sequences: Sequences,
    /// Its node indexes are places.
    router: Router,
    /// The origin of the router's time.
    epoch: Instant,
}

impl ClientSession {
    pub fn new(window: u32, nodes: usize, seed: u32) -> ClientSession {
        let addresses: Vec<String> = (0..nodes).map(address).collect();
        ClientSession {
            window,
            is_opening: false,
            sequences: Sequences::new(window),
            router: Router::new(addresses.iter().map(String::as_str), seed.into()),
            epoch: Instant::now(),
        }
    }

    fn instant(&self, now: Time) -> Instant {
        self.epoch + Duration::from_nanos(now)
    }

    fn time(&self, instant: Instant) -> Time {
        let nanoseconds = (instant - self.epoch).as_nanos();
        Time::try_from(nanoseconds).expect("runs are short")
    }
}

fn address(place: Place) -> String {
    format!("n{}:6379", place + 1)
}

/// A session write, across all of its attempts.
#[derive(Debug)]
pub struct SessionWrite {
    pub client: u32,
    pub operation: Operation,
    /// The commit index at its call.
    pub committed: LogIndex,
    pub quorum: Option<Quorum>,
    pub name: SessionSequence,
    /// Its place in the history of linearizable operations, if it belongs there.
    pub history: Option<OperationId>,
    way: RetryState,
    /// Where it was sent last.
    node: NodeIndex,
    /// Whether the network has duplicated an attempt.
    has_duplicate: bool,
    /// Whether any attempt was not refused.
    may_be_applied: bool,
    /// Whether its client has stopped retrying.
    pub is_over: bool,
}

impl World {
    /// Whether the client's writes are in a session.
    pub fn has_session(&self, client: u32) -> bool {
        self.test.clients.clients[client as usize].session.is_some()
    }

    /// Starts a write if the session's window allows it, or opens the session.
    pub fn begin_write(&mut self, client: u32, operation: Operation, quorum: Option<Quorum>) {
        let patience = self.options.clients.patience;
        let session = self.session_of(client);
        let name = match session.sequences.number() {
            Numbered::As(name) => name,
            Numbered::Full => return,
            Numbered::NoSession => {
                if !std::mem::replace(&mut session.is_opening, true) {
                    let window = session.window;
                    self.open_session(client, window);
                }
                return;
            }
        };
        let deadline = Duration::from_nanos(patience) * CALL_PATIENCE;
        let deadline = self.instant_of(client) + deadline;
        let way = RetryState::new(Kind::Write { may_repeat: true }, deadline);
        let history = match &operation {
            Operation::Key(call) => self.test.clients.note_call(client, call),
            Operation::Commands(_) | Operation::Session(_) => None,
        };
        let committed = self.test.checks.ledger().end();
        self.test.clients.session_writes.push(SessionWrite {
            client,
            operation,
            committed,
            quorum,
            name,
            history,
            way,
            node: NodeIndex(0),
            has_duplicate: false,
            may_be_applied: false,
            is_over: false,
        });
        self.test.clients.clients[client as usize].in_flight += 1;
        self.send_attempt(self.test.clients.session_writes.len() - 1);
    }

    fn session_of(&mut self, client: u32) -> &mut ClientSession {
        self.test.clients.clients[client as usize].session.as_mut().expect("asked before")
    }

    fn instant_of(&mut self, client: u32) -> Instant {
        let now = self.now;
        self.session_of(client).instant(now)
    }

    /// Sends the next attempt. After the faults it uses the default W, because a voter may be down
    /// permanently.
    pub fn send_attempt(&mut self, number: WriteNumber) {
        if self.test.clients.are_quiet {
            self.test.clients.session_writes[number].quorum = None;
        }
        let write = &mut self.test.clients.session_writes[number];
        let client = &mut self.test.clients.clients[write.client as usize];
        let session = client.session.as_mut().expect("it has one");
        let now = session.instant(self.now);
        match write.way.next(&mut session.router, now) {
            Step::Send(node) => write.node = node,
            Step::Wait(until) => {
                let delay = session.time(until) - self.now;
                return self.after(delay, Event::Resend(number));
            }
            Step::Fail(end) => return self.fail_write(number, end),
        }
        let place = write.node.0;
        self.send_write(number, Some(place));
        if self.chance.happens(DUPLICATES) {
            self.test.clients.session_writes[number].has_duplicate = true;
            let delay = self.chance.wait(DUPLICATE_DELAY);
            self.after(delay, Event::Duplicate(number));
        }
    }

    /// Takes the reply to the opening of a session, if there is one.
    pub fn session_opened(&mut self, client: u32, outcome: Option<&Outcome>) {
        let session = self.session_of(client);
        session.is_opening = false;
        if let Some(Outcome::Written(version)) = outcome {
            session.sequences.opened(version.0);
        }
    }

    /// Takes the reply to an attempt, if there is one.
    pub fn on_attempt_reply(&mut self, number: WriteNumber, outcome: Option<&Outcome>) {
        let write = &mut self.test.clients.session_writes[number];
        let client = &mut self.test.clients.clients[write.client as usize];
        let session = client.session.as_mut().expect("it has one");
        let (way, node, router) = (&mut write.way, write.node, &mut session.router);
        let now = session.epoch + Duration::from_nanos(self.now);
        let leader;
        let heard = match outcome {
            None => None,
            Some(Outcome::Refused(Refusal::NotLeader { leader: id })) => {
                leader = address(place_of(*id));
                Some(Heard::NotLeader(&leader))
            }
            Some(Outcome::Refused(refusal)) => Some(Heard::Refused(refusal.code())),
            Some(_) => Some(Heard::Answer),
        };
        write.may_be_applied |= match outcome {
            Some(Outcome::Refused(refusal)) => !is_not_applied(*refusal),
            _ => true,
        };
        let verdict = match heard {
            None => way.lost(router, node, true, now),
            Some(heard) => way.heard(router, node, &heard, None, now),
        };
        match verdict {
            Verdict::Done => self.end_write(number),
            Verdict::Fail(end) => self.fail_write(number, end),
            Verdict::NewSession => self.end_write(number),
            Verdict::Again if self.chance.happens(ABANDONS) => self.end_write(number),
            Verdict::Again => self.send_attempt(number),
        }
        if let Some(Outcome::Refused(Refusal::SessionExpired)) = outcome {
            let SessionWrite { client, name, .. } = self.test.clients.session_writes[number];
            self.session_of(client).sequences.expired(name.session);
        }
    }

    /// Ends a write that the client library has failed. The history records the library's verdict,
    /// and so checks it.
    fn fail_write(&mut self, number: WriteNumber, end: End) {
        self.test.clients.session_writes[number].may_be_applied = end.is_open;
        self.end_write(number);
    }

    /// Stops retrying a write. It is not applied if every attempt was refused.
    fn end_write(&mut self, number: WriteNumber) {
        let write = &mut self.test.clients.session_writes[number];
        write.is_over = true;
        let client = &mut self.test.clients.clients[write.client as usize];
        client.in_flight -= 1;
        client.session.as_mut().expect("it had one").sequences.resolve(write.name);
        let is_open = write.may_be_applied || write.has_duplicate;
        if let (false, Some(id)) = (is_open, write.history) {
            self.test.clients.history.not_applied(id);
        }
    }
}
