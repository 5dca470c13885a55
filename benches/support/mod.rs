//! Helpers for the comparisons with other servers: options, process management, load generators and
//! medians.

#![allow(dead_code, reason = "each comparison uses its own part")]

pub mod bare;
pub mod generators;
pub mod options;
pub mod process;
pub mod servers;
pub mod stats;
