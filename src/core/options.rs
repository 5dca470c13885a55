//! Request options and the immediate outcomes of requests.

use std::time::Duration;

use kvorum_protocol::{LogIndex, Quorum, Response};
use kvorum_state::store::{Item, KeyHash};

use crate::delays::Delay;
use crate::output::ReplyTo;
use crate::refusal::Refusal;

/// Per-request options. `None` selects the node's default.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// W or R.
    pub quorum: Option<Quorum>,
    /// Maximum time to wait for the quorum.
    pub timeout: Option<Duration>,
}

/// The origin and options of a read.
#[derive(Clone, Copy, Debug)]
pub struct ReadContext {
    /// The destination of a deferred reply.
    pub to: ReplyTo,
    /// The connection's last write, which must be applied before the read.
    pub after: LogIndex,
    /// The hash of the read's first argument as a key of database 0, if the prefetch computed it.
    pub hash: Option<KeyHash>,
    /// The read quorum and timeout.
    pub options: Options,
}

/// The immediate outcome of a write.
#[derive(Clone, Copy, Debug)]
pub enum WriteOutcome {
    /// Appended at this index, which later reads on the connection wait for. The reply arrives in
    /// [`Output::replies`](crate::Output::replies) once the entry is durable on W voters.
    Waiting(LogIndex),
    /// Queued for the leader. The reply arrives in the same way, and the index in
    /// [`Output::forwarded`](crate::Output::forwarded).
    Forwarded,
    /// Backpressure. Retry when the [admission state](crate::AdmissionState) has changed.
    Later(Delay),
    /// Rejected. The write is not in the log and never will be.
    Refused(Refusal),
}

/// The immediate outcome of a read.
#[derive(Debug)]
pub enum ReadOutcome<'a> {
    /// The response and, for a GET, the item that holds its value.
    Ready(Response<'a>, Option<&'a Item>),
    /// The reply arrives in [`Output::replies`](crate::Output::replies).
    Waiting {
        /// Current size of the reply's values. Writes in flight may change it.
        value_bytes: usize,
    },
    /// Backpressure: too many reads are pending. Retry when the log reports progress.
    Later,
}

/// The immediate outcome of a dry run.
#[derive(Debug)]
pub enum DryRunOutcome<'a> {
    /// The write changes nothing, and this is its response.
    Ready(Response<'a>),
    /// The core has taken the write. The reply arrives in
    /// [`Output::replies`](crate::Output::replies), and the index of its entry, if it gets one, in
    /// [`Output::forwarded`](crate::Output::forwarded).
    Waiting,
    /// The caller must submit the write.
    NeedsEntry,
}
