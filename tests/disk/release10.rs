//! The files of release 0.1.4, at cluster version 10, open with all their data.
//!
//! `fixtures/release10` never changes. Each directory is that of a killed process. Its snapshot has
//! the data whose names end in 1, and its log those that end in 2: JSON documents, Bloom filters,
//! indexes, and the results of the commands that cluster version 11 corrects. `tiered` also has
//! cold values in an incremental snapshot, and `rebuilt` was rebuilt between the two parts.
//! `node.jsonl` is that release's sorted export. `backup` and the archive are the node's.

use std::fs;
use std::path::Path;

use kvorum_values::linked_segment;

use crate::fixtures::{Fixtures, restore};
use crate::support::resp::{Resp, ask};
use crate::support::server::Server;
use crate::support::until;

const FIXTURES: Fixtures = Fixtures("release10");

const TIERING: [&str; 4] = ["--resident-max", "16mb", "--incremental-snapshots", "true"];

/// Checks all but the large values in database 5.
#[track_caller]
fn assert_serves(server: &Server) {
    FIXTURES.assert_export(server.address(), "node.jsonl");
    let mut client = Resp::connect(server.address());
    for n in 1..=2 {
        assert_eq!(ask(&mut client, &format!("BF.MEXISTS seen{n} item0 item79")), "*2 :1 :1");
        for (query, reply) in [
            (format!("alias{n} @visits:[{n},{n}] NOCONTENT"), format!("*2 :1 $5 doc:{n}")),
            (format!("vectors{n} * LIMIT 0 0"), "*1 :3".to_owned()),
        ] {
            let search = format!("FT.SEARCH {query}");
            until(&search, || (ask(&mut client, &search) == reply).then_some(()));
        }
    }
}

fn assert_cold_values(server: &Server) {
    let mut client = Resp::connect(server.address());
    ask(&mut client, "SELECT 5");
    let mut has = |command: String, end: String| {
        assert!(ask(&mut client, &command).ends_with(end.trim_end()), "{command}");
    };
    for number in 2..=250 {
        has(format!("GET string1:{number}"), format!("1:{number:03} ").repeat(20_000));
    }
    for number in 1..=20 {
        has(format!("HGET hash1:{number} field9"), format!("1:{number:03} ").repeat(10));
        has(format!("SINTERCARD 2 set1:{number} set1:{number}"), ":600".to_owned());
        has(format!("SCARD set1:{number}"), ":600".to_owned());
    }
    for rank in (1..3000).step_by(50) {
        let element = format!("1:{rank:04} ").repeat(100);
        has(format!("LINDEX list1 {rank}"), element.clone());
        has(format!("XRANGE stream1 {0}-0 {0}-0", rank + 1), element);
    }
    has("GET string1:1".to_owned(), "1:001 end".to_owned());
    has("LINDEX list1 1500".to_owned(), "changed".to_owned());
    has("HGET hash1:1 field0".to_owned(), "changed".to_owned());
}

fn links(data: &Path) -> Vec<String> {
    let names = fs::read_dir(data).unwrap().map(|it| it.unwrap().file_name().into_string());
    names.flatten().filter(|name| linked_segment(name).is_some()).collect()
}

#[test]
fn a_node_opens_its_directory_and_keeps_its_database_limits() {
    let data = FIXTURES.unpack("node.tar.xz");
    let server = Server::start_in(data.path(), &["--database-limits", "1=1mb,2=2mb:lru"]);
    assert_serves(&server);
    let mut client = Resp::connect(server.address());
    ask(&mut client, "SELECT 1");
    let mut replies =
        (0..20).map(|key| ask(&mut client, &format!("SET {key} {}", "x".repeat(100_000))));
    assert!(replies.any(|reply| reply.starts_with("-OOM")));
}

#[test]
fn the_old_value_files_are_replaced() {
    let data = FIXTURES.unpack("tiered.tar.xz");
    let (old, flags) = (links(data.path()), [&TIERING[..], &["--spill-everything=true"]].concat());
    let mut server = Server::start_in(data.path(), &flags);
    until("no old link is left", || {
        Resp::connect(server.address()).pipeline(&["INCR writes", "SAVE"]);
        links(data.path()).iter().all(|name| !old.contains(name)).then_some(())
    });
    server.kill();
    server.start_again();
    assert_cold_values(&server);
}

/// The old checksum covers only the location and the value, as that of another member would.
#[test]
fn an_old_record_with_the_value_of_another_key_is_not_served() {
    let data = FIXTURES.unpack("tiered.tar.xz");
    let (own, foreign) = ("1:007 ".repeat(200), "1:008 ".repeat(20_000));
    let forged = links(data.path()).into_iter().filter(|name| {
        let mut bytes = fs::read(data.path().join(name)).unwrap();
        let Some(at) = memchr::memmem::find(&bytes, own.as_bytes()) else { return false };
        let location = u64::from(linked_segment(name).unwrap()) << 32 | at as u64;
        let checksum = crc32fast::hash(&[&location.to_le_bytes(), foreign.as_bytes()].concat());
        let record = [foreign.as_bytes(), &checksum.to_le_bytes()].concat();
        bytes[at..][..record.len()].copy_from_slice(&record);
        fs::write(data.path().join(name), bytes).is_ok()
    });
    assert_eq!(forged.count(), 1);
    let server = Server::start_in(data.path(), &TIERING);
    let mut client = Resp::connect(server.address());
    ask(&mut client, "SELECT 5");
    client.send(&["GET", "string1:7"]);
    assert!(client.try_next().is_none_or(|reply| !reply.contains("1:008")));
}

#[test]
fn a_rebuilt_group_opens_its_directory_and_keeps_its_versions() {
    let data = FIXTURES.unpack("rebuilt.tar.xz");
    let server = Server::start_in(data.path(), &["--peer-listen", "127.0.0.1:0"]);
    assert_serves(&server);
    assert!(server.status_number("term") > 1_000_000_000);
    assert!(server.status_number("commit") > 1_000_000_000_044);
}

#[test]
fn a_backup_and_an_archive_are_restored() {
    let archive = FIXTURES.unpack("archive.tar.xz");
    let backup = FIXTURES.path("backup");
    for data in [restore(&backup, &[]), restore(archive.path(), &["--to-version=43"])] {
        assert_serves(&Server::start_in(data.path(), &[]));
    }
}

mod slow {
    use super::*;

    #[test]
    fn a_tiered_node_opens_its_directory_with_and_without_tiering() {
        for flags in [&TIERING[..], &[]] {
            let data = FIXTURES.unpack("tiered.tar.xz");
            let server = Server::start_in(data.path(), flags);
            assert_serves(&server);
            assert_cold_values(&server);
        }
    }
}
