//! Decides when [`Workaround::CloseAfterReadOnly`] closes a connection.
//!
//! ioredis then repeats its unanswered commands, but not `WATCH`, `MULTI` or the rest of a
//! pipeline. The connection stays open until those end, or a transaction could commit without its
//! checks.

use kvorum_commands::Workaround;

use super::RespFrontend;

/// ioredis reports an error if this command gets no reply.
const QUIT: &[u8] = b"*1\r\n$4\r\nquit\r\n";

/// The state that determines whether a connection is closed after `READONLY`.
#[derive(Debug, Default)]
pub struct Reconnect {
    /// Whether this node has served the connection as the leader.
    was_at_leader: bool,
    /// Whether a part of the input that has arrived is yet to be executed.
    pub is_in_pipeline: bool,
}

impl RespFrontend {
    /// Records this node's role, and returns whether to close the connection instead of serving
    /// `input`.
    #[inline]
    pub(super) fn must_reconnect(&mut self, is_leader: bool, input: &[u8]) -> bool {
        if is_leader {
            self.reconnect.was_at_leader = true;
            self.errors.has_refused_write = false;
        }
        self.errors.has_refused_write && self.can_reconnect(input)
    }

    #[cold]
    fn can_reconnect(&self, input: &[u8]) -> bool {
        self.reconnect.was_at_leader
            && self.state.needs(Workaround::CloseAfterReadOnly)
            && !self.state.has_transaction_state()
            && !self.reconnect.is_in_pipeline
            && !input.is_empty()
            && !input.ends_with(QUIT)
    }
}
