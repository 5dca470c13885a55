//! Passes the changes of the cluster on to Sentinel clients and cluster clients.

use kvorum_commands::Workaround;
use kvorum_core::Now;

use super::{Clients, RETRIED_BYTES_MIN};
use crate::connection::PushSender;
use crate::discovery;
use crate::reactor::group::RaftGroup;

impl Clients {
    /// Runs the checks of [`discovery`] if they are due, and publishes their events.
    #[inline]
    pub fn follow_cluster(&mut self, now: &Now, group: &mut RaftGroup) {
        if self.server.discovery.needs_check(now.monotonic, &group.replica.node) {
            self.check_cluster(now, group);
        }
    }

    /// Records the limits of the group that this node ignores. A single node does so too.
    #[inline]
    pub fn follow_limits(&mut self, now: &Now, group: &mut RaftGroup) {
        if self.server.has_unrecorded_limits() {
            self.turn(now, group).record_outdated_limits();
        }
    }

    #[cold]
    fn check_cluster(&mut self, now: &Now, group: &mut RaftGroup) {
        let was_leaderless = self.server.discovery.is_leaderless();
        let was_leader =
            self.server.discovery.last_leader() == Some(group.replica.node.config().id);
        let events = discovery::check(&mut self.turn(now, group).recorder().0);
        if !events.is_empty() || was_leaderless && group.replica.node.leader().is_some() {
            // Queries for the leader wait in the backlog, and so do writes during a transfer.
            self.retry_backlog(RETRIED_BYTES_MIN);
        }
        let mut sender = PushSender::new(&mut self.connections, &mut self.pool, false);
        events.iter().for_each(|event| self.pubsub.subscribers.announce(event, &mut sender));
        let disconnected = sender.into_disconnected();
        self.disconnect(disconnected, &mut group.replica);
        if group.is_leader()
            && (was_leaderless || !was_leader)
            && !self.server.config.reports_master
        {
            self.close_clients_that_cache_roles();
        }
    }

    fn close_clients_that_cache_roles(&mut self) {
        self.connections.enqueue_if(|connection| {
            let state = connection.frontend().resp().map(|resp| resp.state());
            let closes = state.is_some_and(|it| it.needs(Workaround::CloseAtPromotion));
            if closes {
                connection.close();
            }
            closes
        });
    }
}
