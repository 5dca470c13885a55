//! Remedies to suggest for file system errors.

use std::io::{Error, ErrorKind};

use rustix::io::Errno;

use super::fallbacks::{is_locking_unsupported, is_unknown_operation};

/// Returns whether the error is EMFILE or ENFILE (too many open files) rather than a disk fault.
#[must_use]
pub fn is_out_of_descriptors(error: &Error) -> bool {
    let limits = [Errno::MFILE, Errno::NFILE].map(Errno::raw_os_error);
    error.raw_os_error().is_some_and(|code| limits.contains(&code))
}

/// Returns whether the error is ENOSPC or EDQUOT, for lack of either space or inodes.
#[must_use]
pub fn is_out_of_space(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

/// Returns the remedy to append to a message about `error`.
#[must_use]
pub fn advice(error: &Error) -> &'static str {
    match error.kind() {
        _ if is_out_of_descriptors(error) => "raise the limit of open files (ulimit -n)",
        _ if is_unknown_operation(error) || is_locking_unsupported(error) => {
            "the file system does not support this operation: use a directory on another file \
             system"
        }
        _ if is_out_of_space(error) => "free disk space",
        ErrorKind::PermissionDenied => "give the user that runs kvorum access to it",
        ErrorKind::ReadOnlyFilesystem => "find out why the file system is mounted read-only",
        ErrorKind::NotFound
        | ErrorKind::NotADirectory
        | ErrorKind::IsADirectory
        | ErrorKind::AlreadyExists => "check the path",
        _ => "check the disk",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_fits_the_error() {
        for (error, expected) in [
            (Errno::MFILE, "ulimit"),
            (Errno::NFILE, "ulimit"),
            (Errno::NOSPC, "free disk space"),
            (Errno::DQUOT, "free disk space"),
            (Errno::ACCESS, "access"),
            (Errno::ROFS, "read-only"),
            (Errno::NOTDIR, "path"),
            (Errno::NOLCK, "another file system"),
            (Errno::OPNOTSUPP, "another file system"),
            (Errno::IO, "check the disk"),
        ] {
            let advice = advice(&error.into());
            assert!(advice.contains(expected), "{error}: {advice}");
        }
    }
}
