//! Limits the connection attempts to other groups. A TLS handshake costs its server the same time
//! even if the client has given up, so attempts that time out together would never end.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The most attempts that a process runs at a time.
const ATTEMPTS_MAX: usize = 4;

/// An attempt no longer counts after this long, so that a silent host does not block the others.
const COUNTED_FOR: Duration = Duration::from_millis(200);

/// The interval at which a waiting attempt asks for its turn.
pub(super) const TURN_INTERVAL: Duration = Duration::from_millis(10);

static STARTS: Mutex<Vec<Instant>> = Mutex::new(Vec::new());

fn starts() -> MutexGuard<'static, Vec<Instant>> {
    STARTS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A connection attempt, which ends when this is dropped.
pub(super) struct Attempt(Instant);

impl Attempt {
    /// Starts an attempt, unless too many are running.
    pub(super) fn begin() -> Option<Attempt> {
        let (mut starts, now) = (starts(), Instant::now());
        starts.retain(|start| now - *start < COUNTED_FOR);
        (starts.len() < ATTEMPTS_MAX).then(|| starts.push(now)).map(|()| Attempt(now))
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        starts().retain(|start| *start != self.0);
    }
}

/// Shortens a pause by up to half, so that attempts which have failed together are not repeated so.
pub(super) fn jittered(pause: Duration) -> Duration {
    pause.mul_f64(rand::random_range(0.5..=1.0))
}
