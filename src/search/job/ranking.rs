//! The best matches so far, from which any one can be withdrawn.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use roaring::RoaringBitmap;

use crate::pipeline::Row;
use crate::value::SortKey;

/// The memory of a hit beyond its rank and its row.
const HIT_BYTES: usize = 256;

/// The section of a ranking that becomes rows.
const PAGE: usize = 1;

#[derive(PartialEq, Eq)]
pub(super) struct Rank<'a> {
    /// The keys of a sorting in the pipeline, which come first.
    pub sorted_by: Vec<SortKey<'static>>,
    pub key: SortKey<'a>,
    /// The version of the document, the length of its name if that counts, and the name.
    pub age: (u64, usize, Cow<'a, [u8]>),
    pub is_newest_first: bool,
}

impl Ord for Rank<'_> {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        let (one, two) = if self.is_newest_first { (other, self) } else { (self, other) };
        let by_keys = self.sorted_by.cmp(&other.sorted_by).then_with(|| self.key.cmp(&other.key));
        by_keys.then_with(|| one.age.cmp(&two.age))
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
            + self.rank.age.2.len()
            + self.rank.key.value.bytes()
            + self.rank.sorted_by.iter().map(|key| key.value.bytes()).sum::<usize>()
            + self.row.as_ref().map_or(0, Row::bytes)
    }
}

/// It has exactly the offered documents that rank before `cutoff`, less the withdrawn ones.
#[derive(Default)]
pub(super) struct Ranking {
    /// The hits before the page, in it and after it. A section is full if a later one has any.
    sections: [BTreeMap<Arc<Rank<'static>>, u32>; 3],
    capacities: [usize; 3],
    pub hits: BTreeMap<u32, Hit>,
    /// The hits that have entered the page, until the job takes them to load their rows.
    pub entered: RoaringBitmap,
    /// The best rank that was dropped.
    cutoff: Option<Arc<Rank<'static>>>,
    pub bytes: usize,
}

impl Ranking {
    /// It keeps `spare` hits after the page, which replace withdrawn ones.
    pub fn new(page: &Range<usize>, spare: usize) -> Ranking {
        Ranking { capacities: [page.start, page.len(), spare], ..Ranking::default() }
    }

    /// Whether a dropped document may belong in the page.
    pub fn has_gap(&self) -> bool {
        self.cutoff.is_some() && self.sections[PAGE].len() < self.capacities[PAGE]
    }

    /// Whether a document is good enough to be kept.
    #[inline]
    pub fn takes(&self, rank: &Rank<'_>) -> bool {
        self.cutoff.as_ref().is_none_or(|cutoff| *rank < **cutoff)
    }

    /// Returns the number by which the last hit of a full page is ranked.
    pub fn last_number(&self) -> Option<f64> {
        let page = Some(&self.sections[PAGE]).filter(|it| it.len() == self.capacities[PAGE])?;
        page.last_key_value()?.0.key.value.number()
    }

    /// Adds a document that it [takes](Ranking::takes).
    pub fn insert(&mut self, id: u32, rank: Rank<'_>, score: f64) {
        let Rank { sorted_by, key, age, is_newest_first } = rank;
        let key = SortKey { value: key.value.into_owned(), is_descending: key.is_descending };
        let age = (age.0, age.1, age.2.into_owned().into());
        let rank = Arc::new(Rank { sorted_by, key, age, is_newest_first });
        let mut moved = (Arc::clone(&rank), id);
        self.bytes += self.hits.entry(id).or_insert(Hit { rank, score, row: None }).bytes();
        for at in 0..self.sections.len() {
            let section = &mut self.sections[at];
            if section.len() < self.capacities[at] {
                return self.enter(at, moved);
            }
            if let Some(last) = section.last_entry().filter(|last| moved.0 < *last.key()) {
                let better = std::mem::replace(&mut moved, last.remove_entry());
                self.entered.remove(moved.1);
                self.enter(at, better);
            }
        }
        self.remove(moved.1);
        self.cutoff = Some(moved.0);
    }

    fn enter(&mut self, section: usize, (rank, id): (Arc<Rank<'static>>, u32)) {
        self.sections[section].insert(rank, id);
        if section == PAGE {
            self.entered.insert(id);
        }
    }

    fn remove(&mut self, id: u32) -> Option<Hit> {
        self.hits.remove(&id).inspect(|hit| self.bytes -= hit.bytes())
    }

    /// Removes a document if it has it.
    pub fn withdraw(&mut self, id: u32) {
        let Some(hit) = self.remove(id) else { return };
        self.entered.remove(id);
        for at in 0..self.sections.len() {
            self.sections[at].remove(&hit.rank);
            if self.sections[at].len() < self.capacities[at]
                && let Some(next) = self.sections[at + 1..].iter_mut().find_map(BTreeMap::pop_first)
            {
                self.enter(at, next);
            }
        }
    }

    /// Removes the best hit of a ranking that has ended. Returns its row if it is in the page.
    pub fn pop(&mut self) -> Option<Option<Row>> {
        let section = self.sections.iter().position(|it| !it.is_empty())?;
        let (_, id) = self.sections[section].pop_first()?;
        Some(self.remove(id)?.row.filter(|_| section == PAGE))
    }
}
