//! Follows a cluster: moves connections to the right server when the leader changes, and replaces a
//! lost connection instead of ending the run.

use std::time::Duration;

use mio::{Interest, Token};

use super::super::cluster::Cluster;
use super::{Engine, Run, nanoseconds};
use crate::BenchError;
use crate::connection::{Connection, State};

/// The interval between checks of the connections against the cluster view.
pub(super) const FOLLOW_INTERVAL: Duration = Duration::from_millis(5);

/// The backoff after a leadership error, since an immediate retry would fail too.
const PAUSE: Duration = Duration::from_millis(10);

/// How long to wait for outstanding replies before moving a connection to another server.
const LINGER: Duration = Duration::from_secs(1);

/// Between two attempts to reach a server.
const RETRY: Duration = Duration::from_millis(50);

impl Run<'_> {
    /// Absorbs a connection error when following a cluster, so that the run continues.
    pub(super) fn contain(
        &mut self,
        index: usize,
        result: Result<(), BenchError>,
    ) -> Result<(), BenchError> {
        match result {
            Err(BenchError::Connection { .. }) if self.engine.cluster.is_some() => {
                self.lose(index, self.engine.now_ns());
                Ok(())
            }
            result => result,
        }
    }

    /// Moves the connections to their current target servers.
    pub(super) fn follow(&mut self, now_ns: u64) -> Result<(), BenchError> {
        // Take the cluster out, so that `settle` can borrow the engine mutably.
        let Some(cluster) = self.engine.cluster.take() else { return Ok(()) };
        let result = self.settle(&cluster, now_ns);
        self.engine.cluster = Some(cluster);
        result
    }

    fn settle(&mut self, cluster: &Cluster, now_ns: u64) -> Result<(), BenchError> {
        while let Some(opened) = cluster.opened() {
            match opened.connection {
                Ok(connection) => self.install(opened.index, opened.server, connection)?,
                Err(_) => {
                    let until_ns = now_ns + nanoseconds(RETRY);
                    self.engine.connections[opened.index].state = State::Down { until_ns };
                }
            }
        }
        let view = cluster.view();
        let leader = view.leader();
        if let Some(leader) = leader.filter(|_| leader != self.leader) {
            let address = cluster.address(leader.server);
            let words = format!("{address} is the leader in term {}", leader.term);
            self.recorder.mark(now_ns, words);
            self.leader = Some(leader);
        }
        for index in 0..self.engine.connections.len() {
            let connection = &mut self.engine.connections[index];
            let target = view.target(connection.assignment);
            let is_elsewhere = target.is_some_and(|target| target != connection.at);
            match connection.state {
                State::Up if is_elsewhere => connection.state = State::Paused { since_ns: now_ns },
                State::Up | State::Opening => {}
                State::Paused { since_ns } if is_elsewhere => {
                    let is_late = now_ns >= since_ns + nanoseconds(LINGER);
                    if connection.in_flight.len() == 0 {
                        connection.state = State::Down { until_ns: now_ns };
                    } else if is_late || !view.is_alive(connection.at) {
                        self.lose(index, now_ns);
                    }
                }
                State::Paused { since_ns } if now_ns >= since_ns + nanoseconds(PAUSE) => {
                    connection.state = State::Up;
                    if let Err(BenchError::Connection { .. }) = self.send(index) {
                        self.lose(index, now_ns);
                    }
                }
                State::Paused { .. } => {}
                State::Down { until_ns } => {
                    if let Some(target) = target.filter(|_| now_ns >= until_ns) {
                        connection.state = State::Opening;
                        cluster.request_connection(index, target);
                    }
                }
            }
        }
        Ok(())
    }

    /// Installs a replacement connection, which starts sending on its first event.
    fn install(
        &mut self,
        index: usize,
        server: usize,
        connection: Connection,
    ) -> Result<(), BenchError> {
        let Engine { connections, poll, .. } = &mut *self.engine;
        let old = &mut connections[index];
        // The old socket may still be registered.
        let _ = poll.registry().deregister(old.stream_mut());
        old.replace_by(connection, server, self.plan.pipeline);
        let interest = Interest::READABLE | Interest::WRITABLE;
        poll.registry().register(old.stream_mut(), Token(index), interest).map_err(BenchError::Poll)
    }

    /// Marks a connection as down. Its requests count as failed, and its writes have an unknown
    /// outcome.
    fn lose(&mut self, index: usize, now_ns: u64) {
        let connection = &mut self.engine.connections[index];
        connection.state = State::Down { until_ns: now_ns };
        self.recorder.begin_read(now_ns);
        for sent in connection.in_flight.abandon() {
            self.recorder.lost(sent);
            self.answered += 1;
        }
    }
}
