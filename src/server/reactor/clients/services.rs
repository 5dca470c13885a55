//! Runs the [services](crate::service) in the turn.

use std::cell::RefMut;

use kvorum_core::{Node, Now, Refusal, ReplyTo};
use kvorum_protocol::Response;
use kvorum_replica::Origin;

use super::{Clients, STALL_CHECK_INTERVAL};
use crate::reactor::group::RaftGroup;
use crate::service::{Host, Service, ServiceHandle, ServiceReport};

impl Clients {
    /// Yields each service.
    #[inline]
    pub fn services(&self) -> impl Iterator<Item = RefMut<'_, dyn Service + 'static>> {
        self.services.iter().map(|handle| handle.service.borrow_mut())
    }

    /// Advances the services, and queues the connections that they have woken.
    pub fn advance_services(&mut self, now: &Now, group: &mut RaftGroup) {
        for at in 0..self.services.len() {
            let ServiceHandle { number, service } = self.services[at].clone();
            let mut service = service.borrow_mut();
            service.advance(&mut Host::new(self.turn(now, group), number));
            if self.server.output_memory.awaits_memory() {
                self.sweep_within(now.monotonic, STALL_CHECK_INTERVAL);
            }
            for id in service.take_woken() {
                if let Some(connection) = self.connections.enqueue(id) {
                    // One request that waits for capacity must not delay the replies to the others.
                    connection.end_backlog();
                }
            }
        }
    }

    /// Passes the outcome of a request to its service.
    pub(super) fn reply_to_service(&self, to: ReplyTo, result: Result<&Response<'_>, Refusal>) {
        let Origin::Service(sequence) = Origin::of(to) else { return };
        let [number, _] = sequence.to_be_bytes();
        self.services[usize::from(number)].service.borrow_mut().on_reply(to.tag, result);
    }

    /// Cancels the requests of a connection that is closing.
    pub(super) fn close_in_services(&mut self, id: u64) {
        self.server.output_memory.close(id);
        self.services().for_each(|mut service| service.close(id));
    }

    /// Collects the numbers of the services.
    pub fn report_services(&self, node: &Node) -> ServiceReport {
        let mut report = ServiceReport::default();
        self.services().for_each(|service| service.report(node, &mut report));
        report
    }
}
