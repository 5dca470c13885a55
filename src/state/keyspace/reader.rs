//! The read-only view of the keyspace.

use std::borrow::Cow;
use std::cell::Cell;
use std::ops::ControlFlow;
use std::sync::Arc;

use kvorum_commands::key_order::Visit;
use kvorum_commands::keyspace::{
    Attributes, ChangesRefusal, ChangesRequest, Found, KeyCount, KeyUsage, Keyspace, Lease,
    LeaseDirectory, LeaseOwner, RoundEnd, Script, ShardGroup, SharedString,
};
use kvorum_protocol::hash::mix;
use kvorum_protocol::{LogIndex, LogTimeMs};
use kvorum_scripting::Scripts;

use crate::metadata::StateMetadata;
use crate::store::leases::Directory;
use crate::store::{Item, KeyHash, Store};
use crate::{leases, settings};

/// Read-only access to one database.
#[derive(Clone, Copy)]
pub struct KeyspaceReader<'a> {
    store: &'a Store,
    metadata: &'a StateMetadata,
    scripts: &'a Scripts,
    /// The client-visible database number.
    pub(crate) database: u8,
    time: LogTimeMs,
    /// The state of the random number generator. Without one, every random number is 0.
    random: Option<&'a Cell<u64>>,
    /// The key that the command probably reads.
    pub announced: Announced<'a>,
}

/// A key whose hash, for store index 0, was computed during the prefetch.
pub(crate) type Announced<'a> = Option<(&'a [u8], KeyHash)>;

/// Returns the hash of a key at a store index, if it is the announced key.
#[inline(always)]
pub(super) fn announced_hash(
    announced: Announced<'_>,
    db_index: u8,
    key: &[u8],
) -> Option<KeyHash> {
    let (announced, hash) = announced?;
    (std::ptr::eq(announced, key) || announced == key).then(|| hash.in_database(db_index))
}

/// Returns the value of an item if it is a long string.
pub(super) fn shared(item: &Item) -> Option<SharedString> {
    Some(SharedString(Arc::new(item.buffer().filter(|_| item.is_string())?.clone())))
}

impl<'a> KeyspaceReader<'a> {
    /// Creates a view. [`Keyspace::time`] returns `time`.
    #[inline]
    pub fn new(
        store: &'a Store,
        metadata: &'a StateMetadata,
        scripts: &'a Scripts,
        database: u8,
        time: LogTimeMs,
        random: Option<&'a Cell<u64>>,
    ) -> KeyspaceReader<'a> {
        KeyspaceReader { store, metadata, scripts, database, time, random, announced: None }
    }

    /// Returns the item of a key, and counts its use.
    #[inline(always)]
    fn read(&self, key: &[u8]) -> Option<&'a Item> {
        let hash = announced_hash(self.announced, self.db_index(), key)
            .unwrap_or_else(|| self.store.table.hash_in(self.db_index(), key));
        self.store.read(hash, self.db_index(), key)
    }

    fn db_index(&self) -> u8 {
        self.metadata.db_index(self.database)
    }
}

#[inline(always)]
pub(super) fn found(item: &Item) -> Found<'_> {
    let (version, created, deadline) = (item.version(), item.created(), item.deadline());
    Found { value: item.lazy_value(), version, created, deadline }
}

/// Advances a golden-ratio sequence, and returns its mixed value.
pub(super) fn next_random(state: &Cell<u64>) -> u64 {
    state.update(|state| state.wrapping_add(0x9e37_79b9_7f4a_7c15));
    mix(state.get(), state.get().rotate_left(32) | 1)
}

impl Keyspace for KeyspaceReader<'_> {
    fn time(&self) -> LogTimeMs {
        self.time
    }

    fn version(&self) -> LogIndex {
        self.store.applied()
    }

    fn cluster_version(&self) -> u16 {
        self.metadata.version
    }

    fn database(&self) -> u8 {
        self.database
    }

    fn of(&self, database: u8) -> Box<dyn Keyspace + '_> {
        Box::new(KeyspaceReader { database, ..*self })
    }

    fn mute_usage(&self, is_muted: bool) -> bool {
        self.store.usage.set_muted(is_muted)
    }

    fn find(&self, key: &[u8]) -> Option<Found<'_>> {
        self.read(key).map(found)
    }

    #[inline]
    fn find_with_attributes(&self, key: &[u8]) -> Option<(Found<'_>, Attributes)> {
        self.read(key).map(|item| (found(item), item.attributes().unpack()))
    }

    fn share(&self, key: &[u8]) -> Option<SharedString> {
        shared(self.store.item(self.db_index(), key)?)
    }

    fn count(&self, database: u8) -> KeyCount {
        let (keys, with_deadline) = self.store.database(self.metadata.db_index(database)).count();
        KeyCount { keys, with_deadline }
    }

    fn scan(
        &self,
        cursor: u64,
        count: usize,
        each: &mut dyn FnMut(&[u8], &Found<'_>),
    ) -> Option<u64> {
        self.store
            .database(self.db_index())
            .scan(cursor, count, |item| each(item.key(), &found(item)))
    }

    fn range(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        each: &mut dyn FnMut(&[u8], &Found<'_>) -> ControlFlow<()>,
    ) {
        self.store
            .database(self.db_index())
            .range(prefix, after, |item| each(item.key(), &found(item)));
    }

    fn each(&self, each: &mut dyn FnMut(&[u8])) {
        self.store.database(self.db_index()).each(|item| each(item.key()));
    }

    fn walk(&self, from: u64, visit: Visit<'_>) -> ControlFlow<()> {
        self.store.database(self.db_index()).walk(from, visit)
    }

    fn any(&self) -> Option<Cow<'_, [u8]>> {
        self.store.database(self.db_index()).any(self.random()).map(|item| item.key().into())
    }

    fn random(&self) -> u64 {
        self.random.map_or(0, next_random)
    }

    fn usage(&self, key: &[u8]) -> Option<KeyUsage> {
        // The views of a log entry have no random number generator.
        self.random?;
        Some(self.store.usage.of(self.store.item(self.db_index(), key)?))
    }

    fn lease(&self, id: LogIndex) -> Option<Lease<'_>> {
        leases::look(self.store, id, self.time)
    }

    fn lease_directory(&self) -> Option<Box<dyn LeaseDirectory + '_>> {
        // The views of a log entry have no random number generator.
        self.random?;
        let KeyspaceReader { store, metadata, .. } = *self;
        Some(Box::new(Directory { store, metadata, db_index: self.db_index() }))
    }

    fn read_changes(
        &self,
        request: &ChangesRequest,
        page: &mut Vec<u8>,
    ) -> Result<Option<RoundEnd>, ChangesRefusal> {
        self.random.ok_or(ChangesRefusal::Lost)?;
        self.store.journal.read(self.store, self.metadata, request, page)
    }

    fn catalog(&self) -> Option<Vec<u8>> {
        self.random.map(|_| self.store.registry.encode_catalog())
    }

    fn lease_owner(&self, id: LogIndex) -> Option<LeaseOwner<'_>> {
        leases::owner(self.store, id)
    }

    fn lease_keys(&self, id: LogIndex) -> Vec<(u8, Box<[u8]>)> {
        leases::keys(self.store, self.metadata, id)
    }

    fn group(&self) -> Option<&dyn ShardGroup> {
        self.store.slots.is_sharded().then_some(self.store)
    }

    fn key_set(&self) -> u8 {
        self.db_index()
    }

    fn last_swap(&self) -> LogIndex {
        settings::last_swap(self.store, self.db_index())
    }

    fn may_have_existed(&self, key: &[u8], since: LogIndex) -> bool {
        self.store.may_have_existed(self.db_index(), key, since)
    }

    fn count_work(&self, work: usize) {
        self.scripts.count_work(work);
    }

    fn evaluate(&self, script: &Script<'_>, reply: &mut Vec<u8>) {
        self.scripts.limited(|| settings::script_steps_max(self.store)).read(script, self, reply);
    }
}
