//! Blocking commands, such as `BLPOP`.
//!
//! In the log, a blocking command is an ordinary write that replies with a null if there is nothing
//! to pop. The leader holds the command in memory as a *waiter*, and submits it when one of its
//! keys has an element. Waiters are not replicated. The leader's view of the keys only decides when
//! to submit: the log decides which client gets an element, so no element is delivered twice.
//!
//! # States
//!
//! | state | event | result |
//! |---|---|---|
//! | `Waiting` | a key has more elements than pops in flight | `Popping` |
//! | `Waiting` | a push to a key is admitted | `Popping`, speculatively |
//! | `Waiting` | timeout, and a key has elements | `Popping`, for the last time |
//! | `Waiting` | timeout, and all keys are empty | `Confirming` |
//! | `Waiting` | another [`End`] | its reply |
//! | `Popping` | timeout or another `End` | the end is recorded |
//! | `Popping` | an element or an error | that reply, even if an end is recorded |
//! | `Popping` | a null | the recorded end, or `Waiting` in its former position |
//! | `Confirming` | the read succeeds | a null |
//! | `Confirming` | the read fails | [`End::NotLeader`] |
//!
//! A new command starts as `Waiting`, after the earlier waiters of its keys. Only a waiter's own
//! reply from the core ends `Popping`, so a timeout cannot lose an element.
//!
//! A speculative pop follows its push in the log, usually in the same batch, so the client gets its
//! element after one commit. All other changes, such as those of scripts, `RENAME` and `SWAPDB`,
//! are read from the history once they are applied.
//!
//! `Confirming` makes the null linearizable without a log entry: the keys were empty at the
//! timeout, and the read proves that no other node was the leader by then.
//!
//! # Sessions
//!
//! The state machine answers a repeated sequence number with the first reply. So a session's
//! command is submitted exactly once, at the latest at its timeout, and even a null is final.

mod queues;

use std::rc::Rc;
use std::time::Duration;

use kvorum_commands::{blocking_of, each_push};
use kvorum_protocol::cluster_version::COLLECTIONS;
use kvorum_protocol::command::Call;
use kvorum_protocol::limits::SESSION_IDLE_MAX_MS;
use kvorum_protocol::resp::{Args, WRONG_TYPE};
use kvorum_protocol::{
    Command, ErrorCode, LogIndex, Op, Quorum, Request, Response, SessionSequence, What,
};

use super::catch_up::barrier_read;
use super::context::ServerContext;
use super::execute::{ClientState, Outcome, RequestOptions, waits};
use super::turn::Turn;
use crate::core::state::history::{Notification, Position, Step};
use crate::core::state::store::Item;
use crate::core::{
    Instant, Node, Now, Options, ReadContext, ReadOutcome, Refusal, ReplyTo, WriteOutcome,
};
use crate::server::auth::Access;
use crate::server::stats::latencies::Group;

pub use queues::End;
use queues::{Queues, Source, State};

/// The connection id under which the core replies to waiters. No connection has this id.
pub const WAITERS: u64 = u64::MAX - 3;

/// The memory limit of all waiters together.
const BYTES_MAX: usize = 256 << 20;

/// The approximate memory of a waiter, and of each of its keys, beyond their bytes.
const OVERHEAD_BYTES: usize = 320;

/// The longest wait in a session. A retry that arrives before its first attempt is applied waits
/// like a new command, so this limits the delay of its reply.
const SESSION_WAIT_MAX: Duration = Duration::from_secs(5);

/// The longest wait in a session that keeps its pops. The entry at its end renews the session.
const POP_SESSION_WAIT_MAX: Duration = Duration::from_millis(SESSION_IDLE_MAX_MS / 6);

/// The retry interval of pops for which the log has no capacity.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// A blocking command and its reply address.
#[derive(Debug)]
pub struct Pop {
    /// The id of its connection.
    pub connection: u64,
    /// The tag under which its reply is expected.
    pub tag: u32,
    /// The index of its latest entry, or 0.
    pub index: LogIndex,
    call: Rc<[u8]>,
    session: Option<SessionSequence>,
    options: Options,
    read_quorum: Option<Quorum>,
}

impl Pop {
    fn command(&self) -> Command<'_> {
        Command { session: self.session, op: Op::Call(Call::trusted(&self.call)) }
    }
}

/// All blocked commands of this node.
#[derive(Debug, Default)]
pub struct Waiters {
    queues: Queues<Pop>,
    /// The history position up to which changes are noted. It is stale while nothing waits.
    position: Option<Position>,
    /// The earliest time of the next attempt to submit pops.
    retry_at: Instant,
    args: Args,
}

impl Waiters {
    /// Returns the number of blocked commands.
    pub fn len(&self) -> usize {
        self.queues.len()
    }

    /// Whether no command is blocked.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// Whether a connection has a blocked command.
    pub fn has(&self, connection: u64) -> bool {
        self.queues.of_connection(connection).next().is_some()
    }

    /// Whether no command is blocked, and all replies are taken.
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.is_empty() && !self.queues.has_ended()
    }

    /// Returns when [`advance`] or [`take_ended`](Waiters::take_ended) has work.
    #[inline]
    pub fn deadline(&self) -> Instant {
        if self.is_idle() {
            Instant::NEVER
        } else if self.queues.has_ended() {
            Instant::default()
        } else if self.queues.has_ready() {
            self.retry_at.min(self.queues.deadline())
        } else {
            self.queues.deadline()
        }
    }

    /// Ends the waits of a connection.
    #[cold]
    pub fn end(&mut self, connection: u64, end: &End) {
        self.queues.end_connection(connection, end);
    }

    /// Ends the waits of a connection that its new permissions do not allow.
    pub fn authorize(&mut self, connection: u64, access: &Access) {
        let slots: Vec<usize> = self.queues.of_connection(connection).collect();
        for slot in slots {
            let request = Request::Write(self.queues.request(slot).command());
            if let Some(denial) = access.denial_of(&request) {
                self.queues.end(slot, End::Denied(denial.to_string()));
            }
        }
    }

    /// Takes the commands that must be answered without an element.
    pub fn take_ended(&mut self) -> Vec<(Pop, End)> {
        self.queues.take_ended()
    }

    /// Notes the changes of the entries that were applied since the last call, or the loss of
    /// leadership.
    #[inline]
    pub fn note_applied(&mut self, node: &Node) {
        if !self.is_empty() {
            self.read_history(node);
        }
    }

    fn read_history(&mut self, node: &Node) {
        let Waiters { queues, position: Some(position), .. } = self else { return };
        if !node.leads() {
            return queues.end_all(&End::NotLeader);
        }
        loop {
            node.skip_sets(position, |_| false);
            let step = node.read_whole_history(position, |notification| match *notification {
                Notification::Collection(event, kind) => {
                    if let What::Set { key, .. } = event.what {
                        queues.note_change(Source { database: event.database, kind, key });
                    }
                }
                Notification::Event(event) if event.what == What::Replaced => {
                    queues.note_unknown_changes()
                }
                _ => {}
            });
            match step {
                Step::Entry => {}
                Step::End => return,
                // A small history drops a batch even if the position is at its end.
                Step::Lost => {
                    *position = node.position(position.told()).unwrap_or_else(|| {
                        queues.note_unknown_changes();
                        node.here()
                    });
                }
            }
        }
    }

    /// Takes the core's response to the waiter under `tag`. Returns the command if that response is
    /// its reply.
    pub fn on_response(&mut self, tag: u32, response: &Response<'_>, node: &Node) -> Option<Pop> {
        let slot = tag as usize;
        let State::Popping { is_speculative } = self.queues.state(slot) else {
            let is_confirmed = node.leads() && matches!(response, Response::Number(_));
            self.queues.finish(slot, if is_confirmed { End::Timeout } else { End::NotLeader });
            return None;
        };
        let found_nothing = match response {
            Response::Reply { reply: b"*-1\r\n" | b"_\r\n", .. } => true,
            // A key of another type does not wake a waiter. If the error is due to the destination
            // of a move, the next attempt returns it.
            Response::Reply { reply: [b'-', error @ ..], .. } => {
                is_speculative && error.starts_with(WRONG_TYPE.as_bytes())
            }
            _ => false,
        };
        if found_nothing && self.queues.request(slot).session.is_none() {
            self.queues.resume(slot);
            return None;
        }
        Some(self.queues.remove(slot))
    }

    /// Notes the elements that an admitted call pushes.
    fn expect(&mut self, call: Call<'_>) {
        let database = call.database();
        each_push(self.args.load(call), |kind, key, count| {
            self.queues.expect(Source { database, kind, key }, count);
        });
        self.args.trim();
    }

    /// Submits the pops for which there are elements.
    fn pop_ready(&mut self, now: &Now, node: &mut Node, stamp: u32) {
        while let Some((slot, state)) = self.queues.next_pop(|source| length(node, source)) {
            if !self.submit(slot, state, now, node, stamp) {
                self.retry_at = now.monotonic.after(RETRY_INTERVAL);
                return;
            }
        }
    }

    /// Submits a waiter's command. Returns false if the log has no capacity for it now.
    fn submit(
        &mut self,
        slot: usize,
        state: State,
        now: &Now,
        node: &mut Node,
        stamp: u32,
    ) -> bool {
        let pop = self.queues.request_mut(slot);
        match node.write(now, reply_to(slot, stamp), &pop.command(), &pop.options) {
            WriteOutcome::Waiting(index) => {
                pop.index = index;
                let call = Rc::clone(&pop.call);
                self.queues.begin(slot, state);
                // A move pushes to its destination.
                self.expect(Call::trusted(&call));
            }
            WriteOutcome::Later => return false,
            WriteOutcome::Refused(_) if !node.leads() => self.queues.finish(slot, End::NotLeader),
            WriteOutcome::Refused(refusal) => self.queues.finish(slot, End::Refused(refusal)),
            WriteOutcome::Forwarded => unreachable!("a follower does not forward a pop"),
        }
        true
    }

    /// Submits a waiter's command out of turn, or refuses it if the log has no capacity.
    fn submit_now(&mut self, slot: usize, now: &Now, node: &mut Node, stamp: u32) {
        if !self.submit(slot, State::Popping { is_speculative: false }, now, node, stamp) {
            self.queues.finish(slot, End::Refused(Refusal::Busy));
        }
    }

    /// Starts the last step of a waiter that has timed out.
    fn time_out(&mut self, slot: usize, now: &Now, node: &mut Node, stamp: u32) {
        let pop = self.queues.request(slot);
        if pop.session.is_some() || self.queues.sources(slot).any(|it| length(node, it) > 0) {
            return self.submit_now(slot, now, node, stamp);
        }
        let options = Options { quorum: pop.read_quorum, ..pop.options };
        let asker =
            ReadContext { to: reply_to(slot, stamp), after: LogIndex(0), hash: None, options };
        if node.is_full_of_reads(asker.after) {
            return self.queues.finish(slot, End::Refused(Refusal::Busy));
        }
        match node.read(now, &asker, &barrier_read(), &mut Vec::new()) {
            Ok(ReadOutcome::Ready(..)) => self.queues.finish(slot, End::Timeout),
            Ok(ReadOutcome::Waiting { .. }) => self.queues.begin(slot, State::Confirming),
            Ok(ReadOutcome::Later) | Err(_) => self.queues.finish(slot, End::NotLeader),
        }
    }
}

/// Submits the pops for which there are elements, and handles timeouts.
pub fn advance(server: &mut ServerContext, now: &Now, node: &mut Node) {
    let (waiters, stamp) = (&mut server.waiters, server.latencies.stamp(Group::Write));
    waiters.pop_ready(now, node, stamp);
    while let Some(slot) = waiters.queues.next_timeout(now.monotonic) {
        waiters.time_out(slot, now, node, stamp);
    }
}

/// Submits the pops of the waiters to which a newly admitted write pushes.
pub(super) fn follow_pushes(turn: &mut Turn<'_>, command: &Command<'_>) {
    let waiters = &mut turn.server.waiters;
    match command.op {
        Op::Call(call) => waiters.expect(call),
        Op::Transaction(transaction) => transaction.calls(true).for_each(|it| waiters.expect(it)),
        _ => return,
    }
    waiters.pop_ready(turn.now, turn.node, turn.server.latencies.stamp(Group::Write));
}

impl ClientState {
    /// Whether a blocking command must wait until the leader has applied the connection's last
    /// write, which it answers earlier if W is below a majority. The wait ends at the quorum
    /// timeout.
    pub fn awaits_own_writes(&mut self, turn: &Turn<'_>) -> bool {
        turn.node.leads() && self.await_own_writes(turn, None) == Ok(false)
    }

    /// Makes a blocking command a waiter, whose reply comes under `tag`.
    ///
    /// # Errors
    /// The response to a refused command, which is not applied.
    pub(super) fn block<'t>(
        &mut self,
        turn: &'t mut Turn<'_>,
        tag: u32,
        (command, call): (&Command<'_>, Call<'_>),
        options: &RequestOptions,
    ) -> Result<Outcome, Response<'t>> {
        let mut args = Args::new();
        let can_wait = turn.node.leads() && turn.node.supports(COLLECTIONS);
        let Some(Ok(blocking)) = blocking_of(args.load(call)).filter(|_| can_wait) else {
            // The command fails, with the error of any other write.
            return self.write(turn, tag, command, options);
        };
        // The applied state must include the entries of earlier terms.
        if !turn.node.is_ready() {
            let admission = self.await_admission(turn, options.timeout);
            return admission
                .map(|()| Outcome::Later)
                .map_err(|it| it.response(turn.node.members()));
        }
        self.admission_deadline = None;
        let bytes = 2 * call.as_bytes().len() + (1 + blocking.keys().len()) * OVERHEAD_BYTES;
        if turn.server.waiters.queues.bytes() + bytes > BYTES_MAX {
            let message = "the blocked commands on this node have reached their memory limit of \
                           256 MiB; wait on fewer keys, or try again later";
            return Err(Response::Error { code: ErrorCode::Busy, message });
        }
        let wait_max = command.session.map_or(Duration::MAX, |name| wait_max(turn.node, name));
        let wait = blocking.timeout_ms.map_or(Duration::MAX, Duration::from_millis).min(wait_max);
        let pop = Pop {
            connection: self.id,
            tag,
            index: LogIndex(0),
            call: call.as_bytes().into(),
            session: command.session,
            options: self.write_options(options),
            read_quorum: self.read_quorum,
        };
        let (database, kind) = (call.database(), blocking.kind);
        let sources = || blocking.keys().map(|key| Source { database, kind, key });
        let (now, node) = (turn.now, &mut *turn.node);
        let (waiters, stamp) =
            (&mut turn.server.waiters, turn.server.latencies.stamp(Group::Write));
        if waiters.is_empty() {
            waiters.position = Some(node.here());
        }
        let slot = waiters.queues.add(pop, self.id, now.monotonic.after(wait), sources(), bytes);
        let first = sources().find_map(|source| item(node, source));
        if first.is_some_and(|item| item.collection().is_none_or(|it| it.kind() != kind)) {
            // Let the log confirm the WRONGTYPE error.
            waiters.submit_now(slot, now, node, stamp);
        }
        waiters.pop_ready(now, node, stamp);
        Ok(waits(turn))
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

fn reply_to(slot: usize, stamp: u32) -> ReplyTo {
    ReplyTo { stamp, ..ReplyTo::new(WAITERS, u32::try_from(slot).expect("bounded by BYTES_MAX")) }
}

/// Looks up a key in the applied state. Unlike a read, this does not count as a use of the key.
fn item<'n>(node: &'n Node, source: Source<'_>) -> Option<&'n Item> {
    node.store().item(node.state().metadata.db_index(source.database), source.key)
}

/// Returns the applied length of a collection, or 0 if the key has another type.
fn length(node: &Node, source: Source<'_>) -> usize {
    let collection = item(node, source).and_then(Item::collection);
    collection.filter(|it| it.kind() == source.kind).map_or(0, |it| it.len())
}
