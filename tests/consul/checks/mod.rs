//! HTTP and TCP checks, against servers that each test starts on loopback.

mod rules;

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};

use kvorum::tls::{Identity, ServerFiles, Session, Stream};
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};
use serde_json::{Value, json};
use socket2::{Domain, Socket, Type};

use crate::harness::{Api, cluster, node};
use crate::support::certificates::Certificates;
use crate::support::cluster::Cluster;
use crate::support::http::metric;
use crate::support::ports::free_address;
use crate::support::process::Process;
use crate::support::production::Production;
use crate::support::server::{Server, kvorum};
use crate::support::{PATIENCE, until};

/// A target whose connections wait until the test accepts them.
struct Application {
    listener: TcpListener,
    address: SocketAddr,
}

impl Application {
    fn start() -> Application {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        Application { address: listener.local_addr().unwrap(), listener }
    }

    fn url(&self) -> String {
        format!("http://{}/health", self.address)
    }

    fn try_accept(&self) -> Option<TcpStream> {
        let (stream, _) = self.listener.accept().ok()?;
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        Some(stream)
    }

    fn accept(&self) -> TcpStream {
        until("a check connects", || self.try_accept())
    }

    /// Answers all attempts until the service `web` has a status.
    fn answer_until(&self, response: &str, api: &Api, status: &str) {
        until(status, || {
            self.try_accept().and_then(|stream| answer(stream, response));
            let checks = api.get("health/checks/web?stale").json();
            (checks[0]["Status"] == status).then_some(())
        });
    }
}

/// Answers a request, and returns its head. `response` is the status with any headers.
fn answer(stream: impl Read + Write, response: &str) -> Option<String> {
    let (mut stream, mut head) = (BufReader::new(stream), String::new());
    while !head.ends_with("\r\n\r\n") {
        stream.read_line(&mut head).ok().filter(|count| *count > 0)?;
    }
    let length = head.lines().find_map(|it| it.strip_prefix("Content-Length: ")?.parse().ok());
    stream.read_exact(&mut vec![0; length.unwrap_or(0)]).ok()?;
    let response = format!("HTTP/1.1 {response}\r\nContent-Length: 4\r\n\r\nbody");
    stream.get_mut().write_all(response.as_bytes()).ok().map(|()| head)
}

fn register(api: &Api, name: &str, mut check: Value) {
    for (field, default) in [("Interval", "1s"), ("Timeout", "5m")] {
        check.as_object_mut().unwrap().entry(field).or_insert(default.into());
    }
    api.put("agent/service/register", json!({ "Name": name, "Check": check }));
}

/// Waits until the check of a service has a status, and a text in its output.
fn wait_for(api: &Api, name: &str, status: &str, text: &str) -> Value {
    until(&format!("{name} is {status} with {text}"), || {
        let check = api.get(&format!("health/checks/{name}")).json()[0].take();
        (check["Status"] == status && check["Output"].as_str()?.contains(text)).then_some(check)
    })
}

#[test]
fn a_repeated_result_and_a_tolerated_failure_are_not_stored() {
    let (monitor, app) = (free_address(), Application::start());
    let (_server, api) = node(&["--http-listen", &monitor]);
    let (url, headers) = (app.url().replace("//", "//ada:p%40ss@"), json!({ "accept": ["a/b"] }));
    register(&api, "web", json!({ "HTTP": url, "Header": headers, "FailuresBeforeCritical": 2 }));
    let expected = format!(
        "GET /health HTTP/1.1|accept: a/b|Host: {}|User-Agent: Consul Health Check|\
         Authorization: Basic YWRhOnBAc3M=|Connection: close||",
        app.address
    );
    assert_eq!(
        answer(app.accept(), "302 Found\r\nLocation: /health/"),
        Some(expected.replace('|', "\r\n"))
    );
    answer(app.accept(), "200 OK");
    let first =
        wait_for(&api, "web", "passing", &format!("HTTP GET {}/: 200 OK Output: body", app.url()));
    answer(app.accept(), "302 Found\r\nLocation: /health/");
    answer(app.accept(), "200 OK");
    answer(app.accept(), "500 First");
    let second_failure = app.accept();
    assert_eq!(api.get("health/checks/web").json()[0], first);
    answer(second_failure, "500 Second");
    wait_for(&api, "web", "critical", "500 Second");
    let name = "kvorum_consul_probes_total{status=\"passing\"}";
    until("both successes are counted", || metric(&monitor, name).filter(|it| *it == 2.0));
}

#[test]
fn hanging_targets_time_out_and_delay_no_other_check() {
    let ((_server, api), [hanging, late, app]) =
        (node(&[]), [(); 3].map(|()| Application::start()));
    let checks = vec![json!({ "HTTP": hanging.url(), "Interval": "1s", "Timeout": "5m" }); 200];
    api.put("agent/service/register", json!({ "Name": "hanging", "Checks": checks }));
    register(&api, "late", json!({ "HTTP": late.url(), "Timeout": "200ms", "Status": "passing" }));
    register(&api, "web", json!({ "HTTP": app.url(), "Interval": "1h" }));
    app.answer_until("429 Too Many Requests", &api, "warning");
    wait_for(&api, "late", "critical", "Timeout exceeded while awaiting headers");
}

#[test]
fn the_result_of_an_old_definition_is_dropped() {
    let ((_server, api), [old, new]) = (node(&[]), [(); 2].map(|()| Application::start()));
    register(&api, "web", json!({ "HTTP": old.url() }));
    let mut outdated = old.accept();
    register(&api, "web", json!({ "HTTP": new.url() }));
    answer(new.accept(), "200 OK");
    let stored = wait_for(&api, "web", "passing", &new.url());
    answer(&outdated, "500 Outdated");
    outdated.read_to_end(&mut Vec::new()).unwrap();
    answer(new.accept(), "200 OK");
    let _next = new.accept();
    assert_eq!(api.get("health/checks/web").json()[0], stored);
    assert!(old.try_accept().is_none());
}

#[test]
fn https_verifies_the_certificate_unless_the_check_skips_that() {
    let [trusted, unknown] = [(); 2].map(|()| Certificates::new());
    let (mut command, data, api) =
        (kvorum(), tempfile::tempdir().unwrap(), Api::at(&free_address()));
    command.env("SSL_CERT_FILE", trusted.path("ca.crt"));
    let _server =
        Server::try_start_by(command, data.path(), &["--consul-listen", &api.address]).unwrap();
    for (files, mut check, status, text) in [
        (&trusted, json!({ "Method": "POST", "Body": "x".repeat(200_000) }), "passing", "200 OK"),
        (&trusted, json!({ "TLSServerName": "app.test" }), "critical", "with TLSServerName"),
        (&unknown, json!({}), "critical", "SSL_CERT_FILE"),
        (&unknown, json!({ "TLSSkipVerify": true }), "passing", "200 OK"),
    ] {
        let identity =
            Identity { certificate: files.path("node.crt"), key: files.path("node.key") };
        let files = ServerFiles {
            identity,
            authority: None,
            requires_client_certificate: false,
            requires_tls13: false,
        };
        let (app, session) = (Application::start(), Session::server(&files.load().unwrap().0));
        (check["HTTP"], check["Interval"]) =
            (app.url().replace("http", "https").into(), "1h".into());
        register(&api, "web", check);
        answer(Stream::new(app.accept(), Some(session.unwrap())), "200 OK");
        wait_for(&api, "web", status, text);
    }
}

#[test]
fn a_member_without_descriptors_changes_no_status() {
    let (app, api, data) =
        (Application::start(), Api::at(&free_address()), tempfile::tempdir().unwrap());
    let flags = ["serve", "--listen", "127.0.0.1:0", "--consul-listen", &api.address, "--data"];
    let mut server = Process::start(kvorum().args(flags).arg(data.path()));
    server.line();
    register(&api, "db", json!({ "TCP": app.address }));
    let stored = wait_for(&api, "db", "passing", "Success");
    let pid = Pid::from_raw(server.id().cast_signed());
    let none = Rlimit { current: Some(3), ..getrlimit(Resource::Nofile) };
    let usual = prlimit(pid, Resource::Nofile, none).unwrap();
    server.stderr.wait_for("which keeps its status: Too many open files");
    while app.try_accept().is_some() {}
    prlimit(pid, Resource::Nofile, usual).unwrap();
    app.accept();
    assert_eq!(api.get("health/checks/db").json()[0], stored);
}

#[test]
fn a_new_leader_continues_the_checks() {
    let (app, (mut cluster, apis)) = (Application::start(), cluster(&[]));
    let leader = cluster.leader();
    let api = &apis[leader % 3];
    register(api, "web", json!({ "HTTP": app.url() }));
    app.answer_until("200 OK", api, "passing");
    cluster.kill(leader);
    app.answer_until("503 Down", api, "critical");
}

#[test]
fn another_member_runs_the_checks_of_a_leader_without_the_port() {
    let (app, mut cluster) = (Application::start(), Cluster::prepare(1, 2, &[]));
    let [two, three] = [(); 2].map(|()| Api::at(&free_address()));
    cluster.start_node(1);
    cluster.start_node_with(2, &["--consul-listen", &two.address]);
    cluster.start_node_with(3, &["--consul-listen", &three.address]);
    cluster.leader();
    register(&three, "web", json!({ "HTTP": app.url() }));
    app.answer_until("200 OK", &three, "passing");
    cluster.pause(2);
    app.answer_until("503 Down", &three, "critical");
}

#[test]
fn failures_warn_before_they_are_critical_and_the_output_follows_them() {
    let ((_server, api), app) = (node(&[]), Application::start());
    let check = json!({
        "HTTP": app.url(), "Status": "passing", "FailuresBeforeWarning": 1,
        "FailuresBeforeCritical": 2,
    });
    register(&api, "web", check);
    for (response, status) in [("500 A", "warning"), ("501 B", "critical"), ("502 C", "critical")] {
        answer(app.accept(), response);
        if response == "502 C" {
            // A change after two others is stored once it has repeated.
            answer(app.accept(), response);
        }
        wait_for(&api, "web", status, response);
    }
}

#[test]
fn grpc_and_tcp_checks_work_with_and_without_tls() {
    let (etcd, production) = (free_address(), Production::default());
    let flags = [production.node_flags(), vec![format!("--etcd-listen={etcd}")]].concat();
    let _secure = Server::start(&Vec::from_iter(flags.iter().map(String::as_str)));
    let plain = free_address();
    let (_server, api) = node(&["--etcd-listen", &plain]);
    for (name, (check, status, output)) in ('a'..).map(String::from).zip([
        (json!({ "GRPC": plain }), "passing", "success"),
        (json!({ "GRPC": format!("{plain}/unknown") }), "critical", "the call failed"),
        (json!({ "GRPC": api.address }), "critical", "does not use HTTP/2"),
        (json!({ "GRPC": etcd, "GRPCUseTLS": true, "TLSSkipVerify": true }), "passing", "success"),
        (json!({ "TCP": etcd, "TCPUseTLS": true, "TLSSkipVerify": true }), "passing", "Success"),
        (json!({ "TCP": etcd, "TCPUseTLS": true }), "critical", "certificate"),
    ]) {
        register(&api, &name, check);
        wait_for(&api, &name, status, output);
    }
}

mod slow {
    use super::*;

    #[test]
    fn a_tcp_check_follows_its_port_and_deregisters_its_service() {
        let (_server, api) = node(&["--consul-exact-timers"]);
        // The port is bound, and refuses connections until it listens.
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.bind(&"127.0.0.1:0".parse::<SocketAddr>().unwrap().into()).unwrap();
        let address = socket.local_addr().unwrap().as_socket().unwrap();
        register(&api, "db", json!({ "TCP": address }));
        let cautious = json!({
            "TCP": address, "SuccessBeforePassing": 60, "DeregisterCriticalServiceAfter": "100ms",
        });
        register(&api, "cautious", cautious);
        register(
            &api,
            "old",
            json!({
                "TCP": address, "Status": "passing", "DeregisterCriticalServiceAfter": "100ms",
            }),
        );
        wait_for(
            &api,
            "db",
            "critical",
            &format!("dial tcp {address}: connect: connection refused"),
        );
        until("it is deregistered", || {
            (api.get("catalog/service/old").json() == json!([])).then_some(())
        });
        assert_ne!(api.get("catalog/service/cautious").body, "[]");
        socket.listen(64).unwrap();
        wait_for(&api, "db", "passing", &format!("TCP connect {address}: Success"));
    }
}
