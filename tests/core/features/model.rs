//! The reference model: plain maps, and the few rules that all commands share.

use std::collections::{BTreeMap, BTreeSet};

/// A database number and a key.
pub type Name = (u8, String);

/// A reply with spaces for line ends, or an error, whose text is not compared.
pub type Reply = Result<String, ()>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    String(String),
    /// Each field with its value and its expiry time.
    Hash(BTreeMap<String, (String, Option<u64>)>),
    Set(BTreeSet<String>),
    SortedSet(BTreeMap<String, u64>),
    List(Vec<String>),
    Stream(Stream),
    /// The values by their indexes, and the cursor.
    Array((BTreeMap<u64, String>, u64)),
    /// A document that is an array of numbers.
    Json(Vec<u64>),
    /// The number of items in a filter, which only ever gets the same one.
    Bloom(u64),
}

/// A stream whose ids are `0-1`, `0-2` and so on, and whose entries have one field.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stream {
    pub last: u64,
    pub entries: BTreeMap<u64, (String, String)>,
    pub group: Option<Group>,
}

/// A consumer group with at most one consumer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Group {
    pub last: u64,
    /// When the consumer was last seen, if it exists.
    pub seen_at: Option<u64>,
    pub pending: BTreeSet<u64>,
}

impl Value {
    pub fn is_empty_collection(&self) -> bool {
        match self {
            Value::String(_) | Value::Stream(_) | Value::Json(_) | Value::Bloom(_) => false,
            Value::Hash(fields) => fields.is_empty(),
            Value::Set(members) => members.is_empty(),
            Value::SortedSet(members) => members.is_empty(),
            Value::Array((values, _)) => values.is_empty(),
            Value::List(elements) => elements.is_empty(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Key {
    pub value: Value,
    pub version: u64,
    pub created: u64,
    pub expires_at: Option<u64>,
    pub lease: Option<u64>,
}

#[derive(Clone, Debug)]
pub struct Lease {
    pub user: &'static str,
    pub ttl_ms: u64,
    pub expires_at: u64,
    /// The lock that it holds or waits for, and its value.
    pub lock: Option<(Name, String)>,
    /// 0 unless it holds the lock.
    pub token: u64,
}

#[derive(Debug, Default)]
pub struct Model {
    pub keys: BTreeMap<Name, Key>,
    pub leases: BTreeMap<u64, Lease>,
    /// The prefix of the keys that each limited user may use.
    pub users: BTreeMap<String, String>,
    /// The index and the log time of the current entry.
    pub index: u64,
    pub time: u64,
    /// The user and the database of the current command, and whether a script calls it.
    pub user: &'static str,
    pub database: u8,
    pub is_script: bool,
}

impl Model {
    pub fn name(&self, key: &str) -> Name {
        (self.database, key.to_owned())
    }

    pub fn get(&self, key: &str) -> Option<Key> {
        self.keys.get(&self.name(key)).cloned()
    }

    /// Writes a key. That detaches it from its lease, unless it is the lease's lock.
    pub fn put(&mut self, name: Name, value: Value, expires_at: Option<u64>) {
        let created = self.keys.get(&name).map_or(self.index, |key| key.created);
        let lease = self.attached_holder(&name);
        self.keys.insert(name, Key { value, version: self.index, created, expires_at, lease });
    }

    /// Stores a changed collection. Its key keeps its TTL and its lease, or is deleted if it is
    /// empty.
    pub fn update(&mut self, name: Name, value: Value) {
        if value.is_empty_collection() {
            self.keys.remove(&name);
        } else if let Some(key) = self.keys.get_mut(&name) {
            (key.value, key.version) = (value, self.index);
        } else {
            self.put(name, value, None);
        }
    }

    /// Returns the leases that hold or wait for a lock, in the order of their requests.
    pub fn queue(&self, name: &Name) -> impl Iterator<Item = (u64, &Lease)> {
        let leases = self.leases.iter().map(|(id, lease)| (*id, lease));
        leases.filter(move |(_, lease)| lease.lock.as_ref().is_some_and(|lock| lock.0 == *name))
    }

    /// Returns the lease of a key if that lease holds the key as its lock.
    pub fn attached_holder(&self, name: &Name) -> Option<u64> {
        let id = self.keys.get(name)?.lease?;
        self.queue(name).any(|(other, lease)| other == id && lease.token > 0).then_some(id)
    }

    /// Returns the names of all locks that are held or waited for.
    pub fn locks(&self) -> Vec<Name> {
        self.leases.values().filter_map(|lease| Some(lease.lock.clone()?.0)).collect()
    }

    pub fn end_lease(&mut self, id: u64) -> bool {
        self.keys.retain(|_, key| key.lease != Some(id));
        self.leases.remove(&id).is_some()
    }

    /// Ends the lease of a holder whose key is gone or was created anew.
    pub fn end_broken_lock(&mut self, name: &Name) {
        let holder = self.queue(name).find(|(_, lease)| lease.token > 0);
        let Some((id, token)) = holder.map(|(id, lease)| (id, lease.token)) else { return };
        if self.keys.get(name).is_none_or(|key| (key.lease, key.created) != (Some(id), token)) {
            self.end_lease(id);
        }
    }

    /// Gives a free lock to its first waiter.
    pub fn hand_over(&mut self, name: &Name) {
        let first = self.queue(name).next().filter(|_| !self.keys.contains_key(name));
        let Some((id, _)) = first else { return };
        let lease = self.leases.get_mut(&id).expect("it waits");
        lease.token = self.index;
        let value = Value::String(lease.lock.clone().expect("it waits").1);
        self.put(name.clone(), value, None);
        self.keys.get_mut(name).expect("just written").lease = Some(id);
    }

    /// Runs the steps that follow the commands of every entry.
    pub fn end_entry(&mut self) {
        self.locks().iter().for_each(|name| self.end_broken_lock(name));
        self.locks().iter().for_each(|name| self.hand_over(name));
    }

    /// Advances the time, and removes expired data.
    pub fn advance(&mut self, ms: u64) {
        self.time += ms;
        let time = self.time;
        self.keys.retain(|_, key| key.expires_at.is_none_or(|at| at > time));
        for (name, key) in self.keys.clone() {
            let Value::Hash(mut fields) = key.value else { continue };
            let len = fields.len();
            fields.retain(|_, (_, expires_at)| expires_at.is_none_or(|at| at > time));
            if fields.len() < len {
                self.update(name, Value::Hash(fields));
            }
        }
        let expired = self.leases.iter().filter(|(_, lease)| lease.expires_at <= time);
        for id in expired.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.end_lease(id);
        }
    }

    /// Whether a key is leased or is the name of a lock.
    pub fn is_protected(&self, name: &Name) -> bool {
        self.keys.get(name).is_some_and(|key| key.lease.is_some())
            || self.queue(name).next().is_some()
    }

    /// Whether the current user may use a key.
    pub fn permits(&self, key: &str) -> bool {
        self.users.get(self.user).is_none_or(|prefix| key.starts_with(prefix))
    }
}
