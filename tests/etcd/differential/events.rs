//! Events besides requests: canceled calls, paused nodes, compactions during reads and watches,
//! and restarts.

use std::io::Read as _;
use std::process::{Command, Stdio};

use kvorum_etcd::messages::*;
use kvorum_migrate::etcd::Call;
use serde_json::{Value, json};

use super::generator::Generator;
use super::pair::{Pair, Side};
use super::watches::Watches;
use crate::harness::{Unary, bytes, delete, get, get_from, output, put, watch_from};
use crate::support::process::Process;
use crate::support::{PATIENCE, server};

const REQUESTS_PER_EVENT: usize = 80;

fn watch_all(start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest { prev_kv: true, ..watch_from("\0", start_revision) }
}

/// Compacts both servers at their current revision.
fn compact(pair: &mut Pair) {
    assert!(pair.compare(&CompactionRequest { revision: pair.revision, physical: true }));
}

/// Starts a Lock or Campaign on both servers, and waits until it has written its key.
fn enter<R: Unary>(pair: &mut Pair, node: usize, request: &R) -> [Call<R, R::Response>; 2] {
    let calls = [0, node].map(|side| {
        let mut call = pair.sides[side].client.open(R::PATH).unwrap();
        call.send(request).unwrap();
        call.close_send();
        call
    });
    pair.await_revisions(1);
    pair.compare(&get_from("\0"));
    calls
}

/// Queues three candidates after a holder, and cancels the first and the last of them.
fn cancel_candidates<R: Unary>(pair: &mut Pair, name: &str, request: impl Fn(i64) -> R) {
    let watches = pair.watch(vec![watch_all(0)]);
    assert!(pair.compare(&request(1)));
    let [first, second, third] = [2, 3, 4].map(|lease| {
        let node = pair.any_node();
        enter(pair, node, &request(lease))
    });
    for (calls, lease) in [(first, 2), (third, 4)] {
        drop(calls);
        pair.await_revisions(1);
        assert_eq!(get(&format!("{name}/{lease}")).send(&pair.sides[1].client).count, 0);
        pair.compare(&get_from("\0"));
    }
    pair.compare(&delete(&format!("{name}/1")));
    let [expected, actual] = second.map(|mut call| {
        let mut response = json!(call.receive().unwrap().unwrap());
        response["header"].take();
        response
    });
    assert_eq!(actual, expected);
    // The winner keeps its key after its call has ended.
    pair.compare(&get_from("\0"));
    pair.compare_watches(watches);
}

/// Compacts once etcd has sent all events, because it reads each `prev_kv` only when it sends it.
fn compact_during(pair: &mut Pair, watches: &mut Watches) {
    watches.receive_from_etcd(pair.revision);
    compact(pair);
}

/// Reads the first byte of a Range of all keys. The returned function reads the rest.
fn begin_range(side: &Side) -> impl FnOnce() -> Value + use<> {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--noproxy", "*", "--max-time", &PATIENCE.as_secs().to_string()]);
    curl.args(["--data", &json!(get_from("\0")).to_string()]);
    curl.arg(format!("http://{}{}", side.address, RangeRequest::JSON_PATH));
    // The test reads the pipe itself, so that curl blocks in the middle of the response.
    let (mut stdout, pipe) = std::io::pipe().unwrap();
    let (mut curl, mut body) = (Process::spawn(curl.stdin(Stdio::null()).stdout(pipe)), vec![0]);
    stdout.read_exact(&mut body).unwrap();
    move || {
        stdout.read_to_end(&mut body).unwrap();
        curl.wait();
        serde_json::from_slice(&body).expect("the response is complete")
    }
}

#[test]
fn leases_are_listed_in_the_order_of_expiry() {
    let mut pair = Pair::start(5);
    for (id, ttl) in [(2, 9000), (3, 3000), (1, 6000)] {
        pair.compare(&LeaseGrantRequest { id, ttl });
    }
    for side in &pair.sides {
        let leases = LeaseLeasesRequest {}.send(&side.client).leases;
        assert_eq!(leases.iter().map(|it| it.id).collect::<Vec<_>>(), [3, 1, 2]);
    }
}

mod slow {
    use super::*;

    #[test]
    fn a_canceled_lock_or_campaign_deletes_its_key() {
        let mut pair = Pair::start(0);
        for id in 1..=4 {
            pair.compare(&LeaseGrantRequest { id, ttl: 3600 });
        }
        cancel_candidates(&mut pair, "lock", |lease| LockRequest { name: bytes("lock"), lease });
        let campaign =
            |lease| CampaignRequest { name: bytes("vote"), lease, value: bytes("value") };
        cancel_candidates(&mut pair, "vote", campaign);
    }

    #[test]
    fn a_lagging_node_grants_no_lock_whose_lease_has_ended() {
        let mut pair = Pair::start(6);
        let lock = |lease| LockRequest { name: bytes("lock"), lease };
        (1..=3).for_each(|id| _ = pair.compare(&LeaseGrantRequest { id, ttl: 3600 }));
        assert!(pair.compare(&lock(1)));
        let node = pair.kvorum.cluster.followers()[0];
        let [_on_etcd, mut waiting] = enter(&mut pair, node, &lock(2));
        pair.pause(node);
        pair.compare(&delete("lock/1"));
        // The node needs several turns to receive these.
        (0..12).for_each(|_| _ = pair.compare_grpc(&put("a", &"v".repeat(1_000_000))));
        pair.compare(&LeaseRevokeRequest { id: 2 });
        assert!(pair.compare(&lock(3)));
        pair.resume();
        let error = waiting.receive().unwrap_err();
        assert!(error.to_string().contains("session is expired"), "{error}");
    }

    #[test]
    fn the_watches_of_a_paused_node_survive_an_election_and_a_compaction() {
        let mut pair = Pair::start(1);
        for is_leader in [false, true] {
            let mut generator = Generator::new(is_leader.into());
            let leader = pair.kvorum.cluster.leader();
            let node = if is_leader { leader } else { leader % 3 + 1 };
            let mut watches = pair.watch_at(node, vec![watch_all(0)]);
            pair.pause(node);
            (0..REQUESTS_PER_EVENT).for_each(|_| generator.send_request(&mut pair));
            pair.compare(&put("a", "during the pause"));
            compact_during(&mut pair, &mut watches);
            pair.resume();
            pair.compare_watches(watches);
            pair.compare_at(node, &get_from("\0"));
        }
    }

    #[test]
    fn a_slow_watch_survives_a_compaction() {
        let mut pair = Pair::start(2);
        // Neither client reads, and the events exceed the flow-control window.
        let watches = pair.watch_grpc(vec![watch_from("a", 0)]);
        for letter in 'a'..='x' {
            pair.compare_grpc(&put("a", &letter.to_string().repeat(500_000)));
        }
        pair.compare(&delete("a"));
        pair.compare(&put("b", "last"));
        compact(&mut pair);
        let late = pair.watch_grpc(vec![watch_from("a", 2)]);
        pair.compare_watches(watches);
        pair.compare_watches(late);
    }

    #[test]
    fn a_long_read_survives_a_compaction() {
        // The JSON exceeds 32 MiB, so kvorum reads the keys while it sends them.
        const KEYS: usize = 30;
        let mut pair = Pair::start(3);
        for key in 0..KEYS {
            pair.compare_grpc(&put(&format!("{key:02}"), &"v".repeat(1_000_000)));
        }
        let reads = [0, pair.any_node()].map(|side| begin_range(&pair.sides[side]));
        pair.compare(&DeleteRangeRequest { range_end: bytes("\0"), ..delete("\0") });
        pair.compare(&put("29", "later"));
        compact(&mut pair);
        assert!(!pair.compare(&RangeRequest { revision: pair.revision - 2, ..get("29") }));
        let [expected, actual] = reads.map(|finish| finish());
        assert_eq!(expected["count"], KEYS.to_string());
        assert_eq!(actual["header"]["revision"], expected["header"]["revision"]);
        assert!(actual["kvs"] == expected["kvs"] && actual["count"] == expected["count"]);
    }

    #[test]
    fn keys_history_and_leases_are_equal_after_restarts() {
        let (mut pair, mut generator) = (Pair::start(4), Generator::new(4));
        for has_snapshot in [false, true, false] {
            (0..REQUESTS_PER_EVENT).for_each(|_| generator.send_request(&mut pair));
            generator.compact(&mut pair);
            let start = pair.revision + 1;
            for id in (1..=3).filter(|_| has_snapshot) {
                let address = pair.kvorum.cluster.address(id);
                output(server::kvorum().args(["snapshot", "--servers", address]));
            }
            (0..REQUESTS_PER_EVENT).for_each(|_| generator.send_request(&mut pair));
            pair.restart();
            pair.compare(&LeaseLeasesRequest {});
            for revision in 0..=pair.revision + 1 {
                pair.compare(&RangeRequest { revision, ..get_from("\0") });
            }
            let watches = pair.watch(vec![watch_all(start + 1)]);
            pair.compare_watches(watches);
        }
    }
}
