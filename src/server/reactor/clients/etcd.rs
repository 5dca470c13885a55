//! Runs the [etcd service](Service) in the turn.

use kvorum_protocol::Response;

use super::Clients;
use crate::frontends::etcd::Service;
use crate::reactor::group::RaftGroup;
use kvorum_core::{Now, ReplyTo};
use kvorum_replica::Origin;

impl Clients {
    /// Submits the requests that etcd calls share, and queues the connections whose calls can
    /// advance. Does nothing on a node without the port.
    #[inline]
    pub fn advance_etcd(&mut self, now: &Now, group: &mut RaftGroup) {
        if self.server.etcd.is_some() {
            self.advance_etcd_service(now, group);
        }
    }

    #[inline(never)]
    fn advance_etcd_service(&mut self, now: &Now, group: &mut RaftGroup) {
        Service::with(&mut self.turn(now, group), Service::advance);
        for id in self.server.etcd.iter_mut().flat_map(|service| service.take_woken()) {
            if let Some(connection) = self.connections.enqueue(id) {
                // One call that waits for capacity must not delay the replies to the others.
                connection.end_backlog();
            }
        }
    }

    /// Passes a reply without a connection to the service, if it is addressed to that.
    pub(super) fn pass_to_etcd(&mut self, to: ReplyTo, response: &Response<'_>) {
        if let (Origin::Service(_), Some(service)) = (Origin::of(to), &mut self.server.etcd) {
            service.on_snapshot_part(to, response);
        }
    }

    /// Cancels the etcd calls of a connection that is closing.
    pub(super) fn cancel_etcd_calls(&mut self, id: u64) {
        if let Some(service) = &mut self.server.etcd {
            service.remove(id);
        }
    }
}
