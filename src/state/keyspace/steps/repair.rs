//! The steps that keep a store going when a group is down, lost or restored. They need cluster
//! version 9.
//!
//! A group has one move at a time. When the root gives it a later one, the earlier one is
//! cancelled, and its other end may be down. The group then *sets it aside*: it keeps the outcome
//! until the target confirms it, and the keys until the outcome is known.

use kvorum_commands::keyspace::Leases as _;
use kvorum_crash::inject_bug;
use kvorum_protocol::shards::{
    Attempt, Map, Message as _, MoveState, Phase, ROOT, Record, SlotSet, StepError, Verdict,
};

use super::root::fail;
use super::source::CANCELLED;
use super::{EPOCH_END, MALFORMED, Stepped, Steps, refused};
use crate::store::SlotState;
use crate::store::extension::{BACKUP_SOURCE, HeldCopy, is_complete};

const PURGING: &str = "it is deleting the keys of an unfinished move";

impl Steps<'_, '_> {
    /// Sets aside the moves below `number`.
    pub(super) fn make_way(&mut self, record: &mut Record, number: u64) {
        if !self.is_extended() {
            return;
        }
        if record.departure.as_ref().is_some_and(|it| it.order.number < number) {
            self.set_departure_aside(record);
        }
        if record.last_attempt.number < number {
            self.set_arrival_aside(record);
        }
    }

    /// Ends the departure for the root, without the target's confirmation.
    pub(super) fn set_departure_aside(&mut self, record: &mut Record) {
        let Some(number) = record.departure.as_ref().map(|it| it.order.number) else { return };
        self.abort(record, Verdict { number, failure: Some(CANCELLED.into()) });
        let departure = record.departure.take().expect("an abort keeps it");
        if departure.phase() == Phase::Given {
            record.verdict = Verdict { number, failure: None };
        }
        self.amend_extension(|it| it.departures.push(departure));
    }

    pub(super) fn set_arrival_aside(&mut self, record: &mut Record) {
        let copy = HeldCopy::of_arrival(record);
        inject_bug!(self.keys.store, ReadyArrivalDropped, copy = copy.filter(|_| false));
        if record.arrival.take().is_some() {
            record.last_attempt = Attempt::last_of(record.last_attempt.number);
            self.amend_extension(|it| it.copies.extend(copy));
        }
    }

    /// Releases all that waits for the other end of a move.
    pub(super) fn release(&mut self, number: u64) {
        self.amend_extension(|it| {
            it.departures.retain(|departure| departure.order.number != number);
            it.copies.retain(|copy| copy.number != number);
        });
    }

    /// Ends the moves of removed groups, and releases the copies that later moves have outdated.
    pub(super) fn follow_map(&mut self, record: &mut Record) {
        // The groups of a restored store may be of different ages, so a claim proves nothing.
        if !self.is_extended() || !is_complete(&record.map) {
            return;
        }
        if record.departure.as_ref().is_some_and(|it| record.map.removed.contains(&it.order.target))
        {
            self.set_departure_aside(record);
        }
        if record.arrival.as_ref().is_some_and(|it| record.map.removed.contains(&it.source)) {
            self.set_arrival_aside(record);
        }
        self.release_outdated(&record.map);
    }

    /// Takes the slots that a source has given, according to `other`, before it was removed.
    pub(super) fn take_orphaned_copies(&mut self, record: &mut Record, other: &Map) {
        let own = record.map.own;
        for copy in self.keys.store.slots.extension().copies.clone() {
            let is_given = other.claims.iter().any(|it| (it.group, it.epoch) == (own, copy.number));
            let is_orphaned = is_complete(&record.map) && record.map.removed.contains(&copy.peer);
            if copy.is_arrival && is_given && is_orphaned {
                self.take_copy(record, &copy);
                self.renew_leases(&copy.slots);
            }
        }
    }

    /// Renews the leases of slots that no group has served for an unknown time.
    pub(super) fn renew_leases(&mut self, slots: &SlotSet) {
        self.keys.store.leases.in_slots(slots).into_iter().for_each(|id| _ = self.keys.renew(id));
    }

    fn release_outdated(&mut self, map: &Map) {
        self.amend_extension(|it| {
            it.departures.retain(|departure| !map.removed.contains(&departure.order.target));
            it.copies.retain_mut(|copy| {
                let current = map.claims.iter().filter(|claim| claim.epoch <= copy.number);
                let slots = current.flat_map(|claim| claim.slots());
                copy.slots = slots.filter(|slot| copy.slots.contains(*slot)).collect();
                !copy.slots.is_empty()
            });
        });
    }

    pub(super) fn stall(&mut self, mut record: Record, group: u32) -> Stepped {
        let mut stalled = SlotSet::default();
        for order in record.schedule.moves.iter_mut().filter(|order| order.is_open()) {
            // A later move of the same slots depends on a stalled one.
            if !order.involves(group) && !order.slots.iter().any(|slot| stalled.contains(slot)) {
                continue;
            }
            stalled = stalled.iter().chain(order.slots.iter()).collect();
            match order.state() {
                MoveState::Waiting => fail(order, &format!("group {group} does not respond")),
                MoveState::Running => order.set_state(MoveState::Cancelling),
                MoveState::Cancelling | MoveState::Done | MoveState::Failed => {}
            }
        }
        self.dispatch(&mut record.schedule);
        self.save(record)
    }

    pub(super) fn abandon(&mut self, mut record: Record, lost: Vec<u32>) -> Stepped {
        if lost.contains(&ROOT) {
            return refused(
                "group 1 is the root of the store, and cannot be abandoned; restore it",
            );
        }
        let is_known =
            |it: &&u32| record.map.group(**it).is_some() || record.map.removed.contains(it);
        if let Some(group) = lost.iter().find(|group| !is_known(group)) {
            return refused(format!("the store has no group {group}; see kvorum shard list"));
        }
        let schedule = &mut record.schedule;
        for order in schedule.moves.iter_mut().filter(|order| order.is_open()) {
            match lost.iter().find(|group| order.involves(**group)) {
                Some(group) => fail(order, &format!("group {group} was abandoned")),
                None if order.state() == MoveState::Cancelling => {}
                None => return refused("other groups are moving slots; wait, or cancel the moves"),
            }
        }
        schedule.last_move = schedule.last_move.max(record.map.epoch()).saturating_add(1);
        let epoch = Verdict { number: schedule.last_move, failure: None };
        self.merge_map(&mut record, &Map { removed: lost, ..Map::default() });
        self.save(record).map(|_| epoch.encode_to_vec())
    }

    pub(super) fn assign(&mut self, mut record: Record, changes: &Map) -> Stepped {
        if !changes.is_valid() || changes.epoch() >= EPOCH_END {
            return refused(MALFORMED);
        }
        let (own, before) = (record.map.own, record.map.slots_of(record.map.own));
        for claim in &changes.claims {
            record.map.assign(&claim.slots().collect(), claim.group, claim.epoch);
        }
        let gained = record.map.slots_of(own);
        let gained: SlotSet = gained.iter().filter(|slot| !before.contains(*slot)).collect();
        // Only complete copies and the keys of a backup may become visible.
        let is_from_backup = record.arrival.as_ref().is_some_and(|it| it.source == BACKUP_SOURCE);
        if is_from_backup && record.last_attempt.number != changes.epoch() {
            // The command that has sent these keys was interrupted.
            let stored = self.keys.store.slots.record().cloned().unwrap_or_default();
            self.save(Record { arrival: None, ..stored })?;
            return Err(StepError::Retry(PURGING.into()));
        }
        let refill = record.arrival.take_if(|_| is_from_backup);
        let is_refilled = |slot| refill.as_ref().is_some_and(|it| it.slots.contains(slot));
        let is_partial = |slot: &u16| match self.keys.store.slots.state(*slot) {
            SlotState::Foreign => true,
            _ => record.arrival.as_ref().is_some_and(|it| it.slots.contains(*slot)),
        };
        let partial = self
            .keys
            .store
            .slots
            .totals(gained.iter().filter(|it| !is_refilled(*it) && is_partial(it)));
        if partial.keys + partial.leases > 0 {
            return Err(StepError::Retry(PURGING.into()));
        }
        if own == ROOT {
            record.schedule.last_move = record.schedule.last_move.max(record.map.epoch());
        }
        self.merge_map(&mut record, &Map { removed: changes.removed.clone(), ..Map::default() });
        self.release_outdated(&record.map);
        self.amend_extension(|it| it.gains += u64::from(!changes.claims.is_empty()));
        self.save(record)?;
        self.renew_leases(&gained);
        self.keys.expire_fields();
        Ok(Vec::new())
    }
}
