//! The requests of the page: `POST /api/NAME` with a JSON object, whose `database` defaults to 0.
//! Keys and values are in base64. The API is private to the page, and may change in any release.

mod bytes;
mod channels;
mod clients;
mod command;
mod delete;
mod document;
mod edit;
mod etcd;
mod groups;
mod indexes;
mod locks;
mod scan;
mod services;
mod streams;
mod tree;
mod value;

use std::collections::BTreeMap;
use std::sync::Arc;

use kvorum_http::Request;
use kvorum_protocol::limits::{DATABASES, KEY_BYTES_MAX};
use kvorum_protocol::resp::Args;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::error::Error;
use super::reply::Reply;
use super::store::{Group, Store};
use super::watch::{Subscription, Watches};
use crate::published::{Profile, PublishedUsers};
use bytes::{Bytes, Key, encode};

/// The most prefixes that the page shows and watches for one user.
const PREFIXES_MAX: usize = 256;

/// An authenticated user with its connections.
pub struct Session {
    /// The user's name.
    pub name: String,
    /// The user's rules, which do not change during a session.
    pub profile: Arc<Profile>,
    users: PublishedUsers,
    store: Store,
    watches: Watches,
    /// The groups that have failed during the current request.
    missing: BTreeMap<Group, Error>,
    /// Empty until the user has authenticated to etcd's API.
    etcd_token: String,
}

#[derive(Deserialize)]
struct Target {
    database: Option<u8>,
    /// The group for a request that describes only one.
    group: Group,
}

#[derive(Deserialize)]
struct Poll {
    /// Whether to watch all keys that the user may list.
    #[serde(default)]
    tree: bool,
    key: Option<Key>,
    cursor: u64,
}

/// Parses the body of a request.
pub fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(body)
        .map_err(|error| Error::Invalid(format!("invalid request: {error}")))
}

fn arguments<'a>(words: impl Iterator<Item = &'a [u8]>) -> Args {
    let mut args = Args::new();
    words.for_each(|word| args.add(word));
    args
}

/// Returns the start of a glob pattern, up to its first special character.
fn literal_prefix(pattern: &[u8]) -> &[u8] {
    pattern.split(|byte| b"*?[\\".contains(byte)).next().unwrap_or_default()
}

impl Session {
    /// Creates the session of a user that has authenticated on both connections.
    pub fn new(
        name: &str,
        profile: Arc<Profile>,
        users: PublishedUsers,
        store: Store,
        watches: Watches,
    ) -> Session {
        let (missing, etcd_token) = Default::default();
        Session { name: name.to_owned(), profile, users, store, watches, missing, etcd_token }
    }

    /// Executes a request. A result that lacks the keys of some groups lists those in `missing`.
    pub fn execute(&mut self, request: &Request) -> Result<Value, Error> {
        let Target { database, group } = parse(&request.body)?;
        self.missing.clear();
        let first = self.readable_databases().first().copied().unwrap_or(0);
        self.store.begin(database.unwrap_or(first))?;
        if let Some(group) = group
            && self.store.map.as_ref().is_none_or(|map| map.group(group).is_none())
        {
            return Err(Error::Invalid(format!("there is no group {group}; reload the page")));
        }
        let mut result = self.dispatch(request, group)?;
        if result.is_object() && !self.missing.is_empty() {
            let missing = self.missing.iter();
            let missing =
                missing.map(|(group, it)| json!({ "group": group, "error": it.message() }));
            result["missing"] = missing.collect();
        }
        Ok(result)
    }

    fn in_group(&mut self, group: Group) -> Result<&mut Session, Error> {
        self.store.enter(group).map(|()| self)
    }

    fn dispatch(&mut self, request: &Request, group: Group) -> Result<Value, Error> {
        let body = &request.body;
        match request.path.trim_start_matches("/api/") {
            "session" => Ok(self.describe()),
            "databases" => self.databases(b"keyspace", "db", "keys="),
            "database-sizes" => Ok(json!({
                "used": self.databases(b"memory", "memory_db", "used=")?,
                "max": self.databases(b"memory", "memory_db", "max=")?,
            })),
            "changes" => self.changes(parse(body)?),
            "tree" => self.tree(&parse(body)?),
            "search" => self.search(parse(body)?),
            "largest" => self.largest(parse(body)?),
            "key" => self.key(&parse(body)?),
            "edit" => self.edit(&parse(body)?),
            "locks" => self.locks(parse(body)?),
            "preview" => self.preview(&parse(body)?),
            "delete" => self.delete(&parse(body)?),
            "stream-groups" => self.stream_groups(&parse(body)?),
            "stream-consumers" => self.stream_consumers(&parse(body)?),
            "stream-pending" => self.stream_pending(&parse(body)?),
            "commands" => Ok(self.commands()),
            "command" => self.command(&parse(body)?),
            "etcd-keys" => self.etcd_keys(&parse(body)?),
            "etcd-key" => self.etcd_key(&parse(body)?),
            "services" => self.services(&parse(body)?),
            "indexes" => self.indexes(&parse(body)?),
            "query" => self.query(&parse(body)?),
            "groups" => Ok(self.groups()),
            "leases" => self.in_group(group)?.leases(&parse(body)?),
            "hot" => self.in_group(group)?.hot_keys(),
            "slow" => self.in_group(group)?.slow_commands(),
            "channels" => self.in_group(group)?.channels(&parse(body)?),
            "clients" => self.in_group(group)?.clients(&parse(body)?),
            "disconnect" => self.in_group(group)?.disconnect(&parse(body)?),
            _ => Err(Error::Invalid("unknown request; reload the page".into())),
        }
    }

    /// Whether the node would authorize a command. The console asks so that it can hide a feature
    /// without causing a denial in `ACL LOG`.
    fn permits(&self, command: &[&[u8]]) -> bool {
        self.profile.user.permits_words(command, self.store.database()).is_ok()
    }

    /// Executes a command that the page can do without. Returns null if the user may not run it.
    fn call_if_permitted(&mut self, command: &[&[u8]]) -> Result<Reply, Error> {
        if self.permits(command) { self.store.call(command) } else { Ok(Reply::Null) }
    }

    /// Returns the prefixes for which the user may run `command`, sorted and without overlaps.
    fn prefixes(&self, command: &[u8]) -> Vec<Vec<u8>> {
        let prefixes = self.profile.user.read_patterns(self.store.database()).map(literal_prefix);
        let prefixes = prefixes.filter(|prefix| prefix.len() <= KEY_BYTES_MAX);
        let prefixes = prefixes.filter(|prefix| self.permits(&[command, prefix]));
        let mut prefixes: Vec<_> = prefixes.map(<[u8]>::to_vec).collect();
        prefixes.sort_unstable();
        prefixes.dedup_by(|later, earlier| later.starts_with(earlier));
        prefixes.truncate(PREFIXES_MAX);
        prefixes
    }

    fn readable_databases(&self) -> Vec<u8> {
        (0..DATABASES).filter(|it| self.profile.user.read_patterns(*it).next().is_some()).collect()
    }

    fn describe(&self) -> Value {
        let prefixes: Vec<_> = self.prefixes(b"LIST").iter().map(|it| encode(it)).collect();
        let patterns: Vec<_> =
            self.profile.user.read_patterns(self.store.database()).map(encode).collect();
        json!({
            "user": self.name,
            "needs_password": !self.profile.is_open,
            "prefixes": prefixes,
            "patterns": patterns,
            "databases": self.readable_databases(),
            "indexes": self.store.map.is_none()
                && self.profile.user.permits_words(indexes::LIST, 0).is_ok(),
            "etcd": self.store.network.etcd.is_some(),
            "services": self.store.network.has_catalog && self.permits(services::LIST),
        })
    }

    /// Returns a field of each database's line in a section of `INFO`, or null.
    fn databases(&mut self, section: &[u8], start: &str, field: &str) -> Result<Value, Error> {
        if self.prefixes(b"LIST") != [b""] || !self.permits(&[b"INFO", section]) {
            return Ok(Value::Null);
        }
        let infos = self.each_group(|it, _| Ok(it.store.call(&[b"INFO", section])?.text()))?;
        let readable = self.readable_databases();
        let counts = infos.iter().flat_map(|info| info.lines()).filter_map(|line| {
            let (database, rest) = line.strip_prefix(start)?.split_once(':')?;
            let value = rest.split(',').find_map(|it| it.strip_prefix(field))?;
            readable
                .contains(&database.parse().ok()?)
                .then_some((database, value.parse::<u64>().ok()?))
        });
        let mut sums = BTreeMap::new();
        counts.for_each(|(database, count)| *sums.entry(database).or_insert(0) += count);
        Ok(json!(self.missing.is_empty().then_some(sums)))
    }

    /// Returns the keys that have changed since the last poll, or null for a reset.
    fn changes(&mut self, poll: Poll) -> Result<Value, Error> {
        let (changes, is_live) = if self.store.is_split() {
            // The watches would cover only one group, so the page must keep reloading.
            self.watches.poll(Subscription::default(), poll.cursor)?;
            self.each_group(|_, _| Ok(()))?;
            (None, self.missing.is_empty())
        } else {
            let prefixes = if poll.tree { self.prefixes(b"LIST") } else { Vec::new() };
            let key = poll.key.map(|Key(Bytes(it))| it).filter(|key| self.permits(&[b"GET", key]));
            let wanted = Subscription { database: self.store.database(), prefixes, key };
            (self.watches.poll(wanted, poll.cursor)?, self.watches.is_live)
        };
        let keys = changes.map(|changes| {
            let changes = changes.iter().map(|(key, it)| json!({ "key": encode(key), "type": it }));
            Vec::from_iter(changes)
        });
        let has_leader = self.watches.has_leader()?;
        Ok(json!({
            "cursor": self.watches.cursor,
            "has_leader": has_leader,
            "live": is_live && has_leader,
            "keys": keys,
        }))
    }
}

// The hottest keys and the slow commands of this node.

/// The number of hot keys and of slow commands that are requested.
const ACTIVITY_COUNT: &[u8] = b"100";

impl Session {
    fn hot_keys(&mut self) -> Result<Value, Error> {
        let reply = self.store.call(&[b"HOTKEYS", ACTIVITY_COUNT])?;
        let keys = reply.elements().iter().map(|hot| {
            let (database, rate) = (hot.at(1).number(), hot.at(2).number());
            json!({ "name": encode(hot.at(0).bytes()), "database": database, "rate": rate })
        });
        Ok(keys.collect())
    }

    fn slow_commands(&mut self) -> Result<Value, Error> {
        let reply = self.store.call(&[b"SLOWLOG", b"GET", ACTIVITY_COUNT])?;
        let entries = reply.elements().iter().map(|entry| {
            json!({
                "at": entry.at(1).number(),
                "micros": entry.at(2).number(),
                "words": Vec::from_iter(entry.at(3).elements().iter().map(|it| encode(it.bytes()))),
                "address": entry.at(4).text(),
                "client": entry.at(5).text(),
            })
        });
        Ok(entries.collect())
    }
}
