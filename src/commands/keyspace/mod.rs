//! The interface through which commands read and change the state.
//!
//! The server's store implements both traits, so commands need not maintain the state hash, memory
//! accounting, expiry or snapshots. A command's inputs are the same on every node: keys, log time,
//! arguments, and random numbers that are seeded from the log.

mod changes;
mod leases;
mod limit;
mod scripts;
mod transient;
mod value;

use std::borrow::Cow;
use std::ops::ControlFlow;

use kvorum_collections::{Collection, Kind};
pub use kvorum_json::Splice;
use kvorum_protocol::notices::Class;
use kvorum_protocol::resp::Arguments;
use kvorum_protocol::shards::{Map, SlotUsage, StepError};
use kvorum_protocol::types::{LogIndex, LogTimeMs};

use crate::command_error::CommandError;
use crate::denials::Denial;
use crate::key_order::{Visit, position};

pub use changes::{ChangesRefusal, ChangesRequest, RoundEnd};
pub use leases::{Lease, LeaseDirectory, LeaseOwner, Leases};
pub use limit::{DataLimit, FLOOR_EXCEEDED};
pub use scripts::{Function, Library, Script};
pub(crate) use transient::Transient;
pub use value::{
    Attributes, ColdValue, Found, LazyValue, OwnedValue, SharedBytes, SharedString, Value,
    spillable_len_of,
};

/// The permissions of the user for whom a script or a lease command runs.
pub trait Permissions: std::fmt::Debug {
    /// Checks a command under a cluster version. A command without ACL metadata is allowed.
    ///
    /// # Errors
    /// The permission that the user lacks.
    fn permits_in(
        &self,
        args: Arguments<'_>,
        database: u8,
        cluster_version: u16,
    ) -> Result<(), Denial>;

    /// Whether the user may administer the cluster.
    fn is_administrator(&self) -> bool;

    /// Whether the user may read a key.
    fn may_read(&self, database: u8, key: &[u8]) -> bool;

    /// Whether the user may read all keys of a search index with these prefixes.
    fn may_read_index(&self, prefixes: &[Vec<u8>]) -> bool;
}

/// Returns the string at `key`, or `None` if the key is absent.
#[inline]
pub(crate) fn find_string<'k>(
    keys: &'k dyn Keyspace,
    key: &[u8],
) -> Result<Option<&'k [u8]>, CommandError<'static>> {
    keys.find(key).map(|found| found.string()).transpose()
}

/// Looks a key up without counting a use, as Redis does for `TYPE` or `TTL`.
pub(crate) fn peek<'k>(keys: &'k dyn Keyspace, key: &[u8]) -> Option<Found<'k>> {
    let was_muted = keys.mute_usage(true);
    let found = keys.find(key);
    keys.mute_usage(was_muted);
    found
}

/// The use of a key, as this node estimates it for eviction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyUsage {
    /// The key has not been used for at least this many seconds.
    IdleSeconds(u64),
    /// The logarithmic count of its uses, which decays.
    Frequency(u8),
}

/// The key counts of a database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyCount {
    /// All keys.
    pub keys: usize,
    /// Keys with an expiry time.
    pub with_deadline: usize,
}

/// Read access to the state, one database at a time.
pub trait Keyspace {
    /// Returns log time. Keys that have expired by this time do not exist.
    fn time(&self) -> LogTimeMs;

    /// Returns the time up to which a new expiry time has already passed, so that a command deletes
    /// the key. This is log time, unless expiry is [suspended](KeyspaceMut::suspend_expiry).
    fn expiry_time(&self) -> LogTimeMs {
        self.time()
    }

    /// Returns the last entry whose changes are visible. For a write, this is its own entry.
    fn version(&self) -> LogIndex;

    /// The [cluster version](kvorum_protocol::cluster_version) in force.
    fn cluster_version(&self) -> u16;

    /// Returns the selected database.
    fn database(&self) -> u8;

    /// Returns a view of the same state with another database selected.
    fn of(&self, database: u8) -> Box<dyn Keyspace + '_>;

    /// A key, if it exists.
    fn find(&self, key: &[u8]) -> Option<Found<'_>>;

    /// Like [`find`](Keyspace::find), with the key's attributes.
    fn find_with_attributes(&self, key: &[u8]) -> Option<(Found<'_>, Attributes)>;

    /// Returns the string at `key` in constant time, if it is long enough to be shared.
    fn share(&self, key: &[u8]) -> Option<SharedString> {
        let _ = key;
        None
    }

    /// Returns the key counts of a database.
    fn count(&self, database: u8) -> KeyCount;

    /// Calls `each` for about `count` keys from `cursor` on, and returns the next cursor. Cursor 0
    /// starts and ends a scan. Returns `None` while the keys have no scan order.
    fn scan(
        &self,
        cursor: u64,
        count: usize,
        each: &mut dyn FnMut(&[u8], &Found<'_>),
    ) -> Option<u64>;

    /// Calls `each`, in key order and until it breaks, for the keys that start with `prefix` and
    /// sort after `after`.
    fn range(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        each: &mut dyn FnMut(&[u8], &Found<'_>) -> ControlFlow<()>,
    );

    /// Calls `each` for all keys, in arbitrary order.
    fn each(&self, each: &mut dyn FnMut(&[u8]));

    /// Like [`each`](Keyspace::each), for the keys that match. The order of the calls of `is_match`
    /// differs between nodes.
    fn each_matching(&self, is_match: &mut dyn FnMut(&[u8]) -> bool, each: &mut dyn FnMut(&[u8])) {
        self.each(&mut |key| _ = is_match(key).then(|| each(key)));
    }

    /// Visits the keys from a position on, in the [order](crate::key_order) that all nodes share.
    fn walk(&self, from: u64, visit: Visit<'_>) -> ControlFlow<()> {
        let mut keys = Vec::new();
        self.each(&mut |key| keys.push((position(key), key.to_vec())));
        keys.sort_unstable();
        keys.iter().filter(|(at, _)| *at >= from).try_for_each(|(at, key)| visit(*at, key))
    }

    /// Returns an arbitrary key.
    fn any(&self) -> Option<Cow<'_, [u8]>>;

    /// Returns the next random number. In a log entry it is the same on all nodes.
    fn random(&self) -> u64;

    /// Sets whether lookups leave the use of their keys unchanged, and returns the former setting.
    fn mute_usage(&self, is_muted: bool) -> bool {
        is_muted
    }

    /// Returns the use of a key that exists, without counting a use. The result differs between
    /// nodes, so it is always `None` in a log entry.
    fn usage(&self, key: &[u8]) -> Option<KeyUsage> {
        let _ = key;
        None
    }

    /// Returns a lease, if it is live.
    fn lease(&self, id: LogIndex) -> Option<Lease<'_>> {
        let _ = id;
        None
    }

    /// Returns the owner of a lease, if the lease exists. Takes constant time.
    fn lease_owner(&self, id: LogIndex) -> Option<LeaseOwner<'_>> {
        let _ = id;
        None
    }

    /// Returns the keys of a lease and the key that it waits for, each with its database.
    fn lease_keys(&self, id: LogIndex) -> Vec<(u8, Box<[u8]>)> {
        let _ = id;
        Vec::new()
    }

    /// Returns this node's indexes of leases and locks, or `None` in a log entry.
    fn lease_directory(&self) -> Option<Box<dyn LeaseDirectory + '_>> {
        None
    }

    /// Appends the next page of this node's journal of changed keys. Returns the end of the round
    /// after its last page.
    ///
    /// # Errors
    /// The node cannot serve the request, which is always so in a log entry.
    fn read_changes(
        &self,
        request: &ChangesRequest,
        page: &mut Vec<u8>,
    ) -> Result<Option<RoundEnd>, ChangesRefusal> {
        let _ = (request, page);
        Err(ChangesRefusal::Lost)
    }

    /// Returns Consul's encoded catalog, or `None` in a log entry.
    fn catalog(&self) -> Option<Vec<u8>> {
        None
    }

    /// Returns the cluster as a group of a sharded store, if it is one.
    fn group(&self) -> Option<&dyn ShardGroup> {
        None
    }

    /// Identifies the set of keys that the selected database has. `SWAPDB` exchanges two of them.
    fn key_set(&self) -> u8 {
        self.database()
    }

    /// Returns the last entry that has swapped the selected database, or 0.
    fn last_swap(&self) -> LogIndex {
        LogIndex(0)
    }

    /// Whether a key may have existed after the entry `since`, at which it was missing.
    fn may_have_existed(&self, _key: &[u8], _since: LogIndex) -> bool {
        true
    }

    /// Reports the [work](kvorum_protocol::resp::Reply::work_left) of a long command, so that other
    /// clients get their turn before the next one.
    fn count_work(&self, _work: usize) {}

    /// Runs a script, which may only read, and appends its neutral reply.
    fn evaluate(&self, script: &Script<'_>, reply: &mut Vec<u8>) {
        let _ = script;
        reply.extend_from_slice(NO_SCRIPTS);
    }

    /// Returns a library's metadata. If its code fails, appends the error as a neutral reply.
    fn library(&self, code: &[u8], reply: &mut Vec<u8>) -> Option<Library> {
        let _ = code;
        reply.extend_from_slice(NO_SCRIPTS);
        None
    }

    /// Returns whether a script compiles. If not, appends the error as a neutral reply.
    fn compiles(&self, source: &[u8], reply: &mut Vec<u8>) -> bool {
        let _ = source;
        reply.extend_from_slice(NO_SCRIPTS);
        false
    }
}

/// Write access to the state. Every change gets the index of its log entry as its version.
pub trait KeyspaceMut: Keyspace {
    /// Stores a value with an optional expiry time, and without attributes.
    fn set(&mut self, key: &[u8], value: &[u8], deadline: Option<LogTimeMs>) {
        self.set_with_attributes(key, value, deadline, Attributes::default());
    }

    /// Like [`set`](Self::set), with attributes.
    fn set_with_attributes(
        &mut self,
        key: &[u8],
        value: &[u8],
        deadline: Option<LogTimeMs>,
        attributes: Attributes,
    );

    /// Replaces the expiry time and the attributes of a string that exists.
    fn set_metadata(&mut self, key: &[u8], deadline: Option<LogTimeMs>, attributes: Attributes) {
        if let Some(OwnedValue::String(bytes)) =
            self.find(key).map(|found| found.value.get().to_owned())
        {
            self.set_with_attributes(key, &bytes, deadline, attributes);
        }
    }

    /// Sets or cancels the later time at which the selected database is flushed.
    fn schedule_flush(&mut self, time: Option<LogTimeMs>);

    /// Like [`set_with_attributes`](Self::set_with_attributes), without copying the value.
    fn set_shared(
        &mut self,
        key: &[u8],
        value: &SharedString,
        deadline: Option<LogTimeMs>,
        attributes: Attributes,
    ) {
        self.set_with_attributes(key, value, deadline, attributes);
    }

    /// Changes the collection at `key`, which must be absent or of this kind. An absent one starts
    /// empty. The key gets a new version, so call this only to change something. Keeps the expiry
    /// time, and removes the key if the collection ends up
    /// [empty](kvorum_collections::CollectionRef::is_empty).
    /// `change` must not replace a large collection with a packed one; [`put`](Self::put) can.
    /// It gets the collection that [`find`](Keyspace::find) has returned, or a clone of it.
    fn update(&mut self, key: &[u8], kind: Kind, change: &mut dyn FnMut(&mut Collection));

    /// Changes a [large JSON document](LazyValue::large_document), like [`update`](Self::update).
    fn splice(&mut self, key: &[u8], splice: &Splice) {
        self.update(key, Kind::Json, &mut |document| {
            if let Collection::Packed(_, text) = document {
                *text = splice.applied_to(kvorum_json::Json::new(text));
            }
        });
    }

    /// Like [`splice`](Self::splice), for a tentative change such as a [draft](Self::draft).
    fn draft_splice(&mut self, _key: &[u8], _splice: &Splice) {}

    /// Stores a collection, which must not be empty, in place of any value.
    fn put(&mut self, key: &[u8], collection: Collection, deadline: Option<LogTimeMs>);

    /// Overwrites a string or a Bloom filter from offset `at`, padding it with zeros as needed. A
    /// missing key counts as an empty value. Keeps the expiry time, and clears the attributes.
    fn patch(&mut self, key: &[u8], at: usize, bytes: &[u8]);

    /// Applies several [patches](Self::patch) and sets the expiry time, as one change.
    fn patch_all(&mut self, key: &[u8], patches: &[(usize, &[u8])], deadline: Option<LogTimeMs>) {
        patches.iter().for_each(|(at, bytes)| self.patch(key, *at, bytes));
        if self.find(key).is_some_and(|found| found.deadline != deadline) {
            self.set_deadline(key, deadline);
        }
    }

    /// Truncates a long string or extends it with zeros to `len`, and returns its bytes for a
    /// tentative change that only [`find`](Keyspace::find) shows. The caller must restore the bytes
    /// and the length before any other write. Returns `None` for a string that is not
    /// [shareable](Keyspace::share).
    fn draft(&mut self, key: &[u8], len: usize) -> Option<&mut [u8]> {
        let _ = (key, len);
        None
    }

    /// Whether it stores nothing, and any change voids the result of the command.
    fn is_dry_run(&self) -> bool {
        false
    }

    /// Sets or clears a key's expiry time. Returns false if the key does not exist.
    fn set_deadline(&mut self, key: &[u8], deadline: Option<LogTimeMs>) -> bool;

    /// Removes a key; false when it does not exist.
    fn remove(&mut self, key: &[u8]) -> bool;

    /// Gives a key the use of the one that was removed last, whose value it has taken over.
    fn inherit_usage(&mut self, key: &[u8]) {
        let _ = key;
    }

    /// Reports a key that a script has created and removed again, which counts for `WATCH`.
    fn note_transient(&mut self, _key: &[u8]) {}

    /// Removes all keys of a database.
    fn flush(&mut self, database: u8);

    /// Deletes the definitions of all search indexes.
    fn drop_indexes(&mut self) {}

    /// Selects another database.
    fn select(&mut self, database: u8);

    /// Exchanges the keys of two databases.
    fn swap(&mut self, one: u8, other: u8);

    /// Whether a database has a lock with a holder, a waiter or a lock delay.
    fn has_locks(&self, database: u8) -> bool {
        let _ = database;
        false
    }

    /// Returns whether [`notify`](KeyspaceMut::notify) events of this class have a consumer. The
    /// result differs between nodes, so no change or reply may depend on it.
    fn is_notified(&self, class: Class) -> bool {
        let _ = class;
        true
    }

    /// Emits a keyspace notification under its Redis event name. Does not change the state.
    fn notify(&mut self, class: Class, name: &'static str, key: &[u8]) {
        let _ = (class, name, key);
    }

    /// Publishes a message to a channel's subscribers on all nodes. Does not change the state.
    fn publish(&mut self, channel: &[u8], message: &[u8], is_sharded: bool) {
        let _ = (channel, message, is_sharded);
    }

    /// Returns the limit that the data had reached when this entry began.
    fn reached_limit(&self) -> Option<DataLimit> {
        None
    }

    /// Returns by how much this entry may still grow the floor: the data that cannot be cold.
    fn floor_headroom(&self) -> Option<u64> {
        None
    }

    /// Returns by how much a script, or a command of another database, may grow a database.
    fn database_headroom(&self, _database: u8) -> Option<u64> {
        None
    }

    /// Returns whether an import follows a Redis, and this entry is not from that import.
    fn is_read_only(&self) -> bool {
        false
    }

    /// Reports that the [`SETTINGS`](kvorum_protocol::limits::SETTINGS) database has changed.
    fn reload_settings(&mut self) {}

    /// Reports that the position of the export has changed, and drops the journal up to `index`.
    fn keep_changes(&mut self, index: LogIndex) {
        let _ = index;
    }

    /// Makes expired keys exist, as they do for the replication stream of a Redis replica.
    fn suspend_expiry(&mut self) {}

    /// Ends the suspension, and removes the hash fields that have expired.
    fn resume_expiry(&mut self) {}

    /// While expiry is suspended, puts back the fields that a hash has lost to expiry during an
    /// import.
    fn restore_expired_fields(&mut self, key: &[u8]) {
        let _ = key;
    }

    /// Returns write access to leases, or `None` where they are unavailable, as in scripts.
    fn leases(&mut self) -> Option<&mut dyn Leases> {
        None
    }

    /// Applies the encoded step of a sharded store, and returns its result. Only a piece has
    /// `items`.
    ///
    /// # Errors
    /// The reason why the step has not succeeded.
    fn apply_step(&mut self, envelope: &[u8], items: &[u8]) -> Result<Vec<u8>, StepError> {
        let _ = (envelope, items);
        Err(StepError::Refused("there are no slots here".into()))
    }

    /// Applies a write of a Consul client, and returns its encoded result.
    ///
    /// # Errors
    /// The text of the error reply.
    fn apply_consul(&mut self, write: crate::consul::Write<'_>) -> Result<Vec<u8>, String> {
        let _ = write;
        Err("ERR there is no catalog here".into())
    }

    /// Runs a script and appends its neutral reply. Returns whether the source compiled.
    fn evaluate_mut(&mut self, script: &Script<'_>, reply: &mut Vec<u8>) -> bool {
        let _ = script;
        reply.extend_from_slice(NO_SCRIPTS);
        false
    }
}

/// Runs `change` with another database selected.
pub(crate) fn within(
    keys: &mut dyn KeyspaceMut,
    database: u8,
    change: impl FnOnce(&mut dyn KeyspaceMut),
) {
    let before = keys.database();
    keys.select(database);
    change(keys);
    keys.select(before);
}

/// One group of a sharded store.
pub trait ShardGroup {
    /// Returns its view of the store.
    fn map(&self) -> &Map;

    /// Returns the size of each of its slots, or `None` while this node is counting their keys.
    fn usage(&self) -> Option<SlotUsage>;

    /// Whether a command may touch a part of the store now.
    fn serves(&self, target: Target, writes: bool) -> bool;
}

/// The reply of a state without an interpreter, as in command tests.
const NO_SCRIPTS: &[u8] = b"-ERR scripts do not run here\r\n";

/// One part that a request touches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// A key, a lease or a shard channel in this slot.
    Slot(u16),
    /// All keys or leases of the group, which the request lists or counts.
    AllKeys,
    /// All keys of the group, which the request deletes.
    Flush,
    /// The numbers of the databases.
    Databases,
    /// Keys whose names depend on the data.
    UnnamedKeys,
    /// A lease without a slot.
    RootLease,
    /// The users.
    Users,
    /// The position of an import.
    Import,
}

// The outcome of log entries depends on these two sizes, so they can only change with a cluster
// version.

/// The size of a key, and that of its TTL, beyond the name and the value.
pub const KEY_OVERHEAD_BYTES: usize = 32;

/// A shorter value saves too little memory to be worth a read from the disk.
pub const COLD_VALUE_BYTES_MIN: usize = 128;

/// The size up to which a large collection can be cold as a whole.
pub const COLD_COLLECTION_BYTES_MAX: u64 = 64 << 10;
