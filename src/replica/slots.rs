//! The hash slots that a node's group serves.

use kvorum_core::Node;
use kvorum_protocol::shards::{Phase, hash_slot};
use kvorum_state::store::SlotState;

/// The owner of a slot, according to a node's applied state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// The node's own group.
    Here,
    /// Another group, which may already have given the slot to this one.
    Arriving,
    /// Another group.
    Elsewhere,
}

/// Returns where a slot is served.
#[inline]
pub fn place(node: &Node, slot: u16) -> Place {
    match node.store().slots.state(slot) {
        SlotState::Served | SlotState::Fenced => Place::Here,
        SlotState::Awaited => Place::Arriving,
        SlotState::Foreign | SlotState::Arriving => Place::Elsewhere,
    }
}

/// Whether the group is about to give slots away, so that writes to them wait.
#[inline]
pub fn is_fenced(node: &Node) -> bool {
    let departure = node.store().slots.record().and_then(|record| record.departure.as_ref());
    departure.is_some_and(|departure| departure.phase() == Phase::Fenced)
}

/// Returns the slot of the first key that this group does not serve.
pub(crate) fn foreign_slot<'k>(node: &Node, keys: impl Iterator<Item = &'k [u8]>) -> Option<u16> {
    node.store().slots.record()?;
    keys.map(hash_slot).find(|slot| place(node, *slot) != Place::Here)
}
