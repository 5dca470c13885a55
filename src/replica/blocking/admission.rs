//! Turns a blocking command into a waiter, and enqueues it once the applied state is current.

use std::rc::Rc;
use std::time::Duration;

use kvorum_collections::Kind;
use kvorum_commands::{Blocking, blocking_of};
use kvorum_core::{Node, Now, Options, ReadContext, ReadOutcome, Refusal, ReplyTo};
use kvorum_protocol::catalog::is_read;
use kvorum_protocol::command::Call;
use kvorum_protocol::limits::SESSION_IDLE_MAX_MS;
use kvorum_protocol::resp::{Args, WRONG_TYPE};
use kvorum_protocol::{LogIndex, Quorum, Read, SessionSequence};
use kvorum_state::store::tier::Tier;

use super::source::{Source, Target, item, stream};
use super::turns::next_ticket;
use super::{Blocked, Credentials, End, Waiters, is_suspended, reply_to};
use crate::slots::{Place, foreign_slot, place};

/// The memory limit of all waiters together.
const BYTES_MAX: usize = 256 << 20;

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

/// An authorized blocking command.
pub struct BlockRequest<'a, C = ()> {
    /// The client's reply address.
    pub to: ReplyTo,
    /// The command. It may be a read, if it [may wait](may_wait).
    pub call: Call<'a>,
    /// Its position in a client session.
    pub session: Option<SessionSequence>,
    /// The identity of the client.
    pub credentials: C,
    /// The write quorum and the quorum timeout.
    pub options: Options,
    /// The read quorum, unless it is the node's default.
    pub read_quorum: Option<Quorum>,
    /// The last entry that the command must see, such as the client's last write.
    pub after: LogIndex,
    /// Whether the slow log needs the duration of its entry.
    pub is_timed: bool,
}

/// The result of [`Waiters::block`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlockResult {
    /// The command is a waiter, until [`Waiters::on_reply`] or [`Waiters::take_ended`] returns it.
    Waiting,
    /// The command does not wait, or fails like any other write. The caller submits it as one.
    Write,
    /// The node cannot take the command now. The caller retries it.
    Later,
    /// The waiters have reached their memory limit.
    OverLimit,
    /// The core has refused the command.
    Refused(Refusal),
}

impl<C: Credentials> Waiters<C> {
    /// Makes a blocking command a waiter, if it can wait at this node.
    pub fn block(
        &mut self,
        now: &Now,
        node: &mut Node,
        request: BlockRequest<'_, C>,
    ) -> BlockResult {
        let BlockRequest { to, call, session, credentials, options, after, .. } = request;
        let (mut args, is_read) = (Args::new(), is_read(call));
        let forwards = to.forwards && (is_read || node.replicated().forwards_writes());
        let can_wait = is_read || forwards || node.leads();
        let Some(Ok(blocking)) = blocking_of(args.load(call)).filter(|_| can_wait) else {
            return BlockResult::Write;
        };
        if is_suspended(node) {
            return BlockResult::Later;
        }
        // On any other node, the read by which it catches up makes these checks.
        if !is_read
            && node.leads()
            && let Some(admission) = check_at_leader(&blocking, node)
        {
            return admission;
        }
        let bytes = waiter_bytes(call, &blocking);
        if self.queues.bytes() + bytes > BYTES_MAX {
            return BlockResult::OverLimit;
        }
        let wait_max = session.map_or(Duration::MAX, |name| wait_max(node, name));
        let wait = blocking.timeout_ms.map_or(Duration::MAX, Duration::from_millis).min(wait_max);
        // The entry of a pop shows whether the local state is outdated, and sooner than a read.
        let is_optimistic =
            !is_read && !node.leads() && finds_element(call.database(), &blocking, node);
        let read_quorum = match node.config().read_quorum {
            _ if is_read || !forwards => request.read_quorum,
            // A write must not act on a stale state, whatever R is.
            Quorum::Count(1) => Some(Quorum::Majority),
            _ => None,
        };
        let blocked = Blocked {
            connection: to.connection,
            tag: to.tag,
            index: LogIndex(0),
            credentials,
            is_tracked: false,
            is_read,
            is_timed: request.is_timed,
            is_no_touch: to.is_no_touch,
            forwards,
            is_confirmed: false,
            is_optimistic,
            empty_at: LogIndex(0),
            call: call.as_bytes().into(),
            session,
            options,
            read_quorum,
        };
        if self.is_empty() {
            self.position = Some(node.replicated().here());
            self.leaderless = None;
        }
        let (deadline, ticket) = (now.monotonic.after(wait), next_ticket(now, node));
        let slot = self.queues.add(blocked, to.connection, ticket, deadline, bytes);
        let context = ReadContext {
            to: ReplyTo { is_no_touch: to.is_no_touch, ..reply_to(slot, to.stamp, forwards) },
            after,
            hash: None,
            options: Options { quorum: read_quorum, timeout: options.timeout },
        };
        let is_current = match !is_read && node.leads() || is_optimistic {
            true => Ok(true),
            false => catch_up(call.database(), &blocking, &context, now, node),
        };
        match is_current {
            Ok(true) => self.start(slot, now, node, to.stamp),
            Ok(false) => {}
            Err(refusal) => {
                self.queues.remove(slot);
                return match refusal {
                    Refusal::Busy => BlockResult::Later,
                    _ => BlockResult::Refused(refusal),
                };
            }
        }
        BlockResult::Waiting
    }

    /// Enqueues a waiter that has caught up, and runs it if it need not wait.
    pub(super) fn start(&mut self, slot: usize, now: &Now, node: &mut Node, stamp: u32) {
        let (blocked, mut args) = (self.queues.request(slot), Args::new());
        let (is_read, bytes) = (blocked.is_read, Rc::clone(&blocked.call));
        self.needs_leadership |= !is_read && !blocked.forwards;
        let call = Call::trusted(&bytes);
        let blocking = blocking_of(args.load(call)).and_then(Result::ok).expect("it was admitted");
        if is_read {
            if self.enqueue_read(slot, call, &blocking, node) {
                self.note_empty(slot, node);
                self.redirect(slot, now, node, stamp);
            }
        } else {
            let database = call.database();
            let is_queued = self.queues.enqueue(slot, sources_of_pop(database, &blocking));
            if is_queued && (blocking.consumer.is_some() || blocking.elements_min > 1) {
                self.note_empty(slot, node);
            }
            if is_queued
                && !self.redirect(slot, now, node, stamp)
                && must_run(database, &blocking, node)
            {
                self.submit_now(slot, now, node, stamp);
            }
        }
        self.run_ready(now, node, stamp);
    }

    /// Records that a waiter's keys have nothing for it, while they are still in memory.
    fn note_empty(&mut self, slot: usize, node: &Node) {
        if Tier::is_enabled(node.store())
            && self.queues.sources(slot).all(|it| it.supply(node) == 0)
        {
            self.queues.request_mut(slot).empty_at = node.applied();
        }
    }

    /// Replaces the ids of a waiter's `call` with explicit ones, and enqueues the waiter. Returns
    /// false if its wait has ended instead.
    fn enqueue_read(
        &mut self,
        slot: usize,
        call: Call<'_>,
        blocking: &Blocking<'_>,
        node: &Node,
    ) -> bool {
        let (database, mut resolved) = (call.database(), Vec::new());
        let ids = blocking.positions(|key| stream(node, database, key));
        let texts: Vec<_> = ids.iter().map(|id| id.text()).collect();
        let mut words: Vec<&[u8]> = call.iter().take(call.len() - ids.len()).collect();
        words.extend(texts.iter().map(|text| &**text));
        Call::encode(database, words.into_iter(), &mut resolved);
        self.queues.request_mut(slot).call = resolved.into();

        let is_wrong =
            |key| item(node, database, key).is_some() && stream(node, database, key).is_none();
        if blocking.keys().any(is_wrong) {
            self.queues.finish(slot, End::Reply(format!("-{WRONG_TYPE}\r\n").into_bytes().into()));
            false
        } else {
            let source = |(key, id): (&[u8], _)| Source {
                database,
                key: key.into(),
                target: Target::After(id),
            };
            self.queues.enqueue(slot, blocking.keys().zip(ids).map(source))
        }
    }
}

/// Returns the admission of a write that cannot wait at the leader now.
fn check_at_leader(blocking: &Blocking<'_>, node: &Node) -> Option<BlockResult> {
    // The applied state must include the entries of earlier terms.
    if !node.is_ready() {
        return Some(BlockResult::Later);
    }
    foreign_slot(node, blocking.keys()).map(|slot| match place(node, slot) {
        Place::Arriving => BlockResult::Later,
        _ => BlockResult::Write,
    })
}

/// Returns what a write waits for.
fn sources_of_pop<'a>(
    database: u8,
    blocking: &Blocking<'a>,
) -> impl Iterator<Item = Source> + use<'a> {
    let target = match blocking.consumer {
        Some((group, _)) => Target::Group(group.into()),
        None if blocking.elements_min > 1 => Target::Batch(blocking.elements_min),
        None if blocking.kind == Kind::List => Target::List,
        None => Target::SortedSet,
    };
    let claim = blocking.consumer.zip(blocking.idle_min_ms);
    let idle = claim.map(|((group, _), idle_min_ms)| Target::Idle(group.into(), idle_min_ms));
    blocking.keys().flat_map(move |key| {
        let targets = std::iter::once(target.clone()).chain(idle.clone());
        targets.map(move |target| Source { database, key: key.into(), target })
    })
}

/// Whether a write need not wait in the applied state, and its keys are certainly in this group.
fn finds_element(database: u8, blocking: &Blocking<'_>, node: &Node) -> bool {
    !node.store().slots.is_sharded()
        && (must_run(database, blocking, node)
            || sources_of_pop(database, blocking).any(|source| source.supply(node) > 0))
}

/// Estimates the memory of a waiter.
fn waiter_bytes(call: Call<'_>, blocking: &Blocking<'_>) -> usize {
    let group_bytes = blocking.consumer.map_or(0, |(group, _)| group.len());
    let sources = blocking.keys().len() * (1 + usize::from(blocking.idle_min_ms.is_some()));
    3 * call.as_bytes().len() + (1 + sources) * (OVERHEAD_BYTES + group_bytes)
}

/// Returns how long a write of a session may wait.
fn wait_max(node: &Node, name: SessionSequence) -> Duration {
    match node
        .replicated()
        .sessions()
        .get(LogIndex(name.session))
        .filter(|it| it.is_new(name.sequence))
    {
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
    context: &ReadContext,
    now: &Now,
    node: &mut Node,
) -> Result<bool, Refusal> {
    // Naming the keys makes the leader expire those whose TTL has passed.
    let words: Vec<&[u8]> = std::iter::once(&b"EXISTS"[..]).chain(blocking.keys()).collect();
    let mut exists = Vec::new();
    Call::encode(database, words.into_iter(), &mut exists);
    match node.read(now, context, &Read::Call(Call::trusted(&exists)), &mut Vec::new())? {
        ReadOutcome::Ready(..) => Ok(true),
        ReadOutcome::Waiting { .. } => Ok(false),
        ReadOutcome::Later => Err(Refusal::Busy),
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
