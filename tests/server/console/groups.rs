//! All groups of a sharded store in one view.

use serde_json::json;

use super::{Session, decode, encode, line, names, set_string};
use crate::support::certificates::Certificates;
use crate::support::ports::free_address;
use crate::support::store::{Group, Store, keys_in};
use crate::support::until;

const UPPER: &str = "8192-16383";

/// Starts two separate groups, and logs in to the console of the first.
fn launch(flags: &[&str]) -> (Store, Session) {
    let (mut store, console) = (Store::launch(&[], &[]), free_address());
    let flags = [flags, &["--fsync", "never"]].concat();
    store.push(Group::launch(1, &[&flags[..], &["--console-listen", &console]].concat()));
    store.push(Group::launch(1, &flags));
    store.root().leader();
    (store, Session::log_in(&console, &json!({})))
}

/// Splits the store, and creates a key in each group.
fn split(store: &Store, session: &Session) -> [String; 2] {
    store.join(2);
    store.move_slots(UPPER, 2);
    let keys = [("0-8191", "app:a"), (UPPER, "app:b")];
    let keys = keys.map(|(slots, prefix)| keys_in(slots, prefix).next().unwrap());
    keys.iter().for_each(|key| assert_eq!(session.edit(key, set_string("v")).status, 200));
    keys
}

#[test]
fn a_session_browses_and_changes_all_groups() {
    let (store, session) = launch(&[]);
    let many = Vec::from_iter((0..1500).map(|number| format!("k:{number:04}")));
    session.reply(&format!("MSET {} v", many.join(" v ")));
    let poll = json!({ "tree": true, "cursor": 0 });
    session.call("changes", poll.clone());
    // The test's own connection uses the text protocol.
    let unaware = store.root().shard_status(1).unaware_clients;
    assert!(unaware.iter().all(|it| it.ends_with("kind=text")), "{unaware:?}");
    let keys @ [_, remote] = &split(&store, &session);
    assert!(session.call("changes", poll)["keys"].is_null());
    assert_eq!(session.call("groups", json!({})), json!({ "own": 1, "groups": [1, 2] }));
    assert_eq!(session.all_keys(), [&keys[..], &many].concat());
    until("the moved keys count once", || {
        (session.call("databases", json!({})) == json!({ "0": 1502 })).then_some(())
    });
    assert_eq!(names(&session.call("tree", json!({ "prefix": "" }))["entries"]), ["app:", "k:"]);
    assert_eq!(session.call("command", line(&format!("GET {remote}")))["in_group"], 2);
    assert_eq!(
        session.call("key", json!({ "key": encode(remote), "database": 1 }))["type"],
        "none"
    );
    let both = session.call("command", line(&format!("MGET {}", keys.join(" "))));
    assert!(both["reply"]["error"].as_str().unwrap().starts_with("CROSSSLOT"), "{both}");
    for (to, status) in [("app:other".to_owned(), 422), (format!("app:{{{remote}}}"), 200)] {
        let rename = json!({ "action": "rename", "to": encode(to) });
        assert_eq!(session.edit(remote, rename).status, status);
    }
    let preview = session.call("preview", json!({ "pattern": encode("app:*") }));
    assert_eq!(session.call("delete", preview)["deleted"], 2);
    assert_eq!(session.all_keys(), many);
    keys.iter().for_each(|key| _ = session.reply(&format!("LOCK {key} 1000000 me")));
    assert_eq!(names(&session.call("locks", json!({}))["rows"]), keys);
}

#[test]
fn a_group_that_is_silent_or_down_is_reported() {
    let (mut store, session) = launch(&[]);
    let keys = split(&store, &session);
    let all = json!({ "pattern": encode("*"), "prefix": "" });
    let preview = session.call("preview", all.clone());
    let is_live =
        |session: &Session| session.call("changes", json!({ "cursor": 0 }))["live"] == true;
    assert!(is_live(&session));
    let assert_missing = |session: &Session| {
        assert!(!is_live(session));
        for route in ["tree", "search", "largest", "preview", "locks"] {
            assert_eq!(session.call(route, all.clone())["missing"][0]["group"], 2, "{route}");
        }
        assert!(session.call("databases", json!({})).is_null());
        assert_eq!(session.send("key", json!({ "key": encode(&keys[1]) })).status, 503);
        assert_eq!(session.all_keys(), keys[..1]);
    };
    store.group(2).pause(1);
    assert_missing(&Session::log_in(&session.console, &json!({})));
    store.group_mut(2).kill(1);
    assert_missing(&session);
    let outcome = session.call("delete", preview);
    assert_eq!([&outcome["deleted"], &outcome["failed"]], [1, 1]);
    store.group_mut(2).start_node(1);
    until("the group is back", || (session.all_keys() == keys[1..]).then_some(()));
    assert!(is_live(&session));
}

mod slow {
    use super::*;

    #[test]
    fn a_preview_during_slot_moves_is_complete_or_reports_a_gap() {
        let (store, session) = launch(&[]);
        let keys = split(&store, &session);
        let is_complete = || {
            let preview = session.call("preview", json!({ "pattern": encode("*") }));
            assert!(names(&preview["keys"]) == keys || preview["missing"].is_array(), "{preview}");
            preview["missing"].is_null()
        };
        std::thread::scope(|scope| {
            let moves = scope.spawn(move || {
                [1, 2, 1, 2, 1, 2].into_iter().for_each(|to| store.move_slots(UPPER, to));
                store
            });
            while !moves.is_finished() {
                is_complete();
            }
            let _store = moves.join().unwrap();
            until("the preview is complete", || is_complete().then_some(()));
        });
    }

    #[test]
    fn another_group_applies_the_permissions_of_the_sessions_user() {
        let certificates = Certificates::new();
        let flags = [certificates.flags("node"), vec!["--tls".into(), "optional".into()]].concat();
        let (store, anonymous) = launch(&Vec::from_iter(flags.iter().map(String::as_str)));
        let keys = split(&store, &anonymous);
        let secret = keys_in(UPPER, "secret").next().unwrap();
        anonymous.reply(&format!("SET {secret} v"));
        // The nodes' certificate has this name.
        anonymous.reply("ACL SETUSER localhost on >pw ~* +@all");
        anonymous.reply("ACL SETUSER app on >pw %R~app:* +@all -@admin");
        let app = Session::log_in(&anonymous.console, &json!({ "user": "app", "password": "pw" }));
        until("both groups have the user", || (app.all_keys() == keys).then_some(()));
        assert_eq!(app.edit(&keys[1], set_string("x")).status, 403);
        assert_eq!(app.send("key", json!({ "key": encode(secret) })).status, 403);
        assert_eq!(app.send("clients", json!({ "group": 2 })).status, 403);
        let whoami = json!({ "words": [encode("ACL"), encode("WHOAMI")], "group": 2 });
        for (session, user) in [(&app, "app"), (&anonymous, "default")] {
            let reply = &session.call("command", whoami.clone())["reply"];
            assert_eq!(decode(&reply["bytes"]), user.as_bytes());
        }
        anonymous.reply("ACL SETUSER app resetkeys");
        until("the session ends", || {
            (app.send("command", whoami.clone()).status == 401).then_some(())
        });
    }
}
