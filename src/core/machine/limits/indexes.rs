//! Keeps the search indexes within the memory limits.
//!
//! An index grows after its writes are applied, so the leader estimates what is still to come.
//! Writes wait for a short lag. They never wait for a whole build, which can take minutes: a
//! follower forwards its writes in order, so one that waits would also delay lease renewals.

use std::time::Duration;

use kvorum_state::store::search::{ExceededLimit, Indexing, maintain_indexes, set_headroom};

use super::{Gauge, Gauges, Resource};
use crate::machine::Machine;
use crate::time::Instant;

/// A text of rare words takes this multiple of its size in a search index.
const INDEX_FACTOR: u64 = 16;

/// The largest forwarding window. An index reads this much text in a fraction of a second.
const FORWARDING_WINDOW_BYTES_MAX: u64 = 1 << 20;

/// How long all writes wait for the first estimate, or for a lag, which then counts as a build.
const WRITE_DELAY_MAX: Duration = Duration::from_millis(500);

/// The progress of a node's indexes since its start, or since it installed a snapshot.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Stage {
    /// The state has not been current yet.
    #[default]
    CatchingUp,
    /// The indexes are reading the first current state.
    Loading {
        since: Instant,
    },
    Loaded,
}

/// The state of a node's index builds.
#[derive(Default)]
pub(crate) struct IndexBuilds {
    stage: Stage,
    /// The size of the data when the running build began.
    initial_data_bytes: Option<u64>,
    /// Since when the lag has been large enough to stop all writes.
    lagging_since: Option<Instant>,
}

impl IndexBuilds {
    /// Whether the running build has been sampled. After a start, each index needs its own turn.
    fn has_estimate(&self, now: Instant) -> bool {
        match self.stage {
            Stage::CatchingUp => false,
            Stage::Loading { since } => now.since(since) >= WRITE_DELAY_MAX,
            Stage::Loaded => self.initial_data_bytes.is_some(),
        }
    }
}

impl Gauge {
    /// Returns the expected growth of the indexes from which writes wait.
    fn lag_bytes_max(self) -> u64 {
        (self.max.saturating_sub(self.used) / 2).max(self.margin())
    }

    /// Returns the growth at which the indexes pause. One `FT.CREATE` can need any amount of memory
    /// on every node. The margin of 25 % lets an index that has fit before be rebuilt.
    fn bytes_until_pause(self) -> u64 {
        self.max.saturating_add((self.max / 4).max(2 * self.margin())).saturating_sub(self.used)
    }
}

impl<'a> Gauges<'a> {
    #[inline(always)]
    pub(super) fn indexing(self) -> Indexing<'a> {
        Indexing::of(&self.0.state.store)
    }

    /// Adds the memory that a running build still needs to a gauge. Otherwise, the writes after the
    /// restart of a full store would keep its indexes from fitting again. Also returns whether
    /// eviction can make space for further writes.
    #[inline(always)]
    pub(super) fn with_build(self, gauge: Gauge) -> (Gauge, bool) {
        let Some(initial) = self.0.index_builds.initial_data_bytes else {
            return (gauge, self.can_evict(gauge));
        };
        let needed = self.needed_bytes(gauge, initial);
        // The reserve beyond the limit stays available.
        let reserved = needed.min(gauge.max.saturating_add(1).saturating_sub(gauge.used));
        (Gauge { used: gauge.used + reserved, ..gauge }, needed == 0 && self.can_evict(gauge))
    }

    /// Estimates the memory that a build needs beyond what eviction can free.
    #[cold]
    fn needed_bytes(self, gauge: Gauge, initial_data_bytes: u64) -> u64 {
        if gauge.resource == Resource::Disk || self.can_evict_documents(gauge) {
            return 0;
        }
        let data_bytes = self.0.state.store.databases.data_bytes();
        // The estimate can be several times too high at first. Once the node is ready, it
        // therefore reserves at most the former sizes, in proportion to the data.
        let needed = if self.0.index_builds.stage == Stage::Loaded {
            self.indexing().unbuilt_bytes_within(1000 * data_bytes / initial_data_bytes.max(1))
        } else {
            self.indexing().unbuilt_bytes()
        };
        let index_bytes = needed.saturating_add(self.indexing().bytes());
        let sizes = self.databases().map(|it| (it.number, it.bytes)).chain([(0, index_bytes)]);
        let evictable = sizes.map(|(number, bytes)| bytes / 100 * self.evictable_percent(number));
        evictable.fold(needed, u64::saturating_sub)
    }

    /// Whether the indexed database is mostly a cache, so that eviction also shrinks the indexes.
    fn can_evict_documents(self, gauge: Gauge) -> bool {
        self.can_evict(gauge) && self.evictable_percent(0) >= 50
    }

    /// Whether the earlier writes may exceed a limit once the indexes have read them.
    #[inline(never)]
    pub(super) fn awaits_indexes(self, gauge: Gauge, pending_bytes: u64) -> bool {
        if gauge.resource == Resource::Disk {
            return false;
        }
        let mut bytes_max = gauge.lag_bytes_max();
        if self.indexing().is_building() && !self.can_evict_documents(gauge) {
            if !self.0.index_builds.has_estimate(self.0.raft.now()) {
                return true;
            }
            // The estimate follows new documents with a delay.
            bytes_max = bytes_max.min(gauge.max / 16).max(gauge.margin());
        }
        let expected = INDEX_FACTOR * pending_bytes + self.indexing().expected_bytes();
        expected >= bytes_max
    }

    /// Whether a follower with this many bytes in flight should hold back bulk loads. Under a
    /// memory limit, they may have to wait for the leader's indexes, and would then delay the
    /// follower's other clients.
    #[inline]
    pub(crate) fn fills_index_window(self, forwarded_bytes: u64) -> bool {
        let window =
            |it: Gauge| (it.lag_bytes_max() / INDEX_FACTOR).min(FORWARDING_WINDOW_BYTES_MAX);
        self.indexing().is_active()
            && self
                .checked()
                .any(|it| it.resource != Resource::Disk && forwarded_bytes >= window(it))
    }

    /// Returns the limit at which the indexes pause, if any.
    fn exceeded_limit(self) -> Option<ExceededLimit> {
        let gauge =
            self.own().find(|it| it.resource != Resource::Disk && it.bytes_until_pause() == 0)?;
        Some(ExceededLimit { flag: gauge.resource.limit(), can_evict: self.can_evict(gauge) })
    }
}

impl Machine {
    /// Whether the node is still indexing its first current state.
    #[must_use]
    pub fn is_loading_indexes(&self) -> bool {
        let indexing = self.gauges().indexing();
        match self.index_builds.stage {
            Stage::CatchingUp => indexing.is_building() || indexing.lags(),
            Stage::Loading { .. } => indexing.is_building() || indexing.is_reclaiming(),
            Stage::Loaded => false,
        }
    }

    /// Does a turn's work on the search indexes.
    #[inline(never)]
    pub(crate) fn maintain_indexes(&mut self) {
        let limit = self.gauges().exceeded_limit();
        maintain_indexes(&mut self.state.store, self.state.metadata.db_index(0), limit);
        self.track_index_builds();
        self.limit_write_delay();
    }

    /// Suspends the growth of the indexes while writes wait for eviction. A build that outpaced
    /// eviction would keep the writes waiting until its end.
    ///
    /// The headroom applies to the next turn's work. So the writes get the freed memory first, and
    /// the indexes advance whenever the writes could.
    #[inline(never)]
    pub(crate) fn throttle_indexes(&mut self, is_evicting: bool) {
        let (gauges, is_memory) = (self.gauges(), |it: &Gauge| it.resource != Resource::Disk);
        let until_wait = (gauges.checked().filter(|it| is_memory(it) && gauges.can_evict(*it)))
            .map(|it| it.margin_end().saturating_sub(it.used))
            .filter(|bytes| *bytes > 0 || is_evicting);
        // A search can read many keys in one step, which must not skip the pause.
        let until_pause = gauges.own().filter(is_memory).map(Gauge::bytes_until_pause);
        let headroom = until_wait.chain(until_pause.filter(|bytes| *bytes > 0)).min();
        set_headroom(&mut self.state.store, headroom.unwrap_or(u64::MAX));
    }

    /// Ends a long wait of the writes, such as after one script has stored many documents.
    fn limit_write_delay(&mut self) {
        let (gauges, now) = (self.gauges(), self.raft.now());
        let is_lagging =
            self.raft.is_leader() && gauges.checked().any(|it| gauges.awaits_indexes(it, 0));
        let since = &mut self.index_builds.lagging_since;
        *since = is_lagging.then(|| since.unwrap_or(now));
        if since.is_some_and(|it| now.since(it) >= WRITE_DELAY_MAX) {
            self.state.store.count_index_lag_as_build();
        }
    }

    /// Notes the start and the end of builds.
    pub(crate) fn track_index_builds(&mut self) {
        let (builds, store) = (&mut self.index_builds, &mut self.state.store);
        if builds.stage == Stage::CatchingUp
            && self.raft.has_applied_first_commit()
            && self.raft.state_age().is_some()
        {
            store.count_index_lag_as_build();
            builds.stage = Stage::Loading { since: self.raft.now() };
        }
        let is_building = Indexing::of(store).is_building();
        builds.initial_data_bytes =
            is_building.then(|| builds.initial_data_bytes.unwrap_or(store.databases.data_bytes()));
        if matches!(builds.stage, Stage::Loading { .. }) && !self.is_loading_indexes() {
            self.index_builds.stage = Stage::Loaded;
        }
    }
}
