//! The behaviour of each port in a sharded store.

use std::collections::BTreeSet;

use kvorum::client::{Connection, Reply, Value};
use kvorum_protocol::binary::{PREFACE, RequestHead, decode_response, encode_request, frame_bytes};
use kvorum_protocol::command::Call;
use kvorum_protocol::shards::{CROSS_SLOT, Handover, Message as _, Status};
use kvorum_protocol::{LogIndex, Read, Request, Response, SnapshotRead, Watch};

use super::STABLE;
use crate::support::client::Raw;
use crate::support::ports::free_address;
use crate::support::redis::Redis;
use crate::support::resp::{Resp, ask};
use crate::support::store::{Group, Store};
use crate::support::{deadline, http, tool, until};

/// The slot of `foo`. That of `bar` is 5061, which no test moves.
const FOO: &str = "12182";

#[track_caller]
pub fn expect(client: &mut Resp, steps: &[(&str, &str)]) {
    for (command, start) in steps {
        let reply = ask(client, command);
        assert!(reply.starts_with(start), "{command}: expected {start}, got {reply}");
    }
}

fn call(line: &str) -> Vec<u8> {
    let mut call = Vec::new();
    Call::encode(0, line.split(' ').map(str::as_bytes).collect::<Vec<_>>().into_iter(), &mut call);
    call
}

fn request(connection: &mut Connection, request: &Request<'_>) -> Reply {
    connection.call(RequestHead::default(), request, deadline()).unwrap()
}

fn read(connection: &mut Connection, line: &str) -> Reply {
    request(connection, &Request::Read(Read::Call(Call::trusted(&call(line)))))
}

pub fn status(connection: &mut Connection) -> Status {
    let Reply::Value { value, .. } = read(connection, "SHARD STATUS") else { panic!("an error") };
    Status::decode(Value::decode(&value).unwrap().as_bytes().unwrap()).unwrap()
}

#[track_caller]
fn error_of(reply: Reply) -> String {
    let Reply::Error { message, .. } = reply else { panic!("expected an error, got {reply:?}") };
    message
}

/// A binary connection with one watch.
struct Watcher(Raw);

impl Watcher {
    fn start(address: &str, prefix: &str, is_whole_key: bool, is_aware: bool) -> Watcher {
        let (mut bytes, aware) = (PREFACE.to_vec(), call("SHARD AWARE"));
        let watch = Watch { database: 0, prefix: prefix.as_bytes(), is_whole_key, from: None };
        let first = Request::Read(Read::Call(Call::trusted(&aware)));
        for request in [if is_aware { first } else { Request::Ping }, Request::Watch(watch)] {
            encode_request(&mut bytes, &RequestHead::default(), &request);
        }
        let mut watcher = Watcher(Raw::connect(address));
        watcher.0.send(&bytes);
        watcher.0.bytes(PREFACE.len());
        watcher.next();
        assert_eq!(watcher.next(), "watching");
        watcher
    }

    /// Describes the next response other than a progress notification.
    fn next(&mut self) -> String {
        let mut frame = Vec::new();
        while decode_response(&frame).unwrap().is_none() {
            frame.extend(self.0.bytes(frame_bytes(&frame).saturating_sub(frame.len()).max(1)));
        }
        match decode_response(&frame).unwrap().unwrap().0.response {
            Response::Progress { .. } => self.next(),
            Response::Watching { .. } => "watching".into(),
            Response::Changed(_) => "changed".into(),
            Response::Error { message, .. } => message.into(),
            Response::Value { value: reply, .. } | Response::Reply { reply, .. } => {
                let value = Value::decode(reply).unwrap();
                let handover = value.as_bytes().and_then(|bytes| Handover::decode(bytes).ok());
                format!("handover {}", handover.unwrap_or_default().order.slots)
            }
            other => format!("{other:?}"),
        }
    }
}

#[test]
fn the_replies_about_a_shard_have_the_shape_of_those_of_redis() {
    let directory = tempfile::tempdir().unwrap();
    let (nodes, bus) = (directory.path().join("nodes.conf"), free_address());
    let options = format!(
        "--cluster-enabled yes --cluster-announce-ip 127.0.0.1 --cluster-port {}",
        bus.rsplit_once(':').unwrap().1
    );
    let mut options: Vec<&str> = options.split(' ').collect();
    options.extend(["--cluster-config-file", nodes.to_str().unwrap()]);
    let redis = Redis::start(&options);
    let mut theirs = Resp::connect(&redis.address().to_string());
    expect(&mut theirs, &[("CLUSTER ADDSLOTSRANGE 0 99", "+OK")]);
    let store = Store::start(&[1, 1]);
    store.move_slots("0-99", 2);
    let mut ours = store.group(2).cluster_client();
    // Keeps the words, and drops ids, numbers and the length of the outer value.
    let shape = |client: &mut Resp, command| {
        let reply = ask(client, command).replace("$8 hostname $0  ", "").replace("*16 ", "*14 ");
        let words = reply.split_whitespace().skip(1).map(|word| match word.as_bytes() {
            id if id.len() == 40 => "id".to_owned(),
            [b'*', ..] => word.to_owned(),
            _ => word.replace(char::is_numeric, ""),
        });
        words.collect::<Vec<_>>().join(" ")
    };
    for command in ["CLUSTER SLOTS", "CLUSTER SHARDS", "CLUSTER NODES"] {
        let (ours, theirs) = (shape(&mut ours, command), shape(&mut theirs, command));
        assert!(ours.contains(&theirs), "{command}:\n{ours}\n{theirs}");
    }
}

#[test]
fn clients_that_do_not_route_get_no_partial_result() {
    let store = Store::start(&[1, 1]);
    let (root, other) = (store.root().node(1), store.group(2).address(1));
    let (mut resp, mut text, mut old) = (Resp::connect(root.address()), root.text(), root.binary());
    // The test's helpers have read a key, and `kvorum shard add` has not.
    assert_eq!(status(&mut old).unaware_clients, ["addr=127.0.0.1 name= kind=text"]);
    expect(&mut resp, &[("CLIENT SETNAME shop", "+OK"), ("MSET foo 1 bar 2", "+OK")]);
    expect(&mut resp, &[("DBSIZE", ":2")]);
    expect(&mut store.root().cluster_client(), &[("CLIENT SETNAME new", "+OK"), ("GET bar", "$1")]);
    assert_eq!(status(&mut old).unaware_clients[1..], ["addr=127.0.0.1 name=shop kind=resp"]);
    store.move_key("foo", 2);

    let (moved, cross_slot) = (format!("MOVED {FOO} {other}"), format!("-{CROSS_SLOT}"));
    for command in ["GET foo", "SET foo 1", "WATCH foo", "BLPOP foo 0", "SSUBSCRIBE foo"] {
        assert_eq!(ask(&mut resp, command), format!("-{moved}"), "{command}");
    }
    for command in ["DBSIZE", "SCAN 0", "KEYS *", "RANDOMKEY", "FLUSHALL", "EVAL return 0"] {
        expect(&mut resp, &[(command, "-SHARDED ")]);
    }
    expect(&mut resp, &[("MGET bar baz", &cross_slot), ("EVAL return 1 bar", "$-1")]);
    expect(&mut resp, &[("MULTI", "+OK"), ("SET bar 3", "+QUEUED"), ("EXEC", "-EXECABORT")]);
    expect(
        &mut resp,
        &[("MULTI", "+OK"), ("SET foo 1", "+QUEUED"), ("EXEC", &format!("-{moved}"))],
    );
    expect(&mut resp, &[("GET bar", "$1 2"), ("PING", "+PONG")]);

    assert_eq!(text.ask("GET foo"), format!("ERROR BAD_REQUEST {moved}"));
    assert_eq!(text.ask("GET bar"), "VALUE 2");
    for line in ["LIST b", "WATCH b"] {
        assert!(text.ask(line).starts_with("ERROR BAD_REQUEST SHARDED "), "{line}");
    }

    let backup =
        Request::SnapshotRead(SnapshotRead { index: LogIndex(0), offset: 0, bytes_max: 1 });
    for (reply, start) in [
        (read(&mut old, "GET foo"), &*moved),
        (read(&mut old, "DBSIZE"), "SHARDED "),
        (request(&mut old, &backup), "SHARDED "),
    ] {
        let message = error_of(reply);
        assert!(message.starts_with(start) && message.contains("upgrade"), "{message}");
    }
    read(&mut old, "SHARD AWARE");
    assert_eq!(error_of(read(&mut old, "GET foo")), moved);
    assert!(matches!(read(&mut old, "DBSIZE"), Reply::Value { value, .. } if value == b":1\r\n"));
}

#[test]
fn a_handover_redirects_the_clients_that_wait() {
    let store = Store::start(&[1, 1]);
    let (root, target) = (store.root(), store.group(2));
    let [mut control, mut pop, mut read, mut stays, mut subscriber, mut cache, mut transaction] =
        std::array::from_fn(|_| root.cluster_client());
    pop.send(&["BLPOP", "{foo}list", "0"]);
    read.send(&["XREAD", "BLOCK", "0", "STREAMS", "{foo}stream", "$"]);
    stays.send(&["BLPOP", "bar", "0"]);
    expect(&mut subscriber, &[("SSUBSCRIBE foo", "*3"), ("SSUBSCRIBE bar", "*3")]);
    expect(&mut control, &[("SET foo 1", "+OK")]);
    expect(&mut cache, &[("HELLO 3", "%"), ("CLIENT TRACKING ON", "+OK"), ("GET foo", "$1 1")]);
    expect(&mut transaction, &[("WATCH foo", "+OK"), ("MULTI", "+OK"), ("INCR foo", "+QUEUED")]);
    until("three clients are blocked", || {
        ask(&mut control, "INFO clients").contains("blocked_clients:3").then_some(())
    });
    store.move_key("foo", 2);

    let moved = format!("-MOVED {FOO} {} ", target.cluster_port(1));
    assert_eq!([pop.next(), read.next()], [moved.as_str(); 2]);
    assert_eq!(subscriber.next(), "*3 $12 sunsubscribe $3 foo :1 ");
    assert_eq!(cache.next(), ">2 $10 invalidate _ ");
    expect(&mut control, &[("RPUSH bar x", ":1"), ("SPUBLISH bar m", ":1")]);
    assert_eq!(stays.next(), "*2 $3 bar $1 x ");
    assert_eq!(subscriber.next(), "*3 $8 smessage $3 bar $1 m ");

    expect(&mut target.cluster_client(), &[("SET foo 5", "+OK")]);
    store.move_key("foo", 1);
    expect(&mut transaction, &[("EXEC", "*-1"), ("GET foo", "$1 5")]);
}

#[test]
fn a_handover_is_marked_in_aware_watches_and_ends_the_others() {
    let store = Store::start(&[1, 1]);
    let (root, target) = (store.root().address(1), store.group(2).address(1));
    let mut aware =
        [Watcher::start(root, "f", false, true), Watcher::start(target, "foo", true, true)];
    let mut prefix = Watcher::start(root, "f", false, false);
    let [mut key, mut other_key] = ["foo", "bar"].map(|key| Watcher::start(root, key, true, false));
    let mut text = store.root().text(1);
    assert!(text.ask("WATCH f").starts_with("WATCHING"));
    expect(&mut Resp::connect(root), &[("SET foo 1", "+OK")]);
    store.move_key("foo", 2);
    expect(&mut Resp::connect(root), &[("SET bar 1", "+OK")]);
    expect(&mut Resp::connect(target), &[("SET foo 2", "+OK")]);

    let handover = format!("handover {FOO}");
    assert_eq!([aware[0].next(), aware[0].next()], ["changed", &handover]);
    assert_eq!([aware[1].next(), aware[1].next()], [&handover, "changed"]);
    assert_eq!([prefix.next(), key.next(), other_key.next()], ["changed"; 3]);
    assert!(prefix.next().starts_with("SHARDED "));
    assert!(key.next().starts_with(&format!("MOVED {FOO} {target} ")));
    let lines = String::from_utf8(text.raw().rest()).unwrap();
    let lines: Vec<&str> = lines.lines().rev().collect();
    assert!(lines[0].starts_with("ERROR BAD_REQUEST SHARDED ") && lines[1].starts_with("PROGRESS"));
    assert!(lines.iter().any(|line| line.ends_with(" foo 1")), "{lines:?}");
}

#[test]
fn only_the_root_serves_etcd_clients() {
    let (mut store, etcd) = (Store::start(&[1]), free_address());
    let number = store.push(Group::launch(1, &["--etcd-listen", &etcd]));
    store.group(number).leader();
    store.join(number);
    let head = format!("POST /v3/kv/range HTTP/1.1\r\nHost: {etcd}\r\n");
    let answer = http::try_send(&etcd, &head, r#"{"key":"YQ=="}"#).unwrap();
    assert!(answer.body.contains("only group 1 serves the etcd API"), "{}", answer.body);
}

mod slow {
    use super::*;

    #[test]
    fn every_cluster_port_reports_all_groups_and_redirects_to_the_owner() {
        let store = Store::launch(&[2, 1, 1], &STABLE);
        store.groups().iter().for_each(|group| _ = group.leader());
        let root_id = ask(&mut Resp::connect(store.root().cluster_port(1)), "CLUSTER MYID");
        [2, 3].into_iter().for_each(|group| store.join(group));
        store.move_slots(&format!("0-99,{FOO}"), 2);
        store.await_agreement();
        let (root, owner) = (store.root(), store.group(2).cluster_port(1));
        let follower = root.cluster_port(root.followers()[0]);
        let moved = format!("-MOVED {FOO} {owner}");

        let (ports, mut ids) = (store.cluster_ports(), BTreeSet::new());
        for port in ports.split(',') {
            let mut client = Resp::connect(port);
            until("the node knows all nodes", || {
                ask(&mut client, "CLUSTER INFO")
                    .contains("known_nodes:4\r\ncluster_size:2")
                    .then_some(())
            });
            ids.insert(ask(&mut client, "CLUSTER MYID"));
            assert_eq!(ask(&mut client, "GET foo"), if port == owner { "$-1" } else { &moved });
            assert!(ask(&mut client, "CLUSTER SLOTS").starts_with("*4 *3 :0 :99 "));
            assert!(
                ask(&mut client, "CLUSTER SHARDS").contains("slots *0 "),
                "group 3 has no slots"
            );
            assert!(ask(&mut client, "CLUSTER NODES").contains(&format!("connected 0-99 {FOO}\n")));
        }
        assert!(ids.len() == 4 && ids.contains(&root_id), "{ids:?}");
        tool("redis-cli", &["--cluster", "check", owner]);

        let master_id = ask(&mut root.cluster_client(), "CLUSTER MYID")[4..].to_owned();
        let replicas = ask(&mut Resp::connect(owner), &format!("CLUSTER REPLICAS {master_id}"));
        assert!(replicas.contains(&format!("{follower}@0 slave {master_id}")), "{replicas}");
        let mut client = Resp::connect(follower);
        expect(&mut client, &[("READONLY", "+OK"), ("GET bar", "$-1"), ("GET foo", &moved)]);
        expect(&mut client, &[("SSUBSCRIBE foo", &moved), ("DBSIZE", ":0")]);
        assert!(ask(&mut client, "CLUSTER SETSLOT 1 STABLE").contains("`kvorum shard`"));
        let mut plain = Resp::connect(root.address(root.followers()[0]));
        let moved = format!("-MOVED {FOO} {}", store.group(2).address(1));
        expect(&mut plain, &[("SET foo 1", &moved), ("BLPOP foo 0", &moved), ("SET bar 1", "+OK")]);
    }
}
