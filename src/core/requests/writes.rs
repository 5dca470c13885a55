//! Admits writes and replies to them.
//!
//! With W below a majority, a write is answered before it is committed if its reply is already
//! known, as for a SET, whose version is its entry's index. A write whose reply depends on the
//! state (the key count of a DELETE, or whether a session write is a retry) always waits for at
//! least a majority, and so does one that an import may cause to be refused.

use kvorum_commands::{cluster_version_of, is_forwardable, may_begin_import};
use kvorum_crash::inject_bug;
use kvorum_protocol::cluster_version::FORWARDING;
use kvorum_protocol::limits::BATCH_BYTES_SOFT;
use kvorum_protocol::{Command, Copies, LogIndex, Op, Quorum, SessionSequence};
use kvorum_state::import::is_following;

use crate::node::{Node, Options, WriteOutcome};
use crate::output::{Answer, Output, Reply, ReplyTo};
use crate::raft::{Needed, majority};
use crate::refusal::Refusal;
use crate::requests::authorization::{Principal, changes_users};
use crate::requests::forwards::NOBODY;
use crate::requests::replica_wait::Wait;
use crate::requests::write_queue::ALL_VOTERS;
use crate::time::{Instant, Now};

/// Maximum bytes of writes that are open or not yet durable. Beyond it, writes are subject to
/// backpressure while reads continue.
const LOG_BACKLOG_BYTES_MAX: usize = 64 << 20;

/// Maximum bytes of uncommitted writes, which stops a leader that has lost its followers.
const UNCOMMITTED_BYTES_MAX: usize = 64 << 20;

/// Maximum number of pending `WAIT` and `WAITAOF` requests across all connections.
const PENDING_WAITS_MAX: usize = 1 << 16;

impl Node {
    /// Returns how many bytes of writes the disk, the other members and the memory limit allow now.
    #[must_use]
    pub fn write_capacity_bytes(&self) -> usize {
        if self.raft.throttle().is_closed() {
            return 0;
        }
        let (staged, uncommitted) =
            (self.raft.log().staged_bytes(), self.raft.log().uncommitted_bytes());
        let capacity = LOG_BACKLOG_BYTES_MAX.saturating_sub(staged);
        let capacity = capacity.min(UNCOMMITTED_BYTES_MAX.saturating_sub(uncommitted));
        let memory = self.config.memory_max.map_or(u64::MAX, |max| self.memory_headroom(max));
        capacity
            .saturating_sub(self.raft.log().open_bytes())
            .min(memory.try_into().unwrap_or(usize::MAX))
    }

    /// Like [`write_as`](Node::write_as), for a write that no user change affects.
    #[inline]
    pub fn write(
        &mut self,
        now: &Now,
        to: ReplyTo,
        command: &Command<'_>,
        options: &Options,
    ) -> WriteOutcome {
        self.write_as(now, to, command, options, None)
    }

    /// Admits a write into the log, or returns why it was not admitted. The caller has authorized
    /// it for `principal`.
    #[inline]
    pub fn write_as(
        &mut self,
        now: &Now,
        to: ReplyTo,
        command: &Command<'_>,
        options: &Options,
        principal: Option<Principal<'_>>,
    ) -> WriteOutcome {
        let needed = match self.admit(command, options) {
            Ok(needed) => needed,
            Err(refusal) => {
                return self.forward_or_refuse(now, to, (command, principal), options, refusal);
            }
        };
        if self.has_queued_writes() && changes_users(command) {
            // A series of user changes must not starve the writes that the previous one has held.
            self.append_queued_writes(now);
        }
        if to.forwards && !self.pending.forwarding.is_idle() {
            return WriteOutcome::Later;
        }
        match self.append_write(now, command, principal, to.connection != NOBODY.connection) {
            Ok(Some(index)) => {
                let timeout = options.timeout.unwrap_or(self.config.quorum_timeout);
                self.pending.writes.push(index, needed, to, now.monotonic.after(timeout));
                WriteOutcome::Waiting(index)
            }
            Ok(None) => WriteOutcome::Later,
            Err(refusal) => WriteOutcome::Refused(refusal),
        }
    }

    /// Forwards a write that this node cannot admit itself, if it may. Pub/sub messages and
    /// replicated settings are forwarded for all connections.
    #[inline(never)]
    fn forward_or_refuse(
        &mut self,
        now: &Now,
        to: ReplyTo,
        (command, principal): (&Command<'_>, Option<Principal<'_>>),
        options: &Options,
        refusal: Refusal,
    ) -> WriteOutcome {
        if self.raft.is_leader() || command.session.is_some() {
            return WriteOutcome::Refused(refusal);
        }
        let is_for_all = || matches!(command.op, Op::Call(call) if is_forwardable(call));
        let has_version = || self.state.metadata.version >= FORWARDING && self.leader().is_some();
        if self.forwards_writes() && (to.forwards || has_version() && is_for_all()) {
            return self.forward_write(now, to, command, options, principal);
        }
        self.forward(now, to, command, options).unwrap_or(WriteOutcome::Refused(refusal))
    }

    /// Adds a client's write to the open batch, and returns its index. Returns `None` if it must
    /// be retried later, which it can only be if it `may_wait`.
    ///
    /// # Errors
    /// The reason for refusing it.
    #[inline(always)]
    pub(crate) fn append_write(
        &mut self,
        now: &Now,
        command: &Command<'_>,
        principal: Option<Principal<'_>>,
        may_wait: bool,
    ) -> Result<Option<LogIndex>, Refusal> {
        if self.raft.is_transferring()
            || self.raft.log().is_backlogged()
            || self.raft.throttle().is_closed()
        {
            return Ok(None);
        }
        if let Some(principal) = principal {
            if self.awaits_user_change() {
                return Ok(None);
            }
            if principal.users != self.users_print() {
                self.authorize_again(principal, command)?;
            }
        }
        if self.checks_slots() && !self.admit_to_slots(now, command)? {
            return Ok(None);
        }
        // Seal before checking the capacity: each record needs its own header and padding.
        if self.raft.log().open_bytes() >= BATCH_BYTES_SOFT {
            self.seal_open(now);
        }
        let open_bytes = self.raft.log().open_bytes();
        if !self.raft.log_mut().request_capacity(open_bytes + command.encoded_len()) {
            return if self.raft.log().capacity().is_last() {
                Err(Refusal::DiskFull)
            } else {
                Ok(None)
            };
        }
        if self.raft.log().staged_bytes() + open_bytes > LOG_BACKLOG_BYTES_MAX
            || self.raft.log().uncommitted_bytes() + open_bytes > UNCOMMITTED_BYTES_MAX
        {
            return Ok(None);
        }
        let raised = self.need_version(|| match command.session {
            Some(name) if name.is_forwarded() => FORWARDING.max(cluster_version_of(&command.op)),
            _ => cluster_version_of(&command.op),
        });
        if let Err(refusal) = raised {
            // An entry of an earlier leader may still raise the version.
            return if self.is_ready() { Err(refusal) } else { Ok(None) };
        }
        // After the version is raised, which changes the rule for scripts.
        if let Some(max) = self.config.memory_max
            && !self.has_memory(max, may_wait, command)?
        {
            return Ok(None);
        }
        let index = self.raft.log_mut().push(command);
        if changes_users(command) {
            self.user_changes.last = index;
        }
        if may_begin_import(&command.op) {
            self.last_import = index;
        }
        Ok(Some(index))
    }

    /// Finds the import entries that earlier leaders have left in the log of a new one.
    pub(crate) fn find_last_import(&mut self) {
        let entries = self
            .raft
            .log()
            .batches_from(self.raft.log().applied().next())
            .flat_map(|it| it.entries());
        let last = entries.filter(|(_, command)| may_begin_import(&command.op)).last();
        self.last_import = last.map(|(index, _)| index).unwrap_or_default();
    }

    /// Returns whether an import may follow a Redis when the next entry is applied.
    fn may_be_read_only(&self) -> bool {
        self.last_import > self.raft.log().applied()
            || self.is_loading()
            || is_following(&self.state.store)
    }

    /// Validates a write and returns the number of durable copies that it waits for.
    #[inline]
    fn admit(&mut self, command: &Command<'_>, options: &Options) -> Result<Needed, Refusal> {
        if !self.raft.is_leader() {
            inject_bug!(
                self,
                RefusedButLogged && self.is_candidate(),
                self.raft.log_mut().push(command)
            );
            return Err(self.raft.election().not_leader());
        }
        let quorum = options.quorum.unwrap_or(self.config.write_quorum);
        let voters = self.quorum_size(quorum)?;
        if !command.fits_in_entry() {
            return Err(Refusal::RequestTooLarge);
        }
        if command.session.is_some_and(SessionSequence::is_forwarded) {
            return Err(Refusal::SessionExpired);
        }
        let majority = majority(self.raft.voters().len());
        // A session write that is lost with its leader and retried is applied at a later index.
        let may_be_retried = command.session.is_some();
        inject_bug!(self, SessionAnswersBeforeCommit, may_be_retried = false);
        // An entry of an earlier leader may give the write's slot away.
        let may_be_moved = || self.state.store.is_sharded() && !self.is_ready();
        let may_be_refused = || may_be_moved() || self.may_be_read_only();
        let waits_for_commit = may_be_retried || command.op.answer_depends_on_state();
        inject_bug!(self, AnswersAtMajority && voters > majority, quorum = Quorum::Majority);
        Ok(match quorum {
            _ if voters < majority && (waits_for_commit || may_be_refused()) => Needed::Majority,
            Quorum::Majority => Needed::Majority,
            // With one voter, all equals a majority. With more, `All` includes voters added later.
            Quorum::All if voters == 1 => Needed::Majority,
            Quorum::All => Needed::Count(ALL_VOTERS),
            Quorum::Count(_) => Needed::Count(voters),
        })
    }

    /// Answers the writes whose W is not a majority.
    pub(crate) fn answer_other_writes(&mut self, out: &mut Output) {
        if !self.pending.writes.has_others() || !self.raft.is_leader() {
            self.pending.kept_replies.clear();
            return;
        }
        let all = self.raft.voters().len();
        let held: Vec<_> = (1..=all).map(|voters| self.raft.held_by(voters)).collect();
        // A W above the current number of voters cannot be reached.
        let held_by = |voters| match voters {
            ALL_VOTERS => held[all - 1],
            voters => held.get(voters - 1).copied().unwrap_or_default(),
        };
        while let Some((to, answer)) = self.pending.writes.take_other(held_by) {
            let answer = self.pending.kept_replies.release(answer, &mut out.values.bytes);
            out.replies.push(Reply { to, answer });
        }
    }

    /// Returns the durable copies of an entry if they satisfy `wait`. Otherwise returns `None`, and
    /// the reply arrives in [`Output::replies`] once they do or the wait times out.
    ///
    /// # Errors
    /// This node neither leads nor forwards, or too many waits are pending.
    pub fn wait(&mut self, now: &Now, to: ReplyTo, wait: Wait) -> Result<Option<Copies>, Refusal> {
        if !(self.raft.is_leader() || to.forwards && self.forwards_writes()) {
            return Err(self.raft.election().not_leader());
        }
        if self.pending.waits.count() >= PENDING_WAITS_MAX {
            return Err(Refusal::Busy);
        }
        let members = self.members().members().iter().filter(|it| it.id != self.config.id);
        let mut wait = Wait { others: wait.others.min(members.count()), ..wait };
        if to.forwards {
            wait.index = self.last_entry_up_to(wait.index);
        }
        if let Some(number) = self.awaited_write(to.connection) {
            self.pending.waits.admit_after(now.monotonic, to, wait, number);
            return Ok(None);
        }
        self.poll_soon();
        let (own, others) = (self.raft.log().durable(), self.durable_elsewhere());
        Ok(self.pending.waits.admit(now.monotonic, to, wait, own, &others))
    }

    /// Answers the waits that are satisfied or have timed out at `now`.
    pub(crate) fn answer_waits(&mut self, now: Option<Instant>) {
        if self.pending.waits.count() == 0 {
            return;
        }
        if !self.raft.is_leader() && !self.forwards_writes() {
            let waits = self.pending.waits.take_all();
            return waits.for_each(|to| self.outbox.refuse(to, Refusal::LeaderChanged));
        }
        self.locate_awaited_writes();
        let own = self.raft.log().durable();
        let others = self.durable_elsewhere();
        self.pending.waits.answer(now, own, &others, |to, copies| {
            self.outbox.reply(to, Answer::Copies(copies));
        });
    }

    fn durable_elsewhere(&self) -> Vec<LogIndex> {
        let others = self.durable_on_members().into_iter().filter(|it| it.0 != self.config.id);
        others.map(|(_, durable)| durable).collect()
    }
}
