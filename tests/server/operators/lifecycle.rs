//! `SAVE`, `SHUTDOWN`, `FAILOVER`, `CONFIG SET` and `CLIENT PAUSE`.

use super::{ask, info};
use crate::support::cluster::Cluster;
use crate::support::resp::Resp;
use crate::support::server::Server;
use crate::support::until;

#[test]
fn save_replies_after_a_snapshot_of_the_earlier_writes() {
    let server = Server::start(&[]);
    let mut client = Resp::connect(server.address());
    client.send(&["SET", "k", "v"]);
    client.send(&["SAVE"]);
    assert_eq!([client.next(), client.next()], ["+OK ", "+OK "]);
    assert_eq!(server.status_number("snapshot"), server.status_number("applied"));
    ask(&mut client, "SET k w");
    assert!(ask(&mut client, "BGREWRITEAOF").starts_with("+Background append only file"));
    let applied = server.status_number("applied");
    server.wait_for_status("snapshot", |index| index >= applied);
}

#[test]
fn shutdown_stops_the_node_and_keeps_its_writes() {
    let mut server = Server::start(&[]);
    let mut client = Resp::connect(server.address());
    assert_eq!(ask(&mut client, "SHUTDOWN SAVE NOSAVE"), "-ERR syntax error ");
    assert_eq!(ask(&mut client, "SHUTDOWN ABORT"), "-ERR No shutdown in progress. ");
    ask(&mut client, "SET k v");
    client.send(&["SHUTDOWN", "NOSAVE"]);
    assert_eq!(client.try_next(), None);
    assert_eq!(server.wait().code, Some(0));
    server.start_again();
    assert_eq!(ask(&mut Resp::connect(server.address()), "GET k"), "$1 v ");
}

#[test]
fn failover_transfers_leadership_to_its_target() {
    let cluster = Cluster::start(3);
    let target = cluster.followers()[1];
    let to = cluster.address(target).replace(':', " ");
    // A transfer can time out, and an election can intervene.
    until("the target is the leader", || {
        let leader = cluster.leader();
        if leader != target {
            let mut client = Resp::connect(cluster.address(leader));
            assert!(ask(&mut client, "FAILOVER TO 127.0.0.1 1").starts_with("-ERR FAILOVER "));
            ask(&mut client, &format!("FAILOVER TO {to} TIMEOUT 100"));
        }
        (leader == target).then_some(())
    });
    let alone = Server::start(&[]);
    let reply = ask(&mut Resp::connect(alone.address()), "FAILOVER");
    assert_eq!(reply, "-ERR FAILOVER requires connected replicas. ");
}

#[test]
fn tuning_parameters_are_remembered_and_durability_is_fixed() {
    let server = Server::start(&[]);
    let client = &mut Resp::connect(server.address());
    assert_eq!(ask(client, "CONFIG SET hash-max-ziplist-value 1kb appendonly YES"), "+OK ");
    for setting in ["appendonly no", "appendfsync everysec", "min-replicas-to-write 1", "hz x"] {
        let reply = ask(client, &format!("CONFIG SET hash-max-ziplist-value 7 {setting}"));
        assert!(reply.starts_with("-ERR CONFIG SET failed"), "{setting}: {reply}");
    }
    assert!(ask(client, "CONFIG GET hash-max-listpack-value").ends_with(" 1024 "));
}

#[test]
fn the_use_of_a_key_is_reported_to_reads_only() {
    let server = Server::start(&["--memory-max", "64mb"]);
    let client = &mut Resp::connect(server.address());
    ask(client, "SET k v");
    assert!(ask(client, "OBJECT FREQ k").starts_with("-ERR An LFU"));
    ask(client, "CONFIG SET maxmemory-policy allkeys-lfu");
    assert_eq!(ask(client, "GET k"), "$1 v ");
    let script = "return(redis.call('OBJECT','FREQ','k')) 0";
    // The read has raised the count from 5, and a new minute may lower it again.
    for line in ["OBJECT FREQ k", &format!("EVAL_RO {script}")].repeat(50) {
        std::assert_matches!(&*ask(client, line), ":6 " | ":5 ", "{line}");
    }
    assert!(ask(client, &format!("EVAL {script}")).starts_with("-ERR An LFU"));
    for command in ["MULTI", "SET a 1", "OBJECT FREQ k", &format!("EVAL_RO {script}")] {
        ask(client, command);
    }
    assert_eq!(ask(client, "EXEC").matches("-ERR An LFU").count(), 2);
    ask(client, "CONFIG SET maxmemory-policy allkeys-lru");
    assert!(ask(client, "OBJECT IDLETIME k").starts_with(':'));
}

#[test]
fn paused_writers_count_as_blocked_and_scripts_without_writes_pass() {
    let server = Server::start(&[]);
    let [mut admin, mut writer] = [(); 2].map(|()| Resp::connect(server.address()));
    ask(&mut admin, "CLIENT PAUSE 3600000 WRITE");
    ask(&mut admin, "CLIENT PAUSE 0 WRITE");
    writer.send(&["EVAL", "return 1", "0"]);
    until("the writer is blocked", || (info(&mut admin, "blocked_clients") == "1").then_some(()));
    admin.send(&["EVAL", "#!lua flags=no-writes\nreturn 2", "0"]);
    assert_eq!(admin.next(), ":2 ");
    ask(&mut admin, "CLIENT UNPAUSE");
    assert_eq!(writer.next(), ":1 ");
    assert_eq!(info(&mut admin, "blocked_clients"), "0");
}

#[test]
fn a_setting_that_would_promise_a_missing_effect_is_refused() {
    let server = Server::start(&["--evict=lru"]);
    let client = &mut Resp::connect(server.address());
    for (line, is_accepted) in [
        ("CONFIG SET lua-time-limit 100", false),
        ("CONFIG SET lua-time-limit 60000", true),
        ("CONFIG SET client-query-buffer-limit 1mb", false),
        ("CONFIG SET client-query-buffer-limit 2gb", true),
        ("CONFIG SET maxmemory-clients 10%", false),
        ("CONFIG SET maxmemory-clients 1gb", false),
        ("CONFIG SET maxmemory-clients 0", true),
        ("CONFIG SET notify-keyspace-events Em", false),
    ] {
        assert_eq!(ask(client, line) == "+OK ", is_accepted, "{line}");
    }
}
