//! The keyspace as commands see it: a read-only view, and the writer through which they make all
//! changes.

mod held_hashes;
mod leases;
mod locks;
mod reader;
mod steps;

use std::any::Any;
use std::borrow::Cow;
use std::cell::Cell;
use std::ops::ControlFlow;

use kvorum_collections::{Collection, Kind};
use kvorum_commands::key_order::{Visit, pick};
use kvorum_commands::keyspace::{
    Attributes, DataLimit, Found, KeyCount, Keyspace, KeyspaceMut, Lease, LeaseOwner, Leases,
    Library, Script, ShardGroup, SharedString, Target,
};
use kvorum_commands::{HELD_HASH_SUFFIX, IMPORT_RECORD};
use kvorum_json::Splice;
use kvorum_protocol::hash::mix;
use kvorum_protocol::limits::{DATABASES, SETTINGS};
use kvorum_protocol::shards::StepError;
use kvorum_protocol::{Class, Event, LogIndex, LogTimeMs, What};
use kvorum_scripting::Scripts;

use crate::database_limits::database_headroom;
use crate::history::History;
use crate::import::{is_holding, is_read_only};
use crate::metadata::StateMetadata;
use crate::settings;
use crate::store::{Buffer, Fields, Item, KeyHash, PackedAttributes, Size, Store, registry};

pub use reader::KeyspaceReader;
use reader::{Announced, announced_hash, found, next_random, shared};
pub use steps::Steps;

/// A scheduled flush is postponed by this much while slots are handed over.
const FLUSH_RETRY_MS: u64 = 1000;

/// Write access for the commands of one entry. The table's order differs between nodes, so methods
/// that return several keys sort them.
pub struct KeyspaceWriter<'a> {
    pub(super) store: &'a mut Store,
    pub(super) metadata: &'a mut StateMetadata,
    pub(super) history: &'a mut History,
    scripts: &'a Scripts,
    pub(super) database: u8,
    /// The index of the entry.
    pub(super) version: LogIndex,
    /// Whether the entry has changed a key.
    pub(super) has_written: bool,
    /// Whether it has changed or removed a key of a client. Caching a script does neither.
    pub(super) has_changed_data: bool,
    /// The last lease that the entry has granted.
    pub(super) granted: LogIndex,
    /// The number of random numbers that the entry has drawn.
    drawn: Cell<u64>,
    /// The key that the entry probably writes.
    pub(super) announced: Announced<'a>,
}

impl<'a> KeyspaceWriter<'a> {
    /// Creates a writer for the entry at index `version`.
    #[inline]
    pub fn new(
        store: &'a mut Store,
        metadata: &'a mut StateMetadata,
        history: &'a mut History,
        scripts: &'a Scripts,
        version: LogIndex,
    ) -> KeyspaceWriter<'a> {
        let (has_written, announced) = (false, None);
        KeyspaceWriter {
            store,
            metadata,
            history,
            scripts,
            database: 0,
            version,
            has_written,
            has_changed_data: false,
            granted: LogIndex(0),
            drawn: Cell::new(0),
            announced,
        }
    }

    /// Records an event for watchers: a new string, or the removal that the store has just made.
    fn note(&mut self, database: u8, what: What<'_>) {
        let is_removal = matches!(what, What::Deleted(_) | What::Expired(_) | What::Evicted(_));
        let collection = self.store.removed_kind.filter(|_| is_removal);
        // Internal databases cannot be watched.
        if database < DATABASES {
            self.history.note(&Event { version: self.version, database, what }, collection);
        }
    }

    /// Records that the collection at `key` has changed, or has lost its last element.
    fn note_collection(&mut self, key: &[u8], kind: Kind, exists: bool) {
        if self.database < DATABASES {
            self.history.note_collection(self.version, self.database, key, kind, exists);
        }
    }

    /// Removes the hash fields that have expired at the entry's log time, and executes the flushes
    /// that are due.
    pub(super) fn expire_fields(&mut self) {
        let time = self.store.time();
        while let Some((db_index, key)) = self.store.take_hash_with_expired_fields() {
            if db_index == SETTINGS {
                self.flush_on_schedule(&key);
                continue;
            }
            // No client uses the hash.
            let was_muted = self.store.usage.set_muted(true);
            self.hold_hash(db_index, &key);
            let (hash, name) = (self.store.table.hash_in(db_index, &key), (db_index, &*key));
            let mut expire = |fields: &mut Collection| _ = fields.hash_mut().remove_expired(time.0);
            let exists =
                self.store.update_collection(hash, self.version, name, Kind::Hash, &mut expire);
            self.store.usage.set_muted(was_muted);
            self.select(
                self.metadata.database_at(db_index).expect("collections are clients' keys"),
            );
            self.note_collection(&key, Kind::Hash, exists);
            self.notify(Class::Hash, "hexpired", &key);
            if !exists {
                self.notify(Class::Generic, "del", &key);
            }
        }
    }

    /// Executes the flush whose record has this key.
    fn flush_on_schedule(&mut self, key: &[u8]) {
        let record = self.store.item(SETTINGS, key).and_then(|it| it.encoded().scheduled_flush());
        let Some((db_index, _)) = record else { return };
        let is_fenced = self.group().is_some_and(|group| !group.serves(Target::Flush, true));
        let retry = is_fenced.then(|| LogTimeMs(self.time().0 + FLUSH_RETRY_MS));
        self.store.schedule_flush(self.version, db_index, retry);
        if !is_fenced && self.store.databases.has_items(db_index) {
            self.flush(self.metadata.database_at(db_index).expect("it is a clients' database"));
        }
    }

    /// Records the value of a key that this entry has changed without replacing the value.
    /// `may_share` is false after a change in place: a shared item would have to be copied for each
    /// further one, such as every SETBIT on a large bitmap.
    pub(super) fn note_item(&mut self, key: &[u8], may_share: bool) {
        // A TTL in the past has already hidden the key; its expiry is recorded later.
        if let Some(item) = self.store.item_hashed(self.hash(key), self.db_index(), key) {
            if let Some(kind) = item.form().kind() {
                return self.note_collection(key, kind, true);
            }
            if let Some(extent) = item.absent_extent() {
                return self.history.note_cold(self.version, self.database, key, &extent);
            }
            let shared = || may_share.then_some(item);
            self.history.note_set(self.version, self.database, key, item.value(), shared);
        }
    }

    /// Records a keyspace event under its Redis name.
    fn note_name(&mut self, name: &str, key: &[u8]) {
        if self.database < DATABASES {
            self.history.note_name(self.version, self.database, key, name);
        }
    }

    /// Records a keyspace event for a key at a store index, if its class is enabled.
    pub(super) fn notify_at(&mut self, db_index: u8, class: Class, name: &str, key: &[u8]) {
        if self.names(class)
            && let Some(database) = self.metadata.database_at(db_index)
        {
            self.history.note_name(self.version, database, key, name);
        }
    }

    /// Records an event for the database that is currently mapped to a store index.
    pub(super) fn note_at(&mut self, db_index: u8, what: What<'_>) {
        let is_held_hash = matches!(what, What::Expired(key) | What::Evicted(key)
            if self.metadata.rules().has_import && key.ends_with(HELD_HASH_SUFFIX));
        if !is_held_hash && let Some(database) = self.metadata.database_at(db_index) {
            self.note(database, what);
        }
    }

    /// Records an expiry event if the key just accessed had expired. Returns whether it had.
    #[inline]
    pub(super) fn note_lapse(&mut self, key: &[u8]) -> bool {
        let has_lapsed = self.store.take_lapse();
        if has_lapsed {
            self.note(self.database, What::Expired(key));
        }
        has_lapsed
    }

    /// Whether keyspace notifications of this class are enabled.
    #[inline]
    pub(super) fn names(&self, class: Class) -> bool {
        self.history.names(class)
    }

    /// Modifies a key with `change`, and records the `expired` and `new` events that this implies.
    #[inline]
    pub(super) fn write(&mut self, key: &[u8], change: impl FnOnce(&mut Store, LogIndex, u8)) {
        let db_index = self.db_index();
        let is_new = self.names(Class::New) && self.item(key).is_none();
        self.has_written = true;
        self.has_changed_data |= self.database < DATABASES;
        change(self.store, self.version, db_index);
        self.note_lapse(key);
        if is_new {
            self.note_name("new", key);
        }
    }

    pub(super) fn db_index(&self) -> u8 {
        self.metadata.db_index(self.database)
    }

    /// Returns the hash of a key in the selected database.
    #[inline]
    fn hash(&self, key: &[u8]) -> KeyHash {
        announced_hash(self.announced, self.db_index(), key)
            .unwrap_or_else(|| self.store.table.hash_for_write(self.db_index(), key))
    }

    /// Returns the item of a key in the selected database.
    fn item(&self, key: &[u8]) -> Option<&Item> {
        self.store.item_hashed(self.hash(key), self.db_index(), key)
    }

    /// Like `item`, for a command that uses the key and may write it next.
    #[inline(always)]
    fn read(&self, key: &[u8]) -> Option<&Item> {
        self.store.read_for_write(self.hash(key), self.db_index(), key)
    }

    /// Changes the fields of a key, and returns whether it exists.
    fn update_fields(&mut self, key: &[u8], change: impl FnOnce(&mut Fields)) -> bool {
        self.has_written = true;
        let exists = self.store.update_fields(self.version, self.db_index(), key, change);
        self.has_changed_data |= exists && self.database < DATABASES;
        self.note_lapse(key);
        if exists {
            self.note_item(key, true);
        }
        exists
    }

    /// Stores `value`, or shares the `buffer` that holds it.
    #[inline(always)]
    fn set_string(
        &mut self,
        key: &[u8],
        value: &[u8],
        buffer: Option<&Buffer>,
        deadline: Option<LogTimeMs>,
        attributes: PackedAttributes,
    ) {
        let hash = self.hash(key);
        self.write(key, |store, version, db_index| {
            store.put_hashed(hash, version, (db_index, key), deadline, (value, buffer), attributes);
        });
        if self.database < DATABASES {
            let db_index = self.db_index();
            let item = || self.store.item_hashed(hash, db_index, key);
            self.history.note_set(self.version, self.database, key, value, item);
        }
    }

    /// Applies patches as [`Store::patch`] does. The caller records the event.
    fn patch_string(
        &mut self,
        key: &[u8],
        patches: &[(usize, &[u8])],
        retime: &dyn Fn(Option<LogTimeMs>) -> Option<LogTimeMs>,
    ) -> bool {
        let (hash, mut has_grown) = (self.hash(key), false);
        self.unshare(hash, key, patches.iter().map(|(at, _)| *at).min().unwrap_or(usize::MAX));
        self.write(key, |store, version, db_index| {
            has_grown = store.patch(hash, version, db_index, key, patches, retime);
        });
        has_grown
    }

    /// Takes a string out of a reduced history if a write from offset `from` on would copy it.
    fn unshare(&mut self, hash: KeyHash, key: &[u8], from: usize) {
        if self.history.may_release()
            && let Some(item) = self.store.item_hashed(hash, self.db_index(), key)
            && let Some(buffer) = item.buffer().filter(|_| from < item.value().len())
        {
            self.history.release(buffer);
        }
    }

    /// Returns a read-only view. It has no random number generator.
    fn view(&self) -> KeyspaceReader<'_> {
        let time = self.time();
        KeyspaceReader::new(self.store, self.metadata, self.scripts, self.database, time, None)
    }

    /// Removes the recorded positions when a client other than an import replaces a database. An
    /// import that resumed from them would leave the keys before them missing.
    pub(crate) fn invalidate_imports(&mut self) {
        if self.store.clock.suspended_at().is_none() && is_holding(self.store, self.store.time()) {
            self.store.remove(SETTINGS, IMPORT_RECORD);
        }
    }
}

impl Keyspace for KeyspaceWriter<'_> {
    fn time(&self) -> LogTimeMs {
        self.store.clock.suspended_at().unwrap_or(self.store.time())
    }

    fn expiry_time(&self) -> LogTimeMs {
        self.store.time()
    }

    fn version(&self) -> LogIndex {
        self.version
    }

    fn cluster_version(&self) -> u16 {
        self.metadata.version
    }

    fn database(&self) -> u8 {
        self.database
    }

    fn of(&self, database: u8) -> Box<dyn Keyspace + '_> {
        let mut view = self.view();
        view.database = database;
        Box::new(view)
    }

    fn mute_usage(&self, is_muted: bool) -> bool {
        self.store.usage.set_muted(is_muted)
    }

    fn find(&self, key: &[u8]) -> Option<Found<'_>> {
        self.read(key).map(found)
    }

    fn find_with_attributes(&self, key: &[u8]) -> Option<(Found<'_>, Attributes)> {
        self.read(key).map(|item| (found(item), item.attributes().unpack()))
    }

    fn share(&self, key: &[u8]) -> Option<SharedString> {
        shared(self.item(key)?)
    }

    fn count(&self, database: u8) -> KeyCount {
        self.view().count(database)
    }

    fn scan(
        &self,
        cursor: u64,
        count: usize,
        each: &mut dyn FnMut(&[u8], &Found<'_>),
    ) -> Option<u64> {
        let mut items = Vec::new();
        let next =
            self.store.database(self.db_index()).scan(cursor, count, |item| items.push(item));
        items.sort_unstable_by(|one, other| one.key().cmp(other.key()));
        items.iter().for_each(|item| each(item.key(), &found(item)));
        next
    }

    fn range(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        each: &mut dyn FnMut(&[u8], &Found<'_>) -> ControlFlow<()>,
    ) {
        self.view().range(prefix, after, each);
    }

    fn each(&self, each: &mut dyn FnMut(&[u8])) {
        let mut keys = Vec::new();
        self.store.database(self.db_index()).each(|item| keys.push(item.key()));
        keys.sort_unstable();
        keys.into_iter().for_each(each);
    }

    fn walk(&self, from: u64, visit: Visit<'_>) -> ControlFlow<()> {
        self.store.database(self.db_index()).walk(from, visit)
    }

    fn any(&self) -> Option<Cow<'_, [u8]>> {
        if self.metadata.rules().indexes_key_positions {
            let keys = self.count(self.database).keys;
            return pick(|from, visit| self.walk(from, visit), keys, self.random()).map(Cow::Owned);
        }
        let mut first: Option<&[u8]> = None;
        self.store.database(self.db_index()).each(|item| {
            if first.is_none_or(|first| item.key() < first) {
                first = Some(item.key());
            }
        });
        first.map(Cow::Borrowed)
    }

    fn random(&self) -> u64 {
        if !self.metadata.rules().seeds_random {
            return 0;
        }
        self.drawn.update(|drawn| drawn + 1);
        let seed = mix(self.version.0 ^ 0x243f_6a88_85a3_08d3, self.store.time().0 << 1 | 1);
        next_random(&Cell::new(seed.wrapping_add(self.drawn.get())))
    }

    fn lease(&self, id: LogIndex) -> Option<Lease<'_>> {
        crate::leases::look(self.store, id, self.store.time())
    }

    fn lease_owner(&self, id: LogIndex) -> Option<LeaseOwner<'_>> {
        crate::leases::owner(self.store, id)
    }

    fn lease_keys(&self, id: LogIndex) -> Vec<(u8, Box<[u8]>)> {
        crate::leases::keys(self.store, self.metadata, id)
    }

    fn group(&self) -> Option<&dyn ShardGroup> {
        self.store.slots.is_sharded().then_some(&*self.store)
    }

    fn key_set(&self) -> u8 {
        self.db_index()
    }

    fn last_swap(&self) -> LogIndex {
        self.view().last_swap()
    }

    fn may_have_existed(&self, key: &[u8], since: LogIndex) -> bool {
        self.view().may_have_existed(key, since)
    }

    fn count_work(&self, work: usize) {
        self.scripts.count_work(work);
    }

    fn evaluate(&self, script: &Script<'_>, reply: &mut Vec<u8>) {
        self.scripts
            .limited(|| settings::script_steps_max(self.store))
            .read_in_entry(script, self, reply);
    }

    fn library(&self, code: &[u8], reply: &mut Vec<u8>) -> Option<Library> {
        self.scripts.limited(|| settings::script_steps_max(self.store)).library(code, reply)
    }

    fn compiles(&self, source: &[u8], reply: &mut Vec<u8>) -> bool {
        self.scripts.limited(|| settings::script_steps_max(self.store)).compiles(source, reply)
    }
}

impl KeyspaceMut for KeyspaceWriter<'_> {
    fn set(&mut self, key: &[u8], value: &[u8], deadline: Option<LogTimeMs>) {
        self.set_string(key, value, None, deadline, PackedAttributes::NONE);
    }

    fn set_with_attributes(
        &mut self,
        key: &[u8],
        value: &[u8],
        deadline: Option<LogTimeMs>,
        attributes: Attributes,
    ) {
        self.set_string(key, value, None, deadline, attributes.into());
    }

    fn set_metadata(&mut self, key: &[u8], deadline: Option<LogTimeMs>, attributes: Attributes) {
        self.update_fields(key, |it| {
            it.deadline = deadline;
            it.attributes = attributes.into();
        });
    }

    fn schedule_flush(&mut self, time: Option<LogTimeMs>) {
        self.store.schedule_flush(self.version, self.db_index(), time);
    }

    fn set_shared(
        &mut self,
        key: &[u8],
        value: &SharedString,
        deadline: Option<LogTimeMs>,
        attributes: Attributes,
    ) {
        let bytes: &dyn Any = &*value.0;
        self.set_string(key, value, bytes.downcast_ref(), deadline, attributes.into());
    }

    fn update(&mut self, key: &[u8], kind: Kind, change: &mut dyn FnMut(&mut Collection)) {
        let (hash, mut exists) = (self.hash(key), false);
        self.write(key, |store, version, db_index| {
            exists = store.update_collection(hash, version, (db_index, key), kind, change);
        });
        self.note_collection(key, kind, exists);
    }

    fn splice(&mut self, key: &[u8], splice: &Splice) {
        let hash = self.hash(key);
        self.write(key, |store, version, db_index| {
            crate::store::splice(store, hash, version, (db_index, key), splice);
        });
        self.note_collection(key, Kind::Json, true);
    }

    fn draft_splice(&mut self, key: &[u8], splice: &Splice) {
        let (hash, db_index) = (self.hash(key), self.db_index());
        crate::store::draft_splice(self.store, hash, db_index, key, splice);
    }

    fn put(&mut self, key: &[u8], collection: Collection, deadline: Option<LogTimeMs>) {
        let (hash, collection, mut was_string) = (self.hash(key), collection.as_ref(), false);
        self.write(key, |store, version, db_index| {
            was_string = store.put_collection(hash, version, (db_index, key), deadline, collection);
        });
        if was_string {
            // The string is gone for watchers that see no collections.
            self.note(self.database, What::Deleted(key));
        }
        self.note_collection(key, collection.kind(), true);
    }

    fn patch(&mut self, key: &[u8], at: usize, bytes: &[u8]) {
        let has_grown = self.patch_string(key, &[(at, bytes)], &|deadline| deadline);
        self.note_item(key, has_grown);
    }

    fn patch_all(&mut self, key: &[u8], patches: &[(usize, &[u8])], deadline: Option<LogTimeMs>) {
        self.patch_string(key, patches, &|_| deadline);
        self.note_item(key, true);
    }

    fn draft(&mut self, key: &[u8], len: usize) -> Option<&mut [u8]> {
        let hash = self.hash(key);
        self.unshare(hash, key, 0);
        self.store.draft(hash, self.db_index(), key, len)
    }

    fn set_deadline(&mut self, key: &[u8], deadline: Option<LogTimeMs>) -> bool {
        self.update_fields(key, |fields| fields.deadline = deadline)
    }

    fn remove(&mut self, key: &[u8]) -> bool {
        let existed = self.store.take(self.hash(key), self.db_index(), key).is_some();
        self.has_changed_data |= existed && self.database < DATABASES;
        if !self.note_lapse(key) && existed {
            self.note(self.database, What::Deleted(key));
        }
        existed
    }

    fn inherit_usage(&mut self, key: &[u8]) {
        self.store.inherit_usage(self.db_index(), key);
    }

    fn note_transient(&mut self, key: &[u8]) {
        self.store.note_transient(self.db_index(), key);
    }

    fn flush(&mut self, database: u8) {
        self.invalidate_imports();
        if database < DATABASES {
            Steps::of(self).drop_arrival();
        }
        let db_index = self.metadata.db_index(database);
        self.store.flush(self.version, db_index, self.has_written);
        self.note(database, What::Replaced);
    }

    fn drop_indexes(&mut self) {
        self.store.drop_indexes();
    }

    fn select(&mut self, database: u8) {
        self.database = database;
    }

    fn swap(&mut self, one: u8, other: u8) {
        self.invalidate_imports();
        self.keep_locks([one, other].map(|database| self.metadata.db_index(database)));
        self.metadata.places.swap(usize::from(one), usize::from(other));
        self.store.note_swap([one, other].map(|database| self.metadata.db_index(database)));
        for database in [one, other] {
            let db_index = self.metadata.db_index(database);
            if self.metadata.rules().has_consul {
                self.store.put(self.version, SETTINGS, &settings::swap_key(db_index), None, b"");
            }
            self.store.note_replaced(db_index);
            self.note(database, What::Replaced);
        }
    }

    fn keep_changes(&mut self, index: LogIndex) {
        self.store.keep_changes(index);
    }

    fn has_locks(&self, database: u8) -> bool {
        let db_index = self.metadata.db_index(database);
        self.store.leases.locks_at(db_index).next().is_some()
            || registry::locked_keys(self.store, db_index).next().is_some()
    }

    fn is_notified(&self, class: Class) -> bool {
        self.names(class)
    }

    #[inline]
    fn notify(&mut self, class: Class, name: &'static str, key: &[u8]) {
        if self.names(class) {
            self.note_name(name, key);
        }
    }

    fn publish(&mut self, channel: &[u8], message: &[u8], is_sharded: bool) {
        self.history.note_message(self.version, channel, message, is_sharded);
        if !is_sharded && self.store.slots.is_sharded() {
            self.store.published.note(self.version, channel, message);
        }
    }

    fn apply_step(&mut self, envelope: &[u8], items: &[u8]) -> Result<Vec<u8>, StepError> {
        Steps::of(self).step(envelope, items)
    }

    fn apply_consul(
        &mut self,
        write: kvorum_commands::consul::Write<'_>,
    ) -> Result<Vec<u8>, String> {
        self.write_consul(write)
    }

    fn reached_limit(&self) -> Option<DataLimit> {
        self.store.reached_limit()
    }

    fn floor_headroom(&self) -> Option<u64> {
        let (fullness, databases) = (&self.store.fullness, &self.store.databases);
        let headroom = fullness.floor_end?.saturating_sub(databases.size(Size::Floor));
        Some(if databases.data_bytes() < fullness.data_end { headroom } else { 0 })
    }

    fn database_headroom(&self, database: u8) -> Option<u64> {
        database_headroom(self.store, self.metadata, database)
    }

    fn is_read_only(&self) -> bool {
        self.store.clock.suspended_at().is_none() && is_read_only(self.store, self.metadata.version)
    }

    fn reload_settings(&mut self) {
        crate::database_limits::load_database_limits(self.store);
        settings::load(self.store);
        self.store.reload_indexes();
        if let Some(notices) = settings::keyspace_events(self.store) {
            self.history.set_notices(notices);
        }
    }

    fn suspend_expiry(&mut self) {
        self.store.clock.suspend_expiry();
    }

    fn resume_expiry(&mut self) {
        self.store.clock.resume_expiry();
        self.expire_fields();
    }

    fn restore_expired_fields(&mut self, key: &[u8]) {
        self.restore_held_hashes(key);
    }

    fn leases(&mut self) -> Option<&mut dyn Leases> {
        self.store.clock.suspended_at().is_none().then_some(self)
    }

    fn evaluate_mut(&mut self, script: &Script<'_>, reply: &mut Vec<u8>) -> bool {
        let (scripts, version) =
            (self.scripts.limited(|| settings::script_steps_max(self.store)), self.version);
        scripts.change(script, self, version, reply)
    }
}
