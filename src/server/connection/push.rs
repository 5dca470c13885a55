//! Pushes: output that is not the direct reply to a request.

use kvorum_commands::Push;
use kvorum_protocol::{KeyChange, Quorum, Response};

use super::Connection;
use crate::frontends::Protocol as _;
use crate::output::{Fanout, OutboxPool};

/// The unsent bytes above which watch events and monitor lines pause: enough to keep a socket busy,
/// and affordable for ten thousand stalled clients.
const UNSENT_BYTES_MAX: usize = 256 << 10;

/// A message is copied into an outbox only while both together are shorter than this.
const COPIED_BYTES_MAX: usize = 32 << 10;

impl Connection {
    /// Appends encoded output, after the complete replies in the outbox.
    pub fn append(&mut self, pool: &mut OutboxPool, parts: &[&[u8]]) {
        let out = self.outbox.buffer(pool);
        parts.iter().for_each(|part| out.extend_from_slice(part));
    }

    /// Appends a pub/sub message or an invalidation.
    pub fn push(&mut self, pool: &mut OutboxPool, push: &Push<'_>) {
        if self.is_open() {
            self.frontend.push(push, self.outbox.buffer(pool));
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
            && let Some(frames) = self.frontend.shared_push(push, fanout)
        {
            self.outbox.share(frames);
        }
    }

    /// Appends a further response to the watch under `tag`.
    pub fn send_watch_event(&mut self, pool: &mut OutboxPool, tag: u32, event: &Response<'_>) {
        if self.frontend.encode_watch_event(tag, event, self.outbox.buffer(pool)) {
            self.close();
        }
    }

    /// Reports a collection that was written to the watch under `tag`.
    pub fn send_collection_change(
        &mut self,
        pool: &mut OutboxPool,
        tag: u32,
        change: &KeyChange<'_>,
    ) {
        self.frontend.encode_collection_change(tag, change, self.outbox.buffer(pool));
    }

    /// Records that its watches are paused until the client reads.
    pub fn pause_watches(&mut self) {
        self.has_paused_watches = true;
    }

    /// Ends the pause of its watches if the client has read enough. Returns whether it did.
    #[inline]
    pub fn unpause_watches(&mut self) -> bool {
        let resumes = self.has_paused_watches && self.accepts_pushes(false);
        if resumes {
            self.has_paused_watches = false;
        }
        resumes
    }

    /// Whether the client reads with R = 1. `default` is the node's read quorum.
    pub fn accepts_stale_reads(&self, default: Quorum) -> bool {
        self.client.reads_locally(default) || self.frontend.modes().is_read_only
    }

    /// Invalidates the client's cache, and closes the connection if it subscribes or `watches`.
    pub fn notify_of_isolation(&mut self, watches: bool, pool: &mut OutboxPool) {
        let modes = self.frontend.modes();
        let closes = watches || modes.is_subscribed;
        if closes || modes.is_tracking {
            self.frontend.notify_of_isolation(closes, self.outbox.buffer(pool));
        }
        if closes {
            self.close();
        }
    }

    /// Makes the socket send a reset when it is dropped.
    pub fn reset_on_drop(&self) {
        // Without the option, the client still sees the close.
        _ = socket2::SockRef::from(self.stream.socket())
            .set_linger(Some(std::time::Duration::ZERO));
    }

    /// Whether the client can take more pushes. If `is_over_output_max`, its buffer must be empty.
    pub fn accepts_pushes(&self, is_over_output_max: bool) -> bool {
        let unsent_max = if is_over_output_max { 0 } else { UNSENT_BYTES_MAX };
        self.unsent_bytes() <= unsent_max && self.is_open()
    }
}
