//! Snapshot files: a node's state at one log index, stored in checksummed chunks. `FORMAT.md` in
//! this directory specifies the format and its rationale.
//!
//! # Usage
//! [`SnapshotWriter`] writes the output of a scan of the store, on a separate thread. [`Incoming`]
//! receives another node's file, and [`SnapshotReceiver`] tracks which one. Both write a temporary
//! file and rename it once it is complete and durable. At startup, [`remove_temporary_files`]
//! deletes leftover temporary files, [`list`] finds the snapshots, and [`load`] builds the state
//! from the newest valid one. [`verify`] checks a file without building a state, [`Reader`]
//! iterates over its contents, and [`write()`] writes a state that is not being modified.
//! [`sections`] and [`verify_backup`] also read the backup of a store with several groups.
//!
//! # Guarantees
//! - A file gets a snapshot name only once it is complete and durable.
//! - A read returns exactly the written data, or fails and names the damaged location.
//! - Writing a snapshot does not modify any other snapshot.

mod backup;
mod copy;
mod error;
mod export;
mod layout;
mod legacy;
mod load;
mod part;
mod reader;
mod receiver;
mod sequence;
mod writer;

use std::io;
use std::path::PathBuf;

use kvorum_protocol::LogIndex;

pub use backup::{GROUPS_MAGIC, Section, Verified, encode_table, sections, verify_backup};
pub use copy::copy;
pub use error::SnapshotError;
pub use export::{Export, Line, items};
pub use layout::{Fault, snapshot_name};
pub use legacy::Downgrade;
pub use load::{LoadOptions, load, load_with};
pub use part::PartReader;
pub use reader::{Chunk, Reader, Summary, verify};
pub use receiver::{Incoming, SnapshotReceiver};
pub use writer::{SnapshotWriter, write};

use crate::disk::{Disk, Throttle};
use layout::snapshot_index;

/// The magic number at the start of every snapshot.
pub const MAGIC: [u8; 4] = *b"KVS1";

/// The temporary name of a snapshot that this node is writing.
const SNAPSHOT_TMP_NAME: &str = "snapshot.tmp";

/// The temporary name of a snapshot that this node is receiving.
const INSTALL_TMP_NAME: &str = "install.tmp";

/// A snapshot of a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotInfo {
    /// The last entry that it covers.
    pub index: LogIndex,
    /// Length of the file.
    pub bytes: u64,
    /// The file.
    pub path: PathBuf,
}

/// Returns whether `name` is that of a snapshot, or of this node's temporary snapshot file.
#[must_use]
pub fn is_named(name: &str) -> bool {
    name == SNAPSHOT_TMP_NAME || snapshot_index(name).is_some()
}

/// Lists the snapshots of a data directory, newest first. Checks only their names.
///
/// # Errors
/// The directory or a file cannot be read.
pub fn list(disk: &dyn Disk) -> Result<Vec<SnapshotInfo>, SnapshotError> {
    let names = disk.list().map_err(|source| io_error(disk, "list", "", source))?;
    let mut found = Vec::new();
    for (index, name) in names.iter().filter_map(|name| Some((snapshot_index(name)?, name))) {
        let bytes = disk.open_to_read(name).and_then(|file| file.bytes());
        let bytes = bytes.map_err(|source| io_error(disk, "read", name, source))?;
        found.push(SnapshotInfo { index, bytes, path: disk.path(name) });
    }
    found.sort_unstable_by_key(|info| std::cmp::Reverse(info.index));
    Ok(found)
}

/// Removes a snapshot. The removal is durable after the next directory sync.
///
/// # Errors
/// The file cannot be removed.
pub fn remove(disk: &dyn Disk, info: &SnapshotInfo) -> Result<(), SnapshotError> {
    remove_gradually(disk, info, &Throttle::default())
}

/// Like [`remove`], but frees the space [in steps](Disk::remove_gradually).
pub(crate) fn remove_gradually(
    disk: &dyn Disk,
    info: &SnapshotInfo,
    throttle: &Throttle,
) -> Result<(), SnapshotError> {
    let name = snapshot_name(info.index);
    disk.remove_gradually(&name, throttle).map_err(|source| io_error(disk, "remove", &name, source))
}

/// Renames a damaged snapshot with the suffix `.damaged`, so that it is not used again.
///
/// # Errors
/// The file cannot be renamed.
pub fn set_aside(disk: &dyn Disk, info: &SnapshotInfo) -> Result<(), SnapshotError> {
    let name = snapshot_name(info.index);
    let renamed = disk.rename(&name, &format!("{name}.damaged"));
    renamed.map_err(|source| io_error(disk, "rename", &name, source))
}

/// Whether a name is that of a snapshot, including one that is being written.
pub(crate) fn is_snapshot_file(name: &str) -> bool {
    [SNAPSHOT_TMP_NAME, INSTALL_TMP_NAME].contains(&name) || layout::snapshot_index(name).is_some()
}

/// Removes temporary snapshot files left by a crash, and syncs the directory, because the crash may
/// have left a rename that is not yet durable. Call this at startup, before any other function of
/// this module.
///
/// # Errors
/// An I/O operation failed.
pub fn remove_temporary_files(disk: &dyn Disk) -> Result<(), SnapshotError> {
    for name in [SNAPSHOT_TMP_NAME, INSTALL_TMP_NAME] {
        match disk.remove(name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(source) => return Err(io_error(disk, "remove", name, source)),
            Ok(()) => {}
        }
    }
    disk.sync_dir().map_err(|source| io_error(disk, "sync the directory of", "", source))
}

fn io_error(disk: &dyn Disk, action: &'static str, name: &str, source: io::Error) -> SnapshotError {
    SnapshotError::Io { action, path: disk.path(name), source }
}
