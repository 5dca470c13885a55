//! Checks writes against the limits, at the leader.
//!
//! The leader counts each write that is not applied yet with its encoded size, and lets only a
//! window of such writes into the log at a time. With eviction, writers wait while the data is
//! over a limit by a margin. Without it, they are refused at the limit.
//!
//! A command may store much more than its encoded size. That is caught where it is applied
//! (`state/apply/limits.rs`), with the limits that the leader records in each batch.

use kvorum_commands::{DatabaseLimit, MemoryNeed, has_database, may_store_more};
use kvorum_protocol::batch::{MemoryLimit, WhenFull};
use kvorum_protocol::cluster_version::NEWEST;
use kvorum_protocol::{Command, NodeId, Request};
use kvorum_state::store::Size;
use kvorum_state::store::search::Indexing;
use kvorum_state::store::tier::{Pressure, Tier};

use super::{Gauge, Refused, Resource, databases, full_log};
use crate::conditions::Condition;
use crate::config::Evict;
use crate::delays::Delay;
use crate::refusal::{Refusal, Verdict};
use crate::replicated::ReplicatedState;

/// The floor is assumed to take at most this multiple of its [`Size`].
const FLOOR_FACTOR_MAX: u64 = 4;

/// The origin of a write, which determines how the limits apply to it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sender {
    /// A client of this node.
    Client,
    /// A client of this node that gets its reply before the commit, so only the leader can refuse.
    EarlyClient,
    /// A follower's queue, in which it delays the writes of all clients.
    Queue,
}

/// Checks a write against the limits.
#[inline(never)]
pub(crate) fn check_limits(
    replicated: &mut ReplicatedState,
    sender: Sender,
    command: &Command<'_>,
) -> Verdict {
    // The write may follow the reply to a deletion. The announcements pause, so that this wait ends
    // under any load.
    if !replicated.has_applied_all_answered()
        && (may_be_refused(replicated, command, 0) || may_need_index_memory(replicated, command))
    {
        replicated.announces_from = replicated.raft.now().after(replicated.config.election_timeout);
        return Err(cause_of_pending(replicated).into());
    }
    if !replicated.state.store.limits.is_empty() {
        databases::check(replicated, sender, command)?;
    }
    check_gauge(replicated, Resource::Memory, command)?;
    if replicated.limits.is_near {
        check_gauge(replicated, Resource::Floor, command)?;
        check_gauge(replicated, Resource::Disk, command)?;
        check_value_files(replicated, command)?;
    }
    Ok(())
}

/// Whether a write may need the index memory that an unapplied entry frees. The limit of its batch
/// would count that memory as used. While more memory is free than the indexes have, the wait would
/// only cost the followers' clients a round trip.
fn may_need_index_memory(replicated: &ReplicatedState, command: &Command<'_>) -> bool {
    let gauges = replicated.gauges();
    let index_bytes = gauges.indexing().bytes();
    let is_near = |it: Gauge| {
        it.resource != Resource::Disk && it.used + index_bytes > it.max && !gauges.can_evict(it)
    };
    index_bytes > 0
        && gauges.checked().any(is_near)
        && MemoryNeed::of(&command.op, NEWEST, None) > MemoryNeed::None
}

/// Returns how many more bytes of writes pass [`check_limits`], whatever their commands are. They
/// must also fit into the gauges' windows.
pub(crate) fn unchecked_bytes(replicated: &ReplicatedState) -> usize {
    let gauges = replicated.gauges();
    if !replicated.state.store.limits.is_empty() || replicated.tier_pressure().is_some() {
        return 0;
    }
    let free = gauges.checked().map(|it| gauges.with_build(it)).map(|(gauge, can_evict)| {
        let end = if can_evict { gauge.margin_end() } else { gauge.max };
        end.saturating_sub(gauge.projected(gauges.pending_bytes())).min(gauge.max)
    });
    free.min().and_then(|bytes| bytes.try_into().ok()).unwrap_or(usize::MAX)
}

/// Whether a limit may refuse a write, or the commands of its script, on the applied state. The
/// leader may also have `forwarded_bytes` of writes that are not in this node's log.
#[inline(never)]
pub(crate) fn may_be_refused(
    replicated: &ReplicatedState,
    command: &Command<'_>,
    forwarded_bytes: u64,
) -> bool {
    let gauges = replicated.gauges();
    let bytes = || command.encoded_len() as u64;
    let refuses = |(gauge, can_evict): (Gauge, bool)| {
        !can_evict && !gauge.fits(false, gauges.pending_bytes() + forwarded_bytes, || bytes() + 1)
    };
    let refuses_in_database = |(number, limit, gauge): (u8, DatabaseLimit, Gauge)| {
        let can_evict = limit.policy.evicts_any() && bytes() <= gauge.max;
        has_database(&command.op, number) && refuses((gauge, can_evict))
    };
    let is_at_limit = gauges.checked().map(|gauge| gauges.with_build(gauge)).any(refuses)
        || gauges.of_databases().any(refuses_in_database)
        || replicated.tier_pressure() == Some(Pressure::DiskFull);
    is_at_limit && MemoryNeed::of(&command.op, NEWEST, None) > MemoryNeed::None
}

/// Whether the leader reports a limit that may refuse a write. Its settings may differ from this
/// member's.
pub(crate) fn may_be_refused_by_leader(
    replicated: &ReplicatedState,
    command: &Command<'_>,
) -> bool {
    let is_full = |leader: NodeId| {
        let conditions = replicated.raft.health().conditions_of(leader);
        Resource::ALL.iter().any(|resource| conditions.has(resource.condition()))
    };
    !replicated.raft.is_leader()
        && replicated.raft.leader().is_some_and(is_full)
        && MemoryNeed::of(&command.op, NEWEST, None) > MemoryNeed::None
}

#[inline(always)]
fn check_gauge(
    replicated: &mut ReplicatedState,
    resource: Resource,
    command: &Command<'_>,
) -> Verdict {
    let gauges = replicated.gauges();
    let Some(gauge) = gauges.get(resource) else { return Ok(()) };
    // All writes share the window, or a flood of deletes or messages would starve the others.
    if gauges.pending_bytes() >= gauge.window() {
        return Err(cause_of_pending(replicated).into());
    }
    let bytes = || command.encoded_len() as u64;
    let (with_build, can_evict) = gauges.with_build(gauge);
    // Eviction would delete every other key for such a write, and then the key itself.
    if can_evict
        && resource == Resource::Memory
        && bytes() > gauge.max
        && MemoryNeed::of(&command.op, NEWEST, None) == MemoryNeed::Always
    {
        return Err(Refusal::MemoryLimit.into());
    }
    let fits = with_build.fits(can_evict, gauges.unapplied_bytes(), bytes);
    if gauges.indexing().shortened_bytes() > gauge.estimated_bytes_max()
        && resource != Resource::Disk
    {
        // That memory is an estimate. A limit that counted it as free could be exceeded for good,
        // and one that did not could refuse a burst of writes that fits.
        let may_exceed = !fits || may_store_more(&command.op);
        Delay::Freeing.wait_if(may_exceed && need_of(replicated, command) > MemoryNeed::Reserve)?;
    }
    if fits { Ok(()) } else { check_at_limit(replicated, gauge, can_evict, command) }
}

/// Returns the stage at which most of the pending writes are.
#[cold]
fn cause_of_pending(replicated: &ReplicatedState) -> Delay {
    let log = replicated.raft.log();
    let unwritten = log.staged_bytes() + log.open_bytes();
    if log.unapplied_bytes() > unwritten.max(log.uncommitted_bytes()) {
        Delay::Applying
    } else if log.uncommitted_bytes() > 2 * unwritten {
        Delay::Replication
    } else {
        Delay::LogDisk
    }
}

#[cold]
fn check_at_limit(
    replicated: &mut ReplicatedState,
    gauge: Gauge,
    can_evict: bool,
    command: &Command<'_>,
) -> Verdict {
    let checks_scripts = gauge.resource == Resource::Floor || !gauge.is_exhausted();
    let need = match can_evict {
        true => MemoryNeed::of(&command.op, NEWEST, None),
        false => need_of(replicated, command),
    };
    let (pending, bytes) = (replicated.gauges().unapplied_bytes(), || command.encoded_len() as u64);
    if need > MemoryNeed::Reserve {
        // The write may follow the reply to a deletion, whose memory is not free yet.
        let lasting = replicated.gauges().without_reclaimable(gauge, gauge.estimated_bytes_max());
        let store = &replicated.state.store;
        let may_fit = store.is_flushing()
            || Indexing::of(store).deleted_bytes() > 0 && !can_evict
            || lasting.fits(can_evict, pending, bytes);
        Delay::Freeing.wait_if(lasting != gauge && may_fit)?;
    }
    match need {
        MemoryNeed::Always | MemoryNeed::Script if can_evict => Err(Delay::Eviction.into()),
        _ if full_log::refuses(replicated, command) => Err(disk_refusal(replicated).into()),
        MemoryNeed::None => Ok(()),
        MemoryNeed::Reserve if !gauge.is_exhausted() => Ok(()),
        MemoryNeed::Reserve if can_evict => Err(Delay::Eviction.into()),
        MemoryNeed::Script if checks_scripts => Ok(()),
        _ if replicated.gauges().can_evict(gauge) || gauge.fits(false, pending, bytes) => {
            Err(Refusal::IndexBuild.into())
        }
        _ => {
            let is_too_large = bytes() > gauge.max && !gauge.has_no_space();
            let refusal = match gauge.resource {
                Resource::Disk if is_too_large && gauge.used < gauge.max => Refusal::LargerThanDisk,
                Resource::Disk => disk_refusal(replicated),
                resource => resource.refusal(),
            };
            // A write that exceeds a limit on its own does not show that the store is full.
            if refusal == Refusal::DiskFull || !is_too_large && refusal != Refusal::NoInodes {
                replicated.refused = Some(Refused { at: replicated.raft.now(), gauge });
                replicated.raft.health_mut().set_cause(gauge.resource.condition(), true);
            }
            Err(refusal.into())
        }
    }
}

/// Returns the refusal that names the resource of the disks that has run out.
#[cold]
pub(crate) fn disk_refusal(replicated: &ReplicatedState) -> Refusal {
    let lacks_inodes = |id: &_| replicated.report_of(*id).conditions.has(Condition::NoInodes);
    let has_no_space = replicated.gauges().get(Resource::Disk).is_some_and(Gauge::has_no_space);
    if lacks_inodes(&replicated.config.id)
        || has_no_space && replicated.raft.voters().iter().any(lacks_inodes)
    {
        Refusal::NoInodes
    } else {
        Refusal::DiskFull
    }
}

fn need_of(replicated: &ReplicatedState, command: &Command<'_>) -> MemoryNeed {
    MemoryNeed::of(&command.op, NEWEST, Some(&replicated.state.view(0)))
}

/// Checks that the value files keep up with another write.
#[inline]
fn check_value_files(replicated: &ReplicatedState, command: &Command<'_>) -> Verdict {
    match replicated.tier_pressure() {
        None => Ok(()),
        Some(Pressure::Lag) => Err(Delay::ValueFiles.into()),
        Some(Pressure::DiskFull) if needs_no_memory(replicated, command) => Ok(()),
        Some(Pressure::DiskFull) => Err(Refusal::DiskFull.into()),
    }
}

/// Whether a write does not grow the data, and any cold value that it changes still fits.
#[cold]
pub(crate) fn needs_no_memory(replicated: &ReplicatedState, command: &Command<'_>) -> bool {
    let (mut has_cold, store) = (false, &replicated.state.store);
    replicated.state.needed_items(&Request::Write(*command), &mut |it| has_cold |= it.is_cold());
    (!has_cold || Tier::of(store).is_none_or(Tier::has_reserve))
        && need_of(replicated, command) <= MemoryNeed::Reserve
}

/// Returns the limits for the batch that is sealed next. They are in terms of the sizes that all
/// nodes agree on: the present size plus the leader's headroom.
#[inline]
pub(crate) fn batch_limit(replicated: &ReplicatedState) -> MemoryLimit {
    let (limit, resource) = match replicated.limits.disk {
        _ if replicated.gauges().are_checked() => limit_of_gauges(replicated),
        // Copies can reach even a distant limit within one batch.
        Some(max) => (MemoryLimit::new(max, WhenFull::Refuse), Resource::Disk),
        None => return MemoryLimit::default(),
    };
    if resource == Resource::Disk { limit.for_disk() } else { limit }
}

/// Returns the limits, and the resource that sets the one for all data.
fn limit_of_gauges(replicated: &ReplicatedState) -> (MemoryLimit, Resource) {
    let (gauges, databases) = (replicated.gauges(), &replicated.state.store.databases);
    let mut data_max =
        replicated.limits.disk.filter(|_| !replicated.limits.is_near).unwrap_or(u64::MAX);
    let (mut resource, mut floor_max, mut can_evict) = (Resource::Disk, None, true);
    let lasting =
        gauges.checked().map(|it| gauges.without_reclaimable(it, it.estimated_bytes_max()));
    for (gauge, evicts) in lasting.map(|it| gauges.with_build(it)) {
        let Gauge { used, max, .. } = gauge;
        can_evict &= evicts;
        // The second margin is for what writes store beyond their encoded size.
        let margin = if evicts { gauge.margin() } else { 0 };
        let bound = if evicts { gauge.margin_end().max(used) } else { max };
        if gauge.resource != Resource::Floor {
            let limit = databases.data_bytes().saturating_add(bound).saturating_add(margin);
            let limit = limit.saturating_sub(used);
            if limit < data_max {
                data_max = limit;
                resource = gauge.resource;
            }
        } else {
            // New data is assumed to need as much memory for its size as the present data.
            let size = databases.size(Size::Floor);
            let factor = used.div_ceil(size.max(1)).clamp(1, FLOOR_FACTOR_MAX);
            floor_max = Some(match bound.checked_sub(used) {
                Some(headroom) => (headroom / factor).saturating_add(size + 2 * gauge.margin()),
                None => size.saturating_sub(used - bound),
            });
        }
    }
    let is_unlogged = |(number, _)| replicated.state.store.limits.get(number).is_none();
    let when_full = match replicated.config.evict {
        _ if !can_evict => WhenFull::Refuse,
        // The entries would evict from databases that only this node's list protects.
        _ if replicated.config.database_limits.iter().any(is_unlogged) => WhenFull::Refuse,
        Evict::None => WhenFull::Refuse,
        policy if policy.is_volatile() => WhenFull::EvictVolatile,
        _ => WhenFull::EvictAny,
    };
    let Some(floor_max) = floor_max else {
        return (MemoryLimit::new(data_max, when_full), resource);
    };
    // Rounding must not make a limit appear reached.
    let padded = |max: u64, size, errors: u64| match max > databases.size(size) {
        true => max.saturating_add(errors * MemoryLimit::rounding_error(max)),
        false => max,
    };
    let (data_max, floor_max) =
        (padded(data_max, Size::Data, 2), padded(floor_max, Size::Floor, 1));
    (MemoryLimit::with_floor(data_max, floor_max, when_full), resource)
}
