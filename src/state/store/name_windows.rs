//! Windows of sorted key names, for the databases whose [ordered index](super::order) does not fit.
//!
//! A window holds the keys with a prefix, from the position of a listing on. One window at a time
//! is built in the background, and it loses its last keys whenever the windows exceed their budget.
//! A listing therefore takes one pass over the table for each budget's worth of names.

use std::cell::{Cell, RefCell};

use super::item::Item;
use super::key_set::KeySet;
use super::{BUCKETS, Databases, Table};

/// Each write checks all windows, so a further one replaces the least recently used.
const WINDOWS_MAX: usize = 16;

/// Skipping this many keys takes as long as inserting one.
const SKIPS_PER_INSERT: usize = 8;

/// The keys that a listing has yet to return.
#[derive(Clone, Copy)]
pub(super) struct Listing<'a> {
    pub(super) database: u8,
    pub(super) prefix: &'a [u8],
    /// The lower bound, which has the prefix.
    pub(super) start: &'a [u8],
}

/// The windows of a store.
#[derive(Default)]
pub(super) struct NameWindows {
    complete: Vec<Window>,
    building: RefCell<Option<Window>>,
    /// The number of uses, which orders them.
    uses: Cell<u64>,
}

/// The keys of the unflushed items with a prefix, from `start` to before `end`.
pub(super) struct Window {
    database: u8,
    prefix: Box<[u8]>,
    start: Box<[u8]>,
    /// `None` unless the budget has cut the window.
    end: Option<Box<[u8]>>,
    /// Complete for the buckets before `next_bucket`.
    pub(super) keys: KeySet,
    next_bucket: usize,
    used_at: Cell<u64>,
}

impl Window {
    fn covers(&self, database: u8, key: &[u8]) -> bool {
        database == self.database
            && *key >= *self.start
            && self.end.as_deref().is_none_or(|end| key < end)
            && key.starts_with(&self.prefix)
    }

    /// Whether a listing starts in the window, which may have been cut down to its start.
    fn serves(&self, Listing { database, prefix, start }: Listing<'_>) -> bool {
        prefix.starts_with(&self.prefix)
            && (self.covers(database, start) || database == self.database && *start == *self.start)
    }

    /// Returns the name from which on the window lacks the keys of a listing that it serves.
    pub(super) fn end_of(&self, listing: Listing<'_>) -> Option<&[u8]> {
        self.end.as_deref().filter(|end| end.starts_with(listing.prefix))
    }

    /// Whether it has the next `count` keys of a listing that it serves, or a new window would
    /// have no more of them.
    pub(super) fn suffices(&self, listing: Listing<'_>, count: usize) -> bool {
        self.end_of(listing).is_none()
            || *listing.start == *self.start
            || self.keys.from(listing.start).nth(count).is_some()
    }

    fn cut(&mut self) {
        let bound = self.keys.remove_last_leaf().expect("it uses memory");
        self.end = Some(bound.max(self.start.clone()));
    }
}

impl NameWindows {
    /// Returns the complete window that reaches furthest into a listing. That counts as a use.
    pub(super) fn find(&self, listing: Listing<'_>) -> Option<&Window> {
        let windows = self.complete.iter().filter(|window| window.serves(listing));
        let window = windows.max_by_key(|it| (it.end_of(listing).is_none(), it.end_of(listing)))?;
        self.note_use(window);
        Some(window)
    }

    fn note_use(&self, window: &Window) {
        self.uses.update(|uses| uses + 1);
        window.used_at.set(self.uses.get());
    }

    /// Starts a window for a listing, unless another one is being built.
    pub(super) fn request(&self, Listing { database, prefix, start }: Listing<'_>) {
        self.building.borrow_mut().get_or_insert_with(|| Window {
            database,
            prefix: prefix.into(),
            start: start.into(),
            end: None,
            keys: KeySet::default(),
            next_bucket: 0,
            used_at: Cell::new(0),
        });
    }

    #[inline]
    pub(super) fn is_building(&self) -> bool {
        self.building.borrow().is_some()
    }

    /// Whether a window is being built, and none is complete.
    pub(super) fn is_building_first(&self) -> bool {
        self.is_building() && self.complete.is_empty()
    }

    /// Returns the allocated bytes.
    pub(super) fn bytes(&self) -> usize {
        let building = self.building.borrow();
        self.complete.iter().chain(&*building).map(|window| window.keys.bytes()).sum()
    }

    fn all_mut(&mut self) -> impl Iterator<Item = &mut Window> {
        self.complete.iter_mut().chain(self.building.get_mut())
    }

    /// Adds or removes the key of an unflushed item.
    pub(super) fn change(&mut self, item: &Item, exists: bool) {
        for window in self.all_mut().filter(|it| it.covers(item.database(), item.key())) {
            window.keys.set(item.key(), exists);
        }
    }

    /// Restarts the pass of the window that is being built.
    pub(super) fn begin_again(&mut self) {
        self.building.get_mut().iter_mut().for_each(|window| window.next_bucket = 0);
    }

    /// Adds the next bucket to the window that is being built. Moves the keys of the windows that
    /// it replaces to `dropped`. Returns the work done, in inserted keys.
    pub(super) fn build(
        &mut self,
        table: &Table,
        databases: &Databases,
        dropped: &mut Vec<KeySet>,
    ) -> usize {
        let window = self.building.get_mut().as_mut().expect("a window is being built");
        if window.next_bucket == 0 {
            let Window { database, prefix, start, .. } = &*window;
            let listing = Listing { database: *database, prefix, start };
            // The listing has used up its previous window.
            let used_up = self.complete.extract_if(.., |it| it.serves(listing));
            dropped.extend(used_up.map(|it| it.keys));
            if self.complete.len() == WINDOWS_MAX {
                self.complete.sort_by_key(|it| it.used_at.get());
                dropped.push(self.complete.remove(0).keys);
            }
        }
        let bucket = &table.buckets[window.next_bucket];
        let mut work = bucket.len() / SKIPS_PER_INSERT;
        bucket.iter().for_each(Item::prefetch_key);
        for item in bucket.iter() {
            if window.covers(item.database(), item.key()) && !databases.is_flushed(item) {
                window.keys.insert(item.key());
                work += 1;
            }
        }
        window.next_bucket += 1;
        if let Some(window) = self.building.get_mut().take_if(|it| it.next_bucket == BUCKETS) {
            self.note_use(&window);
            self.complete.push(window);
        }
        work
    }

    /// Cuts the largest windows until all fit in `bytes_max`.
    pub(super) fn trim(&mut self, bytes_max: usize) {
        while self.bytes() > bytes_max {
            self.all_mut().max_by_key(|it| it.keys.bytes()).expect("their size is not zero").cut();
        }
    }

    /// Removes the windows of some databases, and returns their keys.
    pub(super) fn remove(&mut self, has_database: impl Fn(u8) -> bool) -> Vec<KeySet> {
        let building = self.building.get_mut().take_if(|it| has_database(it.database));
        let complete = self.complete.extract_if(.., |it| has_database(it.database));
        complete.chain(building).map(|window| window.keys).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::ops::ControlFlow;

    use kvorum_commands::key_order::position;
    use kvorum_protocol::LogIndex;

    use super::super::{HashSecret, Store};
    use super::WINDOWS_MAX;

    const KEYS: usize = 10_000;
    const PAGE: usize = 40;

    fn name(number: usize) -> Vec<u8> {
        format!("{number:04}:{:032}", 0).into_bytes()
    }

    fn filled() -> Store {
        let mut store = Store::new(7);
        (0..KEYS).for_each(|number| store.set(LogIndex(1), &name(number), b"v"));
        store
    }

    fn tick(store: &mut Store, bytes_max: usize) {
        store.do_maintenance();
        store.trim_key_indexes(bytes_max);
        assert!(store.orders.windows.bytes() <= bytes_max);
    }

    fn is_ready(store: &mut Store, prefix: &[u8], after: Option<&[u8]>) -> bool {
        store.order(0) && store.database(0).is_ordered(prefix, after, PAGE)
    }

    fn page(store: &Store, prefix: &[u8], after: Option<&[u8]>) -> Vec<Vec<u8>> {
        let mut page = Vec::new();
        store.database(0).range(prefix, after, |item| {
            page.push(item.key().to_vec());
            if page.len() < PAGE { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        page
    }

    #[test]
    fn pages_equal_a_full_sort_with_any_budget_during_writes_and_rehashing() {
        let mut store = filled();
        let mut numbers = (0..u32::MAX).map(|it| position(&it.to_be_bytes()));
        let mut draw = |end: usize| usize::try_from(numbers.next().unwrap() % end as u64).unwrap();
        let mut model: BTreeSet<_> = (0..KEYS).map(name).collect();
        for round in 0..200usize {
            let bytes_max = [0, 20_000, 200_000, 60_000][round / 50];
            let after = name(draw(KEYS / 4));
            let prefix = &after[..draw(3)];
            let after = (draw(5) > 0).then_some(&after[..]);
            // Scripts do not wait.
            while round % 3 > 0 && !is_ready(&mut store, prefix, after) {
                tick(&mut store, bytes_max);
                let key = name(draw(KEYS / 4));
                match model.remove(&key) {
                    true => _ = store.remove(0, &key),
                    false => {
                        store.set(LogIndex(2), &key, b"v");
                        model.insert(key);
                    }
                }
            }
            let expected =
                model.iter().filter(|it| it.starts_with(prefix) && Some(&it[..]) > after);
            let expected = Vec::from_iter(expected.take(PAGE).cloned());
            assert_eq!(page(&store, prefix, after), expected, "round {round}");
            tick(&mut store, bytes_max);
            match round % 40 {
                18 => store.rekey(HashSecret(round as u128)),
                35 => store.age_key_indexes(),
                _ => {}
            }
        }
        store.flush(LogIndex(3), 0, false);
        assert_eq!((page(&store, b"", None), store.orders.windows.bytes()), (Vec::new(), 0));
    }

    #[test]
    fn more_listings_than_windows_are_all_served_even_in_short_periods() {
        let mut store = filled();
        let mut waiting = Vec::from_iter((0..2 * WINDOWS_MAX).map(|it| format!("{it:02}")));
        for turn in 0..10_000 {
            waiting.retain(|prefix| {
                let is_ready = is_ready(&mut store, prefix.as_bytes(), None);
                assert!(!is_ready || page(&store, prefix.as_bytes(), None).len() == PAGE);
                !is_ready
            });
            // The periods of the last listings are shorter than a pass.
            if waiting.len() < 4 && turn % 2 == 0 {
                store.age_key_indexes();
            }
            tick(&mut store, 400_000);
        }
        assert_eq!((waiting.len(), store.passed_keys()), (0, 0));
    }
}
