//! Buffered writes, whose syncs run on another thread, so that no write waits for the device.
//!
//! A new segment then starts *early*, before the previous one is synced. Its records have a
//! `synced` of 0 until both files are synced. Recovery discards such a segment if a power
//! failure has broken its start.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use kvorum_protocol::Lsn;

use super::Writer;
use crate::disk::DiskFile;
use crate::wal::error::WalError;

/// Synced pages count towards a container's memory, so they are dropped in steps of this size.
const EVICTION_BYTES: u64 = 4 << 20;

/// The state of a writer that uses the page cache.
#[derive(Default)]
pub(super) struct Buffered {
    /// The sync of the previous segment, until it has ended.
    pub previous: Option<SyncJob>,
    /// Whether most groups get no sync of their own.
    pub syncs_rarely: bool,
    /// Whether a sync has failed. The kernel reports an error only once, so syncs run one at a
    /// time.
    has_failed: Arc<Mutex<bool>>,
    /// The writer's `appended_bytes` that are synced.
    synced_bytes: u64,
}

/// A sync of the records that one segment had at its start.
#[derive(Clone)]
pub struct SyncJob {
    file: Arc<dyn DiskFile>,
    has_failed: Arc<Mutex<bool>>,
    sequence: u64,
    /// The synced offset, before and afterwards.
    offsets: [u64; 2],
    lsn: Lsn,
    appended_bytes: u64,
}

impl SyncJob {
    /// Syncs the file.
    ///
    /// # Errors
    /// This sync or an earlier one has failed.
    pub fn run(&self) -> io::Result<()> {
        let mut has_failed = self.has_failed.lock().unwrap_or_else(PoisonError::into_inner);
        if std::mem::replace(&mut *has_failed, true) {
            return Err(io::Error::other("an earlier sync has failed"));
        }
        self.file.sync()?;
        *has_failed = false;
        let [before, after] = self.offsets;
        if before / EVICTION_BYTES < after / EVICTION_BYTES {
            self.file.evict(after);
        }
        Ok(())
    }
}

impl Writer {
    /// Writes to the page cache from now on.
    pub fn use_page_cache(&mut self, syncs_rarely: bool) {
        self.active.file.use_page_cache();
        self.buffered = Some(Buffered {
            syncs_rarely,
            synced_bytes: self.appended_bytes,
            ..Buffered::default()
        });
    }

    /// Returns the size of the groups that are written to the page cache, and not synced.
    #[must_use]
    pub fn unsynced_bytes(&self) -> u64 {
        self.buffered.as_ref().map_or(0, |it| self.appended_bytes - it.synced_bytes)
    }

    /// Whether the log needs a sync: for a new segment, to drop truncated ones, or for a mark.
    #[must_use]
    pub fn awaits_sync(&self) -> bool {
        self.active.awaits_first_sync()
            || self.durable < self.truncation
            || self.durable == self.written.lsn
    }

    /// Returns the next sync of the buffered writes, if there are any.
    #[must_use]
    pub fn sync_job(&self) -> Option<SyncJob> {
        let active = &self.active;
        let buffered = self.buffered.as_ref().filter(|_| active.synced < active.offset)?;
        if buffered.previous.is_some() {
            return buffered.previous.clone();
        }
        Some(SyncJob {
            file: Arc::clone(&active.file),
            has_failed: Arc::clone(&buffered.has_failed),
            sequence: active.sequence,
            offsets: [active.synced, active.offset],
            lsn: self.written.lsn,
            appended_bytes: self.appended_bytes,
        })
    }

    /// Takes the result of a job. Later writes and syncs may have preceded this call.
    ///
    /// # Errors
    /// Every error is fatal.
    pub fn finish_sync(&mut self, job: &SyncJob, result: io::Result<()>) -> Result<(), WalError> {
        result.map_err(|source| self.stop_at(job.sequence, "sync", source))?;
        let buffered = self.buffered.as_mut().expect("only a buffered writer has jobs");
        buffered.synced_bytes = buffered.synced_bytes.max(job.appended_bytes);
        self.durable = self.durable.max(job.lsn);
        buffered
            .previous
            .take_if(|it| it.appended_bytes <= job.appended_bytes && it.sequence == job.sequence);
        if job.sequence == self.active.sequence {
            self.active.synced = self.active.synced.max(job.offsets[1]);
        }
        self.seal_previous()
    }
}
