//! The leader's work in a [sharded store](kvorum_protocol::shards): it decides when to take each
//! step. `state::shards` applies the steps.
//!
//! - `admission` holds back or redirects the requests for slots that are not served here.
//! - `announcer` sends the group's description to the other groups, and the root's orders.
//! - `mover` drives a move from this group, with the `copier` and the `throttle`.
//! - `purger` deletes the keys that a move has left behind.
//! - `relay` passes pub/sub messages on to the other groups.
//!
//! Nothing here outlives a term. The next leader derives its work from the applied state, and so
//! starts only once it has applied the first entry of its term.

mod admission;
mod announcer;
mod copier;
pub(crate) mod items;
mod mover;
mod purger;
mod relay;
mod status;
mod throttle;

use std::collections::BTreeMap;
use std::time::Duration;

use kvorum_protocol::command::Call;
use kvorum_protocol::shards::{Envelope, GroupMember, Step, StepError};
use kvorum_protocol::{ClusterId, Command, LogIndex, Op};

use crate::node::Node;
use crate::time::{Instant, Now};

pub(crate) use admission::envelope_of;
use announcer::{Announcer, Description};
use mover::Mover;
use purger::Purger;
pub(crate) use relay::Published;
use relay::Relay;

/// The delay before a failed step is first sent again. It doubles up to the maximum.
const RETRY_MIN: Duration = Duration::from_millis(2);
const RETRY_MAX: Duration = Duration::from_millis(200);

/// The longest pause that background work makes for the sake of clients.
const YIELD_MAX: Duration = Duration::from_millis(20);

/// A step for another group. Its outcome must be passed to [`Node::step_replied`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StepRequest {
    /// Identifies the request.
    pub id: u64,
    /// The number of the group, whose addresses are in the map.
    pub group: u32,
    /// The lane. Each lane of each group has at most one request in flight.
    pub lane: Lane,
    /// The encoded [`Call`], which is a write.
    pub call: Vec<u8>,
}

/// A sequence of steps to one group that does not wait for the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lane {
    /// Announcements.
    Announce,
    /// The steps of a move.
    Move,
    /// Pub/sub messages. Unlike other steps, these must not be applied twice.
    Publish,
}

/// The delay before the next try of a step.
#[derive(Clone, Copy, Debug, Default)]
struct Backoff {
    until: Instant,
    delay: Duration,
}

impl Backoff {
    fn fail(&mut self, now: Instant) {
        self.delay = (self.delay * 2).clamp(RETRY_MIN, RETRY_MAX);
        self.until = now.after(self.delay);
    }
}

/// A node's state for sharding, outside the replicated state.
#[derive(Default)]
pub(crate) struct Shards {
    description: Description,
    /// The id of each request in flight, and whether it is from the present leadership.
    in_flight: BTreeMap<(u32, Lane), (u64, bool)>,
    last_id: u64,
    /// The requests for the next output.
    pub(crate) requests: Vec<StepRequest>,
    /// Counts the requests of clients, so that background work can yield to them.
    client_requests: u64,
    leader: Option<Box<Leader>>,
}

/// The state of one leadership.
#[derive(Default)]
struct Leader {
    announcer: Announcer,
    mover: Mover,
    purger: Purger,
    relay: Relay,
    /// The last step that this leader has appended to its own log, until it is applied.
    own_entry: Option<LogIndex>,
    /// The versions of the record and the description at the last round of work.
    seen: (LogIndex, u64),
    /// The time of the next round of work if the state does not change.
    wake_at: Instant,
}

impl Leader {
    fn wake(&mut self, at: Instant) {
        self.wake_at = self.wake_at.min(at);
    }
}

impl Node {
    /// Reports the group's cluster id and members. A leader announces nothing before this call.
    pub fn describe_group(&mut self, cluster: ClusterId, members: Vec<GroupMember>) {
        self.shards.description.set_members(cluster, members);
    }

    /// Reports the outcome of a [`StepRequest`].
    pub fn step_replied(&mut self, now: &Now, id: u64, outcome: Result<(), StepError>) {
        self.now = now.monotonic;
        let found = self.shards.in_flight.extract_if(.., |_, (own, _)| *own == id).next();
        let Some(mut leader) = self.shards.leader.take() else { return };
        leader.wake(self.now);
        match found {
            Some(((group, Lane::Announce), (_, true))) => {
                leader.announcer.on_reply(self.now, group, &outcome);
            }
            Some(((_, Lane::Move), (_, true))) => self.on_move_reply(&mut leader.mover, outcome),
            _ => {}
        }
        self.shards.leader = Some(leader);
    }

    /// Discards the state of an earlier leadership.
    pub(crate) fn end_shard_leadership(&mut self) {
        if let Some(mut leader) = self.shards.leader.take() {
            leader.mover.end_attempt(&mut self.state);
            self.shards.in_flight.values_mut().for_each(|(_, is_current)| *is_current = false);
        }
        self.state.store.published = Published::default();
    }

    /// Starts a leadership whose first entry has this index.
    pub(crate) fn begin_shard_leadership(&mut self, first: LogIndex) {
        self.end_shard_leadership();
        self.shards.leader = Some(Box::default());
        self.state.store.published = Published::after(first);
    }

    /// Returns when the leader must next tick for sharding.
    #[inline]
    pub(crate) fn shards_deadline(&self) -> Instant {
        let leader = self.shards.leader.as_ref().filter(|_| self.state.store.is_sharded());
        leader.map_or(Instant::NEVER, |leader| self.deadline_of(leader))
    }

    fn deadline_of(&self, leader: &Leader) -> Instant {
        if !self.is_ready() || self.is_midway() {
            return Instant::NEVER;
        }
        let has_news = leader.seen != self.shard_versions()
            || leader.own_entry.is_some_and(|index| index <= self.applied())
            || self.shards.description.has_other_users(&self.state.store)
            || !self.state.store.published.is_empty();
        if has_news { self.now } else { leader.wake_at }
    }

    fn shard_versions(&self) -> (LogIndex, u64) {
        (self.state.store.record_version(), self.shards.description.revision)
    }

    /// Takes the steps that are due.
    #[inline]
    pub(crate) fn tick_shards(&mut self) {
        if self.shards.leader.is_some() && !self.raft.is_leader() {
            self.end_shard_leadership();
        }
        if self.state.store.is_sharded() {
            self.take_due_steps();
        }
    }

    #[inline(never)]
    fn take_due_steps(&mut self) {
        let is_due = self.shards_deadline() <= self.now;
        let has_new_users = self.shards.description.follow_users(&self.state.store);
        let may_work = self.is_ready() && !self.is_midway() && (is_due || has_new_users);
        let Some(mut leader) = self.shards.leader.take_if(|_| may_work) else { return };
        (leader.seen, leader.wake_at) = (self.shard_versions(), Instant::NEVER);
        leader.own_entry.take_if(|index| *index <= self.applied());
        // In the order of their urgency, because only one appends to the own log at a time.
        self.drive_move(&mut leader);
        self.announce(&mut leader);
        self.purge(&mut leader);
        self.relay(&mut leader.relay);
        self.shards.leader = Some(leader);
    }

    fn envelope(&self, to: u32, step: Step) -> Envelope {
        let store = self.state.store.record().map_or(0, |record| record.map.store);
        Envelope::new(store, to, step)
    }

    fn is_lane_free(&self, group: u32, lane: Lane) -> bool {
        !self.shards.in_flight.contains_key(&(group, lane))
    }

    /// Sends a step on a free lane.
    fn send_step(&mut self, lane: Lane, envelope: &Envelope, items: &[u8]) {
        let (shards, group) = (&mut self.shards, envelope.to);
        shards.last_id += 1;
        let id = shards.last_id;
        assert!(shards.in_flight.insert((group, lane), (id, true)).is_none(), "the lane is free");
        shards.requests.push(StepRequest { id, group, lane, call: envelope.encode_call(items) });
    }

    /// Appends a step to this group's log. Returns false if it has to wait; the leader is then
    /// woken again.
    fn append_step(&mut self, leader: &mut Leader, step: Step) -> bool {
        if leader.own_entry.is_some() {
            return false;
        }
        let own = self.state.store.record().map_or(0, |record| record.map.own);
        let call = self.envelope(own, step).encode_call(&[]);
        if !self.is_transferring() {
            leader.own_entry = self.push_own(&Command::new(Op::Call(Call::trusted(&call))));
        }
        if leader.own_entry.is_none() {
            leader.wake(self.now.after(RETRY_MAX / 10));
        }
        leader.own_entry.is_some()
    }

    /// Returns when background work may go on after a step that `began` with this count of client
    /// requests. While clients are active, it pauses for as long as the step has taken.
    fn yield_until(&self, began: (Instant, u64)) -> Instant {
        match self.shards.client_requests == began.1 {
            true => self.now,
            false => self.now.after(self.now.since(began.0).min(YIELD_MAX)),
        }
    }

    /// Returns the argument for a later [`yield_until`](Node::yield_until).
    fn begin_work(&self) -> (Instant, u64) {
        (self.now, self.shards.client_requests)
    }
}
