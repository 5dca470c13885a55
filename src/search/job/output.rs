//! Passes the rows of a job through its pipeline, and encodes the reply.

use kvorum_protocol::resp::{Reply, Version};
use roaring::RoaringBitmap;

use super::check_reply;
use super::inputs::Inputs;
use super::ranking::Ranking;
use crate::Result;
use crate::pipeline::{Pipeline, Row, Step};
use crate::request::{Layout, Request};
use crate::value::{Value, put_double};

/// The bytes that a step processes, and the count for taking a hit.
const STEP_BYTES: usize = 64 << 10;
const HIT_BYTES: usize = 256;

/// The results of a job that has ended.
pub struct Output {
    ranking: Ranking,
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
        ranking: Ranking,
        inputs: (Inputs, RoaringBitmap),
        matches: usize,
        version: Option<Version>,
    ) -> Output {
        if !pipeline.steps.iter().any(|step| matches!(step, Step::Group(..))) {
            pipeline.dropped = matches.saturating_sub(page.end);
        }
        let (resp3, resp2) = Default::default();
        Output {
            ranking,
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
        self.ranking.bytes
            + self.inputs.0.bytes()
            + self.pipeline.bytes
            + self.resp3.len()
            + self.resp2.len()
    }

    /// Takes a step. After the last one, returns the neutral reply.
    ///
    /// # Errors
    /// An expression has failed, or a limit is exceeded.
    pub fn step(&mut self) -> Result<Option<Vec<u8>>> {
        self.pipeline.work = 0;
        while self.pipeline.work < STEP_BYTES {
            let (inputs, matches) = &mut self.inputs;
            let next = self.ranking.pop().or_else(|| inputs.pop(self.width, matches));
            let next = next.map(|row| (row, 0)).or_else(|| self.pipeline.take());
            let Some((row, step)) = next else { return Ok(Some(self.reply())) };
            self.pipeline.work += HIT_BYTES + 8 * self.pipeline.steps.len();
            if let Some(row) = row
                && let Some(row) = self.pipeline.push(row, step)?
            {
                check_reply(row.bytes())?;
                self.put(&row);
                self.pipeline.work += row.bytes();
                check_reply(self.resp3.len() + self.resp2.len())?;
            }
        }
        Ok(None)
    }

    /// Returns the number of parts that a row has.
    fn parts(&self) -> usize {
        let Layout { key, score, sort_key, fields } = &self.layout;
        [key, score, sort_key].into_iter().flatten().count() + usize::from(fields.is_some())
    }

    fn put(&mut self, row: &Row) {
        let (parts, Layout { key, score, sort_key, fields }) = (self.parts(), &self.layout);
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
            let named = columns
                .0
                .iter()
                .zip(&row.values)
                .filter_map(|(it, value)| Some((it.name.as_ref()?, value)));
            let present = named.filter(|(_, value)| !matches!(value, Value::Missing));
            part("extra_attributes", &|reply| {
                reply.map(present.clone().count() + row.rest.0);
                for (name, value) in present.clone() {
                    reply.bulk(name);
                    value.put(reply);
                }
                reply.out.extend_from_slice(&row.rest.1);
            });
        }
        reply.simple("values");
        reply.array(0);
        self.rows += 1;
        if self.version == Some(Version::Resp2) {
            self.resp3.clear();
        }
    }

    fn reply(&mut self) -> Vec<u8> {
        let total =
            self.layout.key.map_or(self.rows + self.pipeline.dropped, |_| self.matches) as u64;
        let [mut resp3, mut resp2] = [&mut self.resp3, &mut self.resp2].map(std::mem::take);
        prepend(&mut resp2, |head| {
            head.array(1 + self.rows * self.parts());
            head.unsigned(total);
        });
        if self.version == Some(Version::Resp2) {
            return resp2;
        }
        prepend(&mut resp3, |head| {
            if self.version.is_none() {
                head.alternatives();
            }
            head.map(5);
            head.simple("attributes");
            head.array(0);
            head.simple("total_results");
            head.unsigned(total);
            ["format", "STRING", "results"].into_iter().for_each(|word| head.simple(word));
            head.array(self.rows);
        });
        let mut tail = Reply::new(&mut resp3, Version::Resp3);
        tail.simple("warning");
        tail.array(0);
        if self.version.is_none() {
            resp3.append(&mut resp2);
        }
        resp3
    }
}

/// Inserts a head before the rows, without a second copy of those.
fn prepend(rows: &mut Vec<u8>, put: impl FnOnce(&mut Reply<'_>)) {
    let len = rows.len();
    put(&mut Reply::new(rows, Version::Resp3));
    let head_len = rows.len() - len;
    rows.rotate_right(head_len);
}
