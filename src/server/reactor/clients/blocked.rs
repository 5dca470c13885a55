//! Answers [blocked commands](kvorum_replica::blocking).

use kvorum_commands::{Workaround, each_read_key};
use kvorum_core::{Answer, Node, Output, Refusal, Reply};
use kvorum_protocol::{ErrorCode, LogIndex, Request, Response};
use kvorum_replica::blocking::{Blocked, End, Waiters};

use super::Clients;
use crate::auth::Access;
use crate::connection::Connection;
use crate::reactor::group::Replica;
use crate::request::ServerContext;
use crate::request::blocking::is_outage;
use crate::shards::refusal_response;
use crate::stats::latencies::reason_of;

/// Completes the request of a connection that is closed instead.
const NO_REPLY: Response<'_> = Response::Reply { version: LogIndex(0), reply: b"" };

const NULL: &[u8] = b"*-1\r\n";
const UNBLOCKED: &[u8] = b"-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n";
const UNBLOCKED_BY_ROLE: &[u8] = b"-UNBLOCKED force unblock from blocking operation, instance \
    state changed (master -> replica?)\r\n";

/// Whether a connection is closed instead of getting this response, because it may belong to a
/// worker that would exit at the error. A worker sends other commands between its pops, also on
/// other connections, and it may not have reached this node before the outage.
#[inline]
pub(super) fn closes_for_outage(
    connection: &Connection,
    response: &Response<'_>,
    server: &ServerContext,
    node: &Node,
) -> bool {
    is_outage(response)
        && node.leader().is_none()
        && (server.has_python_workers || server.config.reports_master)
        && connection.client().forwards
        && connection
            .frontend()
            .resp()
            .is_some_and(|resp| resp.state().needs(Workaround::CloseDuringOutage))
}

impl Clients {
    /// Ends the waits of a connection that either side is closing. The commands after a blocked
    /// one are then dropped, as in Redis.
    #[inline]
    pub(super) fn unblock_if_closing(&mut self, id: u64, replica: &mut Replica) {
        if replica.waiters.is_empty() {
            return;
        }
        let is_closing = self.connections.get_mut(id).is_none_or(|it| it.is_closing());
        if is_closing {
            replica.waiters.end(id, &End::Closed);
        }
    }

    /// Takes the core's reply to a waiter.
    pub(super) fn on_waiter_reply(
        &mut self,
        reply: &Reply,
        out: &Output,
        node: &Node,
        waiters: &mut Waiters<Access>,
    ) {
        let response = out.response(&reply.answer, node.members());
        let Some(blocked) = waiters.on_reply(reply, &response, node) else { return };
        self.server.latencies.complete(reply.to.stamp);
        match reply.answer {
            Answer::Refused(refusal) => self.refuse(&blocked, refusal, node),
            _ => self.answer(&blocked, &response, node),
        }
    }

    /// Answers the commands whose wait has ended without a reply from the core.
    pub fn answer_ended(&mut self, replica: &mut Replica) {
        let Replica { node, waiters, .. } = replica;
        for (blocked, end) in waiters.take_ended() {
            let Some(connection) = self.connections.get_mut(blocked.connection) else { continue };
            let is_resp = connection.frontend().resp().is_some();
            let reply = |reply| Response::Reply { version: node.applied(), reply };
            let response = match &end {
                End::Timeout => reply(NULL),
                End::Reply(bytes) => reply(bytes),
                End::Unblocked => reply(UNBLOCKED),
                End::NotLeader if is_resp && !blocked.forwards => reply(UNBLOCKED_BY_ROLE),
                End::NotLeader | End::Closed if is_resp => {
                    connection.close();
                    NO_REPLY
                }
                End::NotLeader | End::Closed => {
                    let leader = node.leader().filter(|_| !node.leads());
                    let refusal = leader.map(|leader| Refusal::NotLeader { leader });
                    refusal.unwrap_or(Refusal::NoLeader).response(node.members())
                }
                End::Denied(message) => Response::Error { code: ErrorCode::Denied, message },
                End::Refused(refusal) => {
                    self.refuse(&blocked, *refusal, node);
                    continue;
                }
            };
            self.answer(&blocked, &response, node);
        }
    }

    fn refuse(&mut self, blocked: &Blocked<Access>, refusal: Refusal, node: &Node) {
        let Some(connection) = self.connections.get_mut(blocked.connection) else { return };
        let (routing, mut text) = (connection.client().routing, Vec::new());
        self.answer(blocked, &refusal_response(refusal, routing, node, &mut text), node);
    }

    fn answer(&mut self, blocked: &Blocked<Access>, mut response: &Response<'_>, node: &Node) {
        let Some(connection) = self.connections.mark_dirty(blocked.connection) else { return };
        self.server.latencies.refuse(reason_of(response));
        if is_outage(response) && connection.frontend().resp().is_some() {
            if let Response::Error {
                code: ErrorCode::QuorumTimeout | ErrorCode::LeaderChanged, ..
            } = response
                && matches!(blocked.request(), Request::Write(_))
            {
                let peer = connection.client().peer;
                log::warn!(
                    "{peer}: closed: its pop was not confirmed, and may have taken an element"
                );
            }
            connection.close();
            response = &NO_REPLY;
        }
        connection.note_write(blocked.index);
        if blocked.is_tracked {
            // The change that ended the wait has invalidated the keys, which stopped their
            // tracking.
            let (trackers, after) = (&mut self.pubsub.trackers, connection.client().last_write);
            each_read_key(&blocked.request(), &mut |key| {
                trackers.track(blocked.connection, key, Some(after));
            });
        }
        connection.complete(blocked.tag, response, None, node.applied(), &mut self.pool);
    }
}
