//! The consumer groups of a stream, their consumers and their pending entries.

use serde::Deserialize;
use serde_json::{Value, json};

use super::Session;
use super::bytes::{Bytes, Key, encode};
use crate::error::Error;
use crate::reply::Reply;

/// The most groups or consumers in a response. `XINFO` has no pages.
const ROWS_MAX: usize = 1000;

/// The size of a page of pending entries.
const PENDING_MAX: usize = 100;

#[derive(Deserialize)]
pub struct Stream {
    key: Key,
}

#[derive(Deserialize)]
pub struct ConsumerGroup {
    key: Key,
    name: Bytes,
    /// Selects the pending entries of one consumer.
    consumer: Option<Bytes>,
    /// The id of the last pending entry that the page has.
    after: Option<String>,
}

fn table(reply: &Reply, row: impl Fn(&Reply) -> Value) -> Value {
    let rows = Vec::from_iter(reply.elements().iter().take(ROWS_MAX).map(row));
    json!({ "rows": rows, "more": reply.elements().len() > ROWS_MAX })
}

impl Session {
    pub(super) fn stream_groups(&mut self, stream: &Stream) -> Result<Value, Error> {
        self.store.enter_owner(&stream.key)?;
        let reply = self.store.call(&[b"XINFO", b"GROUPS", &stream.key])?;
        Ok(table(&reply, |group| {
            json!({
                "name": encode(group.field("name").bytes()),
                "consumers": group.field("consumers").number(),
                "pending": group.field("pending").number(),
                "last_id": group.field("last-delivered-id").text(),
                "lag": group.field("lag").number(),
            })
        }))
    }

    pub(super) fn stream_consumers(&mut self, group: &ConsumerGroup) -> Result<Value, Error> {
        self.store.enter_owner(&group.key)?;
        let reply = self.store.call(&[b"XINFO", b"CONSUMERS", &group.key, &group.name])?;
        Ok(table(&reply, |consumer| {
            json!({
                "name": encode(consumer.field("name").bytes()),
                "pending": consumer.field("pending").number(),
                "idle_ms": consumer.field("idle").number(),
            })
        }))
    }

    /// Returns the next pending entries, and the position unless they are all.
    pub(super) fn stream_pending(&mut self, group: &ConsumerGroup) -> Result<Value, Error> {
        self.store.enter_owner(&group.key)?;
        let start = group.after.as_ref().map_or("-".into(), |id| format!("({id}"));
        let count = (PENDING_MAX + 1).to_string();
        let mut command: Vec<&[u8]> =
            vec![b"XPENDING", &group.key, &group.name, start.as_bytes(), b"+", count.as_bytes()];
        command.extend(group.consumer.as_deref());
        let reply = self.store.call(&command)?;
        let rows = reply.elements().iter().take(PENDING_MAX).map(|entry| {
            json!({
                "id": entry.at(0).text(),
                "consumer": encode(entry.at(1).bytes()),
                "idle_ms": entry.at(2).number(),
                "deliveries": entry.at(3).number(),
            })
        });
        let has_more = reply.elements().len() > PENDING_MAX;
        let after = has_more.then(|| reply.at(PENDING_MAX - 1).at(0).text());
        Ok(json!({ "rows": Vec::from_iter(rows), "after": after }))
    }
}
