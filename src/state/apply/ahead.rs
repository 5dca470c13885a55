//! Prefetches the items of upcoming entries into the CPU cache while a batch is applied.
//!
//! A key costs two dependent cache misses: the table's cache line, then the item. Both loads start
//! while earlier entries are applied. They are issued in small bursts, because even a prefetch
//! stalls the CPU during a page table walk, and the CPU can do a few walks in parallel. The
//! elements of large collections follow in a third stage, once their items are cached.
//!
//! A database's number stands for its store index here. After `SWAPDB`, that only costs speed.

use std::ops::ControlFlow;

use kvorum_commands::likely_element;
use kvorum_protocol::batch::MemoryLimit;
use kvorum_protocol::{Command, LogIndex, Op, batch};

use crate::store::{KeyHash, Store};

/// Number of keys prefetched together: first their table lines, then, one burst later, their items.
const BURST: usize = 8;

/// How many entries are looked at ahead, and how many keys of each.
pub(super) const LOOKAHEAD: usize = 3 * BURST;

/// A decoded entry that is about to be applied.
#[derive(Clone, Copy)]
pub struct Entry<'a> {
    /// Its index.
    pub index: LogIndex,
    /// Its command.
    pub command: Command<'a>,
    /// Where the next entry of the batch starts.
    pub end: usize,
    /// The memory limit of its batch.
    pub(super) memory_limit: MemoryLimit,
    /// The key that it touches first, if any, and the hash that it would have in database 0.
    pub(super) announced: Option<(&'a [u8], KeyHash)>,
}

impl<'a> Entry<'a> {
    /// Returns the hash of its key, and a field or member that it probably changes.
    #[inline]
    fn element(&self) -> Option<(KeyHash, &'a [u8])> {
        let Op::Call(call) = self.command.op else { return None };
        Some((self.announced?.1.in_database(call.database()), likely_element(call)?))
    }
}

/// A two-stage pipeline of keys being prefetched.
#[derive(Default)]
pub(super) struct Prefetcher {
    /// Keys whose prefetch has not started.
    fresh: [Option<KeyHash>; BURST],
    /// Invariant: below `BURST`, and `fresh` has no key from here on.
    count: usize,
    /// Keys whose table lines are being prefetched.
    lined: [Option<KeyHash>; BURST],
    /// Whether any call so far has had enough arguments for a key and an element.
    has_elements: bool,
}

impl Prefetcher {
    /// Queues a key of a database for prefetching, and returns its hash in database 0.
    #[inline]
    pub(super) fn announce(&mut self, store: &Store, key: Option<(u8, &[u8])>) -> Option<KeyHash> {
        let hash = key.map(|(_, key)| store.table.hash(key));
        self.fresh[self.count] = key.zip(hash).map(|(key, hash)| hash.in_database(key.0));
        self.count += 1;
        if self.count == BURST {
            self.burst(store);
        }
        hash
    }

    #[inline(never)]
    fn burst(&mut self, store: &Store) {
        store.table.prefetch_lines(self.fresh.iter().flatten().copied());
        store.table.prefetch(self.lined.iter().flatten().copied());
        self.lined = std::mem::take(&mut self.fresh);
        self.count = 0;
    }

    /// Drains the pipeline.
    fn finish(&mut self, store: &Store) {
        self.burst(store);
        self.burst(store);
    }

    /// Queues the keys of an entry. Returns the value for [`Entry::announced`].
    #[inline(always)]
    fn announce_op<'a>(&mut self, store: &Store, op: &Op<'a>) -> Option<(&'a [u8], KeyHash)> {
        match op {
            Op::SetMany(pairs) => self.announce_many(store, pairs.iter().map(|(key, _)| (0, key))),
            Op::DeleteMany(keys) => self.announce_many(store, keys.iter().map(|key| (0, key))),
            Op::Remove(keys) => {
                self.announce_many(store, keys.iter().map(|it| (it.database, it.key)))
            }
            Op::Transaction(transaction) => {
                let calls = transaction.calls(true).take(LOOKAHEAD);
                self.announce_many(
                    store,
                    calls.filter_map(|it| Some((it.database(), it.likely_key()?))),
                );
            }
            _ => {
                self.has_elements |= matches!(op, Op::Call(call) if call.len() > 2);
                let (database, key) = match op {
                    Op::Call(call) if !call.is_etcd() => (call.database(), call.likely_key()),
                    _ => (0, op.first_key()),
                };
                return key.zip(self.announce(store, key.map(|key| (database, key))));
            }
        }
        None
    }

    #[inline(never)]
    fn announce_many<'a>(&mut self, store: &Store, keys: impl Iterator<Item = (u8, &'a [u8])>) {
        for key in keys.take(LOOKAHEAD) {
            self.announce(store, Some(key));
        }
    }
}

/// Calls `each` for the entries of a batch from the one with `index` at `offset` on, until it
/// breaks or the batch ends.
pub fn for_each_entry<'a, S>(
    bytes: &'a [u8],
    mut offset: usize,
    mut index: LogIndex,
    state: &mut S,
    store_of: impl Fn(&S) -> &Store,
    mut each: impl FnMut(&mut S, &Entry<'a>) -> ControlFlow<()>,
) -> ControlFlow<()> {
    let (command, memory_limit) = (Command::new(Op::Noop), MemoryLimit::of(bytes));
    let nothing = Entry { index, command, end: offset, memory_limit, announced: None };
    let (mut ring, mut prefetcher) = ([nothing; LOOKAHEAD], Prefetcher::default());
    // Counts of entries. A `Raise` rekeys the hash function, so later entries are not decoded until
    // it is applied.
    let (mut applied, mut decoded, mut raised) = (0_usize, 0, 0);
    loop {
        let store = store_of(state);
        while offset < bytes.len() && decoded < applied + LOOKAHEAD && raised <= applied {
            let (command, end) = batch::entry_at(bytes, offset);
            let announced = prefetcher.announce_op(store, &command.op);
            ring[decoded % LOOKAHEAD] = Entry { index, command, end, memory_limit, announced };
            offset = end;
            index = index.next();
            decoded += 1;
            if let Op::Raise { .. } = command.op {
                raised = decoded;
            }
            if offset == bytes.len() {
                prefetcher.finish(store);
            }
        }
        if applied == decoded {
            return ControlFlow::Continue(());
        }
        if prefetcher.has_elements && applied.is_multiple_of(BURST) {
            let upcoming = &ring[applied % LOOKAHEAD..][..BURST.min(decoded - applied)];
            store.table.prefetch_elements(upcoming.iter().filter_map(Entry::element));
        }
        each(state, &ring[applied % LOOKAHEAD])?;
        applied += 1;
    }
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::{BatchBuilder, LogTimeMs};

    use super::*;
    use crate::State;
    use crate::apply::apply;
    use crate::sessions::SessionBounds;

    /// Entries are looked at ahead, and the hashes of their keys are those of the secret before.
    #[test]
    fn keys_are_found_after_the_secret_changes_within_a_batch() {
        let mut builder = BatchBuilder::new(LogIndex(1));
        let set = |key| Command::new(Op::Set { key, value: b"v" });
        builder.push(&set(b"before"));
        builder.push(&Command::new(Op::Raise { version: 2, secret: &[9; 16], nonce: None }));
        builder.push(&set(b"behind"));
        builder.push(&set(b"before"));
        let batch = builder.seal(kvorum_protocol::Term(1), LogTimeMs(5), 0).unwrap();
        let mut state = State::new(7, SessionBounds::default());
        let mut applied = Vec::new();
        let _ = for_each_entry(
            batch.bytes(),
            batch::BATCH_HEADER_BYTES,
            LogIndex(1),
            &mut state,
            |state| &state.store,
            |state, entry| {
                apply(state, LogTimeMs(5), entry);
                applied.push(entry.index.0);
                ControlFlow::Continue(())
            },
        );
        assert_eq!(applied, [1, 2, 3, 4]);
        assert_eq!(state.store.len(), 2);
        assert_eq!(state.store.get(b"behind"), Some((LogIndex(3), &b"v"[..])));
        assert_eq!(state.store.get(b"before"), Some((LogIndex(4), &b"v"[..])));
        assert_eq!(state.hash(), state.hash_from_scratch());
    }
}
