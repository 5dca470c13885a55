//! How often the server and the client library allocate. Counted, not timed, so it may be asserted;
//! each thread counts for itself, so tests do not disturb each other.

#[path = "../support/counting.rs"]
mod counting;
#[path = "../support/mod.rs"]
mod support;

mod client;
mod leases;
mod server;
