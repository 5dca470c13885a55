//! Snapshots and log compaction with real processes: disk and memory use stay bounded despite
//! kills, and a node that was offline for long catches up automatically.

use std::fs;
use std::path::Path;

use crate::support::cluster::Cluster;
use crate::support::process::{OUTPUT_TIMEOUT, Process};
use crate::support::resources::resident_bytes;
use crate::support::server::{Server, kvorum};
use crate::support::until;

const MIB: u64 = 1 << 20;

/// Returns the total size of the files in a data directory.
fn disk_bytes(data: &Path) -> u64 {
    let entries = fs::read_dir(data).unwrap();
    // A file may be deleted while the directory is read.
    entries.filter_map(|entry| entry.unwrap().metadata().ok()).map(|file| file.len()).sum()
}

/// Writes from several connections, in the background.
fn start_load(servers: &str, arguments: &[&str]) -> Process {
    let mut command = kvorum();
    command.args(["bench", "--servers", servers, "--set", "1", "--get", "0"]);
    Process::start(command.args(["--warmup-seconds", "0"]).args(arguments))
}

mod slow {
    use super::*;

    #[test]
    fn an_endless_overwrite_takes_bounded_disk_and_memory() {
        let server = Server::start(&["--snapshot-log-bytes-min", "16mb"]);
        // 2,000 keys of a KiB, each overwritten some 300 times: 600 MiB of log.
        let arguments = ["-c", "8", "-P", "16", "--key-space", "2000", "--value-bytes", "1024"];
        let requests = ["--requests", "600000"];
        let mut load = start_load(server.address(), &[&arguments[..], &requests].concat());
        let (mut disk_max, mut memory_max) = (0, 0);
        server.wait_for_status("keys", |keys| keys == 2000);
        let memory_before = resident_bytes(server.pid());
        let deadline = std::time::Instant::now() + OUTPUT_TIMEOUT;
        while load.is_running() {
            assert!(std::time::Instant::now() < deadline, "the load does not finish");
            // The request throttles the loop.
            server.status("snapshot");
            disk_max = disk_max.max(disk_bytes(server.data()));
            memory_max = memory_max.max(resident_bytes(server.pid()));
        }
        assert!(load.wait().success());
        assert!(server.status_number("snapshot") > 100_000, "snapshots are taken all the time");
        // Segments have 64 MiB. The bound covers the active one, the spare, and the log since the
        // older snapshot, with 16 MiB between snapshots.
        assert!(disk_max < 2 * 2 * MIB + 420 * MIB, "{} MiB of disk", disk_max / MIB);
        let grown = memory_max.saturating_sub(memory_before) as u64;
        assert!(grown < 96 * MIB, "{} MiB more memory", grown / MIB);
    }

    #[test]
    fn a_follower_that_was_away_for_two_million_writes_gets_a_snapshot_under_load() {
        let mut cluster = Cluster::start_with(3, 0, &["--snapshot-log-bytes-min", "8mb"]);
        let leader = cluster.leader();
        let away = *cluster.followers().first().unwrap();
        let staying: Vec<usize> = (1..=3).filter(|id| *id != away).collect();
        assert_eq!(cluster.text(leader).ask("SET first 1"), "OK");
        cluster.wait_until_applied(&[1, 2, 3]);
        cluster.kill(away);
        let gone_at = cluster.node(leader).status_number("last");
        let servers = staying.iter().map(|id| cluster.address(*id)).collect::<Vec<_>>().join(",");
        let arguments = ["--follow", "-c", "20", "-P", "32", "--key-space", "50000"];
        let sizes = ["--value-bytes", "16", "--requests", "1000000000"];
        let mut load = start_load(&servers, &[&arguments[..], &sizes].concat());
        // The leader retains the log for the offline follower only for a while. Each step has its
        // own timeout, because the loop takes minutes on a busy machine.
        for written in (100_000..=2_000_000).step_by(100_000) {
            cluster.node(leader).wait_for_status("last", |last| last > gone_at + written);
        }
        cluster.node(leader).wait_for_status("log_from", |from| from > gone_at + 200_000);
        cluster.start_node(away);
        let node = cluster.node(away);
        node.wait_for_status("log_from", |from| from > gone_at + 1);
        node.wait_for_status("snapshot", |snapshot| snapshot > gone_at);
        assert!(load.is_running(), "it is endless");
        drop(load);
        cluster.wait_until_applied(&[1, 2, 3]);
        let keys = cluster.node(leader).status_number("keys");
        assert_eq!(cluster.node(away).status_number("keys"), keys);
        assert_eq!(cluster.text(away).ask("GET first"), "VALUE 1");
    }

    #[test]
    fn an_installed_snapshot_survives_restarts_and_is_sent_to_other_members() {
        let arguments = ["--snapshot-log-bytes-min", "1mb"];
        let mut cluster = Cluster::start_with(3, 0, &arguments);
        let leader = cluster.leader();
        let [one, other] = cluster.followers()[..] else { panic!("three nodes") };
        cluster.kill(one);
        let gone_at = cluster.node(leader).status_number("last");
        let load =
            ["--follow", "-c", "4", "-P", "32", "--key-space", "500", "--requests", "200000"];
        let servers = format!("{},{}", cluster.address(leader), cluster.address(other));
        assert!(start_load(&servers, &load).wait().success());
        for id in [leader, other] {
            cluster.node(id).wait_for_status("log_from", |from| from > gone_at + 1000);
        }
        cluster.start_node(one);
        cluster.wait_until_applied(&[1, 2, 3]);
        for _ in 0..2 {
            cluster.kill(one);
            cluster.start_node(one);
            cluster.wait_until_applied(&[1, 2, 3]);
        }
        // The third node loses its whole log, and the node with the installed snapshot becomes the
        // leader. A slow machine may cause other elections.
        loop {
            match cluster.leader() {
                leads if leads == one => break,
                leads => _ = cluster.text(leads).ask(&format!("TRANSFER {one}")),
            }
        }
        assert_eq!(cluster.text(one).ask("SET after install"), "OK");
        cluster.wait_until_applied(&[1, 2, 3]);
        assert_eq!(cluster.text(other).ask("GET after"), "VALUE install");
    }

    #[test]
    fn a_start_without_the_snapshot_says_to_put_it_back() {
        let mut server = Server::start(&["--snapshot-log-bytes-min", "1mb"]);
        let load = ["--key-space", "10", "--value-bytes", "100000", "--requests", "200"];
        until("the first segment is dropped", || {
            assert!(start_load(server.address(), &load).wait().success());
            (!server.data().join("segment-0000000000000001.log").exists()).then_some(())
        });
        server.kill();
        let paths = fs::read_dir(server.data()).unwrap().map(|entry| entry.unwrap().path());
        let snapshots = Vec::from_iter(paths.filter(|it| it.extension() == Some("kv".as_ref())));
        snapshots.iter().for_each(|it| fs::rename(it, it.with_extension("aside")).unwrap());
        let Err(exit) = Server::try_start(server.data(), &[]) else { panic!("it has started") };
        assert!(exit.stderr.contains("has no snapshot; if a snapshot-*"), "{}", exit.stderr);
        snapshots.iter().for_each(|it| fs::rename(it.with_extension("aside"), it).unwrap());
        server.start_again();
        server.wait_for_status("keys", |keys| keys == 10);
    }

    #[test]
    fn an_acknowledged_snapshot_appears_in_the_status() {
        let server = Server::start(&[]);
        let mut client = server.text();
        for n in 0..20 {
            client.send(&format!("SET k {n}\nSNAPSHOT\nSTATUS"));
            assert_eq!(client.reply(), "OK");
            let taken = client.reply();
            let index = taken.strip_prefix("SNAPSHOT index=").expect("it is taken");
            let status = client.reply();
            assert!(status.contains(&format!(" snapshot={index} ")), "{taken}: {status}");
        }
    }

    #[test]
    fn recovery_falls_back_to_the_older_snapshot_if_the_newest_is_damaged() {
        let mut server = Server::start(&[]);
        let mut client = server.text();
        assert_eq!(client.ask("SET a 1"), "OK");
        assert!(client.ask("SNAPSHOT").starts_with("SNAPSHOT"), "it is taken");
        assert_eq!(client.ask("SET b 2"), "OK");
        assert!(client.ask("SNAPSHOT").starts_with("SNAPSHOT"), "it is taken");
        assert_eq!(client.ask("SET c 3"), "OK");
        server.kill();
        let mut snapshots: Vec<_> = fs::read_dir(server.data())
            .unwrap()
            .map(|entry| entry.unwrap().path())
            .filter(|path| path.extension().is_some_and(|kind| kind == "kv"))
            .collect();
        snapshots.sort();
        let [_, newest] = &snapshots[..] else { panic!("two snapshots: {snapshots:?}") };
        let mut bytes = fs::read(newest).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        fs::write(newest, bytes).unwrap();
        server.start_again();
        let mut client = server.text();
        for (key, value) in [("a", "1"), ("b", "2"), ("c", "3")] {
            assert_eq!(client.ask(&format!("GET {key}")), format!("VALUE {value}"));
        }
    }
}
