//! The log writer: stages records, writes them as a group of whole blocks, and syncs them.

mod background;
mod capacity;
mod maintenance;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use kvorum_core::Record;
use kvorum_protocol::{LogIndex, Lsn};

use super::WalConfig;
use super::error::WalError;
use super::identity::Identity;
use super::layout::{
    FLAG_END_OF_GROUP, RECORD_ALIGNMENT, RECORD_HEADER_BYTES, RecordHeader, SEGMENT_HEADER_BYTES,
    SegmentHeader, record_bytes, segment_name,
};
use super::record::{KIND_REPAIR, KIND_STATE, STATE_BYTES, encode_body, encode_state};
use super::scan::Position;
use super::sealed::SealedSegments;
use super::spare::{Spare, Spares};
use super::state::LogState;
use crate::dirty_flag;
use crate::disk::{AlignedBuffer, BLOCK_BYTES, Disk, DiskFile, PIECE_BYTES, is_out_of_space};
use background::Buffered;
pub use background::SyncJob;
use maintenance::{Idle, Refused};

/// Appends to the log.
///
/// Everything is relative to `Lsn`s: `durable <= written <= staged`.
pub struct Writer {
    disk: Arc<dyn Disk>,
    config: WalConfig,
    identity: Identity,
    active: Active,
    /// The previous segment and its last `crc`, until it has its seal.
    unsealed: Option<(Active, u32)>,
    spares: Spares,
    /// The configured `segment_bytes_max`, and the one that applies from the next rollover.
    configured_bytes_max: u64,
    budgeted_bytes_max: u64,
    /// The size that the next segment needs for a waiting batch, or 0 if the usual size suffices.
    wanted_bytes: u64,
    /// Set for a while after the disk had no space for a segment of `wanted_bytes`.
    denied_until: Option<Instant>,
    /// The segments before the active one.
    sealed: SealedSegments,
    /// The index up to which they may be dropped.
    released: LogIndex,
    /// The last record that has truncated entries of sealed segments.
    truncation: Lsn,
    /// Whether the active segment takes no more records, because the next one may have a header.
    is_rolling: bool,
    /// `Some` if the writes go to the page cache.
    buffered: Option<Buffered>,
    /// Staged records, each with space for its header. Starts at a block boundary.
    buffer: AlignedBuffer,
    staged: Vec<Staged>,
    /// The last LSN, log state and commit index, including all staged records.
    staged_lsn: Lsn,
    staged_state: LogState,
    commit: LogIndex,
    /// The position after the last written record.
    written: Position,
    durable: Lsn,
    /// Bytes of all groups written.
    appended_bytes: u64,
    /// The moving average of the group size.
    group_bytes: u64,
    /// Blocks of the active segment from this offset on were never written, as far as is known.
    filled: u64,
    /// Whether the log ends with a mark, or has nothing to mark.
    marked: bool,
    /// Set after a failed write or sync, which leaves the state of the disk unknown.
    stopped: bool,
    /// The disk had no space for the last write.
    refused: Option<Refused>,
    /// The record count and the `synced` offset of a refused group. Its retry has the same bytes,
    /// because a mix of the sectors of two different attempts would look like damage.
    retry: Option<(usize, u64)>,
    idle: Option<Idle>,
    /// When the active segment was last confirmed to exist at its path.
    checked_at: Option<Instant>,
}

/// The segment that is written.
pub(super) struct Active {
    pub file: Arc<dyn DiskFile>,
    pub header: SegmentHeader,
    /// Whether the file is known to have only zeros from `offset` on.
    pub has_only_zeros: bool,
    pub sequence: u64,
    pub bytes: u64,
    /// Where the next group goes.
    pub offset: u64,
    /// Everything before this offset is durable.
    pub synced: u64,
}

impl Active {
    /// Whether this is an early segment whose header is not durable yet.
    fn awaits_first_sync(&self) -> bool {
        self.synced == 0
    }
}

struct Staged {
    /// The buffer offset of the record's header.
    start: usize,
    /// The buffer offset of the next record's header.
    end: usize,
    body_bytes: u32,
    body_crc: u32,
    kind: u8,
    lsn: Lsn,
    commit: LogIndex,
    /// The log state after this record.
    state: LogState,
}

impl Writer {
    /// Creates a writer that appends after `position`, which must be durable.
    pub(super) fn resume(
        disk: Arc<dyn Disk>,
        config: WalConfig,
        identity: Identity,
        position: Position,
        active: Active,
        sealed: SealedSegments,
        spare: Option<Spare>,
    ) -> Writer {
        let kept_bytes_max = config.recycle_bytes_max;
        let in_background = config.prepare_in_background;
        let spares = Spares::new(Arc::clone(&disk), spare, kept_bytes_max, in_background);
        Writer {
            disk,
            configured_bytes_max: config.segment_bytes_max,
            budgeted_bytes_max: config.segment_bytes_max,
            config,
            identity,
            filled: active.bytes,
            active,
            unsealed: None,
            spares,
            wanted_bytes: 0,
            denied_until: None,
            sealed,
            released: LogIndex(0),
            truncation: Lsn(0),
            is_rolling: false,
            buffered: None,
            buffer: AlignedBuffer::new(),
            staged: Vec::new(),
            staged_lsn: position.lsn,
            staged_state: position.state,
            commit: position.commit,
            written: position,
            durable: position.lsn,
            appended_bytes: 0,
            group_bytes: 0,
            marked: true,
            stopped: false,
            refused: None,
            retry: None,
            idle: None,
            checked_at: None,
        }
    }

    /// Stages one iteration's records. `commit` is the commit index of the log including these
    /// records, and is recorded as early as is safe.
    ///
    /// # Panics
    /// As [`stage`](Writer::stage) and [`set_commit`](Writer::set_commit).
    pub fn stage_all(&mut self, records: &[(Lsn, Record)], commit: LogIndex) {
        // These records can already carry the commit index of existing entries, unless a truncation
        // or snapshot is about to replace those: the committed entries are then different ones.
        let takes_back = |(_, record): &(Lsn, Record)| {
            matches!(record, Record::Truncate { .. } | Record::Install { .. })
        };
        if !records.iter().any(takes_back) {
            self.set_commit(commit.min(self.staged_state.end.index));
        }
        for (lsn, record) in records {
            self.stage(*lsn, record);
        }
        self.set_commit(commit);
    }

    /// Stages a record for the next [`write`](Writer::write), without I/O.
    ///
    /// # Panics
    /// If `lsn` is not the next one, or the record is inconsistent with the previous ones. This
    /// keeps a caller's bug from reaching the disk.
    pub fn stage(&mut self, lsn: Lsn, record: &Record) {
        assert_eq!(lsn, self.staged_lsn.next(), "records are staged in order");
        let follows = match record {
            Record::Batch(batch) => self.staged_state.batch(batch.header()),
            Record::TermVote { term, voted_for } => self.staged_state.term_vote(*term, *voted_for),
            Record::Truncate { end } => self.staged_state.truncate(*end, self.commit),
            Record::Install { end } => self.staged_state.install(*end, self.commit),
        };
        if let Err(error) = follows {
            panic!("lsn {lsn} does not follow lsn {}: {error}", self.staged_lsn);
        }
        self.staged_lsn = lsn;
        let start = self.begin_record();
        let (kind, body_crc) = encode_body(record, &mut self.buffer);
        self.end_record(start, kind, body_crc);
    }

    /// Writes and marks a repair record, after which the log state is `repaired`.
    ///
    /// # Panics
    /// If `repaired` would roll back the state.
    pub(super) fn append_repair(&mut self, repaired: &LogState) -> Result<Lsn, WalError> {
        if self.mark_needs_rollover() {
            // No budget applies yet, and the disk may have no space for a long segment.
            self.roll(self.config.segment_bytes(1))?;
        }
        if let Err(error) = self.staged_state.repair(repaired) {
            panic!("the repair does not follow lsn {}: {error}", self.staged_lsn);
        }
        self.staged_lsn = self.staged_lsn.next();
        self.stage_state(KIND_REPAIR);
        let lsn = self.write()?;
        self.mark()?;
        Ok(lsn)
    }

    fn stage_state(&mut self, kind: u8) {
        let start = self.begin_record();
        let body_crc = encode_state(&self.staged_state, &mut self.buffer);
        self.end_record(start, kind, body_crc);
    }

    fn begin_record(&mut self) -> usize {
        let start = self.buffer.len();
        self.buffer.extend_zeros(RECORD_HEADER_BYTES);
        start
    }

    fn end_record(&mut self, start: usize, kind: u8, body_crc: u32) {
        let body_bytes = self.buffer.len() - start - RECORD_HEADER_BYTES;
        self.buffer.pad_to(RECORD_ALIGNMENT);
        self.staged.push(Staged {
            start,
            end: self.buffer.len(),
            body_bytes: u32::try_from(body_bytes).expect("bounded by BATCH_BYTES_MAX"),
            body_crc,
            kind,
            lsn: self.staged_lsn,
            commit: self.commit,
            state: self.staged_state,
        });
    }

    /// Sets the commit index, relative to the log including all staged records. Later records store
    /// it as a hint, so recovery may find a lower one.
    ///
    /// # Panics
    /// If `commit` is past the end of the log.
    pub fn set_commit(&mut self, commit: LogIndex) {
        assert!(commit <= self.staged_state.end.index, "committed {commit} is not in the log");
        self.marked &= commit <= self.commit;
        self.commit = self.commit.max(commit);
    }

    /// Writes all staged records, with one write per segment (nearly always one). Returns the last
    /// written LSN, which is not yet durable.
    ///
    /// # Errors
    /// [`WalError::NoSpace`] leaves the remaining records staged. Any other error is fatal.
    pub fn write(&mut self) -> Result<Lsn, WalError> {
        self.write_staged(false)
    }

    /// Like [`write`](Writer::write), for records that are synced next. That sync may then have
    /// nothing to do.
    ///
    /// # Errors
    /// As for `write`.
    pub fn write_for_sync(&mut self) -> Result<Lsn, WalError> {
        self.write_staged(true)
    }

    fn write_staged(&mut self, is_for_sync: bool) -> Result<Lsn, WalError> {
        self.check_running()?;
        while let Some(first) = self.staged.first() {
            let space = if self.is_rolling { 0 } else { self.active.bytes - self.active.offset };
            let count = self.staged.partition_point(|record| record.end as u64 <= space);
            if count == 0 {
                let needed = (first.end as u64).next_multiple_of(BLOCK_BYTES as u64);
                self.roll(self.usual_bytes().max(needed + SEGMENT_HEADER_BYTES as u64))?;
            } else {
                self.write_group(count, is_for_sync)?;
            }
        }
        Ok(self.written.lsn)
    }

    /// Makes all written records durable, and returns the last durable LSN.
    ///
    /// # Errors
    /// Every error is fatal.
    pub fn sync(&mut self) -> Result<Lsn, WalError> {
        self.check_running()?;
        while let Some(job) = self.sync_job() {
            self.finish_sync(&job, job.run())?;
        }
        if self.active.synced < self.active.offset {
            self.active.file.sync().map_err(|source| self.stop("sync", source))?;
            self.active.synced = self.active.offset;
        }
        self.durable = self.written.lsn;
        Ok(self.durable)
    }

    /// Returns the last durable LSN.
    #[must_use]
    pub fn durable(&self) -> Lsn {
        self.durable
    }

    /// Returns the last LSN written to the OS, which may not be durable yet.
    #[must_use]
    pub fn written(&self) -> Lsn {
        self.written.lsn
    }

    /// The last record staged.
    #[must_use]
    pub fn staged(&self) -> Lsn {
        self.staged_lsn
    }

    /// Bytes of all groups that this writer has written.
    #[must_use]
    pub fn appended_bytes(&self) -> u64 {
        self.appended_bytes
    }

    /// Bytes of all segments that hold records.
    #[must_use]
    pub fn log_bytes(&self) -> u64 {
        self.sealed.bytes() + self.active.offset
    }

    /// Returns the index of the last [`release`](Writer::release).
    #[must_use]
    pub fn released(&self) -> LogIndex {
        self.released
    }

    /// Returns the directory.
    #[must_use]
    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    /// Returns the owner of the log.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Appends a mark, which proves that all earlier records were durable, so that their corruption
    /// is not mistaken for a torn write. The mark is synced immediately, because losing it would
    /// break the chain for later records. After a full segment, this blocks until the next one
    /// exists. If the disk is full, or an oversized segment awaits its snapshot,
    /// [`maintain`](Writer::maintain) retries later.
    ///
    /// # Errors
    /// Every error is fatal.
    pub fn mark(&mut self) -> Result<(), WalError> {
        self.write_mark()?;
        // The header of an early segment is not a mark, nor one without the commit index.
        if self.active.awaits_first_sync() || self.commit > self.written.commit {
            self.write_mark()?;
        }
        self.sync().map(drop)
    }

    /// Like `mark`, without the sync of the mark itself. If the active segment takes no further
    /// record, this waits for the next one and starts it, so that its header serves as the mark.
    fn write_mark(&mut self) -> Result<(), WalError> {
        assert!(self.staged.is_empty(), "a mark requires that all records are written");
        self.sync()?;
        if self.marked || self.mark_awaits_snapshot() {
            return Ok(());
        }
        let was_refused = self.refused.is_some();
        let result = if self.mark_needs_rollover() {
            // A mark needs no capacity, and a shutdown has little time to create a long segment.
            self.roll(self.config.segment_bytes(1))
        } else {
            self.stage_state(KIND_STATE);
            self.write().map(drop)
        };
        if let Err(error) = result {
            self.staged.clear();
            self.buffer.clear();
            if error.is_fatal() {
                return Err(error);
            }
            if !was_refused {
                log::error!("{error}");
            }
        }
        Ok(())
    }

    /// Marks the end that recovery has found.
    pub(super) fn mark_end(&mut self) -> Result<(), WalError> {
        self.marked = false;
        if self.postpones_mark() { Ok(()) } else { self.mark() }
    }

    /// Ends the log: writes and syncs what is staged, and marks the end.
    ///
    /// # Errors
    /// As [`write`](Writer::write) and [`sync`](Writer::sync).
    pub fn close(mut self) -> Result<Lsn, WalError> {
        self.write()?;
        self.mark()?;
        Ok(self.durable)
    }

    /// Releases the sealed segments whose entries a snapshot at `index` covers, or that are
    /// truncated. [`maintain`](Writer::maintain) recycles or removes them.
    pub fn release(&mut self, index: LogIndex) {
        self.released = index;
        // After a power failure, the log may end in the segment before an early one.
        let kept = usize::from(self.active.awaits_first_sync());
        // Recovery can do without truncated entries only if it finds their truncation.
        let drops_truncated = self.truncation <= self.durable;
        while self.sealed.len() > kept
            && let Some(oldest) = self.sealed.pop_covered(index, drops_truncated)
        {
            self.spares.release(oldest);
        }
    }

    /// Fills in the headers of the first `count` staged records and writes them as a group.
    fn write_group(&mut self, count: usize, is_for_sync: bool) -> Result<(), WalError> {
        let (count, header_synced) = self.retry.take().unwrap_or((count, self.active.synced));
        let end = self.staged[count - 1].end;
        // The rest goes to the next segment, and must start at an aligned address again.
        let rest = self.buffer.as_slice()[end..].to_vec();
        self.buffer.truncate(end);
        let is_mark = count == 1 && self.staged[0].kind == KIND_STATE;
        let staged_count = count;
        let count = if is_mark { count } else { self.close_group(count) };
        let mut written = self.written;
        for (number, record) in self.staged[..count].iter().enumerate() {
            let header = RecordHeader {
                prev: written.chain,
                body_bytes: record.body_bytes,
                body_crc: record.body_crc,
                kind: record.kind,
                flags: if number + 1 == count { FLAG_END_OF_GROUP } else { 0 },
                is_over_zeros: self.active.has_only_zeros,
                incarnation: self.identity.incarnation,
                segment: self.active.sequence,
                lsn: record.lsn,
                synced: header_synced,
                commit: record.commit,
            };
            let (bytes, crc) = header.encode();
            let place = record.start..record.start + RECORD_HEADER_BYTES;
            self.buffer.as_mut_slice()[place].copy_from_slice(&bytes);
            let (lsn, commit, state) = (record.lsn, record.commit, record.state);
            written = Position { lsn, chain: crc, commit, state };
            if self.sealed.truncate(state.end.index) {
                self.truncation = lsn;
            }
        }
        self.buffer.pad_to(BLOCK_BYTES);
        let length = self.buffer.len() as u64;
        self.fill_ahead(length);
        let (Active { file, offset, synced, .. }, bytes) = (&self.active, self.buffer.as_slice());
        // A durable write does not cover the earlier ones.
        let result = match is_for_sync && synced == offset {
            true => file.write_durably_at(*offset, bytes),
            false => file.write_at(*offset, bytes).map(|()| false),
        };
        let is_durable = matches!(result, Ok(true));
        if let Err(source) = result {
            if !is_out_of_space(&source) {
                return Err(self.stop("write", source));
            }
            // A refused mark is dropped. It lies within one sector, so it is intact or overwritten.
            self.retry = (!is_mark).then_some((staged_count, header_synced));
            // Keep the records staged, except for the closing state record.
            self.staged.drain(staged_count..count);
            self.buffer.truncate(end);
            self.buffer.extend_from_slice(&rest);
            return Err(self.refuse(self.active.sequence, source));
        }
        self.refused = None;
        self.active.offset += length;
        self.active.synced += if is_durable { length } else { 0 };
        self.appended_bytes += length;
        self.written = written;
        self.marked = is_mark;
        self.buffer.clear();
        self.buffer.extend_from_slice(&rest);
        self.staged.drain(..count);
        for record in &mut self.staged {
            record.start -= end;
            record.end -= end;
        }
        Ok(())
    }

    /// Ends the group with a state record if its last block has space, which is nearly always. This
    /// preserves the term, the vote and the end of the log if earlier data is later corrupted.
    /// Returns the new record count.
    fn close_group(&mut self, count: usize) -> usize {
        let last = &self.staged[count - 1];
        let room_bytes = last.end.next_multiple_of(BLOCK_BYTES) - last.end;
        let bytes = record_bytes(STATE_BYTES);
        if room_bytes < bytes {
            return count;
        }
        let Staged { end: start, lsn, commit, state, .. } = *last;
        assert_eq!(self.begin_record(), start, "the buffer ends with the group");
        let body_crc = encode_state(&state, &mut self.buffer);
        let body_bytes = u32::try_from(STATE_BYTES).expect("a small number");
        let (end, kind) = (start + bytes, KIND_STATE);
        self.staged
            .insert(count, Staged { start, end, body_bytes, body_crc, kind, lsn, commit, state });
        count + 1
    }

    /// Rolls over to a next segment of at least `bytes`. Syncs the old segment and then the new
    /// header, so the new segment proves that all earlier records are durable. A buffered writer
    /// starts it [early](background), and waits only if the old one is still early.
    fn roll(&mut self, bytes: u64) -> Result<(), WalError> {
        let sequence = self.active.sequence + 1;
        let spare = match self.spares.take(sequence, bytes) {
            Ok(spare) => spare,
            // The retry of a refused write has failed, so the next one must wait again.
            Err(source) if self.refused.is_some() => return Err(self.refuse(sequence, source)),
            Err(source) => {
                let path = self.disk.path(&segment_name(sequence));
                return Err(WalError::NoSpace { path, source });
            }
        };
        let is_early = self.buffered.is_some();
        if !is_early || self.active.awaits_first_sync() {
            self.sync()?;
        }
        if is_early {
            spare.file.use_page_cache();
        }
        let header =
            SegmentHeader { is_early, ..start_header(&self.identity, &spare, &self.written) };
        if let Err(source) = spare.file.write_at(0, header.block(None).as_slice()) {
            if !is_out_of_space(&source) {
                return Err(self.stop_at(sequence, "write", source));
            }
            // The header may be on disk anyway.
            self.is_rolling = true;
            self.spares.give_back(spare);
            return Err(self.refuse(sequence, source));
        }
        let previous = self.sync_job();
        match &mut self.buffered {
            Some(buffered) => buffered.previous = previous,
            None => spare.file.sync().map_err(|source| self.stop_at(sequence, "sync", source))?,
        }
        self.refused = None;
        self.is_rolling = false;
        self.sealed.push(self.active.sequence, self.active.bytes, self.written.state.end.index);
        self.filled = spare.filled;
        self.config.segment_bytes_max = self.budgeted_bytes_max;
        let next = Active {
            file: spare.file.into(),
            header,
            has_only_zeros: spare.has_only_zeros,
            sequence,
            bytes: spare.bytes,
            offset: SEGMENT_HEADER_BYTES as u64,
            synced: if is_early { 0 } else { SEGMENT_HEADER_BYTES as u64 },
        };
        self.unsealed = Some((std::mem::replace(&mut self.active, next), self.written.chain));
        // The header serves as a mark only if the old segment was synced first.
        self.marked = !is_early && self.commit <= self.written.commit;
        self.seal_previous()
    }

    /// Seals the previous segment once no crash can undo the start of the active one. This must
    /// precede its [release](Writer::release), after which the file may be recycled.
    fn seal_previous(&mut self) -> Result<(), WalError> {
        let unsealed = self.unsealed.take_if(|_| !self.active.awaits_first_sync());
        let Some((previous, chain)) = unsealed else { return Ok(()) };
        write_seal(&*previous.file, &previous.header, chain, self.buffered.is_none())
            .map_err(|source| self.stop_at(previous.sequence, "write", source))
    }

    /// Prepares to write a group of `length` bytes. Syncing allocated but unwritten blocks also
    /// writes metadata, which slows small groups, so a small group appends zeros for its
    /// successors.
    fn fill_ahead(&mut self, length: u64) {
        self.group_bytes = (15 * self.group_bytes + length) / 16;
        let are_large = self.group_bytes >= self.config.large_group_bytes;
        // Rare syncs gain little from zeros, which would use up a capped volume's operations.
        let syncs_rarely = self.buffered.as_ref().is_some_and(|it| it.syncs_rarely);
        self.spares.skip_zeros(are_large || syncs_rarely);
        // Use a lower threshold than for a new segment, because clients wait for these zeros.
        let are_small = self.group_bytes < self.config.large_group_bytes / 4;
        let end = self.active.offset + length;
        if end > self.filled && are_small && self.buffered.is_none() {
            self.filled = self.active.bytes.min(end + PIECE_BYTES as u64);
            self.buffer.extend_zeros(usize::try_from(self.filled - end).expect("at most a piece"));
        }
    }

    fn check_running(&self) -> Result<(), WalError> {
        if self.stopped { Err(WalError::Stopped) } else { Ok(()) }
    }

    fn stop(&mut self, action: &'static str, source: std::io::Error) -> WalError {
        self.stop_at(self.active.sequence, action, source)
    }

    fn stop_at(&mut self, sequence: u64, action: &'static str, source: std::io::Error) -> WalError {
        self.stopped = true;
        if self.buffered.is_some() {
            dirty_flag::distrust_cache(&*self.disk);
        }
        WalError::Io { action, path: self.disk.path(&segment_name(sequence)), source }
    }

    fn active_path(&self) -> PathBuf {
        self.disk.path(&segment_name(self.active.sequence))
    }
}

/// Returns the header for a segment that starts after `position`.
pub(super) fn start_header(
    identity: &Identity,
    spare: &Spare,
    position: &Position,
) -> SegmentHeader {
    SegmentHeader {
        identity: *identity,
        sequence: spare.sequence,
        segment_bytes: spare.bytes,
        first_lsn: position.lsn.next(),
        prev: position.chain,
        commit: position.commit,
        state: position.state,
        is_early: false,
    }
}

/// Writes the header of a segment, durably.
pub(super) fn start_segment(file: &dyn DiskFile, header: &SegmentHeader) -> std::io::Result<()> {
    file.write_at(0, header.block(None).as_slice())?;
    file.sync()
}

/// Records in a segment that the log continues in the next one, whose loss then shows. If the disk
/// has no space for that, or a crash undoes it, the next start repeats it.
pub(super) fn write_seal(
    file: &dyn DiskFile,
    header: &SegmentHeader,
    chain: u32,
    syncs: bool,
) -> std::io::Result<()> {
    match file.write_at(0, header.block(Some(chain)).as_slice()) {
        Err(error) if is_out_of_space(&error) => Ok(()),
        Ok(()) if syncs => file.sync(),
        written => written,
    }
}
