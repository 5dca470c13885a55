//! Membership changes: one voter at a time, and one change at a time (Raft thesis, chapter 4).

use std::fmt;

use kvorum_crash::inject_bug;
use kvorum_protocol::batch::MemoryLimit;
use kvorum_protocol::{
    Change, ChangeError, Command, ErrorCode, LogIndex, MemberList, NodeId, Op, Role,
};

use crate::raft::event::EventReason;
use crate::raft::leading::Leading;
use crate::raft::local::Local;
use crate::raft::progress::Progress;
use crate::raft::quorum::majority;
use crate::raft::role::RaftRole;
use crate::raft::{Raft, Transition};
use crate::refusal::Refusal;
use crate::time::Now;

/// The reason why a membership change was rejected. The change is not in the log and never will be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeRefusal {
    /// A reason that applies to any write.
    Refused(Refusal),
    /// The leader has not yet committed an entry of its own term.
    TooEarly,
    /// The last change is not committed yet.
    InFlight {
        /// The index of its list.
        index: LogIndex,
    },
    /// The member list has changed since the request was prepared.
    Base {
        /// The index of the list in force.
        index: LogIndex,
    },
    /// The change is invalid for the current list.
    Invalid(ChangeError),
    /// The learner to be promoted has not responded within an election timeout.
    Silent(NodeId),
    /// The learner to be promoted lags too far.
    Behind {
        /// The learner.
        member: NodeId,
        /// The last entry that it holds.
        has: LogIndex,
        /// The last entry of the log.
        last: LogIndex,
    },
    /// Too few voters would be reachable to commit the change and continue afterwards.
    NoMajority {
        /// The voters that have not responded within an election timeout.
        silent: Vec<NodeId>,
    },
    /// The leader's `--write-quorum` or `--read-quorum` asks for more voters than would be left.
    Quorum {
        /// How many would be left.
        voters: usize,
    },
}

impl ChangeRefusal {
    /// The code that every protocol reports.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            ChangeRefusal::Refused(refusal) => refusal.code(),
            // The same request may succeed soon.
            ChangeRefusal::TooEarly
            | ChangeRefusal::InFlight { .. }
            | ChangeRefusal::Silent(_)
            | ChangeRefusal::Behind { .. }
            | ChangeRefusal::NoMajority { .. } => ErrorCode::Busy,
            ChangeRefusal::Base { .. }
            | ChangeRefusal::Invalid(_)
            | ChangeRefusal::Quorum { .. } => ErrorCode::BadRequest,
        }
    }
}

/// The human-readable error message.
impl fmt::Display for ChangeRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ChangeRefusal::Refused(refusal) => f.write_str(refusal.message()),
            ChangeRefusal::TooEarly => {
                f.write_str("the leader has just been elected, nothing changed; try again soon")
            }
            ChangeRefusal::InFlight { index } => write!(
                f,
                "another change of the members is in flight (at index {index}), nothing changed; \
                 try again when that is done"
            ),
            ChangeRefusal::Base { index } => write!(
                f,
                "the members have changed meanwhile (at index {index}), nothing changed; read the \
                 member list again"
            ),
            ChangeRefusal::Invalid(error) => write!(f, "{error}; nothing changed"),
            ChangeRefusal::Silent(member) => write!(
                f,
                "member {member} is not responding, nothing changed; start it, then try again"
            ),
            ChangeRefusal::Behind { member, has, last } => write!(
                f,
                "member {member} has the log up to index {has} of {last}, nothing changed; try \
                 again when it has caught up"
            ),
            ChangeRefusal::NoMajority { silent } => {
                let silent: Vec<String> = silent.iter().map(|id| format!("node {id}")).collect();
                write!(
                    f,
                    "the voters that would be left have no majority while {} cannot be reached, \
                     nothing changed; start or remove the unreachable nodes first",
                    silent.join(", ")
                )
            }
            ChangeRefusal::Quorum { voters } => write!(
                f,
                "--write-quorum or --read-quorum asks for more than the {voters} voters that would \
                 be left, nothing changed; restart the nodes with other settings first"
            ),
        }
    }
}

impl std::error::Error for ChangeRefusal {}

/// Whether a member votes.
pub(crate) fn is_voter(role: Role) -> bool {
    role == Role::Voter
}

impl Raft {
    /// Returns the list that results from `change`, if the change is allowed now.
    pub(crate) fn changed_list(
        &self,
        change: &Change,
        base: Option<LogIndex>,
    ) -> Result<MemberList, ChangeRefusal> {
        let (RaftRole::Leader { first_index }, Some(leading)) =
            (self.local.election.role(), &self.leading)
        else {
            return Err(ChangeRefusal::Refused(self.local.election.not_leader()));
        };
        // Writes must be answered under the member list that committed them.
        if self.is_transferring() || self.local.log.unapplied_bytes() > 0 {
            return Err(ChangeRefusal::Refused(Refusal::Busy));
        }
        inject_bug!(self.local, ChangeBeforeOwnTerm, first_index = LogIndex(0));
        // An earlier leader may have appended a change that this leader does not have. Committing
        // an entry of the current term ensures that such a change can never commit (the bug of
        // 2015: https://groups.google.com/g/raft-dev/c/t4xj6dJTP6E).
        if self.local.log.committed() < first_index {
            return Err(ChangeRefusal::TooEarly);
        }
        let index = self.local.membership.index();
        let is_settled = self.local.membership.is_settled();
        inject_bug!(self.local, TwoChangesInFlight, is_settled = true);
        if !is_settled {
            return Err(ChangeRefusal::InFlight { index });
        }
        if base.is_some_and(|base| base != index) {
            return Err(ChangeRefusal::Base { index });
        }
        let list = self.local.membership.list().changed(change).map_err(ChangeRefusal::Invalid)?;
        match change {
            Change::Add(_) => return Ok(list),
            Change::Promote(id) => leading.check_caught_up(&self.local, *id)?,
            _ => {}
        }
        leading.check_voters(&self.local, &list)?;
        Ok(list)
    }

    /// Makes a leader that is no longer a voter step down once that change and all admitted writes
    /// are committed (Raft thesis, section 4.2.2). It transfers leadership to the most up-to-date
    /// voter to avoid an election timeout.
    pub(crate) fn leave_as_nonvoter(&mut self) {
        let Some(leading) = &mut self.leading else { return };
        let is_over = !self.local.election.is_voter()
            && self.local.membership.is_settled()
            && leading.transfer.is_none();
        if is_over && leading.transfer_to_best(&mut self.local, EventReason::NotVoter).is_err() {
            // No voter has responded recently. The first one to return starts an election.
            self.step_down(EventReason::NotVoter);
        }
    }

    /// Stops leading and campaigning for good, because this node was removed.
    pub(crate) fn retire(&mut self, now: &Now) {
        self.local.now = now.monotonic;
        self.step_down(EventReason::NotVoter);
        self.local.election.retire();
        self.local.become_leaderless(EventReason::NotVoter);
    }

    /// Appends a member list, and [seals](Raft::seal) it. The open batch must be empty, because log
    /// readers look for lists only in batches of one entry.
    pub(crate) fn append_members(
        &mut self,
        now: &Now,
        limit: MemoryLimit,
        list: MemberList,
    ) -> LogIndex {
        let mut bytes = Vec::new();
        list.encode(&mut bytes);
        let index = self.local.log.push(&Command::new(Op::Membership(&bytes)));
        self.seal(now, limit);
        self.sync_state_mut().require_sync();
        self.local.membership.append(index, list);
        self.local.follow_members();
        if let Some(leading) = &mut self.leading {
            leading.track_members(&self.local);
        }
        index
    }
}

impl Local {
    /// Whether a member is connected, and has responded within an election timeout.
    pub(super) fn is_recent(&self, member: &Progress) -> bool {
        let timeout = self.config.election_timeout;
        let has_responded = |last_contact| self.now.since(last_contact) < timeout;
        member.last_contact.is_some_and(has_responded)
            && !member.is_disconnected
            && !self.election.is_lost(member.id)
    }

    /// Updates the voters and the log cache for the current member list.
    pub(super) fn follow_members(&mut self) {
        let list = self.membership.list();
        let voters: Vec<NodeId> = list.voters().map(|member| member.id).collect();
        self.transitions.push_back(Transition::Members { majority: majority(voters.len()) });
        self.election.set_voters(voters, self.membership.may_be_voter());
        let kept_bytes_max =
            if self.membership.is_alone() { 0 } else { self.config.log_cache_bytes };
        self.log.set_kept_bytes_max(kept_bytes_max);
    }

    /// Reverts the member list if a truncation removed its entry.
    pub(super) fn revert_members(&mut self) {
        if self.membership.truncate(self.log.end().index) {
            self.follow_members();
        }
    }

    /// Updates the membership after the commit index has advanced. Returns whether it has changed.
    pub(super) fn settle_members(&mut self) -> bool {
        let Some((index, old)) = self.membership.commit(self.log.committed()) else { return false };
        self.events.on_members(self.election.term(), (index, &old), self.membership.committed());
        self.follow_members();
        true
    }

    /// Adopts the member list of a snapshot. `index` is the index of the list's entry.
    pub(super) fn adopt_members(&mut self, index: LogIndex, list: MemberList) {
        inject_bug!(self, InstallKeepsMembers, return);
        self.events.on_members(self.election.term(), self.membership.committed(), (index, &list));
        self.membership.replace(index, list);
        self.follow_members();
    }
}

impl Leading {
    /// Checks that a learner has caught up. A lagging voter would stall every commit that needs it.
    fn check_caught_up(&self, local: &Local, id: NodeId) -> Result<(), ChangeRefusal> {
        inject_bug!(local, PromotesBlank, return Ok(()));
        let Some(member) = self.members.iter().find(|member| member.id == id) else {
            return Ok(());
        };
        if !local.is_recent(member) {
            return Err(ChangeRefusal::Silent(id));
        }
        let last = local.log.end().index;
        // The missing entries must be few and still in memory.
        let is_near = member.matched.next() >= local.log.first_in_memory();
        if !is_near || last.0 - member.matched.0 > local.config.promotion_lag_max {
            return Err(ChangeRefusal::Behind { member: id, has: member.matched, last });
        }
        Ok(())
    }

    /// Checks that the voters of `list` could make progress.
    fn check_voters(&self, local: &Local, list: &MemberList) -> Result<(), ChangeRefusal> {
        let voters = list.voters().count();
        if local.config.quorums.iter().any(|quorum| quorum.size(voters).is_none()) {
            return Err(ChangeRefusal::Quorum { voters });
        }
        let has_responded = |id: NodeId| {
            let mut others = self.members.iter();
            id == local.config.id || others.any(|member| member.id == id && local.is_recent(member))
        };
        let silent: Vec<NodeId> =
            list.voters().map(|voter| voter.id).filter(|id| !has_responded(*id)).collect();
        if voters - silent.len() < majority(voters) {
            return Err(ChangeRefusal::NoMajority { silent });
        }
        Ok(())
    }
}
