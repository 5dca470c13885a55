//! The replies of applied writes that still wait for a write quorum above the majority.

use std::collections::BTreeMap;

use kvorum_protocol::LogIndex;

use crate::output::Answer;

/// From this total on, further writes with such a quorum wait. A reply is never dropped, because it
/// may be the only copy of a popped value.
pub(super) const KEPT_BYTES_SOFT: usize = 32 << 20;

/// The kept replies of a leader.
#[derive(Default)]
pub(crate) struct KeptReplies {
    /// By entry index, each with the index at which the write took effect.
    replies: BTreeMap<LogIndex, (LogIndex, Vec<u8>)>,
    bytes: usize,
}

impl KeptReplies {
    /// Keeps the reply of the write at `index`, and returns the answer that stands in for it.
    pub(crate) fn keep(&mut self, index: LogIndex, version: LogIndex, reply: Vec<u8>) -> Answer {
        self.bytes += reply.len();
        self.replies.insert(index, (version, reply));
        Answer::KeptReply { index }
    }

    /// Whether a write that would keep its reply must wait.
    pub(crate) fn are_full(&self) -> bool {
        self.bytes >= KEPT_BYTES_SOFT
    }

    /// Moves a kept reply to `values`, and returns the answer that refers to it. Returns any other
    /// answer unchanged.
    pub(crate) fn release(&mut self, answer: Answer, values: &mut Vec<u8>) -> Answer {
        let Answer::KeptReply { index } = answer else { return answer };
        let (version, mut reply) = self.replies.remove(&index).expect("the reply was kept");
        self.bytes -= reply.len();
        let start = values.len();
        values.append(&mut reply);
        Answer::Reply { version, start, end: values.len() }
    }

    /// Drops the replies before the `first` write that still waits, or all without one. Their
    /// writes have timed out.
    #[inline]
    pub(crate) fn drop_before(&mut self, first: Option<LogIndex>) {
        while let Some(oldest) = self.replies.first_entry()
            && first.is_none_or(|first| *oldest.key() < first)
        {
            self.bytes -= oldest.remove().1.len();
        }
    }
}
