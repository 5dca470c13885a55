//! What a store has to do besides, a little in each turn: no answer depends on it.

use kvorum_protocol::LogTimeMs;

use super::hasher::KeyHash;
use super::item::Item;
use super::{SHARDS, Store};

/// How many items a call looks at, about.
const ITEMS_SOFT: usize = 2048;

impl Store {
    /// Whether [`do_chores`](Store::do_chores) would find anything to do.
    #[inline]
    #[must_use]
    pub fn has_chores(&self) -> bool {
        let moves = self.former.is_some() || self.sweeping.is_some();
        (moves && self.walk.is_none()) || self.orders.has_chores()
    }

    /// Moves some items to the table of the current secret, or else puts some keys in order, or
    /// else takes away some items that went with their database. No item moves or goes during a
    /// walk, which relies on what it has not passed.
    pub fn do_chores(&mut self) {
        let mut items = 0;
        while items < ITEMS_SOFT && self.has_chores() {
            if self.former.is_some() {
                items += 1 + self.len() / SHARDS;
                self.move_over();
            } else if self.orders.has_chores() {
                // One more key in an index takes as long as some that are moved.
                items += 1 + 4 * self.put_in_order();
            } else if let Some(shard) = self.sweeping {
                items += 1 + self.shards[shard].len();
                self.sweep(shard);
                self.sweeping = Some(shard + 1).filter(|next| *next < SHARDS);
            }
        }
    }

    fn sweep(&mut self, shard: usize) {
        self.shards[shard].iter().for_each(Item::prefetch_key);
        if !self.shards[shard].iter().any(|item| self.is_flushed(item)) {
            return;
        }
        let (former, hasher) = (std::mem::take(&mut self.shards[shard]), self.hasher);
        self.table_bytes -= former.bytes();
        let (gone, kept): (Vec<_>, Vec<_>) =
            former.into_items().partition(|item| self.is_flushed(item));
        gone.iter().for_each(|item| self.forget(hasher.hash_of(item), item));
        let (table, hash_of) = (&mut self.shards[shard], |item: &Item| hasher.hash_of(item));
        table.resize(kept.len(), hash_of);
        kept.into_iter().for_each(|item| table.insert(hash_of(&item), item, hash_of));
        self.table_bytes += table.bytes();
    }

    /// Whether any key ends.
    #[inline]
    #[must_use]
    pub fn has_deadlines(&self) -> bool {
        !self.deadlines.is_empty()
    }

    /// How many deadlines were set since the last call.
    #[inline]
    pub fn take_new_deadlines(&mut self) -> usize {
        std::mem::take(&mut self.deadlines.inserted)
    }

    /// When the first key ends.
    #[must_use]
    pub fn first_deadline(&self) -> Option<LogTimeMs> {
        self.deadlines.first()
    }

    /// Whether a key ends behind the log time of the state, and not after `time`.
    #[inline]
    #[must_use]
    pub fn ends_by(&self, time: LogTimeMs) -> bool {
        self.deadlines.next_after(self.time()).is_some_and(|deadline| deadline <= time)
    }

    /// The items of keys that are due at `time` and not removed yet, the earliest first.
    pub fn due_items(&self, time: LogTimeMs) -> impl Iterator<Item = &Item> {
        let due = self.prefetched(self.deadlines.due(time));
        due.filter_map(|(deadline, hash)| self.item_with(deadline, hash))
    }

    /// The items of all keys with a deadline, the earliest first.
    pub fn ending(&self) -> impl Iterator<Item = &Item> {
        self.due_items(LogTimeMs(u64::MAX))
    }

    fn item_with(&self, deadline: LogTimeMs, hash: KeyHash) -> Option<&Item> {
        let is_it = |item: &&Item| item.own_deadline() == Some(deadline) && !self.is_flushed(item);
        self.items_with(hash).find(is_it)
    }
}
