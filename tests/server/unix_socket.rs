//! `--unix-socket`: the three protocols, the command line and the life cycle of the file.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::Shutdown;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixStream;

use tempfile::{TempDir, tempdir};

use crate::support::certificates::Certificates;
use crate::support::process::Run as _;
use crate::support::resp::{bulk, encode_text};
use crate::support::server::{Server, kvorum};

fn socket_path() -> (TempDir, String) {
    let directory = tempdir().unwrap();
    let path = directory.path().join("kvorum.sock").display().to_string();
    (directory, path)
}

/// Sends `request` on a new connection, and returns all replies.
fn exchange(path: &str, request: &str) -> String {
    let mut stream = UnixStream::connect(path).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    let mut replies = String::new();
    stream.read_to_string(&mut replies).unwrap();
    replies
}

fn mode(path: &str) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

#[test]
fn all_protocols_are_served_in_plaintext_even_if_tcp_requires_tls() {
    let (directory, path) = socket_path();
    let certificates = Certificates::new();
    let tls = certificates.flags("node");
    let mut flags = vec!["--unix-socket", &path, "--tls", "required"];
    flags.extend(tls.iter().map(String::as_str));
    let _server = Server::start(&flags);

    assert_eq!(exchange(&path, "SET a 1\nGET a\n"), "OK\nVALUE 1\n");
    let info = exchange(&path, &encode_text(&["CLIENT", "INFO"]));
    assert!(info.contains(&format!(" addr={path}:0 laddr={path}:0 ")), "{info}");
    // Large values are sent with splice(2).
    let large = "x".repeat(3 << 20);
    let replies = exchange(
        &path,
        &(encode_text(&["SET", "large", &large]) + &encode_text(&["GET", "large"])),
    );
    assert!(replies == format!("+OK\r\n{}", bulk(&large)));

    let pairs = directory.path().join("pairs.json");
    fs::write(&pairs, r#"{"key":"b","value":"2"}"#).unwrap();
    // The TCP port rejects these clients, so they succeed only if they stay on the socket.
    for (arguments, expected) in [
        (&["incr", "a"][..], "2\n"),
        (&["import", "pairs.json"], "imported 1 pairs\n"),
        (&["cli", "GET", "b"], "2\n"),
        (&["list", "l"], "large\n"),
        (&["lock", "job", "--", "echo", "held"], "held\n"),
        (&["status"], "leader"),
        (&["backup", "backup"], " keys=3 "),
    ] {
        let mut command = kvorum();
        command.current_dir(directory.path()).env("KVORUM_SERVERS", "./kvorum.sock");
        let output = command.args(arguments).run();
        let stdout = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && stdout.contains(expected), "{arguments:?}: {output:?}");
    }
}

#[test]
fn the_file_has_its_mode_and_is_replaced_only_if_it_is_stale() {
    let (directory, path) = socket_path();
    let start = || Server::try_start(&directory.path().join("other"), &["--unix-socket", &path]);
    let mut server = Server::start(&["--unix-socket", &path, "--unix-socket-mode", "660"]);
    assert_eq!(mode(&path), 0o660);

    let refusal = start().err().unwrap();
    assert!(refusal.error_line().contains("Address already in use"), "{}", refusal.stderr);
    assert_eq!(exchange(&path, "PING\n"), "PONG\n");

    server.kill();
    let mut server = start().ok().unwrap();
    assert_eq!((mode(&path), exchange(&path, "PING\n")), (0o600, "PONG\n".into()));
    server.terminate();
    assert!(!fs::exists(&path).unwrap());

    fs::write(&path, "data").unwrap();
    let refusal = start().err().unwrap();
    assert!(refusal.error_line().contains("is not a socket"), "{}", refusal.stderr);
    assert_eq!(fs::read_to_string(&path).unwrap(), "data");
}
