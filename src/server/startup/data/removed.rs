//! Marks the data of a node that its cluster has removed. Its own log may lack the removal, and
//! after a [rebuild](kvorum_core::rebuild), the removed members are a majority of their old list.

use std::io;

use kvorum_storage::disk::Disk;
use kvorum_storage::wal;

/// The marker file, which holds the incarnation of the directory.
const NAME: &str = "removed";

/// Writes the marker durably.
///
/// # Errors
/// An I/O operation fails.
pub fn note(disk: &dyn Disk, incarnation: u64) -> io::Result<()> {
    disk.replace_file("removed.tmp", NAME, incarnation.to_string().as_bytes())
}

/// Whether the directory has a marker for its present data.
pub fn is_recorded(disk: &dyn Disk) -> bool {
    let is_own = |text: &[u8]| {
        wal::owner(disk).is_some_and(|it| it.incarnation.to_string().as_bytes() == text)
    };
    disk.read(NAME).is_ok_and(|text| is_own(&text))
}
