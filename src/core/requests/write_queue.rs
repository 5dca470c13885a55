//! Writes that are in the log and await their reply.
//!
//! Most writes wait for a majority, and are answered when they are applied. Writes with a lower or
//! higher W use one separate queue per W, so that they do not slow down the common case. If voters
//! are removed, a numeric W that was a majority may exceed the new one; it is still honoured. An
//! early reply contains only the version, so it is not allowed for writes whose reply depends on
//! the state.

use std::collections::VecDeque;

use kvorum_protocol::LogIndex;

use crate::output::{Answer, ReplyTo};
use crate::raft::Needed;
use crate::requests::read_queue::TimeoutScan;
use crate::time::Instant;

/// The W of a write that waits for all voters, whatever their number is by then.
pub const ALL_VOTERS: usize = usize::MAX;

/// A pending write.
#[derive(Debug)]
pub(crate) struct PendingWrite {
    pub(crate) index: LogIndex,
    pub(crate) to: ReplyTo,
    pub(crate) deadline: Instant,
    /// Its W, if given as a number and not as a majority.
    pub(crate) voters: Option<usize>,
    /// Its W was below a majority at admission, so it can be answered before it is committed.
    is_early: bool,
    /// The reply, once the write is applied.
    pub(crate) answer: Option<Answer>,
}

/// The writes that wait for one number of durable copies.
#[derive(Debug)]
struct OtherQueue {
    voters: usize,
    /// In the order of their indexes.
    writes: VecDeque<PendingWrite>,
    /// How many of them have been applied.
    applied: usize,
}

/// All pending writes.
#[derive(Debug)]
pub struct PendingWrites {
    /// The number of voters needed to commit.
    majority: usize,
    /// The writes that are answered on commit, in index order.
    common: VecDeque<PendingWrite>,
    /// The others, by their W.
    others: Vec<OtherQueue>,
    scan: TimeoutScan,
}

impl PendingWrites {
    /// Creates empty queues for a cluster in which `majority` voters commit.
    pub fn new(majority: usize) -> PendingWrites {
        PendingWrites {
            majority,
            common: VecDeque::new(),
            others: Vec::new(),
            scan: TimeoutScan::default(),
        }
    }

    /// Sets the size of a majority. Writes that wait for a majority use the new size; writes with a
    /// higher numeric W keep it.
    pub fn set_majority(&mut self, majority: usize) {
        let falls = majority < self.majority;
        self.majority = majority;
        if !falls {
            // A commit now needs at least as many voters as the queued writes asked for.
            return;
        }
        let is_above = |write: &PendingWrite| write.voters.is_some_and(|voters| voters > majority);
        if !self.common.iter().any(is_above) {
            return;
        }
        let (above, common) = std::mem::take(&mut self.common).into_iter().partition(is_above);
        self.common = common;
        let above: VecDeque<PendingWrite> = above;
        for write in above {
            let voters = write.voters.expect("it waits for a number");
            push_last(self.other_queue(voters), write);
        }
    }

    /// Whether a write that needs these copies can be answered before it is committed.
    #[inline(always)]
    pub fn is_early(&self, needed: Needed) -> bool {
        matches!(needed, Needed::Count(voters) if voters < self.majority)
    }

    /// Queues the write at `index` until it has the `needed` durable copies.
    #[inline(always)]
    pub fn push(&mut self, index: LogIndex, needed: Needed, to: ReplyTo, deadline: Instant) {
        self.scan.note(deadline);
        let voters = match needed {
            Needed::Majority => None,
            Needed::Count(voters) => Some(voters),
        };
        let is_early = self.is_early(needed);
        let write = PendingWrite { index, to, deadline, voters, is_early, answer: None };
        let queue = match voters {
            Some(voters) if voters != self.majority => self.other_queue(voters),
            _ => &mut self.common,
        };
        push_last(queue, write);
    }

    /// Returns the connection of the last write that waits for a majority, if it follows `index`.
    pub fn last_connection_after(&self, index: LogIndex) -> Option<u64> {
        self.common.back().filter(|write| write.index > index).map(|write| write.to.connection)
    }

    /// Returns the index of a connection's first write from the entry `from` on.
    pub fn first_of(&self, connection: u64, from: LogIndex) -> Option<LogIndex> {
        let all = self.common.iter().chain(self.others.iter().flat_map(|queue| &queue.writes));
        let own = all.filter(|write| write.to.connection == connection && write.index >= from);
        own.map(|write| write.index).min()
    }

    #[cold]
    fn other_queue(&mut self, voters: usize) -> &mut VecDeque<PendingWrite> {
        let at = self.others.iter().position(|queue| queue.voters == voters);
        let at = at.unwrap_or_else(|| {
            self.others.push(OtherQueue { voters, writes: VecDeque::new(), applied: 0 });
            self.others.len() - 1
        });
        &mut self.others[at].writes
    }

    /// Notes that the entry at `index` was applied, and returns the reply if it is due now. A write
    /// with another W keeps its reply until W is reached. The argument of `answer` is whether the
    /// reply is due.
    #[inline]
    pub fn applied(
        &mut self,
        index: LogIndex,
        answer: impl FnOnce(bool) -> Answer,
    ) -> Option<(ReplyTo, Answer)> {
        if let Some(first) = self.common.front() {
            assert!(first.index >= index, "a write was passed over");
            if first.index == index {
                let write = self.common.pop_front()?;
                return Some((write.to, answer(true)));
            }
        }
        if !self.others.is_empty() {
            self.note_answer(index, answer);
        }
        None
    }

    #[cold]
    fn note_answer(&mut self, index: LogIndex, answer: impl FnOnce(bool) -> Answer) {
        for queue in &mut self.others {
            if let Some(write) = queue.writes.get_mut(queue.applied)
                && write.index == index
            {
                write.answer = Some(answer(false));
                queue.applied += 1;
                return;
            }
        }
    }

    /// Returns the reply address of the entry at `index`, which is the next to be applied.
    pub fn sender_of(&self, index: LogIndex) -> Option<ReplyTo> {
        let others = self.others.iter().filter_map(|queue| queue.writes.get(queue.applied));
        let write = self.common.front().into_iter().chain(others).find(|it| it.index == index)?;
        Some(write.to)
    }

    /// Returns the number of pending writes.
    #[inline]
    pub fn count(&self) -> usize {
        self.common.len() + self.others.iter().map(|queue| queue.writes.len()).sum::<usize>()
    }

    /// Returns the index of the first write whose W is not a majority.
    #[inline]
    pub fn first_other(&self) -> Option<LogIndex> {
        self.others.iter().filter_map(|queue| queue.writes.front()).map(|write| write.index).min()
    }

    /// Takes a write whose W is reached: `held_by(w)` is the last entry that so many voters hold
    /// durably.
    pub fn take_other(&mut self, held_by: impl Fn(usize) -> LogIndex) -> Option<(ReplyTo, Answer)> {
        for queue in &mut self.others {
            let held = held_by(queue.voters);
            let Some(first) = queue.writes.front().filter(|first| first.index <= held) else {
                continue;
            };
            let early = first.is_early.then_some(Answer::Written { version: first.index });
            let Some(answer) = first.answer.or(early) else { continue };
            queue.applied -= usize::from(first.answer.is_some());
            let to = first.to;
            queue.writes.pop_front();
            return Some((to, answer));
        }
        None
    }

    /// Returns when [`time_out`](PendingWrites::time_out) is next due.
    pub fn deadline(&self) -> Instant {
        self.scan.deadline()
    }

    /// Fails the writes that have timed out. Their entries stay in the log.
    pub fn time_out(&mut self, now: Instant, mut refuse: impl FnMut(ReplyTo)) {
        if self.deadline() > now {
            return;
        }
        let mut earliest = Instant::NEVER;
        let mut is_alive = |write: &mut PendingWrite| {
            let is_late = write.deadline <= now;
            match is_late {
                true => refuse(write.to),
                false => earliest = earliest.min(write.deadline),
            }
            !is_late
        };
        self.common.retain_mut(&mut is_alive);
        for queue in &mut self.others {
            let mut at = 0;
            let mut applied = queue.applied;
            queue.writes.retain_mut(|write| {
                let is_kept = is_alive(write);
                applied -= usize::from(!is_kept && at < queue.applied);
                at += 1;
                is_kept
            });
            queue.applied = applied;
        }
        self.scan.again(earliest, now);
    }

    /// Removes all pending writes after leadership is lost, because their entries may be replaced.
    pub(crate) fn drain(&mut self) -> impl Iterator<Item = PendingWrite> {
        let others = self.others.drain(..).flat_map(|queue| queue.writes);
        self.common.drain(..).chain(others)
    }
}

#[inline(always)]
fn push_last(queue: &mut VecDeque<PendingWrite>, write: PendingWrite) {
    assert!(queue.back().is_none_or(|last| last.index < write.index));
    queue.push_back(write);
}

#[cfg(test)]
mod tests {
    use super::*;

    const LATER: Instant = Instant(1_000_000_000);

    fn to(tag: u32) -> ReplyTo {
        ReplyTo::new(1, tag)
    }

    fn written(index: u64) -> Answer {
        Answer::Written { version: LogIndex(index) }
    }

    fn deleted(index: u64) -> Answer {
        Answer::Deleted { version: LogIndex(index), count: 1 }
    }

    /// Three voters: one with W = 1, one with W = 2, one with W = 3.
    fn pending() -> PendingWrites {
        let mut pending = PendingWrites::new(2);
        for voters in 1..=3 {
            let index = LogIndex(voters as u64);
            let tag = u32::try_from(voters).unwrap();
            pending.push(index, Needed::Count(voters), to(tag), LATER);
        }
        pending
    }

    #[test]
    fn a_majority_write_is_answered_when_applied() {
        let mut pending = pending();
        assert_eq!(pending.applied(LogIndex(1), |_| written(1)), None);
        assert_eq!(pending.applied(LogIndex(2), |_| written(2)), Some((to(2), written(2))));
    }

    #[test]
    fn fewer_copies_answer_before_the_commit() {
        let mut pending = pending();
        let held = |voters| LogIndex(if voters == 1 { 1 } else { 0 });
        assert_eq!(pending.take_other(held), Some((to(1), written(1))));
        assert_eq!(pending.take_other(held), None);
    }

    /// A write admitted with W >= majority waits for the commit: its reply may depend on the state.
    #[test]
    fn added_voters_do_not_cause_an_early_reply() {
        let mut pending = pending();
        pending.set_majority(4);
        let held = |voters| LogIndex(if voters == 3 { 3 } else { 0 });
        assert_eq!(pending.take_other(held), None, "not applied yet");
        for index in 1..=3 {
            pending.applied(LogIndex(index), |_| deleted(index));
        }
        assert_eq!(pending.take_other(held), Some((to(3), deleted(3))));
    }

    #[test]
    fn more_copies_answer_when_all_hold_it_and_it_is_applied() {
        let mut pending = pending();
        let all_hold = |voters| LogIndex(if voters == 1 { 0 } else { 3 });
        assert_eq!(pending.take_other(all_hold), None, "not applied yet");
        for index in 1..=3 {
            pending.applied(LogIndex(index), |_| written(index));
        }
        let two_hold = |voters| LogIndex(if voters == 2 { 3 } else { 2 });
        assert_eq!(pending.take_other(two_hold), Some((to(1), written(1))));
        assert_eq!(pending.take_other(two_hold), None, "the third copy is missing");
        assert_eq!(pending.take_other(all_hold), Some((to(3), written(3))));
        assert_eq!(pending.first_other(), None);
    }

    #[test]
    fn a_numeric_quorum_survives_the_removal_of_a_voter() {
        // Of four voters; the first asks for a majority, which is three, the second for three.
        let mut pending = PendingWrites::new(3);
        pending.push(LogIndex(1), Needed::Majority, to(1), LATER);
        pending.push(LogIndex(2), Needed::Count(3), to(2), LATER);
        pending.set_majority(2);
        pending.push(LogIndex(3), Needed::Count(2), to(3), LATER);
        pending.push(LogIndex(4), Needed::Count(3), to(4), LATER);
        let applied: Vec<_> = (1..=4)
            .filter_map(|index| pending.applied(LogIndex(index), |_| written(index)))
            .collect();
        assert_eq!(applied, [(to(1), written(1)), (to(3), written(3))]);
        let held = |held| move |voters| LogIndex(if voters == 3 { held } else { 9 });
        assert_eq!(pending.take_other(held(1)), None, "two voters hold it");
        assert_eq!(pending.take_other(held(2)), Some((to(2), written(2))));
        assert_eq!(pending.take_other(held(2)), None);
        assert_eq!(pending.take_other(held(4)), Some((to(4), written(4))));
        assert_eq!(pending.first_other(), None);
    }

    #[test]
    fn a_timed_out_write_is_not_answered_again() {
        let mut pending = pending();
        let mut refused = Vec::new();
        pending.time_out(LATER, |to| refused.push(to));
        assert_eq!(refused, [to(2), to(1), to(3)]);
        assert_eq!(pending.applied(LogIndex(2), |_| written(2)), None);
        assert_eq!(pending.take_other(|_| LogIndex(3)), None);
        assert_eq!(pending.drain().count(), 0);
    }
}
