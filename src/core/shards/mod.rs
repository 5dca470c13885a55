//! The leader's work in a [sharded store](kvorum_protocol::shards): it decides when to take each
//! step. `state::shards` applies the steps.
//!
//! - `admission` holds back or redirects the requests for slots that are not served here.
//! - `announcer` sends the group's description to the others, and the root's orders and `news`.
//! - `mover` drives a move from this group, with the `copier` and the `throttle`.
//! - `purger` deletes the keys that a move has left behind.
//! - `relay` passes pub/sub messages on to the groups that have an `audience`.
//! - `upkeep` finishes the moves that were set aside, and rotates the secret.
//!
//! On every member, `suspension` suspends a group whose record may not be its latest. Operators
//! repair a store with `reconcile`, `rejoin` and the steps in `extension`.
//!
//! Nothing of the leader's work outlives a term. The next leader derives it from the applied state,
//! and so starts only once it has applied the first entry of its term.

mod admission;
mod announcer;
mod audience;
mod copied;
mod copier;
mod evidence;
mod mover;
mod news;
mod purger;
mod reconcile;
mod rejoin;
mod relay;
mod suspension;
mod throttle;
mod upkeep;

use std::collections::BTreeMap;
use std::time::Duration;

use kvorum_protocol::command::Call;
use kvorum_protocol::limits::LEASES;
use kvorum_protocol::shards::{
    Departure, Envelope, GroupMember, Phase, Record, Status, Step, StepError, Totals,
};
use kvorum_protocol::{ClusterId, Command, LogIndex, Op};
use kvorum_state::shards::holds_data;
use kvorum_state::store::extension::ExtraEnvelope;
use kvorum_state::store::published::Published;
use kvorum_state::store::tier::{Tier, Waiter};

use crate::conditions::Condition;
use crate::replicated::ReplicatedState;
use crate::shards::announcer::{Announcer, Description};
use crate::shards::mover::Mover;
use crate::shards::purger::Purger;
use crate::shards::relay::Relay;
use crate::shards::suspension::Findings;
use crate::shards::upkeep::Upkeep;
use crate::time::{Instant, Now};

pub use crate::output::{Lane, StepRequest};
pub use crate::refusal::Unread;
pub(crate) use admission::envelope_of;
pub use copied::Copied;
pub(crate) use copied::Gap;
pub use evidence::Evidence;
pub use kvorum_state::shards::items::encode_backup_item;
pub use kvorum_state::store::extension::{
    BACKUP_SOURCE, Extension, ExtraStep, HeldCopy, Secret, StatusExtension, absent_groups,
    encode_extended, is_complete,
};
pub use reconcile::{Holdings, Reconciliation, Scope, reconcile};
pub use rejoin::Rejoin;
pub use suspension::{
    FORMING, LOST, REBUILT, RESTORED, Rejection, Trust, is_joining, without_code,
};
pub(crate) use suspension::{OUTDATED, REMOVED};

/// The delay before a failed step is first sent again. It doubles up to the maximum.
const RETRY_MIN: Duration = Duration::from_millis(2);
const RETRY_MAX: Duration = Duration::from_millis(200);

/// The longest pause that background work makes for the sake of clients.
const YIELD_MAX: Duration = Duration::from_millis(20);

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
    audience: audience::Audience,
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
    /// The versions of the record, the description and the cluster at the last round of work.
    seen: (LogIndex, u64, u16),
    /// The time of the next round of work if the state does not change.
    wake_at: Instant,
}

impl Leader {
    fn wake(&mut self, at: Instant) {
        self.wake_at = self.wake_at.min(at);
    }

    /// Appends a step to this group's log. Returns false if it has to wait; the leader is then
    /// woken again.
    fn append_step(&mut self, replicated: &mut ReplicatedState, step: impl Into<Outgoing>) -> bool {
        if self.own_entry.is_some() {
            return false;
        }
        let own = replicated.state.store.slots.record().map_or(0, |record| record.map.own);
        let call = encode_step(replicated, own, step, &[]);
        if !replicated.raft.is_transferring() {
            self.own_entry = replicated.push_own(&Command::new(Op::Call(Call::trusted(&call))));
        }
        if self.own_entry.is_none() {
            self.wake(replicated.raft.now().after(RETRY_MAX / 10));
        }
        self.own_entry.is_some()
    }
}

impl Shards {
    /// Reports the group's cluster id and members.
    pub(crate) fn describe_group(&mut self, cluster: ClusterId, members: Vec<GroupMember>) {
        self.description.set_members(cluster, members);
    }

    /// Reports the outcome of a [`StepRequest`].
    pub(crate) fn step_replied(
        &mut self,
        replicated: &mut ReplicatedState,
        now: &Now,
        id: u64,
        outcome: Result<(), StepError>,
    ) {
        replicated.raft.set_now(now);
        let found = self.in_flight.extract_if(.., |_, (own, _)| *own == id).next();
        let Some(mut leader) = self.leader.take() else { return };
        leader.wake(replicated.raft.now());
        match found {
            Some(((group, Lane::Announce), (_, true))) => {
                leader.announcer.on_reply(replicated.raft.now(), group, &outcome);
            }
            Some(((group, Lane::Upkeep), (_, true))) => {
                leader.upkeep.on_reply(replicated.raft.now(), group, &outcome);
            }
            Some(((group, Lane::Publish), (_, true))) => {
                leader.relay.on_reply(replicated.raft.now(), group, &outcome)
            }
            Some(((_, Lane::Move), (_, true))) => {
                self.on_move_reply(replicated, &mut leader.mover, outcome)
            }
            _ => {}
        }
        self.leader = Some(leader);
    }

    /// Discards the state of an earlier leadership.
    fn end_leadership(&mut self, replicated: &mut ReplicatedState) {
        if let Some(mut leader) = self.leader.take() {
            leader.mover.end_attempt(&mut replicated.state);
            self.in_flight.values_mut().for_each(|(_, is_current)| *is_current = false);
        }
        replicated.state.store.published = Published::default();
    }

    /// Starts a leadership whose first entry has this index.
    pub(crate) fn begin_leadership(&mut self, replicated: &mut ReplicatedState, first: LogIndex) {
        self.end_leadership(replicated);
        self.leader = Some(Box::default());
        replicated.state.store.published = Published::after(first);
    }

    /// Returns when the leader must next tick for sharding.
    #[inline]
    pub(crate) fn deadline(&self, replicated: &ReplicatedState) -> Instant {
        let leader = self.leader.as_ref().filter(|_| replicated.state.store.slots.is_sharded());
        leader.map_or(Instant::NEVER, |leader| self.deadline_of(replicated, leader))
    }

    fn deadline_of(&self, replicated: &ReplicatedState, leader: &Leader) -> Instant {
        if !self.may_work(replicated) {
            return Instant::NEVER;
        }
        let tier = Tier::of(&replicated.state.store);
        let has_news = leader.seen != self.shard_versions(replicated)
            || tier.is_some_and(|tier| tier.ready_waiters().contains(&Waiter::Move))
            || leader.own_entry.is_some_and(|index| index <= replicated.applied())
            || self.description.has_other_users(&replicated.state.store)
            || !replicated.state.store.published.is_empty();
        if has_news { replicated.raft.now() } else { leader.wake_at }
    }

    /// Whether the leader may act on its state. An outdated one would spread old users and keys.
    fn may_work(&self, replicated: &ReplicatedState) -> bool {
        replicated.is_ready()
            && !replicated.is_midway()
            && !self.is_asking()
            && !self.is_superseded(replicated)
    }

    fn shard_versions(&self, replicated: &ReplicatedState) -> (LogIndex, u64, u16) {
        let state = &replicated.state;
        (state.store.slots.record_version(), self.description.revision, state.metadata.version)
    }

    /// Takes the steps that are due.
    #[inline]
    pub(crate) fn tick(&mut self, replicated: &mut ReplicatedState) {
        if self.leader.is_some() && !replicated.raft.is_leader() {
            self.end_leadership(replicated);
        }
        if replicated.state.store.slots.is_sharded() {
            self.take_due_steps(replicated);
        }
    }

    #[inline(never)]
    fn take_due_steps(&mut self, replicated: &mut ReplicatedState) {
        self.update_suspension(replicated);
        let is_due = self.deadline(replicated) <= replicated.raft.now();
        let has_new_users = self.description.follow_users(&replicated.state.store);
        let may_work = self.may_work(replicated) && (is_due || has_new_users);
        let Some(mut leader) = self.leader.take_if(|_| may_work) else { return };
        leader.seen = self.shard_versions(replicated);
        leader.wake_at = Instant::NEVER;
        leader.own_entry.take_if(|index| *index <= replicated.applied());
        // In the order of their urgency, because only one appends to the own log at a time.
        self.drive_move(replicated, &mut leader);
        self.announce(replicated, &mut leader);
        self.keep_up(replicated, &mut leader);
        self.purge(replicated, &mut leader);
        self.relay(replicated, &mut leader);
        self.leader = Some(leader);
    }

    fn is_lane_free(&self, group: u32, lane: Lane) -> bool {
        !self.in_flight.contains_key(&(group, lane))
    }

    /// Sends a step on a free lane. Only a piece has `items`.
    fn send_step(
        &mut self,
        replicated: &ReplicatedState,
        group: u32,
        lane: Lane,
        step: impl Into<Outgoing>,
        items: &[u8],
    ) {
        let call = encode_step(replicated, group, step, items);
        let shards = self;
        shards.last_id += 1;
        let id = shards.last_id;
        assert!(shards.in_flight.insert((group, lane), (id, true)).is_none(), "the lane is free");
        shards.requests.push(StepRequest { id, group, lane, call });
    }

    /// Returns when background work may go on after a step that `began` with this count of client
    /// requests. While clients are active, it pauses for as long as the step has taken.
    fn yield_until(&self, replicated: &ReplicatedState, began: (Instant, u64)) -> Instant {
        match self.client_requests == began.1 {
            true => replicated.raft.now(),
            false => {
                replicated.raft.now().after(replicated.raft.now().since(began.0).min(YIELD_MAX))
            }
        }
    }

    /// Returns the argument for a later `yield_until`.
    fn begin_work(&self, replicated: &ReplicatedState) -> (Instant, u64) {
        (replicated.raft.now(), self.client_requests)
    }

    /// Returns the additions to [`shard_status`](crate::Node::shard_status).
    pub(crate) fn shard_status_extension(&self, replicated: &ReplicatedState) -> StatusExtension {
        let (record, extension) =
            (replicated.state.store.slots.record(), replicated.state.store.slots.extension());
        let leader = self.leader.as_ref().filter(|_| replicated.raft.is_leader());
        let (end, commit) = (replicated.raft.log().end(), replicated.raft.log().committed_end());
        StatusExtension {
            node: replicated.config.id.0.into(),
            cluster_version: replicated.state.metadata.version.into(),
            last_term: end.term.0,
            last_index: end.index.0,
            commit_index: commit.index.0,
            commit_time_ms: commit.time.0,
            copies: record.map(|record| extension.all_copies(record)).unwrap_or_default(),
            suspension: self.suspension(replicated).map(str::to_owned),
            index: replicated.applied().0,
            secret_version: extension.secret_version,
            is_rotating: extension.is_rotating(),
            lacking_secret: leader
                .map(|it| it.upkeep.lacking_secret(replicated))
                .unwrap_or_default(),
            join_token: None,
            awaits_voters: replicated.raft.health().conditions().has(Condition::AwaitingVoters),
            users_version: record.map_or(0, |record| record.users_version),
        }
    }

    /// Returns the node's report, without the fields that the server fills in.
    pub(crate) fn shard_status(&self, replicated: &ReplicatedState) -> Status {
        let store = &replicated.state.store;
        let (record, leader) =
            (store.slots.record(), self.leader.as_ref().filter(|_| replicated.raft.is_leader()));
        let departure = record.and_then(|record| record.departure.clone());
        let totals = match record.filter(|_| !store.slots.is_counting()) {
            Some(record) => store.slots.totals(record.map.slots_of(record.map.own).iter()),
            None => Totals {
                keys: store.keys() as u64,
                bytes: store.databases.key_bytes(),
                leases: if store.leases.has_any() {
                    store.database(LEASES).count().1 as u64
                } else {
                    0
                },
            },
        };
        let mover = leader.filter(|_| departure.is_some()).map(|leader| &leader.mover);
        Status {
            map: record.map(|record| record.map.clone()),
            schedule: record.map(|record| record.schedule.clone()).unwrap_or_default(),
            departure,
            progress: mover.map(|mover| mover.progress(&replicated.state)),
            time_ms: store.time().max(replicated.state.read_time).0,
            totals,
            memory_bytes: replicated.state.bytes() as u64,
            memory_max: replicated.config.memory_total(),
            uninformed: leader
                .map(|leader| self.uninformed(replicated, &leader.announcer))
                .unwrap_or_default(),
            holds_data: holds_data(store),
            ..Status::default()
        }
    }
}

/// Returns the call of a step for a group. Only a piece has `items`.
fn encode_step(
    replicated: &ReplicatedState,
    to: u32,
    step: impl Into<Outgoing>,
    items: &[u8],
) -> Vec<u8> {
    let Outgoing { mut envelope, mut extra } = step.into();
    if let Some(Record { map, .. }) = replicated.state.store.slots.record() {
        envelope.store = map.store;
        envelope.to = to;
        extra.cluster = map.group(to).filter(|_| to != map.own).map_or(0, |it| it.cluster);
    }
    envelope.encode_extended_call(&extra, items)
}
