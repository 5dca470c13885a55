//! Makes clients leave a node that serves no linearizable reads.
//!
//! - A subscriber, a watcher or a client-side cache sends no request, and would take the silence
//!   for an absence of changes.
//! - A Redis client asks its Sentinel or load balancer again only for a new connection. A cluster
//!   client is [redirected](crate::discovery::cluster_master) instead.
//! - A Memcached client needs the signs of a dead server. libmemcached counts only refused
//!   connections as failures, and memjs ends a pending request only after a reset.
//!
//! Clients that read with R = 1 have accepted stale data, and stay. So do Redis clients that have
//! used no key, such as monitoring tools. kvorum's own client moves on after an error.

use kvorum_core::Node;
use kvorum_core::conditions::Serves;
use kvorum_protocol::Quorum;

use super::Clients;
use crate::frontends::Frontend;
use crate::reactor::group::Replica;

impl Clients {
    /// Keeps the Memcached port open only while the node can serve it.
    pub fn update_memcached_port(&mut self, node: &Node) {
        self.acceptor.set_memcached_open(!turns_memcached_away(node));
    }

    /// Closes the connections whose clients should try another node.
    #[cold]
    pub fn evacuate(&mut self, replica: &mut Replica) {
        let (Replica { node, watchers, waiters, .. }, mut reset) = (&*replica, Vec::new());
        let (mut closed, is_evacuating) = (0, node.raft().health().is_evacuating());
        self.connections.enqueue_if(|connection| {
            if matches!(connection.frontend(), Frontend::Memcached(_)) && turns_memcached_away(node)
            {
                connection.reset_on_drop();
                reset.push(connection.id());
                return false;
            }
            if !connection.is_open() || connection.accepts_stale_reads(node.config().read_quorum) {
                return false;
            }
            connection.notify_of_isolation(watchers.has(connection.id()), &mut self.pool);
            let client = connection.client();
            let uses_keys = client.has_used_data || waiters.has(client.id);
            if is_evacuating && uses_keys && connection.frontend().resp().is_some() {
                connection.close();
            }
            closed += usize::from(!connection.is_open());
            true
        });
        closed += reset.len();
        reset.into_iter().for_each(|id| self.remove(id, replica));
        if is_evacuating {
            self.services().for_each(|mut service| service.evacuate());
        }
        if closed > 0 {
            let noun = if closed == 1 { "connection" } else { "connections" };
            log::warn!("closed {closed} {noun}, so that the clients try another node");
        }
    }
}

/// Whether the node closes Memcached connections instead of serving them. It does so even if no
/// other node serves, because an application can go on without its cache.
fn turns_memcached_away(node: &Node) -> bool {
    let is_local = node.config().read_quorum == Quorum::Count(1);
    node.raft().health().conditions().serves()
        < if is_local { Serves::LocalReads } else { Serves::Reads }
}
