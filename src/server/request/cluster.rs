//! Requests and errors that concern the cluster's members.

use std::time::Duration;

use kvorum_commands::CommandNumber;
use kvorum_core::rebuild::Order;
use kvorum_core::shards::encode_extended;
use kvorum_core::{ChangeRefusal, Refusal, TransferError};
use kvorum_protocol::command::Call;
use kvorum_protocol::resp::encode_bulk;
use kvorum_protocol::shards::Message as _;
use kvorum_protocol::{Change, ErrorCode, LogIndex, NodeId, Response};

use super::client::ClientState;
use super::turn::TurnContext;
use super::unaware;
use crate::auth::Access;
use crate::discovery::Directory;
use crate::request::status;
use crate::shards::{self, Routing};
use crate::stats::latencies::Group;

const SHARD_STATUS: CommandNumber = CommandNumber::of_subcommand("shard|status");
const SHARD_AWARE: CommandNumber = CommandNumber::of_subcommand("shard|aware");
const SHARD_REBUILD: CommandNumber = CommandNumber::of_subcommand("shard|rebuild");

/// Whether a binary connection's command concerns the node itself, and bypasses the core.
#[inline]
pub fn is_node_command(command: CommandNumber) -> bool {
    matches!(command, SHARD_STATUS | SHARD_AWARE | SHARD_REBUILD)
        || status::ABOUT_NODE.contains(&command)
}

impl ClientState {
    /// Answers a binary connection's command about the node, using the turn's scratch buffer.
    #[cold]
    pub(super) fn answer_node_command<'t>(
        &mut self,
        turn: &'t mut TurnContext<'_>,
        command: CommandNumber,
        call: Call<'_>,
    ) -> Response<'t> {
        let mut reply = Vec::new();
        match command {
            SHARD_STATUS => encode_bulk(&mut reply, &shard_status(turn, &self.access)),
            SHARD_AWARE => {
                self.routing = Routing::Aware;
                reply.extend_from_slice(b"+OK\r\n");
            }
            SHARD_REBUILD => match accept_rebuild(turn, call.iter().nth(2).unwrap_or_default()) {
                Ok(()) => reply.extend_from_slice(b"+OK\r\n"),
                Err(cause) => reply.extend_from_slice(format!("-ERR {cause}\r\n").as_bytes()),
            },
            _ => return status::answer(self, turn, call),
        }
        *turn.scratch = reply;
        Response::Reply { version: turn.node.applied(), reply: turn.scratch }
    }

    /// Begins a membership change, whose reply comes under `tag`.
    ///
    /// # Errors
    /// The change is refused, and has no effect.
    pub(super) fn change_members(
        &mut self,
        turn: &mut TurnContext<'_>,
        tag: u32,
        change: &Change,
        base: Option<LogIndex>,
        timeout: Option<Duration>,
    ) -> Result<(), ChangeRefusal> {
        let to = self.reply_to(turn, tag, Group::Other);
        let index = turn.node.change_members(turn.now, to, change, base, timeout)?;
        log::info!("proposed a membership change at index {index}: {change}");
        self.last_write = index;
        Ok(())
    }
}

/// Checks the order of a rebuild, which the node then executes in a restart.
fn accept_rebuild(turn: &mut TurnContext<'_>, order: &[u8]) -> Result<(), String> {
    let order = str::from_utf8(order).ok().and_then(Order::parse);
    let order = order.ok_or("the order is malformed; use kvorum shard rebuild")?;
    let (recorder, shards) = turn.recorder();
    let Directory { node, peers, cluster, .. } = recorder.directory();
    let is_connected = |id: &&NodeId| peers.is_some_and(|peers| peers.is_connected(**id));
    if let Some(id) = order.lost.iter().find(is_connected) {
        return Err(format!("node {id} is connected to this node, so it is not lost"));
    }
    let voters = order.check(cluster, node)?.voters().count();
    recorder.config.check_quorums(voters).map_err(|error| error.to_string())?;
    log::warn!("restarting to rebuild the group from this node");
    shards.rebuild = Some(order);
    Ok(())
}

/// Transfers leadership.
pub(super) fn transfer<'t>(turn: &'t mut TurnContext<'_>, to: Option<NodeId>) -> Response<'t> {
    let refuse = |message| Response::Error { code: ErrorCode::BadRequest, message };
    // The same request may succeed soon.
    let busy = |message| Response::Error { code: ErrorCode::Busy, message };
    match turn.node.cluster().transfer(turn.now, to) {
        Ok(()) => Response::Ok,
        Err(TransferError::NotLeader(leader)) => {
            let refusal = leader.map_or(Refusal::NoLeader, |leader| Refusal::NotLeader { leader });
            refusal.response(turn.node.members())
        }
        Err(TransferError::Alone) => refuse("there is no other voter"),
        Err(TransferError::NotVoter(_)) => refuse("the target node is not a voter; choose a voter"),
        Err(TransferError::Silent(_)) => busy("the target voter is unreachable; try again later"),
        Err(TransferError::Unfit(condition)) => {
            *turn.scratch = format!("the target voter cannot lead: {condition}").into_bytes();
            refuse(str::from_utf8(turn.scratch).expect("it was a string"))
        }
        Err(TransferError::AllSilent) => busy("no other voter is reachable; try again later"),
    }
}

/// Returns the error for a command that needs a newer cluster version, naming the members that lack
/// it.
#[cold]
pub(super) fn cluster_version_error<'t>(
    turn: &'t mut TurnContext<'_>,
    version: u16,
) -> Response<'t> {
    let own = turn.node.config().id;
    let old =
        turn.node.replicated().versions().oldest_members(version).map(|(id, known)| match known {
            Some(held) if id == own => format!("node {id} holds cluster version {held}"),
            Some(held) => {
                format!("node {id} runs an older release or holds cluster version {held}")
            }
            None => format!("node {id} has not reported its release"),
        });
    let old = old.collect::<Vec<_>>().join(", ");
    let message = match turn.node.replicated().versions().accepted() < version {
        true => format!(
            "not applied: this command needs cluster version {version}: {old}; restart the members \
             without --hold-cluster-version"
        ),
        false => format!(
            "not applied: this command needs a newer release on all members: {old}; upgrade them \
             and remove --hold-cluster-version, or remove members that no longer exist"
        ),
    };
    Response::Error { code: ErrorCode::BadRequest, message: status::in_scratch(turn, &message) }
}

/// Returns the response to a refused membership change, built in the turn's scratch buffer.
pub(super) fn change_refused<'t>(
    turn: &'t mut TurnContext<'_>,
    refusal: &ChangeRefusal,
) -> Response<'t> {
    match refusal {
        ChangeRefusal::Refused(refusal) => refusal.response(turn.node.members()),
        other => {
            let (code, message) = (other.code(), other.to_string());
            Response::Error { code, message: status::in_scratch(turn, &message) }
        }
    }
}

/// Returns this node's encoded [`Status`](kvorum_protocol::shards::Status) and its extensions.
pub fn shard_status(turn: &mut TurnContext<'_>, access: &Access) -> Vec<u8> {
    let (recorder, shards) = turn.recorder();
    let mut status = shards::status(shards, recorder.directory());
    let replication = shards::replication(recorder.directory(), recorder.now.monotonic);
    let password = turn.server.users.own_password();
    status.has_password = password.is_some();
    status.unaware_clients = unaware::list(turn);
    let mut extension = turn.node.shard_status_extension();
    let is_administrator = access.has_logged_in() && !access.is_restricted && !access.is_group;
    extension.join_token = password.filter(|_| is_administrator).map(|it| it.join_token.clone());
    [encode_extended(&status, &extension), replication.encode_to_vec()].concat()
}
