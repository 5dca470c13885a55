//! Command statistics, the slow log, and what observers see of scripts.

use super::{ask, info};
use crate::support::cluster::Cluster;
use crate::support::redis::Redis;
use crate::support::resp::Resp;
use crate::support::server::Server;
use crate::support::until;

/// Returns the counts of calls and errors after a fixed series of commands.
fn counts(address: &str) -> Vec<String> {
    let client = &mut Resp::connect(address);
    for command in [
        "CONFIG RESETSTAT",
        "SET k v",
        "INCR k",
        "LLEN k",
        "BLPOP k 1",
        "GET",
        "NOSUCH",
        "SELECT 99",
        "CLIENT SETNAME \n",
        "EVAL return(redis.call('HSET','k','f','v')) 0",
        "EVAL redis.pcall('HGET','k','f')return(redis.call('STRLEN','k')) 0",
        "EVAL_RO return(redis.call('DEL','k')) 0",
        "EVAL return(redis.error_reply('OWN\\32code')) 0",
    ] {
        ask(client, command);
    }
    let text = ask(client, "INFO commandstats errorstats");
    let without_times = |line: &str| {
        line.split(',').filter(|field| !field.starts_with("usec")).collect::<Vec<_>>().join(",")
    };
    let mut lines: Vec<_> = text.lines().filter(|it| it.contains(':')).map(without_times).collect();
    lines.sort_unstable();
    lines.push(info(client, "total_error_replies"));
    lines
}

#[test]
fn calls_and_errors_are_counted_as_in_redis() {
    let (redis, server) = (Redis::start(&[]), Server::start(&[]));
    assert_eq!(counts(server.address()), counts(&redis.address().to_string()));
}

#[test]
fn the_slow_log_and_the_histograms_include_writes() {
    let server = Server::start(&[]);
    let client = &mut Resp::connect(server.address());
    ask(client, "CLIENT SETNAME ada");
    ask(client, "CONFIG SET slowlog-log-slower-than 0");
    for (command, logged) in [("SET k v", "*3 $3 SET $1 k $1 v "), ("INCR n", "*2 $4 INCR $1 n ")] {
        ask(client, command);
        let entry = ask(client, "SLOWLOG GET 1");
        assert!(entry.contains(logged) && entry.ends_with(" ada "), "{entry}");
    }
    let histogram = ask(client, "LATENCY HISTOGRAM incr");
    let head = "*2 $4 incr *4 $5 calls :1 $14 histogram_usec *2 :";
    assert!(histogram.starts_with(head) && histogram.ends_with(" :1 "), "{histogram}");
    assert!(info(client, "latency_percentiles_usec_incr").starts_with("p50="));
}

#[test]
fn a_monitor_sees_the_calls_of_scripts() {
    let server = Server::start(&[]);
    let [mut monitor, mut client] = [(); 2].map(|()| Resp::connect(server.address()));
    ask(&mut monitor, "MONITOR");
    for (eval, call) in [("EVAL", "'INCR','k'"), ("EVAL_RO", "'GET','k'")] {
        ask(&mut client, &format!("{eval} redis.call('SELECT',3)redis.call({call}) 0"));
        let lines = [(); 3].map(|()| monitor.next());
        let shown = format!("[3 lua] {} ", call.replace('\'', "\"").replace(',', " "));
        assert!(lines[0].contains(eval) && lines[2].ends_with(&shown), "{lines:?}");
    }
}

#[test]
fn a_script_tracks_only_the_keys_that_it_reads() {
    let server = Server::start(&[]);
    let [mut cache, mut writer] = [(); 2].map(|()| Resp::connect(server.address()));
    ask(&mut cache, "HELLO 3");
    ask(&mut cache, "CLIENT TRACKING ON");
    for eval in ["EVAL", "EVAL_RO"] {
        ask(&mut cache, &format!("{eval} return(redis.call('GET','read')) 1 declared"));
        ask(&mut writer, "MSET declared 1 read 1");
        assert_eq!(cache.received(), [">2 $10 invalidate *1 $4 read "], "{eval}");
    }
    // The reads of this script are too many to record.
    let script = "local key = string.rep('k', 60000) for _ = 1, 100 do redis.call('GET', key) end";
    cache.send(&["EVAL_RO", script, "0"]);
    assert_eq!([cache.next(), cache.next()], ["_ ", ">2 $10 invalidate _ "]);
}

#[test]
fn a_blocked_client_gets_its_reply_before_the_invalidation() {
    let server = Server::start(&[]);
    let [mut cache, mut writer] = [(); 2].map(|()| Resp::connect(server.address()));
    for command in ["HELLO 3", "CLIENT TRACKING ON", "MGET k to"] {
        ask(&mut cache, command);
    }
    cache.send(&["BLMOVE", "from", "to", "LEFT", "LEFT", "0"]);
    until("the client blocks", || (info(&mut writer, "blocked_clients") == "1").then_some(()));
    ask(&mut writer, "SET k 1");
    assert_eq!(cache.next(), ">2 $10 invalidate *1 $1 k ");
    ask(&mut writer, "RPUSH from x");
    assert_eq!([cache.next(), cache.next()], ["$1 x ", ">2 $10 invalidate *1 $2 to "]);
}

#[test]
fn a_broadcast_has_all_changed_keys_of_a_prefix() {
    let server = Server::start(&[]);
    let [mut cache, mut writer] = [(); 2].map(|()| Resp::connect(server.address()));
    ask(&mut cache, "HELLO 3");
    ask(&mut cache, "CLIENT TRACKING ON BCAST PREFIX a PREFIX b");
    ask(&mut writer, "MSET a2 v b1 v c1 v a1 v a2 w");
    assert_eq!(
        cache.received(),
        [">2 $10 invalidate *2 $2 a1 $2 a2 ", ">2 $10 invalidate *1 $2 b1 "]
    );
}

#[test]
fn a_forwarded_script_is_tracked_and_timed_at_the_node_of_its_client() {
    let cluster = Cluster::start_with(1, 1, &[]);
    let [mut writer, mut cache] = [1, 2].map(|id| Resp::connect(cluster.address(id)));
    ask(&mut writer, "SET k 1");
    cluster.wait_until_applied(&[1, 2]);
    for command in ["HELLO 3", "CLIENT TRACKING ON", "CONFIG SET slowlog-log-slower-than 0"] {
        ask(&mut cache, command);
    }
    assert_eq!(ask(&mut cache, "EVAL return(redis.call('GET','k')) 0"), "$1 1 ");
    assert!(ask(&mut cache, "SLOWLOG GET 1").contains(" EVAL "));
    assert_eq!(info(&mut cache, "slave_read_only"), "0");
    ask(&mut writer, "SET k 2");
    assert_eq!(cache.next(), ">2 $10 invalidate *1 $1 k ");
}
