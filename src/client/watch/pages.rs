//! The key listing of a resynchronizing watch. Pages are read in sequence, each at least as recent
//! as the previous one. Changes that a page already reflects are not delivered again.

use std::collections::VecDeque;
use std::time::Instant;

use kvorum_protocol::LogIndex;
use kvorum_protocol::shards::{SlotSet, hash_slot};

use super::{WatchEvent, WatchedKeys};
use crate::calls::{Calls, Versioned, split};
use crate::error::Error;
use crate::list;

/// The position of the listing.
#[derive(Debug)]
pub struct Pages {
    /// The slots that are still to be listed, each set with the last key received. Outside a store,
    /// there is one element without slots.
    rest: Vec<(Option<SlotSet>, Option<Vec<u8>>)>,
    /// The log index of the last page. The next page must not be older, even with stale reads.
    version: LogIndex,
}

/// The keys and the log index of one page.
#[derive(Debug)]
pub struct Page {
    /// The exclusive lower bound; `None` for the first page.
    after: Option<Vec<u8>>,
    /// The inclusive upper bound; `None` for the last page.
    last: Option<Vec<u8>>,
    /// `None` for all slots.
    slots: Option<SlotSet>,
    /// The group that has returned it.
    pub group: u32,
    /// The log index that the page reflects.
    pub version: LogIndex,
}

impl Page {
    /// Whether the page already reflects the change of `key` at `version`, in whichever group.
    pub fn shows(&self, key: &[u8], version: LogIndex) -> bool {
        version <= self.version
            && self.after.as_deref().is_none_or(|after| key > after)
            && self.last.as_deref().is_none_or(|last| key <= last)
            && has_key(self.slots.as_ref(), key)
    }
}

fn has_key(slots: Option<&SlotSet>, key: &[u8]) -> bool {
    slots.is_none_or(|slots| slots.contains(hash_slot(key)))
}

impl Pages {
    /// Starts to list these slots of a store, or a single cluster.
    pub fn new(slots: Option<SlotSet>) -> Pages {
        Pages { rest: vec![(slots, None)], version: LogIndex(0) }
    }

    /// Whether all pages were fetched.
    pub fn is_done(&self) -> bool {
        self.rest.is_empty()
    }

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
        let WatchedKeys { ref prefix, is_whole_key, with_collections, .. } = *target;
        let (wanted, after) = self.rest.last().expect("the listing is not done").clone();
        let mut words = list::Page::command(prefix, after.as_deref(), true);
        if is_whole_key {
            // A key sorts before all other keys that have it as a prefix.
            words.extend([&b"LIMIT"[..], b"1"]);
        }
        words.extend(with_collections.then_some(&b"WITHTYPES"[..]));
        let (group, value, slots, others) = match wanted {
            None => {
                calls.options.min_version = calls.options.min_version.max(self.version);
                (calls.cluster.number, calls.direct().command(&words)?, None, SlotSet::default())
            }
            Some(wanted) => {
                let part = calls.routed(Instant::now())?.part(&wanted, |_| words.clone())?;
                let (slots, others) = split(&wanted, &part.slots);
                (part.group, part.value, Some(slots), others)
            }
        };
        let mut listed = list::Page::parse(value, true)?;
        self.version = listed.version;
        let mut last = None;
        while let Some((key, Versioned { version, value })) = listed.next()? {
            last = Some(key.clone());
            let type_name = with_collections.then(|| listed.next_type()).transpose()?;
            if (!is_whole_key || key == *prefix) && has_key(slots.as_ref(), &key) {
                events.push_back(match type_name.filter(|name| name != "string") {
                    Some(type_name) => WatchEvent::CollectionChanged { key, type_name, version },
                    None => WatchEvent::Set { key, value, version },
                });
            }
        }
        let last = last.filter(|_| listed.has_more && !is_whole_key);
        self.rest.pop();
        self.rest.extend((!others.is_empty()).then(|| (Some(others), after.clone())));
        self.rest.extend(last.is_some().then(|| (slots.clone(), last.clone())));
        Ok(Page { after, last, slots, group, version: listed.version })
    }
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::shards::{Handover, Move};

    use super::super::stream::Item;
    use super::*;
    use crate::{Client, Options, Watch, WatchFrom};

    #[test]
    fn a_page_is_dropped_at_a_give_of_its_group_but_not_at_a_take() {
        // Neither the client nor the watch connects.
        let client = Client::new(["127.0.0.1:1"], Options::default()).unwrap();
        let mut watch = client.watch_from("k", WatchFrom::Version(LogIndex(1))).unwrap();
        let (group, version) = (watch.streams[0].group(), LogIndex(5));
        watch.ahead.push(Page { after: None, last: None, slots: None, group, version });
        for (index, source, target, pages) in [(5, group + 1, group, 1), (6, group, group + 1, 0)] {
            let order = Move { source, target, ..Move::default() };
            let handover = Box::new(Handover { order, ..Handover::default() });
            Watch::take(&mut watch, 0, Item::Handover(LogIndex(index), handover));
            assert_eq!(watch.ahead.len(), pages);
        }
    }
}
