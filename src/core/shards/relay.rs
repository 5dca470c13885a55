//! Passes the messages of `PUBLISH` on to the other groups, in order and at most once.
//!
//! A leader relays only the entries of its own term. As in Redis Cluster, a message is lost to
//! the subscribers of a group that is unreachable or too slow.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use kvorum_protocol::LogIndex;
use kvorum_protocol::shards::{Publication, Publications, Step};

use super::Lane;
use crate::node::Node;

/// No message is added to a queue of this size.
const QUEUE_BYTES_MAX: usize = 32 << 20;

/// A step takes messages up to this size, and at least one.
const STEP_BYTES_SOFT: usize = 1 << 20;

/// The memory of a queued message besides its bytes.
const OVERHEAD_BYTES: usize = 96;

fn size_of(message: &Publication) -> usize {
    OVERHEAD_BYTES + message.channel.len() + message.message.len()
}

/// Messages in the order of their publication.
#[derive(Default)]
struct Queue {
    messages: VecDeque<Publication>,
    bytes: usize,
}

impl Queue {
    fn push(&mut self, message: impl FnOnce() -> Publication) {
        if self.bytes < QUEUE_BYTES_MAX {
            let message = message();
            self.bytes += size_of(&message);
            self.messages.push_back(message);
        }
    }

    fn take_step(&mut self) -> Publications {
        let (mut all, mut bytes) = (Vec::new(), 0);
        let fits =
            |next: &Publication, bytes| bytes == 0 || bytes + size_of(next) <= STEP_BYTES_SOFT;
        while let Some(next) = self.messages.pop_front_if(|next| fits(next, bytes)) {
            bytes += size_of(&next);
            all.push(next);
        }
        self.bytes -= bytes;
        Publications { all }
    }
}

/// The messages that a leader has applied since its last tick. They are not replicated state.
#[derive(Default)]
pub(crate) struct Published {
    /// The first entry of the leader's term; `None` on other nodes.
    after: Option<LogIndex>,
    queue: Queue,
}

impl Published {
    pub(super) fn after(first: LogIndex) -> Published {
        Published { after: Some(first), queue: Queue::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.messages.is_empty()
    }

    /// Keeps a message of the entry at `index`, if this node relays it.
    pub(crate) fn note(&mut self, index: LogIndex, channel: &[u8], message: &[u8]) {
        if self.after.is_some_and(|first| index > first) {
            let copy = Bytes::copy_from_slice;
            self.queue.push(|| Publication { channel: copy(channel), message: copy(message) });
        }
    }
}

/// The messages that wait for each group.
#[derive(Default)]
pub(super) struct Relay {
    queues: BTreeMap<u32, Queue>,
}

impl Node {
    /// Queues the new messages for all other groups, and sends those whose lane is free.
    pub(super) fn relay(&mut self, relay: &mut Relay) {
        let new = std::mem::take(&mut self.state.store.published.queue).messages;
        let map = &self.state.store.record().expect("the store is sharded").map;
        let others = map.groups.iter().filter(|it| it.number != map.own && !it.members.is_empty());
        for group in others.take_while(|_| !new.is_empty()) {
            let queue = relay.queues.entry(group.number).or_default();
            new.iter().for_each(|message| queue.push(|| message.clone()));
        }
        relay.queues.retain(|group, queue| queue.bytes > 0 && map.group(*group).is_some());
        for (group, queue) in &mut relay.queues {
            if self.is_lane_free(*group, Lane::Publish) {
                self.send_step(*group, Lane::Publish, Step::Publish(queue.take_step()), &[]);
            }
        }
    }
}
