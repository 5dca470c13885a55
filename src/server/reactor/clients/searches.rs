//! Continues the pending searches, sends their replies, and shares the pause of writers.

use kvorum_replica::index_pause::IndexPause;
use kvorum_state::store::search::Indexing;

use super::{Clients, Replica};
use crate::clock;
use crate::request::SEARCH_SLICE;

impl Clients {
    /// Exchanges with the other members whether a search or a writer waits for a large indexing
    /// backlog. Otherwise their writers could keep that backlog from ever ending.
    #[inline]
    pub(super) fn share_index_pause(&mut self, Replica { node, index_pause, .. }: &mut Replica) {
        let presence = &mut self.pubsub.subscribers.presence;
        if Indexing::of(node.store()).is_active() || presence.requests_pause() {
            let has_waiters = self.server.searches.need_indexes() || index_pause.is_on();
            presence.set_requests_pause(has_waiters && IndexPause::is_exceeded(node));
            index_pause.is_requested = presence.another_requests_pause();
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
