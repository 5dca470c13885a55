//! Finds the last time at which no member had a subscriber for the messages of other groups.

use std::collections::BTreeMap;

use kvorum_commands::SubscriptionKind::{Channel, Pattern};
use kvorum_core::{Instant, Node};
use kvorum_protocol::NodeId;

use super::{Presence, SILENT_ELECTION_TIMEOUTS};

/// For each other member, the time up to which this node knows its confirmed subscribers.
#[derive(Debug, Default)]
pub(super) struct KnownUntil(BTreeMap<NodeId, Instant>);

impl Presence {
    /// Returns that time, or `None` if a member has such a subscriber.
    pub fn empty_at(&mut self, now: Instant, node: &Node) -> Option<Instant> {
        let (own, timeout) = (node.config().id, node.config().election_timeout);
        let mut empty_at = now;
        for member in node.members().members().iter().filter(|member| member.id != own) {
            let until = self.known_until.0.entry(member.id).or_insert(now);
            // A member confirms a subscriber once its round has ended, at worst by a timeout.
            let progress = node.raft().progress().find(|it| it.id == member.id);
            *until =
                progress.and_then(|it| it.heard_at).map_or(*until, |at| at.after(timeout).min(now));
            // A member that stays cut off closes its subscribers. Only the leader has contact with
            // all members, so a follower also ends here, and relies on the rounds alone.
            if now.since(*until) < (SILENT_ELECTION_TIMEOUTS + 2) * timeout {
                empty_at = empty_at.min(*until);
            }
        }
        let has_none = |kind| self.names(kind, true).next().is_none();
        (has_none(Channel) && has_none(Pattern)).then_some(empty_at)
    }
}
