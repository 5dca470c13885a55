//! Continues the pending searches, and sends their replies.

use super::{Clients, Replica};
use crate::clock;
use crate::request::SEARCH_SLICE;

impl Clients {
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
