//! Reads on a follower or learner. The node queries which index to wait for: it asks the leader for
//! a linearizable read (Raft thesis, section 6.4), or R voters for their last durable entries. All
//! reads of a turn share one query.

use std::time::Duration;

use kvorum_protocol::{LogIndex, NodeId, Read, Term};

use crate::output::ReplyTo;
use crate::pending::read_queue::{LOOK_INTERVAL, OwnedRead};
use crate::time::Instant;

/// Maximum number of queries in flight. Further reads accumulate in the next query.
const UNDER_WAY_MAX: usize = 64;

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
pub struct AskedRead {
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
pub struct Ask {
    kind: Kind,
    /// Changes with each retry, so that a late reply, possibly from a deposed leader, is ignored.
    id: Option<u64>,
    sent_at: Instant,
    /// Number of attempts with the same leader. Each attempt doubles the timeout.
    times: u32,
    reads: Vec<AskedRead>,
    /// The earliest deadline of the reads.
    earliest: Instant,
    /// The members that have replied.
    heard: Vec<NodeId>,
    /// The entries that they reported. The reads wait for all of them.
    targets: Vec<(Term, LogIndex)>,
}

/// The pending queries.
#[derive(Debug)]
pub struct Asks {
    asks: Vec<Ask>,
    next_id: u64,
    len: usize,
    key_bytes: usize,
}

impl Asks {
    /// Creates an empty set. `first_id` is random, so that IDs do not repeat after a restart.
    pub fn new(first_id: u64) -> Asks {
        Asks { asks: Vec::new(), next_id: first_id, len: 0, key_bytes: 0 }
    }

    /// Adds a read to the next query of this kind.
    pub fn push(&mut self, kind: Kind, to: ReplyTo, read: &Read<'_>, at: (LogIndex, Instant)) {
        let (after, deadline) = at;
        let read = AskedRead { to, read: OwnedRead::new(read), after, deadline };
        self.len += 1;
        self.key_bytes += read.read.key_bytes();
        if let Some(ask) = self.asks.iter_mut().find(|ask| ask.kind == kind && ask.id.is_none()) {
            ask.earliest = ask.earliest.min(read.deadline);
            ask.reads.push(read);
            return;
        }
        self.asks.push(Ask {
            kind,
            id: None,
            sent_at: Instant::default(),
            times: 0,
            earliest: read.deadline,
            reads: vec![read],
            heard: Vec::new(),
            targets: Vec::new(),
        });
    }

    /// Sends the queries that are new or unanswered after `patience`, each with a fresh ID. `send`
    /// returns false if it cannot send. Due queries of the same kind are merged.
    pub fn send(
        &mut self,
        now: Instant,
        patience: Duration,
        mut send: impl FnMut(Kind, u64) -> bool,
    ) {
        let is_due = |ask: &Ask| match ask.id {
            None => true,
            Some(_) => !ask.is_complete() && now >= ask.answer_due(patience),
        };
        let is_under_way = |ask: &&Ask| ask.id.is_some() && !ask.is_complete();
        let mut under_way = self.asks.iter().filter(is_under_way).count();
        let mut at = 0;
        while at < self.asks.len() {
            let (kind, is_new) = (self.asks[at].kind, self.asks[at].id.is_none());
            let is_too_many = is_new && under_way >= UNDER_WAY_MAX;
            if is_too_many || !is_due(&self.asks[at]) || !send(kind, self.next_id) {
                at += 1;
                continue;
            }
            under_way += usize::from(is_new);
            let is_same = |ask: &mut Ask| ask.kind == kind && is_due(ask);
            let others: Vec<Ask> = self.asks.extract_if(at + 1.., is_same).collect();
            let ask = &mut self.asks[at];
            for other in others {
                ask.reads.extend(other.reads);
                ask.earliest = ask.earliest.min(other.earliest);
            }
            ask.id = Some(self.next_id);
            ask.sent_at = now;
            ask.times += 1;
            ask.heard.clear();
            ask.targets.clear();
            self.next_id += 1;
            at += 1;
        }
    }

    /// Marks incomplete queries for resending, because the leader or its connection has changed.
    pub fn repeat(&mut self) {
        for ask in self.asks.iter_mut().filter(|ask| !ask.is_complete()) {
            (ask.id, ask.times) = (None, 0);
        }
    }

    /// Records the entry that `from` reported for query `id`.
    pub fn answer(&mut self, id: u64, from: NodeId, term: Term, index: LogIndex) {
        let Some(ask) = self.asks.iter_mut().find(|ask| ask.id == Some(id)) else { return };
        if !ask.is_complete() && !ask.heard.contains(&from) {
            ask.heard.push(from);
            ask.targets.push((term, index));
        }
    }

    /// Takes the reads of a completed query whose entries all satisfy `is_here`.
    pub fn take_ready(
        &mut self,
        is_here: impl Fn(Kind, Term, LogIndex) -> bool,
    ) -> Option<(Kind, Vec<AskedRead>, LogIndex)> {
        let is_ready = |ask: &Ask| {
            let here = |(term, index): &(Term, LogIndex)| is_here(ask.kind, *term, *index);
            ask.is_complete() && ask.targets.iter().all(here)
        };
        let at = self.asks.iter().position(is_ready)?;
        let ask = self.asks.remove(at);
        self.forget(&ask.reads);
        let index = ask.targets.iter().map(|(_, index)| *index).max();
        Some((ask.kind, ask.reads, index.unwrap_or_default()))
    }

    fn forget(&mut self, reads: &[AskedRead]) {
        self.len -= reads.len();
        self.key_bytes -= reads.iter().map(|read| read.read.key_bytes()).sum::<usize>();
    }

    /// Fails the reads that have timed out.
    pub fn time_out(&mut self, now: Instant, mut refuse: impl FnMut(ReplyTo)) {
        for ask in self.asks.iter_mut().filter(|ask| ask.earliest <= now) {
            ask.reads.retain(|read| {
                let is_late = read.deadline <= now;
                if is_late {
                    refuse(read.to);
                    self.len -= 1;
                    self.key_bytes -= read.read.key_bytes();
                }
                !is_late
            });
            let earliest = ask.reads.iter().map(|read| read.deadline).min();
            ask.earliest = earliest.map_or(Instant::NEVER, |at| at.max(now.after(LOOK_INTERVAL)));
        }
        self.asks.retain(|ask| !ask.reads.is_empty());
    }

    /// Fails all reads.
    pub fn void(&mut self, mut refuse: impl FnMut(ReplyTo)) {
        for ask in std::mem::take(&mut self.asks) {
            ask.reads.iter().for_each(|read| refuse(read.to));
        }
        (self.len, self.key_bytes) = (0, 0);
    }

    /// Returns the time of the next retry or timeout.
    pub fn deadline(&self, patience: Duration) -> Instant {
        // An unsent query waits for a leader, not for a timer.
        let repeat = |ask: &Ask| match ask.id {
            Some(_) if !ask.is_complete() => ask.answer_due(patience),
            _ => Instant::NEVER,
        };
        let due = |ask: &Ask| repeat(ask).min(ask.earliest);
        self.asks.iter().map(due).min().unwrap_or(Instant::NEVER)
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

impl Ask {
    /// Returns the time of the next retry.
    fn answer_due(&self, patience: Duration) -> Instant {
        let doublings = self.times.saturating_sub(1).min(DOUBLINGS_MAX);
        self.sent_at.after(patience * (1 << doublings))
    }

    fn is_complete(&self) -> bool {
        let needed = match self.kind {
            Kind::Leader => 1,
            Kind::Voters(count) => count,
        };
        self.heard.len() >= needed
    }
}
