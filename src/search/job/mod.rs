//! Executes a request in short steps, between which the index may change.
//!
//! A job tests the candidates, ranks the matches, and loads the rows of its page. Each of these
//! results belongs to one document, so each step first repeats them for the documents that have
//! changed. A job that is [ready](Progress::Ready) therefore has the answer for the present state.
//! A grouping needs no ranking, and keeps compact `inputs` instead.
//! The [`Output`] needs no index any more, and proceeds in steps too.

mod inputs;
mod output;
mod ranking;

use std::sync::Arc;

use inputs::Inputs;
use kvorum_collections::CollectionRef;
use kvorum_protocol::limits::{DOCUMENT_TESTS_MAX, REPLY_BYTES_MAX};
use kvorum_protocol::resp::encode_bulk;
pub use output::Output;
use ranking::{Rank, Ranking};
use roaring::RoaringBitmap;
use roaring::bitmap::IntoIter;

use crate::content::Content;
use crate::index::Index;
use crate::pipeline::{Row, check_memory};
use crate::query::{Matcher, Scoring};
use crate::request::{Order, Origin, Request};
use crate::schema::Schema;
use crate::value::{SortKey, Value};
use crate::{Result, check_limit};

/// The work of a step in tests, which take about 20 ns each.
const STEP_WORK: usize = 4096;

/// The further work of a step for changed documents. It is large, so that a job outpaces writes.
const CATCH_UP_WORK: usize = 64 * STEP_WORK;

/// A job fails if changes arrive this many times in a row before it has tested the earlier ones.
const OVERRUNS_MAX: usize = 1024;

/// The work of keeping a match, and of finding a document in the store.
const HIT_WORK: usize = 24;

/// The candidates that are taken at once, and the documents that are fetched at once.
const BATCH_DOCUMENTS: usize = 1024;
const FETCHED_DOCUMENTS: usize = 32;

/// The fewest matches that are kept beyond the page, in case some of the page are removed.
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
    /// Replaces the ranking if the order of the matches does not matter.
    inputs: Option<Inputs>,
    spare_hits: usize,
    /// The rankings and the inputs of earlier attempts, which are freed in steps.
    abandoned: Vec<Ranking>,
    abandoned_inputs: Vec<Inputs>,
    work: usize,
}

/// The progress through the documents.
#[derive(Default)]
struct Scan {
    /// The documents to test, and later those to load.
    candidates: Option<IntoIter>,
    /// The next ones of those, from the end.
    batch: Vec<u32>,
    is_loading: bool,
    /// The documents that have changed since the start, and those of them that await their test.
    changed: RoaringBitmap,
    untested: RoaringBitmap,
    overruns: usize,
    matches: RoaringBitmap,
}

impl Job {
    /// Parses a command for an index.
    ///
    /// # Errors
    /// The command is invalid.
    pub fn new(words: &[&[u8]], index: &Index) -> Result<Job> {
        let request = Request::parse(words, index.schema())?;
        let (schema, scoring) = (Arc::clone(index.schema()), Scoring::new(request.scorer, index));
        Ok(Job {
            inputs: request.is_unordered().then(Inputs::default),
            spare_hits: SPARE_HITS + request.page.end / 16,
            request,
            schema,
            scoring,
            change_count: 0,
            scan: Scan::default(),
            ranking: Ranking::default(),
            abandoned: Vec::new(),
            abandoned_inputs: Vec::new(),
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
            + self.abandoned.iter().map(|it| it.bytes).sum::<usize>()
            + self.inputs.iter().chain(&self.abandoned_inputs).map(Inputs::bytes).sum::<usize>()
    }

    /// Takes a step. The index must be up to date with the source.
    ///
    /// # Errors
    /// A limit is exceeded.
    pub fn step(&mut self, index: &Index, source: &dyn Source) -> Result<Progress> {
        self.withdraw_changed(index)?;
        if !self.catch_up(index, source)? {
            return Ok(Progress::Running);
        }
        self.work = 0;
        while self.work < STEP_WORK {
            if !self.abandoned.is_empty() {
                self.abandoned.pop_if(|ranking| ranking.pop().is_none());
                self.work += HIT_WORK;
                continue;
            }
            if !self.abandoned_inputs.is_empty() {
                let (width, mut none) = (self.request.columns.0.len(), RoaringBitmap::new());
                self.abandoned_inputs.pop_if(|inputs| inputs.pop(width, &mut none).is_none());
                self.work += 1 + width;
                continue;
            }
            if self.scan.batch.is_empty() && !self.next_batch(index) {
                return Ok(Progress::Ready);
            }
            if !self.fetch(index, source) {
                return Ok(Progress::Waiting);
            }
            let end = self.scan.batch.len().saturating_sub(FETCHED_DOCUMENTS);
            index.prefetch(&self.scan.batch[end..]);
            while self.work < STEP_WORK
                && self.scan.batch.len() > end
                && let Some(id) = self.scan.batch.pop()
            {
                self.work += 1;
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
        let inputs = (self.inputs.unwrap_or_default(), self.scan.matches);
        Output::new(self.request, self.ranking, inputs, total)
    }

    fn start(&mut self, index: &Index) {
        self.scoring = Scoring::new(self.request.scorer, index);
        self.request.query.bind(index, Some(&self.scoring));
        let candidates = Some(self.request.query.candidates(index).into_iter());
        (self.scan, self.change_count) =
            (Scan { candidates, ..Scan::default() }, index.change_count);
        let empty = Ranking::new(&self.request.page, self.spare_hits);
        let former = std::mem::replace(&mut self.ranking, empty);
        self.abandoned.extend((former.bytes > 0).then_some(former));
        let former = self.inputs.as_mut().map(std::mem::take);
        self.abandoned_inputs.extend(former.filter(|it| it.bytes() > 0));
    }

    /// Forgets the results for the documents that have changed since the last step.
    fn withdraw_changed(&mut self, index: &Index) -> Result {
        let scan = &mut self.scan;
        match scan.candidates.as_ref().and_then(|_| index.changed_since(self.change_count)) {
            None => self.start(index),
            Some(changed) if changed.is_empty() => {}
            Some(_) if scan.overruns == OVERRUNS_MAX => {
                fail!("ERR the documents change faster than the query can test them; simplify it")
            }
            Some(changed) => {
                (self.change_count, scan.overruns) = (index.change_count, scan.overruns + 1);
                self.request.query.bind(index, None);
                changed.iter().for_each(|id| self.ranking.withdraw(id));
                scan.matches -= &changed;
                scan.changed |= &changed;
                scan.untested |= changed;
            }
        }
        Ok(())
    }

    /// Tests the changed documents, and loads those that have entered the page late. It blocks for
    /// cold values, or writes could keep the job from ending. Returns whether none remains.
    fn catch_up(&mut self, index: &Index, source: &dyn Source) -> Result<bool> {
        let pop = |ids: &mut RoaringBitmap| ids.max().filter(|id| ids.remove(*id));
        self.work = 0;
        while self.work < CATCH_UP_WORK {
            self.work += 1;
            if let Some(id) = pop(&mut self.scan.untested) {
                self.test(id, index, source)?;
            } else if self.scan.is_loading
                && let Some(id) = pop(&mut self.ranking.entered)
            {
                self.load(id, index, source)?;
            } else {
                self.scan.overruns = 0;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns false if the job is ready.
    fn next_batch(&mut self, index: &Index) -> bool {
        let scan = &mut self.scan;
        scan.batch.extend(scan.candidates.iter_mut().flatten().take(BATCH_DOCUMENTS));
        if !scan.batch.is_empty() {
            // Ids tend to follow the age, and good matches at the start save insertions.
            (!self.request.order.is_newest_first).then(|| scan.batch.reverse());
        } else if self.ranking.has_gap() {
            self.spare_hits = self.spare_hits.saturating_mul(16);
            self.start(index);
        } else if scan.is_loading {
            return false;
        } else {
            scan.is_loading = true;
            scan.candidates = Some(std::mem::take(&mut self.ranking.entered).into_iter());
        }
        true
    }

    fn needs_content(&self, is_loading: bool) -> bool {
        let Request { query, order, columns, loads_all, .. } = &self.request;
        let of_row = || *loads_all || columns.0.iter().any(|column| column.origin.needs_content());
        match is_loading {
            true => of_row(),
            false if self.inputs.is_some() => query.has_phrases || of_row(),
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
            Matcher { query, scoring: &self.scoring, index, document, content, work: 1 };
        if let Some(inputs) = &mut self.inputs {
            if let Some(score) = matcher.score() {
                let (row, bytes) = row_of(&self.request, &mut matcher, score)?;
                self.scan.matches.insert(id);
                self.work += HIT_WORK + bytes / 32;
                inputs.push(id, row);
                check_memory(inputs.bytes())?;
            }
        } else if let Some(score) = matcher.score()
            && let value = origin.value(&mut matcher, score)?
            && (value.exists() || query.nearest.is_none())
        {
            self.scan.matches.insert(id);
            self.work += (value.bytes() + document.key.len()) / 128;
            let (key, age) = (
                SortKey { value, is_descending: *is_descending },
                (document.version, document.key[..].into()),
            );
            if self.ranking.offer(id, Rank { key, age, is_newest_first: *is_newest_first }, score) {
                self.work += HIT_WORK;
                check_memory(self.ranking.bytes)?;
            }
        }
        self.work += work_of(&matcher)?;
        Ok(())
    }

    fn load(&mut self, id: u32, index: &Index, source: &dyn Source) -> Result {
        let needs_content = self.needs_content(true);
        let Some(hit) = self.ranking.hits.get_mut(&id).filter(|hit| hit.row.is_none()) else {
            return Ok(());
        };
        let (Request { query, columns, loads_all, layout, .. }, document) =
            (&self.request, &index.documents[id]);
        let content = needs_content.then(|| source.get(&document.key)).flatten().map(Content::new);
        let mut matcher =
            Matcher { query, scoring: &self.scoring, index, document, content, work: HIT_WORK };
        let (mut row, mut bytes) = row_of(&self.request, &mut matcher, hit.score)?;
        if let Some(content) = matcher.content.as_ref().filter(|_| *loads_all) {
            let fields =
                content.value.hash().unwrap_or_default().iter().map(|it| (it.name, it.value));
            for (name, value) in fields.chain(content.json().map(|json| (&b"$"[..], json.text()))) {
                // The field of `SORTBY` keeps its text, because a number has only 12 digits.
                let takes_text = |at: usize| match columns.0[at].origin {
                    Origin::Number(_) if layout.key.is_some() => true,
                    _ => row.values[at] == Value::Missing,
                };
                match columns.position(name) {
                    Some(at) if takes_text(at) => {
                        (row.values[at], bytes) = (value.to_vec().into(), bytes + value.len())
                    }
                    Some(_) => {}
                    None => {
                        row.rest.0 += 1;
                        [name, value].into_iter().for_each(|it| encode_bulk(&mut row.rest.1, it));
                    }
                }
                matcher.work += columns.0.len() / 8;
                work_of(&matcher).and_then(|_| check_reply(bytes + row.rest.1.len()))?;
            }
        }
        self.work += work_of(&matcher)? + row.bytes() / 32;
        self.ranking.bytes += hit.row.insert(row).bytes();
        check_memory(self.ranking.bytes)
    }
}

/// Returns the columns of a document, and their size.
fn row_of(request: &Request, matcher: &mut Matcher<'_>, score: f64) -> Result<(Row, usize)> {
    let (mut row, mut bytes) = (Row::default(), 0);
    row.values.reserve_exact(request.columns.0.len());
    for column in &request.columns.0 {
        let value = column.origin.value(matcher, score)?;
        bytes += value.bytes();
        row.values.push(check_reply(bytes).map(|()| value.into_owned())?);
    }
    Ok((row, bytes))
}

/// Also limits each row, which is copied in one step. A reply is encoded for both versions of RESP.
fn check_reply(bytes: usize) -> Result {
    check_limit("bytes of a reply; request fewer results or fields", bytes, REPLY_BYTES_MAX / 4)
}

#[inline]
fn work_of(matcher: &Matcher<'_>) -> Result<usize> {
    check_limit("tests of one document", matcher.work, DOCUMENT_TESTS_MAX)?;
    Ok(matcher.work + matcher.content.as_ref().map_or(0, |it| HIT_WORK + it.work.done() / 16))
}
