//! Graceful shutdown. Each step has a time limit, so that a client or a peer cannot delay the exit.
//!
//! 1. Close the client ports, release the grant of the read lease, and transfer leadership.
//! 2. Answer every request that has been read. Forwarded writes and held reads need the peers.
//! 3. Disconnect from the peers, fail the requests that remain, and flush the log.
//! 4. Let the clients read their last replies.
//! 5. Archive the rest of the log, and store the use of a cache's keys.

use std::time::Duration;

use kvorum_core::Instant;

use super::{Fatal, Reactor, usage_file};
use crate::clock;
use crate::signals::FINISH_MAX;

/// The time limits of steps 1 and 2, from the start. The log gets the rest of [`FINISH_MAX`].
const TRANSFER_MAX: Duration = Duration::from_millis(700);
const DRAIN_MAX: Duration = Duration::from_secs(1);

/// How long the node waits for its clients to close. Exiting with unread input resets the
/// connection, which discards the replies that the kernel has not delivered.
const LINGER_MAX: Duration = Duration::from_millis(100);

impl Reactor {
    /// Runs the steps of the shutdown, and closes the log.
    ///
    /// # Errors
    /// The last writes may not be durable.
    pub(super) fn shut_down(&mut self) -> Result<(), Fatal> {
        let now = clock::now();
        let start = now.monotonic;
        self.is_stopping = true;
        self.group.replica.node.cluster().stop_holding();
        // Closing a port resets the connections in its accept queue.
        self.clients.accept(&now);
        self.clients.acceptor.close();
        self.turn()?;
        self.transfer_leadership(start)?;
        self.turn_until(start.after(DRAIN_MAX), |reactor| {
            reactor.clients.close_drained(&reactor.group.replica);
            !reactor.clients.has_pending_output()
        })?;
        self.clients.close_all();
        self.leave_peers();

        log::info!("stopping: flushing the log");
        let deadline = start.after(FINISH_MAX);
        while self.group.replica.log.is_busy() || self.group.replica.node.raft().has_records() {
            self.turn()?;
            if clock::monotonic() > deadline && !self.group.activity.is_busy() {
                return Err(Fatal::LogStuck(FINISH_MAX));
            }
        }
        self.turn_until(deadline, |reactor| !reactor.clients.has_pending_output())?;
        let deadline = deadline.min(clock::monotonic().after(LINGER_MAX));
        self.turn_until(deadline, |reactor| reactor.clients.is_empty())?;
        self.group.log.stop().map_err(Fatal::Log)?;
        self.group.finish_archive(start.after(FINISH_MAX));
        self.stored_version.note_stop(&self.group.replica.node);
        self.stored_version.finish();
        self.health.evidence.finish();
        usage_file::store(&*self.disk, self.group.replica.node.store(), start.after(FINISH_MAX));
        Ok(())
    }

    /// Transfers leadership if possible, so that the cluster need not wait for an election timeout.
    fn transfer_leadership(&mut self, start: Instant) -> Result<(), Fatal> {
        let now = clock::now();
        if !self.group.is_leader()
            || self.group.replica.node.cluster().transfer(&now, None).is_err()
        {
            return Ok(());
        }
        log::info!("stopping: transferring leadership");
        let timeout = self.group.replica.node.config().election_timeout;
        // Wait for the successor, whose election may need this node's vote.
        let deadline = now.monotonic.after(timeout).min(start.after(TRANSFER_MAX));
        self.turn_until(deadline, |reactor| {
            !reactor.group.is_leader() && reactor.group.replica.node.leader().is_some()
        })
    }

    /// Disconnects from the other members, whose entries and forwarded writes would keep the log
    /// busy. Only a sole voter can still commit; any other node fails its pending requests.
    fn leave_peers(&mut self) {
        let had_peers = self.group.peers.take().is_some();
        let commits_alone =
            self.group.is_leader() && self.group.replica.node.raft().voters().len() == 1;
        if had_peers && !commits_alone && self.clients.has_pending_output() {
            self.group.replica.node.retire(&clock::now());
        }
    }

    /// Runs the event loop until `is_done` or the deadline.
    fn turn_until(
        &mut self,
        deadline: Instant,
        mut is_done: impl FnMut(&mut Reactor) -> bool,
    ) -> Result<(), Fatal> {
        while !is_done(self) && clock::monotonic() < deadline {
            self.turn()?;
        }
        Ok(())
    }
}
