//! Positions in the ordered collections, lists and sorted sets.

use std::ops::Range;

use crate::command_error::{Checked, CommandError};
use crate::words::{integer, is};

/// One end of a list or a sorted set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// The left end, or the lowest score.
    Front,
    /// The right end, or the highest score.
    Back,
}

impl End {
    /// Parses an option that names the front or the back.
    pub(crate) fn parse(word: &[u8], [front, back]: [&str; 2]) -> Checked<End> {
        match word {
            _ if is(word, front) => Ok(End::Front),
            _ if is(word, back) => Ok(End::Back),
            _ => Err(CommandError::Syntax),
        }
    }

    /// Returns `front` or `back`, whichever belongs to this end.
    #[inline]
    pub(crate) fn pick<T>(self, front: T, back: T) -> T {
        if self == End::Front { front } else { back }
    }

    /// Returns up to `count` of `ranks`, after skipping `offset` of them from this end.
    #[inline]
    pub(crate) fn window(self, ranks: Range<usize>, offset: usize, count: usize) -> Range<usize> {
        let offset = offset.min(ranks.len());
        let count = count.min(ranks.len() - offset);
        let start = match self {
            End::Front => ranks.start + offset,
            End::Back => ranks.end - offset - count,
        };
        start..start + count
    }

    /// Iterates from this end.
    #[inline]
    pub(crate) fn walk<T>(
        self,
        mut items: impl DoubleEndedIterator<Item = T>,
    ) -> impl Iterator<Item = T> {
        std::iter::from_fn(move || match self {
            End::Front => items.next(),
            End::Back => items.next_back(),
        })
    }
}

/// Returns the absolute value of a number, saturated on 32-bit targets.
pub(crate) fn magnitude(number: i64) -> usize {
    usize::try_from(number.unsigned_abs()).unwrap_or(usize::MAX)
}

/// Parses a count of at least `minimum`. Any other word gets the error `message`.
pub(crate) fn count(word: &[u8], minimum: i64, message: &'static str) -> Checked<usize> {
    let count = integer(word).ok().filter(|count| *count >= minimum);
    count.map(magnitude).ok_or(CommandError::Words(message))
}

/// Interprets a count of 0 as no limit.
pub(crate) fn limit(count: usize) -> usize {
    if count == 0 { usize::MAX } else { count }
}

/// Parses the count of `LPOP` or `ZPOPMIN`.
pub(crate) fn pop_count(word: &[u8]) -> Checked<usize> {
    count(word, 0, "ERR value is out of range, must be positive")
}

/// Returns the rank of an index, which counts from the back if it is negative. Returns `None` if
/// it is before the first element.
fn rank(index: i64, len: usize) -> Option<usize> {
    if index < 0 { len.checked_sub(magnitude(index)) } else { Some(magnitude(index)) }
}

/// Returns the rank of the element at an index, if there is one.
pub(crate) fn existing(index: i64, len: usize) -> Option<usize> {
    rank(index, len).filter(|rank| *rank < len)
}

/// Returns the ranks from index `start` to index `stop`, inclusive.
pub(crate) fn between(start: i64, stop: i64, len: usize) -> Range<usize> {
    let end = rank(stop, len).map_or(0, |last| last.saturating_add(1).min(len));
    rank(start, len).unwrap_or(0).min(end)..end
}
