//! Checks writes against the limits, at the leader.
//!
//! The leader counts each write that is not applied yet with its encoded size, and lets only a
//! window of such writes into the log at a time. With eviction, writers wait while the data is
//! over a limit by a margin. Without it, they are refused at the limit.
//!
//! A command may store much more than its encoded size. That is caught where it is applied
//! (`state/apply/limits.rs`), with the limits that the leader records in each batch.

use kvorum_commands::MemoryNeed;
use kvorum_protocol::batch::{MemoryLimit, WhenFull};
use kvorum_protocol::cluster_version::{NEWEST, Rules};
use kvorum_protocol::{Command, Request};
use kvorum_state::store::Size;
use kvorum_state::store::tier::{Pressure, Tier};

use super::{Gauge, Refused, Resource, databases, full_log};
use crate::config::Evict;
use crate::machine::Machine;
use crate::refusal::Refusal;

/// The floor is assumed to take at most this multiple of its [`Size`].
const FLOOR_FACTOR_MAX: u64 = 4;

/// Returns whether a write is within the limits now. If not, it has to wait or is refused.
#[inline(never)]
pub(crate) fn admits(
    machine: &mut Machine,
    may_wait: bool,
    command: &Command<'_>,
) -> Result<bool, Refusal> {
    Ok((machine.state.store.limits.is_empty() || databases::admits(machine, command)?)
        && has_space(machine, Resource::Memory, may_wait, command)?
        && (!machine.limits.is_near
            || has_space(machine, Resource::Floor, may_wait, command)?
                && has_space(machine, Resource::Disk, may_wait, command)?
                && can_spill(machine, may_wait, command)?))
}

#[inline(always)]
fn has_space(
    machine: &mut Machine,
    resource: Resource,
    may_wait: bool,
    command: &Command<'_>,
) -> Result<bool, Refusal> {
    let gauges = machine.gauges();
    let Some(gauge) = gauges.get(resource) else { return Ok(true) };
    let pending = gauges.pending_bytes();
    // All writes share the window, or a flood of deletes or messages would starve the others.
    let awaits_indexes = || gauges.indexing().is_active() && gauges.awaits_indexes(gauge, pending);
    if (pending >= gauge.window() || awaits_indexes()) && may_wait {
        return Ok(false);
    }
    let bytes = || command.encoded_len() as u64;
    let (with_build, can_evict) = gauges.with_build(gauge);
    let fits = with_build.fits(can_evict, pending, bytes);
    if fits { Ok(true) } else { admits_at_limit(machine, gauge, can_evict, command) }
}

#[cold]
fn admits_at_limit(
    machine: &mut Machine,
    gauge: Gauge,
    can_evict: bool,
    command: &Command<'_>,
) -> Result<bool, Refusal> {
    let rules = Rules::of(machine.versions().proposed());
    let checks_scripts = match gauge.resource {
        Resource::Floor if rules.checks_floor_on_apply => true,
        _ => rules.checks_memory_on_apply && !gauge.is_exhausted(),
    };
    let need = match can_evict {
        true => MemoryNeed::of(&command.op, NEWEST, None),
        false => need_of(machine, command),
    };
    let (pending, bytes) = (machine.gauges().pending_bytes(), || command.encoded_len() as u64);
    match need {
        MemoryNeed::Always | MemoryNeed::Script if can_evict => Ok(false),
        _ if full_log::refuses(machine, command) => Err(Refusal::DiskFull),
        MemoryNeed::None => Ok(true),
        MemoryNeed::Reserve if !gauge.is_exhausted() => Ok(true),
        MemoryNeed::Reserve if can_evict => Ok(false),
        MemoryNeed::Script if checks_scripts => Ok(true),
        _ if machine.gauges().can_evict(gauge) || gauge.fits(false, pending, bytes) => {
            Err(Refusal::IndexBuild)
        }
        _ => {
            // A write that exceeds a setting on its own does not show that the store is full.
            if gauge.resource == Resource::Disk || bytes() <= gauge.max {
                machine.refused = Some(Refused { at: machine.raft.now(), gauge });
                machine.raft.health_mut().set_cause(gauge.resource.condition(), true);
            }
            Err(gauge.resource.refusal())
        }
    }
}

fn need_of(machine: &Machine, command: &Command<'_>) -> MemoryNeed {
    MemoryNeed::of(&command.op, NEWEST, Some(&machine.state.view(0)))
}

/// Returns whether the value files keep up with another write.
#[inline]
fn can_spill(machine: &Machine, may_wait: bool, command: &Command<'_>) -> Result<bool, Refusal> {
    match machine.tier_pressure() {
        None => Ok(true),
        Some(Pressure::Lag) => Ok(!may_wait),
        Some(Pressure::DiskFull) if needs_no_memory(machine, command) => Ok(true),
        Some(Pressure::DiskFull) => Err(Refusal::DiskFull),
    }
}

/// Whether a write does not grow the data, and any cold value that it changes still fits.
#[cold]
pub(crate) fn needs_no_memory(machine: &Machine, command: &Command<'_>) -> bool {
    let (mut has_cold, store) = (false, &machine.state.store);
    machine.state.needed_items(&Request::Write(*command), &mut |it| has_cold |= it.is_cold());
    (!has_cold || Tier::of(store).is_none_or(Tier::has_reserve))
        && need_of(machine, command) <= MemoryNeed::Reserve
}

/// Returns the limits for the batch that is sealed next. They are in terms of the sizes that all
/// nodes agree on: the present size plus the leader's headroom.
#[inline]
pub(crate) fn batch_limit(machine: &Machine) -> MemoryLimit {
    let rules = Rules::of(machine.versions().proposed());
    let (limit, resource) = match machine.limits.disk {
        _ if !rules.checks_memory_on_apply => return MemoryLimit::default(),
        _ if machine.gauges().are_checked() => {
            limit_of_gauges(machine, rules.checks_floor_on_apply)
        }
        // Copies can reach even a distant limit within one batch.
        Some(max) => (MemoryLimit::new(max, WhenFull::Refuse), Resource::Disk),
        None => return MemoryLimit::default(),
    };
    // The batch that raises the cluster version may also have entries of the former one.
    let may_name = machine.state.metadata.rules().names_reached_limit;
    if resource == Resource::Disk && may_name { limit.for_disk() } else { limit }
}

/// Returns the limits, and the resource that sets the one for all data.
fn limit_of_gauges(machine: &Machine, has_floor: bool) -> (MemoryLimit, Resource) {
    let (gauges, databases) = (machine.gauges(), &machine.state.store.databases);
    let mut data_max = machine.limits.disk.filter(|_| !machine.limits.is_near).unwrap_or(u64::MAX);
    let (mut resource, mut floor_max, mut can_evict) = (Resource::Disk, None, true);
    for (gauge, evicts) in gauges.checked().map(|it| gauges.with_build(it)) {
        let Gauge { used, max, .. } = gauge;
        can_evict &= evicts;
        // The second margin is for what writes store beyond their encoded size.
        let margin = if evicts { gauge.margin() } else { 0 };
        let bound = if evicts { gauge.margin_end().max(used) } else { max };
        if gauge.resource != Resource::Floor {
            let limit = databases.data_bytes().saturating_add(bound).saturating_add(margin);
            let limit = limit.saturating_sub(used);
            if limit < data_max {
                (data_max, resource) = (limit, gauge.resource);
            }
        } else if has_floor {
            // New data is assumed to need as much memory for its size as the present data.
            let size = databases.size(Size::Floor);
            let factor = used.div_ceil(size.max(1)).clamp(1, FLOOR_FACTOR_MAX);
            floor_max = Some(match bound.checked_sub(used) {
                Some(headroom) => (headroom / factor).saturating_add(size + 2 * gauge.margin()),
                None => size.saturating_sub(used - bound),
            });
        } else if gauges.refuses(gauge) {
            data_max = 0;
        }
    }
    let when_full = match machine.config.evict {
        _ if !can_evict => WhenFull::Refuse,
        // The entries would evict from databases that only this node's list protects.
        _ if machine.config.database_limits != machine.state.store.limits => WhenFull::Refuse,
        Evict::None => WhenFull::Refuse,
        Evict::Ttl => WhenFull::EvictVolatile,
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
