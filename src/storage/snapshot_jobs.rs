//! Disk I/O for snapshots: writing local ones, and storing those from the leader. It can be slow,
//! so the replica only issues jobs and receives their results.

use std::io;
use std::sync::Arc;

use kvorum_core::state::State;
use kvorum_core::state::store::ColdItems;
use kvorum_core::state::store::HashSecret;
use kvorum_core::state::store::tier::Tiering;
use kvorum_core::{SessionBounds, SnapshotHead};
use kvorum_protocol::peer::SnapshotChunk;
use kvorum_protocol::{ClusterId, LogIndex, NodeId};

use super::{hash_secret, reserve, wal};
use crate::disk::{Disk, Throttle};
use crate::snapshot::{self, SnapshotError, SnapshotInfo, SnapshotReceiver, SnapshotWriter};

/// Threads that load the leader's snapshot. Only one, because the node keeps serving.
const THREADS: usize = 1;

/// A disk job. Jobs run in submission order.
pub enum SnapshotJob {
    /// Begin a snapshot, and discard any unfinished one.
    Begin {
        /// The snapshot's header.
        head: Box<SnapshotHead>,
        /// Its estimated size.
        bytes: u64,
        /// The hash secret, which determines the key order.
        secret: HashSecret,
        /// Whether it refers to the cold values.
        is_incremental: bool,
    },
    /// Sessions: their number, and their bytes.
    Sessions(u32, Vec<u8>),
    /// Items in any order: their number, and their bytes.
    Items(u32, Vec<u8>),
    /// Items whose values are in the value files.
    ColdItems(ColdItems),
    /// Finish the snapshot, and make it durable.
    Finish,
    /// Discard the snapshot that is being written.
    Abort,
    /// Store a chunk of the leader's snapshot.
    Part(NodeId, SnapshotChunk),
    /// Load a received snapshot, with this hash secret.
    Load(SnapshotInfo, HashSecret, Option<Tiering>),
    /// Delete an obsolete snapshot.
    Remove(SnapshotInfo),
    /// Give the reserve this size.
    Reserve(u64),
    /// Drop a large value off the reactor thread.
    Drop(Box<dyn Send>),
}

/// The result of a job.
pub enum SnapshotDone {
    /// Sessions or items are written.
    Took {
        /// The size of the file so far.
        offset: u64,
    },
    /// Like `Failed`, for a snapshot that has not begun because it would not fit.
    NoSpace {
        /// The last entry that it was to cover.
        index: LogIndex,
        /// The free space and the reserve.
        available: u64,
        /// The cause.
        error: SnapshotError,
    },
    /// The node's own snapshot is durable.
    Written(SnapshotInfo),
    /// The local snapshot has failed. Its remaining jobs are ignored.
    Failed {
        /// The last entry that it was to cover.
        index: LogIndex,
        /// The cause.
        error: SnapshotError,
    },
    /// The leader's snapshot is stored up to `offset`.
    Kept {
        /// The last entry that it covers.
        index: LogIndex,
        /// The id of the snapshot file.
        file: u64,
        /// Bytes stored so far.
        offset: u64,
    },
    /// The leader's snapshot is durable and verified. Includes its header.
    Arrived(SnapshotInfo, Box<SnapshotHead>),
    /// The contents of the snapshot at this index, or the read error.
    Loaded(LogIndex, Result<Box<(SnapshotHead, State)>, SnapshotError>),
    /// The leader's snapshot was discarded. The leader sends it again.
    Lost {
        /// The sender.
        from: NodeId,
        /// The cause.
        error: SnapshotError,
    },
}

/// Executes snapshot jobs sequentially.
pub struct SnapshotWork {
    disk: Arc<dyn Disk>,
    cluster: ClusterId,
    sessions: SessionBounds,
    /// The index and writer of the local snapshot in progress.
    writer: Option<(LogIndex, SnapshotWriter)>,
    receiver: SnapshotReceiver,
    throttle: Arc<Throttle>,
    /// Whether it has met an incremental snapshot, or the files from before a repair.
    has_links: bool,
    /// Whether the last attempt to save the hash secret has failed.
    lacks_secret: bool,
    /// The target size of the reserve.
    reserve_bytes: u64,
}

impl SnapshotWork {
    /// Creates the executor for this cluster and disk.
    #[must_use]
    pub fn new(disk: Arc<dyn Disk>, cluster: ClusterId, sessions: SessionBounds) -> SnapshotWork {
        let receiver = SnapshotReceiver::new(Arc::clone(&disk));
        let has_links = snapshot::may_be_preserved(&*disk, crate::wal::IDENTITY_NAME);
        SnapshotWork {
            disk,
            cluster,
            sessions,
            writer: None,
            receiver,
            throttle: Arc::default(),
            has_links,
            lacks_secret: false,
            reserve_bytes: 0,
        }
    }

    /// Returns the throttle for writing and deleting local snapshots.
    #[must_use]
    pub fn throttle(&self) -> Arc<Throttle> {
        Arc::clone(&self.throttle)
    }

    /// Executes a job, and passes its results to `send`.
    pub fn handle(&mut self, job: SnapshotJob, send: &mut dyn FnMut(SnapshotDone)) {
        use SnapshotJob::{Abort, Finish, Remove};
        self.has_links |= matches!(&job, Remove(snapshot) if snapshot.is_incremental());
        let frees_links = matches!(job, Finish | Abort | Remove(_));
        let mut has_new = false;
        self.execute(job, &mut |done| {
            has_new |= matches!(done, SnapshotDone::Written(_) | SnapshotDone::Arrived(..));
            send(done);
        });
        if has_new && let Err(error) = snapshot::remove_damaged(&*self.disk) {
            log::warn!("cannot remove a damaged snapshot: {error}");
        }
        if frees_links && self.has_links {
            self.delete_file(|_| self.remove_unused_links());
        }
    }

    /// Runs `delete`, and refills a reserve that is too small before waiting values take the space.
    fn delete_file(&self, delete: impl FnOnce(&Throttle)) {
        // A snapshot in progress may still need the reserve's space.
        let target = if self.writer.is_none() { self.reserve_bytes } else { 0 };
        match reserve::begin_refill(&*self.disk, target) {
            Some(_pending) => {
                delete(&Throttle::default());
                self.resize_reserve();
            }
            None => delete(&self.throttle),
        }
    }

    fn discard_writer(&mut self) {
        if let Some(writer) = self.writer.take() {
            self.delete_file(|_| drop(writer));
        }
    }

    fn resize_reserve(&self) {
        let claimed = self.receiver.unwritten_bytes();
        if let Err(error) = reserve::resize(&*self.disk, self.reserve_bytes, claimed) {
            log::debug!("cannot allocate the reserve: {error}");
        }
    }

    fn remove_unused_links(&self) {
        let in_use = self.writer.iter().flat_map(|(_, writer)| writer.linked_segments());
        if let Err(error) = snapshot::remove_unused_links(&*self.disk, in_use) {
            log::warn!("cannot free the value files of an old snapshot: {error}");
        }
    }

    fn execute(&mut self, job: SnapshotJob, send: &mut dyn FnMut(SnapshotDone)) {
        match job {
            SnapshotJob::Begin { head, bytes, secret, is_incremental } => {
                self.begin(&head, bytes, secret, is_incremental).unwrap_or_else(send);
            }
            SnapshotJob::Sessions(count, body) => {
                self.write(send, |writer| writer.sessions(count, &body));
            }
            SnapshotJob::Items(count, body) => {
                self.write(send, |writer| writer.items(count, &body));
            }
            SnapshotJob::ColdItems(items) => {
                self.write(send, |writer| writer.cold_items(items));
            }
            SnapshotJob::Finish => {
                let Some((index, mut writer)) = self.writer.take() else { return };
                match writer.complete() {
                    Ok(info) => send(SnapshotDone::Written(info)),
                    Err(error) => {
                        self.delete_file(|_| drop(writer));
                        send(SnapshotDone::Failed { index, error });
                    }
                }
            }
            SnapshotJob::Abort => self.discard_writer(),
            SnapshotJob::Part(from, part) => {
                if let Err(error) = self.keep(from, &part, send) {
                    // The receiver has just deleted its file.
                    self.delete_file(|_| {});
                    send(SnapshotDone::Lost { from, error });
                }
            }
            SnapshotJob::Load(info, secret, tiering) => {
                log::info!(
                    "loading the snapshot at index {}; reads wait until it is loaded",
                    info.index
                );
                let (disk, cluster) = (&*self.disk, Some(self.cluster));
                let options = snapshot::LoadOptions { tiering, ..Default::default() };
                let loaded = snapshot::load_with(
                    disk,
                    &info,
                    cluster,
                    THREADS,
                    secret,
                    self.sessions,
                    options,
                );
                send(SnapshotDone::Loaded(info.index, loaded.map(Box::new)));
            }
            SnapshotJob::Remove(snapshot) => self.delete_file(|throttle| {
                if let Err(error) = snapshot::remove_gradually(&*self.disk, &snapshot, throttle) {
                    log::warn!("{error}");
                }
            }),
            SnapshotJob::Reserve(bytes) => {
                self.reserve_bytes = bytes;
                let _free_space = kvorum_values::FREE_SPACE.share();
                self.resize_reserve();
            }
            SnapshotJob::Drop(surplus) => drop(surplus),
        }
    }

    // The node's own snapshot

    fn begin(
        &mut self,
        head: &SnapshotHead,
        bytes: u64,
        secret: HashSecret,
        is_incremental: bool,
    ) -> Result<(), SnapshotDone> {
        // Drop the old writer first: both use the same file name.
        self.writer = None;
        let index = head.end.index;
        self.receiver.abort_up_to(index);
        let pending = reserve::claim(&*self.disk, bytes).map_err(|available| {
            SnapshotDone::NoSpace { index, available, error: self.shortage(available, bytes) }
        })?;
        // Compaction after this snapshot may drop the log entry that holds the secret.
        let error = hash_secret::keep(&*self.disk, secret).err();
        let is_known = std::mem::replace(&mut self.lacks_secret, error.is_some());
        if let Some(error) = error.filter(|_| !is_known) {
            log::warn!(
                "cannot save the hash secret, so SCAN cursors may not survive a restart: {error}"
            );
        }
        let fail = |error| {
            if pending.is_some() {
                self.resize_reserve();
            }
            SnapshotDone::Failed { index, error }
        };
        let mut writer =
            SnapshotWriter::create(Arc::clone(&self.disk), self.cluster, head).map_err(fail)?;
        if is_incremental {
            // An older release would ignore the snapshot.
            wal::guard(&*self.disk, head.metadata.version).map_err(|error| {
                let (path, source) =
                    (self.disk.path(""), io::Error::other(error.finding().to_string()));
                fail(SnapshotError::Io { action: "write", path, source })
            })?;
            writer = writer.incremental();
            self.has_links = true;
        }
        if pending.is_some() {
            writer.allocate(bytes);
        }
        self.writer = Some((index, writer.with_throttle(self.throttle())));
        Ok(())
    }

    fn shortage(&self, available: u64, needed: u64) -> SnapshotError {
        let text = format!("{available} bytes are available for a snapshot, {needed} are needed");
        let source = io::Error::new(io::ErrorKind::StorageFull, text);
        SnapshotError::Io { action: "write a snapshot in", path: self.disk.path(""), source }
    }

    fn write(
        &mut self,
        send: &mut dyn FnMut(SnapshotDone),
        write: impl FnOnce(&mut SnapshotWriter) -> Result<(), SnapshotError>,
    ) {
        // Without a writer, the chunk belongs to a failed snapshot.
        if let Some((index, writer)) = &mut self.writer
            && let Err(error) = write(writer)
        {
            let index = *index;
            self.discard_writer();
            send(SnapshotDone::Failed { index, error });
        }
        send(SnapshotDone::Took { offset: self.writer.as_ref().map_or(0, |it| it.1.offset()) });
    }

    // The leader's snapshot

    /// Discards the damaged files of a repair, because the leader's snapshot needs their space.
    fn discard_damaged(&self) {
        let has_preserved = snapshot::may_be_preserved(&*self.disk, crate::wal::IDENTITY_NAME);
        match snapshot::discard_damaged(&*self.disk).map(|had_any| had_any || has_preserved) {
            Ok(false) => {}
            Ok(true) => {
                log::warn!("removed the damaged files, because the leader's snapshot needs space");
                self.remove_unused_links();
            }
            Err(error) => log::warn!("cannot remove a damaged snapshot: {error}"),
        }
    }

    fn keep(
        &mut self,
        from: NodeId,
        part: &SnapshotChunk,
        send: &mut dyn FnMut(SnapshotDone),
    ) -> Result<(), SnapshotError> {
        let mut pending = None;
        if self.receiver.is_beginning(part) {
            let mib = part.total_bytes >> 20;
            log::info!(
                "receiving the snapshot at index {} ({mib} MiB) from node {from}",
                part.index
            );
            // Free the space of any partly received snapshot.
            self.receiver.abort();
            let claim = || reserve::claim(&*self.disk, part.total_bytes);
            // The sender may be damaged too, so those files go only if the copy cannot begin.
            pending = claim()
                .inspect_err(|_| self.discard_damaged())
                .or_else(|_| claim())
                .map_err(|available| self.shortage(available, part.total_bytes))?;
        }
        let Some(offset) = self.receiver.take(part)? else { return Ok(()) };
        drop(pending);
        send(SnapshotDone::Kept { index: part.index, file: part.file, offset });
        if self.receiver.is_whole() {
            let (info, head) = self.receiver.finish(self.cluster)?;
            // It may replace a damaged snapshot. Even if it is older, its values need space.
            self.remove_unused_links();
            if self.disk.free_bytes().is_ok_and(|free| free < info.bytes + info.bytes / 2) {
                self.discard_damaged();
            }
            send(SnapshotDone::Arrived(info, Box::new(head)));
        }
        Ok(())
    }
}
