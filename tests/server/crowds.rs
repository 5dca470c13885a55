//! Requests that arrive on many connections at once, and are read together.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use crate::support::client::{Raw, Text};
use crate::support::ports::free_address;
use crate::support::resp::{Resp, bulk, encode_text};
use crate::support::server::Server;
use crate::support::until;

fn expect(client: &mut Raw, reply: &str) {
    assert!(client.bytes(reply.len()) == reply.as_bytes(), "not {reply:.40}");
}

/// Opens more connections than the server reads in one batch. Each uses its number as its key.
fn crowd(server: &Server, value: impl Fn(usize) -> String) -> Vec<Raw> {
    let connect = |number: usize| {
        let mut client = server.raw();
        client.send(encode_text(&["SET", &number.to_string(), &value(number)]).as_bytes());
        expect(&mut client, "+OK\r\n");
        client
    };
    (0..40).map(connect).collect()
}

#[test]
fn each_client_gets_its_own_replies_however_its_input_is_split() {
    let server = Server::start(&[]);
    let value = |number: usize| number.to_string().repeat(number * number * 8);
    let mut clients = crowd(&server, value);
    for half in 0..2 {
        server.pause();
        for (number, client) in clients.iter_mut().enumerate() {
            let get = encode_text(&["GET", &number.to_string()]);
            let input = get.repeat(2) + &encode_text(&["ECHO", &value(number)]);
            let halves: [&str; 2] = input.split_at(number).into();
            client.send(halves[half].as_bytes());
        }
        server.resume();
        assert_eq!(server.text().ask("PING"), "PONG");
    }
    for (number, client) in clients.iter_mut().enumerate() {
        expect(client, &bulk(&value(number)).repeat(3));
    }
}

#[test]
fn requests_read_before_throttling_are_served_later_in_order() {
    let server = Server::start(&["--requests-per-second-max", "300"]);
    let mut clients = crowd(&server, |_| "0".to_owned());
    server.pause();
    for (number, client) in clients.iter_mut().enumerate() {
        client.send(encode_text(&["INCR", &number.to_string()]).repeat(12).as_bytes());
    }
    server.resume();
    let counted: String = (1..=12).map(|count| format!(":{count}\r\n")).collect();
    for (number, client) in clients.iter_mut().enumerate() {
        client.send(encode_text(&["GET", &number.to_string()]).as_bytes());
        client.finish();
    }
    for client in &mut clients {
        assert_eq!(String::from_utf8(client.rest()).unwrap(), counted.clone() + &bulk("12"));
    }
}

#[test]
fn a_reset_connection_does_not_affect_its_neighbours() {
    let server = Server::start(&[]);
    let mut broken = TcpStream::connect(server.address()).unwrap();
    broken.write_all(b"PING\n").and_then(|()| broken.read_exact(&mut [0; 5])).unwrap();
    socket2::SockRef::from(&broken).set_linger(Some(Duration::ZERO)).unwrap();
    let mut other = Resp::connect(server.address());
    assert_eq!(other.ask(&["SET", "k", "v"]), ["+OK "]);
    server.pause();
    drop(broken);
    other.send(&["GET", "k"]);
    server.resume();
    assert_eq!(other.next(), "$1 v ");
    until("it is gone", || {
        other.ask(&["INFO", "clients"])[0].contains("connected_clients:1\r\n").then_some(())
    });
}

#[test]
fn connections_may_be_killed_between_their_read_and_their_turn() {
    let server = Server::start(&[]);
    let mut clients = crowd(&server, |_| "v".to_owned());
    server.pause();
    for (number, client) in clients.iter_mut().enumerate().take(9) {
        let words: &[_] =
            if number == 4 { &["CLIENT", "KILL", "USER", "default"] } else { &["GET", "0"] };
        client.send(encode_text(words).as_bytes());
    }
    server.resume();
    expect(&mut clients[4], ":39\r\n");
    let replies = clients[..4].iter_mut().map(Raw::rest);
    assert_eq!(replies.collect::<Vec<_>>(), [b"$1\r\nv\r\n"; 4], "they were served before");
    assert_eq!(server.text().ask("PING"), "PONG");
}

/// Models an application that starts with its server, and waits only for the port.
#[test]
fn the_first_client_of_a_lone_node_is_served() {
    let directory = tempfile::tempdir().expect("a temporary directory can be made");
    for _ in 0..10 {
        let address = free_address();
        thread::scope(|scope| {
            let server =
                scope.spawn(|| Server::start_in(directory.path(), &["--listen", &address]));
            while TcpStream::connect(&address).is_err() && !server.is_finished() {
                thread::yield_now();
            }
            assert_eq!(Text::connect(&address).ask("SET k v"), "OK");
        });
    }
}
