//! The reads of forwarding connections, on a node that is not the leader.
//!
//! A read has the guarantee of its quorum at either of two points in the log:
//!
//! - Anywhere after a *barrier*: an ordinary read with that quorum, which started after the read
//!   arrived. All reads of a turn with the same quorum share one, which is repeated until it
//!   succeeds.
//! - Right before a write that arrived later. That entry was appended after the read began, so it
//!   follows every write that was acknowledged by then.
//!
//! A read is executed at the first of these that also follows its connection's earlier writes. It
//! therefore never sees a later write of its connection, and a pipeline never has to pause.
//!
//! A *pinned* read takes no barrier, and so is atomic with the write that follows it. That lets
//! `EXEC` go ahead of the reply to `WATCH`.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use kvorum_crash::inject_bug;
use kvorum_protocol::{KeyList, LogIndex, Quorum, Read};
use kvorum_state::store::{KeyHash, Table};

use crate::options::{Options, ReadContext, ReadOutcome};
use crate::output::{Answer, Output, POLL_VALUES_BYTES_SOFT, Replies, Reply, ReplyTo};
use crate::refusal::Refusal;
use crate::replicated::ReplicatedState;
use crate::requests::Requests;
use crate::requests::forwarding::Forwarding;
use crate::requests::lookup::{look_up_into, value_bytes};
use crate::requests::read_queue::{OwnedRead, PREFETCHED_READS, prefetch_reads};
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

/// The unconfirmed reads of one quorum, and the state of their barriers.
#[derive(Debug)]
struct Lane {
    quorum: Quorum,
    /// In order of arrival, each with the first barrier that starts after it.
    reads: VecDeque<(u64, HeldRead)>,
    /// The number of barriers that have started.
    barriers: u64,
    /// Whether a read has arrived, or a barrier has failed, since the last one started.
    needs_barrier: bool,
}

/// The reads that are not executed yet.
#[derive(Debug, Default)]
pub(super) struct Reads {
    /// No lane is ever removed, because the tags of barriers refer to their positions.
    lanes: Vec<Lane>,
    /// The pinned reads in order of arrival, each with its quorum in case that its write fails.
    pinned: VecDeque<(Quorum, HeldRead)>,
    /// The reads that only wait for a write, by its number. No queue is empty.
    confirmed: BTreeMap<u64, VecDeque<HeldRead>>,
    len: usize,
    bytes: usize,
    /// The number of unanswered barriers.
    in_flight: usize,
}

impl Reads {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn is_full(&self) -> bool {
        self.len >= WAITING_READS_MAX || self.bytes >= WAITING_READS_BYTES_SOFT
    }

    /// Queues a read, with the quorum of its barrier if it needs one.
    pub(super) fn push(&mut self, read: HeldRead, barrier: Option<Quorum>) {
        self.len += 1;
        self.bytes += read.read.key_bytes();
        let Some(quorum) = barrier else {
            return self.confirmed.entry(read.after).or_default().push_back(read);
        };
        let at = self.lanes.iter().position(|lane| lane.quorum == quorum).unwrap_or_else(|| {
            self.lanes.push(Lane {
                quorum,
                reads: VecDeque::new(),
                barriers: 0,
                needs_barrier: false,
            });
            self.lanes.len() - 1
        });
        let lane = &mut self.lanes[at];
        lane.reads.push_back((lane.barriers + 1, read));
        lane.needs_barrier = true;
    }

    /// Queues a read that is executed right before the write `read.before`.
    pub(super) fn push_pinned(&mut self, read: HeldRead, quorum: Quorum) {
        self.len += 1;
        self.bytes += read.read.key_bytes();
        self.pinned.push_back((quorum, read));
    }

    /// Gives a barrier to the pinned reads whose writes are not among `numbers`.
    fn unpin_unless(&mut self, numbers: Range<u64>) {
        let start = self.pinned.partition_point(|(_, read)| read.before < numbers.start);
        let end = self.pinned.partition_point(|(_, read)| read.before < numbers.end);
        let last = self.pinned.split_off(end);
        for (quorum, read) in Vec::from_iter(self.pinned.drain(..start).chain(last)) {
            self.len -= 1;
            self.bytes -= read.read.key_bytes();
            self.push(read, Some(quorum));
        }
    }

    /// Confirms the oldest reads of a lane while `is_confirmed` accepts them and their barrier.
    #[inline]
    fn confirm(&mut self, lane: usize, is_confirmed: impl Fn(u64, &HeldRead) -> bool) {
        let reads = &mut self.lanes[lane].reads;
        while let Some((_, read)) = reads.pop_front_if(|it| is_confirmed(it.0, &it.1)) {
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
        self.len -= 1;
        self.bytes -= read.read.key_bytes();
        Some(read)
    }

    /// Prefetches the keys of the reads that [`take_before`](Self::take_before) returns next, and
    /// returns their hashes.
    fn prefetch_before(&self, number: u64, table: &Table) -> [Option<KeyHash>; PREFETCHED_READS] {
        let reads = self.confirmed.range(..number).flat_map(|(_, reads)| reads).map(|it| &it.read);
        let mut keys = reads.clone().map(OwnedRead::first_key);
        let hashes = std::array::from_fn(|_| keys.next().flatten().map(|key| table.hash(key)));
        prefetch_reads(table, reads.zip(hashes));
        hashes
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
            self.len -= 1;
            self.bytes -= read.read.key_bytes();
            false
        };
        self.lanes.iter_mut().for_each(|lane| lane.reads.retain(|(_, read)| is_kept(read)));
        self.pinned.retain(|(_, read)| is_kept(read));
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

/// Combines the position of a lane with the low bits of a barrier's number.
#[expect(clippy::cast_possible_truncation, reason = "far fewer barriers are in flight")]
fn barrier_tag(lane: usize, number: u64) -> u32 {
    (number as u32) << u8::BITS | u32::from(u8::try_from(lane).expect("there are few voters"))
}

impl Forwarding {
    /// Queues the read of a forwarding connection. Returns `None` if it takes the ordinary path.
    pub(crate) fn hold_read(
        &mut self,
        replicated: &ReplicatedState,
        now: &Now,
        context: &ReadContext,
        read: &Read<'_>,
        quorum: Quorum,
    ) -> Option<ReadOutcome<'static>> {
        if replicated.raft.is_leader() {
            return self.is_forwarding_full(replicated).then_some(ReadOutcome::Later);
        }
        let after = self.writes.last_of(context.to.connection);
        inject_bug!(replicated, ReadMissesForwardedWrite, after = None);
        let is_local = quorum == Quorum::Count(1);
        let is_ordinary = match is_local {
            true => {
                last_entry_up_to(replicated, context.after) <= replicated.applied()
                    && !replicated.is_midway()
            }
            false => !replicated.forwards_writes() && !waits_while_joining(replicated, quorum),
        };
        if is_ordinary && after.is_none() {
            return None;
        }
        let forwarding = self;
        if forwarding.reads.is_full() {
            return Some(ReadOutcome::Later);
        }
        let timeout = context.options.timeout.unwrap_or(replicated.config.quorum_timeout);
        let (to, deadline) = (context.to, now.monotonic.after(timeout));
        let (after, before) = (after.unwrap_or(0), forwarding.writes.next_number());
        let held = HeldRead { to, read: OwnedRead::new(read), deadline, after, before };
        // A local read gets here without a queued write if its node was the leader, and has
        // answered a write with W below a majority. A barrier follows that write, if it survives.
        let barrier = match is_local {
            true => (after == 0).then(|| replicated.config.barrier_quorum()),
            false => Some(quorum),
        };
        forwarding.reads.push(held, barrier);
        forwarding.timeouts.note(deadline);
        Some(ReadOutcome::Waiting {
            value_bytes: value_bytes(&replicated.state, read, context.hash),
        })
    }

    /// Pins the reads of a connection from `first` on to its next write. Returns false unless they
    /// are the last requests that have arrived.
    pub(crate) fn pin_reads(&mut self, first: ReplyTo) -> bool {
        let (next, Reads { lanes, pinned, .. }) = (self.writes.next_number(), &mut self.reads);
        lanes.iter_mut().any(|lane| {
            let latest = lane.reads.iter().rev().map(|(_, read)| read);
            let mut own =
                latest.take_while(|it| it.to.connection == first.connection && it.before == next);
            let Some(later) = own.position(|it| it.to.tag == first.tag) else { return false };
            let reads = lane.reads.drain(lane.reads.len() - 1 - later..);
            pinned.extend(reads.map(|(_, read)| (lane.quorum, read)));
            true
        })
    }

    /// Fails the reads with an R of their own, which may be out of reach. A new leader serves no
    /// forwarding connection until all held reads have ended.
    pub(crate) fn fail_reads_with_own_quorum(&mut self, default: Quorum, replies: &mut Replies) {
        let Reads { lanes, len, bytes, .. } = &mut self.reads;
        let lanes = lanes.iter_mut().filter(|it| ![default, Quorum::Majority].contains(&it.quorum));
        for (_, read) in lanes.flat_map(|lane| lane.reads.drain(..)) {
            *len -= 1;
            *bytes -= read.read.key_bytes();
            replies.refuse(read.to, Refusal::NoLeader);
        }
    }

    /// Removes the replies to barriers from the output, and confirms their reads.
    pub(super) fn take_barrier_replies(&mut self, out: &mut Output) {
        let reads = &mut self.reads;
        if reads.in_flight == 0 {
            return;
        }
        for reply in out.replies.extract_if(.., |reply| reply.to.connection == BARRIERS) {
            let lane = usize::from(reply.to.tag.to_le_bytes()[0]);
            let last = reads.lanes[lane].barriers;
            let number =
                last - u64::from(barrier_tag(lane, last).wrapping_sub(reply.to.tag) >> u8::BITS);
            reads.in_flight -= 1;
            match reply.answer {
                Answer::Refused(_) => reads.lanes[lane].needs_barrier = true,
                _ => reads.confirm(lane, |barrier, _| barrier <= number),
            }
        }
    }

    /// Answers the reads that precede the write `number`, which is applied next. Returns true if
    /// `out` fills up first.
    #[inline]
    pub(super) fn answer_reads_before(
        &mut self,
        replicated: &mut ReplicatedState,
        number: u64,
        out: &mut Output,
    ) -> bool {
        inject_bug!(replicated, ReadSeesLaterWrite, return false);
        if self.reads.is_empty() {
            return false;
        }
        for lane in 0..self.reads.lanes.len() {
            self.reads.confirm(lane, |_, read| read.before <= number);
        }
        while let Some((_, read)) = self.reads.pinned.pop_front_if(|it| it.1.before <= number) {
            self.reads.confirmed.entry(read.after).or_default().push_back(read);
        }
        self.answer_confirmed_reads(replicated, out)
    }

    /// Answers the confirmed reads whose connections' writes are applied. Returns true if `out`
    /// fills up or the slice ends first.
    #[inline]
    pub(crate) fn answer_confirmed_reads(
        &mut self,
        replicated: &mut ReplicatedState,
        out: &mut Output,
    ) -> bool {
        let may_run = !replicated.applying.is_paused() && replicated.is_readable();
        if self.reads.is_empty() || !may_run {
            return false;
        }
        if replicated.reported_users.are_stale(&replicated.state.store) {
            return true;
        }
        let steps_end = replicated.steps() + replicated.config.slice_steps;
        let number = self.writes.first_number();
        let mut hashes = std::array::IntoIter::default();
        while let Some(held) = self.reads.take_before(number) {
            let hash = hashes.next().flatten();
            if hashes.len() == 0 {
                hashes =
                    self.reads.prefetch_before(number, &replicated.state.store.table).into_iter();
            }
            let answer =
                look_up_into(replicated, &held.read.borrow(), held.to, hash, &mut out.values);
            out.replies.push(Reply { to: held.to, answer });
            if replicated.steps() >= steps_end {
                replicated.applying.pause();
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
    /// Starts the barriers that reads need. Without a leader, a later poll tries again.
    pub(super) fn start_barriers(&mut self, replicated: &mut ReplicatedState) {
        let Forwarding { reads, writes, .. } = &mut self.forwarding;
        if !reads.pinned.is_empty() {
            reads.unpin_unless(writes.first_number()..writes.next_number());
        }
        (0..self.forwarding.reads.lanes.len())
            .for_each(|lane| self.start_barrier(replicated, lane));
    }

    fn start_barrier(&mut self, replicated: &mut ReplicatedState, at: usize) {
        let lane = &self.forwarding.reads.lanes[at];
        if !lane.needs_barrier || lane.reads.is_empty() {
            return;
        }
        let number = lane.barriers + 1;
        let options = Options { quorum: Some(lane.quorum), timeout: None };
        let to = ReplyTo::new(BARRIERS, barrier_tag(at, number));
        let context = ReadContext { to, after: LogIndex(0), hash: None, options };
        let now = Now { monotonic: replicated.raft.now(), ..Now::default() };
        let outcome = self.defer(replicated, &now, &context, &empty_read());
        let reads = &mut self.forwarding.reads;
        match outcome {
            None => reads.confirm(at, |_, _| true),
            Some(Ok(ReadOutcome::Waiting { .. })) => reads.in_flight += 1,
            Some(_) => return,
        }
        reads.lanes[at].barriers = number;
        reads.lanes[at].needs_barrier = false;
    }
}

/// Whether a read would wait at a node that is not in its own member list. The node may reach its
/// addition meanwhile, and then forwards writes, which an ordinary read could see.
fn waits_while_joining(replicated: &ReplicatedState, quorum: Quorum) -> bool {
    replicated.raft.membership().list().get(replicated.config.id).is_none()
        && !replicated.raft.election().is_retired()
        && (replicated.raft.leader().is_some() || quorum != Quorum::Majority)
}

/// Limits the index of a connection's last write to the log, from which it may be truncated.
#[inline]
pub(crate) fn last_entry_up_to(replicated: &ReplicatedState, index: LogIndex) -> LogIndex {
    index.min(LogIndex(replicated.raft.log().next_index().0 - 1))
}
