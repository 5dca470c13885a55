//! Virtual time, the clocks of a node, and the event queue.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;

use kvorum_core::{Instant, Now};

/// Nanoseconds since the beginning of the world.
pub type Time = u64;

pub const MICROSECOND: Time = 1_000;
pub const MILLISECOND: Time = 1_000_000;
pub const SECOND: Time = 1_000_000_000;

/// The wall-clock time at which every run begins, in 2027.
const WALL_START_MS: u64 = 1_800_000_000_000;

/// Returns the reading of a correct wall clock.
pub fn right_ms(time: Time) -> u64 {
    WALL_START_MS + time / MILLISECOND
}

/// A node's two clocks: a monotonic clock that drifts, and a wall clock that also jumps.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    /// Nanoseconds of the monotonic clock per 1000 of the world: 800 to 1200.
    pub pace: u64,
    /// How far the wall clock is off.
    pub wall_offset_ms: i64,
    /// How long the machine was suspended, which stops only the monotonic clock.
    pub suspended: Time,
}

impl Clock {
    pub fn now(&self, time: Time) -> Now {
        let wall_ms = right_ms(time).saturating_add_signed(self.wall_offset_ms);
        Now { monotonic: Instant((time - self.suspended) / 1000 * self.pace), wall_ms }
    }

    /// The first time at which the node's monotonic clock shows `instant`.
    pub fn time_of(&self, instant: Instant) -> Option<Time> {
        let running = instant.0.div_ceil(self.pace).saturating_mul(1000);
        (instant != Instant::NEVER).then(|| running.saturating_add(self.suspended))
    }
}

/// Events by time; those of one moment in the order in which they were scheduled.
pub struct Queue<E> {
    heap: BinaryHeap<Reverse<Scheduled<E>>>,
    scheduled: u64,
}

struct Scheduled<E> {
    at: Time,
    number: u64,
    event: E,
}

impl<E> Queue<E> {
    pub fn new() -> Queue<E> {
        Queue { heap: BinaryHeap::new(), scheduled: 0 }
    }

    pub fn push(&mut self, at: Time, event: E) {
        self.scheduled += 1;
        self.heap.push(Reverse(Scheduled { at, number: self.scheduled, event }));
    }

    /// Removes the next event, unless it comes after `end`.
    pub fn pop_until(&mut self, end: Time) -> Option<(Time, E)> {
        self.heap.peek().filter(|Reverse(next)| next.at <= end)?;
        self.heap.pop().map(|Reverse(next)| (next.at, next.event))
    }
}

impl<E> Scheduled<E> {
    fn key(&self) -> (Time, u64) {
        (self.at, self.number)
    }
}

impl<E> PartialEq for Scheduled<E> {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl<E> Eq for Scheduled<E> {}

impl<E> PartialOrd for Scheduled<E> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<E> Ord for Scheduled<E> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.key().cmp(&other.key())
    }
}
