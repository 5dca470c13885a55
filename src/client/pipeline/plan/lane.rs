//! The requests in flight to one server.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use kvorum_protocol::binary::CONNECTION_ID;

use super::Taken;
use super::slots::SlotIndex;
use crate::options::{SEND_BUFFER_BYTES_MAX, TIMEOUT_PER_BYTE};

/// A server that owes a reply and is silent for this long is sent a PING.
const SILENCE_MAX: Duration = Duration::from_millis(500);

/// The connection counts as broken if the PING is unanswered for this long.
const PONG_MAX: Duration = Duration::from_millis(500);

/// An in-flight request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Entry {
    /// Answered or abandoned.
    Gone,
    /// A request.
    Request(SlotIndex),
    /// An OPEN_SESSION request.
    OpenSession,
    /// A liveness check.
    Ping,
    /// A MEMBERS request.
    Members,
}

/// The entries in flight to one server, in send order. Their ids are consecutive and wrap around,
/// skipping the reserved one.
#[derive(Debug)]
pub(super) struct Lane {
    entries: VecDeque<Entry>,
    /// The id of the first entry, which is not [`Entry::Gone`].
    first_id: u32,
    /// One request whose round trip is being measured.
    measured: Option<(u32, Instant)>,
    /// When the server last responded, or began to owe a reply.
    received_at: Option<Instant>,
    /// When the pending PING was sent.
    pinged_at: Option<Instant>,
    /// The bytes that the server may not have read yet.
    on_the_way: usize,
    /// A request was abandoned that the server may still read.
    has_forgotten: bool,
}

/// The action to take for a silent server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Silence {
    /// Wait until then.
    Short(Instant),
    /// Send a PING.
    Long,
    /// Close the connection.
    TooLong,
}

impl Lane {
    pub(super) fn new() -> Lane {
        Lane {
            entries: VecDeque::new(),
            first_id: 0,
            measured: None,
            received_at: None,
            pinged_at: None,
            on_the_way: 0,
            has_forgotten: false,
        }
    }

    /// Whether an answer is due.
    pub(super) fn is_asking(&self) -> bool {
        !self.entries.is_empty()
    }

    /// Adds an entry that is being sent, and returns its id.
    #[inline]
    pub(super) fn push(&mut self, entry: Entry, now: Instant) -> u32 {
        if self.entries.is_empty() {
            self.mark_alive(now);
        }
        let mut id = self.id_at(self.entries.len());
        if id == CONNECTION_ID {
            if self.entries.is_empty() {
                self.first_id = 0;
            } else {
                self.entries.push_back(Entry::Gone);
            }
            id = 0;
        }
        self.entries.push_back(entry);
        if self.measured.is_none() {
            self.measured = Some((id, now));
        }
        id
    }

    /// Returns the entry with this id; `None` if it was answered or abandoned.
    #[inline]
    pub(super) fn get(&self, id: u32) -> Option<Entry> {
        let entry = *self.entries.get(self.position(id))?;
        (entry != Entry::Gone).then_some(entry)
    }

    /// Returns the unanswered requests with their ids, or nothing if an abandoned request makes the
    /// list incomplete.
    pub(super) fn requests(&self) -> impl Iterator<Item = (u32, SlotIndex)> + '_ {
        let known = if self.has_forgotten { 0 } else { self.entries.len() };
        self.entries.iter().take(known).enumerate().filter_map(|(position, entry)| match entry {
            Entry::Request(slot) => Some((self.id_at(position), *slot)),
            _ => None,
        })
    }

    /// Removes an answered entry and returns its round-trip time, if that was measured.
    #[inline]
    pub(super) fn answered(&mut self, id: u32, now: Instant) -> Option<Duration> {
        self.remove(id);
        let (_, since) = self.measured.take_if(|(measured, _)| *measured == id)?;
        Some(now.saturating_duration_since(since))
    }

    /// Abandons an entry.
    pub(super) fn forget(&mut self, id: u32) {
        self.remove(id);
        self.has_forgotten = true;
        self.measured.take_if(|(measured, _)| *measured == id);
    }

    #[inline]
    fn remove(&mut self, id: u32) {
        let at = self.position(id);
        self.entries[at] = Entry::Gone;
        while self.entries.pop_front_if(|entry| *entry == Entry::Gone).is_some() {
            self.first_id = self.first_id.wrapping_add(1);
        }
    }

    /// Resets the lane after a connection failure and returns its entries in send order.
    pub(super) fn lost(&mut self) -> VecDeque<Entry> {
        self.first_id = match self.id_at(self.entries.len()) {
            CONNECTION_ID => 0,
            id => id,
        };
        self.measured = None;
        self.received_at = None;
        self.pinged_at = None;
        self.on_the_way = 0;
        self.has_forgotten = false;
        std::mem::take(&mut self.entries)
    }

    /// Records that the server is alive.
    #[inline]
    pub(super) fn mark_alive(&mut self, now: Instant) {
        self.received_at = Some(now);
        self.pinged_at = None;
        self.on_the_way = 0;
    }

    /// Records bytes written to the socket. If the send buffer was full before, the server has read
    /// data, which proves that it is alive during a long upload.
    #[inline]
    pub(super) fn taken(&mut self, taken: Taken, now: Instant) {
        if taken.was_full && taken.bytes > 0 {
            let buffered = self.on_the_way.min(SEND_BUFFER_BYTES_MAX as usize);
            self.mark_alive(now);
            self.on_the_way = buffered;
        }
        self.on_the_way += taken.bytes;
    }

    pub(super) fn pinged(&mut self, now: Instant) {
        self.pinged_at = Some(now);
    }

    /// `None` while nothing is due.
    pub(super) fn silence(&self, now: Instant) -> Option<Silence> {
        let received_at = self.received_at.filter(|_| !self.entries.is_empty())?;
        // Saturates at more than an hour.
        let more = TIMEOUT_PER_BYTE * u32::try_from(self.on_the_way).unwrap_or(u32::MAX);
        let (until, beyond) = match self.pinged_at {
            None => (received_at + SILENCE_MAX + more, Silence::Long),
            Some(pinged_at) => (pinged_at + PONG_MAX + more, Silence::TooLong),
        };
        Some(if now >= until { beyond } else { Silence::Short(until) })
    }

    fn id_at(&self, position: usize) -> u32 {
        let position = u32::try_from(position).expect("fewer than 2^32 requests fit in memory");
        self.first_id.wrapping_add(position)
    }

    fn position(&self, id: u32) -> usize {
        id.wrapping_sub(self.first_id) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_wrap_around_and_skip_the_reserved_one() {
        let now = Instant::now();
        for before in 0..4 {
            let mut lane = Lane { first_id: CONNECTION_ID - before, ..Lane::new() };
            let ids: Vec<u32> = (0..6).map(|n| lane.push(Entry::Request(n), now)).collect();
            assert!(!ids.contains(&CONNECTION_ID), "{ids:?}");
            for (n, id) in (0..6).zip(&ids) {
                assert_eq!(lane.get(*id), Some(Entry::Request(n)));
            }
            for id in ids {
                lane.answered(id, now);
                assert_eq!(lane.get(id), None);
            }
            assert!(lane.entries.is_empty());
        }
        let mut lane = Lane { first_id: CONNECTION_ID - 1, ..Lane::new() };
        lane.push(Entry::Ping, now);
        lane.lost();
        assert_eq!(lane.push(Entry::Ping, now), 0);
    }

    #[test]
    fn replies_may_arrive_in_any_order_and_late_ones_are_ignored() {
        let now = Instant::now();
        let mut lane = Lane::new();
        let [a, b, c] = [0, 1, 2].map(|n| lane.push(Entry::Request(n), now));
        assert_eq!(lane.answered(b, now), None);
        lane.forget(a);
        assert_eq!(lane.get(a), None);
        assert_eq!(lane.get(c), Some(Entry::Request(2)));
        assert_eq!(lane.lost(), [Entry::Request(2)]);
        assert_eq!(lane.get(c), None);
        let d = lane.push(Entry::Ping, now);
        assert_eq!(lane.answered(d, now + PONG_MAX), Some(PONG_MAX));
    }

    #[test]
    fn a_silent_server_is_pinged_and_then_abandoned() {
        let start = Instant::now();
        let mut lane = Lane::new();
        assert_eq!(lane.silence(start), None);
        lane.push(Entry::Request(0), start);
        let long = start + SILENCE_MAX;
        assert_eq!(lane.silence(start), Some(Silence::Short(long)));
        assert_eq!(lane.silence(long), Some(Silence::Long));
        let ping = lane.push(Entry::Ping, long);
        lane.pinged(long);
        assert_eq!(lane.silence(long), Some(Silence::Short(long + PONG_MAX)));
        assert_eq!(lane.silence(long + PONG_MAX), Some(Silence::TooLong));
        lane.mark_alive(long);
        lane.answered(ping, long);
        assert_eq!(lane.silence(long), Some(Silence::Short(long + SILENCE_MAX)));
    }

    #[test]
    fn a_server_that_reads_requests_counts_as_alive() {
        let start = Instant::now();
        let mut lane = Lane::new();
        lane.push(Entry::Request(0), start);
        lane.taken(Taken { bytes: 1_000_000, was_full: false }, start);
        let long = start + SILENCE_MAX + Duration::from_secs(1);
        assert_eq!(lane.silence(start), Some(Silence::Short(long)), "it has much to read first");
        lane.push(Entry::Ping, long);
        lane.pinged(long);
        let too_long = long + PONG_MAX + Duration::from_secs(1);
        assert_eq!(lane.silence(long), Some(Silence::Short(too_long)));
        lane.taken(Taken { bytes: 0, was_full: true }, too_long);
        assert_eq!(lane.silence(too_long), Some(Silence::TooLong), "nothing was taken");
        lane.taken(Taken { bytes: 500_000, was_full: true }, too_long);
        let long = too_long + SILENCE_MAX + Duration::from_millis(1500);
        assert_eq!(lane.silence(too_long), Some(Silence::Short(long)), "the buffer is not empty");
        for bytes in [100 << 20, 1] {
            lane.taken(Taken { bytes, was_full: true }, too_long);
        }
        let long = too_long + SILENCE_MAX + TIMEOUT_PER_BYTE * (SEND_BUFFER_BYTES_MAX + 1);
        assert_eq!(lane.silence(too_long), Some(Silence::Short(long)), "the count is capped");
    }
}
