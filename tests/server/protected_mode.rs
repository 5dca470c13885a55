//! Protected mode. Each test has a network namespace with a second address, which is not loopback.

use std::io::{Read as _, Write as _};
use std::net::{TcpStream, UdpSocket};
use std::os::unix::net::UnixStream;

use crate::support::certificates::Certificates;
use crate::support::namespace::Namespace;
use crate::support::process::Run as _;
use crate::support::resp::{Resp, ask};
use crate::support::server::{Server, kvorum};
use crate::support::{PATIENCE, http, skipped, tool, until};

const LOCAL: &str = "127.0.0.1";
const REMOTE: &str = "192.0.2.7";

/// On this port, the address of an IPv4 client is IPv4-mapped.
const EVERYWHERE: [&str; 2] = ["--listen", "[::]:7000"];

fn isolated(test: impl FnOnce() + Send) {
    match Namespace::new() {
        Err(reason) => skipped("protected mode", &reason),
        Ok(namespace) => namespace.inside(|| {
            tool("ip", &["link", "set", "lo", "up"]);
            tool("ip", &["address", "add", REMOTE, "dev", "lo"]);
            test();
        }),
    }
}

fn start(flags: &[&str]) -> Server {
    Server::start(&[&EVERYWHERE, flags].concat())
}

fn client(host: &str) -> Resp {
    Resp::connect(&format!("{host}:7000"))
}

fn is_refusal(reply: &str) -> bool {
    reply.contains("--password-file") && reply.contains("--protected-mode=false")
}

fn first_line(host: &str, port: u16, request: &str) -> String {
    let mut stream = TcpStream::connect((host, port)).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    let bytes = std::io::BufReader::new(stream).bytes().map(Result::unwrap);
    bytes.take_while(|byte| *byte != b'\n').map(char::from).collect()
}

fn post(host: &str, port: u16, request: &str, body: &str) -> String {
    let head = format!("{request} HTTP/1.1\r\nHost: {host}\r\n");
    http::try_send(&format!("{host}:{port}"), &head, body).unwrap().body
}

fn run(host: &str, words: &[&str]) -> String {
    let output = kvorum().args(words).args(["--servers", &format!("{host}:7000")]).run();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

/// Returns whether the DNS port refuses a query for the name `consul`.
fn is_dns_refused(host: &str) -> bool {
    const REFUSED: u8 = 5;
    let (socket, mut reply) = (UdpSocket::bind((host, 0)).unwrap(), [0; 512]);
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    socket.send_to(b"id\0\0\0\x01\0\0\0\0\0\0\x06consul\0\0\x06\0\x01", (host, 7004)).unwrap();
    socket.recv(&mut reply).unwrap();
    reply[3] & 0xf == REFUSED
}

#[test]
fn every_protocol_refuses_remote_clients_unless_the_mode_is_off() {
    let ports = [
        "--memcached-listen=0.0.0.0:7001",
        "--etcd-listen=0.0.0.0:7002",
        "--consul-listen=0.0.0.0:7003",
        "--dns-listen=0.0.0.0:7004",
    ];
    let replies = |host| {
        [
            ask(&mut client(host), "GET k"),
            ask(&mut client(host), "HELLO 3"),
            ask(&mut client(host), "AUTH default any"),
            client(host).pipeline(&["RESET", "GET k"]).concat(),
            first_line(host, 7000, "GET k\n"),
            first_line(host, 7000, "AUTH default any\n"),
            run(host, &["get", "k"]),
            run(host, &["status"]),
            first_line(host, 7001, "get k\r\n"),
            first_line(host, 7001, "set k 0 0 11\r\ndefault any\r\n"),
            post(host, 7002, "POST /v3/kv/range", r#"{"key":"aw=="}"#),
            post(host, 7003, "GET /v1/kv/k", ""),
            post(host, 7003, "GET /v1/catalog/services?token=any", ""),
        ]
    };
    isolated(|| {
        for (flags, mode) in [(&[][..], "yes"), (&["--protected-mode=false"], "no")] {
            let _server = start(&[&ports, flags].concat());
            for (host, is_refused) in [(LOCAL, false), (REMOTE, mode == "yes")] {
                for (at, reply) in replies(host).iter().enumerate() {
                    assert_eq!(is_refusal(reply), is_refused, "{mode} {host} {at}: {reply}");
                }
                assert_eq!(is_dns_refused(host), is_refused, "{mode} {host}");
            }
            assert!(ask(&mut client(LOCAL), "CONFIG GET protected-mode").ends_with(mode));
        }
    });
}

#[test]
fn the_unix_socket_and_the_health_checks_are_served() {
    isolated(|| {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("socket");
        let _server = start(&["--unix-socket", path.to_str().unwrap(), "--http-listen=[::]:7005"]);
        let (mut socket, mut reply) = (UnixStream::connect(path).unwrap(), [0; 3]);
        socket.write_all(b"SET k v\n").unwrap();
        socket.read_exact(&mut reply).unwrap();
        assert_eq!(&reply, b"OK\n");
        assert_eq!(first_line(REMOTE, 7000, "PING\r\n"), "+PONG\r");
        assert_eq!(http::get(&format!("{REMOTE}:7005"), "/readyz").body, "ok\n");
    });
}

#[test]
fn a_remote_client_needs_a_password_or_a_certificate() {
    isolated(|| {
        let certificates = Certificates::new();
        let [own, ada] = ["node", "ada"].map(|name| certificates.flags(name));
        let _server = start(&Vec::from_iter(own.iter().map(String::as_str)));
        let (mut local, mut remote) = (client(LOCAL), client(REMOTE));
        let with_certificate = || {
            let words = ["set", "k", "v", "--tls-server-name", "localhost"].into_iter();
            run(REMOTE, &Vec::from_iter(words.chain(ada.iter().map(String::as_str))))
        };
        assert!(is_refusal(&with_certificate()), "the certificate names no user");
        for user in ["ada on ~* +@all", "app on >secret ~* +@all", "any on nopass ~* +@all"] {
            assert_eq!(ask(&mut local, &format!("ACL SETUSER {user}")), "+OK");
        }
        assert_eq!(with_certificate(), "OK\n");
        assert!(is_refusal(&ask(&mut remote, "GET k")), "after a change of the users");
        assert!(is_refusal(&ask(&mut remote, "AUTH any thing")));
        assert_eq!(remote.pipeline(&["AUTH app secret", "GET k"]), ["+OK ", "$1 v "]);
    });
}

#[test]
fn removing_the_password_does_not_open_the_server() {
    isolated(|| {
        let _server = start(&[]);
        assert_eq!(ask(&mut client(LOCAL), "ACL SETUSER default >secret"), "+OK");
        let (mut anonymous, mut known) = (client(REMOTE), client(REMOTE));
        assert!(ask(&mut anonymous, "GET k").starts_with("-NOAUTH"));
        let replies = known.pipeline(&["AUTH secret", "ACL SETUSER default nopass", "SET k v"]);
        assert_eq!(replies, ["+OK "; 3]);
        assert!(is_refusal(&ask(&mut anonymous, "GET k")));
    });
}

#[test]
fn an_upgraded_node_starts_only_after_a_decision_about_its_remote_clients() {
    isolated(|| {
        let (data, held) = (tempfile::tempdir().unwrap(), "--hold-cluster-version=11");
        let try_start = |flags: &[&str]| {
            let all = [&EVERYWHERE[..], &[held, "--http-listen=[::]:7005"], flags].concat();
            Server::try_start(data.path(), &all)
        };
        // As on a member that replaces one of the earlier release, the data comes after the start.
        let mut server = try_start(&[]).unwrap();
        assert_eq!(ask(&mut client(LOCAL), "SET k v"), "+OK");
        until("the node is not ready", || {
            is_refusal(&http::get("127.0.0.1:7005", "/readyz").body).then_some(())
        });
        server.terminate();
        assert!(is_refusal(try_start(&[]).err().unwrap().error_line()));
        Server::start_in(data.path(), &[held]).terminate();
        for flag in ["--protected-mode=true", "--protected-mode=false"] {
            try_start(&[flag]).unwrap().terminate();
        }
        let mut server = try_start(&["--protected-mode"]).unwrap();
        assert_eq!(ask(&mut client(LOCAL), "ACL SETUSER default >secret"), "+OK");
        server.kill();
        try_start(&[]).unwrap();
    });
}

#[test]
fn a_password_opens_neither_dns_nor_an_etcd_port_without_authentication() {
    isolated(|| {
        let (data, held) = (tempfile::tempdir().unwrap(), "--hold-cluster-version=11");
        let try_start = |flags: &[&str]| {
            let ports = ["--dns-listen=0.0.0.0:7004", "--etcd-listen=0.0.0.0:7002", held];
            Server::try_start(data.path(), &[&EVERYWHERE[..], &ports, flags].concat())
        };
        let mut server = try_start(&["--protected-mode"]).unwrap();
        assert_eq!(ask(&mut client(LOCAL), "ACL SETUSER default >secret"), "+OK");
        assert_eq!([LOCAL, REMOTE].map(is_dns_refused), [false, true]);
        server.terminate();
        assert!(try_start(&[]).err().unwrap().error_line().contains("--dns-anonymous"));

        let mut server = try_start(&["--dns-anonymous"]).unwrap();
        assert!(!is_dns_refused(REMOTE));
        let changes = ["AUTH secret", "ACL SETUSER default etcdnologin"];
        assert_eq!(client(LOCAL).pipeline(&changes), ["+OK "; 2]);
        let reply = post(REMOTE, 7002, "POST /v3/kv/range", r#"{"key":"aw=="}"#);
        assert!(reply.contains("etcdctl auth enable"), "{reply}");
        server.terminate();
        let exit = try_start(&["--dns-anonymous"]).err().unwrap();
        assert!(exit.error_line().contains("etcdctl auth enable"));
    });
}
