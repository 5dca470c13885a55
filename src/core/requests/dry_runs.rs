//! Answers a write that changes nothing as a read, without a log entry.
//!
//! A write whose [dry run](kvorum_state::State::dry_run) on the local state changes nothing is
//! *undecided*. It waits for a *barrier*, which is a majority read of nothing, and runs again. If
//! it still changes nothing, it is answered; otherwise it is submitted. So a wrong guess costs
//! time, and never correctness. The only voter needs no barrier, and answers at once.
//!
//! An undecided write is the only pending request of its connection, which the shell pauses until
//! the reply. So these writes need no order. An internal connection may have several, because its
//! requests come from different clients.
//!
//! A write of a session is always logged: its retry could find nothing, and the delayed original
//! then pop a job.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use kvorum_commands::{cluster_version_of, dry_run_class};
use kvorum_crash::inject_bug;
use kvorum_protocol::cluster_version::NEWEST;
use kvorum_protocol::{Command, LogIndex, Quorum, Request, Response};
use kvorum_state::outcome::{Applied, ApplyResult};

use crate::options::{DryRunOutcome, Options, ReadContext, ReadOutcome, WriteOutcome};
use crate::output::{Answer, Output, POLL_VALUES_BYTES_SOFT, Reply, ReplyTo};
use crate::raft::majority;
use crate::refusal::Refusal;
use crate::replicated::ReplicatedState;
use crate::replicated::limits::admission::{may_be_refused, may_be_refused_by_leader};
use crate::requests::Requests;
use crate::requests::authorization::Principal;
use crate::requests::forwarding::empty_read;
use crate::requests::reads::WAITING_READS_BYTES_SOFT;
use crate::shards::Shards;
use crate::time::{Instant, Now};

/// The connection under which barriers are answered. The shell never sees it.
const BARRIERS: u64 = u64::MAX - 9;

/// A larger write is always logged.
const COMMAND_BYTES_MAX: usize = 256 << 10;

/// After this many dry runs in a row have found changes, their command skips them for the rest of
/// the turn. That turn has a batch anyway, and a busy node should not execute its writes twice.
const MISSES_MAX: u8 = 2;

/// The interval at which writes are submitted again if the node has no capacity.
const RETRY_INTERVAL: Duration = Duration::from_millis(2);

type Write<'a> = (&'a Command<'a>, Option<Principal<'a>>);

/// A write that the core has taken for a dry run.
struct HeldWrite {
    to: ReplyTo,
    quorum: Option<Quorum>,
    deadline: Instant,
    /// Its principal, if any, and its command.
    bytes: Vec<u8>,
}

impl HeldWrite {
    fn decode(&self) -> (Command<'_>, Option<Principal<'_>>) {
        let (principal, command) = Principal::split(&self.bytes).expect("this node has encoded it");
        (Command::decode(command).expect("this node has encoded it"), principal)
    }
}

/// The held writes, by their next step.
#[derive(Default)]
pub(crate) struct DryRuns {
    /// The writes that wait for their barrier, by its tag.
    undecided: BTreeMap<u32, HeldWrite>,
    last_tag: u32,
    /// The writes that run again in the next poll.
    confirmed: VecDeque<HeldWrite>,
    /// The writes that need an entry: their second run has found a change, or their barrier has
    /// failed.
    unsubmitted: Vec<HeldWrite>,
    /// When to submit those again.
    retry_at: Instant,
    /// The size of all held writes.
    bytes: usize,
    /// The time of the current turn, and the misses in a row by the class of the command.
    misses: (Instant, [u8; 32]),
}

impl DryRuns {
    /// Returns when a poll has a write to run or to submit.
    #[inline]
    pub(crate) fn deadline(&self) -> Instant {
        if !self.confirmed.is_empty() {
            Instant::default()
        } else if self.unsubmitted.is_empty() {
            Instant::NEVER
        } else {
            self.retry_at
        }
    }

    /// Returns how many dry runs of a class have found changes in a row, in the turn at `now`.
    fn misses(&mut self, now: Instant, class: usize) -> &mut u8 {
        if self.misses.0 != now {
            self.misses = (now, Default::default());
        }
        let misses = &mut self.misses.1;
        &mut misses[class % misses.len()]
    }

    /// Queues a write that needs an entry, for the end of this poll.
    fn require_entry(&mut self, write: HeldWrite) {
        self.unsubmitted.push(write);
        self.retry_at = Instant::default();
    }
}

/// Runs a write on the applied state, unless its entry could be refused, or see another time. The
/// reply is final if it goes `to` a client.
fn evaluate(
    replicated: &ReplicatedState,
    shards: &Shards,
    (command, principal): Write<'_>,
    to: Option<ReplyTo>,
    reply: &mut Vec<u8>,
) -> Option<ApplyResult> {
    let version = replicated.state.metadata.version;
    let needs_entry = !replicated.is_readable()
        || principal.is_some_and(|it| it.users != replicated.users_print())
        || shards.checks_slots(replicated) && !shards.is_serving(replicated)
        || version != NEWEST && cluster_version_of(&command.op) > version
        || to.is_some() && !replicated.raft.has_current_time()
        || may_be_refused(replicated, command, 0)
        || may_be_refused_by_leader(replicated, command);
    if needs_entry {
        return None;
    }
    // A run whose reply is not final is repeated.
    let _muted = to.is_none_or(|to| to.is_no_touch).then(|| replicated.state.store.usage.mute());
    let began = to.filter(|to| to.is_timed).and_then(|_| replicated.applying.stopwatch.now());
    let outcome = replicated.state.dry_run(command, to.map(|to| to.connection), reply)?;
    if let Some((to, began)) = to.zip(began) {
        replicated.applying.end_request(&Request::Write(*command), to, began);
    }
    Some(outcome)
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
        let command = write.0;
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
            && context.to.connection < ReplyTo::INTERNAL
            && !replicated.is_between_slices();
        let outcome = evaluate(replicated, shards, write, is_final.then_some(context.to), scratch);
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
            Some(_) => self.hold_undecided(replicated, now, context, write),
        }
    }

    /// Whether this node would accept the write, and its W is at most a majority, which a barrier
    /// confirms.
    fn may_hold_write(&self, replicated: &ReplicatedState, context: &ReadContext) -> bool {
        let quorum = context.options.quorum.unwrap_or(replicated.config.write_quorum);
        let size = replicated.quorum_size(quorum);
        (replicated.raft.is_leader() || context.to.forwards && replicated.forwards_writes())
            && size.is_ok_and(|size| size <= majority(replicated.raft.voters().len()))
            && !self.forwarding.is_forwarding_full(replicated)
            && self.dry_runs.bytes < WAITING_READS_BYTES_SOFT
    }

    /// Starts the barrier of a write, and holds the write unless that is not possible.
    fn hold_undecided(
        &mut self,
        replicated: &mut ReplicatedState,
        now: &Now,
        &ReadContext { to, options, .. }: &ReadContext,
        (command, principal): Write<'_>,
    ) -> DryRunOutcome<'static> {
        let tag = self.dry_runs.last_tag.wrapping_add(1);
        let barrier = ReadContext {
            to: ReplyTo::new(BARRIERS, tag),
            after: LogIndex(0),
            hash: None,
            options: Options { quorum: Some(Quorum::Majority), ..options },
        };
        let is_confirmed = match self.defer(replicated, now, &barrier, &empty_read()) {
            None => true,
            Some(Ok(ReadOutcome::Waiting { .. })) => false,
            Some(_) => return DryRunOutcome::NeedsEntry,
        };
        let mut bytes = Vec::new();
        if let Some(principal) = principal {
            principal.encode_with(|part| bytes.extend_from_slice(part));
        }
        command.encode_with(|part| bytes.extend_from_slice(part));
        self.dry_runs.last_tag = tag;
        self.dry_runs.bytes += bytes.len();
        let timeout = options.timeout.unwrap_or(replicated.config.quorum_timeout);
        let deadline = now.monotonic.after(timeout);
        let write = HeldWrite { to, quorum: options.quorum, deadline, bytes };
        if is_confirmed {
            self.dry_runs.confirmed.push_back(write);
        } else {
            self.dry_runs.undecided.insert(tag, write);
        }
        DryRunOutcome::Waiting
    }

    /// Takes the replies to barriers out of `out`, and answers or submits the writes that they
    /// confirm. Returns true if another poll must follow. Runs at the end of `Node::poll`.
    #[inline]
    pub(crate) fn answer_dry_runs(
        &mut self,
        replicated: &mut ReplicatedState,
        shards: &mut Shards,
        out: &mut Output,
    ) -> bool {
        let dry_runs = &mut self.dry_runs;
        if dry_runs.bytes == 0 {
            return false;
        }
        for reply in out.replies.extract_if(.., |reply| reply.to.connection == BARRIERS) {
            let write = dry_runs.undecided.remove(&reply.to.tag).expect("it has one reply");
            match reply.answer {
                Answer::Refused(_) => dry_runs.require_entry(write),
                _ => dry_runs.confirmed.push_back(write),
            }
        }
        if replicated.is_readable() && replicated.reported_users.are_stale(&replicated.state.store)
        {
            return true;
        }
        let steps_end = replicated.steps() + replicated.config.slice_steps;
        let mut reply = Vec::new();
        while replicated.steps() < steps_end
            && out.values.total_bytes() < POLL_VALUES_BYTES_SOFT
            && let Some(write) = dry_runs.confirmed.pop_front()
        {
            let (command, principal) = write.decode();
            match evaluate(replicated, shards, (&command, principal), Some(write.to), &mut reply) {
                Some(outcome) => {
                    let busy = || Refusal::Busy;
                    let answer = Answer::of(outcome, &reply, &mut out.values.bytes, busy);
                    out.replies.push(Reply { to: write.to, answer });
                    dry_runs.bytes -= write.bytes.len();
                }
                None => dry_runs.require_entry(write),
            }
        }
        dry_runs.retry_at <= replicated.raft.now() && self.submit_held(replicated, shards, out)
    }

    /// Submits the writes that need an entry, as far as the node has capacity. Returns whether it
    /// has submitted or refused any.
    fn submit_held(
        &mut self,
        replicated: &mut ReplicatedState,
        shards: &mut Shards,
        out: &mut Output,
    ) -> bool {
        let now = replicated.raft.last_now();
        let mut writes = std::mem::take(&mut self.dry_runs.unsubmitted);
        let count = writes.len();
        writes.retain(|write| {
            match self.submit(replicated, shards, &now, write) {
                WriteOutcome::Later(_) => return true,
                WriteOutcome::Waiting(index) => {
                    if write.to.is_timed {
                        replicated.time_entry(index);
                    }
                    out.forwarded.push((write.to.connection, index));
                }
                WriteOutcome::Forwarded => {}
                WriteOutcome::Refused(refusal) => self.replies.refuse(write.to, refusal),
            }
            self.dry_runs.bytes -= write.bytes.len();
            false
        });
        self.dry_runs.unsubmitted = writes;
        self.dry_runs.retry_at = now.monotonic.after(RETRY_INTERVAL);
        self.dry_runs.unsubmitted.len() < count
    }

    /// Submits a held write for the rest of its timeout.
    fn submit(
        &mut self,
        replicated: &mut ReplicatedState,
        shards: &mut Shards,
        now: &Now,
        write: &HeldWrite,
    ) -> WriteOutcome {
        let timeout = write.deadline.max(self.timeouts_resume_at).since(now.monotonic);
        if timeout.is_zero() {
            let delay = replicated.delays().current(now.monotonic);
            return WriteOutcome::Refused(delay.map_or(Refusal::QuorumTimeout, Refusal::Delayed));
        }
        let options = Options { quorum: write.quorum, timeout: Some(timeout) };
        let (command, principal) = write.decode();
        self.write_as(replicated, shards, now, write.to, (&command, principal), &options)
    }
}
