//! Tests of import, export and verification beside real Redis and Valkey servers.

mod config;
mod files;
mod follow;

use kvorum_test_support as support;
