//! The I/O-free part of a pipeline: routing, retries and outcome tracking.
//!
//! There are no sockets and no clock; `now` is an argument. The I/O layer sends everything that
//! [`Plan::next_sending`] yields, and reports replies ([`heard`](Plan::heard)), connection
//! failures ([`lost`](Plan::lost)) and the passing of time ([`expire`](Plan::expire)).
//!
//! The rules are those of a [`RetryState`](crate::route::RetryState), with state per server
//! instead of per request:
//!
//! - **The stream** is the requests for the leader, in queue order: writes, and reads with
//!   [`ReadFrom::Leader`]. It goes to one server at a time. If that server fails or is not the
//!   leader, the stream stops and its in-flight requests return to their queue positions. Once none
//!   is in flight, it resumes from the oldest request, at the server that a [`Search`] finds. That
//!   server gets one request at a time until it has answered one. Retried writes therefore keep
//!   their order, and all share one search for the leader.
//! - Other reads are routed individually by the [`Router`], which backs off from a server that
//!   rejected or lost one.
//! - Each write keeps its sequence number and a flag for an unknown outcome. A lost connection,
//!   QUORUM_TIMEOUT, LEADER_CHANGED or a timeout in flight sets the flag, and nothing clears it.
//!   Such a write is retried if it has a sequence number, and fails otherwise.
//! - SESSION_EXPIRED fails a write whose outcome is unknown. Any other write is renumbered in a new
//!   session.
//! - In a sharded store, each group has its own stream and session, and `MOVED` passes a request
//!   to the new owner of its key.

mod answers;
mod groups;
mod lane;
mod slots;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use kvorum_protocol::binary::RequestHead;
use kvorum_protocol::{Command, LogIndex, Op, Quorum, Request};

use crate::read_from::ReadFrom;
use crate::route::{End, Found, NodeIndex, Numbered, Router, Search, Target, Tried};
use groups::{Group, Routing};
use lane::{Entry, Lane, Silence};
use slots::{Answer, SlotIndex, Slots, State};

pub(crate) use groups::GroupIndex;
pub use slots::Asked;

/// Identifies a request in its pipeline. Tickets are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Ticket {
    serial: u64,
    slot: SlotIndex,
}

/// The result of a request. It borrows from the pipeline until the next call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome<'a> {
    /// The value is stored.
    Set {
        /// The index of the entry.
        version: LogIndex,
    },
    /// The key was deleted, or did not exist.
    Deleted {
        /// The index of the entry.
        version: LogIndex,
        /// How many keys there were: 0 or 1.
        count: u32,
    },
    /// The value of the key.
    Value {
        /// The index of the entry that last changed the key.
        version: LogIndex,
        /// The value.
        value: &'a [u8],
    },
    /// There is no such key.
    Absent,
}

/// A reply did not match its request, so the connection is unusable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Confused;

/// The result of writing to a server's socket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Taken {
    /// The number of bytes written.
    pub bytes: usize,
    /// The send buffer was full before this write, so the server has read data since.
    pub was_full: bool,
}

/// The options of a plan.
#[derive(Clone, Copy, Debug)]
pub struct Terms {
    /// The timeout of a request, counted from the first turn that may send it.
    pub timeout: Duration,
    /// Where reads go.
    pub read_from: ReadFrom,
    /// W of all writes.
    pub write_quorum: Option<Quorum>,
    /// R of all reads.
    pub read_quorum: Option<Quorum>,
    /// The window of the session that numbers the writes; `None`: no session.
    pub window: Option<u32>,
}

/// A request to send, with its destination.
pub type Sending<'a> = (NodeIndex, RequestHead, Request<'a>);

/// The requests and routing state of a pipeline.
#[derive(Debug)]
pub struct Plan {
    terms: Terms,
    slots: Slots,
    /// Queued since the last turn: without a deadline.
    fresh: Vec<SlotIndex>,
    /// The selected group.
    group: Group,
    routing: Routing,
}

/// The ordered requests for the leader.
#[derive(Debug, Default)]
struct Stream {
    waiting: Waiting,
    /// The destination; `None` until a server is found.
    node: Option<NodeIndex>,
    trust: Trust,
    in_flight: usize,
    search: Search,
    /// The end of the backoff after an unsuccessful search.
    waits_until: Option<Instant>,
    is_opening_session: bool,
}

/// How far the stream's server has been verified.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Trust {
    /// Unverified. It gets one request, so that a follower or a dead server is not sent thousands.
    #[default]
    None,
    /// It has answered a read, which a follower can do too.
    Answers,
    /// It is the leader.
    Leads,
}

impl Plan {
    /// A plan without requests.
    #[must_use]
    pub fn new(terms: Terms, router: Router) -> Plan {
        Plan {
            terms,
            slots: Slots::new(),
            fresh: Vec::new(),
            group: Group::new(&terms, router, LogIndex(u64::MAX)),
            routing: Routing::default(),
        }
    }

    /// Returns the routing state.
    #[must_use]
    pub fn router(&self) -> &Router {
        &self.group.router
    }

    /// How many requests have no answer yet.
    #[must_use]
    pub fn under_way(&self) -> usize {
        self.slots.under_way()
    }

    /// Returns the key and value bytes of the unanswered requests.
    #[must_use]
    pub fn bytes_under_way(&self) -> usize {
        self.slots.bytes_under_way()
    }

    /// How many answers wait to be taken.
    #[must_use]
    pub fn ready(&self) -> usize {
        self.slots.ready()
    }

    /// How many requests were queued since the last turn.
    #[must_use]
    pub fn fresh(&self) -> usize {
        self.fresh.len()
    }

    /// Whether a request to this server has no answer yet.
    #[cfg(test)]
    fn is_asking(&self, node: NodeIndex) -> bool {
        self.group.lanes.get(node.0).is_some_and(Lane::is_asking)
    }

    // Called by the application

    /// Queues a request.
    #[inline]
    pub fn add(&mut self, asked: Asked, key: &[u8], value: &[u8], min_version: LogIndex) -> Ticket {
        let slot = self.slots.add(asked, key, value, min_version);
        self.fresh.push(slot);
        Ticket { serial: self.slots.get(slot).serial, slot }
    }

    /// Returns the ticket of the earliest reply that has not been taken.
    #[inline]
    #[must_use]
    pub fn first_ready(&self) -> Option<Ticket> {
        let slot = self.slots.first_ready()?;
        Some(Ticket { serial: self.slots.get(slot).serial, slot })
    }

    /// Whether the answer to this request can be taken.
    ///
    /// # Panics
    /// When it was taken.
    #[inline]
    #[must_use]
    pub fn is_ready(&self, ticket: Ticket) -> bool {
        let slot = self.slots.get(ticket.slot);
        let is_taken = slot.serial != ticket.serial || slot.state == State::Free;
        assert!(!is_taken, "a reply can be taken only once");
        matches!(slot.state, State::Ready(_))
    }

    /// Takes an answer that is ready; it lasts until [`release`](Plan::release).
    #[inline]
    pub fn take(&mut self, ticket: Ticket) {
        self.slots.take(ticket.slot);
    }

    /// Returns the result of a request whose reply was taken.
    ///
    /// # Panics
    /// If the reply is not ready.
    #[inline]
    pub fn outcome(&self, ticket: Ticket) -> Result<Outcome<'_>, End> {
        let slot = self.slots.get(ticket.slot);
        let State::Ready(result) = slot.state else { panic!("the reply has not arrived") };
        result.map(|answer| match answer {
            Answer::Set { version } => Outcome::Set { version },
            Answer::Deleted { version, count } => Outcome::Deleted { version, count },
            Answer::Value { version } => Outcome::Value { version, value: slot.value() },
            Answer::Absent => Outcome::Absent,
        })
    }

    /// Returns whether a write was refused because an import follows a Redis.
    pub(super) fn is_read_only(&self, ticket: Ticket) -> bool {
        self.slots.get(ticket.slot).is_read_only
    }

    /// Frees the slot of a reply that was taken.
    #[inline]
    pub fn release(&mut self, ticket: Ticket) {
        self.slots.release(ticket.slot);
    }

    // Called by the I/O layer

    /// Returns the next request and its destination; `None` if nothing more can be sent now.
    #[inline]
    pub fn next_sending(&mut self, now: Instant) -> Option<Sending<'_>> {
        if self.group.stream.search.has_backed_off() {
            self.skip_expiring(now);
        }
        if let Some(slot) = self.group.stream.waiting.first()
            && let Some(node) = self.stream_node(now)
        {
            match self.number(slot) {
                Numbered::As(_) => {
                    self.group.stream.waiting.remove_first();
                    self.group.stream.in_flight += 1;
                    return Some(self.send(node, slot, now));
                }
                Numbered::NoSession if !self.group.stream.is_opening_session => {
                    self.group.stream.is_opening_session = true;
                    self.group.stream.in_flight += 1;
                    return Some(self.open_session(node, now));
                }
                Numbered::NoSession | Numbered::Full => {}
            }
        }
        let slot = self.group.reads.first()?;
        let node = self.group.router.for_read(self.terms.read_from, &Tried::NONE, now)?;
        self.group.reads.remove_first();
        Some(self.send(node, slot, now))
    }

    /// Returns the next internal request: a PING for a silent server that owes a reply, or MEMBERS
    /// when the member list needs a refresh.
    pub fn next_inquiry(&mut self, now: Instant) -> Option<Sending<'static>> {
        for node in (0..self.group.lanes.len()).map(NodeIndex) {
            let lane = &mut self.group.lanes[node.0];
            let entry = if lane.silence(now) == Some(Silence::Long) {
                lane.pinged(now);
                Entry::Ping
            } else if lane.is_asking() && self.group.router.asks_members(node, now) {
                Entry::Members
            } else {
                continue;
            };
            let head = RequestHead { id: lane.push(entry, now), ..RequestHead::default() };
            self.group.router.sent(node);
            let is_ping = entry == Entry::Ping;
            return Some((node, head, if is_ping { Request::Ping } else { Request::Members }));
        }
        None
    }

    /// Returns a server whose PING timed out. The caller must close its connection and call
    /// [`lost`](Plan::lost).
    #[must_use]
    pub fn silent(&self, now: Instant) -> Option<NodeIndex> {
        let is_silent = |lane: &Lane| lane.silence(now) == Some(Silence::TooLong);
        self.group.lanes.iter().position(is_silent).map(NodeIndex)
    }

    /// Returns the time of the next timer.
    #[must_use]
    pub fn wakes_at(&self, now: Instant) -> Option<Instant> {
        let oldest = self.slots.oldest_under_way().and_then(|slot| self.slots.get(slot).deadline);
        let search =
            self.group.stream.waits_until.filter(|_| !self.group.stream.waiting.is_empty());
        let rest =
            if self.group.reads.is_empty() { None } else { self.group.router.rested_at(now) };
        let silences = self.group.lanes.iter().filter_map(|lane| match lane.silence(now)? {
            Silence::Short(until) => Some(until),
            Silence::Long | Silence::TooLong => Some(now),
        });
        [oldest, search, rest, self.routing.resumes_at].into_iter().flatten().chain(silences).min()
    }

    // Sending

    /// Returns the stream's server, if a request may be sent to it now.
    fn stream_node(&mut self, now: Instant) -> Option<NodeIndex> {
        let Stream { node, trust, in_flight, search, waits_until, .. } = &mut self.group.stream;
        if node.is_none() && *in_flight == 0 {
            *trust = Trust::None;
            match search.next(&mut self.group.router, Target::Leader, now) {
                Found::Node(found) => {
                    *node = Some(found);
                    *waits_until = None;
                }
                Found::Wait(until) => *waits_until = Some(until),
            }
        }
        node.filter(|_| *trust > Trust::None || *in_flight == 0)
    }

    /// Assigns a sequence number to a write. Returns a dummy for requests that need none.
    #[inline]
    fn number(&mut self, slot: SlotIndex) -> Numbered {
        const NONE: Numbered =
            Numbered::As(kvorum_protocol::SessionSequence { session: 0, sequence: 0 });
        let slot = self.slots.get_mut(slot);
        if !slot.is_write() || self.terms.window.is_none() || slot.number.is_some() {
            return NONE;
        }
        let numbered = self.group.sequences.number();
        if let Numbered::As(number) = numbered {
            slot.number = Some(number);
        }
        numbered
    }

    #[inline]
    fn send(&mut self, node: NodeIndex, slot: SlotIndex, now: Instant) -> Sending<'_> {
        let id = self.lane(node).push(Entry::Request(slot), now);
        self.group.router.sent(node);
        let it = self.slots.get_mut(slot);
        it.state = State::Sent(node, id);
        let level = if it.is_write() { self.terms.write_quorum } else { self.terms.read_quorum };
        let left = it.deadline.map_or(Duration::ZERO, |at| at.saturating_duration_since(now));
        let mut head = RequestHead { level, timeout_ms: server_timeout_ms(left), ..it.head(id) };
        if head.min_version > self.group.reached {
            head.min_version = self.group.reached;
            head.level = Some(Quorum::Majority);
        }
        (node, head, it.request())
    }

    fn open_session(&mut self, node: NodeIndex, now: Instant) -> Sending<'static> {
        let id = self.lane(node).push(Entry::OpenSession, now);
        self.group.router.sent(node);
        let window = self.terms.window.expect("a session requires a window");
        let timeout_ms = server_timeout_ms(self.terms.timeout);
        let head = RequestHead { id, timeout_ms, ..RequestHead::default() };
        (node, head, Request::Write(Command::new(Op::OpenSession { window })))
    }

    #[inline]
    fn lane(&mut self, node: NodeIndex) -> &mut Lane {
        if node.0 >= self.group.lanes.len() {
            self.group.lanes.resize_with(node.0 + 1, Lane::new);
        }
        &mut self.group.lanes[node.0]
    }

    // The stream

    #[inline]
    fn is_streamed(&self, slot: SlotIndex) -> bool {
        self.terms.read_from == ReadFrom::Leader || self.slots.get(slot).is_write()
    }

    fn leaves_stream(&mut self, slot: SlotIndex) {
        if self.is_streamed(slot) {
            self.group.stream.in_flight -= 1;
        }
    }

    /// Raises the trust in the stream's server to `shown`.
    #[inline]
    fn trust(&mut self, node: NodeIndex, shown: Trust) {
        if self.group.stream.node != Some(node) {
            return;
        }
        self.group.stream.trust = self.group.stream.trust.max(shown);
        self.group.stream.search.succeeded();
        if shown == Trust::Leads {
            self.group.router.leads(node);
        }
    }

    fn stop_stream(&mut self, node: NodeIndex) {
        if self.group.stream.node == Some(node) {
            self.group.stream.node = None;
        }
    }
}

/// Returns the server-side timeout: slightly less than `left`, so that the server's error arrives
/// in time.
#[inline]
fn server_timeout_ms(left: Duration) -> u16 {
    let ms = left.as_secs() * 1000 + u64::from(left.subsec_millis());
    u16::try_from(ms * 9 / 10).unwrap_or(u16::MAX).max(1)
}

/// Unsent requests, kept in queue order even if they are requeued out of order.
///
/// Functions that search take a closure that returns a slot's serial number.
#[derive(Debug, Default)]
struct Waiting {
    slots: VecDeque<SlotIndex>,
}

impl Waiting {
    #[inline]
    fn first(&self) -> Option<SlotIndex> {
        self.slots.front().copied()
    }

    fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    #[inline]
    fn remove_first(&mut self) {
        self.slots.pop_front();
    }

    /// Appends the newest request.
    #[inline]
    fn push_newest(&mut self, slot: SlotIndex) {
        self.slots.push_back(slot);
    }

    /// Requeues a request at its original position. Cheap near either end.
    fn put_back(&mut self, slot: SlotIndex, serial: impl Fn(SlotIndex) -> u64) {
        let own = serial(slot);
        let at = self.slots.partition_point(|other| serial(*other) < own);
        self.slots.insert(at, slot);
    }

    /// Removes a request that will not be sent.
    fn remove(&mut self, slot: SlotIndex, serial: impl Fn(SlotIndex) -> u64) {
        let own = serial(slot);
        let at = self.slots.partition_point(|other| serial(*other) < own);
        let removed = self.slots.remove(at);
        assert_eq!(removed, Some(slot), "the slot is queued at its position");
    }

    /// Removes and returns all matching requests, oldest first.
    fn extract(&mut self, is_such: impl Fn(SlotIndex) -> bool) -> Vec<SlotIndex> {
        let (such, others) = self.slots.drain(..).partition(|slot| is_such(*slot));
        self.slots = others;
        Vec::from(such)
    }
}

#[cfg(test)]
mod tests;
