//! The queue of paused connections that no event may wake.

use std::collections::VecDeque;
use std::time::Duration;

use kvorum_core::Instant;

/// Connections that are served again after an interval, at the latest.
pub struct RetryQueue {
    ids: VecDeque<u64>,
    interval: Duration,
    /// `NEVER` exactly while the queue is empty.
    deadline: Instant,
}

impl RetryQueue {
    /// Creates an empty queue.
    pub fn new(interval: Duration) -> RetryQueue {
        RetryQueue { ids: VecDeque::new(), interval, deadline: Instant::NEVER }
    }

    /// Whether no connection waits.
    pub fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    /// Returns the time of the next retry.
    pub fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Appends a connection. The first one starts the timer.
    pub fn push(&mut self, id: u64, now: impl FnOnce() -> Instant) {
        if self.ids.is_empty() {
            self.deadline = now().after(self.interval);
        }
        self.ids.push_back(id);
    }

    /// Removes the oldest connection. The last one stops the timer.
    pub fn pop(&mut self) -> Option<u64> {
        if self.ids.len() == 1 {
            self.deadline = Instant::NEVER;
        }
        self.ids.pop_front()
    }

    /// Removes a connection that an event has resumed.
    pub fn remove(&mut self, id: u64) {
        if let Some(at) = self.ids.iter().position(|it| *it == id) {
            self.ids.remove(at);
        }
        if self.ids.is_empty() {
            self.deadline = Instant::NEVER;
        }
    }

    /// Restarts the timer if it has expired, and returns whether it has.
    pub fn restart_if_expired(&mut self, now: Instant) -> bool {
        let has_expired = self.deadline <= now;
        if has_expired {
            self.deadline = now.after(self.interval);
        }
        has_expired
    }
}
