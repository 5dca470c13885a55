//! Progress reports on standard error, about once a second.

use std::io::{self, Write as _};
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_secs(1);

/// A progress reporter. It prints nothing for work that finishes within a second.
pub(super) struct Progress {
    what: &'static str,
    unit: &'static str,
    start: Instant,
    printed_at: Instant,
    last: (u64, Option<u64>),
    has_printed: bool,
}

impl Progress {
    /// Creates a reporter. In `backup: 12 of 340 MiB`, `what` is "backup" and `unit` is "MiB".
    pub(super) fn new(what: &'static str, unit: &'static str) -> Progress {
        let now = Instant::now();
        Progress { what, unit, start: now, printed_at: now, last: (0, None), has_printed: false }
    }

    /// Records the amount done, and the total if it is known.
    pub(super) fn at(&mut self, done: u64, of: Option<u64>) {
        self.last = (done, of);
        if self.printed_at.elapsed() >= INTERVAL {
            (self.printed_at, self.has_printed) = (Instant::now(), true);
            self.print("");
        }
    }

    /// Prints the final line, if any progress was printed.
    pub(super) fn end(&self) {
        if self.has_printed {
            self.print(&format!(" in {:.1} s", self.start.elapsed().as_secs_f64()));
        }
    }

    fn print(&self, suffix: &str) {
        let (what, unit, (done, of)) = (self.what, self.unit, self.last);
        let of = of.map_or_else(String::new, |of| format!(" of {of}"));
        // Ignore a closed standard error.
        let _ = writeln!(io::stderr(), "{what}: {done}{of} {unit}{suffix}");
    }
}
