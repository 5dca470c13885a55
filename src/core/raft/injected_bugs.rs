//! Effects of injected bugs that need more than one line.

use kvorum_crash::injected_bugs::Bug;
use kvorum_protocol::peer::Message;
use kvorum_protocol::{Batch, LogIndex, Lsn, NodeId};

use crate::raft::Raft;
use crate::raft::following::Following;
use crate::raft::local::Local;

impl Local {
    /// Returns the LSN that a message waits for if votes do not wait for durability.
    pub(super) fn early_gate(&self, message: &Message) -> Lsn {
        match message {
            Message::VoteReply { .. } => Lsn(0),
            _ => self.election.vote_lsn(),
        }
    }
}

impl Following {
    /// Truncates the entries after an Append, even if they match the leader's log.
    pub(super) fn truncate_after(
        &mut self,
        local: &mut Local,
        matched: LogIndex,
        batches: &[Batch],
    ) {
        let last = batches.last().map_or(matched, |batch| batch.header().last_index());
        let first = last.max(local.log.committed()).next();
        if local.log.batch_with(first).is_some_and(|batch| batch.header().first_index == first) {
            let truncated = local.log.truncate(first);
            local.keep_record(truncated);
            local.revert_members();
            self.matched = self.matched.min(local.log.end().index);
        }
    }
}

impl Raft {
    /// Counts an acknowledgement regardless of its term.
    pub(super) fn count_ack(&mut self, from: NodeId, message: &Message) {
        if let Message::Ack { round, matched, durable, .. } = *message
            && let Some(leading) = &mut self.leading
        {
            let _ = leading.on_ack(&mut self.local, from, round, matched, durable);
        }
    }

    /// Switches a bug on.
    pub(crate) fn seed_bug(&mut self, bug: Bug) {
        self.local.bug = Some(bug);
        self.local.log.bug = Some(bug);
        self.local.membership.bug = Some(bug);
    }
}
