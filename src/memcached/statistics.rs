//! A node's counters for `stats`, and its record of recent reads. Neither is replicated.

use std::cell::Cell;
use std::fmt;

use kvorum_commands::memcached::Item;

use crate::outcome::RequestResult;
use crate::request::{Operation, Verb};

/// The logarithm of the number of reads that are recorded.
const READ_BITS: u32 = 18;

/// The counters that an operation changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "they are Memcached's commands")]
pub enum Kind {
    Get,
    Set,
    Cas,
    Touch,
    Delete,
    Incr,
    Decr,
    Flush,
}

impl Kind {
    /// Each kind, with its name.
    pub const ALL: [(Kind, &str); 8] = [
        (Kind::Get, "get"),
        (Kind::Set, "set"),
        (Kind::Cas, "cas"),
        (Kind::Touch, "touch"),
        (Kind::Delete, "delete"),
        (Kind::Incr, "incr"),
        (Kind::Decr, "decr"),
        (Kind::Flush, "flush"),
    ];

    /// Returns the kind of an operation.
    #[inline]
    #[must_use]
    pub fn of(Operation { verb, options, .. }: &Operation<'_>) -> Kind {
        match verb {
            Verb::Get | Verb::Fetch if options.expiry().is_none() => Kind::Get,
            Verb::Get | Verb::Fetch | Verb::GetAndTouch => Kind::Touch,
            Verb::Set if options.token.is_some() => Kind::Cas,
            Verb::Set => Kind::Set,
            Verb::Delete => Kind::Delete,
            Verb::Count if options.decrements => Kind::Decr,
            Verb::Count => Kind::Incr,
            Verb::Flush => Kind::Flush,
        }
    }
}

/// The state that all connections of a port share.
pub struct Statistics {
    /// The node's uptime in seconds, which its owner keeps current.
    pub uptime_s: Cell<u32>,
    /// The open connections.
    pub connections: Cell<u64>,
    /// The connections since the start.
    pub total_connections: Cell<u64>,
    counts: [[Cell<u64>; 3]; Kind::ALL.len()],
    /// The counts at the last `stats reset`.
    baseline: Cell<[[u64; 3]; Kind::ALL.len()]>,
    /// A fingerprint of an item, and the uptime at its last read. Another item may displace it.
    reads: Box<[Cell<(u32, u32)>]>,
}

impl fmt::Debug for Statistics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Statistics").field("counts", &self.counts).finish_non_exhaustive()
    }
}

impl Default for Statistics {
    fn default() -> Statistics {
        let (uptime_s, connections, total_connections, counts, baseline) = Default::default();
        let reads = vec![Cell::default(); 1 << READ_BITS].into();
        Statistics { uptime_s, connections, total_connections, counts, baseline, reads }
    }
}

impl Statistics {
    /// Counts the outcome of an operation on a number of keys.
    #[inline]
    pub fn count(&self, kind: Kind, keys: usize, outcome: RequestResult<'_>) {
        let added = match outcome {
            RequestResult::Done(_) => [1, 0, 0],
            RequestResult::Found(hits) => [hits, keys - hits, 0],
            RequestResult::NotFound | RequestResult::NotStored => [0, 1, 0],
            RequestResult::Exists => [0, 0, 1],
            RequestResult::Failed(_) => return,
        };
        for (count, added) in self.counts[kind as usize].iter().zip(added) {
            count.update(|count| count + added as u64);
        }
    }

    /// Returns the hits, the misses and the token conflicts since the start.
    #[must_use]
    pub fn counts(&self, kind: Kind) -> [u64; 3] {
        self.counts[kind as usize].each_ref().map(Cell::get)
    }

    /// Restarts the counters of [`list`](Statistics::list).
    pub fn reset(&self) {
        self.baseline.set(Kind::ALL.map(|(kind, _)| self.counts(kind)));
    }

    /// Visits the counters under memcached's names.
    pub fn list(&self, mut each: impl FnMut(&str, u64)) {
        let count =
            |kind: Kind, at: usize| self.counts(kind)[at] - self.baseline.get()[kind as usize][at];
        let total = |kind| (0..3).map(|at| count(kind, at)).sum::<u64>();
        each("curr_connections", self.connections.get());
        each("total_connections", self.total_connections.get());
        each("cmd_get", total(Kind::Get));
        each("cmd_set", total(Kind::Set) + total(Kind::Cas));
        each("cmd_flush", total(Kind::Flush));
        each("cmd_touch", total(Kind::Touch));
        for (kind, name) in Kind::ALL {
            if !matches!(kind, Kind::Set | Kind::Flush) {
                each(&format!("{name}_hits"), count(kind, 0));
                each(&format!("{name}_misses"), count(kind, 1));
            }
        }
        each("cas_badval", count(Kind::Cas, 2));
        each("total_items", count(Kind::Set, 0) + count(Kind::Cas, 0));
    }

    /// Records a read of an item.
    #[inline]
    pub(crate) fn note_read(&self, item: &Item<'_>) {
        let (slot, print) = self.slot(item);
        slot.set((print, self.uptime_s.get()));
    }

    /// Returns the seconds since the last read of an item's current value, if there was one.
    pub(crate) fn idle_seconds(&self, item: &Item<'_>) -> Option<u32> {
        let (slot, print) = self.slot(item);
        let (recorded, read_at) = slot.get();
        (recorded == print).then(|| self.uptime_s.get().saturating_sub(read_at))
    }

    /// Only the items of one transaction share a token, so the end of the key is enough.
    #[inline]
    fn slot(&self, Item { key, token, .. }: &Item<'_>) -> (&Cell<(u32, u32)>, u32) {
        const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;
        let short = || key.iter().fold(0, |end, byte| end << 8 | u64::from(*byte));
        let end = key.last_chunk().map_or_else(short, |end| u64::from_be_bytes(*end));
        let hash = (token.wrapping_mul(GOLDEN_RATIO) ^ end).wrapping_mul(GOLDEN_RATIO);
        let slot = usize::try_from(hash >> (u64::BITS - READ_BITS)).expect("it has few bits");
        (&self.reads[slot], (hash << READ_BITS >> 32) as u32 | 1)
    }
}
