//! Requests that wait: for their place in the log, for copies on other disks, or to be sure that a
//! read sees every write before it.
//!
//! - `writes` admits a write, and answers it: until then it stands in the `write_queue`.
//! - `reads` answers a read, or lets it wait. A leader confirms its office for it in a round of
//!   heartbeats (`read_rounds`); another node asks for the index that it has to have applied
//!   (`read_index`), and waits for that (`read_queue`).
//! - `raise` raises the cluster version for commands that need it; `endings` removes keys at their
//!   deadline; `memory` enforces the memory limit, and `eviction` evicts keys at that limit.
//! - `lease_clock` keeps time in which no renewal was possible from counting against leases.
//! - `forwards` has messages that are published at another node than the leader.
//! - [`copies`]: WAIT, for more copies of a write that is done.
//! - `lookup`: when to look for requests that have waited too long.

pub mod copies;
mod endings;
pub mod eviction;
pub(in crate::core) mod forwards;
pub(in crate::core) mod lease_clock;
mod lookup;
mod memory;
mod raise;
pub(in crate::core) mod read_index;
pub(in crate::core) mod read_queue;
pub(in crate::core) mod read_rounds;
mod reads;
pub(in crate::core) mod write_queue;
mod writes;
