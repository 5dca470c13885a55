//! Raft, without I/O and without the state machine. Apart from member lists, entries are opaque.
//!
//! - `role`: term, vote and role; `election`: campaigning, voting and stepping down, with the
//!   `election_timer`; `transfer`: leadership transfer; `stall`: a leader that commits nothing.
//! - `formation`: the first election of a cluster, which waits for all voters.
//! - `log`: the in-memory log tail, with its `terms` and its disk `capacity`.
//! - `leading`: replication and commit, with the `progress` of each member; `following`: the
//!   follower's side; `local`: the state that both borrow.
//! - `confirming`: the proof of leadership that a read needs; `read_lease`: a proof without
//!   messages; `grants` and `holding`: the parts of that lease which other members use.
//! - `unsynced`: commits before a majority's sync, with the `dirty_flag`; `uncertainty`: elections
//!   after a power failure.
//! - `receive`: message dispatch; `outbox`: the output; `install`: snapshots and compaction.
//! - `membership`: the current member list; `member_changes`: membership changes.
//! - `clock`: log time; `throttle`: slowing writers down for a lagging voter; `keepalive`: staying
//!   in the cluster during a long command.
//! - `health`: the conditions of the members.
//! - `event`: the cluster events that the shell logs; `recorder`: their detection and queue.

mod announcing;
mod capacity;
mod clock;
mod confirming;
mod course;
mod dirty_flag;
mod election;
mod election_timer;
mod event;
mod following;
mod formation;
mod grants;
mod health;
mod holding;
#[cfg(feature = "seeded-bugs")]
mod injected_bugs;
mod install;
mod keepalive;
mod leading;
mod local;
mod log;
mod member_changes;
mod member_versions;
mod membership;
mod outbox;
mod progress;
mod quorum;
mod read_lease;
mod receive;
mod recorder;
mod restored;
mod role;
mod space;
mod stall;
mod terms;
mod throttle;
mod transfer;
mod uncertainty;
mod unsynced;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use kvorum_crash::inject_bug;
use kvorum_protocol::batch::MemoryLimit;
use kvorum_protocol::peer::{Level, Message};
use kvorum_protocol::{Batch, LogIndex, Lsn, MemberList, NodeId, Quorum, Term};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

pub(crate) use crate::raft::announcing::ANNOUNCEMENT_ID;
use crate::raft::capacity::LogCapacity;
use crate::raft::clock::Clocks;
use crate::raft::dirty_flag::FlagState;
use crate::raft::election_timer::ElectionTimer;
use crate::raft::following::Following;
use crate::raft::leading::Leading;
use crate::raft::local::Local;
use crate::raft::log::Log;
use crate::raft::membership::Membership;
use crate::raft::outbox::Outbox;
use crate::raft::recorder::EventRecorder;
use crate::raft::throttle::Throttle;
use crate::raft::uncertainty::Uncertainty;
use crate::raft::unsynced::{Policy, Syncs};
use crate::time::{Instant, Now};

pub use capacity::{NextSegment, RECORD_OVERHEAD_BYTES};
pub use clock::ClockJump;
pub(crate) use confirming::RoundDemand;
pub use confirming::{Condition, Leadership};
pub use dirty_flag::DirtyFlag;
pub use event::{ClusterEvent, EventKind, EventReason};
pub use formation::Formation;
pub use health::{Health, HealthReport};
pub use holding::Coverage;
pub use keepalive::Keepalive;
pub use log::{EntryId, LogEnd, LogStart};
pub use member_changes::ChangeRefusal;
pub(crate) use outbox::Ready;
pub use outbox::{Fetch, Record, SnapshotFetch, SnapshotPart};
pub use progress::MemberProgress;
pub use quorum::{Needed, majority, reached_by};
pub use read_lease::ReadLease;
pub use receive::Violation;
pub use role::{Election, RaftRole};
pub(crate) use space::Excessive;
pub(crate) use stall::BYTES_PER_TIMEOUT;
pub use terms::{TermCrcs, Terms};
pub use transfer::TransferError;
pub use uncertainty::Ballot;
pub(crate) use unsynced::UNSYNCED_ENTRIES_MAX;
pub use unsynced::{SyncSetting, SyncState};

/// The settings of Raft. [`NodeConfig`](crate::NodeConfig) describes them.
pub(crate) struct RaftConfig {
    pub(crate) id: NodeId,
    pub(crate) bootstraps_with_majority: bool,
    pub(crate) heartbeat: Duration,
    pub(crate) election_timeout: Duration,
    pub(crate) resend_timeout: Duration,
    pub(crate) read_lease: Option<Duration>,
    /// The default timeout of a request.
    pub(crate) request_timeout: Duration,
    pub(crate) promotion_lag_max: u64,
    pub(crate) log_cache_bytes: usize,
    pub(crate) seed: u64,
    /// The default W and R, for which a membership change must leave enough voters.
    pub(crate) quorums: [Quorum; 2],
    pub(crate) fsync: SyncSetting,
    pub(crate) unsynced_entries_max: u32,
}

/// The durable state from which a member starts.
#[derive(Default)]
pub(crate) struct Stored {
    pub(crate) log: LogStart,
    pub(crate) log_capacity_bytes: u64,
    pub(crate) term: Term,
    pub(crate) voted_for: Option<NodeId>,
    /// Member lists by entry index: the last committed one, and all later ones.
    pub(crate) lists: Vec<(LogIndex, MemberList)>,
    /// The end of the snapshot, if the log on disk does not reach it.
    pub(crate) snapshot: Option<LogEnd>,
    pub(crate) flag: DirtyFlag,
    /// Whether the state comes from a restore, and no term has begun since.
    pub(crate) is_restored: bool,
}

/// A change to which the application must react before it calls Raft again.
#[derive(Debug)]
pub(crate) enum Transition {
    /// A later term has begun.
    NewTerm,
    /// The leader has failed or timed out, so it will not reply.
    LeaderLost,
    /// This follower has a new leader or a new connection. Earlier messages may be lost.
    Connected,
    /// This node is the leader. The application must push the first entry of the term.
    Elected,
    /// This node is no longer the leader of `term`. `open` has the entries that were not sealed.
    SteppedDown { term: Term, open: Option<Batch> },
    /// The members have changed, and a commit now needs `majority` voters.
    Members { majority: usize },
}

/// One member of a Raft group.
///
/// The application drives it in turns, as `raft/tests.rs` shows:
///
/// 1. It calls `tick`, and passes each message to `accept` and then to `step`.
/// 2. It calls `decide`, and applies the committed entries of the log.
/// 3. A leader pushes entries, and calls `seal` and `replicate`. A follower calls `acknowledge`.
/// 4. It performs the I/O that is `ready`, and marks the synced records of the log as durable.
///
/// After each call it takes the transitions. The public methods cause none.
pub struct Raft {
    local: Local,
    /// Leader state. `Some` if and only if this node is the leader.
    leading: Option<Box<Leading>>,
    /// Follower state.
    following: Following,
    /// The last round of an earlier leadership, kept only by `ReadsSurviveLeadership`.
    #[cfg(feature = "seeded-bugs")]
    kept_round: u64,
}

impl Raft {
    /// Creates a follower or learner.
    pub(crate) fn new(config: RaftConfig, stored: Stored) -> Raft {
        let restored = LogEnd { index: stored.log.floor, ..stored.log.committed };
        let mut local = Local {
            restored: stored.is_restored.then_some(restored),
            election: Election::new(config.id, Vec::new(), stored.term, stored.voted_for),
            election_timer: ElectionTimer::new(config.election_timeout),
            log: Log::new(stored.log, 0),
            membership: Membership::new(config.id, stored.lists),
            empty_voters: Vec::new(),
            promise_end: None,
            is_stopping: false,
            abstains_until: Instant::default(),
            clocks: Clocks::default(),
            throttle: Throttle::default(),
            policy: Policy::default(),
            syncs: Syncs::default(),
            flag: FlagState::new(stored.flag),
            uncertainty: Uncertainty::default(),
            now: Instant::default(),
            rng: SmallRng::seed_from_u64(config.seed),
            events: EventRecorder::default(),
            health: Health::default(),
            versions: BTreeMap::new(),
            outbox: Outbox::default(),
            transitions: VecDeque::new(),
            #[cfg(feature = "seeded-bugs")]
            bug: None,
            config,
        };
        local.log.capacity = LogCapacity::new(stored.log_capacity_bytes);
        if stored.flag.level > Level::Always && !stored.flag.is_certain {
            local.uncertainty.since_start =
                Some((stored.flag.level, local.rng.random::<u64>() | 1));
        }
        local.follow_members();
        if let Some(end) = stored.snapshot {
            local.continue_after_snapshot(end);
        }
        // The first entry of a new cluster has term 0. A joining member's own entry comes last.
        let is_listed = local.membership.committed().1.get(local.config.id).is_some();
        local.health = Health::new(local.log.committed_end().term > Term(0) && is_listed);
        let following = Following { matched: local.log.committed(), ..Following::default() };
        Raft {
            local,
            leading: None,
            following,
            #[cfg(feature = "seeded-bugs")]
            kept_round: 0,
        }
    }

    /// Runs the timers.
    pub(crate) fn tick(&mut self, now: &Now) {
        self.local.now = now.monotonic;
        self.local.check_clock_jump(now);
        if self.local.health.is_due(now.monotonic) {
            self.check_health();
        }
        let Some(leading) = &mut self.leading else { return self.tick_election() };
        if let Err(reason) = leading.tick(&mut self.local) {
            self.step_down(reason);
        }
    }

    /// Returns when the next [`tick`](Raft::tick) is due.
    pub(crate) fn deadline(&self) -> Instant {
        let of_role = match &self.leading {
            Some(leading) => leading
                .deadline(self.local.membership.is_alone())
                .min(self.local.throttle.deadline()),
            None if self.local.election.vote_lsn() > self.local.log.durable_lsn() => Instant::NEVER,
            None => self.local.election_timer.deadline().unwrap_or_default(),
        };
        of_role.min(self.local.health.deadline()).min(self.local.sync_deadline())
    }

    /// Wins an election and commits entries, if enough votes and acknowledgements have arrived.
    pub(crate) fn decide(&mut self) {
        self.win_election();
        if self.local.is_buffered() {
            self.sync_state_mut().update_durability();
        }
        self.advance_commit();
        self.following.commit_announced(&mut self.local);
    }

    /// Seals the open batch, which must have entries. Its header gets the log time and the
    /// application's `limit`.
    pub(crate) fn seal(&mut self, now: &Now, limit: MemoryLimit) {
        let time = self.local.take_log_time(now);
        self.local.log.set_memory_limit(limit);
        if let Some(staged) = self.local.log.seal(self.local.election.term(), time) {
            self.local.keep_record(staged);
        }
    }

    /// Skips `count` indexes. The open batch must be empty.
    pub(crate) fn skip(&mut self, count: u32) {
        let gap = self.local.log.skip(self.local.election.term(), count);
        self.local.keep_record(gap);
        self.sync_state_mut().require_sync();
    }

    /// Sends a message of the application, in order with those of Raft.
    pub(crate) fn send(&mut self, to: NodeId, message: Message) {
        self.local.send(to, message);
    }

    /// Returns the output, for the caller to drain.
    pub(crate) fn ready(&mut self) -> &mut Ready {
        self.local.outbox.release(self.local.log.durable_lsn());
        &mut self.local.outbox.ready
    }

    /// Takes the oldest transition to which the application has not reacted.
    #[inline]
    pub(crate) fn next_transition(&mut self) -> Option<Transition> {
        self.local.transitions.pop_front()
    }

    /// Draws from the node's only random number generator.
    pub(crate) fn random(&mut self) -> u64 {
        self.local.rng.random()
    }

    /// Notes the time of an event of the application.
    pub(crate) fn set_now(&mut self, now: &Now) {
        self.local.now = now.monotonic;
    }

    /// Returns the highest cluster version that a member supports; `None` before its handshake.
    pub(crate) fn version_of(&self, member: NodeId) -> Option<u16> {
        self.local.versions.get(&member).copied()
    }

    /// Returns the time of the last event.
    #[inline]
    pub fn now(&self) -> Instant {
        self.local.now
    }

    /// Returns the log.
    #[inline]
    pub fn log(&self) -> &Log {
        &self.local.log
    }

    /// Returns the log, to push and apply entries. Only Raft can commit or truncate it.
    #[inline]
    pub fn log_mut(&mut self) -> &mut Log {
        &mut self.local.log
    }

    /// Returns the term, the vote and the role.
    #[inline]
    pub fn election(&self) -> &Election {
        &self.local.election
    }

    /// Returns the member lists.
    #[inline]
    pub fn membership(&self) -> &Membership {
        &self.local.membership
    }

    /// Returns the limit on writes for the sake of lagging voters.
    #[inline]
    pub fn throttle(&self) -> &Throttle {
        &self.local.throttle
    }

    /// Returns the voters' clocks.
    #[inline]
    pub fn clocks(&self) -> &Clocks {
        &self.local.clocks
    }

    /// Returns the clocks, to promise a log time or to take a jump.
    #[inline]
    pub(crate) fn clocks_mut(&mut self) -> &mut Clocks {
        &mut self.local.clocks
    }

    /// Returns the current term.
    #[inline]
    pub fn term(&self) -> Term {
        self.local.election.term()
    }

    /// Returns whether this node is the leader.
    #[inline]
    pub fn is_leader(&self) -> bool {
        self.local.election.is_leader()
    }

    /// Returns the leader, if known.
    #[inline]
    pub fn leader(&self) -> Option<NodeId> {
        self.local.election.leader()
    }

    /// Returns the voters, in the order of their ids.
    #[inline]
    pub fn voters(&self) -> &[NodeId] {
        self.local.election.voters()
    }

    /// Reports a completed peer handshake, inbound or outbound. `cluster_version` is the highest
    /// version that the peer supports.
    pub fn set_version_of(&mut self, id: NodeId, cluster_version: u16) {
        self.local.versions.insert(id, cluster_version);
    }

    /// Returns the records waiting for `seal`. Observers need them because the node's output may
    /// already depend on them.
    #[must_use]
    pub fn records(&self) -> &[(Lsn, Record)] {
        &self.local.outbox.ready.records
    }

    /// Whether [`seal`](crate::Node::seal) would output any records.
    #[must_use]
    pub fn has_records(&self) -> bool {
        !self.local.outbox.ready.records.is_empty() || self.local.log.open_bytes() > 0
    }

    /// Returns the replication progress of the other members. Empty unless this node is the leader.
    pub fn progress(&self) -> impl Iterator<Item = MemberProgress> {
        self.leading.iter().flat_map(|leading| &leading.members).map(|member| {
            let mut summary = member.summary();
            if !member.is_voter && self.local.is_buffered() {
                // No election asks a learner, so its copy alone does not keep an entry.
                summary.synced = summary.synced.min(self.local.policy.synced_commit);
            }
            inject_bug!(
                self.local,
                OutrunsLaggingMember,
                return MemberProgress { acked_bytes: 0, ..summary }
            );
            summary
        })
    }
}

#[cfg(test)]
mod tests;
