//! Checks that a walk yields the items as of the cut, despite writes between its slices.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use proptest::prelude::*;

use super::*;
use crate::store::EncodedItem;

const SEED: u64 = 7;

/// The buckets that the tests fill: the first, two neighbours, the last.
const FILLED: [usize; 4] = [0, 1300, 1301, BUCKETS - 1];

const KEYS_PER_BUCKET: usize = 240;

/// Keys of these buckets: few buckets with many keys are what growth in the middle of a walk needs.
static KEYS: LazyLock<Vec<Vec<u8>>> = LazyLock::new(|| {
    let store = Store::new(SEED);
    let mut by_bucket = FILLED.map(|bucket| (bucket, Vec::new()));
    for number in 0u32.. {
        let key = number.to_le_bytes().to_vec();
        let bucket = bucket_of(store.table.hash(&key));
        if let Some((_, keys)) = by_bucket.iter_mut().find(|(filled, _)| *filled == bucket) {
            keys.push(key);
        }
        if by_bucket.iter().all(|(_, keys)| keys.len() >= KEYS_PER_BUCKET) {
            break;
        }
    }
    by_bucket.into_iter().flat_map(|(_, keys)| keys.into_iter().take(KEYS_PER_BUCKET)).collect()
});

type Model = BTreeMap<Vec<u8>, (LogIndex, Vec<u8>)>;

/// A store, its model, and the expected and actual output of a walk.
struct Walked {
    store: Store,
    model: Model,
    next: LogIndex,
    cut: Option<Model>,
    found: Model,
    is_through: bool,
}

impl Walked {
    fn new() -> Walked {
        Walked {
            store: Store::new(SEED),
            model: Model::new(),
            next: LogIndex(1),
            cut: None,
            found: Model::new(),
            is_through: false,
        }
    }

    fn set(&mut self, key: &[u8], value_len: usize) {
        let value = vec![self.next.0.to_le_bytes()[0]; value_len];
        self.store.set(self.next, key, &value);
        self.model.insert(key.to_vec(), (self.next, value));
        self.next = self.next.next();
    }

    /// A write that replaces the item with a new one.
    fn put(&mut self, key: &[u8], value_len: usize) {
        let value = vec![self.next.0.to_le_bytes()[0]; value_len];
        self.store.put(self.next, 0, key, None, &value);
        self.model.insert(key.to_vec(), (self.next, value));
        self.next = self.next.next();
    }

    fn delete(&mut self, key: &[u8]) {
        assert_eq!(self.store.delete(key), self.model.remove(key).is_some());
        self.next = self.next.next();
    }

    fn flush(&mut self) {
        self.store.flush(self.next, 0, false);
        self.model.clear();
        self.next = self.next.next();
    }

    fn begin(&mut self) {
        self.store.begin_walk(LogIndex(self.next.0 - 1));
        self.cut = Some(self.model.clone());
    }

    fn slice(&mut self, cells_max: usize, bytes_max: usize) {
        let mut out = b"what was there".to_vec();
        let slice = self.store.walk(cells_max, bytes_max, &mut out);
        let out = out.strip_prefix(b"what was there").unwrap();
        self.is_through = slice.is_last;
        let lengths = self.found(out, slice.items);
        assert!(lengths.len() <= cells_max);
        let before_last: usize = lengths.iter().rev().skip(1).sum();
        assert!(lengths.is_empty() || before_last < bytes_max);
    }

    fn take_strays(&mut self) {
        while let Some((items, bytes)) = self.store.take_strays() {
            self.found(&bytes, items);
        }
        assert_eq!(self.store.stray_bytes(), 0);
    }

    /// Notes encoded items; returns how long each is.
    fn found(&mut self, mut bytes: &[u8], items: u32) -> Vec<usize> {
        let mut lengths = Vec::new();
        while !bytes.is_empty() {
            let (EncodedItem { version, key, value, .. }, rest) =
                EncodedItem::decode(bytes).unwrap();
            let before = self.found.insert(key.to_vec(), (version, value.to_vec()));
            assert_eq!(before, None, "handed out twice: {key:?}");
            lengths.push(bytes.len() - rest.len());
            bytes = rest;
        }
        assert_eq!(lengths.len(), items as usize);
        lengths
    }

    fn end(&mut self) {
        while !self.is_through {
            self.slice(1000, 1 << 20);
        }
        self.take_strays();
        self.store.end_walk();
        while self.store.needs_maintenance() {
            self.store.do_maintenance();
        }
        let cut = self.cut.take().expect("a walk went on");
        assert!(self.found == cut, "{} items of {}", self.found.len(), cut.len());
        for (key, (version, value)) in &self.model {
            assert_eq!(self.store.get(key), Some((*version, value.as_slice())));
        }
        assert_eq!(self.store.len(), self.model.len());
        let item = |key: &Vec<u8>| self.store.item(0, key).map_or(0, Item::bytes);
        let items: usize = self.model.keys().map(item).sum();
        let tables: usize = self.store.table.buckets.iter().map(Bucket::bytes).sum();
        assert_eq!(self.store.bytes(), items + tables);
        self.found = Model::new();
        self.is_through = false;
    }
}

#[derive(Clone, Debug)]
enum Step {
    Set {
        key: usize,
        value_len: usize,
    },
    Delete {
        key: usize,
    },
    /// Sets or removes neighbours: growth, and the traces of removals, come in numbers.
    SetRun {
        key: usize,
        count: usize,
    },
    PutRun {
        key: usize,
        count: usize,
    },
    DeleteRun {
        key: usize,
        count: usize,
    },
    Slice {
        cells_max: usize,
        bytes_max: usize,
    },
    TakeStrays,
    Flush,
    Sweep,
    End,
}

fn step() -> impl Strategy<Value = Step> {
    let key = || 0..FILLED.len() * KEYS_PER_BUCKET;
    let cells_max = prop_oneof![4 => 1usize..60, 1 => 1000usize..2000, 1 => Just(usize::MAX)];
    let bytes_max = prop_oneof![3 => 1usize..2000, 1 => Just(usize::MAX)];
    prop_oneof![
        8 => (key(), 0usize..40).prop_map(|(key, value_len)| Step::Set { key, value_len }),
        8 => key().prop_map(|key| Step::Delete { key }),
        2 => (key(), 1usize..100).prop_map(|(key, count)| Step::SetRun { key, count }),
        2 => (key(), 1usize..100).prop_map(|(key, count)| Step::PutRun { key, count }),
        2 => (key(), 1usize..100).prop_map(|(key, count)| Step::DeleteRun { key, count }),
        4 => (cells_max, bytes_max)
            .prop_map(|(cells_max, bytes_max)| Step::Slice { cells_max, bytes_max }),
        1 => Just(Step::TakeStrays),
        1 => Just(Step::Flush),
        2 => Just(Step::Sweep),
        1 => Just(Step::End),
    ]
}

/// Returns the position of a key's item.
fn cell_of(store: &Store, key: &[u8]) -> (usize, Option<usize>) {
    let hash = store.table.hash(key);
    let bucket = &store.table.buckets[bucket_of(hash)];
    (bucket.cells(), bucket.find_cell(hash, |item| item.key() == key))
}

/// A walk would miss an item that moves to a visited cell, even a displaced item.
#[test]
fn no_item_moves_unless_its_table_grows() {
    const KEPT: usize = 20;
    // Many, and some to come later.
    let (filled, later) = KEYS[..KEYS_PER_BUCKET].split_at(224);
    let (removed, kept) = filled.split_at(224 - KEPT);
    for passed in [1, 50, 100, 200, 255] {
        let mut walked = Walked::new();
        filled.iter().for_each(|key| walked.set(key, 3));
        walked.begin();
        walked.slice(passed, usize::MAX);
        removed.iter().for_each(|key| walked.delete(key));
        let places = |walked: &Walked| -> Vec<_> {
            kept.iter().map(|key| cell_of(&walked.store, key)).collect()
        };
        let before = places(&walked);
        for key in removed.iter().chain(later) {
            walked.set(key, 3);
            walked.delete(key);
        }
        assert_eq!(places(&walked), before);
        walked.end();
    }
}

#[test]
fn a_walk_of_an_empty_store_yields_no_items() {
    let mut walked = Walked::new();
    walked.begin();
    walked.slice(BUCKETS - 1, 1);
    assert!(!walked.is_through);
    walked.slice(1, 1);
    assert!(walked.is_through);
    walked.set(b"later", 3);
    walked.slice(1, 1);
    walked.end();
}

#[test]
fn an_aborted_walk_leaves_nothing() {
    let mut walked = Walked::new();
    KEYS.iter().for_each(|key| walked.set(key, 30));
    let bytes = walked.store.bytes();
    walked.store.begin_walk(walked.next);
    KEYS.iter().for_each(|key| walked.set(key, 30));
    assert!(walked.store.bytes() >= bytes + KEYS.len() * 30);
    walked.store.end_walk();
    assert_eq!(walked.store.bytes(), bytes);
    walked.begin();
    walked.end();
}

#[test]
fn strays_are_returned_in_pieces_that_are_all_counted() {
    let mut walked = Walked::new();
    let lengths = [10, 100_000, 100_000, 300_000, 10, 20, 40_000];
    let keys = || KEYS.iter().zip(lengths);
    keys().for_each(|(key, length)| walked.set(key, length));
    let bytes = walked.store.bytes();
    walked.begin();
    keys().for_each(|(key, length)| walked.set(key, length));
    let held = walked.store.stray_bytes();
    assert_eq!(walked.store.bytes(), bytes + held);
    assert!(held >= lengths.iter().sum() && held < 2 * lengths.iter().sum::<usize>());
    let mut pieces = Vec::new();
    while let Some((items, bytes)) = walked.store.take_strays() {
        assert!(walked.store.stray_bytes() + bytes.len() <= held);
        walked.found(&bytes, items);
        pieces.push(items);
    }
    assert_eq!(pieces, [2, 1, 1, 3]);
    walked.end();
}

mod slow {
    use super::*;

    proptest! {
        #[test]
        fn a_walk_yields_every_item_of_the_cut_once_and_nothing_newer(
            filled in 0..=FILLED.len() * KEYS_PER_BUCKET,
            steps in proptest::collection::vec(step(), 0..200),
        ) {
            let mut walked = Walked::new();
            for at in 0..filled {
                walked.set(&KEYS[at * 7 % KEYS.len()], 5);
            }
            walked.begin();
            let run = |key: usize, count: usize| &KEYS[key..KEYS.len().min(key + count)];
            for step in steps {
                match step {
                    Step::Set { key, value_len } => walked.set(&KEYS[key], value_len),
                    Step::Delete { key } => walked.delete(&KEYS[key]),
                    Step::SetRun { key, count } => {
                        run(key, count).iter().for_each(|key| walked.set(key, 5));
                    }
                    Step::PutRun { key, count } => {
                        run(key, count).iter().for_each(|key| walked.put(key, 5));
                    }
                    Step::DeleteRun { key, count } => {
                        run(key, count).iter().for_each(|key| walked.delete(key));
                    }
                    Step::Slice { cells_max, bytes_max } => walked.slice(cells_max, bytes_max),
                    Step::TakeStrays => walked.take_strays(),
                    Step::Flush => walked.flush(),
                    Step::Sweep => walked.store.do_maintenance(),
                    Step::End => {
                        walked.end();
                        walked.begin();
                    }
                }
            }
            walked.end();
        }
    }

    #[test]
    fn growing_the_current_bucket_saves_its_unvisited_items() {
        let keys = &KEYS[..KEYS_PER_BUCKET];
        let mut walked = Walked::new();
        let mut grown = 0;
        for (count, key) in keys.iter().enumerate() {
            let cells = walked.store.table.buckets[0].cells();
            walked.begin();
            walked.slice(count / 2 + 1, usize::MAX);
            walked.set(key, 9);
            if walked.store.table.buckets[0].cells() > cells && count > 3 {
                assert!(walked.store.stray_bytes() > 0);
                grown += 1;
            }
            walked.end();
        }
        assert!(grown >= 4, "{grown}");
    }
}
