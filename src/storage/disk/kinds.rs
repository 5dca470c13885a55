//! The types of file systems, as in statfs(2).

use std::fs::File;

use rustix::fs::{FsWord, fstatfs};

pub(super) const BTRFS: FsWord = 0x9123_683e;
pub(super) const EXT4: FsWord = 0xef53;
pub(super) const NFS: FsWord = 0x6969;
pub(super) const OVERLAY: FsWord = 0x794c_7630;
pub(super) const TMPFS: FsWord = 0x0102_1994;
pub(super) const XFS: FsWord = 0x5846_5342;
pub(super) const ZFS: FsWord = 0x2fc1_2fc1;

/// Whether a file is on a file system whose behavior is known, and depends only on this kernel. A
/// network, stacked or FUSE file system may accept a flag or a lease without honoring it.
pub(super) fn is_local(file: &File) -> bool {
    fstatfs(file).is_ok_and(|found| [EXT4, XFS, BTRFS, TMPFS].contains(&found.f_type))
}
