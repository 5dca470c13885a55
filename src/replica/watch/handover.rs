//! The effect of a slot move on a watch.

use kvorum_protocol::shards::{Handover, Message as _, hash_slot};
use kvorum_protocol::{LogIndex, Response};

use super::{Listeners, Target};
use kvorum_core::{Node, Refusal};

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
        (connection, tag): (u64, u32),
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
            if node.store().record().is_some_and(|it| it.map.own == handover.order.target) {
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
