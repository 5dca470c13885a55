//! A minimal keyspace for commands to run on.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use kvorum_commands::keyspace::{Found, KeyCount, Keyspace, KeyspaceMut};
use kvorum_protocol::cluster_version::NEWEST;
use kvorum_protocol::limits::DB_SLOTS;
use kvorum_protocol::{LogIndex, LogTimeMs};

struct Item {
    value: Vec<u8>,
    version: LogIndex,
    created: LogIndex,
    deadline: Option<LogTimeMs>,
}

/// All databases, and the clock that the test sets.
pub struct Model {
    databases: Vec<BTreeMap<Vec<u8>, Item>>,
    database: u8,
    /// What the keys that change now get.
    pub version: LogIndex,
    pub time: LogTimeMs,
    pub random: u64,
    pub cluster_version: u16,
}

impl Model {
    pub fn new() -> Model {
        Model {
            databases: (0..DB_SLOTS).map(|_| BTreeMap::new()).collect(),
            database: 0,
            version: LogIndex(1),
            time: LogTimeMs(0),
            random: 0,
            cluster_version: NEWEST,
        }
    }

    fn is_there(&self, item: &Item) -> bool {
        item.deadline.is_none_or(|deadline| deadline > self.time)
    }

    fn items(&self, database: u8) -> impl Iterator<Item = (&[u8], Found<'_>)> {
        let items = self.databases[usize::from(database)].iter();
        items
            .filter(|(_, item)| self.is_there(item))
            .map(|(key, item)| (key.as_slice(), found(item)))
    }

    fn change(&mut self, key: &[u8], change: impl FnOnce(&mut Item)) -> bool {
        let (version, exists) = (self.version, self.find(key).is_some());
        let items = &mut self.databases[usize::from(self.database)];
        if !exists {
            items.remove(key);
        }
        if let Some(item) = items.get_mut(key) {
            item.version = version;
            change(item);
        }
        exists
    }
}

fn found(item: &Item) -> Found<'_> {
    let Item { value, version, created, deadline } = item;
    Found { value, version: *version, created: *created, deadline: *deadline }
}

impl Keyspace for Model {
    fn time(&self) -> LogTimeMs {
        self.time
    }

    fn version(&self) -> LogIndex {
        self.version
    }

    fn cluster_version(&self) -> u16 {
        self.cluster_version
    }

    fn database(&self) -> u8 {
        self.database
    }

    fn of(&self, database: u8) -> Box<dyn Keyspace + '_> {
        Box::new(View { model: self, database })
    }

    fn find(&self, key: &[u8]) -> Option<Found<'_>> {
        let item = self.databases[usize::from(self.database)].get(key)?;
        self.is_there(item).then(|| found(item))
    }

    fn count(&self, database: u8) -> KeyCount {
        let with_deadline = self.items(database).filter(|(_, found)| found.deadline.is_some());
        KeyCount { keys: self.items(database).count(), with_deadline: with_deadline.count() }
    }

    fn scan(&self, at: u64, count: usize, each: &mut dyn FnMut(&[u8], &Found<'_>)) -> Option<u64> {
        self.of(self.database).scan(at, count, each)
    }

    fn range(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        each: &mut dyn FnMut(&[u8], &Found<'_>) -> ControlFlow<()>,
    ) {
        self.of(self.database).range(prefix, after, each);
    }

    fn each(&self, each: &mut dyn FnMut(&[u8])) {
        self.of(self.database).each(each);
    }

    fn any(&self) -> Option<Cow<'_, [u8]>> {
        self.items(self.database).next().map(|(key, _)| key.into())
    }

    fn random(&self) -> u64 {
        self.random
    }
}

/// The model, seen from another database.
struct View<'a> {
    model: &'a Model,
    database: u8,
}

impl Keyspace for View<'_> {
    fn time(&self) -> LogTimeMs {
        self.model.time
    }

    fn version(&self) -> LogIndex {
        self.model.version
    }

    fn cluster_version(&self) -> u16 {
        self.model.cluster_version
    }

    fn database(&self) -> u8 {
        self.database
    }

    fn of(&self, database: u8) -> Box<dyn Keyspace + '_> {
        Box::new(View { database, ..*self })
    }

    fn find(&self, key: &[u8]) -> Option<Found<'_>> {
        self.model.items(self.database).find(|(other, _)| *other == key).map(|(_, found)| found)
    }

    fn count(&self, database: u8) -> KeyCount {
        self.model.count(database)
    }

    /// A cursor is the number of a key in their order.
    fn scan(&self, at: u64, count: usize, each: &mut dyn FnMut(&[u8], &Found<'_>)) -> Option<u64> {
        let first = usize::try_from(at).unwrap_or(usize::MAX);
        let mut items = self.model.items(self.database).skip(first);
        items.by_ref().take(count).for_each(|(key, found)| each(key, &found));
        let is_over = items.next().is_none();
        Some(if is_over { 0 } else { at + count as u64 })
    }

    fn range(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        each: &mut dyn FnMut(&[u8], &Found<'_>) -> ControlFlow<()>,
    ) {
        let items = self.model.items(self.database).filter(|(key, _)| key.starts_with(prefix));
        let mut items = items.filter(|(key, _)| after.is_none_or(|after| *key > after));
        let _ = items.try_for_each(|(key, found)| each(key, &found));
    }

    fn each(&self, each: &mut dyn FnMut(&[u8])) {
        self.model.items(self.database).for_each(|(key, _)| each(key));
    }

    fn any(&self) -> Option<Cow<'_, [u8]>> {
        self.model.items(self.database).next().map(|(key, _)| key.into())
    }

    fn random(&self) -> u64 {
        self.model.random
    }
}

impl KeyspaceMut for Model {
    fn set(&mut self, key: &[u8], value: &[u8], deadline: Option<LogTimeMs>) {
        let created = self.find(key).map_or(self.version, |found| found.created);
        let item = Item { value: value.to_vec(), version: self.version, created, deadline };
        self.databases[usize::from(self.database)].insert(key.to_vec(), item);
    }

    fn patch(&mut self, key: &[u8], at: usize, bytes: &[u8]) {
        if self.find(key).is_none() {
            self.set(key, b"", None);
        }
        self.change(key, |item| {
            let end = at + bytes.len();
            item.value.resize(item.value.len().max(end), 0);
            item.value[at..end].copy_from_slice(bytes);
        });
    }

    fn set_deadline(&mut self, key: &[u8], deadline: Option<LogTimeMs>) -> bool {
        self.change(key, |item| item.deadline = deadline)
    }

    fn remove(&mut self, key: &[u8]) -> bool {
        let exists = self.find(key).is_some();
        self.databases[usize::from(self.database)].remove(key);
        exists
    }

    fn flush(&mut self, database: u8) {
        self.databases[usize::from(database)].clear();
    }

    fn select(&mut self, database: u8) {
        self.database = database;
    }

    fn swap(&mut self, one: u8, other: u8) {
        self.databases.swap(usize::from(one), usize::from(other));
    }
}
