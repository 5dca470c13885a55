//! One index. Each document keeps its terms, numbers and vectors as *cells*. They suffice to test
//! and to remove it, so the posting lists and the ordered numbers only have to find candidates.

mod extract;
mod order;
mod slots;
mod terms;
mod vectors;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use extract::{Extract, Term};
pub use extract::{INDEXING_BYTES_MAX, INDEXING_BYTES_MIN};
use hashbrown::HashTable;
use kvorum_collections::{CollectionRef, prefetch};
pub use order::Token;
use order::WordOrder;
use roaring::RoaringBitmap;
use slots::Slots;
use terms::Terms;
use vectors::Vectors;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::content::Content;
use crate::schema::{Field, Flag, Schema};

/// The table of keys grows in this many parts, which keeps each pause short.
const KEY_TABLES: usize = 32;

/// A job that has missed more changes than this starts again.
const CHANGES_MAX: usize = 1 << 16;

/// The memory of a document's entries in the tables, of a posting, and of an ordered number.
const ENTRY_BYTES: usize = 28;
const POSTING_BYTES: usize = 3;
const NUMBER_BYTES: usize = 30;

/// The memory of a digest, and the size of the indexed fields from which a document has one.
const DIGEST_BYTES: usize = 24;
const DIGESTED_BYTES_MIN: usize = 512;

/// The cells that are searched first for the values of a field.
const FIRST_CELLS: usize = 10;

/// The meaning of a cell, plus the number of its field.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Slot(u16);

impl Slot {
    /// A [`Float`](crate::value::Float), or the code of a point.
    pub const NUMBER: Slot = Slot(0);
    /// The expiry time of the key.
    const DEADLINE: Slot = Slot(0x1000);
    pub const VECTOR: Slot = Slot(0x2000);
    /// The id of the [`WordOrder`].
    const WORD_ORDER: Slot = Slot(0x2800);
    /// This slot and the later ones have terms.
    pub const TAG: Slot = Slot(0x3000);
    pub const SORT_KEY: Slot = Slot(0x4000);
    pub const MISSING: Slot = Slot(0x5000);
    /// All text fields share these two.
    pub const WORD: Slot = Slot(0x6000);
    pub const STEM: Slot = Slot(0x7000);

    #[inline]
    pub fn of(self, field: &Field) -> Slot {
        Slot(self.0 + field.number)
    }

    /// Returns the key of a term in the dictionary.
    pub fn key(self, text: &[u8]) -> Vec<u8> {
        [&self.0.to_be_bytes(), text].concat()
    }
}

#[derive(Clone, Copy)]
#[repr(C, packed(4))]
pub struct Cell {
    slot: Slot,
    /// That of a text field, or else 0.
    pub ordinal: u16,
    /// A number, or the id of a vector or a term above the term's frequency.
    pub value: u64,
}

impl Cell {
    fn deadline(value: u64) -> Cell {
        Cell { slot: Slot::DEADLINE, ordinal: 0, value }
    }

    #[inline]
    pub fn id(&self) -> u32 {
        (self.value >> 32) as u32
    }

    #[inline]
    pub fn frequency(&self) -> u32 {
        (self.value & 0xffff_ffff) as u32
    }
}

pub struct Document {
    pub key: Box<[u8]>,
    pub version: u64,
    /// Sorted by slot, and terms then by id. Numbers keep the order of the document.
    cells: Box<[Cell]>,
    /// The sum of the frequencies of its words, and the highest one of a word or a stem.
    pub length: u32,
    pub frequency_max: u32,
}

impl Document {
    #[inline]
    pub fn cells(&self, slot: Slot) -> &[Cell] {
        // Most cells are those of the words, which come last, and whose memory may not be cached.
        let first = self.cells.get(..FIRST_CELLS).filter(|it| it[FIRST_CELLS - 1].slot > slot);
        let cells = first.unwrap_or(&self.cells);
        let later = &cells[cells.partition_point(|cell| cell.slot < slot)..];
        &later[..later.partition_point(|cell| cell.slot == slot)]
    }

    /// Returns the cells of a term, one for each text field that has it.
    #[inline]
    pub fn occurrences(&self, slot: Slot, term: u32) -> &[Cell] {
        let place = |cell: &Cell| (cell.slot, cell.id());
        let later = &self.cells[self.cells.partition_point(|it| place(it) < (slot, term))..];
        &later[..later.iter().take_while(|it| place(it) == (slot, term)).count()]
    }

    /// Returns the cells of the words, and then those of the stems.
    #[inline]
    pub fn text_cells(&self) -> &[Cell] {
        &self.cells[self.cells.partition_point(|cell| cell.slot < Slot::WORD)..]
    }

    /// Returns the highest frequency of a word or a stem.
    pub fn highest_frequency(&self) -> u32 {
        let [words, stems] = [Slot::WORD, Slot::STEM].map(|slot| self.cells(slot));
        by_term(words).chain(by_term(stems)).map(total_frequency).max().unwrap_or(0)
    }

    fn bytes(&self) -> usize {
        Document::bytes_for(&self.key, self.cells.len())
    }

    fn bytes_for(key: &[u8], cells: usize) -> usize {
        size_of::<Self>() + ENTRY_BYTES + key.len() + cells * (size_of::<Cell>() + POSTING_BYTES)
    }
}

fn total_frequency(cells: &[Cell]) -> u32 {
    cells.iter().map(Cell::frequency).fold(0, u32::saturating_add)
}

/// Groups the cells of each term.
pub fn by_term(cells: &[Cell]) -> impl Iterator<Item = &[Cell]> {
    cells.chunk_by(|one, other| one.id() == other.id())
}

/// The documents whose value of a field could not be indexed since the index was built.
#[derive(Clone, Default)]
pub struct Failures {
    pub count: u64,
    /// The last cause, and its key.
    pub last: Option<(String, Box<[u8]>)>,
}

/// The result of [`Index::put`].
#[derive(Clone, Copy, Debug)]
pub struct Put {
    /// The work, in units of about half a microsecond.
    pub work: usize,
    /// Whether the document is left out because it does not fit.
    pub lacks_memory: bool,
}

/// The searchable form of the documents that a [`Schema`] covers.
pub struct Index {
    schema: Arc<Schema>,
    /// Unlike the schema, it stays the same after `FT.ALTER`. Each cursor has a weak reference.
    pub(crate) identity: Arc<()>,
    seed: u64,
    /// A part of each key's hash, and its document.
    keys: [HashTable<(u32, u32)>; KEY_TABLES],
    pub(crate) documents: Slots<Document>,
    pub(crate) all: RoaringBitmap,
    pub(crate) terms: Terms,
    numbers: BTreeSet<(Slot, u64, u32)>,
    pub(crate) vectors: Vectors,
    orders: Slots<WordOrder>,
    /// The documents that have not been read since fields were added, and the schema before that.
    outdated: RoaringBitmap,
    former_schema: Arc<Schema>,
    /// The digests of the larger documents, which a new TTL or an unindexed field does not change.
    digests: BTreeMap<u32, u64>,
    /// The sums over all documents.
    pub(crate) length: u64,
    pub(crate) cells: usize,
    pub(crate) document_bytes: usize,
    /// Those of each field, and then those of all.
    pub(crate) failures: Vec<Failures>,
    /// The latest documents that were added or removed, and the number of all so far.
    changes: VecDeque<u32>,
    pub(crate) change_count: usize,
}

/// Spreads the stored part of a hash over all bits.
fn spread(&(hash, _): &(u32, u32)) -> u64 {
    u64::from(hash).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

impl Index {
    /// Returns an empty index. Clients must not know the `seed` of its hash function.
    pub fn new(schema: Schema, seed: u64) -> Index {
        let schema = Arc::new(schema);
        Index {
            failures: vec![Failures::default(); schema.fields.len() + 1],
            former_schema: Arc::clone(&schema),
            schema,
            outdated: RoaringBitmap::new(),
            orders: Slots::default(),
            identity: Arc::new(()),
            seed,
            keys: Default::default(),
            documents: Slots::default(),
            all: RoaringBitmap::new(),
            terms: Terms::default(),
            numbers: BTreeSet::new(),
            vectors: Vectors::default(),
            digests: BTreeMap::new(),
            length: 0,
            cells: 0,
            document_bytes: 0,
            changes: VecDeque::new(),
            change_count: 0,
        }
    }

    /// Makes an empty index keep only the codes of its hashes' `HNSW` vectors in memory.
    pub fn omit_vectors(&mut self) {
        assert_eq!(self.count(), 0, "the index is empty");
        self.vectors.omits_copies = true;
    }

    /// Returns its definition, whose address identifies this index.
    #[inline]
    pub fn schema(&self) -> &Arc<Schema> {
        &self.schema
    }

    /// Adds the fields by which a schema [extends](Schema::extends) its own. Its documents are then
    /// outdated, until each is put again or [updated](Index::update_outdated).
    pub fn alter(&mut self, schema: Schema) {
        let (count, added) =
            (self.schema.fields.len(), schema.fields.len() - self.schema.fields.len());
        self.failures.splice(count..count, vec![Failures::default(); added]);
        let former = std::mem::replace(&mut self.schema, Arc::new(schema));
        if self.outdated.is_empty() {
            self.former_schema = former;
        }
        self.outdated = self.all.clone();
    }

    /// While documents are outdated, returns the schema that all of them follow.
    pub(crate) fn former_schema(&self) -> Option<&Schema> {
        (!self.outdated.is_empty()).then_some(&self.former_schema)
    }

    /// Returns the number of outdated documents.
    pub fn outdated_count(&self) -> u64 {
        self.outdated.len()
    }

    /// Returns the keys of the outdated documents.
    pub fn outdated_keys(&self) -> impl Iterator<Item = &[u8]> {
        self.outdated.iter().map(|id| &*self.documents[id].key)
    }

    /// Updates an outdated document if its value has none of the new fields, as is usual. Returns
    /// the work, or `None` if the document must be put again.
    pub fn update_outdated(&mut self, key: &[u8], value: CollectionRef<'_>) -> Option<usize> {
        let mut content = Content::new(value);
        for field in &self.schema.fields[self.former_schema.fields.len()..] {
            if field.has(Flag::IndexMissing)
                || !content.find_for_index(&field.place, 1).ok()?.is_empty()
            {
                return None;
            }
        }
        self.outdated.remove(self.id(key)?);
        Some(2 + content.work() / 512)
    }

    /// Returns the order of a document's words and stems, unless it has none.
    pub(crate) fn word_order(&self, document: &Document) -> Option<&WordOrder> {
        Some(&self.orders[document.cells(Slot::WORD_ORDER).first()?.id()])
    }

    /// Returns the number of documents.
    pub fn count(&self) -> u64 {
        self.all.len()
    }

    /// Returns how often a document could not be indexed.
    pub fn failure_count(&self) -> u64 {
        self.failures.last().map_or(0, |all| all.count)
    }

    /// Estimates the memory. It leaves out free slots, so that deleting keys always lowers it.
    pub fn bytes(&self) -> usize {
        self.document_bytes
            + self.vectors.bytes
            + self.terms.bytes
            + self.numbers.len() * NUMBER_BYTES
            + self.digests.len() * DIGEST_BYTES
    }

    /// Returns the table of a key, and the stored part of its hash.
    fn hash(&self, key: &[u8]) -> (usize, u32) {
        let hash = xxh3_64_with_seed(key, self.seed);
        (usize::from(hash.to_le_bytes()[0]) % KEY_TABLES, (hash >> 32) as u32)
    }

    pub(crate) fn id(&self, key: &[u8]) -> Option<u32> {
        let (table, hash) = self.hash(key);
        let is_it = |it: &(u32, u32)| it.0 == hash && *self.documents[it.1].key == *key;
        self.keys[table].find(spread(&(hash, 0)), is_it).map(|it| it.1)
    }

    /// Whether it has a key.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.id(key).is_some()
    }

    /// Returns a number that is proportional to the memory of a key's document, or 0 without one.
    pub fn weight_of(&self, key: &[u8]) -> usize {
        self.id(key).map_or(0, |id| self.documents[id].bytes())
    }

    /// Estimates the memory of documents with this total [weight](Index::weight_of).
    pub fn bytes_for_weight(&self, weight: usize) -> u64 {
        let bytes = self.bytes() as u128 * weight.min(self.document_bytes) as u128;
        (bytes / self.document_bytes.max(1) as u128).try_into().unwrap_or(u64::MAX)
    }

    /// Prefetches documents into the CPU cache, so that their misses overlap.
    pub(crate) fn prefetch(&self, ids: &[u32], with_text: bool) {
        const CELLS_PER_LINE: usize = 64 / size_of::<Cell>();
        ids.iter().for_each(|id| self.documents.prefetch(*id));
        for document in ids.iter().filter_map(|id| self.documents.get(*id)) {
            let count = if with_text { 16 * CELLS_PER_LINE } else { FIRST_CELLS };
            let cells = document.cells.get(..count).unwrap_or(&document.cells);
            (cells.iter().step_by(CELLS_PER_LINE).chain(cells.last()))
                .for_each(|cell| prefetch(std::ptr::from_ref(cell).cast()));
        }
    }

    /// Returns each number of a slot with its document, from such a pair on, and up to `last`.
    pub(crate) fn numbers(
        &self,
        slot: Slot,
        number: u64,
        id: u32,
        last: u64,
    ) -> impl Iterator<Item = (u64, u32)> {
        let later = self.numbers.range((slot, number, id)..);
        later.take_while(move |it| it.0 == slot && it.1 <= last).map(|it| (it.1, it.2))
    }

    /// Returns the documents that have changed after `count` changes, unless they are too many.
    pub(crate) fn changed_since(&self, count: usize) -> Option<RoaringBitmap> {
        let first = self.changes.len().checked_sub(self.change_count - count)?;
        Some(self.changes.range(first..).collect())
    }

    fn note_change(&mut self, id: u32) {
        if self.changes.len() == CHANGES_MAX {
            self.changes.pop_front();
        }
        self.changes.push_back(id);
        self.change_count += 1;
    }

    /// Adds or replaces a document. It is left out if it has an invalid field, would take the
    /// index beyond `bytes_max`, or needs more than `memory_max` while it is indexed.
    pub fn put(
        &mut self,
        key: &[u8],
        version: u64,
        deadline: Option<u64>,
        value: CollectionRef<'_>,
        bytes_max: Option<usize>,
        memory_max: usize,
    ) -> Put {
        let (id, (passes, tested)) = (self.id(key), self.schema.test_filter(key, value));
        if !passes {
            return Put {
                work: tested + id.map_or(1, |id| self.remove_id(id)),
                lacks_memory: false,
            };
        }
        if let Some(id) = id
            && let Some(work) = self.check_unchanged(id, value, memory_max)
        {
            self.renew(id, version, deadline);
            return Put { work: tested + work, lacks_memory: false };
        }
        let work = tested + id.map_or(1, |id| self.remove_id(id));
        let free = bytes_max.map_or(usize::MAX, |max| max.saturating_sub(self.bytes()));
        let memory_max = memory_max.min(free.max(INDEXING_BYTES_MIN));
        let (mut extract, extraction, failure) =
            extract(&self.schema, self.seed, memory_max, value);
        let work = work + extraction;
        if failure.is_none() && extract.is_too_large() {
            return Put { work, lacks_memory: true };
        }
        let is_invalid = failure.is_some();
        if let Some((field, error)) = failure.or(extract.skipped.take()) {
            for at in [field.into(), self.schema.fields.len()] {
                self.failures[at].count += 1;
                self.failures[at].last = Some((error.0.clone(), key.into()));
            }
        }
        if is_invalid {
            return Put { work, lacks_memory: false };
        }
        extract.numbers.extend(deadline.map(Cell::deadline));
        extract.sort_terms();
        // Adding a document and removing it again would leave its slots allocated.
        let lacks_memory =
            bytes_max.is_some_and(|max| self.bytes() + self.growth(key, &extract) > max);
        if !lacks_memory {
            self.insert(key, version, extract);
        }
        Put { work, lacks_memory }
    }

    /// Whether adding a document would need more than `memory_max`.
    #[must_use]
    pub fn is_oversized(&self, key: &[u8], value: CollectionRef<'_>, memory_max: usize) -> bool {
        self.schema.test_filter(key, value).0 && {
            let (extract, _, failure) = extract(&self.schema, self.seed, memory_max, value);
            failure.is_none() && extract.is_too_large()
        }
    }

    /// Returns the work of the comparison if a value has the same indexed fields as a document.
    fn check_unchanged(
        &self,
        id: u32,
        value: CollectionRef<'_>,
        memory_max: usize,
    ) -> Option<usize> {
        let former = *self.digests.get(&id)?;
        let (mut extract, mut content) = (Extract::new(self.seed, memory_max), Content::new(value));
        for field in &self.schema.fields {
            extract.read(field, &mut content);
        }
        let is_unchanged = extract.digest == former && !extract.is_too_large();
        is_unchanged.then(|| 2 + (extract.bytes + content.work()) / 512)
    }

    /// Changes only the version and the expiry time of a document.
    fn renew(&mut self, id: u32, version: u64, deadline: Option<u64>) {
        let document = &mut self.documents[id];
        document.version = version;
        let former = document.cells(Slot::DEADLINE).first().map(|cell| cell.value);
        if former != deadline {
            self.cells -= document.cells.len();
            self.document_bytes -= document.bytes();
            let start = document.cells.partition_point(|cell| cell.slot < Slot::DEADLINE);
            let (earlier, rest) = document.cells.split_at(start);
            let later = &rest[usize::from(former.is_some())..];
            let cell = deadline.map(Cell::deadline);
            document.cells = [earlier, cell.as_slice(), later].concat().into();
            self.cells += document.cells.len();
            self.document_bytes += document.bytes();
            if let Some(former) = former {
                self.numbers.remove(&(Slot::DEADLINE, former, id));
            }
            self.numbers.extend(deadline.map(|value| (Slot::DEADLINE, value, id)));
        }
        self.note_change(id);
    }

    /// Estimates the memory that a new document adds.
    fn growth(&self, key: &[u8], extract: &Extract) -> usize {
        let Extract { terms, numbers, vectors, .. } = extract;
        let text_cells = extract.text_cells();
        let order = (text_cells > 0).then(|| WordOrder::bytes_for(&extract.order, text_cells));
        let cells = terms.len() + numbers.len() + vectors.len() + order.iter().len();
        let terms = terms.chunk_by(|one, other| one.key == other.key);
        Document::bytes_for(key, cells)
            + terms.map(|same| self.terms.growth(&same[0].key)).sum::<usize>()
            + vectors.iter().map(|it| self.vectors.growth(&self.schema, it.0, &it.1)).sum::<usize>()
            + numbers.len() * NUMBER_BYTES
            + order.unwrap_or(0)
    }

    fn insert(&mut self, key: &[u8], version: u64, extract: Extract) {
        let (id, later_vectors) = (self.documents.next_id(), extract.later_vectors);
        if extract.bytes >= DIGESTED_BYTES_MIN {
            self.digests.insert(id, extract.digest);
        }
        let cells = self.store(extract, id);
        let mut document =
            Document { key: key.into(), version, cells, length: 0, frequency_max: 0 };
        document.length = total_frequency(document.cells(Slot::WORD));
        // Redis 7 adds 1 for a vector field, which changes the order of results with `TFIDF`.
        document.frequency_max = document.highest_frequency().saturating_add(later_vectors);

        self.length += u64::from(document.length);
        self.cells += document.cells.len();
        self.document_bytes += document.bytes();
        self.all.insert(self.documents.insert(document));
        let (table, hash) = self.hash(key);
        self.keys[table].insert_unique(spread(&(hash, id)), (hash, id), spread);
        self.note_change(id);
    }

    /// Adds the values of a document to the shared structures, and returns its cells.
    fn store(&mut self, mut extract: Extract, id: u32) -> Box<[Cell]> {
        let mut cells = std::mem::take(&mut extract.numbers);
        self.numbers.extend(cells.iter().map(|cell| (cell.slot, cell.value, id)));
        let vectors = extract.vectors.drain(..);
        cells.extend(vectors.map(|(field, it)| self.vectors.insert(&self.schema, field, it, id)));
        let mut terms =
            Vec::from_iter(extract.terms.into_iter().map(|Term { key, cell, .. }| {
                let value = u64::from(self.terms.add(&key, id)) << 32 | u64::from(cell.frequency());
                (Cell { value, ..cell }, cell.id())
            }));
        terms.sort_unstable_by_key(|(cell, _)| (cell.slot, cell.id()));
        let (mut positions, mut text_cells) = (vec![0; terms.len()], 0);
        for (_, number) in terms.iter().filter(|(cell, _)| cell.slot >= Slot::WORD) {
            positions[*number as usize] = text_cells;
            text_cells += 1;
        }
        if text_cells > 0 {
            let mut order = extract.order;
            for token in &mut order {
                if let Token::Cell(number) = token {
                    *number = positions[*number as usize];
                }
            }
            let order = WordOrder::new(&order, text_cells);
            self.document_bytes += order.bytes();
            let value = u64::from(self.orders.insert(order)) << 32;
            cells.push(Cell { slot: Slot::WORD_ORDER, ordinal: 0, value });
        }
        cells.extend(terms.iter().map(|(cell, _)| cell));
        // A shrunk vector could keep its larger allocation.
        cells[..].into()
    }

    /// Removes a document if the index has it, and returns the [work](Put::work).
    pub fn remove(&mut self, key: &[u8]) -> usize {
        self.id(key).map_or(1, |id| self.remove_id(id))
    }

    fn remove_id(&mut self, id: u32) -> usize {
        let document = self.documents.remove(id);
        let (table, hash) = self.hash(&document.key);
        let entry = self.keys[table].find_entry(spread(&(hash, id)), |it| it.1 == id);
        entry.expect("each document has an entry").remove();
        let (others, terms) =
            document.cells.split_at(document.cells.partition_point(|it| it.slot < Slot::TAG));
        by_term(terms).for_each(|cells| self.terms.remove(cells[0].id(), id));
        for cell in others {
            if cell.slot < Slot::VECTOR {
                self.numbers.remove(&(cell.slot, cell.value, id));
            } else if cell.slot == Slot::WORD_ORDER {
                self.document_bytes -= self.orders.remove(cell.id()).bytes();
            } else {
                self.vectors.remove(&self.schema, cell);
            }
        }
        self.length -= u64::from(document.length);
        self.cells -= document.cells.len();
        self.document_bytes -= document.bytes();
        self.all.remove(id);
        self.outdated.remove(id);
        self.digests.remove(&id);
        self.note_change(id);
        1 + document.cells.len()
    }

    /// Removes a document that has expired by a time, if there is one.
    pub fn remove_expired(&mut self, time: u64) -> Option<usize> {
        let (_, id) = self.numbers(Slot::DEADLINE, 0, 0, time).next()?;
        Some(self.remove_id(id))
    }

    /// Removes any document. That frees a large index in steps.
    pub fn remove_any(&mut self) -> Option<usize> {
        self.all.max().map(|id| self.remove_id(id))
    }
}

/// Extracts the fields of a document up to the first invalid one. Also returns the work, and that
/// field with its error.
fn extract(
    schema: &Schema,
    seed: u64,
    memory_max: usize,
    value: CollectionRef<'_>,
) -> (Extract, usize, Option<(u16, crate::Error)>) {
    let (mut extract, mut content) = (Extract::new(seed, memory_max), Content::new(value));
    let mut fields = schema.fields.iter();
    let failure =
        fields.find_map(|it| Some((it.number, extract.add(schema, it, &mut content).err()?)));
    let work = 2 + extract.count() + (4 * extract.bytes + content.work()) / 512;
    (extract, work, failure)
}

/// Whether an index would have a document. Also returns the work, as [`Put`] counts it.
pub fn is_indexable(schema: &Schema, key: &[u8], value: CollectionRef<'_>) -> (bool, usize) {
    let (passes, tested) = schema.test_filter(key, value);
    let (_, work, failure) = extract(schema, 0, INDEXING_BYTES_MIN, value);
    (passes && failure.is_none(), tested + work)
}

#[cfg(test)]
mod tests {
    use kvorum_collections::Kind;

    use super::*;

    #[test]
    fn a_document_that_does_not_fit_is_never_added() {
        let words = "ON JSON SCHEMA $.t TEXT $.g TAG $.n NUMERIC".split(' ').map(str::as_bytes);
        let mut index = Index::new(Schema::parse(&Vec::from_iter(words)).unwrap(), 1);
        let value = CollectionRef::Packed(Kind::Json, br#"{"t":"cats cats dog","g":"x","n":1}"#);
        for key in [b"a", b"b", b"c"] {
            let changes = index.change_count;
            let mut put = |max| index.put(key, 1, None, value, Some(max), INDEXING_BYTES_MIN);
            let needed = (0..).find(|max| !put(*max).lacks_memory);
            assert_eq!((needed, index.change_count), (Some(index.bytes()), changes + 1));
        }
    }
}
