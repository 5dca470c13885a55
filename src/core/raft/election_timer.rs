//! The randomized election timer (Raft paper, section 5.2).

use std::ops::Range;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::SmallRng;

use crate::time::Instant;

/// Maximum random delay before an election when the leader's process is known to be dead. Long
/// enough to avoid split votes, and short enough for clients not to notice.
const LOST_LEADER_WAIT_MAX: Duration = Duration::from_millis(20);

/// Maximum random delay before retrying an election that may soon succeed.
const RETRY_WAIT_MAX: Duration = Duration::from_millis(100);

/// Decides when a node that is not the leader starts an election.
#[derive(Debug)]
pub(crate) struct ElectionTimer {
    timeout: Duration,
    /// `None` before the timer is first started.
    deadline: Option<Instant>,
    /// The current term and vote were not yet durable at the last tick.
    is_suspended: bool,
}

impl ElectionTimer {
    /// Creates a timer that is not started yet.
    pub(crate) fn new(timeout: Duration) -> ElectionTimer {
        ElectionTimer { timeout, deadline: None, is_suspended: false }
    }

    /// Returns when the timer expires, or `None` before it is first started.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// Restarts the timer with a random value in `[T, 2T)`, which makes split votes rare.
    pub(crate) fn restart(&mut self, now: Instant, rng: &mut SmallRng) {
        self.start(now, self.timeout..self.timeout * 2, rng);
    }

    /// Lets the timer expire almost immediately, because the leader is dead.
    pub(crate) fn expire_soon(&mut self, now: Instant, rng: &mut SmallRng) {
        self.start(now, Duration::ZERO..LOST_LEADER_WAIT_MAX, rng);
    }

    /// Shortens the timer, because the next attempt may succeed.
    pub(crate) fn retry_soon(&mut self, now: Instant, rng: &mut SmallRng) {
        self.start(now, LOST_LEADER_WAIT_MAX..RETRY_WAIT_MAX, rng);
    }

    fn start(&mut self, now: Instant, wait: Range<Duration>, rng: &mut SmallRng) {
        self.deadline = Some(now.after(rng.random_range(wait)));
    }

    /// Lets the timer expire at a fixed time.
    pub(crate) fn expire_at(&mut self, deadline: Instant) {
        self.deadline = Some(deadline);
    }

    /// Returns to the state before the first start, if the timer still has this deadline.
    pub(crate) fn cancel(&mut self, deadline: Instant) {
        self.deadline.take_if(|own| *own == deadline);
    }

    /// Stops the timer on a node that no longer campaigns.
    pub(crate) fn stop(&mut self) {
        self.deadline = Some(Instant::NEVER);
    }

    /// Suspends the timer until the vote is durable and the requests are sent. Otherwise a node
    /// with a slow disk would keep starting elections and never finish one.
    pub(crate) fn suspend(&mut self) {
        self.is_suspended = true;
    }

    /// Restarts the timer if it was suspended.
    pub(crate) fn resume(&mut self, now: Instant, rng: &mut SmallRng) {
        if std::mem::take(&mut self.is_suspended) {
            self.restart(now, rng);
        }
    }
}
