//! Reads the batches of a log that its records show to be committed. Writes nothing.

use std::collections::VecDeque;
use std::io;
use std::ops::ControlFlow;

use kvorum_core::LogEnd;
use kvorum_protocol::{Batch, LogIndex};

use super::error::WalError;
use super::identity::IDENTITY_NAME;
use super::layout::SegmentHeader;
use super::reader::{VisitError, Visitor, list, read_segments};
use super::record::RecordView;
use super::salvage::owner;
use super::scan::FoundRecord;
use crate::disk::Disk;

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
