//! Concurrent, fragmented and unfinished handshakes.

use std::io::{Read as _, Write as _};
use std::thread;

use super::{Client, start};
use crate::support::certificates::Certificates;
use crate::support::client::Raw;
use crate::support::process::Run as _;
use crate::support::resp::Resp;

/// Returns a ClientHello.
fn hello(certificates: &Certificates) -> Vec<u8> {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let mut client = Client::connect(certificates, &address);
    let (mut server, _) = listener.accept().unwrap();
    client.stream().write_all(b"PING\n").unwrap();
    let mut hello = vec![0; 2000];
    let count = server.read(&mut hello).unwrap();
    hello.truncate(count);
    hello
}

#[test]
fn a_certificate_authenticates_its_user() {
    let certificates = Certificates::new();
    certificates.renew("nobody");
    let server = start(&certificates, &[]);
    let mut admin = Resp::connect(server.address());
    let rules = ["on", ">another way", "~*", "&*", "+@all"];
    assert_eq!(admin.ask(&[&["ACL", "SETUSER", "ada"], &rules[..]].concat()), ["+OK "]);
    // This closes the connection, so no request follows it.
    admin.send(&["ACL", "SETUSER", "default", "resetpass"]);
    assert_eq!(admin.next(), "+OK ");
    for (user, answer) in [
        (Some("ada"), "OK"),
        (Some("nobody"), "ERROR LOGIN_REQUIRED"),
        (None, "ERROR LOGIN_REQUIRED"),
    ] {
        let mut client = Client::connect_as(&certificates, server.address(), user, usize::MAX);
        let line = client.ask("SET k v");
        assert!(line.starts_with(answer), "{user:?}: {line}");
    }
}

#[test]
fn a_handshake_may_come_byte_by_byte() {
    let certificates = Certificates::new();
    let server = start(&certificates, &[]);
    let mut client = Client::connect_as(&certificates, server.address(), Some("ada"), 1);
    assert_eq!(client.ask("SET k v"), "OK");
    assert_eq!(client.ask("GET k"), "VALUE v");
}

#[test]
fn an_unfinished_handshake_times_out() {
    let certificates = Certificates::new();
    let server = start(&certificates, &[]);
    let hello = hello(&certificates);
    let mut all = Raw::connect(server.address());
    all.send(&hello);
    let mut half = Raw::connect(server.address());
    half.send(&hello[..hello.len() / 2]);
    assert_eq!(server.text().ask("PING"), "PONG");
    assert!(all.rest().len() > 500, "the server's part of the handshake");
    assert_eq!(half.rest(), b"");
}

#[test]
fn a_malformed_handshake_gets_an_alert() {
    let certificates = Certificates::new();
    let server = start(&certificates, &[]);
    let mut raw = Raw::connect(server.address());
    raw.send(b"\x16\x03\x01\x00\x05hello");
    let alert = raw.rest();
    assert_eq!((alert.len(), alert.first()), (7, Some(&0x15)), "{}", alert.escape_ascii());
    assert_eq!(server.text().ask("PING"), "PONG");
}

#[test]
fn a_missing_client_certificate_is_reported_to_the_client() {
    let certificates = Certificates::new();
    let server = start(&certificates, &["--tls-require-client-cert"]);
    let address = server.address();
    let mut ada = Client::connect_as(&certificates, address, Some("ada"), usize::MAX);
    assert_eq!(ada.ask("PING"), "PONG");
    let error = Client::connect(&certificates, address).try_ask("PING").unwrap_err();
    assert!(error.to_string().contains("it requires a certificate"), "{error}");
    let others = Certificates::new();
    let error = Client::connect(&others, address).try_ask("PING").unwrap_err();
    assert!(error.to_string().contains("is signed by an untrusted CA"), "{error}");
}

#[test]
fn a_client_beyond_the_limit_gets_its_error_over_tls() {
    let certificates = Certificates::new();
    let server = start(&certificates, &["--connections-max", "1"]);
    let mut first = Client::connect(&certificates, server.address());
    assert_eq!(first.ask("PING"), "PONG");
    let mut second = Client::connect(&certificates, server.address());
    assert!(second.ask("GET k").starts_with("ERROR BUSY too many connections"));
    let mut third = Client::connect(&certificates, server.address());
    assert_eq!(third.ask("*1\r\n$4\r\nPING\r"), "-ERR max number of clients reached");
    let mut silent = Client::connect(&certificates, server.address());
    assert!(silent.try_line().unwrap().starts_with("ERROR BUSY"), "it has sent nothing");
    assert_eq!(first.ask("PING"), "PONG");
}

#[test]
fn a_session_is_resumed() {
    let certificates = Certificates::new();
    let server = start(&certificates, &[]);
    let authority = certificates.word("ca.crt");
    let file = certificates.word("session");
    let openssl = |how: &str, version: &str| {
        let arguments = ["s_client", "-connect", server.address(), "-CAfile", &authority, version];
        // Otherwise OpenSSL would interpret QUIT itself.
        let arguments = [&arguments[..], &["-ign_eof"]].concat();
        // The session ticket arrives after the handshake and before the reply.
        let output = std::process::Command::new("openssl")
            .args(arguments)
            .args([how, &file])
            .run_with_input("PING\nQUIT\n");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    for version in ["-tls1_2", "-tls1_3"] {
        let first = openssl("-sess_out", version);
        assert!(first.contains("New, TLS"), "{first}");
        let second = openssl("-sess_in", version);
        assert!(second.contains("Reused, TLS"), "{second}");
    }
}

#[test]
fn plaintext_that_starts_like_tls_is_served() {
    let certificates = Certificates::new();
    let server = start(&certificates, &[]);
    let mut raw = Raw::connect(server.address());
    raw.send(b"\x16x\nPING\n");
    assert!(raw.line().unwrap().starts_with("ERROR UNKNOWN_COMMAND"));
    assert_eq!(raw.line().unwrap(), "PONG");
}

mod slow {
    use super::*;

    #[test]
    fn two_hundred_concurrent_handshakes_do_not_block_other_clients() {
        let certificates = Certificates::new();
        let server = start(&certificates, &[]);
        let address = server.address();
        thread::scope(|scope| {
            let callers: Vec<_> = (0..200)
                .map(|n| {
                    let certificates = &certificates;
                    scope.spawn(move || {
                        let mut client = Client::connect(certificates, address);
                        assert_eq!(client.ask(&format!("SET k{n} {n}")), "OK");
                    })
                })
                .collect();
            let mut other = server.text();
            while callers.iter().any(|caller| !caller.is_finished()) {
                assert_eq!(other.ask("PING"), "PONG");
            }
        });
        assert_eq!(server.status_number("keys"), 200);
    }
}
