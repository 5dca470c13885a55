//! Allocation counts of the server and the client library. Counts are deterministic, so they are
//! asserted. They are per thread, so tests do not interfere with each other.

mod counting;

mod client;
mod leases;
mod server;

use kvorum_test_support as support;
