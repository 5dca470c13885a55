//! A log that has dropped segments with truncated entries, and so starts beyond its snapshot.

use kvorum_protocol::LogIndex;
use kvorum_storage::disk::{BLOCK_BYTES, Disk};
use kvorum_storage::wal::{self, WalConfig, WalError};

use crate::support::log_workload::{Fact, Journal, Replayed, Running, config};
use crate::support::memory_disk::{Loss, MemoryDisk};

const SEGMENT_BYTES: u64 = 48 << 10;

/// Opens a log that deletes its released segments, and takes the snapshot's index from `journal`.
fn open(disk: &MemoryDisk, journal: &mut Journal) -> Running {
    let config = WalConfig { recycle_bytes_max: 0, ..config() };
    let mut log = Running::open_with(disk, journal, config).unwrap();
    log.writer.release(journal.released);
    log
}

/// Returns a log with a snapshot, several segments of later entries, and their staged truncation.
fn deposed(disk: &MemoryDisk, journal: &mut Journal) -> Running {
    let mut log = open(disk, journal);
    log.vote(journal);
    log.batch(journal, 100);
    log.sync(journal).unwrap();
    log.release(journal);
    for _ in 0..21 {
        log.batch(journal, 7000);
        log.sync(journal).unwrap();
    }
    log.truncate(journal, usize::MAX);
    log
}

/// Returns a closed log from which the truncated segments are gone.
fn dropped() -> (MemoryDisk, Journal) {
    let (disk, mut journal) = (MemoryDisk::new(), Journal::default());
    let mut log = deposed(&disk, &mut journal);
    log.sync(&mut journal).unwrap();
    log.batch(&mut journal, 100);
    log.commit(&mut journal, 0);
    log.sync(&mut journal).unwrap();
    assert!(is_short(&mut log));
    log.writer.close().unwrap();
    (disk, journal)
}

fn is_short(log: &mut Running) -> bool {
    log.maintain().unwrap();
    log.writer.log_bytes() <= SEGMENT_BYTES
}

fn first_segment(disk: &MemoryDisk) -> String {
    disk.list().unwrap().into_iter().filter(|name| name.starts_with("segment-")).min().unwrap()
}

#[test]
fn truncated_segments_are_dropped_once_the_truncation_is_durable() {
    let (disk, mut journal) = (MemoryDisk::new(), Journal::default());
    let mut log = deposed(&disk, &mut journal);
    log.writer.write().unwrap();
    assert!(!is_short(&mut log));
    log.sync(&mut journal).unwrap();
    assert!(is_short(&mut log));
}

#[test]
fn a_buffered_log_requests_the_sync_of_a_truncation() {
    let (disk, mut journal) = (MemoryDisk::new(), Journal::default());
    let mut log = deposed(&disk, &mut journal);
    log.writer.use_page_cache(true);
    log.writer.write().unwrap();
    assert!(log.writer.awaits_sync());
    log.sync(&mut journal).unwrap();
    log.batch(&mut journal, 100);
    log.writer.write().unwrap();
    assert!(!log.writer.awaits_sync() && is_short(&mut log));
}

#[test]
fn truncated_segments_are_dropped_after_a_restart() {
    let (disk, mut journal) = (MemoryDisk::new(), Journal::default());
    deposed(&disk, &mut journal).sync(&mut journal).unwrap();
    assert!(is_short(&mut open(&disk, &mut journal)));
    let mut log = open(&disk.after_power_cut(Loss::All, 0), &mut journal);
    assert!(is_short(&mut log) && log.recovered.segments == 1);
}

#[test]
fn the_log_needs_a_snapshot_that_reaches_the_truncation() {
    let (disk, journal) = dropped();
    let identity = config().identity;
    for (index, is_enough) in [(journal.released, true), (LogIndex(journal.released.0 - 1), false)]
    {
        assert_eq!(wal::continues_from(&disk, index, &|| ()), is_enough);
        let mut salvaged = Replayed::default();
        let damage = wal::salvage(&disk, &identity, index, &mut salvaged).unwrap().damage;
        let config = WalConfig { snapshot_index: index, ..config() };
        let error = wal::open(disk.handle(), config, &mut ()).err();
        for error in [damage, error] {
            assert_eq!(error.is_none(), is_enough);
            assert!(matches!(error, None | Some(WalError::Missing { .. })), "{error:?}");
        }
        assert_eq!(salvaged.facts.is_empty(), !is_enough);
    }
}

#[test]
fn a_repair_keeps_the_log_only_together_with_its_truncation() {
    let (disk, journal) = dropped();
    let (name, index) = (first_segment(&disk), journal.released);
    let (bytes, mut outcomes) = (disk.contents(&name), Vec::new());
    let groups = bytes.chunks(BLOCK_BYTES).enumerate().filter(|it| it.1.starts_with(b"KVR1"));
    for (block, _) in groups {
        let (copy, mut damaged) = (disk.after_power_cut(Loss::All, 0), bytes.clone());
        damaged[block * BLOCK_BYTES + 10] ^= 1;
        copy.tamper(&name, damaged);
        // Damage to the final mark looks like a torn write.
        let Some(repair) = wal::diagnose(&copy, index, index).unwrap() else { continue };
        repair.order(&copy).unwrap();
        let (config, mut log) =
            (WalConfig { snapshot_index: index, ..config() }, Replayed::default());
        let (_, recovered) = wal::open(copy.handle(), config, &mut log).unwrap();
        let summed = journal.summed();
        assert_eq!(recovered.state.term, summed.term);
        assert_eq!(recovered.state.former_end, summed.ends.last().unwrap().id());
        let has_truncation = log.facts.values().any(|fact| matches!(fact, Fact::Truncate(_)));
        assert_eq!(recovered.state.end.index, if has_truncation { index } else { LogIndex(0) });
        outcomes.push(has_truncation);
    }
    outcomes.dedup();
    assert_eq!(outcomes, [false, true]);
}
