//! Sends clients to the group that owns a slot.

use kvorum_commands::{SLOT_NOT_SERVED, host_and_port};
use kvorum_protocol::{ErrorCode, Response};

use kvorum_core::conditions::Condition;
use kvorum_core::delays::Row;
use kvorum_core::shards::Trust;
use kvorum_core::{Node, Refusal};

const UPGRADE: &str =
    "(the store is sharded; upgrade the client to a release that routes requests by slot)";

const TIMED_OUT: &str = kvorum_protocol::detail::CLUSTER_DOWN;

const OWNER_DOWN: &str = "CLUSTERDOWN Hash slot not served: its group is down; if that has new \
                          addresses, run `kvorum shard add` with them";

const OWNER_REPLACED: &str = "CLUSTERDOWN Hash slot not served: another cluster responds at the \
                              addresses of its group; see `kvorum shard list`";

const OWNER_ABANDONED: &str = "CLUSTERDOWN Hash slot not served: its group is not in the map; see \
                               `kvorum shard list`";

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

/// Returns the address at which a client reaches the owner of a slot.
///
/// # Errors
/// The error for the client, if no member of the owner is known to respond.
pub fn owner_address(node: &Node, slot: u16, routing: Routing) -> Result<&str, &'static str> {
    let map = node.store().slots.record().map(|record| &record.map).ok_or(SLOT_NOT_SERVED)?;
    let group = map.group(map.owner(slot)).ok_or(OWNER_ABANDONED)?;
    let members = group.members.iter().filter_map(|member| {
        let address =
            if routing == Routing::Cluster { member.cluster.as_ref()? } else { &member.client };
        let trust = node.trust(group.number, &member.client);
        Some((trust, member.id != group.leader, !member.is_reachable, member.id, &**address))
    });
    match members.min() {
        Some((Trust::Member, .., address)) => Ok(address),
        // kvorum's own client waits for a group that restarts, and checks its identity.
        Some((Trust::Down, .., address)) if matches!(routing, Routing::Binary | Routing::Aware) => {
            Ok(address)
        }
        Some((Trust::Down, ..)) => Err(OWNER_DOWN),
        Some((Trust::Foreign, ..)) => Err(OWNER_REPLACED),
        None => Err(node.suspension().unwrap_or(SLOT_NOT_SERVED)),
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
            Ok(address) if routing == Routing::Cluster => {
                // Redis Cluster prints an IPv6 address without brackets.
                let (host, port) = host_and_port(address);
                format!("MOVED {slot} {host}:{port}")
            }
            Ok(address) => format!("MOVED {slot} {address}"),
            Err(message) => return unavailable(message, routing),
        },
        Refusal::Unread(unread) => {
            let message = copy_to(buffer, &unread.to_string());
            return Response::Error { code: refusal.code(), message };
        }
        Refusal::Sharded(message) if message.starts_with("SHARDED ") => message.to_owned(),
        Refusal::Sharded(message) if message.starts_with("CLUSTERDOWN ") => {
            return unavailable(message, routing);
        }
        // A follower of such a group waits in vain to catch up with it.
        Refusal::Busy | Refusal::Delayed(_) if node.is_superseded() => {
            return unavailable(node.suspension().expect("it is superseded"), routing);
        }
        Refusal::Busy | Refusal::Delayed(_) if node.awaits_machines() => {
            let text = format!("CLUSTERDOWN {}", Condition::NotFormed);
            return unavailable(copy_to(buffer, &text), routing);
        }
        // The request may have waited for a handover, and TRYAGAIN is reserved for migrating keys.
        Refusal::Busy | Refusal::Delayed(_)
            if routing == Routing::Cluster && node.store().slots.record().is_some() =>
        {
            match refusal {
                Refusal::Delayed(delay) => {
                    let Row { name, cause, remedy, .. } = delay.row();
                    format!("{TIMED_OUT} ({name}): {cause}; {remedy}")
                }
                _ => TIMED_OUT.to_owned(),
            }
        }
        _ => return refusal.response(node.members()),
    };
    if routing == Routing::Binary {
        text = format!("{text} {UPGRADE}");
    }
    Response::Error { code: ErrorCode::BadRequest, message: copy_to(buffer, &text) }
}

fn copy_to<'a>(buffer: &'a mut Vec<u8>, text: &str) -> &'a str {
    buffer.clear();
    buffer.extend_from_slice(text.as_bytes());
    str::from_utf8(buffer).expect("copied from a string")
}

/// Returns a `CLUSTERDOWN` error. kvorum's own client retries it as an outage, until its timeout.
fn unavailable(message: &str, routing: Routing) -> Response<'_> {
    let is_own = matches!(routing, Routing::Binary | Routing::Aware);
    Response::Error { code: if is_own { ErrorCode::Busy } else { ErrorCode::BadRequest }, message }
}

/// Returns the error for an operator's request at a node whose store has gone on without it.
pub fn refuse_if_superseded(node: &Node, routing: Routing) -> Result<(), Response<'static>> {
    let cause = node.suspension().filter(|_| node.is_superseded());
    cause.map_or(Ok(()), |message| Err(unavailable(message, routing)))
}
