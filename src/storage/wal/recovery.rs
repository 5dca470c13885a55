//! Opens a data directory: initializes it on first boot, or recovers the log.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use kvorum_core::{Recovery, ReplayError};
use kvorum_protocol::{LogIndex, Lsn};

use super::WalConfig;
use super::error::{Fault, WalError};
use super::identity::{self, IDENTITY_NAME, Identity};
use super::layout::{HeaderBlock, SEGMENT_HEADER_BYTES, SegmentHeader, segment_name};
use super::reader::{
    Files, LastSegment, ReadLog, VisitError, Visitor, io_error, list, read, read_identity,
    read_segments,
};
use super::record::{RecordView, repeats};
use super::repair::{Plan, REPAIR_NAME};
use super::scan::{FoundRecord, Position};
use super::sealed::SealedSegments;
use super::spare::{Preparation, Spare, prepare};
use super::state::LogState;
use super::tail::{self, Remains};
use super::writer::{Active, Writer, start_header, start_segment, write_seal};
use super::zeros::{Pace, write_zeros};
use crate::disk::{AlignedBuffer, BLOCK_BYTES, Disk, DiskFile};

/// Receives the log's records during recovery.
pub trait RecoverySink {
    /// Called first, with the state after the released segments, whose last record was `lsn`: the
    /// term, the vote and the batch before the first replayed one. Implementing it is optional.
    fn start(&mut self, _lsn: Lsn, _state: &LogState) {}

    /// Receives each intact record in order, except marks. Entries up to `commit` are known to be
    /// committed.
    ///
    /// # Errors
    /// The state machine rejects the record, which makes `open` fail.
    fn record(
        &mut self,
        lsn: Lsn,
        commit: LogIndex,
        record: &RecordView<'_>,
    ) -> Result<(), ReplayError>;

    /// Receives the commit index of a mark. Implementing it is optional.
    fn mark(&mut self, _commit: LogIndex) {}

    /// Reports the bytes read so far, about once per megabyte.
    fn progress(&mut self, done_bytes: u64, total_bytes: u64);
}

/// Discards all records.
impl RecoverySink for () {
    fn record(&mut self, _: Lsn, _: LogIndex, _: &RecordView<'_>) -> Result<(), ReplayError> {
        Ok(())
    }

    fn progress(&mut self, _: u64, _: u64) {}
}

/// Rebuilds the core's state from the log, without progress reports.
impl RecoverySink for Recovery {
    fn start(&mut self, lsn: Lsn, state: &LogState) {
        Recovery::start(self, lsn, state.term, state.voted_for, state.end);
        self.set_former_end(state.former_end);
    }

    fn record(
        &mut self,
        lsn: Lsn,
        commit: LogIndex,
        record: &RecordView<'_>,
    ) -> Result<(), ReplayError> {
        self.committed(commit);
        match record {
            RecordView::Batch { header, bytes } => self.batch(lsn, header, bytes),
            RecordView::TermVote { term, voted_for } => {
                self.term_vote(lsn, *term, *voted_for);
                Ok(())
            }
            RecordView::Truncate { end } => self.truncate(lsn, *end),
            RecordView::Install { end } => self.install(lsn, *end),
            RecordView::Repair { state } => {
                self.repair(lsn, state.term, state.voted_for, state.former_end);
                Ok(())
            }
            RecordView::State { .. } | RecordView::Mark => Ok(()),
        }
    }

    fn mark(&mut self, commit: LogIndex) {
        self.committed(commit);
    }

    fn progress(&mut self, _done_bytes: u64, _total_bytes: u64) {}
}

/// The result of recovery.
#[derive(Clone, Debug)]
pub struct Recovered {
    /// The owner of the log.
    pub identity: Identity,
    /// Whether the directory was empty.
    pub first_boot: bool,
    /// The last record; the next one is staged with the `Lsn` after it.
    pub last_lsn: Lsn,
    /// Term, vote, and end of the replicated log.
    pub state: LogState,
    /// The highest index known to be committed. The true commit index may be higher.
    pub commit: LogIndex,
    /// The torn tail that recovery truncated, if any.
    pub cut: Option<Cut>,
    /// How many segments hold records.
    pub segments: usize,
    /// Bytes of records read, headers and padding included.
    pub bytes: u64,
}

/// An incomplete group at the end of the log, which is either torn or damaged.
#[derive(Clone, Debug)]
pub struct Cut {
    /// The segment.
    pub path: PathBuf,
    /// Where the log ends now.
    pub offset: u64,
    /// The first torn record.
    pub lsn: Lsn,
    /// The fault of that record.
    pub fault: Fault,
}

/// Opens the log in the disk's directory, or creates one if there is none. All records passed to
/// `sink` are durable on return.
///
/// # Errors
/// Any condition that could mean the loss of a durable record. The disk is then unchanged. Recovery
/// never falls back to less data.
///
/// # Panics
/// Never, whatever the disk contains.
pub fn open(
    disk: Arc<dyn Disk>,
    config: WalConfig,
    sink: &mut dyn RecoverySink,
) -> Result<(Writer, Recovered), WalError> {
    let Some(identity) = read_identity(&*disk)? else {
        let files = list(&*disk)?;
        check_untouched(&*disk, &files.sequences)?;
        remove_temporary_files(&*disk, &files)?;
        return first_boot(disk, config);
    };
    check_identity(&*disk, &identity, &config)?;
    let plan = Plan::pending(&*disk, &identity)?;
    if let Some(plan) = &plan {
        plan.cut(&*disk, &config, &identity)?;
    }
    let files = list(&*disk)?;
    let mut replay = Replay::new(sink);
    let log =
        read_segments(&*disk, &identity, &files.sequences, config.snapshot_index, &mut replay)?;
    remove_temporary_files(&*disk, &files)?;
    let (mut writer, mut recovered) = resume(Arc::clone(&disk), config, identity, log)?;
    if let Some(plan) = plan {
        finish_repair(&*disk, &plan, &mut writer, &mut recovered, sink)?;
    }
    Ok((writer, recovered))
}

/// Appends the repair record, which preserves the term, the vote and the former end of the log.
fn finish_repair(
    disk: &dyn Disk,
    plan: &Plan,
    writer: &mut Writer,
    recovered: &mut Recovered,
    sink: &mut dyn RecoverySink,
) -> Result<(), WalError> {
    let state = plan.state_after(&recovered.state);
    if recovered.state.repair(&state).is_err() {
        return Err(WalError::PlanDamaged { path: disk.path(REPAIR_NAME) });
    }
    let lsn = writer.append_repair(&state)?;
    recovered.last_lsn = lsn;
    let replayed = sink.record(lsn, recovered.commit, &RecordView::Repair { state });
    replayed.map_err(|error| plan.refused(disk, lsn, error))?;
    Plan::finish(disk)
}

/// Adapts a `RecoverySink` to a `Visitor`.
pub(super) struct Replay<'a> {
    sink: &'a mut dyn RecoverySink,
    /// Whether `start` has been called on the sink.
    started: bool,
}

impl<'a> Replay<'a> {
    pub(super) fn new(sink: &'a mut dyn RecoverySink) -> Replay<'a> {
        Replay { sink, started: false }
    }
}

impl Visitor for Replay<'_> {
    fn segment(&mut self, header: &SegmentHeader) -> io::Result<()> {
        if !self.started {
            self.started = true;
            self.sink.start(Lsn(header.first_lsn.0.saturating_sub(1)), &header.state);
        }
        Ok(())
    }

    fn record(&mut self, found: &FoundRecord<'_>) -> Result<(), VisitError> {
        let FoundRecord { header, record, .. } = found;
        if repeats(header.kind) {
            self.sink.mark(header.commit);
            return Ok(());
        }
        self.sink.record(header.lsn, header.commit, record).map_err(VisitError::Replay)
    }

    fn progress(&mut self, done_bytes: u64, total_bytes: u64) {
        self.sink.progress(done_bytes, total_bytes);
    }
}

fn check_identity(
    disk: &dyn Disk,
    identity: &Identity,
    config: &WalConfig,
) -> Result<(), WalError> {
    let path = disk.path(IDENTITY_NAME);
    let (found, expected) = (identity.node, config.identity.node);
    if found != expected {
        return Err(WalError::OtherNode { path, found, expected });
    }
    match config.cluster {
        Some(expected) if expected != identity.cluster => {
            Err(WalError::OtherCluster { path, found: identity.cluster, expected })
        }
        _ => Ok(()),
    }
}

/// Checks that a directory without an identity has no segments, except an empty first segment left
/// by an interrupted first boot.
fn check_untouched(disk: &dyn Disk, sequences: &[u64]) -> Result<(), WalError> {
    let name = segment_name(1);
    let untouched = match sequences {
        [] => true,
        [1] => {
            let segment =
                disk.read(&name).map_err(|source| io_error(disk, "read", &name, source))?;
            segment.read_ahead().map_err(|source| io_error(disk, "read", &name, source))?;
            let begun = match SegmentHeader::decode(&segment) {
                HeaderBlock::Valid(header) => header.sequence == 1 && header.first_lsn == Lsn(1),
                HeaderBlock::Unused => true,
                HeaderBlock::Damaged | HeaderBlock::Version(_) => false,
            };
            begun && segment[SEGMENT_HEADER_BYTES..].iter().all(|byte| *byte == 0)
        }
        _ => false,
    };
    if untouched { Ok(()) } else { Err(WalError::Missing { path: disk.path(IDENTITY_NAME) }) }
}

/// Removes the temporary files left by a crash.
fn remove_temporary_files(disk: &dyn Disk, files: &Files) -> Result<(), WalError> {
    for name in &files.strays {
        disk.remove(name).map_err(|source| io_error(disk, "remove", name, source))?;
    }
    Ok(())
}

/// Initializes the directory. The identity is written last, so an interrupted boot starts over.
fn first_boot(disk: Arc<dyn Disk>, config: WalConfig) -> Result<(Writer, Recovered), WalError> {
    let identity = config.identity;
    let name = segment_name(1);
    let position = Position::default();
    let spare = prepare(&*disk, &mut Preparation::new(1, config.segment_bytes(1)), Pace::Full)
        .map_err(|source| io_error(&*disk, "create", &name, source))?;
    let header = start_header(&identity, &spare, &position);
    start_segment(&*spare.file, &header)
        .map_err(|source| io_error(&*disk, "write", &name, source))?;
    identity::write(&*disk, &identity)
        .map_err(|source| io_error(&*disk, "write", IDENTITY_NAME, source))?;
    let active = Active {
        file: spare.file.into(),
        header,
        has_only_zeros: true,
        sequence: 1,
        bytes: spare.bytes,
        offset: SEGMENT_HEADER_BYTES as u64,
        synced: SEGMENT_HEADER_BYTES as u64,
    };
    let sealed = SealedSegments::default();
    let writer = Writer::resume(disk, config, identity, position, active, sealed, None);
    let recovered = Recovered {
        identity,
        first_boot: true,
        last_lsn: Lsn(0),
        state: LogState::default(),
        commit: LogIndex(0),
        cut: None,
        segments: 1,
        bytes: 0,
    };
    Ok((writer, recovered))
}

/// Syncs the recovered records, wipes the torn tail, and opens the last segment for writing.
fn resume(
    disk: Arc<dyn Disk>,
    config: WalConfig,
    identity: Identity,
    log: ReadLog,
) -> Result<(Writer, Recovered), WalError> {
    let ReadLog { sealed, last, unsynced, spares, abandoned, unsealed, bytes } = log;
    let (position, end, ends_with_mark) = (last.position, last.end, last.ends_with_mark);
    let header = last.header.clone();
    let (sequence, segment_bytes) = (header.sequence, header.segment_bytes);
    let name = segment_name(sequence);
    let (cut, has_only_zeros) = (torn_tail(&*disk, &last), last.torn.leave_only_zeros());
    let found = last.contents.len() as u64;
    let is_possible = segment_bytes.is_multiple_of(BLOCK_BYTES as u64)
        && segment_bytes <= config.segment_bytes(u64::MAX);
    if found < segment_bytes && !is_possible {
        // The size in the header is impossible, so do not extend the file to it.
        return Err(WalError::Corrupt {
            path: disk.path(&name),
            offset: 0,
            lsn: position.lsn.next(),
            index: position.state.end.index.next(),
            fault: Fault::FileLength { expected: segment_bytes, found },
        });
    }
    for segment in unsynced.iter().chain([&last]).filter(|it| !it.torn.blocks.is_empty()) {
        let range = segment.end..segment.torn.end();
        tail::keep(&*disk, segment.header.sequence, &segment.contents, range)?;
    }
    if let Some(before) = unsynced {
        let name = segment_name(before.header.sequence);
        settle(&*disk, &name, before).map_err(|source| io_error(&*disk, "write", &name, source))?;
    }
    let file =
        settle(&*disk, &name, last).map_err(|source| io_error(&*disk, "write", &name, source))?;
    let spare = take_spares(&*disk, &spares, &abandoned)?;
    // The previous process may not have synced the directory. Do so before acknowledging writes.
    disk.sync_dir().map_err(|source| io_error(&*disk, "sync", "", source))?;
    for (header, chain) in unsealed {
        let name = segment_name(header.sequence);
        let sealed = disk.open(&name).and_then(|it| write_seal(&*it, &header, chain, true));
        sealed.map_err(|source| io_error(&*disk, "write", &name, source))?;
    }
    let active = Active {
        file: file.into(),
        header,
        has_only_zeros,
        sequence,
        bytes: segment_bytes,
        offset: end as u64,
        synced: end as u64,
    };
    let recovered = Recovered {
        identity,
        first_boot: false,
        last_lsn: position.lsn,
        state: position.state,
        commit: position.commit,
        cut,
        segments: sealed.len() + 1,
        bytes,
    };
    let mut writer = Writer::resume(disk, config, identity, position, active, sealed, spare);
    if !ends_with_mark {
        writer.mark_end()?;
    }
    Ok((writer, recovered))
}

/// Returns the torn tail left by a crash, if any.
pub(super) fn torn_tail(disk: &dyn Disk, last: &LastSegment) -> Option<Cut> {
    (!last.torn.blocks.is_empty()).then(|| Cut {
        path: disk.path(&segment_name(last.header.sequence)),
        offset: last.end as u64,
        lsn: last.stop.lsn,
        fault: last.stop.fault,
    })
}

/// Rewrites the records not known to be durable: after a failed sync, the kernel may hold their
/// pages as clean, so no later sync would write them. Also wipes blocks after the end that look
/// like records, and restores the file's original size.
fn settle(disk: &dyn Disk, name: &str, last: LastSegment) -> io::Result<Box<dyn DiskFile>> {
    let mut tail = AlignedBuffer::new();
    tail.extend_from_slice(&last.contents[last.synced..last.end]);
    let found_bytes = last.contents.len() as u64;
    let bytes = last.header.segment_bytes;
    let is_short = found_bytes < bytes;
    // Unmap the segment before opening it for writing: the safety of `Contents` depends on this.
    drop(last.contents);
    let file = disk.open(name)?;
    if tail.is_empty() && last.torn.blocks.is_empty() && !is_short {
        return Ok(file);
    }
    if is_short {
        log::warn!(
            "{}: the file has {found_bytes} bytes instead of {bytes}; the missing part held no \
             records, so the file is extended again",
            disk.path(name).display()
        );
        // The log ends before the last whole block.
        let missing = found_bytes - found_bytes % BLOCK_BYTES as u64..bytes;
        write_zeros(&*file, missing, Pace::Full)?;
    }
    if !tail.is_empty() {
        file.write_at(last.synced as u64, tail.as_slice())?;
    }
    wipe(&*file, &last.torn.blocks)?;
    Ok(file)
}

/// Overwrites blocks with zeros, and syncs the file.
fn wipe(file: &dyn DiskFile, blocks: &[usize]) -> io::Result<()> {
    // A direct write for each block would take minutes on a network volume.
    for run in blocks.chunk_by(|one, next| next - one == BLOCK_BYTES) {
        let start = run[0] as u64;
        write_zeros(file, start..start + (run.len() * BLOCK_BYTES) as u64, Pace::Full)?;
    }
    file.sync()
}

/// Opens the first prepared segment as the spare. There should be no others; any that exist are
/// empty and are removed.
fn take_spares(
    disk: &dyn Disk,
    spares: &[(u64, u64)],
    abandoned: &Remains,
) -> Result<Option<Spare>, WalError> {
    let Some(((sequence, bytes), more)) = spares.split_first() else { return Ok(None) };
    for (sequence, _) in more {
        let name = segment_name(*sequence);
        disk.remove(&name).map_err(|source| io_error(disk, "remove", &name, source))?;
    }
    let name = segment_name(*sequence);
    if !abandoned.headers.is_empty() {
        let contents =
            read(disk, *sequence).map_err(|source| io_error(disk, "read", &name, source))?;
        tail::keep(disk, *sequence, &contents, 0..abandoned.end())?;
    }
    let file = disk.open(&name).map_err(|source| io_error(disk, "open", &name, source))?;
    if !abandoned.blocks.is_empty() {
        wipe(&*file, &abandoned.blocks).map_err(|source| io_error(disk, "write", &name, source))?;
    }
    Ok(Some(Spare {
        sequence: *sequence,
        bytes: *bytes,
        filled: *bytes,
        has_only_zeros: abandoned.leave_only_zeros(),
        file,
    }))
}
