//! The state that all roles share.

use std::collections::{BTreeMap, VecDeque};

use kvorum_crash::inject_bug;
use kvorum_protocol::peer::Message;
use kvorum_protocol::{Lsn, NodeId};
use rand::rngs::SmallRng;

use crate::raft::clock::Clocks;
use crate::raft::dirty_flag::FlagState;
use crate::raft::election_timer::ElectionTimer;
use crate::raft::health::Health;
use crate::raft::log::{Log, LogEnd};
use crate::raft::membership::Membership;
use crate::raft::outbox::{Outbox, Record};
use crate::raft::recorder::EventRecorder;
use crate::raft::role::Election;
use crate::raft::throttle::Throttle;
use crate::raft::uncertainty::Uncertainty;
use crate::raft::unsynced::{Policy, Syncs};
use crate::raft::{RaftConfig, Transition};
use crate::time::Instant;

/// This member's log, vote and output. The code of the leader and of the follower borrows it.
pub(super) struct Local {
    pub(super) config: RaftConfig,
    pub(super) election: Election,
    pub(super) election_timer: ElectionTimer,
    /// The voters that have granted the last pre-vote for an [empty log](super::formation).
    pub(super) empty_voters: Vec<NodeId>,
    /// The end of the last promise for a read lease; see [`Local::promised_until`].
    pub(super) promise_end: Option<Instant>,
    /// Whether the process is stopping, and therefore requests no grants.
    pub(super) is_stopping: bool,
    /// A leader that has stalled does not campaign before this time.
    pub(super) abstains_until: Instant,
    pub(super) log: Log,
    pub(super) membership: Membership,
    pub(super) clocks: Clocks,
    /// The end of the [restored](super::restored) snapshot, if this process has started from one.
    pub(super) restored: Option<LogEnd>,
    pub(super) throttle: Throttle,
    pub(super) policy: Policy,
    pub(super) syncs: Syncs,
    pub(super) flag: FlagState,
    pub(super) uncertainty: Uncertainty,
    /// The time of the last event.
    pub(super) now: Instant,
    pub(super) rng: SmallRng,
    pub(super) events: EventRecorder,
    pub(super) health: Health,
    /// The highest cluster version that each member has reported since this process started.
    pub(super) versions: BTreeMap<NodeId, u16>,
    pub(super) outbox: Outbox,
    pub(super) transitions: VecDeque<Transition>,
    /// The injected bug, if any.
    #[cfg(feature = "seeded-bugs")]
    pub(super) bug: Option<kvorum_crash::injected_bugs::Bug>,
}

impl Local {
    pub(super) fn keep_record(&mut self, (lsn, record): (Lsn, Record)) {
        if let Record::Batch(batch) = &record {
            self.log.capacity.use_up(batch.bytes().len());
            self.throttle.note_written(batch.bytes().len());
        }
        self.outbox.ready.records.push((lsn, record));
    }

    /// Sends a message as soon as the current term and vote are durable.
    pub(super) fn send(&mut self, to: NodeId, message: Message) {
        let gate = self.election.vote_lsn();
        inject_bug!(self, VoteBeforeDurable, gate = self.early_gate(&message));
        self.outbox.send(to, message, gate, self.log.durable_lsn());
    }
}
