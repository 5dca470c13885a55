//! Typed properties of a command beyond its flags. Code that treats some commands specially reads
//! these, and never a command's name.

use kvorum_collections::Kind;
use kvorum_protocol::resp::Arguments;

use crate::keyspace::{Keyspace, Target};

/// Whether a write can grow the data, where the flag `denyoom` does not decide that.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Growth {
    /// It can, unless it has keys and only deletes from them. This default is always safe.
    ByKeys,
    /// It can, although Redis declares that it only deletes.
    Possible,
    /// It cannot, or only within a small bound of its own.
    Never,
    /// It can, but an operator needs it at every limit.
    Administration,
    /// It empties a database.
    Flush,
    /// It empties all databases.
    FlushAll,
    /// It can, unless the function finds that it makes the data smaller.
    Unless(fn(Arguments<'_>, &dyn Keyspace) -> bool),
}

/// A command whose purpose matters outside its handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Nothing outside the handler treats it specially.
    Plain,
    /// Selects a database. Transactions and scripts keep their own selection.
    SelectsDatabase,
    /// Returns the time, which in a script is log time.
    ReturnsTime,
    /// Runs the command that begins at its fourth word, as the user named before it.
    RunsAsUser,
    /// Loads or runs a script that may write, which has its own rules when the memory is full.
    WritingScript,
    /// Changes replicated settings.
    ReplicatesSettings,
    /// Names the leader, and therefore waits for the end of an election.
    ReportsLeader,
    /// Copies all keys, so the audit log records its start.
    Exports,
    /// Is `CLIENT` or one of its subcommands. These bypass `CLIENT PAUSE`, so that `CLIENT UNPAUSE`
    /// can run, and do not consume `CLIENT CACHING`.
    Client,
    /// Returns the connection to its initial state and user.
    Reset,
    /// Returns a page of the hash table, which differs between nodes.
    Scans,
    /// Publishes to a shard channel.
    PublishesToShard,
    /// Grants a lease to the calling user.
    GrantsLease,
    /// Uses the leases that its arguments name, at most this many. They must be the user's own.
    UsesLeases(usize),
    /// Lists the leases of the calling user.
    ListsLeases,
    /// The argument before each key is a [`Verb`](crate::consul::Verb), which determines its use.
    UsesKeysByVerb,
    /// Creates, renews or ends a session of a Consul client.
    UsesConsulSession,
    /// Changes Consul's catalog. `-@write` denies it, although `+@write` does not grant it.
    WritesCatalog,
    /// Reads a search index, which no log entry may do.
    ReadsIndex,
    /// Changes the definition of a search index, whose keys the user must be allowed to read.
    DefinesIndex,
}

/// The parts of a sharded store that a command touches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    /// The slots of its keys and leases.
    Keys,
    /// This part too.
    Also(Target),
    /// The import position that the argument at this index sets.
    Position(usize),
}

/// The work that a script is charged for a command, beyond its arguments and its reply. Step counts
/// are part of the state, so a command's work may change only with a cluster version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ScriptWork {
    /// None, or the handler charges its work with `Reply::affords`.
    None,
    /// One pass over the values of its keys.
    Values,
    /// The product of the lengths of its values.
    Quadratic,
    /// One pass over its key's value if a condition compares digests.
    DigestCondition,
    /// Software floating point, whose cost grows with the exponent.
    Float,
    /// A visit of all keys.
    AllKeys,
    /// A visit of `COUNT` keys.
    Scan,
    /// A search for one key.
    RandomKey,
}

/// The arguments that the audit log records as a command's targets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Targets {
    /// Its keys, or the user that it authenticates.
    Keys,
    /// The first argument after the subcommand.
    First,
    /// All arguments after the subcommand.
    All,
    /// The names of the name-value pairs after the subcommand.
    PairNames,
    /// Nothing, because its arguments are encoded messages.
    None,
}

/// The timeout and the wake-up condition of a blocking command.
#[derive(Clone, Copy, Debug)]
pub struct Blocking<'a> {
    /// The longest wait, in milliseconds. `None` waits indefinitely.
    pub timeout_ms: Option<u64>,
    /// The kind of collection that the command waits on.
    pub kind: Kind,
    /// The group and the consumer of `XREADGROUP`.
    pub consumer: Option<(&'a [u8], &'a [u8])>,
    /// The number of elements that a list must have for the command to take any.
    pub elements_min: usize,
    /// The idle time, in milliseconds, from which `XREADGROUP` also takes a pending entry.
    pub idle_min_ms: Option<u64>,
    /// No keys if the arguments do not make the command wait.
    pub(crate) keys: Keys<'a>,
}

impl<'a> Blocking<'a> {
    /// Returns the wait for one element in any of the keys.
    pub(crate) fn new(kind: Kind, keys: Keys<'a>, timeout_ms: Option<u64>) -> Blocking<'a> {
        Blocking { timeout_ms, kind, consumer: None, elements_min: 1, idle_min_ms: None, keys }
    }

    /// Returns the keys to wait on, in the order in which the command tries them. They can repeat.
    pub fn keys(&self) -> impl ExactSizeIterator<Item = &'a [u8]> + use<'a> {
        self.keys.iter()
    }
}

/// The first `count` of `args`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Keys<'a> {
    pub(crate) args: Arguments<'a>,
    pub(crate) count: usize,
}

impl<'a> Keys<'a> {
    pub(crate) fn iter(self) -> impl ExactSizeIterator<Item = &'a [u8]> + use<'a> {
        self.args.from(0).take(self.count)
    }
}
