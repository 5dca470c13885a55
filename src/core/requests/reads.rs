//! The read path on leaders and followers.

use kvorum_crash::inject_bug;
use kvorum_protocol::limits::LONG_REPLY_BYTES_MIN;
use kvorum_protocol::peer::Message;
use kvorum_protocol::{LogIndex, NodeId, Quorum, Read, Response};

use crate::conditions;
use crate::options::{Options, ReadContext, ReadOutcome};
use crate::output::{Output, POLL_VALUES_BYTES_SOFT, Reply, ReplyTo, value_response};
use crate::raft::{Condition, EntryId, Needed, RaftRole, majority};
use crate::refusal::Refusal;
use crate::replicated::ReplicatedState;
use crate::requests::Requests;
use crate::requests::forwarding::{empty_read, last_entry_up_to};
use crate::requests::local_reads::ReadScope;
use crate::requests::lookup::{get, look_up, look_up_into, value_bytes};
use crate::requests::read_index::Kind;
use crate::requests::read_queue::{OwnedRead, PendingRead};
use crate::requests::read_rounds::FollowerQuery;
use crate::requests::read_time::{time_for_any, watched_keys};
use crate::shards::Shards;
use crate::time::{Instant, Now};

/// Maximum number of pending reads across all connections.
pub(crate) const WAITING_READS_MAX: usize = 1 << 18;

/// No further read is queued once the keys and held values of pending reads reach this size.
pub(crate) const WAITING_READS_BYTES_SOFT: usize = 32 << 20;

/// Returns the quorum of a read. A member without data would deny keys that exist, so it needs at
/// least a majority.
#[inline]
fn sufficient_quorum(replicated: &ReplicatedState, wanted: Option<Quorum>) -> Quorum {
    let is_weak =
        |count| count == 1 || usize::from(count) < majority(replicated.raft.voters().len());
    match wanted.unwrap_or(replicated.config.read_quorum) {
        Quorum::Count(count) if !replicated.raft.has_data() && is_weak(count) => Quorum::Majority,
        quorum => quorum,
    }
}

/// Whether a read is a `WATCH` that needs no confirmation. `EXEC` is confirmed, and compares the
/// versions, which never repeat. So the stale version of a deposed leader can only fail the
/// transaction. That is not true of a missing key, which may be missing again by then.
fn watches_existing_keys(replicated: &ReplicatedState, quorum: Quorum, read: &Read<'_>) -> bool {
    let (Some((database, mut keys)), state) = (watched_keys(read), &replicated.state) else {
        return false;
    };
    quorum == Quorum::Majority
        && keys.all(|key| {
            let item = state.store.item(state.metadata.db_index(database), key);
            item.is_some_and(|item| item.deadline().is_none_or(|it| it > state.read_time))
        })
}

/// Returns the reason why a follower's requests would only wait for their timeout.
#[inline]
pub(super) fn lasting_refusal(replicated: &ReplicatedState) -> Option<Refusal> {
    let health = replicated.raft.health();
    match replicated.raft.leader() {
        _ if health.conditions().is_empty() || replicated.raft.is_leader() => None,
        _ if health.conditions().has(conditions::Condition::Behind) => Some(Refusal::Behind),
        None if health.is_evacuating() => Some(Refusal::NoLeader),
        _ => None,
    }
}

fn answer_query(replicated: &mut ReplicatedState, FollowerQuery { by, id, index }: FollowerQuery) {
    // The follower cannot apply the read index until it learns that it is committed.
    replicated.raft.await_commit(Some(by), index);
    // A frame of its own could be lost or late, and a dry run would then see an earlier time.
    let (term, time) = (replicated.raft.term(), replicated.raft.log_time_for(by));
    replicated.raft.send(by, Message::ReadIndexReply { term, id, index, time });
}

impl Requests {
    /// Starts a linearizable read of nothing.
    pub(crate) fn etcd_barrier(
        &mut self,
        replicated: &mut ReplicatedState,
        shards: &mut Shards,
        now: &Now,
        to: ReplyTo,
    ) -> Result<ReadOutcome<'static>, Refusal> {
        if shards.checks_slots(replicated) && !shards.check_superseded(replicated)? {
            return Ok(ReadOutcome::Later);
        }
        let quorum = self.barrier_quorum(replicated, now, ReadScope::Services);
        inject_bug!(replicated, EtcdReadIsLocal, quorum = kvorum_protocol::Quorum::Count(1));
        let options = Options { quorum: Some(quorum), timeout: None };
        let context = ReadContext { to, after: LogIndex(0), hash: None, options };
        let deferred = self.defer(replicated, now, &context, &empty_read());
        deferred.unwrap_or(Ok(ReadOutcome::Ready(Response::Ok, None)))
    }

    /// Answers a read, or defers it until its quorum is reached and [`ReadContext::after`] is
    /// applied, so that it sees that write and no later write of its connection.
    #[inline(always)]
    pub(crate) fn read<'a>(
        &mut self,
        replicated: &'a mut ReplicatedState,
        shards: &mut Shards,
        now: &Now,
        context: &ReadContext,
        read: &Read<'_>,
        scratch: &'a mut Vec<u8>,
    ) -> Result<ReadOutcome<'a>, Refusal> {
        if shards.checks_slots(replicated) && !shards.admit_read_to_slots(replicated, read)? {
            return Ok(ReadOutcome::Later);
        }
        let is_immediate = self.may_read_now(replicated, context.options.quorum, context.after);
        if !(is_immediate && replicated.has_order_for(read))
            && let Some(deferred) = self.defer(replicated, now, context, read)
        {
            return deferred;
        }
        let _muted = context.to.is_no_touch.then(|| replicated.state.store.usage.mute());
        if let Read::Get(key) = read {
            let found = get(replicated, key, context.hash)?;
            return Ok(ReadOutcome::Ready(value_response(found), found));
        }
        scratch.clear();
        match look_up(&replicated.state, read, context.to.connection, context.hash, scratch)? {
            Some(response) => Ok(ReadOutcome::Ready(response, None)),
            None => Ok(self.defer_long_reply(replicated, now, context, read)),
        }
    }

    /// Repeats a read in the next poll, before any further entry, because only an [`Output`] can
    /// carry its long reply.
    #[cold]
    fn defer_long_reply(
        &mut self,
        replicated: &ReplicatedState,
        now: &Now,
        context: &ReadContext,
        read: &Read<'_>,
    ) -> ReadOutcome<'static> {
        let deadline = now.monotonic.after(replicated.config.quorum_timeout);
        let (to, read, arrival) =
            (context.to, OwnedRead::new(read), replicated.raft.log().next_index());
        let after = replicated.raft.log().applied();
        self.reads.push(
            after,
            PendingRead {
                to,
                read,
                hash: None,
                condition: None,
                after,
                follows_announced: false,
                deadline,
                arrival,
            },
        );
        ReadOutcome::Waiting { value_bytes: LONG_REPLY_BYTES_MIN }
    }

    /// Whether the next poll can answer a pending read.
    #[inline]
    pub(crate) fn has_answerable_read(&self, replicated: &ReplicatedState) -> bool {
        self.reads.first_index().is_some_and(|index| index <= replicated.raft.log().applied())
            && !replicated.is_loading()
    }

    /// Whether a read that must see entry `after` need not wait. The fast path around `defer`.
    #[inline(always)]
    pub(crate) fn may_read_now(
        &self,
        replicated: &ReplicatedState,
        quorum: Option<Quorum>,
        after: LogIndex,
    ) -> bool {
        if after.max(replicated.first_readable()) > replicated.raft.log().applied() {
            return false;
        }
        let expiry = replicated.state.store.expiry();
        let is_local = match quorum.unwrap_or(replicated.config.read_quorum) {
            Quorum::Count(1) => !replicated.raft.voters().is_empty() && replicated.raft.has_data(),
            Quorum::Majority => {
                replicated.raft.election().is_lone_voter()
                    && replicated.is_ready()
                    && !(expiry.has_deadlines() && expiry.ends_by(replicated.state.read_time))
            }
            Quorum::All | Quorum::Count(_) => false,
        };
        is_local
            && !replicated.applying.is_paused()
            && !replicated.is_loading()
            && self.forwarding.is_idle()
    }

    /// Refuses the pending reads of a follower that is behind or cut off. Their clients may have
    /// set a long timeout, and can use another node.
    pub(crate) fn refuse_stalled_reads(&mut self, replicated: &ReplicatedState) {
        if let Some(refusal) = lasting_refusal(replicated) {
            let mut refused = Vec::new();
            let applied = replicated.raft.log().applied();
            // A local read with a long reply only waits for the next poll.
            if self.reads.first_index().is_none_or(|index| index > applied) {
                self.retain_reads(|to, _| {
                    refused.push(to);
                    false
                });
            }
            refused.into_iter().for_each(|to| self.replies.refuse(to, refusal));
        }
    }

    /// Defers or rejects a read. Returns `None` if it can be answered now.
    pub(super) fn defer(
        &mut self,
        replicated: &mut ReplicatedState,
        now: &Now,
        context: &ReadContext,
        read: &Read<'_>,
    ) -> Option<Result<ReadOutcome<'static>, Refusal>> {
        let quorum = sufficient_quorum(replicated, context.options.quorum);
        if let Some(refusal) = lasting_refusal(replicated).filter(|_| quorum != Quorum::Count(1)) {
            return Some(Err(refusal));
        }
        if replicated.is_loading() || !replicated.has_order_for(read) {
            return Some(Ok(ReadOutcome::Later));
        }
        let voters = match replicated.quorum_size(quorum) {
            Ok(voters) => voters,
            Err(refusal) => return Some(Err(refusal)),
        };
        let mut after = context.after;
        if context.to.forwards {
            if let Some(outcome) = self.forwarding.hold_read(replicated, now, context, read, quorum)
            {
                return Some(Ok(outcome));
            }
            after = last_entry_up_to(replicated, after);
        }
        let is_local = quorum == Quorum::Count(1);
        // A leader that is the only voter needs no confirmation.
        let is_confirmed =
            is_local || (replicated.raft.election().is_lone_voter() && replicated.raft.is_leader());
        after = after.max(replicated.first_readable());
        // Another member may already have applied and returned later entries.
        if !is_local && replicated.is_between_slices() {
            after = after.max(replicated.raft.log().committed());
        }
        if !is_confirmed || (!is_local && !replicated.is_ready()) {
            let timeout = context.options.timeout.unwrap_or(replicated.config.quorum_timeout);
            let deadline = now.monotonic.after(timeout);
            let RaftRole::Leader { first_index } = replicated.raft.election().role() else {
                return Some(
                    self.queue_on_follower(replicated, quorum, voters, context, read, deadline),
                );
            };
            inject_bug!(replicated, ReadsBeforeNoop, first_index = LogIndex(0));
            after = after.max(first_index);
            if quorum != Quorum::Majority {
                // Every entry on a voter that still follows this leader came from this log.
                after = after.max(LogIndex(replicated.raft.log().next_index().0 - 1));
            }
            inject_bug!(replicated, ReadsWithoutRound, is_confirmed = true);
            if !is_confirmed {
                let needed = match quorum {
                    Quorum::Majority => Needed::Majority,
                    Quorum::All | Quorum::Count(_) => Needed::Count(voters),
                };
                inject_bug!(replicated, ReadsOneVoterLess, needed = Needed::Count(voters - 1));
                let Some(time) = self.times.of(replicated, context.to, read, context.hash) else {
                    return Some(Ok(ReadOutcome::Later));
                };
                after = after.max(time);
                let condition = replicated.raft.leadership().condition(needed, after);
                let executes_now =
                    after.max(condition.announced) <= replicated.raft.log().applied();
                if executes_now && watches_existing_keys(replicated, quorum, read) {
                    return None;
                }
                return Some(self.hold(replicated, condition, after, context, read, deadline));
            }
        }
        if !is_local {
            let Some(time) = self.times.of(replicated, context.to, read, context.hash) else {
                return Some(Ok(ReadOutcome::Later));
            };
            after = after.max(time);
        }
        if after > replicated.raft.log().applied() {
            let timeout = context.options.timeout.unwrap_or(replicated.config.quorum_timeout);
            return Some(self.wait_for(
                replicated,
                after,
                context,
                read,
                now.monotonic.after(timeout),
                None,
            ));
        }
        None
    }

    fn wait_for(
        &mut self,
        replicated: &ReplicatedState,
        after: LogIndex,
        context: &ReadContext,
        read: &Read<'_>,
        deadline: Instant,
        condition: Option<Condition>,
    ) -> Result<ReadOutcome<'static>, Refusal> {
        if self.is_full_of_reads(replicated, after) {
            return Ok(ReadOutcome::Later);
        }
        let (to, arrival) = (context.to, replicated.raft.log().next_index());
        let (state, hash) = (&replicated.state, context.hash);
        let (value_bytes, read) = (value_bytes(state, read, hash), OwnedRead::new(read));
        self.reads.use_secret(state.store.table.secret());
        let announced = condition.filter(|it| it.announced > after);
        announced.inspect(|it| self.rounds.await_commits(*it));
        let index = announced.map_or(after, |it| it.announced);
        // The condition omits the announced entries if `after` covers them.
        let follows_announced = replicated.raft.leadership().announced() > LogIndex(0);
        self.reads.push(
            index,
            PendingRead { to, read, hash, condition, after, follows_announced, deadline, arrival },
        );
        Ok(ReadOutcome::Waiting { value_bytes })
    }

    /// Executes a read on a cluster's leader, and holds the reply until `condition` has
    /// confirmed the leadership.
    fn hold(
        &mut self,
        replicated: &ReplicatedState,
        condition: Condition,
        after: LogIndex,
        context: &ReadContext,
        read: &Read<'_>,
        deadline: Instant,
    ) -> Result<ReadOutcome<'static>, Refusal> {
        if after.max(condition.announced) > replicated.raft.log().applied() {
            return self.wait_for(replicated, after, context, read, deadline, Some(condition));
        }
        if self.is_full_of_reads(replicated, after) {
            return Ok(ReadOutcome::Later);
        }
        let before = self.rounds.value_bytes();
        let take =
            |values: &mut _| look_up_into(replicated, read, context.to, context.hash, values);
        self.rounds.hold(
            condition,
            context.to,
            read,
            deadline,
            replicated.raft.log().next_index(),
            take,
        );
        let value_bytes = self.rounds.value_bytes() - before;
        Ok(ReadOutcome::Waiting { value_bytes })
    }

    /// Queues a read on a follower until the leader, or R voters, report the index to wait for.
    fn queue_on_follower(
        &mut self,
        replicated: &ReplicatedState,
        quorum: Quorum,
        voters: usize,
        context: &ReadContext,
        read: &Read<'_>,
        deadline: Instant,
    ) -> Result<ReadOutcome<'static>, Refusal> {
        inject_bug!(replicated, ReadsOneVoterLess, voters = voters - 1);
        let kind = match quorum {
            Quorum::Majority => Kind::Leader,
            Quorum::All | Quorum::Count(_) => Kind::Voters(voters),
        };
        if kind == Kind::Leader && replicated.raft.leader().is_none() {
            return Err(replicated.raft.election().not_leader());
        }
        if self.is_full_of_reads(replicated, context.after) {
            return Ok(ReadOutcome::Later);
        }
        self.queries.push(kind, context.to, read, (context.after, deadline));
        Ok(ReadOutcome::Waiting { value_bytes: value_bytes(&replicated.state, read, context.hash) })
    }

    /// Whether the limit on pending reads would make [`read`](crate::Node::read) return
    /// [`Later`](ReadOutcome::Later) for a read that waits for `after`.
    #[inline]
    pub(crate) fn is_full_of_reads(&self, replicated: &ReplicatedState, after: LogIndex) -> bool {
        if replicated.is_loading() {
            return true;
        }
        if replicated.raft.membership().is_alone() && after <= replicated.raft.log().applied() {
            return false;
        }
        self.has_too_many_reads()
    }

    #[inline]
    pub(super) fn has_too_many_reads(&self) -> bool {
        let len = self.reads.len() + self.queries.len() + self.rounds.len();
        let key_bytes = self.reads.key_bytes() + self.queries.key_bytes();
        let bytes = key_bytes + self.rounds.value_bytes();
        len >= WAITING_READS_MAX || bytes >= WAITING_READS_BYTES_SOFT
    }

    /// Starts a heartbeat round if reads are waiting for one.
    pub(crate) fn begin_round(&self, replicated: &mut ReplicatedState) {
        let raft = &replicated.raft;
        let writer = || self.writes.last_connection_after(raft.log().end().index);
        let demand = self.rounds.demand(
            raft.leadership().round(),
            |it| raft.leadership().is_confirmed(it),
            writer,
        );
        replicated.raft.confirm_reads(demand);
    }

    /// Releases the confirmed reads. Returns true if `out` fills up first.
    pub(crate) fn release_reads(
        &mut self,
        replicated: &mut ReplicatedState,
        out: &mut Output,
    ) -> bool {
        if self.rounds.is_empty() {
            return false;
        }
        let (committed, mut answers) = (replicated.raft.log().committed(), Vec::new());
        let more = self.rounds.release(
            out,
            POLL_VALUES_BYTES_SOFT,
            |condition| replicated.raft.leadership().is_confirmed(condition),
            |condition, queries| {
                if condition.announced > committed {
                    self.reads.skip_announced(condition, committed);
                }
                answers.extend(queries.iter().map(|query| (*query, condition.announced)));
            },
        );
        for (mut query, announced) in answers {
            if announced > LogIndex(0) {
                // Those entries may have set TTLs that have passed by now.
                let Some(time) = time_for_any(replicated) else { continue };
                query.index = query.index.max(announced.min(committed)).max(time);
            }
            answer_query(replicated, query);
        }
        more
    }

    pub(crate) fn on_read_index_request(
        &mut self,
        replicated: &mut ReplicatedState,
        from: NodeId,
        id: u64,
    ) {
        let RaftRole::Leader { first_index } = replicated.raft.election().role() else { return };
        // All entries committed by earlier leaders precede the no-op.
        let index = replicated.raft.log().committed().max(first_index);
        inject_bug!(replicated, ReadsBeforeNoop, index = replicated.raft.log().committed());
        // The follower retries if it gets no reply.
        let Some(time) = time_for_any(replicated) else { return };
        let query = FollowerQuery { by: from, id, index: index.max(time) };
        let condition = replicated.raft.leadership().condition_of_query(from, query.index);
        match replicated.raft.leadership().is_confirmed(condition) {
            true => answer_query(replicated, query),
            false => self.rounds.hold_query(condition, query),
        }
    }

    /// Answers the reads that have waited for the applied index; true when `out` is full first, or
    /// `steps` reach `steps_end`.
    pub(crate) fn answer_reads(
        &mut self,
        replicated: &mut ReplicatedState,
        steps_end: u64,
        out: &mut Output,
    ) -> bool {
        if self.has_answerable_read(replicated)
            && replicated.reported_users.are_stale(&replicated.state.store)
        {
            return true;
        }
        self.reads.use_secret(replicated.state.store.table.secret());
        let mut is_spent = replicated.steps() >= steps_end;
        while !is_spent
            && let Some(waiting) =
                self.reads.take(replicated.raft.log().applied(), &replicated.state.store.table)
        {
            let Some(waiting) = self.postpone_if_expired(replicated, waiting) else { continue };
            let read = waiting.read.borrow();
            if let Some(condition) = waiting.condition
                && !replicated.raft.leadership().is_confirmed(condition)
            {
                assert!(replicated.raft.is_leader(), "conditions end with leadership");
                self.rounds.hold(
                    condition,
                    waiting.to,
                    &read,
                    waiting.deadline,
                    waiting.arrival,
                    |values| look_up_into(replicated, &read, waiting.to, waiting.hash, values),
                );
            } else {
                let (to, values) = (waiting.to, &mut out.values);
                let answer = look_up_into(replicated, &read, to, waiting.hash, values);
                out.replies.push(Reply { to, answer });
            }
            // A GET takes no steps.
            is_spent = out.values.total_bytes() >= POLL_VALUES_BYTES_SOFT
                || !matches!(read, Read::Get(_)) && replicated.steps() >= steps_end;
        }
        is_spent
    }

    /// Returns a read, unless it has waited for announced entries and would see a key whose TTL
    /// these have set and which has expired. It then waits for a later log time.
    #[inline]
    fn postpone_if_expired(
        &mut self,
        replicated: &mut ReplicatedState,
        read: PendingRead,
    ) -> Option<PendingRead> {
        let Some(condition) = read.condition.filter(|_| read.follows_announced) else {
            return Some(read);
        };
        let applied = replicated.raft.log().applied();
        let time = self.times.of(replicated, read.to, &read.read.borrow(), None);
        // The read must not see its connection's later writes.
        let before_writes = |time: LogIndex| {
            let first = self.writes.first_of(read.to.connection, read.arrival);
            first.map_or(time, |it| time.min(LogIndex(it.0 - 1)))
        };
        // If the log has no capacity for a later time, the check is repeated at its present end.
        // A `WATCH` must not wait like that, because the later reads of its connection would not.
        let (end, follows_announced) = (replicated.raft.log().end().index, time.is_none());
        let time = time.unwrap_or(end.max(applied.next()));
        let after = Some(time).filter(|it| *it > applied).map(before_writes);
        let Some(after) = after.filter(|it| *it > applied) else { return Some(read) };
        if follows_announced && (after > end || watched_keys(&read.read.borrow()).is_some()) {
            self.replies.refuse(read.to, Refusal::Busy);
            return None;
        }
        let condition = Some(condition.without_announced());
        self.reads.push(after, PendingRead { after, condition, follows_announced, ..read });
        None
    }

    /// See [`Shortcuts::pin_reads`](crate::Shortcuts::pin_reads).
    pub(crate) fn pin_reads(&mut self, replicated: &ReplicatedState, first: ReplyTo) -> bool {
        if !replicated.raft.is_leader() {
            inject_bug!(replicated, ReadNotPinned, return true);
            return self.forwarding.pin_reads(first);
        }
        let next = replicated.raft.log().next_index();
        let is_pinned = self.reads.awaits_exactly(first, LogIndex(next.0 - 1))
            || replicated.applied().next() == next && self.rounds.holds_latest(first, next);
        while self.pins.pop_front_if(|(_, index)| *index <= replicated.applied()).is_some() {}
        self.pins.extend(is_pinned.then_some((first, next)));
        is_pinned
    }

    /// Sends the queries of this turn.
    pub(crate) fn send_queries(&mut self, replicated: &mut ReplicatedState) {
        let (timeout, term, leader) =
            (replicated.config.query_timeout(), replicated.raft.term(), replicated.raft.leader());
        let mut sent = Vec::new();
        self.queries.send(replicated.raft.now(), timeout, |kind, id| {
            let can_send = kind != Kind::Leader || leader.is_some();
            if can_send {
                sent.push((kind, id));
            }
            can_send
        });
        for (kind, id) in sent {
            if kind == Kind::Leader {
                let leader = leader.expect("it was checked");
                replicated.raft.send(leader, Message::ReadIndexRequest { term, id });
                continue;
            }
            for voter in replicated.raft.voters().to_vec() {
                if voter != replicated.config.id {
                    replicated.raft.send(voter, Message::DurableRequest { term, id });
                } else if !replicated.raft.sync_state().is_uncertain() {
                    let EntryId { term: last_term, index: last } =
                        replicated.raft.log().durable_claim();
                    self.queries.answer(id, voter, last_term, last);
                }
            }
        }
    }

    /// Moves the reads of completed queries to the queue of reads that wait for an index.
    pub(crate) fn settle_queries(&mut self, replicated: &ReplicatedState) {
        loop {
            let applied = replicated.raft.log().applied();
            let applied_term =
                replicated.raft.log().terms().term_at(applied).expect("it is in the log");
            inject_bug!(
                replicated,
                FollowerReadsAtOnce,
                applied_term = kvorum_protocol::Term(u64::MAX)
            );
            // Once an entry of a later term is applied, a missing entry of an earlier term is lost.
            let is_here = |kind, term, index| match kind {
                Kind::Leader => true,
                Kind::Voters(_) => applied >= index || applied_term > term,
            };
            let Some((kind, reads, index)) = self.queries.take_ready(is_here) else {
                return;
            };
            let index = if kind == Kind::Leader { index } else { applied };
            inject_bug!(replicated, FollowerReadsAtOnce, index = applied);
            for read in reads {
                let at = read.after.max(index).max(replicated.first_readable());
                let (to, deadline) = (read.to, read.deadline);
                let read = PendingRead {
                    follows_announced: false,
                    to,
                    read: read.read,
                    hash: None,
                    condition: None,
                    after: at,
                    deadline,
                    arrival: at,
                };
                self.reads.push(at, read);
            }
        }
    }
}
