//! Produces the conditions of a member on one node of three, and checks each report.

use std::fs::{self, Permissions};
use std::net::TcpStream;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::process::Command;
use std::time::Duration;

use kvorum_core::conditions::{Condition, Conditions, Serves};

use crate::support::bucket::{Bucket, Fault};
use crate::support::client::Raw;
use crate::support::cluster::{Cluster, Place};
use crate::support::disk::{self, SmallDisk};
use crate::support::http::{get, metric, try_send};
use crate::support::machines::Machines;
use crate::support::ports::free_address;
use crate::support::process::{Process, Run as _, succeeds};
use crate::support::relay::Relay;
use crate::support::resp::{Resp, ask};
use crate::support::server::kvorum;
use crate::support::{poll, tool, until};

/// Makes one test for each row of the table, which calls the function of the same name. A row
/// without a function does not compile.
macro_rules! rows {
    ($($condition:ident => $name:ident,)*) => {
        const _: fn(Condition) = |condition| match condition { $(Condition::$condition => {})* };

        mod row {
            mod long {
                $(#[test]
                fn $name() {
                    crate::conditions::$name(crate::conditions::Condition::$condition);
                })*
            }
        }
    };
}

rows! {
    LogDiskFull => log_disk_full,
    LogDiskStalled => log_disk_stalled,
    ValueDiskFull => value_disk_full,
    ValueDiskStalled => value_disk_stalled,
    ArchiveFailing => archive_failing,
    ArchiveStalled => archive_stalled,
    ArchiveGrowing => archive_growing,
    IndexesLarge => indexes_large,
    MemoryFull => memory_full,
    FloorFull => floor_full,
    IndexPaused => index_paused,
    DiskLimit => disk_limit,
    DiskTooSmall => disk_too_small,
    SecretDiffers => secret_differs,
    SettingsDiffer => settings_differ,
    NoLeader => no_leader,
    NoData => no_data,
    Behind => behind,
    Outdated => outdated,
    NotFormed => not_formed,
    Leaving => leaving,
    CommitStalled => commit_stalled,
    ReplicationPaused => replication_paused,
    ForwardingStalled => forwarding_stalled,
    AwaitingVoters => awaiting_voters,
    NoInodes => no_inodes,
}

/// Three nodes with the ports of all protocols. Node 1 is the one that gets a condition.
struct Ward {
    cluster: Cluster,
    http: String,
    memcached: String,
    consul: String,
    etcd: String,
}

impl Ward {
    /// Configures the nodes. `own` are further flags of node 1, and `others` those of the rest.
    fn prepare(own: &[&str], others: &[&str]) -> Ward {
        Ward::prepare_at(Place::free, own, others)
    }

    fn prepare_at(place: impl Fn() -> Place, own: &[&str], others: &[&str]) -> Ward {
        let mut places = Vec::from_iter((0..3).map(|_| place()));
        let mut ports = Vec::new();
        for (place, flags) in places.iter_mut().zip([own, others, others]) {
            place.arguments.push("--consul-database=0".into());
            ports.push(["http", "memcached", "consul", "etcd"].map(|port| {
                let address = free_address();
                place.arguments.push(format!("--{port}-listen={address}"));
                address
            }));
            place.arguments.extend(flags.iter().map(|flag| (*flag).to_owned()));
            if !flags.iter().any(|flag| flag.starts_with("--quorum-timeout-ms")) {
                place.arguments.push("--quorum-timeout-ms=2000".into());
            }
        }
        let [http, memcached, consul, etcd] = ports.swap_remove(0);
        let cluster = Cluster::prepare_at(places, 3, &[]);
        Ward { cluster, http, memcached, consul, etcd }
    }

    /// Starts the nodes, and makes node 1 the leader.
    fn start(mut self) -> Ward {
        (1..=3).for_each(|id| self.cluster.start_node(id));
        until("node 1 is the leader", || {
            kvorum().args(["transfer", "--to=1", "-u", &self.cluster.servers()]).run();
            (self.cluster.leader() == 1).then_some(())
        });
        self
    }

    fn conditions(&self) -> Conditions {
        let line = self.cluster.text(1).ask("STATUS");
        Conditions::parse(
            line.split(' ').find_map(|it| it.strip_prefix("conditions=")).unwrap_or(""),
        )
    }

    /// Writes large values through node 2 until node 1 has a condition.
    fn write_until(&self, condition: Condition) {
        let (mut client, value, mut count) = (self.resp(2), "v".repeat(500_000), 0);
        // With more data, the node would stop before its log is full.
        let keys = if condition == Condition::LogDiskFull { 1 } else { 100 };
        until(condition.row().name, || {
            count += 1;
            ask(&mut client, &format!("SET large{} {value}", count % keys));
            self.conditions().has(condition).then_some(())
        });
    }

    fn resp(&self, id: usize) -> Resp {
        Resp::connect(self.cluster.address(id))
    }

    /// Returns the first line of a reply, or `None` if the Memcached port refuses the connection.
    fn ask_memcached(&self, line: &str) -> Option<String> {
        TcpStream::connect(&self.memcached).ok()?;
        let mut client = Raw::connect(&self.memcached);
        client.send(format!("{line}\r\n").as_bytes());
        Some(client.line().unwrap())
    }

    /// Returns the HTTP status of a read at the etcd port.
    fn ask_etcd(&self, is_serializable: bool) -> u16 {
        let body = format!(r#"{{"key":"a2V5","serializable":{is_serializable}}}"#);
        let head = "POST /v3/kv/range HTTP/1.1\r\nHost: etcd\r\n";
        until("etcd's port responds", || try_send(&self.etcd, head, &body)).status
    }

    /// Waits for a condition, and checks that each report and each protocol follows its row.
    fn check(&self, condition: Condition) {
        let row = condition.row();
        until(row.name, || self.conditions().has(condition).then_some(()));
        let gauge = format!("kvorum_condition{{condition=\"{}\"}}", row.name);
        until("the metric", || metric(&self.http, &gauge).filter(|value| *value == 1.0));
        let page = get(&self.http, "/status.json").body;
        assert!(page.contains(&text_of(condition).split(';').next().unwrap()[1..]), "{page}");
        let ready = get(&self.http, "/readyz?verbose").body;
        let mark = if row.serves < Serves::Reads { '-' } else { '+' };
        assert!(
            ready.contains(&format!("[{mark}] {}: {}", row.name, text_of(condition))),
            "{ready}"
        );

        let status = kvorum().args(["status", "--wide", "-u", self.cluster.address(1)]).run();
        assert!(String::from_utf8_lossy(&status.stdout).contains(row.name), "{status:?}");
        let warning = match condition {
            Condition::NoLeader => "no leader".to_owned(),
            Condition::SettingsDiffer => row.remedy.to_owned(),
            // The error takes the place of the remedy.
            Condition::ArchiveFailing | Condition::ArchiveGrowing => format!("{}: ", row.problem),
            _ => text_of(condition),
        };
        assert!(String::from_utf8_lossy(&status.stderr).contains(&warning), "{status:?}");

        if condition == Condition::ForwardingStalled {
            // It sends its clients away for the sake of their writes.
            assert_eq!(self.ask_memcached("version"), None);
        } else if row.serves < Serves::Reads {
            assert_eq!(self.ask_memcached("version"), None);
            assert!(ask(&mut self.resp(1), "GET key").starts_with('-'));
            assert_eq!(get(&self.consul, "/v1/kv/key").status, 500);
            assert_eq!(self.ask_etcd(false), 503);
        } else if row.is_fit {
            assert!(self.ask_memcached("version").is_some());
            assert_eq!(ask(&mut self.resp(1), "EXISTS absent"), ":0");
            assert_eq!(get(&self.consul, "/v1/kv/absent").status, 404);
            assert_eq!(self.ask_etcd(false), 200);
        }
        if row.serves == Serves::Nothing {
            let mut client = self.cluster.text(1);
            assert_eq!(client.ask("QUORUM r=1"), "OK");
            assert!(client.ask("GET key").starts_with("ERROR "));
            assert_eq!(get(&self.consul, "/v1/kv/key?stale").status, 500);
            assert_eq!(self.ask_etcd(true), 503);
            assert!(client.ask("LIST key").starts_with("ERROR "));
        }
    }

    /// Like `check`, for a leader that must step down.
    fn check_handover(&self, condition: Condition) {
        self.check(condition);
        self.cluster.leader_of(&[2, 3]);
        until("the others write", || (ask(&mut self.resp(2), "SET key 1") == "+OK").then_some(()));
        let status = kvorum().args(["status", "-u", &self.cluster.servers()]).run();
        let warning = format!("{}: {condition}", self.cluster.address(1));
        assert!(String::from_utf8_lossy(&status.stderr).contains(&warning), "{status:?}");
        assert_eq!(status.status.code(), Some(1));
        if condition.row().serves >= Serves::Reads {
            let refusal = self.cluster.text(self.cluster.leader_of(&[2, 3])).ask("TRANSFER 1");
            assert!(refusal.contains("cannot lead: the "), "{refusal}");
        }
    }

    /// Waits until the condition has ended, and checks the node's log.
    fn check_end(mut self, condition: Condition) {
        until("the node is healthy", || self.conditions().is_empty().then_some(()));
        until("it serves", || (ask(&mut self.resp(1), "SET key 2") == "+OK").then_some(()));
        // The node may have become `behind` while it was catching up.
        until("it has caught up", || self.conditions().is_empty().then_some(()));
        assert!(self.ask_memcached("version").is_some());
        let (log, name) = (self.cluster.terminate(1).stderr, condition.row().name);
        assert!(log.contains(&format!("condition {name}: {}", text_of(condition))), "{log}");
        assert!(log.contains(&format!("condition {name} has ended")), "{log}");
    }
}

/// Returns the text in the reports, which is more exact than the row for an outdated group.
fn text_of(condition: Condition) -> String {
    match condition {
        Condition::Outdated => "this group runs on older data than its store expects".into(),
        _ => condition.to_string(),
    }
}

/// Starts nodes whose first has its data on a small disk.
fn with_log_disk(flags: &[&str]) -> Option<(Ward, SmallDisk)> {
    let disk = disk::is_allowed().then(|| SmallDisk::new(160))?;
    let mut ward = Ward::prepare(flags, flags);
    ward.cluster.keep_data_in(1, disk.path().join("data"));
    Some((ward.start(), disk))
}

/// Starts nodes whose first has its value files on a small disk.
fn with_value_disk() -> Option<(Ward, SmallDisk)> {
    let disk = disk::is_allowed().then(|| SmallDisk::new(160))?;
    let ward = Ward::prepare(&["--resident-max=16mb"], &[]);
    fs::create_dir(ward.cluster.data(1)).unwrap();
    symlink(disk.path(), ward.cluster.data(1).join("values")).unwrap();
    Some((ward.start(), disk))
}

fn log_disk_full(condition: Condition) {
    let Some((ward, disk)) = with_log_disk(&[]) else { return };
    let ballast = disk.fill();
    ward.write_until(condition);
    ward.check_handover(condition);
    drop(ballast);
    ward.check_end(condition);
}

fn disk_limit(condition: Condition) {
    let Some(disks) = disk::is_allowed().then(|| [100; 2].map(SmallDisk::new)) else { return };
    let mut ward = Ward::prepare(&[], &[]);
    (2..).zip(&disks).for_each(|(id, it)| ward.cluster.keep_data_in(id, it.path().join("data")));
    let ward = ward.start();
    ward.write_until(condition);
    ward.check(condition);
    assert_eq!(ask(&mut ward.resp(1), "FLUSHALL"), "+OK");
    ward.check_end(condition);
}

fn disk_too_small(condition: Condition) {
    let Some(disk) = disk::is_allowed().then(|| SmallDisk::new(100)) else { return };
    let mut ward = Ward::prepare(&[], &[]);
    ward.cluster.keep_data_in(1, disk.path().join("data"));
    let ward = ward.start();
    ward.write_until(condition);
    ward.check_handover(condition);
    assert_eq!(ask(&mut ward.resp(2), "FLUSHALL"), "+OK");
    ward.check_end(condition);
}

mod slow {
    use super::*;

    #[test]
    fn a_member_resumes_by_replacing_a_segment_that_a_large_write_has_enlarged() {
        // On a busy machine, a write of 40 MB takes seconds.
        let Some((ward, disk)) = with_log_disk(&["--quorum-timeout-ms=30000"]) else { return };
        let (mut client, value) = (ward.resp(2), "v".repeat(500_000));
        for key in 0..20 {
            assert_eq!(ask(&mut client, &format!("SET large{key} {value}")), "+OK");
        }
        // The log holds this value, but the data does not.
        let unstored = "v".repeat(40_000_000);
        assert_eq!(ask(&mut client, &format!("SETNX large0 {unstored}")), ":0");
        let has_long_segment = || {
            let files = fs::read_dir(disk.path().join("data")).unwrap();
            files.filter_map(|it| it.ok()?.metadata().ok()).any(|it| it.len() > 40_000_000)
        };
        // A snapshot during the filling would lose its reserve to the ballast.
        assert_eq!(ask(&mut ward.resp(1), "SAVE"), "+OK");
        assert_eq!(ask(&mut client, "SET after snapshot"), "+OK");
        assert!(has_long_segment());
        // Leave the space for a snapshot.
        let placeholder = disk.path().join("placeholder");
        fs::write(&placeholder, vec![0; 11 << 20]).unwrap();
        let _ballast = disk.fill();
        fs::remove_file(placeholder).unwrap();
        until("the segment is dropped", || (!has_long_segment()).then_some(()));
        ward.check_end(Condition::DiskTooSmall);
    }
}

fn no_inodes(condition: Condition) {
    let Some(disk) = disk::is_allowed().then(|| SmallDisk::with_inodes(256, 200)) else { return };
    let mut ward = Ward::prepare(&[], &[]);
    ward.cluster.keep_data_in(1, disk.path().join("data"));
    let ward = ward.start();
    let files = disk.use_up_inodes();
    ward.check(condition);
    drop(files);
    ward.check_end(condition);
}

fn behind(condition: Condition) {
    let Some((ward, disk)) = with_log_disk(&[]) else { return };
    let waiting = Waiting::start(&ward);
    let ballast = disk.fill();
    ward.write_until(Condition::LogDiskFull);
    // This exceeds the rest of the segment. Unlimited writes could outgrow the whole disk.
    let line = format!("SET large {}", "v".repeat(1 << 20));
    for _ in 0..20 {
        until("the others write", || (ask(&mut ward.resp(2), &line) == "+OK").then_some(()));
    }
    ward.check(condition);
    let reason = get(&ward.http, "/readyz").body;
    assert!(reason.contains(Condition::LogDiskFull.row().problem), "{reason}");
    let refusal = ask(&mut ward.resp(1), "SET key 3");
    assert!(refusal.contains("not applied; use another node"), "{refusal}");
    waiting.check_end();
    drop(ballast);
    ward.check_end(condition);
}

/// Clients of node 1 that send no further request.
struct Waiting {
    pooled: Resp,
    worker: Resp,
    monitor: Resp,
    /// Consul's blocking queries: a linearizable one and a stale one.
    queries: [Raw; 2],
    watch: Raw,
}

impl Waiting {
    fn start(ward: &Ward) -> Waiting {
        let [mut pooled, mut worker, mut monitor] = [1; 3].map(|id| ward.resp(id));
        assert_eq!(ask(&mut pooled, "SET watched 1"), "+OK");
        worker.send(&["BLPOP", "jobs", "0"]);
        until("it blocks", || ask(&mut monitor, "INFO clients").find("blocked_clients:1"));
        let head = get(&ward.consul, "/v1/kv/watched").head;
        let index = head.lines().find_map(|line| line.strip_prefix("X-Consul-Index: ")).unwrap();
        let send = |address, line: &str, body: &str| {
            let (mut client, length) = (Raw::connect(address), body.len());
            let request =
                format!("{line} HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n\r\n{body}");
            client.send(request.as_bytes());
            client
        };
        let queries = ["", "&stale"]
            .map(|mode| send(&ward.consul, &format!("GET /v1/kv/watched?index={index}{mode}"), ""));
        let watch = send(&ward.etcd, "POST /v3/watch", r#"{"create_request":{"key":"a2V5"}}"#);
        Waiting { pooled, worker, monitor, queries, watch }
    }

    /// Checks that all connections close, except for the one that has used no key.
    fn check_end(mut self) {
        assert_eq!((self.pooled.try_next(), self.worker.try_next()), (None, None));
        let rest = |mut client: Raw| String::from_utf8(client.rest()).unwrap();
        let [mut current, stale] = self.queries;
        assert!(current.line().unwrap().starts_with("HTTP/1.1 500"));
        let stale = rest(stale);
        assert!(stale.starts_with("HTTP/1.1 200") && !stale.contains("LastContact: 0"), "{stale}");
        assert!(rest(self.watch).contains("error"));
        assert_eq!(ask(&mut self.monitor, "PING"), "+PONG");
    }
}

/// Starts nodes with a relay in front of each peer port.
fn with_relays() -> (Ward, Vec<Relay>) {
    let mut ward = Ward::prepare(&[], &[]);
    let relays = ward.cluster.relay_peers();
    (ward.start(), relays)
}

fn commit_stalled(condition: Condition) {
    let (mut ward, relays) = with_relays();
    // Without node 3, no other node could lead.
    ward.cluster.kill(3);
    // The late commit of an earlier, short entry would end the condition.
    assert_eq!(ask(&mut ward.resp(1), "SET earlier 1"), "+OK");
    ward.cluster.wait_until_applied(&[1, 2]);
    relays[1..].iter().for_each(Relay::hold_large_packets);
    assert!(ask(&mut ward.resp(1), &format!("SET large {}", "v".repeat(500_000))).starts_with('-'));
    ward.check(condition);
    assert_eq!(ask(&mut ward.resp(1), "EXISTS large"), ":0");
    ward.cluster.start_node(3);
    ward.cluster.leader_of(&[2, 3]);
    until("the others write", || (ask(&mut ward.resp(2), "SET key 1") == "+OK").then_some(()));
    relays.iter().for_each(Relay::heal);
    ward.check_end(condition);
}

fn forwarding_stalled(condition: Condition) {
    let (ward, relays) = with_relays();
    until("node 2 is the leader", || {
        kvorum().args(["transfer", "--to=2", "-u", &ward.cluster.servers()]).run();
        (ward.cluster.leader() == 2).then_some(())
    });
    assert_eq!(ask(&mut ward.resp(1), "SET key 1"), "+OK");
    relays[1].hold_large_packets();
    let mut client = ward.resp(1);
    client.send(&["SET", "large", &"v".repeat(500_000)]);
    until(condition.row().name, || {
        ask(&mut ward.resp(2), "SET key 1");
        ward.conditions().has(condition).then_some(())
    });
    ward.check(condition);
    relays[1].heal();
    ward.check_end(condition);
}

fn replication_paused(condition: Condition) {
    let Some((ward, disk)) = with_value_disk() else { return };
    let frozen = disk.freeze();
    ward.write_until(condition);
    drop(frozen);
    ward.check_end(condition);
}

fn log_disk_stalled(condition: Condition) {
    let Some((ward, disk)) = with_log_disk(&[]) else { return };
    let frozen = disk.freeze();
    ward.write_until(condition);
    ward.cluster.leader_of(&[2, 3]);
    // The read must not wait at node 1 for its whole timeout.
    let mut read = kvorum();
    read.args(["list", "absent", "--timeout-ms=600000", "-u", ward.cluster.address(1)]);
    succeeds(&mut read);
    ward.check_handover(condition);
    drop(frozen);
    ward.check_end(condition);
}

fn value_disk_full(condition: Condition) {
    let Some((ward, disk)) = with_value_disk() else { return };
    // Like a quota, this does not show in the free space, which would stop the node earlier.
    let set_immutable = |flag| tool("chattr", &[flag, disk.path().to_str().unwrap()]);
    set_immutable("+i");
    ward.write_until(condition);
    ward.check_handover(condition);
    set_immutable("-i");
    ward.check_end(condition);
}

fn value_disk_stalled(condition: Condition) {
    let Some((ward, disk)) = with_value_disk() else { return };
    let frozen = disk.freeze();
    ward.write_until(condition);
    ward.check_handover(condition);
    drop(frozen);
    ward.check_end(condition);
}

fn archive_failing(condition: Condition) {
    let directory = tempfile::tempdir().unwrap();
    let [archive, away] = ["archive", "away"].map(|name| directory.path().join(name));
    fs::create_dir(&archive).unwrap();
    let ward = Ward::prepare(&[&format!("--archive-dir={}", archive.display())], &[]).start();
    ward.cluster.node(1).wait_for_status("archived", |index| index > 0);
    fs::rename(&archive, &away).unwrap();
    ward.write_until(condition);
    ward.check(condition);
    fs::rename(&away, &archive).unwrap();
    ward.check_end(condition);
}

fn archive_stalled(condition: Condition) {
    let Some(disk) = disk::is_allowed().then(|| SmallDisk::new(160)) else { return };
    let ward = Ward::prepare(&[&format!("--archive-dir={}", disk.path().display())], &[]).start();
    ward.cluster.node(1).wait_for_status("archived", |index| index > 0);
    let frozen = disk.freeze();
    assert_eq!(ask(&mut ward.resp(1), "SET key 1"), "+OK");
    // The condition takes longer than one wait may.
    for seconds in [30.0, 59.0] {
        poll(Duration::from_millis(500), "it lags", || {
            metric(&ward.http, "kvorum_archive_lag_seconds").filter(|it| *it > seconds)
        });
    }
    ward.check(condition);
    drop(frozen);
    ward.check_end(condition);
}

fn archive_growing(condition: Condition) {
    let bucket = Bucket::in_memory();
    bucket.set_faults(|it| it.is_deletion().then_some(Fault::Error(403, "AccessDenied")));
    let flags =
        ["--archive-dir=s3://backups", "--archive-interval=100ms", "--archive-retention=2s"];
    let ward = Ward::prepare_at(|| bucket.place(), &flags, &flags).start();
    poll(Duration::from_millis(50), "objects expire", || {
        ask(&mut ward.resp(1), "INCR count");
        ward.conditions().has(condition).then_some(())
    });
    ward.check(condition);
    bucket.heal();
    ward.check_end(condition);
}

fn memory_full(condition: Condition) {
    fill_with_keys("--memory-max=4mb", condition);
    // Large values are refused while the data is still below the limit.
    let ward = Ward::prepare(&["--memory-max=4mb"], &[]).start();
    let status = kvorum().args(["status", "-u", ward.cluster.address(1)]).run();
    let warning = String::from_utf8_lossy(&status.stderr);
    assert!(warning.contains("has --memory-max 4194304 and "), "{warning}");
    ward.write_until(condition);
    assert_eq!(ask(&mut ward.resp(1), "FLUSHALL"), "+OK");
    ward.check_end(condition);
}

fn floor_full(condition: Condition) {
    fill_with_keys("--resident-max=16mb", condition);
}

fn fill_with_keys(flag: &str, condition: Condition) {
    let ward = Ward::prepare(&[flag], &[]).start();
    let (mut client, mut count) = (ward.resp(2), 0);
    until(condition.row().name, || {
        count += 1;
        let script = "for i = 1, 100 do redis.call('set', ARGV[1] .. i, 1) end";
        client.send(&["EVAL", script, "0", &format!("{count:010000}")]);
        client.next();
        ward.conditions().has(condition).then_some(())
    });
    ward.check(condition);
    let page = get(&ward.http, "/status.json").body;
    assert!(!page.contains("At the limit"), "a reached limit is not also near: {page}");
    assert_eq!(ask(&mut client, "FLUSHALL"), "+OK");
    ward.check_end(condition);
}

/// Starts nodes with an index of over 1 MiB, and returns a client of node 1.
fn with_index() -> (Ward, Resp) {
    let ward = Ward::prepare(&["--memory-max=1gb"], &[]).start();
    let mut client = ward.resp(1);
    for key in 0..80 {
        let text = String::from_iter((0..300).map(|word| format!("k{key}w{word},")));
        assert_eq!(ask(&mut client, &format!("HSET {key} t {text}")), ":1");
    }
    assert_eq!(ask(&mut client, "FT.CREATE i SCHEMA t TEXT"), "+OK");
    assert_eq!(ask(&mut client, "FT.SEARCH i * LIMIT 0 0"), "*1 :80");
    (ward, client)
}

fn indexes_large(condition: Condition) {
    let (ward, mut client) = with_index();
    // The index takes under half of the limit, so the condition needs the full memory.
    let limit = 2 * ward.cluster.node(1).status_number("memory_bytes");
    assert_eq!(ask(&mut client, &format!("CONFIG SET maxmemory {limit}")), "+OK");
    ward.write_until(Condition::MemoryFull);
    ward.check(condition);
    assert_eq!(ask(&mut client, "FT.DROPINDEX i"), "+OK");
    assert_eq!(ask(&mut client, "EXISTS 0 79"), ":2");
    ward.check_end(condition);
}

fn index_paused(condition: Condition) {
    let (ward, mut client) = with_index();
    // The limit has space for one index, and the second has the same size.
    let used = ward.cluster.node(1).status_number("memory_bytes");
    assert_eq!(ask(&mut client, &format!("CONFIG SET maxmemory {}", used + used / 8)), "+OK");
    assert_eq!(ask(&mut client, "FT.CREATE j SCHEMA t TEXT"), "+OK");
    ward.check(condition);
    let refusal = ask(&mut client, "FT.SEARCH j *");
    assert!(refusal.starts_with("-OOM") && refusal.contains("node's --memory-max,"), "{refusal}");
    assert_eq!(ask(&mut client, "CONFIG SET maxmemory 1gb"), "+OK");
    until("the build resumes", || ask(&mut client, "FT.SEARCH j * LIMIT 0 0").find(":80"));
    ward.check_end(condition);
}

fn settings_differ(condition: Condition) {
    let ward = Ward::prepare(&["--memcached-database=3"], &[]).start();
    ward.check(condition);
    for line in ["flush_all", "get key"] {
        let reply = ward.ask_memcached(line).unwrap();
        assert!(reply.contains("ERROR") && reply.contains("--memcached-database"), "{reply}");
    }
}

fn secret_differs(condition: Condition) {
    let directory = tempfile::tempdir().unwrap();
    let [own, others] = ["one", "two"].map(|name| {
        let path = directory.path().join(name);
        fs::write(&path, name.repeat(8)).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
        format!("--cluster-secret-file={}", path.display())
    });
    let mut ward = Ward::prepare(&[&own], &[&others, "--bootstrap-majority"]);
    (1..=3).for_each(|id| ward.cluster.start_node(id));
    ward.check(condition);
}

fn no_data(condition: Condition) {
    let mut ward = Ward::prepare(&[], &[]);
    ward.cluster.start_node(1);
    ward.check(condition);
    (2..=3).for_each(|id| ward.cluster.start_node(id));
    ward.check_end(condition);
}

fn outdated(condition: Condition) {
    let (mut ward, mut other) = (Ward::prepare(&[], &[]).start(), Cluster::start(1));
    let servers = ward.cluster.servers();
    let shard = |words: &[&str]| succeeds(kvorum().arg("shard").args(words).args(["-u", &servers]));
    // Each copy is from the directory with one extension onto that with another.
    let restart = |cluster: &mut Cluster, copies: &[[&str; 2]]| {
        (1..=3).for_each(|id| cluster.kill(id));
        for id in 1..=3 {
            for [from, to] in
                copies.iter().map(|it| it.map(|it| cluster.data(id).with_extension(it)))
            {
                succeeds(Command::new("cp").arg("-aT").args([from, to]));
            }
        }
        (1..=3).for_each(|id| cluster.start_node(id));
    };
    shard(&["add", other.address(1)]);
    restart(&mut ward.cluster, &[["", "old"]]);
    ward.cluster.leader();
    for _ in 0..20 {
        until("it serves", || (ask(&mut ward.resp(1), "SET key 1") == "+OK").then_some(()));
    }
    assert_eq!(ask(&mut ward.resp(1), "ACL SETUSER ada"), "+OK");
    // The reply waits for the other group only for a limited time.
    let users = || ask(&mut Resp::connect(other.address(1)), "ACL USERS");
    until("the other group has the user", || users().find("ada"));
    let index = ward.cluster.node(1).status_number("applied");
    restart(&mut ward.cluster, &[["", "latest"], ["old", ""]]);
    let files = [1, 2, 3].map(|id| ward.cluster.data(id).join("outdated"));
    until("the nodes have stored it", || files.iter().all(|it| it.exists()).then_some(()));
    ward.check(condition);
    // Each attempt opens a session, so that the log passes the index of the change.
    until("the log has grown", || {
        assert!(
            !kvorum()
                .args(["incr", "key", "--timeout-ms=200", "-u", &servers])
                .run()
                .status
                .success()
        );
        (ward.cluster.node(1).status_number("applied") > index).then_some(())
    });
    other.kill(1);
    restart(&mut ward.cluster, &[]);
    ward.check(condition);

    restart(&mut ward.cluster, &[["latest", ""]]);
    until("it serves", || (ask(&mut ward.resp(1), "SET key 2") == "+OK").then_some(()));
    until("the files are gone", || files.iter().all(|it| !it.exists()).then_some(()));
}

/// The node exits after two seconds, which is too short to query each report on a busy machine.
fn leaving(condition: Condition) {
    let mut ward = Ward::prepare(&[], &[]).start();
    let (mut client, _memcached) = (ward.resp(1), Raw::connect(&ward.memcached));
    assert_eq!(ask(&mut client, "SET key 1"), "+OK");
    succeeds(kvorum().args(["member", "remove", "1", "-u", &ward.cluster.servers()]));
    let log = ward.cluster.wait_for_end(1).stderr;
    assert!(log.contains(&format!("condition leaving: {condition}")), "{log}");
    assert!(log.contains("closed 2 connections"), "{log}");
}

fn awaiting_voters(condition: Condition) {
    let mut ward = Ward::prepare(&["--fsync=never"], &["--fsync=never"]).start();
    super::durability::await_level(&ward.cluster, "relaxed");
    (1..=3).for_each(|id| ward.cluster.kill(id));
    for id in 1..=2 {
        super::durability::reboot(&ward.cluster.data(id));
        ward.cluster.start_node(id);
    }
    ward.check(condition);
    ward.cluster.start_node(3);
    ward.check_end(condition);
}

fn no_leader(condition: Condition) {
    let mut ward = Ward::prepare(&[], &[]).start();
    assert_eq!(ask(&mut ward.resp(1), "SET key 1"), "+OK");
    let mut client = Raw::connect(&ward.memcached);
    let mut pooled = ward.resp(1);
    assert_eq!(ask(&mut pooled, "EXISTS key"), ":1");
    [2, 3].into_iter().for_each(|id| ward.cluster.kill(id));
    assert_eq!(client.line(), None);
    assert_eq!(ask(&mut pooled, "PING"), "+PONG", "no other node would serve it");
    ward.check(condition);

    let stale = get(&ward.consul, "/v1/kv/key?stale");
    let age = stale.head.lines().find_map(|line| line.strip_prefix("X-Consul-LastContact: "));
    assert_eq!(stale.status, 200);
    assert!(age.unwrap().parse::<u64>().unwrap() >= 2000, "{stale:?}");
    assert_eq!(get(&ward.consul, "/v1/kv/key?max_stale=1h").status, 200);
    assert_eq!(get(&ward.consul, "/v1/kv/key?stale&max_stale=1s").status, 500);
    assert_eq!(get(&ward.consul, "/v1/kv/key?max_stale=soon").status, 400);

    ward.cluster.start_node(2);
    ward.check_end(condition);
}

fn not_formed(condition: Condition) {
    let mut machines = Machines::prepare(3, "--groups 1 --quorum-timeout-ms 1000");
    let (http, memcached) = (free_address(), free_address());
    machines.run_machine(1, &format!("--http-listen {http} --memcached-listen {memcached}"));
    machines.run_machine(2, "");
    let sample = format!("condition=\"{}\"}} 1", condition.row().name);
    until("the metric", || get(&http, "/metrics").body.find(&sample));
    assert!(TcpStream::connect(&memcached).is_err());
    let status = machines.command("status").run();
    assert!(String::from_utf8_lossy(&status.stderr).contains(&condition.to_string()), "{status:?}");
    let ask_at =
        |machines: &Machines, id, line| ask(&mut Resp::connect(&machines.address(id, 1)), line);
    assert_eq!(get(&http, "/readyz").status, 503);
    until("both name the cause", || {
        let replies = [1, 2].map(|id| ask_at(&machines, id, "SET key 1"));
        assert!(replies.iter().all(|reply| reply.starts_with('-')), "{replies:?}");
        replies.iter().all(|reply| reply.contains("has not formed")).then_some(())
    });
    assert!(ask_at(&machines, 1, "GET key").starts_with('-'));
    let infos = [1, 2].map(|id| ask_at(&machines, id, "INFO kvorum")).concat();
    assert!(infos.contains("write_delays_forming:"), "{infos}");
    let setting = "CONFIG SET notify-keyspace-events KEA";
    for line in ["DBSIZE", "EVAL return(1) 0", "LEASE GRANT 10000", "FUNCTION FLUSH", setting] {
        let replies = [1, 2].map(|id| ask_at(&machines, id, line));
        assert!(replies.iter().all(|it| it.starts_with("-CLUSTERDOWN")), "{line}: {replies:?}");
    }
    machines.run_machine(3, "");
    machines.settle();
    until("a write succeeds", || (ask_at(&machines, 1, "SET key 2") == "+OK").then_some(()));
}

mod long {
    use super::*;

    #[test]
    fn a_node_that_is_cut_off_sends_its_clients_away() {
        let (ward, relays) = with_relays();
        let waiting = Waiting::start(&ward);
        relays[0].cut();
        waiting.check_end();
        ward.check_handover(Condition::NoLeader);
        relays[0].heal();
        ward.check_end(Condition::NoLeader);
    }

    #[test]
    fn an_empty_cluster_serves_while_machines_adopt_it() {
        let mut machines = Machines::prepare(3, "");
        let start = |id| Process::start(kvorum().args(machines.arguments(id, "")));
        let mut nodes = [1, 2, 3].map(start);
        nodes.iter_mut().for_each(|node| _ = node.stdout.wait_for("kvorum ready"));
        let serves = |address: String| {
            let read = || ask(&mut Resp::connect(&address), "EXISTS key");
            until("the node serves", || (read() == ":0").then_some(()));
        };
        serves(machines.address(1, 1));
        nodes[0].kill();
        machines.run_machine(1, "--groups 1");
        serves(machines.address(1, 1));
    }
}
