//! The levels of `--fsync` below `always`: their waits, and kills and power failures.

use std::fs;
use std::path::{Path, PathBuf};

use crate::support::cluster::Cluster;
use crate::support::disk::{self, StallingDisk};
use crate::support::http::metric;
use crate::support::ports::free_address;
use crate::support::process::{Run as _, succeeds};
use crate::support::resp::Resp;
use crate::support::server::{Server, kvorum};
use crate::support::strace::{self, Strace};
use crate::support::{tool, until};

/// Waits until the running nodes confirm entries at a level.
pub fn await_level(cluster: &Cluster, level: &str) {
    for id in cluster.running() {
        until(level, || {
            let has = |name: &str| cluster.data(id).join(name).exists();
            let has_flag = match level {
                "always" => !has("dirty-replicated"),
                _ => has(&format!("dirty-{level}")),
            };
            (has_flag && cluster.node(id).status("durability") == level).then_some(())
        });
    }
}

/// Lets the next start of a killed node find another page cache.
pub fn reboot(data: &Path) {
    fs::write(data.join("dirty-cache"), "another boot").unwrap();
}

/// Whether this kernel can prove that a page cache has survived.
fn has_cache_ids() -> bool {
    use kvorum_storage::disk::{Disk as _, FileDisk};
    let id = FileDisk::open_read_only(Path::new(".")).cache_id();
    crate::support::is_allowed(id.map(drop).ok_or_else(|| "it needs sysfs or Linux 6.8".to_owned()))
}

fn run(cluster: &Cluster, id: usize, line: &str) -> String {
    until(line, || {
        // A node without a leader may close the connection.
        let mut client = Resp::connect(cluster.address(id));
        client.send(&Vec::from_iter(line.split(' ')));
        Some(client.try_next()?.trim_end().to_owned()).filter(|reply| !reply.starts_with('-'))
    })
}

/// Copies the directories of running nodes at one moment, as a later power failure may leave them.
fn images<const N: usize>(cluster: &Cluster, ids: [usize; N]) -> [PathBuf; N] {
    ids.into_iter().for_each(|id| cluster.pause(id));
    let copies = ids.map(|id| {
        let copy = cluster.data(id).with_extension("image");
        _ = fs::remove_dir_all(&copy);
        tool("cp", &["-a", cluster.data(id).to_str().unwrap(), copy.to_str().unwrap()]);
        copy
    });
    ids.into_iter().for_each(|id| cluster.resume(id));
    copies
}

fn cut_power(cluster: &mut Cluster, id: usize, image: &Path) {
    cluster.kill(id);
    fs::remove_dir_all(cluster.data(id)).unwrap();
    fs::rename(image, cluster.data(id)).unwrap();
    reboot(&cluster.data(id));
}

/// Starts three nodes that never sync, and waits until each has synced the same entries.
fn start_unsynced() -> Cluster {
    let cluster = Cluster::start_with(3, 0, &["--fsync", "never"]);
    await_level(&cluster, "relaxed");
    until("all have synced a write", || {
        let mut client = Resp::connect(cluster.address(cluster.leader()));
        let replies = client.pipeline(&["SET synced 1", "WAITAOF 1 2 0"]);
        (replies == ["+OK ", "*2 :1 :2 "]).then_some(())
    });
    cluster
}

#[test]
fn no_write_waits_for_a_sync_except_for_a_lock_or_an_export() {
    if !strace::is_allowed() {
        return;
    }
    for (fsync, level) in [("replicated", "replicated"), ("20", "relaxed")] {
        let cluster = Cluster::start_with(3, 0, &["--fsync", fsync]);
        await_level(&cluster, level);
        let leader = cluster.leader();
        // A sync may wait for the previous one. Together they must not count as a stalled disk.
        let delay = |id| Strace::inject(cluster.node(id).pid(), "fdatasync", "delay_enter=300ms");
        let delays = [1, 2, 3].map(delay);
        let mut client = Resp::connect(cluster.address(leader));
        let mut is_synced_before_reply = |line: &str| {
            let last = cluster.node(leader).status_number("last");
            client.pipeline(&[line]);
            (1..=3).any(|id| cluster.node(id).status_number("synced") > last)
        };
        until("a write is acknowledged before its sync", || {
            (!is_synced_before_reply("INCR counter")).then_some(())
        });
        // The second client is queued, and gets the lock through the deletion.
        for line in ["LOCK lock 600000 holder", "LOCK lock 600000 waiter", "DEL lock"] {
            assert!(is_synced_before_reply(line), "{line}");
        }
        // `export --follow` begins with this command.
        client.send(&["CHANGES", "KEEP", "", "exported-position", "0"]);
        let reply = client.next();
        assert!(reply.starts_with(':'), "{reply}");
        let last = cluster.node(leader).status_number("last");
        client.pipeline(&["INCR counter"]);
        assert!((1..=3).any(|id| cluster.node(id).status_number("synced") > last));
        assert_eq!(cluster.node(leader).status("durability"), "always");
        delays.into_iter().for_each(Strace::detach);
    }
}

#[test]
fn replicated_is_always_without_all_voters() {
    let mut cluster = Cluster::start_with(3, 0, &["--fsync", "replicated"]);
    await_level(&cluster, "replicated");
    let follower = cluster.followers()[0];
    assert_eq!(cluster.terminate(follower).code, Some(0));
    assert!(!cluster.data(follower).join("dirty-replicated").exists());
    await_level(&cluster, "always");
    assert_eq!(run(&cluster, cluster.leader(), "SET key 1"), "+OK");
    cluster.start_node(follower);
    await_level(&cluster, "replicated");
}

#[test]
fn after_a_kill_of_all_processes_a_majority_continues() {
    if !has_cache_ids() {
        return;
    }
    let mut cluster = start_unsynced();
    (1..=3).for_each(|id| {
        until("the proof", || {
            fs::metadata(cluster.data(id).join("dirty-cache"))
                .ok()
                .filter(|it| it.len() > 0)
                .map(drop)
        })
    });
    run(&cluster, 1, "SET key 1");
    (1..=3).for_each(|id| cluster.kill(id));
    (1..=2).for_each(|id| cluster.start_node(id));
    assert_eq!(run(&cluster, 1, "EXISTS key"), ":1");
}

#[test]
fn a_voter_that_has_lost_power_elects_no_leader_without_the_write() {
    let mut cluster = start_unsynced();
    let (leader, [lagging, cut]) = (cluster.leader(), cluster.followers().try_into().unwrap());
    cluster.terminate(lagging);
    // An election meanwhile would sync the log, which no power failure can undo.
    let image = until("a write that is not synced", || {
        let synced = || ["term", "synced"].map(|name| cluster.node(cut).status(name));
        run(&cluster, leader, "DEL key");
        let (before, [image]) = (synced(), images(&cluster, [cut]));
        run(&cluster, leader, "SET key 1");
        cluster.pause(leader);
        if synced() == before {
            return Some(image);
        }
        cluster.resume(leader);
        None
    });
    cut_power(&mut cluster, cut, &image);
    [lagging, cut].into_iter().for_each(|id| cluster.start_node(id));
    let servers = [lagging, cut].map(|id| cluster.address(id)).join(",");
    until("the status names the voter", || {
        let output = kvorum().args(["status", "-u", &servers]).run();
        String::from_utf8_lossy(&output.stderr).find(&format!("without node {leader}:"))
    });
    cluster.resume(leader);
    assert_eq!(run(&cluster, cut, "EXISTS key"), ":1");
    until("it is certain", || {
        (!cluster.text(cut).ask("STATUS").contains("uncertain")).then_some(())
    });
}

#[test]
fn after_a_power_failure_of_all_voters_no_version_is_issued_twice() {
    let mut cluster = start_unsynced();
    let images = images(&cluster, [1, 2, 3]);
    (0..20).for_each(|_| _ = run(&cluster, 1, "INCR lost"));
    let issued = cluster.node(1).status_number("applied");
    (1..=3).for_each(|id| cluster.pause(id));
    (1..=3).for_each(|id| cut_power(&mut cluster, id, &images[id - 1]));
    (1..=3).for_each(|id| cluster.start_node(id));
    assert_eq!(run(&cluster, 1, "EXISTS synced lost"), ":1");
    assert!(cluster.node(1).status_number("applied") > issued);
    let logs = String::from_iter((1..=3).map(|id| cluster.terminate(id).stderr));
    assert!(logs.contains("may be lost"), "{logs}");
}

/// A watch may resume before its node has applied the gap, or after that.
#[test]
fn a_watch_from_a_lost_version_is_behind() {
    let mut cluster = start_unsynced();
    let kept = cluster.node(cluster.leader()).status_number("applied");
    let images = images(&cluster, [1, 2, 3]);
    (0..20).for_each(|_| _ = run(&cluster, 1, "INCR lost"));
    let lost = cluster.node(1).status_number("applied");
    (1..=3).for_each(|id| cluster.pause(id));
    (1..=3).for_each(|id| cut_power(&mut cluster, id, &images[id - 1]));
    let watch = |cluster: &Cluster, from: u64| {
        let mut watcher = cluster.text(1);
        // Otherwise a node without a leader closes the connection.
        assert_eq!(watcher.ask("QUORUM r=1"), "OK");
        assert_eq!(watcher.ask(&format!("WATCH l from={from}")), format!("WATCHING from={from}"));
        watcher
    };
    cluster.start_node(1);
    let (early, mut intact) = (watch(&cluster, lost), watch(&cluster, kept));
    (2..=3).for_each(|id| cluster.start_node(id));
    run(&cluster, 1, "SET later 1");
    for mut watcher in [early, watch(&cluster, lost)] {
        let line = watcher.reply();
        assert!(line.starts_with("BEHIND from="), "{line}");
    }
    let line = until("a change", || Some(intact.reply()).filter(|it| !it.starts_with("PROGRESS")));
    assert!(line.starts_with("SET ") && line.ends_with(" later 1"), "{line}");
}

#[test]
fn a_rebuild_ends_the_wait_for_a_lost_voter() {
    let mut cluster = start_unsynced();
    (1..=3).for_each(|id| cluster.kill(id));
    for id in 1..=2 {
        reboot(&cluster.data(id));
        cluster.start_node(id);
    }
    until("the wait", || cluster.text(1).ask("STATUS").find("awaiting_voters"));
    succeeds(kvorum().args(["shard", "rebuild", "--yes", "-u", &cluster.servers()]));
    assert_eq!(run(&cluster, 1, "EXISTS synced"), ":1");
    assert_eq!(run(&cluster, 2, "SET key 1"), "+OK");
}

#[test]
fn waitaof_causes_a_sync_on_one_node() {
    let server = Server::start(&["--fsync", "never"]);
    until("the level", || server.data().join("dirty-relaxed").exists().then_some(()));
    let mut client = Resp::connect(server.address());
    client.pipeline(&["SET key 1"]);
    assert_eq!(client.pipeline(&["WAITAOF 1 0 0"]), ["*2 :1 :0 "]);
    assert_eq!(server.status("synced"), server.status("last"));
}

#[test]
fn a_stalled_background_sync_shows_in_the_metrics() {
    if !strace::is_allowed() {
        return;
    }
    let http = free_address();
    let server = Server::start(&["--fsync", "20", "--http-listen", &http]);
    until("the level", || server.data().join("dirty-relaxed").exists().then_some(()));
    let delay = Strace::inject(server.pid(), "fdatasync", "delay_enter=2s");
    Resp::connect(server.address()).pipeline(&["SET key 1"]);
    until("the sync is pending", || {
        metric(&http, "kvorum_log_write_pending_seconds").filter(|it| *it > 0.5)
    });
    delay.detach();
}

#[test]
fn a_learner_counts_for_wait_only_once_the_voters_have_synced() {
    if !strace::is_allowed() {
        return;
    }
    let cluster = Cluster::start_with(1, 1, &["--fsync", "never"]);
    until("the level", || cluster.data(1).join("dirty-relaxed").exists().then_some(()));
    let delay = Strace::inject(cluster.node(1).pid(), "fdatasync", "delay_enter=300ms");
    let last = cluster.node(1).status_number("last");
    let mut client = Resp::connect(cluster.address(1));
    assert_eq!(client.pipeline(&["SET key 1", "WAIT 1 0"]), ["+OK ", ":1 "]);
    assert!(cluster.node(1).status_number("synced") > last);
    delay.detach();
}

mod long {
    use super::*;

    #[test]
    fn power_failures_of_real_file_systems_lose_only_what_the_level_allows() {
        if !disk::is_allowed() {
            return;
        }
        for (fsync, level, safe_cuts) in [("replicated", "replicated", 2), ("never", "relaxed", 1)]
        {
            let disks = [(); 3].map(|()| StallingDisk::with_journal(256));
            let mut cluster = Cluster::prepare(3, 0, &["--fsync", fsync]);
            for (id, disk) in (1..).zip(&disks) {
                cluster.keep_data_in(id, disk.disk.path().join("data"));
                cluster.start_node(id);
            }
            for cuts in 1..=3 {
                await_level(&cluster, level);
                let (leader, mut ids) = (cluster.leader(), cluster.followers());
                ids.insert(0, leader);
                ids.truncate(cuts);
                // A retry after an election adds no second member.
                let add =
                    |member: usize| run(&cluster, leader, &format!("SADD set{cuts} {member}"));
                (0..50).for_each(|member| _ = add(member));
                until("a sync", || {
                    let lines = [&format!("INCR syncs{cuts}"), "WAITAOF 1 1 0"];
                    let replies = Resp::connect(cluster.address(leader)).pipeline(&lines);
                    replies[1].starts_with("*2 :1 ").then_some(())
                });
                (50..100).for_each(|member| _ = add(member));
                let issued = cluster.node(leader).status_number("applied");

                ids.iter().for_each(|id| cluster.pause(*id));
                for id in &ids {
                    disks[id - 1].cut_power(|| cluster.kill(*id));
                }
                ids.iter().for_each(|id| cluster.start_node(*id));
                let counts = [1, 2, 3].map(|id| run(&cluster, id, &format!("SCARD set{cuts}")));
                assert!(counts.iter().all(|count| *count == counts[0]), "{counts:?}");
                let kept: usize = counts[0][1..].parse().unwrap();
                assert!(
                    kept >= if cuts <= safe_cuts { 100 } else { 50 },
                    "{fsync}, {cuts}: {kept}"
                );
                assert!(cluster.node(leader).status_number("applied") > issued);
            }
        }
    }
}
