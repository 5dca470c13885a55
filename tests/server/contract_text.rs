//! Black-box tests of the text protocol, one for each kind of request.

use crate::support::client::{Raw, Text};
use crate::support::resources::resident_bytes;
use crate::support::server::Server;

const MIB: usize = 1 << 20;

#[track_caller]
fn expect(client: &mut Text, request: &str, reply: &str) {
    assert_eq!(client.ask(request), reply, "for {request:?}");
}

#[track_caller]
fn expect_error(client: &mut Text, request: &str, code: &str) {
    let reply = client.ask(request);
    let words = reply.strip_prefix(&format!("ERROR {code} "));
    assert!(words.is_some_and(|words| !words.is_empty()), "{request:?} -> {reply:?}");
}

#[test]
fn keys_are_set_read_and_deleted() {
    let server = Server::start(&[]);
    let mut client = server.text();
    expect(&mut client, "GET a", "NOT_FOUND");
    expect(&mut client, "SET a 1", "OK");
    expect(&mut client, "GET a", "VALUE 1");
    expect(&mut client, "SET a 2", "OK");
    expect(&mut client, "GET a", "VALUE 2");
    expect(&mut client, "DELETE a", "OK");
    expect(&mut client, "DELETE a", "NOT_FOUND");
    expect(&mut client, "GET a", "NOT_FOUND");
}

/// Returns a key's TTL in seconds.
#[track_caller]
fn ttl(client: &mut Text, key: &str) -> f64 {
    let reply = client.ask(&format!("TTL {key}"));
    let seconds = reply.strip_prefix("TTL ").expect("a deadline");
    assert_eq!(seconds.split_once('.').expect("milliseconds").1.len(), 3, "{reply}");
    seconds.parse().expect("a number")
}

#[test]
fn keys_expire_after_their_ttl() {
    let server = Server::start(&[]);
    let mut client = server.text();
    expect(&mut client, "TTL k", "NOT_FOUND");
    expect(&mut client, "EXPIRE k 5", "NOT_FOUND");
    expect(&mut client, "PERSIST k", "NOT_FOUND");
    expect(&mut client, "SETEX k 100 two  words ", "OK");
    expect(&mut client, "GET k", "VALUE two  words ");
    let left = ttl(&mut client, "k");
    assert!((50.0..=100.0).contains(&left), "{left}");
    expect(&mut client, "EXPIRE k 1000.5", "OK");
    assert!(ttl(&mut client, "k") > 900.0);
    expect(&mut client, "PERSIST k", "OK");
    expect(&mut client, "TTL k", "TTL none");
    expect(&mut client, "PERSIST k", "OK");
    expect(&mut client, "SETEX k 100 v", "OK");
    expect(&mut client, "SET k v", "OK");
    expect(&mut client, "TTL k", "TTL none");
    expect(&mut client, "SETEX short 0.05 v", "OK");
    crate::support::until("it has ended", || {
        (client.ask("GET short") == "NOT_FOUND").then_some(())
    });
    expect(&mut client, "TTL short", "NOT_FOUND");
    expect(&mut client, "EXPIRE k 0", "OK");
    expect(&mut client, "GET k", "NOT_FOUND");
    for line in
        ["SETEX k 0 v", "SETEX k -1 v", "SETEX k x v", "SETEX k 5", "EXPIRE k", "EXPIRE k 1 2"]
    {
        expect_error(&mut client, line, "BAD_REQUEST");
    }
    expect(&mut client, "GET k", "NOT_FOUND");
}

#[test]
fn counters_are_incremented() {
    let server = Server::start(&[]);
    let mut client = server.text();
    expect(&mut client, "INCR n", "VALUE 1");
    expect(&mut client, "incr n 41", "VALUE 42");
    expect(&mut client, "INCR n -50", "VALUE -8");
    expect(&mut client, "GET n", "VALUE -8");
    expect(&mut client, "SET text x", "OK");
    for line in ["INCR text", "INCR n 1.5", "INCR n x", "INCR n 99999999999999999999", "INCR"] {
        expect_error(&mut client, line, "BAD_REQUEST");
    }
    expect(&mut client, "SET n 9223372036854775807", "OK");
    expect_error(&mut client, "INCR n", "BAD_REQUEST");
    expect(&mut client, "GET n", "VALUE 9223372036854775807");
}

#[test]
fn a_write_may_depend_on_the_version() {
    let server = Server::start(&[]);
    let mut client = server.text();
    expect(&mut client, "VERSION k", "VERSION 0");
    expect(&mut client, "CAS k 0 first value", "OK");
    let reply = client.ask("VERSION k");
    let version: u64 = reply.strip_prefix("VERSION ").unwrap().parse().unwrap();
    assert!(version > 0);
    let conflict = format!("CONFLICT version={version}");
    expect(&mut client, "CAS k 0 x", &conflict);
    expect(&mut client, &format!("CAS k {} x", version + 1), &conflict);
    expect(&mut client, "GET k", "VALUE first value");
    expect(&mut client, &format!("CAS k {version} second"), "OK");
    expect(&mut client, "GET k", "VALUE second");
    assert_ne!(client.ask("VERSION k"), reply);
    expect(&mut client, "CAS other 7 x", "CONFLICT version=0");
    for line in ["CAS k x v", "CAS k -1 v", "CAS k 1", "VERSION", "VERSION a b"] {
        expect_error(&mut client, line, "BAD_REQUEST");
    }
    expect(&mut client, "GET k", "VALUE second");
}

#[test]
fn keys_are_listed_in_order() {
    let server = Server::start(&[]);
    let mut client = server.text();
    expect(&mut client, "LIST", "KEYS more=no");
    for key in ["b", "a:2", "a:10", "a:1", r"a:\", "ä", "limit=1"] {
        expect(&mut client, &format!("SET {key} v"), "OK");
    }
    expect(&mut client, "LIST a:", r"KEYS more=no a:1 a:10 a:2 a:\x5c");
    expect(&mut client, "list a: limit=2", "KEYS more=yes a:1 a:10");
    expect(&mut client, "LIST a: limit=2 after=a:10", r"KEYS more=no a:2 a:\x5c");
    expect(&mut client, r"LIST a: after=a:\x5c limit=2", "KEYS more=no");
    expect(&mut client, r"LIST a:\x5c", r"KEYS more=no a:\x5c");
    expect(&mut client, "LIST", r"KEYS more=no a:1 a:10 a:2 a:\x5c b limit=1 ä");
    expect(&mut client, "LIST  limit=1", "KEYS more=yes a:1");
    expect(&mut client, "LIST limit=1", "KEYS more=no limit=1");
    expect(&mut client, "DELETE a:10", "OK");
    expect(&mut client, "EXPIRE a:2 0", "OK");
    expect(&mut client, "LIST a:", r"KEYS more=no a:1 a:\x5c");
    let odd = client_library(&server);
    odd.set("space and\nline", "v").unwrap();
    odd.set("", "v").unwrap();
    expect(&mut client, "LIST s", r"KEYS more=no space\x20and\x0aline");
    expect(&mut client, r"LIST space\x20 after=space\x20and", r"KEYS more=no space\x20and\x0aline");
    expect(&mut client, "LIST  limit=2", "KEYS more=yes  a:1");
    for line in ["LIST a b", "LIST a limit=0", "LIST a limit=x", r"LIST a\n", "LIST a after=b c"] {
        expect_error(&mut client, line, "BAD_REQUEST");
    }
}

/// The index of this many keys is built in the background. Later requests still execute after the
/// listing.
#[test]
fn the_first_listing_waits_for_the_ordered_index() {
    let server = Server::start(&[]);
    let keys: Vec<_> = (0..50_000).map(|number| (format!("key{number:05}"), "v")).collect();
    client_library(&server).set_many(&keys).unwrap();
    let mut client = server.text();
    client.raw().send(b"LIST  limit=1\nSET first v\nLIST  limit=1\nLIST key after=key49998\n");
    assert_eq!(client.reply(), "KEYS more=yes key00000");
    assert_eq!(client.reply(), "OK");
    assert_eq!(client.reply(), "KEYS more=yes first");
    assert_eq!(client.reply(), "KEYS more=no key49999");
}

fn client_library(server: &Server) -> kvorum::client::Client {
    kvorum::client::Client::connect([server.address()], Default::default()).unwrap()
}

#[test]
fn a_value_is_the_rest_of_the_line_byte_for_byte() {
    let server = Server::start(&[]);
    let mut client = server.text();
    for value in ["two words", " leading", "trailing ", "  ", "", "VALUE x", "grün ☃", "a\tb"] {
        expect(&mut client, &format!("SET k {value}"), "OK");
        expect(&mut client, "GET k", &format!("VALUE {value}"));
    }
    client.raw().send(b"SET k \xff\x00\xfe\n");
    assert_eq!(client.reply(), "OK");
    client.raw().send(b"GET k\n");
    assert_eq!(client.raw().line_bytes().unwrap(), b"VALUE \xff\x00\xfe");
}

#[test]
fn a_value_with_a_line_break_is_escaped() {
    use kvorum_protocol::{Command, Op, Request};
    let server = Server::start(&[]);
    let mut binary = server.binary();
    let value = b"a\nb\r\\c\x00\xff";
    let set = Request::Write(Command::new(Op::Set { key: b"k", value }));
    binary.call(Default::default(), &set, crate::support::deadline()).unwrap();
    expect(&mut server.text(), "GET k", r"VALUE_ESCAPED a\nb\r\\c\x00\xff");
}

#[test]
fn lines_end_with_or_without_a_carriage_return_and_verbs_have_any_case() {
    let server = Server::start(&[]);
    let mut client = server.text();
    expect(&mut client, "set K Value\r", "OK");
    expect(&mut client, "gEt K\r", "VALUE Value");
    expect(&mut client, "Get K", "VALUE Value");
    expect(&mut client, "GET k", "NOT_FOUND");
    expect(&mut client, "delete K", "OK");
}

#[test]
fn ping_help_leader_and_status_are_answered() {
    let server = Server::start(&["--id", "7"]);
    let mut client = server.text();
    expect(&mut client, "PING", "PONG");
    expect(&mut client, "WHO_IS_LEADER", &format!("LEADER {}", server.address()));
    let members = format!("MEMBERS id=7 leader=7 member=7={}/ index=1 cluster=", server.address());
    let line = client.ask("MEMBERS");
    assert!(line.starts_with(&members), "{line}");
    let help = client.ask("HELP");
    let verbs = "GET SET DELETE SETEX EXPIRE PERSIST TTL INCR VERSION CAS WHO_IS_LEADER QUORUM \
                 PING STATUS MEMBERS";
    for verb in verbs.split(' ') {
        assert!(help.contains(verb), "{help}");
    }
    for n in 0..3 {
        expect(&mut client, &format!("SET key{n} x"), "OK");
    }
    let status = client.ask("STATUS");
    let names: Vec<&str> =
        status.split(' ').skip(1).map(|pair| pair.split_once('=').unwrap().0).collect();
    let expected = ["id", "role", "term", "leader", "commit", "applied", "last", "durable", "keys"];
    assert!(status.starts_with("STATUS ") && names.starts_with(&expected), "{status}");
    for pair in ["id=7", "role=leader", "leader=7", "keys=3", "voters=7", "learners="] {
        assert!(status.split(' ').any(|this| this == pair), "no {pair} in {status}");
    }
    assert_eq!(server.status_number("commit"), server.status_number("last"));
    assert_eq!(server.status_number("durable"), server.status_number("last"));
    assert_eq!(server.status_number("applied"), server.status_number("last"));
}

#[test]
fn quorum_is_set_for_this_connection_only() {
    let server = Server::start(&[]);
    let mut client = server.text();
    for line in ["QUORUM w=1 r=1", "QUORUM w=majority", "QUORUM r=majority", "quorum w=all"] {
        expect(&mut client, line, "OK");
    }
    expect(&mut client, "SET k v", "OK");
    for line in
        ["QUORUM", "QUORUM w=0", "QUORUM w=x", "QUORUM r=all", "QUORUM w=1 w=1", "QUORUM q=1"]
    {
        expect_error(&mut client, line, "BAD_REQUEST");
    }
    // A single voter cannot form a quorum of two.
    for line in ["QUORUM w=2", "QUORUM r=2", "QUORUM w=1 r=63"] {
        expect_error(&mut client, line, "BAD_REQUEST");
    }
    expect(&mut client, "SET k again", "OK");
    expect(&mut server.text(), "SET k again", "OK");
}

#[test]
fn a_single_node_cannot_transfer_leadership() {
    let server = Server::start(&[]);
    let mut client = server.text();
    for line in ["TRANSFER", "TRANSFER 2", "TRANSFER 0", "TRANSFER x"] {
        expect_error(&mut client, line, "BAD_REQUEST");
    }
    expect(&mut client, "WHO_IS_LEADER", &format!("LEADER {}", server.address()));
}

#[test]
fn relaxed_guarantees_are_reported() {
    let mut server = Server::start(&[]);
    assert_eq!(server.status("relaxed"), "");
    server.terminate();
    let mut server = Server::start_in(server.data(), &["--fsync", "never"]);
    assert_eq!(server.status("relaxed"), "fsync");
    assert_eq!(server.status("fsync"), "never");
    let exit = server.terminate();
    assert!(exit.stderr.contains("relaxed: fsync=never"), "{}", exit.stderr);
}

#[test]
fn quit_closes_after_the_replies_before_it() {
    let server = Server::start(&[]);
    let mut client = server.raw();
    client.send(b"SET a 1\nGET a\nQUIT\nGET a\n");
    assert_eq!(client.line().as_deref(), Some("OK"));
    assert_eq!(client.line().as_deref(), Some("VALUE 1"));
    assert_eq!(client.line(), None);
}

#[test]
fn pipelined_requests_are_answered_in_order() {
    let server = Server::start(&[]);
    let mut client = server.raw();
    let mut input = String::new();
    for n in 0..2000 {
        input += &format!("SET k{} {n}\nGET k{}\nDELETE none\nWRONG\n", n % 7, n % 7);
    }
    client.send(input.as_bytes());
    for n in 0..2000 {
        assert_eq!(client.line().unwrap(), "OK");
        assert_eq!(client.line().unwrap(), format!("VALUE {n}"));
        assert_eq!(client.line().unwrap(), "NOT_FOUND");
        assert!(client.line().unwrap().starts_with("ERROR UNKNOWN_COMMAND "));
    }
}

#[test]
fn invalid_lines_return_an_error_and_keep_the_connection() {
    let server = Server::start(&[]);
    let mut client = server.text();
    for (line, code) in [
        ("FOO", "UNKNOWN_COMMAND"),
        ("GETS k", "UNKNOWN_COMMAND"),
        ("\u{7f}\u{1}", "UNKNOWN_COMMAND"),
        ("", "BAD_REQUEST"),
        ("GET", "BAD_REQUEST"),
        ("GET ", "BAD_REQUEST"),
        ("GET a b", "BAD_REQUEST"),
        ("SET", "BAD_REQUEST"),
        ("SET k", "BAD_REQUEST"),
        ("SET  v", "BAD_REQUEST"),
        ("DELETE", "BAD_REQUEST"),
        ("DELETE a b", "BAD_REQUEST"),
        ("PING x", "BAD_REQUEST"),
        ("STATUS x", "BAD_REQUEST"),
    ] {
        expect_error(&mut client, line, code);
        expect(&mut client, "PING", "PONG");
    }
}

#[test]
fn input_over_a_limit_is_refused() {
    let server = Server::start(&["--key-bytes-max", "10", "--value-bytes-max", "20"]);
    let mut client = server.text();
    expect(&mut client, &format!("SET {} {}", "k".repeat(10), "v".repeat(20)), "OK");
    expect_error(&mut client, &format!("SET {} v", "k".repeat(11)), "TOO_LARGE");
    expect_error(&mut client, &format!("SET k {}", "v".repeat(21)), "TOO_LARGE");
    expect_error(&mut client, &format!("GET {}", "k".repeat(11)), "TOO_LARGE");
    expect_error(&mut client, &format!("DELETE {}", "k".repeat(11)), "TOO_LARGE");
    expect_error(&mut client, &format!("TTL {}", "k".repeat(11)), "TOO_LARGE");
    expect_error(&mut client, &format!("SETEX k 5 {}", "v".repeat(21)), "TOO_LARGE");
    expect(&mut client, "PING", "PONG");
}

#[test]
fn the_largest_key_and_value_are_kept() {
    let server = Server::start(&[]);
    let mut client = server.text();
    let (key, value) = ("k".repeat(65_535), "v".repeat(8 * MIB));
    expect(&mut client, &format!("SET {key} {value}"), "OK");
    let reply = client.ask(&format!("GET {key}"));
    assert!(reply.strip_prefix("VALUE ") == Some(&value), "{} bytes came back", reply.len());
}

#[test]
fn an_endless_line_closes_only_its_connection() {
    let server = Server::start(&["--value-bytes-max", "1mb"]);
    let mut client = server.raw();
    client.send_if_possible(&vec![b'x'; 3 * MIB]);
    let rest = client.rest();
    // The unread input causes a reset, which may discard the reply.
    assert!(rest.is_empty() || rest.starts_with(b"ERROR TOO_LARGE "), "{rest:?}");
    expect(&mut server.text(), "PING", "PONG");
}

#[test]
fn a_partial_line_is_not_executed() {
    let server = Server::start(&[]);
    let mut client = server.raw();
    client.send(b"SET whole 1\nSET half 1");
    assert_eq!(client.line().as_deref(), Some("OK"));
    client.finish();
    assert_eq!(client.rest(), b"");
    let mut other = server.text();
    expect(&mut other, "GET whole", "VALUE 1");
    expect(&mut other, "GET half", "NOT_FOUND");
}

#[test]
fn a_client_that_stops_sending_still_gets_its_replies() {
    let server = Server::start(&[]);
    let mut client = server.raw();
    client.send(b"SET a 1\nGET a\n");
    client.finish();
    assert_eq!(client.rest(), b"OK\nVALUE 1\n");
}

#[test]
fn requests_may_come_byte_by_byte() {
    let server = Server::start(&[]);
    let mut client = server.raw();
    for byte in b"SET slow and steady\r\nGET slow\r\n" {
        client.send(&[*byte]);
    }
    assert_eq!(client.line().unwrap(), "OK");
    assert_eq!(client.line().unwrap(), "VALUE and steady");
}

#[test]
fn http_closes_the_connection_at_once_and_changes_nothing() {
    let server = Server::start(&[]);
    for request in [
        "POST / HTTP/1.1\r\nContent-Length: 12\r\n\r\nSET http 1\r\n",
        "GET / HTTP/1.1\r\nHost: localhost\r\n\r\nSET http 1\r\n",
        "host: localhost\r\nSET http 1\r\n",
    ] {
        let mut client = server.raw();
        client.send_if_possible(request.as_bytes());
        let rest = String::from_utf8(client.rest()).unwrap();
        assert!(!rest.contains("OK"), "{rest}");
        expect(&mut server.text(), "GET http", "NOT_FOUND");
    }
}

#[test]
fn garbage_does_not_affect_other_clients() {
    let server = Server::start(&[]);
    let mut good = server.text();
    let mut random = 0x2545_f491_4f6c_dd1d_u64;
    for first in [0_u8, b'*', b'$', 0x89, 0xff, b'\n', b'z'] {
        let mut bytes = vec![first];
        for _ in 0..4096 {
            // Xorshift (Marsaglia, 2003): any bytes will do, the same ones each time.
            random ^= random << 13;
            random ^= random >> 7;
            random ^= random << 17;
            bytes.push(random.to_le_bytes()[0]);
        }
        let mut bad = server.raw();
        bad.send_if_possible(&bytes);
        bad.finish();
        bad.rest();
        expect(&mut good, "PING", "PONG");
    }
}

#[test]
fn the_memory_limit_refuses_writes_and_allows_deletes() {
    let server = Server::start(&["--memory-max", "16mb"]);
    let mut client = server.text();
    let value = "v".repeat(64 << 10);
    let mut stored = 0;
    let refusal = loop {
        let reply = client.ask(&format!("SET k{stored} {value}"));
        if reply != "OK" {
            break reply;
        }
        stored += 1;
        assert!(stored < 1000, "the limit is not kept");
    };
    assert!(refusal.starts_with("ERROR MEMORY_LIMIT "), "{refusal}");
    expect(&mut client, &format!("GET k{stored}"), "NOT_FOUND");
    expect(&mut client, "GET k0", &format!("VALUE {value}"));
    for n in 0..stored / 2 {
        expect(&mut client, &format!("DELETE k{n}"), "OK");
    }
    expect(&mut client, "SET again 1", "OK");
}

mod slow {
    use super::*;

    #[test]
    fn a_connection_beyond_the_limit_gets_busy_and_is_closed() {
        let server = Server::start(&["--connections-max", "3"]);
        let mut clients: Vec<Text> = (0..3).map(|_| server.text()).collect();
        for client in &mut clients {
            expect(client, "PING", "PONG");
        }
        let mut surplus = server.raw();
        let refusal = surplus.line().expect("a reason");
        assert!(refusal.starts_with("ERROR BUSY "), "{refusal}");
        assert_eq!(surplus.rest(), b"");
        for client in &mut clients {
            expect(client, "PING", "PONG");
        }
        // A freed connection slot is reused.
        let mut leaving = clients.pop().unwrap();
        leaving.send("QUIT");
        assert_eq!(leaving.raw().line(), None);
        let deadline = crate::support::deadline();
        loop {
            let mut client = server.raw();
            client.send_if_possible(b"PING\n");
            match client.line() {
                Some(reply) if reply == "PONG" => break,
                reply => assert!(std::time::Instant::now() < deadline, "still refused: {reply:?}"),
            }
        }
    }

    #[test]
    fn only_the_client_that_does_not_read_its_replies_is_paused() {
        let server = Server::start(&[]);
        let mut good = server.text();
        expect(&mut good, &format!("SET big {}", "x".repeat(MIB)), "OK");
        let mut bad = Raw::connect(server.address());
        // A gigabyte of replies, if the server were to make them all.
        bad.send(&b"GET big\n".repeat(1000));
        for n in 0..100 {
            expect(&mut good, &format!("SET k{n} v"), "OK");
        }
        assert!(resident_bytes(server.pid()) < 512 * MIB, "replies pile up in the server");
        for _ in 0..1000 {
            assert_eq!(
                bad.line_bytes().expect("the replies come when they are read").len(),
                MIB + 6
            );
        }
    }
}
