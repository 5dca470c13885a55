//! Client sessions. Each stores the outcomes of its recent writes, so that a retried write is
//! answered without being applied again (Ongaro, "Consensus: bridging theory and practice", section
//! 6.3).
//!
//! Sessions are part of the replicated state. Expiry, eviction and the window depend only on the
//! log: time is log time, and recency is an entry's index. All nodes with the same applied index
//! therefore agree, regardless of when they started.
//!
//! ```text
//! one session, window 8            first                    highest sequence seen
//!                                    v                        v
//!   sequences   ... 11  12  13  14 | 15  16  17  18  19  20  21 |
//!               too old              ok   ?  ok  ok   ?   ?  ok   ? not received yet
//! ```

use std::cmp::Reverse;
use std::collections::binary_heap::{BinaryHeap, PeekMut};
use std::collections::vec_deque::VecDeque;
use std::sync::Arc;

use kvorum_protocol::limits::{SESSION_IDLE_MAX_MS, SESSION_SLOTS_MAX, SESSIONS_MAX};
use kvorum_protocol::{LogIndex, LogTimeMs, SessionSequence};

use crate::digest::{self, Sum};
use crate::outcome::{Applied, ApplyResult};

use table::{Slot, Table};
use walk::{AtCut, Walk};

pub use encoded::{ALL_SESSIONS_BYTES_MAX, SESSION_BYTES_MAX};
pub use walk::SessionSlice;

mod encoded;
mod pops;
#[cfg(feature = "seeded-bugs")]
mod seeded;
mod table;
mod walk;

/// Limits on sessions. They must be equal on all nodes, or their states diverge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionBounds {
    /// Maximum number of sessions.
    pub sessions: usize,
    /// Maximum sum of their windows.
    pub slots: usize,
    /// A session expires after this many milliseconds of log time without use.
    pub idle_ms: u64,
}

impl Default for SessionBounds {
    fn default() -> SessionBounds {
        SessionBounds {
            sessions: SESSIONS_MAX,
            slots: SESSION_SLOTS_MAX,
            idle_ms: SESSION_IDLE_MAX_MS,
        }
    }
}

/// One session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    /// How many outcomes it keeps.
    pub window: u32,
    /// The last entry that used it; initially the one that opened it.
    pub last_used: LogIndex,
    /// Log time of that entry.
    pub last_time: LogTimeMs,
    /// The lowest sequence that is not too old; 1 at first.
    pub first: u64,
    /// The outcomes from `first` to the highest sequence number seen; `None` for writes not
    /// received. Length and capacity are at most `window`.
    pub outcomes: VecDeque<Option<ApplyResult>>,
    /// The reply of the only outcome, if the session [keeps pops](Session::keeps_pops) and that
    /// write is one.
    pub reply: Option<Arc<[u8]>>,
}

impl Session {
    fn new(window: u32, index: LogIndex, time: LogTimeMs) -> Session {
        let (last_used, last_time) = (index, time);
        Session { window, last_used, last_time, first: 1, outcomes: VecDeque::new(), reply: None }
    }

    /// Whether a write with this sequence number would be applied.
    #[must_use]
    pub fn is_new(&self, sequence: u64) -> bool {
        let Some(ahead) = sequence.checked_sub(self.first) else { return false };
        usize::try_from(ahead).ok().and_then(|at| *self.outcomes.get(at)?).is_none()
    }

    fn reply_bytes(&self) -> usize {
        self.reply.as_ref().map_or(0, |reply| reply.len())
    }

    /// Returns the position of a sequence number's outcome, sliding the window forward if
    /// necessary, or `None` if it is below the window. `at_cut` receives the outcomes that slide
    /// out.
    fn slot(
        &mut self,
        name: SessionSequence,
        digest: &mut Sum,
        at_cut: Option<AtCut<'_>>,
    ) -> Option<usize> {
        let ahead = name.sequence.checked_sub(self.first)?;
        let moves = ahead.saturating_sub(u64::from(self.window) - 1);
        if moves > 0 {
            let forgotten = usize::try_from(moves).unwrap_or(usize::MAX).min(self.outcomes.len());
            self.terms_of(LogIndex(name.session), forgotten).for_each(|term| digest.subtract(term));
            let left = self.outcomes.drain(..forgotten);
            if let Some(at_cut) = at_cut {
                at_cut.keep(left);
            }
            self.first += moves;
        }
        let slot = usize::try_from(ahead - moves).expect("within a window");
        if slot >= self.outcomes.len() {
            self.grow(slot + 1);
        }
        Some(slot)
    }

    /// Returns the state hash terms of the first `count` outcomes.
    fn terms_of(&self, id: LogIndex, count: usize) -> impl Iterator<Item = u64> {
        let known = (self.first..=u64::MAX).zip(self.outcomes.iter().take(count));
        known.filter_map(move |(sequence, outcome)| {
            let name = SessionSequence { session: id.0, sequence };
            outcome.as_ref().map(|outcome| digest::outcome(name, outcome))
        })
    }

    /// Returns the session's contribution to the state hash.
    #[must_use]
    pub fn digest(&self, id: LogIndex) -> Sum {
        let mut sum = Sum::default();
        sum.add(self.term(id));
        self.terms_of(id, self.outcomes.len()).for_each(|term| sum.add(term));
        self.reply.iter().for_each(|reply| sum.add(pops::term(id, reply)));
        sum
    }

    fn grow(&mut self, len: usize) {
        const FIRST_CAPACITY: usize = 4;
        let capacity = self.outcomes.capacity();
        if len > capacity {
            let window = self.window as usize;
            let wanted = len.max(2 * capacity).max(FIRST_CAPACITY).min(window);
            self.outcomes.reserve_exact(wanted - self.outcomes.len());
        }
        self.outcomes.resize(len, None);
    }

    /// Returns its term in the state hash, without its outcomes.
    #[inline]
    fn term(&self, id: LogIndex) -> u64 {
        digest::session(id, self.window, self.first, self.last_used)
    }
}

/// A session's last use, as recorded in the LRU heap.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Use {
    index: LogIndex,
    session: LogIndex,
}

/// All sessions of a cluster.
pub struct Sessions {
    bounds: SessionBounds,
    /// By the index of the entry that opened each.
    table: Table,
    /// The LRU heap. Writes do not update it: a stale entry is refreshed when it reaches the front.
    /// Every session has at least one entry.
    by_use: BinaryHeap<Reverse<Use>>,
    sums: Sums,
    /// The snapshot walk in progress, if any.
    walk: Option<Walk>,
}

/// Totals over all sessions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Sums {
    /// Sum of the windows.
    slots: usize,
    /// Allocated capacity for outcomes.
    outcome_capacity: usize,
    /// The size of the kept replies.
    reply_bytes: usize,
    /// The part of all sessions in the state hash.
    digest: Sum,
}

impl Sums {
    fn add(&mut self, id: LogIndex, session: &Session) {
        self.slots += session.window as usize;
        self.outcome_capacity += session.outcomes.capacity();
        self.reply_bytes += session.reply_bytes();
        self.digest = self.digest.and(session.digest(id));
    }

    fn subtract(&mut self, id: LogIndex, session: &Session) {
        self.slots -= session.window as usize;
        self.outcome_capacity -= session.outcomes.capacity();
        self.reply_bytes -= session.reply_bytes();
        self.digest = self.digest.without(session.digest(id));
    }
}

/// The outcome slot of one session write.
pub struct Known<'a> {
    name: SessionSequence,
    session: &'a mut Session,
    /// The position in the session's outcomes.
    at: usize,
    sums: &'a mut Sums,
}

impl Known<'_> {
    /// Returns the outcome, if the write has been applied before.
    #[inline]
    #[must_use]
    pub fn outcome(&self) -> Option<ApplyResult> {
        self.session.outcomes[self.at]
    }

    /// Records the outcome of the write's first application.
    #[inline]
    pub fn note(self, outcome: ApplyResult) {
        debug_assert!(self.outcome().is_none(), "a write has one outcome");
        self.sums.digest.add(digest::outcome(self.name, &outcome));
        self.session.outcomes[self.at] = Some(outcome);
    }
}

impl Sessions {
    /// Creates an empty session table.
    #[must_use]
    pub fn new(bounds: SessionBounds) -> Sessions {
        Sessions {
            bounds,
            table: Table::new(),
            by_use: BinaryHeap::new(),
            sums: Sums::default(),
            walk: None,
        }
    }

    /// Returns the number of sessions, including expired ones that are not removed yet.
    #[inline]
    #[must_use]
    pub fn len(&self) -> usize {
        self.table.len()
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the allocated bytes, including the buffers of a snapshot walk.
    #[inline]
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.table.bytes()
            + self.by_use.capacity() * size_of::<Use>()
            + self.sums.outcome_capacity * size_of::<Option<ApplyResult>>()
            + self.sums.reply_bytes
            + self.walk.as_ref().map_or(0, Walk::bytes)
    }

    /// The part of all sessions in the state hash.
    #[must_use]
    pub fn digest(&self) -> Sum {
        self.sums.digest
    }

    /// Recomputes `digest` from all sessions.
    #[must_use]
    pub fn digest_from_scratch(&self) -> Sum {
        let each = self.table.iter().map(|(id, session)| session.digest(id));
        each.fold(Sum::default(), Sum::and)
    }

    /// Opens a session whose ID is `index`. Removes expired sessions, and evicts others if
    /// necessary.
    pub fn open(&mut self, index: LogIndex, time: LogTimeMs, window: u32) {
        self.free_capacity(time, Some(window as usize));
        self.load(index, Session::new(window, index, time));
    }

    /// Inserts an existing session, for example from a snapshot.
    pub fn load(&mut self, id: LogIndex, session: Session) {
        self.sums.add(id, &session);
        self.by_use.push(Reverse(Use { index: session.last_used, session: id }));
        self.table.insert(id, session);
    }

    /// Returns the session with this ID, which may have expired.
    #[inline]
    #[must_use]
    pub fn get(&self, id: LogIndex) -> Option<&Session> {
        self.table.slot_of(id).map(|slot| self.table.at(slot))
    }

    /// Returns all sessions with their IDs, in the order in which they were opened.
    #[must_use]
    pub fn in_order(&self) -> Vec<(LogIndex, &Session)> {
        let mut all: Vec<_> = self.table.iter().collect();
        all.sort_unstable_by_key(|(id, _)| *id);
        all
    }

    /// Removes the expired sessions if their replies may leave no space for that of a pop. Precedes
    /// each session write.
    #[inline]
    pub fn release_replies(&mut self, time: LogTimeMs, cluster_version: u16) {
        if self.sums.reply_bytes > pops::crowded_bytes(cluster_version) {
            self.free_capacity(time, None);
        }
    }

    /// Looks up the session write in the entry at `index`. If it already has an outcome, the caller
    /// replies with that. Otherwise the caller applies the write and records its outcome.
    ///
    /// # Errors
    /// The session has expired or the sequence number is too old. The write must not be applied.
    #[inline]
    pub fn outcome_of(
        &mut self,
        name: SessionSequence,
        index: LogIndex,
        time: LogTimeMs,
    ) -> Result<Known<'_>, Applied> {
        let id = LogIndex(name.session);
        let slot = self.table.slot_of(id).ok_or(Applied::SessionExpired)?;
        if self.bounds.is_over(self.table.at(slot).last_time, time) {
            self.end(slot);
            return Err(Applied::SessionExpired);
        }
        let session = self.table.at_mut(slot);
        let at_cut = match &mut self.walk {
            None => None,
            Some(walk) => walk.before_use(slot, id, session),
        };
        let outcome_capacity = session.outcomes.capacity();
        let before = session.term(id);
        let sums = &mut self.sums;
        let at = session.slot(name, &mut sums.digest, at_cut).ok_or(Applied::SequenceTooOld)?;
        sums.outcome_capacity += session.outcomes.capacity() - outcome_capacity;
        if let Some(acknowledged) = session.reply.take_if(|_| session.outcomes[at].is_none()) {
            sums.reply_bytes -= acknowledged.len();
            sums.digest.subtract(pops::term(id, &acknowledged));
        }
        session.last_used = index;
        session.last_time = time;
        sums.digest.subtract(before);
        sums.digest.add(session.term(id));
        Ok(Known { name, session, at, sums })
    }

    /// Removes a session.
    fn end(&mut self, slot: Slot) {
        let (id, session) = self.table.remove(slot);
        self.sums.subtract(id, &session);
        if let Some(walk) = &mut self.walk {
            walk.take_ended(slot, id, session);
        }
    }

    /// Removes the sessions that have expired at `time`. If a new session has a `window`, evicts
    /// others until it fits.
    fn free_capacity(&mut self, time: LogTimeMs, window: Option<usize>) {
        loop {
            let Some(mut front) = self.by_use.peek_mut() else { return };
            let Reverse(queued) = *front;
            let Some(slot) = self.table.slot_of(queued.session) else {
                PeekMut::pop(front);
                continue;
            };
            // Stale entries must decide nothing: a node that has loaded a snapshot has none.
            let &Session { last_used: index, last_time, .. } = self.table.at(slot);
            if index > queued.index {
                *front = Reverse(Use { index, session: queued.session });
                continue;
            }
            let is_full = window.is_some_and(|window| {
                self.table.len() >= self.bounds.sessions
                    || self.sums.slots + window > self.bounds.slots
            });
            // A last use in the future is from before a correction of log time.
            if !is_full && time.0.abs_diff(last_time.0) <= self.bounds.idle_ms {
                return;
            }
            PeekMut::pop(front);
            self.end(slot);
        }
    }
}

impl SessionBounds {
    /// Whether a session last used at `last` has expired at `now`.
    fn is_over(&self, last: LogTimeMs, now: LogTimeMs) -> bool {
        now.0.saturating_sub(last.0) > self.idle_ms
    }
}

#[cfg(test)]
mod tests;
