//! Node-local commands inside `MULTI`.

use super::ask;
use crate::support::cluster::Cluster;
use crate::support::redis::Redis;
use crate::support::resp::Resp;
use crate::support::server::Server;

/// Sends the commands as one pipeline, and returns all replies and pushes.
fn pipeline(client: &mut Resp, commands: &str) -> Vec<String> {
    commands.split(", ").for_each(|command| client.send(&command.split(' ').collect::<Vec<_>>()));
    client.received()
}

#[test]
fn replies_of_local_commands_are_merged_as_in_redis() {
    let (redis, server) = (Redis::start(&[]), Server::start(&[]));
    let [mut ours, mut theirs] =
        [server.address(), &redis.address().to_string()].map(Resp::connect);
    for version in ["2", "3"] {
        for client in [&mut ours, &mut theirs] {
            ask(client, &format!("HELLO {version}"));
        }
        for commands in [
            "MULTI, CLIENT SETNAME a, CLIENT GETNAME, EXEC, CLIENT GETNAME",
            "SET k 1, MULTI, ZADD z 1 m, CONFIG GET databases, ZRANGE z 0 -1 WITHSCORES, LLEN k, \
             CONFIG SET maxmemory x, LPOP none 1, INFO cluster, EXEC, GET k",
            "WATCH k, SET k 2, MULTI, CLIENT SETNAME b, SET k 3, EXEC, CLIENT GETNAME",
            "MULTI, CLIENT SETNAME c, SAVE, EXEC, CLIENT GETNAME",
            "MULTI, CLIENT SETNAME d, DISCARD, MULTI, EXEC, CLIENT GETNAME",
            "CLIENT REPLY OFF, MULTI, CLIENT SETNAME e, INCR k, EXEC, CLIENT REPLY ON, GET k",
            "MULTI, SELECT 1, CLIENT GETNAME, EXEC, GET k, SELECT 0",
            "WATCH k, SET k 1, MULTI, INCR k, EXEC, MULTI, INCR k, SELECT 1, EXEC, GET k, SELECT 0",
            "MULTI, INCR k, EXEC, WATCH k, INCR k, MULTI, INCR k, SELECT 1, EXEC, GET k",
        ] {
            assert_eq!(
                pipeline(&mut ours, commands),
                pipeline(&mut theirs, commands),
                "{commands}"
            );
        }
    }
}

#[test]
fn local_commands_see_the_transaction_and_precede_its_invalidations() {
    let server = Server::start(&[]);
    let client = &mut Resp::connect(server.address());
    pipeline(client, "HELLO 3, CLIENT TRACKING ON");
    client.pipeline(&["MULTI", "GET k", "SET k v", "INFO keyspace"]);
    let reply = ask(client, "EXEC");
    assert!(reply.starts_with("*3 _ +OK =") && reply.contains("keys=1"), "{reply}");
    assert_eq!(client.received(), [">2 $10 invalidate *1 $1 k "]);
    for command in ["SUBSCRIBE c", "CLIENT TRACKING OFF", "CONFIG SET notify-keyspace-events K"] {
        let replies = pipeline(client, &format!("MULTI, {command}, EXEC"));
        assert!(replies[2].starts_with("-EXECABORT"), "{command}: {replies:?}");
    }
}

#[test]
fn local_commands_run_at_the_node_of_the_client_unless_the_transaction_is_refused() {
    let cluster = Cluster::start_with(1, 1, &["--follower-writes", "redirect"]);
    cluster.wait_until_applied(&[1, 2]);
    let client = &mut Resp::connect(cluster.address(2));
    let replies = pipeline(client, "READONLY, MULTI, GET k, INFO kvorum, EXEC");
    assert!(replies[4].contains("node_role:learner"), "{replies:?}");
    let replies = pipeline(client, "MULTI, SET k v, CLIENT SETNAME a, EXEC, CLIENT GETNAME");
    assert!(replies[3].starts_with('-') && replies[4] == "$-1 ", "{replies:?}");
}

#[test]
fn queued_commands_obey_the_limits_on_keys_and_values() {
    let server = Server::start(&["--key-bytes-max", "4", "--value-bytes-max", "8"]);
    let mut resp = Resp::connect(server.address());
    for [key, value] in [["key", "ninebytes"], ["five!", "value"]] {
        let replies = [&["MULTI"][..], &["SET", key, value], &["EXEC"], &["DBSIZE"]].map(|words| {
            resp.send(words);
            resp.next()
        });
        assert!(
            replies[1].starts_with("-ERR ") && replies[2].starts_with("-EXECABORT "),
            "{replies:?}"
        );
        assert_eq!(replies[3], ":0 ");
    }
}

#[test]
fn exec_is_aborted_after_a_watch_that_was_refused() {
    let server = Server::start(&[]);
    let mut client = Resp::connect(server.address());
    pipeline(&mut client, "ACL SETUSER app on nopass +@all ~a*, AUTH app any");
    for (before, is_aborted) in [
        ("WATCH b", true),
        ("WATCH b, WATCH a", true),
        ("WATCH b, UNWATCH", false),
        ("WATCH b, MULTI, DISCARD", false),
        ("WATCH", false),
    ] {
        let replies = pipeline(&mut client, &format!("{before}, MULTI, SET a 1, EXEC, DEL a"));
        let [.., exec, deleted] = &replies[..] else { panic!("{replies:?}") };
        assert_eq!(exec.starts_with("-EXECABORT"), is_aborted, "{before}: {replies:?}");
        assert_eq!(deleted, if is_aborted { ":0 " } else { ":1 " }, "{before}");
    }
}
