//! Tests of Consul's API and DNS, beside a real Consul and with its clients.

mod blocking;
mod catalog;
mod checks;
mod clients;
mod console;
mod database;
mod differential;
mod dns;
mod guarantees;
mod harness;
mod hosts;
mod import;
mod keys;
mod locks;
mod port;
mod slices;
mod slow_log;
mod state;
mod tools;
mod users;

use kvorum_test_support as support;
