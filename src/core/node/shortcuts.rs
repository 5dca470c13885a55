//! The interface for requests that can do without a wait or a check.

use std::time::Duration;

use kvorum_protocol::{Command, LogIndex, Quorum, Read};
use kvorum_state::store::KeyHash;

use crate::node::Node;
use crate::options::{DryRunOutcome, ReadContext};
use crate::output::ReplyTo;
use crate::replicated::ReplicatedState;
use crate::requests::authorization::Principal;
use crate::requests::local_reads::{FollowerRead, ReadPath, ReadPaths};
use crate::requests::runs::Run;
use crate::time::Now;

impl Node {
    /// Whether a read with this R should first try [`Shortcuts::path_of`].
    #[inline(always)]
    #[must_use]
    pub fn uses_grant_for(&self, quorum: Option<Quorum>) -> bool {
        self.replicated.uses_grant_for(quorum)
    }

    /// Returns the results of [`Shortcuts::path_of`].
    #[must_use]
    pub fn read_paths(&self) -> ReadPaths {
        self.requests.local_reads.paths
    }

    /// Returns the handle for runs, dry runs, local reads and pinned reads.
    #[inline]
    pub fn shortcuts(&mut self) -> Shortcuts<'_> {
        Shortcuts(self)
    }
}

/// See [`Node::shortcuts`].
pub struct Shortcuts<'a>(&'a mut Node);

impl Shortcuts<'_> {
    /// Begins a [`Run`] with the entry `first`, a plain write that was just admitted. `quorums`
    /// are the connection's W and R. Returns `None` if each command needs checks of its own.
    #[inline]
    pub fn begin_run(
        self,
        now: &Now,
        first: LogIndex,
        quorums: [Option<Quorum>; 2],
    ) -> Option<Run> {
        let Node { requests, replicated, shards, .. } = self.0;
        requests.begin_run(replicated, shards, now, (first, quorums))
    }

    /// Like [`Node::write`], for a plain write with the user and the W of the run's first. `to` has
    /// its destination and its timeout. Returns its index, or `None` if it is not admitted.
    #[inline(always)]
    pub fn write_in_run(
        self,
        run: &mut Run,
        to: (ReplyTo, Option<Duration>),
        command: &Command<'_>,
    ) -> Option<LogIndex> {
        self.0.requests.write_in_run(&mut self.0.replicated, run, to, command)
    }

    /// Like [`Node::read`], for a plain read that waits for the run's last write. Returns the
    /// present size of its values, or `None` if it is not admitted.
    #[inline(always)]
    pub fn read_in_run(
        self,
        run: &Run,
        to: (ReplyTo, Option<Duration>),
        read: &Read<'_>,
        hash: Option<KeyHash>,
    ) -> Option<usize> {
        self.0.requests.read_in_run(&mut self.0.replicated, run, to, (read, hash))
    }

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

    /// Returns and counts the path of a read. A [local](ReadPath::Local) one is linearizable if it
    /// is executed next, with R = 1.
    ///
    /// The caller must have read `now` after the request had arrived. The time of the turn is too
    /// early: the thread may have been stopped before it read the socket.
    pub fn path_of(self, now: &Now, read: &FollowerRead<'_>) -> ReadPath {
        self.0.requests.path_of(&mut self.0.replicated, now, read)
    }

    /// Whether this member holds the read lease, or has a leader and a grant, and the default R is
    /// a majority. It requests grants, as it does for any read.
    #[inline]
    pub fn has_lease_or_grant(self, now: &Now) -> bool {
        let ReplicatedState { config, raft, .. } = &mut self.0.replicated;
        if config.read_lease.is_none() || config.read_quorum != Quorum::Majority {
            return false;
        }
        raft.want_grant();
        raft.leadership().holds_lease(now)
            || raft.leader().is_some() && raft.coverage(now).is_some()
    }

    /// Makes the pending reads of a connection, from `first` on, execute right before the entry of
    /// its next write, which must follow at once. Returns false if that is not possible.
    pub fn pin_reads(self, first: ReplyTo) -> bool {
        self.0.requests.pin_reads(&self.0.replicated, first)
    }
}
