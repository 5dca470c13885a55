//! Executes `WATCH` and `EXEC`.
//!
//! Node-local commands, such as `INFO`, are not part of a transaction's request. When the response
//! has arrived, the connection executes them, and merges their replies into it. The `EXEC` stays in
//! the input until then, unless all of them are [deferred](super::reports).

use kvorum_commands::{CommandNumber, ConnectionState, LocalCommand, TransactionLimits};
use kvorum_core::ReplyTo;
use kvorum_protocol::limits::REPLY_BYTES_MAX;
use kvorum_protocol::resp::{Args, Arguments, Reply, Shape, Version, elements, encode};
use kvorum_protocol::{LogIndex, Request, Response};
use kvorum_state::store::Item;

use super::RespFrontend;
use super::barrier::lists_clients;
use super::errors::may_have_errors;
use super::observation::CurrentCommand;
use super::reports::Report;
use crate::output::Replies;
use crate::request::{
    ClientState, Execution, Lifecycle, Pause, RequestOptions, Submitted, TurnContext,
};

/// A transaction gets one more quorum timeout for each of this many bytes.
const BYTES_PER_TIMEOUT: usize = 16 << 20;

/// An `EXEC` waits for the reply to the `WATCH` of a key that expires within this time.
const EXPIRY_MARGIN_MS: u64 = 60_000;

/// An `EXEC` whose node-local commands have yet to run.
#[derive(Debug)]
pub struct OpenExec {
    pub local: Vec<LocalCommand>,
    /// The neutral reply to the other commands, or the error that replaces it.
    reply: Vec<u8>,
}

impl OpenExec {
    /// Whether its request is unanswered.
    pub fn is_waiting(&self) -> bool {
        self.reply.is_empty()
    }

    /// Takes the response to its request.
    pub fn complete(&mut self, response: &Response<'_>) {
        match response {
            Response::Reply { reply, .. } => self.reply.extend(*reply),
            error => encode(&mut self.reply, Version::Resp3, Shape::Exec, error),
        }
    }

    /// Appends the reply to the `EXEC`. `execute` appends that of a node-local command.
    pub fn merge(
        &self,
        version: Version,
        out: &mut Vec<u8>,
        mut execute: impl FnMut(&LocalCommand, &mut Vec<u8>) -> Result<(), Pause>,
    ) -> Result<(), Pause> {
        let (start, mut done, mut local) = (out.len(), Ok(()), self.local.iter().peekable());
        let Some(mut replies) = elements(&self.reply) else {
            print(out, version, &self.reply);
            return done;
        };
        let count = replies.len() + self.local.len();
        Reply::new(out, version).array(count);
        for position in 0..count {
            match local.next_if(|command| command.position == position) {
                Some(_) if out.len() - start > REPLY_BYTES_MAX => {
                    let text =
                        format!("ERR the reply is over the limit of {REPLY_BYTES_MAX} bytes");
                    Reply::new(out, version).error(text.as_bytes());
                }
                Some(command) => done = done.and(execute(command, out)),
                None => print(out, version, replies.next().expect("each command has a reply")),
            }
        }
        done
    }
}

impl RespFrontend {
    /// Sets the limits for the next command of an open transaction.
    pub(super) fn limit_transaction(&mut self, client: &ClientState, turn: &TurnContext<'_>) {
        // A transaction may be as large as one request, unless a quota excludes large values.
        let limits = turn.server.limits();
        let shared = turn.server.buffers.transaction_bytes_max(self.counted_queue_bytes);
        let own = client.memory_left().unwrap_or(usize::MAX);
        self.state.limit_transaction(TransactionLimits {
            bytes_max: turn.server.config.transaction_bytes_max,
            memory_bytes: shared
                .max(limits.request_bytes_max())
                .min(own.max(limits.ordinary().request_bytes_max())),
        });
    }

    /// Before an `EXEC`, brings the checks of its missing keys up to the applied index.
    pub(super) fn stamp_missing_keys(&mut self, turn: &TurnContext<'_>, args: Arguments<'_>) {
        if args.get(0).eq_ignore_ascii_case(b"EXEC") {
            self.state.stamp_missing_keys(|missing| turn.node.state().stamp_of_missing(missing));
        }
    }

    /// Lets an `EXEC` go ahead of the replies to its `WATCH` commands, if these and the reads after
    /// them can execute right before its entry. No other write can then come between them.
    #[cold]
    pub(super) fn pin_watches(
        &mut self,
        client: &ClientState,
        turn: &mut TurnContext<'_>,
        args: Arguments<'_>,
    ) {
        let is_exec = args.get(0).eq_ignore_ascii_case(b"EXEC") && !self.state.is_read_only();
        let watch =
            self.state.awaited_watch().filter(|_| is_exec && self.may_defer_queued(client, turn));
        let are_pinned = watch.is_some_and(|(tag, mut keys)| {
            // An expiry could still come between them.
            let state = turn.node.state();
            let soon = state.read_time.0.saturating_add(EXPIRY_MARGIN_MS);
            let expires = keys.any(|(database, key)| {
                let item = state.store.item(state.metadata.db_index(database), key);
                item.and_then(Item::deadline).is_some_and(|deadline| deadline.0 <= soon)
            });
            !expires && turn.node.shortcuts().pin_reads(ReplyTo::new(client.id, tag))
        });
        self.state.set_watches_pinned(are_pinned);
    }

    /// Executes `EXEC` or `WATCH`, which change the connection's state.
    pub(super) fn transaction(
        &mut self,
        client: &mut ClientState,
        turn: &mut TurnContext<'_>,
        args: Arguments<'_>,
        request: &Request<'_>,
        shape: Shape,
        out: &mut Replies<'_>,
    ) -> Result<(), Pause> {
        let (version, tag, command) =
            (self.reply_version(), self.replies.next_tag(), self.state.command());
        let (mut open, mut is_deferred) = (None, false);
        if shape == Shape::Watch {
            self.state.watch(tag, args, |database, key| turn.node.state().track_key(database, key));
        } else if !self.state.local_commands().is_empty() {
            is_deferred = self.may_defer_queued(client, turn);
            if !is_deferred && !self.replies.is_empty() {
                return Err(Pause::Replies);
            }
            let (local, reply) = (self.state.local_commands().to_vec(), Vec::new());
            open = Some(OpenExec { local, reply });
        }
        let is_large = self.state.queued_bytes() >= BYTES_PER_TIMEOUT;
        let timeouts = u32::try_from(self.state.queued_bytes() / BYTES_PER_TIMEOUT).ok();
        let timeout = timeouts.map(|more| turn.node.config().quorum_timeout * (1 + more));
        let (is_first, is_last) = (self.replies.is_empty(), out.is_last);
        // A local command such as `HELLO` can change the version midway.
        let final_version = version.filter(|_| open.is_none());
        let dialect = self.state.search_dialect();
        let RespFrontend { replies, state, errors, .. } = self;
        let emit = |response: &Response<'_>, _: Option<&_>| {
            if shape == Shape::Exec {
                state.end_transaction(tag);
            }
            if may_have_errors(response) {
                errors.note_response(state.version(), command, shape, response);
            }
            let response = note_response(state, tag, shape, response);
            match (&mut open, version) {
                (Some(exec), _) => exec.complete(response),
                (None, Some(version)) => {
                    replies.reply(out, |out| encode(out, version, shape, response));
                }
                (None, None) => {}
            }
        };
        // Authorize `EXEC` again: permissions may have changed since its commands were queued.
        let is_authorized = shape == Shape::Watch;
        let is_timed = matches!(shape, Shape::Exec);
        let options = RequestOptions {
            is_authorized,
            timeout,
            is_timed,
            is_last,
            is_first,
            version: final_version,
            dialect,
            ..RequestOptions::default()
        };
        let outcome = client.execute(turn, tag, request, &options, emit);
        match (shape, outcome) {
            (Shape::Watch, Execution::Later | Execution::Password) => self.state.unwatch_last(),
            (Shape::Exec, Execution::Answered | Execution::Waiting) => {
                if outcome == Execution::Waiting {
                    self.state.end_transaction(tag);
                    self.note_messages(turn, tag, request);
                    if is_large {
                        // The next command would time out while it waits for this one.
                        client.pause_until_answered();
                    }
                }
                // Report its commands, and then the `EXEC` itself, as Redis does.
                let waits = outcome == Execution::Waiting;
                turn.report_queued(client, &Submitted { protocol: "resp", request, waits });
            }
            _ => open = None,
        }
        if let Some(exec) = open.take_if(|_| is_deferred) {
            self.replies.settle_command(Execution::Waiting, (version, shape), command)?;
            self.reports.push_back((tag, Report::Exec(exec)));
            self.run_reports(client, turn, out);
            return Ok(());
        }
        self.replies.settle_command(outcome, (version, shape), command)?;
        self.exec = open.map(Box::new);
        if self.exec.is_some() { Err(Pause::Replies) } else { Ok(()) }
    }

    /// Completes the `WATCH` or `EXEC` that waits under `tag`.
    #[inline(never)]
    pub(super) fn complete_transaction(
        &mut self,
        tag: u32,
        shape: Shape,
        response: &Response<'_>,
        out: &mut Vec<u8>,
    ) {
        let response = note_response(&mut self.state, tag, shape, response);
        if let Some(exec) = self.deferred_exec(tag) {
            return exec.complete(response);
        }
        self.replies.complete(tag, out, |(version, _), out| match (&mut self.exec, version) {
            (Some(exec), _) => exec.complete(response),
            (None, Some(version)) => encode(out, version, shape, response),
            (None, None) => {}
        });
    }

    /// Completes the open `EXEC`, whose arguments are `args`.
    #[cold]
    pub(super) fn finish_exec(
        &mut self,
        client: &mut ClientState,
        turn: &mut TurnContext<'_>,
        args: Arguments<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Pause> {
        let open = self.exec.as_ref().filter(|_| self.replies.is_empty()).ok_or(Pause::Replies)?;
        if open.local.iter().any(|command| lists_clients(Args::new().load(command.call()))) {
            self.await_clients(client, turn)?;
        }
        let exec = self.exec.take().expect("it was just checked");
        let start = out.len();
        turn.server.scratch.reply.clear();
        let done = exec.merge(self.state.version(), out, |command, out| {
            self.execute_queued(client, turn, command, out)
        });
        if !self.state.wants_reply() {
            out.truncate(start);
        }
        // The core has already timed the transaction.
        let lifecycle = Lifecycle::begin(turn, client, self.state.command(), args.len(), false);
        self.end_command(client, turn, lifecycle, args, &out[start..]);
        out.extend(self.take_held().unwrap_or_default());
        done
    }

    fn execute_queued(
        &mut self,
        client: &mut ClientState,
        turn: &mut TurnContext<'_>,
        command: &LocalCommand,
        out: &mut Vec<u8>,
    ) -> Result<(), Pause> {
        let (call, start, mut done) = (command.call(), out.len(), Ok(()));
        if client.authorize(turn, Args::new().load(call), call.database(), true).is_some() {
            Reply::new(out, self.state.version())
                .error(b"NOPERM the user has lost the permission for this command since MULTI");
            self.errors.note_reply(CommandNumber::of_call(call), &out[start..]);
        } else {
            done = self.execute_local(client, turn, command, out);
        }
        let mut args = Args::new();
        let (args, encoded) = (args.load(call), &out[start..]);
        turn.report_queued(client, &CurrentCommand { frontend: self, args, encoded });
        done
    }
}

/// Appends a neutral reply.
fn print(out: &mut Vec<u8>, version: Version, reply: &[u8]) {
    encode(out, version, Shape::Exec, &Response::Reply { version: LogIndex(0), reply });
}

/// Updates the connection's state with the response to `WATCH` or `EXEC`, and returns the response
/// for the client.
fn note_response<'r, 'a>(
    state: &mut ConnectionState,
    tag: u32,
    shape: Shape,
    response: &'r Response<'a>,
) -> &'r Response<'a> {
    if shape == Shape::Exec {
        state.transaction_answered(tag, response);
    } else if state.watched(tag, response) {
        return &Response::Ok;
    }
    response
}
