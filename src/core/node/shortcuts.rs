//! The interface for requests that can do without a wait.

use kvorum_protocol::{Command, LogIndex};

use crate::node::Node;
use crate::options::{DryRunOutcome, ReadContext};
use crate::output::ReplyTo;
use crate::requests::authorization::Principal;
use crate::time::Now;

impl Node {
    /// Returns the handle for dry runs and pinned reads.
    #[inline]
    pub fn shortcuts(&mut self) -> Shortcuts<'_> {
        Shortcuts(self)
    }
}

/// See [`Node::shortcuts`].
pub struct Shortcuts<'a>(&'a mut Node);

impl Shortcuts<'_> {
    /// Takes a write if it seems to change nothing, to answer it without an entry. `context` has
    /// the options of the write. A ready reply is built in `scratch`.
    #[inline]
    pub fn dry_run<'s>(
        self,
        now: &Now,
        context: &ReadContext,
        write: (&Command<'_>, Option<Principal<'_>>),
        scratch: &'s mut Vec<u8>,
    ) -> DryRunOutcome<'s> {
        let Node { requests, replicated, shards, .. } = self.0;
        requests.dry_run(replicated, shards, now, context, write, scratch)
    }

    /// Submits a connection's undecided writes, and raises `last_write` to their entries. Returns
    /// false if some remain for lack of capacity: only reads and dry runs may follow those.
    #[inline]
    pub fn submit_dry_runs(self, now: &Now, connection: u64, last_write: &mut LogIndex) -> bool {
        let Node { requests, replicated, shards, .. } = self.0;
        !requests.dry_runs.has(connection) || {
            let appended = requests.submit_dry_runs(replicated, shards, now, (connection, None));
            *last_write = appended.max(*last_write);
            !requests.dry_runs.has(connection)
        }
    }

    /// Makes the pending reads of a connection, from `first` on, execute right before the entry of
    /// its next write, which must follow at once. Returns false if that is not possible.
    pub fn pin_reads(self, first: ReplyTo) -> bool {
        self.0.requests.pin_reads(&self.0.replicated, first)
    }
}
