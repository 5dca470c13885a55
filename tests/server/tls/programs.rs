//! Unmodified TLS clients, and the error that plaintext clients receive.

use std::io::{Read as _, Write as _};
use std::process::Command;

use kvorum_protocol::binary::PREFACE;

use super::{Client, start};
use crate::support::certificates::Certificates;
use crate::support::client::Raw;
use crate::support::process::Run as _;
use crate::support::server::{Server, kvorum};

fn port(address: &str) -> &str {
    address.rsplit_once(':').expect("host:port").1
}

/// Runs a program with `input`, and returns its output and whether it has succeeded.
fn run(program: &str, arguments: &[&str], input: &str) -> (String, bool) {
    let output = Command::new(program).args(arguments).run_with_input(input);
    let printed = [&output.stdout[..], &output.stderr].concat();
    (String::from_utf8_lossy(&printed).into_owned(), output.status.success())
}

#[test]
fn all_protocols_are_served_with_and_without_tls_on_one_port() {
    let certificates = Certificates::new();
    let server = start(&certificates, &["--resp-listen", "127.0.0.1:0"]);
    let mut text = Client::connect(&certificates, server.address());
    assert_eq!(text.ask("SET k v"), "OK");
    assert_eq!(server.text().ask("GET k"), "VALUE v");
    let mut resp = Client::connect(&certificates, server.address());
    assert_eq!(resp.ask("*2\r\n$3\r\nGET\r\n$1\r\nk\r"), "$1");
    let mut binary = Client::connect(&certificates, server.address());
    binary.stream().write_all(&PREFACE).unwrap();
    let mut preface = [0; PREFACE.len()];
    binary.0.read_exact(&mut preface).unwrap();
    assert_eq!(preface, PREFACE);
    // `PING` is valid in both protocols, so the next request selects one.
    let mut probe = Client::connect(&certificates, server.address());
    assert_eq!(probe.ask("PING\r"), "+PONG");
    let info = text.ask("*3\r\n$6\r\nCONFIG\r\n$3\r\nGET\r\n$11\r\nresp-listen\r");
    assert!(info.starts_with("ERROR"), "it speaks text by now: {info}");
}

#[test]
fn a_node_that_requires_tls_returns_an_error_in_each_protocol() {
    let certificates = Certificates::new();
    let server = start(&certificates, &["--tls", "required"]);
    for (first, words) in [
        (&b"GET k\n"[..], "ERROR DENIED this server requires TLS (--tls)"),
        (b"*1\r\n$4\r\nPING\r\n", "-DENIED this server requires TLS (--tls)"),
        (b"PING\r\n", "-DENIED this server requires TLS (--tls)"),
        (&PREFACE, "ERROR DENIED this server requires TLS (--tls)"),
    ] {
        let mut raw = Raw::connect(server.address());
        raw.send(first);
        let rest = raw.rest();
        let rest = String::from_utf8_lossy(&rest);
        assert!(rest.starts_with(words) && rest.lines().count() == 1, "{rest}");
    }
    assert_eq!(Client::connect(&certificates, server.address()).ask("PING"), "PONG");
}

#[test]
fn a_node_without_a_certificate_rejects_tls_clients() {
    let server = Server::start(&[]);
    let mut raw = server.raw();
    raw.send(b"\x16");
    assert!(!raw.has_reply());
    raw.send(b"\x03\x01");
    assert_eq!(
        raw.line().unwrap(),
        "ERROR BAD_REQUEST this server has no TLS certificate; connect without TLS"
    );
    assert_eq!(raw.line(), None);
}

#[test]
fn openssl_speaks_both_versions() {
    let certificates = Certificates::new();
    let server = start(&certificates, &[]);
    let authority = certificates.word("ca.crt");
    for version in ["-tls1_2", "-tls1_3"] {
        let arguments = ["s_client", "-connect", server.address(), "-CAfile", &authority];
        let verified = ["-verify_return_error", "-verify_hostname", "localhost", "-quiet", version];
        // It ends when the server closes the connection.
        let input = format!("SET k {version}\nGET k\nQUIT\n");
        let (printed, is_good) = run("openssl", &[&arguments[..], &verified].concat(), &input);
        assert!(is_good && printed.contains(&format!("OK\nVALUE {version}\n")), "{printed}");
    }
}

#[test]
fn redis_cli_connects_over_tls_with_a_client_certificate() {
    let certificates = Certificates::new();
    let flags = ["--tls-require-client-cert", "--resp-listen", "127.0.0.1:0"];
    let server = start(&certificates, &flags);
    let [authority, certificate, key] =
        ["ca.crt", "ada.crt", "ada.key"].map(|it| certificates.word(it));
    let plain = ["-p", port(server.address())];
    let tls = [&plain[..], &["--tls", "--cacert", &authority]].concat();
    let known = [&tls[..], &["--cert", &certificate, "--key", &key]].concat();
    assert_eq!(run("redis-cli", &[&known[..], &["SET", "k", "v"]].concat(), "").0, "OK\n");
    assert_eq!(run("redis-cli", &[&plain[..], &["GET", "k"]].concat(), "").0, "v\n");
    let (printed, _) = run("redis-cli", &[&tls[..], &["GET", "k"]].concat(), "");
    assert!(!printed.contains('v') || printed.contains("rror"), "{printed}");
    let own_port = run("redis-cli", &[&plain[..], &["CONFIG", "GET", "port"]].concat(), "").0;
    assert!(own_port.starts_with("port\n"), "{own_port}");
}

#[test]
fn redis_py_speaks_tls() {
    let certificates = Certificates::new();
    let server = start(&certificates, &["--tls", "required"]);
    let script = format!("{}/tests/server/redis_py.py", env!("CARGO_MANIFEST_DIR"));
    let arguments = [&script, port(server.address()), &certificates.word("ca.crt")];
    let (printed, is_good) = run("python3", &arguments, "");
    assert!(is_good, "{printed}");
}

#[test]
fn generated_certificates_work() {
    let temp = tempfile::tempdir().unwrap();
    let make = |arguments: &[&str]| {
        let mut command = kvorum();
        command.current_dir(temp.path()).args(["certificates", "new"]).args(arguments);
        let output = command.run();
        let printed = [&output.stdout[..], &output.stderr].concat();
        (String::from_utf8(printed).unwrap(), output.status.code())
    };
    let (printed, code) = make(&["--host", "db1.example", "--user", "ada"]);
    assert_eq!(code, Some(0), "{printed}");
    let (printed, code) = make(&["--host", "db1.example"]);
    assert!(code == Some(1) && printed.contains("nothing is overwritten"), "{printed}");
    let (printed, code) = make(&["--host", "db2.example", "--days", "10"]);
    assert_eq!(code, Some(0), "{printed}");
    // The command that it prints, on the node's own machine.
    let serve =
        printed.lines().find_map(|line| line.strip_prefix("kvorum serve ")).expect("a command");
    let directory = temp.path().display();
    let serve = serve.replace("certificates/", &format!("{directory}/certificates/"));
    let server = Server::start(&serve.split(' ').collect::<Vec<_>>());
    let file = |name: &str| format!("{directory}/certificates/{name}");
    let [authority, certificate, key] = ["ca.crt", "ada.crt", "ada.key"].map(file);
    let (printed, _) = run(
        "redis-cli",
        &[
            "-p",
            port(server.address()),
            "--tls",
            "--cacert",
            &authority,
            "--cert",
            &certificate,
            "--key",
            &key,
            "PING",
        ],
        "",
    );
    assert_eq!(printed, "PONG\n");
    for entry in std::fs::read_dir(temp.path().join("certificates")).unwrap() {
        use std::os::unix::fs::PermissionsExt as _;
        let entry = entry.unwrap();
        assert_eq!(entry.metadata().unwrap().permissions().mode() & 0o777, 0o600, "{entry:?}");
    }
    for (flag, name, words) in [
        ("--user", "../ada", "not a valid user name"),
        ("--user", "a b", "not a valid user name"),
        ("--host", "db3.example:6379", "give a name or an address, without a port"),
        ("--host", "10.0.0.256", "give a name or an address, without a port"),
        ("--host", "db 3", "give a name or an address, without a port"),
        ("--host", "", "give a name or an address, without a port"),
    ] {
        let (printed, code) = make(&["--host", "db3.example", flag, name]);
        assert!(code == Some(1) && printed.contains(words), "{name}: {printed}");
        assert!(!temp.path().join("certificates/db3.example.crt").exists(), "all or nothing");
    }
    for host in ["*.db.example", "[fe80::1]", "db_4"] {
        let (printed, code) = make(&["--host", host]);
        assert_eq!(code, Some(0), "{printed}");
    }
}

#[test]
fn an_unusable_certificate_is_reported_at_startup() {
    let certificates = Certificates::new();
    let data = certificates.path("data");
    let [certificate, key] = ["node.crt", "ada.key"].map(|name| certificates.word(name));
    let wrong = ["--tls-cert-file", &certificate, "--tls-key-file", &key];
    for (flags, words) in [
        (&wrong[..], "ada.key: the key does not belong to the certificate in"),
        (&wrong[..2], "--tls-cert-file: TLS needs both --tls-cert-file and --tls-key-file"),
        (&["--tls", "required"], "--tls: TLS needs both --tls-cert-file and --tls-key-file"),
    ] {
        let Err(exit) = Server::try_start(&data, flags) else { panic!("it started: {flags:?}") };
        assert!(exit.error_line().contains(words), "{}", exit.error_line());
    }
}
