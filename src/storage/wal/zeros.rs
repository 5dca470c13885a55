//! Zero-fills new segments and the ranges after the end of the log.

use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::disk::{AlignedBuffer, DiskFile, PIECE_BYTES, Throttle};

/// Signals from the writer to the thread that prepares the next segment.
#[derive(Default)]
pub struct Demand {
    /// Off while the writer needs the segment soon.
    pub throttle: Throttle,
    /// Its last groups were [large](super::WalConfig::large_group_bytes), or its syncs are rare.
    pub skips_zeros: AtomicBool,
}

/// The rate of zero-filling.
#[derive(Clone, Copy)]
pub enum Pace<'a> {
    /// At full speed, because the caller waits.
    Full,
    /// Concurrently with log writes, and throttled.
    Background(&'a Demand),
}

impl Pace<'_> {
    /// Whether zeros would only take the log's bandwidth.
    fn spares_bandwidth(self) -> bool {
        matches!(self, Pace::Background(demand) if demand.skips_zeros.load(Ordering::Relaxed))
    }

    /// Runs a short disk operation at this pace.
    fn run<T>(self, operation: impl FnOnce() -> T) -> T {
        match self {
            Pace::Full => operation(),
            Pace::Background(demand) => demand.throttle.run(operation),
        }
    }
}

/// Zero-fills a range of whole blocks, which may extend the file, without syncing. Returns the end
/// of the written zeros. In the background, the rest may be only allocated.
pub fn write_zeros(file: &dyn DiskFile, stretch: Range<u64>, pace: Pace<'_>) -> io::Result<u64> {
    let mut zeros = AlignedBuffer::new();
    zeros.extend_zeros(PIECE_BYTES);
    let mut offset = stretch.start;
    let mut can_reserve = true;
    while offset < stretch.end {
        if can_reserve && pace.spares_bandwidth() {
            if file.reserve(stretch.end).is_ok() {
                break;
            }
            can_reserve = false;
        }
        let rest = usize::try_from(stretch.end - offset).unwrap_or(usize::MAX);
        let piece = &zeros.as_slice()[..rest.min(PIECE_BYTES)];
        pace.run(|| file.write_at(offset, piece))?;
        offset += piece.len() as u64;
    }
    Ok(offset)
}
