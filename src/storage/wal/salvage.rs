//! Reads the intact part of a log without resuming it. Writes nothing.

use std::collections::VecDeque;
use std::io;
use std::ops::ControlFlow;

use kvorum_core::{LogEnd, ReplayError};
use kvorum_protocol::{Batch, LogIndex, Lsn};

use super::error::WalError;
use super::identity::{IDENTITY_NAME, Identity};
use super::layout::{HeaderBlock, SegmentHeader, segment_name};
use super::reader::{
    VisitError, Visitor, check_gaps, list, list_files, read_identity, read_segments,
};
use super::record::RecordView;
use super::recovery::{Cut, RecoverySink, Replay, torn_tail};
use super::repair::last_index;
use super::scan::FoundRecord;
use super::state::LogState;
use crate::disk::Disk;

/// Describes how a salvaged log ended.
#[derive(Debug)]
pub struct Salvaged {
    /// Why the log was not read to its end; `None` when it was.
    pub damage: Option<WalError>,
    /// An incomplete write at its end.
    pub torn: Option<Cut>,
    /// The highest index that the log has held, if its last segment still shows it.
    pub last: Option<LogIndex>,
}

/// Returns the owner of a directory, from the identity file or else from a segment header.
#[must_use]
pub fn owner(disk: &dyn Disk) -> Option<Identity> {
    if let Ok(Some(identity)) = read_identity(disk) {
        return Some(identity);
    }
    let sequences = list_files(disk).ok()?.sequences;
    sequences.iter().rev().find_map(|sequence| Some(header(disk, *sequence)?.identity))
}

/// Passes the records of `identity`'s log to `sink`, up to the first damage. Skips segments that
/// are fully covered by snapshots, which reach `snapshot_index`.
///
/// # Errors
/// The directory cannot be read, or contains a malformed segment name.
pub fn salvage(
    disk: &dyn Disk,
    identity: &Identity,
    snapshot_index: LogIndex,
    sink: &mut dyn RecoverySink,
) -> Result<Salvaged, WalError> {
    let sequences = list_files(disk)?.sequences;
    let begins_covered = |sequence: &u64| {
        header(disk, *sequence).is_some_and(|header| header.state.end.index <= snapshot_index)
    };
    let first = sequences.iter().rposition(begins_covered).unwrap_or(0);
    let sequences = &sequences[first..];
    let gap = check_gaps(disk, sequences).err();
    let run = sequences.windows(2).position(|pair| pair[1] != pair[0] + 1);
    let run = &sequences[..run.map_or(sequences.len(), |before| before + 1)];
    let mut replay = Replay::new(sink);
    let last = last_index(disk, identity, sequences).ok();
    match read_segments(disk, identity, run, snapshot_index, &mut replay) {
        Ok(log) => Ok(Salvaged { damage: gap, torn: torn_tail(disk, &log.last), last }),
        Err(damage) => Ok(Salvaged { damage: Some(damage), torn: None, last }),
    }
}

/// Returns whether the log is intact, and needs no snapshot after `index`. Reads all of it.
#[must_use]
pub fn continues_from(disk: &dyn Disk, index: LogIndex, on_progress: &dyn Fn()) -> bool {
    compare(disk, index, on_progress).is_some()
}

/// Like [`continues_from`], and requires that the log has committed no other entry at `end`.
pub(crate) fn agrees_with(disk: &dyn Disk, end: LogEnd, on_progress: &dyn Fn()) -> bool {
    compare(disk, end.index, on_progress)
        .is_some_and(|log| log.at_index == Some(end) || log.committed <= end.index)
}

fn compare<'a>(
    disk: &dyn Disk,
    index: LogIndex,
    on_progress: &'a dyn Fn(),
) -> Option<Comparison<'a>> {
    let (identity, files) = (owner(disk)?, list(disk).ok()?);
    let mut sink = Comparison { index, at_index: None, committed: LogIndex(0), on_progress };
    read_segments(disk, &identity, &files.sequences, index, &mut Replay::new(&mut sink)).ok()?;
    Some(sink)
}

/// Reads a log beside the snapshot at `index`, and rejects the installation of a later one.
struct Comparison<'a> {
    index: LogIndex,
    /// The last batch of the log that has ended there.
    at_index: Option<LogEnd>,
    committed: LogIndex,
    on_progress: &'a dyn Fn(),
}

impl RecoverySink for Comparison<'_> {
    fn start(&mut self, _: Lsn, state: &LogState) {
        self.at_index = Some(state.end).filter(|end| end.index == self.index);
    }

    fn record(
        &mut self,
        _: Lsn,
        commit: LogIndex,
        record: &RecordView<'_>,
    ) -> Result<(), ReplayError> {
        self.committed = self.committed.max(commit);
        let end = match record {
            RecordView::Install { end } if end.index > self.index => {
                return Err(ReplayError::SnapshotMissing(end.index));
            }
            RecordView::Install { end } | RecordView::Truncate { end } => *end,
            RecordView::Batch { header, .. } => LogEnd::of(header),
            _ => return Ok(()),
        };
        self.at_index = Some(end).filter(|end| end.index == self.index).or(self.at_index);
        Ok(())
    }

    fn progress(&mut self, _: u64, _: u64) {
        (self.on_progress)();
    }
}

fn header(disk: &dyn Disk, sequence: u64) -> Option<SegmentHeader> {
    let contents = disk.read(&segment_name(sequence)).ok()?;
    match SegmentHeader::decode(&contents) {
        HeaderBlock::Valid(header) if header.sequence == sequence => Some(header),
        _ => None,
    }
}

/// The rest of a log, after its committed batches.
pub struct Remainder {
    /// The batches that may still be replaced, each with the end of the log before it.
    pub uncommitted: VecDeque<(LogEnd, Batch)>,
    /// The reason why the log was not read to its end, if any.
    pub damage: Option<WalError>,
}

/// Passes each committed batch to `visit` in order, with the end of the log before it. The batches
/// are consecutive, except where the node has installed a snapshot. Returns `None` if `visit`
/// breaks.
pub fn read_committed(
    disk: &dyn Disk,
    visit: &mut dyn FnMut(&LogEnd, &Batch) -> ControlFlow<()>,
) -> Option<Remainder> {
    let mut reader = Committed {
        visit,
        end: LogEnd::default(),
        uncommitted: VecDeque::new(),
        is_stopped: false,
    };
    let read = list(disk).and_then(|files| {
        let identity = owner(disk).ok_or(WalError::Missing { path: disk.path(IDENTITY_NAME) })?;
        // Do not check that a snapshot covers the entries before the first segment.
        read_segments(disk, &identity, &files.sequences, LogIndex(u64::MAX), &mut reader)
    });
    let Committed { uncommitted, is_stopped, .. } = reader;
    (!is_stopped).then(|| Remainder { uncommitted, damage: read.err() })
}

struct Committed<'a> {
    visit: &'a mut dyn FnMut(&LogEnd, &Batch) -> ControlFlow<()>,
    /// The end of the log read so far.
    end: LogEnd,
    uncommitted: VecDeque<(LogEnd, Batch)>,
    is_stopped: bool,
}

impl Visitor for Committed<'_> {
    fn segment(&mut self, header: &SegmentHeader) -> io::Result<()> {
        self.end = header.state.end;
        Ok(())
    }

    fn record(&mut self, found: &FoundRecord<'_>) -> Result<(), VisitError> {
        let last_index = |(_, batch): &(LogEnd, Batch)| batch.header().last_index();
        match &found.record {
            RecordView::Batch { header, bytes } => {
                let batch = Batch::copy_from(bytes).expect("the scan has checked the batch");
                self.uncommitted.push_back((self.end, batch));
                self.end = LogEnd::of(header);
            }
            RecordView::Truncate { end } => {
                while self.uncommitted.pop_back_if(|last| last_index(last) > end.index).is_some() {}
                self.end = *end;
            }
            RecordView::Install { end } => {
                self.uncommitted.clear();
                self.end = *end;
            }
            RecordView::TermVote { .. }
            | RecordView::Repair { .. }
            | RecordView::State { .. }
            | RecordView::Mark => {}
        }
        let is_committed = |first: &mut (LogEnd, Batch)| last_index(first) <= found.header.commit;
        while let Some((start, batch)) = self.uncommitted.pop_front_if(is_committed) {
            if (self.visit)(&start, &batch).is_break() {
                self.is_stopped = true;
                return Err(VisitError::Output(io::ErrorKind::Interrupted.into()));
            }
        }
        Ok(())
    }

    fn progress(&mut self, _: u64, _: u64) {}
}
