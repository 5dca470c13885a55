//! Blocking queries return for each change of their result, and for no other write.

mod model;

use serde_json::json;

use crate::harness::monitored;
use crate::support::resp::{Resp, ask};
use crate::support::until;

#[test]
fn a_query_waits_for_its_own_subject_and_ends_with_its_socket() {
    let (cluster, [member]) = monitored(&["--history-bytes=64kb", "--consul-database=3"]);
    let (api, mut redis) = (&member.api, Resp::connect(cluster.address(1)));
    let register = |name: &str| {
        api.put(
            "agent/service/register",
            json!({ "Name": name, "Check": { "TTL": "1h", "Status": "passing" } }),
        )
    };
    api.put("kv/key", "old");
    register("web");
    let paths = [
        "kv/key?raw",
        "kv/missing?raw",
        "kv/tree/?keys",
        "health/service/web?",
        "catalog/service/db?",
        "session/list?",
    ];
    let indexes = paths.map(|path| api.get(path).index);
    let [mut key, mut missing, mut tree, mut web, mut db, sessions] =
        member.block_at(paths, indexes);

    // These writes push the indexes out of the history.
    for round in 0..5 {
        ask(&mut redis, "MSET key v missing v tree/leaf v");
        api.put("kv/tree", round.to_string().repeat(20_000));
        api.put("agent/check/pass/service:web", "");
        register("other");
        api.put("agent/service/deregister/other", "");
    }
    for (path, index) in paths.iter().zip(indexes) {
        assert_eq!(api.get(&format!("{path}&index={index}&wait=1ms")).index, index, "{path}");
    }
    for line in ["SELECT 3", "PEXPIRE key 0", "MSET missing new tree/leaf v"] {
        ask(&mut redis, line);
    }
    key.assert_next(404, "");
    missing.assert_next(200, "new");
    tree.assert_next(200, "tree/leaf");
    api.put("agent/check/warn/service:web", "");
    web.assert_next(200, "warning");
    register("db");
    db.assert_next(200, "db");
    member.await_metric("blocking_queries", 1);
    drop(sessions);
    member.await_metric("blocking_queries", 0);

    for unknown in [1, u64::MAX] {
        assert_ne!(api.get(&format!("kv/unseen?index={unknown}")).index, unknown);
    }
}

#[test]
fn a_query_ends_with_its_socket_although_another_request_follows() {
    let (_cluster, [member]) = monitored(&[]);
    let client = member.api.open(&"GET /v1/session/list?index=1 HTTP/1.1\r\n\r\n".repeat(2));
    member.await_metric("blocking_queries", 1);
    drop(client);
    member.await_metric("blocking_queries", 0);
}

#[test]
fn a_long_response_is_shared_only_for_the_same_query_state_and_permissions() {
    let (cluster, [member]) = monitored(&["--consul-database=0"]);
    let (api, mut admin) = (&member.api, Resp::connect(cluster.address(1)));
    ask(&mut admin, "MSET p/b v p/c v");
    ask(&mut admin, "ACL SETUSER app on nopass ~p/a* ~p/b* +@all");
    let paths = [
        "kv/p?recurse",
        "kv/p?recurse",
        "kv/p?keys",
        "kv/p/a?recurse",
        "kv/p?recurse&token=app:any",
    ];
    for letter in ["x", "y"] {
        let queries = member.block(paths);
        api.put("kv/p/a", letter.repeat(10_000));
        for (path, mut query) in paths.into_iter().zip(queries) {
            assert_eq!(query.answer().unwrap().body, api.get(path).body, "{path}");
        }
    }
    ask(&mut admin, "ACL SETUSER app resetkeys ~p/a*");
    assert_eq!(api.get("kv/p?recurse&token=app:any&index=1").body, api.get("kv/p/a").body);
}

#[test]
fn a_query_survives_an_election_and_continues_at_another_member() {
    let (mut cluster, members) = monitored::<3>(&["--quorum-timeout-ms=60000"]);
    let leader = cluster.leader();
    let [killed, one, other] = [2, 0, 1].map(|it| &members[(leader + it) % 3]);
    killed.api.put("kv/app/a", "v");
    let index = killed.api.get("kv/app?keys").index;
    let [mut keys, mut services] = one.block(["kv/app?keys", "catalog/services?stale"]);
    cluster.kill(leader);
    cluster.leader();
    assert_eq!(other.api.get(&format!("kv/app?keys&index={index}&wait=10ms")).index, index);

    other.api.call("DELETE", "kv/app/a", "");
    keys.assert_next(404, "");
    other.api.put("agent/service/register", json!({ "Name": "web" }));
    services.assert_next(200, "web");
    cluster.start_node(leader);
    for member in &members {
        let answer = member.api.get(&format!("kv/app?keys&stale&index={index}"));
        assert!(answer.index > index, "{answer:?}");
    }
}

#[test]
fn a_wait_ends_at_a_member_that_has_its_read_quorum_but_no_leader() {
    let (mut cluster, members) = monitored::<3>(&["--read-quorum=2"]);
    // This voter prevents an election.
    let patient = cluster.followers()[0];
    cluster.kill(patient);
    cluster.start_node_with(patient, &["--election-timeout-ms=60000"]);
    let follower = cluster.followers().into_iter().find(|id| *id != patient).unwrap();
    let api = &members[follower - 1].api;
    until("the member has a read quorum without its leader", || {
        let leader = cluster.leader();
        cluster.wait_until_applied(&[1, 2, 3]);
        cluster.pause(leader);
        until("the leader is lost", || (api.get("status/leader").json() == "").then_some(()));
        let answer = api.get("session/list?index=1&wait=1ms");
        cluster.resume(leader);
        // It fails if the leader was paused with an uncommitted entry.
        (answer.status == 200).then(|| assert!(answer.head.contains("KnownLeader: false")))
    });
}

#[test]
fn the_index_of_a_prefix_changes_only_with_its_keys() {
    let (_cluster, apis) = crate::harness::cluster(&["--history-bytes=64kb"]);
    let mut last = 0;
    for (method, key) in [("PUT", "a"), ("PUT", "b"), ("DELETE", "a")] {
        apis[0].call(method, &format!("kv/config/app/{key}"), "");
        let index = apis[0].get("kv/config/app/?recurse").index;
        assert!(std::mem::replace(&mut last, index) < index);
        for (api, letter) in apis.iter().zip(["x", "y", "z"]) {
            (0..30).for_each(|at| _ = api.put(&format!("kv/config/{at}"), letter.repeat(1000)));
            assert_eq!(api.get("kv/config/app/?keys").index, index);
            assert_eq!(
                api.get(&format!("kv/config/app/?keys&index={index}&wait=1ms")).index,
                index
            );
        }
    }
}

mod slow {
    use super::*;

    #[test]
    fn a_query_returns_a_change_that_arrives_in_a_snapshot() {
        let (cluster, members) =
            monitored::<3>(&["--snapshot-log-bytes-min=1mb", "--quorum-timeout-ms=60000"]);
        let (leader, followers) = (cluster.leader(), cluster.followers());
        let (api, lagging) = (&members[leader - 1].api, followers[0]);
        api.put("kv/app/a", "v");
        let [mut keys, mut services] =
            members[lagging - 1].block(["kv/app?keys", "catalog/services?"]);
        cluster.pause(lagging);
        let compact = || {
            let last = cluster.node(leader).status_number("last");
            until("the log is compacted", || {
                api.put("kv/ballast", "v".repeat(1 << 20));
                (cluster.node(leader).status_number("log_from") > last + 1).then_some(())
            });
        };
        // The first writes fill the socket of the paused member.
        compact();
        api.call("DELETE", "kv/app/a", "");
        api.put("agent/service/register", json!({ "Name": "web" }));
        compact();
        cluster.resume(lagging);
        keys.assert_next(404, "");
        services.assert_next(200, "web");
    }
}
