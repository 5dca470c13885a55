//! Large collections: one or two trees, and a summary that every write keeps current.

use std::cmp::Ordering;
use std::fmt;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use crate::element::Head;
use crate::stream::Stream;
use crate::tree::{Descent, Diff, Garbage, Tree, interpolate, prefix, total_len};
use crate::{Element, Invalid, Kind, Piece, Summary};

/// The smallest collection whose searches are worth prefetching. A smaller one that is in constant
/// use stays in the CPU cache.
const PREFETCHED_BYTES_MIN: u64 = 1 << 20;

/// A collection that has outgrown the packed format. Cloning takes constant time, and a later write
/// to either copy duplicates only the nodes that it changes.
#[derive(Clone)]
pub struct Large(Arc<Trees>);

#[derive(Clone)]
struct Trees {
    kind: Kind,
    summary: Summary,
    /// The records. Those of a list or an array are in its order. Others come after their
    /// big-endian name hash, and are ordered by name hash and name.
    main: Tree,
    /// The elements that have an [`Element::number`], which is a score or a deadline, as that
    /// big-endian number and the name. They are ordered by number and name.
    index: Tree,
    /// The contents of a stream, which uses none of the above.
    stream: Option<Box<Stream>>,
}

/// The position of a name in the main tree. It is valid until the next write.
#[derive(Clone, Copy)]
struct Slot {
    name_hash: u32,
    rank: usize,
    /// The length of the record that has the name, if any.
    record_len: Option<usize>,
}

impl Large {
    /// Returns an empty collection.
    pub fn new(kind: Kind) -> Self {
        let (main, index, stream) = Default::default();
        Self(Arc::new(Trees { kind, summary: Summary::default(), main, index, stream }))
    }

    /// Returns the type of the collection.
    pub fn kind(&self) -> Kind {
        self.0.kind
    }

    /// Returns the totals over all elements, in constant time.
    pub fn summary(&self) -> Summary {
        self.stream().map_or(self.0.summary, Stream::summary)
    }

    /// Estimates the allocated bytes in constant time. The estimate assumes typically filled
    /// leaves, so that it is the same on every node of a cluster.
    pub fn heap_bytes(&self) -> usize {
        const FIXED: u64 = 256;
        let Summary { len, bytes, .. } = self.0.summary;
        let payload = bytes - len * Summary::ELEMENT_OVERHEAD;
        let (records, overhead_percent) = match self.kind() {
            Kind::Hash => (payload + 6 * len + 25 * self.0.index.len() as u64, 18),
            Kind::Set => (payload + 5 * len, 18),
            Kind::SortedSet => (2 * payload + 6 * len, 18),
            Kind::List => (payload + len, 6),
            Kind::Array => (payload + len, 18),
            Kind::Stream => (self.stream().map_or(0, Stream::heap_bytes), 0),
        };
        usize::try_from(FIXED + records + records * overhead_percent / 100).unwrap_or(usize::MAX)
    }

    /// Starts prefetching the field or member with this name, unless the collection is too small to
    /// benefit.
    #[inline]
    pub fn descend(&self, name: &[u8]) -> Option<Descent<'_>> {
        if self.0.summary.bytes < PREFETCHED_BYTES_MIN {
            return None;
        }
        self.0.main.descend(prefix_of(name_hash_of(name)))
    }

    /// Returns the current contents as a sequence of pieces. Later writes do not affect them.
    pub fn pieces(&self) -> Pieces {
        Pieces { large: self.clone(), rank: 0 }
    }

    /// Adds the elements of a piece.
    ///
    /// # Errors
    ///
    /// Fails if the piece has another kind or contradicts the earlier elements, as by repeating a
    /// name. The elements before the error remain added.
    pub fn extend(&mut self, piece: Piece<'_>) -> Result<(), Invalid> {
        if piece.kind() != self.kind() {
            return Err(Invalid::KIND);
        }
        if self.kind() == Kind::Stream {
            let stream = self.optional_stream_mut();
            return piece.stream_records().try_for_each(|record| Stream::load(stream, record));
        }
        let is_unique = piece.elements().all(|element| self.add(element));
        if is_unique { Ok(()) } else { Err(Invalid::DUPLICATE) }
    }

    /// Drops the collection without freeing its nodes yet.
    pub fn into_garbage(self) -> Garbage {
        match Arc::into_inner(self.0) {
            Some(Trees { stream: Some(stream), .. }) => Garbage::new(stream.into_trees()),
            Some(Trees { main, index, .. }) => Garbage::new([main, index]),
            None => Garbage::default(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.stream().map_or(self.0.main.len(), Stream::len)
    }

    pub(crate) fn stream(&self) -> Option<&Stream> {
        self.0.stream.as_deref()
    }

    pub(crate) fn stream_mut(&mut self) -> &mut Stream {
        self.optional_stream_mut().get_or_insert_default()
    }

    /// Returns the contents of a stream, which has none until it gets its metadata.
    pub(crate) fn optional_stream_mut(&mut self) -> &mut Option<Box<Stream>> {
        &mut Arc::make_mut(&mut self.0).stream
    }

    /// Starts comparing the main trees of two collections of one kind.
    pub(crate) fn diff_from(&self, base: &Self) -> Diff {
        let (old, new) = (base.0.main.clone(), self.0.main.clone());
        match self.kind() {
            Kind::Hash => Diff::sorted(old, new, |record| main_key(Kind::Hash, record)),
            Kind::Set => Diff::sorted(old, new, |record| main_key(Kind::Set, record)),
            Kind::SortedSet => Diff::sorted(old, new, |record| main_key(Kind::SortedSet, record)),
            Kind::Array => Diff::sorted(old, new, |record| (&record[..size_of::<u64>()], &[])),
            Kind::List | Kind::Stream => Diff::unsorted(old, new),
        }
    }

    /// Returns the tree whose order is the order of the collection.
    pub(crate) fn ordered(&self) -> &Tree {
        if self.kind() == Kind::SortedSet { &self.0.index } else { &self.0.main }
    }

    /// Decodes a record of [`Self::ordered`].
    #[inline(always)]
    pub(crate) fn decode_ordered(kind: Kind, record: &[u8]) -> Element<'_> {
        match kind {
            Kind::SortedSet => {
                Element::Scored(indexed_name(record), f64::from_bits(prefix(record)))
            }
            _ => decode_main(kind, record),
        }
    }

    pub(crate) fn elements(&self, ranks: Range<usize>) -> impl Iterator<Item = Element<'_>> {
        self.ordered().range(ranks).map(|record| Self::decode_ordered(self.kind(), record))
    }

    /// Looks up a name in a collection that is not a list or an array.
    pub(crate) fn get(&self, name: &[u8]) -> Option<Element<'_>> {
        search(&self.0.main, self.kind(), name).1
    }

    /// Stores an element under its name. Returns the result of `inspect` for the former element.
    pub(crate) fn put<R>(
        &mut self,
        element: Element<'_>,
        inspect: impl FnOnce(Option<Element<'_>>) -> R,
    ) -> R {
        let trees = Arc::make_mut(&mut self.0);
        let (slot, former) = find(&trees.main, trees.kind, element.name());
        if let Some(former) = former {
            forget(&mut trees.summary, &mut trees.index, trees.kind, former);
        }
        let result = inspect(former);
        trees.store(slot, element);
        result
    }

    /// Inserts an element into a list or an array.
    pub(crate) fn insert(&mut self, rank: usize, element: Element<'_>) {
        let trees = Arc::make_mut(&mut self.0);
        trees.main.insert(rank, &[element.head().bytes(), element.name()]);
        trees.summary += element.summary();
    }

    /// Looks up the rank of an index of an array, with the result of [`slice::binary_search`].
    pub(crate) fn search_index(&self, index: u64) -> Result<usize, usize> {
        let (rank, record) = self.0.main.search(|other| other.cmp(&index), |_| Ordering::Equal);
        record.map(|_| rank).ok_or(rank)
    }

    /// Appends to a list, or adds an element unless its name or index exists. Returns whether it
    /// was added.
    pub(crate) fn add(&mut self, element: Element<'_>) -> bool {
        if let Element::Item(_) = element {
            self.insert(self.len(), element);
            return true;
        }
        if let Some(index) = element.index() {
            return self.search_index(index).map_err(|rank| self.insert(rank, element)).is_err();
        }
        let (slot, None) = find(&self.0.main, self.kind(), element.name()) else { return false };
        Arc::make_mut(&mut self.0).store(slot, element);
        true
    }

    /// Removes the element with this name, and returns whether it existed.
    pub(crate) fn remove(&mut self, name: &[u8]) -> bool {
        let (slot, Some(_)) = find(&self.0.main, self.kind(), name) else { return false };
        Arc::make_mut(&mut self.0).remove_main(slot.rank..slot.rank + 1);
        true
    }

    /// Removes elements by their ranks in the order of the collection.
    pub(crate) fn remove_range(&mut self, ranks: Range<usize>) {
        let trees = Arc::make_mut(&mut self.0);
        match trees.kind {
            Kind::SortedSet => trees.remove_indexed(ranks),
            _ => trees.remove_main(ranks),
        }
    }

    /// Returns the rank of a member of a sorted set, given its score.
    pub(crate) fn rank(&self, member: &[u8], score: f64) -> usize {
        index_rank(&self.0.index, Kind::SortedSet, score.to_bits(), member)
    }

    /// Returns the number of scores that `is_below` accepts. They must be the lowest ones.
    pub(crate) fn count_scores(&self, is_below: impl Fn(f64) -> bool) -> usize {
        let compare = |bits| match is_below(f64::from_bits(bits)) {
            true => Ordering::Less,
            false => Ordering::Greater,
        };
        self.0.index.search(compare, |_| Ordering::Greater).0
    }

    pub(crate) fn first_deadline(&self) -> Option<u64> {
        self.0.index.first_prefix().filter(|_| self.kind() == Kind::Hash)
    }

    /// Removes the fields whose deadline is `now_ms` or earlier.
    pub(crate) fn remove_expired(&mut self, now_ms: u64) {
        let (expired, _) =
            self.0.index.search(|deadline| deadline.cmp(&now_ms), |_| Ordering::Less);
        if expired > 0 {
            Arc::make_mut(&mut self.0).remove_indexed(0..expired);
        }
    }

    /// Visits `count` elements from the name hash `cursor` on, and returns the next cursor. A page
    /// never ends between equal name hashes, because no cursor could point there.
    pub(crate) fn scan<'a>(
        &'a self,
        cursor: u64,
        count: usize,
        mut visit: impl FnMut(Element<'a>),
    ) -> u64 {
        let main = &self.0.main;
        let (start, _) =
            main.search(|prefix| name_hash_in(prefix).cmp(&cursor), |_| Ordering::Greater);
        let mut previous = None;
        for (visited, record) in main.range(start..main.len()).enumerate() {
            let name_hash = name_hash_in(prefix(record));
            if visited >= count && previous.is_some_and(|previous| previous != name_hash) {
                return name_hash;
            }
            previous = Some(name_hash);
            visit(decode_main(self.kind(), record));
        }
        0
    }
}

impl Trees {
    /// Stores an element in the slot of its name. A former element must have been forgotten.
    fn store(&mut self, slot: Slot, element: Element<'_>) {
        let (name, head) = (element.name(), element.head());
        let parts = [&slot.name_hash.to_be_bytes(), head.bytes(), name, element.value()];
        if slot.record_len == Some(total_len(&parts)) {
            self.main.overwrite(slot.rank, &parts);
        } else {
            if slot.record_len.is_some() {
                self.main.remove(slot.rank..slot.rank + 1);
            }
            self.main.insert(slot.rank, &parts);
        }
        if let Some(number) = element.number() {
            let rank = index_rank(&self.index, self.kind, number, name);
            self.index.insert(rank, &[&number.to_be_bytes(), name]);
        }
        self.summary += element.summary();
    }

    /// Removes elements by their ranks in the main tree.
    fn remove_main(&mut self, ranks: Range<usize>) {
        let Self { kind, summary, main, index, .. } = self;
        main.drain(ranks, |record| forget(summary, index, *kind, decode_main(*kind, record)));
    }

    /// Removes elements by their ranks in the index.
    fn remove_indexed(&mut self, ranks: Range<usize>) {
        self.index.drain(ranks, |record| {
            if let (slot, Some(element)) = find(&self.main, self.kind, indexed_name(record)) {
                self.summary -= element.summary();
                self.main.remove(slot.rank..slot.rank + 1);
            }
        });
    }
}

/// Removes an element from the summary and from the index.
fn forget(summary: &mut Summary, index: &mut Tree, kind: Kind, element: Element<'_>) {
    *summary -= element.summary();
    if let Some(number) = element.number() {
        let rank = index_rank(index, kind, number, element.name());
        index.remove(rank..rank + 1);
    }
}

/// The one copy of [`search`] that all writes share.
#[inline(never)]
fn find<'a>(main: &'a Tree, kind: Kind, name: &[u8]) -> (Slot, Option<Element<'a>>) {
    search(main, kind, name)
}

#[inline(always)]
fn search<'a>(main: &'a Tree, kind: Kind, name: &[u8]) -> (Slot, Option<Element<'a>>) {
    let name_hash = name_hash_of(name);
    let (rank, record) = main.search_near(
        |bounds, len| interpolate(prefix_of(name_hash), bounds, len),
        |prefix| name_hash_in(prefix).cmp(&name_hash.into()),
        |record| decode_main(kind, record).name().cmp(name),
    );
    let slot = Slot { name_hash, rank, record_len: record.map(<[u8]>::len) };
    (slot, record.map(|record| decode_main(kind, record)))
}

/// Returns the name hash. It is uniformly distributed, so a search can interpolate.
#[inline(always)]
fn name_hash_of(name: &[u8]) -> u32 {
    (xxh3_64(name) >> 32) as u32
}

/// Returns the highest prefix of a record of the main tree with this name hash.
fn prefix_of(name_hash: u32) -> u64 {
    u64::from(name_hash) << 32 | u64::from(u32::MAX)
}

/// Returns the name hash in the prefix of a record of the main tree.
fn name_hash_in(prefix: u64) -> u64 {
    prefix >> 32
}

/// Returns the name hash and the name in a record of the main tree.
fn main_key(kind: Kind, record: &[u8]) -> (&[u8], &[u8]) {
    (&record[..size_of::<u32>()], decode_main(kind, record).name())
}

/// Decodes a record of the main tree.
#[inline(always)]
pub(crate) fn decode_main(kind: Kind, record: &[u8]) -> Element<'_> {
    let has_name_hash = !matches!(kind, Kind::List | Kind::Array);
    Element::decode(kind, if has_name_hash { &record[size_of::<u32>()..] } else { record })
}

fn indexed_name(record: &[u8]) -> &[u8] {
    &record[size_of::<u64>()..]
}

/// Returns the number of records in the index that precede `number` and `name`.
fn index_rank(index: &Tree, kind: Kind, number: u64, name: &[u8]) -> usize {
    let break_tie = |record| indexed_name(record).cmp(name);
    if kind != Kind::SortedSet {
        return index.search(|other| other.cmp(&number), break_tie).0;
    }
    let score = f64::from_bits(number);
    #[expect(clippy::cast_possible_truncation, reason = "it saturates, and NaN becomes 0")]
    let estimate = |bounds: [u64; 2], len: usize| {
        let [first, last] = bounds.map(f64::from_bits);
        usize::from(((score - first) / (last - first) * f64::from(len as u16)) as u16)
    };
    // Unlike `total_cmp`, this treats -0 and 0 as equal, as Redis does.
    let compare = |bits| match f64::from_bits(bits) {
        other if other < score => Ordering::Less,
        other if other > score => Ordering::Greater,
        _ => Ordering::Equal,
    };
    index.search_near(estimate, compare, break_tie).0
}

impl PartialEq for Large {
    fn eq(&self, other: &Self) -> bool {
        (self.kind(), self.summary()) == (other.kind(), other.summary())
            && self.elements(0..self.len()).eq(other.elements(0..other.len()))
    }
}

impl Eq for Large {}

impl fmt::Debug for Large {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Large").field(&self.kind()).field(&self.summary()).finish()
    }
}

#[cfg(test)]
impl Large {
    /// Asserts the invariants of both trees and of the summary, and returns the allocated bytes.
    pub(crate) fn verify(&self) -> usize {
        let Trees { kind, summary, main, index, .. } = &*self.0;
        let (mut total, mut indexed) = (Summary::default(), 0);
        for (rank, record) in main.range(0..main.len()).enumerate() {
            let element = decode_main(*kind, record);
            total += element.summary();
            if let Some(index) = element.index() {
                assert_eq!(self.search_index(index), Ok(rank));
            } else if *kind != Kind::List {
                let (slot, found) = find(main, *kind, element.name());
                assert_eq!((slot.rank, found), (rank, Some(element)));
            }
            if let Some(number) = element.number() {
                let record = index.get(index_rank(index, *kind, number, element.name())).unwrap();
                assert_eq!((prefix(record), indexed_name(record)), (number, element.name()));
                indexed += 1;
            }
        }
        assert_eq!((total, indexed), (*summary, index.len()));
        main.verify() + index.verify()
    }
}

/// Encodes a large collection piece by piece.
#[derive(Clone, Debug)]
pub struct Pieces {
    large: Large,
    /// The rank of the next element.
    rank: usize,
}

impl Pieces {
    /// Appends the next piece to `out` and returns true. Once all pieces have been returned, it
    /// appends nothing and returns false. A piece exceeds `bytes_max` only if it has one element.
    pub fn next(&mut self, bytes_max: usize, out: &mut Vec<u8>) -> bool {
        let start = out.len();
        let first = self.rank;
        let mut put = |record: &[&[u8]]| {
            let length = Head::varint(total_len(record) as u64);
            let written = out.len() - start;
            if written > 0 && written + length.bytes().len() + total_len(record) > bytes_max {
                return ControlFlow::Break(());
            }
            out.extend_from_slice(length.bytes());
            record.iter().for_each(|part| out.extend_from_slice(part));
            self.rank += 1;
            ControlFlow::Continue(())
        };
        _ = match self.large.stream() {
            Some(stream) => stream.visit_records(first, |tag, contents| put(&[&[tag], contents])),
            None => self.large.elements(first..self.large.len()).try_for_each(|element| {
                put(&[element.head().bytes(), element.name(), element.value()])
            }),
        };
        out.len() > start
    }
}
