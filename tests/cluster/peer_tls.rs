//! TLS between nodes: accepted and rejected peers, error messages, and enabling TLS on a running
//! cluster.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use kvorum_tls::{ClientFiles, Identity, Session};
use rustix::process::{Pid, Signal, kill_process};

use crate::kills::ledger::under_load;
use crate::support::certificates::Certificates;
use crate::support::client::Raw;
use crate::support::cluster::Cluster;
use crate::support::process::Run as _;
use crate::support::server::{Exit, kvorum};
use crate::support::until;

/// Returns the flags with which a node presents this certificate.
fn flags(certificates: &Certificates, name: &str, mode: &str) -> Vec<String> {
    let mut flags = certificates.flags(name);
    flags.extend(["--peer-tls".to_owned(), mode.to_owned()]);
    flags
}

fn words(flags: &[String]) -> Vec<&str> {
    flags.iter().map(String::as_str).collect()
}

fn lines<'a>(exit: &'a Exit, words: &str) -> Vec<&'a str> {
    exit.stderr.lines().filter(|line| line.contains(words)).collect()
}

#[track_caller]
fn assert_works(cluster: &Cluster, ids: &[usize]) {
    let mut client = cluster.text(cluster.leader_of(ids));
    assert_eq!(client.ask("SET still works"), "OK");
    assert_eq!(client.ask("GET still"), "VALUE works");
}

/// Two of three nodes require TLS, and the third is started with `flags`.
fn assert_rejected(certificates: &Certificates, third: &[String], reasons: [&str; 2]) {
    let own = flags(certificates, "node", "required");
    let mut cluster = Cluster::prepare(3, 0, &["--bootstrap-majority"]);
    cluster.start_node_with(1, &words(&own));
    cluster.start_node_with(2, &words(&own));
    cluster.leader_of(&[1, 2]);
    cluster.start_node_with(3, &words(third));
    let mut client = cluster.text(cluster.leader_of(&[1, 2]));
    for _ in 0..50 {
        assert_eq!(client.ask("SET k v"), "OK");
        assert_eq!(cluster.node(3).status("leader"), "none");
    }
    for (id, expected) in [(3, reasons[0]), (1, reasons[1])] {
        let exit = cluster.terminate(id);
        let count = lines(&exit, expected).len();
        assert!((1..=4).contains(&count), "{count} lines say {expected:?}:\n{}", exit.stderr);
    }
}

#[test]
fn a_user_certificate_is_rejected_at_the_peer_port() {
    let certificates = Certificates::new();
    let mut cluster = Cluster::prepare(3, 0, &words(&flags(&certificates, "ada", "optional")));
    let exit = cluster.start_and_fail(1);
    assert_eq!(exit.code, Some(1));
    let reasons = exit.error_line();
    assert!(reasons.contains("ada.crt: the other nodes would reject it"), "{reasons}");
}

/// Certificates authenticate peers, as a secret does.
#[test]
fn certificates_replace_the_secret_for_remote_peers() {
    let certificates = Certificates::new();
    for (mode, is_served) in [("optional", false), ("required", true)] {
        let mut cluster = Cluster::prepare(3, 0, &words(&flags(&certificates, "node", mode)));
        let port = cluster.peer_address(1).rsplit(':').next().unwrap().to_owned();
        let everywhere = format!("0.0.0.0:{port}");
        let started = cluster.try_start_node_with(1, &["--peer-listen", &everywhere]);
        match started {
            Ok(()) => assert!(is_served, "{mode}"),
            Err(exit) => {
                assert!(!is_served && exit.code == Some(2), "{exit:?}");
                assert!(exit.error_line().contains("or --peer-tls required"), "{exit:?}");
            }
        }
    }
}

#[test]
fn a_key_that_does_not_match_its_certificate_is_reported() {
    let certificates = Certificates::new();
    fs::copy(certificates.path("ada.key"), certificates.path("node.key")).unwrap();
    let mode = fs::Permissions::from_mode(0o600);
    fs::set_permissions(certificates.path("node.key"), mode).unwrap();
    let mut cluster = Cluster::prepare(3, 0, &words(&flags(&certificates, "node", "required")));
    let exit = cluster.start_and_fail(1);
    assert!(exit.error_line().contains("node.key: the key does not belong"), "{exit:?}");
}

/// Returns the name in the certificate that a node presents to its peers.
fn shown_at(certificates: &Certificates, address: &str) -> Option<String> {
    let [certificate, key] = ["node.crt", "node.key"].map(|name| certificates.path(name));
    let identity = Some(Identity { certificate, key });
    let files = ClientFiles { authority: Some(certificates.path("ca.crt")), identity };
    let mut session = Session::client(&files.load().unwrap(), "127.0.0.1").unwrap();
    let mut socket = std::net::TcpStream::connect(address).unwrap();
    socket.set_read_timeout(Some(std::time::Duration::from_millis(1))).unwrap();
    until("they know each other", || {
        // The node sends no data to a silent peer.
        let _ = session.read(&mut socket, &mut [0; 4096]);
        (!session.is_handshaking()).then_some(())
    });
    session.user()
}

mod slow {
    use super::*;

    #[test]
    fn nodes_with_certificates_elect_replicate_and_install_snapshots() {
        let certificates = Certificates::new();
        let mut flags = flags(&certificates, "node", "required");
        flags.extend(["--snapshot-log-bytes-min", "1mb"].map(str::to_owned));
        let mut cluster = Cluster::start_with(3, 0, &words(&flags));
        assert_works(&cluster, &[1, 2, 3]);
        cluster.wait_until_applied(&[1, 2, 3]);
        let away = cluster.followers()[0];
        cluster.kill(away);
        let gone_at = cluster.node(cluster.leader()).status_number("last");
        let staying: Vec<usize> = cluster.running().collect();
        let value = "x".repeat(100_000);
        until("the log is given up", || {
            let mut client = cluster.text(cluster.leader());
            (0..100).for_each(|key| assert_eq!(client.ask(&format!("SET k{key} {value}")), "OK"));
            let is_gone = |id: &usize| cluster.node(*id).status_number("log_from") > gone_at + 1;
            staying.iter().all(is_gone).then_some(())
        });
        cluster.start_node(away);
        cluster.node(away).wait_for_status("snapshot", |index| index > gone_at);
        cluster.wait_until_applied(&[1, 2, 3]);
        cluster.kill(cluster.leader());
        let left: Vec<usize> = cluster.running().collect();
        assert_works(&cluster, &left);
        let exit = cluster.terminate(left[0]);
        assert!(!lines(&exit, "is connected over TLS").is_empty(), "{}", exit.stderr);
    }

    /// Handshakes are limited per turn, so the remaining ones must continue in the next turn.
    #[test]
    fn many_concurrent_handshakes_complete() {
        let certificates = Certificates::new();
        let own = flags(&certificates, "node", "required");
        let mut cluster = Cluster::start_with(3, 4, &words(&own));
        cluster.wait_until_applied(&(1..=7).collect::<Vec<_>>());
        for id in 1..=7 {
            let exit = cluster.terminate(id);
            assert!(lines(&exit, "handshake timed out").is_empty(), "{}", exit.stderr);
        }
    }

    #[test]
    fn a_node_without_tls_is_rejected_with_the_reason() {
        let reasons = ["requires TLS from its peers", "requires TLS from its peers"];
        assert_rejected(&Certificates::new(), &[], reasons);
    }

    #[test]
    fn a_node_with_a_certificate_of_another_ca_is_rejected_with_the_reason() {
        let untrusted = Certificates::new();
        let others = flags(&untrusted, "node", "required");
        // Either side may connect first, and the other reports an untrusted certificate.
        assert_rejected(&Certificates::new(), &others, ["is signed by an untrusted CA", " CA"]);
    }

    #[test]
    fn non_members_at_the_peer_port_do_not_disrupt_the_cluster() {
        let certificates = Certificates::new();
        let own = flags(&certificates, "node", "required");
        let mut cluster = Cluster::start_with(3, 0, &words(&own));
        let [certificate, key] = ["ada.crt", "ada.key"].map(|name| certificates.path(name));
        let authority = Some(certificates.path("ca.crt"));
        for identity in [Some(Identity { certificate, key }), None] {
            let config = ClientFiles { authority: authority.clone(), identity }.load().unwrap();
            let mut session = Session::client(&config, "127.0.0.1").unwrap();
            let mut socket = std::net::TcpStream::connect(cluster.peer_address(1)).unwrap();
            session.write(&mut socket, b"not a word of this arrives").unwrap();
            let error = session.read(&mut socket, &mut [0; 100]).unwrap_err().to_string();
            assert!(error.contains("the peer aborted the TLS connection"), "{error}");
        }
        let crowd: Vec<Raw> = (0..60)
            .map(|at| {
                let mut caller = Raw::connect(cluster.peer_address(1 + at % 3));
                // An incomplete ClientHello.
                caller.send(&[22, 3, 1, 2, 0, 1, 0, 1, 252, 3, 3, 7][..at % 13]);
                caller
            })
            .collect();
        cluster.kill(cluster.leader());
        let left: Vec<usize> = cluster.running().collect();
        assert_works(&cluster, &left);
        drop(crowd);
    }

    #[test]
    fn tls_can_be_enabled_by_a_rolling_restart() {
        let certificates = Certificates::new();
        let mut cluster = Cluster::start(3);
        under_load(&mut cluster, |cluster| {
            for mode in ["optional", "required"] {
                for id in 1..=3 {
                    cluster.terminate(id);
                    cluster.start_node_with(id, &words(&flags(&certificates, "node", mode)));
                    cluster.wait_until_applied(&[1, 2, 3]);
                }
            }
        });
        for id in 1..=3 {
            let exit = cluster.terminate(id);
            let connected = lines(&exit, "is connected");
            assert!(connected.iter().all(|line| line.contains("over TLS")), "{connected:?}");
        }
    }

    /// Existing connections stay open, and new ones use the new certificate.
    #[test]
    fn new_certificates_drop_no_connection() {
        let certificates = Certificates::new();
        let mut flags = flags(&certificates, "node", "required");
        // A busy machine must not cause an election while one follower is stopped.
        flags.push("--election-timeout-ms=3000".to_owned());
        let mut cluster = Cluster::start_with(3, 0, &words(&flags));
        let leader = cluster.leader();
        let term = cluster.node(leader).status_number("term");
        certificates.renew_node_as("renewed");
        for id in 1..=3 {
            let pid = Pid::from_raw(cluster.node(id).pid().cast_signed()).unwrap();
            kill_process(pid, Signal::HUP).unwrap();
            let shown = || shown_at(&certificates, cluster.peer_address(id));
            until("it shows the new one", || (shown()? == "renewed").then_some(()));
        }
        assert_works(&cluster, &[1, 2, 3]);
        let away = cluster.followers()[0];
        let before = cluster.terminate(away);
        assert!(lines(&before, "connection lost").is_empty(), "{}", before.stderr);
        assert_eq!(
            lines(&before, "reloaded the TLS certificate; new connections use it").len(),
            1,
            "{}",
            before.stderr
        );
        cluster.start_node(away);
        cluster.wait_until_applied(&[1, 2, 3]);
        assert_eq!(cluster.node(leader).status_number("term"), term);
    }

    #[test]
    fn a_failed_redirect_reports_the_certificate_of_the_leader() {
        let certificates = Certificates::new();
        // This certificate lacks 127.0.0.1, which the members advertise.
        certificates.renew_until("node", kvorum_tls::days_from_now(90).end);
        let cluster = Cluster::start_with(3, 0, &words(&flags(&certificates, "node", "required")));
        until("the error names the certificate", || {
            let follower =
                cluster.address(cluster.followers()[0]).replace("127.0.0.1", "localhost");
            let mut set = kvorum();
            set.args(["set", "k", "v", "--timeout-ms=1000", "--servers", &follower]);
            let output = set.arg("--tls-ca-cert-file").arg(certificates.path("ca.crt")).run();
            let error = String::from_utf8(output.stderr).unwrap();
            error.split_once("the last redirect")?.1.contains("certificate").then_some(())
        });
    }
}
