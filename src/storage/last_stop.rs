//! Stores the commit index of a sole voter in the file `last-stop`, in order to recognize a log
//! from an earlier time. In a larger cluster, the other members recognize it.
//!
//! Only a clean stop writes the file. A copy of a running node's directory could otherwise have a
//! file that is newer than its log.

use std::io;

use kvorum_protocol::LogIndex;

use crate::disk::Disk;
use crate::wal::{self, WalError, with_checksum};

/// The name of the file.
pub const NAME: &str = "last-stop";

const TMP_NAME: &str = "last-stop.tmp";

fn encode(disk: &dyn Disk, committed: LogIndex) -> Option<String> {
    let incarnation = wal::read_identity(disk).ok()??.incarnation;
    Some(with_checksum(format!(
        "kvorum stop 1\nindex {committed}\nincarnation {incarnation:016x}\n"
    )))
}

/// Records that the closed log has the committed entries up to this index.
///
/// # Errors
/// An I/O operation fails.
pub fn keep(disk: &dyn Disk, committed: LogIndex) -> io::Result<()> {
    let text = encode(disk, committed);
    text.map_or(Ok(()), |text| disk.replace_file(TMP_NAME, NAME, text.as_bytes()))
}

/// Checks the index that the log has reached.
///
/// # Errors
/// The log is from before the last clean stop.
pub fn check(disk: &dyn Disk, found: LogIndex) -> Result<(), WalError> {
    let expected = read(disk).filter(|it| *it > found);
    expected
        .map_or(Ok(()), |expected| Err(WalError::OldLog { path: disk.path(NAME), expected, found }))
}

/// Returns the stored index, unless the file is missing, damaged or another member's.
fn read(disk: &dyn Disk) -> Option<LogIndex> {
    let bytes = disk.read(NAME).ok()?;
    let line = str::from_utf8(&bytes).ok()?.lines().nth(1)?;
    let committed = LogIndex(line.strip_prefix("index ")?.parse().ok()?);
    (encode(disk, committed)?.as_bytes() == &*bytes).then_some(committed)
}
