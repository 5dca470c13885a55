//! Reads a snapshot in parts, to send it over the network.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use kvorum_core::SnapshotPart;
use kvorum_protocol::{LogIndex, Term};

use super::error::SnapshotError;
use super::layout::snapshot_name;
use super::reader::Reader;
use super::{SnapshotInfo, io_error, list};
use crate::disk::{AlignedBuffer, BLOCK_BYTES, Disk, ReadFile};

/// The maximum number of open snapshots. Members and backups may each be reading a different one.
const OPEN_MAX: usize = 4;

/// Reads parts of snapshots. A file stays open while its parts are requested, so a transfer can
/// finish even after a newer snapshot has replaced it.
pub struct PartReader {
    disk: Arc<dyn Disk>,
    part_bytes: usize,
    /// Recently read snapshots, least recently used first.
    open: Vec<Open>,
}

struct Open {
    info: SnapshotInfo,
    /// The term of its last entry.
    term: Term,
    /// A fingerprint that distinguishes files with the same index and length.
    number: u64,
    file: Box<dyn ReadFile>,
    /// The transfers that have read its first part, but not its last.
    readers: u32,
}

impl PartReader {
    /// Creates a reader for parts of size `part_bytes`.
    ///
    /// # Panics
    /// If `part_bytes` is not a positive multiple of the block size.
    #[must_use]
    pub fn new(disk: Arc<dyn Disk>, part_bytes: usize) -> PartReader {
        assert!(part_bytes > 0 && part_bytes.is_multiple_of(BLOCK_BYTES), "parts are whole blocks");
        PartReader { disk, part_bytes, open: Vec::new() }
    }

    /// Reads the part at `offset` of the snapshot at `index`, or of the newest one.
    ///
    /// # Errors
    /// The snapshot is missing or unreadable.
    pub fn read(
        &mut self,
        index: Option<LogIndex>,
        offset: u64,
    ) -> Result<SnapshotPart, SnapshotError> {
        // A snapshot can be written again at its index, so all its transfers share one file.
        let index = match index {
            Some(_) => index,
            None => list(&*self.disk)?.first().map(|newest| newest.index),
        };
        let known = self.open.iter().position(|open| index == Some(open.info.index));
        let open = match known {
            Some(at) => self.open.remove(at),
            None => self.find(index)?,
        };
        if self.open.len() == OPEN_MAX {
            self.open.remove(0);
        }
        self.open.push(open);
        let Open { info, term, number, file, readers } = self.open.last_mut().expect("just opened");
        let fail = |source| io_error(&*self.disk, "read", &info.name(), source);
        let block = BLOCK_BYTES as u64;
        let (start, skipped) = (offset / block * block, offset % block);
        let mut buffer = AlignedBuffer::new();
        buffer.extend_zeros(self.part_bytes);
        let found = file.read_at(start, buffer.as_mut_slice()).map_err(fail)?;
        let skipped = usize::try_from(skipped).expect("less than a block");
        let bytes = buffer.as_slice().get(skipped..found).unwrap_or_default();
        if bytes.is_empty() {
            return Err(fail(io::ErrorKind::UnexpectedEof.into()));
        }
        *readers += u32::from(offset == 0);
        let is_last = offset + bytes.len() as u64 == info.bytes;
        let part = SnapshotPart {
            index: info.index,
            index_term: *term,
            total_bytes: info.bytes,
            file: *number,
            offset,
            bytes: Bytes::copy_from_slice(bytes),
        };
        // The budget of the disk has no space for a third snapshot.
        *readers = readers.saturating_sub(is_last.into());
        self.open.pop_if(|open| is_last && open.readers == 0);
        Ok(part)
    }

    /// Closes all files, to free the disk space of removed snapshots. Called after an idle period.
    pub fn rest(&mut self) {
        self.open.clear();
    }

    /// Closes the snapshots that have been removed, which ends their transfers. Returns whether
    /// there were any.
    pub fn close_removed(&mut self) -> bool {
        let (count, Ok(kept)) = (self.open.len(), list(&*self.disk)) else { return false };
        self.open.retain(|open| kept.iter().any(|it| it.index == open.info.index));
        self.open.len() < count
    }

    fn find(&self, index: Option<LogIndex>) -> Result<Open, SnapshotError> {
        let disk = &*self.disk;
        let mut found = list(disk)?.into_iter();
        let Some(info) = found.find(|info| index.is_none_or(|index| info.index == index)) else {
            let name = snapshot_name(index.unwrap_or_default());
            return Err(io_error(disk, "read", &name, io::ErrorKind::NotFound.into()));
        };
        let name = info.name();
        let fail = |source| io_error(disk, "read", &name, source);
        let stored = disk.open_to_read(&name).map_err(fail)?;
        let number = number(&*stored).map_err(fail)?;
        let file = super::as_full(disk, &name, stored)?;
        let info = SnapshotInfo { bytes: file.bytes().map_err(fail)?, ..info };
        let term = Reader::open(disk, &name, None)?.head().end.term;
        Ok(Open { info, term, number, file, readers: 0 })
    }
}

/// The checksum of the last block: it holds the header of the last chunk, which is chained to the
/// headers before it, and so to every byte of the file.
fn number(file: &dyn ReadFile) -> io::Result<u64> {
    let (bytes, block) = (file.bytes()?, BLOCK_BYTES as u64);
    let mut last = AlignedBuffer::new();
    last.extend_zeros(BLOCK_BYTES);
    let start = (bytes / block).saturating_sub(1) * block;
    let found = file.read_at(start, last.as_mut_slice())?;
    Ok(u64::from(crc32fast::hash(&last.as_slice()[..found])))
}
