//! Grants and revokes the memory for the long responses of services, limits their work in each
//! turn, and chooses the clients that are evicted for them.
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

use kvorum_core::Instant;

/// A turn renders one slice, or sends cached responses up to this size.
const TURN_BYTES: usize = 1 << 20;

/// A later response may use this fraction of the shared memory that is left, or `TURN_BYTES`. So a
/// short response passes the long ones.
const SHARE_DIVISOR: usize = 4;

/// When a slice takes longer, as on a stalled disk, the next request counts as the first.
const SLICE_MAX: Duration = Duration::from_secs(3);

/// A request fails once the first one has waited for memory this long since its arrival.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(30);

/// In a shutdown, requests fail after this time, while their clients can still get a response.
const DRAIN_MAX: Duration = Duration::from_millis(200);

/// The interval at which the requests that wait for memory are examined.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// A client that is stalled for this long loses its memory to a response that waits for it.
const STALL_MAX: Duration = Duration::from_secs(5);

/// Returns the length of the cached response for a variant.
type CachedBytes<'a> = &'a dyn Fn(Option<&str>) -> Option<usize>;

/// A client with unread output. Clients are ordered by its size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Unread {
    pub bytes: usize,
    pub connection: u64,
    /// Since when it has accepted none of its output.
    pub stalled_since: Option<Instant>,
}

/// Returns the output that stalled clients may keep while a response waits for memory.
fn stalled_bytes_max(limit: usize) -> usize {
    limit / 8
}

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
pub enum Grant {
    Waiting,
    /// It may render a slice, or send a cached response of this length.
    Active {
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

/// A request with a long response.
#[derive(Debug)]
pub struct Entry {
    connection: u64,
    variant: Option<String>,
    /// The value of `OutputMemory::shortage` at its arrival.
    arrival: Duration,
    bytes: usize,
    slice_bytes: usize,
    normal_slice_bytes: usize,
    size: Size,
    was_preempted: bool,
    pub grant: Grant,
    /// Whether it has waited for memory since its last slice. The next one must then have the
    /// normal size.
    pub was_delayed: bool,
}

impl Entry {
    fn is_stalled(&self, now: Instant) -> bool {
        match self.grant {
            Grant::Waiting => false,
            Grant::Active { at, .. } => now.since(at) > SLICE_MAX,
            Grant::Preempted | Grant::TimedOut => true,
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

    fn wake(&mut self, grant: Grant, woken: &mut Vec<u64>) {
        self.grant = grant;
        self.was_preempted |= grant == Grant::Preempted;
        woken.push(self.connection);
    }
}

/// The eviction of a client that did not read.
#[derive(Clone, Copy, Debug, Default)]
struct Eviction {
    /// The value of `OutputMemory::shortage` at that time.
    at: Duration,
    /// The size class of its unread output.
    size_class: u32,
}

/// The requests with long responses, by their tickets.
#[derive(Debug, Default)]
pub struct OutputMemory {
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

impl OutputMemory {
    pub fn new(value_bytes_max: usize) -> OutputMemory {
        OutputMemory { element_bytes_max: value_bytes_max / 3 * 4, ..OutputMemory::default() }
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether the first request waits for memory.
    pub fn awaits_memory(&self) -> bool {
        self.awaits_memory
    }

    /// Keeps those of the ascending `clients` that must be evicted for a waiting request. Clients
    /// with little output are spared, because they free little.
    pub fn choose_evictions(&mut self, now: Instant, limit: usize, clients: &mut Vec<Unread>) {
        clients.retain(|it| it.stalled_since.is_some_and(|at| now.since(at) > STALL_MAX));
        let mut total = 0;
        clients.retain(|client| {
            total += client.bytes;
            total > stalled_bytes_max(limit)
        });
        if let Some(largest) = clients.last() {
            self.note_eviction(largest.bytes);
        }
    }

    fn note_eviction(&mut self, bytes: usize) {
        self.last_eviction = Eviction { at: self.shortage, size_class: size_class(bytes) };
    }

    /// Ends the requests that delay the shutdown.
    pub fn drain(&mut self, now: Instant, woken: &mut Vec<u64>) {
        if now >= *self.drain_end.get_or_insert(now.after(DRAIN_MAX)) {
            let open = self.entries.values_mut().filter(|it| it.grant != Grant::TimedOut);
            open.for_each(|entry| entry.wake(Grant::TimedOut, woken));
        }
    }

    /// Adds a request whose slices normally have this size, and returns its ticket.
    pub fn add(&mut self, connection: u64, variant: Option<String>, slice_bytes: usize) -> u64 {
        let ticket = self.entries.last_key_value().map_or(0, |(last, _)| last + 1);
        self.entries.insert(
            ticket,
            Entry {
                connection,
                variant,
                arrival: self.shortage,
                bytes: 0,
                slice_bytes,
                normal_slice_bytes: slice_bytes,
                size: Size::Unknown,
                was_preempted: false,
                grant: Grant::Waiting,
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

    /// Removes the requests of a connection that is closing.
    pub fn close(&mut self, connection: u64) {
        while let Some((&ticket, _)) = self.entries.iter().find(|it| it.1.connection == connection)
        {
            self.remove(ticket);
        }
    }

    /// Lets a request wait for its turn. It holds `bytes`, and its next slice adds `slice_bytes`.
    pub fn wait(&mut self, ticket: u64, bytes: usize, slice_bytes: usize) {
        let entry = self.entries.get_mut(&ticket).expect("the ticket is in use");
        self.bytes = self.bytes - entry.bytes + bytes;
        entry.bytes = bytes;
        entry.slice_bytes = slice_bytes;
        entry.grant = Grant::Waiting;
        entry.was_delayed = false;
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
        used: usize,
        limit: usize,
        cached_bytes: CachedBytes<'_>,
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
            self.grant(&mut first, now, used, limit, cached_bytes, woken);
            self.entries.insert(ticket, first);
        }
        self.next_turn = if woken.len() > woken_before { now } else { now.after(RETRY_INTERVAL) };
        self.check_invariants();
    }

    /// Checks the total, and that no client is evicted unless a request waits for its memory.
    fn check_invariants(&self) {
        assert_eq!(self.bytes, self.entries.values().map(|it| it.bytes).sum::<usize>());
        let is_delayed = |it: &Entry| it.grant == Grant::Waiting && it.was_delayed;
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
        used: usize,
        limit: usize,
        cached_bytes: CachedBytes<'_>,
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
        for (is_first, entry) in all.filter(|(_, it)| it.grant == Grant::Waiting) {
            let cached = cached_bytes(entry.variant.as_deref());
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
                entry.wake(Grant::Active { at: now, cached }, woken);
                spent += cached.unwrap_or(TURN_BYTES);
            } else if self.shortage >= entry.arrival + MEMORY_TIMEOUT {
                entry.wake(Grant::TimedOut, woken);
            } else if blocks_short_ones {
                entry.wake(Grant::Preempted, woken);
                later_bytes -= entry.bytes;
            } else {
                entry.was_delayed = true;
                entry.slice_bytes = entry.normal_slice_bytes;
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
            && matches!(largest.grant, Grant::Waiting | Grant::Active { .. })
        {
            largest.wake(Grant::Preempted, woken);
        }
    }
}

#[cfg(test)]
mod tests;
