//! The log detects a full disk in advance, and recovers when space is freed.

use std::time::{Duration, Instant};

use kvorum_core::NextSegment;
use kvorum_storage::disk::Disk as _;
use kvorum_storage::reserve::RESERVE_NAME;
use kvorum_storage::wal::{self, LogBudget, ReserveUse, WalConfig, WalError, footprint};
use kvorum_values::FREE_SPACE;

use crate::support::log_workload::{Journal, Running, config, stopped_budget};
use crate::support::memory_disk::{Failure, Loss, MemoryDisk, Operation};
use crate::support::until;

const VALUE_BYTES: usize = 3000;

/// An upper bound on the size of a batch with such a value.
const BATCH_FOOTPRINT: u64 = 4096;

#[test]
fn a_full_disk_is_reported_in_advance_and_clears_when_space_is_freed() {
    let disk = MemoryDisk::new();
    let mut journal = Journal::default();
    let mut log = Running::open(&disk, &mut journal).unwrap();
    disk.set_space(Some(100 << 10));
    let mut now = Instant::now();
    log.vote(&mut journal);
    log.sync(&mut journal).unwrap();
    let mut batches = 0;
    loop {
        log.writer.maintain(now).unwrap();
        if log.writer.room() < BATCH_FOOTPRINT {
            break;
        }
        // The whole reported capacity must be usable at once.
        for _ in 0..log.writer.room() / BATCH_FOOTPRINT {
            log.batch(&mut journal, VALUE_BYTES);
            batches += 1;
        }
        log.sync(&mut journal).unwrap();
    }
    assert_eq!(log.writer.next_segment(), NextSegment::Lacking);
    assert!(batches >= 8, "{batches}");
    // A vote still fits in the reserve.
    log.vote(&mut journal);
    log.sync(&mut journal).unwrap();
    // Records beyond the capacity stay staged.
    let error = loop {
        log.batch(&mut journal, VALUE_BYTES);
        if let Err(error) = log.sync(&mut journal) {
            break error;
        }
    };
    assert!(matches!(error, WalError::NoSpace { .. }) && !error.is_fatal(), "{error}");
    assert!(log.writer.staged() > log.writer.durable());
    // The next attempt comes after a second and not before.
    disk.set_space(None);
    let retry = log.writer.maintain(now).unwrap().expect("it is tried again");
    assert_eq!(log.writer.next_segment(), NextSegment::Lacking);
    now = retry.max(now + Duration::from_secs(1)) + Duration::from_secs(5);
    log.writer.maintain(now).unwrap();
    assert_ne!(log.writer.next_segment(), NextSegment::Lacking);
    log.sync(&mut journal).unwrap();
    assert!(log.writer.room() >= BATCH_FOOTPRINT);
    drop(log);
    let disk = disk.after_power_cut(Loss::All, 0);
    Running::open(&disk, &mut journal).unwrap();
}

/// On a copy-on-write file system, overwriting allocated blocks needs free space.
#[test]
fn a_write_without_space_is_retried() {
    for after in 0..12 {
        let disk = MemoryDisk::new();
        let mut journal = Journal::default();
        let mut log = Running::open(&disk, &mut journal).unwrap();
        log.vote(&mut journal);
        log.sync(&mut journal).unwrap();
        disk.fail_next(Operation::Write, after, Failure::Full);
        let mut now = Instant::now();
        let mut refused = 0;
        for _ in 0..24 {
            log.batch(&mut journal, VALUE_BYTES);
            let Err(error) = log.sync(&mut journal) else {
                log.writer.maintain(now).unwrap();
                continue;
            };
            refused += 1;
            assert!(matches!(error, WalError::NoSpace { .. }) && !error.is_fatal(), "{error}");
            assert_eq!((log.writer.room(), log.writer.next_segment()), (0, NextSegment::Lacking));
            let crashed = disk.after_power_cut(Loss::Torn, after);
            Running::open(&crashed, &mut journal.clone()).unwrap();
            // More records can be staged, although the reported capacity is zero.
            log.batch(&mut journal, VALUE_BYTES);
            now = log.writer.maintain(now).unwrap().expect("it is tried again");
            assert!(log.writer.lacks_next_segment());
            log.writer.maintain(now).unwrap();
            assert!(!log.writer.lacks_next_segment());
            log.sync(&mut journal).unwrap();
            assert_ne!(log.writer.next_segment(), NextSegment::Lacking);
        }
        assert!(refused <= 1);
        drop(log);
        let disk = disk.after_power_cut(Loss::All, 0);
        Running::open(&disk, &mut journal).unwrap();
    }
}

/// No request waits for a mark, so the log continues without it.
#[test]
fn a_mark_that_finds_no_space_is_set_later() {
    let disk = MemoryDisk::new();
    let mut journal = Journal::default();
    let mut log = Running::open(&disk, &mut journal).unwrap();
    log.vote(&mut journal);
    log.sync(&mut journal).unwrap();
    let mut now = Instant::now();
    // The next segment is allocated first.
    now = log.writer.maintain(now).unwrap().expect("a mark is due");
    disk.fail_next(Operation::Write, 0, Failure::Full);
    now = log.writer.maintain(now).unwrap().expect("it is tried again");
    assert_eq!(log.writer.room(), 0);
    while let Some(next) = log.writer.maintain(now).unwrap() {
        now = next;
    }
    assert!(log.writer.room() > 0);
    log.batch(&mut journal, VALUE_BYTES);
    log.sync(&mut journal).unwrap();
    drop(log);
    Running::open(&disk.after_power_cut(Loss::All, 0), &mut journal).unwrap();
}

/// Runs `maintain` for a minute on a full disk, and returns the number of attempts.
fn maintain_for_a_minute(log: &mut Running, start: Instant) -> u32 {
    let mut looks = 0;
    let mut now = start;
    while now < start + Duration::from_secs(60) {
        let next = log.writer.maintain(now).unwrap().expect("it is tried again");
        assert_eq!(log.writer.next_segment(), NextSegment::Lacking);
        assert!(next > now && next <= now + Duration::from_secs(10));
        now = next;
        looks += 1;
    }
    looks
}

/// Its allocation may still fail.
#[test]
fn an_unallocated_segment_does_not_count_as_capacity() {
    let disk = MemoryDisk::new();
    let mut journal = Journal::default();
    let mut log = Running::open(&disk, &mut journal).unwrap();
    disk.set_space(Some(33 << 10));
    log.vote(&mut journal);
    while log.writer.room() >= BATCH_FOOTPRINT {
        assert_ne!(log.writer.next_segment(), NextSegment::Lacking);
        for _ in 0..log.writer.room() / BATCH_FOOTPRINT {
            log.batch(&mut journal, VALUE_BYTES);
        }
        log.sync(&mut journal).unwrap();
    }
    log.vote(&mut journal);
    log.sync(&mut journal).unwrap();
}

#[test]
fn a_full_file_system_is_polled_without_writes() {
    let disk = MemoryDisk::new();
    let mut log = Running::open(&disk, &mut Journal::default()).unwrap();
    disk.set_space(Some(33 << 10));
    let start = Instant::now();
    assert_eq!(maintain_for_a_minute(&mut log, start), 60);
    assert_eq!(disk.full_writes(), 0);
    disk.set_space(None);
    assert_eq!(log.writer.maintain(start + Duration::from_secs(61)).unwrap(), None);
    assert!(!log.writer.lacks_next_segment());
}

#[test]
fn a_hidden_quota_is_retried_with_backoff() {
    let disk = MemoryDisk::new();
    let mut log = Running::open(&disk, &mut Journal::default()).unwrap();
    disk.set_space(Some(33 << 10));
    disk.hide_limit();
    // After 1, 2, 4, 8 seconds, then every 10.
    let looks = maintain_for_a_minute(&mut log, Instant::now());
    assert_eq!((looks, disk.full_writes()), (9, 9));
}

#[test]
fn descriptor_exhaustion_is_not_taken_for_a_full_disk() {
    let disk = MemoryDisk::new();
    let mut log = Running::open(&disk, &mut Journal::default()).unwrap();
    disk.fail_at(1, Failure::Descriptors);
    let retry = log.writer.maintain(Instant::now()).unwrap().expect("it is tried again");
    assert_eq!(log.writer.next_segment(), NextSegment::Coming);
    assert!(log.writer.lacks_next_segment());
    log.writer.maintain(retry).unwrap();
    assert!(!log.writer.lacks_next_segment());
}

#[test]
fn a_batch_of_the_largest_size_always_fits_into_a_segment() {
    let disk = MemoryDisk::new();
    let mut journal = Journal::default();
    let mut log = Running::open(&disk, &mut journal).unwrap();
    log.vote(&mut journal);
    log.maintain().unwrap();
    let largest = config().batch_bytes_max;
    for _ in 0..20 {
        assert!(log.writer.room() >= footprint(largest));
        log.batch(&mut journal, largest - 100);
        log.sync(&mut journal).unwrap();
        log.maintain().unwrap();
    }
}

#[test]
fn a_spare_from_before_the_limits_were_raised_is_replaced() {
    let disk = MemoryDisk::new();
    let mut journal = Journal::default();
    let mut log = Running::open(&disk, &mut journal).unwrap();
    log.vote(&mut journal);
    log.sync(&mut journal).unwrap();
    log.maintain().unwrap();
    drop(log);
    assert_eq!(disk.contents("segment-0000000000000002.log").len(), 32 << 10);
    let largest = 100 << 10;
    let raised = || WalConfig { batch_bytes_max: largest, ..config() };
    // The old spare's space is needed for the new one.
    disk.set_space(Some(144 << 10));
    let mut log = Running::open_with(&disk, &mut journal, raised()).unwrap();
    assert!(log.writer.room() < footprint(largest), "{}", log.writer.room());
    log.maintain().unwrap();
    assert_ne!(log.writer.next_segment(), NextSegment::Lacking);
    assert!(log.writer.room() >= footprint(largest), "{}", log.writer.room());
    log.batch(&mut journal, largest - 100);
    log.sync(&mut journal).unwrap();
    drop(log);
    Running::open_with(&disk, &mut journal, raised()).unwrap();
}

#[test]
fn a_waiting_batch_gets_a_longer_segment_or_leaves_the_capacity_unchanged() {
    let disk = MemoryDisk::new();
    let mut journal = Journal::default();
    let mut log = Running::open(&disk, &mut journal).unwrap();
    log.vote(&mut journal);
    log.sync(&mut journal).unwrap();
    let (now, large) = (Instant::now(), 200 << 10);
    log.writer.maintain(now).unwrap();
    let usual_room = log.writer.room();
    disk.set_space(Some(large));
    log.writer.make_space(now, large);
    let again = log.writer.maintain(now).unwrap().expect("it looks again");
    assert_eq!((log.writer.room(), log.writer.next_segment()), (usual_room, NextSegment::Lacking));
    disk.set_space(None);
    log.writer.maintain(again).unwrap();
    assert_eq!((log.writer.room(), log.writer.next_segment()), (usual_room, NextSegment::Ready));
    log.writer.make_space(again, large);
    log.writer.maintain(again).unwrap();
    assert!(log.writer.room() >= footprint(large), "{}", log.writer.room());
    // The reported capacity needs no further space.
    disk.set_space(Some(0));
    log.batch(&mut journal, large - 100);
    log.sync(&mut journal).unwrap();
    drop(log);
    disk.set_space(None);
    Running::open(&disk, &mut journal).unwrap();
}

#[test]
fn a_disk_that_fills_while_a_longer_segment_is_made_leaves_the_capacity_unchanged() {
    let disk = MemoryDisk::new();
    let mut journal = Journal::default();
    let mut log = Running::open(&disk, &mut journal).unwrap();
    log.vote(&mut journal);
    log.batch(&mut journal, 12 << 10);
    log.sync(&mut journal).unwrap();
    let now = Instant::now();
    log.writer.maintain(now).unwrap();
    let promised = log.writer.room();
    log.writer.make_space(now, 200 << 10);
    disk.set_space(Some(0));
    log.writer.maintain(now).unwrap();
    assert_eq!((log.writer.room(), log.writer.next_segment()), (promised, NextSegment::Lacking));
    log.batch(&mut journal, usize::try_from(promised - footprint(0)).unwrap() - 100);
    log.sync(&mut journal).unwrap();
    drop(log);
    disk.set_space(None);
    Running::open(&disk, &mut journal).unwrap();
}

#[test]
fn an_even_larger_batch_gets_a_segment_of_its_own() {
    let disk = MemoryDisk::new();
    let mut journal = Journal::default();
    let mut log = Running::open(&disk, &mut journal).unwrap();
    log.vote(&mut journal);
    log.maintain().unwrap();
    log.batch(&mut journal, 200 << 10);
    log.batch(&mut journal, 10);
    log.sync(&mut journal).unwrap();
    drop(log);
    Running::open(&disk, &mut journal).unwrap();
}

#[test]
fn a_mark_is_set_once_after_a_second_without_writes() {
    let disk = MemoryDisk::new();
    let mut journal = Journal::default();
    let mut log = Running::open(&disk, &mut journal).unwrap();
    let start = Instant::now();
    assert_eq!(log.writer.maintain(start).unwrap(), None, "nothing to mark");
    log.vote(&mut journal);
    log.writer.write().unwrap();
    assert_eq!(log.writer.maintain(start).unwrap(), None, "a mark would have to sync");
    log.sync(&mut journal).unwrap();
    let due = log.writer.maintain(start).unwrap().expect("a mark is due");
    let room = log.writer.room();
    assert_eq!(log.writer.maintain(start).unwrap(), Some(due));
    assert_eq!(log.writer.maintain(due).unwrap(), None);
    assert_eq!(log.writer.maintain(due + Duration::from_secs(9)).unwrap(), None);
    assert!(log.writer.room() <= room);
    // A late sync does not restart the one-second timer.
    log.vote(&mut journal);
    log.writer.write().unwrap();
    assert_eq!(log.writer.maintain(start).unwrap(), None);
    log.sync(&mut journal).unwrap();
    assert_eq!(log.writer.maintain(start + Duration::from_secs(1)).unwrap(), None);
    drop(log);
    let bytes = disk.contents("segment-0000000000000001.log");
    let records = bytes.chunks(4096).filter(|block| block.starts_with(b"KVR1")).count();
    assert_eq!(records, 4, "two votes, and a mark behind each");
}

/// Returns a log with a record, whose two open segments are much longer than [`stopped_budget`]
/// allows.
fn oversized(disk: &MemoryDisk, journal: &mut Journal) -> Running {
    let config = WalConfig { segment_bytes_min: 96 << 10, segment_bytes_max: 96 << 10, ..config() };
    let mut log = Running::open_with(disk, journal, config).unwrap();
    log.vote(journal);
    log.batch(journal, VALUE_BYTES);
    log.sync(journal).unwrap();
    log.maintain().unwrap();
    log
}

/// Runs the maintenance that is due at `now`.
fn maintain_at(log: &mut Running, now: Instant) {
    assert!((0..8).any(|_| log.writer.maintain(now).unwrap() != Some(now)), "it never rests");
}

#[test]
fn only_a_stopped_member_replaces_its_oversized_segments() {
    let (disk, mut journal, now) = (MemoryDisk::new(), Journal::default(), Instant::now());
    let mut log = oversized(&disk, &mut journal);
    disk.set_space(Some(2 * (96 << 10) + 8192));
    log.writer.set_budget(LogBudget { replaces_oversized: false, ..stopped_budget() });
    maintain_at(&mut log, now);
    assert_eq!(log.writer.open_bytes(), [96 << 10; 2]);
    log.writer.set_budget(stopped_budget());
    assert!(log.writer.room() < 32 << 10, "it promises only what it keeps");
    maintain_at(&mut log, now);
    let [active, next] = log.writer.open_bytes();
    assert!(active == 96 << 10 && next <= 32 << 10, "the active one waits for a snapshot");
    log.release(&mut journal);
    maintain_at(&mut log, now);
    assert_eq!(log.writer.next_segment(), NextSegment::Ready);
    let [active, next] = log.writer.open_bytes();
    assert!(active == next && active <= 32 << 10 && log.writer.log_bytes() < active);
    Running::open(&disk.after_power_cut(Loss::All, 0), &mut journal).unwrap();
}

#[test]
fn a_forced_rollover_whose_header_lacks_space_is_completed_before_any_record() {
    for has_record in [false, true] {
        let (disk, mut journal, now) = (MemoryDisk::new(), Journal::default(), Instant::now());
        let mut log = oversized(&disk, &mut journal);
        log.writer.set_budget(stopped_budget());
        maintain_at(&mut log, now);
        log.release(&mut journal);
        disk.fail_next(Operation::Write, 0, Failure::Full);
        maintain_at(&mut log, now);
        assert_eq!((log.writer.room(), log.writer.next_segment()), (0, NextSegment::Lacking));
        log.writer.set_budget(LogBudget { replaces_oversized: false, ..stopped_budget() });
        if has_record {
            log.vote(&mut journal);
            log.sync(&mut journal).unwrap();
        } else {
            maintain_at(&mut log, now + Duration::from_secs(1));
        }
        assert!(log.writer.room() > 0 && log.writer.open_bytes()[0] < 96 << 10);
        Running::open(&disk.after_power_cut(Loss::All, 0), &mut journal).unwrap();
    }
}

#[test]
fn damage_before_an_empty_early_segment_is_not_mistaken_for_a_torn_write() {
    for is_killed in [false, true] {
        let (disk, mut journal) = (MemoryDisk::new(), Journal::default());
        let mut log = oversized(&disk, &mut journal);
        log.writer.use_page_cache(false);
        log.writer.set_budget(stopped_budget());
        log.release(&mut journal);
        log.maintain().unwrap();
        assert!(log.writer.log_bytes() > 96 << 10);
        if is_killed {
            drop(log);
            Running::open(&disk, &mut journal).unwrap();
        } else {
            log.writer.close().unwrap();
        }
        assert_is_marked(&disk, 4096);
    }
}

#[test]
fn an_oversized_spare_stays_if_the_reserve_would_take_the_space_of_its_replacement() {
    let (disk, mut journal) = (MemoryDisk::new(), Journal::default());
    let mut log = oversized(&disk, &mut journal);
    disk.set_space(Some(2 * (96 << 10) + 8192));
    let reserve = ReserveUse { kept_bytes: 96 << 10, may_shrink: false };
    log.writer.set_budget(LogBudget { reserve, ..stopped_budget() });
    maintain_at(&mut log, Instant::now());
    assert_eq!(log.writer.open_bytes(), [96 << 10; 2]);
}

#[test]
fn a_segment_claims_the_space_of_the_reserve_until_it_is_allocated() {
    let (disk, mut journal) = (MemoryDisk::new(), Journal::default());
    let mut log = oversized(&disk, &mut journal);
    disk.write_file(RESERVE_NAME, &vec![0; 1 << 20]).unwrap();
    // Even without the oversized spare, only the reserve has space for its replacement.
    disk.set_space(Some((1 << 20) + (96 << 10) + 8192));
    let reserve = ReserveUse { kept_bytes: 96 << 10, may_shrink: true };
    log.writer.set_budget(LogBudget { reserve, ..stopped_budget() });
    maintain_at(&mut log, Instant::now());
    let [_, spare_bytes] = log.writer.open_bytes();
    assert!(disk.contents(RESERVE_NAME).len() < 1 << 20);
    assert_eq!(disk.protected_allocations(), [spare_bytes]);
    // The lock is global, so the allocation of another test may be pending for a moment.
    until("the values may be written", || (!FREE_SPACE.is_claimed()).then_some(()));
}

#[test]
fn a_refused_write_waits_again_if_its_retry_finds_no_next_segment() {
    let (disk, mut journal, now) = (MemoryDisk::new(), Journal::default(), Instant::now());
    let mut log = oversized(&disk, &mut journal);
    // This batch needs the spare, whose header is refused.
    log.batch(&mut journal, 90_000);
    disk.fail_next(Operation::Write, 0, Failure::Full);
    log.writer.write().unwrap_err();
    // The spare is then replaced by one that is too short, and a longer one has no space.
    log.writer.set_budget(stopped_budget());
    maintain_at(&mut log, now);
    disk.set_space(Some(0));
    maintain_at(&mut log, now + Duration::from_secs(1));
    assert!(!log.writer.lacks_next_segment());
    log.writer.write().unwrap_err();
    assert!(log.writer.lacks_next_segment());
}

/// Asserts that the log opens, and that recovery detects damage to the block at `offset` of the
/// first segment.
fn assert_is_marked(disk: &MemoryDisk, offset: usize) {
    wal::open(disk.after_power_cut(Loss::All, 0).handle(), config(), &mut ()).unwrap();
    disk.corrupt_sector(&wal::segment_name(1), offset, 1);
    let error = wal::open(disk.handle(), config(), &mut ()).err();
    assert!(matches!(error, Some(WalError::Corrupt { .. })), "{error:?}");
}

#[test]
fn a_shutdown_completes_a_refused_rollover_and_marks_the_end() {
    for is_buffered in [false, true] {
        let (disk, mut journal, now) = (MemoryDisk::new(), Journal::default(), Instant::now());
        let mut log = oversized(&disk, &mut journal);
        if is_buffered {
            log.writer.use_page_cache(false);
        }
        log.writer.set_budget(stopped_budget());
        maintain_at(&mut log, now);
        log.release(&mut journal);
        disk.fail_next(Operation::Write, 0, Failure::Full);
        maintain_at(&mut log, now);
        assert_eq!(log.writer.next_segment(), NextSegment::Lacking);
        log.writer.close().unwrap();
        assert_is_marked(&disk, 4096);
    }
}

/// Returns a log whose first segment has no space for a mark.
fn with_full_segment(disk: &MemoryDisk, journal: &mut Journal, is_buffered: bool) -> Running {
    let mut log = oversized(disk, journal);
    if is_buffered {
        log.writer.use_page_cache(false);
    }
    while log.writer.log_bytes() < 96 << 10 {
        log.vote(journal);
        log.sync(journal).unwrap();
    }
    assert_eq!(log.writer.log_bytes(), 96 << 10);
    log
}

#[test]
fn the_mark_of_a_full_segment_goes_to_the_next_one() {
    for (is_buffered, is_closed) in [(false, false), (false, true), (true, false), (true, true)] {
        let (disk, mut journal, now) = (MemoryDisk::new(), Journal::default(), Instant::now());
        let mut log = with_full_segment(&disk, &mut journal, is_buffered);
        if is_closed {
            log.writer.close().unwrap();
        } else {
            maintain_at(&mut log, now);
            maintain_at(&mut log, now + Duration::from_secs(1));
            assert_eq!(log.writer.next_segment(), NextSegment::Ready);
            // An early segment gets its mark after a sync.
            log.writer.sync().unwrap();
            maintain_at(&mut log, now + Duration::from_secs(1));
            drop(log);
        }
        assert_is_marked(&disk, (96 << 10) - 4096);
    }
}

#[test]
fn a_full_segment_is_marked_after_a_kill_and_a_restart() {
    let (disk, mut journal) = (MemoryDisk::new(), Journal::default());
    drop(with_full_segment(&disk, &mut journal, false));
    Running::open(&disk, &mut journal).unwrap();
    assert_is_marked(&disk, (96 << 10) - 4096);
}

/// Returns a configuration whose segments are longer than those of [`oversized`].
fn longer_segments() -> WalConfig {
    WalConfig { segment_bytes_min: 192 << 10, segment_bytes_max: 192 << 10, ..config() }
}

/// Returns a restarted log whose first segment is full, and whose spare is too short for `config`.
fn with_postponed_mark(disk: &MemoryDisk, journal: &mut Journal, config: WalConfig) -> Running {
    drop(with_full_segment(disk, journal, false));
    let log = Running::open_with(disk, journal, config).unwrap();
    assert_eq!(log.writer.log_bytes(), 96 << 10, "a start creates no segment for a mark");
    log
}

#[test]
fn a_postponed_mark_is_written_by_maintenance_or_a_shutdown() {
    for is_closed in [false, true] {
        let (disk, mut journal, now) = (MemoryDisk::new(), Journal::default(), Instant::now());
        let mut log = with_postponed_mark(&disk, &mut journal, longer_segments());
        if is_closed {
            log.writer.close().unwrap();
        } else {
            maintain_at(&mut log, now);
            maintain_at(&mut log, now + Duration::from_secs(1));
            drop(log);
        }
        assert_is_marked(&disk, (96 << 10) - 4096);
    }
}

#[test]
fn a_shutdown_creates_no_long_segment_for_its_mark() {
    for has_spare in [false, true] {
        for is_buffered in [false, true] {
            let (disk, mut journal) = (MemoryDisk::new(), Journal::default());
            let config = WalConfig { segment_bytes_min: 96 << 10, ..longer_segments() };
            let mut log = with_postponed_mark(&disk, &mut journal, config);
            if !has_spare {
                // The failed attempt to create a longer spare deletes the short one.
                disk.set_space(Some(0));
                maintain_at(&mut log, Instant::now());
                disk.set_space(None);
            }
            if is_buffered {
                log.writer.use_page_cache(false);
            }
            log.writer.close().unwrap();
            assert_eq!(disk.contents(&wal::segment_name(2)).len(), 96 << 10);
            assert_is_marked(&disk, (96 << 10) - 4096);
        }
    }
}

#[test]
fn a_shutdown_waits_for_the_segment_that_is_being_prepared() {
    let (disk, mut journal) = (MemoryDisk::new(), Journal::default());
    let config = WalConfig { prepare_in_background: true, ..longer_segments() };
    let mut log = with_postponed_mark(&disk, &mut journal, config);
    log.writer.maintain(Instant::now()).unwrap();
    log.writer.close().unwrap();
    assert_is_marked(&disk, (96 << 10) - 4096);
}

#[test]
fn a_shutdown_seals_an_oversized_segment_only_after_its_snapshot() {
    for is_covered in [false, true] {
        let (disk, mut journal) = (MemoryDisk::new(), Journal::default());
        let mut log = with_full_segment(&disk, &mut journal, false);
        log.writer.set_budget(stopped_budget());
        maintain_at(&mut log, Instant::now());
        if is_covered {
            log.release(&mut journal);
        }
        log.writer.close().unwrap();
        let is_started = disk.contents(&wal::segment_name(2))[..4096] != [0; 4096];
        assert_eq!(is_started, is_covered);
        Running::open(&disk, &mut journal).unwrap();
    }
}

#[test]
fn a_shutdown_completes_a_refused_rollover_before_the_snapshot_of_an_oversized_segment() {
    let (disk, mut journal, now) = (MemoryDisk::new(), Journal::default(), Instant::now());
    let mut log = with_full_segment(&disk, &mut journal, false);
    maintain_at(&mut log, now);
    disk.fail_next(Operation::Write, 0, Failure::Full);
    maintain_at(&mut log, now + Duration::from_secs(1));
    assert_eq!(log.writer.next_segment(), NextSegment::Lacking);
    log.writer.set_budget(stopped_budget());
    log.writer.close().unwrap();
    assert_is_marked(&disk, (96 << 10) - 4096);
}

#[test]
fn a_mark_does_not_seal_an_oversized_segment_before_its_snapshot() {
    let (disk, mut journal, now) = (MemoryDisk::new(), Journal::default(), Instant::now());
    let mut log = with_full_segment(&disk, &mut journal, false);
    let later = now + Duration::from_secs(1);
    log.writer.set_budget(stopped_budget());
    maintain_at(&mut log, now);
    maintain_at(&mut log, later);
    assert_eq!(log.writer.open_bytes()[0], 96 << 10);
    log.release(&mut journal);
    maintain_at(&mut log, later);
    assert!(log.writer.open_bytes()[0] <= 32 << 10);
}

#[test]
fn a_shutdown_succeeds_without_space_for_the_segment_of_its_mark() {
    let (disk, mut journal) = (MemoryDisk::new(), Journal::default());
    let log = with_postponed_mark(&disk, &mut journal, longer_segments());
    disk.set_space(Some(2 * (96 << 10) + 8192));
    log.writer.close().unwrap();
    Running::open(&disk.after_power_cut(Loss::All, 0), &mut journal).unwrap();
    let log = Running::open(&disk, &mut journal).unwrap();
    assert_eq!(log.writer.log_bytes(), 96 << 10, "no segment was started");
}
