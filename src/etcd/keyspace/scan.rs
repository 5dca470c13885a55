//! Reads a range at a fixed revision in slices, between which entries may be applied.
//!
//! A range in key order is returned as it is visited. Any other order first ranks all keys, keeping
//! only as many as the limit allows, and then returns those.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};

use super::index::Key;
use super::records::ChangeId;
use super::txn::Budget;
use super::view::signed;
use super::{Change, View};
use crate::check::{self, require};
use crate::limits::{RANGE_BYTES_MAX, SLICE_BYTES_SOFT, SLICE_KEYS_MAX};
use crate::messages::{
    KeyValue, RangeRequest, RangeResponse, ResponseHeader, SortOrder, SortTarget,
};
use crate::{Error, KeyRange};

const BUDGET: Budget = Budget { bytes: RANGE_BYTES_MAX, keys: usize::MAX };

/// The value to sort by, as a number or as bytes, and a number that breaks ties.
type Rank = (i64, Box<[u8]>, usize);

/// A Range in progress.
#[derive(Debug)]
pub struct Scan {
    request: RangeRequest,
    revision: i64,
    /// The fields of the last slice.
    summary: RangeResponse,
    budget: Budget,
    /// The key at which the next slice starts; `None` before the first one.
    resume: Option<Key>,
    is_visited: bool,
    /// The number of keys that have passed the filters.
    matches: usize,
    ranked: BTreeMap<Rank, ChangeId>,
}

/// The keys of one slice, and the work that it has taken.
#[derive(Default)]
struct Slice {
    kvs: Vec<KeyValue>,
    keys: usize,
    bytes: usize,
}

impl Slice {
    fn is_full(&self) -> bool {
        self.keys >= SLICE_KEYS_MAX || self.bytes >= SLICE_BYTES_SOFT
    }
}

impl Scan {
    /// Validates a request and fixes its revision.
    ///
    /// # Errors
    /// The request is invalid, or its revision cannot be read.
    pub fn new(view: View<'_>, request: RangeRequest) -> Result<Scan, Error> {
        check::range(&request)?;
        view.require_complete()?;
        Scan::with_budget(view, request, BUDGET)
    }

    /// Returns a scan of the same keys at the same revision, without a limit on their size.
    #[must_use]
    pub fn again(&self) -> Scan {
        Scan {
            is_visited: self.request.count_only,
            request: self.request.clone(),
            revision: self.revision,
            summary: RangeResponse { header: ResponseHeader::at(0), ..RangeResponse::default() },
            budget: Budget { bytes: usize::MAX, ..BUDGET },
            resume: None,
            matches: 0,
            ranked: BTreeMap::new(),
        }
    }

    /// Returns the revision that it reads.
    #[must_use]
    pub fn revision(&self) -> i64 {
        self.revision
    }

    fn with_budget(view: View<'_>, request: RangeRequest, budget: Budget) -> Result<Scan, Error> {
        let revision = if request.revision > 0 { request.revision } else { view.revision() };
        require(revision <= view.revision(), Error::FutureRevision)?;
        require(revision >= view.compacted(), Error::Compacted)?;
        let range = KeyRange::new(&request.key, &request.range_end);
        let count = signed(view.keyspace.index.count(range, revision));
        Ok(Scan {
            is_visited: request.count_only,
            request,
            revision,
            summary: RangeResponse { header: view.header(), count, ..RangeResponse::default() },
            budget,
            resume: None,
            matches: 0,
            ranked: BTreeMap::new(),
        })
    }

    /// Reads a range at once, within the budget of a transaction.
    pub(super) fn within(
        view: View<'_>,
        request: &RangeRequest,
        budget: &mut Budget,
    ) -> Result<RangeResponse, Error> {
        let mut scan = Scan::with_budget(view, request.clone(), *budget)?;
        if scan.revision < view.revision() {
            // Reading a past revision may visit every key with a history. Revision -1 skips none,
            // so the charge does not depend on the shape of the tree.
            let range = KeyRange::new(&request.key, &request.range_end);
            let flow = view.keyspace.index.visit(range, -1, false, &mut |_, _| {
                scan.budget.spend(1, 0).map_or_else(ControlFlow::Break, ControlFlow::Continue)
            });
            flow.break_value().map_or(Ok(()), Err)?;
        }
        let response = scan.finish(view)?;
        *budget = scan.budget;
        Ok(response)
    }

    pub(super) fn finish(&mut self, view: View<'_>) -> Result<RangeResponse, Error> {
        let mut response = self.next(view)?;
        while !self.is_done() {
            let mut kvs = response.kvs;
            response = self.next(view)?;
            kvs.append(&mut response.kvs);
            response.kvs = kvs;
        }
        Ok(response)
    }

    /// Whether [`next`](Scan::next) has returned the last slice.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.summary.header.is_none()
    }

    /// Returns the next slice. Only the last one has fields other than `kvs`, so the concatenated
    /// encodings of all slices are the encoding of the whole response.
    ///
    /// # Errors
    /// The revision is compacted and not [retained](super::Keyspace::retain), or the response is
    /// too large.
    pub fn next(&mut self, view: View<'_>) -> Result<RangeResponse, Error> {
        require(self.revision >= view.oldest(), Error::Compacted)?;
        let mut slice = Slice::default();
        if !self.is_visited {
            self.visit(view, &mut slice)?;
        }
        while self.is_visited
            && !slice.is_full()
            && let Some(id) = self.pop_ranked(self.is_descending())
        {
            slice.keys += 1;
            self.emit(view.find(id).expect("the revision is retained"), &mut slice)?;
        }
        let is_last = self.is_visited && self.ranked.is_empty();
        let rest = if is_last { std::mem::take(&mut self.summary) } else { Default::default() };
        Ok(RangeResponse { kvs: slice.kvs, ..rest })
    }

    fn is_descending(&self) -> bool {
        self.request.sort_order() == SortOrder::Descend
    }

    /// Visits keys until the slice is full or the result is known.
    fn visit(&mut self, view: View<'_>, slice: &mut Slice) -> Result<(), Error> {
        let (key, range_end) = (self.request.key.clone(), self.request.range_end.clone());
        let (mut range, resume) = (KeyRange::new(&key, &range_end), self.resume.take());
        let is_backwards = self.is_descending() && self.request.sort_target() == SortTarget::Key;
        match &resume {
            Some(resume) if is_backwards => range.end = Bound::Included(resume),
            Some(resume) => range.start = resume,
            None => {}
        }
        let flow = view.visit_values(range, self.revision, is_backwards, &mut |key, id| {
            if slice.is_full() {
                self.resume = Some(key.clone());
                return ControlFlow::Break(Ok(false));
            }
            slice.keys += 1;
            let Some(id) = id else { return ControlFlow::Continue(()) };
            match self.take(view.find(id).expect("the revision is retained"), slice) {
                Ok(true) => ControlFlow::Continue(()),
                ended => ControlFlow::Break(ended),
            }
        });
        self.is_visited = self.resume.is_none();
        flow.break_value().transpose().map(drop)
    }

    /// Filters a key, and emits or ranks it. Returns false if no later key matters.
    fn take(&mut self, change: Change<'_>, slice: &mut Slice) -> Result<bool, Error> {
        self.budget.spend(1, 0)?;
        if !self.passes_filters(&change) {
            return Ok(true);
        }
        self.matches += 1;
        self.summary.more = (1..signed(self.matches)).contains(&self.request.limit);
        let (number, bytes) = match self.request.sort_target() {
            SortTarget::Key if self.summary.more => return Ok(false),
            SortTarget::Key => return self.emit(change, slice).map(|()| true),
            SortTarget::Version => (change.version, &[][..]),
            SortTarget::Create => (change.create_revision, &[][..]),
            SortTarget::Mod => (change.id.revision, &[][..]),
            SortTarget::Value => (0, change.value),
        };
        // The bytes are refunded, so the work of copying them counts as keys.
        self.budget.spend(bytes.len() / 256, size_of::<Rank>() + bytes.len())?;
        slice.bytes += bytes.len();
        // Ties are in key order in both directions.
        let tie = if self.is_descending() { usize::MAX - self.matches } else { self.matches };
        self.ranked.insert((number, bytes.into(), tie), change.id);
        if self.summary.more {
            self.pop_ranked(!self.is_descending());
        }
        Ok(true)
    }

    fn passes_filters(&self, change: &Change<'_>) -> bool {
        let is_within = |revision, min, max| revision >= min && (max == 0 || revision <= max);
        let RangeRequest { min_mod_revision, max_mod_revision, .. } = self.request;
        let RangeRequest { min_create_revision, max_create_revision, .. } = self.request;
        is_within(change.id.revision, min_mod_revision, max_mod_revision)
            && is_within(change.create_revision, min_create_revision, max_create_revision)
    }

    /// Removes the highest or the lowest ranked key.
    fn pop_ranked(&mut self, highest: bool) -> Option<ChangeId> {
        let ((_, bytes, _), id) =
            if highest { self.ranked.pop_last() } else { self.ranked.pop_first() }?;
        self.budget.bytes += size_of::<Rank>() + bytes.len();
        Some(id)
    }

    fn emit(&mut self, mut change: Change<'_>, slice: &mut Slice) -> Result<(), Error> {
        if self.request.keys_only {
            change.value = &[];
        }
        self.budget.spend(0, change.bytes())?;
        slice.bytes += change.bytes();
        slice.kvs.push(change.to_key_value());
        Ok(())
    }
}
