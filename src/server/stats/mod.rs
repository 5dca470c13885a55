//! Counters, latencies and status, for INFO, MONITOR, the audit log and the monitoring endpoints.
//!
//! [`observers`] inspect the requests themselves, and [`latencies`] times them. A
//! [`Report`](report::Report) combines the latencies and the node's status.

pub mod facts;
pub mod histogram;
pub mod latencies;
pub mod observers;
pub mod process;
pub mod rate;
pub mod report;
pub mod status;
