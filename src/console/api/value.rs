//! A key's attributes, and one page of its value.
//!
//! The stamp is read first. The rest can only be newer, so an edit that is conditional on this
//! stamp never overwrites a change that the page has not shown.

use kvorum_collections::ARRAY_INDEX_MAX;
use serde::Deserialize;
use serde_json::{Value, json};

use super::Session;
use super::bytes::{Key, encode, encode_start};
use super::edit::{TRANSACTION, is_lock};
use crate::error::Error;
use crate::reply::{Reply, STRING_BYTES_MAX};

/// The types of JSON documents and Bloom filters.
pub const DOCUMENT: &str = "ReJSON-RL";
pub const FILTER: &str = "MBbloom--";

/// The most elements in a page. A page has fewer if their average size would exceed its size.
const PAGE_ELEMENTS_MAX: u64 = 100;
const PAGE_BYTES: u64 = 1 << 20;

/// The longest string whose flags are shown, because reading them copies the whole value.
const FLAGS_VALUE_BYTES_MAX: u64 = 4 << 20;

/// The most names and values shown of one stream entry.
const ENTRY_WORDS_MAX: usize = 128;

#[derive(Deserialize)]
pub struct View {
    key: Key,
    /// The start of the page: an offset, a rank, an index, a scan cursor, a stream id or a place in
    /// a document. Empty for the first.
    #[serde(default)]
    cursor: String,
    /// The stamp that the page already shows.
    known: Option<u64>,
}

/// The rows of a page, and the cursor of the next one.
pub type Page = (Vec<Value>, Option<String>);

/// Returns the command that measures a type, and an example of a command that changes it.
fn commands_of<'a>(kind: &str, key: &'a [u8]) -> (&'a [u8], Vec<&'a [u8]>) {
    match kind {
        "hash" => (b"HLEN", vec![b"HSETNX", key, b"", b""]),
        "set" => (b"SCARD", vec![b"SADD", key, b""]),
        "zset" => (b"ZCARD", vec![b"ZADD", key, b"0", b""]),
        "list" => (b"LLEN", vec![b"RPUSH", key, b""]),
        "array" => (b"ARCOUNT", vec![b"ARSET", key, b"0", b""]),
        "stream" => (b"XLEN", vec![b"XADD", key, b"*", b"", b""]),
        DOCUMENT => (b"JSON.DEBUG MEMORY", vec![b"JSON.SET", key, b"$", b"0"]),
        FILTER => (b"BF.CARD", vec![b"BF.ADD", key, b""]),
        _ => (b"STRLEN", vec![b"SET", key, b""]),
    }
}

fn rows(words: &Reply, width: usize) -> Vec<Value> {
    words.elements().chunks_exact(width).map(|row| row.iter().map(encode_start).collect()).collect()
}

impl Session {
    /// Describes a key. Returns null if it still has the known stamp.
    pub(super) fn key(&mut self, view: &View) -> Result<Value, Error> {
        let key = &*view.key;
        self.store.enter_owner(key)?;
        let stamp = if self.permits(&[b"VERSION", key]) { self.stamps(&[key])?[0] } else { None };
        if stamp.is_some() && stamp == view.known {
            return Ok(Value::Null);
        }
        let version = self.call_if_permitted(&[b"VERSION", key])?.number();
        let kind = self.store.call(&[b"TYPE", key])?.text();
        if kind == "none" {
            return Ok(json!({ "type": kind, "version": 0, "stamp": 0 }));
        }
        let (measure, change) = commands_of(&kind, key);
        let measure = Vec::from_iter(measure.split(|byte| *byte == b' ').chain([key]));
        let length = self.store.call(&measure)?.number().unwrap_or_default();
        let size = self.call_if_permitted(&[b"MEMORY", b"USAGE", key])?.number();
        let ttl_ms = self.call_if_permitted(&[b"PTTL", key])?.number();
        let lease = self.call_if_permitted(&[b"LEASE", b"OF", key])?;
        let is_item = kind == "string" && length <= FLAGS_VALUE_BYTES_MAX;
        let flags = if is_item { self.flags(key)? } else { None };
        let average = size.unwrap_or_default().checked_div(length).unwrap_or_default();
        let count = (PAGE_BYTES / average.max(1)).clamp(1, PAGE_ELEMENTS_MAX);
        let mut part = Value::Null;
        let (rows, next) = match kind.as_str() {
            DOCUMENT => {
                let page;
                (page, part) = self.document_page(key, &view.cursor, length)?;
                page
            }
            FILTER => self.filter_page(key)?,
            "string" => self.string_page(view, length)?,
            "hash" => self.hash_page(view, count)?,
            "set" => {
                let (members, next) = self.scan_elements(b"SSCAN", view, count)?;
                (rows(members.at(1), 1), next)
            }
            "array" => self.array_page(view, count)?,
            "stream" => self.stream_page(view, count)?,
            kind => self.ranked_page(kind == "zset", view, count, length)?,
        };
        let may_write = stamp.is_some() && TRANSACTION.iter().all(|it| self.permits(it));
        let may = |command: &[&[u8]]| may_write && self.permits(command);
        Ok(json!({
            "type": kind,
            "version": version,
            "stamp": stamp,
            "length": length,
            "size": size,
            "ttl_ms": ttl_ms,
            // A JavaScript number has only 53 bits.
            "flags": flags.map(|it| it.to_string()),
            "lease": lease.at(0).number(),
            "is_lock": is_lock(&lease),
            "in_group": self.store.owner(key),
            "rows": rows,
            "next": next,
            "part": part,
            "may": {
                "edit": may(&change),
                "expire": may(&[b"PEXPIRE", key, b"1"]),
                "rename": may(&[b"RENAME", key, key]),
                "delete": may(&[b"DEL", key]),
            },
        }))
    }

    /// Returns the flags of a string, unless they are 0 or the user may not read them.
    pub(super) fn flags(&mut self, key: &[u8]) -> Result<Option<u64>, Error> {
        let items = self.call_if_permitted(&[b"MCGET", key])?;
        // Flags that do not fit a RESP integer arrive as a string.
        let flags = items.at(0).at(2);
        Ok(flags.number().or_else(|| flags.text().parse().ok()).filter(|it| *it != 0))
    }

    fn string_page(&mut self, view: &View, length: u64) -> Result<Page, Error> {
        let start = view.position()?;
        let [first, last] = [start, start + STRING_BYTES_MAX as u64 - 1].map(|at| at.to_string());
        let reply =
            self.store.call(&[b"GETRANGE", &view.key, first.as_bytes(), last.as_bytes()])?;
        let mut bytes = reply.bytes();
        let has_more = |bytes: &[u8]| start + (bytes.len() as u64) < length;
        // End a page of text between two characters.
        if let Err(error) = str::from_utf8(bytes)
            && error.error_len().is_none()
            && has_more(bytes)
        {
            bytes = &bytes[..error.valid_up_to()];
        }
        let next = has_more(bytes).then(|| (start + bytes.len() as u64).to_string());
        Ok((vec![json!([{ "bytes": encode(bytes), "length": bytes.len() }])], next))
    }

    /// Each row has a name of `BF.INFO` and its number, as text.
    fn filter_page(&mut self, key: &[u8]) -> Result<Page, Error> {
        let info = self.store.call(&[b"BF.INFO", key])?;
        let cell = |word: &Reply| {
            let text = word.number().map_or(word.text(), |it| it.to_string());
            json!({ "bytes": encode(text.as_bytes()), "length": text.len() })
        };
        let rows =
            info.elements().as_chunks::<2>().0.iter().map(|row| row.iter().map(cell).collect());
        Ok((rows.collect(), None))
    }

    /// Returns the reply of a scan, and its next cursor.
    fn scan_elements(
        &mut self,
        scan: &[u8],
        view: &View,
        count: u64,
    ) -> Result<(Reply, Option<String>), Error> {
        let (cursor, count) = (view.cursor_or("0"), count.to_string());
        let reply = self.store.call(&[scan, &view.key, cursor, b"COUNT", count.as_bytes()])?;
        let next = Some(reply.at(0).text()).filter(|next| next != "0");
        Ok((reply, next))
    }

    /// Each row has a field and its value. A field with a TTL has `ttl_ms`.
    fn hash_page(&mut self, view: &View, count: u64) -> Result<Page, Error> {
        let (reply, next) = self.scan_elements(b"HSCAN", view, count)?;
        let mut rows = rows(reply.at(1), 2);
        let fields = Vec::from_iter(reply.at(1).elements().iter().step_by(2).map(Reply::bytes));
        let count = fields.len().to_string();
        let command = [&[b"HPTTL", &*view.key, b"FIELDS", count.as_bytes()], &fields[..]].concat();
        let ttls = match self.call_if_permitted(&command) {
            // The page is empty, or a field is too long.
            Err(Error::Reply(_)) => Reply::Null,
            reply => reply?,
        };
        for (row, ttl_ms) in rows.iter_mut().zip(ttls.elements()) {
            if let Some(ttl_ms) = ttl_ms.number() {
                row[0]["ttl_ms"] = ttl_ms.into();
            }
        }
        Ok((rows, next))
    }

    /// Reads a page of a list, or of a sorted set if `is_scored`.
    fn ranked_page(
        &mut self,
        is_scored: bool,
        view: &View,
        count: u64,
        length: u64,
    ) -> Result<Page, Error> {
        let (start, key) = (view.position()?, &*view.key);
        let [first, last] = [start, start + count - 1].map(|rank| rank.to_string());
        let (first, last) = (first.as_bytes(), last.as_bytes());
        let rows = match is_scored {
            true => rows(&self.store.call(&[b"ZRANGE", key, first, last, b"WITHSCORES"])?, 2),
            false => rows(&self.store.call(&[b"LRANGE", key, first, last])?, 1),
        };
        Ok((rows, (start + count < length).then(|| (start + count).to_string())))
    }

    /// Each row has an index, as text, and its value.
    fn array_page(&mut self, view: &View, count: u64) -> Result<Page, Error> {
        let [last, limit] = [ARRAY_INDEX_MAX, count + 1].map(|number| number.to_string());
        let (first, last, limit) = (view.cursor_or("0"), last.as_bytes(), limit.as_bytes());
        let reply = self.store.call(&[b"ARSCAN", &view.key, first, last, b"LIMIT", limit])?;
        let index =
            |pair: &Reply| pair.at(0).number().map_or(pair.at(0).text(), |it| it.to_string());
        let mut pairs = reply.elements().iter();
        let rows = (0..count).map_while(|_| pairs.next()).map(|pair| {
            let index = index(pair);
            let index = json!({ "bytes": encode(index.as_bytes()), "length": index.len() });
            json!([index, encode_start(pair.at(1))])
        });
        Ok((rows.collect(), pairs.next().map(index)))
    }

    /// Each row has the entry's id, followed by its names and values.
    fn stream_page(&mut self, view: &View, count: u64) -> Result<Page, Error> {
        let (start, limit) = (view.cursor_or("-"), (count + 1).to_string());
        let reply =
            self.store.call(&[b"XRANGE", &view.key, start, b"+", b"COUNT", limit.as_bytes()])?;
        let mut entries = reply.elements().iter();
        let rows = (0..count).map_while(|_| entries.next()).map(|entry| {
            let words = entry.at(1).elements().iter().take(ENTRY_WORDS_MAX);
            std::iter::once(entry.at(0)).chain(words).map(encode_start).collect()
        });
        Ok((rows.collect(), entries.next().map(|entry| entry.at(0).text())))
    }
}

impl View {
    fn cursor_or(&self, first: &'static str) -> &[u8] {
        if self.cursor.is_empty() { first.as_bytes() } else { self.cursor.as_bytes() }
    }

    /// Parses the cursor as an offset or a rank, which is below 2^63.
    fn position(&self) -> Result<u64, Error> {
        let position = kvorum_protocol::resp::parse_integer(self.cursor_or("0"));
        let position = position.and_then(|position| u64::try_from(position).ok());
        position.ok_or_else(|| Error::Invalid("the position must be a whole number".into()))
    }
}
