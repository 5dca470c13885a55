//! The uncommitted writes of a script.
//!
//! The script sees the state with its own writes on top. They are applied when the script has ended
//! within its limits ([`WriteOverlay::commit`]), and dropped otherwise.

use std::borrow::Cow;
use std::cell::{Cell, OnceCell};
use std::collections::BTreeMap;
use std::ops::{ControlFlow, Index, IndexMut};

use kvorum_commands::keyspace::{Found, KeyCount, Keyspace, KeyspaceMut};
use kvorum_commands::table_work;
use kvorum_protocol::cluster_version::HARDENED;
use kvorum_protocol::hash::mix;
use kvorum_protocol::limits::{DATABASES, SCRIPT_WRITE_BYTES_MAX};
use kvorum_protocol::{Class, LogIndex, LogTimeMs};

use super::base::Base;
use super::scan_index::ScanIndex;

/// The new value of a key; `None` if it was removed.
type Change = Option<Value>;

struct Value {
    bytes: Vec<u8>,
    deadline: Option<LogTimeMs>,
    created: LogIndex,
    /// The script removed the key before it wrote this value, so the state's key must go first.
    is_new: bool,
}

/// The changes of one database.
#[derive(Default)]
struct PendingWrites {
    /// The script has flushed the database, which hides the state's keys.
    is_flushed: bool,
    changes: BTreeMap<Box<[u8]>, Change>,
    /// The change in the number of keys, relative to the state, or to zero after a flush.
    keys: isize,
    with_deadline: isize,
    /// Built by the first `SCAN` or `RANDOMKEY`, and kept up to date from then on.
    index: OnceCell<ScanIndex>,
}

/// The changes of all databases. Most scripts use one, and pay for no other.
#[derive(Default)]
struct Changed([OnceCell<Box<PendingWrites>>; DATABASES as usize]);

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
struct Layer<'a> {
    pending: &'a PendingWrites,
    state: &'a dyn Keyspace,
    version: LogIndex,
    effort: &'a Cell<usize>,
}

fn found(value: &Value, version: LogIndex) -> Found<'_> {
    let Value { bytes, deadline, created, .. } = value;
    Found { value: bytes, version, created: *created, deadline: *deadline }
}

impl<'a> Layer<'a> {
    fn find(self, key: &[u8]) -> Option<Found<'a>> {
        match self.pending.changes.get(key) {
            Some(change) => change.as_ref().map(|value| found(value, self.version)),
            None if self.pending.is_flushed => None,
            None => self.state.find(key),
        }
    }

    fn count(self, database: u8) -> KeyCount {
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
    fn each(self, each: &mut dyn FnMut(&[u8])) {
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
        self.state.cluster_version() >= HARDENED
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
    fn scan(self, cursor: u64, count: usize, each: &mut dyn FnMut(&[u8], &Found<'_>)) -> u64 {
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
    fn range(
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
    fn any(self, random: u64) -> Option<Cow<'a, [u8]>> {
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

/// A notification that is sent when the writes are applied.
enum Notification {
    /// A keyspace event.
    Named {
        class: Class,
        name: &'static str,
        key: Box<[u8]>,
    },
    Published {
        channel: Box<[u8]>,
        message: Box<[u8]>,
        is_sharded: bool,
    },
}

/// The work of visiting one key, in bytes that could be copied in the same time.
const KEY_EFFORT: usize = 256;

/// The bookkeeping for one changed key or one message, in bytes.
const CHANGE_BYTES: usize = 128;

/// The state with the changes of a script.
pub struct WriteOverlay<'a> {
    /// Has the storage slot of `database` selected.
    state: Base<'a>,
    /// The database that the script has selected.
    database: u8,
    /// Maps the script's database numbers to the state's, which differ after a `SWAPDB`.
    db_indexes: [u8; DATABASES as usize],
    changed: Changed,
    swaps: Vec<(u8, u8)>,
    /// In order, each with its database.
    notifications: Vec<(u8, Notification)>,
    version: LogIndex,
    /// The state of the generator for `RANDOMKEY`.
    random: Cell<u64>,
    /// An upper bound of the bytes of keys, values and notifications that the overlay holds.
    bytes: usize,
    /// The work of the current command beyond its arguments and reply, in bytes.
    effort: &'a Cell<usize>,
}

impl<'a> WriteOverlay<'a> {
    /// Returns an empty overlay for a script in the entry `version`.
    pub fn new(
        state: Base<'a>,
        version: LogIndex,
        seed: u64,
        effort: &'a Cell<usize>,
    ) -> WriteOverlay<'a> {
        let db_indexes = std::array::from_fn(|index| u8::try_from(index).expect("below DATABASES"));
        let (database, changed) = (state.database(), Changed::default());
        let (swaps, notifications, random) = (Vec::new(), Vec::new(), Cell::new(seed));
        WriteOverlay {
            state,
            database,
            db_indexes,
            changed,
            swaps,
            notifications,
            version,
            random,
            bytes: 0,
            effort,
        }
    }

    fn next_random(&self) -> u64 {
        self.random.update(|random| random.wrapping_add(super::PATTERN));
        mix(self.random.get(), self.random.get().rotate_left(32) | 1)
    }

    /// Counts bytes that the overlay holds from now on, in place of `freed` others. Beyond the
    /// limit the script is charged more steps than it has, which ends it.
    fn hold(&mut self, bytes: usize, freed: usize) {
        self.bytes = self.bytes + bytes - freed;
        if self.bytes > SCRIPT_WRITE_BYTES_MAX {
            self.effort.set(usize::MAX / 2);
        }
    }

    /// Applies the writes to the state.
    pub fn commit(self) {
        let WriteOverlay { state: Base::Write(state), changed, swaps, notifications, .. } = self
        else {
            return;
        };
        for (number, pending) in (0..).zip(changed.0) {
            let is_changed =
                |pending: &PendingWrites| pending.is_flushed || !pending.changes.is_empty();
            let Some(pending) = pending.into_inner().filter(|pending| is_changed(pending)) else {
                continue;
            };
            state.select(number);
            if pending.is_flushed {
                state.flush(number);
            }
            for (key, change) in pending.changes {
                if !pending.is_flushed && change.as_ref().is_none_or(|value| value.is_new) {
                    state.remove(&key);
                }
                if let Some(Value { bytes, deadline, .. }) = change {
                    state.set(&key, &bytes, deadline);
                }
            }
        }
        swaps.into_iter().for_each(|(one, other)| state.swap(one, other));
        for (database, notification) in notifications {
            state.select(database);
            match notification {
                Notification::Named { class, name, key } => state.notify(class, name, &key),
                Notification::Published { channel, message, is_sharded } => {
                    state.publish(&channel, &message, is_sharded);
                }
            }
        }
    }

    fn db_index(&self) -> usize {
        usize::from(self.db_indexes[usize::from(self.database)])
    }

    fn layer(&self) -> Layer<'_> {
        let (version, effort) = (self.version, self.effort);
        Layer { pending: &self.changed[self.db_index()], state: &*self.state, version, effort }
    }

    /// Records the new value of a key, or its removal.
    fn change(&mut self, key: &[u8], change: Option<(Vec<u8>, Option<LogTimeMs>)>) {
        let before = self.layer().find(key);
        let had_deadline = before.is_some_and(|found| found.deadline.is_some());
        let (existed, created) = (before.is_some(), before.map(|found| found.created));
        let pending = &mut self.changed[usize::from(self.db_indexes[usize::from(self.database)])];
        let earlier = pending.changes.get_mut(key);
        let was_new = match &earlier {
            Some(Some(value)) => value.is_new,
            Some(None) => true,
            None => false,
        };
        let value = change.map(|(bytes, deadline)| {
            self.effort.set(self.effort.get() + bytes.len());
            let created = created.unwrap_or(self.version);
            Value { bytes, deadline, created, is_new: was_new }
        });
        let has_deadline = value.as_ref().is_some_and(|value| value.deadline.is_some());
        pending.keys += isize::from(value.is_some()) - isize::from(existed);
        pending.with_deadline += isize::from(has_deadline) - isize::from(had_deadline);
        if let Some(index) = pending.index.get_mut().filter(|_| existed != value.is_some()) {
            index.update(key, !existed);
        }
        let size = |change: &Change| {
            CHANGE_BYTES + key.len() + change.as_ref().map_or(0, |value| value.bytes.len())
        };
        let bytes = size(&value);
        let replaced = match earlier {
            Some(change) => Some(std::mem::replace(change, value)),
            None => pending.changes.insert(key.into(), value),
        };
        self.hold(bytes, replaced.as_ref().map_or(0, size));
    }
}

impl Keyspace for WriteOverlay<'_> {
    fn time(&self) -> LogTimeMs {
        self.state.time()
    }

    fn version(&self) -> LogIndex {
        self.version
    }

    fn cluster_version(&self) -> u16 {
        self.state.cluster_version()
    }

    fn database(&self) -> u8 {
        self.database
    }

    fn of(&self, database: u8) -> Box<dyn Keyspace + '_> {
        let db_index = self.db_indexes[usize::from(database)];
        Box::new(OtherDatabase { overlay: self, database, state: self.state.of(db_index) })
    }

    fn find(&self, key: &[u8]) -> Option<Found<'_>> {
        self.layer().find(key)
    }

    fn count(&self, database: u8) -> KeyCount {
        let number = self.db_indexes[usize::from(database)];
        Layer { pending: &self.changed[usize::from(number)], ..self.layer() }.count(number)
    }

    fn scan(&self, at: u64, count: usize, each: &mut dyn FnMut(&[u8], &Found<'_>)) -> Option<u64> {
        Some(self.layer().scan(at, count, each))
    }

    fn range(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        each: &mut dyn FnMut(&[u8], &Found<'_>) -> ControlFlow<()>,
    ) {
        self.layer().range(prefix, after, each);
    }

    fn each(&self, each: &mut dyn FnMut(&[u8])) {
        self.layer().each(each);
    }

    fn any(&self) -> Option<Cow<'_, [u8]>> {
        self.layer().any(self.next_random())
    }

    fn random(&self) -> u64 {
        self.state.random()
    }
}

impl KeyspaceMut for WriteOverlay<'_> {
    fn set(&mut self, key: &[u8], value: &[u8], deadline: Option<LogTimeMs>) {
        self.change(key, Some((value.to_vec(), deadline)));
    }

    fn patch(&mut self, key: &[u8], at: usize, bytes: &[u8]) {
        let end = at + bytes.len();
        let db_index = self.db_index();
        if let Some(Some(value)) = self.changed[db_index].changes.get_mut(key) {
            // Without a copy: scripts append in loops.
            let growth = end.saturating_sub(value.bytes.len());
            self.effort.set(self.effort.get() + growth);
            value.bytes.resize(value.bytes.len().max(end), 0);
            value.bytes[at..end].copy_from_slice(bytes);
            return self.hold(growth, 0);
        }
        let before = self.find(key);
        let deadline = before.and_then(|found| found.deadline);
        let mut value = before.map_or_else(Vec::new, |found| found.value.to_vec());
        value.resize(value.len().max(end), 0);
        value[at..end].copy_from_slice(bytes);
        self.change(key, Some((value, deadline)));
    }

    fn set_deadline(&mut self, key: &[u8], deadline: Option<LogTimeMs>) -> bool {
        let Some(value) = self.find(key).map(|found| found.value.to_vec()) else { return false };
        self.change(key, Some((value, deadline)));
        true
    }

    fn remove(&mut self, key: &[u8]) -> bool {
        let exists = self.find(key).is_some();
        if exists {
            self.change(key, None);
        }
        exists
    }

    fn flush(&mut self, database: u8) {
        let db_index = usize::from(self.db_indexes[usize::from(database)]);
        self.changed[db_index] = PendingWrites { is_flushed: true, ..PendingWrites::default() };
    }

    fn select(&mut self, database: u8) {
        self.database = database;
        self.state.select(self.db_indexes[usize::from(database)]);
    }

    fn swap(&mut self, one: u8, other: u8) {
        self.db_indexes.swap(usize::from(one), usize::from(other));
        self.swaps.push((one, other));
        self.select(self.database);
    }

    fn has_locks(&self, database: u8) -> bool {
        let db_index = self.db_indexes[usize::from(database)];
        matches!(&self.state, Base::Write(state) if state.has_locks(db_index))
    }

    fn notify(&mut self, class: Class, name: &'static str, key: &[u8]) {
        if self.cluster_version() >= HARDENED {
            // Counted even if this node publishes no events, since all nodes must agree. The key is
            // copied here, into the history and to the subscribers.
            self.hold(CHANGE_BYTES + 3 * key.len(), 0);
        }
        if matches!(&self.state, Base::Write(state) if state.is_notified(class)) {
            self.notifications
                .push((self.database, Notification::Named { class, name, key: key.into() }));
        }
    }

    fn publish(&mut self, channel: &[u8], message: &[u8], is_sharded: bool) {
        self.effort.set(self.effort.get() + message.len());
        self.hold(CHANGE_BYTES + channel.len() + message.len(), 0);
        let (channel, message) = (channel.into(), message.into());
        self.notifications
            .push((self.database, Notification::Published { channel, message, is_sharded }));
    }
}

/// A read-only view of another database of the overlay.
struct OtherDatabase<'a, 'd> {
    overlay: &'a WriteOverlay<'d>,
    database: u8,
    state: Box<dyn Keyspace + 'a>,
}

impl OtherDatabase<'_, '_> {
    fn layer(&self) -> Layer<'_> {
        let db_index = usize::from(self.overlay.db_indexes[usize::from(self.database)]);
        let WriteOverlay { changed, version, effort, .. } = self.overlay;
        Layer { pending: &changed[db_index], state: &*self.state, version: *version, effort }
    }
}

impl Keyspace for OtherDatabase<'_, '_> {
    fn time(&self) -> LogTimeMs {
        self.overlay.time()
    }

    fn version(&self) -> LogIndex {
        self.overlay.version
    }

    fn cluster_version(&self) -> u16 {
        self.state.cluster_version()
    }

    fn database(&self) -> u8 {
        self.database
    }

    fn of(&self, database: u8) -> Box<dyn Keyspace + '_> {
        self.overlay.of(database)
    }

    fn find(&self, key: &[u8]) -> Option<Found<'_>> {
        self.layer().find(key)
    }

    fn count(&self, database: u8) -> KeyCount {
        self.overlay.count(database)
    }

    fn scan(&self, at: u64, count: usize, each: &mut dyn FnMut(&[u8], &Found<'_>)) -> Option<u64> {
        Some(self.layer().scan(at, count, each))
    }

    fn range(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        each: &mut dyn FnMut(&[u8], &Found<'_>) -> ControlFlow<()>,
    ) {
        self.layer().range(prefix, after, each);
    }

    fn each(&self, each: &mut dyn FnMut(&[u8])) {
        self.layer().each(each);
    }

    fn any(&self) -> Option<Cow<'_, [u8]>> {
        self.layer().any(self.overlay.next_random())
    }

    fn random(&self) -> u64 {
        self.overlay.random()
    }
}
