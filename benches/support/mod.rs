//! Helpers for the benchmarks that use the Rust client on one server. Comparisons of servers are in
//! Python.

#![allow(dead_code, reason = "each benchmark uses its own part")]

pub mod options;
pub mod servers;
pub mod stats;
