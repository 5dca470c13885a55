//! Backups of the etcd keyspace, and the command line of the release before it.

use std::time::{Duration, Instant};

use kvorum::client::Reply;
use kvorum_core::SessionBounds;
use kvorum_core::state::State;
use kvorum_etcd::messages::{PutRequest, RangeRequest};
use kvorum_etcd::{Error, Write};
use kvorum_protocol::binary::RequestHead;
use kvorum_protocol::cluster_version::{ETCD, NEWEST, STREAMS};
use kvorum_protocol::command::{Transaction, TransactionBuilder};
use kvorum_protocol::{ClusterId, ErrorCode, LogIndex, Quorum, Read, Request, SnapshotRead};
use kvorum_storage::disk::FileDisk;
use kvorum_storage::snapshot;

use super::*;
use crate::support::replica::Replica;
use crate::support::snapshot_workload::head_of;

/// Writes a backup in which the key `k` was last written at revision 3.
fn write_backup(directory: &Path) -> PathBuf {
    let mut replica = Replica::at_version(ETCD);
    replica.call("SET redis value");
    for value in ["old", "new"] {
        let put = PutRequest { key: "k".into(), value: value.into(), ..PutRequest::default() };
        replica.apply(Write::Put(put).command(&mut Vec::new()).op);
    }
    let state = &mut replica.state;
    let index = state.store.applied();
    let head = head_of(state);
    let disk = Arc::new(FileDisk::open(directory, false).unwrap());
    snapshot::write(disk, ClusterId(1), &head, state, drop).unwrap();
    directory.join(snapshot::snapshot_name(index))
}

/// Restores a backup or a data directory, and loads the result.
fn restore(source: &Path, data: &Path) -> State {
    works(&["restore", text(source), "--data", text(data), "--version-margin", "1000"]);
    let disk = FileDisk::open(data, false).unwrap();
    let info = snapshot::list(&disk).unwrap().pop().unwrap();
    snapshot::load(&disk, &info, None, 1, 7, SessionBounds::default()).unwrap().1
}

/// Requests a snapshot as the command line of cluster version 6 does, and returns its first part.
fn old_backup(server: &Server) -> Reply {
    let (mut connection, mut empty) = (server.binary(), Vec::new());
    TransactionBuilder::default().encode(&mut empty);
    let (level, deadline) = (Some(Quorum::Majority), Instant::now() + Duration::from_secs(60));
    let head = RequestHead { level, min_version: LogIndex(2), ..RequestHead::default() };
    let read = Request::Read(Read::Transaction(Transaction::decode(&empty).unwrap()));
    connection.call(head, &read, deadline).unwrap();
    let mut call = |request| connection.call(RequestHead::default(), &request, deadline).unwrap();
    match call(Request::Snapshot) {
        Reply::Number(index) => {
            let read = SnapshotRead { index: LogIndex(index), offset: 0, bytes_max: 1 << 18 };
            call(Request::SnapshotRead(read))
        }
        refusal => refusal,
    }
}

#[test]
fn each_restore_advances_the_revision_and_compacts_the_history() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name| directory.path().join(name);
    let first = restore(&write_backup(directory.path()), &path("first"));
    let mut server = Server::start_in(&path("first"), &[]);
    works(&["backup", "--servers", server.address(), text(&path("backup"))]);
    let exported =
        works(&["export", "--keys-only", "--skip-unsupported", "--servers", server.address(), "-"]);
    assert_eq!(exported.lines().count(), 1, "{exported}");
    let Reply::Error { code, message } = old_backup(&server) else { panic!("no refusal") };
    assert!(
        code == ErrorCode::BadRequest && message.contains("upgrade the command line"),
        "{message}"
    );
    server.terminate();

    let of_backup = restore(&path("backup"), &path("second"));
    let of_directory = restore(&path("first"), &path("third"));
    for (state, revision) in [(first, 1003), (of_backup, 2003), (of_directory, 2003)] {
        let view = state.etcd();
        assert_eq!((view.revision(), view.compacted()), (revision, revision));
        let request = RangeRequest { key: "k".into(), ..RangeRequest::default() };
        let kv = view.range(&request).unwrap().kvs.remove(0);
        assert_eq!((&kv.value[..], kv.mod_revision, kv.version), (&b"new"[..], 3, 2));
        assert_eq!(view.range(&RangeRequest { revision: 3, ..request }), Err(Error::Compacted));
    }
}

#[test]
fn each_restore_of_one_backup_starts_at_a_higher_revision() {
    let directory = tempfile::tempdir().unwrap();
    let (backup, path) = (write_backup(directory.path()), |name| directory.path().join(name));
    let revisions = [("a", "b"), ("c", "d")].map(|(data, read)| {
        works(&["restore", text(&backup), "--data", text(&path(data))]);
        let mut server = Server::start_in(&path(data), &[]);
        assert_eq!(server.text().ask("SET k v"), "OK");
        server.terminate();
        restore(&path(data), &path(read)).etcd().revision()
    });
    // The backup is from 1970, so the first leader has skipped all that it may.
    assert!(50_000_000_000_000 < revisions[0] && revisions[0] < revisions[1], "{revisions:?}");
}

#[test]
fn the_release_of_version_6_makes_backups_while_the_keyspace_is_unused() {
    let (server, directory) = (Server::start(&[]), tempfile::tempdir().unwrap());
    let path = |name| directory.path().join(name);
    works(&["cli", "--servers", server.address(), "XADD", "stream", "*", "field", "value"]);
    let Reply::SnapshotPart { bytes, .. } = old_backup(&server) else { panic!("no snapshot") };
    fs::write(path("old"), bytes).unwrap();
    works(&["backup", "--servers", server.address(), text(&path("new"))]);
    for (backup, data, version) in [("old", "one", STREAMS), ("new", "other", NEWEST)] {
        let state = restore(&path(backup), &path(data));
        assert_eq!((state.metadata.version, state.store.keys()), (version, 1));
        assert!(!state.store.etcd.is_used());
    }
}
