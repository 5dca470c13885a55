//! Changes of a key. Each is a transaction that succeeds only if the key has the stamp that the
//! page has shown, and that leaves everything else as it is: TTLs, flags, lease and other bytes.

use kvorum_protocol::shards::hash_slot;
use serde::Deserialize;
use serde_json::{Value, json};

use super::Session;
use super::bytes::{Bytes, Key};
use crate::error::Error;
use crate::reply::{Reply, STRING_BYTES_MAX};

/// The commands that begin and end a transaction. Without one of them, a failed edit could leave
/// the connection in the middle of it.
pub const TRANSACTION: [&[&[u8]]; 4] = [&[b"MULTI"], &[b"EXEC"], &[b"DISCARD"], &[b"UNWATCH"]];

#[derive(Deserialize)]
pub struct Edit {
    key: Key,
    /// 0 if the key must not exist.
    stamp: u64,
    change: Change,
}

#[derive(Deserialize)]
#[serde(tag = "action", rename_all = "snake_case")]
enum Change {
    /// Replaces a string, or only its bytes from `range[0]` up to `range[1]`.
    SetString {
        value: Bytes,
        range: Option<[usize; 2]>,
    },
    AddField {
        name: Bytes,
        value: Bytes,
    },
    SetField {
        name: Bytes,
        value: Bytes,
    },
    RemoveField {
        name: Bytes,
    },
    AddMember {
        name: Bytes,
    },
    RemoveMember {
        name: Bytes,
    },
    AddScore {
        name: Bytes,
        value: Bytes,
    },
    SetScore {
        name: Bytes,
        value: Bytes,
    },
    RemoveScore {
        name: Bytes,
    },
    AddItem {
        value: Bytes,
    },
    SetItem {
        index: u64,
        value: Bytes,
    },
    RemoveItem {
        index: u64,
    },
    AddSlot {
        name: Bytes,
        value: Bytes,
    },
    SetSlot {
        name: Bytes,
        value: Bytes,
    },
    RemoveSlot {
        name: Bytes,
    },
    AddEntry {
        name: Bytes,
        value: Bytes,
    },
    RemoveEntry {
        name: Bytes,
    },
    SetJson {
        path: Bytes,
        value: Bytes,
    },
    /// Adds the member with which the path ends.
    AddJson {
        path: Bytes,
        value: Bytes,
    },
    AppendJson {
        path: Bytes,
        value: Bytes,
    },
    RemoveJson {
        path: Bytes,
    },
    CreateFilter {
        capacity: Bytes,
        error_rate: Bytes,
    },
    /// Sets or removes the TTL.
    Expire {
        ms: Option<std::num::NonZeroU64>,
    },
    Rename {
        to: Key,
        /// The stamp of the key to overwrite, or 0 if the name must be free.
        #[serde(default)]
        replaces: u64,
    },
    Delete,
}

type Command = Vec<Vec<u8>>;

pub fn command(words: &[&[u8]]) -> Command {
    words.iter().map(|word| word.to_vec()).collect()
}

/// Whether a reply of `LEASE OF` describes a lock.
pub fn is_lock(lease: &Reply) -> bool {
    lease.at(1).number() == Some(1)
}

fn decimal(number: &impl ToString) -> Vec<u8> {
    number.to_string().into_bytes()
}

impl Session {
    /// Applies a change.
    pub(super) fn edit(&mut self, edit: &Edit) -> Result<Value, Error> {
        let replies = self.transaction(&[&edit.key], |session| session.prepare(edit))?;
        let adds = matches!(
            edit.change,
            Change::AddField { .. }
                | Change::AddMember { .. }
                | Change::AddScore { .. }
                | Change::AddJson { .. }
        );
        if adds && matches!(replies[..], [Reply::Integer(0) | Reply::Null]) {
            return Err(Error::Reply("this field or member already exists".into()));
        }
        Ok(json!({}))
    }

    /// Returns the stamps of keys in the current group, with 0 for a missing key. Unlike a version,
    /// a stamp also changes with `SWAPDB`. It stays below 2^53, so it is exact in JavaScript.
    ///
    /// The version serves as the stamp in a split store, which refuses `SWAPDB`, and for a key that
    /// the user may not watch, and therefore cannot edit.
    pub(super) fn stamps(&mut self, keys: &[&[u8]]) -> Result<Vec<Option<u64>>, Error> {
        // This read also waits until the node is up to date, which the local read below needs.
        let versions = self.store.with_node(|node| node.call_each(&[b"VERSION"], keys))?;
        let mut stamps = Vec::from_iter(versions.iter().map(Reply::number));
        if !self.store.is_split() {
            let pairs = keys.iter().copied().zip(&mut stamps);
            let (keys, targets): (Vec<_>, Vec<_>) =
                pairs.filter(|(key, _)| self.permits(&[b"WATCH", key])).unzip();
            let watched = self.watches.stamps(self.store.database(), &keys)?;
            targets.into_iter().zip(watched).for_each(|(target, stamp)| *target = stamp);
        }
        Ok(stamps)
    }

    /// Watches keys of one slot, and executes the commands that `prepare` returns unless one of the
    /// keys changes meanwhile.
    pub(super) fn transaction(
        &mut self,
        keys: &[&[u8]],
        prepare: impl FnOnce(&mut Session) -> Result<Vec<Command>, Error>,
    ) -> Result<Vec<Reply>, Error> {
        if !TRANSACTION.iter().all(|command| self.permits(command)) {
            let message = "NOPERM an edit is a transaction; give this user +@transaction";
            return Err(Error::Forbidden(message.into()));
        }
        self.store.enter_owner(keys[0])?;
        let watched = self.store.call(&[&[&b"WATCH"[..]], keys].concat());
        self.undo_on_error(watched, b"UNWATCH")?;
        // MULTI has its own round trip: if it failed, the commands would run unconditionally.
        let commands = prepare(self).and_then(|it| self.store.call(&[b"MULTI"]).map(|_| it));
        let commands = self.undo_on_error(commands, b"UNWATCH")?;
        let queued = commands.iter().try_for_each(|command| {
            self.store.call(&Vec::from_iter(command.iter().map(Vec::as_slice))).map(drop)
        });
        self.undo_on_error(queued, b"DISCARD")?;
        match self.store.call(&[b"EXEC"]) {
            Ok(Reply::Array(replies)) => replies.into_iter().map(Reply::ok).collect(),
            Ok(_) => Err(Error::Conflict),
            Err(Error::Unreachable(cause)) => {
                Err(Error::InDoubt(format!("the change may or may not have been applied: {cause}")))
            }
            Err(error) => Err(error),
        }
    }

    fn undo_on_error<T>(&mut self, result: Result<T, Error>, undo: &[u8]) -> Result<T, Error> {
        if result
            .as_ref()
            .is_err_and(|error| !matches!(error, Error::Disconnected | Error::Unreachable(_)))
        {
            self.store.call(&[undo])?;
        }
        result
    }

    /// Checks the stamp of the watched key, and returns the commands of the transaction.
    fn prepare(&mut self, edit: &Edit) -> Result<Vec<Command>, Error> {
        let key = &*edit.key;
        if self.stamps(&[key])? != [Some(edit.stamp)] {
            return Err(Error::Conflict);
        }
        let mut commands = vec![match &edit.change {
            Change::SetString { value, range: None } => return self.set_string(key, value),
            Change::SetString { value, range: Some(range) } => {
                return self.splice(key, *range, value).and_then(|it| self.set_string(key, &it));
            }
            Change::AddField { name, value } => command(&[b"HSETNX", key, name, value]),
            Change::SetField { name, value } => {
                command(&[b"HSETEX", key, b"KEEPTTL", b"FIELDS", b"1", name, value])
            }
            Change::RemoveField { name } => command(&[b"HDEL", key, name]),
            Change::AddMember { name } => command(&[b"SADD", key, name]),
            Change::RemoveMember { name } => command(&[b"SREM", key, name]),
            Change::AddScore { name, value } => command(&[b"ZADD", key, b"NX", value, name]),
            Change::SetScore { name, value } => command(&[b"ZADD", key, b"XX", value, name]),
            Change::RemoveScore { name } => command(&[b"ZREM", key, name]),
            Change::AddItem { value } => command(&[b"RPUSH", key, value]),
            Change::SetItem { index, value } => command(&[b"LSET", key, &decimal(index), value]),
            Change::RemoveItem { index } => return self.remove_item(key, *index),
            Change::AddSlot { name, .. }
                if !self.store.call(&[b"ARSCAN", key, name, name])?.elements().is_empty() =>
            {
                return Err(Error::Reply("this index already has a value".into()));
            }
            Change::AddSlot { name, value } | Change::SetSlot { name, value } => {
                command(&[b"ARSET", key, name, value])
            }
            Change::RemoveSlot { name } => command(&[b"ARDEL", key, name]),
            Change::AddEntry { name, value } => command(&[b"XADD", key, b"*", name, value]),
            Change::RemoveEntry { name } => command(&[b"XDEL", key, name]),
            Change::SetJson { path, value } => command(&[b"JSON.SET", key, path, value]),
            Change::AddJson { path, value } => command(&[b"JSON.SET", key, path, value, b"NX"]),
            Change::AppendJson { path, value } => command(&[b"JSON.ARRAPPEND", key, path, value]),
            Change::RemoveJson { path } => command(&[b"JSON.DEL", key, path]),
            Change::CreateFilter { capacity, error_rate } => {
                command(&[b"BF.RESERVE", key, error_rate, capacity])
            }
            Change::Expire { ms: Some(ms) } => command(&[b"PEXPIRE", key, &decimal(ms)]),
            Change::Expire { ms: None } => command(&[b"PERSIST", key]),
            Change::Rename { to, replaces } => return self.rename(key, to, *replaces),
            Change::Delete => command(&[b"DEL", key]),
        }];
        let sets_root = matches!(&edit.change, Change::SetJson { path, .. } if path.0 == b"$");
        if sets_root || matches!(edit.change, Change::Expire { .. }) {
            commands.extend(self.reattach(key, key)?);
        }
        Ok(commands)
    }

    /// `SET` clears the flags that Memcached and Consul clients need, and `MCSET` the TTL.
    fn set_string(&mut self, key: &[u8], value: &[u8]) -> Result<Vec<Command>, Error> {
        let network = &self.store.network;
        let ports = [
            ("Memcached", network.memcached_database),
            ("Consul", network.consul_database.get().copied()),
        ];
        if let Some((protocol, _)) = ports.iter().find(|it| it.1 == Some(self.store.database()))
            && !self.permits(&[b"MCGET", key])
        {
            return Err(Error::Forbidden(format!(
                "NOPERM the edit would clear the {protocol} flags; give this user +mcget +mcset \
                 +pexpiretime +pexpireat"
            )));
        }
        let mut commands = Vec::new();
        if let Some(flags) = self.flags(key)? {
            let expiry = self.store.call(&[b"PEXPIRETIME", key])?.number();
            commands.push(command(&[b"MCSET", key, value, b"FLAGS", &decimal(&flags)]));
            commands.extend(expiry.map(|at| command(&[b"PEXPIREAT", key, &decimal(&at)])));
        } else {
            commands.push(command(&[b"SET", key, value, b"KEEPTTL"]));
        }
        commands.extend(self.reattach(key, key)?);
        Ok(commands)
    }

    /// Watches and checks the new name too.
    fn rename(&mut self, key: &[u8], to: &[u8], replaces: u64) -> Result<Vec<Command>, Error> {
        let refuse = |cause: &str| Err(Error::Reply(cause.into()));
        if key == to {
            return refuse("the key already has this name");
        }
        if self.store.is_split() && hash_slot(key) != hash_slot(to) {
            return refuse(
                "in a sharded store, both names need the same hash tag, such as {user:7}",
            );
        }
        self.store.call(&[b"WATCH", to])?;
        for name in [key, to] {
            if is_lock(&self.store.call(&[b"LEASE", b"OF", name])?) {
                return refuse("a lock cannot be renamed or overwritten; its holder would lose it");
            }
        }
        if self.stamps(&[to])? != [Some(replaces)] {
            return Err(if replaces == 0 { Error::Exists } else { Error::Conflict });
        }
        Ok([command(&[b"RENAME", key, to])].into_iter().chain(self.reattach(key, to)?).collect())
    }

    /// Returns a string with `value` in place of a range. The watch detects a change meanwhile.
    fn splice(&mut self, key: &[u8], range: [usize; 2], value: &[u8]) -> Result<Vec<u8>, Error> {
        let mut whole = Vec::new();
        loop {
            let [first, last] = [0, STRING_BYTES_MAX - 1].map(|at| decimal(&(whole.len() + at)));
            let part = self.store.call(&[b"GETRANGE", key, &first, &last])?;
            whole.extend_from_slice(part.bytes());
            if part.bytes().len() < STRING_BYTES_MAX {
                break;
            }
        }
        let [start, end] = range;
        let parts = whole.get(..start).zip(whole.get(end..)).filter(|_| start <= end);
        let (before, after) = parts.ok_or(Error::Conflict)?;
        Ok([before, value, after].concat())
    }

    /// No command removes by index, so this marks the item, and removes it from the nearer end.
    fn remove_item(&mut self, key: &[u8], index: u64) -> Result<Vec<Command>, Error> {
        let length = self.store.call(&[b"LLEN", key])?.number().unwrap_or_default();
        let direction: &[u8] = if index < length / 2 { b"1" } else { b"-1" };
        let mark = rand::random::<[u8; 16]>();
        let lset = command(&[b"LSET", key, &decimal(&index), &mark]);
        Ok(vec![lset, command(&[b"LREM", key, direction, &mark])])
    }

    /// Writing a key detaches it from its lease, unless it is a lock. Returns the command that
    /// attaches it again under `name`.
    fn reattach(&mut self, key: &[u8], name: &[u8]) -> Result<Option<Command>, Error> {
        let lease = self.store.call(&[b"LEASE", b"OF", key])?;
        let Some(id) = lease.at(0).number().filter(|_| lease.at(1).number() == Some(0)) else {
            return Ok(None);
        };
        // A transaction continues after an error, so the permission must be checked before it.
        self.store.call(&[b"LEASE", b"INFO", &decimal(&id)]).map_err(|error| match error {
            Error::Reply(cause) if cause.starts_with("NOPERM") => Error::Forbidden(format!(
                "the change would detach the key from lease {id}: {cause}"
            )),
            error => error,
        })?;
        Ok(Some(command(&[b"LEASE", b"ATTACH", &decimal(&id), name])))
    }
}
