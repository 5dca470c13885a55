//! A minimal keyspace for commands to run on.

use std::borrow::Cow;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use kvorum_collections::{Collection, Kind};
use kvorum_commands::keyspace::{
    Attributes, Found, KeyCount, Keyspace, KeyspaceMut, LazyValue, OwnedValue, Value,
};
use kvorum_protocol::cluster_version::NEWEST;
use kvorum_protocol::hash::mix;
use kvorum_protocol::limits::DB_SLOTS;
use kvorum_protocol::{Class, LogIndex, LogTimeMs};

struct Item {
    value: OwnedValue,
    version: LogIndex,
    created: LogIndex,
    deadline: Option<LogTimeMs>,
    attributes: Attributes,
}

/// All databases, and the clock that the test sets.
pub struct Model {
    databases: Vec<BTreeMap<Vec<u8>, Item>>,
    database: u8,
    /// What the keys that change now get.
    pub version: LogIndex,
    pub time: LogTimeMs,
    random: Cell<u64>,
    pub cluster_version: u16,
    /// The keyspace events so far, as `event:key`.
    pub events: Vec<String>,
}

impl Model {
    pub fn new() -> Model {
        Model {
            databases: (0..DB_SLOTS).map(|_| BTreeMap::new()).collect(),
            database: 0,
            version: LogIndex(1),
            time: LogTimeMs(0),
            random: Cell::new(1),
            cluster_version: NEWEST,
            events: Vec::new(),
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

    fn insert(&mut self, key: &[u8], value: OwnedValue, deadline: Option<LogTimeMs>) {
        let created = self.find(key).map_or(self.version, |found| found.created);
        let item = Item {
            value,
            version: self.version,
            created,
            deadline,
            attributes: Attributes::default(),
        };
        self.databases[usize::from(self.database)].insert(key.to_vec(), item);
    }

    /// Removes the hash fields that have expired, as the state machine does before each entry.
    pub fn expire_fields(&mut self) {
        for items in &mut self.databases {
            items.retain(|_, item| {
                let OwnedValue::Collection(collection) = &mut item.value else { return true };
                if collection.as_ref().first_deadline().is_some_and(|at| at <= self.time.0) {
                    collection.hash_mut().remove_expired(self.time.0);
                    item.version = self.version;
                }
                !collection.as_ref().is_empty()
            });
        }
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
    let Item { value, version, created, deadline, .. } = item;
    Found {
        value: LazyValue::Resident(value.as_ref()),
        version: *version,
        created: *created,
        deadline: *deadline,
    }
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

    fn find_with_attributes(&self, key: &[u8]) -> Option<(Found<'_>, Attributes)> {
        Some((self.find(key)?, self.databases[usize::from(self.database)][key].attributes))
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
        self.random.update(|state| state.wrapping_add(0x9e37_79b9_7f4a_7c15));
        mix(self.random.get(), self.random.get().rotate_left(32) | 1)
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

    fn find_with_attributes(&self, key: &[u8]) -> Option<(Found<'_>, Attributes)> {
        Some((self.find(key)?, self.model.databases[usize::from(self.database)][key].attributes))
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
        self.model.random()
    }
}

impl KeyspaceMut for Model {
    fn set_with_attributes(
        &mut self,
        key: &[u8],
        value: &[u8],
        deadline: Option<LogTimeMs>,
        attributes: Attributes,
    ) {
        self.insert(key, OwnedValue::String(value.to_vec()), deadline);
        self.change(key, |item| item.attributes = attributes);
    }

    /// No test of the model waits for the time.
    fn schedule_flush(&mut self, _: Option<LogTimeMs>) {}

    fn put(&mut self, key: &[u8], collection: Collection, deadline: Option<LogTimeMs>) {
        assert!(!collection.as_ref().is_empty());
        self.insert(key, OwnedValue::Collection(collection), deadline);
    }

    fn update(&mut self, key: &[u8], kind: Kind, change: &mut dyn FnMut(&mut Collection)) {
        let found = self.find(key);
        let deadline = found.and_then(|found| found.deadline);
        let mut collection = match found.map(|found| found.value.get()) {
            Some(Value::Collection(found)) if found.kind() == kind => found.to_owned(),
            Some(_) => panic!("another type is updated as a {}", kind.name()),
            None => Collection::new(kind),
        };
        let is_large = |collection: &Collection| matches!(collection, Collection::Large(_));
        let was_large = is_large(&collection);
        change(&mut collection);
        assert!(!was_large || is_large(&collection), "the store needs it to stay large");
        if collection.as_ref().is_empty() {
            self.remove(key);
        } else {
            self.put(key, collection, deadline);
        }
    }

    fn patch(&mut self, key: &[u8], at: usize, bytes: &[u8]) {
        if self.find(key).is_none() {
            self.set(key, b"", None);
        }
        self.change(key, |item| {
            let end = at + bytes.len();
            let (OwnedValue::String(value)
            | OwnedValue::Collection(Collection::Packed(Kind::Bloom, value))) = &mut item.value
            else {
                panic!("not a string")
            };
            value.resize(value.len().max(end), 0);
            value[at..end].copy_from_slice(bytes);
            item.attributes = Attributes::default();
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

    fn notify(&mut self, _: Class, name: &'static str, key: &[u8]) {
        self.events.push(format!("{name}:{}", key.escape_ascii()));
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
