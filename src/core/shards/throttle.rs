//! Holds back the writes to moving slots: some while they change keys faster than the move sends
//! them, and all once the fence is in the log.

use std::collections::BTreeSet;

use kvorum_protocol::shards::SlotSet;

/// The most slots whose writes wait entirely. With more, all writers share the delay.
const HELD_MAX: usize = 8;

/// The credit of one write. A fraction lets one write pass per several pieces, for huge values.
const WRITE: u64 = 1 << 10;

/// The limit on the writes to the slots of a move.
pub(super) struct Gate {
    pub(super) slots: SlotSet,
    /// The credit that each piece grants; `None` for no limit.
    rate: Option<u64>,
    credit: u64,
    /// The slots of the large keys that keep changing. Their writes wait until the move ends.
    held: BTreeSet<u16>,
    /// The fence is in the log, and not applied yet.
    pub(super) is_closed: bool,
}

impl Gate {
    pub(super) fn new(slots: SlotSet) -> Gate {
        Gate { slots, rate: None, credit: 0, held: BTreeSet::new(), is_closed: false }
    }

    /// Whether writes are slowed down.
    pub(super) fn is_throttling(&self) -> bool {
        self.rate.is_some() || !self.held.is_empty()
    }

    /// Whether all writes to a slot wait.
    pub(super) fn is_held(&self, slot: u16) -> bool {
        self.held.contains(&slot)
    }

    /// Holds the writes to some slots. Returns false if that changes nothing, or they are too many.
    pub(super) fn hold(&mut self, slots: &BTreeSet<u16>) -> bool {
        let count = self.held.union(slots).count();
        let is_new = self.held.len() < count && count <= HELD_MAX;
        self.held.extend(slots.iter().filter(|_| is_new));
        is_new
    }

    /// Returns whether a write may pass, and counts it.
    pub(super) fn admit(&mut self) -> bool {
        let passes = !self.is_closed && (self.rate.is_none() || self.credit >= WRITE);
        self.credit = self.credit.saturating_sub(if passes { WRITE } else { 0 });
        passes
    }

    /// Halves the rate of writes, starting from that at which a round has sent keys.
    pub(super) fn tighten(&mut self, keys: u64, pieces: u64) {
        let sent = keys * WRITE / pieces.max(1);
        self.rate = Some((self.rate.map_or(sent, |rate| rate.min(sent)) / 2).max(1));
    }

    /// Grants the credit of one piece.
    pub(super) fn refill(&mut self) {
        self.credit = self.rate.map_or(0, |rate| (self.credit + rate).min(rate.max(WRITE)));
    }

    /// Removes the limit, because the move makes no progress anyway.
    pub(super) fn open(&mut self) {
        self.rate = None;
        self.held = BTreeSet::new();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admitted(gate: &mut Gate, pieces: usize) -> usize {
        let mut after_piece = |_| {
            gate.refill();
            (0..1000).take_while(|_| gate.admit()).count()
        };
        (0..pieces).map(&mut after_piece).sum()
    }

    #[test]
    fn each_round_without_progress_halves_the_writes() {
        let mut gate = Gate::new(SlotSet::all());
        assert_eq!(admitted(&mut gate, 1), 1000);
        gate.tighten(400, 4);
        assert_eq!(admitted(&mut gate, 2), 100);
        gate.tighten(400, 4);
        assert_eq!(admitted(&mut gate, 2), 50);
        gate.tighten(1, 8);
        assert_eq!(admitted(&mut gate, 32), 2);
        gate.open();
        assert_eq!(admitted(&mut gate, 1), 1000);
        gate.is_closed = true;
        assert_eq!(admitted(&mut gate, 1), 0);
    }
}
