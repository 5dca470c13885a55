//! Estimates the memory that a key takes in kvorum, as `--memory-max` counts it.
//!
//! The figures follow the store's items and `Large::heap_bytes`. A test checks them.

use kvorum_collections::Kind;

use super::Size;

/// The header of an item and its slot in the table.
const ITEM_BYTES: u64 = 28;

/// An expiry time and its entry in the index.
const TTL_BYTES: u64 = 28;

/// Returns the memory of a key whose value takes `value_bytes`.
pub(super) fn key(name: &[u8], has_ttl: bool, value_bytes: u64) -> u64 {
    let allocated = name.len() as u64 + value_bytes;
    // The allocator rounds up to at most a page.
    let rounding = (allocated / 10).min(2048);
    ITEM_BYTES + allocated + rounding + if has_ttl { TTL_BYTES } else { 0 }
}

/// Returns the memory of a collection.
pub(super) fn collection(size: Size) -> u64 {
    let Size { kind, items, bytes, longest, indexed } = size;
    let packed_max = if kind == Kind::Hash { 512 } else { 128 };
    let is_packed = items <= packed_max && longest <= 64;
    let tree = |records: u64| 256 + records + records * 18 / 100;
    match kind {
        Kind::Stream => 800 + (bytes + 4 * items + 80 * indexed) * 9 / 8,
        Kind::Hash if is_packed => 6 + bytes + 2 * items + 8 * indexed,
        Kind::SortedSet if is_packed => 6 + bytes + 6 * items,
        Kind::Array if is_packed => 6 + bytes + 9 * items,
        _ if is_packed => 6 + bytes + items,
        Kind::Hash => tree(bytes + 6 * items + 33 * indexed),
        Kind::Set => tree(bytes + 5 * items),
        Kind::SortedSet => tree(2 * bytes + 22 * items),
        Kind::Array => tree(bytes + 9 * items),
        Kind::List => 256 + (bytes + items) * 106 / 100,
    }
}
