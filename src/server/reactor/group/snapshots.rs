//! Connects snapshot scheduling to its threads, and serves the clients' requests for snapshots,
//! backups and exports.

use std::io;
use std::sync::Arc;

use kvorum_protocol::{ClusterId, LogIndex};
use mio::Waker;

use crate::allocator::release_free_memory;
use crate::clock;
use crate::reactor::clients::Clients;
use crate::request::GroupContext;
use crate::workers::snapshots::{SnapshotReads, SnapshotRequest, SnapshotThread, Streams};
use kvorum_core::{Instant, Node, Now, Output, SessionBounds};
use kvorum_storage::disk::Disk;
use kvorum_storage::{SnapshotCounts, SnapshotWork, Snapshots, SnapshotsConfig};

/// The snapshot scheduler and the threads that write and read snapshots.
pub struct SnapshotDriver {
    scheduler: Snapshots,
    thread: SnapshotThread,
    reads: SnapshotReads,
    streams: Streams,
}

impl SnapshotDriver {
    /// Starts the snapshot thread.
    pub fn start(
        config: SnapshotsConfig,
        cluster: ClusterId,
        disk: Arc<dyn Disk>,
        waker: &Arc<Waker>,
    ) -> io::Result<SnapshotDriver> {
        let work = SnapshotWork::new(Arc::clone(&disk), cluster, SessionBounds::default());
        Ok(SnapshotDriver {
            scheduler: Snapshots::new(config, &clock::now()),
            thread: SnapshotThread::start(work, Arc::clone(waker))?,
            streams: Streams::new(Arc::clone(&disk), Arc::clone(waker)),
            reads: SnapshotReads::new(disk, Arc::clone(waker)),
        })
    }

    /// Whether the current snapshot can advance without an event.
    pub fn has_work(&self) -> bool {
        self.scheduler.has_work()
    }

    /// Returns the next timer deadline.
    pub fn deadline(&self) -> Instant {
        self.scheduler.deadline()
    }

    /// Returns the snapshot and log statistics.
    pub fn counts(&self) -> SnapshotCounts {
        self.scheduler.counts()
    }

    /// Records the growth of the log, which triggers snapshots.
    pub fn record_log_size(&mut self, appended_bytes: u64, log_bytes: u64) {
        self.scheduler.note_log(appended_bytes, log_bytes);
    }

    /// Keeps the log after `archived` for the archive, and takes a snapshot if the archive needs
    /// one after `wanted_after` and none exists or is in progress.
    pub fn serve_archive(&mut self, archived: Option<LogIndex>, wanted_after: Option<LogIndex>) {
        self.scheduler.note_archived(archived);
        let snapshots = self.scheduler.facts();
        if wanted_after.is_some_and(|after| snapshots.index <= after) && !snapshots.in_progress {
            self.scheduler.save();
        }
    }

    /// Queues the snapshot chunks that the leader has sent, to be written to disk.
    pub fn store_chunks(&mut self, out: &mut Output) {
        for (from, chunk) in out.snapshot_parts.drain(..) {
            self.scheduler.store_chunk(from, chunk);
        }
    }

    /// Processes results from the snapshot thread.
    pub fn take_results(
        &mut self,
        now: &Now,
        node: &mut Node,
        out: &mut Output,
        context: &mut GroupContext,
    ) {
        for done in self.thread.take_results() {
            self.scheduler.take_done(now, done, node, &mut out.replies);
        }
        if node.is_loading() {
            // This thread allocated the old state, which another thread drops.
            release_free_memory();
        }
        // Update now: a client may query the status right after its snapshot reply.
        context.snapshots = self.scheduler.facts();
    }

    /// Starts the clients' new requests, advances the current snapshot by one slice, and queues the
    /// replies that are ready. Returns the index up to which the log can be compacted.
    pub fn step(
        &mut self,
        now: &Now,
        is_idle: bool,
        node: &mut Node,
        out: &mut Output,
        context: &mut GroupContext,
        clients: &mut Clients,
    ) -> Option<LogIndex> {
        for request in context.take_snapshot_requests() {
            match request {
                SnapshotRequest::Take(to) => self.scheduler.demand(to),
                SnapshotRequest::Save => self.scheduler.save(),
                SnapshotRequest::Read(to, read) => self.reads.submit(to, read),
                SnapshotRequest::BeginStream(to, format) => {
                    if self.streams.begin(to, format, node.applied()) {
                        self.scheduler.save();
                    }
                }
                SnapshotRequest::ReadStream(to, read) => self.streams.next(to, read, now.monotonic),
            }
        }
        for (to, found) in self.reads.take_results() {
            clients.queue_reply(to, &found.response(), node.applied());
        }
        let upto = self.scheduler.step(now, clock::monotonic, is_idle, node, &mut out.replies);
        self.scheduler.take_jobs().for_each(|job| self.thread.submit(job));
        context.snapshots = self.scheduler.facts();
        let is_connected = |id| clients.is_connected(id);
        for (to, reply) in self.streams.step(now.monotonic, &context.snapshots, is_connected) {
            clients.queue_reply(to, &reply.response(node.applied()), node.applied());
        }
        upto
    }
}
