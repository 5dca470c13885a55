//! Recognizes a copy of a data directory by the file `origin`, which holds its own creation time.
//!
//! No tool can set that time, so a copy of the file does not match it. Each start and each clean
//! stop creates the file anew, so that it does not match either if an older copy overwrites it. A
//! copy of the whole file system, such as a volume snapshot, does match.

use std::time::UNIX_EPOCH;
use std::{fs, io};

use crate::disk::Disk;

/// The name of the file.
pub const NAME: &str = "origin";

const TMP_NAME: &str = "origin.tmp";

/// Returns the contents for a file, or `None` if the file system records no creation time.
fn contents(disk: &dyn Disk, name: &str) -> Option<String> {
    let created = fs::metadata(disk.path(name)).ok()?.created().ok()?;
    Some(format!(
        "kvorum origin 1\ncreated {}\n",
        created.duration_since(UNIX_EPOCH).ok()?.as_nanos()
    ))
}

/// Whether the files are a copy, which may be older than the node's last state.
#[must_use]
pub fn is_copy(disk: &dyn Disk) -> bool {
    disk.read(NAME)
        .is_ok_and(|stored| *stored != *contents(disk, NAME).unwrap_or_default().as_bytes())
}

/// Records that the files are the original.
///
/// # Errors
/// An I/O operation fails. The former record then stays.
pub fn renew(disk: &dyn Disk) -> io::Result<()> {
    disk.write_file(TMP_NAME, b"")?;
    disk.replace_file(TMP_NAME, NAME, contents(disk, TMP_NAME).unwrap_or_default().as_bytes())
}
