//! Requests that wait until other members hold an entry durably: `WAIT` and `WAITAOF`.

use std::time::Duration;

use kvorum_protocol::{Copies, LogIndex};

use crate::output::{Replies, ReplyTo};
use crate::refusal::Refusal;
use crate::time::Instant;

/// The replication level that a request waits for.
#[derive(Clone, Copy, Debug)]
pub struct Wait {
    /// The entry to wait for.
    pub index: LogIndex,
    /// Whether the entry must be durable on this node.
    pub here: bool,
    /// Number of other members required. A number above the member count means all of them.
    pub others: usize,
    /// After this time the reply reports the level reached so far. `None` waits indefinitely.
    pub timeout: Option<Duration>,
}

impl Wait {
    /// Counts the durable copies of the entry, given the members' durable indexes.
    fn copies(&self, own: LogIndex, others: &[LogIndex]) -> Copies {
        Copies {
            here: own >= self.index,
            elsewhere: others.iter().filter(|durable| **durable >= self.index).count(),
        }
    }

    fn is_fulfilled_by(&self, copies: &Copies) -> bool {
        (copies.here || !self.here) && copies.elsewhere >= self.others
    }
}

#[derive(Debug)]
struct PendingWait {
    to: ReplyTo,
    wait: Wait,
    deadline: Instant,
    /// The number of the forwarded write that it waits for, while that has no index.
    write: Option<u64>,
}

/// The index of a write that is not applied yet. No member has stored it.
const UNKNOWN: LogIndex = LogIndex(u64::MAX);

/// The pending `WAIT` and `WAITAOF` requests.
#[derive(Debug, Default)]
pub struct Waits {
    pending: Vec<PendingWait>,
    /// The earliest deadline, if any request has one.
    earliest: Option<Instant>,
}

impl Waits {
    /// Returns the copies if they already satisfy `wait`. Otherwise queues the request.
    pub fn admit(
        &mut self,
        now: Instant,
        to: ReplyTo,
        wait: Wait,
        own: LogIndex,
        others: &[LogIndex],
    ) -> Option<Copies> {
        let copies = wait.copies(own, others);
        if wait.is_fulfilled_by(&copies) {
            return Some(copies);
        }
        self.push(now, to, wait, None);
        None
    }

    /// Queues a request that waits for the forwarded write `number`.
    pub(crate) fn admit_after(&mut self, now: Instant, to: ReplyTo, wait: Wait, number: u64) {
        self.push(now, to, Wait { index: UNKNOWN, ..wait }, Some(number));
    }

    fn push(&mut self, now: Instant, to: ReplyTo, wait: Wait, write: Option<u64>) {
        let deadline = wait.timeout.map_or(Instant::NEVER, |timeout| now.after(timeout));
        self.pending.push(PendingWait { to, wait, deadline, write });
        self.earliest = Some(self.deadline().min(deadline));
    }

    /// Records that the forwarded writes below `number` are at or before `applied`. Returns whether
    /// a request has waited for one of them.
    pub(crate) fn locate(&mut self, number: u64, applied: LogIndex) -> bool {
        let mut has_located = false;
        for pending in &mut self.pending {
            if pending.write.take_if(|write| *write < number).is_some() {
                pending.wait.index = applied;
                has_located = true;
            }
        }
        has_located
    }

    /// Fails the requests that cannot outlive this node's leadership. `number_at` returns the
    /// number under which the write at an index is forwarded from now on, if it is.
    pub(crate) fn end_leadership(
        &mut self,
        committed: LogIndex,
        number_at: impl Fn(LogIndex) -> Option<u64>,
        replies: &mut Replies,
    ) {
        self.pending.retain_mut(|PendingWait { to, wait, write, .. }| {
            if let Some(number) = number_at(wait.index) {
                wait.index = UNKNOWN;
                *write = Some(number);
            }
            let is_kept = to.forwards && (write.is_some() || wait.index <= committed);
            if !is_kept {
                replies.refuse(*to, Refusal::LeaderChanged);
            }
            is_kept
        });
    }

    /// Answers the requests that are satisfied or have timed out at `now`.
    pub fn answer(
        &mut self,
        now: Option<Instant>,
        own: LogIndex,
        others: &[LogIndex],
        mut answer: impl FnMut(ReplyTo, Copies),
    ) {
        let mut earliest = Instant::NEVER;
        self.pending.retain(|pending| {
            let copies = pending.wait.copies(own, others);
            let is_over = now.is_some_and(|now| pending.deadline <= now);
            if is_over || pending.wait.is_fulfilled_by(&copies) {
                answer(pending.to, copies);
                return false;
            }
            earliest = earliest.min(pending.deadline);
            true
        });
        self.earliest = (earliest < Instant::NEVER).then_some(earliest);
    }

    /// Removes and returns all pending requests.
    pub fn take_all(&mut self) -> impl Iterator<Item = ReplyTo> {
        self.earliest = None;
        self.pending.drain(..).map(|pending| pending.to)
    }

    /// Returns the number of pending requests.
    pub fn count(&self) -> usize {
        self.pending.len()
    }

    /// Returns the earliest deadline.
    pub fn deadline(&self) -> Instant {
        self.earliest.unwrap_or(Instant::NEVER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TO: ReplyTo = ReplyTo::new(1, 2);

    fn wait(here: bool, others: usize, timeout_ms: Option<u64>) -> Wait {
        let timeout = timeout_ms.map(Duration::from_millis);
        Wait { index: LogIndex(7), here, others, timeout }
    }

    fn at(ms: u64) -> Instant {
        Instant::default().after(Duration::from_millis(ms))
    }

    /// Returns the replies, given the durable indexes of this node and two others.
    fn answered(
        waits: &mut Waits,
        now: Option<Instant>,
        own: u64,
        others: [u64; 2],
    ) -> Vec<Copies> {
        let mut answered = Vec::new();
        waits.answer(now, LogIndex(own), &others.map(LogIndex), |to, copies| {
            assert_eq!(to, TO);
            answered.push(copies);
        });
        answered
    }

    #[test]
    fn copies_are_counted_where_they_are_durable() {
        let mut waits = Waits::default();
        let mut admit =
            |wait, own| waits.admit(at(0), TO, wait, LogIndex(own), &[LogIndex(7), LogIndex(6)]);
        assert_eq!(admit(wait(false, 1, None), 6), Some(Copies { here: false, elsewhere: 1 }));
        assert_eq!(admit(wait(true, 0, None), 7), Some(Copies { here: true, elsewhere: 1 }));
        assert_eq!(admit(wait(true, 1, None), 6), None);
        assert_eq!(admit(wait(false, 2, None), 9), None);
        assert_eq!((waits.count(), waits.deadline()), (2, Instant::NEVER));
        assert_eq!(answered(&mut waits, None, 6, [7, 6]), []);
        let copies = [Copies { here: true, elsewhere: 1 }];
        assert_eq!(answered(&mut waits, None, 7, [7, 6]), copies);
        let copies = [Copies { here: true, elsewhere: 2 }];
        assert_eq!(answered(&mut waits, None, 7, [7, 8]), copies);
        assert_eq!(waits.count(), 0);
    }

    #[test]
    fn a_timeout_returns_the_current_copies() {
        let mut waits = Waits::default();
        for timeout_ms in [Some(50), None, Some(20)] {
            assert_eq!(waits.admit(at(10), TO, wait(false, 2, timeout_ms), LogIndex(9), &[]), None);
        }
        assert_eq!(waits.deadline(), at(30));
        assert_eq!(answered(&mut waits, Some(at(29)), 9, [9, 0]), []);
        let copies = Copies { here: true, elsewhere: 1 };
        assert_eq!(answered(&mut waits, Some(at(30)), 9, [9, 0]), [copies]);
        assert_eq!(waits.deadline(), at(60));
        assert_eq!(answered(&mut waits, Some(at(60)), 9, [9, 0]), [copies]);
        assert_eq!((waits.count(), waits.deadline()), (1, Instant::NEVER));
        assert_eq!(waits.take_all().collect::<Vec<_>>(), [TO]);
    }
}
