//! The log steps of a turn: submitting records, and processing completions.

use super::{Fatal, Reactor};
use crate::core::{Now, Record};
use crate::server::clock;
use crate::storage::LogTail;

/// Prefetch limit: the items of more writes would be evicted from the CPU cache before they are
/// applied.
const PREFETCHED_WRITES_MAX: usize = 256;

impl Reactor {
    /// Reports durable records to the core, and delivers its output.
    pub(super) fn on_log_progress(&mut self, now: &Now) -> Result<(), Fatal> {
        let Some(news) = self.log_thread.news().map_err(Fatal::Log)? else { return Ok(()) };
        if self.responder.is_some() {
            self.server.latencies.advance(clock::monotonic());
        }
        self.snapshots.note_log(news.appended_bytes, news.log_bytes);
        if let Some(tail) = self.log.take_news(&news, &mut self.node) {
            let tempo = self.log_thread.tempo();
            self.group_commit.note_sync(tempo.sync_time);
            self.wakefulness.window = tempo.window;
            let last = tail.last.max(self.node.lost_until());
            self.peers.iter_mut().for_each(|peers| peers.set_durable(LogTail { last, ..tail }));
        }
        if self.node.is_alone() {
            // The disk writes the next group while this one is applied and answered.
            self.submit(now);
        }
        self.drain_output(now);
        self.end_backlog(self.node.write_room_bytes());
        Ok(())
    }

    /// Seals the turn, unless its batch should still grow, and hands the records to the log thread,
    /// unless it is busy.
    pub(super) fn submit(&mut self, now: &Now) {
        if let Some(batch_bytes) = self.node.take_wanted_room() {
            self.log_thread.make_room(batch_bytes);
        }
        let writers = self.node.writers();
        let may_gather = !self.log.is_busy() && self.node.records().is_empty();
        if may_gather && self.group_commit.gathers(writers, clock::monotonic) {
            return;
        }
        if self.log.seal(now, &mut self.node, &mut self.out) {
            self.group_commit.note_seal(writers.waiting);
            self.deliver(now);
            // Send before waking the log thread: the path to a follower's disk is longer.
            self.flush_peers(now);
        }
        if let Some(group) = self.log.next_group(self.node.status().committed) {
            // Prefetch only if the reactor would otherwise just wait for the disk.
            let is_idle = self.node.leads()
                && self.queue.is_empty()
                && writers.open == writers.waiting
                && writers.open <= PREFETCHED_WRITES_MAX;
            let last = group.records.last().filter(|_| is_idle).cloned();
            self.log_thread.submit(group);
            if let Some((_, Record::Batch(batch))) = last {
                self.node.prefetch(&batch);
            }
        }
    }
}
