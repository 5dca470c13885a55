//! Clients with one operation at a time. They follow `MOVED`, and resend a session write with an
//! unknown outcome to the group that first received it.

use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;

use kvorum_core::Refusal;
use kvorum_protocol::command::SessionSequence;
use kvorum_protocol::shards::ROOT;
use kvorum_protocol::{Op, Quorum};

use super::requests::{Request, Response, Sender};
use super::store::{Event, World};
use super::workload::{Operation, TAGS};
use crate::world::requests::is_not_applied;
use crate::world::time::MILLISECOND;

#[derive(Default)]
pub struct Client {
    /// The last write in the session of each group.
    sessions: BTreeMap<u32, SessionSequence>,
    /// The group that last served each tag.
    routes: BTreeMap<usize, u32>,
    pending: Option<Pending>,
}

struct Pending {
    request: Request,
    group: u32,
    needs_session: bool,
}

impl Client {
    pub fn is_idle(&self) -> bool {
        self.pending.is_none()
    }
}

impl fmt::Display for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(Pending { request, group, .. }) = &self.pending else { return f.pad("idle") };
        f.pad(&format!("group {group}, {:?}: {}", request.session, request.operation))
    }
}

impl World {
    pub fn start_clients(&mut self) {
        for client in 0..self.options.clients {
            self.test.clients.push(Client::default());
            self.after(0, Event::Client(client));
        }
    }

    fn begin_operation(&mut self, client: usize) -> Pending {
        let operation = Rc::new(self.test.workload.draw(&mut self.chance, self.options.bulk));
        let group = match operation.tag {
            Some(tag) => self.test.clients[client].routes.get(&tag).copied().unwrap_or(ROOT),
            None => self.machines[self.chance.below(self.machines.len())].group,
        };
        let is_tracked_write = operation.as_read().is_none() && operation.tag.is_some();
        let needs_session = is_tracked_write && self.chance.happens(0.6);
        let mut request = Request::new(Sender::Client(client), operation);
        request.forwards = !needs_session && self.chance.happens(0.5);
        if is_tracked_write && !needs_session && self.chance.happens(0.3) {
            request.quorum = Some(Quorum::Count(1));
        }
        Pending { request, group, needs_session }
    }

    pub fn send_operation(&mut self, number: usize) {
        let mut pending = match self.test.clients[number].pending.take() {
            Some(pending) => pending,
            None if self.test.is_healed => return,
            None => self.begin_operation(number),
        };
        if pending.needs_session && pending.request.session.is_none() {
            pending.request.session =
                self.test.clients[number].sessions.get_mut(&pending.group).map(|last| {
                    last.sequence += 1;
                    *last
                });
        }
        let mut request = pending.request.clone();
        if pending.needs_session && request.session.is_none() {
            request.operation = Rc::new(Operation::write(None, Op::OpenSession { window: 4 }));
        }
        let places = self.places(pending.group);
        let any = places.start + self.chance.below(places.len());
        let place = self.leader(pending.group).filter(|_| self.chance.happens(0.7)).unwrap_or(any);
        self.test.clients[number].pending = Some(pending);
        self.test.observer.iter_mut().for_each(|observer| observer.add_request(&request));
        self.send_request(place, request);
    }

    pub fn handle_response(&mut self, number: usize, response: &Response) {
        let client = &mut self.test.clients[number];
        let Pending { request, group, needs_session } =
            client.pending.as_mut().expect("only an operation gets a response");
        let is_finished = match response {
            Response::Done(version, _) if *needs_session && request.session.is_none() => {
                client.sessions.insert(*group, SessionSequence { session: version.0, sequence: 0 });
                false
            }
            Response::Done(_, reply) => {
                self.test.workload.learn(&request.operation, reply);
                true
            }
            Response::Refused(Refusal::Moved { slot }) => {
                let tag = request.operation.tag.expect("only a request with keys is redirected");
                assert_eq!(*slot, TAGS[tag].slot, "MOVED names the slot of the request");
                let observer = self.test.observer.as_ref().expect("clients are observed");
                (*group, request.session) = (observer.map(*group).owner(*slot), None);
                client.routes.insert(tag, *group);
                false
            }
            Response::Refused(Refusal::MemoryLimit | Refusal::Sharded(_)) => true,
            Response::Refused(refusal) if is_not_applied(*refusal) => false,
            Response::Refused(_) | Response::Lost => {
                !*needs_session && request.operation.as_read().is_none()
            }
        };
        if is_finished {
            client.pending = None;
        }
        let delay =
            self.chance.wait(if is_finished { self.options.think } else { 20 * MILLISECOND });
        self.after(delay, Event::Client(number));
    }
}
