//! The archive of a single node whose clock, and so its log time, jumps.

use kvorum::storage::archive::{ArchiveError, Archiver, Point};
use kvorum_protocol::LogTimeMs;

use super::rig::{Node, at, ranges, restore};
use crate::support::memory_disk::MemoryDisk;

const YEAR_MS: u64 = 365 * 86_400_000;

/// Writes and archives one batch per second.
fn work(node: &mut Node, archiver: &mut Archiver, seconds: usize) {
    for _ in 0..seconds {
        node.write(1);
        node.archive(archiver);
    }
}

#[test]
fn a_clock_that_is_ahead_deletes_nothing_early_even_across_restarts() {
    let (mut node, archive) = (Node::new(), MemoryDisk::new());
    let mut archiver = node.archiver(&archive, 40);
    work(&mut node, &mut archiver, 25);
    node.ahead_ms = YEAR_MS;
    for _ in 0..3 {
        work(&mut node, &mut archiver, 5);
        archiver = node.archiver(&archive, 40);
        archiver.remember(node.progress.marks.clone());
    }
    assert_eq!(ranges(&[&archive]), [(1, 80)]);
    assert_eq!(restore(&[&archive], at(3)).unwrap(), 3);
}

#[test]
fn a_first_start_with_a_wrong_clock_deletes_nothing() {
    let (mut node, archive) = (Node::new(), MemoryDisk::new());
    let mut archiver = node.archiver(&archive, 40);
    work(&mut node, &mut archiver, 25);
    node.ahead_ms = YEAR_MS;
    let mut archiver = node.archiver(&archive, 40);
    work(&mut node, &mut archiver, 5);
    assert_eq!(ranges(&[&archive]), [(1, 60)]);
}

#[test]
fn archiving_and_expiry_go_on_after_a_snapshot_from_the_future() {
    let (mut node, archive) = (Node::new(), MemoryDisk::new());
    let mut archiver = node.archiver(&archive, 12);
    work(&mut node, &mut archiver, 5);
    node.ahead_ms = YEAR_MS;
    work(&mut node, &mut archiver, 4);
    node.ahead_ms = 0;
    for second in 10..=40 {
        work(&mut node, &mut archiver, 1);
        let [(first, last)] = ranges(&[&archive])[..] else { panic!("there is a gap") };
        assert_eq!((last, node.progress.restorable.index.0), (2 * second, 2 * second));
        assert!(first <= 1.max(last.saturating_sub(24)), "{first} at {second} s");
        assert_eq!(restore(&[&archive], Point::Time(LogTimeMs(second * 1000))).unwrap(), last);
    }
    assert_eq!((ranges(&[&archive]), node.progress.gaps), (vec![(56, 80)], 0));
}

#[test]
fn a_time_is_restored_across_a_jump_in_either_direction() {
    for wrong_ms in [0, 2 * YEAR_MS] {
        let (mut node, archive) = (Node::new(), MemoryDisk::new());
        for (ahead_ms, batches) in [(YEAR_MS, 4), (wrong_ms, 2), (YEAR_MS, 4)] {
            node.ahead_ms = ahead_ms;
            node.write(batches);
        }
        node.archive(&mut node.archiver(&archive, 1000));
        for source in [&archive, &node.disk] {
            for (time, version) in [(1000, 2), (3500, 6), (7000, 14), (8500, 16), (9000, 18)] {
                let point = Point::Time(LogTimeMs(YEAR_MS + time));
                assert_eq!(restore(&[source], point).unwrap(), version, "{wrong_ms} {time}");
            }
        }
    }
}

#[test]
fn a_time_is_restored_after_two_jumps_of_different_lengths() {
    let (mut node, archive) = (Node::new(), MemoryDisk::new());
    for ahead_ms in [YEAR_MS, 2 * YEAR_MS, YEAR_MS, YEAR_MS - 500_000_000, YEAR_MS] {
        node.ahead_ms = ahead_ms;
        node.write(4);
    }
    node.archive(&mut node.archiver(&archive, 1000));
    assert_eq!(restore(&[&archive], Point::Time(LogTimeMs(YEAR_MS + 3500))).unwrap(), 6);
}

/// Archives five batches at each offset of the clock, and returns what restoring each time gives:
/// a version, or the bounds that the refusal names. All times are seconds after one year.
fn restore_times<const N: usize>(offsets: &[i64], times: [u64; N]) -> [Result<u64, (u64, u64)>; N] {
    let (mut node, archive) = (Node::new(), MemoryDisk::new());
    for seconds in offsets {
        node.ahead_ms = YEAR_MS.strict_add_signed(seconds * 1000);
        node.write(5);
    }
    node.archive(&mut node.archiver(&archive, 100_000));
    times.map(|seconds| {
        let point = Point::Time(LogTimeMs(YEAR_MS + seconds * 1000));
        restore(&[&archive], point).map_err(|error| match error {
            ArchiveError::WrongClock { versions: (first, last), .. } => (first.0, last.0),
            error => panic!("{error}"),
        })
    })
}

#[test]
fn a_time_that_a_slow_clock_has_repeated_or_skipped_is_refused() {
    // Log time runs from 1 to 10, from 3 to 7, and from 16 to 20.
    let restored = restore_times(&[0, 0, -8, 0], [2, 4, 8, 12, 17]);
    assert_eq!(restored, [Ok(4), Err((8, 24)), Ok(16), Err((20, 30)), Ok(34)]);
}

#[test]
fn an_idle_period_is_not_taken_for_the_jump_of_a_clock() {
    // The node is idle from 5 to 106. Its clock is then 60 seconds slow, from 51 to 55.
    let restored = restore_times(&[0, 100, 40, 100], [3, 52, 80, 117]);
    assert_eq!(restored, [Ok(6), Err((10, 24)), Err((10, 30)), Ok(34)]);
}

#[test]
fn a_slow_clock_does_not_stand_in_for_a_time_before_the_archive() {
    // Log time runs from 101 to 105, from 46 to 50, and from 111 to 115.
    assert_eq!(restore_times(&[100, 40, 100], [47, 103]), [Err((1, 14)), Ok(6)]);
}
