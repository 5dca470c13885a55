//! Divides a large collection into [pieces](crate::Piece).

use std::ops::ControlFlow;

use crate::element::{Head, total_len};
use crate::piece::put_record;
use crate::tree::Span;
use crate::{Large, Page};

impl Large {
    /// Returns the current contents as a sequence of pieces. Later writes do not affect them.
    pub fn pieces(&self) -> Pieces {
        Pieces { large: self.clone(), rank: 0 }
    }
}

/// Encodes a large collection piece by piece.
#[derive(Clone, Debug)]
pub struct Pieces {
    large: Large,
    /// The rank of the next record. The metadata of a stream has the rank 0.
    rank: usize,
}

impl Pieces {
    /// Returns the pages among the next `count` leaves and pages.
    pub fn next_pages(&self, count: usize) -> impl Iterator<Item = &Page> {
        let spans = self.large.pageable().map(|tree| tree.spans(self.backlog_rank(), false));
        spans.into_iter().flatten().take(count).filter_map(Span::page)
    }

    fn backlog_rank(&self) -> usize {
        self.rank.saturating_sub(self.large.stream().is_some().into())
    }

    /// Returns the next piece without reading it, if it is a page.
    pub fn take_page(&mut self) -> Option<Page> {
        let rank = self.rank.checked_sub(self.large.stream().is_some().into())?;
        let Span::Paged(ranks, page) = self.large.pageable()?.span_at(rank)? else { return None };
        let page = (ranks.start == rank).then(|| page.clone())?;
        self.rank += ranks.len();
        Some(page)
    }

    /// Appends the next piece to `out` and returns true. Once all pieces have been returned, it
    /// appends nothing and returns false. A piece exceeds `bytes_max` only if it has one element.
    /// It ends before any page that it does not start in.
    pub fn next(&mut self, bytes_max: usize, out: &mut Vec<u8>) -> bool {
        let (start, first, end) = (out.len(), self.rank, self.rank_of_next_page(bytes_max));
        let mut put = |record: &[&[u8]]| {
            let (written, len) = (out.len() - start, total_len(record));
            if written > 0 && written + Head::varint(len as u64).bytes().len() + len > bytes_max {
                return ControlFlow::Break(());
            }
            put_record(record, out);
            self.rank += 1;
            if Some(self.rank) == end { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        _ = match self.large.stream() {
            Some(stream) => stream.visit_records(first, |tag, contents| put(&[&[tag], contents])),
            None => self.large.elements(first..self.large.len()).try_for_each(|element| {
                put(&[element.head().bytes(), element.name(), element.value()])
            }),
        };
        self.large.release_pages();
        out.len() > start
    }

    /// Returns the rank of the first page that starts after the next record, if a piece of
    /// `bytes_max` can reach it.
    fn rank_of_next_page(&self, bytes_max: usize) -> Option<usize> {
        let (tree, mut bytes) = (self.large.pageable().filter(|it| it.has_pages())?, 0);
        let offset = usize::from(self.large.stream().is_some());
        for span in tree.spans(self.backlog_rank(), false) {
            match span {
                _ if span.ranks().start + offset <= self.rank => {}
                Span::Paged(ranks, _) => return Some(ranks.start + offset),
                Span::Resident(..) if bytes > bytes_max => break,
                Span::Resident(_, records) => {
                    bytes += records.map(|it| 1 + it.len()).sum::<usize>()
                }
            }
        }
        None
    }
}
