//! Creates a segment by zero-filling a new file or recycling a released segment.

use std::io;

use crate::disk::{AlignedBuffer, Disk, DiskFile};
use crate::reserve::make_space;
use crate::wal::ReserveUse;
use crate::wal::layout::{SEGMENT_HEADER_BYTES, segment_name};
use crate::wal::zeros::{Pace, write_zeros};

/// The temporary name of a segment under preparation.
pub const SPARE_TMP_NAME: &str = "spare.tmp";

/// A segment that waits for its first record. Its header block is zero.
pub struct Spare {
    pub sequence: u64,
    pub bytes: u64,
    /// Blocks from this offset on are only reserved, and were never written.
    pub filled: u64,
    /// False if the file may have earlier contents.
    pub has_only_zeros: bool,
    pub file: Box<dyn DiskFile>,
}

/// A segment that is no longer needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Released {
    pub sequence: u64,
    pub bytes: u64,
}

/// The free-space check failed, so no write was attempted.
#[derive(Debug, thiserror::Error)]
#[error("{free_bytes} bytes are available, {needed_bytes} are needed")]
pub struct TooLittleSpace {
    free_bytes: u64,
    needed_bytes: u64,
}

/// The file system has no inode for a segment, so no write was attempted.
#[derive(Debug, thiserror::Error)]
#[error("the file system has no inodes left")]
pub struct NoInodes;

/// The parameters of a new segment.
pub struct Preparation {
    pub sequence: u64,
    pub bytes: u64,
    pub recycle: Option<Released>,
    /// How a new file treats the reserve.
    pub reserve: ReserveUse,
    /// The shorter spare that it replaces, if batches have been admitted against its capacity. It
    /// stays here for as long as it is usable, so that a failure does not withdraw that capacity.
    pub promised: Option<Spare>,
}

impl Preparation {
    /// Returns the parameters of a segment that recycles no file.
    pub fn new(sequence: u64, bytes: u64) -> Preparation {
        let reserve = ReserveUse::default();
        Preparation { sequence, bytes, recycle: None, reserve, promised: None }
    }
}

/// Durably creates a segment, with a zeroed header block.
pub fn prepare(disk: &dyn Disk, order: &mut Preparation, pace: Pace<'_>) -> io::Result<Spare> {
    let made = make(disk, order, pace);
    if made.is_err() {
        // A partial segment would waste scarce space. Recovery also removes it.
        let _ = disk.remove(SPARE_TMP_NAME);
    }
    made
}

fn make(disk: &dyn Disk, order: &mut Preparation, pace: Pace<'_>) -> io::Result<Spare> {
    let Preparation { sequence, bytes, recycle, reserve, .. } = *order;
    let recycled = match recycle {
        Some(released) => reopen(disk, released)?,
        None => None,
    };
    let has_only_zeros = recycled.is_none();
    let (file, filled) = match recycled {
        Some(file) => (file, bytes),
        None => {
            if order.promised.is_none() {
                // Remove a spare of another size, to free space for its replacement.
                ignore_missing(disk.remove(&segment_name(sequence)))?;
            }
            let ReserveUse { kept_bytes, may_shrink } = reserve;
            let pending =
                may_shrink.then(|| make_space(disk, bytes + bytes / 8, kept_bytes)).flatten();
            check_space(disk, bytes, 0, kept_bytes)?;
            if !disk.reserve_inodes() {
                // The snapshot that lets the log recycle its segments needs the rest of them.
                return Err(io::Error::new(io::ErrorKind::StorageFull, NoInodes));
            }
            let file = disk.create_zeroed(SPARE_TMP_NAME, SEGMENT_HEADER_BYTES as u64)?;
            // The zeros may take seconds, which is too long for the value files to wait.
            if let Some(_pending) = pending {
                file.allocate(bytes);
            }
            let filled = write_zeros(&*file, SEGMENT_HEADER_BYTES as u64..bytes, pace)?;
            (file, filled)
        }
    };
    file.sync()?;
    order.promised = None;
    disk.rename(SPARE_TMP_NAME, &segment_name(sequence))?;
    disk.sync_dir()?;
    Ok(Spare { sequence, bytes, filled, has_only_zeros, file })
}

/// Checks the free space first, because filling the disk would harm its other users.
/// `removed_bytes` will be freed before the new file is created.
pub fn check_space(
    disk: &dyn Disk,
    bytes: u64,
    removed_bytes: u64,
    kept_bytes: u64,
) -> io::Result<()> {
    // Leave a margin for metadata and other processes.
    let needed_bytes = bytes + bytes / 16;
    match crate::reserve::unreserved_bytes(disk, kept_bytes, removed_bytes) {
        Ok(free_bytes) if free_bytes < needed_bytes => {
            let error = TooLittleSpace { free_bytes, needed_bytes };
            Err(io::Error::new(io::ErrorKind::StorageFull, error))
        }
        // If the free space is unknown, attempt the write.
        _ => Ok(()),
    }
}

/// Renames a released segment and zeroes its header. The old records remain, but are invalid in the
/// new segment because they carry the old sequence number. Returns `None` if an earlier attempt
/// already renamed the file, or if it shares its blocks with a copy.
fn reopen(disk: &dyn Disk, released: Released) -> io::Result<Option<Box<dyn DiskFile>>> {
    match disk.rename(&segment_name(released.sequence), SPARE_TMP_NAME) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        other => other?,
    }
    // Sync the rename first, or a crash could leave a log segment without a header.
    disk.sync_dir()?;
    if !disk.unshare(SPARE_TMP_NAME) {
        return disk.remove(SPARE_TMP_NAME).map(|()| None);
    }
    let file = disk.open(SPARE_TMP_NAME)?;
    let mut zeros = AlignedBuffer::new();
    zeros.extend_zeros(SEGMENT_HEADER_BYTES);
    file.write_at(0, zeros.as_slice())?;
    Ok(Some(file))
}

/// Treats the removal of a missing file as a success.
pub fn ignore_missing(removed: io::Result<()>) -> io::Result<()> {
    match removed {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
