//! Log maintenance: preparing the next segment, writing marks, and checking that the active segment
//! still exists.

use std::io::Error;
use std::time::{Duration, Instant};

use kvorum_protocol::Lsn;

use super::Writer;
use crate::wal::error::WalError;
use crate::wal::layout::segment_name;

/// The idle time after which a mark is written.
const MARK_AFTER: Duration = Duration::from_secs(1);

/// The retry delay after a write failed for lack of space.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The interval between checks that the active segment still exists at its path.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The start of the current idle period.
pub(super) struct Idle {
    lsn: Lsn,
    since: Instant,
}

/// A write failed for lack of space despite preallocation, as on a copy-on-write file system.
pub(super) struct Refused {
    /// `None` until `maintain` supplies the time.
    retry_at: Option<Instant>,
    is_due: bool,
}

impl Refused {
    /// Whether it is time to write again.
    pub(super) fn is_due(&self) -> bool {
        self.is_due
    }
}

impl Writer {
    /// Runs maintenance: prepares the next segment, removes or recycles released ones, writes a
    /// mark after one idle second if all records are durable, and checks that the log still exists.
    /// Call it after each iteration, and at the latest at the returned time.
    ///
    /// # Errors
    /// A mark or a segment header could not be written, or the directory is gone. All are fatal.
    pub fn maintain(&mut self, now: Instant) -> Result<Option<Instant>, WalError> {
        self.check_running()?;
        let look = self.check_log_exists(now)?;
        // A sync or a new budget may have made more segments unnecessary.
        self.release(self.released);
        let spares = self.maintain_spares(now);
        let retry = self.refused.as_mut().and_then(|refused| {
            let retry_at = *refused.retry_at.get_or_insert(now + RETRY_PAUSE);
            refused.is_due = retry_at <= now;
            (!refused.is_due).then_some(retry_at)
        });
        if self.needs_forced_rollover() {
            let (sequence, bytes) = (self.active.sequence, self.active.bytes);
            let is_replaced = self.replaces_active();
            match self.roll(self.usual_bytes()) {
                Ok(()) if is_replaced => self.spares.report_replacement(sequence, bytes),
                Err(error) if error.is_fatal() => return Err(error),
                _ => {}
            }
            // The next call continues with the new segment, or schedules a retry.
            return Ok(Some(now));
        }
        let mark = if retry.is_some() { None } else { self.maintain_mark(now)? };
        Ok([look, spares, retry, mark].into_iter().flatten().min())
    }

    /// Records a write that failed for lack of space. Its records stay staged.
    pub(super) fn refuse(&mut self, sequence: u64, source: Error) -> WalError {
        self.refused = Some(Refused { retry_at: None, is_due: false });
        WalError::NoSpace { path: self.disk.path(&segment_name(sequence)), source }
    }

    /// Detects an unlinked active segment, whose data would silently vanish when the process exits.
    fn check_log_exists(&mut self, now: Instant) -> Result<Option<Instant>, WalError> {
        if let Some(next) = self.checked_at.map(|at| at + CHECK_INTERVAL).filter(|next| now < *next)
        {
            return Ok(Some(next));
        }
        let path = self.active_path();
        match self.active.file.is_at(&path) {
            None => Ok(None),
            Some(true) => {
                self.checked_at = Some(now);
                Ok(Some(now + CHECK_INTERVAL))
            }
            Some(false) => {
                self.stopped = true;
                Err(WalError::Lost { path })
            }
        }
    }

    fn maintain_mark(&mut self, now: Instant) -> Result<Option<Instant>, WalError> {
        if self.marked {
            return Ok(None);
        }
        let lsn = self.written.lsn;
        let idle = self.idle.take_if(|idle| idle.lsn == lsn).unwrap_or(Idle { lsn, since: now });
        let due = idle.since + MARK_AFTER;
        self.idle = Some(idle);
        if self.durable < self.staged_lsn || self.active.synced < self.active.offset {
            return Ok(None);
        }
        if now < due {
            return Ok(Some(due));
        }
        let sequence = self.active.sequence;
        match self.buffered {
            _ if self.postpones_mark() => {}
            Some(_) => self.write_mark()?,
            None => self.mark()?,
        }
        // The next call prepares a successor for the new segment.
        if self.active.sequence != sequence {
            return Ok(Some(now));
        }
        // If the disk was full, retry the mark later.
        Ok(self.refused.is_some().then_some(now + RETRY_PAUSE))
    }
}
