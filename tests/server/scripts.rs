//! Scripts in a server process: old logs, and a small address space.

use std::fs;
use std::path::Path;

use rustix::process::{Pid, Resource, Rlimit, prlimit};

use crate::support::process::Run as _;
use crate::support::resp::Resp;
use crate::support::server::{Server, kvorum};

/// The size of the fixture's segment, which is stored without the zeros at its end.
const SEGMENT_BYTES: u64 = 9_773_056;

/// `fixtures/scripts3` has a log and an export from the last release of cluster version 3, and
/// never changes. A hundred drawn scripts store their results, addresses, memory use and exact step
/// counts; others store the order of tables, or end just within or just over the step limit. The
/// last entry is a call of `unpack` that crashed that release.
#[test]
fn scripts_of_cluster_version_3_replay_to_the_same_contents() {
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/scripts3");
    let (data, segment) = (tempfile::tempdir().unwrap(), "segment-0000000000000001.log");
    for name in ["identity", segment] {
        fs::copy(fixture.join(name), data.path().join(name)).unwrap();
    }
    let file = fs::File::options().write(true).open(data.path().join(segment)).unwrap();
    file.set_len(SEGMENT_BYTES).unwrap();

    let server = Server::start_in(data.path(), &[]);
    let export = kvorum().args(["export", "--servers", server.address(), "-"]).run();
    let export = String::from_utf8(export.stdout).unwrap();
    let mut lines: Vec<&str> = export.lines().collect();
    lines.sort_unstable();
    let expected = fs::read_to_string(fixture.join("export.jsonl")).unwrap();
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
