//! Executes the commands that concern the node or the connection, such as `INFO`, `CONFIG` and
//! `SUBSCRIBE`. Each waits until all earlier commands of its connection are answered. The commands
//! after it wait too, unless it is [deferred](super::reports).

use kvorum_commands::acl::{PROTECTED_MODE, USERS_OUTDATED};
use kvorum_commands::{
    After, CommandNumber, Facts, GroupLimit, LocalCommand, Mode, Role, ServerEffect, Setting,
    SocketFacts, code_of_refusal, credentials, execute, is_subscription, replicate_call,
    reports_leader, reports_memory, role_of,
};
use kvorum_core::Refusal;
use kvorum_protocol::resp::{Args, Arguments, Shape, encode, encode_bulk};
use kvorum_protocol::shards::{CROSS_SLOT, hash_slot};
use kvorum_protocol::{Command, ErrorCode, Op, Request, Response};
use kvorum_state::settings::{FOUNDING_ENTRY, group_limit};

use super::RespFrontend;
use crate::admission::TOO_MANY_OF_USER;
use crate::discovery::request_transfer;
use crate::frontends::detect::rejection;
use crate::request::facts::with_facts;
use crate::request::{
    ClientState, Execution, Login, Pause, RequestOptions, Step, TurnContext, apply_effect,
    collect_script_calls, shard_status,
};
use crate::shards;

const NOT_CAUGHT_UP: &str =
    "this node has not caught up with a leader; subscribe again, or at another node";

const NOT_MEMBER: &[u8] = b"-ERR this node is no longer a member, so it cannot pass the \
    request on; send it to the leader\r\n";

const LIMIT_IN_TRANSACTION: &[u8] = b"-ERR a limit of several nodes needs a log entry of its own; \
    send CONFIG SET outside the transaction\r\n";

const LIMIT_BEFORE_UPGRADE: &[u8] =
    b"-ERR CONFIG SET of a limit needs cluster version 12; change the limit's flag and restart \
      each node, or upgrade all members and remove --hold-cluster-version\r\n";

/// Returns the error of an `AUTH` or a `HELLO` whose cause is not its password.
fn login_error(
    client: &ClientState,
    turn: &TurnContext<'_>,
    args: Arguments<'_>,
    login: Option<Login>,
) -> Option<(ErrorCode, String)> {
    let users = &turn.server.users;
    let is_hello = args.get(0).eq_ignore_ascii_case(b"HELLO");
    let protected =
        || Some((ErrorCode::Denied, rejection(true, ErrorCode::Denied, PROTECTED_MODE)));
    let is_outdated = match login {
        Some(Login::ProtectedMode) => return protected(),
        Some(Login::TooMany) => {
            return Some((ErrorCode::Busy, rejection(true, ErrorCode::Busy, TOO_MANY_OF_USER)));
        }
        // `AUTH password` would reply that no password is configured.
        Some(Login::Done) => args.len() == 2 && users.lacks_data() && users.allows_anonymous(),
        Some(login) => login == Login::UsersOutdated,
        None if client.access.is_undecided => is_hello,
        None if client.access.is_protected && is_hello => return protected(),
        None => false,
    };
    is_outdated.then(|| (ErrorCode::NoLeader, format!("-TRYAGAIN {USERS_OUTDATED}\r\n")))
}

impl RespFrontend {
    pub(super) fn barrier(
        &mut self,
        client: &mut ClientState,
        turn: &mut TurnContext<'_>,
        args: Arguments<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Pause> {
        if !self.replies.is_empty() && !self.may_defer(args) {
            return Err(Pause::Replies);
        }
        if turn.server.discovery.awaits_election(turn.now.monotonic, turn.node)
            && reports_leader(args)
        {
            return Err(Pause::Backlog);
        }
        if !self.replies.is_empty() {
            return self.defer(args);
        }
        if args.get(0).eq_ignore_ascii_case(b"CONFIG") && !client.has_fresh_state(turn) {
            return Err(Pause::Password);
        }
        // Sentinel's events do not come from the log.
        let reads_log = self.state.mode() != Mode::Sentinel;
        if reads_log && is_subscription(args) && !self.await_catch_up(client, turn, out)? {
            return Ok(());
        }
        if turn.server.shards.is_split()
            && args.get(0).eq_ignore_ascii_case(b"SSUBSCRIBE")
            && !self.await_channels(client, turn, args, out)?
        {
            return Ok(());
        }
        if lists_clients(args) {
            self.await_clients(client, turn)?;
        }
        let login = match credentials(args) {
            Some((user, password)) => {
                Some(client.log_in(turn, user, password.0).ok_or(Pause::Password)?)
            }
            None => None,
        };
        if let Some((code, error)) = login_error(client, turn, args, login) {
            turn.count_refusal(code);
            if self.state.wants_reply() {
                out.extend_from_slice(error.as_bytes());
            }
            return Ok(());
        }
        let (login, start) = (login.map(|login| login == Login::Done), out.len());
        let done = self.execute_here(client, turn, args, (login, false), out);
        self.errors.note_reply(self.state.command(), &out[start..]);
        // Subscription confirmations are pushes, which `CLIENT REPLY` does not suppress.
        let is_push = confirms_subscriptions(args) && !out[start..].starts_with(b"-");
        if !self.state.wants_reply() && !is_push {
            out.truncate(start);
        }
        done
    }

    /// Executes a queued or deferred command.
    pub(super) fn execute_local(
        &mut self,
        client: &mut ClientState,
        turn: &mut TurnContext<'_>,
        command: &LocalCommand,
        out: &mut Vec<u8>,
    ) -> Result<(), Pause> {
        let start = out.len();
        let done =
            self.execute_here(client, turn, Args::new().load(command.call()), (None, true), out);
        self.errors.note_reply(CommandNumber::of_call(command.call()), &out[start..]);
        done
    }

    /// Executes a command while no reply is pending. `login` is whether its password is correct.
    fn execute_here(
        &mut self,
        client: &mut ClientState,
        turn: &mut TurnContext<'_>,
        args: Arguments<'_>,
        (login, is_queued): (Option<bool>, bool),
        out: &mut Vec<u8>,
    ) -> Result<(), Pause> {
        turn.server.refresh_settings(turn.now.monotonic, turn.node);
        // The command may report or reset the statistics of those before it.
        self.errors.report(&mut turn.server.observers.commands);
        self.report_large_replies(&mut Vec::new(), &mut turn.server.control.slow_log);
        collect_script_calls(turn.now, turn.node, turn.server, turn.pubsub);
        let [peer, local] = &self.addresses;
        let (descriptor, input_bytes, start) = (self.descriptor, self.input_bytes, out.len());
        let memory_bytes = input_bytes + out.capacity();
        let socket = SocketFacts { descriptor, input_bytes, output_bytes: 0, memory_bytes };
        let wants_process = reports_memory(args);
        let mode = self.state.mode();
        let run = |facts: &Facts<'_>| execute(&mut self.state, args, facts, out);
        let after =
            with_facts(client, mode, ([peer, local], socket), turn, login, wants_process, run);
        if let Some(code) = code_of_refusal(&out[start..]) {
            turn.count_refusal(code);
        }
        if role_of(args.get(0)) == Role::Reset {
            let users = &turn.server.users;
            client.access = users.protect(users.anonymous_access(), client.peer.ip());
            kvorum_crash::set_user(client.id, client.user());
        }
        match after {
            After::Continue => Ok(()),
            After::Effect(ServerEffect::Configure(settings))
                if settings.iter().any(|it| needs_entry(it, turn)) =>
            {
                out.truncate(start);
                if is_queued {
                    out.extend_from_slice(LIMIT_IN_TRANSACTION);
                    return Ok(());
                }
                if settings.iter().any(GroupLimit::includes) && lacks_group_limits(turn) {
                    out.extend_from_slice(LIMIT_BEFORE_UPGRADE);
                    return Ok(());
                }
                self.replicate_settings(client, turn, settings, out)
            }
            After::Effect(effect) => apply_effect(client, mode, turn, effect),
            After::Snapshot => {
                turn.group.save_snapshot();
                Ok(())
            }
            After::Transfer(address) => {
                out.truncate(start);
                let mut members = turn.node.members().members().iter();
                let to = members.find(|member| Some(&member.client) == address.as_ref());
                let request = Request::Transfer { to: to.map(|member| member.id) };
                let options = RequestOptions { is_authorized: true, ..RequestOptions::default() };
                client.execute(turn, 0, &request, &options, |response, _| {
                    encode(out, self.state.version(), Shape::Done, response);
                });
                Ok(())
            }
            After::RequestTransfer => {
                if !request_transfer(&mut turn.recorder().0, &client.access) {
                    out.truncate(start);
                    out.extend_from_slice(NOT_MEMBER);
                }
                Ok(())
            }
            After::ShardStatus => {
                encode_bulk(out, &shard_status(turn, &client.access));
                Ok(())
            }
            After::ShardAware => {
                if !client.routing.is_aware() {
                    client.routing = shards::Routing::Aware;
                }
                out.extend_from_slice(b"+OK\r\n");
                Ok(())
            }
            After::Close => Err(Pause::Close),
        }
    }

    /// Waits until the other members have listed their named clients, for `CLIENT LIST`.
    pub(super) fn await_clients(
        &mut self,
        client: &mut ClientState,
        turn: &mut TurnContext<'_>,
    ) -> Result<(), Pause> {
        if self.state.mode() == Mode::Standalone && client.round.is_none() {
            if !self.has_asked_members {
                client.await_members(turn, true);
            }
            self.has_asked_members = client.round.is_some();
        }
        if client.round.is_some() { Err(Pause::Backlog) } else { Ok(()) }
    }

    /// Waits until the node has [caught up](crate::request::CatchUp). Returns false if the
    /// subscription is refused.
    fn await_catch_up(
        &mut self,
        client: &mut ClientState,
        turn: &mut TurnContext<'_>,
        out: &mut Vec<u8>,
    ) -> Result<bool, Pause> {
        let accepts_stale =
            self.state.is_read_only() || client.reads_locally(turn.node.config().read_quorum);
        match self.catch_up.advance(client, turn, self.replies.next_tag(), accepts_stale) {
            Step::Subscribe => Ok(true),
            Step::AwaitRead => {
                self.replies.settle(Execution::Waiting, (None, Shape::Number))?;
                Err(Pause::Replies)
            }
            Step::Retry => Err(Pause::Backlog),
            // Redis never refuses a subscription, so libraries retry only after a close.
            Step::Refuse if client.forwards => Err(Pause::Close),
            Step::Refuse => {
                let error = Response::Error { code: ErrorCode::NoLeader, message: NOT_CAUGHT_UP };
                encode(out, self.state.version(), Shape::Read, &error);
                Ok(false)
            }
        }
    }

    /// Waits while the slot of an `SSUBSCRIBE` is arriving. Returns false if the subscription is
    /// refused, because its messages are published in another group.
    fn await_channels(
        &mut self,
        client: &mut ClientState,
        turn: &mut TurnContext<'_>,
        args: Arguments<'_>,
        out: &mut Vec<u8>,
    ) -> Result<bool, Pause> {
        let slot = hash_slot(args.get(1));
        let is_served = match args.from(2).all(|channel| hash_slot(channel) == slot) {
            true => client.await_slot(turn, slot, None),
            false => Err(Refusal::Sharded(CROSS_SLOT)),
        };
        let Err(refusal) = is_served else {
            return if is_served == Ok(true) { Ok(true) } else { Err(Pause::Backlog) };
        };
        let error = shards::refusal_response(refusal, client.routing, turn.node, turn.scratch);
        self.errors.note_response(self.state.version(), self.state.command(), Shape::Read, &error);
        self.reply_version().inspect(|version| encode(out, *version, Shape::Read, &error));
        Ok(false)
    }

    /// Executes a `CONFIG SET` with replicated settings. These become a log entry, whose response
    /// is the reply. The node's own settings change once that entry is admitted.
    fn replicate_settings(
        &mut self,
        client: &mut ClientState,
        turn: &mut TurnContext<'_>,
        settings: Vec<Setting>,
        out: &mut Vec<u8>,
    ) -> Result<(), Pause> {
        let (replicated, own): (Vec<_>, _) =
            settings.into_iter().partition(|it| needs_entry(it, turn));
        let (version, tag, mut scratch) =
            (self.reply_version(), self.replies.next_tag(), Vec::new());
        let call = replicate_call(&replicated, turn.server.limit_flags(), &mut scratch);
        let write = Request::Write(Command::new(Op::Call(call)));
        let options = RequestOptions { is_authorized: true, ..RequestOptions::default() };
        let outcome = client.execute(turn, tag, &write, &options, |refusal, _| {
            version.inspect(|version| encode(out, *version, Shape::Written, refusal));
        });
        self.replies.settle_command(outcome, (version, Shape::Written), self.state.command())?;
        if outcome == Execution::Waiting {
            // The next commands must meet the new limits.
            client.pause_until_answered();
            apply_effect(client, self.state.mode(), turn, ServerEffect::Configure(own))
        } else {
            Ok(())
        }
    }
}

pub(super) fn lists_clients(args: Arguments<'_>) -> bool {
    role_of(args.get(0)) == Role::Client && args.get(1).eq_ignore_ascii_case(b"LIST")
}

/// Whether a command subscribes or unsubscribes.
fn confirms_subscriptions(args: Arguments<'_>) -> bool {
    args.get(0).last_chunk().is_some_and(|end: &[u8; 9]| end.eq_ignore_ascii_case(b"subscribe"))
}

/// Whether the group has several members, and cannot replicate a limit yet.
fn lacks_group_limits(turn: &TurnContext<'_>) -> bool {
    !turn.node.raft().membership().is_alone()
        && turn.node.applied() >= FOUNDING_ENTRY
        && !turn.node.replicated().versions().replicates_limits()
}

/// Whether a setting goes through the log.
fn needs_entry(setting: &Setting, turn: &TurnContext<'_>) -> bool {
    match setting {
        // A stored limit would replace a local one at the next start.
        _ if GroupLimit::includes(setting) => {
            !turn.node.raft().membership().is_alone()
                || group_limit(turn.node.store(), setting).is_some()
        }
        _ => setting.is_replicated(),
    }
}
