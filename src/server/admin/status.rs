//! The status page's data, as JSON. Times are in seconds, sizes in bytes.

use kvorum_core::limits::Gauge;
use kvorum_protocol::facts::NodeRole;
use kvorum_protocol::shards::{Map, Move, MoveState, Status};
use serde_json::{Value, json};

use super::history::History;
use super::pages::View;
use super::query::ReactorStatus;
use super::warnings::warnings;
use crate::admin::report::MemberReport;

/// Returns the current status, without the history.
pub fn status(view: &View, history: &History) -> Value {
    let warnings: Vec<Value> = warnings(view)
        .iter()
        .map(|warning| json!({ "what": warning.what, "remedy": warning.remedy }))
        .collect();
    let node = view.status().map_or(Value::Null, |status| node(status, history));
    let now = view.reading.as_ref().map_or(Value::Null, |reading| history.recent(reading));
    json!({
        "version": env!("CARGO_PKG_VERSION"),
        "starting": !view.has_started,
        "silent": view.silent_for.map(|silent_for| silent_for.as_secs_f64()),
        "uptime": view.uptime.as_secs(),
        "node": node,
        "now": now,
        "sample": history.last_row(),
        "disk": view.disk_space.map(|(free, all)| json!({ "free": free, "all": all })),
        "warnings": warnings,
        "events": view.reading.as_ref().map_or_else(Vec::new, |reading| events(&reading.status)),
    })
}

/// Returns the latest cluster events, oldest first.
fn events(status: &ReactorStatus) -> Vec<Value> {
    let events = status.events.iter().map(|(at_ms, event)| {
        json!({
            "at": *at_ms as f64 / 1e3,
            "event": event.kind.name(),
            "term": event.term.0,
            "reason": event.reason.to_string(),
            "message": event.to_string(),
            "warning": event.is_warning(),
        })
    });
    events.collect()
}

fn node(status: &ReactorStatus, history: &History) -> Value {
    let report = &status.report;
    let memory: serde_json::Map<String, Value> =
        report.memory.iter().map(|(kind, bytes)| ((*kind).to_owned(), json!(bytes))).collect();
    let members: Vec<Value> =
        report.members.iter().map(|member| self::member(member, status, history)).collect();
    let mut node = json!({
        "id": report.id.0,
        "role": NodeRole::from(report.node.role).word(),
        "term": report.node.term.0,
        "leader": report.node.leader.map(|leader| leader.0),
        "members": members,
        "behind": report.node.committed.0.saturating_sub(report.node.applied.0),
        "sync_time": report.sync_time.map(|it| it.as_secs_f64()),
        "archive_lag": report.archive.as_ref().map(|it| it.lag.as_secs_f64()),
        "round_trip": report.round_trip.map(|it| it.as_secs_f64()),
        "keys": report.stats.keys,
        "connections": report.stats.connected_clients,
        "connections_max": report.connections_max,
        "memory": memory,
        "memory_max": report.memory_max,
        "log": status.snapshots.log_bytes,
        "snapshot_at": report.stats.snapshots.saved_at_s,
    });
    if let Some(Gauge { resource, used, max }) = Gauge::nearest(report.limits.iter().copied()) {
        node["limit"] = json!({ "name": resource.name(), "used": used, "max": max });
    }
    if let Some(machine) = report.machine {
        let (used, max, http) = (machine.used, machine.max, &report.http_listen);
        node["machine"] = json!({ "memory": used, "memory_max": max, "http": http });
    }
    if let Some(tiering) = &report.tiering {
        node["tiering"] = json!({
            "resident_max": tiering.tier.resident_max,
            "resident": tiering.tier.resident_bytes,
            "floor": tiering.tier.floor_bytes,
            "cold": tiering.tier.cold_bytes,
        });
    }
    if let Some(status @ Status { map: Some(map), .. }) = &report.shards {
        node["shards"] = shards(status, map);
    }
    node
}

fn member(member: &MemberReport, status: &ReactorStatus, history: &History) -> Value {
    let copy = member.copy.map(|copy| {
        json!({
            "here": copy.is_here,
            "silent": copy.silent.map(|silent| silent.as_secs_f64()),
            "lag": status.report.node.last.0.saturating_sub(copy.durable),
            "lag_bytes": history.bytes_after(copy.durable, status),
        })
    });
    let host = member.address.rsplit_once(':').map(|(host, _)| host);
    let page = host.zip(member.http_port).map(|(host, port)| format!("http://{host}:{port}/"));
    json!({
        "id": member.id.0,
        "voter": member.is_voter,
        "reachable": member.is_reachable,
        "address": member.address,
        "page": page,
        "copy": copy,
    })
}

/// Returns the groups and the running moves: all of them at the root, and elsewhere the one from
/// this group.
pub fn shards(status: &Status, map: &Map) -> Value {
    let groups = map.groups.iter().map(|group| {
        let slots = map.slots_of(group.number);
        json!({
            "number": group.number,
            "leader": group.leader().map(|leader| &leader.client),
            "slots": slots.len(),
            "ranges": slots.to_string(),
        })
    });
    let own = status.departure.iter().map(|departure| {
        let mut order = order(&departure.order);
        order["phase"] = departure.phase().word().into();
        order["age"] = (status.time_ms.saturating_sub(departure.started_ms) as f64 / 1e3).into();
        if let Some(progress) = &status.progress {
            order["progress"] = json!({
                "percent": progress.percent,
                "sent": progress.sent_bytes,
                "backlog": progress.backlog,
                "waits_for": progress.waits_for,
            });
        }
        order
    });
    let open = status.schedule.moves.iter().filter(|order| order.is_open());
    let (waiting, started): (Vec<_>, Vec<_>) =
        open.partition(|order| order.state() == MoveState::Waiting);
    let others = started.into_iter().filter(|order| order.source != map.own).map(order);
    json!({
        "group": map.own,
        "groups": Vec::from_iter(groups),
        "moves": Vec::from_iter(own.chain(others)),
        "waiting": waiting.len(),
    })
}

fn order(Move { number, source, target, slots, .. }: &Move) -> Value {
    json!({ "number": number, "source": source, "target": target, "slots": slots.len() })
}
