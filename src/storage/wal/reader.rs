//! Reads all segments of a directory in order and checks that they form one contiguous log.
//! Recovery, `dump` and `verify` supply different visitors.

use std::io;
use std::sync::mpsc::sync_channel;

use kvorum_core::ReplayError;
use kvorum_protocol::{LogIndex, Lsn};

use super::error::{Fault, RecordDefect, WalError};
use super::identity::{self, IDENTITY_NAME, IDENTITY_TMP_NAME, Identity};
use super::layout::{FileName, HeaderBlock, SEGMENT_HEADER_BYTES, SegmentHeader, segment_name};
use super::record::RecordView;
use super::repair::REPAIR_TMP_NAME;
use super::scan::{FoundRecord, InvalidRecord, Next, Position, SegmentScan, Stop};
use super::sealed::SealedSegments;
use super::spare::SPARE_TMP_NAME;
use super::tail::Remains;
use crate::disk::{Contents, Disk};

pub(super) struct Files {
    /// The sequence numbers of the segments, sorted. `list` also checks them for gaps.
    pub sequences: Vec<u64>,
    /// Temporary files left by a crash.
    pub strays: Vec<String>,
}

/// The end of the log's intact prefix.
#[derive(Clone, Copy)]
pub(super) struct Whole {
    /// The last segment with any intact data.
    pub sequence: u64,
    /// The offset at which its intact records end.
    pub offset: usize,
    /// The log state at that offset.
    pub position: Position,
}

/// The files of the log.
pub(super) fn list(disk: &dyn Disk) -> Result<Files, WalError> {
    let files = list_files(disk)?;
    check_gaps(disk, &files.sequences)?;
    Ok(files)
}

/// Lists the files of the log without checking for gaps.
pub(super) fn list_files(disk: &dyn Disk) -> Result<Files, WalError> {
    let names = disk.list().map_err(|source| io_error(disk, "list", "", source))?;
    let mut sequences = Vec::new();
    let (mut strays, mut guards) = (Vec::new(), Vec::new());
    for name in names {
        match FileName::parse(&name) {
            FileName::Segment(sequence) => sequences.push(sequence),
            FileName::NoSegment => match super::guard::admits(&name) {
                Some(true) => guards.push(name),
                Some(false) => return Err(WalError::LaterRelease { guard: disk.path(&name) }),
                None => return Err(WalError::MalformedName { path: disk.path(&name) }),
            },
            FileName::Other if STRAYS.contains(&name.as_str()) => strays.push(name),
            FileName::Other => {}
        }
    }
    if sequences.is_empty() {
        // The data that they guarded is gone.
        strays.append(&mut guards);
    }
    sequences.sort_unstable();
    Ok(Files { sequences, strays })
}

/// Checks that no segment is missing between the first and the last.
pub(super) fn check_gaps(disk: &dyn Disk, sequences: &[u64]) -> Result<(), WalError> {
    match sequences.windows(2).find(|pair| pair[1] != pair[0] + 1) {
        Some(pair) => Err(WalError::Missing { path: disk.path(&segment_name(pair[0] + 1)) }),
        None => Ok(()),
    }
}

/// The temporary files that a crash can leave.
const STRAYS: [&str; 3] = [SPARE_TMP_NAME, IDENTITY_TMP_NAME, REPAIR_TMP_NAME];

/// Reads the identity of a data directory. Returns `None` if the directory is uninitialized.
///
/// # Errors
/// The identity file is unreadable or corrupt.
pub fn read_identity(disk: &dyn Disk) -> Result<Option<Identity>, WalError> {
    identity::read(disk).map_err(|source| match source.kind() {
        io::ErrorKind::InvalidData => WalError::IdentityDamaged { path: disk.path(IDENTITY_NAME) },
        _ => io_error(disk, "read", IDENTITY_NAME, source),
    })
}

/// The interval between progress reports, in bytes.
const PROGRESS_BYTES: usize = 1 << 20;

/// Receives the segments and records of a log as they are read.
pub(super) trait Visitor {
    /// Called at the start of each segment in use.
    ///
    /// # Errors
    /// An error aborts the read.
    fn segment(&mut self, header: &SegmentHeader) -> io::Result<()>;

    /// Called for each record of the current segment.
    ///
    /// # Errors
    /// An error aborts the read.
    fn record(&mut self, found: &FoundRecord<'_>) -> Result<(), VisitError>;

    /// `done_bytes` were read, of about `total_bytes`.
    fn progress(&mut self, done_bytes: u64, total_bytes: u64);
}

/// The reason why a visitor aborted the read.
pub(super) enum VisitError {
    /// The state machine rejects the record.
    Replay(ReplayError),
    /// The output cannot be written.
    Output(io::Error),
}

/// The result of reading all segments.
pub(super) struct ReadLog {
    pub sealed: SealedSegments,
    /// The last segment that is in use.
    pub last: LastSegment,
    /// The segment before it, unless that is known to be durable.
    pub unsynced: Option<LastSegment>,
    /// Prepared and not used: sequence numbers and lengths.
    pub spares: Vec<(u64, u64)>,
    /// What an early start has left in the first spare, including its header block.
    pub abandoned: Remains,
    /// The segments before the last one that have no seal, each with the one that it needs.
    pub unsealed: Vec<(SegmentHeader, u32)>,
    pub bytes: u64,
}

pub(super) struct LastSegment {
    /// Its `segment_bytes` exceeds the file size if the file was truncated.
    pub header: SegmentHeader,
    pub contents: Contents,
    /// The state at the end of the log.
    pub position: Position,
    /// Where the log ends.
    pub end: usize,
    /// Data before this offset is known to have been durable.
    pub synced: usize,
    /// Where and why reading stopped.
    pub stop: Stop,
    /// The traces of records after the end.
    pub torn: Remains,
    /// Whether the log continues in the next segment.
    is_sealed: bool,
    pub ends_with_mark: bool,
    /// The lowest end of the log within the segment.
    lowest_end: LogIndex,
}

/// Reads the whole log. It may omit entries up to `snapshot_index`, which a snapshot covers, and
/// entries that it truncates.
pub(super) fn read_segments(
    disk: &dyn Disk,
    identity: &Identity,
    sequences: &[u64],
    snapshot_index: LogIndex,
    visitor: &mut dyn Visitor,
) -> Result<ReadLog, WalError> {
    read_with(&mut Reader::new(disk, identity, snapshot_index, visitor), sequences)
}

/// Reads the log up to the first damage. Returns the intact prefix and the damage, if any.
pub(super) fn read_whole_part(
    disk: &dyn Disk,
    identity: &Identity,
    sequences: &[u64],
    snapshot_index: LogIndex,
    visitor: &mut dyn Visitor,
) -> Result<(Option<Whole>, Option<WalError>), WalError> {
    let mut reader = Reader::new(disk, identity, snapshot_index, visitor);
    match read_with(&mut reader, sequences) {
        Ok(_) => Ok((reader.whole, None)),
        Err(error) if error.is_damage() => Ok((reader.whole, Some(error))),
        Err(error) => Err(error),
    }
}

fn read_with(reader: &mut Reader<'_>, sequences: &[u64]) -> Result<ReadLog, WalError> {
    let disk = reader.disk;
    // Read the next segment on a second thread during replay, to keep page faults and cold disk
    // reads off the critical path.
    std::thread::scope(|scope| {
        let (send, segments) = sync_channel(0);
        scope.spawn(move || {
            for sequence in sequences {
                if send.send((*sequence, read(disk, *sequence))).is_err() {
                    return;
                }
            }
        });
        for (later_segments, (sequence, contents)) in (0..sequences.len()).rev().zip(segments) {
            let name = segment_name(sequence);
            let contents = contents.map_err(|source| io_error(disk, "read", &name, source))?;
            reader.segment(sequence, contents, later_segments)?;
        }
        Ok(())
    })?;
    match reader.log.take() {
        Some(log) => reader.check_end(&log).map(|()| log),
        // The header of the first segment is durable before the identity is.
        None => {
            let first = sequences.first().copied().unwrap_or(1);
            Err(WalError::Missing { path: disk.path(&segment_name(first)) })
        }
    }
}

pub(super) fn read(disk: &dyn Disk, sequence: u64) -> io::Result<Contents> {
    let contents = disk.read(&segment_name(sequence))?;
    // Little of a spare segment is read, so skip the read-ahead.
    if SegmentHeader::decode(&contents) != HeaderBlock::Unused {
        contents.read_ahead()?;
    }
    Ok(contents)
}

struct Reader<'a> {
    disk: &'a dyn Disk,
    identity: &'a Identity,
    snapshot_index: LogIndex,
    visitor: &'a mut dyn Visitor,
    /// Where and why the segment before ended.
    previous: Option<(u64, Stop)>,
    log: Option<ReadLog>,
    /// The end of the intact prefix read so far.
    whole: Option<Whole>,
    read_bytes: u64,
}

impl<'a> Reader<'a> {
    fn new(
        disk: &'a dyn Disk,
        identity: &'a Identity,
        snapshot_index: LogIndex,
        visitor: &'a mut dyn Visitor,
    ) -> Reader<'a> {
        Reader {
            disk,
            identity,
            snapshot_index,
            visitor,
            previous: None,
            log: None,
            whole: None,
            read_bytes: 0,
        }
    }

    /// Reads a segment. `later_segments` is the number of segments that follow it.
    fn segment(
        &mut self,
        sequence: u64,
        contents: Contents,
        later_segments: usize,
    ) -> Result<(), WalError> {
        let path = || self.disk.path(&segment_name(sequence));
        let header = match SegmentHeader::decode(&contents) {
            HeaderBlock::Valid(header) => header,
            HeaderBlock::Unused => return self.unused(sequence, &contents),
            HeaderBlock::Version(found) => return Err(WalError::Version { path: path(), found }),
            HeaderBlock::Damaged => return Err(self.corrupt(sequence, 0, Fault::SegmentHeader)),
        };
        if header.identity != *self.identity || header.sequence != sequence {
            return Err(WalError::ForeignSegment { path: path() });
        }
        let (expected, found) = (header.segment_bytes, contents.len() as u64);
        // Only the last segment may be short, if just its unwritten tail is missing.
        if found > expected || found < expected && !self.is_last(sequence, later_segments) {
            return Err(self.corrupt(sequence, 0, Fault::FileLength { expected, found }));
        }
        let follows = |log: &ReadLog| Position::at_start_of(&header) == log.last.position;
        if header.is_early
            && self.log.as_ref().is_some_and(|log| !follows(log) && !log.last.is_sealed)
            && is_spare(&contents, self.identity, sequence)
        {
            return self.unused(sequence, &contents);
        }
        self.check_start(&header, later_segments)?;
        let visited = self.visitor.segment(&header);
        visited.map_err(|source| WalError::Output { source })?;
        let last = self.replay(contents, &header, later_segments)?;
        self.append(last, header.is_early);
        Ok(())
    }

    /// Checks that the log has not lost its last segments.
    fn check_end(&self, log: &ReadLog) -> Result<(), WalError> {
        let next = log.last.header.sequence.saturating_add(1);
        let name = segment_name(next);
        if !log.last.is_sealed {
            Ok(())
        } else if log.spares.is_empty() {
            // A running node may have created it since the directory was listed.
            let opened = self.disk.open_to_read(&name);
            opened.map(drop).map_err(|_| WalError::Missing { path: self.disk.path(&name) })
        } else {
            let (lsn, index) = (log.last.stop.lsn, log.last.stop.index);
            let (path, fault) = (self.disk.path(&name), Fault::SegmentHeader);
            Err(WalError::Corrupt { path, offset: 0, lsn, index, fault })
        }
    }

    /// Returns whether all later segments are unused.
    fn is_last(&self, sequence: u64, later_segments: usize) -> bool {
        (sequence + 1..).take(later_segments).all(|next| {
            let next = self.disk.read(&segment_name(next));
            next.is_ok_and(|next| SegmentHeader::decode(&next) == HeaderBlock::Unused)
        })
    }

    /// Records a spare segment. No segment in use may follow it.
    fn unused(&mut self, sequence: u64, contents: &Contents) -> Result<(), WalError> {
        let remains = unsynced_remains(contents, self.identity, sequence);
        let Some((log, mut remains)) = self.log.as_mut().zip(remains) else {
            return Err(self.corrupt(sequence, 0, Fault::SegmentHeader));
        };
        if log.spares.is_empty() {
            if SegmentHeader::decode(contents) != HeaderBlock::Unused {
                remains.blocks.insert(0, 0);
            }
            log.abandoned = remains;
        }
        log.spares.push((sequence, contents.len() as u64));
        Ok(())
    }

    /// Checks that a segment starts exactly where the previous one ended.
    fn check_start(&self, header: &SegmentHeader, later_segments: usize) -> Result<(), WalError> {
        let Some(log) = &self.log else {
            if header.sequence == 1 && Position::at_start_of(header) != Position::default() {
                return Err(self.corrupt(1, 0, Fault::SegmentHeader));
            }
            if header.state.check_commit(header.commit).is_err() {
                return Err(self.corrupt(header.sequence, 0, Fault::SegmentHeader));
            }
            if !self.covers_entries_before(header, later_segments)? {
                let missing = segment_name(header.sequence - 1);
                return Err(WalError::Missing { path: self.disk.path(&missing) });
            }
            return Ok(());
        };
        if let Some((unused, _)) = log.spares.first() {
            return Err(self.corrupt(*unused, 0, Fault::SegmentHeader));
        }
        if Position::at_start_of(header) == log.last.position {
            return Ok(());
        }
        // The segment proves that all earlier records were durable, so durable data is lost.
        let (sequence, stop) = self.previous.expect("a segment was read before");
        let fault = match stop.fault {
            Fault::NoRecord | Fault::OtherSegment => {
                Fault::RecordsMissing { next_segment_starts: header.first_lsn }
            }
            other => other,
        };
        Err(self.corrupt(sequence, stop.offset, fault))
    }

    /// Returns whether the snapshot covers the entries before the first segment, except for those
    /// that the log goes on to truncate. Reads ahead, so that the visitor sees no incomplete log.
    fn covers_entries_before(
        &self,
        first: &SegmentHeader,
        later_segments: usize,
    ) -> Result<bool, WalError> {
        let index = self.snapshot_index;
        if first.state.end.index <= index || first.commit > index {
            return Ok(first.state.end.index <= index);
        }
        let sequences = Vec::from_iter((first.sequence..).take(1 + later_segments));
        let mut search = TruncationSearch { index, is_found: None };
        let read =
            read_segments(self.disk, self.identity, &sequences, LogIndex(u64::MAX), &mut search);
        search.is_found.map_or_else(|| read.map(|_| false), Ok)
    }

    fn replay(
        &mut self,
        contents: Contents,
        header: &SegmentHeader,
        later_segments: usize,
    ) -> Result<LastSegment, WalError> {
        let sequence = header.sequence;
        let mut scan = SegmentScan::new(&contents, header);
        let mut group = Vec::new();
        let mut lowest_end = header.state.end.index;
        let mut reported = 0;
        let stop = loop {
            let (start, position) = (scan.offset(), *scan.position());
            self.whole = Some(Whole { sequence, offset: start, position });
            let next = scan.next_group(&mut group).map_err(|odd| self.odd(sequence, odd))?;
            if let Next::End(stop) = next {
                break stop;
            }
            self.visit_group(sequence, &group)?;
            lowest_end = group.iter().filter_map(replaced_end).fold(lowest_end, LogIndex::min);
            self.read_bytes += (scan.offset() - start) as u64;
            if scan.offset() - reported >= PROGRESS_BYTES {
                reported = scan.offset();
                let left = (later_segments + 1) * contents.len() - reported;
                self.visitor.progress(self.read_bytes, self.read_bytes + left as u64);
            }
        };
        // Only the next segment can rule out damage. For now, check the later records of this one.
        self.previous = Some((sequence, stop));
        let torn = scan.remains();
        if scan.is_damaged(&stop, &torn) {
            return Err(self.corrupt(sequence, stop.offset, stop.fault));
        }
        let (expected, found) = (header.segment_bytes, contents.len() as u64);
        if found < expected && !scan.ends_within_file() {
            let fault = Fault::FileLength { expected, found };
            return Err(self.corrupt(sequence, stop.offset, fault));
        }
        let (position, end, synced) = (*scan.position(), scan.offset(), scan.synced());
        let is_sealed = scan.is_sealed();
        // The header of an early segment does not prove that the earlier records were durable.
        let ends_with_mark =
            scan.ends_with_mark() && !(header.is_early && end == SEGMENT_HEADER_BYTES);
        Ok(LastSegment {
            header: header.clone(),
            contents,
            position,
            end,
            synced,
            stop,
            torn,
            is_sealed,
            ends_with_mark,
            lowest_end,
        })
    }

    /// Adds a segment to the log read so far.
    fn append(&mut self, last: LastSegment, is_early: bool) {
        let (mut sealed, mut unsealed, mut unsynced) = (SealedSegments::default(), vec![], None);
        if let Some(before) = self.log.take() {
            (sealed, unsealed) = (before.sealed, before.unsealed);
            let LastSegment { header, position, is_sealed, .. } = &before.last;
            unsealed.extend((!is_sealed).then(|| (header.clone(), position.chain)));
            sealed.push(header.sequence, header.segment_bytes, position.state.end.index);
            sealed.truncate(last.lowest_end);
            unsynced = (is_early && last.synced == 0).then_some(before.last);
        }
        let bytes = self.read_bytes;
        let (spares, abandoned) = Default::default();
        self.log = Some(ReadLog { sealed, last, unsynced, spares, abandoned, unsealed, bytes });
    }

    /// Passes a group's records to the visitor.
    fn visit_group(&mut self, sequence: u64, group: &[FoundRecord<'_>]) -> Result<(), WalError> {
        for found in group {
            self.visitor.record(found).map_err(|error| match error {
                VisitError::Output(source) => WalError::Output { source },
                VisitError::Replay(error) => {
                    let (offset, lsn) = (found.offset, found.header.lsn);
                    let defect = RecordDefect::Replay(error);
                    self.odd(sequence, InvalidRecord { offset, lsn, defect })
                }
            })?;
        }
        Ok(())
    }

    fn corrupt(&self, sequence: u64, offset: usize, fault: Fault) -> WalError {
        let (lsn, index) = match (&self.previous, &self.log) {
            (Some((at, stop)), _) if *at == sequence => (stop.lsn, stop.index),
            (_, Some(ReadLog { last: LastSegment { position, .. }, .. })) => {
                (position.lsn.next(), position.state.end.index.next())
            }
            (_, None) => (Lsn(1), LogIndex(1)),
        };
        let path = self.disk.path(&segment_name(sequence));
        WalError::Corrupt { path, offset: offset as u64, lsn, index, fault }
    }

    fn odd(&self, sequence: u64, odd: InvalidRecord) -> WalError {
        let InvalidRecord { offset, lsn, defect } = odd;
        let path = self.disk.path(&segment_name(sequence));
        WalError::InvalidRecord { path, offset: offset as u64, lsn, defect }
    }
}

/// Returns the end of the log after a record that can shorten it.
fn replaced_end(found: &FoundRecord<'_>) -> Option<LogIndex> {
    match found.record {
        RecordView::Truncate { end } | RecordView::Install { end } => Some(end.index),
        _ => None,
    }
}

/// Searches for a record that shortens the log to `index` or less. Aborts the read once it has the
/// result.
struct TruncationSearch {
    index: LogIndex,
    is_found: Option<bool>,
}

impl Visitor for TruncationSearch {
    fn segment(&mut self, _: &SegmentHeader) -> io::Result<()> {
        Ok(())
    }

    fn record(&mut self, found: &FoundRecord<'_>) -> Result<(), VisitError> {
        let is_found = replaced_end(found).is_some_and(|end| end <= self.index);
        // Committed entries are never truncated.
        if !is_found && found.header.commit <= self.index {
            return Ok(());
        }
        self.is_found = Some(is_found);
        Err(VisitError::Output(io::ErrorKind::Interrupted.into()))
    }

    fn progress(&mut self, _: u64, _: u64) {}
}

/// Returns whether no record shows that any part of a segment was durable. Without a valid start,
/// it is then a spare. All blocks are checked, because a fault that zeroed the header may have
/// zeroed the first records too.
pub(super) fn is_spare(contents: &[u8], identity: &Identity, sequence: u64) -> bool {
    unsynced_remains(contents, identity, sequence).is_some()
}

/// Returns the traces of a segment's records, if all were written before its first sync.
fn unsynced_remains(contents: &[u8], identity: &Identity, sequence: u64) -> Option<Remains> {
    let remains = Remains::find(contents, SEGMENT_HEADER_BYTES, identity.incarnation, sequence);
    let is_unsynced = remains.headers.iter().all(|(_, header)| header.synced == 0);
    (is_unsynced && !remains.has_damaged_header).then_some(remains)
}

pub(super) fn io_error(
    disk: &dyn Disk,
    action: &'static str,
    name: &str,
    source: io::Error,
) -> WalError {
    WalError::Io { action, path: disk.path(name), source }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kvorum_core::{LogEnd, Recovery};

    use super::*;
    use crate::disk::FileDisk;
    use crate::wal::{Identity, WalConfig, open};

    #[test]
    fn a_log_cannot_begin_in_the_middle() {
        let directory = tempfile::tempdir().unwrap();
        let config = WalConfig {
            segment_bytes_min: 64 << 10,
            batch_bytes_max: 4 << 10,
            prepare_in_background: false,
            ..WalConfig::new(Identity::random(kvorum_protocol::NodeId(1), None))
        };
        let open = || {
            let disk = FileDisk::open(directory.path(), false).unwrap();
            open(Arc::new(disk), config.clone(), &mut Recovery::new(1))
        };
        drop(open().unwrap());
        let path = directory.path().join(segment_name(1));
        let mut segment = std::fs::read(&path).unwrap();
        let HeaderBlock::Valid(mut header) = SegmentHeader::decode(&segment) else { panic!() };
        header.state.end = LogEnd { index: LogIndex(u64::MAX), ..LogEnd::default() };
        segment[..header.encode().len()].copy_from_slice(&header.encode());
        assert_eq!(SegmentHeader::decode(&segment), HeaderBlock::Damaged);
        header.state.end.index = LogIndex(5);
        let bytes = header.encode();
        segment[..bytes.len()].copy_from_slice(&bytes);
        std::fs::write(&path, segment).unwrap();
        let error = open().err().expect("there is nothing before the first segment");
        let fault = Fault::SegmentHeader;
        assert!(matches!(error, WalError::Corrupt { fault: f, .. } if f == fault), "{error}");
    }
}
