//! The part of a long list or stream that can leave the memory, as [pages](Page).
//!
//! Its *records* are the elements of a list, or all blocks of a stream but the last. Pages affect
//! no result. The caller chooses the runs to move out, and keeps their bytes.

use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use crate::piece::put_record;
use crate::stream::{BLOCK_ENTRIES_MAX, Block, StreamId, Tag};
use crate::tree::{Span, Tree, clamp};
use crate::{Element, Kind, Large, Page, PageContents, PageSource, Summary};

/// The size of a page, unless a record is larger.
pub const PAGE_BYTES: usize = 64 << 10;

/// The most pages that stay thawed between two calls of [`Large::release_pages`].
const THAWED_PAGES_MAX: usize = if cfg!(test) { 3 } else { 128 };

/// A view of the records of a list or a stream. None of its methods reads a page.
#[derive(Clone, Copy)]
pub struct Backlog<'a> {
    large: &'a Large,
    tree: &'a Tree,
}

/// A page, or consecutive resident records.
#[derive(Clone, Debug)]
pub struct Run {
    /// The ranks of its records.
    pub ranks: Range<usize>,
    /// Their size, or 0 for a page.
    pub resident_bytes: usize,
}

impl<'a> Backlog<'a> {
    /// Returns the number of records.
    pub fn records(self) -> usize {
        self.tree.len()
    }

    /// Returns the totals over all records, without a digest.
    #[inline]
    pub fn total(self) -> Summary {
        let bytes = self.large.stream().map_or(self.large.size(), |it| it.sealed_bytes());
        Summary { len: self.tree.len() as u64, bytes, digest: 0 }
    }

    /// Returns the totals over the records in pages.
    #[inline]
    pub fn paged(self) -> Summary {
        self.tree.paged()
    }

    /// Returns the part of [`Large::heap_bytes`] that records with these totals save in pages. What
    /// remains is about a hundredth.
    #[inline]
    pub fn saved_bytes(self, Summary { len, bytes, .. }: Summary) -> usize {
        let saved = match self.large.kind() {
            Kind::List => (bytes - len * (Summary::ELEMENT_OVERHEAD - 1)) * 105 / 100,
            _ => bytes * 112 / 100,
        };
        usize::try_from(saved).unwrap_or(usize::MAX)
    }

    /// Returns the rank after the last page, or 0.
    pub fn end_of_pages(self) -> usize {
        let mut spans = self.tree.spans(self.records().wrapping_sub(1), true);
        spans.find(|span| matches!(span, Span::Paged(..))).map_or(0, |span| span.ranks().end)
    }

    /// Returns the run that starts at `rank`, which is the rest of a page or up to about
    /// `bytes_soft` of the resident records before `end`.
    pub fn run(self, rank: usize, end: usize, bytes_soft: usize) -> Run {
        self.tree.run(rank, end, bytes_soft)
    }

    /// Returns the pages that have records at `ranks`, from the first or from the last.
    pub fn pages(self, ranks: Range<usize>, is_reversed: bool) -> impl Iterator<Item = &'a Page> {
        let Range { start, end } = clamp(ranks, self.records());
        let first = (start < end).then(|| if is_reversed { end - 1 } else { start });
        let spans = self.tree.spans(first.unwrap_or(usize::MAX), is_reversed);
        spans
            .take_while(move |it| it.ranks().start < end && it.ranks().end > start)
            .filter_map(Span::page)
    }

    /// Returns the pages among the `count` leaves and pages that follow, or precede, the one that
    /// has the record at `rank`.
    pub fn pages_beyond(
        self,
        rank: usize,
        count: usize,
        is_reversed: bool,
    ) -> impl Iterator<Item = &'a Page> {
        self.tree.spans(rank, is_reversed).skip(1).take(count).filter_map(Span::page)
    }

    /// Returns ranks that include the blocks of a stream's first, or last, `count` entries in
    /// `ids`.
    pub fn blocks_of(
        self,
        ids: RangeInclusive<StreamId>,
        count: usize,
        is_reversed: bool,
    ) -> Range<usize> {
        let Some(stream) = self.large.stream() else { return 0..0 };
        let around = |id: &StreamId| match stream.is_in_last_block(*id) {
            true => self.records()..self.records(),
            false => self.tree.ranks_around(&id.to_bytes()),
        };
        // An id after the last block of a span is in the next one, and a read ends with one entry
        // beyond the range.
        let (start, end) = (around(ids.start()).start, around(ids.end()).end);
        let all = match is_reversed {
            true => start.saturating_sub(1)..self.records().min(end + 1),
            false => start..self.records().min(end + 2),
        };
        let first = if is_reversed { all.end.wrapping_sub(1) } else { all.start };
        // The first entry may be anywhere in the first span, or in the block after it.
        let count = count.saturating_add(BLOCK_ENTRIES_MAX.into());
        let (mut entries, skipped) = (0, 1 + usize::from(is_reversed));
        let last = self.tree.spans(first, is_reversed).skip(skipped).find(|span| {
            entries += match span {
                Span::Paged(_, page) => page.contents.entries as usize,
                Span::Resident(_, blocks) => blocks.clone().map(|it| Block(it).entry_count()).sum(),
            };
            entries >= count || !all.contains(&span.ranks().start)
        });
        match last.map(|it| it.ranks()) {
            Some(last) if is_reversed => all.start.max(last.start)..all.end,
            Some(last) => all.start..all.end.min(last.end),
            None => all,
        }
    }
}

impl Large {
    /// Returns the records of a list or a stream.
    #[inline]
    pub fn backlog(&self) -> Option<Backlog<'_>> {
        Some(Backlog { large: self, tree: self.pageable()? })
    }

    /// Whether any record is in a page.
    #[inline]
    pub fn has_pages(&self) -> bool {
        self.pageable().is_some_and(Tree::has_pages)
    }

    /// Moves a resident [`Run`] into a page, whose bytes `store` keeps.
    pub fn page_out(
        &mut self,
        ranks: Range<usize>,
        store: impl FnOnce(&[u8], &PageContents) -> Arc<dyn PageSource>,
    ) {
        let is_stream = self.stream().is_some();
        self.pageable_mut().page_out_run(ranks, is_stream, store);
    }

    /// Drops the bytes of the pages that were read since the last call.
    pub fn release_pages(&mut self) {
        if self.pageable().is_some_and(|tree| tree.held() > 0 || tree.thawed() > 0) {
            self.pageable_mut().reset_thawed();
            self.pageable_mut().release();
        }
    }
}

impl Tree {
    /// See [`Backlog::run`].
    fn run(&self, rank: usize, end: usize, bytes_soft: usize) -> Run {
        let mut run = Run { ranks: rank..rank, resident_bytes: 0 };
        for span in self.spans(rank, false) {
            let Span::Resident(ranks, records) = span else {
                run.ranks.end = if run.ranks.is_empty() { span.ranks().end } else { run.ranks.end };
                break;
            };
            for record in records.slice(run.ranks.end - ranks.start..ranks.len()) {
                if run.ranks.end >= end || run.resident_bytes >= bytes_soft {
                    return run;
                }
                run.ranks.end += 1;
                run.resident_bytes += 1 + record.len();
            }
        }
        run
    }

    fn page_out_run(
        &mut self,
        ranks: Range<usize>,
        is_stream: bool,
        store: impl FnOnce(&[u8], &PageContents) -> Arc<dyn PageSource>,
    ) {
        let mut bytes = Vec::new();
        let mut contents = PageContents { summary: Summary::default(), entries: 0, first: [0; 16] };
        let first = self.get(ranks.start).expect("the run is not empty");
        contents.first.iter_mut().zip(first).for_each(|(to, byte)| *to = *byte);
        for record in self.range(ranks.clone()) {
            if is_stream {
                put_record(&[&[Tag::Block as u8], record], &mut bytes);
                contents.summary += Tag::Block.summary(record);
                contents.entries +=
                    u32::try_from(Block(record).entry_count()).expect("it is a byte");
            } else {
                put_record(&[record], &mut bytes);
                contents.summary += Element::Item(record).summary();
            }
        }
        self.page_out(ranks.start, Page { source: store(&bytes, &contents), contents });
    }

    /// Moves the long resident runs into pages again once many pages were thawed. One command or
    /// script can change every page, and the caller cannot move any out before it ends.
    pub(crate) fn limit_thawed(&mut self) {
        if self.thawed() < THAWED_PAGES_MAX {
            return;
        }
        self.reset_thawed();
        let Some(page) = self.spans(0, false).find_map(Span::page).cloned() else { return };
        let mut rank = 0;
        while rank < self.len() {
            let run = self.run(rank, usize::MAX, PAGE_BYTES);
            rank = run.ranks.end;
            if run.resident_bytes >= PAGE_BYTES / 2 {
                let store = |bytes: &[u8], contents: &_| page.source.store(bytes, contents);
                self.page_out_run(run.ranks, page.contents.entries > 0, store);
            }
        }
    }
}
