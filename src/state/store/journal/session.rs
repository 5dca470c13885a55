//! Encodes the present state of changed keys, page by page.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use kvorum_collections::{Changes, CollectionRef, Large};
use kvorum_commands::changes::{Change, Content};
use kvorum_commands::keyspace::{ChangesRequest, RoundEnd};
use kvorum_protocol::{LogIndex, LogTimeMs};

use super::Noted;
use crate::metadata::StateMetadata;
use crate::store::{Item, Store, Wanted, tier};

/// A page ends with the record that takes it past this size.
const PAGE_BYTES: usize = 256 << 10;

/// A round takes about this many names from the journal, and as many from a scan.
const ROUND_KEYS: usize = 2048;

/// A smaller collection is sent whole each time.
const BASE_BYTES_MIN: u64 = 16 << 10;

/// A base or a session that is not used for this long is dropped.
const UNUSED_MS_MAX: u64 = 5 * 60 * 1000;

/// The number of a database, as clients see it, and a key.
type Name = (u8, Box<[u8]>);

/// A key to send, or without one a replaced database.
struct Task {
    db_index: u8,
    key: Option<Box<[u8]>>,
    /// The key is from the journal, so it is likely to change again.
    has_changed: bool,
}

impl Task {
    fn item<'a>(&self, store: &'a Store) -> Option<&'a Item> {
        store.item(self.db_index, self.key.as_ref()?)
    }
}

/// A large collection that is being sent.
struct Transfer {
    name: Name,
    expires_at: Option<u64>,
    changes: Changes,
}

/// The state of a reader between its requests.
#[derive(Default)]
pub(super) struct Session {
    id: u64,
    sequence: u64,
    read_at: LogTimeMs,
    /// The end of the round in progress, whose rest is in `transfer` and `tasks`.
    round: Option<RoundEnd>,
    transfer: Option<Transfer>,
    tasks: VecDeque<Task>,
    /// The collections of which the reader has copies, and when each was sent. A base shares its
    /// memory with the key's value, apart from the changes since.
    bases: BTreeMap<Name, (Large, LogTimeMs)>,
    /// When `bases` was last searched for unused ones.
    swept_at: LogTimeMs,
    /// Former bases. A read cannot hand them to the store, which frees them in slices.
    unused: Vec<Large>,
}

impl Session {
    /// Starts a session in place of `former`.
    pub(super) fn new(id: u64, former: Option<Session>) -> Session {
        let unused = former.map(Session::into_collections).unwrap_or_default();
        Session { id, unused, ..Session::default() }
    }

    pub(super) fn expects(&self, request: &ChangesRequest) -> bool {
        (self.id, self.sequence) == (request.session, request.sequence)
    }

    pub(super) fn is_abandoned(&self, now: LogTimeMs) -> bool {
        is_unused(self.read_at, now)
    }

    pub(super) fn take_unused(&mut self) -> Vec<Large> {
        std::mem::take(&mut self.unused)
    }

    pub(super) fn into_collections(mut self) -> Vec<Large> {
        self.unused.extend(self.bases.into_values().map(|(base, _)| base));
        self.unused
    }

    /// Calls `each` for the items of about one page.
    pub(super) fn next_items<'a>(&self, store: &'a Store, each: &mut dyn FnMut(Wanted<'a>)) {
        let pages = self.transfer.iter().flat_map(|it| it.changes.next_pages(tier::PAGES_AHEAD));
        pages.map(Wanted::page).for_each(&mut *each);
        let (mut items, mut bytes) =
            (self.tasks.iter().take(ROUND_KEYS).filter_map(|task| task.item(store)), 0);
        while bytes < PAGE_BYTES
            && let Some(item) = items.next()
        {
            each(Wanted::Value(item));
            bytes += item.bytes();
        }
    }

    /// Appends a page, and returns the end of the round if the page is its last.
    pub(super) fn read(
        &mut self,
        store: &Store,
        metadata: &StateMetadata,
        changes: &BTreeSet<Noted>,
        request: &ChangesRequest,
        page: &mut Vec<u8>,
    ) -> Option<RoundEnd> {
        self.sequence += 1;
        self.read_at = store.time();
        if self.round.is_none() {
            self.forget_unused_bases(page);
            self.round = Some(self.begin_round(store, metadata, changes, request));
        }
        while page.len() < PAGE_BYTES {
            if self.transfer.is_some() {
                // A chunk may take long to find, so only the last one shares its page with more.
                if !self.continue_transfer(page) {
                    break;
                }
            } else if store.tier.is_some()
                && self.tasks.front().and_then(|task| task.item(store)).is_some_and(Item::is_absent)
            {
                // The next request fetches the value.
                break;
            } else if let Some(task) = self.tasks.pop_front() {
                self.encode(store, metadata, task, page);
            } else {
                return self.round.take();
            }
        }
        None
    }

    fn forget_unused_bases(&mut self, page: &mut Vec<u8>) {
        let now = self.read_at;
        if !is_unused(self.swept_at, now) {
            return;
        }
        self.swept_at = now;
        let unused = self.bases.extract_if(.., |_, (_, sent_at)| is_unused(*sent_at, now));
        for ((database, key), (base, _)) in unused {
            Change::new(Content::Forget, database, &key).encode(page);
            self.unused.push(base);
        }
    }

    fn begin_round(
        &mut self,
        store: &Store,
        metadata: &StateMetadata,
        changes: &BTreeSet<Noted>,
        request: &ChangesRequest,
    ) -> RoundEnd {
        let mut end = RoundEnd { through: store.applied(), is_current: true, cursor: None };
        let mut last = request.after;
        for (index, db_index, key) in changes.range((LogIndex(request.after.0 + 1), 0, None)..) {
            if *index > last && self.tasks.len() >= ROUND_KEYS {
                end.through = last;
                end.is_current = false;
                break;
            }
            last = *index;
            self.tasks.push_back(Task { db_index: *db_index, key: key.clone(), has_changed: true });
        }
        end.cursor = request.scan.and_then(|(database, cursor)| {
            let db_index = metadata.db_index(database);
            store.database(db_index).scan(cursor, ROUND_KEYS, |item| {
                let key = Some(item.key().into());
                self.tasks.push_back(Task { db_index, key, has_changed: false });
            })
        });
        end
    }

    fn encode(&mut self, store: &Store, metadata: &StateMetadata, task: Task, page: &mut Vec<u8>) {
        let database = metadata.database_at(task.db_index).unwrap_or(task.db_index);
        let Some(key) = task.key else {
            let bases = self.bases.extract_if(.., |name, _| name.0 == database);
            self.unused.extend(bases.map(|(_, (base, _))| base));
            return Change::new(Content::Replaced, database, &[]).encode(page);
        };
        if !store.slots.shows(&key) {
            return;
        }
        let item = store.item(task.db_index, &key).filter(|item| item.lease().is_none());
        let name = (database, key);
        let base = self.bases.remove(&name).map(|(base, _)| base);
        self.unused.extend(base.clone());
        let Some(item) = item else {
            return Change::new(Content::Absent, database, &name.1).encode(page);
        };
        let expires_at = item.deadline().map(|deadline| deadline.0);
        let (content, bytes) = match item.collection() {
            None if item.attributes().unpack().flags != 0 => (Content::FlaggedString, item.value()),
            None => (Content::String, item.value()),
            Some(CollectionRef::Packed(kind, bytes)) => (Content::Packed(kind), bytes),
            Some(CollectionRef::Large(large)) => {
                let base = base.filter(|base| base.kind() == large.kind());
                if base.is_none() {
                    Change::new(Content::Begin(large.kind()), database, &name.1).encode(page);
                }
                if large.summary().bytes >= BASE_BYTES_MIN && (task.has_changed || base.is_some()) {
                    self.bases.insert(name.clone(), (large.clone(), self.read_at));
                }
                let changes =
                    large.changes_since(&base.unwrap_or_else(|| Large::new(large.kind())));
                self.transfer = Some(Transfer { name, expires_at, changes });
                return;
            }
        };
        Change { content, database, key: &name.1, expires_at, bytes }.encode(page);
    }

    /// Appends the next chunk of the transfer, and returns whether it was the last.
    fn continue_transfer(&mut self, page: &mut Vec<u8>) -> bool {
        let Some(Transfer { name, expires_at, changes }) = &mut self.transfer else { return true };
        let change =
            |content| Change { expires_at: *expires_at, ..Change::new(content, name.0, &name.1) };
        let mut chunk = Vec::new();
        // One more step often finds the end, but two huge elements would not fit in a reply.
        let has_more = changes.next(PAGE_BYTES, &mut chunk)
            && (chunk.len() > 4 * PAGE_BYTES || changes.next(1, &mut chunk));
        Change { bytes: &chunk, ..change(Content::Chunk) }.encode(page);
        if has_more {
            return false;
        }
        change(Content::End).encode(page);
        if !self.bases.contains_key(name) {
            change(Content::Forget).encode(page);
        }
        self.transfer = None;
        true
    }
}

fn is_unused(since: LogTimeMs, now: LogTimeMs) -> bool {
    since.0.saturating_add(UNUSED_MS_MAX) <= now.0
}
