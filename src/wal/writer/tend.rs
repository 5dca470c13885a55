//! What happens beside the writing: the next segment, marks, and a look at whether all of it can
//! still be found.

use std::io::{Error, ErrorKind};
use std::time::{Duration, Instant};

use kvorum_protocol::Lsn;

use super::{WalError, Writer};
use crate::wal::layout::segment_name;
use crate::wal::zeros::PIECE_BYTES;

/// After this long without a write, a mark is set behind the last one.
const MARK_AFTER: Duration = Duration::from_secs(1);

/// How soon a disk is written to again that had no space for a write.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// How often to look whether the log is still where it will be looked for.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// Since when nothing was written.
pub(super) struct Idle {
    lsn: Lsn,
    since: Instant,
}

/// The disk had no space for a write, though the segment has its blocks: it writes elsewhere what
/// takes their place, as copy-on-write does.
pub(super) struct Refused {
    /// `None` until a time is known.
    retry_at: Option<Instant>,
    is_due: bool,
}

impl Refused {
    /// Whether it is time to write again.
    pub(super) fn is_due(&self) -> bool {
        self.is_due
    }
}

/// Whether a write has failed for want of space. Nobody was told that its bytes are there, and the
/// next attempt goes to the same place; so this one error of a write may be followed by another
/// write. One of a sync may not: which of the bytes are gone then, nobody knows.
pub(super) fn is_want_of_space(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

impl Writer {
    /// What happens beside the writing: has the next segment made, removes or recycles released
    /// ones, sets a mark when nothing was written for a second and all is durable, and looks
    /// whether the log can still be found. To be called after each turn, and at the returned time
    /// if there was no turn until then.
    ///
    /// # Errors
    /// A mark could not be written, or the directory is gone: final.
    pub fn tend(&mut self, now: Instant) -> Result<Option<Instant>, WalError> {
        self.check_running()?;
        let look = self.look_for_log(now)?;
        let spares = self.tend_spares(now);
        let retry = self.refused.as_mut().and_then(|refused| {
            let retry_at = *refused.retry_at.get_or_insert(now + RETRY_PAUSE);
            refused.is_due = retry_at <= now;
            (!refused.is_due).then_some(retry_at)
        });
        let mark = if retry.is_some() { None } else { self.tend_mark(now)? };
        Ok([look, spares, retry, mark].into_iter().flatten().min())
    }

    /// A group of `length` bytes is about to be written. A sync of blocks that were only reserved
    /// has metadata to write, which small groups feel: so one of them takes zeros along for the
    /// next.
    pub(super) fn fill_ahead(&mut self, length: u64) {
        self.group_bytes = (15 * self.group_bytes + length) / 16;
        self.spares.note_groups(self.group_bytes >= self.config.large_group_bytes);
        // Clients wait for these zeros, and not for those of a new segment.
        let are_small = self.group_bytes < self.config.large_group_bytes / 4;
        let end = self.active.offset + length;
        if end > self.filled && are_small {
            self.filled = self.active.bytes.min(end + PIECE_BYTES as u64);
            self.buffer.extend_zeros(usize::try_from(self.filled - end).expect("at most a piece"));
        }
    }

    /// The disk has no space for what was to be written; it stays staged.
    pub(super) fn refuse(&mut self, sequence: u64, source: Error) -> WalError {
        self.refused = Some(Refused { retry_at: None, is_due: false });
        WalError::NoRoom { path: self.disk.path(&segment_name(sequence)), source }
    }

    /// What is written to a file that has lost its name is gone with the process, and nobody would
    /// notice before that.
    fn look_for_log(&mut self, now: Instant) -> Result<Option<Instant>, WalError> {
        if let Some(next) = self.looked_at.map(|at| at + LOOK_INTERVAL).filter(|next| now < *next) {
            return Ok(Some(next));
        }
        let path = self.active_path();
        match self.active.file.stands_at(&path) {
            None => Ok(None),
            Some(true) => {
                self.looked_at = Some(now);
                Ok(Some(now + LOOK_INTERVAL))
            }
            Some(false) => {
                self.stopped = true;
                Err(WalError::Lost { path })
            }
        }
    }

    fn tend_mark(&mut self, now: Instant) -> Result<Option<Instant>, WalError> {
        if self.marked {
            return Ok(None);
        }
        let lsn = self.written.lsn;
        let idle = self.idle.take_if(|idle| idle.lsn == lsn).unwrap_or(Idle { lsn, since: now });
        let due = idle.since + MARK_AFTER;
        self.idle = Some(idle);
        if self.durable < self.staged_lsn {
            return Ok(None);
        }
        if now < due {
            return Ok(Some(due));
        }
        self.mark()?;
        // Without space for it, it is set later.
        Ok(self.refused.is_some().then_some(now + RETRY_PAUSE))
    }
}
