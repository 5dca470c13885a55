//! Waiting between turns: the poll timeout and busy polling.

use std::io;
use std::time::Duration;

use kvorum_protocol::limits::RETIREMENT;
use mio::Events;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::Reactor;
use crate::core::Instant;
use crate::server::busy_poll::BusyPoll;
use crate::server::clock;
use crate::server::peer::Peers;

/// The poll timeout during shutdown.
const FINISH_POLL: Duration = Duration::from_millis(10);

/// The reactor's busy-polling state.
#[derive(Debug, Default)]
pub(super) struct Wakefulness {
    /// The polling window, derived from the last log group.
    pub(super) window: Duration,
    /// Writes were in flight at the end of the previous turn.
    had_writes: bool,
    busy_poll: BusyPoll,
}

impl Reactor {
    /// Waits for events until the next deadline.
    pub(super) fn await_events(&mut self, events: &mut Events) -> io::Result<()> {
        if let Some(polled) = self.stay_awake(events) {
            return polled;
        }
        let timeout = self.sleep_for();
        let Some(until) = self.group_commit.deadline() else {
            return self.poll.poll(events, timeout);
        };
        // mio rounds up to milliseconds, which is several syncs.
        let left = until.since(clock::monotonic()).min(timeout.unwrap_or(Duration::MAX));
        if !left.is_zero() {
            let left = Timespec::try_from(left).expect("a batch gathers for a moment");
            poll(&mut [PollFd::new(self.poll.registry(), PollFlags::IN)], Some(&left))?;
        }
        self.poll.poll(events, Some(Duration::ZERO))
    }

    /// Busy-polls while writes are in flight, and once after their replies.
    fn stay_awake(&mut self, events: &mut Events) -> Option<io::Result<()>> {
        let has_writes = self.log.is_busy() || self.node.writers().waiting > 0;
        let had_writes = std::mem::replace(&mut self.wakefulness.had_writes, has_writes);
        if !has_writes && !had_writes {
            return None;
        }
        let window = self.wakefulness.window.min(self.sleep_for().unwrap_or(Duration::MAX));
        self.wakefulness.busy_poll.wait(window, || {
            let polled = self.poll.poll(events, Some(Duration::ZERO));
            (polled.is_err() || !events.is_empty()).then_some(polled)
        })
    }

    /// Returns the poll timeout.
    fn sleep_for(&mut self) -> Option<Duration> {
        let has_peer_work = self.peers.as_ref().is_some_and(Peers::has_work);
        if !self.queue.is_empty() || has_peer_work || self.snapshots.has_work() {
            return Some(Duration::ZERO);
        }
        if self.stopping {
            return Some(FINISH_POLL);
        }
        let never = Instant::NEVER;
        let deadline = self
            .node
            .deadline()
            .min(self.group_commit.deadline().unwrap_or(self.log.growth_ends(&self.node)))
            .min(self.snapshots.deadline())
            .min(self.peers.as_ref().map_or(never, Peers::deadline))
            .min(self.accept_at.unwrap_or(never))
            .min(self.retired_at.map_or(never, |at| at.after(RETIREMENT)))
            .min(self.sweep_at.unwrap_or(never))
            .min(self.pubsub.deadline())
            .min(self.server.users.logins.deadline())
            .min(self.backlog_at.unwrap_or(never))
            .min(self.slowed_until.unwrap_or(never));
        if deadline == never && self.responder.is_none() {
            return None;
        }
        let now = clock::monotonic();
        self.server.end_turn(now);
        (deadline < never).then(|| deadline.since(now))
    }
}
