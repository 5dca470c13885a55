//! Certificates that expire while they are in use.

use std::fs;
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::process::{Pid, Signal, kill_process};

use super::start;
use crate::support::certificates::Certificates;
use crate::support::cluster::Place;
use crate::support::http::metric;
use crate::support::process::Run as _;
use crate::support::resp::Resp;
use crate::support::server::Server;
use crate::support::until;

/// The ways to resume a session: by ticket in both versions, and by session id.
const VERSIONS: [&[&str]; 3] = [&["-tls1_3"], &["-tls1_2"], &["-tls1_2", "-no_ticket"]];

/// Connects as `ada` with OpenSSL, saves or offers session number `at`, and returns the output.
fn connect(certificates: &Certificates, server: &Server, at: usize, how: &str) -> String {
    let output = Command::new("openssl")
        .args(["s_client", "-connect", server.address(), "-ign_eof", "-verify_return_error"])
        .args(["-CAfile", "ca.crt", "-cert", "ada.crt", "-key", "ada.key"])
        .args(VERSIONS[at])
        .args([how, &format!("session{at}")])
        .current_dir(certificates.path(""))
        .run_with_input("*2\r\n$3\r\nACL\r\n$6\r\nWHOAMI\r\n*1\r\n$4\r\nQUIT\r\n");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn is_ada(output: &str) -> bool {
    output.contains("$3\r\nada\r\n")
}

/// Returns a server, and saved sessions that were made before the certificate `name` expired.
fn sessions_that_outlive(name: &str) -> (Certificates, Server) {
    // On a slow machine the certificate may expire too early: then a longer life is tried.
    for seconds in [3, 10, 40] {
        let (certificates, end) =
            (Certificates::new(), SystemTime::now() + Duration::from_secs(seconds));
        certificates.renew_until(name, end);
        let server = start(&certificates, &[]);
        let user = ["ACL", "SETUSER", "ada", "on", "+@all"];
        assert_eq!(Resp::connect(server.address()).ask(&user), ["+OK "]);
        let works = |at, how| is_ada(&connect(&certificates, &server, at, how));
        if (0..VERSIONS.len()).all(|at| works(at, "-sess_out"))
            && connect(&certificates, &server, 0, "-sess_in").contains("Reused, TLS")
        {
            let is_expired = || SystemTime::now() > end + Duration::from_secs(1);
            until("the certificate expires", || is_expired().then_some(()));
            return (certificates, server);
        }
    }
    panic!("a valid certificate is refused, or its session is not resumed");
}

/// OpenSSL saves no session that cannot be resumed.
fn saved_sessions(certificates: &Certificates) -> impl Iterator<Item = usize> {
    let is_saved = |at: &usize| *at < 2 || certificates.path(&format!("session{at}")).exists();
    (0..VERSIONS.len()).filter(is_saved)
}

#[test]
fn a_session_ends_with_the_certificate_of_its_client() {
    let (certificates, server) = sessions_that_outlive("ada");
    for at in saved_sessions(&certificates) {
        let output = connect(&certificates, &server, at, "-sess_in");
        assert!(!is_ada(&output) && !output.contains("+OK"), "{output}");
    }
    certificates.renew("ada");
    for at in saved_sessions(&certificates) {
        let output = connect(&certificates, &server, at, "-sess_in");
        assert!(is_ada(&output), "an old session locks out a renewed certificate: {output}");
    }
}

#[test]
fn a_session_ends_with_the_certificate_of_its_server() {
    let (certificates, server) = sessions_that_outlive("node");
    for at in saved_sessions(&certificates) {
        let output = connect(&certificates, &server, at, "-sess_in");
        assert!(!is_ada(&output), "{output}");
    }
}

#[test]
fn the_expiry_metric_follows_the_certificate_that_is_served() {
    const FIRST: u32 = 4_000_000_000;
    const SECOND: u32 = 4_100_000_000;
    let (certificates, http) = (Certificates::new(), Place::free().client);
    let renew = |end: u32| {
        certificates.renew_until("node", UNIX_EPOCH + Duration::from_secs(end.into()));
    };
    let expiry = || metric(&http, "kvorum_certificate_expiry_timestamp_seconds");
    renew(FIRST);
    let server = start(&certificates, &["--http-listen", &http]);
    let reload =
        || kill_process(Pid::from_raw(server.pid().cast_signed()).unwrap(), Signal::HUP).unwrap();
    // A renewal that fails: the key is missing.
    let key = certificates.path("node.key");
    let moved = certificates.path("moved.key");
    renew(SECOND);
    fs::rename(&key, &moved).unwrap();
    reload();
    for _ in 0..20 {
        assert_eq!(expiry(), Some(FIRST.into()));
    }
    fs::rename(&moved, &key).unwrap();
    reload();
    until("the new certificate is served", || (expiry() == Some(SECOND.into())).then_some(()));
}
