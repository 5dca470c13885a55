//! Pending requests, which wait for log capacity, for replication, or for confirmation that a read
//! is linearizable.
//!
//! - `queues` holds the queues of all kinds, and times their requests out.
//! - `writes` admits and answers writes, which wait in the `write_queue`.
//! - `reads` answers or defers reads. A leader confirms its leadership with a heartbeat round
//!   (`read_rounds`). A follower requests a read index (`read_index`) and waits until that is
//!   applied (`read_queue`).
//! - `version_upgrade` raises the cluster version for commands that need it; `expiry` removes
//!   expired keys; `memory` enforces the memory limit, and `eviction` evicts keys at that limit.
//! - `compaction` compacts and purges the history of the etcd keyspace.
//! - `lease_clock` keeps time in which no renewal was possible from counting against leases.
//! - `forwards` sends pub/sub messages and settings to the leader during a rolling upgrade.
//! - [`replica_wait`] implements `WAIT` and `WAITAOF`.
//! - `lookup` executes reads against the state.

pub(crate) mod authorization;
pub(crate) mod compaction;
pub mod eviction;
pub(crate) mod expiry;
pub(crate) mod forwarding;
pub(crate) mod forwards;
pub(crate) mod lease_clock;
pub(crate) mod lookup;
mod memory;
pub(crate) mod queues;
pub(crate) mod read_index;
pub(crate) mod read_queue;
pub(crate) mod read_rounds;
pub(crate) mod reads;
pub mod replica_wait;
mod version_upgrade;
pub(crate) mod write_queue;
mod writes;
