//! Limits the work for long responses in each turn, and their memory.
//!
//! The oldest request goes first. So few responses are in memory at a time, and the later clients
//! of a blocking query find its response in the cache. While it waits, the next one continues.
//!
//! Incomplete responses count toward `--client-output-max`, above which the server disconnects slow
//! clients. So they wait for memory:
//! - The *first* response may use all memory but a reserve.
//! - The others together may use a quarter of the limit, if it is free. Each gets only a share of
//!   the rest, so a shorter one passes the longer ones.
//! - If no memory is freed for [`PATIENCE`], the first response exceeds the limit. The server then
//!   disconnects the clients that do not read.
//! - A response that takes longer than that for a slice, as on a stalled disk, is not the first.

use std::collections::BTreeMap;
use std::time::Duration;

use kvorum_consul::SLICE_BYTES;
use kvorum_core::Instant;

use super::cache::Cache;

/// A turn renders one slice, or sends cached responses up to this size.
const TURN_BYTES: usize = 1 << 20;

/// The reserve is this fraction of the limit, and a share is this fraction of the rest.
const FRACTION: usize = 8;

/// The longest wait for a client or a disk that makes no progress.
const PATIENCE: Duration = Duration::from_secs(3);

/// The interval at which the requests that wait for memory are examined.
const RETRY_INTERVAL: Duration = Duration::from_millis(2);

struct Entry {
    connection: u64,
    variant: Option<String>,
    bytes: usize,
    /// The start of its slice; `None` while it waits for its turn.
    woken_at: Option<Instant>,
}

/// The first response's wait for memory: the most that has been free, and the timeout.
#[derive(Default)]
struct Shortage(Option<(usize, Instant)>);

impl Shortage {
    /// Whether enough memory is free, or the wait has timed out.
    fn ends(&mut self, now: Instant, free: usize, needed: usize) -> bool {
        self.0.take_if(|(former, _)| free >= needed.min(*former + SLICE_BYTES));
        free >= needed || now >= self.0.get_or_insert((free, now.after(PATIENCE))).1
    }
}

/// The requests with long responses, by their tickets.
#[derive(Default)]
pub struct Schedule {
    entries: BTreeMap<u64, Entry>,
    bytes: usize,
    shortage: Shortage,
    last_turn: Instant,
    next_turn: Instant,
}

impl Schedule {
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Adds a request, and returns its ticket.
    pub fn add(&mut self, connection: u64, variant: Option<String>) -> u64 {
        let ticket = self.entries.last_key_value().map_or(0, |(last, _)| last + 1);
        self.entries.insert(ticket, Entry { connection, variant, bytes: 0, woken_at: None });
        ticket
    }

    pub fn remove(&mut self, ticket: u64) {
        self.bytes -= self.entries.remove(&ticket).expect("the ticket is in use").bytes;
        if self.entries.is_empty() {
            self.shortage = Shortage::default();
        }
    }

    /// Lets a request that holds this much memory wait for its turn.
    pub fn wait(&mut self, ticket: u64, bytes: usize) {
        let entry = self.entries.get_mut(&ticket).expect("the ticket is in use");
        self.bytes = self.bytes - entry.bytes + bytes;
        (entry.bytes, entry.woken_at, self.next_turn) = (bytes, None, Instant::default());
    }

    pub fn is_waiting(&self, ticket: u64) -> bool {
        self.entries[&ticket].woken_at.is_none()
    }

    /// Returns when it may next wake a connection.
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
        if now < self.deadline() || std::mem::replace(&mut self.last_turn, now) == now {
            return;
        }
        // Otherwise the server has already disconnected the clients that do not read.
        let may_exceed = used.saturating_sub(self.bytes) <= limit;
        let (mut free, mut spent, mut is_first) = (limit.saturating_sub(used), 0, true);
        let mut others_bytes = self.bytes;
        self.next_turn = now.after(RETRY_INTERVAL);
        for entry in self.entries.values_mut() {
            if is_first {
                others_bytes -= entry.bytes;
            }
            if let Some(start) = entry.woken_at {
                is_first &= now.since(start) > PATIENCE;
                continue;
            }
            let cached =
                entry.variant.as_ref().and_then(|it| cache.get(it)).map(|it| it.1.body_len());
            let growth = cached.unwrap_or(SLICE_BYTES);
            let grows_as_first = std::mem::take(&mut is_first)
                && self.shortage.ends(now, free, growth + limit / FRACTION)
                && may_exceed;
            let share = free.min((limit / 4).saturating_sub(others_bytes)) / FRACTION;
            if grows_as_first || entry.bytes + growth <= share {
                (entry.woken_at, self.next_turn) = (Some(now), now);
                woken.push(entry.connection);
                free = free.saturating_sub(growth);
                spent += cached.unwrap_or(TURN_BYTES);
            }
            if spent >= TURN_BYTES {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a turn at each second, with a limit of 80 MiB, and so many MiB of unread output.
    /// Returns the connections that are woken, and which never return.
    fn run(responses: &[usize], unread: &[usize]) -> Vec<Option<u64>> {
        let mut schedule = Schedule::default();
        for (connection, mebibytes) in (0..).zip(responses) {
            let ticket = schedule.add(connection, None);
            schedule.wait(ticket, mebibytes << 20);
        }
        let turn = |(second, unread): (u64, &usize)| {
            let (now, mut woken) =
                (Instant::default().after(Duration::from_secs(second)), Vec::new());
            schedule.advance(
                now,
                (schedule.bytes + (unread << 20), 80 << 20),
                &Cache::default(),
                &mut woken,
            );
            assert!(woken.len() <= 1);
            woken.pop()
        };
        (1..).zip(unread).map(turn).collect()
    }

    #[test]
    fn a_stalled_response_delays_no_short_one_and_a_long_one_only_for_a_while() {
        assert_eq!(run(&[30, 5, 1], &[0; 5]), [Some(0), Some(2), None, None, Some(1)]);
    }

    #[test]
    fn later_responses_leave_most_of_the_memory_to_the_first() {
        assert_eq!(run(&[1; 21], &[0; 2]), [Some(0), None]);
    }

    #[test]
    fn a_response_waits_while_clients_read() {
        assert_eq!(run(&[30], &[45, 44, 43, 42, 41, 39]), [None, None, None, None, None, Some(0)]);
    }

    #[test]
    fn only_the_first_response_exceeds_the_limit_if_no_client_reads() {
        assert_eq!(run(&[20, 10, 0], &[45; 5]), [Some(2), None, None, Some(0), None]);
        assert_eq!(run(&[20], &[81; 5]), [None; 5]);
    }
}
