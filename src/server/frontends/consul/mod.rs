//! Serves Consul's HTTP API on `--consul-listen`. The crate `kvorum-consul` has its routes.
//!
//! A `connection` frames requests, and executes one at a time as an `exchange`, for the user that
//! `credentials` finds. [`Consul`] holds what the connections share: the `queue` of requests in the
//! core, the blocking queries with their `cache`, and the timers. It also runs the HTTP and TCP
//! `checks`, and logs their changes in `status_log`. `render` produces the response of a read.

mod cache;
mod checks;
mod connection;
mod credentials;
mod exchange;
mod queue;
mod render;
mod scope;
mod service;
mod status_log;

pub use checks::descriptors;
pub use service::Consul;
