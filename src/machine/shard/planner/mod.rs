//! Chooses the moves of a plan, without I/O.
//!
//! The planner reassigns slots in a [`Layout`], and [`Layout::moves`] is the difference, so no slot
//! moves twice. Balancing has two passes:
//!
//! 1. Each large slot stays if its group has space for it, and otherwise goes to the group with
//!    the least fixed weight. Pinned and large slots are fixed from then on.
//! 2. The groups above the common level give contiguous runs of slots to those below it.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use kvorum_protocol::shards::{MOVES_MAX, Map, Move, SLOTS, SlotSet, SlotUsage, Totals};

/// A larger move is split, unless it has one slot. This bounds the work that a failure repeats.
const MOVE_BYTES_MAX: u64 = 1 << 30;

/// On machines, a move has at most the memory limit divided by this, but at least this many bytes.
const MEMORY_DIVISOR: u64 = 16;
const MOVE_BYTES_MIN: u64 = 1 << 20;

/// The weight of an empty slot, by which a nearly empty store is balanced.
const SLOT_WEIGHT: u64 = 16;

/// A group within this percentage of its share needs no move.
const TOLERANCE_PERCENT: u64 = 2;

/// A slot is large if it weighs more than a group's share divided by this.
const LARGE_DIVISOR: u64 = 8;

/// The size and the planned owner of every slot.
#[derive(Clone, Debug)]
pub struct Layout {
    /// The group numbers, in ascending order.
    groups: Vec<u32>,
    slots: Vec<Slot>,
    move_bytes_max: u64,
}

#[derive(Clone, Copy, Debug)]
struct Slot {
    source: u32,
    target: u32,
    totals: Totals,
    is_pinned: bool,
    /// Its group is down, so it neither moves nor counts.
    is_left_out: bool,
}

/// The weight and the slots of one move.
type Batch = (u64, Vec<u16>);

/// The weight of each group.
type Weights = BTreeMap<u32, u64>;

impl Slot {
    fn weight(&self) -> u64 {
        // The bound keeps sums from overflowing, whatever a server reports.
        if self.is_left_out { 0 } else { self.totals.bytes.min(1 << 40) + SLOT_WEIGHT }
    }
}

impl Layout {
    /// Creates the layout that results from the `running` moves. All slots are empty.
    pub(super) fn new<'a>(map: &Map, running: impl Iterator<Item = &'a Move>) -> Layout {
        let mut map = map.clone();
        running.for_each(|order| map.assign(&order.slots, order.target, order.number));
        let slot = |owner| Slot {
            source: owner,
            target: owner,
            totals: Totals::default(),
            is_pinned: false,
            is_left_out: false,
        };
        Layout {
            groups: map.groups.iter().map(|group| group.number).collect(),
            slots: (0..SLOTS).map(|number| slot(map.owner(number))).collect(),
            move_bytes_max: MOVE_BYTES_MAX,
        }
    }

    /// Records the sizes that one group has reported.
    pub(super) fn measure(&mut self, usage: &SlotUsage) {
        for (slot, totals) in usage.slots.iter().zip(&usage.totals) {
            self.slots[usize::from(slot)].totals = *totals;
        }
        usage.pinned.iter().for_each(|slot| self.slots[usize::from(slot)].is_pinned = true);
    }

    /// Keeps the moves small, because a machine with both groups holds the moving keys twice, and
    /// the copy does not count against its limit.
    pub(super) fn fit_moves_into(&mut self, memory_max: u64) {
        // Moves may be only half full, and must still fit into one plan.
        let needed = 4 * self.slots.iter().map(Slot::weight).sum::<u64>() / MOVES_MAX as u64;
        self.move_bytes_max =
            needed.max(memory_max / MEMORY_DIVISOR).clamp(MOVE_BYTES_MIN, MOVE_BYTES_MAX);
    }

    /// Plans as if the store did not have a group and its slots.
    pub(super) fn leave_out(&mut self, group: u32) {
        self.groups.retain(|it| *it != group);
        for slot in self.slots.iter_mut().filter(|slot| slot.target == group) {
            slot.is_pinned = true;
            slot.is_left_out = true;
        }
    }

    fn select(&self, is_selected: impl Fn(&Slot) -> bool) -> SlotSet {
        let slots = (0..SLOTS).zip(&self.slots);
        slots.filter(|(_, slot)| is_selected(slot)).map(|(number, _)| number).collect()
    }

    /// Returns the slots that a group has after the plan.
    pub fn slots_of(&self, group: u32) -> SlotSet {
        self.select(|slot| slot.target == group)
    }

    /// Returns the slots that a lease keeps in the root.
    pub fn pinned(&self) -> SlotSet {
        self.select(|slot| slot.is_pinned && !slot.is_left_out)
    }

    /// Returns the keys and bytes of some slots.
    pub fn totals(&self, slots: &SlotSet) -> Totals {
        let sizes = slots.iter().map(|slot| self.slots[usize::from(slot)].totals);
        sizes.fold(Totals::default(), |sum, totals| Totals {
            keys: sum.keys.saturating_add(totals.keys),
            bytes: sum.bytes.saturating_add(totals.bytes),
            ..sum
        })
    }

    /// Assigns slots to a group, except for the pinned ones.
    pub(super) fn assign(&mut self, slots: &SlotSet, group: u32) {
        for slot in slots.iter() {
            let slot = &mut self.slots[usize::from(slot)];
            slot.target = if slot.is_pinned { slot.target } else { group };
        }
    }

    /// Evens out the bytes of all groups. Changes nothing if they are within the tolerance, or if
    /// the plan is no improvement, which the greedy placement of large slots does not exclude.
    pub(super) fn balance(&mut self) {
        let before = self.descending_weights();
        let share = before.iter().sum::<u64>() / before.len() as u64;
        if before.iter().all(|weight| weight.abs_diff(share) <= share * TOLERANCE_PERCENT / 100) {
            return;
        }
        let mut planned = self.clone();
        planned.spread(&self.groups, self.slots.iter().map(|slot| slot.is_pinned).collect());
        // If the heaviest group is unchanged, the next one decides.
        if planned.descending_weights() < before {
            *self = planned;
        }
    }

    /// Like `balance`, but one group keeps only its pinned slots.
    pub(super) fn balance_without(&mut self, spared: u32) {
        self.drain(spared);
        self.slots
            .iter_mut()
            .filter(|slot| slot.is_pinned)
            .for_each(|slot| slot.target = slot.source);
        self.leave_out(spared);
        self.balance();
    }

    fn descending_weights(&self) -> Vec<u64> {
        let mut weights: Vec<u64> = self.weights(|_| true).into_values().collect();
        weights.sort_unstable_by_key(|weight| Reverse(*weight));
        weights
    }

    /// Spreads the slots of a group over the others, and moves no other slot.
    pub(super) fn drain(&mut self, leaving: u32) {
        let staying: Vec<u32> = self.groups.iter().copied().filter(|it| *it != leaving).collect();
        let is_fixed = self.slots.iter().map(|slot| slot.target != leaving).collect();
        self.spread(&staying, is_fixed);
        // Rounding leaves a few slots. A run of them goes to one group, within the tolerance.
        let (mut weights, mut target) = (self.weights(|_| true), None);
        for slot in self.slots.iter_mut().filter(|slot| slot.target == leaving) {
            let best = lightest(&staying, |group| weights[&group]);
            let limit = weights[&best] + weights[&best] * TOLERANCE_PERCENT / 100;
            target = target.filter(|last| weights[last] + slot.weight() <= limit);
            slot.target = *target.get_or_insert(best);
            *weights.entry(slot.target).or_default() += slot.weight();
        }
    }

    /// Returns the moves, by source and target.
    pub fn moves(&self) -> Vec<Move> {
        let mut batches: BTreeMap<(u32, u32), Vec<Batch>> = BTreeMap::new();
        for (number, slot) in (0..SLOTS).zip(&self.slots).filter(|(_, it)| it.source != it.target) {
            let batches = batches.entry((slot.source, slot.target)).or_default();
            match batches
                .last_mut()
                .filter(|(bytes, _)| bytes + slot.weight() <= self.move_bytes_max)
            {
                Some((bytes, slots)) => {
                    *bytes += slot.weight();
                    slots.push(number);
                }
                None => batches.push((slot.weight(), vec![number])),
            }
        }
        let moves = batches.into_iter().flat_map(|((source, target), batches)| {
            let slots = batches.into_iter().map(|(_, slots)| slots.into_iter().collect());
            slots.map(move |slots| Move { source, target, slots, ..Move::default() })
        });
        moves.collect()
    }

    /// Returns each group's weight, counting only the slots at the selected positions.
    fn weights(&self, is_counted: impl Fn(usize) -> bool) -> Weights {
        let mut weights: Weights = self.groups.iter().map(|group| (*group, 0)).collect();
        let slots = self.slots.iter().enumerate().filter(|(_, slot)| !slot.is_left_out);
        for (_, slot) in slots.filter(|(at, _)| is_counted(*at)) {
            *weights.entry(slot.target).or_default() += slot.weight();
        }
        weights
    }

    /// Spreads the slots that are not fixed over some groups.
    fn spread(&mut self, groups: &[u32], mut is_fixed: Vec<bool>) {
        let total = self.slots.iter().map(Slot::weight).sum();
        let fixed = self.place_large(groups, &mut is_fixed, total / groups.len() as u64);
        let level = level(groups.iter().map(|group| fixed[group]).collect(), total);
        let goal = |group: &u32| if groups.contains(group) { fixed[group].max(level) } else { 0 };
        let mut surplus: BTreeMap<u32, i64> = BTreeMap::new();
        for (group, weight) in self.weights(|_| true) {
            surplus.insert(group, weight.cast_signed() - goal(&group).cast_signed());
        }
        let tolerance = (level * TOLERANCE_PERCENT / 100).cast_signed();
        if surplus.values().all(|surplus| surplus.abs() <= tolerance) {
            return;
        }
        // The roles are fixed, because correcting a rounding error would cost a further range.
        let (mut donors, receivers): (Vec<u32>, Vec<u32>) =
            surplus.keys().partition(|group| surplus[group] > 0);
        // The last group takes the highest slots, so that a first split is in group order.
        for receiver in receivers.iter().rev() {
            donors.sort_by_key(|donor| Reverse(surplus[donor]));
            for donor in &donors {
                let (mut excess, mut need) = (surplus[donor], -surplus[receiver]);
                if excess <= 0 || need <= 0 {
                    break;
                }
                for at in self.offer(*donor, *receiver).into_iter().filter(|at| !is_fixed[*at]) {
                    let weight = self.slots[at].weight().cast_signed();
                    if excess > 0 && weight < 2 * need && weight < excess + need {
                        self.slots[at].target = *receiver;
                        excess -= weight;
                        need -= weight;
                    } else if excess.min(need) <= tolerance / 2 {
                        // A smaller slot may fit, but is not worth a further range.
                        break;
                    }
                }
                surplus.extend([(*donor, excess), (*receiver, -need)]);
            }
        }
    }

    /// Places and fixes the large slots, the largest first. Returns each group's fixed weight.
    fn place_large(&mut self, groups: &[u32], is_fixed: &mut [bool], share: u64) -> Weights {
        let (mut fixed, weights) = (self.weights(|at| is_fixed[at]), self.weights(|_| true));
        let is_large = |at: &usize| self.slots[*at].weight() > share / LARGE_DIVISOR;
        let mut large: Vec<usize> =
            (0..self.slots.len()).filter(|at| !is_fixed[*at]).filter(is_large).collect();
        large.sort_by_key(|at| Reverse(self.slots[*at].weight()));
        for at in large {
            let slot = &mut self.slots[at];
            let best = lightest(groups, |group| (fixed[&group], weights[&group]));
            let own = fixed[&slot.target];
            let stays = own + slot.weight() <= share || own <= fixed[&best] + share / LARGE_DIVISOR;
            if !stays || !groups.contains(&slot.target) {
                slot.target = best;
            }
            *fixed.entry(slot.target).or_default() += slot.weight();
            is_fixed[at] = true;
        }
        fixed
    }

    /// Returns the donor's slots in the order that creates the fewest ranges: first those that
    /// adjoin the receiver's, then short ranges before long ones.
    fn offer(&self, donor: u32, receiver: u32) -> Vec<usize> {
        let adjoins = |at: Option<usize>| {
            at.and_then(|at| self.slots.get(at)).is_some_and(|slot| slot.target == receiver)
        };
        let (mut runs, mut start) = (Vec::new(), 0);
        for run in self.slots.chunk_by(|one, next| one.target == next.target) {
            let end = start + run.len();
            if run[0].target == donor {
                let (below, above) = (adjoins(start.checked_sub(1)), adjoins(Some(end)));
                let slots: Vec<usize> =
                    if below { (start..end).collect() } else { (start..end).rev().collect() };
                runs.push((!(below || above), run.len(), slots));
            }
            start = end;
        }
        runs.sort_unstable();
        runs.into_iter().flat_map(|(_, _, slots)| slots).collect()
    }
}

fn lightest<K: Ord>(groups: &[u32], weight: impl Fn(u32) -> K) -> u32 {
    groups.iter().copied().min_by_key(|group| weight(*group)).expect("the root always stays")
}

/// Returns the weight that all groups can reach, except those whose fixed weight is higher.
fn level(mut fixed: Vec<u64>, mut total: u64) -> u64 {
    fixed.sort_unstable();
    while let [_, .., heaviest] = fixed[..]
        && heaviest > total / fixed.len() as u64
    {
        total -= heaviest;
        fixed.pop();
    }
    total / fixed.len() as u64
}

#[cfg(test)]
mod tests;
