//! One page of the members or elements of a value in a JSON document. Values are sent as text,
//! because JavaScript would round their integers and reorder their members.

use std::sync::Mutex;

use kvorum_json::Json;
use serde_json::{Value, json};

use super::Session;
use super::bytes::encode;
use super::value::Page;
use crate::error::Error;
use crate::reply::{Budget, STRING_BYTES_MAX};

const PAGE_ROWS: usize = 100;

/// The most bytes sent of each name and each child of a value that is too large to be sent whole.
const CELL_BYTES_MAX: usize = 4 << 10;

/// No command returns a range of members, so a page needs the whole value. To bound the memory,
/// only one session at a time reads a document above this size.
const LARGE_BYTES: u64 = 4 << 20;
static LARGE_READ: Mutex<()> = Mutex::new(());

fn cell(bytes: &[u8], limit: usize) -> Value {
    json!({ "bytes": encode(&bytes[..bytes.len().min(limit)]), "length": bytes.len() })
}

impl Session {
    /// Returns rows of names and values, and a description of the value that contains them. The
    /// cursor is a position followed by a path, such as `100$["a"]`. Both are optional.
    pub(super) fn document_page(
        &mut self,
        key: &[u8],
        cursor: &str,
        length: u64,
    ) -> Result<(Page, Value), Error> {
        let (start, steps) = cursor.split_once('$').unwrap_or((cursor, ""));
        let Ok(start) = format!("0{start}").parse::<usize>() else {
            return Err(Error::Invalid("the position must be a whole number".into()));
        };
        let path = format!("${steps}");
        let _guard = (length > LARGE_BYTES).then(|| LARGE_READ.lock());
        // The document may have grown since it was measured.
        let string_bytes = usize::try_from(length + LARGE_BYTES).unwrap_or(usize::MAX);
        let mut budget = Budget { string_bytes, ..Budget::default() };
        let get = [b"JSON.GET", key, path.as_bytes()];
        let reply = self.store.with_node(|node| node.call_within(&get, &mut budget))?;
        if reply.bytes().len() == string_bytes {
            return Err(Error::Unavailable("the document has grown while it was read; try again"));
        }
        let Some(value) = Json::new(reply.bytes()).children().next() else {
            return Err(Error::Reply("this part of the document no longer exists".into()));
        };
        let is_whole = value.text().len() <= STRING_BYTES_MAX;
        let limit = if is_whole { STRING_BYTES_MAX } else { CELL_BYTES_MAX };
        let rows = value.members().skip(start).take(PAGE_ROWS).map(|(name, child)| {
            json!([cell(&name.string().unwrap_or_default(), limit), cell(child.text(), limit)])
        });
        let (count, end) = (value.members().count(), start.saturating_add(PAGE_ROWS));
        let text = cell(value.text(), STRING_BYTES_MAX);
        let part = json!({ "path": path, "start": start, "count": count, "text": text });
        Ok(((rows.collect(), (end < count).then(|| format!("{end}{path}"))), part))
    }
}
