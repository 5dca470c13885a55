//! Throttles background I/O, so that the log's syncs do not queue behind it.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::{Duration, Instant};

/// The size of a throttled write: large enough for full speed with direct I/O, small enough that
/// the log's own writes get between two of them.
pub const PIECE_BYTES: usize = 256 << 10;

/// The pause after each operation, as a multiple of its duration.
const PAUSE_FACTOR: u32 = 4;

/// Caps the measured duration, so that a disk stall does not cause a long pause.
const OPERATION_TIME_MAX: Duration = Duration::from_millis(5);

/// Limits a thread's share of the disk's time. Another thread turns it on and off; it starts off.
#[derive(Debug, Default)]
pub struct Throttle {
    is_on: AtomicBool,
}

impl Throttle {
    /// Turns it on or off. Unpark the throttled thread to end its current pause.
    pub fn set(&self, is_on: bool) {
        self.is_on.store(is_on, Relaxed);
    }

    /// Whether operations are followed by a pause.
    pub fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }

    /// Runs a short disk operation, and then pauses if the throttle is on.
    pub(crate) fn run<T>(&self, operation: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        let result = operation();
        if self.is_on() {
            thread::park_timeout(began.elapsed().min(OPERATION_TIME_MAX) * PAUSE_FACTOR);
        }
        result
    }
}
