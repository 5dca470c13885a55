//! Answers a write that changes nothing as a read, without a log entry.
//!
//! A write whose [dry run](kvorum_state::State::dry_run) on the local state changes nothing is
//! *undecided*. It waits for a *barrier*, which is a majority read of nothing, and runs again. If
//! it still changes nothing, it is answered; otherwise it is submitted. So a wrong guess costs
//! time, and never correctness. The only voter needs no barrier, and answers at once.
//!
//! A write of a session is always logged: its retry could find nothing, and the delayed original
//! then pop a job.
//!
//! # Order
//!
//! A write can be undecided only while its connection has no pending write. The later reads and dry
//! runs of that connection queue after it, each with a barrier. Once one of them cannot be answered
//! from the applied state, it and all later ones are submitted as ordinary requests. The shell
//! [submits](crate::Shortcuts::submit_dry_runs) the queue before any other request of the
//! connection.

mod queue;

use std::time::Duration;

use kvorum_commands::{MemoryNeed, cluster_version_of, dry_run_class};
use kvorum_crash::inject_bug;
use kvorum_protocol::cluster_version::NEWEST;
use kvorum_protocol::{Command, LogIndex, Quorum, Read, Request, Response};
use kvorum_state::outcome::{Applied, ApplyResult};

use crate::options::{DryRunOutcome, Options, ReadContext, ReadOutcome, WriteOutcome};
use crate::output::{Answer, Output, POLL_VALUES_BYTES_SOFT, Reply, ReplyTo};
use crate::raft::majority;
use crate::refusal::Refusal;
use crate::replicated::ReplicatedState;
use crate::requests::Requests;
use crate::requests::authorization::Principal;
use crate::requests::forwarding::empty_read;
use crate::requests::lookup::{look_up_into, value_bytes};
use crate::requests::read_queue::OwnedRead;
use crate::requests::read_time::time_for;
use crate::requests::reads::WAITING_READS_BYTES_SOFT;
use crate::shards::Shards;
use crate::time::Now;

pub(crate) use queue::DryRuns;
use queue::{Body, Held, Key, key_of};

/// The connection under which barriers are answered. The shell never sees it.
const BARRIERS: u64 = u64::MAX - 9;

/// A larger write is always logged.
const COMMAND_BYTES_MAX: usize = 256 << 10;

/// After this many dry runs in a row have found changes, their command skips them for the rest of
/// the turn. That turn has a batch anyway, and a busy node should not execute its writes twice.
const MISSES_MAX: u8 = 2;

/// The interval at which requests are submitted again if the node has no capacity.
const RETRY_INTERVAL: Duration = Duration::from_millis(2);

type Write<'a> = (&'a Command<'a>, Option<Principal<'a>>);

fn decode(bytes: &[u8]) -> (Command<'_>, Option<Principal<'_>>) {
    let (principal, command) = Principal::split(bytes).expect("this node has encoded it");
    (Command::decode(command).expect("this node has encoded it"), principal)
}

/// Runs a write on the applied state, unless its entry could be refused or delayed. The reply is
/// final if it goes `to` a client.
fn evaluate(
    replicated: &ReplicatedState,
    shards: &Shards,
    (command, principal): Write<'_>,
    to: Option<ReplyTo>,
    reply: &mut Vec<u8>,
) -> Option<ApplyResult> {
    let (gauges, version) = (replicated.gauges(), replicated.state.metadata.version);
    let lacks_memory = || {
        let mut databases = gauges.of_databases();
        (gauges.is_full() || databases.any(|(_, limit, it)| !limit.evicts() && it.used >= it.max))
            && MemoryNeed::of(&command.op, NEWEST, None) > MemoryNeed::None
    };
    let needs_entry = !replicated.is_readable()
        || principal.is_some_and(|it| it.users != replicated.users_print())
        || shards.checks_slots(replicated) && !shards.is_serving(replicated)
        || version != NEWEST && cluster_version_of(&command.op) > version
        || gauges.are_checked() && lacks_memory();
    if needs_entry {
        return None;
    }
    let began = to.filter(|to| to.is_timed).and_then(|_| replicated.applying.stopwatch.now());
    let outcome = replicated.state.dry_run(command, to.map(|to| to.connection), reply)?;
    if let Some((to, began)) = to.zip(began) {
        replicated.applying.end_request(&Request::Write(*command), to, began);
    }
    Some(outcome)
}

/// Executes a confirmed request, unless it needs its usual path.
fn answer(
    replicated: &mut ReplicatedState,
    shards: &Shards,
    held: &Held,
    out: &mut Output,
) -> Option<Answer> {
    let ReadContext { to, after, options, .. } = held.context;
    match &held.body {
        Body::Write(bytes) => {
            let ((command, principal), mut reply) = (decode(bytes), Vec::new());
            let outcome =
                evaluate(replicated, shards, (&command, principal), Some(to), &mut reply)?;
            Some(Answer::of(outcome, &reply, &mut out.values.bytes, || Refusal::Busy))
        }
        Body::Read(read) => {
            let (read, quorum) =
                (read.borrow(), options.quorum.unwrap_or(replicated.config.read_quorum));
            // On a follower, the barrier has waited for the expiry of all keys.
            let is_ready = matches!(quorum, Quorum::Majority | Quorum::Count(1))
                && after <= replicated.applied()
                && replicated.is_readable()
                && (!replicated.raft.is_leader()
                    || time_for(replicated, &read, None) == Some(LogIndex(0)));
            is_ready.then(|| look_up_into(replicated, &read, to, None, &mut out.values))
        }
    }
}

impl Requests {
    /// See [`Shortcuts::dry_run`](crate::Shortcuts::dry_run).
    #[inline]
    pub(crate) fn dry_run<'a>(
        &mut self,
        replicated: &mut ReplicatedState,
        shards: &Shards,
        now: &Now,
        context: &ReadContext,
        write: Write<'_>,
        scratch: &'a mut Vec<u8>,
    ) -> DryRunOutcome<'a> {
        let (command, to) = (write.0, context.to);
        if context.after > replicated.applied() || command.session.is_some() {
            return DryRunOutcome::NeedsEntry;
        }
        let class = dry_run_class(&command.op).filter(|class| {
            *self.dry_runs.misses(now.monotonic, *class) < MISSES_MAX
                && command.encoded_len() <= COMMAND_BYTES_MAX
                && self.may_hold_write(replicated, context)
        });
        let Some(class) = class else { return DryRunOutcome::NeedsEntry };
        let is_confirmed = replicated.raft.election().is_lone_voter() && replicated.is_ready();
        inject_bug!(replicated, DryRunWithoutRead, is_confirmed = true);
        let is_final = is_confirmed
            && to.connection < ReplyTo::INTERNAL
            && !replicated.is_between_slices()
            && !self.dry_runs.has(to.connection);
        let outcome = evaluate(replicated, shards, write, is_final.then_some(to), scratch);
        let misses = self.dry_runs.misses(now.monotonic, class);
        *misses = if outcome.is_some() { 0 } else { *misses + 1 };
        match outcome {
            None => DryRunOutcome::NeedsEntry,
            Some(ApplyResult { version, applied }) if is_final => {
                DryRunOutcome::Ready(match applied {
                    Applied::Deleted(count) => Response::Deleted { version, count },
                    _ => Response::Reply { version, reply: scratch },
                })
            }
            Some(_) => {
                let mut bytes = Vec::new();
                write.1.inspect(|it| it.encode_with(|part| bytes.extend_from_slice(part)));
                command.encode_with(|part| bytes.extend_from_slice(part));
                match self.hold_undecided(replicated, now, context, Body::Write(bytes)) {
                    true => DryRunOutcome::Waiting,
                    false => DryRunOutcome::NeedsEntry,
                }
            }
        }
    }

    /// Whether this node would accept the write, and its W is at most a majority, which a barrier
    /// confirms.
    fn may_hold_write(&self, replicated: &ReplicatedState, context: &ReadContext) -> bool {
        let (to, quorum) = (context.to, context.options.quorum);
        let size = replicated.quorum_size(quorum.unwrap_or(replicated.config.write_quorum));
        let has_forwarded = to.connection < ReplyTo::INTERNAL
            && self.forwarding.awaited_write(to.connection).is_some();
        (replicated.raft.is_leader() || to.forwards && replicated.forwards_writes())
            && size.is_ok_and(|size| size <= majority(replicated.raft.voters().len()))
            && !has_forwarded
            && !self.forwarding.is_forwarding_full(replicated)
    }

    /// Queues a read of a connection that has an undecided write.
    #[cold]
    pub(super) fn hold_after_dry_run(
        &mut self,
        replicated: &mut ReplicatedState,
        now: &Now,
        context: &ReadContext,
        read: &Read<'_>,
    ) -> ReadOutcome<'static> {
        let body = Body::Read(OwnedRead::new(read));
        match replicated.has_order_for(read) && self.hold_undecided(replicated, now, context, body)
        {
            true => ReadOutcome::Waiting { value_bytes: value_bytes(&replicated.state, read) },
            false => ReadOutcome::Later,
        }
    }

    /// Queues a request, and starts its barrier. Returns false if the node has no capacity.
    fn hold_undecided(
        &mut self,
        replicated: &mut ReplicatedState,
        now: &Now,
        context: &ReadContext,
        body: Body,
    ) -> bool {
        if self.dry_runs.bytes >= WAITING_READS_BYTES_SOFT {
            return false;
        }
        let barrier @ (_, number) = (key_of(context.to), self.dry_runs.last_number + 1);
        #[expect(clippy::cast_possible_truncation, reason = "far fewer barriers are in flight")]
        let to = ReplyTo::new(BARRIERS, number as u32);
        let options = Options { quorum: Some(Quorum::Majority), ..context.options };
        let read = ReadContext { to, after: LogIndex(0), hash: None, options };
        let has_succeeded = match self.defer(replicated, now, &read, &empty_read()) {
            Some(Ok(ReadOutcome::Waiting { .. })) => None,
            Some(Ok(_)) => return false,
            Some(Err(_)) => Some(false),
            None => Some(true),
        };
        let deadline =
            now.monotonic.after(options.timeout.unwrap_or(replicated.config.quorum_timeout));
        self.dry_runs.push(Held { number, context: *context, deadline, body });
        match has_succeeded {
            Some(has_succeeded) => self.dry_runs.end_barrier(now.monotonic, barrier, has_succeeded),
            None => _ = self.dry_runs.barriers.insert(to.tag, barrier),
        }
        true
    }

    /// Takes the replies to barriers out of `out`, and answers the requests that they confirm.
    /// Returns true if `out` must be delivered first. Runs at the end of `Node::poll`.
    #[inline]
    pub(crate) fn answer_dry_runs(
        &mut self,
        replicated: &mut ReplicatedState,
        shards: &Shards,
        out: &mut Output,
    ) -> bool {
        let dry_runs = &mut self.dry_runs;
        if dry_runs.barriers.is_empty() && dry_runs.due.is_empty() {
            return false;
        }
        for reply in out.replies.extract_if(.., |reply| reply.to.connection == BARRIERS) {
            let barrier = dry_runs.barriers.remove(&reply.to.tag).expect("it has one reply");
            let has_succeeded = !matches!(reply.answer, Answer::Refused(_));
            dry_runs.end_barrier(replicated.raft.now(), barrier, has_succeeded);
        }
        if replicated.is_readable() && replicated.reported_users.are_stale(&replicated.state.store)
        {
            return true;
        }
        let steps_end = replicated.steps() + replicated.config.slice_steps;
        for key in std::mem::take(&mut dry_runs.due) {
            let Some(mut queue) = dry_runs.queues.remove(&key) else { continue };
            while let Some(held) = queue.held.front().filter(|it| it.number <= queue.confirmed)
                && !queue.must_submit
                && replicated.steps() < steps_end
                && out.values.total_bytes() < POLL_VALUES_BYTES_SOFT
            {
                match answer(replicated, shards, held, out) {
                    Some(answer) => {
                        out.replies.push(Reply { to: held.context.to, answer });
                        dry_runs.pop(&mut queue);
                    }
                    None => queue.must_submit = true,
                }
            }
            dry_runs.put_back(key, queue);
        }
        false
    }

    /// Submits the queues that need the log as ordinary requests. Runs in `Node::tick`.
    #[inline]
    pub(crate) fn submit_unanswered(
        &mut self,
        replicated: &mut ReplicatedState,
        shards: &mut Shards,
        now: &Now,
    ) {
        if self.dry_runs.due.is_empty() {
            return;
        }
        for key in std::mem::take(&mut self.dry_runs.due) {
            if self.dry_runs.queues.get(&key).is_some_and(|queue| !queue.must_submit) {
                self.dry_runs.due.insert(key);
                continue;
            }
            let index = self.submit_dry_runs(replicated, shards, now, key);
            let is_news = index > LogIndex(0) && key.1.is_none();
            self.dry_runs.appended.extend(is_news.then_some((key.0, index)));
        }
    }

    /// Passes the indexes of the entries that [`submit_unanswered`](Self::submit_unanswered) has
    /// appended to the shell.
    #[inline]
    pub(crate) fn report_appended(&mut self, out: &mut Output) {
        if !self.dry_runs.appended.is_empty() {
            out.forwarded.append(&mut self.dry_runs.appended);
        }
    }

    /// Submits the requests of a queue, as far as the node has capacity. Returns the last entry
    /// that this call has appended for them, or 0.
    pub(crate) fn submit_dry_runs(
        &mut self,
        replicated: &mut ReplicatedState,
        shards: &mut Shards,
        now: &Now,
        key: Key,
    ) -> LogIndex {
        let Some(mut queue) = self.dry_runs.queues.remove(&key) else { return LogIndex(0) };
        let before = queue.last_write;
        queue.must_submit = true;
        while let Some(held) = queue.held.front() {
            match self.submit_held(replicated, shards, now, held, &mut queue.last_write) {
                Ok(true) => {}
                Ok(false) => {
                    self.dry_runs.retry_at = now.monotonic.after(RETRY_INTERVAL);
                    break;
                }
                Err(refusal) => self.replies.refuse(held.context.to, refusal),
            }
            self.dry_runs.pop(&mut queue);
        }
        let appended = Some(queue.last_write).filter(|it| *it != before);
        self.dry_runs.put_back(key, queue);
        appended.unwrap_or_default()
    }

    /// Returns false if the request must be submitted again later.
    fn submit_held(
        &mut self,
        replicated: &mut ReplicatedState,
        shards: &mut Shards,
        now: &Now,
        Held { context, deadline, body, .. }: &Held,
        last_write: &mut LogIndex,
    ) -> Result<bool, Refusal> {
        let timeout = (*deadline).max(self.timeouts_resume_at).since(now.monotonic);
        let (to, options) = (context.to, Options { timeout: Some(timeout), ..context.options });
        match body {
            Body::Write(_) if timeout.is_zero() => {
                let delay = replicated.delays().current(now.monotonic);
                Err(delay.map_or(Refusal::QuorumTimeout, Refusal::Delayed))
            }
            Body::Read(_) if timeout.is_zero() => Err(Refusal::ReadTimeout),
            Body::Write(bytes) => {
                let (command, principal) = decode(bytes);
                match self.write_as(replicated, shards, now, to, (&command, principal), &options) {
                    WriteOutcome::Waiting(index) => {
                        if to.is_timed {
                            replicated.time_entry(index);
                        }
                        *last_write = index;
                        Ok(true)
                    }
                    WriteOutcome::Forwarded => Ok(true),
                    WriteOutcome::Later(_) => Ok(false),
                    WriteOutcome::Refused(refusal) => Err(refusal),
                }
            }
            Body::Read(read) => {
                let (read, after) = (read.borrow(), context.after.max(*last_write));
                let context = ReadContext { to, after, hash: None, options };
                let Some(outcome) = self.defer(replicated, now, &context, &read) else {
                    let answer =
                        look_up_into(replicated, &read, to, None, &mut self.replies.values);
                    self.replies.reply(to, answer);
                    return Ok(true);
                };
                outcome.map(|it| !matches!(it, ReadOutcome::Later))
            }
        }
    }
}
