//! Backups of a sharded store, made from states whose groups hold keys of each other's slots, as
//! they do during a move.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use kvorum_core::Recovery;
use kvorum_protocol::cluster_version::SHARDS;
use kvorum_protocol::limits::SETTINGS;
use kvorum_protocol::shards::{Group, Map, Message as _, RECORD_KEY, Record, hash_slot};
use kvorum_protocol::{
    BatchBuilder, ClusterId, Command, LogIndex, LogTimeMs, Lsn, MemberList, NodeId, Op, Term,
};
use kvorum_storage::disk::FileDisk;
use kvorum_storage::snapshot::{self, encode_table};

use crate::support::process::Run as _;
use crate::support::server::kvorum;

const SECRET: &str = "the secret of the store";

/// Returns the snapshot of a group in a store of two. It has the keys `key:a` and `key:b`, whose
/// values name the group. If the store `is_split`, group 2 owns `key:b`.
fn snapshot_of(own: u32, is_split: bool) -> Vec<u8> {
    let (mut builder, value) = (BatchBuilder::new(LogIndex(1)), format!("group {own}"));
    for key in [b"key:a", b"key:b"] {
        builder.push(&Command::new(Op::Set { key, value: value.as_bytes() }));
    }
    let (batch, mut recovery) = (builder.seal(Term(1), LogTimeMs(1), 0).unwrap(), Recovery::new(1));
    recovery.batch(Lsn(1), batch.header(), batch.bytes()).unwrap();
    let mut remains = recovery.into_remains(MemberList::lone(NodeId(1), "a:1").unwrap());

    let groups = [1, 2].map(|number| Group { number, ..Group::default() }).into();
    let mut map = Map { own, groups, ..Map::new(7, Group::default()) };
    map.assign(&is_split.then(|| hash_slot(b"key:b")).into_iter().collect(), 2, 1);
    let record = Record { map, secret: SECRET.into(), ..Record::default() }.encode_to_vec();
    let (head, state) = (&mut remains.head, &mut remains.state);
    state.store.put(head.end.index, SETTINGS, RECORD_KEY, None, &record);
    state.metadata.version = SHARDS;
    (head.metadata, head.state_hash, head.keys) = (state.metadata, state.hash(), 3);
    let directory = tempfile::tempdir().unwrap();
    let disk = Arc::new(FileDisk::open(directory.path(), true).unwrap());
    fs::read(snapshot::write(disk, ClusterId(own.into()), head, state, |_| {}).unwrap().path)
        .unwrap()
}

fn backup_of(snapshots: [Vec<u8>; 2]) -> Vec<u8> {
    let table: Vec<_> = (1..).zip(snapshots.iter().map(|it| it.len() as u64)).collect();
    [encode_table(&table), snapshots.concat()].concat()
}

/// Runs a command in a directory, and returns its exit code and all of its output.
fn run(directory: &Path, line: &str) -> (i32, String) {
    let output = kvorum().args(line.split(' ')).current_dir(directory).run();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    (output.status.code().unwrap(), text)
}

fn directory_with(backup: &[u8]) -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("backup"), backup).unwrap();
    directory
}

fn has(bytes: &[u8], text: &str) -> bool {
    bytes.windows(text.len()).any(|window| window == text.as_bytes())
}

#[test]
fn hidden_keys_are_neither_exported_nor_counted() {
    let directory = directory_with(&backup_of([snapshot_of(1, true), snapshot_of(2, true)]));
    let run = |line| run(directory.path(), line);
    let lines =
        "{\"key\":\"key:a\",\"value\":\"group 1\"}\n{\"key\":\"key:b\",\"value\":\"group 2\"}\n";
    assert_eq!(run("export --keys-only --from backup -"), (0, lines.to_owned()));
    let (_, rdb) = run("export --from backup --format rdb -");
    for (text, count) in [("key:", 2), ("key:a\x07group 1", 1), ("key:b\x07group 2", 1)] {
        assert_eq!(rdb.matches(text).count(), count, "{rdb:?}");
    }
    let (_, summary) = run("snapshot verify backup");
    assert_eq!(summary.matches(" keys=1 ").count(), 2, "{summary}");
    assert!(summary.contains(" group=1 slots=16383\n") && summary.ends_with(" group=2 slots=1\n"));

    fs::write(directory.path().join("part"), snapshot_of(2, true)).unwrap();
    assert_eq!(run("export --from part -").0, 1);
    let (_, part) = run("export --allow-partial --from part -");
    assert!(!part.contains("key:a") && part.contains("only the keys of group 2"), "{part}");
}

#[test]
fn a_backup_that_is_damaged_or_owns_a_slot_twice_is_rejected() {
    let intact = backup_of([snapshot_of(1, true), snapshot_of(2, true)]);
    let flipped = |at: usize| [&intact[..at], &[!intact[at]], &intact[at + 1..]].concat();
    let last_chunk = intact.len() - 4096;
    for (backup, expected) in [
        (backup_of([snapshot_of(1, false), snapshot_of(2, true)]), "group 2 is missing or does"),
        (intact[..last_chunk].to_vec(), "the file is truncated"),
        (flipped(12), "the table of groups is corrupt"),
        (flipped(last_chunk + 40), &format!("corrupt at offset {last_chunk}")),
    ] {
        let directory = directory_with(&backup);
        for line in ["snapshot verify backup", "export --keys-only --from backup -"] {
            let (code, output) = run(directory.path(), line);
            assert!(code == 1 && output.contains(expected), "{output}");
            assert_eq!(output.lines().count(), 1, "{output}");
        }
    }
}

#[test]
fn a_restore_needs_a_group_and_leaves_the_store() {
    let directory = directory_with(&backup_of([snapshot_of(1, true), snapshot_of(2, true)]));
    fs::write(directory.path().join("part"), snapshot_of(2, true)).unwrap();
    for (arguments, expected) in [
        ("backup", "the groups 1, 2; restore each as its own cluster with --group N"),
        ("backup --group 3", "has no group 3; choose one of the groups 1, 2"),
        ("part --group 1", "the source holds only group 2"),
    ] {
        let (code, output) = run(directory.path(), &format!("restore {arguments} --data new"));
        assert!(code == 1 && output.contains(expected), "{output}");
        assert!(!directory.path().join("new").exists());
    }
    for (source, data) in [("backup --group 2", "new"), ("part", "other")] {
        let (code, output) = run(directory.path(), &format!("restore {source} --data {data}"));
        let slots = format!("\ngroup=2 slots={}\n", hash_slot(b"key:b"));
        assert!(code == 0 && output.contains(&slots) && output.contains("shard add"), "{output}");
        let disk = FileDisk::open_read_only(&directory.path().join(data));
        let path = snapshot::list(&disk).unwrap().remove(0).path;
        let name = path.file_name().unwrap().to_str().unwrap();
        let map = snapshot::verify_backup(&disk, name).unwrap().remove(0).map.unwrap();
        assert!(map.own == 2 && map.store != 7 && !has(&fs::read(&path).unwrap(), SECRET));
    }
}
