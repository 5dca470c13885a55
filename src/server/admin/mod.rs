//! The monitoring endpoint (`--http-listen`): Prometheus metrics, health checks and a status page.
//!
//! A thread with its own poll serves it ([`server`]), so HTTP never blocks the reactor, and
//! responds even if the reactor is stuck. It queries the reactor at most ten times a second
//! ([`query`]), keeps a [`history`] of the last hour, and routes by path ([`pages`]) to
//! [`metrics`], [`health`], or the page with its [`status`] and [`warnings`].
//!
//! The port has no authentication, so it never exposes keys, values or client addresses.
//!
//! The [console](super::console) shares the page's [`files`]. A [`machine`] combines the endpoints
//! of its members.

pub mod files;
mod health;
mod history;
mod machine;
mod metrics;
mod pages;
mod query;
mod report;
mod server;
mod status;
mod warnings;

pub use machine::MachineMonitor;
pub use query::{READ_MAX, ShutdownReason, StatusResponder};
pub use report::Report;
pub use server::{MonitorHandle, open};
pub use warnings::describe;
