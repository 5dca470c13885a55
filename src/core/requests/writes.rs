//! Admits writes and replies to them.
//!
//! With W below a majority, a write is answered before it is committed if its reply is already
//! known, as for a SET, whose version is its entry's index. A write whose reply depends on the
//! state (the key count of a DELETE, or whether a session write is a retry) always waits for at
//! least a majority, and so does one that an import may cause to be refused.

use kvorum_commands::is_forwardable;
use kvorum_commands::pause::changes_pause;
use kvorum_commands::reach::uses_data;
use kvorum_protocol::{Command, Copies, LogIndex, Op, Request};
use kvorum_state::outcome::ApplyResult;

use crate::delays::Delay;
use crate::options::{Options, WriteOutcome};
use crate::output::{Answer, Output, Reply, ReplyTo};
use crate::raft::Needed;
use crate::refusal::{NotAdmitted, Refusal};
use crate::replicated::ReplicatedState;
use crate::replicated::limits::admission::Sender;
use crate::requests::Requests;
use crate::requests::authorization::{Principal, changes_users};
use crate::requests::forwarding::last_entry_up_to;
use crate::requests::reads::lasting_refusal;
use crate::requests::replica_wait::Wait;
use crate::requests::write_queue::ALL_VOTERS;
use crate::shards::Shards;
use crate::time::{Instant, Now};

/// Maximum number of pending `WAIT` and `WAITAOF` requests across all connections.
const PENDING_WAITS_MAX: usize = 1 << 16;

impl Requests {
    #[inline]
    pub(crate) fn answer_write(
        &mut self,
        replicated: &mut ReplicatedState,
        index: LogIndex,
        outcome: ApplyResult,
        out: &mut Output,
    ) {
        let (values, kept) = (&mut out.values.bytes, &mut self.kept_replies);
        let due = self.writes.applied(
            index,
            #[inline(always)]
            |is_due| match replicated.answer(outcome, values) {
                Answer::Reply { version, start, .. } if !is_due => {
                    kept.keep(index, version, values.split_off(start))
                }
                answer => answer,
            },
        );
        if let Some((to, answer)) = due {
            out.replies.push(Reply { to, answer });
        }
    }

    /// Admits a write into the log, or returns why it was not admitted.
    #[inline]
    pub(crate) fn write_as(
        &mut self,
        replicated: &mut ReplicatedState,
        shards: &mut Shards,
        now: &Now,
        to: ReplyTo,
        (command, principal): (&Command<'_>, Option<Principal<'_>>),
        options: &Options,
    ) -> WriteOutcome {
        if (to.forwards || replicated.raft.is_leader())
            && self.admission.pauses(replicated, command)
        {
            return replicated.delay(Delay::ClientPause);
        }
        let needed = match self.admission.admit(replicated, command, options) {
            Ok(needed) => needed,
            // The leader would hold a forwarded write, which would then have an open outcome.
            Err(_)
                if to.forwards
                    && shards.awaits_machines()
                    && uses_data(&Request::Write(*command)) =>
            {
                return replicated.delay(Delay::Forming);
            }
            Err(refusal) => {
                return self.forward_or_refuse(
                    replicated,
                    now,
                    to,
                    (command, principal),
                    options,
                    refusal,
                );
            }
        };
        if self.has_queued_writes(replicated) && changes_users(command) {
            // A series of user changes must not starve the writes that the previous one has held.
            self.append_queued_writes(replicated, shards);
        }
        if to.forwards && !self.forwarding.is_idle() {
            return replicated.delay(Delay::LeaderChange);
        }
        if needed != Needed::Majority && self.kept_replies.are_full() {
            return replicated.delay(Delay::Replication);
        }
        let sender =
            if self.writes.is_early(needed) { Sender::EarlyClient } else { Sender::Client };
        match self.admission.append_write(replicated, shards, now, command, principal, sender) {
            Ok(index) => {
                let timeout = options.timeout.unwrap_or(replicated.config.quorum_timeout);
                self.writes.push(index, needed, to, now.monotonic.after(timeout));
                WriteOutcome::Waiting(index)
            }
            Err(NotAdmitted::Delayed(delay)) => replicated.delay(delay),
            Err(NotAdmitted::Refuse(refusal)) => WriteOutcome::Refused(refusal),
        }
    }

    /// Forwards a write that this node cannot admit itself, if it may. Pub/sub messages, pauses
    /// and replicated settings are forwarded for all connections.
    #[inline(never)]
    fn forward_or_refuse(
        &mut self,
        replicated: &mut ReplicatedState,
        now: &Now,
        to: ReplyTo,
        (command, principal): (&Command<'_>, Option<Principal<'_>>),
        options: &Options,
        refusal: Refusal,
    ) -> WriteOutcome {
        if replicated.raft.is_leader() || command.session.is_some() {
            return WriteOutcome::Refused(refusal);
        }
        if let Some(refusal) = lasting_refusal(replicated).filter(|_| to.forwards) {
            // The reply needs the applied entry, so the write would time out with an open outcome.
            return WriteOutcome::Refused(refusal);
        }
        let is_for_all = || match command.op {
            Op::Call(call) => is_forwardable(call) || changes_pause(&command.op),
            _ => false,
        };
        let has_leader = replicated.raft.leader().is_some();
        if replicated.forwards_writes() && (to.forwards || has_leader && is_for_all()) {
            return self.forwarding.forward_write(replicated, now, to, command, options, principal);
        }
        WriteOutcome::Refused(refusal)
    }

    /// Answers the writes whose W is not a majority.
    pub(crate) fn answer_other_writes(&mut self, replicated: &ReplicatedState, out: &mut Output) {
        let first = self.writes.first_other().filter(|_| replicated.raft.is_leader());
        self.kept_replies.drop_before(first);
        if first.is_none() {
            return;
        }
        let all = replicated.raft.voters().len();
        let held: Vec<_> =
            (1..=all).map(|voters| replicated.raft.sync_state().held_by(voters)).collect();
        // A W above the current number of voters cannot be reached.
        let held_by = |voters| match voters {
            ALL_VOTERS => held[all - 1],
            voters => held.get(voters - 1).copied().unwrap_or_default(),
        };
        while let Some((to, answer)) = self.writes.take_other(held_by) {
            let answer = self.kept_replies.release(answer, &mut out.values.bytes);
            out.replies.push(Reply { to, answer });
        }
    }

    /// Returns the durable copies of an entry if they satisfy `wait`.
    pub(crate) fn wait(
        &mut self,
        replicated: &ReplicatedState,
        now: &Now,
        to: ReplyTo,
        wait: Wait,
    ) -> Result<Option<Copies>, Refusal> {
        if !(replicated.raft.is_leader() || to.forwards && replicated.forwards_writes()) {
            return Err(replicated.raft.election().not_leader());
        }
        if self.waits.count() >= PENDING_WAITS_MAX {
            return Err(Refusal::Busy);
        }
        let members = replicated
            .raft
            .membership()
            .list()
            .members()
            .iter()
            .filter(|it| it.id != replicated.config.id);
        let mut wait = Wait { others: wait.others.min(members.count()), ..wait };
        if to.forwards {
            wait.index = last_entry_up_to(replicated, wait.index);
        }
        if let Some(number) = self.forwarding.awaited_write(to.connection) {
            self.waits.admit_after(now.monotonic, to, wait, number);
            return Ok(None);
        }
        self.forwarding.poll_soon(replicated);
        let (own, others) = (replicated.raft.log().synced(), self.durable_elsewhere(replicated));
        Ok(self.waits.admit(now.monotonic, to, wait, own, &others))
    }

    /// Answers the waits that are satisfied or have timed out at `now`.
    pub(crate) fn answer_waits(&mut self, replicated: &ReplicatedState, now: Option<Instant>) {
        if self.waits.count() == 0 {
            return;
        }
        if !replicated.raft.is_leader() && !replicated.forwards_writes() {
            let waits = self.waits.take_all();
            return waits.for_each(|to| self.replies.refuse(to, Refusal::LeaderChanged));
        }
        self.forwarding.locate_awaited_writes(replicated, &mut self.waits);
        let own = replicated.raft.log().synced();
        let others = self.durable_elsewhere(replicated);
        self.waits.answer(now, own, &others, |to, copies| {
            self.replies.reply(to, Answer::Copies(copies));
        });
    }

    /// Makes the members sync, if a request waits for more copies than a commit needs.
    pub(crate) fn request_syncs(&self, replicated: &mut ReplicatedState) {
        if self.waits.count() > 0 || self.forwarding.awaits_replication() {
            replicated.raft.sync_state_mut().want_sync();
        }
    }

    fn durable_elsewhere(&self, replicated: &ReplicatedState) -> Vec<LogIndex> {
        let others = self
            .forwarding
            .durable_on_members(replicated)
            .into_iter()
            .filter(|it| it.0 != replicated.config.id);
        others.map(|(_, durable)| durable).collect()
    }
}
