//! Diagnosing and regaining access: wrong certificates, wrong passwords and lost passwords.

use std::fs;

use super::start;
use crate::support::certificates::Certificates;
use crate::support::cluster::Cluster;
use crate::support::process::{Run as _, succeeds};
use crate::support::server::{Server, kvorum};
use crate::support::until;

#[test]
fn a_certificate_for_another_host_than_the_advertised_one_is_logged() {
    let certificates = Certificates::new();
    certificates.renew_node_as("*.db.localhost");
    for (address, tls, warns) in [
        ("127.0.0.1:7", "optional", false),
        ("[::1]:7", "optional", false),
        ("a.db.localhost:7", "optional", false),
        ("a.b.db.localhost:7", "optional", true),
        ("127.0.0.2:7", "required", true),
    ] {
        let log = start(&certificates, &["--advertise", address, "--tls", tls]).terminate().stderr;
        assert_eq!(log.contains("the certificate is not valid for"), warns, "{address}: {log}");
    }
}

#[test]
fn status_explains_that_a_silent_server_is_running() {
    let (certificates, others) = (Certificates::new(), Certificates::new());
    let locked = start(&certificates, &["--require-login"]);
    let (secure, plain) = (start(&certificates, &["--tls", "required"]), Server::start(&[]));
    let untrusted = ["--tls-ca-cert-file", &others.word("ca.crt")];
    for (server, flags, password, remedy) in [
        (&locked, &[][..], None, "--password-file"),
        (&locked, &[], Some("wrong"), "--password-file"),
        (&secure, &untrusted, None, "--tls-ca-cert-file"),
        (&plain, &untrusted, None, "--tls=false"),
        (&secure, &[], None, "requires TLS"),
    ] {
        let mut status = kvorum();
        status.args(["status", "--servers", server.address()]).args(flags);
        let output = status.envs(password.map(|it| ("KVORUM_PASSWORD", it))).run();
        assert!(String::from_utf8_lossy(&output.stdout).contains("silent"), "{output:?}");
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.contains("the server is running") && error.contains(remedy), "{error}");
    }
}

mod slow {
    use super::*;

    /// Follows the procedure in docs/security.md.
    #[test]
    fn a_temporary_certificate_replaces_a_lost_administrator_password() {
        let (mut cluster, directory) = (Cluster::start(3), tempfile::tempdir().unwrap());
        let servers = cluster.servers();
        let command = |line: &str| {
            let mut command = kvorum();
            command.current_dir(&directory).env("KVORUM_SERVERS", &servers).args(line.split(' '));
            command
        };
        let mut restart = |flags: &[&str]| {
            for id in 1..=3 {
                cluster.terminate(id);
                cluster.start_node_with(id, flags);
            }
        };
        succeeds(&mut command("set k kept"));
        succeeds(&mut command("user set admin on >lost ~* &* +@all"));
        succeeds(command("user set --user admin default off").env("KVORUM_PASSWORD", "lost"));

        succeeds(&mut command("certificates new --user admin --dir . --host localhost"));
        let [certificate, key, ca] = ["localhost.crt", "localhost.key", "ca.crt"]
            .map(|name| directory.path().join(name).display().to_string());
        restart(&[
            "--tls-cert-file",
            &certificate,
            "--tls-key-file",
            &key,
            "--tls-ca-cert-file",
            &ca,
        ]);
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, "found").unwrap();
        succeeds(&mut command(&format!(
            "user set --tls-ca-cert-file ca.crt --tls-cert-file admin.crt --tls-key-file admin.key \
             --tls-server-name localhost --new-password-file {} admin resetpass",
            file.path().display()
        )));

        restart(&[]);

        let get = |password| command("get k --user admin").env("KVORUM_PASSWORD", password).run();
        let kept = until("the new password is accepted", || {
            Some(get("found")).filter(|it| it.status.success())
        });
        assert!(kept.stdout.starts_with(b"kept"), "{kept:?}");
        assert!(!get("lost").status.success());
    }
}
