//! Tracks how widely entries are replicated, on a node that is not the leader. Writes whose W is
//! not a majority and `WAIT` need this. Only the leader knows it, so the node polls it with probes.

use std::time::Duration;

use kvorum_protocol::peer::{Forward, Message};
use kvorum_protocol::{LogIndex, NodeId};

use crate::output::{Answer, Output, Replies, Reply, ReplyTo};
use crate::raft::reached_by;
use crate::refusal::Refusal;
use crate::replicated::ReplicatedState;
use crate::requests::forwarding::Forwarding;
use crate::requests::forwarding::writes::forwarding_leader;
use crate::requests::kept_replies::KEPT_BYTES_SOFT;
use crate::requests::replica_wait::Waits;
use crate::requests::write_queue::ALL_VOTERS;
use crate::time::Instant;

/// The first interval between polls. It doubles up to the heartbeat interval.
const POLL_INTERVAL_MIN: Duration = Duration::from_micros(500);

/// A write that is applied, and waits for its W.
#[derive(Debug)]
struct AppliedWrite {
    to: ReplyTo,
    deadline: Instant,
    index: LogIndex,
    voters: usize,
    answer: Answer,
    /// The bytes of an [`Answer::Reply`].
    reply: Vec<u8>,
}

/// The writes that wait for their W, and the polling schedule.
#[derive(Debug, Default)]
pub(super) struct Replication {
    writes: Vec<AppliedWrite>,
    /// The size of their replies.
    reply_bytes: usize,
    poll_at: Instant,
    interval: Duration,
}

impl Replication {
    /// Whether a write that would keep its reply must wait.
    pub(super) fn is_full(&self) -> bool {
        self.reply_bytes >= KEPT_BYTES_SOFT
    }

    /// Fails the writes whose deadline is not after `time`, and returns the earliest other one.
    pub(super) fn fail_until(
        &mut self,
        time: Instant,
        refusal: Refusal,
        replies: &mut Replies,
    ) -> Instant {
        for write in self.writes.extract_if(.., |write| write.deadline <= time) {
            self.reply_bytes -= write.reply.len();
            replies.refuse(write.to, refusal);
        }
        self.writes.iter().map(|write| write.deadline).min().unwrap_or(Instant::NEVER)
    }
}

impl Forwarding {
    /// Returns the last synced index of each member, as far as this node knows it. The entries
    /// are those of the current leader's log.
    pub(crate) fn durable_on_members(
        &self,
        replicated: &ReplicatedState,
    ) -> Vec<(NodeId, LogIndex)> {
        if let Some(report) = &self.report {
            return report.durable.clone();
        }
        durable_at_leader(replicated)
    }

    /// Whether an applied write waits for its W.
    pub(crate) fn awaits_replication(&self) -> bool {
        !self.replication.writes.is_empty()
    }

    /// Holds the answer to the write at `index` until `voters` voters have stored it.
    pub(super) fn await_replication(
        &mut self,
        replicated: &ReplicatedState,
        to: ReplyTo,
        deadline: Instant,
        (index, voters): (LogIndex, usize),
        answer: Answer,
        reply: Vec<u8>,
    ) {
        self.replication.reply_bytes += reply.len();
        let write = AppliedWrite { to, deadline, index, voters, answer, reply };
        self.replication.writes.push(write);
        self.timeouts.note(deadline);
        self.poll_soon(replicated);
    }

    /// Answers the writes that have reached their W.
    pub(super) fn answer_replicated(&mut self, replicated: &ReplicatedState, out: &mut Output) {
        if self.replication.writes.is_empty() {
            return;
        }
        let (voters, mut durable) = (replicated.raft.voters(), self.durable_on_members(replicated));
        durable.retain(|(id, _)| voters.contains(id));
        let is_replicated = |write: &mut AppliedWrite| {
            let needed = if write.voters == ALL_VOTERS { voters.len() } else { write.voters };
            let held = reached_by(needed, durable.iter().map(|(_, index)| *index));
            held.is_some_and(|held| held >= write.index)
        };
        for mut write in self.replication.writes.extract_if(.., is_replicated) {
            self.replication.reply_bytes -= write.reply.len();
            if let Answer::Reply { start, end, .. } = &mut write.answer {
                *start = out.values.bytes.len();
                out.values.bytes.append(&mut write.reply);
                *end = out.values.bytes.len();
            }
            out.replies.push(Reply { to: write.to, answer: write.answer });
        }
    }

    /// Restarts polling at the shortest interval, for a new request.
    pub(crate) fn poll_soon(&mut self, replicated: &ReplicatedState) {
        let replication = &mut self.replication;
        replication.poll_at = replicated.raft.now();
        replication.interval = POLL_INTERVAL_MIN;
    }

    /// Probes in the next poll, because the leader or the connection to it is new.
    pub(crate) fn probe_now(&mut self, replicated: &ReplicatedState) {
        self.writes.probe_at = replicated.raft.now();
        self.poll_soon(replicated);
    }

    /// Probes for lost writes unless one is applied within a query timeout.
    #[inline]
    pub(super) fn postpone_probe(&mut self, replicated: &ReplicatedState) {
        self.writes.probe_at = replicated.raft.now().after(replicated.config.query_timeout());
    }

    /// Returns when a node that is not the leader sends its next probe.
    #[inline]
    pub(super) fn probe_deadline(&self, replicated: &ReplicatedState, waits: &Waits) -> Instant {
        let forwarding = &self;
        let polls = !forwarding.replication.writes.is_empty() || waits.count() > 0;
        let poll_at = if polls { forwarding.replication.poll_at } else { Instant::NEVER };
        let probe_at =
            if forwarding.has_sent() { forwarding.writes.probe_at } else { Instant::NEVER };
        let first = poll_at.min(probe_at);
        if first < Instant::NEVER && forwarding_leader(replicated).is_some() {
            first
        } else {
            Instant::NEVER
        }
    }

    /// Sends a probe if one is due.
    pub(super) fn send_probe(&mut self, replicated: &mut ReplicatedState, waits: &Waits) {
        if self.probe_deadline(replicated, waits) > replicated.raft.now() {
            return;
        }
        let Some(leader) = forwarding_leader(replicated) else { return };
        self.postpone_probe(replicated);
        self.note_probe(replicated);
        let (term, forwarding) = (replicated.raft.term(), self);
        let interval = forwarding.replication.interval.max(POLL_INTERVAL_MIN);
        forwarding.replication.poll_at = replicated.raft.now().after(interval);
        forwarding.replication.interval = (2 * interval).min(replicated.config.heartbeat);
        let (origin, first) = (forwarding.origin, forwarding.writes.next_sequence(term));
        replicated
            .raft
            .send(leader, Message::Forward(Forward { term, origin, first, commands: Vec::new() }));
    }

    /// Returns the number of the write that a connection's `WAIT` refers to, if it is not applied.
    pub(crate) fn awaited_write(&self, connection: u64) -> Option<u64> {
        self.writes.last_of(connection)
    }

    /// Gives an index to the `WAIT` requests whose writes are applied by now.
    pub(crate) fn locate_awaited_writes(
        &mut self,
        replicated: &ReplicatedState,
        waits: &mut Waits,
    ) {
        let first_number = self.writes.first_number();
        if waits.locate(first_number, replicated.raft.log().applied()) {
            self.poll_soon(replicated);
        }
    }
}

/// Returns the last synced index of each member. Empty unless this node is the leader.
pub(super) fn durable_at_leader(replicated: &ReplicatedState) -> Vec<(NodeId, LogIndex)> {
    let others = replicated.raft.progress().map(|member| (member.id, member.synced));
    let own =
        replicated.raft.is_leader().then(|| (replicated.config.id, replicated.raft.log().synced()));
    others.chain(own).collect()
}
