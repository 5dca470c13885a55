use std::path::Path;
use std::sync::Arc;

use kvorum_core::{LogEnd, ReplayError};
use kvorum_protocol::{Batch, BatchBuilder, Command, LogTimeMs, NodeId, Op, Term};

use super::*;
use crate::disk::{BLOCK_BYTES, FileDisk};
use crate::wal::{self, Identity, RecordView, RecoverySink, WalConfig};

struct NullSink;

impl RecoverySink for NullSink {
    fn record(&mut self, _: Lsn, _: LogIndex, _: &RecordView<'_>) -> Result<(), ReplayError> {
        Ok(())
    }

    fn progress(&mut self, _: u64, _: u64) {}
}

fn open(directory: &Path, fsync: Fsync) -> GroupWriter {
    let disk = Arc::new(FileDisk::open(directory, false).unwrap());
    let config = WalConfig {
        segment_bytes_min: 1 << 20,
        segment_bytes_max: 1 << 20,
        batch_bytes_max: 64 << 10,
        prepare_in_background: false,
        ..WalConfig::new(Identity::random(NodeId(1), None))
    };
    let (writer, _) = wal::open(disk, config, &mut NullSink).unwrap();
    GroupWriter::new(writer, fsync)
}

fn vote() -> Record {
    Record::TermVote { term: Term(1), voted_for: Some(NodeId(1)) }
}

/// One entry after `end`.
fn noop(end: LogEnd, term: u64) -> Batch {
    let mut builder = BatchBuilder::new(end.index.next());
    builder.push(&Command::new(Op::Noop));
    builder.seal(Term(term), LogTimeMs(1), end.crc).unwrap()
}

fn write(log: &mut GroupWriter, records: Vec<(Lsn, Record)>, committed: LogIndex) {
    log.stage(&Group { records, committed });
    log.write().unwrap();
    log.sync().unwrap();
    assert_eq!(log.status().durable, log.status().staged);
}

fn dump(directory: &Path) -> String {
    let mut text = Vec::new();
    wal::dump(directory, &mut text).unwrap();
    String::from_utf8(text).unwrap()
}

#[test]
fn later_records_store_the_commit_index() {
    let temp = tempfile::tempdir().unwrap();
    let mut log = open(temp.path(), Fsync::Always);
    let noop = Record::Batch(noop(LogEnd::default(), 1));
    write(&mut log, vec![(Lsn(1), vote()), (Lsn(2), noop)], LogIndex(0));
    assert!(dump(temp.path()).contains(" last=1 commit=0 "));
    write(&mut log, vec![(Lsn(3), vote())], LogIndex(1));
    assert!(dump(temp.path()).contains(" last=1 commit=1 "));
}

#[test]
fn a_commit_index_within_a_group_is_stored_after_its_entries() {
    let temp = tempfile::tempdir().unwrap();
    let mut log = open(temp.path(), Fsync::Always);
    let first = noop(LogEnd::default(), 1);
    let end = LogEnd::of(first.header());
    let [first, lost] = [first, noop(end, 1)].map(Record::Batch);
    let records = vec![(Lsn(1), vote()), (Lsn(2), first), (Lsn(3), lost)];
    write(&mut log, records, LogIndex(0));
    // Another leader's entry takes the place of the second one, and is decided. The term comes
    // first, and must not mark the existing entries as committed.
    let records = vec![
        (Lsn(4), Record::TermVote { term: Term(2), voted_for: None }),
        (Lsn(5), Record::Truncate { end }),
        (Lsn(6), Record::Batch(noop(end, 2))),
    ];
    write(&mut log, records, LogIndex(2));
    assert!(dump(temp.path()).contains(" last=2 commit=0 "));
    log.close().unwrap();
    assert!(dump(temp.path()).contains(" last=2 commit=2 "), "the mark at the end knows it");
}

/// How much of the first segment was synced when its second group was written: a record stores
/// so itself (`wal/FORMAT.md`).
fn synced_before_second_group(directory: &Path) -> u64 {
    const SECOND_GROUP: usize = 2 * BLOCK_BYTES;
    const SYNCED: usize = 48;
    let segment = std::fs::read(directory.join("segment-0000000000000001.log")).unwrap();
    let record = &segment[SECOND_GROUP..];
    assert!(record.starts_with(b"KVR1"), "there is no second group");
    u64::from_le_bytes(record[SYNCED..SYNCED + 8].try_into().unwrap())
}

#[test]
fn a_vote_is_synced_under_every_fsync_policy() {
    for fsync in [Fsync::Always, Fsync::EveryMs(600_000), Fsync::Never] {
        let temp = tempfile::tempdir().unwrap();
        let mut log = open(temp.path(), fsync);
        let noop = Record::Batch(noop(LogEnd::default(), 1));
        write(&mut log, vec![(Lsn(1), vote())], LogIndex(0));
        write(&mut log, vec![(Lsn(2), noop)], LogIndex(0));
        let synced = synced_before_second_group(temp.path());
        assert_eq!(synced, 2 * BLOCK_BYTES as u64, "with {fsync}");
    }
}

#[test]
fn entries_are_synced_according_to_the_fsync_policy() {
    for (fsync, blocks) in [(Fsync::Always, 2), (Fsync::EveryMs(600_000), 1), (Fsync::Never, 1)] {
        let temp = tempfile::tempdir().unwrap();
        let mut log = open(temp.path(), fsync);
        let first = noop(LogEnd::default(), 0);
        let end = LogEnd::of(first.header());
        write(&mut log, vec![(Lsn(1), Record::Batch(first))], LogIndex(0));
        write(&mut log, vec![(Lsn(2), Record::Batch(noop(end, 0)))], LogIndex(0));
        let synced = synced_before_second_group(temp.path());
        assert_eq!(synced, blocks * BLOCK_BYTES as u64, "with {fsync}");
    }
}

#[test]
fn a_background_sync_covers_the_records_before_its_start() {
    let temp = tempfile::tempdir().unwrap();
    let mut log = open(temp.path(), Fsync::Never);
    let first = noop(LogEnd::default(), 0);
    let second = noop(LogEnd::of(first.header()), 0);
    write(&mut log, vec![(Lsn(1), Record::Batch(first))], LogIndex(0));
    assert!(log.begin_sync().is_none());
    log.request_sync(Lsn(2));
    let job = log.begin_sync().unwrap();
    write(&mut log, vec![(Lsn(2), Record::Batch(second))], LogIndex(0));
    assert!(log.begin_sync().is_none(), "one at a time");
    log.finish_sync(&job, job.run()).unwrap();
    assert_eq!((log.status().durable, log.status().synced), (Lsn(2), Lsn(1)));
    assert!(log.begin_sync().is_some());
}

#[test]
fn a_new_segment_needs_no_sync_and_survives_a_kill() {
    let temp = tempfile::tempdir().unwrap();
    let (mut log, mut end) = (open(temp.path(), Fsync::Never), LogEnd::default());
    for lsn in 1..=300 {
        let batch = noop(end, 0);
        end = LogEnd::of(batch.header());
        write(&mut log, vec![(Lsn(lsn), Record::Batch(batch))], LogIndex(0));
    }
    assert_eq!(log.status().synced, Lsn(0));
    assert!(dump(temp.path()).contains("segment-0000000000000002.log bytes="));
    drop(log);
    assert_eq!(open(temp.path(), Fsync::Always).status().synced, Lsn(300));
}
