//! What a command sees of the state, and the one door through which it changes it.
//!
//! The server's store implements both traits, so that whoever writes a command need not know how
//! the state keeps its hash, its memory, deadlines and snapshots right. What a command may look at
//! is the same on every node: keys, log time, its arguments. Only [`Keyspace::chance`] is not, and
//! only a read may use it.

use std::borrow::Cow;
use std::ops::ControlFlow;

use crate::limits::DATABASES;
use crate::notices::Class;
use crate::resp::Arguments;
use crate::resp::acl::User;
use crate::types::{LogIndex, LogTimeMs};

/// A database that no client can choose: it has the scripts that were loaded.
pub const LIBRARY: u8 = DATABASES;

/// Another one, which has the libraries of functions.
pub const FUNCTIONS: u8 = DATABASES + 1;

/// Another one, which has the leases.
pub const LEASES: u8 = DATABASES + 2;

/// Another one, which has the users.
pub const USERS: u8 = DATABASES + 3;

/// Holds the replicated settings, from cluster version 4 on.
pub const SETTINGS: u8 = DATABASES + 4;

/// The number of databases in a store, including the internal ones.
pub const PLACES: usize = SETTINGS as usize + 1;

/// A script, and what it is given.
#[derive(Clone, Copy, Debug)]
pub struct Script<'a> {
    /// The SHA-1 of the source, in hexadecimal: clients call it by that.
    pub name: &'a str,
    /// Its text.
    pub source: &'a [u8],
    /// `KEYS`, and behind them `ARGV`.
    pub arguments: Arguments<'a>,
    /// How many of them are keys.
    pub keys: usize,
    /// The source is a library, and `name` one of its functions.
    pub is_function: bool,
    /// With whose rights it runs; `None`: it may call everything that scripts may.
    pub user: Option<&'a User>,
}

/// What a library of functions says of itself.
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
    /// What it is for, if that is said.
    pub description: Option<Vec<u8>>,
    /// Its flags.
    pub flags: Vec<&'static str>,
    /// Whether it has not promised to write nothing.
    pub may_write: bool,
}

/// A key that exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Found<'a> {
    /// Its value.
    pub value: &'a [u8],
    /// The entry that last changed it.
    pub version: LogIndex,
    /// The entry that made it.
    pub created: LogIndex,
    /// When it ends, if it does.
    pub deadline: Option<LogTimeMs>,
}

/// A lease that has not ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease<'a> {
    /// How long it lasts after each renewal, in milliseconds.
    pub ttl_ms: u64,
    /// How much of that is left.
    pub left_ms: u64,
    /// The entry that has made the key of its lock; 0: it waits, or is not that of a lock.
    pub token: LogIndex,
    /// How many keys belong to it.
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

/// How many keys a database has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyCount {
    /// All.
    pub keys: usize,
    /// Those with a deadline.
    pub with_deadline: usize,
}

/// One database at a time, to look at.
pub trait Keyspace {
    /// Log time: what is due by it does not exist.
    fn time(&self) -> LogTimeMs;

    /// The last entry whose changes are seen: of a command that makes some, its own.
    fn version(&self) -> LogIndex;

    /// The [cluster version](crate::cluster_version) in force.
    fn cluster_version(&self) -> u16;

    /// The database whose keys are meant.
    fn database(&self) -> u8;

    /// The same state, seen from another database.
    fn of(&self, database: u8) -> Box<dyn Keyspace + '_>;

    /// A key, if it exists.
    fn find(&self, key: &[u8]) -> Option<Found<'_>>;

    /// How many keys there are in a database.
    fn count(&self, database: u8) -> KeyCount;

    /// Gives `each` the keys from a cursor on, some `count` of them, and answers the next cursor; 0
    /// is the first one, and stands behind the last. `None` for the moment when there is no order.
    fn scan(
        &self,
        cursor: u64,
        count: usize,
        each: &mut dyn FnMut(&[u8], &Found<'_>),
    ) -> Option<u64>;

    /// Gives `each` the keys that begin with `prefix` and come behind `after`, in their order,
    /// until it breaks.
    fn range(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        each: &mut dyn FnMut(&[u8], &Found<'_>) -> ControlFlow<()>,
    );

    /// Gives `each` all keys, in no order.
    fn each(&self, each: &mut dyn FnMut(&[u8]));

    /// Any key.
    fn any(&self) -> Option<Cow<'_, [u8]>>;

    /// A random number, another one for each read.
    fn chance(&self) -> u64;

    /// A lease, if it has not ended.
    fn lease(&self, id: LogIndex) -> Option<Lease<'_>> {
        let _ = id;
        None
    }

    /// Returns the owner of a lease, if the lease exists. Takes constant time.
    fn lease_owner(&self, id: LogIndex) -> Option<LeaseOwner<'_>> {
        let _ = id;
        None
    }

    /// Returns the keys of a lease in any database, and the key that it waits for.
    fn lease_keys(&self, id: LogIndex) -> Vec<Box<[u8]>> {
        let _ = id;
        Vec::new()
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

    /// What a library has. If its code cannot be run, the reason is appended as a neutral reply.
    fn library(&self, code: &[u8], reply: &mut Vec<u8>) -> Option<Library> {
        let _ = code;
        reply.extend_from_slice(NO_SCRIPTS);
        None
    }

    /// Whether a source can be run. If not, the reason is appended as a neutral reply.
    fn compiles(&self, source: &[u8], reply: &mut Vec<u8>) -> bool {
        let _ = source;
        reply.extend_from_slice(NO_SCRIPTS);
        false
    }
}

/// The same, to change. Every change has the version of the entry that makes it.
pub trait KeyspaceMut: Keyspace {
    /// Stores a value, with or without a deadline.
    fn set(&mut self, key: &[u8], value: &[u8], deadline: Option<LogTimeMs>);

    /// Replaces the bytes of a value from `at` on; it grows as far as it must, with zeros in
    /// between. An absent key counts as an empty value. The deadline stays.
    fn patch(&mut self, key: &[u8], at: usize, bytes: &[u8]);

    /// Gives a key another deadline, or none; false when it does not exist.
    fn set_deadline(&mut self, key: &[u8], deadline: Option<LogTimeMs>) -> bool;

    /// Removes a key; false when it does not exist.
    fn remove(&mut self, key: &[u8]) -> bool;

    /// Removes all keys of a database.
    fn flush(&mut self, database: u8);

    /// From now on another database is meant.
    fn select(&mut self, database: u8);

    /// Exchanges the keys of two databases.
    fn swap(&mut self, one: u8, other: u8);

    /// Whether a lease holds or waits for a lock in a database.
    fn has_locks(&self, database: u8) -> bool {
        let _ = database;
        false
    }

    /// Whether anybody wants what [`notify`](KeyspaceMut::notify) says of this class. That differs
    /// between nodes: no change and no reply may depend on it.
    fn is_notified(&self, class: Class) -> bool {
        let _ = class;
        true
    }

    /// Says what was done to a key, in the word of Redis, for those who want to know. It changes
    /// nothing.
    fn notify(&mut self, class: Class, name: &'static str, key: &[u8]) {
        let _ = (class, name, key);
    }

    /// Sends a message to those who listen to a channel, on all nodes. It changes nothing.
    fn publish(&mut self, channel: &[u8], message: &[u8], is_sharded: bool) {
        let _ = (channel, message, is_sharded);
    }

    /// Returns whether the memory was full when this entry began, by the limit in the log.
    fn is_memory_full(&self) -> bool {
        false
    }

    /// Reports that the [`SETTINGS`] database has changed.
    fn reload_settings(&mut self) {}

    /// Leases, to change; `None` where there are none, as for scripts.
    fn leases(&mut self) -> Option<&mut dyn Leases> {
        None
    }

    /// Runs a script, and appends its neutral reply. Answers whether its source could be run.
    fn evaluate_mut(&mut self, script: &Script<'_>, reply: &mut Vec<u8>) -> bool {
        let _ = script;
        reply.extend_from_slice(NO_SCRIPTS);
        false
    }
}

/// Lets `change` work on another database.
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

/// Leases: keys belong to them and end together, unless somebody renews the lease.
pub trait Leases {
    /// Grants a lease, whose id is the index of the entry; `None` when the entry has granted one
    /// before.
    fn grant(&mut self, ttl_ms: u64) -> Option<LogIndex>;

    /// Records the user of a lease that was just granted, in place of `default`.
    fn assign(&mut self, id: LogIndex, user: &[u8]);

    /// Lets a lease last for its whole time to live from now on, and answers that; `None` when it
    /// has ended.
    fn renew(&mut self, id: LogIndex) -> Option<u64>;

    /// Ends a lease; false when it has ended before.
    fn revoke(&mut self, id: LogIndex) -> bool;

    /// Whether `keys` more keys may belong to a lease.
    fn has_room(&self, id: LogIndex, keys: usize) -> bool;

    /// Returns the lease that holds this key as its lock.
    fn holder(&self, key: &[u8]) -> Option<LogIndex>;

    /// Lets a key belong to a lease until it is changed again; false when it does not exist.
    fn attach(&mut self, id: LogIndex, key: &[u8]) -> bool;

    /// Stores a value under a key that belongs to the lease then: at once if there is no such key
    /// and nobody waits for it, and else when it is the lease's turn. Answers whether that was at
    /// once.
    fn take(&mut self, id: LogIndex, key: &[u8], value: &[u8]) -> bool;
}

/// Where there is no interpreter, as in a state that only tests commands.
const NO_SCRIPTS: &[u8] = b"-ERR scripts do not run here\r\n";
