//! Answers the queries of the monitoring endpoints.

use kvorum_core::{Answer, Node, Now, Reply, ReplyTo};
use kvorum_replica::Origin;

use super::clients::Clients;
use super::group::RaftGroup;
use crate::admin::{READ_MAX, Report, ShutdownReason, StatusResponder};
use crate::logging::log_cluster_event;

/// The reply address of the health check's read.
const HEALTH_CHECK: ReplyTo = Origin::HealthCheck.reply_to(0);

/// The reactor's side of the monitoring endpoints.
pub(super) struct Admin {
    /// `None` without `--http-listen`.
    responder: Option<StatusResponder>,
    /// Whether a stop signal has arrived, which fails the readiness check.
    pub is_stopping: bool,
}

impl Admin {
    /// Wraps the channel to the HTTP thread, if there is one.
    pub fn new(responder: Option<StatusResponder>) -> Admin {
        Admin { responder, is_stopping: false }
    }

    /// Whether the node has an HTTP port.
    pub fn is_enabled(&self) -> bool {
        self.responder.is_some()
    }

    /// Logs the core's new cluster events, and keeps them for the status page.
    #[inline]
    pub fn report_events(&mut self, now: &Now, node: &mut Node) {
        if let Some(jump) = node.take_clock_jump() {
            log::warn!("{jump}");
        }
        while let Some(event) = node.cluster().take_event() {
            log_cluster_event(&event);
            if let Some(responder) = &mut self.responder {
                responder.note_event(now.wall_ms, event);
            }
        }
    }

    /// Answers pending status queries.
    pub fn answer_queries(&mut self, now: &Now, clients: &mut Clients, group: &mut RaftGroup) {
        let Some(responder) = &mut self.responder else { return };
        responder.note_leader(group.replica.node.leader());
        if !responder.has_query() {
            return;
        }
        let [wants_report, wants_read] = responder.take();
        if wants_read && let Some(result) = group.read_barrier(now, HEALTH_CHECK, Some(READ_MAX)) {
            responder.send_read(&group.replica.node, result);
        }
        if wants_report {
            let services = clients.report_services(&group.replica.node);
            let report = Report::new(&clients.turn(now, group), services);
            let ending = match group.removal.is_removed() {
                true => Some(ShutdownReason::Removed),
                false => self.is_stopping.then_some(ShutdownReason::Stopping),
            };
            responder.send_status(report, group.replica.snapshots.counts(), ending);
        }
    }

    /// Takes the reply to the health check's read.
    #[cold]
    pub fn on_reply(&self, node: &Node, reply: &Reply) {
        if let Some(responder) = &self.responder {
            let result = match reply.answer {
                Answer::Refused(refusal) => Err(refusal),
                _ => Ok(()),
            };
            responder.send_read(node, result);
        }
    }
}
