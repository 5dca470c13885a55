//! Repair of a member's corrupt log with real processes: the member drops the corrupt part, the
//! cluster replicates it again, and no acknowledged write is lost.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use kvorum_protocol::LogIndex;
use kvorum_storage::disk::FileDisk;
use kvorum_storage::{snapshot, wal};

use crate::support::cluster::Cluster;
use crate::support::process::{Run as _, succeeds};
use crate::support::resp::{Resp, ask};
use crate::support::server::{Server, kvorum};
use crate::support::{tool, until};

const BLOCK_BYTES: usize = 4096;

fn segments(data: &Path) -> Vec<PathBuf> {
    let names = fs::read_dir(data).unwrap().map(|entry| entry.unwrap().path());
    let is_segment = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "log");
    let mut found: Vec<PathBuf> = names.filter(is_segment).collect();
    found.sort();
    found
}

fn snapshots(data: &Path) -> Vec<PathBuf> {
    let listed = snapshot::list(&FileDisk::open_read_only(data)).unwrap();
    listed.iter().map(|info| data.join(info.name())).collect()
}

/// Flips a bit of a block, which is not the last one that holds a record.
fn damage(path: &Path, block: usize) {
    let mut bytes = fs::read(path).unwrap();
    let used = bytes.chunks(BLOCK_BYTES).rposition(|block| block.starts_with(b"KVR1"));
    let used = used.expect("there are records");
    assert!(block < used, "{block} of {used}");
    bytes[block * BLOCK_BYTES + 20] ^= 4;
    fs::write(path, bytes).unwrap();
}

/// Returns the segment that holds `value`, and the offset of the value in it.
fn find_value(data: &Path, value: &str) -> (PathBuf, usize) {
    let found = segments(data).into_iter().find_map(|path| {
        let bytes = fs::read(&path).unwrap();
        Some((path, bytes.windows(value.len()).position(|it| it == value.as_bytes())?))
    });
    found.expect("a segment holds the value")
}

fn flip_bit(path: &Path, at: usize) {
    let mut bytes = fs::read(path).unwrap();
    bytes[at] ^= 1;
    fs::write(path, bytes).unwrap();
}

/// Takes snapshots until the log of node `id` holds no member list, as in a long-running cluster.
fn drop_first_segment(cluster: &Cluster, id: usize, members: &[usize]) {
    let first = segments(&cluster.data(id)).remove(0);
    let (mut client, value) = (Resp::connect(cluster.address(id)), "v".repeat(1 << 19));
    until("the first segment is dropped", || {
        assert_eq!(client.ask(&["SET", "filler", &value]), ["+OK "]);
        cluster.wait_until_applied(members);
        assert_eq!(client.ask(&["SAVE"]), ["+OK "]);
        (!first.exists()).then_some(())
    });
}

/// Runs `kvorum repair`, and returns its exit code and output.
fn repair(data: &Path) -> (Option<i32>, String) {
    let output = kvorum().arg("repair").arg("--data").arg(data).run();
    let words = [output.stdout, output.stderr].concat();
    (output.status.code(), String::from_utf8(words).unwrap())
}

fn write_keys(cluster: &Cluster, id: usize, from: usize, to: usize) {
    let mut text = cluster.text(id);
    for key in from..to {
        assert_eq!(text.ask(&format!("SET k{key} {key}")), "OK");
    }
}

fn assert_has_keys(cluster: &Cluster, id: usize, count: usize) {
    let mut text = cluster.text(id);
    for key in 0..count {
        assert_eq!(text.ask(&format!("GET k{key}")), format!("VALUE {key}"));
    }
}

mod slow {
    use super::*;

    #[test]
    fn a_damaged_follower_truncates_its_log_and_catches_up() {
        let mut cluster = Cluster::start(3);
        let leader = cluster.leader();
        let damaged = cluster.followers()[0];
        write_keys(&cluster, leader, 0, 100);
        cluster.wait_until_applied(&[1, 2, 3]);
        for (round, by_flag) in [(1, false), (2, true)] {
            cluster.kill(damaged);
            write_keys(&cluster, leader, 100 * round, 100 * round + 100);
            let data = cluster.data(damaged);
            damage(&segments(&data)[0], 30);
            let refused = cluster.start_and_fail(damaged);
            assert_eq!(refused.code, Some(1));
            assert!(refused.error_line().contains("is corrupt at offset 122880"), "{refused:?}");
            assert!(refused.error_line().contains("kvorum repair"), "{refused:?}");
            if by_flag {
                cluster.start_node_with(damaged, &["--repair-from-peers"]);
            } else {
                let (code, words) = repair(&data);
                assert_eq!(code, Some(0), "{words}");
                assert!(words.contains("is corrupt at offset 122880"), "{words}");
                assert!(words.contains(": repaired: the log now ends at index"), "{words}");
                assert!(words.contains("start it as before"), "{words}");
                let (code, words) = repair(&data);
                assert_eq!(
                    (code, words),
                    (Some(0), format!("{}: nothing to repair\n", data.display()))
                );
                cluster.start_node(damaged);
            }
            cluster.wait_until_applied(&[1, 2, 3]);
            assert_has_keys(&cluster, damaged, 100 * round + 100);
        }
        // The repaired node counts towards the quorum, so the third node can stop.
        let other = (1..=3).find(|id| ![leader, damaged].contains(id)).unwrap();
        cluster.kill(other);
        write_keys(&cluster, cluster.leader_of(&[leader, damaged]), 300, 310);
    }

    #[test]
    fn a_log_without_a_member_list_is_repaired_with_that_of_the_snapshot() {
        let mut cluster = Cluster::start(3);
        let damaged = cluster.followers()[0];
        drop_first_segment(&cluster, damaged, &[1, 2, 3]);
        let leader = cluster.leader();
        write_keys(&cluster, leader, 0, 10);
        assert_eq!(cluster.text(leader).ask("SET key to-be-damaged"), "OK");
        write_keys(&cluster, leader, 10, 20);
        cluster.wait_until_applied(&[1, 2, 3]);
        cluster.terminate(damaged);
        let (path, at) = find_value(&cluster.data(damaged), "to-be-damaged");
        flip_bit(&path, at);
        let (code, words) = repair(&cluster.data(damaged));
        assert_eq!(code, Some(0), "{words}");
        cluster.omit_member_flags(damaged);
        cluster.start_node(damaged);
        cluster.wait_until_applied(&[1, 2, 3]);
        assert_has_keys(&cluster, damaged, 20);
    }

    /// The part that a repair would keep still lists the former members.
    #[test]
    fn a_node_that_became_the_only_voter_after_the_damage_is_not_repaired() {
        for (has_snapshot, damages_header) in [(false, false), (true, false), (true, true)] {
            let mut cluster = Cluster::start(3);
            let last = cluster.leader();
            if has_snapshot {
                drop_first_segment(&cluster, last, &[1, 2, 3]);
            }
            let mut client = Resp::connect(cluster.address(last));
            for id in (1..=3).filter(|id| *id != last) {
                assert_eq!(client.ask(&["SET", "key", &format!("before-{id}")]), ["+OK "]);
                let (id, server) = (id.to_string(), cluster.address(last));
                succeeds(kvorum().args(["member", "remove", &id, "--servers", server]));
            }
            // These writes seal the segment, so that the end of the log stays intact.
            let filler = "v".repeat(1 << 19);
            for _ in 0..20 {
                assert_eq!(client.ask(&["SET", "filler", &filler]), ["+OK "]);
            }
            cluster.terminate(last);
            let removed_last = if last == 3 { 2 } else { 3 };
            let (path, at) = find_value(&cluster.data(last), &format!("before-{removed_last}"));
            flip_bit(&path, if damages_header { 16 } else { at });
            let (code, words) = repair(&cluster.data(last));
            assert_eq!(code, Some(1), "{has_snapshot} {damages_header}: {words}");
            assert!(words.contains("lists no other voter"), "{words}");
        }
    }

    /// The log no longer has the removals, and the older snapshot still lists the former members.
    #[test]
    fn a_node_whose_damaged_snapshot_lists_no_other_voter_is_not_repaired() {
        let mut cluster = Cluster::start(3);
        let last = cluster.leader();
        let data = cluster.data(last);
        write_keys(&cluster, last, 0, 10);
        assert_eq!(Resp::connect(cluster.address(last)).ask(&["SAVE"]), ["+OK "]);
        let older = snapshots(&data).remove(0);
        let older_bytes = fs::read(&older).unwrap();
        for id in (1..=3).filter(|id| *id != last) {
            let (name, server) = (id.to_string(), cluster.address(last));
            succeeds(kvorum().args(["member", "remove", &name, "--servers", server]));
            cluster.kill(id);
        }
        drop_first_segment(&cluster, last, &[last]);
        cluster.terminate(last);
        for path in snapshots(&data) {
            flip_bit(&path, fs::read(&path).unwrap().len() / 2);
        }
        fs::write(older, older_bytes).unwrap();
        let (code, words) = repair(&data);
        assert_eq!(code, Some(1), "{words}");
        assert!(words.contains("lists no other voter"), "{words}");
    }

    /// One of the two nodes with an acknowledged write loses it, and the other is down. The
    /// remaining majority must not elect a leader that lacks the write.
    #[test]
    fn writes_acknowledged_by_a_damaged_node_are_not_lost() {
        let mut cluster = Cluster::start_with(3, 0, &["--quorum-timeout-ms", "1000"]);
        let leader = cluster.leader();
        let [damaged, lagging] = cluster.followers()[..] else { panic!("three nodes") };
        write_keys(&cluster, leader, 0, 50);
        cluster.wait_until_applied(&[1, 2, 3]);
        cluster.kill(lagging);
        write_keys(&cluster, leader, 50, 60);
        cluster.wait_until_applied(&[leader, damaged]);
        cluster.kill(damaged);
        cluster.kill(leader);
        // The repaired log is shorter than that of the lagging node, which could thus win an
        // election.
        let data = cluster.data(damaged);
        damage(&segments(&data)[0], 30);
        let (code, words) = repair(&data);
        assert_eq!(code, Some(0), "{words}");
        cluster.start_node(damaged);
        cluster.start_node(lagging);
        // Long enough for many elections.
        let patience = Instant::now() + Duration::from_secs(4);
        while Instant::now() < patience {
            for id in [damaged, lagging] {
                assert_ne!(
                    cluster.node(id).status("role"),
                    "leader",
                    "node {id} lacks what was said"
                );
            }
            let answer = cluster.text(lagging).ask("SET k0 forked");
            assert!(answer.starts_with("ERROR "), "{answer}");
        }
        cluster.start_node(leader);
        cluster.wait_until_applied(&[1, 2, 3]);
        for id in 1..=3 {
            assert_has_keys(&cluster, id, 60);
        }
    }

    #[test]
    fn a_damaged_base_snapshot_is_replaced_from_a_peer() {
        let mut cluster = Cluster::start_with(3, 0, &["--snapshot-log-bytes-min", "1mb"]);
        let servers = cluster.servers();
        let load =
            ["--follow", "-c", "4", "-P", "32", "--key-space", "500", "--requests", "200000"];
        let mut bench = kvorum();
        bench.args(["bench", "--servers", &servers, "--set", "1", "--get", "0"]).args(load);
        assert!(bench.run().status.success());
        // The load may have caused an election.
        let leader = cluster.leader();
        let damaged = cluster.followers()[0];
        cluster.node(damaged).wait_for_status("log_from", |from| from > 1000);
        write_keys(&cluster, leader, 0, 20);
        cluster.wait_until_applied(&[1, 2, 3]);
        cluster.kill(damaged);
        let data = cluster.data(damaged);
        let names = fs::read_dir(&data).unwrap().map(|entry| entry.unwrap().path());
        let is_snapshot =
            |path: &PathBuf| path.extension().is_some_and(|extension| extension == "kv");
        for path in names.filter(is_snapshot) {
            let mut bytes = fs::read(&path).unwrap();
            let middle = bytes.len() / 2;
            bytes[middle] ^= 1;
            fs::write(&path, bytes).unwrap();
        }
        let refused = cluster.start_and_fail(damaged);
        assert!(refused.error_line().contains("is corrupt at offset"), "{refused:?}");
        cluster.start_node_with(damaged, &["--repair-from-peers"]);
        cluster.wait_until_applied(&[1, 2, 3]);
        assert_has_keys(&cluster, damaged, 20);
        cluster.kill(damaged);
        cluster.start_node(damaged);
        cluster.wait_until_applied(&[1, 2, 3]);
    }

    #[test]
    fn an_unrepairable_directory_is_left_unchanged() {
        let image = |data: &Path| -> Vec<(PathBuf, Vec<u8>)> {
            let mut names: Vec<_> =
                fs::read_dir(data).unwrap().map(|entry| entry.unwrap().path()).collect();
            names.sort();
            names.into_iter().map(|path| (path.clone(), fs::read(&path).unwrap())).collect()
        };
        // A single node has no peer that could supply the lost entries.
        let mut server = Server::start(&[]);
        let (code, words) = repair(server.data());
        assert_eq!(code, Some(1), "{words}");
        assert!(words.contains("is in use by another process"), "{words}");
        for key in 0..20 {
            assert_eq!(server.text().ask(&format!("SET k{key} v")), "OK");
        }
        server.kill();
        damage(&segments(server.data())[0], 10);
        let before = image(server.data());
        let (code, words) = repair(server.data());
        assert_eq!(code, Some(1), "{words}");
        assert!(words.contains("lists no other voter"), "{words}");
        let refused = Server::try_start(server.data(), &["--repair-from-peers"]).err().unwrap();
        assert!(refused.error_line().contains("lists no other voter"), "{refused:?}");
        assert_eq!(image(server.data()), before);
        // The tail is damaged, so the last term, vote and index are unknown.
        let mut cluster = Cluster::start(3);
        let damaged = cluster.followers()[0];
        write_keys(&cluster, cluster.leader(), 0, 20);
        cluster.wait_until_applied(&[1, 2, 3]);
        until("a mark is set", || {
            let bytes = fs::read(&segments(&cluster.data(damaged))[0]).unwrap();
            let last = bytes.chunks(BLOCK_BYTES).rfind(|block| block.starts_with(b"KVR1"))?;
            (last[20] == 6).then_some(())
        });
        cluster.kill(damaged);
        let data = cluster.data(damaged);
        let path = &segments(&data)[0];
        let mut bytes = fs::read(path).unwrap();
        bytes[16] ^= 1;
        fs::write(path, bytes).unwrap();
        let before = image(&data);
        let (code, words) = repair(&data);
        assert_eq!(code, Some(1), "{words}");
        assert!(
            words.contains("the node's last vote and acknowledged entries are not recorded"),
            "{words}"
        );
        assert!(words.contains("kvorum member remove"), "{words}");
        assert_eq!(image(&data), before);
        // Repair does not create a missing directory.
        let nowhere = data.join("nowhere");
        let (code, words) = repair(&nowhere);
        assert_eq!(code, Some(1), "{words}");
        assert!(words.contains("nowhere: not a kvorum data directory"), "{words}");
        assert!(!nowhere.exists());
    }

    #[test]
    fn the_plan_of_a_completed_repair_truncates_nothing() {
        let mut cluster = Cluster::start(3);
        let (leader, damaged) = (cluster.leader(), cluster.followers()[0]);
        write_keys(&cluster, leader, 0, 100);
        cluster.wait_until_applied(&[1, 2, 3]);
        cluster.kill(damaged);
        let (data, none) = (cluster.data(damaged), LogIndex(0));
        damage(&segments(&data)[0], 30);
        let disk = FileDisk::open(&data, false).unwrap();
        wal::diagnose(&disk, none, none).unwrap().unwrap().order(&disk).unwrap();
        drop(disk);
        let plan = fs::read(data.join("repair")).unwrap();
        cluster.start_node(damaged);
        write_keys(&cluster, cluster.leader(), 100, 110);
        cluster.wait_until_applied(&[1, 2, 3]);
        cluster.terminate(damaged);
        fs::write(data.join("repair"), plan).unwrap();
        assert!(cluster.start_and_fail(damaged).error_line().contains("a completed repair"));
    }

    /// Clusters with the same member list have the same cluster ID.
    #[test]
    fn a_snapshot_of_another_cluster_with_the_same_members_is_refused() {
        let mut cluster = Cluster::prepare(2, 0, &[]);
        let (data, aside) = (cluster.data(1), tempfile::tempdir().unwrap());
        let lives = [20, 100].map(|keys| {
            [1, 2].into_iter().for_each(|id| cluster.start_node(id));
            write_keys(&cluster, cluster.leader(), 0, keys);
            cluster.wait_until_applied(&[1, 2]);
            assert_eq!(ask(&mut Resp::connect(cluster.address(1)), "SAVE"), "+OK");
            [1, 2].into_iter().for_each(|id| _ = cluster.terminate(id));
            let life = aside.path().join(keys.to_string());
            fs::rename(&data, &life).unwrap();
            fs::remove_dir_all(cluster.data(2)).unwrap();
            (snapshot::list(&FileDisk::open_read_only(&life)).unwrap().remove(0), life)
        });
        for ((own, life), (foreign, _)) in [(&lives[0], &lives[1]), (&lives[1], &lives[0])] {
            tool("cp", &["-r", life.to_str().unwrap(), data.to_str().unwrap()]);
            fs::remove_file(data.join(own.name())).unwrap();
            fs::copy(&foreign.path, data.join(foreign.name())).unwrap();
            let exit = cluster.start_and_fail(1);
            assert!(exit.error_line().contains("cluster with the same member list"), "{exit:?}");
            fs::remove_dir_all(&data).unwrap();
        }
    }

    #[test]
    fn a_foreign_snapshot_replaces_no_incremental_one() {
        let flags = ["--spill-everything=true", "--incremental-snapshots=true"];
        let mut cluster = Cluster::prepare(2, 0, &flags);
        let (data, aside) = (cluster.data(1), tempfile::tempdir().unwrap());
        let backup = aside.path().join("backup");
        for keys in [100, 20] {
            [1, 2].into_iter().for_each(|id| _ = fs::remove_dir_all(cluster.data(id)));
            [1, 2].into_iter().for_each(|id| cluster.start_node(id));
            write_keys(&cluster, cluster.leader(), 0, keys);
            cluster.wait_until_applied(&[1, 2]);
            assert_eq!(ask(&mut Resp::connect(cluster.address(1)), "SAVE"), "+OK");
            if keys == 100 {
                succeeds(kvorum().args(["backup", "-u", cluster.address(1)]).arg(&backup));
            }
            [1, 2].into_iter().for_each(|id| _ = cluster.terminate(id));
        }
        let (name, directory) = ("backup", FileDisk::open_read_only(aside.path()));
        let index = snapshot::verify(&directory, name, None).unwrap().index;
        let own = snapshot::list(&FileDisk::open_read_only(&data)).unwrap().remove(0);
        assert!(own.is_incremental() && own.index < index);
        let foreign = data.join(snapshot::snapshot_name(index));
        fs::copy(&backup, &foreign).unwrap();
        let exit = cluster.start_and_fail(1);
        assert!(exit.error_line().contains("cluster with the same member list"), "{exit:?}");
        assert!(own.path.exists());
        fs::remove_file(foreign).unwrap();
        [1, 2].into_iter().for_each(|id| cluster.start_node(id));
        assert_eq!(ask(&mut Resp::connect(cluster.address(cluster.leader())), "DBSIZE"), ":20");
    }
}
