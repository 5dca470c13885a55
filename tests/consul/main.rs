//! Tests of Consul's API and DNS, beside a real Consul and with its clients.

mod catalog;
mod differential;
mod checks;
mod dns;
mod console;
mod harness;
mod import;
mod keys;
mod tools;

use kvorum_test_support as support;
