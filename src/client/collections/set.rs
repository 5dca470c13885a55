//! Sets.

use super::Key;
use crate::error::Error;

/// A handle to a set, from [`Calls::set_at`](crate::Calls::set_at). An absent key is an empty set.
/// Methods fail like [`Calls::command`](crate::Calls::command).
#[derive(Clone, Debug)]
pub struct SetKey<'a>(pub(super) Key<'a>);

impl SetKey<'_> {
    /// Adds a member, and returns whether it is new (`SADD`).
    pub fn add(&self, member: impl AsRef<[u8]>) -> Result<bool, Error> {
        self.0.run("SADD", &[member.as_ref()])
    }

    /// Adds one or more members atomically, and returns the number of new members (`SADD`).
    pub fn add_many(&self, members: &[impl AsRef<[u8]>]) -> Result<u64, Error> {
        self.0.run_with_all("SADD", members)
    }

    /// Removes a member, and returns whether it existed (`SREM`).
    pub fn remove(&self, member: impl AsRef<[u8]>) -> Result<bool, Error> {
        self.0.run("SREM", &[member.as_ref()])
    }

    /// Returns whether the set has this member (`SISMEMBER`).
    pub fn contains(&self, member: impl AsRef<[u8]>) -> Result<bool, Error> {
        self.0.run("SISMEMBER", &[member.as_ref()])
    }

    /// Returns all members, in no particular order (`SMEMBERS`).
    pub fn members(&self) -> Result<Vec<Vec<u8>>, Error> {
        self.0.run("SMEMBERS", &[])
    }

    /// Removes and returns a random member (`SPOP`).
    pub fn pop(&self) -> Result<Option<Vec<u8>>, Error> {
        self.0.pop("SPOP", &[])
    }

    /// Returns the number of members (`SCARD`).
    pub fn count(&self) -> Result<u64, Error> {
        self.0.run("SCARD", &[])
    }
}
