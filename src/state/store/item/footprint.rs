//! An item's part in the counters of the store, which a write needs before and after its change.

use kvorum_collections::{CollectionRef, Large};
use kvorum_commands::keyspace::spillable_len_of;

use super::{INDIRECT, Item};
use crate::digest::{self, KeyPrint};
use crate::store::census::Count;
use crate::store::databases::{memory_of, memory_with};

#[derive(Debug, PartialEq, Eq)]
pub(in crate::store) struct Footprint {
    /// The term of the value in the state hash.
    pub term: u64,
    pub count: Count,
    pub bytes: usize,
    pub spillable_bytes: u64,
    pub memory_bytes: u64,
    /// The earliest deadline of a field.
    pub field_deadline: Option<u64>,
}

impl Footprint {
    #[inline(always)]
    pub fn of(item: &Item, key: KeyPrint) -> Footprint {
        // Each accessor branches on the storage. These arms let the compiler decide that once.
        match item.shape().has(INDIRECT) {
            false => Footprint::measure(item, key),
            true => Footprint::of_reference(item, key),
        }
    }

    #[inline(never)]
    fn of_reference(item: &Item, key: KeyPrint) -> Footprint {
        match item.resident_large() {
            Some(large) => Footprint::of_large(item, large, key),
            None => Footprint::of_long_or_cold(item, key),
        }
    }

    /// Like `measure`, which would decode the header again after each call to the collection.
    #[inline(always)]
    fn of_large(item: &Item, large: &Large, key: KeyPrint) -> Footprint {
        let (size, heap_bytes, print) = (large.size(), large.heap_bytes(), large.summary().digest);
        let spillable_len = spillable_len_of(large);
        Footprint {
            term: digest::large_item(key, item.version(), print),
            count: Count::with_size(item, size),
            bytes: item.own_bytes() + heap_bytes,
            spillable_bytes: item.spillable_part(spillable_len),
            memory_bytes: memory_with(item, 0, heap_bytes),
            field_deadline: CollectionRef::Large(large).first_deadline(),
        }
    }

    #[inline(never)]
    fn of_long_or_cold(item: &Item, key: KeyPrint) -> Footprint {
        Footprint::measure(item, key)
    }

    #[inline(always)]
    fn measure(item: &Item, key: KeyPrint) -> Footprint {
        Footprint {
            term: item.value_term(key),
            count: Count::of(item),
            bytes: item.bytes(),
            spillable_bytes: item.spillable_len(),
            memory_bytes: memory_of(item),
            field_deadline: item.first_deadline(),
        }
    }
}

#[cfg(test)]
mod tests {
    use kvorum_collections::{Collection, Kind};

    use super::*;
    use crate::store::item::tests::all_metadata;

    #[test]
    fn a_large_collection_has_the_footprint_that_the_accessors_give() {
        let [mut list, mut hash] = [Kind::List, Kind::Hash].map(Collection::new);
        for number in 0..20_000_u64 {
            list.list_mut().insert(0, &[7; 100]);
            if number < 600 {
                hash.hash_mut().insert(&number.to_be_bytes(), b"value", Some(number + 5));
            }
        }
        for collection in [list, hash] {
            for (version, fields) in all_metadata().filter(|it| it.1.attributes.0 == 0) {
                let item = Item::of_collection(version, &fields, b"key", collection.as_ref());
                let key = digest::key(item.key());
                assert!(item.is_large());
                assert_eq!(Footprint::of(&item, key), Footprint::measure(&item, key));
            }
        }
    }
}
