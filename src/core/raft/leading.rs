//! The leader's side: heartbeats, replication and commit.

use std::time::Duration;

use kvorum_crash::inject_bug;
use kvorum_protocol::limits::APPEND_BYTES_SOFT;
use kvorum_protocol::peer::{Append, Level, Message};
use kvorum_protocol::{Batch, LogIndex, Member, NodeId, Term};

use crate::raft::confirming::Rounds;
use crate::raft::event::EventReason;
use crate::raft::grants::{Appends, Holders};
use crate::raft::local::Local;
use crate::raft::member_changes::is_voter;
use crate::raft::outbox::Fetch;
use crate::raft::progress::Progress;
use crate::raft::quorum::majority;
use crate::raft::read_lease::LeaderLease;
use crate::raft::receive::Violation;
use crate::raft::stall::Stall;
use crate::raft::transfer::Transfer;
use crate::raft::{Raft, Transition};
use crate::time::{Instant, Now};

/// Maximum delay before followers are notified of a commit when no further Append follows.
const COMMIT_NOTICE_DELAY: Duration = Duration::from_millis(5);

/// Size limit of one fetch: a few Appends.
const FETCH_BYTES: usize = 4 << 20;

/// The state that exists only on a leader.
#[derive(Debug)]
pub struct Leading {
    /// All other members.
    pub members: Vec<Progress>,
    /// The heartbeat rounds that confirm reads.
    pub(super) rounds: Rounds,
    pub(super) lease: LeaderLease,
    pub(super) holders: Holders,
    pub(super) appends: Appends,
    /// The leadership transfer in progress, if any.
    pub transfer: Option<Transfer>,
    heartbeat_at: Instant,
    /// When to send an early heartbeat to announce a commit. Never, if all members are up to date.
    commit_notice_at: Instant,
    /// When to run the next check-quorum (Raft thesis, section 6.2).
    check_quorum_at: Instant,
    /// The last durable index that it has [announced](super::announcing) to any member.
    pub(super) announced: LogIndex,
    /// The earliest time at which this leader tries again to step down because it is unfit.
    pub step_down_at: Instant,
    pub(super) stall: Stall,
}

impl Leading {
    /// Creates the state of a new leader whose log ends before `next`. `others` are the other
    /// members.
    pub fn new<'a>(
        others: impl Iterator<Item = &'a Member>,
        next: LogIndex,
        now: Instant,
        election_timeout: Duration,
    ) -> Leading {
        let progress = |member: &Member| Progress::new(member.id, is_voter(member.role), next, now);
        Leading {
            members: others.map(progress).collect(),
            rounds: Rounds::default(),
            lease: LeaderLease::default(),
            holders: Holders::default(),
            appends: Appends::after(LogIndex(next.0 - 1)),
            transfer: None,
            heartbeat_at: now,
            commit_notice_at: Instant::NEVER,
            check_quorum_at: now.after(election_timeout),
            announced: LogIndex(0),
            step_down_at: now,
            stall: Stall::new(now),
        }
    }

    /// The next heartbeat, check-quorum, transfer timeout or end of a grant.
    pub fn deadline(&self, is_alone: bool) -> Instant {
        if is_alone {
            return self.holders.deadline();
        }
        let transfer = self.transfer.as_ref().map_or(Instant::NEVER, |transfer| transfer.deadline);
        self.next_heartbeat().min(self.check_quorum_at).min(transfer).min(self.holders.deadline())
    }

    fn next_heartbeat(&self) -> Instant {
        self.heartbeat_at.min(self.commit_notice_at).min(self.rounds.broadcast_at)
    }

    /// Returns the progress of another member.
    pub fn member_mut(&mut self, id: NodeId) -> Option<&mut Progress> {
        self.members.iter_mut().find(|member| member.id == id)
    }

    /// Runs the leader's timers. Fails with the reason why the leader must step down.
    pub(super) fn tick(&mut self, local: &mut Local) -> Result<(), EventReason> {
        let (now, timeout) = (local.now, local.config.election_timeout);
        let resend_timeout = local.config.resend_timeout;
        self.tick_grants(local);
        if self.members.is_empty() {
            return Ok(());
        }
        self.members.iter_mut().for_each(|member| member.check(now, timeout, resend_timeout));
        if now >= self.check_quorum_at {
            self.check_quorum_at = now.after(timeout);
            self.check_responses(local)?;
        }
        self.tick_transfer(local)?;
        self.end_stall(local)?;
        if now >= self.next_heartbeat() {
            self.send_heartbeats(local);
        }
        Ok(())
    }

    /// Checks that a majority of the voters has responded within an election timeout.
    fn check_responses(&self, local: &mut Local) -> Result<(), EventReason> {
        let (term, voters) = (local.election.term(), local.election.voters().len());
        let mut reachable = local.own_votes();
        for member in &self.members {
            if member
                .last_contact
                .is_some_and(|at| local.now.since(at) < local.config.election_timeout)
            {
                reachable += usize::from(member.is_voter);
            } else {
                local.events.on_silence(term, member.id);
            }
        }
        if reachable < majority(voters) {
            let reason = EventReason::NoQuorum { reachable, voters };
            local.events.on_no_quorum(term, reason);
            return Err(reason);
        }
        Ok(())
    }

    /// Sends a heartbeat to all members.
    pub(super) fn send_heartbeats(&mut self, local: &mut Local) {
        self.heartbeat_at = local.now.after(local.heartbeat_interval());
        self.lease.is_due = true;
        self.commit_notice_at = Instant::NEVER;
        self.members.iter_mut().for_each(|member| member.sent_commit = local.commit_for(member.id));
        self.rounds.note_broadcast();
        let members: Vec<NodeId> = self.members.iter().map(|member| member.id).collect();
        for member in &members {
            local.send(*member, self.rounds.heartbeat(local, *member));
        }
        self.send_policy(local, true);
        local.send_clock(&members);
    }

    pub(super) fn on_ack(
        &mut self,
        local: &mut Local,
        from: NodeId,
        round: u64,
        matched: LogIndex,
        durable: LogIndex,
    ) -> Result<(), Violation> {
        let (now, last) = (local.now, local.log.end().index);
        // A member acknowledges its committed entries without comparing them. Only the next Append
        // reveals a fork, so it gets one even if no entry follows, or a snapshot does.
        let has_next_entry = (local.log.floor()..last).contains(&matched);
        if !has_next_entry && self.member_mut(from).is_some_and(|it| it.next <= matched) {
            local.send_append(from, matched, Vec::new());
        }
        if matched > last || durable > matched || round > self.rounds.last {
            return Err(Violation("it acknowledges entries that this leader never sent"));
        }
        self.holders.acknowledge(from, matched);
        let Some(member) = self.member_mut(from) else { return Ok(()) };
        member.last_contact = Some(now);
        if round > member.round {
            member.round = round;
            member.round_at = now;
        }
        member.acknowledge(matched, durable, now);
        if member.is_voter {
            self.rounds.note_acknowledged(round, now);
        }
        Ok(())
    }

    /// Handles a member's report that it lost acknowledged entries, which no longer count. Entries
    /// already committed remain safe, because the member still votes as if it had them.
    pub(super) fn on_repaired(&mut self, from: NodeId) {
        if let Some(member) = self.member_mut(from) {
            member.forget_durable();
        }
    }

    pub(super) fn on_append_reject(
        &mut self,
        local: &Local,
        from: NodeId,
        prev: LogIndex,
        hint: LogIndex,
        hint_term: Term,
    ) {
        let now = local.now;
        let (hint, _) = local.log.terms().last_up_to(hint, hint_term);
        let Some(member) = self.member_mut(from) else { return };
        member.last_contact = Some(now);
        if prev > LogIndex(0) {
            member.reject(prev, hint, now);
        }
    }

    /// Sends consecutive batches, several to a message.
    fn send_batches(
        &mut self,
        local: &mut Local,
        to: NodeId,
        batches: impl Iterator<Item = Batch>,
    ) {
        let mut batches = batches.peekable();
        while let Some(first) = batches.peek() {
            let prev = LogIndex(first.header().first_index.0 - 1);
            let (mut bytes, mut sent) = (0, Vec::new());
            while let Some(batch) = batches.next_if(|batch| {
                sent.is_empty() || bytes + batch.bytes().len() <= APPEND_BYTES_SOFT
            }) {
                bytes += batch.bytes().len();
                sent.push(batch);
            }
            let last = sent.last().expect("at least the first").header().last_index();
            let member = self.member_mut(to).expect("the recipient is a member");
            member.sent(last, bytes, local.now);
            member.sent_commit = local.commit_for(to);
            local.send_append(to, prev, sent);
        }
    }

    /// Sends each member the entries that its window allows.
    fn replicate(&mut self, local: &mut Local) {
        for at in 0..self.members.len() {
            self.replicate_to(local, at);
        }
        if local.config.read_lease.is_some() {
            self.supervise_holders(local);
        }
        self.announce_awaited_commits(local);
        self.schedule_commit_notice(local);
        self.send_policy(local, false);
    }

    /// Sends the commit index at once to the members whose clients wait for it.
    fn announce_awaited_commits(&mut self, local: &mut Local) {
        // The Append of the open batch will carry the commit index soon enough for watchers.
        let is_idle = local.log.open_entries() == 0;
        for member in &mut self.members {
            let commit = local.commit_for(member.id);
            let awaited = if member.has_watchers && is_idle { commit } else { member.awaited };
            let self_committed = member.announced.min(member.synced);
            if member.sent_commit.max(self_committed) < commit.min(awaited) {
                member.sent_commit = commit;
                local.send(member.id, self.rounds.heartbeat(local, member.id));
            }
        }
    }

    fn replicate_to(&mut self, local: &mut Local, at: usize) {
        let member = &mut self.members[at];
        let id = member.id;
        if let Some(prev) = member.probe_due() {
            local.send_append(id, prev, Vec::new());
            return;
        }
        if !member.is_voter && local.delays_learners() {
            return;
        }
        let end = local.log.end().index;
        loop {
            let member = &mut self.members[at];
            let Some(next) = member.next_to_send().filter(|next| *next <= end) else { break };
            let first_in_memory = local.log.first_in_memory();
            if next < first_in_memory && next <= local.log.floor() {
                member.install();
                break;
            }
            if next < first_in_memory {
                if local.outbox.log_fetches.contains(&id) {
                    return;
                }
                member.fetch();
                let terms = local.log.terms().between(next, first_in_memory);
                let (from, end, bytes_max) = (next, first_in_memory, FETCH_BYTES);
                local.outbox.log_fetches.insert(id);
                local.outbox.ready.fetches.push(Fetch { member: id, from, end, bytes_max, terms });
                return;
            }
            let mut bytes = 0;
            let some = local.log.batches_from(next).take_while(|batch| {
                let is_in = bytes == 0 || bytes + batch.bytes().len() <= APPEND_BYTES_SOFT;
                bytes += batch.bytes().len();
                is_in
            });
            let some: Vec<Batch> = some.cloned().collect();
            self.send_batches(local, id, some.into_iter());
        }
        self.fetch_snapshot_for(local, at);
    }

    /// Schedules an early heartbeat to announce the commit index. Under continuous writes, the
    /// Appends carry it instead.
    fn schedule_commit_notice(&mut self, local: &Local) {
        let is_news = |member: &Progress| member.sent_commit < local.commit_for(member.id);
        self.commit_notice_at = match self.members.iter().any(is_news) {
            true => self.commit_notice_at.min(local.now.after(COMMIT_NOTICE_DELAY)),
            false => Instant::NEVER,
        };
    }

    /// Updates the set of other members. Remaining members keep their progress.
    pub(super) fn track_members(&mut self, local: &Local) {
        let (next, now) = (local.log.end().index.next(), local.now);
        let was_alone = self.members.is_empty();
        let mut before = std::mem::take(&mut self.members);
        for member in local.membership.list().members().iter().filter(|it| it.id != local.config.id)
        {
            let voter = is_voter(member.role);
            let known = before.iter().position(|known| known.id == member.id);
            let known = known.map(|place| before.swap_remove(place));
            let new = || Progress::new(member.id, voter, next, now);
            let mut progress = known.unwrap_or_else(new);
            progress.is_voter = voter;
            self.members.push(progress);
        }
        if was_alone {
            // A single node runs neither the heartbeat nor the check-quorum timer, so start them.
            self.heartbeat_at = now;
            self.check_quorum_at = now.after(local.config.election_timeout);
        }
    }
}

impl Raft {
    /// Reports a new connection to `member`. Messages sent earlier may have been lost.
    pub(crate) fn member_connected(&mut self, now: &Now, member: NodeId) {
        self.local.now = now.monotonic;
        self.local.election.find(member);
        self.local.events.on_connected(self.local.election.term(), member);
        let Some(leading) = &mut self.leading else {
            return self.local.transitions.push_back(Transition::Connected);
        };
        let Some(progress) = leading.member_mut(member) else { return };
        progress.is_disconnected = false;
        progress.has_current_setting = false;
        progress.probe(self.local.now);
        self.local.send(member, leading.rounds.heartbeat(&self.local, member));
    }

    /// Reports that the connection to `member` broke, for an unknown reason. Membership changes do
    /// not count on the member until it reconnects.
    pub fn member_disconnected(&mut self, member: NodeId) {
        self.local.events.on_disconnected(self.local.election.term(), member);
        if let Some(progress) = self.leading.as_mut().and_then(|leading| leading.member_mut(member))
        {
            progress.is_disconnected = true;
        }
    }

    /// Delivers the result of a [`Fetch`]: consecutive batches starting with the one that contains
    /// `from`, or none if the read failed.
    pub fn fetched(&mut self, now: &Now, member: NodeId, from: LogIndex, batches: Vec<Batch>) {
        self.local.now = now.monotonic;
        self.local.outbox.log_fetches.remove(&member);
        let Some(leading) = &mut self.leading else { return };
        let Some(progress) = leading.member_mut(member) else { return };
        if !progress.fetched(from) {
            return;
        }
        let is_sound = batches.first().is_some_and(|first| {
            let header = first.header();
            header.first_index == from
                && self.local.log.terms().term_at(header.first_index) == Some(header.term)
        });
        if !is_sound {
            progress.stall(self.local.now);
            return;
        }
        leading.send_batches(&mut self.local, member, batches.into_iter());
    }

    /// Commits the entries that are durable on a majority. Replicas are counted only for entries of
    /// the leader's own term (Raft paper, section 5.4.2).
    pub(super) fn advance_commit(&mut self) {
        let Some(leading) = &self.leading else { return };
        // At a relaxed level, the synced commit index still rises after the commit.
        let settled = self.local.policy.synced_commit.min(self.local.log.committed());
        if settled >= self.local.log.end().index {
            return;
        }
        let needed = majority(self.local.election.voters().len());
        inject_bug!(self.local, CommitsWithoutQuorum, needed = 1);
        let synced = leading.held_at(&self.local, Level::Always, needed);
        let held = leading.unsynced_commit(&self.local, synced);
        let held = leading.holders.limit(&self.local, held, None);
        let is_own_term = self.local.log.terms().term_at(held) == Some(self.term());
        inject_bug!(self.local, CommitsOldTerm, is_own_term = true);
        if !is_own_term {
            return;
        }
        self.local.policy.synced_commit = self.local.policy.synced_commit.max(synced.min(held));
        if held > self.local.log.committed() {
            self.local.log.commit(held);
            if held > synced {
                leading.assert_unsynced_commit(&self.local, synced, held);
            }
            if self.local.settle_members()
                && let Some(leading) = &mut self.leading
            {
                leading.track_members(&self.local);
            }
        }
    }

    /// On a leader, sends each member the entries that its window allows. If it `announces`, the
    /// followers may [commit](super::announcing) before it does.
    pub(crate) fn replicate(&mut self, announces: bool) {
        if let Some(leading) = &mut self.leading {
            if announces {
                leading.announce_durable(&mut self.local);
            }
            leading.replicate(&mut self.local);
        }
    }

    /// On a leader, sets which members have clients that wait for any commit, such as watchers and
    /// subscribers. These members receive each commit index at once. A new leader has none.
    pub fn set_watching_members(&mut self, has_watchers: impl Fn(NodeId) -> bool) {
        for member in self.leading.iter_mut().flat_map(|leading| &mut leading.members) {
            member.has_watchers = has_watchers(member.id);
        }
    }

    /// Notes that the clients of a member, or of all for `None`, wait for the commit of `index`.
    pub(crate) fn await_commit(&mut self, member: Option<NodeId>, index: LogIndex) {
        let Some(leading) = &mut self.leading else { return };
        for progress in leading.members.iter_mut().filter(|it| member.is_none_or(|id| id == it.id))
        {
            progress.awaited = progress.awaited.max(index);
        }
    }
}

impl Local {
    /// Returns this node's weight in quorums. A removed leader commits its removal without counting
    /// itself (Raft thesis, section 4.2.2).
    pub(super) fn own_votes(&self) -> usize {
        inject_bug!(self, RemovedLeaderCounts, return 1);
        usize::from(self.election.is_voter())
    }

    /// Sends the entries after `prev`, whose term is 0 if it is beyond the end of the log.
    fn send_append(&mut self, to: NodeId, prev: LogIndex, batches: Vec<Batch>) {
        let (term, commit) = (self.election.term(), self.commit_for(to));
        let prev_term = self.log.terms().term_at(prev).unwrap_or(Term(0));
        let has_crc = batches.is_empty() && self.accepts_checksums(to);
        let prev_crc = has_crc.then(|| self.log.crc_at(prev)).flatten();
        let term_crc = self.log.terms().crc_of(prev_term).filter(|_| has_crc);
        let append = Append { term, prev, prev_term, prev_crc, term_crc, commit, batches };
        self.send(to, Message::Append(append));
    }
}
