//! Holds the reply to `FT.DROPINDEX DD` until the leader has deleted the documents.

use kvorum_core::conditions::Condition;
use kvorum_core::{Answer, Node, Output, Reply, ReplyTo};
use kvorum_protocol::{ErrorCode, LogIndex, Response};
use kvorum_state::store::search::DocumentWalk;

use super::Clients;

const UNFINISHED: &str = "the index is dropped, but the cluster has lost its leader; the next \
                          leader deletes the remaining documents";

/// The reply to the entry with this index.
pub(super) struct HeldReply(ReplyTo, LogIndex, Vec<u8>);

impl Clients {
    /// Keeps a response if its entry has requested a deletion that is still pending.
    #[cold]
    pub(super) fn holds_reply(&mut self, reply: &Reply, out: &Output, node: &Node) -> bool {
        let (to, Answer::Reply { .. }) = (reply.to, &reply.answer) else { return false };
        let Response::Reply { version, reply } = out.response(&reply.answer, node.members()) else {
            return false;
        };
        // The reply to a read can have that version too.
        let is_held =
            self.connections.get_mut(to.connection).is_some_and(|it| it.client().awaits_deletion)
                && DocumentWalk::is_needed_for(node.store(), version);
        self.held_replies.extend(is_held.then(|| HeldReply(to, version, reply.to_vec())));
        is_held
    }

    /// Queues the replies whose deletions have ended. An outage ends the wait with an error.
    #[inline]
    pub fn release_replies(&mut self, node: &Node) {
        let is_pending = |version| DocumentWalk::is_needed_for(node.store(), version);
        let has_ended = |it: &mut HeldReply| {
            !is_pending(it.1) || node.raft().health().conditions().has(Condition::NoLeader)
        };
        for HeldReply(to, version, reply) in
            Vec::from_iter(self.held_replies.extract_if(.., has_ended))
        {
            let response = match is_pending(version) {
                true => Response::Error { code: ErrorCode::LeaderChanged, message: UNFINISHED },
                false => Response::Reply { version, reply: &reply },
            };
            self.queue_reply(to, &response, node.applied());
        }
    }
}
