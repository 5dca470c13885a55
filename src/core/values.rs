//! The bytes of answers that are taken from the state now, and delivered later.

use kvorum_protocol::Response;

use crate::core::output::Answer;
use crate::core::state::store::{Item, SharedItem};

/// What [`Answer`]s refer to.
#[derive(Debug, Default)]
pub struct Values {
    /// Copies, one behind the other.
    pub bytes: Vec<u8>,
    /// Large values, which are not copied.
    items: Vec<SharedItem>,
    /// The bytes of those.
    item_bytes: usize,
}

impl Values {
    /// Keeps the value of an item as it is now.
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

    /// The item that an answer has its value in, unless that is a copy.
    #[inline]
    #[must_use]
    pub fn item(&self, answer: &Answer) -> Option<&Item> {
        let Answer::Item { number } = *answer else { return None };
        Some(&self.items[number])
    }

    /// How many bytes the answers have.
    #[inline]
    pub(super) fn total_bytes(&self) -> usize {
        self.bytes.len() + self.item_bytes
    }

    /// Takes all of `other`. Answers what makes an answer that referred to it refer to this.
    pub(super) fn append(&mut self, other: &mut Values) -> impl Fn(Answer) -> Answer + use<> {
        let (offset, items) = (self.bytes.len(), self.items.len());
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
                _ => {}
            }
            answer
        }
    }

    /// Forgets everything and keeps the room. A one-time giant is given back to the allocator.
    pub(super) fn clear(&mut self) {
        const KEPT_BYTES: usize = 1 << 20;
        self.bytes.clear();
        self.bytes.shrink_to(KEPT_BYTES);
        self.items.clear();
        self.item_bytes = 0;
    }
}

/// What a GET answers.
#[inline]
pub(super) fn value_response(found: Option<&Item>) -> Response<'_> {
    match found {
        Some(item) => Response::Value { version: item.version(), value: item.value() },
        None => Response::NotFound,
    }
}
