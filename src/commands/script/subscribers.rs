//! The record from which `PUBLISH` in a script takes its count.
//!
//! A script must have the same result on all nodes, but subscribers are not part of the state. So
//! the leader logs their counts before a script, whenever they have changed. Beyond
//! [`SUBSCRIBERS_BYTES_MAX`], it logs only an upper bound: scripts stop publishing at a count of 0.
//!
//! The record is a sequence of rows: a tag (`u8`), a count (`u32`), the length of a name (`u16`),
//! and the name: a pattern, or the XXH3 of a channel (`u64`). The numbers are little-endian.

use kvorum_protocol::limits::SETTINGS;
use kvorum_protocol::resp::Reply;
use xxhash_rust::xxh3::xxh3_64;

use crate::admin::records::{Record, SUBSCRIBERS_BYTES_MAX};
use crate::command_error::CommandError;
use crate::data::collection::charge;
use crate::keyspace::Keyspace;
use crate::{SubscriptionKind, matches};

const CHANNEL: u8 = 0;
const PATTERN: u8 = 1;
const SHARD_CHANNEL: u8 = 2;
const BOUND: u8 = 3;

/// Encodes the kind, the name and the count of each subscription. `bound` is at least the number of
/// receivers of any message.
pub fn encode_subscribers<'a>(
    rows: impl Iterator<Item = (SubscriptionKind, &'a [u8], u64)>,
    bound: u64,
) -> Vec<u8> {
    let mut record = Vec::new();
    let put = |record: &mut Vec<u8>, tag, name: &[u8], count: u64| {
        record.push(tag);
        record.extend(u32::try_from(count).unwrap_or(u32::MAX).to_le_bytes());
        record.extend(u16::try_from(name.len()).unwrap_or(u16::MAX).to_le_bytes());
        record.extend(name);
    };
    for (kind, name, count) in rows {
        let tag = match kind {
            SubscriptionKind::Channel => CHANNEL,
            SubscriptionKind::Pattern => PATTERN,
            SubscriptionKind::ShardChannel => SHARD_CHANNEL,
        };
        let hash = xxh3_64(name).to_le_bytes();
        put(&mut record, tag, if tag == PATTERN { name } else { &hash }, count);
        if record.len() > SUBSCRIBERS_BYTES_MAX {
            record.clear();
            put(&mut record, BOUND, b"", bound);
            break;
        }
    }
    record
}

/// Returns the recorded number of receivers of a message, and charges the script for the search.
pub(crate) fn receivers(
    keys: &dyn Keyspace,
    channel: &[u8],
    is_sharded: bool,
    reply: &mut Reply<'_>,
) -> Result<i64, CommandError<'static>> {
    let settings = keys.of(SETTINGS);
    let found = settings.find(Record::Subscribers.to_string().as_bytes());
    let (mut rest, mut total) = (found.and_then(|it| it.value.as_string()).unwrap_or(b""), 0);
    charge(reply, 0, rest.len() + channel.len())?;
    let hash = xxh3_64(channel).to_le_bytes();
    while let Some((&[tag, a, b, c, d, low, high], after)) = rest.split_first_chunk()
        && let Some((name, after)) = after.split_at_checked(u16::from_le_bytes([low, high]).into())
    {
        let is_counted = match tag {
            CHANNEL | SHARD_CHANNEL => is_sharded == (tag == SHARD_CHANNEL) && name == hash,
            PATTERN => {
                charge(reply, 0, name.len() * channel.len())?;
                !is_sharded && matches(name, channel)
            }
            _ => true,
        };
        total += if is_counted { i64::from(u32::from_le_bytes([a, b, c, d])) } else { 0 };
        rest = after;
    }
    Ok(total)
}
