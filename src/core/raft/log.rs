//! The in-memory tail of the replicated log. Tracks which entries are open, being written, durable,
//! committed and applied.
//!
//! ```text
//! index 1         floor      applied     committed          end        open
//!    |--------------|-----------|------------|---------------|-----------|
//!     may be         applied     waiting to   another leader  this turn's
//!     compacted                  be applied   may replace it  writes, not
//!                                                             sealed yet
//! ```
//!
//! `durable` can be anywhere up to `end`. It lags `committed` when other members' disks are faster.
//! With `--fsync always`, an entry is durable once it is synced. Otherwise it is durable once the
//! kernel has it, so that it survives the process, and `synced` follows later.

use std::collections::VecDeque;

use kvorum_crash::inject_bug;
use kvorum_protocol::batch::{BATCH_HEADER_BYTES, MemoryLimit};
use kvorum_protocol::{Batch, BatchBuilder, BatchHeader, Command, LogIndex, LogTimeMs, Lsn, Term};

use crate::raft::capacity::{LogCapacity, NextSegment, RECORD_OVERHEAD_BYTES};
use crate::raft::outbox::Record;
use crate::raft::terms::Terms;

/// The log accepts no entries while more than this many bytes are committed but not applied.
const UNAPPLIED_BYTES_MAX: usize = 64 << 20;

/// The end of a log, which the next batch must continue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogEnd {
    /// Index of the last sealed entry; 0 when there is none.
    pub index: LogIndex,
    /// Its term.
    pub term: Term,
    /// Checksum of its batch.
    pub crc: u32,
    /// Its log time.
    pub time: LogTimeMs,
}

impl LogEnd {
    /// Returns the end of a log whose last batch has this header.
    pub fn of(header: &BatchHeader) -> LogEnd {
        LogEnd {
            index: header.last_index(),
            term: header.term,
            crc: header.crc,
            time: header.log_time,
        }
    }

    /// The last entry.
    #[must_use]
    pub fn id(&self) -> EntryId {
        EntryId { term: self.term, index: self.index }
    }

    /// Clears `former_end` once a repaired log has reached it again. This is permanent: entries
    /// that another leader truncates later were not committed.
    #[inline]
    pub fn reach(&self, former_end: &mut EntryId) {
        if self.id() >= *former_end {
            *former_end = EntryId::default();
        }
    }
}

/// The last entry of a log, ordered as in elections: by term, then index (Raft paper, section
/// 5.4.1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct EntryId {
    /// Its term.
    pub term: Term,
    /// Its index; 0 when there is no entry.
    pub index: LogIndex,
}

/// A batch that is written to the log but not known to be durable.
#[derive(Debug)]
struct Staged {
    lsn: Lsn,
    last_index: LogIndex,
    bytes: usize,
}

/// The log as recovered at startup.
#[derive(Debug, Default)]
pub struct LogStart {
    /// The last batch of the log.
    pub end: LogEnd,
    /// Position of the last record.
    pub last_lsn: Lsn,
    /// The last batch that is known to be committed. It has been applied.
    pub committed: LogEnd,
    /// The later batches, which another leader may replace.
    pub uncommitted: VecDeque<Batch>,
    /// The terms of all entries.
    pub terms: Terms,
    /// Entries up to here have been compacted into a snapshot.
    pub floor: LogIndex,
    /// The log's end before a repair truncated it; index 0 without a repair.
    pub former_end: EntryId,
}

/// The tail of the replicated log, with its durable, commit and applied indexes.
///
/// Invariants: `applied <= committed <= end`, `durable <= end`; `committed` and `durable` are ends
/// of batches, and no batch at or before `committed` is ever replaced.
#[derive(Debug)]
pub struct Log {
    /// Entries of this turn, not sealed yet.
    open: BatchBuilder,
    end: LogEnd,
    /// LSN of the next record of any kind. Never decreases, even on truncation.
    next_lsn: Lsn,
    /// Sealed batches that are not durable yet, in order. Truncated batches are removed, so that
    /// their sync never marks a replacement as durable.
    staged: VecDeque<Staged>,
    /// Sum of `bytes` of `staged`.
    staged_bytes: usize,
    durable_lsn: Lsn,
    durable: LogIndex,
    /// The record and the last index of each batch that is durable and not synced, in order.
    unsynced: VecDeque<(Lsn, LogIndex)>,
    synced_lsn: Lsn,
    synced: LogIndex,
    /// The last committed batch.
    committed: LogEnd,
    applied: LogIndex,
    /// The last batches of the log, without gaps: all unapplied ones, preceded by up to
    /// `kept_bytes_max` bytes of applied ones for slightly lagging members.
    tail: VecDeque<Batch>,
    /// How many batches of `tail` are applied as a whole.
    tail_applied: usize,
    /// Their bytes.
    kept_bytes: usize,
    kept_bytes_max: usize,
    /// Bytes of the batches after `committed`.
    uncommitted_bytes: usize,
    /// Bytes of the committed batches that are not applied as a whole.
    unapplied_bytes: usize,
    /// Position of the first entry of `tail[tail_applied]` that is not applied.
    apply_offset: usize,
    terms: Terms,
    /// Entries up to here may be gone from the disk; `floor <= committed`.
    floor: LogIndex,
    /// The log's end before a repair truncated it, until the log is durable up to there again. This
    /// node has voted and acknowledged entries on the basis of that end. Index 0 without a repair.
    former_end: EntryId,
    /// The record with which the log reached `former_end` again, until it is durable.
    regained_by: Option<Lsn>,
    /// The guaranteed free space on disk.
    pub(super) capacity: LogCapacity,
    /// A snapshot is due, and can only start once all committed entries are applied.
    is_snapshot_waiting: bool,
    /// The log has used up its share of the disk until the current snapshot advances.
    is_paused: bool,
    /// The log continues after a snapshot whose keys are not
    /// [loaded](crate::StorageEvents::loaded) yet.
    is_loading: bool,
    /// The injected bug, if any.
    #[cfg(feature = "seeded-bugs")]
    pub bug: Option<kvorum_crash::injected_bugs::Bug>,
}

impl Log {
    /// Creates the log from its recovered, durable contents. Up to `kept_bytes_max` bytes of
    /// applied batches stay in memory.
    pub(super) fn new(start: LogStart, kept_bytes_max: usize) -> Log {
        let LogStart { end, last_lsn, committed, uncommitted, terms, floor, former_end } = start;
        Log {
            open: BatchBuilder::new(end.index.next()),
            end,
            next_lsn: last_lsn.next(),
            staged: VecDeque::new(),
            staged_bytes: 0,
            durable_lsn: last_lsn,
            durable: end.index,
            unsynced: VecDeque::new(),
            synced_lsn: last_lsn,
            synced: end.index,
            applied: committed.index,
            committed,
            uncommitted_bytes: uncommitted.iter().map(|batch| batch.bytes().len()).sum(),
            tail: uncommitted,
            tail_applied: 0,
            kept_bytes: 0,
            unapplied_bytes: 0,
            kept_bytes_max,
            apply_offset: BATCH_HEADER_BYTES,
            terms,
            floor,
            former_end,
            regained_by: None,
            capacity: LogCapacity::new(0),
            is_snapshot_waiting: false,
            is_paused: false,
            is_loading: false,
            #[cfg(feature = "seeded-bugs")]
            bug: None,
        }
    }

    // Growing and shrinking

    /// Adds a command to the open batch.
    #[inline(always)]
    pub fn push(&mut self, command: &Command<'_>) -> LogIndex {
        self.open.push(command)
    }

    /// Removes and returns the open batch, which has been neither written nor sent.
    pub(super) fn take_open(&mut self, term: Term) -> Option<Batch> {
        let open = self.open.seal(term, self.end.time, self.end.crc);
        self.discard_open();
        open
    }

    fn discard_open(&mut self) {
        self.open = BatchBuilder::new(self.end.index.next());
    }

    /// Records the memory limit for the entries of the open batch.
    pub fn set_memory_limit(&mut self, limit: MemoryLimit) {
        self.open.set_memory_limit(limit);
    }

    /// Seals the open batch, if it holds anything, into a record for the disk.
    pub(super) fn seal(&mut self, term: Term, time: LogTimeMs) -> Option<(Lsn, Record)> {
        let batch = self.open.seal(term, time, self.end.crc)?;
        Some(self.stage(batch))
    }

    /// Appends a [gap](Batch::is_gap). It keeps the log time, so that it changes nothing but the
    /// index.
    ///
    /// # Panics
    /// If the open batch has entries.
    pub(super) fn skip(&mut self, term: Term, count: u32) -> (Lsn, Record) {
        self.open.skip(count);
        self.seal(term, self.end.time).expect("the batch has indexes")
    }

    /// Appends a batch received from the leader.
    ///
    /// # Errors
    /// The reason why the batch does not continue this log, which is left unchanged.
    pub(super) fn append(&mut self, batch: Batch) -> Result<(Lsn, Record), &'static str> {
        let header = batch.header();
        if header.first_index != self.end.index.next() {
            return Err("a batch does not start at the end of the log");
        }
        if header.prev_crc != self.end.crc {
            return Err("a batch does not follow this log's last batch");
        }
        if header.term < self.end.term {
            return Err("a batch is older than the one before it");
        }
        let staged = self.stage(batch);
        self.discard_open();
        Ok(staged)
    }

    fn stage(&mut self, batch: Batch) -> (Lsn, Record) {
        self.end = LogEnd::of(batch.header());
        self.terms.push_batch(batch.header(), batch.is_gap());
        let lsn = self.take_lsn();
        if self.former_end > EntryId::default() && !self.lacks_former_end() {
            self.regained_by.get_or_insert(lsn);
        }
        let bytes = batch.bytes().len();
        self.staged.push_back(Staged { lsn, last_index: self.end.index, bytes });
        self.staged_bytes += bytes;
        self.uncommitted_bytes += bytes;
        self.tail.push_back(batch.clone());
        (lsn, Record::Batch(batch))
    }

    /// Removes the batch that starts at `first` and all later ones.
    ///
    /// # Panics
    /// When it is committed, or no batch starts there.
    pub(super) fn truncate(&mut self, first: LogIndex) -> (Lsn, Record) {
        assert!(first > self.committed.index, "what is committed is never taken back");
        let at = self.position(first).expect("uncommitted entries are in memory");
        assert_eq!(self.tail[at].header().first_index, first, "a log is cut between batches");
        let before = at.checked_sub(1).map(|before| LogEnd::of(self.tail[before].header()));
        self.end = before.unwrap_or(self.committed);
        for batch in self.tail.drain(at..) {
            self.uncommitted_bytes -= batch.bytes().len();
        }
        while let Some(staged) = self.staged.pop_back_if(|last| last.last_index > self.end.index) {
            self.staged_bytes -= staged.bytes;
        }
        let durable = self.durable.min(self.end.index);
        inject_bug!(self, DurableMarkSurvivesTruncation, durable = self.durable);
        self.durable = durable;
        while self.unsynced.pop_back_if(|(_, last)| *last > self.end.index).is_some() {}
        let synced = self.synced.min(self.end.index);
        inject_bug!(self, DurableMarkSurvivesTruncation, synced = self.synced);
        self.synced = synced;
        self.terms.truncate(self.end.index);
        self.discard_open();
        (self.take_lsn(), Record::Truncate { end: self.end })
    }

    /// Replaces all entries with a durable snapshot, whose last batch is committed and not in this
    /// log.
    ///
    /// # Panics
    /// When that would discard committed or matching entries.
    pub(super) fn install(&mut self, end: LogEnd, terms: Terms) -> (Lsn, Record) {
        assert!(end.index > self.committed.index, "what is committed is never taken back");
        assert_ne!(self.terms.term_at(end.index), Some(end.term), "it is in the log");
        self.staged.clear();
        self.unsynced.clear();
        self.tail.clear();
        self.unapplied_bytes = 0;
        self.staged_bytes = 0;
        self.uncommitted_bytes = 0;
        self.kept_bytes = 0;
        self.tail_applied = 0;
        self.apply_offset = BATCH_HEADER_BYTES;
        self.end = end;
        self.committed = end;
        self.terms = terms;
        self.end.reach(&mut self.former_end);
        self.durable = end.index;
        self.applied = end.index;
        self.floor = end.index;
        self.synced = end.index;
        self.discard_open();
        (self.take_lsn(), Record::Install { end })
    }

    /// Allows entries up to `index` to be dropped from the disk.
    pub(super) fn raise_floor(&mut self, index: LogIndex) {
        self.floor = self.floor.max(index.min(self.committed.index));
    }

    /// Allocates an LSN for a record that is not a batch.
    pub(super) fn take_lsn(&mut self) -> Lsn {
        let lsn = self.next_lsn;
        self.next_lsn = lsn.next();
        lsn
    }

    // Progress

    /// Sets how many bytes of applied batches stay in memory.
    pub(super) fn set_kept_bytes_max(&mut self, bytes: usize) {
        self.kept_bytes_max = bytes;
    }

    /// Marks all records up to `upto` as durable and synced.
    pub fn mark_durable(&mut self, upto: Lsn) {
        self.mark_stored(upto, upto);
    }

    /// Marks all records up to `upto` as durable, and those up to `synced` as synced.
    pub fn mark_stored(&mut self, upto: Lsn, synced: Lsn) {
        assert!((self.synced_lsn..=upto).contains(&synced), "a sync covers written records");
        assert!(upto < self.next_lsn, "durable {upto}, but only {} was given out", self.next_lsn);
        assert!(upto >= self.durable_lsn, "durable positions never go back");
        self.durable_lsn = upto;
        self.synced_lsn = synced;
        while let Some((_, last)) = self.unsynced.pop_front_if(|(lsn, _)| *lsn <= synced) {
            self.synced = last;
        }
        while let Some(staged) = self.staged.pop_front_if(|staged| staged.lsn <= upto) {
            self.durable = staged.last_index;
            self.staged_bytes -= staged.bytes;
            match staged.lsn <= synced {
                true => self.synced = staged.last_index,
                false => self.unsynced.push_back((staged.lsn, staged.last_index)),
            }
        }
        // Until this record is synced, other members rely on entries that only `former_end`
        // represents.
        if self.regained_by.take_if(|lsn| *lsn <= synced).is_some() {
            self.former_end = EntryId::default();
        }
    }

    /// Commits the entries up to `index`. Leaders commit whole batches; if a message that passed
    /// all checksums points into a batch anyway, only the earlier batches are committed.
    pub(super) fn commit(&mut self, index: LogIndex) {
        assert!(index > self.committed.index, "the commit index never goes back");
        assert!(index <= self.end.index, "only sealed entries are ever committed");
        let first = self.position(self.committed.index.next()).expect("it is in the log");
        for batch in self.tail.range(first..) {
            if batch.header().last_index() > index {
                break;
            }
            self.committed = LogEnd::of(batch.header());
            self.unapplied_bytes += batch.bytes().len();
            self.uncommitted_bytes -= batch.bytes().len();
        }
    }

    /// Returns the batch that contains the next entry to apply, and the entry's offset in it.
    pub fn next_to_apply(&self) -> Option<(Batch, usize)> {
        if self.applied == self.committed.index {
            return None;
        }
        let batch = self.tail.get(self.tail_applied).expect("unapplied entries are in memory");
        Some((batch.clone(), self.apply_offset))
    }

    /// Marks entry `index`, which ends at `offset` in its batch, as applied.
    #[inline(always)]
    pub fn mark_applied(&mut self, index: LogIndex, offset: usize) {
        assert!(index <= self.committed.index && index == self.applied.next());
        self.applied = index;
        self.apply_offset = offset;
        let batch = self.tail.get(self.tail_applied).expect("the entry came from it");
        if index == batch.header().last_index() {
            self.kept_bytes += batch.bytes().len();
            self.unapplied_bytes -= batch.bytes().len();
            self.tail_applied += 1;
            self.apply_offset = BATCH_HEADER_BYTES;
            self.drop_surplus();
        }
    }

    /// Marks the gap that ends at `last` as applied.
    pub fn pass_gap(&mut self, last: LogIndex) {
        self.applied = LogIndex(last.0 - 1);
        self.mark_applied(last, BATCH_HEADER_BYTES);
    }

    /// Drops applied batches beyond the cache limit. Batches that are not durable stay, because
    /// they cannot be read back from the disk.
    fn drop_surplus(&mut self) {
        while self.kept_bytes > self.kept_bytes_max && self.tail_applied > 0 {
            let durable = self.durable;
            let Some(batch) =
                self.tail.pop_front_if(|batch| batch.header().last_index() <= durable)
            else {
                return;
            };
            self.kept_bytes -= batch.bytes().len();
            self.tail_applied -= 1;
        }
    }

    /// Records whether a snapshot waits for the committed entries to be applied.
    pub(crate) fn set_snapshot_waiting(&mut self, is_waiting: bool) {
        self.is_snapshot_waiting = is_waiting;
    }

    /// Stops applying until the state of an installed snapshot is loaded.
    pub(crate) fn begin_loading(&mut self) {
        self.is_loading = true;
        self.is_snapshot_waiting = false;
    }

    /// Continues applying on the loaded state.
    pub(crate) fn end_loading(&mut self) {
        assert!(std::mem::take(&mut self.is_loading), "a snapshot was installed");
    }

    /// Whether the state of an installed snapshot is being loaded.
    #[inline]
    pub(crate) fn is_loading(&self) -> bool {
        self.is_loading
    }

    // Capacity

    /// Returns the guaranteed free space on disk.
    #[inline]
    pub fn capacity(&self) -> &LogCapacity {
        &self.capacity
    }

    /// See [`LogCapacity::request`].
    #[inline]
    pub(crate) fn request_capacity(&mut self, batch_bytes: usize) -> bool {
        self.capacity.request(batch_bytes)
    }

    /// See [`LogCapacity::take_wanted`].
    pub(crate) fn take_wanted_capacity(&mut self) -> Option<usize> {
        self.capacity.take_wanted()
    }

    /// Reports the guaranteed log capacity after the record at `written`, including the next
    /// segment if it is ready.
    pub fn set_capacity(&mut self, written: Lsn, bytes: u64, next: NextSegment) {
        let unseen_bytes = self.staged_bytes_after(written, RECORD_OVERHEAD_BYTES);
        self.capacity.set(bytes, unseen_bytes, next);
    }

    /// Sets whether new entries wait, so that the log leaves the disk to the current snapshot.
    #[inline]
    pub fn set_paused(&mut self, is_paused: bool) {
        self.is_paused = is_paused;
    }

    /// Whether the log waits for the current snapshot.
    #[inline]
    pub(crate) fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// Whether the state or a snapshot has to catch up before the log takes further entries.
    #[inline]
    pub(crate) fn awaits_apply_or_snapshot(&self) -> bool {
        self.is_paused
            || self.unapplied_bytes()
                > if self.is_snapshot_waiting { 0 } else { UNAPPLIED_BYTES_MAX }
    }

    // Lookups

    /// Returns the position in `tail` of the batch that contains `index`.
    fn position(&self, index: LogIndex) -> Option<usize> {
        // Most lookups are for the last batches, and a binary search misses the cache at each step.
        const RECENT_BATCHES: usize = 4;
        let has_begun = |batch: &Batch| batch.header().first_index <= index;
        let after = match self.tail.iter().rev().take(RECENT_BATCHES).position(has_begun) {
            Some(later) => self.tail.len() - later,
            None => self.tail.partition_point(has_begun),
        };
        let at = after.checked_sub(1)?;
        (self.tail[at].header().last_index() >= index).then_some(at)
    }

    /// The batch that holds an entry, if it is in memory.
    pub fn batch_with(&self, index: LogIndex) -> Option<&Batch> {
        self.position(index).map(|at| &self.tail[at])
    }

    /// Returns the checksum of the batch that holds an entry, if that is known without the disk.
    pub fn crc_at(&self, index: LogIndex) -> Option<u32> {
        let own = self.batch_with(index).map(|batch| batch.header().crc);
        own.or_else(|| self.batch_with(index.next()).map(|next| next.header().prev_crc))
            .or((index == self.committed.index).then_some(self.committed.crc))
    }

    /// The batches in memory from the one that holds `index` on; none when it is not in memory.
    pub fn batches_from(&self, index: LogIndex) -> impl Iterator<Item = &Batch> {
        let start = self.position(index).unwrap_or(self.tail.len());
        self.tail.range(start..)
    }

    /// Returns the first index in memory, or the index after the end if there is none.
    pub fn first_in_memory(&self) -> LogIndex {
        let first = self.tail.front().map(|batch| batch.header().first_index);
        first.unwrap_or(self.end.index.next())
    }

    /// Entries up to here may be gone from the disk.
    pub fn floor(&self) -> LogIndex {
        self.floor
    }

    /// Whether the log is still missing entries that a repair truncated.
    ///
    /// Once the log ends at or after its former end, in election order, it contains every committed
    /// entry that it ever held: a committed entry is in the log of every leader of its term or a
    /// later one (leader completeness), and this log matches that of the leader that created its
    /// last entry (log matching).
    #[must_use]
    pub fn lacks_former_end(&self) -> bool {
        self.end.id() < self.former_end
    }

    /// Returns the last entry for comparisons in elections: the later of the current and the
    /// pre-repair end. Lost entries may be committed, so this node must not vote for a candidate
    /// without them.
    #[must_use]
    pub fn claim(&self) -> EntryId {
        self.end.id().max(self.former_end)
    }

    /// Returns the last entry that was ever durable here and on which other members may rely.
    #[must_use]
    pub fn durable_claim(&self) -> EntryId {
        self.claim_at(self.durable)
    }

    fn claim_at(&self, index: LogIndex) -> EntryId {
        let term = self.terms.term_at(index).expect("durable entries are in the log");
        EntryId { term, index }.max(self.former_end)
    }

    /// Returns the end of the last committed batch.
    pub fn committed_end(&self) -> LogEnd {
        self.committed
    }

    /// The terms of the entries.
    pub fn terms(&self) -> &Terms {
        &self.terms
    }

    /// Returns the end of the last sealed batch.
    pub fn end(&self) -> &LogEnd {
        &self.end
    }

    /// The index that the next command pushed gets.
    pub fn next_index(&self) -> LogIndex {
        self.open.next_index()
    }

    /// Entries in the open batch.
    #[inline]
    pub fn open_entries(&self) -> usize {
        self.open.count() as usize
    }

    /// Bytes in the open batch.
    #[inline]
    pub fn open_bytes(&self) -> usize {
        self.open.len()
    }

    /// Bytes sealed but not durable.
    #[inline]
    pub fn staged_bytes(&self) -> usize {
        self.staged_bytes
    }

    /// Bytes sealed but not committed.
    #[inline]
    pub fn uncommitted_bytes(&self) -> usize {
        self.uncommitted_bytes
    }

    /// Bytes committed but not applied.
    #[inline]
    pub fn unapplied_bytes(&self) -> usize {
        self.unapplied_bytes
    }

    /// Bytes of all entries that are kept in memory.
    pub fn memory_bytes(&self) -> usize {
        self.open.len() + self.kept_bytes + self.unapplied_bytes + self.uncommitted_bytes
    }

    /// Returns the size of the non-durable batches after `lsn`, adding `overhead` for each.
    pub fn staged_bytes_after(&self, lsn: Lsn, overhead: u64) -> u64 {
        let after = self.staged.iter().rev().take_while(|staged| staged.lsn > lsn);
        after.map(|staged| staged.bytes as u64 + overhead).sum()
    }

    /// Position of the last record that is durable.
    pub fn durable_lsn(&self) -> Lsn {
        self.durable_lsn
    }

    /// Index of the last durable entry: the end of a batch.
    pub fn durable(&self) -> LogIndex {
        self.durable
    }

    /// Position of the last record, durable or not.
    pub fn last_lsn(&self) -> Lsn {
        Lsn(self.next_lsn.0 - 1)
    }

    /// Position of the last record that is synced.
    pub fn synced_lsn(&self) -> Lsn {
        self.synced_lsn
    }

    /// Index of the last synced entry: the end of a batch.
    pub fn synced(&self) -> LogIndex {
        self.synced
    }

    /// Index of the last committed entry: the end of a batch.
    #[inline]
    pub fn committed(&self) -> LogIndex {
        self.committed.index
    }

    /// Index of the last applied entry.
    #[inline]
    pub fn applied(&self) -> LogIndex {
        self.applied
    }

    /// Returns the last index held before a repair, or 0 once it is durable again. Other members
    /// may rely on all entries up to it.
    #[must_use]
    pub fn lost_until(&self) -> LogIndex {
        let claim = self.claim_at(self.synced);
        if claim.index == self.synced { LogIndex(0) } else { claim.index }
    }

    /// Returns the first index of each term among the committed entries that are not compacted.
    #[must_use]
    pub fn committed_terms(&self) -> Vec<(LogIndex, Term)> {
        self.terms().between(self.floor(), self.committed().next())
    }
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::Op;

    use super::*;

    /// Quorum reads ask for the last durable entry, also while what a repair has cut off is written
    /// again.
    #[test]
    fn a_former_end_is_claimed_until_the_log_reaches_it_durably() {
        let former_end = EntryId { term: Term(1), index: LogIndex(2) };
        let mut log = Log::new(LogStart { former_end, ..LogStart::default() }, 0);
        for index in 1..=2 {
            log.push(&Command::new(Op::Noop));
            let (lsn, _) = log.seal(Term(1), LogTimeMs(index)).expect("an entry is open");
            assert_eq!(log.durable_claim(), former_end);
            log.mark_durable(lsn);
        }
        assert!(!log.lacks_former_end());
        log.truncate(LogIndex(2));
        assert_eq!(log.durable_claim().index, LogIndex(1), "that is over for good");
    }
}
