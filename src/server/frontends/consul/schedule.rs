//! Limits the work for long responses in each turn, and their memory.
//!
//! The oldest request goes first. So few responses are in memory at a time, and the later clients
//! of a blocking query find its response in the cache. The later requests run only while the first
//! one waits for the disk or for memory.
//!
//! Incomplete responses count toward `--client-output-max`, above which the server disconnects slow
//! clients. To stay below it, the first response gets at most six eighths, and the later ones share
//! one eighth. So the first can always grow once the unread output fits in the last eighth.

use std::collections::BTreeMap;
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
const SLICE_MAX: Duration = Duration::from_secs(1);

/// A request of this age no longer waits for memory.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(30);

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
    TimedOut,
}

pub struct Entry {
    connection: u64,
    variant: Option<String>,
    deadline: Instant,
    bytes: usize,
    pub turn: Turn,
    /// Whether it has waited for memory since its last slice.
    pub was_delayed: bool,
}

/// The requests with long responses, by their tickets.
#[derive(Default)]
pub struct Schedule {
    entries: BTreeMap<u64, Entry>,
    bytes: usize,
    /// The JSON of the largest value, by which a slice can exceed its size.
    element_bytes_max: usize,
    awaits_memory: bool,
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
        self.awaits_memory && !self.entries.is_empty()
    }

    /// Adds a request, and returns its ticket.
    pub fn add(&mut self, now: Instant, connection: u64, variant: Option<String>) -> u64 {
        let ticket = self.entries.last_key_value().map_or(0, |(last, _)| last + 1);
        let (deadline, turn) = (now.after(MEMORY_TIMEOUT), Turn::Waiting);
        self.entries.insert(
            ticket,
            Entry { connection, variant, deadline, bytes: 0, turn, was_delayed: false },
        );
        ticket
    }

    pub fn get(&self, ticket: u64) -> &Entry {
        &self.entries[&ticket]
    }

    pub fn remove(&mut self, ticket: u64) {
        self.bytes -= self.entries.remove(&ticket).expect("the ticket is in use").bytes;
        self.next_turn = Instant::default();
    }

    /// Lets a request that holds this much memory wait for its turn.
    pub fn wait(&mut self, ticket: u64, bytes: usize) {
        let entry = self.entries.get_mut(&ticket).expect("the ticket is in use");
        self.bytes = self.bytes - entry.bytes + bytes;
        (entry.bytes, entry.turn, entry.was_delayed) = (bytes, Turn::Waiting, false);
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
        if now < self.deadline() || std::mem::replace(&mut self.last_turn, now) == now {
            return;
        }
        (self.next_turn, self.awaits_memory) = (now.after(RETRY_INTERVAL), false);
        let (free, eighth) = (limit.saturating_sub(used), limit / 8);
        let has_little_unread = used.saturating_sub(self.bytes) <= eighth;
        let reserve = self.element_bytes_max.clamp(eighth, limit / 2);
        let (mut later_bytes, mut spent, mut is_first) = (self.bytes, 0, true);
        for (position, entry) in self.entries.values_mut().enumerate() {
            later_bytes -= if is_first { entry.bytes } else { 0 };
            if entry.turn != Turn::Waiting {
                is_first &=
                    !matches!(entry.turn, Turn::Granted { at, .. } if now.since(at) <= SLICE_MAX);
                continue;
            }
            let cached = cache.body_len(entry.variant.as_deref());
            let growth = spent + cached.unwrap_or(SLICE_BYTES);
            let left = free.min(eighth.saturating_sub(later_bytes));
            let fits = entry.bytes + growth <= (left / SHARE_DIVISOR).max(left.min(TURN_BYTES))
                || is_first && growth + reserve <= free
                || position == 0 && has_little_unread;
            self.awaits_memory |= std::mem::take(&mut is_first) && !fits;
            if !fits && now < entry.deadline {
                entry.was_delayed = true;
                continue;
            }
            entry.turn = if fits { Turn::Granted { at: now, cached } } else { Turn::TimedOut };
            woken.push(entry.connection);
            self.next_turn = now;
            spent += cached.unwrap_or(TURN_BYTES);
            if spent >= TURN_BYTES {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;
    const LIMIT: usize = 80 * MIB;

    /// Requests whose tickets equal their connections. A turn takes a millisecond.
    #[derive(Default)]
    struct Model {
        schedule: Schedule,
        now: Instant,
        /// The sizes of the responses.
        sizes: Vec<usize>,
        unread: usize,
        /// The clients read so many bytes in each turn.
        rate: usize,
        /// The last slices of so many responses wait for the disk.
        stalled: u64,
    }

    impl Model {
        fn new(mebibytes: &[usize], rate: usize) -> Model {
            let mut model = Model {
                sizes: mebibytes.iter().map(|it| it * MIB).collect(),
                rate,
                ..Model::default()
            };
            (0..mebibytes.len() as u64).for_each(|id| _ = model.schedule.add(model.now, id, None));
            model
        }

        /// Returns the requests that have completed, and those that have timed out.
        fn run(&mut self, turns: usize) -> (Vec<u64>, Vec<u64>) {
            let (mut completed, mut failed, schedule) =
                (Vec::new(), Vec::new(), &mut self.schedule);
            for _ in 0..turns {
                let (used, mut woken) = (schedule.bytes + self.unread, Vec::new());
                assert!(used <= LIMIT);
                self.now = self.now.after(Duration::from_millis(1));
                schedule.advance(self.now, (used, LIMIT), &Cache::default(), &mut woken);
                self.unread = self.unread.saturating_sub(self.rate);
                for id in woken {
                    let bytes = schedule.get(id).bytes + SLICE_BYTES;
                    if schedule.get(id).turn == Turn::TimedOut {
                        schedule.remove(id);
                        failed.push(id);
                    } else if bytes < self.sizes[usize::try_from(id).unwrap()] {
                        schedule.wait(id, bytes);
                    } else if id >= self.stalled {
                        schedule.remove(id);
                        completed.push(id);
                        self.unread += bytes;
                    }
                }
            }
            (completed, failed)
        }
    }

    #[test]
    fn the_largest_responses_do_not_wait_for_fast_clients() {
        assert_eq!(Model::new(&[60; 3], MIB).run(3 * 60 * MIB / SLICE_BYTES).0, [0, 1, 2]);
    }

    #[test]
    fn a_short_response_passes_those_that_wait_for_slow_clients() {
        assert_eq!(Model::new(&[60, 60, 60, 1], 10 << 10).run(20_000).0, [0, 3, 1, 2]);
    }

    #[test]
    fn responses_that_fit_pass_a_stalled_one() {
        let mut model = Model { stalled: 1, ..Model::new(&[30, 30, 1], MIB) };
        assert_eq!(model.run(500).0, [2]);
        assert_eq!(model.run(1000).0, [1]);
    }

    #[test]
    fn a_wait_for_memory_times_out() {
        for mut model in
            [Model::new(&[50; 3], 0), Model { stalled: 3, ..Model::new(&[50; 3], MIB) }]
        {
            assert!(model.run(29_000).1.is_empty() && model.schedule.awaits_memory());
            assert_eq!(model.run(2000).1, [1, 2]);
            assert!(!model.schedule.awaits_memory());
        }
    }
}
