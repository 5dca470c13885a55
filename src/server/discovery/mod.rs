//! Lets Sentinel clients and cluster clients find the leader.
//!
//! The member list has each member's client address. `records` stores the addresses of the other
//! client ports in the log, and `topology` combines both for a connection's mode.
//! `check` derives Sentinel's events from this node's own view, so they need no log entry.
//! `member_changes` uses records to pass the requests of etcd clients to the leader.

pub mod consul;
mod limits;
pub mod member_changes;
mod password;
mod records;
mod warning;

use std::time::Duration;

use kvorum_commands::{
    MemberFacts, Mode, NEW_REPLICA, REPLICA_DOWN, REPLICA_UP, SWITCH_MASTER, Topology,
    host_and_port,
};
use kvorum_core::conditions::Condition;
use kvorum_core::shards::Trust;
use kvorum_core::{Instant, Node, Now};
use kvorum_protocol::shards::{Group, Map};
use kvorum_protocol::{ClusterId, LogIndex, NodeId, Quorum};

use crate::peer::Peers;
use kvorum_config::{Config, is_wildcard};

pub use limits::store_outdated_limits;
pub use password::store_password;
pub use records::{
    Addresses, Conflicts, etcd_address, find_conflicts, full_members, may_lead, request_transfer,
    runs_consul_checks, store_token_key, token_key,
};

/// The interval at which a node checks the records and the reachability of the other members.
/// Heartbeats wake the event loop, so this needs no timer.
const CHECK_INTERVAL: Duration = Duration::from_millis(40);

/// A query for the leader waits for an election during this many election timeouts. A node that has
/// no leader for longer is probably cut off, and its clients should ask another node.
const AWAITED_ELECTION_TIMEOUTS: u32 = 4;

/// The time for which one voter is the [`stand_in`].
const STAND_IN_SECONDS: u64 = 2;

/// This node's advertised addresses, and its view of the cluster at the last check.
#[derive(Debug, Default)]
pub struct Discovery {
    /// The advertised addresses of this node's additional ports.
    pub own: Addresses,
    /// The ports that refuse keys, as of the last health check.
    pub conflicts: Conflicts,
    /// The progress of storing the voters' password.
    pub password: password::PasswordState,
    /// The current leader, or else the last one.
    last_leader: Option<NodeId>,
    /// When this node lost its leader; `None` while it has one.
    leaderless_since: Option<Instant>,
    /// The replicas that are announced as down.
    unreachable: Vec<NodeId>,
    next_check: Instant,
    /// The earliest time at which this node writes its addresses again.
    next_write: Instant,
    /// The version of the last transfer request that this node has executed.
    executed_transfer: LogIndex,
    /// The version of the last request for a membership change that this node has executed.
    executed_change: LogIndex,
    /// The key for tokens that this process stores if the member has none.
    token_key: Option<u128>,
    /// The warning that this node's `--database-limits` are not in effect.
    limits_warning: warning::DelayedWarning,
    /// The member and its value in the last warning about each flag that must be equal.
    other_flags: [Option<(NodeId, String)>; 4],
}

impl Discovery {
    /// Whether [`check`] has work.
    #[inline]
    pub fn needs_check(&self, now: Instant, node: &Node) -> bool {
        let known = self.last_leader.filter(|_| self.leaderless_since.is_none());
        !node.raft().membership().is_alone() && (now >= self.next_check || node.leader() != known)
    }

    /// Returns the leader at the last check, or else the last one before it.
    pub fn last_leader(&self) -> Option<NodeId> {
        self.last_leader
    }

    /// Whether this node had no leader at the last check.
    pub fn is_leaderless(&self) -> bool {
        self.leaderless_since.is_some()
    }

    /// Whether a query for the leader should wait, because an election is about to end.
    pub fn awaits_election(&self, now: Instant, node: &Node) -> bool {
        let config = node.config();
        let wait = (config.election_timeout * AWAITED_ELECTION_TIMEOUTS).min(config.quorum_timeout);
        node.leader().is_none()
            && !node.raft().membership().is_alone()
            && self.leaderless_since.is_none_or(|since| now.since(since) < wait)
    }
}

/// Read access to the addresses and the records of the members.
#[derive(Clone, Copy)]
pub struct Directory<'a> {
    pub node: &'a Node,
    pub discovery: &'a Discovery,
    pub cluster: ClusterId,
    /// This node's client address.
    pub address: &'a str,
    pub config: &'a Config,
    /// `None` for a single node.
    pub peers: Option<&'a Peers>,
}

/// A [`Directory`] that can also write this node's records.
pub struct Recorder<'a> {
    pub now: &'a Now,
    pub node: &'a mut Node,
    pub discovery: &'a mut Discovery,
    pub cluster: ClusterId,
    pub address: &'a str,
    pub config: &'a Config,
    pub peers: Option<&'a Peers>,
}

impl Recorder<'_> {
    pub fn directory(&self) -> Directory<'_> {
        let Recorder { cluster, address, config, peers, .. } = *self;
        Directory { node: self.node, discovery: self.discovery, cluster, address, config, peers }
    }
}

/// Follows the changes of the cluster, and returns the events for Sentinel clients.
pub fn check(recorder: &mut Recorder<'_>) -> Vec<Event> {
    let (now, discovery) = (recorder.now.monotonic, &mut recorder.discovery);
    discovery.next_check = now.after(CHECK_INTERVAL);
    let Some(leader) = recorder.node.leader() else {
        discovery.leaderless_since.get_or_insert(now);
        return Vec::new();
    };
    discovery.leaderless_since = None;
    let previous = discovery.last_leader.replace(leader);
    limits::agree(recorder);
    store_password(recorder);
    records::advertise(recorder);
    records::compare_flags(recorder);
    records::execute_transfer(recorder);
    member_changes::execute(recorder);
    collect_events(recorder, previous)
}

/// A pub/sub message of Sentinel.
#[derive(Debug)]
pub struct Event {
    /// The name of the event.
    pub channel: &'static str,
    /// Its details.
    pub message: String,
}

/// Returns the events since the last call, when `previous` was the last known leader.
fn collect_events(recorder: &mut Recorder<'_>, previous: Option<NodeId>) -> Vec<Event> {
    let topology = topology(recorder.directory(), Mode::Standalone);
    let (name, master) = (&topology.name, fields(&topology.master.address));
    let has_switched = previous != recorder.node.leader();
    let mut events = Vec::new();
    if has_switched {
        // A node that has just started knows no earlier leader, but its subscribers may.
        let old = previous.and_then(|previous| client_address(recorder.directory(), previous));
        let old = old.map_or_else(|| master.clone(), fields);
        events.push(Event { channel: SWITCH_MASTER, message: format!("{name} {old} {master}") });
    }
    let unreachable = &mut recorder.discovery.unreachable;
    for replica in &topology.replicas {
        let mut announce = |channel| {
            let (address, own) = (&replica.address, fields(&replica.address));
            let message = format!("slave {address} {own} @ {name} {master}");
            events.push(Event { channel, message });
        };
        // node-redis misses `+switch-master`, and follows the leader by this event.
        if has_switched {
            announce(NEW_REPLICA);
        }
        if replica.is_reachable == unreachable.contains(&replica.id) {
            announce(if replica.is_reachable { REPLICA_UP } else { REPLICA_DOWN });
        }
    }
    *unreachable = topology.replicas.iter().filter(|it| !it.is_reachable).map(|it| it.id).collect();
    events
}

/// Returns the host and the port of an address as two fields.
fn fields(address: &str) -> String {
    let (host, port) = host_and_port(address);
    format!("{host} {port}")
}

/// Returns a member's client address.
pub fn client_address<'t>(directory: Directory<'t>, id: NodeId) -> Option<&'t str> {
    // Use the actual port, which a single node's member list lacks.
    if id == directory.node.config().id {
        return Some(directory.address);
    }
    directory.node.members().get(id).map(|member| member.client.as_str())
}

/// Returns the address of a member's cluster port, if it is known to have one.
pub fn cluster_address<'t>(directory: Directory<'t>, member: NodeId) -> Option<&'t str> {
    Addresses::of(directory, member).cluster
}

/// Returns the address to which a cluster port redirects. `None` means that this node serves the
/// request: as the leader, or by forwarding it during an election or to a leader without that port.
#[inline]
pub fn cluster_master<'t>(directory: Directory<'t>) -> Option<&'t str> {
    // A removed member follows no leader, but knows its successor.
    let target = directory.node.raft().election().redirect_target().or_else(|| stand_in(directory));
    let leader = target.filter(|leader| *leader != directory.node.config().id)?;
    directory.node.members().get(leader).and_then(|_| cluster_address(directory, leader))
}

/// Returns the voter that a node which is cut off presents to cluster clients as their master.
/// Several libraries look for a new master only after `MOVED`, and ask the same node first. The
/// voters take turns, because one of them may be cut off too.
#[cold]
fn stand_in(directory: Directory<'_>) -> Option<NodeId> {
    let (raft, config) = (directory.node.raft(), directory.node.config());
    if !raft.health().is_evacuating()
        || raft.leader().is_some()
        || config.read_quorum == Quorum::Count(1)
    {
        return None;
    }
    let may_serve = |id: &NodeId| *id != config.id && !raft.election().is_lost(*id);
    let others = raft.voters().iter().copied().filter(may_serve);
    let others = Vec::from_iter(others.filter(|id| cluster_address(directory, *id).is_some()));
    let turn = raft.health().duration(Condition::NoLeader).as_secs() / STAND_IN_SECONDS;
    Some(others[usize::try_from(turn).ok()?.checked_rem(others.len())?])
}

/// Returns the members that have a port for the data commands of `mode`.
pub fn topology(directory: Directory<'_>, mode: Mode) -> Topology {
    let config = directory.node.config();
    let stand_in = || stand_in(directory).filter(|_| mode == Mode::Cluster);
    let leader = directory.node.leader().or_else(stand_in).or(directory.discovery.last_leader);
    let master = leader.and_then(|leader| member(directory, mode, leader));
    let master =
        master.or_else(|| member(directory, mode, config.id)).expect("this node has the port");
    let others = directory.node.members().members().iter().filter(|other| other.id != master.id);
    Topology {
        name: directory.config.sentinel_name.clone(),
        replicas: others.filter_map(|other| member(directory, mode, other.id)).collect(),
        master,
        election_timeout_ms: directory.config.election_timeout_ms,
        map: (mode == Mode::Cluster).then(|| trusted_map(directory.node)).flatten(),
        is_suspended: directory.node.suspension().is_some(),
    }
}

/// Returns the map without the members that do not respond at their addresses.
fn trusted_map(node: &Node) -> Option<Map> {
    let mut map = node.store().slots.record()?.map.clone();
    for Group { number, members, .. } in &mut map.groups {
        members.retain(|member| node.trust(*number, &member.client) == Trust::Member);
    }
    Some(map)
}

/// Returns `address` with the host of `other`.
pub fn on_host_of(address: &str, other: &str) -> String {
    match (address.rsplit_once(':'), other.rsplit_once(':')) {
        (Some((_, port)), Some((host, _))) => format!("{host}:{port}"),
        _ => address.to_owned(),
    }
}

fn member(directory: Directory<'_>, mode: Mode, id: NodeId) -> Option<MemberFacts> {
    let client = client_address(directory, id)?;
    let (address, sentinel) = match mode {
        Mode::Standalone => (client, Some(client)),
        Mode::Cluster => (cluster_address(directory, id)?, None),
        Mode::Sentinel => (client, Addresses::of(directory, id).sentinel),
    };
    // Only a single node has a wildcard, and its client address follows the connection.
    let address = if is_wildcard(address) { on_host_of(address, client) } else { address.into() };
    let is_connected = directory.peers.is_some_and(|peers| peers.is_connected(id));
    Some(MemberFacts {
        id,
        address,
        sentinel_address: sentinel
            .filter(|_| directory.node.raft().voters().contains(&id))
            .map(str::to_owned),
        is_reachable: id == directory.node.config().id || is_connected,
    })
}
