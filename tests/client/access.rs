//! TLS connections from the library and the command line, and their error messages.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use kvorum::client::{
    Client, ErrorKind, Identity, Options, Outcome, PipelineOptions, Tls, WatchEvent, WatchFrom,
};

use crate::support::certificates::Certificates;
use crate::support::cluster::Cluster;
use crate::support::process::{Process, Run as _};
use crate::support::server::{Server, kvorum};
use crate::support::{PATIENCE, SetOnDrop, until};

/// The files of nodes that require TLS.
struct Access {
    certificates: Certificates,
}

impl Access {
    fn new() -> Access {
        Access { certificates: Certificates::new() }
    }

    /// Returns the flags for a node.
    fn flags(&self) -> Vec<String> {
        let mut flags = self.certificates.flags("node");
        flags.extend(["--tls", "required"].map(str::to_owned));
        flags
    }

    /// Three nodes, at least two of which run already.
    fn cluster(&self) -> Cluster {
        let flags = self.flags();
        let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
        let mut cluster = Cluster::prepare(3, 0, &flags);
        (1..=3).for_each(|id| cluster.start_node(id));
        cluster
    }

    fn tls(&self) -> Tls {
        Tls { authority: Some(self.certificates.path("ca.crt")), ..Tls::default() }
    }

    fn options(&self) -> Options {
        Options { timeout: PATIENCE, tls: Some(self.tls()), ..Options::default() }
    }

    /// Returns a command that has its connection settings in the environment.
    fn command(&self, servers: &str, arguments: &[&str]) -> Command {
        let mut command = kvorum();
        command
            .args(arguments)
            .env("KVORUM_SERVERS", servers)
            .env("KVORUM_TLS_CA_CERT_FILE", self.certificates.path("ca.crt"));
        command
    }
}

fn connect(cluster: &Cluster, options: Options) -> Client {
    let servers = cluster.servers();
    until("a server answers", || Client::connect(servers.split(','), options.clone()).ok())
}

fn leader(client: &Client) -> usize {
    let leader = until("there is a leader", || client.members().ok()?.leader);
    usize::from(leader.0)
}

/// Each failure promptly prints one line with the remedy.
#[test]
fn a_rejected_client_gets_the_reason_immediately() {
    let access = Access::new();
    let untrusted = Certificates::new();
    let flags = access.flags();
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    let server = Server::start(&flags);
    let plain = Server::start(&[]);
    let unknown = Tls { authority: Some(untrusted.path("ca.crt")), ..Tls::default() };
    let elsewhere = Tls { server_name: Some("db.example".into()), ..access.tls() };
    let right = access.options();
    for (server, options, expected) in [
        (&server, Options { tls: None, ..right.clone() }, "this server requires TLS (--tls)"),
        (&server, Options { tls: Some(unknown), ..right.clone() }, "is signed by an untrusted CA"),
        (&server, Options { tls: Some(elsewhere), ..right.clone() }, "is not valid for db.example"),
        (&plain, right.clone(), "is not using TLS"),
    ] {
        let began = Instant::now();
        let error = Client::connect([server.address()], options.clone()).unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
        assert!(!error.to_string().contains('\n'), "{error}");
        let client = Client::new([server.address()], options).unwrap();
        // The client backs off for up to a second between attempts.
        for _ in 0..3 {
            let error = client.set("k", "v").unwrap_err();
            assert_ne!(error.kind(), ErrorKind::OutcomeUnknown);
            assert!(error.to_string().contains(expected), "{error}");
        }
        assert!(began.elapsed() < PATIENCE / 2, "it has tried on");
    }
    Client::connect([server.address()], right).unwrap().set("k", "v").unwrap();
}

#[track_caller]
fn succeeds(output: &Output) -> String {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(0), "{stderr}");
    String::from_utf8(output.stdout.clone()).unwrap()
}

#[test]
fn watch_passes_its_tls_settings_to_its_command() {
    let access = Access::new();
    let server = Server::start(&access.flags().iter().map(String::as_str).collect::<Vec<_>>());
    let authority = access.certificates.word("ca.crt");
    let binary = kvorum().get_program().to_str().unwrap().to_owned();
    let client = Client::connect([server.address()], access.options()).unwrap();
    client.set("asked", "v").unwrap();
    let mut watch = kvorum();
    watch.args(["watch", "asked", "--from", "0", "--servers", server.address()]);
    watch.args(["--tls-ca-cert-file", &authority]);
    let _watch = Process::start(watch.args(["--", &binary, "set", "answered", "w"]));
    let found = until("it is answered", || client.get("answered").unwrap());
    assert_eq!(found.value, b"w");
}

/// A joining node uses its server certificate as a client certificate.
#[test]
fn a_node_joins_a_cluster_that_requires_tls() {
    let access = Access::new();
    let mut cluster = access.cluster();
    leader(&connect(&cluster, access.options()));
    let id = cluster.add_node();
    let place = format!("{id}={}/{}", cluster.address(id), cluster.peer_address(id));
    let add = ["member", "add", "--learner", &place, "--timeout-ms", "30000"];
    succeeds(&access.command(&cluster.servers(), &add).run());
    cluster.start_node(id);
}

/// A client certificate needs its key, and a missing certificate is reported.
#[test]
fn a_server_can_require_a_client_certificate() {
    let access = Access::new();
    let mut flags = access.certificates.flags("node");
    flags.extend(["--tls", "required", "--tls-require-client-cert"].map(str::to_owned));
    let server = Server::start(&flags.iter().map(String::as_str).collect::<Vec<_>>());
    let path = |name: &str| -> PathBuf { access.certificates.path(name) };
    let options = Options { tls: Some(access.tls()), ..Options::default() };
    let error = Client::connect([server.address()], options.clone()).unwrap_err();
    assert!(error.to_string().contains("it requires a certificate"), "{error}");
    let identity = Some(Identity { certificate: path("ada.crt"), key: path("ada.key") });
    let tls = Some(Tls { identity, ..access.tls() });
    let client = Client::connect([server.address()], Options { tls, ..options }).unwrap();
    client.set("k", "v").unwrap();
    // New connections use the new files, and existing ones stay open.
    access.certificates.renew("ada");
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| client.get("k").unwrap().unwrap());
        }
    });
    assert!(client.status(server.address()).is_ok());
}

mod slow {
    use super::*;

    #[test]
    fn a_tls_client_survives_a_failover() {
        let access = Access::new();
        let mut cluster = access.cluster();
        let client = connect(&cluster, access.options());
        client.set("before", "1").unwrap();
        let mut watch = client.watch_from("", WatchFrom::AllKeys).unwrap();
        let mut pipeline = client.pipeline(PipelineOptions::default()).unwrap();
        let lock = client.lock("a lock").unwrap();
        let is_over = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let raises = SetOnDrop(&is_over);
            for thread in 0..4 {
                let (client, is_over) = (&client, &is_over);
                scope.spawn(move || {
                    let key = format!("thread {thread}");
                    let mut count = 0;
                    while !is_over.load(Ordering::Relaxed) {
                        count += 1;
                        assert_eq!(client.incr(&key, 1).unwrap(), count);
                    }
                });
            }
            for round in 0..3 {
                let dead = leader(&client);
                cluster.kill(dead);
                let value = format!("{round} {}", "x".repeat(100_000));
                let tickets: Vec<_> = (0..50)
                    .map(|key| {
                        pipeline.set(format!("p{key}").as_bytes(), value.as_bytes()).unwrap()
                    })
                    .collect();
                for ticket in tickets {
                    assert!(matches!(pipeline.wait(ticket), Ok(Outcome::Set { .. })));
                }
                let ticket = pipeline.get(b"p7").unwrap();
                let found = pipeline.wait(ticket).unwrap();
                assert!(
                    matches!(found, Outcome::Value { value: it, .. } if it == value.as_bytes())
                );
                cluster.start_node(dead);
            }
            drop(raises);
        });
        client.set("after", "1").unwrap();
        assert!(!lock.is_lost());
        until("the last change is delivered", || match watch.wait(PATIENCE).unwrap() {
            Some(WatchEvent::Set { key, .. }) => (key == b"after").then_some(()),
            _ => None,
        });
    }

    #[test]
    fn every_command_connects_over_tls() {
        let access = Access::new();
        let cluster = access.cluster();
        let servers = cluster.servers();
        let run = |arguments: &[&str]| {
            let output = access.command(&servers, arguments).run();
            succeeds(&output)
        };
        leader(&connect(&cluster, access.options()));
        assert_eq!(run(&["set", "k", "v"]), "OK\n");
        assert_eq!(run(&["get", "k"]), "v\n");
        assert_eq!(run(&["incr", "n"]), "1\n");
        assert_eq!(run(&["expire", "n", "1h"]), "OK\n");
        assert_eq!(run(&["ttl", "k"]), "none\n");
        assert_eq!(run(&["list", ""]), "k\nn\n");
        assert_eq!(run(&["delete", "n"]), "OK\n");
        assert_eq!(run(&["member", "list"]).lines().count(), 4);
        assert!(run(&["status"]).contains("leader"));
        run(&["transfer"]);
        run(&["snapshot"]);
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("backup");
        run(&["backup", file.to_str().unwrap()]);
        assert!(file.exists());
        let lines = run(&["export", "--keys-only", "-"]);
        assert_eq!(lines, "{\"key\":\"k\",\"value\":\"v\"}\n");
        let pairs = directory.path().join("pairs");
        fs::write(&pairs, lines).unwrap();
        run(&["import", pairs.to_str().unwrap()]);
        // A child command inherits the connection settings.
        let binary = kvorum().get_program().to_str().unwrap().to_owned();
        assert_eq!(run(&["lock", "job", "--", &binary, "set", "--if-locked", "k", "w"]), "OK\n");
        for protocol in ["binary", "text", "resp"] {
            let bench =
                ["bench", "--servers", &servers, "--requests", "2000", "--protocol", protocol];
            let report =
                run(&[&bench[..], &["--json", "--quiet", "--warmup-seconds", "0"]].concat());
            let report: serde_json::Value = serde_json::from_str(&report).unwrap();
            assert_eq!(report["errors"], 0, "{report}");
        }
        let mut prompt = access.command(&servers, &["cli"]);
        let lines = directory.path().join("lines");
        fs::write(&lines, "GET k\nPING\n").unwrap();
        prompt.stdin(fs::File::open(&lines).unwrap());
        assert_eq!(succeeds(&prompt.run()), "VALUE w\nPONG\n");
    }
}
