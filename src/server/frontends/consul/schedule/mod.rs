//! Limits the work for long responses in each turn, and their memory.
//!
//! The oldest request goes first. So few responses are in memory at a time, and the later clients
//! of a blocking query find its response in the cache. The later requests run only while the first
//! one waits for the disk or for memory.
//!
//! Each client that does not read blocks the queue until it is evicted, and more of them may
//! follow. So an eviction lets the queued requests with smaller responses go first. Later requests
//! keep their order, or they could starve the large ones.
//!
//! Incomplete responses count toward `--client-output-max`, above which the server disconnects slow
//! clients. To stay below it, the first response gets at most six eighths, and the later ones share
//! one eighth. So the first can always grow once the unread output fits in the last eighth. A
//! response that holds memory which another one needs, and is not the first, is *preempted*.

use std::collections::BTreeMap;
use std::time::Duration;
use std::{iter, mem};

use kvorum_consul::SLICE_BYTES;
use kvorum_core::Instant;

use super::cache::Cache;
use crate::service::stalled_bytes_max;

/// A turn renders one slice, or sends cached responses up to this size.
const TURN_BYTES: usize = 1 << 20;

/// A later response may use this fraction of the shared memory that is left, or `TURN_BYTES`. So a
/// short response passes the long ones.
const SHARE_DIVISOR: usize = 4;

/// When a slice takes longer, as on a stalled disk, the next request counts as the first.
const SLICE_MAX: Duration = Duration::from_secs(3);

/// A request fails once the schedule has waited for memory this long since its arrival.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(30);

/// In a shutdown, requests fail after this time, while their clients can still get a response.
const DRAIN_MAX: Duration = Duration::from_millis(200);

/// The interval at which the requests that wait for memory are examined.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// Returns the most memory for one response.
pub fn response_bytes_max(limit: usize) -> usize {
    limit - stalled_bytes_max(limit) - shared_bytes_max(limit)
}

/// Returns the memory for all responses but the first.
fn shared_bytes_max(limit: usize) -> usize {
    limit / 8
}

/// Groups responses of a similar size, which keep their order.
fn size_class(bytes: usize) -> u32 {
    bytes.max(1).ilog2()
}

/// The state of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Turn {
    Waiting,
    /// It may render a slice, or send a cached response of this length.
    Granted {
        at: Instant,
        cached: Option<usize>,
    },
    /// It must free its memory. It starts again when it is the first.
    Preempted,
    TimedOut,
}

/// The memory that a complete response needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Size {
    Unknown,
    Estimated(usize),
    /// It has no estimate, and has outgrown the shared memory.
    Large,
}

pub struct Entry {
    connection: u64,
    variant: Option<String>,
    /// The value of `Schedule::shortage` at its arrival.
    arrival: Duration,
    bytes: usize,
    slice_bytes: usize,
    size: Size,
    was_preempted: bool,
    pub turn: Turn,
    /// Whether it has waited for memory since its last slice. The next one must then have the
    /// normal size.
    pub was_delayed: bool,
}

impl Entry {
    fn is_stalled(&self, now: Instant) -> bool {
        match self.turn {
            Turn::Waiting => false,
            Turn::Granted { at, .. } => now.since(at) > SLICE_MAX,
            Turn::Preempted | Turn::TimedOut => true,
        }
    }

    /// Returns the size by which it may pass older requests.
    fn passing_bytes(&self, limit: usize) -> usize {
        match self.size {
            Size::Unknown => shared_bytes_max(limit),
            Size::Estimated(bytes) => bytes,
            Size::Large => usize::MAX,
        }
    }

    /// Returns the memory that must be free for it to continue.
    fn missing_bytes(&self) -> usize {
        let Size::Estimated(bytes) = self.size else {
            return self.slice_bytes;
        };
        bytes.saturating_sub(self.bytes).max(self.slice_bytes)
    }

    fn wake(&mut self, turn: Turn, woken: &mut Vec<u64>) {
        self.turn = turn;
        self.was_preempted |= turn == Turn::Preempted;
        woken.push(self.connection);
    }
}

/// The eviction of a client that did not read.
#[derive(Clone, Copy, Default)]
struct Eviction {
    /// The value of `Schedule::shortage` at that time.
    at: Duration,
    /// The size class of its unread output.
    size_class: u32,
}

/// The requests with long responses, by their tickets.
#[derive(Default)]
pub struct Schedule {
    entries: BTreeMap<u64, Entry>,
    bytes: usize,
    /// The JSON of the largest value, by which a slice can exceed its size.
    element_bytes_max: usize,
    awaits_memory: bool,
    /// The total time for which that was true.
    shortage: Duration,
    last_eviction: Eviction,
    drain_end: Option<Instant>,
    last_turn: Instant,
    next_turn: Instant,
}

impl Schedule {
    pub fn new(value_bytes_max: usize) -> Schedule {
        Schedule { element_bytes_max: value_bytes_max / 3 * 4, ..Schedule::default() }
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether the first request waits for memory.
    pub fn awaits_memory(&self) -> bool {
        self.awaits_memory
    }

    /// Handles the eviction of a stalled client with so much unread output.
    pub fn on_eviction(&mut self, bytes: usize) {
        self.last_eviction = Eviction { at: self.shortage, size_class: size_class(bytes) };
    }

    /// Ends the requests that delay the shutdown.
    pub fn drain(&mut self, now: Instant, woken: &mut Vec<u64>) {
        if now >= *self.drain_end.get_or_insert(now.after(DRAIN_MAX)) {
            let open = self.entries.values_mut().filter(|it| it.turn != Turn::TimedOut);
            open.for_each(|entry| entry.wake(Turn::TimedOut, woken));
        }
    }

    /// Adds a request, and returns its ticket.
    pub fn add(&mut self, connection: u64, variant: Option<String>) -> u64 {
        let ticket = self.entries.last_key_value().map_or(0, |(last, _)| last + 1);
        self.entries.insert(
            ticket,
            Entry {
                connection,
                variant,
                arrival: self.shortage,
                bytes: 0,
                slice_bytes: SLICE_BYTES,
                size: Size::Unknown,
                was_preempted: false,
                turn: Turn::Waiting,
                was_delayed: false,
            },
        );
        ticket
    }

    pub fn get(&self, ticket: u64) -> &Entry {
        &self.entries[&ticket]
    }

    pub fn remove(&mut self, ticket: u64) {
        self.bytes -= self.entries.remove(&ticket).expect("the ticket is in use").bytes;
        self.awaits_memory &= !self.entries.is_empty();
        self.next_turn = Instant::default();
    }

    /// Lets a request wait for its turn. It holds `bytes`, and its next slice adds `slice_bytes`.
    pub fn wait(&mut self, ticket: u64, bytes: usize, slice_bytes: usize) {
        let entry = self.entries.get_mut(&ticket).expect("the ticket is in use");
        self.bytes = self.bytes - entry.bytes + bytes;
        (entry.bytes, entry.slice_bytes) = (bytes, slice_bytes);
        (entry.turn, entry.was_delayed) = (Turn::Waiting, false);
        self.next_turn = Instant::default();
    }

    /// Records an estimate of the memory for a request.
    pub fn estimate(&mut self, ticket: u64, bytes: usize) {
        self.entries.get_mut(&ticket).expect("the ticket is in use").size = Size::Estimated(bytes);
    }

    /// Returns the earliest time at which a connection may be woken.
    pub fn deadline(&self) -> Instant {
        if self.entries.is_empty() { Instant::NEVER } else { self.next_turn }
    }

    /// Adds the connections that may continue in this turn to `woken`. The output of all clients
    /// has `used` bytes.
    pub fn advance(
        &mut self,
        now: Instant,
        (used, limit): (usize, usize),
        cache: &Cache,
        woken: &mut Vec<u64>,
    ) {
        if now < self.deadline() || now == self.last_turn {
            return;
        }
        let elapsed = now.since(mem::replace(&mut self.last_turn, now));
        if mem::take(&mut self.awaits_memory) {
            self.shortage += elapsed;
        }
        let woken_before = woken.len();
        if let Some((ticket, mut first)) = self.take_first(now, limit) {
            self.update_sizes(&mut first, limit);
            self.grant(&mut first, now, (used, limit), cache, woken);
            self.entries.insert(ticket, first);
        }
        self.next_turn = if woken.len() > woken_before { now } else { now.after(RETRY_INTERVAL) };
        self.check_invariants();
    }

    /// Checks the total, and that no client is evicted unless a request waits for its memory.
    fn check_invariants(&self) {
        assert_eq!(self.bytes, self.entries.values().map(|it| it.bytes).sum::<usize>());
        let is_delayed = |it: &Entry| it.turn == Turn::Waiting && it.was_delayed;
        assert!(!self.awaits_memory || self.entries.values().any(is_delayed));
    }

    fn take_first(&mut self, now: Instant, limit: usize) -> Option<(u64, Entry)> {
        let mut ready = self.entries.iter().filter(|(_, it)| !it.is_stalled(now));
        let eviction = self.last_eviction;
        let (&ticket, _) = iter::once(ready.next()?)
            .chain(ready.take_while(|(_, it)| it.arrival < eviction.at))
            .min_by_key(|(_, it)| size_class(it.passing_bytes(limit)).min(eviction.size_class))?;
        self.entries.remove_entry(&ticket)
    }

    /// Updates the size of `first`, which the other clients of its query then need not find again.
    fn update_sizes(&mut self, first: &mut Entry, limit: usize) {
        if first.size == Size::Unknown && first.bytes >= shared_bytes_max(limit) {
            first.size = Size::Large;
        }
        for entry in self.entries.values_mut().take_while(|it| it.arrival < self.shortage) {
            if entry.size == Size::Unknown
                && entry.variant.is_some()
                && entry.variant == first.variant
            {
                entry.size = first.size;
            }
        }
    }

    /// Divides the turn and the memory between `first` and the requests in `entries`.
    fn grant(
        &mut self,
        first: &mut Entry,
        now: Instant,
        (used, limit): (usize, usize),
        cache: &Cache,
        woken: &mut Vec<u64>,
    ) {
        let (free, shared) = (limit.saturating_sub(used), shared_bytes_max(limit));
        let has_little_unread = used.saturating_sub(self.bytes) <= stalled_bytes_max(limit);
        // While all others keep to their eighths, the remaining six belong to the first response.
        let others_fit = has_little_unread && self.bytes - first.bytes <= shared;
        // Otherwise it needs a margin, because a slice can exceed its size by one value.
        let reserve = self.element_bytes_max.clamp(shared, limit / 2);
        let later = self.entries.values().filter(|it| !it.is_stalled(now));
        let (mut later_bytes, mut spent) = (later.map(|it| it.bytes).sum(), 0);
        let all = iter::once((true, first)).chain(self.entries.values_mut().map(|it| (false, it)));
        for (is_first, entry) in all.filter(|(_, it)| it.turn == Turn::Waiting) {
            let cached = cache.body_len(entry.variant.as_deref());
            entry.size = cached.map_or(entry.size, Size::Estimated);
            let growth = spent + cached.unwrap_or(entry.missing_bytes());
            let left = free.min(shared.saturating_sub(later_bytes));
            let share = (left / SHARE_DIVISOR).max(left.min(TURN_BYTES));
            // A preempted response looks short when it starts again, but would outgrow its share.
            let may_pass = cached.is_some() || !entry.was_preempted;
            let is_short = may_pass && entry.bytes + growth <= share;
            let fits_as_first = is_first && (others_fit || growth + reserve <= free);
            let blocks_short_ones = !is_first && entry.bytes > 0 && later_bytes > shared / 2;
            // Progress comes before the timeout, so that only a request without memory fails.
            if is_short || fits_as_first {
                entry.wake(Turn::Granted { at: now, cached }, woken);
                spent += cached.unwrap_or(TURN_BYTES);
            } else if self.shortage >= entry.arrival + MEMORY_TIMEOUT {
                entry.wake(Turn::TimedOut, woken);
            } else if blocks_short_ones {
                entry.wake(Turn::Preempted, woken);
                later_bytes -= entry.bytes;
            } else {
                (entry.was_delayed, entry.slice_bytes) = (true, SLICE_BYTES);
                self.awaits_memory |= is_first;
            }
            if spent >= TURN_BYTES {
                break;
            }
        }
        // With little unread output, no eviction can help, so a later response must give way.
        if self.awaits_memory
            && has_little_unread
            && let Some(largest) = self.entries.values_mut().max_by_key(|it| it.bytes)
            && matches!(largest.turn, Turn::Waiting | Turn::Granted { .. })
        {
            largest.wake(Turn::Preempted, woken);
        }
    }
}

#[cfg(test)]
mod tests;
