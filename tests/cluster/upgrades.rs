//! Cluster versions: the version of a new cluster, holding it, and undoing an upgrade.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread;

use kvorum::client::{Client, Options, Value};
use kvorum_protocol::cluster_version::{ACCEPTED_MIN, NEWEST};
use rustix::process::Signal;

use crate::support::cluster::Cluster;
use crate::support::http::{get, metric, try_send};
use crate::support::machines::Machines;
use crate::support::ports::free_address;
use crate::support::process::{Process, Run as _};
use crate::support::resp::Resp;
use crate::support::server::{Server, kvorum, kvorum_at};
use crate::support::store::{Group, Store};
use crate::support::terminal::Terminal;
use crate::support::{PATIENCE, SetOnDrop, program, until};

const RELEASE: &str = env!("CARGO_PKG_VERSION");

const HOLD: &str = "--hold-cluster-version";

/// A write that needs the newest cluster version.
const NEWEST_COMMAND: &str = "CLIENT UNPAUSE";

fn ask(cluster: &Cluster, id: usize, command: &str) -> String {
    let mut client = Resp::connect(cluster.address(id));
    client.send(&command.split(' ').collect::<Vec<_>>());
    client.next().trim_end().to_owned()
}

/// Returns the standard output and the standard error of `kvorum status`.
fn status(cluster: &Cluster) -> [String; 2] {
    let output = kvorum().args(["status", "-u", &cluster.servers()]).run();
    assert!(output.status.success(), "{output:?}");
    [output.stdout, output.stderr].map(|text| String::from_utf8(text).unwrap())
}

fn transfer(cluster: &Cluster, to: usize) {
    cluster.wait_until_applied(&[to]);
    let arguments = ["transfer", "-u", &cluster.servers(), "--to", &to.to_string()];
    let output = kvorum().args(arguments).run();
    assert!(output.status.success(), "{output:?}");
}

fn await_version(cluster: &Cluster, version: u16) {
    for id in cluster.running() {
        cluster.node(id).wait_for_status("cluster_version", |it| it == u64::from(version));
    }
}

/// Restarts a node with this release, and waits until it has caught up.
fn restart(cluster: &mut Cluster, id: usize, flags: &[&str]) {
    assert_eq!(cluster.terminate(id).code, Some(0));
    cluster.start_node_with(id, flags);
    cluster.wait_until_applied(&[id]);
}

/// Waits until the leader has completed or refused a handshake with every member.
fn await_member_versions(cluster: &Cluster, leader: usize, expected: &str) {
    until(expected, || (cluster.node(leader).status("member_versions") == expected).then_some(()));
}

#[test]
fn a_node_reports_its_release_and_the_cluster_version() {
    let version = kvorum().arg("--version").run().stdout;
    assert_eq!(version, format!("kvorum {RELEASE} (cluster version {NEWEST})\n").as_bytes());

    let http = free_address();
    let server = Server::start(&["--http-listen", &http, HOLD, "11"]);
    let mut client = Resp::connect(server.address());
    assert_eq!(client.ask(&["INCR", "n"]), [":1 "]);
    let info = client.ask(&["INFO", "server"]).concat();
    for field in [
        format!("kvorum_version:{RELEASE}"),
        "kvorum_cluster_version:11".into(),
        format!("kvorum_cluster_version_max:{NEWEST}"),
        "kvorum_cluster_version_hold:11".into(),
        "kvorum_member_versions:1:11".into(),
    ] {
        assert!(info.lines().any(|line| line == field), "{field}: {info}");
    }
    assert_eq!(metric(&http, "kvorum_cluster_version"), Some(11.0));
    assert_eq!(metric(&http, "kvorum_cluster_version_hold"), Some(11.0));
    let metrics = get(&http, "/metrics").body;
    assert!(metrics.contains("kvorum_member_cluster_version{member=\"1\"} 11\n"), "{metrics}");
    assert!(metrics.contains(&format!("kvorum_build_info{{version=\"{RELEASE}\"}}")), "{metrics}");
    let (_, screen) = Terminal::start(kvorum().args(["status", "-u", server.address()])).end();
    assert!(
        screen.contains(&format!("release {RELEASE} at cluster version 11: 1 of 1")),
        "{screen}"
    );
}

#[test]
fn a_new_cluster_serves_all_commands_before_its_last_member_starts() {
    let mut cluster = Cluster::prepare(3, 0, &["--bootstrap-majority"]);
    [1, 2].into_iter().for_each(|id| cluster.start_node(id));
    let (leader, follower) = (cluster.leader(), cluster.followers()[0]);
    assert_eq!(ask(&cluster, leader, "HSET h a 1"), ":1");
    assert_eq!(ask(&cluster, follower, "HSET h b 2"), ":1");

    // A member that could not apply the log receives none of it.
    cluster.start_node_with(3, &[HOLD, "11"]);
    await_member_versions(&cluster, leader, &format!("1:{NEWEST},2:{NEWEST},3:11"));
    assert_eq!(ask(&cluster, leader, "HSET h c 3"), ":1");
    assert!(cluster.node(3).status_number("last") <= 1);
    assert!(
        status(&cluster)[1].contains("node 3 is refused, because it accepts cluster version 11")
    );
    let log = cluster.terminate(3).stderr;
    assert!(log.contains("but node 3 accepts at most 11; start it with release"), "{log}");

    cluster.start_node(3);
    assert_eq!(ask(&cluster, 3, "HLEN h"), ":3");
}

#[test]
fn a_follower_that_has_not_met_the_old_member_returns_the_refusal_of_the_leader() {
    let mut cluster = Cluster::prepare(3, 0, &["--bootstrap-majority"]);
    cluster.start_node_with(1, &[HOLD, "11"]);
    cluster.start_node(2);
    cluster.leader();
    cluster.start_node(3);
    await_version(&cluster, 11);
    transfer(&cluster, 2);
    cluster.kill(1);
    restart(&mut cluster, 3, &[]);
    transfer(&cluster, 2);
    let refusal = ask(&cluster, 3, NEWEST_COMMAND);
    assert!(refusal.starts_with("-ERR not all members are known to run a release"), "{refusal}");
}

#[test]
fn a_member_that_was_admitted_before_the_version_rose_is_disconnected() {
    let mut cluster = Cluster::prepare(1, 2, &[]);
    cluster.start_node(2);
    cluster.start_node_with(3, &[HOLD, "11"]);
    await_member_versions(&cluster, 2, &format!("2:{NEWEST},3:11"));
    // The only voter elects itself before it meets the learners.
    cluster.pause(3);
    cluster.start_node(1);
    cluster.node(2).wait_for_status("cluster_version", |it| it == u64::from(NEWEST));
    cluster.resume(3);
    let log = cluster.terminate(2).stderr;
    assert!(log.contains("the peer does not accept the cluster version"), "{log}");
}

#[test]
fn slots_do_not_leave_a_held_group_for_a_newer_one_by_mistake() {
    let mut store = Store::launch(&[1], &[HOLD, "11"]);
    let mut group = Group::prepare(1, &[]);
    group.start_node_with(1, &[HOLD, "11"]);
    let second = store.push(group);
    store.join(second);
    // The move itself would raise this group's version.
    restart(store.group_mut(second), 1, &[]);
    let status = store.command(&["status"]).run();
    let notes = String::from_utf8(status.stderr).unwrap();
    assert!(
        notes.contains("group 1: --hold") && notes.contains("group 2: no member has"),
        "{notes}"
    );
    let assert_refused = |arguments: &[&str]| {
        let output = store.try_shard(&[&["move", "0-9", "--yes", "--to"], arguments].concat());
        let cause = "cannot move to group 1, which accepts only 11";
        assert!(String::from_utf8_lossy(&output.stderr).contains(cause), "{output:?}");
        assert_eq!(output.status.code(), Some(2));
    };
    assert_refused(&["2"]);
    store.move_slots("0-9", 2);
    assert_refused(&["1", "--force"]);
}

#[test]
fn a_directory_of_a_later_release_is_refused() {
    let mut server = Server::start(&[]);
    let guard = server.data().join(format!("segment-DO-NOT-REMOVE-needs-kvorum-{RELEASE}"));
    until("the directory is guarded", || guard.exists().then_some(()));
    server.terminate();
    std::fs::rename(&guard, guard.with_file_name("segment-DO-NOT-REMOVE-needs-kvorum-99.0.0"))
        .unwrap();
    let exit = Server::try_start(server.data(), &["--repair-from-peers"]).err().unwrap();
    assert!(exit.error_line().contains("99.0.0: this release cannot read"), "{exit:?}");
}

#[test]
fn a_hold_must_be_a_supported_cluster_version() {
    let directory = tempfile::tempdir().unwrap();
    for value in ["0", "10", "0.1.5", "yes", &(NEWEST + 1).to_string()] {
        let Err(exit) = Server::try_start(directory.path(), &[HOLD, value]) else {
            panic!("{value} is accepted")
        };
        assert_eq!(exit.code, Some(2));
        assert!(exit.error_line().contains(": 11 for 0.1.5"), "{exit:?}");
    }
}

/// Tests with the binary of release 0.1.5, which `tests/run --programs` builds.
mod previous_release {
    use super::*;

    fn start_old(cluster: &mut Cluster, id: usize, old: &str) {
        cluster.try_start_release(id, Path::new(old)).unwrap();
    }

    /// Returns a stopped cluster whose data has this cluster version, and the key `k`.
    fn stopped_at(version: u16, old: &str, flags: &[&str]) -> Cluster {
        stop_at(version, old, Cluster::prepare(3, 0, flags))
    }

    fn stop_at(version: u16, old: &str, mut cluster: Cluster) -> Cluster {
        let hold = [HOLD, &version.to_string()];
        (1..=3).for_each(|id| cluster.try_start_release_with(id, Path::new(old), &hold).unwrap());
        assert_eq!(ask(&cluster, cluster.leader(), "SET k v"), "+OK");
        cluster.wait_until_applied(&[1, 2, 3]);
        (1..=3).for_each(|id| assert_eq!(cluster.terminate(id).code, Some(0)));
        cluster
    }

    /// Returns a cluster of the old release without a hold, which only `SET` has left at a version.
    fn left_at(version: u16, old: &str, flags: &[&str]) -> Cluster {
        let mut cluster = stopped_at(version, old, flags);
        (1..=3).for_each(|id| start_old(&mut cluster, id, old));
        transfer(&cluster, 1);
        await_member_versions(&cluster, 1, "1:11,2:11,3:11");
        await_version(&cluster, version);
        cluster
    }

    /// Waits until the writers have had this many more rounds acknowledged.
    fn await_rounds(rounds: &AtomicU64, more: u64) {
        let goal = rounds.load(SeqCst) + more;
        until("the writers make progress", || (rounds.load(SeqCst) >= goal).then_some(()));
    }

    /// Writes each family of commands once.
    fn write_round(client: &Client, name: &str) {
        let script = "return redis.call('ZINCRBY', KEYS[1], 1, 'm')";
        for command in [
            &["INCR", "count"][..],
            &["HSET", "hash", name, "v"],
            &["RPUSH", "list", name],
            &["XADD", "stream", "*", "f", name],
            &["EVAL", script, "1", "zset"],
            &["SET", name, "v", "EX", "3600"],
        ] {
            client.command(command).unwrap();
        }
    }

    fn connect(servers: &str) -> Client {
        let options = Options { timeout: PATIENCE, ..Options::default() };
        Client::connect(servers.split(','), options).unwrap()
    }

    /// Runs `act` while two threads write rounds. Returns the number of rounds.
    fn under_load(servers: &str, act: impl FnOnce(&AtomicU64)) -> u64 {
        let client = connect(servers);
        until("all members have reported", || client.command(&["SADD", "set", "m"]).ok());
        repeat_during(|name| write_round(&client, name), act)
    }

    /// Runs `act` while two threads call `write` with new names. Returns the number of calls.
    fn repeat_during(write: impl Fn(&str) + Sync, act: impl FnOnce(&AtomicU64)) -> u64 {
        let (is_done, rounds) = (AtomicBool::new(false), AtomicU64::new(0));
        thread::scope(|scope| {
            let _done = SetOnDrop(&is_done);
            for writer in 0..2 {
                let (write, is_done, rounds) = (&write, &is_done, &rounds);
                scope.spawn(move || {
                    for round in (0..).take_while(|_| !is_done.load(SeqCst)) {
                        write(&format!("key:{writer}:{round}"));
                        rounds.fetch_add(1, SeqCst);
                    }
                });
            }
            act(&rounds);
        });
        rounds.into_inner()
    }

    fn assert_has_rounds(machines: &Machines, rounds: u64) {
        let (client, rounds) = (machines.client(), i64::try_from(rounds).unwrap());
        for count in [["HLEN", "hash"], ["LLEN", "list"], ["XLEN", "stream"]] {
            assert_eq!(client.command(&count).unwrap(), Value::Integer(rounds), "{count:?}");
        }
        assert_eq!(client.incr("count", 0).unwrap(), rounds);
        assert_eq!(client.command(&["DBSIZE"]).unwrap(), Value::Integer(rounds + 6));
    }

    mod programs {
        use super::*;

        #[test]
        fn an_upgrade_under_load_is_undone_repeated_and_released() {
            let Some(old) = program("kvorum-0.1.5", "kvorum") else { return };
            let hold = [HOLD, "11"];
            let mut cluster = Cluster::prepare(3, 0, &[]);
            (1..=3).for_each(|id| start_old(&mut cluster, id, &old));
            let rounds = under_load(&cluster.servers(), |rounds| {
                let upgrade = |cluster: &mut Cluster, flags: &[&str], version| {
                    for id in 1..=3 {
                        restart(cluster, id, flags);
                        await_rounds(rounds, 20);
                    }
                    await_version(cluster, version);
                };
                restart(&mut cluster, 1, &hold);
                until("all releases are known", || {
                    let [table, _] = status(&cluster);
                    (table.matches(" 0.1.5/11\n").count() == 2).then_some(())
                });
                upgrade(&mut cluster, &hold, ACCEPTED_MIN);
                for id in 1..=3 {
                    // The old release must read the snapshots of the new one too.
                    assert!(cluster.text(id).ask("SNAPSHOT").starts_with("SNAPSHOT index="));
                    cluster.kill(id);
                    start_old(&mut cluster, id, &old);
                    cluster.wait_until_applied(&[id]);
                    await_rounds(rounds, 20);
                }
                upgrade(&mut cluster, &hold, ACCEPTED_MIN);
                upgrade(&mut cluster, &[], NEWEST);
            });

            // The old release no longer touches the directory, which it would take for damaged.
            let guard =
                cluster.data(1).join(format!("segment-DO-NOT-REMOVE-needs-kvorum-{RELEASE}"));
            until("the directory is guarded", || guard.exists().then_some(()));
            cluster.terminate(1);
            let exit = cluster.try_start_release(1, Path::new(&old)).unwrap_err();
            assert!(exit.code == Some(1) && exit.error_line().contains("needs-kvorum"), "{exit:?}");
            let directory = tempfile::tempdir().unwrap();
            let mut restore = kvorum_at(Path::new(&old));
            restore
                .arg("restore")
                .arg(cluster.data(1))
                .arg("--data")
                .arg(directory.path().join("new"));
            assert!(!restore.run().status.success());
            cluster.start_node(1);

            for id in 1..=3 {
                for count in ["HLEN hash", "LLEN list", "XLEN stream"] {
                    assert_eq!(ask(&cluster, id, count), format!(":{rounds}"), "{count}");
                }
                for count in ["GET count", "ZSCORE zset m"] {
                    assert!(ask(&cluster, id, count).ends_with(&format!(" {rounds}")), "{count}");
                }
                assert_eq!(ask(&cluster, id, "DBSIZE"), format!(":{}", rounds + 6));
            }
        }

        #[test]
        fn a_cluster_that_was_left_at_version_10_is_upgraded_under_load() {
            let Some(old) = program("kvorum-0.1.5", "kvorum") else { return };
            let mut cluster = left_at(10, &old, &[]);
            let client = connect(&cluster.servers());
            let set = |name: &str| _ = client.set(name, "v").unwrap();
            let rounds = repeat_during(set, |rounds| {
                restart(&mut cluster, 2, &[]);
                await_rounds(rounds, 20);
                // A new leader raises the version to one that its old followers accept.
                transfer(&cluster, 2);
                await_version(&cluster, ACCEPTED_MIN);
                assert_eq!(ask(&cluster, 1, "HSET h a 1"), ":1");
                for id in [1, 3] {
                    await_rounds(rounds, 20);
                    restart(&mut cluster, id, &[]);
                }
                await_version(&cluster, NEWEST);
                await_rounds(rounds, 20);
            });
            for id in 1..=3 {
                assert_eq!(ask(&cluster, id, "DBSIZE"), format!(":{}", rounds + 2));
            }
        }

        #[test]
        fn a_new_follower_serves_under_an_old_leader_at_an_old_version() {
            let Some(old) = program("kvorum-0.1.5", "kvorum") else { return };
            for version in [1, 8, 10] {
                let mut cluster = left_at(version, &old, &["--spill-everything=true"]);
                restart(&mut cluster, 2, &[]);
                assert_eq!(ask(&cluster, 1, "SET k w"), "+OK");
                assert_eq!(ask(&cluster, 2, "GET k"), "$1 w");
                assert_eq!(ask(&cluster, 1, &format!("SET cold {}", "x".repeat(64_000))), "+OK");
                until("the value is cold", || {
                    let info = ask(&cluster, 2, "INFO tiering");
                    (!info.contains("value_file_written_bytes:0")).then_some(())
                });
                assert!(cluster.text(2).ask("SNAPSHOT").starts_with("SNAPSHOT index="));
                await_version(&cluster, version);
                let mut files =
                    std::fs::read_dir(cluster.data(2)).unwrap().map(|it| it.unwrap().path());
                let is_incremental = files.any(|it| it.extension() == Some("keys".as_ref()));
                assert_eq!(is_incremental, version >= 10);

                // It can go back, with that snapshot.
                cluster.kill(2);
                start_old(&mut cluster, 2, &old);
                assert_eq!(ask(&cluster, 2, "GET k"), "$1 w");

                // The old leader raises the version for a forwarded write.
                restart(&mut cluster, 2, &[]);
                assert_eq!(cluster.leader(), 1);
                assert_eq!(ask(&cluster, 2, "JSON.SET j $ 1"), "+OK");
                await_version(&cluster, ACCEPTED_MIN);
                assert!(ask(&cluster, 2, NEWEST_COMMAND).contains("node 1 runs an older release"));
            }
        }

        #[test]
        fn a_new_follower_refuses_the_calls_that_an_old_version_would_alter() {
            let Some(old) = program("kvorum-0.1.5", "kvorum") else { return };
            // The learner never starts, so the old leader cannot raise the version.
            let mut cluster = stop_at(9, &old, Cluster::prepare(3, 1, &[]));
            (1..=3).for_each(|id| start_old(&mut cluster, id, &old));
            transfer(&cluster, 1);
            let consul = free_address();
            restart(&mut cluster, 2, &["--consul-listen", &consul]);
            assert_eq!(ask(&cluster, 2, "HSET h a 1"), ":1");
            let head = format!("PUT /v1/agent/check/register HTTP/1.1\r\nHost: {consul}\r\n");
            let check = r#"{"Name": "api", "GRPC": "127.0.0.1:1", "Interval": "1h"}"#;
            let refusal = try_send(&consul, &head, check).unwrap();
            assert!(refusal.status >= 400 && refusal.body.contains("release"), "{refusal:?}");
            transfer(&cluster, 2);
            await_version(&cluster, ACCEPTED_MIN);
            assert_eq!(try_send(&consul, &head, check).unwrap().status, 200);
        }

        #[test]
        fn three_stopped_members_at_an_old_version_start_together() {
            let Some(old) = program("kvorum-0.1.5", "kvorum") else { return };
            for version in [1, 8] {
                let mut cluster = stopped_at(version, &old, &[]);
                (1..=3).for_each(|id| cluster.start_node(id));
                await_version(&cluster, NEWEST);
                for id in 1..=3 {
                    assert_eq!(ask(&cluster, id, "GET k"), "$1 v");
                    assert_eq!(ask(&cluster, id, "HINCRBY h n 1"), format!(":{id}"));
                }
            }
        }

        #[test]
        fn a_node_among_held_members_refuses_them_and_can_go_back() {
            let Some(old) = program("kvorum-0.1.5", "kvorum") else { return };
            let mut cluster = stopped_at(10, &old, &[]);
            let start_held = |cluster: &mut Cluster, id| {
                cluster.try_start_release_with(id, Path::new(&old), &[HOLD, "10"]).unwrap();
            };
            cluster.start_node(3);
            let last = cluster.node(3).status("last");
            [1, 2].into_iter().for_each(|id| start_held(&mut cluster, id));
            await_member_versions(&cluster, 3, &format!("1:10,2:10,3:{NEWEST}"));
            assert_eq!(ask(&cluster, cluster.leader_of(&[1, 2]), "SET later v"), "+OK");
            assert_eq!(cluster.node(3).status("last"), last);
            let log = cluster.terminate(3).stderr;
            let remedy =
                "accepts at most 10; first upgrade node 1 to release 0.1.5, and remove its --hold";
            assert!(log.contains(remedy), "{log}");

            start_held(&mut cluster, 3);
            cluster.wait_until_applied(&[1, 2, 3]);
            await_version(&cluster, 10);
            assert_eq!(ask(&cluster, 3, "MGET k later"), "*2 $1 v $1 v");
        }

        #[test]
        fn one_rolling_restart_upgrades_a_cluster_and_splits_it_into_groups() {
            let Some(old) = program("kvorum-0.1.5", "kvorum") else { return };
            let mut machines = Machines::prepare(3, "");
            let start =
                |id| Process::start(kvorum_at(Path::new(&old)).args(machines.arguments(id, "")));
            let mut nodes = [1, 2, 3].map(start);
            nodes.iter_mut().for_each(|node| _ = node.stdout.wait_for("kvorum ready"));
            let rounds =
                under_load(&[1, 2, 3].map(|id| machines.address(id, 1)).join(","), |rounds| {
                    for (id, mut node) in (1..).zip(nodes) {
                        await_rounds(rounds, 20);
                        assert!(node.stop(Signal::TERM).success());
                        let flags =
                            format!("--groups 2 --cluster-listen {}", machines.spare_range(id));
                        machines.run_machine(id, &flags);
                    }
                    for machine in machines.settle()["machines"].as_array().unwrap() {
                        assert_eq!(machine["voters"].to_string(), "[1,2]");
                    }
                    await_rounds(rounds, 20);
                });

            let map = machines.client().shard_map().unwrap().unwrap();
            assert!([1, 2].iter().all(|group| !map.slots_of(*group).is_empty()));
            assert_has_rounds(&machines, rounds);
        }

        #[test]
        fn an_upgrade_of_machines_under_load_is_undone_repeated_and_released() {
            let Some(old) = program("kvorum-0.1.5", "kvorum") else { return };
            let (old, new) = (Some(PathBuf::from(old)), None);
            let mut machines = Machines::prepare(3, "--groups 2");
            machines.binary = old.clone();
            (1..=3).for_each(|id| machines.launch(id, ""));
            machines.settle();
            let rounds = under_load(&machines.servers().join(","), |rounds| {
                let hold = format!("{HOLD} 11");
                for (binary, flags, version) in [
                    (&new, &*hold, format!(" {RELEASE}/11")),
                    (&old, "", " 0.1.5/11".to_owned()),
                    (&new, &*hold, format!(" {RELEASE}/11")),
                    (&new, "", format!(" {RELEASE}/{NEWEST}")),
                ] {
                    machines.binary = binary.clone();
                    for id in 1..=3 {
                        // The next process must read these snapshots, and the log of a crash.
                        for group in 1..=2 {
                            machines.run(&format!("snapshot -u {}", machines.address(id, group)));
                        }
                        await_rounds(rounds, 10);
                        if id == 2 {
                            machines.kill(id)
                        } else {
                            machines.terminate(id)
                        }
                        machines.run_machine(id, flags);
                        machines.settle();
                        await_rounds(rounds, 10);
                    }
                    until(&version, || {
                        let table = machines.command("status --wide").run().stdout;
                        (String::from_utf8_lossy(&table).matches(&version).count() == 6)
                            .then_some(())
                    });
                }
            });
            assert_has_rounds(&machines, rounds);

            let guard = format!("group-2/segment-DO-NOT-REMOVE-needs-kvorum-{RELEASE}");
            until("the directory is guarded", || {
                machines.data(1).join(&guard).exists().then_some(())
            });
            machines.terminate(1);
            machines.binary = old;
            machines.launch(1, "");
            machines.process(1).stderr.wait_for(&format!("needs-kvorum-{RELEASE}"));
        }

        #[test]
        fn an_old_member_that_starts_late_is_refused_until_it_is_upgraded() {
            let Some(old) = program("kvorum-0.1.5", "kvorum") else { return };
            let mut cluster = Cluster::prepare(3, 0, &[]);
            [1, 2]
                .into_iter()
                .for_each(|id| cluster.start_node_with(id, &["--bootstrap-majority"]));
            let leader = cluster.leader();
            assert_eq!(ask(&cluster, leader, "HSET h a 1"), ":1");
            start_old(&mut cluster, 3, &old);
            await_member_versions(&cluster, leader, &format!("1:{NEWEST},2:{NEWEST},3:11"));
            assert_eq!(ask(&cluster, leader, "HSET h b 2"), ":1");
            let exit = cluster.terminate(3);
            assert!(exit.code == Some(0) && exit.stderr.contains("accepts at most 11"), "{exit:?}");
            cluster.start_node(3);
            assert_eq!(ask(&cluster, 3, "HLEN h"), ":2");
        }
    }
}

mod slow {
    use super::*;

    #[test]
    fn one_member_holds_the_version_until_it_restarts_without_the_setting() {
        let mut cluster = Cluster::prepare(3, 0, &["--bootstrap-majority"]);
        cluster.start_node_with(1, &[HOLD, "11"]);
        cluster.start_node(2);
        cluster.leader();
        cluster.start_node(3);
        for leader in [1, 2] {
            transfer(&cluster, leader);
            await_member_versions(&cluster, leader, &format!("1:11,2:{NEWEST},3:{NEWEST}"));
            assert_eq!(ask(&cluster, 3, &format!("HSET h {leader} v")), ":1");
            await_member_versions(&cluster, 3, &format!("1:11,2:{NEWEST},3:{NEWEST}"));
            for node in [leader, 3] {
                let refusal = ask(&cluster, node, NEWEST_COMMAND);
                assert!(
                    refusal.contains("node 1 ") && refusal.contains("holds cluster version 11"),
                    "{refusal}"
                );
            }
            await_version(&cluster, 11);
        }
        let [table, note] = status(&cluster);
        assert_eq!(table.matches(&format!(" {RELEASE}/11\n")).count(), 3, "{table}");
        assert!(note.contains("11 allows a downgrade to release 0.1.5"), "{note}");
        assert!(note.contains("; set it on nodes 2, 3 too"), "{note}");

        restart(&mut cluster, 1, &[]);
        await_member_versions(
            &cluster,
            cluster.leader(),
            &format!("1:{NEWEST},2:{NEWEST},3:{NEWEST}"),
        );
        await_version(&cluster, NEWEST);
        assert_eq!(status(&cluster)[1], "");

        // A hold that comes too late changes nothing, even if recovery cannot apply the raise yet.
        cluster.kill(1);
        cluster.start_node_with(1, &[HOLD, "11"]);
        transfer(&cluster, 1);
        assert_eq!(ask(&cluster, 2, "HSET h 4 v"), ":1");
        assert!(status(&cluster)[1].contains("11 cannot lower cluster version"));
        assert!(cluster.terminate(1).stderr.contains("11 cannot lower the version"));
    }
}
