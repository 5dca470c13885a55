//! Changes of a key. Each is a transaction that succeeds only if the key has the version that the
//! page has shown, and that leaves everything else as it is: TTLs, the lease and the other bytes.

use serde::Deserialize;
use serde_json::{Value, json};

use super::Session;
use super::bytes::{Bytes, Key};
use crate::console::error::Error;
use crate::console::reply::{Reply, STRING_BYTES_MAX};

/// The commands that begin and end a transaction. Without one of them, a failed edit could leave
/// the connection in the middle of it.
pub const TRANSACTION: [&[&[u8]]; 4] = [&[b"MULTI"], &[b"EXEC"], &[b"DISCARD"], &[b"UNWATCH"]];

#[derive(Deserialize)]
pub struct Edit {
    key: Key,
    /// 0 if the key must not exist.
    version: u64,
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
    /// Sets or removes the TTL.
    Expire {
        ms: Option<std::num::NonZeroU64>,
    },
    Delete,
}

type Command = Vec<Vec<u8>>;

fn command(words: &[&[u8]]) -> Command {
    words.iter().map(|word| word.to_vec()).collect()
}

fn decimal(number: &impl ToString) -> Vec<u8> {
    number.to_string().into_bytes()
}

impl Session {
    /// Applies a change.
    pub(super) fn edit(&mut self, edit: &Edit) -> Result<Value, Error> {
        if !TRANSACTION.iter().all(|command| self.permits(command)) {
            let message = "NOPERM an edit is a transaction; give this user +@transaction";
            return Err(Error::Forbidden(message.into()));
        }
        self.node.call(&[b"WATCH", &edit.key])?;
        // MULTI has its own round trip: if it failed, the commands would run unconditionally.
        let commands = self.prepare(edit).and_then(|it| self.node.call(&[b"MULTI"]).map(|_| it));
        let commands = self.undo_on_error(commands, b"UNWATCH")?;
        let queued = commands.iter().try_for_each(|command| {
            self.node.call(&Vec::from_iter(command.iter().map(Vec::as_slice))).map(drop)
        });
        self.undo_on_error(queued, b"DISCARD")?;
        let Reply::Array(replies) = self.node.call(&[b"EXEC"])? else {
            return Err(Error::Conflict);
        };
        let replies = replies.into_iter().map(Reply::ok).collect::<Result<Vec<_>, _>>()?;
        let adds = matches!(
            edit.change,
            Change::AddField { .. } | Change::AddMember { .. } | Change::AddScore { .. }
        );
        if adds && replies == [Reply::Integer(0)] {
            return Err(Error::Reply("this field or member already exists".into()));
        }
        Ok(json!({}))
    }

    fn undo_on_error<T>(&mut self, result: Result<T, Error>, undo: &[u8]) -> Result<T, Error> {
        if result.as_ref().is_err_and(|error| *error != Error::Disconnected) {
            self.node.call(&[undo])?;
        }
        result
    }

    /// Checks the version of the watched key, and returns the commands of the transaction.
    fn prepare(&mut self, edit: &Edit) -> Result<Vec<Command>, Error> {
        let key = &*edit.key;
        if self.node.call(&[b"VERSION", key])?.number() != Some(edit.version) {
            return Err(Error::Conflict);
        }
        let mut commands = vec![match &edit.change {
            Change::SetString { value, range: None } => command(&[b"SET", key, value, b"KEEPTTL"]),
            Change::SetString { value, range: Some(range) } => {
                command(&[b"SET", key, &self.splice(key, *range, value)?, b"KEEPTTL"])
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
                if !self.node.call(&[b"ARSCAN", key, name, name])?.elements().is_empty() =>
            {
                return Err(Error::Reply("this index already has a value".into()));
            }
            Change::AddSlot { name, value } | Change::SetSlot { name, value } => {
                command(&[b"ARSET", key, name, value])
            }
            Change::RemoveSlot { name } => command(&[b"ARDEL", key, name]),
            Change::AddEntry { name, value } => command(&[b"XADD", key, b"*", name, value]),
            Change::RemoveEntry { name } => command(&[b"XDEL", key, name]),
            Change::Expire { ms: Some(ms) } => command(&[b"PEXPIRE", key, &decimal(ms)]),
            Change::Expire { ms: None } => command(&[b"PERSIST", key]),
            Change::Delete => command(&[b"DEL", key]),
        }];
        if matches!(edit.change, Change::SetString { .. } | Change::Expire { .. }) {
            commands.extend(self.reattach(key)?);
        }
        Ok(commands)
    }

    /// Returns a string with `value` in place of a range. The watch detects a change meanwhile.
    fn splice(&mut self, key: &[u8], range: [usize; 2], value: &[u8]) -> Result<Vec<u8>, Error> {
        let mut whole = Vec::new();
        loop {
            let [first, last] = [0, STRING_BYTES_MAX - 1].map(|at| decimal(&(whole.len() + at)));
            let part = self.node.call(&[b"GETRANGE", key, &first, &last])?;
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
        let length = self.node.call(&[b"LLEN", key])?.number().unwrap_or_default();
        let direction: &[u8] = if index < length / 2 { b"1" } else { b"-1" };
        let mark = rand::random::<[u8; 16]>();
        let lset = command(&[b"LSET", key, &decimal(&index), &mark]);
        Ok(vec![lset, command(&[b"LREM", key, direction, &mark])])
    }

    /// Writing a key detaches it from its lease, unless it is a lock. Returns the command that
    /// attaches it again.
    fn reattach(&mut self, key: &[u8]) -> Result<Option<Command>, Error> {
        let lease = self.node.call(&[b"LEASE", b"OF", key])?;
        let Some(id) = lease.at(0).number().filter(|_| lease.at(1).number() == Some(0)) else {
            return Ok(None);
        };
        // A transaction continues after an error, so the permission must be checked before it.
        self.node.call(&[b"LEASE", b"INFO", &decimal(&id)]).map_err(|error| match error {
            Error::Reply(cause) if cause.starts_with("NOPERM") => Error::Forbidden(format!(
                "the change would detach the key from lease {id}: {cause}"
            )),
            error => error,
        })?;
        Ok(Some(command(&[b"LEASE", b"ATTACH", &decimal(&id), key])))
    }
}
