//! Pipelining: thousands of requests in flight from one thread.
//!
//! ```no_run
//! # use kvorum_client::{Client, Options, Outcome, PipelineOptions};
//! # fn main() -> Result<(), kvorum_client::Error> {
//! let client = Client::connect(["127.0.0.1:6381", "127.0.0.1:6382"], Options::default())?;
//! let mut pipeline = client.pipeline(PipelineOptions::default())?;
//! for n in 0..100_000_u32 {
//!     pipeline.set(format!("user:{n}").as_bytes(), b"Ada")?;
//!     while let Some((ticket, result)) = pipeline.try_next() {
//!         println!("{ticket:?}: {:?}", result?);
//!     }
//! }
//! let ticket = pipeline.get(b"user:7")?;
//! assert!(matches!(pipeline.wait(ticket)?, Outcome::Value { value: b"Ada", .. }));
//! while let Some((ticket, result)) = pipeline.next() {
//!     println!("{ticket:?}: {:?}", result?);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! All work happens on the calling thread. `set`, `get` and `delete` queue a request and return a
//! [`Ticket`]. Requests are sent in batches, when enough are queued or when the caller asks for a
//! reply. Replies are taken in arrival order ([`next`](Pipeline::next)) or by ticket
//! ([`wait`](Pipeline::wait)), and borrow from the pipeline. In the steady state, a request
//! allocates nothing.
//!
//! # Guarantees
//! Each request has the guarantees of a single [`Client`](crate::Client) call:
//!
//! - Writes go to the leader, and reads follow [`Options::read_from`]. If a server fails, the
//!   request is retried on another until its deadline. Its timeout starts when it can first be
//!   sent, not when it is queued.
//! - Writes are numbered in the pipeline's own session ([`Options::exactly_once`]), so a retried
//!   write is applied once. Without a session, a write whose reply is lost fails with
//!   [`OutcomeUnknown`](crate::ErrorKind::OutcomeUnknown).
//! - Concurrent requests have no guaranteed order; to order two, wait for the first. In practice,
//!   writes and leader reads are applied in queue order, even across a leader change, unless a
//!   server rejects one and accepts the next. In a sharded store, this holds for the requests of
//!   each slot, also while it moves.
//!
//! The internal module `plan` describes the retry rules.
//!
//! # Caveats
//! - A request is in flight until it is answered, and its reply is buffered until it is taken.
//!   Replies that are never taken accumulate in memory.
//! - A pipeline sends and receives only while it is called. A server pauses a client that does not
//!   read, and may close the connection if too much is unread.
//! - After a redirect to another group, any call may block briefly to fetch the map.

mod groups;
mod link;
mod plan;

use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_protocol::command::{check_key, check_value};
use kvorum_protocol::limits::SESSION_WINDOW_MAX;
use kvorum_protocol::resp::IMPORTING;
use kvorum_protocol::{DecodeError, ErrorCode, Limits, LogIndex};
use mio::{Events, Poll, Token};

use super::check::{check_read_quorum, check_write_quorum};
use super::cluster::Cluster;
use super::error::Error;
use super::failure::Failure;
use super::options::{CallOptions, Options};
use super::route::{End, NODES_MAX, NodeIndex, Router};
use groups::{Group, Routes};
use link::{Link, no_server};
use plan::{Asked, GroupIndex, Plan, Terms};

pub use plan::{Outcome, Ticket};

/// The limit on key and value bytes in flight. A single request may exceed it.
const BYTES_IN_FLIGHT_MAX: usize = 64 << 20;

/// The queue is flushed at this many requests. Large batches benefit from group commit.
const QUEUED_MAX: usize = 1024;

/// A request with a value of this size is sent immediately.
const LARGE_VALUE_BYTES: usize = 64 << 10;

const EVENTS_PER_POLL: usize = 64;

/// A stream of requests with many in flight; see the [module](self).
#[derive(Debug)]
pub struct Pipeline {
    plan: Plan,
    /// Indexed by [`GroupIndex`].
    groups: Vec<Group>,
    routes: Routes,
    poll: Poll,
    events: Events,
    in_flight_max: usize,
    min_version: LogIndex,
    /// The reply that the caller borrows until the next call.
    lent: Option<Ticket>,
    /// The last failure of a connection.
    failure: Option<Failure>,
}

impl Pipeline {
    /// Creates a pipeline from seed servers. It connects when it first sends.
    ///
    /// # Errors
    /// The options are invalid, the TLS files are unusable, or the event poller cannot be created.
    pub fn connect<'a>(
        servers: impl IntoIterator<Item = &'a str>,
        client: &Options,
        options: PipelineOptions,
    ) -> Result<Pipeline, Error> {
        let router = Router::new(servers, rand::random());
        Pipeline::of(&Arc::new(Cluster::new(router, client.clone())?), options)
    }

    /// Creates a pipeline from a client's routing state, bound to that client's cluster.
    pub(super) fn of(cluster: &Arc<Cluster>, options: PipelineOptions) -> Result<Pipeline, Error> {
        let mut plan = Plan::new(options.terms(&cluster.options)?, cluster.fork_router());
        if cluster.routes {
            plan.follow_moves();
        }
        Ok(Pipeline {
            plan,
            groups: vec![Group { cluster: Arc::clone(cluster), links: Vec::new() }],
            routes: Routes::default(),
            poll: Poll::new().map_err(no_server)?,
            events: Events::with_capacity(EVENTS_PER_POLL),
            in_flight_max: options.in_flight_max.max(1),
            min_version: options.call.min_version,
            lent: None,
            failure: None,
        })
    }

    /// Queues a write: stores `value` under `key`. Waits while too much is in flight.
    ///
    /// # Errors
    /// A key or value that no server accepts. Nothing is queued then.
    #[inline]
    pub fn set(&mut self, key: &[u8], value: &[u8]) -> Result<Ticket, Error> {
        self.queue(Asked::Set, key, value, LogIndex(0))
    }

    /// Queues a write: removes `key`. Waits while too much is in flight.
    ///
    /// # Errors
    /// A key that no server accepts. Nothing is queued then.
    #[inline]
    pub fn delete(&mut self, key: &[u8]) -> Result<Ticket, Error> {
        self.queue(Asked::Delete, key, &[], LogIndex(0))
    }

    /// Queues a read of `key`. Waits while too much is in flight.
    ///
    /// # Errors
    /// A key that no server accepts. Nothing is queued then.
    #[inline]
    pub fn get(&mut self, key: &[u8]) -> Result<Ticket, Error> {
        self.queue(Asked::Get, key, &[], self.min_version)
    }

    /// Queues a read of `key` that reflects at least this log index, on any server. Pass the
    /// version of your last write to read your own writes on any replica.
    ///
    /// # Errors
    /// The key is invalid. Nothing is queued then.
    pub fn get_at_least(&mut self, key: &[u8], min_version: LogIndex) -> Result<Ticket, Error> {
        self.queue(Asked::Get, key, &[], min_version.max(self.min_version))
    }

    #[inline]
    fn queue(
        &mut self,
        asked: Asked,
        key: &[u8],
        value: &[u8],
        min_version: LogIndex,
    ) -> Result<Ticket, Error> {
        check(key, value)?;
        self.release();
        while self.is_full(key.len() + value.len()) {
            self.turn(Wait::ForAnswers);
        }
        let ticket = self.plan.add(asked, key, value, min_version);
        if self.plan.fresh() >= QUEUED_MAX || value.len() >= LARGE_VALUE_BYTES {
            self.send(Instant::now());
        }
        Ok(ticket)
    }

    fn is_full(&self, bytes: usize) -> bool {
        let under_way = self.plan.under_way();
        under_way >= self.in_flight_max
            || (under_way > 0 && self.plan.bytes_under_way() + bytes > BYTES_IN_FLIGHT_MAX)
    }

    /// How many requests are queued or in flight.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.plan.under_way()
    }

    /// Returns the number of replies that are ready to be taken.
    #[must_use]
    pub fn ready(&self) -> usize {
        self.plan.ready()
    }

    /// Sends as many queued requests as possible without blocking.
    pub fn flush(&mut self) {
        self.send(Instant::now());
    }

    /// Waits for the next reply, in arrival order. Returns `None` if no reply is ready and nothing
    /// is in flight.
    #[inline]
    #[expect(clippy::should_implement_trait, reason = "the items borrow from the pipeline")]
    pub fn next(&mut self) -> Option<(Ticket, Result<Outcome<'_>, Error>)> {
        self.release();
        loop {
            if let Some(ticket) = self.plan.first_ready() {
                return Some((ticket, self.lend(ticket)));
            }
            if self.plan.under_way() == 0 {
                return None;
            }
            self.turn(Wait::ForAnswers);
        }
    }

    /// Returns the next reply without blocking. If none is ready, sends the queued requests.
    #[inline]
    pub fn try_next(&mut self) -> Option<(Ticket, Result<Outcome<'_>, Error>)> {
        self.release();
        if self.plan.first_ready().is_none() && self.plan.under_way() > 0 {
            self.turn(Wait::No);
        }
        let ticket = self.plan.first_ready()?;
        Some((ticket, self.lend(ticket)))
    }

    /// Waits for the reply to one request, buffering other replies that arrive meanwhile.
    ///
    /// # Errors
    /// The request failed. The error's kind states whether it took effect.
    ///
    /// # Panics
    /// If the reply was already taken.
    pub fn wait(&mut self, ticket: Ticket) -> Result<Outcome<'_>, Error> {
        self.release();
        while !self.plan.is_ready(ticket) {
            self.turn(Wait::ForAnswers);
        }
        self.lend(ticket)
    }

    #[inline]
    fn lend(&mut self, ticket: Ticket) -> Result<Outcome<'_>, Error> {
        self.plan.take(ticket);
        self.lent = Some(ticket);
        let fail = |end| failed(end, self.failure.as_ref(), self.plan.is_read_only(ticket));
        self.plan.outcome(ticket).map_err(fail)
    }

    #[inline]
    fn release(&mut self) {
        if let Some(ticket) = self.lent.take() {
            self.plan.release(ticket);
        }
    }

    /// Runs one iteration of the event loop: sends, polls, receives and expires requests.
    fn turn(&mut self, wait: Wait) {
        let before = Instant::now();
        let is_calm = self.send(before);
        let timeout = match wait {
            Wait::ForAnswers if is_calm => {
                self.wakes_at(before).map(|at| at.saturating_duration_since(before))
            }
            Wait::ForAnswers | Wait::No => Some(Duration::ZERO),
        };
        match self.poll.poll(&mut self.events, timeout) {
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => self.events.clear(),
            polled => polled.expect("polling open sockets cannot fail"),
        }
        let now = Instant::now();
        let events = std::mem::replace(&mut self.events, Events::with_capacity(0));
        for event in &events {
            let (group, node) = server_of(event.token());
            self.plan.select(group);
            if event.is_writable() {
                match self.link(group, node).writable() {
                    Ok(taken) => self.plan.taken(node, taken, now),
                    Err(failure) => {
                        self.lose(group, node, failure, now);
                        continue;
                    }
                }
            }
            let is_closed = event.is_read_closed();
            let has_more = event.is_readable() || is_closed || event.is_error();
            if has_more && let Err(failure) = self.receive(group, node, is_closed, now) {
                self.lose(group, node, failure, now);
            }
        }
        self.events = events;
        self.plan.expire(now);
        for group in self.indexes() {
            self.plan.select(group);
            while let Some(node) = self.plan.silent(now) {
                self.lose(group, node, Failure::Silent, now);
            }
            while let Some((node, head, request)) = self.plan.next_inquiry(now) {
                self.link(group, node).append(&head, &request);
            }
        }
    }

    fn indexes(&self) -> impl Iterator<Item = GroupIndex> + use<> {
        (0..=GroupIndex::MAX).take(self.groups.len())
    }

    fn link(&mut self, group: GroupIndex, node: NodeIndex) -> &mut Link {
        &mut self.groups[usize::from(group)].links[node.0]
    }

    /// Returns the time of the next timer of any group.
    fn wakes_at(&mut self, now: Instant) -> Option<Instant> {
        let timers = self.indexes().filter_map(|group| {
            self.plan.select(group);
            self.plan.wakes_at(now)
        });
        let links = self.groups.iter().flat_map(|group| &group.links);
        links.filter_map(Link::wakes_at).chain(timers).min()
    }

    /// Sends as much as possible. Returns false if a connection failed.
    fn send(&mut self, now: Instant) -> bool {
        self.update_routes(now);
        self.plan.begin_turn(now);
        let mut is_calm = true;
        for group in self.indexes() {
            is_calm &= self.send_to(group, now);
        }
        is_calm
    }

    fn send_to(&mut self, group: GroupIndex, now: Instant) -> bool {
        self.plan.select(group);
        let Group { cluster, links } = &mut self.groups[usize::from(group)];
        while let Some((node, head, request)) = self.plan.next_sending(now) {
            if node.0 >= links.len() {
                links.resize_with(node.0 + 1, || Link::new(&cluster.home));
            }
            let bytes = links[node.0].append(&head, &request);
            self.plan.queued(node, head.id, bytes);
        }
        let mut is_calm = true;
        for node in (0..links.len()).map(NodeIndex) {
            let link = &mut self.groups[usize::from(group)].links[node.0];
            let address = self.plan.router().address(node);
            match link.flush(address, self.poll.registry(), token(group, node), now) {
                Ok(taken) => {
                    self.plan.taken(node, taken, now);
                    if link.is_full() {
                        self.plan.blocked(node);
                    }
                }
                Err(failure) => {
                    self.lose(group, node, failure, now);
                    is_calm = false;
                }
            }
        }
        is_calm
    }

    /// Receives and processes the replies of a server of the selected group.
    fn receive(
        &mut self,
        group: GroupIndex,
        node: NodeIndex,
        is_closed: bool,
        now: Instant,
    ) -> Result<(), Failure> {
        let link = &mut self.groups[usize::from(group)].links[node.0];
        loop {
            let received = link.receive(is_closed);
            self.plan.is_there(node, now);
            let address = self.plan.router().address(node);
            if let Some(line) = link.introduction(address)? {
                self.plan.introduced(node, &line, now);
            }
            while let Some(answer) = link.next_answer()? {
                self.plan
                    .heard(node, answer.id, &answer.response, now)
                    .map_err(|_| Failure::Unasked)?;
            }
            if !received? {
                return Ok(());
            }
        }
    }

    /// Closes a failed connection of the selected group, and retries or fails its requests.
    #[cold]
    fn lose(&mut self, group: GroupIndex, node: NodeIndex, failure: Failure, now: Instant) {
        self.routes.unreachable = Some(group);
        let link = self.link(group, node);
        let was_sent = link.may_have_arrived();
        link.close();
        if matches!(failure, Failure::Refused { code: Some(ErrorCode::TooLarge), .. }) {
            self.plan.called_too_long(node);
        }
        self.plan.lost(node, was_sent, now);
        if failure.is_lasting() {
            self.plan.met_stranger(node);
        }
        self.failure = Some(match self.failure.take() {
            Some(before) => before.or(failure),
            None => failure,
        });
    }
}

fn token(group: GroupIndex, node: NodeIndex) -> Token {
    Token(usize::from(group) * NODES_MAX + node.0)
}

fn server_of(Token(token): Token) -> (GroupIndex, NodeIndex) {
    let group = GroupIndex::try_from(token / NODES_MAX).expect("the token is of a group");
    (group, NodeIndex(token % NODES_MAX))
}

/// Whether `turn` blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wait {
    No,
    ForAnswers,
}

#[inline]
fn check(key: &[u8], value: &[u8]) -> Result<(), DecodeError> {
    check_key(key, &Limits::MAX).and(check_value(value, &Limits::MAX))
}

#[cold]
fn failed(end: End, failure: Option<&Failure>, is_read_only: bool) -> Error {
    let error = Error::of(end, failure.cloned());
    if is_read_only { error.with_message(IMPORTING.into()) } else { error }
}

/// Options for a [`Pipeline`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PipelineOptions {
    /// The maximum number of unanswered requests, at least 1. Queueing blocks at the limit. Writes
    /// are also limited by the maximum session window, 8192. Default: 1024.
    pub in_flight_max: usize,
    /// Options for all requests. A field that is `None` is inherited from the client.
    pub call: CallOptions,
}

impl Default for PipelineOptions {
    fn default() -> PipelineOptions {
        PipelineOptions { in_flight_max: 1024, call: CallOptions::default() }
    }
}

impl PipelineOptions {
    /// Merges these options with the client's and validates them.
    fn terms(&self, client: &Options) -> Result<Terms, DecodeError> {
        let window = u32::try_from(self.in_flight_max).unwrap_or(u32::MAX);
        let terms = Terms {
            timeout: self.call.timeout_with(client),
            read_from: self.call.read_from.unwrap_or(client.read_from),
            write_quorum: self.call.write_quorum.or(client.write_quorum),
            read_quorum: self.call.read_quorum.or(client.read_quorum),
            window: client.exactly_once.then_some(window.clamp(1, SESSION_WINDOW_MAX)),
        };
        check_read_quorum(terms.read_quorum)?;
        check_write_quorum(terms.write_quorum)?;
        Ok(terms)
    }
}
