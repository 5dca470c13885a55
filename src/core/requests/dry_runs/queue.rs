//! The undecided writes of each connection, and the requests that follow them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use kvorum_protocol::LogIndex;

use crate::options::ReadContext;
use crate::output::ReplyTo;
use crate::requests::read_queue::OwnedRead;
use crate::time::Instant;

/// A client's connection, or one request of an internal connection, whose requests have no order.
pub(super) type Key = (u64, Option<u32>);

pub(super) fn key_of(to: ReplyTo) -> Key {
    (to.connection, (to.connection >= ReplyTo::INTERNAL).then_some(to.tag))
}

pub(super) enum Body {
    /// A principal, if any, and a command.
    Write(Vec<u8>),
    Read(OwnedRead),
}

/// A request in a queue.
pub(super) struct Held {
    /// The number of its barrier.
    pub number: u64,
    pub context: ReadContext,
    pub deadline: Instant,
    pub body: Body,
}

impl Held {
    fn bytes(&self) -> usize {
        match &self.body {
            Body::Write(bytes) => bytes.len(),
            Body::Read(read) => read.key_bytes(),
        }
    }
}

#[derive(Default)]
pub(super) struct Queue {
    /// In order of arrival. Invariant: it is not empty.
    pub held: VecDeque<Held>,
    /// The last barrier that has succeeded. It also confirms the requests before its own.
    pub confirmed: u64,
    /// Whether the requests need the log: a dry run has found a change, or a barrier has failed.
    pub must_submit: bool,
    /// The last entry that this node has appended for one of them.
    pub last_write: LogIndex,
}

/// All queues.
#[derive(Default)]
pub(crate) struct DryRuns {
    pub(super) queues: BTreeMap<Key, Queue>,
    pub(super) bytes: usize,
    /// The queue and the number of each barrier in flight, by its tag.
    pub(super) barriers: BTreeMap<u32, (Key, u64)>,
    pub(super) last_number: u64,
    /// The queues that have a confirmed request, or are decided.
    pub(super) due: BTreeSet<Key>,
    /// When to go on with those, if there are any.
    pub(super) retry_at: Instant,
    /// The connections whose writes a tick has appended, and their last entries.
    pub(super) appended: Vec<(u64, LogIndex)>,
    /// The time of the current turn, and the misses in a row by the class of the command.
    misses: (Instant, [u8; 32]),
}

impl DryRuns {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// Whether a connection has an undecided write.
    #[inline]
    pub(crate) fn has(&self, connection: u64) -> bool {
        !self.is_empty() && self.queues.contains_key(&(connection, None))
    }

    #[inline]
    pub(crate) fn deadline(&self) -> Instant {
        if self.due.is_empty() { Instant::NEVER } else { self.retry_at }
    }

    /// Drops the reads that `keep` rejects.
    pub(crate) fn retain_reads(&mut self, mut keep: impl FnMut(ReplyTo, &OwnedRead) -> bool) {
        self.queues.retain(|_, queue| {
            queue.held.retain(|held| {
                let is_kept = !matches!(&held.body, Body::Read(it) if !keep(held.context.to, it));
                self.bytes -= if is_kept { 0 } else { held.bytes() };
                is_kept
            });
            !queue.held.is_empty()
        });
    }

    /// Returns how many dry runs of a class have found changes in a row, in the turn at `now`.
    pub(super) fn misses(&mut self, now: Instant, class: usize) -> &mut u8 {
        if self.misses.0 != now {
            self.misses = (now, Default::default());
        }
        let misses = &mut self.misses.1;
        &mut misses[class % misses.len()]
    }

    pub(super) fn push(&mut self, held: Held) {
        self.last_number = held.number;
        self.bytes += held.bytes();
        self.queues.entry(key_of(held.context.to)).or_default().held.push_back(held);
    }

    /// Takes the result of a barrier. After a failure, the requests take their usual paths.
    pub(super) fn end_barrier(
        &mut self,
        now: Instant,
        (key, number): (Key, u64),
        has_succeeded: bool,
    ) {
        let Some(queue) = self.queues.get_mut(&key).filter(|it| it.held[0].number <= number) else {
            return;
        };
        match has_succeeded {
            true => queue.confirmed = queue.confirmed.max(number),
            false => queue.must_submit = true,
        }
        self.due.insert(key);
        self.retry_at = now;
    }

    /// Removes the first request of a queue that was taken out.
    pub(super) fn pop(&mut self, queue: &mut Queue) {
        self.bytes -= queue.held.pop_front().map_or(0, |held| held.bytes());
    }

    /// Keeps a queue that was taken out, unless it is empty.
    pub(super) fn put_back(&mut self, key: Key, queue: Queue) {
        let Some(first) = queue.held.front() else { return };
        if queue.must_submit || first.number <= queue.confirmed {
            self.due.insert(key);
        }
        self.queues.insert(key, queue);
    }
}
