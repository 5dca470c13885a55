//! The contents of a log, reconstructed from its records.

use kvorum_core::{EntryId, LogEnd, Record, Recovery, ReplayError};
use kvorum_protocol::{Batch, BatchHeader, LogIndex, Lsn, MemberList, NodeId, Op, Term};
use kvorum_storage::LogTail;
use kvorum_storage::wal::{LogState, RecordView, RecoverySink};

/// The replicated log, the term and the vote that a sequence of records adds up to.
#[derive(Clone, Default)]
pub struct LogImage {
    /// The last batch that a snapshot covers; index 0 without one.
    pub base: LogEnd,
    /// In order, without gaps.
    batches: Vec<Batch>,
    /// The member lists in it, by their indexes.
    lists: Vec<(LogIndex, MemberList)>,
    pub term: Term,
    pub voted_for: Option<NodeId>,
    /// Where it ended before a repair; index 0 without one.
    pub former_end: EntryId,
    /// Batches that were durable once, and are not in the log any more because of a repair.
    pub lost: Vec<Batch>,
    /// Position of the last record.
    pub lsn: Lsn,
    /// The index of a durable snapshot whose record is pending. Entries before that record are
    /// void.
    awaits_install: Option<LogIndex>,
    /// The last entry of the log that this snapshot takes the place of.
    replaced: EntryId,
}

impl LogImage {
    /// Applies the next record, and returns the batches that it truncates.
    pub fn apply(&mut self, lsn: Lsn, record: &Record) -> Vec<Batch> {
        assert_eq!(lsn, self.lsn.next(), "records come in order");
        self.lsn = lsn;
        match record {
            Record::Batch(_) | Record::Truncate { .. } if self.awaits_install.is_some() => {}
            Record::Batch(batch) => {
                assert_eq!(batch.header().first_index, self.end().next(), "no gap in the log");
                self.batches.push(batch.clone());
                self.lists.extend(list_in(batch).map(|list| (batch.header().first_index, list)));
            }
            Record::TermVote { term, voted_for } => {
                (self.term, self.voted_for) = (*term, *voted_for);
            }
            Record::Truncate { end } => {
                self.lists.retain(|(index, _)| *index <= end.index);
                if end.index < self.base.index {
                    self.base = *end;
                }
                let kept = self.batches.partition_point(|b| b.header().last_index() <= end.index);
                return self.batches.split_off(kept);
            }
            // The observer has already called `install`.
            Record::Install { end } => {
                // The record may belong to an earlier snapshot.
                self.awaits_install = self.awaits_install.filter(|index| *index != end.index);
            }
        }
        Vec::new()
    }

    /// Applies the record of a repair.
    pub fn repaired(&mut self, lsn: Lsn, state: &LogState) {
        assert_eq!(lsn, self.lsn.next(), "records come in order");
        self.lsn = lsn;
        (self.term, self.voted_for) = (state.term, state.voted_for);
        self.former_end = state.former_end;
    }

    /// Records and returns the batches of `before` that a repair has dropped.
    pub fn loses(&mut self, before: &LogImage) -> Vec<Batch> {
        let is_lost = |batch: &&Batch| !self.holds(batch.header());
        let lost: Vec<Batch> = before.batches.iter().filter(is_lost).cloned().collect();
        self.lost.clone_from(&before.lost);
        self.lost.extend_from_slice(&lost);
        lost
    }

    /// Whether it is still shorter than before a repair.
    pub fn lacks_former_end(&self) -> bool {
        self.last() < self.former_end
    }

    /// Returns the last batch after the snapshot.
    pub fn last_batch(&self) -> Option<&Batch> {
        self.batches.last()
    }

    /// The last entry.
    pub fn last(&self) -> EntryId {
        let last = self.batches.last().map(|batch| LogEnd::of(batch.header()));
        last.unwrap_or(self.base).id()
    }

    /// Whether it ended with this entry until a snapshot replaced it in this turn. Messages from
    /// earlier in the turn still name that entry.
    pub fn has_just_ended_with(&self, last: EntryId) -> bool {
        self.awaits_install.is_some() && self.replaced == last
    }

    /// Whether this snapshot follows one whose record was never written.
    pub fn is_overtaken_by(&self, snapshot: &LogEnd) -> bool {
        self.awaits_install.is_some_and(|index| index < snapshot.index)
    }

    /// The last member list in it.
    pub fn list(&self) -> Option<&(LogIndex, MemberList)> {
        self.lists.last()
    }

    /// Replaces the log with a snapshot that covers the batches `committed`. Returns the discarded
    /// batches.
    pub fn install(&mut self, end: &LogEnd, committed: Vec<Batch>) -> Vec<Batch> {
        let goes_through = |image: &LogImage| {
            let last = image.batch_at(end.index).map(|batch| LogEnd::of(batch.header()));
            image.base == *end || last == Some(*end)
        };
        let lists_in = |batches: &[Batch]| -> Vec<(LogIndex, MemberList)> {
            let all = batches.iter();
            all.filter_map(|b| Some((b.header().first_index, list_in(b)?))).collect()
        };
        self.lists = lists_in(&committed);
        let old = std::mem::replace(&mut self.batches, committed);
        let kept = LogImage { batches: old, base: self.base, ..LogImage::default() };
        self.base = LogEnd::default();
        if goes_through(&kept) {
            let after = kept.batches.partition_point(|b| b.header().last_index() <= end.index);
            self.batches.extend_from_slice(&kept.batches[after..]);
            self.lists.extend(lists_in(&kept.batches[after..]));
            return Vec::new();
        }
        (self.awaits_install, self.replaced) = (Some(end.index), kept.last());
        let is_void = |batch: &Batch| !self.holds(batch.header());
        kept.batches.into_iter().filter(is_void).collect()
    }

    /// Index of the last entry.
    pub fn end(&self) -> LogIndex {
        self.batches.last().map_or(self.base.index, |batch| batch.header().last_index())
    }

    /// Whether it has this tail. While a snapshot's record is pending, only the term is compared.
    pub fn ends_like(&self, tail: &LogTail) -> bool {
        self.term == tail.term && (self.awaits_install.is_some() || self.end() == tail.last)
    }

    /// Bytes of the batches that go beyond `index`.
    pub fn bytes_after(&self, index: LogIndex) -> u64 {
        let after = self.batches.iter().filter(|batch| batch.header().last_index() > index);
        after.map(|batch| batch.bytes().len() as u64).sum()
    }

    /// The batch that holds the entry at `index`.
    pub fn batch_at(&self, index: LogIndex) -> Option<&Batch> {
        let at = self.batches.partition_point(|batch| batch.header().last_index() < index);
        self.batches.get(at).filter(|batch| batch.header().first_index <= index)
    }

    /// Whether it holds this batch, and so everything before it: the checksums form a chain.
    pub fn holds(&self, header: &BatchHeader) -> bool {
        self.batch_at(header.first_index).is_some_and(|batch| batch.header() == header)
    }

    /// Whether it holds this batch or has lost it in a repair, which is equivalent for votes.
    pub fn has_held(&self, header: &BatchHeader) -> bool {
        self.holds(header) || self.lost.iter().any(|batch| batch.header() == header)
    }

    /// The batches from the one that holds `from` on, up to the one before `end`.
    pub fn range(&self, from: LogIndex, end: LogIndex) -> &[Batch] {
        let first = self.batches.partition_point(|batch| batch.header().last_index() < from);
        let after = self.batches.partition_point(|batch| batch.header().first_index < end);
        &self.batches[first..after.max(first)]
    }
}

/// The member list that a batch brings: always as its only entry.
pub fn list_in(batch: &Batch) -> Option<MemberList> {
    let first = batch.entries().next().filter(|_| batch.header().count == 1)?;
    match first.1.op {
        Op::Membership(bytes) => Some(MemberList::decode(bytes).expect("a core has made it")),
        _ => None,
    }
}

/// Recovers a node, and builds an image of its log.
pub struct Observed {
    pub recovery: Recovery,
    pub image: LogImage,
}

impl RecoverySink for Observed {
    fn start(&mut self, lsn: Lsn, state: &LogState) {
        (self.image.lsn, self.image.base) = (lsn, state.end);
        (self.image.term, self.image.voted_for) = (state.term, state.voted_for);
        self.image.former_end = state.former_end;
        RecoverySink::start(&mut self.recovery, lsn, state);
    }

    fn mark(&mut self, commit: LogIndex) {
        self.recovery.committed(commit);
    }

    fn record(
        &mut self,
        lsn: Lsn,
        commit: LogIndex,
        record: &RecordView<'_>,
    ) -> Result<(), ReplayError> {
        let owned = match record {
            RecordView::Batch { bytes, .. } => {
                Record::Batch(Batch::decode(bytes.to_vec().into()).expect("the log has checked it"))
            }
            RecordView::TermVote { term, voted_for } => {
                Record::TermVote { term: *term, voted_for: *voted_for }
            }
            RecordView::Truncate { end } => Record::Truncate { end: *end },
            RecordView::Install { end } => {
                // The observer adds the batches that the snapshot covers.
                self.image.base = *end;
                self.image.batches.clear();
                Record::Install { end: *end }
            }
            RecordView::Repair { state } => {
                self.image.repaired(lsn, state);
                return RecoverySink::record(&mut self.recovery, lsn, commit, record);
            }
            RecordView::State { .. } | RecordView::Mark => unreachable!("the log skips marks"),
        };
        self.image.apply(lsn, &owned);
        RecoverySink::record(&mut self.recovery, lsn, commit, record)
    }

    fn progress(&mut self, _done_bytes: u64, _total_bytes: u64) {}
}
