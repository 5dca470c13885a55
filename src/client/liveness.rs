//! Decides when a silent server counts as dead.
//!
//! A server that owes a reply and stays silent is sent a PING. If that times out too, the
//! connection is broken. Both timeouts grow with the bytes that may be in transit, because the PING
//! queues behind them, in the socket or in a proxy. The client cannot tell a slow link from a
//! frozen server, so the growth is limited to leave the call time for another server. The limit
//! does not apply to the last bytes of an upload, which may all be in a proxy.
//!
//! A server is also silent while it executes a long command. So the caller can
//! [allow a longer silence](Liveness::allow_silence_until) where it has a reason to expect one.

use std::time::{Duration, Instant};

/// The silence after which a PING is sent, and the timeout of that PING.
pub(crate) const SILENCE_MAX: Duration = Duration::from_millis(500);

/// Extends each timeout for a byte in transit. This sets the slowest link that counts as alive.
const TIMEOUT_PER_BYTE: Duration = Duration::from_micros(1);

/// A limited extension covers at most the largest TCP send buffer on Linux (`tcp_wmem`).
const TRANSIT_BYTES_MAX: u32 = 4 << 20;

/// A limited extension is at most this fraction of the timeout.
const TIMEOUT_PART: u32 = 4;

/// A request of this size counts as in transit until its own reply arrives.
const LARGE_BYTES: usize = 64 << 10;

/// The signs of life on one connection, since it began to owe a reply.
#[derive(Debug)]
pub(crate) struct Liveness {
    /// When the server last sent or read data, or began to owe a reply.
    alive_at: Instant,
    /// When the pending PING was sent.
    pinged_at: Option<Instant>,
    /// The bytes written since the server last sent data.
    written_bytes: usize,
    /// The bytes written since the socket was last full, if no data has arrived since.
    last_bytes: usize,
    /// The id, size and timeout of each large request that has no reply yet.
    large: Vec<(u32, usize, Duration)>,
    /// The timeout of the latest request.
    timeout: Duration,
    /// The id of each pending request that may keep the server busy, and until when.
    long: Vec<(u32, Instant)>,
}

impl Liveness {
    pub(crate) fn new(now: Instant) -> Liveness {
        Liveness {
            alive_at: now,
            pinged_at: None,
            written_bytes: 0,
            last_bytes: 0,
            large: Vec::new(),
            timeout: Duration::ZERO,
            long: Vec::new(),
        }
    }

    /// Lets no PING time out before `time`, unless the request `id` is answered.
    pub(crate) fn allow_silence_until(&mut self, id: u32, time: Instant) {
        self.long.push((id, time));
    }

    /// Records a request of `bytes`.
    #[inline]
    pub(crate) fn on_request(&mut self, id: u32, bytes: usize, timeout: Duration) {
        self.timeout = timeout;
        if bytes >= LARGE_BYTES {
            self.large.push((id, bytes, timeout));
        }
    }

    /// Records the reply to a request.
    #[inline]
    pub(crate) fn on_reply(&mut self, id: u32) {
        self.large.retain(|(large, ..)| *large != id);
        self.long.retain(|(long, _)| *long != id);
    }

    /// Records bytes written to the socket.
    #[inline]
    pub(crate) fn on_write(&mut self, bytes: usize) {
        self.last_bytes = self.last_bytes.saturating_add(bytes);
        self.written_bytes = self.written_bytes.saturating_add(bytes);
    }

    /// Records that the socket accepts no more bytes.
    pub(crate) fn on_full(&mut self) {
        self.last_bytes = 0;
    }

    /// Records that the server has sent data.
    #[inline]
    pub(crate) fn on_input(&mut self, now: Instant) {
        self.on_writable(now);
        self.written_bytes = 0;
    }

    /// Records that a full socket is writable again, which proves that the server is reading. Most
    /// of the send buffer is still in transit.
    #[inline]
    pub(crate) fn on_writable(&mut self, now: Instant) {
        self.alive_at = now;
        self.pinged_at = None;
        self.last_bytes = 0;
    }

    pub(crate) fn on_ping(&mut self, now: Instant) {
        self.pinged_at = Some(now);
    }

    pub(crate) fn is_pinged(&self) -> bool {
        self.pinged_at.is_some()
    }

    /// Returns when to send a PING, or when the pending one times out.
    pub(crate) fn deadline(&self) -> Instant {
        let time = |bytes: usize| TIMEOUT_PER_BYTE * u32::try_from(bytes).unwrap_or(u32::MAX);
        let large = self.large.iter().map(|(_, bytes, timeout)| (*bytes, *timeout));
        let extension = large
            .chain([(self.written_bytes, self.timeout)])
            .map(|(bytes, timeout)| {
                time(bytes.min(TRANSIT_BYTES_MAX as usize)).min(timeout / TIMEOUT_PART)
            })
            .fold(time(self.last_bytes), Duration::max);
        match self.pinged_at {
            None => self.alive_at + SILENCE_MAX + extension,
            Some(at) => {
                self.long.iter().map(|it| it.1).fold(at + SILENCE_MAX + extension, Ord::max)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Options;

    const LONG: Duration = Duration::from_secs(60);

    /// Returns the silence after which the connection is broken.
    fn time_to_failure(mut liveness: Liveness) -> Duration {
        liveness.on_ping(liveness.deadline());
        liveness.deadline() - liveness.alive_at
    }

    fn upload(bytes: usize, timeout: Duration) -> Liveness {
        let now = Instant::now();
        let mut liveness = Liveness::new(now);
        liveness.on_request(1, bytes, timeout);
        liveness.on_write(bytes);
        liveness.on_full();
        liveness
    }

    #[test]
    fn a_server_that_freezes_during_an_upload_leaves_time_for_another() {
        let timeout = Options::default().timeout;
        assert_eq!(time_to_failure(upload(100 << 20, timeout)), 2 * SILENCE_MAX + timeout / 2);
    }

    #[test]
    fn an_earlier_call_with_a_long_timeout_does_not_delay_the_failover() {
        let (mut liveness, timeout) = (upload(100 << 20, LONG), Duration::from_secs(4));
        liveness.on_reply(1);
        liveness.on_request(2, 100 << 20, timeout);
        assert_eq!(time_to_failure(liveness), 2 * SILENCE_MAX + timeout / 2);
    }

    #[test]
    fn the_last_bytes_of_an_upload_get_the_whole_extension() {
        let mut liveness = upload(1_000_000, Duration::from_secs(1));
        liveness.on_write(16_000_000);
        let silence = liveness.deadline() - liveness.alive_at;
        assert_eq!(silence, SILENCE_MAX + Duration::from_secs(16));
    }

    #[test]
    fn an_allowed_silence_ends_with_its_request() {
        let mut liveness = upload(0, LONG);
        liveness.allow_silence_until(1, liveness.alive_at + LONG);
        liveness.on_ping(liveness.alive_at);
        assert_eq!(liveness.deadline(), liveness.alive_at + LONG);
        liveness.on_reply(1);
        assert_eq!(liveness.deadline(), liveness.alive_at + SILENCE_MAX);
    }

    #[test]
    fn a_long_timeout_allows_for_a_whole_send_buffer() {
        let each = SILENCE_MAX + TIMEOUT_PER_BYTE * TRANSIT_BYTES_MAX;
        assert_eq!(time_to_failure(upload(100 << 20, LONG)), 2 * each);
    }

    #[test]
    fn a_large_request_is_in_transit_until_its_own_reply() {
        for (id, extension) in [(0, Duration::from_secs(2)), (1, Duration::ZERO)] {
            let mut liveness = upload(2_000_000, LONG);
            liveness.on_input(liveness.alive_at);
            liveness.on_reply(id);
            assert_eq!(time_to_failure(liveness), 2 * (SILENCE_MAX + extension));
        }
    }

    #[test]
    fn small_requests_are_in_transit_until_any_reply() {
        let now = Instant::now();
        let mut liveness = Liveness::new(now);
        for id in 0..1000 {
            liveness.on_request(id, 1000, LONG);
            liveness.on_write(1000);
            liveness.on_writable(now);
        }
        assert_eq!(liveness.deadline(), now + SILENCE_MAX + Duration::from_secs(1));
        liveness.on_input(now);
        assert_eq!(liveness.deadline(), now + SILENCE_MAX);
    }
}
