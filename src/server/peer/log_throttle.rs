//! Keeps a peer that retries from flooding the log.

use std::time::Duration;

use kvorum_core::Instant;

/// The minimum interval between identical lines.
const REPEATED_LINE_PAUSE: Duration = Duration::from_secs(30);

/// The number of lines kept. Beyond that the oldest is dropped, and may be logged again early.
const THROTTLED_LINES_MAX: usize = 32;

/// Throttles repeated log lines about unknown peers, which may retry twice a second.
#[derive(Debug, Default)]
pub struct LogThrottle {
    lines: Vec<(Instant, String)>,
}

impl LogThrottle {
    /// Returns whether `line` should be logged now, and if so records it.
    pub fn is_new(&mut self, line: &str, now: Instant) -> bool {
        self.lines.retain(|(at, _)| now.since(*at) < REPEATED_LINE_PAUSE);
        if self.lines.iter().any(|(_, logged)| logged == line) {
            return false;
        }
        if self.lines.len() == THROTTLED_LINES_MAX {
            self.lines.remove(0);
        }
        self.lines.push((now, line.to_owned()));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_line_is_throttled() {
        let mut logged = LogThrottle::default();
        let at = |seconds| Instant::default().after(Duration::from_secs(seconds));
        assert!(logged.is_new("a", at(0)));
        assert!(logged.is_new("b", at(1)));
        assert!(!logged.is_new("a", at(29)));
        assert!(logged.is_new("a", at(30)));
        for line in 0..100 {
            assert!(logged.is_new(&line.to_string(), at(31)));
        }
        assert_eq!(logged.lines.len(), THROTTLED_LINES_MAX);
    }
}
