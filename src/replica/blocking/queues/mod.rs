//! The queues of blocked commands, and the state of each. This module does not access the core or
//! a connection: its caller reports events, and submits the commands that it selects.

#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::rc::Rc;
use std::time::Duration;

use kvorum_collections::Kind;
use kvorum_core::{Instant, Refusal};
use slab::Slab;

use super::source::Source;
use super::turns::TURN_WAIT_MAX;

/// The delay before a claim that has found nothing is repeated, although this node's clock shows an
/// idle entry. That clock may be ahead of the leader's.
const CLAIM_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A [`Source`] that its queue and its waiters share.
type Name = Rc<Source>;

/// The reason why a wait ends without a response from the core.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum End {
    /// The timeout has passed, or `CLIENT UNBLOCK` has simulated that.
    Timeout,
    /// `CLIENT UNBLOCK` with `ERROR`.
    Unblocked,
    /// This node is no longer the leader, or cannot confirm that it is.
    NotLeader,
    /// The client or this node is closing the connection.
    Closed,
    /// The user has lost its permission for the command. Contains the error message.
    Denied(String),
    /// The core has refused the command.
    Refused(Refusal),
    /// The applied state has decided this neutral reply.
    Reply(Cow<'static, [u8]>),
}

/// The state of a waiter. The [parent module](super) lists the transitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// It has no keys until a read has brought this node up to date.
    CatchingUp,
    /// It is in the queues of its keys.
    Waiting,
    /// Its command is in the core.
    Running {
        /// It was submitted after a push that had not been applied yet.
        is_speculative: bool,
    },
    /// It has timed out, and a read confirms that this node was up to date.
    Confirming,
}

#[derive(Debug)]
struct Waiter<T> {
    request: T,
    connection: u64,
    /// Its position in the order of arrival.
    arrival: u64,
    /// Its position among the waiters of [all nodes](super::turns).
    ticket: u64,
    deadline: Instant,
    /// Its keys, without duplicates.
    names: Box<[Name]>,
    state: State,
    /// The end that has occurred while its request is in flight.
    end: Option<End>,
    bytes: usize,
}

/// The waiters of one [`Source`]. Each is either in `waiting` or in `in_flight`.
#[derive(Debug, Default)]
struct Queue {
    /// Slots by order of arrival.
    waiting: BTreeMap<u64, usize>,
    /// The waiters that await a reply from the core, likewise. Each may take an element.
    in_flight: BTreeMap<u64, usize>,
    /// The number of elements in admitted pushes that no pop follows yet.
    expected: usize,
    /// Until when its elements are left for the clients of other nodes.
    deferred_until: Option<Instant>,
    /// When a pending entry becomes idle enough for its waiters.
    timer: Option<Instant>,
}

/// The waiters that other members have for a [`Source`].
#[derive(Debug, Default)]
struct Rivals {
    /// The oldest ticket of each member.
    tickets: Box<[u64]>,
    /// The tickets up to this one have missed their turn, and are not awaited again.
    missed: u64,
}

impl Rivals {
    fn older_than(&self, ticket: u64) -> impl Iterator<Item = u64> {
        self.tickets.iter().copied().filter(move |rival| self.missed < *rival && *rival < ticket)
    }
}

/// All waiters, each with a request of type `T`. A waiter is identified by its slot.
#[derive(Debug)]
pub struct Queues<T> {
    waiters: Slab<Waiter<T>>,
    queues: HashMap<Name, Queue>,
    /// The queues of each key, in any database.
    by_key: BTreeMap<Box<[u8]>, BTreeSet<Name>>,
    /// The queues that may have an element for their first waiter, by that waiter's arrival.
    ready: BTreeSet<(u64, Name)>,
    by_connection: BTreeSet<(u64, usize)>,
    deadlines: BTreeSet<(Instant, usize)>,
    /// Requests that have ended without an element, and are not answered yet.
    ended: Vec<(T, End)>,
    rivals: HashMap<Source, Rivals>,
    /// The queues that are checked again at the end of a deferral, or at their timer.
    deferred: BTreeSet<(Instant, Name)>,
    /// The queues of claims that have nothing now, and need a timer.
    need_timer: Vec<Name>,
    /// The queues that have gained or lost a waiter, possibly repeated.
    changed: Vec<Name>,
    arrivals: u64,
    bytes: usize,
    /// The number of waiters that are catching up.
    catching_up: usize,
}

impl<T> Default for Queues<T> {
    fn default() -> Queues<T> {
        Queues {
            waiters: Slab::new(),
            queues: HashMap::new(),
            by_key: BTreeMap::new(),
            ready: BTreeSet::new(),
            by_connection: BTreeSet::new(),
            deadlines: BTreeSet::new(),
            ended: Vec::new(),
            rivals: HashMap::new(),
            deferred: BTreeSet::new(),
            need_timer: Vec::new(),
            changed: Vec::new(),
            arrivals: 0,
            bytes: 0,
            catching_up: 0,
        }
    }
}

impl<T> Queues<T> {
    /// Returns the number of waiters that will see every change from now on.
    pub fn len(&self) -> usize {
        self.waiters.len() - self.catching_up
    }

    /// Whether there are no waiters.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }

    /// Returns the total size of the waiters, as given to [`add`](Queues::add).
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the slots of all waiters.
    pub fn slots(&self) -> Vec<usize> {
        self.waiters.iter().map(|(slot, _)| slot).collect()
    }

    /// Returns the slots of a connection's waiters.
    pub fn of_connection(&self, id: u64) -> impl Iterator<Item = usize> {
        self.by_connection.range((id, 0)..=(id, usize::MAX)).map(|(_, slot)| *slot)
    }

    /// Returns a waiter's request.
    pub fn request(&self, slot: usize) -> &T {
        &self.waiters[slot].request
    }

    /// Returns a waiter's request.
    pub fn request_mut(&mut self, slot: usize) -> &mut T {
        &mut self.waiters[slot].request
    }

    /// Returns a waiter's state.
    pub fn state(&self, slot: usize) -> State {
        self.waiters[slot].state
    }

    /// Returns the keys of a waiter.
    pub fn sources(&self, slot: usize) -> impl Iterator<Item = &Source> {
        self.waiters[slot].names.iter().map(|name| &**name)
    }

    /// Whether a command waits on this key in any database.
    #[inline]
    pub fn has_key(&self, key: &[u8]) -> bool {
        self.by_key.contains_key(key)
    }

    /// Adds a waiter of `bytes` bytes that is catching up, and returns its slot.
    pub fn add(
        &mut self,
        request: T,
        connection: u64,
        ticket: u64,
        deadline: Instant,
        bytes: usize,
    ) -> usize {
        self.arrivals += 1;
        self.catching_up += 1;
        self.bytes += bytes;
        self.by_connection.insert((connection, self.waiters.vacant_key()));
        let (arrival, names, state, end) = (self.arrivals, Box::default(), State::CatchingUp, None);
        let waiter =
            Waiter { request, connection, arrival, ticket, deadline, names, state, end, bytes };
        self.waiters.insert(waiter)
    }

    /// Appends a waiter that has caught up to the queues of `sources`. Returns false, and
    /// removes the waiter, if its wait has ended meanwhile.
    pub fn enqueue(&mut self, slot: usize, sources: impl Iterator<Item = Source>) -> bool {
        let waiter = &mut self.waiters[slot];
        if let Some(end) = waiter.end.take() {
            self.finish(slot, end);
            return false;
        }
        let mut names = Vec::new();
        for name in sources.map(Rc::new) {
            let queue = self.queues.entry(Rc::clone(&name)).or_insert_with(|| {
                self.by_key.entry(name.key.clone()).or_default().insert(Rc::clone(&name));
                Queue::default()
            });
            if queue.waiting.insert(waiter.arrival, slot).is_none() {
                queue.mark_ready(&name, &mut self.ready);
                self.changed.push(Rc::clone(&name));
                names.push(name);
            }
        }
        waiter.names = names.into();
        waiter.state = State::Waiting;
        self.catching_up -= 1;
        self.deadlines.insert((waiter.deadline, slot));
        true
    }

    // Events

    /// Records that a key has changed.
    pub fn note_change(&mut self, database: u8, key: &[u8]) {
        for name in self.by_key.get(key).into_iter().flatten() {
            if name.database == database {
                self.queues[name].mark_ready(name, &mut self.ready);
            }
        }
    }

    /// Records that any key may have changed.
    pub fn note_unknown_changes(&mut self) {
        self.queues.iter().for_each(|(name, queue)| queue.mark_ready(name, &mut self.ready));
    }

    /// Records that a push of `count` elements is admitted, so that pops may follow it in the log.
    pub fn expect(&mut self, database: u8, key: &[u8], kind: Kind, count: usize) {
        for name in self.by_key.get(key).into_iter().flatten() {
            if name.database == database
                && name.target.kind() == kind
                && name.target.follows_pushes()
            {
                let queue = self.queues.get_mut(name).expect("it is listed under its key");
                queue.expected = queue.waiting.len().min(queue.expected + count);
                queue.mark_ready(name, &mut self.ready);
            }
        }
    }

    /// Ends a wait. If a request is in flight, the end takes effect only if that finds nothing.
    pub fn end(&mut self, slot: usize, end: End) {
        let waiter = &mut self.waiters[slot];
        match waiter.state {
            State::Waiting => self.finish(slot, end),
            // A timeout may run the command once more, which any other end must prevent.
            _ if matches!(waiter.end, None | Some(End::Timeout)) => waiter.end = Some(end),
            _ => {}
        }
    }

    /// Ends the waits of a connection.
    pub fn end_connection(&mut self, id: u64, end: &End) {
        let slots: Vec<usize> = self.of_connection(id).collect();
        slots.into_iter().for_each(|slot| self.end(slot, end.clone()));
    }

    /// Ends the waits of the requests that `selects` accepts.
    pub fn end_if(&mut self, end: &End, selects: impl Fn(&T) -> bool) {
        let selected = self.waiters.iter().filter(|(_, waiter)| selects(&waiter.request));
        let slots: Vec<usize> = selected.map(|(slot, _)| slot).collect();
        slots.into_iter().for_each(|slot| self.end(slot, end.clone()));
    }

    // Work for the caller

    /// Whether [`next_ready`](Queues::next_ready) or [`set_timers`](Queues::set_timers) has a
    /// queue to check.
    pub fn has_ready(&self) -> bool {
        !self.ready.is_empty() || !self.need_timer.is_empty()
    }

    /// Returns the oldest waiter for which there is an element, and the state to run it in.
    /// `supply` returns how many waiters of a source the applied state can serve.
    pub fn next_ready(
        &mut self,
        now: Instant,
        supply: impl Fn(&Source) -> usize,
    ) -> Option<(usize, State)> {
        while let Some((arrival, name)) = self.ready.pop_first() {
            let Some(queue) = self.queues.get_mut(&name) else { continue };
            let Some((&first, &slot)) = queue.waiting.first_key_value() else {
                queue.expected = 0;
                continue;
            };
            if first != arrival {
                self.ready.insert((first, name));
                continue;
            }
            let (rivals, ticket) = (self.rivals.get_mut(&name), self.waiters[slot].ticket);
            let ahead = rivals.as_ref().map_or(0, |rivals| rivals.older_than(ticket).count());
            if ahead > 0 {
                queue.expected = 0;
            }
            let is_speculative = queue.expected > 0;
            let unclaimed = match is_speculative {
                true => 1,
                false => supply(&name).saturating_sub(queue.in_flight.len()),
            };
            if unclaimed == 0 {
                queue.deferred_until = None;
                self.need_timer.extend(name.target.is_timed().then_some(name));
                continue;
            }
            if let Some(rivals) = rivals.filter(|_| unclaimed <= ahead) {
                let until = *queue.deferred_until.get_or_insert(now.after(TURN_WAIT_MAX));
                if now < until {
                    self.deferred.insert((until, name));
                    continue;
                }
                rivals.missed = rivals.older_than(ticket).min().unwrap_or_default();
            }
            queue.expected = queue.expected.saturating_sub(1);
            queue.deferred_until = None;
            // The queue stays ready for its next waiter, or for a retry of this one.
            self.ready.insert((arrival, name));
            return Some((slot, State::Running { is_speculative }));
        }
        None
    }

    /// Schedules the next check of the claims that have found nothing. `time_to_claim` returns when
    /// a source will have an idle entry.
    pub fn set_timers(
        &mut self,
        now: Instant,
        time_to_claim: impl Fn(&Source) -> Option<Duration>,
    ) {
        for name in self.need_timer.drain(..) {
            let Some(queue) = self.queues.get_mut(&name) else { continue };
            let wait = time_to_claim(&name);
            let timer =
                wait.map(|it| now.after(if it.is_zero() { CLAIM_RETRY_INTERVAL } else { it }));
            if let Some(old) = std::mem::replace(&mut queue.timer, timer) {
                self.deferred.remove(&(old, Rc::clone(&name)));
            }
            self.deferred.extend(timer.map(|timer| (timer, name)));
        }
    }

    /// Returns when the next waiter times out.
    pub fn deadline(&self) -> Instant {
        self.deadlines.first().map_or(Instant::NEVER, |(deadline, _)| *deadline)
    }

    /// Returns a waiting command that has timed out. The caller must end it, or
    /// [begin](Queues::begin) its last request to the core.
    pub fn next_timeout(&mut self, now: Instant) -> Option<usize> {
        while self.deadline() <= now {
            let (_, slot) = self.deadlines.pop_first()?;
            let waiter = &mut self.waiters[slot];
            waiter.end.get_or_insert(End::Timeout);
            if waiter.state == State::Waiting {
                return Some(slot);
            }
        }
        None
    }

    /// Whether [`take_ended`](Queues::take_ended) would return a request.
    #[inline]
    pub fn has_ended(&self) -> bool {
        !self.ended.is_empty()
    }

    /// Takes the requests that must be answered without an element.
    pub fn take_ended(&mut self) -> Vec<(T, End)> {
        std::mem::take(&mut self.ended)
    }

    // Turns

    /// Records the oldest ticket of each other member that has waiters for a source.
    pub fn set_rivals(&mut self, source: Source, tickets: &[u64]) {
        if let Some((name, queue)) = self.queues.get_key_value(&source) {
            queue.mark_ready(name, &mut self.ready);
        }
        if tickets.is_empty() {
            self.rivals.remove(&source);
        } else {
            self.rivals.entry(source).or_default().tickets = tickets.into();
        }
    }

    /// Takes the sources that have gained or lost a waiter.
    #[inline]
    pub fn take_changed(&mut self) -> Vec<Rc<Source>> {
        std::mem::take(&mut self.changed)
    }

    /// Returns the ticket of a source's oldest waiter, or 0. A waiter keeps its turn while its pop
    /// is in flight, because the other nodes still see the element.
    pub fn oldest_ticket(&self, source: &Source) -> u64 {
        let Some(Queue { waiting, in_flight, .. }) = self.queues.get(source) else { return 0 };
        let oldest = waiting.first_key_value().into_iter().chain(in_flight.first_key_value()).min();
        oldest.map_or(0, |(_, slot)| self.waiters[*slot].ticket)
    }

    /// Returns when the next deferral ends.
    pub fn deferral_deadline(&self) -> Instant {
        self.deferred.first().map_or(Instant::NEVER, |(until, _)| *until)
    }

    /// Marks the queues as ready whose deferral has ended.
    pub fn end_deferrals(&mut self, now: Instant) {
        while self.deferral_deadline() <= now
            && let Some((_, name)) = self.deferred.pop_first()
        {
            self.queues.get(&name).inspect(|queue| queue.mark_ready(&name, &mut self.ready));
        }
    }

    // Requests to the core

    /// Records that a waiting command now awaits a reply from the core.
    pub fn begin(&mut self, slot: usize, state: State) {
        let waiter = &mut self.waiters[slot];
        assert_eq!(waiter.state, State::Waiting, "a waiter has one request in flight at most");
        waiter.state = state;
        for name in &waiter.names {
            let queue = self.queues.get_mut(name).expect("it has this waiter");
            queue.waiting.remove(&waiter.arrival);
            queue.in_flight.insert(waiter.arrival, slot);
        }
    }

    /// Records that a pop has found nothing. The waiter returns to its former position, unless its
    /// wait has ended meanwhile.
    pub fn resume(&mut self, slot: usize) {
        let waiter = &mut self.waiters[slot];
        if let Some(end) = waiter.end.take() {
            return self.finish(slot, end);
        }
        waiter.state = State::Waiting;
        for name in &waiter.names {
            let queue = self.queues.get_mut(name).expect("it has this waiter");
            queue.in_flight.remove(&waiter.arrival);
            queue.waiting.insert(waiter.arrival, slot);
            if name.target.is_timed() {
                self.need_timer.push(Rc::clone(name));
            } else {
                queue.mark_ready(name, &mut self.ready);
            }
        }
    }

    /// Like `resume`, but a waiter that has timed out does so again.
    pub fn repeat_timeout(&mut self, slot: usize) {
        let waiter = &mut self.waiters[slot];
        waiter.end.take_if(|end| *end == End::Timeout);
        self.deadlines.insert((waiter.deadline, slot));
        self.resume(slot);
    }

    /// Removes a waiter without an element. It must have no request in flight.
    pub fn finish(&mut self, slot: usize, end: End) {
        let request = self.remove(slot);
        self.ended.push((request, end));
    }

    /// Removes a waiter, which the caller answers. It must have no request in flight.
    pub fn remove(&mut self, slot: usize) -> T {
        let waiter = self.waiters.remove(slot);
        self.by_connection.remove(&(waiter.connection, slot));
        self.deadlines.remove(&(waiter.deadline, slot));
        self.bytes -= waiter.bytes;
        self.catching_up -= usize::from(waiter.state == State::CatchingUp);
        for name in &waiter.names {
            let queue = self.queues.get_mut(name).expect("it has this waiter");
            if queue.waiting.remove(&waiter.arrival).is_none() {
                // The pop may have left the element of this key to the next waiter.
                queue.in_flight.remove(&waiter.arrival);
                queue.mark_ready(name, &mut self.ready);
            }
            self.changed.push(Rc::clone(name));
            if queue.waiting.is_empty() && queue.in_flight.is_empty() {
                if let Some(timer) = queue.timer {
                    self.deferred.remove(&(timer, Rc::clone(name)));
                }
                self.queues.remove(name);
                let of_key = self.by_key.get_mut(&name.key).expect("it lists every queue");
                of_key.remove(name);
                if of_key.is_empty() {
                    self.by_key.remove(&name.key);
                }
            }
        }
        if self.waiters.is_empty() {
            self.ready.clear();
            self.deferred.clear();
            self.need_timer.clear();
        }
        waiter.request
    }

    // Invariants

    /// Whether the queues list exactly their waiters, each according to its state.
    pub fn is_consistent(&self) -> bool {
        let mut entries = 0;
        let are_listed = self.waiters.iter().all(|(slot, waiter)| {
            entries += waiter.names.len();
            waiter.names.iter().all(|name| {
                let Some(Queue { waiting, in_flight, .. }) = self.queues.get(name) else {
                    return false;
                };
                let list = if waiter.state == State::Waiting { waiting } else { in_flight };
                list.get(&waiter.arrival) == Some(&slot)
            })
        });
        let lengths = self.queues.values().map(|queue| queue.waiting.len() + queue.in_flight.len());
        are_listed && entries == lengths.sum::<usize>()
    }

    /// Whether a queue has a waiter and an unclaimed element, but no check is scheduled for it.
    pub fn has_missed_element(&self, supply: impl Fn(&Source) -> usize) -> bool {
        self.queues.iter().any(|(name, queue)| {
            !queue.waiting.is_empty()
                && supply(name) > queue.in_flight.len()
                && !self.ready.iter().any(|(_, ready)| ready == name)
                && !self.deferred.iter().any(|(_, deferred)| deferred == name)
                && !self.need_timer.contains(name)
        })
    }
}

impl Queue {
    fn mark_ready(&self, name: &Name, ready: &mut BTreeSet<(u64, Name)>) {
        if let Some((arrival, _)) = self.waiting.first_key_value() {
            ready.insert((*arrival, Rc::clone(name)));
        }
    }
}
