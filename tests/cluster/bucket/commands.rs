//! The commands that read and write buckets and pipes.

use std::fs::File;
use std::process::Stdio;

use super::*;
use crate::support::bucket::Fault;
use crate::support::process::Process;

/// Writes this many values of 1 MiB.
pub(super) fn fill(cluster: &Cluster, count: usize) {
    for at in 0..count {
        assert_eq!(run(cluster, &format!("SETRANGE large:{at} 1048575 x")), ":1048576");
    }
}

fn backs_up_in_parts_and_resumes_downloads(bucket: &Bucket) {
    let (cluster, address) = (Cluster::start(1), "s3://backups/a+b/ä=%.kv");
    fill(&cluster, 20);
    // Each kind of request fails once in each way. Completing may fail with the status 200.
    let mut faults =
        [Fault::Error(503, "SlowDown"), Fault::Cut(0), Fault::Error(200, "InternalError")]
            .into_iter()
            .cycle();
    let mut count = 0;
    bucket.set_faults(move |_| {
        count += 1;
        (count % 2 == 1).then(|| faults.next().unwrap())
    });
    let backup = format!("backup {address} -u {}", cluster.address(1));
    succeeds(&mut bucket.command(&backup));
    assert!(bucket.take_requests().iter().any(|it| it.query.contains_key("partNumber")));
    bucket.heal();
    assert_has(&error_of(&mut bucket.command(&backup)), "already exists");

    bucket.set_faults(|it| it.is_download().then_some(Fault::Cut(3 << 20)));
    bucket.take_requests();
    succeeds(&mut bucket.command(&format!("snapshot verify {address}")));
    let downloads = bucket.take_requests().into_iter().filter(|it| it.is_download());
    assert_eq!(downloads.filter(|it| it.headers.contains_key("range")).count(), 6);
    assert_eq!(run(&restored(bucket, address, &[]), "DBSIZE"), ":20");
    run(&cluster, "DEL large:7");
    succeeds(bucket.command(&format!("recover {address} -u")).arg(cluster.address(1)));
    assert_eq!(run(&cluster, "STRLEN large:7"), ":1048576");
}

#[test]
fn a_backup_survives_failing_requests() {
    backs_up_in_parts_and_resumes_downloads(&Bucket::in_memory());
}

#[test]
fn a_refused_backup_leaves_nothing_in_the_bucket() {
    let (bucket, cluster) = (Bucket::in_memory(), Cluster::start(1));
    fill(&cluster, 20);
    let backup =
        |address| error_of(bucket.command("backup -u").args([cluster.address(1), address]));
    bucket.set_faults(|it| {
        let is_second = it.query.get("partNumber").is_some_and(|number| number == "2");
        is_second.then_some(Fault::Error(403, "AccessDenied"))
    });
    assert_has(&backup("s3://backups/today.kv"), "allow s3:PutObject");
    assert_eq!((bucket.keys("").len(), bucket.unfinished_uploads()), (0, 0));
    assert_has(&backup("s3://other/today.kv"), "create the bucket");
    assert_has(&backup("s3://backups/store/"), "add a name");
    assert!(!backup("s3://key:hidden@backups/today.kv").contains("hidden"));
}

#[test]
fn a_backup_passes_through_pipes_and_a_truncated_one_is_refused() {
    let (bucket, cluster) = (Bucket::in_memory(), Cluster::start(1));
    fill(&cluster, 3);
    let [file, data] = ["kv", "new"].map(|end| cluster.data(1).with_extension(end));
    let mut backup = bucket.command(&format!("backup - -u {}", cluster.address(1)));
    assert!(Process::spawn(backup.stdout(File::create(&file).unwrap())).wait().success());
    let bytes = std::fs::read(&file).unwrap();
    for (input, is_whole) in [(&bytes[..bytes.len() - 4096], false), (&bytes, true)] {
        let mut restore = bucket.command("restore - --data");
        let mut process = Process::spawn(restore.arg(&data).stdin(Stdio::piped()));
        process.send(input);
        process.close_stdin();
        assert_eq!(process.wait().success(), is_whole);
    }
    let new = crate::support::server::Server::start_in(&data, &[]);
    assert_eq!(ask(&mut Resp::connect(new.address()), "DBSIZE"), ":3");
}

#[test]
fn a_command_is_found_and_undone_without_reading_older_objects() {
    let bucket = Bucket::in_memory();
    let cluster = start(&bucket, 1, &["--archive-retention=8s"]);
    write_until(&cluster, "there is a base", || !bucket.keys("snapshot-").is_empty());
    let oldest = format!("/backups/{}", bucket.keys("log-").pop().unwrap());
    run(&cluster, "SET key 1");
    run(&cluster, "FLUSHALL");
    await_archive(&cluster);
    let found = succeeds(&mut bucket.command(&format!("wal find {ARCHIVE} --command FLUSHALL")));
    let version = found.split("to_version=").nth(1).unwrap().split_whitespace().next().unwrap();
    bucket.take_requests();
    let recover = format!("recover {ARCHIVE} --to-version {version} -u {}", cluster.address(1));
    succeeds(&mut bucket.command(&recover));
    assert_eq!(run(&cluster, "EXISTS key"), ":1");
    assert!(bucket.take_requests().iter().all(|it| it.path != oldest));
    succeeds(&mut bucket.command(&format!("wal ranges {ARCHIVE}")));
    assert!(!bucket.take_requests().iter().any(|it| it.is_download()));
    assert_has(&succeeds(&mut bucket.command(&format!("wal dump {ARCHIVE}"))), "FLUSHALL");
}

#[test]
fn a_dry_run_matches_the_hash_and_fails_for_a_damaged_or_missing_object() {
    let bucket = Bucket::in_memory();
    let mut cluster = start(&bucket, 1, &[]);
    for _ in 0..3 {
        run(&cluster, "INCR count");
        await_archive(&cluster);
    }
    let commit = cluster.node(1).status("commit");
    cluster.kill(1);
    assert_has(&verified(&bucket), &format!("verified: version={commit} "));
    assert_has(&verified(&bucket), &format!(" hash_matched_at={commit} "));

    let (key, check) = (bucket.keys("log-").remove(1), format!("restore {ARCHIVE} --dry-run"));
    let whole = bucket.with_objects(|it| it[&key].clone());
    for at in [20, 4096 + 30] {
        let mut damaged = whole.clone();
        damaged[at] ^= 1;
        bucket.with_objects(|it| it.insert(key.clone(), damaged));
        assert_has(&error_of(&mut bucket.command(&check)), &key);
    }
    // The checkpoint has an index, a hash and their checksum.
    let mut forged = whole;
    forged[120] ^= 1;
    let checksum = crc32fast::hash(&forged[112..128]);
    forged[128..132].copy_from_slice(&checksum.to_le_bytes());
    bucket.with_objects(|it| it.insert(key.clone(), forged));
    assert_has(&error_of(&mut bucket.command(&check)), "the state hash differs");
    bucket.with_objects(|it| it.remove(&key));
    assert_has(&error_of(&mut bucket.command(&check)), "gap");
}

#[test]
fn an_archive_needs_no_listing_of_its_parent_and_no_backup_hides_it() {
    let bucket = Bucket::in_memory();
    let cluster = start(&bucket, 1, &[]);
    run(&cluster, "SET key 1");
    await_archive(&cluster);
    bucket.set_faults(|it| {
        let path = it.query.get("prefix").unwrap_or(&it.path);
        (!path.contains("store/")).then_some(Fault::Error(403, "AccessDenied"))
    });
    assert_has(&verified(&bucket), " keys=1 ");
    bucket.heal();
    let backup = format!("backup {ARCHIVE} -u {}", cluster.address(1));
    assert_has(&error_of(&mut bucket.command(&backup)), "is a prefix");
    bucket.with_objects(|it| it.insert("store".into(), b"of another program".into()));
    assert_has(&error_of(&mut bucket.command(&format!("restore {ARCHIVE} --dry-run"))), "add /");
}

#[test]
fn a_tiered_node_is_archived_and_restored_within_its_limit() {
    let (bucket, limit) = (Bucket::in_memory(), "--resident-max=16mb");
    let mut cluster = Cluster::prepare_at(vec![bucket.place()], 1, &[limit]);
    cluster.start_node(1);
    fill(&cluster, 30);
    succeeds(bucket.command("snapshot -u").arg(cluster.address(1)));
    cluster.terminate(1);
    cluster.start_node_with(1, &["--archive-dir", ARCHIVE]);
    run(&cluster, "APPEND large:0 y");
    await_archive(&cluster);
    assert_eq!(bucket.keys("snapshot-").len(), 1);
    assert_has(
        &succeeds(&mut bucket.command(&format!("restore {ARCHIVE} --dry-run {limit}"))),
        " keys=30 ",
    );
    assert_eq!(run(&restored(&bucket, ARCHIVE, &[limit]), "STRLEN large:0"), ":1048577");
}

mod programs {
    use super::*;

    #[test]
    fn real_seaweedfs_takes_a_backup_despite_failing_requests() {
        Bucket::on_seaweedfs().iter().for_each(backs_up_in_parts_and_resumes_downloads);
    }

    #[test]
    fn real_minio_takes_a_backup_despite_failing_requests() {
        Bucket::on_minio().iter().for_each(backs_up_in_parts_and_resumes_downloads);
    }

    #[test]
    fn real_moto_takes_a_backup_despite_failing_requests() {
        Bucket::on_moto().iter().for_each(backs_up_in_parts_and_resumes_downloads);
    }
}
