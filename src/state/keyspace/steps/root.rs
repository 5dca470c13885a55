//! The root's steps: it numbers the groups and schedules the moves.

use std::collections::BTreeSet;

use kvorum_protocol::peer::SECRET_BYTES_MIN;
use kvorum_protocol::shards::{
    GROUPS_MAX, HOLD_MS_MAX, Invitation, MOVES_MAX, Map, Message as _, Move, MoveState, Plan, ROOT,
    Record, Schedule, Verdict,
};

use super::source::CANCELLED;
use super::{EPOCH_END, MALFORMED, Stepped, Steps, refused};
use crate::store::extension::absent_groups;

/// Returns the reason why a move cannot start from the ownership in `map`, if any.
fn fault_of(map: &Map, order: &Move) -> Option<String> {
    let Move { source, target, slots, .. } = order;
    let is_absent = |number: &&u32| map.group(**number).is_none_or(|it| it.members.is_empty());
    if let Some(number) = [source, target].into_iter().find(is_absent) {
        return Some(format!("the store has no group {number}; see kvorum shard list"));
    }
    if source == target || !slots.is_valid() || slots.is_empty() {
        return Some(MALFORMED.into());
    }
    let slot = slots.iter().find(|slot| map.owner(*slot) != *source)?;
    Some(format!("group {source} does not own slot {slot}; make the plan again"))
}

pub(super) fn fail(order: &mut Move, cause: &str) {
    order.set_state(MoveState::Failed);
    order.failure = cause.into();
}

impl Steps<'_, '_> {
    pub(super) fn reserve(&mut self, proposal: Invitation) -> Stepped {
        if self.keys.store.has_indexes() {
            return refused(
                "a cluster with search indexes cannot be sharded; see FT._LIST, and drop \
                them with FT.DROPINDEX",
            );
        }
        let mut record = match (self.keys.store.slots.record(), &proposal.map.groups[..]) {
            (Some(record), _) => record.clone(),
            (None, [root]) if proposal.secret.len() >= SECRET_BYTES_MIN => Record {
                map: Map::new(proposal.map.store, root.clone()),
                secret: proposal.secret,
                schedule: Schedule { last_group: ROOT, ..Schedule::default() },
                ..Record::default()
            },
            (None, _) => return refused(MALFORMED),
        };
        if record.map.own != ROOT {
            return refused("only group 1 adds groups");
        }
        // A restored root learns of the groups that were added after its backup.
        let known = record.map.groups.iter().map(|it| &it.number).chain(&record.map.removed);
        let known = known.copied().filter(|_| self.is_extended()).max().unwrap_or(ROOT);
        let number = record.schedule.last_group.max(known).checked_add(1);
        let Some(number) = number.filter(|_| record.map.groups.len() < GROUPS_MAX) else {
            return refused(format!("the store has reached the limit of {GROUPS_MAX} groups"));
        };
        record.schedule.last_group = number;
        let map = Map { own: number, ..record.map.clone() };
        let invitation = Invitation { map, secret: record.secret.clone() };
        self.save(record).map(|_| invitation.encode_to_vec())
    }

    pub(super) fn plan(&mut self, mut record: Record, Plan { base, mut moves }: Plan) -> Stepped {
        let schedule = &mut record.schedule;
        if base != schedule.last_move || schedule.moves.iter().any(|it| self.is_blocking(it)) {
            return refused("another operator has scheduled moves; see kvorum shard list");
        }
        if self.is_extended() {
            if let Some(group) = absent_groups(&record.map).next() {
                return refused(format!("the restored group {group} has not been added yet"));
            }
            schedule.last_move = schedule.last_move.max(record.map.epoch());
        }
        if schedule.last_move >= EPOCH_END {
            return refused(MALFORMED);
        }
        if moves.len() > MOVES_MAX {
            return refused(format!("the plan is over the limit of {MOVES_MAX} moves"));
        }
        let mut map = record.map.clone();
        for order in &mut moves {
            if let Some(fault) = fault_of(&map, order) {
                return refused(fault);
            }
            schedule.last_move += 1;
            order.number = schedule.last_move;
            order.failure = String::new();
            order.set_state(MoveState::Waiting);
            map.assign(&order.slots, order.target, order.number);
        }
        // A cancelled move stays until its source has the order.
        schedule.moves.retain(Move::is_open);
        let first = schedule.moves.len();
        schedule.moves.append(&mut moves);
        self.dispatch(schedule);
        let plan = Plan { base, moves: schedule.moves[first..].to_vec() };
        self.save(record).map(|_| plan.encode_to_vec())
    }

    /// Whether later moves of its groups must wait for a move. A target below cluster version 9
    /// cannot set a cancelled move aside, and would drop keys that it may have been given.
    fn is_blocking(&self, order: &Move) -> bool {
        let upgraded = &self.keys.store.slots.extension().upgraded;
        let can_wait =
            self.is_extended() && order.target == ROOT || upgraded.contains(&order.target);
        order.is_open() && !(can_wait && order.state() == MoveState::Cancelling)
    }

    /// Starts each move whose groups have no earlier one to wait for.
    pub(super) fn dispatch(&self, schedule: &mut Schedule) {
        // A longer hold is from before a correction of log time.
        if let 1..=HOLD_MS_MAX = schedule.held_until_ms.saturating_sub(self.keys.store.time().0) {
            return;
        }
        schedule.held_until_ms = 0;
        let mut busy = BTreeSet::new();
        for order in schedule.moves.iter_mut().filter(|order| self.is_blocking(order)) {
            let is_free = busy.insert(order.source) & busy.insert(order.target);
            if is_free && order.state() == MoveState::Waiting {
                order.set_state(MoveState::Running);
            }
        }
    }

    pub(super) fn cancel(&mut self, mut record: Record, number: u64) -> Stepped {
        // The later moves of the plan may depend on these.
        let mut moves = record.schedule.moves.iter();
        let first = moves
            .find(|it| !self.is_extended() || it.is_open() && it.state() != MoveState::Cancelling);
        if first.is_some_and(|first| first.number <= number) {
            for order in &mut record.schedule.moves {
                match order.state() {
                    MoveState::Waiting => fail(order, CANCELLED),
                    MoveState::Running => order.set_state(MoveState::Cancelling),
                    MoveState::Cancelling | MoveState::Done | MoveState::Failed => {}
                }
            }
        }
        self.save(record)
    }

    pub(super) fn hold(&mut self, mut record: Record, ms: u64) -> Stepped {
        let until = self.keys.store.time().0.saturating_add(ms.min(HOLD_MS_MAX));
        record.schedule.held_until_ms = record.schedule.held_until_ms.max(until);
        self.dispatch(&mut record.schedule);
        self.save(record)
    }

    pub(super) fn remove_group(&mut self, mut record: Record, group: u32) -> Stepped {
        if group == ROOT {
            return refused("group 1 is the root of the store, and cannot be removed");
        }
        if record.map.group(group).is_none() && !record.map.removed.contains(&group) {
            return refused(format!("the store has no group {group}; see kvorum shard list"));
        }
        let is_moving = record.schedule.moves.iter().any(|it| it.is_open() && it.involves(group));
        if is_moving || !record.map.slots_of(group).is_empty() {
            return refused(format!("group {group} has slots or open moves; drain it first"));
        }
        self.merge_map(&mut record, &Map { removed: vec![group], ..Map::default() });
        self.save(record)
    }

    /// Records the outcome of a move of the group `source`, and starts the next moves.
    pub(super) fn settle(&self, record: &mut Record, source: u32, verdict: Verdict) {
        let moves = &mut record.schedule.moves;
        let is_it = |it: &&mut Move| (it.number, it.source) == (verdict.number, source);
        let Some(order) = moves.iter_mut().find(is_it).filter(|it| it.is_open()) else { return };
        if let Some(cause) = verdict.failure {
            let was_blocking = self.is_blocking(order);
            fail(order, &cause);
            let waiting =
                moves.iter_mut().filter(|it| was_blocking && it.state() == MoveState::Waiting);
            waiting.for_each(|it| fail(it, "an earlier move of the plan has failed"));
            return;
        }
        if self.is_extended()
            && order.target == ROOT
            && self.keys.store.slots.awaits_any(&order.slots)
        {
            // The source has set the cancelled move aside. It ends with its `Take`.
            return;
        }
        order.set_state(MoveState::Done);
        // The root's own slots have changed with its `Give` or `Take`.
        if !order.involves(ROOT) {
            record.map.assign(&order.slots, order.target, order.number);
        }
        self.dispatch(&mut record.schedule);
    }
}
