//! Visits keys in the [order](kvorum_commands::key_order) that all nodes share.
//!
//! The table has another order, so a pass over it collects the keys of a *window* of positions. A
//! scan moves from one window to the next. `RANDOMKEY` jumps, so it gets an index of all positions
//! if its entries write and the index fits. No result depends on what a node has collected.

use std::cell::RefCell;
use std::ops::{ControlFlow, Range};

use kvorum_commands::key_order::{POSITION_BITS, Visit, position};
use kvorum_protocol::LogIndex;

use super::hasher::KeyHash;
use super::item::Item;
use super::key_set::KeySet;
use super::{DatabaseView, Databases};

const ALL: Range<u64> = 0..1 << POSITION_BITS;

/// A window has this fraction of the store's keys, which bounds the passes of a whole scan.
const WINDOW_PART: usize = 16;
const WINDOW_KEYS_MIN: usize = 2048;

/// The memory of a record, once insertions have split the leaves of its set.
const RECORD_BYTES: usize = 32;

/// Passes cost a script no steps, so after this many jumps in one turn it gets all positions.
const JUMPS_MAX: u8 = 2;

/// The first call of a script can take a pass in its dry run, and another in its entry.
const CALL_PASSES_MAX: u8 = 2;

/// A use keeps an index during the current period and the next one.
const PERIODS: u8 = 2;

/// The windows and indexes of the databases.
#[derive(Default)]
pub(super) struct Positions(RefCell<Vec<Index>>);

#[derive(Default)]
struct Index {
    database: u8,
    /// The positions whose unflushed items are in `records`.
    covered: Range<u64>,
    records: KeySet,
    /// The passes that have filled it.
    passes: u8,
    /// The passes of this turn that did not continue the previous window.
    jumps: u8,
    /// Whether the next jump collects all positions.
    may_grow: bool,
    /// The entry that was being applied at the last use.
    used_at: LogIndex,
    /// The periods left since the last use, and since the last one by an entry that wrote.
    periods: u8,
    writer_periods: u8,
}

/// Returns the record of a key. It has the hash in the table, which is shorter than most names.
fn record(position: u64, hash: KeyHash) -> u128 {
    u128::from(position) << 64 | u128::from(hash.0)
}

fn decode(record: &[u8]) -> (u64, KeyHash) {
    let ([position, hash], []) = record.as_chunks() else { unreachable!("a record has two words") };
    (u64::from_be_bytes(*position), KeyHash(u64::from_be_bytes(*hash)))
}

fn window_keys(store_keys: usize) -> usize {
    WINDOW_KEYS_MIN.max(store_keys / WINDOW_PART)
}

impl Index {
    fn clear(&mut self) {
        self.covered = 0..0;
        self.records = KeySet::default();
    }

    /// Replaces the records by those of a window that contains the position `from`.
    fn collect(&mut self, view: DatabaseView<'_>, from: u64) {
        let (store, table) = (view.store, &view.store.table);
        let keys = store.databases[view.index].keys;
        let windows = keys.div_ceil(window_keys(store.len())) as u64;
        let is_jump = self.covered.is_empty() || from != self.covered.end;
        self.passes = self.passes.saturating_add(1);
        self.jumps = self.jumps.saturating_add(is_jump.into());
        self.clear();
        self.covered = match windows <= 1 || is_jump && (self.may_grow || self.jumps > JUMPS_MAX) {
            true => ALL,
            false => from..ALL.end.min(from + ALL.end.div_ceil(windows)),
        };
        let mut records = Vec::new();
        let former = table.former.iter().map(|it| (&it.buckets, it.hasher));
        for (buckets, hasher) in former.chain([(&table.buckets, table.hasher)]) {
            for bucket in buckets {
                bucket.iter().for_each(Item::prefetch_key);
                let items = bucket.iter().filter(|item| item.database() == view.index);
                for item in items.filter(|item| !store.databases.is_flushed(item)) {
                    let at = position(item.key());
                    if self.covered.contains(&at) {
                        records.push(record(at, hasher.hash_of(item)));
                    }
                }
            }
        }
        records.sort_unstable();
        self.records = KeySet::of_sorted(&records);
    }

    /// Visits the keys from a position on, window by window.
    fn walk(&mut self, view: DatabaseView<'_>, mut from: u64, visit: Visit<'_>) -> ControlFlow<()> {
        self.used_at = view.store.applied();
        self.periods = PERIODS;
        while from < ALL.end {
            if !self.covered.contains(&from) {
                self.collect(view, from);
            }
            self.visit(view, from, visit)?;
            from = self.covered.end;
        }
        // The next scan does not start in the last window.
        if self.covered != ALL {
            self.clear();
        }
        ControlFlow::Continue(())
    }

    /// Visits the keys of the window from a position on.
    fn visit(&self, view: DatabaseView<'_>, from: u64, visit: Visit<'_>) -> ControlFlow<()> {
        let start = from.to_be_bytes();
        let mut records = self.records.from(&start).map(decode).peekable();
        let mut keys = Vec::new();
        while let Some((at, hash)) = records.next() {
            // Expired and hidden keys have records too.
            let items = view.store.table.items_with(hash).filter(|item| view.contains(item));
            keys.extend(items.map(Item::key).filter(|key| position(key) == at));
            // Keys with equal positions are ordered by name, because hashes differ between nodes.
            if records.peek().is_none_or(|(next, _)| *next != at) {
                keys.sort_unstable();
                keys.dedup();
                keys.drain(..).try_for_each(|key| visit(at, key))?;
            }
        }
        ControlFlow::Continue(())
    }
}

impl Positions {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.0.borrow().is_empty()
    }

    /// Returns the allocated bytes.
    pub(super) fn bytes(&self) -> usize {
        self.0.borrow().iter().map(|index| index.records.bytes()).sum()
    }

    /// Adds or removes the record of an unflushed item.
    pub(super) fn change(&mut self, hash: KeyHash, item: &Item, exists: bool) {
        let has_item = |it: &&mut Index| it.database == item.database() && !it.covered.is_empty();
        if let Some(index) = self.0.get_mut().iter_mut().find(has_item) {
            let at = position(item.key());
            if index.covered.contains(&at) {
                index.records.set(&record(at, hash).to_be_bytes(), exists);
            }
        }
    }

    /// Drops the index of a flushed database.
    pub(super) fn flush(&mut self, database: u8) {
        self.0.get_mut().retain(|index| index.database != database);
    }

    /// Notes that an entry has written, so that the indexes that it has used may stay.
    pub(super) fn keep_for(&mut self, entry: LogIndex) {
        for index in self.0.get_mut().iter_mut().filter(|index| index.used_at == entry) {
            index.writer_periods = PERIODS;
        }
    }

    /// Ends a turn. All indexes stay within `bytes_max`. Scripts that write nothing keep one window
    /// in total, and only if they are called repeatedly.
    pub(super) fn trim(&mut self, databases: &Databases, store_keys: usize, bytes_max: usize) {
        let indexes = self.0.get_mut();
        let mut bytes_left = bytes_max;
        let mut reader_bytes_left = window_keys(store_keys) * RECORD_BYTES;
        indexes.sort_by_key(|index| std::cmp::Reverse(index.used_at));
        for index in indexes {
            let (bytes, is_for_writer) = (index.records.bytes(), index.writer_periods > 0);
            let may_stay =
                is_for_writer || index.passes > CALL_PASSES_MAX && bytes <= reader_bytes_left;
            let would_fit = databases[index.database].keys * RECORD_BYTES <= bytes_left;
            index.may_grow = is_for_writer && would_fit;
            index.jumps = 0;
            if may_stay && bytes <= bytes_left {
                bytes_left -= bytes;
                reader_bytes_left -= if is_for_writer { 0 } else { bytes };
            } else {
                index.clear();
            }
        }
    }

    /// Ends a period, and drops the indexes that it has not used.
    pub(super) fn age(&mut self) {
        self.0.get_mut().retain_mut(|index| {
            index.writer_periods = index.writer_periods.saturating_sub(1);
            index.periods -= 1;
            index.periods > 0
        });
    }
}

impl DatabaseView<'_> {
    /// Visits the keys of a client's database from a position on.
    pub fn walk(self, from: u64, visit: Visit<'_>) -> ControlFlow<()> {
        if !self.store.databases.has_items(self.index) {
            return ControlFlow::Continue(());
        }
        // A borrow would panic if `visit` read the indexes.
        let mut indexes = self.store.orders.positions.0.take();
        let index = match indexes.iter().position(|index| index.database == self.index) {
            Some(at) => &mut indexes[at],
            None => indexes.push_mut(Index { database: self.index, ..Index::default() }),
        };
        let flow = index.walk(self, from, visit);
        self.store.orders.positions.0.replace(indexes);
        flow
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::super::{HashSecret, Store};
    use super::*;

    const KEYS: usize = 5 * WINDOW_KEYS_MIN;

    fn filled() -> Store {
        let mut store = Store::new(7);
        (0..KEYS).for_each(|key| store.set(LogIndex(1), &key.to_be_bytes(), b"v"));
        store
    }

    fn page(store: &Store, from: u64, count: usize) -> Vec<(u64, Vec<u8>)> {
        let mut page = Vec::new();
        let _ = store.database(0).walk(from, &mut |at, key| {
            page.push((at, key.to_vec()));
            if page.len() < count { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        page
    }

    fn passes(store: &Store) -> u8 {
        store.orders.positions.0.borrow()[0].passes
    }

    #[test]
    fn pages_equal_a_full_sort_during_writes_and_rehashing() {
        let entry = |key: usize| (position(&key.to_be_bytes()), key.to_be_bytes().to_vec());
        let (mut store, mut from) = (filled(), 0);
        let mut model: BTreeSet<_> = (0..KEYS).map(entry).collect();
        for round in 0..200usize {
            let expected = model.range((from, Vec::new())..).take(300).cloned();
            let found = page(&store, from, 300);
            assert_eq!(found, Vec::from_iter(expected), "round {round}");
            from = found.get(299).map_or(0, |(at, _)| *at);
            for key in 20 * round..20 * (round + 1) {
                store.remove(0, &key.to_be_bytes());
                model.remove(&entry(key));
                store.set(LogIndex(2), &(KEYS + key).to_be_bytes(), b"v");
                model.insert(entry(KEYS + key));
            }
            match round % 50 {
                10 => store.rekey(HashSecret(round as u128)),
                // Without it, the third scan gets all positions.
                20 if round < 100 => store.trim_key_indexes(usize::MAX),
                _ => store.do_maintenance(),
            }
        }
    }

    #[test]
    fn keys_with_equal_positions_are_ordered_by_name() {
        let keys = [&b"0031187"[..], b"3485338"];
        assert_eq!(position(keys[0]), position(keys[1]));
        for secret in 0..8 {
            let mut store = Store::new(secret);
            keys.iter().for_each(|key| store.set(LogIndex(1), key, b"v"));
            assert_eq!(page(&store, 0, 9), keys.map(|key| (position(key), key.to_vec())));
        }
    }

    #[test]
    fn a_scan_takes_one_pass_for_each_window() {
        let (mut store, mut from) = (filled(), 0);
        while let Some((next, _)) = page(&store, from, 11).get(10) {
            from = *next;
            store.trim_key_indexes(usize::MAX);
        }
        assert!(passes(&store) <= 5 + CALL_PASSES_MAX, "{}", passes(&store));
        assert_eq!(store.key_index_bytes(), 0);
    }

    #[test]
    fn the_jumps_of_one_turn_take_few_passes() {
        let mut store = filled();
        (0..100u64).for_each(|key| _ = page(&store, position(&key.to_be_bytes()), 1));
        assert_eq!(passes(&store), JUMPS_MAX + 1);
        store.trim_key_indexes(usize::MAX);
        assert_eq!(store.key_index_bytes(), 0);
    }
}
