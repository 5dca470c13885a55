//! Finds and separates the blocks that a file shares with a copy. `cp` makes such *clones* on XFS
//! and btrfs. Overwriting a shared block needs free space, and deleting it frees none.

use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::path::Path;

use rustix::fs::{FallocateFlags, fallocate, statfs};

use super::kinds::{BTRFS, XFS};

/// `FS_IOC_FIEMAP` and two flags of an extent, from linux/fiemap.h.
const FIEMAP: u32 = 0xc020_660b;
const EXTENT_LAST: u32 = 1;
const EXTENT_SHARED: u32 = 0x2000;

const EXTENTS_PER_CALL: u32 = 64;

/// `struct fiemap`.
#[repr(C)]
struct ExtentMap {
    start: u64,
    length: u64,
    flags: u32,
    mapped_count: u32,
    capacity: u32,
    reserved: u32,
    extents: [Extent; EXTENTS_PER_CALL as usize],
}

/// `struct fiemap_extent`.
#[derive(Clone, Copy, Default)]
#[repr(C)]
struct Extent {
    logical: u64,
    physical: u64,
    length: u64,
    reserved_wide: [u64; 2],
    flags: u32,
    reserved: [u32; 3],
}

/// Whether the file system of a path can share blocks between files.
#[must_use]
pub fn may_have_clones(path: &Path) -> bool {
    statfs(path).is_ok_and(|it| [XFS, BTRFS].contains(&it.f_type))
}

/// Returns the size of the blocks that a file shares, or 0 if that is unknown.
#[must_use]
pub fn shared_bytes(file: &File) -> u64 {
    let (mut start, mut bytes) = (0, 0);
    loop {
        let mut map = ExtentMap {
            start,
            length: u64::MAX - start,
            flags: 0,
            mapped_count: 0,
            capacity: EXTENTS_PER_CALL,
            reserved: 0,
            extents: [Extent::default(); _],
        };
        // SAFETY: the descriptor is open, and the kernel writes at most `capacity` extents.
        #[allow(unsafe_code)]
        let result = unsafe { libc::ioctl(file.as_raw_fd(), FIEMAP as libc::Ioctl, &raw mut map) };
        let count = if result == 0 { map.mapped_count.min(EXTENTS_PER_CALL) } else { 0 };
        let extents = &map.extents[..count as usize];
        let shared = extents.iter().filter(|it| it.flags & EXTENT_SHARED != 0);
        bytes += shared.map(|it| it.length).sum::<u64>();
        match extents.last() {
            Some(last) if last.flags & EXTENT_LAST == 0 => start = last.logical + last.length,
            _ => return bytes,
        }
    }
}

/// Gives a writable file blocks of its own, and returns whether it has them. That fails on btrfs,
/// and without free space.
pub(super) fn unshare(file: &File) -> bool {
    let separate = |len| fallocate(file, FallocateFlags::UNSHARE_RANGE, 0, len).is_ok();
    shared_bytes(file) == 0 || file.metadata().is_ok_and(|it| separate(it.len()))
}
