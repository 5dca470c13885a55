//! A certificate that is renewed while clients are served.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use rustix::process::{Pid, Signal, kill_process};

use super::{Client, start};
use crate::support::certificates::Certificates;
use crate::support::server::Server;
use crate::support::{SetOnDrop, until};

fn hang_up(server: &Server) {
    let pid = Pid::from_raw(i32::try_from(server.pid()).unwrap()).unwrap();
    kill_process(pid, Signal::HUP).unwrap();
}

#[test]
fn new_connections_see_the_new_certificate_and_old_ones_stay_open() {
    let certificates = Certificates::new();
    let mut server = start(&certificates, &[]);
    let mut old = Client::connect(&certificates, server.address());
    assert_eq!(old.ask("PING"), "PONG");
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let _end = SetOnDrop(&is_over);
        for n in 0..4 {
            let (mut client, is_over) =
                (Client::connect(&certificates, server.address()), &is_over);
            assert_eq!(client.ask("PING"), "PONG");
            scope.spawn(move || {
                while !is_over.load(Ordering::Relaxed) {
                    assert_eq!(client.ask(&format!("INCR k{n}")).split(' ').next(), Some("VALUE"));
                }
            });
        }
        // A client that trusts only the new CA can connect once the certificate is reloaded.
        let others = Certificates::new();
        for name in ["node.crt", "node.key"] {
            fs::copy(others.path(name), certificates.path(name)).unwrap();
        }
        assert!(Client::connect(&others, server.address()).try_ask("PING").is_err());
        hang_up(&server);
        until("the new certificate is used", || {
            Client::connect(&others, server.address()).try_ask("PING").ok()
        });
        fs::write(certificates.path("node.crt"), "half a certificate").unwrap();
        hang_up(&server);
        assert_eq!(Client::connect(&others, server.address()).ask("PING"), "PONG");
        assert_eq!(old.ask("PING"), "PONG");
    });
    let exit = server.terminate();
    let lines = |words: &str| exit.stderr.lines().filter(|line| line.contains(words)).count();
    assert_eq!(lines("no certificate in PEM form"), 1, "{}", exit.stderr);
    assert_eq!(lines("reloaded the TLS certificate; new connections use it"), 1, "{}", exit.stderr);
}
