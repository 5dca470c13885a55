//! Membership changes: one voter at a time, and one change at a time (Raft thesis, chapter 4).

use std::fmt;
use std::time::Duration;

use kvorum_protocol::{
    Change, ChangeError, Command, ErrorCode, LogIndex, MemberList, NodeId, Op, Role,
};

use crate::node::Node;
use crate::output::{Refusal, ReplyTo};
use crate::pending::read_rounds::Needed;
use crate::raft::RaftRole;
use crate::raft::event::EventReason;
use crate::raft::progress::Progress;
use crate::raft::quorum::majority;
use crate::time::Now;
use kvorum_crash::inject_bug;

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

impl Node {
    /// Appends a membership change in a batch of its own. It takes effect immediately. The reply,
    /// with the index of the new list, arrives in [`Output::replies`](crate::Output::replies)
    /// once it is committed. If `base` is given, it must be the index of the current list.
    ///
    /// # Errors
    /// The reason for the rejection; nothing is changed.
    pub fn change_members(
        &mut self,
        now: &Now,
        to: ReplyTo,
        change: &Change,
        base: Option<LogIndex>,
        timeout: Option<Duration>,
    ) -> Result<LogIndex, ChangeRefusal> {
        self.now = now.monotonic;
        let list = self.changed_list(change, base)?;
        let mut bytes = Vec::new();
        list.encode(&mut bytes);
        let command = Command::new(Op::Membership(&bytes));
        if !self.capacity.holds_both(self.log.open_bytes(), command.encoded_len()) {
            let refusal = if self.capacity.is_last() { Refusal::DiskFull } else { Refusal::Busy };
            return Err(ChangeRefusal::Refused(refusal));
        }
        let index = self.append_members(now, &command, list);
        let deadline = now.monotonic.after(timeout.unwrap_or(self.config.quorum_timeout));
        self.pending.writes.push(index, Needed::Majority, to, deadline);
        Ok(index)
    }

    /// Updates the advertised addresses of a single node, so that others can join it. Returns false
    /// if there are other members or the node is not yet a ready leader.
    pub fn move_lone(&mut self, now: &Now, client: &str, peer: &str) -> bool {
        let RaftRole::Leader { first_index } = self.raft.role() else { return false };
        let is_ready = self.log.committed() >= first_index && self.membership.is_settled();
        if !self.is_alone() || !is_ready {
            return false;
        }
        let list = self.membership.list().moved(self.config.id, client, peer);
        let mut bytes = Vec::new();
        list.encode(&mut bytes);
        self.append_members(now, &Command::new(Op::Membership(&bytes)), list);
        true
    }

    /// Appends a list with updated addresses; `list` must have the same members and roles. Returns
    /// false if the caller must retry later.
    pub fn move_members(&mut self, now: &Now, list: &MemberList) -> bool {
        let RaftRole::Leader { first_index } = self.raft.role() else { return false };
        let is_ready = self.log.committed() >= first_index && self.membership.is_settled();
        let mut bytes = Vec::new();
        list.encode(&mut bytes);
        let command = Command::new(Op::Membership(&bytes));
        let has_capacity = self.capacity.holds_both(self.log.open_bytes(), command.encoded_len());
        if !is_ready || !has_capacity || self.is_transferring() {
            return false;
        }
        self.append_members(now, &command, list.clone());
        true
    }

    /// Returns the list that results from `change`, if the change is allowed now.
    fn changed_list(
        &self,
        change: &Change,
        base: Option<LogIndex>,
    ) -> Result<MemberList, ChangeRefusal> {
        let RaftRole::Leader { first_index } = self.raft.role() else {
            return Err(ChangeRefusal::Refused(self.not_leader()));
        };
        // Writes must be answered under the member list that committed them.
        if self.is_transferring() || self.log.unapplied_bytes() > 0 {
            return Err(ChangeRefusal::Refused(Refusal::Busy));
        }
        inject_bug!(self, ChangeBeforeOwnTerm, first_index = LogIndex(0));
        // An earlier leader may have appended a change that this leader does not have. Committing
        // an entry of the current term ensures that such a change can never commit (the bug of
        // 2015: https://groups.google.com/g/raft-dev/c/t4xj6dJTP6E).
        if self.log.committed() < first_index {
            return Err(ChangeRefusal::TooEarly);
        }
        let index = self.membership.index();
        let is_settled = self.membership.is_settled();
        inject_bug!(self, TwoChangesInFlight, is_settled = true);
        if !is_settled {
            return Err(ChangeRefusal::InFlight { index });
        }
        if base.is_some_and(|base| base != index) {
            return Err(ChangeRefusal::Base { index });
        }
        let list = self.membership.list().changed(change).map_err(ChangeRefusal::Invalid)?;
        match change {
            Change::Add(_) => return Ok(list),
            Change::Promote(id) => self.check_caught_up(*id)?,
            _ => {}
        }
        self.check_voters(&list)?;
        Ok(list)
    }

    fn is_recent(&self, member: &Progress) -> bool {
        let timeout = self.config.election_timeout;
        let is_heard = |last_contact| self.now.since(last_contact) < timeout;
        member.last_contact.is_some_and(is_heard)
            && !member.is_disconnected
            && !self.raft.is_lost(member.id)
    }

    /// Checks that a learner has caught up. A lagging voter would stall every commit that needs it.
    fn check_caught_up(&self, id: NodeId) -> Result<(), ChangeRefusal> {
        inject_bug!(self, PromotesBlank, return Ok(()));
        let others = self.leading.iter().flat_map(|leading| &leading.members);
        let Some(member) = others.into_iter().find(|member| member.id == id) else {
            return Ok(());
        };
        if !self.is_recent(member) {
            return Err(ChangeRefusal::Silent(id));
        }
        let last = self.log.end().index;
        // The missing entries must be few and still in memory.
        let is_near = member.matched.next() >= self.log.first_in_memory();
        if !is_near || last.0 - member.matched.0 > self.config.promotion_lag_max {
            return Err(ChangeRefusal::Behind { member: id, has: member.matched, last });
        }
        Ok(())
    }

    /// Checks that the voters of `list` could make progress.
    fn check_voters(&self, list: &MemberList) -> Result<(), ChangeRefusal> {
        let voters = list.voters().count();
        let quorums = [self.config.write_quorum, self.config.read_quorum];
        if quorums.iter().any(|quorum| quorum.size(voters).is_none()) {
            return Err(ChangeRefusal::Quorum { voters });
        }
        let leading = self.leading.as_ref().expect("this node is the leader");
        let is_heard = |id: NodeId| {
            let mut others = leading.members.iter();
            id == self.config.id || others.any(|member| member.id == id && self.is_recent(member))
        };
        let silent: Vec<NodeId> =
            list.voters().map(|voter| voter.id).filter(|id| !is_heard(*id)).collect();
        if voters - silent.len() < majority(voters) {
            return Err(ChangeRefusal::NoMajority { silent });
        }
        Ok(())
    }

    /// Appends a member list in a batch of its own. Log readers look for lists only in such
    /// batches.
    pub(crate) fn append_members(
        &mut self,
        now: &Now,
        command: &Command<'_>,
        list: MemberList,
    ) -> LogIndex {
        let term = self.raft.term();
        self.seal_open(term, now);
        let index = self.log.push(command);
        self.seal_open(term, now);
        self.membership.append(index, list);
        self.follow_members();
        index
    }

    /// Updates quorums and replication for the current member list.
    pub(crate) fn follow_members(&mut self) {
        let list = self.membership.list();
        let voters: Vec<NodeId> = list.voters().map(|member| member.id).collect();
        self.pending.writes.set_majority(majority(voters.len()));
        self.raft.set_voters(voters, self.membership.may_be_voter());
        let kept_bytes_max =
            if self.membership.is_alone() { 0 } else { self.config.log_cache_bytes };
        self.log.set_kept_bytes_max(kept_bytes_max);
        if let Some(leading) = &mut self.leading {
            let next = self.log.end().index.next();
            let own = self.config.id;
            let others = list.members().iter().filter(|member| member.id != own);
            leading.follow_members(others, next, self.now, self.config.election_timeout);
        }
    }

    /// Reverts the member list if a truncation removed its entry.
    pub(crate) fn revert_members(&mut self) {
        if self.membership.truncate(self.log.end().index) {
            self.follow_members();
        }
    }

    /// Updates the membership after the commit index has advanced.
    pub(crate) fn settle_members(&mut self) {
        if let Some((index, old)) = self.membership.commit(self.log.committed()) {
            self.events.on_members(self.raft.term(), (index, &old), self.membership.committed());
            self.follow_members();
        }
    }

    /// Adopts the member list of a snapshot. `index` is the index of the list's entry.
    pub fn adopt_members(&mut self, index: LogIndex, list: MemberList) {
        inject_bug!(self, InstallKeepsMembers, return);
        self.events.on_members(self.raft.term(), self.membership.committed(), (index, &list));
        self.membership.replace(index, list);
        self.follow_members();
    }

    /// Makes a leader that is no longer a voter step down once that change and all admitted writes
    /// are committed (Raft thesis, section 4.2.2). It transfers leadership to the most up-to-date
    /// voter to avoid an election timeout.
    pub(crate) fn leave_as_nonvoter(&mut self) {
        let is_over = self.raft.is_leader()
            && !self.raft.is_voter()
            && self.membership.is_settled()
            && !self.is_transferring();
        if is_over && self.transfer_to_best(EventReason::NotVoter).is_err() {
            // No voter has responded recently. The first one to return starts an election.
            self.step_down(EventReason::NotVoter);
        }
    }

    /// Retires a node that the cluster has removed and no longer contacts. The node stops sending
    /// requests and campaigning, and redirects clients to the last known leader.
    pub fn retire(&mut self, now: &Now) {
        self.now = now.monotonic;
        self.step_down(EventReason::NotVoter);
        self.raft.retire();
        self.become_leaderless(EventReason::NotVoter);
        let refusal = self.not_leader();
        self.pending.queries.fail_all(|to| self.outbox.refuse(to, refusal));
        self.fail_forwarded();
    }

    // Getters

    /// The members in force: the last list in the log, committed or not.
    #[must_use]
    pub fn members(&self) -> &MemberList {
        self.membership.list()
    }

    /// Returns the index of the current list's entry, or 0 before there is one.
    #[must_use]
    pub fn members_index(&self) -> LogIndex {
        self.membership.index()
    }

    /// The last list that is committed, and the index of its entry.
    #[must_use]
    pub fn committed_members(&self) -> (LogIndex, &MemberList) {
        self.membership.committed()
    }

    /// Returns a counter that changes whenever the current or the committed member list changes.
    #[inline]
    #[must_use]
    pub fn members_version(&self) -> u64 {
        self.membership.version()
    }

    /// Whether the removal of this node is committed.
    #[must_use]
    pub fn is_removed(&self) -> bool {
        self.membership.committed().1.is_retired(self.config.id)
    }

    /// Whether this node has [retired](Node::retire), which its log may not show.
    #[must_use]
    pub fn is_retired(&self) -> bool {
        self.raft.is_retired()
    }

    /// Whether there is no other member.
    #[inline]
    #[must_use]
    pub fn is_alone(&self) -> bool {
        self.membership.is_alone()
    }
}

/// Whether a member votes.
pub(crate) fn is_voter(role: Role) -> bool {
    role == Role::Voter
}
