//! Status replies: WHO_IS_LEADER, STATUS and MEMBERS, and INFO and HOTKEYS for non-RESP clients.

use std::fmt::{self, Display, Write as _};

use kvorum_commands::{CommandNumber, Mode, describe_node};
use kvorum_config::Fsync;
use kvorum_core::conditions::Condition;
use kvorum_core::limits::Gauge;
use kvorum_protocol::command::Call;
use kvorum_protocol::{ClusterMark, MemberList, MembersLine, NodeId, Response, shards};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::facts::{with_cluster, with_facts};
use crate::discovery::{Addresses, client_address};
use crate::peer::Peers;
use crate::request::{ClientState, TurnContext};
use crate::stats::tiering;

/// Answers WHO_IS_LEADER with the leader's client address, if known.
pub fn leader<'t>(turn: &'t TurnContext<'_>) -> Response<'t> {
    let leader = turn.node.status().leader;
    Response::Leader(leader.and_then(|leader| client_address(turn.directory(), leader)))
}

/// Answers STATUS, using the turn's scratch buffer.
pub fn status<'t>(turn: &'t mut TurnContext<'_>) -> Response<'t> {
    let line = line(turn);
    Response::Status(in_scratch(turn, &line))
}

/// Answers MEMBERS, using the turn's scratch buffer.
pub fn members<'t>(turn: &'t mut TurnContext<'_>) -> Response<'t> {
    let mut members = turn.node.members().members().to_vec();
    for member in &mut members {
        if let Some(address) = client_address(turn.directory(), member.id) {
            address.clone_into(&mut member.client);
        }
    }
    let line = MembersLine {
        id: turn.node.config().id,
        leader: turn.node.status().leader,
        members: MemberList::new(members).expect("the member list and this address are valid"),
        index: Some(turn.node.raft().membership().index()),
        // The mark after the line includes the cluster id.
        cluster: None,
    };
    let mut line = format!("{line} {}", mark(turn));
    if let Some(record) = turn.node.store().slots.record() {
        line += &format!(" group={:016x}:{}", record.map.store, record.map.own);
    }
    Response::Members(in_scratch(turn, &line))
}

/// Returns the mark that identifies this cluster. It omits members that this node has not met.
fn mark(turn: &TurnContext<'_>) -> ClusterMark {
    let mut incarnations = turn.group.incarnations.clone();
    incarnations.extend(turn.peers.map(Peers::incarnations).unwrap_or_default());
    ClusterMark { cluster: turn.group.cluster_id, incarnations }
}

/// Commands about the node itself, which binary clients such as `kvorum top` may send too.
pub const ABOUT_NODE: [CommandNumber; 2] =
    [CommandNumber::of("info"), CommandNumber::of("hotkeys")];

/// Answers a command in `ABOUT_NODE`, using the turn's scratch buffer.
#[cold]
pub fn answer<'t>(
    client: &ClientState,
    turn: &'t mut TurnContext<'_>,
    call: Call<'_>,
) -> Response<'t> {
    let mut reply = Vec::new();
    with_facts(client, Mode::Standalone, Default::default(), turn, None, true, |facts| {
        describe_node(call, facts, &mut reply)
    });
    *turn.scratch = reply;
    Response::Reply { version: turn.node.applied(), reply: turn.scratch }
}

/// Copies a line to the turn's scratch buffer, where it lives until the reply is encoded.
pub fn in_scratch<'t>(turn: &'t mut TurnContext<'_>, line: &str) -> &'t str {
    turn.scratch.clear();
    turn.scratch.extend_from_slice(line.as_bytes());
    str::from_utf8(turn.scratch).expect("copied from a string")
}

fn line(turn: &TurnContext<'_>) -> String {
    let status = turn.node.status();
    let limits = turn.server.limits();
    let leader = status.leader.map_or_else(|| "none".to_owned(), |leader| leader.to_string());
    let peers = turn.node.raft().progress().map(|peer| Progress {
        id: peer.id,
        matched: peer.matched.0,
        durable: peer.durable.0,
    });
    let mut line = String::with_capacity(256);
    with_cluster(turn, Mode::Standalone, |cluster| {
        write!(
            line,
            "id={} role={} term={} leader={leader} commit={} applied={} last={} durable={} \
             keys={} sessions={} voters={} learners={} members={} snapshot={} log_from={} w={} \
             r={} fsync={} relaxed={} memory_bytes={} peers={} key_bytes_max={} \
             value_bytes_max={} request_bytes_max={} quorum_timeout_ms={}",
            cluster.node_id,
            cluster.role.word(),
            cluster.term,
            cluster.commit,
            cluster.applied,
            cluster.last,
            cluster.durable,
            status.keys,
            status.sessions,
            list(cluster.voters),
            list(cluster.learners),
            turn.node.raft().membership().index(),
            turn.group.snapshots.index,
            turn.node.raft().log().floor().next(),
            cluster.write_quorum,
            cluster.read_quorum,
            turn.server.config.fsync,
            list(cluster.relaxed),
            status.memory_bytes,
            list(peers),
            limits.key_bytes_max,
            limits.value_bytes_max,
            limits.request_bytes_max(),
            turn.node.config().quorum_timeout.as_millis(),
        )
    })
    .expect("writing to a String cannot fail");
    line.extend(turn.server.discovery.own.etcd.iter().flat_map(|address| [" etcd=", address]));
    if let Some(archive) = &turn.group.archive {
        line += &format!(" archive={} archived={}", archive.word(), archive.index);
        let (gaps, lag_ms) = (archive.progress.gaps, archive.lag.as_millis());
        line += &format!(" archive_gaps={gaps} archive_lag_ms={lag_ms}");
        if let Some(error) = archive.error() {
            line += &format!(" archive_error={}", utf8_percent_encode(error, NON_ALPHANUMERIC));
        }
    }
    if turn.node.state().store.slots.record().is_some() {
        line += &shard_fields(&turn.node.shard_status());
    }
    if turn.server.shards.logins.is_run_by_machine() {
        line += " machine=yes";
    }
    for (flag, value) in Addresses::of(turn.directory(), turn.node.config().id).common_flags() {
        line.extend(value.map(|value| format!(" {}={value}", flag[2..].replace('-', "_"))));
    }
    if turn.has_tiering() {
        line.extend([" tiering=", tiering::state(turn.node)]);
    }
    if let Some(is_held) = turn.holds_read_lease() {
        line += if is_held { " read_lease=yes" } else { " read_lease=no" };
        if !is_held && !turn.node.leads() {
            line.extend([" no_grant=", turn.node.raft().lack_of_grant()]);
        }
        let paths = turn.node.read_paths().counts();
        let paths = list(paths.map(|(path, count)| format!("{}:{count}", path.name())));
        line += &format!(" follower_reads={paths}");
    }
    let raft = turn.node.raft();
    if !raft.is_leader() {
        line += &format!(" behind_s={}", turn.node.data_age().as_secs());
    }
    if turn.server.config.fsync != Fsync::Always {
        line += &format!(
            " durability={} synced={}",
            raft.sync_state().level().name(),
            raft.log().synced()
        );
    }
    if raft.sync_state().is_uncertain() {
        line += " uncertain=yes";
    }
    if raft.health().conditions().has(Condition::AwaitingVoters) {
        line += &format!(" awaited_voters={}", list(raft.sync_state().awaited_voters()));
    }
    if let Some(formation) = raft.formation() {
        line += &format!(" awaited_founders={}", list(formation.awaited));
    }
    if turn.node.suspension().is_some() {
        line += " suspended=yes";
    }
    let conditions = turn.node.raft().health().conditions();
    if !conditions.is_empty() {
        line += &format!(" conditions={}", list(conditions.iter().map(|it| it.row().name)));
    }
    line += concat!(" release=", env!("CARGO_PKG_VERSION"));
    for (name, value) in turn.node.replicated().versions().facts().fields() {
        line += &format!(" {name}={value}");
    }
    line += &limit_fields(turn);
    line.extend(turn.server.sync_times.recent().map(|it| format!(" sync_us={}", it.as_micros())));
    line.extend(turn.round_trip().map(|it| format!(" round_trip_us={}", it.as_micros())));
    line
}

/// Formats the fields of the memory and disk limits, each after a space.
fn limit_fields(turn: &TurnContext<'_>) -> String {
    let mut line = String::new();
    let (replicated, id) = (turn.node.replicated(), turn.node.config().id);
    line.extend(
        replicated.report_of(id).capacity.host.disk_free.map(|it| format!(" disk_free={it}")),
    );
    let gauges = replicated.gauges();
    // A cache is meant to be full.
    let of_setting = |(number, limit, gauge): (u8, _, Gauge)| {
        let max = gauges.database(number).limit.bytes_max.unwrap_or(gauge.max);
        (number, limit, Gauge { max, ..gauge })
    };
    let databases = || gauges.of_databases().filter(|it| !it.1.evicts()).map(of_setting);
    if let Some(gauge) = Gauge::nearest(gauges.own().chain(databases().map(|it| it.2))) {
        line += &match databases().find(|it| it.2 == gauge) {
            Some((number, ..)) => format!(" limit=db{number}:{}%", gauge.percent()),
            None => format!(" limit={gauge}"),
        };
    }
    // Machines may have different limits, and each divides its own among its members.
    if !turn.server.shards.logins.is_run_by_machine() {
        let max = turn.server.config.memory_bytes_max;
        line += &format!(" memory_max={}", max.map_or("none".to_owned(), |it| it.to_string()));
    }
    let own = &turn.node.config().database_limits;
    line.extend((!own.is_empty()).then(|| format!(" database_limits={own}")));
    line
}

/// Formats the fields of a sharded store, each after a space.
fn shard_fields(status: &shards::Status) -> String {
    let Some(map) = &status.map else { return String::new() };
    let (groups, slots) = (map.groups.len(), map.slots_of(map.own).len());
    let mut fields = format!(" group={} groups={groups} slots={slots}", map.own);
    if let Some(departure) = &status.departure {
        fields += &format!(
            " move={} move_to={} move_phase={} move_age_ms={}",
            departure.order.number,
            departure.order.target,
            departure.phase().word(),
            status.time_ms.saturating_sub(departure.started_ms),
        );
    }
    // A value has no spaces.
    if let Some(cause) = status.progress.iter().find_map(|progress| progress.waits_for.as_ref()) {
        fields +=
            &format!(" move_waits_for={}", cause.replace(|it: char| !it.is_ascii_graphic(), "_"));
    }
    fields
}

/// A member's replication progress: `id:matched/durable`.
struct Progress {
    id: NodeId,
    matched: u64,
    durable: u64,
}

impl Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}/{}", self.id, self.matched, self.durable)
    }
}

/// Joins items with commas.
fn list(items: impl IntoIterator<Item = impl Display>) -> String {
    let words: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    words.join(",")
}
