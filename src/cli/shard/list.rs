//! `kvorum shard list`. It also works while the root or other groups are down.

use kvorum_machine::polling::ask_all;
use kvorum_machine::shard::moves::check_owners;
use kvorum_machine::shard::store::{Remote, addresses};
use kvorum_protocol::shards::{Group, MoveState, ROOT, Status};
use serde_json::{Value as Json, json};

use super::Flags;
use super::format::{self, Share};
use crate::Error;
use crate::output::warn;

pub(super) fn run(flags: &Flags) -> Result<(), Error> {
    let seed = Remote::of_seeds(&flags.client.seeds()?)?;
    let report = seed.report()?;
    let Some(mut map) = report.status.map.clone() else {
        seed.check_current(&report)?;
        let text = "the cluster is not sharded; `kvorum shard add` adds a second group";
        return flags.json.print(text, &json!({ "store": null, "groups": [], "moves": [] }));
    };
    let numbers = map.groups.iter().map(|group| group.number).collect();
    let replies = ask_all(numbers, |number| {
        let reply = seed.query(&map, *number);
        let reply = reply.and_then(|(remote, it)| remote.check_not_rebuilding().map(|()| it));
        reply.map_err(|error| error.to_string())
    });
    let status = |number: u32| -> Option<&Status> {
        replies.iter().find(|(group, _)| *group == number)?.1.as_ref().ok()
    };
    // Each group is the authority on its own slots.
    for own in replies.iter().filter_map(|(_, reply)| reply.as_ref().ok()?.map.as_ref()) {
        map.merge(own);
    }
    let (mut shares, mut groups) = (Vec::new(), Vec::new());
    for known in &map.groups {
        let status = status(known.number);
        let group: &Group = status.map_or(known, |status| &status.group);
        let share = Share {
            group: known.number,
            leader: status.and(group.leader()).map(|leader| leader.client.clone()),
            slots: map.slots_of(known.number),
            totals: status.map(|status| status.totals),
        };
        let mut json = share.json();
        json["members"] = addresses(group).into();
        shares.push(share);
        groups.push(json);
    }
    let orders: Vec<_> = match status(ROOT) {
        Some(root) => root.schedule.moves.iter().collect(),
        None => {
            let departures = replies.iter().filter_map(|(it, _)| status(*it)?.departure.as_ref());
            departures.map(|departure| &departure.order).collect()
        }
    };
    let orders = orders.into_iter().filter(|order| order.state() != MoveState::Done);
    let (lines, moves): (Vec<String>, Vec<Json>) =
        orders.map(|order| format::scheduled_move(order, status(order.source))).unzip();
    let text = format!("{}\n{}", format::shares(&shares), lines.join("\n"));
    let store = format!("{:016x}", map.store);
    let json = json!({ "store": store, "groups": groups, "moves": moves });
    flags.json.print(text.trim_end(), &json)?;
    let mut result = Ok(());
    for error in replies.iter().filter_map(|(_, reply)| reply.as_ref().err()) {
        warn(error);
        result = Err(Error::Exited(1));
    }
    // The map of an abandoned group has not followed the repair.
    if seed.check_current(&report).is_ok() {
        check_owners(&map)?;
    }
    result
}
