//! An item's part in the counters of the store, which a write needs before and after its change.

use super::{INDIRECT, Item};
use crate::digest::KeyPrint;
use crate::store::census::Count;
use crate::store::databases::memory_of;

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
            Some(_) => Footprint::measure(item, key),
            None => Footprint::of_long_or_cold(item, key),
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
