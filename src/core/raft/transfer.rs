//! Leadership transfer (Raft thesis, section 3.10), on request or when the leader is unfit.

use std::time::Duration;

use kvorum_crash::inject_bug;
use kvorum_protocol::NodeId;
use kvorum_protocol::peer::Message;

use crate::conditions::Condition;
use crate::raft::Raft;
use crate::raft::event::{EventKind, EventReason};
use crate::raft::leading::Leading;
use crate::raft::local::Local;
use crate::raft::progress::Progress;
use crate::time::{Instant, Now};

/// The pause between the attempts of an unfit leader to step down. Each one pauses the writes.
const RETRY_DELAY: Duration = Duration::from_secs(1);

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
    /// The target has this condition, and would hand the leadership back.
    Unfit(Condition),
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
        let (health, is_fit) = (&self.local.health, self.local.health.conditions().is_fit());
        let mut conditions = to.into_iter().flat_map(|to| health.conditions_of(to).iter());
        // A member that has just connected may not have withdrawn these two yet.
        let is_lasting = |it: &Condition| !matches!(it, Condition::NoLeader | Condition::NoData);
        if let Some(condition) = conditions.find(|it| is_fit && !it.row().is_fit && is_lasting(it))
        {
            return Err(TransferError::Unfit(condition));
        }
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

    /// Sends `TimeoutNow` to the target once it has the whole log, and all grants have ended.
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
        let has_holders = !leading.holders.is_empty();
        inject_bug!(self.local, TransferKeepsGrants, has_holders = false);
        if has_all && !has_holders {
            leading.transfer = Some(Transfer { is_timeout_now_sent: true, ..transfer });
            leading.lease.is_ended = true;
            let term = self.local.election.term();
            self.local.send(transfer.to, Message::TimeoutNow { term });
        }
    }
}

impl Leading {
    /// Starts a leadership transfer to the most up-to-date voter, preferably a fit one.
    pub(super) fn transfer_to_best(
        &mut self,
        local: &mut Local,
        reason: EventReason,
    ) -> Result<(), TransferError> {
        let best = self
            .live_voters(local)
            .max_by_key(|it| (local.health.conditions_of(it.id).is_fit(), it.matched));
        let to = best.ok_or(TransferError::AllSilent)?.id;
        self.begin_transfer(local, to, reason);
        Ok(())
    }

    /// Returns the other voters that have responded within an election timeout.
    pub(super) fn live_voters(&self, local: &Local) -> impl Iterator<Item = &Progress> + use<'_> {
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

    /// Aborts a transfer that has timed out, and starts one if this leader is unfit. Fails with
    /// the reason why the leader must step down.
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
        if !local.health.conditions().is_empty() && self.transfer.is_none() {
            self.transfer_if_unfit(local);
        }
        Ok(())
    }

    /// Starts a transfer if this leader is unfit, and the other voters have a fit majority.
    ///
    /// Without such a majority, no successor could commit the first entry of its term. It would
    /// then serve no read, which this leader still does.
    #[cold]
    fn transfer_if_unfit(&mut self, local: &mut Local) {
        inject_bug!(local, UnfitLeaderStays, return);
        let Some(condition) = local.health.reason_to_step_down(&local.config) else { return };
        let is_fit = |member: &&Progress| match condition {
            // A longer synced log proves a working disk, before any report has arrived.
            Condition::LogDiskStalled => {
                member.synced > local.log.synced() && local.health.conditions_of(member.id).is_fit()
            }
            _ => local.health.is_known_fit(member.id),
        };
        let fit = Vec::from_iter(self.live_voters(local).filter(is_fit));
        inject_bug!(local, LeadershipCircles, fit = Vec::from_iter(self.live_voters(local)));
        let best = fit.iter().max_by_key(|member| member.durable).map(|member| member.id);
        if let Some(best) = best
            && local.could_elect(&fit)
            && local.now >= self.step_down_at
        {
            self.step_down_at = local.now.after(local.config.election_timeout + RETRY_DELAY);
            self.begin_transfer(local, best, EventReason::Unfit(condition));
        }
    }
}
