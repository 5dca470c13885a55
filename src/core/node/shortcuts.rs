//! The interface for requests that can do without a wait.

use kvorum_protocol::Command;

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
    ///
    /// A client's connection must have no pending request, and send none before the reply.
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

    /// Makes the pending reads of a connection, from `first` on, execute right before the entry of
    /// its next write, which must follow at once. Returns false if that is not possible.
    pub fn pin_reads(self, first: ReplyTo) -> bool {
        self.0.requests.pin_reads(&self.0.replicated, first)
    }
}
