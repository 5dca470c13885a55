//! Value files that are damaged, deleted, left over, full or stalled.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use tempfile::NamedTempFile;

use crate::support::cluster::Cluster;
use crate::support::disk::{self, SmallDisk, StallingDisk};
use crate::support::ports::free_address;
use crate::support::resp::{Resp, ask};
use crate::support::server::Server;
use crate::support::strace::{self, Strace};
use crate::support::until;

const SPILL: &str = "--spill-everything=true";
const LIMIT: &str = "--resident-max=16mb";
/// With [`SPILL`], a value of this size is written at once, and [`KEYS`] of them fit in one file.
const VALUE_BYTES: usize = 64_000;
const KEYS: usize = 8;

/// Writes, and then reads a key that it does not declare.
const SCRIPT: [&str; 3] = ["EVAL", "redis.call('incr', 'runs') return #redis.call('get', 0)", "0"];

pub(super) fn value(key: usize) -> String {
    format!("{key:08}").repeat(VALUE_BYTES / 8)
}

pub(super) fn connect(server: &Server) -> Resp {
    Resp::connect(server.address())
}

fn set(client: &mut Resp, key: usize) -> String {
    client.send(&["SET", &key.to_string(), &value(key)]);
    client.next()
}

pub(super) fn store(server: &Server, keys: impl Iterator<Item = usize>) {
    let mut client = connect(server);
    keys.for_each(|key| assert_eq!(set(&mut client, key), "+OK "));
}

/// Stores values in an empty server, and waits until they are only in its value files.
pub(super) fn store_cold(server: &Server, keys: usize) {
    store(server, 0..keys);
    let mut client = connect(server);
    until("the values are written", || {
        let info = ask(&mut client, "INFO tiering");
        let written = info.lines().find_map(|line| line.strip_prefix("value_file_written_bytes:"));
        (written.unwrap().parse::<usize>().unwrap() >= keys * VALUE_BYTES).then_some(())
    });
}

#[track_caller]
pub(super) fn check(server: &Server, keys: impl Iterator<Item = usize>) {
    let mut client = connect(server);
    for key in keys {
        let reply = ask(&mut client, &format!("GET {key}"));
        assert!(reply == format!("${VALUE_BYTES} {}", value(key)), "key {key}: {reply:.100}");
    }
}

fn first_file(server: &Server) -> PathBuf {
    server.data().join("values/00000001.values")
}

/// Changes the first value file, and sends a command that must fail.
fn read_damaged(server: &Server, damage: fn(&mut Vec<u8>), command: &[&str]) {
    let mut bytes = fs::read(first_file(server)).unwrap();
    damage(&mut bytes);
    fs::write(first_file(server), bytes).unwrap();
    let mut client = connect(server);
    client.send(command);
    if let Some(reply) = client.try_next() {
        assert!(reply.starts_with('-'), "{command:?}: {reply:.100}");
    }
}

fn recovers(damage: fn(&mut Vec<u8>), cause: &str, command: &[&str]) {
    let mut server = Server::start(&[SPILL, "--listen", &free_address()]);
    store_cold(&server, KEYS);
    read_damaged(&server, damage, command);
    server.next_line().expect("the server restarts");
    check(&server, 0..KEYS);
    let log = server.kill().stderr;
    for part in [first_file(&server).to_str().unwrap(), cause, "recovers the value"] {
        assert!(log.contains(part), "{log}");
    }
}

#[test]
fn a_read_detects_a_flipped_bit() {
    recovers(|bytes| bytes[100] ^= 1, "wrong checksum", &["GET", "0"]);
}

#[test]
fn a_write_detects_the_record_of_another_key() {
    let misplace = |bytes: &mut Vec<u8>| bytes.rotate_left(VALUE_BYTES.next_multiple_of(4096));
    recovers(misplace, "wrong checksum", &["SETRANGE", "0", "0", "0"]);
}

#[test]
fn a_script_detects_a_truncated_file() {
    recovers(Vec::clear, "truncated", &SCRIPT);
}

#[test]
fn a_snapshot_detects_a_zeroed_file() {
    recovers(|bytes| bytes.fill(0), "wrong checksum", &["SAVE"]);
}

#[test]
fn a_short_value_needs_no_reader_thread() {
    let mut server = Server::start(&[SPILL]);
    ask(&mut connect(&server), "SET short value");
    store_cold(&server, KEYS);
    assert_eq!(ask(&mut connect(&server), "GET short"), "$5 value");
    let mut threads = fs::read_dir(format!("/proc/{}/task", server.pid())).unwrap().flatten();
    let has_read = threads.any(|thread| {
        let read = |name| fs::read_to_string(thread.path().join(name)).unwrap_or_default();
        // The C library reads a few bytes from /sys in some threads.
        let bytes = read("io").split_whitespace().nth(1).and_then(|it| it.parse().ok());
        read("comm").contains("kvorum-fetch") && bytes >= Some(4096_u64)
    });
    assert_eq!(has_read, server.terminate().stderr.contains("cannot use io_uring"));
}

#[test]
fn threads_take_over_when_io_uring_fails() {
    if !strace::is_allowed() {
        return;
    }
    for fault in ["error=EAGAIN", "retval=0"] {
        let mut server = Server::start(&[SPILL]);
        ask(&mut connect(&server), "MSET a value b value");
        store_cold(&server, KEYS);
        let failing = Strace::inject(server.pid(), "io_uring_enter", fault);
        for read in ["GET a", "GET b"] {
            assert_eq!(ask(&mut connect(&server), read), "$5 value");
        }
        failing.detach();
        let log = server.terminate().stderr;
        let denial = log.lines().find(|line| line.contains("cannot use io_uring"));
        if crate::support::is_allowed(denial.map_or(Ok(()), |line| Err(line.to_owned()))) {
            assert_eq!(log.matches("io_uring has failed").count(), 1, "{log}");
        }
    }
}

/// A thread repeats the failed read of the ring.
#[test]
fn damage_of_a_short_value_is_detected() {
    for damage in [Vec::clear, |bytes: &mut Vec<u8>| bytes[0] ^= 1] {
        let mut server = Server::start(&[SPILL, "--listen", &free_address()]);
        ask(&mut connect(&server), "SET short value");
        store_cold(&server, KEYS);
        read_damaged(&server, damage, &["GET", "short"]);
        server.next_line().expect("the server restarts");
        assert_eq!(ask(&mut connect(&server), "GET short"), "$5 value");
    }
}

#[test]
fn deleted_files_stay_readable() {
    let mut server = Server::start(&[SPILL]);
    store_cold(&server, KEYS);
    fs::remove_dir_all(server.data().join("values")).unwrap();
    store(&server, KEYS..5 * KEYS);
    let mut client = connect(&server);
    until("the directory exists again", || {
        assert_eq!(ask(&mut client, "PING"), "+PONG");
        server.data().join("values").exists().then_some(())
    });
    check(&server, 0..5 * KEYS);
    assert_eq!(server.terminate().code, Some(0));
}

/// Stalls the I/O of the first value file, calls `cause`, and waits until so many calls have begun.
fn stall(server: &Server, calls: usize, cause: impl FnOnce()) -> Strace {
    let record = NamedTempFile::new().unwrap();
    let strace = Strace::stall_file(server.pid(), &first_file(server), record.path());
    cause();
    until("the calls have begun", || (strace::count(record.path()) >= calls).then_some(()));
    strace
}

#[test]
fn a_kill_during_a_compaction_loses_nothing() {
    if !strace::is_allowed() {
        return;
    }
    let (mut server, keys) = (Server::start(&[SPILL]), 50);
    store_cold(&server, keys);
    let deleted: Vec<_> = (0..keys).filter(|key| key % 10 > 0).map(|key| key.to_string()).collect();
    let stalled = stall(&server, 1, || {
        assert_eq!(ask(&mut connect(&server), &format!("DEL {}", deleted.join(" "))), ":45");
    });
    store(&server, keys..=keys);
    server.kill_in_the_middle_of(stalled);
    server.start_again();
    check(&server, (0..=keys).step_by(10));
    assert_eq!(ask(&mut connect(&server), "DBSIZE"), ":6");
}

/// Keeps the stall that `begin` returns for ten election timeouts of a leader, and calls
/// `meanwhile` before it ends. Returns the reply to the stalled command.
fn stall_leader<S>(
    begin: impl FnOnce(&Server, &mut Resp) -> S,
    meanwhile: impl FnOnce(&Server),
) -> String {
    let flags = [SPILL, "--election-timeout-ms=1000", "--quorum-timeout-ms=60000"];
    let cluster = Cluster::start_with(3, 0, &flags);
    let leader = cluster.node(cluster.leader());
    let (term, mut client) = (leader.status("term"), connect(leader));
    let (stalled, start) = (begin(leader, &mut client), Instant::now());
    until("the timeouts have passed", || (start.elapsed() > Duration::from_secs(10)).then_some(()));
    meanwhile(leader);
    drop(stalled);
    let reply = client.next();
    check(leader, 0..KEYS);
    cluster.running().for_each(|id| assert_eq!(cluster.node(id).status("term"), term));
    reply
}

mod slow {
    use super::*;

    #[test]
    fn damage_at_the_leader_loses_no_write_and_repeats_none() {
        for (command, runs) in [(&["GET", "0"][..], "$-1"), (&SCRIPT, "$1 1")] {
            let mut cluster = Cluster::start_with(3, 0, &[SPILL, "--election-timeout-ms=1000"]);
            let leader = cluster.leader();
            store_cold(cluster.node(leader), KEYS);
            read_damaged(cluster.node(leader), Vec::clear, command);
            cluster.wait_for_restart(leader);
            cluster.wait_until_applied(&[1, 2, 3]);
            for node in cluster.running().map(|id| cluster.node(id)) {
                check(node, 0..KEYS);
                assert_eq!(ask(&mut connect(node), "GET runs"), runs);
            }
        }
    }

    #[test]
    fn any_restart_may_change_the_setting_and_deletes_leftover_files() {
        let data = tempfile::tempdir().unwrap();
        let (values, mut keys) = (data.path().join("values"), 0);
        for (flags, added) in [(&[][..], 300), (&[LIMIT], KEYS), (&[SPILL], KEYS), (&[], 0)] {
            let mut server = Server::start_in(data.path(), flags);
            assert!(!values.join("empty.values").exists());
            check(&server, 0..keys);
            if flags == [LIMIT] {
                assert_eq!(ask(&mut connect(&server), "SAVE"), "+OK");
            }
            store(&server, keys..keys + added);
            keys += added;
            server.kill();
            fs::create_dir_all(&values).unwrap();
            fs::write(first_file(&server), value(usize::MAX)).unwrap();
            fs::write(values.join("empty.values"), "").unwrap();
            symlink("missing", values.join("link.values")).expect("the last one is deleted");
        }
    }

    #[test]
    fn a_full_disk_refuses_writes_but_allows_restarts_and_deletions() {
        if !disk::is_allowed() {
            return;
        }
        // These values almost fill the limit.
        const RESIDENT_KEYS: usize = 224;
        let disk = SmallDisk::new(160);
        let ballast = disk.fill();
        // If the server happens to measure the disk first, it refuses writes before a file write
        // fails.
        let attempt = |_| {
            let mut server = Server::start(&[LIMIT]);
            store(&server, 0..RESIDENT_KEYS);
            symlink(disk.path(), server.data().join("values")).unwrap();
            let mut client = connect(&server);
            let mut replies = (RESIDENT_KEYS..1000).map(|key| (key, set(&mut client, key)));
            let (keys, refusal) =
                replies.find(|(_, reply)| reply != "+OK ").expect("the memory is bounded");
            assert!(refusal.contains("full"), "{refusal}");
            check(&server, 0..keys);
            let log = server.kill().stderr;
            log.contains("cannot write").then_some((server, keys, log))
        };
        let (mut server, keys, log) = (0..20).find_map(attempt).expect("a file write fails");
        let message = format!("cannot write the value file {}", first_file(&server).display());
        assert_eq!(log.matches(&message).count(), 1, "{log}");

        // The first start replays the log, and the second loads a snapshot.
        server.start_again();
        assert_eq!(ask(&mut connect(&server), "SAVE"), "+OK");
        server.kill();
        server.start_again();
        let mut client = connect(&server);
        assert_eq!(ask(&mut client, &format!("DEL 0 {keys}")), ":1");

        drop(ballast);
        until("writes succeed again", || (set(&mut client, keys) == "+OK ").then_some(()));
        check(&server, 1..=keys);
    }

    #[test]
    fn keys_that_fill_the_limit_cause_refusals_until_some_are_deleted() {
        let mut server = Server::start(&[LIMIT]);
        let names =
            |batch: usize| (0..200).map(move |key| format!("{batch}:{key}{}", "k".repeat(999)));
        let run = |server: &Server, command: &str, batch| {
            let (mut client, names): (_, Vec<_>) = (connect(server), names(batch).collect());
            let pairs = names.iter().flat_map(|name| [name.as_str(), "v"]);
            client.send(&[command].into_iter().chain(pairs).collect::<Vec<_>>());
            client.next()
        };
        store(&server, 0..KEYS);
        let mut replies = (0..200).map(|batch| (batch, run(&server, "MSET", batch)));
        let (batches, refusal) =
            replies.find(|(_, it)| it != "+OK ").expect("the memory is bounded");
        assert!(refusal.starts_with("-OOM") && refusal.contains("--resident-max"), "{refusal}");

        server.kill();
        server.start_again();
        check(&server, 0..KEYS);
        assert_eq!(ask(&mut connect(&server), "DBSIZE"), format!(":{}", KEYS + 200 * batches));
        (0..batches / 2).for_each(|batch| assert_eq!(run(&server, "DEL", batch), ":200 "));
        until("writes succeed again", || (run(&server, "MSET", 0) == "+OK ").then_some(()));
    }

    #[test]
    fn a_stalled_disk_delays_only_the_clients_of_cold_values() {
        if !strace::is_allowed() {
            return;
        }
        let begin = |leader: &Server, client: &mut Resp| {
            store_cold(leader, KEYS);
            stall(leader, 2, || {
                client.send(&["GETEX", "1", "EX", "1000"]);
                store(leader, KEYS..=KEYS);
            })
        };
        let reply = stall_leader(begin, |leader| {
            store(leader, 2..3);
            check(leader, [2, KEYS].into_iter());
        });
        assert!(reply.contains(&value(1)), "{reply:.100}");
    }

    #[test]
    fn a_stalled_read_in_a_script_causes_no_election() {
        if strace::is_allowed() {
            let begin = |leader: &Server, client: &mut Resp| {
                store_cold(leader, KEYS);
                stall(leader, 1, || client.send(&SCRIPT))
            };
            assert_eq!(stall_leader(begin, |_| {}), format!(":{VALUE_BYTES} "));
        }
    }

    #[test]
    fn a_stalled_write_in_a_script_causes_no_election() {
        if !strace::is_allowed() {
            return;
        }
        let script =
            "for key = 1, 50 do redis.call('setrange', 'big' .. key, 1e6, 'v') end return 1";
        let begin = |leader: &Server, client: &mut Resp| {
            store_cold(leader, KEYS);
            let stalled = stall(leader, 1, || store(leader, KEYS..=KEYS));
            client.send(&["EVAL", script, "0"]);
            stalled
        };
        assert_eq!(stall_leader(begin, |_| {}), ":1 ");
    }

    /// The reads outnumber the queue of the device, for which the reactor must not wait.
    #[test]
    fn a_stalled_device_delays_only_the_readers_of_its_short_values() {
        if !disk::is_allowed() {
            return;
        }
        let (device, keys) = (StallingDisk::new(160), 0..300);
        let begin = |leader: &Server, client: &mut Resp| {
            symlink(device.disk.path(), leader.data().join("values")).unwrap();
            let pairs = String::from_iter(keys.clone().map(|key| format!(" s{key} {key:0100}")));
            assert_eq!(ask(client, &format!("MSET{pairs}")), "+OK");
            store_cold(leader, KEYS);
            let stalled = device.stall();
            let mut readers = Vec::from_iter(keys.map(|key| (connect(leader), format!("s{key}"))));
            readers.iter_mut().for_each(|(reader, key)| reader.send(&["GET", key]));
            client.send(&["GET", "s7"]);
            (stalled, readers)
        };
        let reply = stall_leader(begin, |leader| {
            store(leader, KEYS..=KEYS);
            check(leader, KEYS..=KEYS);
            assert!(device.in_flight().0 > 0, "the reads are still stalled");
        });
        assert_eq!(reply, format!("$100 {:0100} ", 7));
    }
}
