//! URLs, `-p` and `-u`, and the errors for missing TLS or credentials. The parser's unit tests
//! cover the address syntax.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use crate::support::certificates::Certificates;
use crate::support::process::Run as _;
use crate::support::server::{Server, kvorum};
use crate::support::until;

/// Returns the exit code, and standard output followed by standard error.
fn run(line: &str, variables: &[(&str, &str)]) -> (i32, String) {
    let mut command = kvorum();
    let output = command.args(line.split(' ')).envs(variables.iter().copied()).run();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

#[test]
fn the_port_flag_overrides_the_variable() {
    let server = Server::start(&[]);
    let (_, port) = server.address().rsplit_once(':').unwrap();
    for line in [format!("-p {port} ping"), format!("ping --servers 127.0.0.1 --port {port}")] {
        assert_eq!(run(&line, &[("KVORUM_SERVERS", "invalid:0")]), (0, "PONG\n".into()));
    }
    assert_eq!(run(&format!("ping --servers 127.0.0.1:1 --port {port}"), &[]).0, 2);
}

#[test]
fn a_benchmark_goes_to_the_server_of_the_port_flag() {
    let (meant, other) = (Server::start(&[]), Server::start(&[]));
    let (_, port) = meant.address().rsplit_once(':').unwrap();
    let bench = format!("bench -p {port} -P 2 --set 1 --requests 10 --warmup-seconds 0 -c 1");
    assert_eq!(run(&bench, &[("KVORUM_SERVERS", other.address())]).0, 0);
    assert_eq!(run(&format!("{bench} -u {}", other.address()), &[]).0, 2);
    assert!(!meant.text().ask("STATUS").contains(" keys=0 "));
    assert!(other.text().ask("STATUS").contains(" keys=0 "));
}

#[test]
fn a_url_carries_credentials_and_status_names_what_is_missing() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "se,cr@t").unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
    let server = Server::start(&["--password-file", file.path().to_str().unwrap()]);
    let address = server.address();
    let other = [("KVORUM_USER", "other"), ("KVORUM_PASSWORD", "other")];
    let url = format!("redis://default:se,cr%40t@{address}/0");
    assert_eq!(run(&format!("-u {url} set k v"), &other), (0, "OK\n".into()));
    let url = format!("redis://:se,cr@t@{address}");
    assert_eq!(run("get k", &[("KVORUM_SERVERS", &url)]), (0, "v\n".into()));
    let (code, text) = run(&format!("-u {url} bench --requests 10 --warmup-seconds 0 -c 1"), &[]);
    assert!(code == 0 && !text.contains("cr@t"), "{text}");
    // On a busy machine, the hash of a new password can outlast the timeout of the handshake.
    let text = until("the server has checked the password", || {
        let (code, text) = run(&format!("-u redis://:wrong@{address} status"), &[]);
        assert!(code == 1 && !text.contains(":wrong"), "{text}");
        (!text.contains("the server is not responding")).then_some(text)
    });
    assert!(text.contains("(user default)"), "{text}");
    let (code, text) = run(&format!("status -u {address}"), &[]);
    assert!(code == 1 && text.contains("LOGIN_REQUIRED log in with --user"), "{text}");
    let (code, text) = run(&format!("export - -u {address}"), &[]);
    assert!(code == 1 && text.contains("LOGIN_REQUIRED") && !text.contains("restore"), "{text}");
}

#[test]
fn rediss_selects_tls_and_status_names_it_when_it_is_missing() {
    let certificates = Certificates::new();
    let flags = certificates.flags("node");
    let flags: Vec<&str> = flags.iter().map(String::as_str).chain(["--tls", "required"]).collect();
    let server = Server::start(&flags);
    let (address, ca) = (server.address(), certificates.word("ca.crt"));
    let variables = [("KVORUM_TLS", "off"), ("KVORUM_TLS_CA_CERT_FILE", &ca)];
    assert_eq!(run(&format!("ping -u rediss://{address}"), &variables), (0, "PONG\n".into()));
    let (code, text) = run(&format!("status -u redis://{address}"), &variables);
    assert!(code == 1 && text.contains("--tls"), "{text}");
}

/// Each of these fails before it connects.
#[test]
fn no_error_shows_a_password() {
    let url = "redis://ada:hunter,hunter@127.0.0.1:0";
    for line in [
        "get k --servers URL",
        "get k -u URL/1",
        "get k --servers ada:hunter@127.0.0.1:0",
        "get k URL",
        "get k --timeout-ms=URL",
        "get k -pURL",
        "URL",
        "bench --servers URL",
        "bench --beside URL",
        "serve --join URL",
        "snapshot verify URL",
        "get k --password=hunter",
    ] {
        let (code, text) = run(&line.replace("URL", url), &[]);
        assert!(code != 0 && !text.contains("hunter"), "{line}: {text}");
    }
    let expected = "kvorum: invalid KVORUM_SERVERS: the port must be a number from 1 to 65535 (see \
                    'kvorum --help')\n";
    assert_eq!(run("get k", &[("KVORUM_SERVERS", url)]), (2, expected.into()));
}
