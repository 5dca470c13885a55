//! Scans of the keys in order: the search by pattern, and the largest keys.
//!
//! The node only lists small pages, and this thread matches and ranks them. A request scans for one
//! time slice and returns its position, so the page cancels a scan by not continuing it.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use kvorum_protocol::limits::PAGE_BYTES_MAX;
use serde::Deserialize;
use serde_json::{Value, json};

use super::bytes::{Bytes, Key, encode};
use super::value::{DOCUMENT, FILTER};
use super::{Session, literal_prefix};
use crate::error::Error;
use crate::reply::Reply;

/// How long one request lists further pages.
pub const SLICE: Duration = Duration::from_millis(150);

/// The size of a page. The node needs a fraction of a millisecond for it.
const PAGE_KEYS: usize = 512;

/// The most matches in one response.
pub const MATCHES_MAX: usize = 200;

/// The longest pattern. Matching takes time proportional to the pattern times the key.
const PATTERN_BYTES_MAX: usize = 1024;

/// The number of largest keys in one response.
const LARGEST_MAX: usize = 30;

const TYPES: [&str; 9] =
    ["string", "hash", "list", "set", "zset", "stream", "array", DOCUMENT, FILTER];

/// Keys with their types and sizes.
pub type Page = super::groups::Page<(String, u64)>;

/// A key of a [`Page`].
pub struct Listed<'a> {
    pub key: &'a [u8],
    pub kind: &'a str,
    size: u64,
}

impl Page {
    fn of_list(reply: &Reply) -> Page {
        let rows =
            reply.elements().get(2..).unwrap_or_default().as_chunks::<3>().0.iter().map(|words| {
                (
                    words[0].bytes().to_vec(),
                    (words[1].text(), words[2].number().unwrap_or_default()),
                )
            });
        Page { rows: rows.collect(), has_more: reply.at(0).number() == Some(1) }
    }

    pub fn keys(&self) -> impl Iterator<Item = Listed<'_>> {
        self.rows.iter().map(|(key, (kind, size))| Listed { key, kind, size: *size })
    }
}

#[derive(Deserialize)]
pub struct Scan {
    #[serde(default)]
    pub pattern: Bytes,
    #[serde(rename = "type")]
    kind: Option<String>,
    /// The last key that the previous request has visited.
    after: Option<Key>,
}

impl Scan {
    /// Whether a type passes the filter.
    pub fn includes(&self, kind: &str) -> bool {
        self.kind.as_ref().is_none_or(|wanted| wanted == kind)
    }
}

impl Session {
    /// Reads one page, with up to `limit` keys of each group.
    pub(super) fn list(
        &mut self,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Page, Error> {
        let limit = limit.to_string();
        let mut list =
            vec![b"LIST", prefix, b"WITHTYPES", b"WITHSIZES", b"LIMIT", limit.as_bytes()];
        list.extend(after.into_iter().flat_map(|after| [b"AFTER", after]));
        self.each_group(|it, _| Ok(Page::of_list(&it.store.call(&list)?))).map(Page::merge)
    }

    /// Visits the keys that the user may list and that the pattern's prefix allows, until the slice
    /// ends or `visit` breaks. Returns the number of keys, and the position if more may follow.
    fn scan(
        &mut self,
        scan: &Scan,
        mut visit: impl FnMut(&Listed<'_>) -> ControlFlow<()>,
    ) -> Result<Value, Error> {
        if !TYPES.iter().any(|kind| scan.includes(kind)) {
            return Err(Error::Invalid(format!("the type must be one of {}", TYPES.join(", "))));
        }
        let (wanted, deadline) = (literal_prefix(&scan.pattern), Instant::now() + SLICE);
        let (mut after, mut scanned) = (scan.after.as_ref().map(|after| after.to_vec()), 0);
        for prefix in self.prefixes(b"LIST") {
            let prefix = if wanted.starts_with(&prefix) { wanted } else { &prefix };
            let mut has_more = prefix.starts_with(wanted);
            while has_more {
                let page = self.list(prefix, after.as_deref(), PAGE_KEYS)?;
                has_more = page.has_more;
                let mut keys = page.keys().inspect(|_| scanned += 1);
                let stop = keys.find(|it| scan.includes(it.kind) && visit(it).is_break());
                let last = stop.as_ref().map(|it| it.key).or(page.keys().last().map(|it| it.key));
                if stop.is_some() || has_more && Instant::now() >= deadline {
                    return Ok(json!({ "scanned": scanned, "after": last.map(encode) }));
                }
                after = last.map(<[u8]>::to_vec).or(after);
            }
        }
        Ok(json!({ "scanned": scanned, "after": null }))
    }

    /// Returns the next keys that match a glob pattern.
    pub(super) fn search(&mut self, scan: Scan) -> Result<Value, Error> {
        let mut found = Vec::new();
        let mut result = self.find(&scan, |listed| {
            found.push(json!({ "name": encode(listed.key), "type": listed.kind }));
        })?;
        result["keys"] = found.into();
        Ok(result)
    }

    /// Like [`scan`](Session::scan), but visits only matches, and as many as fit in a response.
    pub(super) fn find(
        &mut self,
        scan: &Scan,
        mut visit: impl FnMut(&Listed<'_>),
    ) -> Result<Value, Error> {
        if scan.pattern.len() > PATTERN_BYTES_MAX {
            return Err(Error::Invalid(format!("a pattern has at most {PATTERN_BYTES_MAX} bytes")));
        }
        let (mut count, mut bytes) = (0, 0);
        self.scan(scan, |listed| {
            if kvorum_commands::matches(&scan.pattern, listed.key) {
                count += 1;
                bytes += listed.key.len();
                visit(listed);
            }
            let is_full = count == MATCHES_MAX || bytes >= PAGE_BYTES_MAX;
            if is_full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })
    }

    /// Returns the largest of the next keys. The page merges the responses.
    pub(super) fn largest(&mut self, scan: Scan) -> Result<Value, Error> {
        let mut largest: BinaryHeap<Reverse<(u64, String, String)>> = BinaryHeap::new();
        let mut total = 0_u64;
        let mut result = self.scan(&scan, |listed| {
            total = total.saturating_add(listed.size);
            let least = largest.peek().filter(|_| largest.len() == LARGEST_MAX);
            if least.is_none_or(|Reverse((size, ..))| listed.size > *size) {
                largest.push(Reverse((listed.size, encode(listed.key), listed.kind.to_owned())));
            }
            if largest.len() > LARGEST_MAX {
                largest.pop();
            }
            ControlFlow::Continue(())
        })?;
        let keys = largest.into_sorted_vec().into_iter();
        let keys =
            keys.map(|Reverse((size, name, it))| json!({ "name": name, "type": it, "size": size }));
        result["keys"] = keys.collect();
        result["size"] = total.into();
        Ok(result)
    }
}
