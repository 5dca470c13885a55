//! Executes a request in short steps, between which the index may change.
//!
//! A job tests the candidates, ranks the matches, and loads the rows of its page. Each of these
//! results belongs to one document, so each step first repeats them for the documents that have
//! changed. A job that is [ready](Progress::Ready) therefore has the answer for the present state.
//! Its [`Output`] needs no index any more, and proceeds in steps too.

mod output;
mod ranking;

use std::sync::Arc;

use kvorum_collections::CollectionRef;
use kvorum_protocol::limits::DOCUMENT_TESTS_MAX;
use kvorum_protocol::resp::encode_bulk;
pub use output::Output;
use ranking::{Rank, Ranking};
use roaring::RoaringBitmap;
use roaring::bitmap::IntoIter;

use crate::content::Content;
use crate::index::Index;
use crate::pipeline::{Row, check_memory};
use crate::query::{Matcher, Scoring};
use crate::request::{Order, Request};
use crate::schema::Schema;
use crate::value::{SortKey, Value};
use crate::{Result, check_limit};

/// The work of a step in tests, which take about 20 ns each.
const STEP_WORK: usize = 4096;

/// The work of keeping a match, and of finding a document in the store.
const HIT_WORK: usize = 24;

/// The candidates that are taken at once, and the documents that are fetched at once.
const BATCH_DOCUMENTS: usize = 1024;
const FETCHED_DOCUMENTS: usize = 32;

/// The matches that are kept beyond the page, in case some of the page are removed meanwhile.
const SPARE_HITS: usize = 4;

/// The documents of an index, in the state that the index has.
pub trait Source {
    /// Returns the value of a key, and waits for it if it is cold.
    fn get(&self, key: &[u8]) -> Option<CollectionRef<'_>>;

    /// Returns whether the values of some keys are in memory. If not, starts to fetch them.
    fn fetch(&self, keys: &mut dyn Iterator<Item = &[u8]>) -> bool;
}

/// The outcome of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// Another step can follow at once.
    Running,
    /// The next step needs a later turn.
    Waiting,
    /// The job is complete, until the index changes.
    Ready,
}

/// A running `FT.SEARCH` or `FT.AGGREGATE`.
pub struct Job {
    request: Request,
    schema: Arc<Schema>,
    scoring: Scoring,
    /// The number of the index's changes that it has seen.
    change_count: usize,
    scan: Scan,
    ranking: Ranking,
    work: usize,
}

/// The progress through the documents.
#[derive(Default)]
struct Scan {
    candidates: Option<IntoIter>,
    /// The next documents to test or to load, from the end.
    batch: Vec<u32>,
    /// The documents that were tested because they have changed.
    changed: RoaringBitmap,
    matches: RoaringBitmap,
    is_loading: bool,
    /// Whether the ranking has changed since its page was listed.
    is_stale: bool,
}

impl Job {
    /// Parses a command for an index.
    ///
    /// # Errors
    /// The command is invalid.
    pub fn new(words: &[&[u8]], index: &Index) -> Result<Job> {
        let request = Request::parse(words, index.schema())?;
        let (schema, scoring) = (Arc::clone(index.schema()), Scoring::new(request.scorer, index));
        let ranking =
            Ranking { len_max: request.page.end.saturating_add(SPARE_HITS), ..Ranking::default() };
        Ok(Job {
            request,
            schema,
            scoring,
            change_count: 0,
            scan: Scan::default(),
            ranking,
            work: 0,
        })
    }

    /// Whether it was made for this index.
    pub fn is_for(&self, index: &Index) -> bool {
        Arc::ptr_eq(&self.schema, index.schema())
    }

    /// Returns the command's `TIMEOUT`.
    pub fn timeout_ms(&self) -> Option<u64> {
        self.request.timeout_ms
    }

    /// Estimates the memory.
    pub fn bytes(&self) -> usize {
        self.ranking.bytes
    }

    /// Takes a step. The index must be up to date with the source.
    ///
    /// # Errors
    /// A limit is exceeded.
    pub fn step(&mut self, index: &Index, source: &dyn Source) -> Result<Progress> {
        self.absorb_changes(index, source)?;
        self.work = 0;
        while self.work < STEP_WORK {
            if self.scan.batch.is_empty() && !self.next_batch(index, source)? {
                return Ok(Progress::Ready);
            }
            if !self.fetch(index, source) {
                return Ok(Progress::Waiting);
            }
            let end = self.scan.batch.len().saturating_sub(FETCHED_DOCUMENTS);
            while self.work < STEP_WORK
                && self.scan.batch.len() > end
                && let Some(id) = self.scan.batch.pop()
            {
                if self.scan.is_loading {
                    self.load(id, index, source)?;
                } else if !self.scan.changed.contains(id) {
                    self.test(id, index, source)?;
                }
            }
        }
        Ok(Progress::Running)
    }

    /// Ends a job that is ready.
    pub fn finish(self) -> Output {
        let matches = usize::try_from(self.scan.matches.len()).unwrap_or(usize::MAX);
        let total = self.request.query.nearest.map_or(matches, |(_, count)| count.min(matches));
        Output::new(self.request, self.ranking, total)
    }

    fn start(&mut self, index: &Index, len_max: usize) {
        self.scoring = Scoring::new(self.request.scorer, index);
        self.request.query.bind(index, &self.scoring);
        let candidates = Some(self.request.query.candidates(index).into_iter());
        (self.scan, self.change_count) =
            (Scan { candidates, ..Scan::default() }, index.change_count);
        self.ranking = Ranking { len_max, ..Ranking::default() };
    }

    /// This work is not limited, or writes could keep the job from ending. It is proportional to
    /// that of the writes since the last step.
    fn absorb_changes(&mut self, index: &Index, source: &dyn Source) -> Result {
        let changed =
            self.scan.candidates.as_ref().and_then(|_| index.changed_since(self.change_count));
        let Some(changed) = changed else {
            self.start(index, self.ranking.len_max);
            return Ok(());
        };
        if std::mem::replace(&mut self.change_count, index.change_count) != index.change_count {
            self.request.query.bind(index, &self.scoring);
            self.scan.matches -= &changed;
            self.scan.changed |= &changed;
            changed.iter().for_each(|id| self.scan.is_stale |= self.ranking.withdraw(id));
        }
        changed.iter().try_for_each(|id| self.test(id, index, source))
    }

    /// Returns false if the job is ready.
    fn next_batch(&mut self, index: &Index, source: &dyn Source) -> Result<bool> {
        let (scan, ranking, page) = (&mut self.scan, &self.ranking, &self.request.page);
        scan.batch.extend(scan.candidates.iter_mut().flatten().take(BATCH_DOCUMENTS));
        if !scan.batch.is_empty() {
            // Ids tend to follow the age, and good matches at the start save insertions.
            (!self.request.order.is_newest_first).then(|| scan.batch.reverse());
            return Ok(true);
        }
        if !std::mem::take(&mut scan.is_stale) {
            return Ok(false);
        }
        if ranking.cutoff.is_some() && ranking.order.len() < page.end {
            self.start(index, ranking.len_max.saturating_mul(8));
            return Ok(true);
        }
        let ids = ranking.order.values().copied().take(page.end).skip(page.start);
        if !std::mem::replace(&mut scan.is_loading, true) {
            scan.batch.extend(ids);
            return Ok(true);
        }
        // These have entered the page while it was being loaded.
        let late = Vec::from_iter(ids.filter(|id| ranking.hits[id].row.is_none()));
        late.into_iter().try_for_each(|id| self.load(id, index, source)).map(|()| false)
    }

    fn needs_content(&self, is_loading: bool) -> bool {
        let Request { query, order, columns, loads_all, .. } = &self.request;
        match is_loading {
            true => *loads_all || columns.0.iter().any(|column| column.origin.needs_content()),
            false => query.has_phrases || order.origin.needs_content(),
        }
    }

    /// Returns whether the values of the next documents are in memory.
    fn fetch(&self, index: &Index, source: &dyn Source) -> bool {
        let next = self.scan.batch.iter().rev().take(FETCHED_DOCUMENTS);
        !self.needs_content(self.scan.is_loading)
            || source.fetch(&mut next.filter_map(|id| Some(&*index.documents.get(*id)?.key)))
    }

    #[inline]
    fn test(&mut self, id: u32, index: &Index, source: &dyn Source) -> Result {
        let Some(document) = index.documents.get(id) else { return Ok(()) };
        let content = self
            .needs_content(false)
            .then(|| source.get(&document.key))
            .flatten()
            .map(Content::new);
        let Request { query, order: Order { origin, is_descending, is_newest_first }, .. } =
            &self.request;
        let mut matcher =
            Matcher { query, scoring: &self.scoring, index, document, content, work: 2 };
        if let Some(score) = matcher.score()
            && let value = origin.value(&mut matcher, score)?
            && (value.exists() || query.nearest.is_none())
        {
            self.scan.matches.insert(id);
            let (key, age) = (
                SortKey { value, is_descending: *is_descending },
                (document.version, document.key[..].into()),
            );
            if self.ranking.offer(id, Rank { key, age, is_newest_first: *is_newest_first }, score) {
                (self.scan.is_stale, self.work) = (true, self.work + HIT_WORK);
                check_memory(self.ranking.bytes)?;
            }
        }
        self.work += work_of(&matcher)?;
        Ok(())
    }

    fn load(&mut self, id: u32, index: &Index, source: &dyn Source) -> Result {
        let needs_content = self.needs_content(true);
        let Some(hit) = self.ranking.hits.get_mut(&id) else { return Ok(()) };
        let (Request { query, columns, loads_all, .. }, document) =
            (&self.request, &index.documents[id]);
        let content = needs_content.then(|| source.get(&document.key)).flatten().map(Content::new);
        let mut matcher =
            Matcher { query, scoring: &self.scoring, index, document, content, work: HIT_WORK };
        let (mut row, mut bytes) = (Row::default(), self.ranking.bytes);
        row.values.reserve_exact(columns.0.len());
        for column in &columns.0 {
            let value = column.origin.value(&mut matcher, hit.score)?;
            bytes += value.bytes();
            row.values.push(check_memory(bytes).map(|()| value.into_owned())?);
        }
        if let Some(content) = matcher.content.as_ref().filter(|_| *loads_all) {
            let fields =
                content.value.hash().unwrap_or_default().iter().map(|it| (it.name, it.value));
            for (name, value) in fields.chain(content.json().map(|json| (&b"$"[..], json.text()))) {
                match columns.position(name).map(|at| &mut row.values[at]) {
                    Some(column @ Value::Missing) => *column = value.to_vec().into(),
                    Some(_) => {}
                    None => {
                        row.rest.0 += 1;
                        [name, value].into_iter().for_each(|it| encode_bulk(&mut row.rest.1, it));
                    }
                }
                check_memory(bytes + row.rest.1.len())?;
            }
        }
        self.work += work_of(&matcher)? + row.bytes() / 32;
        self.ranking.bytes += hit.row.insert(row).bytes();
        Ok(())
    }
}

#[inline]
fn work_of(matcher: &Matcher<'_>) -> Result<usize> {
    check_limit("tests of one document", matcher.work, DOCUMENT_TESTS_MAX)?;
    Ok(matcher.work + matcher.content.as_ref().map_or(0, |it| HIT_WORK + it.work.done() / 16))
}
