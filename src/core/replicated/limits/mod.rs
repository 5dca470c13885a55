//! The three limits on the size of the data: `--memory-max`, `--resident-max` and the disks.
//!
//! Each limit is a [`Gauge`], and the leader treats all gauges alike. At a limit it evicts keys, or
//! without a policy it refuses the writes that grow the data (`admission`). The members report what
//! they can hold, and the limits are those of a `majority`. Single `databases` can have limits too.

pub(crate) mod admission;
pub(crate) mod databases;
pub(crate) mod full_log;
mod indexes;
mod majority;

use std::fmt;

use kvorum_commands::keyspace::DataLimit;
use kvorum_state::apply::floor_reserve;
use kvorum_state::store::search::Indexing;
use kvorum_state::store::tier::Tier;
use kvorum_state::store::{Item, Size, Store};

use crate::conditions::Condition;
use crate::config::Evict;
use crate::refusal::Refusal;
use crate::replicated::ReplicatedState;
use crate::time::Instant;

pub use crate::capacity::{Capacity, FileUse, HostLimits};
pub(crate) use indexes::IndexBuilds;
pub(crate) use majority::{GroupLimits, update};

const MARGIN_BYTES_MIN: u64 = 256 << 10;

/// Short values take several times their encoded size, and the bound of the memory is strict.
const FLOOR_MARGIN_BYTES_MAX: u64 = 4 << 20;

/// Writes that are not applied yet may take this fraction of the space below a limit.
const PENDING_PART: u64 = 16;

/// A resource that limits the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    /// `--memory-max`.
    Memory,
    /// `--resident-max`, for the data that cannot be cold.
    Floor,
    /// The disks.
    Disk,
}

impl Resource {
    /// All resources.
    pub const ALL: [Resource; 3] = [Resource::Memory, Resource::Floor, Resource::Disk];

    /// Returns its name in reports.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Resource::Memory => "memory",
            Resource::Floor => "floor",
            Resource::Disk => "disk",
        }
    }

    /// Returns the name of its limit in a sentence.
    #[must_use]
    pub fn limit(self) -> &'static str {
        match self {
            Resource::Memory => "--memory-max",
            Resource::Floor => "--resident-max",
            Resource::Disk => "disk limit",
        }
    }

    pub(crate) fn refusal(self) -> Refusal {
        match self {
            Resource::Memory => Refusal::MemoryLimit,
            Resource::Floor => Refusal::ResidentLimit,
            Resource::Disk => Refusal::DiskFull,
        }
    }

    pub(crate) fn condition(self) -> Condition {
        match self {
            Resource::Memory => Condition::MemoryFull,
            Resource::Floor => Condition::FloorFull,
            Resource::Disk => Condition::DiskLimit,
        }
    }

    /// Returns about how much the removal of an item frees.
    pub(crate) fn bytes_of(self, store: &Store, item: &Item) -> u64 {
        match self {
            Resource::Memory => item.bytes() as u64 + Indexing::of(store).bytes_of(item),
            Resource::Floor => item.floor_bytes() as u64 + Indexing::of(store).bytes_of(item),
            Resource::Disk => Size::Data.of(item),
        }
    }
}

/// The use of a resource and its limit, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gauge {
    /// The resource.
    pub resource: Resource,
    /// The size of the data, as this resource counts it.
    pub used: u64,
    /// The size at which the leader evicts keys or refuses writes.
    pub max: u64,
}

impl fmt::Display for Gauge {
    /// Prints one word, such as `disk:45%`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}%", self.resource.name(), self.percent())
    }
}

impl Gauge {
    /// Returns the gauge that is nearest to its limit.
    pub fn nearest(gauges: impl Iterator<Item = Gauge>) -> Option<Gauge> {
        gauges.max_by_key(|it| ((u128::from(it.used) + 1) << 62) / u128::from(it.max.max(1)))
    }

    /// Returns the use in percent of the limit.
    #[must_use]
    pub fn percent(self) -> u64 {
        self.used.saturating_mul(100).checked_div(self.max).unwrap_or(100)
    }

    /// Returns the excess from which writers wait for eviction.
    #[inline]
    pub(crate) fn margin(self) -> u64 {
        MARGIN_BYTES_MIN.max(match self.resource {
            Resource::Memory => self.max / 16,
            Resource::Floor => FLOOR_MARGIN_BYTES_MAX.min(self.max / 16),
            // The disk holds each byte several times.
            Resource::Disk => self.max / 64,
        })
    }

    /// Returns how much memory may count as free by an estimate that can be too high. A write that
    /// could depend on more waits until it is freed.
    #[inline]
    fn estimated_bytes_max(self) -> u64 {
        self.margin() / 4
    }

    /// Returns the use from which writers wait for eviction.
    #[inline]
    fn margin_end(self) -> u64 {
        self.max.saturating_add(self.margin())
    }

    /// Returns the size of the writes that may be in the log without being applied.
    #[inline]
    fn window(self) -> u64 {
        match self.resource {
            Resource::Memory => self.margin(),
            _ => self.margin().max(self.max.saturating_sub(self.used) / PENDING_PART),
        }
    }

    /// Returns the use if writes of this size were all new. They do not count for the floor,
    /// because their values can usually be cold.
    #[inline]
    pub(crate) fn projected(self, pending_bytes: u64) -> u64 {
        self.used + if self.resource == Resource::Floor { 0 } else { pending_bytes }
    }

    /// Whether a write is admitted without a look at its command.
    #[inline(always)]
    fn fits(self, can_evict: bool, pending_bytes: u64, bytes: impl Fn() -> u64) -> bool {
        match can_evict {
            true => self.projected(pending_bytes) < self.margin_end(),
            false => self.projected(pending_bytes + bytes()) <= self.max,
        }
    }

    /// Returns the use from which only deletions are accepted. `--memory-max` has an unlimited
    /// reserve, as in Redis.
    fn reserve_end(self) -> u64 {
        self.max.saturating_add(match self.resource {
            Resource::Memory => u64::MAX,
            Resource::Floor => floor_reserve(self.max),
            Resource::Disk => 4 * self.margin(),
        })
    }

    pub(crate) fn is_exhausted(self) -> bool {
        self.used >= self.reserve_end()
    }

    /// Whether other files have filled the disks, so that even an empty store would take no write.
    #[inline]
    pub(crate) fn has_no_space(self) -> bool {
        self.resource == Resource::Disk && self.max == 0
    }
}

/// A view of a node's gauges.
#[derive(Clone, Copy)]
pub struct Gauges<'a>(pub(crate) &'a ReplicatedState);

impl Gauges<'_> {
    /// Returns the gauge of a resource, if the group has a limit for it.
    #[inline(always)]
    #[must_use]
    pub fn get(self, resource: Resource) -> Option<Gauge> {
        let ReplicatedState { config, limits, state, .. } = self.0;
        let (max, used) = match resource {
            Resource::Memory => (config.memory_max?, state.bytes() as u64),
            Resource::Floor => (self.floor_max()?, self.floor_bytes()),
            Resource::Disk => (limits.disk?, state.store.databases.data_bytes()),
        };
        Some(Gauge { resource, used, max })
    }

    /// Returns a gauge without the memory that is about to be freed: that of flushed keys, of
    /// deleted documents in the search indexes, and of the values that a snapshot has yet to write.
    /// Shortened documents count with at most `shortened_max`.
    #[inline]
    pub(crate) fn without_reclaimable(self, gauge: Gauge, shortened_max: u64) -> Gauge {
        let store = &self.0.state.store;
        let flushed = store.databases.flushed;
        let freed = match gauge.resource {
            Resource::Memory => flushed.size(Size::Data) + store.stray_bytes() as u64,
            Resource::Floor if Tier::is_enabled(store) => flushed.size(Size::Floor),
            Resource::Floor => flushed.size(Size::Data),
            Resource::Disk => return gauge,
        };
        let indexing = Indexing::of(store);
        let shortened = indexing.shortened_bytes().min(shortened_max);
        // A document that is shortened and then deleted counts twice.
        let freed = freed + (indexing.deleted_bytes() + shortened).min(indexing.bytes());
        Gauge { used: gauge.used.saturating_sub(freed), ..gauge }
    }

    #[inline]
    fn floor_max(self) -> Option<u64> {
        // A failover to a small node must not empty a cache.
        let own = Capacity::own_floor(self.0).filter(|_| !self.has_policy());
        own.into_iter().chain(self.0.limits.floor).min()
    }

    /// Returns the gauges for reports, which also show a limit that is lower than the group's.
    pub fn own(self) -> impl Iterator<Item = Gauge> {
        let ReplicatedState { limits, state, .. } = self.0;
        let (resource, used) = (Resource::Disk, state.store.databases.data_bytes());
        let max = limits.own_disk.into_iter().chain(limits.disk).min();
        let disk = max.map(|max| Gauge { resource, used, max });
        let max = Capacity::own_floor(self.0).into_iter().chain(limits.floor).min();
        let floor =
            max.map(|max| Gauge { resource: Resource::Floor, used: self.floor_bytes(), max });
        [self.get(Resource::Memory), floor, disk].into_iter().flatten()
    }

    /// Returns the floor. A node without tiering estimates it for the members that have it.
    #[inline]
    #[must_use]
    pub fn floor_bytes(self) -> u64 {
        let store = &self.0.state.store;
        let spillable = || store.databases.data_bytes() - store.databases.size(Size::Floor);
        match Tier::of(store) {
            Some(tier) => tier.floor_bytes() as u64,
            None => ((store.bytes() - store.stray_bytes()) as u64).saturating_sub(spillable()),
        }
    }

    /// Whether writes must be checked against any gauge.
    #[inline(always)]
    #[must_use]
    pub fn are_checked(self) -> bool {
        self.0.config.memory_max.is_some()
            || self.0.limits.is_near
            || !self.0.state.store.limits.is_empty()
    }

    /// Returns the gauges that writes may reach before the next [`update`].
    #[inline]
    pub(crate) fn checked(self) -> impl Iterator<Item = Gauge> {
        let count = if self.0.limits.is_near { Resource::ALL.len() } else { 1 };
        Resource::ALL.into_iter().take(count).filter_map(move |resource| self.get(resource))
    }

    /// Whether any limit is reached, and eviction cannot help.
    #[must_use]
    pub fn is_full(self) -> bool {
        self.checked().any(|gauge| self.refuses(gauge))
    }

    /// Whether this limit is reached, and eviction cannot help.
    #[must_use]
    pub fn refuses(self, gauge: Gauge) -> bool {
        gauge.used >= gauge.max && !self.can_evict(gauge)
    }

    /// Whether any database has an eviction policy.
    #[inline]
    pub(crate) fn has_policy(self) -> bool {
        self.0.config.evict != Evict::None
            || self.0.state.store.limits.iter().any(|it| it.1.evicts())
    }

    /// Whether eviction is expected to free enough for further writes.
    #[inline]
    pub(crate) fn can_evict(self, gauge: Gauge) -> bool {
        self.has_policy()
            && !(self.0.exhausted_until.is_some() && gauge.used > gauge.max)
            && !gauge.has_no_space()
    }

    /// Returns the bytes of the log that are not yet applied or not yet durable.
    #[inline]
    pub(crate) fn pending_bytes(self) -> u64 {
        let log = self.0.raft.log();
        self.unapplied_bytes() + log.staged_bytes().saturating_sub(log.uncommitted_bytes()) as u64
    }

    /// Returns the bytes of the log that the data does not include yet. The followers may have
    /// committed entries that this node has yet to sync.
    #[inline]
    pub(crate) fn unapplied_bytes(self) -> u64 {
        let log = self.0.raft.log();
        (log.uncommitted_bytes() + log.unapplied_bytes() + log.open_bytes()) as u64
    }

    /// Returns how many more bytes of writes may enter the log now.
    #[inline]
    pub(crate) fn window_bytes(self) -> u64 {
        let window = self.checked().map(Gauge::window).min();
        window.map_or(u64::MAX, |window| window.saturating_sub(self.pending_bytes()))
    }

    /// Returns the reason why the last entry was refused while it was applied.
    #[cold]
    pub(crate) fn refusal(self) -> Refusal {
        match self.0.state.store.reached_limit() {
            Some(DataLimit::Memory) => Refusal::MemoryLimit,
            Some(DataLimit::Floor) => Refusal::ResidentLimit,
            Some(DataLimit::Disk) => admission::disk_refusal(self.0),
            Some(DataLimit::Database) => Refusal::DatabaseLimit,
            None => self.likely_refusal(),
        }
    }

    /// Returns the limit that this node has nearly reached, or else the leader's `--memory-max`.
    fn likely_refusal(self) -> Refusal {
        let is_likely = |it: &Gauge| it.resource != Resource::Disk || it.percent() >= 90;
        Gauge::nearest(Resource::ALL.into_iter().filter_map(|it| self.get(it)).filter(is_likely))
            .map_or(Resource::Memory, |it| it.resource)
            .refusal()
    }
}

/// The last write that a limit has refused.
#[derive(Clone, Copy)]
pub(crate) struct Refused {
    pub(crate) at: Instant,
    pub(crate) gauge: Gauge,
}
