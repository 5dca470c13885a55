//! Elections: campaigning, voting and stepping down.

use kvorum_protocol::peer::Message;
use kvorum_protocol::{LogIndex, NodeId, Term};

use crate::node::{Node, Violation};
use crate::output::{Record, Refusal};
use crate::raft::RaftRole;
use crate::raft::event::{EventKind, EventReason};
use crate::raft::following::Following;
use crate::raft::leading::Leading;
use crate::raft::log::EntryId;
use crate::time::{Instant, Now};
use kvorum_crash::inject_bug;

impl Node {
    /// Reports that the process of `member` is dead: its connection broke and reconnecting was
    /// refused. Must not be called for possible network failures.
    pub fn member_lost(&mut self, now: &Now, member: NodeId) {
        self.now = now.monotonic;
        self.raft.lose(member);
        self.events.on_disconnected(self.raft.term(), member);
        if self.raft.is_leader() || self.raft.leader() != Some(member) {
            return;
        }
        self.become_leaderless(EventReason::LeaderDisconnected);
        self.following.lost_at = Some(self.now);
        self.pending.queries.repeat();
        self.election_timer.expire_soon(self.now, &mut self.rng);
    }

    /// Reports that part of a message has arrived from `member`.
    pub fn heard(&mut self, now: &Now, member: NodeId) {
        self.now = now.monotonic;
        if self.raft.leader() == Some(member) && !self.raft.is_leader() {
            self.on_leader_contact();
        }
    }

    pub(crate) fn on_leader_contact(&mut self) {
        self.following.last_contact = Some(self.now);
        self.postpone_election();
    }

    fn postpone_election(&mut self) {
        self.election_timer.restart(self.now, &mut self.rng);
    }

    pub(crate) fn tick_election(&mut self) {
        if self.raft.is_retired() {
            return self.election_timer.stop();
        }
        if self.raft.vote_lsn() > self.log.durable_lsn() {
            return self.election_timer.suspend();
        }
        self.election_timer.resume(self.now, &mut self.rng);
        match self.election_timer.deadline() {
            None if !self.is_lone_voter() => self.postpone_election(),
            Some(deadline) if self.now < deadline => {}
            _ if self.may_campaign() => self.start_pre_vote(),
            _ => {
                // A node that cannot campaign must still stop redirecting clients to a dead leader.
                self.become_leaderless(EventReason::ElectionTimeout);
                self.pending.queries.repeat();
                self.postpone_election();
            }
        }
    }

    /// Becomes a follower or learner without a leader.
    pub(crate) fn become_leaderless(&mut self, reason: EventReason) {
        self.events.on_role_ending(&self.raft, reason);
        self.raft.become_follower(None);
    }

    pub(crate) fn is_lone_voter(&self) -> bool {
        self.raft.voters() == [self.config.id]
    }

    /// Whether this node may campaign. A repaired node must first recover the entries that it lost,
    /// which may be committed. A node that is loading a snapshot has no state to serve.
    fn may_campaign(&self) -> bool {
        inject_bug!(
            self,
            RepairedNodeStands,
            return self.raft.may_campaign() && !self.is_loading()
        );
        self.raft.may_campaign() && !self.log.lacks_former_end() && !self.is_loading()
    }

    fn start_pre_vote(&mut self) {
        self.postpone_election();
        let lost_at = self.following.lost_at;
        let is_leader_dead = lost_at.is_some_and(|at| self.is_within_election_timeout(at));
        if is_leader_dead {
            // The other voters may not have noticed the leader's death yet, and this node may be
            // the only one whose log can win.
            self.election_timer.retry_soon(self.now, &mut self.rng);
        }
        self.record_pre_vote(is_leader_dead);
        self.raft.become_pre_candidate();
        self.pending.queries.repeat();
        let (end, term) = (*self.log.end(), Term(self.raft.term().0 + 1));
        let (last, last_term) = (end.index, end.term);
        self.send_to_voters(&Message::PreVoteRequest { term, last, last_term });
        self.win_election();
    }

    fn record_pre_vote(&mut self, is_leader_dead: bool) {
        let was_candidate = self.raft.role() == RaftRole::Candidate;
        let ending = match was_candidate && self.raft.is_refused() {
            true => EventReason::VoteRejected,
            false => EventReason::ElectionTimeout,
        };
        self.events.on_role_ending(&self.raft, ending);
        let reason = match (was_candidate, is_leader_dead) {
            (true, _) => EventReason::PreviousElectionFailed,
            (false, true) => EventReason::LeaderDisconnected,
            (false, false) => EventReason::ElectionTimeout,
        };
        // The only voter cannot lose, so only its win is reported.
        if !self.is_lone_voter() {
            self.events.on_pre_vote(&self.raft, reason, self.now, self.config.election_timeout);
        }
    }

    /// Enters the next term as a candidate.
    fn start_election(&mut self, reason: EventReason) {
        self.postpone_election();
        let vote_lsn = self.log.take_lsn();
        self.raft.become_candidate(vote_lsn);
        self.begin_term();
        let (end, term) = (*self.log.end(), self.raft.term());
        let (last, last_term) = (end.index, end.term);
        if !self.is_lone_voter() {
            self.events.record(term, EventKind::ElectionStarted, reason);
        }
        let is_transfer = matches!(reason, EventReason::TransferFrom(_));
        self.send_to_voters(&Message::VoteRequest { term, last, last_term, is_transfer });
    }

    /// Persists the new term and resets the per-term state.
    fn begin_term(&mut self) {
        self.write_vote();
        self.outbox.drop_gated();
        self.following = Following { matched: self.log.committed(), ..Following::default() };
        self.pending.queries.repeat();
    }

    pub(crate) fn write_vote(&mut self) {
        let (term, voted_for) = (self.raft.term(), self.raft.voted_for());
        let record = Record::TermVote { term, voted_for };
        self.outbox.push_record(self.raft.vote_lsn(), record);
    }

    fn send_to_voters(&mut self, message: &Message) {
        for voter in self.raft.voters().to_vec() {
            if voter != self.config.id {
                self.send(voter, message.clone());
            }
        }
    }

    /// Advances from pre-candidate to candidate, or from candidate to leader, once a majority
    /// agrees.
    pub(crate) fn win_election(&mut self) {
        if self.raft.role() == RaftRole::PreCandidate && self.raft.is_granted() {
            self.start_election(self.events.pre_vote_reason());
        }
        let own_vote_is_durable = self.raft.vote_lsn() <= self.log.durable_lsn();
        inject_bug!(self, OwnVoteBeforeDurable, own_vote_is_durable = true);
        if self.raft.role() == RaftRole::Candidate && self.raft.is_granted() && own_vote_is_durable
        {
            self.become_leader();
        }
    }

    fn become_leader(&mut self) {
        let next = self.log.end().index.next();
        self.clocks.reset_extrapolation();
        let first_index = self.push_first_entry();
        self.raft.become_leader(first_index);
        self.find_user_changes();
        self.find_last_import();
        self.begin_shard_leadership(first_index);
        let reason = match self.is_lone_voter() {
            true => EventReason::OnlyVoter,
            false => EventReason::Votes { granted: self.raft.votes(), voters: self.voters().len() },
        };
        self.events.on_elected(self.raft.term(), self.config.id, reason);
        // A read still waiting for the previous leader's read index could observe this leader's
        // writes.
        self.pending.queries.fail_all(|to| self.outbox.refuse(to, Refusal::NoLeader));
        let others = self.membership.list().members().iter().filter(|m| m.id != self.config.id);
        let leading = Leading::new(others, next, self.now, self.config.election_timeout);
        inject_bug!(self, ReadsSurviveLeadership, leading = self.with_kept_rounds(leading));
        self.leading = Some(Box::new(leading));
        self.send_heartbeats();
    }

    /// Enters a higher term after a message from `from`.
    pub(crate) fn enter_term(&mut self, from: NodeId, term: Term) {
        let reason = match self.leading.as_ref().and_then(|leading| leading.transfer) {
            Some(transfer) if transfer.to == from => EventReason::TransferTo(from),
            _ => EventReason::HigherTerm(from, term),
        };
        self.step_down(reason);
        self.events.on_role_ending(&self.raft, reason);
        inject_bug!(
            self,
            TermNotPersisted,
            return self.raft.enter_term(term, self.raft.vote_lsn())
        );
        let vote_lsn = self.log.take_lsn();
        self.raft.enter_term(term, vote_lsn);
        self.begin_term();
    }

    /// Steps down in the current term, if this node is the leader.
    pub(crate) fn step_down(&mut self, reason: EventReason) {
        inject_bug!(self, ReadsSurviveLeadership, self.keep_rounds());
        let Some(leading) = self.leading.take() else { return };
        self.events.record(self.raft.term(), EventKind::SteppedDown, reason);
        if !self.raft.is_voter() {
            self.raft.set_successor(leading.transfer.map(|transfer| transfer.to));
        }
        // The open batch has been neither replicated nor written to the local log.
        let open = self.log.take_open(self.raft.term());
        self.hand_over_requests(leading.rounds, open);
        self.following.matched = self.log.committed();
        self.raft.become_follower(None);
        self.postpone_election();
    }

    /// Whether the leader was in contact too recently to allow an election (Raft thesis, section
    /// 4.2.3).
    pub(crate) fn has_live_leader(&self) -> bool {
        if self.raft.is_leader() {
            return true;
        }
        let last_contact = self.following.last_contact;
        self.raft.leader().is_some()
            && last_contact.is_some_and(|at| self.is_within_election_timeout(at))
    }

    fn is_within_election_timeout(&self, of: Instant) -> bool {
        self.now.since(of) < self.config.election_timeout
    }

    /// Whether a candidate's log is at least as up to date as this node's (Raft paper, section
    /// 5.4.1).
    fn is_up_to_date(&self, last: LogIndex, last_term: Term) -> bool {
        inject_bug!(self, LongerLogWins, return last >= self.log.end().index);
        let own = self.log.claim();
        inject_bug!(self, RepairForgetsFormerEnd, own = self.log.end().id());
        EntryId { term: last_term, index: last } >= own
    }

    pub(crate) fn on_pre_vote_request(
        &mut self,
        from: NodeId,
        term: Term,
        last: LogIndex,
        last_term: Term,
    ) {
        let granted = term > self.raft.term()
            && !self.has_live_leader()
            && self.is_up_to_date(last, last_term);
        let term = if granted { term } else { self.raft.term() };
        self.send(from, Message::PreVoteReply { term, granted });
    }

    pub(crate) fn on_pre_vote_granted(&mut self, from: NodeId, term: Term) {
        let is_pre_candidate = self.raft.role() == RaftRole::PreCandidate;
        if is_pre_candidate && term == Term(self.raft.term().0 + 1) {
            self.raft.grant(from);
        }
    }

    /// Handles a vote request of the current term.
    pub(crate) fn on_vote_request(&mut self, from: NodeId, last: LogIndex, last_term: Term) {
        let is_free = match self.raft.voted_for() {
            None => self.raft.leader().is_none(),
            Some(voted_for) => voted_for == from,
        };
        inject_bug!(self, VotesTwice && self.raft.voted_for().is_some(), is_free = true);
        let granted = is_free && self.is_up_to_date(last, last_term);
        if granted && self.raft.voted_for() != Some(from) {
            let vote_lsn = self.log.take_lsn();
            self.raft.vote_for(from, vote_lsn);
            self.write_vote();
        }
        if granted {
            self.postpone_election();
            // A new leader needs the voters' clocks before it seals its first batch.
            self.send_clock_now(from);
        }
        let term = self.raft.term();
        self.send(from, Message::VoteReply { term, granted });
    }

    /// Handles a vote reply of the current term.
    pub(crate) fn on_vote_reply(&mut self, from: NodeId, granted: bool) {
        if self.raft.role() != RaftRole::Candidate {
            return;
        }
        if granted {
            self.raft.grant(from);
            return;
        }
        self.raft.refuse(from);
        if self.raft.is_refused() {
            // The vote is split, typically after a leader crash, or another log is longer. Waiting
            // does not help, and the retry starts with a pre-vote, which is not disruptive.
            self.election_timer.retry_soon(self.now, &mut self.rng);
        }
    }

    /// Starts an election for a leadership transfer. It skips the pre-vote, and voters take part
    /// even though they have a live leader.
    pub(crate) fn on_timeout_now(&mut self, from: NodeId) {
        if self.raft.leader() == Some(from) && self.raft.is_voter() && self.may_campaign() {
            self.start_election(EventReason::TransferFrom(from));
        }
    }

    /// Accepts `leader` as the leader of the current term. A term has at most one leader (Raft
    /// paper, figure 3).
    pub(crate) fn follow(&mut self, leader: NodeId) -> Result<(), Violation> {
        match self.raft.leader() {
            Some(known) if known == leader => {}
            Some(_) => return Err(Violation("its term has another leader")),
            None => {
                self.raft.set_successor(None);
                self.events.on_role_ending(&self.raft, EventReason::LeaderIs(leader));
                self.raft.become_follower(Some(leader));
                self.events.on_leader(self.raft.term(), leader);
                self.probe_now();
                self.pending.queries.repeat();
            }
        }
        self.on_leader_contact();
        Ok(())
    }
}
