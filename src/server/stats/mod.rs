//! Counters, latencies and status, for INFO, MONITOR, the audit log and the monitoring endpoints.
//!
//! [`Counters`] counts requests, [`observers`] inspect them, and [`latencies`] times them. A
//! [`Report`](report::Report) combines these with the node's status.

mod counters;
mod facts;
pub mod histogram;
pub mod latencies;
pub mod observers;
pub mod process;
mod rate;
pub mod report;
pub mod status;

pub use counters::Counters;
pub use facts::{client_address, each_named_client, with_facts};
