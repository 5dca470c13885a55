//! The search indexes, and queries on them.

use kvorum_protocol::detail::Detail;
use kvorum_protocol::limits::KEY_BYTES_MAX;
use serde::Deserialize;
use serde_json::{Value, json};

use super::Session;
use super::bytes::{Bytes, encode, encode_start};
use crate::error::Error;
use crate::reply::{Budget, Reply};

pub const LIST: &[&[u8]] = &[b"FT._LIST"];

/// The indexes or results in a page.
const PAGE_ROWS: usize = 20;

/// The most fields shown of a result, or of an index in the list.
const FIELDS_MAX: usize = 16;

/// The session's other requests wait for a query for at most this long.
const TIMEOUT_MS: u32 = 5000;

#[derive(Deserialize)]
pub struct Indexes {
    /// The only index to describe.
    index: Option<Bytes>,
    #[serde(default)]
    after: usize,
}

#[derive(Deserialize)]
pub struct Query {
    index: Bytes,
    query: String,
    /// A JSON object, or nothing.
    #[serde(default)]
    parameters: String,
    #[serde(default)]
    after: usize,
}

/// Returns the start of the next page, if there is one.
fn next(start: usize, total: u64) -> Option<usize> {
    start.checked_add(PAGE_ROWS).filter(|end| (*end as u64) < total)
}

fn field(map: &Reply) -> Value {
    json!({
        "name": encode(map.field("attribute").bytes()),
        "source": encode(map.field("identifier").bytes()),
        "type": map.field("type").text(),
        "element": map.field("data_type").text(),
        "dimensions": map.field("dim").number(),
    })
}

/// Converts a reply of `FT.INFO`, with up to `limit` fields and prefixes.
fn index(name: &[u8], info: &Reply, limit: usize) -> Value {
    let float = |name| info.field(name).text().parse::<f64>().unwrap_or_default();
    let some = |list: &Reply, convert: fn(&Reply) -> Value| {
        let all = list.elements();
        json!({ "some": Vec::from_iter(all.iter().take(limit).map(convert)), "total": all.len() })
    };
    let (definition, errors) = (info.field("index_definition"), info.field("Index Errors"));
    json!({
        "name": encode(name),
        "type": definition.field("key_type").text(),
        "prefixes": some(definition.field("prefixes"), |it| encode(it.bytes()).into()),
        "fields": some(info.field("attributes"), field),
        "documents": info.field("num_docs").number(),
        "size": (float("total_index_memory_sz_mb") * f64::from(1 << 20)).round(),
        "progress": float("percent_indexed"),
        "failures": errors.field("indexing failures").number(),
        "failure": errors.field("last indexing error").text(),
        "failed_key": encode(errors.field("last indexing error key").bytes()),
    })
}

/// Returns `PARAMS` for a JSON object. An array becomes a vector of the field before its name.
fn arguments(object: &str, query: &str, fields: &[Reply]) -> Result<Vec<Vec<u8>>, String> {
    if object.trim().is_empty() {
        return Ok(Vec::new());
    }
    let object: serde_json::Map<_, _> = serde_json::from_str(object).map_err(|error| {
        format!(r#"the parameters are not a JSON object such as {{"v": [0.5, 1]}}: {error}"#)
    })?;
    let mut words = vec![b"PARAMS".to_vec(), (2 * object.len()).to_string().into()];
    for (name, value) in object {
        let value = match value {
            Value::String(text) => text.into(),
            Value::Array(numbers) => vector(&numbers, &element_before(&name, query, fields))
                .ok_or(format!("the parameter {name} is an array, but not one of numbers"))?,
            other => other.to_string().into(),
        };
        words.extend([name.into(), value]);
    }
    Ok(words)
}

/// Returns the type of the elements of the last field that a query names before a parameter.
fn element_before(name: &str, query: &str, fields: &[Reply]) -> String {
    let is_word = |it: char| it.is_alphanumeric() || it == '_';
    let uses = query.match_indices('$').map(|(at, _)| query.split_at(at));
    let mut uses = uses.filter(|(_, rest)| rest[1..].split(|it| !is_word(it)).next() == Some(name));
    let clause = uses.next().and_then(|(before, _)| before.rsplit('@').next()).unwrap_or_default();
    let own = clause.split([' ', ':']).next().unwrap_or_default().replace('\\', "");
    let found = fields.iter().find(|it| it.field("attribute").bytes() == own.as_bytes());
    found.map(|it| it.field("data_type").text()).unwrap_or_default()
}

#[allow(clippy::cast_possible_truncation, reason = "it rounds")]
fn vector(numbers: &[Value], element: &str) -> Option<Vec<u8>> {
    let mut blob = Vec::new();
    for number in numbers {
        match (number.as_f64()?, element) {
            (number, "FLOAT16") => blob.extend(half::f16::from_f64(number).to_le_bytes()),
            (number, "BFLOAT16") => blob.extend(half::bf16::from_f64(number).to_le_bytes()),
            (number, "FLOAT64") => blob.extend(number.to_le_bytes()),
            (number, _) => blob.extend((number as f32).to_le_bytes()),
        }
    }
    Some(blob)
}

impl Session {
    /// Describes a page of the indexes, or one index with all its fields.
    pub(super) fn indexes(&mut self, request: &Indexes) -> Result<Value, Error> {
        if let Some(name) = &request.index {
            let info = self.store.call(&[b"FT.INFO", name])?;
            return Ok(json!({ "rows": [index(name, &info, usize::MAX)] }));
        }
        let list = self.store.call(LIST)?;
        let mut names = Vec::from_iter(list.elements().iter().map(Reply::bytes));
        names.sort_unstable();
        let mut rows = Vec::new();
        for name in names.iter().skip(request.after).take(PAGE_ROWS) {
            rows.push(match self.store.call(&[b"FT.INFO", name]) {
                // The user may not run `FT.INFO`, or the index has just been dropped.
                Err(Error::Reply(error)) => json!({ "name": encode(name), "error": error }),
                info => index(name, &info?, FIELDS_MAX),
            });
        }
        Ok(json!({ "rows": rows, "after": next(request.after, names.len() as u64) }))
    }

    /// Returns a page of results, and the vector fields of the index.
    pub(super) fn query(&mut self, request: &Query) -> Result<Value, Error> {
        let Query { index, query, parameters, after } = request;
        let info = self.call_if_permitted(&[b"FT.INFO", index])?;
        let fields = info.field("attributes").elements();
        let parameters = arguments(parameters, query, fields).map_err(Error::Reply)?;
        let options = format!("LIMIT {after} {PAGE_ROWS} TIMEOUT {TIMEOUT_MS} DIALECT 2");
        let mut search: Vec<&[u8]> = vec![b"FT.SEARCH", index, query.as_bytes()];
        search.extend(options.split(' ').map(str::as_bytes));
        search.extend(parameters.iter().map(Vec::as_slice));
        let mut budget = Budget { string_bytes: KEY_BYTES_MAX, ..Budget::default() };
        let reply = match self.store.with_node(|node| node.call_within(&search, &mut budget)) {
            Err(Error::Reply(cause)) if Detail::of(&cause) == Some(Detail::SearchTimeout) => {
                Err(Error::Reply(format!(
                    "the query was cancelled after {TIMEOUT_MS} ms; narrow it, or wait until the \
                     index is built"
                )))
            }
            reply => reply,
        }?;
        let rows =
            reply.elements().get(1..).unwrap_or_default().as_chunks::<2>().0.iter().map(|row| {
                let pairs = row[1].elements().as_chunks::<2>().0.iter();
                let total = pairs.len();
                let some = pairs.take(FIELDS_MAX).map(|it| [&it[0], &it[1]].map(encode_start));
                let fields = json!({ "some": Vec::from_iter(some), "total": total });
                json!({ "key": encode_start(&row[0]), "fields": fields })
            });
        let total = reply.at(0).number().unwrap_or_default();
        Ok(json!({
            "rows": Vec::from_iter(rows),
            "vectors": Vec::from_iter(fields.iter().map(field).filter(|it| it["type"] == "VECTOR")),
            "start": after,
            "total": total,
            "after": next(*after, total),
        }))
    }
}
