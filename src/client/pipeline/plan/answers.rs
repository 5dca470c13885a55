//! A plan's handling of replies, connection failures and timeouts.

use std::time::Instant;

use kvorum_protocol::shards::parse_moved;
use kvorum_protocol::{ErrorCode, MembersLine, Response};

use super::lane::Entry;
use super::slots::{Answer, Asked, SlotIndex, State};
use super::{Confused, Plan, Taken, Trust};
use crate::error::is_read_only;
use crate::failure::REQUEST_BYTES_SURE;
use crate::route::{Advice, End, EndReason, NodeIndex, is_too_late, timeout_reason};

impl Plan {
    /// Records that a server is alive.
    pub fn is_there(&mut self, node: NodeIndex, now: Instant) {
        self.lane(node).mark_alive(now);
    }

    /// Processes the MEMBERS line from a successful handshake.
    pub fn introduced(&mut self, node: NodeIndex, line: &str, now: Instant) {
        self.group.foreign_servers.clear();
        if let Ok(line) = MembersLine::parse(line) {
            self.group.router.met(node, line.id);
            self.group.router.learn_members(&line, now);
        }
    }

    /// Records the encoded size of a request.
    #[inline]
    pub(crate) fn queued(&mut self, node: NodeIndex, id: u32, bytes: usize) {
        let timeout = self.terms.timeout;
        self.lane(node).queued(id, bytes, timeout);
    }

    /// Records bytes written to a server's socket.
    pub fn taken(&mut self, node: NodeIndex, taken: Taken, now: Instant) {
        self.lane(node).taken(taken, now);
    }

    /// Records that a server's socket accepts no more bytes.
    pub(crate) fn blocked(&mut self, node: NodeIndex) {
        self.lane(node).blocked();
    }

    /// Processes the reply to request `id`. Replies to abandoned requests are ignored.
    ///
    /// # Errors
    /// [`Confused`]: nothing changed, and the caller must close the connection and call
    /// [`lost`](Plan::lost).
    #[inline]
    pub fn heard(
        &mut self,
        node: NodeIndex,
        id: u32,
        response: &Response<'_>,
        now: Instant,
    ) -> Result<(), Confused> {
        let Some(entry) = self.lane(node).get(id) else { return Ok(()) };
        let Entry::Request(slot) = entry else {
            return self.on_internal_reply(node, id, entry, response, now);
        };
        let answer = match (self.slots.get(slot).asked, response) {
            (Asked::Set, Response::Written { version }) => Answer::Set { version: *version },
            (Asked::Get, Response::Value { version, .. }) => Answer::Value { version: *version },
            (Asked::Get, Response::NotFound) => Answer::Absent,
            (Asked::Delete, Response::Deleted { version, count }) => {
                Answer::Deleted { version: *version, count: *count }
            }
            (_, Response::NotLeader { .. } | Response::Error { .. }) => {
                self.answered(node, id, now);
                self.refused(node, slot, response, now);
                return Ok(());
            }
            _ => return Err(Confused),
        };
        self.answered(node, id, now);
        if self.routing.selected != 0
            && let Answer::Set { version } | Answer::Deleted { version, .. } = answer
        {
            self.group.reached = self.group.reached.max(version);
        }
        if self.is_streamed(slot) {
            self.group.stream.in_flight -= 1;
            let is_write = self.slots.get(slot).is_write();
            self.trust(node, if is_write { Trust::Leads } else { Trust::Answers });
        }
        self.finish(slot, Ok(answer));
        if let Response::Value { value, .. } = response {
            self.slots.get_mut(slot).keep_value(value);
        }
        Ok(())
    }

    /// Handles TOO_LARGE, which a server sends before reading the request and then closes the
    /// connection; [`lost`](Plan::lost) follows. Fails the longest request, which must be over the
    /// limit if any is.
    pub fn called_too_long(&mut self, node: NodeIndex) {
        let Some(lane) = self.group.lanes.get(node.0) else { return };
        let bytes = |slot: SlotIndex| self.slots.get(slot).bytes() as u64;
        let longest = lane.requests().max_by_key(|(_, slot)| bytes(*slot));
        let Some((id, slot)) = longest.filter(|(_, slot)| bytes(*slot) > REQUEST_BYTES_SURE) else {
            return;
        };
        self.lane(node).forget(id);
        self.group.router.abandoned(node);
        self.leaves_stream(slot);
        self.fail(slot, EndReason::Refused(ErrorCode::TooLarge));
    }

    /// Handles a broken connection or a failed connect. `was_sent` is true if the in-flight
    /// requests may have arrived.
    pub fn lost(&mut self, node: NodeIndex, was_sent: bool, now: Instant) {
        let entries = self.lane(node).lost();
        let in_flight = entries.iter().filter(|entry| **entry != Entry::Gone).count();
        // Either side may close an idle connection.
        if in_flight == 0 {
            return;
        }
        (1..in_flight).for_each(|_| self.group.router.abandoned(node));
        self.group.router.failed(node, now);
        self.stop_stream(node);
        // Requeue in reverse, so that the oldest request ends up first.
        for entry in entries.into_iter().rev() {
            match entry {
                Entry::Gone | Entry::Ping | Entry::Members => {}
                Entry::OpenSession => self.session_not_opened(),
                Entry::Request(slot) => {
                    self.leaves_stream(slot);
                    if was_sent {
                        self.sent_in_vain(slot, EndReason::Lost);
                    } else {
                        self.send_again(slot, EndReason::Unreachable);
                    }
                }
            }
        }
    }

    /// Records that the server just [`lost`](Plan::lost) belongs to another cluster or rejects this
    /// client. If that is true of all known servers, the waiting requests fail.
    pub fn met_stranger(&mut self, node: NodeIndex) {
        self.group.foreign_servers.insert(node);
        if !self.group.router.knows_only(&self.group.foreign_servers) {
            return;
        }
        self.group.foreign_servers.clear();
        for waiting in
            [self.group.stream.waiting.extract(|_| true), self.group.reads.extract(|_| true)]
        {
            for slot in waiting {
                let open = self.slots.get(slot).open;
                self.fail(slot, open.unwrap_or(EndReason::Unreachable));
            }
        }
    }

    /// Removes the first writes of the stream while it is too late to retry them.
    #[cold]
    pub(super) fn skip_expiring(&mut self, now: Instant) {
        while let Some(slot) = self.group.stream.waiting.first()
            && let it = self.slots.get_mut(slot)
            && it.is_write()
            && it.open.is_none()
            && it.deadline.is_some_and(|at| is_too_late(at - now, self.terms.timeout))
        {
            it.state = State::Expiring;
            self.group.stream.waiting.remove_first();
        }
    }

    /// Fails the requests that have timed out. Call this after passing all received replies to
    /// [`heard`](Plan::heard).
    pub fn expire(&mut self, now: Instant) {
        while let Some(slot) = self.slots.oldest_under_way() {
            if self.slots.get(slot).deadline.is_none_or(|deadline| deadline > now) {
                return;
            }
            self.select(self.slots.get(slot).group);
            let it = self.slots.get_mut(slot);
            let end = match it.state {
                State::Sent(node, id) => {
                    let reason = timeout_reason(it.reason, it.open, it.is_write());
                    if it.is_write() {
                        it.open = Some(reason);
                    }
                    let end = it.end(reason);
                    self.lane(node).forget(id);
                    self.group.router.abandoned(node);
                    self.leaves_stream(slot);
                    end
                }
                State::Waiting => {
                    // The cause of an unknown outcome is more informative than later rejections.
                    let end = it.end(it.open.unwrap_or(it.reason));
                    let streamed = self.is_streamed(slot);
                    let waiting = if streamed {
                        &mut self.group.stream.waiting
                    } else {
                        &mut self.group.reads
                    };
                    waiting.remove(slot, |slot| self.slots.get(slot).serial);
                    end
                }
                State::Expiring => it.end(it.reason),
                State::Unrouted => it.end(EndReason::Late),
                state => unreachable!("a request in flight is {state:?}"),
            };
            self.finish(slot, Err(end));
        }
    }

    #[inline]
    fn answered(&mut self, node: NodeIndex, id: u32, now: Instant) {
        let round_trip = self.lane(node).answered(id, now);
        self.group.router.answered(node, round_trip);
    }

    /// Processes the reply to an internal request: OPEN_SESSION, PING or MEMBERS.
    #[cold]
    fn on_internal_reply(
        &mut self,
        node: NodeIndex,
        id: u32,
        entry: Entry,
        response: &Response<'_>,
        now: Instant,
    ) -> Result<(), Confused> {
        let is_refusal = matches!(response, Response::NotLeader { .. } | Response::Error { .. });
        let members = match (entry, response) {
            (Entry::OpenSession, Response::Written { .. }) | (Entry::Ping, Response::Ok) => None,
            (Entry::Members, Response::Members(line)) => {
                Some(MembersLine::parse(line).map_err(|_| Confused)?)
            }
            _ if is_refusal => None,
            _ => return Err(Confused),
        };
        self.answered(node, id, now);
        match entry {
            Entry::OpenSession => self.on_session_reply(node, response, now),
            Entry::Members if is_refusal => self.group.router.knows_no_members(node),
            _ => {}
        }
        if let Some(line) = members {
            self.group.router.met(node, line.id);
            self.group.router.learn_members(&line, now);
            // A server that has proven its leadership outweighs another server's hint.
            let goes_on =
                self.group.stream.trust == Trust::Leads || self.group.router.leader().is_none();
            if !goes_on && self.group.stream.node != self.group.router.leader() {
                self.group.stream.node = None;
            }
        }
        Ok(())
    }

    /// A server has refused a request.
    #[cold]
    fn refused(&mut self, node: NodeIndex, slot: SlotIndex, response: &Response<'_>, now: Instant) {
        self.leaves_stream(slot);
        if let Response::Error { code: ErrorCode::BadRequest, message } = response {
            if self.routing.follows_moves && parse_moved(message).is_some() {
                return self.redirect(slot, now);
            }
            self.slots.get_mut(slot).is_read_only = is_read_only(message);
        }
        let (refusal, reason) = self.learn(node, self.is_streamed(slot), response, now);
        match refusal {
            Advice::NoLeader | Advice::Busy => self.send_again(slot, reason),
            Advice::Open { .. } => self.sent_in_vain(slot, reason),
            Advice::SessionOver if self.slots.get(slot).open.is_none() => {
                match self.slots.get_mut(slot).number.take() {
                    Some(number) => {
                        self.group.sequences.expired(number.session);
                        self.send_again(slot, reason);
                    }
                    // The request had no session, so a new one would not help.
                    None => self.fail(slot, reason),
                }
            }
            Advice::SessionOver | Advice::Final => self.fail(slot, reason),
        }
    }

    /// Updates the routing state from a rejection.
    fn learn(
        &mut self,
        node: NodeIndex,
        is_streamed: bool,
        response: &Response<'_>,
        now: Instant,
    ) -> (Advice, EndReason) {
        let (refusal, reason) = match response {
            Response::NotLeader { leader } => {
                self.group.router.leads_not(node);
                self.group.router.learn_leader(leader);
                (Advice::NoLeader, EndReason::NoLeaderFound)
            }
            Response::Error { code, .. } => (Advice::from(*code), EndReason::Refused(*code)),
            other => unreachable!("{other:?} is not an error reply"),
        };
        let leads_not = matches!(refusal, Advice::NoLeader | Advice::Open { leads_not: true });
        if leads_not && !matches!(response, Response::NotLeader { .. }) {
            self.group.router.leads_not(node);
        }
        match refusal {
            Advice::Final | Advice::SessionOver => {}
            _ if !is_streamed => self.group.router.rest(node, now),
            Advice::Busy => {
                // Back off once for a whole batch of BUSY replies.
                if self.group.stream.node == Some(node) {
                    self.group.stream.search.end_round(&mut self.group.router, now);
                }
                self.stop_stream(node);
            }
            _ if leads_not => self.stop_stream(node),
            _ => {}
        }
        (refusal, reason)
    }

    /// Processes the reply to OPEN_SESSION.
    #[cold]
    fn on_session_reply(&mut self, node: NodeIndex, response: &Response<'_>, now: Instant) {
        self.session_not_opened();
        if let Response::Written { version } = response {
            self.group.sequences.opened(version.0);
            self.trust(node, Trust::Leads);
            return;
        }
        let (refusal, reason) = self.learn(node, true, response, now);
        if !matches!(refusal, Advice::Final | Advice::SessionOver) {
            return;
        }
        // Without a session no write can go on.
        let slots = &self.slots;
        let unnumbered = self.group.stream.waiting.extract(|slot| {
            let slot = slots.get(slot);
            slot.is_write() && slot.number.is_none()
        });
        for slot in unnumbered {
            self.fail(slot, reason);
        }
    }

    fn session_not_opened(&mut self) {
        self.group.stream.is_opening_session = false;
        self.group.stream.in_flight -= 1;
    }

    /// Handles an attempt that may have been applied: retries the request if that is safe.
    fn sent_in_vain(&mut self, slot: SlotIndex, reason: EndReason) {
        let it = self.slots.get_mut(slot);
        if it.is_write() {
            it.open = Some(reason);
        }
        if it.is_write() && it.number.is_none() {
            self.fail(slot, reason);
        } else {
            self.send_again(slot, reason);
        }
    }

    fn send_again(&mut self, slot: SlotIndex, reason: EndReason) {
        let it = self.slots.get_mut(slot);
        it.state = State::Waiting;
        it.reason = reason;
        let streamed = self.is_streamed(slot);
        let waiting = if streamed { &mut self.group.stream.waiting } else { &mut self.group.reads };
        waiting.put_back(slot, |slot| self.slots.get(slot).serial);
    }

    fn fail(&mut self, slot: SlotIndex, reason: EndReason) {
        let end = self.slots.get(slot).end(reason);
        self.finish(slot, Err(end));
    }

    #[inline]
    fn finish(&mut self, slot: SlotIndex, result: Result<Answer, End>) {
        if let Some(number) = self.slots.get(slot).number {
            self.group.sequences.resolve(number);
        }
        self.slots.finish(slot, result);
    }
}
