//! The files of release 0.1.5, at cluster version 11, open with all their data.
//!
//! `fixtures/release11` never changes. Each directory is that of a killed process. Its snapshot has
//! the data whose names end in 1, and its log those that end in 2:
//!
//! - two pipelines that share an entry, of which one stops at a command that would block;
//! - transactions whose watched key was created and deleted, or swapped twice;
//! - scripts that store what they see of an expired key, and the pages of a `SCAN`;
//! - a vector index.
//!
//! `dirty` ran with `--fsync never`. `node.jsonl` is that release's sorted export of either
//! directory. `backup` is the node's, and `bucket` has the objects of its archive.
//!
//! `outdated` is different: a stopped node that was held at version 10, with the record of
//! `--database-limits` that 0.1.4 writes. Its 4,000 streams take more memory than their limit.

use std::fs;

use crate::fixtures::{Fixtures, restore, restored_by};
use crate::support::bucket::Bucket;
use crate::support::process::output_of;
use crate::support::resp::{Resp, ask};
use crate::support::server::{Server, kvorum};
use crate::support::until;

const FIXTURES: Fixtures = Fixtures("release11");

#[track_caller]
fn assert_serves(server: &Server) {
    FIXTURES.assert_export(server.address(), "node.jsonl");
    let mut client = Resp::connect(server.address());
    for n in 1..=2 {
        // The vector of the last point, which is blue, as two floats.
        let query = "@colour:{red}=>[KNN 1 @at $at]";
        let options = ["PARAMS", "2", "at", "aaFAaaAA", "NOCONTENT", "DIALECT", "2"];
        let index = format!("vectors{n}");
        until(&index, || {
            let reply = client.ask(&[&["FT.SEARCH", &index, query][..], &options].concat());
            (reply == [format!("*2 :1 $8 point{n}:4 ")]).then_some(())
        });
        assert_eq!(ask(&mut client, &format!("FT.SEARCH {index} * LIMIT 0 0")), "*1 :6");
    }
}

#[test]
fn a_node_replays_its_log_to_the_same_results() {
    let data = FIXTURES.unpack("node.tar.xz");
    let dump = output_of(kvorum().args(["wal", "dump"]).arg(data.path()));
    assert_eq!(dump.matches("PIPELINE ; CALL BLPOP jobs2").count(), 2, "{dump}");
    assert_serves(&Server::start_in(data.path(), &[]));
}

#[test]
fn a_node_with_the_dirty_flag_keeps_its_data_and_skips_versions() {
    let data = FIXTURES.unpack("dirty.tar.xz");
    assert!(data.path().join("dirty-relaxed").exists());
    let server = Server::start_in(data.path(), &["--fsync", "never"]);
    assert_serves(&server);
    assert!(server.status_number("commit") > 1_000_000);
}

#[test]
fn a_backup_is_restored() {
    let data = restore(&FIXTURES.path("backup"), &[]);
    assert_serves(&Server::start_in(data.path(), &[]));
}

#[test]
fn an_archive_is_restored_from_a_bucket() {
    let (bucket, objects) = (Bucket::in_memory(), FIXTURES.unpack("bucket.tar.xz"));
    let list = |directory| fs::read_dir(directory).unwrap().map(|it| it.unwrap().path());
    for file in list(objects.path().join("store")).flat_map(list) {
        let key = file.strip_prefix(objects.path()).unwrap().to_str().unwrap();
        bucket.with_objects(|objects| objects.insert(key.to_owned(), fs::read(&file).unwrap()));
    }
    let data = restored_by(&mut bucket.command("restore s3://backups/store"));
    assert_serves(&Server::start_in(data.path(), &[]));
}

#[test]
fn a_store_that_is_full_under_the_old_limits_opens_only_with_limits_that_fit() {
    let data = FIXTURES.unpack("outdated.tar.xz");
    let refused = Server::try_start(data.path(), &["--database-limits=0=1mb:lru,1=1mb"]);
    let exit = refused.err().expect("the limit would evict keys");
    assert_eq!(exit.code, Some(1));
    let (_, remedy) = exit.error_line().split_once("set --database-limits ").unwrap();
    let (limits, _) = remedy.split_once(' ').unwrap();
    assert!(limits.ends_with(":lru,1=1048576:none"), "{limits}");

    let server = Server::start_in(data.path(), &["--database-limits", limits]);
    let mut client = Resp::connect(server.address());
    until("the limit counts memory", || {
        let info = ask(&mut client, "INFO memory");
        let (used, _) = info.split_once("memory_db0:used=")?.1.split_once(',')?;
        (used.parse::<u64>().unwrap() > 1 << 20).then_some(())
    });
    assert_eq!(ask(&mut client, "INCR n"), ":1");
    assert_eq!(ask(&mut client, "DBSIZE"), ":4001");
}
