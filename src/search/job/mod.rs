//! Executes a request in short steps, between which the index may change.
//!
//! A job tests the candidates, ranks the matches, and loads the rows of its page. Each of these
//! results belongs to one document, so each step first repeats them for the documents that have
//! changed. A job that is [ready](Progress::Ready) therefore has the answer for the present state.
//! A grouping needs no ranking, and adds each match to its group. If such a match changes, the job
//! starts again, and keeps compact `inputs` instead.
//! The [`Output`] needs no index any more, and proceeds in steps too.

mod cursor;
mod inputs;
mod output;
mod ranking;

use std::collections::BTreeSet;
use std::sync::Arc;

pub use cursor::{Cursor, CursorCommand};
use inputs::Inputs;
use kvorum_collections::CollectionRef;
use kvorum_protocol::limits::{DOCUMENT_TESTS_MAX, QUERY_BYTES_MAX, REPLY_BYTES_MAX};
use kvorum_protocol::resp::{Version, encode_bulk};
pub use output::Output;
use ranking::{Rank, Ranking};
use roaring::RoaringBitmap;
use roaring::bitmap::IntoIter;

use crate::codes::Shortlist;
use crate::content::Content;
use crate::index::Index;
use crate::pipeline::{Row, check_memory};
use crate::query::{Mask, Matcher, Node, Plan, Scoring};
use crate::request::{Columns, Order, Origin, Request, Selection};
use crate::schema::{Field, Schema};
use crate::value::{SortKey, Value};
use crate::words::{is_in_word, property, unescape};
use crate::{Dialect, Result, check_limit};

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

/// The documents of a shortlist that are tested at once. More would often be needless.
const SHORTLISTED_DOCUMENTS: usize = 16;

/// The fewest matches that are kept beyond the page, in case some of the page are removed.
const SPARE_HITS: usize = 4;

/// A search of a smaller index waits until all documents have the fields of an `FT.ALTER`.
const FORMER_SCHEMA_BYTES_MIN: usize = 1 << 20;

/// The documents of an index.
pub trait Source {
    /// Returns the value of a key, and waits for it if it is cold. Returns `None` if the key has
    /// changed, so that the index will put or remove its document.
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

/// A running search command.
pub struct Job {
    request: Request,
    /// The vector search of `FT.HYBRID`.
    second: Option<Box<Job>>,
    /// Whether the index lacks the vectors of a probe, so that distances need the documents.
    reads_vectors: bool,
    schema: Arc<Schema>,
    /// Whether it uses only the fields that the index had before an `FT.ALTER`.
    has_former_schema: bool,
    scoring: Scoring,
    /// The number of the index's changes that it has seen.
    change_count: usize,
    scan: Scan,
    ranking: Ranking,
    /// The rows of a grouping whose matches change.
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
    is_started: bool,
    /// The search for the candidates, until it has ended, and the memory of its results.
    plan: Option<Plan>,
    plan_bytes: usize,
    /// The candidates of a vector search with codes, instead of the next field.
    shortlist: Option<Shortlist>,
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
    pub fn new(words: &[&[u8]], index: &Index, dialect: Dialect) -> Result<Job> {
        check_limit("bytes", words.iter().map(|word| word.len()).sum(), QUERY_BYTES_MAX)?;
        let former = index.former_schema().filter(|former| {
            let added = &index.schema().fields[former.fields.len()..];
            index.bytes() >= FORMER_SCHEMA_BYTES_MIN && !names_any(words, added)
        });
        let added = former.map_or(&[][..], |it| &index.schema().fields[it.fields.len()..]);
        let fields = added.iter().fold(Mask::MAX, |all, field| all & !field.mask());
        let request = Request::parse(words, index.schema(), fields, dialect)?;
        Ok(Job { has_former_schema: former.is_some(), ..Job::of(request, index) })
    }

    /// Returns the job for the next read of a cursor.
    ///
    /// # Errors
    /// The command is no longer valid.
    pub fn resume(cursor: &Cursor, index: &Index) -> Result<Job> {
        let words = Vec::from_iter(cursor.words.iter().map(Vec::as_slice));
        let mut job = Job::new(&words, index, cursor.dialect)?;
        let Request { query, page, pipeline, .. } = &mut job.request;
        if cursor.ids.is_empty() {
            query.root = Node::Nothing;
            pipeline.steps = Vec::new();
        } else {
            query.require(Node::Ids(cursor.ids.iter().take(cursor.count).collect()));
            page.end = cursor.count;
        }
        Ok(job)
    }

    fn of(mut request: Request, index: &Index) -> Job {
        let schema = index.schema();
        let mut fields =
            request.query.probes.iter().map(|it| &schema.fields[usize::from(it.field)]);
        Job {
            reads_vectors: fields.any(|field| !index.vectors.has_copies(schema, field)),
            second: request.second.take().map(|it| Job::of(*it, index).into()),
            has_former_schema: false,
            inputs: None,
            spare_hits: SPARE_HITS + request.page.end / 16,
            scoring: Scoring::new(request.scorer, request.layout.fusion.is_some(), index),
            request,
            schema: Arc::clone(schema),
            change_count: 0,
            scan: Scan::default(),
            ranking: Ranking::default(),
            abandoned: Vec::new(),
            abandoned_inputs: Vec::new(),
            work: 0,
        }
    }

    /// Returns a cursor if the command has asked for one. `words` are the command, with the name of
    /// the index instead of an alias.
    pub fn new_cursor(
        &self,
        id: u64,
        words: &[&[u8]],
        index: &Index,
        dialect: Dialect,
    ) -> Option<Cursor> {
        self.request.paging.map(|paging| Cursor {
            id,
            idle_ms: paging.idle_ms,
            words: words.iter().map(|word| word.to_vec()).collect(),
            dialect,
            index: Arc::downgrade(&index.identity),
            count: paging.count,
            total: None,
            ids: RoaringBitmap::new(),
            rows: std::collections::VecDeque::new(),
            row_bytes: 0,
        })
    }

    /// Whether it was made for this index.
    pub fn is_for(&self, index: &Index) -> bool {
        Arc::ptr_eq(&self.schema, index.schema())
    }

    /// Whether it must not take a step until no document of its index is outdated.
    pub fn needs_new_fields(&self) -> bool {
        !self.has_former_schema
    }

    /// Returns the command's `TIMEOUT`.
    pub fn timeout_ms(&self) -> Option<u64> {
        self.request.timeout_ms
    }

    /// Estimates the memory.
    pub fn bytes(&self) -> usize {
        self.ranking.bytes
            + self.second.as_ref().map_or(0, |it| it.bytes())
            + self.scan.shortlist.as_ref().map_or(0, Shortlist::bytes)
            + self.scan.plan_bytes
            + self.request.pipeline.bytes
            + self.abandoned.iter().map(|it| it.bytes).sum::<usize>()
            + self.inputs.iter().chain(&self.abandoned_inputs).map(Inputs::bytes).sum::<usize>()
    }

    /// Takes a step.
    ///
    /// # Errors
    /// A limit is exceeded.
    pub fn step(&mut self, index: &Index, source: &dyn Source) -> Result<Progress> {
        match (self.step_alone(index, source)?, &mut self.second) {
            (Progress::Ready, Some(second)) => second.step_alone(index, source),
            (progress, _) => Ok(progress),
        }
    }

    fn step_alone(&mut self, index: &Index, source: &dyn Source) -> Result<Progress> {
        self.withdraw_changed(index)?;
        if !self.catch_up(index, source)? {
            return Ok(Progress::Running);
        }
        self.work = 0;
        while self.work < STEP_WORK {
            if let Some(plan) = &mut self.scan.plan {
                let (bytes, candidates) = self.request.query.plan(plan, index, STEP_WORK);
                self.scan.plan_bytes = check_memory(bytes).map(|()| bytes)?;
                let Some(candidates) = candidates else { break };
                self.scan.plan = None;
                self.take_candidates(index, candidates);
            }
            // These are the groups of the first attempt.
            if self.inputs.is_some() && self.request.pipeline.bytes > 0 {
                if self.request.pipeline.take().is_none() {
                    self.request.pipeline.bytes = 0;
                }
                self.work += HIT_WORK;
                continue;
            }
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
            index.prefetch(&self.scan.batch[end..], self.request.query.may_read_text());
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

    /// Ends a job that is ready. Without a `version`, the reply is encoded for both.
    pub fn finish(self, version: Option<Version>, mut cursor: Option<Cursor>) -> Output {
        let matches = usize::try_from(self.scan.matches.len()).unwrap_or(usize::MAX);
        let total = self.request.query.nearest.map_or(matches, |(_, count)| count.min(matches));
        let is_lazy = self.request.paging.is_some_and(|it| it.is_lazy);
        if let Some(cursor) = cursor.as_mut().filter(|_| is_lazy) {
            if cursor.total.is_none() {
                cursor.ids = self.scan.matches.clone();
                cursor.total = Some(total);
            }
            cursor.ids.remove_smallest(cursor.count as u64);
        }
        let rankings = [self.ranking, self.second.map(|it| it.ranking).unwrap_or_default()];
        let inputs = (self.inputs.unwrap_or_default(), self.scan.matches);
        Output::new(self.request, rankings, inputs, total, version, cursor)
    }

    /// Returns the probe by whose distance documents can be excluded, and the radius for that.
    fn bounding_probe(&self) -> Option<(usize, f64)> {
        let (query, radius) = (&self.request.query, self.request.query.radius());
        let Some((probe, _)) = query.nearest else { return radius };
        radius.filter(|it| it.0 == probe).or(Some((probe, f64::INFINITY)))
    }

    /// Returns the number of matches that a `KNN` compares exactly in any case.
    fn wanted_matches(&self) -> usize {
        let query = &self.request.query;
        query.nearest.map_or(0, |(probe, count)| count.max(query.probes[probe].ef_runtime))
    }

    fn take_candidates(&mut self, index: &Index, candidates: RoaringBitmap) {
        let (query, bounding) = (&self.request.query, self.bounding_probe());
        let probe = bounding.map(|(probe, _)| &query.probes[probe]);
        let codes = probe.and_then(|it| index.vectors.codes(it.field));
        let wanted = self.wanted_matches();
        match probe.zip(codes.filter(|it| Shortlist::suits(it, candidates.len(), wanted))) {
            Some((probe, codes)) => {
                let has_radius = query.nearest.is_none();
                let shortlist =
                    Shortlist::new(codes, &probe.vector, candidates, wanted, has_radius);
                self.scan.shortlist = Some(shortlist);
            }
            None => self.scan.candidates = Some(candidates.into_iter()),
        }
    }

    /// Takes a step of the shortlist, and returns false if none is needed. That can change when a
    /// neighbor is withdrawn.
    fn advance_shortlist(&mut self, index: &Index) -> bool {
        let lacks_matches = self.scan.matches.len() < self.wanted_matches() as u64;
        let Some(((probe, radius), shortlist)) =
            self.bounding_probe().zip(self.scan.shortlist.as_mut())
        else {
            return false;
        };
        let query = &self.request.query;
        let last = query.nearest.and_then(|(_, count)| match count {
            0 => Some(f64::NEG_INFINITY),
            _ => self.ranking.last_number().filter(|_| !lacks_matches),
        });
        let (codes, distance) =
            (index.vectors.codes(query.probes[probe].field), last.unwrap_or(radius));
        let found = (&mut self.scan.batch, SHORTLISTED_DOCUMENTS);
        let work = shortlist.advance(codes, distance.min(radius), found, STEP_WORK - self.work);
        self.work += work.unwrap_or(0);
        self.scan.is_loading &= work.is_none();
        work.is_some()
    }

    fn start(&mut self, index: &Index) {
        let is_hybrid = self.request.layout.fusion.is_some();
        self.scoring = Scoring::new(self.request.scorer, is_hybrid, index);
        self.request.query.bind(index, Some(&self.scoring));
        if self.scan.is_started && matches!(self.request.selection, Selection::Grouped) {
            let former = self.inputs.replace(Inputs::default());
            self.abandoned_inputs.extend(former.filter(|it| it.bytes() > 0));
        }
        let plan = Some(self.request.query.start_plan());
        self.scan = Scan { is_started: true, plan, ..Scan::default() };
        self.change_count = index.change_count;
        let empty = Ranking::new(&self.request.page, self.spare_hits);
        let former = std::mem::replace(&mut self.ranking, empty);
        self.abandoned.extend((former.bytes > 0).then_some(former));
    }

    /// Forgets the results for the documents that have changed since the last step.
    fn withdraw_changed(&mut self, index: &Index) -> Result {
        let scan = &mut self.scan;
        let has_groups =
            matches!(self.request.selection, Selection::Grouped) && self.inputs.is_none();
        match scan.is_started.then(|| index.changed_since(self.change_count)).flatten() {
            None => self.start(index),
            Some(changed) if changed.is_empty() => {}
            Some(changed) if has_groups && !changed.is_disjoint(&scan.matches) => self.start(index),
            Some(_) if scan.overruns == OVERRUNS_MAX => {
                fail!("ERR the documents change faster than the query can test them; simplify it")
            }
            Some(changed) => {
                self.change_count = index.change_count;
                scan.overruns += 1;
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
            if !self.request.order.is_newest_first {
                scan.batch.reverse();
            }
            return true;
        }
        if self.advance_shortlist(index) {
            return true;
        }
        let scan = &mut self.scan;
        if self.ranking.has_gap() {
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
        let Request { order, selection, columns, loads_all, .. } = &self.request;
        match selection {
            _ if self.reads_vectors => true,
            Selection::Ranked if !is_loading => order.origin.needs_content(),
            Selection::Sorted(used) if !is_loading => {
                used.iter().any(|at| columns.0[*at].origin.needs_content())
            }
            _ => *loads_all || columns.0.iter().any(|column| column.origin.needs_content()),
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
        let needs_content = self.needs_content(false);
        let Request { query, order, selection, columns, pipeline, layout, .. } = &mut self.request;
        let (scoring, has_changed) = (&self.scoring, self.scan.changed.contains(id));
        let mut matcher =
            Matcher { query, scoring, index, id, document, has_changed, content: None, work: 1 };
        let read = || source.get(&document.key).map(Content::new);
        matcher.content = self.reads_vectors.then(read).flatten();
        let score = matcher.score();
        if needs_content && score.is_some() && !self.reads_vectors {
            matcher.content = read();
        }
        let Some(mut score) = score.filter(|_| !needs_content || matcher.content.is_some()) else {
            self.work += work_of(&matcher)?;
            return Ok(());
        };
        // The distance between the words needs a pass over the text, and only lowers a score. So a
        // ranking needs it only for the documents that it would take without it.
        let is_ranked = matches!(selection, Selection::Ranked);
        let has_score = || columns.0.iter().any(|it| matches!(it.origin, Origin::Score));
        if !is_ranked && has_score() {
            score /= matcher.word_distance();
        }
        let sorted_by = match selection {
            Selection::Ranked => Some(Vec::new()),
            Selection::Sorted(used) => {
                let (row, mut bytes) = row_of(columns, Some(used), &mut matcher, score)?;
                let keys = pipeline.rank(row, &mut bytes)?;
                self.work += pipeline.steps.len() + bytes / 32;
                keys
            }
            Selection::Grouped => {
                let (row, bytes) = row_of(columns, None, &mut matcher, score)?;
                self.scan.matches.insert(id);
                pipeline.work = bytes;
                match &mut self.inputs {
                    Some(inputs) => inputs.push(id, row),
                    None => _ = pipeline.push(row, 0)?,
                }
                check_memory(self.inputs.as_ref().map_or(0, Inputs::bytes))?;
                self.work += pipeline.work / 32;
                None
            }
        };
        if let Some(sorted_by) = sorted_by
            && let value = order.origin.value(&mut matcher, score)?
            && (value.exists() || query.nearest.is_none())
        {
            self.scan.matches.insert(id);
            self.work += (value.bytes() + document.key.len()) / 128;
            let Order { is_descending, is_newest_first, .. } = *order;
            let length = if layout.fusion.is_some() { document.key.len() } else { 0 };
            let (key, age) = (
                SortKey { value, is_descending },
                (document.version, length, document.key[..].into()),
            );
            let mut rank = Rank { sorted_by, key, age, is_newest_first };
            let is_by_score = matches!(order.origin, Origin::Score);
            if self.ranking.takes(&rank) && is_ranked && (is_by_score || has_score()) {
                score /= matcher.word_distance();
                if is_by_score {
                    rank.key.value = score.into();
                }
            }
            if self.ranking.takes(&rank) {
                self.ranking.insert(id, rank, score);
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
        let (Request { query, columns, loads_all, layout, markup, .. }, document) =
            (&self.request, &index.documents[id]);
        let content = needs_content.then(|| source.get(&document.key)).flatten().map(Content::new);
        let (scoring, has_changed) = (&self.scoring, self.scan.changed.contains(id));
        let mut matcher =
            Matcher { query, scoring, index, id, document, has_changed, content, work: HIT_WORK };
        let (mut row, mut bytes) = row_of(columns, None, &mut matcher, hit.score)?;
        let marked = |place: &[u8], text: &[u8], work: &mut usize| {
            let mut fields = self.schema.fields.iter().filter(|it| it.mask() != 0);
            let field = markup.as_ref().and_then(|_| fields.find(|it| it.place.text == place));
            markup
                .as_ref()
                .zip(field)
                .map_or(Ok(None), |it| it.0.apply(&self.schema, it.1, text, work))
        };
        for (column, value) in columns.0.iter().zip(&mut row.values).filter(|_| markup.is_some()) {
            if let (Some(_), Origin::Content(place), Value::String(text)) =
                (&column.name, &column.origin, &*value)
                && let Some(text) = marked(&place.text, text, &mut matcher.work)?
            {
                bytes += text.len();
                *value = text.into();
                check_reply(bytes)?;
            }
        }
        if let Some(content) = matcher.content.as_ref().filter(|_| *loads_all) {
            let fields =
                content.value.hash().unwrap_or_default().iter().map(|it| (it.name, it.value));
            for (name, value) in fields.chain(content.json().map(|json| (&b"$"[..], json.text()))) {
                // The field of `SORTBY` keeps its text, because a number has only 12 digits.
                let takes_text = |at: usize| match columns.0[at].origin {
                    Origin::Number(_) if layout.key.is_some() => true,
                    _ if layout.fusion.is_some_and(|it| it.is_score(at)) => false,
                    _ => row.values[at] == Value::Missing,
                };
                match columns.position(name) {
                    Some(at) if takes_text(at) => {
                        row.values[at] = value.to_vec().into();
                        bytes += value.len();
                    }
                    Some(_) => {}
                    None => {
                        row.rest.0 += 1;
                        let text = marked(name, value, &mut matcher.work)?;
                        [name, text.as_deref().unwrap_or(value)]
                            .into_iter()
                            .for_each(|it| encode_bulk(&mut row.rest.1, it));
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

/// Returns the columns of a document, or only the `used` ones, and their size.
fn row_of(
    columns: &Columns,
    used: Option<&[usize]>,
    matcher: &mut Matcher<'_>,
    score: f64,
) -> Result<(Row, usize)> {
    let (mut row, mut bytes) = (Row::default(), 0);
    row.values.reserve_exact(columns.0.len());
    for (at, column) in columns.0.iter().enumerate() {
        let is_used = used.is_none_or(|used| used.contains(&at));
        let value = if is_used { column.origin.value(matcher, score)? } else { Value::Missing };
        bytes += value.bytes();
        row.values.push(check_reply(bytes).map(|()| value.into_owned())?);
    }
    Ok((row, bytes))
}

/// Whether the arguments of a search may name one of some fields. Only the first word of a name is
/// compared, so that one pass is enough.
fn names_any(words: &[&[u8]], fields: &[Field]) -> bool {
    fn first_word(text: &[u8]) -> &[u8] {
        text.split(|byte| !is_in_word(*byte)).next().unwrap_or_default()
    }
    let starts = BTreeSet::from_iter(fields.iter().map(|field| first_word(&field.name)));
    words.iter().skip(2).any(|word| {
        let text = unescape(word);
        let mut names = text.split(|byte| b"@|".contains(byte)).skip(1);
        fields.iter().any(|field| *field.name == *property(word))
            || names.any(|name| starts.contains(first_word(name)))
    })
}

/// Also limits each row, which is copied in one step.
fn check_reply(bytes: usize) -> Result {
    check_limit("bytes of a reply; request fewer results or fields", bytes, REPLY_BYTES_MAX)
}

#[inline]
fn work_of(matcher: &Matcher<'_>) -> Result<usize> {
    check_limit("tests of one document", matcher.work, DOCUMENT_TESTS_MAX)?;
    Ok(matcher.work + matcher.content.as_ref().map_or(0, |it| HIT_WORK + it.work() / 16))
}
