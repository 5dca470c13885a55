//! Heavy TLS traffic in both directions, and clients that stop midway.

use std::io::{BufRead as _, ErrorKind, Read as _, Write as _};

use super::{Client, start};
use crate::support::certificates::Certificates;
use crate::support::server::Server;

/// Connects and completes the handshake, before which input is limited.
fn connect(certificates: &Certificates, server: &Server) -> Client {
    let mut client = Client::connect(certificates, server.address());
    assert_eq!(client.ask("PING"), "PONG");
    client
}

#[test]
fn a_late_reader_gets_all_replies_and_a_disconnect_is_harmless() {
    let certificates = Certificates::new();
    let server = start(&certificates, &[]);
    let value = "x".repeat(1_000_000);
    let mut client = connect(&certificates, &server);
    assert_eq!(client.ask(&format!("SET k {value}")), "OK");
    let mut reader = connect(&certificates, &server);
    let mut goner = connect(&certificates, &server);
    for client in [&mut reader, &mut goner] {
        client.stream().write_all("GET k\n".repeat(30).as_bytes()).unwrap();
        // The handshake is over when the first byte is there.
        assert_eq!(client.0.fill_buf().unwrap()[0], b'V');
    }
    drop(goner);
    assert_eq!(client.ask("PING"), "PONG");
    for _ in 0..30 {
        assert_eq!(reader.try_line().unwrap().len(), "VALUE ".len() + value.len());
    }
}

#[test]
fn a_half_closed_client_gets_its_last_replies() {
    let certificates = Certificates::new();
    let server = start(&certificates, &[]);
    let mut client = connect(&certificates, &server);
    let value = "x".repeat(500_000);
    assert_eq!(client.ask(&format!("SET k {value}")), "OK");
    client.stream().write_all("GET k\n".repeat(10).as_bytes()).unwrap();
    // Half-closes the connection.
    client.stream().close();
    client.stream().flush().unwrap();
    let mut rest = Vec::new();
    client.0.read_to_end(&mut rest).expect("an end in order");
    assert_eq!(rest.len(), 10 * ("VALUE \n".len() + value.len()));
    let mut client = connect(&certificates, &server);
    client.stream().write_all(b"QUIT\n").unwrap();
    let mut rest = String::new();
    match client.0.read_to_string(&mut rest) {
        Ok(_) => {}
        Err(error) => assert_ne!(error.kind(), ErrorKind::UnexpectedEof, "cut"),
    }
}

mod slow {
    use super::*;

    #[test]
    fn large_values_pass_both_ways() {
        let certificates = Certificates::new();
        let server = start(&certificates, &["--value-bytes-max", "16mb"]);
        let mut client = connect(&certificates, &server);
        for size in [100, 16_384, 70_000, 1_000_000, 16_000_000] {
            let value: String = (0..size).map(|n| char::from(b'a' + (n % 23) as u8)).collect();
            assert_eq!(client.ask(&format!("SET k {value}")), "OK");
            assert!(client.ask("GET k") == format!("VALUE {value}"), "{size} bytes");
        }
    }

    #[test]
    fn a_long_pipeline_is_answered_in_order() {
        let certificates = Certificates::new();
        let server = start(&certificates, &[]);
        let mut client = connect(&certificates, &server);
        let requests: String =
            (0..50_000).map(|n| format!("SET k{} {n}\nGET k{}\n", n % 100, n % 100)).collect();
        let (mut sent, mut received) = (0, 0);
        // One thread alternates between writing requests and reading replies.
        let requests = requests.as_bytes();
        while received < 100_000 {
            while sent < requests.len() && sent < (received + 10_000) * 12 {
                sent += client
                    .stream()
                    .write(&requests[sent..requests.len().min(sent + 50_000)])
                    .unwrap();
            }
            let line = client.try_line().unwrap();
            match received % 2 {
                0 => assert_eq!(line, "OK"),
                _ => assert_eq!(line, format!("VALUE {}", received / 2)),
            }
            received += 1;
        }
    }
}
