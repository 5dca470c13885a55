//! The leader's side: heartbeats, replication and commit.

use std::time::Duration;

use kvorum_protocol::limits::APPEND_BYTES_SOFT;
use kvorum_protocol::peer::{Append, Message};
use kvorum_protocol::{Batch, LogIndex, Lsn, Member, NodeId, Term};

use crate::forwarding::Origins;
use crate::node::{Node, Violation};
use crate::output::Fetch;
use crate::pending::read_rounds::Rounds;
use crate::raft::event::EventReason;
use crate::raft::hash_check::HashCheck;
use crate::raft::member_changes::is_voter;
use crate::raft::progress::Progress;
use crate::raft::quorum::{majority, reached_by};
use crate::raft::transfer::Transfer;
use crate::time::{Instant, Now};
use kvorum_crash::inject_bug;

/// Maximum delay before followers are notified of a commit when no further Append follows.
const COMMIT_NOTICE_DELAY: Duration = Duration::from_millis(5);

/// Size limit of one fetch: a few Appends.
const FETCH_BYTES: usize = 4 << 20;

/// The state that exists only on a leader.
#[derive(Debug)]
pub struct Leading {
    /// All other members.
    pub members: Vec<Progress>,
    /// Reads that wait to be confirmed.
    pub rounds: Rounds,
    /// The members' forwarded writes.
    pub(crate) origins: Origins,
    /// The state hash checks.
    pub hash_check: HashCheck,
    /// The leadership transfer in progress, if any.
    pub transfer: Option<Transfer>,
    heartbeat_at: Instant,
    /// When to send an early heartbeat to announce a commit. Never, if all members are up to date.
    commit_notice_at: Instant,
    /// When to run the next check-quorum (Raft thesis, section 6.2).
    check_quorum_at: Instant,
    /// The commit index in the last message to all.
    pub sent_commit: LogIndex,
    /// The fingerprint of the users at the last poll.
    users_print: Option<u64>,
    /// The last durable record, and when it became the last.
    pub durable_since: (Lsn, Instant),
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
            origins: Origins::default(),
            hash_check: HashCheck::default(),
            transfer: None,
            heartbeat_at: now,
            commit_notice_at: Instant::NEVER,
            check_quorum_at: now.after(election_timeout),
            sent_commit: LogIndex(0),
            users_print: None,
            durable_since: (Lsn(0), now),
        }
    }

    /// Updates the set of other members. Remaining members keep their progress.
    pub fn follow_members<'a>(
        &mut self,
        others: impl Iterator<Item = &'a Member>,
        next: LogIndex,
        now: Instant,
        election_timeout: Duration,
    ) {
        let was_alone = self.members.is_empty();
        let mut before = std::mem::take(&mut self.members);
        for member in others {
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
            (self.heartbeat_at, self.check_quorum_at) = (now, now.after(election_timeout));
        }
    }

    /// The next heartbeat, check-quorum or transfer timeout.
    pub fn deadline(&self, is_alone: bool) -> Instant {
        if is_alone {
            return Instant::NEVER;
        }
        let transfer = self.transfer.as_ref().map_or(Instant::NEVER, |transfer| transfer.deadline);
        self.next_heartbeat().min(self.check_quorum_at).min(transfer)
    }

    fn next_heartbeat(&self) -> Instant {
        self.heartbeat_at.min(self.commit_notice_at)
    }

    /// Returns the progress of another member.
    pub fn member_mut(&mut self, id: NodeId) -> Option<&mut Progress> {
        self.members.iter_mut().find(|member| member.id == id)
    }
}

impl Node {
    pub(crate) fn tick_leader(&mut self) {
        let (now, timeout) = (self.now, self.config.election_timeout);
        let resend_timeout = self.config.resend_timeout;
        let leading = self.leading.as_mut().expect("this node is the leader");
        if leading.members.is_empty() {
            return;
        }
        leading.members.iter_mut().for_each(|member| member.check(now, timeout, resend_timeout));
        if now >= leading.check_quorum_at {
            leading.check_quorum_at = now.after(timeout);
            if !self.check_responses() {
                return;
            }
        }
        self.tick_transfer();
        if self.leading.as_ref().is_some_and(|leading| now >= leading.next_heartbeat()) {
            self.send_heartbeats();
        }
    }

    /// Runs check-quorum: steps down and returns false unless a majority of the voters has
    /// responded within an election timeout.
    fn check_responses(&mut self) -> bool {
        let leading = self.leading.as_ref().expect("this node is the leader");
        let (term, voters) = (self.raft.term(), self.raft.voters().len());
        let mut reachable = self.own_votes();
        for member in &leading.members {
            if member
                .last_contact
                .is_some_and(|at| self.now.since(at) < self.config.election_timeout)
            {
                reachable += usize::from(member.is_voter);
            } else {
                self.events.on_silence(term, member.id);
            }
        }
        let has_quorum = reachable >= majority(voters);
        if !has_quorum {
            let reason = EventReason::NoQuorum { reachable, voters };
            self.events.on_no_quorum(term, reason);
            self.step_down(reason);
        }
        has_quorum
    }

    /// Returns this node's weight in quorums. A removed leader commits its removal without counting
    /// itself (Raft thesis, section 4.2.2).
    pub(crate) fn own_votes(&self) -> usize {
        inject_bug!(self, RemovedLeaderCounts, return 1);
        usize::from(self.raft.is_voter())
    }

    /// Sends a heartbeat with the commit index and the current read round to all members.
    pub(crate) fn send_heartbeats(&mut self) {
        let (term, commit) = (self.raft.term(), self.log.committed());
        let leading = self.leading.as_mut().expect("this node is the leader");
        leading.heartbeat_at = self.now.after(self.config.heartbeat);
        (leading.sent_commit, leading.commit_notice_at) = (commit, Instant::NEVER);
        let round = leading.rounds.begun();
        let members: Vec<NodeId> = leading.members.iter().map(|member| member.id).collect();
        for member in &members {
            self.send(*member, Message::Heartbeat { term, commit, round });
        }
        self.send_clock(&members);
    }

    /// Reports a new connection to `member`. Messages sent earlier may have been lost.
    pub fn member_connected(&mut self, now: &Now, member: NodeId) {
        self.now = now.monotonic;
        self.raft.find(member);
        self.events.on_connected(self.raft.term(), member);
        let Some(leading) = &mut self.leading else {
            self.pending.queries.repeat();
            return self.probe_now();
        };
        let Some(progress) = leading.member_mut(member) else { return };
        progress.is_disconnected = false;
        progress.probe(self.now);
        let (term, commit) = (self.raft.term(), self.log.committed());
        let round = leading.rounds.begun();
        self.send(member, Message::Heartbeat { term, commit, round });
    }

    /// Reports that the connection to `member` broke, for an unknown reason. Membership changes do
    /// not count on the member until it reconnects.
    pub fn member_disconnected(&mut self, member: NodeId) {
        self.events.on_disconnected(self.raft.term(), member);
        if let Some(progress) = self.leading.as_mut().and_then(|leading| leading.member_mut(member))
        {
            progress.is_disconnected = true;
        }
    }

    pub(crate) fn on_ack(
        &mut self,
        from: NodeId,
        round: u64,
        matched: LogIndex,
        durable: LogIndex,
    ) -> Result<(), Violation> {
        let (now, last) = (self.now, self.log.end().index);
        let Some(leading) = &mut self.leading else { return Ok(()) };
        if matched > last || durable > matched || round > leading.rounds.begun() {
            return Err(Violation("it acknowledges entries that this leader never sent"));
        }
        let Some(member) = leading.member_mut(from) else { return Ok(()) };
        member.last_contact = Some(now);
        member.round = member.round.max(round);
        member.acknowledge(matched, durable, now);
        Ok(())
    }

    /// Handles a member's report that it lost acknowledged entries, which no longer count. Entries
    /// already committed remain safe, because the member still votes as if it had them.
    pub(crate) fn on_repaired(&mut self, from: NodeId) {
        if let Some(member) = self.leading.as_mut().and_then(|leading| leading.member_mut(from)) {
            member.forget_durable();
        }
    }

    pub(crate) fn on_append_reject(
        &mut self,
        from: NodeId,
        prev: LogIndex,
        hint: LogIndex,
        hint_term: Term,
    ) {
        let now = self.now;
        let (hint, _) = self.log.terms().last_up_to(hint, hint_term);
        let Some(leading) = &mut self.leading else { return };
        let Some(member) = leading.member_mut(from) else { return };
        member.last_contact = Some(now);
        if prev > LogIndex(0) {
            member.reject(prev, hint, now);
        }
    }

    /// Delivers the result of a [`Fetch`]: consecutive batches starting with the one that contains
    /// `from`, or none if the read failed.
    pub fn fetched(&mut self, now: &Now, member: NodeId, from: LogIndex, batches: Vec<Batch>) {
        self.now = now.monotonic;
        self.outbox.log_fetches.finish(member);
        let Some(leading) = &mut self.leading else { return };
        let Some(progress) = leading.member_mut(member) else { return };
        if !progress.fetched(from) {
            return;
        }
        let is_sound = batches.first().is_some_and(|first| {
            let header = first.header();
            header.first_index == from
                && self.log.terms().term_at(header.first_index) == Some(header.term)
        });
        if !is_sound {
            progress.stall(self.now);
            return;
        }
        self.send_batches(member, batches.into_iter());
    }

    /// Sends consecutive batches, several to a message.
    fn send_batches(&mut self, to: NodeId, batches: impl Iterator<Item = Batch>) {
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
            let leading = self.leading.as_mut().expect("this node is the leader");
            let member = leading.member_mut(to).expect("the recipient is a member");
            member.sent(last, bytes, self.now);
            member.sent_commit = self.log.committed();
            self.send_append(to, prev, sent);
        }
    }

    fn send_append(&mut self, to: NodeId, prev: LogIndex, batches: Vec<Batch>) {
        let (term, commit) = (self.raft.term(), self.log.committed());
        let prev_term = self.log.terms().term_at(prev).expect("it is in the log");
        self.send(to, Message::Append(Append { term, prev, prev_term, commit, batches }));
    }

    /// Sends each member the entries that its window allows.
    pub(crate) fn replicate(&mut self) {
        let Some(leading) = &self.leading else { return };
        for at in 0..leading.members.len() {
            self.replicate_to(at);
        }
        self.announce_awaited_commits();
        self.schedule_commit_notice();
    }

    /// Sends the commit index at once to the members whose clients wait for it. A change of users
    /// concerns all members, because each authorizes its own clients.
    fn announce_awaited_commits(&mut self) {
        let (term, commit, users) = (self.raft.term(), self.log.committed(), self.users_print());
        let Some(leading) = &mut self.leading else { return };
        let (round, mut waiting) = (leading.rounds.begun(), Vec::new());
        if leading.users_print.replace(users).is_some_and(|former| former != users) {
            leading.members.iter_mut().for_each(|it| it.awaited = it.awaited.max(commit));
        }
        for member in &mut leading.members {
            if member.sent_commit.max(leading.sent_commit) < commit.min(member.awaited) {
                member.sent_commit = commit;
                waiting.push(member.id);
            }
        }
        waiting
            .into_iter()
            .for_each(|id| self.send(id, Message::Heartbeat { term, commit, round }));
    }

    fn replicate_to(&mut self, at: usize) {
        let member = &mut self.leading.as_mut().expect("this node is the leader").members[at];
        let id = member.id;
        if let Some(prev) = member.probe_due() {
            self.send_append(id, prev, Vec::new());
            return;
        }
        let end = self.log.end().index;
        loop {
            let member = &mut self.leading.as_mut().expect("this node is the leader").members[at];
            let Some(next) = member.next_to_send().filter(|next| *next <= end) else { break };
            let first_in_memory = self.log.first_in_memory();
            if next < first_in_memory && next <= self.log.floor() {
                member.install();
                break;
            }
            if next < first_in_memory {
                if self.outbox.log_fetches.is_outstanding(id) {
                    return;
                }
                member.fetch();
                let terms = self.log.terms().between(next, first_in_memory);
                let (from, end, bytes_max) = (next, first_in_memory, FETCH_BYTES);
                self.outbox
                    .log_fetches
                    .start(id, Fetch { member: id, from, end, bytes_max, terms });
                return;
            }
            let mut bytes = 0;
            let some = self.log.batches_from(next).take_while(|batch| {
                let is_in = bytes == 0 || bytes + batch.bytes().len() <= APPEND_BYTES_SOFT;
                bytes += batch.bytes().len();
                is_in
            });
            let some: Vec<Batch> = some.cloned().collect();
            self.send_batches(id, some.into_iter());
        }
        self.fetch_snapshot_for(at);
    }

    /// Schedules an early heartbeat to announce the commit index. Under continuous writes, the
    /// Appends carry it instead.
    fn schedule_commit_notice(&mut self) {
        let (now, committed) = (self.now, self.log.committed());
        let Some(leading) = &mut self.leading else { return };
        let is_news = |member: &Progress| member.sent_commit.max(leading.sent_commit) < committed;
        leading.commit_notice_at = match leading.members.iter().any(is_news) {
            true => leading.commit_notice_at.min(now.after(COMMIT_NOTICE_DELAY)),
            false => Instant::NEVER,
        };
    }

    /// Returns the last index that is durable on at least `voters` voters, according to their
    /// acknowledgements and the local disk.
    pub(crate) fn held_by(&self, voters: usize) -> LogIndex {
        let Some(leading) = &self.leading else { return LogIndex(0) };
        let own = self.log.durable();
        inject_bug!(self, CountsOwnUnsynced, own = self.log.end().index);
        let counts = |member: &&Progress| member.is_voter;
        inject_bug!(self, LearnersCount, counts = |_: &&Progress| true);
        let others = leading.members.iter().filter(counts).map(|member| member.durable);
        let own = std::iter::repeat_n(own, self.own_votes());
        reached_by(voters, others.chain(own)).unwrap_or_default()
    }

    /// Commits the entries that are durable on a majority. Replicas are counted only for entries of
    /// the leader's own term (Raft paper, section 5.4.2).
    pub(crate) fn advance_commit(&mut self) {
        if !self.raft.is_leader() {
            return;
        }
        let needed = majority(self.raft.voters().len());
        inject_bug!(self, CommitsWithoutQuorum, needed = 1);
        let held = self.held_by(needed);
        let is_own_term = self.log.terms().term_at(held) == Some(self.raft.term());
        inject_bug!(self, CommitsOldTerm, is_own_term = true);
        if held > self.log.committed() && is_own_term {
            self.log.commit(held);
            self.settle_members();
        }
    }
}
