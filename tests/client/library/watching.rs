//! Watches deliver every change exactly once, despite server failures.

use std::thread;
use std::time::Duration;

use kvorum::client::{Client, Watch, WatchEvent, WatchFrom};

use super::{connect, options};
use crate::support::cluster::Cluster;
use crate::support::server::Server;
use crate::support::{PATIENCE, until};

/// Returns the next event other than a progress mark.
fn next(watch: &mut Watch) -> WatchEvent {
    loop {
        match watch.wait(PATIENCE).unwrap().expect("something happens") {
            WatchEvent::Progress { .. } => {}
            event => return event,
        }
    }
}

/// Returns the keys and values that follow a reset.
fn all(watch: &mut Watch) -> Vec<(String, String)> {
    assert_eq!(watch.wait(PATIENCE).unwrap(), Some(WatchEvent::Reset));
    let mut pairs = Vec::new();
    loop {
        match watch.wait(PATIENCE).unwrap().expect("something comes") {
            WatchEvent::Set { key, value, .. } => {
                pairs.push((String::from_utf8(key).unwrap(), String::from_utf8(value).unwrap()));
            }
            WatchEvent::Progress { .. } => return pairs,
            other => panic!("{other:?}"),
        }
    }
}

fn set(key: &str, value: &str, version: kvorum::client::LogIndex) -> WatchEvent {
    WatchEvent::Set { key: key.into(), value: value.into(), version }
}

#[test]
fn a_watch_resumes_at_another_server() {
    let mut cluster = Cluster::start(3);
    let client = connect(&cluster);
    let mut watch = client.watch("a:").unwrap();
    let mut one = client.watch_key("a:1", WatchFrom::Now).unwrap();
    for round in 0..3 {
        let first = client.set("a:1", "1").unwrap();
        let leader = cluster.leader();
        cluster.kill(leader);
        let second = client.set("a:1", "2").unwrap();
        client.set("b:1", "x").unwrap();
        let longer = client.set("a:12", "3").unwrap();
        let version = client.delete("a:1").unwrap().version;
        let deleted = WatchEvent::Deleted { key: b"a:1".into(), version };
        let of_key = [set("a:1", "1", first), set("a:1", "2", second), deleted];
        for event in &of_key {
            assert_eq!(next(&mut one), *event, "round {round}");
        }
        let [first, second, deleted] = of_key;
        for event in [first, second, set("a:12", "3", longer), deleted] {
            assert_eq!(next(&mut watch), event, "round {round}");
        }
        cluster.start_node(leader);
        cluster.wait_until_applied(&[1, 2, 3]);
    }
}

#[test]
fn a_watch_from_before_the_history_starts_with_a_reset() {
    let server = Server::start(&["--history-bytes", "1kb"]);
    let client = Client::connect([server.address()], options()).unwrap();
    let first = client.set("a:0", "gone").unwrap();
    for n in 0..100 {
        client.set(format!("a:{n}"), format!("{n}")).unwrap();
    }
    client.delete("a:0").unwrap();
    let mut expected: Vec<(String, String)> =
        (1..100).map(|n| (format!("a:{n}"), format!("{n}"))).collect();
    expected.sort_unstable();
    for from in [WatchFrom::Version(first), WatchFrom::AllKeys] {
        let mut watch = client.watch_from("a:", from).unwrap();
        assert_eq!(all(&mut watch), expected);
        let version = client.set("a:new", "1").unwrap();
        assert_eq!(next(&mut watch), set("a:new", "1", version));
        client.delete("a:new").unwrap();
    }
    let mut one = client.watch_key("a:1", WatchFrom::AllKeys).unwrap();
    assert_eq!(all(&mut one), [("a:1".to_owned(), "1".to_owned())]);
    let mut none = client.watch_key("a:", WatchFrom::AllKeys).unwrap();
    assert_eq!(all(&mut none), []);
    // Everything is replaced at once.
    client.command(&["FLUSHDB"]).unwrap();
    assert_eq!(all(&mut one), []);
}

#[test]
fn a_blocked_watch_can_be_stopped() {
    let server = Server::start(&[]);
    let client = Client::connect([server.address()], options()).unwrap();
    let mut watch = client.watch("").unwrap();
    assert_eq!(watch.wait(Duration::from_millis(1)).unwrap(), None);
    let stopper = watch.stopper();
    let waiting = thread::spawn(move || watch.by_ref().filter(Result::is_ok).count());
    client.set("k", "v").unwrap();
    stopper.stop();
    waiting.join().unwrap();
    assert!(stopper.is_stopped());
}

#[test]
fn a_zero_timeout_polls_the_connection() {
    let server = Server::start(&[]);
    let client = Client::connect([server.address()], options()).unwrap();
    let start = client.set("other", "0").unwrap();
    // The first watch is connected already, and the second connects on its first call.
    let connected = client.watch("k").unwrap();
    let unconnected = client.watch_from("k", WatchFrom::Version(start)).unwrap();
    let version = client.set("k", "1").unwrap();
    for mut watch in [connected, unconnected] {
        let is_change = |event: &WatchEvent| !matches!(event, WatchEvent::Progress { .. });
        let poll = || watch.wait(Duration::ZERO).unwrap().filter(is_change);
        assert_eq!(until("the change arrives", poll), set("k", "1", version));
    }
}
