//! A write that is durable when it returns.
//!
//! A direct write and `fdatasync` are two operations for a device with a write cache. With
//! `RWF_DSYNC`, the kernel sends one write with the flag FUA if the device has it.
//!
//! Only a [local](super::kinds::is_local) file system may get that flag. With direct I/O, FUSE,
//! virtiofs and 9p accept it, and may return without a sync.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;

use super::fallbacks::{is_unknown_operation, write_all};

/// See [`DiskFile::write_durably_at`](super::DiskFile::write_durably_at).
pub(super) fn write_durably(file: &File, bytes: &[u8], offset: u64) -> io::Result<bool> {
    let part = libc::iovec { iov_base: bytes.as_ptr().cast_mut().cast(), iov_len: bytes.len() };
    let position = offset.try_into().map_err(|_| io::ErrorKind::FileTooLarge)?;
    // Like all other calls of the log, it goes through the C library, where tools that inject disk
    // faults can intercept it.
    // SAFETY: the descriptor is open, and the kernel only reads the bytes that `part` borrows.
    #[allow(unsafe_code)]
    let written =
        unsafe { libc::pwritev2(file.as_raw_fd(), &raw const part, 1, position, libc::RWF_DSYNC) };
    match usize::try_from(written).map_err(|_| io::Error::last_os_error()) {
        Ok(written) if written == bytes.len() => Ok(true),
        Err(error)
            if !is_unknown_operation(&error) && error.kind() != io::ErrorKind::Interrupted =>
        {
            Err(error)
        }
        // Writing all bytes again also repeats a sync that has failed, on pages that are dirty.
        _ => write_all(file, bytes, offset).map(|()| false),
    }
}
