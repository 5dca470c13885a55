//! Quotas per client address and per user.

use std::time::{Duration, Instant};

use crate::support::cluster::Place;
use crate::support::http::metric;
use crate::support::resp::Resp;
use crate::support::server::Server;
use crate::support::until;

/// Starts a server with two users and no restrictions on permissions.
fn start(arguments: &[&str]) -> Server {
    let server = Server::start(arguments);
    let mut admin = Resp::connect(server.address());
    for user in ["ada", "bob"] {
        let rules = ["on", ">secret", "~*", "&*", "+@all"];
        assert_eq!(admin.ask(&[&["ACL", "SETUSER", user], &rules[..]].concat()), ["+OK "]);
    }
    server
}

/// Returns an authenticated client, unless it is rejected.
fn log_in(server: &Server, user: &str) -> Result<Resp, String> {
    let mut client = Resp::connect(server.address());
    client.send(&["AUTH", user, "secret"]);
    match client.next() {
        answer if answer == "+OK " => Ok(client),
        refusal => Err(refusal),
    }
}

/// Sends 4000 requests, half of them on each connection.
fn send_much(clients: &mut [Resp; 2]) {
    for round in 0..10 {
        let client = &mut clients[round % 2];
        (0..400).for_each(|_| client.send(&["ECHO", "x"]));
        (0..400).for_each(|_| assert_eq!(client.next(), "$1 x "));
    }
}

#[test]
fn connections_are_limited_per_address() {
    let server = Server::start(&["--connections-per-address-max", "2"]);
    let (mut one, other) = (server.text(), server.text());
    assert_eq!(one.ask("PING"), "PONG");
    let refused = server.text().ask("PING");
    assert!(refused.starts_with("ERROR BUSY too many connections from this address"), "{refused}");
    let mut redis = Resp::connect(server.address());
    redis.send(&["PING"]);
    assert_eq!(redis.next(), "-ERR max number of clients reached ");
    drop(other);
    until("there is a place again", || {
        let mut next = server.text();
        next.raw().send_if_possible(b"PING\n");
        (next.raw().line().as_deref() == Some("PONG")).then_some(())
    });
}

/// Excess requests are delayed, and not refused.
#[test]
fn the_request_rate_is_limited_per_address() {
    let server = Server::start(&["--requests-per-second-max", "2000"]);
    let begin = Instant::now();
    send_much(&mut [(); 2].map(|()| Resp::connect(server.address())));
    // The initial burst is one second's quota, and the last round must wait.
    assert!(begin.elapsed() > Duration::from_millis(750), "{:?}", begin.elapsed());
}

#[test]
fn the_request_rate_is_limited_per_user() {
    let http = Place::free().client;
    let server = start(&["--requests-per-second-per-user-max", "2000", "--http-listen", &http]);
    let slowed = || metric(&http, "kvorum_connections_slowed_total").unwrap();
    send_much(&mut [(); 2].map(|()| Resp::connect(server.address())));
    assert_eq!(slowed(), 0.0, "who has not logged in has no limit");
    let begin = Instant::now();
    send_much(&mut [(); 2].map(|()| log_in(&server, "ada").unwrap()));
    assert!(begin.elapsed() > Duration::from_millis(750), "{:?}", begin.elapsed());
    assert!(slowed() > 0.0);
}

#[test]
fn memory_is_limited_per_address() {
    let server = Server::start(&["--memory-per-address-max", "1mb"]);
    let mut greedy = server.raw();
    greedy.send(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$4000000\r\n");
    let part = [b'x'; 100_000];
    until("it is closed", || (!greedy.send_if_possible(&part)).then_some(()));
    let mut other = Resp::connect(server.address());
    assert_eq!(other.ask(&["SET", "k", &"x".repeat(100_000)]), ["+OK "]);
    // A client that does not read stays within the quota, and other clients continue.
    let mut lazy = server.raw();
    lazy.send(&b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n".repeat(1000));
    assert_eq!(other.ask(&["STRLEN", "k"]), [":100000 "]);
    let reply = 100_000 + "$100000\r\n\r\n".len();
    (0..1000).for_each(|_| assert_eq!(lazy.bytes(reply).len(), reply));
}

#[test]
fn memory_is_limited_per_user() {
    let server = start(&["--memory-per-user-max", "1mb"]);
    let large = ["SET", "k", &"x".repeat(4_000_000)];
    assert_eq!(Resp::connect(server.address()).ask(&large), ["+OK "], "it is no user");
    let mut greedy = server.raw();
    greedy.send(b"AUTH ada secret\n");
    assert_eq!(greedy.line().as_deref(), Some("OK"));
    greedy.send(b"SET k ");
    greedy.send(&vec![b'x'; 4_000_000]);
    let refusal = greedy.line().unwrap();
    assert!(refusal.contains("--memory-per-user-max"), "{refusal}");
    greedy.send(b"rest\nPING\n");
    assert_eq!(greedy.line().as_deref(), Some("PONG"));
    assert_eq!(log_in(&server, "ada").unwrap().ask(&["STRLEN", "k"]), [":4000000 "]);
}

mod slow {
    use super::*;

    #[test]
    fn connections_are_limited_per_user() {
        let server = start(&["--connections-per-user-max", "2"]);
        let mut one = log_in(&server, "ada").unwrap();
        let mut other = log_in(&server, "ada").unwrap();
        assert_eq!(one.ask(&["AUTH", "ada", "secret"]), ["+OK "], "it is there already");
        let is_full =
            || log_in(&server, "ada").is_err_and(|error| error.contains("max number of clien"));
        assert!(is_full());
        let mut text = server.text();
        let refused = text.ask("AUTH ada secret");
        assert!(refused.starts_with("ERROR BUSY too many connections of this user"), "{refused}");
        assert_eq!(text.ask("PING"), "PONG", "it is whose it was, and those are not counted");
        assert_eq!(text.ask("AUTH bob secret"), "OK");
        // The connections still count after a change of permissions.
        assert_eq!(one.ask(&["ACL", "SETUSER", "ada", "-flushall"]), ["+OK "]);
        assert!(is_full());
        assert!(one.ask(&["INFO", "stats"])[0].contains("rejected_connections:3\r\n"));
        assert_eq!(other.ask(&["RESET"]), ["+RESET "]);
        let _third = log_in(&server, "ada").unwrap();
        assert!(is_full());
        drop(one);
        until("there is a place again", || log_in(&server, "ada").ok());
    }
}
