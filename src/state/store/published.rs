//! Queues the messages of `PUBLISH` that a leader relays to the other groups.

use bytes::Bytes;
use kvorum_protocol::LogIndex;
use kvorum_protocol::shards::Publication;

/// The size of a queue from which on messages are lost.
pub const QUEUE_BYTES_MAX: usize = 32 << 20;

/// The memory of a queued message besides its bytes.
const OVERHEAD_BYTES: usize = 96;

/// Returns the memory of a queued message.
pub fn size_of(message: &Publication) -> usize {
    OVERHEAD_BYTES + message.channel.len() + message.message.len()
}

/// The messages that a leader has applied since its last tick. They are not replicated state.
#[derive(Default)]
pub struct Published {
    /// The first entry of the leader's term; `None` on other nodes.
    after: Option<LogIndex>,
    messages: Vec<Publication>,
    bytes: usize,
}

impl Published {
    /// Starts to keep the messages of the entries after `first`.
    pub fn after(first: LogIndex) -> Published {
        Published { after: Some(first), ..Published::default() }
    }

    /// Removes all messages.
    pub fn take(&mut self) -> Vec<Publication> {
        self.bytes = 0;
        std::mem::take(&mut self.messages)
    }

    /// Whether no message waits.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Keeps a message of the entry at `index`, if this node relays it.
    pub fn note(&mut self, index: LogIndex, channel: &[u8], message: &[u8]) {
        if self.after.is_some_and(|first| index > first) && self.bytes < QUEUE_BYTES_MAX {
            let copy = Bytes::copy_from_slice;
            let message = Publication { channel: copy(channel), message: copy(message) };
            self.bytes += size_of(&message);
            self.messages.push(message);
        }
    }
}
