//! Orders the streams of several groups, without I/O.
//!
//! A move has a [`Handover`] in two streams: at `Give` in the source's and at `Take` in the
//! target's. The versions of a slot grow across a move, so the target's index of `Take` is above
//! the source's index of `Give`.
//!
//! - A prefix watch ([`Merge`]) reads all groups, and holds the target's stream at its handover
//!   until the source's stream has delivered its own. `Give` precedes `Take` in real time, so holds
//!   cannot form a cycle.
//! - A watch of one key ([`KeyPosition`]) reads one group at a time, and follows the slot.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_protocol::LogIndex;
use kvorum_protocol::shards::{Handover, Map};

/// The order of the streams of a prefix watch.
#[derive(Debug)]
pub struct Merge {
    /// The owners after the `Give` handovers that were delivered.
    map: Map,
    streams: BTreeMap<u32, Position>,
    /// The moves whose `Give` was delivered, and whose `Take` was not.
    given: BTreeSet<u64>,
}

#[derive(Debug)]
struct Position {
    version: LogIndex,
    /// The group had no slots at the start. Until it takes some, its changes predate the watch.
    is_dormant: bool,
    /// The `Take` at which the stream is held.
    held: Option<Handover>,
}

/// The state of one stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gate {
    /// Its next item may be delivered.
    Open,
    /// It waits for another stream.
    Held,
    /// It has taken slots whose earlier changes were not delivered.
    Gap,
}

impl Merge {
    /// Starts at a log index of each group that has slots. All of them must have `map` there.
    pub fn new(map: Map, positions: &BTreeMap<u32, LogIndex>) -> Merge {
        let position = |version| Position { version, is_dormant: false, held: None };
        let streams = positions.iter().map(|(group, version)| (*group, position(*version)));
        Merge { map, streams: streams.collect(), given: BTreeSet::new() }
    }

    /// Returns a version up to which the changes of all groups were delivered.
    pub fn version(&self) -> LogIndex {
        self.streams.values().map(|stream| stream.version).min().unwrap_or_default()
    }

    /// Records the next entry of an open stream. Returns whether its changes are to be delivered.
    pub fn pass(&mut self, group: u32, version: LogIndex) -> bool {
        let stream = self.stream(group);
        stream.version = version;
        !stream.is_dormant
    }

    /// Records a handover of an open stream. Returns a group whose stream must be added, and the
    /// index after which it starts.
    pub fn hand_over(
        &mut self,
        group: u32,
        version: LogIndex,
        handover: Handover,
    ) -> Option<(u32, LogIndex)> {
        // Each `Give` that is still to come is above this index, and so is its `Take`.
        let from = self.version();
        let is_awake = self.pass(group, version);
        let order = &handover.order;
        let other = if order.source == group { order.target } else { order.source };
        if order.source == group && is_awake {
            self.map.assign(&order.slots, order.target, order.number);
            self.given.insert(order.number);
        } else if order.source == group || self.predates_watch(&handover) {
            return None;
        } else {
            self.stream(group).held = Some(handover);
        }
        if self.streams.contains_key(&other) {
            return None;
        }
        self.streams.insert(other, Position { version: from, is_dormant: true, held: None });
        Some((other, from))
    }

    fn predates_watch(&self, Handover { order, .. }: &Handover) -> bool {
        let slot = order.slots.iter().next().map_or(0, u32::from);
        let claim = self.map.claims.iter().find(|claim| slot <= claim.last);
        !self.given.contains(&order.number) && claim.is_some_and(|it| order.number <= it.epoch)
    }

    /// Returns the state of a stream, which is released if its source has caught up.
    pub fn gate(&mut self, group: u32) -> Gate {
        let Some(Handover { order, index, .. }) = &self.streams[&group].held else {
            return Gate::Open;
        };
        if self.given.remove(&order.number) {
            let stream = self.stream(group);
            stream.held = None;
            stream.is_dormant = false;
            return Gate::Open;
        }
        match self.streams.get(&order.source) {
            Some(source) if source.version.0 < *index => Gate::Held,
            _ => Gate::Gap,
        }
    }

    /// Drops the stream of a group that has left the store. Returns false if changes are missing,
    /// because it has not yet delivered the `Give` of all its slots.
    pub fn remove(&mut self, group: u32) -> bool {
        self.streams.remove(&group);
        self.map.claims.iter().all(|claim| claim.group != group)
    }

    fn stream(&mut self, group: u32) -> &mut Position {
        self.streams.get_mut(&group).expect("the group has a stream")
    }
}

/// The position of a watch of one key.
///
/// It starts at the present owner, which need not have been the owner at the starting version. The
/// owner's stream then has a `Take` first, and the watch goes back to the source of that move.
#[derive(Debug)]
pub struct KeyPosition {
    slot: u16,
    /// All changes up to this version were delivered.
    version: LogIndex,
    /// An index at which the first group had the slot. Before it, a `Take` may still come.
    owned_at: LogIndex,
}

impl KeyPosition {
    /// Starts after `version`, in the stream of a group that had the slot at `owned_at`.
    pub fn new(slot: u16, version: LogIndex, owned_at: LogIndex) -> KeyPosition {
        KeyPosition { slot, version, owned_at }
    }

    /// Records an entry that has changed the key.
    pub fn change(&mut self, version: LogIndex) {
        self.version = version;
    }

    /// Records the progress of the stream. Returns whether it is also that of the watch.
    pub fn progress(&mut self, version: LogIndex) -> bool {
        let is_certain = version >= self.owned_at;
        if is_certain {
            self.version = version;
        }
        is_certain
    }

    /// Records a handover. Returns the group and the index at which to continue instead.
    pub fn hand_over(&mut self, group: u32, handover: &Handover) -> Option<(u32, LogIndex)> {
        let Handover { order, index, .. } = handover;
        if !order.slots.contains(self.slot) {
            return None;
        }
        if order.source == group {
            self.version = LogIndex(*index);
            return Some((order.target, self.version));
        }
        (*index > self.version.0).then_some((order.source, self.version))
    }
}

#[cfg(test)]
mod tests;
