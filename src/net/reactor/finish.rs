//! What makes the process stop: that the cluster goes on without it, or a signal. After that
//! leadership goes to another, and what was admitted becomes durable, is answered, and is sent.

use std::io;
use std::time::Duration;

use kvorum_protocol::limits::RETIREMENT;
use kvorum_protocol::peer::Rejection;
use mio::Events;

use super::Reactor;
use super::connections::{connection_mut, enqueue};
use crate::core::raft::RaftRole;
use crate::core::{Disagreement, Now};
use crate::net::clients::Connection;
use crate::net::clock;
use crate::net::signals::FINISH_MAX;
use crate::wal::WalError;

/// How long another node may take to lead, how long clients may take to read their replies. The log
/// has what is left of [`FINISH_MAX`].
const HAND_OVER_MAX: Duration = Duration::from_millis(700);
const REPLIES_MAX: Duration = Duration::from_secs(1);

/// What makes the process stop.
#[derive(Debug)]
pub enum Fatal {
    /// The log cannot be trusted any more.
    Log(WalError),
    /// Another member knows that this node's log has lost what it has promised to keep.
    Forgot(Rejection),
    /// The state of this node is not that of the majority.
    Outvoted(Disagreement),
    /// The cluster has removed this node.
    Removed,
    /// The poll itself failed.
    Poll(io::Error),
    /// The disk did not take the last writes in this time, and the process was asked to stop.
    LogStuck(Duration),
}

impl Reactor {
    /// Looks whether the log says that the cluster has removed this node. A leader goes on until
    /// another one leads.
    pub(super) fn look_for_removal(&mut self, now: &Now) {
        let version = self.node.members_version();
        if version != self.members_version && !self.node.leads() {
            self.members_version = version;
            if self.node.is_removed() {
                self.retire(now);
            }
        }
    }

    /// The cluster goes on without this node. Clients that come meanwhile are sent there.
    pub(super) fn retire(&mut self, now: &Now) {
        self.node.retire(now);
        if let Some(peers) = self.peers.take() {
            // Clients that are sent there have to know the cluster again.
            self.server.incarnations.extend(peers.incarnations());
        }
        self.retired_at = self.retired_at.or(Some(now.monotonic));
    }

    /// Whether that was long enough ago.
    pub(super) fn is_retired(&self) -> bool {
        self.retired_at.is_some_and(|at| clock::monotonic() >= at.after(RETIREMENT))
    }

    /// Does what is left to do, and stops the log.
    ///
    /// # Errors
    /// What was written last may not be durable.
    pub(super) fn finish(&mut self, events: &mut Events) -> Result<(), Fatal> {
        let deadline = clock::monotonic().after(FINISH_MAX);
        self.hand_over(events)?;
        log::info!("stopping: finishing the log");
        let all = self.connections.iter().filter_map(|(_, slot)| slot.as_deref());
        let ids: Vec<u64> = all.map(Connection::id).collect();
        for id in ids {
            if let Some(connection) = connection_mut(&mut self.connections, id) {
                connection.end();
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
        let is_owed = |(_, slot): (usize, &Option<Box<Connection>>)| {
            slot.as_deref().is_some_and(Connection::is_owed)
        };
        while self.connections.iter().any(is_owed) && clock::monotonic() < deadline {
            self.turn(events)?;
        }
        self.log_thread.stop().map_err(Fatal::Log)
    }

    /// Lets another node lead, if this one does and there is another, so that nobody has to notice
    /// that it is gone.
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
