//! Redirects the waiters whose keys belong to another group.

use kvorum_protocol::shards::hash_slot;

use super::Waiters;
use super::queues::{End, State};
use crate::shards::{Place, place};
use kvorum_core::{Node, Now, Refusal};

/// Returns the slot of the first key that this group does not serve.
pub(super) fn foreign_slot<'k>(node: &Node, keys: impl Iterator<Item = &'k [u8]>) -> Option<u16> {
    node.store().record()?;
    keys.map(hash_slot).find(|slot| place(node, *slot) != Place::Here)
}

impl Waiters {
    /// Records that the state of a slot has changed.
    pub fn note_changed_slots(&mut self) {
        self.have_slots_changed |= !self.is_empty();
    }

    /// Redirects the waiters of other groups' slots, and checks the keys of the others: a slot may
    /// have left and returned, and keys arrive without events.
    pub(super) fn redirect_all(&mut self, now: &Now, node: &mut Node, stamp: u32) {
        for slot in self.queues.slots() {
            self.redirect(slot, now, node, stamp);
        }
        self.queues.note_unknown_changes();
    }

    /// Ends a wait if another group has one of its keys, and returns whether one has.
    pub(super) fn redirect(&mut self, slot: usize, now: &Now, node: &mut Node, stamp: u32) -> bool {
        let keys = self.queues.sources(slot).map(|source| &*source.key);
        let Some(foreign) = foreign_slot(node, keys) else { return false };
        if self.queues.request(slot).session.is_none() {
            self.queues.end(slot, End::Refused(Refusal::Moved { slot: foreign }));
        } else if self.queues.state(slot) == State::Waiting {
            self.submit_now(slot, now, node, stamp);
        }
        true
    }
}
