//! Applies the writes of Consul's clients: `keys` has the transactions, `sessions` the sessions and
//! their locks, and `catalog` the nodes, services and checks. `hosts` and `permissions` decide
//! which records a client can change.
//!
//! Keys are ordinary strings. Everything else is a record of the [`Registry`]. After each entry:
//!
//! - an instance has its node, and a check has its node and its instance;
//! - the holder of a lock exists, and none of its checks is critical or missing;
//! - a timer has its session or check, or is a tombstone.
//!
//! A timer is an item of the lease database, so it expires by the rules in
//! [`leases`](crate::leases). A write validates all its input before its first change.

mod catalog;
mod hosts;
mod keys;
mod messages;
mod permissions;
mod sessions;

pub use catalog::{SERF_HEALTH, has_catalog, maintenance_id};
pub use hosts::resolve_service;
pub use keys::Keys;
use kvorum_commands::consul::Write;
use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::limits::{
    CONSUL_BODY_BYTES_MAX, CONSUL_CHECKS_MAX, CONSUL_NAME_BYTES_MAX, LEASES,
};
pub use messages::*;
pub use permissions::Author;
use prost::Message;

use crate::keyspace::KeyspaceWriter;
use crate::store::leases::{CONSUL_TIMER, Terms};
pub use crate::store::registry::*;

/// The code of an error reply about invalid input.
pub const INVALID: &str = "INVALID";

/// The code of an error reply about a missing record.
pub const NOT_FOUND: &str = "NOTFOUND";

/// The code of an error reply about input that exceeds a limit.
pub const TOO_LARGE: &str = "TOOLARGE";

/// The error is the text of the reply.
type Checked<T = ()> = Result<T, String>;

/// The purpose of a timer, as the byte between [`CONSUL_TIMER`] and the name of its record.
#[derive(Clone, Copy)]
#[repr(u8)]
enum Timer {
    Ttl = b't',
    Deregistration = b'd',
}

impl Timer {
    fn key(self, name: &str) -> Vec<u8> {
        [CONSUL_TIMER, &[self as u8], name.as_bytes()].concat()
    }
}

/// Changes the registry for one entry.
struct Writer<'w, 'a> {
    keys: &'w mut KeyspaceWriter<'a>,
    /// The last node of which all instances are announced.
    announced: Option<String>,
}

fn decode<M: Message + Default>(bytes: &[u8]) -> Checked<M> {
    check_limit("the message", bytes.len(), 2 * CONSUL_BODY_BYTES_MAX)?;
    M::decode(bytes).map_err(|_| "ERR the message is malformed".into())
}

fn check_limit(what: &str, size: usize, limit: usize) -> Checked {
    if size <= limit {
        Ok(())
    } else {
        Err(format!("{TOO_LARGE} {what} exceeds the limit of {limit}"))
    }
}

fn check_names<'n>(names: impl IntoIterator<Item = &'n String>, checks: usize) -> Checked {
    check_limit("the number of checks", checks, CONSUL_CHECKS_MAX)?;
    names.into_iter().try_for_each(|name| match name.is_empty() || name.contains('\0') {
        true => Err(format!("{INVALID} a name or an id is empty, or has a zero byte")),
        false => check_limit("the length of a name or an id", name.len(), CONSUL_NAME_BYTES_MAX),
    })
}

fn copies<'r, T: Kind>(records: impl Iterator<Item = Versioned<&'r T>>) -> Vec<T> {
    records.map(|it| it.record.clone()).collect()
}

impl KeyspaceWriter<'_> {
    /// Applies a write, and returns its encoded result.
    pub(crate) fn write_consul(&mut self, write: Write<'_>) -> Checked<Vec<u8>> {
        let (mut writer, text) = (Writer { keys: self, announced: None }, String::from_utf8_lossy);
        match write {
            Write::Transaction(operations) => {
                return Ok(writer.transact(operations)?.encode_to_vec());
            }
            Write::Create { session, caller } => {
                writer.create_session(decode(session)?, &text(caller))?
            }
            Write::Renew(id) => writer.renew_session(&text(id)),
            Write::Destroy { id, user } => writer.destroy_session(&text(id), &text(user))?,
            Write::Register(registration) => writer.register(decode(registration)?)?,
            Write::Update(update) => writer.update(decode(update)?)?,
        }
        Ok(Vec::new())
    }

    /// Removes the timer with this key, and takes its action.
    pub(crate) fn expire_consul_timer(&mut self, key: &[u8]) {
        self.store.remove(LEASES, key);
        let Some([timer, name @ ..]) = key.strip_prefix(CONSUL_TIMER) else { return };
        let mut writer = Writer { keys: self, announced: None };
        match writer.registry().record(&String::from_utf8_lossy(name)).cloned() {
            Some(Record::Session(session)) => writer.end_session(&session),
            Some(Record::Check(check)) if *timer == Timer::Ttl as u8 => writer.expire_check(check),
            Some(Record::Check(check)) => {
                writer.remove_service(&check.node, &check.service);
                writer.remove_unused_node(&check.node);
            }
            _ => {}
        }
    }
}

impl Writer<'_, '_> {
    fn registry(&self) -> &Registry {
        &self.keys.store.registry
    }

    fn rules(&self) -> Rules {
        self.keys.metadata.rules()
    }

    /// Checks a write of the catalog, if it has a user.
    fn authorize(&self, user: &str, check: impl FnOnce(&Author<'_>) -> Checked) -> Checked {
        if user.is_empty() || !self.rules().extends_consul {
            return Ok(());
        }
        check(&Author::new(self.keys.store, self.keys.metadata, user)?)
    }

    /// Starts a timer of a record, or stops it if the time is 0.
    fn set_timer(&mut self, timer: Timer, name: &str, ms: u64) {
        if ms == 0 {
            self.keys.store.remove(LEASES, &timer.key(name));
            return;
        }
        // The encoding reserves the highest bit.
        let (deadline, terms) =
            self.keys.started(Terms { ttl_ms: ms.min(1 << 48), ..Terms::default() });
        self.keys.store.put(self.keys.version, LEASES, &timer.key(name), Some(deadline), &terms);
    }

    /// Stores a record, unless it is unchanged.
    fn put(&mut self, record: impl Into<Record>) {
        let record = record.into();
        if self.registry().record(&record.name()) == Some(&record) {
            return;
        }
        // An instance or a check may have left another service.
        if let Some(old) = self.keys.store.register(self.keys.version, record.clone()) {
            self.announce(&old);
        }
        self.announce(&record);
    }

    fn remove(&mut self, name: &str) {
        if let Some(old) = self.keys.store.deregister(name) {
            self.announce(&old);
        }
    }

    /// Updates the topics and the journal after a change of a record.
    fn announce(&mut self, record: &Record) {
        let (node, topics): (_, &[_]) = match record {
            Record::Node(node) => {
                self.note(Change::Node(node.name.clone()));
                self.announce_instances(&node.name, "");
                (&node.name, &[Topic::Nodes, Topic::Services, Topic::Checks])
            }
            Record::Service(service) => {
                self.note(Change::Instance(service.node.clone(), service.id.clone()));
                self.advance(Topic::Service(&service.name));
                (&service.node, &[Topic::Services, Topic::Checks])
            }
            Record::Check(check) => {
                self.note(Change::Check(check.node.clone(), check.id.clone()));
                self.announce_instances(&check.node, &check.service);
                (&check.node, &[Topic::Checks])
            }
            Record::Session(session) => {
                self.advance(Topic::Session(&session.id));
                return self.advance(Topic::Sessions);
            }
            Record::Lock(_) | Record::Topic(_) => return,
        };
        topics.iter().for_each(|topic| self.advance(*topic));
        self.advance(Topic::Node(node));
    }

    /// Announces one instance, or without an id all instances of the node.
    fn announce_instances(&mut self, node: &str, id: &str) {
        if id.is_empty() && self.announced.replace(node.to_owned()).is_some_and(|it| it == node) {
            return;
        }
        let names = |it: Versioned<&Service>| (it.name.clone(), it.id.clone());
        let instances: Vec<_> = match id {
            "" => self.registry().on(node).map(names).collect(),
            id => self.registry().get(node, id).map(names).into_iter().collect(),
        };
        for (name, id) in instances {
            self.note(Change::Instance(node.to_owned(), id));
            self.advance(Topic::Service(&name));
        }
    }

    /// Gives a topic the index of this entry.
    fn advance(&mut self, topic: Topic<'_>) {
        let (name, version) = (topic.name(), self.keys.version);
        let exists = match topic {
            Topic::Node(node) => self.registry().node(node).is_some(),
            Topic::Service(service) => self.registry().instances(service).next().is_some(),
            Topic::Session(id) if self.registry().session(id).is_some() => return,
            Topic::Session(_) => false,
            _ => true,
        };
        if !exists {
            self.keys.store.deregister(&name);
            self.advance(Topic::Removal);
        } else if self.registry().record(&name).is_some()
            && self.registry().index_of(&name) == version.0
        {
            return;
        } else {
            self.keys.store.register(version, Record::Topic(name.clone()));
        }
        self.note(Change::Topic(name));
    }

    fn note(&mut self, change: Change) {
        self.keys.store.registry.note(self.keys.version, change);
    }
}
