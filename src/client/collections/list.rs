//! Lists.

use std::time::Duration;

use super::Key;
use crate::error::Error;

/// An end of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListEnd {
    /// The end with index 0, which Redis calls `LEFT`.
    Front,
    /// The end with index -1, which Redis calls `RIGHT`.
    Back,
}

impl ListEnd {
    fn choose(self, front: &'static str, back: &'static str) -> &'static str {
        if self == ListEnd::Front { front } else { back }
    }
}

/// A handle to a list, from [`Calls::list_at`](crate::Calls::list_at). An absent key is an empty
/// list, and a negative index counts from the back. Methods fail like
/// [`Calls::command`](crate::Calls::command).
#[derive(Clone, Debug)]
pub struct ListKey<'a>(pub(super) Key<'a>);

impl ListKey<'_> {
    /// Adds an element and returns the new length (`LPUSH`, `RPUSH`).
    pub fn push(&self, end: ListEnd, element: impl AsRef<[u8]>) -> Result<u64, Error> {
        self.push_many(end, &[element])
    }

    /// Pushes one or more elements in turn, atomically, and returns the new length.
    pub fn push_many(&self, end: ListEnd, elements: &[impl AsRef<[u8]>]) -> Result<u64, Error> {
        self.0.run_with_all(end.choose("LPUSH", "RPUSH"), elements)
    }

    /// Removes and returns an element (`LPOP`, `RPOP`).
    ///
    /// If the reply is lost, as in a failover, the client's retry returns the same element and pops
    /// no other. After [`OutcomeUnknown`](crate::ErrorKind::OutcomeUnknown), an element may have
    /// been popped and lost. Use [`move_to`](ListKey::move_to) if that is not acceptable.
    pub fn pop(&self, end: ListEnd) -> Result<Option<Vec<u8>>, Error> {
        self.0.pop(end.choose("LPOP", "RPOP"), &[])
    }

    /// Like [`pop`](ListKey::pop), but waits up to `timeout` for an element (`BLPOP`, `BRPOP`).
    /// Pass [`Duration::MAX`] to wait without limit.
    ///
    /// The call waits at the leader, which serves clients in order of arrival, and does not delay
    /// other threads. The wait continues while the cluster is unavailable, and returns the error
    /// only if that is still so after `timeout`.
    pub fn blocking_pop(&self, end: ListEnd, timeout: Duration) -> Result<Option<Vec<u8>>, Error> {
        let popped: Option<(Vec<u8>, _)> =
            self.0.blocking_pop(end.choose("BLPOP", "BRPOP"), &[], timeout)?;
        Ok(popped.map(|(_key, element)| element))
    }

    /// Atomically moves the front element to the back of the list `destination`, and returns the
    /// element (`LMOVE`).
    pub fn move_to(&self, destination: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>, Error> {
        self.0.pop("LMOVE", &[destination.as_ref(), b"LEFT", b"RIGHT"])
    }

    /// Like [`move_to`](ListKey::move_to), but waits like [`blocking_pop`](ListKey::blocking_pop).
    pub fn blocking_move_to(
        &self,
        destination: impl AsRef<[u8]>,
        timeout: Duration,
    ) -> Result<Option<Vec<u8>>, Error> {
        self.0.blocking_pop("BLMOVE", &[destination.as_ref(), b"LEFT", b"RIGHT"], timeout)
    }

    /// Returns the element at an index (`LINDEX`).
    pub fn get(&self, index: i64) -> Result<Option<Vec<u8>>, Error> {
        self.0.run_with_all("LINDEX", &[index.to_string()])
    }

    /// Returns the elements from index `first` to index `last` inclusive (`LRANGE`).
    pub fn range(&self, first: i64, last: i64) -> Result<Vec<Vec<u8>>, Error> {
        self.0.run_with_all("LRANGE", &[first.to_string(), last.to_string()])
    }

    /// Keeps only the elements from index `first` to index `last` inclusive (`LTRIM`).
    pub fn trim(&self, first: i64, last: i64) -> Result<(), Error> {
        self.0.run_with_all("LTRIM", &[first.to_string(), last.to_string()])
    }

    /// Removes the first occurrence of an element, and returns whether there was one (`LREM`).
    pub fn remove(&self, element: impl AsRef<[u8]>) -> Result<bool, Error> {
        self.0.run("LREM", &[b"1", element.as_ref()])
    }

    /// Returns the number of elements (`LLEN`).
    pub fn count(&self) -> Result<u64, Error> {
        self.0.run("LLEN", &[])
    }
}
