//! Describes this group for the map, and answers `SHARD STATUS`.
//!
//! A single node that listens on a wildcard address has no address of its own: it reports the local
//! address of each connection. `kvorum shard add` copies that from the status into the map, and the
//! node then keeps the host that the map has for it.

use std::time::Duration;

use kvorum_protocol::shards::{Group, GroupMember, ROOT};
use kvorum_protocol::{NodeId, Role};

use super::unaware;
use crate::auth::Access;
use crate::config::is_wildcard;
use crate::discovery::{cluster_address, on_host_of};
use crate::request::Turn;
use crate::stats::client_address;
use kvorum_core::Instant;
use kvorum_core::shards::encode_extended;

/// The interval at which the members and their reachability are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(40);

/// The state of the checks of this group's members.
#[derive(Debug, Default)]
pub struct Description {
    /// The client address at startup. The server's own has the port of the current connection.
    listen: String,
    next_check: Instant,
    /// The local address of the last connection that has asked for the status.
    reached_at: Option<String>,
}

impl Description {
    pub(super) fn new(listen: &str) -> Description {
        Description { listen: listen.to_owned(), ..Description::default() }
    }

    /// Makes the next update check the members.
    pub(super) fn invalidate(&mut self) {
        self.next_check = Instant::default();
    }
}

/// Passes the members to the core, which announces them if they have changed.
pub(super) fn update(turn: &mut Turn<'_>) {
    let (now, description) = (turn.now.monotonic, &mut turn.server.shards.description);
    if now < description.next_check {
        return;
    }
    description.next_check = now.after(CHECK_INTERVAL);
    if let Some(own) = lasting_address(turn) {
        let members = members(turn, &own);
        turn.node.describe_group(turn.group.cluster_id, members);
    }
}

/// Returns a client address of this node that does not depend on the connection being served.
fn lasting_address(turn: &Turn<'_>) -> Option<String> {
    let Description { listen, reached_at, .. } = &turn.server.shards.description;
    if !turn.server.advertises_local_address {
        return Some(listen.clone());
    }
    let map = &turn.node.store().record()?.map;
    let in_map = map.group(map.own).and_then(|group| group.members.first());
    let in_map = in_map.map(|member| &member.client).filter(|client| !is_wildcard(client));
    Some(on_host_of(listen, in_map.or(reached_at.as_ref())?))
}

/// Returns the members. `own` is this node's client address.
fn members(turn: &Turn<'_>, own: &str) -> Vec<GroupMember> {
    let describe = |id: NodeId, role| {
        let is_own = id == turn.node.config().id;
        let client = if is_own { own } else { client_address(turn, id)? };
        let cluster = cluster_address(turn, id).map(|cluster| match is_wildcard(cluster) {
            true => on_host_of(cluster, client),
            false => cluster.to_owned(),
        });
        Some(GroupMember {
            id: id.0.into(),
            client: client.to_owned(),
            cluster,
            is_voter: role == Role::Voter,
            is_reachable: is_own || turn.peers.is_some_and(|peers| peers.is_connected(id)),
        })
    };
    turn.node.members().members().iter().filter_map(|it| describe(it.id, it.role)).collect()
}

/// Returns this node's encoded [`Status`](kvorum_protocol::shards::Status) and its extension.
pub fn status(turn: &mut Turn<'_>, access: &Access) -> Vec<u8> {
    let description = &mut turn.server.shards.description;
    let own = on_host_of(&description.listen, &turn.server.address);
    if !is_wildcard(&own) {
        description.reached_at = Some(own.clone());
        description.invalidate();
    }
    let mut status = turn.node.shard_status();
    let number = status.map.as_ref().map_or(ROOT, |map| map.own);
    status.group = Group {
        number,
        cluster: turn.group.cluster_id.0,
        term: turn.node.status().term.0,
        revision: 0,
        leader: turn.node.leader().map_or(0, |leader| leader.0.into()),
        members: members(turn, &own),
    };
    status.has_password = turn.server.config.password_file.is_some();
    status.unaware_clients = unaware::list(turn);
    let mut extension = turn.node.shard_status_extension();
    let is_administrator = access.has_logged_in() && !access.is_restricted && !access.is_group;
    extension.join_token = turn.server.users.join_token().filter(|_| is_administrator);
    encode_extended(&status, &extension)
}
