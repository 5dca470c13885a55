//! The best matches so far, from which any one can be withdrawn.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::pipeline::Row;
use crate::value::SortKey;

/// The memory of a hit beyond its rank and its row.
const HIT_BYTES: usize = 256;

#[derive(PartialEq, Eq)]
pub(super) struct Rank<'a> {
    pub key: SortKey<'a>,
    /// The version and the name of the document.
    pub age: (u64, Cow<'a, [u8]>),
    pub is_newest_first: bool,
}

impl Ord for Rank<'_> {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        let (one, two) = if self.is_newest_first { (other, self) } else { (self, other) };
        self.key.cmp(&other.key).then_with(|| one.age.cmp(&two.age))
    }
}

impl PartialOrd for Rank<'_> {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

pub(super) struct Hit {
    rank: Arc<Rank<'static>>,
    pub score: f64,
    pub row: Option<Row>,
}

impl Hit {
    fn bytes(&self) -> usize {
        HIT_BYTES
            + self.rank.age.1.len()
            + self.rank.key.value.bytes()
            + self.row.as_ref().map_or(0, Row::bytes)
    }
}

/// It has exactly the offered documents that rank before `cutoff`, less the withdrawn ones.
#[derive(Default)]
pub(super) struct Ranking {
    pub len_max: usize,
    pub order: BTreeMap<Arc<Rank<'static>>, u32>,
    pub hits: BTreeMap<u32, Hit>,
    /// The best rank that was dropped.
    pub cutoff: Option<Arc<Rank<'static>>>,
    pub bytes: usize,
}

impl Ranking {
    /// Returns whether the document is good enough to be kept.
    #[inline]
    pub fn offer(&mut self, id: u32, rank: Rank<'_>, score: f64) -> bool {
        let is_kept = self.cutoff.as_ref().is_none_or(|cutoff| rank < **cutoff);
        is_kept.then(|| self.insert(id, rank, score)).is_some()
    }

    fn insert(&mut self, id: u32, Rank { key, age, is_newest_first }: Rank<'_>, score: f64) {
        let key = SortKey { value: key.value.into_owned(), is_descending: key.is_descending };
        let rank = Arc::new(Rank { key, age: (age.0, age.1.into_owned().into()), is_newest_first });
        self.order.insert(Arc::clone(&rank), id);
        self.bytes += self.hits.entry(id).or_insert(Hit { rank, score, row: None }).bytes();
        if self.order.len() > self.len_max
            && let Some((rank, last)) = self.order.pop_last()
        {
            self.bytes -= self.hits.remove(&last).map_or(0, |hit| hit.bytes());
            self.cutoff = Some(rank);
        }
    }

    /// Returns whether it had the document.
    pub fn withdraw(&mut self, id: u32) -> bool {
        let Some(hit) = self.hits.remove(&id) else { return false };
        self.bytes -= hit.bytes();
        self.order.remove(&hit.rank).is_some()
    }
}
