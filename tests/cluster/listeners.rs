//! Subscribers, watchers and client-side caches are never left silently stale.

use crate::support::cluster::Cluster;
use crate::support::resp::Resp;
use crate::support::until;

const EVENTS: &str = "notify-keyspace-events";

fn subscribe(address: &str, channel: &str) -> Resp {
    let mut subscriber = Resp::connect(address);
    subscriber.send(&["SUBSCRIBE", channel]);
    assert!(subscriber.next().starts_with("*3 $9 subscribe"));
    subscriber
}

#[test]
fn an_isolated_node_closes_listeners_and_invalidates_caches_unless_they_accept_stale_data() {
    let mut cluster = Cluster::start(3);
    let (leader, followers) = (cluster.leader(), cluster.followers());
    let address = cluster.address(followers[0]).to_owned();
    let mut subscriber = subscribe(&address, "news");
    let mut cache = Resp::connect(&address);
    cache.ask(&["HELLO", "3"]);
    cache.ask(&["CLIENT", "TRACKING", "ON"]);
    cache.ask(&["GET", "price"]);
    let mut watcher = cluster.node(followers[0]).raw();
    watcher.send(b"WATCH price\n");
    assert!(watcher.line().unwrap().starts_with("WATCHING"));
    let mut stale = Resp::connect(&address);
    stale.ask(&["READONLY"]);
    stale.ask(&["SUBSCRIBE", "news"]);

    cluster.kill(followers[1]);
    cluster.kill(leader);
    assert_eq!(subscriber.try_next(), None);
    assert_eq!(cache.next(), ">2 $10 invalidate _ ");
    let mut lines = std::iter::from_fn(|| watcher.line());
    let last = lines.find(|line| !line.starts_with("PROGRESS")).unwrap();
    assert!(last.starts_with("ERROR NO_LEADER"), "{last}");
    assert_eq!(lines.next(), None);
    assert!(stale.ask(&["SUBSCRIBE", "more"])[0].ends_with(":2 "));
}

#[test]
fn a_subscription_fails_at_a_node_that_finds_no_leader() {
    for (mode, error) in [("forward", None), ("redirect", Some("-TRYAGAIN"))] {
        let flags = ["--quorum-timeout-ms", "200", "--follower-writes", mode];
        let mut cluster = Cluster::prepare(3, 0, &flags);
        cluster.start_node(1);
        let mut client = Resp::connect(cluster.address(1));
        client.send(&["SUBSCRIBE", "news"]);
        assert_eq!(client.try_next().as_deref().and_then(|it| it.split(' ').next()), error);
    }
}

#[test]
fn keyspace_events_set_at_a_follower_survive_failovers_restarts_and_snapshots() {
    let mut cluster = Cluster::start_with(3, 0, &["--notify-keyspace-events", "Kg"]);
    let setting = |cluster: &Cluster, id| {
        Resp::connect(cluster.address(id)).ask(&["CONFIG", "GET", EVENTS]).concat()
    };
    let follower = cluster.followers()[0];
    assert!(setting(&cluster, follower).ends_with(" gK "), "the flag is the default");
    // All members are connected once each has applied an entry.
    cluster.wait_until_applied(&[1, 2, 3]);
    let mut client = Resp::connect(cluster.address(follower));
    assert!(client.ask(&["CONFIG", "SET", EVENTS, "?"])[0].starts_with("-ERR CONFIG SET failed"));
    assert_eq!(client.ask(&["CONFIG", "SET", "script-steps-max", "100000"]), ["+OK "]);
    assert_eq!(client.ask(&["CONFIG", "SET", EVENTS, "E$", "slowlog-max-len", "7"]), ["+OK "]);
    assert!(setting(&cluster, follower).ends_with(" $E "), "a connection reads its own write");
    assert!(client.ask(&["CONFIG", "GET", "slowlog-max-len"])[0].ends_with(" 7 "));

    assert!(cluster.text(follower).ask("SNAPSHOT").starts_with("SNAPSHOT index="));
    (1..=3).for_each(|id| cluster.kill(id));
    (1..=3).for_each(|id| cluster.start_node(id));
    for id in 1..=3 {
        let mut subscriber = subscribe(cluster.address(id), "__keyevent@0__:set");
        until("the write is accepted", || {
            (cluster.text(cluster.leader()).ask("SET k v") == "OK").then_some(())
        });
        assert!(subscriber.next().ends_with(" $1 k "), "node {id}");
        assert!(setting(&cluster, id).ends_with(" $E "), "node {id}");
    }
}

mod slow {
    use super::*;

    #[test]
    fn a_follower_delivers_no_message_that_was_acknowledged_before_the_subscription() {
        let mut cluster = Cluster::start(3);
        let follower = cluster.followers()[0];
        let publish = |cluster: &Cluster, message: &str| {
            let mut publisher = Resp::connect(cluster.address(cluster.leader()));
            assert!(publisher.ask(&["PUBLISH", "news", message])[0].starts_with(':'));
        };
        for round in 0..20 {
            // A follower learns of a commit a moment after the publisher, or after its restart.
            let restarts = round % 10 == 0;
            if restarts {
                cluster.kill(follower);
            }
            publish(&cluster, "old");
            if restarts {
                cluster.start_node(follower);
            }
            let mut subscriber = subscribe(cluster.address(follower), "news");
            publish(&cluster, "new");
            assert_eq!(subscriber.next(), "*3 $7 message $4 news $3 new ", "round {round}");
        }
    }

    #[test]
    fn the_leader_announces_each_commit_to_a_follower_with_a_watch() {
        const WRITES: usize = 100;
        let flags = ["--trace-peers", "--election-timeout-ms", "1000"];
        let mut cluster = Cluster::start_with(3, 0, &flags);
        let (leader, followers) = (cluster.leader(), cluster.followers());
        cluster.wait_until_applied(&[1, 2, 3]);
        let (mut writer, mut watcher) = (cluster.text(leader), cluster.node(followers[0]).raw());
        watcher.send(b"WATCH price\n");
        assert!(watcher.line().unwrap().starts_with("WATCHING"));
        for _ in 0..WRITES {
            assert_eq!(writer.ask("SET price 1"), "OK");
            while !watcher.line().unwrap().starts_with("SET") {}
        }
        // The heartbeats of timers go to both followers.
        let log = cluster.terminate(leader).stderr;
        let sent = |to: usize| log.matches(&format!("{leader}->{to} HEARTBEAT term=")).count();
        assert!(sent(followers[0]) > sent(followers[1]) + WRITES / 4, "{log}");
    }
}
