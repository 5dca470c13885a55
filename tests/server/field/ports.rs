//! Load balancers, files of commands, and clients that read late.

use std::net::TcpListener;
use std::process::{Command, Output};

use kvorum_protocol::binary::{PREFACE, RequestHead, decode_response, encode_request};
use kvorum_protocol::{Read, Request, Response};

use crate::support::client::Raw;
use crate::support::cluster::Place;
use crate::support::ports::free_address;
use crate::support::process::{Process, Run as _};
use crate::support::resources::{open_sockets, resident_bytes};
use crate::support::resp::encode;
use crate::support::server::{Server, kvorum};
use crate::support::until;

const MIB: usize = 1 << 20;

/// HAProxy's usual `tcp-check` for Redis, and other inline health checks.
#[test]
fn health_checks_for_redis_are_answered_and_leave_no_line_in_the_log() {
    let mut server = Server::start(&[]);
    let mut haproxy = server.raw();
    haproxy.send(b"PING\r\n");
    assert_eq!(haproxy.line().as_deref(), Some("+PONG\r"));
    haproxy.send(b"info replication\r\n");
    until("the role", || (haproxy.line()? == "role:master\r").then_some(()));
    haproxy.send(b"QUIT\r\n");
    let rest = haproxy.rest();
    assert!(rest.ends_with(b"\r\n+OK\r\n"), "{}", rest.escape_ascii());
    for (request, reply) in [
        ("ping\r\nPING\r\nQUIT\r\n", "+PONG\r\n+PONG\r\n+OK\r\n"),
        ("PING\r\nSET k v\r\nGET k\r\nQUIT\r\n", "+PONG\r\nOK\nVALUE v\n"),
        ("PING\r\n*1\r\n$4\r\nPING\r\n", "+PONG\r\n+PONG\r\n"),
        ("PING\nQUIT\r\n", "PONG\n"),
    ] {
        let mut client = server.raw();
        client.send(request.as_bytes());
        client.finish();
        assert_eq!(String::from_utf8(client.rest()).expect("words"), reply, "{request:?}");
    }
    let sockets = open_sockets(server.pid());
    (0..500).for_each(|_| drop(server.raw()));
    until("no descriptor is left", || (open_sockets(server.pid()) <= sockets).then_some(()));
    let log = server.terminate().stderr;
    assert!(log.lines().count() < 50, "{log}");
}

#[test]
fn inline_clients_authenticate_and_get_the_replies_of_redis() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "a-long-password\n").unwrap();
    let server = Server::start(&["--password-file", file.path().to_str().unwrap()]);
    let both = "AUTH default a-long-password\r\n";
    let pipeline = format!("{both}SET k v\r\nEXISTS k\r\n");
    // Each request waits for its reply.
    let exchanges: [&[(&str, &str)]; 6] = [
        &[("AUTH a-long-password\r\n", "+OK\r\n"), ("PING\r\n", "+PONG\r\n")],
        &[("AUTH wrong\r\n", "-WRONGPASS")],
        &[(&pipeline, "+OK\r\n+OK\r\n:1\r\n"), ("GET k\r\n", "$1\r\nv\r\n")],
        &[(both, "OK\n"), ("PING\r\n", "PONG\n"), ("ROLE\r\n", "*3\r\n$6\r\nmaster")],
        &[(both, "OK\n"), ("*2\r\n$3\r\nGET\r\n$1\r\nk\r\n", "$1\r\nv\r\n")],
        &[(both, "OK\n"), ("GET k\r\n", "VALUE v\n"), ("DEL k\r\n", "ERROR UNKNOWN_COMMAND")],
    ];
    for exchange in exchanges {
        let mut client = server.raw();
        for (request, reply) in exchange {
            client.send(request.as_bytes());
            assert_eq!(String::from_utf8_lossy(&client.bytes(reply.len())), *reply, "{request:?}");
        }
    }
}

/// A load balancer may be configured for HTTP checks, or a user may have the wrong port.
#[test]
fn an_http_request_gets_one_explanatory_response() {
    let server = Server::start(&[]);
    for request in [
        "GET / HTTP/1.1\r\nHost: kvorum\r\n\r\n",
        "OPTIONS / HTTP/1.0\r\n\r\n",
        "HEAD /health HTTP/1.0\r\n\r\nSET http 1\r\n",
    ] {
        let mut client = server.raw();
        client.send(request.as_bytes());
        let reply = String::from_utf8(client.rest()).expect("words");
        assert!(reply.starts_with("HTTP/1.1 400 ") && reply.contains("kvorum"), "{reply}");
        assert!(!reply.contains("ERROR"), "{reply}");
    }
    assert_eq!(server.text().ask("GET http"), "NOT_FOUND");
}

/// Redis clients retry on exactly this message.
#[test]
fn a_client_beyond_the_limit_gets_the_error_of_its_protocol() {
    let server = Server::start(&["--connections-max", "1"]);
    let mut served = server.text();
    assert_eq!(served.ask("PING"), "PONG");
    let full = "-ERR max number of clients reached\r\n";
    for (first, words) in [
        (encode(&[b"HELLO", b"3"]), full),
        (b"PING\r\n".to_vec(), full),
        (PREFACE.to_vec(), "ERROR BUSY "),
        (b"GET k\n".to_vec(), "ERROR BUSY "),
        (Vec::new(), "ERROR BUSY "),
    ] {
        let mut client = server.raw();
        client.send(&first);
        let reply = String::from_utf8(client.rest()).expect("words");
        assert!(reply.starts_with(words), "{}: {reply}", first.escape_ascii());
    }
    assert_eq!(served.ask("PING"), "PONG");
}

/// Returns a free port of the loopback interface.
fn free_port() -> String {
    free_address().rsplit(':').next().expect("it has a port").to_owned()
}

/// Sends a file through `redis-cli --pipe`.
fn pipe(port: &str, file: &str) -> Output {
    Command::new("redis-cli")
        .args(["-h", "127.0.0.1", "-p", port, "--pipe", "--pipe-timeout", "30"])
        .run_with_input(file)
}

#[test]
fn files_of_redis_commands_go_to_the_port_for_resp() {
    let port = free_port();
    let server = Server::start(&["--resp-listen", &format!("127.0.0.1:{port}")]);
    let sets = |line_end| -> String {
        (0..20_000).map(|n| format!("SET user:{n} \"name {n}\"{line_end}")).collect()
    };
    let others = "MSET a \"1 \\x41\\n\" b two c 'it\\'s'\r\nDEL user:1 user:2\r\nECHO \"\"\r\n";
    let output = pipe(&port, &(sets("\r\n") + others));
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && printed.contains("errors: 0, replies: 20003"), "{output:?}");
    let mut text = server.text();
    assert_eq!(text.ask("GET user:7"), "VALUE name 7");
    assert_eq!(text.ask("GET user:1"), "NOT_FOUND");
    assert_eq!(text.ask("GET a"), "VALUE_ESCAPED 1 A\\n");
    assert_eq!(text.ask("GET c"), "VALUE it's");

    let shared = server.address().rsplit_once(':').expect("host:port").1;
    assert_eq!(text.ask("DELETE user:7"), "OK");
    let output = pipe(shared, &sets("\r\n"));
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(printed.contains(&format!("port {port}")), "{output:?}");
    assert_eq!(text.ask("GET user:7"), "NOT_FOUND");
    // The text protocol keeps quotes as part of the value.
    assert_eq!(text.ask("SET quoted \"v\""), "OK");
    assert_eq!(text.ask("GET quoted"), "VALUE \"v\"");
}

#[test]
fn a_first_start_with_the_id_of_another_machine_can_be_corrected() {
    let (places, data) = ([Place::free(), Place::free()], tempfile::tempdir().unwrap());
    let _taken = TcpListener::bind(&places[0].client).unwrap();
    let members =
        [1, 2].map(|id| format!("--member={id}={}/{}", places[id - 1].client, places[id - 1].peer));
    let start =
        |id| Process::start(kvorum().args(["serve", id, "--data"]).arg(data.path()).args(&members));
    let mut wrong = start("--id=1");
    wrong.stderr.wait_for("check that --id");
    assert_eq!(wrong.wait().code(), Some(1));
    start("--id=2").stdout.wait_for("kvorum ready id=2");
}

#[test]
fn a_port_in_use_is_reported_with_its_own_flag() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    for flag in ["--listen", "--resp-listen", "--http-listen", "--peer-listen"] {
        let data = tempfile::tempdir().unwrap();
        let client = Place::free().client;
        let mut arguments = vec![flag, &address];
        if flag != "--listen" {
            // `--peer-listen` is ignored unless the client port is fixed.
            arguments.extend(["--listen", &client]);
        }
        let exit = Server::try_start(data.path(), &arguments).err().expect("the port is in use");
        assert_eq!(exit.code, Some(1), "{exit:?}");
        let line = exit.error_line();
        assert!(line.contains(&format!("cannot listen on {address}: ")), "{line}");
        assert!(line.ends_with(&format!("; choose another address with {flag}")), "{line}");
    }
}

#[test]
fn a_new_member_that_cannot_bind_its_address_names_its_id() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let own = format!("1={}/{}", taken.local_addr().unwrap(), free_address());
    let other = format!("2={}/{}", free_address(), free_address());
    let data = tempfile::tempdir().unwrap();
    let flags = ["--id", "1", "--member", &own, "--member", &other];
    let exit = Server::try_start_without_listen(data.path(), &flags).err().expect("it is in use");
    let line = exit.error_line();
    assert!(line.contains("check that --id 1 ") && line.ends_with("with --listen"), "{line}");
}

mod slow {
    use super::*;

    /// Each writes everything before it reads the first reply, as the pipelines of most clients do.
    #[test]
    fn a_pipeline_that_is_read_late_gets_all_replies() {
        const REQUESTS: u32 = 100_000;
        let server = Server::start(&[]);
        let value = vec![b'x'; 1000];
        let mut resp = Vec::new();
        let mut text = Vec::new();
        let mut binary = PREFACE.to_vec();
        for n in 0..REQUESTS {
            let key = format!("k{}", n % 100);
            resp.extend(encode(&[b"SET", key.as_bytes(), &value]));
            resp.extend(encode(&[b"GET", key.as_bytes()]));
            text.extend(format!("GET k{}\n", n % 100).as_bytes());
            let head = RequestHead { id: n, ..RequestHead::default() };
            encode_request(&mut binary, &head, &Request::Read(Read::Get(key.as_bytes())));
        }
        let mut client = server.raw();
        client.send(&resp);
        let reply = [b"+OK\r\n$1000\r\n", &value[..], b"\r\n"].concat();
        for _ in 0..REQUESTS {
            assert!(client.bytes(reply.len()) == reply);
        }
        let before = resident_bytes(server.pid());
        let mut client = server.raw();
        client.send(&text);
        let reply = [b"VALUE ", &value[..]].concat();
        for _ in 0..REQUESTS {
            assert!(client.line_bytes().expect("all replies come") == reply);
        }
        let mut client = server.raw();
        client.send(&binary);
        // The requests are kept, and not the hundred megabytes of replies.
        let grown = resident_bytes(server.pid()).saturating_sub(before);
        assert!(grown < 64 * MIB, "grown by {} MiB", grown / MIB);
        client.finish();
        let replies = client.rest();
        let mut rest = &replies[PREFACE.len()..];
        for _ in 0..REQUESTS {
            let (frame, length) = decode_response(rest).expect("sound").expect("all replies come");
            std::assert_matches!(frame.response, Response::Value { .. });
            rest = &rest[length..];
        }
    }

    #[test]
    fn a_hundred_thousand_keys_are_written_and_read_at_once() {
        const KEYS: usize = 100_000;
        let server = Server::start(&[]);
        let keys: Vec<Vec<u8>> = (0..KEYS).map(|n| format!("user:{n}").into_bytes()).collect();
        let mut client = server.raw();
        let list = |name: &'static [u8], keys: &[Vec<u8>], value: Option<&'static [u8]>| {
            let pairs = keys.iter().flat_map(|key| std::iter::once(&key[..]).chain(value));
            encode(&std::iter::once(name).chain(pairs).collect::<Vec<_>>())
        };
        let mut ask = |request: Vec<u8>| {
            client.send(&request);
            client.line().expect("the connection stays open")
        };
        assert_eq!(ask(list(b"MSET", &keys, Some(b"v"))), "+OK\r");
        assert_eq!(ask(encode(&[b"DBSIZE"])), ":100000\r");
        assert_eq!(ask(list(b"EXISTS", &keys, None)), ":100000\r");
        assert_eq!(ask(list(b"MGET", &keys, None)), "*100000\r");
        assert!(client.bytes(KEYS * 7) == b"$1\r\nv\r\n".repeat(KEYS));
        // Too many bytes are handled like too many keys, even within a pipeline.
        let too_large = list(b"MSET", &keys, Some(&[b'x'; 1000]));
        client.send(&[encode(&[b"PING"]), too_large, encode(&[b"STRLEN", b"user:7"])].concat());
        assert_eq!(client.line().as_deref(), Some("+PONG\r"));
        let reply = client.line().expect("a reason");
        assert!(reply.starts_with("-ERR the request is over the limit of "), "{reply}");
        assert_eq!(client.line().as_deref(), Some(":1\r"));
    }

    #[test]
    fn a_piped_file_of_redis_commands_is_not_read_as_text() {
        let server = Server::start(&[]);
        let (port, mut text) = (server.address().rsplit_once(':').unwrap().1, server.text());
        let many: String = (0..50_000).map(|n| format!("SET k{n} v EX 1000\n")).collect();
        for file in ["SET session v EX 1000\r\nHSET h f 1\r\n", &(many + "SET session v EX 1000")] {
            let output = pipe(port, file);
            assert!(String::from_utf8_lossy(&output.stdout).contains("errors: 0"), "{output:?}");
            assert_eq!(text.ask("GET session"), "VALUE v");
            assert_eq!(text.ask("DELETE session"), "OK");
        }
        // A text client waits for its reply, or closes its side.
        for line in ["SET k v EX 1000", "SETEX k 10 v NX", "CAS k 0 two words px 5"] {
            assert!(server.text().ask(line).starts_with("ERROR BAD_REQUEST "), "{line}");
        }
        let mut closes = server.raw();
        closes.send(b"SET k v NX\nGET k\nSET k my ex wife\nGET k\n");
        closes.finish();
        let replies = String::from_utf8(closes.rest()).unwrap();
        assert!(replies.ends_with("\nNOT_FOUND\nOK\nVALUE my ex wife\n"), "{replies}");
    }

    /// One client sends forever and never reads, beside a well-behaved one.
    #[test]
    fn only_the_client_with_too_many_unread_replies_is_closed() {
        let mut server = Server::start(&["--client-output-max", "16MiB"]);
        let mut good = server.text();
        assert_eq!(good.ask(&format!("SET big {}", "x".repeat(MIB))), "OK");
        let mut slow = server.raw();
        slow.send(&b"GET big\n".repeat(10));
        let address = server.address().to_owned();
        let greedy = std::thread::spawn(move || {
            let mut greedy = Raw::connect(&address);
            let requests = encode(&[b"GET", b"big"]).repeat(10_000);
            while greedy.send_if_possible(&requests) {}
        });
        let before = resident_bytes(server.pid());
        while !greedy.is_finished() {
            assert_eq!(good.ask("GET none"), "NOT_FOUND");
            let grown = resident_bytes(server.pid()).saturating_sub(before);
            assert!(grown < 128 * MIB, "grown by {} MiB", grown / MIB);
        }
        greedy.join().expect("it was closed");
        for _ in 0..10 {
            assert_eq!(slow.line_bytes().expect("it holds less").len(), MIB + 6);
        }
        // A client that stops sending and then reads gets the reason after a complete reply.
        let mut late = server.raw();
        // More than the buffers of the kernel (up to 36 MB) and of the server hold.
        let set = [b"SET k ", &[b'y'; 1000][..], b"\nGET big\n"].concat();
        late.send(&set.repeat(64_000));
        until("the last line", || {
            let line = late.line().expect("a reason");
            let reply = line == "OK" || line.len() == MIB + 6 && line.starts_with("VALUE xxx");
            assert!(reply || line.starts_with("ERROR QUORUM_TIMEOUT closed: "), "{line:.99}");
            (!reply).then_some(())
        });
        assert_eq!(late.line(), None);
        let log = server.terminate().stderr;
        assert_eq!(log.matches("--client-output-max").count(), 2, "{log}");
    }
}
