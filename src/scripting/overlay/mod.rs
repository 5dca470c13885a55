//! The uncommitted writes of a script.
//!
//! The script sees the state with its own writes on top. They are applied when the script has ended
//! within its limits ([`WriteOverlay::end`]), and dropped otherwise.

mod base;
mod draft;
mod layer;
mod limits;
mod other_database;
mod pending;

use std::borrow::Cow;
use std::cell::Cell;
use std::ops::ControlFlow;

use kvorum_collections::{Collection, CollectionRef, Kind};
use kvorum_commands::keyspace::{
    self, Attributes, Found, KeyCount, Keyspace, KeyspaceMut, OwnedValue, ShardGroup, SharedString,
    Splice,
};
use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::hash::mix;
use kvorum_protocol::limits::{DATABASES, SCRIPT_WRITE_BYTES_MAX};
use kvorum_protocol::{Class, LogIndex, LogTimeMs};

pub use base::Base;
use draft::{DRAFT_BYTES_MIN, Draft};
use layer::Layer;
use other_database::OtherDatabase;
use pending::{Change, Content, PendingWrites, Value};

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

/// The bookkeeping for one changed key or one message, in bytes.
const CHANGE_BYTES: usize = 128;

/// The number of value buffers that are kept for reuse, and the largest capacity of one.
const SPARES_MAX: usize = 32;
const SPARE_BYTES_MAX: usize = 8192;

/// The memory of an overlay, which the next script reuses. It holds no data between scripts.
#[derive(Default)]
pub struct OverlayBuffers {
    changed: [PendingWrites; DATABASES as usize],
    spares: Spares,
}

/// Empty buffers for strings and packed collections.
#[derive(Default)]
struct Spares(Vec<Vec<u8>>);

impl Spares {
    fn copy(&mut self, bytes: &[u8]) -> Vec<u8> {
        let mut buffer = self.0.pop().unwrap_or_default();
        buffer.extend_from_slice(bytes);
        buffer
    }

    fn keep(&mut self, value: OwnedValue) {
        if let OwnedValue::String(mut buffer)
        | OwnedValue::Collection(Collection::Packed(_, mut buffer)) = value
            && self.0.len() < SPARES_MAX
            && buffer.capacity() <= SPARE_BYTES_MAX
        {
            buffer.clear();
            self.0.push(buffer);
        }
    }
}

/// The creating entry and the expiry time of a key, if it exists.
type Metadata = Option<(LogIndex, Option<LogTimeMs>)>;

/// The state with the changes of a script.
pub struct WriteOverlay<'a> {
    /// Has the storage slot of `database` selected.
    state: Base<'a>,
    /// The database that the script has selected.
    database: u8,
    /// Maps the script's database numbers to the state's, which differ after a `SWAPDB`.
    db_indexes: [u8; DATABASES as usize],
    changed: &'a mut [PendingWrites; DATABASES as usize],
    /// The script has used no more than this many of `changed`.
    used: Cell<u8>,
    spares: &'a mut Spares,
    swaps: Vec<(u8, u8)>,
    /// The changed keys that a flush has removed, each with the state's number of its database.
    flushed_keys: Vec<(u8, Box<[u8]>)>,
    /// The keys that were stored with an expiry time in the past, each with its database.
    expired_keys: Vec<(u8, Box<[u8]>)>,
    drops_indexes: bool,
    /// In order, each with its database.
    notifications: Vec<(u8, Notification)>,
    version: LogIndex,
    /// The state of the generator for `RANDOMKEY`.
    random: Cell<u64>,
    /// An upper bound of the bytes of keys, values and notifications that the overlay holds.
    bytes: usize,
    bytes_max: usize,
    /// The work of the current command beyond its arguments and reply, in bytes.
    effort: &'a Cell<usize>,
}

impl<'a> WriteOverlay<'a> {
    /// Returns an empty overlay for a script in the entry `version`.
    pub fn new(
        state: Base<'a>,
        OverlayBuffers { changed, spares }: &'a mut OverlayBuffers,
        version: LogIndex,
        seed: u64,
        effort: &'a Cell<usize>,
    ) -> WriteOverlay<'a> {
        let db_indexes = std::array::from_fn(|index| u8::try_from(index).expect("below DATABASES"));
        let database = state.database();
        let (swaps, notifications, random) = (Vec::new(), Vec::new(), Cell::new(seed));
        WriteOverlay {
            state,
            database,
            db_indexes,
            changed,
            used: Cell::new(database + 1),
            spares,
            swaps,
            flushed_keys: Vec::new(),
            expired_keys: Vec::new(),
            drops_indexes: false,
            notifications,
            version,
            random,
            bytes: 0,
            bytes_max: SCRIPT_WRITE_BYTES_MAX,
            effort,
        }
    }

    /// Makes the first changed key or message exceed the script's limits.
    pub fn end_script_at_first_change(&mut self) {
        self.bytes_max = 0;
    }

    /// Whether it holds a changed key or a message.
    pub fn has_changes(&self) -> bool {
        self.bytes > 0
    }

    /// Returns the state of its random numbers, which is the seed until one is drawn.
    pub fn random_state(&self) -> u64 {
        self.random.get()
    }

    fn next_random(&self) -> u64 {
        self.random.update(|random| random.wrapping_add(PATTERN));
        mix(self.random.get(), self.random.get().rotate_left(32) | 1)
    }

    /// Counts bytes that the overlay holds from now on, in place of `freed` others. Beyond the
    /// limit the script is charged more steps than it has, which ends it.
    fn hold(&mut self, bytes: usize, freed: usize) {
        self.bytes = self.bytes + bytes - freed;
        if self.bytes > self.bytes_max {
            self.effort.set(usize::MAX / 2);
        }
    }

    /// Applies the writes to the state, or drops them. Every overlay must be ended.
    pub fn end(&mut self, commits: bool) {
        (0..self.used.get()).for_each(|db_index| self.revert_drafts(db_index));
        let used = &mut self.changed[..usize::from(self.used.get())];
        let (Base::Write(state), true) = (&mut self.state, commits) else {
            return used.iter_mut().for_each(|pending| pending.drain(|_, _| {}));
        };
        if self.drops_indexes {
            state.drop_indexes();
        }
        for (number, pending) in (0..).zip(used) {
            let is_flushed = pending.is_flushed;
            state.select(number);
            if is_flushed {
                state.flush(number);
            }
            pending.drain(|key, change| {
                let is_removed = change.as_ref().is_none_or(|value| value.is_new);
                let has_existed = !is_flushed && is_removed && state.remove(key);
                if !has_existed && change.is_none() {
                    state.note_transient(key);
                }
                let Some(Value { content, deadline, attributes, is_update, .. }) = change else {
                    return;
                };
                let mut value = match content {
                    Content::Draft(draft) => return draft.commit(*state, key, deadline, is_update),
                    Content::Owned(value) => value,
                };
                match &mut value {
                    OwnedValue::String(bytes) => {
                        state.set_with_attributes(key, bytes, deadline, attributes);
                    }
                    OwnedValue::Collection(new) if is_update => {
                        state.update(key, new.as_ref().kind(), &mut |old| std::mem::swap(old, new));
                    }
                    _ => return value.store(*state, key, deadline, attributes),
                }
                self.spares.keep(value);
            });
        }
        for (db_index, key) in &self.flushed_keys {
            state.select(*db_index);
            state.note_transient(key);
        }
        self.swaps.iter().for_each(|(one, other)| state.swap(*one, *other));
        for (database, notification) in &self.notifications {
            state.select(*database);
            match notification {
                Notification::Named { class, name, key } => state.notify(*class, name, key),
                Notification::Published { channel, message, is_sharded } => {
                    state.publish(channel, message, *is_sharded);
                }
            }
        }
        for (database, key) in &self.expired_keys {
            state.select(*database);
            if state.of(*database).find(key).is_none() {
                state.notify(Class::Expired, "expired", key);
            }
        }
    }

    /// Reverts the drafts of one of the state's databases, which may leave it selected.
    fn revert_drafts(&mut self, db_index: u8) {
        for (key, draft) in self.changed[usize::from(db_index)].drafts() {
            self.state.select(db_index);
            draft.revert(self.state.writer(), key);
        }
    }

    /// Returns the state's number for one of the script's databases, and marks it as used.
    fn open(&self, database: u8) -> u8 {
        let db_index = self.db_indexes[usize::from(database)];
        self.used.update(|used| used.max(db_index + 1));
        db_index
    }

    fn pending(&mut self) -> &mut PendingWrites {
        &mut self.changed[self.db_index()]
    }

    fn db_index(&self) -> usize {
        usize::from(self.db_indexes[usize::from(self.database)])
    }

    fn layer(&self) -> Layer<'_> {
        let (version, effort) = (self.version, self.effort);
        Layer { pending: &self.changed[self.db_index()], state: &*self.state, version, effort }
    }

    /// Returns the slot of a key if the script has changed it, and its metadata.
    fn locate(&mut self, key: &[u8]) -> (Option<usize>, Metadata) {
        let slot = self.pending().slot(key);
        let metadata = match slot {
            Some(slot) => self.pending().at(slot).as_ref().map(|it| (it.created, it.deadline)),
            None => self.layer().find_unchanged(key).map(|it| (it.created, it.deadline)),
        };
        (slot, metadata)
    }

    /// Whether a key with this expiry time does not exist.
    fn has_passed(&self, deadline: Option<LogTimeMs>) -> bool {
        deadline.is_some_and(|deadline| deadline <= self.state.expiry_time())
            && Rules::of(self.cluster_version()).scripts_drop_expired_keys
    }

    /// Removes a key in place of a write with an expiry time in the past.
    fn expire(&mut self, key: &[u8]) {
        self.remove(key);
        self.hold(CHANGE_BYTES + 3 * key.len(), 0);
        self.expired_keys.push((self.database, key.into()));
    }

    /// Records a new value.
    fn store(
        &mut self,
        key: &[u8],
        value: OwnedValue,
        deadline: Option<LogTimeMs>,
        attributes: Attributes,
    ) {
        if self.has_passed(deadline) {
            return self.expire(key);
        }
        let (located, bytes) = (self.locate(key), value.as_ref().size());
        self.change(key, located, Some((Content::Owned(value), bytes, deadline, attributes)));
    }

    /// Records the state's value of a key that the script has not changed. Returns its slot, or
    /// `None` if the key does not exist.
    fn copy(&mut self, key: &[u8]) -> Option<usize> {
        if self.pending().is_flushed {
            return None;
        }
        let (Found { value, created, deadline, .. }, attributes) =
            self.state.find_with_attributes(key)?;
        let size = value.size();
        let is_document = value.large_document().is_some()
            && Rules::of(self.cluster_version()).outlines_documents;
        let content = match (!is_document).then(|| value.get()) {
            None => Content::Draft(Draft::new(size, true)),
            Some(
                keyspace::Value::String(bytes)
                | keyspace::Value::Collection(CollectionRef::Packed(Kind::Bloom, bytes)),
            ) if bytes.len() >= DRAFT_BYTES_MIN => Content::Draft(Draft::new(size, false)),
            Some(keyspace::Value::String(bytes)) => {
                Content::Owned(OwnedValue::String(self.spares.copy(bytes)))
            }
            Some(keyspace::Value::Collection(CollectionRef::Packed(kind, bytes))) => {
                let packed = Collection::Packed(kind, self.spares.copy(bytes));
                Content::Owned(OwnedValue::Collection(packed))
            }
            Some(value) => Content::Owned(value.to_owned()),
        };
        let bytes = content.effort(size);
        let change = Some((content, bytes, deadline, attributes));
        Some(self.change(key, (None, Some((created, deadline))), change))
    }

    /// Returns the slot of a key's value, and whether it was just copied from the state. An absent
    /// key gets the value that `empty` makes of an empty buffer.
    fn edit(&mut self, key: &[u8], empty: impl FnOnce(Vec<u8>) -> OwnedValue) -> (usize, bool) {
        let slot = self.pending().slot(key);
        let existing = match slot {
            Some(slot) => self.pending().at(slot).is_some().then_some((slot, false)),
            None => self.copy(key).map(|slot| (slot, true)),
        };
        existing.unwrap_or_else(|| {
            let content = Content::Owned(empty(self.spares.copy(&[])));
            let change = Some((content, 0, None, Attributes::default()));
            (self.change(key, (slot, None), change), false)
        })
    }

    /// Records the new value of a [located](Self::locate) key with the bytes that it holds, or its
    /// removal. Returns its slot.
    fn change(
        &mut self,
        key: &[u8],
        (slot, before): (Option<usize>, Metadata),
        change: Option<(Content, usize, Option<LogTimeMs>, Attributes)>,
    ) -> usize {
        let pending = &mut self.changed[self.db_index()];
        let is_new = slot.is_some_and(|slot| pending.at(slot).as_ref().is_none_or(|it| it.is_new));
        let value = change.map(|(content, bytes, deadline, attributes)| {
            self.effort.update(|effort| effort + content.effort(bytes));
            let created = before.map_or(self.version, |(created, _)| created);
            Value { content, bytes, deadline, created, attributes, is_new, is_update: false }
        });
        let had_deadline = before.is_some_and(|(_, deadline)| deadline.is_some());
        let has_deadline = value.as_ref().is_some_and(|value| value.deadline.is_some());
        pending.keys += isize::from(value.is_some()) - isize::from(before.is_some());
        pending.with_deadline += isize::from(has_deadline) - isize::from(had_deadline);
        pending.index(key, value.is_some());
        let size = |change: &Change| {
            CHANGE_BYTES + key.len() + change.as_ref().map_or(0, |value| value.bytes)
        };
        let (bytes, freed) = (size(&value), slot.map_or(0, |slot| size(pending.at(slot))));
        let slot = slot.unwrap_or_else(|| pending.add(key));
        match std::mem::replace(pending.at(slot), value).map(|replaced| replaced.content) {
            Some(Content::Draft(mut draft)) => draft.revert(self.state.writer(), key),
            Some(Content::Owned(value)) => self.spares.keep(value),
            None => {}
        }
        self.hold(bytes, freed);
        slot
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
        // A script changes no internal database.
        if database >= DATABASES {
            return self.state.of(database);
        }
        let db_index = self.open(database);
        Box::new(OtherDatabase { overlay: self, database, state: self.state.of(db_index) })
    }

    fn mute_usage(&self, is_muted: bool) -> bool {
        self.state.mute_usage(is_muted)
    }

    fn find(&self, key: &[u8]) -> Option<Found<'_>> {
        self.layer().find(key)
    }

    fn find_with_attributes(&self, key: &[u8]) -> Option<(Found<'_>, Attributes)> {
        self.layer().find_with_attributes(key)
    }

    fn share(&self, key: &[u8]) -> Option<SharedString> {
        self.layer().share(key)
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

    fn each_matching(&self, is_match: &mut dyn FnMut(&[u8]) -> bool, each: &mut dyn FnMut(&[u8])) {
        self.layer().each_matching(is_match, each);
    }

    fn any(&self) -> Option<Cow<'_, [u8]>> {
        self.layer().any(self.next_random())
    }

    fn random(&self) -> u64 {
        self.next_random()
    }
}

impl KeyspaceMut for WriteOverlay<'_> {
    fn set_with_attributes(
        &mut self,
        key: &[u8],
        value: &[u8],
        deadline: Option<LogTimeMs>,
        attributes: Attributes,
    ) {
        let value = OwnedValue::String(self.spares.copy(value));
        self.store(key, value, deadline, attributes);
    }

    fn set_shared(
        &mut self,
        key: &[u8],
        value: &SharedString,
        deadline: Option<LogTimeMs>,
        attributes: Attributes,
    ) {
        self.store(key, OwnedValue::Shared(value.clone()), deadline, attributes);
    }

    fn put(&mut self, key: &[u8], collection: Collection, deadline: Option<LogTimeMs>) {
        self.store(key, OwnedValue::Collection(collection), deadline, Attributes::default());
    }

    fn update(&mut self, key: &[u8], kind: Kind, change: &mut dyn FnMut(&mut Collection)) {
        let empty = |buffer| OwnedValue::Collection(Collection::Packed(kind, buffer));
        let (slot, is_copied) = self.edit(key, empty);
        if let Some(Value { content: content @ Content::Draft(_), bytes, .. }) =
            self.changed[self.db_index()].at(slot)
        {
            let copied = content.detach(self.state.writer(), key);
            *bytes += copied;
            self.effort.update(|effort| effort + copied);
            self.hold(copied, 0);
        }
        let Some(Value { content: Content::Owned(value), bytes, is_update, .. }) =
            self.pending().at(slot)
        else {
            panic!("a string is no {kind:?}")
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
            self.remove(key);
        }
    }

    fn splice(&mut self, key: &[u8], splice: &Splice) {
        let (slot, is_copied) = self.edit(key, OwnedValue::String);
        let change = self.changed[self.db_index()].at(slot);
        let Some(Value { content: Content::Draft(draft), bytes, is_update, .. }) = change else {
            panic!("only a document of the state has an outline")
        };
        *is_update |= is_copied;
        let held = draft.splice(self.state.writer(), key, splice);
        *bytes += held;
        self.effort.update(|effort| effort + held);
        self.hold(held, 0);
    }

    fn patch(&mut self, key: &[u8], at: usize, bytes: &[u8]) {
        let (slot, _) = self.edit(key, OwnedValue::String);
        let change = self.changed[self.db_index()].at(slot);
        let Value { content, bytes: len, attributes, .. } =
            change.as_mut().expect("it was just recorded");
        *attributes = Attributes::default();
        let growth = (at + bytes.len()).saturating_sub(*len);
        *len += growth;
        content.patch(self.state.writer(), key, at, bytes);
        self.effort.update(|effort| effort + growth);
        self.hold(growth, 0);
    }

    fn set_deadline(&mut self, key: &[u8], deadline: Option<LogTimeMs>) -> bool {
        let earlier = self.pending().slot(key);
        let Some(slot) = earlier.or_else(|| self.copy(key)) else { return false };
        let pending = &mut self.changed[self.db_index()];
        let Some(value) = pending.at(slot) else { return false };
        if earlier.is_some() {
            // Every change of the expiry time is charged as a copy.
            self.effort.update(|effort| effort + value.content.effort(value.bytes));
        }
        value.is_update = false;
        let before = std::mem::replace(&mut value.deadline, deadline);
        pending.with_deadline += isize::from(deadline.is_some()) - isize::from(before.is_some());
        true
    }

    fn remove(&mut self, key: &[u8]) -> bool {
        let located @ (_, Some(_)) = self.locate(key) else { return false };
        self.change(key, located, None);
        true
    }

    fn flush(&mut self, database: u8) {
        let db_index = self.open(database);
        self.revert_drafts(db_index);
        self.select(self.database);
        let pending = &mut self.changed[usize::from(db_index)];
        pending.drain(|key, _| self.flushed_keys.push((db_index, key.into())));
        pending.is_flushed = true;
    }

    fn schedule_flush(&mut self, _: Option<LogTimeMs>) {
        unreachable!("scripts cannot call MCFLUSH");
    }

    fn drop_indexes(&mut self) {
        self.drops_indexes = true;
    }

    fn select(&mut self, database: u8) {
        self.database = database;
        self.state.select(self.open(database));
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

    fn publish(&mut self, channel: &[u8], message: &[u8], is_sharded: bool) {
        self.effort.set(self.effort.get() + message.len());
        self.hold(CHANGE_BYTES + channel.len() + message.len(), 0);
        let (channel, message) = (channel.into(), message.into());
        self.notifications
            .push((self.database, Notification::Published { channel, message, is_sharded }));
    }
}

/// The golden ratio, for mixing random seeds.
pub const PATTERN: u64 = 0x9e37_79b9_7f4a_7c15;
