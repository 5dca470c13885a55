//! `CLIENT` compared with Redis: how each connection state is reported, and which replies the
//! connection gets.

use crate::support::redis::Redis;
use crate::support::resp::Resp;
use crate::support::server::Server;

/// Returns the reported state of a connection after each command.
fn states(address: &str, steps: &[&[&str]]) -> Vec<String> {
    let (mut client, mut other) = (Resp::connect(address), Resp::connect(address));
    let id = client.ask(&["CLIENT", "ID"]).remove(0);
    let id = id.trim_matches([':', ' ']);
    let states = steps.iter().map(|step| {
        client.send(step);
        client.next();
        let line = other.ask(&["CLIENT", "LIST", "ID", id]).remove(0);
        let fields = line.split([' ', '\n']);
        let names = ["flags=", "db=", "sub=", "multi=", "user=", "resp="];
        let fields = fields.filter(|field| names.iter().any(|name| field.starts_with(name)));
        format!("{step:?} {}", fields.collect::<Vec<_>>().join(" "))
    });
    states.collect()
}

#[test]
fn connections_look_as_they_do_in_redis() {
    let steps: &[&[&str]] = &[
        &["GET", "k"],
        &["MULTI"],
        &["SET", "k", "1"],
        &["GET", "k"],
        &["NOSUCH"],
        &["GET", "k"],
        &["EXEC"],
        &["WATCH", "k"],
        &["MULTI"],
        &["SELECT", "3"],
        &["EXEC"],
        &["MULTI"],
        &["DISCARD"],
        &["CLIENT", "TRACKING", "ON", "BCAST"],
        &["MULTI"],
        &["RESET"],
        &["SUBSCRIBE", "c"],
    ];
    let (redis, server) = (Redis::start(&[]), Server::start(&[]));
    assert_eq!(states(server.address(), steps), states(&redis.address().to_string(), steps));
}

/// Returns all replies to these commands.
fn received(address: &str, steps: &[&str]) -> Vec<String> {
    let mut client = Resp::connect(address);
    for step in steps {
        client.send(&step.split(' ').collect::<Vec<_>>());
    }
    client.send(&["CLIENT", "REPLY", "ON"]);
    client.received()
}

#[test]
fn replies_are_suppressed_as_in_redis() {
    let (redis, server) = (Redis::start(&[]), Server::start(&[]));
    for steps in [
        &["CLIENT REPLY SKIP", "PING", "ECHO a"][..],
        &["CLIENT REPLY SKIP", "CLIENT REPLY SKIP", "PING", "ECHO a"],
        &["CLIENT REPLY SKIP", "NOSUCH", "ECHO a"],
        &["CLIENT REPLY SKIP", "RESET", "ECHO a"],
        &["CLIENT REPLY OFF", "CLIENT REPLY SKIP", "PING", "ECHO a"],
        &["CLIENT REPLY OFF", "RESET", "ECHO a"],
        &["HELLO 3 SETNAME a", "CLIENT REPLY OFF", "SUBSCRIBE a b", "UNSUBSCRIBE a", "ECHO a"],
        &["CLIENT REPLY SKIP", "SUBSCRIBE a", "RESET", "ECHO a"],
    ] {
        let [theirs, ours] = [&redis.address().to_string(), server.address()]
            .map(|address| received(address, steps));
        let same = |received: Vec<String>| {
            // The reply to HELLO differs between the servers.
            received.into_iter().filter(|reply| !reply.starts_with('%')).collect::<Vec<_>>()
        };
        assert_eq!(same(ours), same(theirs), "{steps:?}");
    }
}

#[test]
fn info_counts_the_bytes_of_clients_and_the_peak_of_memory() {
    let server = Server::start(&[]);
    let mut client = Resp::connect(server.address());
    let value = "v".repeat(1_000_000);
    for command in [&["SET", "k", &value][..], &["GET", "k"], &["GET", "k"], &["DEL", "k"]] {
        client.ask(command);
    }
    let field = |client: &mut Resp, name: &str| -> u64 {
        let info = client.ask(&["INFO"]).remove(0);
        info.lines().find_map(|line| line.strip_prefix(name)).unwrap().parse().unwrap()
    };
    assert_eq!(field(&mut client, "total_net_input_bytes:") / 10_000, 100);
    assert_eq!(field(&mut client, "total_net_output_bytes:") / 10_000, 200);
    assert!(field(&mut client, "used_memory_peak:") >= 1_000_000);
    assert!(field(&mut client, "used_memory:") < 1_000_000);
    client.ask(&["CONFIG", "RESETSTAT"]);
    assert!(field(&mut client, "total_net_input_bytes:") < 1000);
}
