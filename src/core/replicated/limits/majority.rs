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
use crate::raft::{Excessive, majority, reached_by};
use crate::replicated::ReplicatedState;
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
    pub(crate) fn of(replicated: &ReplicatedState, id: NodeId) -> Capacity {
        if id != replicated.config.id {
            return replicated.raft.health().capacity_of(id);
        }
        let GroupLimits { own_disk: disk, quorum_disk, host, .. } = replicated.limits;
        let delay = replicated.delays.current(replicated.raft.now());
        let floor_size = replicated.state.store.databases.size(Size::Floor) >> 20 << 20;
        Capacity {
            floor_size: if replicated.raft.is_leader() { floor_size } else { 0 },
            disk,
            floor: Capacity::own_floor(replicated),
            quorum_disk,
            host,
            log: replicated.raft.log().capacity().last_bytes().map(|it| it - it % UNIT_BYTES),
            delay_number: delay.filter(|_| replicated.raft.is_leader()).map(|it| it as u32),
        }
    }

    #[inline]
    pub(super) fn own_floor(replicated: &ReplicatedState) -> Option<u64> {
        Tier::of(&replicated.state.store).map(|tier| tier.floor_limit() as u64)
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

impl GroupLimits {
    /// Checks the result of an [`update`]. A later report may outdate it until the next one.
    fn check_invariants(&self, replicated: &ReplicatedState) {
        let is_reached = |max| replicated.state.store.databases.data_bytes() >= max;
        assert!(
            self.is_near || self.floor.is_none() && !self.disk.is_some_and(is_reached),
            "admission checks a limit that the data may have reached"
        );
        // A follower has the quorum's limit from the leader, which may have seen other reports.
        let Some(disk) = self.disk.filter(|_| replicated.raft.is_leader()) else { return };
        let voters = replicated.raft.voters();
        let holds = |id: &&NodeId| Capacity::of(replicated, **id).disk.is_none_or(|it| it >= disk);
        assert!(
            voters.iter().filter(holds).count() >= majority(voters.len()),
            "a majority has the space for the data that the leader admits"
        );
        assert!(
            disk >= self.quorum_disk.unwrap_or(0) / 2,
            "a cache keeps half of the limit of a quorum"
        );
    }
}

/// Follows the members' reports.
pub(crate) fn update(replicated: &mut ReplicatedState) {
    if replicated.raft.is_leader() {
        replicated.limits.quorum_disk =
            of_quorum(replicated, |id| is_working(replicated, id), |it| it.disk);
    } else {
        replicated.limits.followed_at = replicated.raft.now();
        if let Some(leader) = replicated.raft.leader() {
            replicated.limits.quorum_disk = Capacity::of(replicated, leader).quorum_disk;
        }
    }
    let floor = of_quorum(replicated, |_| true, |it| it.floor);
    let disk = with_policies(replicated, replicated.limits.quorum_disk, Size::Data, |it| it.disk);
    let floor = with_policies(replicated, floor, Size::Floor, |it| it.floor);
    replicated.limits.log = of_quorum(replicated, |id| is_working(replicated, id), |it| it.log);
    let (limits, store) = (&mut replicated.limits, &replicated.state.store);
    let used = store.databases.data_bytes();
    limits.disk = disk;
    limits.floor = floor;
    limits.is_near = Tier::is_enabled(store)
        || floor.is_some()
        || disk.is_some_and(|max| max < used + NEAR_BYTES);
    inject_bug!(replicated, NearLimitUnchecked, limits.is_near = false);
    replicated.limits.check_invariants(replicated);
    let limits = &mut replicated.limits;
    inject_bug!(replicated, AdmitsByOwnDisk, limits.disk = limits.own_disk);
    // From the quorum's limit on, the leader admits only deletions, and may need this member.
    let own = limits.own_disk.map(|max| Gauge { resource: Resource::Disk, used, max });
    let start = own.map_or(u64::MAX, Gauge::reserve_end);
    let excessive = Excessive {
        alone: start..limits.quorum_disk.unwrap_or(0),
        stand_in_from: start.saturating_add(start / STAND_IN_PART),
    };
    let pending = replicated.gauges().pending_bytes();
    replicated.raft.health_mut().space.set(used, pending, excessive);
}

/// Whether a voter acknowledges this leader's entries, as long as it has space.
fn is_working(replicated: &ReplicatedState, id: NodeId) -> bool {
    let Some(progress) = replicated.raft.progress().find(|it| it.id == id) else { return true };
    if progress.heard_at.is_none() && Capacity::of(replicated, id).disk.is_none() {
        return false;
    }
    let silence =
        replicated.raft.now().since(progress.heard_at.unwrap_or(replicated.limits.followed_at));
    let conditions = replicated.raft.health().conditions_of(id);
    silence < replicated.config.election_timeout * REACH_TIMEOUTS
        && (conditions.is_fit() || conditions.lack_space())
}

/// Returns the highest limit that a write quorum of the voters has. If enough of them pass
/// `counts`, the others are ignored.
fn of_quorum(
    replicated: &ReplicatedState,
    counts: impl Fn(NodeId) -> bool,
    limit: fn(Capacity) -> Option<u64>,
) -> Option<u64> {
    let voters = replicated.raft.voters();
    let quorum = replicated.quorum_size(replicated.config.write_quorum).unwrap_or(0);
    let quorum = quorum.max(majority(voters.len()));
    inject_bug!(replicated, AdmitsByLargestDisk, quorum = 1);
    let limit_of = |id: &NodeId| limit(Capacity::of(replicated, *id)).unwrap_or(u64::MAX);
    reached_by(quorum, voters.iter().filter(|id| counts(**id)).map(limit_of))
        .or_else(|| reached_by(quorum, voters.iter().map(limit_of)))
        .filter(|limit| *limit < u64::MAX)
}

/// Returns the limit of the group, given that of a `quorum`. Only a cache shrinks to fit a smaller
/// voter, so the limit stays above the `size` of the other databases.
fn with_policies(
    replicated: &ReplicatedState,
    quorum: Option<u64>,
    size: Size,
    limit: fn(Capacity) -> Option<u64>,
) -> Option<u64> {
    let store = &replicated.state.store;
    if replicated.config.evict != Evict::None {
        return of_cache(replicated, limit);
    }
    let mut caches = store.limits.iter().filter(|it| it.1.policy.evicts_any()).peekable();
    if store.limited_size != Size::Memory || caches.peek().is_none() {
        return quorum;
    }
    let cached: u64 = caches.map(|it| replicated.state.database_size(it.0, size)).sum();
    let all = store.databases.size(size);
    // The gauge of the floor counts real memory.
    let used = if size == Size::Floor { replicated.gauges().floor_bytes() } else { all };
    let others = u128::from(used) * u128::from(all - cached) / u128::from(all.max(1));
    let (others, shrunk) = (u64::try_from(others).unwrap_or(used), of_cache(replicated, limit)?);
    Some(shrunk.max(others.saturating_add(shrunk / CACHE_PART).min(quorum.unwrap_or(u64::MAX))))
}

/// Returns the limit of a cache. It shrinks to fit a smaller voter, but at most by half, so that
/// one full disk does not empty it. Nor does it shrink because a voter is down.
fn of_cache(replicated: &ReplicatedState, limit: fn(Capacity) -> Option<u64>) -> Option<u64> {
    let highest = of_quorum(replicated, |_| true, limit)?;
    let limits =
        replicated.raft.voters().iter().filter_map(|id| limit(Capacity::of(replicated, *id)));
    inject_bug!(replicated, CacheFitsSmallestDisk, return limits.min());
    limits.filter(|limit| *limit >= highest / 2).min()
}
