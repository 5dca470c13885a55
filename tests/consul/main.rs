//! Tests of Consul's API and DNS, beside a real Consul and with its clients.

mod harness;
mod keys;

use kvorum_test_support as support;
