//! The status page's data on a sharded store.

use kvorum_protocol::shards::{Map, Move, MoveState, Status};
use serde_json::{Value, json};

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
