//! The names of the keys that have changed since the position of an export, and the session that
//! reads them. Neither is part of the replicated state: see [`kvorum_commands::changes`].

mod session;

use std::cell::RefCell;
use std::collections::BTreeSet;

use kvorum_commands::changes::{EXPORT_RECORD, parse_export_record};
use kvorum_commands::keyspace::{ChangesRefusal, ChangesRequest, RoundEnd};
use kvorum_protocol::limits::{DATABASES, FUNCTIONS, SETTINGS};
use kvorum_protocol::{LogIndex, LogTimeMs};

use super::moving::{CHANGED_BYTES_MAX, NAME_BYTES};
use super::{Clock, Discarded, Store};
use crate::metadata::StateMetadata;
use session::Session;

/// A change: its entry, the store index of the database, and the key. Without a key, the whole
/// database was replaced.
type Noted = (LogIndex, u8, Option<Box<[u8]>>);

/// The changes after an index. A key that changes again loses its earlier place.
pub(super) struct ActiveJournal {
    after: LogIndex,
    /// The journal ends at this time, unless the export renews its position.
    deadline: LogTimeMs,
    changes: BTreeSet<Noted>,
    bytes: usize,
    session: RefCell<Option<Session>>,
}

fn bytes_of((_, _, key): &Noted) -> usize {
    2 * NAME_BYTES + key.as_ref().map_or(0, |key| key.len())
}

impl ActiveJournal {
    fn insert(&mut self, noted: Noted) {
        let bytes = bytes_of(&noted);
        self.bytes += if self.changes.insert(noted) { bytes } else { 0 };
    }
}

/// The journal, which is active while an export follows this store.
#[derive(Default)]
pub(crate) struct Journal {
    pub(super) active: Option<Box<ActiveJournal>>,
}

impl Journal {
    /// Calls `each` for the items of the next page, if its round has begun.
    pub(super) fn next_items<'a>(&self, store: &'a Store, each: &mut dyn FnMut(super::Wanted<'a>)) {
        if let Some(journal) = &self.active
            && let Some(session) = &*journal.session.borrow()
        {
            session.next_items(store, each);
        }
    }

    fn end(&mut self, discarded: &mut Discarded) {
        let session = self.active.take().and_then(|journal| journal.session.into_inner());
        session.into_iter().flat_map(Session::into_collections).for_each(|it| discarded.push(it));
    }

    /// Frees in slices the collections that the session no longer needs, or all if it is abandoned.
    fn discard_for_session(&mut self, time: LogTimeMs, discarded: &mut Discarded) {
        let Some(session) = self.active.as_mut().map(|it| it.session.get_mut()) else { return };
        let unused = match session.take_if(|session| session.is_abandoned(time)) {
            Some(abandoned) => abandoned.into_collections(),
            None => session.as_mut().map(Session::take_unused).unwrap_or_default(),
        };
        unused.into_iter().for_each(|large| discarded.push(large));
    }

    fn limit(&mut self, time: LogTimeMs, discarded: &mut Discarded) {
        let is_over = |it: &ActiveJournal| it.bytes > CHANGED_BYTES_MAX || it.deadline <= time;
        if self.active.as_deref().is_some_and(is_over) {
            self.end(discarded);
        }
    }

    /// Starts the journal or renews it until `deadline`, and drops the changes up to `index`.
    fn keep(&mut self, clock: &Clock, deadline: LogTimeMs, index: LogIndex) {
        let after = clock.applied;
        let journal = self.active.get_or_insert_with(|| {
            let (changes, session) = Default::default();
            Box::new(ActiveJournal { after, deadline, changes, bytes: 0, session })
        });
        journal.after = journal.after.max(index);
        journal.deadline = deadline;
        while let Some(first) = journal.changes.first().filter(|first| first.0 <= index) {
            journal.bytes -= bytes_of(first);
            journal.changes.pop_first();
        }
    }

    /// Notes that a key is about to change. `version` returns its present version, if it has one.
    pub(super) fn note_change(
        &mut self,
        clock: &Clock,
        database: u8,
        key: &[u8],
        version: impl FnOnce() -> Option<LogIndex>,
        discarded: &mut Discarded,
    ) {
        if database >= DATABASES {
            // The export copies the search indexes together with the functions.
            let is_catalog = (database, key) == (SETTINGS, super::search::Catalog::KEY);
            let database = if is_catalog { FUNCTIONS } else { database };
            return self.note_replaced(clock, database, discarded);
        }
        let Some(journal) = &mut self.active else { return };
        let version = version().unwrap_or(clock.applied);
        let mut noted = (version, database, Some(key.into()));
        if version > journal.after && journal.changes.remove(&noted) {
            journal.bytes -= bytes_of(&noted);
        }
        noted.0 = clock.applied;
        journal.insert(noted);
        self.limit(clock.time, discarded);
    }

    /// Notes that any item of a database may have changed.
    fn note_replaced(&mut self, clock: &Clock, database: u8, discarded: &mut Discarded) {
        let is_exported = database < DATABASES || database == FUNCTIONS;
        if let Some(journal) = self.active.as_mut().filter(|_| is_exported) {
            journal.insert((clock.applied, database, None));
            self.limit(clock.time, discarded);
        }
    }

    /// Appends the next page of the changes of `store`.
    pub(crate) fn read(
        &self,
        store: &Store,
        metadata: &StateMetadata,
        request: &ChangesRequest,
        page: &mut Vec<u8>,
    ) -> Result<Option<RoundEnd>, ChangesRefusal> {
        let is_kept = |it: &&ActiveJournal| (it.after..=store.applied()).contains(&request.after);
        let journal = self.active.as_deref().filter(is_kept).ok_or(ChangesRefusal::Lost)?;
        let mut session = journal.session.borrow_mut();
        if request.sequence == 0 {
            *session = Some(Session::new(request.session, session.take()));
        }
        let session = session.as_mut().filter(|session| session.expects(request));
        let session = session.ok_or(ChangesRefusal::Reset)?;
        Ok(session.read(store, metadata, &journal.changes, request, page))
    }
}

impl Store {
    /// Starts or ends the journal as the export's record requires, and drops the changes up to
    /// `index`.
    pub fn keep_changes(&mut self, index: LogIndex) {
        let record = self.item(SETTINGS, EXPORT_RECORD).map(super::Item::value);
        let Some((deadline, _)) = record.and_then(parse_export_record) else {
            return self.journal.end(&mut self.discarded);
        };
        self.journal.keep(&self.clock, deadline, index);
        self.journal.discard_for_session(self.clock.time, &mut self.discarded);
    }

    /// Notes that any item of a database may have changed.
    pub(crate) fn note_replaced(&mut self, database: u8) {
        self.journal.note_replaced(&self.clock, database, &mut self.discarded);
        self.search.iter_mut().for_each(|indexes| indexes.note_replaced(database));
    }
}
