//! `WATCH` of keys that change, and are as before by the time of `EXEC`.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread;

use crate::support::cluster::Cluster;
use crate::support::redis::Redis;
use crate::support::resp::{Resp, ask};
use crate::support::server::Server;
use crate::support::store::Store;
use crate::support::{SetOnDrop, program, until};

/// The commands before `WATCH k`, those between it and `EXEC`, and whether `EXEC` runs.
const CASES: &[(&str, &str, bool)] = &[
    ("PING", "SET k v;DEL k", false),
    ("PING", "MSET j v k v;UNLINK j k", false),
    ("PING", "LPUSH k job;LMOVE k running RIGHT LEFT", false),
    ("PING", "SET k v;RENAME k j", false),
    ("SET j v", "RENAME j k;RENAME k j", false),
    ("PING", "SET k v;MOVE k 1", false),
    ("PING", "SET k v;PEXPIREAT k 1", false),
    ("PING", "HSET k f v;HPEXPIREAT k 1 FIELDS 1 f", false),
    ("PING", "SET k v;FLUSHDB", false),
    ("PING", "SET k v;SWAPDB 0 1", false),
    ("PING", "SWAPDB 0 1;SET k v;DEL k;SWAPDB 0 1", false),
    ("SET k v;MOVE k 1", "SWAPDB 0 1;SWAPDB 0 1", false),
    ("SET k v", "SWAPDB 0 1;SWAPDB 0 1", false),
    ("PING", "MULTI;SET k v;DEL k;EXEC", false),
    ("PING", "EVAL redis.call('set','k',1)redis.call('del','k') 0", false),
    ("PING", "EVAL redis.call('set','k',1)redis.call('flushdb') 0", false),
    ("SET k v;DEL k", "PING", true),
    ("SET k v;SWAPDB 0 1;SWAPDB 0 1", "SET j v", true),
    ("PING", "DEL k;LPOP k;SET k v XX;EVAL redis.call('del','k') 0", true),
    ("PING", "SET j v;DEL j", true),
    ("PING", "SELECT 1;SET k v;DEL k;SELECT 0", true),
    ("SET j v", "FLUSHALL", true),
    ("SET j v", "SWAPDB 0 1", true),
];

/// The bodies of a transaction that writes, one that only reads, and one that changes nothing.
const BODIES: [&str; 3] = ["INCR result", "GET result", "LPOP empty"];

fn send(client: &mut Resp, lines: &str) -> Vec<String> {
    let replies = client.pipeline(&Vec::from_iter(lines.split(';')));
    assert!(!replies.iter().any(|reply| reply.starts_with('-')), "{lines}: {replies:?}");
    replies
}

/// Sends commands that end with `EXEC`, and returns whether the transaction has run.
fn runs(client: &mut Resp, lines: &str) -> bool {
    send(client, lines).pop().unwrap() != "*-1 "
}

fn assert_cases(watcher: &str, writer: &str) {
    let [mut watcher, mut writer] = [watcher, writer].map(Resp::connect);
    for (&(before, between, expected), body) in CASES.iter().flat_map(|it| BODIES.map(|b| (it, b)))
    {
        send(&mut writer, &format!("FLUSHALL;{before}"));
        send(&mut watcher, "WATCH k");
        send(&mut writer, between);
        if expected {
            // A flush or a swap that the watcher's node has yet to apply fails the transaction.
            send(&mut watcher, "EXISTS k");
        }
        let has_run = runs(&mut watcher, &format!("MULTI;{body};EXEC"));
        assert_eq!(has_run, expected, "{before}; WATCH k; {between}; {body}");
    }
}

#[test]
fn the_cases_describe_redis() {
    let Some(program) = program("redis8", "redis-server") else { return };
    let redis = Redis::start_program(&program, &[]);
    let address = redis.address().to_string();
    assert_cases(&address, &address);
}

#[test]
fn exec_fails_after_any_change_of_a_watched_key_at_any_node() {
    let cluster = Cluster::start(3);
    let [leader, follower] =
        [cluster.leader(), cluster.followers()[0]].map(|id| cluster.address(id));
    assert_cases(leader, follower);
    assert_cases(follower, leader);
}

/// The node submits `EXEC` before it has applied the writes that precede it in the pipeline.
#[test]
fn exec_fails_after_changes_that_its_node_has_yet_to_apply() {
    let cluster = Cluster::start(3);
    for id in [cluster.leader(), cluster.followers()[0]] {
        let mut client = Resp::connect(cluster.address(id));
        for (before, between, _) in CASES.iter().filter(|it| !it.2 && !it.1.contains("EXEC")) {
            for body in BODIES {
                send(&mut client, &format!("FLUSHALL;{before};WATCH k"));
                let lines = format!("{between};MULTI;{body};EXEC");
                assert!(!runs(&mut client, &lines), "{before}; WATCH k; {lines}");
            }
        }
        send(&mut client, "FLUSHALL;WATCH k");
        assert!(!runs(&mut client, "SET k v PXAT 1;MULTI;INCR result;EXEC"));
        send(&mut client, "WATCH k");
        assert!(runs(&mut client, "SET j v;DEL j;MULTI;INCR result;EXEC"));
    }
}

#[test]
fn exec_fails_after_a_watched_key_has_come_and_expired() {
    let server = Server::start(&[]);
    let [mut watcher, mut writer] = [server.address(); 2].map(Resp::connect);
    send(&mut watcher, "WATCH k");
    send(&mut writer, "SET k v PX 1");
    until("the key expires", || (ask(&mut writer, "EXISTS k") == ":0").then_some(()));
    assert!(!runs(&mut watcher, "MULTI;INCR result;EXEC"));
}

#[test]
fn exec_fails_after_a_watched_key_has_come_and_gone_in_another_group() {
    let store = Store::start(&[1, 1]);
    let [mut moved, mut stayed] = [(); 2].map(|()| store.root().cluster_client());
    send(&mut moved, "WATCH foo");
    send(&mut stayed, "WATCH bar");
    store.move_key("foo", 2);
    send(&mut store.group(2).cluster_client(), "SET foo v;DEL foo");
    store.move_key("foo", 1);
    assert!(!runs(&mut moved, "MULTI;INCR foo;EXEC"));
    assert!(runs(&mut stayed, "MULTI;INCR bar;EXEC"));
}

#[test]
fn a_held_cluster_detects_the_changes_that_the_node_has_applied() {
    let server = Server::start(&["--hold-cluster-version", "11"]);
    let mut client = Resp::connect(server.address());
    for (between, expected) in [("SET k v;DEL k", false), ("SET j v;DEL j", true)] {
        send(&mut client, "WATCH k");
        send(&mut client, between);
        assert_eq!(runs(&mut client, "MULTI;INCR result;EXEC"), expected, "{between}");
    }
}

#[test]
fn a_long_watch_survives_the_deletion_of_many_other_keys() {
    let server = Server::start(&[]);
    let [mut long, mut short, mut writer] = [server.address(); 3].map(Resp::connect);
    send(&mut long, "WATCH k");
    let (is_done, rounds) = (AtomicBool::new(false), AtomicU64::new(0));
    thread::scope(|scope| {
        let _done = SetOnDrop(&is_done);
        let writing = scope.spawn(|| {
            while !is_done.load(SeqCst) {
                let round = rounds.fetch_add(1, SeqCst);
                let keys = Vec::from_iter((0..100).map(|key| format!("{round}:{key}")));
                send(&mut writer, &format!("MSET {} v;DEL {}", keys.join(" v "), keys.join(" ")));
            }
        });
        // That is several times as many keys as there are tombstones.
        while rounds.load(SeqCst) < 1000 {
            assert!(!writing.is_finished());
            send(&mut short, "WATCH k");
            assert!(runs(&mut short, "MULTI;INCR result;EXEC"));
        }
        assert!(runs(&mut long, "MULTI;INCR result;EXEC"));
    });
}
