//! Persists the history ID in the file `history-id`, in order to recognize a snapshot of another
//! cluster with the same cluster ID.
//!
//! A log that passes through its snapshot proves that both have the same history, because each
//! batch has the checksum of the one before. A log that does not is discarded, as after a crash
//! while a snapshot was being installed. Only this file distinguishes that case from a foreign
//! snapshot.

use std::io;

use kvorum_core::Recovery;
use kvorum_core::state::metadata::RESTORED;
use kvorum_protocol::LogIndex;

use crate::disk::Disk;
use crate::snapshot::{self, Reader, SnapshotError, SnapshotInfo};
use crate::wal::{self, with_checksum};

/// The name of the file.
pub const NAME: &str = "history-id";

const TMP_NAME: &str = "history-id.tmp";

/// A history ID, and an index at which the state had it.
#[derive(Clone, Copy)]
struct Stored {
    id: u64,
    index: LogIndex,
}

impl Stored {
    fn encode(self) -> String {
        with_checksum(format!("kvorum history 1\nid {}\nindex {}\n", self.id, self.index))
    }

    /// Returns `None` if the file is missing or damaged.
    fn read(disk: &dyn Disk) -> Option<Stored> {
        let bytes = disk.read(NAME).ok()?;
        let mut numbers = str::from_utf8(&bytes)
            .ok()?
            .lines()
            .skip(1)
            .map(|line| line.split_once(' ').and_then(|(_, number)| number.parse().ok()));
        let stored = Stored { id: numbers.next()??, index: LogIndex(numbers.next()??) };
        (stored.encode().as_bytes() == &*bytes).then_some(stored)
    }

    /// Whether a snapshot with this ID and index cannot be of the same history. A snapshot from
    /// before the entry that sets the ID has none.
    fn excludes(self, id: u64, index: LogIndex) -> bool {
        self.id != id && (id > RESTORED || self.index <= index)
    }
}

/// Makes the ID that the state has at `index` durable, unless it is already stored.
///
/// # Errors
/// An I/O operation fails.
pub fn keep(disk: &dyn Disk, id: u64, index: LogIndex) -> io::Result<()> {
    if Stored::read(disk).is_some_and(|stored| stored.id == id) {
        return Ok(());
    }
    disk.replace_file(TMP_NAME, NAME, Stored { id, index }.encode().as_bytes())
}

/// Whether the snapshot at `index` is of this history, and the log needs no later one. Only then
/// may a start delete older files before its replay. Reads the whole log.
#[must_use]
pub fn replaces_older_files(disk: &dyn Disk, index: LogIndex, on_progress: &dyn Fn()) -> bool {
    let info = snapshot::list(disk).into_iter().flatten().find(|it| it.index == index);
    let Some(name) = info.map(|it| it.name()) else { return false };
    let Ok(reader) = Reader::open(disk, &name, None) else { return false };
    let head = reader.head();
    !Stored::read(disk).is_some_and(|it| it.excludes(head.metadata.history_id, index))
        && wal::agrees_with(disk, head.end, on_progress)
}

/// Checks the snapshot from which `recovery` has started, after the replay of the log.
///
/// # Errors
/// The snapshot and the log have different histories.
pub fn check(
    disk: &dyn Disk,
    snapshot: &SnapshotInfo,
    recovery: &Recovery,
) -> Result<(), SnapshotError> {
    let has_other_id = recovery
        .detached_history_id()
        .is_some_and(|id| Stored::read(disk).is_some_and(|it| it.excludes(id, snapshot.index)));
    match has_other_id || recovery.contradicts_snapshot() {
        true => Err(SnapshotError::OtherHistory { path: snapshot.path.clone() }),
        false => Ok(()),
    }
}
