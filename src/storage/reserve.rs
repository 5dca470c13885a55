//! The *reserve*: an allocated, empty file that provides the space to get out of a full disk.
//!
//! Only a snapshot lets the log shrink. The budget keeps space for one, but cannot stop other
//! programs from taking it. The reserve holds the log entries that delete nine tenths of the data,
//! and then the snapshot of the rest.
//!
//! A snapshot that uses the reserve refills it with the space of its predecessor. If that is small
//! or missing, the snapshot must leave a *remainder*. Otherwise no later snapshot would fit, even
//! of an empty store. The log that it replaces does not count, because segments may be recycled.
//!
//! New files also need [inodes](Disk::reserve_inodes), which are reserved along with the space.

use std::io;

use kvorum_values::{FREE_SPACE, PendingAllocation};

use crate::disk::{CUT_PREFIX, Disk};
use crate::snapshot::{self, SnapshotInfo};

/// The name of the file in the data directory.
pub const RESERVE_NAME: &str = "reserve";

/// The reserve holds this fraction of a snapshot, and all of a small one.
const RESERVED_PART: u64 = 8;
const SMALL_BYTES: u64 = 8 << 20;

/// The reserve leaves this much space for small files.
pub(crate) const LEFT_BYTES: u64 = 64 << 10;

/// The snapshot of a nearly empty store takes at most this much. It may use the last space.
const EMPTY_BYTES: u64 = 128 << 10;

/// Returns the remainder for a snapshot of `bytes`, whose predecessors take `replaced` bytes.
fn remainder(bytes: u64, replaced: u64) -> u64 {
    (bytes / RESERVED_PART + EMPTY_BYTES + LEFT_BYTES).saturating_sub(replaced)
}

/// Returns the part of the reserve that is kept for a snapshot, if the data has had `bytes`.
#[must_use]
pub fn snapshot_part(bytes: u64) -> u64 {
    (bytes / RESERVED_PART).max(bytes.min(SMALL_BYTES))
}

/// Returns the size of the reserve for data of `bytes`, whose deletion takes `log_bytes`, and
/// whose newest snapshot takes `replaced` bytes. It changes in steps.
#[must_use]
pub fn bytes_for(bytes: u64, log_bytes: u64, replaced: u64) -> u64 {
    // It lies within the space of the next snapshot.
    let bytes = snapshot_part(bytes).max((snapshot_part(bytes) + log_bytes).min(bytes / 4 * 3));
    let bytes = bytes.next_multiple_of(bytes.next_power_of_two().div_ceil(8));
    bytes + remainder(bytes.min(SMALL_BYTES), replaced)
}

fn size(disk: &dyn Disk) -> u64 {
    disk.open_to_read(RESERVE_NAME).and_then(|file| file.bytes()).unwrap_or(0)
}

/// Changes the size of the reserve, as far as the free space allows. Leaves `claimed_bytes` free
/// for the rest of a snapshot, which not every file system can allocate at once.
pub(crate) fn resize(disk: &dyn Disk, bytes: u64, claimed_bytes: u64) -> io::Result<()> {
    disk.reserve_inodes();
    // Removing blocks that a copy shares would free nothing.
    if !disk.unshare(RESERVE_NAME) {
        disk.remove(RESERVE_NAME)?;
    }
    let size = size(disk);
    let left = claimed_bytes.saturating_add(LEFT_BYTES);
    let possible = || disk.free_bytes().map(|free| size.saturating_add(free.saturating_sub(left)));
    if possible()? < bytes {
        remove_cuts(disk);
    }
    let bytes = bytes.min(possible()?);
    if size == bytes {
        return Ok(());
    }
    let create = || disk.create_zeroed(RESERVE_NAME, 0)?.reserve(bytes);
    match disk.open(RESERVE_NAME) {
        Ok(file) if size < bytes => file.reserve(bytes),
        opened => opened.and_then(|file| file.truncate(bytes)).or_else(|_| create()),
    }
}

fn remove_cuts(disk: &dyn Disk) {
    for name in disk.list().iter().flatten().filter(|name| name.starts_with(CUT_PREFIX)) {
        if disk.remove(name).is_ok() {
            log::warn!("deleted {}, because the disk is nearly full", disk.path(name).display());
        }
    }
}

/// Shrinks the reserve so that `bytes` are free, unless less than `kept_bytes` would remain.
/// Returns a guard if it has tried to release space.
pub(crate) fn make_space(
    disk: &dyn Disk,
    bytes: u64,
    kept_bytes: u64,
) -> Option<PendingAllocation<'static>> {
    let pending = FREE_SPACE.begin_allocation();
    let lacking = bytes.saturating_sub(disk.free_bytes().ok()?);
    let rest = size(disk).checked_sub(lacking).filter(|rest| lacking > 0 && *rest >= kept_bytes)?;
    // The caller's allocation reports it if the space is still missing.
    _ = resize(disk, rest, 0);
    Some(pending)
}

/// Returns the free space minus the amount by which the reserve is smaller than `kept_bytes`. That
/// amount is free for a moment whenever it passes to a snapshot or back, and the log must not take
/// it then. During that snapshot it counts twice, which can only delay a segment. Files of
/// `removed_bytes` count as free.
pub(crate) fn unreserved_bytes(
    disk: &dyn Disk,
    kept_bytes: u64,
    removed_bytes: u64,
) -> io::Result<u64> {
    // In the opposite order, a claim between the two calls would make the space count twice.
    let free = disk.free_bytes()?;
    let lacking = if kept_bytes > 0 { kept_bytes.saturating_sub(size(disk)) } else { 0 };
    Ok(free.saturating_add(removed_bytes).saturating_sub(lacking))
}

/// Frees space for a snapshot of `bytes`, and returns a guard if it is so scarce that the
/// snapshot should allocate it at once.
///
/// # Errors
/// The available space, if it does not suffice. The reserve then stays for a smaller snapshot.
pub(crate) fn claim(
    disk: &dyn Disk,
    bytes: u64,
) -> Result<Option<PendingAllocation<'static>>, u64> {
    // If the file system does not report its space, the write is attempted.
    let scarce_bytes = || disk.free_bytes().ok().filter(|free| is_scarce(*free, bytes));
    // Only scarce space needs the lock. A value write may use more during the wait for it.
    let Some(pending) = scarce_bytes().map(|_| FREE_SPACE.begin_allocation()) else {
        return Ok(None);
    };
    let Some(free) = scarce_bytes() else { return Ok(None) };
    let size = size(disk);
    let replaced = snapshot::list(disk).iter().flatten().map(SnapshotInfo::file_bytes).sum();
    let kept = kept_bytes(bytes, free + size, replaced)?;
    // A full copy-on-write file system may refuse to truncate a file.
    let has_remainder = kept > 0 && resize(disk, kept, 0).is_ok();
    if !has_remainder && size > 0 {
        // If this fails, the snapshot fails with the same cause or does not need the space.
        _ = disk.remove(RESERVE_NAME);
    }
    Ok(Some(pending))
}

/// Returns a guard if the reserve is smaller than `bytes` and space is scarce. The caller then
/// deletes a file and resizes the reserve.
pub(crate) fn begin_refill(disk: &dyn Disk, bytes: u64) -> Option<PendingAllocation<'static>> {
    let lacking = bytes.saturating_sub(size(disk));
    (lacking > 0 && is_scarce(disk.free_bytes().ok()?, lacking))
        .then(|| FREE_SPACE.begin_allocation())
}

/// Whether other writers could soon leave less than `needed` of the `free` bytes.
fn is_scarce(free: u64, needed: u64) -> bool {
    free / 4 <= needed.max(SMALL_BYTES)
}

/// Returns how much of `space` stays reserved during a snapshot of `bytes`.
///
/// # Errors
/// The size of a snapshot that would fit.
fn kept_bytes(bytes: u64, space: u64, replaced: u64) -> Result<u64, u64> {
    let kept = remainder(bytes.min(space), replaced);
    let available = space.saturating_sub(kept).max(space.min(EMPTY_BYTES));
    if bytes <= available { Ok(kept.min(space - bytes)) } else { Err(available) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The estimate for the snapshot of an empty store.
    const FRAME: u64 = 64 << 10;

    fn sizes() -> impl Iterator<Item = u64> {
        (12..36).flat_map(|bits| [16, 17, 19, 24, 31].map(|it| it << bits >> 4)).chain([0])
    }

    #[test]
    fn after_any_snapshot_one_of_a_tenth_of_the_data_fits() {
        for data in sizes().filter(|data| data + FRAME > EMPTY_BYTES) {
            for (space, replaced) in sizes().flat_map(|space| sizes().map(move |it| (space, it))) {
                let next = match kept_bytes(data + FRAME, space, replaced) {
                    // Another program takes all space outside the refilled reserve.
                    Ok(kept) => kept_bytes(data / 10 + FRAME, kept + replaced - LEFT_BYTES, data),
                    Err(available) => kept_bytes(available, space, replaced),
                };
                assert!(next.is_ok(), "{data} bytes in {space}, replacing {replaced}");
            }
        }
    }

    #[test]
    fn the_reserve_holds_a_small_snapshot_or_a_tenth_of_a_large_one() {
        for (bytes, replaced) in sizes().flat_map(|it| [(it + FRAME, 0), (it + FRAME, it)]) {
            let snapshot = bytes.min(SMALL_BYTES).max(bytes / 10);
            let reserve = bytes_for(bytes, 0, replaced);
            assert!(
                kept_bytes(snapshot, reserve, replaced).is_ok(),
                "{bytes}, replacing {replaced}"
            );
        }
        assert_eq!(kept_bytes(FRAME, FRAME, 0), Ok(0), "an empty store may use the last space");
    }
}
