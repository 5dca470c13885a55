//! The writes that this node forwards, from their arrival until their entries are applied.

use std::collections::{BTreeMap, VecDeque};

use bytes::{Bytes, BytesMut};
use kvorum_commands::cluster_version_of;
use kvorum_crash::inject_bug;
use kvorum_protocol::limits::{APPEND_BYTES_SOFT, FORWARDING_BYTES_SOFT, FORWARDING_WRITES_MAX};
use kvorum_protocol::peer::{Forward, ForwardReport, Message};
use kvorum_protocol::{Command, LogIndex, NodeId, Quorum, SessionSequence, Term};
use kvorum_state::apply::Entry;
use kvorum_state::outcome::ApplyResult;

use super::leader::refusal_of;
use crate::delays::Delay;
use crate::options::{Options, WriteOutcome};
use crate::output::{Answer, Output, Replies, Reply, ReplyTo};
use crate::refusal::{NotAdmitted, Refusal};
use crate::replicated::ReplicatedState;
use crate::replicated::limits::admission::{Sender, disk_refusal};
use crate::replicated::limits::databases::awaits_eviction;
use crate::requests::Requests;
use crate::requests::admission::Admission;
use crate::requests::authorization::Principal;
use crate::requests::forwarding::Forwarding;
use crate::requests::read_time::time_for_any;
use crate::requests::write_queue::ALL_VOTERS;
use crate::shards::Shards;
use crate::time::{Instant, Now};

/// Commands are encoded into shared buffers of this size.
const CHUNK_BYTES: usize = 64 << 10;

/// The writes of a connection since it last had none in flight.
#[derive(Debug, Default)]
struct Pipeline {
    last_number: u64,
    bytes: usize,
}

/// A write that is not applied yet.
#[derive(Debug)]
struct Write {
    /// Its number in order of arrival, from 1.
    number: u64,
    /// `None` once the client has received an error.
    to: Option<ReplyTo>,
    deadline: Instant,
    /// Its principal, if any, and its command.
    command: Bytes,
    /// Its W, unless that is a majority.
    voters: Option<usize>,
    /// Once it is sent: its sequence number, or its index if this node has appended it.
    position: u64,
    /// Whether it is sent again if its entry is lost.
    is_resent: bool,
}

/// The writes in order of arrival. The first `sent` of them were sent in `term`.
#[derive(Debug, Default)]
pub(super) struct Writes {
    queue: VecDeque<Write>,
    sent: usize,
    term: Term,
    /// Whether this node was the leader of `term`, and has appended the writes itself.
    is_own_term: bool,
    /// The next sequence number in `term`.
    next_sequence: u64,
    /// The number of the latest write.
    last_number: u64,
    /// The connections whose latest write awaits its reply.
    pipelines: BTreeMap<u64, Pipeline>,
    bytes: usize,
    buffer: BytesMut,
    /// When to ask whether the sent writes have arrived.
    pub(super) probe_at: Instant,
}

impl Writes {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.queue.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    #[inline]
    pub(super) fn has_sent(&self) -> bool {
        self.sent > 0
    }

    pub(super) fn is_full(&self) -> bool {
        self.queue.len() >= FORWARDING_WRITES_MAX || self.bytes >= FORWARDING_BYTES_SOFT
    }

    /// Whether there are unsent writes, and the outcomes of those of earlier terms are known.
    #[inline]
    pub(super) fn may_send(&self, term: Term) -> bool {
        self.sent < self.queue.len() && (self.sent == 0 || self.term == term)
    }

    /// Returns the next sequence number in a term.
    pub(super) fn next_sequence(&self, term: Term) -> u64 {
        if self.term == term { self.next_sequence } else { 0 }
    }

    /// Returns the number that the next write gets.
    pub(super) fn next_number(&self) -> u64 {
        self.last_number + 1
    }

    /// Returns the lowest number of a write that may still be applied.
    pub(super) fn first_number(&self) -> u64 {
        self.queue.front().map_or(self.next_number(), |write| write.number)
    }

    /// Returns the number of a connection's latest write, if that awaits its reply.
    #[inline]
    pub(super) fn last_of(&self, connection: u64) -> Option<u64> {
        self.pipelines.get(&connection).map(|it| it.last_number)
    }

    /// Returns the connection that waits for the write with this number, if any.
    pub(super) fn connection_of(&self, number: u64) -> Option<u64> {
        let at = self.queue.binary_search_by_key(&number, |write| write.number).ok()?;
        Some(self.queue[at].to?.connection)
    }

    /// Makes a connection's write fail if its entry is lost.
    pub(super) fn forbid_resending(&mut self, number: u64, connection: u64) {
        if let Ok(at) = self.queue.binary_search_by_key(&number, |write| write.number) {
            let write = &mut self.queue[at];
            write.is_resent &= write.to.is_none_or(|to| to.connection != connection);
        }
    }

    /// Returns the size of a client's pipeline. An internal connection serves many clients.
    pub(super) fn pipeline_bytes(&self, connection: u64) -> usize {
        let pipeline = self.pipelines.get(&connection).filter(|_| connection < ReplyTo::INTERNAL);
        pipeline.map_or(0, |it| it.bytes)
    }

    /// Queues an unsent write.
    pub(super) fn push(
        &mut self,
        to: ReplyTo,
        deadline: Instant,
        command: &Command<'_>,
        principal: Option<Principal<'_>>,
        voters: Option<usize>,
    ) {
        let length = principal.map_or(0, |it| it.encoded_len()) + command.encoded_len();
        if self.buffer.capacity() < length {
            self.buffer = BytesMut::with_capacity(length.max(CHUNK_BYTES));
        }
        if let Some(principal) = principal {
            principal.encode_with(|part| self.buffer.extend_from_slice(part));
        }
        command.encode_with(|part| self.buffer.extend_from_slice(part));
        let (number, command) = (self.next_number(), self.buffer.split().freeze());
        self.queue.push_back(Write {
            number,
            to: Some(to),
            deadline,
            command,
            voters,
            position: 0,
            is_resent: true,
        });
        let pipeline = self.pipelines.entry(to.connection).or_default();
        *pipeline = Pipeline { last_number: number, bytes: pipeline.bytes.saturating_add(length) };
        self.last_number = number;
        self.bytes += length;
    }

    /// Marks the first unsent write as appended at `index` by this node, the leader of `term`.
    pub(super) fn mark_appended(&mut self, term: Term, index: LogIndex) {
        assert!(self.may_send(term), "writes are in flight in one term at a time");
        self.term = term;
        self.is_own_term = true;
        self.queue[self.sent].position = index.0;
        self.sent += 1;
    }

    /// Removes the write at a place in the queue.
    fn remove(&mut self, at: usize) -> Write {
        let write = self.queue.remove(at).expect("the place is in the queue");
        self.sent -= usize::from(at < self.sent);
        self.bytes -= write.command.len();
        release(&mut self.pipelines, &write);
        write
    }

    /// Keeps all writes from timing out before `time`.
    pub(super) fn postpone(&mut self, time: Instant) {
        self.queue.iter_mut().for_each(|write| write.deadline = write.deadline.max(time));
    }

    /// Fails the writes whose deadline is not after `time`, and returns the earliest other one. A
    /// write that is sent gets `unknown`, and stays until its outcome is known.
    pub(super) fn fail_until(
        &mut self,
        time: Instant,
        unknown: Refusal,
        replies: &mut Replies,
    ) -> Instant {
        let (mut earliest, sent) = (Instant::NEVER, self.sent);
        self.fail_if(replies, |at, write| {
            if write.deadline > time {
                earliest = earliest.min(write.deadline);
                return None;
            }
            Some(if at < sent { unknown } else { Refusal::NoLeader })
        });
        earliest
    }

    /// Fails each unanswered write for which `refusal` returns one, given its place in the queue.
    fn fail_if(
        &mut self,
        replies: &mut Replies,
        mut refusal: impl FnMut(usize, &Write) -> Option<Refusal>,
    ) {
        for (at, write) in self.queue.iter_mut().enumerate() {
            if let Some(to) = write.to
                && let Some(refusal) = refusal(at, write)
            {
                replies.refuse(to, refusal);
                release(&mut self.pipelines, write);
                write.to = None;
            }
        }
        self.drop_answered();
    }

    /// Drops the unsent writes whose clients have received an error.
    fn drop_answered(&mut self) {
        let first_unsent = self.queue.get(self.sent).map_or(u64::MAX, |write| write.number);
        self.queue.retain(|write| {
            let is_kept = write.to.is_some() || write.number < first_unsent;
            self.bytes -= if is_kept { 0 } else { write.command.len() };
            is_kept
        });
    }

    /// Returns the position of the first write, if it is sent.
    fn first_position(&self) -> Option<u64> {
        self.queue.front().filter(|_| self.has_sent()).map(|write| write.position)
    }
}

/// Forgets a write as the latest one of its connection.
fn release(pipelines: &mut BTreeMap<u64, Pipeline>, write: &Write) {
    if let Some(to) = write.to
        && pipelines.get(&to.connection).is_some_and(|it| it.last_number == write.number)
    {
        pipelines.remove(&to.connection);
    }
}

/// The role of an entry that is about to be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Match {
    /// It is not one of this node's writes.
    Other,
    /// It is the first write in the queue.
    Own,
    /// It must not be applied until the output is delivered.
    OutputFull,
}

impl Forwarding {
    /// Queues a write on a node that is not the leader.
    pub(crate) fn forward_write(
        &mut self,
        replicated: &mut ReplicatedState,
        now: &Now,
        to: ReplyTo,
        command: &Command<'_>,
        options: &Options,
        principal: Option<Principal<'_>>,
    ) -> WriteOutcome {
        let quorum = options.quorum.unwrap_or(replicated.config.write_quorum);
        let voters = match replicated.quorum_size(quorum) {
            Ok(voters) => voters,
            Err(refusal) => return WriteOutcome::Refused(refusal),
        };
        let session = Some(SessionSequence { session: 0, sequence: 0 });
        if !(Command { session, ..*command }).fits_in_entry() {
            return WriteOutcome::Refused(Refusal::RequestTooLarge);
        }
        // An older leader would log the command, and every node would find it unknown.
        if replicated.versions().is_known_to_lack(|| cluster_version_of(&command.op))
            || replicated.versions().may_alter(&command.op)
        {
            return WriteOutcome::Refused(Refusal::OldMembers);
        }
        let pipeline_bytes = || self.writes.pipeline_bytes(to.connection);
        if !replicated.state.store.limits.is_empty()
            && awaits_eviction(replicated, &command.op, pipeline_bytes() as u64)
        {
            return replicated.delay(Delay::DatabaseLimit);
        }
        if self.writes.is_full() {
            return replicated.delay(Delay::Forwarding);
        }
        if quorum != Quorum::Majority && self.replication.is_full() {
            return replicated.delay(Delay::Replication);
        }
        let voters = match quorum {
            Quorum::All => Some(ALL_VOTERS),
            Quorum::Count(_) => Some(voters),
            Quorum::Majority => None,
        };
        let deadline =
            now.monotonic.after(options.timeout.unwrap_or(replicated.config.quorum_timeout));
        self.writes.push(to, deadline, command, principal, voters);
        self.timeouts.note(deadline);
        WriteOutcome::Forwarded
    }

    /// Sends the unsent writes to the leader, or refuses them if it cannot take them.
    pub(super) fn send_writes(&mut self, replicated: &mut ReplicatedState, replies: &mut Replies) {
        let term = replicated.raft.term();
        let writes = &self.writes;
        inject_bug!(replicated, ResendsBeforeOutcome && writes.has_sent() && writes.term < term, {
            self.writes.sent = 0;
            return self.writes.drop_answered();
        });
        if !writes.may_send(term) {
            return;
        }
        let (can_forward, refusal) =
            (replicated.forwards_writes(), replicated.raft.election().not_leader());
        let leader = forwarding_leader(replicated);
        let writes = &mut self.writes;
        let first = writes.sent;
        if !can_forward {
            return writes.fail_if(replies, |at, _| (at >= first).then_some(refusal));
        }
        // Until it has caught up, this node may get a snapshot, which would hide the outcomes.
        let Some(leader) = leader.filter(|_| replicated.raft.has_caught_up()) else { return };
        writes.next_sequence = writes.next_sequence(term);
        writes.term = term;
        inject_bug!(
            replicated,
            ForwardsInReverse,
            writes.queue.make_contiguous()[first..].reverse()
        );
        for write in writes.queue.range_mut(first..) {
            write.position = writes.next_sequence;
            writes.next_sequence += 1;
        }
        writes.sent = writes.queue.len();
        writes.is_own_term = false;
        if first == 0 {
            self.postpone_probe(replicated);
        }
        self.transmit(replicated, leader, first);
    }

    /// Transmits the sent writes from place `from` in the queue on.
    fn transmit(&self, replicated: &mut ReplicatedState, leader: NodeId, mut from: usize) {
        let (term, origin) = (replicated.raft.term(), self.origin);
        while from < self.writes.sent {
            let writes = &self.writes;
            let mut bytes = 0;
            let some = writes.queue.range(from..writes.sent).take_while(|write| {
                let fits = bytes < APPEND_BYTES_SOFT;
                bytes += size_of::<u32>() + write.command.len();
                fits
            });
            let commands: Vec<Bytes> = some.map(|write| write.command.clone()).collect();
            let first = writes.queue[from].position;
            from += commands.len();
            replicated
                .raft
                .send(leader, Message::Forward(Forward { term, origin, first, commands }));
        }
    }

    /// Takes the leader's report, and transmits the writes that it is missing.
    pub(crate) fn on_forward_report(
        &mut self,
        replicated: &mut ReplicatedState,
        from: NodeId,
        report: ForwardReport,
    ) {
        let writes = &self.writes;
        if report.origin != self.origin || replicated.raft.leader() != Some(from) {
            return;
        }
        if let Some((missing, first)) = report.resend_from.zip(writes.first_position())
            && writes.term == report.term
        {
            self.transmit(
                replicated,
                from,
                missing.saturating_sub(first).try_into().unwrap_or(usize::MAX),
            );
        }
        self.note_report(&report);
        if self.report.as_ref().is_none_or(|last| last.processed <= report.processed) {
            self.report = Some(report);
        }
    }

    /// Appends the writes that this leader has queued as a follower.
    pub(super) fn append_own_writes(
        &mut self,
        replicated: &mut ReplicatedState,
        shards: &mut Shards,
        admission: &mut Admission,
        replies: &mut Replies,
        now: &Now,
    ) {
        let term = replicated.raft.term();
        if !self.writes.may_send(term) || time_for_any(replicated).is_none() {
            return;
        }
        while self.writes.may_send(term) {
            let at = self.writes.sent;
            let bytes = self.writes.queue[at].command.clone();
            let (principal, command) = Principal::split(&bytes).expect("this node has encoded it");
            let command = Command::decode(command).expect("this node has encoded it");
            match admission.append_write(
                replicated,
                shards,
                now,
                &command,
                principal,
                Sender::Queue,
            ) {
                Ok(index) => self.writes.mark_appended(term, index),
                Err(NotAdmitted::Delayed(delay)) => {
                    replicated.delay(delay);
                    return;
                }
                Err(NotAdmitted::Refuse(refusal)) => {
                    let write = self.writes.remove(at);
                    write.to.into_iter().for_each(|to| replies.refuse(to, refusal));
                }
            }
        }
    }

    /// Prepares for the next entry, which has `term`: settles the writes that it rules out, and
    /// answers the reads that must not see it.
    pub(crate) fn match_entry(
        &mut self,
        replicated: &mut ReplicatedState,
        term: Term,
        entry: &Entry<'_>,
        out: &mut Output,
    ) -> Match {
        let (origin, writes) = (self.origin, &mut self.writes);
        if term > writes.term {
            for write in writes.queue.range_mut(..writes.sent).filter(|it| !it.is_resent) {
                release(&mut writes.pipelines, write);
                let answer = Answer::Refused(Refusal::Busy);
                out.replies.extend(write.to.take().map(|to| Reply { to, answer }));
            }
            writes.sent = 0;
            writes.drop_answered();
        }
        let position = match entry.command.session {
            _ if term != writes.term => return Match::Other,
            _ if writes.is_own_term => entry.index.0,
            Some(name) if name.session == origin => name.sequence,
            _ => return Match::Other,
        };
        self.refuse_below(replicated, position, out);
        let writes = &self.writes;
        if writes.first_position() != Some(position) {
            return Match::Other;
        }
        match self.answer_reads_before(replicated, writes.first_number(), out) {
            true => Match::OutputFull,
            false => Match::Own,
        }
    }

    /// Answers the first write, whose entry has just been applied.
    pub(crate) fn answer_own_entry(
        &mut self,
        replicated: &mut ReplicatedState,
        outcome: ApplyResult,
        out: &mut Output,
    ) {
        let write = self.writes.remove(0);
        self.open_probe = None;
        self.postpone_probe(replicated);
        let Some(to) = write.to else { return };
        out.forwarded.push((to.connection, outcome.version));
        // The commit proves no more: the leader may have fewer voters than this node knows.
        match write.voters.filter(|voters| *voters > 1) {
            None => {
                let answer = replicated.answer(outcome, &mut out.values.bytes);
                out.replies.push(Reply { to, answer });
            }
            Some(voters) => {
                let mut reply = Vec::new();
                let answer = replicated.answer(outcome, &mut reply);
                let index = outcome.version;
                self.await_replication(
                    replicated,
                    to,
                    write.deadline,
                    (index, voters),
                    answer,
                    reply,
                );
            }
        }
    }

    /// Fails the writes that the leader has processed without appending them.
    pub(super) fn answer_reported_refusals(
        &mut self,
        replicated: &ReplicatedState,
        out: &mut Output,
    ) {
        if let Some(report) = &self.report
            && report.term == self.writes.term
            && report.last_index <= replicated.raft.log().applied()
        {
            self.refuse_below(replicated, report.processed, out);
        }
    }

    /// Fails the sent writes before a position, which will never be in the log.
    fn refuse_below(&mut self, replicated: &ReplicatedState, position: u64, out: &mut Output) {
        while self.writes.first_position().is_some_and(|it| it < position) {
            let Some(to) = self.writes.remove(0).to else { continue };
            let refusal = match self.report.as_ref().map(|it| refusal_of(it.refusal)) {
                Some(Refusal::DiskFull) => disk_refusal(replicated),
                refusal => refusal.unwrap_or(Refusal::Busy),
            };
            out.replies.push(Reply { to, answer: Answer::Refused(refusal) });
        }
    }

    /// Fails the requests that a snapshot, whose last entry has `term`, may have overtaken.
    pub(crate) fn fail_overtaken(&mut self, replies: &mut Replies, term: Term) {
        let forwarding = self;
        let sent = forwarding.writes.sent;
        if sent == 0 || term < forwarding.writes.term {
            return;
        }
        let unknown = |at, _: &Write| (at < sent).then_some(Refusal::LeaderChanged);
        forwarding.writes.fail_if(replies, unknown);
        forwarding.reads.fail_until(Instant::NEVER, Refusal::ReadTimeout, replies);
        if term > forwarding.writes.term {
            forwarding.writes.sent = 0;
            forwarding.writes.drop_answered();
        }
    }
}

impl Requests {
    /// Returns the reply address of the entry being applied, if a client of this node has sent it.
    pub(crate) fn sender_of(&self, index: LogIndex, role: Match) -> Option<ReplyTo> {
        match role {
            Match::Own => self.forwarding.writes.queue.front()?.to,
            _ => self.writes.sender_of(index),
        }
    }
}

/// Returns the leader, if it is another node.
pub(super) fn forwarding_leader(replicated: &ReplicatedState) -> Option<NodeId> {
    replicated.raft.leader().filter(|leader| *leader != replicated.config.id)
}
