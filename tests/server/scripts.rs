//! Scripts in a server process: old logs, and a small address space.

use std::fs;

use rustix::process::{Pid, Resource, Rlimit, prlimit};

use crate::support::process::Run as _;
use crate::support::resp::Resp;
use crate::support::server::{Server, copy_fixture, kvorum};

/// `fixtures/scripts3` has a log and an export from the last release of cluster version 3, and
/// never changes. A hundred drawn scripts store their results, addresses, memory use and exact step
/// counts; others store the order of tables, or end just within or just over the step limit. The
/// last entry is a call of `unpack` that crashed that release.
#[test]
fn scripts_of_cluster_version_3_replay_to_the_same_contents() {
    assert_replays("scripts3", include_str!("../fixtures/scripts3/export.jsonl"));
}

/// `fixtures/release8` has a snapshot, a log and an export from release 0.1.2, and never changes.
/// Both files have every data type. The log's scripts store the replies of `COMMAND` and `HELP`,
/// and the denials of a limited user.
#[test]
fn a_directory_of_cluster_version_8_replays_to_the_same_contents() {
    assert_replays("release8", include_str!("../fixtures/release8/export.jsonl"));
}

/// Starts a node on a fixture, and compares the sorted lines of its export with `expected`.
fn assert_replays(fixture: &str, expected: &str) {
    let data = tempfile::tempdir().unwrap();
    copy_fixture(fixture, data.path());
    let server = Server::start_in(data.path(), &[]);
    let export = kvorum().args(["export", "--servers", server.address(), "-"]).run();
    let export = String::from_utf8(export.stdout).unwrap();
    let mut lines: Vec<&str> = export.lines().collect();
    lines.sort_unstable();
    lines.iter().zip(expected.lines()).for_each(|(found, line)| assert_eq!(*found, line));
    assert_eq!(lines.len(), expected.lines().count());
}

#[test]
fn the_first_script_needs_no_new_address_space() {
    let server = Server::start(&[]);
    let mut client = Resp::connect(server.address());
    assert_eq!(client.ask(&["SET", "k", "v"]), ["+OK "]);
    let status = fs::read_to_string(format!("/proc/{}/statm", server.pid())).unwrap();
    let pages: u64 = status.split(' ').next().unwrap().parse().unwrap();
    let limit = Some(pages * rustix::param::page_size() as u64 + (64 << 20));
    let pid = Pid::from_raw(server.pid().cast_signed());
    prlimit(pid, Resource::As, Rlimit { current: limit, maximum: limit }).unwrap();
    assert_eq!(client.ask(&["EVAL", "return 1", "0"]), [":1 "]);
}
