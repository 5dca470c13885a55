//! Connection floods, greedy clients and abrupt disconnects.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

use kvorum_protocol::binary::PREFACE;
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};

use super::{MIB, SLACK_BYTES, allow_many_files, assert_serves, get, set, wait_for_clients};
use crate::support::client::{Raw, Text};
use crate::support::cluster::Place;
use crate::support::resources::{
    cpu_time, open_files, open_sockets, resident_bytes, resident_bytes_max,
};
use crate::support::server::Server;
use crate::support::{PATIENCE, deadline, until};

#[test]
fn a_connection_flood_is_rejected_and_the_server_recovers() {
    allow_many_files();
    const SERVED: usize = 50;
    const STORM: usize = 4000;
    let server = Server::start(&["--connections-max", &SERVED.to_string()]);
    let mut old = server.text();
    assert_eq!(old.ask("SET k v"), "OK");
    let (sockets, memory) = (open_sockets(server.pid()), resident_bytes(server.pid()));
    let mut crowd: Vec<Raw> = Vec::new();
    for n in 0..STORM {
        crowd.push(server.raw());
        if n % 100 == 0 {
            assert_eq!(old.ask("GET k"), "VALUE v");
        }
    }
    // The surplus clients have sent nothing, so no reset discards their reply.
    for refused in crowd.split_off(SERVED - 1) {
        let mut refused = refused;
        let line = refused.line().expect("a reason");
        assert!(line.starts_with("ERROR BUSY "), "{line}");
        assert_eq!(refused.rest(), b"");
    }
    assert_eq!(old.ask("GET k"), "VALUE v");
    assert!(resident_bytes(server.pid()) < memory + SLACK_BYTES);
    for client in &mut crowd {
        client.send(b"PING\n");
        assert_eq!(client.line().as_deref(), Some("PONG"));
    }
    drop(crowd);
    wait_for_clients(&server, 1);
    // The observer of `wait_for_clients` may not be gone yet.
    let deadline = deadline();
    while open_sockets(server.pid()) > sockets {
        assert!(Instant::now() < deadline, "descriptors leak");
    }
}

/// Returns a server that opens no more files by itself, and a client of it.
fn settled_server(arguments: &[&str]) -> (Server, Text) {
    let server = Server::start(arguments);
    let mut old = server.text();
    assert_eq!(old.ask("SET k v"), "OK");
    // Allocating the next log segment briefly uses descriptors.
    while !server.data().join("segment-0000000000000002.log").exists() {
        assert_eq!(old.ask("GET k"), "VALUE v");
    }
    (server, old)
}

fn limit_descriptors(server: &Server, count: usize) {
    let pid = Pid::from_raw(i32::try_from(server.pid()).expect("it fits"));
    let current = Some(u64::try_from(count).expect("it fits"));
    let limit = Rlimit { current, maximum: getrlimit(Resource::Nofile).maximum };
    prlimit(pid, Resource::Nofile, limit).expect("the process is ours");
}

#[test]
fn a_server_out_of_descriptors_neither_spins_nor_stops() {
    let (server, mut old) = settled_server(&[]);
    limit_descriptors(&server, open_files(server.pid()) + 8);
    let mut crowd: Vec<Raw> = (0..200).map(|_| server.raw()).collect();
    // The last one has been refused, or it waits to be accepted; either costs nothing.
    assert_eq!(old.ask("GET k"), "VALUE v");
    assert_idle(&server, old.raw());
    assert_eq!(old.ask("SET k w"), "OK");
    assert_few_are_served(&mut crowd, "VALUE w");
    drop(crowd);
    wait_for_clients(&server, 1);
    assert_serves(&server);
}

#[test]
fn a_server_that_lost_its_spare_descriptor_rejects_connections_again() {
    let (server, mut old) = settled_server(&[]);
    let few = open_files(server.pid()) + 8;
    // The spare cannot be reopened, as if another thread had reused its number.
    limit_descriptors(&server, 3);
    let mut crowd: Vec<Raw> = (0..200).map(|_| server.raw()).collect();
    // The second reply proves that a whole turn has followed the connections.
    for _ in 0..2 {
        assert_eq!(old.ask("GET k"), "VALUE v");
    }
    limit_descriptors(&server, few);
    assert_few_are_served(&mut crowd, "VALUE v");
}

#[test]
fn the_clients_of_one_port_leave_the_spare_descriptor_for_another() {
    let http = Place::free().client;
    let (server, _old) = settled_server(&["--http-listen", &http]);
    let before = open_files(server.pid());
    limit_descriptors(&server, 3);
    let _first = Raw::connect(&http);
    until("the HTTP port has closed the spare", || {
        (open_files(server.pid()) < before).then_some(())
    });
    // The crowd takes all free descriptors before the HTTP port tries again.
    limit_descriptors(&server, before + 8);
    let mut crowd: Vec<Raw> = (0..200).map(|_| server.raw()).collect();
    assert_few_are_served(&mut crowd, "VALUE v");
    let mut late = Raw::connect(&http);
    late.send_if_possible(b"GET /metrics HTTP/1.0\r\n\r\n");
    // The client is rejected or served, but does not wait.
    assert!(late.line().is_none_or(|line| line.starts_with("HTTP/")));
}

/// Checks that a few clients get `reply` to a read, and that the others are rejected.
fn assert_few_are_served(crowd: &mut [Raw], reply: &str) {
    let mut served = 0;
    for client in crowd {
        client.send_if_possible(b"GET k\n");
        match client.line() {
            Some(line) if line == reply => served += 1,
            Some(line) => assert!(line.starts_with("ERROR BUSY "), "{line}"),
            None => {}
        }
    }
    // The limit is on descriptor numbers, of which some were free.
    assert!((1..=16).contains(&served), "{served} are served");
}

/// Checks the server's CPU time during one second in which `quiet` receives nothing.
fn assert_idle(server: &Server, quiet: &mut Raw) {
    let before = cpu_time(server.pid());
    assert!(!quiet.is_readable_within(Duration::from_secs(1)));
    let used = cpu_time(server.pid()) - before;
    assert!(used <= Duration::from_millis(30), "{used:?} of a second");
}

#[test]
fn idle_clients_use_no_cpu() {
    allow_many_files();
    let server = Server::start(&[]);
    let mut quiet = server.raw();
    let mut crowd: Vec<Raw> = (0..1000).map(|_| server.raw()).collect();
    let unfinished: [&[u8]; 6] = [
        b"SET k unfinished",
        &PREFACE,
        &PREFACE[..3],
        b"*2\r\n$3\r\nGET\r\n",
        b"\x89KVORM\x01\n\x20\0\0\0",
        b"PING\nPI",
    ];
    for start in unfinished.into_iter().cycle().take(120) {
        let mut client = server.raw();
        client.send(start);
        crowd.push(client);
    }
    // Some clients have unread replies, and some have sent a partial request.
    assert_eq!(server.text().ask(&format!("SET big {}", "x".repeat(MIB))), "OK");
    for _ in 0..5 {
        let mut client = server.raw();
        client.send(&b"GET big\n".repeat(20));
        client.finish();
        crowd.push(client);
    }
    for client in crowd.iter_mut().take(1000) {
        client.send(b"PING\n");
        assert_eq!(client.line().as_deref(), Some("PONG"));
    }
    // The log marks its end a second after the last write, and prepares its next segment.
    let deadline = deadline();
    loop {
        let before = cpu_time(server.pid());
        assert!(!quiet.is_readable_within(Duration::from_millis(500)));
        if cpu_time(server.pid()) - before <= Duration::from_millis(10) {
            break;
        }
        assert!(Instant::now() < deadline, "it never gets quiet");
    }
    assert_idle(&server, &mut quiet);
}

mod slow {
    use super::*;

    #[test]
    fn a_flooding_client_does_not_starve_another() {
        const COMMANDS: usize = 1_000_000;
        let server = Server::start(&[]);
        let mut other = server.text();
        assert_eq!(other.ask("SET k v"), "OK");
        let before = resident_bytes_max(server.pid());
        let stream = TcpStream::connect(server.address()).expect("the server accepts connections");
        stream.set_read_timeout(Some(PATIENCE)).expect("a timeout can be set");
        let (mut sending, mut receiving) = (&stream, &stream);
        let mut asked = 0;
        thread::scope(|scope| {
            scope.spawn(move || {
                let some: Vec<u8> = b"GET k\nSET flood 1\n".repeat(500);
                for _ in 0..COMMANDS / 1000 {
                    sending.write_all(&some).expect("the server reads");
                }
            });
            let flood = scope.spawn(move || {
                let mut left = COMMANDS / 2 * "VALUE v\nOK\n".len();
                let mut buffer = vec![0; 1 << 16];
                while left > 0 {
                    let count = receiving.read(&mut buffer).expect("the server answers");
                    assert!(count > 0, "the server gives up");
                    left -= count;
                }
            });
            while !flood.is_finished() {
                assert_eq!(other.ask("SET k v"), "OK");
                assert_eq!(other.ask("GET k"), "VALUE v");
                asked += 1;
            }
        });
        // The client is served in each of the flood's many turns.
        assert!(asked >= 20, "served {asked} times during the flood");
        assert!(resident_bytes_max(server.pid()) < before + 2 * SLACK_BYTES + 64 * MIB);
    }

    #[test]
    fn resets_during_replies_leak_nothing() {
        let server = Server::start(&[]);
        let mut good = server.text();
        assert_eq!(good.ask(&format!("SET big {}", "x".repeat(MIB))), "OK");
        assert_eq!(good.ask("SET own v"), "OK");
        let requests: [Vec<u8>; 4] = [
            b"GET big\n".repeat(20),
            [PREFACE.to_vec(), set(1, "k", b"v"), get(2, "big").repeat(20)].concat(),
            b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n*2\r\n$3\r\nGET\r\n$3\r\nbig\r\n".to_vec(),
            b"SET k v\nGET k\nQUIT\n".to_vec(),
        ];
        let sockets = open_sockets(server.pid());
        let before = resident_bytes(server.pid());
        for round in 0..400 {
            let mut stream = TcpStream::connect(server.address()).expect("it accepts connections");
            let reset = Some(Duration::ZERO);
            socket2::SockRef::from(&stream).set_linger(reset).expect("an option can be set");
            stream.write_all(&requests[round % requests.len()]).expect("the server reads");
            if round % 3 > 0 {
                stream.read_exact(&mut [0; 2]).expect("the server answers");
            }
            drop(stream);
            assert_eq!(good.ask("GET own"), "VALUE v");
        }
        wait_for_clients(&server, 1);
        let deadline = deadline();
        while open_sockets(server.pid()) > sockets {
            assert!(Instant::now() < deadline, "descriptors leak");
        }
        // A background thread returns freed memory to the kernel once the node is idle.
        until("the replies are freed", || {
            (resident_bytes(server.pid()) < before + 2 * SLACK_BYTES).then_some(())
        });
    }
}
