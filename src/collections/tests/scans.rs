//! The guarantees of `HSCAN`, `SSCAN` and `ZSCAN`.

use std::collections::{BTreeSet, HashMap};

use xxhash_rust::xxh3::xxh3_64;

use super::*;

fn page(collection: &Collection, cursor: u64, count: usize) -> (Vec<Vec<u8>>, u64) {
    let (view, mut names) = (collection.as_ref(), Vec::new());
    let mut visit = |name: &[u8]| names.push(name.to_vec());
    let next = match view.kind() {
        Kind::Hash => view.hash().unwrap().scan(cursor, count, |field| visit(field.name)),
        Kind::Set => view.set().unwrap().scan(cursor, count, visit),
        _ => view.sorted_set().unwrap().scan(cursor, count, |member, _| visit(member)),
    };
    (names, next)
}

#[test]
fn a_scan_returns_every_lasting_element_once_despite_writes_and_snapshots() {
    let mut rng = seeded(1);
    for kind in [Kind::Hash, Kind::Set, Kind::SortedSet] {
        let mut collection = numbered(kind, "m", 2000);
        let mut lasting: BTreeSet<Vec<u8>> =
            page(&collection, 0, usize::MAX).0.into_iter().collect();
        assert_eq!(lasting.len(), 2000);
        let (mut seen, mut cursor) = (BTreeSet::new(), 0);
        loop {
            let count = rng.random_range(0..40);
            let (names, next) = page(&collection, cursor, count);
            assert!(names.len() == count.max(1) || next == 0 && names.len() < count);
            names.into_iter().for_each(|name| assert!(seen.insert(name)));
            if next == 0 {
                break;
            }
            assert!(cursor < next && next < 1 << 53);
            cursor = next;
            for _ in 0..20 {
                let name = format!("m{}", rng.random_range(0..4000)).into_bytes();
                if rng.random() {
                    add(&mut collection, &name, rng.random());
                } else {
                    collection.remove(&name);
                    lasting.remove(&name);
                }
            }
            if rng.random_ratio(1, 20) {
                collection = Collection::Large(rebuild(collection.make_large(), 500));
            }
        }
        assert!(lasting.len() > 1000 && seen.is_superset(&lasting));
        assert_eq!(page(&collection, u64::MAX, 10), (Vec::new(), 0));
    }
}

#[test]
fn a_packed_collection_is_one_page_for_any_cursor() {
    for cursor in [0, 77, u64::MAX] {
        let (names, next) = page(&numbered(Kind::Hash, "m", 100), cursor, 1);
        assert_eq!((names.len(), next), (100, 0));
    }
}

#[test]
fn names_with_one_hash_stay_distinct_and_share_a_page() {
    let mut names = HashMap::new();
    let (hash, mut pair) = (0..)
        .find_map(|id: u32| {
            let name = format!("c{id}").into_bytes();
            let hash = xxh3_64(&name) >> 32;
            Some((hash, vec![names.insert(hash, name.clone())?, name]))
        })
        .unwrap();
    pair.sort();
    for kind in [Kind::Hash, Kind::Set, Kind::SortedSet] {
        let mut collection = numbered(kind, "m", 600);
        pair.iter().rev().for_each(|name| add(&mut collection, name, 1));
        verify(&collection);
        assert_eq!(page(&collection, hash, 1).0, pair);
        assert!(collection.remove(&pair[1]) && !collection.remove(&pair[1]));
        assert_eq!(page(&collection, hash, 1).0, pair[..1]);
    }
}
