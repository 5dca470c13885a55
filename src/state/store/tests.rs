//! Tests of the table as a whole.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

#[test]
fn a_key_with_the_same_tag_does_not_hide_a_collection_from_the_prefetch() {
    let mut store = Store::new(1);
    let hash = store.table.hash(b"set");
    store.set_hashed(hash, LogIndex(1), b"string", b"v");
    store.update_collection(hash, LogIndex(2), (0, b"set"), Kind::Set, &mut |set| {
        set.set_mut().insert(&[0; 100]);
    });
    assert!(store.table.likely_large(hash).is_some());
}

#[test]
fn keys_that_differ_in_any_byte_are_not_equal() {
    for len in 0..40 {
        let key = vec![0; len];
        assert!(are_equal(&key, &key.clone()) && !are_equal(&key, &vec![0; len + 1]));
        for at in 0..len {
            let mut other = key.clone();
            other[at] = 1;
            assert!(!are_equal(&key, &other));
        }
    }
}

#[test]
fn a_remembered_hash_does_not_pass_to_the_next_key_in_its_cell() {
    let mut store = Store::new(1);
    let hash = store.table.hash(b"first");
    let mut keys = (0..u32::MAX).map(u32::to_le_bytes);
    let next = keys.find(|key| bucket_of(store.table.hash(key)) == bucket_of(hash)).unwrap();
    store.set(LogIndex(1), b"first", b"v");
    assert!(store.item_for_write(hash, 0, b"first").is_some());
    assert_eq!(store.table.hash_for_write(0, b"first"), hash);
    store.delete(b"first");
    store.set(LogIndex(2), &next, b"v");
    assert_eq!(store.table.hash_for_write(0, &next), store.table.hash(&next));
}

#[test]
fn a_draft_leaves_a_pending_reply_and_the_counters_intact() {
    let (mut store, value) = (Store::new(1), vec![7_u8; 5000]);
    let hash = store.table.hash(b"k");
    store.set(LogIndex(1), b"k", &value);
    let reply = store.item(0, b"k").unwrap().share().unwrap();
    store.draft(hash, 0, b"k", 5000).unwrap()[0] = 1;
    assert_eq!(reply.value(), value);
    store.draft(hash, 0, b"k", 7000).unwrap().fill(7);
    assert!(store.draft(hash, 0, b"k", 5000).is_some());
    assert_eq!(store.item(0, b"k").unwrap().value(), value);
    assert_eq!(store.bytes(), store.bytes_from_scratch());
    // The bytes of a reverted draft do not reappear.
    assert_eq!(store.draft(hash, 0, b"k", 5001).unwrap()[5000], 0);
}

mod slow {
    use super::*;

    proptest! {
        #[test]
        fn behaves_as_a_map(
            ops in proptest::collection::vec((0u8..40, 0usize..40, any::<bool>()), 0..400),
        ) {
            let mut store = Store::new(7);
            let mut model: BTreeMap<Vec<u8>, (LogIndex, Vec<u8>)> = BTreeMap::new();
            for (step, (key, value_len, delete)) in ops.into_iter().enumerate() {
                let key = format!("key{key}").into_bytes();
                let version = LogIndex(step as u64 + 1);
                if delete {
                    prop_assert_eq!(store.delete(&key), model.remove(&key).is_some());
                } else {
                    let value = vec![key[3]; value_len];
                    store.set(version, &key, &value);
                    model.insert(key, (version, value));
                }
                prop_assert_eq!(store.len(), model.len());
                let sizes = || model.iter().map(|(k, (_, v))| 12 + k.len() + v.len());
                let rounded: usize = sizes().map(size_class::size_class).sum();
                prop_assert_eq!(store.item_bytes, rounded);
                let bytes: usize = sizes().sum();
                prop_assert_eq!(store.databases.data_bytes(), (bytes + 20 * model.len()) as u64);
                prop_assert_eq!(store.databases.digest(), store.digest_from_scratch());
            }
            for (key, (version, value)) in &model {
                prop_assert_eq!(store.get(key), Some((*version, value.as_slice())));
            }
            // Another table, filled in another order, has the same digest.
            let mut other = Store::new(8);
            model.iter().for_each(|(key, (version, value))| other.set(*version, key, value));
            prop_assert_eq!(store.databases.digest(), other.databases.digest());
            let tables: usize = store.table.buckets.iter().map(Bucket::bytes).sum();
            prop_assert_eq!(store.table.bytes, tables);
        }
    }

    #[test]
    fn growth_keeps_every_key() {
        let mut store = Store::new(1);
        for n in 0..200_000u64 {
            store.set(LogIndex(n + 1), &n.to_le_bytes(), b"v");
        }
        assert_eq!(store.len(), 200_000);
        for n in 0..200_000u64 {
            let hash = store.table.hash(&n.to_le_bytes());
            store.table.prefetch([hash]);
            assert_eq!(store.get(&n.to_le_bytes()), Some((LogIndex(n + 1), &b"v"[..])));
        }
        let tables: usize = store.table.buckets.iter().map(Bucket::bytes).sum();
        assert_eq!(store.table.bytes, tables);
    }
}
