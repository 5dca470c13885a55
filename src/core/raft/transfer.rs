//! Leadership transfer (Raft thesis, section 3.10), on request or when the leader's disk stalls.

use std::time::Duration;

use kvorum_protocol::NodeId;
use kvorum_protocol::peer::Message;

use crate::node::{Node, TransferError};
use crate::raft::event::{EventKind, EventReason};
use crate::raft::progress::Progress;
use crate::time::{Instant, Now};

/// A leader whose disk makes no progress for this long transfers leadership.
const STALL_MAX: Duration = Duration::from_secs(1);

/// A leadership transfer in progress. No writes are admitted meanwhile.
#[derive(Clone, Copy, Debug)]
pub struct Transfer {
    /// The target voter.
    pub to: NodeId,
    /// When the transfer is aborted.
    pub deadline: Instant,
    /// `TimeoutNow` has been sent to the target.
    is_timeout_now_sent: bool,
}

impl Node {
    /// Starts a leadership transfer to `to`, or to the most up-to-date voter. The result shows in
    /// the [`status`](Node::status), and writes wait meanwhile. The transfer is aborted after an
    /// election timeout.
    ///
    /// # Errors
    /// The reason why the transfer cannot start.
    pub fn transfer(&mut self, now: &Now, to: Option<NodeId>) -> Result<(), TransferError> {
        self.now = now.monotonic;
        if self.leading.is_none() {
            return Err(TransferError::NotLeader(self.raft.leader()));
        }
        let to = match to {
            Some(to) if !self.raft.voters().contains(&to) => {
                return Err(TransferError::NotVoter(to));
            }
            Some(to) if to == self.config.id => return Ok(()),
            Some(to) if !self.live_voters().any(|member| member.id == to) => {
                return Err(TransferError::Silent(to));
            }
            Some(to) => to,
            None if self.is_lone_voter() => return Err(TransferError::Alone),
            None => return self.transfer_to_best(EventReason::Requested),
        };
        self.begin_transfer(to, EventReason::Requested);
        Ok(())
    }

    /// Starts a leadership transfer to the most up-to-date voter.
    pub(crate) fn transfer_to_best(&mut self, reason: EventReason) -> Result<(), TransferError> {
        let best = self.live_voters().max_by_key(|member| member.matched);
        let to = best.ok_or(TransferError::AllSilent)?.id;
        self.begin_transfer(to, reason);
        Ok(())
    }

    /// Returns the other voters that have responded within an election timeout.
    fn live_voters(&self) -> impl Iterator<Item = &Progress> {
        let (now, timeout) = (self.now, self.config.election_timeout);
        let is_recent = move |last_contact: Instant| now.since(last_contact) < timeout;
        let members = self.leading.iter().flat_map(|leading| &leading.members);
        members.filter(move |member| member.is_voter && member.last_contact.is_some_and(is_recent))
    }

    fn begin_transfer(&mut self, to: NodeId, reason: EventReason) {
        self.events.record(self.raft.term(), EventKind::TransferStarted(to), reason);
        let deadline = self.now.after(self.config.election_timeout);
        let leading = self.leading.as_mut().expect("this node is the leader");
        leading.transfer = Some(Transfer { to, deadline, is_timeout_now_sent: false });
    }

    /// Whether a transfer is in progress, so that writes must wait.
    #[inline]
    #[must_use]
    pub fn is_transferring(&self) -> bool {
        self.leading.as_ref().is_some_and(|leading| leading.transfer.is_some())
    }

    /// Sends `TimeoutNow` to the target once it has the whole log.
    pub(crate) fn continue_transfer(&mut self) {
        let last = self.log.end().index;
        // A leader that is no longer a voter first commits its remaining writes.
        let may_wait = !self.raft.is_voter() && self.log.committed() < last;
        if self.log.open_bytes() > 0 || may_wait {
            return;
        }
        let leading = self.leading.as_mut().expect("this node is the leader");
        let Some(transfer) = leading.transfer.filter(|transfer| !transfer.is_timeout_now_sent)
        else {
            return;
        };
        let has_all = leading.member_mut(transfer.to).is_some_and(|member| member.matched == last);
        if has_all {
            leading.transfer = Some(Transfer { is_timeout_now_sent: true, ..transfer });
            let term = self.raft.term();
            self.send(transfer.to, Message::TimeoutNow { term });
        }
    }

    /// Aborts a transfer that has timed out, and starts one if the local disk has stalled.
    pub(crate) fn tick_transfer(&mut self) {
        let (now, durable) = (self.now, self.log.durable_lsn());
        let is_idle = self.log.staged_bytes() == 0;
        let leading = self.leading.as_mut().expect("this node is the leader");
        if let Some(late) = leading.transfer.filter(|transfer| now >= transfer.deadline) {
            let aborted = EventKind::TransferAborted(late.to);
            self.events.record(self.raft.term(), aborted, EventReason::TransferTimeout);
            if !self.raft.is_voter() {
                self.step_down(EventReason::NotVoter);
                return;
            }
            leading.transfer = None;
        }
        if is_idle || leading.durable_since.0 != durable {
            leading.durable_since = (durable, now);
            return;
        }
        if leading.transfer.is_some() || now.since(leading.durable_since.1) < STALL_MAX {
            return;
        }
        // Another voter is no better if its disk is stuck, too.
        let own = self.log.durable();
        let better = self.live_voters().filter(|member| member.durable > own);
        let best = better.max_by_key(|member| member.durable).map(|member| member.id);
        if let Some(best) = best {
            // Restart the stall timer to delay the next attempt.
            let leading = self.leading.as_mut().expect("this node is the leader");
            leading.durable_since = (durable, now);
            self.begin_transfer(best, EventReason::DiskStalled);
        }
    }
}
