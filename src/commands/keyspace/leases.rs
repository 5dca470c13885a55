//! The interface to leases and their locks.

use std::ops::Bound;

use kvorum_protocol::types::LogIndex;

/// A live lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease<'a> {
    /// The TTL that each renewal restores, in milliseconds.
    pub ttl_ms: u64,
    /// The remaining TTL, in milliseconds.
    pub left_ms: u64,
    /// The fencing token: the entry that created the lock's key. 0 if the lease is waiting or holds
    /// no lock.
    pub token: LogIndex,
    /// The number of attached keys.
    pub keys: usize,
    /// The key that it waits for.
    pub waits_for: Option<&'a [u8]>,
}

/// The user that a lease belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseOwner<'a> {
    /// The user with this name.
    User(&'a [u8]),
    /// The lease was granted before cluster version 4.
    Unknown,
}

/// Write access to leases. A lease's keys expire together unless the lease is renewed.
pub trait Leases {
    /// Grants a lease, whose id derives from the index of the entry and its slot, if it has one.
    /// Returns `None` when the entry has granted it before.
    fn grant(&mut self, ttl_ms: u64, slot: Option<u16>) -> Option<LogIndex>;

    /// Records the user of the lease that was just granted, in place of `default`.
    fn assign(&mut self, user: &[u8]);

    /// Restarts a lease's TTL and returns it, or `None` if the lease has ended.
    fn renew(&mut self, id: LogIndex) -> Option<u64>;

    /// Revokes a lease. Returns false if it has already ended.
    fn revoke(&mut self, id: LogIndex) -> bool;

    /// Whether `keys` more keys may belong to a lease.
    fn has_capacity(&self, id: LogIndex, keys: usize) -> bool;

    /// Returns the lease that holds this key as its lock.
    fn holder(&self, key: &[u8]) -> Option<LogIndex>;

    /// Attaches a key to a lease until the key's next write. Returns false if the key does not
    /// exist.
    fn attach(&mut self, id: LogIndex, key: &[u8]) -> bool;

    /// Acquires a lock: stores the value and attaches the key to the lease. If the key exists or
    /// has waiters, the lease queues instead. Returns whether the lock was acquired immediately.
    fn take(&mut self, id: LogIndex, key: &[u8], value: &[u8]) -> bool;
}

/// A node's indexes of leases and locks. Locks are those of the selected database.
pub trait LeaseDirectory {
    /// Returns the lease that a key is attached to.
    fn lease_of(&self, key: &[u8]) -> Option<LogIndex>;

    /// Returns the lowest lease id above `after`.
    fn next_lease(&self, after: LogIndex) -> Option<LogIndex>;

    /// Returns up to `count` arbitrary keys of a lease, each with its database.
    fn some_keys(&self, id: LogIndex, count: usize) -> Vec<(u8, &[u8])>;

    /// Returns the first key from `from` on that a lease holds or waits for.
    fn next_lock(&self, from: Bound<&[u8]>) -> Option<&[u8]>;

    /// Returns the lease that holds a lock.
    fn holder(&self, key: &[u8]) -> Option<LogIndex>;

    /// Returns the length of a lock's queue, and its first `count` leases with their values.
    fn waiters(&self, key: &[u8], count: usize) -> (usize, Vec<(LogIndex, &[u8])>);
}
