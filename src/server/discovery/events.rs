//! Sentinel's events, which each node sends to its own subscribers.

use kvorum_commands::sentinel::{NEW_REPLICA, REPLICA_DOWN, REPLICA_UP, SWITCH_MASTER};
use kvorum_commands::{Mode, host_and_port};
use kvorum_protocol::NodeId;

use super::{Recorder, topology};
use crate::discovery::client_address;

/// A pub/sub message of Sentinel.
#[derive(Debug)]
pub struct Event {
    /// The name of the event.
    pub channel: &'static str,
    /// Its details.
    pub message: String,
}

/// Returns the events since the last call, when `previous` was the last known leader.
pub(super) fn collect(recorder: &mut Recorder<'_>, previous: Option<NodeId>) -> Vec<Event> {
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
