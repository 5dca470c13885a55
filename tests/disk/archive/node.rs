//! A single node with an archive, and the commands that read it.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use jiff::tz::offset;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use super::{fails, succeeds, text, version, wait_until_archived, wal};
use crate::support::http::{get, metric};
use crate::support::ports::free_address;
use crate::support::process::Run as _;
use crate::support::resp::Resp;
use crate::support::server::Server;
use crate::support::{tool, until};

fn entries(directory: &Path) -> Vec<PathBuf> {
    fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect()
}

fn wait_for_clock(duration_ms: u128) {
    let now_ms = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis();
    let end = now_ms() + duration_ms;
    until("the clock advances", || (now_ms() > end).then_some(()));
}

#[test]
fn the_second_before_a_flushall_is_restored_while_the_node_runs() {
    let temp = tempfile::tempdir().unwrap();
    let (archive, new) = (temp.path().join("archive"), temp.path().join("new"));
    let server = Server::start(&["--archive-dir", text(&archive)]);
    let mut client = Resp::connect(server.address());
    for command in [
        &["HSET", "user", "name", "Ada"][..],
        &["EVAL", "return redis.call('RPUSH', KEYS[1], 'a', 'b')", "1", "jobs"],
        &["SET", "kept", "1", "EX", "10000"],
        &["SET", "brief", "1", "PX", "1000"],
    ] {
        assert!(!client.ask(command)[0].starts_with('-'));
    }
    let kept = version(&server, "kept");
    wait_for_clock(1000);
    assert_eq!(client.ask(&["FLUSHALL"]), ["+OK "]);
    assert_eq!(client.ask(&["SET", "later", "1"]), ["+OK "]);
    let highest = wait_until_archived(&server);

    let [flush] = &wal(&["find", text(&archive), "--command", "FLUSHALL"])[..] else { panic!() };
    let time: Timestamp = flush["time"].as_str().unwrap().parse().unwrap();
    let before = (time - SignedDuration::from_secs(1)).display_with_offset(offset(2)).to_string();
    let restore = ["restore", text(&archive), "--data", text(&new)];
    succeeds(&[&restore[..], &["--to-time", &before, "--version-margin", "0"]].concat());

    let restored = Server::start_in(&new, &["--archive-dir", text(&archive)]);
    let mut client = Resp::connect(restored.address());
    assert_eq!(client.ask(&["HGET", "user", "name"]), ["$3 Ada "]);
    assert_eq!(client.ask(&["LLEN", "jobs"]), [":2 "]);
    assert_eq!(client.ask(&["EXISTS", "later", "brief"]), [":0 "]);
    assert_eq!(client.ask(&["SET", "new", "1"]), ["+OK "]);
    assert_eq!(version(&restored, "kept"), kept);
    assert!(version(&restored, "new") > highest);

    // Both clusters share the archive, and a second restore is above both.
    let highest = wait_until_archived(&restored);
    let ranges = wal(&["ranges", text(&archive)]);
    assert!(ranges.len() == 2 && ranges[0]["cluster"] != ranges[1]["cluster"], "{ranges:?}");
    let again = temp.path().join("again");
    let restore = ["restore", text(&archive), "--data", text(&again), "--version-margin=0"];
    let output =
        succeeds(&[&restore[..], &["--to-time", flush["to_time"].as_str().unwrap()]].concat());
    assert!(output.contains(&format!("tokens are higher than {highest}\n")), "{output}");
    assert!(!output.contains(" keys=0\n"), "{output}");
    fs::remove_dir_all(&again).unwrap();

    // With this margin, the new cluster's first version is also the old cluster's last.
    let shared = ["--to-version", &ranges[0]["last_version"].to_string()].map(str::to_owned);
    let restore = [&restore[..], &[&shared[0], &shared[1]]].concat();
    assert!(fails(&restore, 1).contains("choose one with --cluster"));
    let cluster = ["--cluster", ranges[0]["cluster"].as_str().unwrap()];
    assert!(succeeds(&[&restore[..], &cluster].concat()).contains(" keys=1\n"));

    let mode = |path: &Path| path.metadata().unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(&archive), 0o700);
    for member in entries(&archive) {
        assert_eq!(mode(&member), 0o700);
        assert!(entries(&member).iter().all(|file| mode(file) == 0o600));
    }
}

#[test]
fn a_hung_archive_stops_neither_writes_nor_the_shutdown() {
    let temp = tempfile::tempdir().unwrap();
    let mut server = Server::start(&["--archive-dir", text(temp.path())]);
    wait_until_archived(&server);
    server.kill();
    // Opening a FIFO blocks until it has a writer.
    let fifo = entries(temp.path())[0].join("log-00000000000000ff.kva");
    tool("mkfifo", &[text(&fifo)]);
    server.start_again();
    assert_eq!(server.text().ask("SET k 1"), "OK");
    assert!(server.text().ask("SNAPSHOT").starts_with("SNAPSHOT index="));
    let exit = server.terminate();
    assert!(exit.code == Some(0) && exit.stderr.contains("the archive lacks entries"), "{exit:?}");

    fs::remove_file(fifo).unwrap();
    server.start_again();
    wait_until_archived(&server);
    assert_eq!(wal(&["find", text(temp.path()), "--key", "k"]).len(), 1);
}

#[test]
fn a_node_takes_snapshots_so_that_old_files_can_expire() {
    let temp = tempfile::tempdir().unwrap();
    let server = Server::start(&["--archive-dir", text(temp.path()), "--archive-retention", "1s"]);
    assert_eq!(server.text().ask("SET k 1"), "OK");
    let last = wait_until_archived(&server);
    let is_base_only = |range: &Value| range["first_version"] == last;
    let member = entries(temp.path()).remove(0);
    let has_log = || entries(&member).iter().any(|file| text(file).ends_with(".kva"));
    until("the log expires", || (!has_log()).then_some(()));
    assert!(wal(&["ranges", text(temp.path())]).iter().any(is_base_only));
}

mod slow {
    use super::*;

    #[test]
    fn the_latest_state_is_refused_if_later_writes_are_lost() {
        let temp = tempfile::tempdir().unwrap();
        let (archive, new) = (temp.path().join("archive"), temp.path().join("new"));
        let mut server = Server::start(&["--archive-dir", text(&archive)]);
        // Each start begins a segment.
        for key in 1..=3 {
            assert_eq!(server.text().ask(&format!("SET {key} 1")), "OK");
            wait_until_archived(&server);
            server.kill();
            if key < 3 {
                server.start_again();
            }
        }
        let segment = |number: u64| entries(&archive)[0].join(format!("log-{number:016x}.kva"));
        let restore = ["restore", text(&archive), "--data", text(&new)];
        let check = |cause: &str, keys: &str| {
            let error = fails(&[&restore[..], &["--latest"]].concat(), 1);
            assert!(error.contains(cause) && !new.exists(), "{error}");
            let remedy = Vec::from_iter(error.rsplit(" with ").next().unwrap().split_whitespace());
            assert!(succeeds(&[&restore[..], &remedy].concat()).contains(keys));
            fs::remove_dir_all(&new).unwrap();
        };
        let last = fs::read(segment(3)).unwrap();
        fs::write(segment(3), "").unwrap();
        check("is damaged", " keys=2\n");
        fs::write(segment(3), last).unwrap();
        fs::remove_file(segment(2)).unwrap();
        check("follow a gap", " keys=1\n");
        assert!(fails(&["wal", "verify", text(&archive)], 1).contains("follow a gap"));
    }

    #[test]
    fn an_old_copy_of_a_node_does_not_hide_the_history_of_its_original() {
        let temp = tempfile::tempdir().unwrap();
        let (archive, copy) = (temp.path().join("archive"), temp.path().join("copy"));
        let mut server = Server::start(&["--archive-dir", text(&archive)]);
        wait_until_archived(&server);
        server.kill();
        tool("cp", &["-a", text(server.data()), text(&copy)]);
        server.start_again();
        assert_eq!(server.text().ask("SET original 1"), "OK");
        wait_until_archived(&server);
        server.kill();
        let copy = Server::start_in(&copy, &["--archive-dir", text(&archive)]);
        copy.wait_for_status("archive_gaps", |gaps| gaps == 1);
        (0..5).for_each(|key| assert_eq!(copy.text().ask(&format!("SET {key} 1")), "OK"));
        wait_until_archived(&copy);
        let check = ["restore", text(&archive), "--dry-run"];
        let refusal = fails(&check, 2);
        let times = refusal.split("last_write=").skip(1).map(|rest| rest.lines().next().unwrap());
        let lines = times.map(|time| succeeds(&[&check[..], &["--to-time", time]].concat()));
        let [first, second] = &Vec::from_iter(lines)[..] else { panic!("{refusal}") };
        assert!(first.contains(" keys=1 ") && second.contains(" keys=5 "), "{first}{second}");
    }

    #[test]
    fn a_restored_cluster_does_not_cover_the_time_before_its_start() {
        let temp = tempfile::tempdir().unwrap();
        let (archive, new) = (temp.path().join("archive"), temp.path().join("new"));
        let mut server = Server::start(&["--archive-dir", text(&archive)]);
        let now = || {
            wait_for_clock(5);
            let time = Timestamp::now().to_string();
            wait_for_clock(5);
            time
        };
        let times = [1, 2, 3].map(|key| {
            assert_eq!(server.text().ask(&format!("SET {key} 1")), "OK");
            now()
        });
        wait_until_archived(&server);
        server.kill();
        let stopped = now();
        succeeds(&["restore", text(&archive), "--data", text(&new), "--to-time", &times[0]]);
        wait_until_archived(&Server::start_in(&new, &["--archive-dir", text(&archive)]));
        let check = |time| ["restore", text(&archive), "--dry-run", "--to-time", time];
        assert!(succeeds(&check(&times[1])).contains(" keys=2 "));
        assert!(fails(&check(&stopped), 1).contains("no range contains it"));
    }

    #[test]
    fn a_stop_saves_the_ages_of_the_files() {
        let temp = tempfile::tempdir().unwrap();
        let mut server = Server::start(&["--archive-dir", text(temp.path())]);
        let mut before = 0;
        for _ in 0..3 {
            assert_eq!(server.text().ask("SET k 1"), "OK");
            wait_until_archived(&server);
            server.terminate();
            let record = fs::read(server.data().join("archive.json")).unwrap();
            let record: Value = serde_json::from_slice(&record).unwrap();
            let age_ms = record["marks"][0][2].as_u64().unwrap();
            assert!(age_ms > before, "{record}");
            before = age_ms;
            server.start_again();
        }
    }

    #[test]
    fn commands_are_found_by_name_key_and_time_without_their_values() {
        let temp = tempfile::tempdir().unwrap();
        let (archive, new) = (temp.path().join("archive"), temp.path().join("new"));
        let mut server = Server::start(&["--archive-dir", text(&archive)]);
        let mut client = Resp::connect(server.address());
        client.ask(&["SET", "a b", "secret"]);
        client.ask(&["ACL", "SETUSER", "ada", "on", ">secret", "~*", "&*", "+@all", "-keys"]);
        client.ask(&["AUTH", "ada", "secret"]);
        client.ask(&["EVAL", "return redis.call('SET', KEYS[1], 'secret')", "1", "user:1"]);
        wait_for_clock(1);
        for command in [&["MULTI"][..], &["SELECT", "3"], &["FLUSHDB"], &["INCR", "n"], &["EXEC"]] {
            client.send(command);
        }
        client.received();
        wait_for_clock(1);
        client.ask(&["UNLINK", "user:1", "n"]);
        // A clean shutdown archives the rest, unless the disk takes more than a second.
        if server.terminate().stderr.contains("the archive lacks entries") {
            server.start_again();
            wait_until_archived(&server);
        }

        for source in [text(&archive), text(server.data())] {
            let find = |flags: &[&str]| wal(&[&["find", source], flags].concat());
            let names = |flags: &[&str]| -> Value {
                find(flags).iter().map(|found| found["command"].clone()).collect()
            };
            assert_eq!(
                names(&[]),
                json!(["set", "acl|setuser", "eval", "flushdb", "incr", "unlink"])
            );
            assert_eq!(names(&["--key", "user:*"]), json!(["eval", "flushdb", "unlink"]));
            assert_eq!(names(&["--command=acl", "--command=Set"]), json!(["set", "acl|setuser"]));
            assert_eq!(names(&["--command", "ACL SETUSER"]), json!(["acl|setuser"]));
            let flush = find(&["--command", "flushdb"]).remove(0);
            let time = flush["time"].as_str().unwrap();
            assert_eq!(names(&["--since", time, "--until", time]), json!(["flushdb", "incr"]));
            assert_eq!(flush["database"], 3);
            let lines = succeeds(&["wal", "find", source]);
            assert!(!lines.contains("secret") && lines.contains(" keys=a\\x20b\n"), "{lines}");
            assert_eq!(fails(&["wal", "find", source, "--command", "flushall"], 1), "NOT_FOUND\n");
            for misspelled in ["flushal", "acl setusr", "set x", "etcd pu", ""] {
                let error = fails(&["wal", "find", source, "--command", misspelled], 2);
                assert!(error.contains("no such command"), "{error}");
            }

            let point = flush["to_version"].to_string();
            let output =
                succeeds(&["restore", source, "--to-version", &point, "--data", text(&new)]);
            assert!(output.contains(&format!("version={point} ")) && output.contains(" keys=2\n"));
            fs::remove_dir_all(&new).unwrap();
        }

        let restore = ["restore", text(&archive), "--data", text(&new)];
        for (flags, code, expected) in [
            (&[][..], 1, "needs --to-time, --to-version or --latest; available: versions 1 to "),
            (&["--to-version", "1000"], 1, "no range contains it; available: versions 1 to "),
            (&["--to-time", "2001-01-01T00:00:00Z"], 1, "no range contains it"),
            (&["--to-time", "2001-01-01 12:00"], 2, "expected RFC 3339"),
            (&["--to-time", "1", "--to-version", "1"], 2, "cannot be used with"),
            (&["--to-version", "3", "--version-margin", "999999999999999"], 1, "at most"),
            (&["--to-version", "3", text(server.data()), "/missing"], 1, "cannot list /missing"),
            (&[text(server.data())], 1, "several sources need"),
        ] {
            let error = fails(&[&restore[..], flags].concat(), code);
            assert!(error.contains(expected) && !new.exists(), "{flags:?}: {error}");
        }
        fs::create_dir(&new).unwrap();
        assert!(fails(&["wal", "ranges", text(&new)], 1).contains("has no archive and no log"));
        assert_eq!(wal(&["verify", text(&archive)]).len(), 1);
        let segment = entries(&archive)[0].join("log-0000000000000001.kva");
        fs::File::options().write(true).open(&segment).unwrap().set_len(4100).unwrap();
        assert!(fails(&["wal", "verify", text(&archive)], 1).contains(text(&segment)));
    }

    #[test]
    fn a_missing_archive_is_reported_once_and_the_log_is_kept_for_it() {
        let (temp, http) = (tempfile::tempdir().unwrap(), free_address());
        let (volume, away) = (temp.path().join("volume"), temp.path().join("away"));
        let archive = volume.join("archive");
        let mut server = Server::start(&["--archive-dir", text(&archive), "--http-listen", &http]);
        let wait_for = |word| until(word, || (server.status("archive") == word).then_some(()));
        wait_for("failing");
        fs::create_dir(&volume).unwrap();
        wait_until_archived(&server);

        fs::rename(&archive, &away).unwrap();
        wait_for("failing");
        for _ in 0..3 {
            assert_eq!(server.text().ask("SET k 1"), "OK");
            assert!(server.text().ask("SNAPSHOT").starts_with("SNAPSHOT index="));
        }
        let is_above = |name, min| metric(&http, name).filter(|value| *value > min);
        until("a retry", || is_above("kvorum_archive_failures_total", 2.0));
        until("a lag", || is_above("kvorum_archive_lag_seconds", 0.0));
        assert_eq!(metric(&http, "kvorum_archive_failing"), Some(1.0));
        until("a warning", || {
            get(&http, "/status.json").body.contains("Archiving fails").then_some(())
        });
        assert!(succeeds(&["status", "--servers", server.address()]).contains("failing"));
        assert!(!archive.exists(), "it is not created again");

        fs::rename(&away, &archive).unwrap();
        let last = wait_until_archived(&server);
        let [range] = &wal(&["ranges", text(&archive)])[..] else { panic!("there is a gap") };
        assert_eq!((&range["first_version"], &range["last_version"]), (&json!(1), &json!(last)));
        let log = server.terminate().stderr;
        assert_eq!(log.matches("archiving failed").count(), 2, "{log}");
    }

    #[test]
    fn an_empty_mount_point_is_left_alone_until_it_is_accepted() {
        let temp = tempfile::tempdir().unwrap();
        let (archive, disk) = (temp.path().join("node's archive"), temp.path().join("disk"));
        // The log of a restored node does not reach back to version 1, so a new disk has a gap.
        let (backup, data) = (temp.path().join("backup"), temp.path().join("data"));
        succeeds(&["backup", text(&backup), "--servers", Server::start(&[]).address()]);
        succeeds(&["restore", text(&backup), "--data", text(&data)]);
        let mut server = Server::start_in(&data, &["--archive-dir", text(&archive)]);
        let fails = |server: &Server| {
            assert_eq!(server.text().ask("SET k 1"), "OK");
            until("a failure", || (server.status("archive") == "failing").then_some(()));
            assert!(entries(&archive).is_empty());
        };
        let unmount =
            || fs::rename(&archive, &disk).and_then(|()| fs::create_dir(&archive)).unwrap();
        assert_eq!(server.text().ask("SET k 1"), "OK");
        wait_until_archived(&server);
        unmount();
        fails(&server);
        server.kill();
        server.start_again();
        fails(&server);
        fs::rename(&disk, &archive).unwrap();
        wait_until_archived(&server);
        assert_eq!(server.status_number("archive_gaps"), 0);

        server.kill();
        unmount();
        server.start_again();
        fails(&server);
        let log = server.terminate().stderr;
        fs::remove_dir(&archive).unwrap();
        let remedy = log.split("with: ").nth(1).unwrap().lines().next().unwrap();
        assert!(Command::new("sh").args(["-c", remedy]).run().status.success());
        for _ in 0..2 {
            server.start_again();
            assert_eq!(server.text().ask("SET k 2"), "OK");
            wait_until_archived(&server);
            assert_eq!((server.status_number("archive_gaps"), entries(&archive).len()), (1, 1));
            server.kill();
        }
    }
}
