//! One level of the key tree. A *folder* is a prefix that ends at the next `:` or `/`.
//!
//! A level is read with `LIST`. If a page of keys lies entirely in one folder, the next page starts
//! after that folder, so the cost depends on the number of entries and not on the keys below them.

use std::time::Instant;

use kvorum_protocol::limits::{KEY_BYTES_MAX, PAGE_BYTES_MAX};
use serde::Deserialize;
use serde_json::{Value, json};

use super::Session;
use super::bytes::{Key, encode};
use super::scan::{Page, SLICE};
use crate::error::Error;

/// A response ends once it has this many entries.
const ENTRIES_SOFT: usize = 100;

/// The size of a page, and therefore the most keys that are counted in a folder.
const PAGE_KEYS: usize = 100;

#[derive(Deserialize)]
pub struct Level {
    prefix: Key,
    /// The name of the last entry that the page has.
    after: Option<Key>,
}

/// Returns the folder directly under `prefix` that contains `key`.
fn folder_of<'a>(prefix: &[u8], key: &'a [u8]) -> Option<&'a [u8]> {
    let end = memchr::memchr2(b':', b'/', key.strip_prefix(prefix)?)?;
    Some(&key[..=prefix.len() + end])
}

impl Session {
    /// Reads the keys after an entry, and after all keys in it if it is a folder.
    fn page_after(&mut self, prefix: &[u8], entry: Option<&[u8]>) -> Result<Page, Error> {
        let Some(folder) = entry.and_then(|entry| folder_of(prefix, entry)) else {
            return self.list(prefix, entry, PAGE_KEYS);
        };
        let mut after = [folder, &[u8::MAX]].concat();
        let page = self.list(prefix, Some(&after), PAGE_KEYS)?;
        if page.keys().next().is_none_or(|first| !first.key.starts_with(folder)) {
            return Ok(page);
        }
        // Only the longest such bound is above every binary key in the folder.
        after.resize(KEY_BYTES_MAX, u8::MAX);
        self.list(prefix, Some(&after), PAGE_KEYS)
    }

    /// Returns the next keys and folders under a prefix, and whether more follow.
    pub(super) fn tree(&mut self, level: &Level) -> Result<Value, Error> {
        let (prefix, deadline) = (&*level.prefix, Instant::now() + SLICE);
        let mut after = level.after.as_ref().map(|entry| entry.to_vec());
        let (mut entries, mut bytes) = (Vec::new(), 0);
        loop {
            let page = self.page_after(prefix, after.as_deref())?.limit(PAGE_KEYS);
            let keys: Vec<_> = page.keys().collect();
            let folder = |key| folder_of(prefix, key);
            let groups =
                keys.chunk_by(|a, b| folder(a.key).is_some() && folder(a.key) == folder(b.key));
            let mut groups: Vec<_> = groups.collect();
            // The last folder may continue, so the next page counts it from its start.
            let is_cut = page.has_more && groups.len() == 1;
            if page.has_more && !is_cut {
                groups.pop_if(|last| folder(last[0].key).is_some());
            }
            for group in &groups {
                let first = &group[0];
                bytes += first.key.len();
                entries.push(match folder(first.key) {
                    Some(name) => {
                        json!({ "name": encode(name), "keys": group.len(), "more": is_cut })
                    }
                    None => json!({ "name": encode(first.key), "type": first.kind }),
                });
            }
            let is_full = entries.len() >= ENTRIES_SOFT || bytes >= PAGE_BYTES_MAX;
            let last = groups.last().filter(|_| page.has_more);
            match last {
                Some(last) if !is_full && Instant::now() < deadline => {
                    after = Some(last[0].key.to_vec());
                }
                _ => return Ok(json!({ "entries": entries, "more": page.has_more })),
            }
        }
    }
}
