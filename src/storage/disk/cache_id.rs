//! Identifies the page cache of a directory, which lasts as long as the kernel has its file system
//! mounted anywhere.
//!
//! A service or a container gets new mounts of the same file system at each start, so the mount ID
//! changes too often. Most file systems create a directory in sysfs when they are first mounted,
//! and remove it after their last mount. Linux does not reuse the inode numbers of those.

use std::fs::{self, File};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::{AtFlags, FsWord, Statx, StatxFlags, fstatfs, statx};

use super::kinds::{BTRFS, EXT4, NFS, OVERLAY, TMPFS, XFS, ZFS};

/// `STATX_MNT_ID_UNIQUE` of Linux 6.8. Earlier kernels give a new mount the ID of a former one.
const UNIQUE_MOUNT_ID: StatxFlags = StatxFlags::from_bits_retain(0x4000);

/// `BTRFS_IOC_FS_INFO` of linux/btrfs.h.
const BTRFS_INFO: u32 = 0x8400_941f;

/// See [`Disk::cache_id`](super::Disk::cache_id).
pub(super) fn cache_id(path: &Path) -> Option<String> {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let directory = File::open(path).ok()?;
    // A mount of FUSE, 9p or SMB can outlive a power failure of its server, and lose writes in it.
    // An NFS client sends those again.
    let kind = fstatfs(&directory).ok()?.f_type;
    if ![EXT4, XFS, BTRFS, TMPFS, NFS, OVERLAY, ZFS].contains(&kind) {
        return None;
    }
    let mask = UNIQUE_MOUNT_ID | StatxFlags::INO | StatxFlags::BTIME;
    let found = statx(&directory, "", AtFlags::EMPTY_PATH, mask).ok()?;
    let has_mount_id = found.stx_mask & UNIQUE_MOUNT_ID.bits() != 0;
    let instance = instance(&directory, kind, &found)
        .map(|number| format!("instance {number}"))
        .or_else(|| has_mount_id.then(|| format!("mount {}", found.stx_mnt_id)))?;
    // A copy of the directory has another inode, or a reused one with a later birth time.
    let (inode, birth) = (found.stx_ino, found.stx_btime);
    Some(format!("{} {instance} {inode} {}.{}", boot.trim(), birth.tv_sec, birth.tv_nsec))
}

/// Returns a number that changes when the file system is mounted after its last unmount.
fn instance(directory: &File, kind: FsWord, found: &Statx) -> Option<u64> {
    let device = format!("{}:{}", found.stx_dev_major, found.stx_dev_minor);
    let of_block_device = |driver: &str| {
        let link = fs::read_link(format!("/sys/dev/block/{device}")).ok()?;
        Some(format!("/sys/fs/{driver}/{}", link.file_name()?.display()))
    };
    let path = match kind {
        EXT4 => of_block_device("ext4")?,
        XFS => of_block_device("xfs")?,
        BTRFS => format!("/sys/fs/btrfs/{}", btrfs_uuid(directory)?),
        // Its files do not outlive their cache.
        TMPFS => return Some(0),
        NFS => format!("/sys/class/bdi/{device}"),
        _ => return None,
    };
    Some(fs::metadata(path).ok()?.ino())
}

fn btrfs_uuid(directory: &File) -> Option<String> {
    let mut info = [0u8; 1024];
    // SAFETY: the descriptor is open, and `struct btrfs_ioctl_fs_info_args` has this size.
    #[allow(unsafe_code)]
    let result =
        unsafe { libc::ioctl(directory.as_raw_fd(), BTRFS_INFO as libc::Ioctl, info.as_mut_ptr()) };
    let mut uuid = format!("{:032x}", u128::from_be_bytes(*info[16..].first_chunk()?));
    [20, 16, 12, 8].into_iter().for_each(|at| uuid.insert(at, '-'));
    (result == 0).then_some(uuid)
}
