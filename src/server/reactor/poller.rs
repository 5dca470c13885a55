//! Waits for events between turns, by busy polling or in the kernel.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use kvorum_core::Instant;
use mio::{Events, Poll, Registry, Token, Waker};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::Fatal;
use crate::busy_poll::BusyPoll;
use crate::clock;

/// The reactor's epoll instance and its busy-polling state.
pub struct Poller {
    poll: Poll,
    waker: Arc<Waker>,
    busy_poll: BusyPoll,
    /// Whether writes were in flight at the end of the previous turn.
    had_writes: bool,
}

impl Poller {
    /// Creates a poller whose waker produces events with the token `waker`.
    pub fn new(waker: Token) -> io::Result<Poller> {
        let poll = Poll::new()?;
        let waker = Arc::new(Waker::new(poll.registry(), waker)?);
        Ok(Poller { poll, waker, busy_poll: BusyPoll::default(), had_writes: false })
    }

    /// Returns the registry for sockets.
    pub fn registry(&self) -> &Registry {
        self.poll.registry()
    }

    /// Returns the waker with which other threads interrupt the poll.
    pub fn waker(&self) -> &Arc<Waker> {
        &self.waker
    }

    /// Returns `window` while writes are in flight, and once after their replies, because their
    /// clients are about to write again. Call it once per turn.
    pub fn busy_poll_window(&mut self, has_writes: bool, window: Duration) -> Option<Duration> {
        let had_writes = std::mem::replace(&mut self.had_writes, has_writes);
        (has_writes || had_writes).then_some(window)
    }

    /// Polls without sleeping, for at most `window`. Returns whether that ended the wait.
    pub fn busy_poll(
        &mut self,
        events: &mut Events,
        window: Option<Duration>,
    ) -> Result<bool, Fatal> {
        let Some(window) = window else { return Ok(false) };
        let polled = self.busy_poll.wait(window, || {
            let polled = self.poll.poll(events, Some(Duration::ZERO));
            (polled.is_err() || !events.is_empty()).then_some(polled)
        });
        polled.map_or(Ok(false), |polled| ignore_interrupt(polled, events).map(|()| true))
    }

    /// Sleeps until an event occurs, `timeout` elapses, or `precise_deadline` is reached.
    pub fn wait(
        &mut self,
        events: &mut Events,
        timeout: Option<Duration>,
        precise_deadline: Option<Instant>,
    ) -> Result<(), Fatal> {
        let polled = match precise_deadline {
            None => self.poll.poll(events, timeout),
            Some(until) => {
                let left = until.since(clock::monotonic()).min(timeout.unwrap_or(Duration::MAX));
                self.wait_precisely(events, left)
            }
        };
        ignore_interrupt(polled, events)
    }

    /// Avoids mio's rounding up to milliseconds, which can be several disk syncs.
    fn wait_precisely(&mut self, events: &mut Events, timeout: Duration) -> io::Result<()> {
        if !timeout.is_zero() {
            let timeout = Timespec::try_from(timeout).expect("a group commit delay is short");
            poll(&mut [PollFd::new(self.poll.registry(), PollFlags::IN)], Some(&timeout))?;
        }
        self.poll.poll(events, Some(Duration::ZERO))
    }
}

/// Treats a poll that a signal has interrupted as one without events.
fn ignore_interrupt(polled: io::Result<()>, events: &mut Events) -> Result<(), Fatal> {
    match polled {
        Err(error) if error.kind() == ErrorKind::Interrupted => {
            events.clear();
            Ok(())
        }
        other => other.map_err(Fatal::Poll),
    }
}
