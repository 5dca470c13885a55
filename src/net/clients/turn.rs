//! What a protocol is lent to serve a connection, and what it says when it stops.

use super::audience::Audience;
use super::settings::Server;
use crate::core::{Node, Now};
use crate::net::peer::Peers;
use crate::net::reactor::Connections;
use crate::net::snapshots::Wish;

/// A connection whose unsent replies hold more than this is not served until it reads.
pub const OUTBOX_BYTES_SOFT: usize = 1 << 20;

/// A connection waits with further requests when this many have no answer yet.
pub const WAITING_MAX: usize = 16_384;

/// Why serving a connection stopped before its input was used up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pause {
    /// The rest is the start of a request, and more of it has to come.
    NeedMore {
        /// Bytes, counted from the request's start.
        at_least: usize,
    },
    /// Its client does not read its replies.
    Output,
    /// Its scripts have had their share of this turn.
    Share,
    /// The core has too much waiting to take this request now.
    Backlog,
    /// A password is looked at; the connection is woken when that is done.
    Password,
    /// The next request has to see everything before it answered, or too many wait.
    Answers,
    /// The stream has ended: answer what is owed, then close.
    Close,
    /// Close now, without another word.
    Abort,
}

/// What came of serving.
#[derive(Clone, Copy, Debug)]
pub struct Served {
    /// Bytes of input that are done with.
    pub consumed: usize,
    /// Why it stopped.
    pub pause: Pause,
}

/// What the node and the server lend to a connection while they serve it.
pub struct Turn<'a> {
    /// The clocks of this turn.
    pub now: &'a Now,
    /// The core.
    pub node: &'a mut Node,
    /// Settings and counters.
    pub server: &'a mut Server,
    /// The other members; `None` for a lone node.
    pub peers: Option<&'a Peers>,
    /// The other connections.
    pub clients: &'a Connections,
    /// A connection whose outbox reaches to here is not served until it reads.
    pub outbox_end: usize,
    /// When scripts have taken this many steps in all, the others have their turn.
    pub script_steps_end: u64,
    /// Who wants to hear what happens to keys.
    pub audience: &'a mut Audience,
    /// What clients want of this node's snapshots.
    pub wishes: &'a mut Vec<Wish>,
    /// Room for answers and lists that are put together; no meaning from call to call.
    pub scratch: &'a mut Vec<u8>,
}

impl Turn<'_> {
    /// Has a snapshot taken, for which nobody waits.
    pub fn save_snapshot(&mut self) {
        self.wishes.push(Wish::Save);
        // Also for who asks before the turn is over.
        self.server.snapshots.in_progress = true;
    }
}
