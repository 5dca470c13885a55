//! A long response is rendered in slices, and shows one version of the state.

use std::io::Read;
use std::time::Instant;

use kvorum_consul::Rendering;
use kvorum_core::state::consul::{Check, Registration, Service};
use kvorum_protocol::Op;
use kvorum_protocol::cluster_version::NEWEST;
use kvorum_protocol::command::Call;
use prost::Message;
use rand::RngExt;
use serde_json::{Value, json};

use crate::harness::{Api, Pending, monitored, node};
use crate::state::workload::{RESPONSE_BYTES_MAX, Workload, install_snapshot, read, read_slice};
use crate::support::replica::Replica;
use crate::support::resp::{Resp, ask};
use crate::support::server::Server;
use crate::support::strace::{self, Strace};
use crate::support::until;

/// The slices that estimate the size of the keys of [`fill`], and read none.
const ESTIMATE_SLICES: usize = 2;

/// Adds keys for three slices, after those that the workload changes.
fn fill(replica: &mut Replica) {
    replica.call(&mset("c", "v"));
}

fn mset(prefix: &str, value: &str) -> String {
    (0..600).fold("MSET".to_owned(), |call, number| call + &format!(" {prefix}{number} {value}"))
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
fn a_listing_omits_a_key_that_has_expired_but_is_not_removed() {
    for path in ["kv/?recurse", "kv/?keys&separator=/"] {
        let mut replica = Replica::at_version(NEWEST);
        replica.state.history.set_bytes_max(1 << 20);
        fill(&mut replica);
        let ttl = 1000 * ESTIMATE_SLICES + 500;
        for call in [&format!("SET a/1 v PX {ttl}"), "SET a/2 v", &format!("SET b/1 v PX {ttl}")] {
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
fn a_listing_waits_for_windows_if_the_key_index_does_not_fit() {
    for (path, is_changing) in [("kv/?recurse", true), ("kv/?keys&separator=7", false)] {
        let mut replica = Replica::at_version(NEWEST);
        replica.state.history.set_bytes_max(64 << 20);
        for prefix in 'a'..='j' {
            replica.call(&mset(&prefix.to_string().repeat(20), "v"));
        }
        let tick = |replica: &mut Replica| {
            replica.state.store.do_maintenance();
            replica.state.store.trim_key_indexes(200_000);
        };
        while !replica.state.store.order(0) {
            tick(&mut replica);
        }
        assert!(!replica.state.store.database(0).is_ordered(b"", None, 1), "the index fits");
        let mut rendering = Rendering::default();
        let result = (0..1000).find_map(|slice| {
            tick(&mut replica);
            if is_changing && !rendering.has_version() {
                replica.call(&format!("SET a{slice} v"));
            }
            read_slice(&replica.state, path, &mut rendering)
        });
        assert_eq!(replica.state.store.passed_keys(), 0, "{path}");
        install_snapshot(&mut replica.state);
        assert_eq!(result.expect("the listing ends").1, read(&replica.state, path).1, "{path}");
    }
}

#[test]
fn a_moved_key_counts_once_toward_the_limit() {
    let mut replica = Replica::at_version(NEWEST);
    replica.state.history.set_bytes_max(64 << 20);
    replica.call(&format!("SETRANGE a {} v", RESPONSE_BYTES_MAX / 2));
    fill(&mut replica);
    assert!(
        interrupt(&mut replica, "kv/?recurse", |it| _ = it.call("RENAME a z")) > ESTIMATE_SLICES
    );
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

/// Starts a node whose listing has 12 MB, more than a socket holds.
fn with_long_listing(output_max: &str) -> (Server, Api) {
    let (server, api) =
        node(&["--client-output-max", output_max, "--fsync=never", "--consul-database=0"]);
    let mut client = Resp::connect(server.address());
    for key in 0..90 {
        assert_eq!(ask(&mut client, &format!("SETRANGE k{key} 99999 v")), ":100000");
    }
    (server, api)
}

/// Requests that listing with a small socket buffer, and waits for the first byte.
fn begin_listing(api: &Api) -> Pending {
    let mut client = api.open("").unwrap();
    socket2::SockRef::from(client.0.get_ref()).set_recv_buffer_size(64 << 10).unwrap();
    client.send("GET /v1/kv/?recurse HTTP/1.0\r\n\r\n");
    client.0.get_ref().peek(&mut [0]).unwrap();
    client
}

#[test]
fn an_oversized_listing_is_refused_without_reading_its_values() {
    let (server, api) =
        node(&["--client-output-max=4mb", "--spill-everything=true", "--consul-database=0"]);
    let mut admin = Resp::connect(server.address());
    (0..30).for_each(|key| _ = api.put(&format!("kv/k{key}"), "v".repeat(100_000)));
    let mut reads = || {
        let info = ask(&mut admin, "INFO tiering");
        info.lines().find(|line| line.starts_with("cold_reads:")).unwrap().to_owned()
    };
    until("the first values are on disk", || {
        let before = reads();
        assert_eq!(api.get("kv/k0").status, 200);
        (reads() != before).then_some(())
    });
    let before = reads();
    assert_eq!((api.get("kv/?recurse").status, reads()), (413, before));
}

#[test]
fn a_change_of_permissions_applies_to_the_keys_that_a_listing_has_read() {
    if !strace::is_allowed() {
        return;
    }
    for (rules, count) in [("resetkeys ~z*", Some(1)), ("~a*", Some(602)), ("resetkeys", None)] {
        let (server, api) = node(&["--spill-everything=true", "--consul-database=0"]);
        let mut admin = Resp::connect(server.address());
        assert_eq!(ask(&mut admin, "ACL SETUSER app on nopass +@all ~b* ~z*"), "+OK");
        // Only the last key has a value, for which the last slice waits.
        let sets = (0..600).map(|it| json!({ "KV": { "Verb": "set", "Key": format!("b{it}") } }));
        api.put("txn", sets.collect::<Value>());
        api.put("kv/a", "");
        api.put("kv/z", "v".repeat(64_000));
        until("the value is written", || {
            (!ask(&mut admin, "INFO tiering").contains("value_file_written_bytes:0")).then_some(())
        });
        let record = tempfile::NamedTempFile::new().unwrap();
        let stalled = Strace::stall_file(
            server.pid(),
            &server.data().join("values/00000001.values"),
            record.path(),
        );
        let path = "kv/?recurse&index=1&wait=1ms";
        let mut listing = api.begin("GET", &format!("{path}&token=app:any"), "").unwrap();
        until("the read has begun", || (strace::count(record.path()) > 0).then_some(()));
        assert_eq!(ask(&mut admin, &format!("ACL SETUSER app {rules}")), "+OK");
        stalled.detach();
        // The later queries use the cache.
        let answers =
            [listing.answer().unwrap(), api.get(path), api.get(&format!("{path}&token=app:any"))];
        let counts =
            answers.map(|it| (it.status != 403).then(|| it.json().as_array().unwrap().len()));
        assert_eq!(counts, [count, Some(602), count], "{rules}");
    }
}

mod slow {
    use super::*;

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
                let (quiet, mut slices) = (workload.rng.random_range(0..=ESTIMATE_SLICES), 0..);
                let change = |it: &mut _| {
                    if slices.next() >= Some(quiet) {
                        (0..10).for_each(|_| _ = workload.step(std::slice::from_mut(it)));
                    }
                };
                assert!(interrupt(&mut replica, path, change) > quiet);
            }
        }
    }

    #[test]
    fn a_listing_catches_up_in_several_slices() {
        let nothing = |_: &mut Replica| {};
        let other_entries = |it: &mut Replica| (0..10_000).for_each(|_| _ = it.call("SET z v"));
        let listed_keys = |it: &mut Replica| _ = it.call(&mset("a", "v"));
        let changes: [fn(&mut Replica); 3] = [nothing, other_entries, listed_keys];
        let [least, slices @ ..] = changes.map(|change| {
            let (mut replica, mut slices) = (Replica::at_version(NEWEST), 0..);
            replica.state.history.set_bytes_max(64 << 20);
            fill(&mut replica);
            interrupt(&mut replica, "kv/?recurse", |it| {
                if slices.next() == Some(ESTIMATE_SLICES) {
                    change(it);
                }
            })
        });
        assert!(slices.iter().all(|count| *count >= least + 2), "{least}, {slices:?}");
    }

    #[test]
    fn a_listing_ends_although_each_turn_changes_more_than_a_slice() {
        let (mut replica, mut rounds) = (Replica::at_version(NEWEST), 0..);
        replica.state.history.set_bytes_max(64 << 20);
        fill(&mut replica);
        interrupt(&mut replica, "kv/?recurse", |replica| {
            replica.call(&mset(&format!("a{}/", rounds.next().unwrap() % 3), "v"));
            (0..10).for_each(|_| fill(replica));
        });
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

    /// The first client reads too slowly for the kernel to report its socket as writable.
    #[test]
    fn long_responses_wait_for_a_slow_client() {
        let (server, api) = with_long_listing("16mb");
        let (expected, mut admin) = (api.get("kv/?recurse").body, Resp::connect(server.address()));
        let (mut slow, mut received) = (begin_listing(&api).0, Vec::new());
        let readers =
            [api.clone(), api].map(|api| std::thread::spawn(move || api.get("kv/?recurse").body));
        let start = Instant::now();
        until("a stalled client would have been evicted", || {
            let info = ask(&mut admin, "INFO memory");
            let buffered = info.lines().find_map(|line| line.strip_prefix("mem_clients_normal:"));
            assert!(buffered.unwrap().parse::<usize>().unwrap() <= 16 << 20);
            let millis = u64::try_from(start.elapsed().as_millis()).unwrap();
            (&mut slow)
                .take(100 * millis - received.len() as u64)
                .read_to_end(&mut received)
                .unwrap();
            (millis > 6000).then_some(())
        });
        slow.read_to_end(&mut received).unwrap();
        assert!(received.ends_with(expected.as_bytes()));
        assert!(readers.into_iter().all(|it| it.join().unwrap() == expected));
    }

    #[test]
    fn a_client_that_does_not_read_loses_its_memory_to_one_that_waits() {
        let (mut server, api) = with_long_listing("16mb");
        let stalled = begin_listing(&api);
        assert_eq!(api.get("kv/?recurse").json().as_array().unwrap().len(), 90);
        let message = format!("{}: closed", stalled.0.get_ref().local_addr().unwrap());
        assert!(server.terminate().stderr.contains(&message));
    }

    #[test]
    fn a_smaller_listing_passes_those_of_clients_that_do_not_read() {
        let (_server, api) = with_long_listing("16mb");
        let _stalled = begin_listing(&api);
        let _waiting = [(); 20].map(|()| api.begin("GET", "kv/?recurse", "").unwrap());
        assert_eq!(api.get("kv/k1?recurse").json().as_array().unwrap().len(), 11);
    }

    #[test]
    fn watchers_wait_for_memory_when_their_cached_response_grows() {
        let (_cluster, [member]) = monitored(&["--client-output-max=16mb"]);
        member.api.put("kv/k", "v".repeat(10_000));
        member.api.get("kv/k?raw&index=1");
        let queries = member.block(["kv/k?raw"; 12]);
        member.api.put("kv/k", "v".repeat(8_000_000));
        let readers =
            queries.map(|mut query| std::thread::spawn(move || query.answer().unwrap().body.len()));
        assert_eq!(readers.map(|it| it.join().unwrap()), [8_000_000; 12]);
    }

    #[test]
    fn a_response_over_the_output_limit_is_refused() {
        let (mut server, api) = with_long_listing("4mb");
        let requests = ["?recurse", "k1?recurse", "k?keys"]
            .map(|it| format!("GET /v1/kv/{it} HTTP/1.1\r\n\r\n"));
        let mut client = api.open(&requests.concat()).unwrap();
        client.assert_next(413, "--client-output-max");
        client.assert_next(200, "k19");
        client.assert_next(200, "k89");

        assert_eq!(api.get("kv/?recurse&index=1").status, 413);
        let mut admin = Resp::connect(server.address());
        assert!(ask(&mut admin, "CONFIG SET client-output-max 0").contains("at least 1"));
        assert_eq!(ask(&mut admin, "CONFIG SET client-output-max 64mb"), "+OK");
        assert_eq!(api.get("kv/?recurse&index=1").status, 200);
        assert_eq!(
            server.terminate().stderr.matches("cannot serve /v1/kv/: the response").count(),
            1
        );
    }

    #[test]
    fn a_listing_ends_although_other_users_keep_changing() {
        let (server, api) = with_long_listing("1gb");
        let (mut admin, mut names) = (Resp::connect(server.address()), 0..10_000);
        let listing = std::thread::spawn(move || api.get("kv/?recurse").status);
        while !listing.is_finished() {
            let name = names.next().expect("the listing ends");
            assert_eq!(ask(&mut admin, &format!("ACL SETUSER other reset ~{name}")), "+OK");
        }
        assert_eq!(listing.join().unwrap(), 200);
    }
}
