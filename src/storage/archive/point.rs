//! Points and intervals in a cluster's history.

use std::fmt;

use jiff::Timestamp;
use kvorum_core::LogEnd;
use kvorum_protocol::{BatchHeader, ClusterId, LogIndex, LogTimeMs};

/// A point to restore to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Point {
    /// After the entry with this index.
    Version(LogIndex),
    /// After all entries with this log time or an earlier one.
    Time(LogTimeMs),
}

impl Point {
    /// Whether the state at this point includes the entry with this index and time.
    pub(super) fn includes(self, index: LogIndex, time: LogTimeMs) -> bool {
        match self {
            Point::Version(last) => index <= last,
            Point::Time(last) => time <= last,
        }
    }
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Point::Version(index) => write!(f, "version {index}"),
            Point::Time(time) => Rfc3339(*time).fmt(f),
        }
    }
}

/// Displays a log time in UTC, with milliseconds.
pub struct Rfc3339(pub LogTimeMs);

impl fmt::Display for Rfc3339 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match i64::try_from(self.0.0).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok()) {
            Some(timestamp) => write!(f, "{timestamp:.3}"),
            // The year has more than four digits.
            None => self.0.fmt(f),
        }
    }
}

/// An interval of points that can be restored. Both ends are included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Coverage {
    /// The cluster whose history this is.
    pub cluster: ClusterId,
    /// The timeline, if the history is in a bucket.
    pub timeline: Option<Timeline>,
    /// The first version and its time.
    pub first: (LogIndex, LogTimeMs),
    /// The last version and its time.
    pub last: (LogIndex, LogTimeMs),
}

impl Coverage {
    /// Whether the interval contains the point.
    #[must_use]
    pub fn contains(&self, point: Point) -> bool {
        match point {
            Point::Version(index) => (self.first.0..=self.last.0).contains(&index),
            Point::Time(time) => (self.first.1..=self.last.1).contains(&time),
        }
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Coverage { cluster, timeline, first, last } = self;
        let (from, to) = (Rfc3339(first.1), Rfc3339(last.1));
        write!(
            f,
            "versions {} to {} ({from} to {to}) of cluster {:016x}",
            first.0, last.0, cluster.0
        )?;
        timeline.map_or(Ok(()), |timeline| write!(f, " in the directory {timeline}"))
    }
}

/// One history of a cluster in a bucket, which displays as the name of its directory. Stores with
/// the same member list have the same cluster ID, and so do copies of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeline {
    /// The cluster.
    pub cluster: ClusterId,
    /// A random number.
    pub id: u64,
}

impl fmt::Display for Timeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:016x}", self.cluster.0, self.id)
    }
}

/// A node's state hash after a batch. A restore compares its own with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    /// The last entry of the batch.
    pub index: LogIndex,
    /// The hash.
    pub state_hash: u64,
}

/// Consecutive batches, at least one. Within one segment, their log times never go back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Span {
    /// The end of the log before the first batch.
    pub start: LogEnd,
    /// The first log time. The entry with a cluster's initial members has the time 0, and does not
    /// count.
    pub first_time: LogTimeMs,
    /// The last batch.
    pub end: LogEnd,
}

impl Span {
    /// Returns the span of one batch, which follows `start`.
    pub fn of(start: LogEnd, batch: &BatchHeader) -> Span {
        Span { start, first_time: batch.log_time, end: LogEnd::of(batch) }
    }

    /// Whether the position can be that of one of the batches, by its index, term and time.
    pub fn brackets(&self, at: &LogEnd) -> bool {
        (self.start.index.next()..=self.end.index).contains(&at.index)
            && (self.start.term..=self.end.term).contains(&at.term)
            && (self.first_time..=self.end.time).contains(&at.time)
    }

    /// Adds the next batch.
    pub fn extend(&mut self, batch: &BatchHeader) {
        self.end = LogEnd::of(batch);
        if self.first_time == LogTimeMs(0) {
            self.first_time = batch.log_time;
        }
    }
}

/// Whether `batch` is the next batch of the log that ends at `end`.
pub(super) fn continues(end: &LogEnd, batch: &BatchHeader) -> bool {
    (batch.first_index, batch.prev_crc) == (end.index.next(), end.crc) && batch.term >= end.term
}
