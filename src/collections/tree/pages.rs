//! Pages: runs of records that a tree does not keep in memory.
//!
//! A page takes the place of a leaf, whatever its size, and never changes. Reads use its bytes as
//! they are. A write first *thaws* it into leaves. Leaves are not merged with a page, so those next
//! to one may be underfull.
//!
//! Records are borrowed for as long as their tree is. So the tree *holds* the bytes of the pages
//! that were read, until its next write or [`Tree::release`]. A clone holds none of them.

use std::any::Any;
use std::ops::Range;
use std::sync::Arc;

use elsa::sync::FrozenMap;

use super::leaf::{Leaf, WEIGHT_MAX};
use super::records::{Position, Records};
use super::{CHILDREN_MAX, Node, Subtree, Tree, clamp, locate, refill};
use crate::Summary;
use crate::element::take_sized;

/// A page's index has the offset of one in this many records.
const INDEX_STEP: usize = 16;

/// The bytes of a page, which are a [`Piece`](crate::Piece).
pub type PageBytes = Arc<dyn AsRef<[u8]> + Send + Sync>;

/// The place of a page's bytes.
pub trait PageSource: Any + Send + Sync {
    /// Returns the bytes, and waits for them if necessary.
    fn read(&self) -> PageBytes;

    /// Stores the bytes of another page in the same way, and waits for space if necessary.
    fn store(&self, bytes: &[u8], contents: &PageContents) -> Arc<dyn PageSource>;
}

/// The metadata of a page, which stays in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageContents {
    /// The totals over its records, which are the elements of a list or the blocks of a stream.
    pub summary: Summary,
    /// The number of a stream's entries, or 0 in a list.
    pub entries: u32,
    /// The start of its first record, padded with zeros.
    pub first: [u8; 16],
}

/// Consecutive elements of a list, or blocks of a stream, that are stored elsewhere.
#[derive(Clone)]
pub struct Page {
    /// Has the bytes.
    pub source: Arc<dyn PageSource>,
    /// Describes the bytes.
    pub contents: PageContents,
}

impl Page {
    /// Returns the number of records.
    pub(crate) fn len(&self) -> usize {
        usize::try_from(self.contents.summary.len).unwrap_or(usize::MAX)
    }
}

/// The state of a tree that has pages.
#[derive(Default)]
pub(super) struct Paging {
    /// The totals over all pages.
    summary: Summary,
    /// By the address of the page.
    held: FrozenMap<usize, Box<HeldPage>>,
    /// The number of pages that were thawed since [`Tree::reset_thawed`].
    thawed: usize,
}

impl Clone for Paging {
    fn clone(&self) -> Self {
        Self { held: FrozenMap::new(), ..*self }
    }
}

struct HeldPage {
    bytes: PageBytes,
    /// The length of the tag that precedes each record of a stream.
    tag_len: usize,
    index: Vec<usize>,
}

impl HeldPage {
    fn read(page: &Page) -> Self {
        let (bytes, mut index) = (page.source.read(), Vec::new());
        let all = (*bytes).as_ref();
        let mut rest = all;
        while !rest.is_empty() {
            index.push(all.len() - rest.len());
            (0..INDEX_STEP).for_each(|_| rest = take_sized(&mut rest).map_or(&[], |_| rest));
        }
        Self { bytes, tag_len: usize::from(page.contents.entries > 0), index }
    }

    fn records_from(&self, rank: usize) -> impl Iterator<Item = &[u8]> {
        let bytes = (*self.bytes).as_ref();
        let mut rest = self.index.get(rank / INDEX_STEP).map_or(&[][..], |at| &bytes[*at..]);
        std::iter::from_fn(move || take_sized(&mut rest)?.get(self.tag_len..))
            .skip(rank % INDEX_STEP)
    }
}

/// A leaf or a page, and the ranks of its records.
pub(crate) enum Span<'a> {
    Resident(Range<usize>, Records<'a>),
    Paged(Range<usize>, &'a Page),
}

impl<'a> Span<'a> {
    pub(crate) fn page(self) -> Option<&'a Page> {
        if let Span::Paged(_, page) = self { Some(page) } else { None }
    }

    pub(crate) fn ranks(&self) -> Range<usize> {
        let (Span::Resident(ranks, _) | Span::Paged(ranks, _)) = self;
        ranks.clone()
    }
}

impl Tree {
    /// Returns the totals over all pages.
    #[inline]
    pub(crate) fn paged(&self) -> Summary {
        self.paging.as_ref().map_or_else(Summary::default, |paging| paging.summary)
    }

    #[inline(always)]
    pub(crate) fn has_pages(&self) -> bool {
        self.paging.is_some()
    }

    /// Returns the number of pages whose bytes it holds.
    pub(crate) fn held(&self) -> usize {
        self.paging.as_ref().map_or(0, |paging| paging.held.len())
    }

    /// Returns the number of pages that were thawed since [`Self::reset_thawed`].
    pub(crate) fn thawed(&self) -> usize {
        self.paging.as_ref().map_or(0, |paging| paging.thawed)
    }

    /// Resets that number.
    pub(crate) fn reset_thawed(&mut self) {
        self.paging.iter_mut().for_each(|paging| paging.thawed = 0);
    }

    /// Drops the bytes of the pages that were read.
    pub(crate) fn release(&mut self) {
        self.paging.iter_mut().for_each(|paging| paging.held.as_mut().clear());
    }

    /// Returns a record of one of this tree's pages.
    #[inline(never)]
    pub(super) fn paged_record(&self, page: &Page, rank: usize) -> &[u8] {
        let (held, address) =
            (&self.paging.as_ref().expect("it has a page").held, address_of(page));
        let found = held.get(&address);
        let found = found.unwrap_or_else(|| held.insert(address, Box::new(HeldPage::read(page))));
        found.records_from(rank).next().unwrap_or_default()
    }

    /// Returns the leaf or the page that holds `rank`, without reading it.
    pub(crate) fn span_at(&self, rank: usize) -> Option<Span<'_>> {
        let (mut subtree, mut index) = (self.root.as_ref().filter(|root| rank < root.len)?, rank);
        loop {
            let ranks = rank - index..rank - index + subtree.len;
            match &*subtree.node {
                Node::Leaf(leaf) => return Some(Span::Resident(ranks, leaf.records())),
                Node::Page(page) => return Some(Span::Paged(ranks, page)),
                Node::Inner(children) => {
                    let (at, rest) = locate(children, subtree.len, index);
                    subtree = &children[at];
                    index = rest;
                }
            }
        }
    }

    /// Returns the spans from the one that holds `rank` on, towards the end or the start.
    pub(crate) fn spans(&self, rank: usize, is_reversed: bool) -> impl Iterator<Item = Span<'_>> {
        std::iter::successors(self.span_at(rank), move |span| match is_reversed {
            true => self.span_at(span.ranks().start.checked_sub(1)?),
            false => self.span_at(span.ranks().end),
        })
    }

    /// In a tree that is sorted by the start of its records, returns the ranks of the last span
    /// that does not start after `key`, or else of the first one. It reads no page.
    pub(crate) fn ranks_around(&self, key: &[u8]) -> Range<usize> {
        let (Some(mut subtree), mut rank) = (self.root.as_ref(), 0) else { return 0..0 };
        let is_reached =
            |it: &Subtree| it.first().and_then(|it| it.get(..key.len())).is_none_or(|it| it <= key);
        while let Node::Inner(children) = &*subtree.node {
            let at = children[1..].partition_point(is_reached);
            rank += children[..at].iter().map(|child| child.len).sum::<usize>();
            subtree = &children[at];
        }
        rank..rank + subtree.len
    }

    /// Replaces resident records, from `rank` on, by a page that has them.
    pub(crate) fn page_out(&mut self, rank: usize, page: Page) {
        self.remove(rank + 1..rank + page.len());
        self.paging.get_or_insert_default().summary += page.contents.summary;
        self.splice(rank, |former, index| {
            let Node::Leaf(leaf) = &*former.node else { unreachable!("the records are resident") };
            let [before, after] = [0..index, index + 1..leaf.len()].map(|part| {
                let leaf = Leaf::concat(leaf.records().slice(part), Records::default());
                Some(Subtree::new(Node::Leaf(leaf))).filter(|it| it.len > 0)
            });
            before.into_iter().chain([Subtree::new(Node::Page(page.into()))]).chain(after).collect()
        });
    }

    /// Appends a page.
    pub(crate) fn push_page(&mut self, page: Page) {
        self.paging.get_or_insert_default().summary += page.contents.summary;
        let page = Subtree::new(Node::Page(page.into()));
        match self.len().checked_sub(1) {
            Some(last) => self.splice(last, |former, _| vec![former, page]),
            None => self.root = Some(page),
        }
    }

    /// Inserts a record next to a page, and returns true. Within a page, it thaws that instead.
    #[inline(never)]
    pub(super) fn insert_beside_page(&mut self, rank: usize, parts: &[&[u8]]) -> bool {
        self.limit_thawed();
        let (rank, near) = (rank.min(self.len()), rank.min(self.len() - 1));
        let Some(Span::Paged(ranks, _)) = self.span_at(near) else { return false };
        if rank != ranks.start && rank != ranks.end {
            self.thaw(rank);
            return false;
        }
        let mut leaf = Leaf::default();
        leaf.insert(Position::default(), parts);
        let leaf = Subtree::new(Node::Leaf(leaf));
        self.splice(near, |page, _| match rank == ranks.start {
            true => vec![leaf, page],
            false => vec![page, leaf],
        });
        true
    }

    /// Turns the page that holds `rank`, if there is one, into leaves.
    #[inline(never)]
    pub(super) fn thaw(&mut self, rank: usize) {
        let Some(Span::Paged(ranks, page)) = self.span_at(rank) else { return };
        let (held, mut leaves) = (HeldPage::read(page), vec![Leaf::default()]);
        let records = held.records_from(0).chain(std::iter::repeat(&[][..]));
        for record in records.take(ranks.len()) {
            let is_full = |it: &Leaf| it.weight() + Leaf::weight_of(record.len()) > WEIGHT_MAX;
            if leaves.last().is_some_and(is_full) {
                leaves.push(Leaf::with_capacity(leaves[0].bytes().len()));
            }
            let leaf = leaves.last_mut().expect("there is one");
            leaf.insert(leaf.records().seek(leaf.len()), &[record]);
        }
        self.paging.iter_mut().for_each(|paging| paging.thawed += 1);
        self.replace_page(rank, leaves.into_iter().map(Node::Leaf).map(Subtree::new).collect());
    }

    /// Removes the pages within `ranks` unread, and thaws those that are partly within. Returns the
    /// totals over the removed pages, and the ranks of the other records.
    #[inline(never)]
    pub(super) fn remove_pages(&mut self, mut ranks: Range<usize>) -> (Summary, Range<usize>) {
        self.limit_thawed();
        let (mut removed, mut rank) = (Summary::default(), ranks.start);
        while rank < ranks.end
            && let Some(span) = self.span_at(rank)
        {
            match span {
                Span::Paged(own, _) if clamp(own.clone(), ranks.end) == (rank..own.end) => {
                    ranks.end -= own.len();
                    removed += self.replace_page(rank, Vec::new());
                }
                Span::Paged(..) => self.thaw(rank),
                Span::Resident(own, _) => rank = own.end,
            }
        }
        (removed, ranks)
    }

    /// Replaces the page that holds `rank`, and returns its totals.
    fn replace_page(&mut self, rank: usize, leaves: Vec<Subtree>) -> Summary {
        let Some(Span::Paged(_, page)) = self.span_at(rank) else { unreachable!("it is a page") };
        let summary = page.contents.summary;
        // Another page may get its address.
        self.release();
        self.paging.iter_mut().for_each(|paging| paging.summary -= summary);
        self.paging.take_if(|paging| paging.summary.len == 0);
        self.splice(rank, |_, _| leaves);
        summary
    }

    /// Replaces the leaf or the page that holds `rank`. `replace` gets it, and the index in it.
    fn splice(&mut self, rank: usize, replace: impl FnOnce(Subtree, usize) -> Vec<Subtree>) {
        let mut level = self.root.take().expect("the rank exists").splice(rank, replace);
        while level.len() > 1 {
            level = parents_of(level);
        }
        self.root = level.pop();
        self.root.iter_mut().for_each(Subtree::collapse);
    }
}

impl Subtree {
    /// Does the work of [`Tree::splice`], and returns the subtrees that replace this one.
    fn splice(mut self, rank: usize, replace: impl FnOnce(Self, usize) -> Vec<Self>) -> Vec<Self> {
        if !matches!(*self.node, Node::Inner(_)) {
            return replace(self, rank);
        }
        let Node::Inner(children) = self.node.make_mut() else { unreachable!("it was checked") };
        let (mut children, len) = (std::mem::take(children), self.len);
        let (at, rest) = locate(&children, len, rank);
        let new = children.remove(at).splice(rest, replace);
        let count = new.len();
        children.splice(at..at, new);
        (at..at + count).rev().for_each(|changed| refill(&mut children, changed));
        parents_of(children)
    }
}

/// Divides subtrees evenly among as few parents as possible.
fn parents_of(children: Vec<Subtree>) -> Vec<Subtree> {
    let (count, mut children) = (children.len().div_ceil(CHILDREN_MAX), children.into_iter());
    let parent = |left: usize| {
        let share = children.len().div_ceil(left);
        Subtree::new(Node::Inner(children.by_ref().take(share).collect()))
    };
    (1..=count).rev().map(parent).collect()
}

/// Identifies a page, in all clones of its tree.
pub(super) fn address_of(page: &Page) -> usize {
    std::ptr::from_ref(page).addr()
}
