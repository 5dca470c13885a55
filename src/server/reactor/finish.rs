//! Shutdown, after a signal or removal from the cluster. The node transfers leadership, makes
//! admitted writes durable, and sends their replies.

use std::io;
use std::time::Duration;

use kvorum_protocol::limits::RETIREMENT;
use kvorum_protocol::peer::Rejection;
use mio::Events;

use super::Reactor;
use super::connections::{connection_mut, enqueue};
use crate::core::{Disagreement, Now, RaftRole};
use crate::server::clock;
use crate::server::connection::Connection;
use crate::server::startup::signals::FINISH_MAX;
use crate::wal::WalError;

/// Time limits for the leadership transfer, and for clients to read their replies. The log gets the
/// rest of [`FINISH_MAX`].
const HAND_OVER_MAX: Duration = Duration::from_millis(700);
const REPLIES_MAX: Duration = Duration::from_secs(1);

/// An error that stops the process.
#[derive(Debug)]
pub enum Fatal {
    /// The log cannot be trusted any more.
    Log(WalError),
    /// Another member reports that this node's log has lost acknowledged data.
    Forgot(Rejection),
    /// This node's state differs from the majority's.
    Outvoted(Disagreement),
    /// The cluster has removed this node.
    Removed,
    /// The poll itself failed.
    Poll(io::Error),
    /// During shutdown, the disk did not complete the last writes within this time.
    LogStuck(Duration),
}

impl Reactor {
    /// Checks the log for this node's removal. A leader continues until it has a successor.
    pub(super) fn look_for_removal(&mut self, now: &Now) {
        let version = self.node.members_version();
        if version != self.members_version && !self.node.leads() {
            self.members_version = version;
            if self.node.is_removed() {
                self.retire(now);
            }
        }
    }

    /// Leaves the cluster. Until the process exits, clients are redirected to the remaining
    /// members.
    pub(super) fn retire(&mut self, now: &Now) {
        self.node.retire(now);
        if let Some(peers) = self.peers.take() {
            // Redirected clients need these to recognize the cluster.
            self.server.incarnations.extend(peers.incarnations());
        }
        self.retired_at = self.retired_at.or(Some(now.monotonic));
    }

    /// Whether the redirect period after removal has elapsed.
    pub(super) fn is_retired(&self) -> bool {
        self.retired_at.is_some_and(|at| clock::monotonic() >= at.after(RETIREMENT))
    }

    /// Finishes pending work, and closes the log.
    ///
    /// # Errors
    /// The last writes may not be durable.
    pub(super) fn finish(&mut self, events: &mut Events) -> Result<(), Fatal> {
        let deadline = clock::monotonic().after(FINISH_MAX);
        self.hand_over(events)?;
        log::info!("stopping: finishing the log");
        let all = self.connections.iter().filter_map(|(_, slot)| slot.as_deref());
        let ids: Vec<u64> = all.map(Connection::id).collect();
        for id in ids {
            if let Some(connection) = connection_mut(&mut self.connections, id) {
                connection.close();
                enqueue(connection, id, &mut self.queue);
            }
        }
        while self.log.is_busy() || self.node.has_records() {
            self.turn(events)?;
            if clock::monotonic() > deadline && !self.activity.is_busy() {
                return Err(Fatal::LogStuck(FINISH_MAX));
            }
        }
        let deadline = deadline.min(clock::monotonic().after(REPLIES_MAX));
        let has_pending_output = |(_, slot): (usize, &Option<Box<Connection>>)| {
            slot.as_deref().is_some_and(Connection::has_pending_output)
        };
        while self.connections.iter().any(has_pending_output) && clock::monotonic() < deadline {
            self.turn(events)?;
        }
        self.log_thread.stop().map_err(Fatal::Log)
    }

    /// Transfers leadership if possible, so that the cluster need not wait for an election timeout.
    fn hand_over(&mut self, events: &mut Events) -> Result<(), Fatal> {
        let now = clock::now();
        if self.leads() && self.node.transfer(&now, None).is_ok() {
            log::info!("stopping: handing leadership over");
            let patience = self.node.config().election_timeout.min(HAND_OVER_MAX);
            let deadline = now.monotonic.after(patience);
            while self.leads() && clock::monotonic() < deadline {
                self.turn(events)?;
            }
        }
        if !self.leads() {
            // The new leader would go on sending, and the log would never be finished.
            self.peers = None;
        }
        Ok(())
    }

    fn leads(&self) -> bool {
        matches!(self.node.status().role, RaftRole::Leader { .. })
    }
}
