//! The behaviour of cluster ports and Sentinel ports that differs from that of the client port.

use kvorum_commands::{CommandNumber, Destination, Mode, PlainCommand, reject_by_mode};
use kvorum_protocol::resp::{Arguments, Shape, parse_integer};
use kvorum_protocol::{ErrorCode, LogIndex, Quorum, Response};
use kvorum_replica::slots::{Place, place};

use super::RespFrontend;
use crate::discovery::cluster_master;
use crate::request::{ClientState, Pause, TurnContext};
use crate::shards::{Routing, owner_address};

const CLUSTER_DOWN: Response<'_> =
    Response::Reply { version: LogIndex(0), reply: b"-CLUSTERDOWN The cluster is down\r\n" };

const TRY_AGAIN: Response<'_> = Response::Reply {
    version: LogIndex(0),
    reply: b"-TRYAGAIN this node is not the leader, not applied\r\n",
};

impl RespFrontend {
    /// Returns the R of a read, unless it is the default. After `READONLY`, a read uses this node's
    /// state, even without a leader. Clients also send that to read in their own zone, so the read
    /// lease and its grants keep their reads linearizable.
    ///
    /// # Errors
    /// A stale read must wait, or it could return an older value than a pending linearizable one.
    #[inline(always)]
    pub(super) fn read_level(
        &mut self,
        turn: &mut TurnContext<'_>,
    ) -> Result<Option<Quorum>, Pause> {
        if !self.state.is_read_only() {
            return Ok(None);
        }
        let is_linearizable = turn.node.shortcuts().has_lease_or_grant(turn.now);
        if !is_linearizable && self.was_read_linearizable && !self.replies.is_empty() {
            return Err(Pause::Replies);
        }
        self.was_read_linearizable = is_linearizable;
        Ok((!is_linearizable).then_some(Quorum::Count(1)))
    }

    /// Returns the slot of a command that a cluster port certainly neither rejects nor redirects.
    #[inline]
    pub(super) fn served_slot(
        &self,
        turn: &TurnContext<'_>,
        command: &PlainCommand,
        args: Arguments<'_>,
    ) -> Option<u16> {
        let is_served = turn.node.leads() || command.reads() && self.state.is_read_only();
        command.slot(args).filter(|slot| is_served && place(turn.node, *slot) == Place::Here)
    }

    /// Returns true, and appends the error to `reply`, if a command selects the database that is
    /// reserved for Consul's keys. The console may select it.
    #[inline]
    pub(super) fn reject_consul_database(
        &mut self,
        turn: &TurnContext<'_>,
        args: Arguments<'_>,
        reply: &mut Vec<u8>,
    ) -> bool {
        let reserved = turn.node.store().reserved_database();
        let Some(number) = reserved else { return false };
        let is_rejected = args.len() == 2
            && args.get(0).eq_ignore_ascii_case(b"SELECT")
            && parse_integer(args.get(1)) == Some(number.into())
            && turn.server.control.shared_consul_database != reserved
            && self.state.name() != kvorum_console::CLIENT_NAME;
        if is_rejected {
            let error = format!(
                "-ERR database {number} is reserved for Consul's keys; use another, or start the \
                 nodes with --consul-database {number}\r\n"
            );
            self.state.begin_command(CommandNumber::of("select"));
            self.state.note_discarded(args.get(0));
            reply.extend_from_slice(error.as_bytes());
        }
        is_rejected
    }

    /// Returns true, and appends the error to `reply`, if the port does not serve the command here.
    #[inline(never)]
    pub(super) fn reject_by_mode(
        &mut self,
        client: &mut ClientState,
        turn: &TurnContext<'_>,
        args: Arguments<'_>,
        reply: &mut Vec<u8>,
    ) -> bool {
        // A client that has this node among its seeds must take the map of another.
        let is_cluster = self.state.mode() == Mode::Cluster;
        if let Some(error) = turn.node.suspension().filter(|_| is_cluster && asks_for_slots(args)) {
            reply.extend_from_slice(format!("-{error}\r\n").as_bytes());
            return true;
        }
        let destination = |slot, needs_master: bool| match place(turn.node, slot) {
            // The core holds the request until the addresses are checked, or refuses it.
            Place::Elsewhere if turn.node.is_asking() => Destination::Here,
            Place::Elsewhere if turn.node.is_ready() && turn.node.is_superseded() => {
                Destination::Here
            }
            Place::Elsewhere => owner_address(turn.node, slot, Routing::Cluster)
                .map_or_else(Destination::Nowhere, Destination::At),
            Place::Here | Place::Arriving => needs_master
                .then(|| cluster_master(turn.directory()))
                .flatten()
                .map_or(Destination::Here, Destination::At),
        };
        let is_rejected = reject_by_mode(&mut self.state, args, destination, reply);
        if is_rejected {
            // The command may have waited for admission while this node was still the leader.
            client.admission_deadline = None;
        }
        is_rejected
    }
}

fn asks_for_slots(args: Arguments<'_>) -> bool {
    let is = |at, name: &str| args.get(at).eq_ignore_ascii_case(name.as_bytes());
    args.len() == 2 && is(0, "cluster") && ["slots", "shards", "nodes"].iter().any(|it| is(1, it))
}

/// Returns `CLUSTERDOWN` in place of the error of a request that has waited for a leader in vain.
/// Cluster clients repeat such a request, so a write of unknown outcome keeps its error.
#[inline]
pub(super) fn error_in_mode<'r, 'a>(
    mode: Mode,
    shape: Shape,
    response: &'r Response<'a>,
) -> &'r Response<'a> {
    match response {
        _ if mode != Mode::Cluster => response,
        Response::Error { code: ErrorCode::NoLeader, .. } => &CLUSTER_DOWN,
        // The retry is redirected. Cluster clients pass READONLY on to the application.
        Response::NotLeader { .. } => &TRY_AGAIN,
        Response::Error { code: ErrorCode::QuorumTimeout, .. } if !shape.is_write() => {
            &CLUSTER_DOWN
        }
        _ => response,
    }
}
