//! A long response is rendered in slices, and shows one version of the state.

use kvorum::core::state::consul::{Check, Registration, Service};
use kvorum_consul::Rendering;
use kvorum_protocol::Op;
use kvorum_protocol::cluster_version::NEWEST;
use kvorum_protocol::command::Call;
use prost::Message;
use rand::RngExt;
use serde_json::{Value, json};

use crate::harness::monitored;
use crate::state::workload::{Workload, install_snapshot, read, read_slice};
use crate::support::replica::Replica;

/// Adds keys for three slices, after those that the workload changes.
fn fill(replica: &mut Replica) {
    replica.call(&(0..600).fold("MSET".to_owned(), |call, number| call + &format!(" c{number} v")));
}

/// Calls `change` between the slices of a read, and compares it with one that is not interrupted.
/// Returns the number of calls.
fn interrupt(replica: &mut Replica, path: &str, mut change: impl FnMut(&mut Replica)) -> usize {
    let (mut rendering, mut expected) = (Rendering::default(), None);
    for slices in 0..100 {
        let result = read_slice(&replica.state, path, &mut rendering);
        if rendering.has_version() || result.is_some() {
            expected.get_or_insert_with(|| read(&replica.state, path).1);
        }
        if let Some((_, body)) = result {
            assert_eq!(Some(body), expected, "{path}");
            return slices;
        }
        change(replica);
    }
    panic!("{path} does not end");
}

#[test]
fn a_listing_follows_random_entries() {
    for mut workload in Workload::all() {
        let mut replica = Replica::at_version(NEWEST);
        for path in ["kv/?recurse", "kv/?keys", "kv/?keys&separator=/"].repeat(20) {
            replica.state.history.set_bytes_max(if workload.rng.random_bool(0.9) {
                1 << 20
            } else {
                0
            });
            fill(&mut replica);
            let change =
                |it: &mut _| (0..10).for_each(|_| _ = workload.step(std::slice::from_mut(it)));
            assert!(interrupt(&mut replica, path, change) > 0);
        }
    }
}

#[test]
fn a_listing_omits_a_key_that_has_expired_but_is_not_removed() {
    for path in ["kv/?recurse", "kv/?keys&separator=/"] {
        let mut replica = Replica::at_version(NEWEST);
        replica.state.history.set_bytes_max(1 << 20);
        fill(&mut replica);
        for call in ["SET a/1 v PX 500", "SET a/2 v", "SET b/1 v PX 500"] {
            replica.call(call);
        }
        interrupt(&mut replica, path, |replica| {
            replica.time_ms += 1000;
            replica.call("SET z v");
        });
    }
}

#[test]
fn a_listing_ends_although_snapshots_keep_replacing_the_state() {
    let mut replica = Replica::at_version(NEWEST);
    fill(&mut replica);
    interrupt(&mut replica, "kv/?recurse", |replica| {
        replica.call("INCR a");
        install_snapshot(&mut replica.state);
    });
}

#[test]
fn a_read_of_the_catalog_keeps_its_first_version() {
    let (mut replica, mut ids) = (Replica::at_version(NEWEST), 1000..);
    let mut register = |replica: &mut Replica| {
        let id = ids.next().unwrap().to_string();
        let message = Registration {
            caller: "127.0.0.1".into(),
            checks: vec![Check { id: id.clone(), service: id.clone(), ..Check::default() }],
            service: Some(Service {
                tags: vec![id.clone()],
                id,
                name: "web".into(),
                ..Service::default()
            }),
            ..Registration::default()
        };
        let call = Call::encode_consul(&[b"CATALOG", b"REGISTER", &message.encode_to_vec()]);
        replica.apply(Op::Call(Call::trusted(&call)));
    };
    (0..300).for_each(|_| register(&mut replica));
    for path in [
        "agent/checks",
        "agent/services",
        "catalog/node/ip-127-0-0-1",
        "catalog/service/web",
        "catalog/services",
        "health/checks/web",
        "health/service/web",
        "health/service/web?passing",
        "health/state/any",
    ] {
        assert!(interrupt(&mut replica, path, &mut register) > 0, "{path}");
    }
}

#[test]
fn long_responses_arrive_while_other_clients_cancel_theirs() {
    let (_cluster, [member]) = monitored(&[]);
    let sets = (0..2000).map(|it| json!({ "KV": { "Verb": "set", "Key": format!("k{it}") } }));
    member.api.put("txn", sets.collect::<Value>());
    // Each variant has three clients.
    let paths: [_; 21] = std::array::from_fn(|it| format!("kv/k?keys&variant={}", it % 7));
    let queries = member.block(paths.each_ref().map(String::as_str));
    member.api.put("kv/k-new", "");
    let kept = Vec::from_iter(queries.into_iter().skip(3));
    let index = member.api.get("kv/k-new").index;
    for mut query in kept {
        let answer = query.answer().unwrap();
        assert_eq!((answer.json().as_array().unwrap().len(), answer.index), (2001, index));
    }
    member.await_metric("blocking_queries", 0);
}
