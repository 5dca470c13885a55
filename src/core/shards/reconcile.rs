//! Chooses one owner for each slot after a restore, or after the loss of a group, without I/O.

use std::collections::BTreeMap;

use kvorum_protocol::shards::{Map, ROOT, SLOTS, SlotSet};
use kvorum_state::store::extension::HeldCopy;

/// The state of one group that has survived.
#[derive(Clone, Debug)]
pub struct Holdings {
    /// Its map.
    pub map: Map,
    /// Its complete copies of slots that it does not own.
    pub copies: Vec<HeldCopy>,
}

/// The slots that need a new epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reconciliation {
    /// The slots that each group gets, because it has their latest keys.
    pub kept: BTreeMap<u32, SlotSet>,
    /// The slots whose keys no group has, by their last owner.
    pub lost: BTreeMap<u32, SlotSet>,
    /// The highest epoch that any of the groups knows.
    pub epoch: u64,
}

impl Reconciliation {
    /// Returns the partial map that gives slots to groups at an epoch.
    pub fn claims<'s>(slots: impl IntoIterator<Item = (&'s u32, &'s SlotSet)>, epoch: u64) -> Map {
        let mut map = Map::default();
        slots.into_iter().for_each(|(group, slots)| map.assign(slots, *group, epoch));
        map.claims.retain(|claim| claim.epoch == epoch);
        map
    }
}

/// The age of a group's keys of a slot. A later one compares greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Age {
    epoch: u64,
    kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    /// A copy at a target, whose move may have been aborted.
    Undecided,
    /// A copy at the source of a committed move.
    Given,
    /// A copy at the target of a committed move.
    Arrived,
    Owned,
}

/// Returns the owner and the epoch of each slot.
pub(super) fn owners(map: &Map) -> Vec<(u32, u64)> {
    let mut owners = vec![(ROOT, 0); SLOTS.into()];
    for claim in &map.claims {
        claim.slots().for_each(|slot| owners[usize::from(slot)] = (claim.group, claim.epoch));
    }
    owners
}

/// The slots that may need a new epoch. Running groups may be moving the others.
#[derive(Clone, Copy, Debug)]
pub enum Scope<'a> {
    /// All slots, because all groups are restored, possibly from different times.
    Restored,
    /// The slots that depend on a group which has not survived.
    Running,
    /// The slots that were moving from or to these rebuilt groups.
    Rebuilt(&'a [u32]),
}

/// Finds the slots on which the groups do not agree.
#[must_use]
pub fn reconcile(groups: &[Holdings], scope: Scope<'_>) -> Reconciliation {
    let is_rebuilt = |group| matches!(scope, Scope::Rebuilt(rebuilt) if rebuilt.contains(&group));
    let maps: Vec<_> = groups.iter().map(|group| owners(&group.map)).collect();
    let is_present = |number: u32| groups.iter().any(|group| group.map.own == number);
    let (mut kept, mut lost) = (BTreeMap::new(), BTreeMap::new());
    for slot in 0..SLOTS {
        let claims = maps.iter().map(|owners| owners[usize::from(slot)]);
        let (last_owner, last_epoch) = claims.clone().max_by_key(|it| it.1).unwrap_or((ROOT, 0));
        let is_given = |to, number| claims.clone().any(|it| it.0 == to && it.1 >= number);
        let (mut holders, mut is_stranded) = (Vec::new(), !is_present(last_owner));
        let mut is_interrupted = is_rebuilt(last_owner);
        for (group, (owner, epoch)) in groups.iter().zip(claims.clone()) {
            let own = group.map.own;
            holders.extend((owner == own).then_some((Age { epoch, kind: Kind::Owned }, own)));
            for copy in group.copies.iter().filter(|copy| copy.slots.contains(slot)) {
                let age = match (copy.is_arrival, is_given(own, copy.number)) {
                    (false, _) => Age { epoch: copy.number, kind: Kind::Given },
                    (true, true) => Age { epoch: copy.number, kind: Kind::Arrived },
                    (true, false) => Age { epoch: 0, kind: Kind::Undecided },
                };
                is_stranded |=
                    !is_present(copy.peer) && (own, copy.number) == (last_owner, last_epoch);
                is_interrupted |=
                    copy.number == last_epoch && (is_rebuilt(own) || is_rebuilt(copy.peer));
                holders.push((age, own));
            }
        }
        let served = (Age { epoch: last_epoch, kind: Kind::Owned }, last_owner);
        let needs_owner = match scope {
            Scope::Restored => holders != [served],
            Scope::Running => is_stranded,
            Scope::Rebuilt(_) => {
                is_interrupted && is_present(last_owner) && !holders.contains(&served)
            }
        };
        if needs_owner {
            let (slots, group) = match holders.iter().max() {
                Some((_, holder)) => (&mut kept, *holder),
                None => (&mut lost, last_owner),
            };
            slots.entry(group).or_insert_with(Vec::new).push(slot);
        }
    }
    let sets = |slots: BTreeMap<u32, Vec<u16>>| {
        slots.into_iter().map(|(group, slots)| (group, slots.into_iter().collect())).collect()
    };
    let copies = groups.iter().flat_map(|group| &group.copies).map(|copy| copy.number);
    let epoch = groups.iter().map(|group| group.map.epoch()).chain(copies).max().unwrap_or(0);
    Reconciliation { kept: sets(kept), lost: sets(lost), epoch }
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::shards::Group;

    use super::*;

    fn slots() -> SlotSet {
        "0-9".parse().unwrap()
    }

    /// Returns a group before or after move 1, which brings the slots from the root to group 2.
    fn group(own: u32, is_after: bool, has_copy: bool) -> Holdings {
        let mut map = Map { own, ..Map::new(7, Group::default()) };
        if is_after {
            map.assign(&slots(), 2, 1);
        }
        let copy = HeldCopy { number: 1, peer: 3 - own, slots: slots(), is_arrival: own == 2 };
        Holdings { map, copies: has_copy.then_some(copy).into_iter().collect() }
    }

    #[test]
    fn the_latest_keys_of_a_restored_move_win() {
        for (source, target, holder) in [
            ((false, false), (false, false), None),
            ((false, false), (false, true), Some(1)),
            ((false, false), (true, false), Some(2)),
            ((true, true), (false, false), Some(1)),
            ((true, true), (false, true), Some(2)),
            ((true, true), (true, false), Some(2)),
            ((true, false), (false, true), Some(2)),
            ((true, false), (true, false), None),
        ] {
            let groups = [group(1, source.0, source.1), group(2, target.0, target.1)];
            let Reconciliation { kept, lost, .. } = reconcile(&groups, Scope::Restored);
            let expected = holder.map(|holder| (holder, slots())).into_iter().collect();
            assert_eq!((kept, lost), (expected, BTreeMap::new()), "{source:?} {target:?}");
        }
        let lost =
            reconcile(&[group(1, true, false), group(2, false, false)], Scope::Restored).lost;
        assert_eq!(lost, BTreeMap::from([(2, slots())]));
    }

    #[test]
    fn a_running_store_keeps_its_moves_and_recovers_those_of_a_lost_group() {
        let handover = [group(1, true, true), group(2, false, true)];
        assert_eq!(
            reconcile(&handover, Scope::Running),
            Reconciliation { epoch: 1, ..Default::default() }
        );
        assert_eq!(reconcile(&handover[..1], Scope::Running).kept, BTreeMap::from([(1, slots())]));
        assert_eq!(reconcile(&handover[1..], Scope::Running).kept, BTreeMap::from([(2, slots())]));
        assert_eq!(
            reconcile(&[group(1, true, false)], Scope::Running).lost,
            BTreeMap::from([(2, slots())])
        );
    }
}
