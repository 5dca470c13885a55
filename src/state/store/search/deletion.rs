//! Finds the documents of a dropped index, for the leader's entries that delete them.
//!
//! The walk tests each key as a build would, and does not read the index, which may be incomplete.
//! So a new leader can start again from the replicated [`Deletions`].

use std::ops::Range;

use kvorum_protocol::LogIndex;
use kvorum_protocol::limits::SETTINGS;
use kvorum_search::{Deletions, Schema, is_indexable};

use crate::store::tier::{self, Waiter};
use crate::store::{BUCKETS, HashSecret, Item, Store, Wanted};

/// The work of one step, in the units of [`kvorum_search::Put::work`].
const STEP_WORK: usize = 4096;

/// The size of the documents that are fetched together, unless one is larger.
const FETCHED_BYTES_SOFT: u64 = 1 << 20;

/// The size of the names in one entry. Each counts with its version.
const NAMED_BYTES_SOFT: usize = 64 << 10;
const VERSION_BYTES: usize = 16;

/// A walk through the keys for the first pending deletion.
pub struct DocumentWalk {
    /// `None` if the definition is invalid.
    schema: Option<Schema>,
    key_set: u8,
    versions: Range<LogIndex>,
    /// The secret that determines the buckets.
    secret: HashSecret,
    next_bucket: usize,
    /// The keys whose values have yet to be tested.
    candidates: Vec<Box<[u8]>>,
    /// The documents that no entry has named yet.
    pub found: Vec<(Box<[u8]>, LogIndex)>,
}

/// The state of a walk after a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WalkState {
    /// It can take another step.
    Running,
    /// It waits for cold values.
    Fetching,
    /// It has found enough for an entry, or has visited all keys.
    Ready,
}

pub(super) fn deletions(store: &Store) -> Deletions<'_> {
    Deletions::decode(store.item(SETTINGS, Deletions::KEY).map_or(&[], Item::value))
}

impl DocumentWalk {
    /// Whether any deletion is pending.
    #[inline]
    #[must_use]
    pub fn is_needed(store: &Store) -> bool {
        store.has_pending_deletions
    }

    /// Whether the deletion that an entry has requested is pending.
    #[must_use]
    pub fn is_needed_for(store: &Store, entry: LogIndex) -> bool {
        DocumentWalk::is_needed(store)
            && deletions(store).pending.iter().any(|it| it.versions.end == entry)
    }

    /// Starts a walk, if a deletion is pending.
    #[must_use]
    pub fn start(store: &Store) -> Option<DocumentWalk> {
        let deletion = deletions(store).pending.into_iter().next()?;
        Some(DocumentWalk {
            schema: Schema::parse(&deletion.words).ok(),
            key_set: deletion.key_set,
            versions: deletion.versions,
            secret: store.secret(),
            next_bucket: 0,
            candidates: Vec::new(),
            found: Vec::new(),
        })
    }

    /// Returns the entry that has requested the deletion.
    #[must_use]
    pub fn entry(&self) -> LogIndex {
        self.versions.end
    }

    /// Does a bounded amount of work.
    pub fn step(&mut self, store: &Store) -> WalkState {
        if std::mem::replace(&mut self.secret, store.secret()) != self.secret {
            self.next_bucket = 0;
        }
        let Some(schema) = &self.schema else { return WalkState::Ready };
        let is_candidate = |item: &&Item| {
            item.database() == self.key_set
                && self.versions.contains(&item.version())
                && item.form().kind() == Some(schema.kind)
                && schema.covers(item.key())
        };
        let mut work = 0;
        while work < STEP_WORK
            && self.candidates.len() < STEP_WORK / 16
            && self.next_bucket < BUCKETS
        {
            let bucket = &store.table.buckets[self.next_bucket];
            bucket.iter().for_each(Item::prefetch_key);
            self.candidates.extend(bucket.iter().filter(is_candidate).map(|it| it.key().into()));
            self.next_bucket += 1;
            work = work + 1 + bucket.len() / 16;
        }
        let document = |key: &[u8]| store.item(self.key_set, key).filter(is_candidate);
        let mut named_bytes: usize = self.found.iter().map(|it| it.0.len() + VERSION_BYTES).sum();
        while work < STEP_WORK && named_bytes < NAMED_BYTES_SOFT {
            let Some(key) = self.candidates.last() else { break };
            let item = document(key);
            if item.is_some_and(Item::is_absent) {
                let next = self.candidates.iter().rev().filter_map(|key| document(key));
                if !fetch(store, &next) {
                    return WalkState::Fetching;
                }
            }
            let (is_document, tested) = item
                .and_then(Item::collection)
                .map_or((false, 1), |it| is_indexable(schema, key, it));
            work += tested;
            if let Some((key, item)) = self.candidates.pop().zip(item.filter(|_| is_document)) {
                named_bytes += key.len() + VERSION_BYTES;
                self.found.push((key, item.version()));
            }
        }
        let has_ended = self.next_bucket == BUCKETS && self.candidates.is_empty();
        if has_ended || named_bytes >= NAMED_BYTES_SOFT {
            WalkState::Ready
        } else {
            WalkState::Running
        }
    }
}

/// Returns whether the values of the first items are in memory, and fetches them otherwise.
fn fetch<'a>(store: &'a Store, items: &(impl Iterator<Item = &'a Item> + Clone)) -> bool {
    tier::fetch(store, Waiter::Deletion, &|each| {
        let mut bytes = 0;
        for item in items.clone() {
            each(Wanted::Value(item));
            bytes += item.size().max(FETCHED_BYTES_SOFT / 64);
            if bytes >= FETCHED_BYTES_SOFT {
                break;
            }
        }
    })
}
