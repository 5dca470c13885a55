//! A connection's subscriptions to channels and patterns.

use std::collections::BTreeSet;

/// The kind of a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SubscriptionKind {
    /// By the name of a channel.
    Channel,
    /// By a pattern of such names.
    Pattern,
    /// By the name of a Redis Cluster shard channel. These have their own namespace.
    ShardChannel,
}

impl SubscriptionKind {
    /// Returns the bytes that a subscription counts against the node's limit. Patterns weigh more,
    /// because every message is matched against them.
    #[must_use]
    pub fn weight(self, name: &[u8]) -> usize {
        match self {
            SubscriptionKind::Channel | SubscriptionKind::ShardChannel => 128 + name.len(),
            SubscriptionKind::Pattern => (8 << 10) + name.len(),
        }
    }
}

/// The names and patterns of one connection.
#[derive(Debug, Default)]
pub(crate) struct Subscriptions {
    channels: BTreeSet<Box<[u8]>>,
    patterns: BTreeSet<Box<[u8]>>,
    shard_channels: BTreeSet<Box<[u8]>>,
}

impl Subscriptions {
    pub(crate) fn of(&self, kind: SubscriptionKind) -> &BTreeSet<Box<[u8]>> {
        match kind {
            SubscriptionKind::Channel => &self.channels,
            SubscriptionKind::Pattern => &self.patterns,
            SubscriptionKind::ShardChannel => &self.shard_channels,
        }
    }

    fn of_mut(&mut self, kind: SubscriptionKind) -> &mut BTreeSet<Box<[u8]>> {
        match kind {
            SubscriptionKind::Channel => &mut self.channels,
            SubscriptionKind::Pattern => &mut self.patterns,
            SubscriptionKind::ShardChannel => &mut self.shard_channels,
        }
    }

    /// False when it was there.
    pub(crate) fn add(&mut self, kind: SubscriptionKind, name: &[u8]) -> bool {
        self.of_mut(kind).insert(name.into())
    }

    /// False when it was not there.
    pub(crate) fn remove(&mut self, kind: SubscriptionKind, name: &[u8]) -> bool {
        self.of_mut(kind).remove(name)
    }

    /// Returns the count in Redis's (un)subscribe replies, which counts shard channels separately.
    pub(crate) fn count(&self, kind: SubscriptionKind) -> usize {
        match kind {
            SubscriptionKind::ShardChannel => self.shard_channels.len(),
            SubscriptionKind::Channel | SubscriptionKind::Pattern => {
                self.channels.len() + self.patterns.len()
            }
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.count(SubscriptionKind::Channel) + self.shard_channels.len() == 0
    }
}
