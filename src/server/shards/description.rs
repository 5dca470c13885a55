//! Describes this group for the map, and answers `SHARD STATUS`.
//!
//! A single node that listens on a wildcard address has no address of its own: it reports the local
//! address of each connection. `kvorum shard add` copies that from the status into the map, and the
//! node then keeps the host that the map has for it.

use std::time::Duration;

use kvorum_core::Instant;
use kvorum_placement::Replication;
use kvorum_protocol::shards::{Group, GroupMember, ROOT, Status};
use kvorum_protocol::{NodeId, Role};

use super::Shards;
use crate::discovery::{
    Directory, Recorder, client_address, cluster_address, may_lead, on_host_of,
};
use kvorum_config::is_wildcard;

/// The interval at which the members and their reachability are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(40);

/// A member that has been silent for this many election timeouts counts as down.
const SILENT_TIMEOUTS: u32 = 4;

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
pub(super) fn update(shards: &mut Shards, recorder: &mut Recorder<'_>) {
    let (now, description) = (recorder.now.monotonic, &mut shards.description);
    if now < description.next_check {
        return;
    }
    description.next_check = now.after(CHECK_INTERVAL);
    if let Some(own) = lasting_address(recorder.directory(), description) {
        let members = members(recorder.directory(), &own);
        recorder.node.describe_group(recorder.cluster, members);
    }
}

/// Returns a client address of this node that does not depend on the connection being served.
fn lasting_address(directory: Directory<'_>, description: &Description) -> Option<String> {
    let Description { listen, reached_at, .. } = description;
    if !is_wildcard(listen) {
        return Some(listen.clone());
    }
    let map = &directory.node.store().slots.record()?.map;
    let in_map = map.group(map.own).and_then(|group| group.members.first());
    let in_map = in_map.map(|member| &member.client).filter(|client| !is_wildcard(client));
    Some(on_host_of(listen, in_map.or(reached_at.as_ref())?))
}

/// Returns the members. `own` is this node's client address.
fn members(directory: Directory<'_>, own: &str) -> Vec<GroupMember> {
    let describe = |id: NodeId, role| {
        let is_own = id == directory.node.config().id;
        let client = if is_own { own } else { client_address(directory, id)? };
        let cluster = cluster_address(directory, id).map(|cluster| match is_wildcard(cluster) {
            true => on_host_of(cluster, client),
            false => cluster.to_owned(),
        });
        Some(GroupMember {
            id: id.0.into(),
            client: client.to_owned(),
            cluster,
            is_voter: role == Role::Voter,
            is_reachable: is_own || directory.peers.is_some_and(|peers| peers.is_connected(id)),
        })
    };
    directory.node.members().members().iter().filter_map(|it| describe(it.id, it.role)).collect()
}

/// Returns this node's status in its store, for the connection being served.
pub fn status(shards: &mut Shards, directory: Directory<'_>) -> Status {
    let description = &mut shards.description;
    let own = on_host_of(&description.listen, directory.address);
    if !is_wildcard(&own) {
        description.reached_at = Some(own.clone());
        description.invalidate();
    }
    let mut status = directory.node.shard_status();
    let number = status.map.as_ref().map_or(ROOT, |map| map.own);
    status.group = Group {
        number,
        cluster: directory.cluster.0,
        term: directory.node.status().term.0,
        revision: 0,
        leader: directory.node.leader().map_or(0, |leader| leader.0.into()),
        members: members(directory, &own),
    };
    status
}

/// Returns the state of the members, which is empty unless this node is the leader.
pub fn replication(directory: Directory<'_>, now: Instant) -> Replication {
    let (raft, config) = (directory.node.raft(), directory.node.config());
    let mut report = Replication::default();
    if !directory.node.leads() {
        return report;
    }
    let (index, list) = raft.membership().committed();
    list.encode(&mut report.members);
    report.index = index.0;
    report.responsive.push(config.id.0.into());
    report.current.push(config.id.0.into());
    let is_recent = |at| now.since(at) < SILENT_TIMEOUTS * config.election_timeout;
    for member in raft.progress().filter(|it| it.heard_at.is_some_and(is_recent)) {
        if directory.peers.is_some_and(|peers| peers.is_connected(member.id)) {
            let lag = raft.log().committed().0.saturating_sub(member.durable.0);
            let is_current = member.durable >= index && lag <= config.promotion_lag_max;
            report.responsive.push(member.id.0.into());
            report.current.extend(is_current.then_some(u32::from(member.id.0)));
        }
    }
    let replicated = directory.node.replicated();
    report.space.data_bytes = directory.node.store().databases.data_bytes();
    report.space.floor_bytes = replicated.gauges().floor_bytes();
    report.space.evicts = config.evict != kvorum_core::Evict::None;
    for id in list.members().iter().map(|member| member.id) {
        report.space.hosts.insert(id.0.into(), replicated.report_of(id).capacity.host);
        let (number, conditions) = (u32::from(id.0), replicated.report_of(id).conditions);
        report.conditions.extend((!conditions.is_empty()).then_some((number, conditions.0)));
        report.stalled.extend((!may_lead(directory, id)).then_some(number));
        report.current.retain(|it| *it != number || conditions.is_fit());
    }
    report
}
