//! Password files and lists of commands, in the forms that editors save.

use std::fs::{self, File};

use crate::support::cluster::Place;
use crate::support::process::{Run as _, output_of};
use crate::support::resp::Resp;
use crate::support::server::{Server, kvorum};

/// Returns the ways to save these lines.
fn variants(lines: &[&str]) -> Vec<Vec<u8>> {
    let windows = format!("\u{feff}{}\r\n", lines.join("\r\n"));
    let utf16 = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let spaced = format!("\n{} \t\n\n", lines.join(" \n\n"));
    vec![lines.join("\n").into(), windows.into(), utf16, spaced.into(), lines.join("\r").into()]
}

fn private_file(bytes: &[u8]) -> tempfile::NamedTempFile {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, bytes).unwrap();
    file
}

#[test]
fn the_server_the_command_and_an_application_agree_on_a_password() {
    for bytes in [variants(&["secret"]), variants(&["secret", "# changed in March"])].concat() {
        let file = private_file(&bytes);
        let flag = ["--password-file", file.path().to_str().unwrap()];
        let server = Server::start(&flag);
        assert_eq!(output_of(kvorum().args(["ping", "-u", server.address()]).args(flag)), "PONG");
        let reply = Resp::connect(server.address()).ask(&["AUTH", "secret"]);
        assert_eq!(reply, ["+OK "], "{}", bytes.escape_ascii());
    }
}

#[test]
fn a_password_that_a_user_of_an_earlier_release_took_from_a_file_stays_valid() {
    let file = private_file("\u{feff}secret \n".as_bytes());
    let flag = ["--password-file", file.path().to_str().unwrap()];
    let server = Server::start(&flag);
    let mut application = Resp::connect(server.address());
    assert_eq!(application.ask(&["AUTH", "secret"]), ["+OK "]);
    application.ask(&["ACL", "SETUSER", "old", "on", ">\u{feff}secret ", "+@all"]);
    let ping = ["ping", "-u", server.address(), "--user", "old"];
    assert_eq!(output_of(kvorum().args(ping).args(flag)), "PONG");
}

/// Runs a command whose password is the second form in its file.
fn run_while_rejections_are_slow(command: &str) -> String {
    let file = private_file(b"secret \n");
    let server = Server::start(&[]);
    let mut application = Resp::connect(server.address());
    assert_eq!(application.ask(&["ACL", "SETUSER", "old", "on", ">secret ", "+@all"]), ["+OK "]);
    // Each wrong password doubles the delay of the next rejection, here to 1.6 seconds.
    for guess in ["a", "b", "c", "d"] {
        assert!(application.ask(&["AUTH", "old", guess])[0].starts_with("-WRONGPASS"));
    }
    let flags = ["-u", server.address(), "--timeout-ms=60000", "--user", "old", "--password-file"];
    output_of(kvorum().arg(command).args(flags).arg(file.path()))
}

#[test]
fn a_form_of_a_password_that_the_server_is_slow_to_reject_is_not_used() {
    assert_eq!(run_while_rejections_are_slow("ping"), "PONG");
    let status = run_while_rejections_are_slow("status");
    assert!(status.contains("leader"), "{status}");
}

#[test]
fn commands_with_their_own_handshake_find_the_form_of_a_password() {
    let file = private_file(b"secret \n");
    let server = Server::start(&[]);
    let mut application = Resp::connect(server.address());
    assert_eq!(application.ask(&["ACL", "SETUSER", "old", "on", ">secret ", "+@all"]), ["+OK "]);
    for protocol in ["binary", "text", "resp"] {
        let mut bench = kvorum();
        bench.args(["bench", "-u", server.address(), "--user", "old", "--protocol", protocol]);
        bench.args(["--requests", "10", "--connections", "1", "--password-file"]);
        let output = bench.arg(file.path()).run();
        assert!(output.status.success(), "{protocol}: {output:?}");
    }
}

#[test]
fn bench_finds_the_form_of_a_password_on_a_port_for_resp() {
    let (file, address) = (private_file(b"secret \n"), Place::free().client);
    let server = Server::start(&["--resp-listen", &address]);
    let mut application = Resp::connect(server.address());
    for (user, rule) in [("new", ">secret"), ("old", ">secret ")] {
        assert_eq!(application.ask(&["ACL", "SETUSER", user, "on", rule, "+@all", "~*"]), ["+OK "]);
        let mut bench = kvorum();
        bench.args(["bench", "-u", &address, "--user", user, "--protocol", "resp"]);
        bench.args(["--requests", "10", "--connections", "2", "--password-file"]);
        let output = bench.arg(file.path()).run();
        assert!(output.status.success(), "{user}: {output:?}");
    }
}

#[test]
fn an_unreadable_password_file_is_wrong_usage() {
    let directory = tempfile::tempdir().unwrap();
    for command in [&["ping"][..], &["backup", "copy"], &["export", "copy"]] {
        let mut kvorum = kvorum();
        kvorum.current_dir(&directory).args(command);
        let output = kvorum.args(["-u", "127.0.0.1:1", "--password-file", "missing"]).run();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(errors.contains("cannot read the password file"), "{command:?}: {errors}");
        assert_eq!(output.status.code(), Some(2), "{command:?}");
    }
}

#[test]
fn a_file_of_commands_runs_in_every_form() {
    let server = Server::start(&[]);
    for bytes in variants(&["DEL n", "INCR n", "INCR n 4", "GET n"]) {
        for flags in [&[][..], &["--redis"]] {
            let file = private_file(&bytes);
            let mut command = kvorum();
            command.args(["cli", "-u", server.address()]).args(flags);
            let output = command.stdin(File::open(&file).unwrap()).run();
            let replies = String::from_utf8_lossy(&output.stdout);
            assert!(output.status.success(), "{}: {output:?}", bytes.escape_ascii());
            assert!(replies.ends_with("\nVALUE 1\nVALUE 5\nVALUE 5\n"), "{replies}");
        }
    }
}
