//! Counters, latencies and observers, for INFO, MONITOR, the audit log and the metrics.
//!
//! [`Counters`] counts requests, [`observers`] inspect them, and [`latencies`] times them.

mod counters;
pub mod histogram;
pub mod latencies;
pub mod observers;
pub mod process;
pub mod prometheus;
pub mod tiering;

pub use counters::Counters;
