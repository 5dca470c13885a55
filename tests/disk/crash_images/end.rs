//! Damage to the end of a log that has no mark: its last group and its last segments.

use kvorum_protocol::LogIndex;
use kvorum_storage::disk::{AlignedBuffer, BLOCK_BYTES, Disk};
use kvorum_storage::wal::{self, WalError, segment_name};
use kvorum_storage::{RESERVE_NAME, SnapshotJob, SnapshotWork};

use crate::support::is_exhaustive;
use crate::support::log_workload::{Journal, Running, config};
use crate::support::memory_disk::{Failure, Loss, MemoryDisk, Operation};

/// The offset of the last group of [`short_log`].
const LAST: usize = 3 * BLOCK_BYTES;

/// Returns a log whose last group has a vote and a batch. If the segment has old data, recovery
/// cannot know what that group has overwritten.
fn short_log(value_bytes: usize, has_old_data: bool) -> (MemoryDisk, Journal) {
    let (disk, mut journal) = (MemoryDisk::new(), Journal::default());
    let config = wal::WalConfig { segment_bytes_min: 32 << 10, ..config() };
    let mut log = Running::open_with(&disk, &mut journal, config).unwrap();
    log.vote(&mut journal);
    log.sync(&mut journal).unwrap();
    log.writer.mark().unwrap();
    if has_old_data {
        let mut bytes = disk.contents(&segment_name(1));
        *bytes.last_mut().unwrap() = 1;
        disk.tamper(&segment_name(1), bytes);
        log = Running::open(&disk, &mut journal).unwrap();
    }
    log.vote(&mut journal);
    log.batch(&mut journal, value_bytes);
    log.sync(&mut journal).unwrap();
    (disk, journal)
}

fn changed(disk: &MemoryDisk, sequence: u64, change: impl FnOnce(&mut Vec<u8>)) -> MemoryDisk {
    let (copy, name) = (disk.after_power_cut(Loss::Nothing, 0), segment_name(sequence));
    let mut bytes = copy.contents(&name);
    change(&mut bytes);
    copy.tamper(&name, bytes);
    copy
}

fn open(disk: &MemoryDisk) -> Result<wal::Recovered, WalError> {
    wal::open(disk.handle(), config(), &mut ()).map(|it| it.1)
}

fn diagnose(disk: &MemoryDisk) -> Result<Option<wal::Repair>, WalError> {
    wal::diagnose(disk, LogIndex(0), LogIndex(0))
}

/// Returns the offsets of the first and after the last nonzero byte of the last group.
fn last_group(disk: &MemoryDisk) -> std::ops::Range<usize> {
    let bytes = disk.contents(&segment_name(1));
    LAST..bytes[..LAST + BLOCK_BYTES].iter().rposition(|byte| *byte != 0).unwrap() + 1
}

fn kept(disk: &MemoryDisk) -> Vec<Vec<u8>> {
    let names = disk.list().unwrap().into_iter().filter(|name| name.starts_with("cut-"));
    names.map(|name| disk.contents(&name)).collect()
}

#[test]
fn any_damaged_byte_of_the_last_group_is_refused_and_can_be_repaired() {
    for (value_bytes, has_old_data, step) in [(20, true, 1), (500, true, 3), (2500, false, 13)] {
        let (disk, journal) = short_log(value_bytes, has_old_data);
        let summed = journal.summed();
        for at in last_group(&disk).step_by(if is_exhaustive() { 1 } else { step }) {
            let damaged = changed(&disk, 1, |bytes| bytes[at] ^= 1 << (at % 8));
            match open(&damaged) {
                Err(WalError::Corrupt { .. }) => {}
                // The padding between two records.
                Ok(found) if found.last_lsn == journal.durable => continue,
                other => panic!("{value_bytes} bytes, damaged at {at}: {other:?}"),
            }
            diagnose(&damaged).unwrap().unwrap().order(&damaged).unwrap();
            let state = open(&damaged).unwrap().state;
            assert_eq!((state.term, state.voted_for), (summed.term, summed.voted_for), "{at}");
            assert_eq!(state.former_end, summed.ends.last().unwrap().id(), "{at}");
        }
    }
}

#[test]
fn a_group_that_may_be_torn_is_kept_in_a_file() {
    let (small, large) = (short_log(20, false).0, short_log(2500, true).0);
    let garbled = changed(&small, 1, |bytes| bytes[LAST..LAST + 512].fill(0xee));
    let flipped = changed(&large, 1, |bytes| bytes[LAST + 1000] ^= 1);
    let headless = changed(&large, 1, |bytes| bytes[LAST..LAST + 512].fill(0));
    for disk in [garbled, flipped, headless] {
        let group = disk.contents(&segment_name(1))[LAST..][..BLOCK_BYTES].to_vec();
        for crash_at in 1.. {
            let running = disk.after_power_cut(Loss::All, 0);
            running.crash_at(crash_at);
            let outcome = open(&running);
            let after = running.after_power_cut(Loss::Torn, crash_at);
            assert_eq!(open(&after).unwrap().last_lsn.0, 1);
            assert!(kept(&after).contains(&group), "a power cut at operation {crash_at}");
            if let Ok(recovered) = outcome {
                assert!(recovered.cut.is_some() && open(&after).unwrap().cut.is_none());
                break;
            }
        }
    }
}

/// Returns the segment and the offset of the group that `write` appends.
fn place_of(disk: &MemoryDisk, write: impl FnOnce()) -> (u64, usize) {
    let before = disk.after_power_cut(Loss::Nothing, 0);
    write();
    let names = before.list().unwrap();
    let segments = (1..100).rev().filter(|it| names.contains(&segment_name(*it)));
    let mut places = segments.filter_map(|sequence| {
        let [old, new] = [&before, disk].map(|it| it.contents(&segment_name(sequence)));
        let at = (BLOCK_BYTES..old.len()).find(|at| old[*at] != new[*at])?;
        Some((sequence, at - at % BLOCK_BYTES))
    });
    places.next().unwrap()
}

#[test]
fn a_group_without_an_intact_header_is_kept_in_any_segment() {
    for restarts in [false, true] {
        let (disk, mut journal) = (MemoryDisk::new(), Journal::default());
        let mut log = Running::open(&disk, &mut journal).unwrap();
        log.vote(&mut journal);
        log.sync(&mut journal).unwrap();
        let mut overwrites = 0;
        for round in 0..80 {
            if restarts {
                log = Running::open(&disk, &mut journal).unwrap();
                assert!(log.recovered.cut.is_none());
            }
            log.writer.set_commit(journal.commit);
            journal.released = journal.summed().ends.last().unwrap().index;
            log.writer.release(journal.released);
            (0..3).for_each(|_| log.maintain().unwrap());
            let config = wal::WalConfig { snapshot_index: journal.released, ..config() };
            let open = |it: &MemoryDisk| wal::open(it.handle(), config.clone(), &mut ()).unwrap().1;
            let before = disk.after_power_cut(Loss::Nothing, 0);
            let is_small = round % 3 > 0;
            log.batch(&mut journal, if is_small { 4 * round } else { 6000 });
            let (sequence, at) = place_of(&disk, || log.sync(&mut journal).unwrap());
            assert!(open(&disk.after_power_cut(Loss::All, 0)).cut.is_none(), "round {round}");
            if is_small {
                overwrites += usize::from(before.contents(&segment_name(sequence))[at] != 0);
                let garbled = changed(&disk, sequence, |bytes| bytes[at..at + 512].fill(0xee));
                assert!(open(&garbled).cut.is_some(), "segment {sequence}, offset {at}");
                assert!(kept(&garbled)[0].starts_with(&[0xee; 512]));
            }
        }
        assert!(restarts || overwrites > 0, "no segment was recycled");
    }
}

#[test]
fn a_restart_does_not_hide_damage() {
    // The active segment, and the spare.
    for sequence in [1, 2] {
        let (disk, mut journal) = (MemoryDisk::new(), Journal::default());
        let mut log = Running::open(&disk, &mut journal).unwrap();
        log.vote(&mut journal);
        log.sync(&mut journal).unwrap();
        log.maintain().unwrap();
        assert!(disk.list().unwrap().contains(&segment_name(2)));
        let mut log = Running::open(&disk, &mut journal).unwrap();
        let mut places = (0..10).map(|_| {
            log.batch(&mut journal, 2500);
            place_of(&disk, || log.sync(&mut journal).unwrap())
        });
        let (_, at) = places.find(|it| it.0 == sequence).unwrap();
        let flipped = changed(&disk, sequence, |bytes| bytes[at + 1000] ^= 1);
        std::assert_matches!(open(&flipped), Err(WalError::Corrupt { .. }));
    }
}

#[test]
fn a_power_failure_during_the_retry_of_a_refused_write_is_no_damage() {
    let staged = |value_bytes| {
        let (disk, mut journal) = (MemoryDisk::new(), Journal::default());
        let mut log = Running::open(&disk, &mut journal).unwrap();
        log.vote(&mut journal);
        log.sync(&mut journal).unwrap();
        log.batch(&mut journal, value_bytes);
        (disk, journal, log)
    };
    for value_bytes in (300..900).step_by(40) {
        let (twin, _, mut log) = staged(value_bytes);
        let (_, at) = place_of(&twin, || _ = log.writer.write().unwrap());
        let mut attempt = AlignedBuffer::new();
        attempt.extend_from_slice(&twin.contents(&segment_name(1))[at..][..BLOCK_BYTES]);
        let (disk, mut journal, mut log) = staged(value_bytes);
        // Any part of a refused write may reach the disk.
        disk.open(&segment_name(1)).unwrap().write_at(at as u64, attempt.as_slice()).unwrap();
        disk.fail_next(Operation::Write, 0, Failure::Full);
        std::assert_matches!(log.writer.write(), Err(WalError::NoSpace { .. }));
        log.batch(&mut journal, 700);
        log.writer.write().unwrap();
        for seed in 0..64 {
            Running::open(&disk.after_power_cut(Loss::Torn, seed), &mut journal.clone()).unwrap();
        }
    }
}

#[test]
fn the_reserve_has_priority_over_cuts() {
    let disk = changed(&short_log(2500, false).0, 1, |bytes| bytes[LAST..][..512].fill(0));
    let (full, used) = (disk.after_power_cut(Loss::All, 0), disk.contents(&segment_name(1)).len());
    full.tamper(RESERVE_NAME, vec![0; 1 << 20]);
    full.set_space(Some(used + (1 << 20) + 1000));
    assert!(open(&full).unwrap().cut.is_some() && kept(&full).is_empty());
    assert_eq!(full.contents(RESERVE_NAME).len(), 1 << 20);

    disk.tamper("cut-large", vec![1; 1 << 20]);
    disk.set_space(Some(2 << 20));
    let mut work = SnapshotWork::new(disk.handle(), config().identity.cluster, Default::default());
    for (bytes, cuts) in [(1 << 19, 1), (1 << 20, 0)] {
        work.handle(SnapshotJob::Reserve(bytes), &mut |_| {});
        assert_eq!((disk.contents(RESERVE_NAME).len() as u64, kept(&disk).len()), (bytes, cuts));
    }
}

#[test]
fn a_full_disk_and_earlier_cuts_do_not_prevent_a_start() {
    let torn = || changed(&short_log(2500, false).0, 1, |bytes| bytes[LAST..][..512].fill(0));
    let (full, crowded) = (torn(), torn());
    full.set_space(Some(0));
    assert!(open(&full).unwrap().cut.is_some() && kept(&full).is_empty());
    (0..20).for_each(|it| crowded.tamper(&format!("cut-{:016x}-{it:08x}", 0), vec![it]));
    open(&crowded).unwrap();
    assert_eq!((kept(&crowded).len(), &kept(&crowded)[0]), (16, &vec![5]));
}

#[test]
fn a_damaged_last_mark_costs_nothing() {
    let (disk, journal) = short_log(20, false);
    let mark = LAST - BLOCK_BYTES;
    for at in mark..mark + 128 {
        let damaged = changed(&disk, 1, |bytes| {
            bytes[LAST..].fill(0);
            bytes[at] ^= 1;
        });
        assert_eq!(open(&damaged).unwrap().last_lsn.0, journal.durable.0 - 2);
    }
}

/// Returns a log of three segments and a spare.
fn long_log(is_buffered: bool) -> MemoryDisk {
    let (disk, mut journal) = (MemoryDisk::new(), Journal::default());
    let mut log = Running::open(&disk, &mut journal).unwrap();
    if is_buffered {
        log.writer.use_page_cache(false);
    }
    log.vote(&mut journal);
    while !disk.list().unwrap().contains(&segment_name(4)) {
        log.batch(&mut journal, 3000);
        log.sync(&mut journal).unwrap();
        log.maintain().unwrap();
    }
    disk
}

fn without(disk: &MemoryDisk, sequences: std::ops::RangeInclusive<u64>) -> MemoryDisk {
    let copy = disk.after_power_cut(Loss::Nothing, 0);
    sequences.for_each(|sequence| copy.lose(&segment_name(sequence)));
    copy
}

fn assert_end_is_lost(disk: &MemoryDisk, sequence: u64) {
    let error = open(disk).unwrap_err();
    assert!(error.is_damage() && error.to_string().contains(&segment_name(sequence)), "{error}");
    std::assert_matches!(diagnose(disk), Err(WalError::EndLost { .. }));
    let salvaged = wal::salvage(disk, &config().identity, LogIndex(0), &mut ()).unwrap();
    assert!(salvaged.damage.is_some());
}

#[test]
fn the_loss_of_the_last_segments_is_refused() {
    for disk in [false, true].map(long_log) {
        open(&without(&disk, 4..=4)).expect("the spare has no data");
        for first in [2, 3] {
            assert_end_is_lost(&without(&disk, first..=4), first);
        }
        // A copy has only allocated the file, or has it from before its use.
        assert_end_is_lost(&changed(&disk, 3, |bytes| bytes.fill(0)), 3);
        let half = changed(&without(&disk, 3..=4), 2, |bytes| bytes[2 * BLOCK_BYTES..].fill(0));
        assert_end_is_lost(&half, 3);
    }
}

#[test]
fn a_start_adds_the_missing_seals() {
    let unseal = |disk, sequence| changed(&disk, sequence, |it| it[128..BLOCK_BYTES].fill(0));
    let disk = (1..=2).fold(long_log(false), unseal);
    open(&disk).unwrap();
    let disk = disk.after_power_cut(Loss::All, 0);
    for first in [2, 3] {
        assert_end_is_lost(&without(&disk, first..=4), first);
    }
}

/// Releases up to 0.1.5 leave it.
#[test]
fn a_seal_from_before_a_repair_is_ignored() {
    let disk = changed(&long_log(false), 2, |bytes| bytes[2 * BLOCK_BYTES + 100] ^= 1);
    let sealed = disk.contents(&segment_name(2));
    diagnose(&disk).unwrap().unwrap().order(&disk).unwrap();
    open(&disk).unwrap();
    let restore = |bytes: &mut Vec<u8>| bytes[..512].copy_from_slice(&sealed[..512]);
    open(&changed(&disk, 2, restore)).unwrap();
}
