//! Buffers for reply values that are read from the state now and delivered later.

use kvorum_protocol::limits::LONG_REPLY_BYTES_MIN;
use kvorum_protocol::resp::SharedLongReply;
use kvorum_protocol::{LogIndex, Response};
use kvorum_state::store::{Item, SharedItem};

use crate::output::Answer;

/// The values that [`Answer`]s refer to.
#[derive(Debug, Default)]
pub struct Values {
    /// Copied values, concatenated.
    pub bytes: Vec<u8>,
    /// Large values, which are not copied.
    items: Vec<SharedItem>,
    long_replies: Vec<SharedLongReply>,
    /// Total size of the values in `items`, and the minimum size of `long_replies`.
    item_bytes: usize,
}

impl Values {
    /// Captures the current value of an item.
    #[inline]
    pub(super) fn keep(&mut self, item: &Item) -> Answer {
        if let Some(shared) = item.share() {
            self.item_bytes += item.value().len();
            self.items.push(shared);
            return Answer::Item { number: self.items.len() - 1 };
        }
        let start = self.bytes.len();
        self.bytes.extend_from_slice(item.value());
        Answer::Value { version: item.version(), start, end: self.bytes.len() }
    }

    /// Returns the shared item that holds the value of `answer`, or `None` if the value was copied.
    #[inline]
    #[must_use]
    pub fn item(&self, answer: &Answer) -> Option<&Item> {
        let Answer::Item { number } = *answer else { return None };
        Some(&self.items[number])
    }

    /// Keeps a long reply that was read at `version`.
    #[cold]
    pub(super) fn keep_long_reply(&mut self, version: LogIndex, reply: SharedLongReply) -> Answer {
        self.item_bytes += LONG_REPLY_BYTES_MIN;
        self.long_replies.push(reply);
        Answer::LongReply { version, number: self.long_replies.len() - 1 }
    }

    /// Returns the reply of an [`Answer::LongReply`].
    #[must_use]
    pub fn long_reply(&self, number: usize) -> &SharedLongReply {
        &self.long_replies[number]
    }

    /// Returns the total size of copied and shared values.
    #[inline]
    pub(super) fn total_bytes(&self) -> usize {
        self.bytes.len() + self.item_bytes
    }

    /// Moves all values out of `other`. Returns a function that rebases its answers onto `self`.
    pub(super) fn append(&mut self, other: &mut Values) -> impl Fn(Answer) -> Answer + use<> {
        let (offset, items) = (self.bytes.len(), self.items.len());
        let long_replies = self.long_replies.len();
        self.long_replies.append(&mut other.long_replies);
        self.bytes.append(&mut other.bytes);
        self.items.append(&mut other.items);
        self.item_bytes += std::mem::take(&mut other.item_bytes);
        move |mut answer| {
            match &mut answer {
                Answer::Value { start, end, .. }
                | Answer::Values { start, end }
                | Answer::Reply { start, end, .. } => {
                    (*start, *end) = (*start + offset, *end + offset)
                }
                Answer::Item { number } => *number += items,
                Answer::LongReply { number, .. } => *number += long_replies,
                _ => {}
            }
            answer
        }
    }

    /// Clears the buffers and keeps up to 1 MiB of capacity for copied values.
    pub(super) fn clear(&mut self) {
        const KEPT_BYTES: usize = 1 << 20;
        self.bytes.clear();
        self.bytes.shrink_to(KEPT_BYTES);
        self.items.clear();
        self.long_replies.clear();
        self.item_bytes = 0;
    }
}

/// Returns the response to a GET.
#[inline]
pub(super) fn value_response(found: Option<&Item>) -> Response<'_> {
    match found {
        Some(item) => Response::Value { version: item.version(), value: item.value() },
        None => Response::NotFound,
    }
}
