//! Recognizes a copy of a data directory by the file `origin`, which holds its own creation time.
//!
//! No tool can set that time, so a copy of the file does not match it. Each start and each clean
//! stop creates the file anew, so that it does not match either if an older copy overwrites it. A
//! copy of the whole file system, such as a volume snapshot, does match.

use std::io;
use std::time::{Duration, UNIX_EPOCH};

use crate::disk::Disk;
use crate::wal::IDENTITY_NAME;

/// The name of the file.
pub const NAME: &str = "origin";

const TMP_NAME: &str = "origin.tmp";

/// Returns the contents for a file, or `None` if the file system records no creation time.
fn contents(disk: &dyn Disk, name: &str) -> Option<String> {
    let [created, _] = disk.times(name)?;
    Some(format!(
        "kvorum origin 1\ncreated {}\n",
        created.duration_since(UNIX_EPOCH).ok()?.as_nanos()
    ))
}

/// Whether the files are a copy, which may be older than the node's last state.
#[must_use]
pub fn is_copy(disk: &dyn Disk) -> bool {
    match disk.read(NAME) {
        Ok(stored) => *stored != *contents(disk, NAME).unwrap_or_default().as_bytes(),
        // Releases up to 0.1.5 have no such file. Most tools keep the time of the last change,
        // which some file systems round down.
        Err(_) => disk.times(IDENTITY_NAME).is_some_and(|[created, modified]| {
            created.duration_since(modified).is_ok_and(|it| it > Duration::from_secs(2))
        }),
    }
}

/// Records that the files are the original.
///
/// # Errors
/// An I/O operation fails. The former record then stays.
pub fn renew(disk: &dyn Disk) -> io::Result<()> {
    disk.write_file(TMP_NAME, b"")?;
    disk.replace_file(TMP_NAME, NAME, contents(disk, TMP_NAME).unwrap_or_default().as_bytes())
}
