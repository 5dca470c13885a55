//! The reads of forwarding connections, on a node that is not the leader.
//!
//! A read is linearizable at either of two points in the log:
//!
//! - Anywhere after a *barrier*: an ordinary linearizable read that started after the read arrived.
//!   All reads of a turn share one, which is repeated until it succeeds.
//! - Right before a write that arrived later. That entry was appended after the read began, so it
//!   follows every write that was acknowledged by then.
//!
//! A read is executed at the first of these that also follows its connection's earlier writes. It
//! therefore never sees a later write of its connection, and a pipeline never has to pause.

use std::collections::{BTreeMap, VecDeque};

use kvorum_crash::inject_bug;
use kvorum_protocol::{KeyList, LogIndex, Quorum, Read};

use crate::machine::Machine;
use crate::options::{Options, ReadContext, ReadOutcome};
use crate::output::{Answer, Output, POLL_VALUES_BYTES_SOFT, Replies, Reply, ReplyTo};
use crate::refusal::Refusal;
use crate::requests::Requests;
use crate::requests::forwarding::Forwarding;
use crate::requests::lookup::{look_up_into, value_bytes};
use crate::requests::read_queue::OwnedRead;
use crate::requests::reads::{WAITING_READS_BYTES_SOFT, WAITING_READS_MAX};
use crate::time::{Instant, Now};

/// The connection under which barriers are answered. The shell never sees it.
const BARRIERS: u64 = u64::MAX - 8;

/// A read that is not executed yet.
#[derive(Debug)]
pub(super) struct HeldRead {
    pub(super) to: ReplyTo,
    pub(super) read: OwnedRead,
    pub(super) deadline: Instant,
    /// The number of the last write that it must see, or 0.
    pub(super) after: u64,
    /// The number of the first write that arrived after it.
    pub(super) before: u64,
}

/// The reads, and the state of their barriers.
#[derive(Debug, Default)]
pub(super) struct Reads {
    /// In order of arrival, each with the first barrier that starts after it.
    unconfirmed: VecDeque<(u64, HeldRead)>,
    /// The reads that only wait for a write, by its number. No queue is empty.
    confirmed: BTreeMap<u64, VecDeque<HeldRead>>,
    len: usize,
    bytes: usize,
    /// The number of barriers that have started, and of those that are unanswered.
    barriers: u64,
    in_flight: usize,
    /// Whether a read has arrived, or a barrier has failed, since the last one started.
    needs_barrier: bool,
}

impl Reads {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn is_full(&self) -> bool {
        self.len >= WAITING_READS_MAX || self.bytes >= WAITING_READS_BYTES_SOFT
    }

    /// Queues a read. A local one needs no barrier.
    pub(super) fn push(&mut self, read: HeldRead, is_local: bool) {
        (self.len, self.bytes) = (self.len + 1, self.bytes + read.read.key_bytes());
        if is_local {
            self.confirmed.entry(read.after).or_default().push_back(read);
        } else {
            self.unconfirmed.push_back((self.barriers + 1, read));
            self.needs_barrier = true;
        }
    }

    /// Confirms the oldest reads while `is_confirmed` accepts them and their barrier.
    #[inline]
    fn confirm(&mut self, is_confirmed: impl Fn(u64, &HeldRead) -> bool) {
        while let Some((_, read)) = self.unconfirmed.pop_front_if(|it| is_confirmed(it.0, &it.1)) {
            self.confirmed.entry(read.after).or_default().push_back(read);
        }
    }

    /// Takes a confirmed read that need not see the write `number`.
    #[inline]
    fn take_before(&mut self, number: u64) -> Option<HeldRead> {
        let mut first = self.confirmed.first_entry().filter(|first| *first.key() < number)?;
        let read = first.get_mut().pop_front().expect("no queue is empty");
        if first.get().is_empty() {
            first.remove();
        }
        (self.len, self.bytes) = (self.len - 1, self.bytes - read.read.key_bytes());
        Some(read)
    }

    /// Fails the reads whose deadline is not after `time`, and returns the earliest other one.
    pub(super) fn fail_until(
        &mut self,
        time: Instant,
        refusal: Refusal,
        replies: &mut Replies,
    ) -> Instant {
        let mut earliest = Instant::NEVER;
        self.retain(|read| {
            match read.deadline > time {
                true => earliest = earliest.min(read.deadline),
                false => replies.refuse(read.to, refusal),
            }
            read.deadline > time
        });
        earliest
    }

    /// Drops the reads that `keep` rejects.
    pub(super) fn retain(&mut self, mut keep: impl FnMut(&HeldRead) -> bool) {
        let mut is_kept = |read: &HeldRead| {
            if keep(read) {
                return true;
            }
            (self.len, self.bytes) = (self.len - 1, self.bytes - read.read.key_bytes());
            false
        };
        self.unconfirmed.retain(|(_, read)| is_kept(read));
        self.confirmed.retain(|_, queue| {
            queue.retain(&mut is_kept);
            !queue.is_empty()
        });
    }
}

/// Returns the read that a barrier executes.
pub(crate) fn empty_read() -> Read<'static> {
    Read::Exists(KeyList::decode(&[0; 4]).expect("an empty list"))
}

#[expect(clippy::cast_possible_truncation, reason = "far fewer barriers are in flight")]
fn low_bits(number: u64) -> u32 {
    number as u32
}

impl Forwarding {
    /// Queues the read of a forwarding connection. Returns `None` if it takes the ordinary path.
    pub(crate) fn hold_read(
        &mut self,
        machine: &Machine,
        now: &Now,
        context: &ReadContext,
        read: &Read<'_>,
        quorum: Quorum,
    ) -> Option<ReadOutcome<'static>> {
        if machine.raft.is_leader() {
            return self.is_forwarding_full(machine).then_some(ReadOutcome::Later);
        }
        let after = self.writes.last_of(context.to.connection);
        inject_bug!(machine, ReadMissesForwardedWrite, after = None);
        let is_local = quorum == Quorum::Count(1);
        let is_ordinary = match is_local {
            true => {
                last_entry_up_to(machine, context.after) <= machine.applied()
                    && !machine.is_midway()
            }
            false => quorum != machine.config.barrier_quorum() || !machine.may_hold_requests(),
        };
        if is_ordinary && after.is_none() {
            return None;
        }
        let forwarding = self;
        if forwarding.reads.is_full() {
            return Some(ReadOutcome::Later);
        }
        let timeout = context.options.timeout.unwrap_or(machine.config.quorum_timeout);
        let (to, deadline) = (context.to, now.monotonic.after(timeout));
        let (after, before) = (after.unwrap_or(0), forwarding.writes.next_number());
        let held = HeldRead { to, read: OwnedRead::new(read), deadline, after, before };
        // A local read gets here without a queued write if its node was the leader, and has
        // answered a write with W below a majority. A barrier follows that write, if it survives.
        forwarding.reads.push(held, is_local && after > 0);
        forwarding.timeouts.note(deadline);
        Some(ReadOutcome::Waiting { value_bytes: value_bytes(&machine.state, read) })
    }

    /// Removes the replies to barriers from the output, and confirms their reads.
    pub(super) fn take_barrier_replies(&mut self, out: &mut Output) {
        let reads = &mut self.reads;
        if reads.in_flight == 0 {
            return;
        }
        for reply in out.replies.extract_if(.., |reply| reply.to.connection == BARRIERS) {
            let age = low_bits(reads.barriers).wrapping_sub(reply.to.tag);
            let number = reads.barriers - u64::from(age);
            reads.in_flight -= 1;
            match reply.answer {
                Answer::Refused(_) => reads.needs_barrier = true,
                _ => reads.confirm(|barrier, _| barrier <= number),
            }
        }
    }

    /// Answers the reads that precede the write `number`, which is applied next. Returns true if
    /// `out` fills up first.
    #[inline]
    pub(super) fn answer_reads_before(
        &mut self,
        machine: &mut Machine,
        number: u64,
        out: &mut Output,
    ) -> bool {
        inject_bug!(machine, ReadSeesLaterWrite, return false);
        if self.reads.is_empty() {
            return false;
        }
        self.reads.confirm(|_, read| read.before <= number);
        self.answer_confirmed_reads(machine, out)
    }

    /// Answers the confirmed reads whose connections' writes are applied. Returns true if `out`
    /// fills up or the slice ends first.
    #[inline]
    pub(crate) fn answer_confirmed_reads(
        &mut self,
        machine: &mut Machine,
        out: &mut Output,
    ) -> bool {
        let may_run = !machine.applying.is_paused() && machine.is_readable();
        if self.reads.is_empty() || !may_run {
            return false;
        }
        if machine.has_unreported_users() {
            return true;
        }
        let steps_end = machine.steps() + machine.config.slice_steps;
        let number = self.writes.first_number();
        while let Some(held) = self.reads.take_before(number) {
            let answer = look_up_into(
                &machine.state,
                &held.read.borrow(),
                held.to.connection,
                None,
                &mut out.values,
            );
            out.replies.push(Reply { to: held.to, answer });
            if machine.steps() >= steps_end {
                machine.applying.pause();
                return true;
            }
            if out.values.total_bytes() >= POLL_VALUES_BYTES_SOFT {
                return true;
            }
        }
        false
    }
}

impl Requests {
    /// Starts a barrier if a read needs one. Without a leader, a later poll tries again.
    pub(super) fn start_barrier(&mut self, machine: &mut Machine) {
        let reads = &self.forwarding.reads;
        if !reads.needs_barrier || reads.unconfirmed.is_empty() {
            return;
        }
        let number = reads.barriers + 1;
        let options = Options { quorum: Some(machine.config.barrier_quorum()), timeout: None };
        let to = ReplyTo::new(BARRIERS, low_bits(number));
        let context = ReadContext { to, after: LogIndex(0), hash: None, options };
        let now = Now { monotonic: machine.raft.now(), ..Now::default() };
        let outcome = self.defer(machine, &now, &context, &empty_read());
        let reads = &mut self.forwarding.reads;
        match outcome {
            None => reads.confirm(|_, _| true),
            Some(Ok(ReadOutcome::Waiting { .. })) => reads.in_flight += 1,
            Some(_) => return,
        }
        (reads.barriers, reads.needs_barrier) = (number, false);
    }
}

/// Limits the index of a connection's last write to the log, from which it may be truncated.
#[inline]
pub(crate) fn last_entry_up_to(machine: &Machine, index: LogIndex) -> LogIndex {
    index.min(LogIndex(machine.raft.log().next_index().0 - 1))
}
