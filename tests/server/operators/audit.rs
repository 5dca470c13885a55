//! The audit log of a server.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::support::certificates::Certificates;
use crate::support::resp::Resp;
use crate::support::server::Server;
use crate::support::{SetOnDrop, until};
use crate::tls::Client;

/// Returns each audited command with its subject and its outcome.
fn audited(file: &Path) -> Vec<String> {
    let text = fs::read_to_string(file).unwrap_or_default();
    let lines = text.lines().map(|line| {
        let line: Value = serde_json::from_str(line).unwrap_or_else(|_| panic!("no JSON: {line}"));
        assert!(line["address"].as_str().unwrap().starts_with("127.0.0.1:"), "{line}");
        let word = |name: &str| line[name].as_str().unwrap().to_owned();
        let keys = line["keys"].as_array().unwrap().iter();
        let keys: Vec<&str> = keys.map(|key| key.as_str().unwrap()).collect();
        let who = match word("user").as_str() {
            "default" => String::new(),
            user => format!("{user}: "),
        };
        let (protocol, command) = (word("protocol"), word("command"));
        format!("{who}{protocol} {command} {} {}", keys.join(","), word("outcome"))
    });
    lines.collect()
}

fn start(directory: &Path, arguments: &[&str]) -> Server {
    let file = directory.join("audit.log");
    let file = ["--audit-log-file", file.to_str().unwrap()];
    Server::start(&[&file[..], arguments].concat())
}

#[test]
fn changes_logins_and_refusals_are_logged_without_values() {
    let directory = tempfile::tempdir().unwrap();
    let mut server = start(directory.path(), &[]);
    let mut client = Resp::connect(server.address());
    for words in [
        &["SET", "a\nb", "secret"][..],
        &["GET", "a"],
        &["MSET", "c", "secret", "d", "secret"],
        &["AUTH", "joe", "secret"],
        &["CONFIG", "SET", "maxmemory", "0"],
        &["ACL", "GETUSER", "joe"],
        &["ACL", "DRYRUN", "default", "GET", "k"],
        &["EVAL", "return redis.call('get', KEYS[1])", "1", "k"],
    ] {
        client.ask(words);
    }
    server.text().ask("SET t secret");
    server.terminate();
    let file = directory.path().join("audit.log");
    assert_eq!(
        audited(&file),
        [
            "resp set a\\nb accepted",
            "resp mset c,d accepted",
            "resp auth  WRONGPASS",
            "resp config|set maxmemory done",
            "resp acl|getuser joe done",
            "resp acl|dryrun default done",
            "resp eval k accepted",
            "text set t accepted",
        ]
    );
    assert!(!fs::read_to_string(&file).unwrap().contains("secret"));
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
}

/// Covers authentication and denied permissions in each protocol.
#[test]
fn denied_requests_are_logged_with_their_user() {
    let directory = tempfile::tempdir().unwrap();
    let mut server = start(directory.path(), &[]);
    let mut client = Resp::connect(server.address());
    client.ask(&["ACL", "SETUSER", "joe", "on", ">secret", "~a*", "+get", "+ping"]);
    client.ask(&["AUTH", "joe", "wrong"]);
    client.ask(&["AUTH", "joe", "secret"]);
    client.ask(&["GET", "b"]);
    let mut text = server.text();
    assert_eq!(text.ask("AUTH joe secret"), "OK");
    assert!(text.ask("SET a secret").starts_with("ERROR DENIED"));
    server.terminate();
    let file = directory.path().join("audit.log");
    assert_eq!(
        audited(&file),
        [
            "resp acl|setuser joe accepted",
            "resp auth joe WRONGPASS",
            "joe: resp auth joe done",
            "joe: resp get b NOPERM",
            "joe: text auth joe done",
            "joe: text set a DENIED",
        ]
    );
    assert!(!fs::read_to_string(&file).unwrap().contains("secret"));
}

/// A certificate authenticates without a command.
#[test]
fn certificate_authentication_is_logged() {
    let certificates = Certificates::new();
    let flags = certificates.flags("node");
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    let limited = [&flags[..], &["--connections-per-user-max", "1"]].concat();
    let directory = tempfile::tempdir().unwrap();
    let mut server = start(directory.path(), &limited);
    let mut admin = Resp::connect(server.address());
    admin.ask(&["ACL", "SETUSER", "ada", "on", "~*", "+@all"]);
    let connect = || Client::connect_as(&certificates, server.address(), Some("ada"), usize::MAX);
    let mut ada = connect();
    assert_eq!(ada.ask("SET k v"), "OK");
    let refused = connect().ask("GET k");
    assert!(refused.starts_with("ERROR BUSY too many connections of this user"), "{refused}");
    server.terminate();
    assert_eq!(
        audited(&directory.path().join("audit.log")),
        [
            "resp acl|setuser ada accepted",
            "ada: tls auth ada done",
            "ada: text set k accepted",
            "tls auth ada BUSY",
        ]
    );
}

#[test]
fn the_file_can_be_rotated_and_reads_are_logged_on_request() {
    let directory = tempfile::tempdir().unwrap();
    let server = start(directory.path(), &["--audit-reads"]);
    let (file, old) = (directory.path().join("audit.log"), directory.path().join("audit.log.1"));
    server.text().ask("GET before");
    until("it is written", || (audited(&file).len() == 1).then_some(()));
    fs::rename(&file, &old).unwrap();
    kill_process(Pid::from_raw(server.pid().cast_signed()).unwrap(), Signal::HUP).unwrap();
    until("there is a new one", || file.exists().then_some(()));
    server.text().ask("GET behind");
    until("it is written", || (audited(&file) == ["text get behind done"]).then_some(()));
    assert_eq!(audited(&old), ["text get before done"]);
}

#[test]
fn every_rotation_takes_effect_while_clients_write() {
    let directory = tempfile::tempdir().unwrap();
    let server = start(directory.path(), &["--audit-reads"]);
    let (file, old) = (directory.path().join("audit.log"), directory.path().join("audit.log.1"));
    let (mut client, is_over) = (server.text(), AtomicBool::new(false));
    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                client.ask("GET k");
            }
        });
        let _end = SetOnDrop(&is_over);
        for _ in 0..200 {
            fs::rename(&file, &old).unwrap();
            kill_process(Pid::from_raw(server.pid().cast_signed()).unwrap(), Signal::HUP).unwrap();
            until("the file is reopened", || file.exists().then_some(()));
        }
    });
}

#[test]
fn a_server_does_not_start_without_its_audit_log() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let file = directory.path().join("missing/audit.log");
    let arguments = ["--audit-log-file", file.to_str().unwrap()];
    let Err(exit) = Server::try_start(&data, &arguments) else { panic!("it has started") };
    assert!(exit.code == Some(1) && exit.error_line().contains("missing/audit.log"), "{exit:?}");
    let Err(exit) = Server::try_start(&data, &["--audit-reads"]) else { panic!("it has started") };
    assert!(exit.code == Some(2) && exit.error_line().contains("set --audit-log-file"), "{exit:?}");
}
