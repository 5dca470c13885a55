//! Examines what follows the last complete group of a segment, and keeps the bytes that recovery
//! cuts.
//!
//! A crash leaves each sector of a write either written or unchanged. A record that fails its
//! checksum although all its sectors were written is therefore damaged. Any other incomplete group
//! may be either torn or damaged.

use std::io;
use std::ops::Range;

use super::error::{Fault, WalError};
use super::layout::{
    RECORD_ALIGNMENT, RECORD_HEADER_BYTES, RecordHeader, SegmentHeader, record_bytes, segment_name,
};
use super::reader::io_error;
use super::record::STATE_BYTES;
use super::scan::Stop;
use crate::disk::{BLOCK_BYTES, CUT_PREFIX, Disk, is_out_of_space};
use crate::reserve::LEFT_BYTES;

/// The number of files with cut bytes that are kept. Each power failure may add one.
const CUT_FILES_MAX: usize = 16;

const SECTOR_BYTES: usize = 512;

/// The traces of a segment's records from some offset on.
#[derive(Default)]
pub struct Remains {
    /// The intact record headers, with their offsets.
    pub headers: Vec<(usize, RecordHeader)>,
    /// The blocks with such a header, or with a damaged one at their start. They must be wiped, so
    /// that they are not read as records later.
    pub blocks: Vec<usize>,
    /// Whether a block starts with a damaged header.
    pub has_damaged_header: bool,
    /// The last block that is neither zero nor one of `blocks`.
    last_other: Option<usize>,
}

impl Remains {
    /// Searches a segment from the block at `start` on. Client data cannot forge a header, because
    /// it would need the node's secret incarnation.
    pub fn find(segment: &[u8], start: usize, incarnation: u64, sequence: u64) -> Remains {
        let mut remains = Remains::default();
        for (block, bytes) in blocks(segment, start).filter(|(_, bytes)| !is_zero(bytes)) {
            let count = remains.headers.len();
            for at in (block..block + bytes.len()).step_by(RECORD_ALIGNMENT) {
                if RecordHeader::claims(&segment[at..], incarnation, sequence)
                    && let Ok((header, _)) = RecordHeader::decode(&segment[at..])
                {
                    remains.headers.push((at, header));
                }
            }
            let is_damaged = RecordHeader::claims(bytes, incarnation, sequence)
                && RecordHeader::decode(bytes).is_err();
            remains.has_damaged_header |= is_damaged;
            if remains.headers.len() > count || is_damaged {
                remains.blocks.push(block);
            } else {
                remains.last_other = Some(block);
            }
        }
        remains
    }

    /// Adds the data at `start` if the segment is known to have had only zeros there, or if it
    /// looks like a group that has lost its headers.
    pub fn add_data_at(&mut self, segment: &[u8], start: usize, is_over_zeros: bool) {
        let written = blocks(segment, start).take_while(|(block, bytes)| {
            !is_zero(bytes) && (is_over_zeros || *block == start && self.is_headless(start, bytes))
        });
        let written = Vec::from_iter(written.map(|(block, _)| block));
        self.last_other.take_if(|block| written.contains(block));
        self.blocks.extend(written);
        self.blocks.sort_unstable();
        self.blocks.dedup();
    }

    /// Returns whether a block ends a group, but has no record header. In the earlier contents of a
    /// recycled segment, such a block nearly always has the header of a state record.
    fn is_headless(&self, block: usize, bytes: &[u8]) -> bool {
        // A longer group keeps the header of its state record if it loses a sector.
        let is_short = bytes.get(2 * SECTOR_BYTES..).is_some_and(is_zero);
        let mut offsets = (0..bytes.len()).step_by(RECORD_ALIGNMENT);
        (is_short || self.last_other == Some(block))
            && offsets.all(|at| RecordHeader::decode(&bytes[at..]).is_err())
    }

    /// Returns whether the rest of the segment has only zeros once `blocks` are wiped.
    pub fn leave_only_zeros(&self) -> bool {
        self.last_other.is_none()
    }

    /// Returns the end of the last block or record. It may lie beyond a truncated file.
    pub fn end(&self) -> usize {
        let records = self.headers.iter().map(|(at, it)| at + record_bytes(it.body_bytes as usize));
        records.chain(self.blocks.last().map(|block| block + BLOCK_BYTES)).max().unwrap_or(0)
    }

    /// Returns whether no crash explains why reading has stopped in the group at `group`.
    pub fn show_damage(
        &self,
        segment: &[u8],
        owner: &SegmentHeader,
        group: usize,
        stop: &Stop,
    ) -> bool {
        if self.headers.iter().any(|(_, header)| header.synced > group as u64) {
            return true;
        }
        // A damaged mark costs nothing, and every other group is longer.
        let after_mark = segment.get(group + record_bytes(STATE_BYTES)..group + BLOCK_BYTES);
        if after_mark.is_none_or(is_zero) && self.end() <= group + BLOCK_BYTES {
            return false;
        }
        let header_at = |offset| self.headers.iter().find(|it| it.0 == offset).map(|it| it.1);
        let body_bytes = match (stop.fault, header_at(stop.offset)) {
            (Fault::BodyChecksum, Some(header)) => header.body_bytes as usize,
            (Fault::NoRecord | Fault::HeaderChecksum, _) => 0,
            _ => return false,
        };
        // Headers with another value are from other writes.
        let synced = header_at(group).map_or(group as u64, |header| header.synced);
        let headers = Vec::from_iter(self.headers.iter().filter(|it| it.1.synced == synced));
        let is_over_zeros = headers.first().is_some_and(|it| it.1.is_over_zeros);
        let record = stop.offset..stop.offset + RECORD_HEADER_BYTES + body_bytes;
        let sectors = record.start / SECTOR_BYTES..record.end.div_ceil(SECTOR_BYTES);
        let is_recognized = sectors.len() == 1
            && segment.get(record).is_some_and(|bytes| {
                RecordHeader::resembles(bytes, owner, stop.position.chain, stop.position.lsn)
            });
        let is_written = |sector: usize| {
            let bytes = segment.get(sector * SECTOR_BYTES..(sector + 1) * SECTOR_BYTES);
            is_over_zeros && bytes.is_some_and(|bytes| !is_zero(bytes))
                || headers.binary_search_by_key(&sector, |it| it.0 / SECTOR_BYTES).is_ok()
        };
        is_recognized || sectors.into_iter().all(is_written)
    }
}

fn blocks(segment: &[u8], start: usize) -> impl Iterator<Item = (usize, &[u8])> {
    let rest = segment.get(start..).unwrap_or_default();
    (start..).step_by(BLOCK_BYTES).zip(rest.chunks(BLOCK_BYTES))
}

/// Takes at most a block.
fn is_zero(bytes: &[u8]) -> bool {
    static ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];
    ZEROS.starts_with(bytes)
}

/// Durably copies a range of a segment to a file of its own before it is wiped, and logs that.
///
/// # Errors
/// Any I/O error, except for a lack of space: a node must start on a full disk.
pub fn keep(
    disk: &dyn Disk,
    sequence: u64,
    segment: &[u8],
    range: Range<usize>,
) -> Result<(), WalError> {
    let offset = range.start;
    let bytes = &segment[offset..range.end.min(segment.len())];
    // With the checksum, the rest of an interrupted wipe cannot replace the complete copy.
    let name = format!("{CUT_PREFIX}{sequence:016x}-{offset:08x}-{:08x}", crc32fast::hash(bytes));
    let copy = match write_copy(disk, &name, bytes) {
        Ok(()) => format!("are kept in {}", disk.path(&name).display()),
        Err(error) if is_out_of_space(&error) => {
            format!("could not be kept: {error}")
        }
        Err(source) => return Err(io_error(disk, "write", &name, source)),
    };
    log::warn!(
        "{}: truncated the log at offset {offset}, where a write was either interrupted by a crash \
         or damaged afterwards; its {} bytes {copy}",
        disk.path(&segment_name(sequence)).display(),
        bytes.len()
    );
    Ok(())
}

fn write_copy(disk: &dyn Disk, name: &str, bytes: &[u8]) -> io::Result<()> {
    let mut older = disk.list()?;
    older.retain(|it| it.starts_with(CUT_PREFIX) && it != name);
    older.sort_unstable();
    older.iter().rev().skip(CUT_FILES_MAX - 1).try_for_each(|it| disk.remove(it))?;
    if disk.free_bytes().is_ok_and(|free| free < bytes.len() as u64 + LEFT_BYTES) {
        return Err(io::ErrorKind::StorageFull.into());
    }
    disk.write_file(name, bytes).inspect_err(|_| _ = disk.remove(name))?;
    disk.sync_dir()
}
