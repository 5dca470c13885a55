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
//! An `incremental` snapshot leaves the cold values in their files. Only [`load`] uses it as it is.
//! All other readers get the bytes of a full one (`expanded`).
//!
//! # Guarantees
//! - A file gets a snapshot name only once it is complete and durable.
//! - A read returns exactly the written data, or fails and names the damaged location.
//! - Writing a snapshot does not modify any other snapshot.

mod backup;
mod copy;
mod error;
mod expanded;
mod export;
mod incremental;
mod layout;
mod load;
mod part;
mod reader;
mod receiver;
mod sequence;
mod survey;
mod writer;

use std::io;
use std::path::PathBuf;

use kvorum_protocol::{ClusterId, LogIndex};

pub use backup::{
    GROUPS_MAGIC, Section, Verified, check_ownership, encode_table, sections, verify_backup,
};
pub use copy::copy;
pub use error::SnapshotError;
pub use export::{Export, Line, items};
pub use incremental::{
    DamagedKeys, damaged_keys, has_unlisted_links, missing_links, newest_head, remove_unused_links,
    skip_linked_numbers,
};
pub(crate) use incremental::{discard_damaged, may_be_preserved};
pub use layout::{Fault, keys_name, snapshot_name};
pub use load::{LoadOptions, load, load_with};
pub use part::PartReader;
pub use reader::{Chunk, Reader, Summary, verify};
pub use receiver::{Incoming, SnapshotReceiver};
pub use survey::{Extras, Survey};
pub use writer::{SnapshotWriter, write, write_with};

use crate::disk::{AlignedBuffer, BLOCK_BYTES, Disk, ReadFile, Throttle};
use expanded::Expanded;
use incremental::Links;
use layout::{keys_index, snapshot_index};

/// The magic number at the start of every snapshot.
pub const MAGIC: [u8; 4] = *b"KVS1";

/// The temporary name of a snapshot that this node is writing.
const SNAPSHOT_TMP_NAME: &str = "snapshot.tmp";

/// The temporary name of a snapshot that this node is receiving.
const INSTALL_TMP_NAME: &str = "install.tmp";

/// The end of the name of a snapshot that is not used again.
const DAMAGED_SUFFIX: &str = ".damaged";

/// A snapshot of a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotInfo {
    /// The last entry that it covers.
    pub index: LogIndex,
    /// Its length as a full snapshot.
    pub bytes: u64,
    /// The file, or the key file.
    pub path: PathBuf,
    /// The length of the key file, if it is incremental.
    pub keys_bytes: Option<u64>,
}

impl SnapshotInfo {
    /// Whether it refers to value files.
    #[must_use]
    pub fn is_incremental(&self) -> bool {
        self.keys_bytes.is_some()
    }

    /// Returns the name of its file.
    #[must_use]
    pub fn name(&self) -> String {
        if self.is_incremental() { keys_name(self.index) } else { snapshot_name(self.index) }
    }

    /// Returns the length of its file.
    #[must_use]
    pub fn file_bytes(&self) -> u64 {
        self.keys_bytes.unwrap_or(self.bytes)
    }
}

/// Returns whether `name` is that of a snapshot's file, or of this node's temporary one.
#[must_use]
pub fn is_named(name: &str) -> bool {
    name == SNAPSHOT_TMP_NAME
        || snapshot_index(name).or(keys_index(name)).is_some()
        || kvorum_values::linked_segment(name).is_some()
}

/// Lists the snapshots of a data directory, newest first, and at one index the full one first. It
/// does not check them.
///
/// # Errors
/// The directory or a file cannot be read.
pub fn list(disk: &dyn Disk) -> Result<Vec<SnapshotInfo>, SnapshotError> {
    let names = disk.list().map_err(|source| io_error(disk, "list", "", source))?;
    let mut found = Vec::new();
    for name in &names {
        let Some(index) = snapshot_index(name).or(keys_index(name)) else { continue };
        let failed = |source| io_error(disk, "read", name, source);
        let file = disk.open_to_read(name).map_err(failed)?;
        let bytes = file.bytes().map_err(failed)?;
        let keys_bytes = keys_index(name).map(|_| bytes);
        let links = keys_bytes.and_then(|_| Links::read(disk, name, &*file).ok());
        let bytes = links.map_or(bytes, |links| links.full_bytes);
        found.push(SnapshotInfo { index, bytes, path: disk.path(name), keys_bytes });
    }
    found.sort_unstable_by_key(|info| (std::cmp::Reverse(info.index), info.is_incremental()));
    Ok(found)
}

/// Returns the index in the name of the newest snapshot, or 0.
pub(crate) fn newest_index(disk: &dyn Disk) -> io::Result<LogIndex> {
    let indexes = disk.list()?.into_iter().filter_map(|it| snapshot_index(&it).or(keys_index(&it)));
    Ok(indexes.max().unwrap_or_default())
}

/// Opens a file as a full snapshot. The name of a full one also finds an incremental one.
fn open(disk: &dyn Disk, name: &str) -> Result<Box<dyn ReadFile>, SnapshotError> {
    match (disk.open_to_read(name), snapshot_index(name).map(keys_name)) {
        (Ok(file), _) => as_full(disk, name, file),
        (Err(error), Some(keys)) if error.kind() == io::ErrorKind::NotFound => {
            let file = disk.open_to_read(&keys).map_err(|_| io_error(disk, "read", name, error))?;
            as_full(disk, &keys, file)
        }
        (Err(error), _) => Err(io_error(disk, "read", name, error)),
    }
}

/// Expands a file if it is a key file.
fn as_full(
    disk: &dyn Disk,
    name: &str,
    file: Box<dyn ReadFile>,
) -> Result<Box<dyn ReadFile>, SnapshotError> {
    Ok(if keys_index(name).is_some() { Box::new(Expanded::new(disk, name, file)?) } else { file })
}

fn read_unaligned(file: &dyn ReadFile, offset: u64, len: usize) -> io::Result<Vec<u8>> {
    let skipped = usize::try_from(offset % BLOCK_BYTES as u64).expect("it is less than a block");
    let mut buffer = AlignedBuffer::new();
    buffer.extend_zeros((skipped + len).next_multiple_of(BLOCK_BYTES));
    let read = file.read_at(offset - skipped as u64, buffer.as_mut_slice())?;
    let bytes = buffer.as_slice()[..read].get(skipped..skipped + len);
    Ok(bytes.ok_or(io::ErrorKind::UnexpectedEof)?.to_vec())
}

/// Removes a snapshot, but not its links. The removal is durable after the next directory sync.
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
    let name = info.name();
    disk.remove_gradually(&name, throttle).map_err(|source| io_error(disk, "remove", &name, source))
}

/// Renames a damaged snapshot with the suffix `.damaged`, so that it is not used again.
///
/// # Errors
/// The file cannot be renamed.
pub fn set_aside(disk: &dyn Disk, info: &SnapshotInfo) -> Result<(), SnapshotError> {
    let name = info.name();
    let renamed = disk.rename(&name, &format!("{name}{DAMAGED_SUFFIX}"));
    renamed.map_err(|source| io_error(disk, "rename", &name, source))
}

/// Removes the full snapshots that are set aside, which no command can read. Call it once another
/// snapshot is durable.
pub(crate) fn remove_damaged(disk: &dyn Disk) -> io::Result<()> {
    let is_damaged =
        |it: &&String| it.strip_suffix(DAMAGED_SUFFIX).and_then(snapshot_index).is_some();
    disk.list()?.iter().filter(is_damaged).try_for_each(|name| disk.remove(name))
}

/// Whether a name is that of a snapshot, including one that is being written or is set aside.
pub(crate) fn is_snapshot_file(name: &str) -> bool {
    name == INSTALL_TMP_NAME || is_named(name.trim_end_matches(DAMAGED_SUFFIX))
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
    unwrap_error(disk, SnapshotError::Io { action, path: disk.path(name), source })
}

/// Returns the error that a read of an [`Expanded`] file has wrapped, and reports a damaged value.
fn unwrap_error(disk: &dyn Disk, error: SnapshotError) -> SnapshotError {
    let SnapshotError::Io { action, path, source } = error else { return error };
    let error =
        source.downcast().unwrap_or_else(|source| SnapshotError::Io { action, path, source });
    if let SnapshotError::Values { damage, .. } = &error {
        disk.report_damage(damage);
    }
    error
}

/// Removes the incremental snapshots and the links that a valid full snapshot has replaced. A start
/// may need their space for the values of that one. Call it after [`remove_temporary_files`].
/// Unless the log `continues_from` its index, all stay, because a newer key file may be missing.
///
/// # Errors
/// An I/O operation failed.
pub fn remove_replaced(
    disk: &dyn Disk,
    cluster: ClusterId,
    continues_from: &dyn Fn(LogIndex) -> bool,
) -> Result<(), SnapshotError> {
    if let [newest, older @ ..] = &*list(disk)?
        && !newest.is_incremental()
        && (older.iter().any(SnapshotInfo::is_incremental) || incremental::has_links(disk))
        && continues_from(newest.index)
        && verify(disk, &newest.name(), Some(cluster)).is_ok_and(|it| it.index == newest.index)
    {
        older.iter().try_for_each(|info| remove(disk, info))?;
        return remove_unused_links(disk, []).or_else(|it| it.is_damage().then_some(()).ok_or(it));
    }
    Ok(())
}
