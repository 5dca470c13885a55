//! Keeps the indexes of key names in memory that the data does not need.
//!
//! Listings and scans build them, so they must not cause an eviction or a refusal. They count
//! against no limit. Instead, each node drops them when its data needs the memory, or when they are
//! unused. Their commands then use windows of the keys, with the same results.

use std::time::Duration;

use crate::replicated::ReplicatedState;
use crate::replicated::limits::Resource;
use crate::time::Instant;

/// An index is dropped after a whole period without a use.
const PERIOD: Duration = Duration::from_secs(30);

/// The indexes may take this fraction of a limit even if the data has reached it, as that of a
/// cache always has. That suffices for the windows of scans and listings.
const RESERVED_PART: u64 = 32;

/// The timer of the indexes.
#[derive(Debug, Default)]
pub(crate) struct KeyIndexes {
    /// `None` while the store has no index.
    period_end: Option<Instant>,
}

impl KeyIndexes {
    /// Returns when the next tick is due.
    #[inline]
    pub(crate) fn deadline(&self, replicated: &ReplicatedState) -> Instant {
        match replicated.state.store.has_key_indexes() {
            true => self.period_end.unwrap_or(replicated.raft.now()),
            false => Instant::NEVER,
        }
    }

    /// Does the work of one tick.
    #[inline]
    pub(crate) fn maintain(&mut self, replicated: &mut ReplicatedState) {
        if replicated.state.store.has_key_indexes() {
            let now = replicated.raft.now();
            if self.period_end.take_if(|end| *end <= now).is_some() {
                replicated.state.store.age_key_indexes();
            }
            self.period_end.get_or_insert(now.after(PERIOD));
        } else {
            self.period_end = None;
        }
        // A store without indexes needs the budget too, because the next script may build one.
        let bytes_max = available_bytes(replicated);
        replicated.state.store.trim_key_indexes(bytes_max);
    }
}

fn available_bytes(replicated: &ReplicatedState) -> usize {
    let memory = replicated.gauges().own().filter(|it| it.resource != Resource::Disk);
    let bytes = memory.map(|it| it.max.saturating_sub(it.used).max(it.max / RESERVED_PART)).min();
    bytes.and_then(|bytes| bytes.try_into().ok()).unwrap_or(usize::MAX)
}
