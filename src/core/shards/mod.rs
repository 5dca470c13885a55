//! The leader's work in a [sharded store](kvorum_protocol::shards): it decides when to take each
//! step. `state::shards` applies the steps.
//!
//! - `admission` holds back or redirects the requests for slots that are not served here.
//! - `announcer` sends the group's description to the other groups, and the root's orders.
//! - `mover` drives a move from this group, with the `copier` and the `throttle`.
//! - `purger` deletes the keys that a move has left behind.
//! - `relay` passes pub/sub messages on to the other groups.
//! - `upkeep` finishes the moves that were set aside, and rotates the secret.
//!
//! On every member, `suspension` suspends a group whose record may not be its latest. Operators
//! repair a store with `reconcile` and the steps in `extension`.
//!
//! Nothing of the leader's work outlives a term. The next leader derives it from the applied state,
//! and so starts only once it has applied the first entry of its term.

mod admission;
mod announcer;
mod copier;
mod mover;
mod purger;
mod reconcile;
mod relay;
mod status;
mod suspension;
mod throttle;
mod upkeep;

use std::collections::BTreeMap;
use std::time::Duration;

use kvorum_protocol::command::Call;
use kvorum_protocol::shards::{Departure, Envelope, GroupMember, Phase, Record, Step, StepError};
use kvorum_protocol::{ClusterId, Command, LogIndex, Op};
use kvorum_state::shards::extension::ExtraEnvelope;
use kvorum_state::shards::published::Published;

use crate::node::Node;
use crate::shards::announcer::{Announcer, Description};
use crate::shards::mover::Mover;
use crate::shards::purger::Purger;
use crate::shards::relay::Relay;
use crate::shards::suspension::Findings;
use crate::shards::upkeep::Upkeep;
use crate::time::{Instant, Now};

pub(crate) use admission::envelope_of;
pub use kvorum_state::shards::extension::{
    BACKUP_SOURCE, Extension, ExtraStep, HeldCopy, MALFORMED, Secret, StatusExtension,
    absent_groups, encode_extended, is_complete,
};
pub use kvorum_state::shards::items::encode_backup_item;
pub use reconcile::{Holdings, Reconciliation, reconcile};
pub use suspension::{LOST, RESTORED, Rejection, Trust, without_code};
pub(crate) use suspension::{OUTDATED, REMOVED};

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
    /// The outcomes of earlier moves, the secret and probes.
    Upkeep,
}

/// A step of either kind, with the other fields of its envelope.
#[derive(Default)]
struct Outgoing {
    envelope: Envelope,
    extra: ExtraEnvelope,
}

impl From<Step> for Outgoing {
    fn from(step: Step) -> Outgoing {
        let envelope = Envelope { step: Some(step), ..Envelope::default() };
        Outgoing { envelope, ..Outgoing::default() }
    }
}

impl From<ExtraStep> for Outgoing {
    fn from(step: ExtraStep) -> Outgoing {
        let extra = ExtraEnvelope { step: Some(step), ..ExtraEnvelope::default() };
        Outgoing { extra, ..Outgoing::default() }
    }
}

/// Returns the step that sends the target the outcome of a move that is given or aborted.
fn outcome_of(departure: &Departure) -> Step {
    match departure.phase() {
        Phase::Given => Step::Take(departure.handover()),
        _ => Step::Drop(departure.order.number),
    }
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
    findings: Findings,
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
    upkeep: Upkeep,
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
        self.raft.set_now(now);
        let found = self.shards.in_flight.extract_if(.., |_, (own, _)| *own == id).next();
        let Some(mut leader) = self.shards.leader.take() else { return };
        leader.wake(self.raft.now());
        match found {
            Some(((group, Lane::Announce), (_, true))) => {
                leader.announcer.on_reply(self.raft.now(), group, &outcome);
            }
            Some(((group, Lane::Upkeep), (_, true))) => {
                leader.upkeep.on_reply(self.raft.now(), group, &outcome);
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
        if !self.may_work() {
            return Instant::NEVER;
        }
        let has_news = leader.seen != self.shard_versions()
            || leader.own_entry.is_some_and(|index| index <= self.applied())
            || self.shards.description.has_other_users(&self.state.store)
            || !self.state.store.published.is_empty();
        if has_news { self.raft.now() } else { leader.wake_at }
    }

    /// Whether the leader may act on its state. An outdated one would spread old users and keys.
    fn may_work(&self) -> bool {
        self.is_ready() && !self.is_midway() && !self.is_asking() && !self.is_superseded()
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
        self.update_suspension();
        let is_due = self.shards_deadline() <= self.raft.now();
        let has_new_users = self.shards.description.follow_users(&self.state.store);
        let may_work = self.may_work() && (is_due || has_new_users);
        let Some(mut leader) = self.shards.leader.take_if(|_| may_work) else { return };
        (leader.seen, leader.wake_at) = (self.shard_versions(), Instant::NEVER);
        leader.own_entry.take_if(|index| *index <= self.applied());
        // In the order of their urgency, because only one appends to the own log at a time.
        self.drive_move(&mut leader);
        self.announce(&mut leader);
        self.keep_up(&mut leader);
        self.purge(&mut leader);
        self.relay(&mut leader.relay);
        self.shards.leader = Some(leader);
    }

    /// Returns the call of a step for a group. Only a piece has `items`.
    fn encode_step(&self, to: u32, step: impl Into<Outgoing>, items: &[u8]) -> Vec<u8> {
        let Outgoing { mut envelope, mut extra } = step.into();
        if let Some(Record { map, .. }) = self.state.store.record() {
            (envelope.store, envelope.to) = (map.store, to);
            extra.cluster = map.group(to).filter(|_| to != map.own).map_or(0, |it| it.cluster);
        }
        envelope.encode_extended_call(&extra, items)
    }

    fn is_lane_free(&self, group: u32, lane: Lane) -> bool {
        !self.shards.in_flight.contains_key(&(group, lane))
    }

    /// Sends a step on a free lane. Only a piece has `items`.
    fn send_step(&mut self, group: u32, lane: Lane, step: impl Into<Outgoing>, items: &[u8]) {
        let call = self.encode_step(group, step, items);
        let shards = &mut self.shards;
        shards.last_id += 1;
        let id = shards.last_id;
        assert!(shards.in_flight.insert((group, lane), (id, true)).is_none(), "the lane is free");
        shards.requests.push(StepRequest { id, group, lane, call });
    }

    /// Appends a step to this group's log. Returns false if it has to wait; the leader is then
    /// woken again.
    fn append_step(&mut self, leader: &mut Leader, step: impl Into<Outgoing>) -> bool {
        if leader.own_entry.is_some() {
            return false;
        }
        let own = self.state.store.record().map_or(0, |record| record.map.own);
        let call = self.encode_step(own, step, &[]);
        if !self.raft.is_transferring() {
            leader.own_entry = self.push_own(&Command::new(Op::Call(Call::trusted(&call))));
        }
        if leader.own_entry.is_none() {
            leader.wake(self.raft.now().after(RETRY_MAX / 10));
        }
        leader.own_entry.is_some()
    }

    /// Returns when background work may go on after a step that `began` with this count of client
    /// requests. While clients are active, it pauses for as long as the step has taken.
    fn yield_until(&self, began: (Instant, u64)) -> Instant {
        match self.shards.client_requests == began.1 {
            true => self.raft.now(),
            false => self.raft.now().after(self.raft.now().since(began.0).min(YIELD_MAX)),
        }
    }

    /// Returns the argument for a later [`yield_until`](Node::yield_until).
    fn begin_work(&self) -> (Instant, u64) {
        (self.raft.now(), self.shards.client_requests)
    }
}
