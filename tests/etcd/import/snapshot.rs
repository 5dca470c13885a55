//! `kvorum import FILE`, with the files of a real etcd.

use std::fs;
use std::io::Write as _;
use std::process::Command;

use kvorum_etcd::messages::*;
use tempfile::{NamedTempFile, TempDir};

use super::{TTL, all_keys, assert_exit, fill, revision, run_import};
use crate::etcdctl::etcdctl;
use crate::harness::{Etcd, Kvorum, Unary as _, delete, output, put, txn};

const HASH_BYTES: usize = 32;

fn save(etcd: &Etcd) -> Vec<u8> {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("snapshot.db");
    output(etcdctl(&etcd.endpoint, "snapshot save").arg(&path));
    fs::read(path).unwrap()
}

/// Imports a file with this content. The output calls it `FILE`.
fn import(kvorum: &Kvorum, content: &[u8], flags: &[&str]) -> (i32, String) {
    let mut file = NamedTempFile::with_suffix(".db").unwrap();
    file.write_all(content).unwrap();
    let path = file.path().to_str().unwrap();
    let (code, text) = run_import(&kvorum.cluster.servers(), &[&[path], flags].concat());
    (code, text.replace(path, "FILE"))
}

#[test]
fn the_file_of_a_stopped_member_keeps_its_compacted_revision() {
    let (data, kvorum) = (TempDir::new().unwrap(), Kvorum::start(1));
    let directory = data.path().join("etcd").to_str().unwrap().to_owned();
    let etcd = Etcd::start_with(|_| vec![format!("--data-dir={directory}")]);
    let path = format!("{directory}/member/snap/db");
    let run = || run_import(&kvorum.cluster.servers(), &[&path]);
    assert_exit(import(&kvorum, &save(&etcd), &["--dry-run"]), 0, "0 leases at revision 1\n");
    for words in ["put a 1", "put b 2", "del b", "compact --physical 4", "user add ada:secret"] {
        output(&mut etcdctl(&etcd.endpoint, words));
    }
    // A snapshot commits etcd's pending writes to the file.
    save(&etcd);
    assert_exit(run(), 1, "db: a running etcd is using the file; stop etcd");

    drop(etcd);
    let outcome = run();
    for part in ["has no SHA-256", "users (1) and roles (0) are not", "0 leases at revision 4\n"] {
        assert_exit(outcome.clone(), 0, part);
    }
    assert_eq!(all_keys(&kvorum.client(1)).len(), 1);
}

#[test]
fn a_key_without_its_lease_is_kept() {
    let (etcd, kvorum) = (Etcd::start(), Kvorum::start(1));
    LeaseGrantRequest { id: 7, ttl: TTL }.send(&etcd.client());
    PutRequest { lease: 7, ..put("key", "orphan") }.send(&etcd.client());
    let mut file = save(&etcd);
    file.truncate(file.len() - HASH_BYTES);
    // The lease is the field after the value.
    for at in memchr::memmem::find_iter(&file.clone(), b"orphan\x30\x07") {
        file[at + 7] = 8;
    }
    assert_exit(import(&kvorum, &file, &[]), 0, "the lease of the key \"key\" is missing");
    std::assert_matches!(all_keys(&kvorum.client(1))[..], [KeyValue { lease: 0, .. }]);
}

mod slow {
    use super::*;

    #[test]
    fn the_live_keys_and_the_leases_are_imported() {
        let (etcd, kvorum) = (Etcd::start(), Kvorum::start(1));
        let (source, target) = (etcd.client(), kvorum.client(1));
        for id in [7, 8, 9] {
            LeaseGrantRequest { id, ttl: TTL }.send(&source);
            PutRequest { lease: id, ..put(&format!("leased/{id}"), "") }.send(&source);
        }
        fill(&source);
        CompactionRequest { revision: revision(&source), physical: true }.send(&source);
        LeaseRevokeRequest { id: 9 }.send(&source);
        put("leased/8", "detached").send(&source);
        delete("key/008").send(&source);
        put("key/008", "again").send(&source);
        delete("key/009").send(&source);
        // The tree gets two levels of branch pages, and the large values get overflow pages.
        for batch in 0..20 {
            let put = |key| Operation::Put(put(&format!("many/{batch}/{key}"), &"v".repeat(900)));
            txn((0..100).map(put)).send(&source);
        }
        for (key, len) in [("\0", 5000), ("large", 1_500_000), ("large", 1_400_000)] {
            put(key, &"v".repeat(len)).send(&source);
        }
        let file = save(&etcd);

        let report = "2152 keys (3225706 bytes) and 2 leases at revision 35\n";
        assert_eq!(import(&kvorum, &file, &["--dry-run"]), (0, format!("would import {report}")));
        assert_eq!(revision(&target), 1);
        let outcome = import(&kvorum, &file, &["--etcd-servers", kvorum.endpoint(1)]);
        assert_exit(outcome, 0, &format!("imported {report}"));
        assert!(all_keys(&target) == all_keys(&source));
        assert_eq!(revision(&target), revision(&source) + 1_000_000_000_001);
        let LeaseTimeToLiveResponse { ttl, granted_ttl, keys, .. } =
            LeaseTimeToLiveRequest { id: 7, keys: true }.send(&target);
        assert!(
            (TTL / 2..=TTL).contains(&ttl) && granted_ttl == TTL && keys == ["leased/7"],
            "{ttl}"
        );

        assert_exit(import(&kvorum, &file, &[]), 1, "the target's etcd keyspace is not empty");
        for flag in ["--replace", "--keep-existing", "--allow-truncated"] {
            assert_exit(import(&kvorum, &file, &[flag]), 2, "an import from etcd");
        }
        assert_exit(
            import(&kvorum, b"{}", &["--etcd-servers=127.0.0.1:1"]),
            2,
            "not an etcd snapshot",
        );
    }

    #[test]
    fn damaged_files_are_refused_before_any_write() {
        let (etcd, kvorum) = (Etcd::start(), Kvorum::start(1));
        fill(&etcd.client());
        let file = save(&etcd);
        let (bare, page) = (&file[..file.len() - HASH_BYTES], rustix::param::page_size());
        let refuse = |content: &[u8], cause: &str| {
            let (code, text) = import(&kvorum, content, &[]);
            assert!(text.contains("FILE: ") && text.lines().count() == 1, "{text}");
            assert_exit((code, text), 1, cause);
        };
        let changed = |content: &[u8], offsets: &[usize], bytes: &[u8]| {
            let mut content = content.to_vec();
            offsets.iter().for_each(|&at| content[at..][..bytes.len()].copy_from_slice(bytes));
            content
        };

        refuse(&[], "is empty; use an intact file");
        for len in [100, 3 * page, 3 * page + HASH_BYTES, file.len() - 1] {
            refuse(&file[..len], "is truncated; use an intact file");
        }
        for at in [50, 2 * page + 100, file.len() - 4] {
            refuse(&changed(&file, &[at], b"flip"), "does not match its SHA-256");
        }
        refuse(&changed(bare, &[50, page + 50], b"flip"), "both meta pages");
        let without_first = changed(bare, &[0], &vec![0; page]);
        for content in [without_first, changed(bare, &[page + 50], b"flip")] {
            assert_exit(import(&kvorum, &content, &[]), 1, "--allow-partial");
            assert_exit(
                import(&kvorum, &content, &["--dry-run", "--allow-partial"]),
                0,
                "two meta pages is invalid",
            );
        }

        // Every branch page becomes its own first child.
        let mut cyclic = bare.to_vec();
        for branch in cyclic.chunks_mut(page).filter(|page| page[8..10] == [1, 0]) {
            branch.copy_within(..8, 24);
        }
        refuse(&cyclic, "a page is referenced twice");
        let pages: Vec<usize> = (2 * page..bare.len()).step_by(page).collect();
        let in_each_page = |at: usize| pages.iter().map(|page| page + at).collect::<Vec<_>>();
        refuse(&changed(bare, &in_each_page(10), &[0xff; 2]), "a length exceeds its page");
        refuse(&changed(bare, &in_each_page(12), &[0xff; 4]), "the header of a page is invalid");

        let directory = TempDir::new().unwrap();
        fs::write(directory.path().join("db"), &file).unwrap();
        output(Command::new("gzip").arg("db").current_dir(&directory));
        refuse(
            &fs::read(directory.path().join("db.gz")).unwrap(),
            "write it to an uncompressed file",
        );
        assert_eq!(revision(&kvorum.client(1)), 1);
    }
}
