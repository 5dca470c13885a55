//! A limited user sees only the names of its own keys, indexes, channels and clients.

use std::collections::BTreeSet;
use std::fs;

use crate::support::cluster::Cluster;
use crate::support::ports::free_address;
use crate::support::process::succeeds;
use crate::support::resp::{Resp, ask};
use crate::support::server::{Server, kvorum};
use crate::support::until;

/// Creates a user, and returns a RESP3 connection of it.
fn user(address: &str, name: &str, rules: &str) -> Resp {
    let line = format!("ACL SETUSER {name} on nopass {rules}");
    assert_eq!(ask(&mut Resp::connect(address), &line), "+OK");
    log_in(address, name)
}

fn log_in(address: &str, name: &str) -> Resp {
    let mut client = Resp::connect(address);
    assert!(ask(&mut client, &format!("HELLO 3 AUTH {name} pw")).starts_with('%'));
    client
}

#[track_caller]
fn assert_only_own(seen: &str) {
    assert!(seen.contains("own") && !seen.contains("other"), "{seen}");
}

#[test]
fn listings_omit_other_keys_also_in_transactions_and_scripts() {
    let cluster = Cluster::start(3);
    let mut admin = Resp::connect(cluster.address(cluster.leader()));
    for number in 0..300 {
        ask(&mut admin, &format!("SET other:{number} v"));
    }
    for address in [cluster.leader(), cluster.followers()[0]].map(|id| cluster.address(id)) {
        ask(&mut admin, "MSET own:1 v own:2 v");
        let mut app = user(address, "app", "~own:* %W~other:* +@all -@admin");
        for command in ["SCAN 0 COUNT 1000", "KEYS *", "RANDOMKEY"] {
            assert_only_own(&ask(&mut app, command));
            for first in ["PING", "SET own:1 v"] {
                assert_only_own(&app.pipeline(&["MULTI", first, command, "EXEC"])[3]);
            }
            let call = "return(redis.call(unpack(ARGV)))";
            assert_only_own(&ask(&mut app, &format!("EVAL_RO {call} 0 {command}")));
            let write = "redis.call('SET','own:1','v');";
            assert_only_own(&ask(&mut app, &format!("EVAL {write}{call} 0 {command}")));
        }
        let drawn = BTreeSet::from_iter((0..100).map(|_| ask(&mut app, "RANDOMKEY")));
        assert_eq!(Vec::from_iter(drawn), ["$5 own:1", "$5 own:2"]);
        ask(&mut admin, "DEL own:1 own:2");
        assert_eq!(ask(&mut app, "RANDOMKEY"), "_");
    }
}

#[test]
fn all_nodes_draw_the_same_key_for_a_script() {
    let cluster = Cluster::start(3);
    let address = cluster.address(cluster.leader());
    let mut admin = Resp::connect(address);
    admin.ask(&["EVAL", "for i = 1, 2000 do redis.call('SET', 'k' .. i, 'v') end", "0"]);
    let mut app = user(address, "app", "~k1?0 ~drawn +@all -@admin");
    for _ in 0..20 {
        ask(&mut app, "EVAL redis.call('APPEND','drawn',redis.call('RANDOMKEY')) 0");
    }
    let drawn = [1, 2, 3].map(|id| ask(&mut Resp::connect(cluster.address(id)), "GET drawn"));
    assert!(drawn[0].contains("k1") && drawn.iter().all(|it| *it == drawn[0]), "{drawn:?}");
}

#[test]
fn invalidations_and_notifications_name_only_readable_keys() {
    let server = Server::start(&[]);
    let mut admin = Resp::connect(server.address());
    ask(&mut admin, "CONFIG SET notify-keyspace-events KEA");
    let mut listeners = Vec::new();
    for line in ["CLIENT TRACKING ON BCAST", "PSUBSCRIBE *", "SUBSCRIBE __keyevent@0__:set"] {
        let mut app = user(server.address(), "app", "db=0 ~own* &* +@all -@admin");
        ask(&mut app, line);
        listeners.push(app);
    }
    let mut reader = log_in(server.address(), "app");
    reader.pipeline(&["CLIENT TRACKING ON", "GET own"]);
    admin.pipeline(&["SET other v", "SELECT 1", "SET own:other v", "SET own v", "SELECT 0"]);
    assert_eq!(reader.received(), [""; 0]);
    ask(&mut admin, "SET own v");
    for mut listener in listeners.into_iter().chain([reader]) {
        assert_only_own(&listener.received().concat());
    }
}

#[test]
fn a_user_of_one_database_has_only_its_own_channels() {
    let (server, directory) = (Server::start(&[]), tempfile::tempdir().unwrap());
    let file = directory.path().join("password");
    fs::write(&file, "pw").unwrap();
    let add = "user add app --database 2 --channel own:* --new-password-file".split(' ');
    succeeds(kvorum().args(add).arg(file).args(["--servers", server.address()]));
    let [mut admin, mut neighbour] = [(); 2].map(|()| log_in(server.address(), "default"));
    ask(&mut admin, "CONFIG SET notify-keyspace-events KEA");
    ask(&mut neighbour, "SUBSCRIBE other:news");
    let mut app = log_in(server.address(), "app");
    for line in ["SUBSCRIBE other:news", "PSUBSCRIBE other:*", "PUBLISH __keyevent@1__:del k"] {
        assert!(ask(&mut app, line).starts_with("-NOPERM"), "{line}");
    }
    for line in ["SUBSCRIBE own:news", "PSUBSCRIBE own:n*", "PSUBSCRIBE *"] {
        assert!(ask(&mut app, line).starts_with('>'), "{line}");
    }
    assert_only_own(&ask(&mut app, "PUBSUB CHANNELS"));
    assert!(ask(&mut app, "PUBSUB NUMSUB other:news").ends_with(":0"));
    admin.pipeline(&["PUBLISH other:news m", "PUBLISH own:news m", "SET other v"]);
    admin.pipeline(&["SELECT 2", "SET own v"]);
    let received = app.received();
    assert_eq!(received.len(), 3 + 2, "{received:?}");
    received.iter().for_each(|message| assert_only_own(message));
}

#[test]
fn reports_omit_the_names_of_others() {
    let cluster_port = free_address();
    let server = Server::start(&["--cluster-listen", &cluster_port]);
    let mut admin = log_in(server.address(), "default");
    let mut app = user(server.address(), "app", "~{own}* &* +@all -acl +acl|log");
    let mut neighbour = user(server.address(), "neighbour", "+@all -acl &*");
    neighbour.pipeline(&["CLIENT SETNAME other", "GET other", "SUBSCRIBE __keyspace@0__:other"]);
    app.pipeline(&["CLIENT SETNAME own", "GET not-own", "SUBSCRIBE __keyspace@0__:{own}"]);
    admin.pipeline(&[
        "CLIENT SETNAME other",
        "FT.CREATE own PREFIX 1 {own}: SCHEMA f TAG",
        "FT.CREATE other PREFIX 2 {own}: other: SCHEMA f TAG",
        "CONFIG SET slowlog-log-slower-than 0",
        "MSET {own}:1 other other{own} v",
    ]);
    until("both keys are hot", || {
        admin.pipeline(&["MGET {own}:1 other{own}"; 200]);
        ask(&mut admin, "HOTKEYS").find("other")
    });
    for line in [
        "SLOWLOG GET -1",
        "COMMANDLOG GET -1 slow",
        "FT._LIST",
        "FT._DEFINITIONS",
        "INFO search",
        "HOTKEYS",
        "CLIENT LIST",
        "ACL LOG",
        "PUBSUB CHANNELS",
    ] {
        assert!(ask(&mut admin, line).contains("other"), "{line}");
        assert_only_own(&ask(&mut app, line));
    }
    assert!(ask(&mut app, "MONITOR").starts_with("-NOPERM"));
    let mut app = log_in(&cluster_port, "app");
    let slot = ask(&mut app, "CLUSTER KEYSLOT {own}").replace(':', "");
    assert_only_own(&ask(&mut app, &format!("CLUSTER GETKEYSINSLOT {slot} 10")));
}

#[test]
fn a_monitor_is_closed_when_its_user_loses_keys() {
    let server = Server::start(&[]);
    let mut monitor = user(server.address(), "app", "%R~* +monitor");
    assert_eq!(ask(&mut monitor, "MONITOR"), "+OK");
    Resp::connect(server.address()).pipeline(&["ACL SETUSER app resetkeys", "SET other v"]);
    assert_eq!(monitor.try_next(), None);
}

#[test]
fn a_user_with_patterns_flushes_only_with_a_rule_that_names_the_command() {
    let server = Server::start(&[]);
    let mut app = user(server.address(), "app", "~own* +@all -@admin");
    for line in ["FLUSHDB", "FLUSHALL", "SWAPDB 0 1", "EVAL return(redis.call('FLUSHALL')) 0"] {
        assert!(ask(&mut app, line).starts_with('-'), "{line}");
    }
    assert_eq!(ask(&mut user(server.address(), "app", "+flushdb"), "FLUSHDB"), "+OK");
}
