//! Pub/sub subscribers, which receive published messages and keyspace notifications.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use kvorum_commands::acl::User;
use kvorum_commands::{Mode, Push, SubscriptionKind, Workaround, matches};
use kvorum_protocol::limits::SUBSCRIPTION_BYTES_MAX;
use kvorum_protocol::shards::{SlotSet, hash_slot};
use kvorum_protocol::{Class, Event, Notices, What};
use kvorum_state::history::Notification;

use super::Recipients;
use crate::discovery;
use crate::output::{Fanout, OpenBuffers};
use crate::presence::Presence;

/// The subscribers by channel name or pattern.
type Listeners = HashMap<Arc<[u8]>, Audience>;

/// The subscribers of one channel or pattern.
#[derive(Default)]
struct Audience {
    /// Their connections; never empty.
    ids: Vec<u64>,
    buffers: OpenBuffers,
}

impl Audience {
    fn send(&self, push: &Push<'_>, sender: &mut impl Recipients) {
        let mut fanout = Fanout::new(&self.buffers);
        self.ids.iter().for_each(|id| sender.push_shared(*id, push, &mut fanout));
    }

    /// Like [`send`](Audience::send), but omits the restricted users that fail `test`.
    fn send_if(&self, push: &Push<'_>, test: impl Fn(&User) -> bool, sender: &mut impl Recipients) {
        let mut fanout = Fanout::new(&self.buffers);
        for id in &self.ids {
            if sender.passes(*id, &test) {
                sender.push_shared(*id, push, &mut fanout);
            }
        }
    }
}

/// One connection's subscriptions.
type Names = HashSet<(SubscriptionKind, Arc<[u8]>)>;

/// All pub/sub subscriptions.
#[derive(Default)]
pub struct Subscribers {
    channels: Listeners,
    patterns: Listeners,
    shard_channels: Listeners,
    /// The subscriptions by connection.
    connections: HashMap<u64, Names>,
    /// Approximate memory of all subscriptions.
    bytes: usize,
    /// The subscribers on Sentinel ports. They receive no published messages, and are not counted.
    sentinel_clients: HashSet<u64>,
    /// The subscriber counts of all members.
    pub presence: Presence,
}

impl Subscribers {
    /// Whether there are no subscribers.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.connections.is_empty()
    }

    /// Returns the number of channels or patterns with subscribers.
    pub fn count(&self, kind: SubscriptionKind) -> usize {
        self.of(kind).len()
    }

    /// Returns the memory left for subscriptions, in bytes.
    pub fn bytes_left(&self) -> usize {
        SUBSCRIPTION_BYTES_MAX.saturating_sub(self.bytes)
    }

    fn of(&self, kind: SubscriptionKind) -> &Listeners {
        match kind {
            SubscriptionKind::Channel => &self.channels,
            SubscriptionKind::Pattern => &self.patterns,
            SubscriptionKind::ShardChannel => &self.shard_channels,
        }
    }

    fn of_mut(&mut self, kind: SubscriptionKind) -> &mut Listeners {
        match kind {
            SubscriptionKind::Channel => &mut self.channels,
            SubscriptionKind::Pattern => &mut self.patterns,
            SubscriptionKind::ShardChannel => &mut self.shard_channels,
        }
    }

    /// Adds a subscription that the connection does not have yet.
    pub fn add(&mut self, id: u64, mode: Mode, kind: SubscriptionKind, name: Box<[u8]>) {
        let listeners = self.of_mut(kind);
        let name = match listeners.get_key_value(&*name) {
            Some((name, _)) => Arc::clone(name),
            None => name.into(),
        };
        listeners.entry(Arc::clone(&name)).or_default().ids.push(id);
        self.bytes += kind.weight(&name);
        if mode == Mode::Sentinel {
            self.sentinel_clients.insert(id);
        } else {
            self.presence.count_subscriber(kind, &name, true);
        }
        let is_new = self.connections.entry(id).or_default().insert((kind, name));
        assert!(is_new, "the frontend filters duplicate subscriptions");
    }

    /// Removes a subscription, if it exists.
    pub fn remove(&mut self, id: u64, kind: SubscriptionKind, name: Box<[u8]>) {
        let Some(names) = self.connections.get_mut(&id) else { return };
        let key = (kind, name.into());
        let was_subscribed = names.remove(&key);
        let was_last = names.is_empty();
        if was_subscribed {
            self.remove_name(id, kind, &key.1);
        }
        if was_last {
            self.remove_all(id);
        }
    }

    fn remove_name(&mut self, id: u64, kind: SubscriptionKind, name: &Arc<[u8]>) {
        self.bytes -= kind.weight(name);
        if !self.sentinel_clients.contains(&id) {
            self.presence.count_subscriber(kind, name, false);
        }
        let listeners = self.of_mut(kind);
        let ids = &mut listeners.get_mut(name).expect("the name has subscribers").ids;
        ids.swap_remove(ids.iter().position(|other| *other == id).expect("it is subscribed"));
        if ids.is_empty() {
            listeners.remove(name);
        }
    }

    /// Removes all subscriptions of a connection.
    pub fn remove_all(&mut self, id: u64) {
        for (kind, name) in self.connections.remove(&id).into_iter().flatten() {
            self.remove_name(id, kind, &name);
        }
        self.sentinel_clients.remove(&id);
    }

    /// Delivers a published message or a keyspace notification from the history.
    #[inline]
    pub fn on_event(
        &self,
        item: &Notification<'_>,
        notices: Notices,
        sender: &mut impl Recipients,
    ) {
        match *item {
            Notification::Published { channel, message, is_sharded: false } => {
                if let Some(recipients) = self.channels.get(channel) {
                    recipients.send(&Push::Message { channel, message }, sender);
                }
                self.send_to_patterns(channel, message, |_| true, sender);
            }
            Notification::Published { channel, message, is_sharded: true } => {
                if let Some(recipients) = self.shard_channels.get(channel) {
                    recipients.send(&Push::ShardMessage { channel, message }, sender);
                }
            }
            Notification::Skipped { .. } | Notification::Handover(_) => {}
            Notification::Named { database, key, name } => {
                self.notify(database, key, name, notices, sender)
            }
            Notification::Event(Event { database, what, .. })
            | Notification::Collection(Event { database, what, .. }, _) => match what {
                What::Expired(key) if notices.have(Class::Expired) => {
                    self.notify(database, key, b"expired", notices, sender);
                }
                What::Evicted(key) if notices.have(Class::Evicted) => {
                    self.notify(database, key, b"evicted", notices, sender);
                }
                What::Expired(_) | What::Evicted(_) => {}
                What::Set { .. } | What::Deleted(_) | What::Replaced => {}
            },
        }
    }

    /// A permitted pattern can match channels that its user may not subscribe to.
    fn send_to_patterns(
        &self,
        channel: &[u8],
        message: &[u8],
        test: impl Fn(&User) -> bool,
        sender: &mut impl Recipients,
    ) {
        let test = |user: &User| user.permits_channel(channel, false) && test(user);
        for (pattern, all) in self.patterns.iter().filter(|(pattern, _)| matches(pattern, channel))
        {
            all.send_if(&Push::PatternMessage { pattern, channel, message }, test, sender);
        }
    }

    /// Delivers one of Sentinel's events. On a client port, the pattern `*` does not match it,
    /// because that subscriber expects the messages of its application.
    pub fn announce(&self, event: &discovery::Event, sender: &mut impl Recipients) {
        let (channel, message) = (event.channel.as_bytes(), event.message.as_bytes());
        let mut send = |recipients: &Audience, push: Push<'_>| {
            let matches_all = matches!(push, Push::PatternMessage { pattern: b"*", .. });
            for id in &recipients.ids {
                let receives = sender.state(*id).is_some_and(|state| match state.mode() {
                    Mode::Sentinel => true,
                    Mode::Standalone => {
                        !matches_all || state.needs(Workaround::EventsMatchAnyPattern)
                    }
                    Mode::Cluster => false,
                });
                if receives {
                    sender.push(*id, &push);
                }
            }
        };
        if let Some(recipients) = self.channels.get(channel) {
            send(recipients, Push::Message { channel, message });
        }
        for (pattern, all) in self.patterns.iter().filter(|(pattern, _)| matches(pattern, channel))
        {
            send(all, Push::PatternMessage { pattern, channel, message });
        }
    }

    /// Publishes a keyspace notification, as Redis does, but only to users that may read the key.
    fn notify(
        &self,
        database: u8,
        key: &[u8],
        name: &[u8],
        notices: Notices,
        sender: &mut impl Recipients,
    ) {
        let may_read = |user: &User| user.may_read(database, key);
        let mut publish = |way: &str, of: &[u8], message: &[u8]| {
            let channel = &[format!("__{way}@{database}__:").as_bytes(), of].concat()[..];
            if let Some(recipients) = self.channels.get(channel) {
                recipients.send_if(&Push::Message { channel, message }, may_read, sender);
            }
            self.send_to_patterns(channel, message, may_read, sender);
        };
        if notices.are_by_key() {
            publish("keyspace", key, name);
        }
        if notices.are_by_event() {
            publish("keyevent", name, key);
        }
    }

    /// Ends the subscriptions to the shard channels of slots that have gone to another group.
    pub fn on_moved(&mut self, slots: &SlotSet, sender: &mut impl Recipients) {
        let moved = self.shard_channels.iter().filter(|(name, _)| slots.contains(hash_slot(name)));
        let moved: Vec<_> = moved.map(|(name, all)| (Arc::clone(name), all.ids.clone())).collect();
        for (channel, ids) in moved {
            for id in ids {
                self.remove(id, SubscriptionKind::ShardChannel, (*channel).into());
                sender.push(id, &Push::ShardMoved { channel: &channel });
            }
        }
    }

    /// Closes all subscribers after messages were lost, so that they notice the gap.
    pub fn on_gap(&self, sender: &mut impl Recipients) {
        self.connections.keys().for_each(|id| {
            sender.disconnect(*id, "this node has missed pub/sub messages for this subscriber");
        });
    }
}
