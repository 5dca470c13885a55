//! The order of a turn, which is one iteration of a host's event loop.

use kvorum_core::state::store::search::Indexing;
use kvorum_core::{Node, Now, Record, Writers};

use crate::blocking::Credentials;
use crate::{Host, LogJob, Replica};

/// Minimum bytes of backlogged requests per retry, even if the log has no space.
pub const RETRIED_BYTES_MIN: usize = 4 << 20;

/// Prefetch limit: the items of more writes would be evicted from the CPU cache before they are
/// applied. A single write has no cache misses that could overlap.
const PREFETCHED_WRITES_MAX: usize = 256;

impl<C: Credentials> Replica<C> {
    /// Runs one turn of the host's replica. `is_idle` means that no event has caused the turn.
    ///
    /// # Errors
    /// The host's first error, after which the replica must not run again.
    pub fn turn<H>(host: &mut H, now: Now, is_idle: bool) -> Result<(), H::Error>
    where
        H: Host<Credentials = C>,
    {
        let half = host.replica().group_commit.half();
        let mut turn = Turn { host, now, half, has_answered_half: false };
        turn.complete_writes()?;
        turn.apply_committed()?;
        turn.serve_clients()?;
        turn.replicate_writes()?;
        turn.notify_and_maintain(is_idle)
    }
}

struct Turn<'h, H> {
    host: &'h mut H,
    now: Now,
    /// The number of writers in one half, if group commit halves them: the disk then writes one
    /// half while the other is answered.
    half: Option<usize>,
    has_answered_half: bool,
}

impl<H: Host> Turn<'_, H> {
    /// Step 1. Processes log completions before the timers, so that durable writes do not time out.
    /// If the writers are halved, the completions wait until step 3 has read the other half.
    fn complete_writes(&mut self) -> Result<(), H::Error> {
        if self.half.is_some()
            && self.host.has_ready()
            && !self.host.replica().has_expired_timer(&self.now)
        {
            return Ok(());
        }
        let applied = self.node().applied();
        self.poll_log()?;
        if self.host.skip_long_command(&mut self.now) {
            // The timers must see the messages that arrived during the command.
            self.host.poll_again(&self.now)?;
        }
        self.has_answered_half = self.half.is_some() && self.node().applied() > applied;
        Ok(())
    }

    /// Step 2. Receives peer messages, runs the timers, applies committed entries, and replies.
    fn apply_committed(&mut self) -> Result<(), H::Error> {
        self.host.receive(&self.now)?;
        let has_indexes = Indexing::of(self.node().store()).is_active();
        self.divide_disk();
        if has_indexes {
            self.host.run_commands(|replica| replica.node.tick(&self.now));
        } else {
            self.host.replica().node.tick(&self.now);
        }
        if !self.node().leads() && !self.host.replica().log.is_busy() {
            // Write the leader's new entries while the committed ones are applied.
            self.submit()?;
        }
        self.drain_output()?;
        self.host.skip_long_command(&mut self.now);
        Ok(())
    }

    /// Step 3. Runs the blocked commands that are ready, then the new requests. Step 2 has shown
    /// the host all user changes, so no pop is submitted with revoked permissions.
    fn serve_clients(&mut self) -> Result<(), H::Error> {
        self.resume_backlog();
        let stamp = self.host.write_stamp();
        let Replica { node, log, waiters, .. } = self.host.replica();
        if !waiters.is_idle() {
            waiters.advance(&self.now, node, stamp);
        }
        let writes_max = self.half.filter(|_| !log.is_busy());
        self.host.serve(&mut self.now, writes_max)
    }

    /// Step 4. Passes the turn's writes to the log and the peers, as one batch.
    fn replicate_writes(&mut self) -> Result<(), H::Error> {
        if !self.node().raft().membership().is_alone() {
            // Send the quorum checks of reads in the turn that admitted them.
            self.drain_output()?;
        }
        // Do not answer both halves of the writers in one turn: they would merge. A log completion
        // since step 1 causes the next turn.
        if !self.has_answered_half {
            self.poll_log()?;
        }
        self.host.skip_long_command(&mut self.now);
        self.submit()?;
        self.resume_backlog();
        Ok(())
    }

    /// Step 5. Answers the writes that have waited for the search indexes, sends watch events,
    /// advances the current snapshot by one slice, and compacts the log.
    fn notify_and_maintain(&mut self, is_idle: bool) -> Result<(), H::Error> {
        let Replica { node, out, index_pause, .. } = self.host.replica();
        if Indexing::of(node.store()).is_active() || index_pause.is_on() {
            index_pause.release(self.now.monotonic, node, out);
            if !out.replies.is_empty() {
                self.deliver()?;
            }
        }
        self.host.notify(&self.now)?;
        let clock = self.host.clock(&self.now);
        let Replica { node, out, snapshots, .. } = self.host.replica();
        if let Some(upto) = snapshots.step(&self.now, clock, is_idle, node, &mut out.replies) {
            self.host.write_log(LogJob::Release(upto));
        }
        if let Some(upto) = self.node().storage().take_sync_request() {
            self.host.write_log(LogJob::Sync(upto));
        }
        if let Some(flag) = self.node().storage().take_flag_request() {
            self.host.write_log(LogJob::Flag(flag));
        }
        let Replica { node, log, .. } = self.host.replica();
        if let Some(index) = log.take_commit(node) {
            self.host.write_log(LogJob::Commit(index));
        }
        self.host.end_turn(&self.now)?;
        let out = &mut self.host.replica().out;
        if !out.replies.is_empty() {
            out.clear();
        }
        Ok(())
    }

    /// Updates the budget of the disk if that is due, and keeps the log within it.
    #[inline]
    fn divide_disk(&mut self) {
        let now = self.now.monotonic;
        if self.host.replica().disk.is_due(now) {
            let volumes = self.host.volumes();
            let Replica { node, snapshots, disk, .. } = self.host.replica();
            if let Some(budget) = disk.update(now, volumes, node, snapshots) {
                self.host.write_log(LogJob::Budget(budget));
            }
        }
        let Replica { node, snapshots, .. } = self.host.replica();
        node.storage().set_log_paused(snapshots.pauses_log(now));
    }

    /// Reports durable records to the core, and delivers its output.
    fn poll_log(&mut self) -> Result<(), H::Error> {
        if !self.host.poll_log()? {
            return Ok(());
        }
        if self.node().raft().membership().is_alone() {
            // The disk writes the next group while this one is applied and answered.
            self.submit()?;
        }
        self.drain_output()
    }

    /// Seals the open batch, unless it should still grow, and writes the queued records.
    fn submit(&mut self) -> Result<(), H::Error> {
        if let Some(batch_bytes) = self.node().storage().take_wanted_capacity() {
            self.host.write_log(LogJob::Reserve(batch_bytes));
        }
        let clock = self.host.clock(&self.now);
        let Replica { node, out, log, group_commit, .. } = self.host.replica();
        let writers = node.writers();
        if !log.is_busy()
            && node.raft().records().is_empty()
            && group_commit.gathers(writers, clock)
        {
            return Ok(());
        }
        if log.seal(&self.now, node, out) {
            group_commit.note_seal(writers.waiting);
            self.deliver()?;
            // Send before waking the log writer: the path to a follower's disk is longer.
            self.host.flush_peers(&self.now);
        }
        self.write_group(writers);
        Ok(())
    }

    /// Passes the next group of records to the log writer, unless it is busy. If the host would
    /// only wait for the disk now, prefetches the items that the batch changes. `writers` is the
    /// count from before the seal.
    fn write_group(&mut self, writers: Writers) {
        let Replica { node, log, .. } = self.host.replica();
        let Some(group) = log.next_group(node.status().committed) else { return };
        let prefetches = node.leads()
            && !self.host.has_ready()
            && writers.open == writers.waiting
            && (2..=PREFETCHED_WRITES_MAX).contains(&writers.open);
        let last = group.records.last().filter(|_| prefetches).cloned();
        self.host.write_log(LogJob::Append(group));
        if let Some((_, Record::Batch(batch))) = last {
            self.node().replicated().prefetch(&batch);
        }
    }

    /// Applies committed entries and delivers the core's output.
    fn drain_output(&mut self) -> Result<(), H::Error> {
        let clock = self.host.clock(&self.now);
        let waiting = self.node().writers().waiting;
        let began = (waiting > 0).then(&clock);
        if self.node().config().read_lease.is_some() {
            let now = self.host.read_clocks(&self.now);
            self.node().host().check_read_lease(&now);
        }
        self.node().decide();
        while self.host.run_commands(|replica| replica.node.poll(&mut replica.out)) {
            self.deliver()?;
        }
        let answered = waiting.saturating_sub(self.node().writers().waiting);
        let applying = began.filter(|_| answered > 0).map(|began| (began, clock()));
        self.deliver()?;
        if let Some((began, applied)) = applying {
            let times = [began, applied, clock()];
            self.host.replica().group_commit.note_answers(waiting, answered, times);
        }
        Ok(())
    }

    /// Routes the core's output to the peers, the log, the snapshots and the clients.
    fn deliver(&mut self) -> Result<(), H::Error> {
        self.host.send(&self.now)?;
        let Replica { node, out, log, snapshots, waiters, index_pause, .. } = self.host.replica();
        log.push(&mut out.records);
        for (from, chunk) in out.snapshot_parts.drain(..) {
            snapshots.store_chunk(from, chunk);
        }
        waiters.note_applied(node);
        index_pause.hold(self.now.monotonic, node, out);
        self.host.reply(&self.now)?;
        self.host.replica().out.clear();
        Ok(())
    }

    /// Retries the backlogged requests, if their verdicts may have changed.
    #[inline]
    fn resume_backlog(&mut self) {
        if !self.host.has_backlog() {
            return;
        }
        let Replica { node, admission, .. } = self.host.replica();
        let before = std::mem::replace(admission, node.admission_state());
        if before != *admission {
            // A read or a forwarded write needs no space in the log.
            let has_regained_capacity = before.has_full_queue && !admission.has_full_queue;
            let bytes_min = if has_regained_capacity { RETRIED_BYTES_MIN } else { 0 };
            let bytes = node.write_capacity_bytes().max(bytes_min);
            self.host.retry_backlog(bytes);
        }
    }

    fn node(&mut self) -> &mut Node {
        &mut self.host.replica().node
    }
}
