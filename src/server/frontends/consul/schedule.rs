//! Limits the work for long responses in each turn.
//!
//! The oldest request goes first. So few responses are in memory at a time, and the later clients
//! of a blocking query find its response in the cache. A request that waits for the disk or for its
//! client does not wait here, and so delays no other.

use std::collections::BTreeMap;

use kvorum_core::Instant;

use super::cache::Cache;

/// A turn renders one slice, or copies cached responses up to this size.
const TURN_BYTES: usize = 1 << 20;

/// While the incomplete responses exceed this size, only the oldest one grows.
const BYTES_SOFT: usize = 256 << 20;

struct Entry {
    connection: u64,
    variant: Option<String>,
    bytes: usize,
    is_waiting: bool,
}

/// The requests with long responses, by their tickets.
#[derive(Default)]
pub struct Schedule {
    entries: BTreeMap<u64, Entry>,
    bytes: usize,
    last_turn: Instant,
}

impl Schedule {
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Adds a request, and returns its ticket.
    pub fn add(&mut self, connection: u64, variant: Option<String>) -> u64 {
        let ticket = self.entries.last_key_value().map_or(0, |(last, _)| last + 1);
        self.entries.insert(ticket, Entry { connection, variant, bytes: 0, is_waiting: false });
        ticket
    }

    pub fn remove(&mut self, ticket: u64) {
        self.bytes -= self.entries.remove(&ticket).expect("the ticket is in use").bytes;
    }

    /// Lets a request that holds this much memory wait for its turn.
    pub fn wait(&mut self, ticket: u64, bytes: usize) {
        let entry = self.entries.get_mut(&ticket).expect("the ticket is in use");
        self.bytes = self.bytes - entry.bytes + bytes;
        (entry.bytes, entry.is_waiting) = (bytes, true);
    }

    pub fn is_waiting(&self, ticket: u64) -> bool {
        self.entries[&ticket].is_waiting
    }

    fn candidates_max(&self) -> usize {
        if self.bytes > BYTES_SOFT { 1 } else { usize::MAX }
    }

    /// Whether the next turn wakes a connection.
    pub fn has_work(&self) -> bool {
        self.entries.values().take(self.candidates_max()).any(|it| it.is_waiting)
    }

    /// Adds the connections that may continue in this turn to `woken`.
    pub fn advance(&mut self, now: Instant, cache: &Cache, woken: &mut Vec<u64>) {
        if std::mem::replace(&mut self.last_turn, now) == now {
            return;
        }
        let (candidates_max, mut spent) = (self.candidates_max(), 0);
        for entry in self.entries.values_mut().take(candidates_max).filter(|it| it.is_waiting) {
            entry.is_waiting = false;
            woken.push(entry.connection);
            let cached = entry.variant.as_ref().and_then(|it| cache.get(it));
            spent += cached.map_or(TURN_BYTES, |(_, response)| response.body.len());
            if spent >= TURN_BYTES {
                return;
            }
        }
    }
}
