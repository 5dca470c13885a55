//! Turns the events of the history into the responses to a watch.

use kvorum_core::{Node, Refusal};
use kvorum_protocol::shards::{Handover, Message as _, hash_slot};
use kvorum_protocol::{Event, KeyChange, LogIndex, Response, What};
use kvorum_state::history::Notification;

use crate::watch::Listeners;
use crate::watch::index::Target;

/// An event from the history.
#[derive(Clone, Copy, Debug)]
pub(super) struct Change<'a> {
    /// The event. For a collection that was written, its value is the name of the type.
    pub(super) event: Event<'a>,
    /// Whether the key is a collection, which only some watches report.
    pub(super) is_collection: bool,
}

impl<'a> Change<'a> {
    /// Returns the change that a notification describes, if any.
    #[inline]
    pub(super) fn of(notification: &Notification<'a>) -> Option<Change<'a>> {
        match *notification {
            Notification::Event(event) => Some(Change { event, is_collection: false }),
            Notification::Collection(mut event, kind) => {
                if let What::Set { value, .. } = &mut event.what {
                    *value = kind.name().as_bytes();
                }
                Some(Change { event, is_collection: true })
            }
            Notification::Skipped { .. }
            | Notification::Named { .. }
            | Notification::Published { .. }
            | Notification::Handover(_) => None,
        }
    }

    /// Sends the change to the watch `tag`. `is_last` marks the watch's last change of the entry.
    pub(super) fn send(
        &self,
        connection: u64,
        tag: u32,
        is_last: bool,
        listeners: &mut impl Listeners,
    ) {
        let change = KeyChange::new(&self.event, is_last).expect("the event has a key");
        if self.is_collection && matches!(self.event.what, What::Set { .. }) {
            listeners.report_collection(connection, tag, &change);
        } else {
            listeners.answer(connection, tag, &Response::Changed(change));
        }
    }
}

const PREFIX_IS_SPLIT: &str = "SHARDED the watch has ended, because keys with its prefix may now \
                               be in another group; use `kvorum watch` or the Rust client";

/// An entry that gives slots to another group, or takes them from it.
#[derive(Clone, Copy)]
pub(super) struct Marker<'a> {
    /// The index of the entry.
    pub(super) version: LogIndex,
    /// The encoded [`Handover`].
    pub(super) encoded: &'a [u8],
}

impl Marker<'_> {
    /// Passes the entry to a watch that has received the events up to `delivered`. Returns whether
    /// the watch has ended.
    pub(super) fn send(
        &self,
        connection: u64,
        tag: u32,
        target: &Target,
        delivered: LogIndex,
        node: &Node,
        listeners: &mut impl Listeners,
    ) -> bool {
        let Marker { version, encoded } = *self;
        if listeners.is_aware(connection) {
            let mut reply = Vec::new();
            kvorum_protocol::resp::encode_bulk(&mut reply, encoded);
            listeners.answer(connection, tag, &Response::Reply { version, reply: &reply });
            return false;
        }
        let mut refusal = Refusal::Sharded(PREFIX_IS_SPLIT);
        if target.is_whole_key {
            let handover = Handover::decode(encoded).expect("the state machine has encoded it");
            let slot = hash_slot(&target.prefix);
            if !handover.order.slots.contains(slot) {
                return false;
            }
            if node.store().slots.record().is_some_and(|it| it.map.own == handover.order.target) {
                // A client that has followed `MOVED` has seen all events of the source.
                let has_gap = delivered.next().0 < handover.index;
                if has_gap {
                    listeners.answer(connection, tag, &Response::Behind { from: version });
                }
                return has_gap;
            }
            refusal = Refusal::Moved { slot };
        }
        let version = LogIndex(version.0.saturating_sub(1));
        listeners.answer(connection, tag, &Response::Progress { version });
        listeners.refuse(connection, tag, refusal, node);
        true
    }
}
