//! Uploads and retention in the bucket of a group.

use std::collections::HashSet;
use std::fs;
use std::time::Duration;

use super::*;
use crate::support::bucket::web::{Request, response};
use crate::support::bucket::{Fault, SECRET_KEY};
use crate::support::http::{get, metric};
use crate::support::ports::free_address;
use crate::support::process::output_of;
use crate::support::until;

fn ranges(bucket: &Bucket) -> String {
    succeeds(&mut bucket.command(&format!("wal ranges {ARCHIVE}")))
}

fn is_survey(request: &Request) -> bool {
    request.query.contains_key("start-after")
}

/// Copies the data directory of a single node. Like a volume snapshot, the copy cannot be
/// recognized as one.
fn clone_volume(original: &Cluster, copy: &mut Cluster) {
    let data = original.data(1).with_extension("copy");
    succeeds(Command::new("cp").arg("-a").args([&original.data(1), &data]));
    fs::remove_file(data.join("origin")).unwrap();
    copy.keep_data_in(1, data);
}

/// Returns the dry runs of the directories that a refusal lists.
fn dry_runs(bucket: &Bucket, refusal: &str) -> String {
    let directories = refusal.split("directory=").skip(1).map(|it| it.lines().next().unwrap());
    let check = |it| succeeds(&mut bucket.command(&format!("restore {ARCHIVE}/{it} --dry-run")));
    directories.map(check).collect()
}

/// Waits until a dry run finds this many keys.
fn await_keys(bucket: &Bucket, count: usize) {
    poll(Duration::from_millis(200), "the keys can be restored", || {
        let output = bucket.command(&format!("restore {ARCHIVE} --dry-run")).run();
        let has_keys = String::from_utf8_lossy(&output.stdout).contains(&format!(" keys={count} "));
        (output.status.success() && has_keys).then_some(())
    });
}

mod long {
    use super::*;

    #[test]
    fn a_group_uploads_one_copy_and_continues_after_a_failover() {
        let bucket = Bucket::in_memory();
        let mut cluster = start(&bucket, 3, &[]);
        for round in 1..=2 {
            write_until(&cluster, "there are segments", || bucket.keys("log-").len() >= 5 * round);
            // The next leader has to upload what this one could not.
            bucket.set_faults(|_| Some(Fault::Error(503, "SlowDown")));
            run(&cluster, &format!("SET last {round}"));
            let leader = cluster.leader();
            cluster.kill(leader);
            cluster.leader();
            bucket.heal();
            cluster.start_node(leader);
            await_archive(&cluster);
        }
        let directories =
            bucket.keys("").into_iter().map(|it| it.split('/').nth(1).unwrap().to_owned());
        assert_eq!(HashSet::<String>::from_iter(directories).len(), 1);
        assert_eq!(ranges(&bucket).matches("cluster=").count(), 1, "{}", ranges(&bucket));
        succeeds(&mut bucket.command(&format!("wal verify {ARCHIVE}")));
        let new = restored(&bucket, ARCHIVE, &[]);
        assert_eq!(
            ["GET count", "GET last"].map(|it| run(&new, it)),
            ["GET count", "GET last"].map(|it| run(&cluster, it))
        );
    }

    #[test]
    fn an_idle_group_makes_one_listing_per_check() {
        let bucket = Bucket::in_memory();
        // A busy machine must not cause an election, after which the new leader lists more.
        let cluster = start(&bucket, 3, &["--election-timeout-ms=3000"]);
        run(&cluster, "SET key 1");
        let commit = cluster.node(cluster.leader()).status_number("commit");
        (1..=3)
            .for_each(|id| cluster.node(id).wait_for_status("archived", |index| index >= commit));
        until("the first survey", || bucket.take_requests().into_iter().find(is_survey));
        let requests =
            until("the next", || Some(bucket.take_requests()).filter(|it| !it.is_empty()));
        assert!(matches!(&requests[..], [only] if is_survey(only)), "{}", requests[0].head);
    }

    #[test]
    fn an_idle_leader_uploads_again_what_has_been_deleted() {
        let bucket = Bucket::in_memory();
        let cluster = start(&bucket, 1, &[]);
        for (keys, kind) in (1..).zip(["log-", "snapshot-", ""]) {
            run(&cluster, &format!("SET {keys} 1"));
            await_archive(&cluster);
            bucket.with_objects(|objects| objects.retain(|key, _| !key.contains(kind)));
            until("it has a base", || bucket.keys("snapshot-").pop());
            await_keys(&bucket, keys);
        }
    }

    #[test]
    fn a_lost_segment_is_uploaded_again_or_replaced_by_a_snapshot() {
        let bucket = Bucket::in_memory();
        let cluster = start(&bucket, 1, &[]);
        for key in 1..=4 {
            run(&cluster, &format!("SET {key} 1"));
            await_archive(&cluster);
        }
        let lose = || {
            let key = bucket.keys("log-").remove(1);
            bucket.with_objects(|objects| objects.remove(&key));
            key
        };
        lose();
        await_keys(&bucket, 4);
        assert_eq!(ranges(&bucket).lines().count(), 1, "every point is back");
        assert_eq!(cluster.node(1).status_number("archive_gaps"), 0);

        let lost = lose();
        bucket.set_faults(move |it| it.path.ends_with(&lost).then_some(Fault::Error(400, "Bad")));
        await_keys(&bucket, 4);
        assert_eq!(ranges(&bucket).lines().count(), 2);
        cluster.node(1).wait_for_status("archive_gaps", |gaps| gaps == 1);
    }

    #[test]
    fn objects_that_keep_vanishing_are_a_failure() {
        let bucket = Bucket::in_memory();
        // The leader checks its objects four times per period.
        let cluster = start(&bucket, 1, &["--archive-retention=16s"]);
        await_archive(&cluster);
        let await_state =
            |word| until(word, || (cluster.node(1).status("archive") == word).then_some(()));
        let empty = response(200, "", "<ListBucketResult></ListBucketResult>");
        bucket.set_faults(move |it| (it.method == "GET").then(|| Fault::Reply(empty.clone())));
        await_state("failing");
        until("the status names a cause", || {
            let output = bucket.command("status -u").arg(cluster.address(1)).run();
            String::from_utf8_lossy(&output.stderr).find(&format!("an object named {ARCHIVE},"))
        });
        bucket.heal();
        await_state("ok");
    }

    #[test]
    fn a_listing_that_hangs_or_fails_does_not_delay_the_log() {
        let bucket = Bucket::in_memory();
        let mut cluster = start(&bucket, 1, &[]);
        run(&cluster, "SET first 1");
        await_archive(&cluster);
        for fault in [Fault::Delay(Duration::from_secs(3600)), Fault::Error(500, "InternalError")] {
            cluster.kill(1);
            bucket.set_faults(move |it| is_survey(it).then(|| fault.clone()));
            bucket.take_requests();
            cluster.start_node(1);
            until("a survey starts", || bucket.take_requests().into_iter().find(is_survey));
            run(&cluster, "INCR count");
            await_archive(&cluster);
            assert_eq!(cluster.node(1).status("archive"), "ok");
        }
    }

    #[test]
    fn objects_expire_on_a_server_that_fails_full_pages() {
        let bucket = Bucket::in_memory();
        bucket.set_faults(|it| {
            (is_survey(it) && it.query["max-keys"] == "1000").then_some(Fault::Cut(0))
        });
        let cluster = start(&bucket, 1, &["--archive-retention=2s"]);
        write_until(&cluster, "it deletes", || {
            bucket.take_requests().iter().any(|it| it.is_deletion())
        });
    }

    #[test]
    fn two_writers_in_one_directory_are_both_listed() {
        let bucket = Bucket::in_memory();
        let (mut original, mut copy) = (start(&bucket, 1, &[]), prepare(&bucket, 1, &[]));
        run(&original, "SET before 1");
        await_archive(&original);
        clone_volume(&original, &mut copy);
        copy.start_node(1);
        (0..5).for_each(|key| _ = run(&copy, &format!("SET {key} 1")));
        await_archive(&copy);
        copy.kill(1);
        // The original writes, and is lost before its next check.
        run(&original, "SET after 1");
        await_archive(&original);
        original.kill(1);
        let check = |flags: &str| bucket.command(&format!("restore {ARCHIVE} --dry-run {flags}"));
        let refusal = error_of(&mut check(""));
        let times =
            refusal.split("last_write=").skip(1).filter_map(|it| it.split_whitespace().next());
        let lines =
            String::from_iter(times.map(|it| succeeds(&mut check(&format!("--to-time {it}")))));
        assert!(lines.contains(" keys=2 ") && lines.contains(" keys=6 "), "{refusal}{lines}");
    }

    #[test]
    fn an_idle_store_and_the_copy_that_has_continued_its_history_are_both_listed() {
        let bucket = Bucket::in_memory();
        let (original, mut copy) = (start(&bucket, 1, &[]), prepare(&bucket, 1, &[]));
        run(&original, "MSET a 1 b 2 c 3");
        await_archive(&original);
        clone_volume(&original, &mut copy);
        copy.start_node(1);
        run(&copy, "FLUSHALL");
        await_archive(&copy);
        copy.kill(1);
        let refusal = poll(Duration::from_millis(500), "the original has noticed", || {
            let output = bucket.command(&format!("restore {ARCHIVE} --dry-run")).run();
            (output.status.code() == Some(2)).then(|| String::from_utf8(output.stderr).unwrap())
        });
        let lines = dry_runs(&bucket, &refusal);
        assert!(lines.contains(" keys=3 ") && lines.contains(" keys=0 "), "{lines}");
    }

    #[test]
    fn a_copy_leaves_the_directory_of_its_stopped_original() {
        let bucket = Bucket::in_memory();
        let mut cluster = start(&bucket, 1, &[]);
        run(&cluster, "MSET a 1 b 2 c 3");
        await_archive(&cluster);
        cluster.terminate(1);
        let (data, copy) = (cluster.data(1), cluster.data(1).with_extension("copy"));
        succeeds(Command::new("cp").arg("-a").args([&data, &copy]));
        cluster.keep_data_in(1, copy);
        // Only the first start finds that the files are a copy.
        bucket.set_faults(|_| Some(Fault::Error(503, "SlowDown")));
        for _ in 0..3 {
            cluster.start_node(1);
            run(&cluster, "FLUSHALL");
            cluster.kill(1);
            bucket.heal();
            cluster.start_node(1);
            await_archive(&cluster);
            cluster.kill(1);
        }
        let refusal = error_of(&mut bucket.command(&format!("restore {ARCHIVE} --dry-run")));
        assert_has(&refusal, "if the store was moved");
        let lines = dry_runs(&bucket, &refusal);
        assert!(lines.contains(" keys=3 ") && lines.contains(" keys=0 "), "{lines}");
        assert_eq!(lines.lines().count(), 2, "{lines}");
    }

    #[test]
    fn two_restores_of_one_backup_with_one_cluster_id_are_both_listed() {
        let (bucket, directory) = (Bucket::in_memory(), tempfile::tempdir().unwrap());
        let (source, backup) = (Cluster::start(1), "s3://backups/today.kv");
        succeeds(bucket.command(&format!("backup {backup} -u")).arg(source.address(1)));
        for archive in [ARCHIVE, directory.path().to_str().unwrap()] {
            let places = vec![bucket.place(), bucket.place()];
            let mut cluster = Cluster::prepare_at(places, 2, &["--archive-dir", archive]);
            let members = [1, 2].map(|id| {
                format!("--member={id}={}/{}", cluster.address(id), cluster.peer_address(id))
            });
            for command in ["SET a 1", "MSET b 1 c 1"] {
                for id in 1..=2 {
                    let mut restore = bucket.command(&format!("restore {backup} --id={id}"));
                    succeeds(restore.args(&members).arg("--data").arg(cluster.data(id)));
                    cluster.start_node(id);
                }
                run(&cluster, command);
                await_archive(&cluster);
                (1..=2).for_each(|id| cluster.kill(id));
                (1..=2).for_each(|id| fs::remove_dir_all(cluster.data(id)).unwrap());
            }
            let check =
                |flags: &str| bucket.command(&format!("restore {archive} --dry-run {flags}"));
            let refusal = error_of(&mut check(""));
            assert_has(&refusal, "of stores with one cluster ID");
            let times =
                refusal.split("last_write=").skip(1).filter_map(|it| it.split_whitespace().next());
            let lines =
                String::from_iter(times.map(|it| succeeds(&mut check(&format!("--to-time {it}")))));
            assert!(lines.contains(" keys=1 ") && lines.contains(" keys=2 "), "{refusal}{lines}");
        }
    }

    #[test]
    fn the_log_is_uploaded_while_every_listing_fails() {
        let bucket = Bucket::in_memory();
        let cluster = start(&bucket, 1, &[]);
        await_archive(&cluster);
        bucket.set_faults(|it| (it.method == "GET").then_some(Fault::Error(500, "InternalError")));
        write_until(&cluster, "it is reported", || cluster.node(1).status("archive") == "failing");
        run(&cluster, "SET last 1");
        await_archive(&cluster);
        bucket.heal();
        await_keys(&bucket, 2);
    }

    #[test]
    fn a_hole_is_filled_after_a_temporary_error() {
        let bucket = Bucket::in_memory();
        let cluster = start(&bucket, 1, &[]);
        for key in 1..=4 {
            run(&cluster, &format!("SET {key} 1"));
            await_archive(&cluster);
        }
        let lost = bucket.keys("log-").remove(1);
        bucket.with_objects(|objects| objects.remove(&lost));
        bucket.set_faults(move |it| it.path.ends_with(&lost).then_some(Fault::Error(503, "Busy")));
        poll(Duration::from_millis(200), "the status has the error", || {
            let output = bucket.command("status -u").arg(cluster.address(1)).run();
            String::from_utf8_lossy(&output.stderr).find("Busy: As told (HTTP 503)")
        });
        run(&cluster, "SET 5 1");
        await_archive(&cluster);
        bucket.heal();
        await_keys(&bucket, 5);
        assert_eq!(ranges(&bucket).lines().count(), 1, "every point is back");
        assert_eq!(cluster.node(1).status_number("archive_gaps"), 0);
    }

    #[test]
    fn the_latest_state_is_checked_without_a_listing_of_all_objects() {
        let bucket = Bucket::in_memory();
        bucket.set_faults(|it| {
            (is_survey(it) && it.query["prefix"].ends_with('/')).then_some(Fault::Cut(0))
        });
        let cluster = start(&bucket, 1, &[]);
        for key in 1..=4 {
            run(&cluster, &format!("SET {key} 1"));
            await_archive(&cluster);
        }
        let lost = bucket.keys("log-").remove(1);
        bucket.with_objects(|objects| objects.remove(&lost));
        await_keys(&bucket, 4);
    }

    #[test]
    fn a_failed_download_is_no_agreement_of_two_histories() {
        let bucket = Bucket::in_memory();
        let cluster = start(&bucket, 1, &[]);
        await_archive(&cluster);
        bucket.set_faults(|_| Some(Fault::Error(403, "AccessDenied")));
        run(&cluster, "SET a 1");
        // A range ends at the commit index, which the node stores after its reply.
        let end = format!("last_version={} ", cluster.node(1).status_number("commit"));
        until("the log has the commit index", || {
            let own = bucket.command("wal ranges").arg(cluster.data(1)).run();
            String::from_utf8_lossy(&own.stdout).find(&end)
        });
        let data = cluster.data(1).with_extension("copy");
        succeeds(Command::new("cp").arg("-a").args([&cluster.data(1), &data]));
        run(&cluster, "SET b 1");
        // The copy's log must end within a segment, so an upload without that write still fails.
        let whole = format!("log-{:016x}-", !cluster.node(1).status_number("commit"));
        bucket.set_faults(move |it| {
            let is_partial = it.path.contains("log-") && !it.path.contains(&whole);
            (it.method == "PUT" && is_partial).then_some(Fault::Error(403, "AccessDenied"))
        });
        await_archive(&cluster);
        let ranges = || bucket.command(&format!("wal ranges {ARCHIVE}")).arg(&data).run();
        assert_eq!(String::from_utf8_lossy(&ranges().stdout).lines().count(), 1);
        bucket.set_faults(|it| it.path.contains("log-").then_some(Fault::Error(403, "Offline")));
        let output = ranges();
        assert!(!output.status.success(), "{output:?}");
        assert_has(&String::from_utf8_lossy(&output.stderr), "Offline");
    }

    #[test]
    fn a_lost_segment_before_the_newest_snapshot_is_a_gap() {
        let bucket = Bucket::in_memory();
        let cluster = start(&bucket, 1, &["--archive-retention=40s"]);
        await_archive(&cluster);
        let before = bucket.keys("log-").len();
        write_until(&cluster, "there is a second base", || bucket.keys("snapshot-").len() == 2);
        let lost = bucket.keys("log-").into_iter().nth_back(before + 2).unwrap();
        bucket.with_objects(|objects| objects.remove(&lost));
        bucket.set_faults(move |it| it.path.ends_with(&lost).then_some(Fault::Error(400, "Bad")));
        cluster.node(1).wait_for_status("archive_gaps", |gaps| gaps == 1);
    }

    #[test]
    fn a_failing_bucket_is_reported_with_its_error_and_leaves_no_gap() {
        let (bucket, http) = (Bucket::in_memory(), free_address());
        let mut cluster = start(&bucket, 1, &["--http-listen", &http]);
        run(&cluster, "SET key 1");
        await_archive(&cluster);
        bucket.set_faults(|_| Some(Fault::Error(403, "AccountProblem")));
        let status = || bucket.command("status -u").arg(cluster.address(1)).run().stderr;
        write_until(&cluster, "the status has the error", || {
            String::from_utf8_lossy(&status()).contains("AccountProblem: As told (HTTP 403)")
        });
        until("the console has it", || get(&http, "/status.json").body.find("AccountProblem"));
        until("it lags", || metric(&http, "kvorum_archive_lag_seconds").filter(|it| *it > 0.0));
        assert!(cluster.node(1).status_number("archive_lag_ms") > 0);
        // A request that hangs delays neither writes nor the snapshot.
        bucket.set_faults(|_| Some(Fault::Delay(Duration::from_secs(3600))));
        assert_eq!(run(&cluster, "SET key 2"), "+OK");
        succeeds(bucket.command("snapshot -u").arg(cluster.address(1)));
        let log = cluster.terminate(1).stderr;
        assert!(log.contains("AccountProblem") && !log.contains(SECRET_KEY), "{log}");
        bucket.heal();
        cluster.start_node(1);
        await_archive(&cluster);
        assert_eq!(cluster.node(1).status_number("archive_gaps"), 0);
        assert_eq!(run(&restored(&bucket, ARCHIVE, &[]), "GET key"), run(&cluster, "GET key"));
    }

    #[test]
    fn retention_deletes_old_objects_but_not_the_last_state() {
        let bucket = Bucket::in_memory();
        bucket.with_objects(|it| it.insert("store/notes.txt".into(), Vec::new()));
        let cluster = start(&bucket, 1, &["--archive-retention=2s"]);
        run(&cluster, "SET first 1");
        write_until(&cluster, "there is a base", || !bucket.keys("snapshot-").is_empty());
        let early = bucket.keys("-");
        write_until(&cluster, "the early objects are gone", || {
            verified(&bucket);
            !bucket.keys("-").iter().any(|key| early.contains(key))
        });
        await_archive(&cluster);
        until("only the last base is left", || (bucket.keys("snapshot-").len() == 1).then_some(()));
        let new = restored(&bucket, ARCHIVE, &[]);
        assert_eq!(run(&new, "EXISTS first"), ":1");
        assert_eq!(run(&new, "GET count"), run(&cluster, "GET count"));
        assert_eq!(bucket.keys("notes"), ["store/notes.txt"]);
    }

    #[test]
    fn a_server_that_lists_the_wrong_objects_loses_none() {
        let bucket = Bucket::in_memory();
        let cluster = start(&bucket, 1, &["--archive-retention=2s"]);
        write_until(&cluster, "there is a base", || !bucket.keys("snapshot-").is_empty());
        run(&cluster, "SET key 1");
        await_archive(&cluster);
        let newest = bucket.keys("log-").remove(0);
        let listing = format!(
            "<ListBucketResult><Contents><Key>{newest}</Key><Size>1</Size></Contents>\
             </ListBucketResult>"
        );
        bucket.set_faults(move |it| {
            it.query.contains_key("start-after").then(|| Fault::Reply(response(200, "", &listing)))
        });
        bucket.take_requests();
        until("it looks for expired segments", || {
            bucket.take_requests().iter().position(|it| it.query.contains_key("start-after"))
        });
        run(&cluster, "SET key 2");
        await_archive(&cluster);
        assert_eq!(bucket.keys(&newest).len(), 1);
    }

    #[test]
    fn a_second_directory_with_the_same_history_is_no_other_store() {
        let bucket = Bucket::in_memory();
        let cluster = start(&bucket, 1, &[]);
        write_until(&cluster, "there are segments", || bucket.keys("log-").len() >= 3);
        // A leader that is deposed during its first upload leaves this behind.
        let first = bucket.keys("log-").pop().unwrap();
        let copy = format!("{}-{:016x}/{}", &first[..22], 7, first.rsplit('/').next().unwrap());
        bucket.with_objects(|it| it.insert(copy, it[&first].clone()));
        assert_eq!(ranges(&bucket).lines().count(), 2);
        assert_has(&verified(&bucket), " keys=1 ");
    }

    #[test]
    fn an_emptied_bucket_gets_a_new_base_and_counts_as_a_gap() {
        let bucket = Bucket::in_memory();
        let original = start(&bucket, 1, &[]);
        run(&original, "SET first 1");
        await_archive(&original);
        // The log of a restored node does not reach back to the first entry.
        let mut cluster = prepare(&bucket, 1, &[]);
        cluster.restore(bucket.command(""), ARCHIVE.as_ref(), &[]);
        await_archive(&cluster);
        assert_eq!(cluster.node(1).status_number("archive_gaps"), 0);
        cluster.terminate(1);
        bucket.with_objects(|objects| objects.clear());
        cluster.start_node(1);
        run(&cluster, "SET second 2");
        await_archive(&cluster);
        assert_has(&verified(&bucket), " keys=2 ");
        assert_eq!(cluster.node(1).status_number("archive_gaps"), 1);
    }

    #[test]
    fn objects_that_are_deleted_under_a_writing_leader_are_replaced() {
        let bucket = Bucket::in_memory();
        let cluster = start(&bucket, 1, &[]);
        write_until(&cluster, "there are segments", || bucket.keys("log-").len() >= 4);
        await_archive(&cluster);
        bucket.with_objects(|objects| objects.clear());
        write_until(&cluster, "it continues", || !bucket.keys("log-").is_empty());
        assert_has(&error_of(&mut bucket.command(&format!("wal verify {ARCHIVE}"))), "no point");
        bucket.set_faults(|it| {
            it.path.contains("snapshot-").then_some(Fault::Delay(Duration::from_secs(2)))
        });
        write_until(&cluster, "it notices", || cluster.node(1).status_number("archive_gaps") == 1);
        let archived = cluster.node(1).status_number("archived");
        assert!(archived == 0 || !bucket.keys("snapshot-").is_empty(), "{archived}");
        await_archive(&cluster);
        assert_eq!(run(&restored(&bucket, ARCHIVE, &[]), "GET count"), run(&cluster, "GET count"));
    }

    #[test]
    fn two_stores_in_one_prefix_keep_their_objects_and_must_be_told_apart() {
        let bucket = Bucket::in_memory();
        let first = start(&bucket, 1, &[]);
        run(&first, "SET name first");
        await_archive(&first);
        let (objects, ranges) = (bucket.keys(""), ranges(&bucket));
        let second = start(&bucket, 1, &["--archive-retention=2s"]);
        write_until(&second, "it deletes", || {
            bucket.take_requests().iter().any(|it| it.is_deletion())
        });
        assert!(objects.iter().all(|key| bucket.keys(key).len() == 1));
        let error = error_of(&mut bucket.command(&format!("restore {ARCHIVE} --dry-run")));
        assert_has(&error, "choose one with --cluster");
        let id = &ranges.split("cluster=").nth(1).unwrap()[..16];
        assert_eq!(run(&restored(&bucket, ARCHIVE, &["--cluster", id]), "STRLEN name"), ":5");
    }

    #[test]
    fn a_dry_run_does_not_blame_the_archive_for_its_temporary_directory() {
        let bucket = Bucket::in_memory();
        let cluster = start(&bucket, 1, &[]);
        run(&cluster, "SET name first");
        await_archive(&cluster);
        run(&cluster, "SAVE");
        until("the archive has a snapshot", || {
            bucket.keys("").iter().any(|it| it.contains("snapshot")).then_some(())
        });
        let mut check = bucket.command(&format!("restore {ARCHIVE} --dry-run"));
        let error = error_of(check.env("TMPDIR", "/proc/none"));
        assert!(error.contains("$TMPDIR") && !error.contains("faults"), "{error}");
    }

    #[test]
    fn a_restored_store_continues_the_prefix_and_does_not_damage_its_original() {
        let bucket = Bucket::in_memory();
        let original = start(&bucket, 1, &[]);
        run(&original, "SET before 1");
        await_archive(&original);
        let (line, mut new) = (verified(&bucket), prepare(&bucket, 1, &[]));
        new.restore(bucket.command(""), ARCHIVE.as_ref(), &[]);
        run(&new, "MSET after 1 more 1");
        await_archive(&new);
        // The original is idle, so only the operator knows that the copy is a drill.
        let check = |flags: &str| bucket.command(&format!("restore {ARCHIVE} --dry-run {flags}"));
        let refusal = error_of(&mut check(""));
        let newest = &refusal.split("is that of cluster ").nth(1).expect(&refusal)[..16];
        assert_has(&output_of(&mut check(&format!("--cluster {newest}"))), " keys=3 ");

        run(&original, "SET later 1");
        await_archive(&original);
        assert_has(&error_of(&mut check("")), "--cluster");
        let id = &line.split("cluster=").nth(1).unwrap()[..16];
        assert_eq!(
            run(&restored(&bucket, ARCHIVE, &["--cluster", id]), "EXISTS later after"),
            ":1"
        );
    }

    #[test]
    fn a_copy_of_a_data_directory_leaves_the_history_of_its_original() {
        let bucket = Bucket::in_memory();
        let mut cluster = start(&bucket, 1, &[]);
        run(&cluster, "SET before 1");
        cluster.terminate(1);
        let (data, copy) = (cluster.data(1), cluster.data(1).with_extension("copy"));
        succeeds(Command::new("cp").arg("-a").args([&data, &copy]));
        cluster.start_node(1);
        run(&cluster, "MSET a 1 b 2");
        await_archive(&cluster);
        cluster.terminate(1);
        let objects = bucket.with_objects(|objects| objects.clone());
        cluster.keep_data_in(1, copy);
        cluster.start_node(1);
        run(&cluster, "SET c 3");
        await_archive(&cluster);
        assert!(
            bucket.with_objects(|now| objects.iter().all(|(key, it)| now.get(key) == Some(it)))
        );
        let directories =
            bucket.keys("").into_iter().map(|it| it.rsplit_once('/').unwrap().0.to_owned());
        let keys = HashSet::<String>::from_iter(directories).into_iter().map(|directory| {
            run(&restored(&bucket, &format!("s3://backups/{directory}"), &[]), "DBSIZE")
        });
        assert_eq!(HashSet::from_iter(keys), HashSet::from([":2".to_owned(), ":3".to_owned()]));
    }
}
