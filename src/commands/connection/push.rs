//! Push messages: pub/sub and client-side cache invalidation.

use kvorum_protocol::resp::{Reply, Version};

use super::subscriptions::SubscriptionKind;
use super::{ConnectionState, Mode};

/// The channel on which RESP2 clients receive invalidations.
const INVALIDATE: &[u8] = b"__redis__:invalidate";

/// A push message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Push<'a> {
    /// A message of a channel.
    Message {
        /// The channel.
        channel: &'a [u8],
        /// The payload.
        message: &'a [u8],
    },
    /// A message for a pattern subscription.
    PatternMessage {
        /// The pattern.
        pattern: &'a [u8],
        /// The channel.
        channel: &'a [u8],
        /// The payload.
        message: &'a [u8],
    },
    /// A message of a shard channel.
    ShardMessage {
        /// The channel.
        channel: &'a [u8],
        /// The payload.
        message: &'a [u8],
    },
    /// Ends the subscription to a shard channel whose slot has gone to another group.
    ShardMoved {
        /// The channel.
        channel: &'a [u8],
    },
    /// Invalidates keys in the client's cache.
    Invalid {
        /// The keys; `None`: all of them.
        keys: Option<&'a [&'a [u8]]>,
        /// Whether another connection redirected its invalidations to this one.
        is_redirected: bool,
    },
    /// The redirect target with this connection id has closed.
    NobodyThere(u64),
}

impl ConnectionState {
    /// Appends a push message, or nothing if the connection cannot receive it in RESP2. A Sentinel
    /// port sends only Sentinel's events.
    pub fn push(&self, push: &Push<'_>, out: &mut Vec<u8>) {
        let mut reply = Reply::new(out, self.version());
        match *push {
            Push::Message { channel, .. } | Push::PatternMessage { channel, .. }
                if self.mode() == Mode::Sentinel && !is_event(channel) => {}
            Push::Message { channel, message } => put(&mut reply, &[b"message", channel, message]),
            Push::PatternMessage { pattern, channel, message } => {
                put(&mut reply, &[b"pmessage", pattern, channel, message]);
            }
            Push::ShardMessage { channel, message } => {
                put(&mut reply, &[b"smessage", channel, message]);
            }
            Push::ShardMoved { channel } => {
                reply.push(3);
                reply.bulk(b"sunsubscribe");
                reply.bulk(channel);
                reply.unsigned(self.subscription_count(SubscriptionKind::ShardChannel) as u64);
            }
            Push::Invalid { keys, is_redirected } => {
                if self.version() == Version::Resp3 {
                    reply.push(2);
                    reply.bulk(b"invalidate");
                } else if is_redirected && self.is_subscribed() {
                    reply.push(3);
                    reply.bulk(b"message");
                    reply.bulk(INVALIDATE);
                } else {
                    return;
                }
                match keys {
                    Some(keys) => {
                        reply.array(keys.len());
                        keys.iter().for_each(|key| reply.bulk(key));
                    }
                    None => reply.null(),
                }
            }
            Push::NobodyThere(number) => {
                if self.version() == Version::Resp3 {
                    reply.push(2);
                    reply.bulk(b"tracking-redir-broken");
                    reply.unsigned(number);
                }
            }
        }
    }
}

fn put(reply: &mut Reply<'_>, words: &[&[u8]]) {
    reply.push(words.len());
    words.iter().for_each(|word| reply.bulk(word));
}

/// The channel that announces a new master.
pub const SWITCH_MASTER: &str = "+switch-master";

/// The channel that announces a replica of the new master.
pub const NEW_REPLICA: &str = "+slave";

/// The channel that announces an unreachable replica.
pub const REPLICA_DOWN: &str = "+sdown";

/// The channel that announces a replica that is reachable again.
pub const REPLICA_UP: &str = "-sdown";

/// Whether a channel is one of Sentinel's events.
pub(crate) fn is_event(channel: &[u8]) -> bool {
    [SWITCH_MASTER, NEW_REPLICA, REPLICA_DOWN, REPLICA_UP].map(str::as_bytes).contains(&channel)
}
