//! Walks the sessions as of the snapshot index (the *cut*), one slice at a time, while later
//! entries use, end and open sessions.
//!
//! A walk visits each slot of the table once, and skips sessions whose ID is after the cut. An
//! unvisited session can change in only two ways:
//!
//! - It is **used**. Four numbers and the kept reply are saved before the first use. The new
//!   outcome's version shows that it is newer than the cut. Outcomes that slide out of the window
//!   are kept until the walk arrives. The time and memory of a use thus depend on what it changes,
//!   not on the window size.
//! - It **ends**. It is set aside unchanged, and written from there.
//!
//! ```text
//! at the cut         first [ a  b  .  d ]                 . not received
//! used since                     first [ e  d  f  g ]     e, f, g are newer than the cut
//! saved              first, length 4; slid out: a  b
//! written            a  b  (e is newer: none)  d
//! ```

use std::collections::vec_deque::VecDeque;
use std::sync::Arc;

use foldhash::quality::FixedState;
use hashbrown::HashMap;
use kvorum_protocol::{LogIndex, LogTimeMs};

use crate::sessions::table::{Slot, Table};
use crate::sessions::{ApplyResult, Session, Sessions};

/// A walk in progress.
pub(super) struct Walk {
    /// The snapshot index. Higher session IDs and versions are newer than the snapshot.
    pub(super) cut: LogIndex,
    /// The next slot to visit.
    next: Slot,
    /// Pre-images of the unvisited sessions that have been used. The map grows on demand:
    /// preallocating would waste memory when few sessions are used, and rehashing even
    /// [`SESSIONS_MAX`](kvorum_protocol::limits::SESSIONS_MAX) entries takes only a few
    /// milliseconds.
    pub(super) used: HashMap<LogIndex, Before, FixedState>,
    /// The sessions that ended before the walk reached them.
    ended: VecDeque<Ended>,
    /// Allocated capacity for outcomes in `used` and `ended`.
    outcome_capacity: usize,
}

type Ended = (LogIndex, Session, Option<Before>);

/// The parts of a session that have changed since the cut, with their values at the cut.
pub(super) struct Before {
    last_used: LogIndex,
    last_time: LogTimeMs,
    first: u64,
    /// The number of outcomes, including gaps.
    len: usize,
    /// The leading outcomes, which have since slid out of the window.
    left: VecDeque<Option<ApplyResult>>,
    reply: Option<Arc<[u8]>>,
}

/// The pre-image of a session in use. It receives the outcomes that slide out of the window.
pub(super) struct AtCut<'a> {
    before: &'a mut Before,
    /// The walk's allocated capacity for outcomes.
    outcome_capacity: &'a mut usize,
}

/// The result of one slice of a walk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionSlice {
    /// How many sessions were appended.
    pub sessions: u32,
    /// There are no more, and the walk has ended.
    pub is_last: bool,
}

impl Sessions {
    /// Starts a walk of the sessions as of `cut`, the last applied index.
    ///
    /// # Panics
    /// When a walk is in progress.
    pub fn begin_walk(&mut self, cut: LogIndex) {
        assert!(self.walk.is_none(), "one walk at a time");
        self.walk = Some(Walk {
            cut,
            next: Slot::FIRST,
            used: HashMap::with_hasher(FixedState::default()),
            ended: VecDeque::new(),
            outcome_capacity: 0,
        });
    }

    /// Appends the next sessions to `out` with [`Session::encode`], in no particular order. Visits
    /// at most `slots_max` slots, and stops once `bytes_max` bytes are reached.
    ///
    /// # Panics
    /// When no walk is in progress.
    pub fn walk(&mut self, slots_max: usize, bytes_max: usize, out: &mut Vec<u8>) -> SessionSlice {
        let walk = self.walk.as_mut().expect("a walk is in progress");
        let (mut sessions, mut left) = (0, slots_max);
        let out_end = out.len().saturating_add(bytes_max);
        while left > 0 && out.len() < out_end && !walk.is_through(&self.table) {
            sessions += walk.step(&self.table, out);
            left -= 1;
        }
        let is_last = walk.is_through(&self.table);
        if is_last {
            self.walk = None;
        }
        SessionSlice { sessions, is_last }
    }

    /// Aborts the walk, if any. Returns its buffers, which may be slow to drop.
    pub fn end_walk(&mut self) -> impl Send + use<> {
        self.walk.take()
    }
}

impl Walk {
    /// Returns the allocated bytes.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.used.allocation_size()
            + self.ended.capacity() * size_of::<Ended>()
            + self.outcome_capacity * size_of::<Option<ApplyResult>>()
    }

    /// Whether the walk has yet to write this session.
    fn awaits(&self, slot: Slot, id: LogIndex) -> bool {
        slot >= self.next && id <= self.cut
    }

    /// Saves the pre-image of a session before it is used, if the walk still needs it.
    #[inline(never)]
    pub fn before_use(&mut self, slot: Slot, id: LogIndex, session: &Session) -> Option<AtCut<'_>> {
        if !self.awaits(slot, id) {
            return None;
        }
        let before = self.used.entry(id).or_insert_with(|| Before::of(session));
        Some(AtCut { before, outcome_capacity: &mut self.outcome_capacity })
    }

    /// Keeps a session that has ended at `slot`, if the walk still needs it.
    #[inline(never)]
    pub fn take_ended(&mut self, slot: Slot, id: LogIndex, session: Session) {
        if self.awaits(slot, id) {
            let before = self.used.remove(&id);
            self.outcome_capacity += session.outcomes.capacity();
            self.ended.push_back((id, session, before));
        }
    }

    fn is_through(&self, table: &Table) -> bool {
        self.next == table.end() && self.ended.is_empty()
    }

    /// Writes one ended session, or visits one slot. Returns the number of sessions appended.
    fn step(&mut self, table: &Table, out: &mut Vec<u8>) -> u32 {
        if let Some((id, session, before)) = self.ended.pop_front() {
            self.outcome_capacity -= session.outcomes.capacity();
            self.hand_out(id, &session, before, out);
            return 1;
        }
        let passed = self.next;
        self.next = passed.next();
        match table.get(passed) {
            Some((id, session)) if *id <= self.cut => {
                let before = self.used.remove(id);
                self.hand_out(*id, session, before, out);
                1
            }
            _ => 0,
        }
    }

    fn hand_out(
        &mut self,
        id: LogIndex,
        session: &Session,
        before: Option<Before>,
        out: &mut Vec<u8>,
    ) {
        match before {
            None => session.encode(id, out),
            Some(before) => {
                self.outcome_capacity -= before.left.capacity();
                before.restore(session, self.cut).encode(id, out);
            }
        }
    }
}

impl AtCut<'_> {
    /// Saves the outcomes that slide out of the window.
    pub fn keep(self, left: impl ExactSizeIterator<Item = Option<ApplyResult>>) {
        let Before { len, left: kept, .. } = self.before;
        let count = left.len().min(*len - kept.len());
        let (outcome_capacity, wanted) = (kept.capacity(), kept.len() + count);
        if wanted > outcome_capacity {
            // Double the capacity to amortize growth, but never beyond the length at the cut.
            kept.reserve_exact(wanted.max(2 * outcome_capacity).min(*len) - kept.len());
            *self.outcome_capacity += kept.capacity() - outcome_capacity;
        }
        kept.extend(left.take(count));
    }
}

impl Before {
    fn of(session: &Session) -> Before {
        let &Session { last_used, last_time, first, .. } = session;
        let len = session.outcomes.len();
        Before {
            last_used,
            last_time,
            first,
            len,
            left: VecDeque::new(),
            reply: session.reply.clone(),
        }
    }

    /// Reconstructs the session `now` as it was at the cut.
    fn restore(self, now: &Session, cut: LogIndex) -> Session {
        let Before { last_used, last_time, first, len, left: mut outcomes, reply } = self;
        // The outcomes from the cut that are still in the window are at its front.
        outcomes.extend(now.outcomes.iter().copied().take(len - outcomes.len()));
        for outcome in &mut outcomes {
            *outcome = outcome.filter(|outcome| outcome.version <= cut);
        }
        Session { window: now.window, last_used, last_time, first, outcomes, reply }
    }
}

#[cfg(test)]
mod tests;
