//! Acceptance tests, with one module for each basic guarantee.

mod client_failover;
mod durability;
mod quorum_consistency;
mod reads_and_writes;
mod replication;
mod single_leader;
