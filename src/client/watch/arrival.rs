//! The search for a move's `Take` in a stream that was opened for that move, without I/O.
//!
//! The stream starts at an index of another log, which may be older than the target's history. The
//! watch needs nothing before the `Take`, so the stream may skip ahead. A server does not report
//! where its history begins, so each skip halves the distance to an index after the `Take`. The
//! `Take` must then be the first item of the stream, or the watch is reset.

use kvorum_protocol::LogIndex;
use kvorum_protocol::shards::{Move, SlotSet};

use super::stream::Item;

/// A move whose `Give` was delivered, and the state of its target's stream.
#[derive(Debug)]
pub struct Arrival {
    order: Move,
    state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The stream has neither skipped entries nor delivered a handover.
    Awaited,
    /// The stream has skipped entries. The `Take` is at or before this index.
    Sought(LogIndex),
    /// The stream has delivered a handover, and may skip no more.
    Over { has_skipped: bool },
}

/// The treatment of a stream's item.
#[derive(Debug)]
pub enum Verdict {
    /// Process it as usual.
    Accept,
    /// Drop it, because it is not yet known whether changes were skipped.
    Ignore,
    /// The stream's position is older than the server's history, and may [skip](Arrival::skip).
    Skip,
    /// Changes may have been skipped.
    Reset,
}

impl Arrival {
    pub fn new(order: Move) -> Arrival {
        Arrival { order, state: State::Awaited }
    }

    /// Records the `Give` of another move to this target. Returns false if its `Take` may have been
    /// skipped. A group takes moves in the order of their numbers.
    pub fn give(&mut self, order: Move) -> bool {
        if order.number >= self.order.number {
            return true;
        }
        self.order = order;
        matches!(self.state, State::Awaited | State::Over { has_skipped: false })
    }

    /// Records the next item of the target's stream.
    pub fn check(&mut self, item: &Item) -> Verdict {
        match (self.state, item) {
            (State::Awaited | State::Sought(_), Item::Behind) => Verdict::Skip,
            (State::Awaited, Item::Handover(..)) => {
                self.state = State::Over { has_skipped: false };
                Verdict::Accept
            }
            (State::Sought(_), Item::Handover(_, it)) if it.order.number == self.order.number => {
                self.state = State::Over { has_skipped: true };
                Verdict::Accept
            }
            (State::Sought(end), Item::Progress(version)) if *version < end => Verdict::Ignore,
            (State::Sought(_), _) => Verdict::Reset,
            (State::Awaited | State::Over { .. }, _) => Verdict::Accept,
        }
    }

    /// Returns the position to try after `behind`, if any is left. `shown_at` is called for the
    /// first skip, and returns an index at which the target has the slots.
    pub fn skip(
        &mut self,
        behind: LogIndex,
        shown_at: impl FnOnce(&SlotSet) -> Option<LogIndex>,
    ) -> Option<LogIndex> {
        let end = match self.state {
            State::Sought(end) => end,
            _ => shown_at(&self.order.slots)?,
        };
        self.state = State::Sought(end);
        Some(LogIndex(behind.0.midpoint(end.0))).filter(|next| *next > behind)
    }
}
