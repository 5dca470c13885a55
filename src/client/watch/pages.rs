//! The key listing of a resynchronizing watch. Pages are read in sequence, each at least as recent
//! as the previous one. Changes that a page already reflects are not delivered again.

use std::collections::VecDeque;

use kvorum_protocol::LogIndex;

use super::{WatchEvent, WatchedKeys};
use crate::calls::{Calls, Versioned};
use crate::error::Error;
use crate::list;

/// The position of the listing.
#[derive(Debug, Default)]
pub struct Pages {
    /// The last key received.
    after: Option<Vec<u8>>,
    /// The log index of the last page. The next page must not be older, even with stale reads.
    version: LogIndex,
}

/// The key range and log index of one page.
#[derive(Debug)]
pub struct Page {
    /// The exclusive lower bound; `None` for the first page.
    after: Option<Vec<u8>>,
    /// The inclusive upper bound; `None` for the last page.
    last: Option<Vec<u8>>,
    /// The log index that the page reflects.
    pub version: LogIndex,
}

impl Page {
    /// Whether this is the last page.
    pub fn is_last(&self) -> bool {
        self.last.is_none()
    }

    /// Whether the page already reflects the change of `key` at `version`.
    pub fn shows(&self, key: &[u8], version: LogIndex) -> bool {
        version <= self.version
            && self.after.as_deref().is_none_or(|after| key > after)
            && self.last.as_deref().is_none_or(|last| key <= last)
    }
}

impl Pages {
    /// Fetches the next page and appends its keys to `events`.
    ///
    /// # Errors
    /// No server answered in time, or the reply was malformed.
    pub fn next(
        &mut self,
        mut calls: Calls<'_>,
        target: &WatchedKeys,
        events: &mut VecDeque<WatchEvent>,
    ) -> Result<Page, Error> {
        let WatchedKeys { ref prefix, is_whole_key, with_collections } = *target;
        // A key sorts before all other keys that have it as a prefix.
        let mut options: Vec<&[u8]> = if is_whole_key { vec![b"LIMIT", b"1"] } else { Vec::new() };
        options.extend(with_collections.then_some(&b"WITHTYPES"[..]));
        calls.options.min_version = calls.options.min_version.max(self.version);
        let mut listed = list::Page::ask(&calls, prefix, self.after.as_deref(), true, &options)?;
        let version = listed.version;
        self.version = version;
        let mut last = None;
        while let Some((key, Versioned { version, value })) = listed.next()? {
            last = Some(key.clone());
            let type_name = with_collections.then(|| listed.next_type()).transpose()?;
            if !is_whole_key || key == *prefix {
                events.push_back(match type_name.filter(|name| name != "string") {
                    Some(type_name) => WatchEvent::CollectionChanged { key, type_name, version },
                    None => WatchEvent::Set { key, value, version },
                });
            }
        }
        let has_more = listed.has_more && !is_whole_key;
        let after = std::mem::replace(&mut self.after, last.clone());
        Ok(Page { after, last: last.filter(|_| has_more), version })
    }
}
