//! Connects snapshot scheduling to its threads, and serves the clients' requests for snapshots,
//! backups and exports.

use std::io;
use std::sync::Arc;

use kvorum_core::{Now, SessionBounds};
use kvorum_protocol::ClusterId;
use kvorum_storage::SnapshotWork;
use kvorum_storage::disk::Disk;
use mio::Waker;

use super::Replica;
use crate::allocator::release_free_memory;
use crate::reactor::clients::Clients;
use crate::request::GroupContext;
use crate::workers::snapshots::{SnapshotReads, SnapshotRequest, SnapshotThread, Streams};

/// The threads that write and read snapshots.
pub struct SnapshotDriver {
    thread: SnapshotThread,
    reads: SnapshotReads,
    streams: Streams,
}

impl SnapshotDriver {
    /// Starts the snapshot thread.
    pub fn start(
        cluster: ClusterId,
        disk: Arc<dyn Disk>,
        waker: &Arc<Waker>,
    ) -> io::Result<SnapshotDriver> {
        let work = SnapshotWork::new(Arc::clone(&disk), cluster, SessionBounds::default());
        Ok(SnapshotDriver {
            thread: SnapshotThread::new(work, Arc::clone(waker)),
            streams: Streams::new(Arc::clone(&disk), Arc::clone(waker)),
            reads: SnapshotReads::new(disk, Arc::clone(waker)),
        })
    }

    /// Processes results from the snapshot thread.
    pub fn take_results(&mut self, now: &Now, replica: &mut Replica, context: &mut GroupContext) {
        for done in self.thread.take_results() {
            replica.on_snapshot_done(now, done);
        }
        if replica.node.replicated().is_loading() {
            // This thread allocated the old state, which another thread drops.
            release_free_memory();
        }
        // Update now: a client may query the status right after its snapshot reply.
        context.snapshots = replica.snapshots.facts();
        context.snapshot_counts = replica.snapshots.counts();
    }

    /// Starts the clients' new requests.
    pub fn start_requests(&mut self, now: &Now, replica: &mut Replica, context: &mut GroupContext) {
        let Replica { node, snapshots, .. } = replica;
        for request in context.take_snapshot_requests() {
            match request {
                SnapshotRequest::Take(to) => snapshots.demand(to),
                SnapshotRequest::Save => snapshots.save(),
                SnapshotRequest::Read(to, read) => self.reads.submit(to, read),
                SnapshotRequest::BeginStream(to, export) => {
                    if self.streams.begin(to, export, node.applied()) {
                        snapshots.save();
                    }
                }
                SnapshotRequest::ReadStream(to) => self.streams.next(to, now.monotonic),
            }
        }
    }

    /// Throttles the jobs while they compete with the log. A full disk needs them to finish.
    pub fn update_throttle(&self, now: &Now, replica: &mut Replica, is_disk_full: bool) {
        let should_throttle = replica.snapshots.should_throttle(now, &replica.node);
        self.thread.set_throttled(should_throttle && !is_disk_full);
    }

    /// Starts the replica's jobs, and queues the replies that are ready.
    pub fn advance(
        &mut self,
        now: &Now,
        replica: &mut Replica,
        context: &mut GroupContext,
        clients: &mut Clients,
    ) {
        let Replica { node, snapshots, disk, .. } = replica;
        if disk.take_reader_eviction() {
            self.reads.evict();
            self.streams.evict(snapshots.facts().index);
        }
        for (to, found) in self.reads.take_results() {
            clients.queue_reply(to, &found.response(), node.applied());
        }
        snapshots.take_jobs().for_each(|job| self.thread.submit(job));
        context.snapshots = snapshots.facts();
        let is_connected = |id| clients.is_connected(id);
        for (to, reply) in self.streams.step(now.monotonic, &context.snapshots, is_connected) {
            clients.queue_reply(to, &reply.response(node.applied()), node.applied());
        }
    }
}
