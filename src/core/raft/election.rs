//! Elections: campaigning, voting and stepping down.

use kvorum_crash::inject_bug;
use kvorum_protocol::peer::Message;
use kvorum_protocol::{LogIndex, NodeId, Term};

use crate::raft::event::{EventKind, EventReason};
use crate::raft::following::Following;
use crate::raft::leading::Leading;
use crate::raft::local::Local;
use crate::raft::log::EntryId;
use crate::raft::outbox::Record;
use crate::raft::receive::Violation;
use crate::raft::role::RaftRole;
use crate::raft::uncertainty::Ballot;
use crate::raft::unsynced::Policy;
use crate::raft::{Raft, Transition};
use crate::time::{Instant, Now};

impl Raft {
    /// Notes that the process of `member` is dead. Starts an election soon if it was the leader.
    pub(crate) fn member_lost(&mut self, now: &Now, member: NodeId) {
        self.local.now = now.monotonic;
        self.local.election.lose(member);
        self.local.events.on_disconnected(self.local.election.term(), member);
        if self.local.election.is_leader() || self.local.election.leader() != Some(member) {
            return;
        }
        self.local.become_leaderless(EventReason::LeaderDisconnected);
        self.following.lost_at = Some(self.local.now);
        self.local.transitions.push_back(Transition::LeaderLost);
        self.local.election_timer.expire_soon(self.local.now, &mut self.local.rng);
    }

    /// Reports that part of a message has arrived from `member`.
    pub fn note_contact(&mut self, now: &Now, member: NodeId) {
        self.local.now = now.monotonic;
        if self.local.election.leader() == Some(member) && !self.local.election.is_leader() {
            self.following.on_leader_contact(&mut self.local);
        }
    }

    /// Begins or ends a delay of the first election, which the only voter would start at once.
    pub fn set_election_delay(&mut self, until: Instant, is_on: bool) {
        let timer = &mut self.local.election_timer;
        if is_on { timer.expire_at(until) } else { timer.cancel(until) }
    }

    pub(super) fn tick_election(&mut self) {
        if self.local.election.is_retired() {
            return self.local.election_timer.stop();
        }
        if self.local.election.vote_lsn() > self.local.log.durable_lsn() {
            return self.local.election_timer.suspend();
        }
        self.local.election_timer.resume(self.local.now, &mut self.local.rng);
        let promised_until = self.local.promised_until();
        inject_bug!(
            self.local,
            RefusalEndsPromise && self.following.lost_at.is_some(),
            promised_until = {
                self.local.promise_end = Some(self.local.now);
                None
            }
        );
        match (self.local.election_timer.deadline(), promised_until) {
            (None, _) if !self.local.election.is_lone_voter() => self.local.postpone_election(),
            (Some(deadline), _) if self.local.now < deadline => {}
            (_, Some(until)) => {
                // The other voters are bound about as long, so the election is still urgent then.
                self.following.lost_at = self.following.lost_at.map(|_| until);
                self.local.election_timer.expire_soon(until, &mut self.local.rng);
            }
            _ if self.local.may_campaign() => self.start_pre_vote(),
            _ => {
                // A node that cannot campaign must still stop redirecting clients to a dead leader.
                self.local.become_leaderless(EventReason::ElectionTimeout);
                self.local.transitions.push_back(Transition::LeaderLost);
                self.local.postpone_election();
            }
        }
    }

    fn start_pre_vote(&mut self) {
        self.local.postpone_election();
        let lost_at = self.following.lost_at;
        let is_leader_dead = lost_at.is_some_and(|at| self.local.is_within_election_timeout(at));
        if is_leader_dead {
            // The other voters may not have noticed the leader's death yet, and this node may be
            // the only one whose log can win.
            self.local.election_timer.retry_soon(self.local.now, &mut self.local.rng);
        }
        self.local.record_pre_vote(is_leader_dead);
        self.local.end_pre_vote();
        self.local.election.become_pre_candidate(self.local.own_ballot());
        self.local.transitions.push_back(Transition::LeaderLost);
        let (end, term) = (*self.local.log.end(), Term(self.local.election.term().0 + 1));
        let (last, last_term) = (end.index, end.term);
        self.local.announce_uncertainty();
        self.local.send_to_voters(&Message::PreVoteRequest { term, last, last_term });
        self.win_election();
    }

    /// Enters the next term as a candidate.
    fn start_election(&mut self, reason: EventReason) {
        self.local.postpone_election();
        let vote_lsn = self.local.log.take_lsn();
        self.local.election.become_candidate(vote_lsn, self.local.own_ballot());
        self.begin_term();
        let (end, term) = (*self.local.log.end(), self.local.election.term());
        let (last, last_term) = (end.index, end.term);
        if !self.local.election.is_lone_voter() {
            self.local.events.record(term, EventKind::ElectionStarted, reason);
        }
        let is_transfer = matches!(reason, EventReason::TransferFrom(_));
        self.local.send_to_voters(&Message::VoteRequest { term, last, last_term, is_transfer });
    }

    /// Persists the new term and resets the per-term state.
    fn begin_term(&mut self) {
        self.local.write_vote();
        self.local.outbox.drop_gated();
        self.local.health.begin_term();
        self.local.policy = Policy::default();
        let new = Following { matched: self.local.log.committed(), ..Following::default() };
        inject_bug!(
            self.local,
            AnnouncementSurvivesTerm,
            new = Following { announced: self.following.announced, ..new }
        );
        self.following = new;
        self.local.transitions.push_back(Transition::NewTerm);
    }

    /// Advances from pre-candidate to candidate, or from candidate to leader, once enough voters
    /// agree.
    pub(super) fn win_election(&mut self) {
        if self.local.election.role() == RaftRole::PreCandidate && self.local.has_won_pre_vote() {
            self.start_election(self.local.events.pre_vote_reason());
        }
        let own_vote_is_durable = self.local.election.vote_lsn() <= self.local.log.durable_lsn();
        inject_bug!(self.local, OwnVoteBeforeDurable, own_vote_is_durable = true);
        if self.local.election.role() == RaftRole::Candidate
            && self.local.election.is_granted()
            && own_vote_is_durable
        {
            self.become_leader();
        }
    }

    fn become_leader(&mut self) {
        let next = self.local.log.end().index.next();
        let now = self.local.last_now();
        self.local.clocks.begin_leadership(self.local.log.end().time, &now);
        self.local.skip_issued_versions();
        if !self.local.election.has_quorum() {
            self.local.skip_lost_entries();
        }
        let (first_index, synced_commit) =
            (self.local.log.next_index(), self.local.log.committed());
        // The sync of the vote has covered the log, so this node can no longer lose those entries.
        self.local.policy = Policy { barrier: first_index, synced_commit, ..Policy::default() };
        self.local.election.become_leader(first_index);
        self.local.end_no_leader();
        self.local.transitions.push_back(Transition::Elected);
        let reason = match self.local.election.is_lone_voter() {
            true => EventReason::OnlyVoter,
            false => EventReason::Votes {
                granted: self.local.election.votes(),
                voters: self.local.election.voters().len(),
            },
        };
        self.local.events.on_elected(self.local.election.term(), self.local.config.id, reason);
        let others =
            self.local.membership.list().members().iter().filter(|m| m.id != self.local.config.id);
        let mut leading =
            Leading::new(others, next, self.local.now, self.local.config.election_timeout);
        inject_bug!(self.local, ReadsSurviveLeadership, leading.rounds.last = self.kept_round);
        leading.send_heartbeats(&mut self.local);
        self.leading = Some(Box::new(leading));
    }

    /// Enters a higher term after a message from `from`.
    pub(super) fn enter_term(&mut self, from: NodeId, term: Term) {
        let reason = match self.leading.as_ref().and_then(|leading| leading.transfer) {
            Some(transfer) if transfer.to == from => EventReason::TransferTo(from),
            _ => EventReason::HigherTerm(from, term),
        };
        self.step_down(reason);
        self.local.events.on_role_ending(&self.local.election, reason);
        inject_bug!(
            self.local,
            TermNotPersisted,
            return self.local.election.enter_term(term, self.local.election.vote_lsn())
        );
        let vote_lsn = self.local.log.take_lsn();
        self.local.election.enter_term(term, vote_lsn);
        self.begin_term();
    }

    /// Steps down in the current term, if this node is the leader.
    pub(super) fn step_down(&mut self, reason: EventReason) {
        let Some(leading) = self.leading.take() else { return };
        inject_bug!(self.local, ReadsSurviveLeadership, self.kept_round = leading.rounds.last);
        self.local.events.record(self.local.election.term(), EventKind::SteppedDown, reason);
        if !self.local.election.is_voter() {
            self.local.election.set_successor(leading.transfer.map(|transfer| transfer.to));
        }
        // The open batch has been neither replicated nor written to the local log.
        let open = self.local.log.take_open(self.local.election.term());
        self.local
            .transitions
            .push_back(Transition::SteppedDown { term: self.local.election.term(), open });
        self.following.matched = self.local.log.committed();
        self.local.election.become_follower(None);
        self.local.postpone_election();
    }

    /// Whether the leader was in contact too recently to allow an election (Raft thesis, section
    /// 4.2.3), or may hold a read lease.
    pub(super) fn has_live_leader(&mut self) -> bool {
        if self.local.election.is_leader() || self.local.promised_until().is_some() {
            return true;
        }
        let last_contact = self.following.last_contact;
        self.local.election.leader().is_some()
            && last_contact.is_some_and(|at| self.local.is_within_election_timeout(at))
    }

    pub(super) fn on_pre_vote_request(
        &mut self,
        from: NodeId,
        term: Term,
        last: LogIndex,
        last_term: Term,
    ) {
        let is_free = term > self.local.election.term() && !self.has_live_leader();
        let (local, last) = (&mut self.local, EntryId { term: last_term, index: last });
        match local.ballot(last).filter(|_| is_free) {
            Some(ballot) => local.send_pre_vote(from, term, ballot),
            None => {
                let term = local.election.term();
                local.send(from, Message::PreVoteReply { term, granted: false });
            }
        }
    }

    /// Starts an election for a leadership transfer. It skips the pre-vote, and voters take part
    /// even though they have a live leader.
    pub(super) fn on_timeout_now(&mut self, from: NodeId) {
        if self.local.election.leader() == Some(from)
            && self.local.election.is_voter()
            && self.local.may_campaign()
        {
            self.start_election(EventReason::TransferFrom(from));
        }
    }

    /// Accepts `leader` as the leader of the current term. A term has at most one leader (Raft
    /// paper, figure 3).
    pub(crate) fn follow(&mut self, leader: NodeId) -> Result<(), Violation> {
        match self.local.election.leader() {
            Some(known) if known == leader => {}
            Some(_) => return Err(Violation("its term has another leader")),
            None => {
                self.local.election.set_successor(None);
                self.local
                    .events
                    .on_role_ending(&self.local.election, EventReason::LeaderIs(leader));
                self.local.election.become_follower(Some(leader));
                self.local.end_no_leader();
                self.local.events.on_leader(self.local.election.term(), leader);
                self.local.transitions.push_back(Transition::Connected);
            }
        }
        self.following.on_leader_contact(&mut self.local);
        Ok(())
    }
}

impl Local {
    pub(super) fn postpone_election(&mut self) {
        self.election_timer.restart(self.now, &mut self.rng);
    }

    /// Becomes a follower or learner without a leader.
    pub(super) fn become_leaderless(&mut self, reason: EventReason) {
        self.events.on_role_ending(&self.election, reason);
        self.election.become_follower(None);
    }

    /// Whether this node may campaign. A repaired node must first recover the entries that it lost,
    /// which may be committed. A node that is loading a snapshot has no state to serve.
    pub(super) fn may_campaign(&self) -> bool {
        inject_bug!(
            self,
            RepairedNodeStands,
            return self.election.may_campaign() && !self.log.is_loading()
        );
        self.election.may_campaign()
            && (!self.log.lacks_former_end() || self.uncertainty.exists())
            && !self.log.is_loading()
            && self.now >= self.abstains_until
    }

    fn record_pre_vote(&mut self, is_leader_dead: bool) {
        let was_candidate = self.election.role() == RaftRole::Candidate;
        let ending = match was_candidate && self.election.is_refused() {
            true => EventReason::VoteRejected,
            false => EventReason::ElectionTimeout,
        };
        self.events.on_role_ending(&self.election, ending);
        let reason = match (was_candidate, is_leader_dead) {
            (true, _) => EventReason::PreviousElectionFailed,
            (false, true) => EventReason::LeaderDisconnected,
            (false, false) => EventReason::ElectionTimeout,
        };
        // The only voter cannot lose, so only its win is reported.
        if !self.election.is_lone_voter() {
            self.events.on_pre_vote(&self.election, reason, self.now, self.config.election_timeout);
        }
    }

    pub(super) fn write_vote(&mut self) {
        let (term, voted_for) = (self.election.term(), self.election.voted_for());
        let record = Record::TermVote { term, voted_for };
        self.outbox.ready.records.push((self.election.vote_lsn(), record));
    }

    fn send_to_voters(&mut self, message: &Message) {
        for voter in self.election.voters().to_vec() {
            if voter != self.config.id {
                self.send(voter, message.clone());
            }
        }
    }

    fn is_within_election_timeout(&self, of: Instant) -> bool {
        self.now.since(of) < self.config.election_timeout
    }

    /// Whether a candidate's log is at least as up to date as this node's (Raft paper, section
    /// 5.4.1).
    pub(super) fn is_up_to_date(&self, last: EntryId) -> bool {
        inject_bug!(self, LongerLogWins, return last.index >= self.log.end().index);
        let own = self.log.claim();
        inject_bug!(self, RepairForgetsFormerEnd, own = self.log.end().id());
        last >= own
    }

    pub(super) fn on_pre_vote_granted(&mut self, from: NodeId, term: Term, ballot: Ballot) {
        let is_pre_candidate = self.election.role() == RaftRole::PreCandidate;
        if is_pre_candidate && term == Term(self.election.term().0 + 1) {
            self.election.grant(from, ballot);
        }
    }

    /// Handles a vote request of the current term.
    pub(super) fn on_vote_request(&mut self, from: NodeId, last: LogIndex, last_term: Term) {
        let is_free = match self.election.voted_for() {
            None => self.election.leader().is_none(),
            Some(voted_for) => voted_for == from,
        };
        inject_bug!(self, VotesTwice && self.election.voted_for().is_some(), is_free = true);
        let (term, last) = (self.election.term(), EntryId { term: last_term, index: last });
        let Some(ballot) = self.ballot(last).filter(|_| is_free) else {
            return self.send(from, Message::VoteReply { term, granted: false });
        };
        if self.election.voted_for() != Some(from) {
            let vote_lsn = self.log.take_lsn();
            self.election.vote_for(from, vote_lsn);
            self.write_vote();
        }
        self.postpone_election();
        // A new leader needs the voters' clocks before it seals its first batch.
        self.send_clock_now(from);
        self.send_vote(from, term, ballot);
    }

    /// Handles a granted vote of the current term.
    pub(super) fn on_vote_granted(&mut self, from: NodeId, ballot: Ballot) {
        if self.election.role() == RaftRole::Candidate {
            self.election.grant(from, ballot);
        }
    }

    /// Handles a rejected vote of the current term.
    pub(super) fn on_vote_rejected(&mut self, from: NodeId) {
        if self.election.role() != RaftRole::Candidate {
            return;
        }
        self.election.refuse(from);
        if self.election.is_refused() {
            // The vote is split, typically after a leader crash, or another log is longer. Waiting
            // does not help, and the retry starts with a pre-vote, which is not disruptive.
            self.election_timer.retry_soon(self.now, &mut self.rng);
        }
    }
}
