//! Password files and lists of commands, in the forms that editors save.

use std::fs::{self, File};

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
fn a_password_in_utf_16_without_its_mark_is_refused() {
    let (file, data) = (private_file(b"s\0e\0c\0r\0e\0t\0"), tempfile::tempdir().unwrap());
    let serve = ["serve", "--listen", "127.0.0.1:0", "--data", data.path().to_str().unwrap()];
    let server = Server::start(&[]);
    for words in [&serve[..], &["ping", "-u", server.address()]] {
        let output = kvorum().args(words).arg("--password-file").arg(file.path()).run();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains("as UTF-8"), "{output:?}");
    }
}

#[test]
fn a_file_of_several_lines_is_one_password() {
    let file = private_file(b"first\nsecond\n");
    let flag = ["--password-file", file.path().to_str().unwrap()];
    let server = Server::start(&flag);
    let output = kvorum().args(["ping", "-u", server.address()]).args(flag).run();
    assert!(output.status.success(), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("all lines of the file"));
    let mut application = Resp::connect(server.address());
    assert_eq!(application.ask(&["AUTH", "first\nsecond"]), ["+OK "]);
    assert_eq!(application.ask(&["ACL", "LOG"]), ["*0 "]);
}

#[test]
fn only_the_variable_keeps_the_spaces_around_a_password() {
    let file = private_file(b"secret \n");
    let server = Server::start(&[]);
    let mut application = Resp::connect(server.address());
    assert_eq!(application.ask(&["ACL", "SETUSER", "ada", "on", ">secret ", "+@all"]), ["+OK "]);
    let ping = ["ping", "-u", server.address(), "--user", "ada"];
    assert_eq!(output_of(kvorum().args(ping).env("KVORUM_PASSWORD", "secret ")), "PONG");
    assert!(!kvorum().args(ping).arg("--password-file").arg(file.path()).run().status.success());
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
