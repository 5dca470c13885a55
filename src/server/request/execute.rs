//! Request execution, shared by all protocols: the only place where they call the core. A frontend
//! decodes a request, passes it to [`ClientState::execute`], encodes the response, and orders its
//! own replies.

use std::time::Duration;

use kvorum_commands::acl::{DEFAULT, PROTECTED_MODE, USERS_OUTDATED, uses_leases};
use kvorum_commands::pause::counts_as_read;
use kvorum_commands::{CommandNumber, ExportCommand, drops_index};
use kvorum_core::delays::Delay;
use kvorum_core::search::Search;
use kvorum_core::{
    DryRunOutcome, FollowerRead, Instant, Options, ReadContext, ReadOutcome, ReadPath, ReadScope,
    Refusal, ReplyTo, Wait, WriteOutcome,
};
use kvorum_protocol::cluster_version::announced;
use kvorum_protocol::resp::Version;
use kvorum_protocol::{Change, Command, ErrorCode, LogIndex, Op, Quorum, Read, Request, Response};
use kvorum_replica::blocking::may_wait;
use kvorum_replica::slots::is_fenced;
use kvorum_state::store::search::Indexing;
use kvorum_state::store::{Item, KeyHash};

use super::cluster::{change_refused, cluster_version_error, transfer};
use super::turn::TurnContext;
use crate::admission::TOO_MANY_OF_USER;
use crate::request::{ClientState, Login, status};
use crate::stats::latencies::{Group, reason_of};
use crate::{clock, shards};

/// A connection whose reads have overlapped for this long pauses until they are answered, so that
/// a follower can answer the next ones with its grant. On a busy shared connection, each read
/// would otherwise follow one that waits for the leader.
const OVERLAP_MAX: Duration = Duration::from_millis(20);

/// The error for a failed login. It omits the cause, to hide which users exist.
const LOGIN_FAILED: &str = "invalid user name or password, or the user is disabled";

const BACKUP_NEEDS_ETCD: &str =
    "this user may not read the etcd keyspace, which a backup contains; add the rule etcd%R~*";

/// The immediate outcome of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Execution {
    /// The reply is encoded.
    Answered,
    /// The reply comes later, under its tag.
    Waiting,
    /// Not executed: the core is at capacity, or a value is being fetched. The frontend leaves the
    /// request in its input and returns `Pause::Backlog`, which puts the connection in the backlog.
    Later,
    /// Not executed: a password is being hashed, or the node is catching up with the users. Retry
    /// when the connection is woken.
    Password,
}

/// Per-request options.
#[derive(Clone, Copy, Debug, Default)]
pub struct RequestOptions {
    /// The write quorum (W) or read quorum (R).
    pub level: Option<Quorum>,
    /// How long the request may wait.
    pub timeout: Option<Duration>,
    /// A read waits until this index is applied.
    pub min_version: LogIndex,
    /// The request is the last one of the input.
    pub is_last: bool,
    /// Its connection has nothing pending. Only then may a follower answer a read with its grant.
    pub is_first: bool,
    /// An earlier request of its connection, such as a blocked pop, may stay pending.
    pub may_wait_long: bool,
    /// The requests of the connection are independent: a search may see later writes, and no
    /// window makes one wait for the others.
    pub is_concurrent: bool,
    /// A search's reply is needed only in this version of RESP.
    pub version: Option<Version>,
    /// The server whose search the client expects.
    pub dialect: kvorum_core::search::Dialect,
    /// The hash of a read's key, if it is already known.
    pub hash: Option<KeyHash>,
    /// The request is already authorized.
    pub is_authorized: bool,
    /// The command concerns the node itself, and bypasses the core.
    pub is_node_command: bool,
    /// The command of a call. It is needed only for a command that may block.
    pub command: CommandNumber,
    /// The command [is plain](CommandNumber::is_plain), so it may be part of a run.
    pub is_plain: bool,
    /// The call [may take long](CommandNumber::is_costly).
    pub is_costly: bool,
    /// The call [may return a stored value](CommandNumber::may_return_value).
    pub may_return_value: bool,
    /// A watch also reports the changes of collections.
    pub with_collections: bool,
    /// The core times a read whose reply comes later.
    pub is_timed: bool,
}

impl RequestOptions {
    /// Whether no other request of the connection is pending or follows. Only then may a write get
    /// a dry run, during which the connection pauses.
    #[inline]
    fn is_alone(&self) -> bool {
        self.is_first && self.is_last
    }
}

impl ClientState {
    /// Executes a request. Either calls `emit` with the response and a GET's item, or lets the
    /// request wait under `tag`.
    #[inline]
    pub fn execute(
        &mut self,
        turn: &mut TurnContext<'_>,
        tag: u32,
        request: &Request<'_>,
        options: &RequestOptions,
        emit: impl FnOnce(&Response<'_>, Option<&Item>),
    ) -> Execution {
        let outcome = match self.access.is_checked || self.user() != DEFAULT && uses_leases(request)
        {
            true => self.check_and_execute(turn, tag, request, options, emit),
            false => self.execute_authorized(turn, tag, request, options, emit),
        };
        // The next requests must not see the documents that are still being deleted.
        let is_waiting = outcome == Execution::Waiting;
        if matches!(request, Request::Write(it) if is_waiting && drops_index(&it.op)) {
            self.awaits_deletion = true;
            self.pause_until_answered();
        }
        if !is_waiting {
            return outcome;
        }
        self.expect_write_values(turn, request, options);
        if options.is_concurrent {
            return outcome;
        }
        if let Request::Write(command) = request
            && Indexing::of(turn.node.store()).is_active()
            && self.write_window.add(self.id, command.encoded_len(), turn.node, turn.index_pause)
        {
            self.pause_until_answered();
        }
        match *request {
            Request::Read(Read::Transaction(all))
            | Request::Write(Command { op: Op::Transaction(all), .. }) => {
                let costly = all.calls(true).filter(|it| CommandNumber::of_call(*it).is_costly());
                costly.for_each(|_| self.count_costly(turn));
            }
            _ if options.is_costly => self.count_costly(turn),
            _ => {}
        }
        outcome
    }

    /// Counts the values that a pending read returns. They have `stored_bytes` now, and an
    /// unapplied write may replace each. The connection pauses before its replies can exceed its
    /// buffer.
    #[inline(always)]
    pub(super) fn expect_read_values(&mut self, read: &Read<'_>, stored_bytes: usize) {
        let values = if let Read::GetMany(keys) = read { keys.len() } else { 1 };
        self.waiting_bytes += stored_bytes + values * self.unapplied_value_bytes;
    }

    /// Counts the stored values that a pending write returns, as those of a read are counted.
    #[inline(always)]
    pub(super) fn expect_write_values(
        &mut self,
        turn: &TurnContext<'_>,
        request: &Request<'_>,
        options: &RequestOptions,
    ) {
        if let Request::Write(command) = request
            && match command.op {
                Op::Call(_) => options.may_return_value,
                op => matches!(op, Op::Transaction(_)),
            }
        {
            self.expect_values(turn, &command.op);
        }
    }

    #[inline(never)]
    fn expect_values(&mut self, turn: &TurnContext<'_>, op: &Op<'_>) {
        // The values of earlier writes are not in the state yet. Those of this one are bounded by
        // its request.
        let largest = self.largest_unapplied_value(turn);
        let unapplied_bytes = if largest > op.value_bytes() { largest } else { 0 };
        let bytes = |call| turn.node.returned_bytes(call).map_or(0, |it| it + unapplied_bytes);
        self.waiting_bytes += match *op {
            Op::Call(call) => bytes(call),
            Op::Transaction(all) => all.calls(true).map(bytes).sum(),
            _ => 0,
        };
    }

    fn count_costly(&mut self, turn: &TurnContext<'_>) {
        if self.window.add(turn.node.replicated().steps()) {
            self.pause_until_answered();
        }
    }

    #[inline]
    pub(super) fn execute_authorized(
        &mut self,
        turn: &mut TurnContext<'_>,
        tag: u32,
        request: &Request<'_>,
        options: &RequestOptions,
        emit: impl FnOnce(&Response<'_>, Option<&Item>),
    ) -> Execution {
        if self.add_to_run(turn, tag, request, options) {
            return Execution::Waiting;
        }
        turn.run = None;
        if turn.has_tiering() && !self.has_values(turn, request, options.command) {
            return Execution::Later;
        }
        match request {
            Request::Read(read) => self.execute_read(turn, tag, read, options, emit),
            Request::Write(command) => self.execute_write(turn, tag, command, options, emit),
            _ => self.execute_control(turn, tag, request, options, emit),
        }
    }

    #[inline(always)]
    fn execute_read(
        &mut self,
        turn: &mut TurnContext<'_>,
        tag: u32,
        read: &Read<'_>,
        options: &RequestOptions,
        emit: impl FnOnce(&Response<'_>, Option<&Item>),
    ) -> Execution {
        let response = match read {
            Read::Call(call) if options.is_node_command => {
                self.answer_node_command(turn, options.command, *call)
            }
            _ if turn.pauses_reads() && counts_as_read(read) => {
                match self.await_admission(turn, options.timeout) {
                    Ok(()) => return Execution::Later,
                    Err(refusal) => self.refused(turn, refusal),
                }
            }
            Read::Call(call) if !options.is_plain && ExportCommand::is_named_by(*call) => {
                match self.await_answered_writes(turn, options.timeout) {
                    Ok(false) => return Execution::Later,
                    Ok(true) => match self.export(turn, tag, *call) {
                        Ok(()) => return count_pending(turn),
                        Err(response) => response,
                    },
                    Err(refusal) => refusal.response(turn.node.members()),
                }
            }
            Read::Call(call) if options.command.blocks() && may_wait(*call) => {
                match self.block(turn, tag, &Command::new(Op::Call(*call)), *call, options) {
                    Ok(outcome) => return outcome,
                    Err(response) => response,
                }
            }
            _ if !options.is_plain && Search::is_needed_for(read) => {
                return self.search(turn, tag, read, options, Box::new(|it| emit(it, None)));
            }
            _ => match self.read(turn, tag, read, options) {
                Ok(ReadOutcome::Ready(response, item)) => {
                    // Most requests end here: the response goes straight to the frontend.
                    emit(&response, item);
                    turn.server.latencies.answer(Group::of_read(read));
                    return Execution::Answered;
                }
                Ok(ReadOutcome::Waiting { .. }) => {
                    if !options.is_plain {
                        self.note_if_needs_all_keys(turn, tag, &Request::Read(*read));
                    }
                    return count_pending(turn);
                }
                Ok(ReadOutcome::Later) => {
                    // Building the ordered index may take longer than the quorum timeout.
                    if !turn.node.clients().has_order_for(read) {
                        return Execution::Later;
                    }
                    match self.await_admission(turn, options.timeout) {
                        Ok(()) => return Execution::Later,
                        Err(refusal) => self.refused(turn, refusal),
                    }
                }
                Err(refusal) => self.refused(turn, refusal),
            },
        };
        let reason = self.note_refusal(&response);
        emit(&response, None);
        turn.server.latencies.refuse(reason);
        Execution::Answered
    }

    #[inline(always)]
    fn execute_write(
        &mut self,
        turn: &mut TurnContext<'_>,
        tag: u32,
        command: &Command<'_>,
        options: &RequestOptions,
        emit: impl FnOnce(&Response<'_>, Option<&Item>),
    ) -> Execution {
        let outcome = match command.op {
            Op::Call(call) if options.command.blocks() => {
                self.block(turn, tag, command, call, options)
            }
            _ if ClientState::may_have_passwords(command) => {
                match self.change_users(turn, tag, command, options) {
                    Ok(Execution::Waiting) => return self.await_users(turn, tag, command),
                    outcome => outcome,
                }
            }
            _ if !options.is_alone() || self.access.is_group => {
                self.write(turn, tag, command, options)
            }
            _ => match self.dry_run(turn, tag, command, options) {
                DryRunOutcome::Ready(response) => {
                    emit(&response, None);
                    self.last_unlogged_write = turn.node.applied();
                    turn.server.latencies.answer(Group::of(command));
                    return Execution::Answered;
                }
                DryRunOutcome::Waiting => {
                    self.awaits_unlogged_write = true;
                    self.pause_until_answered();
                    self.note_if_needs_all_keys(turn, tag, &Request::Write(*command));
                    return count_pending(turn);
                }
                DryRunOutcome::NeedsEntry => self.write(turn, tag, command, options),
            },
        };
        let response = match outcome {
            Ok(outcome) => return outcome,
            Err(response) => response,
        };
        let reason = self.note_refusal(&response);
        emit(&response, None);
        turn.server.latencies.refuse(reason);
        Execution::Answered
    }

    /// Executes a request that concerns the connection, the node or the cluster.
    #[inline(never)]
    fn execute_control(
        &mut self,
        turn: &mut TurnContext<'_>,
        tag: u32,
        request: &Request<'_>,
        options: &RequestOptions,
        emit: impl FnOnce(&Response<'_>, Option<&Item>),
    ) -> Execution {
        let response = match request {
            Request::Read(_) | Request::Write(_) => unreachable!("the caller executes these"),
            Request::ChangeMembers { change, base } => {
                let change = Change::parse(change).expect("the frontend has validated the change");
                match self.change_members(turn, tag, &change, *base, options.timeout) {
                    Ok(()) => return count_pending(turn),
                    Err(refusal) => change_refused(turn, &refusal),
                }
            }
            Request::Snapshot => match self.await_answered_writes(turn, options.timeout) {
                Ok(false) => return Execution::Later,
                Ok(true) => match self.take_snapshot(turn, tag) {
                    Ok(()) => return count_pending(turn),
                    Err(response) => response,
                },
                Err(refusal) => refusal.response(turn.node.members()),
            },
            Request::SnapshotRead(_) if !self.may_read_snapshots(turn) => {
                Response::Error { code: ErrorCode::Denied, message: BACKUP_NEEDS_ETCD }
            }
            Request::SnapshotRead(read) => match self.read_snapshot(turn, tag, *read) {
                Ok(()) => return count_pending(turn),
                Err(response) => response,
            },
            Request::Watch(watch) => match self.admit_watch(turn, watch, options.timeout) {
                Ok(true) => self.watch(turn, tag, watch, options.with_collections),
                Ok(false) => return Execution::Later,
                Err(refusal) => self.refused(turn, refusal),
            },
            Request::Unwatch(tag) => {
                turn.watchers.end(self.id, *tag);
                Response::Ok
            }
            Request::Auth { user, password } => match self.log_in(turn, user, password.0) {
                Some(Login::Done) => Response::Ok,
                Some(Login::Denied) => {
                    let (mut recorder, shards) = turn.recorder();
                    let answer = shards::note_denied(shards, &mut recorder, user, password.0);
                    let message = answer.unwrap_or(LOGIN_FAILED);
                    Response::Error { code: ErrorCode::Denied, message }
                }
                Some(Login::UsersOutdated) => {
                    Response::Error { code: ErrorCode::NoLeader, message: USERS_OUTDATED }
                }
                Some(Login::ProtectedMode) => {
                    Response::Error { code: ErrorCode::Denied, message: PROTECTED_MODE }
                }
                Some(Login::TooMany) => {
                    Response::Error { code: ErrorCode::Busy, message: TOO_MANY_OF_USER }
                }
                None => return Execution::Password,
            },
            Request::Quorum { write, read } => self.set_quorum(turn, *write, *read),
            Request::Transfer { to } => transfer(turn, *to),
            Request::WhoIsLeader => status::leader(turn),
            Request::Status => status::status(turn),
            Request::Members => status::members(turn),
            Request::Ping => Response::Ok,
        };
        let reason = self.note_refusal(&response);
        emit(&response, None);
        turn.server.latencies.refuse(reason);
        Execution::Answered
    }

    /// Records an error code for the observers. Returns the refusal reason, if any.
    #[inline]
    pub(super) fn note_refusal(&mut self, response: &Response<'_>) -> Option<usize> {
        if let Response::Error { code, .. } = response {
            self.refusal = Some(*code);
        }
        reason_of(response)
    }

    /// Returns the response to a refusal of the core, built in the turn's scratch buffer.
    pub(super) fn refused<'t>(
        &self,
        turn: &'t mut TurnContext<'_>,
        refusal: Refusal,
    ) -> Response<'t> {
        shards::refusal_response(refusal, self.routing, turn.node, turn.scratch)
    }

    /// Executes `WAIT` for this connection's last write. Replies like
    /// [`execute`](ClientState::execute).
    pub fn wait(
        &mut self,
        turn: &mut TurnContext<'_>,
        tag: u32,
        wait: &kvorum_commands::Wait,
        emit: impl FnOnce(&Response<'_>),
    ) -> Execution {
        let wait = Wait {
            // Without a write, wait for the first entry, which every replica has.
            index: self.last_write.max(self.last_unlogged_write).max(LogIndex(1)),
            here: wait.here,
            others: wait.others,
            timeout: wait.timeout_ms.map(Duration::from_millis),
        };
        match turn.node.wait(turn.now, self.reply_to(turn, tag, Group::Other), wait) {
            Ok(None) => return count_pending(turn),
            Ok(Some(copies)) => emit(&Response::Copies(copies)),
            Err(refusal) => emit(&refusal.response(turn.node.members())),
        }
        Execution::Answered
    }

    /// Returns the reply address for a new request.
    #[inline]
    pub(super) fn reply_to(&self, turn: &TurnContext<'_>, tag: u32, group: Group) -> ReplyTo {
        let (stamp, forwards) = (turn.server.latencies.stamp(group), self.may_forward());
        ReplyTo { stamp, forwards, is_no_touch: self.is_no_touch, ..ReplyTo::new(self.id, tag) }
    }

    /// Whether its writes may be forwarded. Only the leader has the current secret of the groups.
    #[inline]
    pub(super) fn may_forward(&self) -> bool {
        self.forwards && !self.access.is_group
    }

    /// Lets the core answer a write without an entry, if it changes nothing.
    #[inline(always)]
    fn dry_run<'t>(
        &mut self,
        turn: &'t mut TurnContext<'_>,
        tag: u32,
        command: &Command<'_>,
        options: &RequestOptions,
    ) -> DryRunOutcome<'t> {
        let after = self.last_write.max(options.min_version);
        if after > turn.node.applied() || matches!(command.op, Op::Set { .. }) {
            return DryRunOutcome::NeedsEntry;
        }
        let to =
            ReplyTo { is_timed: options.is_timed, ..self.reply_to(turn, tag, Group::of(command)) };
        let context = ReadContext { to, after, hash: None, options: self.write_options(options) };
        let write = (command, self.access.principal());
        let outcome = turn.node.shortcuts().dry_run(turn.now, &context, write, turn.scratch);
        if !matches!(outcome, DryRunOutcome::NeedsEntry) {
            self.admission_deadline = None;
        }
        outcome
    }

    /// Admits a write, whose reply comes under `tag`, unless it must be retried later.
    ///
    /// # Errors
    /// The response to a refused write, which is not applied.
    #[inline]
    pub(super) fn write<'t>(
        &mut self,
        turn: &'t mut TurnContext<'_>,
        tag: u32,
        command: &Command<'_>,
        options: &RequestOptions,
    ) -> Result<Execution, Response<'t>> {
        // An earlier write of the pipeline may free the space for this one.
        if turn.node.may_refuse(self.id, command)
            && self.await_own_writes(turn, options.timeout) == Ok(false)
        {
            return Ok(Execution::Later);
        }
        let write_options = self.write_options(options);
        let to = self.reply_to(turn, tag, Group::of(command));
        // A write that needs all keys waits while the store is being split: its entry could follow
        // the split, and miss the keys that have moved.
        let is_fenced = is_fenced(turn.node) && self.needs_all_keys(&Request::Write(*command));
        let outcome = if is_fenced {
            turn.node.clients().delay(Delay::SlotMove)
        } else if self.access.is_group && !turn.node.leads() {
            // The core forwards some commands for any client.
            WriteOutcome::Refused(turn.node.raft().election().not_leader())
        } else {
            turn.node.write_as(turn.now, to, command, &write_options, self.access.principal())
        };
        let refusal = match outcome {
            outcome @ (WriteOutcome::Waiting(_) | WriteOutcome::Forwarded) => {
                if let WriteOutcome::Waiting(index) = outcome {
                    self.last_write = index;
                } else if !options.is_plain {
                    self.note_if_needs_all_keys(turn, tag, &Request::Write(*command));
                }
                self.admission_deadline = None;
                self.note_admitted(turn, command);
                let is_appended = matches!(outcome, WriteOutcome::Waiting(_));
                if is_appended && options.is_plain && !options.is_alone() {
                    self.begin_run(turn, options);
                }
                return Ok(count_pending(turn));
            }
            WriteOutcome::Later(delay) => match self.await_admission(turn, options.timeout) {
                Ok(()) => return Ok(Execution::Later),
                Err(_) => Refusal::Delayed(delay),
            },
            WriteOutcome::Refused(refusal) => refusal,
        };
        self.admission_deadline = None;
        Err(match refusal {
            Refusal::OldMembers => {
                cluster_version_error(turn, kvorum_commands::cluster_version_of(&command.op))
            }
            refusal => self.refused(turn, refusal),
        })
    }

    /// Notes the values of an admitted write, and lets blocked commands take those that it pushes.
    #[inline(always)]
    pub(super) fn note_admitted(&mut self, turn: &mut TurnContext<'_>, command: &Command<'_>) {
        self.unapplied_value_bytes = self.unapplied_value_bytes.max(command.op.value_bytes());
        if !turn.waiters.is_empty() {
            let stamp = turn.server.latencies.stamp(Group::Write);
            turn.waiters.follow_pushes(turn.now, turn.node, command, stamp);
        }
    }

    /// Returns the quorum and the timeout of a write.
    #[inline]
    pub(super) fn write_options(&self, options: &RequestOptions) -> Options {
        Options { quorum: options.level.or(self.write_quorum), timeout: options.timeout }
    }

    /// Lets a request that the core cannot admit yet wait, at most for the quorum timeout.
    ///
    /// # Errors
    /// [`Refusal::Busy`] after the timeout.
    pub(super) fn await_admission(
        &mut self,
        turn: &TurnContext<'_>,
        timeout: Option<Duration>,
    ) -> Result<(), Refusal> {
        let now = turn.now.monotonic;
        let timeout = timeout.unwrap_or(turn.node.config().quorum_timeout);
        if now < *self.admission_deadline.get_or_insert(now.after(timeout)) {
            return Ok(());
        }
        self.admission_deadline = None;
        Err(Refusal::Busy)
    }

    /// Whether the connection's earlier writes are applied, so that a snapshot includes them.
    ///
    /// # Errors
    /// [`Refusal::Busy`] after the timeout.
    pub(super) fn await_own_writes(
        &mut self,
        turn: &TurnContext<'_>,
        timeout: Option<Duration>,
    ) -> Result<bool, Refusal> {
        if turn.node.applied() < self.last_write || turn.node.has_forwarded_writes(self.id) {
            return self.await_admission(turn, timeout).map(|()| false);
        }
        self.admission_deadline = None;
        Ok(true)
    }

    /// Like [`await_own_writes`](Self::await_own_writes). On the leader, it also waits for the
    /// writes that followers may have answered by now, but at most for the quorum timeout: a backup
    /// must work while their disks stall.
    fn await_answered_writes(
        &mut self,
        turn: &TurnContext<'_>,
        timeout: Option<Duration>,
    ) -> Result<bool, Refusal> {
        let announced =
            *self.awaited_announcement.get_or_insert(turn.node.raft().leadership().announced());
        if turn.node.applied() < announced && self.await_admission(turn, timeout).is_ok() {
            return Ok(false);
        }
        let result = self.await_own_writes(turn, timeout);
        self.awaited_announcement = (result == Ok(false)).then_some(LogIndex(0));
        result
    }

    /// Answers a read, or lets it wait under `tag`.
    ///
    /// # Errors
    /// A refusal.
    #[inline(always)]
    pub(super) fn read<'t>(
        &mut self,
        turn: &'t mut TurnContext<'_>,
        tag: u32,
        read: &Read<'_>,
        options: &RequestOptions,
    ) -> Result<ReadOutcome<'t>, Refusal> {
        if let Read::Transaction(transaction) = read
            && let Some(version) = announced(*transaction)
        {
            self.readable_version = Some(version);
        }
        let mut reader = ReadContext {
            to: ReplyTo {
                is_timed: options.is_timed,
                ..self.reply_to(turn, tag, Group::of_read(read))
            },
            after: self.last_write.max(options.min_version),
            hash: options.hash,
            options: Options {
                quorum: options.level.or(self.read_quorum),
                timeout: options.timeout,
            },
        };
        self.forget_applied_values(turn);
        if turn.node.is_full_of_reads(reader.after) {
            return Ok(ReadOutcome::Later);
        }
        if turn.node.uses_grant_for(reader.options.quorum)
            && self.is_current_for(turn, read, options)
        {
            reader.options.quorum = Some(Quorum::Count(1));
        }
        let outcome = turn.node.read(turn.now, &reader, read, turn.scratch);
        match outcome {
            Ok(ReadOutcome::Later) => return outcome,
            Ok(ReadOutcome::Waiting { value_bytes }) => {
                self.expect_read_values(read, value_bytes);
                let is_long = |since: &mut Instant| turn.now.monotonic.since(*since) > OVERLAP_MAX;
                if self.reads_overlap_since.take_if(is_long).is_some() {
                    self.pause_until_answered();
                }
            }
            _ => {}
        }
        self.admission_deadline = None;
        outcome
    }

    /// Whether this follower's grant lets it answer a linearizable read from its state.
    #[inline(never)]
    fn is_current_for(
        &mut self,
        turn: &mut TurnContext<'_>,
        read: &Read<'_>,
        options: &RequestOptions,
    ) -> bool {
        let (now, has_writes) = (clock::now(), turn.node.has_forwarded_writes(self.id));
        let is_first = options.is_first && !has_writes;
        // The pause would last as long as a blocked command or a `WAIT` does.
        let waits_briefly = !has_writes && !options.may_wait_long && !turn.node.has_waits();
        let (scope, after) = (ReadScope::Of(read), self.last_write.max(options.min_version));
        let path = turn.node.shortcuts().path_of(&now, &FollowerRead { scope, after, is_first });
        let overlaps = path == ReadPath::Pipeline && !is_first && waits_briefly;
        self.reads_overlap_since =
            overlaps.then(|| self.reads_overlap_since.unwrap_or(now.monotonic));
        path == ReadPath::Local
    }

    /// Returns an upper bound on the length of any value in the connection's unapplied writes.
    #[inline(always)]
    pub fn largest_unapplied_value(&mut self, turn: &TurnContext<'_>) -> usize {
        self.forget_applied_values(turn);
        self.unapplied_value_bytes
    }

    /// Resets that bound once all of the connection's writes are applied.
    #[inline(always)]
    fn forget_applied_values(&mut self, turn: &TurnContext<'_>) {
        if self.unapplied_value_bytes > 0
            && turn.node.applied() >= self.last_write
            && !turn.node.has_forwarded_writes(self.id)
        {
            self.unapplied_value_bytes = 0;
        }
    }

    /// Whether an authorized read of named keys may run on the state, without a request. The first
    /// one may not, because its request marks the connection as a user of the data. That does not
    /// apply on a cluster port, which passes the `slot` of the keys.
    #[inline(always)]
    pub fn may_read_now(
        &self,
        turn: &mut TurnContext<'_>,
        level: Option<Quorum>,
        slot: Option<u16>,
    ) -> bool {
        let quorum = level.or(self.read_quorum);
        match slot {
            _ if turn.pauses_reads() || self.is_no_touch => false,
            Some(slot) => turn.node.admit_read_now(slot, quorum, self.last_write),
            None => self.has_used_data && turn.node.may_read_now(quorum, self.last_write),
        }
    }

    /// Sets W and R of this connection.
    fn set_quorum<'t>(
        &mut self,
        turn: &'t TurnContext<'_>,
        write: Option<Quorum>,
        read: Option<Quorum>,
    ) -> Response<'t> {
        if let Err(refusal) = turn
            .node
            .replicated()
            .check_quorum(write)
            .and(turn.node.replicated().check_quorum(read))
        {
            return refusal.response(turn.node.members());
        }
        self.write_quorum = write.or(self.write_quorum);
        self.read_quorum = read.or(self.read_quorum);
        Response::Ok
    }
}

impl TurnContext<'_> {
    /// Whether `CLIENT PAUSE ALL` is in effect.
    #[inline(always)]
    pub fn pauses_reads(&self) -> bool {
        self.node.replicated().client_pause().is_some_and(|it| it.is_for_all)
    }
}

/// Counts a request whose reply comes later.
#[inline]
pub(super) fn count_pending(turn: &mut TurnContext<'_>) -> Execution {
    turn.server.latencies.wait();
    Execution::Waiting
}
