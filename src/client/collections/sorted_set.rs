//! Sorted sets.

use std::ops::{Bound, RangeBounds};
use std::time::Duration;

use super::Key;
use crate::error::Error;

/// A member and its score.
type Scored = (Vec<u8>, f64);

/// A handle to a sorted set, from [`Calls::sorted_set_at`](crate::Calls::sorted_set_at). An absent
/// key is an empty set. Methods fail like [`Calls::command`](crate::Calls::command).
#[derive(Clone, Debug)]
pub struct SortedSetKey<'a>(pub(super) Key<'a>);

impl SortedSetKey<'_> {
    /// Adds a member or changes its score. Returns whether the member is new (`ZADD`).
    pub fn add(&self, member: impl AsRef<[u8]>, score: f64) -> Result<bool, Error> {
        self.0.run("ZADD", &[text(score).as_bytes(), member.as_ref()])
    }

    /// Increments a score and returns the result. An absent member counts as 0 (`ZINCRBY`).
    pub fn incr(&self, member: impl AsRef<[u8]>, by: f64) -> Result<f64, Error> {
        self.0.run("ZINCRBY", &[text(by).as_bytes(), member.as_ref()])
    }

    /// Removes a member, and returns whether it existed (`ZREM`).
    pub fn remove(&self, member: impl AsRef<[u8]>) -> Result<bool, Error> {
        self.0.run("ZREM", &[member.as_ref()])
    }

    /// Returns the score of a member (`ZSCORE`).
    pub fn score(&self, member: impl AsRef<[u8]>) -> Result<Option<f64>, Error> {
        self.0.run("ZSCORE", &[member.as_ref()])
    }

    /// Returns the rank of a member, which is 0 for the lowest score (`ZRANK`).
    pub fn rank(&self, member: impl AsRef<[u8]>) -> Result<Option<u64>, Error> {
        self.0.run("ZRANK", &[member.as_ref()])
    }

    /// Returns the members from rank `first` to rank `last` inclusive, with their scores. A
    /// negative rank counts from the end, so `range(0, -1)` returns all members (`ZRANGE`).
    pub fn range(&self, first: i64, last: i64) -> Result<Vec<Scored>, Error> {
        self.0.run_with_all("ZRANGE", &[&*first.to_string(), &last.to_string(), "WITHSCORES"])
    }

    /// Like `range`, with rank 0 for the highest score (`ZRANGE REV`).
    pub fn range_rev(&self, first: i64, last: i64) -> Result<Vec<Scored>, Error> {
        let words = [&*first.to_string(), &last.to_string(), "REV", "WITHSCORES"];
        self.0.run_with_all("ZRANGE", &words)
    }

    /// Returns the members whose scores are in a range, lowest first (`ZRANGE BYSCORE`).
    pub fn range_by_score(&self, scores: impl RangeBounds<f64>) -> Result<Vec<Scored>, Error> {
        let [min, max] = bounds(&scores);
        self.0.run_with_all("ZRANGE", &[&*min, &max, "BYSCORE", "WITHSCORES"])
    }

    /// Removes the members whose scores are in a range, and returns their number
    /// (`ZREMRANGEBYSCORE`).
    pub fn remove_by_score(&self, scores: impl RangeBounds<f64>) -> Result<u64, Error> {
        self.0.run_with_all("ZREMRANGEBYSCORE", &bounds(&scores))
    }

    /// Removes and returns the member with the lowest score (`ZPOPMIN`).
    pub fn pop_min(&self) -> Result<Option<Scored>, Error> {
        self.pop("ZPOPMIN")
    }

    /// Removes and returns the member with the highest score (`ZPOPMAX`).
    pub fn pop_max(&self) -> Result<Option<Scored>, Error> {
        self.pop("ZPOPMAX")
    }

    /// Like [`pop_min`](SortedSetKey::pop_min), but waits for a member like
    /// [`ListKey::blocking_pop`](super::ListKey::blocking_pop) (`BZPOPMIN`).
    pub fn blocking_pop_min(&self, timeout: Duration) -> Result<Option<Scored>, Error> {
        self.blocking_pop("BZPOPMIN", timeout)
    }

    /// Like [`blocking_pop_min`](SortedSetKey::blocking_pop_min), for the highest score
    /// (`BZPOPMAX`).
    pub fn blocking_pop_max(&self, timeout: Duration) -> Result<Option<Scored>, Error> {
        self.blocking_pop("BZPOPMAX", timeout)
    }

    /// Returns the number of members (`ZCARD`).
    pub fn count(&self) -> Result<u64, Error> {
        self.0.run("ZCARD", &[])
    }

    fn pop(&self, command: &str) -> Result<Option<Scored>, Error> {
        // With a count, the reply is an array of pairs.
        Ok(self.0.pop::<Vec<Scored>>(command, &[b"1"])?.pop())
    }

    fn blocking_pop(&self, command: &str, timeout: Duration) -> Result<Option<Scored>, Error> {
        let popped: Option<(Vec<u8>, _, _)> = self.0.blocking_pop(command, &[], timeout)?;
        Ok(popped.map(|(_key, member, score)| (member, score)))
    }
}

/// Formats a score exactly, with an exponent if it is very large or very small.
fn text(score: f64) -> String {
    format!("{score:?}")
}

/// Formats the minimum and the maximum of a range of scores.
fn bounds(scores: &impl RangeBounds<f64>) -> [String; 2] {
    [(scores.start_bound(), "-inf"), (scores.end_bound(), "inf")].map(|(bound, open)| match bound {
        Bound::Included(score) => text(*score),
        Bound::Excluded(score) => format!("({}", text(*score)),
        Bound::Unbounded => open.to_owned(),
    })
}
