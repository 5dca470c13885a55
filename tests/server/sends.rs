//! How replies leave: those of a pipeline together, and those of many sockets in one system call.

use kvorum_protocol::binary::{PREFACE, RequestHead, decode_response, encode_request};
use kvorum_protocol::{Command, Op, Read, Request};

use crate::support::client::Raw;
use crate::support::ports::free_address;
use crate::support::resp::{Resp, ask, bulk, encode_text, numbered};
use crate::support::server::Server;
use crate::support::strace::{self, DISK_SYNCS, Strace};
use crate::support::until;

#[test]
fn the_replies_to_a_mixed_pipeline_leave_in_one_send() {
    if !strace::is_allowed() {
        return;
    }
    let server = Server::start(&["--fsync", "1000"]);
    let mut client = Resp::connect(server.address());
    assert_eq!(ask(&mut client, "SET k v"), "+OK");
    // A busy machine can outlast the hold. Without one, each attempt would take two sends.
    until("one send has all replies", || {
        let file = tempfile::NamedTempFile::new().unwrap();
        let strace = Strace::record(server.pid(), "sendto", file.path());
        for _ in 0..100 {
            assert_eq!(client.pipeline(&["GET k", "SET k v", "GET k"]), ["$1 v ", "+OK ", "$1 v "]);
        }
        strace.detach();
        let sends = std::fs::read_to_string(file.path()).unwrap();
        sends.contains(r#""$1\r\nv\r\n+OK\r\n$1\r\nv\r\n""#).then_some(())
    });
}

#[test]
fn a_mixed_pipeline_takes_one_send_in_the_other_protocols_too() {
    if !strace::is_allowed() {
        return;
    }
    let memcached = free_address();
    let server = Server::start(&["--fsync", "1000", "--memcached-listen", &memcached]);
    let mut binary = server.raw();
    binary.send(&PREFACE);
    assert_eq!(binary.bytes(PREFACE.len()), PREFACE);
    let set = Request::Write(Command::new(Op::Set { key: b"k", value: b"v" }));
    let mut frames = Vec::new();
    for (id, request) in (1..).zip([Request::Read(Read::Get(b"missing")), set]) {
        encode_request(&mut frames, &RequestHead { id, ..RequestHead::default() }, &request);
    }
    let read_frame: fn(&mut Raw) = |client| {
        let mut input = Vec::new();
        while decode_response(&input).unwrap().is_none() {
            input.extend(client.bytes(1));
        }
    };
    let read_line: fn(&mut Raw) = |client| assert!(client.line().is_some());
    for (name, mut client, pipeline, read_reply) in [
        ("binary", binary, &frames[..], read_frame),
        ("text", server.raw(), b"GET missing\nSET k v\n", read_line),
        ("Memcached", Raw::connect(&memcached), b"get missing\r\nset k 0 0 1\r\nv\r\n", read_line),
    ] {
        until(&format!("{name} replies leave together"), || {
            let file = tempfile::NamedTempFile::new().unwrap();
            let (strace, rounds) = (Strace::record(server.pid(), "sendto", file.path()), 100);
            for _ in 0..rounds {
                client.send(pipeline);
                (0..2).for_each(|_| read_reply(&mut client));
            }
            strace.detach();
            let sends = std::fs::read_to_string(file.path()).unwrap().matches("sendto(").count();
            // The trace may end before the last send.
            (rounds - 1..2 * rounds - 10).contains(&sends).then_some(())
        });
    }
}

#[test]
fn the_first_replies_of_a_pipeline_do_not_wait_for_a_stalled_disk() {
    if !strace::is_allowed() {
        return;
    }
    let server = Server::start(&[]);
    let mut clients = [(); 3].map(|()| Resp::connect(server.address()));
    assert_eq!(ask(&mut clients[0], "SET k old"), "+OK");
    let stuck = Strace::inject(server.pid(), DISK_SYNCS, "delay_enter=600000000");
    let commands = [&["GET", "k"][..], &["SET", "k", "new"], &["GET", "k"]].map(encode_text);
    for client in &mut clients {
        client.send_raw(commands.concat().as_bytes());
    }
    for client in &mut clients {
        assert_eq!(client.next(), "$3 old ");
    }
    stuck.detach();
    for client in &mut clients {
        assert_eq!(client.received(), ["+OK ", "$3 new "]);
    }
}

#[test]
fn held_replies_get_no_client_evicted() {
    let (server, value) = (Server::start(&["--client-output-max", "512kb"]), numbered('a', 12_000));
    let mut clients: Vec<Resp> = (0..150).map(|_| Resp::connect(server.address())).collect();
    assert_eq!(clients[0].ask(&["SET", "k", &value]), ["+OK "]);
    clients.iter_mut().for_each(|client| assert_eq!(ask(client, "PING"), "+PONG"));
    let commands = encode_text(&["GET", "k"]) + &encode_text(&["SET", "other", "v"]);
    server.pause();
    clients.iter_mut().for_each(|client| client.send_raw(commands.as_bytes()));
    server.resume();
    for client in &mut clients {
        assert!(client.next() == format!("$12000 {value} "));
        assert_eq!(client.next(), "+OK ");
    }
}

#[test]
fn a_killed_client_gets_its_held_replies() {
    let server = Server::start(&[]);
    let [mut victim, mut killer] = [(); 2].map(|()| Resp::connect(server.address()));
    let id = ask(&mut victim, "CLIENT ID");
    assert_eq!(ask(&mut killer, "SET k v"), "+OK");
    server.pause();
    victim.send_raw((encode_text(&["GET", "k"]) + &encode_text(&["SET", "k", "w"])).as_bytes());
    killer.send(&["CLIENT", "KILL", "ID", &id[1..]]);
    server.resume();
    assert_eq!(killer.next(), ":1 ");
    assert_eq!(victim.next(), "$1 v ");
}

/// Makes many sockets ready in one turn, with requests on both sides of a batch's read size.
fn echo_at_once(server: &Server, clients: &mut [Raw]) {
    let value = |number: usize| numbered('a', 10 + number * 250);
    server.pause();
    for (number, client) in clients.iter_mut().enumerate() {
        client.send(encode_text(&["ECHO", &value(number)]).as_bytes());
    }
    server.resume();
    for (number, client) in clients.iter_mut().enumerate() {
        let reply = bulk(&value(number));
        assert!(client.bytes(reply.len()) == reply.as_bytes(), "client {number}");
    }
}

#[test]
fn a_batch_that_fills_sockets_loses_and_repeats_nothing() {
    let (server, value) = (Server::start(&[]), numbered('a', 15_000));
    assert_eq!(Resp::connect(server.address()).ask(&["SET", "k", &value]), ["+OK "]);
    let mut clients = [(); 3].map(|()| server.raw());
    let mut observer = Resp::connect(server.address());
    // Each round has its own turn, and together they exceed the buffers of a socket.
    let rounds = 500;
    for _ in 0..rounds {
        server.pause();
        clients.iter_mut().for_each(|it| it.send(encode_text(&["GET", "k"]).as_bytes()));
        server.resume();
        assert_eq!(ask(&mut observer, "PING"), "+PONG");
    }
    let replies = bulk(&value).repeat(rounds);
    for client in &mut clients {
        assert!(client.bytes(replies.len()) == replies.as_bytes());
    }
}

#[test]
fn all_clients_are_served_when_io_uring_fails() {
    if !strace::is_allowed() {
        return;
    }
    // The first call receives, and the second sends.
    for fault in ["error=EAGAIN", "retval=0", "error=EAGAIN:when=2"] {
        let mut server = Server::start(&["--log-level", "debug"]);
        let mut clients: Vec<Raw> = (0..50).map(|_| server.raw()).collect();
        echo_at_once(&server, &mut clients);
        let failing = Strace::inject(server.pid(), "io_uring_enter", fault);
        echo_at_once(&server, &mut clients);
        failing.detach();
        echo_at_once(&server, &mut clients);
        let log = server.terminate().stderr;
        let denial = log.lines().find(|line| line.contains("sockets are not batched"));
        if crate::support::is_allowed(denial.map_or(Ok(()), |line| Err(line.to_owned()))) {
            assert_eq!(log.matches("sockets are no longer batched").count(), 1, "{log}");
        }
    }
}
