//! Loads an empty store in parallel. Each loader owns a contiguous range of buckets.

use kvorum_collections::{CollectionRef, Large, Page};
use kvorum_protocol::LogTimeMs;
use kvorum_protocol::limits::DB_SLOTS;
use kvorum_values::{Owner, PageRecord, Record};

use super::databases::Database;
use super::field_expiry::FieldExpiry;
use super::hasher::{KeyHash, KeyHasher};
use super::leases::Leases;
use super::linked::{Facts, Link};
use super::tier::{Tiering, Totals, page_out_rest};
use super::{BUCKETS, Bucket, EncodedItem, Fields, Form, Item, Store, bucket_of};

/// Fills a range of buckets. Its result must be passed to [`Store::take_in`], which updates the
/// store's counters and indexes.
pub struct BucketLoader<'a> {
    hasher: &'a KeyHasher,
    first_bucket: usize,
    buckets: &'a mut [Bucket],
    /// The initial capacity of each bucket.
    keys_per_bucket: usize,
    /// If set, all values that can be cold are spilled at once.
    pub spills: bool,
    tiering: Option<&'a Tiering>,
    loaded: Loaded,
}

/// The counters and index entries of the items that a loader has inserted.
#[derive(Debug, Default)]
#[must_use = "the result must be passed to the store"]
pub struct Loaded {
    databases: [Database; DB_SLOTS],
    item_bytes: usize,
    tier: Totals,
    table_bytes: usize,
    deadlines: Vec<(LogTimeMs, KeyHash)>,
    leases: Leases,
    field_expiry: FieldExpiry,
}

impl Store {
    /// Splits an empty store that will hold `keys` keys among up to `count` loaders.
    ///
    /// # Panics
    /// When the store is not empty.
    pub fn loaders(&mut self, count: usize, keys: usize) -> Vec<BucketLoader<'_>> {
        assert!(self.is_empty() && self.orders.is_empty(), "only an empty store is loaded");
        self.table.recent.take();
        let each = BUCKETS.div_ceil(count.clamp(1, BUCKETS));
        let firsts = (0..).step_by(each);
        let parts = firsts.zip(self.table.buckets.chunks_mut(each));
        let loader = |(first_bucket, buckets)| BucketLoader {
            hasher: &self.table.hasher,
            first_bucket,
            buckets,
            keys_per_bucket: keys / BUCKETS,
            spills: false,
            tiering: self.tier.as_ref().map(|tier| &tier.settings),
            loaded: Loaded::default(),
        };
        parts.map(loader).collect()
    }

    /// Merges a loader's result into the store.
    pub fn take_in(&mut self, loaded: Loaded) {
        for (database, part) in (0..).zip(&loaded.databases) {
            self.databases[database].take_in(part);
        }
        self.item_bytes += loaded.item_bytes;
        self.tier.iter_mut().for_each(|tier| tier.totals.take_in(loaded.tier));
        self.table.bytes += loaded.table_bytes;
        self.deadlines.extend(loaded.deadlines);
        self.leases.take_in(loaded.leases);
        self.field_expiry.merge(loaded.field_expiry);
    }
}

/// The record that has the value of an encoded item, if any.
type Stored = Option<(Record, Facts)>;

/// Creates the item of a key from its first record.
#[inline]
fn first_item(encoded: &EncodedItem<'_>, stored: Stored) -> Option<Item> {
    let &EncodedItem { version, ref fields, key, value } = encoded;
    match (fields.form, stored) {
        (Form::Continuation(_), _) => None,
        (_, Some((record, Facts::Value(facts)))) => {
            Some(Item::of_record(version, fields, key, (record, facts)))
        }
        (Form::String | Form::Packed(_), _) => Some(Item::new(version, fields, key, value)),
        (Form::Large(kind), stored) => {
            let mut large = Large::new(kind);
            extend(&mut large, encoded, stored)?;
            Some(Item::of_collection(version, fields, key, CollectionRef::Large(&large)))
        }
    }
}

/// Adds a piece or a page to a large collection.
fn extend(large: &mut Large, encoded: &EncodedItem<'_>, stored: Stored) -> Option<()> {
    match stored {
        None => large.extend(encoded.piece()?).ok(),
        Some((record, Facts::Page(contents))) => {
            let source = PageRecord::new(record, Owner::of_page(&contents));
            large.push_page(Page { source, contents }).ok()
        }
        Some((_, Facts::Value(_))) => None,
    }
}

impl Loaded {
    /// Counts an item. With `spills`, it first moves what it can to the disk.
    #[inline]
    fn add(&mut self, item: &mut Item, tiering: Option<&Tiering>, spills: bool) {
        self.item_bytes += item.bytes();
        self.databases[usize::from(item.database())].add(item);
        self.field_expiry.insert(item);
        let Some(tiering) = tiering else { return };
        let (is_whole, bytes) =
            (tiering.may_spill(item), self.item_bytes - self.tier.paged_bytes());
        // The pages of a stream follow a piece without entries.
        if spills
            && item
                .resident_large()
                .and_then(|it| CollectionRef::Large(it).stream())
                .is_none_or(|it| !it.is_empty())
            && (is_whole && !item.is_cold() || tiering.backlog_of(item).is_some())
            && tiering.files.await_capacity(tiering.must_spill(bytes))
        {
            if is_whole { _ = item.spill(&tiering.files) } else { page_out_rest(tiering, item) }
        }
        self.tier.count(tiering, 1, item);
    }

    fn subtract(&mut self, item: &Item, tiering: Option<&Tiering>) {
        self.item_bytes -= item.bytes();
        self.databases[usize::from(item.database())].subtract(item);
        self.field_expiry.remove(item);
        tiering.into_iter().for_each(|tiering| self.tier.count(tiering, -1, item));
    }
}

impl BucketLoader<'_> {
    /// Inserts an item, unless it belongs to another loader's bucket. Returns false for a
    /// duplicate key or element, and for a continuation that continues nothing.
    #[inline]
    #[must_use]
    pub fn insert_own(&mut self, item: &EncodedItem<'_>) -> bool {
        self.insert(item, None)
    }

    /// Like `insert_own`, for an item whose value stays in the `record` of its `link`.
    #[must_use]
    pub fn insert_linked(&mut self, item: &EncodedItem<'_>, link: Link, record: Record) -> bool {
        self.insert(item, Some((record, link.facts)))
    }

    #[inline(always)]
    fn insert(&mut self, item: &EncodedItem<'_>, stored: Stored) -> bool {
        let hash = self.hasher.hash_in(item.fields.database, item.key);
        let own = bucket_of(hash).checked_sub(self.first_bucket);
        let Some(bucket) = own.and_then(|own| self.buckets.get_mut(own)) else { return true };
        if bucket.capacity() == 0 {
            bucket.resize(self.keys_per_bucket, |item| self.hasher.hash_of(item));
        }
        if let Some(found) = bucket.find_mut(hash, |found| found.is(item.fields.database, item.key))
        {
            let Form::Continuation(kind) = item.fields.form else { return false };
            let fields = Fields { form: Form::Large(kind), ..item.fields };
            if (found.version(), found.fields()) != (item.version, fields) {
                return false;
            }
            self.loaded.subtract(found, self.tiering);
            let extended = found.large_mut().and_then(|large| extend(large, item, stored));
            // The collection would be read again for each of its short pieces.
            let is_long = self.tiering.is_some_and(|it| it.backlog_of(found).is_some());
            self.loaded.add(found, self.tiering, self.spills && is_long);
            return extended.is_some();
        }
        let Some(mut item) = first_item(item, stored) else { return false };
        self.loaded.add(&mut item, self.tiering, self.spills);
        if item.has_to_do_with_leases() {
            self.loaded.leases.insert(hash, &item);
        }
        self.loaded.deadlines.extend(item.own_deadline().map(|deadline| (deadline, hash)));
        bucket.insert(hash, item, |item| self.hasher.hash_of(item));
        true
    }

    /// Finishes loading and returns the result.
    pub fn finish(self) -> Loaded {
        let table_bytes = self.buckets.iter().map(Bucket::bytes).sum();
        Loaded { table_bytes, ..self.loaded }
    }
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::LogIndex;

    use super::super::Fields;
    use super::*;

    #[test]
    fn each_loader_fills_its_own_buckets() {
        let keys: Vec<_> = (0..30_000u32).map(u32::to_le_bytes).collect();
        let mut loaded = Store::new(5);
        let mut parts = Vec::new();
        for mut loader in loaded.loaders(3, keys.len()) {
            for (version, key) in (1..).map(LogIndex).zip(&keys) {
                let fields = Fields::plain(version);
                let item = EncodedItem { version, fields, key, value: b"some value" };
                assert!(loader.insert_own(&item));
            }
            parts.push(loader.finish());
        }
        parts.into_iter().for_each(|part| loaded.take_in(part));
        for (version, key) in (1..).map(LogIndex).zip(&keys) {
            assert_eq!(loaded.get(key), Some((version, &b"some value"[..])));
        }
        assert_eq!(loaded.len(), keys.len());
        assert_eq!(loaded.databases.digest(), loaded.digest_from_scratch());
        let tables: usize = loaded.table.buckets.iter().map(Bucket::bytes).sum();
        assert_eq!(loaded.bytes(), keys.len() * (12_usize + 4 + 10).next_multiple_of(8) + tables);
    }

    #[test]
    fn a_duplicate_key_is_rejected() {
        let mut store = Store::new(5);
        let [mut loader] = <[_; 1]>::try_from(store.loaders(1, 1)).ok().unwrap();
        let (version, fields) = (LogIndex(3), Fields::plain(LogIndex(3)));
        let item = EncodedItem { version, fields, key: b"k", value: b"v" };
        assert!(loader.insert_own(&item));
        assert!(!loader.insert_own(&item), "it is there");
        let elsewhere = EncodedItem { fields: Fields { database: 1, ..fields }, ..item };
        assert!(loader.insert_own(&elsewhere), "another database has a key of its own");
    }
}
