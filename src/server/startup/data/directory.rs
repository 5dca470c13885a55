//! Recovers a data directory: the newest valid snapshot, and the log after it.

use std::cell::OnceCell;
use std::num::NonZero;
use std::path::{self, Path};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use kvorum_core::DirtyFlag;
use kvorum_core::{Recovery, ReplayError, SessionBounds, SnapshotHead};
use kvorum_protocol::limits::BATCH_BYTES_SOFT;
use kvorum_protocol::{ClusterId, LogIndex, Lsn, NodeId};
use kvorum_state::State;
use kvorum_state::store::HashSecret;
use kvorum_state::store::tier::Tiering;
use kvorum_storage::disk::Disk;
use kvorum_storage::snapshot::{self, SnapshotError, SnapshotInfo};
use kvorum_storage::wal::{self, Identity, RecordView, RecoverySink, WalConfig, WalError, Writer};
use kvorum_storage::{dirty_flag, hash_secret, history_id, last_stop, origin};

use super::repair::repair;
use crate::reactor::store_copied;
use crate::service_manager::ServiceManager;
use crate::startup::error::ServeError;
use crate::workers::archive_location;
use crate::workers::values::VERIFY_NAME;
use kvorum_config::Config;

/// The interval between progress messages during a long recovery.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The recovered data.
pub struct Data {
    /// The log writer.
    pub writer: Writer,
    /// The state recovered from the snapshot and the log.
    pub recovery: Recovery,
    /// The snapshots, newest first.
    pub snapshots: Vec<SnapshotInfo>,
    /// Bytes of the log that no snapshot covers.
    pub log_bytes: u64,
}

/// Recovers the directory, or starts a log for `cluster` in an empty one. Repairs damage if
/// `--repair-from-peers` is set. A damaged cold value that has ended the last run needs no flag,
/// as with full snapshots. Missing files do, because the operator may be able to put them back.
///
/// # Errors
/// Durable data is missing or unreadable.
pub fn open(
    config: &Config,
    disk: &Arc<dyn Disk>,
    cluster: Option<ClusterId>,
    tiering: Option<&Tiering>,
    manager: &ServiceManager,
) -> Result<Data, ServeError> {
    let flag = dirty_flag::take(&**disk).map_err(ServeError::system("read the dirty flag"))?;
    let read = || read(config, disk, cluster, flag, tiering, manager);
    let error = match read() {
        Err(error @ ServeError::Snapshot(SnapshotError::Values { .. }))
            if is_suspect(&**disk)
                && snapshot::missing_links(&**disk).is_ok_and(|it| it.is_empty()) =>
        {
            error
        }
        Err(error) if config.repair_from_peers && is_damage(&error) => error,
        other => return other,
    };
    match &error {
        // Its remedy is the repair that follows.
        ServeError::Log(damage) => log::error!("{}", damage.finding()),
        other => log::error!("{other}"),
    }
    let repaired = match repair(disk, &config.data, config.members.as_ref()) {
        Ok(Some(repaired)) => repaired,
        Err(cause) if config.repair_from_peers => return Err(cause),
        Err(cause) => {
            log::error!("{cause}");
            return Err(error);
        }
        Ok(None) => return Err(error),
    };
    log::warn!("{repaired}");
    read()
}

/// Describes the directory's location and contents, so that a start in the wrong working directory
/// is not mistaken for data loss.
pub fn describe_contents(directory: &Path, last: LogIndex) -> String {
    let absolute = path::absolute(directory).unwrap_or_else(|_| directory.to_owned());
    let prefix = format!("data directory {}", absolute.display());
    match last {
        LogIndex(0) if directory.is_relative() => format!(
            "{prefix}: new and empty; to use data from a start in another working directory, pass \
             its path with --data"
        ),
        LogIndex(0) => format!("{prefix}: new and empty"),
        last => format!("{prefix}: last log index {last}"),
    }
}

fn is_damage(error: &ServeError) -> bool {
    match error {
        ServeError::Log(error) => error.is_damage(),
        ServeError::Snapshot(error) => error.is_damage(),
        _ => false,
    }
}

fn read(
    config: &Config,
    disk: &Arc<dyn Disk>,
    cluster: Option<ClusterId>,
    flag: DirtyFlag,
    tiering: Option<&Tiering>,
    manager: &ServiceManager,
) -> Result<Data, ServeError> {
    snapshot::remove_temporary_files(&**disk).map_err(ServeError::Snapshot)?;
    let secret = hash_secret::read(&**disk).unwrap_or_else(|| HashSecret(rand::random()));
    let Loaded { snapshots, newest, damaged } = load_newest(disk, secret, tiering, manager)?;
    let snapshot_index = snapshots.first().map_or(LogIndex(0), |newest| newest.index);
    let wal_config = WalConfig {
        batch_bytes_max: BATCH_BYTES_SOFT + config.limits.ordinary().request_bytes_max(),
        snapshot_index,
        ..WalConfig::new(Identity::random(config.id, cluster))
    };
    let mut recovery = match newest {
        Some((head, state)) => Recovery::from_snapshot(head, state),
        None => Recovery::new(secret).with_tiering(tiering.cloned()),
    };
    recovery.flag = flag;
    let reserved = recovery.reserve_script_memory().map_err(Into::into);
    reserved.map_err(ServeError::system("map the memory for scripts (raise ulimit -v)"))?;
    manager.status("replaying the log");
    let mut replay = Replay::new(recovery.of(config.id), snapshot_index, manager.clone());
    let opened = wal::open(Arc::clone(disk), wal_config, &mut replay);
    let writer = match opened {
        Ok((writer, _)) => writer,
        // The log starts after a damaged snapshot, so report the snapshot as the cause.
        Err(error @ (WalError::Missing { .. } | WalError::InvalidRecord { .. }))
            if error.is_damage() =>
        {
            let exists = |name: &str| disk.path(name).exists();
            if damaged.is_none() && snapshot::has_unlisted_links(&**disk) {
                log::error!(
                    "{} has snapshot-*.cold files without their snapshot-*.keys file; put it back",
                    config.data.display()
                );
            } else if damaged.is_none()
                && snapshot_index == LogIndex(0)
                && exists(wal::IDENTITY_NAME)
                && !exists(&wal::segment_name(1))
            {
                log::error!(
                    "{} has no snapshot; if a snapshot-* file was removed, put it back",
                    config.data.display()
                );
            }
            return Err(damaged.map_or(ServeError::Log(error), |it| ServeError::Snapshot(it.1)));
        }
        Err(error) => return Err(ServeError::Log(error)),
    };
    if !flag.is_certain {
        log::warn!(
            "the node has stopped with unsynced writes (see --fsync) or runs on a copy, and may \
             have lost those after index {}; it recovers them from any other voter that has them",
            replay.recovery.last_index()
        );
    }
    replay.finish();
    if let Some(newest) = snapshots.first() {
        history_id::check(&**disk, newest, &replay.recovery).map_err(ServeError::Snapshot)?;
    }
    // The damaged snapshot may be the only local record of acknowledged entries.
    if let Some((info, damaged)) = damaged {
        if info.index > replay.recovery.claimed_index() {
            return Err(ServeError::Snapshot(damaged));
        }
        snapshot::set_aside(&**disk, &info).map_err(ServeError::Snapshot)?;
    }
    last_stop::check(&**disk, replay.recovery.claimed_index()).map_err(ServeError::Log)?;
    remove_unused_links(&**disk);
    // The file rarely exists.
    _ = disk.remove(VERIFY_NAME);
    let Replay { mut recovery, log_bytes, .. } = replay;
    distrust_copy(disk, config.id, &mut recovery);
    Ok(Data { writer, recovery, snapshots, log_bytes })
}

/// Makes the node uncertain if its files are a copy, which may lack entries that it has confirmed.
/// A copy of the only voter is another store, which needs its own archive.
fn distrust_copy(shared: &Arc<dyn Disk>, own: NodeId, recovery: &mut Recovery) {
    let (disk, mut stored) = (&**shared, Ok(()));
    let is_copy = origin::is_copy(disk);
    if is_copy && recovery.become_uncertain() {
        log::warn!(
            "the files in {} are a copy, and may lack writes after index {}; the node recovers \
             them from any other voter that has them",
            disk.path("").display(),
            recovery.last_index()
        );
        stored = dirty_flag::store(disk, recovery.flag).and(store_copied(disk, recovery.term()));
    }
    if is_copy && recovery.members().is_some_and(|it| it.voters().all(|voter| voter.id == own)) {
        stored = stored.and(archive_location::note_copy(Arc::clone(shared)));
    }
    // No later start recognizes the copy, so the renewal comes last. On a full disk, the next start
    // comes to the same result.
    if let Err(error) = stored.and_then(|()| origin::renew(disk)) {
        log::debug!("cannot write {}: {error}", disk.path(origin::NAME).display());
    }
}

/// The snapshots of a directory.
struct Loaded {
    /// The newest valid snapshot, and all older ones.
    snapshots: Vec<SnapshotInfo>,
    /// The contents of the newest valid snapshot.
    newest: Option<(SnapshotHead, State)>,
    /// The newest snapshot and its error, if it is unusable.
    damaged: Option<(SnapshotInfo, SnapshotError)>,
}

/// Loads the newest valid snapshot. Skips damaged ones, since the log may reach back to an older
/// snapshot or to its start.
fn load_newest(
    disk: &Arc<dyn Disk>,
    secret: HashSecret,
    tiering: Option<&Tiering>,
    manager: &ServiceManager,
) -> Result<Loaded, ServeError> {
    let disk = &**disk;
    let identity = wal::read_identity(disk).map_err(ServeError::Log)?;
    // It reads the whole log, and is asked only about the newest snapshot.
    let continues = OnceCell::new();
    let continues_from = |index| {
        *continues
            .get_or_init(|| history_id::replaces_older_files(disk, index, &|| manager.progress()))
    };
    if let Some(identity) = &identity {
        snapshot::remove_replaced(disk, identity.cluster, &continues_from)
            .map_err(ServeError::Snapshot)?;
    }
    if let Some(tiering) = tiering {
        snapshot::skip_linked_numbers(disk, &tiering.files).map_err(ServeError::Snapshot)?;
    }
    let mut snapshots = snapshot::list(disk).map_err(ServeError::Snapshot)?;
    if let (None, Some(newest)) = (&identity, snapshots.first()) {
        return Err(ServeError::NoLog { snapshot: newest.path.clone() });
    }
    let has = |name: &str| disk.path(name).exists();
    if identity.is_none() && has(history_id::NAME) && !has(&wal::segment_name(1)) {
        return Err(ServeError::LostData { directory: disk.path("") });
    }
    let cluster = identity.map(|identity| identity.cluster);
    let threads = thread::available_parallelism().map_or(1, NonZero::get);
    let mut damaged = None;
    while let Some(newest) = snapshots.first() {
        let start = Instant::now();
        manager.status(&format!("loading the snapshot at index {}", newest.index));
        let (bounds, on_chunk) = (SessionBounds::default(), || manager.progress());
        let options = snapshot::LoadOptions {
            on_chunk: Some(&on_chunk),
            tiering: tiering.cloned(),
            ..Default::default()
        };
        let load =
            |()| snapshot::load_with(disk, newest, cluster, threads, secret, bounds, options);
        match verify_if_suspect(disk, newest, manager).and_then(load) {
            Ok(loaded) => {
                let (keys, index, took) = (loaded.0.keys, newest.index, start.elapsed());
                if took >= PROGRESS_INTERVAL {
                    let seconds = took.as_secs_f64();
                    log::info!("snapshot loaded: {keys} keys at index {index} in {seconds:.1} s");
                }
                // The replay may need their space.
                if damaged.is_none() && snapshot::has_unlisted_links(disk) && continues_from(index)
                {
                    remove_unused_links(disk);
                }
                return Ok(Loaded { snapshots, newest: Some(loaded), damaged });
            }
            Err(error) => {
                log::error!("{error}; skipping this snapshot");
                let info = snapshots.remove(0);
                damaged.get_or_insert((info, error));
            }
        }
    }
    Ok(Loaded { snapshots, newest: None, damaged })
}

/// Call it only once the log has shown that no key file is missing.
fn remove_unused_links(disk: &dyn Disk) {
    if let Err(error) = snapshot::remove_unused_links(disk, []) {
        log::warn!("obsolete value files may remain: {error}");
    }
}

/// Whether the last run has found a damaged value, or a link has been restored.
fn is_suspect(disk: &dyn Disk) -> bool {
    disk.open_to_read(VERIFY_NAME).is_ok()
}

/// Reads all values of an incremental snapshot, if one [may be damaged](is_suspect).
fn verify_if_suspect(
    disk: &dyn Disk,
    info: &SnapshotInfo,
    manager: &ServiceManager,
) -> Result<(), SnapshotError> {
    if info.is_incremental() && is_suspect(disk) {
        log::info!("checking all values of {}, because one may be damaged", info.path.display());
        let name = info.name();
        let mut reader = snapshot::Reader::open(disk, &name, None)?;
        while reader.next_chunk()?.is_some() {
            manager.progress();
        }
    }
    Ok(())
}

/// Replays the log into the core, and logs progress if that takes long.
struct Replay {
    recovery: Recovery,
    snapshot_index: LogIndex,
    log_bytes: u64,
    start: Instant,
    logged_at: Instant,
    has_logged: bool,
    manager: ServiceManager,
}

impl Replay {
    fn new(recovery: Recovery, snapshot_index: LogIndex, manager: ServiceManager) -> Replay {
        let now = Instant::now();
        let (log_bytes, has_logged) = (0, false);
        Replay {
            recovery,
            snapshot_index,
            log_bytes,
            start: now,
            logged_at: now,
            has_logged,
            manager,
        }
    }

    fn finish(&self) {
        if self.has_logged {
            log::info!(
                "log replayed: {} keys at index {} in {:.1} s",
                self.recovery.keys(),
                self.recovery.last_index(),
                self.start.elapsed().as_secs_f64()
            );
        }
    }
}

impl RecoverySink for Replay {
    fn start(&mut self, lsn: Lsn, state: &wal::LogState) {
        RecoverySink::start(&mut self.recovery, lsn, state);
    }

    fn record(
        &mut self,
        lsn: Lsn,
        commit: LogIndex,
        record: &RecordView<'_>,
    ) -> Result<(), ReplayError> {
        if let RecordView::Batch { header, bytes } = record
            && header.last_index() > self.snapshot_index
        {
            self.log_bytes += bytes.len() as u64;
        }
        self.manager.progress();
        self.recovery.record(lsn, commit, record)
    }

    fn mark(&mut self, commit: LogIndex) {
        self.recovery.committed(commit);
    }

    fn progress(&mut self, done_bytes: u64, total_bytes: u64) {
        if self.logged_at.elapsed() < PROGRESS_INTERVAL {
            return;
        }
        self.logged_at = Instant::now();
        self.has_logged = true;
        let (done, total, keys) = (done_bytes >> 20, total_bytes >> 20, self.recovery.keys());
        let status = format!("replaying the log: {done} of {total} MiB, {keys} keys");
        log::info!("{status}");
        self.manager.status(&status);
    }
}
