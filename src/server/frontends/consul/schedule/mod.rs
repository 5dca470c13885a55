//! Limits the work for long responses in each turn, and their memory.
//!
//! The oldest request goes first. So few responses are in memory at a time, and the later clients
//! of a blocking query find its response in the cache. The later requests run only while the first
//! one waits for the disk or for memory.
//!
//! Incomplete responses count toward `--client-output-max`, above which the server disconnects slow
//! clients. To stay below it, the first response gets at most six eighths, and the later ones share
//! one eighth. So the first can always grow once the unread output fits in the last eighth. A
//! response that holds memory which another one needs, and is not the first, is *preempted*.

use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;

use kvorum_consul::SLICE_BYTES;
use kvorum_core::Instant;

use super::cache::Cache;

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
    limit / 8 * 6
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

pub struct Entry {
    connection: u64,
    variant: Option<String>,
    /// Its timeout, as a value of `Schedule::shortage`.
    deadline: Duration,
    bytes: usize,
    slice_bytes: usize,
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

    fn wake(&mut self, turn: Turn, woken: &mut Vec<u64>) {
        self.turn = turn;
        self.was_preempted |= turn == Turn::Preempted;
        woken.push(self.connection);
    }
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
        let (deadline, turn) = (self.shortage + MEMORY_TIMEOUT, Turn::Waiting);
        self.entries.insert(
            ticket,
            Entry {
                connection,
                variant,
                deadline,
                bytes: 0,
                slice_bytes: SLICE_BYTES,
                was_preempted: false,
                turn,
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
        let (free, eighth, woken_before) = (limit.saturating_sub(used), limit / 8, woken.len());
        let has_little_unread = used.saturating_sub(self.bytes) <= eighth;
        let reserve = self.element_bytes_max.clamp(eighth, limit / 2);
        let (mut first, mut later_bytes, mut spent) = (None, self.bytes, 0);
        for (ticket, entry) in &mut self.entries {
            let is_first = first.is_none();
            if is_first {
                later_bytes -= entry.bytes;
                first = (!entry.is_stalled(now)).then_some(*ticket);
            }
            if entry.turn != Turn::Waiting {
                continue;
            }
            let cached = cache.body_len(entry.variant.as_deref());
            let growth = spent + cached.unwrap_or(entry.slice_bytes);
            let left = free.min(eighth.saturating_sub(later_bytes));
            let is_short = entry.bytes + growth <= (left / SHARE_DIVISOR).max(left.min(TURN_BYTES))
                && (cached.is_some() || !entry.was_preempted);
            let is_alone = has_little_unread && self.bytes - entry.bytes <= eighth;
            if is_short || is_first && (is_alone || growth + reserve <= free) {
                entry.wake(Turn::Granted { at: now, cached }, woken);
                spent += cached.unwrap_or(TURN_BYTES);
            } else if self.shortage >= entry.deadline {
                entry.wake(Turn::TimedOut, woken);
            } else if !is_first && entry.bytes > 0 && later_bytes > eighth / 2 {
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
        if self.awaits_memory && has_little_unread {
            let others = self.entries.iter_mut().filter(|(ticket, _)| Some(**ticket) != first);
            if let Some((_, largest)) = others.max_by_key(|(_, it)| it.bytes)
                && matches!(largest.turn, Turn::Waiting | Turn::Granted { .. })
            {
                largest.wake(Turn::Preempted, woken);
            }
        }
        self.next_turn = if woken.len() > woken_before { now } else { now.after(RETRY_INTERVAL) };
    }
}

#[cfg(test)]
mod tests;
