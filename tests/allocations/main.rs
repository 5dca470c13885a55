//! Allocation counts of the server and the client library. Counts are deterministic, so they are
//! asserted. They are per thread, so tests do not interfere with each other.

#[path = "../support/counting.rs"]
mod counting;
#[path = "../support/mod.rs"]
mod support;

mod client;
mod leases;
mod server;
