//! Holds the first replies of a pipeline until its later ones are ready.
//!
//! The reads before a write are answered at once, and the rest after its commit. Most clients wait
//! for all replies to what they have sent together, so a second send only costs both sides a system
//! call and a segment. A client that sends while replies are pending gets no hold.

use std::collections::VecDeque;
use std::time::Duration;

use kvorum_core::Instant;

use super::{Connection, Connections, DEFERRED_BYTES_MAX};
use crate::clock;
use crate::frontends::Protocol as _;
use crate::request::Pause;

/// After this long, a slow disk or network no longer delays the first replies.
const HOLD_MAX: Duration = Duration::from_millis(2);

/// After a hold has expired, this many pipelines get none. Where commits are slow, a hold saves no
/// send, and delays the reads that a proxy has sent together with another caller's write.
const PIPELINES_SKIPPED: u8 = u8::MAX;

impl Connection {
    /// Whether its output waits for its pending replies.
    #[inline]
    pub fn holds_output(&self) -> bool {
        self.held_until.is_some() && self.can_hold()
    }

    /// Lets the next flush send its output.
    pub fn end_hold(&mut self) {
        self.held_until = None;
    }

    #[inline]
    fn can_hold(&self) -> bool {
        self.frontend.expects_reply_soon()
            && (1..DEFERRED_BYTES_MAX).contains(&self.outbox.len())
            && matches!(self.pause, Pause::NeedMore { .. })
            && self.is_open()
    }
}

/// Starts holds, and ends those that expire.
#[derive(Default)]
pub struct Holds {
    /// Connections and their deadlines, in order. Some of the holds may have ended.
    deadlines: VecDeque<(u64, Instant)>,
    /// The number of pipelines to skip before the next hold.
    skipped: u8,
}

impl Holds {
    /// Holds the output of a connection that had no pending reply before its last input.
    #[inline]
    pub fn start(&mut self, connection: &mut Connection) {
        if !connection.can_hold() {
            return;
        }
        if let Some(left) = self.skipped.checked_sub(1) {
            self.skipped = left;
            return;
        }
        let deadline = clock::monotonic().after(HOLD_MAX);
        connection.held_until = Some(deadline);
        self.deadlines.push_back((connection.id(), deadline));
    }

    /// Returns when the next hold expires.
    pub fn deadline(&self) -> Instant {
        self.deadlines.front().map_or(Instant::NEVER, |(_, deadline)| *deadline)
    }

    /// Marks the connections whose hold has expired for the next flush.
    pub fn release(&mut self, now: Instant, connections: &mut Connections) {
        while let Some(&(id, deadline)) = self.deadlines.front() {
            let is_held = connections.get(id).is_some_and(|it| it.held_until == Some(deadline));
            if is_held && now < deadline {
                break;
            }
            self.deadlines.pop_front();
            if is_held && let Some(connection) = connections.mark_dirty(id) {
                connection.end_hold();
                self.skipped = PIPELINES_SKIPPED;
            }
        }
    }
}
