//! Pushes: output that is not the direct reply to a request.

use kvorum_commands::Push;
use kvorum_protocol::binary::encode_response;
use kvorum_protocol::text::{self, Shape};
use kvorum_protocol::{ErrorCode, Quorum, Response};

use super::{Connection, Protocol};
use crate::server::connection::outbox::OutboxPool;
use crate::server::pubsub::frames::Fanout;

/// The unsent bytes above which watch events and monitor lines pause: enough to keep a socket busy,
/// and affordable for ten thousand stalled clients.
const UNSENT_BYTES_MAX: usize = 256 << 10;

/// A message is copied into an outbox only while both together are shorter than this.
const COPIED_BYTES_MAX: usize = 32 << 10;

impl Connection {
    /// Appends a push, after the complete replies in the outbox.
    pub fn append(&mut self, pool: &mut OutboxPool, write: impl FnOnce(&mut Vec<u8>)) {
        write(self.outbox.buffer(pool));
    }

    /// Appends a push in the client's RESP version.
    pub fn push(&mut self, pool: &mut OutboxPool, push: &Push<'_>) {
        if self.is_open()
            && let Protocol::Resp(resp) = &mut self.protocol
        {
            resp.push(push, self.outbox.buffer(pool));
        }
    }

    /// Sends a message that other subscribers receive too. They share one copy of it, unless it is
    /// short and this client keeps up.
    pub fn push_shared(&mut self, pool: &mut OutboxPool, push: &Push<'_>, fanout: &mut Fanout<'_>) {
        let (Push::Message { message, .. }
        | Push::PatternMessage { message, .. }
        | Push::ShardMessage { message, .. }) = push
        else {
            return self.push(pool, push);
        };
        if self.outbox.len() + message.len() < COPIED_BYTES_MAX {
            self.push(pool, push);
        } else if self.is_open()
            && let Protocol::Resp(resp) = &self.protocol
        {
            let state = resp.state();
            self.outbox.share(fanout.frames(state.version(), |out| state.push(push, out)));
        }
    }

    /// Sends another response to a streaming request, such as a watch.
    pub fn stream_response(&mut self, pool: &mut OutboxPool, tag: u32, response: &Response<'_>) {
        match &self.protocol {
            Protocol::Binary(_) => self.append(pool, |out| encode_response(out, tag, response)),
            Protocol::Text(_) => {
                self.append(pool, |out| text::encode(out, Shape::Done, response));
                if let Response::Behind { .. } = response {
                    // In the text protocol, only the close marks the end of the stream.
                    self.close();
                }
            }
            Protocol::Abandoned => {}
            Protocol::Unknown { .. } | Protocol::Resp(_) => {
                unreachable!("none of its requests has more than one answer")
            }
        }
    }

    /// Whether the client reads with R = 1. `default` is the node's read quorum.
    pub fn accepts_stale_reads(&self, default: Quorum) -> bool {
        self.client.reads_locally(default)
            || self.resp().is_some_and(|it| it.state().is_read_only())
    }

    /// Invalidates the client's cache, and closes the connection if it subscribes or `watches`.
    /// Returns whether it is closed.
    pub fn notify_of_isolation(&mut self, watches: bool, pool: &mut OutboxPool) -> bool {
        let state = self.resp().map(|resp| resp.state());
        let listens = watches || state.is_some_and(|state| state.is_subscribed());
        if state.is_some_and(|state| state.tracking().is_some()) {
            self.push(pool, &Push::Invalid { key: None, is_redirected: false });
        }
        if listens && matches!(self.protocol, Protocol::Text(_)) {
            let message = "this node cannot reach a leader; watch at another node";
            let error = Response::Error { code: ErrorCode::NoLeader, message };
            self.append(pool, |out| text::encode(out, Shape::Done, &error));
        }
        if listens {
            self.close();
        }
        listens
    }

    /// Whether the client can take more pushes. If `is_over_output_max`, its buffer must be empty.
    pub fn accepts_pushes(&self, is_over_output_max: bool) -> bool {
        let unsent_max = if is_over_output_max { 0 } else { UNSENT_BYTES_MAX };
        self.unsent_bytes() <= unsent_max && self.is_open()
    }
}
