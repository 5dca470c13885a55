//! The decoded and indexed items of the database `CONSUL`: the catalog, the sessions and the locks.
//!
//! The registry is derived from those items, and is rebuilt when a snapshot is loaded. The key of
//! an item is the [name](Record::name) of its record.

mod locks;
mod records;

use std::collections::VecDeque;
use std::ops::{Bound, Deref};

use kvorum_protocol::LogIndex;
use kvorum_protocol::limits::CONSUL;
pub(crate) use locks::{exchange_locks, locked_keys};
use prost::Message;
pub use records::*;
use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};

use super::{Item, Store};

/// The approximate memory of a decoded record with its links, beyond its strings.
const RECORD_BYTES: usize = 1000;

/// The approximate memory of a tag or a label, beyond its text.
const LABEL_BYTES: usize = 80;

/// The length of the journal. A reader that lags more reads the whole registry again.
const CHANGES_MAX: usize = 8192;

/// A part of the registry that has an index for blocking queries.
#[derive(Clone, Copy, Debug)]
pub enum Topic<'a> {
    /// All nodes.
    Nodes,
    /// All instances.
    Services,
    /// All checks.
    Checks,
    /// All sessions.
    Sessions,
    /// One session. Its own record has the index.
    Session(&'a str),
    /// A node with its instances and checks.
    Node(&'a str),
    /// The instances of a service, with their nodes and checks.
    Service(&'a str),
    /// The last removal of a node, a service or a session, whose own index is then dropped.
    Removal,
}

impl Topic<'_> {
    /// Returns the name of its record.
    #[must_use]
    pub fn name(self) -> String {
        match self {
            Topic::Nodes => "tN".into(),
            Topic::Services => "tS".into(),
            Topic::Checks => "tC".into(),
            Topic::Sessions => "tU".into(),
            Topic::Removal => "tR".into(),
            Topic::Session(id) => Session::name_of("", id),
            Topic::Node(name) => ["tn", name].concat(),
            Topic::Service(name) => ["ts", &name.to_ascii_lowercase()].concat(),
        }
    }
}

/// An entry of the journal. Its subject was added, changed or removed.
#[derive(Clone, Debug)]
pub enum Change {
    /// The topic with this name.
    Topic(String),
    /// The node with this name.
    Node(String),
    /// The instance with this node and id, its node, or one of their checks.
    Instance(String, String),
    /// The check with this node and id.
    Check(String, String),
    /// The check with this node and id has this new status. It follows a `Check`.
    Status(String, String, Status),
}

/// A key of a secondary index.
#[derive(Clone, Copy)]
pub(crate) enum Link<'a> {
    AgentsAt(&'a str),
    InstancesOf(&'a str),
    ServicesWithId(&'a str),
    ChecksWithId(&'a str),
    /// By node and instance.
    ChecksOf(&'a str, &'a str),
    SessionsOn(&'a str),
    /// By node and check.
    SessionsWith(&'a str, &'a str),
    LocksOf(&'a str),
}

impl Link<'_> {
    fn key(self) -> String {
        match self {
            Link::AgentsAt(address) => join("a", "", address),
            Link::InstancesOf(name) => join("b", "", &name.to_ascii_lowercase()),
            Link::ServicesWithId(id) => join("c", "", id),
            Link::ChecksWithId(id) => join("d", "", id),
            Link::ChecksOf(node, service) => join("e", node, service),
            Link::SessionsOn(node) => join("f", node, ""),
            Link::SessionsWith(node, check) => join("g", node, check),
            Link::LocksOf(session) => join("h", "", session),
        }
    }
}

/// The name of a node has no zero byte, so the result is unambiguous.
fn join(kind: &str, node: &str, id: &str) -> String {
    [kind, node, "\0", id].concat()
}

/// A type of record.
pub trait Kind: Clone + Into<Record> + 'static {
    /// The start of the names of such records.
    const PREFIX: &str;

    /// Returns the contents of a record if it has this type.
    fn of(record: &Record) -> Option<&Self>;

    /// Returns the name of any record but a lock. A node has no id, and a session has no node.
    #[must_use]
    fn name_of(node: &str, id: &str) -> String {
        join(Self::PREFIX, node, id)
    }
}

macro_rules! kinds {
    ($($kind:ident $prefix:literal)*) => {$(
        impl Kind for $kind {
            const PREFIX: &str = $prefix;

            fn of(record: &Record) -> Option<&$kind> {
                if let Record::$kind(it) = record { Some(it) } else { None }
            }
        }

        impl From<$kind> for Record {
            fn from(it: $kind) -> Record {
                Record::$kind(it)
            }
        }
    )*};
}

kinds! { Node "n" Service "s" Check "c" Session "u" Lock "k" }

impl Record {
    /// Returns the key of its item.
    #[must_use]
    pub fn name(&self) -> String {
        match self {
            Record::Node(it) => Node::name_of(&it.name, ""),
            Record::Service(it) => Service::name_of(&it.node, &it.id),
            Record::Check(it) => Check::name_of(&it.node, &it.id),
            Record::Session(it) => Session::name_of("", &it.id),
            Record::Lock(it) => Lock::name(it.db_index, &it.key),
            Record::Topic(name) => name.clone(),
        }
    }

    fn links(&self) -> Vec<Link<'_>> {
        match self {
            Record::Node(it) if it.is_agent => vec![Link::AgentsAt(&it.address)],
            Record::Service(it) => vec![Link::InstancesOf(&it.name), Link::ServicesWithId(&it.id)],
            Record::Check(it) => {
                vec![Link::ChecksOf(&it.node, &it.service), Link::ChecksWithId(&it.id)]
            }
            Record::Session(it) => {
                let checks =
                    it.checks.iter().map(|check| Link::SessionsWith(&check.node, &check.id));
                checks.chain([Link::SessionsOn(&it.node)]).collect()
            }
            Record::Lock(it) if !it.session.is_empty() => vec![Link::LocksOf(&it.session)],
            _ => Vec::new(),
        }
    }

    fn bytes(&self) -> usize {
        let labels = match self {
            Record::Node(it) => it.meta.len() + it.tagged_addresses.len(),
            Record::Service(it) => it.meta.len() + it.tagged_addresses.len() + it.tags.len(),
            Record::Check(it) => it.probe.as_ref().map_or(0, |probe| probe.headers.len()),
            Record::Session(it) => 2 * it.checks.len(),
            Record::Lock(_) | Record::Topic(_) => 0,
        };
        RECORD_BYTES + labels * LABEL_BYTES + 2 * self.encoded_len()
    }
}

/// A record with the versions of its item.
#[derive(Clone, Copy, Debug)]
pub struct Versioned<T> {
    /// The record.
    pub record: T,
    /// `CreateIndex`.
    pub created: u64,
    /// `ModifyIndex`.
    pub modified: u64,
}

impl<T> Deref for Versioned<&T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.record
    }
}

impl Versioned<Record> {
    fn view<T: Kind>(&self) -> Option<Versioned<&T>> {
        Some(Versioned {
            record: T::of(&self.record)?,
            created: self.created,
            modified: self.modified,
        })
    }
}

/// All records, with secondary indexes and a journal of their changes.
#[derive(Default)]
pub struct Registry {
    records: RedBlackTreeMapSync<String, Versioned<Record>>,
    /// The key of each [`Link`], with the name of a record.
    links: RedBlackTreeSetSync<(String, String)>,
    changes: VecDeque<(LogIndex, Change)>,
    /// The journal has all changes after this entry.
    journal_start: LogIndex,
    pub(super) bytes: usize,
    lock_count: usize,
}

impl Registry {
    /// Derives the registry from loaded items. Returns `None` if one is malformed.
    #[must_use]
    pub fn load(store: &Store) -> Option<Registry> {
        let mut registry = Registry { journal_start: store.applied(), ..Registry::default() };
        let mut is_valid = true;
        store.database(CONSUL).each(|item| {
            let record = Envelope::decode(item.value()).ok().and_then(|it| it.record);
            match record.filter(|record| record.name().as_bytes() == item.key()) {
                Some(record) => {
                    registry.insert(record.name(), record, item.created().0, item.version().0)
                }
                None => is_valid = false,
            }
        });
        is_valid.then_some(registry)
    }

    /// Creates a registry of records that are not stored.
    pub fn of(records: impl Iterator<Item = Record>) -> Registry {
        let mut registry = Registry::default();
        records.for_each(|record| registry.insert(record.name(), record, 1, 1));
        registry
    }

    /// Returns a copy without the journal, in constant time.
    #[must_use]
    pub fn snapshot(&self) -> Registry {
        Registry {
            records: self.records.clone(),
            links: self.links.clone(),
            changes: VecDeque::new(),
            journal_start: LogIndex(u64::MAX),
            ..*self
        }
    }

    pub(crate) fn record(&self, name: &str) -> Option<&Record> {
        self.records.get(name).map(|it| &it.record)
    }

    /// Returns an instance or a check.
    #[must_use]
    pub fn get<T: Kind>(&self, node: &str, id: &str) -> Option<Versioned<&T>> {
        self.records.get(&T::name_of(node, id))?.view()
    }

    /// Returns a node.
    #[must_use]
    pub fn node(&self, name: &str) -> Option<Versioned<&Node>> {
        self.get(name, "")
    }

    /// Returns a session.
    #[must_use]
    pub fn session(&self, id: &str) -> Option<Versioned<&Session>> {
        self.get("", id)
    }

    /// Returns all records of a type, by node and id.
    pub fn all<T: Kind>(&self) -> impl Iterator<Item = Versioned<&T>> {
        self.after("")
    }

    /// Returns the records of a type whose names sort after `name`.
    pub fn after<T: Kind>(&self, name: &str) -> impl Iterator<Item = Versioned<&T>> + use<'_, T> {
        let range = (Bound::Excluded(name.max(T::PREFIX).to_owned()), Bound::Unbounded);
        self.records.range(range).map_while(|(_, it)| it.view())
    }

    /// Returns the instances or the checks of a node.
    pub fn on<T: Kind>(&self, node: &str) -> impl Iterator<Item = Versioned<&T>> + use<'_, T> {
        let prefix = T::name_of(node, "");
        let records = self.records.range(prefix.clone()..);
        records
            .take_while(move |(name, _)| name.starts_with(&prefix))
            .filter_map(|(_, it)| it.view())
    }

    pub(crate) fn linked<'a, T: Kind>(
        &'a self,
        link: Link<'_>,
    ) -> impl Iterator<Item = Versioned<&'a T>> + use<'a, T> {
        let key = link.key();
        let links =
            self.links.range((key.clone(), String::new())..).take_while(move |it| it.0 == key);
        links.filter_map(|(_, name)| self.records.get(name)?.view())
    }

    /// Returns the instances of a service.
    pub fn instances(&self, name: &str) -> impl Iterator<Item = Versioned<&Service>> + use<'_> {
        self.linked(Link::InstancesOf(name))
    }

    /// Returns the checks that apply to an instance: those of the whole node, and then its own.
    pub fn checks_of(
        &self,
        service: &Service,
    ) -> impl Iterator<Item = Versioned<&Check>> + use<'_> {
        ["", &service.id]
            .map(|id| self.linked(Link::ChecksOf(&service.node, id)))
            .into_iter()
            .flatten()
    }

    /// Returns the worst status of those checks.
    #[must_use]
    pub fn status_of(&self, service: &Service) -> Status {
        self.checks_of(service).map(|check| check.status()).min().unwrap_or(Status::Passing)
    }

    /// Returns the name of the node of the clients at an IP address. It may not exist yet.
    #[must_use]
    pub fn agent_at(&self, address: &str) -> String {
        let known = self.linked::<Node>(Link::AgentsAt(address)).next();
        known.map_or_else(|| default_node_name(address), |node| node.name.clone())
    }

    /// Returns the instance that a client of a node means by an id: the node's own, or else the
    /// only one in the catalog.
    #[must_use]
    pub fn find_service(&self, node: &str, id: &str) -> Option<Versioned<&Service>> {
        self.get(node, id).or_else(|| self.only(Link::ServicesWithId(id)))
    }

    /// Like [`find_service`](Registry::find_service), for a check.
    pub(crate) fn find_check(&self, node: &str, id: &str) -> Option<Versioned<&Check>> {
        self.get(node, id).or_else(|| self.only(Link::ChecksWithId(id)))
    }

    fn only<T: Kind>(&self, link: Link<'_>) -> Option<Versioned<&T>> {
        let mut all = self.linked(link);
        all.next().filter(|_| all.next().is_none())
    }

    /// Returns the lock of a key name, which may belong to an earlier key with that name.
    pub(crate) fn lock(&self, db_index: u8, key: &str) -> Option<&Lock> {
        if self.lock_count == 0 {
            return None;
        }
        Lock::of(self.record(&Lock::name(db_index.into(), key))?)
    }

    /// Returns the lock of an existing key.
    pub(crate) fn lock_of(&self, item: &Item) -> Option<&Lock> {
        let lock = self.lock(item.database(), str::from_utf8(item.key()).ok()?);
        lock.filter(|lock| lock.belongs_to(item))
    }

    /// Counts the locks that end with a timer, whose name is one byte and that of its record.
    pub(super) fn locks_ending_with(&self, timer: &[u8]) -> usize {
        let name = timer.get(1..).and_then(|it| str::from_utf8(it).ok());
        let Some(Record::Session(session)) = name.and_then(|it| self.record(it)) else { return 0 };
        self.linked::<Lock>(Link::LocksOf(&session.id)).count()
    }

    /// Whether a session holds a key.
    #[inline]
    pub(super) fn is_held(&self, item: &Item) -> bool {
        self.lock_count > 0 && self.lock_of(item).is_some_and(|lock| !lock.session.is_empty())
    }

    /// Returns the index of the topic with this name. It is never 0, and grows with each change.
    #[must_use]
    pub fn index_of(&self, topic: &str) -> u64 {
        let record = self.records.get(topic).or_else(|| self.records.get(&Topic::Removal.name()));
        record.map_or(1, |it| it.modified)
    }

    /// Returns the changes after an entry, newest first, unless the journal has dropped some.
    pub fn changes_after(
        &self,
        index: LogIndex,
    ) -> Option<impl Iterator<Item = &(LogIndex, Change)>> {
        let changes = self.changes.iter().rev().take_while(move |(version, _)| *version > index);
        (index >= self.journal_start).then_some(changes)
    }

    pub(crate) fn note(&mut self, version: LogIndex, change: Change) {
        self.changes.push_back((version, change));
        if self.changes.len() > CHANGES_MAX
            && let Some((dropped, _)) = self.changes.pop_front()
        {
            self.journal_start = dropped;
        }
    }

    fn insert(&mut self, name: String, record: Record, created: u64, modified: u64) {
        self.bytes += record.bytes();
        self.lock_count += usize::from(matches!(record, Record::Lock(_)));
        for link in record.links() {
            self.links.insert_mut((link.key(), name.clone()));
        }
        self.records.insert_mut(name, Versioned { record, created, modified });
    }

    fn remove(&mut self, name: &str) -> Option<Versioned<Record>> {
        let old = self.records.get(name)?.clone();
        self.records.remove_mut(name);
        self.bytes -= old.record.bytes();
        self.lock_count -= usize::from(matches!(old.record, Record::Lock(_)));
        for link in old.record.links() {
            self.links.remove_mut(&(link.key(), name.to_owned()));
        }
        Some(old)
    }
}

/// Whether the item with this key is a session or a part of the catalog. The other items, topics
/// and locks, remain after the last of those is removed.
#[must_use]
pub fn is_registered(key: &[u8]) -> bool {
    [Node::PREFIX, Service::PREFIX, Check::PREFIX, Session::PREFIX]
        .iter()
        .any(|it| key.starts_with(it.as_bytes()))
}

/// Returns the name that the node at an IP address gets. It is a valid DNS label.
#[must_use]
pub fn default_node_name(address: &str) -> String {
    ["ip-", &address.replace(['.', ':'], "-")].concat()
}

impl Store {
    /// Stores a record of the registry, and returns the one that it replaces.
    pub(crate) fn register(&mut self, version: LogIndex, record: Record) -> Option<Record> {
        let (name, mut value) = (record.name(), Vec::new());
        record.encode(&mut value);
        self.put(version, CONSUL, name.as_bytes(), None, &value);
        let old = self.registry.remove(&name);
        self.registry.insert(
            name,
            record,
            old.as_ref().map_or(version.0, |old| old.created),
            version.0,
        );
        old.map(|old| old.record)
    }

    /// Removes a record of the registry, and returns it.
    pub(crate) fn deregister(&mut self, name: &str) -> Option<Record> {
        let old = self.registry.remove(name)?;
        self.remove(CONSUL, name.as_bytes());
        Some(old.record)
    }
}
