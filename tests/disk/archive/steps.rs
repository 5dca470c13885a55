//! The contents of an archive, on disks without faults.

use kvorum_core::state::store::HashSecret;
use kvorum_protocol::LogTimeMs;
use kvorum_storage::archive::{ArchiveError, Point};
use kvorum_storage::snapshot;

use super::rig::{Node, at, catalog, members, ranges, restore};
use crate::support::memory_disk::MemoryDisk;

const WEEK_S: u64 = 7 * 86_400;

fn at_ms(time: u64) -> Point {
    Point::Time(LogTimeMs(time))
}

fn bases(archive: &MemoryDisk) -> Vec<u64> {
    snapshot::list(archive).unwrap().iter().rev().map(|base| base.index.0).collect()
}

#[test]
fn every_version_and_time_is_restored_and_no_point_outside() {
    let (mut node, archive) = (Node::new(), MemoryDisk::new());
    node.write(2);
    node.snapshot();
    node.write(6);
    node.archive(&mut node.archiver(&archive, WEEK_S));
    assert_eq!(ranges(&[&archive]), [(4, 16)]);
    for version in 4..=16 {
        assert_eq!(restore(&[&archive], at(version)).unwrap(), version);
    }
    for (time, version) in [(2000, 4), (2999, 4), (3000, 6), (7999, 14), (8000, 16)] {
        assert_eq!(restore(&[&archive], at_ms(time)).unwrap(), version);
    }
    for point in [at(0), at(3), at(17), at(u64::MAX), at_ms(1999), at_ms(8001)] {
        let error = restore(&[&archive], point).unwrap_err().to_string();
        let range = "versions 4 to 16 (1970-01-01T00:00:02.000Z to 1970-01-01T00:00:08.000Z)";
        assert!(error.contains(range), "{error}");
    }
}

#[test]
fn uncommitted_entries_are_restored_neither_from_the_archive_nor_from_the_log() {
    let (mut node, archive) = (Node::new(), MemoryDisk::new());
    let mut archiver = node.archiver(&archive, WEEK_S);
    node.write(2);
    node.append("lost");
    node.append("lost");
    node.archive(&mut archiver);
    for disk in [&archive, &node.disk] {
        assert_eq!(ranges(&[disk]), [(1, 4)]);
    }
    assert_eq!(catalog(&[&archive, &node.disk]).highest().0, 8);
    node.change_leader();
    node.write(1);
    node.append("lost");
    node.archive(&mut archiver);
    for disk in [&archive, &node.disk] {
        assert_eq!(ranges(&[disk]), [(1, 6)]);
        assert_eq!(restore(&[disk], at(6)).unwrap(), 6);
    }
}

#[test]
fn a_gap_is_refused_unless_another_member_has_the_entries() {
    let (mut node, archive, other) = (Node::new(), MemoryDisk::new(), MemoryDisk::new());
    let mut archiver = node.archiver(&archive, WEEK_S);
    node.write(1);
    node.snapshot();
    node.write(1);
    node.archive(&mut archiver);
    node.write(4);
    node.archive(&mut node.archiver(&other, WEEK_S));
    node.floor = node.snapshot();
    node.write(2);
    node.archive(&mut archiver);
    assert_eq!((node.progress.gaps, node.progress.restorable.index.0), (1, 16));
    assert_eq!(ranges(&[&archive]), [(2, 4), (12, 16)]);
    for point in [at(5), at(11), at_ms(2001), at_ms(5999)] {
        let refused = restore(&[&archive], point);
        assert!(matches!(refused, Err(ArchiveError::NotCovered { .. })), "{refused:?}");
        restore(&[&archive, &other], point).unwrap();
    }
    assert_eq!(ranges(&[&archive, &other]), [(2, 16)]);
    assert_eq!(restore(&[&archive], at(13)).unwrap(), 13);
}

#[test]
fn the_whole_retention_period_stays_restorable_and_older_files_are_deleted() {
    let (mut node, archive) = (Node::new(), MemoryDisk::new());
    let mut archiver = node.archiver(&archive, 12);
    for second in 1..=40 {
        node.write(1);
        node.archive(&mut archiver);
        let [range] = catalog(&[&archive]).coverage()[..] else { panic!("there is a gap") };
        let reach_s = second - range.first.1.0 / 1000;
        assert!((12.min(second - 1)..=15).contains(&reach_s), "{range} at {second} s");
    }
    assert_eq!(bases(&archive), [56, 62, 68, 74, 80]);
    assert_eq!(restore(&[&archive], at_ms(28_000)).unwrap(), 56);
    assert!(catalog(&[&archive]).ranges.len() == 1 && node.progress.gaps == 0);

    // An idle node keeps its last state, and takes no more snapshots.
    node.now_ms += 100_000;
    node.archive(&mut archiver);
    assert_eq!((bases(&archive), ranges(&[&archive])), (vec![80], vec![(80, 80)]));
    assert_eq!(node.progress.bytes, snapshot::list(&archive).unwrap()[0].bytes);
    node.write(1);
    node.archive(&mut node.archiver(&archive, 12));
    assert_eq!(restore(&[&archive], at(81)).unwrap(), 81);
}

#[test]
fn a_base_is_archived_when_the_log_has_grown_and_not_for_each_snapshot() {
    let (mut node, archive) = (Node::new(), MemoryDisk::new());
    let mut archiver = node.archiver_with(&archive, WEEK_S, 5000);
    for _ in 0..12 {
        node.write(1);
        node.archive(&mut archiver);
        node.snapshot();
    }
    assert_eq!(bases(&archive), [6]);
}

/// As after a power failure with `--fsync never`: the second node has lost two batches.
#[test]
fn a_log_that_has_lost_archived_entries_starts_a_new_history() {
    for batches in [1, 4] {
        let (mut before, mut after, archive) = (Node::new(), Node::new(), MemoryDisk::new());
        before.write(2);
        before.write(2);
        before.archive(&mut before.archiver(&archive, WEEK_S));
        after.write(2);
        after.now_ms = 60_000;
        after.change_leader();
        after.write(batches);
        let mut archiver = after.archiver(&archive, WEEK_S);
        after.archive(&mut archiver);
        after.write(1);
        after.archive(&mut archiver);
        let base = 4 + 2 * batches as u64;
        assert_eq!((ranges(&[&archive]), after.progress.gaps), (vec![(1, 8), (base, base + 2)], 1));
        assert_eq!(restore(&[&archive], at_ms(4000)).unwrap(), 8);
        assert_eq!(restore(&[&archive], at_ms(after.now_ms)).unwrap(), base + 2);
        let is_ambiguous =
            matches!(restore(&[&archive], at(7)), Err(ArchiveError::Ambiguous { .. }));
        assert_eq!(is_ambiguous, base < 8);
        let [old, new] = &catalog(&[&archive]).ranges[..] else { panic!() };
        assert!(!new.succeeds(old), "it is taken for a gap after {batches} batches");
    }
}

#[test]
fn an_abandoned_history_expires_although_its_versions_are_higher() {
    let (mut before, mut after, archive) = (Node::new(), Node::new(), MemoryDisk::new());
    let mut archiver = before.archiver(&archive, 100);
    for _ in 0..30 {
        before.write(1);
        before.archive(&mut archiver);
    }
    assert_eq!(bases(&archive), [52]);
    after.write(2);
    after.now_ms = 40_000;
    after.write(1);
    // Each restart has to tell the two histories apart again.
    for _ in 0..6 {
        let mut archiver = after.archiver(&archive, 20);
        after.archive(&mut archiver);
        after.now_ms += 9000;
        after.write(1);
        after.archive(&mut archiver);
        assert_eq!(after.progress.restorable.time.0, after.now_ms);
    }
    assert_eq!((bases(&archive), ranges(&[&archive])), (vec![14, 16, 18], vec![(14, 18)]));
}

#[test]
fn two_histories_from_the_same_period_are_not_joined() {
    let (mut first, mut second) = (Node::new(), Node::new());
    let archives = [MemoryDisk::new(), MemoryDisk::new()];
    first.write(4);
    second.write(2);
    second.now_ms += 1;
    second.write(3);
    first.archive(&mut first.archiver(&archives[0], WEEK_S));
    second.archive(&mut second.archiver(&archives[1], WEEK_S));
    let both = archives.each_ref();
    assert_eq!(ranges(&both), [(1, 8), (1, 10)]);
    assert!(matches!(restore(&both, at(7)), Err(ArchiveError::Ambiguous { .. })));
    // The time of the last write names a history.
    assert_eq!([4000, 5001].map(|time| restore(&both, at_ms(time)).unwrap()), [8, 10]);
}

#[test]
fn a_version_inside_a_gap_is_restored_as_the_state_before_it() {
    let (mut node, archive) = (Node::new(), MemoryDisk::new());
    node.write(1);
    node.snapshot();
    node.write(1);
    node.skip(1000);
    node.write(1);
    node.skip(1);
    node.archive(&mut node.archiver(&archive, WEEK_S));
    assert_eq!(ranges(&[&archive]), [(2, 1007)]);
    let catalog = catalog(&[&archive]);
    for (version, keys) in [(3, 3), (4, 4), (5, 4), (500, 4), (1004, 4), (1005, 5), (1007, 6)] {
        let range = catalog.select(at(version), None).unwrap();
        let rebuilt = range.rebuild(at(version), members(), HashSecret(2), 1, None, &mut |_| {});
        let remains = rebuilt.unwrap().remains;
        assert_eq!((remains.head.end.index.0, remains.state.store.keys()), (version, keys));
    }
}
