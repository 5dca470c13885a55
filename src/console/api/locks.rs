//! The lists of locks and leases.

use std::time::Instant;

use serde::Deserialize;
use serde_json::{Value, json};

use super::Session;
use super::bytes::{Key, encode};
use super::groups::Page;
use super::scan::SLICE;
use crate::error::Error;
use crate::reply::Reply;

/// A response includes no further prefix once it has this many locks.
const LOCKS_SOFT: usize = 32;

#[derive(Deserialize)]
pub struct Locks {
    after: Option<Key>,
}

#[derive(Deserialize)]
pub struct Leases {
    after: Option<u64>,
}

fn lease(map: &Reply) -> Value {
    if *map == Reply::Null {
        return Value::Null;
    }
    let keys = map.field("some-keys").elements().iter();
    let keys =
        keys.map(|it| json!({ "database": it.at(0).number(), "name": encode(it.at(1).bytes()) }));
    json!({
        "id": map.field("id").number(),
        "user": map.field("user").text(),
        "ttl_ms": map.field("ttl-ms").number(),
        "left_ms": map.field("left-ms").number(),
        "token": map.field("token").number(),
        "keys": map.field("keys").number(),
        "some_keys": Vec::from_iter(keys),
        "value": encode(map.field("value").bytes()),
    })
}

fn lock(map: &Reply) -> Value {
    json!({
        "name": encode(map.field("key").bytes()),
        "holder": lease(map.field("holder")),
        "waiting": map.field("waiting").number(),
        "waiters": Vec::from_iter(map.field("waiters").elements().iter().map(lease)),
    })
}

impl Session {
    /// Returns the next locks whose keys the user may list, and the position unless they are all.
    pub(super) fn locks(&mut self, request: Locks) -> Result<Value, Error> {
        let (mut prefixes, mut locks) = (self.prefixes(b"LOCKS"), Vec::new());
        if prefixes.is_empty() {
            // Let the node name the missing permission.
            prefixes.push(Vec::new());
        }
        for (number, prefix) in prefixes.iter().enumerate() {
            let mut command = vec![&b"LOCKS"[..], prefix];
            command.extend(request.after.iter().flat_map(|after| [&b"AFTER"[..], after]));
            let Page { rows, has_more } = Page::merge(self.each_group(|session, _| {
                let reply = session.store.call(&command)?;
                let rows = reply.at(1).elements().iter();
                let rows = rows.map(|map| (map.field("key").bytes().to_vec(), lock(map)));
                Ok(Page { rows: rows.collect(), has_more: reply.at(0).number() == Some(1) })
            })?);
            locks.extend(rows.into_iter().map(|(_, lock)| lock));
            if has_more || locks.len() >= LOCKS_SOFT && number + 1 < prefixes.len() {
                let after = locks.last().map(|last| last["name"].clone());
                return Ok(json!({ "rows": locks, "after": after }));
            }
        }
        Ok(json!({ "rows": locks, "after": null }))
    }

    /// Returns the next leases that the user may inspect, and the position unless they are all.
    pub(super) fn leases(&mut self, request: &Leases) -> Result<Value, Error> {
        let (mut after, deadline) = (request.after, Instant::now() + SLICE);
        loop {
            let start = after.unwrap_or_default().to_string();
            let reply = self.store.call(&[b"LEASE", b"LIST", b"AFTER", start.as_bytes()])?;
            after = reply.at(0).number().filter(|id| *id > 0);
            let leases = Vec::from_iter(reply.at(1).elements().iter().map(lease));
            if !leases.is_empty() || after.is_none() || Instant::now() >= deadline {
                return Ok(json!({ "rows": leases, "after": after }));
            }
        }
    }
}
