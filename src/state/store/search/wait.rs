//! Follows the progress of an index for which a search waits.
//!
//! A search needs a moment at which its index has read all writes. Storing a text is much faster
//! than indexing it, so that moment may never come unless the writers are throttled.

use kvorum_search::Progress;

use super::upkeep::Maintained;

/// A shorter wait throttles no writer.
const UNTHROTTLED_WAIT_MS: u64 = 50;

/// Writers stay throttled for as long again as the search has waited, but at most for this long.
/// That leaves time for its query.
const THROTTLE_EXTENSION_MS_MAX: u64 = 1000;

/// An index has stalled after this many periods in a row without progress. One large write affects
/// only one period.
const STALLED_PERIODS: u32 = 2;
const PERIOD_MS: u64 = 5000;

/// The figures of an index at one time.
#[derive(Clone, Copy)]
struct Sample {
    at_ms: u64,
    remaining_work: (usize, usize),
    read_keys: usize,
}

/// The wait of one search for its index. Times count from the start of the search.
#[derive(Default)]
pub(super) struct IndexWait {
    /// Since when the index has been built, but not up to date.
    lag_start: Option<Sample>,
    period_start: Option<Sample>,
    stalled_periods: u32,
    throttle_end_ms: u64,
}

impl IndexWait {
    /// Records the state of the index after a step.
    pub(super) fn update(&mut self, index: &Maintained, progress: Progress, at_ms: u64) {
        let now =
            Sample { at_ms, remaining_work: index.remaining_work(), read_keys: index.read_keys };
        if now.remaining_work == (0, 0) {
            *self = IndexWait { throttle_end_ms: self.throttle_end_ms, ..IndexWait::default() };
            return;
        }
        let start = *self.period_start.get_or_insert(now);
        if at_ms.saturating_sub(start.at_ms) >= PERIOD_MS {
            let has_gained = now.remaining_work < start.remaining_work;
            self.stalled_periods = if has_gained { 0 } else { self.stalled_periods + 1 };
            self.period_start = Some(now);
        }
        self.lag_start = index.is_built().then(|| self.lag_start.unwrap_or(now));
        // Throttling would not help an index that waits for a disk or for memory.
        let Some(start) = self.lag_start.filter(|_| progress == Progress::Running) else { return };
        let waited_ms = at_ms.saturating_sub(start.at_ms);
        // The name of an `FT.INFO` may now belong to another index.
        let read_keys = now.read_keys.saturating_sub(start.read_keys);
        let written_keys =
            (now.remaining_work.1 + read_keys).saturating_sub(start.remaining_work.1);
        // New writes get half of the index's work, so a backlog takes at most twice as long.
        if waited_ms >= UNTHROTTLED_WAIT_MS && 2 * written_keys > read_keys {
            self.throttle_end_ms = at_ms.saturating_add(waited_ms.min(THROTTLE_EXTENSION_MS_MAX));
        }
    }

    /// Whether the writers of the index should be throttled.
    pub(super) fn is_outpaced(&self, at_ms: u64) -> bool {
        at_ms < self.throttle_end_ms
    }

    /// Whether the index comes no closer to being up to date.
    pub(super) fn is_stalled(&self) -> bool {
        self.stalled_periods >= STALLED_PERIODS
    }
}
