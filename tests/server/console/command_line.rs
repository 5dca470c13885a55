//! The command line, and the list of clients.

use serde_json::{Value, json};

use super::{Fixture, Session, connect, decode, encode, line};
use crate::support::cluster::Cluster;
use crate::support::ports::free_address;
use crate::support::until;

#[test]
fn replies_keep_their_types_and_are_bounded() {
    let fixture = Fixture::start(&[]);
    let session = fixture.session();
    assert_eq!(session.reply("SET k v"), json!({ "status": "OK" }));
    assert_eq!(session.reply("MGET k absent"), json!([{ "bytes": "dg==", "length": 1 }, null]));
    assert_eq!(session.reply("INCRBY n 9007199254740993")["integer"], "9007199254740993");
    for wrong in ["GET", "NOSUCH x", "LPOP k", "EVAL x 9 k", ""] {
        assert!(session.reply(wrong)["error"].is_string(), "{wrong}");
    }
    let elsewhere = json!({ "words": [encode("GET"), encode("k")], "database": 1 });
    assert_eq!(session.call("command", elsewhere)["reply"], Value::Null);
    for body in
        [json!({ "words": [] }), json!({ "words": ["!"] }), json!({ "words": [""], "group": 2 })]
    {
        assert_eq!(session.send("command", body).status, 400);
    }
    session.reply(&format!("RPUSH list{}", " x".repeat(5000)));
    for long in ["LRANGE list 0 -1", "COMMAND DOCS"] {
        assert_eq!(session.call("command", line(long))["cut"], true, "{long}");
    }
    session.reply("SETRANGE k 999999 x");
    let long = session.reply("GET k");
    assert_eq!((decode(&long["bytes"]).len(), &long["length"]), (256 << 10, &json!(1_000_000)));
}

#[test]
fn no_command_changes_or_blocks_the_session() {
    let mut fixture = Fixture::start(&[]);
    let app = fixture.user("app", "~app:* &* +@all -set");
    let refused = "AUTH default x,hello 3,RESET,QUIT,SELECT 1,MULTI,SUBSCRIBE c,MONITOR,\
        CLIENT reply OFF,WAIT 1 0";
    for command in refused.split(',') {
        assert!(app.reply(command).to_string().contains("not available"), "{command}");
    }
    assert_eq!(app.send("command", line("BLPOP app:jobs 0")).status, 504);
    until("the pop is cancelled", || {
        (!fixture.query::<String>("CLIENT LIST").contains("blpop")).then_some(())
    });
    fixture.run("RPUSH app:jobs 1");
    assert_eq!(app.key("app:jobs")["length"], 1);
    for denied in ["GET other", "SET app:k v"] {
        assert!(app.reply(denied).to_string().contains("NOPERM"), "{denied}");
    }
    let commands = app.call("commands", json!({}));
    let find = |name| commands["rows"].as_array().unwrap().iter().find(|it| it["name"] == name);
    assert_eq!(find("MGET").unwrap()["syntax"], "key [key ...]");
    assert_eq!(["CLIENT LIST", "SET", "MULTI"].map(|it| find(it).is_some()), [true, false, false]);
}

#[test]
fn passwords_are_marked_and_not_logged() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("audit.log");
    let mut fixture = Fixture::start(&["--audit-log-file", file.to_str().unwrap()]);
    fixture.run("CONFIG SET slowlog-log-slower-than 0");
    let session = fixture.session();
    for command in ["AUTH hunter2", "ACL SETUSER ada >hunter2", "CONFIG SET requirepass hunter2"] {
        assert_eq!(session.call("command", line(command))["secret"], true, "{command}");
    }
    assert_eq!(session.call("command", line("SET last v"))["secret"], false);
    for (command, is_unknown) in [("AUHT word", true), ("ACL STEUSER ada", true), ("GET", false)] {
        assert_eq!(session.call("command", line(command))["unknown"], is_unknown, "{command}");
    }
    let audit = until("the audit log is written", || {
        std::fs::read_to_string(&file).ok().filter(|text| text.contains("last"))
    });
    let logs = format!("{audit}{:?}", fixture.query::<redis::Value>("SLOWLOG GET 100"));
    assert!(!logs.contains("hunter2"), "{logs}");
}

#[test]
fn only_the_listed_client_is_disconnected() {
    let mut fixture = Fixture::start(&[]);
    let (admin, app) = (fixture.session(), fixture.user("app", "~* +@all -@admin"));
    let mut worker = connect(fixture.server.address());
    redis::cmd("CLIENT").arg(&["SETNAME", "worker"]).exec(&mut worker).unwrap();
    let own = &admin.call("clients", json!({}))["rows"][0];
    assert_eq!((&own["is_own"], &own["command"]), (&json!(true), &json!("client|list")));
    let list = admin.call("clients", json!({ "filter": "worker" }));
    let row = &list["rows"][0];
    assert_eq!(json!([list["total"], row["name"], row["is_own"]]), json!([1, "worker", false]));
    for request in ["clients", "disconnect"] {
        assert_eq!(app.send(request, row.clone()).status, 403);
    }
    for id in [&row["id"], &json!("x")] {
        let other = json!({ "id": id, "address": "127.0.0.1:1" });
        assert_eq!(admin.send("disconnect", other).status, 422);
    }
    redis::cmd("PING").exec(&mut worker).unwrap();
    admin.call("disconnect", row.clone());
    until("the client is disconnected", || redis::cmd("PING").exec(&mut worker).err());
}

#[test]
fn a_client_of_another_node_is_listed_with_that_node() {
    let (mut cluster, console) = (Cluster::prepare(3, 0, &[]), free_address());
    cluster.start_node(1);
    cluster.start_node_with(2, &["--console-listen", &console]);
    cluster.start_node(3);
    cluster.leader();
    cluster.wait_until_applied(&[2]);
    let session = Session::log_in(&console, &json!({}));
    for node in 1..=3 {
        let (mut worker, name) = (connect(cluster.address(node)), format!("worker{node}"));
        redis::cmd("CLIENT").arg("SETNAME").arg(&name).exec(&mut worker).unwrap();
        let row = until("the client is listed", || {
            session.call("clients", json!({ "filter": name }))["rows"].get(0).cloned()
        });
        assert_eq!(row["other_node"], json!((node != 2).then_some(node)));
        assert_eq!(session.send("disconnect", row).status == 200, node == 2);
    }
}
