//! Sorted sets, ordered by score and then by member. The scores -0 and 0 are equal in that order,
//! but each is returned as it was stored.

use std::ops::Range;

use crate::element::decode_scored;
use crate::tree::bisect;
use crate::{Collection, CollectionRef, Element, Kind, Located, packed};

/// A read-only sorted set. The default is empty.
#[derive(Clone, Copy, Debug)]
pub struct SortedSet<'a>(pub(crate) CollectionRef<'a>);

impl Default for SortedSet<'_> {
    fn default() -> Self {
        Self(CollectionRef::Packed(Kind::SortedSet, &[]))
    }
}

impl<'a> From<SortedSet<'a>> for CollectionRef<'a> {
    fn from(view: SortedSet<'a>) -> Self {
        view.0
    }
}

impl<'a> SortedSet<'a> {
    /// Returns the number of members.
    pub fn len(self) -> usize {
        self.0.len()
    }

    /// Returns whether there are no members.
    pub fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    /// Returns the score of a member.
    pub fn score(self, member: &[u8]) -> Option<f64> {
        Some(decode_scored(self.0.find(member)?).1)
    }

    /// Returns the argument for [`SortedSetMut::insert_located`], and the score of the member.
    #[inline]
    pub fn locate(self, member: &[u8]) -> (Located<'_>, Option<f64>) {
        let (member, record) = self.0.locate(member);
        (member, record.map(|record| decode_scored(record).1))
    }

    /// Returns the number of members that precede `member`, if it exists.
    pub fn rank(self, member: &[u8]) -> Option<usize> {
        match self.0 {
            CollectionRef::Packed(kind, bytes) => {
                let (at, record) = packed::find(kind, bytes, member);
                record.map(|_| at.index)
            }
            CollectionRef::Large(large) => Some(large.rank(member, self.score(member)?)),
        }
    }

    /// Returns the member at `rank` and its score.
    pub fn nth(self, rank: usize) -> (&'a [u8], f64) {
        self.0.nth(rank).map(scored).unwrap_or_default()
    }

    /// Returns the members at `ranks` and their scores.
    pub fn range(
        self,
        ranks: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = (&'a [u8], f64)> + ExactSizeIterator + Clone {
        self.0.range(ranks).map(scored)
    }

    /// Returns the number of members with a score below `score`, or also equal to it if `or_equal`.
    /// It descends the tree once, whereas [`Self::partition_point`] does so for every probe.
    pub fn count_below(self, score: f64, or_equal: bool) -> usize {
        let is_below = |other: f64| other < score || or_equal && other == score;
        match self.0 {
            CollectionRef::Packed(..) => self.partition_point(|_, other| is_below(other)),
            CollectionRef::Large(large) => large.count_scores(is_below),
        }
    }

    /// Returns the rank of the first member that `is_before` rejects, by binary search.
    ///
    /// The predicate must accept a prefix of the members and reject the rest. Otherwise the result
    /// is arbitrary, but the same on every node of a cluster.
    pub fn partition_point(self, mut is_before: impl FnMut(&[u8], f64) -> bool) -> usize {
        // Searching node by node would be faster, but the members that it probes depend on the
        // shape of the tree. A lexicographical range over unequal scores would expose that.
        bisect(0..self.len(), |rank| {
            let (member, score) = self.nth(rank);
            is_before(member, score)
        })
    }

    /// Visits a page of members and their scores, like [`Hash::scan`](crate::Hash::scan).
    pub fn scan(self, cursor: u64, count: usize, mut visit: impl FnMut(&'a [u8], f64)) -> u64 {
        self.0.scan(cursor, count, |element| {
            let (member, score) = scored(element);
            visit(member, score);
        })
    }
}

/// A mutable sorted set.
#[derive(Debug)]
pub struct SortedSetMut<'a>(pub(crate) &'a mut Collection);

impl SortedSetMut<'_> {
    /// Returns the sorted set for reading.
    pub fn view(&self) -> SortedSet<'_> {
        SortedSet(Collection::as_ref(self.0))
    }

    /// Sets the score of a member, and returns its former score. Callers reject NaN, which has no
    /// place in the order and would be stored as 0.
    pub fn insert(&mut self, member: &[u8], score: f64) -> Option<f64> {
        self.insert_located(Located::new(member), score)
    }

    /// Like [`Self::insert`], for a member that [`SortedSet::locate`] has just returned.
    pub fn insert_located(&mut self, member: Located<'_>, score: f64) -> Option<f64> {
        let score = if score.is_nan() { 0.0 } else { score };
        let element = Element::Scored(member.name, score);
        if let Collection::Packed(kind, bytes) = self.0 {
            let (at, record) = packed::find(*kind, bytes, member.name);
            let former = record.map(|record| decode_scored(record).1);
            if former.is_some() {
                packed::remove(bytes, at.index..at.index + 1);
            }
            // A former member always fits again.
            if packed::add(bytes, element) {
                return former;
            }
        }
        self.0.make_large().put_located(member, element, |former| former?.score())
    }

    /// Removes a member, and returns whether it existed.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        self.0.remove(member)
    }

    /// Removes the members at `ranks`.
    pub fn remove_range(&mut self, ranks: Range<usize>) {
        self.0.remove_range(ranks);
    }
}

fn scored(element: Element<'_>) -> (&[u8], f64) {
    (element.name(), element.score().unwrap_or_default())
}

impl Collection {
    /// Returns the collection as a mutable sorted set. Panics if it has another kind.
    pub fn sorted_set_mut(&mut self) -> SortedSetMut<'_> {
        SortedSetMut(self.expect_kind(Kind::SortedSet))
    }
}

impl<'a> CollectionRef<'a> {
    /// Returns the collection as a sorted set, if it is one.
    pub fn sorted_set(self) -> Option<SortedSet<'a>> {
        (self.kind() == Kind::SortedSet).then_some(SortedSet(self))
    }
}
