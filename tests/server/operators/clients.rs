//! `CLIENT` compared with Redis: how each connection state is reported, and which replies the
//! connection gets.

use super::ask;
use crate::support::redis::Redis;
use crate::support::resp::Resp;
use crate::support::server::Server;
use crate::support::{program, until};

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

/// Filters of `CLIENT LIST` and `CLIENT KILL`. `$0` is the id of the first connection, `$addr` its
/// address, and `$laddr` the server's. Two spaces enclose an empty argument.
const FILTERS: &str = "ID $1 $0; ID $0 $1 TYPE pubsub; ID $0 ID $2; NOT-ID $1 $3; ID $0 x; \
    TYPE normal; TYPE primary; TYPE slave; TYPE x; NOT-TYPE normal; NOT-TYPE master; \
    TYPE normal TYPE pubsub; USER ada; NOT-USER ada; USER x; NOT-USER x; ADDR $addr; \
    NOT-ADDR $addr; LADDR $laddr; NOT-LADDR $laddr; IP 127.0.0.1; IP 127.0.0; NOT-IP 127.0.0.1; \
    SKIPME yes; SKIPME x; NOT-SKIPME yes; MAXAGE 1000; MAXAGE 0; MAXAGE x; NOT-MAXAGE 1; \
    IDLE 1000; IDLE -1; IDLE x; NAME a; not-name a; NAME  DB 0; NOT-NAME  DB 0; \
    NAME a NOT-NAME a; FLAGS N; FLAGS Bt; FLAGS Pt; FLAGS S; FLAGS Q; NOT-FLAGS Pt; NOT-FLAGS x; \
    NOT-FLAGS Q; LIB-NAME py; NOT-LIB-NAME py; LIB-VER 1; NOT-LIB-VER 1; DB 3; NOT-DB 3; DB 16; \
    DB x; NOT-DB -1; NOT-DB x; CAPA r; NOT-CAPA r; CAPA x; NOT-CAPA x; DB 0 NAME; X y";

/// Returns the connections that a filter lists, and those that it closes, or the errors.
fn selected(address: &str, filter: &str) -> String {
    let mut admin = Resp::connect(address);
    ask(&mut admin, "CLIENT KILL SKIPME yes");
    ask(&mut admin, "ACL SETUSER ada on nopass +@all &*");
    let set_ups: [&[&str]; 4] = [
        &["CLIENT SETNAME a", "CLIENT SETINFO LIB-NAME py", "CLIENT CAPA x REDIRECT"],
        &["CLIENT SETINFO LIB-VER 1", "CLIENT CAPA x", "SUBSCRIBE c"],
        &["AUTH ada x", "SELECT 3", "CLIENT TRACKING ON BCAST"],
        &["CLIENT CAPA redirect", "RESET", "CLIENT SETNAME b", "MULTI"],
    ];
    let mut clients = set_ups.map(|_| Resp::connect(address));
    let id = |client: &mut Resp| ask(client, "CLIENT ID").trim_matches([':', ' ']).to_owned();
    let ids: Vec<_> = clients.iter_mut().chain([&mut admin]).map(id).collect();
    let info = ask(&mut clients[0], "CLIENT INFO");
    let first = info.split(' ').find_map(|field| field.strip_prefix("addr=")).unwrap();
    let mut filter = filter.replace("$addr", first).replace("$laddr", address);
    for (at, client) in clients.iter_mut().enumerate() {
        client.pipeline(set_ups[at]);
        filter = filter.replace(&format!("${at}"), &ids[at]);
    }
    let list = |admin: &mut Resp, command: &str| {
        let reply = ask(admin, command);
        let listed = ids.iter().map(|id| reply.contains(&format!("id={id} ")));
        if reply.starts_with('-') { reply } else { format!("{:?}", Vec::from_iter(listed)) }
    };
    let listed = list(&mut admin, &format!("CLIENT LIST {filter}"));
    let killed = ask(&mut admin, &format!("CLIENT KILL {filter}"));
    format!("{listed}, {killed}, {}", list(&mut admin, "CLIENT LIST"))
}

#[test]
fn filters_select_the_same_connections_as_in_valkey() {
    let Some(program) = program("valkey", "valkey-server") else { return };
    let (valkey, server) = (Redis::start_program(&program, &[]), Server::start(&[]));
    for filter in FILTERS.split("; ") {
        let theirs = selected(&valkey.address().to_string(), filter);
        assert_eq!(selected(server.address(), filter), theirs, "{filter}");
    }
}

#[test]
fn old_and_idle_connections_are_selected() {
    let server = Server::start(&[]);
    let [mut idle, mut admin] = [(); 2].map(|()| Resp::connect(server.address()));
    ask(&mut idle, "CLIENT SETNAME idle");
    until("a connection is idle", || {
        ask(&mut admin, "CLIENT LIST IDLE 1").contains("name=idle").then_some(())
    });
    assert_eq!(ask(&mut admin, "CLIENT KILL MAXAGE 1"), ":1 ");
    assert_eq!(idle.try_next(), None);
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
