//! Zero-fills new segments and the ranges after the end of the log.

use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::disk::{AlignedBuffer, DiskFile};

/// Zeros are written in pieces of this size: large enough for full speed with direct
/// I/O, small enough that the log's own writes get between them.
pub const PIECE_BYTES: usize = 256 << 10;

/// The pause after each piece, as a multiple of the piece's write time. Without pauses, the syncs
/// of client writes would queue up.
const PAUSE_FACTOR: u32 = 4;

/// Caps the measured write time, so that a disk stall does not cause a long pause.
const PIECE_TIME_MAX: Duration = Duration::from_millis(5);

/// Signals from the writer to the thread that prepares the next segment.
#[derive(Default)]
pub struct Demand {
    /// The writer needs the segment soon. Setting this also unparks the thread.
    pub is_urgent: AtomicBool,
    /// Its last groups were [large](super::WalConfig::large_group_bytes).
    pub has_large_groups: AtomicBool,
}

/// The rate of zero-filling.
#[derive(Clone, Copy)]
pub enum Pace<'a> {
    /// At full speed, because the caller waits.
    Full,
    /// Concurrently with log writes, pausing between pieces unless `is_urgent` is set.
    Background(&'a Demand),
}

impl Pace<'_> {
    /// Whether the log writes so much that zeros would only take its bandwidth.
    fn spares_bandwidth(self) -> bool {
        matches!(self, Pace::Background(demand) if demand.has_large_groups.load(Ordering::Relaxed))
    }

    /// Yields the disk to the log after a piece whose write time was `took`.
    fn pause(self, took: Duration) {
        if let Pace::Background(Demand { is_urgent, .. }) = self
            && !is_urgent.load(Ordering::Relaxed)
        {
            thread::park_timeout(took.min(PIECE_TIME_MAX) * PAUSE_FACTOR);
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
        let began = Instant::now();
        file.write_at(offset, piece)?;
        offset += piece.len() as u64;
        if offset < stretch.end {
            pace.pause(began.elapsed());
        }
    }
    Ok(offset)
}
