//! Other web sites, the network and hostile HTTP clients cannot use or disturb the console.

use std::process::Command;

use serde_json::json;

use super::{Fixture, post};
use crate::support::certificates::Certificates;
use crate::support::client::Raw;
use crate::support::cluster::Place;
use crate::support::http::{get, try_send};
use crate::support::process::Run as _;
use crate::support::resp::Resp;
use crate::support::server::Server;
use crate::support::until;

#[test]
fn other_sites_cannot_use_the_console() {
    let fixture = Fixture::start(&[]);
    let (console, session) = (&fixture.console, fixture.session());
    let status = |head: &str, body| try_send(console, head, body).unwrap().status;
    for (header, expected) in [
        (format!("Origin: http://{console}"), 200),
        ("Origin: http://other.example".into(), 403),
        ("Origin: http://127.0.0.1:1".into(), 403),
        ("Origin: null".into(), 403),
        ("Sec-Fetch-Site: same-site".into(), 403),
    ] {
        let headers = format!("{}{header}\r\n", session.authorization);
        for name in ["login", "session"] {
            let answer = post(console, name, &headers, &json!({}));
            assert_eq!(answer.status, expected, "{name}, {header}");
            assert!(
                answer.head.contains("Cache-Control: no-store") && !answer.head.contains("Cookie")
            );
        }
    }
    let form =
        format!("POST /api/login HTTP/1.1\r\nHost: {console}\r\nContent-Type: text/plain\r\n");
    assert_eq!(status(&form, "{}"), 400);
    for path in ["/", "/api/login"] {
        assert_eq!(status(&format!("GET {path} HTTP/1.1\r\nHost: rebound.example\r\n"), ""), 403);
    }
    let foreign = format!("{}Origin: http://other.example\r\n", session.authorization);
    for name in ["session", "tree", "status.json", "command", "delete", "disconnect", "etcd-key"] {
        assert_eq!(post(console, name, &foreign, &json!({})).status, 403);
        assert_eq!(post(console, name, "Authorization: Bearer \r\n", &json!({})).status, 401);
    }
    let page = get(console, "/").head;
    for rule in ["default-src 'none'", "script-src 'self';", "frame-ancestors 'none'"] {
        assert!(page.contains(rule) && !page.contains("unsafe"), "{page}");
    }
    for path in ["/metrics", "/status.json", "/../Cargo.toml"] {
        assert_eq!(get(console, path).status, 404);
    }
}

#[test]
fn slow_and_oversized_requests_do_not_block_other_clients() {
    let fixture = Fixture::start(&[]);
    let (console, session) = (&fixture.console, fixture.session());
    let head = |name: &str, length: usize| {
        format!(
            "POST /api/{name} HTTP/1.1\r\nHost: {console}\r\nContent-Type: application/json\r\n\
             {}Content-Length: {length}\r\n\r\n",
            session.authorization
        )
    };
    let mut crowd = Vec::from_iter((0..300).map(|_| Raw::connect(console)));
    for client in &mut crowd {
        client.send_if_possible(format!("{}{{", head("login", 100)).as_bytes());
    }
    for (name, length) in [("login", 40_000), ("edit", 3 << 20)] {
        let mut client = Raw::connect(console);
        client.send(head(name, length).as_bytes());
        assert!(client.rest().starts_with(b"HTTP/1.1 413 "), "{name}");
    }
    assert_eq!(session.call("session", json!({}))["user"], "default");
    assert_eq!(fixture.server.text().ask("PING"), "PONG");
}

/// Returns the status of a request, or 0 without a response.
fn curl(certificates: &Certificates, url: &str, arguments: &[&str]) -> u16 {
    let mut curl = Command::new("curl");
    curl.args(["-s", "--noproxy", "*", "-o", "/dev/null", "-w", "%{http_code}", "--cacert"]);
    curl.arg(certificates.path("ca.crt")).args(["-H", "Content-Type: application/json"]);
    let output = curl.args(arguments).arg(url).run();
    String::from_utf8(output.stdout).unwrap().parse().unwrap()
}

/// Starts a server with a certificate, whose console listens on `host`. Returns the console's port.
fn start_with_tls(certificates: &Certificates, host: &str, flags: &[&str]) -> (Server, String) {
    let port = Place::free().client.rsplit(':').next().unwrap().to_owned();
    let mut own = certificates.flags("node");
    own.extend(["--console-listen".into(), format!("{host}:{port}")]);
    let own = Vec::from_iter(own.iter().map(String::as_str));
    (Server::start(&[&own, flags].concat()), port)
}

#[test]
fn required_client_certificates_apply_even_on_loopback() {
    let certificates = Certificates::new();
    let flags = ["--tls", "required", "--tls-require-client-cert"];
    let (_server, port) = start_with_tls(&certificates, "127.0.0.1", &flags);
    let [certificate, key] = ["ada.crt", "ada.key"].map(|name| certificates.word(name));
    let log_in = |scheme: &str, arguments: &[&str]| {
        let url = format!("{scheme}://127.0.0.1:{port}/api/login");
        curl(&certificates, &url, &[arguments, &["-d", "{}"]].concat())
    };
    assert_eq!([log_in("http", &[]), log_in("https", &[])], [403, 0]);
    assert_eq!(log_in("https", &["--cert", &certificate, "--key", &key]), 200);
}

mod slow {
    use super::*;

    #[test]
    fn beyond_loopback_it_needs_tls_and_a_password() {
        let data = tempfile::tempdir().unwrap();
        let exit =
            Server::try_start(data.path(), &["--console-listen", "0.0.0.0:0"]).err().unwrap();
        assert!(exit.error_line().contains("the console requires TLS"), "{exit:?}");

        let certificates = Certificates::new();
        certificates.renew_node_as("db1.example");
        let (server, port) = start_with_tls(&certificates, "0.0.0.0", &[]);
        let request = |path: &str, arguments: &[&str]| {
            curl(&certificates, &format!("https://127.0.0.1:{port}{path}"), arguments)
        };
        let log_in = |body: &str| request("/api/login", &["-d", body]);
        assert_eq!([request("/", &[]), log_in("{}")], [503, 503], "there are no users");
        let mut admin = Resp::connect(server.address());
        admin.ask(&["ACL", "SETUSER", "ada", "on", ">pw", "~*", "+@all"]);
        admin.ask(&["ACL", "SETUSER", "bob", "on", ">pw"]);
        let ada = r#"{"user":"ada","password":"pw"}"#;
        assert_eq!([request("/", &[]), log_in(ada)], [200, 200]);
        assert_eq!([log_in("{}"), log_in(r#"{"user":"default"}"#)], [401, 403]);
        assert_eq!(curl(&certificates, &format!("http://127.0.0.1:{port}/"), &[]), 403);
        let hosts = ["Host: db1.example", "Host: db2.example"];
        assert_eq!(hosts.map(|host| request("/", &["-H", host])), [200, 403]);
        admin.ask(&["ACL", "SETUSER", "ada", "nopass"]);
        assert_eq!(log_in(ada), 403);

        certificates.renew_node_as("db2.example");
        let pid = rustix::process::Pid::from_raw(server.pid().cast_signed()).unwrap();
        rustix::process::kill_process(pid, rustix::process::Signal::HUP).unwrap();
        until("the certificate is reloaded", || {
            (request("/", &["-H", hosts[1]]) == 200).then_some(())
        });
    }
}
