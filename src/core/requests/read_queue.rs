//! Reads that wait until the state has reached an index.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use kvorum_commands::likely_element;
use kvorum_protocol::command::{Call, Transaction};
use kvorum_protocol::{KeyList, LogIndex, Read};
use kvorum_state::store::{HashSecret, KeyHash, Table};

use crate::output::{Replies, ReplyTo};
use crate::raft::Condition;
use crate::refusal::Refusal;
use crate::requests::forwarding::UnansweredRead;
use crate::time::Instant;

/// A read that may be answered once its index is applied, from exactly that state.
#[derive(Debug)]
pub struct PendingRead {
    /// The destination of the reply.
    pub to: ReplyTo,
    /// The read.
    pub read: OwnedRead,
    /// The hash of its first key, if that is known.
    pub hash: Option<KeyHash>,
    /// The leadership confirmation that the read also needs, if any.
    pub condition: Option<Condition>,
    /// The entry that it must see, besides those that the condition has as announced.
    pub after: LogIndex,
    /// Whether announced entries were unapplied at its arrival, so that their TTLs were unknown.
    pub follows_announced: bool,
    /// When the read times out.
    pub deadline: Instant,
    /// The index of the first entry that was appended after the read arrived.
    pub arrival: LogIndex,
}

/// A [`Read`] that outlives the buffer it was read from.
#[derive(Debug)]
pub struct OwnedRead {
    kind: ReadKind,
    keys: Box<[u8]>,
}

/// The variant of a [`Read`].
#[derive(Clone, Copy, Debug)]
pub enum ReadKind {
    Get,
    GetMany,
    Exists,
    Length,
    Call,
    Transaction,
}

impl OwnedRead {
    /// Copies the keys.
    #[inline]
    pub fn new(read: &Read<'_>) -> OwnedRead {
        let (kind, keys) = OwnedRead::parts(read);
        OwnedRead::from_parts(kind, keys)
    }

    /// Copies a read from its [`parts`](OwnedRead::parts).
    pub fn from_parts(kind: ReadKind, keys: &[u8]) -> OwnedRead {
        OwnedRead { kind, keys: keys.into() }
    }

    /// Returns the variant and the bytes of a read.
    #[inline]
    pub fn parts<'a>(read: &Read<'a>) -> (ReadKind, &'a [u8]) {
        match *read {
            Read::Get(key) => (ReadKind::Get, key),
            Read::GetMany(keys) => (ReadKind::GetMany, keys.as_bytes()),
            Read::Exists(keys) => (ReadKind::Exists, keys.as_bytes()),
            Read::Length(key) => (ReadKind::Length, key),
            Read::Call(call) => (ReadKind::Call, call.as_bytes()),
            Read::Transaction(transaction) => (ReadKind::Transaction, transaction.as_bytes()),
        }
    }

    /// Bytes of the keys.
    pub fn key_bytes(&self) -> usize {
        self.keys.len()
    }

    /// Returns its command, unless it is one of the binary protocol's own.
    #[inline]
    fn call(&self) -> Option<Call<'_>> {
        matches!(self.kind, ReadKind::Call).then(|| Call::trusted(&self.keys))
    }

    /// Returns the key of a GET, or the first argument of a command.
    pub(super) fn first_key(&self) -> Option<&[u8]> {
        match self.kind {
            ReadKind::Get => Some(&self.keys),
            _ => self.call()?.iter().nth(1),
        }
    }

    /// Returns the borrowed form of the read.
    #[inline]
    pub fn borrow(&self) -> Read<'_> {
        let list =
            || KeyList::decode_for_read(&self.keys).expect("it was a list when it was stored");
        match self.kind {
            ReadKind::Get => Read::Get(&self.keys),
            ReadKind::GetMany => Read::GetMany(list()),
            ReadKind::Exists => Read::Exists(list()),
            ReadKind::Length => Read::Length(&self.keys),
            ReadKind::Call => Read::Call(Call::trusted(&self.keys)),
            ReadKind::Transaction => Read::Transaction(Transaction::trusted(&self.keys)),
        }
    }
}

/// Minimum interval between scans for timed-out requests, and so the maximum delay of a timeout.
pub const SCAN_INTERVAL: Duration = Duration::from_millis(10);

/// Schedules scans for timed-out requests. Scans are slow and deadlines may be dense, so not every
/// deadline gets its own scan.
#[derive(Debug)]
pub struct TimeoutScan {
    /// At most `SCAN_INTERVAL` after the earliest deadline.
    at: Instant,
}

impl Default for TimeoutScan {
    fn default() -> TimeoutScan {
        TimeoutScan { at: Instant::NEVER }
    }
}

impl TimeoutScan {
    /// Registers a deadline.
    #[inline]
    pub fn note(&mut self, deadline: Instant) {
        self.at = self.at.min(deadline);
    }

    /// Returns the time of the next scan.
    pub fn deadline(&self) -> Instant {
        self.at
    }

    /// Schedules the next scan, given the earliest deadline that remains.
    pub fn again(&mut self, earliest: Instant, now: Instant) {
        self.at = earliest.max(now.after(SCAN_INTERVAL));
        if earliest == Instant::NEVER {
            self.at = Instant::NEVER;
        }
    }
}

/// The number of reads whose keys are prefetched together.
pub(super) const PREFETCHED_READS: usize = 16;

/// Prefetches the keys and elements of reads, which have left the CPU cache since their arrival.
#[inline]
pub(super) fn prefetch_reads<'a>(
    table: &Table,
    reads: impl Iterator<Item = (&'a OwnedRead, Option<KeyHash>)> + Clone,
) {
    let reads = reads.filter_map(|(read, hash)| {
        // The hash is only a hint, so it may ignore `SWAPDB`.
        let call = read.call();
        Some((hash?.in_database(call.map_or(0, |it| it.database())), call))
    });
    table.prefetch_all(reads.clone().map(|(hash, _)| hash));
    let calls = reads.filter_map(|(hash, call)| Some((hash, call.filter(|it| it.len() > 2)?)));
    table.prefetch_elements(calls.filter_map(|(hash, it)| Some((hash, likely_element(it)?))));
}

/// The capacity that a short queue retains.
const KEPT_READS: usize = 4096;

/// Reads that wait for an index.
#[derive(Debug, Default)]
pub struct PendingReads {
    /// The reads that have arrived in the order of their indexes, as those of pipelines do.
    ordered: VecDeque<(LogIndex, PendingRead)>,
    /// How many of the first of them have been prefetched.
    prefetched: usize,
    /// The other reads, by index and by arrival.
    others: BTreeMap<(LogIndex, u64), PendingRead>,
    arrivals: u64,
    /// The secret of their hashes.
    secret: Option<HashSecret>,
    /// Bytes of the keys that they ask for.
    key_bytes: usize,
    scan: TimeoutScan,
}

impl PendingReads {
    /// Queues a read until `index` is applied.
    #[inline(always)]
    pub fn push(&mut self, index: LogIndex, read: PendingRead) {
        self.scan.note(read.deadline);
        self.key_bytes += read.read.key_bytes();
        match self.ordered.back().is_none_or(|(last, _)| *last <= index) {
            true => self.ordered.push_back((index, read)),
            false => self.push_other(index, read),
        }
    }

    #[cold]
    fn push_other(&mut self, index: LogIndex, read: PendingRead) {
        self.arrivals += 1;
        self.others.insert((index, self.arrivals), read);
    }

    /// Drops the hashes of the reads if the table has another secret now. Call this before a read
    /// with a hash is added or taken.
    #[inline(always)]
    pub fn use_secret(&mut self, secret: HashSecret) {
        if self.secret != Some(secret) {
            self.change_secret(secret);
        }
    }

    #[cold]
    fn change_secret(&mut self, secret: HashSecret) {
        self.secret = Some(secret);
        let ordered = self.ordered.iter_mut().map(|(_, read)| read);
        ordered.chain(self.others.values_mut()).for_each(|read| read.hash = None);
    }

    /// Returns the positions in `ordered` of the reads that wait for `index`.
    fn range_of(&self, index: LogIndex) -> Range<usize> {
        let start = self.ordered.partition_point(|(own, _)| *own < index);
        start..self.ordered.partition_point(|(own, _)| *own <= index)
    }

    /// Lets the reads with this condition wait only for `committed`, and not for the rest of its
    /// announced entries.
    pub fn skip_announced(&mut self, condition: Condition, committed: LogIndex) {
        let index = condition.announced;
        let ordered = self.ordered.drain(self.range_of(index)).map(|(_, read)| read);
        let others = self.others.extract_if((index, 0)..=(index, u64::MAX), |_, _| true);
        for read in Vec::from_iter(ordered.chain(others.map(|(_, read)| read))) {
            let is_skipped = read.condition == Some(condition);
            self.push_other(if is_skipped { read.after.max(committed) } else { index }, read);
        }
    }

    /// Whether the last reads that need the entry `index` include that of `to`.
    pub fn awaits_exactly(&self, to: ReplyTo, index: LogIndex) -> bool {
        let ordered = self.ordered.range(self.range_of(index)).map(|(_, read)| read);
        let others = self.others.range((index, 0)..=(index, u64::MAX)).map(|(_, read)| read);
        let mut own =
            ordered.chain(others).rev().take_while(|it| it.to.connection == to.connection);
        own.any(|it| it.to.tag == to.tag && it.after == index)
    }

    /// The lowest index that a read waits for.
    #[inline(always)]
    pub fn first_index(&self) -> Option<LogIndex> {
        let first = self.ordered.front().map(|(index, _)| *index);
        if self.others.is_empty() {
            first
        } else {
            first.into_iter().chain(self.first_other()).min()
        }
    }

    fn first_other(&self) -> Option<LogIndex> {
        self.others.first_key_value().map(|((index, _), _)| *index)
    }

    /// Takes the next read that waits for an index up to `applied`.
    #[inline(always)]
    pub fn take(&mut self, applied: LogIndex, table: &Table) -> Option<PendingRead> {
        let first = self.first_index().filter(|first| *first <= applied)?;
        let read = match self.ordered.front().is_some_and(|(index, _)| *index == first) {
            true => {
                self.prefetched =
                    self.prefetched.checked_sub(1).unwrap_or_else(|| self.prefetch(table));
                self.ordered.pop_front()?.1
            }
            false => self.others.pop_first()?.1,
        };
        self.key_bytes -= read.read.key_bytes();
        Some(read)
    }

    /// Prefetches the next reads. Returns their number, without the one that is taken now.
    #[inline(never)]
    fn prefetch(&mut self, table: &Table) -> usize {
        let first = self.ordered.iter().take(PREFETCHED_READS);
        prefetch_reads(table, first.map(|(_, it)| (&it.read, it.hash)));
        if self.ordered.len() < self.ordered.capacity() / 4 {
            self.ordered.shrink_to(KEPT_READS.max(2 * self.ordered.len()));
        }
        self.ordered.len().min(PREFETCHED_READS) - 1
    }

    /// Returns the number of pending reads.
    #[inline]
    pub fn len(&self) -> usize {
        self.ordered.len() + self.others.len()
    }

    /// Bytes of the keys that all waiting reads ask for.
    #[inline]
    pub fn key_bytes(&self) -> usize {
        self.key_bytes
    }

    /// Returns when [`time_out`](PendingReads::time_out) is next due.
    pub fn deadline(&self) -> Instant {
        self.scan.deadline()
    }

    /// Fails the reads that have timed out.
    pub fn time_out(&mut self, now: Instant, mut refuse: impl FnMut(ReplyTo)) {
        if self.deadline() > now {
            return;
        }
        let mut earliest = Instant::NEVER;
        self.retain(|read| {
            let is_late = read.deadline <= now;
            match is_late {
                true => refuse(read.to),
                false => earliest = earliest.min(read.deadline),
            }
            !is_late
        });
        self.scan.again(earliest, now);
    }

    /// After leadership is lost, moves the reads of forwarding connections to `unanswered`, and
    /// fails the others that need a leadership confirmation.
    pub(crate) fn end_leadership(
        &mut self,
        unanswered: &mut Vec<UnansweredRead>,
        replies: &mut Replies,
    ) {
        self.retain(|&PendingRead { to, ref read, condition, deadline, arrival, .. }| {
            if to.forwards {
                let read = OwnedRead::new(&read.borrow());
                unanswered.push(UnansweredRead { to, read, deadline, arrival, condition });
            } else if condition.is_some() {
                replies.refuse(to, Refusal::NoLeader);
            }
            !to.forwards && condition.is_none()
        });
    }

    /// Drops the reads that `keep` rejects.
    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&PendingRead) -> bool) {
        // The callers need the reads in the order of their indexes.
        let others = std::mem::take(&mut self.others).into_iter();
        self.ordered.extend(others.map(|((index, _), read)| (index, read)));
        self.ordered.make_contiguous().sort_by_key(|(index, _)| *index);
        self.ordered.retain(|(_, read)| keep(read));
        self.key_bytes = self.ordered.iter().map(|(_, read)| read.read.key_bytes()).sum();
    }
}

#[cfg(test)]
mod tests {
    use kvorum_state::store::Store;

    use super::*;

    fn read_of(tag: u32, after: LogIndex, store: &Store) -> PendingRead {
        PendingRead {
            to: ReplyTo::new(1, tag),
            read: OwnedRead::new(&Read::Get(b"k")),
            hash: Some(store.table.hash(b"k")),
            condition: None,
            after,
            follows_announced: false,
            deadline: Instant::NEVER,
            arrival: after,
        }
    }

    #[test]
    fn reads_leave_in_index_order_and_without_the_hashes_of_another_secret() {
        let (mut reads, store) = (PendingReads::default(), Store::new(1));
        reads.use_secret(store.table.secret());
        for (tag, index) in (0..).zip([7, 5, 7, 9]) {
            reads.push(LogIndex(index), read_of(tag, LogIndex(index), &store));
        }
        let take = |reads: &mut PendingReads| {
            reads.take(LogIndex(8), &store.table).map(|read| (read.to.tag, read.hash.is_some()))
        };
        reads.use_secret(store.table.secret());
        assert_eq!(take(&mut reads), Some((1, true)));
        reads.use_secret(Store::new(2).table.secret());
        assert_eq!([(); 3].map(|()| take(&mut reads)), [Some((0, false)), Some((2, false)), None]);
        assert_eq!(reads.first_index(), Some(LogIndex(9)));
        reads.retain(|_| false);
        assert_eq!(reads.first_index(), None);
    }

    proptest::proptest! {
        #[test]
        fn each_read_leaves_once_and_as_soon_as_its_index_is_applied(
            steps in proptest::collection::vec((0..8_u8, 0..6_u64), 0..200),
        ) {
            let (mut reads, store) = (PendingReads::default(), Store::new(1));
            let (mut model, mut applied) = (BTreeMap::new(), LogIndex(0));
            for (tag, (step, distance)) in (0..).zip(steps) {
                match step {
                    0 => {
                        reads.retain(|read| u64::from(read.to.tag) % 6 != distance);
                        model.retain(|tag, _| u64::from(*tag) % 6 != distance);
                    }
                    1 | 2 => {
                        applied = applied.next();
                        while let Some(read) = reads.take(applied, &store.table) {
                            assert_eq!(model.remove(&read.to.tag), Some(applied));
                        }
                    }
                    _ => {
                        let index = LogIndex(applied.0 + 1 + distance);
                        reads.push(index, read_of(tag, index, &store));
                        model.insert(tag, index);
                    }
                }
                assert_eq!(reads.first_index(), model.values().min().copied());
                assert_eq!((reads.len(), reads.key_bytes()), (model.len(), model.len()));
            }
        }
    }
}
