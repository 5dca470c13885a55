//! Lets a search overtake the writes to its index.
//!
//! A search needs a moment at which its index has read all writes. Storing a text is much faster
//! than indexing it, so that moment may never come. The remedies, in order:
//!
//! 1. Each step reads twice the keys that were written since the last one, within a budget.
//! 2. The index counts as *outpaced*, and the server throttles its writers.
//! 3. The throttle only estimates the cost of a write, and cannot know what a script will store. If
//!    large writes keep arriving, the budget grows. Longer turns slow down all clients.
//! 4. The index counts as *stalled*, and the search fails.

use kvorum_search::Progress;

use super::upkeep::{Documents, Maintained};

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
    remaining_buckets: usize,
    remaining_keys: usize,
    read_keys: usize,
}

impl Sample {
    /// Returns the time and the keys read since an earlier sample. The index of an `FT.INFO` may
    /// have been replaced meanwhile.
    fn since(self, start: Sample) -> (u64, usize) {
        (self.at_ms.saturating_sub(start.at_ms), self.read_keys.saturating_sub(start.read_keys))
    }
}

/// The wait of one search for its index. Times count from the start of the search.
#[derive(Default)]
pub(super) struct IndexWait {
    /// The index's count of read keys after the last step.
    read_keys: usize,
    /// Since when the query has waited for the built index.
    lag_start: Option<Sample>,
    throttle_end_ms: u64,
    period_start: Option<Sample>,
    stalled_periods: u32,
}

impl IndexWait {
    /// Does the work of one step on the index.
    pub(super) fn step(
        &mut self,
        index: &mut Maintained,
        keys: &Documents<'_>,
        at_ms: u64,
    ) -> Progress {
        let progress = index.advance_for_search(keys, self.is_outpaced(at_ms));
        let (remaining_buckets, remaining_keys) = index.remaining_work();
        let now = Sample { at_ms, remaining_buckets, remaining_keys, read_keys: index.read_keys };
        self.lag_start = index.is_built().then(|| self.lag_start.unwrap_or(now));
        // Throttling would not help an index that reads nothing, for example from a hung disk.
        let has_read = std::mem::replace(&mut self.read_keys, now.read_keys) != now.read_keys;
        if let Some(start) = self.lag_start.filter(|_| has_read && progress != Progress::Ready) {
            self.check_pace(start, now);
        }
        self.check_progress(index, now);
        progress
    }

    /// Notes that the query has taken a step and needs more. A query that is ready still waits: all
    /// indexes of a transaction must be up to date at once.
    pub(super) fn note_running_query(&mut self) {
        self.lag_start = None;
    }

    /// Whether the writers of the index should be throttled.
    pub(super) fn is_outpaced(&self, at_ms: u64) -> bool {
        at_ms < self.throttle_end_ms
    }

    /// Whether the index comes no closer to being up to date.
    pub(super) fn is_stalled(&self) -> bool {
        self.stalled_periods >= STALLED_PERIODS
    }

    /// Gives new writes half of the index's work, so that a backlog takes at most twice as long.
    fn check_pace(&mut self, start: Sample, now: Sample) {
        let (waited_ms, read_keys) = now.since(start);
        let written_keys = (now.remaining_keys + read_keys).saturating_sub(start.remaining_keys);
        if waited_ms >= UNTHROTTLED_WAIT_MS && 2 * written_keys > read_keys {
            self.throttle_end_ms =
                now.at_ms.saturating_add(waited_ms.min(THROTTLE_EXTENSION_MS_MAX));
        }
    }

    fn check_progress(&mut self, index: &Maintained, now: Sample) {
        if index.remaining_work() == (0, 0) {
            (self.period_start, self.stalled_periods) = (None, 0);
            return;
        }
        let start = *self.period_start.get_or_insert(now);
        let (elapsed_ms, read_keys) = now.since(start);
        if elapsed_ms < PERIOD_MS {
            return;
        }
        // The margin keeps a backlog that only oscillates from counting as progress.
        let has_advanced = now.remaining_buckets < start.remaining_buckets
            || now.remaining_keys + read_keys / 16 < start.remaining_keys;
        // Writes are not the cause while the index waits for cold values.
        let is_blocked = read_keys == 0 && !index.lacks_headroom() && !index.status().is_paused;
        self.stalled_periods =
            if has_advanced || is_blocked { 0 } else { self.stalled_periods + 1 };
        self.period_start = Some(now);
    }
}
