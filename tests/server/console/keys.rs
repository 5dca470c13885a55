//! Browsing: the tree, scans, the pages of values, and live updates.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{Fixture, Session, decode, encode, hostile_names, names, set_string};
use crate::support::cluster::{Cluster, Place};
use crate::support::until;

/// Returns all keys under a prefix by opening every folder.
fn walk(session: &Session, database: u8, prefix: &[u8]) -> Vec<Vec<u8>> {
    let (mut keys, mut after) = (Vec::new(), Value::Null);
    loop {
        let request = json!({ "database": database, "prefix": encode(prefix), "after": after });
        let level = session.call("tree", request);
        for entry in level["entries"].as_array().unwrap() {
            after = entry["name"].clone();
            match entry["type"].is_null() {
                true => keys.extend(walk(session, database, &decode(&after))),
                false => keys.push(decode(&after)),
            }
        }
        if level["more"] == false {
            return keys;
        }
    }
}

/// Continues a scan to its end, and returns the keys of all responses.
fn scan(session: &Session, name: &str, pattern: &str) -> (Vec<Value>, u64) {
    let (mut keys, mut scanned, mut after) = (Vec::new(), 0, Value::Null);
    loop {
        let mut slice = session.call(name, json!({ "pattern": encode(pattern), "after": after }));
        keys.append(slice["keys"].as_array_mut().unwrap());
        scanned += slice["scanned"].as_u64().unwrap();
        after = slice["after"].take();
        if after.is_null() {
            return (keys, scanned);
        }
    }
}

fn fill(fixture: &mut Fixture, command: &str, count: usize, word: impl Fn(usize) -> String) {
    fixture.run(&format!("{command} {}", Vec::from_iter((0..count).map(word)).join(" ")));
}

#[test]
fn a_level_skips_large_folders_and_scans_use_small_pages() {
    let mut fixture = Fixture::start(&[]);
    fill(&mut fixture, "MSET", 5000, |n| format!("big:{n} v"));
    fill(&mut fixture, "MSET", 3, |n| format!("small/{n} {}", "v".repeat(1000 * (n + 1))));
    let session = fixture.session();
    session.call("tree", json!({ "prefix": "" }));
    fixture.run("CONFIG RESETSTAT");
    let level = session.call("tree", json!({ "prefix": "" }));
    let big = json!({ "name": encode("big:"), "keys": 100, "more": true });
    assert_eq!(level["entries"][0], big);
    let calls: String = fixture.query("INFO commandstats");
    assert!(["1,", "2,"].iter().any(|n| calls.contains(&format!("list:calls={n}"))), "{calls}");

    let (found, scanned) = scan(&session, "search", "*:1*");
    assert_eq!((found.len(), scanned), (1111, 5003));
    let (found, scanned) = scan(&session, "search", "small/[01]");
    assert_eq!((names(&found.into()), scanned), (vec!["small/0".into(), "small/1".into()], 3));
    let (mut largest, scanned) = scan(&session, "largest", "*");
    largest.sort_by_key(|key| key["size"].as_u64());
    let size: u64 = fixture.query("MEMORY USAGE small/2");
    let expected = json!({ "name": encode("small/2"), "type": "string", "size": size });
    assert_eq!((largest.last(), scanned), (Some(&expected), 5003));
}

/// Returns the first cell of each row on all pages of a key, and the size of the largest page.
fn read_all(session: &Session, key: &str) -> (Vec<Vec<u8>>, usize) {
    let (mut cells, mut most, mut cursor) = (Vec::new(), 0, json!(""));
    while !cursor.is_null() {
        let mut page = session.call("key", json!({ "key": encode(key), "cursor": cursor }));
        let rows = page["rows"].as_array().unwrap();
        cells.extend(rows.iter().map(|row| decode(&row[0]["bytes"])));
        (most, cursor) = (most.max(rows.len()), page["next"].take());
    }
    (cells, most)
}

/// Polls for changes, as the page does.
fn poll(session: &Session, cursor: &mut Value) -> Value {
    let mut reply = session.call("changes", json!({ "tree": true, "cursor": cursor }));
    *cursor = reply["cursor"].take();
    reply["keys"].take()
}

fn next_change(session: &Session, cursor: &mut Value) -> Value {
    until("a change arrives", || Some(poll(session, cursor)).filter(|keys| *keys != json!([])))
}

#[test]
fn changes_are_reported_and_a_flood_becomes_a_reset() {
    let mut fixture = Fixture::start(&[]);
    let (session, mut cursor) = (fixture.session(), json!(0));
    assert_eq!(poll(&session, &mut cursor), Value::Null, "a new watch starts with a reset");
    for (command, kind) in [("HSET k a b", json!("hash")), ("DEL k", Value::Null)] {
        fixture.run(command);
        // This request uses the connection of the watches, and must not discard their events.
        session.key("k");
        let expected = json!([{ "key": encode("k"), "type": kind }]);
        assert_eq!(next_change(&session, &mut cursor), expected);
    }
    fill(&mut fixture, "MSET", 5000, |n| format!("{n} v"));
    until("the flood resets", || poll(&session, &mut cursor).is_null().then_some(()));
    fixture.run("FLUSHDB");
    assert_eq!(next_change(&session, &mut cursor), Value::Null);
    assert_eq!(poll(&session, &mut json!(1)), Value::Null, "a lost response resets");
}

#[test]
fn a_session_on_a_follower_survives_a_failover() {
    let mut cluster = Cluster::prepare(3, 0, &["--fsync", "never"]);
    let consoles = [(); 3].map(|()| Place::free().client);
    (1..=3).for_each(|id| cluster.start_node_with(id, &["--console-listen", &consoles[id - 1]]));
    let (leader, follower) = (cluster.leader(), cluster.followers()[0]);
    let (session, mut cursor) = (Session::log_in(&consoles[follower - 1], &json!({})), json!(0));
    let write = |value| {
        until("it is saved", || (session.edit("k", set_string(value)).status == 200).then_some(()))
    };
    write("before");
    poll(&session, &mut cursor);
    cluster.kill(leader);
    let next = cluster.leader();
    write("after");
    assert_eq!(cluster.text(next).ask("GET k"), "VALUE after");
    assert_eq!(next_change(&session, &mut cursor)[0]["key"], encode("k"));
    assert_eq!(session.call("status.json", json!({}))["node"]["id"], follower);
}

mod slow {
    use super::*;

    #[test]
    fn the_tree_has_every_key_once_and_in_order() {
        let mut fixture = Fixture::start(&[]);
        fixture.run("SELECT 15");
        let mut keys = hostile_names();
        keys.extend([&b"a:"[..], b"a::", b"a:b", b"a;"].map(<[u8]>::to_vec));
        keys.extend((0..250).map(|n| [b"bin:\xff\xff", n.to_string().as_bytes()].concat()));
        keys.extend((0..450).map(|n| format!("f{}/{n}", n % 7).into_bytes()));
        keys.extend((0..250).map(|n| format!("g{n}").into_bytes()));
        keys.sort();
        keys.iter().for_each(|key| fixture.set(key, "v"));
        let session = fixture.session();
        assert!(walk(&session, 15, b"") == keys);
        assert_eq!(walk(&session, 0, b"").len(), 0);
        assert_eq!(session.call("databases", json!({})), json!({ "15": keys.len() }));
        assert_eq!(session.send("tree", json!({ "database": 16, "prefix": "" })).status, 422);
    }

    #[test]
    fn values_of_all_types_are_read_in_pages() {
        let mut fixture = Fixture::start(&[]);
        fill(&mut fixture, "HSET hash", 1050, |n| format!("{n} v"));
        fill(&mut fixture, "SADD set", 1050, |n| format!("m{n}"));
        fill(&mut fixture, "ZADD zset", 1050, |n| format!("{n} {n}"));
        fill(&mut fixture, "RPUSH list", 1050, |n| n.to_string());
        fill(&mut fixture, "ARMSET array", 1050, |n| format!("{} v", (n as u64) << 53));
        (0..1050).for_each(|_| fixture.run("XADD stream * a b"));
        let session = fixture.session();
        for key in ["hash", "set", "zset", "list", "array", "stream"] {
            let (page, (cells, most)) = (session.key(key), read_all(&session, key));
            assert_eq!((&page["type"], &page["length"]), (&json!(key), &json!(1050)));
            assert_eq!(BTreeSet::from_iter(cells).len(), 1050, "{key}");
            assert!(most < 300, "{key}: {most}");
        }
        let text = "a\u{20ac}".repeat(100_000) + &"\u{20ac}".repeat(100_000);
        fixture.set("text", &text);
        let (pages, _) = read_all(&session, "text");
        assert!(pages.len() == 3 && pages.iter().all(|page| str::from_utf8(page).is_ok()));
        assert!(pages.concat() == text.as_bytes());

        fill(&mut fixture, "RPUSH long", 2, |_| "x".repeat(1 << 20));
        let page = session.key("long");
        let cell = &page["rows"][0][0];
        assert_eq!((decode(&cell["bytes"]).len(), &cell["length"]), (256 << 10, &json!(1 << 20)));
        assert_eq!(page["next"], "1", "a page of long elements has few of them");
        for cursor in ["-1", "x", "99999999999999999999"] {
            let answer = session.send("key", json!({ "key": encode("list"), "cursor": cursor }));
            assert_eq!(answer.status, 400);
        }
    }

    #[test]
    fn a_poll_reports_a_missing_leader_to_a_user_without_info() {
        let (mut cluster, console) = (Cluster::prepare(2, 0, &["--fsync", "never"]), Place::free());
        cluster.start_node_with(1, &["--console-listen", &console.client]);
        cluster.start_node_with(2, &[]);
        cluster.leader();
        Session::log_in(&console.client, &json!({})).reply("ACL SETUSER reader on >pw ~* +@read");
        let reader =
            Session::log_in(&console.client, &json!({ "user": "reader", "password": "pw" }));
        assert_eq!(reader.send("status.json", json!({})).status, 403);
        let await_leader = |expected: bool| {
            until("the poll reports whether there is a leader", || {
                let reply = reader.call("changes", json!({ "tree": true, "cursor": 0 }));
                (reply["has_leader"] == expected && reply["live"] == expected).then_some(())
            });
        };
        await_leader(true);
        cluster.kill(2);
        await_leader(false);
        cluster.start_node_with(2, &[]);
        await_leader(true);
    }
}
