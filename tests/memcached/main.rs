//! Tests of Memcached's protocols, beside a real memcached and with its clients.

mod clients;
mod cluster;
mod differential;
mod harness;
mod import;
mod monitoring;
mod port;
mod state;
mod users;

use kvorum_test_support as support;
