//! Background work. A duty reads the state, and proposes entries while its node is the leader.
//!
//! - `expiry` removes expired keys and leases; `lease_clock` keeps outages from counting against
//!   leases.
//! - `eviction` evicts keys at the memory limit.
//! - `compaction` compacts and purges the history of the etcd keyspace.
//! - `documents` deletes the documents of a dropped index.
//! - `key_indexes` drops the indexes of key names that are unused or do not fit, on every node.
//! - `hash_check` compares the states of the members, and proposes nothing.
//!
//! The duties of a sharded store are in [`shards`](crate::shards), and the one that raises the
//! cluster version is in `replicated/versions.rs`.

pub(crate) mod compaction;
pub(crate) mod documents;
pub(crate) mod eviction;
pub(crate) mod expiry;
pub(crate) mod hash_check;
pub(crate) mod key_indexes;
mod lease_clock;
