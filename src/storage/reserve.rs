//! The *reserve*: an allocated, empty file that provides the space to get out of a full disk.
//!
//! Only a snapshot lets the log shrink. The budget keeps space for one, but cannot stop other
//! programs from taking it. The reserve holds the log entries that delete nine tenths of the data,
//! and then the snapshot of the rest.

use std::io;

use crate::disk::Disk;

/// The name of the file in the data directory.
pub const RESERVE_NAME: &str = "reserve";

/// The reserve holds this fraction of a snapshot, and all of a small one.
const RESERVED_PART: u64 = 8;
const SMALL_BYTES: u64 = 8 << 20;

/// The reserve leaves this much space for small files.
const LEFT_BYTES: u64 = 64 << 10;

/// Returns the part of the reserve that is kept for a snapshot, if the data has had `bytes`.
pub(crate) fn snapshot_part(bytes: u64) -> u64 {
    (bytes / RESERVED_PART).max(bytes.min(SMALL_BYTES))
}

/// Returns the size of the reserve for data of `bytes`, whose deletion takes `log_bytes`. It
/// changes in steps.
pub(crate) fn bytes_for(bytes: u64, log_bytes: u64) -> u64 {
    // It lies within the space of the next snapshot.
    let bytes = snapshot_part(bytes).max((snapshot_part(bytes) + log_bytes).min(bytes / 4 * 3));
    bytes.next_multiple_of(bytes.next_power_of_two().div_ceil(8))
}

fn size(disk: &dyn Disk) -> u64 {
    disk.open_to_read(RESERVE_NAME).and_then(|file| file.bytes()).unwrap_or(0)
}

/// Changes the size of the reserve, as far as the free space allows.
pub(crate) fn resize(disk: &dyn Disk, bytes: u64) -> io::Result<()> {
    let size = size(disk);
    let bytes = bytes.min(size.saturating_add(disk.free_bytes()?.saturating_sub(LEFT_BYTES)));
    if size == bytes {
        return Ok(());
    }
    let create = || disk.create_zeroed(RESERVE_NAME, 0)?.reserve(bytes);
    match disk.open(RESERVE_NAME) {
        Ok(file) if size < bytes => file.reserve(bytes),
        opened => opened.and_then(|file| file.truncate(bytes)).or_else(|_| create()),
    }
}

/// Shrinks the reserve so that `bytes` are free, unless less than `kept_bytes` would remain.
pub(crate) fn make_space(disk: &dyn Disk, bytes: u64, kept_bytes: u64) -> io::Result<()> {
    match size(disk).checked_sub(bytes.saturating_sub(disk.free_bytes()?)) {
        Some(rest) if rest >= kept_bytes => resize(disk, rest),
        _ => Ok(()),
    }
}

/// Frees space for a snapshot of `bytes`, and returns whether it is so scarce that the snapshot
/// should allocate it at once.
///
/// # Errors
/// The available space, if it does not suffice. The reserve then stays for a smaller snapshot.
pub(crate) fn claim(disk: &dyn Disk, bytes: u64) -> Result<bool, u64> {
    // If the file system does not report its space, the write is attempted.
    let Ok(free) = disk.free_bytes() else { return Ok(false) };
    if free / 4 > bytes.max(SMALL_BYTES) {
        return Ok(false);
    }
    match size(disk) {
        size if free + size < bytes => return Err(free + size),
        0 => {}
        // If this fails, the snapshot fails with the same cause or does not need the space.
        _ => _ = disk.remove(RESERVE_NAME),
    }
    Ok(true)
}
