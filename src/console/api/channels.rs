//! The pub/sub channels that have subscribers.

use serde::Deserialize;
use serde_json::{Value, json};

use super::Session;
use super::bytes::{Bytes, encode_start};
use crate::error::Error;
use crate::reply::Reply;

/// The most channels of each kind in a response.
const ROWS_MAX: usize = 200;

#[derive(Deserialize)]
pub struct Channels {
    /// A glob pattern.
    pattern: Bytes,
}

impl Session {
    pub(super) fn channels(&mut self, request: &Channels) -> Result<Value, Error> {
        let (mut rows, mut has_more) = (Vec::new(), false);
        for (list, count, is_shard) in
            [("CHANNELS", "NUMSUB", false), ("SHARDCHANNELS", "SHARDNUMSUB", true)]
        {
            let reply = self.store.call(&[b"PUBSUB", list.as_bytes(), &request.pattern])?;
            let mut names = Vec::from_iter(reply.elements());
            names.sort_unstable_by_key(|name| name.bytes());
            has_more |= names.len() > ROWS_MAX;
            names.truncate(ROWS_MAX);
            let mut command = vec![b"PUBSUB", count.as_bytes()];
            command.extend(names.iter().copied().map(Reply::bytes));
            let counts = self.store.call(&command)?;
            for (name, pair) in names.into_iter().zip(counts.elements().as_chunks::<2>().0) {
                let (name, subscribers) = (encode_start(name), pair[1].number());
                rows.push(
                    json!({ "name": name, "subscribers": subscribers, "is_shard": is_shard }),
                );
            }
        }
        let patterns = self.store.call(&[b"PUBSUB", b"NUMPAT"])?.number();
        Ok(json!({ "rows": rows, "more": has_more, "patterns": patterns }))
    }
}
