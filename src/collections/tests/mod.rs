//! Tests of the public API. The tree has its own, which cover deep trees.

mod backlog;
mod bulk;
mod changes;
mod formats;
mod memory;
mod models;
mod scans;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::*;

const KINDS: [Kind; 4] = [Kind::Hash, Kind::Set, Kind::SortedSet, Kind::List];

fn seeded(seed: u64) -> SmallRng {
    SmallRng::seed_from_u64(seed)
}

fn pick<T: Copy>(rng: &mut SmallRng, choices: &[T]) -> T {
    choices[rng.random_range(0..choices.len())]
}

/// Adds `name` to a collection of any kind. The value, score and deadline derive from `number`.
fn add(collection: &mut Collection, name: &[u8], number: u32) {
    match collection.as_ref().kind() {
        Kind::Hash => {
            let deadline = (number % 3 == 1).then_some(number.into());
            collection.hash_mut().insert(name, &number.to_le_bytes(), deadline);
        }
        Kind::Set => _ = collection.set_mut().insert(name),
        Kind::SortedSet => _ = collection.sorted_set_mut().insert(name, f64::from(number) / 2.0),
        Kind::List => collection.list_mut().insert(usize::MAX, name),
        Kind::Array => {
            let index = xxhash_rust::xxh3::xxh3_64(name);
            collection.array_mut().set(index, &name.repeat(number as usize % 2));
            collection.array_mut().seek(u64::from(number % 3));
        }
        _ => unreachable!("the other kinds have their own tests"),
    }
}

/// Returns a collection of `len` elements, each named by `prefix` and a number.
fn numbered(kind: Kind, prefix: &str, len: u32) -> Collection {
    let mut collection = Collection::new(kind);
    (0..len).for_each(|id| add(&mut collection, format!("{prefix}{id}").as_bytes(), id));
    collection
}

/// Returns a copy that was written to pieces and read back, as in a snapshot.
fn rebuild(large: &Large, bytes_max: usize) -> Large {
    let (mut pieces, mut bytes) = (large.pieces(), Vec::new());
    let (mut copy, mut total) = (Large::new(large.kind()), Summary::default());
    while pieces.next(bytes_max, &mut bytes) {
        let piece = Piece::check(large.kind(), &bytes).unwrap();
        assert!(bytes.len() <= bytes_max || piece.summary().len == 1);
        total += piece.summary();
        copy.extend(piece).unwrap();
        bytes.clear();
    }
    assert!(bytes.is_empty());
    assert_eq!((total, copy.heap_bytes()), (large.summary(), large.heap_bytes()));
    assert_eq!(&copy, large);
    copy
}

/// Asserts the invariants of either representation.
fn verify(collection: &Collection) {
    match collection {
        Collection::Packed(_, bytes) if bytes.is_empty() => {}
        Collection::Packed(kind, bytes) => check_packed(*kind, bytes).unwrap(),
        Collection::Large(large) => _ = large.verify(),
    }
}
