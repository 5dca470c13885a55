//! Queues the messages of `PUBLISH` that a leader relays to the other groups.

use std::collections::VecDeque;

use bytes::Bytes;
use kvorum_protocol::LogIndex;
use kvorum_protocol::shards::{Publication, Publications};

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
pub struct Queue {
    messages: VecDeque<Publication>,
    bytes: usize,
}

impl Queue {
    /// Whether no message is queued.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Appends a message, unless the queue is full.
    pub fn push(&mut self, message: impl FnOnce() -> Publication) {
        if self.bytes < QUEUE_BYTES_MAX {
            let message = message();
            self.bytes += size_of(&message);
            self.messages.push_back(message);
        }
    }

    /// Removes the messages for one step.
    pub fn take_step(&mut self) -> Publications {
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
pub struct Published {
    /// The first entry of the leader's term; `None` on other nodes.
    after: Option<LogIndex>,
    queue: Queue,
}

impl Published {
    /// Starts to keep the messages of the entries after `first`.
    pub fn after(first: LogIndex) -> Published {
        Published { after: Some(first), queue: Queue::default() }
    }

    /// Removes all messages.
    pub fn take(&mut self) -> VecDeque<Publication> {
        std::mem::take(&mut self.queue).messages
    }

    /// Whether no message waits.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Keeps a message of the entry at `index`, if this node relays it.
    pub fn note(&mut self, index: LogIndex, channel: &[u8], message: &[u8]) {
        if self.after.is_some_and(|first| index > first) {
            let copy = Bytes::copy_from_slice;
            self.queue.push(|| Publication { channel: copy(channel), message: copy(message) });
        }
    }
}
