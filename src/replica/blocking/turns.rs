//! Lets the clients of all nodes take turns at a queue.
//!
//! A waiter's *ticket* is the time of its arrival, followed by its node's id. Each node
//! shares the oldest ticket of each queue through the server's presence messages. A node
//! leaves one element for each member with an older ticket, but only for [`TURN_WAIT_MAX`], in case
//! that member has failed. Tickets affect only fairness: the log decides who gets an element.

use std::sync::Arc;
use std::time::Duration;

use kvorum_core::{Node, Now};
use kvorum_protocol::limits::KEY_BYTES_MAX;

use super::Waiters;
use super::source::{Source, Target};

/// How long an element is left for a client of another node.
pub(super) const TURN_WAIT_MAX: Duration = Duration::from_millis(200);

/// Returns the ticket of a waiter that arrives now. It is never 0.
pub(super) fn next_ticket(now: &Now, node: &Node) -> u64 {
    now.wall_ms << 16 | u64::from(node.config().id.0)
}

impl<C> Waiters<C> {
    /// Calls `visit` with the name and the oldest ticket of each queue that has gained or lost a
    /// waiter. The ticket of an empty queue is 0.
    pub fn take_changed_tickets(&mut self, mut visit: impl FnMut(&Arc<[u8]>, u64)) {
        for source in self.queues.take_changed() {
            encode(&source).inspect(|name| visit(name, self.queues.oldest_ticket(&source)));
        }
    }

    /// Drops the changes on a node that has no other members.
    #[inline]
    pub fn forget_changed_tickets(&mut self) {
        self.queues.take_changed();
    }

    /// Records the oldest tickets that the other members have for the queue with this name.
    pub fn set_rivals(&mut self, name: &[u8], tickets: Box<[u64]>) {
        decode(name).into_iter().for_each(|source| self.queues.set_rivals(source, &tickets));
    }
}

/// Returns the name of a queue in `PEER.md`, or `None` if its clients do not take turns.
fn encode(source: &Source) -> Option<Arc<[u8]>> {
    let (kind, group): (u8, &[u8]) = match &source.target {
        Target::List => (0, &[]),
        Target::SortedSet => (1, &[]),
        Target::Group(group) if group.len() <= KEY_BYTES_MAX => (2, group),
        Target::Group(_) | Target::Batch(_) | Target::Idle(..) | Target::After(_) => return None,
    };
    let [low, high] = u16::try_from(source.key.len()).ok()?.to_le_bytes();
    Some([&[source.database, kind, low, high], &*source.key, group].concat().into())
}

fn decode(name: &[u8]) -> Option<Source> {
    let (&[database, kind, low, high], rest) = name.split_first_chunk()?;
    let (key, group) = rest.split_at_checked(u16::from_le_bytes([low, high]).into())?;
    let target = match kind {
        0 => Target::List,
        1 => Target::SortedSet,
        2 => Target::Group(group.into()),
        _ => return None,
    };
    Some(Source { database, key: key.into(), target })
}
