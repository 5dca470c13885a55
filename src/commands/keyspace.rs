//! The interface through which commands read and change the state.
//!
//! The server's store implements both traits, so commands need not maintain the state hash, memory
//! accounting, expiry or snapshots. A command's inputs are the same on every node: keys, log time,
//! arguments, and random numbers that are seeded from the log.

use std::any::Any;
use std::borrow::Cow;
use std::ops::{Bound, ControlFlow, Deref};
use std::sync::Arc;

use kvorum_collections::{Collection, CollectionRef, Kind};
use kvorum_protocol::notices::Class;
use kvorum_protocol::resp::Arguments;
use kvorum_protocol::shards::{Map, SlotUsage, StepError};
use kvorum_protocol::types::{LogIndex, LogTimeMs};

use crate::command_error::CommandError;
use crate::denials::Denial;
use crate::key_order::{Visit, position};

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
}

/// A script invocation.
#[derive(Clone, Copy, Debug)]
pub struct Script<'a> {
    /// The hexadecimal SHA-1 of the source, by which clients call the script.
    pub name: &'a [u8],
    /// The Lua source.
    pub source: &'a [u8],
    /// `KEYS`, followed by `ARGV`.
    pub arguments: Arguments<'a>,
    /// The number of arguments that are keys.
    pub keys: usize,
    /// The source is a library, and `name` one of its functions.
    pub is_function: bool,
    /// The user whose permissions apply. `None` allows every command that scripts may call.
    pub user: Option<&'a dyn Permissions>,
}

/// The metadata of a function library.
#[derive(Clone, Debug, Default)]
pub struct Library {
    /// Its name.
    pub name: String,
    /// Its functions, in the order in which they are registered.
    pub functions: Vec<Function>,
}

/// One function.
#[derive(Clone, Debug)]
pub struct Function {
    /// Its name: letters, digits and underscores.
    pub name: String,
    /// The optional description.
    pub description: Option<Vec<u8>>,
    /// Its flags.
    pub flags: Vec<&'static str>,
    /// False if the function is declared read-only.
    pub may_write: bool,
}

/// The value of a key.
#[derive(Clone, Copy, Debug)]
pub enum Value<'a> {
    /// A string.
    String(&'a [u8]),
    /// A hash, set, sorted set, list, array or stream. Only a stream can have no elements.
    Collection(CollectionRef<'a>),
}

impl<'a> Value<'a> {
    /// Returns the bytes of a string, or `None` for a collection.
    #[inline]
    #[must_use]
    pub fn as_string(self) -> Option<&'a [u8]> {
        match self {
            Value::String(bytes) => Some(bytes),
            Value::Collection(_) => None,
        }
    }

    /// Returns the size in bytes. It is the same on all nodes, however they allocate the value.
    #[must_use]
    pub fn size(self) -> usize {
        match self {
            Value::String(bytes) | Value::Collection(CollectionRef::Packed(_, bytes)) => {
                bytes.len()
            }
            Value::Collection(CollectionRef::Large(large)) => {
                usize::try_from(large.summary().bytes).unwrap_or(usize::MAX)
            }
        }
    }

    /// Returns a copy. A large collection is shared until one of the two is changed.
    #[must_use]
    pub fn to_owned(self) -> OwnedValue {
        match self {
            Value::String(bytes) => OwnedValue::String(bytes.to_vec()),
            Value::Collection(collection) => OwnedValue::Collection(collection.to_owned()),
        }
    }
}

/// A string or a packed collection that the store has moved to the disk.
pub trait ColdValue: std::fmt::Debug {
    /// Returns the type of a collection, and the size.
    fn describe(&self) -> (Option<Kind>, usize);

    /// Returns the value, and waits for the disk if it was not fetched ahead.
    fn load(&self) -> Value<'_>;
}

/// A [`Value`] that is read only if a command needs more than its type and its size.
#[derive(Clone, Copy, Debug)]
pub enum LazyValue<'a> {
    /// It is in memory.
    Resident(Value<'a>),
    /// It may be on the disk.
    Cold(&'a dyn ColdValue),
}

impl<'a> LazyValue<'a> {
    /// Returns the value.
    #[inline]
    #[must_use]
    pub fn get(self) -> Value<'a> {
        match self {
            LazyValue::Resident(value) => value,
            LazyValue::Cold(value) => value.load(),
        }
    }

    /// Returns the bytes of a string, or `None` for a collection.
    #[inline]
    #[must_use]
    pub fn as_string(self) -> Option<&'a [u8]> {
        match self {
            LazyValue::Cold(_) if self.string_len().is_none() => None,
            _ => self.get().as_string(),
        }
    }

    /// Returns the length of a string, or `None` for a collection.
    #[inline]
    #[must_use]
    pub fn string_len(self) -> Option<usize> {
        self.kind().is_none().then(|| self.size())
    }

    /// Returns the name that `TYPE` reports.
    #[must_use]
    pub fn type_name(self) -> &'static str {
        self.kind().map_or("string", Kind::name)
    }

    /// See [`Value::size`].
    #[inline]
    #[must_use]
    pub fn size(self) -> usize {
        match self {
            LazyValue::Resident(value) => value.size(),
            LazyValue::Cold(value) => value.describe().1,
        }
    }

    #[inline]
    fn kind(self) -> Option<Kind> {
        match self {
            LazyValue::Resident(Value::String(_)) => None,
            LazyValue::Resident(Value::Collection(collection)) => Some(collection.kind()),
            LazyValue::Cold(value) => value.describe().0,
        }
    }
}

/// The representation of a [`SharedString`], which the store chooses.
pub trait SharedBytes: AsRef<[u8]> + Any + Send + Sync + std::fmt::Debug {}

/// A long string that shares its memory with the store. Later writes leave it unchanged.
#[derive(Clone, Debug)]
pub struct SharedString(pub Arc<dyn SharedBytes>);

impl Deref for SharedString {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        (*self.0).as_ref()
    }
}

/// A [`Value`] that is independent of the keyspace.
#[derive(Clone, Debug)]
pub enum OwnedValue {
    /// A string.
    String(Vec<u8>),
    /// A long string that was not copied.
    Shared(SharedString),
    /// A hash, set, sorted set, list, array or stream.
    Collection(Collection),
}

impl OwnedValue {
    /// Borrows the value.
    #[must_use]
    pub fn as_ref(&self) -> Value<'_> {
        match self {
            OwnedValue::String(bytes) => Value::String(bytes),
            OwnedValue::Shared(bytes) => Value::String(bytes),
            OwnedValue::Collection(collection) => Value::Collection(collection.as_ref()),
        }
    }

    /// Stores the value under a key, in place of any other. Only a string has attributes.
    pub fn store(
        self,
        keys: &mut dyn KeyspaceMut,
        key: &[u8],
        deadline: Option<LogTimeMs>,
        attributes: Attributes,
    ) {
        match self {
            OwnedValue::String(bytes) => {
                keys.set_with_attributes(key, &bytes, deadline, attributes)
            }
            OwnedValue::Shared(bytes) => keys.set_shared(key, &bytes, deadline, attributes),
            OwnedValue::Collection(collection) => keys.put(key, collection, deadline),
        }
    }
}

/// A key that exists.
#[derive(Clone, Copy, Debug)]
pub struct Found<'a> {
    /// Its value.
    pub value: LazyValue<'a>,
    /// The entry that last changed it.
    pub version: LogIndex,
    /// The entry that created it.
    pub created: LogIndex,
    /// Its expiry time, if any.
    pub deadline: Option<LogTimeMs>,
}

impl<'a> Found<'a> {
    /// Returns the value for a string command.
    #[inline]
    pub(crate) fn string(&self) -> Result<&'a [u8], CommandError<'static>> {
        self.value.as_string().ok_or(CommandError::WrongType)
    }
}

/// The metadata that Memcached's and Consul's clients keep with a string. The default takes no
/// memory.
///
/// A write of the value replaces or clears them. A new expiry time or lease keeps them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Attributes {
    /// The client's flags, which describe the value.
    pub flags: u64,
    /// The cas token, if it is older than the key's version.
    pub token: Option<LogIndex>,
    /// The value was invalidated.
    pub is_stale: bool,
    /// A client was selected to compute the next value.
    pub has_winner: bool,
}

/// Returns the string at `key`, or `None` if the key is absent.
#[inline]
pub(crate) fn find_string<'k>(
    keys: &'k dyn Keyspace,
    key: &[u8],
) -> Result<Option<&'k [u8]>, CommandError<'static>> {
    keys.find(key).map(|found| found.string()).transpose()
}

/// A live lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease<'a> {
    /// The TTL that each renewal restores, in milliseconds.
    pub ttl_ms: u64,
    /// The remaining TTL, in milliseconds.
    pub left_ms: u64,
    /// The fencing token: the entry that created the lock's key. 0 if the lease is waiting or holds
    /// no lock.
    pub token: LogIndex,
    /// The number of attached keys.
    pub keys: usize,
    /// The key that it waits for.
    pub waits_for: Option<&'a [u8]>,
}

/// The user that a lease belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseOwner<'a> {
    /// The user with this name.
    User(&'a [u8]),
    /// The lease was granted before cluster version 4.
    Unknown,
}

/// The use of a key, as this node estimates it for eviction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyUsage {
    /// The key has not been used for at least this many seconds.
    IdleSeconds(u64),
    /// The number of uses, which decays.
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

    /// Returns the use of a key that exists, if eviction tracks it, without counting a use. The
    /// result differs between nodes, so it is always `None` in a log entry.
    fn usage(&self, key: &[u8]) -> Option<KeyUsage> {
        let _ = key;
        None
    }

    /// Returns whether this node has its own password for `default` (`--password-file`). The result
    /// differs between nodes, so it is always false in a log entry.
    fn has_local_password(&self) -> bool {
        false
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
    /// time, and removes the key if the collection ends up [empty](CollectionRef::is_empty).
    /// `change` must not replace a large collection with a packed one; [`put`](Self::put) can.
    /// It gets the collection that [`find`](Keyspace::find) has returned, or a clone of it.
    fn update(&mut self, key: &[u8], kind: Kind, change: &mut dyn FnMut(&mut Collection));

    /// Stores a collection, which must not be empty, in place of any value.
    fn put(&mut self, key: &[u8], collection: Collection, deadline: Option<LogTimeMs>);

    /// Overwrites a string from offset `at`, padding it with zeros as needed. A missing key counts
    /// as an empty value. Keeps the expiry time, and clears the attributes.
    fn patch(&mut self, key: &[u8], at: usize, bytes: &[u8]);

    /// Applies several [patches](Self::patch) and sets the expiry time, as one change.
    fn patch_all(&mut self, key: &[u8], patches: &[(usize, &[u8])], deadline: Option<LogTimeMs>) {
        patches.iter().for_each(|(at, bytes)| self.patch(key, *at, bytes));
        self.set_deadline(key, deadline);
    }

    /// Truncates a long string or extends it with zeros to `len`, and returns its bytes for a
    /// tentative change that only [`find`](Keyspace::find) shows. The caller must restore the bytes
    /// and the length before any other write. Returns `None` for a string that is not
    /// [shareable](Keyspace::share).
    fn draft(&mut self, key: &[u8], len: usize) -> Option<&mut [u8]> {
        let _ = (key, len);
        None
    }

    /// Sets or clears a key's expiry time. Returns false if the key does not exist.
    fn set_deadline(&mut self, key: &[u8], deadline: Option<LogTimeMs>) -> bool;

    /// Removes a key; false when it does not exist.
    fn remove(&mut self, key: &[u8]) -> bool;

    /// Removes all keys of a database.
    fn flush(&mut self, database: u8);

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

    /// Like [`notify`](KeyspaceMut::notify), for an array. The released [`Class`] has no variant
    /// for them.
    fn notify_array(&mut self, name: &'static str, key: &[u8]) {
        let _ = (name, key);
    }

    /// Publishes a message to a channel's subscribers on all nodes. Does not change the state.
    fn publish(&mut self, channel: &[u8], message: &[u8], is_sharded: bool) {
        let _ = (channel, message, is_sharded);
    }

    /// Returns whether the memory was full when this entry began, by the limit in the log.
    fn is_memory_full(&self) -> bool {
        false
    }

    /// Returns by how much this entry may still grow the floor: the data that cannot be cold.
    fn floor_headroom(&self) -> Option<u64> {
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

/// Write access to leases. A lease's keys expire together unless the lease is renewed.
pub trait Leases {
    /// Grants a lease, whose id derives from the index of the entry and its slot, if it has one.
    /// Returns `None` when the entry has granted it before.
    fn grant(&mut self, ttl_ms: u64, slot: Option<u16>) -> Option<LogIndex>;

    /// Records the user of the lease that was just granted, in place of `default`.
    fn assign(&mut self, user: &[u8]);

    /// Restarts a lease's TTL and returns it, or `None` if the lease has ended.
    fn renew(&mut self, id: LogIndex) -> Option<u64>;

    /// Revokes a lease. Returns false if it has already ended.
    fn revoke(&mut self, id: LogIndex) -> bool;

    /// Whether `keys` more keys may belong to a lease.
    fn has_capacity(&self, id: LogIndex, keys: usize) -> bool;

    /// Returns the lease that holds this key as its lock.
    fn holder(&self, key: &[u8]) -> Option<LogIndex>;

    /// Attaches a key to a lease until the key's next write. Returns false if the key does not
    /// exist.
    fn attach(&mut self, id: LogIndex, key: &[u8]) -> bool;

    /// Acquires a lock: stores the value and attaches the key to the lease. If the key exists or
    /// has waiters, the lease queues instead. Returns whether the lock was acquired immediately.
    fn take(&mut self, id: LogIndex, key: &[u8], value: &[u8]) -> bool;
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

/// The arguments of `CHANGES READ`.
#[derive(Clone, Copy, Debug)]
pub struct ChangesRequest {
    /// The number that the reader has chosen for its session.
    pub session: u64,
    /// The number of earlier reads in the session.
    pub sequence: u64,
    /// A new round starts with the changes after this index.
    pub after: LogIndex,
    /// A new round also has the keys of this database at this cursor of `SCAN`.
    pub scan: Option<(u8, u64)>,
}

/// The end of a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoundEnd {
    /// The round has returned all changes up to this index.
    pub through: LogIndex,
    /// No later entry had been applied when the round started.
    pub is_current: bool,
    /// The next cursor, if the round has scanned a database.
    pub cursor: Option<u64>,
}

/// Why a node cannot return the changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangesRefusal {
    /// Its journal does not reach back to the index.
    Lost,
    /// It has not served the previous read of the session.
    Reset,
}

impl ChangesRefusal {
    /// Returns the error reply.
    #[must_use]
    pub const fn text(self) -> &'static str {
        match self {
            ChangesRefusal::Lost => "ERR the changes after this index are not kept",
            ChangesRefusal::Reset => "ERR this node has not served the session's previous read",
        }
    }
}

/// A node's indexes of leases and locks. Locks are those of the selected database.
pub trait LeaseDirectory {
    /// Returns the lease that a key is attached to.
    fn lease_of(&self, key: &[u8]) -> Option<LogIndex>;

    /// Returns the lowest lease id above `after`.
    fn next_lease(&self, after: LogIndex) -> Option<LogIndex>;

    /// Returns up to `count` arbitrary keys of a lease, each with its database.
    fn some_keys(&self, id: LogIndex, count: usize) -> Vec<(u8, &[u8])>;

    /// Returns the first key from `from` on that a lease holds or waits for.
    fn next_lock(&self, from: Bound<&[u8]>) -> Option<&[u8]>;

    /// Returns the lease that holds a lock.
    fn holder(&self, key: &[u8]) -> Option<LogIndex>;

    /// Returns the length of a lock's queue, and its first `count` leases with their values.
    fn waiters(&self, key: &[u8], count: usize) -> (usize, Vec<(LogIndex, &[u8])>);
}

// The outcome of log entries depends on these two sizes, so they can only change with a cluster
// version.

/// The size of a key, and that of its TTL, beyond the name and the value.
pub const KEY_OVERHEAD_BYTES: usize = 32;

/// A shorter value saves too little memory to be worth a read from the disk.
pub const COLD_VALUE_BYTES_MIN: usize = 128;

/// The error of a script or a command that exceeds [`KeyspaceMut::floor_headroom`].
pub const FLOOR_EXCEEDED: &str = "OOM the data would far exceed --resident-max or another \
    limit, not applied; delete keys, or write less at once";
