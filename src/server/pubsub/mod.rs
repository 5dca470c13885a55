//! Notifies clients of changes: watches, pub/sub and client-side caching.
//!
//! [Watchers](kvorum_replica::watch) receive their events once per turn, after everything is
//! applied.
//!
//! Pub/sub `subscribers` and `trackers` (client-side caching, by key or by prefix) are
//! notified earlier, before the replies to the applied entries. So by the time a write is answered,
//! its invalidations are queued for all clients of the same node.

mod subscribers;
mod trackers;
mod tracking_table;

use kvorum_commands::acl::User;
use kvorum_commands::{ConnectionState, Push};
use kvorum_core::{Instant, Node};
use kvorum_protocol::shards::{Handover, Message as _, SlotSet};
use kvorum_protocol::{Event, What};
use kvorum_state::history::{Notification, Position, Step};

use self::subscribers::Subscribers;
use self::trackers::Trackers;
use crate::output::Fanout;

/// The connections that receive pub/sub messages and invalidations.
pub trait Recipients {
    /// Sends a push that a RESP client must not miss. Closes the client if its buffer is full.
    fn push(&mut self, id: u64, push: &Push<'_>);

    /// Like [`push`](Recipients::push), for a message that several subscribers share.
    fn push_shared(&mut self, id: u64, push: &Push<'_>, fanout: &mut Fanout<'_>);

    /// Whether a connection exists and is not closing.
    fn is_open(&mut self, id: u64) -> bool;

    /// Whether a connection's user is unrestricted, or has rules that pass `test`.
    fn passes(&mut self, id: u64, test: impl FnOnce(&User) -> bool) -> bool;

    /// Returns the state of a RESP connection, unless it is gone.
    fn state(&mut self, id: u64) -> Option<&ConnectionState>;

    /// Schedules a connection to be closed.
    fn disconnect(&mut self, id: u64, reason: &'static str);
}

/// Returns the slots of an encoded handover, if this group is its source.
fn given_slots(handover: &[u8], node: &Node) -> Option<SlotSet> {
    let order = Handover::decode(handover).ok()?.order;
    (order.source == node.store().slots.record()?.map.own).then_some(order.slots)
}

/// All subscribers and tracking clients.
#[derive(Default)]
pub struct PubSub {
    /// History position already sent to subscribers and tracking clients, which are notified before
    /// replies. `None` without any.
    position: Option<Position>,
    /// Pub/sub subscribers.
    pub subscribers: Subscribers,
    /// Clients with client-side caching.
    pub trackers: Trackers,
}

impl PubSub {
    /// Whether there are no subscribers or tracking clients.
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.position.is_none()
    }

    /// Prepares for a new subscriber or tracking client, which sees entries applied from now on.
    pub fn hold_history(&mut self, node: &mut Node) {
        let position = self.position.get_or_insert_with(|| node.replicated().here());
        node.clients().hold_history(Some(position));
    }

    /// Notifies subscribers and tracking clients of the entries applied since the last call. They
    /// cannot lag: a client that does not read is closed.
    pub fn notify_before_replies(
        &mut self,
        node: &mut Node,
        tracked_keys_max: usize,
        sender: &mut impl Recipients,
    ) {
        let is_needed = !self.subscribers.is_empty() || !self.trackers.is_empty();
        let Some(mut position) = self.position.take().filter(|_| is_needed) else {
            return node.clients().hold_history(None);
        };
        let PubSub { subscribers, trackers, .. } = self;
        let notices = node.replicated().notices();
        loop {
            let step = node.state().read_history_keys(&mut position, node.applied(), |item| {
                subscribers.on_event(item, notices, sender);
                if let Notification::Event(event) | Notification::Collection(event, _) = item {
                    trackers.on_event(event, node, sender);
                } else if let Notification::Skipped { version, database, key } = *item {
                    // An invalidation needs no value.
                    let what = What::Set { key, value: &[] };
                    trackers.on_event(&Event { version, database, what }, node, sender);
                } else if let Notification::Handover(handover) = item
                    && let Some(slots) = given_slots(handover, node)
                {
                    subscribers.on_moved(&slots, sender);
                    // The new owner does not track the clients that have cached the keys.
                    trackers.on_gap(sender);
                }
            });
            match step {
                Step::Entry => {}
                Step::End => break,
                Step::Lost => {
                    subscribers.on_gap(sender);
                    trackers.on_gap(sender);
                    position = node.replicated().here();
                }
            }
        }
        trackers.send_broadcasts(sender);
        trackers.evict(tracked_keys_max, sender);
        node.clients().hold_history(Some(&position));
        self.position = Some(position);
    }

    /// Returns the next timer deadline.
    #[inline]
    pub fn deadline(&self) -> Instant {
        self.subscribers.presence.deadline()
    }

    /// Removes a closed connection's subscriptions and tracking.
    #[inline]
    pub fn remove(&mut self, connection: u64) {
        if !self.is_idle() {
            self.subscribers.remove_all(connection);
            self.trackers.disable(connection);
        }
    }
}
