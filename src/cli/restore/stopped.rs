//! Restores from a stopped node's directory, for when no other node is left or a single node's log
//! is damaged. The directory is only read.

use std::path::{Path, PathBuf};

use kvorum_core::{Recovery, ReplayError, SalvagedState, SessionBounds};
use kvorum_protocol::{ClusterId, LogIndex, Lsn};
use kvorum_state::store::HashSecret;
use kvorum_state::store::tier::Tiering;
use kvorum_storage::disk::{Disk, DiskError, FileDisk};
use kvorum_storage::history_id;
use kvorum_storage::snapshot::{self, LoadOptions, SnapshotError, SnapshotInfo};
use kvorum_storage::wal::{self, LogState, RecordView, RecoverySink, Salvaged};

use super::{RestoreError, Spill, load_threads, placeholder_members};
use crate::Error;
use crate::output::Progress;
use crate::output::Stdout;

/// The state salvaged from a stopped node. Its member list is a placeholder.
pub(crate) struct Stopped {
    directory: PathBuf,
    pub cluster: ClusterId,
    pub remains: SalvagedState,
    /// Warnings about damaged or uncertain data, one line each.
    notes: Vec<String>,
    /// Keeps the node from starting meanwhile.
    _disk: FileDisk,
}

impl Stopped {
    /// Reads the newest valid snapshot and the log after it, up to the first damage. The entries at
    /// the `skipped` indexes are not applied.
    pub(crate) fn read(
        directory: &Path,
        spill: &Spill,
        skipped: &[u64],
        skips_damaged_values: bool,
    ) -> Result<Stopped, Error> {
        let disk = FileDisk::open_stopped(directory).map_err(|error| match error {
            DiskError::Locked { directory } => RestoreError::Running(directory),
            error => RestoreError::Disk(error),
        })?;
        let owner = wal::owner(&disk);
        let (mut notes, tiering) = (Vec::new(), spill.start()?);
        let snapshot = load_newest(
            &disk,
            owner.map(|owner| owner.cluster),
            tiering.as_ref(),
            skips_damaged_values,
            &mut notes,
        )?;
        let (snapshot, recovery) = snapshot.unzip();
        let snapshot_index = snapshot.as_ref().map_or(LogIndex(0), |info| info.index);
        let mut recovery = recovery
            .unwrap_or_else(|| Recovery::new(HashSecret(rand::random())).with_tiering(tiering));
        recovery = recovery.skipping(skipped.iter().copied().map(LogIndex));
        let mut last = None;
        if let Some(owner) = &owner {
            recovery = recovery.of(owner.node);
            let progress = Progress::new("reading the log", "MiB");
            let mut replay = Replay { recovery, progress };
            let salvaged = wal::salvage(&disk, owner, snapshot_index, &mut replay)?;
            replay.progress.end();
            recovery = replay.recovery;
            snapshot.map_or(Ok(()), |info| history_id::check(&disk, &info, &recovery))?;
            last = salvaged.last;
            note_damage(&salvaged, &mut notes);
        }
        let was_alone = recovery.members().is_some_and(|list| list.members().len() == 1);
        let remains = recovery.into_remains(placeholder_members());
        let index = remains.head.end.index;
        if index == LogIndex(0) {
            return Err(RestoreError::Nothing { path: directory.to_owned(), notes }.into());
        }
        for (&skipped, description) in &remains.skipped {
            let missing =
                RestoreError::NoSuchEntry { index: skipped, snapshot: snapshot_index, last: index };
            notes.push(format!("skipped: {}", description.as_ref().ok_or(missing)?));
        }
        if let Some(last) = last.filter(|last| *last > index) {
            notes.push(format!(
                "missing: index {} to {last}, which this node once stored",
                index.next()
            ));
        }
        if remains.decided < index {
            notes.push(format!(
                "the entries after index {} are restored too, up to index {index}, although they \
                 may never have been acknowledged",
                remains.decided
            ));
        }
        if !was_alone {
            notes.push(
                "missing: any acknowledged writes that only other nodes have; if several \
                 directories remain, restore the one with the highest term and index"
                    .to_owned(),
            );
        }
        let cluster = owner.map_or(ClusterId(0), |owner| owner.cluster);
        Ok(Stopped { directory: directory.to_owned(), cluster, remains, notes, _disk: disk })
    }

    /// Prints what was recovered and what is missing.
    pub(crate) fn print(&self) -> Result<(), Error> {
        let path = self.directory.display();
        let SalvagedState { head, state, .. } = &self.remains;
        let (index, term, keys) = (head.end.index, head.end.term, state.store.keys());
        writeln!(Stdout, "{path}: index={index} term={term} keys={keys}")?;
        self.notes.iter().try_for_each(|note| writeln!(Stdout, "{path}: {note}"))
    }
}

/// Loads the newest valid snapshot.
fn load_newest(
    disk: &dyn Disk,
    cluster: Option<ClusterId>,
    tiering: Option<&Tiering>,
    skips_damaged_values: bool,
    notes: &mut Vec<String>,
) -> Result<Option<(SnapshotInfo, Recovery)>, SnapshotError> {
    let threads = load_threads();
    let secret = HashSecret(rand::random());
    for info in snapshot::list(disk)? {
        // Loading reports any error of this pass.
        let damaged = (skips_damaged_values && info.is_incremental())
            .then(|| snapshot::damaged_keys(disk, &info.name()).ok());
        let damaged = damaged.flatten().filter(|keys| !keys.is_empty());
        let options = LoadOptions {
            tiering: tiering.cloned(),
            omitted: damaged.as_ref(),
            ..LoadOptions::default()
        };
        match snapshot::load_with(
            disk,
            &info,
            cluster,
            threads,
            secret,
            SessionBounds::default(),
            options,
        ) {
            Ok((head, state)) => {
                notes.extend(damaged.iter().flatten().map(|(at, key)| {
                    format!(
                        "missing: the value of \"{}\" in database {} as of index {}, which is \
                         damaged",
                        key.escape_ascii(),
                        head.metadata.database_at(*at).unwrap_or(*at),
                        info.index
                    )
                }));
                notes.extend(damaged.map(|_| {
                    format!(
                        "any entries after index {} are applied without these values; check the \
                         same keys, and those that were computed from them",
                        info.index
                    )
                }));
                return Ok(Some((info, Recovery::from_snapshot(head, state))));
            }
            Err(error) => notes.push(format!("snapshot ignored: {error}")),
        }
    }
    Ok(None)
}

fn note_damage(salvaged: &Salvaged, notes: &mut Vec<String>) {
    if let Some(damage) = &salvaged.damage {
        notes.push(format!("truncated at the first damage: {}", damage.finding()));
    }
    if let Some(torn) = &salvaged.torn {
        notes.push(format!(
            "truncated: {} has an interrupted or damaged write at offset {} ({})",
            torn.path.display(),
            torn.offset,
            torn.fault
        ));
    }
}

/// Replays the log into the state and reports progress.
struct Replay {
    recovery: Recovery,
    progress: Progress,
}

impl RecoverySink for Replay {
    fn start(&mut self, lsn: Lsn, state: &LogState) {
        RecoverySink::start(&mut self.recovery, lsn, state);
    }

    fn mark(&mut self, commit: LogIndex) {
        self.recovery.committed(commit);
    }

    fn record(
        &mut self,
        lsn: Lsn,
        commit: LogIndex,
        record: &RecordView<'_>,
    ) -> Result<(), ReplayError> {
        self.recovery.record(lsn, commit, record)
    }

    fn progress(&mut self, done_bytes: u64, total_bytes: u64) {
        self.progress.at(done_bytes >> 20, Some(total_bytes >> 20));
    }
}
