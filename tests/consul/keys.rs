//! Keys, transactions and locks, and what other protocols do to them.

use base64::prelude::*;
use kvorum_protocol::limits::{CONSUL_OPERATIONS_MAX, CONSUL_TREE_OPERATIONS_MAX};
use serde_json::{Value, json};

use crate::harness::{Api, cluster, node};
use crate::support::resp::{Resp, ask, encode};
use crate::support::server::Server;
use crate::support::until;

/// Starts a node that shares database 0, or that of `flags`, and connects a Redis client.
fn shared(flags: &[&str]) -> (Server, Api, Resp) {
    let has_database = flags.iter().any(|it| it.starts_with("--consul-database"));
    let database: &[&str] = if has_database { &[] } else { &["--consul-database=0"] };
    let (server, api) = node(&[&["--fsync=never"], database, flags].concat());
    let redis = Resp::connect(server.address());
    (server, api, redis)
}

/// Returns the fields of a key; `null` if it is missing.
fn entry(api: &Api, key: &str) -> Value {
    let answer = api.get(&format!("kv/{key}"));
    if answer.status == 404 { Value::Null } else { answer.json()[0].take() }
}

fn acquire(api: &Api, key: &str, session: &str) -> bool {
    api.put(&format!("kv/{key}?acquire={session}&flags=7"), "held") == true
}

/// Acquires a key with a new session, and returns the session's id.
fn hold(api: &Api, key: &str, session: impl ToString) -> String {
    let session = api.session(session);
    assert!(acquire(api, key, &session));
    session
}

fn destroy(api: &Api, session: &str) {
    assert_eq!(api.put(&format!("session/destroy/{session}"), ""), true);
}

fn operation(verb: &str, key: &str) -> Value {
    json!({ "KV": { "Verb": verb, "Key": key } })
}

#[test]
fn an_expired_check_passes_a_lock_on_at_any_member() {
    let (_cluster, [one, two, three]) = cluster(&[]);
    let register = |ttl| {
        let check = json!({ "ttl": ttl, "status": "passing" });
        one.put("agent/service/register", json!({ "name": "db", "check": check }))
    };
    register("1h");
    let first = two.session(json!({ "Checks": ["service:db"], "LockDelay": "0s" }));
    let second = three.session("");
    assert_eq!(one.put(&format!("kv/app/lock?acquire={first}&flags={}", u64::MAX), "a"), true);
    assert_eq!(two.put(&format!("kv/app/lock?acquire={second}"), "b"), false);
    let (held, healthy) = (three.get("kv/app?recurse"), two.get("health/service/db?passing"));
    assert_eq!(held.json()[0]["Session"], first);
    assert_eq!(healthy.json()[0]["Node"]["Node"], "ip-127-0-0-1");

    register("100ms");
    let free = two.get(&format!("kv/app?recurse&index={}", held.index)).json();
    assert_eq!((free[0].get("Session"), &free[0]["Flags"]), (None, &json!(u64::MAX)));
    assert_eq!(one.get(&format!("health/service/db?passing&index={}", healthy.index)).body, "[]");
    assert_eq!(three.put(&format!("kv/app/lock?acquire={second}"), "b"), true);
    assert_eq!(one.get("kv/app/lock").json()[0]["LockIndex"], 2);
}

#[test]
fn a_member_with_another_database_serves_no_keys() {
    let (mut cluster, [one, _, three]) = cluster(&[]);
    cluster.terminate(3);
    cluster.start_node_with(3, &["--consul-listen", &three.address, "--consul-database=1"]);
    until("it refuses", || three.get("kv/lock").body.contains("--consul-database 1").then_some(()));
    until("the others agree", || (one.get("kv/lock").status == 404).then_some(()));
    assert_eq!(
        three.call("PUT", &format!("kv/lock?acquire={}", three.session("")), "").status,
        500
    );
}

#[test]
fn a_session_does_not_take_another_hosts_check_for_its_removed_one() {
    let (_server, api) = node(&[]);
    for host in [1, 2] {
        api.on_host(host)
            .put("agent/check/register", json!({ "Name": "c", "TTL": "1h", "Status": "passing" }));
    }
    api.put("agent/check/deregister/c", "");
    let refusal = api.call("PUT", "session/create", json!({ "Checks": ["c"] }));
    assert!(refusal.body.contains("Missing check"), "{refusal:?}");
}

#[test]
fn only_the_end_of_a_session_leaves_a_lock_delay() {
    let (_server, api) = node(&[]);
    let next = api.session("");
    for behavior in ["release", "delete"] {
        let holder = hold(&api, behavior, json!({ "Behavior": behavior, "LockDelay": "1h" }));
        let delay = api.get(&format!("session/info/{holder}")).json()[0]["LockDelay"].take();
        assert_eq!(delay, 60_000_000_000_u64);
        let released = format!("{behavior}/released");
        assert!(acquire(&api, &released, &holder));
        assert_eq!(api.put(&format!("kv/{released}?release={holder}"), ""), true);
        destroy(&api, &holder);

        assert_eq!(entry(&api, behavior).is_null(), behavior == "delete");
        assert!(acquire(&api, &released, &next) && !acquire(&api, behavior, &next));
        for method in ["PUT", "DELETE"] {
            assert_eq!(api.call(method, &format!("kv/{behavior}"), "").json(), true);
            assert!(!acquire(&api, behavior, &next), "{method} has ended the delay");
        }
    }
    destroy(&api, &hold(&api, "short", json!({ "LockDelay": "50ms" })));
    until("the delay ends", || acquire(&api, "short", &next).then_some(()));
}

#[test]
fn session_errors_have_the_words_that_patroni_matches() {
    let (_server, api) = node(&[]);
    let id = api.session(json!({ "TTL": "1s" }));
    until("it expires", || (api.get("session/list").body == "[]").then_some(()));
    let lock = format!("kv/lock?acquire={id}");
    for (path, start) in [(&*lock, "invalid session"), ("session/create", "Invalid Session TTL")] {
        let answer = api.call("PUT", path, json!({ "TTL": "0.5s" }));
        assert!(answer.status == 500 && answer.body.starts_with(start), "{answer:?}");
    }
}

#[test]
fn a_value_may_be_as_large_as_for_other_protocols() {
    let (_server, api) = node(&["--value-bytes-max=1000000"]);
    let set = |value: &str| {
        let value = BASE64_STANDARD.encode(value);
        api.call("PUT", "txn", json!([{ "KV": { "Verb": "set", "Key": "b", "Value": value } }]))
    };
    let value = "v".repeat(1_000_000);
    assert_eq!((api.put("kv/a", &value), set(&value).status), (json!(true), 200));
    let refusal = set(&format!("{value}v"));
    assert!(refusal.status == 413 && refusal.body.contains("--value-bytes-max"), "{refusal:?}");
    assert!(api.get("kv/a?raw").body == value && api.get("kv/b?raw").body == value);
}

#[test]
fn overlapping_trees_see_earlier_operations_with_and_without_an_index() {
    let (_server, api, mut redis) = shared(&[]);
    let operations = [
        ("delete-tree", "a/1"),
        ("set", "a/10"),
        ("get-tree", "a/"),
        ("delete-tree", "a/"),
        ("get-tree", "a/"),
        ("get-tree", "c"),
    ];
    for _ in 0..2 {
        ask(&mut redis, "MSET a v a/1 v a/2 v b v c v");
        let reply = api.put("txn", json!(operations.map(|(verb, key)| operation(verb, key))));
        let keys = reply["Results"].as_array().unwrap().iter().map(|it| &it["KV"]["Key"]);
        assert_eq!(keys.collect::<Vec<_>>(), ["a/10", "a/10", "a/2", "c"]);
        assert_eq!(api.get("kv/?keys").json(), json!(["a", "b", "c"]));
    }
}

#[test]
fn a_plain_write_of_any_protocol_keeps_the_holder() {
    let (_server, api, mut redis) = shared(&[]);
    let holder = hold(&api, "lock", "");
    let fields = || {
        let it = entry(&api, "lock");
        json!([it["Session"], it["LockIndex"], it["Flags"]])
    };
    api.put("kv/lock", "new");
    assert_eq!(fields(), json!([holder, 1, 0]));
    let writes = ["SET lock v", "MSET lock v other v", "APPEND lock v", "RENAME other lock"];
    for (command, flags) in writes.map(|it| (it, 0)).into_iter().chain([("EXPIRE lock 9999", 7)]) {
        assert!(acquire(&api, "lock", &holder));
        ask(&mut redis, command);
        assert_eq!(fields(), json!([holder, 1, flags]), "{command}");
    }
    destroy(&api, &holder);
    assert_eq!(fields(), json!([null, 1, 7]));
    assert_eq!(ask(&mut redis, "EXPIRE lock 9999 XX"), ":1", "the release keeps the TTL");
    api.put("kv/lock?flags=7", "held");
    assert_eq!(ask(&mut redis, "TTL lock"), ":-1");
}

#[test]
fn a_lock_ends_with_its_key() {
    let (_server, api, mut redis) = shared(&[]);
    for command in ["RENAME lock other", "MOVE lock 1", "DEL lock", "PEXPIRE lock 1", "FLUSHALL"] {
        let first = hold(&api, "lock", json!({ "Behavior": "delete" }));
        ask(&mut redis, command);
        until(command, || entry(&api, "lock").is_null().then_some(()));
        ask(&mut redis, "SET lock new");
        assert!(!api.get("kv/?recurse").body.contains(&first), "{command}");

        // The session lives on, and its end does not touch the new key.
        api.put(&format!("session/renew/{first}"), "");
        destroy(&api, &first);
        assert_eq!(entry(&api, "lock")["LockIndex"], 0, "{command}");
        destroy(&api, &hold(&api, "lock", json!({ "LockDelay": "0s" })));
    }
}

#[test]
fn a_lock_and_its_delay_stay_in_their_database_at_swapdb() {
    let (_server, api, mut redis) = shared(&["--consul-database=3"]);
    let holder = hold(&api, "lock", json!({ "Behavior": "delete", "LockDelay": "1m" }));
    let (next, mut run) = (api.session(""), |command| ask(&mut redis, command));
    assert_eq!(
        ["MSET lock own new v", "SWAPDB 0 3", "GET lock"].map(&mut run),
        ["+OK", "+OK", "$3 own"]
    );
    assert_eq!(api.get("kv/?keys").json(), json!(["lock", "new"]));
    assert_eq!(entry(&api, "lock")["Session"], holder);
    assert!(run("EVAL return(redis.call('SWAPDB',0,3)) 0").contains("has locks"));

    destroy(&api, &holder);
    assert_eq!(["SWAPDB 0 3", "GET lock"].map(&mut run), ["+OK", "$3 own"]);
    assert!(entry(&api, "lock").is_null() && !acquire(&api, "lock", &next));
}

#[test]
fn swapdb_raises_the_index_of_each_key() {
    let (_server, api, mut redis) = shared(&["--consul-database=1"]);
    for line in ["MULTI", "MSET k new missing new", "SELECT 1", "SET k old", "EXEC"] {
        ask(&mut redis, line);
    }
    let indexes = ["k", "missing"].map(|key| (key, api.get(&format!("kv/{key}")).index));
    ask(&mut redis, "SWAPDB 0 1");
    for (key, old) in indexes {
        let new = api.get(&format!("kv/{key}?index={old}"));
        assert!(new.index > old && new.json()[0]["ModifyIndex"] == new.index, "{new:?}");
        assert_eq!(
            [old, new.index].map(|it| api.put(&format!("kv/{key}?cas={it}"), "")),
            [false, true]
        );
    }
}

#[test]
fn a_session_and_the_command_lock_exclude_each_other() {
    let (_server, api, mut redis) = shared(&[]);
    let session = hold(&api, "first", "");
    let is_queued = ["first", "second"]
        .map(|key| ask(&mut redis, &format!("LOCK {key} 3600000 me")).ends_with(":0"));
    assert_eq!(is_queued, [true, false]);
    assert!(!acquire(&api, "second", &session));
}

#[test]
fn collections_and_binary_keys_are_neither_listed_nor_changed() {
    let (server, api, mut redis) = shared(&[]);
    let holder = hold(&api, "p/lock", json!({ "Behavior": "delete" }));
    let mut raw = server.raw();
    raw.send(&encode(&[b"SET", b"p/\xff", b"v"]));
    assert_eq!(raw.resp_reply().unwrap().header, "+OK");
    for command in ["SADD p/set v", "SUNIONSTORE p/lock p/set", "SETNX p/string v"] {
        assert_eq!(ask(&mut redis, command), ":1");
    }
    assert_eq!(api.get("kv/p?keys").json(), json!(["p/string"]));
    assert_eq!(entry(&api, "p/set"), Value::Null);
    assert!(api.call("PUT", "kv/p/set", "v").body.contains("Redis collection"));
    for path in ["kv/p/set", "kv/?recurse"] {
        assert_eq!(api.call("DELETE", path, "").json(), true);
    }
    destroy(&api, &holder);
    assert_eq!(ask(&mut redis, "DBSIZE"), ":3");
}

#[test]
fn eviction_spares_held_keys_and_the_catalog() {
    let (_server, api, mut redis) = shared(&["--memory-max=2mb", "--evict=lru"]);
    let holder = hold(&api, "lock", "");
    api.put("agent/service/register", json!({ "Name": "web" }));
    api.put("kv/free", "v");
    let (value, mut keys) = ("v".repeat(100_000), 0_u32..);
    until("the free key is evicted", || {
        for key in keys.by_ref().take(100) {
            redis.ask(&["SET", &key.to_string(), &value]);
        }
        (ask(&mut redis, "KEYS free") == "*0").then_some(())
    });
    assert_eq!(entry(&api, "lock")["Session"], holder);
    assert_eq!(api.get("catalog/services").json(), json!({ "web": [] }));
}

#[test]
fn full_memory_still_permits_renewals_releases_and_deletes() {
    let (_server, api, mut redis) = shared(&["--memory-max=2mb"]);
    let holder = hold(&api, "lock", json!({ "TTL": "1h" }));
    let service = json!({ "Name": "web", "Check": { "TTL": "1h" } });
    api.put("agent/service/register", &service);
    assert_eq!(ask(&mut redis, "SETRANGE large 3000000 v"), ":3000001");
    for path in ["kv/new", "session/create", "agent/service/register"] {
        let refusal = api.call("PUT", path, &service);
        assert!(refusal.status == 500 && refusal.body.contains("memory"), "{refusal:?}");
    }
    api.put(&format!("session/renew/{holder}"), "");
    api.put("agent/check/pass/service:web", "");
    assert_eq!(api.put(&format!("kv/lock?release={holder}"), "held"), true);
    api.put("txn", json!([operation("get", "lock"), operation("delete", "lock")]));
    destroy(&api, &holder);
    api.put("agent/service/deregister/web", "");
    assert_eq!(api.call("DELETE", "kv/?recurse", "").json(), true);
    until("the memory is free", || (api.call("PUT", "kv/new", "v").status == 200).then_some(()));
}

#[test]
fn only_changes_publish_keyspace_events() {
    let (_server, api, mut redis) = shared(&["--notify-keyspace-events=KA", "--consul-database=1"]);
    ask(&mut redis, "PSUBSCRIBE __keyspace*");
    for path in ["kv/a", "kv/a", "kv/a?cas=0&flags=1"] {
        api.put(path, "v");
    }
    api.call("PUT", "txn", json!([operation("set", "c"), operation("get", "missing")]));
    api.call("DELETE", "kv/?recurse", "");
    destroy(&api, &hold(&api, "b", json!({ "Behavior": "delete", "TTL": "1h" })));
    for (key, name) in [("a", "set"), ("a", "del"), ("b", "set"), ("b", "del")] {
        let event = redis.next();
        assert!(event.ends_with(&format!("@1__:{key} $3 {name} ")), "{event}");
    }
}

#[test]
fn a_deleted_key_no_longer_protects_its_session() {
    let (_server, api, mut redis) = shared(&[]);
    assert_eq!(ask(&mut redis, "ACL SETUSER app on >secret ~app/* +@all"), "+OK");
    let (holder, app) = (hold(&api, "lock", ""), api.with("X-Consul-Token: app:secret"));
    assert_eq!(app.call("PUT", &format!("session/destroy/{holder}"), "").status, 403);
    ask(&mut redis, "DEL lock");
    destroy(&app, &holder);
}

mod slow {
    use super::*;

    #[test]
    fn the_largest_transaction_and_its_prefix_have_one_version() {
        let (_server, api, mut redis) = shared(&[]);
        let transact = |verb, count| {
            let all = (0..count).map(|at| operation(verb, &format!("p/{}/{at:05}", at % 2)));
            api.call("PUT", "txn", all.collect::<Value>()).status
        };
        assert_eq!(transact("set", CONSUL_OPERATIONS_MAX), 200);
        assert_eq!(transact("delete", CONSUL_OPERATIONS_MAX + 1), 413);
        assert_eq!(transact("delete-tree", CONSUL_TREE_OPERATIONS_MAX + 1), 413);
        let failing = json!([operation("delete-tree", "p/1"), operation("get", "p/1/00001")]);
        assert_eq!(api.call("PUT", "txn", failing).status, 409);

        let Value::Array(all) = api.get("kv/p?recurse").json() else { panic!("expected an array") };
        assert_eq!(all.len(), CONSUL_OPERATIONS_MAX);
        assert!(all.is_sorted_by_key(|it| it["Key"].as_str()));
        assert!(all.iter().all(|it| it["ModifyIndex"] == all[0]["ModifyIndex"]));
        assert_eq!(api.get("kv/p/?keys&separator=/").json(), json!(["p/0/", "p/1/"]));
        assert_eq!(api.call("DELETE", "kv/p/?recurse", "").json(), true);
        assert_eq!(ask(&mut redis, "DBSIZE"), ":0");
        let empty =
            api.put("txn", json!([operation("get-or-empty", "p")]))["Results"][0]["KV"].take();
        assert_eq!(
            json!([empty["Key"], empty["Value"], empty["ModifyIndex"]]),
            json!(["p", null, 0])
        );
    }
}
