//! Reads the intact part of a log that will not be resumed. Writes nothing.

use kvorum_protocol::LogIndex;

use super::error::WalError;
use super::identity::Identity;
use super::layout::{HeaderBlock, SegmentHeader, segment_name};
use super::reader::{check_gaps, list_files, read_identity, read_segments};
use super::recovery::{Cut, RecoverySink, Replay, torn_tail};
use super::repair::last_index;
use crate::disk::Disk;

/// Describes how a salvaged log ended.
#[derive(Debug)]
pub struct Salvaged {
    /// Why the log was not read to its end; `None` when it was.
    pub damage: Option<WalError>,
    /// An unfinished write at its end, which was never acknowledged.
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

fn header(disk: &dyn Disk, sequence: u64) -> Option<SegmentHeader> {
    let contents = disk.read(&segment_name(sequence)).ok()?;
    match SegmentHeader::decode(&contents) {
        HeaderBlock::Valid(header) if header.sequence == sequence => Some(header),
        _ => None,
    }
}
