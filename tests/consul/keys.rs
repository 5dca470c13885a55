//! Keys, transactions and locks, and what other protocols do to them.

use serde_json::json;

use crate::harness::cluster;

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
