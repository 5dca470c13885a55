//! What is done on the disk for snapshots: writing the node's own, and keeping those that a leader
//! sends. All of it may take long, so [`Snapshots`](super::Snapshots) only says what is to be done,
//! and hears what has become of it.

use std::io;
use std::sync::Arc;

use kvorum_protocol::peer::SnapshotChunk;
use kvorum_protocol::{ClusterId, LogIndex, NodeId};

use super::hash_secret;
use crate::core::SessionBounds;
use crate::core::state::State;
use crate::core::state::snapshot::SnapshotHead;
use crate::core::state::store::HashSecret;
use crate::disk::Disk;
use crate::snapshot::{self, Arrivals, SnapshotError, SnapshotInfo, SnapshotWriter};

/// What is left free beside a snapshot. Little: it is the snapshot that lets the log shrink.
const LOG_SPACE_BYTES: u64 = 16 << 20;

/// A snapshot of a leader is loaded beside the serving: one core is left to that.
const THREADS: usize = 1;

/// What is to be done, in the order in which it was said.
pub enum SnapshotJob {
    /// Begin a snapshot. What there is of another one is forgotten.
    Begin {
        /// What it begins with.
        head: Box<SnapshotHead>,
        /// About how long it gets.
        bytes: u64,
        /// What orders the keys.
        secret: HashSecret,
    },
    /// Sessions: their number, and their bytes.
    Sessions(u32, Vec<u8>),
    /// Items in any order: their number, and their bytes.
    Items(u32, Vec<u8>),
    /// All has come: make it durable.
    Finish,
    /// Forget the snapshot that is being written.
    GiveUp,
    /// A part of a leader's snapshot.
    Part(NodeId, SnapshotChunk),
    /// Build the state of a leader's snapshot that has arrived, with its keys in this order.
    Load(SnapshotInfo, HashSecret),
    /// A snapshot that is not needed any more.
    Remove(SnapshotInfo),
    /// Something that is not needed any more, and takes long to drop.
    Drop(Box<dyn Send>),
}

/// What has become of it.
pub enum SnapshotDone {
    /// Sessions or items are written.
    Took,
    /// The node's own snapshot is durable.
    Written(SnapshotInfo),
    /// It is not, and what follows of it is ignored.
    Failed {
        /// The last entry that it was to cover.
        index: LogIndex,
        /// Why.
        error: SnapshotError,
    },
    /// A leader's snapshot is on the disk up to there.
    Kept {
        /// The last entry that it covers.
        index: LogIndex,
        /// Which file.
        file: u64,
        /// How many bytes of it there are.
        offset: u64,
    },
    /// A leader's snapshot is durable and sound, and this is how it begins.
    Arrived(SnapshotInfo, Box<SnapshotHead>),
    /// What the snapshot of this index holds, or why it cannot be read now.
    Loaded(LogIndex, Result<Box<(SnapshotHead, State)>, SnapshotError>),
    /// Nothing is left of a leader's snapshot. It comes again.
    Lost {
        /// Who has sent it.
        from: NodeId,
        /// Why.
        error: SnapshotError,
    },
}

/// Does the jobs, one after the other.
pub struct SnapshotWork {
    disk: Arc<dyn Disk>,
    cluster: ClusterId,
    sessions: SessionBounds,
    /// What the node's own snapshot goes to, and its index.
    writer: Option<(LogIndex, SnapshotWriter)>,
    arrivals: Arrivals,
}

impl SnapshotWork {
    /// For the snapshots of this cluster, on this disk.
    #[must_use]
    pub fn new(disk: Arc<dyn Disk>, cluster: ClusterId, sessions: SessionBounds) -> SnapshotWork {
        let arrivals = Arrivals::new(Arc::clone(&disk));
        SnapshotWork { disk, cluster, sessions, writer: None, arrivals }
    }

    /// Does a job, and tells what has become of it.
    pub fn handle(&mut self, job: SnapshotJob, tell: &mut dyn FnMut(SnapshotDone)) {
        match job {
            SnapshotJob::Begin { head, bytes, secret } => {
                // The log may be given up behind the snapshot, and with it the entry that told the
                // secret.
                if let Err(error) = hash_secret::keep(&*self.disk, secret) {
                    log::warn!("can not keep the order of the keys for SCAN: {error}");
                }
                // Both would be written under the same name.
                self.writer = None;
                let index = head.end.index;
                match self.begin(&head, bytes) {
                    Ok(writer) => self.writer = Some((index, writer)),
                    Err(error) => tell(SnapshotDone::Failed { index, error }),
                }
            }
            SnapshotJob::Sessions(count, body) => {
                self.write(tell, |writer| writer.sessions(count, &body));
            }
            SnapshotJob::Items(count, body) => {
                self.write(tell, |writer| writer.items(count, &body));
            }
            SnapshotJob::Finish => {
                if let Some((index, writer)) = self.writer.take() {
                    let failed = |error| SnapshotDone::Failed { index, error };
                    tell(writer.finish().map_or_else(failed, SnapshotDone::Written));
                }
            }
            SnapshotJob::GiveUp => self.writer = None,
            SnapshotJob::Part(from, part) => {
                if let Err(error) = self.keep(from, &part, tell) {
                    tell(SnapshotDone::Lost { from, error });
                }
            }
            SnapshotJob::Load(info, secret) => {
                log::info!("the snapshot of index {} is being loaded; reads wait", info.index);
                let (disk, cluster) = (&*self.disk, Some(self.cluster));
                let loaded = snapshot::load(disk, &info, cluster, THREADS, secret, self.sessions);
                tell(SnapshotDone::Loaded(info.index, loaded.map(Box::new)));
            }
            SnapshotJob::Remove(snapshot) => {
                if let Err(error) = snapshot::remove(&*self.disk, &snapshot) {
                    log::warn!("{error}");
                }
            }
            SnapshotJob::Drop(surplus) => drop(surplus),
        }
    }

    // The node's own snapshot

    fn begin(&self, head: &SnapshotHead, bytes: u64) -> Result<SnapshotWriter, SnapshotError> {
        self.check_space(bytes)?;
        SnapshotWriter::create(Arc::clone(&self.disk), self.cluster, head)
    }

    /// A snapshot that fills the disk would stop the writes, before it fails itself: the log needs
    /// its next segment. The file system may not tell, and others may take what is free now.
    fn check_space(&self, bytes: u64) -> Result<(), SnapshotError> {
        let needed = bytes + LOG_SPACE_BYTES;
        match self.disk.free_bytes() {
            Ok(free) if free < needed => {
                let text = format!("{free} bytes are free, {needed} are needed");
                let source = io::Error::new(io::ErrorKind::StorageFull, text);
                Err(SnapshotError::Io { action: "write", path: self.disk.path(""), source })
            }
            _ => Ok(()),
        }
    }

    fn write(
        &mut self,
        tell: &mut dyn FnMut(SnapshotDone),
        write: impl FnOnce(&mut SnapshotWriter) -> Result<(), SnapshotError>,
    ) {
        // Without a writer it is what is left of a snapshot that has failed.
        if let Some((index, writer)) = &mut self.writer
            && let Err(error) = write(writer)
        {
            let index = *index;
            self.writer = None;
            tell(SnapshotDone::Failed { index, error });
        }
        tell(SnapshotDone::Took);
    }

    // A leader's

    fn keep(
        &mut self,
        from: NodeId,
        part: &SnapshotChunk,
        tell: &mut dyn FnMut(SnapshotDone),
    ) -> Result<(), SnapshotError> {
        if self.arrivals.is_beginning(part) {
            let mib = part.total_bytes >> 20;
            log::info!("node {from} sends its snapshot of index {}, {mib} MiB", part.index);
            // What has come of another one makes room for it.
            self.arrivals.give_up();
            self.check_space(part.total_bytes)?;
        }
        let Some(offset) = self.arrivals.take(part)? else { return Ok(()) };
        tell(SnapshotDone::Kept { index: part.index, file: part.file, offset });
        if self.arrivals.is_whole() {
            let (info, head) = self.arrivals.finish(self.cluster)?;
            tell(SnapshotDone::Arrived(info, Box::new(head)));
        }
        Ok(())
    }
}
