//! The only place where the server reads a clock.

use std::sync::LazyLock;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use crate::core;
use crate::core::Now;

/// The origin of the monotonic clock: its first reading in this process.
static START: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Reads the monotonic clock.
pub fn monotonic() -> core::Instant {
    core::Instant::default().after(START.elapsed())
}

/// Reads the monotonic and the wall clock. Called once per turn.
pub fn now() -> Now {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Now {
        monotonic: monotonic(),
        wall_ms: u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX),
    }
}
