//! The requests of the page: `POST /api/NAME` with a JSON object, whose `database` defaults to 0.
//! Keys and values are in base64. The API is private to the page, and may change in any release.

mod bytes;
mod edit;
mod locks;
mod scan;
mod tree;
mod value;

use std::sync::Arc;

use kvorum_commands::Observed;
use kvorum_commands::acl::User;
use kvorum_http::Request;
use kvorum_protocol::limits::KEY_BYTES_MAX;
use kvorum_protocol::resp::Args;
use kvorum_protocol::shards::{Map, Message as _, parse_moved};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::error::Error;
use super::node::{Node, SHARD_AWARE};
use super::reply::Reply;
use super::watch::{Subscription, Watches};
use crate::auth::Profile;
use bytes::{Bytes, Key, encode};

/// The most prefixes that the page shows and watches for one user.
const PREFIXES_MAX: usize = 256;

/// An authenticated user with its connections.
pub struct Session {
    /// The user's name.
    pub name: String,
    /// The user's rules, which do not change during a session.
    pub profile: Arc<Profile>,
    /// The connection for commands.
    pub node: Node,
    /// The connection for watches.
    pub watches: Watches,
    /// The node's group, once the node has reported that other groups have keys too.
    pub group: Option<u32>,
}

#[derive(Deserialize)]
struct Target {
    #[serde(default)]
    database: u8,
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

/// Whether the node would authorize a command. The console asks so that it can hide a feature
/// without causing a denial in `ACL LOG`.
pub fn permits(user: &User, command: &[&[u8]]) -> bool {
    user.permits(arguments(command.iter().copied()).of(&[])).is_ok()
}

fn arguments<'a>(words: impl Iterator<Item = &'a [u8]>) -> Args {
    let mut args = Args::new();
    words.for_each(|word| args.add(word));
    args
}

/// Whether an error rejects a command that would cover only a part of the store.
fn is_sharded(error: &str) -> bool {
    error.trim_start_matches("ERR ").starts_with("SHARDED ")
}

/// Returns the start of a glob pattern, up to its first special character.
fn literal_prefix(pattern: &[u8]) -> &[u8] {
    pattern.split(|byte| b"*?[\\".contains(byte)).next().unwrap_or_default()
}

impl Session {
    /// Executes a request. A result that covers only one group of a store names it in `group`.
    pub fn execute(&mut self, request: &Request) -> Result<Value, Error> {
        let mut result = match self.dispatch(request) {
            Err(Error::Reply(error)) if self.group.is_none() && is_sharded(&error) => {
                self.narrow_to_group()?;
                self.dispatch(request)
            }
            result => result,
        };
        match (&mut result, self.group) {
            (Ok(Value::Object(fields)), Some(group)) => {
                _ = fields.insert("group".into(), group.into())
            }
            (Err(Error::Reply(error)), _) => {
                if let Some((_, leader)) = parse_moved(error) {
                    *error = format!("the key belongs to another group, whose leader is {leader}");
                }
            }
            _ => {}
        }
        result
    }

    /// Lets both connections list and watch the keys of this group alone.
    fn narrow_to_group(&mut self) -> Result<(), Error> {
        let map = Map::decode(self.node.call(&[b"SHARD", b"MAP"])?.bytes());
        self.group = Some(map.map_err(|_| Error::Disconnected)?.own);
        self.node.call(&SHARD_AWARE)?;
        self.watches.narrow_to_group()
    }

    fn dispatch(&mut self, request: &Request) -> Result<Value, Error> {
        let body = &request.body;
        self.node.select(parse::<Target>(body)?.database)?;
        match request.path.trim_start_matches("/api/") {
            "session" => Ok(self.describe()),
            "databases" => self.databases(),
            "changes" => self.changes(parse(body)?),
            "tree" => self.tree(&parse(body)?),
            "search" => self.search(parse(body)?),
            "largest" => self.largest(parse(body)?),
            "key" => self.key(&parse(body)?),
            "edit" => self.edit(&parse(body)?),
            "locks" => self.locks(parse(body)?),
            "leases" => self.leases(&parse(body)?),
            "hot" => self.hot_keys(),
            "slow" => self.slow_commands(),
            _ => Err(Error::Invalid("unknown request; reload the page".into())),
        }
    }

    fn permits(&self, command: &[&[u8]]) -> bool {
        permits(&self.profile.user, command)
    }

    /// Executes a command that the page can do without. Returns null if the user may not run it.
    fn call_if_permitted(&mut self, command: &[&[u8]]) -> Result<Reply, Error> {
        if self.permits(command) { self.node.call(command) } else { Ok(Reply::Null) }
    }

    /// Returns the prefixes for which the user may run `command`, sorted and without overlaps.
    fn prefixes(&self, command: &[u8]) -> Vec<Vec<u8>> {
        let prefixes = self.profile.user.read_patterns().map(literal_prefix);
        let prefixes = prefixes.filter(|prefix| prefix.len() <= KEY_BYTES_MAX);
        let prefixes = prefixes.filter(|prefix| self.permits(&[command, prefix]));
        let mut prefixes: Vec<_> = prefixes.map(<[u8]>::to_vec).collect();
        prefixes.sort_unstable();
        prefixes.dedup_by(|later, earlier| later.starts_with(earlier));
        prefixes.truncate(PREFIXES_MAX);
        prefixes
    }

    fn describe(&self) -> Value {
        let prefixes: Vec<_> = self.prefixes(b"LIST").iter().map(|it| encode(it)).collect();
        let patterns: Vec<_> = self.profile.user.read_patterns().map(encode).collect();
        json!({
            "user": self.name,
            "needs_password": !self.profile.is_open,
            "prefixes": prefixes,
            "patterns": patterns,
        })
    }

    /// Returns the number of keys in each database that has any, or null.
    fn databases(&mut self) -> Result<Value, Error> {
        if self.prefixes(b"LIST") != [b""] || !self.permits(&[b"INFO", b"keyspace"]) {
            return Ok(Value::Null);
        }
        let info = self.node.call(&[b"INFO", b"keyspace"])?.text();
        let counts = info.lines().filter_map(|line| {
            let (database, rest) = line.strip_prefix("db")?.split_once(":keys=")?;
            Some((database.to_owned(), json!(rest.split(',').next()?.parse::<u64>().ok()?)))
        });
        Ok(Value::Object(counts.collect()))
    }

    /// Returns the keys that have changed since the last poll, or null for a reset.
    fn changes(&mut self, poll: Poll) -> Result<Value, Error> {
        let prefixes = if poll.tree { self.prefixes(b"LIST") } else { Vec::new() };
        let key = poll.key.map(|Key(Bytes(key))| key).filter(|key| self.permits(&[b"GET", key]));
        let wanted = Subscription { database: self.node.database, prefixes, key };
        let changes = self.watches.poll(wanted, poll.cursor)?.map(|changes| {
            let changes = changes.iter().map(|(key, it)| json!({ "key": encode(key), "type": it }));
            Vec::from_iter(changes)
        });
        Ok(json!({ "cursor": self.watches.cursor, "live": self.watches.is_live, "keys": changes }))
    }
}

// The hottest keys and the slow commands of this node.
//
// `HOTKEYS` and `SLOWLOG` ignore key permissions, as in Redis. The console shows a user only the
// keys that it may read.

/// The number of hot keys and of slow commands that are requested.
const ACTIVITY_COUNT: &[u8] = b"100";

impl Session {
    fn hot_keys(&mut self) -> Result<Value, Error> {
        let reply = self.node.call(&[b"HOTKEYS", ACTIVITY_COUNT])?;
        let keys =
            reply.elements().iter().filter(|it| self.profile.user.may_read(it.at(0).bytes()));
        let keys = keys.map(|hot| {
            let (database, rate) = (hot.at(1).number(), hot.at(2).number());
            json!({ "name": encode(hot.at(0).bytes()), "database": database, "rate": rate })
        });
        Ok(keys.collect())
    }

    fn slow_commands(&mut self) -> Result<Value, Error> {
        let reply = self.node.call(&[b"SLOWLOG", b"GET", ACTIVITY_COUNT])?;
        let entries = reply.elements().iter().map(|entry| {
            json!({
                "at": entry.at(1).number(),
                "micros": entry.at(2).number(),
                "words": self.visible_words(entry.at(3).elements()),
                "address": entry.at(4).text(),
                "client": entry.at(5).text(),
            })
        });
        Ok(entries.collect())
    }

    /// Returns the words of a command. Any argument can contain a key's name, so a user that may
    /// not read all keys gets only the command's name and those of its keys that it may read.
    fn visible_words(&self, words: &[Reply]) -> Vec<String> {
        let user = &self.profile.user;
        if words.is_empty() || user.read_patterns().any(|pattern| pattern == b"*") {
            return words.iter().map(|word| encode(word.bytes())).collect();
        }
        let args = arguments(words.iter().map(Reply::bytes));
        let keys = Observed::new(args.of(&[])).keys().into_iter().filter(|key| user.may_read(key));
        std::iter::once(words[0].bytes()).chain(keys).map(encode).collect()
    }
}
