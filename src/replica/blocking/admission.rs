//! Turns a blocking command into a waiter, and enqueues it once the applied state is current.

use std::rc::Rc;
use std::time::Duration;

use kvorum_collections::Kind;
use kvorum_commands::{Blocking, blocking_of};
use kvorum_protocol::catalog::is_read;
use kvorum_protocol::cluster_version::COLLECTIONS;
use kvorum_protocol::command::Call;
use kvorum_protocol::limits::SESSION_IDLE_MAX_MS;
use kvorum_protocol::resp::Args;
use kvorum_protocol::{Command, ErrorCode, LogIndex, Quorum, Read, Response, SessionSequence};

use super::slots::foreign_slot;
use super::source::{Source, Target, item, stream};
use super::turns::next_ticket;
use super::{Blocked, Waiters, is_suspended, reply_to};
use crate::request::execute::{ClientState, Outcome, RequestOptions, waits};
use crate::request::turn::Turn;
use crate::shards::{Place, place};
use crate::stats::latencies::Group;
use kvorum_core::{Node, Now, Options, ReadContext, ReadOutcome, Refusal};

/// The memory limit of all waiters together.
const BYTES_MAX: usize = 256 << 20;

const OVER_LIMIT: &str = "the blocked commands on this node have reached their memory limit of \
                          256 MiB; wait on fewer keys, or try again later";

/// The approximate memory of a waiter, and of each of its keys, beyond their bytes.
const OVERHEAD_BYTES: usize = 512;

/// The longest wait in a session. A retry that arrives before its first attempt is applied waits
/// like a new command, so this limits the delay of its reply.
const SESSION_WAIT_MAX: Duration = Duration::from_secs(5);

/// The longest wait in a session that keeps its pops. The entry at its end renews the session.
const POP_SESSION_WAIT_MAX: Duration = Duration::from_millis(SESSION_IDLE_MAX_MS / 6);

/// Whether a call is valid and waits if it finds nothing, as `XREAD` does only with `BLOCK`.
pub fn may_wait(call: Call<'_>) -> bool {
    matches!(blocking_of(Args::new().load(call)), Some(Ok(_)))
}

/// Whether a response reports that the cluster cannot serve a blocked command now.
pub fn is_outage(response: &Response<'_>) -> bool {
    use ErrorCode::{Busy, LeaderChanged, NoLeader, QuorumTimeout};
    matches!(
        response,
        Response::Error { code: Busy | LeaderChanged | NoLeader | QuorumTimeout, message }
            if *message != OVER_LIMIT
    )
}

impl ClientState {
    /// Whether a blocking command must wait until the leader has applied the connection's last
    /// write, which it answers earlier if W is below a majority. The wait ends at the quorum
    /// timeout.
    pub fn awaits_own_writes(&mut self, turn: &Turn<'_>) -> bool {
        turn.node.leads() && self.await_own_writes(turn, None) == Ok(false)
    }

    /// Makes a blocking command a waiter, whose reply comes under `tag`. The command may be a read,
    /// if it [may wait](may_wait).
    ///
    /// # Errors
    /// The response to a refused command, which is not applied.
    pub(in crate::request) fn block<'t>(
        &mut self,
        turn: &'t mut Turn<'_>,
        tag: u32,
        (command, call): (&Command<'_>, Call<'_>),
        options: &RequestOptions,
    ) -> Result<Outcome, Response<'t>> {
        let (mut args, is_read) = (Args::new(), is_read(call));
        let forwards = self.may_forward() && (is_read || turn.node.forwards_writes());
        let can_wait = is_read || forwards || turn.node.leads() && turn.node.supports(COLLECTIONS);
        let Some(Ok(blocking)) = blocking_of(args.load(call)).filter(|_| can_wait) else {
            // The command does not wait, or fails with the error of any other write.
            return self.write(turn, tag, command, options);
        };
        // The leader's applied state must include the entries of earlier terms.
        if is_suspended(turn.node) || !is_read && turn.node.leads() && !turn.node.is_ready() {
            return self.retry_later(turn, options);
        }
        // On any other node, the read by which it catches up returns `MOVED`.
        if !is_read
            && turn.node.leads()
            && let Some(slot) = foreign_slot(turn.node, blocking.keys())
        {
            return match place(turn.node, slot) {
                Place::Arriving => self.retry_later(turn, options),
                _ => self.write(turn, tag, command, options),
            };
        }
        let group_bytes = blocking.consumer.map_or(0, |(group, _)| group.len());
        let bytes = 3 * call.as_bytes().len()
            + (1 + blocking.keys().len()) * (OVERHEAD_BYTES + group_bytes);
        if turn.server.waiters.queues.bytes() + bytes > BYTES_MAX {
            return Err(Response::Error { code: ErrorCode::Busy, message: OVER_LIMIT });
        }
        let wait_max = command.session.map_or(Duration::MAX, |name| wait_max(turn.node, name));
        let wait = blocking.timeout_ms.map_or(Duration::MAX, Duration::from_millis).min(wait_max);
        let read_quorum = match turn.node.config().read_quorum {
            _ if is_read => options.level.or(self.read_quorum),
            _ if !forwards => self.read_quorum,
            // A write must not act on a stale state, whatever R is.
            Quorum::Count(1) => Some(Quorum::Majority),
            _ => None,
        };
        let blocked = Blocked {
            connection: self.id,
            tag,
            index: LogIndex(0),
            access: self.access.without_quota(),
            is_tracked: false,
            is_read,
            is_timed: turn.server.control.slow_log.times(options.command, call.len()),
            forwards,
            is_confirmed: false,
            call: call.as_bytes().into(),
            session: command.session,
            options: self.write_options(options),
            read_quorum,
        };
        let (now, node, server) = (turn.now, &mut *turn.node, &mut *turn.server);
        let stamp = server.latencies.stamp(if is_read { Group::Read } else { Group::Write });
        let waiters = &mut server.waiters;
        if waiters.is_empty() {
            (waiters.position, waiters.leaderless) = (Some(node.here()), None);
        }
        let (deadline, ticket) = (now.monotonic.after(wait), next_ticket(now, node));
        let slot = waiters.queues.add(blocked, self.id, ticket, deadline, bytes);
        let asker = ReadContext {
            to: reply_to(slot, stamp, forwards),
            after: self.last_write.max(options.min_version),
            hash: None,
            options: Options { quorum: read_quorum, timeout: options.timeout },
        };
        let is_current = match !is_read && node.leads() {
            true => Ok(true),
            false => catch_up(call.database(), &blocking, &asker, now, node),
        };
        match is_current {
            Ok(true) => waiters.start(slot, now, node, stamp),
            Ok(false) => {}
            Err(refusal) => {
                waiters.queues.remove(slot);
                return match refusal {
                    Refusal::Busy => self.retry_later(turn, options),
                    _ => Err(self.refused(turn, refusal)),
                };
            }
        }
        self.admission_deadline = None;
        Ok(waits(turn))
    }

    fn retry_later<'t>(
        &mut self,
        turn: &'t mut Turn<'_>,
        options: &RequestOptions,
    ) -> Result<Outcome, Response<'t>> {
        let admission = self.await_admission(turn, options.timeout);
        admission.map(|()| Outcome::Later).map_err(|refusal| self.refused(turn, refusal))
    }
}

/// Returns how long a write of a session may wait.
fn wait_max(node: &Node, name: SessionSequence) -> Duration {
    match node.sessions().get(LogIndex(name.session)).filter(|it| it.is_new(name.sequence)) {
        Some(session) if session.keeps_pops(node.state().metadata.version) => POP_SESSION_WAIT_MAX,
        Some(_) => SESSION_WAIT_MAX,
        // The reply is the first one or an error, whatever the keys hold.
        None => Duration::ZERO,
    }
}

/// Starts a read that brings this node up to date. Returns whether it is complete already.
fn catch_up(
    database: u8,
    blocking: &Blocking<'_>,
    asker: &ReadContext,
    now: &Now,
    node: &mut Node,
) -> Result<bool, Refusal> {
    // Naming the keys makes the leader expire those whose TTL has passed.
    let words: Vec<&[u8]> = std::iter::once(&b"EXISTS"[..]).chain(blocking.keys()).collect();
    let mut exists = Vec::new();
    Call::encode(database, words.into_iter(), &mut exists);
    match node.read(now, asker, &Read::Call(Call::trusted(&exists)), &mut Vec::new())? {
        ReadOutcome::Ready(..) => Ok(true),
        ReadOutcome::Waiting { .. } => Ok(false),
        ReadOutcome::Later => Err(Refusal::Busy),
    }
}

impl Waiters {
    /// Enqueues a waiter that has caught up, and runs it if it need not wait.
    pub(super) fn start(&mut self, slot: usize, now: &Now, node: &mut Node, stamp: u32) {
        let (blocked, mut args) = (self.queues.request(slot), Args::new());
        let (is_read, bytes) = (blocked.is_read, Rc::clone(&blocked.call));
        self.needs_leadership |= !is_read && !blocked.forwards;
        let call = Call::trusted(&bytes);
        let blocking = blocking_of(args.load(call)).and_then(Result::ok).expect("it was admitted");
        if is_read {
            if self.enqueue_read(slot, call, &blocking, node) {
                self.redirect(slot, now, node, stamp);
            }
        } else {
            let database = call.database();
            let target = match blocking.consumer {
                Some((group, _)) => Target::Group(group.into()),
                None if blocking.kind == Kind::List => Target::List,
                None => Target::SortedSet,
            };
            let source = |key: &[u8]| Source { database, key: key.into(), target: target.clone() };
            if self.queues.enqueue(slot, blocking.keys().map(source))
                && !self.redirect(slot, now, node, stamp)
                && must_run(database, &blocking, node)
            {
                self.submit_now(slot, now, node, stamp);
            }
        }
        self.run_ready(now, node, stamp);
    }
}

/// Whether a write fails, or has an effect even without elements. The log confirms both.
fn must_run(database: u8, blocking: &Blocking<'_>, node: &Node) -> bool {
    let Some((group, consumer)) = blocking.consumer else {
        let first = blocking.keys().find_map(|key| item(node, database, key));
        return first.is_some_and(|item| item.form().kind() != Some(blocking.kind));
    };
    // `XREADGROUP` creates its consumer, and fails without its group.
    let find = |key| {
        let stream = stream(node, database, key)?;
        stream.consumer(stream.group(group)?.key, consumer)
    };
    blocking.keys().any(|key| find(key).is_none())
}
