//! Samples the time that the server spends on requests.
//!
//! A request's time starts when the previous one on its connection ends, or when the connection
//! starts being served. So the clock is read only at request boundaries, where the counters are
//! checked anyway, and unsampled requests cost nothing extra.

use std::time::Duration;

use kvorum_core::{Instant, Sampling};

/// Times some of the requests.
#[derive(Debug, Default)]
pub struct Timing {
    sampling: Sampling,
    /// When the current request began, if it is timed.
    began: Option<Instant>,
    /// A connection served at or after this time starts a timed request.
    pub begins_from: Instant,
}

impl Timing {
    /// Returns the number of the next request whose end needs a clock read. Requests count from 1.
    pub fn inspect_from(&self) -> u64 {
        let next = self.sampling.next();
        if self.began.is_some() { next.max(1) } else { next.saturating_sub(1).max(1) }
    }

    /// Starts timing a connection's next request.
    pub fn begin(&mut self, now: Instant) {
        self.sampling.look(now);
        self.set_began(Some(now));
    }

    /// Ends a request. Returns its duration if it was timed.
    pub fn end(&mut self, request: u64, now: Instant) -> Option<Duration> {
        let began = self.began;
        if began.is_some() {
            self.sampling.go_on(request, now);
        }
        let is_next = request + 1 >= self.sampling.next();
        self.set_began(is_next.then_some(now));
        began.map(|began| now.since(began))
    }

    fn set_began(&mut self, began: Option<Instant>) {
        self.began = began;
        self.begins_from = match began {
            Some(_) => Instant::default(),
            None => self.sampling.again_at(),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(micros: u64) -> Instant {
        Instant(micros * 1000)
    }

    #[test]
    fn a_request_starts_with_its_connection_or_after_the_previous_request() {
        let mut timing = Timing::default();
        assert!(timing.begins_from <= at(0));
        timing.begin(at(5));
        assert_eq!(timing.inspect_from(), 1);
        assert_eq!(timing.end(1, at(8)), Some(Duration::from_micros(3)));
        // The request before a timed one only provides its start time.
        let before = timing.inspect_from();
        assert!(before > 1, "not all of them");
        assert_eq!(timing.end(before, at(20)), None);
        assert_eq!(timing.inspect_from(), before + 1);
        assert_eq!(timing.end(before + 1, at(24)), Some(Duration::from_micros(4)));
        // Likewise, but another connection is served between the two.
        let before = timing.inspect_from();
        assert_eq!(timing.end(before, at(30)), None);
        assert!(timing.begins_from <= at(30));
        timing.begin(at(70));
        assert_eq!(timing.end(before + 1, at(71)), Some(Duration::from_micros(1)));
        // After a long pause, the next request is timed.
        assert!(timing.begins_from > at(1000) && timing.begins_from < at(1_000_000));
        timing.begin(at(1_000_000));
        assert!(timing.inspect_from() <= before + 2);
        assert_eq!(timing.end(before + 2, at(1_000_009)), Some(Duration::from_micros(9)));
    }
}
