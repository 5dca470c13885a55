//! Marks a node whose state diverged from the majority's, so that it never serves again, even after
//! an automatic restart.

use std::io;

use kvorum_storage::disk::Disk;

/// The marker file, which holds the error message.
const NAME: &str = "outvoted";

/// Writes the marker durably.
///
/// # Errors
/// An I/O operation fails.
pub fn note(disk: &dyn Disk, words: &str) -> io::Result<()> {
    disk.write_file(NAME, words.as_bytes())?;
    disk.sync_dir()
}

/// Returns the marker's message, if there is one.
///
/// # Errors
/// The file cannot be read.
pub fn recorded(disk: &dyn Disk) -> io::Result<Option<String>> {
    match disk.read(NAME) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
        Ok(words) => Ok(Some(String::from_utf8_lossy(&words).into_owned())),
    }
}
