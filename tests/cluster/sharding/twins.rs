//! Restores with `--started`, from archives that have gaps, damage or several stores.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use crate::support::cluster::Cluster;
use crate::support::process::{Run as _, succeeds};
use crate::support::server::kvorum;
use crate::support::store::{Group, Store};
use crate::support::until;

const DAMAGED: &str = "damaged-key";

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path())
}

fn archive_flag(temp: &TempDir) -> String {
    format!("--archive-dir={}", temp.path().join("archive").display())
}

fn dry_run(temp: &TempDir, flags: &str) -> Command {
    let mut command = kvorum();
    command.arg("restore").arg(temp.path().join("archive")).arg("--dry-run");
    command.args(flags.split_whitespace());
    command
}

/// Returns the distinct values of a field, in order.
fn values(text: &str, field: &str) -> Vec<String> {
    let words = text.split_whitespace().filter_map(|word| word.strip_prefix(field));
    Vec::from_iter(BTreeSet::from_iter(words.map(str::to_owned)))
}

/// Returns the times at which the histories in the archive have started, oldest first.
fn starts(temp: &TempDir) -> Vec<String> {
    values(&String::from_utf8(dry_run(temp, "").run().stderr).unwrap(), "started=")
}

fn set(group: &Cluster, key: &str) {
    until("a write", || {
        (group.text(group.leader()).ask(&format!("SET {key} 1")) == "OK").then_some(())
    });
}

/// Kills the nodes once their logs are archived.
fn stop(group: &mut Cluster) {
    let commit = group.node(group.leader()).status_number("commit");
    let ids = Vec::from_iter(group.running());
    ids.iter().for_each(|id| group.node(*id).wait_for_status("archived", |it| it >= commit));
    ids.into_iter().for_each(|id| group.kill(id));
}

/// Starts a group of two nodes on the directories with this name.
fn start(group: &mut Cluster, temp: &TempDir, name: &str, flags: &[&str]) {
    for id in 1..=2 {
        group.keep_data_in(id, temp.path().join(format!("{name}-{id}")));
        group.start_node_with(id, flags);
    }
    group.leader();
}

#[test]
fn a_version_that_a_restore_has_skipped_is_no_point_of_its_history() {
    let (temp, original) = (tempfile::tempdir().unwrap(), Cluster::start(1));
    let backup = temp.path().join("store.kv");
    set(&original, "old");
    succeeds(kvorum().args(["backup", "-u", &original.servers()]).arg(&backup));
    let mut restored = Cluster::prepare(1, 0, &[&archive_flag(&temp)]);
    restored.restore(kvorum(), &backup, &[]);
    set(&restored, "new");
    let issued = restored.node(1).status_number("commit");
    stop(&mut restored);
    assert_eq!(
        values(&succeeds(&mut dry_run(&temp, &format!("--to-version {issued}"))), "keys="),
        ["2"]
    );
    let refusal = dry_run(&temp, &format!("--to-version {}", issued - 100)).run();
    let error = String::from_utf8_lossy(&refusal.stderr);
    assert!(!refusal.status.success() && error.contains("has skipped it"), "{refusal:?}");
}

/// Stops groups 1 and 2.
fn stop_store(store: &mut Store) {
    (1..=2).for_each(|number| stop(store.group_mut(number)));
}

/// Starts groups 1 and 2 of a twin.
fn start_store(store: &mut Store, temp: &TempDir, twin: &str) {
    for number in 1..=2 {
        start(store.group_mut(number), temp, &format!("{twin}-{number}"), &[&archive_flag(temp)]);
    }
}

/// Restores a backup of two groups twice, as `live` with one key and then as `drill` with two.
/// Returns the store while `live` runs again.
fn live_after_a_drill(temp: &TempDir) -> Store {
    let (backup, mut store) = (temp.path().join("backup"), Store::launch(&[], &[]));
    succeeds(Store::start(&[1, 1]).command(&["backup"]).arg(&backup));
    (1..=2).for_each(|_| _ = store.push(Group::prepare(2, &[])));
    for (twin, keys) in [("live", &["a"][..]), ("drill", &["b", "c"])] {
        for (number, id) in [(1, 1), (1, 2), (2, 1), (2, 2)] {
            let group = store.group(number);
            let member =
                |id| format!("--member={id}={}/{}", group.address(id), group.peer_address(id));
            let mut restore = kvorum();
            restore.arg("restore").arg(&backup).args([1, 2].map(member));
            restore.args([format!("--group={number}"), format!("--id={id}")]);
            succeeds(restore.arg("--data").arg(temp.path().join(format!("{twin}-{number}-{id}"))));
        }
        start_store(&mut store, temp, twin);
        store.join(2);
        keys.iter().for_each(|key| set(store.root(), key));
        stop_store(&mut store);
    }
    start_store(&mut store, temp, "live");
    store
}

mod slow {
    use super::*;

    #[test]
    fn a_cluster_that_is_sharded_after_a_gap_keeps_all_its_ranges() {
        let (temp, mut root) = (tempfile::tempdir().unwrap(), Cluster::prepare(2, 0, &[]));
        let archive = archive_flag(&temp);
        for twin in ["former", "live"] {
            start(&mut root, &temp, twin, &[&archive]);
            set(&root, "before");
            stop(&mut root);
        }
        // The archive continues with a snapshot, as it does once the log has been dropped.
        start(&mut root, &temp, "live", &[]);
        let mut other = Cluster::start_with(1, 0, &[&archive]);
        succeeds(kvorum().args(["shard", "add", other.address(1), "-u", &root.servers()]));
        set(&root, "after");
        stop(&mut other);
        let leader = root.leader();
        assert!(root.text(leader).ask("SNAPSHOT").starts_with("SNAPSHOT index="));
        let later = temp.path().join("later");
        fs::create_dir(&later).unwrap();
        let is_snapshot = |it: &PathBuf| it.to_str().unwrap().contains("/snapshot-");
        let snapshot = entries(&root.data(leader)).filter(is_snapshot).max().unwrap();
        fs::copy(&snapshot, later.join(snapshot.file_name().unwrap())).unwrap();

        let flags = format!("{} --latest --started {}", later.display(), starts(&temp)[1]);
        let lines = succeeds(&mut dry_run(&temp, &flags));
        assert_eq!(values(&lines, "group="), ["1", "2"], "{lines}");
        assert_eq!(values(&lines, "keys="), ["0", "2"], "{lines}");
    }

    #[test]
    fn a_group_that_is_added_after_a_drill_belongs_to_the_live_store() {
        let temp = tempfile::tempdir().unwrap();
        let mut store = live_after_a_drill(&temp);
        let added = store.push(Group::launch(1, &[&archive_flag(&temp)]));
        store.group(added).leader();
        store.join(added);
        // The last group gets the root's new secret soon after it has joined.
        until("each start names its own store", || {
            let starts = <[String; 5]>::try_from(starts(&temp)).ok()?;
            let found = starts.map(|started| {
                let output = dry_run(&temp, &format!("--started {started}")).run();
                let lines = String::from_utf8(output.stdout).unwrap();
                (output.status.success(), values(&lines, "keys="), values(&lines, "hash="))
            });
            let [live, live_2, drill, drill_2, live_3] = &found;
            let is_live = live.0 && live.1 == ["0", "1"] && live.2.len() == 3;
            let is_drill = drill.0 && drill.1 == ["0", "2"] && drill.2.len() == 2;
            let is_apart = live.2.iter().all(|it| !drill.2.contains(it));
            let agree = live == live_2 && live == live_3 && drill == drill_2;
            (is_live && is_drill && is_apart && agree).then_some(())
        });
    }

    #[test]
    fn a_twin_is_restored_to_a_time_before_its_damage() {
        let temp = tempfile::tempdir().unwrap();
        let mut store = live_after_a_drill(&temp);
        // Each start begins a segment.
        for key in [DAMAGED, "last"] {
            set(store.root(), key);
            stop(store.group_mut(1));
            start(store.group_mut(1), &temp, "live-1", &[&archive_flag(&temp)]);
        }
        stop_store(&mut store);
        let (started, archive) = (starts(&temp).remove(0), temp.path().join("archive"));
        let found = succeeds(kvorum().args(["wal", "find", "--key=a"]).arg(&archive));
        let time = values(&found, "time=").remove(0);
        for path in entries(&archive).flat_map(|it| entries(&it)) {
            let mut bytes = fs::read(&path).unwrap();
            if let Some(at) = bytes.windows(DAMAGED.len()).position(|it| it == DAMAGED.as_bytes()) {
                bytes[at] ^= 1;
                fs::write(&path, bytes).unwrap();
            }
        }
        let latest = dry_run(&temp, &format!("--started {started}")).run();
        let error = String::from_utf8_lossy(&latest.stderr);
        assert!(!latest.status.success() && error.contains("before the damage"), "{error}");

        for choice in [format!("--started {started}"), String::new()] {
            let flags = format!("--to-time {time} --allow-idle {choice}");
            let lines = succeeds(&mut dry_run(&temp, &flags));
            assert_eq!(values(&lines, "keys="), ["0", "1"], "{lines}");
        }
    }
}
