//! One bucket of the store: a small open-addressing hash table. A lookup reads one cache line,
//! whose address depends only on the hash, so it can be prefetched while further requests are
//! decoded.
//!
//! ```text
//!  0              7          8                                64
//! +--------------+----------+--------------------------------+
//! | 7 tags       | overflow | 7 pointers to items            |   one group
//! +--------------+----------+--------------------------------+
//! ```
//!
//! The lowest bits of a hash select the group, and the highest are the tag. An item whose group is
//! full goes to a later one, and increments the overflow count of each group that it passes. A
//! search ends at a group with a zero count, so removals need no tombstones. An item stays in its
//! *cell* until the table is resized; snapshot walks rely on that.

use kvorum_collections::prefetch;

use super::hasher::KeyHash;
use super::item::Item;

const GROUP_CELLS: usize = 7;

/// The table grows when its groups have this many items on average.
const GROUP_ITEMS_MAX: usize = 6;

/// The tag of an empty cell. No hash has this tag.
const EMPTY: u8 = 0;

#[derive(Default)]
#[repr(C, align(64))]
struct Group {
    /// Invariant: `EMPTY` exactly where there is no item.
    tags: [u8; GROUP_CELLS],
    /// How many items have passed this group to a later one. Once at `u8::MAX`, it stays there.
    overflow: u8,
    items: [Option<Item>; GROUP_CELLS],
}

const _: () = assert!(size_of::<Group>() == 64);

impl Group {
    /// The cells with this tag. All tags are compared at once, as the bytes of one word.
    #[inline]
    fn tagged(&self, tag: u8) -> impl Iterator<Item = usize> + use<> {
        const ONES: u64 = 0x0001_0101_0101_0101;
        const LOW_BITS: u64 = 0x7f * ONES;
        let [a, b, c, d, e, f, g] = self.tags;
        let word = u64::from_le_bytes([a, b, c, d, e, f, g, self.overflow]);
        let differences = word ^ (u64::from(tag) * ONES);
        // The highest bit of each byte that is zero.
        let mut equal = !(((differences & LOW_BITS) + LOW_BITS) | differences) & (0x80 * ONES);
        std::iter::from_fn(move || {
            let cell = equal.trailing_zeros() as usize / 8;
            equal &= equal.wrapping_sub(1);
            (cell < GROUP_CELLS).then_some(cell)
        })
    }
}

#[inline]
fn tag_of(hash: KeyHash) -> u8 {
    hash.0.to_be_bytes()[0].max(EMPTY + 1)
}

#[inline]
fn first_group(hash: KeyHash) -> usize {
    (hash.0 & 0xffff_ffff) as usize
}

#[inline]
fn stride(hash: KeyHash) -> usize {
    2 * usize::from(tag_of(hash)) + 1
}

/// The number of a group, and of a cell within it.
pub(super) type Position = (usize, usize);

/// Items by the hashes of their keys.
#[derive(Default)]
pub(super) struct Bucket {
    /// The length is zero or a power of two.
    groups: Box<[Group]>,
    /// Invariant: at most `capacity()`.
    len: usize,
}

impl Bucket {
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// How many items it holds before it has to grow.
    #[inline]
    pub(super) fn capacity(&self) -> usize {
        self.groups.len() * GROUP_ITEMS_MAX
    }

    /// Returns the allocated bytes, excluding the items.
    pub(super) fn bytes(&self) -> usize {
        size_of_val(&*self.groups)
    }

    /// How many cells there are, with or without an item.
    pub(super) fn cells(&self) -> usize {
        self.groups.len() * GROUP_CELLS
    }

    /// Returns the number of groups, which is zero or a power of two.
    pub(super) fn groups(&self) -> usize {
        self.groups.len()
    }

    /// Returns the items of a group, if it exists.
    pub(super) fn group(&self, number: usize) -> impl Iterator<Item = &Item> {
        self.groups.get(number).into_iter().flat_map(|group| group.items.iter().flatten())
    }

    /// The item in a cell.
    #[inline]
    pub(super) fn at(&self, cell: usize) -> Option<&Item> {
        self.groups[cell / GROUP_CELLS].items[cell % GROUP_CELLS].as_ref()
    }

    pub(super) fn at_mut(&mut self, cell: usize) -> Option<&mut Item> {
        self.groups[cell / GROUP_CELLS].items[cell % GROUP_CELLS].as_mut()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Item> {
        self.groups.iter().flat_map(|group| group.items.iter().flatten())
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Item> {
        self.groups.iter_mut().flat_map(|group| group.items.iter_mut().flatten())
    }

    pub(super) fn into_items(self) -> impl Iterator<Item = Item> {
        self.groups.into_iter().flat_map(|group| group.items.into_iter().flatten())
    }

    /// Returns the probe sequence of a hash. The stride is odd, so each group occurs once.
    #[inline]
    fn probe(&self, hash: KeyHash) -> impl Iterator<Item = usize> + use<> {
        let (first, stride) = (first_group(hash), stride(hash));
        let count = self.groups.len();
        (0..count).map(move |step| first.wrapping_add(step.wrapping_mul(stride)) & (count - 1))
    }

    /// Returns the first item with the tag of `hash` that satisfies `is_it`, and its position.
    #[inline(always)]
    pub(super) fn locate(
        &self,
        hash: KeyHash,
        is_it: impl Fn(&Item) -> bool,
    ) -> Option<(Position, &Item)> {
        // This follows `probe`, but computes the stride only after a miss in the first group.
        let (mask, tag) = (self.groups.len().checked_sub(1)?, tag_of(hash));
        let first = first_group(hash) & mask;
        let mut number = first;
        loop {
            let group = &self.groups[number];
            for cell in group.tagged(tag) {
                if let Some(item) = &group.items[cell]
                    && is_it(item)
                {
                    return Some(((number, cell), item));
                }
            }
            number = number.wrapping_add(stride(hash)) & mask;
            if group.overflow == 0 || number == first {
                return None;
            }
        }
    }

    /// Returns the item at a position.
    #[inline]
    pub(super) fn get(&self, (group, cell): Position) -> Option<&Item> {
        self.groups[group].items[cell].as_ref()
    }

    /// Like `get`, to change anything but the key.
    #[inline]
    pub(super) fn get_mut(&mut self, (group, cell): Position) -> Option<&mut Item> {
        self.groups[group].items[cell].as_mut()
    }

    /// Prefetches the first group of a hash.
    #[inline]
    pub(super) fn prefetch(&self, hash: KeyHash) {
        if let Some(number) = self.probe(hash).next() {
            prefetch(self.groups.as_ptr().wrapping_add(number).cast());
        }
    }

    /// Returns the first item that may have this hash and satisfies `is_it`.
    #[inline(always)]
    pub(super) fn find(&self, hash: KeyHash, is_it: impl Fn(&Item) -> bool) -> Option<&Item> {
        Some(self.locate(hash, is_it)?.1)
    }

    /// As [`find`](Bucket::find), to change anything but the key.
    #[inline]
    pub(super) fn find_mut(
        &mut self,
        hash: KeyHash,
        is_it: impl Fn(&Item) -> bool,
    ) -> Option<&mut Item> {
        self.get_mut(self.locate(hash, is_it)?.0)
    }

    /// Returns the cell of the item that [`find`](Bucket::find) returns.
    pub(super) fn find_cell(&self, hash: KeyHash, is_it: impl Fn(&Item) -> bool) -> Option<usize> {
        self.locate(hash, is_it).map(|((group, cell), _)| group * GROUP_CELLS + cell)
    }

    /// All items that may have this hash.
    pub(super) fn candidates(&self, hash: KeyHash) -> impl Iterator<Item = &Item> {
        let mut goes_on = true;
        let groups = self.probe(hash).map(|number| &self.groups[number]);
        let groups =
            groups.take_while(move |group| std::mem::replace(&mut goes_on, group.overflow > 0));
        groups.flat_map(move |group| {
            group.tagged(tag_of(hash)).filter_map(|cell| group.items[cell].as_ref())
        })
    }

    /// Removes the item with this hash that satisfies `is_it`.
    pub(super) fn remove(&mut self, hash: KeyHash, is_it: impl Fn(&Item) -> bool) -> Option<Item> {
        let (number, cell) = self.locate(hash, is_it)?.0;
        for passed in self.probe(hash).take_while(|passed| *passed != number) {
            let overflow = &mut self.groups[passed].overflow;
            *overflow -= u8::from(*overflow < u8::MAX);
        }
        self.len -= 1;
        let group = &mut self.groups[number];
        group.tags[cell] = EMPTY;
        group.items[cell].take()
    }

    /// Adds the item of a key that is not in the table. A full table grows and rehashes all its
    /// keys.
    #[inline]
    pub(super) fn insert(&mut self, hash: KeyHash, item: Item, hash_of: impl Fn(&Item) -> KeyHash) {
        if self.len == self.capacity() {
            self.resize(self.len + 1, hash_of);
        }
        self.insert_new(hash, item);
    }

    #[inline]
    fn insert_new(&mut self, hash: KeyHash, item: Item) {
        for number in self.probe(hash) {
            let group = &mut self.groups[number];
            if let Some(cell) = group.tagged(EMPTY).next() {
                group.tags[cell] = tag_of(hash);
                group.items[cell] = Some(item);
                self.len += 1;
                return;
            }
            group.overflow = group.overflow.saturating_add(1);
        }
        unreachable!("a table has more cells than items");
    }

    /// Resizes to the smallest table that holds `capacity` items.
    #[cold]
    pub(super) fn resize(&mut self, capacity: usize, hash_of: impl Fn(&Item) -> KeyHash) {
        assert!(capacity >= self.len, "no item is given up");
        let count = match capacity {
            0 => 0,
            _ => capacity.div_ceil(GROUP_ITEMS_MAX).next_power_of_two(),
        };
        // Most keys are not cached. Prefetch them so that their cache misses overlap.
        self.iter().for_each(Item::prefetch_key);
        let groups = (0..count).map(|_| Group::default()).collect();
        let former = std::mem::replace(self, Bucket { groups, len: 0 });
        former.into_items().for_each(|item| self.insert_new(hash_of(&item), item));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use kvorum_protocol::LogIndex;
    use proptest::prelude::*;

    use super::*;
    use crate::store::Fields;

    fn item(number: u64) -> Item {
        Item::new(LogIndex(number), &Fields::plain(LogIndex(number)), b"", b"")
    }

    fn is(number: u64) -> impl Fn(&Item) -> bool {
        move |item| item.version().0 == number
    }

    proptest! {
        /// The masks make hashes collide: in their group, in their tag, or in both.
        #[test]
        fn behaves_as_a_set_however_hashes_collide(
            toggled in proptest::collection::vec(0u64..200, 0..600),
            mask in proptest::sample::select(vec![u64::MAX, 0xff << 56, 0xff, 3 << 56 | 3, 0]),
        ) {
            let hash = |number: u64| KeyHash(number.wrapping_mul(0x9e37_79b9_7f4a_7c15) & mask);
            let (mut bucket, mut model) = (Bucket::default(), BTreeSet::new());
            for number in toggled {
                let was_there = bucket.remove(hash(number), is(number)).is_some();
                prop_assert_eq!(was_there, model.remove(&number));
                if !was_there {
                    bucket.insert(hash(number), item(number), |item| hash(item.version().0));
                    model.insert(number);
                }
            }
            prop_assert_eq!((bucket.len(), bucket.iter().count()), (model.len(), model.len()));
            for number in model {
                let cell = bucket.find_cell(hash(number), is(number)).unwrap();
                prop_assert!(bucket.at(cell).is_some_and(is(number)));
                prop_assert!(bucket.candidates(hash(number)).any(is(number)));
                bucket.remove(hash(number), is(number));
            }
            prop_assert!(bucket.groups.iter().all(|group| group.overflow == 0));
        }
    }

    #[test]
    fn items_are_found_after_an_overflow_count_saturates() {
        let (mut bucket, hash) = (Bucket::default(), KeyHash(5));
        (0..600).for_each(|number| bucket.insert(hash, item(number), |_| hash));
        assert!((0..600).all(|number| bucket.remove(hash, is(number)).is_some()));
        assert!(bucket.is_empty());
    }
}
