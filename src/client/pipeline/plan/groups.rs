//! The groups of a plan, and the routing of requests by slot.
//!
//! A plan begins with one group, the client's own cluster, and gets one more for each group of a
//! store. One group at a time is *selected*, and all methods that take a server concern that one.
//!
//! A request that gets `MOVED` becomes *unrouted*, and loses its sequence number. So does one that
//! waits at a former owner, unless an attempt may have been applied there. An unrouted request goes
//! to the owner only when no earlier request of its hash slot is left elsewhere, so a move keeps
//! the order of a key's requests.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use kvorum_protocol::LogIndex;
use kvorum_protocol::shards::hash_slot;

use super::lane::Lane;
use super::slots::{SlotIndex, State};
use super::{Plan, Stream, Terms, Waiting};
use crate::read_from::ReadFrom;
use crate::route::{EndReason, Router, Sequences, Tried};

/// The delay before a redirected request is sent again, because its handover may be unfinished.
const REDIRECT_DELAY: Duration = Duration::from_millis(2);

/// The position of a group in its plan. The client's own cluster has 0.
pub(crate) type GroupIndex = u16;

/// The servers, the session and the waiting requests of one group.
#[derive(Debug)]
pub(super) struct Group {
    pub(super) router: Router,
    pub(super) sequences: Sequences,
    pub(super) lanes: Vec<Lane>,
    pub(super) stream: Stream,
    /// Reads that any server may answer.
    pub(super) reads: Waiting,
    /// Servers that rejected this client or belong to another cluster, since the last successful
    /// handshake.
    pub(super) foreign_servers: Tried,
    /// A log index that the group is known to have reached. A higher `min_version` may be of
    /// another group, and makes a read linearizable instead.
    pub(super) reached: LogIndex,
}

/// The routing state of a plan.
#[derive(Debug, Default)]
pub(super) struct Routing {
    pub(super) selected: GroupIndex,
    /// The groups, with `None` in the place of the selected one.
    groups: Vec<Option<Group>>,
    /// The owner of each hash slot; empty outside a store.
    owners: Vec<GroupIndex>,
    /// Whether `MOVED` is a redirect instead of an error.
    pub(super) follows_moves: bool,
    /// Some request may be unrouted or at a former owner.
    is_unsettled: bool,
    /// The group that has last replied `MOVED`, until the I/O layer takes it.
    redirected_by: Option<GroupIndex>,
    /// Redirected requests wait until this time.
    pub(super) resumes_at: Option<Instant>,
}

impl Group {
    pub(super) fn new(terms: &Terms, router: Router, reached: LogIndex) -> Group {
        Group {
            router,
            sequences: Sequences::new(terms.window.unwrap_or(1)),
            lanes: Vec::new(),
            stream: Stream::default(),
            reads: Waiting::default(),
            foreign_servers: Tried::NONE,
            reached,
        }
    }

    #[inline]
    fn waiting(&mut self, is_streamed: bool) -> &mut Waiting {
        if is_streamed { &mut self.stream.waiting } else { &mut self.reads }
    }
}

impl Routing {
    fn group<'g>(&'g mut self, index: GroupIndex, selected: &'g mut Group) -> &'g mut Group {
        self.groups.get_mut(usize::from(index)).and_then(Option::as_mut).unwrap_or(selected)
    }

    fn owner(&self, hash: u16) -> GroupIndex {
        self.owners.get(usize::from(hash)).copied().unwrap_or(0)
    }
}

impl Plan {
    /// Makes `MOVED` a redirect. The I/O layer must then call [`set_owners`](Plan::set_owners).
    pub(crate) fn follow_moves(&mut self) {
        self.routing.follows_moves = true;
    }

    /// Adds a group, which gets the next index.
    pub(crate) fn add_group(&mut self, router: Router, reached: LogIndex) {
        if self.routing.groups.is_empty() {
            self.routing.groups.push(None);
        }
        self.routing.groups.push(Some(Group::new(&self.terms, router, reached)));
    }

    /// Adds a server to a group.
    pub(crate) fn add_server(&mut self, group: GroupIndex, address: &str) {
        self.routing.group(group, &mut self.group).router.add(address);
    }

    /// Sets the owner of each hash slot.
    pub(crate) fn set_owners(&mut self, owners: Vec<GroupIndex>) {
        self.routing.owners = owners;
        self.routing.is_unsettled = true;
    }

    /// Returns a group that has replied `MOVED` since the last call, and has a newer map.
    pub(crate) fn take_redirect(&mut self) -> Option<GroupIndex> {
        self.routing.redirected_by.take()
    }

    #[inline]
    pub(crate) fn select(&mut self, index: GroupIndex) {
        let Routing { selected, groups, .. } = &mut self.routing;
        if index != *selected {
            let group = groups[usize::from(index)].take().expect("only the selected one is absent");
            groups[usize::from(*selected)] = Some(std::mem::replace(&mut self.group, group));
            *selected = index;
        }
    }

    /// Starts a turn: queued requests become sendable, and their timeouts start.
    pub fn begin_turn(&mut self, now: Instant) {
        let deadline = Some(now + self.terms.timeout);
        let (routing, reads_at_leader) =
            (&mut self.routing, self.terms.read_from == ReadFrom::Leader);
        for slot in self.fresh.drain(..) {
            let it = self.slots.get_mut(slot);
            it.deadline = deadline;
            it.state = State::Waiting;
            let is_streamed = reads_at_leader || it.is_write();
            if routing.is_unsettled {
                it.state = State::Unrouted;
            } else if routing.owners.is_empty() {
                self.group.waiting(is_streamed).push_newest(slot);
            } else {
                it.group = routing.owner(hash_slot(it.key()));
                routing.group(it.group, &mut self.group).waiting(is_streamed).push_newest(slot);
            }
        }
        if self.routing.is_unsettled {
            self.reroute(now);
        }
    }

    /// Handles the reply `MOVED` to a request of the selected group.
    pub(super) fn redirect(&mut self, slot: SlotIndex, now: Instant) {
        self.unroute(slot);
        let it = self.slots.get_mut(slot);
        it.open = None;
        it.reason = EndReason::Late;
        it.is_redirected = true;
        let routing = &mut self.routing;
        routing.is_unsettled = true;
        if routing.owner(hash_slot(it.key())) == routing.selected {
            routing.redirected_by = Some(routing.selected);
            routing.resumes_at.get_or_insert(now + REDIRECT_DELAY);
        }
    }

    fn unroute(&mut self, slot: SlotIndex) {
        let it = self.slots.get_mut(slot);
        it.state = State::Unrouted;
        if let Some(number) = it.number.take() {
            self.routing.group(it.group, &mut self.group).sequences.resolve(number);
        }
    }

    /// Passes requests to the owners of their hash slots, in queue order.
    #[cold]
    fn reroute(&mut self, now: Instant) {
        self.routing.resumes_at.take_if(|at| *at <= now);
        let mut blocked = BTreeSet::new();
        for slot in self.slots.all_under_way().collect::<Vec<_>>() {
            let (it, is_streamed) = (self.slots.get(slot), self.is_streamed(slot));
            let hash = hash_slot(it.key());
            let (owner, state) = (self.routing.owner(hash), it.state);
            if state != State::Unrouted && it.group == owner && !blocked.contains(&hash) {
                continue;
            }
            if state == State::Waiting && it.open.is_none() {
                let waiting = self.routing.group(it.group, &mut self.group).waiting(is_streamed);
                waiting.remove(slot, |slot| self.slots.get(slot).serial);
                self.unroute(slot);
            }
            let it = self.slots.get_mut(slot);
            let is_delayed = it.is_redirected && self.routing.resumes_at.is_some();
            if it.state != State::Unrouted || is_delayed || blocked.contains(&hash) {
                blocked.insert(hash);
                continue;
            }
            it.state = State::Waiting;
            it.group = owner;
            let waiting = self.routing.group(owner, &mut self.group).waiting(is_streamed);
            waiting.put_back(slot, |slot| self.slots.get(slot).serial);
        }
        self.routing.is_unsettled = !blocked.is_empty() || self.routing.resumes_at.is_some();
    }
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::shards::SLOTS;
    use kvorum_protocol::{Command, ErrorCode, Op, Quorum, Request, Response};

    use super::*;
    use crate::pipeline::plan::Asked;
    use crate::route::NodeIndex;

    const NODE: NodeIndex = NodeIndex(0);
    const WRITTEN: Response<'_> = Response::Written { version: LogIndex(7) };
    const MOVED: Response<'_> =
        Response::Error { code: ErrorCode::BadRequest, message: "MOVED 1 b:1" };

    fn plan() -> Plan {
        let (timeout, read_from) = (Duration::from_secs(60), ReadFrom::Leader);
        let terms =
            Terms { timeout, read_from, write_quorum: None, read_quorum: None, window: Some(8) };
        let mut plan = Plan::new(terms, Router::new(["a:1"], 1));
        plan.follow_moves();
        plan.add_group(Router::new(["b:1"], 1), LogIndex(5));
        plan
    }

    /// Returns the ids and the values of the writes that a group sends. Opens its session.
    fn writes(plan: &mut Plan, group: GroupIndex, now: Instant) -> Vec<(u32, u8)> {
        plan.begin_turn(now);
        plan.select(group);
        let mut sent = Vec::new();
        while let Some((_, head, request)) = plan.next_sending(now) {
            match request {
                Request::Write(Command { op: Op::Set { value, .. }, .. }) => {
                    sent.push((head.id, value[0]));
                }
                _ => plan.heard(NODE, head.id, &WRITTEN, now).unwrap(),
            }
        }
        sent
    }

    #[test]
    fn a_write_with_an_unknown_outcome_stays_until_moved_and_is_not_overtaken() {
        let (mut plan, now) = (plan(), Instant::now());
        plan.add(Asked::Set, b"k", &[1], LogIndex(0));
        assert_eq!(writes(&mut plan, 0, now).len(), 1);
        plan.lost(NODE, true, now);
        plan.set_owners(vec![1; SLOTS.into()]);
        plan.add(Asked::Set, b"k", &[2], LogIndex(0));
        let now = now + Duration::from_secs(2);
        assert_eq!(writes(&mut plan, 1, now), []);
        let [(id, 1)] = writes(&mut plan, 0, now)[..] else { panic!("it is not resent") };
        plan.heard(NODE, id, &MOVED, now).unwrap();
        let values: Vec<_> = writes(&mut plan, 1, now).iter().map(|(_, value)| *value).collect();
        assert_eq!(values, [1, 2]);
    }

    #[test]
    fn a_version_that_the_group_may_never_reach_makes_a_read_linearizable() {
        for (version, level) in [(5, None), (6, Some(Quorum::Majority))] {
            let (mut plan, now) = (plan(), Instant::now());
            plan.set_owners(vec![1; SLOTS.into()]);
            plan.add(Asked::Get, b"k", b"", LogIndex(version));
            plan.begin_turn(now);
            plan.select(1);
            let (_, head, _) = plan.next_sending(now).unwrap();
            assert_eq!((head.min_version, head.level), (LogIndex(5), level));
        }
    }
}
