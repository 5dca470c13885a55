//! Answers status queries from the [HTTP thread](crate::server::admin).

use super::clients::Clients;
use super::group::RaftGroup;
use crate::core::{Answer, Now, Reply, ReplyTo};
use crate::server::admin::{News, READ_MAX, Sight, StatusResponder};
use crate::server::stats::report::Report;

/// The reply address of the health check's read. No connection has this id.
const HEALTH_CHECK: ReplyTo = ReplyTo::new(u64::MAX - 1, 0);

/// The reason why a node no longer serves clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The node has received a stop signal.
    Stopping,
    /// The node was removed from the cluster.
    Removed,
}

/// The reactor's side of the monitoring endpoints.
pub struct Admin {
    /// `None` without `--http-listen`.
    responder: Option<StatusResponder>,
}

impl Admin {
    /// Wraps the channel to the HTTP thread, if there is one.
    pub fn new(responder: Option<StatusResponder>) -> Admin {
        Admin { responder }
    }

    /// Whether the node has an HTTP port.
    pub fn is_enabled(&self) -> bool {
        self.responder.is_some()
    }

    /// Answers pending status queries.
    pub fn answer_queries(
        &mut self,
        now: &Now,
        clients: &mut Clients,
        group: &mut RaftGroup,
        is_stopping: bool,
    ) {
        let Some(responder) = &mut self.responder else { return };
        responder.note_leader(group.node.leader());
        if !responder.is_asked() {
            return;
        }
        let [wants_report, wants_read] = responder.take();
        if wants_read && let Some(result) = group.read_barrier(now, HEALTH_CHECK, Some(READ_MAX)) {
            responder.tell(News::Read(result));
        }
        if wants_report {
            let report = Report::new(&clients.turn(now, group));
            let ending = match group.removal.is_removed() {
                true => Some(Ending::Removed),
                false => is_stopping.then_some(Ending::Stopping),
            };
            let (snapshots, leader_changes) = (group.snapshot_counts(), responder.leader_changes);
            let status = Sight { report, snapshots, leader_changes, ending };
            responder.tell(News::Report(Box::new(status)));
        }
    }

    /// Handles a reply without a connection, which may be for the health check.
    #[cold]
    pub fn on_reply(&self, reply: &Reply) {
        if let Some(responder) = &self.responder
            && reply.to.connection == HEALTH_CHECK.connection
        {
            responder.tell(News::Read(match reply.answer {
                Answer::Refused(refusal) => Err(refusal),
                _ => Ok(()),
            }));
        }
    }
}
