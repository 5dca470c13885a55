//! Snapshots that refer to the value files.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use kvorum_storage::disk::{FileDisk, PRESERVED_NAME};
use kvorum_storage::snapshot;

use super::faults::{check, connect, store, store_cold};
use crate::support::cluster::Cluster;
use crate::support::disk::{self, SmallDisk};
use crate::support::process::succeeds;
use crate::support::resp::ask;
use crate::support::server::{Server, kvorum};
use crate::support::until;

const SPILL: &str = "--spill-everything=true";
const LIMIT: &str = "--resident-max=16mb";
const INCREMENTAL: &str = "--incremental-snapshots=true";
const SHORT_LOG: &str = "--snapshot-log-bytes-min=1mb";
const KEYS: usize = 40;

fn files(data: &Path, extension: &str) -> Vec<PathBuf> {
    let paths = fs::read_dir(data).unwrap().map(|entry| entry.unwrap().path());
    paths.filter(|path| path.extension().is_some_and(|it| it == extension)).collect()
}

fn rename(data: &Path, from: &str, to: &str) {
    files(data, from).iter().for_each(|it| fs::rename(it, it.with_extension(to)).unwrap());
}

fn counts(data: &Path) -> [usize; 2] {
    ["kv", "keys"].map(|extension| files(data, extension).len())
}

fn save(server: &Server) {
    assert_eq!(ask(&mut connect(server), "SAVE"), "+OK");
}

fn info(server: &Server, name: &str) -> u64 {
    let text = ask(&mut connect(server), "INFO tiering");
    text.lines().find_map(|it| it.strip_prefix(name)?.strip_prefix(':')?.parse().ok()).expect(name)
}

/// Returns a server whose values are all in an incremental snapshot.
fn saved() -> Server {
    let server = Server::start(&[SPILL, INCREMENTAL]);
    store_cold(&server, KEYS);
    save(&server);
    assert_eq!(counts(server.data()), [0, 1]);
    server
}

fn await_repair(cluster: &Cluster, id: usize) {
    cluster.wait_until_applied(&[1, 2, 3]);
    until("it serves from an incremental snapshot again", || {
        let has_data = !cluster.text(id).ask("STATUS").contains("no_data");
        (has_data && counts(&cluster.data(id)) == [0, 1]).then_some(())
    });
}

fn damage_links(data: &Path) {
    for link in files(data, "cold") {
        let mut bytes = fs::read(&link).unwrap();
        bytes[100] ^= 1;
        fs::write(link, bytes).unwrap();
    }
}

/// Like `saved`, without the log of the values.
fn compacted() -> Server {
    let server = Server::start(&[SPILL, INCREMENTAL, SHORT_LOG]);
    compact(&server);
    server
}

fn compact(server: &Server) {
    store_cold(server, 8 * KEYS);
    save(server);
    let first_segment = server.data().join("segment-0000000000000001.log");
    until("the log is compacted", || (!first_segment.exists()).then_some(()));
}

/// Returns a cluster that has grown from one node, and whose logs are compacted.
fn grown() -> Cluster {
    let mut cluster = Cluster::start_with(1, 0, &[SPILL, "--snapshot-log-bytes-min=1mb"]);
    for _ in 0..2 {
        let (id, first) = (cluster.add_node(), cluster.address(1).to_owned());
        let place = format!("{id}={}/{}", cluster.address(id), cluster.peer_address(id));
        succeeds(kvorum().args(["member", "add", "--learner", &place, "-u", &first]));
        cluster.start_node(id);
        succeeds(kvorum().args(["member", "add", &place, "-u", &first]));
    }
    with_compacted_logs(cluster)
}

fn with_compacted_logs(cluster: Cluster) -> Cluster {
    store_cold(cluster.node(1), 8 * KEYS);
    cluster.wait_until_applied(&[1, 2, 3]);
    for id in 1..=3 {
        save(cluster.node(id));
        let first_segment = cluster.data(id).join("segment-0000000000000001.log");
        until("the log is compacted", || (!first_segment.exists()).then_some(()));
    }
    cluster
}

mod slow {
    use super::*;

    #[test]
    fn a_start_neither_reads_nor_writes_values_and_needs_no_cache() {
        let mut server = Server::start(&[LIMIT, INCREMENTAL]);
        store(&server, 0..400);
        save(&server);
        server.kill();
        fs::remove_dir_all(server.data().join("values")).unwrap();
        server.start_again();
        assert_eq!(["cold_reads", "value_file_written_bytes"].map(|it| info(&server, it)), [0, 0]);
        check(&server, 0..400);
    }

    #[test]
    fn only_a_group_of_three_voters_has_them_by_default() {
        for (voters, flags, expected) in [
            (1, &[SPILL][..], [1, 0]),
            (3, &[SPILL], [0, 1]),
            (3, &[SPILL, "--incremental-snapshots=false"], [1, 0]),
        ] {
            let cluster = Cluster::start_with(voters, 0, flags);
            let leader = cluster.node(cluster.leader());
            store_cold(leader, 4);
            save(leader);
            assert_eq!(counts(leader.data()), expected, "{voters} {flags:?}");
        }
    }

    #[test]
    fn any_restart_may_change_the_kind_of_snapshots() {
        let mut server = saved();
        server.kill();
        for flags in [&[][..], &[SPILL, INCREMENTAL], &[SPILL], &[SPILL, INCREMENTAL], &[LIMIT]] {
            let (mut next, data) = (Server::start_in(server.data(), flags), server.data());
            let is_incremental = flags.contains(&INCREMENTAL);
            until("the node replaces its snapshot", || {
                let kinds = [counts(data)[0], counts(data)[1], files(data, "cold").len()];
                (kinds.map(|count| count > 0) == [!is_incremental, is_incremental, is_incremental])
                    .then_some(())
            });
            check(&next, 0..KEYS);
            next.kill();
        }
    }

    #[test]
    fn backups_exports_and_stopped_directories_have_all_values() {
        let (mut server, directory) = (saved(), tempfile::tempdir().unwrap());
        let backup = directory.path().join("backup.kv");
        succeeds(kvorum().args(["backup", "-u", server.address()]).arg(&backup));
        let export = directory.path().join("export.jsonl");
        succeeds(kvorum().args(["export", "-u", server.address()]).arg(&export));
        assert_eq!(
            fs::read_to_string(export).unwrap().matches(&super::super::faults::value(7)).count(),
            1
        );
        server.kill();
        for (name, source) in [("first", &*backup), ("second", server.data())] {
            let data = directory.path().join(name);
            succeeds(kvorum().args(["restore", "--data"]).args([&data, source]));
            check(&Server::start_in(&data, &[]), 0..KEYS);
        }
    }

    #[test]
    fn the_archive_gets_full_snapshots() {
        let directory = tempfile::tempdir().unwrap();
        let (archive, data) = (directory.path().join("archive"), directory.path().join("data"));
        let mut server = saved();
        server.kill();
        let flags = [SPILL, INCREMENTAL, "--archive-dir", archive.to_str().unwrap()];
        let mut server = Server::start_in(server.data(), &flags);
        let applied = server.status_number("applied");
        server.wait_for_status("archived", |archived| archived >= applied);
        server.terminate();
        let version = format!("--to-version={applied}");
        succeeds(kvorum().args(["restore", &version, "--data"]).args([&data, &archive]));
        check(&Server::start_in(&data, &[]), 0..KEYS);
    }

    #[test]
    fn an_idle_node_frees_the_files_of_overwritten_values() {
        let server = Server::start(&[SPILL, INCREMENTAL]);
        store_cold(&server, 8 * KEYS);
        save(&server);
        let oldest = files(server.data(), "cold").into_iter().min().unwrap();
        store(&server, 0..8 * KEYS);
        until("the old files are gone", || (!oldest.exists()).then_some(()));
        check(&server, 0..8 * KEYS);
    }

    #[test]
    fn a_member_without_tiering_gets_a_full_snapshot() {
        let mut cluster = Cluster::prepare(3, 0, &["--snapshot-log-bytes-min=1mb"]);
        [1, 2].into_iter().for_each(|id| cluster.start_node_with(id, &[SPILL]));
        cluster.start_node(3);
        let leader = cluster.leader();
        until("the version rises", || {
            (cluster.node(leader).status("cluster_version") != "9").then_some(())
        });
        cluster.kill(3);
        let leader = cluster.leader_of(&[1, 2]);
        store(cluster.node(leader), 0..3 * KEYS);
        [1, 2].into_iter().for_each(|id| save(cluster.node(id)));
        // A restarted leader keeps no log for a member that it has not met.
        for id in [1, 2] {
            cluster.terminate(id);
            cluster.start_node_with(id, &[SPILL]);
            until("the log is compacted", || {
                (cluster.node(id).status_number("log_from") > 50).then_some(())
            });
        }
        cluster.start_node(3);
        cluster.wait_until_applied(&[1, 2, 3]);
        check(cluster.node(3), 0..3 * KEYS);
        assert!(cluster.terminate(3).stderr.contains("receiving the snapshot"));
    }

    #[test]
    fn a_member_finds_a_damaged_value_and_repairs_itself() {
        let mut cluster = Cluster::start_with(3, 0, &[SPILL, "--snapshot-log-bytes-min=1mb"]);
        let (leader, follower) = (cluster.leader(), cluster.followers()[0]);
        store_cold(cluster.node(leader), 3 * KEYS);
        cluster.wait_until_applied(&[1, 2, 3]);
        cluster.running().for_each(|id| save(cluster.node(id)));
        damage_links(&cluster.data(follower));
        cluster.wait_for_restart(follower);
        await_repair(&cluster, follower);
        check(cluster.node(follower), 0..3 * KEYS);
        let log = cluster.terminate(follower).stderr;
        assert!(log.contains("wrong checksum") && log.contains("is incomplete"), "{log}");
        cluster.start_node(follower);
        check(cluster.node(follower), 0..3 * KEYS);
    }

    #[test]
    fn a_single_node_with_a_damaged_value_stops_and_keeps_its_files() {
        let mut server = compacted();
        damage_links(server.data());
        let exit = server.wait();
        assert!(exit.error_line().contains("restore a backup or the archive"), "{}", exit.stderr);
        damage_links(server.data());
        server.start_again();
        check(&server, 0..8 * KEYS);
    }

    #[test]
    fn a_value_file_of_another_node_or_time_is_refused() {
        // Both nodes have the same keys and values, so only the salts of the files may differ.
        let (mut server, other) = (compacted(), compacted());
        server.kill();
        let own = files(server.data(), "cold").into_iter().min().unwrap();
        let bytes = fs::read(&own).unwrap();
        fs::remove_dir_all(server.data().join("values")).unwrap();
        let mut foreign = fs::read(other.data().join(own.file_name().unwrap())).unwrap();
        foreign.resize(bytes.len(), 0);
        fs::write(&own, foreign).unwrap();
        let Err(exit) = Server::try_start(server.data(), &[SPILL, INCREMENTAL]) else { panic!() };
        assert!(
            exit.error_line().contains("from another node or an earlier time"),
            "{}",
            exit.stderr
        );
        fs::write(own, bytes).unwrap();
        server.start_again();
        check(&server, 0..8 * KEYS);
    }

    #[test]
    fn the_flush_of_one_database_can_be_undone_although_it_frees_value_files() {
        let Some(disk) = disk::is_allowed().then(|| SmallDisk::new(900)) else { return };
        let mut server =
            Server::try_start(&disk.path().join("data"), &[LIMIT, INCREMENTAL]).unwrap();
        let mut client = connect(&server);
        store(&server, 0..1000);
        assert_eq!(ask(&mut client, "SWAPDB 0 1"), "+OK");
        store(&server, 0..900);
        save(&server);
        let newest = |server: &Server| files(server.data(), "keys").into_iter().max();
        let (snapshot, before) = (newest(&server), server.status("applied"));
        let live_bytes = info(&server, "value_file_live_bytes");
        assert_eq!(ask(&mut client, "FLUSHDB"), "+OK");
        let is_freed = || info(&server, "value_file_live_bytes") < live_bytes * 2 / 3;
        until("the values are freed", || is_freed().then_some(()));
        // Each write is a turn that could start a snapshot.
        (0..200).for_each(|_| _ = ask(&mut client, "INCR turns"));
        server.terminate();
        assert_eq!(newest(&server), snapshot);
        let target = Server::start(&[]);
        let arguments =
            ["recover", "--database=0", "--to-version", &before, "-u", target.address()];
        succeeds(kvorum().args(arguments).arg(server.data()));
        check(&target, 0..900);
    }

    #[test]
    fn value_files_on_another_disk_stay_a_cache() {
        let Some(disk) = disk::is_allowed().then(|| SmallDisk::new(64)) else { return };
        let data = tempfile::tempdir().unwrap();
        symlink(disk.path(), data.path().join("values")).unwrap();
        let Err(exit) = Server::try_start(data.path(), &[SPILL, INCREMENTAL]) else { panic!() };
        assert!(exit.error_line().contains("--incremental-snapshots false"), "{}", exit.stderr);
    }

    #[test]
    fn a_running_node_replaces_deleted_files() {
        for deletes_values in [false, true] {
            let mut server = saved();
            let (data, keys) = (server.data().to_owned(), files(server.data(), "keys"));
            if deletes_values {
                files(&data.join("values"), "values").iter().for_each(|it| _ = fs::remove_file(it));
            }
            files(&data, "cold").iter().for_each(|link| fs::remove_file(link).unwrap());
            let disk = FileDisk::open_read_only(&data);
            let name = keys[0].file_name().unwrap().to_str().unwrap();
            until("the snapshot is complete", || snapshot::verify(&disk, name, None).ok());
            server.kill();
            server.start_again();
            check(&server, 0..KEYS);
        }
    }

    #[test]
    fn members_repair_themselves_without_a_member_list_in_their_flags() {
        let mut cluster = grown();
        for id in [3, 3, 1] {
            damage_links(&cluster.data(id));
            cluster.wait_for_restart(id);
            await_repair(&cluster, id);
            check(cluster.node(id), 0..8 * KEYS);
            let preserved = cluster.data(id).join(PRESERVED_NAME);
            until("the former files are gone", || (!preserved.exists()).then_some(()));
        }
    }

    #[test]
    fn a_missing_file_needs_a_repair_that_keeps_the_former_data() {
        let (mut cluster, aside) = (grown(), tempfile::tempdir().unwrap());
        store(cluster.node(1), 8 * KEYS..8 * KEYS + 1);
        cluster.wait_until_applied(&[1, 2, 3]);
        cluster.terminate(3);
        let (data, moved) = (cluster.data(3), aside.path().join("link"));
        let link = files(&data, "cold").into_iter().min().unwrap();
        fs::rename(&link, &moved).unwrap();
        fs::remove_dir_all(data.join("values")).unwrap();
        assert!(cluster.start_and_fail(3).error_line().contains("put a missing file back"));
        succeeds(kvorum().args(["repair", "--data"]).arg(&data));

        let (preserved, restored) = (data.join(PRESERVED_NAME), aside.path().join("data"));
        fs::rename(moved, preserved.join(link.file_name().unwrap())).unwrap();
        succeeds(kvorum().args(["restore", "--data"]).args([&restored, &preserved]));
        check(&Server::start_in(&restored, &[]), 0..8 * KEYS + 1);
        cluster.start_node(3);
        cluster.wait_until_applied(&[1, 2, 3]);
    }

    #[test]
    fn a_start_with_missing_files_destroys_no_last_copy() {
        let mut server = compacted();
        server.kill();
        files(server.data(), "cold").iter().for_each(|link| fs::remove_file(link).unwrap());
        server.start_again();
        server.kill();

        rename(server.data(), "keys", "aside");
        let Err(exit) = Server::try_start(server.data(), &[SPILL, INCREMENTAL]) else { panic!() };
        assert!(exit.stderr.contains("snapshot-*.keys"), "{}", exit.stderr);
        rename(server.data(), "aside", "keys");
        server.start_again();
        check(&server, 0..8 * KEYS);
    }

    #[test]
    fn an_older_snapshot_in_place_of_the_key_file_destroys_no_value() {
        for (flags, kind) in [(&[SPILL][..], "kv"), (&[SPILL, INCREMENTAL], "keys")] {
            let mut first = Server::start(flags);
            store_cold(&first, 4);
            save(&first);
            first.kill();
            let (data, flags) = (first.data(), [SPILL, INCREMENTAL, SHORT_LOG]);
            assert_eq!(files(data, kind).len(), 1);
            let older = [kind, "cold"].into_iter().flat_map(|it| files(data, it));
            let older = Vec::from_iter(older.map(|path| (fs::read(&path).unwrap(), path)));
            let mut server = Server::start_in(data, &flags);
            compact(&server);
            server.kill();

            rename(data, "keys", "aside");
            for (contents, path) in older.iter().filter(|it| !it.1.exists()) {
                fs::write(path, contents).unwrap();
            }
            let Err(exit) = Server::try_start(data, &flags) else { panic!() };
            rename(data, "aside", "keys");
            check(&Server::start_in(data, &flags), 0..8 * KEYS);
            assert!(exit.stderr.contains("snapshot-*.keys"), "{}", exit.stderr);
        }
    }

    #[test]
    fn a_restore_can_save_the_undamaged_values() {
        let (mut server, restored) = (compacted(), tempfile::tempdir().unwrap());
        server.kill();
        damage_links(server.data());
        let mut restore = kvorum();
        restore.args(["restore", "--data"]).args([restored.path(), server.data()]);
        let refusal = String::from_utf8(restore.output().unwrap().stderr).unwrap();
        assert!(refusal.contains("--skip-damaged-values"), "{refusal}");
        let report = restore.arg("--skip-damaged-values").output().unwrap().stdout;
        let is_lost =
            |key: &usize| String::from_utf8_lossy(&report).contains(&format!("of \"{key}\" in"));
        let (lost, kept): (Vec<_>, Vec<_>) = (0..8 * KEYS).partition(is_lost);
        assert!((1..=files(server.data(), "cold").len()).contains(&lost.len()), "{lost:?}");
        let server = Server::start_in(restored.path(), &[]);
        assert_eq!(ask(&mut connect(&server), "DBSIZE"), format!(":{}", kept.len()));
        check(&server, kept.into_iter());
    }

    #[test]
    fn jobs_backlogs_and_large_hashes_are_not_mixed_up_in_backups_and_exports() {
        const LOAD: &str = "for n = ARGV[1] * 100, ARGV[1] * 100 + 99 do
        local value = n .. string.rep('x', 2000)
        redis.call('HSET', 'job' .. n, 'payload', value)
        redis.call('RPUSH', 'queue' .. n % 3, value)
        redis.call('HSET', 'resident' .. n % 3, n, value)
    end";
        const DIGEST: &str = "local sum = ''
    for n = ARGV[1] * 100, ARGV[1] * 100 + 99 do
        sum = redis.sha1hex(sum .. table.concat(redis.call('HGETALL', 'job' .. n))
            .. redis.call('LINDEX', 'queue' .. n % 3, math.floor(n / 3))
            .. redis.call('HGET', 'resident' .. n % 3, n))
    end
    return sum";
        let run = |server: &Server, script| {
            let mut client = connect(server);
            Vec::from_iter((0..25).map(|part| {
                client.send(&["EVAL", script, "0", &part.to_string()]);
                Some(client.next()).filter(|it| it.starts_with('$')).expect("the script succeeds")
            }))
        };
        for flags in [&[SPILL][..], &[SPILL, INCREMENTAL]] {
            let (source, scratch) = (Server::start(flags), tempfile::tempdir().unwrap());
            run(&source, LOAD);
            for (name, save, load) in
                [("a.kv", "backup", "recover"), ("a.jsonl", "export", "import")]
            {
                let (target, file) = (Server::start(&["--fsync=never"]), scratch.path().join(name));
                succeeds(kvorum().args([save, "-u", source.address()]).arg(&file));
                succeeds(kvorum().args([load, "-u", target.address()]).arg(&file));
                assert_eq!(run(&target, DIGEST), run(&source, DIGEST), "{flags:?} {save}");
            }
        }
    }

    #[test]
    fn a_member_keeps_its_values_while_other_files_are_missing() {
        let mut cluster = grown();
        cluster.kill(3);
        let data = cluster.data(3);
        let links = files(&data, "cold");
        links.iter().for_each(|link| fs::remove_file(link).unwrap());
        fs::remove_file(files(&data.join("values"), "values").into_iter().min().unwrap()).unwrap();
        assert!(cluster.start_and_fail(3).error_line().contains("put a missing file back"));
        assert_eq!(files(&data, "cold").len(), links.len() - 1);
    }

    #[test]
    fn a_repair_without_the_key_file_keeps_the_values_until_it_ends() {
        let flags = [SPILL, "--snapshot-log-bytes-min=1mb", "--repair-from-peers"];
        let mut cluster = with_compacted_logs(Cluster::start_with(3, 0, &flags));
        (1..=3).for_each(|id| cluster.kill(id));
        let (data, preserved) = (cluster.data(3), cluster.data(3).join(PRESERVED_NAME));
        let links = files(&data, "cold").len();
        files(&data, "keys").iter().for_each(|keys| fs::remove_file(keys).unwrap());
        cluster.start_node_and_kill(3, || files(&data, "cold").is_empty());
        assert_eq!(files(&preserved, "cold").len(), links);
        (1..=3).for_each(|id| cluster.start_node(id));
        until("the former files are gone", || (!preserved.exists()).then_some(()));
    }

    #[test]
    fn a_repair_from_an_older_snapshot_keeps_the_values_until_it_ends() {
        let mut cluster = Cluster::start_with(3, 0, &[SPILL, SHORT_LOG, "--repair-from-peers"]);
        let (data, preserved) = (cluster.data(3), cluster.data(3).join(PRESERVED_NAME));
        store_cold(cluster.node(3), 4);
        save(cluster.node(3));
        cluster.kill(3);
        let older = ["kv", "keys", "cold"].into_iter().flat_map(|it| files(&data, it));
        let older = Vec::from_iter(older.map(|path| (fs::read(&path).unwrap(), path)));
        cluster.start_node(3);
        let mut cluster = with_compacted_logs(cluster);
        (1..=3).for_each(|id| cluster.kill(id));
        files(&data, "keys").iter().for_each(|keys| fs::remove_file(keys).unwrap());
        for (contents, path) in older.iter().filter(|it| !it.1.exists()) {
            fs::write(path, contents).unwrap();
        }
        let links = files(&data, "cold").len();
        cluster.start_node_and_kill(3, || files(&data, "cold").len() < links);
        assert_eq!(files(&preserved, "cold").len(), links);
        (1..=3).for_each(|id| cluster.start_node(id));
        until("the former files are gone", || (!preserved.exists()).then_some(()));
    }
}
