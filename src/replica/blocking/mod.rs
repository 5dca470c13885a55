//! Blocking commands, such as `BLPOP`, `XREADGROUP` and `XREAD`.
//!
//! In the log, a blocking command is an ordinary write that replies with a null if there is nothing
//! to pop. The node holds the command in memory as a *waiter*, and submits it when one of its
//! keys has an element. Waiters are not replicated. The node's view of the keys only decides when
//! to submit: the log decides which client gets an element, so no element is delivered twice.
//! `XREADGROUP` is a pop whose elements are the entries that its group has not delivered. With
//! `CLAIM`, it is also in a second queue, whose timer expires when a pending entry becomes idle.
//!
//! `XREAD` shares the queues, but it is a [read](#reads). It starts as `CatchingUp`, runs on the
//! applied state, and needs no confirmation of its timeout.
//!
//! # States
//!
//! | state | event | result |
//! |---|---|---|
//! | `CatchingUp` | the read quorum is reached | `Waiting` |
//! | `CatchingUp` | that read fails | [`End::NotLeader`], or the read's error for `XREAD` |
//! | `Waiting` | a key has more elements than pops in flight | `Running` |
//! | `Waiting` | a push to a key is admitted | `Running`, speculatively |
//! | `Waiting` | timeout, and a key has elements | `Running`, for the last time |
//! | `Waiting` | timeout, and all keys are empty | `Confirming` |
//! | `Waiting` | its stream or consumer group is removed | an error |
//! | `Waiting` | another [`End`] | its reply |
//! | `Running` | timeout or another `End` | the end is recorded |
//! | `Running` | an element or an error | that reply, even if an end is recorded |
//! | `Running` | a null, or no leader | the recorded end, or `Waiting` in its former position |
//! | `Confirming` | the read succeeds | the timeout again, and then a null |
//! | `Confirming` | the read fails | [`End::NotLeader`] |
//!
//! At the leader, a new write starts as `Waiting`, after the earlier waiters of its keys. Only a
//! waiter's own reply from the core ends `Running`, so a timeout cannot lose an element.
//!
//! A speculative pop follows its push in the log, usually in the same batch, so the client gets its
//! element after one commit. All other changes, such as those of scripts, `RENAME` and `SWAPDB`,
//! are read from the history once they are applied.
//!
//! `Confirming` makes the null linearizable without a log entry: the keys were empty at the
//! timeout, and the read proves that no other node was the leader by then.
//!
//! # Reads
//!
//! `XREAD` with `BLOCK` waits on any node and writes nothing to the log.
//!
//! The command first waits for its read quorum, as every read does. From then on the applied state
//! is at least as new as every write that was acknowledged before the command began, and it only
//! moves forward. So the ids `$` and `+` are resolved at that point, and the reply comes from the
//! applied state without another quorum, whichever node is the leader by then.
//!
//! # Forwarding
//!
//! The write of a [forwarding](kvorum_core::ReplyTo::forwards) connection waits at its own node,
//! whichever node is the leader. A follower's applied state may be stale, so the waiter starts as
//! `CatchingUp`, unless that state has an element for it. The core resends a pop in flight after an
//! election. The waiters of different nodes take turns (`turns.rs`).
//!
//! Redis sends a blocked client no error because of an outage, and some workers exit at one. So a
//! RESP connection is closed instead, and its library reconnects.
//!
//! # Sharding
//!
//! A waiter whose slot goes to another group ends with `MOVED`, under the rules above: a pop in
//! flight still delivers its element. A session's command is submitted instead, because only the
//! log may answer it. Waiters do not advance while a fence is in place.
//!
//! # Sessions
//!
//! The state machine answers a repeated sequence number with the first reply. So a session's
//! command is submitted exactly once, at the latest at its timeout, and even a null is final.

mod admission;
mod queues;
mod source;
mod turns;

use std::rc::Rc;
use std::time::Duration;

use kvorum_commands::each_push;
use kvorum_core::conditions::OUTAGE_TIMEOUTS;
use kvorum_core::{
    Answer, Instant, Node, Now, Options, Principal, ReadContext, ReadOutcome, Refusal, Reply,
    ReplyTo, WriteOutcome,
};
use kvorum_crash::inject_bug;
use kvorum_protocol::command::Call;
use kvorum_protocol::resp::{Args, WRONG_TYPE};
use kvorum_protocol::{
    Command, ErrorCode, LogIndex, Op, Quorum, Read, Request, Response, SessionSequence, What,
};
use kvorum_state::history::{Notification, Position, Step};

use crate::origin::{Origin, barrier_read};
use crate::slots::{foreign_slot, is_fenced};

pub use admission::{BlockRequest, BlockResult, may_wait};
pub use queues::End;
use queues::{Queues, State};

/// The retry interval of commands that the core cannot take now.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// The identity under which a waiter submits its writes.
pub trait Credentials {
    /// Returns the user for which the command was authorized, if there is one.
    fn principal(&self) -> Option<Principal<'_>>;
}

impl Credentials for () {
    fn principal(&self) -> Option<Principal<'_>> {
        None
    }
}

/// A blocking command and its reply address.
#[derive(Debug)]
pub struct Blocked<C = ()> {
    /// The id of its connection.
    pub connection: u64,
    /// The tag under which its reply is expected.
    pub tag: u32,
    /// The index of its latest entry, or 0.
    pub index: LogIndex,
    /// Whether its connection caches the reply, and so needs an invalidation for the next change.
    pub is_tracked: bool,
    /// The identity of its client.
    pub credentials: C,
    is_read: bool,
    is_no_touch: bool,
    /// Whether the slow log needs the duration of its entry.
    is_timed: bool,
    /// Whether it waits on any node, and across a change of leader.
    pub forwards: bool,
    /// Whether this node has caught up since the timeout.
    is_confirmed: bool,
    /// Whether it has started on a state that may be older than its command.
    is_optimistic: bool,
    /// With tiering, the applied index at which its keys had nothing for it.
    empty_at: LogIndex,
    call: Rc<[u8]>,
    session: Option<SessionSequence>,
    options: Options,
    read_quorum: Option<Quorum>,
}

impl<C> Blocked<C> {
    /// Returns the command as a request.
    pub fn request(&self) -> Request<'_> {
        if self.is_read {
            Request::Read(Read::Call(self.call()))
        } else {
            Request::Write(self.command())
        }
    }

    fn call(&self) -> Call<'_> {
        Call::trusted(&self.call)
    }

    fn command(&self) -> Command<'_> {
        Command { session: self.session, op: Op::Call(self.call()) }
    }
}

/// All blocked commands of this node.
#[derive(Debug)]
pub struct Waiters<C = ()> {
    queues: Queues<Blocked<C>>,
    /// The history position up to which changes are noted. It is stale while nothing waits.
    position: Option<Position>,
    /// The slots of the waiters that have caught up, and are enqueued by the next `advance`.
    caught_up: Vec<usize>,
    /// The earliest time of the next attempt to run commands.
    retry_at: Instant,
    /// Whether a waiter may depend on this node's leadership.
    needs_leadership: bool,
    /// While there is no leader: the start of the current quorum timeout, and how many have passed.
    leaderless: Option<(Instant, u32)>,
    /// Whether a slot may have moved since the waiters' keys were checked.
    have_slots_changed: bool,
    args: Args,
    #[cfg(feature = "seeded-bugs")]
    pub(crate) bug: Option<kvorum_crash::injected_bugs::Bug>,
}

impl<C> Default for Waiters<C> {
    fn default() -> Waiters<C> {
        Waiters {
            queues: Queues::default(),
            position: None,
            caught_up: Vec::new(),
            retry_at: Instant::default(),
            needs_leadership: false,
            leaderless: None,
            have_slots_changed: false,
            args: Args::default(),
            #[cfg(feature = "seeded-bugs")]
            bug: None,
        }
    }
}

impl<C: Credentials> Waiters<C> {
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

    /// Returns the connection that a pending request belongs to, even if a waiter has submitted it.
    pub fn connection_of(&self, to: ReplyTo) -> u64 {
        match Origin::of(to) {
            Origin::Waiters => self.queues.request(to.tag as usize).connection,
            _ => to.connection,
        }
    }

    /// Whether no command is blocked, and all replies are taken.
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.is_empty() && !self.queues.has_ended()
    }

    /// Returns when `advance` or [`take_ended`](Waiters::take_ended) has work.
    #[inline]
    pub fn deadline(&self) -> Instant {
        if self.is_idle() {
            Instant::NEVER
        } else if self.queues.has_ended() {
            Instant::default()
        } else if self.queues.has_ready() || !self.caught_up.is_empty() || self.have_slots_changed {
            self.retry_at
        } else {
            self.queues.deadline().min(self.queues.deferral_deadline()).max(self.retry_at)
        }
    }

    /// Ends the waits of a connection.
    #[cold]
    pub fn end(&mut self, connection: u64, end: &End) {
        self.queues.end_connection(connection, end);
    }

    /// Authorizes the waits of a connection again. `check` updates the credentials of each, and
    /// returns an error message if they no longer permit its request.
    pub fn authorize(
        &mut self,
        connection: u64,
        check: impl Fn(&mut Blocked<C>) -> Option<String>,
    ) {
        let slots: Vec<usize> = self.queues.of_connection(connection).collect();
        for slot in slots {
            if let Some(denial) = check(self.queues.request_mut(slot)) {
                self.queues.end(slot, End::Denied(denial));
            }
        }
    }

    /// Records that a connection caches the reply of its blocked command.
    pub fn track(&mut self, connection: u64) {
        let slots: Vec<usize> = self.queues.of_connection(connection).collect();
        slots.into_iter().for_each(|slot| self.queues.request_mut(slot).is_tracked = true);
    }

    /// Takes the commands that must be answered without a response from the core.
    pub fn take_ended(&mut self) -> Vec<(Blocked<C>, End)> {
        self.queues.take_ended()
    }

    /// Notes the changes of the entries that were applied since the last call, or the loss of
    /// leadership.
    #[inline]
    pub(crate) fn note_applied(&mut self, node: &Node) {
        if !self.is_empty() {
            self.read_history(node);
        }
    }

    fn read_history(&mut self, node: &Node) {
        let Waiters { queues, position: Some(position), .. } = self else { return };
        if !node.leads() && std::mem::take(&mut self.needs_leadership) {
            queues.end_if(&End::NotLeader, |blocked| !blocked.is_read && !blocked.forwards);
        }
        inject_bug!(self, WakeUpLost, return);
        while !node.replicated().is_loading() {
            node.replicated().skip_sets(position, |key| queues.has_key(key));
            let step = node.state().read_history_keys(position, node.applied(), |notification| {
                match *notification {
                    Notification::Event(event) | Notification::Collection(event, _) => {
                        match event.what {
                            What::Set { key, .. }
                            | What::Deleted(key)
                            | What::Expired(key)
                            | What::Evicted(key) => queues.note_change(event.database, key),
                            What::Replaced => queues.note_unknown_changes(),
                        }
                    }
                    Notification::Skipped { database, key, .. } => {
                        queues.note_change(database, key)
                    }
                    Notification::Named { .. }
                    | Notification::Published { .. }
                    | Notification::Handover(_) => {}
                }
            });
            match step {
                Step::Entry => {}
                Step::End => return,
                // A small history drops a batch even if the position is at its end.
                Step::Lost => {
                    *position =
                        node.replicated().position(position.delivered()).unwrap_or_else(|| {
                            queues.note_unknown_changes();
                            node.replicated().here()
                        });
                }
            }
        }
    }

    /// Takes the core's reply to a waiter, and its response. Returns the command if that is its
    /// final reply.
    pub fn on_reply(
        &mut self,
        reply: &Reply,
        response: &Response<'_>,
        node: &Node,
    ) -> Option<Blocked<C>> {
        let slot = reply.to.tag as usize;
        let is_moved = matches!(reply.answer, Answer::Refused(Refusal::Moved { .. }));
        let is_speculative = match self.queues.state(slot) {
            State::Running { is_speculative } => is_speculative,
            State::CatchingUp if matches!(response, Response::Reply { .. }) => {
                self.caught_up.push(slot);
                return None;
            }
            State::CatchingUp if is_moved || self.queues.request(slot).is_read => {
                return Some(self.queues.remove(slot));
            }
            State::CatchingUp => {
                self.queues.finish(slot, End::NotLeader);
                return None;
            }
            State::Confirming | State::Waiting => {
                self.on_confirmation(slot, matches!(response, Response::Number(_)), node);
                return None;
            }
        };
        let blocked = self.queues.request_mut(slot);
        if blocked.forwards && !blocked.is_read {
            // An index from an earlier leader may have been truncated.
            blocked.index = match response {
                Response::Reply { version, .. } => *version,
                _ => LogIndex(0),
            };
        }
        let found_nothing = match response {
            Response::Reply { reply: b"*-1\r\n" | b"_\r\n", .. } => true,
            // A key of another type does not wake a waiter. If the error is due to the destination
            // of a move, the next attempt returns it.
            Response::Reply { reply: [b'-', error @ ..], .. } => {
                is_speculative && error.starts_with(WRONG_TYPE.as_bytes())
            }
            // The pop was not applied, so the client keeps waiting for a leader.
            Response::Error { code: ErrorCode::NoLeader, .. } => {
                blocked.forwards && !blocked.is_read
            }
            _ => false,
        };
        blocked.is_optimistic &= !matches!(response, Response::Reply { .. });
        if found_nothing && self.queues.request(slot).session.is_none() {
            self.queues.resume(slot);
            return None;
        }
        Some(self.queues.remove(slot))
    }

    /// Takes the result of the read that confirms a timeout.
    fn on_confirmation(&mut self, slot: usize, has_succeeded: bool, node: &Node) {
        let blocked = self.queues.request_mut(slot);
        // Even on the leader, the read may have waited for a push that a follower has answered.
        if has_succeeded && (blocked.forwards || node.leads()) {
            blocked.is_confirmed = true;
            self.queues.repeat_timeout(slot);
        } else {
            self.queues.finish(slot, End::NotLeader);
        }
    }

    /// Ends the waits that need a leader once this node has had none for too long. Their clients
    /// would take the silence for an absence of elements. A forwarding waiter stays longer, because
    /// a worker that reconnects sends other commands first, which would fail during an outage.
    fn end_if_isolated(&mut self, now: &Now, node: &Node) {
        if node.raft().receives_changes() {
            self.leaderless = None;
            return;
        }
        let (since, timeouts) = self.leaderless.get_or_insert((now.monotonic, 0));
        if now.monotonic.since(*since) >= node.config().quorum_timeout {
            *since = now.monotonic;
            *timeouts = (*timeouts + 1) % OUTAGE_TIMEOUTS;
            let (default, ends_all) = (node.config().read_quorum, *timeouts == 0);
            let ends = |blocked: &Blocked<C>| ends_all || !blocked.forwards;
            self.queues.end_if(&End::NotLeader, |blocked| !blocked.is_read && ends(blocked));
            self.queues.end_if(&End::Refused(Refusal::NoLeader), |blocked| {
                let is_local = blocked.read_quorum.unwrap_or(default) == Quorum::Count(1);
                blocked.is_read && !is_local && ends(blocked)
            });
        }
    }

    /// Runs the commands for which there are elements, and handles timeouts.
    pub(crate) fn advance(&mut self, now: &Now, node: &mut Node, stamp: u32) {
        self.end_if_isolated(now, node);
        if is_suspended(node) {
            self.retry_at = now.monotonic.after(RETRY_INTERVAL);
            return;
        }
        if std::mem::take(&mut self.have_slots_changed) {
            self.redirect_all(now, node, stamp);
        }
        for slot in std::mem::take(&mut self.caught_up) {
            self.start(slot, now, node, stamp);
        }
        self.queues.end_deferrals(now.monotonic);
        self.run_ready(now, node, stamp);
        while let Some(slot) = self.queues.next_timeout(now.monotonic) {
            self.time_out(slot, now, node, stamp);
        }
    }

    /// Submits the pops of the waiters to which a newly admitted write pushes.
    pub fn follow_pushes(&mut self, now: &Now, node: &mut Node, command: &Command<'_>, stamp: u32) {
        match command.op {
            Op::Call(call) => self.expect(call),
            Op::Transaction(transaction) => transaction.calls(true).for_each(|it| self.expect(it)),
            _ => return,
        }
        self.run_ready(now, node, stamp);
    }

    /// Notes the elements that an admitted call pushes.
    fn expect(&mut self, call: Call<'_>) {
        let database = call.database();
        each_push(self.args.load(call), |kind, key, count| {
            self.queues.expect(database, key, kind, count);
        });
        self.args.trim();
    }

    /// Runs the commands for which there are elements.
    fn run_ready(&mut self, now: &Now, node: &mut Node, stamp: u32) {
        while !is_suspended(node)
            && let Some((slot, state)) =
                self.queues.next_ready(now.monotonic, |source| source.supply(node))
        {
            let loss = self.queues.sources(slot).find_map(|source| source.loss(node));
            if let Some(error) = loss.filter(|_| !self.queues.request(slot).is_optimistic) {
                self.queues.finish(slot, End::Reply(error.into()));
            } else if !self.submit(slot, state, now, node, stamp) {
                self.retry_at = now.monotonic.after(RETRY_INTERVAL);
                return;
            }
        }
        if !is_suspended(node) {
            self.queues.set_timers(now.monotonic, |source| source.time_to_claim(node));
        }
    }

    /// Submits a waiter's command. Returns false if the core has no capacity for it now.
    fn submit(
        &mut self,
        slot: usize,
        state: State,
        now: &Now,
        node: &mut Node,
        stamp: u32,
    ) -> bool {
        let blocked = self.queues.request_mut(slot);
        if blocked.is_read {
            return self.read(slot, now, node, stamp);
        }
        let to = reply_to(slot, stamp, blocked.forwards);
        let principal = blocked.credentials.principal();
        let mut options = blocked.options;
        if blocked.forwards && node.leader().is_some() {
            // A pop that times out may have taken an element, which no client would get.
            options.timeout.get_or_insert(node.config().quorum_timeout * OUTAGE_TIMEOUTS);
        }
        match node.write_as(now, to, &blocked.command(), &options, principal) {
            WriteOutcome::Waiting(index) => {
                blocked.index = index;
                if blocked.is_timed {
                    node.clients().time_entry(index);
                }
            }
            WriteOutcome::Forwarded => {}
            WriteOutcome::Later(_) => return false,
            WriteOutcome::Refused(refusal) => {
                let is_deposed = !node.leads() && !blocked.forwards;
                self.queues
                    .finish(slot, if is_deposed { End::NotLeader } else { End::Refused(refusal) });
                return true;
            }
        }
        let call = Rc::clone(&blocked.call);
        self.queues.begin(slot, state);
        // A move pushes to its destination.
        self.expect(Call::trusted(&call));
        true
    }

    /// Runs a waiter's command on the applied state. Returns false if that is not possible now.
    fn read(&mut self, slot: usize, now: &Now, node: &mut Node, stamp: u32) -> bool {
        let options = Options { quorum: Some(Quorum::Count(1)), timeout: None };
        let blocked = self.queues.request(slot);
        let to = ReplyTo {
            is_timed: blocked.is_timed,
            is_no_touch: blocked.is_no_touch,
            ..reply_to(slot, stamp, false)
        };
        let context = ReadContext { to, after: LogIndex(0), hash: None, options };
        let (read, mut scratch) = (Read::Call(blocked.call()), Vec::new());
        let began = blocked.is_timed.then(|| node.begin_read()).flatten();
        match node.read(now, &context, &read, &mut scratch) {
            Ok(ReadOutcome::Ready(Response::Reply { reply, .. }, _)) => {
                let end = End::Reply(reply.to_vec().into());
                if let Some(began) = began {
                    // The slot may have another waiter when the duration is reported.
                    let sender = ReplyTo::new(blocked.connection, blocked.tag);
                    node.end_read(&read, sender, began);
                }
                self.queues.finish(slot, end);
            }
            Ok(ReadOutcome::Ready(..)) => unreachable!("a call returns a reply"),
            Ok(ReadOutcome::Waiting { .. }) => {
                self.queues.begin(slot, State::Running { is_speculative: false });
            }
            Ok(ReadOutcome::Later) => return false,
            Err(refusal) => self.queues.finish(slot, End::Refused(refusal)),
        }
        true
    }

    /// Submits a waiter's command out of turn, or refuses it if the log has no capacity.
    fn submit_now(&mut self, slot: usize, now: &Now, node: &mut Node, stamp: u32) {
        if !self.submit(slot, State::Running { is_speculative: false }, now, node, stamp) {
            let delay = node.replicated().delays().current(now.monotonic);
            self.queues.finish(slot, End::Refused(delay.map_or(Refusal::Busy, Refusal::Delayed)));
        }
    }

    /// Starts the last step of a waiter that has timed out.
    fn time_out(&mut self, slot: usize, now: &Now, node: &mut Node, stamp: u32) {
        let blocked = self.queues.request(slot);
        let has_supply =
            |it: &source::Source| !it.is_cold_since(blocked.empty_at, node) && it.supply(node) > 0;
        if blocked.session.is_some() || self.queues.sources(slot).any(has_supply) {
            return self.submit_now(slot, now, node, stamp);
        }
        if blocked.is_read || blocked.is_confirmed {
            return self.queues.finish(slot, End::Timeout);
        }
        let options = Options { quorum: blocked.read_quorum, ..blocked.options };
        let context = ReadContext {
            to: reply_to(slot, stamp, blocked.forwards),
            after: LogIndex(0),
            hash: None,
            options,
        };
        if node.is_full_of_reads(context.after) {
            return self.queues.finish(slot, End::Refused(Refusal::Busy));
        }
        match node.read(now, &context, &barrier_read(), &mut Vec::new()) {
            Ok(ReadOutcome::Ready(..)) => self.queues.finish(slot, End::Timeout),
            Ok(ReadOutcome::Waiting { .. }) => self.queues.begin(slot, State::Confirming),
            Ok(ReadOutcome::Later) | Err(_) => self.queues.finish(slot, End::NotLeader),
        }
    }

    /// Records that the state of a slot has changed.
    pub fn note_changed_slots(&mut self) {
        self.have_slots_changed |= !self.is_empty();
    }

    /// Redirects the waiters of other groups' slots, and checks the keys of the others: a slot may
    /// have left and returned, and keys arrive without events.
    fn redirect_all(&mut self, now: &Now, node: &mut Node, stamp: u32) {
        for slot in self.queues.slots() {
            self.redirect(slot, now, node, stamp);
        }
        self.queues.note_unknown_changes();
    }

    /// Ends a wait if another group has one of its keys, and returns whether one has.
    fn redirect(&mut self, slot: usize, now: &Now, node: &mut Node, stamp: u32) -> bool {
        let keys = self.queues.sources(slot).map(|source| &*source.key);
        let Some(foreign) = foreign_slot(node, keys) else { return false };
        if self.queues.request(slot).session.is_none() {
            self.queues.end(slot, End::Refused(Refusal::Moved { slot: foreign }));
        } else if self.queues.state(slot) == State::Waiting {
            self.submit_now(slot, now, node, stamp);
        }
        true
    }

    /// Returns the first invariant that does not hold between two turns.
    pub(crate) fn check_invariants(&self, node: &Node) -> Result<(), &'static str> {
        if !self.queues.is_consistent() {
            return Err("a waiter is in the queues of its keys, and in no others");
        }
        let has_seen_all = node.replicated().is_readable() && !self.have_slots_changed;
        if has_seen_all && self.queues.has_missed_element(|source| source.supply(node)) {
            return Err("a waiter whose key has an element is woken");
        }
        Ok(())
    }
}

/// Whether the core cannot run commands for a short while, during which waiters do not advance.
fn is_suspended(node: &Node) -> bool {
    node.replicated().is_loading()
        || node.raft().is_transferring()
        || node.is_forwarding_full()
        || node.awaits_user_change()
        || is_fenced(node)
}

fn reply_to(slot: usize, stamp: u32, forwards: bool) -> ReplyTo {
    let tag = u32::try_from(slot).expect("the memory of waiters is bounded");
    ReplyTo { stamp, forwards, ..Origin::Waiters.reply_to(tag) }
}
