//! Backups of the etcd keyspace.

use kvorum_core::SessionBounds;
use kvorum_core::state::State;
use kvorum_etcd::messages::{PutRequest, RangeRequest};
use kvorum_etcd::{Error, Write};
use kvorum_protocol::ClusterId;
use kvorum_protocol::cluster_version::ETCD;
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
