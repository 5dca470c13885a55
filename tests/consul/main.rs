//! Tests of Consul's API and DNS, beside a real Consul and with its clients.

mod catalog;
mod checks;
mod console;
mod differential;
mod dns;
mod blocking;
mod clients;
mod harness;
mod import;
mod keys;
mod tools;
mod locks;
mod port;
mod state;
mod users;

use kvorum_test_support as support;
