//! Scripts in a server process: old logs, expiry times in the past, and a small address space.

use std::fs;

use rustix::process::{Pid, Resource, Rlimit, prlimit};

use crate::support::process::Run as _;
use crate::support::program;
use crate::support::redis::Redis;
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
    let export = kvorum().args(["export", "--keys-only", "--servers", server.address(), "-"]).run();
    let export = String::from_utf8(export.stdout).unwrap();
    let mut lines: Vec<&str> = export.lines().collect();
    lines.sort_unstable();
    lines.iter().zip(expected.lines()).for_each(|(found, line)| assert_eq!(*found, line));
    assert_eq!(lines.len(), expected.lines().count());
}

#[test]
fn a_key_or_a_field_that_a_script_lets_expire_is_gone_as_in_redis() {
    let Some(program) = program("redis8", "redis-server") else { return };
    let (server, redis) = (Server::start(&[]), Redis::start_program(&program, &[]));
    let mut clients = [server.address(), &redis.address().to_string()].map(Resp::connect);
    let writes = [
        "call('set', 'k', 'v', 'PXAT', 1)",
        "call('set', 'k', 'v', 'EXAT', 1, 'GET')",
        "call('set', 'k', 'v', 'PXAT', 1) call('set', 'k', 'w', 'KEEPTTL')",
        "call('msetex', 2, 'k', 'v', 'j', 'v', 'PXAT', 1)",
        "call('pexpireat', 'k', 1)",
        "call('expire', 'k', -1)",
        "call('getex', 'k', 'PXAT', 1)",
        "call('increx', 'k', 'PXAT', 1)",
        "call('restore', 'k', 1, redis.call('dump', 'other'), 'ABSTTL', 'REPLACE')",
        "call('hpexpireat', 'k', 1, 'FIELDS', 1, 'f')",
        "call('hgetex', 'k', 'PXAT', 1, 'FIELDS', 1, 'f')",
        "call('hsetex', 'k', 'PXAT', 1, 'FIELDS', 1, 'f', 'v')",
    ];
    let uses = [
        "call('exists', 'k', 'j') call('type', 'k') call('pttl', 'k') call('hlen', 'k')",
        "call('set', 'k', 'new', 'NX')",
        "call('copy', 'other', 'k')",
        "call('copy', 'k', 'j') call('renamenx', 'k', 'j') call('move', 'k', 1)",
        "call('append', 'k', 'x')",
        "call('rpush', 'k', 'x')",
        "call('persist', 'k') call('del', 'k')",
    ];
    let before = ["PING", "SET k 1", &format!("SET k {}", "1".repeat(5000)), "HSET k f v"];
    let prelude = "local replies = {} local function call(...) local it = redis.pcall(...) \
        replies[#replies + 1] = type(it) == 'table' and it.err and 'error' or it end";
    for (write, later) in writes.iter().flat_map(|write| uses.map(|later| (write, later))) {
        let script = format!("{prelude} {write} {later} return replies");
        for before in before {
            let [ours, theirs] = clients.each_mut().map(|client| {
                client.pipeline(&["FLUSHALL", "SET other v", before]);
                [client.ask(&["EVAL", &script, "0"]), client.pipeline(&["MGET k j", "PTTL k"])]
            });
            assert_eq!(ours, theirs, "{before:.10}: {write} {later}");
        }
    }
}

#[test]
fn a_key_that_a_script_stores_as_expired_is_not_listed_and_is_reported() {
    let server = Server::start(&[]);
    let [mut client, mut subscriber] = [server.address(); 2].map(Resp::connect);
    client.pipeline(&["CONFIG SET notify-keyspace-events KA", "SET k v"]);
    subscriber.pipeline(&["SUBSCRIBE __keyspace@0__:k"]);
    let script = "redis.call('set', 'k', 'v', 'PXAT', 1) return {redis.call('dbsize'), \
        #redis.call('keys', '*'), #redis.call('scan', 0)[2], redis.call('randomkey')}";
    assert_eq!(client.ask(&["EVAL", script, "0"]), ["*4 :0 :0 :0 $-1 "]);
    for event in [" set ", " expire ", " expired "] {
        let message = subscriber.next();
        assert!(message.ends_with(event), "{message}");
    }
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
