//! Sends clients to the group that owns a slot.

use kvorum_commands::{SLOT_NOT_SERVED, cluster_master_of, host_and_port};
use kvorum_protocol::shards::Phase;
use kvorum_protocol::{ErrorCode, Response};

use crate::core::{Node, Refusal};

const UPGRADE: &str =
    "(the store is sharded; upgrade the client to a release that routes requests by slot)";

const TIMED_OUT: &str = "CLUSTERDOWN The cluster is down";

/// How a connection finds the group for a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Routing {
    /// A RESP client that expects a server without sharding.
    Resp,
    /// A client of the text protocol.
    Text,
    /// A binary connection that has not sent `SHARD AWARE`.
    Binary,
    /// A connection that has sent `SHARD AWARE`.
    Aware,
    /// A client of a cluster port.
    Cluster,
}

impl Routing {
    /// Whether the client routes its requests by slot.
    #[inline]
    pub fn is_aware(self) -> bool {
        matches!(self, Routing::Aware | Routing::Cluster)
    }
}

/// The owner of a slot, according to a node's applied state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// The node's own group.
    Here,
    /// Another group, which may already have given the slot to this one.
    Arriving,
    /// Another group.
    Elsewhere,
}

/// Returns where a slot is served.
#[inline]
pub fn place(node: &Node, slot: u16) -> Place {
    let Some(record) = node.store().record() else { return Place::Here };
    if record.map.owner(slot) == record.map.own {
        return Place::Here;
    }
    match &record.arrival {
        Some(arrival) if arrival.is_ready && arrival.slots.contains(slot) => Place::Arriving,
        _ => Place::Elsewhere,
    }
}

/// Whether the group is about to give slots away, so that writes to them wait.
#[inline]
pub fn is_fenced(node: &Node) -> bool {
    let departure = node.store().record().and_then(|record| record.departure.as_ref());
    departure.is_some_and(|departure| departure.phase() == Phase::Fenced)
}

/// Returns the address at which a client reaches the owner of a slot, if one is known.
pub fn owner_address(node: &Node, slot: u16, routing: Routing) -> Option<&str> {
    let map = &node.store().record()?.map;
    let group = map.group(map.owner(slot))?;
    match routing {
        Routing::Cluster => cluster_master_of(group)?.cluster.as_deref(),
        _ => group.leader().or(group.members.first()).map(|member| &*member.client),
    }
}

/// Returns the response to a refusal of the core. `buffer` holds its text.
#[cold]
pub fn refusal_response<'a>(
    refusal: Refusal,
    routing: Routing,
    node: &'a Node,
    buffer: &'a mut Vec<u8>,
) -> Response<'a> {
    let mut text = match refusal {
        Refusal::Moved { slot } => match owner_address(node, slot, routing) {
            Some(address) if routing == Routing::Cluster => {
                // Redis Cluster prints an IPv6 address without brackets.
                let (host, port) = host_and_port(address);
                format!("MOVED {slot} {host}:{port}")
            }
            Some(address) => format!("MOVED {slot} {address}"),
            None => SLOT_NOT_SERVED.to_owned(),
        },
        Refusal::Sharded(message) if message.starts_with("SHARDED ") => message.to_owned(),
        // The request may have waited for a handover, and TRYAGAIN is reserved for migrating keys.
        Refusal::Busy if routing == Routing::Cluster && node.store().record().is_some() => {
            TIMED_OUT.to_owned()
        }
        _ => return refusal.response(node.members()),
    };
    if routing == Routing::Binary {
        text = format!("{text} {UPGRADE}");
    }
    buffer.clear();
    buffer.extend_from_slice(text.as_bytes());
    let message = str::from_utf8(buffer).expect("copied from a string");
    Response::Error { code: ErrorCode::BadRequest, message }
}
