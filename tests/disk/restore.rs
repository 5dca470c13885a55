//! `kvorum restore` can skip entries that crash a node, and never lets versions decrease.

use std::path::Path;
use std::process::Output;

use rustix::process::{Pid, Signal, kill_process};

use crate::support::cluster::{Cluster, Place};
use crate::support::process::Run as _;
use crate::support::resp::Resp;
use crate::support::server::{Exit, Server, kvorum};

const GUARD: &str = concat!("segment-DO-NOT-REMOVE-needs-kvorum-", env!("CARGO_PKG_VERSION"));

fn text(path: &Path) -> &str {
    path.to_str().expect("UTF-8")
}

/// Runs a command in which the seeded crash is armed.
fn run(arguments: &[&str]) -> Output {
    let mut command = kvorum();
    command.env("SEEDED_CRASH", "overflow").args(arguments).run()
}

#[track_caller]
fn succeeds(arguments: &[&str]) -> String {
    let output = run(arguments);
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("UTF-8")
}

#[track_caller]
fn fails(arguments: &[&str], expected: &str) {
    let output = run(arguments);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && stderr.contains(expected), "{output:?}");
}

/// A prefix for a server's command line: commands with the argument `seeded-crash` crash it in this
/// way, without a core dump.
fn crashing(kind: &str) -> Vec<String> {
    ["prlimit", "--core=0", "env", &format!("SEEDED_CRASH={kind}")].map(str::to_owned).into()
}

fn connect_as_ada(address: &str, permissions: &str) -> Resp {
    let mut client = Resp::connect(address);
    let user = ["ACL", "SETUSER", "ada", "on", "nopass", "~*", "&*", "+@all", permissions];
    assert_eq!(client.ask(&user), ["+OK "]);
    assert_eq!(client.ask(&["AUTH", "ada", "any"]), ["+OK "]);
    client
}

#[track_caller]
fn assert_reported(exit: &Exit, cause: &str, entry: &str) {
    let report = format!("crashed ({cause}) while applying the log entry {entry};");
    assert_eq!(exit.stderr.matches("crashed (").count(), 1, "{exit:?}");
    assert!(exit.stderr.contains(&report) && exit.code != Some(0), "{report}: {exit:?}");
}

#[test]
fn aborting_a_node_names_the_entry_that_hangs() {
    let temp = tempfile::tempdir().unwrap();
    let mut server = Server::try_start_under(&crashing("hang"), temp.path(), &[]).unwrap();
    let mut client = Resp::connect(server.address());
    assert_eq!(client.ask(&["INCR", "k"]), [":1 "]);
    let index = server.status_number("last") + 1;
    client.send(&["INCR", "seeded-crash"]);
    assert_eq!(server.next_line().as_deref(), Some("hanging"));
    let pid = Pid::from_raw(server.pid().try_into().unwrap()).unwrap();
    kill_process(pid, Signal::ABORT).unwrap();
    let exit = server.wait();
    assert_reported(&exit, "SIGABRT", &format!("index={index} command=incr user=default"));
    assert_eq!(exit.signal, Some(Signal::ABORT.as_raw()));
}

/// Restores three nodes from one source, and starts them.
fn restore_cluster(source: &Path, temp: &Path, flags: &[&str]) -> (Cluster, String) {
    let mut cluster = Cluster::prepare(3, 0, &[]);
    let mut output = String::new();
    for id in 1..=3 {
        cluster.keep_data_in(id, temp.join(format!("new{id}")));
        output = restore_node(&cluster, id, source, flags);
        cluster.start_node(id);
    }
    (cluster, output)
}

fn restore_node(cluster: &Cluster, id: usize, source: &Path, flags: &[&str]) -> String {
    let member = |id| format!("--member={id}={}/{}", cluster.address(id), cluster.peer_address(id));
    let (members, data, number) = ([1, 2, 3].map(member), cluster.data(id), id.to_string());
    let own = ["restore", text(source), "--data", text(&data), "--id", &number];
    succeeds(&[&own, flags, &members.each_ref().map(String::as_str)].concat())
}

#[test]
fn only_the_named_entries_are_skipped_and_they_must_be_in_the_log() {
    let temp = tempfile::tempdir().unwrap();
    let (backup, new) = (temp.path().join("backup"), temp.path().join("new"));
    let mut server = Server::start(&[]);
    let add = |amount: u32| {
        assert!(server.text().ask(&format!("INCR n {amount}")).starts_with("VALUE"));
        version(&server, "n").to_string()
    };
    let covered = add(1);
    succeeds(&["backup", "--servers", server.address(), text(&backup)]);
    let indexes = [10, 100, 1000, 10_000].map(add);
    server.terminate();
    let restore = ["restore", text(server.data()), "--data", text(&new), "--skip-entry"];
    for index in [&covered, "999999"] {
        fails(&[&restore[..], &[index]].concat(), "only entries after index");
    }
    fails(&["restore", text(&backup), "--data", text(&new), "--skip-entry=3"], "is a backup");
    let output = succeeds(&[&restore[..], &[&indexes[0], "--skip-entry", &indexes[2]]].concat());
    assert_eq!(output.matches(": skipped: ").count(), 2, "{output}");
    assert_eq!(Server::start_in(&new, &[]).text().ask("GET n"), "VALUE 10101");
}

fn version(server: &Server, key: &str) -> u64 {
    let reply = server.text().ask(&format!("VERSION {key}"));
    reply.strip_prefix("VERSION ").expect("a version").parse().expect("a number")
}

/// Each start records the hash secret again, which makes the replay rehash the snapshot's keys.
#[test]
fn a_directory_with_a_snapshot_and_a_later_restart_is_restored() {
    let mut server = Server::start(&[]);
    for command in ["INCR a", "INCR b", "SNAPSHOT", "INCR a"] {
        assert!(!server.text().ask(command).starts_with("ERROR"), "{command}");
    }
    server.terminate();
    server.start_again();
    assert_eq!(server.text().ask("INCR a"), "VALUE 3");
    server.terminate();
    let restored = server.data().with_file_name("restored");
    succeeds(&["restore", text(server.data()), "--data", text(&restored)]);
    assert!(restored.join(GUARD).exists());
    assert_eq!(Server::start_in(&restored, &[]).text().ask("GET a"), "VALUE 3");
}

#[test]
fn the_guard_of_deleted_data_is_removed() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join(GUARD), "").unwrap();
    Server::start_in(directory.path(), &["--hold-cluster-version", "11"]).terminate();
    assert!(!directory.path().join(GUARD).exists());
}

#[test]
fn the_file_of_a_node_that_joined_needs_a_member_list() {
    let (server, temp) = (Server::start(&[]), tempfile::tempdir().unwrap());
    let [backup, config, data] = ["backup", "node.toml", "data"].map(|it| temp.path().join(it));
    succeeds(&["backup", "--servers", server.address(), text(&backup)]);
    std::fs::write(&config, format!("id = 2\njoin = ['{}']", server.address())).unwrap();
    let restore = ["restore", text(&backup), "--config", text(&config), "--data", text(&data)];
    fails(&restore, "with --member ID=CLIENT/PEER");
    assert!(!data.exists());
    let members = ["--member=1=127.0.0.1:1/127.0.0.1:2", "--member=2=127.0.0.1:3/127.0.0.1:4"];
    let output = succeeds(&[&restore[..], &members].concat());
    assert!(output.contains(" --id 2 ") && output.contains("the other members"), "{output}");
    assert!(!output.contains("--member"), "`serve` would refuse it: {output}");
}

#[test]
fn a_search_explains_a_command_without_a_point_to_restore() {
    let (old, temp) = (Server::start(&[]), tempfile::tempdir().unwrap());
    let [backup, data] = ["backup", "data"].map(|name| temp.path().join(name));
    succeeds(&["backup", "--servers", old.address(), text(&backup)]);
    // The log of a restored node starts after a snapshot, as a compacted log does.
    succeeds(&["restore", text(&backup), "--data", text(&data)]);
    let mut server = Server::start_in(&data, &[]);
    succeeds(&["set", "--servers", server.address(), "k", "v"]);
    server.terminate();
    let mentions = || {
        let Output { stdout, stderr, .. } = run(&["wal", "find", text(&data)]);
        [stdout, stderr].map(|it| String::from_utf8_lossy(&it).contains("to_version=none"))
    };
    assert_eq!(mentions(), [false; 2]);
    let files = std::fs::read_dir(&data).unwrap().map(|entry| entry.unwrap().path());
    let first_snapshot = files.filter(|path| text(path).ends_with(".kv")).min().unwrap();
    std::fs::remove_file(first_snapshot).unwrap();
    assert_eq!(mentions(), [true; 2]);
}

mod slow {
    use super::*;

    #[test]
    fn every_kind_of_crash_names_the_entry_also_during_replay() {
        for (kind, cause) in [("panic", "panic"), ("abort", "SIGABRT"), ("overflow", "SIGSEGV")] {
            let temp = tempfile::tempdir().unwrap();
            let start = |flags| Server::try_start_under(&crashing(kind), temp.path(), flags);
            let mut server = start(&[]).unwrap();
            let mut client = connect_as_ada(server.address(), "+@all");
            let index = server.status_number("last") + 1;
            client.send(&["INCR", "seeded-crash"]);
            let exit = server.wait();
            assert_reported(&exit, cause, &format!("index={index} command=incr user=ada"));
            assert_eq!(
                exit.stderr.contains("overflowed its stack"),
                kind == "overflow",
                "{exit:?}"
            );
            let exit = start(&["--log-format", "json"]).err().expect("the replay crashes");
            assert_reported(&exit, cause, &format!("index={index} command=incr user=(unknown)"));
            assert!(exit.stderr.contains(r#""message":"crashed"#), "{exit:?}");
        }
    }

    /// The procedure of docs/failures.md.
    #[test]
    fn a_cluster_that_an_entry_has_crashed_is_restored_without_the_entry() {
        let place = || Place { under: crashing("overflow"), ..Place::free() };
        let mut old = Cluster::prepare_at(vec![place(), place(), place()], 3, &[]);
        (1..=3).for_each(|id| old.start_node(id));
        let leader = old.leader();
        let mut client = connect_as_ada(old.address(leader), "-flushall");
        assert_eq!(client.ask(&["SET", "before", "1"]), ["+OK "]);
        let index = (old.node(leader).status_number("last") + 1).to_string();
        client.send(&["EVAL", "redis.call('SET', KEYS[1], 1)", "1", "seeded-crash"]);
        let entry = format!("index={index} command=eval user=ada");
        assert_reported(&old.wait_for_end(leader), "SIGSEGV", &entry);
        // The followers elect one of them, which commits the entry.
        let followers: Vec<usize> = (1..=3).filter(|id| *id != leader).collect();
        let has_crashed = |id: &&usize| std::net::TcpStream::connect(old.address(**id)).is_err();
        let crashed =
            *crate::support::until("a follower crashes", || followers.iter().find(has_crashed));
        assert_reported(&old.wait_for_end(crashed), "SIGSEGV", &entry);

        // The former leader may lack the entry: two followers commit it without the leader's disk.
        let (temp, source) = (tempfile::tempdir().unwrap(), old.data(crashed));
        fails(&["restore", text(&source), "--data", text(&temp.path().join("new1"))], &entry);
        let (new, output) = restore_cluster(&source, temp.path(), &["--skip-entry", &index]);
        assert!(output.contains(&format!(": skipped: {entry}\n")), "{output}");
        let mut client = new.text(new.leader());
        assert_eq!(client.ask("GET before"), "VALUE 1");
        assert_eq!(client.ask("GET seeded-crash"), "NOT_FOUND");
        assert_eq!(client.ask("SET after 1"), "OK");
    }

    #[test]
    fn each_restore_of_one_backup_has_higher_versions() {
        let temp = tempfile::tempdir().unwrap();
        let backup = temp.path().join("backup");
        let old = Server::start(&[]);
        assert_eq!(old.text().ask("SET kept 1"), "OK");
        succeeds(&["backup", "--servers", old.address(), text(&backup)]);
        let mut highest = 0;
        for attempt in 0..3 {
            let directory = temp.path().join(attempt.to_string());
            std::fs::create_dir(&directory).unwrap();
            let (new, _) = restore_cluster(&backup, &directory, &[]);
            let leader = new.node(new.leader());
            assert_eq!(leader.text().ask("SET k 1"), "OK");
            assert!(version(leader, "k") > highest, "attempt {attempt}");
            (0..50).for_each(|_| assert_eq!(leader.text().ask("SET k 2"), "OK"));
            highest = version(leader, "k");
        }
    }

    #[test]
    fn a_node_of_an_earlier_restore_neither_joins_nor_stops_the_next_one() {
        let temp = tempfile::tempdir().unwrap();
        let (backup, old) = (temp.path().join("backup"), Server::start(&[]));
        succeeds(&["backup", "--servers", old.address(), text(&backup)]);
        let (mut cluster, _) = restore_cluster(&backup, temp.path(), &[]);
        assert_eq!(cluster.text(cluster.leader()).ask("SET attempt first"), "OK");
        cluster.wait_until_applied(&[1, 2, 3]);
        [1, 2].into_iter().for_each(|id| _ = cluster.terminate(id));
        for id in [1, 2] {
            std::fs::remove_dir_all(cluster.data(id)).unwrap();
            restore_node(&cluster, id, &backup, &[]);
            cluster.start_node(id);
        }
        assert_eq!(cluster.text(cluster.leader_of(&[1, 2])).ask("SET attempt second"), "OK");
        cluster.kill(1);
        cluster.start_node(1);
        assert_eq!(cluster.text(cluster.leader_of(&[1, 2])).ask("GET attempt"), "VALUE second");
        for id in [1, 2] {
            let exit = cluster.terminate(id);
            assert!(exit.stderr.contains("different restores of one backup"), "{exit:?}");
        }
    }

    #[test]
    fn versions_after_a_restore_are_higher_than_those_after_the_backup() {
        let temp = tempfile::tempdir().unwrap();
        let backup = temp.path().join("backup");
        let mut old = Server::start(&[]);
        assert_eq!(old.text().ask("SET kept 1"), "OK");
        let kept = version(&old, "kept");
        succeeds(&["backup", "--servers", old.address(), text(&backup)]);
        old.terminate();

        let (new, _) = restore_cluster(&backup, temp.path(), &[]);
        assert_eq!(new.text(new.leader()).ask("SET k 1"), "OK");
        let versions =
            [1, 2, 3].map(|id| [version(new.node(id), "kept"), version(new.node(id), "k")]);
        assert_eq!(versions, [[kept, versions[0][1]]; 3]);
        assert!(versions[0][1] > kept + 1_000_000_000_000, "{versions:?}");

        for (source, margin) in [(&*backup, 0), (old.data(), 5000)] {
            let data = temp.path().join(format!("margin{margin}"));
            let restore = ["restore", text(source), "--data", text(&data), "--version-margin"];
            fails(&[&restore[..], &[&u64::MAX.to_string()]].concat(), "give a margin of at most");
            succeeds(&[&restore[..], &[&margin.to_string()]].concat());
            let mut restored = Server::start_in(&data, &[]);
            assert_eq!(restored.text().ask("SET k 1"), "OK");
            assert!(restored.text().ask("SNAPSHOT").starts_with("SNAPSHOT index="));
            restored.kill();
            restored.start_again();
            assert!((1..100).contains(&(version(&restored, "k") - kept - margin)));
        }
    }
}
