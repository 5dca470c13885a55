//! Crashes under load, and a failing, full or stalled disk. These tests need root (or
//! CAP_SYS_PTRACE, and CAP_SYS_ADMIN to mount), strace and e2fsprogs, and fail with an explanation
//! without them.

use std::collections::HashMap;
use std::fs;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::{self, ScopedJoinHandle};
use std::time::{Duration, Instant};

use kvorum::client::{Connection, ConnectionError, Reason, Reply};
use kvorum_protocol::binary::RequestHead;
use kvorum_protocol::{Command, Op, Read, Request};
use rustix::fs::FallocateFlags;

use crate::support::client::Text;
use crate::support::disk::{self, SmallDisk};
use crate::support::resp::{Resp, ask};
use crate::support::server::{Server, kvorum};
use crate::support::strace::{self, DISK_SYNCS, DISK_WRITES, Strace};
use crate::support::{deadline, until};

/// Requests in flight on each connection of a load.
const DEPTH: usize = 32;

/// How long clients wait for the last replies of a paused server.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(50);

/// One client's record of its private keys, whose values increase.
#[derive(Default)]
struct Known {
    acknowledged: HashMap<u64, u64>,
    /// The last value sent, acknowledged or not.
    sent: HashMap<u64, u64>,
}

impl Known {
    /// Writes with `DEPTH` requests in flight until the server is gone, or `last_call` has come and
    /// no more answers do.
    fn write(&mut self, address: &str, client: u64, last_call: &AtomicBool) {
        let Ok(mut connection) = Connection::open(address, deadline()) else { return };
        let mut in_flight = HashMap::new();
        let mut n = 0;
        loop {
            while in_flight.len() < DEPTH && !last_call.load(Relaxed) {
                n += 1;
                let key = n % 100;
                let value = self.sent.get(&key).copied().unwrap_or(0) + 1;
                let (name, text) = (format!("c{client}k{key}"), value.to_string());
                let op = Op::Set { key: name.as_bytes(), value: text.as_bytes() };
                let request = Request::Write(Command::new(op));
                self.sent.insert(key, value);
                match connection.send(RequestHead::default(), &request, deadline()) {
                    Ok(id) => in_flight.insert(id, (key, value)),
                    Err(_) => return,
                };
            }
            match connection.receive(Instant::now() + DRAIN_TIMEOUT) {
                Ok((id, Reply::Written { .. })) => {
                    let (key, value) = in_flight.remove(&id).expect("an answer to a request");
                    let acknowledged = self.acknowledged.entry(key).or_default();
                    *acknowledged = value.max(*acknowledged);
                }
                Ok((_, other)) => panic!("a write was answered with {other:?}"),
                Err(ConnectionError::Lost { reason: Reason::Deadline, .. })
                    if !last_call.load(Relaxed) => {}
                Err(_) => return,
            }
        }
    }

    /// Asserts that each key has its acknowledged value, or one that was sent later.
    fn check(&self, address: &str, client: u64) {
        let mut connection = Connection::open(address, deadline()).unwrap();
        for (key, sent) in &self.sent {
            let acknowledged = self.acknowledged.get(key).copied().unwrap_or(0);
            let name = format!("c{client}k{key}");
            let request = Request::Read(Read::Get(name.as_bytes()));
            let found = match connection.call(RequestHead::default(), &request, deadline()) {
                Ok(Reply::Value { value, .. }) => {
                    String::from_utf8(value).unwrap().parse().unwrap()
                }
                Ok(Reply::NotFound) => 0,
                other => panic!("a read was answered with {other:?}"),
            };
            assert!(
                (acknowledged..=*sent).contains(&found),
                "{name}: {found} was found, {acknowledged} acknowledged, {sent} sent"
            );
        }
    }
}

/// The clients of a load, while they write.
struct Clients<'scope> {
    threads: Vec<ScopedJoinHandle<'scope, ()>>,
    last_call: &'scope AtomicBool,
}

impl Clients<'_> {
    /// Kills the server after the clients have read all its replies. Otherwise closing a socket
    /// with unread requests would reset the connection, and discard the latest acknowledgements.
    fn kill(self, server: &mut Server) {
        server.pause();
        self.last_call.store(true, Relaxed);
        for thread in self.threads {
            thread.join().expect("a client failed");
        }
        server.kill();
    }
}

/// Runs `disturb`, which must stop the server, under load. Then restarts the server, and checks the
/// acknowledged writes.
fn load(
    server: &mut Server,
    known: &mut [Known],
    disturb: impl for<'scope> FnOnce(&mut Server, Clients<'scope>),
) {
    let address = server.address().to_owned();
    let last_call = AtomicBool::new(false);
    thread::scope(|scope| {
        let (address, last_call) = (&address, &last_call);
        let threads = (0..)
            .zip(&mut *known)
            .map(|(client, known)| scope.spawn(move || known.write(address, client, last_call)))
            .collect();
        let victim = Victim(server);
        disturb(victim.0, Clients { threads, last_call });
    });
    server.start_again();
    for (client, known) in (0..).zip(&*known) {
        known.check(server.address(), client);
    }
}

/// Kills the server on drop, so that the clients of a failed test stop.
struct Victim<'a>(&'a mut Server);

impl Drop for Victim<'_> {
    fn drop(&mut self) {
        self.0.ensure_killed();
    }
}

fn four_clients() -> [Known; 4] {
    Default::default()
}

#[test]
fn terminate_under_load_exits_0_and_loses_nothing() {
    let mut server = Server::start(&[]);
    let mut known = four_clients();
    let before = server.status_number("last");
    load(&mut server, &mut known, |server, _| {
        server.wait_for_status("last", |last| last > before + 1000);
        assert_eq!(server.terminate().code, Some(0));
    });
}

#[test]
fn a_sole_voter_refuses_a_segment_from_before_its_last_stop() {
    let (mut server, copy) = (Server::start(&[]), tempfile::NamedTempFile::new().unwrap());
    let segment = server.data().join("segment-0000000000000001.log");
    for (value, from, to) in [("old", &*segment, copy.path()), ("new", copy.path(), &*segment)] {
        assert_eq!(ask(&mut Resp::connect(server.address()), &format!("SET k {value}")), "+OK");
        server.terminate();
        std::fs::copy(from, to).unwrap();
        if value == "old" {
            server.start_again();
        }
    }
    let exit = Server::try_start(server.data(), &[]).err().expect("it is refused");
    assert!(exit.error_line().contains("last-stop: the log ends at index"), "{}", exit.stderr);
    let repair = kvorum().args(["repair", "--data"]).arg(server.data()).output().unwrap();
    assert!(String::from_utf8_lossy(&repair.stderr).contains("last-stop: the log"), "{repair:?}");
    std::fs::remove_file(server.data().join("last-stop")).unwrap();
    server.start_again();
    assert_eq!(ask(&mut Resp::connect(server.address()), "GET k"), "$3 old");
}

/// A failed sync may have lost the pages; a second one would not notice.
fn fail_disk_under_load(calls: &str, error: &str) {
    if !strace::is_allowed() {
        return;
    }
    let mut server = Server::start(&[]);
    let mut known = four_clients();
    for when in [1, 2, 17] {
        let before = server.status_number("last");
        load(&mut server, &mut known, |server, _| {
            server.wait_for_status("last", |last| last > before + 100);
            let what = format!("error={error}:when={when}+");
            let strace = Strace::inject(server.pid(), calls, &what);
            let exit = server.wait();
            drop(strace);
            assert_eq!(exit.code, Some(1), "{exit:?}");
            let words = exit.error_line();
            assert!(words.contains(server.data().to_str().unwrap()), "names no file: {words}");
            assert!(words.contains("check the disk"), "does not say what to do: {words}");
        });
    }
}

/// Writes that were acknowledged without a sync may be lost.
#[test]
fn a_failed_final_sync_fails_the_shutdown() {
    if !strace::is_allowed() {
        return;
    }
    let mut server = Server::start(&["--fsync", "never"]);
    assert_eq!(server.text().ask("SET k v"), "OK");
    let strace = Strace::inject(server.pid(), DISK_SYNCS, "error=EIO:when=1+");
    let exit = server.terminate();
    drop(strace);
    assert_eq!(exit.code, Some(1), "{exit:?}");
    let words = exit.error_line();
    assert!(words.contains(server.data().to_str().unwrap()), "names no file: {words}");
}

#[test]
fn a_sync_that_stalls_holds_back_writes_only() {
    if !strace::is_allowed() {
        return;
    }
    let mut server = Server::start(&[]);
    let mut client = server.text();
    assert_eq!(client.ask("SET k old"), "OK");
    let stuck = Strace::inject(server.pid(), DISK_SYNCS, "delay_enter=600000000");
    let mut writers: Vec<Text> = (0..4).map(|_| server.text()).collect();
    for (n, writer) in writers.iter_mut().enumerate() {
        writer.send(&format!("SET w{n} v"));
    }
    for _ in 0..50 {
        assert_eq!(client.ask("GET k"), "VALUE old");
        assert_eq!(server.text().ask("PING"), "PONG");
    }
    assert!(writers.iter_mut().all(|writer| !writer.raw().has_reply()));
    stuck.detach();
    for writer in &mut writers {
        assert_eq!(writer.reply(), "OK");
    }
    assert_eq!(server.terminate().code, Some(0));
}

#[test]
fn a_full_disk_refuses_writes_until_there_is_space() {
    if !disk::is_allowed() {
        return;
    }
    let disk = SmallDisk::new(256);
    let data = disk.path().join("data");
    let mut server = Server::start_in(&data, &[]);
    let mut client = server.text();
    assert_eq!(client.ask("SET first v"), "OK");
    let ballast = disk.fill();
    let value = "v".repeat(1 << 20);
    let mut stored = 0;
    let refusal = loop {
        let reply = client.ask(&format!("SET k{stored} {value}"));
        if reply != "OK" {
            break reply;
        }
        stored += 1;
        assert!(stored < 2000, "more was stored than the disk has room for");
    };
    assert!(refusal.starts_with("ERROR DISK_FULL "), "{refusal}");
    assert_eq!(client.ask("GET first"), "VALUE v");
    assert_eq!(client.ask(&format!("GET k{stored}")), "NOT_FOUND");
    // The ballast may leave a limit below one such value. Its refusal does not mean a full store.
    if refusal.contains("the write alone exceeds") {
        let is_refused = |n: &usize| client.ask(&format!("SET s{n} {}", &value[..4096])) != "OK";
        assert!((0..2000).find(is_refused).is_some(), "smaller values reach the limit");
    }
    until("the node reports it", || server.text().ask("STATUS").find("disk_limit"));
    drop(ballast);
    let deadline = deadline();
    loop {
        let reply = client.ask(&format!("SET again {value}"));
        if reply == "OK" {
            break;
        }
        assert!(reply.starts_with("ERROR DISK_FULL "), "{reply}");
        assert!(Instant::now() < deadline, "space came back, writes did not");
    }
    let log = server.kill().stderr;
    assert!(log.contains("free space on the disks"), "{log}");
    server.start_again();
    let mut client = server.text();
    assert_eq!(client.ask("GET first"), "VALUE v");
    assert_eq!(client.ask("GET again"), format!("VALUE {value}"));
    for n in 0..stored {
        assert_eq!(client.ask(&format!("GET k{n}")), format!("VALUE {value}"));
    }
    assert_eq!(client.ask(&format!("GET k{stored}")), "NOT_FOUND");
    server.terminate();
}

#[test]
fn a_disk_too_small_for_a_log_is_refused_at_startup() {
    if !disk::is_allowed() {
        return;
    }
    let disk = SmallDisk::new(32);
    let ballast = disk.fill();
    let data = disk.path().join("data");
    let exit = Server::try_start(&data, &[]).err().expect("there is no room to serve");
    assert_eq!(exit.code, Some(1), "{exit:?}");
    let words = exit.error_line();
    assert!(words.contains(data.to_str().unwrap()), "{words}");
    assert!(words.contains("free disk space"), "{words}");
    drop(ballast);
}

/// Neither a busy loop nor an exit, and the log can still open its files.
#[test]
fn few_file_descriptors_limit_the_connections_and_not_the_log() {
    let server = Server::start_with_descriptors(128, &[]);
    let mut old = server.text();
    assert_eq!(old.ask("SET k v"), "OK");
    let mut crowd: Vec<_> = (0..200).map(|_| server.raw()).collect();
    let mut served = 0;
    for client in &mut crowd {
        client.send_if_possible(b"PING\n");
        match client.line() {
            Some(line) if line == "PONG" => served += 1,
            Some(line) => assert!(line.starts_with("ERROR BUSY "), "{line}"),
            None => {}
        }
    }
    assert!((1..128).contains(&served), "{served} of 200 were served");
    // Enough for several new segments of the log.
    let value = "v".repeat(1 << 20);
    for n in 0..40 {
        assert_eq!(old.ask(&format!("SET big{n} {value}")), "OK");
    }
    drop(crowd);
    let deadline = deadline();
    loop {
        let mut client = server.raw();
        client.send_if_possible(b"PING\n");
        match client.line() {
            Some(line) if line == "PONG" => break,
            reply => assert!(Instant::now() < deadline, "still refused: {reply:?}"),
        }
    }
}

mod slow {
    use super::*;

    #[test]
    fn repeated_kills_under_load_keep_acknowledged_writes() {
        let mut server = Server::start(&[]);
        let mut known = four_clients();
        for round in 1..=20_u64 {
            let before = server.status_number("last");
            load(&mut server, &mut known, |server, clients| {
                // The count varies, so that the crash hits a different point each time.
                server.wait_for_status("last", |last| last > before + round * 97);
                clients.kill(server);
            });
        }
        assert!(known.iter().all(|known| !known.acknowledged.is_empty()), "nothing was tested");
    }

    /// A snapshot is nearly always being written, renamed or used for compaction.
    #[test]
    fn kills_during_snapshots_keep_acknowledged_writes() {
        let mut server = Server::start(&["--snapshot-log-bytes-min", "64kb"]);
        let mut known = four_clients();
        for round in 1..=12_u64 {
            let before = server.status_number("snapshot");
            load(&mut server, &mut known, |server, clients| {
                server.wait_for_status("snapshot", |snapshot| snapshot > before + round * 61);
                clients.kill(server);
            });
        }
        assert!(server.status_number("log_from") > 1, "the log was never given up");
    }

    #[test]
    fn kill_under_load_keeps_acknowledged_writes_without_fsync_too() {
        for fsync in ["never", "5"] {
            let mut server = Server::start(&["--fsync", fsync]);
            let mut known = four_clients();
            // Unsynced writes survive a process crash in the page cache.
            for _ in 0..3 {
                let before = server.status_number("last");
                load(&mut server, &mut known, |server, clients| {
                    server.wait_for_status("last", |last| last > before + 2000);
                    clients.kill(server);
                });
            }
        }
    }

    #[test]
    fn a_sync_error_stops_the_node() {
        fail_disk_under_load(DISK_SYNCS, "EIO");
    }

    #[test]
    fn a_write_error_stops_the_node() {
        fail_disk_under_load(DISK_WRITES, "EIO");
    }

    #[test]
    fn a_long_segment_is_freed_before_the_log_takes_the_space_of_its_snapshot() {
        if !disk::is_allowed() {
            return;
        }
        let disk = SmallDisk::new(760);
        let volume = rustix::fs::statvfs(disk.path()).unwrap();
        let data = disk.path().join("data");
        let server = Server::start_in(&data, &[]);
        let (mut client, value) = (Resp::connect(server.address()), "v".repeat(1 << 19));
        let write = |client: &mut Resp, keys: u32| {
            for key in 0..keys {
                assert_eq!(client.ask(&["SET", &key.to_string(), &value]), ["+OK "]);
            }
        };
        let has_long_segment = || {
            let files = fs::read_dir(&data).unwrap().filter_map(Result::ok);
            let mut segments = files.filter(|it| it.path().extension() == Some("log".as_ref()));
            segments.any(|it| it.metadata().is_ok_and(|it| it.len() > 62 << 20))
        };
        write(&mut client, 200);
        assert_eq!(client.ask(&["SAVE"]), ["+OK "]);
        // The log holds this value, but the data does not.
        assert_eq!(client.ask(&["SETNX", "0", &"v".repeat(62 << 20)]), [":0 "]);
        assert_eq!(client.ask(&["SAVE"]), ["+OK "]);
        // These writes seal its segment, whose end no snapshot covers.
        write(&mut client, 46);
        assert!(has_long_segment());
        until("the older snapshot is deleted", || {
            let used = volume.f_bavail - rustix::fs::statvfs(disk.path()).unwrap().f_bavail;
            (used * volume.f_frsize < 260 << 20).then_some(())
        });
        // Leave the space for a snapshot, but not for the log's usual growth before it.
        let ballast = fs::File::create(disk.path().join("ballast")).unwrap();
        let bytes = volume.f_bavail * volume.f_frsize - (320 << 20);
        rustix::fs::fallocate(&ballast, FallocateFlags::empty(), 0, bytes).unwrap();
        until("the long segment is dropped", || (!has_long_segment()).then_some(()));
        write(&mut client, 200);
    }

    /// The command exceeds the segments of a new log. If it were admitted, it would wait for space
    /// and block all later writes and votes.
    #[test]
    fn a_command_whose_segment_does_not_fit_on_the_disk_is_refused() {
        if !disk::is_allowed() {
            return;
        }
        let disk = SmallDisk::new(128);
        let data = disk.path().join("data");
        // On a slow disk, the command's segment takes longer than the default timeout.
        let flags = ["--value-bytes-max=1000", "--quorum-timeout-ms=60000"];
        let mut server = Server::start_in(&data, &flags);
        let mut client = Resp::connect(server.address());
        until("the next segment is made", || {
            data.join("segment-0000000000000002.log").metadata().ok()
        });
        until("the reserve is made", || {
            data.join("reserve").metadata().ok().filter(|it| it.len() > 0)
        });
        let ballast = disk.fill();
        let keys: Vec<String> = (0..500_000).map(|number| format!("user:{number:022}")).collect();
        let pairs = keys.iter().flat_map(|key| [key, "v"]);
        let mset: Vec<&str> = std::iter::once("MSET").chain(pairs).collect();
        let refusal = client.ask(&mset).concat();
        assert!(refusal.starts_with("-MISCONF "), "{refusal}");
        assert_eq!(client.ask(&["SET", "small", "v"]), ["+OK "]);
        assert_eq!(client.ask(&["DBSIZE"]), [":1 "]);
        drop(ballast);
        until("space is found again", || {
            let reply = client.ask(&mset).concat();
            let keys = if reply == "+OK " { ":500001 " } else { ":1 " };
            assert_eq!(client.ask(&["DBSIZE"]), [keys], "after {reply}");
            (reply == "+OK ").then_some(())
        });
        server.kill();
        server.start_again();
        assert_eq!(Resp::connect(server.address()).ask(&["DBSIZE"]), [":500001 "]);
    }
}
