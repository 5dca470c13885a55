//! Derives the limits of a group from what its members can hold.
//!
//! The leader admits as much data as a write quorum has space for. A member with a smaller disk
//! stops taking entries at its own limit, where it still has the space for a snapshot. It resumes
//! from the leader's snapshot once the data fits again.

use kvorum_crash::inject_bug;
use kvorum_protocol::NodeId;
use kvorum_state::store::Size;
use kvorum_state::store::tier::Tier;

use super::databases::Accounts;
use super::full_log::UNIT_BYTES;
use super::{Capacity, Gauge, HostLimits, Resource};
use crate::config::Evict;
use crate::machine::Machine;
use crate::raft::{Excessive, majority, reached_by};
use crate::time::Instant;

/// While the disk limit is further away than this, only applying checks it.
const NEAR_BYTES: u64 = 1 << 30;

/// A stopped member that the quorum needs replays its backlog only up to this further fraction of
/// its limit. Beyond that, the leader's snapshot might no longer fit.
const STAND_IN_PART: u64 = 8;

/// A cache beside other databases keeps this fraction of a smaller voter's limit.
const CACHE_PART: u64 = 8;

/// A voter counts towards a quorum for this many election timeouts after its last response.
const REACH_TIMEOUTS: u32 = 4;

impl Capacity {
    /// Returns the limits of any member, including this one.
    pub(crate) fn of(machine: &Machine, id: NodeId) -> Capacity {
        if id != machine.config.id {
            return machine.raft.health().capacity_of(id);
        }
        let GroupLimits { own_disk: disk, quorum_disk, host, .. } = machine.limits;
        let delay = machine.delays.current(machine.raft.now());
        let floor_size = machine.state.store.databases.size(Size::Floor) >> 20 << 20;
        Capacity {
            floor_size: if machine.raft.is_leader() { floor_size } else { 0 },
            disk,
            floor: Capacity::own_floor(machine),
            quorum_disk,
            host,
            log: machine.raft.log().capacity().last_bytes().map(|it| it - it % UNIT_BYTES),
            delay_number: delay.filter(|_| machine.raft.is_leader()).map(|it| it as u32),
        }
    }

    #[inline]
    pub(super) fn own_floor(machine: &Machine) -> Option<u64> {
        Tier::of(&machine.state.store).map(|tier| tier.floor_limit() as u64)
    }
}

/// The limits of the group, as of the last [`update`].
#[derive(Default)]
pub(crate) struct GroupLimits {
    /// This member's [`Capacity::disk`].
    pub(crate) own_disk: Option<u64>,
    pub(crate) host: HostLimits,
    pub(crate) databases: Accounts,
    quorum_disk: Option<u64>,
    pub(super) disk: Option<u64>,
    pub(super) floor: Option<u64>,
    /// Whether writes must be checked against these two.
    pub(super) is_near: bool,
    pub(super) log: Option<u64>,
    /// The last update at which this member was not the leader.
    followed_at: Instant,
}

/// Follows the members' reports.
pub(crate) fn update(machine: &mut Machine) {
    if machine.raft.is_leader() {
        machine.limits.quorum_disk = of_quorum(machine, |id| is_working(machine, id), |it| it.disk);
    } else {
        machine.limits.followed_at = machine.raft.now();
        if let Some(leader) = machine.raft.leader() {
            machine.limits.quorum_disk = Capacity::of(machine, leader).quorum_disk;
        }
    }
    let floor = of_quorum(machine, |_| true, |it| it.floor);
    let disk = with_policies(machine, machine.limits.quorum_disk, Size::Data, |it| it.disk);
    let floor = with_policies(machine, floor, Size::Floor, |it| it.floor);
    inject_bug!(machine, AdmitsByOwnDisk, disk = machine.limits.own_disk);
    machine.limits.log = of_quorum(machine, |id| is_working(machine, id), |it| it.log);
    let (limits, store) = (&mut machine.limits, &machine.state.store);
    let used = store.databases.data_bytes();
    (limits.disk, limits.floor) = (disk, floor);
    limits.is_near = Tier::is_enabled(store)
        || floor.is_some()
        || disk.is_some_and(|max| max < used + NEAR_BYTES);
    // From the quorum's limit on, the leader admits only deletions, and may need this member.
    let own = limits.own_disk.map(|max| Gauge { resource: Resource::Disk, used, max });
    let start = own.map_or(u64::MAX, Gauge::reserve_end);
    let excessive = Excessive {
        alone: start..limits.quorum_disk.unwrap_or(0),
        stand_in_from: start.saturating_add(start / STAND_IN_PART),
    };
    let pending = machine.gauges().pending_bytes();
    machine.raft.health_mut().space.set(used, pending, excessive);
}

/// Whether a voter acknowledges this leader's entries, as long as it has space.
fn is_working(machine: &Machine, id: NodeId) -> bool {
    let Some(progress) = machine.raft.progress().find(|it| it.id == id) else { return true };
    if progress.heard_at.is_none() && Capacity::of(machine, id).disk.is_none() {
        return false;
    }
    let silence = machine.raft.now().since(progress.heard_at.unwrap_or(machine.limits.followed_at));
    let conditions = machine.raft.health().conditions_of(id);
    silence < machine.config.election_timeout * REACH_TIMEOUTS
        && (conditions.is_fit() || conditions.lack_space())
}

/// Returns the highest limit that a write quorum of the voters has. If enough of them pass
/// `counts`, the others are ignored.
fn of_quorum(
    machine: &Machine,
    counts: impl Fn(NodeId) -> bool,
    limit: fn(Capacity) -> Option<u64>,
) -> Option<u64> {
    let voters = machine.raft.voters();
    let quorum = machine.quorum_size(machine.config.write_quorum).unwrap_or(0);
    let quorum = quorum.max(majority(voters.len()));
    let limit_of = |id: &NodeId| limit(Capacity::of(machine, *id)).unwrap_or(u64::MAX);
    reached_by(quorum, voters.iter().filter(|id| counts(**id)).map(limit_of))
        .or_else(|| reached_by(quorum, voters.iter().map(limit_of)))
        .filter(|limit| *limit < u64::MAX)
}

/// Returns the limit of the group, given that of a `quorum`. Only a cache shrinks to fit a smaller
/// voter, so the limit stays above the `size` of the other databases.
fn with_policies(
    machine: &Machine,
    quorum: Option<u64>,
    size: Size,
    limit: fn(Capacity) -> Option<u64>,
) -> Option<u64> {
    let store = &machine.state.store;
    if machine.config.evict != Evict::None {
        return of_cache(machine, limit);
    }
    let mut caches = store.limits.iter().filter(|it| it.1.policy.evicts_any()).peekable();
    if store.limited_size != Size::Memory || caches.peek().is_none() {
        return quorum;
    }
    let cached: u64 = caches.map(|it| machine.state.database_size(it.0, size)).sum();
    let all = store.databases.size(size);
    // The gauge of the floor counts real memory.
    let used = if size == Size::Floor { machine.gauges().floor_bytes() } else { all };
    let others = u128::from(used) * u128::from(all - cached) / u128::from(all.max(1));
    let (others, shrunk) = (u64::try_from(others).unwrap_or(used), of_cache(machine, limit)?);
    Some(shrunk.max(others.saturating_add(shrunk / CACHE_PART).min(quorum.unwrap_or(u64::MAX))))
}

/// Returns the limit of a cache. It shrinks to fit a smaller voter, but at most by half, so that
/// one full disk does not empty it. Nor does it shrink because a voter is down.
fn of_cache(machine: &Machine, limit: fn(Capacity) -> Option<u64>) -> Option<u64> {
    let highest = of_quorum(machine, |_| true, limit)?;
    let limits = machine.raft.voters().iter().filter_map(|id| limit(Capacity::of(machine, *id)));
    limits.filter(|limit| *limit >= highest / 2).min()
}
