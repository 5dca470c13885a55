//! Malicious HTTP clients affect neither other HTTP clients nor the client ports.

use super::start;
use crate::support::client::Raw;
use crate::support::http::get;
use crate::support::resources::resident_bytes;

/// Asserts that the node serves requests and reports itself healthy.
fn assert_healthy(server: &crate::support::server::Server, http: &str) {
    assert_eq!(server.text().ask("SET key value"), "OK");
    assert_eq!(server.text().ask("GET key"), "VALUE value");
    assert_eq!([get(http, "/livez").status, get(http, "/readyz").status], [200, 200]);
}

#[test]
fn unfinished_requests_do_not_block_other_clients() {
    let (server, http) = start(&[]);
    let mut crowd: Vec<Raw> = (0..500).map(|_| Raw::connect(&http)).collect();
    for (at, client) in crowd.iter_mut().enumerate() {
        // The oldest connections may have been evicted.
        client.send_if_possible(&b"GET / HTTP/1.1\r\nHost: a\r\n"[..at % 25]);
    }
    assert_healthy(&server, &http);
    // A byte more from each, and again.
    for client in &mut crowd {
        client.send_if_possible(b"x");
    }
    assert_healthy(&server, &http);
}

#[test]
fn a_client_that_does_not_read_costs_no_memory() {
    let (server, http) = start(&[]);
    let before = resident_bytes(server.pid());
    let ask = "GET / HTTP/1.1\r\nHost: a\r\n\r\n".repeat(100);
    let mut deaf: Vec<Raw> = (0..100).map(|_| Raw::connect(&http)).collect();
    for client in &mut deaf {
        client.send_if_possible(ask.as_bytes());
    }
    assert_healthy(&server, &http);
    let grown = resident_bytes(server.pid()).saturating_sub(before);
    assert!(grown < 64 << 20, "{grown} bytes");
}

#[test]
fn a_malformed_request_gets_one_response_and_is_closed() {
    let (server, http) = start(&[]);
    let long = format!("GET / HTTP/1.1\r\nHost: a\r\nCookie: {}\r\n\r\n", "a".repeat(100_000));
    let lines = format!("GET / HTTP/1.1\r\n{}\r\n", "A: b\r\n".repeat(1000));
    let cases = [
        ("POST /metrics HTTP/1.1\r\nHost: a\r\n\r\n", "405"),
        ("GET / HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\n\r\nabc", "413"),
        ("GET / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", "413"),
        ("GET / HTTP/1.1\r\n\r\n", "400"),
        ("*1\r\n$4\r\nPING\r\n", "400"),
        ("\u{16}\u{3}\u{1}\u{2}\u{0}", "400"),
        (&long, "431"),
        (&lines, "431"),
    ];
    for (input, status) in cases {
        let mut client = Raw::connect(&http);
        client.send_if_possible(input.as_bytes());
        client.finish();
        let answer = String::from_utf8(client.rest()).expect("words");
        let start: String = input.chars().take(40).collect();
        assert!(answer.starts_with(&format!("HTTP/1.1 {status} ")), "{start:?}: {answer}");
        assert_eq!(answer.matches("\r\nDate: ").count(), 1, "{start:?}: {answer}");
    }
    assert_healthy(&server, &http);
}

#[test]
fn requests_can_be_pipelined_and_fragmented() {
    let (_server, http) = start(&[]);
    let mut client = Raw::connect(&http);
    client.send(b"GET /livez HTTP/1.1\r\nHost: a\r\n\r\nHEAD /livez HTTP/1.1\r\nHo");
    client.send(b"st: a\r\n\r\nGET /nothing HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n");
    let answers = String::from_utf8(client.rest()).expect("words");
    let statuses: Vec<&str> = answers.lines().filter(|line| line.starts_with("HTTP/")).collect();
    assert_eq!(statuses, ["HTTP/1.1 200 OK", "HTTP/1.1 200 OK", "HTTP/1.1 404 Not Found"]);
    assert_eq!(answers.matches("\r\n\r\nok\n").count(), 1, "HEAD has no body: {answers}");
}
