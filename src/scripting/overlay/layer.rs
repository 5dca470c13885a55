//! The uncommitted writes of one database, and reads of that database through them.

use std::borrow::Cow;
use std::cell::{Cell, OnceCell};
use std::collections::BTreeMap;
use std::ops::{ControlFlow, Index, IndexMut};

use kvorum_commands::keyspace::{Found, KeyCount, Keyspace, OwnedValue};
use kvorum_commands::table_work;
use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::limits::DATABASES;
use kvorum_protocol::{LogIndex, LogTimeMs};

use crate::scan_index::ScanIndex;

/// The work of visiting one key, in bytes that could be copied in the same time.
const KEY_EFFORT: usize = 256;

/// The new value of a key; `None` if it was removed.
pub(super) type Change = Option<Value>;

pub(super) struct Value {
    pub(super) value: OwnedValue,
    /// The bytes that only the overlay holds. A large collection shares most with the state.
    pub(super) bytes: usize,
    pub(super) deadline: Option<LogTimeMs>,
    pub(super) created: LogIndex,
    /// The script removed the key before it wrote this value, so the state's key must go first.
    pub(super) is_new: bool,
    /// The script only changed the elements of the state's collection, which keeps its lease.
    pub(super) is_update: bool,
}

/// The changes of one database.
#[derive(Default)]
pub(super) struct PendingWrites {
    /// The script has flushed the database, which hides the state's keys.
    pub(super) is_flushed: bool,
    pub(super) changes: BTreeMap<Box<[u8]>, Change>,
    /// The change in the number of keys, relative to the state, or to zero after a flush.
    pub(super) keys: isize,
    pub(super) with_deadline: isize,
    /// Built by the first `SCAN` or `RANDOMKEY`, and kept up to date from then on.
    pub(super) index: OnceCell<ScanIndex>,
}

/// The changes of all databases. Most scripts use one, and pay for no other.
#[derive(Default)]
pub(super) struct Changed(pub(super) [OnceCell<Box<PendingWrites>>; DATABASES as usize]);

impl Index<usize> for Changed {
    type Output = PendingWrites;

    fn index(&self, db_index: usize) -> &PendingWrites {
        self.0[db_index].get_or_init(Box::default)
    }
}

impl IndexMut<usize> for Changed {
    fn index_mut(&mut self, db_index: usize) -> &mut PendingWrites {
        self.0[db_index].get_or_init(Box::default);
        self.0[db_index].get_mut().expect("it was just initialized")
    }
}

/// One database, with its changes.
#[derive(Clone, Copy)]
pub(super) struct Layer<'a> {
    pub(super) pending: &'a PendingWrites,
    pub(super) state: &'a dyn Keyspace,
    pub(super) version: LogIndex,
    pub(super) effort: &'a Cell<usize>,
}

fn found(value: &Value, version: LogIndex) -> Found<'_> {
    let Value { value, deadline, created, .. } = value;
    Found { value: value.as_ref(), version, created: *created, deadline: *deadline }
}

impl<'a> Layer<'a> {
    pub(super) fn find(self, key: &[u8]) -> Option<Found<'a>> {
        match self.pending.changes.get(key) {
            Some(change) => change.as_ref().map(|value| found(value, self.version)),
            None if self.pending.is_flushed => None,
            None => self.state.find(key),
        }
    }

    pub(super) fn count(self, database: u8) -> KeyCount {
        let before = match self.pending.is_flushed {
            true => KeyCount::default(),
            false => self.state.count(database),
        };
        let sum = |before: usize, change: isize| {
            before.checked_add_signed(change).expect("every change was counted")
        };
        let keys = sum(before.keys, self.pending.keys);
        KeyCount { keys, with_deadline: sum(before.with_deadline, self.pending.with_deadline) }
    }

    /// Visits all keys in byte order.
    pub(super) fn each(self, each: &mut dyn FnMut(&[u8])) {
        let mut changes = self.pending.changes.iter().peekable();
        let mut count = 0;
        let mut visit = |key: &[u8]| {
            count += 1;
            each(key);
        };
        if !self.pending.is_flushed {
            self.charge_table();
            self.state.range(b"", None, &mut |key, _| {
                while let Some((new, change)) = changes.next_if(|(new, _)| &***new < key) {
                    change.iter().for_each(|_| visit(new));
                }
                match changes.next_if(|(new, _)| &***new == key) {
                    Some((_, None)) => {}
                    Some((_, Some(_))) | None => visit(key),
                }
                ControlFlow::Continue(())
            });
        }
        changes.filter(|(_, change)| change.is_some()).for_each(|(new, _)| visit(new));
        self.charge_keys(count);
    }

    fn is_hardened(self) -> bool {
        Rules::of(self.state.cluster_version()).hardens_scripts
    }

    /// Counts a pass over the state's hash table, which holds the keys of all databases.
    fn charge_table(self) {
        if self.is_hardened() {
            self.effort.update(|effort| effort + table_work(self.state, self.state.database()));
        }
    }

    fn index(self) -> &'a ScanIndex {
        let each_key = |each: &mut dyn FnMut(&[u8])| {
            let mut add = |key: &[u8]| {
                self.effort.update(|effort| effort + 2 * KEY_EFFORT + key.len());
                each(key);
            };
            let changes = &self.pending.changes;
            if !self.pending.is_flushed {
                self.charge_table();
                // A read-only view, which does not sort the keys first.
                let state = self.state.of(self.state.database());
                state.each(&mut |key| _ = (!changes.contains_key(key)).then(|| add(key)));
            }
            changes.iter().filter(|(_, change)| change.is_some()).for_each(|(key, _)| add(key));
        };
        self.pending.index.get_or_init(|| ScanIndex::new(each_key))
    }

    /// Visits one page, and returns the next cursor. Before cluster version 4 the first page holds
    /// all keys.
    pub(super) fn scan(
        self,
        cursor: u64,
        count: usize,
        each: &mut dyn FnMut(&[u8], &Found<'_>),
    ) -> u64 {
        let mut visit = |key: &[u8]| each(key, &self.find(key).expect("it was just there"));
        if !self.is_hardened() {
            self.each(&mut visit);
            return 0;
        }
        self.index().scan(cursor, count, |key| {
            self.effort.update(|effort| effort + KEY_EFFORT + key.len());
            visit(key);
        })
    }

    /// Visits a range of keys. It counts all keys even if this node has an ordered index, because
    /// step counts must be equal on all nodes.
    pub(super) fn range(
        self,
        prefix: &[u8],
        after: Option<&[u8]>,
        each: &mut dyn FnMut(&[u8], &Found<'_>) -> ControlFlow<()>,
    ) {
        let mut flow = ControlFlow::Continue(());
        self.each(&mut |key| {
            let is_asked = key.starts_with(prefix) && after.is_none_or(|after| key > after);
            if is_asked && flow.is_continue() {
                flow = each(key, &self.find(key).expect("it was just there"));
            }
        });
    }

    /// Returns the key that `random` selects; before cluster version 4, the first key.
    pub(super) fn any(self, random: u64) -> Option<Cow<'a, [u8]>> {
        if self.is_hardened() {
            return self.index().pick(random).map(Cow::Borrowed);
        }
        let mut first = None;
        if self.pending.changes.is_empty() && !self.pending.is_flushed {
            self.charge_keys(self.state.count(self.state.database()).keys);
            return self.state.any();
        }
        self.each(&mut |key| {
            first.get_or_insert_with(|| key.to_vec());
        });
        first.map(Cow::Owned)
    }

    /// Counts the work of visiting `keys` keys.
    fn charge_keys(self, keys: usize) {
        self.effort.set(self.effort.get() + keys * KEY_EFFORT);
    }
}
