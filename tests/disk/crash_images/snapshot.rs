//! Writing and receiving snapshots with a power cut or an I/O error at each operation, and on a
//! full disk.

use kvorum_core::SessionBounds;
use kvorum_core::state::store::HashSecret;
use kvorum_protocol::peer::SnapshotChunk;
use kvorum_protocol::{LogIndex, NodeId, Term};
use kvorum_storage::disk::Disk as _;
use kvorum_storage::snapshot::{self, Incoming, SnapshotError, SnapshotInfo, SnapshotReceiver};
use kvorum_storage::{SnapshotDone, SnapshotJob, SnapshotWork};
use kvorum_values::FREE_SPACE;

use crate::support::memory_disk::{Failure, Loss, MemoryDisk, Operation};
use crate::support::snapshot_workload::{CLUSTER, Contents, Living, load};
use crate::support::until;

/// A way to create a snapshot.
type Making = fn(&MemoryDisk) -> Result<SnapshotInfo, SnapshotError>;

const MAKINGS: [(Making, &str); 2] = [(write, "snapshot.tmp"), (receive, "install.tmp")];

fn newer() -> Living {
    let mut living = Living::new(60, 400);
    (10..20).for_each(|key| living.set(key, 9));
    living
}

fn write(disk: &MemoryDisk) -> Result<SnapshotInfo, SnapshotError> {
    newer().write_snapshot(disk.handle(), 2000)
}

fn receive(disk: &MemoryDisk) -> Result<SnapshotInfo, SnapshotError> {
    let sender = MemoryDisk::new();
    let sent = write(&sender).unwrap();
    let bytes = sender.contents(&snapshot::snapshot_name(sent.index));
    let mut incoming = Incoming::create(disk.handle(), sent.index)?;
    for piece in bytes.chunks(5000) {
        incoming.write(incoming.offset(), piece)?;
    }
    incoming.finish(Some(CLUSTER))
}

/// Returns a disk with a durable snapshot, and the snapshot's contents.
fn with_older() -> (MemoryDisk, SnapshotInfo, Contents) {
    let disk = MemoryDisk::new();
    let mut living = Living::new(40, 300);
    let contents = living.contents();
    let info = living.write_snapshot(disk.handle(), 1000).unwrap();
    (disk, info, contents)
}

/// Asserts that the older snapshot is intact, and that the newer one is complete or absent. Returns
/// whether the newer one exists.
fn check(disk: &MemoryDisk, older: &SnapshotInfo, contents: &Contents) -> bool {
    snapshot::remove_temporary_files(disk).unwrap();
    let names = disk.list().unwrap();
    assert!(names.iter().all(|name| name.starts_with("snapshot-")), "{names:?}");
    let mut found = snapshot::list(disk).unwrap();
    assert_eq!(found.pop().as_ref(), Some(older));
    assert!(load(disk, older, 1).unwrap().1 == *contents);
    let Some(newer_info) = found.pop() else { return false };
    assert!(found.is_empty());
    assert!(load(disk, &newer_info, 2).unwrap().1 == newer().contents());
    true
}

fn operations(making: Making) -> u64 {
    let (disk, ..) = with_older();
    disk.crash_at(u64::MAX);
    making(&disk).unwrap();
    disk.operations()
}

#[test]
fn a_failed_operation_is_reported_and_leaves_no_file() {
    for (making, name) in MAKINGS {
        for how in [Failure::Io, Failure::Full, Failure::Short, Failure::Descriptors] {
            for at in 1..=operations(making) {
                println!("operation {at} fails: {how:?}");
                let (disk, older, contents) = with_older();
                disk.fail_at(at, how);
                let error = making(&disk).unwrap_err();
                assert!(matches!(error, SnapshotError::Io { .. }), "{error}");
                assert!(error.to_string().contains(name), "{error}");
                disk.heal();
                assert!(!disk.list().unwrap().iter().any(|left| left == name));
                check(&disk, &older, &contents);
            }
        }
    }
}

#[test]
fn a_full_disk_during_a_snapshot_is_reported() {
    let (disk, older, contents) = with_older();
    disk.fail_next(Operation::Write, 2, Failure::Full);
    let error = write(&disk).unwrap_err().to_string();
    assert!(error.contains("free disk space") && error.contains("snapshot.tmp"), "{error}");
    assert!(!check(&disk, &older, &contents));
}

#[test]
fn a_partial_or_corrupt_transfer_is_never_published() {
    let sender = MemoryDisk::new();
    let sent = write(&sender).unwrap();
    let bytes = sender.contents(&snapshot::snapshot_name(sent.index));
    let receive = |index: LogIndex, bytes: &[u8]| {
        let (disk, older, contents) = with_older();
        let mut incoming = Incoming::create(disk.handle(), index).unwrap();
        let gap = incoming.write(1, b"x").unwrap_err();
        assert!(matches!(gap, SnapshotError::Gap { found: 1, expected: 0, .. }), "{gap}");
        incoming.write(0, bytes).unwrap();
        let received = incoming.finish(Some(CLUSTER));
        assert_eq!(check(&disk, &older, &contents), received.is_ok());
        received
    };
    // The zero padding after the last chunk is optional.
    for length in (0..bytes.len() - 4000).step_by(1000) {
        assert!(receive(sent.index, &bytes[..length]).is_err(), "{length} bytes");
    }
    for at in (0..bytes.len()).step_by(997) {
        let mut changed = bytes.clone();
        changed[at] ^= 1;
        assert!(receive(sent.index, &changed).is_err(), "byte {at}");
    }
    let other = receive(sent.index.next(), &bytes).unwrap_err();
    assert!(matches!(other, SnapshotError::OtherIndex { .. }), "{other}");
    receive(sent.index, &bytes).unwrap();
}

#[test]
fn dropping_an_unfinished_snapshot_removes_its_file() {
    let (disk, older, contents) = with_older();
    let mut incoming = Incoming::create(disk.handle(), LogIndex(7)).unwrap();
    incoming.write(0, &[1; 3 << 20]).unwrap();
    assert_eq!(incoming.offset(), 3 << 20);
    drop(incoming);
    assert!(!check(&disk, &older, &contents));
}

/// A renamed file that fails to load is removed, so that the transfer can be repeated.
#[test]
fn a_received_snapshot_that_is_not_loaded_is_removed() {
    let sender = MemoryDisk::new();
    let sent = write(&sender).unwrap();
    let name = snapshot::snapshot_name(sent.index);
    let bytes = sender.contents(&name);
    let whole = SnapshotChunk {
        term: Term(1),
        index: sent.index,
        index_term: Term(1),
        total_bytes: sent.bytes,
        file: 1,
        offset: 0,
        bytes: bytes.into(),
    };
    let disk = MemoryDisk::new();
    let mut receiver = SnapshotReceiver::new(disk.handle());
    assert_eq!(receiver.take(&whole).unwrap(), Some(sent.bytes));
    disk.make_unreadable(&name);
    assert!(receiver.finish(CLUSTER).is_err());
    assert!(disk.list().unwrap().is_empty());

    disk.make_unreadable("another");
    assert_eq!(receiver.take(&whole).unwrap(), Some(sent.bytes));
    let (info, _) = receiver.finish(CLUSTER).unwrap();
    assert_eq!(snapshot::list(&disk).unwrap(), [info]);
}

#[test]
fn the_reserve_leaves_the_space_of_an_arriving_snapshot() {
    let (sender, disk) = (MemoryDisk::new(), MemoryDisk::new());
    let sent = Living::new(2000, 200).write_snapshot(sender.handle(), 4096).unwrap();
    let bytes = sender.contents(&snapshot::snapshot_name(sent.index));
    assert!(bytes.len() > 128 << 10, "the reserve always leaves the space for a small file");
    disk.set_space(Some(4 << 20));
    let mut work = SnapshotWork::new(disk.handle(), CLUSTER, SessionBounds::default());
    let mut has_arrived = false;
    for (offset, part) in (0..).step_by(4096).zip(bytes.chunks(4096)) {
        let (term, index, total_bytes, bytes) =
            (Term(1), sent.index, sent.bytes, part.to_vec().into());
        let part =
            SnapshotChunk { term, index, index_term: term, total_bytes, file: 1, offset, bytes };
        for job in [SnapshotJob::Reserve(8 << 20), SnapshotJob::Part(NodeId(2), part)] {
            work.handle(job, &mut |done| has_arrived |= matches!(done, SnapshotDone::Arrived(..)));
        }
    }
    assert!(has_arrived);
}

#[test]
fn an_arriving_snapshot_claims_the_space_of_the_reserve_until_it_is_allocated() {
    let disk = MemoryDisk::new();
    disk.set_space(Some(4 << 20));
    let mut work = SnapshotWork::new(disk.handle(), CLUSTER, SessionBounds::default());
    let (term, index, total_bytes, bytes) = (Term(1), LogIndex(9), 1 << 20, vec![0; 4096].into());
    let part =
        SnapshotChunk { term, index, index_term: term, total_bytes, file: 1, offset: 0, bytes };
    for job in [SnapshotJob::Reserve(8 << 20), SnapshotJob::Part(NodeId(2), part)] {
        work.handle(job, &mut |_| {});
    }
    assert_eq!(disk.protected_allocations(), [total_bytes]);
    // The lock is global, so the allocation of another test may be pending for a moment.
    until("the values may be written", || (!FREE_SPACE.is_claimed()).then_some(()));
}

#[test]
fn the_reserve_gets_the_space_of_a_removed_snapshot_before_any_value() {
    let disk = MemoryDisk::new();
    let old = Living::new(2000, 200).write_snapshot(disk.handle(), 4096).unwrap();
    disk.set_space(Some(4 << 20));
    let mut work = SnapshotWork::new(disk.handle(), CLUSTER, SessionBounds::default());
    work.handle(SnapshotJob::Reserve(8 << 20), &mut |_| {});
    let (free, reserved) = (disk.free_bytes().unwrap(), disk.contents("reserve").len() as u64);
    work.handle(SnapshotJob::Remove(old.clone()), &mut |_| {});
    assert!(disk.contents("reserve").len() as u64 >= reserved + old.bytes);
    assert_eq!(disk.free_bytes().unwrap(), free);
    assert_eq!(disk.protected_removals(), [old.name()]);
}

#[test]
fn the_reserve_gets_the_space_of_an_unfinished_snapshot_before_any_value() {
    for end in [SnapshotJob::Abort, SnapshotJob::Finish] {
        let disk = MemoryDisk::new();
        disk.set_space(Some(4 << 20));
        let mut work = SnapshotWork::new(disk.handle(), CLUSTER, SessionBounds::default());
        work.handle(SnapshotJob::Reserve(8 << 20), &mut |_| {});
        let reserved = disk.contents("reserve").len();
        let (head, secret) = (Box::new(newer().head()), HashSecret(1));
        let begin = SnapshotJob::Begin { head, bytes: 1 << 20, secret, is_incremental: false };
        work.handle(begin, &mut |_| {});
        assert!(disk.contents("reserve").len() < reserved);
        if matches!(end, SnapshotJob::Finish) {
            disk.fail_next(Operation::Write, 0, Failure::Full);
        }
        work.handle(end, &mut |done| assert!(matches!(done, SnapshotDone::Failed { .. })));
        assert_eq!(disk.protected_removals().last().unwrap(), "snapshot.tmp");
        assert!(disk.contents("reserve").len() + (8 << 10) >= reserved);
    }
}

mod slow {
    use super::*;

    #[test]
    fn a_snapshot_is_atomic_under_a_power_cut_at_any_operation() {
        let (mut with, mut without) = (0, 0);
        for (making, _) in MAKINGS {
            let operations = operations(making);
            assert!(operations >= 5, "{operations}");
            for at in 1..=operations {
                let (disk, older, contents) = with_older();
                disk.crash_at(at);
                assert!(making(&disk).is_err(), "operation {at} was reached");
                for loss in Loss::EACH {
                    for seed in 0..6 {
                        println!("power cut at operation {at}, loss {loss:?}, seed {seed}");
                        let found = disk.after_power_cut(loss, at * 10 + seed);
                        if check(&found, &older, &contents) {
                            with += 1
                        } else {
                            without += 1
                        }
                        making(&found).unwrap();
                        assert!(check(&found, &older, &contents));
                    }
                }
            }
            // A snapshot is durable once it is reported.
            let (disk, older, contents) = with_older();
            making(&disk).unwrap();
            assert!(check(&disk.after_power_cut(Loss::All, 0), &older, &contents));
        }
        assert!(with > 0 && without > 0, "{with} and {without}");
    }
}
