//! Admits writes and replies to them.
//!
//! With W below a majority, a write is answered before it is committed if its reply is already
//! known, as for a SET, whose version is its entry's index. A write whose reply depends on the
//! state (the key count of a DELETE, or whether a session write is a retry) always waits for at
//! least a majority.

use kvorum_protocol::limits::{BATCH_BYTES_SOFT, COMMAND_BYTES_MAX};
use kvorum_protocol::{Command, Copies, LogIndex, Quorum};

use crate::injected_bugs::inject_bug;
use crate::node::{Node, Options, WriteOutcome};
use crate::output::{Answer, Output, Refusal, Reply, ReplyTo};
use crate::pending::read_rounds::Needed;
use crate::pending::replica_wait::Wait;
use crate::pending::write_queue::ALL_VOTERS;
use crate::raft::quorum::majority;
use crate::time::{Instant, Now};

/// Maximum bytes of writes that are open or not yet durable. Beyond it, writes are subject to
/// backpressure while reads continue.
const LOG_BACKLOG_BYTES_MAX: usize = 64 << 20;

/// Maximum bytes of uncommitted writes, which stops a leader that has lost its followers.
const UNCOMMITTED_BYTES_MAX: usize = 64 << 20;

/// Maximum number of pending `WAIT` and `WAITAOF` requests across all connections.
const PENDING_WAITS_MAX: usize = 1 << 16;

const _: () = assert!(COMMAND_BYTES_MAX < u32::MAX as usize);

impl Node {
    /// Returns how many bytes of writes the disk, the other members and the memory limit allow now.
    #[must_use]
    pub fn write_capacity_bytes(&self) -> usize {
        let (staged, uncommitted) = (self.log.staged_bytes(), self.log.uncommitted_bytes());
        let capacity = LOG_BACKLOG_BYTES_MAX.saturating_sub(staged);
        let capacity = capacity.min(UNCOMMITTED_BYTES_MAX.saturating_sub(uncommitted));
        let memory = self.config.memory_max.map_or(u64::MAX, |max| self.memory_headroom(max));
        capacity.saturating_sub(self.log.open_bytes()).min(memory.try_into().unwrap_or(usize::MAX))
    }

    /// Admits a write into the log, or returns why it was not admitted.
    #[inline]
    pub fn write(
        &mut self,
        now: &Now,
        to: ReplyTo,
        command: &Command<'_>,
        options: &Options,
    ) -> WriteOutcome {
        let needed = match self.admit(command, options) {
            Ok(needed) => needed,
            Err(refusal) => {
                let forwarded = self.forward(now, to, command, options);
                return forwarded.unwrap_or(WriteOutcome::Refused(refusal));
            }
        };
        if self.is_transferring() || self.is_backlogged() {
            return WriteOutcome::Later;
        }
        // Seal before checking the capacity: each record needs its own header and padding.
        if self.log.open_bytes() >= BATCH_BYTES_SOFT {
            self.seal_open(self.raft.term(), now);
        }
        let open_bytes = self.log.open_bytes();
        if !self.capacity.request(open_bytes + command.encoded_len()) {
            return match self.capacity.is_last() {
                true => WriteOutcome::Refused(Refusal::DiskFull),
                false => WriteOutcome::Later,
            };
        }
        if self.log.staged_bytes() + open_bytes > LOG_BACKLOG_BYTES_MAX
            || self.log.uncommitted_bytes() + open_bytes > UNCOMMITTED_BYTES_MAX
        {
            return WriteOutcome::Later;
        }
        if let Err(refusal) = self.need_version(|| kvorum_commands::cluster_version_of(&command.op))
        {
            return WriteOutcome::Refused(refusal);
        }
        // After the version is raised, which changes the rule for scripts.
        if let Some(max) = self.config.memory_max
            && let Some(outcome) = self.lacks_memory(max, to, command)
        {
            return outcome;
        }
        let index = self.log.push(command);
        let timeout = options.timeout.unwrap_or(self.config.quorum_timeout);
        self.pending.writes.push(index, needed, to, now.monotonic.after(timeout));
        WriteOutcome::Waiting(index)
    }

    /// Validates a write and returns the number of durable copies that it waits for.
    #[inline]
    fn admit(&mut self, command: &Command<'_>, options: &Options) -> Result<Needed, Refusal> {
        if !self.raft.is_leader() {
            inject_bug!(self, RefusedButLogged && self.is_candidate(), self.log.push(command));
            return Err(self.not_leader());
        }
        let quorum = options.quorum.unwrap_or(self.config.write_quorum);
        let voters = self.quorum_size(quorum)?;
        if command.encoded_len() > COMMAND_BYTES_MAX {
            return Err(Refusal::RequestTooLarge);
        }
        let majority = majority(self.raft.voters().len());
        // A session write that is lost with its leader and retried is applied at a later index.
        let may_be_retried = command.session.is_some();
        inject_bug!(self, SessionAnswersBeforeCommit, may_be_retried = false);
        let waits_for_commit = may_be_retried || command.op.answer_depends_on_state();
        inject_bug!(self, AnswersAtMajority && voters > majority, quorum = Quorum::Majority);
        Ok(match quorum {
            _ if waits_for_commit && voters < majority => Needed::Majority,
            Quorum::Majority => Needed::Majority,
            // With one voter, all equals a majority. With more, `All` includes voters added later.
            Quorum::All if voters == 1 => Needed::Majority,
            Quorum::All => Needed::Count(ALL_VOTERS),
            Quorum::Count(_) => Needed::Count(voters),
        })
    }

    /// Answers the writes whose W is not a majority.
    pub(crate) fn answer_other_writes(&mut self, out: &mut Output) {
        if !self.pending.writes.has_others() || self.leading.is_none() {
            self.pending.kept_replies.clear();
            return;
        }
        let all = self.raft.voters().len();
        let held: Vec<_> = (1..=all).map(|voters| self.held_by(voters)).collect();
        // A W above the current number of voters cannot be reached.
        let held_by = |voters| match voters {
            ALL_VOTERS => held[all - 1],
            voters => held.get(voters - 1).copied().unwrap_or_default(),
        };
        while let Some((to, mut answer)) = self.pending.writes.take_other(held_by) {
            if let Answer::KeptReply { index } = answer {
                answer = self.pending.kept_replies.release(index, &mut out.values.bytes);
            }
            out.replies.push(Reply { to, answer });
        }
    }

    /// Returns the durable copies of an entry if they satisfy `wait`. Otherwise returns `None`, and
    /// the reply arrives in [`Output::replies`] once they do or the wait times out. Only a leader
    /// can answer.
    ///
    /// # Errors
    /// This node is not the leader, or too many waits are pending.
    pub fn wait(&mut self, now: &Now, to: ReplyTo, wait: Wait) -> Result<Option<Copies>, Refusal> {
        if !self.raft.is_leader() {
            return Err(self.not_leader());
        }
        if self.pending.waits.count() >= PENDING_WAITS_MAX {
            return Err(Refusal::Busy);
        }
        let others = wait.others.min(self.progress().count());
        let (wait, own) = (Wait { others, ..wait }, self.log.durable());
        let others = self.durable_elsewhere();
        Ok(self.pending.waits.admit(now.monotonic, to, wait, own, &others))
    }

    /// Answers the waits that are satisfied or have timed out at `now`.
    pub(crate) fn answer_waits(&mut self, now: Option<Instant>) {
        if self.pending.waits.count() == 0 {
            return;
        }
        if !self.raft.is_leader() {
            self.pending
                .waits
                .take_all()
                .for_each(|to| self.outbox.refuse(to, Refusal::LeaderChanged));
            return;
        }
        let own = self.log.durable();
        let others = self.durable_elsewhere();
        self.pending.waits.answer(now, own, &others, |to, copies| {
            self.outbox.reply(to, Answer::Copies(copies));
        });
    }

    fn durable_elsewhere(&self) -> Vec<LogIndex> {
        self.progress().map(|member| member.durable).collect()
    }

    #[cold]
    pub(crate) fn not_leader(&self) -> Refusal {
        match self.raft.redirect_target() {
            Some(leader) => Refusal::NotLeader { leader },
            None => Refusal::NoLeader,
        }
    }
}
