//! Crashes, I/O errors and damage at every point of an archive.

use kvorum_protocol::LogIndex;
use kvorum_storage::disk::Disk as _;
use kvorum_storage::snapshot::snapshot_name;

use super::rig::{Node, at, catalog, ranges, restore};
use crate::support::memory_disk::{Failure, Loss, MemoryDisk, Operation};

const RETENTION_S: u64 = 8;

/// Writes and archives batches, with new segments, bases and expiry, until the archive's disk
/// crashes. Returns whether the fault at operation `fault_at` was reached.
fn work(node: &mut Node, archive: &MemoryDisk, fault_at: u64) -> bool {
    let mut archiver = node.archiver(archive, RETENTION_S);
    for batches in [1, 1, 4, 1, 6] {
        node.write(batches);
        node.archive(&mut archiver);
        if archive.has_crashed() {
            break;
        }
    }
    archive.operations() >= fault_at
}

/// Checks that the archive is intact, and that its newest range has no gap up to `last`.
#[track_caller]
fn assert_reaches(archive: &MemoryDisk, last: u64) {
    let errors = catalog(&[archive]).verify();
    assert!(errors.is_empty(), "{errors:?}");
    if last > 0 {
        assert_eq!(restore(&[archive], at(last)).unwrap(), last);
    }
}

#[test]
fn the_log_is_archived_while_a_base_does_not_fit_and_is_reported_only_with_it() {
    let (mut node, archive) = (Node::new(), MemoryDisk::new());
    let mut archiver = node.archiver(&archive, 1000);
    node.write(10);
    node.snapshot();
    node.write(1);
    archive.set_space(Some(12_000));
    node.archive(&mut archiver);
    let progress = &node.progress;
    assert_eq!(
        (progress.failure.is_some(), progress.copied.0, progress.restorable.index.0),
        (true, 22, 0)
    );
    assert_eq!(ranges(&[&archive]), []);
    archive.set_space(None);
    node.now_ms += 60_000;
    node.archive(&mut archiver);
    assert_eq!((node.progress.failure.is_some(), node.progress.restorable.index.0), (false, 22));
    assert_eq!(ranges(&[&archive]), [(20, 22)]);
}

#[test]
fn damage_is_never_skipped_but_another_copy_replaces_it() {
    let (mut node, archive) = (Node::new(), MemoryDisk::new());
    let mut archiver = node.archiver(&archive, 1000);
    node.write(1);
    node.snapshot();
    node.archive(&mut archiver);
    node.write(9);
    node.archive(&mut archiver);
    let copy = || archive.after_power_cut(Loss::Nothing, 0);
    // This segment has the versions 9 to 14.
    let middle = "log-0000000000000002.kva";
    let intact = archive.contents(middle);
    let flipped = [0, 8, 30, 80, 104, 4096, 4101, 6000, 8400].map(|offset| {
        let mut bytes = intact.clone();
        bytes[offset] ^= 1;
        bytes
    });
    let truncated = [0, 100, 4096, 4100, 8000].map(|length| intact[..length].to_vec());
    for bytes in flipped.into_iter().chain(truncated) {
        let damaged = copy();
        damaged.tamper(middle, bytes);
        for version in [14, 20] {
            let error = restore(&[&damaged], at(version)).unwrap_err().to_string();
            assert!(error.contains("versions 2 to "), "{error}");
            assert_eq!(restore(&[&damaged, &archive], at(version)).unwrap(), version);
        }
        assert_eq!(restore(&[&damaged], at(8)).unwrap(), 8);
        let errors = catalog(&[&damaged]).verify();
        assert!(errors.len() == 1 && errors[0].to_string().contains(middle), "{errors:?}");
    }

    let (damaged, base) = (copy(), snapshot_name(LogIndex(2)));
    damaged.corrupt_sector(&base, 4096, 1);
    assert!(restore(&[&damaged], at(5)).unwrap_err().to_string().contains(&base));
    assert_eq!(restore(&[&archive, &damaged], at(5)).unwrap(), 5);

    // The node notices the missing segment at its next start, and archives a new base.
    let damaged = copy();
    damaged.lose(middle);
    assert_eq!(ranges(&[&damaged]), [(2, 8)]);
    node.archive(&mut node.archiver(&damaged, 1000));
    assert_eq!(ranges(&[&damaged]), [(2, 8), (20, 20)]);
}

#[test]
fn an_idle_node_notices_any_lost_file_and_makes_its_state_restorable_again() {
    let segments = [1, 2, 3].map(|number| format!("log-{number:016x}.kva"));
    for name in segments.into_iter().chain([snapshot_name(LogIndex(2))]) {
        let (mut node, archive) = (Node::new(), MemoryDisk::new());
        let mut archiver = node.archiver(&archive, 1000);
        node.write(1);
        node.snapshot();
        node.archive(&mut archiver);
        node.write(9);
        node.archive(&mut archiver);
        archive.lose(&name);
        for _ in 0..2 {
            node.now_ms += 20_000;
            node.archive(&mut archiver);
        }
        assert_eq!(restore(&[&archive], at(20)).unwrap(), 20, "{name}");
        assert_eq!((node.progress.restorable.index.0, &node.progress.failure), (20, &None));
    }
}

#[test]
fn a_file_that_cannot_be_deleted_does_not_stop_the_log() {
    let (mut node, archive) = (Node::new(), MemoryDisk::new());
    let mut archiver = node.archiver(&archive, RETENTION_S);
    for second in 1..=40 {
        node.write(1);
        if second == 11 {
            archive.fail_next(Operation::Name, 0, Failure::Io);
        }
        node.archive(&mut archiver);
        let progress = &node.progress;
        assert_eq!((progress.restorable.index.0, &progress.failure), (2 * second, &None));
        assert_eq!(progress.retention_failure.is_some(), (11..21).contains(&second), "{second}");
    }
    assert_eq!(ranges(&[&archive]), [(62, 80)]);
}

mod slow {
    use super::*;

    #[test]
    fn a_crash_at_any_point_loses_nothing_that_was_reported_and_leaves_no_gap() {
        for crash_at in 1.. {
            let (mut node, archive) = (Node::new(), MemoryDisk::new());
            archive.crash_at(crash_at);
            if !work(&mut node, &archive, crash_at) {
                return assert!(crash_at > 50, "{crash_at}");
            }
            let reported = node.progress.restorable.index.0;
            node.write(1);
            for loss in Loss::EACH {
                let image = archive.after_power_cut(loss, crash_at);
                assert_reaches(&image, reported);
                node.archive(&mut node.archiver(&image, 1000));
                let (_, last) = *ranges(&[&image]).last().unwrap();
                assert_eq!(
                    (last, node.progress.gaps),
                    (node.now_ms / 500, 0),
                    "{crash_at} {loss:?}"
                );
                assert_reaches(&image, reported + 1);
                assert!(!image.list().unwrap().iter().any(|name| name.ends_with(".tmp")));
            }
        }
    }

    #[test]
    fn an_error_at_any_point_is_counted_and_retried_without_a_gap() {
        for fail_at in 1.. {
            let (mut node, archive) = (Node::new(), MemoryDisk::new());
            let how =
                [Failure::Io, Failure::Short, Failure::Full][usize::try_from(fail_at % 3).unwrap()];
            archive.fail_at(fail_at, how);
            if !work(&mut node, &archive, fail_at) {
                return;
            }
            assert_eq!((node.progress.failures, node.progress.gaps), (1, 0), "{fail_at}");
            let reported = node.progress.restorable.index.0;
            assert_reaches(&archive.after_power_cut(Loss::All, 0), reported);
            node.archive(&mut node.archiver(&archive, RETENTION_S));
            let image = archive.after_power_cut(Loss::All, 0);
            assert!(
                matches!(ranges(&[&image])[..], [(..=10, 26)]),
                "{fail_at}: {:?}",
                ranges(&[&image])
            );
            assert_reaches(&image, 25);
        }
    }
}
