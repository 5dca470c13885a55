//! The server's part of [sharding](kvorum_protocol::shards). The core decides which slots a group
//! serves and which steps it sends. This module adds addresses, connections and clients:
//!
//! - `routing`: the errors that send a client to the owner of a slot;
//! - `links` and `delivery`: the threads that carry steps to other groups;
//! - `verifier`: checks which server responds at the addresses of the other groups;
//! - `pacing`: limits the connection attempts of both;
//! - `secret`: the logins of other groups;
//! - `description`: this group's members and addresses, for the map;
//! - `users`: user changes, which only the root applies;
//! - `leaders`: spreads the leaders over the hosts.

mod delivery;
mod description;
mod leaders;
mod links;
mod pacing;
mod routing;
mod secret;
mod users;
mod verifier;

use std::collections::HashSet;

use kvorum_console::PublishedMap;
use kvorum_core::{Answer, Instant, Node, Output, Refusal, ReplyTo};
use kvorum_protocol::limits::SETTINGS;
use kvorum_protocol::shards::{Move, Record, Verdict};

use crate::discovery::Recorder;

pub use delivery::tls_of;
pub use description::{replication, status};
pub use links::Links;
pub use routing::{Routing, owner_address, refusal_response, refuse_if_superseded};
pub use secret::{CLUSTER_PORT_DELAY, check_login, machine_password, note_denied};
pub use verifier::{Board, Verifier};

use description::Description;
use leaders::Spreading;
use secret::GroupLogins;
use users::UserChanges;

const OVERTAKEN: &str = "SHARDED the keys are divided among several groups, and this request has \
                         reached only one of them; use a cluster client or `kvorum`";

/// The state that the server keeps about its store.
#[derive(Debug, Default)]
pub struct Shards {
    /// The fingerprint of the replicated settings, which include the record, and the generation of
    /// the slots, as of the last refresh.
    seen: (u64, u64),
    /// Whether this node has ever had a record. A node without one skips all work here.
    is_sharded: bool,
    is_split: bool,
    /// The pending requests of unaware clients for the whole keyspace, by connection and tag.
    keyspace_requests: HashSet<(u64, u32)>,
    /// The user changes that are not answered yet.
    pub users: UserChanges,
    /// The logins of other groups.
    pub logins: GroupLogins,
    /// The console's copy of the map.
    pub published: Option<PublishedMap>,
    /// The rebuild for which this node is about to restart.
    pub rebuild: Option<kvorum_core::rebuild::Order>,
    description: Description,
    spreading: Spreading,
    journal: Journal,
}

/// The changes that a [refresh](Shards::refresh) has found.
#[derive(Clone, Copy, Debug)]
pub struct Changes {
    /// The state of a slot has changed.
    pub slots: bool,
    /// Another group now owns a slot, and none did before.
    pub has_split: bool,
}

impl Shards {
    /// Creates the state of a node with this client address, which may be a wildcard.
    pub fn new(address: &str) -> Shards {
        Shards { description: Description::new(address), ..Shards::default() }
    }

    /// Whether the node belongs to a sharded store.
    #[inline]
    pub fn is_sharded(&self) -> bool {
        self.is_sharded
    }

    /// Whether another group owns a slot.
    #[inline]
    pub fn is_split(&self) -> bool {
        self.is_split
    }

    /// Whether the record may have changed since the last refresh.
    #[inline]
    pub fn is_outdated(&self, node: &Node) -> bool {
        self.seen != fingerprint(node)
    }

    /// Reads the record again. It must run before any request sees the changed state.
    pub fn refresh(&mut self, now: Instant, node: &Node) -> Changes {
        let (_, generation) = std::mem::replace(&mut self.seen, fingerprint(node));
        let was_split = self.is_split;
        if let Some(record) = node.store().slots.record() {
            self.is_sharded = true;
            self.is_split = record.map.is_split();
            self.description.invalidate();
            self.logins.refresh(now, node);
            self.spreading.note_change(now);
            self.journal.note(record, node.is_ready());
        }
        Changes { slots: generation != self.seen.1, has_split: self.is_split && !was_split }
    }

    /// Registers a request for the whole keyspace that runs later. This node may be lagging, and
    /// find by then that the store is split.
    pub fn note_keyspace_request(&mut self, to: ReplyTo) {
        self.keyspace_requests.insert((to.connection, to.tag));
    }

    /// Whether [`intercept`](Shards::intercept) waits for a reply.
    #[inline]
    pub fn awaits_replies(&self) -> bool {
        !self.keyspace_requests.is_empty() || self.users.awaits_replies()
    }

    /// Replaces partial results with an error, and takes the replies to user changes out of `out`.
    #[cold]
    pub fn intercept(&mut self, now: Instant, node: &Node, out: &mut Output) {
        let mut replies = std::mem::take(&mut out.replies);
        replies.retain_mut(|reply| {
            if self.keyspace_requests.remove(&(reply.to.connection, reply.to.tag))
                && self.is_split
                && !matches!(reply.answer, Answer::Refused(_))
            {
                reply.answer = Answer::Refused(Refusal::Sharded(OVERTAKEN));
            }
            !self.users.hold(now, reply, node, out)
        });
        out.replies = replies;
    }
}

#[inline]
fn fingerprint(node: &Node) -> (u64, u64) {
    (node.store().databases.fingerprint(SETTINGS), node.store().slots.generation())
}

/// Keeps the group's description current, supplies a new secret, and transfers leadership if its
/// host has too many leaders. Heartbeats wake the event loop, so this needs no timer.
pub fn maintain(shards: &mut Shards, recorder: &mut Recorder<'_>) {
    if recorder.node.wants_secret() {
        recorder.node.propose_secret(new_secret());
    }
    description::update(shards, recorder);
    leaders::spread(&mut shards.spreading, recorder);
}

/// Returns a random secret for the groups of a store.
pub fn new_secret() -> String {
    format!("{:032x}{:032x}", rand::random::<u128>(), rand::random::<u128>())
}

// Logs the start and the outcome of each move, at the leaders of its groups.

/// The numbers of the last moves whose start, end and arrival this node has recorded.
#[derive(Debug, Default)]
pub struct Journal {
    started: u64,
    ended: u64,
    taken: u64,
}

impl Journal {
    /// Logs the changes of the record, unless this node only replays or follows them.
    fn note(&mut self, record: &Record, is_leader: bool) {
        let is_new = |seen: &mut u64, number| std::mem::replace(seen, number) < number && is_leader;
        let Verdict { number, failure } = &record.verdict;
        if is_new(&mut self.ended, *number) {
            match failure {
                None => log::info!("move {number} is complete"),
                Some(cause) => {
                    log::warn!("move {number} has failed, and its slots stay: {cause:?}")
                }
            }
        }
        if let Some(departure) = &record.departure
            && is_new(&mut self.started, departure.order.number)
        {
            let Move { number, target, slots, .. } = &departure.order;
            log::info!("move {number} has started: slots {slots} go to group {target}");
        }
        if is_new(&mut self.taken, record.last_taken) {
            log::info!("move {}: this group now serves its slots", record.last_taken);
        }
    }
}
