//! Decides whether a client's write may enter the leader's log.

use kvorum_commands::pause::{changes_pause, counts_as_write};
use kvorum_commands::{cluster_version_of, may_begin_import};
use kvorum_crash::inject_bug;
use kvorum_protocol::limits::BATCH_BYTES_SOFT;
use kvorum_protocol::{Command, LogIndex, Lsn, Quorum, Request, SessionSequence};
use kvorum_state::document_limit::OVERSIZED_WRITE_BYTES_MIN;
use kvorum_state::import::is_following;
use kvorum_state::store::Size;
use kvorum_state::store::search::Indexing;
use kvorum_state::store::tier::Pressure;

use crate::delays::Delay;
use crate::options::Options;
use crate::raft::{Needed, majority};
use crate::refusal::{NotAdmitted, Refusal, Verdict};
use crate::replicated::ReplicatedState;
use crate::replicated::limits::admission::{Sender, check_limits, disk_refusal};
use crate::replicated::limits::full_log;
use crate::requests::authorization::{
    Principal, authorize_again, changes_users, last_user_change_in,
};
use crate::requests::write_queue::ALL_VOTERS;
use crate::shards::Shards;
use crate::time::Now;

/// Maximum bytes of writes that are open or not yet durable. Beyond it, writes are subject to
/// backpressure while reads continue.
const UNSYNCED_BYTES_MAX: usize = 64 << 20;

/// Maximum bytes of uncommitted writes, which stops a leader that has lost its followers.
const UNCOMMITTED_BYTES_MAX: usize = 64 << 20;

/// The entries in a leader's log that affect the admission of later writes.
#[derive(Default)]
pub(crate) struct Admission {
    /// The last entry that may change users.
    last_user_change: LogIndex,
    /// The last entry that may begin an import.
    last_import: LogIndex,
    /// The last entry of this leader that may begin or end a `CLIENT PAUSE`.
    last_pause_change: LogIndex,
    /// The fingerprint of the users when this leader last replicated.
    announced_users: Option<u64>,
}

impl Admission {
    /// Returns the last user change for which this node has held writes as the leader, or 0.
    #[inline]
    pub(crate) fn last_user_change(&self) -> LogIndex {
        self.last_user_change
    }

    /// Whether this leader holds the writes of clients until it has applied a user change.
    #[inline]
    pub(crate) fn awaits_user_change(&self, replicated: &ReplicatedState) -> bool {
        inject_bug!(replicated, WritesPassUserChange, return false);
        (self.last_user_change > replicated.raft.log().applied() || replicated.is_loading())
            && replicated.raft.is_leader()
    }

    /// Whether this leader has yet to apply an entry that may begin or end a pause.
    #[inline(always)]
    pub(super) fn awaits_pause_change(&self, replicated: &ReplicatedState) -> bool {
        self.last_pause_change > replicated.raft.log().applied() && replicated.raft.is_leader()
    }

    /// Whether a pause is in effect, or may be when the next entry is applied.
    #[inline(always)]
    pub(super) fn may_pause(&self, replicated: &ReplicatedState) -> bool {
        replicated.client_pause().is_some() || self.awaits_pause_change(replicated)
    }

    /// Whether a write must wait for a `CLIENT PAUSE`.
    #[inline(always)]
    pub(super) fn pauses(&self, replicated: &ReplicatedState, command: &Command<'_>) -> bool {
        self.may_pause(replicated)
            && counts_as_write(&Request::Write(*command), &replicated.state.view(0))
    }

    /// Finds the user changes that earlier leaders have left in the log of a new one.
    pub(super) fn find_user_changes(&mut self, replicated: &ReplicatedState) {
        self.announced_users = None;
        self.last_pause_change = LogIndex(0);
        let batches = replicated.raft.log().batches_from(replicated.raft.log().applied().next());
        self.last_user_change = batches.filter_map(last_user_change_in).last().unwrap_or_default();
    }

    /// Lets all members apply a change of users at once, because each authorizes its own clients.
    pub(crate) fn announce_users(&mut self, replicated: &mut ReplicatedState) {
        let users = replicated.users_print();
        if self.announced_users.replace(users).is_some_and(|former| former != users) {
            replicated.raft.await_commit(None, replicated.raft.log().committed());
        }
    }

    /// Adds a client's write to the open batch, and returns its index.
    #[inline(always)]
    pub(super) fn append_write(
        &mut self,
        replicated: &mut ReplicatedState,
        shards: &mut Shards,
        now: &Now,
        command: &Command<'_>,
        principal: Option<Principal<'_>>,
        sender: Sender,
    ) -> Verdict<LogIndex> {
        if let Some(delay) = delay_of_log(replicated) {
            return Err(delay.into());
        }
        if let Some(principal) = principal {
            Delay::UserChange.wait_if(self.awaits_user_change(replicated))?;
            if principal.users != replicated.users_print() {
                authorize_again(replicated, principal, command)?;
            }
        }
        if shards.checks_slots(replicated) {
            shards.admit_to_slots(replicated, now, command)?;
        }
        replicated.log_subscribers_for(command);
        // Seal before checking the capacity: each record needs its own header and padding.
        if replicated.raft.log().open_bytes() >= BATCH_BYTES_SOFT {
            replicated.seal_open(now);
        }
        let (open_bytes, is_early) =
            (replicated.raft.log().open_bytes(), sender == Sender::EarlyClient);
        let bytes =
            if is_early { acknowledged(command).encoded_len() } else { command.encoded_len() };
        if !replicated.raft.log_mut().request_capacity(open_bytes + bytes) {
            return Err(verdict_without_capacity(replicated, command));
        }
        Delay::LogDisk.wait_if(unsynced_capacity(replicated) == 0)?;
        Delay::Replication.wait_if(uncommitted_capacity(replicated) == 0)?;
        if let Some(version) = replicated.versions().missing(|| cluster_version_of(&command.op)) {
            // An entry of an earlier leader, or the next tick, may still raise the version.
            let may_rise = !replicated.is_ready() || replicated.versions().supports(version);
            Delay::LeaderChange.wait_if(may_rise)?;
            return Err(Refusal::OldMembers.into());
        }
        if replicated.gauges().are_checked() {
            check_limits(replicated, sender, command)?;
        }
        if bytes >= OVERSIZED_WRITE_BYTES_MIN
            && let (limit, bound) = replicated.document_limit()
            && limit.refuses(&command.op)
        {
            return Err(Refusal::DocumentTooLarge(bound).into());
        }
        let index = if is_early {
            push_acknowledged(replicated, command)
        } else {
            replicated.push(command)
        };
        if !replicated.state.store.limits.is_empty() {
            replicated.limits.databases.add(&replicated.state.store.limits, index, command);
        }
        if changes_users(command) {
            self.last_user_change = index;
        }
        if may_begin_import(&command.op) {
            self.last_import = index;
        }
        if changes_pause(&command.op) {
            self.last_pause_change = index;
            // Each member delays its own clients, so all must apply it at once.
            replicated.raft.await_commit(None, index);
        }
        Ok(index)
    }

    /// Finds the import entries that earlier leaders have left in the log of a new one.
    pub(super) fn find_last_import(&mut self, replicated: &ReplicatedState) {
        let entries = replicated
            .raft
            .log()
            .batches_from(replicated.raft.log().applied().next())
            .flat_map(|it| it.entries());
        let last = entries.filter(|(_, command)| may_begin_import(&command.op)).last();
        self.last_import = last.map(|(index, _)| index).unwrap_or_default();
    }

    /// Returns whether an import may follow a Redis when the next entry is applied.
    fn may_be_read_only(&self, replicated: &ReplicatedState) -> bool {
        self.last_import > replicated.raft.log().applied()
            || replicated.is_loading()
            || is_following(&replicated.state.store)
    }

    /// Validates a write and returns the number of durable copies that it waits for.
    #[inline]
    pub(super) fn admit(
        &self,
        replicated: &mut ReplicatedState,
        command: &Command<'_>,
        options: &Options,
    ) -> Result<Needed, Refusal> {
        if !replicated.raft.is_leader() {
            inject_bug!(
                replicated,
                RefusedButLogged && replicated.raft.election().role() == crate::RaftRole::Candidate,
                replicated.push(command)
            );
            return Err(replicated.raft.election().not_leader());
        }
        let quorum = options.quorum.unwrap_or(replicated.config.write_quorum);
        let voters = replicated.quorum_size(quorum)?;
        if !command.fits_in_entry() {
            return Err(Refusal::RequestTooLarge);
        }
        if command.session.is_some_and(SessionSequence::is_forwarded) {
            return Err(Refusal::SessionExpired);
        }
        let majority = majority(replicated.raft.voters().len());
        // A session write that is lost with its leader and retried is applied at a later index.
        let may_be_retried = command.session.is_some();
        inject_bug!(replicated, SessionAnswersBeforeCommit, may_be_retried = false);
        // An entry of an earlier leader may give the write's slot away.
        let may_be_moved = || replicated.state.store.slots.is_sharded() && !replicated.is_ready();
        let may_be_refused = || {
            may_be_moved()
                || self.may_be_read_only(replicated)
                || !acknowledged(command).fits_in_entry()
        };
        let waits_for_commit = may_be_retried || command.op.answer_depends_on_state();
        inject_bug!(replicated, AnswersAtMajority && voters > majority, quorum = Quorum::Majority);
        Ok(match quorum {
            _ if voters < majority && (waits_for_commit || may_be_refused()) => Needed::Majority,
            Quorum::Majority => Needed::Majority,
            // With one voter, all equals a majority. With more, `All` includes voters added later.
            Quorum::All if voters == 1 => Needed::Majority,
            Quorum::All => Needed::Count(ALL_VOTERS),
            Quorum::Count(_) => Needed::Count(voters),
        })
    }
}

#[inline(never)]
fn push_acknowledged(replicated: &mut ReplicatedState, command: &Command<'_>) -> LogIndex {
    replicated.push(&acknowledged(command))
}

/// Returns the entry of a write that is answered before it is committed.
fn acknowledged<'a>(command: &Command<'a>) -> Command<'a> {
    Command { session: Some(SessionSequence::ACKNOWLEDGED), op: command.op }
}

/// Returns the reason why the log takes no write now, however short.
#[inline(always)]
fn delay_of_log(replicated: &ReplicatedState) -> Option<Delay> {
    let raft = &replicated.raft;
    if raft.is_transferring() {
        Some(Delay::LeaderChange)
    } else if raft.log().awaits_apply_or_snapshot() {
        Some(if raft.log().is_paused() { Delay::Snapshot } else { Delay::Applying })
    } else {
        raft.throttle().is_closed().then_some(Delay::LaggingVoter)
    }
}

#[cold]
fn verdict_without_capacity(replicated: &ReplicatedState, command: &Command<'_>) -> NotAdmitted {
    if full_log::is_lasting(replicated, command) {
        disk_refusal(replicated).into()
    } else if replicated.raft.log().capacity().is_last() {
        Delay::Snapshot.into()
    } else {
        Delay::LogDisk.into()
    }
}

#[inline(always)]
fn unsynced_capacity(replicated: &ReplicatedState) -> usize {
    let log = replicated.raft.log();
    UNSYNCED_BYTES_MAX.saturating_sub(log.staged_bytes() + log.open_bytes())
}

#[inline(always)]
fn uncommitted_capacity(replicated: &ReplicatedState) -> usize {
    let log = replicated.raft.log();
    UNCOMMITTED_BYTES_MAX.saturating_sub(log.uncommitted_bytes() + log.open_bytes())
}

/// Returns how many bytes of writes the disk, the other members and the memory limit allow now.
pub(crate) fn write_capacity_bytes(replicated: &ReplicatedState) -> usize {
    if delay_of_log(replicated).is_some() {
        return 0;
    }
    let memory = replicated.gauges().window_bytes().try_into().unwrap_or(usize::MAX);
    unsynced_capacity(replicated).min(uncommitted_capacity(replicated)).min(memory)
}

/// The inputs of admission. A write that waits would get the same verdict until they change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AdmissionState {
    delay: Option<Delay>,
    pressure: Option<Pressure>,
    applied: LogIndex,
    durable: Lsn,
    log_capacity: (u64, bool),
    /// The memory of flushed keys, of a snapshot's former values, and of deleted documents.
    reclaimable_bytes: [u64; 3],
    /// The oldest forwarded write. Its refusal changes nothing else.
    first_forwarded: u64,
    /// Whether the pending reads or the forwarded requests are at their limit.
    pub has_full_queue: bool,
}

impl AdmissionState {
    /// Returns the present state of a node.
    pub(crate) fn of(
        replicated: &ReplicatedState,
        first_forwarded: u64,
        has_full_queue: bool,
    ) -> AdmissionState {
        let (log, store) = (replicated.raft.log(), &replicated.state.store);
        AdmissionState {
            delay: delay_of_log(replicated),
            pressure: replicated.tier_pressure(),
            applied: log.applied(),
            durable: log.durable_lsn(),
            log_capacity: (log.capacity().bytes(), log.capacity().is_last()),
            reclaimable_bytes: [
                store.databases.flushed.size(Size::Data),
                store.stray_bytes() as u64,
                Indexing::of(store).deleted_bytes() + Indexing::of(store).shortened_bytes(),
            ],
            first_forwarded,
            has_full_queue,
        }
    }
}
