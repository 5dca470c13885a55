//! Continues the pending searches, sends their replies, and throttles writers that outpace them.

use kvorum_core::{Node, Now};
use kvorum_state::store::search::Indexing;

use super::{Clients, RETRIED_BYTES_MIN, Replica};
use crate::clock;
use crate::request::SEARCH_SLICE;

impl Clients {
    /// Exchanges the outpaced indexes with the other members, and updates the throttle.
    #[inline]
    pub(super) fn throttle_index_writers(&mut self, now: &Now, node: &Node) {
        let throttle = &mut self.server.index_throttle;
        let was_on = throttle.is_on();
        if Indexing::of(node.store()).is_active() || was_on {
            let presence = &mut self.pubsub.subscribers.presence;
            presence.set_outpaced_indexes(self.server.searches.outpaced_indexes());
            throttle.update(now.monotonic, presence.outpaced_indexes());
            if was_on && !throttle.is_on() {
                self.retry_backlog(node.write_capacity_bytes().max(RETRIED_BYTES_MIN));
            }
        }
    }

    /// Runs the searches in turn, until their share of this turn is spent.
    #[inline(never)]
    pub(super) fn run_searches(&mut self, Replica { node, out, .. }: &mut Replica) {
        let end = clock::monotonic().after(SEARCH_SLICE);
        for _ in 0..self.server.searches.started() {
            let id = self.server.searches.next_connection();
            let connection = id.and_then(|id| self.connections.get_mut(id));
            let connection = connection.expect("a search ends with its connection");
            let (client, is_closing) = (connection.client(), connection.is_closing());
            if let Some(ended) = self.server.searches.run_next(node, client, is_closing, end) {
                out.timed.push(ended.timed(self.server.control.slow_log.threshold()));
                self.queue_reply(ended.to, &ended.response(node), node.applied());
                ended.free();
            }
            if clock::monotonic() >= end {
                break;
            }
        }
    }
}
