//! Deletes the leftovers of moves: the source's copies, and the keys of a failed attempt.
//!
//! The leader finds them in its table and names them in entries, so that all members delete them at
//! the same index.

use kvorum_protocol::shards::{Purge, Step};
use kvorum_state::import::is_holding;
use kvorum_state::store::{BUCKETS, name_of};

use super::copier::VISITED_SOFT;
use super::{Leader, RETRY_MAX};
use crate::replicated::ReplicatedState;
use crate::shards::Shards;
use crate::time::Instant;

/// The names in an entry take this fraction of a piece, which makes for about as many keys.
const NAMES_PART: usize = 4;

/// The leader's progress through its table.
#[derive(Default)]
pub(super) struct Purger {
    /// The next part of the table.
    part: usize,
    /// The leftovers for the next entry, and their size.
    names: Vec<Vec<u8>>,
    bytes: usize,
    /// The start of the entry in flight: see `begin_work`.
    began: Option<(Instant, u64)>,
    next_at: Instant,
}

impl Shards {
    /// Searches some more of the table, and appends an entry once it has enough leftovers.
    pub(super) fn purge(&self, replicated: &mut ReplicatedState, leader: &mut Leader) {
        let (store, purger) = (&replicated.state.store, &mut leader.purger);
        if store.slots.leftovers() == 0 {
            return *purger = Purger::default();
        }
        if leader.own_entry.is_some() {
            return;
        }
        if let Some(began) = purger.began.take() {
            purger.next_at = self.yield_until(replicated, began);
        }
        // The held copy of a hash has a name of its own, which may be in a foreign slot.
        if !store.table.is_settled() || is_holding(store, store.time()) {
            purger.next_at = replicated.raft.now().after(RETRY_MAX);
        }
        let (bytes_max, mut visited) = (replicated.config.piece_bytes / NAMES_PART, 0);
        let has_enough =
            |it: &Purger| it.bytes > bytes_max || it.part == BUCKETS && !it.names.is_empty();
        while purger.next_at <= replicated.raft.now()
            && visited < VISITED_SOFT
            && !has_enough(purger)
        {
            let part = purger.part % BUCKETS;
            let (items, count) =
                store.stored_items().in_bucket(part).expect("it is a part of the table");
            let mut leftovers =
                items.filter(|item| store.slots.is_leftover(item.database(), item.key()));
            let is_full = leftovers.any(|item| {
                purger.names.push(name_of(item.database(), item.key()).into());
                purger.bytes += 1 + item.key().len();
                purger.bytes > bytes_max
            });
            // A part whose leftovers do not fit is searched again after the entry.
            purger.part = part + usize::from(!is_full);
            visited += count.max(1);
        }
        if !has_enough(purger) {
            let next_at = purger.next_at.max(replicated.raft.now());
            return leader.wake(next_at);
        }
        let names = std::mem::take(&mut purger.names);
        purger.bytes = 0;
        purger.began = Some(self.begin_work(replicated));
        // If the log is full, the next pass over the table finds these names again.
        leader.append_step(replicated, Step::Purge(Purge { names }));
    }
}
