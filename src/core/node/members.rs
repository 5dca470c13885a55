//! Requests to change the members.

use std::time::Duration;

use kvorum_protocol::batch::MemoryLimit;
use kvorum_protocol::{Change, Command, LogIndex, MemberList, Op, Term};

use crate::node::Node;
use crate::output::ReplyTo;
use crate::raft::{ChangeRefusal, Needed, RaftRole};
use crate::refusal::Refusal;
use crate::time::Now;

impl Node {
    /// Appends the initial member list in term 0. This first entry is identical on every node.
    pub(super) fn bootstrap(&mut self) {
        let (id, list) = (self.replicated.config.id, self.replicated.config.members.clone());
        assert!(list.get(id).is_some(), "node {id} is not a member");
        assert_eq!(self.replicated.raft.term(), Term(0), "an empty log knows no term");
        // The limits of the nodes may differ.
        self.replicated.raft.append_members(&Now::default(), MemoryLimit::default(), list);
        self.follow_raft();
    }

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
        self.replicated.raft.set_now(now);
        let list = self.replicated.raft.changed_list(change, base)?;
        if !self.has_capacity_for_list(&list) {
            let refusal = if self.replicated.raft.log().capacity().is_last() {
                Refusal::DiskFull
            } else {
                Refusal::Busy
            };
            return Err(ChangeRefusal::Refused(refusal));
        }
        let index = self.append_members(now, list);
        let deadline =
            now.monotonic.after(timeout.unwrap_or(self.replicated.config.quorum_timeout));
        self.requests.writes.push(index, Needed::Majority, to, deadline);
        Ok(index)
    }

    /// Updates the advertised addresses of a single node, so that others can join it. Returns false
    /// if there are other members or the node is not yet a ready leader.
    pub fn move_lone(&mut self, now: &Now, client: &str, peer: &str) -> bool {
        let RaftRole::Leader { first_index } = self.replicated.raft.election().role() else {
            return false;
        };
        let is_ready = self.replicated.raft.log().committed() >= first_index
            && self.replicated.raft.membership().is_settled();
        if !self.replicated.raft.membership().is_alone() || !is_ready {
            return false;
        }
        let list =
            self.replicated.raft.membership().list().moved(self.replicated.config.id, client, peer);
        self.append_members(now, list);
        true
    }

    /// Appends a list with updated addresses; `list` must have the same members and roles. Returns
    /// false if the caller must retry later.
    pub fn move_members(&mut self, now: &Now, list: &MemberList) -> bool {
        let RaftRole::Leader { first_index } = self.replicated.raft.election().role() else {
            return false;
        };
        let is_ready = self.replicated.raft.log().committed() >= first_index
            && self.replicated.raft.membership().is_settled();
        if !is_ready || !self.has_capacity_for_list(list) || self.replicated.raft.is_transferring()
        {
            return false;
        }
        self.append_members(now, list.clone());
        true
    }

    /// Seals the open batch, and appends a member list after it.
    fn append_members(&mut self, now: &Now, list: MemberList) -> LogIndex {
        self.replicated.seal_open(now);
        let limit = crate::replicated::limits::admission::batch_limit(&self.replicated);
        let index = self.replicated.raft.append_members(now, limit, list);
        self.follow_raft();
        index
    }

    /// The members in force: the last list in the log, committed or not.
    #[must_use]
    #[inline]
    pub fn members(&self) -> &MemberList {
        self.replicated.raft.membership().list()
    }

    /// Retires a node that the cluster has removed and no longer contacts. The node stops sending
    /// requests and campaigning, and redirects clients to the last known leader.
    pub fn retire(&mut self, now: &Now) {
        self.replicated.raft.retire(now);
        self.follow_raft();
        let refusal = self.replicated.raft.election().not_leader();
        self.requests.queries.fail_all(|to| self.requests.replies.refuse(to, refusal));
        self.requests.forwarding.fail_all(&self.replicated, &mut self.requests.replies);
    }

    fn has_capacity_for_list(&self, list: &MemberList) -> bool {
        let mut bytes = Vec::new();
        list.encode(&mut bytes);
        let command = Command::new(Op::Membership(&bytes));
        self.replicated
            .raft
            .log()
            .capacity()
            .holds_both(self.replicated.raft.log().open_bytes(), command.encoded_len())
    }
}
