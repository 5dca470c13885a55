//! The steps of a move at its source. Each is ignored unless the move is in the expected phase.

use kvorum_commands::libraries_version;
use kvorum_protocol::shards::{
    Departure, Handover, Message as _, Move, MoveState, Phase, Purge, Record, StepError, Verdict,
};
use kvorum_protocol::{LogIndex, LogTimeMs};

use super::{Stepped, Steps, refused};
use crate::store::extension::HeldCopy;

/// The failure of a cancelled move.
pub(super) const CANCELLED: &str = "cancelled by the operator";

const OTHER_PHASE: &str = "the move is in another phase";

impl Steps<'_, '_> {
    fn enter(&self, departure: &mut Departure, phase: Phase) {
        departure.set_phase(phase);
        departure.index = self.keys.version.0;
        departure.time_ms = self.keys.store.time().0;
    }

    /// Starts, or cancels, the move that the root has ordered.
    ///
    /// # Errors
    /// The root must repeat the order, because a failed move has yet to be dropped at its target.
    pub(super) fn accept_order(
        &mut self,
        record: &mut Record,
        order: Move,
    ) -> Result<(), StepError> {
        if self.keys.store.slots.extension().is_rebuilt {
            return Err(StepError::Retry(super::rebuild::UNFINISHED.into()));
        }
        let (number, is_cancelled) = (order.number, order.state() == MoveState::Cancelling);
        let running = record.departure.as_ref().map_or(0, |departure| departure.order.number);
        if number <= record.verdict.number.max(running) {
            if is_cancelled {
                self.abort(record, Verdict { number, failure: Some(CANCELLED.into()) });
            }
            // The root must not wait for the target of a move that is already committed.
            if is_cancelled && self.is_extended() && record.verdict.number < number {
                self.set_departure_aside(record);
            }
            return Ok(());
        }
        self.make_way(record, number);
        // The root counts a cancelled move as done once it is committed, which precedes `Take`.
        if !is_cancelled && self.is_extended() && self.keys.store.slots.awaits_any(&order.slots) {
            return Err(StepError::Retry("it has yet to take the slots from their source".into()));
        }
        if !is_cancelled && (record.departure.is_some() || record.arrival.is_some()) {
            return Err(StepError::Retry("the target of a failed move has yet to drop it".into()));
        }
        let Move { source, target, ref slots, .. } = order;
        let is_possible = slots.is_valid()
            && slots.iter().all(|slot| record.map.owner(slot) == source)
            && number > record.map.epoch_of(slots)
            && target != source;
        let failure = if is_cancelled {
            CANCELLED.into()
        } else if !is_possible {
            format!("group {source} does not own the slots; make the plan again")
        } else if self.is_importing() {
            format!("group {source} is following an import; finish the import first")
        } else if let Some(reason) = self.flush_refusal() {
            reason
        } else {
            let started_ms = self.keys.store.time().0;
            let departure = Departure { order, started_ms, ..Departure::default() };
            self.enter(record.departure.insert(departure), Phase::Copying);
            return Ok(());
        };
        record.verdict = Verdict { number, failure: Some(failure) };
        Ok(())
    }

    pub(super) fn fence(&mut self, mut record: Record, number: u64) -> Stepped {
        let is_due =
            |it: &&mut Departure| (it.order.number, it.phase()) == (number, Phase::Copying);
        let Some(departure) = record.departure.as_mut().filter(is_due) else {
            return refused(OTHER_PHASE);
        };
        self.enter(departure, Phase::Fenced);
        self.save(record)
    }

    pub(super) fn lift(&mut self, mut record: Record, number: u64) -> Stepped {
        let is_due = |it: &&mut Departure| (it.order.number, it.phase()) == (number, Phase::Fenced);
        let Some(departure) = record.departure.as_mut().filter(is_due) else {
            return refused(OTHER_PHASE);
        };
        self.leave_uncommitted(departure, Phase::Copying);
        self.save(record)
    }

    /// Lifts the fence, if any. A new leader has no record of the pieces already sent.
    pub(crate) fn lift_fence(&mut self) {
        let Some(record) = self.keys.store.slots.record() else { return };
        if let Some(departure) = record.departure.as_ref().filter(|it| it.phase() == Phase::Fenced)
        {
            _ = self.lift(record.clone(), departure.order.number);
        }
    }

    fn leave_uncommitted(&mut self, departure: &mut Departure, phase: Phase) {
        if departure.phase() == Phase::Fenced {
            // The leases of the slots could not be renewed.
            self.keys.record_outage(LogTimeMs(departure.time_ms));
        }
        self.enter(departure, phase);
    }

    pub(super) fn give(&mut self, mut record: Record, fence: u64) -> Stepped {
        let is_due = |it: &&mut Departure| (it.index, it.phase()) == (fence, Phase::Fenced);
        let Some(departure) = record.departure.as_mut().filter(is_due) else {
            return refused(OTHER_PHASE);
        };
        let number = departure.order.number;
        if let Some(reason) = self.flush_refusal() {
            self.abort(&mut record, Verdict { number, failure: Some(reason) });
            return self.save(record);
        }
        if self.is_extended() && libraries_version(self.keys) > LogIndex(fence) {
            // The target may not have the change, because the fence holds only the writes to keys.
            return self.lift(record, number);
        }
        self.enter(departure, Phase::Given);
        let handover = departure.handover();
        let Move { target, ref slots, .. } = handover.order;
        record.map.assign(slots, target, number);
        if self.is_extended() {
            let copy = HeldCopy { number, peer: target, slots: slots.clone(), is_arrival: false };
            self.amend_extension(|it| it.copies.push(copy));
        }
        self.save(record).inspect(|_| self.note_handover(&handover))
    }

    pub(super) fn note_handover(&mut self, handover: &Handover) {
        self.keys.history.note_handover(self.keys.version, &handover.encode_to_vec());
    }

    /// Aborts a move, and records the verdict at once, because the target may never reply again.
    pub(super) fn abort(&mut self, record: &mut Record, verdict: Verdict) {
        let may_abort = |it: &&mut Departure| {
            it.order.number == verdict.number
                && matches!(it.phase(), Phase::Copying | Phase::Fenced)
        };
        if let Some(departure) = record.departure.as_mut().filter(may_abort) {
            departure.order.failure = verdict.failure.unwrap_or_default();
            self.leave_uncommitted(departure, Phase::Aborted);
            record.verdict = Verdict { failure: Some(departure.order.failure.clone()), ..verdict };
        }
    }

    /// Deletes leftovers, without events: no client could see them.
    pub(super) fn purge(&mut self, purge: &Purge) -> Stepped {
        for (database, key) in purge.names.iter().filter_map(|name| name.split_first()) {
            if self.keys.store.slots.is_leftover(*database, key) {
                self.keys.store.remove_if(*database, key, |_, _| true);
            }
        }
        Ok(Vec::new())
    }

    pub(super) fn finish(&mut self, mut record: Record, number: u64) -> Stepped {
        let Some(departure) = record.departure.take_if(|it| it.order.number == number) else {
            return refused(OTHER_PHASE);
        };
        match departure.phase() {
            Phase::Copying | Phase::Fenced => return refused(OTHER_PHASE),
            Phase::Given => record.verdict = Verdict { number, failure: None },
            Phase::Aborted => {}
        }
        self.save(record)
    }
}
