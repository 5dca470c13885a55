//! The data of a machine's status page.

use kvorum_http::Response;
use kvorum_protocol::shards::ROOT;
use serde_json::{Value, json};

use super::MachineStatus;
use super::fetch::Replies;

/// Returns the JSON of a group's member, or 503.
pub fn of_member(replies: &Replies, group: u32) -> (&'static str, Value) {
    let parsed = replies[&group].body().and_then(|body| serde_json::from_str(body).ok());
    parsed.map_or(("503 Service Unavailable", json!({})), |value| ("200 OK", value))
}

/// Returns the status of a group's member. Adds that of the machine, also if the member is down.
pub fn status(machine: &MachineStatus, replies: &Replies, group: u32) -> Response {
    let ((code, mut status), (_, root)) = (of_member(replies, group), of_member(replies, ROOT));
    let members = status.pointer_mut("/node/members").and_then(Value::as_array_mut);
    for member in members.into_iter().flatten() {
        member["page"] = member["page"].as_str().map(|it| format!("{it}?group={group}")).into();
    }
    let (placement, root) = (machine.placement.as_deref(), root["node"]["members"].as_array());
    let machines = placement.iter().flat_map(|it| &it.machines).map(|host| {
        let node = placement.and_then(|it| it.root().on(host.id)).map(|it| it.node);
        let member = root.zip(node).and_then(|(all, node)| all.iter().find(|it| it["id"] == node));
        let groups = placement.iter().flat_map(|it| it.members_on(host.id)).map(|it| it.0.number);
        json!({
            "id": host.id,
            "address": host.client,
            "zone": host.zone,
            "state": host.state().to_string(),
            "groups": Vec::from_iter(groups),
            "reachable": member.map(|it| &it["reachable"]),
            "page": member.map(|it| &it["page"]),
        })
    });
    let is_running = |group| machine.process(group).address.is_some();
    let members = machine.groups().into_iter();
    let members = members.map(|group| json!({ "group": group, "running": is_running(group) }));
    status["machine"] = json!({
        "id": machine.id,
        "group": group,
        "members": Vec::from_iter(members),
        "machines": Vec::from_iter(machines),
        "problem": machine.waits_for.clone().or_else(|| machine.blocked_by()),
    });
    Response::json(code, &status)
}
