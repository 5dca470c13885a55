//! Requests to the client port of a node: those of clients and of the operator, and the steps of
//! other groups. Requests and replies may be lost or arrive late, and steps may arrive twice.

use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;

use kvorum_core::{Lane, Node, Now, Options, ReadContext, Refusal, ReplyTo, StepRequest};
use kvorum_protocol::command::{Call, SessionSequence};
use kvorum_protocol::shards::StepError;
use kvorum_protocol::{Command, LogIndex, Op, Quorum};

use super::store::{Event, World};
use super::workload::Operation;
use crate::world::requests::{ClientReply, OpNumber, Served};
use crate::world::time::{MICROSECOND, MILLISECOND, Time};
use crate::world::{Checked, Input, Life, Place};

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

pub struct Requests {
    open: BTreeMap<OpNumber, Request>,
    last_number: OpNumber,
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
            Response::Refused(Refusal::Unread(unread)) => {
                Err(StepError::parse(&unread.to_string()))
            }
            failure => Err(StepError::Retry(format!("{failure:?}"))),
        }
    }
}

impl ClientReply for Response {
    fn of_refusal(refusal: Refusal) -> Response {
        Response::Refused(refusal)
    }

    fn of_response(response: kvorum_protocol::Response<'_>) -> Response {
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
            for_operator: None,
            traffic: vec![Traffic::default(); groups],
        }
    }

    /// Whether no request is on its way or waiting at a node.
    pub fn is_idle(&self) -> bool {
        self.open.is_empty()
    }
}

impl World {
    fn is_unlucky(&mut self, probability: f64) -> bool {
        !self.test.is_healed && self.chance.happens(probability)
    }

    /// Returns the duration of one message.
    fn latency(&mut self) -> Time {
        50 * MICROSECOND + self.chance.wait(self.options.delay)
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
        self.test.requests.last_number += 1;
        self.test.requests.open.insert(self.test.requests.last_number, request);
        self.after(delay, Event::Request(place, self.test.requests.last_number));
    }

    pub fn send_step(&mut self, from: Place, step: StepRequest) {
        let traffic = &mut self.test.requests.traffic;
        traffic[step.group as usize - 1].received += 1;
        let own = &mut traffic[self.machines[from].group as usize - 1];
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
        if !self.machines[place].is_up() {
            return self.break_request(number);
        }
        self.machines[place].requests.arrived.push(number);
        self.wake(place);
    }

    /// Passes a request to the core.
    pub fn serve(&self, node: &mut Node, now: &Now, number: OpNumber) -> Served<Response> {
        let request = &self.test.requests.open[&number];
        let to = ReplyTo { forwards: request.forwards, ..ReplyTo::new(number.into(), number) };
        let options = Options { quorum: request.quorum, timeout: None };
        if let Some(read) = request.operation.as_read() {
            let context = ReadContext { to, after: LogIndex(0), hash: None, options };
            return Served::of_read(node.read(now, &context, &read, &mut Vec::new()));
        }
        let command = Command { session: request.session, op: request.operation.as_write() };
        Served::of_write(node.write(now, to, &command, &options))
    }

    /// Checks a node's response, and sends it.
    pub fn respond(&mut self, place: Place, number: OpNumber, mut response: Response) -> Checked {
        let request = self.test.requests.open.remove(&number).expect("the request is open");
        self.note_node(place, || format!("replies {response:.80?} to {}", request.operation));
        self.tally.answers += 1;
        if let (Some(subscribers), Response::Done(..)) = (&mut self.test.subscribers, &response) {
            subscribers.note_write(self.machines[place].group, &request.operation);
        }
        if let Some(observer) = &mut self.test.observer {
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
        let request = self.test.requests.open.remove(&number).expect("the request is open");
        let delay = self.latency();
        self.after(delay, Event::Response(request.sender, Response::Lost));
    }

    pub fn receive_response(&mut self, sender: Sender, response: Response) {
        match sender {
            Sender::Client(client) => self.handle_response(client, &response),
            Sender::Operator => self.test.requests.for_operator = Some(response),
            Sender::Group(life, id) if self.is_alive(life) => {
                self.give(life.0, Input::StepReply(id, response.step_result()));
            }
            Sender::Group(..) | Sender::Nobody => {}
        }
    }
}
