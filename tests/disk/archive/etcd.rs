//! The etcd keyspace in an archive.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use kvorum_core::state::State;
use kvorum_core::{Record, SessionBounds};
use kvorum_etcd::Write;
use kvorum_etcd::messages::{DeleteRangeRequest, PutRequest, RangeRequest};
use kvorum_protocol::cluster_version::ETCD;
use kvorum_protocol::{
    BatchBuilder, Command, LogIndex, LogTimeMs, Lsn, MemberList, NodeId, Op, Term,
};
use kvorum_storage::disk::FileDisk;
use kvorum_storage::snapshot;
use kvorum_storage::wal::{Identity, WalConfig};

use super::{succeeds, text, wait_until_archived, wal};
use crate::support::server::Server;

/// Creates a data directory in which `k` is written at revision 2 and deleted at revision 3.
fn write_log(data: &Path) {
    let disk = Arc::new(FileDisk::open(data, false).unwrap());
    let config = WalConfig::new(Identity::random(NodeId(1), None));
    let (mut log, _) = kvorum_storage::wal::open(disk, config, &mut ()).unwrap();
    let (mut members, mut scratch) = (Vec::new(), (Vec::new(), Vec::new()));
    MemberList::lone(NodeId(1), "127.0.0.1:1").unwrap().encode(&mut members);
    let put = PutRequest { key: "k".into(), value: "secret".into(), ..Default::default() };
    let all = DeleteRangeRequest { key: "a".into(), range_end: "z".into(), ..Default::default() };
    let commands = [
        Command::new(Op::Membership(&members)),
        Command::new(Op::Raise { version: ETCD, secret: &[1; 16], nonce: None }),
        Write::Put(put).command(&mut scratch.0),
        Write::DeleteRange(all).command(&mut scratch.1),
    ];
    log.stage(Lsn(1), &Record::TermVote { term: Term(1), voted_for: None });
    let (mut builder, mut crc) = (BatchBuilder::new(LogIndex(1)), 0);
    let now = LogTimeMs(jiff::Timestamp::now().as_millisecond().try_into().unwrap());
    for (lsn, command) in (2..).zip(commands) {
        builder.push(&command);
        let batch = builder.seal(Term(1), now, crc).unwrap();
        crc = batch.header().crc;
        log.stage(Lsn(lsn), &Record::Batch(batch));
    }
    log.write().unwrap();
    log.sync().unwrap();
    log.close().unwrap();
}

fn newest_snapshot(directory: &Path) -> State {
    let disk = FileDisk::open_read_only(directory);
    let info = snapshot::list(&disk).unwrap().remove(0);
    snapshot::load(&disk, &info, None, 1, 7, SessionBounds::default()).unwrap().1
}

#[test]
fn a_base_keeps_the_history_and_a_restore_advances_the_revision() {
    let temp = tempfile::tempdir().unwrap();
    let [data, archive, new] = ["data", "archive", "new"].map(|name| temp.path().join(name));
    write_log(&data);
    let mut server = Server::start_in(&data, &[]);
    assert!(server.text().ask("SNAPSHOT").starts_with("SNAPSHOT index="));
    server.terminate();
    let server = Server::start_in(&data, &["--archive-dir", text(&archive)]);
    wait_until_archived(&server);
    let member = fs::read_dir(&archive).unwrap().next().unwrap().unwrap().path();
    assert_eq!(newest_snapshot(&member).hash(), newest_snapshot(&data).hash());

    let sources = [text(&archive), text(&data)];
    let [put, delete] = &wal(&[&["find", "--key", "k"], &sources[..]].concat())[..] else {
        panic!("two requests change the key")
    };
    assert!(put["command"] == "etcd|put" && !put.to_string().contains("secret"), "{put}");
    assert!(delete["command"] == "etcd|delete" && delete["range_end"] == "z", "{delete}");
    let point = delete["to_version"].to_string();
    let flags = ["restore", "--to-version", &point, "--data", text(&new), "--version-margin=1000"];
    succeeds(&[&flags[..], &sources].concat());
    let state = newest_snapshot(&new);
    let request = RangeRequest { key: "k".into(), ..RangeRequest::default() };
    assert_eq!(state.etcd().range(&request).unwrap().kvs[0].mod_revision, 2);
    assert_eq!(state.etcd().revision(), 1002);
}
