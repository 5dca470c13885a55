//! Leadership transfer (Raft thesis, section 3.10), on request or when the leader's disk stalls.

use std::time::Duration;

use kvorum_protocol::peer::Message;
use kvorum_protocol::{Lsn, NodeId};

use crate::raft::Raft;
use crate::raft::event::{EventKind, EventReason};
use crate::raft::leading::Leading;
use crate::raft::local::Local;
use crate::raft::progress::Progress;
use crate::time::{Instant, Now};

/// A leader whose disk makes no progress for this long transfers leadership.
const STALL_MAX: Duration = Duration::from_secs(1);

/// The most time that counts towards a stall between two ticks. A longer gap is a long command or
/// a paused process, during which the disk may not have received the records yet.
const TICK_GAP_MAX: Duration = Duration::from_millis(250);

/// Measures how long records have waited for a disk that makes no progress.
#[derive(Debug, Default)]
pub struct StallTimer {
    /// The last durable record at the last tick.
    durable: Lsn,
    ticked_at: Instant,
    elapsed: Duration,
}

impl StallTimer {
    /// Returns the duration of the stall.
    fn tick(&mut self, local: &Local) -> Duration {
        let gap = local.now.since(std::mem::replace(&mut self.ticked_at, local.now));
        let durable = std::mem::replace(&mut self.durable, local.log.durable_lsn());
        let is_stalled = local.log.staged_bytes() > 0 && durable == self.durable;
        self.elapsed =
            if is_stalled { self.elapsed + gap.min(TICK_GAP_MAX) } else { Duration::ZERO };
        self.elapsed
    }

    /// Returns the latest time for the next tick, so that a long heartbeat interval does not delay
    /// the transfer.
    pub fn deadline(&self) -> Instant {
        if self.elapsed.is_zero() { Instant::NEVER } else { self.ticked_at.after(TICK_GAP_MAX) }
    }
}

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

/// The reason why leadership cannot be transferred.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferError {
    /// This node is not the leader. Contains the leader, if known.
    NotLeader(Option<NodeId>),
    /// There is no other voter.
    Alone,
    /// The target has not responded within an election timeout.
    Silent(NodeId),
    /// No other voter has responded within an election timeout.
    AllSilent,
    /// The target is not a voter.
    NotVoter(NodeId),
}

impl Raft {
    /// Starts a leadership transfer to `to`, or to the most up-to-date voter. The result shows in
    /// the [`status`](crate::Node::status), and writes wait meanwhile. The transfer is aborted
    /// after an election timeout.
    ///
    /// # Errors
    /// The reason why the transfer cannot start.
    pub fn transfer(&mut self, now: &Now, to: Option<NodeId>) -> Result<(), TransferError> {
        self.local.now = now.monotonic;
        let Some(leading) = &mut self.leading else {
            return Err(TransferError::NotLeader(self.local.election.leader()));
        };
        let to = match to {
            Some(to) if !self.local.election.voters().contains(&to) => {
                return Err(TransferError::NotVoter(to));
            }
            Some(to) if to == self.local.config.id => return Ok(()),
            Some(to) if !leading.live_voters(&self.local).any(|member| member.id == to) => {
                return Err(TransferError::Silent(to));
            }
            Some(to) => to,
            None if self.local.election.is_lone_voter() => return Err(TransferError::Alone),
            None => return leading.transfer_to_best(&mut self.local, EventReason::Requested),
        };
        leading.begin_transfer(&mut self.local, to, EventReason::Requested);
        Ok(())
    }

    /// Whether a transfer is in progress, so that writes must wait.
    #[inline]
    #[must_use]
    pub fn is_transferring(&self) -> bool {
        self.leading.as_ref().is_some_and(|leading| leading.transfer.is_some())
    }

    /// Sends `TimeoutNow` to the target once it has the whole log.
    pub(crate) fn continue_transfer(&mut self) {
        let last = self.local.log.end().index;
        // A leader that is no longer a voter first commits its remaining writes.
        let may_wait = !self.local.election.is_voter() && self.local.log.committed() < last;
        if self.local.log.open_bytes() > 0 || may_wait {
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
            let term = self.local.election.term();
            self.local.send(transfer.to, Message::TimeoutNow { term });
        }
    }
}

impl Leading {
    /// Starts a leadership transfer to the most up-to-date voter.
    pub(super) fn transfer_to_best(
        &mut self,
        local: &mut Local,
        reason: EventReason,
    ) -> Result<(), TransferError> {
        let best = self.live_voters(local).max_by_key(|member| member.matched);
        let to = best.ok_or(TransferError::AllSilent)?.id;
        self.begin_transfer(local, to, reason);
        Ok(())
    }

    /// Returns the other voters that have responded within an election timeout.
    fn live_voters(&self, local: &Local) -> impl Iterator<Item = &Progress> + use<'_> {
        let (now, timeout) = (local.now, local.config.election_timeout);
        let is_recent = move |last_contact: Instant| now.since(last_contact) < timeout;
        self.members
            .iter()
            .filter(move |member| member.is_voter && member.last_contact.is_some_and(is_recent))
    }

    fn begin_transfer(&mut self, local: &mut Local, to: NodeId, reason: EventReason) {
        local.events.record(local.election.term(), EventKind::TransferStarted(to), reason);
        let deadline = local.now.after(local.config.election_timeout);
        self.transfer = Some(Transfer { to, deadline, is_timeout_now_sent: false });
    }

    /// Aborts a transfer that has timed out, and starts one if the local disk has stalled. Fails
    /// with the reason why the leader must step down.
    pub(super) fn tick_transfer(&mut self, local: &mut Local) -> Result<(), EventReason> {
        let now = local.now;
        if let Some(late) = self.transfer.filter(|transfer| now >= transfer.deadline) {
            let aborted = EventKind::TransferAborted(late.to);
            local.events.record(local.election.term(), aborted, EventReason::TransferTimeout);
            if !local.election.is_voter() {
                return Err(EventReason::NotVoter);
            }
            self.transfer = None;
        }
        if self.stall.tick(local) < STALL_MAX || self.transfer.is_some() {
            return Ok(());
        }
        // Another voter is no better if its disk is stuck, too.
        let own = local.log.durable();
        let better = self.live_voters(local).filter(|member| member.durable > own);
        let best = better.max_by_key(|member| member.durable).map(|member| member.id);
        if let Some(best) = best {
            // Restart the stall timer to delay the next attempt.
            self.stall.elapsed = Duration::ZERO;
            self.begin_transfer(local, best, EventReason::DiskStalled);
        }
        Ok(())
    }
}
