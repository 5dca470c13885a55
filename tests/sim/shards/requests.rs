//! Requests to the client port of a node: those of clients and of the operator, and the steps of
//! other groups. Requests and replies may be lost or arrive late, and steps may arrive twice.

use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;

use kvorum::core::{
    Answer, Lane, Node, Now, Options, Output, ReadContext, ReadOutcome, Refusal, ReplyTo,
    StepRequest, WriteOutcome,
};
use kvorum_protocol::command::{Call, SessionSequence};
use kvorum_protocol::shards::StepError;
use kvorum_protocol::{Command, LogIndex, Op, Quorum};

use super::workload::Operation;
use super::world::{Event, Life, World};
use crate::cluster::clients::OpNumber;
use crate::cluster::invariants::{Checked, Violation};
use crate::world::machine::Process;
use crate::world::network::Place;
use crate::world::queue::{MILLISECOND, SECOND, Time};

/// The longest time for which a node retries a request that the core defers.
const DEFERRAL_MAX: Time = SECOND;

/// The recipient of a response.
#[derive(Clone, Copy, Debug)]
pub enum Sender {
    Client(usize),
    Operator,
    /// A leader, and the id of its step.
    Group(Life, u64),
    /// The sender has stopped waiting.
    Nobody,
}

#[derive(Clone)]
pub struct Request {
    pub sender: Sender,
    pub operation: Rc<Operation>,
    pub session: Option<SessionSequence>,
    pub quorum: Option<Quorum>,
    pub forwards: bool,
}

#[derive(Clone, PartialEq, Eq)]
pub enum Response {
    /// The version, and the reply of a command or the value of a GET.
    Done(LogIndex, Vec<u8>),
    Refused(Refusal),
    /// The connection has failed, so the outcome is unknown.
    Lost,
}

type StepResult = (u64, Result<(), StepError>);

pub struct Requests {
    open: BTreeMap<OpNumber, Request>,
    last_number: OpNumber,
    /// The replies to steps that each process receives in its next turn.
    step_results: BTreeMap<Life, Vec<StepResult>>,
    /// The response to the operator's last request.
    pub for_operator: Option<Response>,
    /// The steps that each group has sent and received.
    pub traffic: Vec<Traffic>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    pub sent: u64,
    pub sent_bytes: u64,
    pub received: u64,
}

impl Request {
    pub fn new(sender: Sender, operation: Rc<Operation>) -> Request {
        Request { sender, operation, session: None, quorum: None, forwards: false }
    }
}

impl Response {
    pub fn of_answer(answer: &Answer, out: &Output, node: &Node) -> Response {
        match answer {
            Answer::Refused(refusal) => Response::Refused(*refusal),
            answer => Response::from(out.response(answer, node.members())),
        }
    }

    /// Returns the result of the step that has this response.
    fn step_result(&self) -> Result<(), StepError> {
        match self {
            Response::Done(_, reply) => match reply.strip_prefix(b"-") {
                Some(error) => Err(StepError::parse(String::from_utf8_lossy(error).trim_end())),
                None => Ok(()),
            },
            Response::Refused(refusal @ (Refusal::MemoryLimit | Refusal::Sharded(_))) => {
                Err(StepError::Refused(refusal.message().to_owned()))
            }
            failure => Err(StepError::Retry(format!("{failure:?}"))),
        }
    }
}

impl From<kvorum_protocol::Response<'_>> for Response {
    fn from(response: kvorum_protocol::Response<'_>) -> Response {
        use kvorum_protocol::Response::{Deleted, NotFound, Reply, Value, Written};
        match response {
            Written { version } | Deleted { version, .. } => Response::Done(version, Vec::new()),
            Value { version, value: bytes } | Reply { version, reply: bytes } => {
                Response::Done(version, bytes.to_vec())
            }
            NotFound => Response::Done(LogIndex(0), Vec::new()),
            other => panic!("no request has the response {other:?}"),
        }
    }
}

impl fmt::Debug for Response {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Response::Done(version, reply) => write!(f, "{version}: {}", reply.escape_ascii()),
            Response::Refused(refusal) => write!(f, "{refusal:?}"),
            Response::Lost => f.write_str("the connection has failed"),
        }
    }
}

impl Requests {
    pub fn new(groups: usize) -> Requests {
        Requests {
            open: BTreeMap::new(),
            last_number: 0,
            step_results: BTreeMap::new(),
            for_operator: None,
            traffic: vec![Traffic::default(); groups],
        }
    }

    pub fn take_step_results(&mut self, life: Life) -> Vec<StepResult> {
        self.step_results.remove(&life).unwrap_or_default()
    }

    /// Whether no request is on its way or waiting at a node.
    pub fn is_idle(&self) -> bool {
        self.open.is_empty()
    }
}

impl World {
    fn is_unlucky(&mut self, probability: f64) -> bool {
        !self.is_healed && self.chance.happens(probability)
    }

    /// Returns the duration of a timeout, or of a message that has gone astray.
    fn long_delay(&mut self) -> Time {
        self.chance.magnitude(5, 1500) * MILLISECOND
    }

    pub fn send_request(&mut self, place: Place, mut request: Request) {
        let (faults, mut delay) = (self.options.faults, self.latency());
        let is_lost = self.is_isolated(place) || self.is_unlucky(faults.loss);
        if is_lost || self.is_unlucky(faults.strays) {
            let timeout = self.long_delay();
            self.after(timeout, Event::Response(request.sender, Response::Lost));
            (request.sender, delay) = (Sender::Nobody, self.long_delay());
        }
        if !is_lost {
            self.open_request(place, request, delay);
        }
    }

    fn open_request(&mut self, place: Place, request: Request, delay: Time) {
        self.requests.last_number += 1;
        self.requests.open.insert(self.requests.last_number, request);
        self.after(delay, Event::Request(place, self.requests.last_number));
    }

    pub fn send_step(&mut self, from: Place, step: StepRequest) {
        let traffic = &mut self.requests.traffic;
        traffic[step.group as usize - 1].received += 1;
        let own = &mut traffic[self.groups[from] as usize - 1];
        (own.sent, own.sent_bytes) = (own.sent + 1, own.sent_bytes + step.call.len() as u64);
        let sender = Sender::Group(self.life(from), step.id);
        let Some(to) = self.leader(step.group).filter(|_| !self.is_isolated(from)) else {
            return self.after(20 * MILLISECOND, Event::Response(sender, Response::Lost));
        };
        let operation = Rc::new(Operation::write(None, Op::Call(Call::written(&step.call))));
        if step.lane != Lane::Publish && self.is_unlucky(self.options.faults.duplication) {
            let delay = self.long_delay();
            self.open_request(to, Request::new(Sender::Nobody, Rc::clone(&operation)), delay);
        }
        self.send_request(to, Request::new(sender, operation));
    }

    pub fn receive_request(&mut self, place: Place, number: OpNumber) {
        match &mut self.machines[place].process {
            Some(process) => process.requests.push_back(number),
            None => return self.break_request(number),
        }
        self.turn_by(place, self.now);
    }

    /// Passes the deferred and the new requests to the core, and returns the immediate responses.
    pub fn serve_requests(&self, process: &mut Process, now: &Now) -> Vec<(OpNumber, Response)> {
        let mut requests = std::mem::take(&mut process.backlog);
        requests.extend(process.requests.drain(..).map(|it| (it, self.now + DEFERRAL_MAX)));
        let mut responses = Vec::new();
        for (number, deadline) in requests {
            match serve(process, now, number, &self.requests.open[&number]) {
                Served::Now(response) => responses.push((number, response)),
                Served::Later if deadline > self.now => {
                    process.backlog.push_back((number, deadline));
                    continue;
                }
                Served::Later => responses.push((number, Response::Refused(Refusal::Busy))),
                Served::Waiting => {}
            }
            process.waiting.insert(number, deadline);
        }
        responses
    }

    /// Checks a node's response, and sends it.
    pub fn respond(&mut self, place: Place, number: OpNumber, mut response: Response) -> Checked {
        let Some(request) = self.requests.open.remove(&number) else {
            let what = format!("request {number}: {response:?}");
            return Err(Violation { rule: "every request gets one response", what });
        };
        self.note(place, || format!("replies {response:.80?} to {}", request.operation));
        self.tally.answers += 1;
        if let Some(observer) = &mut self.observer {
            observer.check_response(&request, &response)?;
        }
        let (faults, mut delay) = (self.options.faults, self.latency());
        if self.is_isolated(place) || self.is_unlucky(faults.loss) {
            (response, delay) = (Response::Lost, self.long_delay());
        } else if self.is_unlucky(faults.strays) {
            delay = self.long_delay();
        }
        self.after(delay, Event::Response(request.sender, response));
        Ok(())
    }

    /// Fails a request whose node has crashed.
    pub fn break_request(&mut self, number: OpNumber) {
        let request = self.requests.open.remove(&number).expect("the request is open");
        let delay = self.latency();
        self.after(delay, Event::Response(request.sender, Response::Lost));
    }

    pub fn receive_response(&mut self, sender: Sender, response: Response) {
        match sender {
            Sender::Client(client) => self.handle_response(client, &response),
            Sender::Operator => self.requests.for_operator = Some(response),
            Sender::Group(life, id) if self.process(life).is_some() => {
                let results = self.requests.step_results.entry(life).or_default();
                results.push((id, response.step_result()));
                self.turn_by(life.0, self.now);
            }
            Sender::Group(..) | Sender::Nobody => {}
        }
    }
}

enum Served {
    Now(Response),
    Waiting,
    Later,
}

fn serve(process: &mut Process, now: &Now, number: OpNumber, request: &Request) -> Served {
    let to = ReplyTo { forwards: request.forwards, ..ReplyTo::new(number.into(), number) };
    let options = Options { quorum: request.quorum, timeout: None };
    if let Some(read) = request.operation.as_read() {
        let context = ReadContext { to, after: LogIndex(0), hash: None, options };
        return match process.core.read(now, &context, &read, &mut process.scratch) {
            Ok(ReadOutcome::Ready(response, _)) => Served::Now(response.into()),
            Ok(ReadOutcome::Waiting { .. }) => Served::Waiting,
            Ok(ReadOutcome::Later) => Served::Later,
            Err(refusal) => Served::Now(Response::Refused(refusal)),
        };
    }
    let command = Command { session: request.session, op: request.operation.as_write() };
    match process.core.write(now, to, &command, &options) {
        WriteOutcome::Waiting(_) | WriteOutcome::Forwarded => Served::Waiting,
        WriteOutcome::Later => Served::Later,
        WriteOutcome::Refused(refusal) => Served::Now(Response::Refused(refusal)),
    }
}
