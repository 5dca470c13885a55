//! The replicated state machine: Raft, and the state that its log produces.

pub(crate) mod applying;
mod history;
#[cfg(feature = "seeded-bugs")]
mod injected_bugs;
pub mod limits;
mod reported_users;
mod snapshots;
mod subscribers;
mod versions;

use std::cell::Cell;

use kvorum_commands::ClientPause;
use kvorum_commands::{ListedPage, listed_page, lists_keys, needs_sync};
use kvorum_etcd::View;
use kvorum_protocol::command::{Call, Reason, Removal, Removed};
use kvorum_protocol::limits::USERS;
use kvorum_protocol::resp::Args;
use kvorum_protocol::{Command, LogIndex, LogTimeMs, NodeId, Op, Quorum, Read};
use kvorum_state::State;
use kvorum_state::outcome::{Applied, ApplyResult};
use kvorum_state::sessions::Sessions;
use kvorum_state::shards::holds_data;
use kvorum_state::store::tier::{Pressure, Tier};

use crate::config::NodeConfig;
use crate::delays::{Delay, Delays};
use crate::options::WriteOutcome;
use crate::output::Answer;
use crate::raft::{HealthReport, Raft, RaftRole};
use crate::refusal::Refusal;
use crate::replicated::applying::Applying;
use crate::replicated::limits::admission::batch_limit;
use crate::replicated::limits::{Capacity, Gauges, GroupLimits, IndexBuilds, Refused};
use crate::replicated::versions::VersionState;
use crate::time::{Instant, Now};

pub(crate) use reported_users::ReportedUsers;
pub use snapshots::SnapshotWalk;
pub(crate) use snapshots::snapshot_head;
pub use versions::Versions;

/// The buffer of a reply of this size is passed on instead of copied.
const MOVED_REPLY_BYTES_MIN: usize = 64 << 10;

/// Counts the GETs that found their key, and those that did not.
#[derive(Default)]
pub(crate) struct ReadCounts {
    pub(crate) hits: Cell<u64>,
    pub(crate) misses: Cell<u64>,
}

impl ReadCounts {
    /// Counts one GET.
    #[inline(always)]
    pub(crate) fn count(&self, is_hit: bool) {
        (if is_hit { &self.hits } else { &self.misses }).update(|count| count + 1);
    }
}

/// Raft and the applied state of one node. Requests and duties borrow it to read the state and to
/// propose entries.
pub struct ReplicatedState {
    pub(crate) config: NodeConfig,
    pub(crate) raft: Raft,
    pub(crate) state: State,
    pub(crate) applying: Applying,
    version_state: VersionState,
    pub(crate) limits: GroupLimits,
    /// Set while the data is over a limit and no key may be evicted: when to search again.
    pub(crate) exhausted_until: Option<Instant>,
    pub(crate) refused: Option<Refused>,
    /// Until then, this leader lets no follower commit first, because a write at a limit waits for
    /// the entries that a follower may have answered.
    pub(crate) announces_from: Instant,
    pub(crate) delays: Delays,
    pub(crate) read_counts: ReadCounts,
    index_builds: IndexBuilds,
    pub(crate) reported_users: ReportedUsers,
    pub(crate) subscribers: subscribers::Subscribers,
    /// Whether the open batch has an entry that [`needs_sync`].
    open_needs_sync: bool,
    /// The injected bug, if any.
    #[cfg(feature = "seeded-bugs")]
    pub(crate) bug: Option<kvorum_crash::injected_bugs::Bug>,
}

impl ReplicatedState {
    /// Joins Raft with the recovered state.
    pub(crate) fn new(
        config: NodeConfig,
        raft: Raft,
        mut state: State,
        recovered_version: u16,
    ) -> ReplicatedState {
        state.history.set_bytes_max(config.history_bytes_max());
        state.history.set_ms_max(config.history_ms);
        let mut replicated = ReplicatedState {
            limits: GroupLimits::default(),
            reported_users: ReportedUsers::of(&state.store),
            config,
            raft,
            state,
            applying: Applying::default(),
            open_needs_sync: false,
            version_state: VersionState::new(recovered_version),
            exhausted_until: None,
            refused: None,
            announces_from: Instant::default(),
            delays: Delays::default(),
            read_counts: ReadCounts::default(),
            index_builds: IndexBuilds::default(),
            subscribers: subscribers::Subscribers::default(),
            #[cfg(feature = "seeded-bugs")]
            bug: None,
        };
        limits::update(&mut replicated);
        replicated
    }

    /// Returns the limits of the group, and their use.
    #[inline(always)]
    #[must_use]
    pub fn gauges(&self) -> Gauges<'_> {
        Gauges(self)
    }

    /// Returns the conditions and the limits of any member, including this one.
    #[must_use]
    pub fn report_of(&self, member: NodeId) -> HealthReport {
        let conditions = match member == self.config.id {
            true => self.raft.health().conditions(),
            false => self.raft.health().conditions_of(member),
        };
        HealthReport { conditions, capacity: Capacity::of(self, member) }
    }

    /// Returns the answer to the entry that was applied last. Its reply is appended to `values`.
    #[inline(always)]
    pub(crate) fn answer(&mut self, outcome: ApplyResult, values: &mut Vec<u8>) -> Answer {
        let (version, end) = (outcome.version, self.state.reply.len());
        if end >= MOVED_REPLY_BYTES_MIN && values.is_empty() && outcome.applied == Applied::Replied
        {
            std::mem::swap(values, &mut self.state.reply);
            return Answer::Reply { version, start: 0, end };
        }
        Answer::of(outcome, &self.state.reply, values, || self.gauges().refusal())
    }

    /// Returns the pressure on the value files, as of the last tick.
    #[inline]
    #[must_use]
    pub fn tier_pressure(&self) -> Option<Pressure> {
        Tier::of(&self.state.store)?.pressure()
    }

    /// Seals the open batch, unless it is empty.
    pub(crate) fn seal_open(&mut self, now: &Now) {
        if self.raft.log().open_bytes() == 0 {
            return;
        }
        let limit = batch_limit(self);
        self.raft.seal(now, limit);
        if std::mem::take(&mut self.open_needs_sync) {
            self.raft.sync_state_mut().require_sync();
        }
    }

    /// On a leader, sends the other members their entries.
    pub(crate) fn replicate(&mut self) {
        self.raft.replicate(self.announces_from <= self.raft.now());
    }

    /// Whether this leader has applied every entry whose reply a client of any member can have.
    #[inline]
    pub(crate) fn has_applied_all_answered(&self) -> bool {
        let answered = self.raft.log().committed().max(self.raft.leadership().announced());
        self.is_ready() && answered <= self.applied()
    }

    /// Adds an entry to the open batch.
    #[inline(always)]
    pub(crate) fn push(&mut self, command: &Command<'_>) -> LogIndex {
        self.open_needs_sync |= self.config.fsync.may_confirm() && needs_sync(command);
        self.raft.log_mut().push(command)
    }

    /// Checks that the cluster has enough voters for `quorum`.
    ///
    /// # Errors
    /// [`Refusal::QuorumTooLarge`] if it does not.
    #[inline]
    pub fn check_quorum(&self, quorum: Option<Quorum>) -> Result<(), Refusal> {
        quorum.map_or(Ok(()), |quorum| self.quorum_size(quorum).map(|_| ()))
    }

    #[inline]
    pub(crate) fn quorum_size(&self, quorum: Quorum) -> Result<usize, Refusal> {
        let voters = self.raft.voters().len();
        quorum.size(voters).ok_or_else(|| Refusal::QuorumTooLarge {
            voters: u8::try_from(voters).expect("bounded by VOTERS_MAX"),
        })
    }

    /// The log time that the next batch would get if the leader sealed it now.
    #[must_use]
    pub fn log_time_now(&self, now: &Now) -> LogTimeMs {
        self.raft.log_time(now)
    }

    /// Updates the time that reads observe.
    pub(crate) fn update_read_time(&mut self, now: &Now) {
        self.state.read_time = self.log_time_now(now);
    }

    /// Whether this node may append a removal entry, given the previous one at `last`.
    pub(crate) fn may_remove(&self, last: LogIndex) -> bool {
        self.is_ready()
            && !self.raft.is_transferring()
            && last <= self.raft.log().applied()
            && self.client_pause().is_none()
    }

    /// Returns the `CLIENT PAUSE` that is in effect. A node without a leader ignores it, because
    /// `CLIENT UNPAUSE` cannot succeed there.
    #[inline(always)]
    #[must_use]
    pub fn client_pause(&self) -> Option<ClientPause> {
        let pause = self.state.store.pause?;
        (self.state.read_time < pause.until && self.raft.leader().is_some()).then_some(pause)
    }

    /// Counts a write that has to wait, and returns its outcome.
    pub(crate) fn delay(&mut self, delay: Delay) -> WriteOutcome {
        self.delays.note(delay, self.raft.now());
        WriteOutcome::Later(delay)
    }

    /// Returns the delays of writes since the start.
    #[must_use]
    pub fn delays(&self) -> &Delays {
        &self.delays
    }

    /// Whether new writes wait until tiering or a snapshot has caught up.
    #[inline]
    pub(crate) fn awaits_disk(&self) -> bool {
        self.tier_pressure() == Some(Pressure::Lag) || self.raft.log().is_paused()
    }

    /// Adds a leader-generated entry to the open batch, unless the log has no capacity.
    pub(crate) fn push_own(&mut self, command: &Command<'_>) -> Option<LogIndex> {
        let bytes = self.raft.log().open_bytes() + command.encoded_len();
        let fits =
            self.raft.log().capacity().holds(bytes) && !limits::full_log::refuses(self, command);
        fits.then(|| self.push(command))
    }

    /// Appends an expiry entry that names at most one thing, unless the log is full.
    pub(crate) fn push_expiry(&mut self, named: Option<Removed<'_>>) -> Option<LogIndex> {
        let mut list = Vec::new();
        let removal = Removal::encode(Reason::Ended, named.into_iter(), &mut list);
        self.push_own(&Command::new(Op::Remove(removal)))
    }

    /// The sessions of the state.
    #[must_use]
    pub fn sessions(&self) -> &Sessions {
        &self.state.sessions
    }

    /// Whether this node is the leader and has applied the first entry of its term.
    pub(crate) fn is_ready(&self) -> bool {
        let RaftRole::Leader { first_index } = self.raft.election().role() else { return false };
        first_index <= self.applied()
    }

    /// Returns the index of the last applied entry.
    #[inline]
    pub(crate) fn applied(&self) -> LogIndex {
        self.raft.log().applied()
    }

    /// Returns the fingerprint of the applied users.
    #[inline]
    #[must_use]
    pub fn users_print(&self) -> u64 {
        self.state.store.databases.fingerprint(USERS)
    }

    /// Whether this node may forward writes, and hold requests until it has a leader. A new member
    /// is not in its own list until it has received the entry that adds it.
    #[inline]
    #[must_use]
    pub fn forwards_writes(&self) -> bool {
        let raft = &self.raft;
        !raft.election().is_retired()
            && match raft.membership().list().get(self.config.id) {
                Some(_) => !raft.membership().is_alone(),
                None => raft.leader().is_some() && !raft.has_caught_up(),
            }
    }

    /// Whether the ordered key index that a read needs is ready. If not, starts building it.
    #[inline]
    pub(crate) fn has_order_for(&mut self, read: &Read<'_>) -> bool {
        match read {
            Read::Get(_) | Read::GetMany(_) | Read::Exists(_) | Read::Length(_) => true,
            Read::Call(call) => has_order_of(self, *call) && has_window_of(self, *call),
            Read::Transaction(reads) => {
                // The windows of many listings would replace each other forever.
                let first = reads.calls(true).find(|call| lists_keys(*call));
                reads.calls(true).all(|call| has_order_of(self, call))
                    && first.is_none_or(|call| has_window_of(self, call))
            }
        }
    }

    /// Requests the ordered index of a database. Returns false while it is being built.
    pub(crate) fn orders_keys(&mut self, database: u8) -> bool {
        let State { store, metadata, history, .. } = &mut self.state;
        // The client may watch from the version of its listing.
        history.expect_watches();
        store.order(metadata.db_index(database))
    }

    /// Whether the state corresponds to a log index.
    #[inline]
    #[must_use]
    pub fn is_readable(&self) -> bool {
        !self.is_loading() && !self.is_midway()
    }

    /// Whether the cluster is neither sharded nor holds any data.
    #[must_use]
    pub fn is_blank(&self) -> bool {
        !self.is_loading() && !self.state.store.slots.is_sharded() && !holds_data(&self.state.store)
    }
}

fn has_order_of(replicated: &mut ReplicatedState, call: Call<'_>) -> bool {
    !lists_keys(call) || replicated.orders_keys(call.database())
}

fn has_window_of(replicated: &ReplicatedState, call: Call<'_>) -> bool {
    let State { store, metadata, .. } = &replicated.state;
    listed_page(call, &mut Args::default()).is_none_or(|ListedPage { prefix, after, limit }| {
        store.database(metadata.db_index(call.database())).is_ordered(prefix, after, limit)
    })
}

// Access to the etcd keyspace. Its writes are ordinary writes.

/// The most memory for compacted history that this node's readers need.
const ETCD_RETAINED_BYTES_MAX: u64 = 128 << 20;

/// That memory is also limited to this fraction of `--memory-max`.
const ETCD_RETAINED_PART: u64 = 8;

impl ReplicatedState {
    /// Returns the etcd keyspace as far as it is applied, or `None` while a snapshot is loaded.
    #[inline]
    pub(crate) fn etcd(&self) -> Option<View<'_>> {
        (!self.is_loading()).then(|| self.state.etcd())
    }

    /// Keeps the history from `revision` on for the readers on this node, even if it is compacted.
    /// Returns whether another call would release more of the older history.
    pub(crate) fn retain_etcd_history(&mut self, revision: i64) -> bool {
        let part = self.config.memory_total().map_or(u64::MAX, |max| max / ETCD_RETAINED_PART);
        let bytes_max = usize::try_from(part.min(ETCD_RETAINED_BYTES_MAX)).expect("it is small");
        self.state.store.etcd.retain(revision, bytes_max)
    }

    /// Whether the etcd keyspace has ever been written to.
    #[inline]
    #[must_use]
    pub fn has_etcd_data(&self) -> bool {
        self.state.store.etcd.is_used()
    }
}
