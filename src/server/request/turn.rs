//! The context in which a frontend serves a connection, and the reasons for which it pauses.

use std::time::Duration;

use kvorum_commands::{ConnectionState, SocketFacts};
use kvorum_core::{Node, Now, Run};
use kvorum_replica::blocking::Waiters;
use kvorum_replica::index_pause::IndexPause;
use kvorum_replica::watch::Watchers;

use super::client::ClientState;
use super::context::{GroupContext, ServerContext};
use crate::auth::Access;
use crate::clock;
use crate::discovery::{Directory, Recorder};
use crate::peer::Peers;
use crate::pubsub::PubSub;
use crate::shards::Shards;

/// A connection pauses while this many of its requests wait for their replies.
pub const WAITING_MAX: usize = 16_384;

/// Why serving a connection stopped before its input was used up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pause {
    /// The remaining input is an incomplete request.
    NeedMore {
        /// Bytes, counted from the request's start.
        at_least: usize,
    },
    /// The client must read its replies first.
    Output,
    /// The turn's budget of script steps is spent.
    ScriptBudget,
    /// The request must be decoded again once the node's state has changed. A write waits for its
    /// `Delay`; other requests wait for a leader, a cold value or the end of a `CLIENT PAUSE`.
    Backlog,
    /// A password is being hashed; the connection is woken afterwards.
    Password,
    /// The next request needs all earlier replies first, or too many are pending.
    Replies,
    /// Send the pending replies, then close.
    Close,
    /// Close now, without a reply.
    Abort,
}

/// The result of serving a connection.
#[derive(Clone, Copy, Debug)]
pub struct Served {
    /// Input bytes consumed.
    pub consumed: usize,
    /// Why it stopped.
    pub pause: Pause,
}

/// A connection, as the requests of other clients see it.
pub struct ClientView<'a> {
    pub client: &'a ClientState,
    /// Whether it takes requests.
    pub is_open: bool,
    /// Its state, if it uses RESP.
    pub resp: Option<&'a ConnectionState>,
    pub is_memcached: bool,
    /// Its remote and its local address, if `CLIENT LIST` shows it.
    pub addresses: Option<[&'a str; 2]>,
    pub socket: SocketFacts,
}

/// The connections of a node.
pub trait ClientList {
    /// Returns their number, including the one being served.
    fn count(&self) -> usize;

    /// Yields all but the one being served.
    fn others(&self) -> Box<dyn Iterator<Item = ClientView<'_>> + '_>;
}

/// The node and server state that a connection borrows while it is served.
pub struct TurnContext<'a> {
    /// The clocks of this turn.
    pub now: &'a Now,
    /// The core.
    pub node: &'a mut Node,
    /// The Raft group's state outside the core.
    pub group: &'a mut GroupContext,
    /// Process-wide settings and counters.
    pub server: &'a mut ServerContext,
    /// The peer connections; `None` for a single node.
    pub peers: Option<&'a Peers>,
    /// The other connections.
    pub clients: &'a dyn ClientList,
    /// The outbox length beyond which the connection pauses until its client reads.
    pub outbox_end: usize,
    /// The script step count at which this turn stops serving.
    pub script_steps_end: u64,
    /// The run that the connection's next plain commands continue.
    pub run: Option<Run>,
    /// Blocked commands.
    pub waiters: &'a mut Waiters<Access>,
    /// The replies that wait for the search indexes.
    pub index_pause: &'a mut IndexPause,
    /// Key watches.
    pub watchers: &'a mut Watchers,
    /// Subscribers and tracking clients.
    pub pubsub: &'a mut PubSub,
    /// Scratch buffer for building replies; its contents do not last between calls.
    pub scratch: &'a mut Vec<u8>,
}

impl TurnContext<'_> {
    /// Returns whether this node holds the read lease or a grant, if it has that setting.
    pub fn holds_read_lease(&self) -> Option<bool> {
        let (raft, now) = (self.node.raft(), clock::now());
        let is_held = || raft.leadership().holds_lease(&now) || raft.coverage(&now).is_some();
        self.node.config().read_lease.is_some().then(is_held)
    }

    /// Returns the round trip to the leader, or on the leader that to the nearest majority.
    pub fn round_trip(&self) -> Option<Duration> {
        self.peers?.round_trips.of_requests(self.node)
    }

    pub fn reborrow(&mut self) -> TurnContext<'_> {
        TurnContext {
            node: self.node,
            group: self.group,
            server: self.server,
            waiters: self.waiters,
            index_pause: self.index_pause,
            watchers: self.watchers,
            pubsub: self.pubsub,
            scratch: self.scratch,
            run: None,
            ..*self
        }
    }

    /// Returns the addresses and the records of the members.
    #[inline]
    pub fn directory(&self) -> Directory<'_> {
        let ServerContext { discovery, address, config, .. } = &*self.server;
        let (cluster, peers) = (self.group.cluster_id, self.peers);
        Directory { node: self.node, discovery, cluster, address, config, peers }
    }

    /// Returns write access to those records, and the state of sharding, which depends on them.
    pub fn recorder(&mut self) -> (Recorder<'_>, &mut Shards) {
        let ServerContext { discovery, address, config, shards, .. } = &mut *self.server;
        let (now, cluster, peers) = (self.now, self.group.cluster_id, self.peers);
        (Recorder { now, node: self.node, discovery, cluster, address, config, peers }, shards)
    }
}
