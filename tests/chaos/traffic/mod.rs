//! Clients that send one request at a time to the presumed leader or to any node, time out, follow
//! redirects and record a history.

mod poller;

use std::collections::HashMap;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use kvorum::client::{Connection, ConnectionError, Reply, RequestId};
use kvorum_core::conditions::Condition;
use kvorum_protocol::binary::RequestHead;
use kvorum_protocol::{Command, ErrorCode, Op, Read, Request};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::stop::Stop;
use crate::support::history::{OperationId, Outcome};
use crate::support::process::Run as _;
use crate::support::register::{Action, Answer, Call, StoreHistory};
use crate::support::server::kvorum;
use crate::support::{PATIENCE, deadline};

/// Few keys, so that clients contend.
pub const KEYS: u32 = 10;

const CLIENTS: u32 = 8;

/// The request timeout, after which the outcome is unknown.
const DEADLINE: Duration = Duration::from_millis(400);

/// The pause between requests: short enough to find faults, and long enough to leave CPU time for
/// the nodes.
const PAUSE: Duration = Duration::from_millis(2);

/// The pause after a failed request.
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(10);

/// Once writes have failed for this long, `kvorum status` must give a cause.
const UNEXPLAINED_MAX: Duration = Duration::from_secs(10);

/// The shared history of all clients.
#[derive(Default)]
pub struct Recorder {
    seen: Mutex<Seen>,
    changed: Condvar,
    stop: Stop,
}

#[derive(Default)]
struct Seen {
    history: StoreHistory,
    /// Acknowledged writes, in the order of their answers.
    writes: Vec<Write>,
    /// The warnings of `kvorum status` during the last long outage.
    explanation: Option<String>,
}

#[derive(Clone, Copy)]
struct Write {
    called: Instant,
    returned: Instant,
}

impl Recorder {
    fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().expect("the lock is not poisoned")
    }

    pub fn with_history<T>(&self, look: impl FnOnce(&StoreHistory) -> T) -> T {
        look(&self.seen().history)
    }

    /// Runs `kvorum status` during each outage of the writes. Panics if one lasts for
    /// [`UNEXPLAINED_MAX`] without a warning.
    fn check_status(&self, servers: &str) {
        let last_write = || self.seen().writes.last().map(|write| write.returned);
        while self.stop.stays_unset_for(UNEXPLAINED_MAX / 20) {
            let Some(since) = last_write().filter(|at| at.elapsed() >= UNEXPLAINED_MAX) else {
                continue;
            };
            let status = kvorum().args(["status", "--timeout-ms=2000", "-u", servers]).run();
            let warnings = String::from_utf8_lossy(&status.stderr);
            let unfit = Condition::ALL.map(Condition::row).into_iter().filter(|row| !row.is_fit);
            let mut causes = unfit.map(|row| row.problem).chain(["no leader"]);
            let is_silent = String::from_utf8_lossy(&status.stdout).contains("silent");
            if is_silent || causes.any(|cause| warnings.contains(cause)) {
                self.seen().explanation = Some(warnings.into());
                self.changed.notify_all();
            } else if self.stop.stays_unset_for(UNEXPLAINED_MAX / 4) {
                // The outage may have been ending.
                assert_ne!(last_write(), Some(since), "writes fail without a cause: {status:?}");
            }
        }
    }

    fn call(&self, client: u32, call: &Call) -> OperationId {
        self.seen().history.call(client, call.clone())
    }

    fn settle(&self, id: OperationId, called: Instant, completion: &Completion) {
        let mut seen = self.seen();
        match completion {
            Completion::Answer(answer) => {
                seen.history.returned(id, *answer);
                if matches!(answer, Answer::Written { .. } | Answer::Deleted { existed: true, .. })
                {
                    seen.writes.push(Write { called, returned: Instant::now() });
                }
            }
            Completion::NotApplied => seen.history.not_applied(id),
            Completion::Nothing => return,
        }
        drop(seen);
        self.changed.notify_all();
    }

    /// Waits until the recorded history meets a condition.
    fn until<T>(&self, what: &str, mut look: impl FnMut(&Seen) -> Option<T>) -> T {
        let deadline = deadline();
        let mut seen = self.seen();
        loop {
            if let Some(found) = look(&seen) {
                return found;
            }
            let left = deadline.saturating_duration_since(Instant::now());
            assert!(!left.is_zero(), "the clients are stuck: {what}");
            let waited = self.changed.wait_timeout(seen, left);
            (seen, _) = waited.expect("the lock is not poisoned");
        }
    }
}

/// Statistics of the clients' requests.
pub struct Figures {
    pub answered: usize,
    pub refused: usize,
    pub open: usize,
    /// The longest time without an acknowledged write.
    pub longest_outage: Duration,
}

/// The running clients of a cluster.
pub struct Traffic {
    pub recorder: Arc<Recorder>,
    /// The client addresses of the nodes.
    addresses: Arc<[String]>,
    threads: Vec<JoinHandle<()>>,
}

impl Traffic {
    /// Starts clients for these nodes.
    pub fn start(addresses: Vec<String>) -> Traffic {
        let recorder = Arc::new(Recorder::default());
        let addresses: Arc<[String]> = addresses.into();
        let begin = |number| {
            let mut client = Client::new(number, Arc::clone(&addresses));
            let recorder = Arc::clone(&recorder);
            std::thread::spawn(move || client.ask_on(&recorder))
        };
        let (shared, servers) = (Arc::clone(&recorder), addresses.join(","));
        let operator = std::thread::spawn(move || shared.check_status(&servers));
        let (shared, nodes) = (Arc::clone(&recorder), Arc::clone(&addresses));
        let poller = std::thread::spawn(move || poller::run(&shared, &nodes));
        let threads = (1..=CLIENTS).map(begin).chain([operator, poller]).collect();
        Traffic { recorder, addresses, threads }
    }

    /// Waits for the given number of further replies.
    pub fn answers(&self, more: usize) {
        let target = self.recorder.seen().history.returned_count() + more;
        self.recorder
            .until("no answers", |seen| (seen.history.returned_count() >= target).then_some(()));
    }

    /// Waits until the given number of new writes are acknowledged, and returns the elapsed time.
    pub fn writes(&self, more: usize) -> Duration {
        let now = Instant::now();
        let mut looked_at = self.recorder.seen().writes.len();
        let mut found = 0;
        self.recorder.until("no acknowledged writes", |seen| {
            let new = &seen.writes[looked_at..];
            looked_at = seen.writes.len();
            let mut later = new.iter().filter(|write| write.called >= now);
            later.find_map(|write| {
                found += 1;
                (found == more).then(|| write.returned - now)
            })
        })
    }

    /// Waits for a long outage, and returns the warnings of `kvorum status` during it.
    pub fn explanation(&self) -> String {
        self.recorder.seen().explanation = None;
        self.recorder.until("no explained outage", |seen| seen.explanation.clone())
    }

    /// Lets the clients run for a duration.
    pub fn last(&self, time: Duration) {
        self.recorder.stop.stays_unset_for(time);
    }

    /// Returns a client that sends reads to one node, and collects the replies later.
    pub fn witness(&self, node: usize) -> Witness {
        Witness {
            number: 50 + u32::try_from(node).expect("nodes are few"),
            connection: Connection::open(&self.addresses[node - 1], deadline()).expect("it serves"),
            in_flight: HashMap::new(),
        }
    }

    /// Stops the clients, and returns their results.
    pub fn stop(&mut self) -> Figures {
        self.recorder.stop.set();
        for thread in self.threads.drain(..) {
            thread.join().expect("a client failed");
        }
        let seen = self.recorder.seen();
        let outcomes = seen.history.operations().iter().map(|operation| &operation.outcome);
        let count =
            |what: fn(&Outcome<Answer>) -> bool| outcomes.clone().filter(|o| what(o)).count();
        let gaps = seen.writes.windows(2).map(|pair| pair[1].returned - pair[0].returned);
        Figures {
            answered: seen.history.returned_count(),
            refused: count(|outcome| matches!(outcome, Outcome::NotApplied)),
            open: count(|outcome| matches!(outcome, Outcome::Open)),
            longest_outage: gaps.max().unwrap_or(PATIENCE),
        }
    }

    /// Reads every key once at a node that serves.
    pub fn look(&self, node: usize) {
        let mut witness = self.witness(node);
        witness.ask(&self.recorder);
        witness.receive(&self.recorder);
    }
}

impl Drop for Traffic {
    fn drop(&mut self) {
        self.recorder.stop.set();
        for thread in self.threads.drain(..) {
            // A failed scenario has already reported its cause.
            let _ = thread.join();
        }
    }
}

/// A client whose reads wait at one node until it replies.
pub struct Witness {
    number: u32,
    connection: Connection,
    in_flight: HashMap<RequestId, (OperationId, Call)>,
}

impl Witness {
    /// Sends a read for every key.
    pub fn ask(&mut self, recorder: &Recorder) {
        for key in 0..KEYS {
            let call = Call { key, action: Action::Get };
            let id = recorder.call(self.number, &call);
            let sent = send(&mut self.connection, &call, deadline()).expect("it has an open door");
            self.in_flight.insert(sent, (id, call));
        }
    }

    /// Waits for the replies, some of which may be errors.
    pub fn receive(&mut self, recorder: &Recorder) {
        while !self.in_flight.is_empty() {
            let (request, reply) = self.connection.receive(deadline()).expect("it answers");
            let (id, call) = self.in_flight.remove(&request).expect("an answer to a request");
            let completion = Completion::from(&call, &reply);
            recorder.settle(id, Instant::now(), &completion);
        }
    }
}

/// The outcome of a request, as its client sees it.
enum Completion {
    Answer(Answer),
    /// It was refused, or never sent.
    NotApplied,
    /// It may have been applied, or may yet be.
    Nothing,
}

impl Completion {
    /// The protocol specifies that only these two errors leave the outcome of a write unknown.
    fn from(call: &Call, reply: &Reply) -> Completion {
        Completion::Answer(match (call.action, reply) {
            (Action::Set(_), Reply::Written { version }) => {
                Answer::Written { version: Some(version.0) }
            }
            (Action::Delete, Reply::Deleted { version, count }) => {
                // A deletion that finds nothing may have no entry.
                Answer::Deleted {
                    existed: *count == 1,
                    version: (*count == 1).then_some(version.0),
                }
            }
            (Action::Get, Reply::Value { version, value }) => {
                Answer::Value { value: number(value), version: Some(version.0) }
            }
            (Action::Get, Reply::NotFound) => Answer::NotFound,
            (_, Reply::Error { code: ErrorCode::QuorumTimeout | ErrorCode::LeaderChanged, .. }) => {
                return Completion::Nothing;
            }
            (_, Reply::NotLeader { .. }) => return Completion::NotApplied,
            (
                _,
                Reply::Error {
                    code: ErrorCode::NoLeader | ErrorCode::Busy | ErrorCode::DiskFull,
                    ..
                },
            ) => return Completion::NotApplied,
            (_, other) => panic!("{call} was answered with {other:?}"),
        })
    }
}

struct Client {
    number: u32,
    rng: StdRng,
    values: u64,
    addresses: Arc<[String]>,
    /// By node.
    connections: Vec<Option<Connection>>,
    /// The presumed leader.
    leader: usize,
}

impl Client {
    fn new(number: u32, addresses: Arc<[String]>) -> Client {
        let leader = number as usize % addresses.len();
        let connections = addresses.iter().map(|_| None).collect();
        let rng = StdRng::seed_from_u64(rand::random());
        Client { number, rng, values: 0, addresses, connections, leader }
    }

    fn ask_on(&mut self, recorder: &Recorder) {
        let mut pause = PAUSE;
        while recorder.stop.stays_unset_for(pause) {
            let call = self.choose();
            let roams = if call.action == Action::Get { 0.5 } else { 0.05 };
            let node = match self.rng.random_bool(roams) {
                true => self.rng.random_range(0..self.addresses.len()),
                false => self.leader,
            };
            let called = Instant::now();
            let id = recorder.call(self.number, &call);
            let completion = self.ask(node, &call);
            recorder.settle(id, called, &completion);
            pause =
                if matches!(completion, Completion::Answer(_)) { PAUSE } else { PAUSE_AFTER_ERROR };
        }
    }

    /// Sends a request to a node, and updates the presumed leader.
    fn ask(&mut self, node: usize, call: &Call) -> Completion {
        let deadline = Instant::now() + DEADLINE;
        let reply = match self.try_ask(node, call, deadline) {
            Ok(reply) => reply,
            Err(error) => {
                self.connections[node] = None;
                self.try_another_than(node);
                return if error.outcome_is_open() {
                    Completion::Nothing
                } else {
                    Completion::NotApplied
                };
            }
        };
        match &reply {
            Reply::NotLeader { leader } => {
                let place = self.addresses.iter().position(|address| address == leader);
                self.leader = place.unwrap_or_else(|| panic!("{leader} is no member"));
            }
            Reply::Error { .. } => self.try_another_than(node),
            _ => {}
        }
        Completion::from(call, &reply)
    }

    fn try_ask(
        &mut self,
        node: usize,
        call: &Call,
        deadline: Instant,
    ) -> Result<Reply, ConnectionError> {
        let connection = match &mut self.connections[node] {
            Some(connection) => connection,
            place => place.insert(Connection::open(&self.addresses[node], deadline)?),
        };
        let id = send(connection, call, deadline)?;
        connection.receive_for(id, deadline)
    }

    fn try_another_than(&mut self, node: usize) {
        if self.leader == node {
            self.leader = self.rng.random_range(0..self.addresses.len());
        }
    }

    fn choose(&mut self) -> Call {
        let key = self.rng.random_range(0..KEYS);
        let action = match self.rng.random_range(0..100) {
            0..50 => Action::Get,
            50..92 => {
                self.values += 1;
                Action::Set(u64::from(self.number) * 10_000_000 + self.values)
            }
            _ => Action::Delete,
        };
        Call { key, action }
    }
}

fn send(
    connection: &mut Connection,
    call: &Call,
    deadline: Instant,
) -> Result<RequestId, ConnectionError> {
    let (key, value) = (key_name(call.key), value_text(call));
    let request = match call.action {
        Action::Get => Request::Read(Read::Get(key.as_bytes())),
        Action::Set(_) => {
            let op = Op::Set { key: key.as_bytes(), value: value.as_bytes() };
            Request::Write(Command::new(op))
        }
        Action::Delete => Request::Write(Command::new(Op::Delete { key: key.as_bytes() })),
    };
    connection.send(RequestHead::default(), &request, deadline)
}

pub fn key_name(key: u32) -> String {
    format!("k{key}")
}

/// Repeats a number, so that values vary in size and any corrupt byte is detected.
fn value_text(call: &Call) -> String {
    let Action::Set(value) = call.action else { return String::new() };
    let copies = usize::try_from(value % 20).expect("small");
    format!("{value}") + &format!(":{value}").repeat(copies)
}

fn number(value: &[u8]) -> u64 {
    let words = || value.split(|byte| *byte == b':');
    let first = words().next().unwrap_or_default();
    let number = std::str::from_utf8(first).ok().and_then(|text| text.parse::<u64>().ok());
    let is_whole = words().all(|word| word == first)
        && number.is_some_and(|number| words().count() as u64 == number % 20 + 1);
    assert!(is_whole, "nobody wrote {}", value.escape_ascii());
    number.expect("just seen")
}
