//! The monitoring endpoint (`--http-receive`): Prometheus metrics, health checks and a status page.
//!
//! A thread with its own poll serves it ([`server`]), so HTTP never blocks the reactor, and
//! responds even if the reactor is stuck. It queries the reactor at most ten times a second
//! ([`query`]), keeps a [`history`] of the last hour, and routes by path ([`pages`]) to
//! [`metrics`], [`health`], or the page with its [`status`] and [`warnings`].
//!
//! The port has no authentication, so it never exposes keys, values or client addresses.

mod connection;
mod disk_monitor;
mod health;
mod history;
mod metrics;
mod pages;
mod query;
mod request;
mod response;
mod server;
mod status;
mod warnings;

pub use query::{READ_MAX, StatusResponder};
pub use server::{CONNECTIONS_MAX, open};
