//! Marks the data of a voter that a peer has rejected as outdated, so that it stays out of the
//! cluster while that peer is down. Two old copies could otherwise elect a leader.
//!
//! The marker names the data that was rejected. It does not apply to newer files that the operator
//! copies into the same directory.

use std::io;

use kvorum_protocol::peer::{Reason, Rejection};
use kvorum_storage::disk::Disk;

/// The marker file, with the [`Position`] in its first line, and the peer's message in the second.
const NAME: &str = "rejected";

/// Identifies the data of a node.
#[derive(Clone, Copy, Debug)]
pub struct Position {
    /// The incarnation of the directory.
    pub incarnation: u64,
    /// The term, and the last index of the log.
    pub end: (u64, u64),
}

/// Writes the marker durably.
///
/// # Errors
/// An I/O operation fails.
pub fn note(disk: &dyn Disk, position: Position, rejection: &Rejection) -> io::Result<()> {
    let Position { incarnation, end: (term, index) } = position;
    let text = format!("{incarnation} {term} {index}\n{rejection}\n");
    disk.replace_file("rejected.tmp", NAME, text.as_bytes())
}

/// Returns the rejection of the data at this position, if there is one. Removes a marker of other
/// data.
///
/// # Errors
/// The file cannot be read or removed.
pub fn recorded(disk: &dyn Disk, position: Position) -> io::Result<Option<Rejection>> {
    let bytes = match disk.read(NAME) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        other => other?,
    };
    let text = String::from_utf8_lossy(&bytes);
    let (numbers, message) = text.split_once('\n').unwrap_or_default();
    let numbers = Vec::from_iter(numbers.split(' ').map(|it| it.parse::<u64>().ok()));
    // A damaged marker applies to any data.
    if let [Some(incarnation), Some(term), Some(index)] = numbers[..]
        && (incarnation != position.incarnation || (term, index) < position.end)
    {
        return disk.remove(NAME).map(|()| None);
    }
    let sentence = format!(
        "{} (the file `{NAME}` records this; delete it once the files are back)",
        message.trim_end()
    );
    Ok(Some(Rejection { reason: Reason::Amnesia, sentence }))
}
