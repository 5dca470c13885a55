//! Many lookups in one collection, as in an intersection.

use crate::element::{is_same, name_in};
use crate::keys::Name;
use crate::{CollectionRef, Element, packed};

/// The number of slots that a name may use. Clients can choose names whose hashes collide, so a
/// name without a slot is searched in the collection itself.
const PROBES_MAX: usize = 16;

/// The fewest lookups that pay for allocating a table.
const LOOKUPS_MIN: usize = 8;

/// The number of elements that can be added to a table in the time that one lookup saves.
const ELEMENTS_PER_LOOKUP: usize = 4;

/// The most elements in the tables of one [`Lookup::each`], which then take up to 12 MiB.
const ELEMENTS_MAX: usize = 1 << 18;

/// A hash, set or sorted set, with a temporary hash table if that saves time.
#[derive(Debug)]
pub struct Lookup<'a> {
    collection: CollectionRef<'a>,
    records: Vec<&'a [u8]>,
    /// A name hash and a position in `records`, counted from 1. The slots are probed linearly.
    slots: Vec<(u32, u32)>,
}

impl<'a> Lookup<'a> {
    /// Prepares collections for about `lookups` lookups each.
    pub fn each(collections: impl Iterator<Item = CollectionRef<'a>>, lookups: usize) -> Vec<Self> {
        let mut elements_left = if lookups < LOOKUPS_MIN { 0 } else { ELEMENTS_MAX };
        let prepare = |collection: CollectionRef<'a>| {
            let mut lookup = Self { collection, records: Vec::new(), slots: Vec::new() };
            let len_max = elements_left.min(lookups.saturating_mul(ELEMENTS_PER_LOOKUP));
            if (LOOKUPS_MIN..=len_max).contains(&collection.len()) {
                elements_left -= collection.len();
                lookup.fill();
            }
            lookup
        };
        collections.map(prepare).collect()
    }

    fn fill(&mut self) {
        self.records = Vec::with_capacity(self.collection.len());
        self.slots = vec![(0, 0); 4 * self.collection.len()];
        match self.collection {
            CollectionRef::Packed(kind, bytes) => {
                for record in packed::records(bytes) {
                    self.insert(Name::new(kind, name_in(kind, record)).hash, record);
                }
            }
            // These names can be megabytes long, and no command is charged for hashing them.
            CollectionRef::Large(large) => {
                for (hash, record) in large.named_records() {
                    self.insert(hash, record);
                }
            }
        }
    }

    #[inline(always)]
    fn insert(&mut self, hash: u32, record: &'a [u8]) {
        self.records.push(record);
        let position = u32::try_from(self.records.len()).expect("at most `ELEMENTS_MAX`");
        let home = self.home(hash);
        let mut slots = self.slots[home..].iter_mut().take(PROBES_MAX);
        if let Some(slot) = slots.find(|(_, position)| *position == 0) {
            *slot = (hash, position);
        }
    }

    /// Returns the first slot of a name hash. Slots are in the order of a large set, so looking up
    /// its members reads the table sequentially.
    #[inline(always)]
    fn home(&self, hash: u32) -> usize {
        ((u64::from(hash) * self.slots.len() as u64) >> 32) as usize
    }

    /// Returns the element with this name.
    #[inline]
    pub fn get(&self, name: &[u8]) -> Option<Element<'a>> {
        self.find(name).map(|record| Element::decode(self.collection.kind(), record))
    }

    fn find(&self, name: &[u8]) -> Option<&'a [u8]> {
        if !self.slots.is_empty() {
            let kind = self.collection.kind();
            let hash = Name::new(kind, name).hash;
            for &(other, position) in self.slots[self.home(hash)..].iter().take(PROBES_MAX) {
                let at = (position as usize).checked_sub(1)?;
                if other == hash && is_same(name_in(kind, self.records[at]), name) {
                    return Some(self.records[at]);
                }
            }
        }
        self.collection.find(name)
    }
}
