//! Damage to the end of a log that has no mark: its last group and its last segments.

use kvorum::disk::{BLOCK_BYTES, Disk};
use kvorum::wal::{self, WalError, segment_name};
use kvorum_protocol::LogIndex;

use crate::support::is_exhaustive;
use crate::support::log_workload::{Journal, Running, config};
use crate::support::memory_disk::{Loss, MemoryDisk};

/// The offset of the last group of [`short_log`].
const LAST: usize = 3 * BLOCK_BYTES;

/// Returns a log whose last group has a vote and a batch. After a restart, the writer does not know
/// what that group overwrites, as in a recycled segment.
fn short_log(value_bytes: usize, restarts: bool) -> (MemoryDisk, Journal) {
    let (disk, mut journal) = (MemoryDisk::new(), Journal::default());
    let mut log = Running::open(&disk, &mut journal).unwrap();
    log.vote(&mut journal);
    log.sync(&mut journal).unwrap();
    log.writer.mark().unwrap();
    if restarts {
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
    LAST..disk.contents(&segment_name(1)).iter().rposition(|byte| *byte != 0).unwrap() + 1
}

fn kept(disk: &MemoryDisk) -> Vec<Vec<u8>> {
    let names = disk.list().unwrap().into_iter().filter(|name| name.starts_with("cut-"));
    names.map(|name| disk.contents(&name)).collect()
}

#[test]
fn any_damaged_byte_of_the_last_group_is_refused_and_can_be_repaired() {
    for (value_bytes, restarts, step) in [(20, true, 1), (500, true, 3), (2500, false, 13)] {
        let (disk, journal) = short_log(value_bytes, restarts);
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
