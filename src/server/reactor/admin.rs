//! Answers status queries from the [`http`](crate::server::admin) thread.

use std::sync::Arc;

use kvorum_protocol::{LogIndex, Quorum, Read};

use super::Reactor;
use crate::core::{Answer, Asker, Now, Options, ReadOutcome, Refusal, Reply, ReplyTo};
use crate::server::admin::{News, READ_MAX, Sight, StatusResponder};
use crate::server::request::turn::Turn;
use crate::server::stats::report::Report;

/// The reply address of the health check's read. No connection has this id.
const ADMIN: u64 = u64::MAX - 1;

/// The reason why a node no longer serves clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// It was asked to stop.
    Stopping,
    /// It was removed from the cluster.
    Removed,
}

impl Reactor {
    /// Starts answering status queries.
    pub fn serve_admin(&mut self, responder: StatusResponder) {
        let (waker, activity) = (Arc::clone(&self.waker), Arc::clone(&self.activity));
        responder.begin(waker, self.log_thread.times(), activity);
        self.responder = Some(responder);
    }

    /// Answers pending status queries.
    pub(super) fn answer_admin(&mut self, now: &Now) {
        let Some(responder) = &mut self.responder else { return };
        responder.note_leader(self.node.leader());
        if responder.is_asked() {
            let [wants_report, wants_read] = responder.take();
            if wants_read {
                self.read_for_admin(now);
            }
            if wants_report {
                self.report(now);
            }
        }
    }

    fn report(&mut self, now: &Now) {
        let turn = Turn {
            now,
            node: &mut self.node,
            server: &mut self.server,
            peers: self.peers.as_ref(),
            clients: &self.connections,
            outbox_end: 0,
            script_steps_end: 0,
            pubsub: &mut self.pubsub,
            snapshot_requests: &mut self.snapshot_requests,
            scratch: &mut self.scratch,
        };
        let report = Report::new(&turn);
        let ending = match (self.retired_at, self.stopping) {
            (Some(_), _) => Some(Ending::Removed),
            (None, true) => Some(Ending::Stopping),
            (None, false) => None,
        };
        let Some(responder) = &self.responder else { return };
        let (snapshots, leader_changes) = (self.snapshots.counts(), responder.leader_changes);
        responder.tell(News::Report(Box::new(Sight { report, snapshots, leader_changes, ending })));
    }

    /// Runs the health check: a linearizable read of a key that does not exist.
    fn read_for_admin(&mut self, now: &Now) {
        let options = Options { quorum: Some(Quorum::Majority), timeout: Some(READ_MAX) };
        let to = ReplyTo::new(ADMIN, 0);
        let asker = Asker { to, after: LogIndex(0), hash: None, options };
        let outcome = match self.node.read(now, &asker, &Read::Length(b""), &mut self.scratch) {
            Ok(ReadOutcome::Ready(..)) => Ok(()),
            Ok(ReadOutcome::Waiting { .. }) => return,
            Ok(ReadOutcome::Later) => Err(Refusal::Busy),
            Err(refusal) => Err(refusal),
        };
        self.tell_of_read(outcome);
    }

    fn tell_of_read(&self, outcome: Result<(), Refusal>) {
        if let Some(responder) = &self.responder {
            responder.tell(News::Read(outcome));
        }
    }

    /// Handles a reply without a connection, which may be for the health check.
    #[cold]
    pub(super) fn on_admin_reply(&self, reply: &Reply) {
        if reply.to.connection == ADMIN {
            self.tell_of_read(match reply.answer {
                Answer::Refused(refusal) => Err(refusal),
                _ => Ok(()),
            });
        }
    }
}
