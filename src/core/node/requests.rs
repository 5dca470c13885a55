//! The terms of requests, and what becomes of them at once.

use std::time::Duration;

use kvorum_protocol::{LogIndex, NodeId, Quorum, Response};

use crate::core::output::{Refusal, ReplyTo};
use crate::core::state::store::{Item, KeyHash};

/// What a request may say of itself; `None` takes the node's default.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// W or R.
    pub quorum: Option<Quorum>,
    /// How long it may wait.
    pub timeout: Option<Duration>,
}

/// Who asks for a read, and on what terms.
#[derive(Clone, Copy, Debug)]
pub struct Asker {
    /// Where an answer that comes later goes.
    pub to: ReplyTo,
    /// The state must have applied this: the last write of the same connection.
    pub after: LogIndex,
    /// The hash of the key, if it was computed for the prefetch.
    pub hash: Option<KeyHash>,
    /// R, and how long it may wait.
    pub options: Options,
}

/// What becomes of a write at once.
#[derive(Clone, Copy, Debug)]
pub enum WriteOutcome {
    /// It is in the log at this index, which later reads of its connection wait for. The answer
    /// comes through [`Output::replies`](crate::core::Output::replies) when W voters hold it
    /// durably.
    Waiting(LogIndex),
    /// The leader was asked to put it there. The answer comes in the same way.
    Forwarded,
    /// Too much is on its way to the disk: ask again when the log reports.
    Later,
    /// It is not in the log and never will be.
    Refused(Refusal),
}

/// What becomes of a read at once.
#[derive(Debug)]
pub enum ReadOutcome<'a> {
    /// This is the answer; with the item whose value it has, if it is that of a GET.
    Ready(Response<'a>, Option<&'a Item>),
    /// The answer comes through [`Output::replies`](crate::core::Output::replies).
    Waiting {
        /// How many bytes of values it would hold now; writes that are under way may change that.
        value_bytes: usize,
    },
    /// Too many reads wait: ask again when the log reports.
    Later,
}

/// Why leadership can not be handed over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferError {
    /// This node does not lead; the leader, if it is known.
    NotLeader(Option<NodeId>),
    /// There is no other voter.
    Alone,
    /// This voter has not been heard for an election timeout.
    Silent(NodeId),
    /// No other voter has.
    AllSilent,
    /// Not a voter.
    NotVoter(NodeId),
}

/// A message that no correct node of this cluster sends; its connection is to be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Violation(pub &'static str);

impl std::fmt::Display for Violation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.0)
    }
}

impl std::error::Error for Violation {}
