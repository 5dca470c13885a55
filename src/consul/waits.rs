//! Decides when a blocking query returns, and with which index.
//!
//! An existing key and a topic of the registry have an index of their own. A missing key reports
//! the applied index, and the history shows whether it has changed since. The index of a prefix
//! starts at the bound from its [`Directories`], and then follows only its own changes.
//!
//! Each subject remembers its last change for a while after its queries have ended. So a client
//! that asks again causes no search, and its index stays valid after the history has dropped it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Included, Unbounded};

use kvorum_protocol::{Event, LogIndex, What};
use kvorum_state::State;
use kvorum_state::consul::{Change, Keys};
use kvorum_state::history::{Notification, Position, Step};

use crate::directories::Directories;

/// A prefix keeps its index for this many sweeps after its last query. Clients wait on several
/// prefixes in turn, or poll.
const PREFIX_SWEEPS: u8 = 120;

/// The most entries that a search reads in one step.
const SEARCHED_MAX: usize = 8192;

/// Beyond this much memory, a subject is dropped with its last query.
const BYTES_SOFT: usize = 32 << 20;

/// The approximate memory of a subject, beyond its name.
const SUBJECT_BYTES: usize = 256;

/// The part of the state that a query depends on.
#[derive(Clone, Debug)]
pub enum Subject {
    /// One key.
    Key(String),
    /// The keys with a prefix.
    Prefix(String),
    /// The topic of the registry with this name.
    Topic(String),
}

/// The known changes of a subject, and its queries.
#[derive(Default)]
struct Watched {
    /// Every change after this index is reflected in `changed`, or will be.
    since: u64,
    /// The subject's own index when it was added, for which the same holds. It does not lower
    /// `since`, because an index between the two may be one that a restore has lost.
    initial: Option<u64>,
    /// The number of the last pass of the search that it needs.
    pass: u64,
    /// No known change is later.
    changed: u64,
    /// The first value of `since`.
    bound: u64,
    /// The connections that wait.
    waiters: BTreeSet<u64>,
    /// The number of sweeps since its last query.
    idle_sweeps: u8,
}

impl Watched {
    fn mark(&mut self, version: LogIndex, woken: &mut Vec<u64>) {
        if version.0 > self.changed {
            self.changed = version.0;
            woken.extend(std::mem::take(&mut self.waiters));
        }
    }
}

type Table = BTreeMap<Vec<u8>, Watched>;

/// The subjects of a member's blocking queries.
#[derive(Default)]
pub struct Waits {
    /// The database of the keys. It may change only while no query waits for one.
    pub database: u8,
    keys: Table,
    prefixes: Table,
    topics: Table,
    directories: Directories,
    /// The connections that the next [`follow`](Waits::follow) wakes.
    woken: Vec<u64>,
    /// Includes the lengths of all `prefixes`.
    lengths: BTreeSet<usize>,
    bytes: usize,
    /// The changes up to this entry are marked.
    followed: LogIndex,
    /// The position of that entry in the history, if it is known.
    position: Option<Position>,
    /// The pass over older entries that new subjects share, and its last entry.
    search: Option<(Position, LogIndex)>,
    /// The number of that pass, from 1.
    pass: u64,
    /// The start of the next pass.
    next_search: Option<Position>,
}

impl Waits {
    /// Creates the table for the keys of a database.
    #[must_use]
    pub fn new(database: u8) -> Waits {
        Waits { database, ..Waits::default() }
    }

    /// Returns its approximate memory.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether [`follow`](Waits::follow) has work without further entries.
    #[must_use]
    pub fn is_searching(&self) -> bool {
        self.search.is_some() || self.next_search.is_some() || !self.woken.is_empty()
    }

    fn table<'s>(&mut self, subject: &'s Subject) -> (&mut Table, &'s [u8]) {
        match subject {
            Subject::Key(name) => (&mut self.keys, name.as_bytes()),
            Subject::Prefix(name) => (&mut self.prefixes, name.as_bytes()),
            Subject::Topic(name) => (&mut self.topics, name.as_bytes()),
        }
    }

    fn own_index(&self, state: &State, subject: &Subject) -> Option<u64> {
        match subject {
            Subject::Key(key) => {
                let keys = Keys::new(&state.store, state.metadata.db_index(self.database)).ok()?;
                keys.get(key).map(|item| keys.modify_index(item))
            }
            Subject::Prefix(_) => None,
            Subject::Topic(name) => Some(state.store.registry.index_of(name)),
        }
    }

    /// Returns the index of a response. `unchanged` is the index of a query whose wait has timed
    /// out.
    pub fn index(&mut self, state: &State, subject: &Subject, unchanged: Option<u64>) -> u64 {
        let mut own = self.own_index(state, subject);
        if let Subject::Prefix(_) = subject {
            let watched = self.watch(state, subject, None);
            own = Some(watched.changed.max(watched.bound));
            self.release(subject);
        }
        let index =
            if let Subject::Key(_) = subject { own.or(unchanged) } else { unchanged.or(own) };
        index.unwrap_or(state.store.applied().0).max(1)
    }

    /// Returns the entry of a subject, which reflects all applied entries.
    fn watch(&mut self, state: &State, subject: &Subject, initial: Option<u64>) -> &mut Watched {
        let mut woken = std::mem::take(&mut self.woken);
        self.catch_up(state, &mut woken);
        self.woken = woken;
        let mut since = self.followed.0;
        if let Subject::Prefix(prefix) = subject {
            self.lengths.insert(prefix.len());
            since = self.directories.bound(prefix.as_bytes());
        }
        if !matches!(subject, Subject::Topic(_)) {
            state.history.expect_watches();
        }
        let (table, name) = self.table(subject);
        if !table.contains_key(name) {
            table.insert(
                name.to_vec(),
                Watched { since, bound: since, initial, ..Watched::default() },
            );
            self.bytes += SUBJECT_BYTES + name.len();
        }
        self.table(subject).0.get_mut(name).expect("it was added")
    }

    /// Returns whether a query must wait, because no change after `index` is known. Its connection
    /// is then woken when that may no longer hold. The caller must [`leave`](Waits::leave) in any
    /// case.
    pub fn must_wait(
        &mut self,
        state: &State,
        subject: &Subject,
        index: u64,
        connection: u64,
    ) -> bool {
        let (applied, own) = (state.store.applied(), self.own_index(state, subject));
        let (next_pass, mut search) = (self.pass + 1, None);
        let watched = self.watch(state, subject, own);
        if own != Some(index) {
            let is_unknown = index > applied.0 || state.history.is_lost(LogIndex(index));
            if is_unknown || watched.changed > index {
                return false;
            }
            if index < watched.since && Some(index) != watched.initial {
                // An index from before a restore is not in the history.
                search = state.history.position(LogIndex(index), applied);
                if search.is_none() || own > Some(index) {
                    return false;
                }
                watched.since = index;
                watched.pass = next_pass;
            }
        }
        watched.waiters.insert(connection);
        if !matches!(subject, Subject::Topic(_)) {
            self.next_search =
                self.next_search.into_iter().chain(search).min_by_key(Position::delivered);
        }
        true
    }

    /// Whether the subject of a query is known to have no change after an entry.
    pub fn is_unchanged(&mut self, state: &State, subject: &Subject, after: LogIndex) -> bool {
        let is_current = self.followed == state.store.applied() && !self.is_searching();
        let (table, name) = self.table(subject);
        is_current && table.get(name).is_some_and(|it| it.since.max(it.changed) <= after.0)
    }

    /// Ends the query of a connection.
    pub fn leave(&mut self, subject: &Subject, connection: u64) {
        let (table, name) = self.table(subject);
        table.get_mut(name).into_iter().for_each(|it| _ = it.waiters.remove(&connection));
        self.release(subject);
    }

    /// Starts the time for which a subject is kept, unless the memory is needed.
    fn release(&mut self, subject: &Subject) {
        let is_full = self.bytes > BYTES_SOFT;
        let (table, name) = self.table(subject);
        let Some(watched) = table.get_mut(name) else { return };
        watched.idle_sweeps = 0;
        if is_full && watched.waiters.is_empty() {
            table.remove(name);
            self.bytes -= SUBJECT_BYTES + name.len();
        }
    }

    /// Drops the subjects that have had no query for a while.
    pub fn sweep(&mut self) {
        let is_crowded = std::mem::take(&mut self.bytes) > BYTES_SOFT / 2;
        let prefixes = (&mut self.prefixes, if is_crowded { 1 } else { PREFIX_SWEEPS });
        for (table, sweeps_max) in [(&mut self.keys, 1), prefixes, (&mut self.topics, 1)] {
            table.retain(|_, it| {
                it.idle_sweeps = if it.waiters.is_empty() { it.idle_sweeps + 1 } else { 0 };
                it.idle_sweeps <= sweeps_max
            });
            self.bytes += table.keys().map(|name| SUBJECT_BYTES + name.len()).sum::<usize>();
        }
        self.lengths = self.prefixes.keys().map(Vec::len).collect();
    }

    /// Marks the changes of the new entries, continues the search, and adds the connections whose
    /// subjects have changed to `woken`.
    pub fn follow(&mut self, state: &State, woken: &mut Vec<u64>) {
        woken.append(&mut self.woken);
        self.catch_up(state, woken);
        self.continue_search(state, woken);
    }

    fn catch_up(&mut self, state: &State, woken: &mut Vec<u64>) {
        let applied = state.store.applied();
        let followed = std::mem::replace(&mut self.followed, applied);
        if followed == applied {
            return;
        }
        if !self.topics.is_empty() {
            self.follow_topics(state, followed, woken);
        }
        let position = self.position.or_else(|| state.history.position(followed, applied));
        self.position = position.and_then(|it| self.read(state, it, usize::MAX, woken));
        if self.position.is_none() {
            self.mark_all_keys(applied, woken);
        }
    }

    fn continue_search(&mut self, state: &State, woken: &mut Vec<u64>) {
        if self.search.is_none()
            && let Some(start) = self.next_search.take()
        {
            self.search = Some((start, self.followed));
            self.pass += 1;
        }
        let Some((position, last)) = self.search.take() else { return };
        if let Some(next) = self.read(state, position, SEARCHED_MAX, woken) {
            self.search = (next != position && next.delivered() < last).then_some((next, last));
        } else {
            let all = self.keys.values_mut().chain(self.prefixes.values_mut());
            all.filter(|it| it.pass >= self.pass).for_each(|it| it.mark(last, woken));
        }
    }

    fn follow_topics(&mut self, state: &State, followed: LogIndex, woken: &mut Vec<u64>) {
        let registry = &state.store.registry;
        let Some(changes) = registry.changes_after(followed) else {
            for (name, watched) in &mut self.topics {
                watched.mark(LogIndex(registry.index_of(&String::from_utf8_lossy(name))), woken);
            }
            return;
        };
        for (version, change) in changes {
            if let Change::Topic(name) = change
                && let Some(watched) = self.topics.get_mut(name.as_bytes())
            {
                watched.mark(*version, woken);
            }
        }
    }

    /// Marks the changes of up to `count` entries. Returns the next position, unless the history
    /// has dropped it, in which case any key may have changed.
    fn read(
        &mut self,
        state: &State,
        mut position: Position,
        count: usize,
        woken: &mut Vec<u64>,
    ) -> Option<Position> {
        let applied = state.store.applied();
        for _ in 0..count {
            match state.read_history_keys(&mut position, applied, |it| self.mark(it, woken)) {
                Step::Entry => {}
                Step::End => break,
                Step::Lost => return None,
            }
        }
        Some(position)
    }

    fn mark(&mut self, notification: &Notification<'_>, woken: &mut Vec<u64>) {
        let Some((version, key)) = key_change(notification, self.database, self.followed) else {
            return;
        };
        let Some(key) = key else { return self.mark_all_keys(version, woken) };
        self.directories.mark(version.0, Some(key));
        self.keys.get_mut(key).into_iter().for_each(|it| it.mark(version, woken));
        // Each prefix of the key is also a prefix of the last name that does not sort after it.
        let nearest = self.prefixes.range::<[u8], _>((Unbounded, Included(key))).next_back();
        let Some((nearest, _)) = nearest else { return };
        let common = nearest.iter().zip(key).take_while(|(one, other)| one == other).count();
        for length in self.lengths.range(..=common) {
            self.prefixes
                .get_mut(&key[..*length])
                .into_iter()
                .for_each(|it| it.mark(version, woken));
        }
    }

    fn mark_all_keys(&mut self, version: LogIndex, woken: &mut Vec<u64>) {
        self.directories.mark(version.0, None);
        self.keys
            .values_mut()
            .chain(self.prefixes.values_mut())
            .for_each(|it| it.mark(version, woken));
    }
}

/// Returns the version and the key of a change of a database's strings. Without a key, all may have
/// changed.
pub(crate) fn key_change<'a>(
    notification: &Notification<'a>,
    own_database: u8,
    applied: LogIndex,
) -> Option<(LogIndex, Option<&'a [u8]>)> {
    let (version, database, key) = match *notification {
        Notification::Skipped { version, database, key } => (version, database, Some(key)),
        Notification::Event(Event { version, database, what }) => match what {
            What::Set { key, .. }
            | What::Deleted(key)
            | What::Expired(key)
            | What::Evicted(key) => (version, database, Some(key)),
            What::Replaced => (version, database, None),
        },
        Notification::Handover(_) => (applied, own_database, None),
        _ => return None,
    };
    (database == own_database).then_some((version, key))
}
