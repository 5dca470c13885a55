//! Reads on a follower or learner. The node queries which index to wait for: it asks the leader for
//! a linearizable read (Raft thesis, section 6.4), or R voters for their last durable entries. All
//! reads of a turn share one query.

use std::time::Duration;

use kvorum_protocol::{LogIndex, NodeId, Read, Term};

use crate::output::ReplyTo;
use crate::requests::read_queue::{OwnedRead, SCAN_INTERVAL};
use crate::time::Instant;

/// Maximum number of queries in flight. Further reads accumulate in the next query.
const IN_FLIGHT_MAX: usize = 64;

/// Maximum number of times the retry timeout doubles, which takes it far beyond any link's latency.
const DOUBLINGS_MAX: u32 = 4;

/// The target of a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The leader, for its commit index.
    Leader,
    /// This number of voters, for their last durable entry.
    Voters(usize),
}

/// A read that waits for the result of a query.
#[derive(Debug)]
pub struct QueuedRead {
    /// The destination of the reply.
    pub to: ReplyTo,
    /// The read.
    pub read: OwnedRead,
    /// An index that must also be applied before the read.
    pub after: LogIndex,
    /// When the read times out.
    pub deadline: Instant,
}

/// One query, and the reads that share it.
#[derive(Debug)]
pub struct Query {
    kind: Kind,
    /// Changes with each retry, so that a late reply, possibly from a deposed leader, is ignored.
    id: Option<u64>,
    sent_at: Instant,
    /// Number of attempts with the same leader. Each attempt doubles the timeout.
    times: u32,
    reads: Vec<QueuedRead>,
    /// The earliest deadline of the reads.
    earliest: Instant,
    /// The members that have replied.
    responders: Vec<NodeId>,
    /// The entries that they reported. The reads wait for all of them.
    targets: Vec<(Term, LogIndex)>,
}

/// The pending queries.
#[derive(Debug)]
pub struct ReadQueries {
    queries: Vec<Query>,
    next_id: u64,
    len: usize,
    key_bytes: usize,
}

impl ReadQueries {
    /// Creates an empty set. `first_id` is random, so that IDs do not repeat after a restart.
    pub fn new(first_id: u64) -> ReadQueries {
        ReadQueries { queries: Vec::new(), next_id: first_id, len: 0, key_bytes: 0 }
    }

    /// Adds a read to the next query of this kind.
    pub fn push(&mut self, kind: Kind, to: ReplyTo, read: &Read<'_>, at: (LogIndex, Instant)) {
        let (after, deadline) = at;
        let read = QueuedRead { to, read: OwnedRead::new(read), after, deadline };
        self.len += 1;
        self.key_bytes += read.read.key_bytes();
        if let Some(query) =
            self.queries.iter_mut().find(|query| query.kind == kind && query.id.is_none())
        {
            query.earliest = query.earliest.min(read.deadline);
            query.reads.push(read);
            return;
        }
        self.queries.push(Query {
            kind,
            id: None,
            sent_at: Instant::default(),
            times: 0,
            earliest: read.deadline,
            reads: vec![read],
            responders: Vec::new(),
            targets: Vec::new(),
        });
    }

    /// Sends the queries that are new or unanswered after `timeout`, each with a fresh ID. `send`
    /// returns false if it cannot send. Due queries of the same kind are merged.
    pub fn send(
        &mut self,
        now: Instant,
        timeout: Duration,
        mut send: impl FnMut(Kind, u64) -> bool,
    ) {
        let is_due = |query: &Query| match query.id {
            None => true,
            Some(_) => !query.is_complete() && now >= query.answer_due(timeout),
        };
        let is_in_flight = |query: &&Query| query.id.is_some() && !query.is_complete();
        let mut in_flight = self.queries.iter().filter(is_in_flight).count();
        let mut at = 0;
        while at < self.queries.len() {
            let (kind, is_new) = (self.queries[at].kind, self.queries[at].id.is_none());
            let is_too_many = is_new && in_flight >= IN_FLIGHT_MAX;
            if is_too_many || !is_due(&self.queries[at]) || !send(kind, self.next_id) {
                at += 1;
                continue;
            }
            in_flight += usize::from(is_new);
            let is_same = |query: &mut Query| query.kind == kind && is_due(query);
            let others: Vec<Query> = self.queries.extract_if(at + 1.., is_same).collect();
            let query = &mut self.queries[at];
            for other in others {
                query.reads.extend(other.reads);
                query.earliest = query.earliest.min(other.earliest);
            }
            query.id = Some(self.next_id);
            query.sent_at = now;
            query.times += 1;
            query.responders.clear();
            query.targets.clear();
            self.next_id += 1;
            at += 1;
        }
    }

    /// Marks incomplete queries for resending, because the leader or its connection has changed.
    pub fn repeat(&mut self) {
        for query in self.queries.iter_mut().filter(|query| !query.is_complete()) {
            query.id = None;
            query.times = 0;
        }
    }

    /// Records the entry that `from` reported for query `id`.
    pub fn answer(&mut self, id: u64, from: NodeId, term: Term, index: LogIndex) {
        let Some(query) = self.queries.iter_mut().find(|query| query.id == Some(id)) else {
            return;
        };
        if !query.is_complete() && !query.responders.contains(&from) {
            query.responders.push(from);
            query.targets.push((term, index));
        }
    }

    /// Takes the reads of a completed query whose entries all satisfy `is_here`.
    pub fn take_ready(
        &mut self,
        is_here: impl Fn(Kind, Term, LogIndex) -> bool,
    ) -> Option<(Kind, Vec<QueuedRead>, LogIndex)> {
        let is_ready = |query: &Query| {
            let here = |(term, index): &(Term, LogIndex)| is_here(query.kind, *term, *index);
            query.is_complete() && query.targets.iter().all(here)
        };
        let at = self.queries.iter().position(is_ready)?;
        let query = self.queries.remove(at);
        self.forget(&query.reads);
        let index = query.targets.iter().map(|(_, index)| *index).max();
        Some((query.kind, query.reads, index.unwrap_or_default()))
    }

    fn forget(&mut self, reads: &[QueuedRead]) {
        self.len -= reads.len();
        self.key_bytes -= reads.iter().map(|read| read.read.key_bytes()).sum::<usize>();
    }

    /// Fails the reads that have timed out.
    pub fn time_out(&mut self, now: Instant, mut refuse: impl FnMut(ReplyTo)) {
        for query in self.queries.iter_mut().filter(|query| query.earliest <= now) {
            query.reads.retain(|read| {
                let is_late = read.deadline <= now;
                if is_late {
                    refuse(read.to);
                    self.len -= 1;
                    self.key_bytes -= read.read.key_bytes();
                }
                !is_late
            });
            let earliest = query.reads.iter().map(|read| read.deadline).min();
            query.earliest = earliest.map_or(Instant::NEVER, |at| at.max(now.after(SCAN_INTERVAL)));
        }
        self.queries.retain(|query| !query.reads.is_empty());
    }

    /// Drops the reads that `keep` rejects.
    pub fn retain(&mut self, mut keep: impl FnMut(ReplyTo, &OwnedRead) -> bool) {
        let reads = self.queries.iter_mut().map(|query| &mut query.reads);
        let mut dropped = Vec::new();
        reads.for_each(|all| dropped.extend(all.extract_if(.., |it| !keep(it.to, &it.read))));
        self.forget(&dropped);
        self.queries.retain(|query| !query.reads.is_empty());
    }

    /// Fails all reads.
    pub fn fail_all(&mut self, mut refuse: impl FnMut(ReplyTo)) {
        for query in std::mem::take(&mut self.queries) {
            query.reads.iter().for_each(|read| refuse(read.to));
        }
        self.len = 0;
        self.key_bytes = 0;
    }

    /// Returns the time of the next retry or timeout.
    pub fn deadline(&self, timeout: Duration) -> Instant {
        // An unsent query waits for a leader, not for a timer.
        let repeat = |query: &Query| match query.id {
            Some(_) if !query.is_complete() => query.answer_due(timeout),
            _ => Instant::NEVER,
        };
        let due = |query: &Query| repeat(query).min(query.earliest);
        self.queries.iter().map(due).min().unwrap_or(Instant::NEVER)
    }

    /// Returns the number of pending reads.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns the total size of their keys.
    pub fn key_bytes(&self) -> usize {
        self.key_bytes
    }
}

impl Query {
    /// Returns the time of the next retry.
    fn answer_due(&self, timeout: Duration) -> Instant {
        let doublings = self.times.saturating_sub(1).min(DOUBLINGS_MAX);
        self.sent_at.after(timeout * (1 << doublings))
    }

    fn is_complete(&self) -> bool {
        let needed = match self.kind {
            Kind::Leader => 1,
            Kind::Voters(count) => count,
        };
        self.responders.len() >= needed
    }
}
