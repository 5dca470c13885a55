//! A session has exactly the permissions of its user, and is an ordinary client.

use std::fs;

use serde_json::json;

use super::{Fixture, Session, connect, decode, encode, names, post, set_string};
use crate::support::until;

#[test]
fn a_restricted_user_sees_no_other_key_names() {
    let mut fixture = Fixture::start(&[]);
    let app = fixture.user("app", "~app:* ~app:x:* %R~etc/* %W~secret* +@all -acl");
    let mut cursor = app.call("changes", json!({ "tree": true, "cursor": 0 }))["cursor"].take();
    fixture.run("CONFIG SET slowlog-log-slower-than 0");
    for command in ["SET secret:1 v", "LOCK secret:2 1000000 me", "MSET app:1 secret etc/1 v"] {
        fixture.run(command);
    }
    fixture.run("MGET secret:1 app:1");
    let mut own = connect(fixture.server.address());
    redis::cmd("AUTH").arg(&["app", "pw"]).exec(&mut own).unwrap();
    redis::cmd("LOCK").arg(&["app:2", "1000000", "me"]).exec(&mut own).unwrap();

    let slow = app.call("slow", json!({}));
    let commands = Vec::from_iter(slow.as_array().unwrap().iter().map(|entry| {
        let words = Vec::from_iter(entry["words"].as_array().unwrap().iter().map(decode));
        String::from_utf8(words.join(&b' ')).unwrap()
    }));
    assert!(commands.contains(&"MGET app:1".into()), "{commands:?}");
    assert!(!commands.concat().contains("secret"), "{commands:?}");
    let admin = fixture.session();
    until("both keys are hot", || {
        let mut reads = redis::pipe();
        (0..500).for_each(|_| _ = reads.cmd("MGET").arg(&["secret:1", "app:1"]));
        reads.exec(&mut fixture.redis).unwrap();
        let hot = names(&admin.call("hot", json!({})));
        ["secret:1", "app:1"].iter().all(|key| hot.iter().any(|it| it == key)).then_some(())
    });
    assert!(!names(&app.call("hot", json!({}))).concat().contains("secret"));

    assert_eq!(app.call("session", json!({}))["prefixes"], json!([encode("app:"), encode("etc/")]));
    for request in ["search", "largest"] {
        let mut found = names(&app.call(request, json!({ "pattern": encode("*") }))["keys"]);
        found.sort();
        assert!(
            found.iter().all(|key| !key.contains("secret")) && found[0] == "app:1",
            "{found:?}"
        );
    }
    assert_eq!(names(&app.call("locks", json!({}))["rows"]), ["app:2"]);
    let leases = app.call("leases", json!({}))["rows"].take();
    assert_eq!((leases.as_array().unwrap().len(), &leases[0]["user"]), (1, &json!("app")));
    let first = until("a change arrives", || {
        let mut reply = app.call("changes", json!({ "tree": true, "cursor": cursor }));
        cursor = reply["cursor"].take();
        reply["keys"].get(0).cloned()
    });
    assert_eq!(fixture.query::<Vec<redis::Value>>("ACL LOG").len(), 0, "browsing is not denied");
    assert!(!decode(&first["key"]).starts_with(b"secret"));
    assert_eq!(app.send("tree", json!({ "prefix": "" })).status, 403);
    assert_eq!(app.send("key", json!({ "key": encode("secret:1") })).status, 403);
    assert_eq!(app.edit("etc/1", set_string("x")).status, 403);
}

#[test]
fn a_session_is_listed_and_audited_with_the_browsers_address() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("audit.log");
    let mut fixture = Fixture::start(&["--audit-log-file", file.to_str().unwrap()]);
    let ada = fixture.user("ada", "~* +@all");
    assert_eq!(ada.edit("k", set_string("v")).status, 200);
    let clients: String = fixture.query("CLIENT LIST");
    let line = clients.lines().find(|line| line.contains("name=console")).expect(&clients);
    assert!(line.contains(" addr=127.0.0.") && line.contains(" user=ada"), "{line}");
    until("the write is audited", || {
        let text = fs::read_to_string(&file).ok()?;
        let words = [r#""user":"ada","address":"127.0.0."#, r#""command":"set","keys":["k"]"#];
        text.lines().any(|line| words.iter().all(|word| line.contains(word))).then_some(())
    });
}

#[test]
fn sessions_are_limited_per_user_and_in_total() {
    let mut fixture = Fixture::start(&[]);
    let log_in = |console: &str, user: usize| {
        post(console, "login", "", &json!({ "user": format!("u{user}") })).status
    };
    let sessions = Vec::from_iter((0..17).map(|_| fixture.session()));
    let statuses = [0, 1].map(|at| sessions[at].send("session", json!({})).status);
    assert_eq!(statuses, [401, 200], "the least recently used one has ended");
    (0..4).for_each(|user| fixture.run(&format!("ACL SETUSER u{user} on nopass")));
    (0..48).for_each(|login| assert_eq!(log_in(&fixture.console, login % 3), 200));
    assert_eq!(log_in(&fixture.console, 3), 503);
}

mod slow {
    use super::*;

    #[test]
    fn a_reader_can_browse_but_not_edit() {
        let mut fixture = Fixture::start(&[]);
        fixture.run("SET k v");
        for rules in ["~* +@read", "~* +@read +@write", "~* +@read +@transaction"] {
            let reader = fixture.user("reader", &format!("-@all {rules}"));
            assert_eq!(names(&reader.call("tree", json!({ "prefix": "" }))["entries"]), ["k"]);
            assert_eq!(
                reader.key("k")["may"],
                json!({ "edit": false, "expire": false, "rename": false, "delete": false })
            );
            assert_eq!(reader.edit("k", set_string("x")).status, 403, "{rules}");
            assert_eq!(reader.key("k")["rows"][0][0]["bytes"], encode("v"));
            for request in ["hot", "slow", "status.json"] {
                assert_eq!(reader.send(request, json!({})).status, 403, "{request}");
            }
            fixture.run("ACL DELUSER reader");
        }
    }

    #[test]
    fn a_session_ends_by_logout_and_by_any_change_of_its_user() {
        let mut fixture = Fixture::start(&[]);
        let status = |session: &Session| session.send("session", json!({})).status;
        let ada = fixture.user("ada", "~* +@all");
        ada.call("logout", json!({}));
        assert_eq!(status(&ada), 401);
        until("its connections close", || {
            (!fixture.query::<String>("CLIENT LIST").contains("user=ada")).then_some(())
        });
        let anonymous = fixture.session();
        for change in ["SETUSER ada >other", "SETUSER ada -get", "SETUSER ada off", "DELUSER ada"] {
            let ada = fixture.user("ada", "");
            fixture.run(&format!("ACL {change}"));
            until(change, || (status(&ada) == 401).then_some(()));
        }
        assert_eq!(status(&anonymous), 200, "other users are not affected");
        let wrong = json!({ "user": "ada", "password": "pw" });
        assert_eq!(post(&fixture.console, "login", "", &wrong).status, 401);
        fixture.run("ACL SETUSER default >pw");
        until("a password is needed", || (status(&anonymous) == 401).then_some(()));
        assert_eq!(post(&fixture.console, "login", "", &json!({})).status, 401);
    }
}
