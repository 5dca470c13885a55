//! Keeps the search indexes within the memory limits.
//!
//! An index grows after its writes are applied. The replica limits that backlog by pausing the
//! writers. A rebuild can take minutes, so no write waits for it: it reserves the memory that the
//! leader has recorded for the indexes. Only the first build after a start or a snapshot install
//! reserves memory. A new index reserves none, and `SWAPDB` makes all indexes new.

use kvorum_commands::Record;
use kvorum_protocol::resp::parse_integer;
use kvorum_protocol::{Command, Op};
use kvorum_search::{INDEXING_BYTES_MAX, INDEXING_BYTES_MIN};
use kvorum_state::document_limit::DocumentLimit;
use kvorum_state::settings::record;
use kvorum_state::store::search::{
    ExceededLimit, Indexing, maintain_indexes, set_headroom, set_indexing_bytes, settle_backlog,
};
use kvorum_state::store::tier::Tier;

use super::{Gauge, Gauges, Resource};
use crate::refusal::DocumentBound;
use crate::replicated::ReplicatedState;

/// A text of rare words takes this multiple of its size in a search index.
const INDEX_FACTOR: u64 = 16;

/// The leader records the size of the indexes when it has changed by this fraction, and this much.
const RECORDED_PART: u64 = 16;
const RECORDED_CHANGE_BYTES_MIN: u64 = 128 << 10;

/// The progress from which a build's size is extrapolated.
const SAMPLED_PART_MIN: f64 = 1.0 / 64.0;

/// The progress of a node's indexes since its start, or since it installed a snapshot.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Stage {
    /// The state has not been current yet.
    #[default]
    CatchingUp,
    /// The indexes are reading the first current state.
    Loading,
    Loaded,
}

/// The state of a node's index builds.
#[derive(Default)]
pub(crate) struct IndexBuilds {
    stage: Stage,
    /// The size of the data when the stage became [`Stage::Loading`].
    initial_data_bytes: u64,
    /// The size that this leader has last written to the log.
    logged_bytes: Option<u64>,
    /// The peak size of the paused indexes since this leader's last record.
    paused_bytes: u64,
}

impl<'a> Gauges<'a> {
    #[inline(always)]
    pub(super) fn indexing(self) -> Indexing<'a> {
        Indexing::of(&self.0.state.store)
    }

    /// Adds the memory that a rebuild still needs to a gauge. Otherwise, the writes after the
    /// restart of a full store would keep its indexes from fitting again. Also returns whether
    /// eviction can make space for further writes.
    #[inline(always)]
    pub(super) fn with_build(self, gauge: Gauge) -> (Gauge, bool) {
        if !self.indexing().is_active() || self.0.index_builds.stage == Stage::Loaded {
            return (gauge, self.can_evict(gauge));
        }
        let needed = self.needed_bytes(gauge);
        // Deletions and the draining of queues may still use the reserve beyond the limit.
        let reserved = needed.min(gauge.max.saturating_add(1).saturating_sub(gauge.used));
        (Gauge { used: gauge.used + reserved, ..gauge }, needed == 0 && self.can_evict(gauge))
    }

    /// Returns the memory that a rebuild needs beyond what eviction can free.
    #[cold]
    fn needed_bytes(self, gauge: Gauge) -> u64 {
        // If the indexed database is mostly a cache, eviction also shrinks the indexes.
        if gauge.resource == Resource::Disk
            || self.can_evict(gauge) && self.evictable_percent(0) >= 50
        {
            return 0;
        }
        // The writes and the deletions since then may be those of documents.
        let per_mille = match self.0.index_builds.initial_data_bytes {
            0 => 1000,
            initial => 1000 * self.0.state.store.databases.data_bytes() / initial,
        };
        let expected = match self.recorded_bytes() {
            0 => self.extrapolated_bytes(),
            recorded => (recorded / 1000).saturating_mul(per_mille),
        };
        let sizes = self.databases().map(|it| (it.number, it.bytes)).chain([(0, expected)]);
        let evictable = sizes.map(|(number, bytes)| bytes / 100 * self.evictable_percent(number));
        evictable.fold(expected.saturating_sub(self.indexing().bytes()), u64::saturating_sub)
    }

    /// Estimates the final size of the indexes of a store without a record, as after an upgrade.
    #[allow(clippy::cast_possible_truncation, reason = "the cast saturates")]
    fn extrapolated_bytes(self) -> u64 {
        let samples = self.indexing().statuses().filter(|it| it.built >= SAMPLED_PART_MIN);
        samples.map(|it| it.bytes as f64 / it.built).sum::<f64>() as u64
    }

    fn recorded_bytes(self) -> u64 {
        let item = record(&self.0.state.store, Record::IndexBytes);
        item.and_then(|it| parse_integer(it.value())?.try_into().ok()).unwrap_or(0)
    }

    /// Returns the size of the documents whose index entries certainly fit within the memory
    /// limits, or within their margins.
    #[must_use]
    pub fn indexable_bytes(self) -> u64 {
        let memory = self.checked().filter(|it| it.resource != Resource::Disk);
        let free = memory.map(|it| (it.max.saturating_sub(it.used) / 2).max(it.margin()));
        free.min().map_or(u64::MAX, |bytes| bytes / INDEX_FACTOR)
    }

    /// Returns the memory with which a stored document is indexed: a quarter of the physical memory
    /// that the data leaves free. Three nodes may share a host, and index it at the same time. Like
    /// any one command, the document may exceed a memory limit, because searches must find it.
    fn indexing_bytes(self) -> u64 {
        let ReplicatedState { config, state, .. } = self.0;
        let used = Tier::of(&state.store).map_or(state.bytes(), Tier::resident_bytes);
        config.physical_bytes.saturating_sub(used as u64) / 4
    }

    /// Returns the growth at which the indexes pause. One `FT.CREATE` can need any amount of memory
    /// on every node. The margin of 25 % lets an index that has fit before be rebuilt.
    fn bytes_until_pause(self, gauge: Gauge) -> u64 {
        let end = gauge.max.saturating_add((gauge.max / 4).max(2 * gauge.margin()));
        let bytes = end.saturating_sub(gauge.used);
        if gauge.resource != Resource::Memory || self.0.index_builds.stage == Stage::Loaded {
            return bytes;
        }
        // One document may have taken the indexes beyond that margin. They are loaded like the
        // data, whatever `--memory-max` is, so that a restart does not end the searches.
        let recorded = self.recorded_bytes();
        let unrecorded = 2 * RECORDED_CHANGE_BYTES_MIN.max(recorded / RECORDED_PART);
        let rest = recorded.saturating_add(unrecorded).saturating_sub(self.indexing().bytes());
        if recorded > 0 && rest <= self.indexing_bytes() { bytes.max(rest) } else { bytes }
    }

    /// Returns the limit at which the indexes pause, if any.
    fn exceeded_limit(self) -> Option<ExceededLimit> {
        let gauge = self
            .own()
            .find(|it| it.resource != Resource::Disk && self.bytes_until_pause(*it) == 0)?;
        Some(ExceededLimit { flag: gauge.resource.limit(), can_evict: self.can_evict(gauge) })
    }
}

impl ReplicatedState {
    /// Whether the node is still indexing its first current state.
    #[must_use]
    pub fn is_loading_indexes(&self) -> bool {
        let indexing = self.gauges().indexing();
        match self.index_builds.stage {
            Stage::CatchingUp => indexing.is_building() || indexing.has_backlog(),
            Stage::Loading => indexing.is_building() || indexing.is_reclaiming(),
            Stage::Loaded => false,
        }
    }

    /// Does a turn's work on the search indexes.
    #[inline(never)]
    pub(crate) fn maintain_indexes(&mut self) {
        self.limit_documents();
        let limit = self.gauges().exceeded_limit();
        maintain_indexes(&mut self.state.store, self.state.metadata.db_index(0), limit);
        self.track_index_builds();
        self.record_index_bytes();
    }

    /// Returns the limit beyond which the leader refuses a document, and its source.
    #[cold]
    pub(crate) fn document_limit(&self) -> (DocumentLimit<'_>, DocumentBound) {
        let gauges = self.gauges();
        let free = gauges.indexing_bytes().min(INDEXING_BYTES_MAX as u64);
        let lower = gauges.own().filter(|it| it.resource != Resource::Disk && it.max < free);
        let (bytes, bound) = match lower.min_by_key(|it| it.max) {
            Some(Gauge { resource: Resource::Memory, max, .. }) => (max, DocumentBound::MemoryMax),
            Some(Gauge { max, .. }) => (max, DocumentBound::ResidentMax),
            None => (free, DocumentBound::FreeMemory),
        };
        let bytes = usize::try_from(bytes).expect("at most the maximum").max(INDEXING_BYTES_MIN);
        (DocumentLimit { state: &self.state, bytes }, bound)
    }

    /// Updates the memory with which one document may be indexed.
    pub(crate) fn limit_documents(&mut self) {
        let bytes = self.gauges().indexing_bytes();
        set_indexing_bytes(&mut self.state.store, bytes);
    }

    /// Notes the end of a turn's searches; see [`settle_backlog`].
    pub(crate) fn settle_index_backlog(&mut self) {
        settle_backlog(&mut self.state.store);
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
        let until_pause = gauges.own().filter(is_memory).map(|it| gauges.bytes_until_pause(it));
        let headroom = until_wait.chain(until_pause.filter(|bytes| *bytes > 0)).min();
        set_headroom(&mut self.state.store, headroom.unwrap_or(u64::MAX));
    }

    /// At the leader, writes the size of the indexes to the log if it has changed notably.
    fn record_index_bytes(&mut self) {
        if !self.is_ready() {
            self.index_builds.logged_bytes = None;
            self.index_builds.paused_bytes = 0;
            return;
        }
        let (gauges, builds) = (self.gauges(), &self.index_builds);
        let (stage, present) = (builds.stage, gauges.indexing().bytes());
        let former = builds.logged_bytes.unwrap_or_else(|| gauges.recorded_bytes());
        let is_paused = gauges.exceeded_limit().is_some()
            && gauges.indexing().statuses().any(|it| it.is_paused);
        let peak = if is_paused { builds.paused_bytes.max(present) } else { 0 };
        self.index_builds.paused_bytes = peak;
        // The size of an index that a limit has paused is not what it needs. It would also grow
        // with each restart. So the record then only falls, by what deletions have freed.
        let bytes = match is_paused {
            true => former.saturating_sub(peak - present).max(present.min(former)),
            false => present,
        };
        // A full log keeps its space for deletions.
        if stage == Stage::Loaded
            && bytes.abs_diff(former) > RECORDED_CHANGE_BYTES_MIN.max(former / RECORDED_PART)
            && !self.raft.is_transferring()
            && !self.raft.log().capacity().is_last()
        {
            let mut scratch = Vec::new();
            let call = Record::IndexBytes.call(bytes.to_string(), &mut scratch);
            let index = self.push_own(&Command::new(Op::Call(call)));
            self.index_builds.logged_bytes = Some(index.map_or(former, |_| bytes));
            self.index_builds.paused_bytes = index.map_or(peak, |_| peak.min(present));
        }
    }

    /// Notes the start and the end of the first build.
    pub(crate) fn track_index_builds(&mut self) {
        if self.index_builds.stage == Stage::CatchingUp
            && self.raft.has_applied_first_commit()
            && self.raft.state_age().is_some()
        {
            self.state.store.count_backlog_as_build();
            self.index_builds.stage = Stage::Loading;
            self.index_builds.initial_data_bytes = self.state.store.databases.data_bytes();
        }
        if self.index_builds.stage == Stage::Loading && !self.is_loading_indexes() {
            self.index_builds.stage = Stage::Loaded;
        }
    }
}
