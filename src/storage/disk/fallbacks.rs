//! Fallbacks for features that some file systems lack. Each warning is logged once per process.

use std::fs::{File, OpenOptions};
use std::io::{self, Read as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::sync::Once;

use rustix::fs::{
    IFlags, OFlags, fcntl_getfl, fcntl_setfl, fstatfs, ioctl_getflags, ioctl_setflags,
};
use rustix::io::Errno;

use super::BLOCK_BYTES;
use super::kinds::BTRFS;

/// Returns whether the error means that the file system does not support the operation.
pub(super) fn is_unknown_operation(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::INVAL | Errno::OPNOTSUPP | Errno::NOSYS))
}

/// Returns whether the error means that the file system does not support file locks.
#[must_use]
pub fn is_locking_unsupported(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::NOLCK | Errno::NOSYS | Errno::OPNOTSUPP))
}

/// Syncs a directory to make its entries durable. On file systems without directory sync (vboxsf,
/// older CIFS), logs a warning and succeeds, since they offer no stronger guarantee.
///
/// # Errors
/// Any other I/O error.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    static WARNED: Once = Once::new();
    match File::open(path)?.sync_all() {
        // The descriptor is valid, but some file systems return EBADF for a directory.
        Err(error)
            if is_unknown_operation(&error)
                || Errno::from_io_error(&error) == Some(Errno::BADF) =>
        {
            WARNED.call_once(|| {
                log::warn!(
                    "{}: the file system cannot sync directories ({error}); new files may not \
                     survive a power failure",
                    path.display()
                );
            });
            Ok(())
        }
        synced => synced,
    }
}

/// Opens a file for direct I/O, or returns `None` if that is unsupported. `write_all` and `read`
/// handle file systems that reject it only on first use.
pub(super) fn open_direct(path: &Path, options: &mut OpenOptions) -> io::Result<Option<File>> {
    let flags = (OFlags::NOFOLLOW | OFlags::DIRECT).bits().cast_signed();
    match options.custom_flags(flags).open(path) {
        Ok(file) => Ok(Some(file)),
        Err(error) if is_unknown_operation(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Writes all of `bytes`, falling back to the page cache if direct I/O fails.
pub(super) fn write_all(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    match file.write_all_at(bytes, offset) {
        Err(error) if fall_back_from_direct_io(file, &error) => file.write_all_at(bytes, offset),
        written => written,
    }
}

/// Reads some bytes, falling back to the page cache if direct I/O fails.
pub(super) fn read(file: &File, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
    match file.read_at(bytes, offset) {
        Err(error) if fall_back_from_direct_io(file, &error) => file.read_at(bytes, offset),
        read => read,
    }
}

/// Disables direct I/O on the file if it may have caused the error. Returns whether it did so.
fn fall_back_from_direct_io(file: &File, error: &io::Error) -> bool {
    static WARNED: Once = Once::new();
    if !is_unknown_operation(error) {
        return false;
    }
    let Ok(flags) = fcntl_getfl(file) else { return false };
    if !flags.contains(OFlags::DIRECT) || fcntl_setfl(file, flags - OFlags::DIRECT).is_err() {
        return false;
    }
    WARNED.call_once(|| {
        log::warn!(
            "the file system of the data directory rejects direct I/O ({error}); using the page \
             cache for the log"
        );
    });
    true
}

/// Disables copy-on-write for an empty file on btrfs, where preallocation would otherwise not
/// guarantee space for later writes. This also disables data checksums, but the log has its own.
pub(super) fn disable_copy_on_write(file: &File) {
    if !fstatfs(file).is_ok_and(|found| found.f_type == BTRFS) {
        return;
    }
    // If this fails, a full disk is only detected later, on write.
    if let Ok(flags) = ioctl_getflags(file) {
        let _ = ioctl_setflags(file, flags | IFlags::NOCOW);
    }
}

/// Reads a whole file, for file systems without `mmap`.
pub(super) fn read_whole(mut file: &File) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Reads a file from a possibly damaged medium. Unreadable blocks are filled with zeros.
pub(super) fn read_around_faults(file: &File) -> io::Result<Vec<u8>> {
    let length =
        usize::try_from(file.metadata()?.len()).map_err(|_| io::ErrorKind::FileTooLarge)?;
    let mut bytes = vec![0; length];
    let mut lost_bytes = 0;
    for (number, block) in bytes.chunks_mut(BLOCK_BYTES).enumerate() {
        let offset = (number * BLOCK_BYTES) as u64;
        if file.read_exact_at(block, offset).is_err() {
            block.fill(0);
            lost_bytes += block.len();
        }
    }
    if lost_bytes > 0 {
        log::warn!("{lost_bytes} of {length} bytes are unreadable on the disk");
    }
    Ok(bytes)
}
