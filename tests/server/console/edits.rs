//! Edits are conditional on the stamp, and change nothing else.

use serde_json::{Value, json};

use super::{Fixture, encode, set_string};

fn change(action: &str, name: &str, value: &str) -> Value {
    json!({ "action": action, "name": encode(name), "value": encode(value), "index": 1 })
}

#[test]
fn every_change_needs_the_current_version() {
    let mut fixture = Fixture::start(&[]);
    let session = fixture.session();
    let expire = json!({ "action": "expire", "ms": 1_000_000 });
    for (setup, change, read, expected) in [
        ("SET k a", set_string("b"), "MGET k", "b"),
        ("SET k a", json!({ "action": "delete" }), "KEYS *", ""),
        ("SET k a", expire, "MGET k", "a"),
        ("HSET k a 1", change("add_field", "b", "2"), "HMGET k a b", "1 2"),
        ("HSET k a 1", change("set_field", "a", "2"), "HVALS k", "2"),
        ("HSET k a 1 b 2", change("remove_field", "a", ""), "HKEYS k", "b"),
        ("SADD k a", change("add_member", "b", ""), "SORT k ALPHA", "a b"),
        ("SADD k a b", change("remove_member", "a", ""), "SMEMBERS k", "b"),
        ("ZADD k 1 a", change("add_score", "b", "0"), "ZRANGE k 0 -1", "b a"),
        ("ZADD k 1 a 2 b", change("set_score", "a", "3"), "ZRANGE k 0 -1", "b a"),
        ("ZADD k 1 a 2 b", change("remove_score", "a", ""), "ZRANGE k 0 -1", "b"),
        ("RPUSH k a", change("add_item", "", "b"), "LRANGE k 0 -1", "a b"),
        ("RPUSH k a b", change("set_item", "", "c"), "LRANGE k 0 -1", "a c"),
        ("RPUSH k a a b a", change("remove_item", "", ""), "LRANGE k 0 -1", "a b a"),
    ] {
        fixture.run("DEL k");
        fixture.run(setup);
        let stamp = session.key("k")["stamp"].take();
        for stale in [0, stamp.as_u64().unwrap() - 1] {
            assert_eq!(session.edit_at("k", &json!(stale), change.clone()).status, 409, "{change}");
        }
        assert_eq!(session.key("k")["stamp"], stamp);
        assert_eq!(session.edit_at("k", &stamp, change.clone()).status, 200, "{change}");
        assert_ne!(session.key("k")["stamp"], stamp);
        assert_eq!(fixture.query::<Vec<String>>(read).join(" "), expected, "{change}");
    }
    fixture.run("XADD s 1-1 a b");
    assert_eq!(session.edit("s", change("add_entry", "c", "d")).status, 200);
    assert_eq!(session.edit("s", change("remove_entry", "1-1", "")).status, 200);
    assert_eq!(session.key("s")["rows"][0][1]["bytes"], encode("c"));
}

#[test]
fn invalid_changes_leave_the_key_and_the_session_intact() {
    let mut fixture = Fixture::start(&[]);
    let session = fixture.session();
    fixture.run("ZADD k 1 a");
    let stamp = session.key("k")["stamp"].take();
    for (change, status) in [
        (change("set_score", "a", "many"), 422),
        (change("add_score", "a", "2"), 422),
        (change("add_item", "", "a"), 422),
        (json!({ "action": "expire", "ms": u64::MAX }), 422),
        (json!({ "action": "expire", "ms": 0 }), 400),
        (json!({ "action": "set_string", "value": "not base64" }), 400),
    ] {
        assert_eq!(session.edit("k", change.clone()).status, status, "{change}");
        assert_eq!(session.key("k")["stamp"], stamp, "{change}");
    }
    let long = json!({ "key": encode([0; 65_536]), "cursor": 0 });
    assert_eq!(session.send("changes", long).status, 400);
}

#[test]
fn an_edit_keeps_ttls_and_the_lease() {
    let mut fixture = Fixture::start(&[]);
    let (session, other) = (fixture.session(), fixture.user("other", "~* +@all -@admin"));
    let lease: u64 = fixture.query("LEASE GRANT 1000000");
    fixture.run("SET k a EX 1000");
    fixture.run(&format!("LEASE ATTACH {lease} k"));
    let expiry: u64 = fixture.query("PEXPIRETIME k");
    assert_eq!(session.edit("k", set_string("b")).status, 200);
    assert_eq!(fixture.query::<u64>("PEXPIRETIME k"), expiry);
    assert_eq!(session.edit("k", json!({ "action": "expire" })).status, 200);
    let refused = other.edit("k", set_string("c"));
    assert!(refused.status == 403 && refused.body.contains("would detach"), "{refused:?}");
    let page = session.key("k");
    assert_eq!((&page["lease"], &page["ttl_ms"]), (&json!(lease), &Value::Null));
    assert_eq!(fixture.query::<String>("GET k"), "b");

    fixture.run("LOCK lock 1000000 me");
    assert_eq!(other.edit("lock", set_string("you")).status, 200);
    assert_eq!(session.key("lock")["is_lock"], true);

    fixture.run("HSETEX h EX 1000 FIELDS 1 a 1");
    assert_eq!(session.edit("h", change("set_field", "a", "2")).status, 200);
    assert!(fixture.query::<Vec<i64>>("HTTL h FIELDS 1 a")[0] > 0);
}

#[test]
fn one_page_of_a_long_string_can_be_replaced() {
    let mut fixture = Fixture::start(&[]);
    let mut text = crate::support::resp::numbered('a', 600_000);
    fixture.set("k", &text);
    let change = json!({ "action": "set_string", "value": encode("new"), "range": [9, 262_144] });
    assert_eq!(fixture.session().edit("k", change).status, 200);
    text.replace_range(9..262_144, "new");
    assert!(fixture.query::<String>("GET k") == text);
}

#[test]
fn a_rename_overwrites_only_the_version_that_was_confirmed() {
    let mut fixture = Fixture::start(&[]);
    fixture.run("MSET a:1 one a:2 two");
    fixture.run("LOCK a:lock 1000000 me");
    let lease: u64 = fixture.query("LEASE GRANT 1000000");
    fixture.run(&format!("LEASE ATTACH {lease} a:1"));
    let session = fixture.user("app", "~a:* +@all");
    let rename = |to| json!({ "action": "rename", "to": encode(to) });
    for (to, status) in [("a:2", 412), ("a:1", 422), ("a:lock", 422), ("b", 403)] {
        assert_eq!(session.edit("a:1", rename(to)).status, status, "{to}");
    }
    let session = fixture.session();
    assert_eq!(session.edit("a:lock", rename("a:3")).status, 422);
    assert_eq!(session.edit("a:1", rename("a:3")).status, 200);
    let mut overwrite = rename("a:2");
    overwrite["replaces"] = session.key("a:2")["stamp"].take();
    fixture.run("SET a:2 newer");
    assert_eq!(session.edit("a:3", overwrite.clone()).status, 409);
    overwrite["replaces"] = session.key("a:2")["stamp"].take();
    assert_eq!(session.edit("a:3", overwrite).status, 200);
    assert_eq!(fixture.query::<String>("GET a:2"), "one");
    assert_eq!(session.key("a:2")["lease"], lease);
}

#[test]
fn a_swapped_key_with_the_same_version_is_not_changed() {
    let mut fixture = Fixture::start(&[]);
    for line in ["MULTI", "SELECT 1", "SET k unseen", "SELECT 0", "SET k shown", "EXEC"] {
        fixture.run(line);
    }
    let session = fixture.session();
    let shown = session.key("k");
    let preview = session.call("preview", json!({ "pattern": encode("k") }));
    fixture.run("SWAPDB 0 1");
    fixture.run("SET source v");

    assert_eq!(session.call("delete", preview)["changed"], 1);
    for change in [set_string("new"), json!({ "action": "rename", "to": encode("free") })] {
        assert_eq!(session.edit_at("k", &shown["stamp"], change).status, 409);
    }
    let overwrite = json!({ "action": "rename", "to": encode("k"), "replaces": shown["stamp"] });
    assert_eq!(session.edit("source", overwrite).status, 409);

    let newer = session.call("key", json!({ "key": encode("k"), "known": shown["stamp"] }));
    assert_eq!(newer["version"], shown["version"]);
    assert_eq!(newer["rows"][0][0]["bytes"], encode("unseen"));
    assert_eq!(session.edit_at("k", &newer["stamp"], set_string("new")).status, 200);
}
