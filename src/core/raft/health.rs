//! Tracks the [conditions](crate::conditions) of this member, and those that its peers report.
//!
//! A *cause* is a problem that the last check has found. It becomes a condition once it has lasted
//! for that condition's [`delay`], and the condition ends with the first check without it. Raft
//! finds the causes in its log and its role. The node and the shell set the others. Only
//! [`Condition::NoLeader`] also ends between two checks, as soon as a leader is known.

use std::collections::BTreeMap;
use std::time::Duration;

use kvorum_crash::inject_bug;
use kvorum_protocol::{LogIndex, Lsn, NodeId};

use crate::capacity::Capacity;
use crate::conditions::{Condition, Conditions, OUTAGE_TIMEOUTS, Serves};
use crate::raft::local::Local;
use crate::raft::quorum::{majority, reached_by};
use crate::raft::role::RaftRole;
use crate::raft::space::SpaceCheck;
use crate::raft::{Raft, RaftConfig};
use crate::time::Instant;

/// The shortest time between two checks. It is below the default heartbeat interval.
const CHECK_INTERVAL: Duration = Duration::from_millis(40);

/// The most time that counts between two checks. A longer gap is a long command or a paused
/// process, during which the disk may not have received its work yet.
const CHECK_GAP_MAX: Duration = Duration::from_millis(250);

/// An ordinary election, even a repeated one, ends long before this many election timeouts.
const ISOLATION_TIMEOUTS: u32 = 8;

/// A leader waits this long for the followers' reports before it steps down. Equal disks fill up
/// at nearly the same time, and then no transfer helps.
const REPORT_DELAY: Duration = Duration::from_secs(1);

/// Leadership is not balanced towards a member for this long after its disk or its commits stalled
/// while it was the leader. A disk that stalls only under a leader's load would make the
/// leadership circle.
const PROBATION: Duration = Duration::from_secs(10 * 60);

/// Returns how long a cause must last.
fn delay(condition: Condition, config: &RaftConfig) -> Duration {
    use Condition::*;
    match condition {
        LogDiskFull | ValueDiskFull | ArchiveFailing | ArchiveStalled | ArchiveGrowing => {
            Duration::ZERO
        }
        DiskTooSmall | NoInodes | SettingsDiffer | Leaving => Duration::ZERO,
        // A store at its limit would otherwise log a line for each deletion.
        LogDiskStalled | MemoryFull | FloorFull | DiskLimit | IndexesLarge | IndexPaused => {
            Duration::from_secs(1)
        }
        // Its cause has lasted for a request timeout already.
        ForwardingStalled => Duration::from_secs(1),
        // By then, the requests that wait for the member have failed anyway.
        ValueDiskStalled | Behind | ReplicationPaused => config.request_timeout,
        // A short request timeout must not cause elections.
        CommitStalled => config.request_timeout.max(config.election_timeout * ISOLATION_TIMEOUTS),
        // These also occur briefly at a start, or while a secret is rotated.
        NoLeader | NoData | Outdated | NotFormed | SecretDiffers | AwaitingVoters => {
            config.election_timeout * ISOLATION_TIMEOUTS
        }
    }
}

/// The state that a member reports to the others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HealthReport {
    /// Its conditions.
    pub conditions: Conditions,
    /// Its limits.
    pub capacity: Capacity,
}

/// The conditions of a member and of its peers.
#[derive(Debug, Default)]
pub struct Health {
    conditions: Conditions,
    causes: Conditions,
    /// How long each cause has lasted.
    durations: [Duration; Condition::ALL.len()],
    checked_at: Instant,
    /// The reports of the peers. There are none under a cluster version below 9.
    reports: BTreeMap<NodeId, Conditions>,
    /// Their limits, which outlast a connection. A voter that is down must not count as unlimited.
    capacities: BTreeMap<NodeId, Capacity>,
    pub(crate) space: SpaceCheck,
    probation_end: Instant,
    is_evacuating: bool,
    /// When a majority was last known to be down, unless a leader has been elected since.
    outage_at: Option<Instant>,
    /// The last durable record at the last check.
    durable: Lsn,
    synced: Lsn,
    /// The end of the log at the last check.
    end: LogIndex,
    /// The commit index that the member has to reach next, and when that was the leader's.
    target: Option<(LogIndex, Instant)>,
    /// The time of the last target that the member has reached.
    current_at: Option<Instant>,
    /// The applied index after the last long command.
    applied_at_long_command: LogIndex,
    /// Whether the member has caught up once, in this process or an earlier one.
    has_data: bool,
}

impl Health {
    pub(super) fn new(has_data: bool) -> Health {
        Health { has_data, ..Health::default() }
    }

    /// Returns the conditions of this member.
    #[inline]
    #[must_use]
    pub fn conditions(&self) -> Conditions {
        self.conditions
    }

    /// Returns the conditions that a peer has reported.
    pub(crate) fn conditions_of(&self, member: NodeId) -> Conditions {
        self.reports.get(&member).copied().unwrap_or_default()
    }

    /// Returns the limits that a peer has reported.
    pub(crate) fn capacity_of(&self, member: NodeId) -> Capacity {
        self.capacities.get(&member).copied().unwrap_or_default()
    }

    /// Whether a peer has reported that it is fit.
    pub(super) fn is_known_fit(&self, member: NodeId) -> bool {
        self.reports.get(&member).is_some_and(|it| it.is_fit())
    }

    pub(super) fn begin_probation(&mut self, now: Instant) {
        self.probation_end = now.after(PROBATION);
    }

    /// Whether this member has recently stalled while it was the leader.
    #[must_use]
    pub fn is_on_probation(&self) -> bool {
        self.checked_at < self.probation_end
    }

    /// Whether the clients should move to another node, because this member serves no linearizable
    /// reads, and another one may.
    #[inline]
    #[must_use]
    pub fn is_evacuating(&self) -> bool {
        self.is_evacuating
    }

    /// Returns how long the cause of a condition has lasted.
    #[must_use]
    pub fn duration(&self, condition: Condition) -> Duration {
        self.durations[condition as usize]
    }

    /// Records the report of a peer, or that it sends none.
    pub fn set_report(&mut self, member: NodeId, report: Option<HealthReport>) {
        self.capacities.extend(report.map(|report| (member, report.capacity)));
        _ = match report {
            Some(report) => self.reports.insert(member, report.conditions),
            None => self.reports.remove(&member),
        };
    }

    /// Records whether a problem is present, for the next check.
    pub fn set_cause(&mut self, condition: Condition, is_present: bool) {
        self.causes.set(condition, is_present);
    }

    /// Restarts the timer of [`Condition::Behind`], because a long entry occupies all members.
    /// A member that is already behind stays so until it has caught up.
    pub(crate) fn excuse_lag(&mut self) {
        if !self.conditions.has(Condition::Behind) {
            self.durations[Condition::Behind as usize] = Duration::ZERO;
        }
    }

    /// Drops the target of the last term, which may be an entry that was never committed.
    pub(super) fn begin_term(&mut self) {
        self.target = None;
        self.space.begin_term();
    }

    /// Returns the time of the last check.
    #[inline]
    #[must_use]
    pub fn checked_at(&self) -> Instant {
        self.checked_at
    }

    /// Whether a tick at this time checks the causes.
    #[inline]
    pub(crate) fn is_due(&self, now: Instant) -> bool {
        now.since(self.checked_at) >= CHECK_INTERVAL
    }

    /// Returns the latest time for the next check. A healthy member needs no timer.
    #[inline]
    pub(super) fn deadline(&self) -> Instant {
        if self.causes.is_empty() { Instant::NEVER } else { self.checked_at.after(CHECK_GAP_MAX) }
    }

    /// Returns the condition because of which a leader should start a transfer now, if any.
    pub(super) fn reason_to_step_down(&self, config: &RaftConfig) -> Option<Condition> {
        let unfit = self.conditions.iter().filter(|it| !it.row().is_fit);
        // A leader has all committed entries, and `Behind` covers one that applies them slowly.
        let ignored = [Condition::CommitStalled, Condition::NoData];
        unfit.filter(|it| !ignored.contains(it)).find(|&condition| {
            // The acknowledgements show at once whether the other logs have stalled too, and a disk
            // is only too small if the others have reported more space.
            matches!(condition, Condition::LogDiskStalled | Condition::DiskTooSmall)
                || self.has_outlasted_reports(condition, config)
        })
    }

    /// Whether a condition has lasted so long that the other members would have reported theirs.
    #[inline]
    pub(super) fn has_outlasted_reports(&self, condition: Condition, config: &RaftConfig) -> bool {
        self.conditions.has(condition)
            && self.duration(condition) >= delay(condition, config) + REPORT_DELAY
    }

    /// Advances the timers of the causes.
    fn update(&mut self, now: Instant, config: &RaftConfig) {
        let gap = now.since(std::mem::replace(&mut self.checked_at, now)).min(CHECK_GAP_MAX);
        for (condition, duration) in Condition::ALL.into_iter().zip(&mut self.durations) {
            let is_present = self.causes.has(condition);
            *duration = if is_present { *duration + gap } else { Duration::ZERO };
            self.conditions.set(condition, is_present && *duration >= delay(condition, config));
        }
    }
}

impl Raft {
    /// Returns the conditions of this member and of its peers.
    #[inline]
    #[must_use]
    pub fn health(&self) -> &Health {
        &self.local.health
    }

    /// Returns the health, to set causes and reports.
    #[inline]
    pub fn health_mut(&mut self) -> &mut Health {
        &mut self.local.health
    }

    /// Notes a long command. Slow reads must not hide that a member applies nothing.
    pub(crate) fn note_long_command(&mut self, ended_at: Instant, took: Duration) {
        let (applied, health) = (self.local.log.applied(), &mut self.local.health);
        if std::mem::replace(&mut health.applied_at_long_command, applied) != applied {
            health.excuse_lag();
            if let Some(until) = self.leading.as_mut().map(|it| &mut it.stall.excused_until) {
                *until = ended_at.after(2 * took).max(*until);
            }
        }
    }

    /// Whether this member has ever caught up. Until then, its state would deny keys that exist.
    #[inline]
    #[must_use]
    pub fn has_data(&self) -> bool {
        self.local.health.has_data || self.has_applied_first_commit()
    }

    /// Whether this member has a leader, and keeps up with it. If not, a client that waits for a
    /// change may miss it.
    #[inline]
    #[must_use]
    pub fn receives_changes(&self) -> bool {
        self.leader().is_some() && !self.local.health.conditions.has(Condition::Behind)
    }

    /// Returns an upper bound for the time since the state was current, or `None` if it has not
    /// been since the start.
    #[must_use]
    pub fn state_age(&self) -> Option<Duration> {
        let applied = self.local.log.applied();
        let latest = self.known_commit().filter(|(index, _)| *index <= applied);
        Some(self.local.now.since(latest.map(|(_, at)| at).or(self.local.health.current_at)?))
    }

    /// Whether the entries that were committed at the leader's first message are applied. A new
    /// leader's commit index can be too low until it has committed an entry of its term.
    pub(crate) fn has_applied_first_commit(&self) -> bool {
        let log = &self.local.log;
        log.terms().term_at(log.applied()) == Some(self.term())
            && !log.is_loading()
            && (self.is_leader()
                || self.following.first_leader_commit.is_some_and(|it| it <= log.applied()))
    }

    /// Returns the highest index that the current leader is known to need, and when it did.
    fn known_commit(&self) -> Option<(LogIndex, Instant)> {
        match self.local.election.role() {
            RaftRole::Leader { first_index } => {
                Some((self.local.log.committed().max(first_index), self.quorum_contact()?))
            }
            _ => Some((self.following.leader_commit, self.following.last_contact?)),
        }
    }

    /// Returns when a majority has last responded to this leader, which may be deposed by now.
    fn quorum_contact(&self) -> Option<Instant> {
        let others = self.leading.as_ref()?.members.iter().filter(|member| member.is_voter);
        let contacts = others.filter_map(|member| member.last_contact).chain([self.local.now]);
        reached_by(majority(self.voters().len()), contacts)
    }

    /// Follows the leader's commit index, and returns whether the member is still behind it.
    fn check_lag(&mut self) -> bool {
        let (latest, local) = (self.known_commit(), &mut self.local);
        let health = &mut local.health;
        let is_lagging = match health.target {
            Some((index, _)) if local.log.applied() < index => return true,
            Some((_, at)) => {
                health.current_at = Some(at);
                // A member that catches up slowly stays behind from one target to the next.
                health.conditions.has(Condition::Behind)
                    && local.now.since(at) >= local.config.request_timeout
            }
            None => false,
        };
        health.target = latest;
        is_lagging
    }

    /// Finds Raft's own causes, and updates the conditions.
    #[inline(never)]
    pub(super) fn check_health(&mut self) {
        let (is_lagging, has_data, commit) =
            (self.check_lag(), self.has_data(), self.known_commit());
        let is_stalled = self.leading.as_mut().is_some_and(|it| it.check_stall(&self.local));
        let awaits_voters = !self.sync_state().awaited_voters().is_empty();
        let local = &mut self.local;
        let (log, health) = (&local.log, &mut local.health);
        let is_waiting = log.staged_bytes() > 0 || local.election.vote_lsn() > log.durable_lsn();
        let is_unchanged =
            std::mem::replace(&mut health.durable, log.durable_lsn()) == log.durable_lsn();
        let awaits_sync = (std::mem::replace(&mut health.synced, log.synced_lsn())
            == log.synced_lsn())
            && local.syncs.requested > log.synced_lsn();
        let is_full = log.capacity().is_last();
        inject_bug!(local, FullDiskGoesUnnoticed, is_full = false);
        // A single node is never without a leader or behind one, except while it starts.
        let has_peers = !local.membership.is_alone();
        let has_leader = local.election.leader().is_some();
        local.uncertainty.has_uncertain_peer &= !has_leader;
        health.has_data = has_data;
        let is_too_small = health.space.check(commit.is_some_and(|it| it.0 <= log.end().index));
        health.set_cause(Condition::DiskTooSmall, is_too_small);
        health.set_cause(Condition::LogDiskFull, is_full);
        health.set_cause(Condition::LogDiskStalled, is_waiting && is_unchanged || awaits_sync);
        health.set_cause(Condition::AwaitingVoters, awaits_voters);
        health.set_cause(Condition::NoLeader, has_peers && !has_leader);
        health.set_cause(Condition::NoData, has_peers && !has_data);
        health.set_cause(Condition::Behind, has_peers && has_leader && is_lagging);
        let is_paused = std::mem::replace(&mut health.end, log.end().index) == log.end().index
            && self.following.parked.first().is_some();
        health.set_cause(Condition::ReplicationPaused, is_paused && !is_full && !is_too_small);
        health.set_cause(Condition::CommitStalled, is_stalled);
        health.set_cause(Condition::Leaving, local.election.is_retired());
        health.update(local.now, &local.config);
        let stalls = [Condition::LogDiskStalled, Condition::ValueDiskStalled];
        if local.election.is_leader() && stalls.into_iter().any(|it| health.conditions.has(it)) {
            health.begin_probation(local.now);
        }
        local.update_evacuation();
    }
}

impl Local {
    /// Ends [`Condition::NoLeader`] before the next check. Otherwise the winner of an election
    /// would count as unfit, and a second loss of the leader would continue the first one's timer.
    /// The cause stays set, so that [`Health::deadline`] still schedules that check.
    pub(super) fn end_no_leader(&mut self) {
        self.health.conditions.set(Condition::NoLeader, false);
        self.health.durations[Condition::NoLeader as usize] = Duration::ZERO;
        if self.health.is_evacuating {
            self.update_evacuation();
        }
    }

    /// Decides whether the clients should leave. During an outage, no other node would serve them.
    fn update_evacuation(&mut self) {
        let Local { health, election, config, now, .. } = self;
        let running = election.voters().iter().filter(|it| !election.is_lost(**it)).count();
        if running <= election.voters().len() / 2 {
            health.outage_at = Some(*now);
        } else if election.leader().is_some() {
            health.outage_at = None;
        }
        // A majority that has returned still needs an election.
        let election_max = delay(Condition::NoLeader, config);
        let is_outage = health.outage_at.is_some_and(|at| now.since(at) < election_max)
            && health.duration(Condition::NoLeader) < config.request_timeout * OUTAGE_TIMEOUTS;
        // No node of a store that has not formed would serve them.
        let mut conditions = health.conditions.iter().filter(|it| *it != Condition::NotFormed);
        health.is_evacuating = !is_outage && conditions.any(|it| it.row().serves < Serves::Reads);
    }
}
