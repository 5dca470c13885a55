//! Queues records between the core and the log writer.
//!
//! The core's batch is sealed when the disk is idle, so batches grow with the disk's latency. In a
//! cluster, followers must get entries even if this node's disk is stuck. So the batch is also
//! sealed after a time limit, and its records wait here.

use std::collections::VecDeque;
use std::time::Duration;

use kvorum_core::{Instant, Node, Now, Output, Record};
use kvorum_protocol::{LogIndex, Lsn, Term};

use super::{Group, LogStatus};

/// How long a batch may grow while the disk is busy and other members wait for it. Several sync
/// times of a good disk, so that batches are not split needlessly, but well below a heartbeat.
const GROWTH_MAX: Duration = Duration::from_millis(1);

/// The server's maximum group size, unless a single record is larger. Larger groups could make a
/// slow disk appear stuck, and the leader would transfer leadership.
pub const GROUP_BYTES_MAX: usize = 8 << 20;

/// The log's term and last index as of one record. Once that record is synced, a restart recovers
/// this state or a later one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogTail {
    /// The highest term that the node has entered.
    pub term: Term,
    /// The last entry.
    pub last: LogIndex,
}

/// Records waiting to be written. One group is written at a time.
#[derive(Debug)]
pub struct LogQueue {
    /// Records not yet in a group, with consecutive LSNs.
    waiting: Vec<(Lsn, Record)>,
    /// The last record of the last group.
    grouped: Lsn,
    /// The last log index as of `grouped`.
    grouped_end: LogIndex,
    /// The last commit index that the log has received without a group.
    committed: LogIndex,
    /// The last record that is known to be durable.
    durable: Lsn,
    /// When the last batch was sealed.
    sealed_at: Instant,
    /// The log tail at each record that is not yet synced.
    tails: VecDeque<(Lsn, LogTail)>,
    /// The log tail at the newest record.
    newest: LogTail,
    group_bytes_max: usize,
    /// The number of dirty flags whose result the core has.
    flags: u64,
}

impl LogQueue {
    /// Creates the queue of a freshly started node, whose whole log is durable. A group holds at
    /// most `group_bytes_max` of batches, or one record; see [`GROUP_BYTES_MAX`].
    #[must_use]
    pub fn new(node: &Node, group_bytes_max: usize) -> LogQueue {
        let status = node.status();
        LogQueue::after(LogTail { term: status.term, last: status.durable }, group_bytes_max)
    }

    fn after(recovered: LogTail, group_bytes_max: usize) -> LogQueue {
        LogQueue {
            waiting: Vec::new(),
            grouped: Lsn(0),
            grouped_end: LogIndex(0),
            committed: LogIndex(0),
            durable: Lsn(0),
            sealed_at: Instant::default(),
            tails: VecDeque::new(),
            newest: recovered,
            group_bytes_max,
            flags: 0,
        }
    }

    /// Returns when to seal the batch even if a group is still being written.
    #[must_use]
    pub fn growth_ends(&self, node: &Node) -> Instant {
        let others_wait = node.raft().has_records() && !node.raft().membership().is_alone();
        if others_wait { self.sealed_at.after(GROWTH_MAX) } else { Instant::NEVER }
    }

    /// Seals the core's batch, unless it is empty or should still grow. If this returns true, the
    /// caller must deliver `out`.
    pub fn seal(&mut self, now: &Now, node: &mut Node, out: &mut Output) -> bool {
        let is_due = !self.is_writing() || self.growth_ends(node) <= now.monotonic;
        if !is_due || !node.raft().has_records() {
            return false;
        }
        node.seal(now, out);
        self.sealed_at = now.monotonic;
        true
    }

    /// Moves `records` into the queue. The vector keeps its capacity.
    pub fn push(&mut self, records: &mut Vec<(Lsn, Record)>) {
        for (lsn, record) in records.iter() {
            if let Record::TermVote { term, .. } = record {
                self.newest.term = *term;
            }
            self.newest.last = end_of(record).unwrap_or(self.newest.last);
            self.tails.push_back((*lsn, self.newest));
        }
        self.waiting.append(records);
    }

    /// Returns the next group to write, or `None` if one is in flight or the queue is empty.
    /// `committed` is the commit index.
    pub fn next_group(&mut self, committed: LogIndex) -> Option<Group> {
        if self.is_writing() || self.waiting.is_empty() {
            return None;
        }
        let records = take_group(&mut self.waiting, self.group_bytes_max);
        self.grouped = records.last().map_or(self.grouped, |(lsn, _)| *lsn);
        let end = records.iter().rev().find_map(|(_, record)| end_of(record));
        self.grouped_end = end.unwrap_or(self.grouped_end);
        let committed = match self.waiting.iter().any(|(_, record)| takes_back(record)) {
            // Until the queued truncation is written, the log holds other entries at the committed
            // indexes.
            true => LogIndex(0),
            // Later committed entries may still be queued, or in transit from the leader.
            false => committed.min(self.grouped_end),
        };
        Some(Group { records, committed })
    }

    /// Returns a new commit index, if the log has all of the node's records. A node that restarts
    /// without it would let a leader truncate committed entries, which only a leader from an old
    /// copy of the data does.
    #[inline]
    pub fn take_commit(&mut self, node: &Node) -> Option<LogIndex> {
        let log = node.raft().log();
        let is_due = log.committed() > self.committed && log.durable_lsn() == log.last_lsn();
        is_due.then(|| {
            self.committed = log.committed();
            self.committed
        })
    }

    /// Passes the log's status to the core. Returns the synced tail if it has advanced.
    pub fn on_status(&mut self, status: &LogStatus, node: &mut Node) -> Option<LogTail> {
        node.storage().mark_stored(status.durable, status.synced);
        if std::mem::replace(&mut self.flags, status.flag.0) != status.flag.0 {
            node.storage().flag_stored(status.flag.1);
        }
        node.storage().set_log_capacity(status.staged, status.room_bytes, status.next_segment);
        self.durable = status.durable;
        let mut newest = None;
        while let Some((_, tail)) = self.tails.pop_front_if(|(lsn, _)| *lsn <= status.synced) {
            newest = Some(tail);
        }
        newest
    }

    fn is_writing(&self) -> bool {
        self.durable < self.grouped
    }

    /// Whether records wait for the next group.
    #[must_use]
    pub fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether any record is queued or being written.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        self.is_writing() || self.has_waiting()
    }
}

/// Takes the first waiting records, up to `bytes_max` but at least one.
fn take_group(waiting: &mut Vec<(Lsn, Record)>, bytes_max: usize) -> Vec<(Lsn, Record)> {
    let mut bytes = 0;
    let fitting = waiting.iter().take_while(|(_, record)| {
        bytes += if let Record::Batch(batch) = record { batch.bytes().len() } else { 0 };
        bytes <= bytes_max
    });
    let count = fitting.count().max(1);
    let rest = waiting.split_off(count);
    std::mem::replace(waiting, rest)
}

fn takes_back(record: &Record) -> bool {
    matches!(record, Record::Truncate { .. } | Record::Install { .. })
}

/// Returns the last log index after this record, if the record sets it.
fn end_of(record: &Record) -> Option<LogIndex> {
    match record {
        Record::Batch(batch) => Some(batch.header().last_index()),
        Record::Truncate { end } | Record::Install { end } => Some(end.index),
        Record::TermVote { .. } => None,
    }
}

#[cfg(test)]
mod tests {
    use kvorum_core::LogEnd;
    use kvorum_protocol::{Batch, BatchBuilder, Command, LogTimeMs, Op};

    use super::*;

    const KIB: usize = 1 << 10;

    /// One entry with a value of `bytes`.
    fn batch(index: u64, bytes: usize) -> Batch {
        let mut builder = BatchBuilder::new(LogIndex(index));
        builder.push(&Command::new(Op::Set { key: b"k", value: &vec![b'x'; bytes] }));
        builder.seal(Term(1), LogTimeMs(1), 0).unwrap()
    }

    fn queue(records: impl IntoIterator<Item = Record>) -> LogQueue {
        let mut queue = LogQueue::after(LogTail::default(), 8 * KIB);
        queue.push(&mut (1..).map(Lsn).zip(records).collect());
        queue
    }

    /// All is written at once.
    fn next(queue: &mut LogQueue, committed: u64) -> Option<(usize, LogIndex)> {
        let group = queue.next_group(LogIndex(committed))?;
        assert!(queue.next_group(LogIndex(committed)).is_none(), "one group at a time");
        queue.durable = group.records.last().expect("no group is empty").0;
        Some((group.records.len(), group.committed))
    }

    #[test]
    fn a_backlog_is_written_in_several_groups_and_a_large_record_alone() {
        let sizes = (1..).zip([5, 2, 0, 20, 1, 1]);
        let batches = sizes.map(|(index, kib)| Record::Batch(batch(index, kib * KIB)));
        let mut queue = queue(batches);
        let groups: Vec<_> = std::iter::from_fn(|| next(&mut queue, 0)).collect();
        assert_eq!(groups.iter().map(|(count, _)| *count).collect::<Vec<_>>(), [3, 1, 2]);
        assert!(!queue.is_busy());
    }

    #[test]
    fn the_commit_index_of_a_group_is_limited_to_its_entries() {
        let first = batch(1, 1);
        let end = LogEnd::of(first.header());
        let mut queue = queue([
            Record::Batch(first),
            Record::Batch(batch(2, 5 * KIB)),
            Record::Batch(batch(3, 5 * KIB)),
            // Another leader's entries take the place of the last two.
            Record::Truncate { end },
            Record::Batch(batch(2, 5 * KIB)),
            Record::Batch(batch(3, 5 * KIB)),
        ]);
        assert_eq!(next(&mut queue, 3), Some((2, LogIndex(0))), "not these are decided");
        assert_eq!(next(&mut queue, 3), Some((2, LogIndex(1))), "nor is the third");
        assert_eq!(next(&mut queue, 3), Some((1, LogIndex(2))));
        assert_eq!(next(&mut queue, 3), Some((1, LogIndex(3))));
    }
}
