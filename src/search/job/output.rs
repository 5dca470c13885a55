//! Passes the rows of a job through its pipeline, and encodes the reply.

use kvorum_protocol::resp::{Reply, Version};
use roaring::RoaringBitmap;

use super::check_reply;
use super::cursor::Cursor;
use super::inputs::Inputs;
use super::ranking::Ranking;
use crate::Result;
use crate::pipeline::{Pipeline, Row, Step, check_memory};
use crate::request::{Columns, Form, Layout, Request};
use crate::value::{Value, put_double};

/// The bytes that a step processes, and the count for taking a hit.
const STEP_BYTES: usize = 64 << 10;
const HIT_BYTES: usize = 256;

/// The results of a job that has ended.
pub struct Output {
    /// The second one is that of a vector search in `FT.HYBRID`.
    rankings: [Ranking; 2],
    /// All rows pass through it.
    cursor: Option<Cursor>,
    /// The rows without a ranking, and the documents whose rows remain.
    inputs: (Inputs, RoaringBitmap),
    width: usize,
    matches: usize,
    pipeline: Pipeline,
    layout: Layout,
    rows: usize,
    /// The client's version of RESP, if it is known.
    version: Option<Version>,
    /// The rows so far, for each version that is needed. The two have different structures.
    resp3: Vec<u8>,
    resp2: Vec<u8>,
}

impl Output {
    pub(super) fn new(
        Request { page, mut pipeline, layout, columns, .. }: Request,
        rankings: [Ranking; 2],
        inputs: (Inputs, RoaringBitmap),
        matches: usize,
        version: Option<Version>,
        cursor: Option<Cursor>,
    ) -> Output {
        if !pipeline.steps.iter().any(|step| matches!(step, Step::Group(..) | Step::Fuse(_))) {
            pipeline.dropped = matches.saturating_sub(page.end);
        }
        let (resp3, resp2) = Default::default();
        Output {
            rankings,
            cursor,
            inputs,
            width: columns.0.len(),
            matches,
            pipeline,
            layout,
            rows: 0,
            version,
            resp3,
            resp2,
        }
    }

    /// Estimates the memory.
    pub fn bytes(&self) -> usize {
        self.rankings.iter().map(|it| it.bytes).sum::<usize>()
            + self.cursor.as_ref().map_or(0, |it| it.row_bytes)
            + self.inputs.0.bytes()
            + self.pipeline.bytes
            + self.resp3.len()
            + self.resp2.len()
    }

    /// Returns the cursor after the last step, unless it has ended.
    pub fn into_cursor(self) -> Option<Cursor> {
        self.cursor.filter(|it| !it.has_ended())
    }

    /// Takes a step. After the last one, returns the neutral reply, for a command that has taken
    /// this long.
    ///
    /// # Errors
    /// An expression has failed, or a limit is exceeded.
    pub fn step(&mut self, elapsed_ms: u64) -> Result<Option<Vec<u8>>> {
        self.pipeline.work = 0;
        while self.pipeline.work < STEP_BYTES {
            self.pipeline.work += HIT_BYTES + 8 * self.pipeline.steps.len();
            let (inputs, matches) = &mut self.inputs;
            let next = self.rankings.iter_mut().find_map(Ranking::pop);
            let next = next.or_else(|| inputs.pop(self.width, matches));
            let row = match next.map(|row| (row, 0)).or_else(|| self.pipeline.take()) {
                Some((Some(row), step)) => self.pass(row, step)?,
                Some((None, _)) => None,
                None => match self.read_cursor() {
                    None => return Ok(Some(self.reply(elapsed_ms))),
                    row => row,
                },
            };
            if let Some(row) = row {
                check_reply(row.bytes())?;
                self.put(&row);
                self.pipeline.work += row.bytes();
                check_reply(self.resp3.len() + self.resp2.len())?;
            }
        }
        Ok(None)
    }

    /// Passes a row through the pipeline, and returns it unless that or the cursor keeps it.
    fn pass(&mut self, row: Row, step: usize) -> Result<Option<Row>> {
        match (self.pipeline.push(row, step)?, &mut self.cursor) {
            (Some(row), Some(cursor)) => {
                cursor.row_bytes += row.bytes();
                cursor.rows.push_back(row);
                check_memory(cursor.row_bytes).map(|()| None)
            }
            (row, _) => Ok(row),
        }
    }

    fn read_cursor(&mut self) -> Option<Row> {
        let cursor = self.cursor.as_mut().filter(|it| self.rows < it.count)?;
        cursor.total.get_or_insert(cursor.rows.len() + self.pipeline.dropped);
        cursor.rows.pop_front().inspect(|row| cursor.row_bytes -= row.bytes())
    }

    /// Returns the number of parts that a row has.
    fn parts(&self) -> usize {
        let Layout { key, score, sort_key, fields, .. } = &self.layout;
        [key, score, sort_key].into_iter().flatten().count() + usize::from(fields.is_some())
    }

    fn put(&mut self, row: &Row) {
        let reply = &mut Reply::new(&mut self.resp3, Version::Resp3);
        match (self.layout.form, &self.layout.fields) {
            (Form::Hybrid, Some(columns)) => put_fields(reply, columns, row, false),
            (Form::Values, _) if row.values[0].exists() => row.values[0].put(reply),
            (Form::Values, _) => return,
            _ => self.put_result(row),
        }
        self.rows += 1;
    }

    fn put_result(&mut self, row: &Row) {
        let (parts, Layout { key, score, sort_key, fields, .. }) = (self.parts(), &self.layout);
        let reply = &mut Reply::new(&mut self.resp3, Version::Resp3);
        reply.map(parts + 1);
        let mut part = |name, put: &dyn Fn(&mut Reply<'_>)| {
            reply.simple(name);
            let start = reply.out.len();
            put(reply);
            if self.version != Some(Version::Resp3) {
                self.resp2.extend_from_slice(&reply.out[start..]);
            }
        };
        if let Some(key) = key {
            part("id", &|reply| row.values[*key].put(reply));
        }
        if let Some(score) = score {
            part("score", &|reply| put_double(reply, row.values[*score].number().unwrap_or(0.0)));
        }
        if let Some(sort_key) = sort_key {
            part("sortkey", &|reply| match &row.values[*sort_key] {
                Value::Number(number) => reply.bulk(format!("#{}", number.get()).as_bytes()),
                Value::String(text) => reply.bulk(&[b"$", &**text].concat()),
                _ => reply.null(),
            });
        }
        if let Some(columns) = fields {
            let is_flat = self.version == Some(Version::Resp2);
            part("extra_attributes", &|reply| put_fields(reply, columns, row, is_flat));
        }
        reply.simple("values");
        reply.array(0);
        if self.version == Some(Version::Resp2) {
            self.resp3.clear();
        }
    }

    fn reply(&mut self, elapsed_ms: u64) -> Vec<u8> {
        let total = self.layout.key.map_or(self.rows + self.pipeline.dropped, |_| self.matches);
        let total = self.cursor.as_ref().and_then(|it| it.total).unwrap_or(total) as u64;
        if self.layout.form == Form::Results {
            return self.results(total);
        }
        let mut out = std::mem::take(&mut self.resp3);
        if self.layout.form == Form::Values {
            prepend(&mut out, |head| head.set(self.rows));
            return out;
        }
        prepend(&mut out, |head| {
            head.map(4);
            head.simple("total_results");
            head.unsigned(total);
            head.simple("results");
            head.array(self.rows);
        });
        let tail = &mut Reply::new(&mut out, Version::Resp3);
        tail.simple("warnings");
        tail.array(0);
        tail.simple("execution_time");
        // The time is rounded up.
        put_double(tail, (elapsed_ms + 1) as f64);
        out
    }

    /// Returns the reply of `FT.SEARCH` or `FT.AGGREGATE`.
    fn results(&mut self, total: u64) -> Vec<u8> {
        let [mut resp3, mut resp2] = [&mut self.resp3, &mut self.resp2].map(std::mem::take);
        let cursor = self.cursor.as_ref().map(|it| if it.has_ended() { 0 } else { it.id });
        let open = |head: &mut Reply<'_>| cursor.iter().for_each(|_| head.array(2));
        let close = |tail: &mut Reply<'_>| cursor.iter().for_each(|id| tail.unsigned(*id));
        prepend(&mut resp2, |head| {
            open(head);
            head.array(1 + self.rows * self.parts());
            head.unsigned(total);
        });
        close(&mut Reply::new(&mut resp2, Version::Resp3));
        if self.version == Some(Version::Resp2) {
            return resp2;
        }
        prepend(&mut resp3, |head| {
            if self.version.is_none() {
                head.alternatives();
            }
            open(head);
            head.map(5);
            head.simple("attributes");
            head.array(0);
            head.simple("total_results");
            head.unsigned(total);
            ["format", "STRING", "results"].into_iter().for_each(|word| head.simple(word));
            head.array(self.rows);
        });
        let tail = &mut Reply::new(&mut resp3, Version::Resp3);
        tail.simple("warning");
        tail.array(0);
        close(tail);
        if self.version.is_none() {
            resp3.append(&mut resp2);
        }
        resp3
    }
}

/// With `is_flat`, they are an array, which a client in RESP3 gets as it is.
fn put_fields(reply: &mut Reply<'_>, columns: &Columns, row: &Row, is_flat: bool) {
    let named = columns.0.iter().zip(&row.values);
    let named = named.filter_map(|(it, value)| Some((it.name.as_ref()?, value)));
    let present = named.filter(|(_, value)| !matches!(value, Value::Missing));
    let count = present.clone().count() + row.rest.0;
    if is_flat {
        reply.array(2 * count)
    } else {
        reply.map(count)
    }
    for (name, value) in present {
        reply.bulk(name);
        value.put(reply);
    }
    reply.out.extend_from_slice(&row.rest.1);
}

/// Inserts a head before the rows, without a second copy of those.
fn prepend(rows: &mut Vec<u8>, put: impl FnOnce(&mut Reply<'_>)) {
    let len = rows.len();
    put(&mut Reply::new(rows, Version::Resp3));
    let head_len = rows.len() - len;
    rows.rotate_right(head_len);
}
