//! The uncommitted writes of a script.
//!
//! The script sees the state with its own writes on top. They are applied when the script has ended
//! within its limits ([`WriteOverlay::commit`]), and dropped otherwise.

mod layer;

use std::borrow::Cow;
use std::cell::Cell;
use std::ops::{ControlFlow, Deref};

use kvorum_collections::{Collection, CollectionRef, Kind};
use kvorum_commands::keyspace::{
    self, Found, KeyCount, Keyspace, KeyspaceMut, OwnedValue, ShardGroup,
};
use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::hash::mix;
use kvorum_protocol::limits::{DATABASES, SCRIPT_WRITE_BYTES_MAX};
use kvorum_protocol::{Class, LogIndex, LogTimeMs};

use layer::{Change, Changed, Layer, PendingWrites, Value};

/// A notification that is sent when the writes are applied.
enum Notification {
    /// A keyspace event.
    Named {
        class: Class,
        name: &'static str,
        key: Box<[u8]>,
    },
    /// A keyspace event of an array.
    Array {
        name: &'static str,
        key: Box<[u8]>,
    },
    Published {
        channel: Box<[u8]>,
        message: Box<[u8]>,
        is_sharded: bool,
    },
}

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
        self.random.update(|random| random.wrapping_add(PATTERN));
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
                match change {
                    Some(Value {
                        value: OwnedValue::Collection(mut new), is_update: true, ..
                    }) => {
                        let kind = new.as_ref().kind();
                        state.update(&key, kind, &mut |old| std::mem::swap(old, &mut new));
                    }
                    Some(Value { value, deadline, .. }) => value.store(state, &key, deadline),
                    None => {}
                }
            }
        }
        swaps.into_iter().for_each(|(one, other)| state.swap(one, other));
        for (database, notification) in notifications {
            state.select(database);
            match notification {
                Notification::Named { class, name, key } => state.notify(class, name, &key),
                Notification::Array { name, key } => state.notify_array(name, &key),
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

    /// Records a new value, all of whose bytes the overlay holds.
    fn store(&mut self, key: &[u8], value: OwnedValue, deadline: Option<LogTimeMs>) {
        let bytes = value.as_ref().size();
        self.change(key, Some((value, bytes, deadline)));
    }

    /// Records the key's current value with a deadline. Returns false if the key does not exist.
    fn copy(&mut self, key: &[u8], deadline: impl FnOnce(&Found<'_>) -> Option<LogTimeMs>) -> bool {
        let Some(found) = self.find(key) else { return false };
        let bytes = match (found.value, self.layer().pending.changes.get(key)) {
            (_, Some(Some(earlier))) => earlier.bytes,
            (keyspace::Value::Collection(CollectionRef::Large(_)), _) => 0,
            (value, _) => value.size(),
        };
        self.change(key, Some((found.value.to_owned(), bytes, deadline(&found))));
        true
    }

    /// Records the new value of a key with the bytes that it holds, or its removal.
    fn change(&mut self, key: &[u8], change: Option<(OwnedValue, usize, Option<LogTimeMs>)>) {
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
        let value = change.map(|(value, bytes, deadline)| {
            // A large collection is moved or shared, and the command that built it was charged.
            let is_large = matches!(value, OwnedValue::Collection(Collection::Large(_)));
            self.effort.set(self.effort.get() + if is_large { 0 } else { bytes });
            let created = created.unwrap_or(self.version);
            Value { value, bytes, deadline, created, is_new: was_new, is_update: false }
        });
        let has_deadline = value.as_ref().is_some_and(|value| value.deadline.is_some());
        pending.keys += isize::from(value.is_some()) - isize::from(existed);
        pending.with_deadline += isize::from(has_deadline) - isize::from(had_deadline);
        if let Some(index) = pending.index.get_mut().filter(|_| existed != value.is_some()) {
            index.update(key, !existed);
        }
        let size = |change: &Change| {
            CHANGE_BYTES + key.len() + change.as_ref().map_or(0, |value| value.bytes)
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

    fn group(&self) -> Option<&dyn ShardGroup> {
        self.state.group()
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
        self.next_random()
    }
}

impl KeyspaceMut for WriteOverlay<'_> {
    fn set(&mut self, key: &[u8], value: &[u8], deadline: Option<LogTimeMs>) {
        self.store(key, OwnedValue::String(value.to_vec()), deadline);
    }

    fn put(&mut self, key: &[u8], collection: Collection, deadline: Option<LogTimeMs>) {
        self.store(key, OwnedValue::Collection(collection), deadline);
    }

    fn update(&mut self, key: &[u8], kind: Kind, change: &mut dyn FnMut(&mut Collection)) {
        let is_pending = matches!(self.layer().pending.changes.get(key), Some(Some(_)));
        let is_copied = !is_pending && self.copy(key, |found| found.deadline);
        if !is_pending && !is_copied {
            self.put(key, Collection::new(kind), None);
        }
        let db_index = self.db_index();
        let Some(Some(Value { value, bytes, is_update, .. })) =
            self.changed[db_index].changes.get_mut(key)
        else {
            unreachable!("the key was just recorded")
        };
        *is_update |= is_copied;
        let (size, held) = (value.as_ref().size(), *bytes);
        let OwnedValue::Collection(collection) = value else { panic!("a string is no {kind:?}") };
        change(collection);
        let is_empty = collection.as_ref().is_empty();
        *bytes = (held + value.as_ref().size()).saturating_sub(size);
        let bytes = *bytes;
        self.hold(bytes, held);
        if is_empty {
            self.change(key, None);
        }
    }

    fn patch(&mut self, key: &[u8], at: usize, bytes: &[u8]) {
        let end = at + bytes.len();
        let db_index = self.db_index();
        if let Some(Some(Value { value: OwnedValue::String(value), bytes: held, .. })) =
            self.changed[db_index].changes.get_mut(key)
        {
            // Without a copy: scripts append in loops.
            let growth = end.saturating_sub(value.len());
            self.effort.set(self.effort.get() + growth);
            value.resize(value.len().max(end), 0);
            value[at..end].copy_from_slice(bytes);
            *held += growth;
            return self.hold(growth, 0);
        }
        let before = self.find(key);
        let deadline = before.and_then(|found| found.deadline);
        let mut value =
            before.and_then(|found| found.value.as_string()).unwrap_or_default().to_vec();
        value.resize(value.len().max(end), 0);
        value[at..end].copy_from_slice(bytes);
        self.store(key, OwnedValue::String(value), deadline);
    }

    fn set_deadline(&mut self, key: &[u8], deadline: Option<LogTimeMs>) -> bool {
        self.copy(key, |_| deadline)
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
        if Rules::of(self.cluster_version()).hardens_scripts {
            // Counted even if this node publishes no events, since all nodes must agree. The key is
            // copied here, into the history and to the subscribers.
            self.hold(CHANGE_BYTES + 3 * key.len(), 0);
        }
        if matches!(&self.state, Base::Write(state) if state.is_notified(class)) {
            self.notifications
                .push((self.database, Notification::Named { class, name, key: key.into() }));
        }
    }

    fn notify_array(&mut self, name: &'static str, key: &[u8]) {
        self.hold(CHANGE_BYTES + 3 * key.len(), 0);
        self.notifications.push((self.database, Notification::Array { name, key: key.into() }));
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

    fn group(&self) -> Option<&dyn ShardGroup> {
        self.state.group()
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

/// The state that a script in a log entry runs on.
pub enum Base<'a> {
    /// The script's writes are applied to it at the end.
    Write(&'a mut dyn KeyspaceMut),
    /// The script only reads: the whole state, and its selected database.
    Read(&'a dyn Keyspace, Box<dyn Keyspace + 'a>),
}

impl<'a> Base<'a> {
    /// Returns the base of a read-only script.
    pub fn read(state: &'a dyn Keyspace) -> Base<'a> {
        Base::Read(state, state.of(state.database()))
    }

    /// Selects a database.
    pub fn select(&mut self, database: u8) {
        match self {
            Base::Write(state) => state.select(database),
            Base::Read(state, selected) => *selected = state.of(database),
        }
    }
}

impl<'a> Deref for Base<'a> {
    type Target = dyn Keyspace + 'a;

    fn deref(&self) -> &Self::Target {
        match self {
            Base::Write(state) => &**state,
            Base::Read(_, selected) => &**selected,
        }
    }
}

/// The golden ratio, for mixing random seeds.
pub const PATTERN: u64 = 0x9e37_79b9_7f4a_7c15;
