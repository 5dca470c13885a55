//! The snapshot steps of a turn: disk results, the next slice, and client requests.

use kvorum_protocol::Response;

use super::Reactor;
use super::connections::{connection_mut, mark_dirty};
use crate::allocator::release_free_memory;
use crate::core::{Now, ReplyTo};
use crate::server::clock;
use crate::server::workers::snapshots::SnapshotRequest;

impl Reactor {
    /// Processes results from the snapshot thread.
    pub(super) fn on_snapshot_results(&mut self, now: &Now) {
        for done in self.snapshot_thread.take_results() {
            self.snapshots.take_done(now, done, &mut self.node, &mut self.out.replies);
        }
        if self.node.is_loading() {
            // This thread allocated the old state, which another thread drops.
            release_free_memory();
        }
        // Update now: a client may query the status right after its snapshot reply.
        self.server.snapshots = self.snapshots.facts();
    }

    /// Advances the current snapshot, and compacts the log that snapshots cover.
    pub(super) fn take_snapshot(&mut self, now: &Now, is_idle: bool) {
        for wish in self.snapshot_requests.drain(..) {
            match wish {
                SnapshotRequest::Take(to) => self.snapshots.demand(to),
                SnapshotRequest::Save => self.snapshots.save(),
                SnapshotRequest::Read(to, read) => self.snapshot_reads.submit(to, read),
                SnapshotRequest::BeginStream(to, format) => {
                    if self.streams.begin(to, format, self.node.applied()) {
                        self.snapshots.save();
                    }
                }
                SnapshotRequest::ReadStream(to, read) => self.streams.next(to, read, now.monotonic),
            }
        }
        for (to, found) in self.snapshot_reads.take_results() {
            self.complete(to, &found.response());
        }
        let (node, replies) = (&mut self.node, &mut self.out.replies);
        let upto = self.snapshots.step(now, clock::monotonic, is_idle, node, replies);
        self.snapshots.take_jobs().for_each(|job| self.snapshot_thread.submit(job));
        self.server.snapshots = self.snapshots.facts();
        let is_connected = |id| connection_mut(&mut self.connections, id).is_some();
        for (to, reply) in self.streams.step(now.monotonic, &self.server.snapshots, is_connected) {
            self.complete(to, &reply.response(self.node.applied()));
        }
        if let Some(upto) = upto {
            self.log_thread.release(upto);
        }
        if !self.out.replies.is_empty() || !self.dirty.is_empty() {
            self.deliver_replies();
        }
    }

    /// Passes a reply that does not come from the core to its connection.
    fn complete(&mut self, to: ReplyTo, response: &Response<'_>) {
        let id = to.connection;
        let Some(connection) = connection_mut(&mut self.connections, id) else { return };
        connection.complete(to.tag, response, None, self.node.applied(), &mut self.pool);
        self.server.latencies.complete(to.stamp);
        mark_dirty(connection, id, &mut self.dirty);
    }
}
