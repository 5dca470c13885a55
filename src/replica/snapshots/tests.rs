//! Tests of snapshot scheduling, including late results of an aborted snapshot.

use kvorum_core::state::State;
use kvorum_core::state::metadata::StateMetadata;
use kvorum_core::state::store::Tombstones;
use kvorum_core::{LogEnd, NodeConfig, Recovery, SessionBounds, SnapshotHead};
use kvorum_protocol::{BatchBuilder, Command, LogTimeMs, Lsn, MemberList, Op, Term};
use kvorum_storage::snapshot::SnapshotError;
use kvorum_storage::wal::LogBudget;

use super::space::Figures;
use super::*;
use crate::budget::{Volume, Volumes};
use crate::disk::DiskBudget;

const FIRST: ReplyTo = ReplyTo::new(1, 0);
const SECOND: ReplyTo = ReplyTo::new(2, 0);

struct Stage {
    node: Node,
    snapshots: Snapshots,
}

impl Stage {
    fn new() -> Stage {
        let trigger = Trigger { log_percent: 100, log_bytes_min: 1 << 30 };
        let sizes = SnapshotSizes::default();
        let config = SnapshotsConfig {
            trigger,
            sizes,
            incremental: IncrementalConfig::default(),
            kept: Vec::new(),
            log_bytes: 0,
        };
        let snapshots = Snapshots::new(config, &Now::default());
        let members = MemberList::lone(NodeId(1), "a:1").unwrap();
        let config = NodeConfig::new(NodeId(1), members);
        let node = Node::new(config, Recovery::new(1).of(NodeId(1)), 1 << 30);
        Stage { node, snapshots }
    }

    /// All of a snapshot was walked, for all waiting clients.
    fn finishing(&mut self, index: u64) {
        self.snapshots.waiting = std::mem::take(&mut self.snapshots.wanted);
        self.snapshots.begun_at_bytes = self.snapshots.appended_bytes;
        self.snapshots.phase = Phase::Finishing(LogIndex(index));
    }

    /// Returns the resulting replies to clients.
    fn send(&mut self, done: SnapshotDone) -> Vec<Reply> {
        let mut replies = Vec::new();
        self.snapshots.take_done(&Now::default(), done, &mut self.node, &mut replies);
        replies
    }
}

fn info(index: u64) -> SnapshotInfo {
    SnapshotInfo { index: LogIndex(index), bytes: 4096, path: "snapshot".into(), keys_bytes: None }
}

fn head(index: u64) -> SnapshotHead {
    SnapshotHead {
        end: LogEnd { index: LogIndex(index), term: Term(1), crc: 0, time: LogTimeMs(0) },
        members: MemberList::lone(NodeId(1), "a:1").unwrap(),
        members_index: LogIndex(1),
        terms: vec![(LogIndex(1), Term(1))],
        hash_seed: 1,
        metadata: StateMetadata::default(),
        tombstones: Tombstones::default(),
        term_crcs: Default::default(),
        state_hash: 0,
        keys: 0,
    }
}

/// Returns what a node needs to start from the snapshot `head`. Without its owner's id, this
/// recovery commits nothing by itself.
fn start_from(head: SnapshotHead) -> (NodeConfig, Recovery) {
    let (end, config) = (head.end, NodeConfig::new(NodeId(1), head.members.clone()));
    let mut recovery = Recovery::from_snapshot(head, State::new(1, SessionBounds::default()));
    recovery.start(Lsn(1), end.term, None, end);
    (config, recovery)
}

fn installed(index: u64) -> SnapshotDone {
    SnapshotDone::Arrived(info(index), Box::new(head(index)))
}

fn failed(index: u64) -> SnapshotDone {
    let error = SnapshotError::NotSnapshot { path: "snapshot".into() };
    SnapshotDone::Failed { index: LogIndex(index), error }
}

#[test]
fn the_snapshot_in_progress_answers_waiting_clients() {
    let mut stage = Stage::new();
    stage.snapshots.demand(FIRST);
    stage.finishing(5);
    assert_eq!(stage.send(installed(9)), [], "nothing has failed");
    assert!(!stage.snapshots.is_taking());
    assert!(stage.snapshots.take_jobs().any(|job| matches!(job, SnapshotJob::Abort)));

    stage.snapshots.demand(SECOND);
    stage.finishing(12);
    assert_eq!(stage.send(SnapshotDone::Written(info(5))), [], "it is of an earlier state");
    assert_eq!(stage.send(failed(5)), []);
    assert!(stage.snapshots.is_taking());
    let answer = Answer::Number(12);
    let expected = [Reply { to: FIRST, answer }, Reply { to: SECOND, answer }];
    assert_eq!(stage.send(SnapshotDone::Written(info(12))), expected);
    assert!(!stage.snapshots.is_taking());
}

#[test]
fn a_snapshot_stays_due_while_the_log_is_long_with_uncommitted_entries() {
    let (mut stage, now, end) = (Stage::new(), Now::default(), head(1).end);
    let (config, mut recovery) = start_from(head(1));
    let mut builder = BatchBuilder::new(end.index.next());
    builder.push(&Command::new(Op::Set { key: b"k", value: &[0; 5000] }));
    let batch = builder.seal(end.term, end.time, end.crc).unwrap();
    recovery.batch(Lsn(2), batch.header(), batch.bytes()).unwrap();
    stage.node = Node::new(config, recovery, 1 << 30);
    stage.snapshots.trigger = Trigger { log_percent: 0, log_bytes_min: 4000 };
    stage.snapshots.note_log(8192, 8192);

    stage.snapshots.begin(&now, &mut stage.node, &mut Vec::new());
    assert!(stage.snapshots.is_current(end.index));
    stage.send(SnapshotDone::Written(info(1)));
    assert!(stage.snapshots.is_due(&now, &stage.node));
}

#[test]
fn a_failure_is_reported_to_all_waiting_clients() {
    let mut stage = Stage::new();
    stage.snapshots.demand(FIRST);
    stage.finishing(5);
    stage.snapshots.demand(SECOND);
    let answer = Answer::Refused(Refusal::SnapshotFailed);
    let expected = [Reply { to: FIRST, answer }, Reply { to: SECOND, answer }];
    assert_eq!(stage.send(failed(5)), expected);
    assert!(stage.snapshots.facts().has_failed);
    assert!(!stage.snapshots.is_taking());
}

#[test]
fn a_failed_snapshot_is_retried_even_if_the_log_does_not_grow() {
    let mut stage = Stage::new();
    let later = Now { monotonic: Instant::default().after(RETRY_PAUSE), ..Now::default() };
    stage.snapshots.note_log(2 << 30, 2 << 30);
    assert!(stage.snapshots.is_due(&later, &stage.node));
    stage.finishing(5);
    stage.send(failed(5));
    assert!(!stage.snapshots.is_due(&Now::default(), &stage.node), "not at once");
    assert!(stage.snapshots.is_due(&later, &stage.node));
    stage.finishing(6);
    stage.send(SnapshotDone::Written(info(6)));
    assert!(!stage.snapshots.is_due(&later, &stage.node), "all is covered");
}

#[test]
fn sealed_segments_beyond_the_allowance_make_a_snapshot_due_although_most_is_covered() {
    let figures = Figures { share: 60 << 20, segment: 8 << 20, ..Figures::default() };
    for (uncovered, log, is_due) in [(5, 70, true), (5, 66, false), (3, 70, false)] {
        let (mut stage, now) = (Stage::new(), Now::default());
        stage.snapshots.space.update(now.monotonic, figures);
        stage.snapshots.note_log(uncovered << 20, log << 20);
        assert_eq!(stage.snapshots.is_due(&now, &stage.node), is_due, "{uncovered} of {log} MiB");
    }
}

/// The value files may be on another file system, so their free quota is no space for the log.
#[test]
fn a_mass_deletion_postpones_a_snapshot_only_while_the_log_leaves_its_space() {
    let small = Figures { share: 60 << 20, segment: 8 << 20, ..Figures::default() };
    let figures = Figures { files: 70 << 20, values: 1 << 40, is_incremental: true, ..small };
    for (log, is_due) in [(66, false), (70, true)] {
        let (mut stage, now) = (Stage::new(), Now::default());
        stage.snapshots.space.update(now.monotonic, figures);
        stage.snapshots.undo.update(&stage.node, 1 << 30);
        stage.snapshots.note_log(5 << 20, log << 20);
        assert!(stage.snapshots.keeps_deleted_data(&stage.node));
        assert_eq!(stage.snapshots.is_due(&now, &stage.node), is_due, "{log} MiB");
    }
}

#[test]
fn a_long_log_makes_no_snapshot_due_until_the_newest_one_has_released_it() {
    let (mut stage, now) = (Stage::new(), Now::default());
    let figures = Figures { share: 60 << 20, segment: 8 << 20, ..Figures::default() };
    stage.snapshots.space.update(now.monotonic, figures);
    stage.snapshots.note_log(30 << 20, 65 << 20);
    stage.finishing(5);
    stage.snapshots.note_log(35 << 20, 70 << 20);
    stage.send(SnapshotDone::Written(info(5)));
    assert!(!stage.snapshots.is_due(&now, &stage.node), "the length is outdated");
    stage.snapshots.note_released(LogIndex(4));
    assert!(!stage.snapshots.is_due(&now, &stage.node), "a member still needs the log");
    stage.snapshots.note_released(LogIndex(5));
    assert!(stage.snapshots.is_due(&now, &stage.node));
    assert!(!stage.snapshots.pauses_log(now.monotonic));
    stage.snapshots.is_delayed = true;
    assert!(stage.snapshots.pauses_log(now.monotonic), "the log must leave that snapshot's space");
}

#[test]
fn a_small_disk_compacts_its_log_sooner() {
    let gib = |count: u64| count << 30;
    assert_eq!(
        [0, gib(1), gib(4), gib(100)].map(log_bytes_min),
        [128, 128, 256, 512].map(|m| m << 20)
    );
}

#[test]
fn a_snapshot_that_frees_a_segment_follows_one_that_began_too_early() {
    let (mut space, now) = (Space::default(), Instant::default());
    let figures = Figures { can_free_segment: true, ..Figures::default() };
    space.update(now, Figures { is_log_full: true, ..Figures::default() });
    space.on_begin();
    space.update(now, figures);
    space.on_success(0);
    space.update(now, figures);
    assert!(space.wants_snapshot());
}

#[test]
fn a_snapshot_that_frees_a_segment_is_not_repeated() {
    let mut snapshots = Stage::new().snapshots;
    let (config, recovery) = start_from(head(5));
    let node = Node::new(config, recovery, 1 << 30);
    for (kept, expected) in [(&[3][..], true), (&[5, 3], true), (&[5], false)] {
        snapshots.kept = kept.iter().copied().map(info).collect();
        assert_eq!(snapshots.can_release_log(&node), expected, "{kept:?}");
    }
}

#[test]
fn the_log_keeps_its_long_segments_while_the_leaders_snapshot_loads() {
    let (mut stage, mut disk) = (Stage::new(), DiskBudget::default());
    let resumed = LogBudget { segment_bytes_max: 1 << 20, ..LogBudget::default() };
    disk.log = Some(LogBudget { replaces_oversized: true, ..resumed });
    let end = LogEnd { index: LogIndex(5), ..LogEnd::default() };
    let head = SnapshotHead { end, terms: vec![(LogIndex(1), Term(0))], ..head(5) };
    stage.send(SnapshotDone::Arrived(info(5), Box::new(head)));
    assert!(stage.node.replicated().is_loading());
    let (capacity, lacks_inodes) = (1 << 30, false);
    let data = Volume { capacity, unfreed: 0, held: 0, lacks_inodes, members: 1, others_need: 0 };
    let (now, volumes) = (Instant::default(), Some(Volumes { data, values: None }));
    let mut update = || disk.update(now, volumes, &mut stage.node, &mut stage.snapshots);
    assert_eq!([update(), update()], [Some(resumed), None]);
}

#[test]
fn the_old_state_is_freed_before_a_load_which_is_retried_until_it_succeeds() {
    let mut stage = Stage::new();
    let of_term_0 = |index| {
        let end = LogEnd { index: LogIndex(index), ..LogEnd::default() };
        SnapshotHead { end, terms: vec![(LogIndex(1), Term(0))], ..head(index) }
    };
    let loaded = |index| {
        let state = State::new(1, SessionBounds::default());
        SnapshotDone::Loaded(LogIndex(index), Ok(Box::new((of_term_0(index), state))))
    };
    stage.send(SnapshotDone::Arrived(info(5), Box::new(of_term_0(5))));
    assert!(matches!(stage.snapshots.jobs[..], [SnapshotJob::Drop(_), SnapshotJob::Load(..)]));
    stage.send(SnapshotDone::Arrived(info(9), Box::new(of_term_0(9))));
    stage.send(loaded(5));
    assert!(stage.node.replicated().is_loading(), "that state is too old");

    let error = SnapshotError::NotSnapshot { path: "snapshot".into() };
    stage.send(SnapshotDone::Loaded(LogIndex(9), Err(error)));
    let loading = &mut stage.snapshots.loading;
    assert!(loading.next_job(&Now::default(), &stage.node).is_none(), "not at once");
    let later = Now { monotonic: loading.deadline(), ..Now::default() };
    assert!(loading.next_job(&later, &stage.node).is_some());
    stage.send(loaded(9));
    assert!(!stage.node.replicated().is_loading());
}

#[test]
fn the_log_is_kept_for_the_archive_until_it_is_too_long_or_a_snapshot_fails() {
    let mut stage = Stage::new();
    let limit = |stage: &Stage| stage.snapshots.archive_limit(&stage.node).0;
    assert_eq!(limit(&stage), u64::MAX, "without an archive");
    stage.snapshots.note_archived(Some(LogIndex(4)));
    stage.snapshots.note_log(0, 3 << 30);
    assert_eq!(limit(&stage), 4);
    stage.snapshots.note_log(0, (3 << 30) + 1);
    assert_eq!(limit(&stage), u64::MAX);
    stage.snapshots.note_log(0, 0);
    stage.finishing(5);
    stage.send(failed(5));
    assert_eq!(limit(&stage), u64::MAX);
}

#[test]
fn a_snapshot_is_throttled_only_while_the_log_grows_slowly() {
    let mut stage = Stage::new();
    let is_throttled = |stage: &mut Stage, ms, appended_bytes| {
        let monotonic = Instant::default().after(Duration::from_millis(ms));
        stage.snapshots.note_log(appended_bytes, 0);
        stage.snapshots.should_throttle(&Now { monotonic, ..Now::default() }, &stage.node)
    };
    stage.finishing(5);
    assert!(!is_throttled(&mut stage, 0, 0));
    assert!(is_throttled(&mut stage, 1, 4096) && is_throttled(&mut stage, 500, 4096));
    assert!(!is_throttled(&mut stage, 501, 4096), "the log is idle");
    assert!(is_throttled(&mut stage, 600, 256 << 20));
    stage.snapshots.chunks = 200;
    assert!(!is_throttled(&mut stage, 600, 256 << 20), "overwritten items pile up");
    stage.snapshots.chunks = 0;
    assert!(!is_throttled(&mut stage, 601, 257 << 20), "the snapshot lags");
    stage.send(SnapshotDone::Written(info(5)));
    assert!(is_throttled(&mut stage, 602, 258 << 20), "deleting the older one is not urgent");
    stage.finishing(6);
    assert!(is_throttled(&mut stage, 120_000, 259 << 20));
    assert!(!is_throttled(&mut stage, 120_001, 259 << 20), "it has taken too long");
}
