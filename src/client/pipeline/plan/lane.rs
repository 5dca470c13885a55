//! The requests in flight to one server.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use kvorum_protocol::binary::CONNECTION_ID;

use super::Taken;
use super::slots::SlotIndex;
use crate::liveness::Liveness;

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
    /// `None` while there are no entries.
    liveness: Option<Liveness>,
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
            liveness: None,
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
        self.liveness.get_or_insert_with(|| Liveness::new(now));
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
        if self.entries.is_empty() {
            self.liveness = None;
        } else if let Some(liveness) = &mut self.liveness {
            liveness.on_reply(id);
        }
    }

    /// Resets the lane after a connection failure and returns its entries in send order.
    pub(super) fn lost(&mut self) -> VecDeque<Entry> {
        self.first_id = match self.id_at(self.entries.len()) {
            CONNECTION_ID => 0,
            id => id,
        };
        self.measured = None;
        self.liveness = None;
        self.has_forgotten = false;
        std::mem::take(&mut self.entries)
    }

    /// Records the size and the timeout of the entry with this id.
    #[inline]
    pub(super) fn queued(&mut self, id: u32, bytes: usize, timeout: Duration) {
        if let Some(liveness) = &mut self.liveness {
            liveness.on_request(id, bytes, timeout);
        }
    }

    /// Records that the server has sent data.
    #[inline]
    pub(super) fn mark_alive(&mut self, now: Instant) {
        if let Some(liveness) = &mut self.liveness {
            liveness.on_input(now);
        }
    }

    /// Records bytes written to the socket.
    #[inline]
    pub(super) fn taken(&mut self, taken: Taken, now: Instant) {
        let Some(liveness) = &mut self.liveness else { return };
        if taken.was_full && taken.bytes > 0 {
            liveness.on_writable(now);
        }
        liveness.on_write(taken.bytes);
    }

    pub(super) fn blocked(&mut self) {
        if let Some(liveness) = &mut self.liveness {
            liveness.on_full();
        }
    }

    pub(super) fn pinged(&mut self, now: Instant) {
        if let Some(liveness) = &mut self.liveness {
            liveness.on_ping(now);
        }
    }

    /// `None` while nothing is due.
    pub(super) fn silence(&self, now: Instant) -> Option<Silence> {
        let liveness = self.liveness.as_ref()?;
        Some(match liveness.deadline() {
            until if now < until => Silence::Short(until),
            _ if liveness.is_pinged() => Silence::TooLong,
            _ => Silence::Long,
        })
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
    use crate::liveness::SILENCE_MAX;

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
        assert_eq!(lane.answered(d, now + SILENCE_MAX), Some(SILENCE_MAX));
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
        assert_eq!(lane.silence(long), Some(Silence::Short(long + SILENCE_MAX)));
        assert_eq!(lane.silence(long + SILENCE_MAX), Some(Silence::TooLong));
        lane.mark_alive(long);
        lane.answered(ping, long);
        assert_eq!(lane.silence(long), Some(Silence::Short(long + SILENCE_MAX)));
    }

    #[test]
    fn a_server_that_reads_requests_counts_as_alive() {
        let start = Instant::now();
        let mut lane = Lane::new();
        let id = lane.push(Entry::Request(0), start);
        lane.queued(id, 1000, Duration::from_secs(60));
        lane.taken(Taken { bytes: 1_000_000, was_full: false }, start);
        let long = start + SILENCE_MAX + Duration::from_secs(1);
        assert_eq!(lane.silence(start), Some(Silence::Short(long)), "it has much to read first");
        lane.push(Entry::Ping, long);
        lane.pinged(long);
        let too_long = long + SILENCE_MAX + Duration::from_secs(1);
        assert_eq!(lane.silence(long), Some(Silence::Short(too_long)));
        lane.taken(Taken { bytes: 0, was_full: true }, too_long);
        assert_eq!(lane.silence(too_long), Some(Silence::TooLong), "nothing was taken");
        lane.taken(Taken { bytes: 500_000, was_full: true }, too_long);
        let long = too_long + SILENCE_MAX + Duration::from_millis(1500);
        assert_eq!(lane.silence(too_long), Some(Silence::Short(long)), "the buffer is not empty");
        lane.queued(id, 1000, Duration::from_secs(1));
        lane.blocked();
        let long = too_long + SILENCE_MAX + Duration::from_millis(250);
        assert_eq!(lane.silence(too_long), Some(Silence::Short(long)), "the timeout limits it");
    }
}
