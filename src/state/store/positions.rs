//! Visits keys in the [order](kvorum_commands::key_order) that all nodes share.
//!
//! The table has another order, so a pass over it collects the keys of a *window* of positions. A
//! scan moves from one window to the next, and concurrent scans share the memory of one window.
//! `RANDOMKEY` jumps, so it gets a window of all positions if that fits. No result depends on what
//! a node has collected.

use std::cell::RefCell;
use std::ops::{ControlFlow, Range};

use kvorum_commands::key_order::{POSITION_BITS, Visit, position};
use kvorum_protocol::LogIndex;

use super::DatabaseView;
use super::hasher::KeyHash;
use super::item::Item;
use super::key_set::KeySet;

const ALL: Range<u64> = 0..1 << POSITION_BITS;

/// The windows of a database have this fraction of the store's keys, which bounds the passes of a
/// whole scan.
const WINDOW_PART: usize = 16;
const WINDOW_KEYS_MIN: usize = 2048;

/// Without any budget, they still have this many keys, so that a page takes few passes.
const UNBUDGETED_KEYS: usize = 256;

/// A further window of a database replaces the least recently used.
const WINDOWS_MAX: usize = JUMPS_MAX as usize;

/// The most memory of a record: 36 bytes while it is sorted, and 32 in leaves that have split.
const RECORD_BYTES: usize = 40;

/// More jumps in one turn are not the starts of scans, so windows do not serve them.
const JUMPS_MAX: u8 = 4;

/// After this many jumps in one turn, all positions are collected even beyond the budget, until the
/// turn ends. Otherwise one script could stall every node for a pass per call.
const UNBUDGETED_JUMPS_MAX: u8 = 16;

/// The first call of a script can take a pass in its dry run, and another in its entry.
const CALL_PASSES_MAX: u8 = 2;

/// A use keeps an index during the current period and the next one.
const PERIODS: u8 = 2;

/// The windows of the databases.
pub(super) struct Positions {
    indexes: RefCell<Vec<Index>>,
    /// The budget of this turn.
    pub(super) bytes_max: usize,
}

#[derive(Default)]
struct Index {
    database: u8,
    /// They do not overlap. The least recently used is first.
    windows: Vec<Window>,
    /// The passes that have collected a window.
    passes: u8,
    /// The passes of this turn that did not continue a window.
    jumps: u8,
    /// The entry that was being applied at the last use.
    used_at: LogIndex,
    /// The periods left since the last use, and since the last one by an entry that wrote.
    periods: u8,
    writer_periods: u8,
}

struct Window {
    /// The positions whose unflushed items are in `records`.
    covered: Range<u64>,
    records: KeySet,
    /// Whether this period has used it.
    is_used: bool,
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

/// Returns the budget with which the windows of a database have their full size.
pub(super) fn window_bytes(store_keys: usize) -> usize {
    window_keys(store_keys) * RECORD_BYTES
}

impl Index {
    fn bytes(&self) -> usize {
        self.windows.iter().map(|window| window.records.bytes()).sum()
    }

    /// Returns the positions for a new window that contains `from`, and frees the memory for it.
    fn admit(&mut self, view: DatabaseView<'_>, from: u64, bytes_max: usize) -> Range<u64> {
        let keys = view.store.databases[view.index].keys;
        let keys_max = UNBUDGETED_KEYS.max(bytes_max / RECORD_BYTES);
        let parts = keys.div_ceil(window_keys(view.store.len()).min(keys_max)) as u64;
        let wants_all = self.jumps > if self.writer_periods > 0 { 0 } else { JUMPS_MAX };
        if parts <= 1 || wants_all && keys <= keys_max || self.jumps > UNBUDGETED_JUMPS_MAX {
            self.windows.clear();
            return ALL;
        }
        if self.windows.len() == WINDOWS_MAX {
            self.windows.remove(0);
        }
        let total = ALL.end.div_ceil(parts);
        let share = total.div_ceil(self.windows.len() as u64 + 1);
        let starts = self.windows.iter().map(|it| it.covered.start).filter(|start| *start > from);
        let end = starts.fold(ALL.end.min(from + share), u64::min);
        while self.windows.iter().map(Window::width).sum::<u64>() > total - (end - from) {
            self.windows.iter_mut().max_by_key(|it| it.width()).expect("one has a width").cut();
        }
        self.windows.retain(|window| !window.covered.is_empty());
        from..end
    }

    /// Visits the keys from a position on, window by window.
    fn walk(
        &mut self,
        view: DatabaseView<'_>,
        start: u64,
        bytes_max: usize,
        visit: Visit<'_>,
    ) -> ControlFlow<()> {
        self.used_at = view.store.applied();
        self.periods = PERIODS;
        let mut from = start;
        while from < ALL.end {
            let window = match self.windows.iter().position(|it| it.covered.contains(&from)) {
                Some(at) => self.windows.remove(at),
                None => {
                    self.passes = self.passes.saturating_add(1);
                    self.jumps = self.jumps.saturating_add((from == start).into());
                    Window::collect(view, self.admit(view, from, bytes_max))
                }
            };
            let flow = window.visit(view, from, visit);
            from = window.covered.end;
            // A scan does not return to a window that it has left.
            if flow.is_break() || window.covered == ALL {
                self.windows.push(Window { is_used: true, ..window });
            }
            flow?;
        }
        ControlFlow::Continue(())
    }
}

impl Window {
    /// Collects the records of some positions in a pass over the table.
    fn collect(view: DatabaseView<'_>, covered: Range<u64>) -> Window {
        let (store, table) = (view.store, &view.store.table);
        store.count_pass();
        // Growing the vector would need its memory twice.
        let keys = store.databases[view.index].keys as u128;
        let expected = (keys * u128::from(covered.end - covered.start)) >> POSITION_BITS;
        let mut records = Vec::with_capacity((expected + expected / 8).try_into().expect("few"));
        let former = table.former.iter().map(|it| (&it.buckets, it.hasher));
        for (buckets, hasher) in former.chain([(&table.buckets, table.hasher)]) {
            for bucket in buckets {
                bucket.iter().for_each(Item::prefetch_key);
                let items = bucket.iter().filter(|item| item.database() == view.index);
                for item in items.filter(|item| !store.databases.is_flushed(item)) {
                    let at = position(item.key());
                    if covered.contains(&at) {
                        records.push(record(at, hasher.hash_of(item)));
                    }
                }
            }
        }
        records.sort_unstable();
        Window { covered, records: KeySet::of_sorted(&records), is_used: false }
    }

    fn width(&self) -> u64 {
        self.covered.end - self.covered.start
    }

    /// Drops the last positions. Some records of the new end may remain.
    fn cut(&mut self) {
        let bound = self.records.remove_last_leaf().filter(|bound| !bound.is_empty());
        self.covered.end = bound.map_or(self.covered.start, |bound| decode(&bound).0);
    }

    /// Visits the keys of the window from a position on.
    fn visit(&self, view: DatabaseView<'_>, from: u64, visit: Visit<'_>) -> ControlFlow<()> {
        let start = from.to_be_bytes();
        let records = self.records.from(&start).map(decode);
        let mut records = records.take_while(|(at, _)| *at < self.covered.end).peekable();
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

impl Default for Positions {
    fn default() -> Positions {
        Positions { indexes: RefCell::default(), bytes_max: usize::MAX }
    }
}

impl Positions {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.indexes.borrow().is_empty()
    }

    /// Returns the allocated bytes.
    pub(super) fn bytes(&self) -> usize {
        self.indexes.borrow().iter().map(Index::bytes).sum()
    }

    /// Adds or removes the record of an unflushed item.
    pub(super) fn change(&mut self, hash: KeyHash, item: &Item, exists: bool) {
        let has_item = |it: &&mut Index| it.database == item.database() && !it.windows.is_empty();
        if let Some(index) = self.indexes.get_mut().iter_mut().find(has_item) {
            let at = position(item.key());
            if let Some(window) = index.windows.iter_mut().find(|it| it.covered.contains(&at)) {
                window.records.set(&record(at, hash).to_be_bytes(), exists);
            }
        }
    }

    /// Drops the index of a flushed database.
    pub(super) fn flush(&mut self, database: u8) {
        self.indexes.get_mut().retain(|index| index.database != database);
    }

    /// Notes that an entry has written, so that the indexes that it has used may stay.
    pub(super) fn keep_for(&mut self, entry: LogIndex) {
        for index in self.indexes.get_mut().iter_mut().filter(|index| index.used_at == entry) {
            index.writer_periods = PERIODS;
        }
    }

    /// Ends a turn. All indexes stay within `bytes_max`. Scripts that write nothing keep only the
    /// windows of scans, and only if they are called repeatedly.
    pub(super) fn trim(&mut self, store_keys: usize, bytes_max: usize) {
        let indexes = self.indexes.get_mut();
        let mut bytes_left = bytes_max;
        let mut reader_bytes_left = window_bytes(store_keys);
        indexes.sort_by_key(|index| std::cmp::Reverse(index.used_at));
        for index in indexes {
            let (bytes, is_for_writer) = (index.bytes(), index.writer_periods > 0);
            let is_repeated_scan = index.passes > CALL_PASSES_MAX && index.jumps <= JUMPS_MAX;
            let may_stay = is_for_writer || is_repeated_scan && bytes <= reader_bytes_left;
            index.jumps = 0;
            if may_stay && bytes <= bytes_left {
                bytes_left -= bytes;
                reader_bytes_left -= if is_for_writer { 0 } else { bytes };
            } else {
                index.windows.clear();
            }
        }
    }

    /// Ends a period, and drops the windows and indexes that it has not used.
    pub(super) fn age(&mut self) {
        self.indexes.get_mut().retain_mut(|index| {
            index.windows.retain_mut(|window| std::mem::take(&mut window.is_used));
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
        let positions = &self.store.orders.positions;
        // A borrow would panic if `visit` read the indexes.
        let mut indexes = positions.indexes.take();
        let others = indexes.iter().filter(|index| index.database != self.index);
        let bytes_max = positions.bytes_max.saturating_sub(others.map(Index::bytes).sum());
        let index = match indexes.iter().position(|index| index.database == self.index) {
            Some(at) => &mut indexes[at],
            None => indexes.push_mut(Index { database: self.index, ..Index::default() }),
        };
        let flow = index.walk(self, from, bytes_max, visit);
        positions.indexes.replace(indexes);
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
        store.orders.positions.indexes.borrow()[0].passes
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
                // Without it, the fifth scan gets all positions.
                20 if round < 100 => store.trim_key_indexes(usize::MAX),
                _ => store.do_maintenance(),
            }
        }
    }

    #[test]
    fn interleaved_pages_equal_a_full_sort_while_their_windows_are_cut() {
        let entry = |key: usize| (position(&key.to_be_bytes()), key.to_be_bytes().to_vec());
        let mut store = filled();
        let mut model: BTreeSet<_> = (0..KEYS).map(entry).collect();
        let mut cursors = [0, 1 << 34, 1 << 36, 1 << 38, 1 << 39];
        for round in 0..200usize {
            let from = &mut cursors[round % (1 + round / 40)];
            let expected = model.range((*from, Vec::new())..).take(100).cloned();
            let found = page(&store, *from, 100);
            assert_eq!(found, Vec::from_iter(expected), "round {round}");
            *from = found.get(99).map_or(0, |(at, _)| *at);
            for key in 20 * round..20 * (round + 1) {
                store.remove(0, &key.to_be_bytes());
                model.remove(&entry(key));
                store.set(LogIndex(2), &(KEYS + key).to_be_bytes(), b"v");
                model.insert(entry(KEYS + key));
            }
            store.trim_key_indexes(8 * KEYS);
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
    fn jumps_build_nothing_beyond_the_budget() {
        let mut store = filled();
        store.trim_key_indexes(4 * KEYS);
        for key in 0..u64::from(UNBUDGETED_JUMPS_MAX) {
            page(&store, position(&key.to_be_bytes()), 1);
            assert!(store.key_index_bytes() <= 4 * KEYS, "{}", store.key_index_bytes());
        }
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
