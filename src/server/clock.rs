//! The only place where the server reads a clock.

use std::sync::LazyLock;
use std::time::{SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};

use kvorum_core as core;
use kvorum_core::Now;

/// The origin of the monotonic clock: its first reading in this process.
static START_NS: LazyLock<u64> = LazyLock::new(monotonic_ns);

/// Reads `CLOCK_BOOTTIME`, which also counts a suspension of the machine. That would otherwise look
/// like a jump of the wall clock.
#[inline]
fn monotonic_ns() -> u64 {
    let time = clock_gettime(ClockId::Boottime);
    time.tv_sec.cast_unsigned() * 1_000_000_000 + time.tv_nsec.cast_unsigned()
}

/// Reads the monotonic clock.
pub fn monotonic() -> core::Instant {
    let start_ns = *START_NS;
    core::Instant(monotonic_ns().saturating_sub(start_ns))
}

/// Reads the monotonic and the wall clock. Called once per turn.
pub fn now() -> Now {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Now {
        monotonic: monotonic(),
        wall_ms: u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX),
    }
}
