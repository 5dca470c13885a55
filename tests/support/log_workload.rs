//! A workload that writes, reopens and reads a log, and records what was submitted and what the log
//! reported as durable.

use std::collections::BTreeMap;
use std::time::Instant;

use kvorum_core::{LogEnd, NextSegment, Record, ReplayError};
use kvorum_protocol::{
    BatchBuilder, ClusterId, Command, LogIndex, LogTimeMs, Lsn, NodeId, Op, Term,
};
use kvorum_storage::wal::{
    self, Identity, LogBudget, LogState, RecordView, Recovered, RecoverySink, WalConfig, WalError,
    Writer,
};

use super::memory_disk::MemoryDisk;

/// Small enough that a few dozen records fill several segments.
pub fn config() -> WalConfig {
    let identity = Identity { cluster: ClusterId(0xc1), node: NodeId(1), incarnation: 0x1c };
    WalConfig {
        segment_bytes_min: 16 << 10,
        segment_bytes_max: 48 << 10,
        batch_bytes_max: 8 << 10,
        reserve_bytes: 4 << 10,
        prepare_in_background: false,
        ..WalConfig::new(identity)
    }
}

/// Returns a budget that lowers no limit.
fn budget() -> LogBudget {
    let (segment_bytes_max, recycle_bytes_max) = (u64::MAX, u64::MAX);
    LogBudget { segment_bytes_max, recycle_bytes_max, ..LogBudget::default() }
}

/// A record, in a form that can be compared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fact {
    Batch(Vec<u8>),
    TermVote(Term, Option<NodeId>),
    Truncate(LogEnd),
    Install(LogEnd),
    Repair(LogState),
}

impl From<&Record> for Fact {
    fn from(record: &Record) -> Fact {
        match record {
            Record::Batch(batch) => Fact::Batch(batch.bytes().to_vec()),
            Record::TermVote { term, voted_for } => Fact::TermVote(*term, *voted_for),
            Record::Truncate { end } => Fact::Truncate(*end),
            Record::Install { end } => Fact::Install(*end),
        }
    }
}

/// The records that recovery has replayed.
#[derive(Default)]
pub struct Replayed {
    pub facts: BTreeMap<Lsn, Fact>,
}

impl RecoverySink for Replayed {
    fn record(
        &mut self,
        lsn: Lsn,
        _commit: LogIndex,
        record: &RecordView<'_>,
    ) -> Result<(), ReplayError> {
        let fact = match record {
            RecordView::Batch { bytes, .. } => Fact::Batch(bytes.to_vec()),
            RecordView::TermVote { term, voted_for } => Fact::TermVote(*term, *voted_for),
            RecordView::Truncate { end } => Fact::Truncate(*end),
            RecordView::Install { end } => Fact::Install(*end),
            RecordView::Repair { state } => Fact::Repair(*state),
            RecordView::State { .. } | RecordView::Mark => panic!("marks are not replayed"),
        };
        if let Some((last, _)) = self.facts.last_key_value() {
            assert_eq!(lsn, last.next(), "records come without gaps");
        }
        assert!(self.facts.insert(lsn, fact).is_none());
        Ok(())
    }

    fn progress(&mut self, done_bytes: u64, total_bytes: u64) {
        assert!(done_bytes <= total_bytes);
    }
}

/// The records that were submitted to a log, and their reported durability.
#[derive(Clone, Default)]
pub struct Journal {
    pub sent: BTreeMap<Lsn, Fact>,
    /// Everything up to here was reported as durable.
    pub durable: Lsn,
    /// Records up to here may have been compacted.
    pub released: LogIndex,
    /// The commit index at which each record was staged.
    commits: BTreeMap<Lsn, LogIndex>,
    /// The latest commit index.
    pub commit: LogIndex,
    /// Makes every value different from all others.
    counter: u64,
}

impl Journal {
    /// Compares the recovered records with the submitted ones, and forgets those that were lost.
    pub fn check(&mut self, replayed: &Replayed, recovered: &Recovered) {
        let last = replayed.facts.last_key_value().map_or(recovered.last_lsn, |(lsn, _)| *lsn);
        assert_eq!(last, recovered.last_lsn);
        assert!(last >= self.durable, "durable up to {}, came back up to {last}", self.durable);
        for (lsn, fact) in &replayed.facts {
            assert_eq!(Some(fact), self.sent.get(lsn), "lsn {lsn} was changed, or never sent");
        }
        self.sent.split_off(&last.next());
        self.commits.split_off(&last.next());
        let Summed { term, voted_for, ends } = self.summed();
        let first = replayed.facts.first_key_value().map_or(last.next(), |(lsn, _)| *lsn);
        for (lsn, fact) in self.sent.range(..first) {
            let Fact::Batch(bytes) = fact else { continue };
            let end = LogEnd::of(&kvorum_protocol::batch::check(bytes).unwrap());
            let is_needed = end.index > self.released && ends.contains(&end);
            assert!(!is_needed, "lsn {lsn} is gone too early");
        }
        let state = &recovered.state;
        assert_eq!((state.term, state.voted_for), (term, voted_for));
        assert_eq!(Some(&state.end), ends.last());
        // A mark may carry a later commit index than the last record.
        let noted = self.commits.last_key_value().map_or(LogIndex(0), |(_, commit)| *commit);
        assert!(recovered.commit >= noted && recovered.commit <= self.commit);
        assert!(recovered.commit <= state.end.index, "a hint is never beyond the log");
        self.commit = recovered.commit;
        // All recovered records are durable now.
        self.durable = last;
    }
}

/// The state that results from the submitted records.
pub struct Summed {
    pub term: Term,
    pub voted_for: Option<NodeId>,
    /// The ends of the empty log and of each valid batch.
    pub ends: Vec<LogEnd>,
}

impl Journal {
    pub fn summed(&self) -> Summed {
        let mut summed = Summed { term: Term(0), voted_for: None, ends: vec![LogEnd::default()] };
        for fact in self.sent.values() {
            match fact {
                Fact::Batch(bytes) => {
                    let header = kvorum_protocol::batch::check(bytes).unwrap();
                    summed.ends.push(LogEnd::of(&header));
                }
                Fact::TermVote(term, voted_for) => {
                    (summed.term, summed.voted_for) = (*term, *voted_for);
                }
                Fact::Truncate(end) => summed.ends.retain(|kept| kept.index <= end.index),
                Fact::Install(end) => summed.ends = vec![*end],
                Fact::Repair(_) => unreachable!("nobody stages one"),
            }
        }
        summed
    }
}

/// A running log and its journal.
pub struct Running {
    pub writer: Writer,
    pub recovered: Recovered,
    term: Term,
    /// The ends of the empty log and of each valid batch.
    ends: Vec<LogEnd>,
    lsn: Lsn,
}

impl Running {
    /// Opens the log, and checks the recovered records.
    pub fn open(disk: &MemoryDisk, journal: &mut Journal) -> Result<Running, WalError> {
        Running::open_with(disk, journal, config())
    }

    pub fn open_with(
        disk: &MemoryDisk,
        journal: &mut Journal,
        config: WalConfig,
    ) -> Result<Running, WalError> {
        let mut replayed = Replayed::default();
        let config = WalConfig { snapshot_index: journal.released, ..config };
        let (mut writer, recovered) = wal::open(disk.handle(), config, &mut replayed)?;
        writer.set_budget(budget());
        journal.check(&replayed, &recovered);
        let Summed { term, ends, .. } = journal.summed();
        let lsn = recovered.last_lsn;
        Ok(Running { writer, recovered, term, ends, lsn })
    }

    fn end(&self) -> LogEnd {
        *self.ends.last().expect("the end of the empty log is always there")
    }

    fn stage(&mut self, journal: &mut Journal, record: &Record) {
        self.lsn = self.lsn.next();
        journal.sent.insert(self.lsn, Fact::from(record));
        journal.commits.insert(self.lsn, journal.commit);
        self.writer.stage(self.lsn, record);
    }

    /// Enters the next term, with a vote for this node.
    pub fn vote(&mut self, journal: &mut Journal) {
        self.term = Term(self.term.0 + 1);
        self.vote_for(journal, NodeId(1));
    }

    /// Enters the next term, without a vote.
    pub fn enter_term(&mut self, journal: &mut Journal) {
        self.term = Term(self.term.0 + 1);
        self.stage(journal, &Record::TermVote { term: self.term, voted_for: None });
    }

    /// Votes in the current term.
    pub fn vote_for(&mut self, journal: &mut Journal, node: NodeId) {
        self.stage(journal, &Record::TermVote { term: self.term, voted_for: Some(node) });
    }

    /// One batch with a value of this length.
    pub fn batch(&mut self, journal: &mut Journal, value_bytes: usize) {
        journal.counter += 1;
        let mut value = journal.counter.to_le_bytes().to_vec();
        value.resize(value_bytes.max(8), b'v');
        let end = self.end();
        let mut builder = BatchBuilder::new(end.index.next());
        builder.push(&Command::new(Op::Set { key: b"key", value: &value }));
        builder.push(&Command::new(Op::Delete { key: b"other" }));
        let batch = builder.seal(self.term, LogTimeMs(end.time.0 + 1), end.crc).unwrap();
        self.ends.push(LogEnd::of(batch.header()));
        self.stage(journal, &Record::Batch(batch));
    }

    /// Truncates up to the given number of uncommitted batches. As in a cluster, a new term starts
    /// first.
    pub fn truncate(&mut self, journal: &mut Journal, batches: usize) {
        let committed = journal.commit.max(journal.released);
        let committed = self.ends.partition_point(|end| end.index <= committed);
        let keep = self.ends.len().saturating_sub(batches).max(committed).max(1);
        if keep == self.ends.len() {
            return;
        }
        self.enter_term(journal);
        self.ends.truncate(keep);
        self.stage(journal, &Record::Truncate { end: self.end() });
    }

    /// Replaces the log with a snapshot that is ahead of it by the given number of entries.
    #[allow(dead_code, reason = "not every test that writes logs does this")]
    pub fn install(&mut self, journal: &mut Journal, entries: u64) {
        let before = self.end();
        let index = LogIndex(before.index.0 + entries);
        let end = LogEnd { index, term: self.term, crc: 77, time: before.time };
        self.ends = vec![end];
        self.stage(journal, &Record::Install { end });
    }

    /// Commits all but the given number of batches.
    pub fn commit(&mut self, journal: &mut Journal, open_batches: usize) {
        let last = self.ends.len().saturating_sub(open_batches + 1);
        journal.commit = journal.commit.max(self.ends[last].index);
        self.writer.set_commit(journal.commit);
    }

    pub fn sync(&mut self, journal: &mut Journal) -> Result<(), WalError> {
        let written = self.writer.write()?;
        assert_eq!(written, self.lsn);
        journal.durable = self.writer.sync()?;
        assert_eq!(journal.durable, self.lsn);
        Ok(())
    }

    pub fn maintain(&mut self) -> Result<(), WalError> {
        self.writer.maintain(Instant::now()).map(|_| ())
    }

    /// A snapshot covers everything that is durable now.
    pub fn release(&mut self, journal: &mut Journal) {
        self.commit(journal, 0);
        journal.released = journal.commit;
        self.writer.release(journal.released);
    }
}

/// Runs the workload of a single voter, with restarts, up to the first error.
pub fn run_script(disk: &MemoryDisk, journal: &mut Journal) -> Result<(), WalError> {
    let mut log = Running::open(disk, journal)?;
    log.vote(journal);
    log.sync(journal)?;
    log.maintain()?;
    // Groups of one and of several records, small and of several blocks.
    for round in 0..6 {
        log.batch(journal, 20 + round * 700);
        log.batch(journal, 3000);
        log.sync(journal)?;
        log.maintain()?;
    }
    // Unsynced writes, followed by more, across a segment boundary.
    for round in 0..4 {
        log.batch(journal, 100 + 2000 * round);
        log.writer.write()?;
        log.batch(journal, 5000);
        log.writer.write()?;
    }
    log.truncate(journal, 1);
    log.sync(journal)?;
    log.writer.mark()?;
    log.batch(journal, 50);
    log.sync(journal)?;
    // A restart after kill -9, with something written and not synced.
    log.batch(journal, 6000);
    log.writer.write()?;
    drop(log);
    let mut log = Running::open(disk, journal)?;
    log.vote(journal);
    log.batch(journal, 7000);
    log.sync(journal)?;
    // A snapshot lets the log recycle old segments.
    log.release(journal);
    for round in 0..8 {
        log.maintain()?;
        log.batch(journal, 4000 + round * 400);
        log.batch(journal, 4000);
        log.batch(journal, 4000);
        log.sync(journal)?;
    }
    let lsn = log.writer.close()?;
    assert_eq!(lsn, journal.durable);
    // A clean restart.
    let mut log = Running::open(disk, journal)?;
    assert!(log.recovered.cut.is_none());
    log.maintain()?;
    log.batch(journal, 10);
    log.sync(journal)
}

/// Runs the workload of a cluster member: new terms, votes, commits and truncations, including
/// those of entries from before a restart.
pub fn run_cluster_script(disk: &MemoryDisk, journal: &mut Journal) -> Result<(), WalError> {
    let mut log = Running::open(disk, journal)?;
    // A new term, and then a vote in it.
    log.enter_term(journal);
    log.sync(journal)?;
    log.vote_for(journal, NodeId(2));
    log.batch(journal, 100);
    log.sync(journal)?;
    // Successive leaders truncate most entries. A truncation occurs alone, with its replacement,
    // across a segment boundary, unsynced, and twice in one group.
    for round in 0..8 {
        log.batch(journal, 1500);
        log.batch(journal, 20);
        log.commit(journal, 2);
        log.batch(journal, 2500 + 300 * round);
        log.sync(journal)?;
        log.maintain()?;
        log.truncate(journal, 1 + round % 3);
        match round % 4 {
            0 => log.sync(journal)?,
            1 => drop(log.writer.write()?),
            2 => {
                log.batch(journal, 10);
                log.truncate(journal, 2);
            }
            _ => {}
        }
        log.batch(journal, 3000);
        log.batch(journal, 7000);
        log.batch(journal, 10);
        log.sync(journal)?;
    }
    log.writer.mark()?;
    // Several truncations wait for the next segment.
    for round in 0..10 {
        log.batch(journal, 4000);
        log.truncate(journal, 1);
        log.batch(journal, 3000 + 10 * round);
    }
    log.writer.write()?;
    drop(log);
    // Entries from before the restart are replaced after it.
    let mut log = Running::open(disk, journal)?;
    log.truncate(journal, 5);
    log.vote_for(journal, NodeId(3));
    log.sync(journal)?;
    log.batch(journal, 30);
    log.sync(journal)?;
    // A snapshot releases segments, including those with only truncated entries.
    log.release(journal);
    for _ in 0..4 {
        log.maintain()?;
        log.batch(journal, 5000);
        log.batch(journal, 5000);
        log.truncate(journal, 1);
        log.sync(journal)?;
    }
    log.truncate(journal, 9);
    log.writer.close()?;
    journal.durable = *journal.sent.last_key_value().expect("much was sent").0;
    Running::open(disk, journal).map(drop)
}

/// Writes large groups, whose segments are only reserved, and then small ones, which write zeros
/// ahead.
pub fn run_reserving_script(disk: &MemoryDisk, journal: &mut Journal) -> Result<(), WalError> {
    let config = WalConfig {
        segment_bytes_min: 128 << 10,
        segment_bytes_max: 128 << 10,
        large_group_bytes: 24 << 10,
        ..config()
    };
    let mut log = Running::open_with(disk, journal, config)?;
    log.vote(journal);
    for (groups, batches, value_bytes) in [(6, 14, 8000), (56, 1, 20)] {
        for _ in 0..groups {
            (0..batches).for_each(|_| log.batch(journal, value_bytes));
            log.sync(journal)?;
            log.maintain()?;
        }
    }
    log.writer.close().map(drop)
}

/// Runs the workload of a leader that is cut off twice, and fills several segments with entries
/// that it must truncate. They are dropped, but only after the truncation is synced.
pub fn run_deposed_script(disk: &MemoryDisk, journal: &mut Journal) -> Result<(), WalError> {
    let config = WalConfig { recycle_bytes_max: 48 << 10, ..config() };
    let mut log = Running::open_with(disk, journal, config)?;
    for is_buffered in [false, true] {
        if is_buffered {
            log.writer.use_page_cache(false);
        }
        log.vote(journal);
        log.batch(journal, 100);
        log.sync(journal)?;
        log.release(journal);
        for _ in 0..7 {
            (0..3).for_each(|_| log.batch(journal, 7000));
            log.sync(journal)?;
            log.maintain()?;
        }
        log.truncate(journal, usize::MAX);
        log.batch(journal, 100);
        log.writer.write()?;
        log.maintain()?;
        log.sync(journal)?;
        log.maintain()?;
    }
    log.writer.close().map(drop)
}

/// Returns the budget of a member that has stopped for lack of space.
pub fn stopped_budget() -> LogBudget {
    LogBudget { segment_bytes_max: 0, replaces_oversized: true, ..budget() }
}

/// Runs the workload of a member that stops twice for lack of space, and replaces its
/// oversized segments.
pub fn run_stopped_script(disk: &MemoryDisk, journal: &mut Journal) -> Result<(), WalError> {
    let config = WalConfig { segment_bytes_min: 48 << 10, ..config() };
    let mut log = Running::open_with(disk, journal, config)?;
    log.vote(journal);
    for is_buffered in [false, true] {
        if is_buffered {
            log.writer.use_page_cache(false);
        }
        log.writer.set_budget(budget());
        for _ in 0..7 {
            log.batch(journal, 7000);
            log.sync(journal)?;
            log.maintain()?;
        }
        log.batch(journal, 100);
        log.writer.write()?;
        log.writer.set_budget(stopped_budget());
        log.maintain()?;
        log.sync(journal)?;
        log.release(journal);
        for _ in 0..3 {
            log.maintain()?;
        }
        let is_replaced = log.writer.open_bytes().iter().all(|bytes| *bytes < 48 << 10);
        assert!(is_replaced || log.writer.next_segment() != NextSegment::Ready);
        log.vote(journal);
        log.sync(journal)?;
        log.maintain()?;
    }
    log.writer.close().map(drop)
}

/// A workload for one log.
pub type Script = fn(&MemoryDisk, &mut Journal) -> Result<(), WalError>;

pub const SCRIPTS: [Script; 5] =
    [run_script, run_cluster_script, run_reserving_script, run_deposed_script, run_stopped_script];

/// Asserts that the log recovers, accepts more records, and recovers again.
pub fn check_recovers(
    disk: &MemoryDisk,
    journal: &Journal,
    again: impl Fn(&MemoryDisk) -> MemoryDisk,
) {
    let mut journal = journal.clone();
    let mut log = Running::open(disk, &mut journal).expect("the log comes back");
    log.maintain().unwrap();
    log.truncate(&mut journal, 1);
    log.vote(&mut journal);
    log.batch(&mut journal, 3000);
    log.sync(&mut journal).unwrap();
    log.batch(&mut journal, 10);
    log.sync(&mut journal).unwrap();
    drop(log);
    Running::open(&again(disk), &mut journal).expect("the log comes back again");
}
