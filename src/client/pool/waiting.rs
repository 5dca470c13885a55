//! The requests of one connection whose replies are outstanding or not yet collected.

use std::thread::{self, Thread};

use kvorum_protocol::binary::CONNECTION_ID;

use crate::failure::REQUEST_BYTES_SURE;
use crate::reply::Reply;

/// The maximum number of abandoned requests without a reply.
const ABANDONED_MAX: usize = 256;

/// The recipient of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wanted {
    /// The caller that sent the request.
    ByCaller,
    /// The next caller to return, because the reply concerns the whole client.
    ByNextCaller,
    /// None: the reply is discarded.
    Discard,
}

#[derive(Debug)]
struct Waiter {
    id: u32,
    /// The request's start and end offsets in the outgoing byte stream.
    bytes: (u64, u64),
    wanted: Wanted,
    reply: Option<Reply>,
    /// The caller's thread, while it is parked.
    sleeper: Option<Thread>,
}

/// The pending requests of a connection: at most one per thread, plus a few abandoned ones. With so
/// few, a linear search is cheaper than an index.
#[derive(Debug, Default)]
pub(super) struct Waiting {
    waiters: Vec<Waiter>,
    next_id: u32,
}

/// The outcome of a request whose connection broke.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ended {
    /// The whole request was written to the socket.
    pub may_have_arrived: bool,
    /// This is the only request that the server can have rejected as too large.
    pub is_too_long: bool,
}

impl Waiting {
    /// Registers a request and returns its id.
    pub(super) fn add(&mut self, wanted: Wanted) -> u32 {
        let id = self.next_id;
        // The reserved number is the last one.
        self.next_id = (self.next_id + 1) % CONNECTION_ID;
        self.waiters.push(Waiter { id, bytes: (0, 0), wanted, reply: None, sleeper: None });
        id
    }

    /// Records the stream offsets of the most recently added request.
    pub(super) fn set_offsets(&mut self, from: u64, to: u64) {
        self.waiters.last_mut().expect("a request was added").bytes = (from, to);
    }

    /// Delivers a reply. Returns its recipient and the thread to wake, if any, or `None` for an
    /// unsolicited reply.
    pub(super) fn deliver(&mut self, id: u32, reply: Reply) -> Option<(Delivered, Option<Thread>)> {
        let is_open = |waiter: &Waiter| waiter.id == id && waiter.reply.is_none();
        let at = self.waiters.iter().position(is_open)?;
        let waiter = &mut self.waiters[at];
        match waiter.wanted {
            Wanted::ByCaller => {
                waiter.reply = Some(reply);
                Some((Delivered::ToCaller, waiter.sleeper.take()))
            }
            Wanted::ByNextCaller => {
                self.waiters.swap_remove(at);
                Some((Delivered::ToNextCaller(reply), None))
            }
            Wanted::Discard => {
                self.waiters.swap_remove(at);
                Some((Delivered::Discarded, None))
            }
        }
    }

    /// Takes a caller's reply, if it has arrived, and removes the request.
    pub(super) fn take(&mut self, id: u32) -> Option<Reply> {
        let at = self.position(id);
        let reply = self.waiters[at].reply.take()?;
        self.waiters.swap_remove(at);
        Some(reply)
    }

    /// Abandons a request. Returns false if too many are abandoned.
    pub(super) fn abandon(&mut self, id: u32) -> bool {
        let at = self.position(id);
        self.waiters[at].wanted = Wanted::Discard;
        self.waiters[at].sleeper = None;
        let abandoned = self.waiters.iter().filter(|waiter| waiter.wanted == Wanted::Discard);
        abandoned.count() <= ABANDONED_MAX
    }

    /// Returns a request's outcome after the connection broke with `sent` bytes written.
    pub(super) fn end(&self, id: u32, sent: u64) -> Ended {
        let at = self.position(id);
        let is_long = |waiter: &Waiter| waiter.bytes.1 - waiter.bytes.0 > REQUEST_BYTES_SURE;
        let is_only_long = self.waiters.iter().filter(|waiter| is_long(waiter)).count() == 1;
        let waiter = &self.waiters[at];
        // Keep the entry, so that other callers see that there was another long request.
        Ended {
            may_have_arrived: waiter.bytes.1 <= sent,
            is_too_long: is_long(waiter) && is_only_long,
        }
    }

    /// Registers the calling thread before it parks.
    pub(super) fn sleeps(&mut self, id: u32) {
        let at = self.position(id);
        self.waiters[at].sleeper = Some(thread::current());
    }

    /// Returns a parked caller without a reply, to be woken.
    pub(super) fn successor(&mut self) -> Option<Thread> {
        let mut waiters = self.waiters.iter_mut().filter(|waiter| waiter.reply.is_none());
        waiters.find_map(|waiter| waiter.sleeper.take())
    }

    /// Returns all parked callers, to be woken.
    pub(super) fn everybody(&mut self) -> impl Iterator<Item = Thread> + use<'_> {
        self.waiters.iter_mut().filter_map(|waiter| waiter.sleeper.take())
    }

    /// Whether an answer is to come.
    pub(super) fn is_expecting(&self) -> bool {
        self.waiters.iter().any(|waiter| waiter.reply.is_none())
    }

    fn position(&self, id: u32) -> usize {
        let is_it = |waiter: &Waiter| waiter.id == id && waiter.wanted == Wanted::ByCaller;
        self.waiters.iter().position(is_it).expect("a caller takes its reply only once")
    }
}

/// The destination of a delivered reply.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Delivered {
    /// Stored for its caller.
    ToCaller,
    /// The reply to a piggybacked request.
    ToNextCaller(Reply),
    /// Discarded.
    Discarded,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn deliver(waiting: &mut Waiting, id: u32) -> Option<Delivered> {
        waiting.deliver(id, Reply::Ok).map(|(delivered, _)| delivered)
    }

    #[test]
    fn each_answer_goes_to_its_request_once() {
        let mut waiting = Waiting::default();
        let [first, second] = [Wanted::ByCaller; 2].map(|wanted| waiting.add(wanted));
        let ping = waiting.add(Wanted::Discard);
        assert!(waiting.is_expecting());
        let number = |n| Reply::Number(n);
        assert!(waiting.deliver(second, number(2)).is_some());
        assert!(waiting.deliver(second, number(2)).is_none(), "a second answer");
        assert!(waiting.deliver(99, number(2)).is_none(), "never asked");
        assert_eq!(waiting.take(first), None);
        assert_eq!(waiting.take(second), Some(number(2)));
        assert_eq!(deliver(&mut waiting, ping), Some(Delivered::Discarded));
        assert!(waiting.deliver(first, number(1)).is_some());
        assert!(!waiting.is_expecting());
        assert_eq!(waiting.take(first), Some(number(1)));
    }

    #[test]
    fn an_answer_that_comes_too_late_is_known_but_not_kept() {
        let mut waiting = Waiting::default();
        let id = waiting.add(Wanted::ByCaller);
        assert!(waiting.abandon(id));
        assert!(waiting.is_expecting());
        assert_eq!(deliver(&mut waiting, id), Some(Delivered::Discarded));
        assert!(!waiting.is_expecting());
        let abandon = |waiting: &mut Waiting| {
            let id = waiting.add(Wanted::ByCaller);
            waiting.abandon(id)
        };
        assert!((0..ABANDONED_MAX).all(|_| abandon(&mut waiting)));
        assert!(!abandon(&mut waiting), "a server that never answers fills no memory");
    }

    #[test]
    fn a_partly_sent_request_has_not_arrived() {
        let mut waiting = Waiting::default();
        let mut add = |from, to| {
            let id = waiting.add(Wanted::ByCaller);
            waiting.set_offsets(from, to);
            id
        };
        let ids = [add(0, 100), add(100, 2_000_000), add(2_000_000, 2_000_100)];
        let ended = ids.map(|id| waiting.end(id, 1_999_999));
        assert_eq!(ended.map(|ended| ended.may_have_arrived), [true, false, false]);
        assert_eq!(ended.map(|ended| ended.is_too_long), [false, true, false]);
        waiting.add(Wanted::ByCaller);
        waiting.set_offsets(3_000_000, 6_000_000);
        assert!(!waiting.end(ids[1], 7_000_000).is_too_long, "it may be the other one");
    }
}
