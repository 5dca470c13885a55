//! Large collections: one or two trees, and a summary that every write keeps current.
//!
//! The functions that take an [`Element`] are inlined, which specializes them for its kind.

use std::cmp::Ordering;
use std::fmt;
use std::ops::Range;

use crate::cpu::Shared;
use crate::keys::{ArrayIndex, Name, Scored, indexed_name, name_hash_in};
use crate::stream::Stream;
use crate::tree::{Cursor, Descent, Diff, Garbage, Records, Tree, clamp, prefix};
use crate::{Element, Invalid, Kind, Page, Piece, Summary};

/// The smallest collection whose searches are worth prefetching. A smaller one that is in constant
/// use stays in the CPU cache.
const PREFETCHED_BYTES_MIN: u64 = 1 << 20;

/// A collection that has outgrown the packed format. Cloning takes constant time, and a later write
/// to either copy duplicates only the nodes that it changes.
#[derive(Clone)]
pub struct Large(Shared<Trees>);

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

/// The progress of [`Large::relocate`]: a tree, and a rank in it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Relocation(usize, usize);

/// A name with the result of its lookup, which saves the next write a search. It must be passed to
/// the collection that returned it, or to a clone, before any other write.
#[derive(Clone, Copy)]
pub struct Located<'a> {
    pub(crate) name: &'a [u8],
    /// In a large collection: the name hash, the position, and whether the name exists.
    found: Option<(u32, Cursor, bool)>,
}

impl<'a> Located<'a> {
    /// Returns a name that has not been looked up.
    pub(crate) fn new(name: &'a [u8]) -> Self {
        Self { name, found: None }
    }

    /// Returns the result of [`find`], and searches only if that is unknown.
    #[inline(always)]
    fn find(self, main: &Tree, kind: Kind) -> (u32, Cursor, Option<&[u8]>) {
        let Some((hash, cursor, exists)) = self.found else { return find(main, kind, self.name) };
        debug_assert_eq!(main.rank(cursor), main.rank(find(main, kind, self.name).1));
        (hash, cursor, if exists { main.get_at(cursor) } else { None })
    }
}

impl fmt::Debug for Located<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Located").field(&self.name).finish()
    }
}

impl Large {
    /// Returns an empty collection.
    pub fn new(kind: Kind) -> Self {
        let (main, index, stream) = Default::default();
        Self(Shared::new(Trees { kind, summary: Summary::default(), main, index, stream }))
    }

    /// Returns the type of the collection.
    pub fn kind(&self) -> Kind {
        self.0.kind
    }

    /// Returns the totals over all elements, in constant time.
    #[inline]
    pub fn summary(&self) -> Summary {
        self.stream().map_or(self.0.summary, Stream::summary)
    }

    /// Returns the bytes of the [`summary`](Self::summary), which is slower for a stream.
    #[inline]
    pub fn size(&self) -> u64 {
        self.stream().map_or(self.0.summary.bytes, Stream::size)
    }

    /// Estimates the allocated bytes in constant time. The estimate assumes typically filled
    /// leaves, so that it is the same on every node of a cluster.
    #[inline]
    pub fn heap_bytes(&self) -> usize {
        const FIXED: u64 = 256;
        let Summary { len, bytes, .. } = self.0.summary;
        let payload = bytes - len * Summary::ELEMENT_OVERHEAD;
        let (records, overhead_percent) = match self.kind() {
            Kind::Hash => (payload + 6 * len + 25 * self.0.index.len() as u64, 18),
            Kind::Set => (payload + 5 * len, 18),
            Kind::SortedSet => (2 * payload + 6 * len, 18),
            Kind::List | Kind::Json | Kind::Bloom => (payload + len, 6),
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
        self.0.main.descend(Name::new(self.kind(), name).prefix())
    }

    /// Returns a clone that holds the pages that it reads only until it is dropped.
    #[must_use]
    pub fn detached(&self) -> Self {
        Self(Shared::new(Trees::clone(&self.0)))
    }

    /// Returns the collection that one piece holds.
    ///
    /// # Errors
    ///
    /// Those of [`Piece::check`] and [`Self::extend`].
    pub fn of_piece(kind: Kind, bytes: &[u8]) -> Result<Self, Invalid> {
        let mut large = Self::new(kind);
        large.extend(Piece::check(kind, bytes)?).map(|()| large)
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

    /// Moves the collection to new allocations, until their size has used up `budget`. Returns
    /// where to continue, or `None` at the end. Writes in between only make it skip or repeat
    /// nodes.
    pub fn relocate(&mut self, from: Relocation, budget: &mut usize) -> Option<Relocation> {
        if self.0.is_shared() || self.pageable().is_some_and(Tree::has_pages) {
            return None;
        }
        if from == Relocation::default() {
            self.0 = Shared::new(Trees::clone(&self.0));
        }
        let Trees { main, index, stream, .. } = self.0.make_mut();
        let of_stream = stream.as_deref_mut().into_iter().flat_map(Stream::relocate_tail);
        let mut trees = [main, index].into_iter().chain(of_stream).enumerate().skip(from.0);
        trees.find_map(|(at, tree)| {
            let rank = tree.relocate(if at == from.0 { from.1 } else { 0 }, budget)?;
            Some(Relocation(at, rank))
        })
    }

    /// Drops the collection without freeing its nodes yet.
    pub fn into_garbage(self) -> Garbage {
        match self.0.into_inner() {
            Some(Trees { stream: Some(stream), .. }) => Garbage::new(stream.into_trees()),
            Some(Trees { main, index, .. }) => Garbage::new([main, index]),
            None => Garbage::default(),
        }
    }

    #[inline]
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
        &mut self.0.make_mut().stream
    }

    /// Starts comparing the main trees of two collections of one kind.
    pub(crate) fn diff_from(&self, base: &Self) -> Diff {
        let (old, new) = (base.0.main.clone(), self.0.main.clone());
        match self.kind() {
            Kind::Hash => Diff::sorted(old, new, |record| main_key(Kind::Hash, record)),
            Kind::Set => Diff::sorted(old, new, |record| main_key(Kind::Set, record)),
            Kind::SortedSet => Diff::sorted(old, new, |record| main_key(Kind::SortedSet, record)),
            Kind::Array => Diff::sorted(old, new, |record| (&record[..size_of::<u64>()], &[])),
            Kind::List | Kind::Stream | Kind::Json | Kind::Bloom => Diff::unsorted(old, new),
        }
    }

    /// Returns the tree that can have pages: the elements of a list, or a stream's sealed blocks.
    #[inline]
    pub(crate) fn pageable(&self) -> Option<&Tree> {
        self.stream().map(Stream::sealed).or((self.kind() == Kind::List).then_some(&self.0.main))
    }

    pub(crate) fn pageable_mut(&mut self) -> &mut Tree {
        let Trees { main, stream, .. } = self.0.make_mut();
        stream.as_deref_mut().map_or(main, Stream::sealed_mut)
    }

    /// Like [`Self::extend`], for a piece that is a page.
    ///
    /// # Errors
    ///
    /// Fails if the page cannot continue this collection.
    pub fn push_page(&mut self, page: Page) -> Result<(), Invalid> {
        let Trees { kind, summary, main, stream, .. } = self.0.make_mut();
        match (*kind, stream, page.contents.entries) {
            _ if page.len() == 0 => return Err(Invalid::EMPTY),
            (Kind::Stream, Some(stream), 1..) => return stream.load_page(page),
            (Kind::List, _, 0) => *summary += page.contents.summary,
            _ => return Err(Invalid::KIND),
        }
        main.push_page(page);
        Ok(())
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

    /// Returns the record with this name, without its name hash. The collection is not a list or
    /// an array.
    pub(crate) fn get(&self, name: &[u8]) -> Option<&[u8]> {
        self.0.main.find(Name::new(self.kind(), name)).1?.get(size_of::<u32>()..)
    }

    /// Like [`Self::get`], for a name that may be written next.
    #[inline]
    pub(crate) fn locate<'n>(&self, name: &'n [u8]) -> (Located<'n>, Option<&[u8]>) {
        let (hash, cursor, record) = find(&self.0.main, self.kind(), name);
        let found = Some((hash, cursor, record.is_some()));
        (Located { name, found }, record.map(|record| &record[size_of::<u32>()..]))
    }

    /// Returns all name hashes, each with its record in the form of [`Self::get`].
    pub(crate) fn named_records(&self) -> impl Iterator<Item = (u32, &[u8])> {
        let records = self.0.main.range(0..usize::MAX);
        records.map(|record| ((prefix(record) >> 32) as u32, &record[size_of::<u32>()..]))
    }

    /// Stores an element under its name. Returns the result of `inspect` for the former element.
    #[inline(always)]
    pub(crate) fn put<R>(
        &mut self,
        element: Element<'_>,
        inspect: impl FnOnce(Option<Element<'_>>) -> R,
    ) -> R {
        self.put_located(Located::new(element.name()), element, inspect)
    }

    /// Like [`Self::put`], given the element's name.
    #[inline(always)]
    pub(crate) fn put_located<R>(
        &mut self,
        name: Located<'_>,
        element: Element<'_>,
        inspect: impl FnOnce(Option<Element<'_>>) -> R,
    ) -> R {
        let trees = self.0.make_mut();
        if let Element::Scored(member, score) = element {
            trees.prefetch(Scored(score, member));
        }
        let (hash, cursor, record) = name.find(&trees.main, trees.kind);
        let Some(record) = record else {
            trees.store(hash, cursor, element, Tree::insert_at);
            trees.add_to_index(element);
            return inspect(None);
        };
        let former = decode_main(element.kind(), record);
        if let Element::Scored(member, score) = former {
            trees.prefetch(Scored(score, member));
        }
        trees.summary -= former.summary();
        let (result, number) = (inspect(Some(former)), former.number());
        trees.store(hash, cursor, element, Tree::replace_at);
        if number != element.number() {
            remove_from_index(&mut trees.index, trees.kind, number, element.name());
            trees.add_to_index(element);
        }
        result
    }

    /// Inserts an element into a list or an array.
    #[inline(always)]
    pub(crate) fn insert(&mut self, rank: usize, element: Element<'_>) {
        let trees = self.0.make_mut();
        trees.main.insert(rank, &[element.head().bytes(), element.name()]);
        trees.summary += element.summary();
    }

    /// Appends elements to a list.
    pub(crate) fn append(&mut self, items: Records<'_>) {
        let trees = self.0.make_mut();
        items.clone().for_each(|item| trees.summary += Element::Item(item).summary());
        trees.main.append(items);
    }

    /// Replaces an existing element of a list or an array.
    #[inline(always)]
    pub(crate) fn replace(&mut self, rank: usize, element: Element<'_>) {
        let Trees { summary, main, .. } = self.0.make_mut();
        *summary -= decode_main(element.kind(), main.get(rank).unwrap_or_default()).summary();
        main.replace(rank, &[element.head().bytes(), element.name()]);
        *summary += element.summary();
    }

    /// Looks up the rank of an index of an array, with the result of [`slice::binary_search`].
    pub(crate) fn search_index(&self, index: u64) -> Result<usize, usize> {
        let (cursor, record) = self.0.main.find(ArrayIndex(index));
        let rank = self.0.main.rank(cursor);
        record.map(|_| rank).ok_or(rank)
    }

    /// Appends to a list, or adds an element unless its name or index exists. Returns whether it
    /// was added.
    #[inline(always)]
    pub(crate) fn add(&mut self, element: Element<'_>) -> bool {
        if let Element::Item(_) = element {
            self.insert(self.len(), element);
            return true;
        }
        if let Some(index) = element.index() {
            return self.search_index(index).map_err(|rank| self.insert(rank, element)).is_err();
        }
        let (hash, cursor, None) = find(&self.0.main, self.kind(), element.name()) else {
            return false;
        };
        let trees = self.0.make_mut();
        trees.store(hash, cursor, element, Tree::insert_at);
        trees.add_to_index(element);
        true
    }

    /// Adds a field or a member without a search if its name hash is the highest. Returns whether
    /// it did.
    pub(crate) fn add_last(&mut self, element: Element<'_>) -> bool {
        let trees = self.0.make_mut();
        let (hash, len) = (Name::new(trees.kind, element.name()).hash, trees.main.len());
        let last = trees.main.get(len.saturating_sub(1));
        let is_last = last.is_none_or(|last| name_hash_in(prefix(last)) < hash.into());
        if is_last {
            trees.store(hash, trees.main.seek(len), element, Tree::insert_at);
            trees.add_to_index(element);
        }
        is_last
    }

    /// Removes the element with this name, and returns whether it existed.
    pub(crate) fn remove(&mut self, name: &[u8]) -> bool {
        let (_, cursor, Some(_)) = find(&self.0.main, self.kind(), name) else { return false };
        let Trees { kind, summary, main, index, .. } = self.0.make_mut();
        main.remove_at(cursor, |record| forget(summary, index, *kind, record));
        true
    }

    /// Removes elements by their ranks in the order of the collection.
    pub(crate) fn remove_range(&mut self, ranks: Range<usize>) {
        let trees = self.0.make_mut();
        match trees.kind {
            Kind::SortedSet => trees.remove_indexed(ranks),
            Kind::Hash => {
                let Trees { kind, summary, main, index, .. } = trees;
                main.drain(ranks, |record| forget(summary, index, *kind, record));
            }
            _ => trees.remove_unindexed(ranks),
        }
    }

    /// Returns the rank of a member of a sorted set, given its score.
    pub(crate) fn rank(&self, member: &[u8], score: f64) -> usize {
        self.0.index.rank(find_indexed(&self.0.index, Kind::SortedSet, score.to_bits(), member))
    }

    /// Returns the number of scores that `is_below` accepts. They must be the lowest ones.
    pub(crate) fn count_scores(&self, is_below: impl Fn(f64) -> bool) -> usize {
        let compare = |bits| match is_below(f64::from_bits(bits)) {
            true => Ordering::Less,
            false => Ordering::Greater,
        };
        self.0.index.search(compare, |_| Ordering::Greater).0
    }

    #[inline]
    pub(crate) fn first_deadline(&self) -> Option<u64> {
        self.0.index.first_prefix().filter(|_| self.kind() == Kind::Hash)
    }

    /// Removes the fields whose deadline is `now_ms` or earlier.
    pub(crate) fn remove_expired(&mut self, now_ms: u64) {
        let (expired, _) =
            self.0.index.search(|deadline| deadline.cmp(&now_ms), |_| Ordering::Less);
        if expired > 0 {
            self.0.make_mut().remove_indexed(0..expired);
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
    /// Adds an element to the summary, and to the main tree with `write`.
    #[inline(always)]
    fn store(
        &mut self,
        name_hash: u32,
        cursor: Cursor,
        element: Element<'_>,
        write: impl FnOnce(&mut Tree, Cursor, &[&[u8]; 4]),
    ) {
        let (name_hash, head) = (name_hash.to_be_bytes(), element.head());
        write(&mut self.main, cursor, &[&name_hash, head.bytes(), element.name(), element.value()]);
        self.summary += element.summary();
    }

    #[inline(always)]
    fn add_to_index(&mut self, element: Element<'_>) {
        if let Some(number) = element.number() {
            let cursor = find_indexed(&self.index, self.kind, number, element.name());
            self.index.insert_at(cursor, &[&number.to_be_bytes(), element.name()]);
        }
    }

    /// Starts loading a leaf of the index, so that the wait overlaps the work on the main tree.
    #[inline]
    fn prefetch(&self, key: Scored<'_>) {
        if self.summary.bytes >= PREFETCHED_BYTES_MIN {
            self.index.prefetch(key);
        }
    }

    /// Removes elements of a collection without an index. Hashes the remaining ones instead of the
    /// removed ones if they are fewer and smaller.
    fn remove_unindexed(&mut self, ranks: Range<usize>) {
        let Self { kind, summary, main, .. } = self;
        let summary_of = |record: &[u8]| match kind {
            Kind::List => Element::Item(record).summary(),
            _ => decode_main(*kind, record).summary(),
        };
        let ranks = clamp(ranks, main.len());
        let remaining_bytes = || {
            let records = main.range(0..ranks.start).chain(main.range(ranks.end..main.len()));
            records.map(|record| record.len() as u64).sum::<u64>()
        };
        if main.has_pages()
            || ranks.len() <= main.len() / 2
            || remaining_bytes() > summary.bytes / 2
        {
            let unread = main.drain(ranks, |record| *summary -= summary_of(record));
            return *summary -= unread;
        }
        main.remove(ranks);
        *summary = Summary::default();
        main.range(0..main.len()).for_each(|record| *summary += summary_of(record));
    }

    /// Removes elements by their ranks in the index.
    fn remove_indexed(&mut self, ranks: Range<usize>) {
        self.index.drain(ranks, |record| {
            if let (_, cursor, Some(record)) = find(&self.main, self.kind, indexed_name(record)) {
                self.summary -= decode_main(self.kind, record).summary();
                self.main.remove_at(cursor, |_| {});
            }
        });
    }
}

/// Removes a record of the main tree from the summary and from the index.
fn forget(summary: &mut Summary, index: &mut Tree, kind: Kind, record: &[u8]) {
    let element = decode_main(kind, record);
    *summary -= element.summary();
    remove_from_index(index, kind, element.number(), element.name());
}

#[inline(always)]
fn remove_from_index(index: &mut Tree, kind: Kind, number: Option<u64>, name: &[u8]) {
    if let Some(number) = number {
        index.remove_at(find_indexed(index, kind, number, name), |_| {});
    }
}

/// Returns the hash of a name, its position in the main tree, and its record, if any.
#[inline(never)]
fn find<'a>(main: &'a Tree, kind: Kind, name: &[u8]) -> (u32, Cursor, Option<&'a [u8]>) {
    let name = Name::new(kind, name);
    let (cursor, record) = main.find(name);
    (name.hash, cursor, record)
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

/// Returns the position of `number` and `name` in the index.
fn find_indexed(index: &Tree, kind: Kind, number: u64, name: &[u8]) -> Cursor {
    if kind == Kind::SortedSet {
        return index.find(Scored(f64::from_bits(number), name)).0;
    }
    index.find(&(|other: u64| other.cmp(&number), |it: &[u8]| indexed_name(it).cmp(name))).0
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
                let (_, cursor, found) = find(main, *kind, element.name());
                assert_eq!((main.rank(cursor), found), (rank, Some(record)));
            }
            if let Some(number) = element.number() {
                let cursor = find_indexed(index, *kind, number, element.name());
                let record = index.get(index.rank(cursor)).unwrap();
                assert_eq!((prefix(record), indexed_name(record)), (number, element.name()));
                indexed += 1;
            }
        }
        assert_eq!((total, indexed), (*summary, index.len()));
        main.verify() + index.verify()
    }
}

/// These tests store a wrong hash, which survives only if it is not computed again.
#[cfg(test)]
mod tests {
    use super::*;
    use crate::{CollectionRef, Lookup};

    #[test]
    fn removing_short_elements_does_not_hash_a_long_one_that_remains() {
        let mut list = Large::new(Kind::List);
        list.add(Element::Item(&[0; 1000]));
        list.0.make_mut().summary.digest ^= 1;
        let before = list.summary();
        list.add(Element::Item(b"a"));
        list.add(Element::Item(b"b"));
        list.remove_range(1..3);
        assert_eq!(list.summary(), before);
    }

    #[test]
    fn a_lookup_table_uses_the_stored_name_hashes() {
        let mut set = Large::new(Kind::Set);
        for name in (0..20_u8).rev() {
            set.0.make_mut().store(0, Cursor::default(), Element::Member(&[name]), Tree::insert_at);
        }
        let lookups = Lookup::each([CollectionRef::Large(&set)].into_iter(), 20);
        assert_eq!(lookups[0].get(&[0]), None);
    }
}
