//! The groups of a store, and the owner of each slot.

use super::slots::{SLOTS, SlotSet};

/// The number of the root group.
pub const ROOT: u32 = 1;

/// One group's view of the store. An [`Announcement`](super::Announcement) carries a part of it.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Map {
    /// The random id of the store.
    #[prost(uint64, tag = 1)]
    pub store: u64,
    /// The group whose view this is.
    #[prost(uint32, tag = 2)]
    pub own: u32,
    /// The groups, by number.
    #[prost(message, repeated, tag = 3)]
    pub groups: Vec<Group>,
    /// The owners, by slot. The claims of a whole map cover all slots.
    #[prost(message, repeated, tag = 4)]
    pub claims: Vec<Claim>,
    /// The groups that have left the store, in ascending order. Numbers are not reused.
    #[prost(uint32, repeated, tag = 5)]
    pub removed: Vec<u32>,
}

/// A group, as its own leader has described it.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Group {
    /// Its number.
    #[prost(uint32, tag = 1)]
    pub number: u32,
    /// Its [cluster id](crate::ClusterId).
    #[prost(uint64, tag = 2)]
    pub cluster: u64,
    /// The term of the leader.
    #[prost(uint64, tag = 3)]
    pub term: u64,
    /// Orders the descriptions of one term.
    #[prost(uint64, tag = 4)]
    pub revision: u64,
    /// The node id of the leader.
    #[prost(uint32, tag = 5)]
    pub leader: u32,
    /// Its members. A restored group has none until it is added again.
    #[prost(message, repeated, tag = 6)]
    pub members: Vec<GroupMember>,
}

/// A member of a group.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct GroupMember {
    /// Its node id.
    #[prost(uint32, tag = 1)]
    pub id: u32,
    /// The address of its client port, at which other groups reach it too.
    #[prost(string, tag = 2)]
    pub client: String,
    /// The address of its cluster port, if it has one.
    #[prost(string, optional, tag = 3)]
    pub cluster: Option<String>,
    /// Whether it is a voter.
    #[prost(bool, tag = 4)]
    pub is_voter: bool,
    /// Whether the leader has a connection to it.
    #[prost(bool, tag = 5)]
    pub is_reachable: bool,
}

/// The ownership of a range of slots. Of two claims to a slot, the higher epoch wins.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Claim {
    /// The first slot.
    #[prost(uint32, tag = 1)]
    pub first: u32,
    /// The last slot.
    #[prost(uint32, tag = 2)]
    pub last: u32,
    /// The owner.
    #[prost(uint32, tag = 3)]
    pub group: u32,
    /// The number of the move that brought the slots to the owner; 0 if they have never moved.
    #[prost(uint64, tag = 4)]
    pub epoch: u64,
}

impl Group {
    /// Returns the leader, if the group has members.
    #[must_use]
    pub fn leader(&self) -> Option<&GroupMember> {
        self.members.iter().find(|member| member.id == self.leader)
    }
}

impl Claim {
    /// Returns its slots.
    pub fn slots(&self) -> impl Iterator<Item = u16> + use<> {
        (self.first..=self.last).map_while(|slot| u16::try_from(slot).ok().filter(|it| *it < SLOTS))
    }
}

impl Map {
    /// Creates the map of a store whose root owns all slots.
    #[must_use]
    pub fn new(store: u64, root: Group) -> Map {
        let claim = Claim { first: 0, last: u32::from(SLOTS) - 1, group: ROOT, epoch: 0 };
        let groups = vec![Group { number: ROOT, ..root }];
        Map { store, own: ROOT, groups, claims: vec![claim], removed: Vec::new() }
    }

    /// Whether a decoded map, or a part of one, is in order.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        self.groups.len() <= super::GROUPS_MAX
            && self.groups.is_sorted_by(|one, next| one.number < next.number)
            && self.removed.is_sorted_by(|one, next| one < next)
            && self.claims.iter().all(|it| it.first <= it.last && it.last < SLOTS.into())
            && self.claims.is_sorted_by(|one, next| one.last < next.first)
    }

    /// Returns the group with a number.
    #[must_use]
    pub fn group(&self, number: u32) -> Option<&Group> {
        let at = self.groups.binary_search_by_key(&number, |group| group.number).ok()?;
        Some(&self.groups[at])
    }

    /// Returns the number of the group that owns a slot.
    #[must_use]
    pub fn owner(&self, slot: u16) -> u32 {
        let at = self.claims.partition_point(|claim| claim.last < slot.into());
        self.claims.get(at).map_or(ROOT, |claim| claim.group)
    }

    /// Returns the slots of a group.
    #[must_use]
    pub fn slots_of(&self, group: u32) -> SlotSet {
        self.claims.iter().filter(|claim| claim.group == group).flat_map(Claim::slots).collect()
    }

    /// Returns the highest epoch.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.claims.iter().map(|claim| claim.epoch).max().unwrap_or(0)
    }

    /// Returns the highest epoch among some slots.
    #[must_use]
    pub fn epoch_of(&self, slots: &SlotSet) -> u64 {
        let claims = self.claims.iter().filter(|it| it.slots().any(|slot| slots.contains(slot)));
        claims.map(|claim| claim.epoch).max().unwrap_or(0)
    }

    /// Whether another group owns a slot.
    #[must_use]
    pub fn is_split(&self) -> bool {
        self.claims.iter().any(|claim| claim.group != self.own)
    }

    /// Records that the move with the number `epoch` has brought slots to a group.
    pub fn assign(&mut self, slots: &SlotSet, group: u32, epoch: u64) {
        self.update_claims(slots.iter().map(|slot| (slot, (group, epoch))));
    }

    /// Adds the newer facts of another map. No map can give slots to this group or take them away,
    /// because only the entries of a move may do that.
    pub fn merge(&mut self, other: &Map) {
        self.removed.extend(&other.removed);
        self.removed.sort_unstable();
        self.removed.dedup();
        for group in &other.groups {
            let age = |group: &Group| (group.term, group.revision);
            match self.groups.binary_search_by_key(&group.number, |known| known.number) {
                Ok(at) if age(&self.groups[at]) < age(group) => self.groups[at] = group.clone(),
                Err(at) if self.groups.len() < super::GROUPS_MAX => {
                    self.groups.insert(at, group.clone());
                }
                Ok(_) | Err(_) => {}
            }
        }
        self.groups.retain(|group| self.removed.binary_search(&group.number).is_err());
        let foreign = other.claims.iter().filter(|claim| claim.group != self.own);
        let news = foreign.filter(|claim| !self.claims.contains(claim));
        let news = news.flat_map(|it| it.slots().map(|slot| (slot, (it.group, it.epoch))));
        let news: Vec<_> = news.filter(|(slot, _)| self.owner(*slot) != self.own).collect();
        if !news.is_empty() {
            self.update_claims(news.into_iter());
        }
    }

    /// Sets the owner and the epoch of each slot whose epoch rises.
    fn update_claims(&mut self, news: impl Iterator<Item = (u16, (u32, u64))>) {
        let mut owners = vec![(ROOT, 0); SLOTS.into()];
        for claim in self.claims.drain(..) {
            claim.slots().for_each(|slot| owners[usize::from(slot)] = (claim.group, claim.epoch));
        }
        for (slot, new) in news {
            let known = &mut owners[usize::from(slot)];
            *known = if new.1 > known.1 { new } else { *known };
        }
        for (slot, (group, epoch)) in (0..).zip(owners) {
            match self.claims.last_mut().filter(|last| (last.group, last.epoch) == (group, epoch)) {
                Some(last) => last.last = slot,
                None => self.claims.push(Claim { first: slot, last: slot, group, epoch }),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slots(text: &str) -> SlotSet {
        text.parse().unwrap()
    }

    #[test]
    fn the_higher_epoch_wins_in_any_order() {
        let start = Map { own: 4, ..Map::new(7, Group::default()) };
        let (mut early, mut late) = (start.clone(), start.clone());
        early.assign(&slots("0-99"), 2, 1);
        late.assign(&slots("50-149"), 3, 2);
        for order in [[&early, &late], [&late, &early]] {
            let mut map = start.clone();
            order.into_iter().for_each(|other| map.merge(other));
            assert_eq!([map.slots_of(2), map.slots_of(3)], [slots("0-49"), slots("50-149")]);
            assert!(map.is_valid() && map.owner(150) == ROOT);
        }
    }

    #[test]
    fn a_merge_never_changes_the_own_slots() {
        let root = Map::new(7, Group::default());
        let mut other = root.clone();
        other.assign(&slots("0-99"), 2, 1);
        for own in [ROOT, 2] {
            let mut map = Map { own, ..root.clone() };
            map.merge(&other);
            assert_eq!(map.claims, root.claims);
        }
    }

    #[test]
    fn a_removed_group_does_not_return() {
        let mut map = Map::new(7, Group::default());
        let second = Map { groups: vec![Group { number: 2, ..Group::default() }], ..map.clone() };
        map.merge(&second);
        assert!(map.group(2).is_some());
        map.merge(&Map { removed: vec![2], ..Map::default() });
        map.merge(&second);
        assert!(map.group(2).is_none());
    }
}
