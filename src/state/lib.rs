//! The replicated state machine, which is identical on all nodes with the same applied index.
//!
//! Internal crate, no stable API.
//!
//! [`apply`] executes log entries on the key [`store`] and the client [`sessions`], and returns an
//! [`outcome`] for each. Commands access the state only through `keyspace`, which also runs
//! scripts and manages [`leases`]. [`metadata`] holds the state's metadata, [`digest`] hashes
//! the state, and [`history`] records recent changes.
//! `etcd` stores the keyspace of etcd's API, [`consul`] applies the writes of Consul's, and
//! [`shards`] routes the requests of a sharded store.

pub mod apply;
pub mod consul;
pub mod database_limits;
pub mod digest;
pub mod document_limit;
mod dry_run;
mod etcd;
pub mod history;
pub mod import;
pub(crate) mod keyspace;
pub mod leases;
pub mod metadata;
pub mod outcome;
pub mod replies;
pub mod sessions;
pub mod settings;
pub mod shards;
pub mod store;
mod watch;
pub mod zero_copy;

use std::cell::Cell;
use store::tier::Waiter;

use kvorum_commands::reach::Target;
use kvorum_commands::{Needed, Part};
use kvorum_crash::inject_bug;
use kvorum_protocol::resp::{Args, Slice};
use kvorum_protocol::{Event, LogIndex, LogTimeMs, Read, Request, cluster_version};
use kvorum_scripting::Scripts;

use crate::history::{History, Notification, Position, Step};
use crate::keyspace::KeyspaceReader;
use crate::metadata::StateMetadata;
use crate::replies::Replies;
use crate::sessions::{SessionBounds, Sessions};
use crate::shards::{Route, route};
use crate::store::{HashSecret, Item, KeyHash, Store, Tombstones, Wanted};

/// The state machine. Only [`apply`](crate::apply::apply) changes its replicated
/// parts.
pub struct State {
    /// The keys and their values.
    pub store: Store,
    /// The client sessions, which deduplicate retried writes.
    pub sessions: Sessions,
    /// The cluster version and the database mapping.
    pub metadata: StateMetadata,
    /// The replies of session commands, kept for retries.
    pub replies: Replies,
    /// Recent changes, for watchers.
    pub history: History,
    /// The reply of the last applied entry, if it was a command.
    pub reply: Vec<u8>,
    /// The log time that reads observe. It also advances between entries.
    pub read_time: LogTimeMs,
    /// Number of keys expired since startup.
    pub ended: u64,
    /// Number of keys evicted since startup.
    pub evicted: u64,
    /// How much of a command is applied at once. While a command [is midway](Slice::is_midway), the
    /// keys correspond to no log index, and its entry must be applied again to continue.
    pub slice: Slice,
    /// Approximate number of keys accessed by entries since startup, excluding the first of each.
    pub further_keys: u64,
    /// Reusable buffer for command arguments.
    args: Args,
    /// Like `args`, for reads.
    pub read_args: Cell<Args>,
    /// The script interpreter.
    pub scripts: Scripts,
    /// State of the random number generator for reads such as `RANDOMKEY`.
    random: Cell<u64>,
    /// The injected bug, if any.
    #[cfg(feature = "seeded-bugs")]
    pub bug: Option<kvorum_crash::injected_bugs::Bug>,
}

impl State {
    /// Creates an empty state. `secret` keys the store's hash function.
    #[must_use]
    pub fn new(secret: impl Into<HashSecret>, bounds: SessionBounds) -> State {
        State::with_metadata(StateMetadata::default(), secret, bounds)
    }

    /// Creates an empty state with the given metadata, for loading a snapshot.
    #[must_use]
    pub fn with_metadata(
        metadata: StateMetadata,
        secret: impl Into<HashSecret>,
        bounds: SessionBounds,
    ) -> State {
        let mut store = Store::new(secret);
        store.keeps_creation = metadata.rules().has_commands;
        store.tombstones = metadata.rules().watch_detects_passing_keys.then(Tombstones::default);
        State {
            random: Cell::new(store.table.hash(b"chance").as_number()),
            store,
            sessions: Sessions::new(bounds),
            metadata,
            replies: Replies::default(),
            history: History::default(),
            reply: Vec::new(),
            read_time: LogTimeMs(0),
            ended: 0,
            evicted: 0,
            slice: Slice::WHOLE,
            further_keys: 0,
            args: Args::new(),
            read_args: Cell::default(),
            scripts: Scripts::default(),
            #[cfg(feature = "seeded-bugs")]
            bug: None,
        }
    }

    /// The state hash, which is kept up to date with every change.
    #[must_use]
    pub fn hash(&self) -> u64 {
        self.metadata.hash(digest::state(self.store.databases.digest(), self.sessions.digest()))
    }

    /// Recomputes the state hash by scanning the whole state. It differs from [`hash`](State::hash)
    /// if memory is corrupted.
    #[must_use]
    pub fn hash_from_scratch(&self) -> u64 {
        let (store, sessions) = (&self.store, &self.sessions);
        let contents = digest::state(store.digest_from_scratch(), sessions.digest_from_scratch());
        self.metadata.hash(contents)
    }

    /// Returns the allocated bytes that count against `--memory-max`. The history has its own
    /// limit, so that an overwritten key does not count twice.
    #[inline]
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.store.bytes() + self.sessions.bytes() + self.replies.bytes()
    }

    /// Returns the total steps executed by scripts and long commands, including reads.
    #[inline]
    #[must_use]
    pub fn script_steps(&self) -> u64 {
        self.scripts.steps_total()
    }

    /// The string at a key of database 0, with its version.
    #[inline]
    #[must_use]
    pub fn get(&self, key: &[u8]) -> Option<(LogIndex, &[u8])> {
        self.get_hashed(self.store.table.hash(key), key)
    }

    /// Like `get`, with the key's [`store::Table::hash`] precomputed.
    #[inline]
    #[must_use]
    pub fn get_hashed(&self, hash: KeyHash, key: &[u8]) -> Option<(LogIndex, &[u8])> {
        self.found(hash, key)
            .filter(|item| item.is_string())
            .map(|item| (item.version(), item.value()))
    }

    /// The item that a GET finds.
    #[inline]
    #[must_use]
    pub fn found(&self, hash: KeyHash, key: &[u8]) -> Option<&Item> {
        inject_bug!(self, EndsWithoutEntry && self.is_due(key), return None);
        let db_index = self.metadata.places[0];
        self.store.read(
            if db_index == 0 { hash } else { self.store.table.hash_in(db_index, key) },
            db_index,
            key,
        )
    }

    /// Returns the item of a key in database 0, given the key's [`store::Table::hash`].
    #[inline]
    #[must_use]
    pub fn item_hashed(&self, hash: KeyHash, key: &[u8]) -> Option<&Item> {
        match self.metadata.places[0] {
            0 => self.store.item_hashed(hash, 0, key),
            db_index => self.store.item(db_index, key),
        }
    }

    /// Delivers the key changes of the next entry: see [`History::read`].
    pub fn read_history<'a>(
        &'a self,
        position: &mut Position,
        applied: LogIndex,
        mut each: impl FnMut(&Event<'a>),
    ) -> Step {
        self.read_whole_history(
            position,
            applied,
            |_, _| true,
            |notification| {
                if let Notification::Event(event) = notification {
                    each(event);
                }
            },
        )
    }

    /// Like `read_history`, but also delivers keyspace notifications, pub/sub messages and gaps.
    pub fn read_whole_history<'a>(
        &'a self,
        position: &mut Position,
        applied: LogIndex,
        wants: impl Fn(u8, &[u8]) -> bool,
        each: impl FnMut(&Notification<'a>),
    ) -> Step {
        let find = |database, key: &[u8], version| {
            let item = self.store.item(self.metadata.db_index(database), key)?;
            (item.is_string() && item.version() == version).then(|| item.value())
        };
        self.history.read(position, applied, wants, find, each)
    }

    /// Like `read_whole_history`, but looks up no value, so a write may arrive as `Skipped`.
    pub fn read_history_keys<'a>(
        &'a self,
        position: &mut Position,
        applied: LogIndex,
        each: impl FnMut(&Notification<'a>),
    ) -> Step {
        self.read_whole_history(position, applied, |_, _| false, each)
    }

    /// Returns the way in which a group of a sharded store treats a read. `note` is called for each
    /// target.
    #[inline(never)]
    pub fn route_read(&self, read: &Read<'_>, note: impl FnMut(Target)) -> Route {
        let (mut args, request) = (self.read_args.take(), Request::Read(*read));
        let route = route(&self.store, &request, cluster_version::NEWEST, &mut args, note);
        self.read_args.set(args);
        route
    }

    /// Returns whether the values that a request declares are in memory; see
    /// [`store::tier::fetch`].
    #[inline]
    pub fn fetch(&self, waiter: Waiter, request: &Request<'_>) -> bool {
        self.store.tier.is_none() || self.fetch_cold(waiter, request)
    }

    #[inline(never)]
    fn fetch_cold(&self, waiter: Waiter, request: &Request<'_>) -> bool {
        store::tier::fetch(&self.store, waiter, &|each| self.needed_items(request, each))
    }

    /// Calls `each` for the values that a request declares.
    pub fn needed_items<'a>(&'a self, request: &Request<'_>, each: &mut dyn FnMut(Wanted<'a>)) {
        let mut args = self.read_args.take();
        kvorum_commands::each_needed_value(request, &mut args, &mut |database, needed| {
            self.wanted(database, needed, each);
        });
        args.trim();
        self.read_args.set(args);
    }

    /// Calls `each` for some values of a database.
    #[inline]
    pub fn wanted<'a>(
        &'a self,
        database: u8,
        needed: Needed<'_>,
        each: &mut dyn FnMut(Wanted<'a>),
    ) {
        if !matches!(needed, Needed::Key(_, Part::Reported)) || self.history.needs_cold_values() {
            store::needed_items(&self.store, self.metadata.db_index(database), needed, each);
        }
    }

    /// Returns the items of those keys that exist in a database.
    #[inline]
    pub fn items<'k>(
        &self,
        database: u8,
        keys: impl Iterator<Item = &'k [u8]>,
    ) -> impl Iterator<Item = &Item> {
        let db_index = self.metadata.db_index(database);
        keys.filter_map(move |key| self.store.item(db_index, key))
    }

    /// Returns a read-only view of a database.
    #[inline]
    #[must_use]
    pub fn view(&self, database: u8) -> KeyspaceReader<'_> {
        let time = self.store.time().max(self.read_time);
        // No other member repeats a read, so its scripts need not wait for the cluster version.
        self.scripts.begin(cluster_version::NEWEST);
        let random = Some(&self.random);
        KeyspaceReader::new(&self.store, &self.metadata, &self.scripts, database, time, random)
    }
}
