use std::cmp::Ordering;
use std::collections::HashSet;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::*;

impl Tree {
    /// Asserts the structural invariants, and returns the allocated bytes.
    pub(crate) fn verify(&self) -> usize {
        self.root.as_ref().map_or(0, |root| root.verify(self.height(), true, true))
    }

    fn height(&self) -> usize {
        let path = std::iter::successors(self.root.as_ref(), |subtree| match &*subtree.node {
            Node::Leaf(_) | Node::Page(_) => None,
            Node::Inner(children) => children.first(),
        });
        path.count()
    }

    fn nodes(&self) -> HashSet<*const Node> {
        let (mut nodes, mut stack) = (HashSet::new(), Vec::from_iter(&self.root));
        while let Some(subtree) = stack.pop() {
            nodes.insert(subtree.node.as_ptr());
            if let Node::Inner(children) = &*subtree.node {
                stack.extend(children);
            }
        }
        nodes
    }
}

impl Subtree {
    fn verify(&self, height: usize, is_first: bool, is_last: bool) -> usize {
        assert_eq!(self.prefix, prefix(self.first().unwrap()));
        let contents = match &*self.node {
            Node::Leaf(leaf) => {
                assert_eq!((height, self.len), (1, leaf.len()));
                assert!(leaf.weight() <= WEIGHT_MAX);
                assert!(is_first || is_last || !self.node.is_underfull());
                leaf.verify()
            }
            Node::Page(_) => unreachable!("the tests of pages compare only the records"),
            Node::Inner(children) => {
                assert_eq!(self.len, children.iter().map(|child| child.len).sum());
                assert!((2..=CHILDREN_MAX).contains(&children.len()));
                assert!(is_first && is_last || !self.node.is_underfull());
                let below = children.iter().enumerate().map(|(at, child)| {
                    child.verify(
                        height - 1,
                        is_first && at == 0,
                        is_last && at == children.len() - 1,
                    )
                });
                children.capacity() * size_of::<Self>() + below.sum::<usize>()
            }
        };
        (2 * size_of::<usize>() + size_of::<Node>()).next_multiple_of(16) + contents
    }
}

/// Returns a record that is derived from `id`. Most are long, so that few of them make a deep tree.
fn record(id: usize) -> Vec<u8> {
    let len = [0, 3, 253, 254, 254, 254, 255, 256, 200, 240][id % 10];
    let mut record = id.to_le_bytes().repeat(32);
    record.truncate(len);
    record
}

fn build(len: usize) -> Tree {
    let mut tree = Tree::default();
    (0..len).for_each(|id| tree.insert(id, &[&record(id)]));
    tree
}

fn assert_holds(tree: &Tree, ids: &[usize]) {
    tree.verify();
    assert!(tree.range(0..usize::MAX).eq(ids.iter().map(|&id| record(id))));
}

#[test]
fn iterators_meet_in_the_middle() {
    let mut rng = SmallRng::seed_from_u64(3);
    let tree = build(500);
    for _ in 0..200 {
        let mut ranks = rng.random_range(0..300)..rng.random_range(200..=500);
        let mut records = tree.range(ranks.clone());
        for _ in 0..ranks.len() + 2 {
            assert_eq!(records.len(), ranks.len());
            let (found, id) = match rng.random() {
                true => (records.next(), ranks.next()),
                false => (records.next_back(), ranks.next_back()),
            };
            assert_eq!(found.map(Vec::from), id.map(record));
        }
    }
}

#[test]
fn replacing_records_splits_and_merges_leaves() {
    let mut rng = SmallRng::seed_from_u64(4);
    let (mut tree, mut ids) = (build(600), Vec::from_iter(0..600));
    // The last digit of an id selects the length of its record.
    for digits in [0..2, 2..6, 6..8, 0..10] {
        let (clone, cloned_ids) = (tree.clone(), ids.clone());
        for round in 0..3000 {
            let rank = rng.random_range(0..ids.len());
            ids[rank] = 10 * round + rng.random_range(digits.clone());
            tree.replace(rank, &[&record(ids[rank])]);
            if round % 50 == 0 {
                tree.verify();
            }
        }
        assert_holds(&tree, &ids);
        assert_holds(&clone, &cloned_ids);
    }
}

/// A record to search for, and the index at which the search starts in every node.
#[derive(Clone, Copy)]
struct Estimated<'a>(&'a [u8], usize);

impl Key for Estimated<'_> {
    fn compare(self, other: u64) -> Ordering {
        other.cmp(&prefix(self.0))
    }

    fn break_tie(self, record: &[u8]) -> Ordering {
        record.cmp(self.0)
    }

    fn estimate(self, _: [u64; 2], _: usize) -> usize {
        self.1
    }
}

#[test]
fn a_descent_prefetches_the_record_that_a_search_finds() {
    const COUNT: u64 = 20_000;
    let target = |id: u64| id * (u64::MAX / COUNT);
    let mut tree = Tree::default();
    (0..COUNT).for_each(|id| tree.insert(usize::MAX, &[&target(id).to_be_bytes(), &[0; 92]]));
    for (id, record) in (0..COUNT).zip(tree.range(0..usize::MAX)) {
        let (mut descent, mut distance) = (tree.descend(target(id)).unwrap(), usize::MAX);
        let start = record.as_ptr().addr();
        while descent.step(|address| distance = distance.min(address.addr().abs_diff(start))) {}
        assert!(distance < 64, "record {id} is {distance} bytes from the prefetched lines");
    }
}

#[test]
fn a_descent_ends_in_a_leaf_without_inline_records() {
    let mut tree = Tree::default();
    tree.insert(0, &[&[7; 300]]);
    assert!(!tree.descend(u64::MAX).unwrap().step(|_| {}));
}

#[test]
fn a_descent_ends_in_a_tree_that_is_not_sorted() {
    let tree = build(5000);
    for target in [0, 1 << 40, 1 << 63, u64::MAX] {
        let mut descent = tree.descend(target).unwrap();
        let steps = std::iter::from_fn(|| descent.step(|_| {}).then_some(())).count();
        assert_eq!(steps, 2 * (tree.height() - 1));
    }
}

#[test]
fn a_long_record_is_never_copied() {
    let mut tree = Tree::default();
    tree.insert(0, &[&vec![7; 1 << 16]]);
    let original = tree.clone();
    for id in 0..200 {
        let _shared = tree.clone();
        tree.insert(id / 2 + id % 2, &[&record(id)]);
    }
    let long = tree.range(0..201).find(|record| record.len() == 1 << 16);
    assert!(std::ptr::eq(long.unwrap(), original.get(0).unwrap()));
}

#[test]
fn garbage_is_freed_in_slices_and_spares_clones() {
    let tree = build(5000);
    let (nodes, spilled) = (tree.nodes().len(), 1000);
    let mut garbage = Garbage::new([tree.clone(), Tree::default()]);
    assert!(garbage.free(1));
    assert_holds(&tree, &Vec::from_iter(0..5000));

    let mut garbage = Garbage::new([Tree::default(), tree]);
    assert!(!garbage.free(nodes + spilled - 1));
    assert!(garbage.free(1));
}

mod slow {
    use super::*;

    #[test]
    fn random_writes_match_a_vector_and_leave_clones_unchanged() {
        let mut rng = SmallRng::seed_from_u64(1);
        let (mut tree, mut ids) = (Tree::default(), Vec::new());
        let mut height_max = 0;
        for round in 0..40 {
            let (clone, cloned_ids) = (tree.clone(), ids.clone());
            for _ in 0..2000 {
                let rank = [0, ids.len(), rng.random_range(0..=ids.len())][rng.random_range(0..3)];
                if rng.random_bool(if round < 20 { 0.85 } else { 0.2 }) {
                    let id = rng.random_range(0..1 << 30);
                    let record = record(id);
                    tree.insert(rank, &<[_; 2]>::from(record.split_at(record.len() / 3)));
                    ids.insert(rank, id);
                } else {
                    let ranks = rank.saturating_sub(1)..rank + rng.random_range(0..3);
                    tree.remove(ranks.clone());
                    ids.drain(clamp(ranks, ids.len()));
                }
                assert_eq!(tree.get(rank).map(Vec::from), ids.get(rank).map(|&id| record(id)));
            }
            assert_holds(&tree, &ids);
            assert_holds(&clone, &cloned_ids);
            height_max = height_max.max(tree.height());
        }
        assert_eq!((height_max, tree.height() <= 1), (4, true));
    }

    #[test]
    fn removing_any_range_keeps_the_tree_balanced_and_copies_few_nodes() {
        const LEN: usize = 12_000;
        let mut rng = SmallRng::seed_from_u64(2);
        let full = build(LEN);
        let shared = full.nodes();
        assert_eq!(full.height(), 4);
        let Node::Inner(children) = &*full.root.as_ref().unwrap().node else { panic!() };
        // Cuts close to the boundary of a tall subtree leave chains of only children.
        let boundaries = [0, children[0].len, children[0].len + children[1].len, LEN];
        for _ in 0..300 {
            let mut cut = || {
                let distance = 1 << rng.random_range(0..12);
                let near = boundaries[rng.random_range(0..4)] + rng.random_range(0..2 * distance);
                near.saturating_sub(distance).min(LEN)
            };
            let (a, b) = (cut(), cut());
            let (start, end) = (a.min(b), a.max(b));
            let mut tree = full.clone();
            tree.remove(start..end);
            tree.verify();
            assert!(tree.range(0..LEN).eq(full.range(0..start).chain(full.range(end..LEN))));
            assert!(tree.nodes().difference(&shared).count() <= 4 * full.height());
        }
    }

    #[test]
    fn search_breaks_ties_wherever_it_starts() {
        let key = |id: u64| {
            let padding = vec![0; if id.is_multiple_of(7) { 300 } else { 0 }];
            [&(id / 1000).to_be_bytes()[..], &id.to_be_bytes(), &padding].concat()
        };
        let mut tree = Tree::default();
        (0..10_000).for_each(|id| tree.insert(usize::MAX, &[&key(id)]));
        for id in 0..10_000 {
            for estimate in [0, 7, 31, 90, usize::MAX] {
                let search = |key: &[u8]| {
                    let (cursor, record) = tree.find(Estimated(key, estimate));
                    (tree.rank(cursor), record)
                };
                let (rank, present) = (usize::try_from(id).unwrap(), key(id));
                assert_eq!(search(&present), (rank, Some(&present[..])));
                assert_eq!(search(&[&present[..], b"+"].concat()), (rank + 1, None));
            }
        }
    }
}
